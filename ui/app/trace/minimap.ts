// All spans at once: depth by time, in each pixel the longest span. A drag zooms the waterfall.

import { ERROR, type Spans } from "./spans.ts";
import { canvasOf, colours } from "./theme.ts";
import type { Tree } from "./tree.ts";

const HEIGHT = 50;
const LANES = 42;
const LANE_MAX = 6.9;

export function drawMinimap(
  canvas: HTMLCanvasElement,
  spans: Spans,
  tree: Tree,
  zoom: [number, number],
  colourOf: (service: number) => number,
) {
  const width = canvas.parentElement?.clientWidth ?? 0;
  const context = canvasOf(canvas, width, HEIGHT);
  if (!context || spans.length === 0) return;
  const palette = colours();
  const scale = width / Math.max(1, spans.to - spans.from);
  let deepest = 0;
  for (let span = 0; span < spans.length; span++) deepest = Math.max(deepest, spans.depth[span]);
  const lanes = Math.min(deepest + 1, LANES);
  const lane = Math.min(LANE_MAX, LANES / lanes);
  // The longest span of each pixel, plus one.
  const longest = new Uint32Array(lanes * width);
  for (let span = 0; span < spans.length; span++) {
    const depth = spans.depth[span];
    const first = depth < lanes ? depth * width : (lanes - 1) * width;
    const from = Math.floor((spans.start[span] - spans.from) * scale);
    const to = Math.min(width - 1, Math.floor((spans.end(span) - spans.from) * scale));
    for (let x = Math.min(from, width - 1); x <= to; x++) {
      const other = longest[first + x];
      if (other === 0 || spans.duration[other - 1] < spans.duration[span]) longest[first + x] = span + 1;
    }
  }
  for (let at = 0; at < lanes; at++) {
    for (let x = 0; x < width;) {
      const span = longest[at * width + x];
      let end = x + 1;
      while (end < width && longest[at * width + end] === span) end++;
      if (span > 0) {
        const service = colourOf(spans.service[span - 1]);
        context.fillStyle =
          spans.status[span - 1] === ERROR ? palette.error : (palette.services[service] ?? palette.other);
        context.fillRect(x, at * lane, end - x, Math.max(1, lane - 1));
      }
      x = end;
    }
  }
  context.fillStyle = palette.path;
  for (let root = 0; root < spans.length; root = tree.after[root]) {
    const from = (tree.pathFrom[root] - spans.from) * scale;
    context.fillRect(from, HEIGHT - 3, Math.max(1, (tree.pathTo[root] - tree.pathFrom[root]) * scale), 2);
  }
  const [from, to] = zoom.map((nanos) => (nanos - spans.from) * scale);
  if (from > 0.5 || to < width - 0.5) {
    context.fillStyle = palette.card;
    context.globalAlpha = 0.72;
    context.fillRect(0, 0, from, HEIGHT);
    context.fillRect(to, 0, width - to, HEIGHT);
    context.globalAlpha = 1;
    context.fillStyle = palette.accent;
    context.fillRect(from - 1, 0, 2, HEIGHT);
    context.fillRect(to - 1, 0, 2, HEIGHT);
  }
}
