// Metrics: up to five queries, each with its plot. All share the time and the crosshair.

import { useEffect, useMemo, useState } from "preact/hooks";
import { useKeys } from "../keys.ts";
import { aroundAlert } from "../metrics/alert.ts";
import { coloursOf } from "../metrics/colours.ts";
import { MetricsPlot } from "../metrics/plot.tsx";
import { Ask } from "../parts/ask.tsx";
import { useShown, Zoomed } from "../parts/shown.tsx";
import { Tabs } from "../parts/tabs.tsx";
import type { Style } from "../parts/timeplot.tsx";
import { adjust, askAgain, open, undoStep, usePlace, useRange } from "../place.ts";
import { change, listOf, printList } from "../url.ts";

const FIRST = [
  "{ } | rate() by (resource.service.name)",
  "{ } | quantile_over_time(duration, .95) by (resource.service.name)",
];
const NEXT = [
  "{ status = error } | rate() by (resource.service.name)",
  "{ } | histogram_over_time(duration)",
  "{ kind = server } | rate() by (name)",
];
const STYLES: [Style, string][] = [
  ["lines", "Lines"],
  ["areas", "Areas"],
];
const QUERIES_MAX = 5;
const STEPS = ["", "10s", "1m", "5m", "15m", "30m", "1h", "3h", "6h", "12h", "1d"];

export function Metrics() {
  const place = usePlace();
  const { q, tz = "", step = "", style = "lines" } = place.params;
  const queries = q ? listOf(q) : FIRST;
  const around = aroundAlert(place.params, Date.now());
  useEffect(() => {
    if (around) adjust(around);
  });
  const [keys, setKeys] = useState<string[][]>([]);
  const colours = useMemo(() => coloursOf(queries.map((_, at) => keys[at] ?? [])), [keys, q]);
  const within = useRange();
  const shown = useShown(within);
  const [cursor, move] = useState<number | null>(null);
  useKeys({ Escape: undoStep });
  const run = (next: string[]) => {
    const wanted = next.map((query) => query.trim()).filter(Boolean);
    if (printList(wanted) === printList(queries)) askAgain();
    else open(change(place, { q: printList(wanted) }));
  };
  const replace = (at: number, text: string) => run(queries.map((other, place) => (place === at ? text : other)));
  const suggestion = NEXT.find((query) => !queries.includes(query)) ?? NEXT[0];
  return (
    <div class="page metrics">
      <h1 class="hidden">Metrics</h1>
      <div class="facts-bar">
        <Tabs
          label="Chart style"
          options={STYLES}
          chosen={style}
          choose={(kind) => adjust({ style: kind === "lines" ? "" : kind })}
        />
        <label>
          Step{" "}
          <select value={step} onChange={(event) => adjust({ step: event.currentTarget.value })}>
            {[...new Set([...STEPS, step])].map((value) => (
              <option key={value} value={value}>
                {value || "automatic"}
              </option>
            ))}
          </select>
        </label>
        <span class="quiet">Drag to zoom, Shift+drag to compare. ◇ opens a trace.</span>
        <span class="grow" />
        <Zoomed asked={within} shown={shown} />
        {queries.length < QUERIES_MAX && (
          <button class="btn" type="button" onClick={() => run([...queries, suggestion])}>
            Add a query
          </button>
        )}
      </div>
      {queries.map((query, at) => (
        <section key={at} class="card" aria-label={`Query ${at + 1}`}>
          <Ask
            query={query}
            range={within}
            run={(text) => replace(at, text)}
            action="Run"
            label={`TraceQL metrics, query ${at + 1}`}
          >
            {queries.length > 1 && (
              <button
                class="btn"
                type="button"
                aria-label={`Remove query ${at + 1}`}
                onClick={() => run(queries.filter((_, other) => other !== at))}
              >
                ×
              </button>
            )}
          </Ask>
          {shown && !around && (
            <MetricsPlot
              query={query}
              range={shown}
              step={step}
              style={style as Style}
              utc={tz === "utc"}
              cursor={cursor}
              move={move}
              alert={Number(place.params.alert) || 0}
              edit={(text) => replace(at, text)}
              colours={colours}
              report={(own) => setKeys((all) => Object.assign([...all], { [at]: own }))}
            />
          )}
        </section>
      ))}
    </div>
  );
}
