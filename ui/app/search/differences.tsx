// The groups of differences, each in the server's order.

import { useState } from "preact/hooks";
import type { Difference } from "../ask/analysis.ts";
import type { Term } from "../ask/rewrite.ts";
import { equalsUntyped, INSTANCE, POD } from "../ask/traceql.ts";
import { differenceText } from "../home/incident.ts";
import { marked, useLoad } from "../parts/load.tsx";
import { usePlace } from "../place.ts";
import { duration, percent, type Range } from "../time.ts";
import { change, print } from "../url.ts";
import { type Box, printBox } from "./data.ts";
import { extraTime } from "./extra.ts";

const SHOWN = 6;
const LABEL_MAX = 160;

interface Props {
  title: string;
  differences: Difference[];
  /** Returns the address of the spans that meet `term`, in the service of a difference. */
  follow: (difference: Difference, term: Term, params?: Record<string, string>) => string;
}

/**
 * Of attributes that describe the same traces, puts the one that names the instance first. Only another resource
 * attribute, such as the version, stays ahead of it.
 */
export function instanceFirst(difference: Difference): Difference {
  const { group, key, value, same } = difference;
  const [instance] = [POD, INSTANCE, "resource.host.name"].flatMap((name) => same.filter((it) => it.key === name));
  if (!instance || group !== "common") return difference;
  const rest = same.filter((it) => it !== instance);
  if (key.startsWith("resource.")) return { ...difference, same: [instance, ...rest] };
  // The server names only the service of the first attribute, which may be a caller.
  const condition = equalsUntyped(instance.key, instance.value);
  return { ...difference, ...instance, condition, service: null, same: [{ key, value }, ...rest] };
}

export function Group({ title, differences, follow }: Props) {
  const [isOpen, setOpen] = useState(false);
  return (
    <section aria-label={title}>
      <h3>{title}</h3>
      {differences.length === 0 && <p class="measure quiet">No attribute differs significantly.</p>}
      <ul>
        {differences.slice(0, isOpen ? undefined : SHOWN).map((sent) => {
          const difference = instanceFirst(sent);
          const { key, value, service, selected, others, condition, same } = difference;
          const notes = [
            service && `in ${service}`,
            difference.within_traces && "against other spans of the same traces",
            same.length > 0 && `also ${same.map(differenceText).join(", ")}`,
          ];
          const note = notes.filter(Boolean).join(" · ");
          return (
            <li key={`${sent.service} ${sent.condition}`} class="difference">
              <p>
                <a
                  href={follow(difference, [key, "!=", null], { as: "series", by: key })}
                  title="Break down by this attribute"
                >
                  {key}
                </a>{" "}
                <a class="value mono" title={`Spans with ${condition}`} href={follow(difference, condition)}>
                  {condition.endsWith(" = nil") ? "(absent)" : value || "(empty)"}
                </a>
                <span class="quiet" title={note}>
                  {note}
                </span>
              </p>
              <Bars selected={selected} others={others} most={1} show={percent} />
            </li>
          );
        })}
      </ul>
      {differences.length > SHOWN && (
        <button class="link measure" type="button" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          {isOpen ? "Show fewer" : `Show ${differences.length - SHOWN} more`}
        </button>
      )}
    </section>
  );
}

/** The operations in which the selected traces spend more time than the others. Empty if they are not slower. */
export function ExtraTime({ query, range, box }: { query: string; range: Range; box: Box }) {
  const place = usePlace();
  const load = useLoad((signal) => extraTime(query, range, box, signal), [query, range, printBox(box)]);
  const { data, problem } = load;
  if (problem) return <p class="notice bad">Failed to compare the critical paths: {problem}</p>;
  if (!data?.steps.length) return null;
  const most = Math.max(...data.steps.map(({ selected }) => selected));
  return (
    <section aria-label="Extra time" {...marked(load)}>
      <h3>Where the extra time goes</h3>
      <ul>
        {data.steps.map(({ service, name, target, query, selected, others }) => (
          <li key={query} class="difference">
            <p>
              <b>{duration(selected - others)} more</b> in{" "}
              <a
                class="link"
                href={print(change(place, { q: query, sel: "", cols: "" }))}
                title="Search for these spans"
              >
                {name.slice(0, LABEL_MAX) || "(no name)"}
              </a>
              <span class="quiet">
                {(target ? `call from ${service} to ${target}` : `in ${service}`).slice(0, LABEL_MAX)}
              </span>
            </p>
            <Bars selected={selected} others={others} most={most} show={duration} />
          </li>
        ))}
      </ul>
      <p class="measure quiet">
        Mean time per trace on the critical path{box.isIncident && " in the incident's spans"}, excluding child spans
        {data.isSampled && ", from a sample"}.
      </p>
    </section>
  );
}

interface BarsProps {
  selected: number;
  others: number;
  /** The value of a full bar. */
  most: number;
  show: (value: number) => string;
}

function Bars({ selected, others, most, show }: BarsProps) {
  return (
    <>
      <div class="shares2">
        <i class="selected" style={{ width: `${(100 * selected) / most}%` }} />
        <i style={{ width: `${(100 * others) / most}%` }} />
      </div>
      <p class="percents">
        <b>{show(selected)}</b>
        <span class="quiet">{show(others)}</span>
      </p>
    </>
  );
}
