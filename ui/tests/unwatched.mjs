// Opens an address in a tab that Playwright does not control. In its own tabs, Playwright records each request with its
// body. That makes a large trace a fifth slower than it is for a reader.

/** The time that the browser gets to open an empty tab, and to end the one before it. That takes two cores a second. */
export const SETTLE_MS = 2000;

/**
 * Opens `url` in a new tab of `browser`, with a profile that has none of the page's files. `script` runs before the
 * scripts of the page. Returns the value of the promise `globalThis.result`, which `script` must set.
 */
export async function openUnwatched(browser, url, viewport, script) {
  const session = await browser.newBrowserCDPSession();
  const { browserContextId } = await session.send("Target.createBrowserContext");
  const { targetId } = await session.send("Target.createTarget", { url: "about:blank", browserContextId });
  const { sessionId } = await session.send("Target.attachToTarget", { targetId, flatten: false });
  const waiting = new Map();
  session.on("Target.receivedMessageFromTarget", ({ message }) => {
    const answer = JSON.parse(message);
    waiting.get(answer.id)?.(answer);
  });
  const send = async (method, params = {}) => {
    const id = waiting.size + 1;
    const answered = new Promise((answer) => waiting.set(id, answer));
    await session.send("Target.sendMessageToTarget", { sessionId, message: JSON.stringify({ id, method, params }) });
    const { result, error } = await answered;
    if (error) throw new Error(`${method}: ${error.message}`);
    return result;
  };
  try {
    await send("Page.enable");
    await send("Emulation.setDeviceMetricsOverride", { ...viewport, deviceScaleFactor: 1, mobile: false });
    await send("Page.addScriptToEvaluateOnNewDocument", { source: script });
    // A new profile has processes of its own. Starting them is no part of loading an address.
    await new Promise((go) => setTimeout(go, SETTLE_MS));
    await send("Page.navigate", { url });
    const { result } = await send("Runtime.evaluate", {
      expression: "result",
      awaitPromise: true,
      returnByValue: true,
    });
    return result.value;
  } finally {
    await session.send("Target.disposeBrowserContext", { browserContextId });
    await session.detach();
  }
}
