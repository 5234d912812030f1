import assert from "node:assert/strict";
import { test } from "node:test";
import type { Incident, Requests } from "../app/ask/analysis.ts";
import { elapsed, latestPart, narrowed, zoomed } from "../app/ask/volume.ts";
import {
  lineOf,
  markedOf,
  overallSteps,
  planOf,
  secondsOf,
  servicesOf,
  statements,
  trimmed,
} from "../app/home/data.ts";
import {
  differenceText,
  figuresText,
  impactText,
  measuredText,
  measureOf,
  originText,
  stateOf,
  whyOf,
} from "../app/home/incident.ts";
import { comparisonOf } from "../app/search/data.ts";
import { instanceFirst } from "../app/search/differences.tsx";
import { range } from "../app/time.ts";
import { parse } from "../app/url.ts";

const MINUTE = 60_000;
const minutes = (from: number, to: number) => ({ from: from * MINUTE, to: to * MINUTE });
const REQUESTS = { sql: "is_entry", entries: "kind = server", rollups: "kind = server" };
const LATER = 1000 * MINUTE;
const SLOW_CALLS = '{ duration >= 33ms } > { name = "b" }';

const outage: Incident = {
  id: "errors:stock:GET /stock",
  origin: { service: "stock", operation: "GET /stock" },
  kind: "errors",
  start: 120,
  end: 180,
  summary: "",
  unit: "share",
  before: 0.01,
  after: 0.85,
  share: 0.85,
  affected: [{ service: "web", operation: "GET /" }],
  evidence: [],
  failure: [],
  traces: [],
  query: '{ resource.service.name = "stock" && status = error }',
};

test("an incident has its figures in their unit", () => {
  const expected: [Partial<Incident>, string][] = [
    [{}, "Errors: 85 % (was 1 %)"],
    [{ origin: { service: "db", operation: "" } }, "Errors in callers: 85 % (was 1 %)"],
    [{ kind: "latency", unit: "seconds", query: SLOW_CALLS }, "Latency in callers: 850 ms (was 10 ms)"],
    [{ kind: "waiting", unit: "seconds", before: 0.004, after: 37 }, "Wait time: 37.0 s (was 4.0 ms)"],
    [{ kind: "repeated_calls", unit: "calls", before: 1, after: 60 }, "Repeated calls: 60 (was 1)"],
    [{ kind: "traffic", unit: "per_second", before: 0.2, after: 0 }, "No spans (was 12/min)"],
    [{ kind: "waiting", unit: "share", before: 0.01, after: 0.5 }, "Unprocessed messages: 50 % (was 1 %)"],
  ];
  for (const [change, text] of expected) assert.equal(figuresText({ ...outage, ...change }), text);
  assert.equal(differenceText({ key: "resource.service.version", value: "1.5.0" }), "service.version = 1.5.0");
  assert.equal(differenceText({ key: "span.cart.lines", value: ">= 12" }), "cart.lines >= 12");
});

test("an incident goes on only while spans show it", () => {
  assert.deepEqual(stateOf(outage, undefined, true), ["ended", "1 Jan 1970 00:02 – 00:03"]);
  const open = { ...outage, end: null };
  assert.deepEqual(stateOf(open, undefined, true), ["ongoing", "since 1 Jan 1970 00:02"]);
  assert.deepEqual(stateOf(open, 8 * MINUTE, true), [
    "unresolved",
    "since 1 Jan 1970 00:02, no data after 1 Jan 1970 00:08",
  ]);
  assert.equal(stateOf({ ...open, kind: "traffic" }, 8 * MINUTE, true)[0], "ongoing");
  assert.equal(stateOf(open, undefined, true, 8 * MINUTE)[0], "ongoing at 1 Jan 1970 00:08");
});

test("Why? selects the incident's spans and keeps the healthy ones as the baseline", () => {
  const home = parse(new URL("http://localhost/ui/?from=3600000&to=7200000&tenant=a"));
  const compared = (change: Partial<Incident>) => {
    const { params } = whyOf(home, { ...outage, start: 6000, end: null, ...change });
    assert.equal(params.tenant, "a");
    const shown = range(params, LATER);
    return comparisonOf(params.q, shown, null, params.during);
  };
  assert.deepEqual(compared({}), { start: "3600", end: "7200", selected_start: "6000", selected_end: "7200" });
  assert.equal(compared({ end: 6600 }).selected_end, "6600");
  assert.equal(compared({ start: 3000 }).start, "2100", "the incident began before the time range");
  assert.equal(whyOf(home, { ...outage, start: 6000, kind: "traffic" }).params.from, "3600000");
});

test("origin type, impact and series are optional", () => {
  const empty = { ...outage, impact: { failed: 0, slowed: 0, requests: 0 }, series: { start: 0, step: 0, values: [] } };
  for (const old of [outage, empty]) assert.deepEqual([impactText(old), measureOf(old)], ["", undefined]);
  assert.deepEqual(originText(outage.origin), ["stock", "GET /stock"]);
  assert.deepEqual(originText({ ...outage.origin, type: "pod", name: "s-1" }), ["stock", "pod s-1"]);
  assert.deepEqual(originText({ ...outage.origin, type: "zone", name: "b" }), ["zone b", ""]);
  assert.equal(
    impactText({ ...outage, impact: { failed: 12, slowed: 0, requests: 9000 } }),
    "Of 9,000 user requests, 12 failed",
  );
  const measure = measureOf({ ...outage, series: { start: 0, step: 60, values: [0, null, 0.85, 0] } });
  assert.deepEqual(
    [measure?.values, measure?.marked, measure?.grid],
    [[0, Number.NaN, 0.85, 0], [2, 2], minutes(0, 4)],
  );
});

test("a view zooms if its spans fill only a part of the time", () => {
  const hour = minutes(0.5, 60.5);
  assert.deepEqual(zoomed(hour, [minutes(12, 13), minutes(20, 21)]), minutes(12, 21));
  assert.deepEqual(zoomed(hour, [minutes(55, 56), minutes(60, 61)]), minutes(55, 60.5));
  assert.equal(zoomed(hour, [minutes(3, 4), minutes(58, 59)]), hour);
  assert.equal(zoomed(hour, []), hour);
});

test("with a billion spans, the first page asks only what rollups answer", () => {
  for (const shown of [minutes(0.3, 15.3), minutes(0, 61), minutes(7, 30 * 1440)]) {
    const plan = planOf(shown, 1e9, REQUESTS, shown.to);
    const { range, grid, stepMs } = plan;
    for (const ms of [range.from, range.to, grid.from, grid.to, stepMs]) assert.equal(ms % MINUTE, 0);
    assert.ok((grid.to - grid.from) / stepMs <= 70);
    for (const statement of statements(plan)) assert.doesNotMatch(statement, /exact|FROM spans/);
  }
  const few = planOf(minutes(0, 8), 30_000, REQUESTS, LATER);
  assert.equal(few.stepMs, 10_000);
  assert.match(statements(few).join(), /FROM spans WHERE is_entry/);
  assert.deepEqual(markedOf(few, outage), [12, 18]);
});

test("a line ends before the step that is still filling", () => {
  assert.deepEqual(planOf(minutes(0, 61), 1e9, REQUESTS, 60.5 * MINUTE).grid, minutes(0, 60));
  assert.deepEqual(planOf(minutes(0, 1), 1e9, REQUESTS, 0.5 * MINUTE).grid, minutes(0, 1));
});

test("zoomed lines begin and end with requests", () => {
  const line = [0, 3, 0, 2, 0, 0];
  const figures = { name: "a", calls: 5, errors: 5, perSecond: 1, errorRatio: 1, p50: 1, p95: 1, p99: 1 };
  const steps = line.map((calls) => (calls > 0 ? { ...figures, calls, errors: calls } : undefined));
  const services = [{ ...figures, steps }];
  const table = trimmed({ ...planOf(minutes(0, 6), 1e9, REQUESTS, LATER), services });
  assert.deepEqual([table.grid, lineOf(table.services[0].steps, "errors")], [minutes(1, 4), [3, 0, 2]]);
  assert.deepEqual(lineOf(table.services[0].steps, "errorRatio"), [1, Number.NaN, 1]);
});

test("the steps of services come from lists or from rows, and add up", () => {
  const plan = { ...planOf(minutes(1, 4), 9, REQUESTS, LATER), stepMs: MINUTE };
  const listed = (service: string, starts: number[], calls: string, errors: string, p95: string) => {
    const step_starts = starts.map((minute) => minute * MINUTE).join();
    return {
      service,
      calls: 1,
      p50_nanos: 1,
      step_starts,
      step_calls: calls,
      step_errors: errors,
      step_p95_nanos: p95,
    };
  };
  const rows = [listed("", [3, 1], "120,30", "6,0", "5,7"), listed("b", [1, 4], "90,600", "30,1", ",2")];
  const all = servicesOf(plan, rows);
  assert.deepEqual(lineOf(all[0].steps, "perSecond"), [0.5, 0, 2]);
  assert.deepEqual(lineOf(all[0].steps, "p95"), [7, Number.NaN, 5]);
  assert.deepEqual(overallSteps(all), [
    { perSecond: 2, errorRatio: 0.25 },
    undefined,
    { perSecond: 2, errorRatio: 0.05 },
  ]);
  const step = { service: "a", time: 3 * MINUTE, calls: 120, errors: 30, p95_nanos: 4 };
  const [{ steps }] = servicesOf({ ...plan, isExact: false }, [{ service: "a" }, step]);
  assert.deepEqual(steps, [undefined, { calls: 120, errors: 30, p95: 4, perSecond: 2, errorRatio: 0.25 }, undefined]);
});

test("rollups count the spans that the server calls requests", () => {
  const first = (requests: Requests) => statements(planOf(minutes(0, 8), 1e9, requests, LATER))[0];
  assert.match(first(REQUESTS), /'\{ kind = server \} \| count_over_time/);
  assert.match(first({ ...REQUESTS, rollups: null }), /'\{ +\} \| count_over_time/);
});

test("lists read a late part with a bounded number of spans", () => {
  const steps = Array.from({ length: 60 }, (_, at) => ({ ...minutes(at, at + 1), spans: at === 59 ? 10 : 600 }));
  const volume = { shown: minutes(0, 60), spans: 59 * 600 + 10, steps };
  assert.equal(latestPart(volume, 40_000), volume.shown);
  assert.deepEqual(latestPart(volume, 1200), minutes(57, 59));
  assert.deepEqual(latestPart(volume, 60), { from: 59 * MINUTE - 6000, to: 59 * MINUTE });
  assert.deepEqual(latestPart({ shown: minutes(0, 1), spans: 600, steps: [steps[0]] }, 60), { from: 0, to: 6000 });
});

test("a rate is divided by the time that has spans, and a zoom does not end in the future", () => {
  const [shown, now] = [minutes(35, 37), 36 * MINUTE + 5000];
  const filled = narrowed(shown, 35 * MINUTE + 43_000, 36 * MINUTE + 3000);
  const plan = planOf(shown, 400, REQUESTS, now);
  assert.equal(secondsOf({ ...plan, filled }), 20);
  assert.equal(secondsOf({ ...plan, filled, now: now - 15_000 }), 20, "the browser's clock is behind");
  assert.equal(secondsOf({ ...plan, range: minutes(0, 60), filled, now: LATER }), 20);
  assert.equal(secondsOf({ ...plan, range: minutes(36, 37), filled }), 3);
  assert.equal(secondsOf({ ...plan, filled: narrowed(shown) }), 65, "too many spans to scan");
  assert.equal(narrowed(shown, now, now + 30), shown, "a single trace");
  assert.deepEqual(elapsed(shown, now, filled), { from: filled.from, to: now });
  assert.equal(elapsed(shown, LATER, filled), shown);
});

test("the figures of a pod's incident are labelled as those of all pods", () => {
  const origin = { ...outage.origin, type: "pod", name: "s-1" } as const;
  assert.equal(figuresText({ ...outage, origin }), "Errors, all pods: 85 % (was 1 %)");
  assert.deepEqual([{ ...outage, origin }, outage].map(measuredText), ["stock, all pods", "stock GET /stock"]);
});

test("the latency of a canary is named as its own", () => {
  const origin = { ...outage.origin, type: "version", name: "2.0" } as const;
  const canary: Incident = { ...outage, origin, kind: "latency", unit: "seconds", before: 0.05, after: 0.6 };
  assert.equal(figuresText(canary), "Latency excluding other services, version 2.0: 600 ms (was 50 ms)");
  // The server's error ratio is that of the whole service. Its summary has the canary's own.
  assert.equal(figuresText({ ...outage, origin }), "Errors, all versions: 85 % (was 1 %)");
});

test("of attributes that say the same, the instance comes first", () => {
  const [url, host] = ["span.http.url", "span.http.host"].map((key) => ({ key, value: "x" }));
  const pod = { key: "resource.service.instance.id", value: "pay-b" };
  const shares = { group: "common", service: "checkout", selected: 1, others: 0.4, condition: "" } as const;
  assert.deepEqual(instanceFirst({ ...shares, ...url, same: [host, pod] }), {
    ...shares,
    ...pod,
    service: null,
    condition: 'resource.service.instance.id = "pay-b"',
    same: [url, host],
  });
  const version = instanceFirst({ ...shares, key: "resource.service.version", value: "2", same: [host, pod] });
  assert.deepEqual([version.value, version.same], ["2", [pod, host]]);
});
