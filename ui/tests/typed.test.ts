// Which input of the search box is TraceQL, and what the charts of a page show.

import assert from "node:assert/strict";
import { test } from "node:test";
import { aroundAlert, filledRange, merged, slidingRanges, withinRange } from "../app/metrics/alert.ts";
import { coloursOf, keysOf } from "../app/metrics/colours.ts";
import type { Answer } from "../app/metrics/data.ts";
import { isTraceql } from "../app/search/text.ts";

test("incomplete TraceQL is TraceQL, but a piece of JSON is not", () => {
  const queries = ["{ }", "({ a } >> { b })", "{ status = eror", "// why\n{ }", "count() > 1 | { }"];
  assert.deepEqual(queries.filter(isTraceql), queries);
  assert.deepEqual(["KeyError", "status = error", '{"error": 1}', "f(x)", "/a/{id}"].filter(isTraceql), []);
});

test("a series has one colour on all charts, and the top series of each chart have one", () => {
  const names = [..."abcdefghijkl"];
  const colours = coloursOf([names, [...names].reverse(), ["x"]]);
  const used = names.flatMap((name) => colours.get(name) ?? []);
  assert.equal(new Set(used).size, used.length);
  assert.ok([..."abclkjx"].every((name) => colours.has(name)));
  const key = (...labels: [string, string][]) => keysOf([{ labels }])[0];
  assert.equal(key(["service", "a"], ["p", "0.95"]), key(["service", "a"]));
  assert.equal(new Set(keysOf([{ labels: [["p", "0.5"]] }, { labels: [["p", "0.9"]] }])).size, 2);
});

test("an alert's chart goes on after the alert, with a sliding window", () => {
  const minute = 60_000;
  const link = { q: "{ } | rate() with (align_to_end=true)", step: "5m", whole: "1", to: String(60 * minute) };
  assert.deepEqual(aroundAlert(link, 500 * minute), { alert: link.to, to: String(75 * minute) });
  assert.equal(aroundAlert({ ...link, alert: link.to }, 500 * minute), undefined);
  assert.equal(aroundAlert({ ...link, q: "{ } | rate()" }, 500 * minute), undefined);
  const ranges = slidingRanges({ from: 0, to: 62 * minute }, 60 * minute, 5 * minute);
  assert.deepEqual(
    ranges.map(({ to }) => to / minute),
    [60, 61, 62, 58, 59],
  );
  const answer = (times: number[], all: Record<string, number[]>): Answer => ({
    times,
    partial: "",
    buckets: null,
    series: Object.entries(all).map(([name, values]) => ({
      name,
      labels: [["service", name]],
      terms: [],
      values: Float64Array.from(values),
      exemplars: [],
    })),
  });
  const { times, series } = merged([answer([2], { a: [9] }), answer([1, 3], { a: [1, 4], b: [0, 0] })]);
  assert.deepEqual([times, series.map(({ values }) => [...values])], [[1, 2, 3], [[1, 9, 4]]]);
});

test("an alert's chart leaves out the time without values, but never the alert", () => {
  const range = { from: 0, to: 100 };
  const answer = (values: number[]): Answer => ({
    times: [10, 50, 60],
    series: [{ labels: [], terms: [], name: "", values: Float64Array.from(values), exemplars: [] }],
    partial: "",
    buckets: null,
  });
  assert.deepEqual(filledRange(range, answer([Number.NaN, 0, 1]), 60, 5), { from: 45, to: 65 });
  assert.deepEqual(filledRange(range, answer([1, 1, Number.NaN]), 98, 5), { from: 5, to: 100 });
});

test("a chart has no step that begins before its range, unless no other has a value", () => {
  const shown = (values: number[], from: number) => {
    const series = [{ labels: [], terms: [], name: "", values: Float64Array.from(values), exemplars: [] }];
    const answer = { times: [60_000, 120_000, 180_000], series, partial: "", buckets: null };
    return [...withinRange(answer, from, "1m").series[0].values];
  };
  assert.deepEqual(shown([9, 2, 1], 60_000), [2, 1]);
  assert.deepEqual(shown([9, 2, 1], 70_000), [1]);
  assert.deepEqual(shown([9, 2, 0], 70_000), [9, 2, 0]);
});
