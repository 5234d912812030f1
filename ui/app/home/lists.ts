// The parts of the first page that no rollup has: critical paths, the slowest traces and error messages. Each reads
// all spans of its time, so the caller bounds that time.

import { type Row, sql } from "../ask/api.ts";
import type { Term } from "../ask/rewrite.ts";
import { text, time, tracesByRoot, weighted, within } from "../ask/sql.ts";
import type { Range } from "../time.ts";
import { isVague } from "./names.ts";

const LISTED = 8;
const SERVICE = `coalesce("resource.service.name", '') AS service`;

/** Returns the share that each service has of all critical paths. */
export async function critical(range: Range, signal: AbortSignal): Promise<Map<string, number>> {
  // The server groups a stored column by its dictionary, so nulls are replaced only afterwards.
  const rows = await sql(
    `SELECT service, nanos / nullif(sum(nanos) OVER (), 0) AS part FROM (
       SELECT coalesce(CAST(grouped AS VARCHAR), '') AS service, sum(own_nanos) AS nanos FROM (
         SELECT "resource.service.name" AS grouped, sum(critical_path_nanos * weight) AS own_nanos
         FROM critical_path(NULL, ${within(range)}) GROUP BY 1) GROUP BY 1)`,
    signal,
  );
  return new Map(rows.map((row) => [String(row.service), Number(row.part)]));
}

export interface SlowTrace {
  id: string;
  /** Unix milliseconds. */
  start: number;
  nanos: number;
  service: string;
  name: string;
}

/**
 * A root operation gets one place per ten of its traces, and at least two. So an outage can fill the list, but a rare
 * batch job cannot. Nor can traces of a single span, such as long polls.
 */
export async function slowest(range: Range, signal: AbortSignal): Promise<SlowTrace[]> {
  // Only the operations with the slowest traces can get a place, so only the first traces of these are sorted.
  // The limit also tells the planner that the join need not repartition the traces.
  const operations = `SELECT root_service_name AS own_service, root_name AS own_name, max(duration_nanos) AS longest,
      count(CASE WHEN span_count > 1 THEN weight END) / 10.0 AS places
    FROM ${tracesByRoot(range)} GROUP BY 1, 2 ORDER BY longest DESC NULLS LAST, 1, 2 LIMIT ${LISTED}`;
  const rows = await sql(
    `SELECT * FROM (SELECT trace_id, root_service_name, root_name, start_time, duration_nanos AS nanos, places,
         row_number() OVER (PARTITION BY root_service_name, root_name ORDER BY duration_nanos DESC NULLS LAST, trace_id) AS nth
       FROM (${operations}) operations JOIN ${tracesByRoot(range)} candidates
         ON (own_service IS NOT DISTINCT FROM root_service_name) AND (own_name IS NOT DISTINCT FROM root_name))
     WHERE nth <= ${LISTED} ORDER BY nth > 2 AND nth > places, nanos DESC NULLS LAST, trace_id LIMIT ${LISTED}`,
    signal,
  );
  const traces = rows.map((row): SlowTrace => {
    return {
      id: String(row.trace_id),
      start: Number(row.start_time),
      nanos: Number(row.nanos),
      service: String(row.root_service_name ?? ""),
      name: String(row.root_name ?? ""),
    };
  });
  traces.sort((a, b) => b.nanos - a.nanos);
  const vague = traces.filter(({ name }) => isVague(name));
  if (vague.length === 0) return traces;
  // Name such a trace after the first request in it whose name says something.
  const within = await sql(
    `SELECT trace_id, ${SERVICE}, name FROM spans WHERE trace_id IN (${vague.map(({ id }) => text(id)).join(", ")})
       AND is_entry AND parent_span_id IS NOT NULL ORDER BY start_time, span_id LIMIT 1000`,
    signal,
  );
  for (const trace of vague) {
    const first = within.find((row) => row.trace_id === trace.id && !isVague(String(row.name)));
    if (first) Object.assign(trace, { service: String(first.service), name: String(first.name) });
  }
  return traces;
}

/** A span above a failed one only propagates its error. */
export const ORIGINS = "{ status = error } !<< { status = error }";

export interface Failure {
  service: string;
  /** Has `…` where the messages of its spans differ in their ids. */
  reason: string;
  /** Selects its spans from {@link ORIGINS}. */
  terms: Term[];
  spans: number;
}

function failureOf({ service, spans, masked, exact, masked_term, exact_term }: Row): Failure {
  return {
    service: String(service),
    reason: String(exact ?? String(masked ?? "(no message)").replaceAll("{*}", "…")),
    terms: [["resource.service.name", "=", String(service) || null], String(exact_term ?? masked_term)],
    spans: Number(spans),
  };
}

export interface Failures {
  rows: Failure[];
  /** The number of failed spans with other messages. */
  others: number;
}

/** SQL for the part of a failure that all spans of a group have, or else null. */
function common(part: string): string {
  const value = `failure('${part}')`;
  return `CASE WHEN min(${value}) = max(${value}) THEN min(${value}) END`;
}

/** Returns the errors by service and by their reason without its ids, the most frequent first. */
export async function errors(range: Range, signal: AbortSignal): Promise<Failures> {
  const rows = await sql(
    `SELECT *, sum(spans) OVER () AS total FROM (
       SELECT ${SERVICE}, failure('masked_reason') AS masked, failure('masked_condition') AS masked_term,
         ${common("reason")} AS exact, ${common("condition")} AS exact_term, ${weighted()} AS spans
       FROM traceql(${text(ORIGINS)}, ${within(range)})
       WHERE start_time >= ${time(range.from)} AND start_time < ${time(range.to)} GROUP BY 1, 2, 3)
     ORDER BY spans DESC, 1, 2, 3 LIMIT ${LISTED}`,
    signal,
  );
  return {
    rows: rows.map(failureOf),
    others: rows.reduce((rest, { spans }) => rest - Number(spans), Number(rows[0]?.total ?? 0)),
  };
}
