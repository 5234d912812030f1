// Live: the matches of a query as they arrive, newest on top.

import { useEffect, useRef, useState } from "preact/hooks";
import { lines, problemText, Refused } from "../ask/api.ts";
import { useKeys } from "../keys.ts";
import { AddColumn } from "../parts/addcolumn.tsx";
import { Ask } from "../parts/ask.tsx";
import { Copy } from "../parts/copy.tsx";
import { Grid, type GridColumn } from "../parts/grid.tsx";
import { Line } from "../parts/line.tsx";
import { curl, shellText } from "../parts/take.tsx";
import { adjust, open, usePlace } from "../place.ts";
import { Ran } from "../search/ran.tsx";
import { traceqlOf } from "../search/text.ts";
import { attributesOf } from "../search/tokens.ts";
import { clock, count, duration } from "../time.ts";
import { change, go, print } from "../url.ts";

const ALL = "{ }";
const ROWS_MAX = 2000;
const LOOKBACK = "1m";
/** The lines beside the list show so many seconds. */
const SECONDS = 120;
const DRAWN_MS = 250;
const RETRY_MS = 2000;

const FIXED = ["start_time", "duration_nanos", "resource.service.name", "name", "status", "trace_id", "span_id"];

type Span = Record<string, string | number | null>;

/** The matches that have arrived. They change many times a second, so they are drawn less often. */
interface Arrived {
  /** The latest to arrive first, so that a long span is not dropped for its early start. */
  spans: Span[];
  /** Spans and errors of the last seconds, by the time of their arrival. */
  counts: number[];
  errors: number[];
  second: number;
  all: number;
  /** When the page opened, in Unix milliseconds. */
  since: number;
}

function begin(): Arrived {
  const zeros = () => new Array<number>(SECONDS).fill(0);
  return {
    spans: [],
    counts: zeros(),
    errors: zeros(),
    second: Math.floor(Date.now() / 1000),
    all: 0,
    since: Date.now(),
  };
}

function passTime(arrived: Arrived) {
  const now = Math.floor(Date.now() / 1000);
  for (; arrived.second < now; arrived.second++) {
    for (const counts of [arrived.counts, arrived.errors]) {
      counts.shift();
      counts.push(0);
    }
  }
}

/** Spans of the time before the page opened arrive all at once. They count for the second in which they ended. */
function secondsAgo(span: Span, { since, second }: Arrived): number {
  const ended = Date.parse(String(span.start_time)) + Number(span.duration_nanos ?? 0) / 1e6;
  return ended < since ? Math.max(0, second - Math.floor(ended / 1000)) : 0;
}

/** Spans arrive in batches, each in its sender's order. */
export function newestFirst(spans: Span[]): Span[] {
  return spans
    .map((span) => ({ span, start: Date.parse(String(span.start_time)) || 0 }))
    .sort((a, b) => b.start - a.start)
    .map(({ span }) => span);
}

export function Live() {
  const place = usePlace();
  const { q: typed = ALL, tenant = "", tz = "", cols = "" } = place.params;
  const query = traceqlOf(typed);
  const arrived = useRef(begin());
  /** The number of matches that had arrived when the reader stopped the list. */
  const heldAt = useRef(0);
  const [held, hold] = useState<Span[] | null>(null);
  const [problem, setProblem] = useState("");
  const [isOpen, setOpen] = useState(false);
  const [active, setActive] = useState(-1);
  const [round, setRound] = useState(0);
  const [, redraw] = useState({});
  const added = cols.split(",").filter(Boolean);
  const attributes = [...new Set([...attributesOf(query), ...added])].filter((name) => !FIXED.includes(name));
  const columns = [...FIXED, ...attributes].join(",");

  useEffect(() => {
    document.title = "Live · Skein";
    arrived.current = begin();
    hold(null);
    setActive(-1);
  }, [query, tenant]);
  useEffect(() => {
    const stop = new AbortController();
    let retry: ReturnType<typeof setTimeout>;
    const take = (text: string) => {
      const span: Span = JSON.parse(text);
      const { current } = arrived;
      passTime(current);
      current.all++;
      const second = SECONDS - 1 - secondsAgo(span, current);
      if (second >= 0) {
        current.counts[second]++;
        if (span.status === "error") current.errors[second]++;
      }
      current.spans.unshift(span);
      if (current.spans.length > ROWS_MAX) current.spans.length = ROWS_MAX;
    };
    setOpen(true);
    setProblem("");
    const parameters = new URLSearchParams({ q: query, columns, lookback: LOOKBACK });
    lines(`/api/tail?${parameters}`, take, stop.signal).catch((error) => {
      if (stop.signal.aborted) return;
      setOpen(false);
      setProblem(error instanceof Refused && error.status > 0 ? problemText(error) : "The connection was lost.");
      // Do not repeat a wrong query: it would be refused again.
      if (!(error instanceof Refused && error.status === 400)) {
        retry = setTimeout(() => setRound((round) => round + 1), RETRY_MS);
      }
    });
    const timer = setInterval(() => {
      if (document.hidden) return;
      passTime(arrived.current);
      redraw({});
    }, DRAWN_MS);
    return () => {
      stop.abort();
      clearTimeout(retry);
      clearInterval(timer);
    };
  }, [query, columns, tenant, round]);

  const { spans, counts, errors, all } = arrived.current;
  const shown = held ?? newestFirst(spans);
  const waiting = held ? all - heldAt.current : 0;
  const resume = () => {
    hold(null);
    setActive(-1);
  };
  const step = (by: number) => {
    if (!held) stopList();
    setActive(Math.max(0, Math.min(shown.length - 1, active + by)));
  };
  function stopList() {
    heldAt.current = all;
    hold(shown);
  }
  const traceOf = (span: Span) => go(place, "trace", { span: String(span.span_id) }, String(span.trace_id));
  useKeys({
    j: () => step(1),
    k: () => step(-1),
    ArrowDown: () => step(1),
    ArrowUp: () => step(-1),
    Enter: () => shown[active] && open(traceOf(shown[active])),
    ...(held ? { Escape: resume } : {}),
  });
  const run = (next: string) => open(change(place, { q: next.trim() || ALL }));
  const grid: GridColumn[] = [
    { name: "Start", width: 120 },
    { name: "Duration", width: 84, isNumber: true },
    { name: "Service", width: 190 },
    { name: "Name", width: 320 },
    { name: "Status", width: 70 },
    ...attributes.map((name) => ({ name: name.replace(/^(span|resource)\./, ""), width: 170 })),
  ];
  const cell = (row: number, column: number) => {
    const span = shown[row];
    if (column === 0) return span.start_time ? clock(Date.parse(String(span.start_time)), tz === "utc", true) : "";
    if (column === 1) return span.duration_nanos === null ? "–" : duration(Number(span.duration_nanos));
    if (column === 2) return <b>{span["resource.service.name"]}</b>;
    if (column === 3) {
      return (
        <a href={print(traceOf(span))} dir="auto">
          {String(span.name || "(no name)").slice(0, 200)}
        </a>
      );
    }
    if (column === 4) return <span class={span.status === "error" ? "bad" : "quiet"}>{span.status}</span>;
    return String(span[attributes[column - 5]] ?? "–").slice(0, 200);
  };
  const last = (values: number[]) => values.slice(-11, -1).reduce((sum, value) => sum + value, 0) / 10;
  return (
    <div class="page">
      <h1 class="hidden">Live</h1>
      <Ask query={typed === ALL ? "" : typed} range={lastHour()} run={run} action="Follow" takesText />
      <Ran typed={typed} query={query} />
      {problem && (
        <pre class="notice bad" role="alert">
          {problem}
        </pre>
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
              {title} <b class={kind && last(values) > 0 ? "errors" : ""}>{last(values).toFixed(1)}</b>
            </p>
            <Line
              values={values.slice(0, -1)}
              marked={kind && [0, values.length]}
              kind={kind}
              label={`${title} in the last two minutes`}
            />
          </div>
        ))}
      </section>
      <div class="facts-bar">
        <span class={isOpen ? "pulse" : "pulse off"}>{isOpen ? "Following" : "Not connected"}</span>
        <span class="quiet">
          {count(all)} {all === 1 ? "match" : "matches"} since {LOOKBACK.replace("m", " minute")} before this page
          opened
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
          <button class="btn" type="button" onClick={stopList} disabled={spans.length === 0}>
            Pause
          </button>
        )}
      </div>
      {shown.length === 0 ? (
        <p class="notice quiet">Waiting for matching spans.</p>
      ) : (
        // biome-ignore lint/a11y/noStaticElementInteractions: the button above does the same.
        // biome-ignore lint/a11y/useKeyWithClickEvents: so it does for keys.
        <section class="card rows-card" onClick={() => held || stopList()}>
          <Grid
            label="Matches, newest first"
            columns={grid}
            rows={shown.length}
            cell={cell}
            active={active}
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
