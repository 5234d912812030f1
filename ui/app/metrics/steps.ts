// The steps of a metrics chart: their length, and those of the time range that the chart leaves out.

import { clock, period, type Range } from "../time.ts";

const UNIT_MS: Record<string, number> = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000, w: 604_800_000 };
const PART = /(\d+(?:\.\d+)?)(ms|[smhdw])/g;

/** The length of a step such as `30s`, `1h30m` or `90`. Undefined for other text. */
export function stepMsOf(step: string): number | undefined {
  const text = /^[\d.]+$/.test(step) ? `${step}s` : step;
  if (text.replace(PART, "") !== "") return undefined;
  return [...text.matchAll(PART)].reduce((sum, [, count, unit]) => sum + Number(count) * UNIT_MS[unit], 0) || undefined;
}

/** `2m` for 120,000. */
export function stepText(ms: number): string {
  const unit = ["d", "h", "m", "s"].find((unit) => ms % UNIT_MS[unit] === 0) ?? "ms";
  return `${ms / UNIT_MS[unit]}${unit}`;
}

/** A zoom to the minutes with spans must not cut the first step. Moves its start back, as far as `asked` allows. */
export function withFirstStep(shown: Range, asked: Range, stepMs: number): Range {
  const from = Math.max(asked.from, Math.floor(shown.from / stepMs) * stepMs);
  return from < shown.from ? { ...shown, from } : shown;
}

/** Says how long a step is, and which parts of `range` have no step among `times`, the ends of the steps. */
export function stepsNote(times: number[], range: Range, stepMs: number, now: number, utc: boolean): string {
  const firstEnd = Math.ceil(range.from / stepMs) * stepMs;
  const running = Math.floor(now / stepMs) * stepMs;
  const lacksFirst = range.from < firstEnd && times[0] > firstEnd;
  const lacksRunning = range.to > running && times[times.length - 1] <= running;
  const notes = [
    `Each point covers ${stepText(stepMs)}${stepMs > UNIT_MS.h && !utc ? ", aligned to UTC" : ""}.`,
    lacksFirst && `${period({ from: range.from, to: firstEnd }, utc)} is only part of a step, and is left out.`,
    lacksRunning && `The step since ${clock(running, utc)} is still running, and is left out of the chart and exports.`,
  ];
  return notes.filter(Boolean).join(" ");
}
