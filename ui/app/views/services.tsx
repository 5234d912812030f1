// Services: who calls whom, how often, how fast, with how many errors, and how long messages wait.

import { useMemo } from "preact/hooks";
import { changes } from "../ask/analysis.ts";
import { sql } from "../ask/api.ts";
import { overviewRange, planFor, servicesStatement, totalsOf } from "../home/data.ts";
import { useKeys } from "../keys.ts";
import { Ask } from "../parts/ask.tsx";
import { markdownTable } from "../parts/formats.ts";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { Take } from "../parts/take.tsx";
import { adjust, askAgain, open, usePlace, useRange } from "../place.ts";
import { Ran } from "../search/ran.tsx";
import { useInput } from "../search/text.ts";
import { edgesOf, graphStatement, incidentAt, type Pair } from "../services/data.ts";
import { Graph, NODES_MAX } from "../services/graph.tsx";
import { callOf, Pairs, textsOf } from "../services/table.tsx";
import { count } from "../time.ts";
import { change, go, print } from "../url.ts";

function nodesOf(edges: Pair[]): Set<string> {
  return new Set(edges.flatMap(({ client, server }) => [client, server]));
}

export function Services() {
  const place = usePlace();
  const { q: typed = "", to, focus = "" } = place.params;
  const input = useInput(typed);
  const { query } = input;
  const asked = useRange();
  const within = useMemo(() => overviewRange(asked, to), [asked]);
  const load = useLoad((signal) => (query === undefined ? undefined : edgesOf(query, within, signal)), [query, within]);
  const found = load.data;
  // The map is useful without these two, and Home reports their errors.
  const incidents = useLoad((signal) => changes(within, signal), [within]).data?.incidents ?? [];
  const totals = useLoad(
    async (signal) => {
      if (typed) return [];
      const { plan } = await planFor(within, false, signal);
      return (await sql(servicesStatement(plan), signal)).map(totalsOf);
    },
    [typed, within],
  );
  useKeys(focus ? { Escape: () => adjust({ focus: "" }) } : {});
  const all = found?.edges ?? [];
  const run = (next: string) => {
    // No span has a database or host as its service, so its name selects its node.
    const named = all.find(({ server, dependency }) => dependency && [server, dependency.name].includes(next.trim()));
    if (named) open(change(place, { q: "", focus: named.server }));
    else if (next.trim() === typed) askAgain();
    else open(change(place, { q: next.trim(), focus: "" }));
  };
  const shown = focus ? all.filter(({ client, server }) => client === focus || server === focus) : all;
  const services = nodesOf(shown);
  const dependencies = new Map(
    shown.flatMap(({ server, dependency }) => (dependency ? [[server, dependency] as const] : [])),
  );
  const origins = [...services].filter((node) => incidentAt(node, incidents, dependencies.get(node))).length;
  const drawn = services.size > NODES_MAX ? shown.filter(({ dependency }) => !dependency) : shown;
  const choose = (node: string) => adjust({ focus: node });
  return (
    <div {...marked(load, "page")}>
      <h1 class="hidden">Services</h1>
      <Ask query={typed} range={within} run={run} action="Show" label="Filter traces (TraceQL)" takesText />
      <Ran input={input} />
      {(query !== undefined || !input.load.problem) && <LoadStatus load={load} />}
      {found && all.length === 0 && (
        <section class="card empty">
          <h2>No calls between services in this time range.</h2>
          <p>
            A call is a span whose parent belongs to another service, or that has a link to a span of another service.
          </p>
        </section>
      )}
      {all.length > 0 && shown.length === 0 && (
        <section class="card empty">
          <h2>No calls to or from {focus} in this time range.</h2>
          <button class="btn main" type="button" onClick={() => adjust({ focus: "" })}>
            Show all services
          </button>
        </section>
      )}
      {shown.length > 0 && (
        <>
          <div class="facts-bar">
            <span role="status">
              <b>{services.size - dependencies.size}</b>{" "}
              {services.size - dependencies.size === 1 ? "service" : "services"}, <b>{count(shown.length)}</b>{" "}
              {shown.length === 1 ? "edge" : "edges"}
              {focus && (
                <>
                  {" "}
                  around <b>{focus}</b>
                </>
              )}
            </span>
            {origins > 0 && (
              <span class="quiet">
                {origins === 1
                  ? "An incident originates in the highlighted node"
                  : `Incidents originate in the ${origins} highlighted nodes`}
              </span>
            )}
            {focus && (
              <button class="link" type="button" onClick={() => adjust({ focus: "" })}>
                Show all services
              </button>
            )}
            {focus && !dependencies.has(focus) && (
              <a class="link" href={print(go(place, "service", { name: focus }))}>
                Open service page
              </a>
            )}
            {drawn.length < shown.length && (
              <span class="quiet">Databases and hosts are listed only in the table.</span>
            )}
            {found?.warning && <span class="quiet">{found.warning}</span>}
            <span class="grow" />
            <Take
              statement={() => graphStatement(query ?? "", within)}
              markdown={() => markdownTable(textsOf(shown))}
              name="calls"
            />
          </div>
          {drawn.length > 0 && nodesOf(drawn).size <= NODES_MAX ? (
            <Graph
              pairs={drawn}
              totals={totals.state === "done" ? totals.data : undefined}
              focus={focus}
              incidents={incidents}
              hrefOf={(pair) => callOf(place, pair)}
              choose={choose}
            />
          ) : (
            <p class="notice quiet">
              {services.size} nodes are too many to draw. Select a service in the table to show it with its neighbours.
            </p>
          )}
          <Pairs choose={choose} pairs={shown} incidents={incidents} />
        </>
      )}
    </div>
  );
}
