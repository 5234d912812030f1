// Calls that `service_graph()` cannot see because the callee recorded no span: those to databases and external hosts,
// and those that a service refused.

import { type Row, sql } from "../ask/api.ts";
import { percentile, text, time, weighted, within } from "../ask/sql.ts";
import { DATABASE, PORT, TARGET } from "../ask/targets.ts";
import type { Range } from "../time.ts";
import { withCallerTimes } from "./callers.ts";
import { keyOf, type Pair, pairs } from "./data.ts";
import { endpointsOf } from "./endpoints.ts";
import { sampleOf, TOTALS_FROM_MS, totalsStatement, withTotals } from "./totals.ts";

/** A crawler or webhook sender can call any number of hosts. */
const TARGETS_MAX = 500;
const TRACE_ID_DIGITS = 32;

/** Client spans without children, by service and target. `answered` holds the IDs of a call that has a child. */
function statement(query: string, range: Range): string {
  const filter = query ? ` AND trace_id IN (SELECT trace_id FROM traceql(${text(query)}, ${within(range)}))` : "";
  const percentiles = [50, 95, 99].map((rank) => `${percentile("duration_nanos", rank / 100)} AS p${rank}`);
  return `SELECT client, target, port, db, ${weighted("child_count = 0")} AS calls,
  ${weighted("child_count = 0 AND status = 'error'")} AS errors, ${percentiles.join(", ")},
  max(CASE WHEN child_count > 0 THEN CAST(trace_id AS VARCHAR) || span_id END) AS answered
FROM (SELECT coalesce("resource.service.name", '') AS client, ${TARGET} AS target, ${PORT} AS port, ${DATABASE} AS db,
    trace_id, span_id, child_count, status, duration_nanos, weight
  FROM spans WHERE kind = 'client' AND start_time >= ${time(range.from)} AND start_time < ${time(range.to)})
WHERE target IS NOT NULL AND client <> ''${filter}
GROUP BY 1, 2, 3, 4 HAVING min(child_count) = 0 ORDER BY errors DESC, calls DESC, 1, 2, 3, 4 LIMIT ${TARGETS_MAX + 1}`;
}

/** Finds the service that served each `answered` call. This identifies the service behind an IP address or alias. */
async function calleesOf(rows: Row[], signal: AbortSignal): Promise<Map<string, string>> {
  const ids = rows.flatMap(({ answered }) => (answered ? [String(answered)] : []));
  if (ids.length === 0) return new Map();
  const list = (from: number, to?: number) => ids.map((id) => text(id.slice(from, to))).join(", ");
  const children = await sql(
    `SELECT trace_id, parent_span_id, "resource.service.name" AS service FROM spans WHERE is_entry
     AND trace_id IN (${list(0, TRACE_ID_DIGITS)}) AND parent_span_id IN (${list(TRACE_ID_DIGITS)})`,
    signal,
  );
  return new Map(children.map((row) => [`${row.trace_id}${row.parent_span_id}`, String(row.service ?? "")]));
}

/** Adds the rows of {@link statement} to the edges between services. */
export function withDependencies(graph: Pair[], rows: Row[], callees: Map<string, string>): Pair[] {
  const services = new Set([
    ...graph.flatMap(({ client, server }) => [client, server]),
    ...rows.map(({ client }) => client),
  ]);
  const edges = new Map(graph.map((pair) => [keyOf(pair), pair]));
  const endpoints = endpointsOf(rows);
  // Not every span of a database driver has its system.
  const databases = new Set(endpoints.filter((_, at) => rows[at].db).map(({ label }) => label));
  for (const [at, row] of rows.entries()) {
    const { address: name, label, condition } = endpoints[at];
    // Only cluster-internal names are shortened: api.stripe.com is not the service "api".
    const host = name.replace(/:\d+$/, "").replace(/\.(.*\.)?(svc|local|internal|consul)$/, "");
    const service = callees.get(String(row.answered)) || (!row.db && services.has(host) ? host : "");
    const [calls, errors, p50, p95, p99] = [row.calls, row.errors, row.p50, row.p95, row.p99].map(Number);
    const type = databases.has(label) ? "database" : "host";
    const server = service || (services.has(label) ? `${label} (${type})` : label);
    if (server === row.client) continue;
    const pair: Pair = { client: String(row.client), server, calls, errors, p50, p95, p99 };
    if (!service) pair.dependency = { type, name };
    const known = edges.get(keyOf(pair));
    // A successful call to a known callee only lacks its server span, which may still arrive.
    if (known && service && errors === 0) continue;
    const sum = known ? { ...known, calls: known.calls + calls, errors: known.errors + errors } : pair;
    edges.set(keyOf(pair), { ...sum, targets: [...(known?.targets ?? []), condition] });
  }
  return [...edges.values()];
}

/** All edges of the service map. `warning` says if some are missing, or if latencies come from a sample. */
export async function edgesOf(
  query: string,
  range: Range,
  signal: AbortSignal,
): Promise<{ edges: Pair[]; warning: string }> {
  const mayBeLarge = !query && range.to - range.from >= TOTALS_FROM_MS;
  const totals = mayBeLarge ? await sql(totalsStatement(range, TARGETS_MAX + 1), signal) : [];
  const sample = sampleOf(range, totals);
  const scanned = sample ?? range;
  const [timed, targets] = await Promise.all([
    pairs(query, scanned, signal).then((found) => withCallerTimes(found, query, scanned, signal)),
    sql(statement(query, scanned), signal),
  ]);
  const [graph, rows] = sample ? withTotals(totals, timed.edges, targets) : [timed.edges, targets];
  const kept = rows.slice(0, TARGETS_MAX);
  const warnings = [
    sample && `Latencies cover the last ${(sample.to - sample.from) / 60_000} min of the time range.`,
    timed.warning,
    rows.length > TARGETS_MAX && `Showing the ${TARGETS_MAX} database and host edges with the most errors and calls.`,
  ];
  return {
    edges: withDependencies(graph, kept, await calleesOf(kept, signal)),
    warning: warnings.filter(Boolean).join(" "),
  };
}
