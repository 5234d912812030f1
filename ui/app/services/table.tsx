// The edges of the service map as a table.

import type { Incident } from "../ask/analysis.ts";
import { figuresText, toneOf, whyOf } from "../home/incident.ts";
import { isFailing } from "../home/names.ts";
import { type Column, Table } from "../parts/table.tsx";
import { usePlace } from "../place.ts";
import { count, duration, percent } from "../time.ts";
import { go, type Place, print } from "../url.ts";
import { incidentAt, keyOf, type Pair } from "./data.ts";

export function callOf(place: Place, pair: Pair): string {
  return print(go(place, "search", { q: pair.query ?? "" }));
}

/** The headings and the figures of the table, the busiest edge first. */
export function textsOf(pairs: Pair[]): string[][] {
  const rows = pairs
    .toSorted((a, b) => b.calls - a.calls)
    .map(({ client, server, calls, errorRatio, p50, p95, p99 }) => [
      client,
      server,
      count(calls),
      percent(errorRatio),
      ...[p50, p95, p99].map(duration),
    ]);
  return [["Caller", "Callee", "Calls", "Errors", "p50", "p95", "p99"], ...rows];
}

export function Pairs({
  pairs,
  incidents,
  choose,
}: {
  choose: (node: string) => void;
  pairs: Pair[];
  incidents: Incident[];
}) {
  const place = usePlace();
  const service = (key: "client" | "server", name: string): Column<Pair> => ({
    key,
    name,
    kind: "node",
    value: (pair) => pair[key],
    cell: (pair) => (
      <button type="button" class="value" title={`${pair[key]} with its neighbours`} onClick={() => choose(pair[key])}>
        <b>{pair[key]}</b>
        {key === "server" && pair.dependency && <span class="quiet"> {pair.dependency.type}</span>}
      </button>
    ),
  });
  const quantile = (key: "p50" | "p95" | "p99"): Column<Pair> => ({
    key,
    name: key,
    kind: key === "p95" ? "" : "minor",
    isNumber: true,
    value: (pair) => pair[key],
    cell: (pair) => duration(pair[key]),
  });
  const inCaller: Column<Pair> = {
    key: "caller p99",
    name: "p99 in caller",
    kind: "minor",
    isNumber: true,
    value: ({ callerP99 }) => callerP99 ?? null,
    cell: ({ callerP99 }) => callerP99 && duration(callerP99),
  };
  const waited = (key: "p50" | "p95"): Column<Pair> => ({
    key: `wait ${key}`,
    name: `Queue wait ${key}`,
    isNumber: true,
    value: ({ wait }) => wait?.[key] ?? null,
    cell: ({ wait }) => wait && duration(wait[key]),
  });
  const incident: Column<Pair> = {
    key: "incident",
    name: "Incident in callee",
    kind: "incident",
    cell: ({ server, dependency }) => {
      const found = incidentAt(server, incidents, dependency);
      return (
        found && (
          <a class={`above long-name wraps ${toneOf(found)}`} href={print(whyOf(place, found))} title={found.summary}>
            {figuresText(found)}
            {found.end !== null && " (ended)"}
          </a>
        )
      );
    },
  };
  const columns: Column<Pair>[] = [
    service("client", "Caller"),
    service("server", "Callee"),
    {
      key: "calls",
      name: "Calls",
      isNumber: true,
      value: ({ calls }) => calls,
      cell: ({ calls }) => count(calls),
    },
    {
      key: "errors",
      name: "Errors",
      isNumber: true,
      value: ({ errorRatio }) => errorRatio,
      cell: (pair) =>
        pair.errors > 0 ? (
          <a
            class="above"
            href={print(go(place, "search", { q: pair.failedQuery ?? "" }))}
            title="Search the failed calls"
          >
            {percent(pair.errorRatio)}
          </a>
        ) : (
          "0 %"
        ),
      tone: (pair) => (isFailing(pair) ? "errors" : pair.errors === 0 ? "quiet" : ""),
    },
    quantile("p50"),
    quantile("p95"),
    quantile("p99"),
    ...(pairs.some(({ callerP99, dependency }) => callerP99 && !dependency) ? [inCaller] : []),
    ...(pairs.some(({ wait }) => wait) ? [waited("p50"), waited("p95")] : []),
    ...(incidents.length > 0 ? [incident] : []),
    {
      key: "spans",
      name: "Spans",
      cell: (pair) => (
        <a class="link cover" href={callOf(place, pair)}>
          Search
          <span class="hidden">
            {" "}
            calls to {pair.server} from {pair.client}
          </span>
        </a>
      ),
    },
  ];
  return (
    <section class="card list" aria-label="Calls">
      <Table label="Calls, table" columns={columns} rows={pairs} keyOf={keyOf} order="-calls" kind="edges" />
    </section>
  );
}
