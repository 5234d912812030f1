"""Sends OTLP requests as OTel-Arrow, in the forms that exporters give it.

Written from the protocol's specification (github.com/open-telemetry/otel-arrow, docs/otap-spec.md) and from what is known of the exporters. It
shares nothing with the receiver, so that two readings of the specification meet. `otel_arrow_check.py` decodes what this file encodes.

`main` takes one argument, an object in JSON:

| key | meaning |
|---|---|
| `exporter` | one of `EXPORTERS` |
| `requests` | a file as in `data/`: a zstd stream of OTLP requests, each after its length |
| `take` | how many requests, all if not set |
| `join` | requests in one batch, 1 if not set |
| `address` | where to send |
| `metadata` | gRPC metadata |
| `ahead` | batches sent before the first is answered, 1 if not set |
| `damage` | the number of a batch, and one of `DAMAGES` |
| `file` | where to write the messages instead of sending them, each after its length |

It prints a line `[batch id, status code, message]` per answer, then `[gRPC code, message]`.
"""

import io
import json
import math
import random
import struct
import sys
import threading
from dataclasses import dataclass
from typing import NamedTuple

import grpc
import pyarrow as pa
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

PACKAGE = "opentelemetry.proto.experimental.arrow.v1"


@dataclass
class Exporter:
    """What exporters do differently. The defaults are those of the collector's exporter."""

    #: How ids are encoded: in deltas that no metadata tells of, in deltas with metadata, or plain with metadata.
    ids: str = "deltas"
    #: The most entries of a dictionary with indices of 8 and of 16 bits. A full dictionary gets larger indices, then gives way to plain values.
    entries: tuple[int, int] = (255, 65535)
    #: Whether a full dictionary with the largest indices is replaced by a new one, if most values repeat.
    replaces: bool = True
    #: Whether a dictionary that has grown is sent as what is new, or whole.
    deltas: bool = True
    #: Whether each batch leaves out all columns in which it has nothing. Otherwise columns only come, and some are always there.
    leaves_out: bool = False
    #: Whether attributes with an empty text are null, and the column of texts must not have nulls by its schema.
    empty_is_null: bool = False
    #: Whether all values that are the default of their type are null.
    default_is_null: bool = False
    #: Whether attribute values are left out if all of their type are its default. Their parents are then never given as differences.
    drops_defaults: bool = False
    #: Whether the schema id is made from the schema, so that tables can share one, and an old one can return. Otherwise it is a new number.
    names_schemas: bool = False
    #: Whether lists and maps in CBOR have their length at the start, and numbers the shortest form.
    short_cbor: bool = False
    timezone: str | None = "UTC"
    compression: str | None = "zstd"


EXPORTERS = {
    "collector": Exporter(),
    # Until May 2025.
    "old-collector": Exporter(empty_is_null=True, compression=None),
    # The exporter of the project's own engine, which is written in Rust.
    "engine": Exporter(ids="named deltas", leaves_out=True, drops_defaults=True, short_cbor=True, timezone=None, replaces=False),
    # Forms that the specification allows and no known exporter uses.
    "plain": Exporter(ids="plain", entries=(0, 0), leaves_out=True, names_schemas=True, timezone=None, compression=None, default_is_null=True),
    "small-dictionaries": Exporter(entries=(5, 60), names_schemas=True),
    "whole-dictionaries": Exporter(entries=(40, 400), deltas=False, replaces=False),
}


class Column(NamedTuple):
    type: pa.DataType
    #: Bits of the indices with which its dictionary begins, or 0.
    dictionary: int = 0
    #: "required" has no nulls; the collector leaves "optional" ones out until the first value.
    use: str = "nullable"


TEXT, BYTES, U8, U16, U32 = pa.string(), pa.binary(), pa.uint8(), pa.uint16(), pa.uint32()
TIME, DURATION, TRACE_ID, SPAN_ID = pa.timestamp("ns", "UTC"), pa.duration("ns"), pa.binary(16), pa.binary(8)


def attributes(parent_id):
    return {
        "parent_id": parent_id,
        "key": Column(TEXT, 8, "required"),
        "type": Column(U8, 0, "required"),
        "str": Column(TEXT, 16),
        "int": Column(pa.int64(), 16),
        "double": Column(pa.float64()),
        "bool": Column(pa.bool_()),
        "bytes": Column(BYTES, 16),
        "ser": Column(BYTES, 16),
    }


#: The numbers of the tables in the protocol.
RESOURCE_ATTRS, SCOPE_ATTRS = 1, 2
SPANS, SPAN_ATTRS, SPAN_EVENTS, SPAN_LINKS, SPAN_EVENT_ATTRS, SPAN_LINK_ATTRS = range(40, 46)
#: The tables in the order in which they are sent.
TABLES = {
    SPANS: {
        "id": Column(U16),
        "resource.id": Column(U16, 0, "optional"),
        "resource.schema_url": Column(TEXT, 8, "optional"),
        "resource.dropped_attributes_count": Column(U32, 0, "optional"),
        "scope.id": Column(U16, 0, "optional"),
        "scope.name": Column(TEXT, 8, "optional"),
        "scope.version": Column(TEXT, 8, "optional"),
        "scope.dropped_attributes_count": Column(U32, 0, "optional"),
        "schema_url": Column(TEXT, 8),
        "start_time_unix_nano": Column(TIME, 0, "required"),
        "duration_time_unix_nano": Column(DURATION, 8, "required"),
        "trace_id": Column(TRACE_ID, 0, "required"),
        "span_id": Column(SPAN_ID, 0, "required"),
        "trace_state": Column(TEXT, 8),
        "parent_span_id": Column(SPAN_ID),
        "flags": Column(U32, 0, "optional"),
        "name": Column(TEXT, 8, "required"),
        "kind": Column(pa.int32(), 8),
        "dropped_attributes_count": Column(U32),
        "dropped_events_count": Column(U32),
        "dropped_links_count": Column(U32),
        "status.code": Column(pa.int32(), 8, "optional"),
        "status.status_message": Column(TEXT, 8, "optional"),
    },
    RESOURCE_ATTRS: attributes(Column(U16, 0, "required")),
    SCOPE_ATTRS: attributes(Column(U16, 0, "required")),
    SPAN_ATTRS: attributes(Column(U16, 0, "required")),
    SPAN_EVENTS: {
        "id": Column(U32, 0, "optional"),
        "parent_id": Column(U16, 0, "required"),
        "time_unix_nano": Column(TIME, 0, "optional"),
        "name": Column(TEXT, 8, "required"),
        "dropped_attributes_count": Column(U32, 0, "optional"),
    },
    SPAN_EVENT_ATTRS: attributes(Column(U32, 8, "required")),
    SPAN_LINKS: {
        "id": Column(U32, 0, "optional"),
        "parent_id": Column(U16, 0, "required"),
        "trace_id": Column(TRACE_ID, 8),
        "span_id": Column(SPAN_ID, 8),
        "trace_state": Column(TEXT, 8, "optional"),
        "dropped_attributes_count": Column(U32, 0, "optional"),
        "flags": Column(U32, 0, "optional"),
    },
    SPAN_LINK_ATTRS: attributes(Column(U32, 8, "required")),
}

#: The number and the column of each kind of value.
VALUES = {
    None: (0, None),
    "string_value": (1, "str"),
    "int_value": (2, "int"),
    "double_value": (3, "double"),
    "bool_value": (4, "bool"),
    "kvlist_value": (5, "ser"),
    "array_value": (6, "ser"),
    "bytes_value": (7, "bytes"),
}


def cbor(value, short):
    """A value as in RFC 8949."""

    def head(major, number):
        if number < 24:
            return bytes([major << 5 | number])
        size = next(size for size in range(4) if number < 1 << (8 << size))
        return bytes([major << 5 | 24 + size]) + number.to_bytes(1 << size, "big")

    def items(major, count, body):
        return head(major, count) + body if short else bytes([major << 5 | 31]) + body + b"\xff"

    kind = value.WhichOneof("value")
    inner = getattr(value, kind) if kind else None
    match kind:
        case None:
            return b"\xf6"
        case "bool_value":
            return b"\xf5" if inner else b"\xf4"
        case "int_value":
            return head(0, inner) if inner >= 0 else head(1, -1 - inner)
        case "double_value":
            # Both exporters write NaN and the infinities in 16 bits.
            for first, form in ((0xF9, ">e"), (0xFA, ">f")) if short or not math.isfinite(inner) else ():
                try:
                    packed = struct.pack(form, inner)
                except OverflowError:
                    continue
                if math.isnan(inner) or struct.unpack(form, packed)[0] == inner:
                    return bytes([first]) + packed
            return b"\xfb" + struct.pack(">d", inner)
        case "string_value":
            return head(3, len(inner.encode())) + inner.encode()
        case "bytes_value":
            return head(2, len(inner)) + inner
        case "array_value":
            return items(4, len(inner.values), b"".join(cbor(item, short) for item in inner.values))
        case "kvlist_value":
            pairs = (head(3, len(pair.key.encode())) + pair.key.encode() + cbor(pair.value, short) for pair in inner.values)
            return items(5, len(inner.values), b"".join(pairs))


def rows_of(requests, exporter):
    """Takes requests apart into rows. Ids are plain and ascend, but rows to which no others belong have none."""
    # The collector knows no absent ids of linked spans, only zeros.
    no_trace, no_span = (None, None) if exporter.leaves_out else (bytes(16), bytes(8))
    rows = {table: [] for table in TABLES}

    def add_attributes(table, parent, found):
        for attribute in found:
            kind = attribute.value.WhichOneof("value")
            number, column = VALUES[kind]
            value = cbor(attribute.value, exporter.short_cbor) if column == "ser" else getattr(attribute.value, kind) if kind else None
            rows[table].append({"parent_id": parent, "key": attribute.key, "type": number, "value": value})

    def add_children(table, attribute_table, children):
        next_id = 0
        for parent, child, row in children:
            if child.attributes:
                add_attributes(attribute_table, next_id, child.attributes)
                row["id"] = next_id
                next_id += 1
            row |= {"parent_id": parent, "dropped_attributes_count": child.dropped_attributes_count or None}
            rows[table].append(row)

    events, links = [], []
    resource_before = scope_before = None
    resource_id = scope_id = -1
    next_id = 0
    scopes = (
        (of_resource, of_scope)
        for request in requests
        for of_resource in request.resource_spans
        for of_scope in of_resource.scope_spans
        if of_scope.spans
    )
    for of_resource, of_scope in scopes:
        resource, scope = of_resource.resource, of_scope.scope
        this_resource = resource.SerializeToString(), of_resource.schema_url
        if this_resource != resource_before:
            resource_before = this_resource
            resource_id += 1
            add_attributes(RESOURCE_ATTRS, resource_id, resource.attributes)
        # The spans of two resources can share a scope.
        this_scope = scope.SerializeToString(), of_scope.schema_url
        if this_scope != scope_before:
            scope_before = this_scope
            scope_id += 1
            add_attributes(SCOPE_ATTRS, scope_id, scope.attributes)
        for span in of_scope.spans:
            row = {
                "resource.id": resource_id,
                "resource.schema_url": of_resource.schema_url or None,
                "resource.dropped_attributes_count": resource.dropped_attributes_count or None,
                "scope.id": scope_id,
                "scope.name": scope.name or None,
                "scope.version": scope.version or None,
                "scope.dropped_attributes_count": scope.dropped_attributes_count or None,
                "schema_url": of_scope.schema_url or None,
                "start_time_unix_nano": span.start_time_unix_nano,
                "duration_time_unix_nano": span.end_time_unix_nano - span.start_time_unix_nano,
                "trace_id": span.trace_id,
                "span_id": span.span_id,
                "trace_state": span.trace_state or None,
                "parent_span_id": span.parent_span_id or None,
                "flags": span.flags or None,
                "name": span.name,
                "kind": span.kind or None,
                "dropped_attributes_count": span.dropped_attributes_count or None,
                "dropped_events_count": span.dropped_events_count or None,
                "dropped_links_count": span.dropped_links_count or None,
                "status.code": span.status.code or None,
                "status.status_message": span.status.message or None,
            }
            if span.attributes or span.events or span.links:
                row["id"] = next_id
                add_attributes(SPAN_ATTRS, next_id, span.attributes)
                events.extend((next_id, event, {"time_unix_nano": event.time_unix_nano, "name": event.name}) for event in span.events)
                for link in span.links:
                    ids = {"trace_id": link.trace_id or no_trace, "span_id": link.span_id or no_span}
                    links.append((next_id, link, ids | {"trace_state": link.trace_state or None, "flags": link.flags or None}))
                next_id += 1
            rows[SPANS].append(row)
    assert next_id <= 1 << 16, "more spans than a batch can have ids"
    add_children(SPAN_EVENTS, SPAN_EVENT_ATTRS, sorted(events, key=lambda event: (event[1].name, event[0])))
    add_children(SPAN_LINKS, SPAN_LINK_ATTRS, sorted(links, key=lambda link: (link[1].trace_id, link[0])))
    return rows


def same_attribute(one, other):
    """Whether the parents of two neighbours are encoded as a difference. Lists, maps, NaN and what was left out never are."""
    key = "type", "key", "value"
    return one["value"] is not None and one["type"] not in (5, 6) and all(one[name] == other[name] for name in key)


def same_event(one, other):
    return one["name"] == other["name"]


def same_link(one, other):
    # By the text of the specification, the parents of links without a trace id are no differences. Exporters send them as such.
    return one["trace_id"] == other["trace_id"]


def drop_defaults(rows):
    """Removes the values of attributes if all of their type are its default. Booleans stay."""
    for found in rows.values():
        for number in 1, 2, 3, 7:
            of_type = [row for row in found if row.get("type") == number]
            if all(is_default(row["value"]) for row in of_type):
                for row in of_type:
                    row["value"] = None


def is_default(value):
    # A negative zero is a value like others.
    return repr(value) in ("''", "0", "0.0", "False", "b''")


def sortable(value):
    """A value that can be compared with others of its type, which an empty one and NaN cannot."""
    return 0 if value is None else math.inf if isinstance(value, float) and math.isnan(value) else value


def encode_ids(rows):
    """Turns ids into differences. For this, attributes are sorted by type, key, value and parent."""
    for table, found in rows.items():
        same = {SPAN_EVENTS: same_event, SPAN_LINKS: same_link}.get(table, same_attribute)
        if same is same_attribute and table != SPANS:
            found.sort(key=lambda row: (row["type"], row["key"], sortable(row["value"]), row["parent_id"]))
        for name in "id", "resource.id", "scope.id":
            before = 0
            for row in found:
                if (plain := row.get(name)) is not None:
                    row[name] = plain - before
                    before = plain
        if table != SPANS:
            parents = [row["parent_id"] for row in found]
            for index in range(1, len(found)):
                if same(found[index - 1], found[index]):
                    found[index]["parent_id"] = parents[index] - parents[index - 1]


def scramble_ids(rows):
    """Gives ids and rows any order, which plain ids allow."""
    for table, found in rows.items():
        for row in found:
            for name in row.keys() & {"id", "parent_id", "resource.id", "scope.id"}:
                wide = name == "id" and table != SPANS or table in (SPAN_EVENT_ATTRS, SPAN_LINK_ATTRS)
                # An odd factor leaves different ids different.
                row[name] = (row[name] * 40503 + 7) % (1 << 32 if wide else 1 << 16)
        random.Random(table).shuffle(found)


class Stream:
    """One table in one gRPC stream: the Arrow IPC stream of its schema, and dictionaries that persist in it."""

    def __init__(self, table, exporter, numbers):
        self.table, self.exporter, self.numbers = table, exporter, numbers
        self.bits = {name: column.dictionary if exporter.entries[0] else 0 for name, column in TABLES[table].items()}
        self.dictionaries = {}
        self.used = set()
        self.schema = None

    def array(self, name, type, values):
        while bits := self.bits[name]:
            entries = self.dictionaries.setdefault(name, {})
            indices = [None if value is None else entries.setdefault(value, len(entries)) for value in values]
            most = self.exporter.entries[bits == 16]
            if len(entries) <= most:
                return pa.DictionaryArray.from_arrays(pa.array(indices, U8 if bits == 8 else U16), pa.array(list(entries), type))
            del self.dictionaries[name]
            # The next turn begins a dictionary with the values of this batch. The schema stays.
            if not (bits == 16 and self.exporter.replaces and len(set(values)) <= most / 3):
                self.bits[name] = 16 if bits == 8 else 0
        return pa.array(values, type)

    def field(self, name, column, type):
        """The description of a column, with how its ids are encoded if the exporter tells."""
        metadata = None
        if name.endswith("id") and column.type in (U16, U32) and self.exporter.ids != "deltas":
            encoding = "quasidelta" if name == "parent_id" else "delta"
            metadata = {"encoding": "plain" if self.exporter.ids == "plain" else encoding}
        is_nullable = column.use != "required" and not (name == "str" and self.exporter.empty_is_null)
        return pa.field(name.rpartition(".")[2], type, is_nullable, metadata)

    def batch(self, rows):
        """An Arrow record batch. Its dictionaries begin with all that was in the last one, unless they were replaced."""
        structs, arrays, fields = {}, [], []
        for name, column in TABLES[self.table].items():
            if column.use == "optional" or self.exporter.leaves_out and column.use != "required":
                is_used = any(row[name] is not None for row in rows)
                if is_used:
                    self.used.add(name)
                if not is_used and (self.exporter.leaves_out or name not in self.used):
                    if "." in name and not self.exporter.leaves_out:
                        structs.setdefault(name.partition(".")[0], [])
                    continue
            type = pa.timestamp("ns", self.exporter.timezone) if column.type == TIME else column.type
            values = [row[name] for row in rows]
            array = self.array(name, type, values)
            field = self.field(name, column, array.type)
            if "." in name:
                structs.setdefault(name.partition(".")[0], []).append((array, field, values))
            else:
                arrays.append(array)
                fields.append(field)
        for name, parts in structs.items():
            type = pa.struct([field for _, field, _ in parts])
            if parts:
                # A struct is null where it has nothing, or the collector writes one with nothing in it.
                is_null = [self.exporter.leaves_out and all(value is None for value in row) for row in zip(*(part[2] for part in parts))]
                array = pa.StructArray.from_arrays([part[0] for part in parts], fields=list(type), mask=pa.array(is_null, pa.bool_()))
            else:
                array = pa.Array.from_buffers(type, len(rows), [None])
            arrays.append(array)
            fields.append(pa.field(name, type))
        return pa.RecordBatch.from_arrays(arrays, schema=pa.schema(fields))

    def payload(self, rows):
        """The next part of the IPC stream. A new schema begins a new one."""
        batch = self.batch(rows)
        if self.schema is None or not batch.schema.equals(self.schema, check_metadata=True):
            self.schema = batch.schema
            self.id = ",".join(f"{field.name}:{field.type}" for field in self.schema) if self.exporter.names_schemas else str(next(self.numbers))
            self.sink, self.sent = io.BytesIO(), 0
            options = pa.ipc.IpcWriteOptions(emit_dictionary_deltas=self.exporter.deltas, compression=self.exporter.compression)
            self.writer = pa.ipc.new_stream(pa.PythonFile(self.sink, mode="w"), self.schema, options=options)
        self.writer.write_batch(batch)
        record = bytes(self.sink.getbuffer()[self.sent :])
        self.sent += len(record)
        return ArrowPayload(schema_id=self.id, type=self.table, record=record)


class Encoder:
    """Turns requests into the messages of one gRPC stream."""

    def __init__(self, exporter):
        self.exporter = exporter
        numbers = iter(range(1 << 31))
        self.streams = {table: Stream(table, exporter, numbers) for table in TABLES}
        self.batches = 0

    def message(self, requests):
        rows = rows_of(requests, self.exporter)
        if self.exporter.drops_defaults:
            drop_defaults(rows)
        (scramble_ids if self.exporter.ids == "plain" else encode_ids)(rows)
        # Nulls do not count when neighbours are compared.
        has_names = self.exporter.leaves_out
        payloads = []
        for table, found in rows.items():
            if found or table == SPANS:
                payloads.append(self.streams[table].payload([self.complete(table, row, has_names) for row in found]))
        message = BatchArrowRecords(batch_id=self.batches, arrow_payloads=payloads, headers=hpack({"otlp-pdata-size": "4096"}))
        self.batches += 1
        return message

    def complete(self, table, row, has_names):
        """A row with each column of its table."""
        complete = {name: row.get(name) for name in TABLES[table]}
        if "value" in row and row["type"]:
            column = next(column for number, column in VALUES.values() if number == row["type"])
            value = row["value"]
            is_null = value == "" and self.exporter.empty_is_null or value == b"" and not self.exporter.short_cbor
            is_null |= self.exporter.default_is_null and is_default(value)
            complete[column] = None if is_null else value
        elif complete.get("name") == "" and not has_names:
            # The collector does so although the column must not have nulls by its schema.
            complete["name"] = None
        return complete


def hpack(headers):
    """Headers as literals, as in RFC 7541, 6.2.2."""
    texts = (text.encode() for pair in headers.items() for text in ("", *pair))
    return b"".join(bytes([len(text)]) + text for text in texts)


def messages():
    """The messages of arrow_service.proto. Its enumerations travel as the numbers that they are."""
    number, integer, text, octets, message = 3, 5, 9, 12, 11
    definitions = {
        "ArrowPayload": [("schema_id", text), ("type", integer), ("record", octets)],
        "BatchArrowRecords": [("batch_id", number), ("arrow_payloads", message), ("headers", octets)],
        "BatchStatus": [("batch_id", number), ("status_code", integer), ("status_message", text)],
    }
    file = descriptor_pb2.FileDescriptorProto(name="otel_arrow.proto", package=PACKAGE, syntax="proto3")
    for name, fields in definitions.items():
        definition = file.message_type.add(name=name)
        for position, (field, type) in enumerate(fields, 1):
            added = definition.field.add(name=field, number=position, type=type, label=3 if type == message else 1)
            if type == message:
                added.type_name = f".{PACKAGE}.ArrowPayload"
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return [message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{PACKAGE}.{name}")) for name in definitions]


ArrowPayload, BatchArrowRecords, BatchStatus = messages()


def read_requests(file, take=None):
    with pa.input_stream(file, compression="zstd") as stream:
        while take != 0 and (length := stream.read(4)):
            yield ExportTraceServiceRequest.FromString(stream.read(int.from_bytes(length, "big")))
            take = None if take is None else take - 1


def encode(exporter, requests, join=1):
    """The messages for some requests, `join` in each."""
    encoder, requests = Encoder(exporter), list(requests)
    for start in range(0, len(requests), join):
        yield encoder.message(requests[start : start + join])


def cut(message):
    message.arrow_payloads[0].record = message.arrow_payloads[0].record[:-100]


def noise(message):
    message.arrow_payloads[-1].record = random.Random(0).randbytes(1000)


def unknown_table(message):
    message.arrow_payloads[-1].type = 99


def other_signal(message):
    message.arrow_payloads[0].type = 30


def no_schema(message):
    """Must not be done to the first batch, which has one."""
    message.arrow_payloads[0].schema_id = "unknown"


def no_spans(message):
    del message.arrow_payloads[0]


def nothing(message):
    del message.arrow_payloads[:]


DAMAGES = {damage.__name__: damage for damage in (cut, noise, unknown_table, other_signal, no_schema, no_spans, nothing)}


def damaged(messages, number, damage):
    for message in messages:
        if message.batch_id == number:
            DAMAGES[damage](message)
        yield message


def send(messages, address, metadata=(), ahead=1):
    """Sends on one stream, and prints the answers. An exporter waits for them before it sends on."""
    free = threading.Semaphore(ahead)

    def paced():
        for message in messages:
            free.acquire()
            yield message

    with grpc.insecure_channel(address, options=[("grpc.max_send_message_length", -1)]) as channel:
        method = f"/{PACKAGE}.ArrowTracesService/ArrowTraces"
        call = channel.stream_stream(method, BatchArrowRecords.SerializeToString, BatchStatus.FromString)
        stream = call(paced(), metadata=tuple(metadata), timeout=120)
        try:
            for status in stream:
                print(json.dumps([status.batch_id, status.status_code, status.status_message]))
                free.release()
        except grpc.RpcError:
            pass
        finally:
            free.release(1 << 20)
        print(json.dumps([stream.code().value[0], stream.details() or ""]))


class WithoutPandas:
    """An import hook that hides pandas. pyarrow would import it, which takes longer than most streams."""

    @staticmethod
    def find_spec(name, *_):
        if name == "pandas":
            raise ModuleNotFoundError(name)


def main():
    sys.meta_path.insert(0, WithoutPandas)
    options = json.loads(sys.argv[1])
    requests = read_requests(options["requests"], options.get("take"))
    encoded = encode(EXPORTERS[options["exporter"]], requests, options.get("join", 1))
    if "damage" in options:
        encoded = damaged(encoded, *options["damage"])
    if "file" in options:
        with open(options["file"], "wb") as file:
            for message in encoded:
                data = message.SerializeToString()
                file.write(len(data).to_bytes(4, "big") + data)
    else:
        send(encoded, options["address"], options.get("metadata", {}).items(), options.get("ahead", 1))
