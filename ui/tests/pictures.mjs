// Takes the pictures of the README anew: `SKEIN=PROGRAM npm run pictures`.

import { chromium } from "playwright-core";
import { startServer } from "./server.mjs";
import { dice, hour, send } from "./shop.mjs";

const FOLDER = new URL("../../docs/images/", import.meta.url).pathname;
const now = Date.now();
const { url, receiver, stop } = await startServer();
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });
try {
  await send(receiver, hour(dice(7), now, now - 25 * 60_000, { checkouts: 0.3, pages: 2 }));
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 }, deviceScaleFactor: 4 / 3 });
  page.setDefaultTimeout(180_000);
  const take = async (name, sign) => {
    await page.locator(sign).first().waitFor();
    await page.waitForLoadState("networkidle");
    await page.screenshot({ path: `${FOLDER}${name}.png` });
  };
  await page.goto(url);
  await take("home", ".change");
  const sel = [now - 25 * 60_000, now, 900_000_000, 9_000_000_000].join();
  const q = '{ resource.service.name = "checkout" && name = "POST /checkout" }';
  await page.goto(`${url}/ui/search?${new URLSearchParams({ q, sel })}`);
  await page.locator("tbody").getByRole("button", { name: "v2" }).first().waitFor();
  await take("search", ".difference");
  await page.locator("tbody .cover").first().click();
  await take("trace", ".usual");
} finally {
  await browser.close();
  await stop();
}
