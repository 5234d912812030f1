"""HTTP and Arrow Flight transports for statements and spans."""

from __future__ import annotations

import http.client
import json
import re
import ssl
import threading
import urllib.error
import urllib.parse
import urllib.request
import warnings
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any, Protocol, TypeVar

import pyarrow as pa

from . import errors, values
from .access import Access, without_user
from .values import Parameters

ARROW_STREAM = "application/vnd.apache.arrow.stream"
#: The header of answers from a server without multi-tenancy, if the request has named a tenant.
_TENANT_IGNORED = "x-skein-tenant-ignored"
#: The server's warning about a statement. Over HTTP this is a header. All transports return it under this key in the metadata of the schema.
WARNING = "x-skein-warning"


_Answer = TypeVar("_Answer")


class Transport(Protocol):
    """A connection to a server. Raises only the errors of `skein.errors`."""

    def batches(self, sql: str, parameters: Parameters | None) -> tuple[pa.Schema, Iterator[pa.RecordBatch]]:
        """Runs a statement. Yields the batches as the server makes them. Dropping the iterator stops the statement."""
        ...

    def write(self, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> int:
        """Writes spans. Returns their number after the last one is acknowledged."""
        ...

    def close(self) -> None:
        """Closes the connections."""
        ...


_ADDRESSES = "write http://HOST:3200 for its HTTP port or grpc://HOST:9095 for Arrow Flight"


def open_transport(url: str, access: Access, timeout: float) -> Transport:
    """Returns the transport for the scheme of `url`. Without a scheme this is HTTP, on port 3200. Raises `InvalidRequest`."""
    if not isinstance(url, str):
        raise errors.InvalidRequest(f"{url!r} is not a valid server URL: {_ADDRESSES}")
    if "://" not in url:
        host, slash, path = url.partition("/")
        url = f"http://{host if ':' in host else f'{host}:3200'}{slash}{path}"
    url, user = without_user(url)
    if user is not None and access.token is None and access.user is None:
        access = replace(access, user=user)
    scheme = urllib.parse.urlsplit(url).scheme
    if scheme in ("http", "https"):
        return Http(url, access, timeout)
    if scheme in ("grpc", "grpcs", "grpc+tls", "grpc+tcp"):
        return Flight(url, access, timeout)
    raise errors.InvalidRequest(f"{url!r} is not a valid server URL: {_ADDRESSES}")


def _ticket(key: str, sql: str, parameters: Parameters | None) -> bytes:
    message: dict[str, Any] = {key: sql}
    if parameters is not None:
        message["parameters"] = values.json_of(sql, parameters)
    return json.dumps(message).encode()


def _advice_in(answer: bytes) -> list[dict[str, Any]]:
    try:
        return list(json.loads(answer)["advice"])
    except (ValueError, KeyError, TypeError):
        raise errors.SkeinError(errors.NO_SQL.format(what="advice")) from None


def _interruptible(
    work: Callable[[], _Answer], stop: Callable[[], None] | None = None, unwanted: Callable[[_Answer], None] = lambda _: None
) -> _Answer:
    """Returns the result of `work`. Ctrl-C ends the wait for it.

    Python handles Ctrl-C only between two of its own instructions, and a call of Arrow is one instruction. So Arrow waits in another thread. `stop` ends
    `work` early. If `work` returns after that, `unwanted` receives the result.
    """
    if threading.current_thread() is not threading.main_thread():
        return work()
    left, done, lock = threading.Event(), threading.Event(), threading.Lock()
    # Use a list and not a queue: if Ctrl-C came just after the answer had left a queue, the answer would be lost.
    answers: list[_Answer] = []
    problems: list[BaseException] = []

    def run() -> None:
        try:
            answer = work()
            with lock:
                if not left.is_set():
                    answers.append(answer)
                    return
            unwanted(answer)
        except BaseException as problem:  # noqa: BLE001 - raised again where the answer is waited for
            problems.append(problem)
        finally:
            done.set()

    try:
        threading.Thread(target=run, name="skein", daemon=True).start()
        # Wait with a time limit. Without one, Ctrl-C has no effect on Windows.
        while not done.wait(0.5):
            pass
    except BaseException:
        with lock:
            left.set()
        for answer in answers:
            unwanted(answer)
        if stop is not None:
            stop()
            # If a thread returned from Arrow while Python ends, the process would abort.
            done.wait(1)
        raise
    if problems:
        raise problems[0]
    return answers[0]


class Http:
    """Sends `POST /api/sql` and reads an Arrow stream, with one connection per statement."""

    def __init__(self, url: str, access: Access, timeout: float) -> None:
        self._url = url.rstrip("/") + "/api/sql"
        self._tenant = access.tenant
        self._warn_of_ignored_tenant = _tenant_warning(access.tenant)
        self._tls = access.tls() if url.startswith("https:") else None
        self._headers = {**access.headers(), "Content-Type": "application/json", "Accept": ARROW_STREAM}
        self._timeout = timeout

    def batches(self, sql: str, parameters: Parameters | None) -> tuple[pa.Schema, Iterator[pa.RecordBatch]]:
        with self._explained(sql):
            response, reader = self._open(sql, parameters)
        schema = reader.schema
        if WARNING in response.headers:
            schema = schema.with_metadata({**(schema.metadata or {}), WARNING: response.headers[WARNING]})
        return schema, self._read(sql, response, reader)

    def _send(self, request: urllib.request.Request) -> http.client.HTTPResponse:
        """Waits for the headers in another thread, because a blocking read misses a Ctrl-C that arrives just before it."""

        def send() -> http.client.HTTPResponse:
            response: http.client.HTTPResponse = urllib.request.urlopen(request, timeout=self._timeout, context=self._tls)
            return response

        return _interruptible(send, unwanted=lambda response: response.close())

    def _open(self, sql: str, parameters: Parameters | None) -> tuple[http.client.HTTPResponse, Any]:
        request = urllib.request.Request(self._url, _ticket("query", sql, parameters), self._headers)
        response = self._send(request)
        if _TENANT_IGNORED in response.headers:
            self._warn_of_ignored_tenant()
        return response, pa.ipc.open_stream(response)

    def _read(self, sql: str, response: http.client.HTTPResponse, reader: Any) -> Iterator[pa.RecordBatch]:
        with response, self._explained(sql):
            yield from reader
            # The Arrow stream is whole only if the body has ended too.
            if response.read(1):
                raise errors.SkeinError("unexpected data after the end of the Arrow stream")

    def advice(self, query: str, start: int, end: int) -> list[dict[str, Any]]:
        """Asks why a TraceQL query has no result between two Unix seconds."""
        url = f"{self._url.removesuffix('/sql')}/advice?{urllib.parse.urlencode({'q': query, 'start': start, 'end': end})}"
        request = urllib.request.Request(url, headers={**self._headers, "Accept": "application/json"})
        with self._explained(query), self._send(request) as response:
            return _advice_in(response.read())

    def write(self, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> int:
        raise errors.InvalidRequest(f"spans are written over Arrow Flight: connect to grpc://HOST:9095, the server's gRPC port, instead of {self._url}")

    def _reason(self, sql: str) -> str | None:
        """Looks up why the response to `sql` was interrupted in `system.queries`. HTTP cannot report an error after the first rows."""
        with suppress(Exception):
            asked = "SELECT error FROM system.queries WHERE language = 'sql' AND text = $1 ORDER BY time DESC LIMIT 1"
            response, reader = self._open(asked, [sql])
            with response:
                rows = reader.read_all()["error"].to_pylist()
            return rows[0] if rows else None
        return None

    @contextmanager
    def _explained(self, sql: str) -> Iterator[None]:
        try:
            yield
        except urllib.error.HTTPError as problem:
            text = problem.read().decode(errors="replace")
            if "traces go to POST" in text or "this port takes OTLP" in text:
                raise errors.InvalidRequest(f"{self} receives spans; queries go to another port, by default 3200") from None
            if problem.code in (404, 405):
                text = text.strip() or errors.NO_SQL.format(what="POST /api/sql")
            raise errors.of_status(problem.code, text) from None
        except urllib.error.URLError as problem:
            if isinstance(problem.reason, ssl.SSLError):
                raise errors.Unavailable(f"TLS handshake failed with {self._url}: {_tls_reason(problem.reason)}") from None
            raise errors.Unavailable(f"failed to connect to {self._url}: {problem.reason}; is it running, and is this its HTTP port?") from None
        except TimeoutError:
            raise errors.Unavailable(f"no response within {self._timeout} s: narrow the query, or increase connect(…, timeout=…)") from None
        except (http.client.HTTPException, ConnectionError, OSError, pa.ArrowException) as problem:
            reason = self._reason(sql)
            if reason is not None:
                raise errors.of_reason(f"the response was interrupted: {reason}") from None
            raise errors.Unavailable(f"the response was interrupted: {problem}; see the server log") from None

    def __repr__(self) -> str:
        return _named(self._url.removesuffix("/api/sql"), self._tenant)

    def close(self) -> None:
        """Does nothing: no connection outlives its statement."""


def _tenant_warning(tenant: str | None) -> Callable[[], None]:
    """Returns a function that warns only on its first call. Jupyter resets Python's own filter for repeated warnings."""
    pending = [f"multi-tenancy is disabled on this server, so the tenant {tenant!r} is ignored; see multitenancy_enabled"]

    def warn() -> None:
        if pending:
            warnings.warn(pending.pop(), stacklevel=1)

    return warn


def _header_watch(flight: Any, seen: set[str]) -> Any:
    """Returns Flight client middleware that adds all response header names to `seen`."""

    class Watch(flight.ClientMiddleware):  # type: ignore[misc]
        def received_headers(self, headers: dict[str, Any]) -> None:
            seen.update(headers)

    class Factory(flight.ClientMiddlewareFactory):  # type: ignore[misc]
        def start_call(self, info: Any) -> Watch:
            return Watch()

    return Factory()


def _tls_reason(problem: ssl.SSLError | str) -> str:
    """Returns the cause of a TLS failure, with a suggested fix."""
    text = str(problem)
    if "unable to get local issuer" in text or "self-signed" in text or "self signed" in text:
        return f"{text}; connect(…, ca=FILE) or SKEIN_CA specifies the CA that signed its certificate"
    if "WRONG_VERSION_NUMBER" in text or "RECORD_LAYER" in text:
        return f"{text}; the server does not appear to use TLS: use http://"
    return text


def _named(url: str, tenant: str | None) -> str:
    return url if tenant is None else f"{url}, tenant {tenant!r}"


def _given_up(exchange: tuple[Any, Any]) -> None:
    """Ends a call if it is still running."""
    writer, reader = exchange
    reader.cancel()
    # Close the writer here. Otherwise it would close itself later and wait for the server.
    with suppress(pa.ArrowException):
        writer.close()


#: What Arrow puts before the server's words, and after them.
_AROUND = re.compile(r"^(?:Flight|gRPC) [\w -]+?,? with message: |\. gRPC client debug context: .*| Detail: .*", re.DOTALL)
#: How Arrow says that there was no answer at all.
_NO_CONNECTION = re.compile("failed to connect|connection|name resolution|dns|socket", re.IGNORECASE)


class Flight:
    """Arrow Flight: `DoGet` with the statement as the ticket, `DoPut` of spans, `DoExchange` for tails. One connection for all of them."""

    def __init__(self, url: str, access: Access, timeout: float) -> None:
        try:
            from pyarrow import flight
        except ImportError:
            raise errors.InvalidRequest("this pyarrow was built without Flight: connect to http://HOST:3200 instead") from None
        self._flight = flight
        self._url = url
        self._tenant = access.tenant
        self._timeout = timeout
        headers = [(name.lower().encode(), value.encode()) for name, value in access.headers().items()]
        self._headers = headers
        self._warn_of_ignored_tenant = _tenant_warning(access.tenant)
        self._options = flight.FlightCallOptions(timeout=timeout, headers=headers)
        self._endless = flight.FlightCallOptions(headers=headers)
        # Arrow knows no other name for gRPC over TLS.
        address = re.sub("^grpcs:", "grpc+tls:", url)
        self._seen_headers: set[str] = set()
        middleware = [] if access.tenant is None else [_header_watch(flight, self._seen_headers)]
        self._client = flight.FlightClient(address, middleware=middleware, **(access.flight_tls() if address.startswith("grpc+tls:") else {}))

    def batches(self, sql: str, parameters: Parameters | None) -> tuple[pa.Schema, Iterator[pa.RecordBatch]]:
        ticket = self._flight.Ticket(_ticket("sql", sql, parameters))
        with self._explained():
            reader = _interruptible(lambda: self._client.do_get(ticket, self._options), unwanted=lambda reader: reader.cancel())
            schema = reader.schema
        return schema, self._read(reader)

    def parallel_batches(self, sql: str, parameters: Parameters | None, streams: int) -> tuple[pa.Schema, Iterator[pa.RecordBatch]]:
        """Reads a result into memory over up to `streams` concurrent streams."""
        descriptor = self._flight.FlightDescriptor.for_command(_ticket("sql", sql, parameters))
        options = self._flight.FlightCallOptions(timeout=self._timeout, headers=[*self._headers, (b"x-skein-endpoints", b"%d" % streams)])
        stopped = threading.Event()
        readers: list[Any] = []

        def stop() -> None:
            stopped.set()
            for reader in readers:
                reader.cancel()

        def read(endpoint: Any) -> pa.Table:
            reader = self._client.do_get(endpoint.ticket, self._options)
            readers.append(reader)
            if stopped.is_set():
                reader.cancel()
            return reader.read_all()

        def read_all() -> pa.Table:
            endpoints = self._client.get_flight_info(descriptor, options).endpoints
            with ThreadPoolExecutor(len(endpoints)) as pool:
                try:
                    return pa.concat_tables(list(pool.map(read, endpoints)), promote_options="default")
                except pa.ArrowException:
                    stop()
                    raise

        with self._explained():
            try:
                table = _interruptible(read_all, stop)
            except self._flight.FlightUnavailableError:
                # A part can change between two calls. A single call always reads one snapshot.
                return self.batches(sql, parameters)
        return table.schema, iter(table.to_batches())

    def advice(self, query: str, start: int, end: int) -> list[dict[str, Any]]:
        """Asks why a TraceQL query has no result between two Unix seconds."""
        action = self._flight.Action("advice", json.dumps({"traceql": query, "start": start, "end": end}).encode())
        with self._explained():
            return _advice_in(_interruptible(lambda: b"".join(part.body.to_pybytes() for part in self._client.do_action(action, self._options))))

    def write(self, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> int:
        stopped = threading.Event()

        def put() -> int:
            written = 0
            writer, answers = self._client.do_put(self._flight.FlightDescriptor.for_path("spans"), schema, self._options)
            # Closing the writer raises the error of the server.
            with writer:
                for batch in batches:
                    writer.write_batch(batch)
                    answer = answers.read()
                    if answer is None:
                        break
                    written = int(json.loads(answer.to_pybytes())["spans"])
                    if stopped.is_set():
                        return written
                else:
                    writer.done_writing()
                    return written
            raise errors.SkeinError(f"the server ended the call after {written} spans without an error message")

        with self._explained():
            return _interruptible(put, stopped.set)

    def _read(self, reader: Any) -> Generator[pa.RecordBatch, None, None]:
        whole = False
        try:
            with self._explained():
                while True:
                    try:
                        chunk = _interruptible(reader.read_chunk, reader.cancel)
                    except StopIteration:
                        whole = True
                        return
                    yield chunk.data
        finally:
            if not whole:
                reader.cancel()

    def tail(self, query: str, columns: Sequence[str] | None, lookback: float, patience: float | None) -> Iterator[pa.RecordBatch]:
        """Matches of a TraceQL search as they arrive. Dropping the iterator ends the tail."""
        ask: dict[str, Any] = {"tail": query, "lookback": lookback}
        if columns is not None:
            ask["columns"] = list(columns)
        descriptor = self._flight.FlightDescriptor.for_command(json.dumps(ask))
        exchange = None
        try:
            with self._explained():
                exchange = _interruptible(lambda: self._client.do_exchange(descriptor, self._endless), unwanted=_given_up)
            # Say that nothing more will be sent. Then the server sends the matches that it has, and ends.
            ending = _Patience(patience, exchange[0].done_writing)
            try:
                for batch in self._read(exchange[1]):
                    ending.stop()
                    yield batch
                    ending.start()
            finally:
                ending.stop()
        finally:
            if exchange is not None:
                _given_up(exchange)

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except pa.ArrowException as problem:
            raise self._explain(problem) from None
        if _TENANT_IGNORED in self._seen_headers:
            self._warn_of_ignored_tenant()

    def _explain(self, problem: Exception) -> errors.SkeinError:
        text = _AROUND.sub("", str(problem))
        flight = self._flight
        if isinstance(problem, flight.FlightTimedOutError):
            return errors.Unavailable(f"no response within {self._timeout} s: narrow the query, or increase connect(…, timeout=…)")
        if isinstance(problem, flight.FlightUnavailableError) and not _NO_CONNECTION.search(text):
            return errors.Unavailable(text)
        if isinstance(problem, flight.FlightUnavailableError) and "handshake failed" in text.lower():
            return errors.Unavailable(f"TLS handshake failed with {self._url}: {_tls_reason(text)}")
        if isinstance(problem, flight.FlightUnavailableError):
            return errors.Unavailable(f"failed to connect to {self._url}: {text}; is it running, and is this its gRPC port?")
        if isinstance(problem, (flight.FlightUnauthenticatedError, flight.FlightUnauthorizedError)):
            return errors.of_status(401, text)
        if isinstance(problem, pa.ArrowKeyError):
            return errors.NotFound(text.strip("'"))
        if isinstance(problem, (pa.ArrowCancelled, flight.FlightCancelledError)):
            return errors.Unavailable(text)
        if isinstance(problem, pa.ArrowNotImplementedError):
            return errors.SkeinError(f"{errors.NO_SQL.format(what='Arrow Flight')} ({text})")
        # Arrow has no exception of its own for this status.
        if str(problem).startswith("gRPC returned resource exhausted") or isinstance(problem, pa.ArrowMemoryError):
            return errors.Exhausted(text)
        if isinstance(problem, pa.ArrowInvalid):
            return errors.InvalidRequest(text)
        return errors.SkeinError(text)

    def __repr__(self) -> str:
        return _named(self._url, self._tenant)

    def close(self) -> None:
        self._client.close()


class _Patience:
    """Calls `at_end` when `seconds` have passed since the last start, or never if `seconds` is None."""

    def __init__(self, seconds: float | None, at_end: Callable[[], None]) -> None:
        self._seconds = seconds
        self._at_end = at_end
        self._timer: threading.Timer | None = None
        self.start()

    def start(self) -> None:
        if self._seconds is not None:
            self._timer = threading.Timer(self._seconds, self._at_end)
            self._timer.daemon = True
            self._timer.start()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
