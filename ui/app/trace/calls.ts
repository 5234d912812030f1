// The calls of language models in a trace, and their sums for each span above them.

import { text } from "../ask/sql.ts";
import { added, IS_UNPRICED, UNUSED, type Usage, usageOf } from "../models/usage.ts";
import { rowsBySpan } from "./lookup.ts";
import { LABEL_MAX, type Spans } from "./spans.ts";
import type { Tree } from "./tree.ts";

export const CALLS_MAX = 50_000;

export interface Call {
  model: string;
  provider: string;
  /** The id of its conversation, or else of its trace. */
  conversation: string;
  usage: Usage;
}

export interface Calls {
  bySpan: Map<number, Call>;
  /** For each call and each span above one: the sum of its sub-tree. */
  sums: Map<number, Usage>;
  total: Usage;
  /** True if the trace has more than `CALLS_MAX` calls. Then the sums are too low. */
  isCut: boolean;
}

export const NO_CALLS: Calls = { bySpan: new Map(), sums: new Map(), total: UNUSED, isCut: false };

export async function callsOf(id: string, spans: Spans, tree: Tree, signal: AbortSignal): Promise<Calls> {
  const rows = await rowsBySpan(
    `SELECT span_id, model, provider, input_tokens, output_tokens, cached_tokens, cost, conversation_id,
       CAST(lacks_counts AS INT) AS uncounted, CAST(${IS_UNPRICED} AS INT) AS unpriced
     FROM llm_calls WHERE trace_id = ${text(id)} LIMIT ${CALLS_MAX + 1}`,
    spans,
    signal,
  );
  const label = (value: unknown) => String(value ?? "").slice(0, LABEL_MAX);
  const calls = rows.slice(0, CALLS_MAX).map(([span, row]): [number, Call] => {
    const conversation = String(row.conversation_id ?? id);
    return [span, { model: label(row.model), provider: label(row.provider), conversation, usage: usageOf(row) }];
  });
  return { ...summed(new Map(calls), tree), isCut: rows.length > CALLS_MAX };
}

export function summed(bySpan: Map<number, Call>, tree: Tree): Calls {
  const sums = new Map([...bySpan].map(([span, { usage }]) => [span, usage]));
  let total = UNUSED;
  // From the last to the first, so that children are complete before their parents.
  for (let span = bySpan.size > 0 ? tree.parent.length - 1 : -1; span >= 0; span--) {
    const [sum, parent] = [sums.get(span), tree.parent[span]];
    if (!sum) continue;
    if (parent === span) total = added(total, sum);
    else sums.set(parent, added(sums.get(parent) ?? UNUSED, sum));
  }
  return { bySpan, sums, total, isCut: false };
}

/** Returns the only call in the sub-tree of a span. A framework's span often has the messages of the call below it. */
export function onlyCall({ bySpan, sums }: Calls, tree: Tree, span: number): number | undefined {
  if (sums.get(span)?.calls !== 1) return undefined;
  return [...bySpan.keys()].find((call) => call >= span && call < tree.after[span]);
}
