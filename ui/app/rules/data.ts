// Rules and their alerts as the server lists them, in the form of Prometheus, and the links that lead on from them.

import { servicesIn } from "../ask/traceql.ts";
import { isMetrics } from "../parts/goto.tsx";
import { go, type Page, type Place, parse, print } from "../url.ts";

/** An alert may fire for weeks. Its query is opened for at most this time. */
const SHOWN_MAX_MS = 6 * 3_600_000;
/** The same for an incident. It stays below the default `max_search_duration`. */
const INCIDENT_MAX_MS = 6 * 86_400_000;

/** The chart of an alert begins at least this many windows before it fired. */
const WINDOWS_BEFORE = 6;

export interface Alert {
  labels: Record<string, string>;
  annotations: Record<string, string>;
  state: "pending" | "firing";
  /** RFC 3339. */
  activeAt: string;
  firedAt?: string;
  value: string;
  /** The value with which it fired. */
  firedValue?: string;
  /** The address of the query with the value that fired. */
  generatorURL?: string;
}

/** Durations are seconds. */
export interface Rule {
  type: "alerting" | "recording";
  name: string;
  query: string;
  language: "traceql" | "sql" | "changes";
  window: number;
  labels?: Record<string, string>;
  health: "ok" | "err" | "unknown";
  lastError?: string;
  warnings?: string[];
  /** The number of alerts beyond the limit of the rule. */
  alertsOmitted?: number;
  lastEvaluation: string;
  state?: "inactive" | "pending" | "firing";
  duration?: number;
  keepFiringFor?: number;
  alerts?: Alert[];
}

export interface Group {
  name: string;
  file: string;
  interval: number;
  rules: Rule[];
}

export interface Listing {
  groups: Group[];
  /** The window of an evaluation ends this many seconds before it. */
  queryOffset?: number;
  /** Files that cannot be read. Their earlier rules stay in force. */
  errors?: { file: string; error: string }[];
}

/** Returns when an alert began to fire, or to be pending, in Unix milliseconds. */
export function stateSince({ firedAt, activeAt }: Alert): number {
  return Date.parse(firedAt ?? activeAt);
}

/** The services that the labels of an alert name. */
function labelledServices({ labels }: Alert): string[] {
  return Object.keys(labels).flatMap((key) => (/^(resource)?_?service(_name)?$/.test(key) ? [labels[key]] : []));
}

/** The service of an alert: that of its labels, or else the only one that its query names. */
export function serviceOf(alert: Alert, { query }: Rule): string | undefined {
  const named = servicesIn(query);
  return labelledServices(alert)[0] ?? (named.length === 1 ? named[0] : undefined);
}

/**
 * The link to the query of a rule, over its latest window. For an alert it begins a window before the alert did,
 * so that the reader sees the time before as well.
 */
export function queryLink(here: Place, rule: Rule, offset: number, now: number, alert?: Alert, fired?: number): string {
  // The server's chart ends with the alert's value. The link stays on this server, whatever `ruler.external_url` is.
  const chart = /^[^?#]*(\/ui\/metrics\?.*)$/.exec(alert?.generatorURL ?? "");
  if (chart) {
    const { params } = parse(new URL(chart[1], location.origin));
    return print(go(here, "metrics", { ...params, ...(fired && atFiring(params, fired - offset * 1000, rule)) }));
  }
  const since = Math.min(now, alert ? Date.parse(alert.activeAt) : now);
  // A statement is often written for one length of the window, and divides by it.
  const start = (rule.language === "sql" ? now : Math.max(since, now - SHOWN_MAX_MS)) - (rule.window + offset) * 1000;
  const times = { from: String(start), to: String(now - offset * 1000) };
  const open = (page: Page, q?: string) => print(go(here, page, q ? { q, ...times } : times));
  if (rule.language === "changes") {
    // An incident is detected against the time before it, so a long one needs a proportional baseline.
    const baseline = Math.max(rule.window * 1000, (now - since) / 2);
    const from = Math.max(Math.round(since - baseline), now - INCIDENT_MAX_MS) - offset * 1000;
    return print(go(here, "home", { ...times, from: String(from) }));
  }
  if (rule.language === "sql") return open("sql", rule.query);
  return open(isMetrics(rule.query) ? "metrics" : "search", rule.query);
}

/** The server's chart ends with the latest evaluation. Returns the parameters that mark the one that fired instead. */
function atFiring({ from, to }: Record<string, string>, fired: number, { window }: Rule): Record<string, string> {
  if (!(fired < Number(to))) return {};
  return {
    alert: String(fired),
    from: String(Math.min(Number(from), fired - WINDOWS_BEFORE * window * 1000)),
    to: String(Math.min(Number(to), fired + SHOWN_MAX_MS)),
  };
}

/**
 * Firing alerts with the times at which they fired. Incidents name a cause, so they come first, and then the newest. With
 * `service`, only those whose labels or query name it.
 */
export function firing(groups: Group[], service?: string): [Alert, Rule, number][] {
  const isWanted = (alert: Alert, { query }: Rule) => {
    const labelled = labelledServices(alert);
    return service === undefined || (labelled.length > 0 ? labelled : servicesIn(query)).includes(service);
  };
  const rank = ({ language }: Rule) => (language === "changes" ? 0 : 1);
  return groups
    .flatMap(({ rules }) =>
      rules.flatMap((rule) =>
        (rule.alerts ?? []).map((alert): [Alert, Rule, number] => [alert, rule, stateSince(alert)]),
      ),
    )
    .filter(([alert, rule]) => alert.state === "firing" && isWanted(alert, rule))
    .sort(([, one, oneFired], [, other, otherFired]) => rank(one) - rank(other) || otherFired - oneFired);
}
