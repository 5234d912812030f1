// How many spans a time range has, and when. Rollups answer this, so it costs little for any number of spans.

import { type Range, wholeSteps } from "../time.ts";
import { sql } from "./api.ts";
import { text, within } from "./sql.ts";

export const MINUTE_MS = 60_000;
/** A longer range is first counted in steps of several minutes. */
const STEPS_MAX = 1500;
/** A view zooms if the minutes with spans are at most this part of its range. */
const ZOOMED_MAX = 0.75;

export interface Volume {
  /** The time to show: the minutes that have spans, or the whole range if these fill most of it. */
  shown: Range;
  spans: number;
  /** The steps that have spans, oldest first. */
  steps: (Range & { spans: number })[];
}

/** A metrics query as a table of SQL. Unlike the API for metrics, SQL takes windows of any length. */
export function series(query: string, range: Range, stepMs?: number): string {
  return `traceql_metrics(${text(query)}, ${within(range)}${stepMs ? `, ${stepMs / 1000}` : ""})`;
}

export async function volume(asked: Range, signal: AbortSignal): Promise<Volume> {
  let part = asked;
  for (;;) {
    const stepMs = Math.ceil((part.to - part.from) / MINUTE_MS / STEPS_MAX) * MINUTE_MS;
    const grid = wholeSteps(part, stepMs);
    const counts = series("{ } | count_over_time()", grid, stepMs);
    const rows = await sql(`SELECT time, value FROM ${counts} WHERE value > 0 ORDER BY time`, signal);
    // A sample has the time of its step's end, so the first one lies before the range.
    const steps = rows
      .map(({ time, value }) => ({ from: Number(time) - stepMs, to: Number(time), spans: Number(value) }))
      .filter(({ to }) => to > grid.from);
    const filled = zoomed(part, steps);
    if (stepMs === MINUTE_MS || filled === part) {
      return { shown: filled, steps, spans: steps.reduce((sum, { spans }) => sum + spans, 0) };
    }
    part = filled;
  }
}

/** Returns the part of `range` from the first to the last of `steps`, or `range` itself if a zoom gains little. */
export function zoomed(range: Range, steps: Range[]): Range {
  if (steps.length === 0) return range;
  const [from, to] = [Math.max(range.from, steps[0].from), Math.min(range.to, steps[steps.length - 1].to)];
  return from < to && to - from <= ZOOMED_MAX * (range.to - range.from) ? { from, to } : range;
}

/** Returns a late part of the shown time that has about `spansMax` spans at most, or all of it if it has no more. */
export function latestPart({ shown, spans, steps }: Volume, spansMax: number): Range {
  if (spans <= spansMax) return shown;
  const most = Math.max(...steps.map(({ spans }) => spans));
  // The last step is still filling, so its end may lie in the future.
  const last = steps[Math.max(0, steps.length - 2)];
  const length = Math.ceil(((last.to - last.from) * spansMax) / most);
  const from = Math.max(shown.from, steps.length === 1 ? last.from : last.to - length);
  return { from, to: Math.min(shown.to, from + length) };
}
