// Whole spans of a trace, with their attributes, events and links.

import { useEffect, useState } from "preact/hooks";
import { json } from "../ask/api.ts";
import { type Found, spansOf, type Trace } from "../ask/otlp.ts";

/** Returns the spans of the trace that `query` finds, or null while the answer is on its way. */
export function useFound(traceId: string, query: string): { found: Found[] | null; problem: string } {
  const [state, setState] = useState<{ query: string; found: Found[] | null; problem: string }>();
  useEffect(() => {
    if (!query) return;
    const stop = new AbortController();
    const path = `/api/v2/traces/${traceId}?q=${encodeURIComponent(query)}`;
    json<{ trace?: Trace }>(path, stop.signal).then(
      (answer) => setState({ query, found: spansOf(answer.trace ?? {}), problem: "" }),
      (error) => !stop.signal.aborted && setState({ query, found: null, problem: String(error.message) }),
    );
    return () => stop.abort();
  }, [traceId, query]);
  return state?.query === query ? state : { found: null, problem: "" };
}
