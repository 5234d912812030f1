// Whole spans of a trace, with their attributes, events and links.

import { json } from "../ask/api.ts";
import { type Found, spansOf, type Trace } from "../ask/otlp.ts";
import { useLoad } from "../parts/load.tsx";

/** Returns the spans of the trace that `query` finds, or null while the answer is on its way. */
export function useFound(traceId: string, query: string): { found: Found[] | null; problem?: string } {
  const path = `/api/v2/traces/${traceId}?q=${encodeURIComponent(query)}&span_pruning=false`;
  const { state, data, problem } = useLoad(
    (signal) => (query ? json<{ trace?: Trace }>(path, signal).then(({ trace = {} }) => spansOf(trace)) : undefined),
    [path],
  );
  return { found: (state === "done" && data) || null, problem };
}
