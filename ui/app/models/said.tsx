// A part of a message, and the notes on what a sender has left out. The panel of a span and a conversation share them.

import { count } from "../time.ts";
import { Long } from "../trace/long.tsx";
import { LABEL_MAX } from "../trace/spans.ts";
import type { Part } from "./messages.ts";

const TEXT_SHOWN = 1200;

const CAPTIONS: Record<Part["kind"], string> = {
  text: "",
  reasoning: "Reasoning",
  call: "Calls",
  result: "Result",
  raw: "Truncated or invalid JSON, shown as received",
  other: "Non-text content",
};

export function Said({ part: { kind, text, tool } }: { part: Part }) {
  return (
    <div class={`said-${kind}`}>
      {kind !== "text" && (
        <p class="soft">
          {CAPTIONS[kind]}
          {kind === "result" && tool && " of"} {tool && <b>{tool.slice(0, LABEL_MAX)}</b>}
        </p>
      )}
      <p class="words" dir="auto">
        <Long text={text} most={TEXT_SHOWN} />
      </p>
    </div>
  );
}

/** `of` is the subject with its verb, such as "This span has". */
export function NoMessages({ of }: { of: string }) {
  return (
    <p class="quiet">
      {of} no messages. Many libraries send none by default: look for a setting such as{" "}
      <code>OTEL_INSTRUMENTATION_GENAI_CAPTURE_MESSAGE_CONTENT</code>. Messages that are sent as logs also need the
      override <code>ingestion.log_events.enabled</code>.
    </p>
  );
}

/** Says that a span lacks attributes. An SDK drops them silently at its limit. */
export function Dropped({ attributes = 0 }: { attributes?: number }) {
  if (attributes === 0) return null;
  return (
    <span class="dropped">
      <b>
        {count(attributes)} {attributes === 1 ? "attribute was" : "attributes were"} dropped
      </b>
      : raise <code>OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT</code> in the sender.
    </span>
  );
}
