// Request rate, errors and duration of a service's groups as a table.

import { POD, VERSION } from "../ask/traceql.ts";
import { MINUTE_MS } from "../ask/volume.ts";
import type { Totals } from "../home/data.ts";
import { isFailing, number, rateUnit } from "../home/names.ts";
import { Name } from "../parts/name.tsx";
import { type Column, Table } from "../parts/table.tsx";
import { lineColour } from "../parts/timeplot.tsx";
import { usePlace } from "../place.ts";
import { count, duration, percent, period } from "../time.ts";
import { go, print } from "../url.ts";
import { GROUPS_MAX, type Groups, groupLabel, groupQuery } from "./data.ts";

const SHOWN = 15;

interface Props {
  label: string;
  groups: Groups;
  /** The groups that have a line in the charts, in the order of their colours. */
  lines?: string[];
}

export function GroupTable({ label, groups: { plan, scope, rows, isPart, isTruncated }, lines = [] }: Props) {
  const place = usePlace();
  const search = (q: string) => print(go(place, "search", { q }));
  const utc = place.params.tz === "utc";
  const rateOf = ({ perSecond }: Totals) => perSecond;
  const [factor, unit] = rateUnit(Math.max(...rows.map(rateOf)));
  const starts = rows.map(({ seen }) => seen?.from ?? 0).sort((a, b) => b - a);
  const newest = scope.by === VERSION && starts[0] - starts[1] > MINUTE_MS ? starts[0] : undefined;
  const seen: Column<Totals> = {
    key: "seen",
    name: "Seen",
    kind: "minor",
    value: (row) => row.seen?.from ?? null,
    cell: (row) => row.seen && period(row.seen, utc),
  };
  const figure = (
    key: string,
    name: string,
    value: (row: Totals) => number,
    show: (value: number) => string,
  ): Column<Totals> => ({ key, name, isNumber: true, value, cell: (row) => show(value(row)) });
  const columns: Column<Totals>[] = [
    {
      key: "group",
      name: scope.by === "name" ? "Operation" : scope.by === POD ? "Pod" : scope.by,
      value: ({ name }) => name,
      cell: ({ name, seen }) => (
        <a class="cover" href={search(groupQuery(plan, scope, name))}>
          {lines.includes(name) && <i class="dot" style={{ background: lineColour(lines.indexOf(name)) }} />}
          <Name text={groupLabel(name)} />
          {seen && seen.from === newest && <span class="quiet"> newest</span>}
        </a>
      ),
    },
    figure("requests", "Requests", ({ calls }) => Math.round(calls), count),
    figure("rate", "Rate", rateOf, (perSecond) => `${number(perSecond * factor)}/${unit}`),
    {
      ...figure("errors", "Errors", ({ errorRatio }) => errorRatio, percent),
      tone: (row) => (isFailing(row) ? "errors" : ""),
    },
    ...(["p50", "p95", "p99"] as const).map((key) => ({
      ...figure(key, plan.isExact ? key : `≈ ${key}`, (row) => row[key], duration),
      kind: key === "p95" ? "" : "minor",
    })),
    ...(rows.some((row) => row.seen) ? [seen] : []),
  ];
  return (
    <>
      {isPart && (
        <p class="measure quiet">
          Covers only {period(plan.range, utc)}, because the full time range has too many spans to scan.
        </p>
      )}
      {rows.length === 0 ? (
        <p class="notice quiet">No requests in this time range.</p>
      ) : (
        <Table
          label={label}
          columns={columns}
          rows={rows}
          keyOf={({ name }) => name}
          order="-requests"
          shown={SHOWN}
          kind="groups"
        />
      )}
      {isTruncated && <p class="measure quiet">Showing the {GROUPS_MAX} values with the most requests.</p>}
    </>
  );
}
