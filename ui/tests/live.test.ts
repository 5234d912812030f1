import assert from "node:assert/strict";
import { test } from "node:test";
import { LOOKBACK_MS, Matches, ROWS_MAX } from "../app/live/tail.ts";

const NOW = 1_800_000_000_000;
const MINUTE = 60_000;

function span(id: number, start: number, ms = 1) {
  return { trace_id: "t", span_id: String(id), start_time: start, duration_nanos: ms * 1e6, status: "error" };
}

/** Matches that were followed for five minutes. */
function followed(): Matches {
  const matches = new Matches(NOW);
  matches.connected(matches.replayFrom(NOW, true), NOW);
  matches.heard(NOW + 5 * MINUTE);
  return matches;
}

test("Live lists spans by their end, so that a timeout is on top when it arrives", () => {
  const matches = followed();
  for (const one of [span(1, NOW - 1000), span(2, NOW - 30_000, 30_000), span(3, NOW - 2000)]) matches.add(one, NOW);
  assert.deepEqual(
    matches.shown(NOW).rows.map(({ span }) => span.span_id),
    ["2", "1", "3"],
  );
});

test("Live lists both spans of a call that share an ID, as in Zipkin", () => {
  const matches = followed();
  for (const service of ["web", "cart"]) matches.add({ ...span(1, NOW), "resource.service.name": service }, NOW);
  assert.equal(matches.shown(NOW).total, 2);
});

test("a replay covers the interruption, repeats nothing, and makes no spike", () => {
  const matches = followed();
  const cut = NOW + 5 * MINUTE;
  const back = cut + 70_000;
  matches.add(span(1, cut - 5000), cut - 4000);
  const from = matches.replayFrom(back, false);
  assert.equal(from, cut - LOOKBACK_MS);
  matches.connected(from, back);
  for (const one of [span(1, cut - 5000), span(2, cut + 10_000), span(3, cut + 20_000)]) matches.add(one, back);
  const { total, errors, gaps } = matches.shown(back + 1000);
  assert.deepEqual([total, errors.filter(Boolean), gaps], [3, [1, 1, 1], []]);
});

test("a replay that is cut begins again at the same time", () => {
  const matches = followed();
  const back = NOW + 10 * MINUTE;
  const from = matches.replayFrom(back, false);
  matches.connected(from, back);
  matches.heard(back + 1000);
  assert.equal(matches.replayFrom(back + 3000, false), from);
});

test("the time that is not replayed is a gap", () => {
  const matches = followed();
  const back = NOW + 65 * MINUTE;
  matches.connected(matches.replayFrom(back, false), back);
  assert.deepEqual(matches.gaps, [{ from: NOW + 5 * MINUTE, to: NOW + 50 * MINUTE }]);
});

test("a busy tail repeats none of the spans that it has forgotten", () => {
  const matches = new Matches(NOW);
  matches.connected(NOW - LOOKBACK_MS, NOW);
  const all = Array.from({ length: 250_000 }, (_, at) => span(at, NOW + at / 10));
  for (const one of all) matches.add(one, one.start_time + 100);
  matches.connected(matches.replayFrom(NOW + 30_000, false), NOW + 30_000);
  for (const one of all) matches.add(one, NOW + 30_000);
  const { total, rows } = matches.shown(NOW + 30_000);
  assert.deepEqual([total, rows.length], [all.length, ROWS_MAX]);
});

test("the charts have no value for time that was not loaded", () => {
  const unknown = ({ counts }: { counts: number[] }) =>
    counts.flatMap((value, at) => (Number.isNaN(value) ? [at] : []));
  const seconds = (from: number, to: number) => Array.from({ length: to - from }, (_, at) => from + at);
  assert.deepEqual(unknown(new Matches(NOW).shown(NOW, false)), seconds(0, 120));
  assert.deepEqual(unknown(followed().shown(NOW)), seconds(0, 60));
  const later = NOW + 5 * MINUTE + 20_000;
  assert.deepEqual(unknown(followed().shown(later, false)), seconds(100, 120));
  assert.deepEqual(unknown(followed().shown(later, true)), []);
});
