// SQL: a statement, its rows as a table and as a chart, and what there is to ask.

import type { Table } from "@uwdata/flechette";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import {
  type Cost,
  cost,
  INTERRUPTED,
  problemText,
  type QueryName,
  queryName,
  Refused,
  type Row,
  sql,
  sqlRows,
} from "../ask/api.ts";
import { name as quotedName, text } from "../ask/sql.ts";
import { useKeys } from "../keys.ts";
import { remember, rememberedJson } from "../memory.ts";
import { Code } from "../parts/code.tsx";
import { Grid, type GridColumn } from "../parts/grid.tsx";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { costText, Waiting } from "../parts/progress.tsx";
import { Tabs } from "../parts/tabs.tsx";
import { Take } from "../parts/take.tsx";
import { adjust, askAgain, open, usePlace, useRange } from "../place.ts";
import { sqlRule } from "../rules/files.ts";
import { sqlTokens } from "../search/tokens.ts";
import { type Chart, ChartView, chartsOf } from "../sql/chart.tsx";
import { rowsInOrder } from "../sql/order.ts";
import { Result } from "../sql/result.ts";
import { rolesOf } from "../sql/series.ts";
import { FIRST, ignoresRange, withTimes } from "../sql/statement.ts";
import { count, duration } from "../time.ts";
import { change, go, print } from "../url.ts";

/** Rows of a table that the page holds; a file has all. */
const ROWS_MAX = 1_000_000;
/** How often rows that arrive are drawn. */
const DRAWN_MS = 150;
const HISTORY = 30;
const CHART_NAMES: Record<Chart["kind"], string> = { line: "Lines", bar: "Bars", point: "Points" };

interface Answer {
  result: Result;
  statement: string;
  /** Milliseconds. */
  took: number;
  /** True if the statement has more rows than the page holds. */
  isCut?: boolean;
  cost?: Cost | null;
  /** The server's warning about the statement. */
  warning?: string | null;
}

/** An Arrow stream cannot say why it broke off, but the server lists its latest queries with their errors. */
async function explained(error: unknown, statement: string, sentAt: number): Promise<unknown> {
  if (!(error instanceof Refused && error.message === INTERRUPTED)) return error;
  const [row] = await sql(
    `SELECT error FROM system.queries WHERE text = ${text(statement)}
     AND time >= now() - INTERVAL '${Math.ceil((performance.now() - sentAt) / 1000) + 1} seconds' ORDER BY time DESC LIMIT 1`,
  ).catch(() => []);
  return row?.error ? new Refused(0, String(row.error)) : error;
}

async function ask(
  statement: string,
  name: QueryName,
  signal: AbortSignal,
  show: (part: Answer) => void,
): Promise<Answer> {
  const tables: Table[] = [];
  const began = performance.now();
  const soFar = () => ({ result: new Result(tables), statement, took: performance.now() - began });
  const stop = new AbortController();
  signal.addEventListener("abort", () => stop.abort());
  let rows = 0;
  let timer: ReturnType<typeof setTimeout> | undefined;
  const add = (table: Table) => {
    tables.push(table);
    rows += table.numRows;
    if (rows > ROWS_MAX) stop.abort();
    timer ??= setTimeout(() => {
      timer = undefined;
      show(soFar());
    }, DRAWN_MS);
  };
  try {
    const headers = await sqlRows(statement, add, stop.signal, name).finally(() => clearTimeout(timer));
    return { ...soFar(), warning: headers.get("X-Skein-Warning"), cost: await cost(name, signal) };
  } catch (error) {
    if (rows > ROWS_MAX) return { ...soFar(), isCut: true };
    if (rows > 0) show(soFar());
    throw await explained(error, statement, began);
  }
}

export function Sql() {
  const place = usePlace();
  const { q: statement = FIRST } = place.params;
  const [draft, setDraft] = useState(statement);
  const within = useRange();
  const [plan, setPlan] = useState<string | null>(null);
  const field = useRef<HTMLTextAreaElement>(null);
  const name = useMemo(queryName, [within]);
  const load = useLoad<Answer>((signal, show) => ask(withTimes(statement, within), name, signal, show), [name]);
  const answer = load.data;

  useLayoutEffect(() => {
    setDraft(statement);
    setPlan(null);
  }, [statement]);

  const run = (next: string) => {
    const wanted = next.trim().replace(/;$/, "");
    if (wanted === "") return;
    remember(
      "statements",
      JSON.stringify([wanted, ...history().filter((other) => other !== wanted)].slice(0, HISTORY)),
    );
    if (wanted === statement) askAgain();
    else open(change(place, { q: wanted === FIRST ? "" : wanted, chart: "", x: "", y: "", sort: "" }));
  };
  const explain = async () => {
    setPlan("Running EXPLAIN ANALYZE…");
    try {
      const rows = await sql(`EXPLAIN ANALYZE ${withTimes(draft, within)}`);
      setPlan(rows.map(({ plan }) => String(plan)).join("\n\n"));
    } catch (error) {
      setPlan(problemText(error));
    }
  };
  const insert = (text: string) => {
    const [start, end] = [field.current?.selectionStart ?? draft.length, field.current?.selectionEnd ?? draft.length];
    setDraft(draft.slice(0, start) + text + draft.slice(end));
    field.current?.focus();
  };
  return (
    <div class="page sql">
      <h1 class="hidden">SQL</h1>
      <div class="beside-list">
        <div class="column">
          <form
            class="card statement"
            onSubmit={(event) => {
              event.preventDefault();
              run(draft);
            }}
          >
            <Code
              tokens={sqlTokens(draft)}
              field={field}
              value={draft}
              aria-label="SQL statement"
              onInput={(event) => setDraft(event.currentTarget.value)}
              onKeyDown={(event) => {
                if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
                  event.preventDefault();
                  run(draft);
                } else if (event.key === "Escape") {
                  field.current?.blur();
                }
              }}
            />
            <footer>
              <button class="btn main" type="submit">
                Run <kbd aria-hidden="true">Ctrl ↵</kbd>
              </button>
              <button class="btn" type="button" onClick={explain}>
                Plan
              </button>
              <span class="quiet">$start and $end refer to the selected time range</span>
              <span class="grow" />
              <Earlier run={run} />
            </footer>
          </form>
          {plan !== null && (
            <section class="card plan" aria-label="Plan">
              <button class="link" type="button" onClick={() => setPlan(null)}>
                Close plan
              </button>
              <pre>{plan}</pre>
            </section>
          )}
          {answer && ignoresRange(statement) && (
            <p class="notice">
              The selected time range does not apply to this statement. To apply it, use $start and $end, as in{" "}
              <code>{"WHERE start_time >= $start AND start_time < $end"}</code>.
            </p>
          )}
          {answer?.warning && (
            <p class="notice" role="status">
              {answer.warning}
            </p>
          )}
          {answer?.isCut && (
            <p class="notice" role="status">
              Showing the first {count(answer.result.length)} rows. Export to get all rows.
            </p>
          )}
          <LoadStatus load={load} text="Running…" />
          {answer && answer.result.names.length > 0 && (
            <div {...marked(load)}>
              <Found answer={answer} isPartial={load.state === "partial"} />
            </div>
          )}
        </div>
        <TableList insert={insert} run={run} />
      </div>
      {load.isRunning && <Waiting name={name} cancel={load.cancel} />}
    </div>
  );
}

function history(): string[] {
  return rememberedJson("statements", []);
}

function Earlier({ run }: { run: (statement: string) => void }) {
  const all = history();
  if (all.length === 0) return null;
  return (
    <select
      aria-label="Query history"
      value=""
      onChange={(event) => {
        const chosen = all[Number(event.currentTarget.value)];
        event.currentTarget.value = "";
        if (chosen) run(chosen);
      }}
    >
      <option value="">Query history</option>
      {all.map((statement, at) => (
        <option key={statement} value={at}>
          {statement.replace(/\s+/g, " ").slice(0, 90)}
        </option>
      ))}
    </select>
  );
}

function Found({ answer, isPartial }: { answer: Answer; isPartial: boolean }) {
  const place = usePlace();
  const { result, took, statement } = answer;
  const utc = place.params.tz === "utc";
  const charts = chartsOf(rolesOf(result));
  const wanted = place.params.chart ?? "";
  const chosen = charts.find(({ kind }) => kind === wanted) ?? (wanted === "none" ? undefined : charts[0]);
  const column = (name: string | undefined, or: number) => {
    const at = name ? result.names.indexOf(name) : -1;
    return at >= 0 ? at : or;
  };
  const chart = chosen && {
    ...chosen,
    x: column(place.params.x, chosen.x),
    y: column(place.params.y, chosen.y),
  };
  const numbers = result.names.filter((_, at) => result.kinds[at] === "number");
  return (
    <>
      <div class="facts-bar">
        <span role="status">
          <b>{count(result.length)}</b> {result.length === 1 ? "row" : "rows"}
          {isPartial && " so far"}
        </span>
        <span class="quiet">
          {duration(took * 1e6)}
          {answer.cost && `, ${costText(answer.cost)}`}
          {result.names.some((_, at) => result.hasZone(at)) && (utc ? ", times in UTC" : ", local times")}
        </span>
        <span class="grow" />
        <Take
          statement={() => statement}
          rule={() => sqlRule(place.params.q ?? FIRST, result.names, result.kinds)}
          name="rows"
        />
      </div>
      {charts.length > 0 && result.length > 1 && (
        <section class="card chart-card" aria-label="Chart">
          <header class="plot-head">
            <Tabs
              label="Chart"
              options={[...charts.map(({ kind }) => [kind, CHART_NAMES[kind]] as const), ["none", "None"]]}
              chosen={chart?.kind ?? "none"}
              choose={(kind) => adjust({ chart: kind === charts[0].kind ? "" : kind, x: "", y: "" })}
            />
            {chart && numbers.length > 1 && (
              <label>
                of{" "}
                <select value={result.names[chart.y]} onChange={(event) => adjust({ y: event.currentTarget.value })}>
                  {numbers.map((name) => (
                    <option key={name}>{name}</option>
                  ))}
                </select>
              </label>
            )}
          </header>
          {chart && <ChartView result={result} chart={chart} utc={utc} />}
        </section>
      )}
      {result.length > 0 && <Rows result={result} />}
    </>
  );
}

/** Pixels of a digit and of a letter. */
const [DIGIT, LETTER] = [9, 8.3];
const SAMPLED = 50;

/** Columns as wide as their first values need. */
function columnsOf(result: Result): GridColumn[] {
  const rows = Array.from({ length: Math.min(result.length, SAMPLED) }, (_, row) => row);
  return result.names.map((name, at) => {
    const most = result.kinds[at] === "number" ? 40 : 60;
    const longest = Math.max(name.length + 1, ...rows.map((row) => Math.min(most, result.text(row, at)?.length ?? 4)));
    return {
      name,
      width: Math.round(Math.max(64, Math.min(420, 26 + longest * (result.kinds[at] === "text" ? LETTER : DIGIT)))),
      isNumber: result.kinds[at] === "number",
    };
  });
}

const CELL_MAX = 300;

function Rows({ result }: { result: Result }) {
  const place = usePlace();
  const [active, setActive] = useState(-1);
  const columns = useMemo(() => columnsOf(result), [result, Math.min(result.length, SAMPLED)]);
  // As in ORDER BY, the URL counts columns from 1. A negative number sorts in descending order.
  const sort = Number(place.params.sort);
  const sorted = Math.abs(sort) - 1;
  const order = sorted in result.names ? { column: sorted, isDescending: sort < 0 } : undefined;
  const rows = useMemo(() => order && rowsInOrder(result, sorted, order.isDescending), [result, sort]);
  const rowAt = (position: number) => rows?.[position] ?? position;
  /** The third click on a heading restores the order of the statement. */
  const sortBy = (column: number) => {
    const first = (result.kinds[column] === "text" ? 1 : -1) * (column + 1);
    adjust({ sort: sort === -first ? "" : String(sort === first ? -first : first) });
  };
  const trace = result.names.findIndex((name) => /trace_id$/.test(name));
  const traceOf = (row: number) => {
    const id = trace < 0 ? null : result.text(row, trace);
    return id && /^[0-9a-f]{1,32}$/.test(id) ? go(place, "trace", {}, id) : null;
  };
  const step = (by: number) => setActive(Math.max(0, Math.min(result.length - 1, active + by)));
  useKeys({
    j: () => step(1),
    k: () => step(-1),
    ArrowDown: () => step(1),
    ArrowUp: () => step(-1),
    Enter: () => {
      const found = active >= 0 && traceOf(rowAt(active));
      if (found) open(found);
    },
  });
  const cell = (position: number, column: number) => {
    const row = rowAt(position);
    const text = result.text(row, column, place.params.tz === "utc");
    if (text === null) return <i class="quiet">null</i>;
    const link = column === trace && traceOf(row);
    const shown = text.slice(0, CELL_MAX);
    const isNanos = result.kinds[column] === "number" && /nanos$/.test(result.names[column]);
    const title = isNanos ? duration(Number(text)) : text.slice(0, 4000);
    return link ? (
      <a class="link" href={print(link)}>
        {shown}
      </a>
    ) : (
      <span title={title} dir="auto">
        {shown}
      </span>
    );
  };
  return (
    <section class="card rows-card" aria-label="Rows">
      <Grid
        label="Query results"
        columns={columns}
        rows={result.length}
        cell={cell}
        active={active}
        height={560}
        order={order}
        sort={sortBy}
      />
      {order && <p class="chart-note quiet">Sorts the loaded rows. Copies and exports keep the statement's order.</p>}
    </section>
  );
}

const COLUMNS = `SELECT table_schema AS schema, table_name AS "table", column_name AS name, data_type AS type
  FROM information_schema.columns WHERE table_schema <> 'information_schema'`;
const FUNCTIONS = "SELECT name, kind, arguments, description, example FROM system.functions";

/** Tables with their columns, and functions with an example that runs on a click. */
function TableList({ insert, run }: { insert: (text: string) => void; run: (statement: string) => void }) {
  const { data: columns = [] } = useLoad((signal) => sql(COLUMNS, signal), []);
  const { data: functions = [] } = useLoad((signal) => sql(FUNCTIONS, signal), []);
  const tables = new Map<string, Row[]>();
  for (const column of columns) {
    const table = column.schema === "system" ? `system.${column.table}` : String(column.table);
    tables.set(table, [...(tables.get(table) ?? []), column]);
  }
  const order = ["spans", "traces", "services", "events", "links", "llm_calls", "llm_messages"];
  const rank = (name: string) => (order.includes(name) ? order.indexOf(name) : order.length);
  return (
    <aside class="card things" aria-label="Tables and functions">
      <h2>Tables</h2>
      {[...tables]
        .sort(([a], [b]) => rank(a) - rank(b) || a.localeCompare(b))
        .map(([table, all]) => (
          <details key={table}>
            <summary>
              {table} <span class="quiet">{all.length}</span>
            </summary>
            {all.map(({ name, type }) => (
              <button key={String(name)} type="button" onClick={() => insert(plainName(String(name)))}>
                <span>{name}</span> <span class="quiet">{shortType(String(type))}</span>
              </button>
            ))}
          </details>
        ))}
      <h2>Functions</h2>
      {functions.map(({ name, arguments: given, description, example }) => (
        <details key={String(name)}>
          <summary>
            {name}
            <span class="quiet">({given})</span>
          </summary>
          <p>{description}</p>
          <button type="button" class="link" onClick={() => run(String(example))}>
            Run an example
          </button>
          <code>{example}</code>
        </details>
      ))}
    </aside>
  );
}

function plainName(name: string): string {
  return /^[a-z_][a-z0-9_]*$/.test(name) ? name : quotedName(name);
}

/** Returns the type of a column in simple words. `Dictionary(Int32, Utf8)`, for example, is text. */
function shortType(type: string): string {
  if (/Utf8/.test(type)) return /^List/.test(type) ? "texts" : "text";
  if (/^Timestamp/.test(type)) return "time";
  if (/^U?Int/.test(type)) return "integer";
  return /^Float/.test(type) ? "number" : type.toLowerCase();
}
