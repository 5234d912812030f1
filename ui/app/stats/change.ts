// Which operations changed within the time range: the cut before and after which the p95 or the share
// of errors differs most.

import { difference } from "./compare.ts";

/** Calls of an operation in equal parts of the range. */
export interface Operation {
  service: string;
  name: string;
  calls: number[];
  errors: number[];
  /** Nanoseconds; 0 where there was no call. */
  p95: number[];
  /** Summed nanoseconds. */
  time: number[];
}

export interface Change {
  service: string;
  name: string;
  kind: "slower" | "errors";
  /** The first part after the change. */
  cut: number;
  /** Nanoseconds, or shares of calls. */
  before: number;
  after: number;
  /**
   * How much the change matters: the nanoseconds that it added, or the calls that fail since. Changes are sorted by it.
   */
  weight: number;
}

const CALLS_MIN = 30;
const PARTS_MIN = 3;
/** Shares of errors have an interval, which is wide enough where calls are few. */
const FAILING_CALLS_MIN = 8;
const FAILING_PARTS_MIN = 1;
const ERRORS_MIN = 3;
/** An operation counts as slower only from this factor on. */
const FACTOR_MIN = 1.5;

/** The requests of an operation before or after a change. */
export interface Requests {
  calls: number;
  /** Requests that take longer than a limit, which is the same before and after. */
  slow: number;
  /** Nanoseconds. */
  p95: number;
}

/**
 * Whether requests have become slower for sure. The parts of a time range have few requests each, so a p95 of them can
 * jump by chance. It does so all the time if about one in twenty requests is slow.
 */
export function areSlower(before: Requests, after: Requests): boolean {
  const [low] = difference([after.slow, after.calls], [before.slow, before.calls]);
  return after.p95 >= FACTOR_MIN * before.p95 && low > 0;
}
const DEVIATIONS_MIN = 3;

export function changes(operations: Operation[]): Change[] {
  const all = operations.flatMap((operation) => slower(operation) ?? failing(operation) ?? []);
  const found = all.filter((change) => !all.some((other) => isAnsweredBy(change, other)));
  const kinds = (kind: Change["kind"]) =>
    found.filter((change) => change.kind === kind).sort((a, b) => b.weight - a.weight);
  return [...kinds("slower"), ...kinds("errors")];
}

/**
 * Whether both are one request that passes through several services under one name. Then the service
 * that answers in the end is the one to look at: its calls are the shortest.
 */
function isAnsweredBy(change: Change, other: Change): boolean {
  const isSame = change.name === other.name && change.kind === other.kind && Math.abs(change.cut - other.cut) <= 1;
  return isSame && change.service !== other.service && change.kind === "slower" && other.before < change.before;
}

/** Cuts with enough calls and parts on both sides. */
function cuts({ calls }: Operation, callsMin: number, partsMin: number): number[] {
  const all = sum(calls);
  const found: number[] = [];
  let before = 0;
  for (let cut = 1; cut < calls.length; cut++) {
    before += calls[cut - 1];
    const filled = [calls.slice(0, cut), calls.slice(cut)].map((side) => side.filter((count) => count > 0).length);
    if (Math.min(...filled) >= partsMin && Math.min(before, all - before) >= callsMin) found.push(cut);
  }
  return found;
}

function slower(operation: Operation): Change | null {
  const { service, name, calls, p95, time } = operation;
  let best: Change | null = null;
  let clearest = 0;
  for (const cut of cuts(operation, CALLS_MIN, PARTS_MIN)) {
    const filled = (from: number, to: number) => p95.slice(from, to).filter((nanos) => nanos > 0);
    const earlier = filled(0, cut);
    const [before, after] = [median(earlier), median(filled(cut, p95.length))];
    const deviation = median(earlier.map((nanos) => Math.abs(nanos - before)));
    if (after < before * FACTOR_MIN || after - before < DEVIATIONS_MIN * deviation) continue;
    // Of several cuts, choose the one for which the values on each side are nearest to their median.
    const apart = (value: number, at: number) => Math.abs(Math.log(value / (at < cut ? before : after)));
    const rest = sum(p95.map((nanos, at) => (nanos > 0 ? apart(nanos, at) : 0)));
    const clear = Math.log(after / before) / (0.1 + rest / p95.length);
    if (clear <= clearest) continue;
    clearest = clear;
    const mean = (from: number, to: number) => sum(time.slice(from, to)) / sum(calls.slice(from, to));
    const weight = (mean(cut, calls.length) - mean(0, cut)) * sum(calls.slice(cut));
    best = { service, name, kind: "slower", cut, before, after, weight };
  }
  return best && best.weight > 0 ? best : null;
}

/** Returns the point in time after which the share of errors is clearly larger, or null if there is none. */
export function failing(operation: Operation): Change | null {
  const { service, name, calls, errors } = operation;
  let best: Change | null = null;
  let clearest = 0;
  for (const cut of cuts(operation, FAILING_CALLS_MIN, FAILING_PARTS_MIN)) {
    const side = (from: number, to: number): [number, number] => [
      sum(errors.slice(from, to)),
      sum(calls.slice(from, to)),
    ];
    const [earlier, later] = [side(0, cut), side(cut, calls.length)];
    const [low] = difference(later, earlier);
    if (low <= clearest || later[0] < ERRORS_MIN) continue;
    clearest = low;
    const [before, after] = [earlier[0] / earlier[1], later[0] / later[1]];
    best = { service, name, kind: "errors", cut, before, after, weight: (after - before) * later[1] };
  }
  return best;
}

export function sum(values: number[]): number {
  return values.reduce((sum, value) => sum + value, 0);
}

function median(values: number[]): number {
  const ordered = [...values].sort((a, b) => a - b);
  const middle = ordered.length >> 1;
  return ordered.length % 2 ? ordered[middle] : (ordered[middle - 1] + ordered[middle]) / 2;
}
