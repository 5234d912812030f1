// Derives queries from queries. The server does it on the syntax tree, so the page never edits their text.

import { go, type Place } from "../url.ts";
import { json } from "./api.ts";
import type { AnyValue } from "./otlp.ts";

type Operator = "=" | "!=" | "<" | ">=";

/** A field with a typed value, or a condition in TraceQL. Null is `nil`, and durations are nanoseconds. */
export type Term = [field: string, operator: Operator, value: string | number | boolean | null | AnyValue] | string;

export interface Changes {
  /** The conditions that the spans must also meet. */
  where?: Term[];
  /** The conditions for other spans of the same traces, which become the result. */
  related?: Term[];
  /** A metrics function to append. */
  function?: string;
  /** A threshold for a metrics query that has none. */
  above?: number;
}

export interface Outline {
  /** The labels that are fields of spans. */
  by: string[];
  isDuration: boolean;
  /** Whether the sum of the series means anything. */
  isAdditive: boolean;
  thresholds: number[];
  withoutThresholds: string;
  /** Only with `above`. */
  withThreshold: string | null;
}

export interface Rewritten {
  /** The search for the spans of the query, with all changes. */
  query: string;
  metrics: Outline | null;
  /** Set if the search ends with an error or a least duration. `baseline` is the search without it. */
  symptom: { baseline: string; shortestNanos: number | null } | null;
}

export function rewrite(q: string, changes: Changes, signal?: AbortSignal): Promise<Rewritten> {
  const texts = Object.entries(changes).map(([key, it]) => [key, typeof it === "string" ? it : JSON.stringify(it)]);
  return json(`/api/traceql/rewrite?${new URLSearchParams([["q", q], ...texts])}`, signal);
}

/** The page with the spans of `q` that meet `terms`. Search resolves it when it opens, so a link costs no request. */
export function searchWith(from: Place, q: string, terms: Term[], params: Record<string, string> = {}): Place {
  return go(from, "search", { q, where: JSON.stringify(terms), ...params });
}
