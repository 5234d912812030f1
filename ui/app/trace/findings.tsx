// What a reader should know of a trace besides its time: clock skew, its links, and its calls of models.

import { conversationHref } from "../models/conversations.ts";
import { callsText, usageText } from "../models/usage.ts";
import { place } from "../place.ts";
import { count } from "../time.ts";
import { CALLS_MAX } from "./calls.ts";
import { OtherSides } from "./linked.tsx";
import type { Loaded } from "./loaded.ts";
import { skewText } from "./skew.ts";

export function Findings({ loaded, select }: { loaded: Loaded; select: (span: number) => void }) {
  const { spans, calls, missing, skews } = loaded;
  const [skewed] = skews;
  const [firstCall] = [...calls.bySpan.keys()].sort((a, b) => a - b);
  return (
    <div class="findings">
      {skewed && (
        <p>
          Clock skew:{" "}
          <button class="link" type="button" onClick={() => select(skewed[0])}>
            {spans.labels(skewed[0]).join(" ")}
          </button>{" "}
          is about {skewText(skewed[1])}. This view corrects the timing of {count(skews.size)}{" "}
          {skews.size === 1 ? "call" : "calls"}.
        </p>
      )}
      <OtherSides loaded={loaded} select={select} />
      {calls.total.calls > 0 && (
        <p>
          <button class="link" type="button" title="Show the first call" onClick={() => select(firstCall)}>
            {callsText(calls.total)} to {calls.total.calls === 1 ? "a model" : "models"}
          </button>
          : {usageText(calls.total)}.{calls.isCut && ` Totals cover only ${count(CALLS_MAX)} calls.`}{" "}
          <a class="link" href={conversationHref(place(), calls.bySpan.get(firstCall)?.conversation ?? loaded.id)}>
            Read the conversation
          </a>
        </p>
      )}
      {missing.map((problem) => (
        <p key={problem} class="quiet">
          {problem}
        </p>
      ))}
    </div>
  );
}
