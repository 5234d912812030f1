// The matches of a query as they arrive. The server's tail has no position to resume from. So after an interruption it is
// asked for the time since then again, and the spans that have been seen are dropped.

import { lines, problemText, Refused, type Row } from "../ask/api.ts";
import { REASONS_MAX, reasonsOf, spanKey } from "../ask/errors.ts";
import { isLoginValid } from "../login.ts";
import type { Range } from "../time.ts";

export const ROWS_MAX = 2000;
/** The lines beside the list show so many seconds. */
const SECONDS = 120;
/** The list begins this long before it was opened. A replay also begins this much earlier, because spans arrive late. */
export const LOOKBACK_MS = 60_000;
/** The longest time that is asked for again. */
const REPLAY_MAX_MS = 15 * 60_000;
/** Nothing marks the end of a replay. It counts as complete after this time. */
const REPLAYED_MS = 30_000;
/** The server sends a line at least every 15 s. */
const SILENT_MAX_MS = 40_000;
const RETRY_MS = 2000;
const SHOWN_MS = 250;
/** At least this many of the latest spans are recognised when they come again. */
const SEEN_MAX = 100_000;

export interface Match {
  key: string;
  /** A column that was not asked for when the span arrived is undefined. `start_time` is in Unix milliseconds. */
  span: Row;
  /** Unix milliseconds. */
  end: number;
}

/** What a tail knows, apart from its connection. All times are Unix milliseconds. */
export class Matches {
  /** In the order of their arrival, so that a late span is not dropped for its early end. */
  private readonly rows = new Map<string, Match>();
  private seen = new Set<string>();
  private seenBefore = new Set<string>();
  /** When `seen` was begun. Spans that arrived before `forgottenUntil` are in neither set. */
  private seenSince = 0;
  private forgottenUntil = 0;
  /** The current connection may repeat forgotten spans that ended up to this time. */
  private skippedUntil = 0;
  private connectedAt = 0;
  private heardAt = 0;
  /** All matches that the server had by this time have been received. */
  private completeUntil: number;
  /** Spans and errors by the Unix second of their arrival. */
  private readonly seconds = new Map<number, [number, number]>();
  readonly since: number;
  total = 0;
  /** The times in which matches may be missing. */
  gaps: Range[] = [];

  constructor(now: number) {
    this.since = now - LOOKBACK_MS;
    this.completeUntil = now;
  }

  /** Returns the time from which a new connection must replay. With `isWhole`, the rows need another column. */
  replayFrom(now: number, isWhole: boolean): number {
    const wanted = isWhole ? this.since : this.completeUntil - LOOKBACK_MS;
    return Math.max(wanted, now - REPLAY_MAX_MS, this.forgottenUntil);
  }

  connected(from: number, now: number) {
    this.connectedAt = now;
    this.skippedUntil = this.forgottenUntil;
    if (from <= this.completeUntil) return;
    this.gaps = [...this.gaps, { from: this.completeUntil, to: from }];
    this.completeUntil = from;
  }

  /** Notes that the connection was alive at `now`. */
  heard(now: number) {
    this.heardAt = now;
    if (now - this.connectedAt >= REPLAYED_MS) this.completeUntil = now;
  }

  add(span: Row, now: number) {
    // In Zipkin, a client and a server span may share their ID.
    const key = [spanKey(span), span.start_time, span.duration_nanos, span["resource.service.name"], span.name].join();
    const end = Number(span.start_time) + Number(span.duration_nanos) / 1e6;
    if (this.rows.has(key)) this.rows.set(key, { key, span, end });
    if (this.seen.has(key) || this.seenBefore.has(key) || (this.skippedUntil > 0 && end <= this.skippedUntil)) return;
    if (this.seen.size >= SEEN_MAX) {
      this.forgottenUntil = this.seenSince;
      this.seenBefore = this.seen;
      this.seen = new Set();
      this.seenSince = now;
    }
    this.seen.add(key);
    this.total++;
    this.rows.set(key, { key, span, end });
    // Replayed spans arrive all at once. They count for the second in which they ended.
    const second = Math.floor((end < this.connectedAt ? end : now) / 1000);
    const [spans, errors] = this.seconds.get(second) ?? [0, 0];
    this.seconds.set(second, [spans + 1, errors + Number(span.status === "error")]);
  }

  /** Returns the rows, the last to end first, and the spans and errors of each of the last whole seconds: NaN if it was not loaded. */
  shown(now: number, isConnected = true) {
    const first = Math.floor(now / 1000) - SECONDS;
    for (const second of this.seconds.keys()) if (second < first) this.seconds.delete(second);
    for (const key of this.rows.keys()) {
      if (this.rows.size <= ROWS_MAX) break;
      this.rows.delete(key);
    }
    const until = isConnected ? now : this.heardAt;
    const isLoaded = (ms: number) =>
      ms >= this.since && ms + 1000 <= until && !this.gaps.some(({ from, to }) => ms + 1000 > from && ms < to);
    const counted = (kind: 0 | 1) =>
      Array.from({ length: SECONDS }, (_, at) =>
        isLoaded((first + at) * 1000) ? (this.seconds.get(first + at)?.[kind] ?? 0) : Number.NaN,
      );
    const rows = [...this.rows.values()].sort((a, b) => b.end - a.end);
    return { rows, counts: counted(0), errors: counted(1), total: this.total, gaps: this.gaps };
  }
}

export type Shown = ReturnType<Matches["shown"]>;

/** The tail of one query. It outlives its view, so that the reader can open a trace and come back. */
export class Tail {
  readonly matches = new Matches(Date.now());
  shown: Shown = this.matches.shown(Date.now(), false);
  /** The list while the reader has paused it, and the row that the keys have reached. */
  held?: Shown;
  active = -1;
  state: "connecting" | "following" | "failed" = "connecting";
  problem = "";
  /** Why spans without a status message have failed, by {@link spanKey}. */
  reasons = new Map<string, string>();
  private columns: string[] = [];

  constructor(
    readonly query: string,
    readonly tenant: string,
  ) {}

  /** Follows the query until `signal` ends it, and calls `changed` a few times a second. */
  follow(columns: string[], changed: () => void, signal: AbortSignal) {
    this.state = "connecting";
    this.problem = "";
    this.stayConnected(columns, signal);
    every(SHOWN_MS, signal, async () => {
      const next = this.matches.shown(Date.now(), this.state === "following");
      if (document.hidden || (next.total > this.shown.total && !(await isLoginValid()))) return changed();
      this.shown = next;
      changed();
    });
    every(SHOWN_MS, signal, () => this.explain(signal));
  }

  private async stayConnected(columns: string[], signal: AbortSignal) {
    while (!signal.aborted) {
      const error = await this.read(columns, signal).catch((error) => error);
      if (signal.aborted) return;
      const isRefused = error instanceof Refused && error.status > 0;
      this.problem = isRefused ? problemText(error) : "The connection was lost.";
      this.state = isRefused && error.isFinal ? "failed" : "connecting";
      if (this.state === "failed") return;
      await pause(RETRY_MS);
    }
  }

  /** Reads one connection to its end. */
  private async read(columns: string[], signal: AbortSignal) {
    const askedAt = Date.now();
    const hasNewColumn = columns.some((column) => !this.columns.includes(column));
    const from = this.matches.replayFrom(askedAt, hasNewColumn);
    const lookback = `${Math.max(1, Math.ceil((askedAt - from) / 1000))}s`;
    const parameters = new URLSearchParams({ q: this.query, columns: columns.join(","), lookback });
    // The server leaves out the columns that a span does not have.
    const absent = Object.fromEntries(columns.map((column) => [column, null]));
    const connection = new AbortController();
    const close = () => connection.abort();
    signal.addEventListener("abort", close, { signal: connection.signal });
    let watchdog = setTimeout(close, SILENT_MAX_MS);
    let heardAt = askedAt;
    const take = (texts: string[]) => {
      const now = Date.now();
      // After the computer has slept, these are old lines of a connection that is gone.
      if (now - heardAt > SILENT_MAX_MS) return close();
      heardAt = now;
      clearTimeout(watchdog);
      watchdog = setTimeout(close, SILENT_MAX_MS);
      if (this.state !== "following") this.matches.connected(from, now);
      this.state = "following";
      this.problem = "";
      this.columns = columns;
      for (const text of texts.filter(Boolean)) {
        if (text.startsWith("error: ")) throw new Refused(503, text.slice("error: ".length));
        const span = parseExact(text);
        this.matches.add({ ...absent, ...span, start_time: Date.parse(span.start_time) || null }, now);
      }
      this.matches.heard(now);
    };
    try {
      await lines(`/api/tail?${parameters}`, take, connection.signal);
    } finally {
      clearTimeout(watchdog);
      close();
    }
  }

  /** Looks up the reasons of the listed spans that lack one. */
  private async explain(signal: AbortSignal) {
    const listed = (this.held ?? this.shown).rows.map(({ span }) => span).slice(0, REASONS_MAX);
    const silent = listed.filter((span) => span.status === "error" && !span.status_message);
    const unknown = silent.filter((span) => !this.reasons.has(spanKey(span)));
    if (unknown.length === 0 || this.state !== "following") return;
    // Without its reason, a row still says that it is an error.
    const found = await reasonsOf(unknown, signal).catch(() => undefined);
    if (found)
      this.reasons = new Map(silent.map(spanKey).map((key) => [key, found.get(key) ?? this.reasons.get(key) ?? ""]));
    await pause(RETRY_MS);
  }
}

function pause(ms: number): Promise<void> {
  return new Promise((go) => setTimeout(go, ms));
}

async function every(ms: number, signal: AbortSignal, work: () => Promise<void>) {
  for (await pause(ms); !signal.aborted; await pause(ms)) await work();
}

/** Parses JSON. As in a row of SQL, an integer that a double would round becomes a string. */
export function parseExact(json: string) {
  const exact = (token: string) =>
    /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${token}"` : token;
  return JSON.parse(/\d{16}/.test(json) ? json.replace(/"(?:[^"\\]|\\.)*"|-?\d[\d.eE+-]*/g, exact) : json);
}
