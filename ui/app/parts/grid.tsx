// A table in which only the visible cells exist: a million rows scroll as a hundred do.

import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { useWidths } from "./columns.ts";
import { Sizer } from "./table.tsx";

const ROW = 26;
/** Firefox bounds the height of an element at some 17 million pixels. */
const HEIGHT_MAX = 16_000_000;
/** Rows above and below the visible ones, so that a quick scroll shows no gap. */
const SPARE = 3;
/** A text column of this width is never made narrower. */
const TEXT_MIN = 170;

export interface GridColumn {
  name: string;
  width: number;
  isNumber?: boolean;
}

interface Props {
  label: string;
  columns: GridColumn[];
  rows: number;
  cell: (row: number, column: number) => ComponentChildren;
  /** A class for a whole row. */
  kind?: (row: number) => string;
  /** The row that the keys have reached, or -1. */
  active?: number;
  /** Is called with a click on a row, unless that follows a link or selects text. */
  choose?: (row: number, event: MouseEvent) => void;
  /** Pixels of the visible part. */
  height: number;
  /** The column by which the rows are sorted. */
  order?: { column: number; isDescending: boolean };
  /** Makes the headings buttons. */
  sort?: (column: number) => void;
}

export function Grid({ label, columns, rows, cell, kind, active = -1, choose, height, order, sort }: Props) {
  const scroller = useRef<HTMLDivElement>(null);
  const [[top, left, width], setView] = useState([0, 0, 1200]);
  const [widths, resize] = useWidths();
  const look = () => {
    const element = scroller.current;
    if (element) setView([element.scrollTop, element.scrollLeft, element.clientWidth]);
  };
  useEffect(() => {
    const observer = new ResizeObserver(look);
    if (scroller.current) observer.observe(scroller.current);
    return () => observer.disconnect();
  }, []);
  const all = rows * ROW;
  const room = height - ROW;
  const isScaled = all > HEIGHT_MAX;
  const offset = isScaled ? (top / (HEIGHT_MAX - room)) * (all - room) : top;
  useLayoutEffect(() => {
    const element = scroller.current;
    if (!element || active < 0 || isScaled) return;
    if (active * ROW < element.scrollTop) element.scrollTop = active * ROW;
    if ((active + 1) * ROW > element.scrollTop + room) element.scrollTop = (active + 1) * ROW - room;
  }, [active]);
  const first = Math.max(0, Math.floor(offset / ROW) - SPARE);
  const last = Math.min(rows, Math.ceil((offset + room) / ROW) + SPARE);
  const edges = [0];
  // On a phone, one long text would push all other columns out of sight.
  const widthOf = (column: GridColumn) =>
    widths[column.name] ?? (column.isNumber ? column.width : Math.min(column.width, Math.max(TEXT_MIN, width / 2)));
  for (const column of columns) edges.push(edges[edges.length - 1] + widthOf(column));
  const seen = columns.map((_, at) => at).filter((at) => edges[at + 1] > left && edges[at] < left + width);
  const box = (at: number) => ({ left: `${edges[at]}px`, width: `${widthOf(columns[at])}px` });
  const indices = Array.from({ length: Math.max(0, last - first) }, (_, at) => first + at);
  const click = (row: number, event: MouseEvent) => {
    if (!(event.target as Element).closest("a") && !getSelection()?.toString()) choose?.(row, event);
  };
  return (
    <div
      ref={scroller}
      class="sheet"
      style={{ height: `${Math.min(height, (rows + 1) * ROW + 16)}px` }}
      // biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls must be reached by keys.
      tabIndex={0}
      role="table"
      aria-label={label}
      aria-rowcount={rows + 1}
      aria-colcount={columns.length}
      onScroll={look}
    >
      <div
        role="presentation"
        style={{ width: `${edges[columns.length]}px`, height: `${Math.min(all, HEIGHT_MAX) + ROW}px` }}
      >
        <div class="sheet-head" role="row" aria-rowindex={1}>
          {seen.map((at) => (
            <span
              key={at}
              role="columnheader"
              aria-sort={order?.column === at ? (order.isDescending ? "descending" : "ascending") : undefined}
              aria-colindex={at + 1}
              class={columns[at].isNumber ? "num" : ""}
              style={box(at)}
            >
              {sort ? (
                <button type="button" title="Click to sort" onClick={() => sort(at)}>
                  {columns[at].name}
                  {order?.column === at && <span aria-hidden="true">{order.isDescending ? " ↓" : " ↑"}</span>}
                </button>
              ) : (
                columns[at].name
              )}
              <Sizer resize={(width) => resize(columns[at].name, width)} />
            </span>
          ))}
        </div>
        {indices.map((row) => (
          // biome-ignore lint/a11y/useKeyWithClickEvents: the page has the keys that move `active` and open its row.
          <div
            key={row}
            role="row"
            aria-rowindex={row + 2}
            class={`sheet-row${row === active ? " on" : ""}${choose ? " leads" : ""} ${kind?.(row) ?? ""}`}
            style={{ top: `${ROW + top + row * ROW - offset}px` }}
            onClick={(event) => click(row, event)}
          >
            {seen.map((at) => (
              <span
                key={at}
                role="cell"
                aria-colindex={at + 1}
                class={columns[at].isNumber ? "num" : ""}
                style={box(at)}
              >
                {cell(row, at)}
              </span>
            ))}
          </div>
        ))}
      </div>
    </div>
  );
}
