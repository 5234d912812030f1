// A table whose columns sort. The order is in the address, so that a colleague sees the same.

import type { ComponentChildren, CSSProperties } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { Row as SqlRow } from "../ask/api.ts";
import { adjust, usePlace } from "../place.ts";
import { count } from "../time.ts";
import { follow, moved, useWidths } from "./columns.ts";
import { Copy } from "./copy.tsx";

export interface Order {
  column: string;
  isDescending: boolean;
}

/** `-calls` is the order by the column `calls`, largest first. */
export function parseOrder(text: string): Order {
  return { column: text.replace(/^-/, ""), isDescending: text.startsWith("-") };
}

export interface Column<Row> {
  key: string;
  /** The heading; empty for a column of pictures. */
  name: ComponentChildren;
  cell: (row: Row) => ComponentChildren;
  /** Returns the value by which the column is sorted. Without this function the column cannot be sorted. */
  value?: (row: Row) => string | number | null;
  isNumber?: boolean;
  /** A class of the heading and of all cells. */
  kind?: string;
  /** A class of one cell. */
  tone?: (row: Row) => string;
  /** Removes the column from the table. */
  remove?: () => void;
}

/** The column for the number `key` of a statement's rows. */
export function figure(key: string, name: string, show = count, kind = ""): Column<SqlRow> {
  const value = (row: SqlRow) => (row[key] === null ? null : Number(row[key]));
  return { key, name, kind, isNumber: true, value, cell: (row) => (row[key] === null ? "–" : show(Number(row[key]))) };
}

interface Props<Row> {
  label: string;
  columns: Column<Row>[];
  rows: Row[];
  keyOf: (row: Row) => string | number;
  /** The order until the reader chooses one, such as `-calls`. Without it the rows stay as they are. */
  order?: string;
  /** True if the server has sorted the rows already. It may have sorted more rows than the table shows. */
  isOrdered?: boolean;
  /** Rows before the reader asks for more. */
  shown?: number;
  /** A class of the table. */
  kind?: string;
  /** Is called with the row under the pointer or the focus. */
  near?: (row: Row | null) => void;
  /** Lets the reader move, size and copy columns; takes their keys in the new order. */
  arrange?: (keys: string[]) => void;
}

export function Table<Row>(props: Props<Row>) {
  const { label, columns, rows, keyOf, isOrdered, shown = 200, kind = "", near, arrange } = props;
  const [limit, setLimit] = useState(shown);
  const [widths, resize] = useWidths();
  const { sort = "" } = usePlace().params;
  // The address may have the order of another table.
  const isKnown = columns.some(({ key, value }) => value && key === parseOrder(sort).column);
  const order = parseOrder(isKnown ? sort : (props.order ?? ""));
  const ordered = isOrdered ? rows : sorted(rows, columns, order);
  const styleOf = ({ key }: Column<Row>): CSSProperties | undefined => {
    const width = arrange && widths[key] ? `${widths[key]}px` : "";
    return width ? { width, minWidth: width, maxWidth: width } : undefined;
  };
  const body = useMemo(
    () =>
      ordered.slice(0, limit).map((row) => (
        <tr
          key={keyOf(row)}
          onPointerEnter={near && (() => near(row))}
          onFocusIn={near && (() => near(row))}
          onFocusOut={near && (() => near(null))}
        >
          {columns.map((column) => (
            <td key={column.key} class={classOf(column, row)} style={styleOf(column)}>
              {column.cell(row)}
            </td>
          ))}
        </tr>
      )),
    [ordered, limit, columns, widths, near],
  );
  return (
    <>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls must be reached by keys. */}
      <div class="scroll" tabIndex={0} role="region" aria-label={label}>
        <table class={`rows-table ${kind}`}>
          <thead>
            <tr>
              {columns.map((column, at) => (
                <Heading
                  key={column.key}
                  column={column}
                  order={order}
                  first={props.order ?? ""}
                  style={styleOf(column)}
                  rows={rows}
                  arrange={
                    arrange && {
                      move: (to) => arrange(moved(columns, at, to).map(({ key }) => key)),
                      resize: (width) => resize(column.key, width),
                      at,
                    }
                  }
                />
              ))}
            </tr>
          </thead>
          <tbody onPointerLeave={() => near?.(null)}>{body}</tbody>
        </table>
      </div>
      {ordered.length > limit && (
        <button class="btn more-rows" type="button" onClick={() => setLimit(ordered.length)}>
          Show all {count(ordered.length)}
        </button>
      )}
    </>
  );
}

function classOf<Row>({ isNumber, kind, tone }: Column<Row>, row?: Row): string {
  return [isNumber && "num", kind, row && tone?.(row)].filter(Boolean).join(" ");
}

export function sorted<Row>(rows: Row[], columns: Column<Row>[], { column, isDescending }: Order): Row[] {
  const value = columns.find(({ key }) => key === column)?.value;
  if (!value) return rows;
  const compare = (a: Row, b: Row) => {
    const [left, right] = [a, b].map((row) => value(row) || 0);
    if (typeof left === "string" || typeof right === "string") return String(left).localeCompare(String(right));
    return left - right;
  };
  return [...rows].sort((a, b) => (isDescending ? compare(b, a) : compare(a, b)));
}

interface HeadingProps<Row> {
  column: Column<Row>;
  order: Order;
  /** The default order, which is left out of the address. */
  first: string;
  rows: Row[];
  style: CSSProperties | undefined;
  arrange?: { at: number; move: (to: number) => void; resize: (width: number) => void };
}

function Heading<Row>({ column, order, first, rows, style, arrange }: HeadingProps<Row>) {
  const { key, name, value, remove } = column;
  if (name === "") return <td class={classOf(column)} />;
  const isOrder = value !== undefined && order.column === key;
  const sort = () => {
    const isText = rows.length > 0 && typeof value?.(rows[0]) === "string";
    const next = `${(isOrder ? order.isDescending : isText) ? "" : "-"}${key}`;
    adjust({ sort: next === first ? "" : next });
  };
  /** Moves the column to the place where the reader drops it. */
  const drag = (event: PointerEvent) => {
    const heading = event.currentTarget as HTMLElement;
    const dragged = (by: number) => {
      heading.style.transform = `translateX(${by}px)`;
    };
    follow(event, dragged, (end) => {
      heading.style.transform = "";
      const all = [...(heading.parentElement?.children ?? [])];
      const to = all.findIndex((other) => end.clientX < other.getBoundingClientRect().right);
      arrange?.move(to < 0 ? all.length - 1 : to);
    });
  };
  const press = (event: KeyboardEvent) => {
    const by = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!arrange || !by || !event.shiftKey) return;
    event.preventDefault();
    arrange.move(Math.max(0, arrange.at + by));
    // An element that moves loses the focus.
    const button = event.currentTarget as HTMLElement;
    requestAnimationFrame(() => button.focus());
  };
  return (
    <th
      scope="col"
      class={classOf(column)}
      style={style}
      aria-sort={isOrder ? (order.isDescending ? "descending" : "ascending") : undefined}
      onPointerDown={arrange && drag}
    >
      {value ? (
        <button
          type="button"
          onClick={sort}
          onKeyDown={press}
          title={arrange && "Click to sort. To reorder, drag or press Shift+← or Shift+→"}
        >
          {name}
          {isOrder && <span aria-hidden="true">{order.isDescending ? " ↓" : " ↑"}</span>}
        </button>
      ) : (
        name
      )}
      {remove && (
        <button type="button" class="remove" aria-label={`Remove the column ${key}`} onClick={remove}>
          ×
        </button>
      )}
      {arrange && value && <Copy text={() => rows.map((row) => value(row) ?? "").join("\n")} what={`column ${key}`} />}
      {arrange && <Sizer resize={arrange.resize} />}
    </th>
  );
}

/** The right edge of a heading, which gives the column another width. */
export function Sizer({ resize }: { resize: (width: number) => void }) {
  return (
    <i
      class="sizer"
      aria-hidden="true"
      onPointerDown={(event) => {
        event.stopPropagation();
        const width = event.currentTarget.parentElement?.getBoundingClientRect().width ?? 0;
        follow(
          event,
          (by) => resize(width + by),
          () => {},
        );
      }}
    />
  );
}
