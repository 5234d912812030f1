// The API client. It runs at most four requests concurrently, and passes on the server's error messages.

import type { Table } from "@uwdata/flechette";
import { endLogin } from "../login.ts";
import { isLoginRefused, request, requestRows } from "./request.ts";
import { ArrowPieces } from "./stream.ts";

/** Browsers open six connections to a server; two stay free for what the reader does next. */
const AT_ONCE = 4;

/** An answer that is an error; `status` is 0 if the server was not reached. */
export class Refused extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }

  /** True if the same request would be refused again. */
  get isFinal(): boolean {
    return this.status >= 400 && this.status < 500 && ![408, 429].includes(this.status);
  }
}

export const INTERRUPTED = "The connection was lost before the response was complete.";

/** The browser reports a body that breaks off only as a `TypeError`. */
export function interrupted(error: unknown): never {
  throw error instanceof TypeError ? new Refused(0, INTERRUPTED) : error;
}

let running = 0;
const waiting: (() => void)[] = [];

async function place(): Promise<void> {
  if (running >= AT_ONCE) await new Promise<void>((go) => waiting.push(go));
  running++;
}

function leave() {
  running--;
  waiting.shift()?.();
}

function send(path: string, init: RequestInit): Promise<Response> {
  return accepted(request(path, init), init.signal);
}

/** Returns the answer if it is no error. */
async function accepted(asked: Promise<Response>, signal?: AbortSignal | null): Promise<Response> {
  const answer = await asked.catch((error) => {
    if (signal?.aborted) throw error;
    throw new Refused(0, "Cannot reach the server. Check your connection and that Skein is running.");
  });
  if (!answer.ok) throw await refused(answer);
  return answer;
}

async function refused(answer: Response): Promise<Refused> {
  if (isLoginRefused(answer)) endLogin();
  const body = (await answer.text()).trim();
  // The rules API wraps its messages in JSON, as Prometheus does.
  const isWrapped = answer.headers.get("content-type")?.includes("json") && body.startsWith("{");
  const message: string = (isWrapped && JSON.parse(body).error) || body || answer.statusText;
  // The server uses Tempo's wording, which does not mention the Tenant field.
  const lacksTenant = answer.status === 401 && message === "no org id";
  return new Refused(
    answer.status,
    lacksTenant ? "No tenant is selected. Enter a tenant ID in the Tenant field above." : message,
  );
}

export function ask<T>(path: string, init: RequestInit, read: (answer: Response) => Promise<T>): Promise<T> {
  return inTurn(init.signal, () => send(path, init), read);
}

async function inTurn<T>(
  signal: AbortSignal | null | undefined,
  send: () => Promise<Response>,
  read: (answer: Response) => Promise<T>,
): Promise<T> {
  await place();
  try {
    signal?.throwIfAborted();
    return await read(await send());
  } finally {
    leave();
  }
}

/** The amount of data that a statement has read so far. */
export interface Cost {
  running: boolean;
  durationNanos: number;
  totalRowGroups: number;
  rowGroups: number;
  rowGroupsCached: number;
  rowGroupsSkipped: number;
  inspectedSpans: number;
  inspectedBytes: number;
  totalBlockBytes: number;
}

/** The name of a statement. It is never empty: `/api/queries/` without a name is no route. */
export type QueryName = `q${string}`;

/** The cost of the statement that was sent with this name; null before it began. */
export async function cost(name: QueryName, signal?: AbortSignal): Promise<Cost | null> {
  try {
    // Do not wait in the queue of questions: the running statement may be the one that fills it.
    return await (await send(`/api/queries/${name}`, { signal })).json();
  } catch {
    return null;
  }
}

/** A name for a statement whose cost will be asked for. */
export function queryName(): QueryName {
  const bytes = [...crypto.getRandomValues(new Uint8Array(12))];
  return `q${bytes.map((byte) => byte.toString(16).padStart(2, "0")).join("")}`;
}

/** Reads an answer without an end, and passes on the whole lines of each piece. It has a connection of its own. */
export async function lines(path: string, take: (lines: string[]) => void, signal: AbortSignal): Promise<void> {
  const answer = await send(path, { signal });
  const reader = answer.body?.pipeThrough(new TextDecoderStream()).getReader();
  const next = () => reader?.read().catch(interrupted);
  let rest = "";
  for (let part = await next(); part && !part.done; part = await next()) {
    const all = (rest + part.value).split("\n");
    rest = all.pop() ?? "";
    take(all);
  }
}

export function json<T>(path: string, signal?: AbortSignal): Promise<T> {
  return ask(path, { signal, headers: { Accept: "application/json" } }, (answer) => answer.json().catch(interrupted));
}

/** Changes something on the server. Returns its answer, or null if that is empty. */
export function modify<T>(method: "PUT" | "DELETE", path: string): Promise<T | null> {
  return ask(path, { method }, async (answer) => (answer.status === 204 ? null : answer.json()));
}

/** Gets a plain text, such as `/metrics`. Its path does not begin with the prefix of the API. */
export async function plainText(path: string, signal?: AbortSignal): Promise<string> {
  return (await accepted(fetch(path, { signal }), signal)).text().catch(interrupted);
}

/** Sends a statement, unless it is on its way already. */
function answerTo(statement: string, signal?: AbortSignal, name?: string): Promise<Response> {
  const early = globalThis.earlyStatement;
  if (early?.statement !== statement) return requestRows(statement, signal, name);
  globalThis.earlyStatement = undefined;
  signal?.addEventListener("abort", () => early.stop.abort());
  return early.answer;
}

/**
 * Runs a statement and passes its rows on as they come. The next rows are read when `rows` is done with
 * these. An answer that breaks off is an error; the rows that came before it were passed on. Returns the
 * headers of the answer.
 */
export function sqlRows(
  statement: string,
  rows: (table: Table) => unknown,
  signal?: AbortSignal,
  name?: string,
): Promise<Headers> {
  const send = () => accepted(answerTo(statement, signal, name), signal);
  return inTurn(signal, send, async (answer) => {
    const pieces = new ArrowPieces();
    let hasRows = false;
    const reader = answer.body?.getReader();
    const next = () => reader?.read().catch(interrupted);
    for (let part = await next(); part && !part.done; part = await next()) {
      for (const table of pieces.add(part.value)) {
        await rows(table);
        hasRows = true;
      }
    }
    // A proxy may end a response that broke off as if it were complete.
    if (!pieces.hasEnded) throw new Refused(0, INTERRUPTED);
    // The answer has no rows, but the table still shows its columns.
    const empty = hasRows ? undefined : pieces.empty();
    if (empty) await rows(empty);
    return answer.headers;
  });
}

/** A row by the names of its columns. Times are Unix milliseconds. An integer that a double would round is a string. */
export type Row = Record<string, string | number | null>;

/** Sent to the window when the server warns of a statement of the page. Its `detail` is the warning. */
export const WARNED = "warned";

/** All rows of a short answer. */
export async function sql(statement: string, signal?: AbortSignal, name?: string): Promise<Row[]> {
  const all: Row[] = [];
  const add = (table: Table) => {
    const columns = table.names.map((name, index) => [name, table.getChildAt(index)] as const);
    for (let row = 0; row < table.numRows; row++) {
      all.push(Object.fromEntries(columns.map(([name, column]) => [name, plain(column.at(row))])));
    }
  };
  showWarning(await sqlRows(statement, add, signal, name), signal);
  return all;
}

export function showWarning(headers: Headers, signal?: AbortSignal) {
  const detail = headers.get("X-Skein-Warning");
  if (detail && !signal?.aborted) dispatchEvent(new CustomEvent(WARNED, { detail }));
}

export function plain(value: unknown): string | number | null {
  if (value === null || value === undefined) return null;
  if (typeof value === "number" || typeof value === "string") return value;
  return typeof value === "bigint" && Number.isSafeInteger(Number(value)) ? Number(value) : String(value);
}

/** Reads a list of numbers, which a {@link Row} has as text. A null in it is NaN. */
export function numbersOf(list: Row[string]): number[] {
  return String(list).split(",").map(Number.parseFloat);
}

/** An error in words for the reader. */
export function problemText(error: unknown): string {
  return error instanceof Refused ? error.message : `Unexpected error in the web UI: ${error}`;
}
