// All services in a table, those that changed first.

import { quote } from "../ask/traceql.ts";
import { Line } from "../parts/line.tsx";
import { type Column, Table } from "../parts/table.tsx";
import { usePlace } from "../place.ts";
import { duration, mark, percent, type Range } from "../time.ts";
import { go, print } from "../url.ts";
import { BINS, type Explained, type Service } from "./data.ts";
import { number, rateUnit } from "./names.ts";

/** Rows before the reader asks for more. */
const SHOWN = 60;

interface ServicesProps {
  services: Service[];
  changes: Explained[];
  paths?: Map<string, number>;
  within: Range;
}

export function Services({ services, changes, paths, within }: ServicesProps) {
  const place = usePlace();
  const seconds = (within.to - within.from) / 1000;
  const known = services.flatMap(({ p50, p99 }) => [p50, p99]).filter((nanos) => nanos > 0);
  const [low, high] = [Math.min(...known) / 1.3, Math.max(...known) * 1.3];
  const x = (nanos: number) => (100 * Math.log(Math.max(nanos, low) / low)) / Math.log(high / low);
  const [factor, unit] = rateUnit(Math.max(...services.map(({ calls }) => calls)) / seconds);
  const powers = [1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11].filter((nanos) => nanos > low && nanos < high);
  const shownPowers = powers.filter((_, at) => powers.length <= 4 || at % 2 === 0);
  const widest = Math.max(...(paths?.values() ?? []), 0.01);
  const changeOf = ({ name }: Service, kind: Explained["kind"]) =>
    changes.find((change) => change.service === name && change.kind === kind);
  /**
   * Returns the number of the part from which on a service has more errors, or the number of parts if its errors did
   * not rise.
   */
  const cutOf = (service: Service) => {
    // The time of the change is known only for the first changes.
    const since = changeOf(service, "errors")?.since;
    return since ? Math.round(((since - within.from) / (within.to - within.from)) * BINS) : BINS;
  };
  const slower = (service: Service) => (changeOf(service, "slower") ? "slower" : "");
  const quantile = (key: "p50" | "p95" | "p99", kind = ""): Column<Service> => ({
    key,
    name: key,
    isNumber: true,
    kind,
    value: (service) => service[key],
    cell: (service) => duration(service[key]),
  });
  const columns: Column<Service>[] = [
    {
      key: "service",
      name: "Service, whole time range",
      value: ({ name }) => name,
      cell: ({ name }) => (
        <a class="cover" href={print(go(place, "search", { q: `{ resource.service.name = ${quote(name)} }` }))}>
          <b>{name || "(no service)"}</b>
        </a>
      ),
    },
    { key: "over time", name: "", kind: "spark calls", cell: ({ callsOverTime }) => <Line values={callsOverTime} /> },
    {
      key: "requests",
      name: `Requests/${unit}`,
      isNumber: true,
      kind: "minor",
      value: ({ calls }) => calls,
      cell: ({ calls }) => number((calls / seconds) * factor),
    },
    {
      key: "errors over time",
      name: "",
      kind: "spark",
      cell: (service) => <Line values={service.errorsOverTime} cut={cutOf(service)} kind="errors" />,
    },
    {
      key: "errors",
      name: "Errors, %",
      isNumber: true,
      value: ({ errors, calls }) => errors / Math.max(1, calls),
      cell: ({ errors, calls }) => percent(errors / Math.max(1, calls)).replace(" %", ""),
      tone: (service) => (changeOf(service, "errors") ? "errors" : service.errors === 0 ? "quiet" : ""),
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
