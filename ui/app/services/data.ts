// The data of the page of services: the calls between them, compared with an equally long time before.

import { sql } from "../ask/api.ts";
import { text, within } from "../ask/sql.ts";
import { difference } from "../stats/compare.ts";
import type { Range } from "../time.ts";

export interface Pair {
  client: string;
  server: string;
  calls: number;
  errors: number;
  /** Nanoseconds. */
  p50: number;
  p95: number;
  p99: number;
  /** The kind of change since the time before. Empty if there are too few calls to tell. */
  change: "" | "same" | "new" | "slower" | "errors";
  /** The p95 or the share of errors before. */
  before: number;
}

export const CALLS_MIN = 30;
const SLOWER_MIN = 1.5;
/** If the time before has less than this share of the calls, it cannot show that a pair is new or unchanged. */
const BEFORE_SHARE_MIN = 0.1;

type Figures = Omit<Pair, "change" | "before">;

export function graphStatement(query: string, range: Range): string {
  return `SELECT client, server, sum(calls) AS calls, sum(errors) AS errors, max(p50_nanos) AS p50, max(p95_nanos) AS p95,
  max(p99_nanos) AS p99 FROM service_graph(${query ? text(query) : "NULL"}, ${within(range)}) GROUP BY 1, 2 ORDER BY 1, 2`;
}

async function graph(query: string, range: Range, signal: AbortSignal): Promise<Figures[]> {
  const rows = await sql(graphStatement(query, range), signal);
  return rows.map((row) => ({
    client: String(row.client),
    server: String(row.server),
    calls: Number(row.calls),
    errors: Number(row.errors),
    p50: Number(row.p50),
    p95: Number(row.p95),
    p99: Number(row.p99),
  }));
}

export interface Graph {
  pairs: Pair[];
  /** The time with which the calls are compared. */
  earlier: Range;
}

/** The calls of the range, compared with those of the same length of time before it. */
export async function pairs(query: string, range: Range, signal: AbortSignal): Promise<Graph> {
  const earlier = { from: 2 * range.from - range.to, to: range.from };
  const [now, before] = await Promise.all([graph(query, range, signal), graph(query, earlier, signal)]);
  const known = new Map(before.map((pair) => [JSON.stringify([pair.client, pair.server]), pair]));
  const calls = (all: Figures[]) => all.reduce((sum, pair) => sum + pair.calls, 0);
  const hasBefore = calls(before) >= BEFORE_SHARE_MIN * calls(now);
  const changes = now.map((pair) => changeOf(pair, known.get(JSON.stringify([pair.client, pair.server])), hasBefore));
  return { pairs: now.map((pair, at) => ({ ...pair, ...changes[at] })), earlier };
}

export function changeOf(
  now: Figures,
  before: Figures | undefined,
  hasBefore: boolean,
): { change: Pair["change"]; before: number } {
  // If there were hardly any calls before, do not mark every call as new.
  if (!before) return { change: hasBefore && now.calls >= CALLS_MIN ? "new" : "", before: 0 };
  if (Math.min(now.calls, before.calls) >= CALLS_MIN) {
    const [low] = difference([now.errors, now.calls], [before.errors, before.calls]);
    if (low > 0) return { change: "errors", before: before.errors / before.calls };
    if (now.p95 >= SLOWER_MIN * before.p95) return { change: "slower", before: before.p95 };
    if (before.calls >= BEFORE_SHARE_MIN * now.calls) return { change: "same", before: 0 };
  }
  return { change: "", before: 0 };
}

export function isChanged({ change }: Pick<Pair, "change">): boolean {
  return change !== "" && change !== "same";
}

/** Sums up the comparison with the time before, whose name is `earlier`. */
export function comparisonText(all: Pick<Pair, "change">[], earlier: string): string {
  const changed = all.filter(isChanged).length;
  const unknown = all.filter(({ change }) => change === "").length;
  if (unknown === all.length) return `too few calls to compare with the time before (${earlier})`;
  const rest = unknown > 0 ? `; ${unknown} with too few calls to tell` : "";
  return `${changed || "none"} changed compared with the time before (${earlier})${rest}`;
}
