// People with a real server: they find a planted cause with the mouse and with keys alone, and nothing
// that they are shown is markup of others. `tests/system/ui.rs` starts the server and names it; without it,
// `SKEIN=PROGRAM npm run browse` starts one.
//
// The machine may be busy. So each test waits for what a reader would see: an element with the text of the
// new state, never one that the state before had too. Places are taken when nothing moves any more.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { createRequire } from "node:module";
import { after, afterEach, before, test } from "node:test";
import { chromium } from "playwright-core";
import { billing, billingChanges, outage } from "./on-call-data.mjs";
import { startServer } from "./server.mjs";
import { dice, hour, nightlyRun, otlp, send } from "./shop.mjs";

const { CHROMIUM: program = "/usr/bin/chromium" } = process.env;
const { url: server, receiver, stop } = await startServer();
/** No request of Chromium's own leaves for other hosts. */
const QUIET = [
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];
/** The longest that anything may take on a busy machine. */
const PATIENCE = 60_000;
const LARGE_SPANS = 100_000;

const now = Date.now();
const since = now - 25 * 60_000;
const roll = dice(11);
const ids = { hostile: roll.hex(32), large: roll.hex(32) };

let browser;
let page;
let noise = [];
/** The requests of the page that have not ended. */
let pending = new Set();
/** The browser's profile for all tests without options of their own. A new one would load and compile all scripts. */
let usual;

/** A page that fails the test for any line in its console and any request to another host. */
async function open(path, options) {
  if (page?.context() === usual) await page?.evaluate(() => localStorage.clear());
  await (page?.context() === usual ? page : page?.context())?.close();
  const profile = () => browser.newContext({ viewport: { width: 1440, height: 900 }, ...options });
  if (!options) usual ??= await profile();
  page = await (options ? await profile() : usual).newPage();
  pending = new Set();
  for (const end of ["requestfinished", "requestfailed"]) page.on(end, (request) => pending.delete(request));
  page.setDefaultTimeout(PATIENCE);
  // The browser notes each answer that is an error: a reader who still types gets some.
  page.on("console", (message) => {
    if (!/status of 40[01]/.test(message.text())) noise.push(`${message.text()} at ${message.location().url}`);
  });
  page.on("pageerror", (error) => noise.push(String(error)));
  page.on("request", (request) => {
    const url = request.url();
    // The browser does not always report the end of a request whose page has gone.
    if (request.isNavigationRequest()) pending.clear();
    if (!url.includes("/api/tail")) pending.add(request);
    if (!url.startsWith(server) && !/^(data|blob):/.test(url)) noise.push(`a request to ${url}`);
  });
  await page.goto(server + path);
}

/** Waits until the page has drawn all answers and asks for no more. */
async function settled() {
  const deadline = Date.now() + PATIENCE;
  // An answer can lead to the next question a frame later.
  for (let quiet = 0; quiet < 3; quiet = pending.size === 0 ? quiet + 1 : 0) {
    assert.ok(Date.now() < deadline, `no answer to ${[...pending].map((request) => request.url())}`);
    await Promise.all([...pending].map((request) => request.response().catch(() => {})));
    await page.evaluate(() => new Promise((go) => requestAnimationFrame(() => setTimeout(go))));
  }
}

const MARKUP = `<img src=x onerror="document.title='owned'"><script>document.title='owned'</script>`;

function hostile() {
  const texts = [MARKUP, "x".repeat(1_000_000), "\u202eright to left", "null", "", "' OR 1=1 --", 'a"}) {'];
  const spans = texts.map((text, at) => ({
    parent: at === 0 ? -1 : 0,
    service: text.slice(0, 3000),
    name: text.slice(0, 3000),
    kind: 1,
    start: at,
    end: 20 - at,
    attributes: { [text.slice(0, 200) || "empty"]: text, plain: MARKUP },
    error: text.slice(0, 3000),
  }));
  return { start: now - 60_000, traceId: ids.hostile, spans };
}

/** Five minutes, eight hours ago, in which nothing else happens. */
const QUEUED = Math.floor(now / 3_600_000 - 8) * 3_600_000 + 7 * 60_000;
const AROUND_QUEUED = `from=${QUEUED - 7 * 60_000}&to=${QUEUED + 53 * 60_000}`;
const LONG_NAME = "POST /api/v1/travelservice/trips/left_parallel/{trip}/reservations";

/** Orders whose mails wait 37 s in a queue. Every fifth order fails without a message. */
function queued() {
  return Array.from({ length: 25 }, (_, at) => {
    const [start, traceId, rootId] = [QUEUED + 1000 + at * 10_000, roll.hex(32), roll.hex(16)];
    const failed = at % 5 === 0 && { error: "", attributes: { "http.response.status_code": 503 } };
    const order = { parent: -1, service: "orders", name: LONG_NAME, kind: 2, start: 0, end: 50, ...failed };
    const links = [{ traceId, spanId: rootId }];
    const mail = { parent: -1, service: "mailer", name: "send", kind: 5, start: 0, end: 9, links };
    return [
      { start, traceId, rootId, spans: [order] },
      { start: start + 37_050, spans: [mail] },
    ];
  }).flat();
}

const BILLING = QUEUED - 2 * 3_600_000;
const AROUND_BILLING = `from=${BILLING - 20 * 60_000}&to=${BILLING + 11 * 60_000}`;
const SKEWED = "5e".repeat(16);

/** Waits until the address differs from what it was before `act`. */
async function leaves(act) {
  const before = page.url();
  await act();
  await page.waitForURL((url) => url.href !== before);
}

/** Waits until the first suggestion of an editor has this text. */
function suggested(text) {
  return page.getByRole("listbox").getByRole("option").first().filter({ hasText: text }).waitFor();
}

/** Waits until the first columns have these headings. */
function haveColumns(names) {
  const isSo = (names) => names.every((name, at) => document.querySelectorAll("th")[at]?.textContent.startsWith(name));
  return page.waitForFunction(isSo, names);
}

before(async () => {
  await send(receiver, hour(roll, now, since));
  await send(receiver, [otlp(roll, [hostile(), ...queued()])]);
  const start = now - 4 * 3_600_000;
  await send(receiver, nightlyRun(roll, { start, traceId: ids.large, count: LARGE_SPANS }));
  await send(receiver, [otlp(dice(12), billing(BILLING, SKEWED))]);
  browser = await chromium.launch({ executablePath: program, args: QUIET });
});

after(async () => {
  await browser?.close();
  await stop();
});

afterEach(() => {
  const told = noise;
  noise = [];
  assert.deepEqual(told, []);
});

test("from slow to why with two clicks", async () => {
  await open("/");
  assert.match(page.url(), /\/ui\/$/);
  // An incident is "ongoing" only if spans reach the end of the range, however long the setup took.
  await open(`/ui/?from=${now - 3_600_000}&to=${now}`);
  // The callers of pricing are slower too, but the fault has one entry.
  const change = page.locator(".change", { has: page.getByRole("heading", { name: /^pricing/ }) });
  await change.getByText("ongoing").waitFor();
  assert.match(await change.textContent(), /Affects .*checkout/);
  assert.equal(await page.locator(".change h2", { hasText: /^(checkout|frontend|gateway)/ }).count(), 0);
  await change.getByRole("link", { name: "Why?" }).click();
  const common = page.getByRole("region", { name: "Common attributes" });
  await common.getByText("feature.price_engine").waitFor();
  await common.getByText("cart.lines").waitFor();
  await settled();
  await page.locator("tbody .cover").first().click();
  const headline = page.getByRole("region", { name: "Latency breakdown" }).getByRole("heading");
  assert.match(
    await headline.textContent(),
    /of the time goes to \d+ × SELECT price_rule, sequentially, below Pricing\/Quote/,
  );
});

test("the first page zooms to its spans, shows whole names and status codes, and the same figures again", async () => {
  await open(`/ui/?${AROUND_QUEUED}&tz=utc`);
  await page.getByText(/^Only .*:07 – .*:12 has spans/).waitFor();
  const errors = page.locator(".side").getByRole("link", { name: "orders HTTP 503 5" });
  await errors.waitFor();
  const marks = await page.locator(".chart").first().locator(".times span").allTextContents();
  assert.deepEqual(
    marks.map((mark) => mark.slice(-3)),
    [":07", ":08", ":09", ":10", ":11"],
  );
  const name = page.locator(".side .what", { hasText: LONG_NAME }).first();
  assert.ok(await name.evaluate((it) => it.scrollWidth <= it.clientWidth && it.scrollHeight <= it.clientHeight));
  const figures = async () => {
    await page.locator(".changes h1").waitFor();
    await settled();
    return page.locator(".changes, .charts, .columns").allTextContents();
  };
  const first = await figures();
  assert.equal(
    await page
      .getByRole("row", { name: /^orders/ })
      .locator("td.num")
      .nth(1)
      .textContent(),
    "20",
  );
  await page.reload();
  assert.deepEqual(await figures(), first);
  await page.getByRole("button", { name: "Show full time range" }).click();
  await page.locator(".times", { hasText: ":45" }).first().waitFor();
  await errors.click();
  await page.locator("tbody").getByText("HTTP 503").nth(4).waitFor();
});

test("a queue is a line of the graph with its wait, and leads to the spans that took the messages", async () => {
  await open(`/ui/services?${AROUND_QUEUED}`);
  await page.locator(".graph .queue text", { hasText: "waits 37.0 s" }).waitFor();
  await page.getByRole("link", { name: "Search calls to mailer from orders" }).click();
  await page.getByText("25 spans in 25 traces").waitFor();
});

/** The cells of the first row that contains a text, in the table with this label. */
async function cells(label, hasText) {
  const row = page.getByRole("region", { name: label }).locator("tbody tr", { hasText }).first();
  await row.waitFor();
  return row.locator("td").allTextContents();
}

test("on call: the service page breaks requests down by operation, version and any attribute", async () => {
  await open(`/ui/?${AROUND_BILLING}`);
  await page.locator(".services").getByRole("link", { name: "billing" }).click();
  const figures = async (label, text) => (await cells(label, text)).filter((_, at) => [0, 1, 3, 5].includes(at));
  assert.deepEqual(await figures("Breakdown, table", "Charge"), ["Charge", "200", "25 %", "40 ms"]);
  assert.deepEqual(await figures("Versions, table", /^2\.0/), ["2.0 newest", "100", "50 %", "40 ms"]);
  assert.deepEqual((await cells("Calls, table", "pg-1")).slice(0, 3), ["billing", "pg-1 database", "200"]);
  assert.equal(await page.locator(".timeplot").count(), 3);
  const groupBy = async (attribute) => {
    await page.getByLabel("Other attribute").fill(attribute);
    await page.getByRole("button", { name: "Apply", exact: true }).click();
  };
  await groupBy("event.plan");
  await page.getByRole("alert").getByText('Cannot group by "event.plan"').waitFor();
  await groupBy("plan");
  assert.equal((await cells("Breakdown, table", "(not set)"))[1], "10");
  assert.deepEqual(await figures("Breakdown, table", /^0/), ["0", "100", "50 %", "40 ms"]);
  await page.getByRole("link", { name: "0", exact: true }).click();
  await page.getByText("100 spans in 100 traces").waitFor();
});

test("on call: the service page has the same counts from rollups", async () => {
  await open("/ui/live");
  // An inflated span count makes the page choose the plan for a large tenant.
  await page.route("**/api/sql", (route) =>
    route.continue({
      postData: route
        .request()
        .postData()
        .replace(/^SELECT time, value /, "SELECT time, value * 1e4 AS value "),
    }),
  );
  await page.goto(`${server}/ui/service?name=billing&${AROUND_BILLING}`);
  await page.getByRole("heading", { name: "≈ p95 duration" }).waitFor();
  const [, requests, , errors] = await cells("Breakdown, table", "Charge");
  assert.deepEqual([requests, errors], ["200", "25 %"]);
  await page.getByText("too many spans to scan").waitFor();
  await settled();
});

test("on call: the map shows databases, hosts and refused calls, and Home's latency", async () => {
  await open(`/ui/services?${AROUND_BILLING}`);
  assert.deepEqual((await cells("Calls, table", /^billingledger/)).slice(2, 4), ["200", "25 %"]);
  assert.deepEqual((await page.locator(".dependency .strong").allTextContents()).sort(), ["pg-1", "rates.example"]);
  const red = (callee) =>
    page
      .locator(".graph a", { hasText: `→ ${callee}` })
      .locator(".failed")
      .count();
  assert.deepEqual([await red("ledger"), await red("rates.example")], [1, 0]);
  // The edge from cron has a p95 of 900 ms.
  await page.locator(".graph .service", { hasText: /billingp95 40 ms/ }).waitFor();
  await page.getByRole("link", { name: "Search calls to rates.example" }).click();
  await page.getByText("200 spans in 200 traces").waitFor();
  await open(`/ui/services?${AROUND_BILLING}&q=${encodeURIComponent("{ span.plan = 1 }")}`);
  assert.equal((await cells("Calls, table", "pg-1"))[2], "100");
});

test("on call: the map finds a database by its name, and an edge leads to its failed calls", async () => {
  await open(`/ui/services?${AROUND_BILLING}`);
  for (const edge of [/^webbilling/, /^billingledger/]) {
    await page.locator("tbody tr", { hasText: edge }).getByRole("link", { name: "25 %" }).click();
    await page.getByText("50 spans in 50 traces").waitFor();
    await page.goBack();
  }
  await cells("Calls, table", "pg-1");
  await page.getByRole("textbox", { name: "Filter traces" }).fill("pg-1");
  await page.keyboard.press("Enter");
  await page.getByText("1 service, 1 edge around pg-1").waitFor();
  await open(`/ui/services?${AROUND_BILLING}&focus=nobody`);
  await page.getByText("No calls to or from nobody").waitFor();
});

test("on call: Home lists a failure once, and jobs do not fill the slowest traces", async () => {
  await open(`/ui/?${AROUND_BILLING}`);
  const lists = page.locator(".side");
  await lists.getByRole("link", { name: "billing connection refused 50" }).waitFor();
  assert.equal(await lists.getByText(/bad gateway|no ledger/).count(), 0);
  await lists.getByText("POST /pay").first().waitFor();
});

test("on call: an outage shows its cause, its slow traces and its callers' time, and polls are no requests", async () => {
  const start = BILLING - 3_600_000;
  await send(receiver, [otlp(dice(13), outage(start))]);
  const around = `from=${start - 60_000}&to=${start + 300_000}`;
  await open(`/ui/?${around}`);
  const lists = page.locator(".side");
  await lists.getByRole("link", { name: "desk table locked 100" }).waitFor();
  assert.equal(await lists.getByText("passed on").count(), 0);
  await lists.getByText("POST /book").nth(7).waitFor();
  await open(`/ui/service?name=desk&${around}`);
  assert.equal((await cells("Breakdown, table", "Book"))[1], "200");
  assert.equal(await page.getByText("BRPOP").count(), 0);
  const [callee, caller] = (await cells("Calls, table", /^doordesk/)).slice(6, 8).map(Number.parseFloat);
  assert.deepEqual([callee.toFixed(1), caller.toFixed(1)], ["1.8", "2.0"]);
});

test("on call: an incident shows its impact, measure and release, and Why? keeps the healthy time", async () => {
  await open("/ui/live");
  await page.route("**/api/changes?*", (route) => route.fulfill({ json: billingChanges(BILLING) }));
  await page.goto(`${server}/ui/?${AROUND_BILLING}&incident=errors:billing:POST`);
  const incident = page.locator(".change[aria-current]");
  assert.match(
    await incident.textContent(),
    /version 2\.0.*Of 100 user requests, 50 failed.*release of billing 2\.0.*web-0 in web/,
  );
  assert.equal(await incident.locator("path").first().getAttribute("d"), "M0 100.0M2 0.0L3 0.0");
  await page.getByRole("img", { name: "Errors over time, at most 50 %" }).waitFor();
  await incident.getByRole("link", { name: "billing", exact: true }).click();
  await page.locator(".release-marker", { hasText: "2.0" }).nth(2).waitFor();
  const compared = page.waitForResponse(/\/api\/differences/);
  await page.getByRole("link", { name: "Why?" }).click();
  await page.getByText("200 spans in 200 traces").waitFor();
  await page.getByText(/^50 selected/).waitFor();
  await page.getByText("150 others").waitFor();
  assert.equal((await (await compared).json()).others, 150);
  await page.getByRole("region", { name: "Common attributes" }).getByText("service.version").first().waitFor();
});

test("on call: a selection of slow spans says where their extra time goes", async () => {
  await open(
    `/ui/search?${AROUND_BILLING}&${new URLSearchParams({ q: '{ resource.service.name = "billing" && kind = server }', sel: `0,8e15,5e8,8e15` })}`,
  );
  const steps = page.getByRole("region", { name: "Extra time" }).getByRole("listitem");
  // Five slow reports of 900 ms, against the five of 40 ms. The other operations of the service do not count.
  assert.match(await steps.filter({ hasText: "Report" }).textContent(), /^860 ms more in Reportin billing900 ms/);
  await steps.getByRole("link", { name: "Report" }).click();
  await page.getByText("10 spans in 10 traces").waitFor();
});

test("on call: a new logged exception is visible on Home, although it is no incident", async () => {
  const [incident] = billingChanges(BILLING).incidents;
  const harmless = [{ ...incident, kind: "exceptions", summary: "Charge logs KeyError." }];
  await open("/ui/live");
  await page.route("**/api/changes?*", (route) => route.fulfill({ json: { incidents: [], harmless, omitted: 0 } }));
  await page.goto(`${server}/ui/?${AROUND_BILLING}`);
  await page.locator(".change").getByText("Charge logs KeyError.").waitFor();
  await page.getByRole("heading", { name: "No incidents" }).waitFor();
  assert.equal(await page.getByText("without impact").count(), 0);
});

test("on call: the waterfall corrects clock skew and names call targets", async () => {
  await open(`/ui/trace/${SKEWED}`);
  await page.getByText("Clock skew: ledger Book is about 2.00 s ahead of its caller").waitFor();
  await page.getByRole("heading", { name: "60 % of the time goes to Book in ledger" }).waitFor();
  await page.getByRole("treegrid").getByText("rates.example").click();
  await page.getByText("All of it waiting for the response").waitFor();
  await page.getByLabel("Find in trace").fill("RATES.example");
  await page.locator(".find").getByText("1", { exact: true }).waitFor();
});

test("on call: a search charts errors and duration by an attribute", async () => {
  await open(`/ui/search?as=series&by=name&measure=errors&${AROUND_BILLING}`);
  await page.getByRole("columnheader", { name: "4 series" }).waitFor();
  await page.getByRole("button", { name: "p95", exact: true }).click();
  assert.equal((await cells("Series", "Book"))[3], "30 ms");
});

test("on call: a missing tenant points to the Tenant field", async () => {
  await open("/ui/live");
  await page.route("**/api/**", (route) => route.fulfill({ status: 401, body: "no org id\n" }));
  await page.goto(`${server}/ui/`);
  await page.getByRole("alert").getByText("Enter a tenant ID in the Tenant field").waitFor();
});

test("a view is saved under a name, opened after a reload, and deleted", async () => {
  await open(`/ui/sql?q=${encodeURIComponent("SELECT 40 + 2 AS answer")}`);
  const views = page.locator("summary", { hasText: "Views" });
  await views.click();
  await page.getByRole("textbox", { name: "View name" }).fill("The answer");
  await page.keyboard.press("Enter");
  await page.goto(`${server}/ui/live`);
  await views.click();
  await page.getByRole("link", { name: "The answer" }).click();
  await page.getByRole("table", { name: "Query results" }).getByText("42").waitFor();
  await views.click();
  await page.getByRole("button", { name: "Delete The answer" }).click();
  await page.getByRole("link", { name: "The answer" }).waitFor({ state: "detached" });
  assert.equal(await page.evaluate(() => localStorage.getItem("skein.views")), "[]");
});

test("the same with keys alone", async () => {
  await open("/ui/search");
  const field = page.getByRole("textbox", { name: "TraceQL" });
  await field.focus();
  await page.keyboard.press("Control+a");
  await page.keyboard.type("{ na");
  await suggested(/^name/);
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await page.keyboard.type('= "POST /che');
  await suggested("POST /checkout");
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  assert.equal(await field.inputValue(), '{ name = "POST /checkout" }');
  await page.keyboard.press("Control+Enter");
  await page.waitForURL(/q=.*checkout/);
  // The rows of the previous search stay until the new ones arrive.
  await settled();
  await page.locator("tbody .cover").first().waitFor();
  await page.keyboard.press("Escape");
  await page.keyboard.press("j");
  await page.keyboard.press("Enter");
  await page.waitForURL(/\/ui\/trace\//);
  await page.getByRole("treegrid").waitFor();
  await page.locator(".legend").waitFor();
  const selected = page.locator('[role=row][aria-selected="true"]');
  const first = await selected.textContent();
  await page.keyboard.press("c");
  await page.waitForFunction((text) => document.querySelector('[aria-selected="true"]')?.textContent !== text, first);
  await leaves(() => page.keyboard.press("]"));
  await page.getByText(/^2 of \d+$/).waitFor();
  await page.goBack();
  await page.getByText(/^1 of \d+$/).waitFor();
});

test("keys lead from home to a service, and from there to anything", async () => {
  await open("/ui/");
  await page.locator(".services .cover").nth(1).waitFor();
  for (const key of ["j", "j", "k", "Enter"]) await page.keyboard.press(key);
  await page.waitForURL(/service\?name=/);
  await page.locator("tbody .cover").first().waitFor();
  await page.keyboard.press("/");
  await page.keyboard.type("SELECT 40 + 2 AS answer");
  await page.keyboard.press("Enter");
  await page.getByRole("table", { name: "Query results" }).getByText("42").waitFor();
  await page.keyboard.press("?");
  await page.getByRole("dialog", { name: "Keyboard shortcuts" }).waitFor();
});

test("a text finds the spans that contain it, and a stack trace is wide", async () => {
  const start = now - 20 * 3_600_000;
  const frame = '  File "/srv/application/pricing/discounts/seasonal.py", line 27, in price_per_item';
  const exception = { "exception.type": "ZeroDivisionError", "exception.stacktrace": `Traceback\n${frame}\n    x / n` };
  const span = { parent: -1, service: "tills", name: "GET", kind: 2, start: 0, end: 1 };
  const attributes = { "url.path": "/carts/7", "app.voucher": "50%_OFF", "app.order": 70_007 };
  const spans = [
    { ...span, exception, attributes },
    { ...span, attributes: { "app.voucher": "50 EUR OFF" } },
  ];
  await send(receiver, [
    otlp(
      roll,
      spans.map((span) => ({ start, spans: [span] })),
    ),
  ]);
  await open(`/ui/search?from=${start - 60_000}&to=${start + 60_000}`);
  for (const [text, field, found] of [
    ["tills", "resource.service.name", "2 spans"],
    ["https://shop.example/carts/7", "span.url.path", "1 span"],
    ["50%_off", "span.app.voucher", "1 span"],
    ["70007", "span.app.order", "1 span"],
    ["zerodivisionerror", "event.exception.type", "1 span"],
  ]) {
    await page.getByRole("textbox", { name: "TraceQL" }).fill(text);
    await page.keyboard.press("Enter");
    const edit = page.locator(".ran", { hasText: field }).getByRole("link", { name: "Edit as TraceQL" });
    assert.ok(new URL(await edit.getAttribute("href"), server).searchParams.get("q").includes(`contains("${text}")`));
    await page.getByRole("status").getByText(`${found} in`).waitFor();
  }
  await page.locator("tbody .cover").click();
  const stack = page.getByRole("region", { name: "Stack traces" }).getByText(frame);
  assert.ok((await stack.boundingBox()).width > 900);
});

test("a series has one colour on both charts of the metrics page", async () => {
  await open(`/ui/metrics?${AROUND_BILLING}`);
  await page.getByRole("region", { name: "Series" }).nth(1).waitFor();
  await settled();
  const dots = (links) => links.map((link) => [link.textContent, link.querySelector(".dot").style.background]);
  const [rates, durations] = await Promise.all(
    [0, 1].map((at) => page.getByRole("region", { name: "Series" }).nth(at).locator(".cover").evaluateAll(dots)),
  );
  assert.ok(new Set(rates.map(([, colour]) => colour)).size > 1);
  assert.deepEqual(Object.fromEntries(durations), Object.fromEntries(rates));
});

test("an alert's link shows its threshold, its value, and the values after it", async () => {
  const q = '{ resource.service.name = "orders" } | count_over_time() > 5\nwith (align_to_end=true)';
  const link = { q, step: "1m", whole: 1, from: QUEUED - 480_000, to: QUEUED + 240_000 };
  await open(`/ui/metrics?${new URLSearchParams(link)}`);
  await page.getByText("Threshold 5").waitFor();
  await haveColumns(["1 series", "At alert", "Last"]);
  assert.deepEqual((await page.getByRole("cell").allTextContents()).slice(1, 3), ["6", "0"]);
});

test("a mistake in a query is told below its token", async () => {
  await open("/ui/search");
  const field = page.getByRole("textbox", { name: "TraceQL" });
  await field.fill("{ status = eror }");
  await page.locator("#query-problem").waitFor();
  assert.equal(await page.locator(".wrong").textContent(), "eror");
});

test("nothing in this time: the page says where there is something", async () => {
  await open(`/ui/search?from=${now - 90 * 86_400_000}&to=${now - 89 * 86_400_000}`);
  await page.getByRole("link", { name: /^Show .* – / }).click();
  await page.locator("tbody .cover").first().waitFor();
});

test("a search asks for its progress by name, also if its first picture takes long", async () => {
  await open("/ui/live");
  // As on a busy machine, the first timer is due before the page can draw again.
  await page.evaluate(() => {
    const usual = setInterval;
    globalThis.setInterval = (tick, ms) => {
      tick();
      return usual(tick, ms);
    };
  });
  await page.route("**/api/sql", () => {});
  const asked = page.waitForRequest(/\/api\/queries\//);
  await page.getByRole("link", { name: "Search", exact: true }).click();
  assert.equal((await (await asked).response()).status(), 200);
});

test("text of others stays text", async () => {
  await open(`/ui/trace/${ids.hostile}`);
  const rows = page.getByRole("treegrid");
  await rows.getByText("onerror").first().waitFor();
  await page.getByRole("complementary").getByText("onerror").first().waitFor();
  await page.goto(`${server}/ui/search?q=${encodeURIComponent("{ span.plain != nil }")}&cols=span.plain`);
  await page.locator("tbody", { hasText: "onerror" }).waitFor();
  const others = [
    `/ui/trace/${ids.hostile}?view=flame`,
    `/ui/trace/${ids.hostile}?view=table`,
    `/ui/trace/${ids.hostile}?view=services`,
    `/ui/trace/${ids.hostile}?vs=${(await twoTraces())[0]}`,
    "/ui/",
    "/ui/services",
    `/ui/service?name=${encodeURIComponent(MARKUP)}&by=span.plain`,
    "/ui/search?as=series&by=name",
    `/ui/search?as=flame&q=${encodeURIComponent("{ span.plain != nil }")}`,
    `/ui/live?q=${encodeURIComponent("{ span.plain != nil }")}`,
    `/ui/sql?q=${encodeURIComponent(`SELECT name, "span.plain" FROM spans WHERE "span.plain" IS NOT NULL`)}`,
    "/ui/usage?by=name",
    "/ui/engine?tab=attributes",
    "/ui/engine?tab=queries",
  ];
  for (const path of others) {
    await page.goto(server + path);
    await page.locator("main > *").first().waitFor();
    await settled();
    assert.equal(await page.locator("main img, main script").count(), 0, path);
    assert.doesNotMatch(await page.title(), /^owned/, path);
  }
});

test("a trace of 100,000 spans scrolls, with few elements", async () => {
  await open(`/ui/trace/${ids.large}`);
  await page.locator(".legend").waitFor();
  assert.match(await page.locator(".facts").textContent(), /100,\d{3} spans/);
  await page.keyboard.press("x");
  await page.keyboard.press("End");
  await page.waitForFunction(() => {
    const all = document.querySelector("[role=treegrid]").getAttribute("aria-rowcount");
    return document.querySelector('[aria-selected="true"]')?.getAttribute("aria-rowindex") === all;
  });
  assert.ok((await page.locator("*").count()) < 1500);
});

test("after scrolling, the rows are those that a new drawing shows", async () => {
  await open(`/ui/trace/${ids.large}`);
  await page.locator(".beside").waitFor();
  await page.keyboard.press("x");
  for (const pixels of [130, 25, 400, -60, -300, 10, 5000, -1_000_000]) {
    const [scrolled, drawn] = await page.evaluate(async (pixels) => {
      const rows = async () => {
        for (const _ of [1, 2]) await new Promise(requestAnimationFrame);
        const all = [...document.querySelectorAll(".row:not([hidden])")];
        return all.map((row) => `${row.ariaRowIndex} ${row.style.transform} ${row.textContent}`);
      };
      document.querySelector(".rows").scrollTop += pixels;
      const scrolled = await rows();
      dispatchEvent(new Event("colours"));
      return [scrolled, await rows()];
    }, pixels);
    assert.ok(drawn.length > 10);
    assert.deepEqual(scrolled, drawn, `after ${pixels} pixels`);
  }
});

test("the rows of a search stay until those of the next one are there", async () => {
  await open(`/ui/search?q=${encodeURIComponent('{ name = "Pricing/Quote" }')}`);
  const name = page.locator("tbody .cover").first();
  await page.locator(".search:not(.waiting)").waitFor();
  let release;
  const isReleased = new Promise((go) => {
    release = go;
  });
  await page.route("**/api/sql", (route) => isReleased.then(() => route.continue()));
  await page.getByRole("textbox", { name: "TraceQL" }).fill('{ name = "POST /checkout" }');
  await page.keyboard.press("Enter");
  await page.locator(".list[aria-busy=true]").waitFor();
  await page.waitForFunction(() => getComputedStyle(document.querySelector(".list")).opacity < 1);
  assert.equal(await name.textContent(), "Pricing/Quote");
  release();
  await page.locator(".list[aria-busy=false]").waitFor();
  assert.equal(await name.textContent(), "POST /checkout");
  await page.unrouteAll({ behavior: "wait" });
});

test("the spans of a trace come in the order in which the page draws them", async () => {
  const body = `SELECT ordinal FROM span_tree('${ids.large}')`;
  const rows = await (await fetch(`${server}/api/sql`, { method: "POST", body })).json();
  assert.ok(rows.length >= LARGE_SPANS && rows.every(({ ordinal }, at) => ordinal === at));
});

/** The slowest checkout, and one that took as long as most. */
async function twoTraces() {
  const ask = async (order) => {
    const body = `SELECT trace_id FROM traces WHERE root_name = 'POST /checkout' ORDER BY duration_nanos ${order} LIMIT 1`;
    const answer = await fetch(`${server}/api/sql`, { method: "POST", body });
    return (await answer.json())[0].trace_id;
  };
  return [await ask("DESC"), await ask("ASC")];
}

test("a mistake is mended with what the server suggests, functions included", async () => {
  await open("/ui/metrics");
  const field = page.getByRole("textbox", { name: "TraceQL metrics, query 1" });
  await field.focus();
  await page.keyboard.press("Control+a");
  await page.keyboard.type('{ name = "POST /checkout" } | qua');
  await suggested("quantile_over_time");
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  assert.equal((await field.inputValue()).trim(), '{ name = "POST /checkout" } | quantile_over_time(duration, .95)');
  await page.keyboard.press("Control+Enter");
  await page.waitForURL(/quantile_over_time/);
  const first = page.getByRole("region", { name: "Query 1" });
  await first.getByRole("region", { name: "Series" }).waitFor();
});

test("the table of traces follows the selection", async () => {
  const failed = "0,8000000000000000,0,8000000000000000,error";
  await open(`/ui/search?as=traces&sel=${failed}&sort=error_count`);
  const traces = page.getByRole("region", { name: "Traces" });
  await traces.getByRole("heading", { name: "Traces of selected spans" }).waitFor();
  // Traces without errors would come first.
  const errors = traces.locator("tbody tr").first().getByRole("cell").nth(5);
  assert.ok(Number(await errors.innerText()) > 0);
});

test("an empty search says that a pattern cannot match numbers", async () => {
  const span = { parent: -1, service: "crm", name: "call", kind: 1, start: 0, end: 1, attributes: { seats: 4 } };
  const start = now - 6 * 3_600_000;
  await send(receiver, [otlp(roll, [{ start, traceId: roll.hex(32), spans: [span] }])]);
  const search = new URLSearchParams({ q: '{ span.seats =~ "4|100" }', from: start - 60_000, to: start + 60_000 });
  await open(`/ui/search?${search}`);
  await page.getByRole("status").filter({ hasText: "span.seats is numeric" }).waitFor();
});

test("a drag zooms a plot, and a series leads to its spans", async () => {
  await open("/ui/search?as=series");
  const series = page.getByRole("region", { name: "Series" });
  await series.getByText("pricing").waitFor();
  const plot = page.locator(".timeplot canvas");
  const { width } = await plot.boundingBox();
  const answered = page.waitForResponse(/query_range/);
  // Both places are on the canvas, wherever it is by then.
  const places = { sourcePosition: { x: width * 0.7, y: 100 }, targetPosition: { x: width * 0.8, y: 120 } };
  await plot.dragTo(plot, places);
  await page.waitForURL(/from=\d+&to=\d+/);
  await answered;
  await page.locator(".busy").waitFor({ state: "detached" });
  await series.getByRole("link", { name: "pricing" }).click();
  await page.waitForURL((url) => url.searchParams.get("q")?.includes('resource.service.name = "pricing"'));
  await page.locator("tbody .cover").first().waitFor();
});

test("services: a graph, its neighbours, and the calls behind a line", async () => {
  await open("/ui/services");
  const table = page.getByRole("region", { name: "Calls, table" });
  await table.getByRole("button", { name: "pricing" }).first().click();
  await page.waitForURL(/focus=pricing/);
  // Pricing, its caller, its callee and its database.
  await page.waitForFunction(() => document.querySelectorAll(".graph .service").length === 4);
  await page.keyboard.press("Escape");
  await page.waitForURL((url) => !url.searchParams.has("focus"));
  await table.getByRole("link", { name: "Search calls to stock from checkout" }).click();
  await page.locator("tbody", { hasText: "Stock/Reserve" }).waitFor();
});

test("SQL shows the server's warning about a statement", async () => {
  await open(`/ui/sql?q=${encodeURIComponent("SELECT errors / spans FROM services")}`);
  await page.getByText("drops the fraction").waitFor();
});

test("SQL with keys alone: run, read, open the trace", async () => {
  await open("/ui/sql");
  await page.getByRole("table", { name: "Query results" }).getByText("pricing").waitFor();
  const field = page.getByRole("textbox", { name: "SQL statement" });
  await field.focus();
  await page.keyboard.press("Control+a");
  await page.keyboard.type(
    "SELECT trace_id, start_time, duration_nanos FROM traces WHERE start_time >= $start ORDER BY 3 DESC",
  );
  await page.keyboard.press("Control+Enter");
  await page.waitForURL(/sql\?q=/);
  await page.getByRole("columnheader", { name: "trace_id" }).waitFor();
  assert.ok((await page.getByRole("row").count()) < 60, "only visible rows exist");
  const saving = page.waitForEvent("download");
  await page.getByRole("button", { name: "CSV" }).click();
  const file = await readFile(await (await saving).path(), "utf8");
  assert.match(file, /^trace_id,start_time,duration_nanos\n[0-9a-f]{32},/);
  await page.keyboard.press("Escape");
  await page
    .locator("h1")
    .first()
    .evaluate(() => document.activeElement.blur());
  await page.keyboard.press("j");
  await page.keyboard.press("Enter");
  await page.waitForURL(/\/ui\/trace\//);
});

test("a click on a heading sorts the rows of a statement", async () => {
  await open(`/ui/sql?q=${encodeURIComponent("SELECT * FROM (VALUES (9), (100), (20)) AS given(amount)")}`);
  await page.getByRole("button", { name: "amount", exact: true }).click();
  await page.locator('[aria-sort="descending"]').waitFor();
  assert.deepEqual(await page.getByRole("cell").allTextContents(), ["100", "20", "9"]);
});

test("an exported CSV has no cell that a spreadsheet would run", async () => {
  // A short statement is saved through a link, and a long one is posted.
  for (const padding of ["", "x".repeat(8000)]) {
    await open(`/ui/sql?q=${encodeURIComponent(`SELECT '=1+1' AS cell, -1 AS number WHERE 'a' != '${padding}'`)}`);
    await page.getByRole("columnheader", { name: "cell" }).waitFor();
    const saving = page.waitForEvent("download");
    await page.getByRole("button", { name: "CSV" }).click();
    assert.equal(await readFile(await (await saving).path(), "utf8"), "cell,number\n'=1+1,-1\n");
  }
});

test("a mistake in a statement is told in the server's words", async () => {
  await open(`/ui/sql?q=${encodeURIComponent("SELECT nam FROM spans")}`);
  await page.getByRole("alert").getByText("nam").waitFor();
});

test("spans are shown as they arrive, and stay where they are once one reads them", async () => {
  await open(`/ui/live?q=${encodeURIComponent('{ resource.service.name = "live" }')}`);
  await page.getByText("Following").waitFor();
  const arrive = (name) => {
    const spans = [{ parent: -1, service: "live", name, kind: 1, start: 0, end: 5 }];
    return send(receiver, [otlp(roll, [{ start: Date.now(), spans }])]);
  };
  await arrive("first");
  const rows = page.getByRole("table", { name: "Matches, newest first" });
  await rows.getByText("first").waitFor();
  await page.keyboard.press("j");
  await arrive("second");
  await page.getByRole("button", { name: "Show 1 new" }).waitFor();
  await page.getByText("Paused").waitFor();
  assert.equal(await rows.getByText("second").count(), 0);
  await page.keyboard.press("Escape");
  await rows.getByText("second").waitFor();
  await page.keyboard.press("j");
  await page.keyboard.press("Enter");
  await page.waitForURL(/\/ui\/trace\//);
  await page.goBack();
  await rows.getByRole("row").filter({ hasText: "first" }).getByRole("cell").nth(4).click();
  await page.getByRole("heading", { name: "first", level: 1 }).waitFor();
});

test("a row of Usage offers the rule that drops it, with its saving", async () => {
  await open("/ui/usage");
  await page.locator("tbody tr").first().waitFor();
  // Spans that are not flushed have no stored bytes. A table of zeros would say nothing.
  assert.doesNotMatch(await page.locator("tbody tr").first().innerText(), /\s0 B/);
  await page.getByRole("button", { name: "Drop pricing…" }).click();
  const rule = page.getByRole("region", { name: "Rule" });
  await rule.getByText(/would save about/).waitFor();
  assert.match(await rule.locator("pre").textContent(), /drop_span, filter: '\{ resource.service.name = "pricing" \}'/);
  await page.getByRole("button", { name: "Attribute key" }).click();
  await page.getByRole("cell", { name: "span.feature.price_engine", exact: true }).waitFor();
  assert.equal(await rule.count(), 0);
});

test("the engine says whether its blocks are indexed", async () => {
  await open("/ui/engine?tab=blocks");
  await page.getByText(/All blocks are indexed|not indexed yet|no block has been flushed/).waitFor();
});

test("a query of the engine's list runs again", async () => {
  await open(`/ui/search?q=${encodeURIComponent('{ name = "Stock/Reserve" }')}`);
  await page.locator("tbody .cover").first().waitFor();
  await page.getByRole("link", { name: "Engine" }).click();
  await page.getByRole("button", { name: "Queries" }).click();
  await page
    .getByRole("link", { name: /Stock\/Reserve/ })
    .first()
    .click();
  await page.waitForURL(/\/ui\/(sql|search)\?q=/);
  await page.getByText("Stock/Reserve").first().waitFor();
});

test("what a trace does differently from a usual one", async () => {
  const [slow, quick] = await twoTraces();
  await open(`/ui/trace/${slow}`);
  await page.getByRole("button", { name: "Compare with…" }).click();
  await page.keyboard.type(`${server}/ui/trace/${quick}`);
  await page.keyboard.press("Enter");
  const compared = page.getByRole("region", { name: "Compared with another trace" });
  await compared.getByRole("heading", { name: /longer than the other, most of it in SELECT price_rule/ }).waitFor();
  await compared.getByRole("button", { name: "Close comparison" }).click();
  await page.getByRole("button", { name: "Flame graph" }).click();
  const picture = page.getByRole("img", { name: /^Flame graph of [1-9]/ });
  const { width, height } = await picture.boundingBox();
  await picture.click({ position: { x: width / 3, y: height - 8 } });
  await page.getByRole("button", { name: "Show in waterfall" }).click();
  await page.locator('[role=row][aria-selected="true"]', { hasText: "SELECT price_rule" }).waitFor();
  await page.getByRole("button", { name: "Table", exact: true }).click();
  await page.getByRole("region", { name: "Operations" }).getByRole("button", { name: "payment fraud check" }).click();
  await page.locator('[role=row][aria-selected="true"]', { hasText: "fraud check" }).waitFor();
});

test("an exported trace is taken by a receiver again", async () => {
  const [slow] = await twoTraces();
  await open(`/ui/trace/${slow}`);
  const saving = page.waitForEvent("download");
  await page.getByRole("button", { name: "Export" }).click();
  const body = await readFile(await (await saving).path(), "utf8");
  assert.match(body, new RegExp(`"traceId":"${slow}"`));
  const headers = { "content-type": "application/json" };
  assert.equal((await fetch(`${receiver}/v1/traces`, { method: "POST", headers, body })).status, 200);
});

test("a trace is kept, is so after a reload, and is let go; a key without the right is told so", async () => {
  const kept = async () => (await (await fetch(`${server}/api/kept`)).json()).traces;
  const keep = () => page.getByRole("button", { name: "Keep", exact: true });
  await open(`/ui/trace/${ids.hostile}`);
  await keep().click();
  await page.getByRole("button", { name: "Kept until" }).waitFor();
  const [{ trace_id, until }] = await kept();
  assert.equal(trace_id, ids.hostile);
  await page.reload();
  await page.getByRole("button", { name: `Kept until ${until.slice(0, 10)}` }).click();
  await keep().waitFor();
  assert.deepEqual(await kept(), []);
  await page.route("**/keep", (route) =>
    route.fulfill({ status: 403, body: "the key 'ann' lacks the permission 'write'" }),
  );
  await keep().click();
  await page.getByRole("alert").getByText("lacks the permission 'write'").waitFor();
  noise = noise.filter((line) => !line.includes("status of 403"));
});

test("a warning about the page's own statements is shown", async () => {
  await open("/ui/sql");
  await page.route("**/api/sql", async (route) => {
    const response = await route.fetch();
    await route.fulfill({ response, headers: { ...response.headers(), "X-Skein-Warning": "totals are too low" } });
  });
  await page.getByRole("link", { name: "Services", exact: true }).click();
  await page.getByRole("status").getByText("totals are too low").waitFor();
  await settled();
});

test("why requests fail: the errors beside the others", async () => {
  const query = encodeURIComponent('{ resource.service.name = "recommendations" }');
  await open(`/ui/search?q=${query}`);
  await page.getByRole("button", { name: "Select errors" }).click();
  await page.waitForURL(/sel=.*error/);
  await page.getByRole("region", { name: "Symptoms" }).getByText("i/o timeout").first().waitFor();
  await page.locator("tbody").getByText("i/o timeout").first().waitFor();
});

test("columns move, and stay where they are", async () => {
  const query = encodeURIComponent('{ resource.service.name = "checkout" && span.cart.lines > 3 }');
  await open(`/ui/search?q=${query}&cols=span.customer.tier`);
  const heading = (name) => page.getByRole("columnheader", { name: new RegExp(`^${name}`) });
  await haveColumns(["Start", "Duration", "Service", "Name", "Status", "cart.lines", "customer.tier", "Trace"]);
  await page.locator("tbody .cover").first().waitFor();
  await heading("customer.tier").getByRole("button").first().focus();
  await leaves(() => page.keyboard.press("Shift+ArrowLeft"));
  await haveColumns(["Start", "Duration", "Service", "Name", "Status", "customer.tier", "cart.lines", "Trace"]);
  await leaves(() => heading("cart.lines").dragTo(heading("Start")));
  const names = ["cart.lines", "Start", "Duration", "Service", "Name", "Status", "customer.tier", "Trace"];
  await haveColumns(names);
  await page.reload();
  await haveColumns(names);
  await leaves(() => heading("cart.lines").getByRole("button").first().click());
  await page.getByText("by span.cart.lines").waitFor();
});

test("a copied link has its times; with Shift the last hour stays the last hour; a search becomes a rule", async () => {
  await open("/ui/search", { permissions: ["clipboard-read", "clipboard-write"] });
  const copied = (text) =>
    page.waitForFunction(async (text) => new RegExp(text).test(await navigator.clipboard.readText()), text);
  const link = page.getByRole("button", { name: "link", exact: true });
  await link.click();
  await copied("/ui/search\\?from=\\d+&to=\\d+$");
  await link.click({ modifiers: ["Shift"] });
  await copied("/ui/search$");
  await page.getByRole("button", { name: "rule", exact: true }).click();
  await copied("^groups:[^]*expr: '{ }'");
});

test("a key that ends while the page is open: the way to log in again", async () => {
  await open("/ui/");
  await page.locator(".change").first().waitFor();
  const headers = { "WWW-Authenticate": 'Bearer realm="skein"' };
  await page.route("**/api/**", (route) => route.fulfill({ status: 401, headers, body: "the key is not known\n" }));
  await page.getByRole("link", { name: "Search", exact: true }).click();
  const again = page.getByRole("button", { name: "Log in again" });
  await again.waitFor();
  await page.unroute("**/api/**");
  await again.click();
  await page.locator("tbody .cover").first().waitFor();
  assert.equal(await again.count(), 0);
});

test("what the first page loads is within its budget", async () => {
  const sizes = [];
  // A new profile has nothing in its cache.
  await open("/ready", {});
  page.on("response", (response) => {
    if (!response.url().includes("/api/")) sizes.push(response.request().sizes());
  });
  await page.goto(`${server}/ui/`);
  await page.locator(".change").first().waitFor();
  assert.ok(sizes.length > 0 && sizes.length <= 5, `${sizes.length} requests`);
  const bytes = (await Promise.all(sizes)).reduce((sum, { responseBodySize }) => sum + responseBodySize, 0);
  assert.ok(bytes > 20_000 && bytes <= 65_000, `${bytes} bytes`);
});

const rules = await readFile(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

/** Other colours change only what these rules check. They take most of the checker's time. */
const OF_COLOURS = ["color-contrast", "link-in-text-block"];
const TAGS = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"];
/** Each page is loaded once, and checked in all of these looks. */
const LOOKS = [
  ["light", 1440, { runOnly: TAGS }],
  ["dark", 1440, { runOnly: OF_COLOURS }],
  ["light", 390, { runOnly: TAGS, rules: { "color-contrast": { enabled: false } } }],
];

test("all pages are accessible in light and dark colours, and on a phone", async () => {
  const sel = [since, now, 900_000_000, 9_000_000_000].join();
  const search = `/ui/search?q=${encodeURIComponent('{ name = "POST /checkout" }')}&sel=${sel}`;
  const [slow, quick] = await twoTraces();
  const found = [];
  // The checker is put into the page past its policy.
  await open("/ui/live", { bypassCSP: true, reducedMotion: "reduce" });
  for (const [path, sign] of [
    ["/ui/", ".change"],
    [search, ".difference"],
    ["/ui/search?as=series", ".timeplot"],
    ["/ui/search?as=flame", ".flame-picture"],
    [`/ui/trace/${ids.hostile}`, ".det table"],
    [`/ui/trace/${slow}?view=flame`, ".flame-picture"],
    [`/ui/trace/${slow}?view=table`, "tbody tr"],
    [`/ui/trace/${slow}?view=services`, ".graph"],
    [`/ui/trace/${slow}?vs=${quick}`, "tbody tr"],
    ["/ui/metrics", ".timeplot"],
    ["/ui/services", ".graph"],
    [`/ui/service?name=billing&${AROUND_BILLING}`, ".timeplot"],
    ["/ui/live", ".live-charts"],
    ["/ui/sql", ".sheet-row"],
    ["/ui/usage?drop=pricing", ".drop-rule [role=status] b"],
    ["/ui/engine", ".gauges"],
    ["/ui/engine?tab=attributes", "tbody tr"],
    ["/ui/engine?tab=queries", "tbody tr"],
  ]) {
    await page.setViewportSize({ width: LOOKS[0][1], height: 900 });
    await page.goto(server + path);
    await page.locator(sign).first().waitFor();
    await page.evaluate(rules);
    for (const [colorScheme, width, options] of LOOKS) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize({ width, height: 900 });
      await settled();
      const check = async (options) =>
        (await globalThis.axe.run({ ...options, resultTypes: ["violations"] })).violations;
      const where = `${path} (${colorScheme}, ${width} px)`;
      for (const { id, nodes } of await page.evaluate(check, options)) {
        // A link with this class covers its whole row. The checker measures only its text.
        const wrong = nodes.filter(({ html }) => id !== "target-size" || !html.startsWith('<a class="cover"'));
        found.push(...wrong.map(({ html }) => `${where} ${id}: ${html.slice(0, 200)}`));
      }
      const over = await page.evaluate(
        () => document.documentElement.scrollWidth - document.documentElement.clientWidth,
      );
      if (over > 0) found.push(`${where} is ${over} pixels too wide`);
      const hidesFigures = (cell) => cell.closest(".scroll").scrollWidth > cell.closest(".scroll").clientWidth;
      for (const cell of await page.locator("tbody tr:first-child td.fluid").all()) {
        if (width === 390 && (await cell.evaluate(hidesFigures))) found.push(`${where} has figures out of sight`);
      }
    }
  }
  assert.deepEqual(found, []);
});
