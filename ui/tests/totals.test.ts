import assert from "node:assert/strict";
import { test } from "node:test";
import { withDependencies } from "../app/services/dependencies.ts";
import { sampleOf, withTotals } from "../app/services/totals.ts";

test("only a range with many calls is sampled", () => {
  const hour = { from: 0, to: 3_600_000 };
  assert.equal(sampleOf(hour, [{ calls: 10e6 }]), null);
  assert.deepEqual(sampleOf(hour, [{ calls: 20e6 }, { calls: 30e6 }]), { from: 3_240_000, to: 3_600_000 });
});

test("edges have the counts of the range and the latencies of the sample", () => {
  const totals = [
    { client: "web", server: "api", connection_type: "", calls: 900, errors: 9, is_target: 0 },
    { client: "web", server: "api", connection_type: "messaging_system", calls: 3, errors: 0, is_target: 0 },
    { client: "api", server: "redis", connection_type: "database", calls: 500, errors: 5, is_target: 1 },
    { client: "api", server: "bank", connection_type: "virtual_node", calls: 2, errors: 2, is_target: 1 },
  ];
  const figures = { calls: 1, errors: 0, p50: 5, p95: 7, p99: 9 };
  const sampled = [{ ...figures, client: "api", target: "db.system=redis", db: "redis" }];
  const [graph, targets] = withTotals(totals, [{ ...figures, client: "web", server: "api" }], sampled);
  const edges = withDependencies(graph, targets, new Map());
  assert.deepEqual(
    edges.map(({ server, calls, errors, p95, dependency }) => [server, calls, errors, p95, dependency?.type]),
    [
      ["api", 900, 9, 7, undefined],
      ["api", 3, 0, Number.NaN, undefined],
      ["redis", 500, 5, 7, "database"],
      ["bank", 2, 2, Number.NaN, "host"],
    ],
  );
  assert.match(String(edges[3].targets), /^\(span.server.address = "bank" \|\| span.net.peer.name = "bank"/);
});

test("a total of several servers on one host names them, and has the latency of none", () => {
  const totals = [{ client: "api", server: "vm", connection_type: "database", calls: 500, errors: 5, is_target: 1 }];
  const sampled = ["redis", "mysql"].map((db) => ({ client: "api", target: "server.address=vm", db, p95: 7 }));
  const [edge] = withDependencies(...withTotals(totals, [], sampled), new Map());
  assert.deepEqual([edge.server, edge.calls, edge.p95], ["vm (mysql, redis)", 500, Number.NaN]);
});
