"""Builds the span trees that the plots use."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

import pyarrow as pa
import pyarrow.compute as pc

from . import errors
from .tables import Table, arrow_of

SERVICE = "resource.service.name"
_NEEDED = ["trace_id", "span_id", "parent_span_id", "name", "start_time", "duration_nanos", SERVICE]


@dataclass
class Span:
    """One span in its trace. Times in nanoseconds."""

    trace_id: str
    span_id: str
    name: str
    service: str
    status: str
    #: By the clock of the root, if the table has the column `clock_skew_nanos`.
    start_unix_nano: int
    duration_nanos: int
    #: None for a root.
    parent_span_id: str | None = None
    #: 0 for a root and for a span whose parent is not there.
    depth: int = 0
    #: True if the server knows children of this span that the table lacks.
    lacks_children: bool = False
    #: By start.
    children: list[Span] = field(default_factory=list, repr=False)
    #: The number of spans that this one represents after downsampling.
    weight: float = 1.0

    @property
    def end_unix_nano(self) -> int:
        """Returns the end of the span."""
        return self.start_unix_nano + self.duration_nanos

    @property
    def self_nanos(self) -> int:
        """Returns the time that no child covers. Where children overlap, the time is subtracted once. The part of a child outside of its parent does not
        count."""
        covered, reached = 0, self.start_unix_nano
        for child in self.children:
            end = min(child.end_unix_nano, self.end_unix_nano)
            covered += max(0, end - max(child.start_unix_nano, reached))
            reached = max(reached, end)
        return self.duration_nanos - covered


def passed_nanos(spans: list[Span]) -> dict[int, float]:
    """Attributes the wall-clock time of a trace to its spans, keyed by `id(span)`. `spans` must be one complete trace from `spans_of`.

    Each moment is divided equally among the running spans that have no running child, so the results add up to the trace's duration.
    """
    parents = {id(child): id(span) for span in spans for child in span.children}
    # Leave out spans without a duration: in this order, they would end before they start.
    events = [event for span in spans if span.duration_nanos > 0 for event in ((span.end_unix_nano, 0, id(span)), (span.start_unix_nano, 1, id(span)))]
    running: set[int] = set()
    running_children = dict.fromkeys(map(id, spans), 0)
    #: For the spans to which time belongs now: what `shared` was when that began.
    owners: dict[int, float] = {}
    passed = dict.fromkeys(map(id, spans), 0.0)
    shared, last = 0.0, 0

    def update(span: int) -> None:
        owns = span in running and running_children[span] == 0
        if owns and span not in owners:
            owners[span] = shared
        elif not owns and span in owners:
            passed[span] += shared - owners.pop(span)

    for time, starts, span in sorted(events):
        if owners:
            shared += (time - last) / len(owners)
        last = time
        (running.add if starts else running.remove)(span)
        update(span)
        if span in parents:
            running_children[parents[span]] += 1 if starts else -1
            update(parents[span])
    return passed


def spans_of(table: Table) -> list[Span]:
    """Returns the spans of `table` in pre-order, with siblings and traces sorted by start time. `table` has rows of `spans`, `trace()` or `traceql()`, and
    can be a DataFrame.

    Starts are corrected by the column `clock_skew_nanos`, which `SELECT *` includes. Without it, they stay as recorded.

    Duplicates are dropped. An orphan is treated as a root, and so is the first span of a parent cycle. Raises `InvalidRequest` if a column is missing.
    """
    spans, roots = _linked(table)
    ordered: list[Span] = []
    reached: set[int] = set()
    # After the trees of all roots, only parent cycles are left.
    for start in [*sorted(roots, key=_by_start), *sorted(spans, key=_by_start)]:
        waiting = [start]
        while waiting:
            span = waiting.pop()
            if id(span) in reached:
                continue
            reached.add(id(span))
            ordered.append(span)
            span.children = [child for child in sorted(span.children, key=_by_start) if id(child) not in reached]
            for child in reversed(span.children):
                child.depth = span.depth + 1
                waiting.append(child)
    return ordered


def _by_start(span: Span) -> tuple[int, str]:
    return span.start_unix_nano, span.span_id


def _read(table: Table) -> Iterator[Span]:
    found = arrow_of(table, [*_NEEDED, "status", "child_count", "weight", "clock_skew_nanos"])
    missing = [name for name in _NEEDED if name not in found.column_names]
    if missing:
        raise errors.InvalidRequest(f"the table lacks {', '.join(missing)}: select them too, or all with SELECT *")
    columns = {name: found.column(name) for name in found.column_names}
    columns["start_time"] = _cast(columns, "start_time", pa.timestamp("ns", "UTC")).cast(pa.int64())
    if "clock_skew_nanos" in columns:
        columns["start_time"] = pc.subtract(columns["start_time"], _cast(columns, "clock_skew_nanos", pa.int64()).fill_null(0))
    # A span without an end has no duration, and pandas makes fractions of whole numbers where one is missing.
    columns["duration_nanos"] = _cast(columns, "duration_nanos", pa.int64()).fill_null(0)
    statuses = columns["status"].to_pylist() if "status" in columns else ["unset"] * found.num_rows
    child_counts = columns["child_count"].to_pylist() if "child_count" in columns else [0] * found.num_rows
    weights = _cast(columns, "weight", pa.float64()).to_pylist() if "weight" in columns else [1.0] * found.num_rows
    needed = {name: columns[name].to_pylist() for name in _NEEDED}
    needed["start_time"] = _known_starts(needed["trace_id"], needed["start_time"])
    present = Counter(zip(needed["trace_id"], needed["parent_span_id"]))
    for trace_id, span_id, parent, name, start, duration, service, status, children, weight in zip(*needed.values(), statuses, child_counts, weights):
        lacks_children = (children or 0) > present[trace_id, span_id]
        yield Span(trace_id, span_id, name, service or "", status, start, duration, parent or None, lacks_children=lacks_children, weight=weight or 1.0)


def _known_starts(trace_ids: list[str], starts: list[int | None]) -> list[int]:
    """Returns `starts`. A span without a start gets the first start of its trace."""
    first: dict[str, int] = {}
    for trace_id, start in zip(trace_ids, starts):
        if start is not None:
            first[trace_id] = min(start, first.get(trace_id, start))
    return [first.get(trace_id, 0) if start is None else start for trace_id, start in zip(trace_ids, starts)]


def _cast(columns: dict[str, pa.ChunkedArray], name: str, kind: pa.DataType) -> pa.ChunkedArray:
    try:
        return columns[name].cast(kind)
    except pa.ArrowException as problem:
        raise errors.InvalidRequest(f"the column {name} has the type {columns[name].type}, not {kind}: {problem}") from None


def _linked(table: Table) -> tuple[list[Span], list[Span]]:
    """Returns all spans with their children, and the spans whose parent is missing."""
    found: dict[tuple[str, str], Span] = {}
    for span in _read(table):
        found.setdefault((span.trace_id, span.span_id), span)
    roots: list[Span] = []
    for span in found.values():
        parent = found.get((span.trace_id, span.parent_span_id or ""))
        (parent.children if parent else roots).append(span)
    return list(found.values()), roots
