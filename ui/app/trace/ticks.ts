// The ticks of a trace's ruler: round times since its start, each with a label that is exact.

export interface Tick {
  nanos: number;
  label: string;
}

const SECOND = 1e9;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;

/** Between 10 seconds and a day, the round steps are those of a clock. */
const CLOCK_STEPS = [
  ...[15, 30].map((seconds) => seconds * SECOND),
  ...[1, 2, 5, 10, 15, 30].map((minutes) => minutes * MINUTE),
  ...[1, 2, 3, 6, 12].map((hours) => hours * HOUR),
];

const DECIMAL_UNITS: [number, string][] = [
  [SECOND, "s"],
  [1e6, "ms"],
  [1e3, "µs"],
  [1, "ns"],
];
const CLOCK_UNITS: [number, string][] = [
  [DAY, "d"],
  [HOUR, "h"],
  [MINUTE, "min"],
];

/** Returns the ticks between two times, which are at least a `parts`th of the whole apart. */
export function ticksOf(from: number, to: number, parts: number): Tick[] {
  const step = stepOf((to - from) / Math.max(1, parts));
  const ticks: Tick[] = [];
  // Count the ticks, and not the time: with wrong clocks a time may be too large to change by one step.
  for (let at = 0; at <= Math.max(1, parts); at++) {
    const nanos = (Math.ceil(from / step) + at) * step;
    if (nanos <= to) ticks.push({ nanos, label: labelOf(nanos) });
  }
  return ticks;
}

function stepOf(least: number): number {
  if (least <= 10 * SECOND) return decimalStep(least);
  return CLOCK_STEPS.find((step) => step >= least) ?? decimalStep(least / DAY) * DAY;
}

/** The first of 1, 2, 5, 10, 20, … that is at least `least`. */
function decimalStep(least: number): number {
  const power = 10 ** Math.floor(Math.log10(Math.max(1, least)));
  return ([1, 2, 5].find((factor) => factor * power >= least) ?? 10) * power;
}

/** `500 ms`, `2.7815 s`, `1 h 30 min`. No digit is dropped, or neighbours in a zoomed ruler would look the same. */
function labelOf(nanos: number): string {
  const parts: string[] = [];
  let rest = nanos;
  for (const [unit, name] of CLOCK_UNITS) {
    if (rest >= unit) parts.push(`${Math.floor(rest / unit)} ${name}`);
    rest %= unit;
  }
  const [unit, name] = DECIMAL_UNITS.find(([unit]) => nanos >= unit) ?? [1, "ns"];
  if (rest > 0) parts.push(`${Number((rest / unit).toFixed(9))} ${name}`);
  return parts.join(" ") || "0";
}
