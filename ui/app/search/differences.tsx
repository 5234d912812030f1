// One group of differences, in the server's order.

import { useState } from "preact/hooks";
import type { Difference } from "../ask/analysis.ts";
import { differenceText, instanceFirst } from "../home/incident.ts";
import { usePlace } from "../place.ts";
import { percent } from "../time.ts";
import { change, print } from "../url.ts";

const SHOWN = 6;

interface Props {
  title: string;
  differences: Difference[];
  follow: (difference: Difference) => void;
}

export function Group({ title, differences, follow }: Props) {
  const place = usePlace();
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
                <a href={print(change(place, { as: "series", by: key, sel: "" }))} title="Break down by this attribute">
                  {key}
                </a>{" "}
                <button
                  type="button"
                  class="value mono"
                  title={`Spans with ${condition}`}
                  onClick={() => follow(difference)}
                >
                  {value || "(empty)"}
                </button>
                <span class="quiet" title={note}>
                  {note}
                </span>
              </p>
              <div class="shares2">
                <i class="selected" style={{ width: `${selected * 100}%` }} />
                <i style={{ width: `${others * 100}%` }} />
              </div>
              <p class="percents">
                <b>{percent(selected)}</b>
                <span class="quiet">{percent(others)}</span>
              </p>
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
