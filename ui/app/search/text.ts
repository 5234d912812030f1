// Turns what people type into TraceQL: a condition without braces, `key=value`, or a text to look for.

import { attribute, containing, equalsUntyped } from "../ask/traceql.ts";

/** A query begins with a filter, an aggregate or a comment. `{"error": …` is a piece of a message. */
const TRACEQL = /^[\s(]*(\{(?!\s*["'][^"']*["']\s*:)|(count|avg|min|max|sum|by|select)\(.*\{|\/[/*].*\{)/s;
const FIELD =
  /(?:(?:span|resource|event|link|instrumentation|trace)[.:]|\.)[^\s=!<>]+|name|status|statusMessage|kind|duration|traceDuration|rootName|rootServiceName/;
const CONDITION = new RegExp(`^\\(*(${FIELD.source})\\s*(=|!=|!~|<|>)`);
const PAIR = /^([\w.:-]+)\s*=\s*("[^"]*"|[^\s"~=&|][^"=&|]*)$/;
/** Attributes that only events have. */
const EVENT_KEY = /^(exception\.|log\.(body|severity_number|severity_text)$)/;

/** Where names, errors, log messages, URLs and statements are, by OpenTelemetry's conventions. */
export const USUAL_FIELDS = [
  "resource.service.name",
  "name",
  "statusMessage",
  "event.exception.type",
  "event.exception.message",
  "event.log.body",
  "span.error.type",
  "span.url.full",
  "span.url.path",
  "span.http.url",
  "span.http.target",
  "span.db.query.text",
  "span.db.statement",
];
/** Server spans record only the path of a URL. */
const PATH_FIELDS = ["span.url.path", "span.http.target"];

export function isTraceql(typed: string): boolean {
  return TRACEQL.test(typed);
}

/** Returns the TraceQL for a query or a condition, and undefined for a text to look for. */
export function asQuery(typed: string): string | undefined {
  if (isTraceql(typed)) return typed;
  const [, key, value] = PAIR.exec(typed) ?? [];
  const isField = CONDITION.test(typed);
  // `id=3` may be a piece of a URL, but attributes have dots in their names.
  if (key && (key.includes(".") || (isField && /name$|message$/i.test(key)))) {
    const field = isField ? key : attribute(EVENT_KEY.test(key) ? "event" : "", key);
    return `{ ${equalsUntyped(field, unquoted(value))} }`;
  }
  return isField ? `{ ${typed} }` : undefined;
}

function unquoted(typed: string): string {
  return /^"(.+)"$/s.exec(typed)?.[1] ?? typed;
}

/** Returns the part of a text that a field must contain. */
export function soughtIn(field: string, typed: string): string {
  const sought = unquoted(typed);
  return (PATH_FIELDS.includes(field) && /^https?:\/\/[^/\s]+(\/[^?#\s]+)$/.exec(sought)?.[1]) || sought;
}

/** Returns the TraceQL for anything that is typed. A text is looked for in `fields`. */
export function traceqlOf(typed: string, fields = USUAL_FIELDS): string {
  const terms = () => fields.map((field) => `${field} =~ ${containing(soughtIn(field, typed))}`);
  return asQuery(typed) ?? `{ ${terms().join(" || ")} }`;
}
