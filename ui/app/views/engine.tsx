// Engine: what is stored, which attributes take the room, and what queries cost. Nothing here changes
// anything.

import { useRef } from "preact/hooks";
import { plainText, type Row, sql } from "../ask/api.ts";
import { identity } from "../login.ts";
import { isMetrics } from "../parts/goto.tsx";
import { Line } from "../parts/line.tsx";
import { type Load, LoadStatus, useLoad } from "../parts/load.tsx";
import { bytes } from "../parts/progress.tsx";
import { type Column, figure, Table } from "../parts/table.tsx";
import { Tabs } from "../parts/tabs.tsx";
import { Take } from "../parts/take.tsx";
import { adjust, usePlace } from "../place.ts";
import { settings } from "../settings.ts";
import { clock, count, duration, percent } from "../time.ts";
import { go, type Place, print } from "../url.ts";

const TABS: [string, string][] = [
  ["now", "Overview"],
  ["blocks", "Blocks"],
  ["attributes", "Attributes"],
  ["queries", "Queries"],
];
const STATEMENTS: Record<string, string> = {
  blocks: "SELECT * FROM system.blocks ORDER BY start_time",
  attributes:
    "SELECT scope, key, type, compressed_bytes, rows, distinct_values FROM system.columns ORDER BY compressed_bytes DESC NULLS LAST, key",
  // Leave out the questions of this page. They would fill the list.
  queries: "SELECT * FROM system.queries WHERE text NOT LIKE '%system.%' ORDER BY time DESC",
};
/** The newest blocks in the picture, and in the table. */
const [DRAWN, LISTED] = [200, 5000];
/** Finding the live spans means counting all. This is done only up to this many stored spans. */
const COUNTED_MAX = 20_000_000;
const TOTALS = `SELECT count(*) AS blocks, sum(spans - hidden_spans) AS spans, sum(bytes) AS bytes,
  count(*) FILTER (WHERE NOT settled) AS unindexed, min(created_time) FILTER (WHERE NOT settled) AS oldest, now() AS asked
FROM system.blocks`;

export function Engine() {
  const place = usePlace();
  // The metrics and the configuration of the process cover all tenants.
  const tabs = settings.multitenancy && identity?.tenants.includes("*") === false ? TABS.slice(1) : TABS;
  const [[first]] = tabs;
  const tab = tabs.find(([key]) => key === place.params.tab)?.[0] ?? first;
  return (
    <div class="page">
      <h1 class="hidden">Engine</h1>
      <div class="facts-bar">
        <Tabs label="Show" options={tabs} chosen={tab} choose={(key) => adjust({ tab: key === first ? "" : key })} />
        <span class="grow" />
        {STATEMENTS[tab] && <Take statement={() => STATEMENTS[tab]} name={tab} />}
      </div>
      {tab === "now" && <Now />}
      {tab === "blocks" && <Blocks />}
      {tab === "attributes" && <Attributes />}
      {tab === "queries" && <Queries />}
    </div>
  );
}

/** Loads the rows of a statement, unless it is empty. */
function useRows(statement: string): Load<Row[]> {
  return useLoad((signal) => (statement ? sql(statement, signal) : undefined), [statement]);
}

function time(key: string, name: string, utc: boolean, seconds = false): Column<Row> {
  return {
    key,
    name,
    tone: () => "soft",
    value: (row) => numberOf(row, key),
    cell: (row) => clock(numberOf(row, key), utc, seconds),
  };
}

function Missing({ load }: { load: Load<Row[]> }) {
  return load.data ? <p class="notice quiet">No data yet.</p> : <LoadStatus load={load} />;
}

const numberOf = (row: Row, column: string) => Number(row[column] ?? 0);
const sumOf = (rows: Row[], column: string) => rows.reduce((sum, row) => sum + numberOf(row, column), 0);

/** Says how many blocks are in no period yet, and for how long the oldest has waited. */
function Unindexed({ totals }: { totals: Row }) {
  const blocks = numberOf(totals, "unindexed");
  if (blocks === 0) return <p class="quiet">All blocks are indexed.</p>;
  const seconds = Math.max(1, Math.round((numberOf(totals, "asked") - numberOf(totals, "oldest")) / 1000));
  return (
    <p class="quiet">
      {blocks === 1 ? "1 block is not indexed yet. It" : `${count(blocks)} blocks are not indexed yet. The oldest`} was
      written <b>{duration(seconds * 1e9)}</b> ago.
    </p>
  );
}

function Blocks() {
  const place = usePlace();
  const load = useRows(`${STATEMENTS.blocks} DESC LIMIT ${LISTED}`);
  const rows = load.data;
  const sums = useRows(TOTALS);
  const totals = sums.data?.[0];
  const isSmall = totals && numberOf(totals, "spans") <= COUNTED_MAX;
  // Rows are meant. With `count(*)`, the server would warn that the weights of thinned blocks are not used.
  const live = useRows(isSmall ? "SELECT count(weight) AS spans FROM spans" : "").data?.[0];
  if (!rows || !totals) return <Missing load={rows ? sums : load} />;
  if (rows.length === 0) {
    return (
      <>
        {live && (
          <h2 class="say-large">
            {count(numberOf(live, "spans"))} spans are in memory and in the WAL; no block has been flushed.
          </h2>
        )}
        {!live && <Missing load={load} />}
      </>
    );
  }
  const utc = place.params.tz === "utc";
  const [from, to] = [
    Math.min(...rows.map((row) => numberOf(row, "start_time"))),
    Math.max(...rows.map((row) => numberOf(row, "end_time"))),
  ];
  const largest = Math.max(...rows.map((row) => numberOf(row, "bytes")));
  const at = (ms: number) => (100 * (ms - from)) / Math.max(1, to - from);
  const unwritten = live ? numberOf(live, "spans") - numberOf(totals, "spans") : 0;
  const blocks = numberOf(totals, "blocks");
  return (
    <>
      <h2 class="say-large">
        {count(blocks)} {blocks === 1 ? "block has" : "blocks have"} {count(numberOf(totals, "spans"))} spans in{" "}
        {bytes(numberOf(totals, "bytes"))}
        {unwritten > 0 && <>, {count(unwritten)} more are live</>}
      </h2>
      <Unindexed totals={totals} />
      {blocks > rows.length && <p class="quiet">The table shows the newest {count(rows.length)}.</p>}
      <section class="card blocks" aria-hidden="true">
        {rows.slice(0, DRAWN).map((row) => {
          const left = at(numberOf(row, "start_time"));
          return (
            <i
              key={String(row.block_id)}
              title={`${count(numberOf(row, "spans"))} spans, ${bytes(numberOf(row, "bytes"))}`}
              style={{
                left: `${left}%`,
                width: `${Math.max(0.2, at(numberOf(row, "end_time")) - left)}%`,
                height: `${Math.max(3, (54 * numberOf(row, "bytes")) / largest)}px`,
              }}
            />
          );
        })}
        <p class="axis quiet">
          <span>{clock(from, utc)}</span>
          <span>{clock(to, utc)}</span>
        </p>
      </section>
      <section class="card list" aria-label="Blocks">
        <Table
          label="Blocks, table"
          columns={[
            time("start_time", "From", utc),
            time("end_time", "To", utc),
            figure("bytes", "Size", bytes),
            figure("spans", "Spans"),
            figure("traces", "Traces", count, "minor"),
            figure("row_groups", "Row groups", count, "minor"),
            figure("hidden_spans", "Spans in deletion vector", count, "minor"),
            {
              key: "settled",
              name: "Indexed",
              kind: "minor",
              value: (row) => row.settled,
              cell: (row) => (row.settled === "true" ? "yes" : "no"),
            },
            { key: "block_id", name: "Block", kind: "minor", tone: () => "mono quiet", cell: (row) => row.block_id },
          ]}
          rows={rows}
          keyOf={(row) => String(row.block_id)}
          order="-start_time"
        />
      </section>
    </>
  );
}

function Attributes() {
  const load = useRows(STATEMENTS.attributes);
  const rows = load.data;
  if (!rows || rows.length === 0) return <Missing load={load} />;
  const all = sumOf(rows, "compressed_bytes");
  const largest = numberOf(rows[0], "compressed_bytes");
  return (
    <>
      <h2 class="say-large">
        {all > 0 ? (
          <>
            <b>
              {rows[0].scope}.{rows[0].key}
            </b>{" "}
            takes {percent(largest / all)} of the {bytes(all)} of attribute storage
          </>
        ) : (
          <>{count(rows.length)} attributes. Sizes are available after the first block is flushed.</>
        )}
      </h2>
      <section class="card list" aria-label="Attributes">
        <Table
          label="Attributes, table"
          columns={[
            {
              key: "key",
              name: "Attribute",
              kind: "fluid",
              value: (row) => row.key,
              cell: (row) => (
                <>
                  <span class="quiet">{row.scope}.</span>
                  <b>{row.key}</b>
                </>
              ),
            },
            { key: "type", name: "Type", tone: () => "quiet", value: (row) => row.type, cell: (row) => row.type },
            {
              key: "share",
              name: "",
              kind: "bar minor",
              cell: (row) =>
                largest > 0 && <i style={{ width: `${(100 * numberOf(row, "compressed_bytes")) / largest}%` }} />,
            },
            figure("compressed_bytes", "Size", bytes),
            figure("rows", "Spans", count, "minor"),
            figure("distinct_values", "Distinct values", count, "minor"),
          ]}
          rows={rows}
          keyOf={(row) => `${row.scope} ${row.key} ${row.type}`}
          order="-compressed_bytes"
        />
      </section>
    </>
  );
}

/** The share of row groups that a query skipped, or knew from before. */
function unread(row: Row): number {
  const left = numberOf(row, "row_groups_skipped") + numberOf(row, "row_groups_cached");
  return left / (left + numberOf(row, "row_groups_read"));
}

/** Returns the address of the page that runs a query again. */
function again(place: Place, row: Row): string {
  const text = String(row.text);
  if (row.language === "sql") return print(go(place, "sql", { q: text }));
  return print(go(place, isMetrics(text) ? "metrics" : "search", { q: text }));
}

function Queries() {
  const place = usePlace();
  const load = useRows(STATEMENTS.queries);
  const rows = load.data;
  if (!rows || rows.length === 0) return <Missing load={load} />;
  const skipped = sumOf(rows, "row_groups_skipped") + sumOf(rows, "row_groups_cached");
  const groups = skipped + sumOf(rows, "row_groups_read");
  const times = rows.map((row) => numberOf(row, "duration_nanos")).sort((a, b) => a - b);
  return (
    <>
      <h2 class="say-large">
        Half of the latest {count(rows.length)} queries took less than <b>{duration(times[times.length >> 1])}</b>
        {groups > 0 && <>, and {percent(skipped / groups)} of the row groups were skipped</>}
      </h2>
      <section class="card list" aria-label="Queries">
        <Table
          label="Queries, table"
          columns={[
            time("time", "Start", place.params.tz === "utc", true),
            figure("duration_nanos", "Duration", duration),
            figure("rows", "Rows", count, "minor"),
            figure("spans_read", "Spans read", count, "minor"),
            figure("bytes_read", "Bytes read", bytes, "minor"),
            {
              key: "unread",
              name: "Skipped",
              kind: "minor",
              isNumber: true,
              value: unread,
              cell: (row) => (Number.isNaN(unread(row)) ? "–" : percent(unread(row))),
            },
            {
              key: "text",
              name: "Query",
              kind: "query",
              cell: (row) => (
                <>
                  <a class="cover mono" href={again(place, row)} title={String(row.error ?? row.text)}>
                    {String(row.text).replace(/\s+/g, " ").slice(0, 300)}
                  </a>
                  {row.error && <span class="bad"> {String(row.error).split("\n")[0].slice(0, 120)}</span>}
                </>
              ),
            },
          ]}
          rows={rows}
          keyOf={(row) => rows.indexOf(row)}
          order="-time"
        />
      </section>
    </>
  );
}

const EVERY_MS = 2000;
const KEPT = 90;

/** Figures of `/metrics`, by the beginning of their names. Counters are shown per second. */
const GAUGES: [string, string, (text: Map<string, number>) => number, boolean, (value: number) => string][] = [
  ["Spans received per second", "spans", (all) => all.get("tempo_distributor_spans_received_total") ?? 0, true, round],
  ["Bytes received per second", "bytes", (all) => all.get("tempo_distributor_bytes_received_total") ?? 0, true, bytes],
  ["Queries running", "queries", (all) => all.get("skein_frontend_queries_running") ?? 0, false, round],
  ["Live traces", "live", (all) => all.get("tempo_ingester_live_traces") ?? 0, false, round],
  ["Memory", "memory", (all) => all.get("process_resident_memory_bytes") ?? 0, false, bytes],
  ["Live tail connections", "tails", (all) => all.get("skein_frontend_tails_open") ?? 0, false, round],
];

function round(value: number): string {
  return value >= 10 ? count(Math.round(value)) : String(Number(value.toFixed(1)));
}

/** The sum of all samples of each metric. */
export function sums(text: string): Map<string, number> {
  const found = new Map<string, number>();
  for (const line of text.split("\n")) {
    const parts = /^([a-zA-Z_:][\w:]*)(?:\{.*\})? (\S+)/.exec(line);
    if (parts) found.set(parts[1], (found.get(parts[1]) ?? 0) + Number(parts[2]));
  }
  return found;
}

/** The keys in an answer of `/status/config?mode=diff`. YAML writes `{}` if there are none. */
export function configText(answer: string): string {
  const keys = answer.replace(/^GET .*\n(---\n)?/, "").trim();
  return keys === "" || keys === "{}" ? "None: all settings have their default values." : keys;
}

function Now() {
  const samples = useRef<{ ms: number; values: number[] }[]>([]);
  const load = useLoad(
    async (signal) => {
      const all = sums(await plainText("/metrics", signal));
      const values = GAUGES.map(([, , of]) => of(all));
      samples.current = [...samples.current, { ms: performance.now(), values }].slice(-KEPT);
      return samples.current;
    },
    [],
    () => EVERY_MS,
  );
  const changed = useLoad((signal) => plainText("/status/config?mode=diff", signal), []).data;
  const seen = load.data;
  if (!seen) return <LoadStatus load={load} />;
  const series = GAUGES.map(([, , , isCounter], at) =>
    isCounter
      ? seen.slice(1).map(({ ms, values }, before) => {
          return (1000 * Math.max(0, values[at] - seen[before].values[at])) / Math.max(1, ms - seen[before].ms);
        })
      : seen.map(({ values }) => values[at]),
  );
  return (
    <>
      <LoadStatus load={load} />
      <section class="card charts gauges" aria-label="This process">
        {GAUGES.map(([title, key, , , show], at) => (
          <div key={key} class="chart">
            <p>
              {title} <b>{series[at].length > 0 ? show(series[at][series[at].length - 1]) : "…"}</b>
            </p>
            <Line values={series[at]} label={`${title}, since this page opened`} />
          </div>
        ))}
      </section>
      {changed !== undefined && (
        <section class="card list" aria-label="Configuration">
          <header>
            <h2>Non-default configuration</h2>
          </header>
          <pre class="config">{configText(changed)}</pre>
        </section>
      )}
    </>
  );
}
