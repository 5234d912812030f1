// All services in a table, the origins of incidents first.

import type { Incident } from "../ask/analysis.ts";
import { Line } from "../parts/line.tsx";
import { Name } from "../parts/name.tsx";
import { type Column, Table } from "../parts/table.tsx";
import { usePlace } from "../place.ts";
import { duration, mark, percent } from "../time.ts";
import { go, print } from "../url.ts";
import { type Table as Figures, lineOf, markedOf, type Service } from "./data.ts";
import { isShared } from "./incident.ts";
import { isFailing, number, rateUnit } from "./names.ts";

/** Rows before the reader asks for more. */
const SHOWN = 60;

const ENTRIES = "Root spans, and spans whose parent belongs to another service.";
const REQUESTS = "Server, consumer and root spans. If a service has none of these, all its spans count.";

interface ServicesProps {
  table: Figures;
  incidents: Incident[];
  paths?: Map<string, number>;
}

export function Services({ table, incidents, paths }: ServicesProps) {
  const place = usePlace();
  const rank = ({ name }: Service) => {
    const at = incidents.findIndex(({ origin }) => origin.service === name);
    return at < 0 ? incidents.length : at;
  };
  const services = [...table.services].sort((a, b) => rank(a) - rank(b));
  const known = services.flatMap(({ p50, p99 }) => [p50, p99]).filter((nanos) => nanos > 0);
  const [low, high] = [Math.min(...known) / 1.3, Math.max(...known) * 1.3];
  const x = (nanos: number) => (100 * Math.log(Math.max(nanos, low) / low)) / Math.log(high / low);
  const [factor, unit] = rateUnit(Math.max(...services.map(({ perSecond }) => perSecond)));
  const powers = [1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11].filter((nanos) => x(nanos) > 8 && x(nanos) < 96);
  const shownPowers = powers.filter((_, at) => at % Math.ceil(powers.length / 3) === 0);
  const widest = Math.max(...(paths?.values() ?? []), 0.01);
  const incidentOf = ({ name }: Service, ...kinds: Incident["kind"][]) =>
    incidents.find(({ origin, kind }) => origin.service === name && !isShared(origin) && kinds.includes(kind));
  // A fault in a rare operation, or in the network, does not move the percentiles of the service.
  const slower = (service: Service) => {
    const incident = incidentOf(service, "latency", "repeated_calls");
    return incident && (incident.unit !== "seconds" || service.p99 >= incident.after * 1e9) ? "slower" : "";
  };
  const quantile = (key: "p50" | "p95" | "p99", kind = ""): Column<Service> => ({
    key,
    name: table.isExact ? key : `≈ ${key}`,
    isNumber: true,
    kind,
    value: (service) => service[key],
    cell: (service) => duration(service[key]),
  });
  const columns: Column<Service>[] = [
    {
      key: "service",
      name: "Service (full time range)",
      value: ({ name }) => name,
      cell: ({ name }) => (
        <a
          class="cover"
          href={print(
            name
              ? go(place, "service", { name })
              : go(place, "search", { q: '{ resource.service.name = nil || resource.service.name = "" }' }),
          )}
        >
          <b>
            <Name text={name || "(no service)"} />
          </b>
        </a>
      ),
    },
    {
      key: "over time",
      name: "",
      kind: "spark calls",
      cell: ({ steps }) => <Line values={lineOf(steps, "perSecond")} />,
    },
    {
      key: "requests",
      name: <span title={table.isExact ? ENTRIES : REQUESTS}>Requests/{unit}</span>,
      isNumber: true,
      kind: "minor",
      value: ({ calls }) => calls,
      cell: ({ perSecond }) => number(perSecond * factor),
    },
    {
      key: "errors over time",
      name: "Error trend",
      kind: "spark",
      cell: (service) => {
        const incident = service.errors > 0 ? incidentOf(service, "errors") : undefined;
        const errors = lineOf(service.steps, "errors");
        return <Line values={errors} marked={incident && markedOf(table, incident)} kind="errors" />;
      },
    },
    {
      key: "errors",
      name: "Errors, %",
      isNumber: true,
      value: ({ errorRatio }) => errorRatio,
      cell: ({ errorRatio }) => percent(errorRatio).replace(" %", ""),
      tone: (service) =>
        service.errors === 0 ? "quiet" : isFailing(service) || incidentOf(service, "errors") ? "errors" : "",
    },
    {
      key: "spread",
      name: (
        <span class="spread marks">
          <span class="hidden">From p50 to p99</span>
          {shownPowers.map((nanos) => (
            <span key={nanos} style={{ left: `${x(nanos)}%` }}>
              {mark(nanos)}
            </span>
          ))}
        </span>
      ),
      kind: "wide",
      cell: (service) => (
        <Spread from={x(service.p50)} middle={x(service.p95)} to={x(service.p99)} isChanged={slower(service) !== ""} />
      ),
    },
    quantile("p50", "minor"),
    { ...quantile("p95"), tone: slower },
    { ...quantile("p99", "minor"), tone: slower },
    {
      key: "path",
      name: "Critical path",
      kind: "wide last",
      value: ({ name }) => paths?.get(name) ?? 0,
      cell: ({ name }) => (
        <span class="path-share">
          <i style={{ width: `${(60 * (paths?.get(name) ?? 0)) / widest}%` }} />
          {paths ? percent(paths.get(name) ?? 0) : ""}
        </span>
      ),
    },
  ];
  return (
    <section class="card list" aria-label="Services">
      <Table
        label="Services, table"
        columns={columns}
        rows={services}
        keyOf={({ name }) => name}
        shown={SHOWN}
        kind="services"
      />
    </section>
  );
}

/** From p50 (dot) over p95 (mark) to p99, on the logarithmic scale of all services. */
function Spread({ from, middle, to, isChanged }: { from: number; middle: number; to: number; isChanged: boolean }) {
  return (
    <span class={`spread${isChanged ? " changed" : ""}`} aria-hidden="true">
      <i class="bar-line" style={{ left: `${from}%`, width: `${Math.max(0.5, to - from)}%` }} />
      <i class="point" style={{ left: `${from}%` }} />
      <i class="tick" style={{ left: `${middle}%` }} />
    </span>
  );
}
