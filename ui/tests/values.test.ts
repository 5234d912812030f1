// Values that are easily confused: large integers, empty strings and old samples.

import assert from "node:assert/strict";
import { test } from "node:test";
import { tableFromArrays } from "@uwdata/flechette";
import { plain } from "../app/ask/api.ts";
import { equalsUntyped } from "../app/ask/traceql.ts";
import { parseExact } from "../app/live/tail.ts";
import { keyOf, type Series } from "../app/metrics/data.ts";
import { byTotal, endedAt, rankingOf } from "../app/metrics/legend.ts";
import { markdownCell } from "../app/parts/formats.ts";
import { isOwnAttribute } from "../app/search/columns.ts";
import { Result } from "../app/sql/result.ts";
import { labelOf } from "../app/sql/series.ts";

test("a 64-bit integer keeps its digits in rows, in Live and in links", () => {
  assert.deepEqual([7n, 9007199255474575n].map(plain), [7, "9007199255474575"]);
  const line = '{"a":-9007199255474575,"b":"\\" 9007199255474575","c":0.12345678901234567,"d":7}';
  assert.deepEqual(parseExact(line), { ...JSON.parse(line), a: "-9007199255474575" });
  assert.equal(equalsUntyped(".a", "9223372036854775807"), '(.a = 9223372036854775807 || .a = "9223372036854775807")');
  assert.equal(equalsUntyped(".a", "9223372036854775808"), '.a = "9223372036854775808"');
});

test("an empty string differs from null in Markdown and in the labels of a chart", () => {
  assert.deepEqual(["", null, "a"].map(markdownCell), ['""', "", "a"]);
  const result = new Result([tableFromArrays({ a: ["", null] })]);
  assert.deepEqual([labelOf(result, 0, [0]), labelOf(result, 1, [0])], ['""', "(null)"]);
});

test("the leaders of the whole range come first in the legend of a ranking", () => {
  assert.deepEqual(["{ } | rate() | topk(5)", '{ name = "| topk(" } | rate()'].map(rankingOf), ["topk", undefined]);
  const series = [..."abc"].map(
    (name): Series => ({ name, labels: [["user", name]], terms: [], values: new Float64Array(), exemplars: [] }),
  );
  const totals = new Map(series.slice(1).map((one, at) => [keyOf(one), at]));
  const order = (ranking: string) =>
    byTotal(series, totals, ranking)
      .map(({ name }) => name)
      .join("");
  assert.deepEqual(["topk", "bottomk"].map(order), ["cba", "bca"]);
});

test("an old last sample has its time", () => {
  const times = [60_000, 120_000];
  assert.equal(endedAt(Float64Array.of(1, 2), times, 60_000, 150_000), undefined);
  assert.equal(endedAt(Float64Array.of(1, Number.NaN), times, 60_000, 150_000), 60_000);
  assert.equal(endedAt(Float64Array.of(1, 2), times, 60_000, 1_800_000), 120_000);
});

test("a difference in another service does not become a column", () => {
  const difference = { key: "resource.service.version", service: "checkout" };
  const queries = ["{ }", '{ resource.service.name = "gateway" }', '{ resource.service.name = "checkout" }'];
  assert.deepEqual(
    queries.map((query) => isOwnAttribute(difference, query)),
    [false, false, true],
  );
});
