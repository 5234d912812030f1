// Loads the reasons of failed spans. SQL's `failure()` defines them.

import { type Row, sql } from "./api.ts";
import { text, time } from "./sql.ts";

/** A message may hold a whole stack trace. The panel of the span has all of it. */
const MESSAGE_MAX = 200;

/** SQL for the start of a part of a span's failure. {@link shortened} reads it. */
export function failure(part: "reason" | "message" | "code"): string {
  return `left(failure('${part}'), ${MESSAGE_MAX + 1}) AS ${part}`;
}

export function shortened(cell: unknown): string {
  const message = String(cell ?? "");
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
  const spans = await sql(
    `SELECT trace_id, span_id, ${failure("reason")} FROM spans WHERE status = 'error' AND trace_id IN (${traces.join(", ")})
    AND start_time >= ${time(Math.min(...starts) - 1)} AND start_time < ${time(Math.max(...starts) + 2)}`,
    signal,
  );
  return new Map(spans.map((row) => [spanKey(row), shortened(row.reason)]));
}
