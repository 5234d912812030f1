// Search: a query, its matches as points and as a table, and what is different about the selected.

import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { cost as costOf, queryName } from "../ask/api.ts";
import { rewrite, type Term } from "../ask/rewrite.ts";
import { volume } from "../ask/volume.ts";
import { useKeys } from "../keys.ts";
import { loadMore, Outdated, useMore } from "../later.tsx";
import { remember, rememberedJson } from "../memory.ts";
import { Ask } from "../parts/ask.tsx";
import { nextFrame } from "../parts/frame.ts";
import { placeOf } from "../parts/goto.tsx";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { Menu } from "../parts/menu.tsx";
import { costText, Waiting } from "../parts/progress.tsx";
import { Zoomed } from "../parts/shown.tsx";
import { parseOrder } from "../parts/table.tsx";
import { Tabs } from "../parts/tabs.tsx";
import { Take } from "../parts/take.tsx";
import { adjust, askAgain, open, step, usePlace, useRange } from "../place.ts";
import { attributesAmong, columnsOf, serviceOf } from "../search/columns.ts";
import {
  ALL_SELECTED,
  type Box,
  find,
  within as inTime,
  narrowed,
  parseBox,
  printBox,
  rowsStatement,
  SLOWEST_FIRST,
  tracesStatement,
} from "../search/data.ts";
import type { TextSearch } from "../search/fields.ts";
import { Plot } from "../search/plot.tsx";
import { Ran } from "../search/ran.tsx";
import { isUnresolved, Resolve } from "../search/resolve.tsx";
import { keepResult } from "../search/result.ts";
import { Selection } from "../search/selection.tsx";
import { ROWS_MAX, Rows, rowsShown } from "../search/table.tsx";
import { type Input, useInput } from "../search/text.ts";
import { attributesOf } from "../search/tokens.ts";
import { count, duration, type Range } from "../time.ts";
import { change, go, print } from "../url.ts";

const ALL = "{ }";
const TABS: [string, string][] = [
  ["spans", "Spans"],
  ["traces", "Traces"],
  ["series", "Over time"],
  ["flame", "Flame graph"],
];
const HISTORY = 200;
/** The table shows this many of the attributes that contain a text. */
const TEXT_COLUMNS_MAX = 3;
/** How long the plot lets the table go first. */
const ROWS_FIRST_MS = 400;

export function Search() {
  return isUnresolved(usePlace().params) ? <Resolve /> : <Resolved />;
}

function Resolved() {
  const place = usePlace();
  const { q: typed = ALL, cols = "" } = place.params;
  const within = useRange();
  const [isBusy, setBusy] = useState(true);
  const input = useInput(typed);
  const { search, tryAsText } = useSearch(input, within);
  // The old rows stay while the server reads the new input.
  const last = useRef({ input, search, tryAsText });
  if (input.query !== undefined || !input.load.isRunning) last.current = { input, search, tryAsText };
  const shown = last.current;
  useLayoutEffect(() => {
    document.title = `${typed} · Skein`;
  }, [typed]);
  const run = (next: string) => {
    const wanted = next.trim() || ALL;
    const elsewhere = placeOf(wanted, place);
    // SQL is searched for as a text, because spans contain statements.
    if (elsewhere.page === "trace" || elsewhere.page === "metrics") return open(elsewhere);
    keepQuery(wanted);
    // If the query is the same, run it again, because new spans may have arrived.
    if (wanted === typed) askAgain();
    else open(change(place, { q: wanted, sel: "", cols: serviceOf(wanted) === serviceOf(typed) ? cols : "" }));
  };
  return (
    <div class={`search${isBusy || !search ? " waiting" : ""}`}>
      <h1 class="hidden">Search</h1>
      <Ask query={typed === ALL ? "" : typed} range={within} run={run} action="Search" takesText>
        <History run={run} />
      </Ask>
      {shown.search ? (
        <>
          <Ran input={shown.input} search={shown.search} />
          <Results {...shown} search={shown.search} within={within} run={run} setBusy={setBusy} />
        </>
      ) : input.load.problem ? (
        <LoadStatus load={input.load} />
      ) : (
        <p class="notice quiet">{input.reading ? "Searching all attributes…" : "Loading…"}</p>
      )}
    </div>
  );
}

/**
 * `search` has the TraceQL for what was typed, or is undefined while that, or the fields with a text, are unknown. A message
 * such as `order_id=7 not found` looks like a query. After `tryAsText`, it is sought as a text if some span contains it.
 */
function useSearch(input: Input, within: Range): { search?: TextSearch; tryAsText: () => void } {
  const { typed, query, isText, reading } = input;
  const [tried, setTried] = useState("");
  const { state, data } = useLoad<TextSearch>(
    (signal) =>
      !reading || (!isText && tried !== typed)
        ? undefined
        : loadMore()
            .then((more) => more.textSearch(reading.text, within, signal))
            // The table and the plot run the same search, and show its error.
            .catch(() => ({ query: reading.text })),
    [reading, within, tried === typed],
  );
  const text = state === "done" ? data : undefined;
  return { search: query && !isText && !text?.isFound ? { query } : text, tryAsText: () => setTried(typed) };
}

interface ResultsProps {
  input: Input;
  search: TextSearch;
  within: Range;
  run: (query: string) => void;
  setBusy: (isBusy: boolean) => void;
  tryAsText: () => void;
}

function Results({ input, search, within, run, setBusy, tryAsText }: ResultsProps) {
  const place = usePlace();
  const { tz = "", sel = "", as = "spans", cols = "", whole } = place.params;
  const { typed, reading } = input;
  const { query } = search;
  const isText = search.isFound || input.isText;
  const name = useMemo(queryName, [query, within, whole]);
  const utc = tz === "utc";
  const box = inTime(parseBox(sel), within);
  const isCompared = box !== null || sel === ALL_SELECTED;
  const isPicture = as === "series" || as === "flame";
  /** The end of the table's question. The effects of the table run before those of this component. */
  const rowsEnd = useRef<Promise<unknown>>(Promise.resolve());

  // The name is new whenever the question is.
  const load = useLoad(
    async (signal) => {
      const started = performance.now();
      // The reader waits for the first rows, and the points take as much work. So let the rows be drawn first.
      await Promise.race([rowsEnd.current.then(nextFrame), new Promise((go) => setTimeout(go, ROWS_FIRST_MS))]);
      // If the minutes with spans stay unknown, the plot shows the whole time.
      const shown = async () => (whole ? within : (await volume(within, signal)).shown);
      const found = await find(
        query,
        within,
        shown().catch(() => within),
        signal,
        name,
      );
      return { ...found, took: performance.now() - started };
    },
    [name],
  );
  const found = load.data ?? null;
  const isDone = load.state === "done";
  const isMisspelt = load.problem?.includes("parse error at");
  const cost = useLoad((signal) => (isDone ? costOf(name, signal) : undefined), [isDone && found]).data;
  const { more, problem: moreProblem } = useMore(isPicture || isCompared || found?.spans === 0);
  useLayoutEffect(() => {
    setBusy(load.isRunning);
    // A valid query in braces is meant as one.
    if (!isText && (isMisspelt || (isDone && found?.spans === 0 && typed !== query))) tryAsText();
  }, [load.state, found]);

  // The old rows stay until the query is known. As a link, a failure gets its message.
  const filter = (where: Term[]) =>
    rewrite(query, { where }).then(
      (rewritten) => run(rewritten.query),
      () => open(change(place, { q: query, where: JSON.stringify(where) })),
    );
  const select = (next: Box | null) => (next ? step({ sel: printBox(next) }) : adjust({ sel: "" }));
  useKeys(isCompared ? { Escape: () => select(null) } : {});
  const chosen = cols.split(",").filter(Boolean);
  const [different, setDifferent] = useState<string[]>([]);
  const named = [
    ...(isText ? attributesOf(search.fields?.join(" ") ?? "").slice(0, TEXT_COLUMNS_MAX) : attributesOf(query)),
    ...(isCompared ? different : []),
  ];
  const order = parseOrder(place.params.sort ?? SLOWEST_FIRST);
  const statement = (limit: number) =>
    as === "traces"
      ? tracesStatement(query, within, box, order, limit)
      : rowsStatement(query, within, box, attributesAmong(columnsOf(chosen, named)), order, limit);
  return (
    <>
      {/* The field itself shows where a query is wrong. */}
      {load.state !== "loading" && !(isMisspelt && typed === query) && <LoadStatus load={load} />}
      {(load.isRunning || isDone) && (
        <>
          <div {...marked(load, "facts-bar")}>
            <Tabs
              label="Result view"
              options={TABS}
              chosen={as}
              choose={(kind) => adjust({ as: kind === "spans" ? "" : kind, sort: "" })}
            />
            {found && (
              <>
                <span role="status">
                  <b>{count(found.spans)}</b> {found.spans === 1 ? "span" : "spans"} in {count(found.traces)}{" "}
                  {found.traces === 1 ? "trace" : "traces"}
                  {found.estimate > found.spans && `, downsampled from about ${count(found.estimate)} spans`}
                </span>
                <span class="quiet">
                  {duration(found.took * 1e6)}
                  {cost && `, ${costText(cost)}`}
                </span>
              </>
            )}
            {found && found.spans > 0 && <Zoomed asked={within} shown={found.plotted} />}
            <span class="grow" />
            {/* The pictures have statements of their own. */}
            {!isPicture && (
              <Take
                statement={(isWhole) => statement(isWhole ? ROWS_MAX * 1000 : rowsShown)}
                rule={async () => (await loadMore()).searchRule(await narrowed(query, box))}
              />
            )}
          </div>
          {found?.spans === 0 ? (
            isDone &&
            more && (
              <more.Nothing
                query={query}
                range={within}
                utc={utc}
                text={isText ? typed : ""}
                across={reading?.across}
              />
            )
          ) : isPicture ? (
            <>
              {as === "series" && more && found && <more.OverTime query={query} range={found.plotted} utc={utc} />}
              {as === "flame" && more && <more.FlameOfMany query={query} range={within} />}
            </>
          ) : (
            <div class={`two${isCompared ? " compared" : ""}`}>
              <section class="card plot-card" aria-label="Duration">
                {found && (
                  <>
                    <Selection found={found} box={box} utc={utc} select={select} range={found.plotted} query={query} />
                    <Plot
                      found={found}
                      range={found.plotted}
                      box={box}
                      utc={utc}
                      select={select}
                      open={(trace, span) => {
                        // A point has no neighbours, unlike a row of the table.
                        keepResult({ url: print(place), traces: [] });
                        open(go(place, "trace", { span }, trace));
                      }}
                    />
                  </>
                )}
              </section>
              {isCompared && more && <more.Comparison query={query} range={within} box={box} found={setDifferent} />}
              <Rows
                key={as}
                query={query}
                range={within}
                total={found}
                box={box}
                order={order}
                chosen={chosen}
                named={named}
                statement={statement}
                asked={(end) => {
                  rowsEnd.current = end;
                }}
                filter={filter}
                utc={utc}
              />
            </div>
          )}
        </>
      )}
      {moreProblem && <Outdated />}
      {load.isRunning && <Waiting name={name} cancel={load.cancel} />}
    </>
  );
}

function keepQuery(query: string) {
  const others = queries().filter((other) => other !== query);
  remember("queries", JSON.stringify([query, ...others].slice(0, HISTORY)));
}

function queries(): string[] {
  return rememberedJson("queries", []);
}

function History({ run }: { run: (query: string) => void }) {
  const all = queries();
  return (
    <Menu kind="history" name="History">
      {(close) => (
        <div class="card menu">
          {all.length === 0 && <p class="quiet">No recent queries.</p>}
          {all.map((query) => (
            <button
              key={query}
              type="button"
              class="mono"
              onClick={() => {
                close();
                run(query);
              }}
            >
              {query}
            </button>
          ))}
        </div>
      )}
    </Menu>
  );
}
