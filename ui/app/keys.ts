// One set of keys for all pages. Single keys do nothing while one types, and can be switched off.

import { useLayoutEffect, useRef } from "preact/hooks";
import { remember, remembered } from "./memory.ts";

/** Keys by the name that the browser gives them, with what they do. */
export type Keys = Record<string, () => void>;

/** The links and buttons that stand for the rows of all tables on the page. */
function rows(): HTMLElement[] {
  return [...document.querySelectorAll<HTMLElement>("main .cover")];
}

/** Moves the focus from row to row. Then `Enter` opens the row, as it does for every link. */
function step(by: number) {
  const all = rows();
  const at = all.findIndex((row) => row.closest("tr")?.contains(document.activeElement));
  all[at < 0 ? 0 : Math.max(0, Math.min(all.length - 1, at + by))]?.focus();
}

/** The keys of tables. A view with rows of another kind has its own. */
const TABLES: Keys = { j: () => step(1), k: () => step(-1) };

const active: Keys[] = [TABLES];

export function areKeysOn(): boolean {
  return remembered("keys") !== "off";
}

export function switchKeys(on: boolean) {
  remember("keys", on ? "" : "off");
}

function isTyping(target: EventTarget | null): boolean {
  return (
    target instanceof HTMLElement && (target.isContentEditable || /^(INPUT|TEXTAREA|SELECT)$/.test(target.tagName))
  );
}

addEventListener("keydown", (event) => {
  if (event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey || isTyping(event.target)) return;
  if (!areKeysOn() && event.key.length === 1) return;
  // A button or link that has the focus does what it does.
  if (event.key === "Enter" && (event.target as Element).closest?.("button, a")) return;
  // Arrows scroll the page until a row has the focus.
  if (/^Arrow(Up|Down)$/.test(event.key) && (event.target as Element).closest?.("tr")?.querySelector(".cover")) {
    event.preventDefault();
    step(event.key === "ArrowDown" ? 1 : -1);
    return;
  }
  for (let at = active.length - 1; at >= 0; at--) {
    const action = active[at][event.key];
    if (action) {
      event.preventDefault();
      action();
      return;
    }
  }
});

/** Keys of a part of the page, while it is shown. If two parts use a key, the newest part gets it. */
export function useKeys(keys: Keys) {
  const latest = useRef(keys);
  latest.current = keys;
  useLayoutEffect(() => {
    const own: Keys = new Proxy({}, { get: (_, key) => latest.current[String(key)] });
    active.push(own);
    return () => {
      active.splice(active.indexOf(own), 1);
    };
  }, []);
}
