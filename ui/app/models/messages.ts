// The messages of a call of a language model, from the attributes and events of its span.
//
// Libraries send them in three forms: as lists in `gen_ai.*.messages`, as numbered keys, or as events. Each form is
// first turned into plain values, from which `messageOf` reads a message. Senders choose these values, so no shape
// is taken for granted: an unknown shape is shown as its JSON.

import type { AnyValue, Event, KeyValue, Span } from "../ask/otlp.ts";
import { count } from "../time.ts";

export interface Part {
  /** `raw` is JSON that could not be read, and `other` names content that is no text, such as an image. */
  kind: "text" | "reasoning" | "call" | "result" | "raw" | "other";
  text: string;
  /** The name of a tool. */
  tool?: string;
  /** Joins the result of a tool with its call. */
  id?: string;
}

export interface Message {
  /** Empty if the sender names none. */
  role: string;
  parts: Part[];
  /** Why the model ended this answer. */
  finish?: string;
}

export interface Conversation {
  input: Message[];
  output: Message[];
}

type Fields = Record<string, unknown>;

const INSTRUCTIONS = "gen_ai.system_instructions";
const INPUT = {
  list: "gen_ai.input.messages",
  numbered: ["gen_ai.prompt", "llm.input_messages"],
  whole: ["gen_ai.prompt", "llm.prompts"],
  value: "input.value",
  role: "user",
};
const OUTPUT = {
  list: "gen_ai.output.messages",
  numbered: ["gen_ai.completion", "llm.output_messages"],
  whole: ["gen_ai.completion"],
  value: "output.value",
  role: "assistant",
};
const CHOICE = "gen_ai.choice";
const MESSAGE_EVENT = /^gen_ai\.(system|user|assistant|tool)\.message$/;
/** Keys and contents that are nested deeper are not taken apart. */
const DEPTH_MAX = 12;

export function conversationOf(span: Span): Conversation {
  // Newer libraries can put the lists on an event.
  const attributes = fieldsOf([...(span.attributes ?? []), ...(span.events ?? []).flatMap((e) => e.attributes ?? [])]);
  const events = eventsOf(span, attributes);
  // Two libraries may write two forms on one span. The first form with content counts.
  const side = (keys: typeof INPUT, ofEvents: Message[]) => {
    const isCall = attributes["openinference.span.kind"] === "LLM";
    const forms = [
      listed(attributes[keys.list], keys.role),
      ...keys.numbered.map((prefix) => numbered(attributes, prefix, keys.role)),
      ofEvents,
      ...keys.whole.map((key) => listed(attributes[key], keys.role)),
      isCall ? ofValue(attributes[keys.value], keys.role) : [],
    ];
    return forms.find((messages) => messages.some(({ parts }) => parts.length > 0)) ?? [];
  };
  const instructions = instructionsOf(attributes[INSTRUCTIONS]);
  const conversation = { input: [...instructions, ...side(INPUT, events.input)], output: side(OUTPUT, events.output) };
  nameResults([...conversation.input, ...conversation.output]);
  return conversation;
}

export function isEmpty({ input, output }: Conversation): boolean {
  return input.length + output.length === 0;
}

/** Whether an attribute holds messages, which the conversation shows. */
export function isMessageKey(key: string): boolean {
  const isNumbered = (prefix: string) => key.startsWith(prefix) && /^\.\d/.test(key.slice(prefix.length));
  return (
    key === INSTRUCTIONS || [INPUT, OUTPUT].some(({ list, numbered }) => key === list || numbered.some(isNumbered))
  );
}

/** Whether an event holds messages, which the conversation shows. */
export function isMessageEvent({ name = "", attributes = [] }: Event): boolean {
  return name === CHOICE || MESSAGE_EVENT.test(name) || attributes.some(({ key }) => isMessageKey(key));
}

function plain(value: AnyValue | undefined): unknown {
  if (value?.arrayValue) return (value.arrayValue.values ?? []).map(plain);
  if (value?.kvlistValue) return fieldsOf(value.kvlistValue.values);
  if (value?.intValue !== undefined) return Number(value.intValue);
  return value?.stringValue ?? value?.doubleValue ?? value?.boolValue ?? value?.bytesValue;
}

/** Of a key that was sent twice, the first value counts. The object has no prototype, since a key may be `__proto__`. */
function fieldsOf(attributes: KeyValue[] = []): Fields {
  const fields: Fields = Object.create(null);
  for (const { key, value } of attributes) fields[key] ??= plain(value);
  return fields;
}

function isFields(value: unknown): value is Fields {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function looksLikeJson(value: unknown): value is string {
  return typeof value === "string" && /^\s*(\{|\[\s*[[{"\]]|\[\s*$)/.test(value);
}

/** Returns the value of JSON text. Other values, and JSON that was cut, stay as they are. */
function parsed(value: unknown): unknown {
  try {
    return looksLikeJson(value) ? JSON.parse(value) : value;
  } catch {
    return value;
  }
}

function asText(value: unknown): string {
  if (value === undefined || value === null) return "";
  try {
    return typeof value === "string" ? value : JSON.stringify(value);
  } catch {
    return "(nested too deeply to show)";
  }
}

/** Turns keys with dots into nested objects: `a.0.b` becomes `{ a: { 0: { b } } }`. */
function nested(fields: Fields, prefix = ""): Fields {
  const root: Fields = Object.create(null);
  const made = new Set<unknown>([root]);
  for (const [key, value] of Object.entries(fields)) {
    if (!key.startsWith(prefix)) continue;
    const path = key.slice(prefix.length).split(".", DEPTH_MAX);
    let at = root;
    for (const step of path.slice(0, -1)) {
      if (!made.has(at[step])) {
        at[step] = Object.create(null);
        made.add(at[step]);
      }
      at = at[step] as Fields;
    }
    at[path[path.length - 1]] ??= value;
  }
  return root;
}

/** Returns the items of a list, which may be an object with numbers as keys. They are in the order of numbers. */
function itemsOf(value: unknown): unknown[] {
  if (Array.isArray(value)) return value;
  if (!isFields(value)) return [];
  const numbers = Object.keys(value).filter((key) => /^\d+$/.test(key));
  return numbers.sort((a, b) => Number(a) - Number(b)).map((key) => value[key]);
}

function listed(value: unknown, role: string): Message[] {
  if (value === undefined) return [];
  return [parsed(value)].flat().map((item) => {
    const message = parsed(item);
    if (isFields(message)) {
      const isMessage = ["role", "parts", "content", "message"].some((key) => key in message);
      return isMessage ? messageOf(message, role) : { role: "", parts: textPart(item) };
    }
    return looksLikeJson(message)
      ? { role: "", parts: [{ kind: "raw", text: message }] }
      : { role, parts: textPart(message) };
  });
}

/** Reads the whole request or answer, which OpenInference records also if it does not list the messages. */
function ofValue(value: unknown, role: string): Message[] {
  const whole = parsed(value);
  const list = isFields(whole) && (whole.choices ?? whole.messages);
  return Array.isArray(list) ? listed(list, role) : [{ role: "", parts: textPart(value) }];
}

function instructionsOf(value: unknown): Message[] {
  const content = parsed(value);
  const parts: Part[] = looksLikeJson(content) ? [{ kind: "raw", text: content }] : partsOf(content);
  return parts.length > 0 ? [{ role: "system", parts }] : [];
}

function numbered(attributes: Fields, prefix: string, role: string): Message[] {
  return itemsOf(nested(attributes, `${prefix}.`))
    .filter(isFields)
    .map((item) => messageOf(item, role));
}

function eventsOf(span: Span, attributes: Fields): Conversation {
  const events = (span.events ?? []).map(({ name, attributes }): [unknown, Fields] => [name, fieldsOf(attributes)]);
  // Pydantic AI writes its events into one attribute.
  for (const event of itemsOf(parsed(attributes.events)).filter(isFields)) events.push([event["event.name"], event]);
  const found: Conversation = { input: [], output: [] };
  for (const [name, fields] of events) {
    const role = name === CHOICE ? "assistant" : MESSAGE_EVENT.exec(String(name))?.[1];
    if (!role) continue;
    // Events of spans have no body, so it is in an attribute.
    const body = parsed(fields["log.body"] ?? fields["gen_ai.event.content"] ?? nested(fields));
    const message: Message = isFields(body)
      ? messageOf(body, role)
      : { role, parts: [{ kind: looksLikeJson(body) ? "raw" : "text", text: asText(body) }] };
    found[name === CHOICE ? "output" : "input"].push(message);
  }
  return found;
}

function messageOf(outer: Fields, usualRole: string): Message {
  const inner = parsed(outer.message);
  const fields = isFields(inner) ? { ...outer, ...inner } : outer;
  const role = asText(fields.role) || usualRole;
  const content = fields.parts ?? fields.contents ?? fields.content ?? (isFields(inner) ? undefined : inner);
  const parts = partsOf(content).map((part): Part => {
    if (role !== "tool" || part.kind !== "text") return part;
    return { ...part, kind: "result", tool: asText(fields.name), id: asText(fields.tool_call_id ?? fields.id) };
  });
  const oldCall = fields.function_call ?? (fields.function_call_name && callFields(fields));
  const calls = [...itemsOf(parsed(fields.tool_calls)).map(parsed), oldCall].filter(isFields).map(callOf);
  // Calls whose JSON was cut are still worth reading.
  const cut: Part[] = looksLikeJson(parsed(fields.tool_calls))
    ? [{ kind: "raw", text: asText(fields.tool_calls) }]
    : [];
  return {
    role,
    parts: [...parts, ...textPart(fields.refusal), ...calls, ...cut],
    finish: asText(fields.finish_reason),
  };
}

function callFields(fields: Fields): Fields {
  return { name: fields.function_call_name, arguments: fields.function_call_arguments_json };
}

function textPart(value: unknown): Part[] {
  const text = asText(value);
  return text === "" ? [] : [{ kind: "text", text }];
}

function partsOf(content: unknown): Part[] {
  const value = parsed(content);
  const items = itemsOf(value).map((item) => (isFields(item) ? (item.message_content ?? item) : item));
  const isPart = (item: unknown) => isFields(item) && (item.type !== undefined || item.text !== undefined);
  if (typeof content === "string") {
    // A text may be JSON of any kind, such as the answer of a tool. Only a list with a part of text is taken apart.
    const hasText = items.some((item) => isFields(item) && /^(input_|output_)?text$/.test(asText(item.type)));
    return hasText && items.every(isPart) ? items.flatMap(partOf) : textPart(content);
  }
  if (items.length === 0) return Array.isArray(value) ? [] : textPart(value);
  return items.flatMap((item) => (isPart(item) || (isFields(item) && item.image) ? partOf(item) : textPart(item)));
}

function partOf(item: unknown): Part[] {
  const part = item as Fields;
  switch (part.type ?? (part.image ? "image" : "text")) {
    case "text":
    case "input_text":
    case "output_text":
      return textPart(part.content ?? part.text);
    case "reasoning":
    case "thinking":
      return [{ kind: "reasoning", text: asText(part.content ?? part.thinking ?? part.text) }];
    case "tool_call":
    case "tool_use":
      return [callOf(part)];
    case "tool_call_response":
    case "tool_result": {
      const text = asText(part.response ?? part.result ?? part.content);
      return [{ kind: "result", text, tool: asText(part.name), id: asText(part.id ?? part.tool_use_id) }];
    }
    default:
      return [{ kind: "other", text: withoutData(asText(part)) }];
  }
}

/** An image as base64 would fill the panel with letters. */
function withoutData(text: string): string {
  return text.replace(/[A-Za-z0-9+/=]+/g, (run) => (run.length > 200 ? `(${count(run.length)} characters)` : run));
}

function callOf(fields: Fields): Part {
  const call = isFields(fields.tool_call) ? fields.tool_call : fields;
  const called = isFields(call.function) ? call.function : call;
  return {
    kind: "call",
    tool: asText(called.name),
    id: asText(call.id),
    text: asText(called.arguments ?? called.input),
  };
}

/** Most results have only the id of their call. Gives them its name. */
function nameResults(messages: Message[]) {
  const names = new Map<string, string | undefined>();
  for (const part of messages.flatMap(({ parts }) => parts)) {
    if (part.id && part.kind === "call") names.set(part.id, part.tool);
    if (part.id && part.kind === "result") part.tool ||= names.get(part.id);
  }
}

/** Messages that follow each other, and that are all new or all known. */
export interface Run {
  isKnown: boolean;
  messages: Message[];
}

/** Splits the input of a call into new messages, and those repeated from the previous call. */
export function runsOf(input: Message[], previous: Conversation): Run[] {
  const known = new Map<string, number>();
  for (const key of [...previous.input, ...previous.output].map(keyOf)) known.set(key, (known.get(key) ?? 0) + 1);
  const runs: Run[] = [];
  for (const message of input) {
    // Each earlier message is matched once: a user who says "yes" again has said something new.
    const left = known.get(keyOf(message)) ?? 0;
    known.set(keyOf(message), left - 1);
    const last = runs[runs.length - 1];
    if (last?.isKnown === left > 0) last.messages.push(message);
    else runs.push({ isKnown: left > 0, messages: [message] });
  }
  return runs;
}

/** An answer comes back in the next input without its reasoning, and often with other spaces in its arguments. */
function keyOf({ role, parts }: Message): string {
  const said = parts.filter(({ kind }) => kind !== "reasoning");
  const texts = said.map(({ kind, tool, text }) => (kind === "call" ? [tool, asText(parsed(text))] : text.trim()));
  return JSON.stringify([role === "model" ? "assistant" : role, texts]);
}
