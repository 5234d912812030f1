// The spans of one trace as columns, in pre-order: a span stands before its children, and these by
// their start. So the depth alone is the tree. No recursion and no object per span, since a trace
// may have a million spans and any depth.

import type { Column, Table } from "@uwdata/flechette";

export const ERROR = 2;
const STATUSES = ["unset", "ok", "error"];
export const PRODUCER = 1;
export const CONSUMER = 2;
export const CLIENT = 3;
export const SERVER = 4;
/** The kinds that the page tells apart. All others are 0. */
const KINDS = ["", "producer", "consumer", "client", "server"];

export function kindOf(name: string): number {
  return Math.max(0, KINDS.indexOf(name));
}

const FIRST_CAPACITY = 4096;
export const LABEL_MAX = 160;

/** Texts by number: each service and name is kept once. */
export class Texts {
  readonly all: string[] = [];
  private numbers = new Map<string, number>();

  number(text: string): number {
    let found = this.numbers.get(text);
    if (found === undefined) {
      found = this.all.length;
      this.all.push(text);
      this.numbers.set(text, found);
    }
    return found;
  }
}

export class Spans {
  length = 0;
  readonly services = new Texts();
  readonly names = new Texts();
  depth = new Uint32Array(FIRST_CAPACITY);
  service = new Uint32Array(FIRST_CAPACITY);
  name = new Uint32Array(FIRST_CAPACITY);
  status = new Uint8Array(FIRST_CAPACITY);
  kind = new Uint8Array(FIRST_CAPACITY);
  /** Nanoseconds since `startNanos`, corrected for clock skew. */
  start = new Float64Array(FIRST_CAPACITY);
  /** The clock skew that was subtracted from the recorded start. */
  skew = new Float64Array(FIRST_CAPACITY);
  duration = new Float64Array(FIRST_CAPACITY);
  /** Time in which no child runs. */
  self = new Float64Array(FIRST_CAPACITY);
  /** Time on the critical path. */
  path = new Float64Array(FIRST_CAPACITY);
  /** Of each id the first and the last eight digits. */
  id = new Uint32Array(2 * FIRST_CAPACITY);
  /** The spans whose parent is missing. They are roots. */
  readonly orphans: number[] = [];
  /** Start of the first span that came, in Unix nanoseconds. Others may start earlier. */
  startNanos = 0n;
  /** The first start and the last end, since `startNanos`. */
  from = 0;
  to = 0;
  /** The same by the recorded timestamps. */
  readonly recorded = { from: 0, to: 0 };

  /** Appends rows of `spansStatement`. */
  add(table: Table) {
    const first = this.length;
    this.reserve(first + table.numRows);
    const column = (name: string) => table.getChild(name) as Column<unknown>;
    fill(column("depth"), first, this.depth);
    fill(column("duration_nanos"), first, this.duration);
    fill(column("self_time_nanos"), first, this.self);
    fill(column("critical_path_nanos"), first, this.path);
    fill(column("clock_skew_nanos"), first, this.skew);
    fillTexts(column("service"), first, this.service, this.services);
    fillTexts(column("name"), first, this.name, this.names);
    fillChoice(column("status"), first, this.status, STATUSES);
    fillChoice(column("kind"), first, this.kind, KINDS);
    this.addStarts(column("start_time"), first);
    fillIds(column("span_id"), first, this.id);
    this.length += table.numRows;
    const isOrphan = column("is_orphan");
    for (let span = first; span < this.length; span++) {
      if (this.depth[span] === 0 && isOrphan.at(span - first)) this.orphans.push(span);
      this.recorded.from = Math.min(this.recorded.from, this.start[span]);
      this.recorded.to = Math.max(this.recorded.to, this.end(span));
      this.start[span] -= this.skew[span];
      this.from = Math.min(this.from, this.start[span]);
      this.to = Math.max(this.to, this.start[span] + this.duration[span]);
    }
  }

  spanId(span: number): string {
    const [high, low] = this.id.subarray(2 * span, 2 * span + 2);
    return high.toString(16).padStart(8, "0") + low.toString(16).padStart(8, "0");
  }

  /** The number of the span with this id, or -1. */
  find(id: string): number {
    const [high, low] = [Number.parseInt(id.slice(0, 8), 16), Number.parseInt(id.slice(8), 16)];
    for (let span = 0; span < this.length; span++) {
      if (this.id[2 * span] === high && this.id[2 * span + 1] === low) return span;
    }
    return -1;
  }

  /** The numbers of many spans by their ids, with one pass over all spans. */
  findAll(ids: Iterable<string>): Map<string, number> {
    // The last eight digits tell nearly all ids apart; the whole id decides.
    const wanted = new Map<number, string[]>();
    for (const id of ids) {
      const low = Number.parseInt(id.slice(8), 16);
      wanted.set(low, [...(wanted.get(low) ?? []), id]);
    }
    const found = new Map<string, number>();
    for (let span = 0; wanted.size > 0 && span < this.length; span++) {
      const candidates = wanted.get(this.id[2 * span + 1]);
      const id = candidates && this.spanId(span);
      if (id && candidates.includes(id)) found.set(id, span);
    }
    return found;
  }

  /** The service and the name for a reader: a name may have a megabyte. */
  labels(span: number): [string, string] {
    return [this.serviceOf(span).slice(0, LABEL_MAX), this.nameOf(span).slice(0, LABEL_MAX) || "(no name)"];
  }

  serviceOf(span: number): string {
    return this.services.all[this.service[span]];
  }

  nameOf(span: number): string {
    return this.names.all[this.name[span]];
  }

  end(span: number): number {
    return this.start[span] + this.duration[span];
  }

  /** The first span without a parent. An orphan can begin before it. */
  root(): number | undefined {
    const orphans = new Set(this.orphans);
    for (let span = 0; span < this.length; span++) if (this.depth[span] === 0 && !orphans.has(span)) return span;
    return undefined;
  }

  /** The duration of the root span, or of the whole trace if the root is missing. */
  rootNanos(): number {
    const root = this.root();
    return root === undefined ? this.to - this.from : this.duration[root];
  }

  /** The start of a span according to its own host's clock. */
  recordedStart(span: number): number {
    return this.start[span] + this.skew[span];
  }

  /** A time of this trace in Unix milliseconds. */
  unixMs(nanos: number): number {
    return Number(this.startNanos / 1_000_000n) + (Number(this.startNanos % 1_000_000n) + nanos) / 1e6;
  }

  private addStarts(starts: Column<unknown>, first: number) {
    // A span without a start must not set `startNanos`. It is drawn there.
    for (const batch of starts.data) {
      for (let row = 0; this.startNanos === 0n && row < batch.length; row++) {
        if (batch.nullCount === 0 || batch.isValid(row)) this.startNanos = (batch.values as BigInt64Array)[row];
      }
    }
    fill(starts, first, this.start, this.startNanos);
  }

  private reserve(length: number) {
    if (length <= this.depth.length) return;
    const capacity = Math.max(length, 2 * this.depth.length);
    this.depth = grown(this.depth, new Uint32Array(capacity));
    this.service = grown(this.service, new Uint32Array(capacity));
    this.name = grown(this.name, new Uint32Array(capacity));
    this.status = grown(this.status, new Uint8Array(capacity));
    this.kind = grown(this.kind, new Uint8Array(capacity));
    this.start = grown(this.start, new Float64Array(capacity));
    this.skew = grown(this.skew, new Float64Array(capacity));
    this.duration = grown(this.duration, new Float64Array(capacity));
    this.self = grown(this.self, new Float64Array(capacity));
    this.path = grown(this.path, new Float64Array(capacity));
    this.id = grown(this.id, new Uint32Array(2 * capacity));
  }
}

type Numbers = Uint8Array | Uint32Array | Float64Array;

function grown<T extends Numbers>(from: T, to: T): T {
  to.set(from);
  return to;
}

/**
 * Copies 64-bit integers less `base`; a missing one becomes 0. The stored values are read as two
 * halves: `at` would give times in milliseconds, which have lost the last digits, and a `BigInt` for
 * each value takes longer than all the rest.
 */
function fill(column: Column<unknown>, first: number, to: Numbers, base = 0n) {
  const [baseLow, baseHigh] = [Number(BigInt.asUintN(32, base)), Number(base >> 32n)];
  let at = first;
  for (const batch of column.data) {
    const { buffer, byteOffset } = batch.values as BigInt64Array;
    const halves = new Int32Array(buffer, byteOffset, 2 * batch.length);
    for (let row = 0; row < batch.length; row++) {
      const isThere = batch.nullCount === 0 || batch.isValid(row);
      const [low, high] = [halves[2 * row] >>> 0, halves[2 * row + 1]];
      to[at++] = isThere ? (high - baseHigh) * 4294967296 + (low - baseLow) : 0;
    }
  }
}

/** Copies ids, which come as 16 hexadecimal digits, as two numbers each. */
function fillIds(column: Column<unknown>, first: number, to: Uint32Array) {
  let at = 2 * first;
  for (const batch of column.data) {
    const [bytes, offsets] = [batch.values as Uint8Array, batch.offsets as Int32Array];
    for (let row = 0; row < batch.length; row++) {
      to[at++] = eightDigits(bytes, offsets[row]);
      to[at++] = eightDigits(bytes, offsets[row] + 8);
    }
  }
}

function eightDigits(bytes: Uint8Array, from: number): number {
  let number = 0;
  for (let at = from; at < from + 8; at++) {
    // `0` to `9` are 48 to 57, `a` to `f` 97 to 102.
    number = (number << 4) | (bytes[at] < 58 ? bytes[at] - 48 : bytes[at] - 87);
  }
  return number >>> 0;
}

/** Copies texts as numbers. Each entry of a dictionary is looked up once, not once per span. */
function fillTexts(column: Column<unknown>, first: number, to: Uint32Array, texts: Texts) {
  let at = first;
  for (const batch of column.data) {
    const dictionary = (batch as { dictionary?: Column<unknown> }).dictionary;
    if (dictionary) {
      const numbers = new Map<number, number>();
      const keys = batch.values as Int32Array;
      for (let row = 0; row < batch.length; row++) {
        const key = batch.nullCount === 0 || batch.isValid(row) ? Number(keys[row]) : -1;
        let number = numbers.get(key);
        if (number === undefined) {
          number = texts.number(key < 0 ? "" : String(dictionary.at(key) ?? ""));
          numbers.set(key, number);
        }
        to[at++] = number;
      }
    } else {
      for (let row = 0; row < batch.length; row++) to[at++] = texts.number(String(batch.at(row) ?? ""));
    }
  }
}

/** Copies texts as their places in `choices`; any other text becomes 0. */
function fillChoice(column: Column<unknown>, first: number, to: Uint8Array, choices: string[]) {
  const texts = new Texts();
  const numbers = new Uint32Array(column.length);
  fillTexts(column, 0, numbers, texts);
  const places = texts.all.map((text) => Math.max(0, choices.indexOf(text)));
  for (let row = 0; row < column.length; row++) to[first + row] = places[numbers[row]];
}
