// Messages, and the notes on what a sender has left out. The panel of a span and a conversation share them.

import type { Event } from "../ask/otlp.ts";
import { count } from "../time.ts";
import { Long } from "../trace/long.tsx";
import { LABEL_MAX } from "../trace/spans.ts";
import type { Message } from "./conversations.ts";

const TEXT_SHOWN = 1200;

const CAPTIONS: Record<Message["kind"], string> = {
  text: "",
  reasoning: "Reasoning",
  tool_call: "Calls",
  tool_result: "Result",
  raw: "Truncated or invalid JSON, shown as received",
  media: "Non-text content",
};

/** Whether an attribute holds messages. Only the server reads them, and the panel folds them away. */
export function isMessageKey(key: string): boolean {
  return /^gen_ai\.(system_instructions|(in|out)put\.messages)$|^(gen_ai\.(prompt|completion)|llm\.(in|out)put_messages)\.\d/.test(
    key,
  );
}

export function isMessageEvent({ name = "", attributes = [] }: Event): boolean {
  return /^gen_ai\.(choice|\w+\.message)$/.test(name) || attributes.some(({ key }) => isMessageKey(key));
}

interface MessagesProps {
  messages: Message[];
  heading: "h3" | "h4";
  subAgent?: string | null;
}

export function Messages({ messages, heading: Heading, subAgent }: MessagesProps) {
  // The user of a sub-agent is another agent.
  const speaker = (role: string) => (subAgent ? `sub-agent ${subAgent}: ${role === "user" ? "request" : role}` : role);
  return (
    <>
      {messages.map((message) => (
        <article key={message.position} class={message.isOutput ? "answer" : ""}>
          <Heading>{speaker(message.role).slice(0, LABEL_MAX)}</Heading>
          <Said {...message} />
        </article>
      ))}
    </>
  );
}

function Said({ kind, text, toolName: tool }: Message) {
  return (
    <div class={`said-${kind}`}>
      {kind !== "text" && (
        <p class="soft">
          {CAPTIONS[kind]}
          {kind === "tool_result" && tool && " of"} {tool && <b>{tool.slice(0, LABEL_MAX)}</b>}
        </p>
      )}
      <p class="words" dir="auto">
        <Long text={text} most={TEXT_SHOWN} />
      </p>
    </div>
  );
}

/** `of` is the subject with its verb, such as "These calls have". */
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
