// How the traces of the selected spans differ from others: where their time goes, what they have in common, and how
// they fail.

import { useLayoutEffect } from "preact/hooks";
import { changes, type Difference, differences } from "../ask/analysis.ts";
import type { Term } from "../ask/rewrite.ts";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { place } from "../place.ts";
import { clock, count, type Range } from "../time.ts";
import { change, print } from "../url.ts";
import { baselineOf } from "./baseline.ts";
import { isOwnAttribute, serviceOf } from "./columns.ts";
import { ofOtherIncidents } from "./concurrent.ts";
import { type Box, comparisonOf, narrowed } from "./data.ts";
import { ExtraTime, Group } from "./differences.tsx";

/** Columns of the table for attributes that differ. */
const COLUMNS = 3;

interface ComparisonProps {
  query: string;
  range: Range;
  /** Null compares all matches with similar traces that do not match. */
  box: Box | null;
  /** Is called with the attributes that differ most. They become columns of the table. */
  found: (attributes: string[]) => void;
}

export function Comparison({ query, range, box, found }: ComparisonProps) {
  const { during, incident: linked } = place().params;
  // A selection that the reader drags is no longer the incident.
  const incident = (box ? box.isIncident : during) ? linked : undefined;
  const load = useLoad(
    async (signal) => {
      const [q, baseline] = await Promise.all([
        narrowed(query, box, signal),
        box ? baselineOf(query, range, box, signal) : query,
      ]);
      const [compared, detected] = await Promise.all([
        differences({ q, ...comparisonOf(baseline, range, box, during) }, signal),
        incident ? changes(range, signal) : undefined,
      ]);
      const foreign = incident && detected ? ofOtherIncidents(compared.differences, detected.incidents, incident) : [];
      const own = compared.differences.filter((difference) => !foreign.includes(difference));
      return { ...compared, differences: own, foreign, box, baseline, isNarrowed: baseline !== query };
    },
    [query, incident, JSON.stringify([box, comparisonOf(query, range, box, during)])],
  );
  const answer = load.data;
  useLayoutEffect(() => {
    const isColumn = (difference: Difference) => difference.group === "common" && isOwnAttribute(difference, query);
    if (answer) found([...new Set(answer.differences.filter(isColumn).map(({ key }) => key))].slice(0, COLUMNS));
  }, [answer]);
  const follow = ({ service }: Difference, term: Term, params: Record<string, string> = {}) => {
    const isElsewhere = service && service !== serviceOf(query);
    const terms: Term[] = isElsewhere ? [["resource.service.name", "=", service], term] : [term];
    return print(change(place(), { q: query, follow: JSON.stringify(terms), sel: "", during: "", ...params }));
  };
  const group = (name: Difference["group"]) => answer?.differences.filter(({ group }) => group === name) ?? [];
  return (
    <section {...marked(load, "card different")} aria-label="Differences">
      <header>
        <h2>What is different about {box ? "the selection" : "these traces"}</h2>
        {answer && (
          <p class="quiet">
            {answer.sampled && "Sampled: "}
            <i class="mark" />
            {answer.box && !answer.sampled ? "Its" : count(answer.selected)} traces, compared with{" "}
            <i class="mark rest" />
            {/* The plot counts the spans that start in the range. The server's count of the traces that overlap it would differ. */}
            {answer.box && !answer.sampled && !answer.isNarrowed ? "the" : count(answer.others)} other traces
            {answer.isNarrowed && " with the same operations"}
          </p>
        )}
      </header>
      {answer?.box && !load.isRunning && <ExtraTime query={answer.baseline} range={range} box={answer.box} />}
      <LoadStatus load={load} text="Comparing all attributes…" />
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
          {answer.foreign.length > 0 && (
            <Group title="Evidence of other incidents" differences={answer.foreign} follow={follow} />
          )}
          {answer.omitted > 0 && <p class="measure quiet">{count(answer.omitted)} smaller differences omitted.</p>}
        </>
      )}
    </section>
  );
}
