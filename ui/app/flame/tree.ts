// The tree behind a flame graph. Spans with the same service, name and path from the root are one node. There is no
// recursion, because a trace can have any depth.

import type { Spans } from "../trace/spans.ts";
import type { Tree } from "../trace/tree.ts";

export interface Node {
  service: string;
  name: string;
  parent: Node | null;
  children: Node[];
  depth: number;
  spans: number;
  errors: number;
  /** Summed durations in nanoseconds. */
  total: number;
  /** Summed time in which no child runs. */
  self: number;
  /** The own time of the node and of all below it: the width in a flame graph. */
  weight: number;
}

export function emptyNode(service: string, name: string, parent: Node | null): Node {
  const depth = parent ? parent.depth + 1 : -1;
  return {
    service,
    name,
    parent,
    children: [],
    depth,
    spans: 0,
    errors: 0,
    total: 0,
    self: 0,
    weight: 0,
  };
}

/** All nodes, parents before children. The first has the roots below it. */
export type Merged = Node[];

/** Adds up what is below each node, and puts the heaviest children first. */
function weighed(nodes: Merged): Merged {
  for (let at = nodes.length - 1; at >= 0; at--) {
    const node = nodes[at];
    node.weight += node.self;
    node.children.sort((a, b) => b.weight - a.weight);
    if (node.parent) node.parent.weight += node.weight;
  }
  return nodes;
}

export function merged(spans: Spans, tree: Tree): Merged {
  const nodes = [emptyNode("", "", null)];
  const names = spans.names.all.length;
  const known = [new Map<number, Node>()];
  const placeOf = new Map<Node, number>([[nodes[0], 0]]);
  // The node of the latest span at each depth.
  const above: Node[] = [];
  for (let span = 0; span < spans.length; span++) {
    const depth = spans.depth[span];
    const parent = tree.parent[span] === span ? nodes[0] : above[depth - 1];
    const siblings = known[placeOf.get(parent) ?? 0];
    const key = spans.service[span] * names + spans.name[span];
    let node = siblings.get(key);
    if (!node) {
      node = emptyNode(spans.serviceOf(span), spans.nameOf(span), parent);
      siblings.set(key, node);
      parent.children.push(node);
      placeOf.set(node, nodes.length);
      nodes.push(node);
      known.push(new Map());
    }
    above[depth] = node;
    node.spans++;
    node.total += spans.duration[span];
    node.self += spans.self[span];
    if (spans.status[span] === 2) node.errors++;
  }
  return weighed(nodes);
}

/** A row of the statement: a path as the names from the root with `;` between them, and its times. */
export interface Way {
  way: string;
  service: string;
  spans: number;
  errors: number;
  total: number;
  self: number;
}

export function ofWays(ways: Way[]): Merged {
  const nodes = [emptyNode("", "", null)];
  const known = new Map<string, Node>([["", nodes[0]]]);
  const find = (way: string): Node => {
    const found = known.get(way);
    if (found) return found;
    // The path to the parent is shorter, so its node exists already.
    const end = way.lastIndexOf(";");
    const node = emptyNode("", way.slice(end + 1), known.get(end < 0 ? "" : way.slice(0, end)) ?? nodes[0]);
    node.parent?.children.push(node);
    known.set(way, node);
    nodes.push(node);
    return node;
  };
  for (const { way, service, spans, errors, total, self } of [...ways].sort((a, b) => a.way.length - b.way.length)) {
    const node = find(way);
    node.service = service;
    node.spans += spans;
    node.errors += errors;
    node.total += total;
    node.self += self;
  }
  return weighed(nodes);
}

export interface Box {
  node: Node;
  /** From 0 to 1. */
  from: number;
  to: number;
  row: number;
}

/** Boxes below `top` that are at least `least` wide, from top to bottom. */
export function boxes(top: Node, least: number): Box[] {
  const found: Box[] = [];
  const ahead: Box[] = [{ node: top, from: 0, to: 1, row: 0 }];
  const scale = 1 / Math.max(1, top.weight);
  for (let box = ahead.pop(); box; box = ahead.pop()) {
    if (box.node.depth >= 0) found.push(box);
    let from = box.from;
    for (const child of box.node.children) {
      const to = from + child.weight * scale;
      // The children are in the order of their weight.
      if (to - from < least) break;
      ahead.push({ node: child, from, to, row: box.node.depth >= 0 ? box.row + 1 : 0 });
      from = to;
    }
  }
  return found;
}

/** Callers and callees of all spans with a name: two trees whose first node is the name itself. */
export function around(nodes: Merged, name: string, service: string): { callers: Node; callees: Node } {
  const isIt = (node: Node) => node.name === name && node.service === service;
  const isBelowIt = (node: Node) => {
    for (let at = node.parent; at; at = at.parent) if (isIt(at)) return true;
    return false;
  };
  const [callers, callees] = [emptyNode(service, name, null), emptyNode(service, name, null)];
  const all = [callers, callees];
  for (const root of all) root.depth = 0;
  const child = (parent: Node, { service, name }: Node) => {
    const found = parent.children.find((other) => other.name === name && other.service === service);
    if (found) return found;
    const node = emptyNode(service, name, parent);
    parent.children.push(node);
    all.push(node);
    return node;
  };
  for (const found of nodes.filter((node) => isIt(node) && !isBelowIt(node))) {
    let caller = callers;
    callers.weight += found.weight;
    for (let at = found.parent; at && at.depth >= 0; at = at.parent) {
      caller = child(caller, at);
      caller.weight += found.weight;
    }
    const ahead: [Node, Node][] = [[found, callees]];
    for (let pair = ahead.pop(); pair; pair = ahead.pop()) {
      const [from, to] = pair;
      to.weight += from.weight;
      to.self += from.self;
      to.spans += from.spans;
      for (const next of from.children) ahead.push([next, child(to, next)]);
    }
  }
  for (const node of all) node.children.sort((a, b) => b.weight - a.weight);
  return { callers, callees };
}
