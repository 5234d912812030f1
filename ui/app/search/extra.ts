// Where the traces of a selection spend more time than those of the other matches.

import { type Row, sql } from "../ask/api.ts";
import { text, within } from "../ask/sql.ts";
import { quote } from "../ask/traceql.ts";
import type { Range } from "../time.ts";
import { type Box, inBox, matches } from "./data.ts";

/** The most traces on each side. The critical path needs whole traces, which cost far more than their matches. */
const TRACES_MAX = 200;
/** More operations than are shown, because a host is named with its port only if it has several. */
const OPERATIONS_MAX = 100;
const SHOWN = 3;
/** An operation is shown if it adds this part of the selected traces' duration. */
const SHARE_MIN = 0.05;

/** Times are mean nanoseconds per trace on the critical path. */
export interface Step {
  service: string;
  name: string;
  /** The server that a client span calls, or empty. */
  target: string;
  /** TraceQL for the spans. */
  query: string;
  selected: number;
  others: number;
}

export interface Extra {
  /** The largest increase first. */
  steps: Step[];
  isSampled: boolean;
}

export async function extraTime(query: string, range: Range, box: Box, signal: AbortSignal): Promise<Extra> {
  // Some trace IDs begin with a time, but their end is random.
  const sample = (not: string) =>
    sql(
      `SELECT trace_id, nanos, weight / sum(weight) OVER () AS share FROM (
         SELECT trace_id, max(duration_nanos) AS nanos, CAST(max(weight) AS DOUBLE) AS weight
         FROM ${matches(query, range)} GROUP BY 1
         HAVING ${not} bool_or(${inBox(box)}) ORDER BY reverse(trace_id) LIMIT ${TRACES_MAX})`,
      signal,
    );
  const sides = await Promise.all([sample(""), sample("NOT")]);
  const isSampled = sides.some(({ length }) => length === TRACES_MAX);
  if (sides.some(({ length }) => length === 0)) return { steps: [], isSampled };
  const traces = sides.flatMap((rows, side) =>
    rows.map((row) => [text(String(row.trace_id)), side, Number(row.share)]),
  );
  const mean = (side: number) => `coalesce(sum(nanos * share) FILTER (WHERE side = ${side}), 0)`;
  const inSample = `trace_id IN (${traces.map(([id]) => id).join(", ")})`;
  // The server has named the spans in which an incident arises. Other steps of their traces may be slow because of
  // another incident, so these count with their usual time.
  const ofIncident = `SELECT trace_id AS own_trace, span_id AS own_span FROM ${matches(query, range)} WHERE ${inSample}`;
  const joinOwn = box.isIncident ? `LEFT JOIN (${ofIncident}) own ON trace_id = own_trace AND span_id = own_span` : "";
  const selected = box.isIncident ? `CASE WHEN count(own_span) > 0 THEN ${mean(0)} ELSE ${mean(1)} END` : mean(0);
  const rows = await sql(
    `WITH sample (id, side, share) AS (VALUES ${traces.map((trace) => `(${trace.join(", ")})`).join(", ")}),
     path AS (
       SELECT trace_id, span_id, "resource.service.name" AS service, name, critical_path_nanos AS nanos,
         call_target('name') AS target, call_target('condition') AS target_term,
         call_target('port') AS port, call_target('port_condition') AS port_term
       FROM critical_path(NULL, ${within(range)}) WHERE ${inSample}),
     steps AS (
       SELECT service, name, target, target_term, port, port_term, ${selected} AS selected, ${mean(1)} AS others
       FROM path JOIN sample ON trace_id = id ${joinOwn} GROUP BY 1, 2, 3, 4, 5, 6)
     SELECT *, sum(selected) OVER () AS total, sum(others) OVER () AS usual FROM steps
     ORDER BY selected - others DESC LIMIT ${OPERATIONS_MAX}`,
    signal,
  );
  const [own, other] = sides.map((side) => side.reduce((sum, row) => sum + Number(row.nanos) * Number(row.share), 0));
  return { steps: stepsOf(rows, isLonger(own, other)), isSampled };
}

function isLonger(selected: number, others: number): boolean {
  return selected - others > SHARE_MIN * selected;
}

/**
 * Returns the operations that add the most time, or none if neither the selected spans nor their traces are slower.
 * A span can be slower while its trace is not, as in a job that runs for a fixed time.
 */
export function stepsOf(rows: Row[], areSpansSlower: boolean): Step[] {
  const total = Number(rows[0]?.total);
  if (!areSpansSlower && !isLonger(total, Number(rows[0]?.usual))) return [];
  return rows
    .filter(({ selected, others }) => Number(selected) - Number(others) > SHARE_MIN * total)
    .slice(0, SHOWN)
    .map((row) => {
      const [service, name] = [String(row.service ?? ""), String(row.name ?? "")];
      const hasOtherPort = rows.some(({ target, port }) => target === row.target && port && port !== row.port);
      const port = hasOtherPort ? String(row.port ?? "") : "";
      const terms = [
        service && `resource.service.name = ${quote(service)}`,
        `name = ${quote(name)}`,
        row.target_term,
        port && row.port_term,
      ];
      return {
        service,
        name,
        target: [row.target, port].filter(Boolean).join(":"),
        query: `{ ${terms.filter(Boolean).join(" && ")} }`,
        selected: Number(row.selected),
        others: Number(row.others),
      };
    });
}
