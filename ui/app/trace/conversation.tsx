// A call of a language model in the panel: its model, its tokens, and the messages that it adds to its conversation.

import { useState } from "preact/hooks";
import { sql } from "../ask/api.ts";
import { text } from "../ask/sql.ts";
import { conversationHref, type Message } from "../models/conversations.ts";
import { Messages, NoMessages } from "../models/said.tsx";
import { callsText, usageText } from "../models/usage.ts";
import { LoadStatus, useLoad } from "../parts/load.tsx";
import { place } from "../place.ts";
import { count } from "../time.ts";
import { onlyCall } from "./calls.ts";
import type { Loaded } from "./loaded.ts";
import { ofTrace } from "./lookup.ts";

/** Of a longer list, the last messages are shown until the reader asks for the others. */
const MESSAGES_SHOWN = 20;

interface Props {
  loaded: Loaded;
  span: number;
}

/** `hasMessages` is true if the span has attributes with messages. */
export function CallOfModel({ loaded, span, hasMessages }: Props & { hasMessages: boolean }) {
  const { tree, calls } = loaded;
  const call = calls.bySpan.get(span);
  const sum = calls.sums.get(span);
  if (!sum) return null;
  const speaker = call ? span : hasMessages ? onlyCall(calls, tree, span) : undefined;
  return (
    <>
      <p class="say">
        <b>{call ? call.model || "Unknown model" : callsText(sum)}</b>
        {call ? call.provider && ` of ${call.provider}` : " in descendant spans"}: {usageText(call?.usage ?? sum)}.{" "}
        {call && (
          <a class="link" href={conversationHref(place(), call.conversation)}>
            Read the whole conversation
          </a>
        )}
      </p>
      {speaker !== undefined && <Talk key={`${loaded.id} ${speaker}`} loaded={loaded} span={speaker} />}
    </>
  );
}

async function messagesOf({ loaded: { id, spans }, span }: Props, signal: AbortSignal): Promise<Message[]> {
  const rows = await sql(
    `SELECT "position", role, kind, text, tool_name, CAST(is_output AS INT) AS is_reply FROM llm_messages
     WHERE ${ofTrace(id, spans)} AND span_id = ${text(spans.spanId(span))} ORDER BY 1`,
    signal,
  );
  return rows.map((row) => ({
    position: Number(row.position),
    role: String(row.role),
    kind: row.kind as Message["kind"],
    text: String(row.text),
    toolName: row.tool_name as string | null,
    isOutput: row.is_reply === 1,
  }));
}

function Talk(props: Props) {
  const load = useLoad((signal) => messagesOf(props, signal), [props.loaded.spans]);
  const [isWhole, setWhole] = useState(false);
  const messages = load.data ?? [];
  const hidden = isWhole ? 0 : Math.max(0, messages.length - MESSAGES_SHOWN);
  return (
    <section class="talk" aria-label="Conversation">
      <LoadStatus load={load} text="Loading the conversation…" />
      {load.data?.length === 0 && <NoMessages of="This call adds" />}
      {messages[0]?.position > 1 && <p class="quiet">Messages from earlier calls are omitted.</p>}
      {hidden > 0 && (
        <button class="link" type="button" onClick={() => setWhole(true)}>
          Show {count(hidden)} earlier {hidden === 1 ? "message" : "messages"}
        </button>
      )}
      <Messages messages={messages.slice(hidden)} heading="h3" />
      {messages.at(-1)?.isOutput === false && <p class="quiet">No response was recorded.</p>}
    </section>
  );
}
