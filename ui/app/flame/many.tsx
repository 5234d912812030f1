// Where the time goes in all traces that a search finds.

import { useEffect, useMemo, useState } from "preact/hooks";
import { problemText, sql } from "../ask/api.ts";
import { text, weighted, within } from "../ask/sql.ts";
import { Take } from "../parts/take.tsx";
import { usePlace } from "../place.ts";
import { count, duration, type Range } from "../time.ts";
import { COLOURS, serviceColours } from "../trace/colours.ts";
import { type Merged, ofWays } from "./tree.ts";
import { Flame } from "./view.tsx";

/** The most paths of calls that are asked for. Those with the least time are left out. */
const WAYS_MAX = 20_000;

function statement(query: string, range: Range): string {
  return `SELECT path AS way, coalesce(min(service), '') AS service, ${weighted()} AS spans,
  ${weighted("status = 'error'")} AS errors, sum(duration_nanos * weight) AS total, sum(self_time_nanos * weight) AS self
FROM span_tree(${text(query)}, ${within(range)}) GROUP BY 1 ORDER BY total DESC NULLS LAST LIMIT ${WAYS_MAX}`;
}

export function FlameOfMany({ query, range }: { query: string; range: Range }) {
  const { tenant, sel } = usePlace().params;
  const [nodes, setNodes] = useState<Merged | null>(null);
  const [problem, setProblem] = useState("");
  useEffect(() => {
    const stop = new AbortController();
    sql(statement(query, range), stop.signal).then(
      (rows) => {
        setProblem("");
        setNodes(
          ofWays(
            rows.map(({ way, service, spans, errors, total, self }) => ({
              way: String(way),
              service: String(service),
              spans: Number(spans),
              errors: Number(errors),
              total: Number(total ?? 0),
              self: Number(self ?? 0),
            })),
          ),
        );
      },
      (error) => !stop.signal.aborted && setProblem(problemText(error)),
    );
    return () => stop.abort();
  }, [query, range, tenant]);
  const colours = useMemo(() => coloursOf(nodes ?? []), [nodes]);
  if (problem) return <pre class="notice bad">{problem}</pre>;
  if (!nodes) return <p class="notice quiet">Aggregating traces…</p>;
  return (
    <section class="card" aria-label="Flame graph">
      <header class="plot-head">
        <h2>Flame graph</h2>
        <span class="quiet">
          all spans of the matching traces{sel && ", ignoring the selection"}, grouped by call path:{" "}
          {duration(nodes[0].weight)} in {count(nodes.length - 1)} frames
        </span>
        <span class="grow" />
        <Take statement={() => statement(query, range)} name="ways" />
      </header>
      <Flame nodes={nodes} colourOf={(service) => colours.get(service) ?? COLOURS} />
    </section>
  );
}

/** Services by their own work; the first seven get a colour. */
export function coloursOf(nodes: Merged): Map<string, number> {
  const work = new Map<string, number>();
  for (const { service, self } of nodes.slice(1)) work.set(service, (work.get(service) ?? 0) + self);
  const order = [...work].sort(([, a], [, b]) => b - a).map(([service]) => service);
  return serviceColours(order);
}
