"""Queries a server with Superset's driver. Arguments: the gRPC address, and a key for the tenants `shop` and `empty`, or `none`."""

import sys

import flightsql.sqlalchemy
import pyarrow as pa
import sqlalchemy as sa
from pyarrow import flight

GRPC, KEY = sys.argv[1:]
SPANS = [
    {"trace_id": f"{n:032x}", "span_id": f"{n:016x}", "start_time": 10**18 + n, "duration_nanos": n, "status": "ok" if n % 7 else "error", "span.a": "b"}
    for n in range(1, 101)
]


def engine(parameters):
    return sa.create_engine(f"datafusion+flightsql://{GRPC}?insecure=true&token={KEY}&{parameters}")


def count(parameters):
    return engine(parameters).execute("SELECT count(*) FROM spans").scalar()


table = pa.Table.from_pylist(SPANS)
client = flight.connect(f"grpc://{GRPC}")
options = flight.FlightCallOptions(headers=[(b"database", b"shop"), (b"authorization", f"Bearer {KEY}".encode())])
writer, answers = client.do_put(flight.FlightDescriptor.for_path("spans"), table.schema, options)
with writer:
    writer.write_table(table)
    answers.read()

shop = engine("database=shop")
columns = sa.inspect(shop).get_columns("spans", schema="shop")
types = {column["name"]: str(column["type"]) for column in columns}
assert "BLOB" not in types.values() and (types["status"], types["span.a"], types["start_time"]) == ("TEXT", "TEXT", "TIMESTAMP"), types
spans = sa.table("spans", *(sa.column(column["name"], column["type"]) for column in columns))
failed = shop.execute(sa.select(spans.c.span_id).where(spans.c.status == "error")).scalars()
assert sorted(failed) == [span["span_id"] for span in SPANS if span["status"] == "error"]

driver = flightsql.sqlalchemy.client_from_url(shop.url)
listed = driver.do_get(driver.get_tables(table_name_filter_pattern="spans", include_schema=True).endpoints[0].ticket).read_all()
schema = pa.ipc.open_stream(listed["table_schema"][0].as_py()).schema
names = {field.name: field.metadata[b"ARROW:FLIGHT:SQL:TYPE_NAME"] for field in schema}
assert (names["status"], names["duration_nanos"]) == (b"VARCHAR", b"BIGINT"), names

assert count("database=empty") == 0
assert count("database=empty&x-scope-orgid=shop") == len(SPANS), "the header takes precedence"
if KEY != "none":
    try:
        count("database=other")
    except flight.FlightUnauthorizedError as error:
        assert "no access to tenant 'other'" in str(error), error
    else:
        raise AssertionError("the key is not valid for this tenant")
print("all right")
