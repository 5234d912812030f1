// One metrics query: its plot, and its series as a table.

import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import { rewrite, searchWith } from "../ask/rewrite.ts";
import { text, time, within } from "../ask/sql.ts";
import { type Load, LoadStatus, marked as markedLoad, useLoad } from "../parts/load.tsx";
import { type Column, Table } from "../parts/table.tsx";
import { Tabs } from "../parts/tabs.tsx";
import { Take } from "../parts/take.tsx";
import { COLOURED, lineColour, type Style, TimePlot } from "../parts/timeplot.tsx";
import { adjust, open, step as stepTo, usePlace, useRange } from "../place.ts";
import { metricsRule } from "../rules/files.ts";
import { LONGEST, printBox } from "../search/data.ts";
import { Nothing } from "../search/nothing.tsx";
import { keepResult } from "../search/result.ts";
import { readingOf } from "../search/text.ts";
import { clock, count, duration, type Range, stepOf } from "../time.ts";
import { go, type Place, print } from "../url.ts";
import { chartOf, windowOf } from "./alert.ts";
import { keysOf } from "./colours.ts";
import { type Exemplar, keyOf, overall, type Series, withoutGaps } from "./data.ts";
import { byTotal, endedAt, rankingOf } from "./legend.ts";
import { stepMsOf, stepsNote, withFirstStep } from "./steps.ts";

const EXEMPLARS = 60;
/** Rows of a table before the reader asks for more. */
const SHOWN = 20;
/** The most lines in a plot. The table has all series. */
const DRAWN = 100;
/** Shorter steps of a quiet service are mostly empty. They are used only if the chart would have too few. */
const STEP_SECONDS_MIN = 10;
const STEPS_MIN = 20;

interface Props {
  query: string;
  range: Range;
  /** The time between samples, such as `30s`. Empty lets the page choose. */
  step: string;
  style: Style;
  utc: boolean;
  /** The time that all plots of the page mark. */
  cursor: number | null;
  move: (ms: number | null) => void;
  /** The time of an alert's evaluation, or 0. */
  alert?: number;
  /** Replaces the query in the editor above the chart, which also shows its syntax errors. */
  edit?: (query: string) => void;
  /** The colours of a page with several charts. `report` tells the page which series this chart has. */
  colours?: Map<string, number>;
  report?: (keys: string[]) => void;
}

export function MetricsPlot(props: Props) {
  const { query, range: filled, step, style, utc, cursor, move, alert = 0, edit, colours, report } = props;
  const place = usePlace();
  const [marked, mark] = useState(-1);
  const every = step || `${Math.max(stepOf(filled), Math.min(STEP_SECONDS_MIN, stepOf(filled, STEPS_MIN)))}s`;
  const stepMs = stepMsOf(every) ?? stepOf(filled) * 1000;
  const asked = useRange();
  const range = useMemo(() => withFirstStep(filled, asked, stepMs), [filled, stepMs]);
  const isWindow = windowOf(query, every) !== undefined;
  const load = useLoad(
    (signal) => chartOf(query, range, every, alert, EXEMPLARS, signal),
    [query, range, every, alert],
  );
  const answer = load.data;
  const totals = useLoad(
    (signal) =>
      load.state === "done" && answer?.series.length && !answer.buckets
        ? overall(answer.outline?.withoutThresholds ?? query, answer.outline?.by ?? [], filled, signal)
        : undefined,
    [answer, load.state],
  );
  const ranking = rankingOf(query);
  const ordered = useMemo(
    () =>
      answer && ranking && totals.data && !answer.buckets
        ? byTotal(answer.series, totals.data, ranking)
        : answer?.series,
    [answer, ranking, totals.data],
  );
  useLayoutEffect(() => report?.(!ordered || answer?.buckets ? [] : keysOf(ordered)), [ordered]);
  if (edit && load.problem?.includes("parse error at")) return null;
  if (!answer || !ordered) return <LoadStatus load={load} />;
  const { times, buckets } = answer;
  const keys = keysOf(ordered);
  const series = ordered.map((one, rank) => ({
    ...one,
    colour: colours ? (colours.get(keys[rank]) ?? COLOURED) : rank,
  }));
  if (series.length === 0 && load.isRunning) return <p class="notice quiet">Loading…</p>;
  if (series.length === 0) return <Nothing query={query} range={range} utc={utc} />;
  const isTime = answer.outline?.isDuration;
  const show = (value: number) => (isTime ? duration(value * 1e9) : plain(value));
  const isStacked = style === "areas" && answer.outline?.isAdditive;
  const isCount =
    answer.outline?.isAdditive === true &&
    /\b(count|histogram)_over_time\b/.test(query) &&
    series.every(({ values }) => withoutGaps(values).every(Number.isInteger));
  const points = buckets
    ? []
    : apart(
        series.filter(({ colour }) => colour < COLOURED).flatMap(({ exemplars }) => exemplars),
        range,
      );
  return (
    <div {...markedLoad(load)}>
      <TimePlot
        label={`${query}: ${series.length} series over time. The table below lists them.`}
        times={times}
        stepMs={stepMs}
        drawnAt={isWindow ? "end" : "middle"}
        lines={series.slice(0, DRAWN)}
        points={isStacked ? [] : points}
        style={buckets ? "heat" : isStacked ? "areas" : "lines"}
        buckets={buckets}
        thresholds={answer.thresholds}
        markers={alert ? [{ ms: alert, label: "Alert" }] : []}
        show={show}
        range={answer.shown ?? range}
        utc={utc}
        cursor={cursor}
        move={move}
        marked={marked}
        zoom={({ from, to }) => stepTo({ from: String(from), to: String(to) })}
        select={(chosen) => {
          const sel = printBox({ ...chosen, shortest: 0, longest: LONGEST });
          open(go(place, "search", { q: answer.search, sel }));
        }}
        open={(trace) => {
          keepResult({ url: print(place), traces: [...new Set(points.map(({ trace }) => trace))] });
          open(go(place, "trace", {}, trace));
        }}
      />
      {(answer.partial || answer.warning) && <p class="notice bad">{answer.partial || answer.warning}</p>}
      {style === "areas" && !isStacked && !buckets && (
        <p class="chart-note quiet">Drawn as lines, because these values cannot be added up.</p>
      )}
      {!isWindow && load.state === "done" && (
        <p class="chart-note quiet">{stepsNote(times, range, stepMs, Date.now(), utc)}</p>
      )}
      {answer.note && <p class="chart-note quiet">{answer.note}</p>}
      {ranking && !buckets && (
        <p class="chart-note">
          {ranking} selects series in each step, so the chart can have more than you asked for. Those that it selects
          over the whole range are listed first, and only they have a value for it.
        </p>
      )}
      {!buckets && (
        <SeriesTable
          series={series}
          totals={totals}
          isCount={isCount}
          alerted={times.indexOf(alert)}
          ended={({ values }) => {
            const time = endedAt(values, times, stepMs, Math.min((answer.shown ?? range).to, Date.now()));
            return time === undefined ? "" : clock(time, utc);
          }}
          query={answer.search}
          show={show}
          mark={mark}
          place={place}
        />
      )}
      {totals.problem && <p class="notice bad">The values for the whole range failed to load: {totals.problem}</p>}
      <Take
        statement={() => statement(query, range, stepMs, isCount, times[0])}
        rule={() => metricsRule(query, Math.max(0, ...series.map(({ values }) => largest(values))))}
        name="series"
      />
    </div>
  );
}

function largest(values: Float64Array): number {
  return withoutGaps(values).reduce((most, value) => Math.max(most, value), Number.NEGATIVE_INFINITY);
}

export function statement(query: string, range: Range, stepMs: number, isCount: boolean, first = range.from): string {
  const step = `INTERVAL '${stepMs / 1000} seconds'`;
  const columns = isCount ? "* REPLACE (CAST(round(value) AS BIGINT) AS value)" : "*";
  return `SELECT ${columns}, time - ${step} AS step_start, time AS step_end
FROM traceql_metrics(${text(query)}, ${within(range)}, ${step})
WHERE time >= ${time(first)} ORDER BY time`;
}

/** Exemplars that do not lie on each other. Those of the largest series come first. */
function apart(all: Exemplar[], range: Range): Exemplar[] {
  const most = Math.max(...all.map(({ value }) => value), Number.MIN_VALUE);
  const places = new Set<string>();
  return all.filter(({ ms, value }) => {
    const place = `${Math.round((90 * (ms - range.from)) / (range.to - range.from))} ${Math.round((20 * value) / most)}`;
    return !places.has(place) && places.add(place);
  });
}

/** Returns a number with as many digits as a reader needs to compare it. */
export function plain(value: number): string {
  if (Math.abs(value) >= 1000) return Math.round(value).toLocaleString("en-US");
  return value.toLocaleString("en-US", { maximumSignificantDigits: 3 });
}

type Line = Series & { colour: number };

interface TableProps {
  series: Line[];
  /** The server's value of each series over the whole range. The steps' values of a quantile or a ratio do not give it. */
  totals: Load<Map<string, number>>;
  isCount: boolean;
  /** The step that ends at the alert, or -1. */
  alerted: number;
  /** The time of the last sample of a series that ends before the chart does, or empty. */
  ended: (line: Line) => string;
  query: string;
  show: (value: number) => string;
  mark: (rank: number) => void;
  place: Place;
}

function SeriesTable({ series, totals, isCount, alerted, ended, query, show, mark, place }: TableProps) {
  const figure = (key: string, name: string, of: (line: Line) => number | undefined): Column<Line> => {
    const value = (line: Line) => {
      const figure = of(line);
      return figure !== undefined && Number.isFinite(figure) ? figure : null;
    };
    return { key, name, isNumber: true, value, cell: (line) => (value(line) === null ? "–" : show(value(line) ?? 0)) };
  };
  const last = figure("last", "Last", ({ values }) => withoutGaps(values).at(-1));
  const rank = new Map(series.map((one, at) => [one, at]));
  const columns: Column<Line>[] = [
    {
      key: "series",
      kind: "fluid",
      name: `${count(series.length)} series${series.length > DRAWN ? `, the first ${DRAWN} are drawn` : ""}`,
      value: ({ name }) => name,
      cell: (one) => (
        <a class="cover" href={print(searchWith(place, query, one.terms))}>
          <i class="dot" style={{ background: lineColour(one.colour) }} />
          {one.name || "all"}
        </a>
      ),
    },
    ...(alerted >= 0 ? [figure("alert", "At alert", ({ values }) => values[alerted])] : []),
    {
      ...last,
      cell: (line) => (
        <>
          {last.cell(line)}
          {ended(line) && <span class="quiet ended-at"> at {ended(line)}</span>}
        </>
      ),
    },
    figure("overall", isCount ? "Total in range" : "Whole range", (line) =>
      totals.state === "done" ? totals.data?.get(keyOf(line)) : undefined,
    ),
    { ...figure("largest", "Max", ({ values }) => largest(values)), kind: "minor" },
  ];
  return (
    <Table
      label="Series"
      columns={columns}
      rows={series}
      keyOf={keyOf}
      shown={SHOWN}
      near={(one) => mark(one ? (rank.get(one) ?? -1) : -1)}
    />
  );
}

/** The key, label and pipeline of each measure. */
const MEASURES = [
  ["", "Spans per second", "rate()"],
  ["errors", "Errors per second", "{ status = error } | rate()"],
  ["duration", "p95", "quantile_over_time(duration, .95)"],
];

/** The search page's matches over time, by an attribute of the reader's choice. */
export function OverTime({ query, range, utc }: { query: string; range: Range; utc: boolean }) {
  const place = usePlace();
  const { by = "resource.service.name" } = place.params;
  const [cursor, move] = useState<number | null>(null);
  const [measure, , pipeline] = MEASURES.find(([key]) => key === place.params.measure) ?? MEASURES[0];
  const load = useLoad(
    async (signal) => {
      const { fields } = await readingOf(by, signal);
      return rewrite(query, { function: `${pipeline} by (${fields ?? by})` }, signal);
    },
    [query, pipeline, by],
  );
  const metrics = load.state === "done" ? load.data?.query : undefined;
  return (
    <section class="card" aria-label="Over time">
      <header class="plot-head">
        <Tabs
          label="Measure"
          options={MEASURES.map(([key, name]) => [key, name])}
          chosen={measure}
          choose={(key) => adjust({ measure: key })}
        />
        <form
          class="field"
          onSubmit={(event) => {
            event.preventDefault();
            adjust({ by: String(new FormData(event.currentTarget).get("by")).trim() });
          }}
        >
          <label>
            by <input key={by} name="by" defaultValue={by} spellcheck={false} autocomplete="off" />
          </label>
        </form>
        <span class="quiet">Drag to zoom, or Shift+drag to compare an interval with the rest</span>
        <span class="grow" />
        <a class="link" href={print(go(place, "metrics", { q: metrics ?? "" }))}>
          Open in Metrics
        </a>
      </header>
      <LoadStatus load={load} />
      {metrics && (
        <MetricsPlot
          query={metrics}
          key={measure}
          range={range}
          step=""
          style="lines"
          utc={utc}
          cursor={cursor}
          move={move}
        />
      )}
    </section>
  );
}
