// The statements of the view Models.

import { ERROR_RATIO, percentile, text, time, weighted } from "../ask/sql.ts";
import type { Order } from "../parts/table.tsx";
import type { Range } from "../time.ts";
import { IS_UNPRICED } from "./usage.ts";

/** Pairs of model and service in the table. */
export const GROUPS_MAX = 1000;
/** Calls in the list of one pair. */
export const LISTED_MAX = 200;

/** A failed call has no response, and so not the dated name that responses have. */
const MODEL = "coalesce(request_model, '')";
const SERVICE = `coalesce("resource.service.name", '')`;

/** The columns by which the server can order a list of calls. */
const ORDERS = ["start_time", "duration_nanos", "status", "input_tokens", "cached_tokens", "output_tokens", "cost"];

function callsIn({ from, to }: Range): string {
  return `FROM llm_calls WHERE start_time >= ${time(from)} AND start_time < ${time(to)}`;
}

/** A row for each model and service, the busiest first. */
export function groupsStatement(range: Range): string {
  const tokens = (column: string) => `round(sum(${column} * weight)) AS ${column}`;
  return `SELECT ${MODEL} AS model, ${SERVICE} AS service,
  ${weighted()} AS calls, ${weighted("status = 'error'")} AS errors,
  ${percentile("duration_nanos", 0.5)} AS p50_nanos,
  ${percentile("duration_nanos", 0.95)} AS p95_nanos,
  ${["input_tokens", "cached_tokens", "output_tokens"].map(tokens).join(", ")},
  sum(cost * weight) AS cost, ${weighted("lacks_counts")} AS uncounted, ${weighted(IS_UNPRICED)} AS unpriced
${callsIn(range)}
GROUP BY 1, 2 ORDER BY 3 DESC, 1, 2`;
}

const SUMMED = ["calls", "input_tokens", "cached_tokens", "output_tokens", "cost", "uncounted", "unpriced"];

/** The busiest rows of {@link groupsStatement}. Each also has the sums of all rows, in columns that begin with `all_`. */
export function listedGroupsStatement(range: Range): string {
  const sums = SUMMED.map((column) => `sum(${column}) OVER () AS all_${column}`);
  return `SELECT *, ${ERROR_RATIO}, ${sums.join(", ")} FROM (${groupsStatement(range)})
ORDER BY calls DESC, model, service LIMIT ${GROUPS_MAX + 1}`;
}

/** Returns the order of a list of calls. The address may have that of another table; then the newest come first. */
export function orderOf(order: Order): Order {
  return ORDERS.includes(order.column) ? order : { column: "start_time", isDescending: true };
}

export interface Chosen {
  model: string;
  service: string;
  isFailed: boolean;
}

/** The calls of one model by one service. */
export function callsStatement(range: Range, { model, service, isFailed }: Chosen, order: Order): string {
  const { column, isDescending } = orderOf(order);
  return `SELECT trace_id, span_id, start_time, root_name, duration_nanos, status,
  input_tokens, cached_tokens, output_tokens, cost
${callsIn(range)}
  AND ${MODEL} = ${text(model)} AND ${SERVICE} = ${text(service)}${isFailed ? " AND status = 'error'" : ""}
ORDER BY ${column} ${isDescending ? "DESC" : "ASC"} NULLS LAST`;
}

/** One of the newest calls, at any time. A scan reads the newest traces first, and ends with the first row. */
export const LATEST = "SELECT start_time FROM llm_calls LIMIT 1";
