"""Drops the zeros that `quantile_over_time` without `exact=true` returns for intervals without spans, as Tempo's API does."""

from __future__ import annotations

import re
import warnings

import pyarrow as pa
import pyarrow.compute as pc

#: Texts and comments of TraceQL. They may contain any words and brackets.
_TEXT_OR_COMMENT = re.compile(r'"(?:[^"\\]|\\.)*"|`[^`]*`|//[^\n]*|/\*.*?\*/', re.DOTALL)
#: A query without white space that returns quantiles. Arithmetic between series does not match, because its operands are in parentheses.
_OF_QUANTILES = re.compile(r".*\|quantile_over_time\([^()]*\)(?:by\([^()]*\))?(?:\|(?:topk|bottomk)\(\d+\)|[<>=!]+[\w.]+)*(?:with\([^()]*\))?")


def without_empty_intervals(query: str, answer: pa.Table) -> pa.Table:
    """Returns the answer to a metrics query without the quantiles of intervals that have no spans.

    A rough quantile is never 0 otherwise, because its buckets begin at 2. An exact one has no row for such intervals, so its 0 is real. After arithmetic
    with rough quantiles, 0 may be either. Then this keeps all rows, and warns the caller's caller.
    """
    # Only quantiles have this column.
    if "p" not in answer.column_names:
        return answer
    is_zero = pc.equal(answer["value"], 0)
    if not pc.any(is_zero).as_py():
        return answer
    bare = "".join(_TEXT_OR_COMMENT.sub("", query).split())
    if "exact=true" in bare:
        return answer
    if _OF_QUANTILES.fullmatch(bare):
        return answer.filter(pc.invert(is_zero))
    warnings.warn("a quantile of 0 may stand for an interval without spans: if 0 is not a real value here, keep only the rows with value != 0", stacklevel=3)
    return answer
