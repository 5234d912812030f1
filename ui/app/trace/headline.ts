// The sentence above a trace: where its time went.

import { isUneven } from "./compare.ts";
import { ERROR, type Spans } from "./spans.ts";
import type { Tree } from "./tree.ts";

/** Spans of one service, name and call target. */
export interface Group {
  service: string;
  name: string;
  /** Empty if the name says what is called, or if the target is unknown. */
  target: string;
  count: number;
  /** Nanoseconds on the critical path. */
  path: number;
  /** One of the spans: the longest on the path. */
  span: number;
  /** The name of the spans' parents, if it is the same for all. */
  below: string;
  /** Most spans that run at the same time; 1 if they run one after another. */
  atOnce: number;
}

export interface Headline {
  /** The groups with most of the critical path, largest first. */
  groups: Group[];
  /** Nanoseconds on the critical path of all others. */
  others: number;
  total: number;
  errors: number;
  /** Errors that lie on the critical path. */
  errorsOnPath: number;
}

const GROUPS = 3;
/** Spans that cover so much of their summed time count as one after another. */
const SERIAL_SHARE = 0.9;

export function headlineOf(spans: Spans, tree: Tree, targets = new Map<number, string>()): Headline {
  const names = spans.names.all.length;
  const numbers = new Map([...new Set(targets.values())].map((target, at) => [target, at + 1]));
  const targetNumber = (span: number) => (targets.size > 0 && numbers.get(targets.get(span) ?? "")) || 0;
  const key = (span: number) =>
    (targetNumber(span) * spans.services.all.length + spans.service[span]) * names + spans.name[span];
  const sums = new Map<number, { path: number; span: number }>();
  let [errors, errorsOnPath] = [0, 0];
  for (let span = 0; span < spans.length; span++) {
    if (spans.status[span] === ERROR) {
      errors++;
      if (spans.path[span] > 0) errorsOnPath++;
    }
    if (spans.path[span] <= 0) continue;
    const sum = sums.get(key(span));
    if (!sum) {
      sums.set(key(span), { path: spans.path[span], span });
    } else {
      sum.path += spans.path[span];
      if (spans.path[span] > spans.path[sum.span]) sum.span = span;
    }
  }
  const largest = [...sums].sort(([, a], [, b]) => b.path - a.path || a.span - b.span).slice(0, GROUPS);
  const groups = largest.map(([of, { path, span }]): Group => {
    const alike: number[] = [];
    for (let at = 0; at < spans.length; at++) if (key(at) === of) alike.push(at);
    const summed = alike.reduce((sum, at) => sum + spans.duration[at], 0);
    // "2 × GET" would hide that one of the calls took nearly all of the time.
    const isAlone = isUneven(spans.duration[span], summed) && isUneven(spans.path[span], path);
    const members = isAlone ? [span] : alike;
    const [service, name] = spans.labels(span);
    return {
      service,
      name,
      target: targets.get(span) ?? "",
      count: members.length,
      path: isAlone ? spans.path[span] : path,
      span,
      below: parentName(spans, tree, members),
      atOnce: atOnce(spans, members),
    };
  });
  groups.sort((a, b) => b.path - a.path);
  const others = tree.pathNanos - groups.reduce((sum, group) => sum + group.path, 0);
  return { groups, others: Math.max(0, others), total: tree.pathNanos, errors, errorsOnPath };
}

function parentName(spans: Spans, tree: Tree, members: number[]): string {
  const first = tree.parent[members[0]];
  if (first === members[0]) return "";
  const isSame = members.every((span) => {
    const parent = tree.parent[span];
    return (
      parent !== span && spans.name[parent] === spans.name[first] && spans.service[parent] === spans.service[first]
    );
  });
  return isSame ? spans.labels(first)[1] : "";
}

/** Most of `members` that run at the same time; 1 if they cover nearly all of their summed time. */
export function atOnce(spans: Spans, members: number[]): number {
  const starts = Float64Array.from(members, (span) => spans.start[span]).sort();
  const ends = Float64Array.from(members, (span) => spans.end(span)).sort();
  let [running, most, covered, summed, since] = [0, 0, 0, 0, 0];
  for (let [start, end] = [0, 0]; end < ends.length;) {
    if (start < starts.length && starts[start] < ends[end]) {
      if (running++ === 0) since = starts[start];
      most = Math.max(most, running);
      start++;
    } else if (start <= end) {
      // A span without a duration: it ends where it starts.
      start++;
      end++;
    } else {
      if (--running === 0) covered += ends[end] - since;
      end++;
    }
  }
  for (const span of members) summed += spans.duration[span];
  return covered >= SERIAL_SHARE * summed ? 1 : most;
}
