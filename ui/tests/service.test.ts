import assert from "node:assert/strict";
import { test } from "node:test";
import { exportStatement, planOf, statements, totalsOf, UNSET } from "../app/home/data.ts";
import { charted, groupCondition, groupLabel, scopedPlan } from "../app/service/data.ts";

const REQUESTS = { sql: "is_entry", entries: "kind = server", rollups: "kind = server" };
const FIGURES = { calls: 10, errors: 0, perSecond: 1, errorRatio: 0, p50: 1, p95: 1, p99: 1 };

test("with a billion spans, the service page uses rollups or scans a bounded interval", () => {
  const source = { plan: planOf({ from: 0, to: 3_600_000 }, 1e9, REQUESTS, 1e9), part: { from: 0, to: 9000 } };
  for (const statement of statements(scopedPlan(source, { service: "a", by: "name" }))) {
    assert.doesNotMatch(statement, /FROM spans/);
    assert.match(statement, /resource.service.name = "a" \} \| count_over_time\(\) by \(name, status\)/);
  }
  const plan = scopedPlan(source, { service: "o'x", by: "span.it's" });
  assert.deepEqual(plan.range, source.part);
  assert.match(statements(plan)[0], /attr\('span.it''s'\).*= 'o''x'/s);
});

test("the charts include a rare group that fails or is slow", () => {
  const busy = Array.from({ length: 50 }, (_, at) => ({ ...FIGURES, name: `busy ${at}`, calls: 1000 - at }));
  const names = charted([...busy, { ...FIGURES, name: "", errors: 9 }, { ...FIGURES, name: "slow", p95: 9 }]);
  assert.deepEqual([names.length, names.slice(0, 3)], [7, ["", "slow", "busy 0"]]);
});

test("a group links to its spans, whatever the type of its value", () => {
  for (const [by, value, term] of [
    ["name", "7", 'name = "7"'],
    ["span.a b", "7", '(span."a b" = 7 || span."a b" = "7")'],
    ["span.a", "", 'span.a = ""'],
    ["span.a", UNSET, "span.a = nil"],
    ["resource.k8s.pod.name", UNSET, "((resource.k8s.pod.name = nil && resource.service.instance.id = nil))"],
  ]) {
    assert.equal(groupCondition({ service: "s", by }, value), `resource.service.name = "s" && ${term}`);
  }
});

test("a pod without k8s.pod.name is named by service.instance.id", () => {
  const scope = { service: "s", by: "resource.k8s.pod.name" };
  const [statement] = statements({ ...planOf({ from: 0, to: 60_000 }, 9, REQUESTS, 1e9), scope });
  assert.ok(statement.includes("coalesce(attr('resource.k8s.pod.name'), attr('resource.service.instance.id'))"));
  assert.match(groupCondition(scope, "b"), /pod.name = "b" \|\| \(\S+pod.name = nil && \S+instance.id = "b"\)/);
});

test("a missing attribute and an empty string are two groups", () => {
  const values = [null, ""].map((label) => totalsOf({ label }).name);
  assert.deepEqual(values.map(groupLabel), ["(not set)", '""']);
  const scope = { service: "s", by: "span.a", values };
  const [statement] = statements({ ...planOf({ from: 0, to: 60_000 }, 9, REQUESTS, 1e9), scope });
  assert.ok(statement.includes("(coalesce(attr('span.a')) IS NULL OR coalesce(attr('span.a')) = '')"));
});

test("an export names its grouping column and has whole nanoseconds", () => {
  const statement = (by: string) =>
    exportStatement({ ...planOf({ from: 0, to: 60_000 }, 9, REQUESTS, 1e9), scope: { service: "s", by } });
  assert.match(statement("customer"), /^SELECT label AS "customer", calls, errors, round\(p50_nanos\)::BIGINT/);
  assert.match(statement("errors"), /^SELECT label AS "\.errors"/);
  assert.match(statement("per_second"), /^SELECT label AS "\.per_second"/);
});

test("an export has the rates of its table, with the divisor from when the plan was made", () => {
  for (const spans of [9, 1e9]) {
    const plan = planOf({ from: 0, to: 60_000 }, spans, REQUESTS, 45_000);
    assert.match(exportStatement(plan), /^SELECT .*, per_second, error_ratio\n/);
    for (const statement of [exportStatement(plan), statements(plan)[0]]) {
      assert.match(statement, /calls::DOUBLE \/ 45 AS per_second/);
    }
  }
});
