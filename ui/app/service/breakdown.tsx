// Charts and a table of a service's request rate, errors and duration, by operation or by any attribute.

import { useState } from "preact/hooks";
import type { Release } from "../ask/analysis.ts";
import { POD, VERSION } from "../ask/traceql.ts";
import { exportStatement, lineOf, type Plan, type Rates, type Service, UNSET } from "../home/data.ts";
import { plain } from "../metrics/plot.tsx";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { Tabs } from "../parts/tabs.tsx";
import { Take } from "../parts/take.tsx";
import { TimePlot } from "../parts/timeplot.tsx";
import { adjust, open, usePlace } from "../place.ts";
import { columns } from "../search/complete.ts";
import { duration, percent } from "../time.ts";
import { change } from "../url.ts";
import { breakdownOf, groupLabel, isGroupable, type Source } from "./data.ts";
import { GroupTable } from "./table.tsx";

const PRESETS: [string, string][] = [
  ["resource.service.name", "Total"],
  ["name", "Operation"],
  [VERSION, "Version"],
  [POD, "Pod"],
];
const SUGGESTIONS_MAX = 1000;

export function Breakdown({ source, service, releases }: { source: Source; service: string; releases: Release[] }) {
  const by = (usePlace().params.by ?? "name").replace(/^\./, "");
  const isValid = isGroupable(by);
  const load = useLoad((signal) => (isValid ? breakdownOf(source, { service, by }, signal) : undefined), [source, by]);
  const data = load.data?.groups.scope.by === by ? load.data : undefined;
  return (
    <section {...marked(load, "card")} aria-label="Breakdown">
      <header class="plot-head">
        <h2>Group by</h2>
        <Tabs label="Group by" options={PRESETS} chosen={by} choose={(key) => adjust({ by: key })} />
        <AttributeField key={by} value={PRESETS.some(([key]) => key === by) ? "" : by} />
      </header>
      {isValid ? (
        <LoadStatus load={data || load.state !== "outdated" ? load : { ...load, state: "loading" }} />
      ) : (
        <p class="notice bad" role="alert">
          Cannot group by "{by}". Enter a span or resource attribute, such as http.route or resource.host.name.
        </p>
      )}
      {data && (
        <>
          {data.groups.rows.length === 1 && data.groups.rows[0].name === UNSET && (
            <p class="notice">No request of this service has a value for {by}.</p>
          )}
          {data.series.length > 0 && <Charts plan={data.plan} series={data.series} releases={releases} />}
          <GroupTable label="Breakdown, table" groups={data.groups} lines={data.series.map(({ name }) => name)} />
          <Take statement={() => exportStatement(data.groups.plan)} name="requests" />
        </>
      )}
    </section>
  );
}

function AttributeField({ value }: { value: string }) {
  const [wasFocused, setFocused] = useState(false);
  const { data = [] } = useLoad(() => (wasFocused ? columns() : undefined), [wasFocused]);
  const names = new Set(data.slice(0, SUGGESTIONS_MAX).map(({ scope, key }) => `${scope}.${key}`));
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        adjust({ by: String(new FormData(event.currentTarget).get("by")).trim() });
      }}
    >
      <span class="field">
        <input
          name="by"
          list="attributes"
          defaultValue={value}
          aria-label="Other attribute"
          placeholder="Other attribute"
          spellcheck={false}
          onFocus={() => setFocused(true)}
        />
      </span>
      <datalist id="attributes">
        {[...names].map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
      <button class="btn" type="submit">
        Apply
      </button>
    </form>
  );
}

function Charts({
  plan: { grid, stepMs, isExact },
  series,
  releases,
}: {
  plan: Plan;
  series: Service[];
  releases: Release[];
}) {
  const place = usePlace();
  const [cursor, move] = useState<number | null>(null);
  const times = series[0].steps.map((_, at) => grid.from + (at + 1) * stepMs);
  const chart = (title: string, show: (value: number) => string, key: keyof Rates | "p95") => (
    <div>
      <h3>{title}</h3>
      <TimePlot
        label={`${title} over time. The table below has the totals.`}
        times={times}
        stepMs={stepMs}
        drawnAt="middle"
        lines={series.map((group) => ({
          name: groupLabel(group.name),
          values: Float64Array.from(lineOf(group.steps, key)),
        }))}
        markers={releases.map(({ time, version }) => ({ ms: time * 1000, label: version }))}
        style="lines"
        show={show}
        range={grid}
        utc={place.params.tz === "utc"}
        cursor={cursor}
        move={move}
        marked={-1}
        height={190}
        zoom={({ from, to }) => open(change(place, { from: String(from), to: String(to) }))}
      />
    </div>
  );
  return (
    <div class="service-charts">
      {chart("Requests per second", plain, "perSecond")}
      {chart("Error rate", percent, "errorRatio")}
      {chart(isExact ? "p95 duration" : "≈ p95 duration", duration, "p95")}
    </div>
  );
}
