// The service map of a time range that is too large to scan. Counts come from rollups and cover the whole range. Rollups
// have no latencies, so these come from the end of the range.

import type { Row } from "../ask/api.ts";
import { within } from "../ask/sql.ts";
import { targetOf } from "../ask/targets.ts";
import type { Range } from "../time.ts";
import { keyOf, type Pair } from "./data.ts";

const MINUTE_MS = 60_000;
/** A shorter range is always scanned. */
export const TOTALS_FROM_MS = 30 * MINUTE_MS;
/** About the most calls that are scanned for latencies. */
const CALLS_MAX = 5_000_000;
/** The most servers that the name of a node lists. */
const SYSTEMS_MAX = 4;
const UNKNOWN = { p50: Number.NaN, p95: Number.NaN, p99: Number.NaN };

/** All edges between services, and the first `targets` edges to databases and hosts. */
export function totalsStatement(range: Range, targets: number): string {
  return `SELECT client, server, connection_type, calls, errors, is_target FROM (
  SELECT *, row_number() OVER (PARTITION BY is_target ORDER BY errors DESC, calls DESC, client, server) AS place
  FROM (SELECT client, server, connection_type, calls, errors,
    CAST(connection_type IN ('database', 'virtual_node') AS INT) AS is_target
    FROM dependency_graph(NULL, ${within(range)})))
WHERE is_target = 0 OR place <= ${targets} ORDER BY place`;
}

/** Returns the minutes at the end of `range` that are scanned, or null if all of it is. */
export function sampleOf(range: Range, totals: Row[]): Range | null {
  const calls = totals.reduce((sum, row) => sum + Number(row.calls), 0);
  if (calls <= 2 * CALLS_MAX) return null;
  const minutes = Math.ceil(((range.to - range.from) * CALLS_MAX) / calls / MINUTE_MS);
  return { from: range.to - minutes * MINUTE_MS, to: range.to };
}

/** Gives each edge of `totals` the latencies that it has in the `graph` and the `targets` of a sample. */
export function withTotals(totals: Row[], graph: Pair[], targets: Row[]): [Pair[], Row[]] {
  const sampledPairs = new Map(graph.map((pair) => [keyOf(pair), pair]));
  const names = targets.map((row) => targetOf(String(row.target)).name);
  const [allPairs, allTargets]: [Pair[], Row[]] = [[], []];
  for (const row of totals) {
    const [client, server] = [String(row.client), String(row.server)];
    const counts = { calls: Number(row.calls), errors: Number(row.errors) };
    if (row.is_target) {
      const db = row.connection_type === "database";
      const sampled = targets.filter((it, at) => it.client === client && names[at] === server && !!it.db === db);
      sampled.sort((a, b) => Number(b.calls) - Number(a.calls));
      // Rollups count by host, so one caller's calls to several of its servers cannot be divided.
      const isSum = ["port", "db"].some((key) => new Set(sampled.map((it) => it[key]).filter(Boolean)).size > 1);
      const systems = new Set(sampled.map((it) => [it.db, it.port].filter(Boolean).join(" ")));
      const details = isSum
        ? { systems: [...systems].filter(Boolean).sort().slice(0, SYSTEMS_MAX).join(", ") }
        : sampled[0];
      const answered = sampled.find((it) => it.answered)?.answered ?? null;
      allTargets.push({ client, target: `=${server}`, db: Number(db), ...UNKNOWN, ...details, answered, ...counts });
    } else {
      const pair = { client, server, ...UNKNOWN, ...counts, wait: row.connection_type ? UNKNOWN : undefined };
      allPairs.push({ ...pair, ...sampledPairs.get(keyOf(pair)), ...counts });
    }
  }
  return [allPairs, allTargets];
}
