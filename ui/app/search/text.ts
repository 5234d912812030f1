// Turns what people type into TraceQL: a condition without braces, `key=value` pairs, or a text to look for.

import { HTTP_STATUS_KEYS } from "../ask/conventions.ts";
import { attribute, containing, isAmbiguous, quote } from "../ask/traceql.ts";

/** A query begins with a filter, an aggregate or a comment. `{"error": …` is a piece of a message. */
const TRACEQL = /^[\s(]*(\{(?!\s*["'][^"']*["']\s*:)|(count|avg|min|max|sum|by|select)\(.*\{|\/[/*].*\{)/s;
const FIELD =
  /(?:(?:span|resource|event|link|instrumentation|trace)[.:]|\.)[^\s=!<>]+|name|status|statusMessage|kind|duration|traceDuration|rootName|rootServiceName/;
const CONDITION = new RegExp(`^\\(*(${FIELD.source})\\s*(=|!=|!~|<|>)`);
const WHOLE_FIELD = new RegExp(`^(${FIELD.source})$`);
const ENUM_FIELD = /^(span:)?(status|kind)$/;
const DURATION_FIELD = /^((span:|trace:)?duration|traceDuration|event:timeSinceStart)$/;
/** Values that TraceQL must not read as strings. */
const OPERAND = /^(nil|(span|resource)\.[\w.]+)$/;
const KEY = /[A-Za-z_.][\w.:-]*/.source;
const OPERATOR = /[=!]~|[=!<>]=|[=<>]/.source;
/** A value without quotes may have spaces, as in `name = GET /cart`. It ends before the next pair. */
const VALUE = /"(?:[^"\\]|\\.)*"|[^\s"~=<>&|][^"&|]*?/.source;
const SEPARATOR = String.raw`\s*(?:&&|\|\|)\s*|\s+(?:and|or)\s+|,?\s+`;
const PAIR = new RegExp(
  String.raw`^(${KEY})\s*(${OPERATOR})\s*(${VALUE})($|(?:${SEPARATOR})(?=${KEY}\s*(?:${OPERATOR})))`,
  "i",
);
const TEXT_AND_PAIRS = new RegExp(String.raw`^([^=<>]+?)\s+((?:service|${FIELD.source})\s*(?:${OPERATOR}).*)$`);
/** A span's own status is never a number, so `status=500` means these. */
const HTTP_STATUS_FIELDS = HTTP_STATUS_KEYS.map((key) => `span.${key}`);
/** Attributes that only events have. */
const EVENT_KEY = /^(exception\.|log\.(body|severity_number|severity_text)$)/;

/** Server spans record only the path of a URL. */
const PATH_FIELDS = ["span.url.path", "span.http.target"];

export function isTraceql(typed: string): boolean {
  return TRACEQL.test(typed);
}

/** Returns the TraceQL for a query or a condition, and undefined for a text to look for. */
export function asQuery(typed: string): string | undefined {
  if (isTraceql(typed)) return typed;
  const conditions = conditionsOf(typed.trim()) ?? (CONDITION.test(typed) ? typed : undefined);
  return conditions ? `{ ${conditions} }` : textWithConditions(typed.trim());
}

/** Translates `checkout duration>1s`. Only a known field ends the text, since `WHERE id=3` is a text. */
function textWithConditions(typed: string): string | undefined {
  const [, text, pairs] = TEXT_AND_PAIRS.exec(typed) ?? [];
  const conditions = pairs && conditionsOf(pairs);
  if (!conditions) return undefined;
  return `{ contains(${quote(unquoted(text))}) && ${conditions.includes(" || ") ? `(${conditions})` : conditions} }`;
}

/** Translates a list of `key=value` pairs. Returns undefined if any part is something else. */
function conditionsOf(typed: string): string | undefined {
  let [conditions, rest] = ["", typed];
  for (;;) {
    const [pair, key, operator, value, separator] = PAIR.exec(rest) ?? [];
    const condition = pair && conditionOf(key, operator === "==" ? "=" : operator, value);
    if (!condition) return undefined;
    conditions += condition;
    rest = rest.slice(pair.length);
    if (!rest) return conditions;
    conditions += /\||or/i.test(separator) ? " || " : " && ";
  }
}

/** Returns the TraceQL field for a typed key, which may lack its scope. */
export function fieldOf(key: string): string {
  if (key === "service") return "resource.service.name";
  return WHOLE_FIELD.test(key) ? key : attribute(EVENT_KEY.test(key) ? "event" : "", key);
}

function conditionOf(key: string, operator: string, value: string): string | undefined {
  const field = fieldOf(key);
  const term = (operand: string) => `${field} ${operator} ${operand}`;
  const bare = unquoted(value);
  const isCode = key === "status" || HTTP_STATUS_KEYS.some((known) => field.endsWith(`.${known}`));
  if (isCode && /^\d{3}$/.test(bare) && !operator.endsWith("~")) {
    // Some SDKs send the code as a string. Strings of three digits have the same order as their numbers.
    const fields = key === "status" ? HTTP_STATUS_FIELDS : [field];
    return `(${fields.map((field) => `${field} ${operator} ${bare} || ${field} ${operator} "${bare}"`).join(" || ")})`;
  }
  if (ENUM_FIELD.test(key)) return term(bare.toLowerCase());
  if (DURATION_FIELD.test(key) || OPERAND.test(value)) return term(value);
  const string = value.startsWith('"') ? value : quote(value);
  if (operator.endsWith("~")) return term(string);
  // `List<String>` is a text.
  if (/[<>]/.test(operator)) return /^(-?\.?\d[\w.µ]*|".*")$/.test(value) ? term(value) : undefined;
  return isAmbiguous(bare) ? `(${term(bare)} || ${term(string)})` : term(string);
}

function unquoted(typed: string): string {
  return /^"(.+)"$/s.exec(typed)?.[1] ?? typed;
}

/** Returns the TraceQL for anything that is typed. */
export function traceqlOf(typed: string): string {
  return asQuery(typed) ?? textQuery(typed);
}

/** Returns the search for a text. A URL also finds the spans that have only its path. */
export function textQuery(typed: string): string {
  const text = unquoted(typed);
  const anywhere = `contains(${quote(text)})`;
  const path = /^https?:\/\/[^/\s]+(\/[^?#\s]+)$/.exec(text)?.[1];
  if (!path) return `{ ${anywhere} }`;
  return `{ (${[anywhere, ...PATH_FIELDS.map((field) => `${field} =~ ${containing(path)}`)].join(" || ")}) }`;
}
