import assert from "node:assert/strict";
import { test } from "node:test";
import type { Found } from "../app/ask/otlp.ts";
import { pathOf } from "../app/parts/line.tsx";
import { headlineOf } from "../app/trace/headline.ts";
import { compared } from "../app/trace/panel.tsx";
import { Rows } from "../app/trace/rows.ts";
import { Spans } from "../app/trace/spans.ts";
import { alone, treeOf } from "../app/trace/tree.ts";
import { checkout, dice } from "./shop.mjs";

interface Node {
  name: string;
  start: number;
  end: number;
  isError?: boolean;
  below?: Node[];
}

/** The columns as the server sends them, made by the definitions in `engine/sql/README.md`, one span at a time. */
function spansOf(roots: Node[]): Spans {
  const spans = new Spans();
  const path = new Map<Node, number>();
  const walk = (node: Node, from: number, to: number) => {
    let [point, own] = [to, to - from];
    const byStart = [...(node.below ?? [])].sort((a, b) => a.start - b.start);
    const clipped = byStart.map((child) => ({
      child,
      start: Math.max(child.start, from),
      end: Math.min(child.end, to),
    }));
    const left = clipped.filter(({ start, end }) => end > start);
    while (left.length > 0) {
      const ready = left.filter(({ end }) => end <= point);
      if (ready.length === 0) break;
      const last = ready.reduce((a, b) => (b.end > a.end || (b.end === a.end && b.start < a.start) ? b : a));
      left.splice(left.indexOf(last), 1);
      walk(last.child, last.start, last.end);
      own -= last.end - last.start;
      point = last.start;
    }
    path.set(node, own);
  };
  for (const root of roots) walk(root, root.start, root.end);
  const add = (node: Node, depth: number) => {
    const at = spans.length++;
    spans.depth[at] = depth;
    spans.service[at] = spans.services.number("s");
    spans.name[at] = spans.names.number(node.name);
    spans.status[at] = node.isError ? 2 : 0;
    spans.start[at] = node.start;
    spans.duration[at] = node.end - node.start;
    spans.path[at] = path.get(node) ?? 0;
    spans.to = Math.max(spans.to, node.end);
    for (const child of [...(node.below ?? [])].sort((a, b) => a.start - b.start)) add(child, depth + 1);
  };
  for (const root of roots) add(root, 0);
  return spans;
}

/** A checkout of the simulated shop as a tree. */
function shop(isSlow: boolean): Node {
  const nodes: Node[] = checkout(dice(3), isSlow).map(({ name, start, end, error }) => ({
    name,
    start: Math.round(start * 1e6),
    end: Math.round(end * 1e6),
    isError: error !== undefined,
    below: [],
  }));
  checkout(dice(3), isSlow).forEach(({ parent }, at) => {
    if (parent >= 0) nodes[parent].below?.push(nodes[at]);
  });
  return nodes[0];
}

function pathOnPage(spans: Spans, span: number): number {
  const tree = treeOf(spans);
  let sum = 0;
  const part = (child: number): [number, number] => [tree.pathFrom[child], tree.pathTo[child]];
  alone(tree, span, [tree.pathFrom[span], tree.pathTo[span]], part, (from, to) => {
    sum += to - from;
  });
  return sum;
}

test("the example of the documentation", () => {
  const spans = spansOf([
    {
      name: "root",
      start: 0,
      end: 100,
      below: [
        { name: "a", start: 10, end: 40 },
        { name: "b", start: 20, end: 60 },
        { name: "c", start: 70, end: 130, below: [{ name: "d", start: 90, end: 130 }] },
      ],
    },
  ]);
  const drawn = Array.from({ length: spans.length }, (_, span) => pathOnPage(spans, span));
  assert.deepEqual(drawn, [30, 0, 40, 20, 10]);
});

test("the drawn critical path adds up to what the server says", () => {
  const roll = dice(5);
  const random = (start: number, end: number, depth: number): Node => {
    const below: Node[] = [];
    for (let count = depth > 0 ? Math.floor(roll.next() * 5) : 0; count > 0; count--) {
      const from = Math.floor(start - 5 + roll.next() * (end - start + 10));
      below.push(random(from, from + Math.floor(roll.next() * 40), depth - 1));
    }
    return { name: "x", start, end, below };
  };
  for (let round = 0; round < 300; round++) {
    const spans = spansOf([random(0, 100, 3), random(50, 120, 2)]);
    for (let span = 0; span < spans.length; span++) {
      assert.equal(pathOnPage(spans, span), spans.path[span], `round ${round}, span ${span}`);
    }
  }
});

test("the headline names what takes the time", () => {
  const spans = spansOf([shop(true)]);
  const { groups, total } = headlineOf(spans, treeOf(spans));
  assert.equal(groups[0].name, "SELECT price_rule");
  assert.equal(groups[0].below, "Pricing/Quote");
  assert.equal(groups[0].atOnce, 1);
  assert.ok(groups[0].count > 100 && groups[0].path > total / 2);
});

test("spans at the same time are counted as such", () => {
  const below = [0, 1, 2, 3].map((at) => ({ name: "load", start: at, end: 90 + at }));
  const spans = spansOf([{ name: "root", start: 0, end: 100, below }]);
  assert.equal(headlineOf(spans, treeOf(spans)).groups[0].atOnce, 4);
});

test("calls to different targets, or of very different lengths, are not one group", () => {
  const groups = (middle: number, ...targets: string[]) => {
    const below = [
      { name: "GET", start: 0, end: middle },
      { name: "GET", start: middle, end: 440 },
    ];
    const spans = spansOf([{ name: "root", start: 0, end: 440, below }]);
    const { groups } = headlineOf(spans, treeOf(spans), new Map(targets.map((target, at) => [at + 1, target])));
    return groups.map(({ count, target, path }) => [count, target, path]);
  };
  const [[, , whole]] = groups(240);
  const part = (length: number) => (Number(whole) / 440) * length;
  assert.deepEqual(groups(240, "a", "a"), [[2, "a", whole]]);
  assert.deepEqual(groups(240, "a", "b"), [
    [1, "a", part(240)],
    [1, "b", part(200)],
  ]);
  assert.deepEqual(groups(423), [[1, "", part(423)]]);
});

test("alike siblings are one row, errors are not folded away", () => {
  const below: Node[] = Array.from({ length: 20 }, (_, at) => ({
    name: "get",
    start: at,
    end: at + 1,
    isError: at === 12,
  }));
  const spans = spansOf([{ name: "root", start: 0, end: 30, below }]);
  const rows = new Rows(spans, treeOf(spans));
  const shown = () => Array.from(rows.spans.subarray(0, rows.length));
  assert.deepEqual(shown(), [0, 1, 13, 14]);
  assert.deepEqual([rows.members(1), rows.members(13), rows.members(14)], [12, 1, 7]);
  assert.equal(rows.spans[rows.rowOf(9)], 1, "a folded span is found in its group");
  rows.reveal(9, true);
  assert.ok(shown().includes(9));
  rows.gather(1);
  rows.setFolding(false);
  assert.equal(rows.length, 21);
});

test("what a reader opened and closed is the same for whoever gets the address", () => {
  const leaf = (name: string, at: number): Node => ({ name, start: at, end: at + 1 });
  const gets = Array.from({ length: 9 }, (_, at) => leaf("get", 10 + at));
  const make = () => {
    const below = [leaf("first", 0), { ...leaf("second", 1), below: [leaf("third", 1)] }, ...gets];
    const spans = spansOf([{ name: "root", start: 0, end: 30, below }]);
    for (let span = 0; span < spans.length; span++) spans.id[2 * span + 1] = span + 1;
    return { spans, rows: new Rows(spans, treeOf(spans)) };
  };
  const { spans, rows } = make();
  const all = Array.from({ length: spans.length }, (_, span) => spans.nameOf(span));
  rows.toggle(all.indexOf("second"), false);
  rows.toggle(all.indexOf("get"), true);
  const other = make();
  other.rows.repeat(rows.changes);
  assert.deepEqual(
    Array.from(other.rows.spans.subarray(0, other.rows.length)),
    Array.from(rows.spans.subarray(0, rows.length)),
  );
  assert.equal(rows.length, 12);
  const ids = [0, 5, 3].map((span) => spans.spanId(span));
  assert.deepEqual([...spans.findAll([...ids, "f".repeat(16)]).entries()].sort(), [
    [ids[0], 0],
    [ids[2], 3],
    [ids[1], 5],
  ]);
});

test("a large trace opens at what matters", () => {
  const branch = (at: number, isSlow: boolean): Node => ({
    name: `branch ${at}`,
    start: at,
    end: at + (isSlow ? 900 : 1),
    below: [{ name: isSlow ? "culprit" : `leaf ${at}`, start: at, end: at + (isSlow ? 900 : 1) }],
  });
  const below = Array.from({ length: 200 }, (_, at) => branch(at, at === 150));
  below[20].below?.push({ name: "broken", start: 20, end: 21, isError: true });
  const spans = spansOf([{ name: "root", start: 0, end: 1100, below }]);
  const rows = new Rows(spans, treeOf(spans));
  const names = Array.from(rows.spans.subarray(0, rows.length), (span) => spans.nameOf(span));
  assert.ok(names.includes("culprit") && names.includes("broken"));
  assert.ok(!names.includes("leaf 3"));
});

test("depth is not bounded", () => {
  const spans = new Spans();
  const depth = 4000;
  for (let at = 0; at < depth; at++) {
    spans.depth[at] = at;
    spans.duration[at] = depth - at;
    spans.path[at] = 1;
  }
  spans.length = depth;
  spans.names.number("");
  spans.services.number("");
  const tree = treeOf(spans);
  assert.equal(tree.after[0], depth);
  assert.ok(new Rows(spans, tree).length > 0);
});

test("alike spans show the statements in which they differ, the most frequent first", () => {
  const spansWith = (texts: string[]): Found[] =>
    texts.map((stringValue, at) => ({
      span: { spanId: String(at), attributes: [{ key: "db.statement", value: { stringValue } }] },
      resource: [],
      scope: {},
    }));
  const different = (texts: string[]) => compared(spansWith(texts)).different;
  const [orders, price] = ["select id from orders", "select sum(price) from items where order_id=?"];
  assert.deepEqual(different([orders, price, price]), [["db.statement", `2 × ${price}\n1 × ${orders}`]]);
  assert.deepEqual(different(["GET", "SET", "GET"]), [["db.statement", "2 × GET, 1 × SET"]]);
  assert.deepEqual(different(["a", "b", "c", "d", "d"]), [["db.statement", "4 values, such as d"]]);
});

test("a small line ends at each step without a value, and a value between two gaps is a dot", () => {
  const gap = Number.NaN;
  assert.deepEqual(pathOf([4, 2, gap, 0, 1]), { line: "M0 0.0L1 50.0M3 100.0L4 75.0", dots: "" });
  assert.equal(pathOf([4, gap, 2, gap, gap, 1]).dots, "M0 0.0h.01M2 50.0h.01M5 75.0h.01");
  assert.equal(pathOf([4, 2, 1, 0], 1, 3).line, "M1 50.0L2 75.0");
  assert.deepEqual(pathOf([gap, gap]), { line: "", dots: "" });
});
