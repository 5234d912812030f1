// Values over time: lines, stacked areas or a heat map, with exemplars as points on their value. A drag
// zooms, with Shift it selects. The table of the series has the same data for those who cannot see it.

import { useState } from "preact/hooks";
import { clock, markText, period, type Range, timeMarks } from "../time.ts";
import { colours } from "../trace/theme.ts";
import { pointerOn, useCanvas, useDrawing } from "./canvas.ts";

const LEFT = 62;
const RIGHT = 14;
const TOP = 12;
const BOTTOM = 24;
/** Pixels around a point that count as on it. */
const NEAR = 8;
/** Series with a colour of their own; others are grey. */
export const COLOURED = 7;
const TOLD = 7;
const AXIS_LETTERS = 7;
/** Times that are more steps apart have a gap between them. Months, and days at a change of the clock, vary in length. */
const JOINED_STEPS_MAX = 1.5;

export type Style = "lines" | "areas" | "heat";

export interface PlotLine {
  name: string;
  /** The number of its colour. By default, its place in the list. */
  colour?: number;
  /** NaN where there is no value. */
  values: Float64Array;
  low?: Float64Array;
  high?: Float64Array;
}

export interface PlotPoint {
  ms: number;
  value: number;
  trace: string;
}

interface Props {
  label: string;
  /** Unix milliseconds, ascending. */
  times: number[];
  /** The distance between neighbouring times. No line crosses a step without a value. */
  stepMs: number;
  /** A time is the end of the step that its value covers. The value is drawn in the `middle` of that step, or at its `end`. */
  drawnAt?: "middle" | "end";
  lines: PlotLine[];
  points?: PlotPoint[];
  /** Releases and alerts, drawn as labelled vertical lines. */
  markers?: { ms: number; label: string }[];
  /** Drawn as labelled horizontal lines. */
  thresholds?: number[];
  style: Style;
  /** Upper ends of the lines in a heat map. */
  buckets?: number[] | null;
  show: (value: number) => string;
  range: Range;
  utc: boolean;
  /** The time that all plots of the page mark. */
  cursor: number | null;
  move: (ms: number | null) => void;
  /** The line that is not greyed, or -1 for all. */
  marked: number;
  zoom: (range: Range) => void;
  select?: (range: Range) => void;
  open?: (trace: string) => void;
  height?: number;
}

interface Scale {
  x(ms: number): number;
  y(value: number): number;
  ms(x: number): number;
  marks: number[];
}

/** `var(--s2)` for the line with this rank. */
export function lineColour(rank: number): string {
  return `var(--s${Math.min(rank, COLOURED)})`;
}

/** Round values from `least` to `most`, at most five. 0 is always among them. */
export function valueMarks(most: number, least = 0): number[] {
  const extent = most - least;
  if (!(extent > 0)) return [0];
  const power = 10 ** Math.floor(Math.log10(extent / 4));
  const step = [1, 2, 2.5, 5, 10].map((factor) => factor * power).find((step) => extent / step <= 4.01) ?? power * 10;
  const below = Math.floor(-least / step + 1e-9);
  return Array.from({ length: below + Math.floor(most / step + 1e-9) + 1 }, (_, at) => (at - below) * step);
}

/** The label of a mark in the room that an axis has: `12.5M` for `12,500,000`. */
export function axisText(value: number, show: (value: number) => string): string {
  const text = show(value);
  if (text.length <= AXIS_LETTERS || /[^-\d,.]/.test(text)) return text;
  const notation = Math.abs(value) >= 1 && Math.abs(value) < 1e15 ? "compact" : "scientific";
  return value.toLocaleString("en-US", { notation, maximumSignificantDigits: 3 });
}

/** Returns for each line the sum of this line and all before it, for stacked areas. */
function stacked(lines: PlotLine[]): Float64Array[] {
  let below = new Float64Array(lines[0]?.values.length ?? 0);
  return lines.map(({ values }) => {
    below = below.map((sum, at) => sum + (values[at] || 0));
    return below;
  });
}

/** Splits the places that have a value into runs without a gap. */
export function runsOf(times: number[], values: Float64Array, stepMs: number): number[][] {
  const runs: number[][] = [];
  times.forEach((time, at) => {
    if (!Number.isFinite(values[at])) return;
    const isJoined = Number.isFinite(values[at - 1]) && time - times[at - 1] <= JOINED_STEPS_MAX * stepMs;
    if (isJoined) runs[runs.length - 1].push(at);
    else runs.push([at]);
  });
  return runs;
}

/** The time at which each value is drawn. Of a step that reaches beyond the range, only the visible part counts. */
export function positionsOf({ times, stepMs, drawnAt, range }: Pick<Props, "times" | "stepMs" | "drawnAt" | "range">) {
  if (drawnAt !== "middle") return times;
  return times.map((end) => {
    const from = Math.max(range.from, end - stepMs);
    const to = Math.min(range.to, end);
    return from < to ? (from + to) / 2 : end - stepMs / 2;
  });
}

function scaleOf(
  { range, lines, points = [], thresholds = [], style, buckets, height = 240 }: Props,
  width: number,
): Scale {
  const [right, bottom] = [width - RIGHT, height - BOTTOM];
  const x = (ms: number) => LEFT + ((ms - range.from) / (range.to - range.from)) * (right - LEFT);
  const ms = (x: number) => range.from + ((x - LEFT) / (right - LEFT)) * (range.to - range.from);
  if (style === "heat" && buckets) {
    const [low, high] = [Math.log2(buckets[0]) - 1, Math.log2(buckets[buckets.length - 1])];
    const y = (value: number) => bottom - ((Math.log2(value) - low) / (high - low)) * (bottom - TOP);
    const marks = buckets.filter((_, at) => at % Math.ceil(buckets.length / 6) === 0);
    return { x, ms, y, marks };
  }
  let most = Math.max(0, ...thresholds.map((value) => value * 1.1));
  let least = Math.min(0, ...thresholds.map((value) => value * 1.1));
  const all = style === "areas" ? stacked(lines) : lines.flatMap(({ values, high }) => [values, high ?? []]);
  for (const values of [...all, style === "lines" ? points.map(({ value }) => value) : []]) {
    for (const value of values) {
      if (!Number.isFinite(value)) continue;
      most = Math.max(most, value);
      least = Math.min(least, value);
    }
  }
  const low = least * 1.04;
  const extent = most * 1.04 - low || 1;
  return { x, ms, marks: valueMarks(most, least), y: (value) => bottom - ((value - low) / extent) * (bottom - TOP) };
}

export function TimePlot(props: Props) {
  const { times, lines, points = [], range, utc, cursor, move, show, zoom, select, open, height = 240 } = props;
  const { canvas, width } = useCanvas();
  const [dragged, setDragged] = useState<{ from: number; to: number; isSelection: boolean } | null>(null);
  const [near, setNear] = useState(-1);
  const scale = scaleOf(props, width);

  useDrawing(canvas, width, height, (context) => paint(context, width, scale, props, dragged, near));

  const timeAt = (x: number) => scale.ms(Math.max(LEFT, Math.min(width - RIGHT, x)));
  const pointAt = ([x, y]: [number, number]) =>
    points.findIndex(({ ms, value }) => Math.hypot(scale.x(ms) - x, scale.y(value) - y) < NEAR);
  const press = (event: PointerEvent) => {
    const target = event.currentTarget as HTMLCanvasElement;
    const first = pointerOn(event);
    const isSelection = event.shiftKey && select !== undefined;
    const between = (now: PointerEvent): Range => {
      const ends = [timeAt(first[0]), timeAt(pointerOn(now)[0])];
      return { from: Math.round(Math.min(...ends)), to: Math.round(Math.max(...ends)) };
    };
    const isDrag = (now: PointerEvent) => Math.abs(pointerOn(now)[0] - first[0]) > 4;
    target.setPointerCapture(event.pointerId);
    target.onpointermove = (now) => isDrag(now) && setDragged({ ...between(now), isSelection });
    target.onpointerup = (end) => {
      target.onpointermove = null;
      target.onpointerup = null;
      setDragged(null);
      if (isDrag(end)) {
        const chosen = between(end);
        if (chosen.to > chosen.from) (isSelection ? select : zoom)?.(chosen);
      } else {
        const point = pointAt(pointerOn(end));
        if (point >= 0) open?.(points[point].trace);
      }
    };
  };
  const hover = (event: PointerEvent) => {
    const place = pointerOn(event);
    setNear(pointAt(place));
    move(place[0] >= LEFT && place[0] <= width - RIGHT ? timeAt(place[0]) : null);
  };
  const positions = positionsOf(props);
  const place = cursor === null ? -1 : nearestTime(positions, cursor);
  return (
    <div class="timeplot">
      <canvas
        ref={canvas}
        role="img"
        aria-label={props.label}
        class={near >= 0 ? "pointing" : ""}
        onPointerDown={press}
        onPointerMove={hover}
        onPointerLeave={() => {
          setNear(-1);
          move(null);
        }}
      />
      {props.markers
        ?.filter(({ ms }) => ms >= range.from && ms <= range.to)
        .map(({ ms, label }) => (
          <span
            key={`${ms} ${label}`}
            class={`release-marker${scale.x(ms) > width / 2 ? " late" : ""}`}
            style={{ left: `${(100 * scale.x(ms)) / width}%` }}
          >
            {label}
          </span>
        ))}
      {props.thresholds
        ?.filter(() => props.style !== "heat")
        .map((value) => (
          <span
            key={value}
            class="threshold"
            style={{ top: `${scale.y(value)}px`, left: `${LEFT}px`, right: `${RIGHT}px` }}
          >
            Threshold {show(value)}
          </span>
        ))}
      {place >= 0 && !dragged && (
        <Tip
          x={scale.x(positions[place])}
          width={width}
          height={height}
          time={
            props.drawnAt
              ? period({ from: times[place] - props.stepMs, to: times[place] }, utc)
              : pointTime(times, place, utc)
          }
          lines={lines}
          place={place}
          show={props.style === "heat" ? (value) => value.toLocaleString("en-US") : show}
          buckets={props.style === "heat" ? (props.buckets ?? null)?.map(show) : undefined}
        />
      )}
    </div>
  );
}

/** The time of a point, as exact as the times of the chart are. */
export function pointTime(times: number[], place: number, utc: boolean): string {
  const near = times.slice(Math.max(0, place - 1), place + 2);
  if (near.every((time) => time % 60_000 === 0)) return clock(times[place], utc);
  return clock(times[place], utc, true).replace(/\.000$/, "");
}

function nearestTime(times: number[], ms: number): number {
  let best = -1;
  for (let at = 0; at < times.length; at++) {
    if (best < 0 || Math.abs(times[at] - ms) < Math.abs(times[best] - ms)) best = at;
  }
  return best;
}

interface TipProps {
  x: number;
  width: number;
  height: number;
  time: string;
  lines: PlotLine[];
  place: number;
  show: (value: number) => string;
  buckets?: string[];
}

/** The largest values at the marked time. */
function Tip({ x, width, time, lines, place, show, buckets }: TipProps) {
  const all = lines
    .map(({ name, values }, rank) => ({ name: buckets ? `up to ${buckets[rank]}` : name, value: values[place], rank }))
    .filter(({ value }) => (buckets ? value > 0 : !Number.isNaN(value)));
  if (!buckets) all.sort((a, b) => b.value - a.value);
  const side = x > width / 2 ? { right: `${width - x + 10}px` } : { left: `${x + 10}px` };
  return (
    <div class="tip" style={side} aria-hidden="true">
      <p class="quiet">{time}</p>
      {all.slice(0, TOLD).map(({ name, value, rank }) => (
        <p key={rank}>
          <i class="dot" style={{ background: buckets ? "var(--accent)" : lineColour(lines[rank].colour ?? rank) }} />
          <span>{name}</span>
          <b>{show(value)}</b>
        </p>
      ))}
      {all.length > TOLD && <p class="quiet">and {all.length - TOLD} more</p>}
    </div>
  );
}

function paint(
  context: CanvasRenderingContext2D,
  width: number,
  scale: Scale,
  props: Props,
  dragged: { from: number; to: number; isSelection: boolean } | null,
  near: number,
) {
  const { times, stepMs, lines, points = [], style, buckets, show, range, utc, cursor, marked, height = 240 } = props;
  const positions = positionsOf(props);
  const palette = colours();
  const { quiet } = palette;
  const [right, bottom] = [width - RIGHT, height - BOTTOM];
  context.textAlign = "right";
  for (const mark of scale.marks) {
    const y = Math.round(scale.y(mark));
    context.fillStyle = palette.hair;
    context.fillRect(LEFT, y, right - LEFT, 1);
    context.fillStyle = quiet;
    context.fillText(axisText(mark, show), LEFT - 8, y);
  }
  context.textAlign = "center";
  const timeLabels = timeMarks(range, Math.max(2, Math.floor((right - LEFT) / 90)), utc);
  for (const mark of timeLabels) {
    context.fillText(markText(mark, timeLabels, utc), scale.x(mark), height - 8);
  }
  context.save();
  context.beginPath();
  context.rect(LEFT, 0, right - LEFT + 1, bottom + 1);
  context.clip();
  const colourOf = (rank: number) => palette.services[lines[rank].colour ?? rank] ?? palette.other;
  const isFaint = (rank: number) => marked >= 0 && marked !== rank;
  const xOf = (at: number) => scale.x(positions[at]);
  /** Fills the area between two lines. Each run is a pixel wider at both ends, so that a single value is visible. */
  const fillBetween = (top: Float64Array, base?: Float64Array) => {
    context.beginPath();
    for (const run of runsOf(times, top, stepMs)) {
      const outline = [[run[0], -1], ...run.map((at) => [at, 0]), [run[run.length - 1], 1]];
      context.moveTo(xOf(run[0]) - 1, scale.y(top[run[0]]));
      for (const [at, shift] of outline) context.lineTo(xOf(at) + shift, scale.y(top[at]));
      for (const [at, shift] of outline.reverse()) context.lineTo(xOf(at) + shift, scale.y(base?.[at] || 0));
    }
    context.fill();
  };
  if (style === "heat" && buckets) {
    const most = Math.log(Math.max(1, ...lines.flatMap(({ values }) => Math.max(0, ...values))) + 1);
    lines.forEach(({ values }, at) => {
      const [top, end] = [scale.y(buckets[at]), scale.y(buckets[at] / 2)];
      values.forEach((value, place) => {
        if (!(value > 0)) return;
        context.globalAlpha = 0.12 + (0.88 * Math.log(value + 1)) / most;
        context.fillStyle = palette.accent;
        // A sample stands at the end of its interval.
        const left = scale.x(times[place] - stepMs);
        context.fillRect(left, top, Math.max(1, scale.x(times[place]) - left - 0.5), Math.max(1, end - top - 0.5));
      });
    });
    context.globalAlpha = 1;
  } else if (style === "areas") {
    const sums = stacked(lines);
    for (let rank = lines.length - 1; rank >= 0; rank--) {
      context.globalAlpha = isFaint(rank) ? 0.12 : 0.72;
      context.fillStyle = colourOf(rank);
      fillBetween(sums[rank], sums[rank - 1]);
    }
    context.globalAlpha = 1;
  } else {
    context.lineJoin = "round";
    // Draw the largest series last, so that they are on top.
    for (let rank = lines.length - 1; rank >= 0; rank--) {
      const { values, low, high } = lines[rank];
      context.globalAlpha = isFaint(rank) ? 0.15 : 1;
      if (low && high) {
        context.fillStyle = colourOf(rank);
        context.globalAlpha *= 0.18;
        fillBetween(high, low);
        context.globalAlpha = isFaint(rank) ? 0.15 : 1;
      }
      context.strokeStyle = colourOf(rank);
      context.lineWidth = marked === rank ? 2.4 : 1.6;
      context.beginPath();
      for (const run of runsOf(times, values, stepMs)) {
        const x = xOf(run[0]);
        const y = scale.y(values[run[0]]);
        context.moveTo(x, y);
        // A value between two gaps is a point.
        if (run.length === 1) context.arc(x, y, 1.6, 0, 2 * Math.PI);
        for (const at of run.slice(1)) context.lineTo(xOf(at), scale.y(values[at]));
      }
      context.stroke();
    }
    context.globalAlpha = 1;
    context.lineWidth = 1;
  }
  points.forEach(({ ms, value }, at) => {
    const [x, y, size] = [scale.x(ms), scale.y(value), at === near ? 5.5 : 3.2];
    context.beginPath();
    context.moveTo(x, y - size);
    context.lineTo(x + size, y);
    context.lineTo(x, y + size);
    context.lineTo(x - size, y);
    context.closePath();
    context.fillStyle = at === near ? palette.accent : palette.card;
    context.strokeStyle = at === near ? palette.accent : palette.path;
    context.fill();
    context.stroke();
  });
  if (dragged) {
    context.fillStyle = dragged.isSelection ? palette.accentSoft : palette.hair;
    context.globalAlpha = 0.6;
    context.fillRect(scale.x(dragged.from), TOP, scale.x(dragged.to) - scale.x(dragged.from), bottom - TOP);
    context.globalAlpha = 1;
  }
  if (cursor !== null && !dragged) {
    const time = nearestTime(positions, cursor);
    context.fillStyle = quiet;
    if (time >= 0) context.fillRect(Math.round(xOf(time)), TOP, 1, bottom - TOP);
  }
  context.restore();
}
