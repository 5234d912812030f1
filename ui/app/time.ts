// Time ranges, and times and durations as text.

const SECOND = 1000;
const UNITS: Record<string, number> = {
  s: SECOND,
  m: 60 * SECOND,
  h: 3600 * SECOND,
  d: 86_400 * SECOND,
};

/** A span arrives within this time after its end. SDKs export every five seconds, and a collector batches again. */
export const ARRIVAL_MS = 10 * SECOND;

/** A range in Unix milliseconds. */
export interface Range {
  from: number;
  to: number;
}

/** Ranges that are offered, by the value of `from`. */
export const RANGES: [string, string][] = [
  ["-15m", "Last 15 minutes"],
  ["-1h", "Last hour"],
  ["-6h", "Last 6 hours"],
  ["-1d", "Last day"],
  ["-7d", "Last 7 days"],
  ["-30d", "Last 30 days"],
];
export const DEFAULT_FROM = "-1h";

/** `now`, `-90m` or Unix milliseconds; null for other text. */
function moment(text: string, now: number): number | null {
  if (text === "now") return now;
  const [, count, unit] = /^-(\d+)([smhd])$/.exec(text) ?? [];
  if (unit) return now - Number(count) * UNITS[unit];
  return /^\d{1,15}$/.test(text) ? Number(text) : null;
}

/** The range that `from` and `to` of the URL name; what cannot be read counts as the default. */
export function range(params: Record<string, string>, now: number): Range {
  const to = moment(params.to ?? "now", now) ?? now;
  const from = moment(params.from ?? DEFAULT_FROM, now) ?? now - UNITS.h;
  return from < to ? { from, to } : { from: to - UNITS.h, to };
}

/** The smallest range around `range` that begins and ends at multiples of the step. */
export function wholeSteps({ from, to }: Range, stepMs: number): Range {
  return { from: Math.floor(from / stepMs) * stepMs, to: Math.ceil(to / stepMs) * stepMs };
}

const STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21_600, 43_200, 86_400];

/** Seconds of a round interval that gives a plot at most about this many points. */
export function stepOf({ from, to }: Range, points = 120): number {
  // A range that was widened to whole minutes keeps its step.
  const least = (to - from) / SECOND / (1.1 * points);
  return STEPS.find((step) => step >= least) ?? Math.ceil(least / 86_400) * 86_400;
}

/** The name of the range, if it has one. */
export function rangeName(params: Record<string, string>): string | undefined {
  if (params.to && params.to !== "now") return undefined;
  const from = params.from ?? DEFAULT_FROM;
  return RANGES.find(([value]) => value === from)?.[1] ?? (from.startsWith("-") ? `Last ${from.slice(1)}` : undefined);
}

/** Short enough to compare at a glance: `2.78 s`, `45 ms`, `6.3 ms`. `exact` has all digits. */
export function duration(nanos: number): string {
  if (!Number.isFinite(nanos)) return "–";
  if (nanos === 0) return "0";
  if (nanos < 0) return `-${duration(-nanos)}`;
  if (nanos >= 119.5e9) {
    const seconds = Math.round(nanos / 1e9);
    const [hours, minutes] = [Math.floor(seconds / 3600), Math.floor(seconds / 60) % 60];
    const parts: [number, string][] =
      hours > 0
        ? [
            [hours, "h"],
            [minutes, "min"],
          ]
        : [
            [minutes, "min"],
            [seconds % 60, "s"],
          ];
    return parts
      .filter(([count]) => count !== 0)
      .flat()
      .join(" ");
  }
  // The unit after rounding: 999.9 µs are 1.0 ms.
  if (nanos >= 999.5e6) return `${(nanos / 1e9).toFixed(nanos >= 9.995e9 ? 1 : 2)} s`;
  if (nanos >= 999.5e3) return `${small(nanos / 1e6)} ms`;
  return nanos >= 999.5 ? `${small(nanos / 1e3)} µs` : `${Math.round(nanos)} ns`;
}

function small(value: number): string {
  return value.toFixed(value >= 9.95 ? 0 : 1);
}

/** A round number on an axis: `2.5 s`, not `2.50 s`. */
export function mark(nanos: number): string {
  const [number, unit, ...more] = duration(nanos).split(" ");
  return unit && more.length === 0 ? `${Number(number)} ${unit}` : duration(nanos);
}

/** All digits, in milliseconds: `1,468.123456 ms`. */
export function exact(nanos: number): string {
  const rest = String(nanos % 1e6)
    .padStart(6, "0")
    .replace(/0+$/, "");
  return `${count(Math.floor(nanos / 1e6))}${rest && `.${rest}`} ms`;
}

const TIME_STEPS = [1 / 60, 1 / 12, 0.25, 0.5, 1, 2, 5, 10, 15, 30, 60, 180, 360, 720, 1440, 2880, 10_080].map(
  (minutes) => minutes * UNITS.m,
);

/** Round times of an axis in Unix milliseconds, at most `most` of them. They are round on the reader's clock. */
export function timeMarks({ from, to }: Range, most: number, utc: boolean): number[] {
  const least = (to - from) / most;
  const step = TIME_STEPS.find((step) => step >= least) ?? Math.ceil(least / UNITS.d) * UNITS.d;
  const offset = (ms: number) => (utc ? 0 : new Date(ms).getTimezoneOffset() * UNITS.m);
  const marks: number[] = [];
  for (let shown = Math.ceil((from - offset(from)) / step) * step; ; shown += step) {
    // If summer time begins or ends within the range, long steps stay at their hours.
    const mark = shown + offset(step > UNITS.h ? shown + offset(from) : from);
    if (mark >= to) return marks;
    marks.push(mark);
  }
}

/** The label of one of `marks`. Marks that are less than a minute apart show seconds. A day is named once. */
export function markText(ms: number, marks: number[], utc: boolean): string {
  const isClose = marks.length > 1 && marks[1] - marks[0] < 60_000;
  const relative = clock(ms, utc, isClose, marks[marks.indexOf(ms) - 1]);
  const absolute = clock(ms, utc, isClose);
  // A new day is named with its year if that is not the current one, and also if it is today.
  const text = relative.includes(" ") && absolute.includes(" ") ? absolute : relative;
  if (isClose) return text.slice(0, -4);
  // Marks that are days apart all lie at midnight. With their times, the labels would overlap.
  return marks[1] - marks[0] > UNITS.d / 2 + UNITS.h ? text.replace(" 00:00", "") : text;
}

/** `28 Dec 02:48 – 02:56`, with seconds if the range is short and does not consist of whole minutes. */
export function period({ from, to }: Range, utc: boolean): string {
  const hasSeconds = to - from < 5 * UNITS.m && (from % UNITS.m) + (to % UNITS.m) > 0;
  const texts = [clock(from, utc, hasSeconds), clock(to, utc, hasSeconds, from)];
  return texts.map((text) => (hasSeconds ? text.slice(0, -4) : text)).join(" – ");
}

const MONTHS = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sept", "Oct", "Nov", "Dec"];

/**
 * `02:48`, with the day if it is not that of `now`, and with the year if that is another one. `Intl.DateTimeFormat` would take some ten milliseconds to
 * create, while the reader waits for the page.
 */
export function clock(ms: number, utc: boolean, seconds = false, now = Date.now()): string {
  const text = (ms: number) => {
    const offset = utc ? 0 : new Date(ms).getTimezoneOffset() * UNITS.m;
    // `2026-04-09T02:48:05.123Z`
    return new Date(ms - offset).toISOString().split("T");
  };
  const [day, time] = text(ms);
  const shown = time.slice(0, seconds ? 12 : 5);
  const today = text(now)[0];
  if (day === today) return shown;
  const [year, month, date] = day.split("-");
  const shownYear = today.startsWith(year) ? "" : ` ${year}`;
  return `${Number(date)} ${MONTHS[Number(month) - 1]}${shownYear} ${shown}`;
}

let zones: Intl.DateTimeFormat | undefined;

/** The name of the time zone at that time: `CEST`, `UTC`, `GMT+2`. The first call takes up to 50 ms. */
export function zone(ms: number, utc: boolean): string {
  if (utc) return "UTC";
  zones ??= new Intl.DateTimeFormat("en-GB", { timeZoneName: "short" });
  const parts = zones.formatToParts(ms);
  return parts.find((part) => part.type === "timeZoneName")?.value ?? "UTC";
}

/** A whole number as `1,234,567`. `toLocaleString` would take some ten milliseconds at its first call. */
export function count(value: number): string {
  return String(value).replace(/\B(?=(\d{3})+$)/g, ",");
}

/** `80 %`, `1.6 %`, `0.04 %`, `99.6 %`. Only none is `0 %`, and only all is `100 %`. */
export function percent(share: number): string {
  if (Number.isNaN(share)) return "–";
  // Sums of floating-point numbers miss the whole by their last digits.
  const value = Number((share * 100).toFixed(9));
  if (value > 0 && value < 0.005) return "< 0.01 %";
  if (value >= 99.995 && value < 100) return "> 99.99 %";
  const nearWhole = value >= 99.95 ? 2 : value >= 99.5 ? 1 : 0;
  const decimals = value >= 2.95 ? nearWhole : value >= 0.95 ? 1 : 2;
  return `${Number(value.toFixed(value > 100 ? 0 : decimals))} %`;
}
