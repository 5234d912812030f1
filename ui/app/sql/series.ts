// The rows of a statement as the lines or bars of a chart.

import type { PlotLine } from "../parts/timeplot.tsx";
import { count } from "../time.ts";
import type { Kind, Result } from "./result.ts";

export const ROWS_MAX = 200_000;
const LINES_MAX = 100;
/** Names of numbers that identify something, and measure nothing. */
const KEY_NAME = /(^|[._])(code|status|id|port|version)$/i;
/** Among irregular times, such as those of single spans, a step is this many median distances. */
const IRREGULAR_STEP = 4;

/** Columns by their number. */
export interface Axes {
  x: number;
  y: number;
}

function columnsOfKind(kinds: Kind[], wanted: Kind): number[] {
  return kinds.flatMap((kind, at) => (kind === wanted ? [at] : []));
}

/** The number of different combinations of values in these columns. */
function distinct(result: Result, columns: number[]): number {
  const exact = (row: number, column: number) => {
    const value = result.value(row, column);
    return typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER ? result.text(row, column) : value;
  };
  const keyOf = (row: number) => JSON.stringify(columns.map((column) => exact(row, column)));
  return new Set(Array.from({ length: Math.min(result.length, ROWS_MAX) }, (_, row) => keyOf(row))).size;
}

/** Returns the numeric columns that the rows are grouped by. Their name says so, or rows differ only in them. */
function numericKeys(result: Result): number[] {
  const rows = Math.min(result.length, ROWS_MAX);
  const numbers = columnsOfKind(result.kinds, "number");
  if (numbers.length < 2) return [];
  const named = numbers.filter((column) => KEY_NAME.test(result.names[column])).slice(0, numbers.length - 1);
  const others = numbers.filter((column) => !named.includes(column));
  const known = [...result.kinds.keys()].filter((column) => !others.includes(column));
  const areKeys = (columns: number[]) => distinct(result, [...known, ...columns]) === rows;
  if (known.length === 0 || others.length < 2 || areKeys([])) return named;
  // A measure can be unique by chance, but a key has fewer values. Several keys usually precede the measures.
  const candidates = [...others.map((column) => [column]), ...others.slice(2).map((_, at) => others.slice(0, at + 2))]
    .map((columns) => ({ columns, values: distinct(result, columns) }))
    .filter(({ values }) => values < rows)
    .sort((a, b) => a.values - b.values);
  return [...named, ...(candidates.find(({ columns }) => areKeys(columns))?.columns ?? [])];
}

const roles = new WeakMap<Result, Kind[]>();

/** Returns the kinds of the columns as a chart sees them: a number such as a status code is a text. */
export function rolesOf(result: Result): Kind[] {
  const known = roles.get(result);
  if (known) return known;
  const keys = numericKeys(result);
  const found = result.kinds.map((kind, at) => (keys.includes(at) ? "text" : kind));
  roles.set(result, found);
  return found;
}

/** The columns that name the lines or bars of the values in column `y`. */
export function labelColumns(result: Result, y: number): number[] {
  return columnsOfKind(rolesOf(result), "text").filter((column) => column !== y);
}

/** Infers the step of ascending times. That of bins is their least distance. */
export function stepAmong(times: number[]): number {
  const distances = times
    .slice(1)
    .map((time, at) => time - times[at])
    .sort((a, b) => a - b);
  const [least = 1] = distances;
  const median = distances[(distances.length - 1) >> 1];
  const areBins = median === least || times.every((time) => time % 1000 === 0);
  return areBins ? least : IRREGULAR_STEP * (median ?? least);
}

export function labelOf(result: Result, row: number, columns: number[]): string {
  return columns.map((column) => (result.text(row, column) ?? "(null)") || '""').join(" · ");
}

export function cutNote(result: Result, most: number): string {
  return result.length > most ? `The chart shows the first ${count(most)} of ${count(result.length)} rows.` : "";
}

/** Ids are different in nearly each row, and name no lines. */
function namesLines(result: Result, rows: number, column: number): boolean {
  const names = new Set(Array.from({ length: rows }, (_, row) => result.value(row, column)));
  return names.size <= Math.max(LINES_MAX, rows / 2);
}

/** The values by line and time. `hidden` counts the rows that lie behind a larger one with the same line and time. */
function grouped(result: Result, rows: number, { x, y }: Axes, labels: number[]) {
  const lines = new Map<string, Map<number, number>>();
  const times = new Set<number>();
  let hidden = 0;
  for (let row = 0; row < rows; row++) {
    const time = result.value(row, x);
    const value = result.value(row, y);
    if (time !== null) times.add(Number(time));
    if (time === null || value === null) continue;
    const name = labels.length > 0 ? labelOf(result, row, labels) : result.names[y];
    const line = lines.get(name) ?? new Map<number, number>();
    lines.set(name, line);
    const other = line.get(Number(time));
    if (other !== undefined) hidden++;
    line.set(Number(time), Math.max(Number(value), other ?? Number.NEGATIVE_INFINITY));
  }
  return { lines, times, hidden };
}

/** A line for each combination of labels. */
export function linesOf(result: Result, axes: Axes): { times: number[]; lines: PlotLine[]; note: string } {
  const rows = Math.min(result.length, ROWS_MAX);
  const labels = labelColumns(result, axes.y).filter((column) => namesLines(result, rows, column));
  const found = grouped(result, rows, axes, labels);
  const size = (line: Map<number, number>) =>
    [...line.values()].reduce((sum, value) => sum + Math.abs(value), 0) / line.size;
  const drawn = [...found.lines]
    .map(([name, line]) => ({ name, line, size: size(line) }))
    .sort((a, b) => b.size - a.size)
    .slice(0, LINES_MAX);
  const times = [...found.times].sort((a, b) => a - b);
  const lines = drawn.map(({ name, line }) => ({
    name,
    values: Float64Array.from(times, (time) => line.get(time) ?? Number.NaN),
  }));
  const notes = [
    cutNote(result, ROWS_MAX),
    found.lines.size > LINES_MAX && `The largest ${LINES_MAX} of ${count(found.lines.size)} lines are drawn.`,
    found.hidden > 0 && "Where several rows of a line have the same time, only the largest is drawn.",
  ];
  return { times, lines, note: notes.filter(Boolean).join(" ") };
}
