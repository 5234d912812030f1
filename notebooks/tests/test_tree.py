"""Tests the trees of traces."""

from __future__ import annotations

import pyarrow as pa
import pytest

import skein
from skein.tree import passed_nanos
from tables import MILLI, SHOP, spans


def test_parents_come_before_children_and_children_by_start() -> None:
    found = skein.spans_of(SHOP)
    assert [(span.span_id, span.depth) for span in found] == [("a", 0), ("b", 1), ("c", 1), ("d", 2), ("e", 1)]


def test_self_time_counts_overlapping_children_once_and_clips_them() -> None:
    # a: 100 ms, children cover 10-60 and 90-100.
    assert {span.span_id: span.self_nanos / MILLI for span in skein.spans_of(SHOP)} == {"a": 40, "b": 30, "c": 10, "d": 20, "e": 40}


def test_a_child_inside_another_takes_nothing_twice() -> None:
    found = skein.spans_of(spans(("a", "", "s", "a", 0, 10), ("b", "a", "s", "b", 1, 9), ("c", "a", "s", "c", 2, 3), ("d", "a", "s", "d", 8, 9.5)))
    assert found[0].self_nanos == 1.5 * MILLI


def test_an_orphan_stands_beside_the_root() -> None:
    found = skein.spans_of(spans(("a", "", "s", "a", 5, 10), ("b", "missing", "s", "b", 1, 9), ("c", "b", "s", "c", 2, 3)))
    assert [(span.span_id, span.depth) for span in found] == [("b", 0), ("c", 1), ("a", 0)]


def test_a_span_sent_twice_is_there_once() -> None:
    found = skein.spans_of(spans(("a", "", "s", "a", 0, 10), ("b", "a", "s", "b", 1, 9), ("b", "a", "s", "b", 1, 9)))
    assert [span.span_id for span in found] == ["a", "b"]


def test_a_circle_of_parents_ends() -> None:
    found = skein.spans_of(spans(("a", "b", "s", "a", 0, 10), ("b", "a", "s", "b", 1, 9), ("c", "c", "s", "c", 2, 3), ("d", "b", "s", "d", 4, 5)))
    assert [(span.span_id, span.depth) for span in found] == [("a", 0), ("b", 1), ("d", 2), ("c", 0)]


def test_a_missing_column_is_named() -> None:
    with pytest.raises(skein.InvalidRequest, match="lacks span_id, duration_nanos: select them too"):
        skein.spans_of(SHOP.drop_columns(["span_id", "duration_nanos"]))


def test_the_time_that_passed_is_shared_by_what_runs() -> None:
    found = skein.spans_of(SHOP)
    assert {span.span_id: passed_nanos(found)[id(span)] / MILLI for span in found} == {"a": 40, "b": 25, "c": 7.5, "d": 17.5, "e": 40}
    # A child that begins before its parent, one that takes no time, and a pause.
    found = skein.spans_of(spans(("a", "", "s", "a", 10, 20), ("b", "a", "s", "b", 5, 12), ("c", "a", "s", "c", 15, 15), ("d", "a", "s", "d", 30, 31)))
    assert {span.span_id: passed_nanos(found)[id(span)] / MILLI for span in found} == {"a": 8, "b": 7, "c": 0, "d": 1}


def test_a_callee_is_drawn_by_the_clock_of_the_root() -> None:
    table = spans(("a", "", "web", "call", 0, 100), ("b", "a", "pay", "charge", 2020, 2080), ("c", "b", "pay", "select", 2030, 2040))
    table = table.append_column("clock_skew_nanos", pa.array([0, 2000 * MILLI, 2000 * MILLI]))
    millis = [(frame.self_nanos / MILLI, frame.passed_nanos / MILLI) for frame in skein.frames(table).values()]
    assert millis == [(40, 100), (50, 60), (10, 10)]
    assert [bar.get_x() for bar in skein.waterfall(table).patches] == [0, 20, 30]


def test_a_span_without_an_end_takes_no_time() -> None:
    durations = pa.array([None, None, 30 * MILLI, 40 * MILLI, 20 * MILLI], pa.int64())
    table = SHOP.set_column(SHOP.column_names.index("duration_nanos"), "duration_nanos", durations)
    assert {span.span_id: span.duration_nanos // MILLI for span in skein.spans_of(table)} == {"a": 0, "b": 0, "c": 30, "d": 20, "e": 40}
    skein.waterfall(table)
    skein.flame_graph(table)
