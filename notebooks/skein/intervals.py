"""Remarks on the intervals of a metrics query, where they differ from those that users of pandas expect."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import datetime, timezone

import pyarrow as pa
import pyarrow.compute as pc

from . import errors, times
from .times import Duration, Time

_DAY_SECONDS = 86_400
#: The functions whose values users add up.
_SUMS = re.compile(r"\|\s*(?:count|sum|histogram)_over_time\s*\(")


def remarks(query: str, series: pa.Table, start: Time, step: Duration) -> Iterator[str]:
    """Returns the remarks on `series`, which is the answer to `query` from `start` in intervals of `step`."""
    try:
        seconds = times.seconds_of(step)
    except errors.InvalidRequest:
        # The server knows more forms of a step.
        return
    if seconds >= _DAY_SECONDS:
        yield "time is the end of each interval, so a day has the date of the next one; subtract the step to get its start"
    first_end = pc.min(series["time"].filter(pc.not_equal(series["value"], 0)))
    if _SUMS.search(query) and first_end.is_valid and first_end.value <= (times.unix_nano_of(start) or 0):
        begin = datetime.fromtimestamp(first_end.value / 1e9 - seconds, timezone.utc)
        yield f"the first interval begins at {begin:%Y-%m-%d %H:%M:%S}, before the start, so the sum of all rows is too high; without a step it is exact"
