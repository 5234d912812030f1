// Where the time goes in all traces that a search finds.

import { useMemo } from "preact/hooks";
import { sql } from "../ask/api.ts";
import { text, weighted, within } from "../ask/sql.ts";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { Take } from "../parts/take.tsx";
import { usePlace } from "../place.ts";
import { count, duration, type Range } from "../time.ts";
import { COLOURS, serviceColours } from "../trace/colours.ts";
import { type Merged, ofWays } from "./tree.ts";
import { Flame } from "./view.tsx";

/** The most paths of calls that are asked for. Those with the least time are left out. */
const WAYS_MAX = 20_000;

function statement(query: string, range: Range): string {
  return `SELECT path AS call_path, coalesce(min(service), '') AS service, ${weighted()} AS spans,
  ${weighted("status = 'error'")} AS errors,
  sum(duration_nanos * weight) / 1e6 AS total_ms, sum(self_time_nanos * weight) / 1e6 AS self_ms
FROM span_tree(${text(query)}, ${within(range)}) GROUP BY 1 ORDER BY total_ms DESC NULLS LAST LIMIT ${WAYS_MAX}`;
}

export function FlameOfMany({ query, range }: { query: string; range: Range }) {
  const { sel } = usePlace().params;
  const load = useLoad(
    async (signal) => {
      const rows = await sql(statement(query, range), signal);
      const ways = rows.map(({ call_path, service, spans, errors, total_ms, self_ms }) => ({
        way: String(call_path),
        service: String(service),
        spans: Number(spans),
        errors: Number(errors),
        total: Math.round(Number(total_ms ?? 0) * 1e6),
        self: Math.round(Number(self_ms ?? 0) * 1e6),
      }));
      return { nodes: ofWays(ways), isCut: rows.length === WAYS_MAX };
    },
    [query, range],
  );
  const nodes = load.data?.nodes;
  const colours = useMemo(() => coloursOf(nodes ?? []), [nodes]);
  if (!nodes) return <LoadStatus load={load} text="Aggregating traces…" />;
  return (
    <section {...marked(load, "card")} aria-label="Flame graph">
      <header class="plot-head">
        <h2>Flame graph</h2>
        <span class="quiet">
          all spans of the matching traces{sel && ", ignoring the selection"}, grouped by call path:{" "}
          {duration(nodes[0].weight)} in {count(nodes.length - 1)} frames
          {load.data?.isCut && `, of only the ${count(WAYS_MAX)} call paths with the most time`}
        </span>
        <span class="grow" />
        <Take statement={() => statement(query, range)} name="call-paths" />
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
