// The first page: what changed, how the services are, and the way to why.

import { useEffect, useRef } from "preact/hooks";
import { cost as costOf, type QueryName } from "../ask/api.ts";
import { Changes } from "../home/changes.tsx";
import { Charts } from "../home/charts.tsx";
import {
  askAll,
  exportStatement,
  firstTrace,
  type Overview,
  overviewRange,
  refreshMs,
  type Table,
} from "../home/data.ts";
import { Ask, Errors, Slowest } from "../home/side.tsx";
import { Services } from "../home/table.tsx";
import { loadMore, Outdated, useMore } from "../later.tsx";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { costText } from "../parts/progress.tsx";
import { Zoomed } from "../parts/shown.tsx";
import { Take } from "../parts/take.tsx";
import { catchUp, open, rangeHere, usePlace, useRange } from "../place.ts";
import { Firing } from "../rules/firing.tsx";
import { clock, duration, period } from "../time.ts";
import { go, print } from "../url.ts";

/** How often the page looks for the first span. */
const WAIT_MS = 2000;

export function Home() {
  const place = usePlace();
  const { to, tz = "", whole } = place.params;
  const load = useLoad<Overview>(
    (signal, show) => {
      catchUp();
      return askAll(overviewRange(rangeHere(), to), Boolean(whole), signal, show);
    },
    [useRange(), whole],
    (data) => (data?.latest === null ? WAIT_MS : refreshMs(to)),
  );
  const shown = load.data;
  const hasNone = shown?.latest === null;

  const isWaiting = useRef(false);
  useEffect(() => {
    const stop = new AbortController();
    // The reader has waited for the first span, so open its trace.
    if (isWaiting.current && !hasNone) {
      firstTrace(stop.signal).then(
        (trace) => trace && open(go(place, "trace", {}, trace)),
        () => {},
      );
    }
    isWaiting.current = hasNone;
    return () => stop.abort();
  }, [hasNone]);

  const lazy = useMore(hasNone);
  if (!shown) return <LoadStatus load={load} />;
  const { table, latest, missing } = shown;
  const utc = tz === "utc";
  if (latest === null) {
    return (
      <>
        <LoadStatus load={load} />
        {lazy.more ? <lazy.more.Welcome /> : lazy.problem && <Outdated />}
      </>
    );
  }
  if (latest !== undefined) {
    return (
      <div {...marked(load, "home")}>
        <LoadStatus load={load} />
        <Firing />
        <Nothing latest={latest} utc={utc} />
      </div>
    );
  }
  const incidents = shown.changes?.incidents ?? [];
  const part = shown.part && period(shown.part, utc);
  return (
    <div {...marked(load, "home")}>
      <LoadStatus load={load} />
      {missing.map((problem) => (
        <p key={problem} class="bad" role="alert">
          {problem}
        </p>
      ))}
      <Firing />
      <Changes answer={shown.changes} problem={shown.changesProblem} silentFrom={table.silentFrom} utc={utc}>
        <Zoomed asked={shown.asked} shown={table.range} filled={table.filled} />
      </Changes>
      <Charts table={table} incidents={incidents} utc={utc} />
      <div class="columns">
        <div class="column">
          <Services table={table} incidents={incidents} paths={shown.paths} />
          <Ask />
        </div>
        <div class="column">
          <Slowest traces={shown.slow ?? []} time={part} utc={utc} />
          <Errors failed={shown.failed} time={part} />
        </div>
      </div>
      <Cost name={shown.name} table={table} part={part} />
    </div>
  );
}

/** The cost of the table of services, and the buttons to copy or save it. */
function Cost({ name, table, part }: { name: QueryName; table: Table; part?: string }) {
  const cost = useLoad((signal) => costOf(name, signal), [name]).data;
  return (
    <footer class="facts-bar cost">
      <span class="quiet">
        {cost && `Service table loaded in ${duration(cost.durationNanos)}, ${costText(cost)}. `}
        {part && `Requests and percentiles are estimated from rollups. The critical path covers only ${part}.`}
      </span>
      <Take
        statement={() => exportStatement(table)}
        rule={async () => (await loadMore()).changesRule()}
        name="services"
      />
    </footer>
  );
}

function Nothing({ latest, utc }: { latest: number; utc: boolean }) {
  const place = usePlace();
  const to = Math.ceil(latest / 60_000) * 60_000 + 60_000;
  const href = print(go(place, "home", { from: String(to - 3_600_000), to: String(to) }));
  return (
    <section class="card empty">
      <h1>No spans in this time range</h1>
      <p>The latest span is from {clock(latest, utc, true)}.</p>
      <a class="btn main" href={href}>
        Show the last hour with data
      </a>
    </section>
  );
}
