// Why a span failed if its status has no message: an exception, a logged error, or else a status code.

import { type Row, sql } from "./api.ts";
import { HTTP_STATUS_KEYS, RPC_STATUS_KEYS } from "./conventions.ts";
import { text, time } from "./sql.ts";

const GRPC_CODES = `OK CANCELLED UNKNOWN INVALID_ARGUMENT DEADLINE_EXCEEDED NOT_FOUND ALREADY_EXISTS PERMISSION_DENIED
  RESOURCE_EXHAUSTED FAILED_PRECONDITION ABORTED OUT_OF_RANGE UNIMPLEMENTED INTERNAL UNAVAILABLE DATA_LOSS
  UNAUTHENTICATED`.split(/\s+/);

type CodeAttribute = [key: string, show: (value: string) => string];

function rpcCode(key: string): CodeAttribute {
  if (key === "rpc.grpc.status_code") return [key, (value) => `gRPC ${GRPC_CODES[Number(value)] ?? value}`];
  return [key, (value) => `RPC ${value}`];
}

/** The attributes that hold a status code. The first that is present counts. */
export const CODES: CodeAttribute[] = [
  // Failed gRPC calls have the HTTP status 200, so their own code comes first.
  ...RPC_STATUS_KEYS.map(rpcCode),
  ...HTTP_STATUS_KEYS.map((key): CodeAttribute => [key, (value) => `HTTP ${Number(value) || value}`]),
  ["db.response.status_code", (value) => `code ${value}`],
  ["process.exit.code", (value) => `exit ${value}`],
  ["error.type", (value) => value],
];

/** Returns the attributes whose codes are shown like those of `key`, such as the old and the new name of the HTTP status. */
export function synonymsOf(key: string): string[] {
  const shown = new Map(CODES.map(([key, show]) => [key, show("1")]));
  return [...shown.keys()].filter((other) => shown.get(other) === shown.get(key));
}

/** SQL for the code of a span as `key=value`, with the first of the key's synonyms. It is null if the span has none. */
export const CODE = `coalesce(${CODES.map(([key]) => `${text(`${synonymsOf(key)[0]}=`)} || attr(${text(`span.${key}`)})`).join(", ")})`;

export interface Code {
  key: string;
  value: string;
  /** Such as `HTTP 503`. */
  text: string;
}

/** Reads a value of {@link CODE}. */
export function codeOf(cell: unknown): Code | undefined {
  const [key, show] = CODES.find(([key]) => String(cell).startsWith(`${key}=`)) ?? [];
  if (!key || !show) return undefined;
  const value = String(cell).slice(key.length + 1);
  return { key, value, text: show(value) };
}

/** OpenTelemetry's lowest severity number of an error. */
const LOGGED_ERROR = 17;
/** A message may hold a whole stack trace. The panel of the span has all of it. */
export const MESSAGE_MAX = 200;

/**
 * SQL for the event that explains each of the spans that meet `condition`: its most severe exception, or else its
 * most severe logged error, and of several the last. The columns are `trace_id`, `span_id`, `exception_type`, `exception_message` and `log_body`.
 */
export function explainingEvents(condition: string): string {
  const severity = "try_cast(attr('log.severity_number') AS BIGINT)";
  const isException = "coalesce(attr('exception.type'), attr('exception.message')) IS NOT NULL";
  return `SELECT trace_id, span_id, exception_type, exception_message, log_body FROM (
    SELECT *, row_number() OVER (PARTITION BY trace_id, span_id ORDER BY is_exception DESC, severity DESC, time DESC) AS nth FROM (
      SELECT trace_id, span_id, time, coalesce(${severity}, ${LOGGED_ERROR}) AS severity, ${isException} AS is_exception, attr('exception.type') AS exception_type,
        attr('exception.message') AS exception_message,
        CASE WHEN NOT (${isException}) THEN attr('log.body') END AS log_body
      FROM events WHERE ${condition} AND (${isException} OR ${severity} >= ${LOGGED_ERROR})))
    WHERE nth = 1`;
}

/** Reads a row of {@link explainingEvents}. */
export function eventText({ exception_type, exception_message, log_body }: Row): string {
  return shortened([exception_type, exception_message, log_body].filter(Boolean).join(": ").split("\n")[0]);
}

export function shortened(message: string): string {
  return message.length > MESSAGE_MAX ? `${message.slice(0, MESSAGE_MAX)}…` : message;
}

/** The most spans whose reasons are looked up at once. */
export const REASONS_MAX = 2000;

export function spanKey({ trace_id, span_id }: Row): string {
  return `${trace_id}${span_id}`;
}

/**
 * Returns the reasons of those of `rows` that have failed and lack a `status_message`, by {@link spanKey}. The statement of a list
 * would have to read the codes and events of all matches. `start_time` is in Unix milliseconds.
 */
export async function reasonsOf(rows: Row[], signal: AbortSignal): Promise<Map<string, string>> {
  const silent = rows.filter((row) => row.status === "error" && !row.status_message).slice(0, REASONS_MAX);
  if (silent.length === 0) return new Map();
  const starts = silent.map((row) => Number(row.start_time));
  const traces = [...new Set(silent.map((row) => text(String(row.trace_id))))];
  const condition = `trace_id IN (${traces.join(", ")})
    AND start_time >= ${time(Math.min(...starts) - 1)} AND start_time < ${time(Math.max(...starts) + 2)}`;
  const [spans, events] = await Promise.all([
    sql(
      `SELECT trace_id, span_id, left(status_message, ${MESSAGE_MAX}) AS message, ${CODE} AS code FROM spans WHERE status = 'error' AND ${condition}`,
      signal,
    ),
    sql(explainingEvents(condition), signal),
  ]);
  const explained = new Map(events.map((row) => [spanKey(row), eventText(row)]));
  const reasonOf = (row: Row) => String(row.message || explained.get(spanKey(row)) || (codeOf(row.code)?.text ?? ""));
  return new Map(spans.map((row) => [spanKey(row), reasonOf(row)]));
}
