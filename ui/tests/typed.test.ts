// What the search box makes of its input, and what the charts of a page show.

import assert from "node:assert/strict";
import { test } from "node:test";
import { aroundAlert, filledRange, merged, slidingRanges, withinRange } from "../app/metrics/alert.ts";
import { coloursOf, keysOf } from "../app/metrics/colours.ts";
import type { Answer } from "../app/metrics/data.ts";
import { acrossSpans, asQuery, traceqlOf } from "../app/search/text.ts";

test("typed conditions that must all hold can be sought on different spans", () => {
  assert.equal(acrossSpans("service=a currency=CHF"), '{ resource.service.name = "a" } && { .currency = "CHF" }');
  assert.equal(acrossSpans("checkout duration>1s"), '{ contains("checkout") } && { duration > 1s }');
  assert.equal(acrossSpans('a="x && y" and b=z'), '{ .a = "x && y" } && { .b = "z" }');
  for (const typed of ["service=a", "a=x or b=y c=z", "some text", '{ .a = "x" && .b = "y" }']) {
    assert.equal(acrossSpans(typed), undefined, typed);
  }
});

test("TraceQL stays as it is, and a condition gets its braces", () => {
  for (const query of ["{ }", "({ a } >> { b })", "{ status = eror", "// why\n{ }", "count() > 1 | { }"]) {
    assert.equal(asQuery(query), query);
  }
  for (const [typed, condition] of [
    ["status = error", "status = error"],
    ["duration>1s && kind = server", "duration > 1s && kind = server"],
    ['span.a =~ "b.*"', 'span.a =~ "b.*"'],
    ["resource.service.name = cart", 'resource.service.name = "cart"'],
    ["name = GET /cart", 'name = "GET /cart"'],
    ['http.route="/a b"', '.http.route = "/a b"'],
    ["http.status_code=500", '(.http.status_code = 500 || .http.status_code = "500")'],
    ["exception.type=KeyError", 'event.exception.type = "KeyError"'],
    ["span.cost = 5 && span.n > 1", '(span.cost = 5 || span.cost = "5") && span.n > 1'],
    ["log.severity_text=WARN", 'event.log.severity_text = "WARN"'],
    ["event:name = exception", 'event:name = "exception"'],
    ["span:status = error", "span:status = error"],
    [
      "status>=500",
      '(span.http.response.status_code >= 500 || span.http.response.status_code >= "500" || span.http.status_code >= 500 || span.http.status_code >= "500")',
    ],
    ["http.status_code>499", '(.http.status_code > 499 || .http.status_code > "499")'],
  ]) {
    assert.equal(asQuery(typed), `{ ${condition} }`);
  }
});

test("any key=value pairs become conditions", () => {
  for (const separator of [" ", " && ", "&&", " and ", " AND ", ", "]) {
    const query = asQuery(`status=error${separator}service=payments`);
    assert.equal(query, '{ status = error && resource.service.name = "payments" }');
  }
  for (const [typed, condition] of [
    ["checkout duration>1s", 'contains("checkout") && duration > 1s'],
    ["no stock service=a or kind=client", 'contains("no stock") && (resource.service.name = "a" || kind = client)'],
    ["currency=CHF", '.currency = "CHF"'],
    ["currency != CHF items>3 duration<=1.5s", '.currency != "CHF" && .items > 3 && duration <= 1.5s'],
    ["name=GET /cart kind=SERVER", 'name = "GET /cart" && kind = server'],
    ['note="a and b=c" city==Orly', '.note = "a and b=c" && .city = "Orly"'],
    ["code!=200", '(.code != 200 || .code != "200")'],
    ["a=x or b=~y.*", '.a = "x" || .b =~ "y.*"'],
    ["url=http://a/b?c=d", '.url = "http://a/b?c=d"'],
    ["user != nil && span.a > span.b", ".user != nil && span.a > span.b"],
    ["(span.a = 1 || span.b = 2) && span.c > 1 + 2", "(span.a = 1 || span.b = 2) && span.c > 1 + 2"],
  ]) {
    assert.equal(asQuery(typed), `{ ${condition} }`);
  }
});

test("anything else is a text, whatever characters it has", () => {
  const texts = [
    "KeyError",
    "status 500",
    '"id=3"',
    "a=1&b=2",
    "List<String>",
    "x => y",
    "WHERE id=3",
    "https://a.example/b?c=d",
    '{"error": 1}',
    "f(x)",
    "/a/{id}",
  ];
  assert.deepEqual(texts.filter(asQuery), []);
  assert.equal(traceqlOf('a.b "c"'), '{ contains("a.b \\"c\\"") }');
  assert.equal(traceqlOf('"status = error"'), '{ contains("status = error") }');
  assert.match(
    traceqlOf("http://shop/cart"),
    /^\{ \(contains\("http:.*\|\| span\.url\.path =~ "\(\?i\)\.\*\/cart\.\*"/,
  );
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
