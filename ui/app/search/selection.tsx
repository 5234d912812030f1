// The selected spans of the plot: in words, and chosen by buttons.

import { useMemo } from "preact/hooks";
import { open, place, step } from "../place.ts";
import { clock, count, duration, type Range } from "../time.ts";
import { change } from "../url.ts";
import { ALL_SELECTED, type Box, type Found, isInBox, LONGEST, termsOf } from "./data.ts";

/** The part of the spans that the button for the slowest selects. */
const SLOWEST_SHARE = 0.05;

interface SelectionProps {
  found: Found;
  box: Box | null;
  range: Range;
  query: string;
  utc: boolean;
  select: (box: Box | null) => void;
}

/** The selection in words, and buttons for those who do not drag. */
export function Selection({ found, box, range, query, utc, select }: SelectionProps) {
  const selected = useMemo(
    () => (box ? countIn(found, box) : 0),
    [found, box?.from, box?.to, box?.shortest, box?.longest, box?.isError],
  );
  // A cell of the plot may lie only partly in the selection.
  const about = found.points ? "" : "about ";
  const isCompared = place().params.sel === ALL_SELECTED;
  const only = () => {
    if (!box) return;
    open(
      change(place(), {
        q: query,
        where: JSON.stringify(termsOf(box)),
        sel: "",
        from: String(Math.floor(Math.max(box.from, range.from))),
        to: String(Math.ceil(Math.min(box.to, range.to))),
      }),
    );
  };
  return (
    <header class="plot-head">
      <h2>Duration</h2>
      {box ? (
        <>
          <span>
            <i class="mark" />
            {about}
            {count(selected)} selected: {selectionText(box, range, utc)}
          </span>
          <span>
            <i class="mark rest" />
            {about}
            {count(found.spans - selected)} others
          </span>
          {hasErrors(found) && <span class="mark-error">error</span>}
          <span class="grow" />
          <button class="link" type="button" onClick={only}>
            Filter to selection
          </button>
          <button class="link" type="button" onClick={() => select(null)}>
            Clear
          </button>
        </>
      ) : (
        <>
          {hasErrors(found) && <span class="mark-error">error</span>}
          <span class="quiet">Drag to select spans and compare them with the rest</span>
          <span class="grow" />
          {!/^\{\s*\}$/.test(query) && (
            <button
              class="link"
              type="button"
              onClick={() => step({ sel: isCompared ? "" : ALL_SELECTED, during: "" })}
            >
              {isCompared ? "Close comparison" : "Compare with other traces"}
            </button>
          )}
          {hasErrors(found) && !hasOnlyErrors(found) && (
            <button
              class="link"
              type="button"
              onClick={() => select({ ...range, shortest: 0, longest: LONGEST, isError: true })}
            >
              Select errors
            </button>
          )}
          <button class="link" type="button" onClick={() => select(slowest(found, range))}>
            Select the slowest {SLOWEST_SHARE * 100} %
          </button>
        </>
      )}
    </header>
  );
}

function hasErrors({ points, cells }: Found): boolean {
  return points ? points.isError.includes(1) : cells.some(({ errors }) => errors > 0);
}

/** Then there is nothing with which errors could be compared. */
function hasOnlyErrors({ points, cells }: Found): boolean {
  return points
    ? !points.isError.subarray(0, points.length).includes(0)
    : cells.every(({ count, errors }) => errors === count);
}

/** `errors from 02:37, 900 ms or more`: only what the selection bounds. */
function selectionText({ from, to, shortest, longest, isError }: Box, range: Range, utc: boolean): string {
  const hasEnd = to < range.to - 60_000;
  const time = hasEnd
    ? `${clock(Math.max(from, range.from), utc)} – ${clock(to, utc)}`
    : `from ${clock(Math.max(from, range.from), utc)}`;
  const length =
    longest < LONGEST / 2 ? `${duration(shortest)} to ${duration(longest)}` : `${duration(shortest)} or more`;
  return [`${isError ? "errors " : ""}${time}`, ...(shortest > 0 || longest < LONGEST / 2 ? [length] : [])].join(", ");
}

/** All durations with how often they occur, shortest first. */
function durations({ points, cells }: Found): [number, number][] {
  const all: [number, number][] = points
    ? Array.from(points.duration.subarray(0, points.length), (nanos, at) => [nanos, points.weight[at]])
    : cells.map(({ y, weight }) => [2 ** (y / 6), weight]);
  return all.sort(([a], [b]) => a - b);
}

function slowest(found: Found, { from, to }: Range): Box {
  const all = durations(found);
  let left = Math.max(1, Math.round(found.estimate * SLOWEST_SHARE));
  let at = all.length - 1;
  for (; at > 0 && left > all[at][1]; at--) left -= all[at][1];
  return { from, to, shortest: Math.floor(all[at][0]), longest: LONGEST };
}

/** How many matches are selected. */
export function countIn({ points, cells }: Found, box: Box): number {
  if (!points) {
    const counted = cells.filter(({ x, y, errors }) => isInBox(box, x, 2 ** ((y + 0.5) / 6), errors > 0));
    return counted.reduce((sum, { count, errors }) => sum + (box.isError ? errors : count), 0);
  }
  let inside = 0;
  for (let at = 0; at < points.length; at++) {
    if (isInBox(box, points.start[at], points.duration[at], points.isError[at] === 1)) inside++;
  }
  return inside;
}
