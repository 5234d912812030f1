// A chart of a statement's rows, chosen by their types: a time and numbers are lines, a text and a
// number bars, two numbers points.

import { useMemo, useState } from "preact/hooks";
import { plain } from "../metrics/plot.tsx";
import { useCanvas, useDrawing } from "../parts/canvas.ts";
import { axisText, COLOURED, lineColour, TimePlot, valueMarks } from "../parts/timeplot.tsx";
import { count, type Range } from "../time.ts";
import { colours } from "../trace/theme.ts";
import type { Kind, Result } from "./result.ts";
import { type Axes, cutNote, labelColumns, labelOf, linesOf, ROWS_MAX, stepAmong } from "./series.ts";

export type ChartKind = "line" | "bar" | "point";

const BARS_MAX = 1000;
const HEIGHT = 260;

export interface Chart extends Axes {
  kind: ChartKind;
}

/** The charts that the columns allow, the best one first. */
export function chartsOf(kinds: Kind[]): Chart[] {
  const [time, text] = [kinds.indexOf("time"), kinds.indexOf("text")];
  const numbers = kinds.flatMap((kind, at) => (kind === "number" ? [at] : []));
  if (numbers.length === 0) return [];
  const found: Chart[] = [];
  if (time >= 0) found.push({ kind: "line", x: time, y: numbers[0] });
  if (text >= 0) found.push({ kind: "bar", x: text, y: numbers[0] });
  if (numbers.length > 1) found.push({ kind: "point", x: numbers[0], y: numbers[1] });
  return found;
}

export function ChartView({ result, chart, utc }: { result: Result; chart: Chart; utc: boolean }) {
  if (chart.kind === "line") return <Lines result={result} chart={chart} utc={utc} />;
  return chart.kind === "bar" ? <Bars result={result} chart={chart} /> : <Points result={result} chart={chart} />;
}

function Note({ text }: { text: string }) {
  return text ? <p class="chart-note quiet">{text}</p> : null;
}

function Lines({ result, chart, utc }: { result: Result; chart: Chart; utc: boolean }) {
  const { times, lines, note } = useMemo(() => linesOf(result, chart), [result, chart.x, chart.y]);
  const stepMs = useMemo(() => stepAmong(times), [times]);
  const [cursor, move] = useState<number | null>(null);
  const [marked, mark] = useState(-1);
  const [zoom, setZoom] = useState<{ result: Result; range: Range }>();
  const zoomed = zoom?.result === result && zoom.range;
  if (lines.length === 0) return null;
  return (
    <>
      <TimePlot
        label={`${result.names[chart.y]} over time, ${lines.length} lines with ${times.length} times. The table below has the same data.`}
        times={times}
        stepMs={stepMs}
        lines={lines}
        style="lines"
        show={plain}
        range={zoomed || { from: times[0], to: Math.max(times[times.length - 1], times[0] + 1) }}
        utc={utc || !result.hasZone(chart.x)}
        cursor={cursor}
        move={move}
        marked={marked}
        zoom={(range) => setZoom({ result, range })}
        height={HEIGHT}
      />
      <ul class="chart-legend" aria-label="Legend" onPointerLeave={() => mark(-1)}>
        {lines.slice(0, COLOURED).map(({ name }, rank) => (
          <li key={name} onPointerEnter={() => mark(rank)}>
            <i class="dot" style={{ background: lineColour(rank) }} />
            {name.slice(0, 200)}
          </li>
        ))}
        {lines.length > COLOURED && (
          <li class="quiet">
            <i class="dot" style={{ background: lineColour(COLOURED) }} />
            {count(lines.length - COLOURED)} more
          </li>
        )}
      </ul>
      <Note text={note} />
      {zoomed && (
        <button class="link chart-note" type="button" onClick={() => setZoom(undefined)}>
          Show full time range
        </button>
      )}
    </>
  );
}

function Bars({ result, chart }: { result: Result; chart: Chart }) {
  const values = Array.from(
    { length: Math.min(result.length, BARS_MAX) },
    (_, row) => result.value(row, chart.y) as number | null,
  );
  const finite = values.map(Number).filter(Number.isFinite);
  const least = Math.min(0, ...finite);
  const extent = Math.max(0, ...finite) - least || 1;
  const labels = labelColumns(result, chart.y);
  /** A negative bar ends where the positive ones begin. */
  const box = (value: number) => ({
    marginLeft: `${(100 * (Math.min(0, value) - least)) / extent}%`,
    width: `${(100 * Math.abs(value)) / extent}%`,
  });
  return (
    <>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must reach what scrolls */}
      <div class="bars" tabIndex={0} role="region" aria-label={`${result.names[chart.y]} by ${result.names[chart.x]}`}>
        <ol>
          {values.map((value, row) => (
            <li key={row}>
              <span>{labelOf(result, row, labels).slice(0, 200)}</span>
              <span>
                {Number.isFinite(value) && <i class={Number(value) < 0 ? "negative" : ""} style={box(Number(value))} />}
              </span>
              <b>{value === null ? "null" : plain(value)}</b>
            </li>
          ))}
        </ol>
      </div>
      <Note text={cutNote(result, BARS_MAX)} />
    </>
  );
}

function Points({ result, chart }: { result: Result; chart: Chart }) {
  const { canvas, width } = useCanvas();
  useDrawing(canvas, width, HEIGHT, (context) => paint(context, width, result, chart));
  const label = `${result.names[chart.y]} by ${result.names[chart.x]}. The table below has the same data.`;
  return (
    <div>
      <canvas ref={canvas} role="img" aria-label={label} />
      <Note text={`${result.names[chart.y]} by ${result.names[chart.x]}. ${cutNote(result, ROWS_MAX)}`} />
    </div>
  );
}

function paint(context: CanvasRenderingContext2D, width: number, result: Result, { x, y }: Chart) {
  const palette = colours();
  const rows = Math.min(result.length, ROWS_MAX);
  const points: [number, number][] = [];
  for (let row = 0; row < rows; row++) {
    const [left, right] = [result.value(row, x), result.value(row, y)];
    if (Number.isFinite(left) && Number.isFinite(right)) points.push([Number(left), Number(right)]);
  }
  /** The ends of an axis, which always includes 0. */
  const ends = (axis: 0 | 1) => {
    const least = points.reduce((least, point) => Math.min(least, point[axis]), 0) * 1.04;
    const most = points.reduce((most, point) => Math.max(most, point[axis]), 0) * 1.04;
    return [least, most > least ? most : 1];
  };
  const [leastX, mostX] = ends(0);
  const [leastY, mostY] = ends(1);
  const [left, right, top, bottom] = [62, width - 24, 12, HEIGHT - 26];
  const atX = (value: number) => left + ((value - leastX) / (mostX - leastX)) * (right - left);
  const atY = (value: number) => bottom - ((value - leastY) / (mostY - leastY)) * (bottom - top);
  for (const mark of valueMarks(mostY, leastY)) {
    context.fillStyle = palette.hair;
    context.fillRect(left, Math.round(atY(mark)), right - left, 1);
    context.fillStyle = palette.quiet;
    context.textAlign = "right";
    context.fillText(axisText(mark, plain), left - 8, atY(mark));
  }
  context.textAlign = "center";
  for (const mark of valueMarks(mostX, leastX)) context.fillText(axisText(mark, plain), atX(mark), HEIGHT - 10);
  context.fillStyle = palette.accent;
  context.globalAlpha = points.length > 2000 ? 0.35 : 0.7;
  for (const [px, py] of points) context.fillRect(atX(px) - 1.5, atY(py) - 1.5, 3, 3);
  context.globalAlpha = 1;
}
