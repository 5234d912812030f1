import assert from "node:assert/strict";
import { test } from "node:test";
import { tableFromArrays, tableToIPC } from "@uwdata/flechette";
import type { Row } from "../app/ask/api.ts";
import { around, boxes, merged, ofWays } from "../app/flame/tree.ts";
import { exporter, reached } from "../app/home/welcome.tsx";
import { mean, read } from "../app/metrics/data.ts";
import { isMetrics, placeOf } from "../app/parts/goto.tsx";
import { bytes, shareOf } from "../app/parts/progress.tsx";
import { valueMarks } from "../app/parts/timeplot.tsx";
import { sameOperations } from "../app/search/baseline.ts";
import { comparisonOf, LONGEST, parseBox, printBox } from "../app/search/data.ts";
import { stepsOf } from "../app/search/extra.ts";
import { BOX, layout } from "../app/services/layout.ts";
import { chartsOf } from "../app/sql/chart.tsx";
import { Result } from "../app/sql/result.ts";
import { linesOf } from "../app/sql/series.ts";
import { withTimes } from "../app/sql/statement.ts";
import { markText, period, stepOf, timeMarks } from "../app/time.ts";
import { assigned } from "../app/trace/colours.ts";
import { differing, pairOf, workText } from "../app/trace/compare.ts";
import { groupsOf } from "../app/trace/groups.ts";
import type { Spans } from "../app/trace/spans.ts";
import { treeOf } from "../app/trace/tree.ts";
import { originAfter, parse } from "../app/url.ts";
import { configText, sums } from "../app/views/engine.tsx";
import { spansOf } from "./spans.ts";

/** A shop that asks the database `queries` times, 10 ms each. */
function shop(queries: number): Spans {
  const rows = Array.from({ length: queries }, (_, at) => [2, "pricing", "SELECT", 2 + 10 * at, 10] as const);
  const quote = 4 + 10 * queries;
  return spansOf([[0, "web", "POST /", 0, quote + 2], [1, "pricing", "Quote", 1, quote], ...rows]);
}

test("a flame graph adds up spans that are reached on the same way", () => {
  const spans = shop(5);
  const nodes = merged(spans, treeOf(spans));
  assert.deepEqual(
    nodes.slice(1).map(({ name, spans, depth }) => [name, spans, depth]),
    [
      ["POST /", 1, 0],
      ["Quote", 1, 1],
      ["SELECT", 5, 2],
    ],
  );
  // The own times of all spans are the width of the whole.
  assert.equal(nodes[0].weight, spans.to - spans.from);
  const found = boxes(nodes[0], 0);
  assert.equal(found.length, 3);
  assert.ok(found.every(({ from, to }) => from >= 0 && to <= 1 + 1e-9 && from < to));
  assert.ok(found[0].from === 0 && Math.abs(found[0].to - 1) < 1e-9);
  assert.equal(boxes(nodes[0], 0.5).length, 3);
  const { callers, callees } = around(nodes, "Quote", "pricing");
  assert.deepEqual([callers.children[0].name, callees.children[0].name], ["POST /", "SELECT"]);
  assert.equal(callees.weight, callers.children[0].weight);
});

test("ways of many traces become one tree, whatever their order", () => {
  const way = (way: string, self: number) => ({ way, service: "a", spans: 2, errors: 0, total: 9, self });
  const nodes = ofWays([way("GET /;query", 5), way("GET /", 3), way("POST /", 1)]);
  assert.deepEqual(
    nodes[0].children.map(({ name, weight }) => [name, weight]),
    [
      ["GET /", 8],
      ["POST /", 1],
    ],
  );
  assert.equal(nodes[0].children[0].children[0].name, "query");
});

test("a comparison lists the call paths that differ, below their parents", () => {
  const paths = (query: number) =>
    [
      { name: "POST /", depth: 0, longer: 0 },
      { name: "GET", target: "carrier", depth: 1, longer: 0 },
      { name: "SELECT", depth: 2, longer: query },
      { name: "send", depth: 1, longer: query / 100 },
    ].map((row) => pairOf({ target: null, ...row } as Row));
  assert.deepEqual(
    differing(paths(390e6), 0.5).map(({ name }) => name),
    ["POST /", "GET carrier", "SELECT"],
  );
  assert.equal(differing(paths(0), 0.5).length, 4, "without a difference all rows are there");
});

test("extra time names the operations that matter, and none if the selection is not slower", () => {
  const target_term = 'span.server.address = "carrier"';
  const rows = (usual: number) =>
    [
      { service: "web", name: "GET", target: "carrier", target_term, selected: 420, others: 20 },
      { service: "web", name: "POST /", target: null, target_term: null, selected: 30, others: 25 },
    ].map((row) => ({ ...row, total: 450, usual }));
  const query = '{ resource.service.name = "web" && name = "GET" && span.server.address = "carrier" }';
  assert.deepEqual(stepsOf(rows(45), false), [
    { service: "web", name: "GET", target: "carrier", query, selected: 420, others: 20 },
  ]);
  assert.deepEqual(stepsOf(rows(449), false), []);
  assert.deepEqual(stepsOf(rows(449), true), stepsOf(rows(45), false));
  assert.deepEqual(stepsOf([], true), []);
});

test("a service keeps its colour between traces, and shares it with none of the same trace", () => {
  const known = new Map<string, number>();
  const first = assigned([..."abc"], known);
  assert.deepEqual(assigned([..."cba"], known), first);
  const many = assigned([..."defghijk"], known);
  assert.deepEqual([many.size, new Set(many.values()).size], [7, 7]);
  assert.equal(known.get("h"), known.get("a"));
  assert.equal(new Set(assigned([..."ha"], known).values()).size, 2);
  assert.deepEqual(assigned([..."abc"], known), first);
});

test("operations of a trace", () => {
  const spans = shop(5);
  const query = groupsOf(spans).find(({ name }) => name === "SELECT");
  assert.deepEqual([query?.spans, query?.total], [5, 50e6]);
});

test("services stand right of their callers, and no two on the same place", () => {
  const names = "abcdefghij".split("");
  const calls = names.flatMap((client, at) =>
    [1, 3].map((step) => ({ client, server: names[(at + step) % names.length], calls: 100 - 7 * at - step })),
  );
  const { services, lines, height } = layout(calls);
  assert.equal(services.size, names.length);
  const places = [...services.values()];
  for (const [at, one] of places.entries()) {
    assert.ok(one.y >= BOX.height / 2 && one.y <= height - BOX.height / 2, `${one.y} of ${height}`);
    for (const other of places.slice(at + 1)) {
      assert.ok(one.x !== other.x || Math.abs(one.y - other.y) >= BOX.height, JSON.stringify([one, other]));
    }
  }
  const back = lines.filter(({ call }) => {
    const [from, to] = [services.get(call.client), services.get(call.server)];
    return (from?.x ?? 0) >= (to?.x ?? 0);
  });
  assert.ok(back.length > 0 && back.length <= 4, "only calls that close a circle lead back");
  assert.equal(layout([]).services.size, 0);
});

test("a long name widens only its own column of the map", () => {
  const calls = ["a b", "b long", "b c", "c d"].map((edge) => edge.split(" "));
  const edges = calls.map(([client, server]) => ({ client, server, calls: 1 }));
  const { services, width } = layout(edges, (name) => (name === "long" ? 300 : 100), 80);
  const boxes = ["a", "b", "c", "d"].map((name) => `${services.get(name)?.x}+${services.get(name)?.width}`);
  assert.deepEqual([boxes, width], [["0+100", "180+100", "360+300", "740+100"], 840]);
});

test("one span beside many shows its number", () => {
  const work = (spans: number, critical = 0, longest = 0) => ({ spans, total: critical, critical, longest });
  assert.equal(workText(work(402, 402 * 8.7e6), work(1)), "402 × 8.7 ms");
  assert.equal(workText(work(1, 7.6e6), work(402)), "1 × 7.6 ms");
  assert.equal(workText(work(1, 7.6e6), work(1)), "7.6 ms");
  assert.equal(workText(work(2, 441e6), work(2)), "441 ms in 2 spans");
  assert.equal(workText(work(2, 441e6, 423e6), work(1)), "441 ms in 2 spans");
  assert.equal(workText(work(0), work(3)), "none");
});

test("a trace leads back to the page that opened it, also after other traces", () => {
  const at = (path: string) => parse(new URL(path, "http://localhost:3200"));
  const search = "/ui/search?q=x&sel=1";
  assert.equal(originAfter(at(search), "/ui/"), search);
  assert.equal(originAfter(at("/ui/trace/ab"), search), search);
  assert.equal(originAfter(at("/ui/trace/ab"), null), null);
});

test("a configuration without changes is told in words", () => {
  assert.match(configText("GET /status/config\n{}\n"), /^None: all settings/);
  assert.equal(configText("GET /status/config\n---\na: {}\n"), "a: {}");
});

const label = (key: string, value: string | number) => ({
  key,
  value: typeof value === "string" ? { stringValue: value } : { doubleValue: value },
});

test("series have a value for each time, and their interval beside them", () => {
  const samples = (...values: [number, number?][]) =>
    values.map(([time, value]) => ({ timestampMs: String(time), ...(value !== undefined && { value }) }));
  const a = [label("resource.service.name", "a"), label("kind", "server")];
  const b = [label("resource.service.name", "b"), label("kind", "server")];
  const exemplars = [{ labels: [label("trace:id", "0af7")], value: 3, timestampMs: "15" }];
  const answer = read({
    series: [
      { labels: a, samples: samples([10, 1], [20]), exemplars },
      { labels: b, samples: samples([20, 7]) },
      { labels: [...b, label("__bound", "upper")], samples: samples([20, 9]) },
    ],
  });
  assert.deepEqual(answer.times, [10, 20]);
  assert.deepEqual(
    answer.series.map(({ name, values }) => [name, [...values]]),
    [
      ["b", [Number.NaN, 7]],
      ["a", [1, 0]],
    ],
  );
  assert.deepEqual([answer.series[0].high?.[1], answer.series[1].exemplars[0].trace], [9, "0af7"]);
  assert.deepEqual([answer.buckets, answer.partial], [null, ""]);
  const histogram = read({
    series: [4, 1, 2].map((end) => ({ labels: [label("__bucket", end)], samples: samples([10, end]) })),
  });
  assert.deepEqual(histogram.buckets, [1, 2, 4]);
  assert.equal(stepOf({ from: 0, to: 3_600_000 }), 30);
});

test("marks of an axis are round", () => {
  assert.deepEqual(valueMarks(53), [0, 20, 40]);
  assert.deepEqual(valueMarks(1), [0, 0.25, 0.5, 0.75, 1]);
  assert.deepEqual(valueMarks(0), [0]);
});

test("rows of a statement keep all digits", () => {
  const columns = { name: ["a", "b"], n: [1.5, 2], big: [9_007_199_254_740_993n, 2n] };
  const table = tableFromArrays(columns, { useBigInt: true });
  const result = new Result([table, table]);
  assert.ok(tableToIPC(table, { format: "stream" }));
  assert.deepEqual([result.length, result.kinds], [4, ["text", "number", "number"]]);
  assert.deepEqual([result.text(3, 0), result.text(2, 2), result.value(1, 1)], ["b", "9007199254740993", 2]);
  assert.deepEqual(
    chartsOf(result.kinds).map(({ kind }) => kind),
    ["bar", "point"],
  );
  assert.deepEqual(
    chartsOf(["time", "text", "number"]).map(({ kind }) => kind),
    ["line", "bar"],
  );
  const { lines } = linesOf(result, { x: 1, y: 2 });
  assert.deepEqual(
    lines.map(({ name }) => name),
    ["a", "b"],
  );
  const many = Array.from({ length: 500 }, (_, at) => at);
  const ids = new Result([tableFromArrays({ id: many.map(String), n: many, time: many })]);
  assert.equal(linesOf(ids, { x: 2, y: 1 }).lines.length, 1, "ids name no lines");
});

test("the time range stands for $start and $end, but not within text", () => {
  const statement = "SELECT '$start' FROM traceql('{ }', $start, $END) -- $start";
  assert.equal(
    withTimes(statement, { from: 0, to: 1000 }),
    "SELECT '$start' FROM traceql('{ }', TIMESTAMP '1970-01-01T00:00:00.000Z', TIMESTAMP '1970-01-01T00:00:01.000Z') -- $start",
  );
});

test("what is typed into the bar leads to the page for it", () => {
  const from = parse(new URL("http://localhost/ui/"));
  const page = (text: string) => placeOf(text, from).page;
  assert.deepEqual(["0af7651916cd43dd", "{ a = 1 }", "{ } | rate()", "SELECT 1", "checkout"].map(page), [
    "trace",
    "search",
    "metrics",
    "sql",
    "search",
  ]);
  assert.ok(!isMetrics("{ a } || { b }") && !isMetrics("{ } | count() > 2"));
  const id = "0af7651916cd43dd8448eb211c80319c";
  for (const text of [`trace_id=${id}`, `"traceId": "${id}",`, `traceparent: 00-${id}-b7ad6b7169203331-01`]) {
    assert.equal(placeOf(text, from).trace, id, text);
  }
});

test("the addresses for spans are those of the server, with TLS or without", () => {
  assert.equal(reached("https://0.0.0.0:4318", "traces.example"), "https://traces.example:4318");
  assert.equal(reached("http://[::]:4318", "localhost"), "http://localhost:4318");
  assert.equal(reached("http://10.0.0.7:4318", "localhost"), "http://10.0.0.7:4318");
  assert.match(exporter("http://a:4317"), /endpoint: a:4317\n {4}tls: \{ insecure: true \}/);
  assert.doesNotMatch(exporter("https://a:4317"), /insecure/);
});

test("a selection is the same after it was printed", () => {
  const box = { from: 1, to: 2, shortest: 3, longest: 4 };
  for (const isError of [false, true]) assert.deepEqual(parseBox(printBox({ ...box, isError })), { ...box, isError });
  for (const wrong of ["", "1,2,3", "2,1,3,4", "a,b,c,d", "1,2,3,4,errors"]) assert.equal(parseBox(wrong), null, wrong);
});

test("a selection is compared with the other matches, also with those of another time", () => {
  const [query, range] = ["{ a }", { from: 10_000, to: 90_000 }];
  const common = { start: "10", end: "90" };
  assert.deepEqual(comparisonOf(query, range, null), common);
  assert.deepEqual(comparisonOf(query, range, { ...range, shortest: 0, longest: LONGEST, isError: true }), {
    against: query,
    ...common,
  });
  assert.deepEqual(comparisonOf(query, range, { from: 50_000, to: 70_000, shortest: 2e6, longest: 5e6 }), {
    against: query,
    ...common,
    selected_start: "50",
    selected_end: "70",
  });
});

test("the baseline of a selection has its operations, unless the selection has all of their spans", () => {
  const row = (name: string, selected: number, spans: number) => ({
    service: "web",
    name,
    selected,
    spans,
    operations: 3,
  });
  assert.equal(
    sameOperations([row("a", 10, 50), row("b", 1, 1)]),
    '(resource.service.name = "web" && name = "a") || (resource.service.name = "web" && name = "b")',
  );
  assert.equal(sameOperations([row("a", 10, 10), row("b", 1, 50)]), undefined);
  assert.equal(sameOperations(["a", "b", "c"].map((name) => row(name, 1, 50))), undefined);
  assert.equal(sameOperations([]), undefined);
});

test("how far a query is", () => {
  const cost = {
    running: true,
    durationNanos: 1,
    totalRowGroups: 8,
    rowGroups: 1,
    rowGroupsCached: 0,
    rowGroupsSkipped: 3,
    inspectedSpans: 0,
    inspectedBytes: 0,
    totalBlockBytes: 0,
  };
  assert.equal(shareOf(cost), 0.5);
  assert.equal(shareOf({ ...cost, totalRowGroups: 0 }), null);
  assert.deepEqual([0, 999, 1_100_000, 78_600_000, 123_000_000_000].map(bytes), [
    "0 B",
    "999 B",
    "1.1 MB",
    "78.6 MB",
    "123 GB",
  ]);
});

test("metrics of the process are added up by name", () => {
  const text = '# HELP a b\na{x="1"} 2\na{x="} 9"} 3\nb 4.5\n';
  assert.deepEqual(
    [...sums(text)],
    [
      ["a", 5],
      ["b", 4.5],
    ],
  );
});

test("a step without a sample is a gap, and a sample of 0 is a value", () => {
  const samples = (values: Record<number, number>) =>
    Object.entries(values).map(([timestampMs, value]) => ({ timestampMs, value }));
  const labels = (stringValue: string) => [{ key: "name", value: { stringValue } }];
  const { series } = read({
    series: [
      { labels: labels("gap"), samples: samples({ 1000: 4 }) },
      { labels: labels("zero"), samples: samples({ 1000: 4, 2000: 0 }) },
    ],
  });
  assert.deepEqual(
    series.map(({ values }) => mean(values)),
    [4, 2],
  );
});

test("marks of a short time show seconds", () => {
  const at = Date.UTC(2026, 0, 2, 3, 4, 0);
  assert.match(markText(at, [at, at + 30_000], true), /03:04:00$/);
  assert.match(markText(at, [at, at + 60_000], true), /03:04$/);
});

test("marks of time are round on the reader's clock, and name a day once", () => {
  const labels = (from: string, hours: number, utc: boolean) => {
    const marks = timeMarks({ from: Date.parse(from), to: Date.parse(from) + hours * 3_600_000 }, 5, utc);
    return marks.map((mark) => markText(mark, marks, utc));
  };
  process.env.TZ = "Asia/Kolkata";
  assert.deepEqual(labels("2020-01-02T03:07:41Z", 0.5, true), ["2 Jan 2020 03:10", "03:20", "03:30"]);
  assert.deepEqual(labels("2020-01-02T03:07:41Z", 24, false), [
    "2 Jan 2020 12:00",
    "18:00",
    "3 Jan 2020 00:00",
    "06:00",
  ]);
  assert.deepEqual(labels("2020-01-02T03:07:41Z", 72, false), ["3 Jan 2020", "4 Jan 2020", "5 Jan 2020"]);
  // Summer time begins on 29 March.
  process.env.TZ = "Europe/Berlin";
  assert.deepEqual(labels("2020-03-28T12:00:00Z", 24, false), [
    "28 Mar 2020 18:00",
    "29 Mar 2020 00:00",
    "06:00",
    "12:00",
  ]);
  const at = Date.UTC(2020, 0, 2, 3, 4);
  assert.equal(period({ from: at, to: at + 480_000 }, true), "2 Jan 2020 03:04 – 03:12");
  assert.equal(period({ from: at + 5000, to: at + 65_000 }, true), "2 Jan 2020 03:04:05 – 03:05:05");
});
