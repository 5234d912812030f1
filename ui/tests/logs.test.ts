import assert from "node:assert/strict";
import { test } from "node:test";
import type { Row } from "../app/ask/api.ts";
import type { Event } from "../app/ask/otlp.ts";
import { collected } from "../app/trace/events.ts";
import { analysed } from "../app/trace/loaded.ts";
import { recordOf } from "../app/trace/logs.ts";
import { notesOf } from "../app/trace/notes.ts";
import { ERROR } from "../app/trace/spans.ts";
import { stacksOf } from "../app/trace/stacks.tsx";
import { spansOf } from "./spans.ts";

function event(fields: Record<string, string | number>): Event {
  const attributes = Object.entries(fields).map(([key, value]) => ({
    key,
    value: typeof value === "number" ? { intValue: String(value) } : { stringValue: value },
  }));
  return { name: "log", attributes };
}

test("a record has the sender's severity, or else the standard one", () => {
  const record = (fields: Record<string, string | number>) => recordOf(event({ "skein.log": 0, ...fields }));
  assert.deepEqual(record({ "log.severity_number": 14, "log.body": "low stock" }), {
    level: 14,
    severity: "WARN",
    body: "low stock",
    exception: "",
  });
  assert.equal(record({ "log.severity_number": 21, "log.severity_text": "critical" })?.severity, "CRITICAL");
  assert.deepEqual(record({ "exception.type": "KeyError", "exception.message": "sku" }), {
    level: 17,
    severity: "",
    body: "",
    exception: "KeyError: sku",
  });
  assert.equal(recordOf(event({ "exception.type": "KeyError" })), undefined);
});

test("a row has its most serious warning, and a closed row also those that it hides", () => {
  const spans = spansOf([
    [0, "shop", "GET", 0, 10],
    [1, "shop", "reserve", 1, 2],
    [1, "shop", "chat", 3, 2],
    [1, "shop", "pay", 5, 2],
  ]);
  spans.status[3] = ERROR;
  const rows: [number, Row][] = [
    [0, { time: 0, mark: "0", severity: "13", body: "low stock\nof teapots" }],
    [1, { time: 1, mark: "0", severity: "13", body: "retrying" }],
    [1, { time: 2, mark: "0", severity: "17", body: "failed", exception: "KeyError" }],
    [2, { time: 3, mark: "0", severity: "9" }],
    // The row of a failed span already shows that it has an exception of its own.
    [3, { time: 5, mark: null, exception: "Declined" }],
  ];
  const loaded = { ...analysed("a", spans, ""), events: collected(rows, spans) };
  const notes = (span: number) => notesOf(loaded, span).map(({ kind, name, figures }) => [kind, name, figures]);
  assert.deepEqual([0, 1, 2, 3].map(notes), [
    [["warning", "WARN low stock", ""]],
    [["error", "ERROR KeyError", "+1"]],
    [],
    [],
  ]);
  loaded.rows.toggle(0, false);
  assert.deepEqual(notes(0), [["error", "ERROR KeyError", "+2"]]);
});

test("a body with a stack trace is shown as one", () => {
  const body = 'failed to pay\nTraceback (most recent call last):\n  File "till.py", line 3';
  const events = [event({ "log.body": body }), event({ "log.body": "two\nlines" })];
  const stacks = stacksOf([{ span: { spanId: "", events }, resource: [], scope: {} }]);
  assert.deepEqual(stacks, [{ title: "failed to pay", text: body }]);
});
