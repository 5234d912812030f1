// A whole trace with everything that the page has computed for it.

import { problemText } from "../ask/api.ts";
import { type Calls, callsOf, NO_CALLS } from "./calls.ts";
import { COLOURS, serviceColours } from "./colours.ts";
import { type Events, eventsOf, NO_EVENTS } from "./events.ts";
import { type Failure, failuresOf, originOf } from "./failures.ts";
import { type Headline, headlineOf } from "./headline.ts";
import { type Links, linksOf, NO_LINKS } from "./links.ts";
import { type Retries, retriesOf } from "./retries.ts";
import { Rows } from "./rows.ts";
import { skewedCalls } from "./skew.ts";
import { ERROR, type Spans } from "./spans.ts";
import { targetsOf } from "./targets.ts";
import { type Tree, treeOf } from "./tree.ts";

export interface Loaded {
  id: string;
  spans: Spans;
  tree: Tree;
  rows: Rows;
  headline: Headline;
  /** Of each service the number of its colour; others are grey. */
  colours: number[];
  events: Events;
  /** The span in which the failure of the root begins, or else the first other failure. -1 if no span failed. */
  origin: number;
  failures: Map<number, Failure>;
  /** The clock offset in nanoseconds of each server span that was shifted. */
  skews: Map<number, number>;
  targets: Map<number, string>;
  retries: Retries | null;
  links: Links;
  calls: Calls;
  /** A sentence for each of these details that the server did not give. */
  missing: string[];
  /** The reason why a part of the trace is missing. Empty if the trace is whole. */
  broken: string;
}

export function analysed(id: string, spans: Spans, broken: string): Loaded {
  const tree = treeOf(spans);
  const skews = skewedCalls(spans, tree);
  // The services with the most self time get a colour.
  const busy = new Float64Array(spans.services.all.length);
  for (let span = 0; span < spans.length; span++) busy[spans.service[span]] += spans.self[span];
  const order = [...busy.keys()].sort((a, b) => busy[b] - busy[a]);
  const chosen = serviceColours(order.map((service) => spans.services.all[service]));
  const colours = spans.services.all.map((service) => chosen.get(service) ?? COLOURS);
  const [rows, headline] = [new Rows(spans, tree), headlineOf(spans, tree)];
  const details = {
    events: NO_EVENTS,
    failures: new Map(),
    targets: new Map(),
    retries: null,
    links: NO_LINKS,
    calls: NO_CALLS,
    missing: [],
  };
  const origin = originOf(spans, tree, spans.status.indexOf(ERROR));
  return { id, spans, tree, rows, headline, colours, origin, skews, broken, ...details };
}

/** Asks for the details that the first picture does not need. `show` receives the trace anew with each answer. */
export function addDetails(first: Loaded, show: (loaded: Loaded) => void, signal: AbortSignal) {
  const { id, spans, tree } = first;
  let loaded = first;
  const add = async <Key extends keyof Loaded>(key: Key, name: string, asked: Promise<Loaded[Key]>) => {
    try {
      const value = await asked;
      loaded = { ...loaded, [key]: value };
      if (key === "targets" && loaded.targets.size > 0) loaded.headline = headlineOf(spans, tree, loaded.targets);
    } catch (error) {
      loaded = { ...loaded, missing: [...loaded.missing, `Failed to load ${name}: ${problemText(error)}`] };
    }
    if (!signal.aborted) show(loaded);
  };
  add("failures", "error messages", failuresOf(id, spans, signal));
  add("calls", "LLM calls", callsOf(id, spans, tree, signal));
  add("targets", "call targets", targetsOf(id, spans, signal));
  add("retries", "retries", retriesOf(id, spans, tree, signal));
  add("events", "events", eventsOf(id, spans, signal));
  add("links", "links", linksOf(id, spans, signal));
}

export function colourOf({ colours }: Loaded) {
  return (service: number) => `var(--s${colours[service] ?? COLOURS})`;
}

/** Returns the span whose row shows this span: the span itself, or the first of similar siblings that share a row. */
export function rowOf({ rows }: Loaded, span: number): number {
  rows.reveal(span, false);
  return rows.spans[rows.rowOf(span)];
}
