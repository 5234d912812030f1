"""Finds out why a TraceQL query matches nothing: an attribute that no span has, or a text that is only a part of the stored ones.

Also finds patterns after `!~` that exclude nothing, for the same reason.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime

#: The most fields of a query that are looked at. Each costs a few searches.
_FIELDS_MAX = 4
_TEXT = r'"(?:[^"\\]|\\.)*"|`[^`]*`'
_COMMENT = r"//[^\n]*|/\*[\s\S]*?\*/"
#: The name of an attribute ends only at white space and at these signs, and may have parts in quotes. `.95` is a number.
_ATTRIBUTE = r'(?:(?:span|resource|event|link|instrumentation)\.|\.(?!\d))(?:[^\s{}()=~!<>&|^,"]|"(?:[^"\\]|\\.)*")+'
_INTRINSIC = r"(?:\w+:)?(?:name|rootName|rootService|rootServiceName|statusMessage)\b"
#: A field, with the text that it is compared with, if any. Other texts and comments match too, so that nothing in them is taken for a field.
_FIELD = re.compile(rf"{_TEXT}|{_COMMENT}|(?<![\w.:])(?P<field>{_ATTRIBUTE}|{_INTRINSIC})(?:\s*(?P<op>=~|!~|=)\s*(?P<text>{_TEXT}))?")
#: With alternatives and negations, a query can match although no span meets one of its conditions.
_ALTERNATIVE_OR_NEGATION = re.compile(r"\|\||!\s*\(|![<>]|!~\s*[{(]|(?<![!<>])=\s*nil\b")
_SCOPES = ("resource", "span", "event")


@dataclass(frozen=True)
class Spans:
    """The spans in the time range of a query."""

    #: Returns true if a span meets a TraceQL condition.
    have: Callable[[str], bool]
    #: Returns the start of a span that meets a condition, whatever its time. Returns None if there is none, or if the query has no time range.
    at_another_time: Callable[[str], datetime | None]
    #: Returns the columns of `spans`. Attributes are among them, with their scopes.
    columns: Callable[[], Sequence[str]]


def reason(query: str, spans: Spans) -> str | None:
    """Returns the first mistake in `query` that keeps it from matching, with what was probably meant. Returns None if none is found."""
    if not spans.have("true"):
        return "there are no spans in this time; sql('SELECT min(start_time), max(end_time) FROM spans') tells when there are some"
    if _ALTERNATIVE_OR_NEGATION.search(re.sub(f"{_TEXT}|{_COMMENT}", "", query)):
        return None
    for found in _fields(query):
        field, text = found["field"], found["text"]
        if "." in field and not spans.have(f"{field} != nil"):
            return _unknown(field, spans)
        if text and found["op"] != "!~" and not spans.have(found[0]):
            return _other_time(found[0], spans) or _other_text(field, found["op"], text, spans)
    return None


def idle_negation(query: str, spans: Spans) -> str | None:
    """Returns advice on a condition with `!~` whose pattern matches no whole text, but parts of some. Costs nothing if `query` has no `!~`."""
    for found in _fields(query):
        field, text = found["field"], found["text"]
        if found["op"] == "!~" and not spans.have(f"{field} =~ {text}") and (near := _near_pattern(field, "=~", text, spans)):
            return f"{field} !~ {text} excludes nothing, because !~ compares the whole text and its case: did you mean {field} !~ {near}?"
    return None


def unknown_attribute(fields: Sequence[str], spans: Spans) -> str | None:
    """Returns advice on the first of `fields` that is an attribute which no span has, or None if there is no such field."""
    attributes = [field for field in fields if re.fullmatch(_ATTRIBUTE, field)][:_FIELDS_MAX]
    return next((_unknown(field, spans) for field in attributes if not spans.have(f"{field} != nil")), None)


def selected(query: str) -> list[str]:
    """Returns the attributes in the `select(…)` of `query`, each once, as they are written."""
    bare = re.sub(f"({_ATTRIBUTE})|{_TEXT}|{_COMMENT}", lambda found: found[1] or " ", query)
    fields = (field.strip() for fields in re.findall(r"\|\s*select\s*\(([^()]*)\)", bare) for field in fields.split(","))
    return list(dict.fromkeys(field for field in fields if re.fullmatch(_ATTRIBUTE, field)))


def _fields(query: str) -> Iterator[re.Match[str]]:
    fields = (found for found in _FIELD.finditer(query) if found["field"])
    return (found for found, _ in zip(fields, range(_FIELDS_MAX)))


def _other_time(condition: str, spans: Spans) -> str | None:
    """Returns advice on a condition that only spans outside the time range meet."""
    time = spans.at_another_time(condition)
    if time is None:
        return None
    return f"no span in this time has {condition}, but spans of another time do, such as {time:%Y-%m-%d %H:%M}: change start and end, or leave them out"


def _unknown(field: str, spans: Spans) -> str:
    if advice := _other_time(f"{field} != nil", spans):
        return advice
    name = field.partition(".")[2]
    in_other_scopes = (f"{scope}.{name}" for scope in _SCOPES)
    meant = next((other for other in in_other_scopes if other != field and spans.have(f"{other} != nil")), None)
    if meant is None:
        attributes = [column for column in spans.columns() if "." in column and column != field]
        meant = next(iter(difflib.get_close_matches(field, attributes, 1, 0.75)), None)
    return f"no span has the attribute {field}" + (f": did you mean {meant}?" if meant else "")


def _other_text(field: str, op: str, text: str, spans: Spans) -> str:
    """Returns advice on a comparison that no span meets. `text` has its quotes."""
    near = _near_pattern(field, op, text, spans)
    return f"no span has {field} {op} {text}" + (f", because {op} compares the whole text and its case: did you mean {field} =~ {near}?" if near else "")


def _near_pattern(field: str, op: str, text: str, spans: Spans) -> str | None:
    """Returns a pattern in quotes that finds `text` in the middle of a value of `field`, or in another case. Returns None if no span has such a value."""
    quote, inner = text[0], text[1:-1]
    if op == "=~":
        inner = inner.removeprefix("^").removesuffix("$")
        pattern = f"({inner})" if "|" in inner else inner
    elif "\\" in inner:
        return None
    else:
        # Brackets need no backslash, which the two kinds of quotes would read differently.
        pattern = re.sub(r"[.+*?(){}|$]", r"[\g<0>]", inner)
    candidates = (f"{quote}{flags}.*{pattern}.*{quote}" for flags in ("", "(?i)"))
    return next((candidate for candidate in candidates if spans.have(f"{field} =~ {candidate}")), None)
