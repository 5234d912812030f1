// The tools of the waterfall: finding, zooming, and going from span to span, with the mouse and with keys.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { useKeys } from "../keys.ts";
import { adjust, step as stepTo, usePlace } from "../place.ts";
import { count, duration } from "../time.ts";
import { useFind } from "./find.ts";
import { colourOf, type Loaded } from "./loaded.ts";
import { drawMinimap } from "./minimap.ts";
import { notesOf } from "./notes.ts";
import { ERROR, type Spans } from "./spans.ts";
import { ViewTabs } from "./tabs.tsx";
import type { Waterfall } from "./waterfall.ts";

interface ToolsProps {
  loaded: Loaded;
  view: Waterfall;
  selected: number;
  select: (span: number) => void;
}

export function Tools({ loaded, view, selected, select }: ToolsProps) {
  const { spans, tree, rows, headline } = loaded;
  const place = usePlace();
  const map = useRef<HTMLCanvasElement>(null);
  const field = useRef<HTMLInputElement>(null);
  const [zoom, setZoom] = useState(() => parseZoom(spans, place.params.zoom));
  useLayoutEffect(() => setZoom(parseZoom(spans, place.params.zoom)), [spans, place.params.zoom]);
  /** Zooms to a part of the time, and puts it into the address. */
  const zoomTo = (part: [number, number]) => {
    setZoom(part);
    const zoom = printZoom(spans, part);
    if (zoom !== (place.params.zoom ?? "")) stepTo({ zoom });
  };
  const showAll = () => zoomTo([spans.from, spans.to]);
  const [words, setWords] = useState(place.params.find ?? "");
  const found = useFind(loaded, words);
  /** True from Enter until the matches are known. */
  const [isSeeking, setSeeking] = useState(false);

  const show = () =>
    view.show({
      spans,
      tree,
      rows,
      colourOf: colourOf(loaded),
      found: found.marks,
      events: loaded.events.times,
      codeOf: (span) => loaded.failures.get(span)?.code ?? "",
      notesOf: (span) => notesOf(loaded, span),
    });
  // Use layout effects, or the first frame shows the rows and times of a trace that is still loading.
  useLayoutEffect(show, [loaded, found.marks]);
  useLayoutEffect(() => view.zoom(...zoom), [zoom, view]);
  useEffect(() => view.focus(), [loaded.spans]);
  // The rows of the whole trace are there only now, so scroll again to the one that the reader chose.
  useEffect(() => {
    if (selected >= 0 && place.params.span) view.select(selected);
  }, [loaded.spans, selected]);
  useEffect(() => {
    const draw = () => {
      if (map.current) drawMinimap(map.current, spans, tree, zoom, (service) => loaded.colours[service]);
    };
    draw();
    const observer = new ResizeObserver(draw);
    if (map.current?.parentElement) observer.observe(map.current.parentElement);
    addEventListener("colours", draw);
    return () => {
      observer.disconnect();
      removeEventListener("colours", draw);
    };
  }, [loaded, spans, tree, zoom]);

  const choose = (span: number) => {
    select(span);
    adjust({ span: spans.spanId(span), open: rows.changes });
  };
  const step = (by: number) => {
    const row = Math.max(0, Math.min(rows.length - 1, rows.rowOf(Math.max(0, selected)) + by));
    choose(rows.spans[row]);
  };
  /** The next span after the selected one, round the end, for which `wanted` holds. */
  const next = (wanted: (span: number) => boolean, isAlone = true) => {
    for (let at = selected + 1, seen = 0; seen < spans.length; at++, seen++) {
      at = (at + spans.length) % spans.length;
      if (wanted(at)) {
        rows.reveal(at, isAlone);
        show();
        choose(at);
        return;
      }
    }
  };
  useEffect(() => {
    if (!isSeeking || (found.count === undefined && !found.problem)) return;
    setSeeking(false);
    next((span) => found.marks?.[span] === 1);
  }, [isSeeking, found.count, found.problem]);
  const toggle = (isOpen: boolean) => {
    if (rows.hasChildren(selected) && rows.isOpen(selected) !== isOpen) {
      rows.toggle(selected, isOpen);
      show();
      choose(selected);
    } else if (isOpen) {
      step(1);
    } else {
      choose(rows.spans[rows.rowOf(tree.parent[selected])]);
    }
  };
  const page = () => Math.max(1, Math.floor((document.querySelector(".rows")?.clientHeight ?? 500) / 25) - 2);
  const nextError = () => next((span) => spans.status[span] === ERROR);
  const alongPath = () => next((span) => spans.path[span] > 0 && rows.spans[rows.rowOf(span)] === span, false);
  const fold = () => {
    rows.setFolding(!rows.isFolding);
    show();
    choose(rows.spans[rows.rowOf(selected)]);
  };
  useKeys({
    j: () => step(1),
    k: () => step(-1),
    ArrowDown: () => step(1),
    ArrowUp: () => step(-1),
    PageDown: () => step(page()),
    PageUp: () => step(-page()),
    Home: () => step(-rows.length),
    End: () => step(rows.length),
    ArrowRight: () => toggle(true),
    ArrowLeft: () => toggle(false),
    Enter: () => rows.hasChildren(selected) && toggle(!rows.isOpen(selected)),
    e: nextError,
    c: alongPath,
    f: () => field.current?.focus(),
    x: fold,
    z: () => zoomTo(padded(spans, selected)),
    "0": showAll,
  });

  const drag = (event: PointerEvent) => {
    const canvas = event.currentTarget as HTMLCanvasElement;
    const box = canvas.getBoundingClientRect();
    const timeAt = (x: number) =>
      spans.from + Math.max(0, Math.min(1, (x - box.left) / box.width)) * (spans.to - spans.from);
    const first = timeAt(event.clientX);
    canvas.setPointerCapture(event.pointerId);
    const partTo = (now: PointerEvent): [number, number] => {
      const other = timeAt(now.clientX);
      // A click without a drag shows the whole trace again.
      const isDrag = Math.abs(now.clientX - event.clientX) > 3;
      return isDrag ? [Math.min(first, other), Math.max(first, other)] : [spans.from, spans.to];
    };
    canvas.onpointermove = (now) => setZoom(partTo(now));
    canvas.onpointerup = (end) => {
      zoomTo(partTo(end));
      canvas.onpointermove = null;
      canvas.onpointerup = null;
    };
  };
  const isZoomed = zoom[0] > spans.from || zoom[1] < spans.to;
  return (
    <>
      <div class="tools">
        <ViewTabs />
        {isZoomed && (
          <button class="btn" type="button" onClick={showAll}>
            Show all {duration(spans.to - spans.from)} <kbd>0</kbd>
          </button>
        )}
        <span class="grow" />
        <form
          class="field find"
          onSubmit={(event) => {
            event.preventDefault();
            setSeeking(found.marks !== null);
          }}
        >
          <input
            ref={field}
            value={words}
            placeholder="Find text or { TraceQL }"
            aria-label="Find in trace"
            spellcheck={false}
            onInput={(event) => {
              setSeeking(false);
              setWords(event.currentTarget.value);
              adjust({ find: event.currentTarget.value });
            }}
            onKeyDown={(event) => {
              if (event.key !== "Escape") return;
              setWords("");
              adjust({ find: "" });
              view.focus();
            }}
          />
          {found.marks && !found.problem ? (
            <span class="quiet" role="status">
              {found.count === undefined ? "…" : count(found.count)}
            </span>
          ) : (
            <kbd aria-hidden="true">F</kbd>
          )}
        </form>
        {headline.errors > 0 && (
          <button class="btn" type="button" onClick={nextError}>
            <span class="bad">
              {count(headline.errors)} {headline.errors === 1 ? "error" : "errors"}
            </span>
            <kbd aria-hidden="true">E</kbd>
          </button>
        )}
        <button class="btn" type="button" onClick={alongPath}>
          Critical path<kbd aria-hidden="true">C</kbd>
        </button>
      </div>
      {found.problem && (
        <p class="problem" role="alert">
          {found.problem}
        </p>
      )}
      <div class="map">
        <div>
          <canvas
            ref={map}
            role="img"
            aria-label={`All ${count(spans.length)} spans by time and depth. The table below has the same data.`}
            onPointerDown={drag}
          />
        </div>
      </div>
    </>
  );
}

/** A part of the trace's time as the address has it: nanoseconds since its start; empty for the whole. */
function printZoom(spans: Spans, [from, to]: [number, number]): string {
  if (from <= spans.from && to >= spans.to) return "";
  return [from, to].map((nanos) => Math.round(nanos - spans.from)).join(",");
}

function parseZoom(spans: Spans, text = ""): [number, number] {
  const [from, to] = text.split(",").map((part) => spans.from + Number(part));
  return from < to ? [from, to] : [spans.from, spans.to];
}

/** The time of a span with a little around it. */
function padded(spans: Spans, span: number): [number, number] {
  const pad = spans.duration[span] * 0.02 + 1;
  return [Math.max(spans.from, spans.start[span] - pad), Math.min(spans.to, spans.end(span) + pad)];
}
