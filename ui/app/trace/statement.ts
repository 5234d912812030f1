// The question of a trace's page. It is sent before the rest of that page is loaded.

import { text } from "../ask/sql.ts";

/**
 * The spans of a trace as `Spans.add` reads them. They come in the order of `ordinal` by themselves:
 * with `ORDER BY` the server would keep all of them before it sends the first.
 */
export function spansStatement(trace: string): string {
  return `SELECT depth, service, name, kind, status, start_time, duration_nanos, self_time_nanos, critical_path_nanos,
  clock_skew_nanos, span_id, depth = 0 AND parent_span_id IS NOT NULL AS is_orphan FROM span_tree(${text(trace)})`;
}
