// A conversation from start to end: its turns, their calls of models, and each message once.

import { useState } from "preact/hooks";
import { useKeys } from "../keys.ts";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { open, place, usePlace, useRange } from "../place.ts";
import { clock, count, duration } from "../time.ts";
import { LABEL_MAX } from "../trace/spans.ts";
import { go, print } from "../url.ts";
import { type Call, conversationById, type Turn, usageOfTotals } from "./conversations.ts";
import { Dropped, Messages, NoMessages } from "./said.tsx";
import { callsText, usageText } from "./usage.ts";

/** The calls that are drawn before the reader asks for more. */
const CALLS_SHOWN = 200;

export function Transcript({ id }: { id: string }) {
  const back = go(usePlace(), "models");
  const load = useLoad((signal) => conversationById(id, signal), [id, useRange()]);
  const [shown, setShown] = useState(CALLS_SHOWN);
  useKeys({ Escape: () => open(back) });
  const { totals, turns = [] } = load.data ?? {};
  const calls = turns.flatMap((turn) => turn.calls);
  const hasCosts = calls.some(({ cost }) => cost !== null);
  const said = calls.flatMap(({ messages }) => messages);
  const visible = new Set(calls.slice(0, shown));
  return (
    <>
      <div class="facts-bar">
        <a class="link" href={print(back)}>
          ← All models
        </a>
        <h2>
          Conversation <b>{(load.data?.id ?? id).slice(0, LABEL_MAX)}</b>
        </h2>
        {totals && (
          <span role="status">
            {count(turns.length)} {turns.length === 1 ? "turn" : "turns"}, {callsText(totals)}:{" "}
            {usageText(usageOfTotals(totals))}
            <Failures calls={calls} />
          </span>
        )}
      </div>
      <LoadStatus load={load} />
      {totals && said.length === 0 && <NoMessages of="These calls have" />}
      {said.length > 0 && said.every(({ text }) => text === "") && (
        <p class="quiet">
          The content of these messages was not recorded. Look for a setting of the library such as{" "}
          <code>include_content</code>.
        </p>
      )}
      {turns.map(
        (turn, at) =>
          visible.has(turn.calls[0]) && (
            <section key={turn.traceId} {...marked(load, "card talk turn")} aria-label={`Turn ${at + 1}`}>
              <Heading turn={turn} number={at + 1} hasCosts={hasCosts} />
              {turn.calls
                .filter((call) => visible.has(call))
                .map((call) => (
                  <Step key={call.spanId} call={call} trace={turn.traceId} hasCosts={hasCosts} />
                ))}
            </section>
          ),
      )}
      {calls.length > shown && (
        <button class="btn" type="button" onClick={() => setShown(shown + CALLS_SHOWN)}>
          Show more of the {count(calls.length - shown)} later calls
        </button>
      )}
    </>
  );
}

function traceHref(trace: string, span = ""): string {
  return print(go(place(), "trace", { span }, trace));
}

function Failures({ calls }: { calls: Call[] }) {
  const failures = calls.reduce((sum, { errors, failedTools }) => sum + errors + failedTools.length, 0);
  return failures > 0 ? <span class="bad">, {`${count(failures)} ${failures === 1 ? "error" : "errors"}`}</span> : null;
}

function Heading({ turn, number, hasCosts }: { turn: Turn; number: number; hasCosts: boolean }) {
  const { traceId, startUnixNano, durationNanos, totals, calls } = turn;
  return (
    <h3>
      <a class="link" href={traceHref(traceId)} title="Open its trace">
        Turn {number}
      </a>{" "}
      <span>
        {clock(startUnixNano / 1e6, place().params.tz === "utc", true)}, {duration(durationNanos)}, {callsText(totals)}:{" "}
        {usageText(usageOfTotals(totals), hasCosts)}
        <Failures calls={calls} />
      </span>
    </h3>
  );
}

/** One call: its new input, its figures, its reply, and the tools that have then failed. */
function Step({ call, trace, hasCosts }: { call: Call; trace: string; hasCosts: boolean }) {
  const { spanId, model, durationNanos, errors, error, droppedAttributes, messages, failedTools } = call;
  return (
    <>
      <Messages messages={messages.filter(({ isOutput }) => !isOutput)} heading="h4" subAgent={call.subAgent} />
      <p class="soft">
        <a class="link" href={traceHref(trace, spanId)}>
          {model?.slice(0, LABEL_MAX) || "Unknown model"}
        </a>
        , {duration(durationNanos)}, {usageText(usageOfTotals(call), hasCosts)}.{" "}
        <Dropped attributes={droppedAttributes} />
      </p>
      {errors > 0 && <p class="bad">The call failed{error && `: ${error}`}</p>}
      <Messages messages={messages.filter(({ isOutput }) => isOutput)} heading="h4" subAgent={call.subAgent} />
      {failedTools.map((tool) => (
        <p key={tool.spanId} class="bad">
          <a class="link" href={traceHref(trace, tool.spanId)}>
            {tool.name.slice(0, LABEL_MAX)}
          </a>{" "}
          failed{tool.error && `: ${tool.error}`}
        </p>
      ))}
    </>
  );
}
