"""ClickHouse's side: the embedded database, and its CPU time."""

import itertools
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from chdb import session
from corpus import Corpus
from layouts import LAYOUTS, PROTO, flat_spans

ROWS = "JSONCompactEachRow"
# With the default corpus, one insert has 100,000 spans.
REQUESTS_PER_INSERT = 250


def rows_of(body: bytes) -> list[list[Any]]:
    """Parses an answer in the format `ROWS`."""
    return [json.loads(line) for line in body.splitlines()]


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


class Database:
    """ClickHouse in this process, with its data in a folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.session = session.Session(str(folder))
        self.ask("CREATE DATABASE IF NOT EXISTS traces")
        self.ask("USE traces")
        self.ask(
            "SET output_format_json_quote_64bit_integers = 0, output_format_arrow_compression_method = 'none', "
            "output_format_arrow_low_cardinality_as_dictionary = 1, local_filesystem_read_method = 'pread', session_timezone = 'UTC'"
        )

    def close(self) -> None:
        self.session.close()

    def ask(self, statement: str, form: str = ROWS) -> bytes:
        """Returns the body of an answer."""
        return bytes(self.session.query(statement, form).bytes())

    def timed(self, statement: str, form: str = ROWS) -> float:
        """Returns the CPU seconds of a statement."""
        before = time.process_time()
        self.session.query(statement, form)
        return time.process_time() - before

    def load(self, corpus: Corpus, tables: list[str]) -> dict[str, dict[str, float]]:
        """Loads the corpus, and returns the CPU seconds, spans and bytes of each table. Only inserts of ready columns and one merge are charged."""
        cpu = dict.fromkeys(tables, 0.0)
        for table in tables:
            self.create(table)
        for query in self.batches(corpus):
            self.ask(f"CREATE OR REPLACE TABLE flat ENGINE = Memory AS {query}")
            for table in tables:
                self.ask(f"INSERT INTO ready_{table} SELECT {', '.join(column.value for column in LAYOUTS[table].columns)} FROM flat")
                cpu[table] += self.timed(f"INSERT INTO {table} SELECT * FROM ready_{table}")
                self.ask(f"TRUNCATE TABLE ready_{table}")
        self.ask("DROP TABLE flat")
        costs = {}
        for table in tables:
            before = time.process_time()
            self.ask(f"SYSTEM START MERGES {table}")
            self.ask(f"OPTIMIZE TABLE {table} FINAL SETTINGS optimize_skip_merged_partitions = 1")
            merge = time.process_time() - before
            [[size, spans]] = rows_of(self.ask(f"SELECT sum(bytes_on_disk), sum(rows) FROM system.parts WHERE active AND table = '{table}'"))
            costs[table] = {"cpu": cpu[table] + merge, "spans": spans, "bytes": size}
        return costs

    def create(self, table: str) -> None:
        layout = LAYOUTS[table]
        parts = [f"{column.name} {column.type} CODEC({column.codec})" for column in layout.columns]
        parts += [f"INDEX i{number} {value} TYPE {kind} GRANULARITY 1" for number, (value, kind) in enumerate(layout.indexes)]
        self.ask(f"CREATE OR REPLACE TABLE {table} ({', '.join(parts)}) ENGINE = MergeTree PARTITION BY toDate(ts) ORDER BY ({layout.order})")
        self.ask(f"SYSTEM STOP MERGES {table}")
        self.ask(f"CREATE OR REPLACE TABLE ready_{table} ({', '.join(f'{column.name} {column.type}' for column in layout.columns)}) ENGINE = Memory")

    def batches(self, corpus: Corpus) -> Iterator[str]:
        """Writes one part of the corpus after another to a file, and yields the query that reads it."""
        file, schema, requests = self.folder / "batch", self.folder / "otlp.proto", corpus.requests()
        schema.write_text(PROTO)
        while batch := list(itertools.islice(requests, REQUESTS_PER_INSERT)):
            file.write_bytes(b"".join(varint(len(request)) + request for request in batch))
            yield flat_spans(file, schema)
        file.unlink()
