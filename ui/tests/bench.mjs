// Measures the page as a reader feels it, and prints a table with what it may take at most.
//
//     npm run bench                     # starts target/release/skein on a folder of its own
//     SPANS=200000 npm run bench search trace
//
// A simulated shop and large traces are sent first. Times are medians of ten, in milliseconds, and end with
// the frame that shows what is waited for. Words choose among `home`, `search`, `trace` and `large`.

import { readFileSync } from "node:fs";
import { cpus, loadavg } from "node:os";
import { chromium } from "playwright-core";
import { startServer } from "./server.mjs";
import { dice, hour, nightlyRun, send } from "./shop.mjs";
import { openUnwatched, SETTLE_MS } from "./unwatched.mjs";

const ROUNDS = Number(process.env.ROUNDS ?? 10);
const SPANS = Number(process.env.SPANS ?? 2_000_000);
/** Spans in a second of the shop for each checkout in it, with the pages that belong to it. */
const SPANS_OF_CHECKOUT = 80;
/** The longest time that a page may take. A busy machine shall give bad figures, not none. */
const PATIENCE_MS = 180_000;
/** The time between two keys of a reader. */
const KEY_PAUSE_MS = 200;
const VIEWPORT = { width: 1440, height: 900 };
const ARGS = ["--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update"];
const PARTS = process.argv.slice(2);
const isWanted = (part) => PARTS.length === 0 || PARTS.includes(part);

const roll = dice(Date.now());
const now = Date.now();
const { url: server, receiver, stop } = await startServer();
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args: ARGS });

const median = (values) => [...values].sort((a, b) => a - b)[values.length >> 1];

/** Prints a line of the table. Without a bound a figure is only told. */
function tell(what, value, most, unit = "ms") {
  const bound = most === undefined ? "" : `${most} ${unit}`;
  const verdict = most === undefined || value <= most ? "" : "over";
  console.log(`| ${what} | ${Math.round(value * 10) / 10} ${unit} | ${bound} | ${verdict} |`);
}

/** The median time in which the server answers a statement as it answers the page. */
async function timeOf(statement) {
  const headers = { accept: "application/vnd.apache.arrow.stream", "x-skein-compression": "none" };
  const found = [];
  for (let round = 0; round < ROUNDS; round++) {
    const began = performance.now();
    const answer = await fetch(`${server}/api/sql`, { method: "POST", headers, body: statement });
    if (!answer.ok) throw new Error(await answer.text());
    await answer.arrayBuffer();
    found.push(performance.now() - began);
  }
  return median(found);
}

/**
 * Runs in the page: defines `whenThere(sign)`, which returns the time of the first frame that has an element with this
 * sign. It waits for changes of the page. Looking in every frame would take processor time from the page.
 */
function defineWhenThere() {
  globalThis.whenThere = (sign) =>
    new Promise((found) => {
      const observer = new MutationObserver(() => {
        if (!document.querySelector(sign)) return;
        observer.disconnect();
        requestAnimationFrame(() => found(performance.now()));
      });
      observer.observe(document, { subtree: true, childList: true, attributes: true });
    });
}

/** Runs in the page: returns when an element with each sign is there first, or nothing if that takes too long. */
function watch(signs, patienceMs) {
  const times = Object.entries(signs).map(async ([name, sign]) => [name, await globalThis.whenThere(sign)]);
  return Promise.race([Promise.all(times).then(Object.fromEntries), new Promise((end) => setTimeout(end, patienceMs))]);
}

/** Runs in the page: measures from the next key or click until an element with the sign is there. */
function clock(sign) {
  globalThis.took = new Promise((found) => {
    const kinds = ["keydown", "click"];
    const start = async (event) => {
      for (const kind of kinds) removeEventListener(kind, start, true);
      found((await globalThis.whenThere(sign)) - event.timeStamp);
    };
    for (const kind of kinds) addEventListener(kind, start, true);
  });
}

async function newPage() {
  const page = await browser.newPage({ viewport: VIEWPORT });
  page.setDefaultTimeout(PATIENCE_MS);
  await page.addInitScript(defineWhenThere);
  await page.waitForTimeout(SETTLE_MS);
  return page;
}

/** Medians of when the signs are there after a page was opened by a browser that has none of its files. */
async function opened(path, signs) {
  const script = `(${defineWhenThere})(); globalThis.result = (${watch})(${JSON.stringify(signs)}, ${PATIENCE_MS});`;
  const found = [];
  for (let round = 0; round < ROUNDS; round++) {
    const seen = await openUnwatched(browser, server + path, VIEWPORT, script);
    if (!seen) throw new Error(`${path} does not show all of ${Object.values(signs).join(", ")}`);
    found.push(seen);
  }
  return Object.fromEntries(Object.keys(signs).map((name) => [name, median(found.map((seen) => seen[name]))]));
}

/** The median time from a key or a click, which `act` does, until the sign is there. */
async function until(page, sign, prepare, act) {
  const found = [];
  for (let round = 0; round < ROUNDS; round++) {
    await prepare(round);
    await page.evaluate(clock, sign);
    await page.waitForTimeout(KEY_PAUSE_MS);
    await act();
    found.push(await page.evaluate(() => globalThis.took));
  }
  return median(found);
}

/** Resident memory of the largest process that shows pages, in MB. */
async function memory() {
  const session = await browser.newBrowserCDPSession();
  const { processInfo } = await session.send("SystemInfo.getProcessInfo");
  const sizes = processInfo
    .filter(({ type }) => type === "renderer")
    .map(({ id }) => Number(/VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${id}/status`, "utf8"))?.[1] ?? 0) / 1000);
  return Math.max(...sizes);
}

async function measureHome() {
  const page = await newPage();
  const sizes = [];
  page.on("response", (response) => {
    if (!response.url().includes("/api/")) sizes.push(response.request().sizes());
  });
  await page.goto(`${server}/ui/`, { waitUntil: "networkidle" });
  const bytes = (await Promise.all(sizes)).reduce((sum, { responseBodySize }) => sum + responseBodySize, 0);
  tell("first page: HTML, style, scripts, gzip", bytes / 1000, 65, "kB");
  tell("its requests", sizes.length, 4, "");
  await page.close();
  const signs = {
    paint: ".top",
    services: ".services tbody tr",
    changes: ".changes h1",
    traces: ".side li",
    path: ".path-share i:not([style*=' 0%'])",
  };
  const { paint, ...rest } = await opened("/ui/", signs);
  tell("first paint", paint, 150);
  tell("home complete", Math.max(...Object.values(rest)), 600);
}

async function measureSearch() {
  const page = await newPage();
  await page.goto(`${server}/ui/search`);
  await page.locator("tbody tr").first().waitFor();
  const field = page.getByRole("textbox", { name: "TraceQL" });
  // Another query each time, so that nothing is known from before.
  const queryOf = (round) => `{ name = "Pricing/Quote" && duration > ${900 + round}ms }`;
  const type = async (round) => {
    // A reader looks at one result before asking for the next.
    await page.locator(".search:not(.waiting)").waitFor();
    await field.fill(queryOf(round));
    // The rows of this query are new elements.
    await page.evaluate(() => {
      for (const row of document.querySelectorAll("tbody tr")) row.dataset.old = "";
    });
  };
  const enter = () => page.keyboard.press("Enter");
  const sent = page.waitForRequest((request) => request.postData()?.includes("Pricing/Quote"));
  const first = await until(page, "tbody tr:not([data-old])", type, enter);
  // The same question without the page. The goal is 80 ms for a search that takes 20 ms.
  const search = Math.round(await timeOf((await sent).postData()));
  tell(`Enter to first row, where the search takes ${search} ms`, first, 60 + search);
  await page.goto(`${server}/ui/search?q=${encodeURIComponent('{ name = "POST /checkout" }')}`);
  const slowest = page.getByRole("button", { name: /^Select the slowest/ });
  const clear = async (round) => {
    if (round > 0) await page.getByRole("button", { name: "Clear" }).click();
    await page.locator(".difference").first().waitFor({ state: "detached" });
  };
  tell("Enter to comparison of a selection", await until(page, ".difference", clear, () => slowest.click()), 800);
  const suggestions = page.locator(".suggestions");
  const empty = async () => {
    await field.fill("");
    await suggestions.waitFor({ state: "detached" });
    await field.fill("{");
  };
  tell("completion after a key", await until(page, ".suggestions", empty, () => page.keyboard.type(" ")), 60);
  await page.close();
}

async function measureTrace(count, most) {
  const traceId = roll.hex(32);
  await send(receiver, nightlyRun(roll, { start: now - 3 * 3_600_000, traceId, count }));
  const signs = { rows: ".row:not([hidden])", all: ".legend", headline: ".why h2" };
  const seen = await opened(`/ui/trace/${traceId}`, signs);
  const name = `trace of ${count.toLocaleString("en-US")} spans`;
  if (most.headline) tell(`${name}: link to headline`, seen.headline, most.headline);
  if (most.rows) tell(`${name}: first rows`, seen.rows, most.rows);
  if (most.all) tell(`${name}: all usable`, Math.max(seen.all, seen.headline), most.all);
  return traceId;
}

/** Runs in the page: scrolls, and returns how long each frame took, and how long the page's script ran in it. */
async function scroll() {
  const element = document.querySelector(".rows");
  const [frames, scripts] = [[], []];
  const nextFrame = requestAnimationFrame;
  globalThis.requestAnimationFrame = (draw) =>
    nextFrame((time) => {
      const began = performance.now();
      draw(time);
      scripts.push(performance.now() - began);
    });
  let last = performance.now();
  for (let frame = 0; frame < 240; frame++) {
    // At the end, start from the top again. A frame that does not scroll has nothing to do.
    const next = element.scrollTop + (frame % 10 === 9 ? 20_000 : 130);
    element.scrollTop = next % (element.scrollHeight - element.clientHeight);
    await new Promise(nextFrame);
    frames.push(performance.now() - last);
    last = performance.now();
  }
  globalThis.requestAnimationFrame = nextFrame;
  if (scripts.length < frames.length / 2) throw new Error("the page did not draw while it was scrolled");
  return { frames, scripts };
}

/** Runs in the page: folds alike spans and shows them again, and returns how long each took. */
async function fold() {
  const times = [];
  for (let round = 0; round < 10; round++) {
    const began = performance.now();
    dispatchEvent(new KeyboardEvent("keydown", { key: "x" }));
    await new Promise(requestAnimationFrame);
    times.push(performance.now() - began);
  }
  return times;
}

/** Scrolling and folding in a large trace. */
async function measureUse(id) {
  const page = await newPage();
  const session = await page.context().newCDPSession(page);
  const blank = await memory();
  await page.goto(`${server}/ui/trace/${id}`);
  await page.locator(".legend").waitFor();
  await session.send("HeapProfiler.collectGarbage");
  tell("its memory in the tab", (await memory()) - blank, 250, "MB");
  await page.keyboard.press("x");
  const { frames, scripts } = await page.evaluate(scroll);
  tell("scrolling it: script a frame", median(scripts), 2);
  tell("frames over 50 ms", frames.filter((ms) => ms > 50).length, 0, "");
  tell("elements on the page", await page.locator("*").count(), 1500, "");
  tell("folding or unfolding all of it", median(await page.evaluate(fold)), 50);
  await page.close();
}

try {
  const load = loadavg()[0].toFixed(1);
  console.log(`${cpus().length} × ${cpus()[0].model}, load ${load}, ${SPANS.toLocaleString("en-US")} spans\n`);
  console.log("| | measured | at most | |\n|---|--:|--:|---|");
  if (isWanted("home") || isWanted("search")) {
    const checkouts = Math.max(0.3, SPANS / 3600 / SPANS_OF_CHECKOUT);
    await send(receiver, hour(roll, now, now - 25 * 60_000, { checkouts, pages: 10 * checkouts }));
    if (isWanted("home")) await measureHome();
    if (isWanted("search")) await measureSearch();
  }
  if (isWanted("trace")) {
    await measureTrace(300, { headline: 200 });
    await measureTrace(100_000, { rows: 250, all: 600 });
  }
  if (isWanted("large")) await measureUse(await measureTrace(1_000_000, { rows: 400, all: 3000 }));
  console.log(`\nload ${loadavg()[0].toFixed(1)}`);
} finally {
  await browser.close();
  await stop();
}
