// Compares the figures of the pages with the spans that were sent, and follows each link to see that it finds the spans
// of its figure. The reader is in Kolkata, the back/forward cache is on, and answers arrive in delayed pieces.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { chromium } from "playwright-core";
import { DRIVERS } from "./drivers.mjs";
import { startProxy } from "./proxy.mjs";
import { startServer } from "./server.mjs";
import { dice, otlp, send } from "./shop.mjs";

const { CHROMIUM: program = "/usr/bin/chromium", SKEIN_TEST_SEED: seed } = process.env;
/** No request of Chromium's own leaves for other hosts. */
const QUIET = ["--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update"];
/** The longest that anything may take on a busy machine. */
const PATIENCE = 60_000;
const MINUTE = 60_000;
const [SERVER, CLIENT] = [2, 3];

const server = await startServer({});
const proxy = await startProxy(server.url);
const roll = dice(Number(seed) || 41);

/** Ten minutes of one request a second. The last quarter of them reaches a new version. */
const START = Math.floor(Date.now() / MINUTE - 180) * MINUTE;
const REQUESTS = 600;
const RANGE = `from=${START}&to=${START + 10 * MINUTE}`;

/** The spans of a request. `node` marks a span as a call to that node of the map. */
function request(number) {
  const version = number < 0.75 * REQUESTS ? "1.0" : "2.0";
  const isSlow = number % 20 === 7;
  const code = roll.pick(["200", 200, undefined]);
  const attributes = { ...(code && { code }), ...(!isSlow && { "cache.key": roll.hex(6) }) };
  const spans = [
    { parent: -1, name: roll.pick(["GET /a", "GET /b"]), kind: SERVER, end: isSlow ? 2100 : 50, attributes },
    ...DRIVERS[roll.pick(Object.keys(DRIVERS))](roll.chance(0.25)),
    {
      parent: 0,
      name: "GET",
      kind: CLIENT,
      end: isSlow ? 2000 : 3,
      attributes: { [isSlow ? "net.peer.name" : "server.address"]: "bank.example" },
      node: "bank.example",
    },
  ];
  const toCart = { parent: 0, name: "POST", kind: CLIENT, attributes: { "server.address": "10.0.0.7" } };
  if (roll.chance(0.1)) {
    spans[0].error = "Internal Server Error";
    spans.push({ ...toCart, error: `POST /cart?order=${number} was refused`, node: "cart" });
  } else {
    spans.push(toCart, { parent: spans.length, service: "cart", name: "add", kind: SERVER, end: 8, node: "cart" });
  }
  return {
    start: START + number * 1000,
    traceId: roll.hex(32),
    spans: spans.map((span) => ({ service: "web", version, start: 0, end: 10, ...span })),
  };
}

const traces = Array.from({ length: REQUESTS }, (_, number) => request(number));
const sent = traces.flatMap(({ spans }) => spans);
const roots = traces.map(({ spans }) => spans[0]);
const failed = (spans) => spans.filter(({ error }) => error !== undefined);

let browser;
let page;
let thrown = [];

/** Sends the end of each answer a little later. */
const delayed = async (bytes, answer) => {
  answer.write(bytes.subarray(0, bytes.length / 2));
  await pause(30);
  answer.end(bytes.subarray(bytes.length / 2));
};

before(async () => {
  await send(server.receiver, [otlp(roll, traces)]);
  proxy.intercept = () => delayed;
  const ignoreDefaultArgs = ["--disable-back-forward-cache"];
  browser = await chromium.launch({ executablePath: program, args: QUIET, ignoreDefaultArgs });
  page = await browser.newPage({ viewport: { width: 1440, height: 900 }, timezoneId: "Asia/Kolkata" });
  page.setDefaultTimeout(PATIENCE);
  page.on("pageerror", (error) => thrown.push(String(error)));
});

afterEach(() => {
  const told = thrown;
  thrown = [];
  assert.deepEqual(told, []);
});

after(async () => {
  await browser?.close();
  proxy.stop();
  await server.stop();
});

const open = (path, params = {}) => page.goto(`${proxy.url}/ui/${path}?${RANGE}&${new URLSearchParams(params)}`);

/** Returns the rows of a table, each with the text and the link of its cells by their heading. */
async function rowsOf(label) {
  const table = page.getByRole("region", { name: label, exact: true });
  await table.locator("tbody tr").first().waitFor();
  return table.evaluate((element) => {
    const headings = [...element.querySelectorAll("thead tr > *")].map((th) =>
      th.textContent.replace(/[↑↓▲▼]/g, "").trim(),
    );
    const read = (td) => ({ text: td.textContent.trim(), href: td.querySelector("a")?.getAttribute("href") });
    const rows = [...element.querySelectorAll("tbody tr")];
    return rows.map((tr) => Object.fromEntries([...tr.children].map((td, at) => [headings[at], read(td)])));
  });
}

const numberOf = (text) => Number.parseFloat(text.replaceAll(",", ""));

/** Checks a figure, which is rounded to two digits or more. */
function near({ text }, expected, what) {
  const value = numberOf(text) * (text.endsWith(" s") ? 1000 : 1);
  assert.ok(Math.abs(value - expected) <= 0.05 * expected, `${what}: ${text} instead of ${expected}`);
}

/** Checks the counts and the percentiles of a row. */
function check(row, spans, what, timed = spans) {
  near(row["Errors, %"] ?? row.Errors, (100 * failed(spans).length) / spans.length, `errors of ${what}`);
  const millis = timed.map(({ start, end }) => end - start).sort((a, b) => a - b);
  for (const rank of [50, 99]) {
    near(row[`p${rank}`], millis[Math.ceil((rank / 100) * millis.length) - 1], `p${rank} of ${what}`);
  }
}

/** Follows a link without loading the page again, and checks how many spans it finds. */
async function follow(href, expected, what) {
  await page.evaluate((href) => {
    const link = document.body.appendChild(Object.assign(document.createElement("a"), { href }));
    link.click();
    link.remove();
  }, href);
  const status = page.locator('.search .facts-bar[aria-busy="false"] [role="status"]');
  assert.equal(numberOf(await status.first().textContent()), expected, `${what}: ${decodeURIComponent(page.url())}`);
  await page.goBack();
  await page.locator(".search").waitFor({ state: "detached" });
}

test("the map counts the calls of three drivers, and each edge leads to its calls", async () => {
  await open("services");
  const rows = await rowsOf("Calls, table");
  const nodes = Map.groupBy(
    sent.filter(({ node }) => node),
    ({ node }) => node,
  );
  const nameOf = (row) => row.Callee.text.split(" ")[0];
  assert.deepEqual(rows.map(nameOf).sort(), [...nodes.keys()].sort());
  assert.equal(await page.locator(".graph path.failed").count(), 4);
  for (const row of rows) {
    const calls = nodes.get(nameOf(row));
    const answered = calls.filter(({ kind }) => kind === SERVER);
    assert.equal(numberOf(row.Calls.text), calls.length, nameOf(row));
    check(row, calls, nameOf(row), answered.length > 0 ? answered : calls);
    await follow(row.Spans.href, calls.length, nameOf(row));
    if (row.Errors.href) await follow(row.Errors.href, failed(calls).length, `errors of ${nameOf(row)}`);
  }
});

test("Home has the requests of each service, and groups errors without their ids", async () => {
  await open("");
  const services = await rowsOf("Services, table");
  const requests = Map.groupBy(
    sent.filter(({ kind }) => kind === SERVER),
    ({ service }) => service,
  );
  assert.equal(services.length, requests.size);
  for (const row of services) {
    const name = row["Service (full time range)"].text;
    check(row, requests.get(name), name);
    near(row["Requests/s"], requests.get(name).length / REQUESTS, `rate of ${name}`);
  }
  const origins = failed(sent).filter(({ node }) => node);
  const groups = Map.groupBy(origins, ({ error }) => error.replace(/order=\d+/, "order=…"));
  const links = page.locator(".side", { hasText: /^Errors/ }).locator("li a");
  await links.first().waitFor();
  const listed = await links.evaluateAll((all) => all.map((a) => [a.title, a.lastChild.textContent, a.href]));
  assert.deepEqual(listed.map(([reason]) => reason).sort(), [...groups.keys()].sort());
  for (const [reason, count, href] of listed) {
    assert.equal(numberOf(count), groups.get(reason).length, reason);
    await follow(href, groups.get(reason).length, reason);
  }
});

test("the charts of Home have the rates of all services in each step", async () => {
  await open("");
  const requests = traces.flatMap(({ start, spans }) =>
    spans
      .filter(({ kind }) => kind === SERVER)
      .map((span) => ({ ...span, step: Math.floor((start - START) / 10_000) })),
  );
  const steps = [...Map.groupBy(requests, ({ step }) => step).values()];
  for (const [title, expected] of [
    ["Requests", steps.map(({ length }) => length / 10)],
    ["Errors", steps.map((spans) => (100 * failed(spans).length) / spans.length)],
  ]) {
    const chart = page.getByRole("img", { name: `${title} over time` });
    const most = Math.max(...expected);
    near({ text: (await chart.getAttribute("aria-label")).split("at most ")[1] }, most, title);
    const points = (await chart.locator("path").first().getAttribute("d")).slice(1).split("L");
    assert.equal(points.length, expected.length);
    for (const [at, point] of points.entries()) {
      const height = 100 - Number(point.split(" ")[1]);
      assert.ok(Math.abs(height - (100 * expected[at]) / most) < 0.1, `${title} in step ${at}`);
    }
  }
});

test("each version has the rate of its own time, and each operation leads to its requests", async () => {
  await open("service", { name: "web" });
  for (const row of await rowsOf("Versions, table")) {
    const [version, note] = row["resource.service.version"].text.split(" ");
    const requests = roots.filter((span) => span.version === version);
    assert.deepEqual([row.Rate.text, note], ["1/s", version === "2.0" ? "newest" : undefined]);
    check(row, requests, version);
    await follow(row["resource.service.version"].href, requests.length, version);
  }
  for (const row of await rowsOf("Breakdown, table")) {
    const requests = roots.filter(({ name }) => name === row.Operation.text);
    assert.equal(numberOf(row.Requests.text), requests.length);
    check(row, requests, row.Operation.text);
    await follow(row.Operation.href, requests.length, row.Operation.text);
  }
});

test("a series leads to its spans, whatever its query and the type of its label", async () => {
  const requests = 'resource.service.name = "web" && kind = server';
  const byCode = (spans) => [...Map.groupBy(spans, ({ attributes }) => attributes.code).values()];
  const rate = (filter) => `({ ${filter} } | rate() by (span.code))`;
  for (const [q, spans] of [
    [`{ ${requests} } | quantile_over_time(duration, .95) by (span.code)`, roots],
    [`${rate(`${requests} && status = error`)} / ${rate(requests)} > 0`, failed(roots)],
  ]) {
    await open("metrics", { q, step: "1m" });
    const cells = (await rowsOf("Series")).map((row) => Object.values(row)[0]);
    assert.deepEqual(cells.map(({ text }) => text).sort(), ['"200"', "200", "nil"]);
    for (const { text, href } of cells) {
      const [[, , value]] = JSON.parse(new URL(href, proxy.url).searchParams.get("where"));
      const code = value?.stringValue ?? (value ? Number(value.intValue) : undefined);
      await follow(href, byCode(spans).find(([one]) => one.attributes.code === code).length, text);
    }
  }
});

test("a selection of any search is compared with the other matches, and an absent attribute is told", async () => {
  const slow = roots.filter(({ end }) => end > 1000).length;
  for (const q of ['{ name = "GET /a" } || { name = "GET /b" }', '{ resource.service.name = "web" } | count() > 2']) {
    const compared = page.waitForResponse(/\/api\/differences/);
    await open("search", { q, sel: `${START},${START + 10 * MINUTE},2050000000,8000000000000000` });
    const differences = page.getByRole("region", { name: "Differences" });
    await page.getByText(new RegExp(`^${slow} selected`)).waitFor();
    assert.equal((await (await compared).json()).others, REQUESTS - slow);
    await differences.getByText(/cache\.key/).waitFor();
  }
  await page
    .getByRole("link", { name: "span.net.peer.name" })
    .or(page.getByText("Filter to selection"))
    .first()
    .click();
  await page.getByText(`${slow} spans in ${slow} traces`).waitFor();
});

test("a selection of one kind of request is compared with that kind alone", async () => {
  const q = '{ name = "GET /a" || name = "add" }';
  const alike = roots.filter(({ name, end }) => name === "GET /a" && end < 1000).length;
  await open("search", { q, sel: `${START},${START + 10 * MINUTE},2050000000,8000000000000000` });
  await page.getByText(`compared with ${alike} other traces with the same operations`).waitFor();
});

test("the matches outside a selection have one count, also if a trace reaches into the time range", async () => {
  // The first request starts before the range, and ends in it.
  const params = { from: START + 20, to: START + 10 * MINUTE, sel: "0,8e15,2050000000,8e15" };
  const q = '{ resource.service.name = "web" && kind = server }';
  await page.goto(`${proxy.url}/ui/search?${new URLSearchParams({ q, ...params })}`);
  await page.getByText("Its traces, compared with").waitFor();
  const others = roots.slice(1).filter(({ end }) => end < 1000).length;
  assert.deepEqual((await page.locator("main").textContent()).match(/\d+ other/g), [`${others} other`]);
});

test("conditions that hold on different spans lead to their traces", async () => {
  await open("search", { q: "service=cart net.peer.name=bank.example" });
  await page.getByRole("link", { name: "Show these traces" }).click();
  const both = traces.filter(({ spans }) => spans[0].end > 1000 && spans.some(({ service }) => service === "cart"));
  await page.getByText(`spans in ${both.length} traces`).waitFor();
});

/** Returns the operation and the difference of each row in the comparison of two traces. */
async function differencesOfTraces() {
  const rows = await rowsOf("Trace differences");
  return rows.map((row) => [row["Service and operation"].text, row.Difference.text]);
}

test("a comparison of two traces blames only the critical path", async () => {
  const span = (name, start, end) => ({ parent: 0, service: "batch", name, kind: 1, start, end });
  const trace = (query, calls) => ({
    start: START - 60 * MINUTE,
    traceId: roll.hex(32),
    spans: [
      { ...span("run", 0, query + 2), parent: -1 },
      span("query", 1, query + 1),
      ...Array.from({ length: calls }, () => span("prefetch", 2, 90)),
    ],
  });
  const [slow, usual] = [trace(400, 20), trace(100, 0)];
  await send(server.receiver, [otlp(roll, [slow, usual])]);
  await open(`trace/${slow.traceId}`, { vs: usual.traceId });
  await page.getByRole("heading", { name: "300 ms longer than the other, most of it in query" }).waitFor();
  assert.deepEqual(await differencesOfTraces(), [
    ["batch run", "+300 ms"],
    ["prefetch", "+1.76 s"],
    ["query", "+300 ms"],
  ]);
});

test("a comparison keeps calls apart by the targets that both traces have, and a trace has its edges", async () => {
  const call = (host, start, end) => ({
    parent: 0,
    service: "quotes",
    name: "GET",
    kind: CLIENT,
    start,
    end,
    attributes: { "server.address": host },
  });
  const trace = (quote, replica) => ({
    start: START - 60 * MINUTE,
    traceId: roll.hex(32),
    spans: [
      { parent: -1, service: "quotes", name: "quote", kind: SERVER, start: 0, end: quote + 80 },
      call("carrier", 1, quote + 1),
      call(replica, quote + 10, quote + 30),
      { parent: 0, service: "ledger", name: "book", kind: SERVER, start: quote + 35, end: quote + 75 },
    ],
  });
  const slow = trace(420, "pay-a");
  const usual = trace(20, "pay-b");
  await send(server.receiver, [otlp(roll, [slow, usual])]);
  await open(`trace/${slow.traceId}`, { vs: usual.traceId });
  await page.getByRole("heading", { name: "400 ms longer than the other, most of it in GET carrier" }).waitFor();
  assert.deepEqual(await differencesOfTraces(), [
    ["quotes quote", "+400 ms"],
    ["GET carrier", "+400 ms"],
  ]);
  await open(`trace/${slow.traceId}`, { view: "services" });
  await page.locator(".graph .service", { hasText: /ledger40 ms/ }).waitFor();
});

test("Why? on an incident leaves out the extra time of a concurrent one", async () => {
  const first = START - 120 * MINUTE;
  // From the same second on, `orders` takes 200 ms more by itself, and the `stock` that it calls 700 ms more.
  const order = (second) => {
    const own = second < 200 ? 20 : 220;
    const stock = second < 200 ? 10 : 710;
    const spans = [
      { parent: -1, service: "orders", name: "order", kind: SERVER, start: 0, end: own + stock },
      { parent: 0, service: "stock", name: "reserve", kind: SERVER, start: 5, end: 5 + stock },
    ];
    return { start: first + second * 1000, spans };
  };
  const orders = Array.from({ length: 300 }, (_, second) => order(second));
  await send(server.receiver, [otlp(roll, orders)]);
  for (const [service, expected] of [
    ["orders", "200 ms more in orderin orders220 ms20 ms"],
    ["stock", "700 ms more in reservein stock710 ms10 ms"],
  ]) {
    await page.goto(`${proxy.url}/ui/?from=${first}&to=${first + 5 * MINUTE}`);
    await page.getByRole("link", { name: `Why? ${service}` }).click();
    const steps = page.getByRole("region", { name: "Extra time" }).getByRole("listitem");
    await steps.first().waitFor();
    assert.deepEqual(await steps.allTextContents(), [expected]);
  }
});

test("Why? on an incident keeps the attributes of a concurrent one apart", async () => {
  const first = START - 150 * MINUTE;
  // From the same second on, a new version of `booking` is slow, and so is a new version of `seats` in every other request.
  const booking = (second) => {
    const isLate = second >= 200;
    const own = isLate ? { version: "7.1", ms: 220 } : { version: "7.0", ms: 20 };
    const seats = isLate && second % 2 === 0 ? { version: "3.1", ms: 710 } : { version: "3.0", ms: 10 };
    const spans = [
      { parent: -1, service: "booking", version: own.version, name: "book", start: 0, end: own.ms + seats.ms },
      { parent: 0, service: "seats", version: seats.version, name: "hold", start: 5, end: 5 + seats.ms },
    ];
    return { start: first + second * 1000, spans: spans.map((span) => ({ ...span, kind: SERVER })) };
  };
  const bookings = Array.from({ length: 300 }, (_, second) => booking(second));
  await send(server.receiver, [otlp(roll, bookings)]);
  for (const [service, own, other] of [
    ["booking", "7.1", "3.1"],
    ["seats", "3.1", "7.1"],
  ]) {
    await page.goto(`${proxy.url}/ui/?from=${first}&to=${first + 5 * MINUTE}`);
    await page.getByRole("link", { name: `Why? ${service}` }).click();
    const values = (name) => page.getByRole("region", { name }).locator(".value");
    await values("Common attributes").first().waitFor();
    assert.deepEqual(await values("Common attributes").allTextContents(), [own]);
    assert.deepEqual(await values("Evidence of other incidents").allTextContents(), [other]);
  }
});

test("on a phone, the map and its table show an incident without scrolling", async () => {
  const first = START - 90 * MINUTE;
  const chain = ["edge", "auth", "plan", "quote", "vault"];
  const call = (second) => {
    const ms = second < 200 ? 20 : 720;
    const spanOf = (service, at) => ({ parent: at - 1, service, name: "get", kind: SERVER, start: at, end: ms - at });
    return { start: first + second * 1000, spans: chain.map(spanOf) };
  };
  const calls = Array.from({ length: 300 }, (_, second) => call(second));
  await send(server.receiver, [otlp(roll, calls)]);
  const phone = await browser.newPage({ viewport: { width: 390, height: 800 } });
  phone.setDefaultTimeout(PATIENCE);
  await phone.goto(`${proxy.url}/ui/services?from=${first}&to=${first + 5 * MINUTE}`);
  for (const shown of [phone.locator(".graph .origin", { hasText: "vault" }), phone.locator("td.incident a")]) {
    const { x, width } = await shown.boundingBox();
    assert.ok(x >= 0 && x + width <= 390, String(shown));
  }
  await phone.close();
});

test("a trace has the same duration in Search as on its page, whatever the clock of its callee", async () => {
  const first = START - 100 * MINUTE;
  const trace = (millis, skew) => ({
    start: first + MINUTE,
    traceId: roll.hex(32),
    spans: [
      { parent: -1, service: "till", name: "pay", kind: SERVER, start: 0, end: millis },
      { parent: 0, service: "till", name: "POST", kind: CLIENT, start: 10, end: 90 },
      { parent: 1, service: "vault", name: "debit", kind: SERVER, start: 20 + skew, end: 80 + skew },
    ],
  });
  const rooted = [trace(400, 0), ...[2000, -3000, 2000, 2000, 2000].map((skew) => trace(100, skew))];
  const rootless = { ...trace(100, 5000), hasRoot: false };
  // The first trace also has an orphan, which begins before its root.
  const orphan = { ...trace(100, 0), start: first + MINUTE - 500, traceId: rooted[0].traceId, hasRoot: false };
  await send(server.receiver, [otlp(roll, [...rooted, rootless, orphan])]);
  const search = new URLSearchParams({ from: first, to: first + 2 * MINUTE, q: '{ name = "debit" }', as: "traces" });
  await page.goto(`${proxy.url}/ui/search?${search}`);
  const [longest, ...rows] = await rowsOf("Traces");
  assert.equal(longest.Name.text, "(no root span; duration includes any clock skew)");
  assert.deepEqual(
    rows.map((row) => row.Duration.text),
    rooted.map(({ spans }) => `${spans[0].end} ms`),
  );
  assert.equal(new Set(rows.map((row) => row.Start.text)).size, 1);
  for (const row of rows.slice(0, 2)) {
    await page.goto(proxy.url + row.Name.href);
    assert.equal(await page.locator(".facts b").first().textContent(), row.Duration.text);
    await page.getByText(/^Median trace, at .*: 100 ms/).waitFor();
  }
});

test("a map whose connection is cut shows no figures, and the true ones after a retry", async () => {
  const cut = (bytes, answer) => answer.write(bytes.subarray(0, -100), () => answer.destroy());
  proxy.intercept = (statement) => (statement.includes("dependency_graph") ? cut : delayed);
  await open("services");
  await page.getByRole("alert").getByText("The connection was lost").waitFor();
  assert.equal(await page.locator("tbody tr").count(), 0);
  proxy.intercept = () => delayed;
  await page.getByRole("button", { name: "Try again" }).click();
  const total = async () => (await rowsOf("Calls, table")).reduce((sum, row) => sum + numberOf(row.Calls.text), 0);
  const calls = sent.filter(({ node }) => node).length;
  assert.equal(await total(), calls);
  // Leaving the site puts the page into the back/forward cache.
  await page.goto(`${proxy.url}/ready`);
  await page.goBack({ waitUntil: "commit" });
  assert.equal(await total(), calls);
});

test("a typed ID that no trace has is searched for as a text", async () => {
  const id = roll.hex(32);
  const spans = [{ ...roots[0], service: "edge", attributes: { "request.id": id } }];
  await send(server.receiver, [otlp(roll, [{ start: START, spans }])]);
  await open("search");
  await page.getByRole("textbox", { name: "TraceQL" }).fill(id);
  await page.keyboard.press("Enter");
  await page.getByText("Found the text in span.request.id").waitFor();
});
