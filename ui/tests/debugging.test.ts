import assert from "node:assert/strict";
import { test } from "node:test";
import { shortId } from "../app/home/names.ts";
import { matchesOf, namedBy } from "../app/trace/find.ts";
import { analysed } from "../app/trace/loaded.ts";
import { notesOf } from "../app/trace/notes.ts";
import { longestRetries } from "../app/trace/retries.ts";
import { CLIENT, ERROR, SERVER } from "../app/trace/spans.ts";
import { outlastedText, selfTimeText } from "../app/trace/timing.ts";
import { treeOf } from "../app/trace/tree.ts";
import { spansOf } from "./spans.ts";

test("Find searches text in all strings, and a condition without matches as text", async () => {
  const answers: Record<string, string[]> = {
    '{ contains("duplicate key") }': ["message"],
    "{ duration > 1s }": ["slow"],
    '{ contains("duration>1s") }': ["quoted"],
    '{ contains("order_id=7 not found") }': ["order"],
  };
  const search = async (query: string) => answers[query] ?? [];
  const read = (typed: string, query: string | null) => ({ query, text: `{ contains("${typed}") }` });
  const order = read("order_id=7 not found", "{ .order_id = 7 }");
  assert.deepEqual(await matchesOf(read("duplicate key", null), search), ["message"]);
  assert.deepEqual(await matchesOf(read("duration>1s", "{ duration > 1s }"), search), ["slow"]);
  assert.deepEqual(await matchesOf(order, search), ["order"]);
  const refuse = (query: string) => (query.includes("contains") ? search(query) : Promise.reject(new Error("parse")));
  assert.deepEqual(await matchesOf(order, refuse), ["order"]);
  await assert.rejects(matchesOf(read("status=eror", "{ status = eror }"), refuse), /parse/);
});

function batch() {
  const spans = spansOf([
    [0, "batch", "sync", 0, 10],
    [1, "batch", "hotel", 0, 5],
    [2, "store", "INSERT", 1, 2],
    [1, "batch", "hotel", 5, 5],
  ]);
  spans.status[2] = ERROR;
  return spans;
}

test("Find marks names and span IDs without the server", () => {
  const spans = batch();
  spans.id[7] = 0xab;
  assert.deepEqual([...namedBy(spans, "Store insert")], [0, 0, 1, 0]);
  assert.deepEqual([...namedBy(spans, "00000000000000AB")], [0, 0, 0, 1]);
});

test("a trace whose root succeeded opens at its error, whose message is in the row that has or hides it", () => {
  const failures = new Map([[2, { message: "duplicate key\nDETAIL", code: "" }]]);
  const loaded = { ...analysed("a", batch(), ""), failures };
  assert.equal(loaded.origin, 2);
  const notes = (span: number) => notesOf(loaded, span).map(({ name }) => name);
  assert.deepEqual([0, 1, 2, 3].map(notes), [[], [], ["duplicate key"], []]);
  loaded.rows.toggle(0, false);
  assert.deepEqual(notes(0), ["duplicate key"]);
});

test("a client span that timed out has waited for its whole duration", () => {
  const spans = spansOf([
    [0, "web", "GET", 0, 2000],
    [1, "accounts", "GET /invoice", 1, 8000],
  ]);
  spans.kind.set([CLIENT, SERVER]);
  spans.self[0] = 1e6;
  assert.equal(selfTimeText(spans, 0), "All of it waiting for the response. Self time 1.0 ms (0.05 %)");
  assert.equal(outlastedText(spans, treeOf(spans), 0), "The callee ended 6.00 s later.");
});

test("retries are resent calls after a failure, and redirects are none", () => {
  const spans = spansOf([
    [0, "web", "GET /loyalty", 0, 4000],
    [1, "web", "GET", 0, 20],
    [1, "web", "GET", 1020, 20],
    [1, "web", "GET", 3040, 20],
    [1, "web", "GET", 3500, 20],
  ]);
  spans.kind.fill(CLIENT, 1, 5);
  const retries = () => longestRetries(spans, treeOf(spans), new Set([2, 3, 4]));
  assert.equal(retries(), null);
  spans.status.fill(ERROR, 1, 3);
  assert.deepEqual(retries(), { span: 1, parent: 0, times: 2, pauses: 3e9 });
});

test("a 64-bit trace ID is shortened to its own digits", () => {
  assert.equal(shortId("0000000000000000abc123def4567890"), "abc123de");
  assert.equal(shortId("0a14e75a7199e0b39416c610a5464f6d"), "0a14e75a");
});
