// The graph of services: boxes from left to right by who calls whom, lines as wide as their calls.

import { useLayoutEffect, useMemo, useRef } from "preact/hooks";
import { count, duration, percent } from "../time.ts";
import type { Pair } from "./data.ts";
import { BOX, type Layout, layout, type Point } from "./layout.ts";

/** A wide graph is drawn smaller, but not below this part of its size. */
const SCALE_MIN = 0.72;
/** Pixels of the line with most calls. */
const LINE_MAX = 9;
/** A narrower graph shows only two columns at a time. */
const NARROW_MAX = 500;

interface Props {
  pairs: Pair[];
  /** The service whose neighbours are shown, or empty. */
  focus: string;
  /** Returns the address that a click on a call opens. */
  hrefOf: (pair: Pair) => string;
  choose?: (service: string) => void;
}

export function Graph({ pairs, focus, hrefOf, choose }: Props) {
  const drawn: Layout<Pair> = useMemo(() => layout(pairs), [pairs.length, pairs[0], focus]);
  const most = Math.max(...pairs.map(({ calls }) => calls));
  const wide = ({ calls }: Pair) => 1.2 + LINE_MAX * Math.sqrt(calls / most);
  const callers = new Map<string, Pair[]>();
  for (const pair of pairs) callers.set(pair.server, [...(callers.get(pair.server) ?? []), pair]);
  const region = useRef<HTMLDivElement>(null);
  // The first columns often have one service each, so a phone would show a nearly empty box. Begin at the fullest.
  useLayoutEffect(() => {
    const element = region.current;
    if (!element || element.clientWidth >= NARROW_MAX) return;
    const right = (fullestColumn(drawn) + BOX.width + 4) * (element.scrollWidth / (drawn.width + 4));
    element.scrollLeft = right - element.clientWidth;
  }, [drawn]);
  return (
    <section class="card graph" aria-label="Who calls whom">
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls must be reached by keys. */}
      <div ref={region} class="scroll" tabIndex={0} role="region" aria-label="Graph. The table below has the same.">
        <svg
          width={drawn.width + 4}
          height={drawn.height + 8}
          style={{ minWidth: `${Math.round(SCALE_MIN * drawn.width)}px` }}
          viewBox={`-2 -4 ${drawn.width + 4} ${drawn.height + 8}`}
          role="group"
          aria-label="Services and their calls"
        >
          {drawn.lines.map(({ call, points }) => {
            const path = pathOf(points);
            const title = `${call.client} → ${call.server}: ${count(call.calls)} calls, ${percent(call.errors / call.calls)} errors, p95 ${duration(call.p95)}`;
            return (
              <a key={`${call.client} ${call.server}`} href={hrefOf(call)} tabIndex={-1} class={call.change}>
                <title>{title}</title>
                <path class="near" d={path} />
                <path class="calls" d={path} style={{ strokeWidth: wide(call) }} />
                {call.errors > 0 && (
                  <path
                    class="failed"
                    d={path}
                    style={{ strokeWidth: Math.max(1.2, (wide(call) * call.errors) / call.calls) }}
                  />
                )}
              </a>
            );
          })}
          {[...drawn.services].map(([name, { x, y }]) => (
            <Service
              key={name}
              name={name}
              x={x}
              y={y}
              calls={callers.get(name) ?? []}
              isFocus={name === focus}
              choose={choose}
            />
          ))}
        </svg>
      </div>
    </section>
  );
}

/** Returns the left edge of the column with the most services. */
function fullestColumn({ services }: Layout<Pair>): number {
  const counts = new Map<number, number>();
  for (const { x } of services.values()) counts.set(x, (counts.get(x) ?? 0) + 1);
  return [...counts].sort((a, b) => b[1] - a[1])[0]?.[0] ?? 0;
}

/** A smooth line from left to right through the points. A call back to the left goes below. */
function pathOf(points: Point[]): string {
  let [last, ...rest] = points;
  let path = `M${last.x} ${last.y}`;
  for (const next of rest) {
    const bend = Math.max(30, Math.abs(next.x - last.x) / 2);
    const below = next.x < last.x ? BOX.height : 0;
    path += `C${last.x + bend} ${last.y + below} ${next.x - bend} ${next.y + below} ${next.x} ${next.y}`;
    last = next;
  }
  return path;
}

interface ServiceProps extends Point {
  name: string;
  calls: Pair[];
  isFocus: boolean;
  choose?: (service: string) => void;
}

function Service({ name, x, y, calls, isFocus, choose }: ServiceProps) {
  const all = calls.reduce((sum, pair) => sum + pair.calls, 0);
  const errors = calls.reduce((sum, pair) => sum + pair.errors, 0);
  const slowest = Math.max(0, ...calls.map(({ p95 }) => p95));
  const isSlower = calls.some(({ change }) => change === "slower");
  const label = name.length > 23 ? `${name.slice(0, 22)}…` : name;
  return (
    // biome-ignore lint/a11y/noStaticElementInteractions: the table has a button for the same.
    <g
      class={`service${isFocus ? " focus" : ""}`}
      transform={`translate(${x} ${y - BOX.height / 2})`}
      onClick={() => choose?.(isFocus ? "" : name)}
    >
      <title>{name}</title>
      <rect width={BOX.width} height={BOX.height} rx="8" />
      <text x="11" y="17" class="strong">
        {label}
      </text>
      <text x="11" y="32">
        {all === 0 && "calls others"}
        {all > 0 && <tspan class={isSlower ? "slower" : ""}>{`${all > 1 ? "p95 " : ""}${duration(slowest)}`}</tspan>}
        {errors > 0 && <tspan class="errors"> · {percent(errors / all)} errors</tspan>}
      </text>
    </g>
  );
}
