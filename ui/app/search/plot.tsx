// Start by duration of all matches, on a logarithmic scale, with their distribution at the edge. A
// drag selects, a click opens the trace. The table below has the same data for those who cannot see it.

import { useState } from "preact/hooks";
import { pointerOn, useCanvas, useDrawing } from "../parts/canvas.ts";
import { clock, count, duration, markText, type Range, mark as roundText, timeMarks } from "../time.ts";
import { colours } from "../trace/theme.ts";
import { type Box, CELL_STEPS, type Found, isInBox } from "./data.ts";

const LEFT = 58;
const RIGHT = 66;
const TOP = 10;
const BOTTOM = 26;
const HEIGHT = 318;
/** Pixels around a point or a handle that count as on it. */
const NEAR = 9;

interface Props {
  found: Found;
  range: Range;
  box: Box | null;
  utc: boolean;
  select: (box: Box) => void;
  open: (trace: string, span: string) => void;
}

/** Where times and durations are on the canvas, and back. */
interface Scale {
  x(ms: number): number;
  y(nanos: number): number;
  ms(x: number): number;
  nanos(y: number): number;
  right: number;
  bottom: number;
  low: number;
  high: number;
}

function scaleOf(found: Found, range: Range, width: number): Scale {
  let [low, high] = [Number.POSITIVE_INFINITY, 0];
  const see = (nanos: number) => {
    if (nanos <= 0) return;
    low = Math.min(low, nanos);
    high = Math.max(high, nanos);
  };
  if (found.points) for (let at = 0; at < found.points.length; at++) see(found.points.duration[at]);
  for (const cell of found.cells) see(2 ** ((cell.y + 0.5) / CELL_STEPS));
  if (high === 0) [low, high] = [1e6, 1e9];
  [low, high] = [low / 1.25, Math.max(high * 1.25, low * 4)];
  const [right, bottom] = [width - RIGHT, HEIGHT - BOTTOM];
  const steps = Math.log(high / low);
  return {
    x: (ms) => LEFT + ((ms - range.from) / (range.to - range.from)) * (right - LEFT),
    y: (nanos) => bottom - (Math.log(Math.max(nanos, low) / low) / steps) * (bottom - TOP),
    ms: (x) => range.from + ((x - LEFT) / (right - LEFT)) * (range.to - range.from),
    nanos: (y) => low * Math.exp(((bottom - y) / (bottom - TOP)) * steps),
    right,
    bottom,
    low,
    high,
  };
}

export function Plot({ found, range, box, utc, select, open }: Props) {
  const { canvas, width } = useCanvas();
  const [dragged, setDragged] = useState<Box | null>(null);
  const [hovered, setHovered] = useState(-1);
  const shown = dragged ?? box;
  const scale = scaleOf(found, range, width);

  const inputs = [width, found, range, shown, utc, hovered];
  useDrawing(canvas, width, HEIGHT, (context) => paint(context, scale, found, range, shown, utc, hovered), inputs);

  const between = ([x, y]: [number, number], [otherX, otherY]: [number, number]): Box => {
    const inside = (value: number, from: number, to: number) => Math.max(from, Math.min(value, to));
    const times = [x, otherX].map((x) => scale.ms(inside(x, LEFT, scale.right)));
    const lengths = [y, otherY].map((y) => scale.nanos(inside(y, TOP, scale.bottom)));
    return {
      from: Math.round(Math.min(...times)),
      to: Math.round(Math.max(...times)),
      shortest: Math.round(Math.min(...lengths)),
      longest: Math.round(Math.max(...lengths)),
    };
  };
  const press = (event: PointerEvent) => {
    const target = event.currentTarget as HTMLCanvasElement;
    const pressed = pointerOn(event);
    let first = pressed;
    if (box) {
      // At a corner the drag changes the selection: the corner across stays.
      const xs = [scale.x(box.from), scale.x(box.to)];
      const ys = [scale.y(box.longest), scale.y(box.shortest)];
      const column = xs.findIndex((x) => Math.abs(x - pressed[0]) < NEAR);
      const row = ys.findIndex((y) => Math.abs(y - pressed[1]) < NEAR);
      if (column >= 0 && row >= 0) first = [xs[1 - column], ys[1 - row]];
    }
    target.setPointerCapture(event.pointerId);
    const isDrag = (now: [number, number]) => Math.hypot(now[0] - pressed[0], now[1] - pressed[1]) > 4;
    target.onpointermove = (move) => isDrag(pointerOn(move)) && setDragged(between(first, pointerOn(move)));
    target.onpointerup = (end) => {
      target.onpointermove = null;
      target.onpointerup = null;
      setDragged(null);
      const last = pointerOn(end);
      if (isDrag(last)) {
        const next = between(first, last);
        if (next.from < next.to && next.shortest < next.longest) select(next);
      } else {
        openAt(last);
      }
    };
  };
  const openAt = ([x, y]: [number, number]) => {
    const point = nearest(found, scale, x, y);
    if (point >= 0 && found.points) open(found.points.trace[point], found.points.span[point]);
    const cell = found.cells.find(
      (cell) =>
        x >= scale.x(cell.x) &&
        x < scale.x(cell.x + found.cellMs) + 1 &&
        Math.floor(Math.log2(scale.nanos(y)) * CELL_STEPS) === cell.y,
    );
    if (cell) open(cell.trace, "");
  };
  return (
    <div class="plot">
      <canvas
        ref={canvas}
        role="img"
        aria-label={`${count(found.spans)} spans by start and duration, from ${duration(scale.low)} to ${duration(scale.high)}`}
        class={hovered >= 0 ? "pointing" : ""}
        onPointerDown={press}
        onPointerMove={(event) => setHovered(nearest(found, scale, ...pointerOn(event)))}
        onPointerLeave={() => setHovered(-1)}
      />
    </div>
  );
}

function nearest({ points }: Found, scale: Scale, x: number, y: number): number {
  if (!points) return -1;
  let [best, least] = [-1, NEAR * NEAR];
  for (let at = 0; at < points.length; at++) {
    const [dx, dy] = [scale.x(points.start[at]) - x, scale.y(points.duration[at]) - y];
    const far = dx * dx + dy * dy;
    if (far < least) [best, least] = [at, far];
  }
  return best;
}

/** 1, 2 and 5 of each power of ten, as many as there is room for. */
function durationMarks({ low, high }: Scale): number[] {
  const marks: number[] = [];
  for (let power = 10 ** Math.floor(Math.log10(low)); power <= high; power *= 10) {
    for (const factor of [1, 2, 5]) marks.push(power * factor);
  }
  const inside = marks.filter((mark) => mark >= low && mark <= high);
  return inside.length > 7 ? inside.filter((mark) => /^1/.test(String(mark))) : inside;
}

function paint(
  context: CanvasRenderingContext2D,
  scale: Scale,
  found: Found,
  range: Range,
  box: Box | null,
  utc: boolean,
  hovered: number,
) {
  const palette = colours();
  const { quiet, rest } = palette;
  context.textAlign = "right";
  for (const mark of durationMarks(scale)) {
    const y = Math.round(scale.y(mark));
    context.fillStyle = palette.hair;
    context.fillRect(LEFT, y, scale.right - LEFT, 1);
    context.fillStyle = quiet;
    context.fillText(roundText(mark), LEFT - 8, y);
  }
  context.textAlign = "center";
  const timeLabels = timeMarks(range, Math.max(2, Math.floor((scale.right - LEFT) / 90)), utc);
  for (const mark of timeLabels) {
    context.fillText(markText(mark, timeLabels, utc), scale.x(mark), HEIGHT - 8);
  }
  // A selection may reach beyond what the plot shows.
  const inside = (value: number, from: number, to: number) => Math.max(from, Math.min(value, to));
  const sides = box && [box.from, box.to].map((ms) => inside(scale.x(ms), LEFT, scale.right));
  const ends = box && [box.longest, box.shortest].map((nanos) => inside(scale.y(nanos), TOP - 6, scale.bottom));
  // If all errors are selected, draw no frame: it would surround the whole plot, and errors are crosses anyway.
  const isWhole = box?.isError && box.from <= range.from && box.to >= range.to - 1000;
  if (sides && ends && !isWhole) {
    const [[x, right], [y, bottom]] = [sides, ends];
    const [wide, high] = [right - x, bottom - y];
    context.fillStyle = palette.accentSoft;
    context.fillRect(x, y, wide, high);
    context.strokeStyle = palette.accent;
    context.strokeRect(x, y, wide, high);
  }
  const bins = new Array<number>(44).fill(0);
  const chosen = new Array<number>(44).fill(0);
  const binOf = (nanos: number) =>
    Math.max(0, Math.min(43, Math.floor(((scale.bottom - scale.y(nanos)) / (scale.bottom - TOP)) * 44)));
  if (found.points) {
    const { points } = found;
    const size = points.length > 5000 ? 2 : points.length > 500 ? 2.6 : 3.6;
    const crosses: number[] = [];
    for (let at = 0; at < points.length; at++) {
      const isError = points.isError[at] === 1;
      const isChosen = box !== null && isInBox(box, points.start[at], points.duration[at], isError);
      const bin = binOf(points.duration[at]);
      bins[bin] += points.weight[at];
      if (isChosen) chosen[bin] += points.weight[at];
      if (isError) {
        crosses.push(at);
        continue;
      }
      context.fillStyle = isChosen ? palette.accent : rest;
      context.fillRect(scale.x(points.start[at]) - size / 2, scale.y(points.duration[at]) - size / 2, size, size);
    }
    // Errors have a shape of their own, and lie on top.
    context.strokeStyle = palette.error;
    context.lineWidth = 1.6;
    context.beginPath();
    for (const at of crosses) {
      const [x, y] = [scale.x(points.start[at]), scale.y(points.duration[at])];
      context.moveTo(x - 3, y - 3);
      context.lineTo(x + 3, y + 3);
      context.moveTo(x + 3, y - 3);
      context.lineTo(x - 3, y + 3);
    }
    context.stroke();
    context.lineWidth = 1;
  } else {
    const most = Math.log(Math.max(...found.cells.map((cell) => cell.weight)) + 1);
    for (const cell of found.cells) {
      const [shortest, longest] = [cell.y, cell.y + 1].map((y) => 2 ** (y / CELL_STEPS));
      const isChosen = box !== null && isInBox(box, cell.x, (shortest + longest) / 2, cell.errors > 0);
      const bin = binOf((shortest + longest) / 2);
      bins[bin] += cell.weight;
      if (isChosen) chosen[bin] += cell.weight;
      const [x, y] = [scale.x(cell.x), scale.y(longest)];
      context.globalAlpha = 0.15 + (0.85 * Math.log(cell.weight + 1)) / most;
      context.fillStyle = isChosen ? palette.accent : quiet;
      const wide = Math.max(1, scale.x(cell.x + found.cellMs) - x);
      context.fillRect(x, y, wide, Math.max(1, scale.y(shortest) - y));
      context.globalAlpha = 1;
      if (cell.errors > 0) {
        context.fillStyle = palette.error;
        context.fillRect(x, y, wide, Math.max(1, ((scale.y(shortest) - y) * cell.errors) / cell.count));
      }
    }
  }
  const most = Math.max(...bins, 1);
  const high = (scale.bottom - TOP) / 44;
  bins.forEach((bin, at) => {
    const y = scale.bottom - (at + 1) * high;
    context.fillStyle = rest;
    context.fillRect(scale.right + 10, y, (bin / most) * (RIGHT - 14), high - 1);
    context.fillStyle = palette.accent;
    context.fillRect(scale.right + 10, y, (chosen[at] / most) * (RIGHT - 14), high - 1);
  });
  if (sides && ends && !isWhole) {
    context.fillStyle = palette.card;
    context.strokeStyle = palette.accent;
    for (const x of sides) {
      for (const y of ends) {
        context.fillRect(x - 3, y - 3, 6, 6);
        context.strokeRect(x - 3, y - 3, 6, 6);
      }
    }
  }
  if (hovered >= 0 && found.points) {
    const [start, nanos] = [found.points.start[hovered], found.points.duration[hovered]];
    const [x, y] = [scale.x(start), scale.y(nanos)];
    context.strokeStyle = palette.path;
    context.strokeRect(x - 4.5, y - 4.5, 9, 9);
    const text = `${duration(nanos)} at ${clock(start, utc, true)}`;
    const wide = context.measureText(text).width + 12;
    const left = Math.min(x + 10, scale.right - wide);
    context.fillStyle = palette.path;
    context.fillRect(left, Math.max(0, y - 26), wide, 19);
    context.fillStyle = palette.card;
    context.textAlign = "left";
    context.fillText(text, left + 6, Math.max(0, y - 26) + 10);
  }
}
