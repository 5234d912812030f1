// Live: the matches of a query as they arrive, newest on top.

import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { spanKey } from "../ask/errors.ts";
import { useKeys } from "../keys.ts";
import { type Match, ROWS_MAX, Tail } from "../live/tail.ts";
import { AddColumn } from "../parts/addcolumn.tsx";
import { Ask } from "../parts/ask.tsx";
import { Copy } from "../parts/copy.tsx";
import { curl, shellText } from "../parts/formats.ts";
import { Grid, type GridColumn } from "../parts/grid.tsx";
import { Line } from "../parts/line.tsx";
import { adjust, open, usePlace } from "../place.ts";
import { Ran } from "../search/ran.tsx";
import { useInput } from "../search/text.ts";
import { attributesOf } from "../search/tokens.ts";
import { clock, count, duration, period } from "../time.ts";
import { change, go, print } from "../url.ts";

const ALL = "{ }";

const FIXED = [
  "start_time",
  "duration_nanos",
  "resource.service.name",
  "name",
  "status",
  "status_message",
  "trace_id",
  "span_id",
];

const STATES = { connecting: "Connecting…", following: "Following", failed: "Not connected" };

const PHONE_WIDTH_MAX = 600;

interface Column extends GridColumn {
  cell: (match: Match) => ComponentChildren;
}

/** The tail that was shown last. */
let latest: Tail | undefined;

export function Live() {
  const place = usePlace();
  const { q: typed = ALL, tenant = "", tz = "", cols = "" } = place.params;
  const input = useInput(typed);
  const { query = "" } = input;
  if (query && (latest?.query !== query || latest.tenant !== tenant)) latest = new Tail(query, tenant);
  // Until the query is known, the latest tail is kept aside: after Back, it is needed again.
  const tail = (query && latest) || new Tail("", tenant);
  const [, setDrawn] = useState({});
  const redraw = () => setDrawn({});
  const added = cols.split(",").filter(Boolean);
  const attributes = [...new Set([...attributesOf(query), ...added])].filter((name) => !FIXED.includes(name));

  useEffect(() => {
    const stop = new AbortController();
    if (query) tail.follow([...FIXED, ...attributes], redraw, stop.signal);
    return () => stop.abort();
  }, [tail, attributes.join()]);

  const { held, active, problem } = tail;
  const { counts, errors, total, gaps } = tail.shown;
  // A paused list keeps its rows, but they get the values of a new column.
  const current = new Map(held && tail.shown.rows.map((match) => [match.key, match]));
  const shown = held ? held.rows.map((match) => current.get(match.key) ?? match) : tail.shown.rows;
  const waiting = held ? total - held.total : 0;
  const utc = tz === "utc";
  const pause = () => {
    tail.held ??= tail.shown;
    redraw();
  };
  const resume = () => {
    tail.held = undefined;
    tail.active = -1;
    redraw();
  };
  const step = (by: number) => {
    // Otherwise Enter would press the button that has the focus.
    document.querySelector<HTMLElement>(".sheet")?.focus({ preventScroll: true });
    tail.active = Math.max(0, Math.min(shown.length - 1, tail.active + by));
    pause();
  };
  const traceOf = ({ span }: Match) => go(place, "trace", { span: String(span.span_id) }, String(span.trace_id));
  const choose = (row: number, event: MouseEvent) => {
    const trace = traceOf(shown[row]);
    tail.active = row;
    if (event.metaKey || event.ctrlKey || event.shiftKey) window.open(print(trace), "_blank", "noopener");
    else open(trace);
  };
  useKeys({
    j: () => step(1),
    k: () => step(-1),
    ArrowDown: () => step(1),
    ArrowUp: () => step(-1),
    Enter: () => shown[tail.active] && open(traceOf(shown[tail.active])),
    ...(held ? { Escape: resume } : {}),
  });
  const run = (next: string) => {
    latest = undefined;
    open(change(place, { q: next.trim() || ALL }));
  };
  const times: Column[] = [
    { name: "End", width: 120, cell: ({ span, end }) => (span.start_time ? clock(end, utc, true) : "") },
    {
      name: "Duration",
      width: 84,
      isNumber: true,
      cell: ({ span }) => (span.duration_nanos === null ? "–" : duration(Number(span.duration_nanos))),
    },
  ];
  const service: Column = {
    name: "Service",
    width: 190,
    cell: ({ span }) => <b class={span.status === "error" ? "bad" : ""}>{span["resource.service.name"]}</b>,
  };
  const name: Column = {
    name: "Name",
    width: 320,
    cell: (match) => (
      <a href={print(traceOf(match))} dir="auto">
        {String(match.span.name || "(no name)").slice(0, 200)}
      </a>
    ),
  };
  const status: Column = {
    name: "Status",
    width: attributes.length > 0 ? 260 : 480,
    cell: ({ span }) => {
      const reason = String(span.status_message || tail.reasons.get(spanKey(span)) || span.status);
      return (
        <span class={span.status === "error" ? "bad" : "quiet"} title={reason.slice(0, 2000)}>
          {reason.slice(0, 200)}
        </span>
      );
    },
  };
  const attribute = (key: string): Column => ({
    name: key.replace(/^(span|resource)\./, ""),
    width: 170,
    cell: ({ span }) =>
      span[key] === undefined ? <i class="quiet">not loaded</i> : String(span[key] ?? "–").slice(0, 200) || '""',
  });
  // A phone has room for two columns.
  const fixed = innerWidth <= PHONE_WIDTH_MAX ? [name, status, service, ...times] : [...times, service, name, status];
  const grid = [...fixed, ...attributes.map(attribute)];
  const last = (values: number[]) => values.slice(-10).reduce((sum, value) => sum + value, 0) / 10;
  return (
    <div class="page">
      <h1 class="hidden">Live</h1>
      <Ask query={typed === ALL ? "" : typed} range={lastHour()} run={run} action="Follow" takesText />
      <Ran input={input} />
      {problem && (
        <p class="notice load bad" role="alert">
          <span>{problem}</span>
        </p>
      )}
      {gaps.length > 0 && (
        <p class="notice load bad" role="status">
          Matches of {gaps.map((gap) => period(gap, utc)).join(", ")} may be missing: the list was not connected.
        </p>
      )}
      <section class="card charts live-charts" aria-label="Incoming spans">
        {(
          [
            ["Spans per second", counts, undefined],
            ["Errors per second", errors, errors.some((value) => value > 0) ? "errors" : undefined],
          ] as const
        ).map(([title, values, kind]) => (
          <div key={title} class="chart">
            <p>
              {title}{" "}
              <b class={kind && last(values) > 0 ? "errors" : ""}>
                {tail.state !== "following" || Number.isNaN(last(values)) ? "–" : last(values).toFixed(1)}
              </b>
            </p>
            <Line
              values={values}
              marked={kind && [0, values.length]}
              kind={kind}
              label={`${title} in the last two minutes`}
            />
          </div>
        ))}
      </section>
      <div class="facts-bar">
        {held && tail.state === "following" ? (
          <span class="pulse paused">Paused</span>
        ) : (
          <span class={tail.state === "following" ? "pulse" : "pulse off"}>{STATES[tail.state]}</span>
        )}
        <span class="quiet">
          {count(total)} {total === 1 ? "match" : "matches"} since {clock(tail.matches.since, utc)}
          {total > ROWS_MAX && `, of which the latest ${count(ROWS_MAX)} are listed`}
        </span>
        <span class="grow" />
        <Copy text={() => curl("/api/tail", `-NG --data-urlencode ${shellText(`q=${query}`)}`)} what="command">
          Copy as curl
        </Copy>
        <AddColumn add={(name) => adjust({ cols: [...new Set([...added, name])].join(",") })} />
        {held ? (
          <button class="btn main" type="button" onClick={resume}>
            {waiting > 0 ? `Show ${count(waiting)} new` : "Resume"}
          </button>
        ) : (
          <button class="btn" type="button" onClick={pause} disabled={shown.length === 0}>
            Pause
          </button>
        )}
      </div>
      {shown.length === 0 ? (
        <p class="notice quiet">Waiting for matching spans.</p>
      ) : (
        // The row must still be under the pointer when the button is released.
        <section class="card rows-card" onPointerDown={pause}>
          <Grid
            label="Matches, newest first"
            columns={grid}
            rows={shown.length}
            cell={(row, column) => grid[column].cell(shown[row])}
            active={active}
            choose={choose}
            height={620}
          />
        </section>
      )}
    </div>
  );
}

/** Returns the time range for suggestions: attributes and values of the last hour. */
function lastHour() {
  const to = Math.ceil(Date.now() / 60_000) * 60_000;
  return { from: to - 3_600_000, to };
}
