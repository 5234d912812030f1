// An incident in words, and the search that explains it.

import type { Difference, Incident, Origin } from "../ask/analysis.ts";
import { quote } from "../ask/traceql.ts";
import { ALL_SELECTED, LONGEST } from "../search/data.ts";
import { clock, count, duration, percent, period, type Range, range } from "../time.ts";
import { go, type Place } from "../url.ts";
import { number, rate } from "./names.ts";

const KINDS: Record<Incident["kind"], string> = {
  errors: "Errors",
  latency: "Latency excluding other services",
  repeated_calls: "Repeated calls",
  waiting: "Wait time",
  missing_calls: "Missing calls",
  exceptions: "Logged exceptions",
  traffic: "Traffic",
};

const UNITS: Record<Incident["unit"], (value: number) => string> = {
  share: percent,
  seconds: (seconds) => duration(seconds * 1e9),
  calls: number,
  per_second: rate,
};

/** Returns true if the origin is infrastructure. Its `service` then only shows the symptom. */
export function isShared({ type = "service" }: Origin): boolean {
  return ["node", "zone", "database", "host"].includes(type);
}

/** The title and subtitle of an origin. */
export function originText(origin: Origin): [string, string] {
  const { service, operation, type, name } = origin;
  if (isShared(origin)) return [`${type} ${name}`, ""];
  return [
    service || "(no service)",
    name && type !== "service" && type !== "operation" ? `${type} ${name}` : operation,
  ];
}

/** If the origin is a part of a service, says what the figures cover. A latency is that of the slow calls alone. */
function extentOf({ origin: { type = "service", name }, kind }: Incident): string {
  if (!["pod", "version", "node", "zone"].includes(type)) return "";
  return kind === "latency" ? `${type} ${name}` : `all ${type}s`;
}

/** Names the spans that an incident's figures measure. */
export function measuredText(incident: Incident): string {
  const { origin } = incident;
  const extent = extentOf(incident);
  return extent ? [origin.service, extent].filter(Boolean).join(", ") : originText(origin).join(" ");
}

/** The server's query for time that is lost between a caller and the origin. */
const SLOW_PARENT = /^\{ duration >= \w+ \} > /;

/** The name of what an incident measures. The origin's own spans can look healthy if only its callers see the fault. */
function measureName({ kind, unit, origin, query }: Incident): string {
  if (kind === "waiting" && unit === "share") return "Unprocessed messages";
  if (kind === "errors" && !isShared(origin) && !query.includes(`service.name = ${quote(origin.service)}`))
    return "Errors in callers";
  const isRemote = origin.type === "database" || origin.type === "host" || SLOW_PARENT.test(query);
  return kind === "latency" && isRemote ? "Latency in callers" : KINDS[kind];
}

/** Such as `Errors: 17 % (was 1 %)`. */
export function figuresText(incident: Incident): string {
  const { kind, unit, before, after } = incident;
  const show = UNITS[unit];
  const name = [measureName(incident), extentOf(incident)].filter(Boolean).join(", ");
  const now = kind === "traffic" && after === 0 ? "No spans" : `${name}: ${show(after)}`;
  return `${now} (was ${show(before)})`;
}

/** Such as `Of 9,000 user requests, 12 failed and 340 slowed down`. Empty if no impact is known. */
export function impactText({ impact, kind, unit }: Incident): string {
  if (!impact) return "";
  const isUnprocessed = impact.slowed === 0 && (kind === "traffic" || (kind === "waiting" && unit === "share"));
  const words = { failed: isUnprocessed ? "have unprocessed messages" : "failed", slowed: "slowed down" };
  const hit = (["failed", "slowed"] as const)
    .filter((key) => impact[key] > 0)
    .map((key) => `${count(Math.round(impact[key]))} ${words[key]}`);
  return hit.length > 0 ? `Of ${count(Math.round(impact.requests))} user requests, ${hit.join(" and ")}` : "";
}

export interface Measure {
  name: string;
  /** NaN for a step without data. */
  values: number[];
  grid: Range;
  /** The first and last step of the incident. */
  marked: [number, number];
  kind: "errors" | "slower";
  show: (value: number) => string;
}

/** The incident's own measure over time. The service's overall figures can move in the opposite direction. */
export function measureOf(incident: Incident): Measure | undefined {
  if (!incident.series?.values.some((value) => value !== null)) return undefined;
  const { start, step, values } = incident.series;
  const end = start + step * values.length;
  return {
    name: measureName(incident),
    values: values.map((value) => value ?? Number.NaN),
    grid: { from: start * 1000, to: end * 1000 },
    marked: [Math.floor((incident.start - start) / step), Math.ceil(((incident.end ?? end) - start) / step) - 1],
    kind: toneOf(incident),
    show: UNITS[incident.unit],
  };
}

/** Returns whether an incident goes on, and its time. After `silentFrom` there are no spans that could tell. `until` ends a past range. */
export function stateOf(
  { start, end, kind }: Incident,
  silentFrom: number | undefined,
  utc: boolean,
  until?: number,
): string[] {
  const from = start * 1000;
  if (end !== null) return ["ended", period({ from, to: end * 1000 }, utc)];
  if (silentFrom === undefined || kind === "traffic")
    return [until ? `ongoing at ${clock(until, utc)}` : "ongoing", `since ${clock(from, utc)}`];
  return ["unresolved", `since ${clock(from, utc)}, no data after ${clock(silentFrom, utc)}`];
}

/** The class that colours an incident. */
export function toneOf({ kind }: Incident): "errors" | "slower" {
  return kind === "errors" ? "errors" : "slower";
}

/** Such as `service.version = 1.5.0`. The value of a range of numbers has its own operator. */
export function differenceText({ key, value }: Pick<Difference, "key" | "value">): string {
  return `${key.replace(/^(span|resource|event)\./, "")} ${/^[<>]= /.test(value) ? "" : "= "}${value || '""'}`;
}

/** The minimum healthy time that "Why?" shows before an incident. */
const BASELINE_MS = 15 * 60_000;

/** The search that compares an incident's spans with the healthy ones before and during it. */
export function whyOf(place: Place, { id, kind, query, start, end }: Incident): Place {
  const [from, to] = [start * 1000, end === null ? LONGEST : end * 1000];
  const earliest = Math.max(0, from - BASELINE_MS);
  const isShort = range(place.params, Date.now()).from > earliest;
  const search = (params: Record<string, string>) =>
    go(place, "search", { ...params, ...(isShort && { from: String(earliest) }) });
  // Missing spans cannot be compared. Their rate over the full range shows the change.
  if (kind === "traffic") return search({ q: query, as: "series", by: "name" });
  // As spans, one loop of calls would fill the table.
  const as = kind === "repeated_calls" ? "traces" : "";
  return search({ q: query, why: "1", sel: ALL_SELECTED, during: `${from},${to}`, as, incident: id });
}
