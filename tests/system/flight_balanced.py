"""Reads from two query-frontends. Arguments: the gRPC addresses of a round-robin proxy and of both frontends, and the ingester's HTTP address."""

import http.client
import json
import sys
import time

import adbc_driver_flightsql.dbapi as flightsql
import pyarrow as pa
from flightsql import FlightSQLClient, flightsql_pb2
from flightsql.client import flight_descriptor
from pyarrow import flight

PROXY, FIRST, SECOND, INGESTER = sys.argv[1:]
HEADERS = {"x-scope-orgid": "shop", "x-skein-endpoints": "3"}
OPTIONS = flight.FlightCallOptions(headers=[(name.encode(), value.encode()) for name, value in HEADERS.items()])
START = time.time_ns() - 600 * 10**9
issuer, other = (flight.connect(f"grpc://{address}") for address in (FIRST, SECOND))


def write(numbers, start=lambda number: START + number * 10**8):
    """The duration of a span is its number. Traces extend across flushes and parts."""
    table = pa.Table.from_pylist([{"trace_id": f"{n // 70 + 1:032x}", "span_id": f"{n:016x}", "start_time": start(n), "duration_nanos": n} for n in numbers])
    writer, answers = issuer.do_put(flight.FlightDescriptor.for_path("spans"), table.schema, OPTIONS)
    with writer:
        writer.write_table(table)
        answers.read()


def flush(query=""):
    connection = http.client.HTTPConnection(INGESTER)
    connection.request("POST", f"/flush{query}")
    assert connection.getresponse().status == 204


def tickets(sql):
    return [endpoint.ticket for endpoint in issuer.get_flight_info(flight.FlightDescriptor.for_command(json.dumps({"sql": sql})), OPTIONS).endpoints]


def read(parts, options=OPTIONS, frontend=other):
    return sorted(number for part in parts for number in frontend.do_get(part, options).read_all()["duration_nanos"].to_pylist())


def refused(call, expected):
    try:
        call()
    except pa.ArrowException as error:
        assert expected in str(error), error
    else:
        raise AssertionError(f"not refused: {expected}")


write(range(1, 301))
flush("?settle=true")
write(range(301, 601))
flush()
write(range(601, 901))

headers = {f"adbc.flight.sql.rpc.call_header.{name}": value for name, value in HEADERS.items()}
with flightsql.connect(f"grpc://{PROXY}", db_kwargs=headers, autocommit=True) as connection, connection.cursor() as cursor:
    for number in range(10):
        cursor.execute(f"SELECT count(*) FROM spans WHERE duration_nanos > {number}")
        assert cursor.fetchall() == [(900 - number,)]
    # The cursor reuses one prepared statement, so stale parameters would show.
    for number in range(10):
        cursor.execute("SELECT duration_nanos FROM spans WHERE duration_nanos > $1", (number * 50,))
        assert sorted(row[0] for row in cursor.fetchall()) == list(range(number * 50 + 1, 901))

host, port = FIRST.split(":")
driver = FlightSQLClient(host=host, port=int(port), insecure=True, metadata={"database": "shop"})
handle = driver.prepare("SELECT duration_nanos FROM spans WHERE duration_nanos = $1").handle
prepared = flight_descriptor(flightsql_pb2.CommandPreparedStatementQuery(prepared_statement_handle=handle))


def bind(frontend, numbers, options=OPTIONS):
    """Ignores the updated handle, as some drivers do."""
    batch = pa.record_batch({"$1": numbers})
    writer, answers = frontend.do_put(prepared, batch.schema, options)
    with writer:
        writer.write_batch(batch)
        writer.done_writing()
        answers.read()


def execute(frontend):
    return read(endpoint.ticket for endpoint in frontend.get_flight_info(prepared, OPTIONS).endpoints)


for number in (1, 2):
    bind(issuer, [number])
    assert execute(issuer) == execute(issuer) == [number]
refused(lambda: bind(other, [3]), "session affinity")
refused(lambda: execute(other), "session affinity")
bind(other, [3], flight.FlightCallOptions(headers=[(b"database", b"shop"), (b"x-skein-updated-handles", b"true")]))
# A failed bind discards the earlier parameters.
refused(lambda: bind(issuer, [4, 5]), "bind one row")
refused(lambda: execute(issuer), "$1")

for unsplit in ("WHERE random() < 0.5", "WHERE duration_nanos > (SELECT avg(duration_nanos) FROM spans)", "LIMIT 500", "WHERE false"):
    assert len(tickets(f"SELECT duration_nanos FROM spans {unsplit}")) == 1, unsplit

results = [tickets("SELECT duration_nanos FROM spans s WHERE s.start_time > now() - INTERVAL '1 hour'"), tickets("SELECT * FROM whole_spans")]
for change in (lambda: None, lambda: write(range(901, 1001)), flush, lambda: flush("?settle=true")):
    change()
    for parts in results:
        assert len(parts) == 3 and read(parts) == read(parts, frontend=issuer) == list(range(1, 901))

refused(lambda: read(results[0], flight.FlightCallOptions(headers=[(b"x-scope-orgid", b"stranger")])), "no such ticket")
write([2000], start=lambda _: START + 5 * 10**8)
refused(lambda: read(results[0]), "has changed since GetFlightInfo")
print("all right")
