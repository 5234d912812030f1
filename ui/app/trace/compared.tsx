// This trace beside another one: what takes longer, what is new and what is gone.

import { useMemo, useState } from "preact/hooks";
import { Refused, sqlRows } from "../ask/api.ts";
import type { Node } from "../flame/tree.ts";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { adjust, usePlace } from "../place.ts";
import { clock, count, duration } from "../time.ts";
import { go, print } from "../url.ts";
import { differing, mergedSides, type Pair, pairsOf, type Side, workText } from "./compare.ts";
import { correctSkew } from "./skew.ts";
import { Spans } from "./spans.ts";
import { spansStatement } from "./statement.ts";
import { targetsOf } from "./targets.ts";
import { treeOf } from "./tree.ts";

/** Differences below this part of the largest are left out at first. */
const SHARE_MIN = 0.02;
const ROWS_MAX = 2000;
const INDENT = 14;

interface Props extends Side {
  /** The id of the other trace. */
  other: string;
  colourOf: (service: string) => string;
}

export function Compared({ spans, tree, targets, other, colourOf }: Props) {
  const place = usePlace();
  const [isWhole, setWhole] = useState(false);
  const load = useLoad(
    async (signal): Promise<Side> => {
      const others = new Spans();
      await sqlRows(spansStatement(other), (table) => table.numRows > 0 && others.add(table), signal);
      if (others.length === 0) throw new Refused(404, `Trace ${other} was not found.`);
      correctSkew(others);
      // Without targets, calls are compared by their names alone.
      const targets = await targetsOf(other, others, signal).catch(() => new Map<number, string>());
      return { spans: others, tree: treeOf(others), targets };
    },
    [other],
  );
  const found = load.data;
  const pairs = useMemo(() => {
    if (!found) return [];
    const [own, other] = mergedSides({ spans, tree, targets }, found);
    return pairsOf(own, other);
  }, [found, spans, tree, targets]);
  const rows = useMemo(() => (isWhole ? pairs : differing(pairs, SHARE_MIN)).slice(0, ROWS_MAX), [pairs, isWhole]);
  const hasShorter = rows.some(({ longer }) => longer < 0);
  const most = rows.reduce((most, { longer }) => Math.max(most, Math.abs(longer)), 1);
  return (
    <section {...marked(load, "card list compared-traces")} aria-label="Compared with another trace">
      <header>
        {found ? (
          <Sentence spans={spans} other={found.spans} pairs={pairs} />
        ) : (
          <h2>Compared with {other.slice(0, 8)}…</h2>
        )}
        <span class="grow" />
        <a class="link" href={print(go(place, "trace", {}, other))}>
          Open the other trace
        </a>
        <button class="link" type="button" onClick={() => adjust({ vs: "" })}>
          Close comparison
        </button>
      </header>
      <LoadStatus load={load} text="Loading the other trace…" />
      {found && found.spans.orphans.length > 0 && (
        <p class="notice">The other trace is incomplete: some of its spans have a parent that is missing.</p>
      )}
      {found && (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls must be reached by keys.
        <div class="scroll" tabIndex={0} role="region" aria-label="Trace differences">
          <table class="rows-table">
            <thead>
              <tr>
                <th scope="col">Service and operation</th>
                <th scope="col" class="num">
                  This trace
                </th>
                <th scope="col" class="num">
                  Other trace, {clock(Number(found.spans.startNanos / 1_000_000n), place.params.tz === "utc", true)}
                </th>
                <th scope="col" colSpan={2}>
                  Difference
                </th>
              </tr>
            </thead>
            <tbody>
              {rows.map((pair, at) => (
                <Row key={at} pair={pair} most={most} hasShorter={hasShorter} colourOf={colourOf} />
              ))}
            </tbody>
          </table>
        </div>
      )}
      {found && pairs.length > rows.length && !isWhole && (
        <button class="btn more-rows" type="button" onClick={() => setWhole(true)}>
          Show {count(pairs.length - rows.length)} minor differences
        </button>
      )}
      {rows.length === ROWS_MAX && <p class="notice quiet">Showing the first {count(ROWS_MAX)} rows.</p>}
    </section>
  );
}

interface RowProps extends Pick<Props, "colourOf"> {
  pair: Pair;
  most: number;
  /** True if a row is shorter than in the other trace. Then bars are drawn in both directions. */
  hasShorter: boolean;
}

function Row({ pair: { own, other, depth, longer }, most, hasShorter, colourOf }: RowProps) {
  const either = (own ?? other) as Node;
  const kind = !own ? "gone" : !other ? "new" : "";
  return (
    <tr class={kind}>
      <td style={{ paddingLeft: `${16 + Math.min(depth, 20) * INDENT}px` }}>
        <i class="dot" style={{ background: colourOf(either.service) }} />
        {(depth === 0 || either.parent?.service !== either.service) && <b>{either.service.slice(0, 80)} </b>}
        {either.name.slice(0, 160) || "(no name)"}
      </td>
      <td class="num">{own ? figures(own, other) : <span class="quiet">gone</span>}</td>
      <td class="num">{other ? figures(other, own) : <span class="slower">new</span>}</td>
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
function figures({ spans, total }: Node, other: Node | null) {
  return (
    <>
      {Math.max(spans, other?.spans ?? 0) > 1 && (
        <span class="quiet">
          {count(spans)} {spans === 1 ? "span" : "spans, total"}{" "}
        </span>
      )}
      {duration(total)}
    </>
  );
}

/** The sentence that names the operation whose time on the critical path differs most. Other work delays nothing. */
function Sentence({ spans, other, pairs }: { spans: Spans; other: Spans; pairs: Pair[] }) {
  const longer = spans.to - spans.from - (other.to - other.from);
  const apart = ({ own, other }: Pair) => (own?.path ?? 0) - (other?.path ?? 0);
  const [first] = [...pairs].sort((a, b) => (longer > 0 ? apart(b) - apart(a) : apart(a) - apart(b)));
  const either = first && ((first.own ?? first.other) as Node);
  return (
    <h2>
      {duration(Math.abs(longer))} {longer > 0 ? "longer" : "shorter"} than the other
      {either && (
        <>
          , {Math.abs(apart(first)) > Math.abs(longer) / 2 ? "most of it" : "the largest part"} in{" "}
          <b>{either.name.slice(0, 100)}</b>: {callsText(first.own, first.other)} instead of{" "}
          {callsText(first.other, first.own)} <span class="quiet">(on the critical path)</span>
        </>
      )}
    </h2>
  );
}

function callsText(node: Node | null, other: Node | null): string {
  return workText(node?.spans ?? 0, node?.path ?? 0, other?.spans ?? 0, node?.longest);
}
