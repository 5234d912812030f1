// A call of a language model in the panel: its model, its tokens, and its messages as a conversation.

import { useMemo, useState } from "preact/hooks";
import { type Found, hexId } from "../ask/otlp.ts";
import { conversationHref } from "../models/conversations.ts";
import { type Conversation, conversationOf, isEmpty, type Message, runsOf } from "../models/messages.ts";
import { NoMessages, Said } from "../models/said.tsx";
import { callsText, usageText } from "../models/usage.ts";
import { place } from "../place.ts";
import { count } from "../time.ts";
import { holdersOf, previousCall } from "./calls.ts";
import { useFound } from "./found.ts";
import type { Loaded } from "./loaded.ts";
import { LABEL_MAX } from "./spans.ts";

/** Of a longer list, the last messages are shown until the reader asks for the others. */
const MESSAGES_SHOWN = 20;
const NOTHING: Conversation = { input: [], output: [] };
/** Reasons for the end of an answer that are not worth a word. */
const USUAL_FINISH = /^(|stop|end_turn|completed|tool_calls?|tool_use|function_call)$/i;

interface Props {
  loaded: Loaded;
  span: number;
  it: Found;
  /** The messages on this span itself. */
  own: Conversation;
}

export function CallOfModel({ loaded, span, it, own }: Props) {
  const { id, spans, tree, calls } = loaded;
  const [call, sum] = [calls.bySpan.get(span), calls.sums.get(span)];
  const isTalk = call !== undefined || !isEmpty(own);
  const holders = call && isEmpty(own) ? holdersOf(calls, tree, span).slice(1) : [];
  const previous = useMemo(() => (isTalk ? previousCall(calls, spans, tree, span) : -1), [calls, span, isTalk]);
  const before = previous < 0 ? [] : holdersOf(calls, tree, previous);
  const terms = [...holders, ...before].map((other) => `span:id = "${spans.spanId(other)}"`);
  const { found, problem } = useFound(id, terms.length > 0 ? `{ ${terms.join(" || ")} }` : "");
  const [[holder, talk], [, earlier]] = useMemo(() => {
    /** The first of some spans that has messages. */
    const first = (among: number[]): [number, Conversation] => {
      const talks = among.map((other): [number, Conversation] => {
        const whole = found?.find(({ span }) => hexId(span.spanId) === spans.spanId(other));
        return [other, whole ? conversationOf(whole.span) : NOTHING];
      });
      return talks.find(([, talk]) => !isEmpty(talk)) ?? [span, NOTHING];
    };
    return [isEmpty(own) ? first(holders) : ([span, own] as const), first(before)];
  }, [found, it]);
  const isRead = terms.length === 0 || found !== null || problem !== "";
  return (
    <>
      {sum && (
        <p class="say">
          <b>{call ? call.model || "Unknown model" : callsText(sum)}</b>
          {call ? call.provider && ` of ${call.provider}` : " in descendant spans"}: {usageText(call?.usage ?? sum)}.{" "}
          {call && (
            <a class="link" href={conversationHref(place(), call.conversation)}>
              Read the whole conversation
            </a>
          )}
        </p>
      )}
      {isTalk && (
        <section class="talk" aria-label="Conversation">
          {problem && <p class="notice bad">{problem}</p>}
          {!isRead && <p class="quiet">Loading the conversation…</p>}
          {isRead && holder !== span && <p class="quiet">From the enclosing span, {spans.labels(holder)[1]}:</p>}
          {isRead && <Talk talk={talk} earlier={earlier} />}
        </section>
      )}
    </>
  );
}

function Talk({ talk, earlier }: { talk: Conversation; earlier: Conversation }) {
  const runs = useMemo(() => runsOf(talk.input, earlier), [talk, earlier]);
  if (isEmpty(talk)) return <NoMessages of="This span has" />;
  return (
    <>
      {runs.map(({ isKnown, messages }, at) =>
        isKnown ? <Known key={at} messages={messages} /> : <Messages key={at} messages={messages} />,
      )}
      <Messages messages={talk.output} isAnswer />
      {talk.output.length === 0 && <p class="quiet">No response was recorded.</p>}
    </>
  );
}

function Known({ messages }: { messages: Message[] }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary class="quiet">
        {count(messages.length)} {messages.length === 1 ? "message" : "messages"} repeated from the previous call
      </summary>
      {isOpen && <Messages messages={messages} />}
    </details>
  );
}

function Messages({ messages, isAnswer = false }: { messages: Message[]; isAnswer?: boolean }) {
  const [hidden, setHidden] = useState(Math.max(0, messages.length - MESSAGES_SHOWN));
  return (
    <>
      {hidden > 0 && (
        <button class="link" type="button" onClick={() => setHidden(0)}>
          Show {count(hidden)} earlier {hidden === 1 ? "message" : "messages"}
        </button>
      )}
      {messages.slice(hidden).map(({ role, parts, finish = "" }, at) => (
        <article key={hidden + at} class={isAnswer ? "answer" : ""}>
          <h3>
            {role.slice(0, LABEL_MAX) || (isAnswer ? "output" : "input")}
            {isAnswer && role && <span> · answer</span>}
            {!USUAL_FINISH.test(finish) && <span class="bad"> · finish reason: {finish.slice(0, LABEL_MAX)}</span>}
          </h3>
          {parts.map((part, at) => (
            <Said key={at} part={part} />
          ))}
          {parts.length === 0 && <p class="quiet">(no content)</p>}
        </article>
      ))}
    </>
  );
}
