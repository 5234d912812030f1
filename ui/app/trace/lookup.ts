// Asks a table about the spans of one trace, and finds the span of each row.

import { type Row, sql } from "../ask/api.ts";
import { text, time } from "../ask/sql.ts";
import type { Spans } from "./spans.ts";

/** The condition for the rows of a trace. Its times spare the server the search in other index segments. */
export function ofTrace(id: string, spans: Spans): string {
  const from = spans.unixMs(spans.recorded.from) - 1;
  const to = spans.unixMs(spans.recorded.to) + 1;
  return `trace_id = ${text(id)} AND start_time >= ${time(from)} AND start_time <= ${time(to)}`;
}

/** Returns each row with the number of its `span_id`. Rows of spans that arrived after the trace was read are dropped. */
export async function rowsBySpan(statement: string, spans: Spans, signal: AbortSignal): Promise<[number, Row][]> {
  const rows = await sql(statement, signal);
  const numbers = spans.findAll(new Set(rows.map((row) => String(row.span_id))));
  return rows.flatMap((row): [number, Row][] => {
    const span = numbers.get(String(row.span_id));
    return span === undefined ? [] : [[span, row]];
  });
}

/** Appends a value to the list of a key. */
export function append<Key, Value>(lists: Map<Key, Value[]>, key: Key, value: Value) {
  const list = lists.get(key);
  if (list) list.push(value);
  else lists.set(key, [value]);
}
