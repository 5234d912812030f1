// A reader in Kolkata on a bad network: old or partial data never looks current and whole, and a failed span has its reason.

import assert from "node:assert/strict";
import { after, afterEach, before, beforeEach, test } from "node:test";
import { chromium } from "playwright-core";
import { startProxy } from "./proxy.mjs";
import { startServer } from "./server.mjs";
import { dice, otlp, send } from "./shop.mjs";

const { CHROMIUM: program = "/usr/bin/chromium" } = process.env;
/** No request of Chromium's own leaves for other hosts. */
const QUIET = ["--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update"];
/** The longest that anything may take on a busy machine. */
const PATIENCE = 60_000;

const server = await startServer({});
const proxy = await startProxy(server.url);
const roll = dice(31);

/** Spans of three hours ago, which no tail replays. */
const START = Date.now() - 3 * 3_600_000;
const AROUND = `from=${START - 60_000}&to=${START + 60_000}`;
const ids = { thrown: roll.hex(32), orphan: roll.hex(32), siblings: roll.hex(32) };
const THROWN = { "exception.type": "KeyError", "exception.message": "no such sku" };

let browser;
let page;
let thrown = [];

function span(service, name, more) {
  return { parent: -1, service, name, kind: 2, start: 0, end: 5, ...more };
}

const arrive = (...traces) => send(server.receiver, [otlp(roll, traces)]);
const open = (path) => page.goto(proxy.url + path);
const sqlPath = (statement) => `/ui/sql?q=${encodeURIComponent(statement)}`;

before(async () => {
  const silent = [span("cart", "add", { error: "", exception: THROWN })];
  const items = Array.from({ length: 8 }, (_, at) =>
    span("batch", "item", { parent: 0, kind: 1, start: at, end: at + 1, attributes: { item: at } }),
  );
  await arrive(
    { start: START, traceId: ids.thrown, spans: silent },
    { start: START + 1, spans: silent },
    ...Array.from({ length: 10 }, (_, at) => ({
      start: START,
      spans: [span("mail", "send", { error: `order_id=${at} not found` })],
    })),
    {
      start: START,
      traceId: ids.orphan,
      hasRoot: false,
      spans: [span("web", "GET"), span("web", "render", { parent: 0 })],
    },
    { start: START, traceId: ids.siblings, spans: [span("batch", "run", { end: 9 }), ...items] },
  );
  browser = await chromium.launch({ executablePath: program, args: QUIET });
});

beforeEach(async () => {
  page = await browser.newPage({ viewport: { width: 1280, height: 720 }, timezoneId: "Asia/Kolkata" });
  page.setDefaultTimeout(PATIENCE);
  page.on("pageerror", (error) => thrown.push(String(error)));
});

afterEach(async () => {
  await page.close();
  proxy.isDown = false;
  proxy.intercept = () => undefined;
  const told = thrown;
  thrown = [];
  assert.deepEqual(told, []);
});

after(async () => {
  await browser?.close();
  proxy.stop();
  await server.stop();
});

/** A statement whose 114 rows come in two batches. */
const TWO_BATCHES = [
  [1, 57],
  [58, 114],
]
  .map(([from, to]) => `SELECT to_timestamp(value * 60) AS time, value AS n FROM generate_series(${from}, ${to})`)
  .join(" UNION ALL ");

/** Holds back the end of the answer to {@link TWO_BATCHES}. Returns the promise of the response and its last bytes. */
function holdLastBatch() {
  return new Promise((held) => {
    const send = (bytes, answer) => {
      answer.write(bytes.subarray(0, -100));
      held({ answer, rest: bytes.subarray(-100) });
    };
    proxy.intercept = (statement) => statement === TWO_BATCHES && send;
  });
}

test("a SQL chart draws the rows of all batches", async () => {
  const held = holdLastBatch();
  await open(sqlPath(TWO_BATCHES));
  await page.getByText("57 rows so far").waitFor();
  await page.getByRole("img", { name: "with 57 times" }).waitFor();
  const { answer, rest } = await held;
  answer.end(rest);
  await page.getByRole("img", { name: "with 114 times" }).waitFor();
  assert.equal(await page.getByText("so far").count(), 0);
});

test("an answer that breaks off is marked as incomplete, also if a proxy ends it properly", async () => {
  for (const how of ["destroy", "end"]) {
    const held = holdLastBatch();
    await open(sqlPath(TWO_BATCHES));
    await page.getByText("57 rows so far").waitFor();
    (await held).answer[how]();
    await page.getByRole("alert").getByText("The connection was lost").waitFor();
    await page.getByText("What follows is incomplete.").waitFor();
  }
  proxy.intercept = () => undefined;
  await page.getByRole("button", { name: "Try again" }).click();
  await page.getByText("114 rows").waitFor();
});

test("an error after the first rows has the server's message", async () => {
  await open(sqlPath("SELECT 1 / (value - 50000) AS n FROM generate_series(1, 60000)"));
  await page
    .getByRole("alert")
    .getByText(/divi(de|sion) by zero/i)
    .waitFor();
});

test("a cancelled statement does not show the rows of the one before", async () => {
  await open(sqlPath("SELECT 'first' AS word"));
  const rows = page.getByRole("table", { name: "Query results" });
  await rows.getByText("first").waitFor();
  proxy.intercept = (statement) => statement.includes("second") && (() => {});
  await page.getByRole("textbox", { name: "SQL statement" }).fill("SELECT 'second' AS word");
  await page.getByRole("button", { name: "Run" }).first().click();
  await page.getByRole("button", { name: "Cancel" }).click();
  await page.getByText("Cancelled.").waitFor();
  assert.equal(await rows.count(), 0);
});

test("SQL values are exact, and the table is in the time zone of the chart", async () => {
  const values = {
    "DATE '2027-01-09'": "2027-01-09",
    "CAST(12345678.9 AS DOUBLE)": "12345678.9",
    "INTERVAL '5 minutes'": "00:05:00",
    "TIME '09:00:00'": "09:00:00",
    "TIMESTAMP '2027-01-09T09:00:00Z'": "2027-01-09 14:30:00",
    "CAST('-12345678901234567.89' AS DECIMAL(30, 2))": "-12345678901234567.89",
  };
  await open(sqlPath(`SELECT ${Object.keys(values).map((value, at) => `${value} AS c${at}`)}`));
  await page.getByText("local times").waitFor();
  assert.deepEqual(await page.getByRole("cell").allTextContents(), Object.values(values));
});

test("SQL bars show every row, and a negative one on the other side", async () => {
  await open(
    sqlPath("SELECT 'row ' || value AS name, CASE value WHEN 1 THEN -80 ELSE 20 END AS n FROM generate_series(1, 150)"),
  );
  const bars = page.locator(".bars i");
  await bars.nth(149).waitFor();
  const [negative, positive] = [await bars.nth(0).boundingBox(), await bars.nth(1).boundingBox()];
  assert.ok(Math.abs(negative.x + negative.width - positive.x) < 1);
  assert.ok(Math.abs(negative.width / positive.width - 4) < 0.1);
});

test("an export says that the server cannot be reached", async () => {
  await open(sqlPath("SELECT 1 AS one"));
  await page.getByRole("columnheader", { name: "one" }).waitFor();
  proxy.isDown = true;
  await page.getByRole("button", { name: "CSV" }).click();
  await page.locator(".take").getByText("Cannot reach the server").waitFor();
});

test("choosing the same time range again loads new figures", async () => {
  const call = () => ({
    start: Date.now() - 100,
    spans: [span("bot", "chat", { attributes: { "gen_ai.request.model": "m" } })],
  });
  await arrive(call());
  await open("/ui/models");
  await page.getByText("1 call:").waitFor();
  await arrive(call());
  await page.getByRole("button", { name: "Last hour" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Last hour" }).click();
  await page.getByText("2 calls:").waitFor();
});

/** Opens Live for one service, and returns a function that sends it a failed span. */
async function follow(service) {
  await open(`/ui/live?q=${encodeURIComponent(`{ resource.service.name = "${service}" }`)}`);
  await page.getByText("Following").waitFor();
  return (name, more) =>
    arrive({
      start: Date.now() - 5,
      spans: [span(service, name, { error: "refused", attributes: { shelf: 7 }, ...more })],
    });
}

const listed = () => page.getByRole("table", { name: "Matches" }).getByRole("link");

test("Live has each span once after a new column, a cut connection and an ended response", async () => {
  const fail = await follow("once");
  await fail("first");
  await listed().getByText("first").waitFor();
  await page.getByRole("button", { name: "+ Column" }).click();
  await page.getByLabel("Attribute, such as").fill("shelf");
  await page.keyboard.press("Enter");
  await page.getByRole("cell", { name: "7", exact: true }).waitFor();
  for (const how of ["destroy", "end"]) {
    proxy.isDown = true;
    proxy.closeTails(how);
    await page.getByText("Connecting…").waitFor();
    await fail(`during ${how}`);
    proxy.isDown = false;
    await listed().getByText(`during ${how}`).waitFor();
  }
  assert.deepEqual(await listed().allTextContents(), ["during end", "during destroy", "first"]);
  await page.getByText("3 matches since").waitFor();
});

test("on a phone, Live shows the name and the status of a span without scrolling", async () => {
  const fail = await follow("phone");
  await page.setViewportSize({ width: 390, height: 800 });
  await fail("narrow");
  await listed().getByText("narrow").waitFor();
  for (const name of ["narrow", "refused"]) {
    const { x, width } = await page.getByRole("cell", { name, exact: true }).boundingBox();
    assert.ok(x >= 0 && x + width <= 390, name);
  }
});

test("Live marks an interruption that is too long to replay", async () => {
  await follow("gap");
  proxy.isDown = true;
  proxy.closeTails("destroy");
  await page.getByText("Connecting…").waitFor();
  await page.clock.setSystemTime(Date.now() + 3_600_000);
  proxy.isDown = false;
  await page.getByText(/^Matches of .* may be missing/).waitFor();
});

test("a paused list of Live survives Back, and has the exceptions of its spans", async () => {
  const fail = await follow("back");
  await fail("thrown", { error: "", exception: THROWN });
  await page.getByRole("cell", { name: "KeyError: no such sku" }).waitFor();
  await page.getByRole("button", { name: "Pause" }).click();
  await page.keyboard.press("j");
  await page.keyboard.press("Enter");
  await page.waitForURL(/\/ui\/trace\//);
  await fail("meanwhile");
  await page.goBack();
  await page.getByRole("button", { name: "Show 1 new" }).waitFor();
  assert.deepEqual(await listed().allTextContents(), ["thrown"]);
});

test("an exception is the reason of its span on Home, in Search and in the trace", async () => {
  await open(`/ui/?${AROUND}`);
  await page.getByRole("link", { name: "mail order_id=… not found 10" }).waitFor();
  await page.getByRole("link", { name: "cart KeyError: no such sku 2" }).click();
  await page.getByText("2 spans in 2 traces").waitFor();
  await page.getByRole("cell", { name: "KeyError: no such sku" }).nth(1).waitFor();
  await page.locator("tbody .cover").first().click();
  await page.getByText("Fails in cart add: KeyError: no such sku").waitFor();
  await page.locator(".say.bad", { hasText: "KeyError: no such sku" }).waitFor();
  await page.keyboard.press("]");
  await page.getByText("2 of 2").waitFor();
  assert.match(page.url(), /span=[0-9a-f]{16}/);
});

test("a trace says that a parent is missing, and a whole one does not", async () => {
  await open(`/ui/trace/${ids.orphan}`);
  await page.getByText("This trace is incomplete. The parent of web render").waitFor();
  await open(`/ui/trace/${ids.thrown}`);
  await page.getByRole("region", { name: "Latency breakdown" }).waitFor();
  assert.equal(await page.getByText("incomplete").count(), 0);
});

test("a match among similar siblings opens by itself, also if it is the first", async () => {
  await open(`/ui/search?${AROUND}&q=${encodeURIComponent("{ span.item = 0 }")}`);
  await page.locator("tbody .cover").click();
  await page.getByRole("complementary", { name: "Selected span", exact: true }).waitFor();
});

test("a message that looks like a query is found as a text, also before the time range", async () => {
  await open(`/ui/search?${AROUND}&q=${encodeURIComponent("order_id=7 not found")}`);
  await page.getByText("Found the text in statusMessage").waitFor();
  await page.getByText("1 span in 1 trace").waitFor();
  await open(`/ui/search?q=${encodeURIComponent("not found")}`);
  await page.getByRole("link", { name: /^Show .* – / }).click();
  await page.getByText("10 spans in 10 traces").waitFor();
});

test("versions are compared by the image tag where there is no service.version", async () => {
  const request = otlp(roll, [{ start: START - 600_000, spans: [span("tagged", "GET")] }]);
  request.resourceSpans[0].resource.attributes.push({ key: "container.image.tag", value: { stringValue: "v7" } });
  await send(server.receiver, [request]);
  await open(`/ui/service?name=tagged&from=${START - 660_000}&to=${START - 540_000}`);
  await page.getByRole("region", { name: "Versions, table" }).getByRole("link", { name: "v7" }).click();
  await page.getByText("1 span in 1 trace").waitFor();
});

test("Back and Escape undo a selection, a zoom and a comparison", async () => {
  await open(`/ui/search?${AROUND}`);
  await page.getByRole("button", { name: "Select errors" }).click();
  await page.getByText("12 selected").waitFor();
  await page.goBack();
  await page.getByRole("button", { name: "Select errors" }).waitFor();
  await open(`/ui/trace/${ids.siblings}`);
  await page.locator(".beside").waitFor();
  await page.keyboard.press("j");
  await page.keyboard.press("z");
  const whole = page.getByRole("button", { name: /^Show all 9/ });
  await whole.waitFor();
  await page.goBack();
  await whole.waitFor({ state: "detached" });
  await page.getByRole("button", { name: "Compare with…" }).click();
  await page.keyboard.type(ids.thrown);
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Close comparison" }).waitFor();
  await page.keyboard.press("Escape");
  await page.getByRole("treegrid").waitFor();
});

test("a wrong trace ID, query or time range is told", async () => {
  await open(`/ui/trace/${ids.siblings}`);
  await page.getByLabel("Find in trace").fill("{ status = eror }");
  await page.getByRole("alert").getByText("parse error").waitFor();
  await page.getByRole("button", { name: "Compare with…" }).click();
  await page.keyboard.type("nonsense");
  await page.keyboard.press("Enter");
  await page.getByText("An ID has 16 or 32 hex digits").waitFor();
  await page.getByRole("button", { name: "Last hour" }).click();
  await page.getByLabel("To", { exact: true }).fill("2020-01-01T00:00");
  await page.getByRole("button", { name: "Apply time range" }).click();
  await page.getByText("From must be before To.").waitFor();
});

test("alerts say when they fired, lead to their service, and disappear when they are resolved", async () => {
  const alert = {
    labels: { service: "cart" },
    annotations: {},
    state: "firing",
    activeAt: "2027-01-01T11:21:00Z",
    firedAt: "2027-01-01T11:23:00Z",
    value: "1",
  };
  const rule = {
    type: "alerting",
    name: "Many",
    query: "{ }",
    language: "traceql",
    window: 60,
    duration: 120,
    health: "ok",
  };
  let now = { state: "firing", alerts: [alert] };
  const groups = () => [{ name: "all", file: "all.yaml", interval: 60, rules: [{ ...rule, ...now }] }];
  await page.route("**/v1/rules", (route) => route.fulfill({ json: { data: { groups: groups() } } }));
  await page.clock.install();
  await open(`/ui/?${AROUND}&tz=utc`);
  const firing = page.getByRole("region", { name: "Firing alerts" });
  await firing.getByText("11:23").waitFor();
  await firing.getByRole("link", { name: "Service cart" }).click();
  await page.getByRole("heading", { name: "cart", exact: true }).waitFor();
  await firing.waitFor();
  now = { state: "inactive", warnings: ["the pattern cannot match"] };
  await page.clock.fastForward(10_000);
  await firing.waitFor({ state: "detached" });
  await page.getByRole("link", { name: "Rules" }).click();
  await page.getByText("the pattern cannot match").waitFor();
});

test("a page that zooms to its spans includes those of the step that is still running", async () => {
  const young = await startServer({});
  try {
    const now = Date.now();
    // The later span is ahead of the clock, so its step cannot end during the test.
    const traces = [
      { start: now - 20 * 60_000, spans: [span("early", "GET")] },
      { start: now + 5 * 60_000, spans: [span("latest", "GET")] },
    ];
    await send(young.receiver, [otlp(roll, traces)]);
    await page.goto(`${young.url}/ui/?from=${now - 3 * 3_600_000}&to=${now + 10 * 60_000}`);
    await page.getByRole("link", { name: "early", exact: true }).first().waitFor();
    await page.getByRole("link", { name: "latest", exact: true }).first().waitFor();
  } finally {
    await page.goto("about:blank");
    await young.stop();
  }
});
