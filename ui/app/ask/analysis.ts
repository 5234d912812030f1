// The server's analysis: incidents, differences between traces, and advice on empty answers.

import type { Range } from "../time.ts";
import { json } from "./api.ts";

export interface Operation {
  service: string;
  /** Empty if the whole service is meant. */
  operation: string;
}

/** A value that is more frequent in the selected traces than in others. */
export interface Difference {
  /** `common`: the traces have it in common. `failure`: it says how they fail. */
  group: "common" | "failure";
  key: string;
  value: string;
  service: string | null;
  /** Shares of traces. */
  selected: number;
  others: number;
  /** The value as a condition of TraceQL. */
  condition: string;
  /** Attributes that say the same. */
  same: { key: string; value: string }[];
  /** True if the selected spans were compared with other spans of the same traces. */
  within_traces?: boolean;
}

export interface Origin extends Operation {
  type?: "operation" | "service" | "version" | "pod" | "node" | "zone" | "database" | "host" | "queue";
  name?: string;
}

export interface Release {
  service: string;
  version: string;
  previous: string;
  /** Unix seconds. */
  time: number;
}

/** During a rolling upgrade, an older querier omits the optional fields or leaves them empty. */
export interface Incident {
  id: string;
  origin: Origin;
  kind: "errors" | "latency" | "repeated_calls" | "waiting" | "missing_calls" | "traffic" | "exceptions";
  /** Unix seconds. `end` is null while the incident goes on. */
  start: number;
  end: number | null;
  summary: string;
  unit: "share" | "seconds" | "calls" | "per_second";
  before: number;
  after: number;
  /** The part of the origin's calls that the fault hits. */
  share: number;
  affected: Operation[];
  /** Every service that shows the fault or is affected by it. */
  services?: string[];
  evidence: Difference[];
  failure: Difference[];
  traces: string[];
  /** TraceQL for the affected spans at the origin. */
  query: string;
  /** User requests during the incident. */
  impact?: { failed: number; slowed: number; requests: number };
  /** The incident's own measure, in `unit`. Times are in seconds, and null marks a step without data. */
  series?: { start: number; step: number; values: (number | null)[] };
  /** A release shortly before the incident. */
  release?: Release | null;
}

export interface Changes {
  /** The most important first. */
  incidents: Incident[];
  /** Incidents elsewhere that affect the requested service. */
  related?: Incident[];
  /** Changes without impact on requests. */
  harmless?: Incident[];
  releases?: Release[];
  /** True if a query limit truncated the baseline. */
  partial_history?: boolean;
  /** The number of further incidents, which the server has left out. */
  omitted: number;
  sampled: boolean;
  /** Earlier traces are thinned, and were left out. Unix seconds. */
  thinned_until?: number;
}

export interface Differences {
  /** Numbers of traces. */
  selected: number;
  others: number;
  sampled: boolean;
  differences: Difference[];
  omitted: number;
  /** Earlier traces are thinned, and were left out. Unix seconds. */
  thinned_until?: number;
}

export interface Advice {
  text: string;
  query: string | null;
  /** A time that has spans, in Unix seconds. */
  start: number | null;
  end: number | null;
}

/** Returns a range as the parameters `start` and `end`, whose names begin with `prefix`. */
export function seconds({ from, to }: Range, prefix = ""): Record<string, string> {
  return { [`${prefix}start`]: String(Math.floor(from / 1000)), [`${prefix}end`]: String(Math.ceil(to / 1000)) };
}

/** The conditions that select the requests of services. Null means that no condition is needed. */
export interface Requests {
  sql: string;
  /** TraceQL, for the spans whose parent is not of their service. */
  entries: string | null;
  /** An approximation in TraceQL, which rollups can answer. */
  rollups: string | null;
}

export function requestsIn(range: Range, signal: AbortSignal, service?: string): Promise<Requests> {
  return json(`/api/requests?${new URLSearchParams({ ...seconds(range), ...(service && { service }) })}`, signal);
}

export function changes(range: Range, signal: AbortSignal, service?: string): Promise<Changes> {
  return json(`/api/changes?${new URLSearchParams({ ...seconds(range), ...(service && { service }) })}`, signal);
}

export function differences(parameters: Record<string, string>, signal: AbortSignal): Promise<Differences> {
  return json(`/api/differences?${new URLSearchParams(parameters)}`, signal);
}

export function advice(q: string, range: Range, signal: AbortSignal): Promise<{ advice: Advice[]; complete: boolean }> {
  return json(`/api/advice?${new URLSearchParams({ q, ...seconds(range) })}`, signal);
}
