// How the spans of a trace fail, and in which span the failure begins.

import { failure, shortened } from "../ask/errors.ts";
import { ofTrace, rowsBySpan } from "./lookup.ts";
import { ERROR, type Spans } from "./spans.ts";
import type { Tree } from "./tree.ts";

/** Further errors show their code only among the attributes in their panel. */
const FAILURES_MAX = 10_000;

export interface Failure {
  /** Of the status, or else of an exception or a logged error. */
  message: string;
  /** Such as `HTTP 503`; empty if the span has no code. */
  code: string;
}

export async function failuresOf(id: string, spans: Spans, signal: AbortSignal): Promise<Map<number, Failure>> {
  if (!spans.status.includes(ERROR)) return new Map();
  const statement = `SELECT span_id, ${failure("message")}, ${failure("code")}
    FROM spans WHERE ${ofTrace(id, spans)} AND status = 'error' LIMIT ${FAILURES_MAX}`;
  const rows = await rowsBySpan(statement, spans, signal);
  return new Map(rows.map(([span, row]) => [span, { message: shortened(row.message), code: shortened(row.code) }]));
}

/**
 * Returns the span in which the failure of `top` begins, or -1 if `top` did not fail. The way leads down
 * through the last failing child, because a caller that went on after an error has coped with it.
 */
export function originOf(spans: Spans, tree: Tree, top = 0): number {
  if (spans.status[top] !== ERROR) return -1;
  for (let span = top; ;) {
    let next = -1;
    for (let child = span + 1; child < tree.after[span]; child = tree.after[child]) {
      // Spans of middleware often have no status, although the spans above and below them fail.
      const isFailing = spans.status[child] === ERROR;
      if (isFailing || (tree.errors[child] > 0 && (next < 0 || spans.status[next] !== ERROR))) next = child;
    }
    if (next < 0) return span;
    span = next;
  }
}
