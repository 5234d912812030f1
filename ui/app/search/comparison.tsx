// How the traces of the selected spans differ from others: where their time goes, what they have in common, and how
// they fail.

import { useEffect, useState } from "preact/hooks";
import { type Difference, type Differences, differences } from "../ask/analysis.ts";
import { problemText, sql } from "../ask/api.ts";
import { text, within } from "../ask/sql.ts";
import { quote, withTerm } from "../ask/traceql.ts";
import { place } from "../place.ts";
import { clock, count, type Range } from "../time.ts";
import { serviceOf } from "./columns.ts";
import { type Box, comparisonOf } from "./data.ts";
import { ExtraTime, Group } from "./differences.tsx";

/** Columns of the table for attributes that differ. */
const COLUMNS = 3;

interface ComparisonProps {
  query: string;
  range: Range;
  /** Null compares all matches with similar traces that do not match. */
  box: Box | null;
  run: (query: string) => void;
  /** Is called with the attributes that differ most. They become columns of the table. */
  found: (attributes: string[]) => void;
}

export function Comparison({ query, range, box, run, found }: ComparisonProps) {
  const [state, setState] = useState<{ key: string; answer?: Differences; problem?: string }>();
  const parameters = comparisonOf(query, range, box, place().params.during);
  const key = JSON.stringify(parameters);
  // The key contains all values that the effect depends on.
  useEffect(() => {
    const stop = new AbortController();
    differences(parameters, stop.signal).then(
      (answer) => {
        setState({ key, answer });
        const isColumn = ({ group, key, service }: Difference) =>
          group === "common" && /^(span|resource)\.[^"]*$/.test(key) && [service, ""].includes(serviceOf(query));
        found([...new Set(answer.differences.filter(isColumn).map(({ key }) => key))].slice(0, COLUMNS));
      },
      (error) => !stop.signal.aborted && setState({ key, problem: problemText(error) }),
    );
    return () => stop.abort();
  }, [key]);
  /** The value may be on another span of the traces. Then no match has it, and the search goes on at that span. */
  const follow = async ({ condition, service }: Difference) => {
    const narrowed = withTerm(query, condition);
    const rows = await sql(`SELECT 1 FROM traceql(${text(narrowed)}, ${within(range)}) LIMIT 1`).catch(() => []);
    run(
      rows.length > 0 ? narrowed : `{ ${service ? `resource.service.name = ${quote(service)} && ` : ""}${condition} }`,
    );
  };
  const isBusy = state?.key !== key;
  const answer = state?.answer;
  const group = (name: Difference["group"]) => answer?.differences.filter(({ group }) => group === name) ?? [];
  return (
    <section class={`card different${isBusy ? " busy" : ""}`} aria-label="Differences" aria-busy={isBusy}>
      <header>
        <h2>What is different about {box ? "the selection" : "these traces"}</h2>
        {answer && (
          <p class="quiet">
            {answer.sampled && "Sampled: "}
            <i class="mark" />
            {count(answer.selected)} traces, compared with <i class="mark rest" />
            {count(answer.others)} others
          </p>
        )}
      </header>
      {box && <ExtraTime query={query} range={range} box={box} />}
      {!state && <p class="empty quiet">Comparing all attributes…</p>}
      {state?.problem && <p class="notice bad">{state.problem}</p>}
      {answer?.thinned_until && (
        <p class="notice quiet">
          Traces before {clock(answer.thinned_until * 1000, place().params.tz === "utc")} are downsampled and excluded.
        </p>
      )}
      {answer && Math.min(answer.selected, answer.others) === 0 && (
        <p class="empty">A comparison needs traces both inside and outside the selection.</p>
      )}
      {answer && Math.min(answer.selected, answer.others) > 0 && (
        <>
          <Group title="Common attributes" differences={group("common")} follow={follow} />
          {group("failure").length > 0 && <Group title="Symptoms" differences={group("failure")} follow={follow} />}
          {answer.omitted > 0 && <p class="measure quiet">{count(answer.omitted)} smaller differences omitted.</p>}
        </>
      )}
    </section>
  );
}
