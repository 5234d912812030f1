// Asks the server in which fields the newest matches contain a text.

import { seconds } from "../ask/analysis.ts";
import { json } from "../ask/api.ts";
import type { Range } from "../time.ts";

export interface TextSearch {
  query: string;
  /** The fields in which the newest matches contain the text, the most frequent first. */
  fields?: string[];
  /** True if some span is known to contain the text. */
  isFound?: boolean;
}

interface Answer {
  traces?: { spanSets?: { spans?: { attributes?: { key: string }[] }[] }[] }[];
}

/** `contains()` reports fields with their scope. Other conditions report a bare key, and only on span attributes. */
const SCOPED = /^(span|resource|event|link|instrumentation)[.:]/;

/** `query` is the search for the text. */
export async function textSearch(query: string, range: Range, signal: AbortSignal): Promise<TextSearch> {
  const parameters = new URLSearchParams({ q: query, ...seconds(range) });
  const { traces = [] } = await json<Answer>(`/api/search?${parameters}`, signal);
  const spans = traces.flatMap((trace) => trace.spanSets ?? []).flatMap((set) => set.spans ?? []);
  const keys = spans.flatMap((span) => span.attributes ?? []).map(({ key }) => key);
  const named = keys.map((key) => (SCOPED.test(key) ? key.replace(/^span:/, "") : `span.${key}`));
  const frequency = (field: string) => named.filter((other) => other === field).length;
  const fields = [...new Set(named)].sort((one, other) => frequency(other) - frequency(one));
  return { query, fields, isFound: traces.length > 0 };
}
