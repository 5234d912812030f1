// The first page: what changed, how the services are, and the way to why.

import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { cost as costOf, problemText, type QueryName, queryName } from "../ask/api.ts";
import { Changes } from "../home/changes.tsx";
import { Charts } from "../home/charts.tsx";
import { askAll, firstTrace, type Overview, overviewRange, servicesStatement, type Table } from "../home/data.ts";
import { Ask, Errors, Slowest } from "../home/side.tsx";
import { Services } from "../home/table.tsx";
import { Outdated, useMore } from "../later.tsx";
import { costText } from "../parts/progress.tsx";
import { changesRule } from "../parts/rule.ts";
import { Zoomed } from "../parts/shown.tsx";
import { Take } from "../parts/take.tsx";
import { open, usePlace } from "../place.ts";
import { Firing } from "../rules/firing.tsx";
import { clock, duration, period } from "../time.ts";
import { go, print } from "../url.ts";

const REFRESH_MS = 30_000;
/** How often the page looks for the first span. */
const WAIT_MS = 2000;

export function Home() {
  const place = usePlace();
  const { from = "", to = "", tz = "", tenant = "", whole } = place.params;
  const [round, setRound] = useState(0);
  const within = useMemo(() => overviewRange(from, to), [from, to, round]);
  const name = useMemo(queryName, [within, tenant, whole]);
  // After a change of the time range, the page shows the old figures until the new ones arrive.
  const [shown, setShown] = useState<Overview>({});
  // Ask before the browser draws, so that the server works meanwhile.
  useLayoutEffect(() => {
    const stop = new AbortController();
    const show = (part: Overview) => stop.signal.aborted || setShown((all) => ({ ...all, ...part }));
    askAll(within, Boolean(whole), stop.signal, name, show).catch((error) => show({ problem: problemText(error) }));
    return () => stop.abort();
  }, [name]);
  const { table, problem, latest } = shown;
  const hasNone = latest === null;
  useEffect(() => {
    document.title = "Skein";
  }, []);
  useEffect(() => {
    // A range in the past stays as it is.
    if (to && !hasNone) return;
    const look = () => document.hidden || setRound((round) => round + 1);
    const timer = setInterval(look, hasNone ? WAIT_MS : REFRESH_MS);
    return () => clearInterval(timer);
  }, [hasNone, to]);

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
  if (hasNone) return lazy.more ? <lazy.more.Welcome /> : lazy.problem && <Outdated />;
  const notice = problem && (
    <pre class="notice bad" role="alert">
      {problem}
    </pre>
  );
  if (!table) return notice || <p class="notice quiet">Loading…</p>;
  const utc = tz === "utc";
  if (typeof latest === "number")
    return (
      <div class="home">
        <Firing range={within} />
        <Nothing latest={latest} utc={utc} />
      </div>
    );
  const incidents = shown.changes?.incidents ?? [];
  const part = shown.part && period(shown.part, utc);
  return (
    <div class="home">
      {notice}
      <Firing range={within} />
      <Changes answer={shown.changes} problem={shown.changesProblem} silentFrom={table.silentFrom} utc={utc}>
        <Zoomed asked={within} shown={table.range} filled={table.filled} />
      </Changes>
      <Charts table={table} incidents={incidents} utc={utc} />
      <div class="columns">
        <div class="column">
          <Services table={table} incidents={incidents} paths={shown.paths} />
          <Ask />
        </div>
        <div class="column">
          <Slowest traces={shown.slow ?? []} time={part} utc={utc} />
          <Errors rows={shown.failed} time={part} />
        </div>
      </div>
      <Cost name={name} table={table} part={part} />
    </div>
  );
}

/** The cost of the table of services, and the buttons to copy or save it. */
function Cost({ name, table, part }: { name: QueryName; table: Table; part?: string }) {
  const [cost, setCost] = useState<Awaited<ReturnType<typeof costOf>>>(null);
  useEffect(() => {
    const stop = new AbortController();
    costOf(name, stop.signal).then((cost) => !stop.signal.aborted && setCost(cost));
    return () => stop.abort();
  }, [table]);
  return (
    <footer class="facts-bar cost">
      <span class="quiet">
        {cost && `Service table loaded in ${duration(cost.durationNanos)}, ${costText(cost)}. `}
        {part && `Requests and percentiles are estimated from rollups. The critical path covers only ${part}.`}
      </span>
      <Take statement={() => servicesStatement(table)} rule={changesRule} name="services" />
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
