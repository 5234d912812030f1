// The questions of the first page. Their cost does not grow with the number of spans: no statement reads more than
// about `READ_MAX` spans. Beyond that, rollups answer the table and the charts, and the lists read a part of the time.

import { type Changes, changes, type Incident, type Requests, requestsIn } from "../ask/analysis.ts";
import { numbersOf, problemText, type QueryName, queryName, type Row, sql } from "../ask/api.ts";
import { name as column, ERROR_RATIO, sketchOf, text, time, weighted } from "../ask/sql.ts";
import { FALLBACKS, oneOf, quote } from "../ask/traceql.ts";
import { filledPart, latestPart, MINUTE_MS, overlap, series, type Volume, volume } from "../ask/volume.ts";
import { ARRIVAL_MS, type Range, stepOf, wholeSteps } from "../time.ts";
import { critical, errors, type Failures, type SlowTrace, slowest } from "./lists.ts";

/** The most points of a line. */
export const POINTS = 60;
/** Up to this number, the spans of the time range are read one by one. */
const READ_MAX = 3_000_000;

const SERVICE = `"resource.service.name"`;

/** The name of the group of requests that lack the attribute. The empty string is a value like any other. */
export const UNSET = "\0";

export interface Totals {
  name: string;
  calls: number;
  errors: number;
  perSecond: number;
  errorRatio: number;
  /** Nanoseconds. */
  p50: number;
  p95: number;
  p99: number;
  /** Only for a version or a pod: the time of its requests, which is also that of their rate. */
  seen?: Range;
}

export type Rates = Pick<Totals, "perSecond" | "errorRatio">;

export type Step = Pick<Totals, "calls" | "errors" | "perSecond" | "errorRatio" | "p95">;

export interface Service extends Totals {
  /** Undefined in a step without requests. */
  steps: (Step | undefined)[];
}

/** Returns the line of a figure. In a step without requests, the rate and the errors are 0, and other figures are NaN. */
export function lineOf(steps: (Partial<Totals> | undefined)[], key: keyof Rates | "errors" | "p95"): number[] {
  return steps.map((step) => step?.[key] ?? (key === "perSecond" || key === "errors" ? 0 : Number.NaN));
}

/** Returns the rates of several services together, from their figures for the same time. */
export function together(parts: Step[]): Rates {
  const sum = (key: keyof Step) => parts.reduce((total, part) => total + part[key], 0);
  return { perSecond: sum("perSecond"), errorRatio: sum("errors") / sum("calls") };
}

/** Returns the rates of all services together in each step. */
export function overallSteps(services: Service[]): (Rates | undefined)[] {
  const overallAt = (at: number) => {
    const busy = services.flatMap(({ steps }) => steps[at] ?? []);
    return busy.length > 0 ? together(busy) : undefined;
  };
  return services[0]?.steps.map((_, at) => overallAt(at)) ?? [];
}

/** How the requests are counted. */
export interface Plan {
  requests: Requests;
  /** The time of the totals. */
  range: Range;
  /** The time from the first to the last span, if it is known. */
  filled?: Range;
  /** When the plan was made, so that a later export has the same rates as the table. */
  now: number;
  /** The whole steps of the lines. */
  grid: Range;
  stepMs: number;
  /** If false, the figures come from rollups, whose percentiles are less exact. */
  isExact: boolean;
  /** Without a scope, all requests are grouped by service. */
  scope?: Scope;
}

/** Groups the requests of one service. */
export interface Scope {
  service: string;
  /** `name`, or an attribute such as `span.http.route` or `http.route`. */
  by: string;
  /** Keeps only these groups. */
  values?: string[];
}

/** A relative range moves in whole minutes, so that a reload and all overview pages show the same figures. */
export function overviewRange(asked: Range, to: string | undefined): Range {
  return to ? asked : wholeSteps(asked, MINUTE_MS);
}

/** The pause after which an overview is loaded again. A range with an end stays as it is. */
export function refreshMs(to: string | undefined): number {
  return to ? 0 : 30_000;
}

/** The fields by which rollups can group, with their SQL columns. */
export const ROLLUP_COLUMNS = new Map([
  ["resource.service.name", SERVICE],
  ["name", "name"],
]);

/** The grouping key of a plan, its `stored` column if it has one, and the conditions to append in SQL (`where`) and in TraceQL (`filter`). */
function grouping({ scope }: Plan) {
  const by = scope?.by ?? "resource.service.name";
  const attributes = [by, FALLBACKS.get(by) ?? []].flat().map((name) => `attr(${text(name)})`);
  const stored = ROLLUP_COLUMNS.get(by);
  const key = `coalesce(${stored ? `${stored}, ''` : attributes.join(", ")})`;
  if (!scope) return { by, stored, key, alias: "service", where: "", filter: "" };
  const { service, values } = scope;
  const groups = values?.map((value) => (value === UNSET ? `${key} IS NULL` : `${key} = ${text(value)}`));
  const where = ` AND ${SERVICE} = ${text(service)}${groups ? ` AND (${groups.join(" OR ")})` : ""}`;
  const filter = `resource.service.name = ${quote(service)}${values ? ` && ${by} =~ ${oneOf(values)}` : ""}`;
  return { by, stored, key, alias: "label", where, filter };
}

export interface Table extends Plan {
  services: Service[];
  /** The time at which the spans end, if the range goes on for more than a minute without any. */
  silentFrom?: number;
}

export function planOf(shown: Range, spans: number, requests: Requests, now: number, points = POINTS): Plan {
  const isExact = spans <= READ_MAX;
  // Rollups answer only for whole minutes.
  const range = isExact ? shown : wholeSteps(shown, MINUTE_MS);
  const stepMs = Math.max(stepOf(range, points) * 1000, isExact ? 0 : MINUTE_MS);
  const { from, to } = wholeSteps(range, stepMs);
  // Unlike a metrics query, SQL also returns the step that is still filling. It would look like a drop.
  const arrived = now - ARRIVAL_MS;
  const grid = { from, to: Math.min(to, Math.max(from + stepMs, arrived - (arrived % stepMs))) };
  return { requests, range, now, grid, stepMs, isExact };
}

/** The divisor of a plan's rates: the seconds of its range that have spans. */
export function secondsOf({ range, filled = range, now }: Plan): number {
  const { from, to } = overlap(range, filled);
  // A whole minute may still be running. Any other end is that of a span, even if this browser's clock is behind it.
  const isRunning = to % MINUTE_MS === 0 && from < now && now < to;
  return Math.max(1, ((isRunning ? now : to) - from) / 1000);
}

/** Adds the time that has spans to a plan. */
export async function withFilled(plan: Plan, counted: Volume, signal: AbortSignal): Promise<Plan> {
  return { ...plan, filled: await filledPart(counted, plan.range, READ_MAX / 2, signal) };
}

/** The first and the last step of an incident. */
export function markedOf({ grid, stepMs }: Plan, { start, end }: Incident): [number, number] {
  const step = (seconds: number) => Math.max(0, Math.floor((seconds * 1000 - grid.from) / stepMs));
  return [step(start), step(end ?? grid.to / 1000)];
}

/** Adds `per_second` and `error_ratio`. The outer SELECT does not affect whether `counts` reads rollups. */
function withRates(counts: string, seconds: number, hasLifetime = false): string {
  const rate = `calls::DOUBLE / ${seconds}`;
  return `SELECT *, ${hasLifetime ? `coalesce(lifetime_rate, ${rate})` : rate} AS per_second, ${ERROR_RATIO}\nFROM (${counts}) counted`;
}

/** Requests, errors and percentiles by service, or by the groups of a scope. */
export function servicesStatement(plan: Plan): string {
  if (!plan.isExact) return withRates(fromRollups(plan, false), secondsOf(plan));
  const { key, alias, where } = grouping(plan);
  const lifetime = plan.scope && FALLBACKS.has(plan.scope.by) ? LIFETIME : "";
  const counts = `SELECT ${key} AS ${alias}, ${COUNTS}, ${percentiles(SKETCH)}${lifetime}\nFROM ${entries(plan)}${where} GROUP BY 1`;
  return withRates(counts, secondsOf(plan), lifetime !== "");
}

/** {@link servicesStatement} for the reader to copy: it names its grouping column, and has whole nanoseconds. */
export function exportStatement(plan: Plan): string {
  const { by, alias } = grouping(plan);
  // An attribute without a scope can have the name of another column.
  const heading = /^(calls|errors|per_second|error_ratio|p\d+_nanos)$/.test(by) ? `.${by}` : by;
  const columns = [
    plan.scope ? `${alias} AS ${column(heading)}` : alias,
    "calls, errors",
    ...[50, 95, 99].map((share) => `round(p${share}_nanos)::BIGINT AS p${share}_nanos`),
    ...(plan.isExact && FALLBACKS.has(by) ? ["first_seen, last_seen"] : []),
    "per_second, error_ratio",
  ];
  return `SELECT ${columns.join(", ")}\nFROM (${servicesStatement(plan)}) totals ORDER BY calls DESC`;
}

const SKETCH = sketchOf("duration_nanos");
const COUNTS = `${weighted()} AS calls, ${weighted("status = 'error'")} AS errors`;

const LIVED = "date_part('epoch', max(start_time)) - date_part('epoch', min(start_time))";
/** A version or a pod lives for only a part of the time. Its first request starts that time, and a burst has no rate. */
const LIFETIME = `, min(start_time) AS first_seen, max(start_time) AS last_seen,
  CASE WHEN ${LIVED} >= 5 THEN (sum(weight) - avg(weight)) / (${LIVED}) END AS lifetime_rate`;

function percentiles(sketch: string): string {
  return [50, 95, 99].map((share) => `sketch_percentile(${sketch}, ${share / 100}) AS p${share}_nanos`).join(", ");
}

function entries({ range: { from, to }, requests }: Plan): string {
  return `spans WHERE ${requests.sql} AND start_time >= ${time(from)} AND start_time < ${time(to)}`;
}

/** The search for the requests of a service that meet `condition`. */
export function requestsQuery({ isExact, requests }: Plan, service: string, condition: string): string {
  const kinds = isExact ? requests.entries : requests.rollups;
  const spans = `{ ${condition}${kinds ? ` && (${kinds})` : ""} }`;
  return isExact ? `{ resource.service.name = ${quote(service)} } !> ${spans}` : spans;
}

/** Reads the spans once: the row of a service is added up from its steps, and has these as lists. */
function fromSpans(plan: Plan): string {
  const { grid, stepMs } = plan;
  const { stored, key, alias, where } = grouping(plan);
  const step = `INTERVAL '${stepMs} milliseconds'`;
  const steps = `SELECT ${stored ?? key} AS ${stored ? "grouped" : alias}, ${COUNTS}, date_bin(${step}, start_time, ${time(grid.from)}) AS step_start, ${SKETCH} AS sketch
    FROM ${entries(plan)}${where} GROUP BY 1, 4`;
  // A missing name and an empty one are one group. Replacing nulls is slow, so it is done for each step and not for each span.
  const merged = `SELECT coalesce(CAST(grouped AS VARCHAR), '') AS ${alias}, sum(calls)::BIGINT AS calls, sum(errors)::BIGINT AS errors, step_start, percentile_sketch(sketch) AS sketch
  FROM (${steps}) GROUP BY 1, 4`;
  return `SELECT ${alias}, sum(calls) AS calls, sum(errors) AS errors, ${percentiles("percentile_sketch(sketch)")},
  array_agg(step_start) AS step_starts, array_agg(calls) AS step_calls, array_agg(errors) AS step_errors,
  array_agg(sketch_percentile(sketch, 0.95)) AS step_p95_nanos
FROM (${stored ? merged : steps})
GROUP BY ${alias}`;
}

function fromRollups(plan: Plan, perStep: boolean): string {
  const { range, grid, stepMs } = plan;
  const { by, key, alias, filter } = grouping(plan);
  const kinds = plan.requests.rollups ?? "";
  const requests = `{ ${kinds && filter ? `(${kinds}) && ${filter}` : kinds || filter} }`;
  const table = (query: string) => (perStep ? series(query, grid, stepMs) : series(query, range));
  const keys = `${key} AS ${alias}${perStep ? ", time" : ""}`;
  const shares = perStep ? [95] : [50, 95, 99];
  const quantiles = `quantile_over_time(duration, ${shares.map((share) => share / 100).join(", ")})`;
  return `SELECT * FROM (
  SELECT ${keys}, sum(value) AS calls, sum(CASE WHEN status = 'error' THEN value ELSE 0 END) AS errors
  FROM ${table(`${requests} | count_over_time() by (${by}, status)`)}
  WHERE value > 0 GROUP BY ALL
) counts LEFT JOIN (
  SELECT ${keys}, ${shares.map((share) => `max(CASE WHEN p = ${share / 100} THEN value END) * 1e9 AS p${share}_nanos`).join(", ")}
  FROM ${table(`${requests} | ${quantiles} by (${by})`)}
  GROUP BY ALL
) durations USING (${alias}${perStep ? ", time" : ""})`;
}

/** The statements for the table. The first has the totals. Rollups need a second, with a row for the step that ends at each `time`. */
export function statements(plan: Plan): string[] {
  if (plan.isExact) return [withRates(fromSpans(plan), secondsOf(plan))];
  return [servicesStatement(plan), fromRollups(plan, true)];
}

/** Reads a row of {@link servicesStatement}. */
export function totalsOf(row: Row): Totals {
  return {
    name: String(row.service ?? row.label ?? UNSET),
    calls: Number(row.calls),
    errors: Number(row.errors),
    perSecond: Number(row.per_second),
    errorRatio: Number(row.error_ratio),
    p50: Number(row.p50_nanos),
    p95: Number(row.p95_nanos ?? Number.NaN),
    p99: Number(row.p99_nanos),
    seen: row.first_seen ? { from: Number(row.first_seen), to: Number(row.last_seen) } : undefined,
  };
}

/** The totals and time series of each service, or of each group in the plan's scope. */
export async function services(plan: Plan, signal: AbortSignal, name?: QueryName): Promise<Service[]> {
  const asked = statements(plan).map((statement, at) => sql(statement, signal, at === 0 ? name : undefined));
  return servicesOf(plan, (await Promise.all(asked)).flat());
}

/** Reads the rows of {@link statements}. */
export function servicesOf({ grid, stepMs, isExact }: Plan, rows: Row[]): Service[] {
  const length = (grid.to - grid.from) / stepMs;
  const addStep = ({ steps }: Service, start: number, own: Pick<Step, "calls" | "errors" | "p95">) => {
    const { calls, errors, p95 } = own;
    const at = Math.round((start - grid.from) / stepMs);
    if (at < 0 || at >= length) return;
    steps[at] = { calls, errors, p95, perSecond: calls / (stepMs / 1000), errorRatio: errors / calls };
  };
  const serviceOf = (row: Row) => {
    const service: Service = { ...totalsOf(row), steps: Array.from({ length }) };
    if (!isExact) return service;
    const [calls, errors, p95] = [row.step_calls, row.step_errors, row.step_p95_nanos].map(numbersOf);
    for (const [at, start] of numbersOf(row.step_starts).entries()) {
      addStep(service, start, { calls: calls[at], errors: errors[at], p95: p95[at] });
    }
    return service;
  };
  const all = rows.filter(({ time }) => !time).map(serviceOf);
  const byName = new Map(all.map((service) => [service.name, service]));
  for (const row of rows.filter(({ time }) => time)) {
    const step = totalsOf(row);
    const service = byName.get(step.name);
    if (service) addStep(service, Number(row.time) - stepMs, step);
  }
  return all.sort((a, b) => b.calls * b.p50 - a.calls * a.p50 || a.name.localeCompare(b.name));
}

/** Drops the steps without requests at both ends. A zoom ends at whole minutes, and their rest would look like a drop. */
export function trimmed(table: Table): Table {
  const { services, grid, stepMs } = table;
  const overall = overallSteps(services);
  const first = overall.findIndex(Boolean);
  const end = overall.findLastIndex(Boolean) + 1;
  if (end - first < 2) return table;
  const cut = (service: Service) => ({ ...service, steps: service.steps.slice(first, end) });
  const from = grid.from + first * stepMs;
  return { ...table, services: services.map(cut), grid: { from, to: grid.from + end * stepMs } };
}

/** Counts the spans and chooses the plan, for all services or for one. `part` is an interval that is small enough to scan. */
export async function planFor(asked: Range, isWhole: boolean, signal: AbortSignal, service?: string) {
  const minutes = wholeSteps(asked, MINUTE_MS);
  const [counted, requests] = await Promise.all([volume(asked, signal), requestsIn(minutes, signal, service)]);
  const plan = planOf(isWhole ? asked : counted.shown, counted.spans, requests, Date.now());
  const end = counted.steps.at(-1)?.to ?? asked.to;
  const silentFrom = end + MINUTE_MS < Math.min(asked.to, Date.now()) ? end : undefined;
  return { counted, plan, part: latestPart(counted, READ_MAX), silentFrom };
}

/** The answers of the first page, as far as they are there. */
export interface Overview {
  /** The time range that was asked for. */
  asked: Range;
  /** Under this name, the server can be asked for the cost of the table. */
  name: QueryName;
  table: Table;
  /** If there are no services, the end of the latest span in Unix milliseconds, or null if there is none at all. */
  latest?: number | null;
  changes?: Changes;
  changesProblem?: string;
  /** The time of `paths`, `slow` and `failed`, if it is only a part of the table's time. */
  part?: Range;
  /** The share that each service has of all critical paths. */
  paths?: Map<string, number>;
  slow?: SlowTrace[];
  failed?: Failures;
  /** A sentence for each of these three that failed to load. */
  missing: string[];
}

/**
 * Asks for all that the first page shows. Once the table is there, it passes on each further answer when it comes. With
 * `isWhole`, the page does not zoom to the minutes that have spans.
 */
export async function askAll(
  asked: Range,
  isWhole: boolean,
  signal: AbortSignal,
  show: (part: Overview) => void,
): Promise<Overview> {
  const name = queryName();
  let known: Omit<Overview, "table"> & { table?: Table } = { asked, name, missing: [] };
  const add = (part: Partial<Overview>) => {
    known = { ...known, ...part };
    if (known.table) show({ ...known, table: known.table });
  };
  const planning = planFor(asked, isWhole, signal);
  const others = [
    changes(asked, signal).then(
      (changes) => add({ changes }),
      (error) => add({ changesProblem: problemText(error) }),
    ),
  ];
  const { counted, plan, part, silentFrom } = await planning;
  if (counted.spans > 0) {
    const miss = (what: string) => (error: unknown) =>
      add({ missing: [...known.missing, `Failed to load ${what}: ${problemText(error)}`] });
    others.push(
      critical(part, signal).then((paths) => add({ paths }), miss("the critical paths")),
      slowest(part, signal).then((slow) => add({ slow }), miss("the slowest traces")),
      errors(part, signal).then((failed) => add({ failed }), miss("the errors")),
    );
  }
  // The statement needs the divisor of its rates.
  const measured = await withFilled(plan, counted, signal);
  const rows = counted.spans > 0 ? await services(measured, signal, name) : [];
  const whole = { ...measured, services: rows, silentFrom };
  const table = isWhole || counted.shown === asked ? whole : trimmed(whole);
  const newest = table.services.length === 0 ? await latest(signal) : undefined;
  add({ table, part: plan.isExact ? undefined : part, latest: newest });
  await Promise.all(others);
  return { ...known, table };
}

/** The trace that came first; undefined if there is none. */
export async function firstTrace(signal: AbortSignal): Promise<string | undefined> {
  const [row] = await sql("SELECT trace_id FROM traces ORDER BY start_time LIMIT 1", signal);
  return row && String(row.trace_id);
}

/** The latest span is first looked for this long before the end of the blocks. */
const LATEST_MS = 600_000;

/** The end of the latest span in Unix milliseconds; null if there is none at all. */
async function latest(signal: AbortSignal): Promise<number | null> {
  // The times of blocks cost little, and say where to look. Without a bound, all stored spans would be read.
  const [block] = await sql("SELECT max(end_time) AS latest FROM system.blocks", signal);
  const bounds =
    typeof block?.latest === "number" ? [`WHERE start_time >= ${time(block.latest - LATEST_MS)}`, ""] : [""];
  for (const bound of bounds) {
    const [row] = await sql(`SELECT max(coalesce(end_time, start_time)) AS latest FROM spans ${bound}`, signal);
    if (typeof row?.latest === "number") return row.latest;
  }
  return null;
}
