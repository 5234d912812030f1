// `$start` and `$end` in a statement stand for the time range of the page, as on the command line.

import { time } from "../ask/sql.ts";
import { sqlTokens } from "../search/tokens.ts";
import type { Range } from "../time.ts";

export const FIRST = `SELECT "resource.service.name" AS service, round(sum(weight)) AS spans,
  round(sum(CASE WHEN status = 'error' THEN weight ELSE 0 END)) AS errors,
  sketch_percentile(percentile_sketch(duration_nanos, weight), 0.95) / 1e6 AS p95_ms
FROM spans
WHERE start_time >= $start AND start_time < $end
GROUP BY 1 ORDER BY 2 DESC`;

export function withTimes(statement: string, { from, to }: Range): string {
  const times: Record<string, string> = { $start: time(from), $end: time(to) };
  return sqlTokens(statement)
    .map(({ text }) => times[text.toLowerCase()] ?? text)
    .join("");
}
