"""The three tables of ClickHouse, and how OTLP becomes their rows.

`exporter` is the table of the OpenTelemetry collector's exporter. `by_trace` and `by_service` are tuned, and differ only in their order.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

# As much of OTLP as the corpus uses.
PROTO = """syntax = "proto3";
message Item { string s = 1; }
message Items { repeated Item item = 1; }
message Value { optional string s = 1; optional bool b = 2; optional int64 i = 3; optional double d = 4; Items a = 5; }
message Pair { string k = 1; Value v = 2; }
message Event { fixed64 time = 1; string name = 2; repeated Pair pairs = 3; }
message Link { bytes trace = 1; bytes span = 2; }
message Status { string text = 2; uint32 code = 3; }
message Span {
  bytes trace = 1; bytes span = 2; bytes parent = 4; string name = 5; uint32 kind = 6; fixed64 start = 7; fixed64 end = 8;
  repeated Pair pairs = 9; repeated Event events = 11; repeated Link links = 13; Status status = 15;
}
message Scope { string name = 1; string version = 2; }
message Scoped { Scope scope = 1; repeated Span spans = 2; }
message Resource { repeated Pair pairs = 1; }
message Group { Resource resource = 1; repeated Scoped scoped = 2; }
message Request { repeated Group groups = 1; }
"""
VALUE = "Tuple(s Nullable(String), b Nullable(Bool), i Nullable(Int64), d Nullable(Float64), a Tuple(item Array(Tuple(s String))))"
PAIRS = f"pairs Array(Tuple(k String, v {VALUE}))"
SPAN = (
    f"Tuple(trace String, span String, parent String, name String, kind UInt8, start UInt64, end UInt64, {PAIRS}, "
    f"events Array(Tuple(time UInt64, name String, {PAIRS})), links Array(Tuple(trace String, span String)), status Tuple(text String, code UInt8))"
)
REQUEST = f"groups Array(Tuple(resource Tuple({PAIRS}), scoped Array(Tuple(scope Tuple(name String, version String), spans Array({SPAN})))))"

WORD = "LowCardinality(String)"
MAP = f"Map({WORD}, String)"
ZSTD = "ZSTD(1)"


class Column(NamedTuple):
    """A column, and its value as an expression over the rows of `flat_spans`."""

    name: str
    type: str
    value: str
    codec: str = ZSTD


@dataclass(frozen=True)
class Layout:
    """A table. An index is an expression and a type."""

    columns: list[Column]
    indexes: list[tuple[str, str]]
    order: str


def as_map(pairs: str) -> str:
    text = "assumeNotNull(coalesce(v.s, toString(v.i), toString(v.b), toString(v.d), toJSONString(v.a.item.s)))"
    return f"mapFromArrays({pairs}.k, arrayMap(v -> {text}, {pairs}.v))"


def as_hex(value: str) -> str:
    return f"lower(hex({value}))"


def as_time(nanos: str) -> str:
    return f"fromUnixTimestamp64Nano(toInt64({nanos}))"


def flat_spans(requests: Path, schema: Path) -> str:
    """Returns a query with one row per span of a file of requests."""
    return f"""
        SELECT s.trace AS o_trace, s.span AS o_span, s.parent AS o_parent, s.name AS o_name, s.kind AS o_kind, s.start AS o_start,
            s.end - s.start AS o_nanos, s.status.code AS o_code, s.status.text AS o_text, {as_map("s.pairs")} AS A, R, RJ, o_service, o_pod,
            c.scope.name AS o_scope, c.scope.version AS o_version, s.events.time AS e_time, s.events.name AS e_name,
            arrayMap(e -> {as_map("e.pairs")}, s.events) AS E, s.links.trace AS l_trace, s.links.span AS l_span
        FROM (
            SELECT g.scoped AS scoped, CAST({as_map("g.resource.pairs")}, '{MAP}') AS R, toLowCardinality(toJSONString(R)) AS RJ,
                toLowCardinality(R['service.name']) AS o_service, toLowCardinality(R['k8s.pod.name']) AS o_pod
            FROM file('{requests}', Protobuf, '{REQUEST}') ARRAY JOIN groups AS g
        ) ARRAY JOIN scoped AS c ARRAY JOIN c.spans AS s
        SETTINGS format_schema = '{schema}:Request'"""


# Ids are hexadecimal, and all attributes are text in maps.
EXPORTER = [
    Column("ts", "DateTime64(9)", as_time("o_start"), f"Delta, {ZSTD}"),
    Column("trace", "String", as_hex("o_trace")),
    Column("span", "String", as_hex("o_span")),
    Column("parent", "String", as_hex("o_parent")),
    Column("state", "String", "''"),
    Column("name", WORD, "o_name"),
    Column("kind", WORD, "['Unspecified', 'Internal', 'Server', 'Client', 'Producer', 'Consumer'][o_kind + 1]"),
    Column("service", WORD, "o_service"),
    Column("resource", MAP, "R"),
    Column("scope", "String", "o_scope"),
    Column("version", "String", "o_version"),
    Column("attrs", MAP, "A"),
    Column("nanos", "UInt64", "o_nanos"),
    Column("status", WORD, "['Unset', 'Ok', 'Error'][o_code + 1]"),
    Column("message", "String", "o_text"),
    Column("event_ts", "Array(DateTime64(9))", f"arrayMap(t -> {as_time('t')}, e_time)"),
    Column("event_name", f"Array({WORD})", "e_name"),
    Column("event_attrs", f"Array({MAP})", "E"),
    Column("link_trace", "Array(String)", f"arrayMap(x -> {as_hex('x')}, l_trace)"),
    Column("link_span", "Array(String)", f"arrayMap(x -> {as_hex('x')}, l_span)"),
    Column("link_state", "Array(String)", "arrayMap(x -> '', l_span)"),
    Column("link_attrs", f"Array({MAP})", "arrayMap(x -> CAST(map(), 'Map(String, String)'), l_span)"),
]

# The keys that more than 1 % of the spans have, with the types of their columns.
KEYS = {
    **dict.fromkeys(["net.peer.name", "rpc.service", "rpc.method", "rpc.system", "http.method", "http.user_agent", "app.tenant", "http.route"], WORD),
    **dict.fromkeys(["code.function", "thread.name", "code.namespace", "db.operation", "db.system", "db.name", "db.sql.table"], WORD),
    **dict.fromkeys(["component", "peer.address", "nginx.worker_pid"], WORD),
    **dict.fromkeys(["user.id", "url.path", "client.address", "db.statement", "app.order.id", "url.full", "session.id"], "String"),
    "server.port": "UInt16",
    "http.status_code": "UInt16",
    "thread.id": "UInt32",
    "rpc.grpc.status_code": "Nullable(UInt8)",
    "app.items": "Nullable(UInt16)",
    "app.cache.hit": "Nullable(Bool)",
    "app.amount": "Nullable(Float64)",
    "app.flags": f"Array({WORD})",
}
EVENT_KEYS = {"log.message": "String", "exception.type": WORD, "exception.message": "String", "exception.stacktrace": "String"}


def typed_column(key: str, kind: str) -> Column:
    value = f"A['{key}']"
    if kind.startswith("Array"):
        value = f"JSONExtract({value}, 'Array(String)')"
    elif kind == "Nullable(Bool)":
        value = f"nullIf({value}, '') = 'true'"
    elif kind.startswith("Nullable"):
        value = f"to{kind.removeprefix('Nullable(').removesuffix(')')}OrNull({value})"
    elif kind.startswith("UInt"):
        value = f"to{kind}OrZero({value})"
    return Column(f"`{key}`", kind, value)


def event_column(key: str) -> str:
    return "event_" + key.replace(".", "_")


# Ids are binary, frequent keys have typed columns, and each resource is stored once. Windows and steps read the minutes, which is far cheaper than nanoseconds.
TUNED = [
    Column("minute", "DateTime", f"toStartOfMinute({as_time('o_start')})", "LZ4"),
    Column("ts", "DateTime64(9)", as_time("o_start"), f"Delta, {ZSTD}"),
    Column("trace", "UInt128", "reinterpretAsUInt128(o_trace)"),
    Column("span", "UInt64", "reinterpretAsUInt64(o_span)", "NONE"),
    Column("parent", "UInt64", "reinterpretAsUInt64(o_parent)"),
    Column("name", WORD, "o_name"),
    Column("kind", "Enum8('Unspecified' = 0, 'Internal', 'Server', 'Client', 'Producer', 'Consumer')", "toInt8(o_kind)"),
    Column("service", WORD, "o_service"),
    Column("pod", WORD, "o_pod"),
    Column("resource", WORD, "RJ"),
    Column("scope", WORD, "o_scope"),
    Column("version", WORD, "o_version"),
    Column("nanos", "UInt64", "o_nanos", "T64, LZ4"),
    Column("status", "Enum8('Unset' = 0, 'Ok', 'Error')", "toInt8(o_code)"),
    Column("message", WORD, "o_text"),
    *(typed_column(key, kind) for key, kind in KEYS.items()),
    Column("attrs", MAP, f"mapFilter((k, v) -> k NOT IN {tuple(KEYS)}, A)"),
    Column("event_offset", "Array(Int64)", "arrayMap(t -> toInt64(t - o_start), e_time)", f"T64, {ZSTD}"),
    Column("event_name", f"Array({WORD})", "e_name"),
    *(Column(event_column(key), f"Array({kind})", f"arrayMap(m -> m['{key}'], E)") for key, kind in EVENT_KEYS.items()),
    Column("link_trace", "Array(UInt128)", "arrayMap(x -> reinterpretAsUInt128(x), l_trace)"),
    Column("link_span", "Array(UInt64)", "arrayMap(x -> reinterpretAsUInt64(x), l_span)"),
]

BLOOM = "bloom_filter(0.01)"
INDEXES = [("trace", "bloom_filter(0.001)"), ("nanos", "minmax"), ("mapKeys(attrs)", BLOOM), ("mapValues(attrs)", BLOOM)]
TUNED_INDEXES = [*INDEXES, ("`user.id`", BLOOM), ("`app.order.id`", BLOOM), ("ts", "minmax")]
LAYOUTS = {
    "exporter": Layout(EXPORTER, [*INDEXES, ("mapKeys(resource)", BLOOM), ("mapValues(resource)", BLOOM)], "service, name, toDateTime(ts)"),
    "by_trace": Layout(TUNED, TUNED_INDEXES, "minute, trace, ts"),
    "by_service": Layout(TUNED, TUNED_INDEXES, "service, name, ts"),
}
