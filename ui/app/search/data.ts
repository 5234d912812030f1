// The questions of the search page. Each is SQL over `traceql()`: all matches count, not the
// newest twenty.

import { seconds } from "../ask/analysis.ts";
import { sql, sqlRows } from "../ask/api.ts";
import { rewrite, type Term } from "../ask/rewrite.ts";
import { name, text, time, within as times, tracesByRoot, weighted } from "../ask/sql.ts";
import type { Order } from "../parts/table.tsx";
import type { Range } from "../time.ts";
import { columnOf } from "./complete.ts";

/** Above this number of matches the plot has cells instead of points. */
export const POINTS_MAX = 20_000;

/** The end of a selection without an upper bound. It is longer than any span, and later than any time. */
export const LONGEST = 8e15;

/** Times in Unix milliseconds, durations in nanoseconds; the ends are not included. */
export interface Box {
  from: number;
  to: number;
  shortest: number;
  longest: number;
  /** Only spans with errors are selected. */
  isError?: boolean;
  /** The selected spans are those of an incident. */
  isIncident?: boolean;
}

const ERROR = ",error";
const INCIDENT = ",incident";

/** The value of `sel` that selects all matches. They are compared with similar traces that do not match. */
export const ALL_SELECTED = "all";

export function parseBox(value = ""): Box | null {
  const isError = value.includes(ERROR);
  const isIncident = value.includes(INCIDENT);
  const numbers = value.replace(ERROR, "").replace(INCIDENT, "").split(",").map(Number);
  if (numbers.length !== 4 || !numbers.every((number) => Number.isFinite(number) && number >= 0)) return null;
  const [from, to, shortest, longest] = numbers;
  return from < to && shortest < longest
    ? { from, to, shortest, longest, isError, ...(isIncident && { isIncident }) }
    : null;
}

/** The part of a selection that lies in the time of the search; null if there is none. */
export function within(box: Box | null, { from, to }: Range): Box | null {
  const part = box && { ...box, from: Math.max(box.from, Math.floor(from)), to: Math.min(box.to, Math.ceil(to)) };
  return part && part.from < part.to ? part : null;
}

export function printBox({ from, to, shortest, longest, isError, isIncident }: Box): string {
  return (
    [from, to, shortest, longest].map(Math.round).join(",") + (isError ? ERROR : "") + (isIncident ? INCIDENT : "")
  );
}

export function isInBox(box: Box, ms: number, nanos: number, isError: boolean): boolean {
  return ms >= box.from && ms < box.to && nanos >= box.shortest && nanos < box.longest && (isError || !box.isError);
}

export function inBox(box: Box): string {
  return `${box.isError ? "status = 'error' AND " : ""}start_time >= ${time(box.from)} AND start_time < ${time(box.to)}
    AND duration_nanos >= ${box.shortest} AND duration_nanos < ${box.longest}`;
}

/** The matches of a query as a table of SQL. Spans count that start in the range. */
export function matches(query: string, range: Range): string {
  return `(SELECT * FROM traceql(${text(query)}, ${times(range)}) WHERE start_time >= ${time(range.from)} AND start_time < ${time(range.to)})`;
}

/** The matches in a selection, or all if there is none, as the end of a statement. */
function selected(query: string, range: Range, box: Box | null): string {
  return matches(query, range) + (box ? ` WHERE ${inBox(box)}` : "");
}

export interface Points {
  length: number;
  /** Unix milliseconds. */
  start: Float64Array;
  /** Nanoseconds. */
  duration: Float64Array;
  isError: Uint8Array;
  /** The number of spans that each point stands for. */
  weight: Float64Array;
  trace: string[];
  span: string[];
}

/** A cell of the plot: `y` is a sixth of a power of two of the duration. */
export interface Cell {
  x: number;
  y: number;
  count: number;
  errors: number;
  /** The number of spans that the cell's matches stand for. */
  weight: number;
  trace: string;
}

export const CELL_STEPS = 6;

export interface Found {
  /** The stored matches, which the plot and the table show. */
  spans: number;
  traces: number;
  /** The number of matches before their blocks were downsampled. */
  estimate: number;
  /** All matches, if they are few enough. */
  points: Points | null;
  cells: Cell[];
  /** Width of a cell in milliseconds. */
  cellMs: number;
  /** The time of the plot. */
  plotted: Range;
}

/** The matches for the plot, which shows the time `shown`. Under `name`, the server tells how far it is. */
export async function find(
  query: string,
  range: Range,
  shown: Promise<Range>,
  signal: AbortSignal,
  name: string,
): Promise<Found> {
  const [points, plotted] = await Promise.all([readPoints(query, range, signal, name), shown]);
  if (points) {
    const traces = new Set(points.trace).size;
    const estimate = Math.round(points.weight.reduce((sum, weight) => sum + weight, 0));
    return { spans: points.length, traces, estimate, points, cells: [], cellMs: 0, plotted };
  }
  const cellMs = Math.max(1, Math.ceil((plotted.to - plotted.from) / 160));
  const [[sums], cells] = await Promise.all([
    sql(
      `SELECT count(weight) AS spans, count(DISTINCT trace_id) AS traces, ${weighted()} AS estimate FROM ${matches(query, range)}`,
      signal,
    ),
    sql(
      `SELECT date_bin(INTERVAL '${cellMs} milliseconds', start_time, ${time(plotted.from)}) AS x,
         CAST(floor(log2(greatest(duration_nanos, 1)) * ${CELL_STEPS}) AS INT) AS y, count(*) AS n,
         count(weight) FILTER (WHERE status = 'error') AS errors, sum(weight) AS weight, min(trace_id) AS example
       FROM ${matches(query, range)} WHERE duration_nanos IS NOT NULL GROUP BY 1, 2`,
      signal,
    ),
  ]);
  const all = cells.map(({ x, y, n, errors, weight, example }) => ({
    x: Number(x),
    y: Number(y),
    count: Number(n),
    errors: Number(errors),
    weight: Number(weight),
    trace: String(example),
  }));
  const [spans, traces, estimate] = [sums.spans, sums.traces, sums.estimate].map(Number);
  return { spans, traces, estimate, points: null, cells: all, cellMs, plotted };
}

/** All matches, or null if there are too many. */
async function readPoints(query: string, range: Range, signal: AbortSignal, name: string): Promise<Points | null> {
  const points: Points = {
    length: 0,
    start: new Float64Array(POINTS_MAX + 1),
    duration: new Float64Array(POINTS_MAX + 1),
    isError: new Uint8Array(POINTS_MAX + 1),
    weight: new Float64Array(POINTS_MAX + 1),
    trace: [],
    span: [],
  };
  const statement = `SELECT start_time, duration_nanos, status, trace_id, span_id, weight FROM ${matches(query, range)} LIMIT ${POINTS_MAX + 1}`;
  await sqlRows(
    statement,
    (table) => {
      const [start, duration, status, trace, span, weight] = table.names.map((_, at) => table.getChildAt(at));
      for (let row = 0; row < table.numRows; row++) {
        const at = points.length++;
        points.start[at] = Number(start.at(row));
        points.duration[at] = Number(duration.at(row) ?? 0);
        points.isError[at] = status.at(row) === "error" ? 1 : 0;
        points.trace.push(String(trace.at(row)));
        points.span.push(String(span.at(row)));
        points.weight[at] = Number(weight.at(row));
      }
    },
    signal,
    name,
  );
  return points.length > POINTS_MAX ? null : points;
}

/** A column of the result, by its name in SQL or as `span.key` or `resource.key`. */
const FIXED = ["start_time", "duration_nanos", "resource.service.name", "name", "status", "status_message", "trace_id"];

/** The order of a table that the reader has not sorted. */
export const SLOWEST_FIRST = "-duration_nanos";

async function expression(column: string): Promise<string> {
  return FIXED.includes(column) ? name(column) : columnOf(column);
}

/** The statement for the table: also what the reader copies. */
export async function rowsStatement(
  query: string,
  range: Range,
  box: Box | null,
  columns: string[],
  order: Order,
  limit: number,
): Promise<string> {
  const all = [...new Set([...FIXED, ...columns, order.column])];
  const list = await Promise.all(all.map(async (column) => `${await expression(column)} AS ${name(column)}`));
  const direction = order.isDescending ? "DESC" : "ASC";
  return `SELECT ${list.join(", ")}, span_id FROM ${selected(query, range, box)}
ORDER BY ${name(order.column)} ${direction} NULLS LAST, span_id LIMIT ${limit}`;
}

export async function tracesStatement(
  query: string,
  range: Range,
  box: Box | null,
  order: Order,
  limit: number,
): Promise<string> {
  // Without bounds of its own, `traces` would read all stored spans. A long trace may begin well before the range.
  const [row] = await sql(`SELECT min(trace_start_time) AS earliest FROM ${selected(query, range, box)}`);
  const from = typeof row?.earliest === "number" ? row.earliest - 1 : range.from;
  const columns = "trace_id, root_service_name, root_name, start_time, duration_nanos, span_count, error_count";
  const direction = order.isDescending ? "DESC" : "ASC";
  return `SELECT ${columns} FROM ${tracesByRoot({ from, to: range.to })}
WHERE trace_id IN (SELECT trace_id FROM ${selected(query, range, box)})
ORDER BY ${name(order.column)} ${direction} NULLS LAST, trace_id LIMIT ${limit}`;
}

/** The conditions for the spans of a selection, at any time. */
export function termsOf({ isError, shortest, longest }: Box): Term[] {
  const terms: (Term | false)[] = [
    Boolean(isError) && ["status", "=", "error"],
    shortest > 0 && ["duration", ">=", shortest],
    longest < LONGEST / 2 && ["duration", "<", longest],
  ];
  return terms.filter((term) => term !== false);
}

/** The search for the matches in a selection, at any time. */
export async function narrowed(query: string, box: Box | null, signal?: AbortSignal): Promise<string> {
  return box ? (await rewrite(query, { where: termsOf(box) }, signal)).query : query;
}

/**
 * The parameters of `/api/differences` besides `q`: a selection against the other matches of `query`, or all matches against similar traces.
 * In the second case, `during` (`from,to` in Unix milliseconds) moves the matches at other times to the baseline.
 */
export function comparisonOf(query: string, range: Range, box: Box | null, during = ""): Record<string, string> {
  if (!box) {
    const part = within(parseBox(`${during},0,${LONGEST}`), range);
    return { ...seconds(range), ...(part && seconds(part, "selected_")) };
  }
  const isPart = box.from > range.from + 1000 || box.to < range.to - 1000;
  return { against: query, ...seconds(range), ...(isPart && seconds(box, "selected_")) };
}
