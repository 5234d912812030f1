import assert from "node:assert/strict";
import { test } from "node:test";
import * as sql from "../app/ask/sql.ts";
import { attribute, quote, servicesIn } from "../app/ask/traceql.ts";
import { moved } from "../app/parts/columns.ts";
import { parseOrder, sorted } from "../app/parts/table.tsx";
import { attributesAmong, columnsOf, serviceOf } from "../app/search/columns.ts";
import { ranked } from "../app/search/complete.ts";
import { attributesOf, sqlTokens, tokens } from "../app/search/tokens.ts";
import { clock, count, duration, exact, mark, percent, range } from "../app/time.ts";

test("durations have the digits that one compares, and the unit that fits", () => {
  const expected: [number, string][] = [
    [0, "0"],
    [999, "999 ns"],
    [9_400, "9.4 µs"],
    [999_900, "1.0 ms"],
    [45_600_000, "46 ms"],
    [999_600_000, "1.00 s"],
    [2_780_000_000, "2.78 s"],
    [119_000_000_000, "119.0 s"],
    [720_000_000_000, "12 min"],
    [3_725_000_000_000, "1 h 2 min"],
    [Number.NaN, "–"],
  ];
  for (const [nanos, text] of expected) assert.equal(duration(nanos), text);
  assert.deepEqual([2.5e9, 1e9, 500e6, 10e9, 1.25e9, 100e6].map(mark), [
    "2.5 s",
    "1 s",
    "500 ms",
    "10 s",
    "1.25 s",
    "100 ms",
  ]);
  assert.equal(exact(1_468_123_456), "1,468.123456 ms");
  assert.equal(exact(1_000_500_000), "1,000.5 ms");
  assert.equal(exact(2_000_001), "2.000001 ms");
  assert.equal(exact(7_000_000), "7 ms");
  assert.equal(exact(0), "0 ms");
});

test("thousands are set apart", () => {
  const expected = ["0", "999", "1,000", "12,345", "123,456", "1,234,567"];
  assert.deepEqual([0, 999, 1000, 12_345, 123_456, 1_234_567].map(count), expected);
});

test("shares keep the digits that matter", () => {
  assert.deepEqual([0, 0.0004, 0.016, 0.8032, 1].map(percent), ["0 %", "0.04 %", "1.6 %", "80 %", "100 %"]);
});

test("a range that cannot be read is the last hour", () => {
  const now = 1_700_000_000_000;
  assert.deepEqual(range({}, now), { from: now - 3_600_000, to: now });
  assert.deepEqual(range({ from: "-15m" }, now), { from: now - 900_000, to: now });
  assert.deepEqual(range({ from: "5", to: "9" }, now), { from: 5, to: 9 });
  assert.deepEqual(range({ from: "x", to: "-1d" }, now).to, now - 86_400_000);
});

test("text in statements ends where it ends", () => {
  assert.equal(sql.text("it's '; DROP"), "'it''s ''; DROP'");
  assert.equal(sql.name('span.a"b'), '"span.a""b"');
  assert.equal(sql.time(0), "TIMESTAMP '1970-01-01T00:00:00.000Z'");
});

test("terms of TraceQL are quoted where they have to be", () => {
  assert.equal(quote('a"b\\c'), '"a\\"b\\\\c"');
  assert.equal(attribute("span", "http.route"), "span.http.route");
  assert.equal(attribute("span", "a b"), 'span."a b"');
});

test("tokens are the whole query", () => {
  const query = '{ span."a b".c =~ "x\\"}y" && duration>1.5s } | count() > 2 €';
  assert.equal(
    tokens(query)
      .map(({ text }) => text)
      .join(""),
    query,
  );
  assert.deepEqual(attributesOf('{ span.http.route = "span.x" && resource.service.name != "a" }'), [
    "span.http.route",
    "resource.service.name",
  ]);
});

test("tokens of SQL are the whole statement", () => {
  const statement = `SELECT "span.a ""b""", 'it''s' -- end\nFROM spans WHERE x > 1.5 /* open`;
  const found = sqlTokens(statement);
  assert.equal(found.map(({ text }) => text).join(""), statement);
  assert.deepEqual(
    found.filter(({ kind }) => kind === "word").map(({ text }) => text),
    ["SELECT", "FROM", "WHERE"],
  );
});

test("suggestions that begin with the typed word come first", () => {
  const all = ["duration", "span.http.route", "resource.service.name", "name"].map((text) => ({ text, note: "" }));
  const texts = (typed: string) => ranked(all, typed).map(({ text }) => text);
  assert.deepEqual(texts("na"), ["name", "resource.service.name"]);
  assert.deepEqual(texts("http"), ["span.http.route"]);
  assert.deepEqual(ranked([{ text: '"POST /"', note: "3" }], '"PO').length, 1);
});

test("columns stand where the reader put them, and those that the query names are always there", () => {
  const first = columnsOf(["span.b"], ["span.a", "resource.service.name"]);
  assert.deepEqual(first.slice(4), ["status", "span.a", "span.b", "trace_id"]);
  assert.deepEqual(attributesAmong(first), ["span.a", "span.b"]);
  const chosen = moved(first, first.indexOf("span.b"), 0);
  assert.deepEqual(columnsOf(chosen, ["span.a"]), chosen);
  assert.deepEqual(columnsOf(chosen, ["span.a", "span.c"]), [...chosen, "span.c"]);
  assert.deepEqual(moved(["a", "b", "c"], 0, 2), ["b", "c", "a"]);
  assert.equal(serviceOf('{ resource.service.name = "a b" && x = "c" }'), "a b");
});

test("a query names each of its services once, without escapes, and not those that it excludes or calls", () => {
  const query = String.raw`{ .service.name="a\"b" || resource.service.name = "c" } > { resource.service.name = "c" }`;
  assert.deepEqual(servicesIn(query), ['a"b', "c"]);
  assert.deepEqual(servicesIn('{ resource.service.name != "a" && span.server.service.name = "b" }'), []);
});

test("rows are sorted by numbers or texts; what has no value is least", () => {
  const columns = [{ key: "n", name: "", cell: () => "", value: ({ n }: { n: number | string | null }) => n }];
  const order = (values: (number | string | null)[], text: string) =>
    sorted(
      values.map((n) => ({ n })),
      columns,
      parseOrder(text),
    ).map(({ n }) => n);
  assert.deepEqual(order([2, 10, null, 1], "-n"), [10, 2, 1, null]);
  assert.deepEqual(order([2, Number.NaN, 10], "n"), [Number.NaN, 2, 10]);
  assert.deepEqual(order(["b", "a"], "n"), ["a", "b"]);
  assert.deepEqual(order([2, 3, 1], "-other"), [2, 3, 1]);
});

test("times are those of the browser's calendar", () => {
  process.env.TZ = "Europe/Berlin";
  const now = Date.UTC(2026, 11, 24, 9, 50);
  for (const timeZone of ["UTC", "Europe/Berlin"]) {
    const format = (options: Intl.DateTimeFormatOptions) =>
      new Intl.DateTimeFormat("en-GB", { hourCycle: "h23", timeZone, ...options });
    const day = (at: number) => {
      const year = format({ year: "numeric" });
      const isOther = year.format(at) !== year.format(now);
      return format({ day: "numeric", month: "short", year: isOther ? "numeric" : undefined }).format(at);
    };
    const time = format({ hour: "2-digit", minute: "2-digit", second: "2-digit", fractionalSecondDigits: 3 });
    // Each month, at times that are another day in one of the zones.
    for (let at = now; at > now - 400 * 86_400_000; at -= 27 * 86_400_000 + 4_567_891) {
      const expected = at === now ? time.format(at) : `${day(at)} ${time.format(at)}`;
      assert.equal(clock(at, timeZone === "UTC", true, now), expected);
    }
  }
});
