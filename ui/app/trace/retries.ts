// The HTTP calls that were sent again after a failure, and the pauses before them.

import { append, ofTrace, rowsBySpan } from "./lookup.ts";
import { CLIENT, ERROR, type Spans } from "./spans.ts";
import type { Tree } from "./tree.ts";

const RESENT_MAX = 10_000;

/** The retries of one call. */
export interface Retries {
  /** The first attempt. */
  span: number;
  parent: number;
  times: number;
  /** Nanoseconds between the attempts. */
  pauses: number;
}

export async function retriesOf(id: string, spans: Spans, tree: Tree, signal: AbortSignal): Promise<Retries | null> {
  if (!spans.status.some((status, span) => status === ERROR && spans.kind[span] === CLIENT)) return null;
  const statement = `SELECT span_id FROM spans WHERE ${ofTrace(id, spans)} AND kind = 'client'
    AND try_cast(coalesce(attr('span.http.request.resend_count'), attr('span.http.resend_count')) AS BIGINT) > 0
    LIMIT ${RESENT_MAX}`;
  const rows = await rowsBySpan(statement, spans, signal);
  return longestRetries(spans, tree, new Set(rows.map(([span]) => span)));
}

/** Returns the call that paused longest. A redirect is also `resent`, but follows no failure. */
export function longestRetries(spans: Spans, tree: Tree, resent: Set<number>): Retries | null {
  const calls: Retries[] = [];
  for (const parent of new Set([...resent].map((span) => tree.parent[span]))) {
    const byName = new Map<number, number[]>();
    for (let child = parent + 1; child < tree.after[parent]; child = tree.after[child]) {
      if (spans.kind[child] === CLIENT) append(byName, spans.name[child], child);
    }
    for (const attempts of byName.values()) {
      let call: Retries | undefined;
      for (const [at, span] of attempts.slice(1).entries()) {
        const previous = attempts[at];
        const pause = spans.start[span] - spans.end(previous);
        if (!(resent.has(span) && spans.status[previous] === ERROR && pause >= 0)) {
          call = undefined;
          continue;
        }
        if (!call) {
          call = { span: previous, parent, times: 0, pauses: 0 };
          calls.push(call);
        }
        call.times++;
        call.pauses += pause;
      }
    }
  }
  return calls.sort((a, b) => b.pauses - a.pauses)[0] ?? null;
}
