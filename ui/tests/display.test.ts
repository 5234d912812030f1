import assert from "node:assert/strict";
import { test } from "node:test";
import { float32, int64, list, struct, tableFromArrays, utf8 } from "@uwdata/flechette";
import { read } from "../app/metrics/data.ts";
import { markdownTable, notebookCell } from "../app/parts/formats.ts";
import { axisText, pointTime, valueMarks } from "../app/parts/timeplot.tsx";
import { type Alert, firing, queryLink, type Rule } from "../app/rules/data.ts";
import { Result } from "../app/sql/result.ts";
import { linesOf } from "../app/sql/series.ts";
import { percent } from "../app/time.ts";
import { parse } from "../app/url.ts";

test("only none is 0 %, and only all is 100 %", () => {
  assert.deepEqual([249 / 250, 0.9996, 0.999_999, 1, 0.1 * 3 + 0.7, 1e-6, 0, 0 / 0].map(percent), [
    "99.6 %",
    "99.96 %",
    "> 99.99 %",
    "100 %",
    "100 %",
    "< 0.01 %",
    "0 %",
    "–",
  ]);
});

test("a series without a label is named nil, and its link has typed values", () => {
  const p = { key: "p", value: { doubleValue: 0.95 } };
  const code = { key: "span.code", value: { stringValue: "200" } };
  const { series } = read({ series: [{ labels: [code, p] }, { labels: [p] }] }, ["span.code"]);
  assert.deepEqual(
    series.map(({ name, terms }) => [name, terms]),
    [
      ["200", [["span.code", "=", code.value]]],
      ["nil", [["span.code", "=", null]]],
    ],
  );
});

test("a quantile has a round name", () => {
  const series = [0.55, 0.999].map((doubleValue) => ({ labels: [{ key: "p", value: { doubleValue } }] }));
  assert.deepEqual(
    read({ series }).series.map(({ name }) => name),
    ["p55", "p99.9"],
  );
});

test("an axis has negative marks and short labels, and a point has its seconds", () => {
  assert.deepEqual(valueMarks(20, -80), [-75, -50, -25, 0]);
  const show = (value: number) => value.toLocaleString("en-US", { maximumSignificantDigits: 3 });
  assert.deepEqual(
    [12_500_000, 250_000, 0.000_002_5].map((value) => axisText(value, show)),
    ["12.5M", "250,000", "2.5E-6"],
  );
  assert.match(pointTime([60_000, 70_000], 0, true), / 00:01:00$/);
  assert.match(pointTime([60_000, 120_000], 0, true), / 00:01$/);
});

test("rows with the same time are separate lines, or the chart says that it hides some", () => {
  const drawn = (columns: Record<string, unknown[]>) => {
    const { lines, note } = linesOf(new Result([tableFromArrays({ time: [1, 1], n: [570, 30], ...columns })]), {
      x: 0,
      y: 1,
    });
    return [lines.map(({ name, values }) => `${name}: ${values}`), note !== ""];
  };
  const service = ["web", "web"];
  assert.deepEqual(drawn({ service, status: ["ok", "error"] }), [["web · ok: 570", "web · error: 30"], false]);
  assert.deepEqual(drawn({ service, code: [200, 500] }), [["web · 200: 570", "web · 500: 30"], false]);
  assert.deepEqual(drawn({ service }), [["web: 570"], true]);
});

test("nested and single-precision values keep their digits", () => {
  const types = { single: float32(), big: list(int64()), pair: struct({ key: utf8() }) };
  const columns = { single: [0.1], big: [[9_007_199_254_740_993n]], pair: [{ key: "a" }] };
  const result = new Result([tableFromArrays(columns, { types, useBigInt: true })]);
  assert.deepEqual(
    [0, 1, 2].map((column) => result.text(0, column)),
    ["0.1", "[9007199254740993]", '{key: "a"}'],
  );
});

test("a notebook cell is valid Python, and a cut Markdown table says so", () => {
  assert.equal(notebookCell('SELECT 1 ORDER BY "a"'), 'server.sql("""SELECT 1 ORDER BY "a\\"""").to_pandas()');
  assert.equal(markdownTable([["a"], ["x|y"]], 51), "| a |\n| --- |\n| x\\|y |\n\nThe first 50 of 51 rows.");
});

test("an alert's chart marks the evaluation that fired, and incidents come first", () => {
  const at = (time: string) => Date.parse(`2026-01-01T${time}:00Z`);
  const generatorURL = `/ui/metrics?q=x&from=${at("10:30")}&to=${at("11:30")}`;
  const alert: Alert = {
    labels: {},
    annotations: {},
    state: "firing",
    activeAt: "2026-01-01T11:21:00Z",
    firedAt: "2026-01-01T11:23:00Z",
    value: "1",
    generatorURL,
  };
  const rule: Rule = {
    type: "alerting",
    name: "Many",
    query: "x",
    language: "traceql",
    window: 60,
    duration: 90,
    health: "ok",
    lastEvaluation: "",
    alerts: [alert],
  };
  const incident: Rule = { ...rule, name: "Incident", language: "changes", duration: 0 };
  const [[, first], [, , fired]] = firing([{ name: "", file: "", interval: 60, rules: [rule, incident] }]);
  assert.deepEqual([first, fired], [incident, at("11:23")]);
  const link = queryLink(parse(new URL(location.href)), rule, 0, at("11:31"), alert, fired);
  assert.equal(parse(new URL(link, location.href)).params.alert, String(at("11:23")));
});
