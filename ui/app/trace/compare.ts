// The statements that compare two traces, by operation and by call path.

import { type Row, sql } from "../ask/api.ts";
import { text } from "../ask/sql.ts";
import { VAGUE } from "../home/names.ts";
import { count, duration } from "../time.ts";

/** The operations whose time on the critical path differs most are enough to explain a difference. */
const CAUSES_MAX = 20;
export const PATHS_MAX = 20_000;

/** The spans of an operation in one trace. Times are nanoseconds. */
export interface Work {
  spans: number;
  total: number;
  /** The time of all spans on the critical path, and the largest time of one. */
  critical: number;
  longest: number;
}

export interface Pair {
  service: string;
  /** Includes the target of a call whose name does not say what it calls. */
  name: string;
  /** Only for a call path. */
  depth: number;
  own: Work;
  other: Work;
  /** Nanoseconds by which it takes longer in this trace: on the critical path for a cause, and else in total. */
  longer: number;
}

/** The trace of the page, and the ID of the other one. */
export interface Traces {
  id: string;
  other: string;
}

/**
 * The target of each call with a vague name. Only a `shared_callee`, which both traces call, tells operations apart.
 * A target that only one has may be another replica.
 */
function callTargets({ id, other }: Traces): string {
  const over = "OVER (PARTITION BY callee)";
  return `SELECT call_trace, call_span, callee, CASE WHEN first_trace <> last_trace THEN callee END AS shared_callee FROM (
    SELECT *, min(call_trace) ${over} AS first_trace, max(call_trace) ${over} AS last_trace FROM (
      SELECT CAST(trace_id AS VARCHAR) AS call_trace, CAST(span_id AS VARCHAR) AS call_span, min(call_target('name')) AS callee
      FROM spans WHERE trace_id IN (${text(id)}, ${text(other)}) AND kind = 'client'
        AND regexp_like(CAST(name AS VARCHAR), ${text(`(?i)${VAGUE.source}`)}) GROUP BY 1, 2))`;
}

/** The sums of both traces by `columns` of `span_tree()`. A call with children is identified by them, not by its target. */
function sumsBy(columns: string[], traces: Traces): string {
  const spansOf = (id: string, isOwn: boolean) =>
    `SELECT ${isOwn} AS is_own, CAST(trace_id AS VARCHAR) AS step_trace, CAST(span_id AS VARCHAR) AS step_span,
      kind = 'client' AND self_time_nanos = duration_nanos AS is_last_call,
      ${columns.join(", ")}, duration_nanos, critical_path_nanos, weight FROM span_tree(${text(id)})`;
  const sums = (side: string, condition: string) =>
    `count(weight) FILTER (WHERE ${condition}) AS ${side}_spans,
    coalesce(sum(duration_nanos) FILTER (WHERE ${condition}), 0) AS ${side}_total,
    coalesce(sum(critical_path_nanos) FILTER (WHERE ${condition}), 0) AS ${side}_critical,
    coalesce(max(critical_path_nanos) FILTER (WHERE ${condition}), 0) AS ${side}_longest`;
  const keys = [...columns, "CASE WHEN is_last_call THEN shared_callee END AS target"];
  const onlyTarget = "CASE WHEN count(callee) = count(*) AND min(callee) = max(callee) THEN min(callee) END";
  return `SELECT ${keys.join(", ")}, ${onlyTarget} AS only_target, ${sums("own", "is_own")}, ${sums("other", "NOT is_own")}
  FROM (${spansOf(traces.id, true)} UNION ALL ${spansOf(traces.other, false)}) steps
  LEFT JOIN (${callTargets(traces)}) calls ON step_trace = call_trace AND step_span = call_span
  GROUP BY ${keys.map((_, at) => at + 1).join(", ")}`;
}

export function pairOf(row: Row): Pair {
  const workOf = (side: string): Work => ({
    spans: Number(row[`${side}_spans`]),
    total: Number(row[`${side}_total`]),
    critical: Number(row[`${side}_critical`]),
    longest: Number(row[`${side}_longest`]),
  });
  return {
    service: String(row.service ?? ""),
    name: [row.name, row.target ?? row.only_target].filter(Boolean).join(" "),
    depth: Number(row.depth ?? 0),
    own: workOf("own"),
    other: workOf("other"),
    longer: Number(row.longer),
  };
}

export interface Causes {
  /** The largest difference first. */
  pairs: Pair[];
  /** Nanoseconds by which the critical path of this trace is longer. */
  longer: number;
  /** The sum of the differences of all operations, whatever their sign. */
  apart: number;
}

/** Compares the time of each operation on the critical path. Other work delays nothing. */
export async function causesOf(traces: Traces, signal: AbortSignal): Promise<Causes> {
  const rows = await sql(
    `SELECT *, sum(longer) OVER () AS all_longer, sum(abs(longer)) OVER () AS all_apart
     FROM (SELECT *, own_critical - other_critical AS longer FROM (${sumsBy(["service", "name"], traces)}))
     ORDER BY abs(longer) DESC, service, name, target LIMIT ${CAUSES_MAX}`,
    signal,
  );
  return { pairs: rows.map(pairOf), longer: Number(rows[0]?.all_longer ?? 0), apart: Number(rows[0]?.all_apart ?? 0) };
}

/** Compares the total time of each call path. Children follow their parent, because `chr(1)` sorts before any name. */
export async function pathsOf(traces: Traces, signal: AbortSignal): Promise<Pair[]> {
  const rows = await sql(
    `SELECT *, own_total - other_total AS longer FROM (${sumsBy(["path", "depth", "service", "name"], traces)})
     ORDER BY replace(path, ';', chr(1)), service, target LIMIT ${PATHS_MAX}`,
    signal,
  );
  return rows.map(pairOf);
}

/**
 * Returns the rows that differ, and the rows above them. A difference counts if it is at least `share` of the largest
 * one.
 */
export function differing(pairs: Pair[], share: number): Pair[] {
  const most = pairs.reduce((most, { longer }) => Math.max(most, Math.abs(longer)), 0);
  const wanted = new Uint8Array(pairs.length);
  const above: number[] = [];
  pairs.forEach((pair, at) => {
    above[pair.depth] = at;
    if (most > 0 && Math.abs(pair.longer) < share * most) return;
    for (let depth = pair.depth; depth >= 0 && !wanted[above[depth]]; depth--) wanted[above[depth]] = 1;
  });
  return pairs.filter((_, at) => wanted[at] === 1);
}

/**
 * The time of an operation on the critical path of one trace, beside that in another. If either has several spans,
 * both show their number: "402 × 8.7 ms instead of 7.6 ms" would read as if each span had become slower.
 * Equal numbers, and spans of which the `longest` dominates, show their sum: a mean would describe none of them.
 */
export function workText({ spans, critical: nanos, longest }: Work, { spans: others }: Work): string {
  if (spans === 0) return "none";
  if (spans > 1 && (spans === others || isUneven(longest, nanos))) return `${duration(nanos)} in ${count(spans)} spans`;
  return Math.max(spans, others) > 1 ? `${count(spans)} × ${duration(nanos / spans)}` : duration(nanos);
}

const DOMINANT_SHARE = 0.8;

/** Returns true if one span has nearly all of the time of its group. */
export function isUneven(longest: number, sum: number): boolean {
  return longest > DOMINANT_SHARE * sum;
}
