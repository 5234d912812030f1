// The parts of the first page that no rollup has: critical paths, the slowest traces and error messages. Each reads
// all spans of its time, so the caller bounds that time.

import { type Row, sql } from "../ask/api.ts";
import { CODE, codeOf, eventText, explainingEvents, synonymsOf } from "../ask/errors.ts";
import type { Term } from "../ask/rewrite.ts";
import { text, time, tracesByRoot, weighted, within } from "../ask/sql.ts";
import { equalsUntyped } from "../ask/traceql.ts";
import type { Range } from "../time.ts";
import { isVague } from "./names.ts";

const LISTED = 8;
const SERVICE = `coalesce("resource.service.name", '') AS service`;

/** Returns the share that each service has of all critical paths. */
export async function critical(range: Range, signal: AbortSignal): Promise<Map<string, number>> {
  const rows = await sql(
    `SELECT service, nanos / nullif(sum(nanos) OVER (), 0) AS part FROM (
       SELECT ${SERVICE}, sum(critical_path_nanos * weight) AS nanos FROM critical_path(NULL, ${within(range)}) GROUP BY 1)`,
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
  // With one window for both functions, the server divides the traces into operations only once.
  const operation = `PARTITION BY root_service_name, root_name ORDER BY duration_nanos DESC NULLS LAST, trace_id
       ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING`;
  const rows = await sql(
    `SELECT * FROM (SELECT trace_id, root_service_name, root_name, start_time, duration_nanos AS nanos,
       row_number() OVER (${operation}) AS nth,
       count(CASE WHEN span_count > 1 THEN weight END) OVER (${operation}) / 10.0 AS places
       FROM ${tracesByRoot(range)})
     ORDER BY nth > 2 AND nth > places, nanos DESC NULLS LAST, trace_id LIMIT ${LISTED}`,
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

/** The columns that say why a span failed, with their fields. */
const REASONS = {
  message: "statusMessage",
  exception_type: "event.exception.type",
  exception_message: "event.exception.message",
  log_body: "event.log.body",
};

export interface Failure {
  service: string;
  /** Has `…` where the messages of its spans differ in their ids. */
  reason: string;
  /** Selects its spans from {@link ORIGINS}. */
  terms: Term[];
  spans: number;
}

function failureOf(row: Row): Failure {
  const service = String(row.service);
  const terms: Term[] = [["resource.service.name", "=", service || null]];
  const texts: Row = {};
  for (const [column, field] of Object.entries(REASONS)) {
    const only = row[`only_${column}`];
    if (typeof row[column] !== "string") continue;
    terms.push(only === null ? [field, "like", row[column]] : [field, "=", only]);
    texts[column] = only ?? row[column].replaceAll("{*}", "…");
  }
  const code = codeOf(row.code);
  if (code) {
    const conditions = synonymsOf(code.key).map((key) => equalsUntyped(`span.${key}`, code.value));
    terms.push(`(${conditions.join(" || ")})`);
  }
  const reason = String(texts.message || eventText(texts) || code?.text || "(no message)");
  return { service, reason, terms, spans: Number(row.spans) };
}

export interface Failures {
  rows: Failure[];
  /** The number of failed spans with other messages. */
  others: number;
}

/** Whether the last list had errors without a message. The next one then probably needs their events too. */
let hadSilentErrors = false;

/** Returns the errors by service and by their message without its ids, the most frequent first. */
export async function errors({ from, to }: Range, signal: AbortSignal): Promise<Failures> {
  const inRange = `start_time >= ${time(from)} AND start_time < ${time(to)}`;
  const failed = `(SELECT trace_id, span_id, weight, ${SERVICE}, coalesce(status_message, '') AS message,
      CASE WHEN coalesce(status_message, '') = '' THEN ${CODE} END AS code
    FROM traceql(${text(ORIGINS)}, ${within({ from, to })}) WHERE ${inRange}) failed`;
  const grouped = (columns: string[], code: string, source: string) => {
    const keys = columns.map((it) => `without_ids(${it}) AS ${it}`);
    const singles = columns.map((it) => `CASE WHEN min(${it}) = max(${it}) THEN min(${it}) END AS only_${it}`);
    const positions = [1, 2, ...columns.map((_, at) => at + 3)];
    return sql(
      `SELECT *, sum(spans) OVER () AS total FROM (
         SELECT service, ${code} AS code, ${keys}, ${singles}, ${weighted()} AS spans FROM ${source} GROUP BY ${positions})
       ORDER BY spans DESC, ${positions} LIMIT ${LISTED}`,
      signal,
    );
  };
  const needsEvents = hadSilentErrors;
  const hasSilent = (rows: Row[]) => rows.some(({ message }) => message === "");
  let rows: Row[] = needsEvents ? [] : await grouped(["message"], "code", failed);
  // Events are read only if they can change the list: they only divide the rows without a message.
  if (needsEvents || hasSilent(rows)) {
    rows = await grouped(
      Object.keys(REASONS),
      "CASE WHEN coalesce(exception_type, exception_message, log_body) IS NULL THEN code END",
      `${failed} LEFT JOIN (${explainingEvents(inRange)}) event
       ON failed.trace_id = event.trace_id AND failed.span_id = event.span_id AND message = ''`,
    );
  }
  hadSilentErrors = hasSilent(rows);
  return {
    rows: rows.map(failureOf),
    others: rows.reduce((rest, { spans }) => rest - Number(spans), Number(rows[0]?.total ?? 0)),
  };
}
