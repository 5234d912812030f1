import assert from "node:assert/strict";
import { test } from "node:test";
import { int64, tableFromArrays, utf8 } from "@uwdata/flechette";
import { ofTrace } from "../app/trace/lookup.ts";
import { skewedCalls } from "../app/trace/skew.ts";
import { Spans } from "../app/trace/spans.ts";
import { treeOf } from "../app/trace/tree.ts";

const MS = 1e6;

/** a calls b, which calls c, as the server sends them. The arguments are the clock offsets of b and c in milliseconds. */
function chain(b: number, c: number): Spans {
  const nanos = (millis: number[]) => millis.map((value) => value * MS);
  const numbers = {
    depth: [0, 1, 2, 3],
    start_time: nanos([0, 5 + b, 20 + b, 22 + c].map((start) => 100_000 + start)),
    duration_nanos: nanos([100, 90, 50, 46]),
    self_time_nanos: nanos([10, 40, 4, 46]),
    critical_path_nanos: nanos([10, 40, 4, 46]),
    clock_skew_nanos: nanos([0, b, b, c]),
  };
  const texts = {
    service: ["a", "b", "b", "c"],
    name: ["GET", "serve", "GET", "serve"],
    kind: ["client", "server", "client", "server"],
    status: ["unset", "unset", "unset", "unset"],
    span_id: ["1", "2", "3", "4"].map((id) => id.padStart(16, "0")),
  };
  const types = Object.fromEntries([
    ...Object.keys(numbers).map((name) => [name, int64()]),
    ...Object.keys(texts).map((name) => [name, utf8()]),
  ]);
  const spans = new Spans();
  spans.add(tableFromArrays({ ...numbers, ...texts, is_orphan: [false, false, false, false] }, { types }));
  return spans;
}

test("spans are shifted by the server's clock skew", () => {
  for (const b of [-60_000, -30, 10, 2000]) {
    for (const c of [0, b, 500, -500]) {
      const spans = chain(b, c);
      const starts = [...spans.start.subarray(0, 4)].map((start) => start / MS);
      assert.deepEqual([starts, spans.from, spans.to], [[0, 5, 20, 22], 0, 100 * MS]);
      assert.equal(spans.recordedStart(3), (22 + c) * MS);
      const calls = new Map([[1, b * MS]]);
      if (c !== b) calls.set(3, (c - b) * MS);
      assert.deepEqual(skewedCalls(spans, treeOf(spans)), calls);
    }
  }
});

test("queries about a skewed trace use its recorded timestamps", () => {
  assert.match(ofTrace("1", chain(2000, -500)), /00:01:39\.521Z.*00:01:42\.096Z/);
});
