import assert from "node:assert/strict";
import { test } from "node:test";
import { UNUSED } from "../app/models/usage.ts";
import { onlyCall, summed } from "../app/trace/calls.ts";
import { originOf } from "../app/trace/failures.ts";
import { type Link, lookedUp, sidesOf, verbOf, waitText } from "../app/trace/links.ts";
import { analysed } from "../app/trace/loaded.ts";
import { notesOf } from "../app/trace/notes.ts";
import { ERROR, PRODUCER } from "../app/trace/spans.ts";
import { ticksOf } from "../app/trace/ticks.ts";
import { treeOf } from "../app/trace/tree.ts";
import { type SpanRow, spansOf } from "./spans.ts";

test("ticks stand at round times, and their labels are exact", () => {
  const labels = (from: number, to: number, parts: number) => ticksOf(from, to, parts).map(({ label }) => label);
  assert.deepEqual(labels(0, 2.78e9, 6), ["0", "500 ms", "1 s", "1.5 s", "2 s", "2.5 s"]);
  assert.deepEqual(labels(0, 14e6, 6), ["0", "5 ms", "10 ms"]);
  assert.deepEqual(labels(2.7808e9, 2.7822e9, 3), ["2.781 s", "2.7815 s", "2.782 s"]);
  assert.deepEqual(labels(0, 100e9, 4), ["0", "30 s", "1 min", "1 min 30 s"]);
  assert.deepEqual(labels(0, 6000e9, 4), ["0", "30 min", "1 h", "1 h 30 min"]);
  assert.deepEqual(labels(0, 5 * 86_400e9, 3), ["0", "2 d", "4 d"]);
  assert.deepEqual(labels(5, 5, 0), ["5 ns"]);
  assert.ok(ticksOf(1.7e18, 1.7e18 + 256, 500).length <= 501);
});

test("a failure begins in the last failing child, also below spans without a status", () => {
  const spans = spansOf([
    [0, "gateway", "GET", 0, 10],
    [1, "gateway", "middleware", 0, 10],
    [2, "cache", "first try", 0, 1],
    [2, "stock", "GET", 2, 5],
    [3, "stock", "SELECT", 3, 1],
    [2, "gateway", "log", 8, 1],
  ]);
  for (const span of [2, 3]) spans.status[span] = ERROR;
  assert.equal(originOf(spans, treeOf(spans)), -1, "the root has coped");
  spans.status[0] = ERROR;
  assert.equal(originOf(spans, treeOf(spans)), 3);
});

/** An agent with a wrapped call, and five alike calls after it. */
function agent() {
  const alike = [0, 1, 2, 3, 4].map((at): SpanRow => [1, "bot", "summarise", 50 + at, 1]);
  const rows: SpanRow[] = [
    [0, "bot", "run", 0, 100],
    [1, "bot", "wrapper", 1, 20],
    [2, "bot", "chat", 2, 18],
    ...alike,
  ];
  const loaded = analysed("a", spansOf(rows), "");
  const call = {
    model: "small",
    provider: "",
    conversation: "",
    usage: { ...UNUSED, calls: 1, input: 1000, output: 10 },
  };
  return { ...loaded, calls: summed(new Map([2, 3, 4, 5, 6, 7].map((span) => [span, call])), loaded.tree) };
}

test("a row has the tokens of its call, or the sum of all calls that it stands for", () => {
  const loaded = agent();
  const notes = (span: number) => notesOf(loaded, span).map(({ name, figures }) => `${name}: ${figures}`);
  assert.deepEqual([0, 1, 2, 3].flatMap(notes), [
    "Σ 6 calls: 6,000 → 60",
    "Σ 1 call: 1,000 → 10",
    "small: 1,000 → 10",
    "Σ 5 calls: 5,000 → 50",
  ]);
  loaded.rows.toggle(3, true);
  assert.deepEqual(notes(3), ["small: 1,000 → 10"]);
  assert.equal(loaded.calls.total.input, 6000);
});

test("the messages of a call may be on its wrapper, but not on a span with other calls", () => {
  const { calls, tree } = agent();
  assert.deepEqual(
    [0, 1, 2, 3].map((span) => onlyCall(calls, tree, span)),
    [undefined, 2, 2, 3],
  );
});

test("a link within a trace needs no request, and its wait counts from the end of the sender", async () => {
  const spans = spansOf([
    [0, "orders", "send", 0, 1000],
    [0, "mailer", "process", 38_000, 109],
  ]);
  spans.kind[0] = PRODUCER;
  spans.id.set([0, 1, 0, 2]);
  const link = (span: number, to: string, isIncoming = false) => ({ span, isIncoming, traceId: "a", spanId: to });
  const links = [link(1, spans.spanId(0)), link(0, spans.spanId(1), true), link(1, "f".repeat(16))];
  const texts = (await lookedUp("a", spans, links, new AbortController().signal)).map((link) => {
    const { other } = link;
    return other && `${verbOf(link, other)} ${other.service}, ${waitText(link, other.wait, other.wait)}`;
  });
  assert.deepEqual(texts, ["Sent by orders, 37 s earlier", "Received by mailer, 37 s later", null]);
});

test("the messages of a batch are one sentence for each sender, which leads to the longest wait", () => {
  const link = (traceId: string, service: string, wait: number): Link => {
    return { span: 0, isIncoming: false, traceId, spanId: "", other: { service, name: "send", isMessage: true, wait } };
  };
  const sides = sidesOf([
    link("a", "cart", 5e6),
    link("b", "orders", 2e9),
    link("c", "orders", 37e9),
    link("d", "orders", 9e9),
  ]);
  assert.deepEqual(
    sides.map(({ link, links, leastWait, other }) => [link.traceId, links, waitText(link, leastWait, other.wait)]),
    [
      ["c", 3, "2.00 s to 37 s earlier"],
      ["a", 1, "5.0 ms earlier"],
    ],
  );
});
