// Several readers share a browser, whose back/forward cache is on. None of them sees anything of another one.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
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

const READERS = { ann: ["shop"], bob: ["bank"], both: ["shop", "bank"], viewer: ["shop", "empty"] };
const keyOf = (name) => `key-of-${name}-for-this-test`;
const keys = Object.entries(READERS).map(([name, tenants]) => {
  const sha256 = createHash("sha256").update(keyOf(name)).digest("hex");
  return { name, sha256, tenants, rights: name === "viewer" ? ["read"] : ["read", "write"] };
});
const directory = await mkdtemp(join(tmpdir(), "skein-keys-"));
await writeFile(join(directory, "keys.yaml"), JSON.stringify(keys));
const server = await startServer({ multitenancy_enabled: true, access: { key_file: join(directory, "keys.yaml") } });
const proxy = await startProxy(server.url);
const roll = dice(21);

let browser;
let profile;
let page;

function arrive(tenant, name) {
  const span = { parent: -1, service: tenant, name, kind: 2, start: 0, end: 5, attributes: { [`of.${tenant}`]: "x" } };
  const headers = { authorization: `Bearer ${keyOf("both")}`, "x-scope-orgid": tenant };
  return send(server.receiver, [otlp(roll, [{ start: Date.now() - 1000, spans: [span] }])], headers);
}

async function logIn(name, path, tab = page) {
  await tab.goto(`${proxy.url}/login?to=${encodeURIComponent(path)}`);
  await tab.getByLabel("This server needs a key").fill(keyOf(name));
  await tab.getByRole("button", { name: "Log in" }).click();
  await tab.locator(".account summary").waitFor();
}

/** Searches for a customer, and saves that view. */
async function leaveTraces() {
  await page.getByRole("textbox", { name: "TraceQL" }).fill('{ name != "Mrs Miller" }');
  await page.keyboard.press("Enter");
  await page.waitForURL(/Miller/);
  await page.locator("summary", { hasText: "Views" }).click();
  await page.getByRole("textbox", { name: "View name" }).fill("Miller");
  await page.keyboard.press("Enter");
  await page.getByRole("link", { name: "Miller", exact: true }).waitFor();
}

const stored = () => page.evaluate(() => JSON.stringify([{ ...localStorage }, { ...sessionStorage }]));

before(async () => {
  await arrive("shop", "shop secret");
  await arrive("bank", "bank secret");
  const ignoreDefaultArgs = ["--disable-back-forward-cache"];
  browser = await chromium.launch({ executablePath: program, args: QUIET, ignoreDefaultArgs });
});

beforeEach(async () => {
  profile = await browser.newContext({ viewport: { width: 1280, height: 720 } });
  profile.setDefaultTimeout(PATIENCE);
  page = await profile.newPage();
});

afterEach(() => profile.close());

after(async () => {
  await browser?.close();
  proxy.stop();
  await server.stop();
  await rm(directory, { recursive: true });
});

test("after a logout, Back shows the login form", async () => {
  await logIn("ann", "/ui/search");
  await page.getByRole("link", { name: "shop secret" }).waitFor();
  await page.goto(`${proxy.url}/logout`);
  const form = page.waitForURL(/login\?to=/);
  await page.evaluate(() => history.back());
  await form;
  assert.doesNotMatch(await page.content(), /shop secret/);
});

test("the header names the reader, and logging out leaves nothing in any tab", async () => {
  await logIn("ann", "/ui/search");
  await leaveTraces();
  assert.match(await stored(), /Miller/);
  const other = await profile.newPage();
  await other.goto(`${proxy.url}/ui/search`);
  await other.getByRole("link", { name: "shop secret" }).waitFor();
  await page.locator("summary", { hasText: "ann" }).click();
  await page.getByRole("button", { name: "Log out" }).click();
  await page.getByLabel("This server needs a key").waitFor();
  assert.equal(await stored(), "[{},{}]");
  await other.getByRole("heading", { name: "Your login has ended" }).waitFor();
  assert.doesNotMatch(await other.content(), /shop secret/);
});

test("the next reader finds neither queries nor views of one who did not log out", async () => {
  await logIn("ann", "/ui/search");
  await leaveTraces();
  await logIn("bob", "/ui/search");
  await page.getByRole("link", { name: "bank secret" }).waitFor();
  assert.doesNotMatch(await stored(), /Miller/);
  // Past the login form lies the first reader's search.
  const home = page.waitForURL(`${proxy.url}/ui/`);
  await page.evaluate(() => history.go(-2));
  await home;
  await page.locator("summary", { hasText: "bob" }).waitFor();
  assert.doesNotMatch(await page.content(), /Miller|shop secret/);
});

test("Live ends with the login, and shows no span that arrives afterwards", async () => {
  await logIn("ann", "/ui/live");
  await page.getByText("Following").waitFor();
  const shown = [];
  await page.exposeFunction("report", (text) => shown.push(text));
  await page.evaluate(() => {
    const observer = new MutationObserver(() => globalThis.report(document.body.textContent));
    observer.observe(document.body, { subtree: true, childList: true, characterData: true });
  });
  await profile.request.get(`${proxy.url}/logout`);
  await arrive("shop", "too late");
  await page.getByRole("heading", { name: "Your login has ended" }).waitFor();
  assert.doesNotMatch(shown.join(), /too late/);
});

test("each tenant has its own history, views and suggestions", async () => {
  await logIn("both", "/ui/search?tenant=shop");
  await leaveTraces();
  const columns = async () => {
    await page.getByRole("button", { name: "+ Column" }).click();
    const options = page.locator("#columns option[value^='span.of']");
    await options.first().waitFor({ state: "attached" });
    return options.evaluateAll((all) => all.map(({ value }) => value));
  };
  assert.deepEqual(await columns(), ["span.of.shop"]);
  await page.getByLabel("Tenant").fill("bank");
  await page.keyboard.press("Enter");
  await page.getByRole("link", { name: "bank secret" }).waitFor();
  assert.deepEqual(await columns(), ["span.of.bank"]);
  await page.locator("summary", { hasText: "History" }).click();
  await page.getByText("No recent queries.").waitFor();
  await page.locator("summary", { hasText: "Views" }).click();
  await page.getByRole("textbox", { name: "View name" }).waitFor();
  assert.equal(await page.getByRole("link", { name: "Miller", exact: true }).count(), 0);
});

test("a reader of one tenant has the engine's pages for it, and a whole header at 1280 px", async () => {
  await logIn("both", "/ui/engine?from=1700000000000&to=1700090000000");
  await page.getByText(/no block has been flushed|blocks? ha/).waitFor();
  assert.equal(await page.getByRole("button", { name: "Overview" }).count(), 0);
  const isCut = (all) => all.filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.textContent);
  assert.deepEqual(await page.locator(".top, .range-times").evaluateAll(isCut), []);
});

test("an empty tenant is named, with the headers that senders need and a link to the other tenant", async () => {
  await logIn("viewer", "/ui/");
  await page.getByText("No spans have been received for the tenant empty yet.").waitFor();
  await page.getByText("authorization=Bearer%20KEY,x-scope-orgid=empty").waitFor();
  await page.getByText("-H 'authorization: Bearer KEY' -H 'x-scope-orgid: empty'").waitFor();
  await page.getByRole("link", { name: "shop", exact: true }).click();
  await page.getByRole("region", { name: "All services" }).waitFor();
});

test("only a reader who may keep a trace is offered that", async () => {
  for (const [name, buttons] of Object.entries({ ann: 1, viewer: 0 })) {
    await logIn(name, "/ui/search?tenant=shop");
    const asked = page.waitForResponse(/\/keep$/);
    await page.getByRole("link", { name: "shop secret" }).click();
    await asked;
    assert.equal(await page.getByRole("button", { name: "Keep", exact: true }).count(), buttons);
  }
});

test("a service page that is left open shows new spans", async () => {
  await page.clock.install();
  await logIn("bob", "/ui/service?name=bank");
  const table = page.getByRole("region", { name: "Breakdown, table" });
  await table.getByText("bank secret").waitFor();
  await page.getByRole("heading", { name: "No incidents" }).waitFor();
  await arrive("bank", "new operation");
  const incidents = page.waitForRequest(/api\/changes/);
  await page.clock.fastForward(30_000);
  await incidents;
  await table.getByText("new operation").waitFor();
});
