// The calls whose clock skew the server has corrected.

import { duration } from "../time.ts";
import type { Spans } from "./spans.ts";
import type { Tree } from "./tree.ts";

/** Returns the spans whose clock differs from their parent's, with the nanoseconds by which it is ahead. */
export function skewedCalls(spans: Spans, tree: Tree): Map<number, number> {
  const skews = new Map<number, number>();
  for (let span = 0; span < spans.length; span++) {
    const ahead = spans.skew[span] - spans.skew[tree.parent[span]];
    if (ahead !== 0) skews.set(span, ahead);
  }
  return skews;
}

/** Such as `2.00 s ahead of its caller`. */
export function skewText(nanos: number): string {
  return `${duration(Math.abs(nanos))} ${nanos > 0 ? "ahead of" : "behind"} its caller`;
}
