// Suggestions for the editor. The server knows what can stand at the caret; here the attributes and
// values of the data are added, values with how often they occur.

import { json, type Row, sql, sqlRows } from "../ask/api.ts";
import { tenant } from "../ask/request.ts";
import { name, text, time, weighted, within } from "../ask/sql.ts";
import { attribute, quote } from "../ask/traceql.ts";
import { count, type Range } from "../time.ts";

/** The answer of `/api/traceql`. Places count bytes. */
interface Checked {
  error: { start: number | null; end: number | null; message: string; advice: string } | null;
  expected: {
    start: number;
    end: number;
    kind: "field" | "value" | "operator" | "stage";
    /** The field whose values are asked for. */
    field: string | null;
    words: string[];
    /** A query for the spans that the finished conditions before the word leave. */
    before: string | null;
  } | null;
}

/** A mistake in a query. Places count characters. */
export interface Problem {
  message: string;
  /** The wrong token; null if the query is wrong as a whole. */
  place: [number, number] | null;
}

/** The possible words at the caret. They replace `query.slice(start, end)`. */
export interface Expected extends NonNullable<Checked["expected"]> {
  /** The part of the word before the caret. */
  typed: string;
}

const encoder = new TextEncoder();
const decoder = new TextDecoder();

/** Asks the server for the first fault of a query and for what can stand at the caret. */
export async function check(
  query: string,
  caret: number,
  signal: AbortSignal,
): Promise<{ problem: Problem | null; expected: Expected | null }> {
  const bytes = encoder.encode(query);
  const at = encoder.encode(query.slice(0, caret)).length;
  const { error, expected } = await json<Checked>(`/api/traceql?at=${at}&q=${encodeURIComponent(query)}`, signal);
  const place = (byte: number) => decoder.decode(bytes.subarray(0, byte)).length;
  // The server's messages are worded as Tempo's.
  const message = error?.message.replace("unexpected $end", "the query is incomplete") ?? "";
  return {
    problem: error && {
      message: error.advice ? `${message} – ${error.advice}` : message,
      place: error.start === null || error.end === null ? null : [place(error.start), place(error.end)],
    },
    expected: expected && {
      ...expected,
      start: place(expected.start),
      end: place(expected.end),
      typed: query.slice(place(expected.start), caret),
    },
  };
}

export interface Suggestion {
  /** The text to insert. */
  text: string;
  /** The type of an attribute, how many spans have the value, or what a function does. */
  note: string;
}

const MOST = 50;

/** Functions behind `|`, with the arguments that most queries want. */
const STAGES: Record<string, [string, string]> = {
  rate: ["rate()", "spans per second"],
  count_over_time: ["count_over_time()", "spans per interval"],
  quantile_over_time: ["quantile_over_time(duration, .95)", "a quantile per interval"],
  histogram_over_time: ["histogram_over_time(duration)", "for a heat map"],
  avg_over_time: ["avg_over_time(duration)", "mean per interval"],
  min_over_time: ["min_over_time(duration)", "minimum per interval"],
  max_over_time: ["max_over_time(duration)", "maximum per interval"],
  sum_over_time: ["sum_over_time(duration)", "sum per interval"],
  compare: ["compare({ status = error })", "compare a selection with the baseline"],
  count: ["count() > 1", "spans in a trace"],
  avg: ["avg(duration) > 1s", "mean in a trace"],
  min: ["min(duration) > 1s", "minimum in a trace"],
  max: ["max(duration) > 1s", "maximum in a trace"],
  sum: ["sum(duration) > 1s", "sum in a trace"],
  by: ["by()", "group spans"],
  select: ["select()", "attributes to return"],
  topk: ["topk(10)", "the largest series"],
  bottomk: ["bottomk(10)", "the smallest series"],
};

/** The columns of SQL for fields whose values can be looked up. */
const COLUMNS: Record<string, string> = {
  name: "name",
  statusMessage: "status_message",
  rootName: "root_name",
  rootServiceName: "root_service_name",
  "span:id": "span_id",
  "trace:id": "trace_id",
};

/** Round values to begin with. */
const DURATIONS = ["100ms", "500ms", "1s", "5s"];

/** New attributes are suggested after this time. */
const KNOWN_MS = 60_000;

let known: { tenant: string; until: number; rows: Promise<Row[]> } | undefined;

/** The tenant's attributes that have a column, largest first. */
export function columns(): Promise<Row[]> {
  if (known?.tenant !== tenant() || known.until < Date.now()) {
    const rows = sql(
      "SELECT scope, key, type, rows FROM system.columns WHERE scope IN ('span', 'resource') ORDER BY rows DESC NULLS LAST",
    ).catch((error) => {
      known = undefined;
      throw error;
    });
    known = { tenant: tenant(), until: Date.now() + KNOWN_MS, rows };
  }
  return known.rows;
}

/** The latest list, since further letters of a word only choose among its entries. */
let latest: { key: string; all: Suggestion[] } | undefined;

/** All that can stand at the caret; {@link ranked} chooses by what is typed. */
export async function suggestions(expected: Expected, range: Range, signal: AbortSignal): Promise<Suggestion[]> {
  const { kind, field, before, words } = expected;
  const key = JSON.stringify([tenant(), kind, field, before, range, words]);
  if (latest?.key !== key) latest = { key, all: await listOf(expected, range, signal) };
  return latest.all;
}

async function listOf(expected: Expected, range: Range, signal: AbortSignal): Promise<Suggestion[]> {
  const { kind, field, words, before } = expected;
  if (kind === "stage") {
    return words.flatMap((word) => (STAGES[word] ? [{ text: STAGES[word][0], note: STAGES[word][1] }] : []));
  }
  const plain = words.map((text) => ({ text, note: "" }));
  if (kind === "operator") return plain;
  if (kind === "field") return [...plain, ...(await attributes(before, range, signal))];
  if (plain.length > 0) return plain;
  if (/[dD]uration$|timeSinceStart$/.test(field ?? "")) return DURATIONS.map((text) => ({ text, note: "" }));
  return values(field ?? "", before, range, signal);
}

/** Attributes of the spans that `before` finds. */
async function attributes(before: string | null, range: Range, signal: AbortSignal): Promise<Suggestion[]> {
  const all = (await columns()).map((row) => ({
    scope: String(row.scope),
    key: String(row.key),
    note: String(row.type),
  }));
  let left = all;
  if (before) {
    const times = `start=${Math.floor(range.from / 1000)}&end=${Math.ceil(range.to / 1000)}`;
    const path = `/api/v2/search/tags?${times}&q=${encodeURIComponent(before)}`;
    const { scopes = [] } = await json<{ scopes?: { name: string; tags?: string[] }[] }>(path, signal);
    const found = new Set(scopes.flatMap(({ name, tags = [] }) => tags.map((tag) => `${name} ${tag}`)));
    left = all.filter(({ scope, key }) => found.has(`${scope} ${key}`));
  }
  return left.map(({ scope, key, note }) => ({ text: attribute(scope, key), note }));
}

async function values(field: string, before: string | null, range: Range, signal: AbortSignal): Promise<Suggestion[]> {
  const column = COLUMNS[field] ?? (await columnOf(field.replaceAll(/["`]/g, "")));
  // Rollup tables can serve aggregates over `spans`, but not over `traceql()`.
  const source = before
    ? `traceql(${text(before)}, ${within(range)})`
    : `spans WHERE start_time >= ${time(range.from)} AND start_time < ${time(range.to)}`;
  // A row of `sql()` has a large integer as a string, which would be quoted.
  const rows: Record<string, unknown>[] = [];
  await sqlRows(
    `SELECT ${column} AS value, ${weighted()} AS spans FROM ${source}
     GROUP BY 1 ORDER BY 2 DESC LIMIT ${MOST * 10}`,
    (table) => {
      rows.push(...table.toArray());
    },
    signal,
  );
  return rows
    .filter(({ value }) => value !== null)
    .map(({ value, spans }) => ({
      text: typeof value === "string" ? quote(value) : String(value),
      note: count(Number(spans)),
    }));
}

/** Suggestions that contain the typed text. Those that begin with it come first, then keys that do. */
export function ranked(all: Suggestion[], typed: string): Suggestion[] {
  const wanted = typed.replace(/^["`]|["`]$/g, "").toLowerCase();
  const rank = ({ text }: Suggestion) => {
    const low = text.replace(/^"/, "").toLowerCase();
    if (low.startsWith(wanted)) return 0;
    return low.replace(/^(span|resource)\./, "").startsWith(wanted) ? 1 : 2;
  };
  const found = all.filter(({ text }) => text.toLowerCase().includes(wanted) && text !== typed);
  return found.sort((a, b) => rank(a) - rank(b)).slice(0, MOST);
}

/** An attribute in SQL. Rare ones have no column. */
export async function columnOf(attribute: string): Promise<string> {
  const [scope, ...rest] = attribute.split(".");
  const key = rest.join(".");
  const isColumn = (await columns()).some((row) => row.scope === scope && row.key === key && row.type !== "any");
  return isColumn ? name(attribute) : `attr(${text(key)})`;
}
