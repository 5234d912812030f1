// Instead of an empty result: what would find something.

import { useEffect, useState } from "preact/hooks";
import { searchWarning, sql } from "../ask/api.ts";
import { text, time, within } from "../ask/sql.ts";
import { usePlace } from "../place.ts";
import { clock, count, type Range } from "../time.ts";
import { change, print } from "../url.ts";
import { termsOf } from "./tokens.ts";

/** Finds the conditions without which there would be matches: one statement counts them all. */
function Without({ query, range }: { query: string; range: Range }) {
  const place = usePlace();
  const [counts, setCounts] = useState<number[]>([]);
  const terms = termsOf(query);
  const rest = (at: number) => `{ ${terms.filter((_, other) => other !== at).join(" && ")} }`;
  useEffect(() => {
    if (terms.length < 2) return;
    const stop = new AbortController();
    const columns = terms.map(
      (_, at) => `(SELECT count(*) FROM traceql(${text(rest(at))}, ${within(range)})) AS n${at}`,
    );
    sql(`SELECT ${columns.join(", ")}`, stop.signal).then(
      ([row]) => setCounts(terms.map((_, at) => Number(row[`n${at}`]))),
      () => setCounts([]),
    );
    return () => stop.abort();
  }, [query, range]);
  return (
    <ul>
      {terms.map(
        (term, at) =>
          counts[at] > 0 && (
            <li key={term}>
              Without <code>{term}</code> there are{" "}
              <a class="link" href={print(change(place, { q: rest(at) }))}>
                {count(counts[at])} {counts[at] === 1 ? "span" : "spans"}
              </a>
            </li>
          ),
      )}
    </ul>
  );
}

/** Says that a pattern cannot match, because its attribute has numbers. */
function PatternWarning({ query, range }: { query: string; range: Range }) {
  const [warning, setWarning] = useState<string | null>(null);
  useEffect(() => {
    setWarning(null);
    if (!/[=!]~/.test(query)) return;
    const stop = new AbortController();
    searchWarning(query, range, stop.signal).then(setWarning, () => {});
    return () => stop.abort();
  }, [query, range]);
  return warning === null ? null : (
    <p class="notice" role="status">
      {warning}
    </p>
  );
}

/** The latest match is looked for within these many hours, one after the other, and only then at all times. */
const HOURS = [2, 24];

/** The start of the latest match in Unix milliseconds; null if there is none at all. */
async function latestMatch(query: string, signal: AbortSignal): Promise<number | null> {
  const bounds = HOURS.map((hours) => `WHERE start_time >= ${time(Date.now() - hours * 3_600_000)}`);
  for (const bound of [...bounds, ""]) {
    const [row] = await sql(`SELECT max(start_time) AS latest FROM traceql(${text(query)}) ${bound}`, signal);
    if (typeof row?.latest === "number") return row.latest;
  }
  return null;
}

/** Says where the latest match is, since most empty results have the wrong time. */
export function Nothing({ query, range, utc }: { query: string; range: Range; utc: boolean }) {
  const { from, to } = range;
  const place = usePlace();
  const [latest, setLatest] = useState<number | null | undefined>(undefined);
  useEffect(() => {
    const stop = new AbortController();
    latestMatch(query, stop.signal).then(setLatest, () => setLatest(undefined));
    return () => stop.abort();
  }, [query]);
  const end = Math.ceil((latest ?? 0) / 60_000) * 60_000 + 60_000;
  return (
    <section class="card empty">
      <h2>
        Nothing in {clock(from, utc)} – {clock(to, utc)}.
      </h2>
      {latest === null && <p>No span at any time matches this query.</p>}
      <PatternWarning query={query} range={range} />
      <Without query={query} range={range} />
      {typeof latest === "number" && (
        <>
          <p>The latest match is from {clock(latest, utc, true)}.</p>
          <a class="btn main" href={print(change(place, { from: String(end - 3_600_000), to: String(end) }))}>
            Show the hour before it
          </a>
        </>
      )}
    </section>
  );
}
