// The targets of client spans whose name, such as `GET`, does not say what they call.

import { text } from "../ask/sql.ts";
import { isVague } from "../home/names.ts";
import { ofTrace, rowsBySpan } from "./lookup.ts";
import { CLIENT, LABEL_MAX, type Spans } from "./spans.ts";

/** Further spans show their target only among their attributes. */
const TARGETS_MAX = 10_000;

export async function targetsOf(id: string, spans: Spans, signal: AbortSignal): Promise<Map<number, string>> {
  const names = spans.names.all.filter(isVague);
  if (names.length === 0 || !spans.kind.includes(CLIENT)) return new Map();
  const statement = `SELECT span_id, call_target('name') AS target FROM spans WHERE ${ofTrace(id, spans)}
    AND kind = 'client' AND name IN (${names.map(text).join(", ")}) LIMIT ${TARGETS_MAX}`;
  const rows = (await rowsBySpan(statement, spans, signal)).filter(([, { target }]) => target);
  return new Map(rows.map(([span, { target }]) => [span, String(target).slice(0, LABEL_MAX)]));
}
