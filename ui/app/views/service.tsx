// One service: its alerts, incidents, request metrics, versions and dependencies.

import { useEffect } from "preact/hooks";
import { changes, type Incident } from "../ask/analysis.ts";
import { quote, VERSION } from "../ask/traceql.ts";
import { Changes } from "../home/changes.tsx";
import { overviewRange, planFor, refreshMs, UNSET, withFilled } from "../home/data.ts";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { Name } from "../parts/name.tsx";
import { Zoomed } from "../parts/shown.tsx";
import { askAgain, catchUp, open, rangeHere, usePlace, useRange } from "../place.ts";
import { Firing } from "../rules/firing.tsx";
import { Breakdown } from "../service/breakdown.tsx";
import { groupsOf, type Source } from "../service/data.ts";
import { GroupTable } from "../service/table.tsx";
import { edgesOf } from "../services/data.ts";
import { Pairs } from "../services/table.tsx";
import { period, type Range } from "../time.ts";
import { go, print } from "../url.ts";
import { Services } from "./services.tsx";

export function ServiceView() {
  const { name } = usePlace().params;
  // The key discards the previous service's data.
  return name ? <Service key={name} service={name} /> : <Services />;
}

interface Planned extends Source {
  /** The time range that was asked for. */
  within: Range;
  silentFrom?: number;
  isRefresh: boolean;
}

function Service({ service }: { service: string }) {
  const place = usePlace();
  const { to, tz, whole } = place.params;
  const asked = useRange();
  const rangeNow = () => {
    catchUp();
    return overviewRange(rangeHere(), to);
  };
  useEffect(() => {
    document.title = `Service ${service} · Skein`;
  }, []);
  const planned = useLoad<Planned>(
    async (signal, _, isRefresh) => {
      const within = rangeNow();
      const source = await planFor(within, Boolean(whole), signal, service);
      return { ...source, plan: await withFilled(source.plan, source.counted, signal), within, isRefresh };
    },
    [asked, whole],
    () => refreshMs(to),
  );
  const changed = useLoad(
    (signal) => changes(rangeNow(), signal, service),
    [asked],
    () => refreshMs(to),
  );
  const source = planned.data;
  const releases = changed.data?.releases?.filter((release) => release.service === service) ?? [];
  const search = (term: string) =>
    print(go(place, "search", { q: `{ resource.service.name = ${quote(service)}${term} }` }));
  return (
    <div {...marked(planned, `home service-page${source?.isRefresh ? " refreshed" : ""}`)}>
      <header class="facts-bar">
        <h1>
          <Name text={service} />
        </h1>
        <Zoomed asked={source?.within ?? asked} shown={source?.plan.range ?? null} filled={source?.plan.filled} />
        <span class="grow" />
        <a class="btn" href={search("")}>
          Search spans
        </a>
        <a class="btn" href={search(" && status = error")}>
          Search errors
        </a>
        <a class="btn" href={print(go(place, "services", { focus: service }))}>
          Show on map
        </a>
        <button class="btn" type="button" onClick={askAgain}>
          Refresh
        </button>
      </header>
      <Firing service={service} />
      <Changes
        answer={changed.state === "done" && changed.data ? { ...changed.data, releases } : undefined}
        problem={changed.problem}
        silentFrom={source?.silentFrom}
        utc={tz === "utc"}
      />
      <LoadStatus load={planned} />
      {source && (
        <>
          <Breakdown source={source} service={service} releases={releases} />
          <Versions source={source} service={service} />
          <Dependencies
            source={source}
            service={service}
            incidents={[...(changed.data?.incidents ?? []), ...(changed.data?.related ?? [])]}
          />
        </>
      )}
    </div>
  );
}

interface Props {
  source: Source;
  service: string;
}

function Versions({ source, service }: Props) {
  const load = useLoad((signal) => groupsOf(source, { service, by: VERSION }, signal), [source]);
  const isUnset = load.data?.rows.length === 1 && load.data.rows[0].name === UNSET;
  return (
    <section {...marked(load, "card list")} aria-label="Versions">
      <header>
        <h2>Versions</h2>
      </header>
      <LoadStatus load={load} />
      {isUnset && (
        <p class="measure quiet">Set the service.version resource attribute to compare versions and mark releases.</p>
      )}
      {load.data && !isUnset && <GroupTable label="Versions, table" groups={load.data} />}
    </section>
  );
}

function Dependencies({ source, service, incidents }: Props & { incidents: Incident[] }) {
  const place = usePlace();
  // A trace filter would lose the consumers of this service's messages, which are in other traces.
  const load = useLoad((signal) => edgesOf("", source.part, signal, service), [source]);
  const edges = load.data?.edges.filter(({ client, server }) => client === service || server === service) ?? [];
  const choose = (name: string) => {
    const isDependency = edges.some(({ server, dependency }) => dependency && server === name);
    open(isDependency ? go(place, "services", { focus: name }) : go(place, "service", { name }));
  };
  return (
    <>
      <h2>
        Callers and dependencies{" "}
        {!source.plan.isExact && <span class="quiet">{period(source.part, place.params.tz === "utc")}</span>}
      </h2>
      <LoadStatus load={load} />
      {load.data?.warning && <p class="quiet">{load.data.warning}</p>}
      {load.data && edges.length === 0 && <p class="quiet">No calls in this time range.</p>}
      {edges.length > 0 && (
        <div {...marked(load)}>
          <Pairs pairs={edges} incidents={incidents} choose={choose} />
        </div>
      )}
    </>
  );
}
