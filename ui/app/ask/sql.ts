// Text, names and times in SQL. Everything that goes into a statement passes through here.

import type { Range } from "../time.ts";

/** A text constant. */
export function text(value: string): string {
  return `'${value.replaceAll("'", "''")}'`;
}

/** The name of a column, such as `"resource.service.name"`. */
export function name(value: string): string {
  return `"${value.replaceAll('"', '""')}"`;
}

/** A time constant from Unix milliseconds. */
export function time(ms: number): string {
  return `TIMESTAMP '${new Date(ms).toISOString()}'`;
}

/** The arguments after the query of a table function. */
export function within({ from, to }: Range): string {
  return `${time(from)}, ${time(to)}`;
}

/**
 * The rows of `traces` that begin in a range. Their start and duration are those of the root span, as on the page of a
 * trace: clock skew stretches the whole trace, but not a span. Without a root span, they are those of the whole trace.
 */
export function tracesByRoot({ from, to }: Range): string {
  return `(SELECT trace_id, root_service_name, root_name, coalesce(root_start_time, start_time) AS start_time,
    coalesce(root_duration_nanos, duration_nanos) AS duration_nanos, span_count, error_count, weight
  FROM traces WHERE start_time >= ${time(from)} AND start_time < ${time(to)})`;
}

/** The number of spans or traces that the rows stand for. In downsampled blocks, one row stands for several. */
export function weighted(condition?: string): string {
  return `round(coalesce(sum(weight)${condition ? ` FILTER (WHERE ${condition})` : ""}, 0))::BIGINT`;
}

/** The column `error_ratio`, for rows that have `calls` and `errors`. */
export const ERROR_RATIO = "errors::DOUBLE / calls AS error_ratio";

/** The sketch of a column, from which `sketch_percentile` reads weighted percentiles. */
export function sketchOf(column: string): string {
  return `percentile_sketch(${column}, weight)`;
}

/** A weighted percentile of a column, within 0.5 %. */
export function percentile(column: string, share: number): string {
  return `sketch_percentile(${sketchOf(column)}, ${share})`;
}
