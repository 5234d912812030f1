// The sentences on the time of a single span.

import { duration, percent } from "../time.ts";
import { CLIENT, SERVER, type Spans } from "./spans.ts";
import type { Tree } from "./tree.ts";

/** Smaller differences are within the precision of two clocks. */
const OUTLASTED_MIN_NANOS = 1e6;

/** A client span waits for its whole duration. Its self time is only the part that no child span covers. */
export function selfTimeText(spans: Spans, span: number): string {
  const self = spans.self[span];
  const whole = spans.duration[span];
  const isClient = spans.kind[span] === CLIENT;
  if (whole <= 0) return `Self time ${duration(self)}`;
  if (self >= whole) return `All of it ${isClient ? "waiting for the response" : "self time"}`;
  return `${isClient ? "All of it waiting for the response. " : ""}Self time ${duration(self)} (${percent(self / whole)})`;
}

/** Says for how long the callee of a client span ran on, as it does after a timeout. Empty if it did not. */
export function outlastedText(spans: Spans, tree: Tree, span: number): string {
  if (spans.kind[span] !== CLIENT) return "";
  let nanos = 0;
  for (let child = span + 1; child < tree.after[span]; child = tree.after[child]) {
    if (spans.kind[child] === SERVER) nanos = Math.max(nanos, spans.end(child) - spans.end(span));
  }
  return nanos > OUTLASTED_MIN_NANOS ? `The callee ended ${duration(nanos)} later.` : "";
}
