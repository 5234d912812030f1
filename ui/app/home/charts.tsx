// Requests, errors and durations of all services over time.

import type { Incident } from "../ask/analysis.ts";
import { Line } from "../parts/line.tsx";
import { count, duration, markText, percent, timeMarks } from "../time.ts";
import { lineOf, overallSteps, type Table, together } from "./data.ts";
import { type Measure, measuredText, measureOf } from "./incident.ts";
import { rate } from "./names.ts";

const MARKS = 5;

export function Charts({ table, incidents, utc }: { table: Table; incidents: Incident[]; utc: boolean }) {
  const { services } = table;
  const steps = overallSteps(services);
  const overall = together(services);
  const [slow] = services;
  const chart = (title: string, value: string, note: string, line: ChartLine) => {
    const { values, show, marked, kind, grid = table.grid } = line;
    const marks = timeMarks(grid, MARKS, utc);
    const most = Math.max(...values.filter(Number.isFinite));
    // A value stands in the middle of its step.
    const paddingInline = `${50 / values.length}%`;
    return (
      <div class="chart">
        <p>
          {title} <b>{value}</b> <span class="quiet">{note}</span>
        </p>
        <div class="plot-area" style={{ paddingInline }}>
          <span class="quiet">{most > 0 && show(most)}</span>
          <Line values={values} marked={marked} kind={kind} label={`${title} over time, at most ${show(most)}`} />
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
  /** Charts the most important incident of these kinds, if there is one. */
  const incidentChart = (...kinds: Incident["kind"][]) => {
    const incident = incidents.find(({ kind }) => kinds.includes(kind));
    const measure = incident && measureOf(incident);
    if (!measure) return undefined;
    const note = `${measuredText(incident)} · during the ${incident.end === null ? "" : "ended "}incident`;
    return chart(measure.name, measure.show(incident.after), note, measure);
  };
  const receivers = services.length === 1 ? "to 1 service" : `to ${count(services.length)} services`;
  return (
    <section class="card charts" aria-label="All services">
      {chart("Requests", rate(overall.perSecond), receivers, {
        values: lineOf(steps, "perSecond"),
        show: rate,
      })}
      {incidentChart("errors") ??
        chart("Errors", percent(overall.errorRatio), "of all requests", {
          values: lineOf(steps, "errorRatio"),
          show: percent,
        })}
      {incidentChart("latency", "repeated_calls", "waiting") ??
        chart(
          "Duration",
          `p95 ${table.isExact ? "" : "≈ "}${duration(slow.p95)}`,
          `of ${slow.name || "(no service)"}`,
          {
            values: lineOf(slow.steps, "p95"),
            show: duration,
          },
        )}
    </section>
  );
}

interface ChartLine extends Partial<Measure> {
  values: number[];
  show: (value: number) => string;
}
