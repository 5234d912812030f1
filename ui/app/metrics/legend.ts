// The order and the last values of the table below a metrics chart.

import { ARRIVAL_MS } from "../time.ts";
import { keyOf, type Series } from "./data.ts";

/** Returns `topk` or `bottomk` if the query has one. */
export function rankingOf(query: string): string | undefined {
  return /\|\s*(topk|bottomk)\s*\(/.exec(query.replace(/"(?:[^"\\]|\\.)*"|`[^`]*`/g, ""))?.[1];
}

/** Puts the series that a ranking selects over the whole range first, in its order. */
export function byTotal(series: Series[], totals: Map<string, number>, ranking: string): Series[] {
  const sign = ranking === "topk" ? -1 : 1;
  const ranked = series.map((one) => ({ one, rank: sign * (totals.get(keyOf(one)) ?? Number.NaN) }));
  const leaders = ranked.filter(({ rank }) => !Number.isNaN(rank)).sort((a, b) => a.rank - b.rank);
  return [...leaders, ...ranked.filter(({ rank }) => Number.isNaN(rank))].map(({ one }) => one);
}

/** Returns the time of a series' last sample, unless that is in the last complete step before `end`. */
export function endedAt(values: Float64Array, times: number[], stepMs: number, end: number): number | undefined {
  const last = values.findLastIndex((value) => !Number.isNaN(value));
  return last < times.length - 1 || end - times[last] > stepMs + ARRIVAL_MS ? times[last] : undefined;
}
