import assert from "node:assert/strict";
import { test } from "node:test";
import { int64, tableFromArrays, timestamp } from "@uwdata/flechette";
import { keysOf } from "../app/metrics/colours.ts";
import { keyOf, read, readInstant } from "../app/metrics/data.ts";
import { statement } from "../app/metrics/plot.tsx";
import { stepMsOf, stepsNote, withFirstStep } from "../app/metrics/steps.ts";
import { positionsOf, runsOf } from "../app/parts/timeplot.tsx";
import { groupCondition, isGroupable } from "../app/service/data.ts";
import { chartsOf } from "../app/sql/chart.tsx";
import { rowsInOrder } from "../app/sql/order.ts";
import { Result } from "../app/sql/result.ts";
import { linesOf, rolesOf, stepAmong } from "../app/sql/series.ts";
import { FIRST, ignoresRange } from "../app/sql/statement.ts";
import { period } from "../app/time.ts";

const HOUR = 3_600_000;
const DAY = 24 * HOUR;

test("no line crosses a step without a value, and a single value stays", () => {
  const values = Float64Array.of(1, 1, 1, 1, Number.NaN, 1, Number.POSITIVE_INFINITY);
  assert.deepEqual(runsOf([0, 5, 20, 30, 35, 40, 45], values, 5), [[0, 1], [2], [3], [5]]);
});

test("the step of SQL rows shows a missing bin, but joins months and irregular times", () => {
  const runs = (times: number[]) => runsOf(times, new Float64Array(times.length), stepAmong(times)).length;
  assert.equal(runs([0, HOUR, 3 * HOUR, 6 * HOUR]), 3);
  assert.equal(runs([0, 1, 2, 3].map((month) => Date.UTC(2026, month))), 1);
  assert.equal(runs([1, 2, 40, 70, 150, 9000]), 2);
  assert.equal(runs([7]), 1);
});

test("a value is drawn within its step, and exported with its interval", () => {
  const range = { from: 0, to: 14 };
  assert.deepEqual(positionsOf({ times: [10, 20], stepMs: 10, drawnAt: "middle", range }), [5, 12]);
  assert.match(
    statement("q", range, DAY, true),
    /BIGINT.*time - INTERVAL '86400 seconds' AS step_start, time AS step_end/,
  );
  assert.doesNotMatch(statement("q", range, DAY, false), /BIGINT/);
});

test("a chart names the steps that it leaves out, and a zoom leaves out none", () => {
  assert.deepEqual(["1d", "1h30m", "90", "0s", "x"].map(stepMsOf), [DAY, 1.5 * HOUR, 90_000, undefined, undefined]);
  const range = { from: 13 * HOUR, to: 3 * DAY + HOUR };
  const note = stepsNote([2 * DAY, 3 * DAY], range, DAY, range.to, true);
  assert.match(
    note,
    /^Each point covers 1d\. 1 Jan 1970 13:00 – 2 Jan 00:00 is only .* since 4 Jan 1970 00:00 is still/,
  );
  assert.equal(stepsNote([DAY], { from: 0, to: DAY }, DAY, range.to, true), "Each point covers 1d.");
  assert.equal(withFirstStep(range, { ...range, from: -DAY }, DAY).from, 0);
  assert.equal(withFirstStep(range, range, DAY), range);
});

test("a period that ends today names that day if it began earlier", () => {
  const now = Date.now();
  assert.match(period({ from: now - 3 * DAY, to: now }, true), /– \d+ [A-Z]/);
});

test("series that differ only in a label's type have their own name, colour and total", () => {
  const codes = [{ intValue: "200" }, { stringValue: "200" }, { doubleValue: 200 }, { stringValue: "404" }];
  const sent = codes.map((value, at) => ({ labels: [{ key: "span.code", value }], value: at || undefined }));
  const { series } = read({ series: sent }, ["span.code"]);
  assert.deepEqual(
    series.map(({ name }) => name),
    ["200", '"200"', "200.0", "404"],
  );
  assert.equal(new Set(keysOf(series)).size, 4);
  const totals = readInstant({ series: sent }, ["span.code"]);
  assert.deepEqual(
    series.map((one) => totals.get(keyOf(one))),
    [0, 1, 2, 3],
  );
});

test("a number that the rows are grouped by names lines, wherever its column is", () => {
  const drawn = (columns: Record<string, number[]>) => {
    const t = [0, 0, HOUR, HOUR];
    const result = new Result([tableFromArrays({ t, ...columns }, { types: { t: timestamp() } })]);
    return linesOf(result, chartsOf(rolesOf(result))[0]).lines.map(({ name, values }) => `${name}: ${values}`);
  };
  const key = [200, 500, 200, 500];
  const n = [90, 3, 80, 3];
  const layouts: Record<string, number[]>[] = [
    { code: key, n },
    { c: key, n },
    { n, c: key },
  ];
  for (const columns of layouts) assert.deepEqual(drawn(columns), ["200: 90,80", "500: 3,3"]);
  const counts = new Result([tableFromArrays({ code: [200, 500], n: [9, 1] })]);
  assert.deepEqual(chartsOf(rolesOf(counts)), [{ kind: "bar", x: 0, y: 1 }]);
});

test("rows sort by every digit, with nulls last", () => {
  const columns = { big: [2n ** 60n + 1n, null, 2n ** 60n, -5n], name: ["v10", "v9", null, "V1"] };
  const result = new Result([tableFromArrays(columns, { types: { big: int64() }, useBigInt: true })]);
  assert.deepEqual(rowsInOrder(result, 0, false), [3, 2, 0, 1]);
  assert.deepEqual(rowsInOrder(result, 0, true), [0, 2, 3, 1]);
  assert.deepEqual(rowsInOrder(result, 1, false), [3, 1, 0, 2]);
});

test("a statement over spans without $start and $end ignores the time range", () => {
  const statements = ["SELECT '$start' FROM spans", FIRST, "SELECT 1", "SELECT * FROM system.blocks"];
  assert.deepEqual(statements.map(ignoresRange), [true, false, false, false]);
});

test("a service's requests are grouped by an attribute without a scope", () => {
  assert.deepEqual(["customer.tier", "span.a", "name", "event.a", "status", ""].map(isGroupable), [
    true,
    true,
    true,
    false,
    false,
    false,
  ]);
  assert.match(groupCondition({ service: "s", by: "customer.tier" }, "pro"), /&& \.customer\.tier = "pro"$/);
});
