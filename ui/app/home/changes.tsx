// The answer of the first page: what changed, or fails all the time, each with a way to why.

import { useState } from "preact/hooks";
import type { Row } from "../ask/api.ts";
import { quote } from "../ask/traceql.ts";
import { Line } from "../parts/line.tsx";
import { usePlace } from "../place.ts";
import { LONGEST, printBox } from "../search/data.ts";
import { clock, count, duration, percent, type Range, rangeName } from "../time.ts";
import { go, type Place, print } from "../url.ts";
import type { Explained, Service } from "./data.ts";
import { plainMessage, shortened } from "./names.ts";

const SHOWN = 3;

/** The search that shows why: the operation, with the slow or failing requests since the change selected. */
function whyOf(place: Place, change: Explained, times: Record<string, string>): string {
  const to = place.params.to ? LONGEST : Date.now() + 60_000;
  const terms = [
    ...(change.service ? [`resource.service.name = ${quote(change.service)}`] : []),
    ...(change.name ? [`name = ${quote(change.name)}`] : []),
  ];
  const isSlower = change.kind === "slower";
  const sel = printBox({
    from: change.since,
    to,
    shortest: change.slowFrom,
    longest: isSlower ? Math.ceil(change.slowest * 1.05) + 1 : LONGEST,
    isError: !isSlower,
  });
  return print(go(place, "search", { q: `{ ${terms.join(" && ")} }`, sel, ...times }));
}

interface ChangesProps {
  found: { value?: Explained[]; problem: string };
  services: Service[];
  utc: boolean;
  /** The part of the time range that has requests, if this is only a small part. */
  part: Range | null;
  /** Error messages by service, the most frequent first. */
  messages: Row[];
}

/**
 * A service is also listed if nothing changed, but at least this share and number of its requests fail all the time.
 */
const STEADY_SHARE = 0.02;
const STEADY_ERRORS = 3;

export function Changes({ found: { value, problem }, services, utc, part, messages }: ChangesProps) {
  const place = usePlace();
  const [isOpen, setOpen] = useState(false);
  const times: Record<string, string> = part ? { from: String(part.from), to: String(part.to) } : {};
  const name = part ? "minutes with requests" : (rangeName(place.params)?.toLowerCase() ?? "this time");
  if (!value) return <section class="card changes">{problem || "Looking for changes…"}</section>;
  const more = value.length - SHOWN;
  const touched = new Set(value.map((change) => change.service));
  const failing = new Set(value.filter(({ kind }) => kind === "errors").map(({ service }) => service));
  const steady = services
    .filter(({ name, errors, calls }) => !failing.has(name) && errors >= STEADY_ERRORS && errors > STEADY_SHARE * calls)
    .sort((a, b) => b.errors - a.errors)
    .slice(0, Math.max(0, SHOWN - value.length));
  const untouched = services.filter(({ name }) => !touched.has(name)).length;
  return (
    <section class={`card changes${isOpen ? " all" : ""}`} aria-label="Changes">
      <header>
        <h1>
          {value.length === 0
            ? `Nothing changed in ${name === "this time" ? name : `the ${name}`}`
            : things(value.length)}
        </h1>
        <p class="quiet">
          {more > 0
            ? !isOpen && `the ${SHOWN} that matter most`
            : value.length > 0
              ? untouched > 0 && `${count(untouched)} ${untouched === 1 ? "service" : "services"} did not`
              : steady.length > 0
                ? "but some requests fail all the time"
                : "no service is slower or fails more often than at its start"}
        </p>
        {more > 0 && (
          <button class="link" type="button" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
            {isOpen ? "Show fewer" : `Show ${more} more`}
          </button>
        )}
      </header>
      {value.slice(0, isOpen ? value.length : SHOWN).map((change, at) => (
        <div key={`${change.service} ${change.name}`} class="change">
          <Line values={change.line} cut={change.cut} kind={change.kind} hasGaps={change.kind === "slower"} />
          <div>
            <p title={`${change.service} ${change.name}`}>
              <b>{change.service || "all services"}</b>{" "}
              <span class="soft">{shortened(change.name, Math.max(14, 38 - change.service.length))}</span>
            </p>
            <p class={change.kind}>
              {change.kind === "slower" ? `p95 ${duration(change.after)}` : `${percent(change.after)} errors`},{" "}
              <span class="figure">
                {change.kind === "slower"
                  ? `was ${duration(change.before)}`
                  : change.before > 0
                    ? `were ${percent(change.before)}`
                    : "none before"}
              </span>
            </p>
            <p class="quiet">
              since {clock(change.since, utc)}
              {change.kind === "errors" && messageOf(change, messages)}
            </p>
          </div>
          <a class={`btn${at === 0 ? " main" : ""}`} href={whyOf(place, change, times)}>
            Why?<span class="hidden"> {change.name || change.service}</span>
          </a>
        </div>
      ))}
      {steady.map((service) => (
        <div key={service.name} class="change">
          <Line values={service.errorsOverTime} cut={0} kind="errors" />
          <div>
            <p>
              <b>{service.name || "(no service)"}</b>
            </p>
            <p class="errors">{percent(service.errors / service.calls)} errors</p>
            <p class="quiet">all the time</p>
          </div>
          <a class="btn" href={failuresOf(place, service.name)}>
            Why?<span class="hidden"> {service.name} fails</span>
          </a>
        </div>
      ))}
    </section>
  );
}

/** The most frequent error message of the service. */
function messageOf({ service }: Explained, messages: Row[]): string {
  const message = messages.find((row) => row.service === service)?.message;
  return message ? ` · ${plainMessage(String(message)).slice(0, 100)}` : "";
}

function failuresOf(place: Place, service: string): string {
  const sel = printBox({ from: 0, to: LONGEST, shortest: 0, longest: LONGEST, isError: true });
  return print(go(place, "search", { q: `{ resource.service.name = ${quote(service)} }`, sel }));
}

function things(count: number): string {
  return count === 1 ? "1 thing changed" : `${count} things changed`;
}
