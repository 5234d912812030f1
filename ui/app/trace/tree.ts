// Facts about the tree of a trace: where a sub-tree ends, which siblings are alike, and which part of
// the critical path lies below a span. Each is computed in one pass over the columns.

import { ERROR, type Spans } from "./spans.ts";

/** Fewer alike siblings than this are shown one by one. */
const ALIKE_MIN = 5;

export interface Tree {
  /** The span after the last one below; so also the next sibling, if there is one. */
  after: Uint32Array;
  /** The parent, or the span itself for a root. */
  parent: Uint32Array;
  /** Of the first of alike siblings their number, else 0. */
  alike: Uint32Array;
  /** Of the first of alike siblings the span after the last of them. */
  alikeAfter: Uint32Array;
  /** Spans with errors, the span itself included. */
  errors: Uint32Array;
  /** Nanoseconds on the critical path, the span's own included. */
  path: Float64Array;
  /**
   * The part of the critical path that lies in a span and its sub-tree. The span itself is on the
   * path where none of its children has a part.
   */
  pathFrom: Float64Array;
  pathTo: Float64Array;
  /** Nanoseconds of the whole path. */
  pathNanos: number;
}

export function treeOf(spans: Spans): Tree {
  const count = spans.length;
  const tree: Tree = {
    after: new Uint32Array(count),
    parent: new Uint32Array(count),
    alike: new Uint32Array(count),
    alikeAfter: new Uint32Array(count),
    errors: new Uint32Array(count),
    path: new Float64Array(count),
    pathFrom: new Float64Array(count),
    pathTo: new Float64Array(count),
    pathNanos: 0,
  };
  // The span that was last seen at each depth.
  const above: number[] = [];
  for (let span = 0; span < count; span++) {
    const depth = spans.depth[span];
    above[depth] = span;
    tree.parent[span] = depth > 0 ? above[depth - 1] : span;
    tree.after[span] = span + 1;
    tree.errors[span] = spans.status[span] === ERROR ? 1 : 0;
    tree.path[span] = spans.path[span];
  }
  // From the last to the first, so that children are complete before their parents.
  const shapes = new Uint32Array(count);
  for (let span = count - 1; span >= 0; span--) {
    const own = mix(mix(spans.service[span] + 1, spans.name[span] + 1), spans.status[span] + 1);
    shapes[span] = mix(own, shapes[span]);
    const parent = tree.parent[span];
    if (parent === span) {
      tree.pathNanos += tree.path[span];
      continue;
    }
    tree.after[parent] = Math.max(tree.after[parent], tree.after[span]);
    tree.errors[parent] += tree.errors[span];
    tree.path[parent] += tree.path[span];
    shapes[parent] = mix(shapes[parent], shapes[span]);
  }
  foldAlike(spans, tree, shapes);
  placePath(spans, tree);
  return tree;
}

/** A hash of two numbers. Spans with the same number have the same service, name, status and shape below. */
function mix(left: number, right: number): number {
  const mixed = Math.imul(left ^ Math.imul(right, 0x9e3779b1), 0x85ebca6b);
  return (mixed ^ (mixed >>> 15)) >>> 0;
}

function foldAlike(spans: Spans, tree: Tree, shapes: Uint32Array) {
  const isAlike = (first: number, next: number) =>
    next < spans.length &&
    spans.depth[next] === spans.depth[first] &&
    shapes[next] === shapes[first] &&
    // An error is never folded away.
    tree.errors[next] === 0;
  // For each depth the first of the siblings that are alike so far.
  for (let span = 0; span < spans.length; span++) {
    const isFirst = tree.alike[span] === 0 && tree.errors[span] === 0 && spans.depth[span] > 0;
    if (!isFirst) continue;
    let [members, next] = [1, tree.after[span]];
    for (; isAlike(span, next); next = tree.after[next]) members++;
    if (members < ALIKE_MIN) continue;
    // Mark the other members, so that none of them begins a group of its own.
    for (let member = tree.after[span]; member < next; member = tree.after[member]) tree.alike[member] = MEMBER;
    tree.alike[span] = members;
    tree.alikeAfter[span] = next;
  }
  for (let span = 0; span < spans.length; span++) if (tree.alike[span] === MEMBER) tree.alike[span] = 0;
}

const MEMBER = 0xffffffff;

/** The server has chosen the sub-trees on the critical path. Each is on it for as long as it runs in its parent's part. */
function placePath(spans: Spans, tree: Tree) {
  for (let span = 0; span < spans.length; span++) {
    const parent = tree.parent[span];
    if (parent === span) {
      tree.pathFrom[span] = spans.start[span];
      tree.pathTo[span] = spans.end(span);
    } else if (tree.path[span] > 0) {
      tree.pathFrom[span] = Math.max(spans.start[span], tree.pathFrom[parent]);
      tree.pathTo[span] = Math.min(spans.end(span), tree.pathTo[parent]);
    }
  }
}

/**
 * Returns the parts of the time from `from` to `to` that no child covers. `part` returns the part that a child covers,
 * or null.
 */
export function alone(
  tree: Tree,
  span: number,
  [from, to]: [number, number],
  part: (child: number) => [number, number],
  draw: (from: number, to: number) => void,
) {
  const parts: [number, number][] = [];
  for (let child = span + 1; child < tree.after[span]; child = tree.after[child]) {
    const [start, end] = part(child);
    if (end > start) parts.push([start, end]);
  }
  parts.sort((a, b) => a[0] - b[0]);
  let done = from;
  for (const [start, end] of parts) {
    if (start > done) draw(done, Math.min(start, to));
    done = Math.max(done, end);
    if (done >= to) return;
  }
  if (to > done) draw(done, to);
}
