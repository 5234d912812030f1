// The line above a trace: what it is, and where one can go with it.

import { useState } from "preact/hooks";
import { problemText, sql } from "../ask/api.ts";
import { downloadTrace } from "../ask/files.ts";
import { text } from "../ask/sql.ts";
import { isVague, shortId } from "../home/names.ts";
import { useKeys } from "../keys.ts";
import { Copy } from "../parts/copy.tsx";
import { useLoad } from "../parts/load.tsx";
import { adjust, cameFrom, open, step, usePlace } from "../place.ts";
import { latestResult } from "../search/result.ts";
import { clock, count, duration } from "../time.ts";
import { change, go, parse, print } from "../url.ts";
import { Keep } from "./keep.tsx";
import type { Loaded } from "./loaded.ts";
import type { Spans } from "./spans.ts";

const HALF_HOUR_MS = 1_800_000;
/** The duration of the whole trace is shown if it exceeds that of its root by this factor. */
const OUTLASTING = 1.02;

export function Summary({ id, spans, headline, broken }: Loaded) {
  const place = usePlace();
  const [keepProblem, setKeepProblem] = useState("");
  const start = Number(spans.startNanos / 1_000_000n) + spans.from / 1e6;
  // Put the time of the trace into the address. Then the other pages show this time as well.
  const end = start + (spans.to - spans.from) / 1e6;
  const around = { from: String(Math.floor(start - HALF_HOUR_MS)), to: String(Math.ceil(end + HALF_HOUR_MS)) };
  const services = spans.services.all.filter((service) => service !== "").length;
  const whole = spans.to - spans.from;
  // The heading names the root, and other spans may run on after it has responded.
  const nanos = spans.rootNanos();
  const { errors, errorsOnPath } = headline;
  const where =
    errorsOnPath === 0
      ? "not on the critical path"
      : errorsOnPath === errors
        ? "on the critical path"
        : `${errorsOnPath} on the critical path`;
  return (
    <>
      <div class="hd">
        <Back />
        <h1 title={spans.labels(spans.root() ?? 0)[1]}>{titleOf(spans)}</h1>
        <ul class="facts">
          <li>
            <b>{duration(nanos)}</b>
            {whole > nanos * OUTLASTING && `, whole trace ${duration(whole)}`}
          </li>
          <li>{clock(start, place.params.tz === "utc", true)}</li>
          <li>
            <b>{count(spans.length)}</b> {spans.length === 1 ? "span" : "spans"}
          </li>
          <li>
            <b>{services}</b> {services === 1 ? "service" : "services"}
          </li>
          {errors > 0 && (
            <li>
              <span class="bad">
                {count(errors)} {errors === 1 ? "error" : "errors"}
              </span>
              , {where}
            </li>
          )}
          <li class="mono quiet">
            {shortId(id)}… <Copy text={id} what="trace id" />
          </li>
        </ul>
        <span class="grow" />
        <Neighbours id={id} />
        <CompareWith />
        <Keep id={id} show={setKeepProblem} />
        <Export id={id} />
        <Copy
          text={(isShifted) => (isShifted ? location.href : location.origin + print(change(place, around)))}
          what="link"
          title="Copy with the hour around the trace as the time range. Shift+click keeps the current range"
        >
          Copy link
        </Copy>
      </div>
      <Arriving id={id} spans={spans} />
      {keepProblem && (
        <p class="notice bad" role="alert">
          {keepProblem}
        </p>
      )}
      {broken && (
        <p class="notice bad" role="alert">
          The trace is incomplete because the response was interrupted: {broken}
        </p>
      )}
    </>
  );
}

/** The name of the trace: that of its root, or of the first span below it that says more. */
export function titleOf(spans: Spans): string {
  const root = spans.root() ?? 0;
  let named = root;
  while (named < spans.length && isVague(spans.nameOf(named))) named++;
  return spans.labels(named < spans.length ? named : root)[1];
}

const STILL_MS = 30_000;
const ORPHANED_MS = 600_000;
const LOOK_MS = 5000;

/**
 * Offers to show spans that have arrived since. They are not shown at once, because rows would move under the pointer.
 */
function Arriving({ id, spans }: Pick<Loaded, "id" | "spans">) {
  const end = Number(spans.startNanos / 1_000_000n) + spans.to / 1e6;
  const isRecent = () => Date.now() - end <= STILL_MS;
  const stored = async (signal: AbortSignal) =>
    Number((await sql(`SELECT count(*) AS spans FROM trace(${text(id)})`, signal))[0].spans);
  // A missing parent ends after its children, possibly much later.
  const isOpen = () => isRecent() || (spans.orphans.length > 0 && Date.now() - end <= ORPHANED_MS);
  const { state, data = 0 } = useLoad(
    (signal) => (isOpen() ? stored(signal) : undefined),
    [spans],
    () => (isOpen() ? LOOK_MS : 0),
  );
  const more = state === "done" ? Math.max(0, data - spans.length) : 0;
  if (more === 0) return null;
  return (
    <p class="notice" role="status">
      This trace is still in progress: {count(more)} more {more === 1 ? "span has" : "spans have"} arrived.{" "}
      <button class="link" type="button" onClick={() => location.reload()}>
        Show them
      </button>
    </p>
  );
}

/** The whole trace as OTLP JSON, which `skein load` and all receivers take. */
function Export({ id }: { id: string }) {
  const [problem, setProblem] = useState("");
  return (
    <button
      class="btn"
      type="button"
      title="Download as OTLP JSON, which skein load can import"
      onClick={() =>
        downloadTrace(id).then(
          () => setProblem(""),
          (error) => setProblem(problemText(error)),
        )
      }
    >
      {problem || "Export"}
    </button>
  );
}

/** Asks for the id of another trace. */
function CompareWith() {
  const [isOpen, setOpen] = useState(false);
  const [isWrong, setWrong] = useState(false);
  if (!isOpen) {
    return (
      <button class="btn" type="button" onClick={() => setOpen(true)}>
        Compare with…
      </button>
    );
  }
  return (
    <form
      class="field"
      onSubmit={(event) => {
        event.preventDefault();
        // Readers also paste the address of a trace, which contains its id.
        const id = /[0-9a-f]{16,32}/i.exec(String(new FormData(event.currentTarget).get("id")))?.[0].toLowerCase();
        setWrong(!id);
        if (!id) return;
        step({ vs: id });
        setOpen(false);
      }}
    >
      <input
        name="id"
        aria-label="ID or URL of another trace"
        aria-invalid={isWrong}
        placeholder="Trace ID or URL"
        spellcheck={false}
        autocomplete="off"
        ref={(field) => field?.focus()}
        onKeyDown={(event) => event.key === "Escape" && setOpen(false)}
      />
      {isWrong && (
        <span class="bad" role="alert">
          An ID has 16 or 32 hex digits
        </span>
      )}
    </form>
  );
}

/** The link back to the page from which the reader came, or to the first page. */
function Back() {
  const place = usePlace();
  const href = cameFrom() ?? print(go(place, "home"));
  const back = parse(new URL(href, location.href));
  const label = back.page === "search" ? "Back to the search" : "Back";
  const { vs, zoom } = place.params;
  useKeys({ Escape: () => (vs ? adjust({ vs: "" }) : zoom ? adjust({ zoom: "" }) : open(back)) });
  return (
    <a class="quiet back" href={href} aria-label={label} title={label}>
      ←
    </a>
  );
}

/** The traces before and after this one in the result of the search. */
function Neighbours({ id }: { id: string }) {
  const place = usePlace();
  const result = cameFrom() ? latestResult() : null;
  // An earlier search may have found this trace too, but the reader did not come from there.
  const traces = result?.url === cameFrom() ? result.traces : [];
  const at = traces.indexOf(id);
  const move = (by: number) => {
    const next = traces[at + by];
    if (at >= 0 && next) open(go(place, "trace", { span: result?.spans?.[next] ?? "" }, next));
  };
  useKeys({ "[": () => move(-1), "]": () => move(1) });
  if (at < 0 || traces.length < 2) return null;
  return (
    <>
      <span class="quiet">
        {at + 1} of {count(traces.length)}
      </span>
      <button class="btn icon" type="button" aria-label="Previous trace" disabled={at === 0} onClick={() => move(-1)}>
        ↑
      </button>
      <button
        class="btn icon"
        type="button"
        aria-label="Next trace"
        disabled={at === traces.length - 1}
        onClick={() => move(1)}
      >
        ↓
      </button>
    </>
  );
}
