// Where the reader is, and how to go elsewhere.

import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import { identity } from "./login.ts";
import { type Range, range } from "./time.ts";
import { change, originAfter, type Place, parse, print } from "./url.ts";

/** What each step of the browser's history keeps besides its address. */
interface Entry {
  /** The id of the login that made the step. */
  owner?: string | null;
  /** See {@link cameFrom}. */
  origin: string | null;
  /** True if the step before shows the same page, before a zoom or a selection. */
  isStep?: boolean;
}

function entry(): Entry | null {
  return history.state;
}

let current = parse(new URL(location.href));
const listeners = new Set<() => void>();

/** A relative time range ends at `askedAt`, in the header and in every view. */
let askedAt = Date.now();
let round = 0;

function questionOf({ page, params: { q, from, to, tenant } }: Place): string {
  return JSON.stringify([page, q, from, to, tenant]);
}

function changed() {
  const before = questionOf(current);
  current = parse(new URL(location.href));
  if (questionOf(current) !== before) askedAt = Date.now();
  for (const listener of listeners) listener();
}

/** Moves a relative time range to the present. */
export function catchUp() {
  askedAt = Date.now();
  changed();
}

/** Makes the views load their data again. */
export function askAgain() {
  round++;
  catchUp();
}

/** The time range of the page. */
export function rangeHere(): Range {
  return range(current.params, askedAt);
}

/** Returns the time range of the page. It is a new object whenever a view has to load its data again. */
export function useRange(): Range {
  usePlace();
  return useMemo(rangeHere, [questionOf(current), round]);
}

/** Shows the current step of the history. That of another login becomes Home, because its address holds their query. */
export function enter() {
  const owner = identity?.id;
  const isForeign = identity && entry()?.owner && entry()?.owner !== owner;
  if (isForeign) history.replaceState({ owner, origin: null }, "", "/ui/");
  else if (identity) history.replaceState({ ...entry(), owner, origin: cameFrom() }, "");
  changed();
}

addEventListener("popstate", enter);

export function place(): Place {
  return current;
}

/** The address of the page from which the reader came to this trace. Each step of the history keeps its own. */
export function cameFrom(): string | null {
  return entry()?.origin ?? null;
}

/** Opens a page. Searches, pages and traces are steps of the history. */
export function open(next: Place) {
  history.pushState({ owner: identity?.id, origin: originAfter(current, cameFrom()) }, "", print(next));
  changed();
  scrollTo(0, 0);
}

/** Opens a page in place of this one, so that Back does not return here. */
export function replace(next: Place) {
  history.replaceState(entry(), "", print(next));
  changed();
}

/** Zooms, selects or compares within this page. Back undoes it. */
export function step(params: Record<string, string>) {
  history.pushState({ ...entry(), isStep: true }, "", print(change(current, params)));
  changed();
}

/** Undoes the latest {@link step}, if this page has one. */
export function undoStep() {
  if (entry()?.isStep) history.back();
}

/** Changes parameters of this page: a sort or an opened row is no step of the history. */
export function adjust(params: Record<string, string>) {
  const next = print(change(current, params));
  if (next !== location.pathname + location.search + location.hash) {
    history.replaceState(entry(), "", next);
    changed();
  }
}

/**
 * The address of this page for somebody who opens it later: "the last hour" becomes the times that it has
 * now. With `isRelative` it stays the last hour.
 */
export function linkHere(isRelative: boolean): string {
  if (isRelative) return location.href;
  const { from, to } = rangeHere();
  return location.origin + print(change(current, { from: String(Math.round(from)), to: String(Math.round(to)) }));
}

export function usePlace(): Place {
  const [, redraw] = useState({});
  useLayoutEffect(() => {
    const listener = () => redraw({});
    listeners.add(listener);
    return () => {
      listeners.delete(listener);
    };
  }, []);
  return current;
}

/**
 * Follows links within the page without loading it again. Leaves links that the reader opens in another tab to the
 * browser.
 */
addEventListener("click", (event) => {
  const link = (event.target as Element).closest?.("a");
  const isPlain = event.button === 0 && !(event.metaKey || event.ctrlKey || event.shiftKey || event.altKey);
  if (!link || !isPlain || event.defaultPrevented || link.target || link.hasAttribute("download")) return;
  // The `href` property of an SVG link is not a string.
  const url = new URL(link.getAttribute("href") ?? "", location.href);
  if (url.origin !== location.origin || !url.pathname.startsWith("/ui/")) return;
  event.preventDefault();
  open(parse(url));
});
