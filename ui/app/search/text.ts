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
const QUOTED = /"(?:[^"\\]|\\.)*"/.source;
const VALUE = String.raw`${QUOTED}|[^\s"~=<>&|][^\s"&|]*?`;
/** The words between a value and the next pair: a text to look for, or the rest of the value, as in `name = GET /cart`. */
const WORDS = String.raw`\s+(?:${QUOTED}|[^\s"&|][^"&|]*?)`;
const SEPARATOR = String.raw`\s*(?:&&|\|\|)\s*|\s+(?:and|or)\s+|,?\s+`;
const PAIR = new RegExp(
  String.raw`^(${KEY})\s*(${OPERATOR})\s*(${VALUE})(${WORDS})??($|(?:${SEPARATOR})(?=${KEY}\s*(?:${OPERATOR})))`,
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
  const parts = conditionsOf(typed.trim()) ?? (CONDITION.test(typed) ? [typed] : textWithConditions(typed.trim()));
  return parts && `{ ${parts.join(" ")} }`;
}

/** Returns the search for traces in which each typed condition holds on some span, if several must hold. */
export function acrossSpans(typed: string): string | undefined {
  const parts = isTraceql(typed) ? [] : (conditionsOf(typed.trim()) ?? textWithConditions(typed.trim()) ?? []);
  if (parts.length < 2 || parts.includes("||")) return undefined;
  return parts.map((part) => (part === "&&" ? part : `{ ${part} }`)).join(" ");
}

/** Translates `checkout duration>1s`. Only a known field ends the text, since `WHERE id=3` is a text. */
function textWithConditions(typed: string): string[] | undefined {
  const [, text, pairs = ""] = TEXT_AND_PAIRS.exec(typed) ?? [];
  const parts = conditionsOf(pairs);
  if (!parts) return undefined;
  return [`contains(${quote(unquoted(text))})`, "&&", ...(parts.includes("||") ? [`(${parts.join(" ")})`] : parts)];
}

/** Translates `key=value` pairs into conditions, with `&&` or `||` between them. Returns undefined for anything else. */
function conditionsOf(typed: string): string[] | undefined {
  const parts: string[] = [];
  for (let rest = typed; ;) {
    const [pair, key, operator, value, words, separator] = PAIR.exec(rest) ?? [];
    const condition = pair && pairOf(key, operator === "==" ? "=" : operator, value, words);
    if (!condition) return undefined;
    parts.push(condition);
    rest = rest.slice(pair.length);
    if (!rest) return parts;
    parts.push(/\||or/i.test(separator) ? "||" : "&&");
  }
}

/** Returns the TraceQL field for a typed key, which may lack its scope. */
export function fieldOf(key: string): string {
  if (key === "service") return "resource.service.name";
  return WHOLE_FIELD.test(key) ? key : attribute(EVENT_KEY.test(key) ? "event" : "", key);
}

/** Translates a pair and the words after it. */
function pairOf(key: string, operator: string, value: string, words = ""): string | undefined {
  const text = words.trim();
  const first = conditionOf(key, operator, text ? value.replace(/,$/, "") : value);
  if (!text) return first;
  if (DURATION_FIELD.test(key) && /^([nuµm]?s|m|h)$/.test(text)) return conditionOf(key, operator, value + text);
  const withText = first && `(${first} && contains(${quote(unquoted(text.replace(/^and\s+/i, "")))}))`;
  const isOneWord = ENUM_FIELD.test(key) || DURATION_FIELD.test(key) || isCodeKey(key) || /[<>]/.test(operator);
  // Arithmetic is left to TraceQL.
  if (isOneWord) return /^[-+*/%^]\s/.test(text) ? undefined : withText;
  if (value.startsWith('"') || text.startsWith('"') || (key === "service" && operator !== "=")) return withText;
  const whole = conditionOf(key, operator, value + words);
  // Most span names have a space. Of any other value, only the spans can tell where it ends.
  return operator !== "=" || /^(span:)?name$/.test(key) ? whole : `(${withText} || ${whole})`;
}

function isCodeKey(key: string): boolean {
  return key === "status" || HTTP_STATUS_KEYS.some((known) => fieldOf(key).endsWith(`.${known}`));
}

function conditionOf(key: string, operator: string, value: string): string | undefined {
  const field = fieldOf(key);
  const term = (operand: string) => `${field} ${operator} ${operand}`;
  const bare = unquoted(value);
  const isCode = isCodeKey(key);
  const fields = key === "status" ? HTTP_STATUS_FIELDS : [field];
  if (isCode && /^[1-5]xx$/i.test(bare) && /^!?=$/.test(operator)) {
    const digit = Number(bare[0]);
    const inClass = (field: string) =>
      operator === "="
        ? `(${field} >= ${digit}00 && ${field} <= ${digit}99) || ${field} =~ "${digit}.."`
        : `${field} < ${digit}00 || ${field} > ${digit}99 || ${field} !~ "${digit}.."`;
    return `(${fields.map(inClass).join(" || ")})`;
  }
  if (isCode && /^\d{3}$/.test(bare) && !operator.endsWith("~")) {
    // Some SDKs send the code as a string. Strings of three digits have the same order as their numbers.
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

/** Returns a hint if a query compares a duration with a number that has no unit. */
export function unitHint(query: string): string | undefined {
  const comparison = /(?<![\w.])(?:duration|traceDuration|timeSinceStart)\s*[<>=!]+\s*([1-9][\d.]*|0\.\d+)\s*[})&|]/;
  const number = comparison.exec(query.replace(new RegExp(QUOTED, "g"), ""))?.[1];
  return number && `The duration ${number} has no unit, so it means nanoseconds. Add one, as in ${number}ms.`;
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
