// The value of an alert, with the unit that its rule implies.

import { rate } from "../home/names.ts";
import { isMetrics } from "../parts/goto.tsx";
import { count, duration, percent } from "../time.ts";
import type { Alert, Rule } from "./data.ts";

type Show = (value: number) => string;

const plain: Show = (value) =>
  Math.abs(value) >= 1000 ? count(Math.round(value)) : String(Number(value.toPrecision(4)));
const seconds: Show = (value) => duration(value * 1e9);
const counted = (noun: string) => (value: number) => `${plain(value)} ${noun}${value === 1 ? "" : "s"}`;

/** An alert does not say whether `waiting` is a time or a fraction of messages, so that kind has no unit. */
const OF_INCIDENTS: Record<string, Show> = {
  errors: percent,
  exceptions: percent,
  latency: seconds,
  repeated_calls: (value) => `${counted("call")(value)} per request`,
  missing_calls: (value) => `${percent(value)} of requests`,
  traffic: rate,
};

/** The unit of SQL, of an attribute and of most arithmetic is unknown. */
function showOf({ language, query }: Rule, kind: string): Show {
  if (language === "changes") return OF_INCIDENTS[kind] ?? plain;
  if (language === "sql") return plain;
  if (!isMetrics(query)) return counted("trace");
  // The functions and operators outside of filters, and before any threshold.
  const [pipeline] = query
    .replace(/"(?:[^"\\]|\\.)*"|`[^`]*`/g, "")
    .replace(/\{[^{}]*\}/g, "")
    .split(/\)\s*[<>]=?\s*-?[\d.]+\w*\s*(?:$|with|[<>])/);
  const shape = pipeline.match(/\b(rate|\w+_over_time)(?=\s*\()|[-+*/%^]/g)?.join(" ") ?? "";
  if (/^(rate|count_over_time) \/ \1$/.test(shape)) return percent;
  if (shape === "rate") return (value) => `${plain(value)}/s`;
  if (/^(count|histogram)_over_time$/.test(shape)) return counted("span");
  return /^\w+$/.test(shape) && /_over_time\s*\(\s*(\w+:|trace)?duration\b/i.test(pipeline) ? seconds : plain;
}

/** The server writes `1.5e+00`. */
export function valueText({ value, labels }: Pick<Alert, "value" | "labels">, rule: Rule): string {
  const number = Number(value);
  return value === "" || !Number.isFinite(number) ? value : showOf(rule, labels.kind)(number);
}
