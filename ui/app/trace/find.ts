// Find in a trace. It reads what is typed as Search does.

import { useMemo } from "preact/hooks";
import { sql } from "../ask/api.ts";
import { text } from "../ask/sql.ts";
import { useLoad } from "../parts/load.tsx";
import { isTraceql, type Reading, readingOf } from "../search/text.ts";
import type { Loaded } from "./loaded.ts";
import { ERROR, type Spans } from "./spans.ts";

const PAUSE_MS = 150;

export interface Finding {
  /** 1 for each span that matches. Null if nothing is typed. */
  marks: Uint8Array | null;
  /** The number of matches, once the server has answered. */
  count?: number;
  problem?: string;
}

/** Names are marked at once. The server, which has all other strings, is asked after a pause in typing. */
export function useFind({ id, spans }: Loaded, words: string): Finding {
  const typed = words.trim();
  const named = useMemo(() => (typed ? namedBy(spans, typed) : null), [spans, typed]);
  const find = async (known: Uint8Array, signal: AbortSignal) => {
    await new Promise((go) => setTimeout(go, PAUSE_MS));
    const search = async (query: string) => {
      const rows = await sql(`SELECT span_id FROM traceql(${text(query)}) WHERE trace_id = ${text(id)}`, signal);
      return rows.map((row) => String(row.span_id));
    };
    const wanted = new Set(
      await (isTraceql(typed) ? search(typed) : matchesOf(await readingOf(typed, signal), search)),
    );
    const marks = known.map((mark, span) => (mark || wanted.has(spans.spanId(span)) ? 1 : 0));
    return { marks, count: marks.reduce((sum, mark) => sum + mark, 0) };
  };
  const { state, data, problem } = useLoad((signal) => (named ? find(named, signal) : undefined), [named]);
  return (named && state === "done" && data) || { marks: named, problem };
}

/** Returns the IDs that `search` finds. A message may look like a condition, so one without matches is tried as text. */
export async function matchesOf(
  { query, text }: Pick<Reading, "query" | "text">,
  search: (query: string) => Promise<string[]>,
): Promise<string[]> {
  if (!query) return search(text);
  const [asCondition, asText] = await Promise.allSettled([search(query), search(text)]);
  const texts = asText.status === "fulfilled" ? asText.value : [];
  if (asCondition.status === "fulfilled") return asCondition.value.length > 0 ? asCondition.value : texts;
  if (texts.length === 0) throw asCondition.reason;
  return texts;
}

/** Marks the span with this ID, and the spans whose name, service or status has all of the words. */
export function namedBy(spans: Spans, typed: string): Uint8Array {
  const marks = new Uint8Array(spans.length);
  if (isTraceql(typed)) return marks;
  const wanted = typed.toLowerCase().split(/\s+/);
  const has = (texts: string[]) => texts.map((text) => wanted.map((word) => text.toLowerCase().includes(word)));
  const names = has(spans.names.all);
  const services = has(spans.services.all);
  const identified = /^[0-9a-f]{16}$/i.test(typed) ? spans.find(typed) : -1;
  for (let span = 0; span < spans.length; span++) {
    const isError = spans.status[span] === ERROR;
    const hasAll = wanted.every(
      (word, at) => names[spans.name[span]][at] || services[spans.service[span]][at] || (isError && word === "error"),
    );
    if (hasAll || span === identified) marks[span] = 1;
  }
  return marks;
}
