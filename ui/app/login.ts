// Who is logged in, and the end of that login. The cookie is shared by all tabs and hidden from scripts, so only the
// server can tell whether it is still the one with which this page was opened.

import { isLoginRefused, request } from "./ask/request.ts";
import { keepOnlyFor } from "./memory.ts";

/** The answer of `/api/identity`. On a server without authentication, `name` and `id` are null. */
export interface Identity {
  name: string | null;
  id: string | null;
  /** `*` stands for all. */
  tenants: string[];
  rights: string[];
}

/** Sent to the window when the login has ended. The page then shows nothing but the way to log in again. */
export const LOGIN_ENDED = "login-ended";

const CHECK_MS = 15_000;

/** Undefined if the server has not told it. */
export let identity: Identity | undefined;
export let hasEnded = false;
/** Each tab announces the id of its login when it opens, and an empty text when it logs out. */
let tabs: BroadcastChannel | undefined;

/** The tenants of the login, or none if it may read any. */
export function namedTenants(): string[] {
  return identity?.tenants.some((name) => name.includes("*")) ? [] : (identity?.tenants ?? []);
}

export function endLogin() {
  hasEnded = true;
  dispatchEvent(new Event(LOGIN_ENDED));
}

/** Asks who is logged in, and ends the page if that has changed. Returns false if the server did not confirm the login. */
async function check(): Promise<boolean> {
  const answer = await request("/api/identity", { cache: "no-store" }, "").catch(() => undefined);
  if (answer && isLoginRefused(answer)) endLogin();
  const found: Identity | undefined = answer?.ok ? await answer.json().catch(() => undefined) : undefined;
  if (!found) return false;
  if (!identity) {
    identity = found;
    keepOnlyFor(found.id);
    if (found.id) tabs?.postMessage(found.id);
  } else if (found.id !== identity.id) {
    keepOnlyFor(found.id);
    endLogin();
  }
  return !hasEnded;
}

/** Returns true if data that has arrived until now may be shown. A stream outlives the login that opened it. */
export async function isLoginValid(): Promise<boolean> {
  return !hasEnded && (identity?.id === null || check());
}

/** Finds out who is logged in, and watches for the end of that login. */
export async function watchLogin() {
  tabs = new BroadcastChannel("skein.login");
  tabs.onmessage = ({ data }) => {
    // While this tab's own login is unknown, an announcement may be of the same one.
    if (data === identity?.id || (data && !identity)) return;
    // Only this tab can reach its session storage.
    keepOnlyFor(data || undefined);
    endLogin();
  };
  const look = () => document.hidden || isLoginValid();
  setInterval(look, CHECK_MS);
  addEventListener("focus", look);
  document.addEventListener("visibilitychange", look);
  // The back/forward cache would show this page again without asking the server.
  addEventListener("pagehide", ({ persisted }) => persisted && identity?.id !== null && endLogin());
  addEventListener("pageshow", ({ persisted }) => persisted && hasEnded && location.reload());
  await check();
}

export function logOut() {
  keepOnlyFor();
  tabs?.postMessage("");
  endLogin();
  location.assign("/logout");
}
