// One trace: the sentence that says where its time went, the waterfall as evidence, and the selected
// span beside it.

import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { problemText, showWarning, sql, sqlRows } from "../ask/api.ts";
import { text } from "../ask/sql.ts";
import { FlameByTime } from "../flame/bytime.tsx";
import { merged } from "../flame/tree.ts";
import { Flame } from "../flame/view.tsx";
import { shortId } from "../home/names.ts";
import { nextFrame } from "../parts/frame.ts";
import { Tabs } from "../parts/tabs.tsx";
import { adjust, place, rangeHere, replace, usePlace } from "../place.ts";
import { textSearch } from "../search/fields.ts";
import { readingOf } from "../search/text.ts";
import { count } from "../time.ts";
import { COLOURS } from "../trace/colours.ts";
import { Compared } from "../trace/compared.tsx";
import { groupsOf } from "../trace/groups.ts";
import { addDetails, analysed, colourOf, type Loaded, rowOf } from "../trace/loaded.ts";
import { TraceServices, TraceTable } from "../trace/others.tsx";
import { Panel } from "../trace/panel.tsx";
import { Spans } from "../trace/spans.ts";
import { type Stack, Stacks } from "../trace/stacks.tsx";
import { spansStatement } from "../trace/statement.ts";
import { Summary, titleOf } from "../trace/summary.tsx";
import { VIEWS, ViewTabs, WATERFALL } from "../trace/tabs.tsx";
import { Tools } from "../trace/tools.tsx";
import { UsualOne } from "../trace/usual.tsx";
import { Waterfall } from "../trace/waterfall.ts";
import { Why } from "../trace/why.tsx";
import { go, type Place, print } from "../url.ts";

/** The longest time for which spans are read without showing them. */
const DRAW_MS = 200;
/** If the first part of an answer has this many spans, more parts are likely to follow. */
const LARGE_SPANS = 4096;

type State =
  | { kind: "loading"; count: number }
  | { kind: "none" }
  | { kind: "failed"; why: string }
  | { kind: "shown"; loaded: Loaded };

export function TraceView() {
  const place = usePlace();
  const id = place.trace;
  const [state, setState] = useState<State>({ kind: "loading", count: 0 });
  const [attempt, setAttempt] = useState(0);
  const host = useRef<HTMLDivElement>(null);
  const waterfall = useRef<Waterfall>(null);
  const [selected, setSelected] = useState(-1);
  /** On a small screen the details are a sheet above the page. */
  const [isSheetOpen, setSheetOpen] = useState(false);

  const [stacks, setStacks] = useState<Stack[]>([]);

  const select = (span: number) => {
    setSelected(span);
    waterfall.current?.select(span);
  };

  // The answer may be there before the browser has drawn the empty page.
  useLayoutEffect(() => {
    const stop = new AbortController();
    const spans = new Spans();
    setState({ kind: "loading", count: 0 });
    setSelected(-1);
    document.title = `${shortId(id)} · Skein`;
    let loaded: Loaded | undefined;
    const view = new Waterfall(host.current as HTMLElement, (span) => {
      select(span);
      if (loaded) adjust({ span: spans.spanId(span), open: loaded.rows.changes });
    });
    waterfall.current = view;
    const finish = async (broken: string) => {
      if (stop.signal.aborted) return;
      if (spans.length === 0) {
        setState(broken ? { kind: "failed", why: broken } : { kind: "none" });
        return;
      }
      adjust({ typed: "" });
      const whole = analysed(id, spans, broken);
      loaded = whole;
      whole.rows.repeat(place.params.open ?? "");
      const wanted = place.params.span ? spans.find(place.params.span) : -1;
      if (wanted >= 0) whole.rows.reveal(wanted, true);
      document.title = `${titleOf(spans)} · Skein`;
      const telling = whole.origin >= 0 ? whole.origin : (whole.headline.groups[0]?.span ?? 0);
      const first = wanted >= 0 ? wanted : rowOf(whole, telling);
      setState({ kind: "shown", loaded: whole });
      // The reader sees the headline first, and a frame later the details of its span.
      await nextFrame();
      if (stop.signal.aborted) return;
      setSelected(first);
      // A trace opens at its root, unless the address names a span.
      view.select(first, wanted >= 0);
      addDetails(whole, (detailed) => setState({ kind: "shown", loaded: detailed }), stop.signal);
    };
    // A large trace comes faster than it can be read. Its first spans are drawn at once, later ones after each pause.
    let [drawnSpans, drawnAt] = [0, Number.NEGATIVE_INFINITY];
    const drawSoFar = async () => {
      drawnSpans = spans.length;
      setState({ kind: "loading", count: spans.length });
      // Preact draws in a microtask. Until then the waterfall may be hidden, and has no size.
      await Promise.resolve();
      view.show({ spans, colourOf: () => "var(--s7)", found: null });
      view.drawNow();
      await nextFrame();
      drawnAt = performance.now();
    };
    const add = async (table: Parameters<Spans["add"]>[0]) => {
      if (spans.length > drawnSpans && performance.now() - drawnAt >= DRAW_MS) await drawSoFar();
      spans.add(table);
      if (drawnSpans === 0 && spans.length >= LARGE_SPANS) await drawSoFar();
    };
    sqlRows(spansStatement(id), add, stop.signal).then(
      (headers) => {
        showWarning(headers, stop.signal);
        finish("");
      },
      (error) => finish(problemText(error)),
    );
    return () => {
      stop.abort();
      view.end();
    };
  }, [id, attempt]);

  const loaded = state.kind === "shown" ? state.loaded : undefined;
  // An empty waterfall says nothing, and drawing it would delay the first picture with spans.
  const hasRows = state.kind === "shown" || (state.kind === "loading" && state.count > 0);
  const { view = WATERFALL, vs = "" } = place.params;
  /** Selects a span, and puts it into the address. */
  const choose = (span: number) => {
    select(span);
    if (loaded) adjust({ span: loaded.spans.spanId(span), open: loaded.rows.changes });
  };
  /** Opens the waterfall at a span that another view names. */
  const showSpan = (span: number) => {
    if (!loaded) return;
    loaded.rows.reveal(span, true);
    adjust({ view: "", span: loaded.spans.spanId(span) });
    select(span);
  };
  /** Opens the waterfall at a row that the sentences on top name. */
  const showRow = (span: number) => {
    adjust({ view: "", vs: "" });
    choose(span);
  };
  // A link may lead to another span of the same trace, and the browser's history back from there.
  useEffect(() => {
    const named = loaded && selected >= 0 && place.params.span ? loaded.spans.find(place.params.span) : -1;
    if (!loaded || named < 0 || loaded.spans.spanId(selected) === place.params.span) return;
    loaded.rows.reveal(named, true);
    select(named);
  }, [place.params.span]);
  const colourByName = (service: string) => {
    const number = loaded?.spans.services.all.indexOf(service) ?? -1;
    return loaded && number >= 0 ? colourOf(loaded)(number) : "var(--s7)";
  };
  return (
    <div class="trace">
      {loaded ? (
        <Summary {...loaded} />
      ) : (
        state.kind === "loading" && (
          <div class="hd">
            <Loading count={state.count} />
          </div>
        )
      )}
      {loaded && <Why loaded={loaded} select={(span) => showRow(rowOf(loaded, span))} />}
      {state.kind === "none" && <None id={id} retry={() => setAttempt(attempt + 1)} />}
      {state.kind === "failed" && (
        <p class="notice bad" role="alert">
          {state.why}{" "}
          <button class="link" type="button" onClick={() => setAttempt(attempt + 1)}>
            Try again
          </button>
        </p>
      )}
      {loaded && vs && <Compared id={id} other={vs} colourOf={colourByName} />}
      {/* Without its key, Preact would reuse this element for the heading of the next trace, and drop the waterfall. */}
      <div
        key="wrap"
        class={`wrap${view !== WATERFALL ? " alone" : loaded?.calls.total.calls ? " with-calls" : ""}`}
        hidden={!hasRows || vs !== ""}
      >
        <div class="spans">
          <section class="card waterfall" aria-label={VIEWS.find(([key]) => key === view)?.[1] ?? "Waterfall"}>
            {loaded && view !== WATERFALL && (
              <div class="tools">
                <ViewTabs />
              </div>
            )}
            {loaded && view === WATERFALL && waterfall.current && (
              <Tools loaded={loaded} view={waterfall.current} selected={selected} select={select} />
            )}
            <div ref={host} class="grid" hidden={view !== WATERFALL} />
            {loaded && view === WATERFALL && <Legend loaded={loaded} />}
            {loaded && view === "flame" && <FlameOfTrace loaded={loaded} showSpan={showSpan} />}
            {loaded && view === "table" && <TraceTable loaded={loaded} colourOf={colourByName} select={showSpan} />}
            {loaded && view === "services" && <TraceServices id={id} spans={loaded.spans} tree={loaded.tree} />}
          </section>
          <Stacks stacks={stacks} />
        </div>
        {loaded && selected >= 0 && view === WATERFALL && (
          <div class={`beside${isSheetOpen ? " open" : ""}`}>
            <button
              class="btn handle"
              type="button"
              aria-expanded={isSheetOpen}
              onClick={() => setSheetOpen(!isSheetOpen)}
            >
              {isSheetOpen ? "Close details" : `Details of ${loaded.spans.labels(selected)[1]}`}
            </button>
            <Panel
              key={`${selected} ${loaded.rows.members(selected)}`}
              loaded={loaded}
              span={selected}
              members={loaded.rows.members(selected)}
              colour={colourOf(loaded)(loaded.spans.service[selected])}
              showStacks={setStacks}
              showAll={() => {
                loaded.rows.toggle(selected, true);
                choose(selected);
                setState({ kind: "shown", loaded: { ...loaded } });
              }}
            />
            {/* On a small screen this sheet covers the stack traces below the waterfall. */}
            <Stacks stacks={stacks} />
            <UsualOne traceId={id} spans={loaded.spans} />
          </div>
        )}
      </div>
    </div>
  );
}

const FLAMES: [string, string][] = [
  ["weight", "Aggregated"],
  ["time", "Timeline"],
];

/** Alike ways added up, or each span in its time. */
function FlameOfTrace({ loaded, showSpan }: { loaded: Loaded; showSpan: (span: number) => void }) {
  const { spans, tree, colours } = loaded;
  const { by = "weight" } = usePlace().params;
  const nodes = useMemo(() => merged(spans, tree), [spans, tree]);
  return (
    <div class="other-view">
      <Tabs
        kind="flame-tabs"
        label="Flame graph layout"
        options={FLAMES}
        chosen={by}
        choose={(key) => adjust({ by: key === "weight" ? "" : key })}
      />
      {by === "time" ? (
        <FlameByTime loaded={loaded} showSpan={showSpan} />
      ) : (
        <Flame
          nodes={nodes}
          colourOf={(service) => colours[spans.services.all.indexOf(service)] ?? COLOURS}
          choose={({ service, name }) => {
            const found = groupsOf(spans).find((group) => group.service === service && group.name === name);
            if (found) showSpan(found.longest);
          }}
        />
      )}
    </div>
  );
}

function Loading({ count: spans }: { count: number }) {
  return (
    <p class="quiet" role="status">
      {spans > 0 ? `${count(spans)} spans loaded…` : "Loading trace…"}
    </p>
  );
}

const SPAN_ID_DIGITS = 16;

/** The ID may be that of a span, which logs contain too. One that was typed may also be that of a request. */
async function elsewhere(id: string, signal: AbortSignal): Promise<Place | undefined> {
  const statement = `SELECT trace_id FROM spans WHERE span_id = ${text(id)} LIMIT 1`;
  const [span] = id.length === SPAN_ID_DIGITS ? await sql(statement, signal) : [];
  if (span) return go(place(), "trace", { span: id }, String(span.trace_id));
  if (!place().params.typed) return undefined;
  const { isFound } = await textSearch((await readingOf(id, signal)).text, rangeHere(), signal);
  return isFound ? go(place(), "search", { q: id }) : undefined;
}

function None({ id, retry }: { id: string; retry: () => void }) {
  useEffect(() => {
    const stop = new AbortController();
    elsewhere(id, stop.signal).then(
      (found) => found && replace(found),
      () => {},
    );
    return () => stop.abort();
  }, [id]);
  return (
    <section class="card empty" role="status">
      <h1>No trace {id}</h1>
      <p>
        No stored span has this trace ID. The trace may not have been ingested yet, or may be past its retention period.
      </p>
      <button class="btn main" type="button" onClick={retry}>
        Retry
      </button>{" "}
      <a class="btn" href={print(go(place(), "search", { q: id }))}>
        Search for it as text
      </a>
    </section>
  );
}

function Legend({ loaded: { spans, rows, events, calls } }: { loaded: Loaded }) {
  return (
    <footer class="legend">
      <span>
        <i class="own" />
        self time or remote wait, child spans
      </span>
      <span>
        <i class="path" />
        critical path
      </span>
      <span>
        <b class="many">n ×</b>
        similar spans, collapsed
      </span>
      {events.times.size > 0 && (
        <span>
          <i class="event" />
          event
        </span>
      )}
      {calls.total.calls > 0 && <span>tokens: in → out</span>}
      <span class="grow" />
      <span>
        {count(rows.length)} {rows.length === 1 ? "row" : "rows"} for {count(spans.length)}{" "}
        {spans.length === 1 ? "span" : "spans"}
      </span>
    </footer>
  );
}
