// Services: who calls whom, how often, how fast, and with how many errors.

import { useEffect, useMemo, useState } from "preact/hooks";
import { problemText } from "../ask/api.ts";
import { quote } from "../ask/traceql.ts";
import { useKeys } from "../keys.ts";
import { Ask } from "../parts/ask.tsx";
import { type Column, Table } from "../parts/table.tsx";
import { Take } from "../parts/take.tsx";
import { adjust, open, usePlace } from "../place.ts";
import {
  CALLS_MIN,
  type Graph as Calls,
  comparisonText,
  graphStatement,
  isChanged,
  type Pair,
  pairs,
} from "../services/data.ts";
import { Graph } from "../services/graph.tsx";
import { clock, count, duration, percent, range, rangeName } from "../time.ts";
import { change, go, type Place, print } from "../url.ts";

/** Larger graphs show nothing; they begin as a table. */
const SERVICES_MAX = 60;

export function Services() {
  const place = usePlace();
  const { q: query = "", from = "", to = "", tenant = "", focus = "" } = place.params;
  const [round, setRound] = useState(0);
  const within = useMemo(() => range({ from, to }, Date.now()), [from, to, round]);
  const [found, setFound] = useState<Calls | null>(null);
  const [problem, setProblem] = useState("");
  useEffect(() => {
    document.title = "Services · Skein";
    const stop = new AbortController();
    pairs(query, within, stop.signal).then(
      (all) => {
        setFound(all);
        setProblem("");
      },
      (error) => !stop.signal.aborted && setProblem(problemText(error)),
    );
    return () => stop.abort();
  }, [query, within, tenant]);
  useKeys(focus ? { Escape: () => adjust({ focus: "" }) } : {});
  const run = (next: string) => {
    if (next.trim() === query) setRound((round) => round + 1);
    else open(change(place, { q: next.trim(), focus: "" }));
  };
  const all = found?.pairs ?? [];
  const shown = focus ? all.filter(({ client, server }) => client === focus || server === focus) : all;
  const services = new Set(shown.flatMap(({ client, server }) => [client, server]));
  const earlier = found ? [found.earlier.from, found.earlier.to].map((ms) => clock(ms, place.params.tz === "utc")) : [];
  return (
    <div class="page">
      <h1 class="hidden">Services</h1>
      <Ask query={query} range={within} run={run} action="Show" label="Only traces with (TraceQL)" />
      {problem && (
        <pre class="notice bad" role="alert">
          {problem}
        </pre>
      )}
      {!found && !problem && <p class="notice quiet">Reading…</p>}
      {found && all.length === 0 && (
        <section class="card empty">
          <h2>No service calls another in {rangeName(place.params)?.toLowerCase() ?? "this time"}.</h2>
          <p>A call is a span whose parent belongs to another service.</p>
        </section>
      )}
      {shown.length > 0 && (
        <>
          <div class="facts-bar">
            <span role="status">
              <b>{services.size}</b> services, <b>{count(shown.length)}</b> {shown.length === 1 ? "pair" : "pairs"}
              {focus && (
                <>
                  {" "}
                  around <b>{focus}</b>
                </>
              )}
            </span>
            <span class={shown.some(isChanged) ? "slower" : "quiet"}>{comparisonText(shown, earlier.join(" – "))}</span>
            {focus && (
              <button class="link" type="button" onClick={() => adjust({ focus: "" })}>
                Show all services
              </button>
            )}
            <span class="grow" />
            <Take statement={() => graphStatement(query, within)} name="calls" />
          </div>
          {services.size <= SERVICES_MAX ? (
            <Graph
              pairs={shown}
              focus={focus}
              hrefOf={(pair) => callOf(place, pair)}
              choose={(name) => adjust({ focus: name })}
            />
          ) : (
            <p class="notice quiet">
              {services.size} services are too many to draw. A click on one of them in the table draws it with its
              neighbours.
            </p>
          )}
          <Pairs pairs={shown} />
        </>
      )}
    </div>
  );
}

function callOf(place: Place, { client, server, change }: Pair): string {
  const service = (name: string) => `resource.service.name = ${quote(name)}`;
  const failed = change === "errors" ? " && status = error" : "";
  return print(go(place, "search", { q: `{ ${service(client)} } > { ${service(server)}${failed} }` }));
}

function Pairs({ pairs }: { pairs: Pair[] }) {
  const place = usePlace();
  const service = (key: "client" | "server", name: string): Column<Pair> => ({
    key,
    name,
    value: (pair) => pair[key],
    cell: (pair) => (
      <button
        type="button"
        class="value"
        title={`${pair[key]} with its neighbours`}
        onClick={() => adjust({ focus: pair[key] })}
      >
        <b>{pair[key]}</b>
      </button>
    ),
  });
  const quantile = (key: "p50" | "p95" | "p99"): Column<Pair> => ({
    key,
    name: key,
    isNumber: true,
    value: (pair) => pair[key],
    cell: (pair) => duration(pair[key]),
  });
  const columns: Column<Pair>[] = [
    service("client", "Caller"),
    service("server", "Called"),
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
      value: ({ errors, calls }) => errors / calls,
      cell: ({ errors, calls }) => percent(errors / calls),
      tone: ({ change, errors }) => (change === "errors" ? "errors" : errors === 0 ? "quiet" : ""),
    },
    quantile("p50"),
    { ...quantile("p95"), tone: ({ change }) => (change === "slower" ? "slower" : "") },
    quantile("p99"),
    {
      key: "change",
      name: "Since the time before",
      value: ({ change }) => change,
      cell: changeText,
      tone: (pair) => (pair.change === "errors" ? "errors" : isChanged(pair) ? "slower" : "quiet"),
    },
    {
      key: "spans",
      name: "Spans",
      cell: (pair) => (
        <a class="link cover" href={callOf(place, pair)}>
          Search
          <span class="hidden">
            {" "}
            calls of {pair.server} by {pair.client}
          </span>
        </a>
      ),
    },
  ];
  return (
    <section class="card list" aria-label="Calls">
      <Table
        label="Calls, table"
        columns={columns}
        rows={pairs}
        keyOf={({ client, server }) => `${client} ${server}`}
        order="-calls"
      />
    </section>
  );
}

function changeText({ change, before, calls }: Pair): string {
  if (change === "") return calls < CALLS_MIN ? "too few calls" : "too few calls before";
  if (change === "new") return "new";
  if (change === "slower") return `p95 was ${duration(before)}`;
  return change === "errors" ? `${percent(before)} errors before` : "the same";
}
