// The graph of services: boxes from left to right by who calls whom, lines as wide as their calls.
// A queue is a dashed line with its wait.

import { useLayoutEffect, useMemo, useRef } from "preact/hooks";
import type { Incident } from "../ask/analysis.ts";
import type { Totals } from "../home/data.ts";
import { figuresText, toneOf } from "../home/incident.ts";
import { isFailing } from "../home/names.ts";
import { count, duration, percent } from "../time.ts";
import { incidentAt, keyOf, type Pair } from "./data.ts";
import { BOX, type Box, type Layout, layout, type Point } from "./layout.ts";

/** A graph with more nodes is unreadable. */
export const NODES_MAX = 60;
/** A large graph is drawn smaller, but not below this part of its size. */
const SCALE_MIN = 0.68;
/** Pixels of the line with most calls. */
const LINE_MAX = 9;
/** A narrower graph shows only two columns at a time. */
const NARROW_MAX = 500;
/** Pixels of a letter of a name, in the mean. */
const LETTER = 7.2;
const LETTERS_MAX = 40;
/** The gap between columns in which the label of a queue fits. */
const QUEUE_GAP = 124;
/** The box of a dependency also names its type. */
const DEPENDENCY_WIDTH = 220;

interface Props {
  pairs: Pair[];
  /** The service whose neighbours are shown, or empty. */
  focus: string;
  /** Returns the address that a click on a call opens. */
  hrefOf: (pair: Pair) => string;
  choose?: (service: string) => void;
  /** Their origins are marked. */
  incidents?: Incident[];
  /** The request figures of services, as on Home. */
  totals?: Totals[];
}

export function Graph({ pairs, focus, hrefOf, choose, incidents = [], totals }: Props) {
  const drawn: Layout<Pair> = useMemo(
    () => layout(pairs, (name) => boxWidth(name, pairs), pairs.some(({ wait }) => wait) ? QUEUE_GAP : 0),
    [pairs.length, pairs[0], focus],
  );
  const most = Math.max(...pairs.map(({ calls }) => calls));
  const wide = ({ calls }: Pair) => 1.2 + LINE_MAX * Math.sqrt(calls / most);
  const callers = new Map<string, Pair[]>();
  for (const pair of pairs) callers.set(pair.server, [...(callers.get(pair.server) ?? []), pair]);
  const incidentOf = (name: string) => incidentAt(name, incidents, callers.get(name)?.[0].dependency);
  const origins = [...drawn.services].flatMap(([name, box]) => (incidentOf(name) ? [box] : []));
  const lastOrigin = origins.sort((a, b) => b.x - a.x).at(0);
  const region = useRef<HTMLDivElement>(null);
  // A graph that does not fit scrolls to its highlighted nodes. Without any, a phone begins at the fullest column,
  // because the first ones often have one service each.
  useLayoutEffect(() => {
    const element = region.current;
    if (!element) return;
    const box = lastOrigin ?? (element.clientWidth < NARROW_MAX ? inFullestColumn(drawn) : undefined);
    if (!box) return;
    const scale = element.scrollWidth / (drawn.width + 4);
    element.scrollLeft = (box.x + box.width + 4) * scale - element.clientWidth;
  }, [drawn, lastOrigin]);
  return (
    <section class="card graph" aria-label="Service map">
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls must be reached by keys. */}
      <div ref={region} class="scroll" tabIndex={0} role="region" aria-label="Graph of the table below">
        <svg
          width={drawn.width + 4}
          height={drawn.height + 8}
          style={{
            minWidth: `${Math.round(SCALE_MIN * drawn.width)}px`,
            minHeight: `${Math.round(SCALE_MIN * drawn.height)}px`,
          }}
          viewBox={`-2 -4 ${drawn.width + 4} ${drawn.height + 8}`}
          role="group"
          aria-label="Services and their calls"
        >
          {drawn.lines.map(({ call, points }) => {
            const path = pathOf(points);
            const { client, server, calls, errorRatio, p95, wait } = call;
            const waits = wait ? `, wait p50 ${duration(wait.p50)}, p95 ${duration(wait.p95)}` : "";
            const title = `${client} → ${server}: ${count(calls)} ${wait ? "messages" : "calls"}, ${percent(errorRatio)} errors, p95 ${duration(p95)}${waits}`;
            const [bend, end] = points.slice(-2);
            return (
              <a key={keyOf(call)} href={hrefOf(call)} tabIndex={-1} class={wait ? "queue" : ""}>
                <title>{title}</title>
                <path class="near" d={path} />
                <path class="calls" d={path} style={{ strokeWidth: wide(call) }} />
                {isFailing(call) && (
                  <path class="failed" d={path} style={{ strokeWidth: Math.max(1.2, wide(call) * call.errorRatio) }} />
                )}
                {wait && (
                  // The label stands on the side from which the line does not come.
                  <text x={end.x - 6} y={end.y + (bend.y < end.y ? 17 : -9)}>
                    waits {duration(wait.p95)}
                  </text>
                )}
              </a>
            );
          })}
          {[...drawn.services].map(([name, { x, y, width }]) => (
            <Service
              key={name}
              name={name}
              x={x}
              y={y}
              calls={callers.get(name) ?? []}
              width={width}
              incident={incidentOf(name)}
              totals={totals?.find((service) => service.name === name)}
              isFocus={name === focus}
              choose={choose}
            />
          ))}
        </svg>
      </div>
    </section>
  );
}

/** Returns a width in which the name and the figures of a node fit. */
function boxWidth(name: string, pairs: Pair[]): number {
  const isDependency = pairs.some(({ server, dependency }) => dependency && server === name);
  return Math.max(
    isDependency ? DEPENDENCY_WIDTH : BOX.width,
    Math.ceil(22 + LETTER * Math.min(name.length, LETTERS_MAX)),
  );
}

/** Returns a box of the column with the most services. */
function inFullestColumn({ services }: Layout<Pair>): Box | undefined {
  const boxes = [...services.values()];
  const neighbours = (box: Box) => boxes.filter(({ x }) => x === box.x).length;
  return boxes.toSorted((a, b) => neighbours(b) - neighbours(a))[0];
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
  width: number;
  incident?: Incident;
  totals?: Totals;
  isFocus: boolean;
  choose?: (service: string) => void;
}

function Service({ name, x, y, calls, width, incident, totals, isFocus, choose }: ServiceProps) {
  const all = totals?.calls ?? calls.reduce((sum, pair) => sum + pair.calls, 0);
  const errors = totals?.errors ?? calls.reduce((sum, pair) => sum + pair.errors, 0);
  // Without totals, a node covers only the edges that are drawn, which no statement knows.
  const errorRatio = totals?.errorRatio ?? errors / all;
  // The percentiles of several edges cannot be combined.
  const p95 = totals?.p95 ?? (calls.length === 1 ? calls[0].p95 : undefined);
  const latency = p95 === undefined ? `${count(all)} calls` : `${all > 1 ? "p95 " : ""}${duration(p95)}`;
  const type = calls[0]?.dependency?.type;
  const ended = incident?.end ? " ended" : "";
  const label = name.length > LETTERS_MAX ? `${name.slice(0, LETTERS_MAX - 1)}…` : name;
  return (
    // biome-ignore lint/a11y/noStaticElementInteractions: the table has a button for the same.
    <g
      class={`service${type ? " dependency" : ""}${isFocus ? " focus" : ""}${incident ? ` origin ${toneOf(incident)}${ended}` : ""}`}
      transform={`translate(${x} ${y - BOX.height / 2})`}
      onClick={() => choose?.(isFocus ? "" : name)}
    >
      <title>{incident ? `${name}. ${figuresText(incident)}${ended && " (ended)"}` : name}</title>
      <rect width={width} height={BOX.height} rx="8" />
      <text x="11" y="17" class="strong">
        {label}
      </text>
      <text x="11" y="32">
        {all === 0 && "entry point"}
        {type && `${type} · `}
        {all > 0 && <tspan>{latency}</tspan>}
        {errors > 0 && (
          <tspan class={isFailing({ calls: all, errors }) ? "errors" : ""}> · {percent(errorRatio)} errors</tspan>
        )}
      </text>
    </g>
  );
}
