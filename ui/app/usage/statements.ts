// The SQL of the Usage page.

import { text, within } from "../ask/sql.ts";
import type { Range } from "../time.ts";

/** The rows of the table. The totals cover all. */
export const ROWS_MAX = 1000;

export function usageStatement(by: string, range: Range): string {
  return `SELECT value, spans, received_bytes, stored_bytes, share, rule FROM usage(${text(by)}, ${within(range)})`;
}

/** The largest rows, each with the totals of all. */
export function tableStatement(by: string, range: Range): string {
  return `SELECT value, spans, received_bytes, stored_bytes, share, rule, live_spans, CAST(sampled AS INT) AS sampled,
  sum(received_bytes) OVER () AS all_received, sum(stored_bytes) OVER () AS all_stored, count(*) OVER () AS all_rows
FROM usage(${text(by)}, ${within(range)}) ORDER BY stored_bytes DESC, received_bytes DESC LIMIT ${ROWS_MAX}`;
}

/** The effect of `rule`, which is one line of YAML. */
export function trialStatement(rule: string, range: Range): string {
  return `SELECT matched_spans, orphaned_spans, saved_bytes, stored_bytes
FROM try_rules(${text(`[${rule}]`)}, ${within(range)}) WHERE rule IS NOT NULL`;
}

/** An overrides file with only `rule`, for `tenant`. */
export function overridesWith(rule: string, tenant: string): string {
  return `overrides:\n  ${JSON.stringify(tenant)}:\n    ingestion:\n      rules:\n        - ${rule}\n`;
}
