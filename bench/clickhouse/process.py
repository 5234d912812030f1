"""Skein's side: a server on a local disk, and its CPU time."""

import json
import socket
import subprocess
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from corpus import Corpus

CONNECTIONS = 2
# With these times no settle becomes due by itself, so the blocks stay as the load has left them.
NO_SETTLES = {"compaction_cycle": "1000h", "compaction_window": "1000h", "block_retention": "100000h"}


@dataclass(frozen=True)
class Server:
    """A running Skein."""

    pid: int
    port: int
    otlp_port: int

    def cpu_seconds(self) -> float:
        """Returns the CPU time of all its threads. Linux derives the id of this clock from the pid."""
        return time.clock_gettime(~self.pid << 3 | 2)

    def ask(self, path: str, parameters: Mapping[str, object] | None = None, method: str = "GET") -> bytes:
        """Returns the body of an answer."""
        url = f"http://127.0.0.1:{self.port}{path}?{urllib.parse.urlencode(parameters or {})}"
        with urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=600) as answer:
            return bytes(answer.read())

    def timed(self, path: str, parameters: Mapping[str, object]) -> float:
        """Returns the CPU seconds of a request, with the clean-up that follows its answer."""
        before = self.cpu_seconds()
        self.ask(path, parameters)
        time.sleep(0.003)
        return self.cpu_seconds() - before

    def send(self, corpus: Corpus) -> None:
        """Sends all spans as OTLP over HTTP."""
        requests, lock = corpus.requests(), threading.Lock()
        url, headers = f"http://127.0.0.1:{self.otlp_port}/v1/traces", {"Content-Type": "application/x-protobuf"}

        def take() -> bytes | None:
            with lock:
                return next(requests, None)

        def work(_: int) -> None:
            while body := take():
                urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=600).close()

        with ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(work, range(CONNECTIONS)))


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


@contextmanager
def running(program: str, folder: Path, caches: bool = False) -> Iterator[Server]:
    """Runs Skein on the data in `folder`. Without `caches`, it keeps no partial results."""
    folder.mkdir(parents=True, exist_ok=True)
    port, grpc_port, otlp_port = free_port(), free_port(), free_port()
    settings = {
        "server": {"http_listen_address": "127.0.0.1", "http_listen_port": port, "grpc_listen_address": "127.0.0.1", "grpc_listen_port": grpc_port},
        "distributor": {"receivers": {"otlp": {"protocols": {"http": {"endpoint": f"127.0.0.1:{otlp_port}"}}}}},
        "storage": {"trace": {"backend": "local", "wal": {"path": str(folder / "wal")}, "local": {"path": str(folder / "blocks")}}},
        "compactor": {"compaction": NO_SETTLES},
        **({} if caches else {"query_frontend": {"metrics": {"partial_cache_bytes": 0}}}),
    }
    (folder / "skein.yaml").write_text(json.dumps(settings))
    with (folder / "log").open("ab") as log:
        child = subprocess.Popen([program, f"-config.file={folder / 'skein.yaml'}"], stdout=log, stderr=log)
    try:
        server = Server(child.pid, port, otlp_port)
        while not is_ready(server):
            if child.poll() is not None:
                raise SystemExit(f"Skein did not start; see {folder / 'log'}")
            time.sleep(0.1)
        yield server
    finally:
        child.kill()
        child.wait()


def is_ready(server: Server) -> bool:
    try:
        server.ask("/ready")
    except OSError:
        return False
    return True


def load(program: str, folder: Path, corpus: Corpus, settle: bool) -> dict[str, float]:
    """Loads the corpus. Returns the CPU seconds, the spans that a query counts, and the bytes of blocks and periods."""
    with running(program, folder) as server:
        server.send(corpus)
        server.ask("/flush", {"settle": "true"} if settle else {}, "POST")
        cpu = server.cpu_seconds()
        spans = json.loads(server.ask("/api/sql", {"query": "SELECT count(*) AS spans FROM spans"}))[0]["spans"]
    files = [file for meta in folder.glob("blocks/*/*/meta.json") for file in meta.parent.iterdir()]
    for root in folder.glob("blocks/@catalog/roots/*"):
        files += [folder / "blocks/@catalog/periods" / root.name / period["id"] for period in json.loads(root.read_text())["periods"]]
    return {"cpu": cpu, "spans": spans, "bytes": sum(file.stat().st_size for file in files)}
