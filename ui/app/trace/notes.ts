// The note at the end of a row of the waterfall: an error message, a logged warning, the model and its tokens, a link, a call target or clock skew.

import { added, callsText, tokensText, UNUSED, usageText } from "../models/usage.ts";
import { count, duration } from "../time.ts";
import type { Warning } from "./events.ts";
import { hrefOf } from "./linked.tsx";
import { type Link, sidesOf, verbOf, waitText } from "./links.ts";
import type { Loaded } from "./loaded.ts";
import { ERROR, severityName } from "./logs.ts";
import { skewText } from "./skew.ts";

export interface Note {
  kind: "warning" | "error" | "call" | "sum" | "link" | "target" | "skew";
  /** A name, which is cut if there is too little room. */
  name: string;
  figures: string;
  title: string;
  href?: string;
}

/** Returns the notes for the row of a span, which may stand for alike siblings. */
export function notesOf(loaded: Loaded, span: number): Note[] {
  const { tree, rows, calls, links, targets, skews, events, failures } = loaded;
  const noted = calls.sums.size + links.all.length + targets.size + skews.size + events.warnings.length + failures.size;
  if (noted === 0) return [];
  const isFolded = rows.members(span) > 1;
  const end = isFolded ? tree.alikeAfter[span] : tree.after[span];
  // A closed row shows the links of the spans that it hides, or nobody would find them.
  const shown = rows.isOpen(span)
    ? (links.bySpan.get(span) ?? [])
    : links.all.filter((link) => link.span >= span && link.span < end);
  const rowEnd = rows.endOf(span);
  const warnings = events.warnings.filter((warning) => warning.span >= span && warning.span < rowEnd);
  const failure = failureNote(loaded, span, rowEnd);
  return [
    failure,
    // The message of a failure may be that of a log record.
    warningNote(warnings.filter(({ text }) => !text || !failure?.name.startsWith(text))),
    callNote(loaded, span, end) ?? targetNote(loaded, span, end),
    linkNote(shown),
    skewNote(skews.get(span)),
  ].filter((note) => note !== null);
}

/** The message of a failed span. A closed row without one has the first message that it hides. */
function failureNote({ tree, failures }: Loaded, span: number, end: number): Note | null {
  for (let at = span; at < end; at = tree.errors[at] > 0 ? at + 1 : tree.after[at]) {
    const message = failures.get(at)?.message.trim();
    if (message) return { kind: "error", name: message.split("\n")[0], figures: "", title: message };
  }
  return null;
}

function warningNote([worst, ...others]: Warning[]): Note | null {
  if (!worst) return null;
  const name = `${severityName(worst.level)} ${worst.text}`.trim();
  const figures = others.length > 0 ? `+${count(others.length)}` : "";
  const title = others.length > 0 ? `${name}, and ${count(others.length)} more` : name;
  return { kind: worst.level >= ERROR ? "error" : "warning", name, figures, title };
}

function targetNote({ tree, targets }: Loaded, span: number, end: number): Note | null {
  const name = targets.get(span);
  if (!name) return null;
  // A collapsed row can stand for calls to different targets.
  let next = span;
  while (next < end && targets.get(next) === name) next = tree.after[next];
  return { kind: "target", name, figures: next < end ? "and others" : "", title: `Call to ${name}` };
}

function skewNote(nanos: number | undefined): Note | null {
  if (nanos === undefined) return null;
  return {
    kind: "skew",
    name: "clock skew",
    figures: duration(Math.abs(nanos)),
    title: `Shifted because its clock is about ${skewText(nanos)}`,
  };
}

function callNote({ tree, calls }: Loaded, span: number, end: number): Note | null {
  let usage = UNUSED;
  for (let at = span; at < end && calls.sums.size > 0; at = tree.after[at]) {
    const sum = calls.sums.get(at);
    if (sum) usage = added(usage, sum);
  }
  if (usage.calls === 0) return null;
  const call = usage.calls === 1 ? calls.bySpan.get(span) : undefined;
  const name = call ? call.model || "unknown model" : `Σ ${callsText(usage)}`;
  return { kind: call ? "call" : "sum", name, figures: tokensText(usage), title: `${name}: ${usageText(usage)}` };
}

function linkNote(links: Link[]): Note | null {
  if (links.length === 0) return null;
  const [side] = sidesOf(links);
  const arrow = (side?.link ?? links[0]).isIncoming ? "→" : "←";
  if (!side || links.length > 1) {
    const name = `${arrow} ${count(links.length)} ${links.length === 1 ? "link" : "links"}`;
    return { kind: "link", name, figures: "", title: "Select the span to list its links" };
  }
  const { link, other } = side;
  const figures = waitText(link, other.wait, other.wait);
  const title = `${verbOf(link, other)} ${other.service} ${other.name}, ${figures}`;
  return { kind: "link", name: `${arrow} ${other.service || other.name}`, figures, title, href: hrefOf(link) };
}
