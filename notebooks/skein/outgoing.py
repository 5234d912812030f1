"""Encodes span tables compactly, and splits them into batches within the server's limits."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import pyarrow as pa
import pyarrow.compute as pc

#: Maximum batch size in bytes (a quarter of the server's message limit) and in spans.
BATCH_BYTES = 4 << 20
BATCH_SPANS = 16_384
#: Maximum string data per batch, with dictionaries decoded: half of the server's limit.
TEXT_BYTES = 32 << 20
#: Maximum size of one dictionary, and of all together (half of the server's limit). Larger ones are decoded.
DICTIONARY_BYTES = 1 << 20
ALL_DICTIONARIES_BYTES = 32 << 20
#: Columns of `spans` that follow from others: a server ignores them, so they are not sent.
DERIVED = (
    "trace_start_time",
    "trace_duration_nanos",
    "root_service_name",
    "root_name",
    "child_count",
    "self_time_nanos",
    "is_entry",
    "spanset",
    "critical_path_nanos",
    "weight",
    "clock_skew_nanos",
)
#: Bytes of ids by column.
ID_BYTES = {"trace_id": 16, "span_id": 8, "parent_span_id": 8}
#: Keys of dictionaries, narrowest first, and how many values they reach.
NARROW_KEYS = ((pa.int8(), 1 << 7), (pa.int16(), 1 << 15))
#: Types of whole numbers, narrowest first.
NARROW_INTS = (pa.int8(), pa.int16(), pa.uint16(), pa.int32(), pa.uint32())


def shortest(table: pa.Table) -> pa.Table:
    """Drops derived columns, converts IDs to bytes, dictionary-encodes repeated strings, and narrows integers and dictionary keys.

    Dictionaries have no duplicates. `events`, `links` and invalid values are left unchanged, so that the server can report errors.
    """
    if "start_time_unix_nano" in table.column_names:
        # Rows of whole_spans have hexadecimal IDs, and the server must see their weights.
        return _with_short_dictionaries(_with_short_offsets(_without_wrong_types(table)))
    table = table.drop_columns([name for name in DERIVED if name in table.column_names])
    table = _with_bytes_of_ids(_with_short_offsets(_with_whole_numbers(_without_wrong_types(table))))
    return _with_narrow_ints(_with_narrow_keys(_with_short_dictionaries(_with_dictionaries(table))))


def cut(table: pa.Table) -> Iterator[pa.RecordBatch]:
    """Returns the rows in batches that fit into a message. A single row may be larger."""
    waiting = table.to_batches(max_chunksize=BATCH_SPANS)[::-1]
    while waiting:
        batch = waiting.pop()
        if batch.num_rows > 1 and not _is_short(batch):
            half = batch.num_rows // 2
            waiting += [batch.slice(half), batch.slice(0, half)]
        elif batch.num_rows > 0:
            yield batch


def _is_short(batch: pa.RecordBatch) -> bool:
    """Returns whether the batch is within the server's size limits."""
    sizes = [(name, *_bytes(column)) for name, column in zip(batch.schema.names, batch.columns)]
    # The text of a resource or a scope counts once, however many rows have it.
    text = sum(spelled for name, _, spelled in sizes if not name.startswith(("resource.", "instrumentation.")))
    return sum(own for _, own, _ in sizes) <= BATCH_BYTES and text <= TEXT_BYTES


def _bytes(column: pa.Array) -> tuple[int, int]:
    """Returns the bytes of the rows without dictionaries, and the bytes of text in dictionaries, counted for each row."""
    kind = column.type
    if pa.types.is_dictionary(kind):
        is_text = pa.types.is_string(kind.value_type) or pa.types.is_large_string(kind.value_type)
        spelled = pc.sum(pc.binary_length(column.dictionary).take(column.indices)).as_py() if is_text else 0
        return int(column.indices.nbytes), int(spelled or 0)
    if pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind):
        parts = [column.flatten()]
    elif pa.types.is_struct(kind):
        parts = column.flatten()
    else:
        return int(column.nbytes), 0
    sizes = [_bytes(part) for part in parts]
    return sum(own for own, _ in sizes) + 8 * len(column), sum(spelled for _, spelled in sizes)


def _without_wrong_types(table: pa.Table) -> pa.Table:
    """Gives all-null float columns the null type. pandas often uses floats for empty columns, even for strings."""
    for at, field in enumerate(table.schema):
        if pa.types.is_floating(field.type) and len(table) > 0 and table.column(at).null_count == len(table):
            table = table.set_column(at, field.with_type(pa.null()), pa.nulls(len(table)))
    return table


def _with_whole_numbers(table: pa.Table) -> pa.Table:
    """Converts durations to nanoseconds, and restores integers that pandas made floats because of a missing value. Only attributes can be floats."""
    for at, field in enumerate(table.schema):
        column = table.column(at)
        if pa.types.is_duration(field.type):
            column = column.cast(pa.duration("ns")).cast(pa.int64())
        elif pa.types.is_floating(field.type) and "." not in field.name:
            # Leave a value that is not a whole number unchanged: the server says what is wrong with it.
            with suppress(pa.ArrowInvalid):
                column = column.cast(pa.int64())
        table = table.set_column(at, field.with_type(column.type), column)
    return table


def _with_short_offsets(table: pa.Table) -> pa.Table:
    """Returns the table with `string` instead of pandas' `large_string`, unless a chunk is too long for it."""
    for at, field in enumerate(table.schema):
        if field.type == pa.large_string():
            try:
                table = table.set_column(at, field.with_type(pa.string()), table.column(at).cast(pa.string()))
            except pa.ArrowInvalid:
                continue
    return table


def _with_dictionaries(table: pa.Table) -> pa.Table:
    """Dictionary-encodes string columns, other than IDs, whose values occur at least twice on average."""
    for at, field in enumerate(table.schema):
        if field.type == pa.string() and field.name not in ID_BYTES:
            coded = table.column(at).dictionary_encode()
            values = len(coded.chunk(0).dictionary) if coded.num_chunks else 0
            if 0 < 2 * values <= len(coded) - coded.null_count:
                table = table.set_column(at, field.with_type(coded.type), coded)
    return table


def _with_short_dictionaries(table: pa.Table) -> pa.Table:
    """Returns the table without dictionaries that are too long for a message or, together, for the server. The longest ones go first."""
    left = ALL_DICTIONARIES_BYTES
    coded = (at for at, field in enumerate(table.schema) if pa.types.is_dictionary(field.type))
    for length, at in sorted((max((chunk.dictionary.nbytes for chunk in table.column(at).chunks), default=0), at) for at in coded):
        left -= length
        if length > DICTIONARY_BYTES or left < 0:
            field = table.schema.field(at)
            plain = field.with_type(field.type.value_type)
            # Work in parts, because text without its dictionary may be longer than an array can be.
            rows = (table.column(at).slice(first, BATCH_SPANS) for first in range(0, len(table), BATCH_SPANS))
            chunks = [chunk.cast(plain.type) for part in rows for chunk in part.chunks]
            table = table.set_column(at, plain, pa.chunked_array(chunks, plain.type))
    return table


def _with_narrow_keys(table: pa.Table) -> pa.Table:
    """Returns the table with the narrowest possible keys of dictionaries. In a table of spans, most columns are dictionaries with few values."""
    for at, field in enumerate(table.schema):
        if not pa.types.is_dictionary(field.type):
            continue
        chunks = table.column(at).chunks
        values = max((len(chunk.dictionary) for chunk in chunks), default=0)
        index = next((index for index, most in NARROW_KEYS if values <= most), field.type.index_type)
        if index.bit_width < field.type.index_type.bit_width:
            kind = pa.dictionary(index, field.type.value_type, field.type.ordered)
            narrow = [pa.DictionaryArray.from_arrays(chunk.indices.cast(index), chunk.dictionary, ordered=kind.ordered) for chunk in chunks]
            table = table.set_column(at, field.with_type(kind), pa.chunked_array(narrow, kind))
    return table


def _with_narrow_ints(table: pa.Table) -> pa.Table:
    """Casts each integer column to the narrowest type that holds its values."""
    for at, field in enumerate(table.schema):
        if field.type == pa.int64():
            numbers = table.column(at)
            ends = pa.array(pc.min_max(numbers).as_py().values(), pa.int64())
            kind = next((kind for kind in NARROW_INTS if _fits(ends, kind)), field.type)
            table = table.set_column(at, field.with_type(kind), numbers.cast(kind))
    return table


def _fits(numbers: pa.Array, kind: pa.DataType) -> bool:
    try:
        numbers.cast(kind)
    except pa.ArrowInvalid:
        return False
    return True


def _with_bytes_of_ids(table: pa.Table) -> pa.Table:
    """Converts hexadecimal IDs to bytes, halving their size. Invalid IDs are left for the server to report."""
    for at, field in enumerate(table.schema):
        if field.name in ID_BYTES and field.type == pa.string():
            chunks = [_bytes_of_ids(chunk, ID_BYTES[field.name]) for chunk in table.column(at).chunks]
            if None not in chunks:
                kind = pa.binary(ID_BYTES[field.name])
                table = table.set_column(at, field.with_type(kind), pa.chunked_array(chunks, kind))
    return table


def _bytes_of_ids(ids: pa.Array, width: int) -> pa.Array | None:
    digits = ids.fill_null("0" * 2 * width)
    if not pc.all(pc.equal(pc.binary_length(digits), 2 * width), min_count=0).as_py():
        return None
    try:
        values = bytes.fromhex("".join(digits.to_pylist()))
    except ValueError:
        return None
    # The decoder skips blanks.
    if len(values) != width * len(ids):
        return None
    bytes_of = pa.FixedSizeBinaryArray.from_buffers(pa.binary(width), len(ids), [None, pa.py_buffer(values)])
    return pc.if_else(ids.is_valid(), bytes_of, pa.scalar(None, bytes_of.type)) if ids.null_count else bytes_of
