// The spans of a trace by service and name.

import { ERROR, type Spans } from "./spans.ts";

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
