// Requests, errors and durations of all services over time.

import { Line } from "../parts/line.tsx";
import { sum } from "../stats/change.ts";
import { clock, count, duration, percent, type Range } from "../time.ts";
import { BINS, type Explained, type Service } from "./data.ts";
import { rate } from "./names.ts";

interface ChartsProps {
  services: Service[];
  changes: Explained[];
  within: Range;
  utc: boolean;
}

export function Charts({ services, changes, within, utc }: ChartsProps) {
  const seconds = (within.to - within.from) / 1000;
  const overTime = (of: (service: Service) => number[]) =>
    Array.from({ length: BINS }, (_, bin) => services.reduce((sum, service) => sum + of(service)[bin], 0));
  const calls = overTime(({ callsOverTime }) => callsOverTime);
  const failed = overTime(({ errorsOverTime }) => errorsOverTime);
  const shares = calls.map((calls, bin) => (calls > 0 ? failed[bin] / calls : 0));
  const changeOf = (kind: Explained["kind"], service?: string) =>
    changes.find((change) => change.kind === kind && change.since > 0 && (!service || change.service === service));
  const cutOf = (change?: Explained) =>
    change && Math.round(((change.since - within.from) / (within.to - within.from)) * BINS);
  const [first] = services;
  const [failing, slower] = [changeOf("errors"), changeOf("slower", first.name)];
  const cut = cutOf(failing);
  const share = (from?: number, to?: number) =>
    percent(sum(failed.slice(from, to)) / Math.max(1, sum(calls.slice(from, to))));
  return (
    <section class="card charts" aria-label="All services">
      <Chart
        title="Requests"
        value={rate(sum(calls) / seconds)}
        note={`to ${count(services.length)} services`}
        values={calls.map((calls) => calls / (seconds / BINS))}
        show={rate}
        within={within}
        utc={utc}
      />
      <Chart
        title="Errors"
        value={share(cut)}
        note={failing ? `of all requests since ${clock(failing.since, utc)}, were ${share(0, cut)}` : "of all requests"}
        values={shares}
        show={percent}
        cut={cut}
        kind="errors"
        within={within}
        utc={utc}
      />
      <Chart
        title={`Duration of ${first.name || "(no service)"}`}
        value={`p95 ${duration(slower?.after ?? first.p95)}`}
        // A change belongs to one operation, while the line shows the whole service.
        note={slower ? `since ${clock(slower.since, utc)} in ${slower.name}` : "over the whole time"}
        values={first.p95OverTime}
        hasGaps
        show={duration}
        cut={cutOf(slower)}
        within={within}
        utc={utc}
      />
    </section>
  );
}

interface ChartProps {
  title: string;
  value: string;
  note: string;
  values: number[];
  show: (value: number) => string;
  cut?: number;
  kind?: "slower" | "errors";
  within: Range;
  utc: boolean;
  hasGaps?: boolean;
}

function Chart({ title, value, note, values, show, cut, kind, within, utc, hasGaps }: ChartProps) {
  const most = Math.max(...values);
  /** Where the change is, as a share of the width. */
  const at = cut === undefined ? 0 : cut / (values.length - 1);
  return (
    <div class="chart">
      <p title={note}>
        {title} <b>{value}</b> <span class="quiet">{note}</span>
      </p>
      <div class="plot-area">
        <span class="quiet">{most > 0 && show(most)}</span>
        {at > 0 && at < 1 && <i class="cut" style={{ left: `${100 * at}%` }} />}
        <Line
          values={values}
          cut={cut}
          kind={kind}
          label={`${title} over time, at most ${show(most)}`}
          hasGaps={hasGaps}
        />
      </div>
      <p class="axis quiet">
        {[0, 0.25, 0.5, 0.75, 1].map((share) => (
          <span key={share}>{clock(within.from + share * (within.to - within.from), utc)}</span>
        ))}
      </p>
    </div>
  );
}
