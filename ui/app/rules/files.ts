// Rule files for metrics and SQL. Those for searches and incidents are in `parts/rule.ts`.

import { rewrite } from "../ask/rewrite.ts";
import { name } from "../ask/sql.ts";
import { file, scalar } from "../parts/rule.ts";

/** Without a threshold, every series would be an alert all the time. So a query that has none gets `largest`. */
export async function metricsRule(query: string, largest: number): Promise<string> {
  const { metrics } = await rewrite(query, { above: Number(largest.toPrecision(3)) });
  const hasThreshold = metrics?.thresholds.length !== 0;
  const expr = hasThreshold ? query : (metrics.withThreshold ?? query);
  const comment = `One alert per series.${hasThreshold ? "" : " The threshold is the maximum in the chart."}`;
  return file("Series", comment, [`expr: ${scalar(expr)}`, "window: 5m", "for: 2m"]);
}

/** A rule needs the column `value`. If `columns` lack it, the first number takes its place. */
export function sqlRule(statement: string, columns: string[], kinds: string[]): string {
  const labels = columns.filter((_, at) => kinds[at] === "text").map(name);
  const number = columns[kinds.indexOf("number")];
  const list = [...labels, `${number === undefined ? 1 : name(number)} AS value`].join(", ");
  const text = columns.includes("value") ? statement : `SELECT ${list} FROM (\n${statement}\n)`;
  const comment = "One alert per row. String columns become labels. $start and $end are the window.";
  return file("Rows", comment, [`sql: ${scalar(text)}`, "window: 5m"]);
}
