// The answer of the first page: the incidents that the server has found, each with its evidence and a way to why.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { Changes as Answer, Difference, Incident, Release } from "../ask/analysis.ts";
import { Line } from "../parts/line.tsx";
import { Name } from "../parts/name.tsx";
import { usePlace } from "../place.ts";
import { clock, count, percent, range } from "../time.ts";
import { change, go, print } from "../url.ts";
import {
  differenceText,
  figuresText,
  impactText,
  isShared,
  measureOf,
  originText,
  stateOf,
  toneOf,
  whyOf,
} from "./incident.ts";
import { shortId } from "./names.ts";

const SHOWN = 5;
/** The most differences of each group, and the most example traces, in one incident. "Why?" has all. */
const LISTED = 3;
const CALLERS_LISTED = 6;

interface ChangesProps {
  answer?: Answer;
  problem?: string;
  /** The time at which all spans stop, if they do. */
  silentFrom?: number;
  utc: boolean;
  /** Stands at the end of the heading. */
  children?: ComponentChildren;
}

export function Changes({ answer, problem, silentFrom, utc, children }: ChangesProps) {
  const linked = usePlace().params.incident;
  const [isOpen, setOpen] = useState(false);
  if (problem || !answer) {
    return (
      <section class="card changes" aria-label="Changes">
        <header class={problem ? "bad" : "quiet"}>{problem || "Detecting incidents…"}</header>
      </section>
    );
  }
  const { omitted, sampled, thinned_until } = answer;
  const incidents = [...answer.incidents, ...(answer.related ?? [])];
  // A new exception fails no request, but it often means a wrong result.
  const logged = (answer.harmless ?? []).filter(isLogged);
  const entries = [...incidents, ...logged];
  const listed = entries.filter(({ id }, at) => isOpen || at < SHOWN || id === linked);
  const all = incidents.length + omitted;
  const ended = incidents.filter(({ end }) => end !== null).length;
  const notes = [
    all === 0 && "no increase in latency or errors was detected",
    all > 1 && "most important first",
    ended > 0 && `${ended} ended`,
    logged.length > 0 && `${logged.length} new logged ${logged.length === 1 ? "exception" : "exceptions"}`,
    omitted > 0 && `${count(omitted)} omitted: narrow the time range`,
    sampled && "based on a sample of traces",
    answer.partial_history && "older faults may be missing: a query limit was reached",
    thinned_until && `traces before ${clock(thinned_until * 1000, utc)} are downsampled and excluded`,
  ];
  return (
    <section class="card changes" aria-label="Changes">
      <header>
        <h1>{all === 0 ? "No incidents" : all === 1 ? "1 incident" : `${count(all)} incidents`}</h1>
        <p class="quiet">{notes.filter(Boolean).join(" · ")}</p>
        <span class="grow" />
        {children}
      </header>
      {listed.map((incident, at) => (
        <Change
          key={`${incident.id} ${incident.start}`}
          incident={incident}
          silentFrom={silentFrom}
          utc={utc}
          isFirst={at === 0}
        />
      ))}
      {(isOpen || listed.length < entries.length) && (
        <button class="btn more-rows" type="button" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          {isOpen ? "Show fewer" : `Show ${entries.length - listed.length} more`}
        </button>
      )}
      <OtherChanges answer={answer} utc={utc} />
    </section>
  );
}

function Change({
  incident,
  silentFrom,
  utc,
  isFirst,
}: {
  incident: Incident;
  silentFrom?: number;
  utc: boolean;
  isFirst: boolean;
}) {
  const place = usePlace();
  const { origin, end, affected, evidence, failure, traces, release } = incident;
  const [title, subtitle] = originText(origin);
  const impact = impactText(incident);
  const owner = isShared(origin) ? "" : origin.service;
  const now = Date.now();
  const { to } = range(place.params, now);
  // The link of an alert has a fixed range, and may be opened long after the repair.
  const isPast = end === null && to < now;
  const isLinked = incident.id === place.params.incident;
  const [state, time] = stateOf(incident, silentFrom, utc, isPast ? to : undefined);
  const involved = new Set([...affected.map(({ service }) => service), ...(incident.services ?? [])]);
  const callers = [...involved].filter((service) => service !== owner);
  return (
    <article class={`change${end === null ? "" : " ended"}`} aria-current={isLinked || undefined}>
      <Trend incident={incident} />
      <div>
        <h2>
          <b>
            {owner ? (
              <a href={print(go(place, "service", { name: owner }))}>
                <Name text={title} />
              </a>
            ) : (
              <Name text={title} />
            )}
          </b>{" "}
          <span class="soft">
            <Name text={subtitle} />
          </span>
        </h2>
        <p class={toneOf(incident)}>{figuresText(incident)}</p>
        <p class="quiet">
          <span class="state">{state}</span> {time}
        </p>
        {isPast && isLinked && (
          <a class="btn" href={print(change(place, { to: "" }))}>
            Extend to now
          </a>
        )}
      </div>
      <div>
        {impact && (
          <p>
            <b>{impact}</b>
          </p>
        )}
        <p class="soft">{incident.summary}</p>
        {release && <p class="soft">Follows the release of {releaseText(release, utc)}</p>}
        <Evidence title="In common" differences={evidence} owner={owner} />
        <Evidence title={incident.kind === "errors" ? "Fails with" : "Symptoms"} differences={failure} owner={owner} />
        <p class="evidence quiet">
          {callers.length > 0 && (
            <span title={affected.map(({ service, operation }) => `${service} ${operation}`).join("\n")}>
              Affects {callers.slice(0, CALLERS_LISTED).join(", ")}
              {callers.length > CALLERS_LISTED && ` and ${callers.length - CALLERS_LISTED} more`}.
            </span>
          )}
          {traces.length > 0 && <span>Traces</span>}
          {traces.slice(0, LISTED).map((id) => (
            <a key={id} class="link mono" href={print(go(place, "trace", {}, id))}>
              {shortId(id)}
            </a>
          ))}
        </p>
      </div>
      <a class={`btn${isFirst ? " main" : ""}`} href={print(whyOf(place, incident))}>
        Why?<span class="hidden"> {title}</span>
      </a>
    </article>
  );
}

function Trend({ incident }: { incident: Incident }) {
  const measure = measureOf(incident);
  const { before, after } = incident;
  return measure ? (
    <span title={`${measure.name} over time`}>
      <Line values={measure.values} marked={measure.marked} kind={measure.kind} />
    </span>
  ) : (
    <span title="Before and during the incident">
      <Line values={[before, before, after, after]} marked={[2, 3]} kind={toneOf(incident)} />
    </span>
  );
}

function releaseText({ service, version, previous, time }: Release, utc: boolean): string {
  return `${service} ${version} at ${clock(time * 1000, utc)}${previous ? ` (was ${previous})` : ""}`;
}

const isLogged = ({ kind }: Incident) => kind === "exceptions";

function OtherChanges({ answer, utc }: { answer: Answer; utc: boolean }) {
  const place = usePlace();
  const { releases = [] } = answer;
  const harmless = (answer.harmless ?? []).filter((change) => !isLogged(change));
  if (harmless.length + releases.length === 0) return null;
  return (
    <details class="other-changes" open={harmless.some(({ id }) => id === place.params.incident)}>
      <summary>
        Releases ({releases.length}), changes without impact ({harmless.length})
      </summary>
      {releases.map((release) => (
        <a
          key={releaseText(release, utc)}
          href={print(go(place, "service", { name: release.service, by: "resource.service.version" }))}
        >
          Release of {releaseText(release, utc)}
        </a>
      ))}
      {harmless.map((change) => (
        <a key={`${change.id} ${change.start}`} href={print(whyOf(place, change))}>
          {clock(change.start * 1000, utc)} {change.summary}
        </a>
      ))}
    </details>
  );
}

/** An attribute of any service but `owner` names its service. */
function Evidence({ title, differences, owner }: { title: string; differences: Difference[]; owner: string }) {
  if (differences.length === 0) return null;
  return (
    <p class="evidence">
      <span class="quiet">{title}</span>
      {differences.slice(0, LISTED).map((difference) => {
        const { service, selected, others, condition, same } = difference;
        const shares = `${percent(selected)} of the affected traces, ${percent(others)} of others`;
        return (
          <code key={`${service} ${condition}`} title={`${condition}${service ? ` in ${service}` : ""}: ${shares}`}>
            {[difference, ...same].slice(0, LISTED).map(differenceText).join(", ")}
            {service && service !== owner && <span class="soft"> in {service}</span>}
          </code>
        );
      })}
    </p>
  );
}
