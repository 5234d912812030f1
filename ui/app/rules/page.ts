// What only the Rules page needs of rules and alerts: their order, their texts and their links.

import { go, type Place, print } from "../url.ts";
import type { Alert, Group, Rule } from "./data.ts";

/** The states of a rule, the most urgent first. */
const STATES = ["firing", "failing", "pending", "waiting", "quiet", "recording"] as const;

export type State = (typeof STATES)[number];

export function stateOf({ state, health, type }: Rule): State {
  if (state === "firing") return "firing";
  if (health === "err") return "failing";
  if (state === "pending") return "pending";
  if (health === "unknown") return "waiting";
  return type === "recording" ? "recording" : "quiet";
}

/** All rules with their groups: the most urgent first, and else in the order of their files. */
export function byUrgency(groups: Group[]): [Rule, Group][] {
  const rules = groups.flatMap((group) => group.rules.map((rule): [Rule, Group] => [rule, group]));
  return rules.sort(([one], [other]) => STATES.indexOf(stateOf(one)) - STATES.indexOf(stateOf(other)));
}

/**
 * Returns the address for an annotation that is a link: an http or https URL, or a path of this page. Annotations
 * contain values of spans, which any sender chooses, so everything else stays text.
 */
export function linkOf(annotation: string): string | undefined {
  const isPath = annotation.startsWith("/ui/");
  if (!(isPath || /^https?:\/\//i.test(annotation)) || /\s/.test(annotation)) return undefined;
  if (!URL.canParse(annotation, location.origin)) return undefined;
  const url = new URL(annotation, location.origin);
  // `/ui/../flush` begins like a path of the page.
  return isPath && !url.pathname.startsWith("/ui/") ? undefined : url.href;
}

/** The link to the trace that shows an alert. It stays on this server, whatever `ruler.external_url` is. */
export function traceLink(here: Place, { annotations }: Alert): string | undefined {
  const id = annotations.trace_id ?? "";
  return /^[0-9a-f]{1,32}$/i.test(id) ? print(go(here, "trace", {}, id)) : undefined;
}

/** The expression of a rule. The server sends the filter of a `changes` rule as JSON. */
export function ruleText({ language, query }: Rule): string {
  if (language !== "changes") return query.trim();
  const terms = Object.entries(JSON.parse(query)).map(
    ([key, value]) => `${key}: ${Array.isArray(value) ? value.join(", ") : JSON.stringify(value)}`,
  );
  return terms.length > 0 ? `incidents with ${terms.join("; ")}` : "all incidents";
}
