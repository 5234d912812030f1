"""Runs the examples of pages in docs/start and docs/guides: examples.py BINARY PAGE...

Each page gets an empty directory and its own network and process namespaces. Its commands can therefore use the default ports,
reach nothing outside, and leave no process behind. This needs root.

`skein demo` is running, unless the page has an entry in SETUPS or starts its own server with `&`. A YAML block that begins with
`# NAME.yaml` is saved under that name. A text block after a shell block is an excerpt of its output, with `…` for any text.
"""

import dataclasses
import itertools
import os
import pathlib
import re
import shlex
import subprocess
import sys
import tempfile
import textwrap

ROOT = pathlib.Path(__file__).resolve().parents[3]

#: The pages and sections that do not run here, each with its reason.
EXEMPT = {
    "start/tutorial.md": "mod.rs compares its output",
    "start/install.md": "tests/system/deploy/install.rs installs the packages",
    "start/sending.md#From an application without an SDK": "needs PyPI and the reader's application",
    "guides/authentication.md#Rotate a key": "runs in tests/system/deploy/runbook.rs",
    "guides/backup.md": "runs in tests/system/deploy/runbook.rs",
    "guides/delete-traces.md#6. Confirm the deletion": "needs the hour until the state is erased",
    "guides/flight.md#Live tail": "never ends",
    "guides/llm-costs.md#Instrument the agent": "needs PyPI and a model",
    "guides/migrate-kubernetes.md": "tests/system/deploy/kubernetes.rs follows its steps",
    "guides/retention.md": "runs in tests/storage/retention.rs",
    "guides/sql-clients.md#Grafana and Superset": "needs Grafana's macros",
    "guides/tls.md#Rotate certificates": "runs in tests/system/deploy/runbook.rs",
    "guides/upgrade.md": "runs in tests/system/deploy/runbook.rs",
}

#: Addresses and paths of the reader's site, with their replacements.
PLACES = {
    "endpoint: s3.eu-central-1.amazonaws.com": "endpoint: '127.0.0.1:9000', insecure: true, forcepathstyle: true",
    '["skein.internal:7946"]': '["127.0.0.1:7946"], advertise_addr: 127.0.0.1',
    "/var/lib/skein/": "",
}

READY = "until skein -health; do sleep 0.2; done\n"
DEMO = "skein demo >demo.log &\nuntil grep -qs Ctrl-C demo.log; do sleep 0.2; done\n"
BUCKET = """
export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test
python -m moto.server -H 127.0.0.1 -p 9000 2>s3.log &
until curl -fs -X PUT http://127.0.0.1:9000/traces; do sleep 0.2; done
"""
LOAD = "skein load traces.otlp.zst --shift-to-now\n"
OLD_CARD_NUMBER = """
curl -H 'Content-Type: application/json' localhost:4318/v1/traces -d '{"resourceSpans":[{"scopeSpans":[{"spans":[{
"traceId":"11111111111111111111111111111111","spanId":"1111111111111111","startTimeUnixNano":1767225600000000000,
"attributes":[{"key":"db.query.text","value":{"stringValue":"INSERT INTO payments VALUES (4111111111111111)"}}]}]}]}]}'
"""
ALL_SPANS_ARE_THERE = "skein sql 'SELECT count(*) FROM spans' --format csv | grep -x 10305\n"

#: What a page assumes. A Skein with the default ports stands in for Tempo.
SETUPS = {
    "guides/cluster.md": BUCKET + "grep -v '^target\\|^memberlist' cluster.yaml >single.yaml\nskein -config.file=single.yaml &\n" + READY + LOAD,
    "guides/import-files.md": "skein &\n" + READY,
    "guides/migrate.md": "echo 'server: { http_listen_port: 3200 }' >tempo.yaml\nskein &\n" + READY + LOAD,
    "guides/production-s3.md": BUCKET,
    "guides/sensitive-data.md": "echo 'overrides: {}' >overrides.yaml\n"
    "HASH_KEY=0123456789abcdefgh skein -config.file=skein.yaml -config.expand-env &\n" + READY + OLD_CARD_NUMBER,
    "guides/trial-beside-tempo.md": "mkdir tempo\nenv -C tempo skein &\n" + READY,
}

#: Commands that succeed if the page has achieved its task.
OUTCOMES = {
    "guides/cluster.md": ALL_SPANS_ARE_THERE,
    "guides/delete-traces.md": "skein sql \"SELECT count(*) FROM spans WHERE name = 'checkout'\" --format csv | grep -x 0",
    "guides/import-files.md": ALL_SPANS_ARE_THERE,
    "guides/migrate.md": "ls tempo-blocks/single-tenant/*/data.parquet",
    "guides/production-s3.md": "curl -fs http://127.0.0.1:9000/traces | grep -c data.parquet",
    "guides/tenants.md": 'while skein query "{ }" --token "$read_key"; do sleep 1; done\n'
    "grep -A1 shop-eu: overrides.yaml | grep 7d\n"
    "export SKEIN_KEY=$(skein key new check --tenant shop --right read --file keys.yaml)\n"
    "until skein sql 'SELECT count(*) FROM spans' --format csv | grep -x 0; do sleep 1; done",
    "guides/trial-beside-tempo.md": "skein load traces.otlp.zst --url grpc://localhost:14317\nSKEIN_URL=http://localhost:3201 " + ALL_SPANS_ARE_THERE,
}


@dataclasses.dataclass
class Block:
    section: str
    language: str
    text: str


def read_blocks(page: str) -> list[Block]:
    text = (ROOT / "docs" / page).read_text()
    for place, replacement in PLACES.items():
        text = text.replace(place, replacement)
    blocks, section = [], ""
    for heading, language, code in re.findall(r"^## ([^\n]*)|^ *```(\w*)\n(.*?)^ *```", text, re.MULTILINE | re.DOTALL):
        section = heading or section
        if code and page not in EXEMPT and f"{page}#{section}" not in EXEMPT:
            blocks.append(Block(section, language, textwrap.dedent(code)))
    return blocks


def commands(blocks: list[Block]) -> str:
    """Returns the examples as a shell script. The Python blocks form one program, which runs last."""
    script, python = "", ""
    for block in blocks:
        if block.language == "sh":
            script += block.text
        elif block.language == "python":
            python += block.text
        elif block.text.startswith("-- DuckDB"):
            python += f"import duckdb\nassert duckdb.sql({block.text!r}).fetchall()\n"
        elif block.language == "sql":
            script += f"skein sql -- {shlex.quote(block.text)}\n"
        elif block.language == "traceql":
            script += "".join(f"skein query {shlex.quote(query)}\n" for query in block.text.splitlines() if query)
    return script + (f"python -c {shlex.quote(python)}\n" if python else "")


def has_excerpt(output: str, excerpt: str) -> bool:
    rest = " ".join(output.split())
    for part in filter(str.strip, re.split("[…\n]", excerpt)):
        _, found, rest = rest.partition(" ".join(part.split()))
        if not found:
            return False
    return True


def check(binary: pathlib.Path, page: str, directory: pathlib.Path) -> str | None:
    """Runs the examples of a page, and returns what went wrong."""
    blocks = read_blocks(page)
    script = commands(blocks)
    if not script:
        return None
    for block in blocks:
        if block.language == "yaml" and (name := re.match(r"# ([\w-]+(/[\w-]+)*\.yaml)\n", block.text)):
            (directory / name[1]).parent.mkdir(parents=True, exist_ok=True)
            (directory / name[1]).write_text(block.text)
    (directory / "traces.otlp.zst").symlink_to(ROOT / "cli/src/demo-data/trainticket.otlp.zst")
    (directory / "skein").symlink_to(binary)
    (directory / ".curlrc").write_text("fail\nno-progress-meter\n")

    starts_server = re.search(r"^skein .*& *(#.*)?$", script, re.MULTILINE)
    script = "ip link set lo up\n" + SETUPS.get(page, "" if starts_server else DEMO) + script + OUTCOMES.get(page, "")
    environment = {
        "HOME": str(directory),
        "PATH": f"{directory}:{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT / "notebooks"),
    }
    command = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "timeout", "300", "bash", "-exc", script]
    done = subprocess.run(command, cwd=directory, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        return f"exit status {done.returncode}\n{done.stdout[-1000:]}\n{done.stderr[-3000:]}"
    for before, block in itertools.pairwise(blocks):
        if (before.language, block.language) == ("sh", "text") and not has_excerpt(done.stdout, block.text):
            return f"{block.section}: the output lacks\n{block.text}\nIt is:\n{done.stdout}"
    return None


def main() -> None:
    binary, *pages = sys.argv[1:]
    problems = [f"{name}: there is no such page" for name in [*EXEMPT, *SETUPS, *OUTCOMES] if not (ROOT / "docs" / name.partition("#")[0]).exists()]
    for page in pages:
        with tempfile.TemporaryDirectory() as directory:
            if problem := check(pathlib.Path(binary).resolve(), page, pathlib.Path(directory)):
                problems.append(f"{page}: {problem}")
    sys.exit("\n\n".join(problems) or None)


if __name__ == "__main__":
    main()
