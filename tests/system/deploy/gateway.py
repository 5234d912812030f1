"""Sends and asks through a gateway as Grafana, exporters and clients of Arrow Flight do.

Arguments: the addresses for queries and for spans; the file with the certificate, and TENANT:KEY, or empty texts; "no-grpc" for a gateway
that speaks only HTTP/1. With keys, then the TENANT:KEY of another tenant, and those that are to be refused.
"""

import base64
import http.cookiejar
import json
import os
import ssl
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

import adbc_driver_manager
import grpc
from adbc_driver_flightsql import DatabaseOptions
from adbc_driver_flightsql import dbapi as flightsql
from adbc_driver_manager import DatabaseOptions as Login
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter as OverGrpc
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter as OverHttp
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor, SpanExportResult
from pyarrow import flight

# The library `requests` prefers these files to the one that it is given.
for variable in ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):
    os.environ.pop(variable, None)

QUERIES, SPANS, CERTIFICATE, KEY, GRPC, *OTHERS = sys.argv[1:]
ROOTS = Path(CERTIFICATE).read_bytes() if CERTIFICATE else None
HOST = urllib.parse.urlparse(QUERIES).netloc


def basic(key):
    return {"authorization": "Basic " + base64.b64encode(key.encode()).decode()}


HEADERS = basic(KEY) if KEY else {}
CONTEXT = ssl.create_default_context(cafile=CERTIFICATE) if CERTIFICATE else None


def ask(path, headers=HEADERS, **parameters):
    """The status, the type and the body of an answer."""
    url = f"{QUERIES}{path}" + ("?" + urllib.parse.urlencode(parameters) if parameters else "")
    try:
        with urllib.request.urlopen(urllib.request.Request(url, headers=headers), timeout=60, context=CONTEXT) as answer:
            return answer.status, answer.headers.get_content_type(), answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.headers.get_content_type(), error.read()


def message(fields):
    """A protobuf message with texts and numbers."""
    encoded = b""
    for field, value in fields.items():
        is_text = isinstance(value, str)
        for number in (field << 3 | 2 * is_text, len(value.encode()) if is_text else value):
            while number > 127:
                encoded, number = encoded + bytes([number & 127 | 128]), number >> 7
            encoded += bytes([number])
        encoded += value.encode() if is_text else b""
    return encoded


def exported(exporter):
    """Sends a span, and returns the id of its trace if it was accepted."""
    results = []
    export = exporter.export
    exporter.export = lambda spans: results.append(export(spans)) or results[-1]
    provider = TracerProvider(resource=Resource.create({"service.name": "gateway/test"}))
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    with provider.get_tracer("test").start_as_current_span("through the gateway") as span:
        trace = f"{span.get_span_context().trace_id:032x}"
    provider.shutdown()
    return trace if results == [SpanExportResult.SUCCESS] else None


def over_http(path, headers=HEADERS):
    return exported(OverHttp(endpoint=f"{SPANS}{path}", certificate_file=CERTIFICATE or None, headers=headers, timeout=5))


def over_grpc(headers=HEADERS):
    credentials = grpc.ssl_channel_credentials(ROOTS) if ROOTS else None
    return exported(OverGrpc(endpoint=SPANS, insecure=not ROOTS, credentials=credentials, headers=headers, timeout=5))


traces = [over_http("/v1/traces"), over_http("/otlp/v1/traces")]
if GRPC == "grpc":
    traces.append(over_grpc())
assert all(traces), traces

# The requests of Grafana's data source.
for path in ("/api/echo", "/api/status/buildinfo", "/api/search/tags", "/api/v2/search/tags", "/api/v2/search/tag/resource.service.name/values"):
    assert ask(path)[0] == 200, (path, ask(path))
assert b"gateway/test" in ask("/api/v2/search/tag/resource.service.name/values")[2]
found = json.loads(ask("/api/search", q='{ name = "through the gateway" }', limit=20)[2])
assert {trace["traceID"].zfill(32) for trace in found["traces"]} == set(traces), (found, traces)
for trace in traces:
    assert ask(f"/api/traces/{trace}")[0] == ask(f"/api/v2/traces/{trace}")[0] == 200
assert ask("/api/metrics/query_range", q="{ } | rate()", start=int(time.time()) - 60, end=int(time.time()), step="10s")[0] == 200
assert ask(f"/api/traces/{'0' * 31}1")[0] == 404

# Jaeger's API. Its search has the path to which Jaeger's clients post their spans.
assert json.loads(ask("/jaeger/api/services")[2])["data"].count("gateway/test") == 1
assert json.loads(ask("/jaeger/api/services/gateway%2Ftest/operations")[2])["data"] == ["through the gateway"]
for operation, expected in (("through the gateway", set(traces)), ("another", set())):
    found = json.loads(ask("/jaeger/api/traces", service="gateway/test", operation=operation)[2])
    assert {trace["traceID"].zfill(32) for trace in found["data"]} == expected, found
assert ask(f"/jaeger/api/v3/traces/{traces[0]}")[0] == 200

# Incidents, advice, and the rules that are mounted.
for path, parameters in (("/api/changes", {}), ("/api/differences", {"q": "{ }"}), ("/api/advice", {"q": "{ }"}), ("/prometheus/api/v1/alerts", {})):
    assert ask(path, **parameters)[:2] == (200, "application/json"), (path, ask(path, **parameters))
assert b'"Incident"' in ask("/prometheus/api/v1/rules")[2], ask("/prometheus/api/v1/rules")
assert b'"version"' in ask("/prometheus/api/v1/status/buildinfo")[2]

# People, who are led to the page.
status, kind, page = ask("/", {**HEADERS, "Accept": "text/html"})
assert (status, kind) == (200, "text/html") and b"<script" in page, page[:300]
assert ask("/ui/trace/1")[0] == 200
for path in ("/metrics", "/status/config", "/nothing"):
    assert ask(path)[0] == 404, path

if GRPC == "grpc":
    # Grafana's streaming: searches, names of attributes, and metrics. The numbers are those of the fields in tempo.proto.
    channel = grpc.secure_channel(HOST, grpc.ssl_channel_credentials(ROOTS)) if ROOTS else grpc.insecure_channel(HOST)
    start, end, second = int(time.time()) - 600, int(time.time()) + 60, 10**9

    def streamed(method, request, headers=HEADERS):
        call = channel.unary_stream(f"/tempopb.StreamingQuerier/{method}")
        return b"".join(call(message(request), metadata=list(headers.items()), timeout=60))

    search = {8: '{ name = "through the gateway" }', 5: start, 6: end}
    answers = streamed("Search", search)
    assert all(trace.lstrip("0").encode() in answers for trace in traces), answers
    assert b"service.name" in streamed("SearchTagsV2", {3: start, 4: end})
    assert b"gateway/test" in streamed("MetricsQueryRange", {1: "{ } | rate() by (resource.service.name)", 2: start * second, 3: end * second, 4: 10 * second})

    # Arrow Flight, with pyarrow and with ADBC, which asks first and takes the rows afterwards.
    address = f"grpc{'+tls' if ROOTS else ''}://{HOST}"
    sql = "SELECT trace_id FROM spans WHERE name = 'through the gateway'"

    def with_pyarrow(key):
        with flight.connect(address, tls_root_certs=ROOTS) as client:
            headers = [client.authenticate_basic_token(*key.split(":"))] if key else []
            options = flight.FlightCallOptions(headers=headers, timeout=60)
            return len(client.do_get(flight.Ticket(json.dumps({"sql": sql})), options).read_all())

    def with_adbc(key):
        arguments = dict(zip((Login.USERNAME.value, Login.PASSWORD.value), key.split(":"))) if key else {}
        if ROOTS:
            arguments[DatabaseOptions.TLS_ROOT_CERTS.value] = ROOTS.decode()
        with flightsql.connect(address, db_kwargs=arguments, autocommit=True) as connection, connection.cursor() as cursor:
            cursor.execute(sql)
            return len(cursor.fetchall())

    for read in (with_pyarrow, with_adbc):
        assert read(KEY) == len(traces), read

if OTHERS:
    # People without a key are led to a form. Their browser keeps the key that they write there.
    cookies = http.cookiejar.CookieJar()
    browser = urllib.request.build_opener(urllib.request.HTTPSHandler(context=CONTEXT), urllib.request.HTTPCookieProcessor(cookies))
    browser.addheaders = [("Accept", "text/html")]
    with browser.open(f"{QUERIES}/ui/trace/1", timeout=60) as form:
        assert b'type="password"' in form.read()
    with browser.open(form.url, urllib.parse.urlencode({"key": KEY.split(":")[1]}).encode(), timeout=60) as opened:
        assert opened.url == f"{QUERIES}/ui/trace/1" and b"<script" in opened.read(), opened.url
    assert [cookie.secure for cookie in cookies] == [True]
    with browser.open(f"{QUERIES}/api/traces/{traces[0]}", timeout=60) as found:
        assert found.status == 200

    # The other tenant has spans of its own, and sees only those.
    other, *refused = OTHERS
    own = over_grpc(basic(other))
    found = json.loads(ask("/api/search", basic(other), q="{ }", limit=20)[2])
    assert [trace["traceID"].zfill(32) for trace in found["traces"]] == [own], (found, own)
    assert [ask(f"/api/traces/{trace}", basic(other))[0] for trace in [own, *traces]] == [200] + [404] * len(traces)
    assert with_pyarrow(other) == with_adbc(other) == 1
    assert json.loads(ask("/prometheus/api/v1/rules", basic(other))[2])["data"]["groups"] == []

    for key in refused:
        headers = basic(key)
        assert ask("/api/search", headers, q="{ }")[0] in (401, 403), ask("/api/search", headers, q="{ }")
        assert over_http("/v1/traces", headers) is None and over_grpc(headers) is None
        for what in (lambda: streamed("Search", search, headers), lambda: with_pyarrow(key), lambda: with_adbc(key)):
            try:
                what()
            except grpc.RpcError as error:
                assert error.code() in (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED), error
            except (flight.FlightUnauthenticatedError, flight.FlightUnauthorizedError, adbc_driver_manager.Error):
                pass
            else:
                raise AssertionError(f"{key} is accepted")
print("all right")
