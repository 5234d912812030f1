// This trace beside another one: what takes longer, what is new and what is gone.

import { useMemo, useState } from "preact/hooks";
import { Refused, sql } from "../ask/api.ts";
import { text } from "../ask/sql.ts";
import { shortId } from "../home/names.ts";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { adjust, usePlace } from "../place.ts";
import { clock, count, duration } from "../time.ts";
import { go, print } from "../url.ts";
import {
  type Causes,
  causesOf,
  differing,
  PATHS_MAX,
  type Pair,
  pathsOf,
  type Traces,
  type Work,
  workText,
} from "./compare.ts";

/** Differences below this part of the largest are left out at first. */
const SHARE_MIN = 0.02;
const ROWS_MAX = 2000;
const INDENT = 14;

interface Props extends Traces {
  colourOf: (service: string) => string;
}

interface Comparison {
  /** The start of the other trace in Unix milliseconds. */
  start: number;
  /** True if a span of the other trace lacks its parent. */
  isIncomplete: boolean;
  causes: Causes;
  pairs: Pair[];
}

async function factsOf(id: string, signal: AbortSignal) {
  const [{ first_start, orphans, spans }] = await sql(
    `SELECT min(start_time) AS first_start, count(*) FILTER (WHERE depth = 0 AND parent_span_id IS NOT NULL) AS orphans,
       count(*) AS spans FROM span_tree(${text(id)})`,
    signal,
  );
  if (spans === 0) throw new Refused(404, `Trace ${id} was not found.`);
  return { start: Number(first_start), isIncomplete: Number(orphans) > 0 };
}

export function Compared({ colourOf, ...traces }: Props) {
  const { id, other } = traces;
  const place = usePlace();
  const [isWhole, setWhole] = useState(false);
  const load = useLoad<Comparison>(
    async (signal, show) => {
      const [facts, causes] = await Promise.all([factsOf(other, signal), causesOf(traces, signal)]);
      // The call paths of a very deep trace can exceed the memory of a query. Its causes are still shown then.
      show({ ...facts, causes, pairs: [] });
      return { ...facts, causes, pairs: await pathsOf(traces, signal) };
    },
    [id, other],
  );
  const found = load.data;
  const pairs = found?.pairs ?? [];
  const rows = useMemo(() => (isWhole ? pairs : differing(pairs, SHARE_MIN)).slice(0, ROWS_MAX), [found, isWhole]);
  const hasShorter = rows.some(({ longer }) => longer < 0);
  const most = rows.reduce((most, { longer }) => Math.max(most, Math.abs(longer)), 1);
  return (
    <section {...marked(load, "card list compared-traces")} aria-label="Compared with another trace">
      <header>
        {found ? <Sentence {...found.causes} /> : <h2>Compared with {shortId(other)}…</h2>}
        <span class="grow" />
        <a class="link" href={print(go(place, "trace", {}, other))}>
          Open the other trace
        </a>
        <button class="link" type="button" onClick={() => adjust({ vs: "" })}>
          Close comparison
        </button>
      </header>
      <LoadStatus load={load} text="Loading the other trace…" />
      {found?.isIncomplete && (
        <p class="notice">The other trace is incomplete: some of its spans have a parent that is missing.</p>
      )}
      {found && pairs.length > 0 && (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls must be reached by keys.
        <div class="scroll" tabIndex={0} role="region" aria-label="Trace differences">
          <table class="rows-table">
            <thead>
              <tr>
                <th scope="col">Service and operation</th>
                <th scope="col" class="num minor">
                  This trace
                </th>
                <th scope="col" class="num minor">
                  Other trace, {clock(found.start, place.params.tz === "utc", true)}
                </th>
                <th scope="col" colSpan={2}>
                  Difference
                </th>
              </tr>
            </thead>
            <tbody>
              {rows.map((pair, at) => (
                <Row
                  key={at}
                  pair={pair}
                  above={rows[at - 1]}
                  most={most}
                  hasShorter={hasShorter}
                  colourOf={colourOf}
                />
              ))}
            </tbody>
          </table>
        </div>
      )}
      {found && pairs.length > rows.length && !isWhole && (
        <button class="btn more-rows" type="button" onClick={() => setWhole(true)}>
          Show {count(pairs.length - rows.length)} minor{" "}
          {pairs.length - rows.length === 1 ? "difference" : "differences"}
        </button>
      )}
      {rows.length === ROWS_MAX && <p class="notice quiet">Showing the first {count(ROWS_MAX)} rows.</p>}
      {pairs.length === PATHS_MAX && (
        <p class="notice quiet">The table covers only the first {count(PATHS_MAX)} call paths.</p>
      )}
    </section>
  );
}

interface RowProps extends Pick<Props, "colourOf"> {
  pair: Pair;
  /** The previous row. */
  above?: Pair;
  most: number;
  /** True if a row is shorter than in the other trace. Then bars are drawn in both directions. */
  hasShorter: boolean;
}

function Row({ pair: { service, name, own, other, depth, longer }, above, most, hasShorter, colourOf }: RowProps) {
  const kind = own.spans === 0 ? "gone" : other.spans === 0 ? "new" : "";
  return (
    <tr class={kind}>
      <td class="fluid" style={{ paddingLeft: `min(30vw, ${16 + Math.min(depth, 20) * INDENT}px)` }}>
        <i class="dot" style={{ background: colourOf(service) }} />
        {(depth === 0 || above?.service !== service) && <b>{service.slice(0, 80)} </b>}
        {name.slice(0, 160) || "(no name)"}
      </td>
      <td class="num minor">{own.spans > 0 ? figures(own, other) : <span class="quiet">gone</span>}</td>
      <td class="num minor">{other.spans > 0 ? figures(other, own) : <span class="slower">new</span>}</td>
      <td class={`num ${longer > 0 ? "slower" : "quiet"}`}>
        {longer < 0 ? "−" : "+"}
        {duration(Math.abs(longer))}
      </td>
      <td class="apart-bar" aria-hidden="true">
        <i
          class={longer > 0 ? `longer${hasShorter ? "" : " only"}` : "shorter"}
          style={{ width: `${((hasShorter ? 50 : 100) * Math.abs(longer)) / most}%` }}
        />
      </td>
    </tr>
  );
}

/** The sum, not the mean: the difference is that of the sums, and one slow span would vanish in a mean. */
function figures({ spans, total }: Work, other: Work) {
  return (
    <>
      {Math.max(spans, other.spans) > 1 && (
        <span class="quiet">
          {count(spans)} {spans === 1 ? "span" : "spans, total"}{" "}
        </span>
      )}
      {duration(total)}
    </>
  );
}

/** The sentence that names the operation whose time on the critical path differs most. */
function Sentence({ pairs, longer }: Causes) {
  const first = pairs.find((pair) => pair.longer * longer > 0);
  return (
    <h2>
      {duration(Math.abs(longer))} {longer > 0 ? "longer" : "shorter"} than the other
      {first && (
        <>
          , {first.longer / longer > 0.5 ? "most of it" : "the largest part"} in <b>{first.name.slice(0, 100)}</b>:{" "}
          {workText(first.own, first.other)} instead of {workText(first.other, first.own)}
        </>
      )}{" "}
      <span class="quiet">(on the critical path)</span>
    </h2>
  );
}
