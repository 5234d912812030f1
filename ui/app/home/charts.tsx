// Requests, errors and durations of all services over time.

import type { Incident } from "../ask/analysis.ts";
import { Line } from "../parts/line.tsx";
import { count, duration, markText, percent, type Range, timeMarks } from "../time.ts";
import { markedOf, type Service, type Table } from "./data.ts";
import { toneOf } from "./incident.ts";
import { rate } from "./names.ts";

const MARKS = 5;

/** The seconds of a range that have passed. */
export function secondsOf({ from, to }: Range): number {
  return Math.max(1, (Math.min(to, Date.now()) - from) / 1000);
}

export function Charts({ table, incidents, utc }: { table: Table; incidents: Incident[]; utc: boolean }) {
  const { services, grid, stepMs } = table;
  const sum = (of: (service: Service) => number) => services.reduce((sum, service) => sum + of(service), 0);
  const calls = services[0].callsOverTime.map((_, at) => sum(({ callsOverTime }) => callsOverTime[at]));
  const shares = calls.map((calls, at) => sum(({ errorsOverTime }) => errorsOverTime[at]) / Math.max(1, calls));
  const requests = sum(({ calls }) => calls);
  const failing = incidents.find(({ kind }) => kind === "errors");
  const slower = incidents.find(({ kind }) => kind === "latency" || kind === "repeated_calls");
  const slow = services.find(({ name }) => name === slower?.origin.service) ?? services[0];
  const marks = timeMarks(grid, MARKS, utc);
  const chart = (title: string, value: string, note: string, line: ChartLine) => {
    const { values, show, incident, hasGaps } = line;
    const most = Math.max(...values);
    // A value stands in the middle of its step.
    const paddingInline = `${50 / values.length}%`;
    return (
      <div class="chart">
        <p>
          {title} <b>{value}</b> <span class="quiet">{note}</span>
        </p>
        <div class="plot-area" style={{ paddingInline }}>
          <span class="quiet">{most > 0 && show(most)}</span>
          <Line
            values={values}
            marked={incident && markedOf(table, incident)}
            kind={incident && toneOf(incident)}
            label={`${title} over time, at most ${show(most)}`}
            hasGaps={hasGaps}
          />
        </div>
        <p class="times quiet">
          {marks.map((mark) => (
            <span key={mark} style={{ "--at": `${(100 * (mark - grid.from)) / (grid.to - grid.from)}%` }}>
              {markText(mark, marks, utc)}
            </span>
          ))}
        </p>
      </div>
    );
  };
  const receivers = services.length === 1 ? "to 1 service" : `to ${count(services.length)} services`;
  return (
    <section class="card charts" aria-label="All services">
      {chart("Requests", rate(requests / secondsOf(table.range)), receivers, {
        values: calls.map((calls) => (1000 * calls) / stepMs),
        show: rate,
      })}
      {chart("Errors", percent(sum(({ errors }) => errors) / requests), "of all requests", {
        values: shares,
        show: percent,
        incident: failing,
      })}
      {chart("Duration", `p95 ${table.isExact ? "" : "≈ "}${duration(slow.p95)}`, `of ${slow.name || "(no service)"}`, {
        values: slow.p95OverTime,
        show: duration,
        incident: slower,
        hasGaps: true,
      })}
    </section>
  );
}

interface ChartLine {
  values: number[];
  show: (value: number) => string;
  /** The line is coloured for the time of this incident. */
  incident?: Incident;
  hasGaps?: boolean;
}
