// The matches as a table: any attribute is a column, and a sort is over all matches.

import { useEffect, useRef, useState } from "preact/hooks";
import { type Row, sql } from "../ask/api.ts";
import { reasonsOf, spanKey } from "../ask/errors.ts";
import type { Term } from "../ask/rewrite.ts";
import { attribute, equalsUntyped, isAmbiguous } from "../ask/traceql.ts";
import { shortId } from "../home/names.ts";
import { AddColumn } from "../parts/addcolumn.tsx";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { Name } from "../parts/name.tsx";
import { type Column, type Order, Table } from "../parts/table.tsx";
import { adjust, open, usePlace } from "../place.ts";
import { clock, count, duration, type Range } from "../time.ts";
import { go, print } from "../url.ts";
import { attributesAmong, columnsOf, keepColumns, keptColumns, serviceOf } from "./columns.ts";
import { type Box, type Found, SLOWEST_FIRST } from "./data.ts";
import { keepResult } from "./result.ts";
import { countIn } from "./selection.tsx";

const FIRST_ROWS = 50;
const MORE_ROWS = 200;
/** The page of such a trace corrects its duration for clock skew. The list cannot. */
const NO_ROOT = "(no root span; duration includes any clock skew)";
/** The most rows that the table loads. For more, the reader can save a file. */
export const ROWS_MAX = 100_000;

/** The number of rows that the table shows now. Copying takes the same number. */
export let rowsShown = FIRST_ROWS;

interface RowsProps {
  query: string;
  range: Range;
  /** All matches; null until they are counted. */
  total: Found | null;
  box: Box | null;
  order: Order;
  /** Columns that the reader chose. */
  chosen: string[];
  /** Attributes that the query names, or that differ. */
  named: string[];
  statement: (limit: number) => Promise<string>;
  /** Gets the end of each question for rows, so that others can wait for it. */
  asked: (end: Promise<void>) => void;
  filter: (terms: Term[]) => void;
  utc: boolean;
}

export function Rows({ query, range, total, box, order, chosen, named, statement, asked, filter, utc }: RowsProps) {
  const place = usePlace();
  const [wanted, setWanted] = useState({ query, limit: FIRST_ROWS });
  const limit = wanted.query === query ? wanted.limit : FIRST_ROWS;
  // A click on a value of an old row adds to the query that the reader sees now.
  const latestFilter = useRef(filter);
  latestFilter.current = filter;
  const areTraces = place.params.as === "traces";
  const columns = columnsOf(chosen, named);
  const question = JSON.stringify([query, box, order, attributesAmong(columns).sort(), limit, areTraces]);
  // `question` and `range` contain everything that the rows depend on.
  const load = useLoad(
    (signal) => {
      const answer = statement(limit).then(async (text) => ({ query, rows: await sql(text, signal) }));
      asked(
        answer.then(
          () => {
            rowsShown = limit;
          },
          () => {},
        ),
      );
      return answer;
    },
    [question, range],
  );
  const rows = load.data?.rows;
  const isOld = load.data !== undefined && load.data.query !== query;
  // Without its reason, a row still says that it is an error.
  const reasons = useLoad((signal) => rows && reasonsOf(rows, signal), [rows]).data;

  const service = serviceOf(query);
  const choose = (columns: string[]) => {
    keepColumns(service, columns.join(","));
    adjust({ cols: columns.join(",") });
  };
  useEffect(() => {
    if (wanted.limit !== limit) setWanted({ query, limit });
    if (chosen.length === 0 && keptColumns(service)) adjust({ cols: keptColumns(service) });
  }, [query]);

  // The cells of a plot do not tell how many traces a selection has.
  const matches = total && (areTraces ? (box ? null : total.traces) : box ? countIn(total, box) : total.spans);
  const longest = Math.max(...(rows ?? []).map((row) => Number(row.duration_nanos)), 1);
  const traceOf = (row: Row) =>
    go(place, "trace", areTraces ? {} : { span: String(row.span_id) }, String(row.trace_id));
  const link = (row: Row, text: Row[string]) => (
    <a
      class="cover"
      href={print(traceOf(row))}
      onClick={(event) => {
        if (event.metaKey || event.ctrlKey || event.shiftKey) return;
        event.preventDefault();
        // The trace leads to its neighbours in this table.
        const all = rows ?? [];
        keepResult({
          url: print(place),
          traces: [...new Set(all.map((row) => String(row.trace_id)))],
          spans: Object.fromEntries(all.toReversed().map((row) => [row.trace_id, row.span_id])),
        });
        open(traceOf(row));
      }}
    >
      <Name text={String(text || "(no name)")} />
    </a>
  );
  const plain = (key: string, name: string, more: Partial<Column<Row>> = {}): Column<Row> => ({
    key,
    name,
    cell: (row) => row[key],
    value: (row) => row[key],
    ...more,
  });
  const start = plain("start_time", "Start", {
    tone: () => "soft",
    cell: (row) => (row.start_time === null ? "" : clock(Number(row.start_time), utc, true)),
  });
  const length = plain("duration_nanos", "Duration", {
    cell: (row) => (
      <span class="length">
        <i style={{ width: `${(130 * Number(row.duration_nanos)) / longest}px` }} />
        <b>{row.duration_nanos === null ? "–" : duration(Number(row.duration_nanos))}</b>
      </span>
    ),
  });
  const trace = plain("trace_id", "Trace", {
    tone: () => "mono quiet",
    cell: (row) => `${shortId(String(row.trace_id))}…`,
  });
  const ofSpans: Column<Row>[] = [
    start,
    length,
    plain("resource.service.name", "Service", { kind: "owner" }),
    plain("name", "Name", { cell: (row) => link(row, row.name) }),
    plain("status", "Status", {
      tone: (row) => (row.status === "error" ? "bad" : "quiet"),
      kind: "reason",
      cell: (row) => {
        const reason = String(row.status_message || reasons?.get(spanKey(row)) || row.status);
        return <span title={reason}>{reason}</span>;
      },
    }),
    trace,
  ];
  const ofTraces: Column<Row>[] = [
    start,
    length,
    plain("root_service_name", "Service", { kind: "owner" }),
    plain("root_name", "Name", { cell: (row) => link(row, row.root_name ?? NO_ROOT) }),
    plain("span_count", "Spans", { isNumber: true, kind: "span-count" }),
    plain("error_count", "Errors", {
      isNumber: true,
      kind: "error-count",
      tone: (row) => (Number(row.error_count) > 0 ? "bad" : "quiet"),
    }),
    trace,
  ];
  const ofAttribute = (key: string): Column<Row> =>
    plain(key, key.replace(/^(span|resource)\./, ""), {
      cell: (row) => <Value column={key} value={row[key]} filter={(terms) => latestFilter.current(terms)} />,
      remove: named.includes(key) ? undefined : () => choose(chosen.filter((other) => other !== key)),
    });
  // Old rows keep their columns. Then the table is not drawn again, and the new question is sent sooner.
  const shown = useRef<Column<Row>[]>([]);
  if (!isOld) {
    shown.current = areTraces
      ? ofTraces
      : columns.map((key) => ofSpans.find((column) => column.key === key) ?? ofAttribute(key));
  }
  const orderName =
    order.column === "duration_nanos" ? (order.isDescending ? "slowest first" : "fastest first") : `by ${order.column}`;
  return (
    <section {...marked(load, "card list")} aria-label={areTraces ? "Traces" : "Spans"}>
      <header>
        <h2>{areTraces ? (box ? "Traces of selected spans" : "Traces") : box ? "Selected spans" : "Spans"}</h2>
        <span class="quiet">
          {rows &&
            `${count(rows.length)}${matches === null ? "" : ` of ${box && !total?.points ? "about " : ""}${count(matches)}`}, ${orderName}`}
        </span>
        <span class="grow" />
        {!areTraces && <AddColumn add={(name) => choose([...new Set([...chosen, name])])} />}
      </header>
      {load.problem && <LoadStatus load={load} />}
      <Table
        key={load.data?.query}
        label="Rows"
        columns={shown.current}
        rows={rows ?? []}
        keyOf={(row) => `${row.trace_id}${row.span_id}`}
        order={SLOWEST_FIRST}
        isOrdered
        shown={ROWS_MAX}
        arrange={areTraces ? undefined : choose}
      />
      {rows && rows.length >= limit && rows.length < (matches ?? ROWS_MAX) && (
        <button
          class="btn more-rows"
          type="button"
          onClick={() => setWanted({ query, limit: Math.min(ROWS_MAX, limit + MORE_ROWS) })}
        >
          Show {MORE_ROWS} more
        </button>
      )}
    </section>
  );
}

/** A click asks for spans with this value, with Alt for all without it. */
function Value({ column, value, filter }: { column: string; value: Row[string]; filter: (terms: Term[]) => void }) {
  if (value === null || value === undefined) return <span class="quiet">–</span>;
  const [scope, ...key] = column.split(".");
  const field = attribute(scope, key.join("."));
  // SQL shows a column with values of several types as text.
  const isUntyped = typeof value === "string" && isAmbiguous(value);
  const terms = (isExcluded: boolean): Term[] => {
    if (!isUntyped) return [[field, isExcluded ? "!=" : "=", value]];
    return [isExcluded ? `!${equalsUntyped(field, value)}` : equalsUntyped(field, value)];
  };
  return (
    <button
      type="button"
      class="value"
      title={`Filter by this ${field}. Alt+click to exclude`}
      onClick={(event) => filter(terms(event.altKey))}
    >
      {value === "" ? '""' : value}
    </button>
  );
}
