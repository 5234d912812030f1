// Links as the reader sees them: sentences above the trace, and lists in the panel of a span.

import { useRef, useState } from "preact/hooks";
import { type Found, hexId } from "../ask/otlp.ts";
import { shortId } from "../home/names.ts";
import { LoadStatus, useLoad } from "../parts/load.tsx";
import { place } from "../place.ts";
import { count } from "../time.ts";
import { go, print } from "../url.ts";
import { incoming, LINKS_MAX, type Link, lookedUp, sidesOf, verbOf, waitText } from "./links.ts";
import type { Loaded } from "./loaded.ts";

/** Sentences above the trace. The panels have all links. */
const SIDES_MAX = 3;
/** The panel lists a few links, and at each click as many more as one statement looks up. */
const FIRST_PAGE = 8;
const PAGE = 30;

export function hrefOf({ traceId, spanId }: Link): string {
  return print(go(place(), "trace", { span: spanId }, traceId));
}

/** Says who sent the messages that this trace handles, and who received those that it sent. */
export function OtherSides({ loaded: { id, links }, select }: { loaded: Loaded; select: (span: number) => void }) {
  const foreign = links.all.filter((link) => link.traceId !== id);
  if (foreign.length === 0) return null;
  const sides = sidesOf(foreign).slice(0, SIDES_MAX);
  const rest = foreign.length - sides.reduce((sum, side) => sum + side.links, 0);
  const unnamed = foreign.find((link) => !link.other) ?? foreign[foreign.length - 1];
  const isAbsent = foreign.every((link) => link.other === null);
  return (
    <ul aria-label="Linked traces">
      {sides.map(({ link, other, links, leastWait }) => (
        <li key={`${link.isIncoming}${link.traceId}${link.spanId}`}>
          {verbOf(link, other)} <b>{other.service || other.name}</b>
          {links > 1 && ` ${count(links)} times`}, <b>{waitText(link, leastWait, other.wait)}</b>.{" "}
          <a class="link" href={hrefOf(link)}>
            Open {links > 1 ? "the longest wait" : other.name || "it"}
          </a>
        </li>
      ))}
      {rest > 0 && (
        <li class="quiet">
          {links.isCut && "At least "}
          {count(rest)} {sides.length > 0 && "more "}
          {rest === 1 ? "link" : "links"}
          {isAbsent && (rest === 1 ? " to a span that is not stored" : " to spans that are not stored")}.{" "}
          <button class="link" type="button" onClick={() => select(unnamed.span)}>
            Show in waterfall
          </button>
        </li>
      )}
    </ul>
  );
}

/** The links of a span, and the links that point to it. */
export function LinksOfSpan({ loaded, span, it }: { loaded: Loaded; span: number; it: Found }) {
  const known = loaded.links.bySpan.get(span) ?? [];
  const own = (it.span.links ?? []).map(({ traceId, spanId }): Link => {
    return { span, isIncoming: false, traceId: hexId(traceId), spanId: hexId(spanId) };
  });
  const all = [...own, ...known.filter((link) => link.isIncoming)];
  if (all.length === 0) return null;
  return (
    <>
      <h3>Links</h3>
      <List key={all.length} loaded={loaded} links={all} />
    </>
  );
}

/** Links with their other sides, which are looked up for the part of the list that is shown. */
function List({ loaded: { id, spans }, links }: { loaded: Loaded; links: Link[] }) {
  const [length, setLength] = useState(FIRST_PAGE);
  const known = useRef<Link[]>([]);
  const listed = [...known.current, ...links.slice(known.current.length, length)];
  const { state, data, problem } = useLoad((signal) => lookedUp(id, spans, listed, signal), [length]);
  if (data) known.current = data;
  const shown = state === "done" ? known.current : listed;
  return (
    <>
      <ul class="links">
        {shown.map((link, at) => (
          <li key={at}>
            <One link={link} />
          </li>
        ))}
      </ul>
      {problem && <p class="notice bad">{problem}</p>}
      {shown.length < links.length && (
        <button class="link" type="button" onClick={() => setLength(length + PAGE)}>
          Show more of {count(links.length)}
        </button>
      )}
    </>
  );
}

function One({ link }: { link: Link }) {
  const { other, traceId } = link;
  if (!other) {
    return (
      <>
        Trace{" "}
        <a class="link mono" href={hrefOf(link)} title={traceId}>
          {shortId(traceId)}…
        </a>
        {other === null && <span class="quiet">, whose span is not stored</span>}
      </>
    );
  }
  return (
    <>
      {verbOf(link, other)}{" "}
      <a class="link" href={hrefOf(link)}>
        {other.service} {other.name}
      </a>
      , {waitText(link, other.wait, other.wait)}
    </>
  );
}

/** Searches all later spans for links to this one. The search may be long, so the reader has to ask for it. */
export function PointsHere({ loaded, span }: { loaded: Loaded; span: number }) {
  const [isAsked, setAsked] = useState(false);
  const { id, spans } = loaded;
  const load = useLoad(
    (signal) => (isAsked ? incoming(id, spans, signal, Math.max(Date.now(), spans.unixMs(spans.to)), span) : undefined),
    [isAsked],
  );
  const links = load.data;
  return (
    <details onToggle={() => setAsked(true)}>
      <summary class="quiet">Which spans link to this one?</summary>
      {isAsked && <LoadStatus load={load} text="Searching…" />}
      {links?.length === 0 && <p>None.</p>}
      {links && links.length > LINKS_MAX && (
        <p class="quiet">More than {count(LINKS_MAX)} links. The list is truncated.</p>
      )}
      {links && <List loaded={loaded} links={links} />}
    </details>
  );
}
