// Instead of an empty result: the server's advice on what would find something.

import { advice } from "../ask/analysis.ts";
import { sql } from "../ask/api.ts";
import { useLoad } from "../parts/load.tsx";
import { usePlace } from "../place.ts";
import { period, type Range } from "../time.ts";
import { change, listOf, print, printList } from "../url.ts";
import { matches } from "./data.ts";

interface Props {
  query: string;
  range: Range;
  utc: boolean;
  /** The text that the query looks for, if the reader typed one. */
  text?: string;
  /** The search for traces that meet the typed conditions on different spans. */
  across?: string | null;
}

export function Nothing({ query, range, utc, text: sought, across }: Props) {
  const place = usePlace();
  const { state, data, problem } = useLoad((signal) => advice(query, range, signal), [query, range]);
  const answer = state === "done" ? data : undefined;
  // Advice on attributes that the reader never named would mislead, so a text gets only that on the time range.
  const all = answer?.advice.filter(({ start, query }) => !sought || (start !== null && !query)) ?? [];
  const note = problem ?? (answer ? !answer.complete && "Some checks timed out." : "Checking why…");
  const traces = useLoad(
    (signal) => (across ? sql(`SELECT 1 FROM ${matches(across, range)} LIMIT 1`, signal) : undefined),
    [across, range],
  );
  // The page of metrics has several queries. The others stay.
  const others = listOf(place.params.q);
  const instead = (better: string) =>
    others.includes(query) ? printList(others.map((other) => (other === query ? better : other))) : better;
  return (
    <section class="card empty">
      <h2>
        {sought ? `No span contains “${sought}” in` : "No results for"} {period(range, utc)}.
      </h2>
      <div role="status">
        {across && traces.state === "done" && traces.data?.length === 1 && (
          <p>
            No single span meets all conditions, but some traces meet them on different spans.{" "}
            <a class="link" href={print(change(place, { q: across, as: "traces", sort: "" }))}>
              Show these traces
            </a>
          </p>
        )}
        {all.map(({ text, query: better, start, end }) => {
          const time = start !== null && end !== null && { from: start * 1000, to: end * 1000 };
          const params = {
            ...(better && { q: instead(better) }),
            ...(time && { from: String(time.from), to: String(time.to) }),
          };
          return (
            <p key={text}>
              {/* A clause that begins with the name of an attribute keeps its case. */}
              {text.replace(/^[a-z](?=[a-z]* )/, (letter) => letter.toUpperCase())}
              {text.endsWith("?") ? " " : ". "}
              {(better || time) && (
                <a class="link" href={print(change(place, params))}>
                  {better ? <code>{better}</code> : time && `Show ${period(time, utc)}`}
                </a>
              )}
            </p>
          );
        })}
        {note && <p class="quiet">{note}</p>}
      </div>
    </section>
  );
}
