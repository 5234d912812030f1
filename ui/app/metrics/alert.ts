// The chart of a query with a threshold, such as an alert's. The threshold removes all values that do not pass it, so
// the query runs again without it.

import { type Outline, rewrite } from "../ask/rewrite.ts";
import { ARRIVAL_MS, type Range } from "../time.ts";
import { type Answer, query as ask, keyOf, type Series, withoutGaps } from "./data.ts";
import { stepMsOf } from "./steps.ts";

/** An alert's chart goes on for this many windows after the alert, and is finer for as many before it. */
const WINDOWS_AROUND = 3;
/** The points per window there. The first number that gives whole seconds counts. */
const POINTS_PER_WINDOW = [5, 4, 3, 2, 1];

/** The server reads the first steps whole, so they have spans from before the range. They stay only if there is no other. */
export function withinRange(answer: Answer, from: number, step: string): Answer {
  const first = answer.times.findIndex((time) => time - (stepMsOf(step) ?? 1) >= from);
  if (first <= 0) return answer;
  const series = answer.series.map((one) => ({
    ...one,
    values: one.values.subarray(first),
    low: one.low?.subarray(first),
    high: one.high?.subarray(first),
    exemplars: one.exemplars.filter(({ ms }) => ms >= from),
  }));
  const hasValue = ({ values }: Series) => withoutGaps(values).some((value) => value !== 0);
  if (!series.some(hasValue)) return answer;
  return { ...answer, times: answer.times.slice(first), series };
}

/** Returns the window of a rule in milliseconds, if the query and the step are those of an alert's link. */
export function windowOf(query: string, step: string): number | undefined {
  return query.includes("align_to_end=true") ? stepMsOf(step) : undefined;
}

/** An alert's link ends at its evaluation. Returns the parameters that mark this time, and add the time after it. */
export function aroundAlert(params: Record<string, string>, now: number): Record<string, string> | undefined {
  const { q = "", step = "", to = "", whole, alert } = params;
  const window = windowOf(q, step);
  if (!window || !whole || alert || !/^\d+$/.test(to)) return undefined;
  const end = Math.min(Number(to) + WINDOWS_AROUND * window, now - ARRIVAL_MS);
  return { alert: to, to: String(Math.max(Number(to), end)) };
}

/**
 * Returns the ranges whose steps together form a sliding window, as a rule evaluates it. The first has a step that ends
 * at the alert.
 */
export function slidingRanges({ from, to }: Range, alert: number, window: number): Range[] {
  const points = POINTS_PER_WINDOW.find((points) => window % (points * 1000) === 0) ?? 1;
  const ranges = Array.from({ length: points }, (_, at) => {
    const phase = alert + (at * window) / points;
    const last = (ms: number) => phase + Math.floor((ms - phase) / window) * window;
    if (at === 0) return { from: last(from), to: last(to) };
    const around = WINDOWS_AROUND * window;
    return { from: last(Math.max(from, alert - around)), to: last(Math.min(to, alert + around)) };
  });
  return ranges.filter(({ from, to }) => from < to);
}

/** Returns the series of the first answer, with the values of all answers. */
export function merged(answers: Answer[]): Answer {
  const times = [...new Set(answers.flatMap(({ times }) => times))].sort((a, b) => a - b);
  const placeOf = new Map(times.map((time, at) => [time, at]));
  const series = new Map(
    answers[0].series.map((one): [string, Series] => {
      const values = new Float64Array(times.length).fill(Number.NaN);
      return [keyOf(one), { ...one, values, low: undefined, high: undefined }];
    }),
  );
  for (const answer of answers) {
    for (const one of answer.series) {
      const values = series.get(keyOf(one))?.values;
      one.values.forEach((value, at) => {
        if (values && !Number.isNaN(value)) values[placeOf.get(answer.times[at]) ?? 0] = value;
      });
    }
  }
  return { ...answers[0], times, series: [...series.values()] };
}

/** An alert's link has a fixed length. Returns its range without the time before the first and after the last value. */
export function filledRange(range: Range, { times, series }: Answer, alert: number, window: number): Range {
  const filled = times.filter((_, at) => series.some(({ values }) => !Number.isNaN(values[at])));
  const [first, last] = [Math.min(alert, filled[0] ?? alert), Math.max(alert, filled.at(-1) ?? alert)];
  const [from, to] = [Math.max(range.from, first - window), Math.min(range.to, last + window)];
  return from < to ? { from, to } : range;
}

export interface Chart extends Answer {
  /** The search for the spans that the query counts. */
  search: string;
  outline: Outline | null;
  /** The time axis of an alert's chart. */
  shown?: Range;
  thresholds: number[];
  /** Says which series the chart shows, and what is missing. */
  note: string;
}

/** Returns the series that pass the query's thresholds at any time, with all their values. If none does, it returns all. */
export async function chartOf(
  query: string,
  range: Range,
  step: string,
  alert: number,
  exemplars: number,
  signal: AbortSignal,
): Promise<Chart> {
  const { query: search, metrics: outline } = await rewrite(query, {}, signal);
  const { by = [], thresholds = [], withoutThresholds: bare = query } = outline ?? {};
  const window = alert ? windowOf(query, step) : undefined;
  const [main = range, ...shifted] = window ? slidingRanges(range, alert, window) : [];
  const ranges = thresholds.length > 0 ? [main, ...shifted] : shifted;
  // Without its threshold, a query may exceed a limit. The values that pass are shown all the same.
  const asked = Promise.allSettled(ranges.map((range) => ask(bare, by, range, step, 0, signal)));
  const passing = await ask(query, by, main, step, exemplars, signal);
  const others = (await asked).flatMap((answer) => (answer.status === "fulfilled" ? [answer.value] : []));
  signal.throwIfAborted();
  const hasAny = passing.series.length > 0;
  const notes = [
    window && `Each point covers the ${step} before it, as in the rule.`,
    thresholds.length > 0 &&
      (hasAny ? "Shows the series that cross the threshold." : "No series crosses the threshold."),
    (others.length < ranges.length || others.some(({ partial }) => partial)) && "Some other values failed to load.",
  ];
  const whole = others.length === 0 ? passing : merged(hasAny ? [passing, ...others] : others);
  const answer = window ? whole : withinRange(whole, range.from, step);
  const shown = window ? filledRange(range, answer, alert, window) : undefined;
  return { ...answer, search, outline, shown, thresholds, note: notes.filter(Boolean).join(" ") };
}
