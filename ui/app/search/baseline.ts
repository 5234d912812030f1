// The matches with which a selection is compared.

import { type Row, sql } from "../ask/api.ts";
import { rewrite } from "../ask/rewrite.ts";
import { quote } from "../ask/traceql.ts";
import type { Range } from "../time.ts";
import { type Box, inBox, matches } from "./data.ts";

/** A selection of more operations is no single kind of request. */
const OPERATIONS_MAX = 20;

/**
 * Returns the search for the matches that have the operations of the selected spans. Against other kinds of requests,
 * everything that these operations always do would seem special. Returns `query` if that leaves nothing to compare.
 */
export async function baselineOf(query: string, range: Range, box: Box, signal: AbortSignal): Promise<string> {
  const rows = await sql(
    `SELECT * FROM (
       SELECT *, count(*) OVER () AS operations FROM (
         SELECT "resource.service.name" AS service, name, count(*) AS spans, count(*) FILTER (WHERE ${inBox(box)}) AS selected
         FROM ${matches(query, range)} GROUP BY 1, 2))
     WHERE selected > 0 LIMIT ${OPERATIONS_MAX + 1}`,
    signal,
  );
  const condition = sameOperations(rows);
  return condition ? (await rewrite(query, { where: [condition] }, signal)).query : query;
}

/** Returns the condition for the selected operations, or nothing if all matches are the better baseline. */
export function sameOperations(rows: Row[]): string | undefined {
  if (rows.length > OPERATIONS_MAX || rows.length === Number(rows[0]?.operations)) return undefined;
  const selectedIn = (some: Row[]) => some.reduce((sum, { selected }) => sum + Number(selected), 0);
  const comparable = rows.filter(({ spans, selected }) => Number(spans) > Number(selected));
  if (2 * selectedIn(comparable) <= selectedIn(rows)) return undefined;
  const conditions = rows.map(({ service, name }) =>
    [service && `resource.service.name = ${quote(String(service))}`, `name = ${quote(String(name ?? ""))}`]
      .filter(Boolean)
      .join(" && "),
  );
  return `(${conditions.join(") || (")})`;
}
