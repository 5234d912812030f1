"""Asks a server as Arrow's JDBC driver does, and takes of the answers what the driver can read.

There is no Java here. The calls, their order, and the rules by which answers are read are those of the driver's published source (apache/arrow-java,
flight/flight-sql-jdbc-core), in words of our own:

- A column is read by an accessor for its type. A dictionary's keys are shown as if they were the values; unsigned numbers are cut to signed ones of
  the same size; views have no accessor; of timestamps with a time zone, versions 18.2 and 18.3 give no object.
- Of each stream the first batch is awaited. A stream whose first batch has no rows is left out.
- Answers about metadata must have exactly the columns of FlightSql.proto.

Arguments: how the driver names itself, the gRPC address, the tenant, and the spans that the tenant sent as a file of JSON, as in flight.py.
"""

import datetime
import json
import sys
from pathlib import Path

import pyarrow as pa
from pyarrow import flight

AGENT, GRPC, TENANT, FILE = sys.argv[1:]
SPANS = json.loads(Path(FILE).read_bytes())
TYPE_URL = "type.googleapis.com/arrow.flight.protocol.sql."


def number(value):
    """A variable-length integer of protobuf."""
    encoded = b""
    while value > 127:
        encoded, value = encoded + bytes([value & 127 | 128]), value >> 7
    return encoded + bytes([value])


def fields(*values):
    """A message of protobuf whose fields 1, 2, … have these values; None leaves one out, a list repeats it."""
    message = b""
    for at, value in enumerate(values, 1):
        for one in value if isinstance(value, list) else [value]:
            if isinstance(one, (bool, int)):
                message += number(at << 3) + number(one)
            elif one is not None:
                one = one.encode() if isinstance(one, str) else one
                message += number(at << 3 | 2) + number(len(one)) + one
    return message


def command(name, *values):
    return fields(TYPE_URL + name, fields(*values))


def parsed(message):
    """The texts and bytes of a message, by field."""
    found, at = {}, 0

    def read():
        nonlocal at
        value = shift = 0
        while True:
            byte = message[at]
            at += 1
            value |= (byte & 127) << shift
            shift += 7
            if byte < 128:
                return value

    while at < len(message):
        key, size = read(), read()
        if key & 7 == 2:
            found[key >> 3], at = message[at : at + size], at + size
    return found


def value_of(scalar):
    """What the driver gives for a value. Raises where it gives none, or a wrong one."""
    kind = scalar.type
    assert not pa.types.is_dictionary(kind), "the driver shows the keys of dictionaries"
    if pa.types.is_struct(kind) or pa.types.is_map(kind):
        raise AssertionError(f"tools have no form for {kind}")
    if pa.types.is_timestamp(kind):
        assert kind.tz is None, "the driver gives no object for a timestamp with a time zone"
        return scalar.value and datetime.datetime(1970, 1, 1) + datetime.timedelta(microseconds=scalar.cast(pa.timestamp("ns")).value // 1000)
    if pa.types.is_list(kind):
        return None if not scalar.is_valid else [value_of(item) for item in scalar.values]
    if pa.types.is_union(kind):
        return value_of(scalar.value) if not pa.types.is_map(scalar.value.type) else dict(scalar.value.as_py())
    if pa.types.is_unsigned_integer(kind) and scalar.is_valid:
        half = 1 << kind.bit_width - 1
        return (scalar.as_py() + half) % (2 * half) - half
    readable = [pa.string(), pa.large_string(), pa.binary(), pa.bool_(), pa.float32(), pa.float64(), pa.date32(), pa.null()]
    assert kind in readable or pa.types.is_integer(kind) or pa.types.is_decimal128(kind), f"the driver has no accessor for {kind}"
    return scalar.as_py()


class Connection:
    def __init__(self, user):
        self.client = flight.FlightClient(f"grpc://{GRPC}", generic_options=[("grpc.primary_user_agent", AGENT)])
        self.options = flight.FlightCallOptions(headers=[self.client.authenticate_basic_token(user, "secret")])

    def info(self, ask):
        return self.client.get_flight_info(flight.FlightDescriptor.for_command(ask), self.options)

    def rows(self, info, most=None):
        """The rows of an answer, as the driver gives them to a tool that takes `most` of them."""
        streams, rows = [self.client.do_get(endpoint.ticket, self.options) for endpoint in info.endpoints], []
        for stream in streams:
            assert stream.schema == info.schema, (stream.schema, info.schema)
            first = True
            for chunk in stream:
                if first and chunk.data.num_rows == 0:
                    break
                first = False
                for at in range(chunk.data.num_rows):
                    if most is not None and len(rows) == most:
                        stream.cancel()
                        return rows
                    rows.append({name: value_of(column[at]) for name, column in zip(chunk.data.schema.names, chunk.data.columns)})
        return rows

    def metadata(self, expected, name, *values):
        info = self.info(command(name, *values))
        assert [(field.name, field.type) for field in info.schema] == expected, (name, info.schema)
        return self.rows(info)

    def act(self, name, body):
        return [bytes(result.body) for result in self.client.do_action((name, body), self.options)]

    def prepare(self, sql):
        """Every statement is prepared first, also those without parameters."""
        return Prepared(self, parsed(parsed(self.act("CreatePreparedStatement", command("ActionCreatePreparedStatementRequest", sql))[0])[2]))


class Prepared:
    def __init__(self, connection, result):
        self.connection, self.handle = connection, result[1]
        self.columns, self.parameters = (pa.ipc.read_schema(pa.py_buffer(result[field])) for field in (2, 3))

    def query(self, *values, most=None):
        ask = command("CommandPreparedStatementQuery", self.handle)
        if values:
            batch = pa.record_batch([pa.array([value], kind) for value, kind in zip(values, self.parameters.types, strict=True)], schema=self.parameters)
            writer, answers = self.connection.client.do_put(flight.FlightDescriptor.for_command(ask), batch.schema, self.connection.options)
            writer.write_batch(batch)
            writer.done_writing()
            assert parsed(answers.read().to_pybytes())[1] == self.handle
            writer.close()
        info = self.connection.info(ask)
        assert info.schema == self.columns, "tools show the columns that they were told of first"
        return self.connection.rows(info, most)

    def close(self):
        assert self.connection.act("ClosePreparedStatement", command("ActionClosePreparedStatementRequest", self.handle)) == []


def text(*names):
    return [(name, pa.string()) for name in names]


KEYS = text("pk_catalog_name", "pk_db_schema_name", "pk_table_name", "pk_column_name", "fk_catalog_name", "fk_db_schema_name", "fk_table_name", "fk_column_name")
KEYS += [("key_sequence", pa.int32()), *text("fk_key_name", "pk_key_name"), ("update_rule", pa.uint8()), ("delete_rule", pa.uint8())]
TABLES = text("catalog_name", "db_schema_name", "table_name", "table_type")


def what_a_tool_asks_first(connection):
    info = connection.info(command("CommandGetSqlInfo"))
    told = {row["info_name"]: row["value"] for row in connection.rows(info)}
    name, read_only, quote, escape, statement_length = (told[number] for number in (0, 3, 504, 513, 557))
    assert (name, read_only, quote, escape, statement_length) == ("skein", False, '"', "\\", 128 << 10), told
    assert connection.metadata(text("catalog_name"), "CommandGetCatalogs") == [{"catalog_name": "skein"}]
    schemas = connection.metadata(text("catalog_name", "db_schema_name"), "CommandGetDbSchemas", "skein", "%")
    assert {"catalog_name": "skein", "db_schema_name": TENANT} in schemas and len(schemas) == 3, schemas
    assert [row["table_type"] for row in connection.metadata(text("table_type"), "CommandGetTableTypes")] == ["TABLE", "VIEW"]
    tables = connection.metadata(TABLES, "CommandGetTables", "skein", TENANT, "%", ["TABLE", "VIEW"])
    assert {row["table_name"]: row["table_type"] for row in tables} == {"events": "TABLE", "links": "TABLE", "llm_calls": "TABLE", "llm_messages": "TABLE", "services": "VIEW", "spans": "TABLE", "traces": "TABLE", "whole_spans": "TABLE"}
    # Tools escape what is a pattern by chance.
    [spans] = connection.metadata([*TABLES, ("table_schema", pa.binary())], "CommandGetTables", "skein", TENANT.replace("_", "\\_"), "spans", None, True)
    columns = {field.name: field.type for field in pa.ipc.read_schema(pa.py_buffer(spans["table_schema"]))}
    assert columns["name"] == columns["resource.service.name"] == pa.string() and columns["duration_nanos"] == pa.int64(), columns
    keys = text("catalog_name", "db_schema_name", "table_name", "column_name")
    assert connection.metadata([*keys, ("key_sequence", pa.int32()), *text("key_name")], "CommandGetPrimaryKeys", "skein", TENANT, "spans") == []
    for name in ("CommandGetImportedKeys", "CommandGetExportedKeys"):
        assert connection.metadata(KEYS, name, "skein", TENANT, "spans") == []
    types = {row["type_name"]: row["data_type"] for row in connection.rows(connection.info(command("CommandGetXdbcTypeInfo")))}
    assert types["varchar"] == 12 and types["bigint"] == -5 and types["timestamp"] == 93, types
    # A catalog in the connection's address is set as an option of the session, which the driver ends when it closes.
    assert connection.act("SetSessionOptions", fields(fields("catalog", fields("skein")))) == [b""]
    assert connection.act("CloseSession", b"") == [b"\x08\x01"]


def what_an_analyst_asks(connection):
    statement = connection.prepare('SELECT trace_id, span_id, name, start_time, duration_nanos, "resource.service.name" AS service FROM spans')
    rows = sorted(statement.query(), key=lambda row: (row["trace_id"], row["span_id"]))
    statement.close()
    epoch = datetime.datetime(1970, 1, 1)
    for row in rows:
        row["start_micros"] = (row.pop("start_time") - epoch) // datetime.timedelta(microseconds=1)
    expected = [{**span, "start_micros": span["start_nanos"] // 1000} for span in SPANS]
    assert rows == [{name: span[name] for name in rows[0]} for span in expected], (rows[:2], expected[:2])

    statement = connection.prepare("SELECT count(*) AS n FROM spans WHERE name = ? AND duration_nanos >= ? AND start_time >= ?")
    assert statement.parameters.types == [pa.string(), pa.int64(), pa.timestamp("ms")], statement.parameters
    for name, least in (("op-2", 2000), ("op-3", 0), ("?", 0)):
        start = SPANS[len(SPANS) // 2]["start_nanos"] // 10**6
        matches = [span for span in SPANS if span["name"] == name and span["duration_nanos"] >= least and span["start_nanos"] >= start * 10**6]
        assert statement.query(name, least, start) == [{"n": len(matches)}], name
    statement.close()

    # A tool that shows a table takes the first rows, of all columns, and leaves.
    for table in ("spans", "traces", "services", "events", "links"):
        statement = connection.prepare(f'SELECT * FROM "skein"."{TENANT}"."{table}"')
        rows = statement.query(most=7)
        assert len(rows) == {"spans": 7, "traces": 7, "services": 3, "events": 0, "links": 0}[table], (table, len(rows))
        statement.close()
    statement = connection.prepare("SELECT name, row_number() OVER (ORDER BY start_time) AS place, {fn upper(name)} AS loud FROM spans LIMIT 1")
    assert statement.query() == [{"name": "op-0", "place": 1, "loud": "OP-0"}]
    statement.close()


connection = Connection(TENANT)
what_a_tool_asks_first(connection)
what_an_analyst_asks(connection)
connection.client.close()
print("all right")
