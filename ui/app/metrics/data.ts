// TraceQL metrics as the API answers them: series of labels with a value for each interval.

import { seconds } from "../ask/analysis.ts";
import { json } from "../ask/api.ts";
import { type AnyValue, type KeyValue, valueText } from "../ask/otlp.ts";
import type { Term } from "../ask/rewrite.ts";
import type { Range } from "../time.ts";

/** A span that stands for its series. */
export interface Exemplar {
  /** Unix milliseconds. */
  ms: number;
  value: number;
  trace: string;
}

export interface Series {
  /** Label and value as text. */
  labels: [string, string][];
  /** The conditions that its labels put on spans. */
  terms: Term[];
  /** The values of the labels that differ between the series. */
  name: string;
  /** A value for each time; NaN where there is none. */
  values: Float64Array;
  /** The 95 % interval of each value, if the query asks for it. */
  low?: Float64Array;
  high?: Float64Array;
  exemplars: Exemplar[];
}

/** Tells series apart, also if their labels differ only in their types. */
export const keyOf = ({ labels, terms }: Series) => JSON.stringify([labels, terms]);

export interface Answer {
  /** The ends of the intervals in Unix milliseconds. */
  times: number[];
  series: Series[];
  /** The reason why some series are missing. Empty if all are there. */
  partial: string;
  /** Any warning of the server, such as that values are estimated. */
  warning?: string;
  /** Upper ends of the buckets of a histogram, one for each series. */
  buckets: number[] | null;
}

interface Sent {
  series?: {
    labels?: KeyValue[];
    samples?: { timestampMs: string; value?: number | string }[];
    /** Only in the answer to an instant query. */
    value?: number | string;
    exemplars?: { labels?: KeyValue[]; value?: number; timestampMs: string }[];
  }[];
  status?: string;
  message?: string;
}

export async function query(
  text: string,
  by: string[],
  range: Range,
  step: string,
  exemplars: number,
  signal: AbortSignal,
): Promise<Answer> {
  const parameters = new URLSearchParams({ q: text, ...seconds(range), step, exemplars: String(exemplars) });
  return read(await json<Sent>(`/api/metrics/query_range?${parameters}`, signal), by);
}

/** Returns the value of each series over the whole range, by {@link keyOf}. */
export async function overall(text: string, by: string[], range: Range, signal: AbortSignal) {
  const parameters = new URLSearchParams({ q: text, ...seconds(range) });
  return readInstant(await json<Sent>(`/api/metrics/query?${parameters}`, signal), by);
}

export function readInstant({ series = [] }: Sent, by: string[]): Map<string, number> {
  const sampled = series.map(({ labels, value }) => ({ labels, samples: [{ timestampMs: "0", value }] }));
  return new Map(read({ series: sampled }, by).series.map((one) => [keyOf(one), one.values[0]]));
}

const BOUND = "__bound";
const BUCKET = "__bucket";

/** `by` are the fields that the query groups by. */
export function read({ series: sent = [], status, message }: Sent, by: string[] = []): Answer {
  const times = [...new Set(sent.flatMap(({ samples = [] }) => samples.map((sample) => Number(sample.timestampMs))))];
  times.sort((a, b) => a - b);
  const placeOf = new Map(times.map((time, at) => [time, at]));
  const all = new Map<string, Series>();
  const bounds: [string, string, Float64Array][] = [];
  for (const { labels = [], samples = [], exemplars = [] } of sent) {
    const values = new Float64Array(times.length).fill(Number.NaN);
    for (const { timestampMs, value = 0 } of samples) values[placeOf.get(Number(timestampMs)) ?? 0] = Number(value);
    const own = labels.filter(({ key }) => key !== BOUND);
    const key = JSON.stringify(own);
    const bound = labels.find(({ key }) => key === BOUND);
    if (bound) {
      bounds.push([key, valueText(bound.value), values]);
      continue;
    }
    const absent = by.filter((field) => !own.some(({ key }) => key === field));
    const whole: KeyValue[] = [...own, ...absent.map((key) => ({ key }))];
    // The API leaves out the labels that are nil. If that would be all, the first has the text "nil".
    const given = whole.filter(({ key }) => by.includes(key));
    const isNil = given.every(({ key, value }) => !value || (key === by[0] && value.stringValue === "nil"));
    all.set(key, {
      labels: whole.map(({ key, value }) => [key, labelText(value)]),
      terms: given.map(({ key, value = null }): Term => [key, "=", isNil ? null : value]),
      name: "",
      values,
      exemplars: exemplars.flatMap(({ labels = [], value = 0, timestampMs }) => {
        const trace = labels.find(({ key }) => key === "trace:id");
        return trace ? [{ ms: Number(timestampMs), value, trace: valueText(trace.value) }] : [];
      }),
    });
  }
  for (const [key, bound, values] of bounds) {
    const series = all.get(key);
    if (series) series[bound === "lower" ? "low" : "high"] = values;
  }
  const series = [...all.values()];
  name(series);
  const bucketOf = ({ labels }: Series) => Number(labels.find(([key]) => key === BUCKET)?.[1]);
  const areBuckets = series.length > 0 && series.every((one) => Number.isFinite(bucketOf(one)));
  if (areBuckets) series.sort((a, b) => bucketOf(a) - bucketOf(b));
  else series.sort((a, b) => mean(b.values) - mean(a.values));
  return {
    times,
    series,
    partial: status === "PARTIAL" ? message || "The result was truncated at the series limit." : "",
    warning: message,
    buckets: areBuckets ? series.map(bucketOf) : null,
  };
}

function labelText(value: AnyValue | undefined): string {
  return value ? valueText(value) : "nil";
}

/** Returns the labels of each series. Where values differ only in their type, they are written as in TraceQL. */
function distinctLabels(series: Series[]): [string, string][][] {
  const typed = series.map(({ labels, terms }) =>
    labels.map(([key, text]) => {
      const value = terms.find((term) => term[0] === key)?.[2] as AnyValue | null | undefined;
      const isWholeDouble = value?.doubleValue !== undefined && /^-?\d+$/.test(text);
      const literal = value ? valueText(value, true) + (isWholeDouble ? ".0" : "") : text;
      return { key, text, literal, id: JSON.stringify([key, text]) };
    }),
  );
  const literals = new Map(typed.flat().map(({ id, literal }) => [id, literal]));
  const ambiguous = new Set(typed.flat().flatMap(({ id, literal }) => (literals.get(id) === literal ? [] : id)));
  return typed.map((labels) => labels.map(({ key, text, literal, id }) => [key, ambiguous.has(id) ? literal : text]));
}

/** Names series by the labels that differ among them. */
function name(series: Series[]) {
  const all = distinctLabels(series);
  const values = new Map<string, Set<string>>();
  for (const labels of all) {
    for (const [key, value] of labels) values.set(key, (values.get(key) ?? new Set()).add(value));
  }
  const differ = (key: string) => (values.get(key)?.size ?? 0) > 1;
  for (const [at, one] of series.entries()) {
    const different = all[at].filter(([key]) => differ(key));
    const shown = different.length > 0 ? different : all[at];
    one.name = shown
      .map(([key, value]) => (key === "p" ? `p${Number((Number(value) * 100).toPrecision(12))}` : value || '""'))
      .join(" · ");
  }
}

export function withoutGaps(values: Float64Array): Float64Array {
  return values.filter((value) => !Number.isNaN(value));
}

export function mean(values: Float64Array): number {
  const all = withoutGaps(values);
  return all.length > 0 ? all.reduce((sum, value) => sum + value, 0) / all.length : 0;
}
