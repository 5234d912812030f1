// The questions of the first page: how many requests services answer and how fast, what changed, and
// where the time goes. A request is a span that enters a service: a root, or a call from another service.

import { problemText, type Row, sql } from "../ask/api.ts";
import { text, time, within } from "../ask/sql.ts";
import { areSlower, type Change, changes, failing, type Operation, type Requests } from "../stats/change.ts";
import type { Range } from "../time.ts";
import { isVague } from "./names.ts";

/** Points of each line. */
export const BINS = 60;
/** Parts in which changes are looked for. */
const PARTS = 24;
/** Operations with most time; the others are too rare or too quick to matter. */
const OPERATIONS = 300;
const LISTED = 8;

export interface Service {
  name: string;
  calls: number;
  errors: number;
  p50: number;
  p95: number;
  p99: number;
  /** Per bin. */
  callsOverTime: number[];
  errorsOverTime: number[];
  p95OverTime: number[];
}

function entries({ from, to }: Range): string {
  return `spans WHERE is_entry AND start_time >= ${time(from)} AND start_time < ${time(to)}`;
}

/** The number of the part of the range in which a span starts. */
function part(range: Range, parts: number): string {
  const ms = Math.max(1, Math.ceil((range.to - range.from) / parts));
  return `date_bin(INTERVAL '${ms} milliseconds', start_time, ${time(range.from)})`;
}

function partOf(range: Range, parts: number, start: unknown): number {
  const ms = Math.max(1, Math.ceil((range.to - range.from) / parts));
  return Math.min(parts - 1, Math.max(0, Math.round((Number(start) - range.from) / ms)));
}

const quantile = (share: number) => `approx_percentile_cont(duration_nanos, ${share})`;
const ERRORS = "count(*) FILTER (WHERE status = 'error') AS errors";
const SERVICE = `coalesce("resource.service.name", '') AS service`;

const SKETCH = "percentile_sketch(duration_nanos)";

/** The columns `p50`, `p95` and `p99` of a sketch. */
function percentiles(sketch: string): string {
  return [50, 95, 99].map((percent) => `sketch_percentile(${sketch}, ${percent / 100}) AS p${percent}`).join(", ");
}

/** Requests, errors and durations by service, for the reader to copy. */
export function totalsStatement(range: Range): string {
  return `SELECT ${SERVICE}, count(*) AS calls, ${ERRORS},
  ${percentiles(SKETCH)} FROM ${entries(range)} GROUP BY 1`;
}

/** Returns the services. Under `name`, the server can be asked for the cost of the statement while it runs. */
async function services(range: Range, signal: AbortSignal, name?: string): Promise<Service[]> {
  // The spans are read once: the row of a service, which has no bin, is added up from its bins.
  const rows = await sql(
    `SELECT service, bin, sum(calls) AS calls, sum(errors) AS errors, ${percentiles("percentile_sketch(sketch)")}
FROM (SELECT ${SERVICE}, ${part(range, BINS)} AS bin, count(*) AS calls, ${ERRORS}, ${SKETCH} AS sketch FROM ${entries(range)} GROUP BY 1, 2)
GROUP BY service, ROLLUP (bin)`,
    signal,
    name,
  );
  const totals = rows.filter(({ bin }) => bin === null);
  const zeros = () => new Array<number>(BINS).fill(0);
  const all = totals.map(
    (row): Service => ({
      name: String(row.service),
      calls: Number(row.calls),
      errors: Number(row.errors),
      p50: Number(row.p50 ?? 0),
      p95: Number(row.p95 ?? 0),
      p99: Number(row.p99 ?? 0),
      callsOverTime: zeros(),
      errorsOverTime: zeros(),
      p95OverTime: zeros(),
    }),
  );
  const byName = new Map(all.map((service) => [service.name, service]));
  for (const row of rows) {
    const service = byName.get(String(row.service));
    const at = partOf(range, BINS, row.bin);
    if (!service || row.bin === null) continue;
    service.callsOverTime[at] += Number(row.calls);
    service.errorsOverTime[at] += Number(row.errors);
    service.p95OverTime[at] = Number(row.p95 ?? 0);
  }
  return all.sort((a, b) => b.calls * b.p50 - a.calls * a.p50);
}

/** The answers of the first page, as far as they are there. */
export interface Overview {
  services?: Service[];
  /** The time range of the services. */
  within?: Range;
  /** The part of the asked range that has requests, if this is only a small part. Then only this part is shown. */
  part?: Range | null;
  /** If there are no services, the end of the latest span in Unix milliseconds, or null if there is none at all. */
  latest?: number | null;
  problem?: string;
  changes?: Explained[];
  changesProblem?: string;
  /** The share that each service has of all critical paths. */
  paths?: Map<string, number>;
  slow?: SlowTrace[];
  /** Error messages by service, the most frequent first. */
  failed?: Row[];
}

/** If requests fill less than this part of the time, the page shows that part alone. */
const SPARSE = 1 / 3;
/** If requests fill less than this part of the time, changes are looked for again, in that part alone. */
const FULL = 0.9;

/**
 * Asks for all that the first page shows, and passes on each answer when it comes. All questions are asked at the
 * start, so that the server also works while the browser draws. They are sent in this order, four at a time. Under
 * `name`, the server can be asked for the cost of the first statement while it runs.
 */
export async function askAll(asked: Range, signal: AbortSignal, name: string, show: (part: Overview) => void) {
  // Without these answers, their parts of the page stay empty.
  const ignore = () => {};
  const asking = services(asked, signal, name);
  const early = changed(asked, signal);
  early.catch(ignore);
  critical(asked, signal).then((paths) => show({ paths }), ignore);
  slowest(asked, signal).then((slow) => show({ slow }), ignore);
  errors(asked, signal).then((failed) => show({ failed }), ignore);
  const all = await asking;
  if (all.length === 0) {
    show({ services: all, latest: await latest(signal), problem: "" });
    return;
  }
  // A new server has seen some minutes of the hour: changes are looked for there, and lines show them.
  const busy = filled(all, asked);
  const share = (busy.to - busy.from) / (asked.to - asked.from);
  const isSparse = share < SPARSE;
  const within = isSparse ? busy : asked;
  const near = isSparse ? services(busy, signal) : all;
  (share < FULL ? changed(busy, signal) : early).then(
    (changes) => show({ changes, changesProblem: "" }),
    (error) => show({ changesProblem: problemText(error) }),
  );
  show({ services: await near, within, part: isSparse ? busy : null, latest: undefined, problem: "" });
}

/** The part of the range that has requests: of an hour, a new server may have seen some minutes. */
function filled(services: Service[], range: Range): Range {
  const hasCalls = (bin: number) => services.some(({ callsOverTime }) => callsOverTime[bin] > 0);
  const bins = Array.from({ length: BINS }, (_, bin) => bin).filter(hasCalls);
  const ms = Math.ceil((range.to - range.from) / BINS);
  if (bins.length === 0) return range;
  return {
    from: range.from + bins[0] * ms,
    to: Math.min(range.to, range.from + (bins[bins.length - 1] + 1) * ms),
  };
}

/**
 * Returns services whose errors rise although no single operation has enough calls to show it. If no error rises
 * anywhere else, looks at all services together. The changes have no operation name.
 */
function failingServices(operations: Operation[], found: Change[]): Change[] {
  const together = (service: string, all: Operation[]): Operation => {
    const sums = (of: (operation: Operation) => number[]) =>
      all[0].calls.map((_, part) => all.reduce((sum, operation) => sum + of(operation)[part], 0));
    const [calls, errors] = [sums(({ calls }) => calls), sums(({ errors }) => errors)];
    return { service, name: "", calls, errors, p95: [], time: [] };
  };
  const known = found.filter(({ kind }) => kind === "errors");
  const names = [...new Set(operations.map(({ service }) => service))];
  const rest = names.filter((name) => !known.some(({ service }) => service === name));
  const more = rest.flatMap(
    (name) =>
      failing(
        together(
          name,
          operations.filter(({ service }) => service === name),
        ),
      ) ?? [],
  );
  if (known.length + more.length > 0 || operations.length === 0) return more;
  return [failing(together("", operations)) ?? []].flat();
}

/** Takes slower operations and failing ones in turns, so that neither kind hides the other. */
function inTurns(changes: Change[]): Change[] {
  const [slower, errors] = (["slower", "errors"] as const).map((kind) => changes.filter((one) => one.kind === kind));
  const pairs = Array.from({ length: Math.max(slower.length, errors.length) }, (_, at) => [slower[at], errors[at]]);
  return pairs.flat().filter((change) => change !== undefined);
}

/** Exact figures of a change, and what its search selects. */
export interface Explained extends Change {
  /** Unix milliseconds. */
  since: number;
  /** The search selects requests that take at least this long, in nanoseconds. 0 for errors. */
  slowFrom: number;
  slowest: number;
  /** The 95th percentile, or the number of errors, in each part of the time range. */
  line: number[];
}

async function changed(range: Range, signal: AbortSignal): Promise<Explained[]> {
  const rows = await sql(
    `WITH parts AS (SELECT ${SERVICE}, name, ${part(range, PARTS)} AS part, count(*) AS calls, ${ERRORS}, ${quantile(0.95)} AS p95,
       sum(duration_nanos) AS time FROM ${entries(range)} GROUP BY 1, 2, 3),
     sums AS (SELECT *, sum(time) OVER (PARTITION BY service, name) AS total FROM parts),
     ranks AS (SELECT *, dense_rank() OVER (ORDER BY total DESC, service, name) AS place FROM sums)
     SELECT service, name, part, calls, errors, p95, time FROM ranks WHERE place <= ${OPERATIONS}`,
    signal,
  );
  const operations = new Map<string, Operation>();
  for (const row of rows) {
    const [service, name] = [String(row.service), String(row.name)];
    const key = JSON.stringify([service, name]);
    const zeros = () => new Array<number>(PARTS).fill(0);
    const operation = operations.get(key) ?? {
      service,
      name,
      calls: zeros(),
      errors: zeros(),
      p95: zeros(),
      time: zeros(),
    };
    operations.set(key, operation);
    const at = partOf(range, PARTS, row.part);
    operation.calls[at] += Number(row.calls);
    operation.errors[at] += Number(row.errors);
    operation.p95[at] = Number(row.p95 ?? 0);
    operation.time[at] += Number(row.time ?? 0);
  }
  const all = [...operations.values()];
  const ofOperations = changes(all);
  const found = inTurns([...ofOperations, ...failingServices(all, ofOperations)]);
  return explained(found.slice(0, CHANGES_MAX), operations, range, signal);
}

/** The most changes that are examined. If there are more, they probably have a common cause. */
const CHANGES_MAX = 12;

/**
 * Adds exact figures of the time before and after each change, with one statement for all. Leaves out operations that
 * are not slower for sure.
 */
async function explained(
  found: Change[],
  operations: Map<string, Operation>,
  range: Range,
  signal: AbortSignal,
): Promise<Explained[]> {
  const sinceOf = ({ cut }: Change) => range.from + cut * Math.ceil((range.to - range.from) / PARTS);
  // An empty name stands for spans without one. Named services can be looked up without reading all spans.
  const conditionOf = ({ service, name }: Change) =>
    `${service ? `"resource.service.name"` : `coalesce("resource.service.name", '')`} = ${text(service)} AND name = ${text(name)}`;
  const slower = found.filter(({ kind }) => kind === "slower");
  const byChange = (wanted: (change: Change) => string) =>
    `CASE ${slower.map((change) => `WHEN ${conditionOf(change)} THEN ${wanted(change)}`).join(" ")} END`;
  // Requests are slow if they take longer than the middle between the usual p95 before and after.
  const limitOf = ({ before, after }: Change) => String(Math.round(Math.sqrt(before * after)));
  const rows =
    slower.length === 0
      ? []
      : await sql(
          `SELECT ${SERVICE}, name, ${byChange((change) => `start_time >= ${time(sinceOf(change))}`)} AS later,
             ${quantile(0.95)} AS p95, ${quantile(0.99)} AS p99, max(duration_nanos) AS slowest, count(*) AS calls,
             count(*) FILTER (WHERE duration_nanos > ${byChange(limitOf)}) AS slow
           FROM ${entries(range)} AND (${slower.map((change) => `(${conditionOf(change)})`).join(" OR ")}) GROUP BY 1, 2, 3`,
          signal,
        );
  const requests = (row: Row): Requests => ({
    calls: Number(row.calls),
    slow: Number(row.slow),
    p95: Number(row.p95 ?? 0),
  });
  return found.flatMap((change) => {
    const since = sinceOf(change);
    const ofErrors = (change: Change): Explained => {
      return { ...change, since: sinceOf(change), slowFrom: 0, slowest: 0, line: lineOf(change, operations) };
    };
    if (change.kind === "errors") return [ofErrors(change)];
    const own = rows.filter(({ service, name }) => service === change.service && name === change.name);
    const [earlier, later] = ["false", "true"].map((side) => own.find((row) => String(row.later) === side));
    const operation = operations.get(JSON.stringify([change.service, change.name]));
    if (!earlier || !later || !areSlower(requests(earlier), requests(later))) {
      // Errors were not looked for, as the operation seemed to be slower.
      const errors = operation && failing(operation);
      return errors ? [ofErrors(errors)] : [];
    }
    const [before, after] = [earlier, later].map((row) => Number(row.p95 ?? 0));
    return [
      {
        ...change,
        before,
        after,
        since,
        // If some requests were slow before too, the p99 lies among them. Then select from the middle on.
        slowFrom: Math.floor(Math.min(Number(earlier.p99 ?? 0), Math.sqrt(before * after))),
        slowest: Number(later.slowest ?? 0),
        line: operation?.p95 ?? [],
      },
    ];
  });
}

/** The errors of an operation, a service, or of all, in each part. */
function lineOf({ service, name }: Change, operations: Map<string, Operation>): number[] {
  const own = [...operations.values()].filter(
    (operation) => (!service || operation.service === service) && (!name || operation.name === name),
  );
  return Array.from({ length: PARTS }, (_, part) => own.reduce((sum, { errors }) => sum + errors[part], 0));
}

/** Returns the share that each service has of all critical paths. */
async function critical(range: Range, signal: AbortSignal): Promise<Map<string, number>> {
  const rows = await sql(
    `SELECT ${SERVICE}, sum(critical_path_nanos) AS nanos FROM critical_path(NULL, ${within(range)}) GROUP BY 1`,
    signal,
  );
  const all = rows.reduce((sum, row) => sum + Number(row.nanos), 0);
  return new Map(rows.map((row) => [String(row.service), Number(row.nanos) / Math.max(1, all)]));
}

export interface SlowTrace {
  id: string;
  /** Unix milliseconds. */
  start: number;
  nanos: number;
  service: string;
  name: string;
}

async function slowest({ from, to }: Range, signal: AbortSignal): Promise<SlowTrace[]> {
  const rows = await sql(
    `SELECT trace_id, root_service_name, root_name, start_time, duration_nanos FROM traces
     WHERE start_time >= ${time(from)} AND start_time < ${time(to)} ORDER BY duration_nanos DESC LIMIT ${LISTED}`,
    signal,
  );
  const traces = rows.map((row): SlowTrace => {
    return {
      id: String(row.trace_id),
      start: Number(row.start_time),
      nanos: Number(row.duration_nanos),
      service: String(row.root_service_name ?? ""),
      name: String(row.root_name ?? ""),
    };
  });
  const vague = traces.filter(({ name }) => isVague(name));
  if (vague.length === 0) return traces;
  // Name such a trace after the first request in it whose name says something.
  const within = await sql(
    `SELECT trace_id, ${SERVICE}, name FROM spans WHERE trace_id IN (${vague.map(({ id }) => text(id)).join(", ")})
       AND is_entry AND parent_span_id IS NOT NULL ORDER BY start_time LIMIT 1000`,
    signal,
  );
  for (const trace of vague) {
    const first = within.find((row) => row.trace_id === trace.id && !isVague(String(row.name)));
    if (first) Object.assign(trace, { service: String(first.service), name: String(first.name) });
  }
  return traces;
}

function errors({ from, to }: Range, signal: AbortSignal): Promise<Row[]> {
  return sql(
    `SELECT ${SERVICE}, coalesce(status_message, '') AS message, count(*) AS spans FROM spans
     WHERE status = 'error' AND start_time >= ${time(from)} AND start_time < ${time(to)}
     GROUP BY 1, 2 ORDER BY 3 DESC LIMIT ${LISTED}`,
    signal,
  );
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
