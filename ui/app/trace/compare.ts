// Two traces side by side: operations that are reached on the same way stand in one row.

import { type Merged, merged, type Node } from "../flame/tree.ts";
import { count, duration } from "../time.ts";
import type { Spans } from "./spans.ts";
import type { Tree } from "./tree.ts";

export interface Pair {
  /** The operation in this trace; null if it is only in the other one. */
  own: Node | null;
  other: Node | null;
  depth: number;
  /** Nanoseconds by which it takes longer here, all spans together. */
  longer: number;
}

export interface Side {
  spans: Spans;
  tree: Tree;
  targets: Map<number, string>;
}

/**
 * Merges each trace, but keeps calls to different targets apart. A target that only one trace has may be another
 * replica, and a call with children is identified by them, so both keep their plain name.
 */
export function mergedSides(...sides: Side[]): Merged[] {
  const leaves = sides.map(({ tree, targets }) => [...targets].filter(([span]) => tree.after[span] === span + 1));
  const called = leaves.map((calls) => new Set(calls.map(([, target]) => target)));
  const isShared = ([, target]: [number, string]) => called.every((targets) => targets.has(target));
  return sides.map(({ spans, tree }, at) => merged(spans, tree, new Map(leaves[at].filter(isShared))));
}

/** All operations of both in the order of the first, parents before children. */
export function pairsOf(own: Merged, other: Merged): Pair[] {
  const found: Pair[] = [];
  const ahead: [Node | null, Node | null][] = [[own[0], other[0]]];
  for (let next = ahead.pop(); next; next = ahead.pop()) {
    const [left, right] = next;
    const either = (left ?? right) as Node;
    if (either.depth >= 0) {
      found.push({ own: left, other: right, depth: either.depth, longer: (left?.total ?? 0) - (right?.total ?? 0) });
    }
    const rights = new Map(
      (right?.children ?? []).map((child) => [JSON.stringify([child.service, child.name]), child]),
    );
    const children: [Node | null, Node | null][] = (left?.children ?? []).map((child) => {
      const key = JSON.stringify([child.service, child.name]);
      const same = rights.get(key) ?? null;
      rights.delete(key);
      return [child, same];
    });
    for (const gone of rights.values()) children.push([null, gone]);
    // `ahead` is a stack, so push the first child last.
    ahead.push(...children.reverse());
  }
  return found;
}

/**
 * Returns the rows that differ, and the rows above them. A difference counts if it is at least `share` of the largest
 * one.
 */
export function differing(pairs: Pair[], share: number): Pair[] {
  const most = pairs.reduce((most, { longer }) => Math.max(most, Math.abs(longer)), 0);
  const wanted = new Uint8Array(pairs.length);
  const above: number[] = [];
  pairs.forEach((pair, at) => {
    above[pair.depth] = at;
    if (most > 0 && Math.abs(pair.longer) < share * most) return;
    for (let depth = pair.depth; depth >= 0 && !wanted[above[depth]]; depth--) wanted[above[depth]] = 1;
  });
  return pairs.filter((_, at) => wanted[at] === 1);
}

/**
 * The time of an operation in one trace, beside `others` spans of it in another trace. If either has several spans,
 * both show their number: "402 × 8.7 ms instead of 7.6 ms" would read as if each span had become slower.
 * Equal numbers, and spans of which the `longest` dominates, show their sum: a mean would describe none of them.
 */
export function workText(spans: number, nanos: number, others: number, longest = 0): string {
  if (spans === 0) return "none";
  if (spans > 1 && (spans === others || isUneven(longest, nanos))) return `${duration(nanos)} in ${count(spans)} spans`;
  return Math.max(spans, others) > 1 ? `${count(spans)} × ${duration(nanos / spans)}` : duration(nanos);
}

const DOMINANT_SHARE = 0.8;

/** Returns true if one span has nearly all of the time of its group. */
export function isUneven(longest: number, sum: number): boolean {
  return longest > DOMINANT_SHARE * sum;
}
