import assert from "node:assert/strict";
import { test } from "node:test";
import { json } from "../app/ask/api.ts";
import { type Alert, firing, queryLink, type Rule } from "../app/rules/data.ts";
import { byUrgency, linkOf, ruleText, traceLink } from "../app/rules/page.ts";
import { valueText } from "../app/rules/value.ts";
import { type Place, parse } from "../app/url.ts";

const HERE: Place = { page: "rules", trace: "", params: { tenant: "shop", from: "-7d" } };
const RULE: Rule = {
  type: "alerting",
  name: "Errors",
  query: "{ status = error }",
  language: "traceql",
  window: 300,
  health: "ok",
  lastEvaluation: "",
  state: "inactive",
};
const NOW = Date.parse("2026-01-01T12:00:00Z");
const ALERT: Alert = { labels: {}, annotations: {}, state: "firing", activeAt: "2026-01-01T11:50:00Z", value: "1e+00" };

test("an annotation is a link only if it is an http(s) URL or a path of the page", () => {
  assert.equal(linkOf("https://wiki.example/runbook?a=1"), "https://wiki.example/runbook?a=1");
  assert.equal(linkOf("/ui/search?q=x"), `${location.origin}/ui/search?q=x`);
  const others = [
    "javascript:alert(1)",
    " javascript:alert(1)",
    "data:text/html,x",
    "//other.example/ui/",
    "/\\other.example",
    "/flush",
    "/ui/../flush",
    "/ui/%2e%2e/flush",
    "http://",
    "https://wiki.example is down",
  ];
  for (const text of others) assert.equal(linkOf(text), undefined, text);
});

test("an alert leads to its trace, in the same tenant", () => {
  const link = (trace_id: string) => traceLink(HERE, { ...ALERT, annotations: { trace_id } });
  assert.equal(link("0af7651916cd43dd"), "/ui/trace/0af7651916cd43dd?from=-7d&tenant=shop");
  assert.equal(link("../../flush"), undefined);
  assert.equal(traceLink(HERE, ALERT), undefined);
});

test("the query of a rule opens in the view for its language, from before the alert", () => {
  const opened = (rule: Partial<Rule>, alert?: Alert) => {
    const { page, params } = parse(new URL(queryLink(HERE, { ...RULE, ...rule }, 30, NOW, alert), location.origin));
    assert.equal(Number(params.to), NOW - 30_000);
    return [page, params.q, (Number(params.to) - Number(params.from)) / 60_000];
  };
  const generatorURL = `https://skein.example/ui/metrics?q=chart&from=${NOW - 3_630_000}&to=${NOW - 30_000}`;
  assert.deepEqual(opened({}, { ...ALERT, generatorURL }), ["metrics", "chart", 60]);
  assert.deepEqual(opened({}), ["search", RULE.query, 5]);
  assert.deepEqual(opened({ query: "{ } | rate() > 1" }, ALERT), ["metrics", "{ } | rate() > 1", 15]);
  assert.deepEqual(opened({}, { ...ALERT, activeAt: "2025-01-01T00:00:00Z" }), ["search", RULE.query, 365]);
  assert.deepEqual(opened({ language: "sql", query: "SELECT 1" }, ALERT), ["sql", "SELECT 1", 5]);
  assert.deepEqual(opened({ language: "changes" }, ALERT), ["home", undefined, 15]);
  const old = { ...ALERT, activeAt: "2026-01-01T02:00:00Z", annotations: { query: "{ }" } };
  assert.deepEqual(opened({ language: "changes" }, old), ["home", undefined, 900], "from before the incident");
});

test("rules that fire or fail come first", () => {
  const rules: Rule[] = [
    { ...RULE, name: "quiet" },
    { ...RULE, name: "pending", state: "pending" },
    { ...RULE, name: "failing", health: "err" },
    { ...RULE, name: "firing", state: "firing", health: "err" },
  ];
  const ordered = byUrgency([{ name: "", file: "", interval: 60, rules }]);
  assert.deepEqual(
    ordered.map(([rule]) => rule.name),
    ["firing", "failing", "pending", "quiet"],
  );
});

test("values of alerts are written for people", () => {
  const values = ["1.5e+00", "1.23456e-01", "1.2345678e+06", "+Inf"];
  const text = (value: string, rule: Partial<Rule>, labels = {}) => valueText({ value, labels }, { ...RULE, ...rule });
  assert.deepEqual(
    values.map((value) => text(value, { language: "sql" })),
    ["1.5", "0.1235", "1,234,568", "+Inf"],
  );
  for (const [query, value, expected] of [
    ["{ status = error }", "1", "1 trace"],
    ['{ name = "GET /a-b" } | rate() by (name) > -1', "2.5", "2.5/s"],
    ["{ } | count_over_time() > 5", "12", "12 spans"],
    ["({ status = error } | rate()) / ({ } | rate()) > 0.05", "0.171", "17 %"],
    ["{ } | quantile_over_time(duration, .95) > 300ms", "0.424", "424 ms"],
    ["{ } | max_over_time(span.bytes) > 1", "7", "7"],
    ["({ } | rate()) * 60 > 1", "7", "7"],
  ]) {
    assert.equal(text(value, { query }), expected, query);
  }
  assert.equal(text("0.424", { language: "changes" }, { kind: "latency" }), "424 ms");
  assert.equal(text("0.33", { language: "changes" }, { kind: "errors" }), "33 %");
});

test("a firing alert belongs to the service in its labels, or else in its query", () => {
  const rules: Rule[] = [
    { ...RULE, name: "label", alerts: [{ ...ALERT, labels: { resource_service_name: "a" } }] },
    { ...RULE, name: "query", query: '{ resource.service.name="a" }', alerts: [ALERT] },
    { ...RULE, name: "negated", query: '{ resource.service.name != "a" }', alerts: [ALERT] },
    { ...RULE, name: "pending", alerts: [{ ...ALERT, state: "pending", labels: { service: "a" } }] },
  ];
  const names = (service?: string) =>
    firing([{ name: "", file: "", interval: 60, rules }], service).map(([, rule]) => rule.name);
  assert.deepEqual([names(), names("a"), names("b")], [["label", "query", "negated"], ["label", "query"], []]);
});

test("the filter of a changes rule is shown in words", () => {
  const shown = (query: string) => ruleText({ ...RULE, language: "changes", query });
  assert.equal(shown("{}"), "all incidents");
  assert.equal(shown('{"kinds":["errors","latency"]}'), "incidents with kinds: errors, latency");
});

test("an error of the rules API is shown as its message", async ({ mock }) => {
  const body = { status: "error", errorType: "unavailable", error: "the store is unavailable" };
  mock.method(globalThis, "fetch", async () => Response.json(body, { status: 503 }));
  await assert.rejects(json("/prometheus/api/v1/rules"), { message: "the store is unavailable" });
});
