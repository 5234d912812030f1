// `$start` and `$end` in a statement stand for the time range of the page, as on the command line.

import { time } from "../ask/sql.ts";
import { sqlTokens } from "../search/tokens.ts";
import type { Range } from "../time.ts";

export const FIRST = `SELECT "resource.service.name" AS service, round(sum(weight))::BIGINT AS spans,
  round(sum(CASE WHEN status = 'error' THEN weight ELSE 0 END))::BIGINT AS errors,
  round(sketch_percentile(percentile_sketch(duration_nanos, weight), 0.95) / 1e6, 2) AS p95_ms
FROM spans
WHERE start_time >= $start AND start_time < $end
GROUP BY 1 ORDER BY 2 DESC`;

/** Returns true if a statement reads stored spans, and the time range of the page does not limit it. */
export function ignoresRange(statement: string): boolean {
  const words = sqlTokens(statement)
    .filter(({ kind }) => kind !== "space")
    .map(({ text }) => text.toLowerCase());
  const isSource = (word: string, at: number) =>
    /^(from|join)$/.test(words[at - 1] ?? "") && !/^(\(|system|information_schema|generate_series|trace$)/.test(word);
  return words.some(isSource) && !words.includes("$start") && !words.includes("$end");
}

export function withTimes(statement: string, { from, to }: Range): string {
  const times: Record<string, string> = { $start: time(from), $end: time(to) };
  return sqlTokens(statement)
    .map(({ text }) => times[text.toLowerCase()] ?? text)
    .join("");
}
