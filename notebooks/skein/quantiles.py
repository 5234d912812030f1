"""Drops the zeros that `quantile_over_time` returns for intervals without spans, as Tempo's API does."""

from __future__ import annotations

import re
import warnings

import pyarrow as pa
import pyarrow.compute as pc

#: Texts and comments of TraceQL. They may contain any words and brackets.
_TEXT_OR_COMMENT = re.compile(r'"(?:[^"\\]|\\.)*"|`[^`]*`|//[^\n]*|/\*.*?\*/', re.DOTALL)
#: A query without white space that returns quantiles of a duration. Arithmetic between series does not match, because its operands are in parentheses.
_OF_DURATION = re.compile(
    r".*\|quantile_over_time\((?:(?:span:|trace:)?duration|traceDuration|event:timeSinceStart),[^()]*\)"
    r"(?:by\([^()]*\))?(?:\|(?:topk|bottomk)\(\d+\)|[<>=!]+[\w.]+)*(?:with\((?P<hints>[^()]*)\))?"
)


def without_empty_intervals(query: str, answer: pa.Table) -> pa.Table:
    """Returns the answer to a metrics query without the quantiles of intervals that have no spans.

    A rough quantile of a duration is never 0, because its buckets begin at 2 ns. With `exact=true`, for attributes and after arithmetic, 0 may be a real
    value. Then this keeps all rows, and warns the caller's caller if a value is 0.
    """
    # Only quantiles have this column.
    if "p" not in answer.column_names:
        return answer
    is_zero = pc.equal(answer["value"], 0)
    if not pc.any(is_zero).as_py():
        return answer
    found = _OF_DURATION.fullmatch("".join(_TEXT_OR_COMMENT.sub("", query).split()))
    if found and "exact=true" not in (found["hints"] or ""):
        return answer.filter(pc.invert(is_zero))
    warnings.warn("a quantile of 0 may stand for an interval without spans: if 0 is not a real value here, keep only the rows with value != 0", stacklevel=3)
    return answer
