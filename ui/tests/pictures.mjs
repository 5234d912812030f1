// Takes the pictures of the README and the manual anew: `SKEIN=PROGRAM npm run pictures`.

import { chromium } from "playwright-core";
import { startDemo, startServer } from "./server.mjs";
import { dice, hour, send } from "./shop.mjs";

const FOLDER = new URL("../../docs/images/", import.meta.url).pathname;
/** The demo's slowest search for tickets. */
const SLOW_TRACE = "b916bfbcd1939483f11a960f2773776b";

async function take(page, name, sign) {
  await page.locator(sign).first().waitFor({ timeout: 180_000 });
  await page.waitForLoadState("networkidle");
  await page.screenshot({ path: `${FOLDER}${name}.png` });
}

async function shop(browser, { url, receiver }) {
  const now = Date.now();
  await send(receiver, hour(dice(7), now, now - 25 * 60_000, { checkouts: 0.3, pages: 2 }));
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 }, deviceScaleFactor: 4 / 3 });
  page.setDefaultTimeout(180_000);
  await page.goto(url);
  await take(page, "home", ".change");
  const sel = [now - 25 * 60_000, now, 900_000_000, 9_000_000_000].join();
  const q = '{ resource.service.name = "checkout" && name = "POST /checkout" }';
  await page.goto(`${url}/ui/search?${new URLSearchParams({ q, sel })}`);
  await page.locator("tbody").getByRole("button", { name: "v2" }).first().waitFor();
  await take(page, "search", ".difference");
  await page.locator("tbody .cover").first().click();
  await take(page, "trace", ".usual");
}

async function demo(browser, { url }) {
  const page = await browser.newPage({ viewport: { width: 1280, height: 760 } });
  await page.goto(`${url}/ui/trace/${SLOW_TRACE}`);
  await take(page, "demo-trace", "text=Median trace");
  await page.goto(`${url}/ui/services`);
  await take(page, "demo-services", "text=highlighted nodes");
  await page.goto(url);
  await page.getByText("3 alerts firing now").waitFor({ timeout: 180_000 });
  await take(page, "demo-home", ".change");
  await page.setViewportSize({ width: 1280, height: 1000 });
  await page.goto(`${url}/ui/service?name=ts-travel-service`);
  await take(page, "demo-service", ".change");
}

for (const [start, visit] of [
  [startServer, shop],
  [startDemo, demo],
]) {
  const server = await start();
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });
  try {
    await visit(browser, server);
  } finally {
    await browser.close();
    await server.stop();
  }
}
