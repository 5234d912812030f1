// The spans of a trace by service and name, and the calls between its services.

import type { Pair } from "../services/data.ts";
import { ERROR, type Spans } from "./spans.ts";
import type { Tree } from "./tree.ts";

export interface Group {
  service: string;
  name: string;
  spans: number;
  errors: number;
  /** Nanoseconds: summed durations, own work, and on the critical path. */
  total: number;
  self: number;
  path: number;
  /** The number of the longest span. */
  longest: number;
}

export function groupsOf(spans: Spans): Group[] {
  const names = spans.names.all.length;
  const found = new Map<number, Group>();
  for (let span = 0; span < spans.length; span++) {
    const key = spans.service[span] * names + spans.name[span];
    let group = found.get(key);
    if (!group) {
      const [service, name] = [spans.serviceOf(span), spans.nameOf(span)];
      group = { service, name, spans: 0, errors: 0, total: 0, self: 0, path: 0, longest: span };
      found.set(key, group);
    }
    group.spans++;
    if (spans.status[span] === ERROR) group.errors++;
    group.total += spans.duration[span];
    group.self += spans.self[span];
    group.path += spans.path[span];
    if (spans.duration[span] > spans.duration[group.longest]) group.longest = span;
  }
  return [...found.values()];
}

/** Calls between services, with the first span of each. */
export function callsOf(spans: Spans, tree: Tree): { pairs: Pair[]; spans: Map<Pair, number> } {
  const found = new Map<number, { pair: Pair; first: number; durations: number[] }>();
  const services = spans.services.all;
  for (let span = 0; span < spans.length; span++) {
    const [client, server] = [spans.service[tree.parent[span]], spans.service[span]];
    if (client === server || services[client] === "" || services[server] === "") continue;
    const key = client * services.length + server;
    let call = found.get(key);
    if (!call) {
      const figures = { calls: 0, errors: 0, p50: 0, p95: 0, p99: 0 };
      call = { pair: { client: services[client], server: services[server], ...figures }, first: span, durations: [] };
      found.set(key, call);
    }
    call.pair.calls++;
    if (spans.status[span] === ERROR || spans.status[tree.parent[span]] === ERROR) call.pair.errors++;
    call.durations.push(spans.duration[span]);
  }
  for (const { pair, durations } of found.values()) {
    const ordered = Float64Array.from(durations).sort();
    const at = (share: number) => ordered[Math.min(ordered.length - 1, Math.floor(share * ordered.length))];
    [pair.p50, pair.p95, pair.p99] = [0.5, 0.95, 0.99].map(at);
  }
  return {
    pairs: [...found.values()].map(({ pair }) => pair),
    spans: new Map([...found.values()].map(({ pair, first }) => [pair, first])),
  };
}
