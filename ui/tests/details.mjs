// People with a real server: they follow a message through a queue, read a conversation with a model, and go from an
// alert to its trace. These tests need rules and prices, so they start a server of their own, from `SKEIN`.

import assert from "node:assert/strict";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, afterEach, before, test } from "node:test";
import { chromium } from "playwright-core";
import { BATCH_LINKS, FIRST_CALL, ids, LAST_SPAN, LONG_NAME, MARKUP, PRICES, RULES, spans } from "./details-data.mjs";
import { startServer } from "./server.mjs";
import { send } from "./shop.mjs";

const { CHROMIUM: program = "/usr/bin/chromium" } = process.env;
/** No request of Chromium's own leaves for other hosts. */
const QUIET = ["--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update"];
/** The longest that anything may take on a busy machine. */
const PATIENCE = 60_000;

const directory = await mkdtemp(join(tmpdir(), "skein-rules-"));
await writeFile(join(directory, "trips.yaml"), JSON.stringify(RULES));
const settings = { ruler: { directory, query_offset: "1s" }, llm: { prices: PRICES } };
const { url: server, receiver, stop } = await startServer(settings);

const now = Date.now() - 120_000;
/** The calls of models are older than the last hour. */
const agentStart = now - 3 * 3_600_000;

let browser;
let page;
let noise = [];
let statements = [];

before(async () => {
  await send(receiver, [spans(now, agentStart)]);
  browser = await chromium.launch({ executablePath: program, args: QUIET });
  page = await browser.newPage({ viewport: { width: 1440, height: 900 } });
  page.setDefaultTimeout(PATIENCE);
  // The browser notes each answer that is an error, and each request that the page's policy refuses.
  page.on("console", (message) => noise.push(message.text()));
  page.on("pageerror", (error) => noise.push(String(error)));
  page.on("request", (request) => {
    if (!request.url().startsWith(server)) noise.push(`a request to ${request.url()}`);
    if (request.url().endsWith("/api/sql")) statements.push(request.postData());
  });
});

after(async () => {
  await browser?.close();
  await stop();
  await rm(directory, { recursive: true });
});

afterEach(() => {
  const told = noise;
  [noise, statements] = [[], []];
  assert.deepEqual(told, []);
});

const row = (text) => page.getByRole("row").filter({ hasText: text });
const panel = () => page.getByRole("complementary", { name: "Selected span" });

test("a message leads to its sender, and back to its receiver", async () => {
  await page.goto(`${server}/ui/trace/${ids.mail}`);
  const linked = page.getByRole("list", { name: "Linked traces" });
  await linked.getByText("Sent by orders, 37 s earlier.").getByRole("link").click();
  await linked.getByText("Received by mailer, 37 s later.").waitFor();
  await page.getByRole("row", { selected: true }).filter({ hasText: "send receipts" }).getByRole("link").click();
  await page.waitForURL(new RegExp(ids.mail));
  await panel().getByText("Sent by orders send receipts, 37 s earlier").waitFor();
  await page.goto(`${server}/ui/trace/${ids.late}`);
  await linked.getByText("Received by printer, 20 min later.").waitFor();
});

test("thousands of links, most to spans that are not stored, cost a few requests", async () => {
  await page.goto(`${server}/ui/trace/${ids.batch}`);
  await page.getByText("Sent by cart 5 times, 16 s to 20 s earlier.").waitFor();
  await page.getByText("2,995 more links").waitFor();
  await row("process events")
    .getByText(`${BATCH_LINKS.toLocaleString("en")} links`)
    .waitFor();
  const absent = panel().getByRole("listitem").filter({ hasText: "not stored" });
  await absent.first().waitFor();
  assert.ok(statements.length <= 10, statements.join("\n"));
  await absent.first().getByRole("link").click();
  await page.getByRole("heading", { name: /^No trace/ }).waitFor();
});

test("a trace opens with its root in sight, whole names, and status codes", async () => {
  await page.goto(`${server}/ui/trace/${ids.deep}`);
  await page.getByText(`Fails in ts-travel6-service ${LONG_NAME}: HTTP 503`).waitFor();
  await panel().getByText("Failed with HTTP 503").waitFor();
  await row("GET /trips").getByText("HTTP 502").waitFor();
  assert.equal(await page.locator(".rows").evaluate((rows) => rows.scrollTop), 0);
  await page.goto(`${server}/ui/trace/${ids.deep}?span=${LAST_SPAN}`);
  await page.getByRole("row", { selected: true }).getByText("HTTP 503").waitFor();
  await page.locator(".pinned").getByText("GET /trips").waitFor();
  await page.waitForFunction(() => {
    const bottom = (selector) => document.querySelector(selector).getBoundingClientRect().bottom;
    return bottom('[aria-selected="true"]') <= bottom(".rows") + 1;
  });
  const isCut = (all) => all.filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.textContent);
  assert.deepEqual(await page.locator(".row :is(.service, .label)").evaluateAll(isCut), []);
});

test("from the models to a call, whose conversation is only text", async () => {
  const answered = page.waitForResponse((answer) => answer.request().postData()?.includes("FROM llm_calls"));
  await page.goto(`${server}/ui/rules`);
  await (await answered).finished();
  await page.getByRole("article", { name: "Never" }).waitFor();
  const models = page.getByRole("navigation").getByRole("link", { name: "Models" });
  assert.equal(await models.count(), 0, "the last hour has no calls");
  await page.goto(`${server}/ui/rules?from=-6h`);
  await models.click();
  await page.getByText("3 calls: 3,007 tokens in, 53 out, cost at least 0.350, 1 call without a price").waitFor();
  await row("small-1").getByRole("link").click();
  await page.getByRole("region", { name: "Calls", exact: true }).getByRole("link").first().click();

  await row("invoke_agent").getByText("3,007 → 53").waitFor();
  await row("chat second").getByText("small-1").waitFor();
  const talk = page.getByRole("region", { name: "Conversation" });
  await talk.getByText("Result of weather").waitFor();
  await talk.getByText("It rains.").waitFor();
  assert.equal(await talk.getByText(MARKUP).count(), 0);
  await talk.getByText("Messages from earlier calls are omitted").waitFor();
  await row("chat first").click();
  await talk.getByText(MARKUP).waitFor();
  assert.equal(await page.locator("main img").count(), 0);
  await row("chat silent").click();
  await talk.getByText("This call adds no messages").waitFor();
  await page.getByRole("link", { name: "Read the whole conversation" }).click();
  await page.getByRole("region", { name: "Turn 1" }).getByText("It rains.").waitFor();
});

test("the most expensive conversation has each message once, as text", async () => {
  await page.goto(`${server}/ui/models?from=-6h`);
  await page.getByRole("region", { name: "Most expensive conversations" }).getByRole("link").first().click();
  await page.getByText("1 turn, 3 calls: 3,007 tokens in").waitFor();
  const turn = page.getByRole("region", { name: "Turn 1" });
  await turn.getByText("Result of weather").waitFor();
  assert.equal(await turn.getByText(MARKUP).count(), 1);
  assert.equal(await page.locator("main img").count(), 0);
  await turn.getByRole("link", { name: "Turn 1" }).click();
  await page.waitForURL(new RegExp(ids.agent));
});

test("an alert leads to its trace, and only safe annotations are links", async () => {
  await page.goto(`${server}/ui/rules`);
  await page.getByRole("article", { name: "Broken" }).getByText("The last evaluation failed").waitFor();
  const rule = page.getByRole("article", { name: "TripsFail" });
  await rule.getByText(MARKUP).waitFor();
  await rule.getByText(/^fired at \d+ traces?$/).waitFor();
  await rule.getByText(/^value now \d+ traces?$/).waitFor();
  await rule.getByText("javascript:").waitFor();
  assert.deepEqual(await rule.getByRole("definition").getByRole("link").allTextContents(), [
    "https://wiki.example/trips",
  ]);
  await rule.getByRole("link", { name: "Open the trace" }).click();
  await page.waitForURL(new RegExp(ids.deep));
});

test("on call: Home and the service page show firing alerts", async () => {
  await page.goto(`${server}/ui/rules`);
  await page.getByText("1 alert firing").waitFor();
  const alert = page.getByRole("region", { name: "Firing alerts" }).getByRole("link", { name: "TripsFail" });
  for (const path of ["/ui/", "/ui/service?name=gateway"]) {
    await page.goto(server + path);
    await alert.getByText(MARKUP).waitFor();
  }
  await alert.click();
  await page.getByText("1 span in 1 trace").waitFor();
});

test("links, conversations, models and rules are accessible, and fit a phone", async () => {
  const checker = await readFile(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");
  const check = () => globalThis.axe.run({ runOnly: ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"] });
  for (const [path, sign] of [
    [`/ui/trace/${ids.agent}?span=${FIRST_CALL}`, ".talk article"],
    [`/ui/trace/${ids.order}`, "a.note-link"],
    ["/ui/models?from=-6h", "tbody tr"],
    [`/ui/models?conversation=${ids.agent}`, ".turn article"],
    ["/ui/rules", ".alert"],
  ]) {
    await page.goto(server + path);
    await page.locator(sign).first().waitFor();
    await page.evaluate(checker);
    for (const [colorScheme, width] of [
      ["dark", 390],
      ["light", 1440],
    ]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize({ width, height: 900 });
      const { violations } = await page.evaluate(check);
      // A link with this class covers its whole row. The checker measures only its text.
      const found = violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html.slice(0, 200)}`));
      assert.deepEqual(
        found.filter((text) => !text.startsWith('target-size: <a class="cover"')),
        [],
        path,
      );
      assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= width, path);
    }
  }
});
