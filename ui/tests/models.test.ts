import assert from "node:assert/strict";
import { test } from "node:test";
import type { AnyValue, KeyValue } from "../app/ask/otlp.ts";
import { type Conversation, conversationOf, isEmpty, isMessageKey, runsOf } from "../app/models/messages.ts";
import { callsStatement } from "../app/models/statements.ts";
import { added, costText, tokensText, UNUSED, usageText } from "../app/models/usage.ts";

function anyValue(value: unknown): AnyValue {
  if (Array.isArray(value)) return { arrayValue: { values: value.map(anyValue) } };
  if (typeof value === "object") return { kvlistValue: { values: keyValues(value as object) } };
  return typeof value === "number" ? { intValue: String(value) } : { stringValue: String(value) };
}

function keyValues(fields: object): KeyValue[] {
  return Object.entries(fields).map(([key, value]) => ({ key, value: anyValue(value) }));
}

function read(attributes: object, events: [string, object][] = []): Conversation {
  return conversationOf({
    spanId: "",
    attributes: keyValues(attributes),
    events: events.map(([name, fields]) => ({ name, attributes: keyValues(fields) })),
  });
}

/** A line for each part. Those of the answer begin with `>`. */
function lines({ input, output }: Conversation): string[] {
  return [...input, ...output].flatMap((message) =>
    message.parts.map(({ kind, tool, text }) =>
      [output.includes(message) && ">", message.role, kind !== "text" && kind, tool, text].filter(Boolean).join(" "),
    ),
  );
}

const PARIS = '{"city":"Paris"}';
const WEATHER = [
  "system Be brief.",
  "user Weather in Paris?",
  `assistant call weather ${PARIS}`,
  "tool result weather rain",
  "> assistant It rains.",
];

test("a list of messages, as JSON text and as nested values", () => {
  const lists = {
    "gen_ai.system_instructions": [{ type: "text", content: "Be brief." }],
    "gen_ai.input.messages": [
      { role: "user", parts: [{ type: "text", content: "Weather in Paris?" }] },
      { role: "assistant", parts: [{ type: "tool_call", id: "c1", name: "weather", arguments: { city: "Paris" } }] },
      { role: "tool", parts: [{ type: "tool_call_response", id: "c1", response: "rain" }] },
    ],
    "gen_ai.output.messages": [{ role: "assistant", parts: [{ type: "text", content: "It rains." }] }],
  };
  const texts = Object.fromEntries(Object.entries(lists).map(([key, value]) => [key, JSON.stringify(value)]));
  assert.deepEqual(lines(read(lists)), WEATHER);
  assert.deepEqual(lines(read(texts)), WEATHER);
  assert.deepEqual(lines(read({}, [["gen_ai.client.inference.operation.details", texts]])), WEATHER);
});

test("numbered keys of both families", () => {
  const older = {
    "gen_ai.completion.0.content": "It rains.",
    "gen_ai.prompt.name": "no message",
    "gen_ai.prompt.3.role": "tool",
    "gen_ai.prompt.3.tool_call_id": "c1",
    "gen_ai.prompt.3.content": "rain",
    "gen_ai.prompt.0.role": "system",
    "gen_ai.prompt.0.content": "Be brief.",
    "gen_ai.prompt.1.role": "user",
    "gen_ai.prompt.1.content": '[{"type": "text", "text": "Weather in Paris?"}]',
    "gen_ai.prompt.2.role": "assistant",
    "gen_ai.prompt.2.tool_calls.0.id": "c1",
    "gen_ai.prompt.2.tool_calls.0.name": "weather",
    "gen_ai.prompt.2.tool_calls.0.arguments": PARIS,
  };
  const openInference = {
    "llm.input_messages.0.message.role": "system",
    "llm.input_messages.0.message.content": "Be brief.",
    "llm.input_messages.1.message.role": "user",
    "llm.input_messages.1.message.contents.0.message_content.text": "Weather in Paris?",
    "llm.input_messages.2.message.role": "assistant",
    "llm.input_messages.2.message.tool_calls.0.tool_call.id": "c1",
    "llm.input_messages.2.message.tool_calls.0.tool_call.function.name": "weather",
    "llm.input_messages.2.message.tool_calls.0.tool_call.function.arguments": PARIS,
    "llm.input_messages.3.message.role": "tool",
    "llm.input_messages.3.message.tool_call_id": "c1",
    "llm.input_messages.3.message.content": "rain",
    "llm.output_messages.0.message.role": "assistant",
    "llm.output_messages.0.message.content": "It rains.",
  };
  assert.deepEqual(lines(read(older)), WEATHER);
  assert.deepEqual(lines(read(openInference)), WEATHER);
  assert.deepEqual(lines(read({ ...older, ...openInference })), WEATHER, "two forms are one conversation");
  assert.deepEqual(
    Object.keys({ ...older, ...openInference }).filter((key) => !isMessageKey(key)),
    ["gen_ai.prompt.name"],
  );
});

test("message 10 follows message 9", () => {
  const numbers = Array.from({ length: 12 }, (_, at) => String(at));
  const keys = [...numbers].sort().map((at) => [`gen_ai.prompt.${at}.content`, at]);
  assert.deepEqual(
    lines(read(Object.fromEntries(keys))),
    numbers.map((at) => `user ${at}`),
  );
});

test("log records have a message in their body, or all messages in their attributes", () => {
  const bodies: [string, object][] = [
    ["gen_ai.system.message", { content: "Be brief." }],
    ["gen_ai.user.message", { content: "Weather in Paris?" }],
    ["gen_ai.assistant.message", { tool_calls: [{ id: "c1", function: { name: "weather", arguments: PARIS } }] }],
    ["gen_ai.tool.message", { id: "c1", content: "rain", tool_calls: null }],
    ["gen_ai.choice", { index: 0, finish_reason: "stop", message: { content: "It rains." } }],
  ];
  const records = bodies.map(([name, body], at): [string, object] => [
    name,
    { "gen_ai.system": "openai", "log.body": JSON.stringify(body), "skein.log": at },
  ]);
  assert.deepEqual(lines(read({}, records)), WEATHER);
  const list = (role: string, content: string) =>
    JSON.stringify([{ role, parts: [{ type: "text", content }], name: null }]);
  const details = { "gen_ai.input.messages": list("user", "Hi"), "gen_ai.output.messages": list("assistant", "Hello") };
  const events: [string, object][] = [["gen_ai.client.inference.operation.details", { ...details, "skein.log": 0 }]];
  assert.deepEqual(lines(read({}, events)), ["user Hi", "> assistant Hello"]);
});

test("events, with their body in attributes, in one attribute, or in an attribute of the span", () => {
  const bodies: [string, object][] = [
    ["gen_ai.system.message", { content: "Be brief." }],
    ["exception", { content: "no message" }],
    ["gen_ai.user.message", { content: "Weather in Paris?" }],
    ["gen_ai.assistant.message", { tool_calls: [{ id: "c1", function: { name: "weather", arguments: PARIS } }] }],
    ["gen_ai.tool.message", { id: "c1", content: "rain" }],
    ["gen_ai.choice", { index: 0, finish_reason: "length", message: { content: "It rains." } }],
  ];
  assert.deepEqual(lines(read({}, bodies)), WEATHER);
  assert.equal(read({}, bodies).output[0].finish, "length");
  const packed = bodies.map(([name, body]): [string, object] => [
    name,
    { "gen_ai.event.content": JSON.stringify(body) },
  ]);
  assert.deepEqual(lines(read({}, packed)), WEATHER);
  const events = JSON.stringify(bodies.map(([name, body]) => ({ "event.name": name, ...body })));
  assert.deepEqual(lines(read({ events })), WEATHER);
  assert.deepEqual(lines(read({}, [["gen_ai.choice", { "message.content": "flat" }]])), ["> assistant flat"]);
});

test("JSON that a sender has cut is shown as text", () => {
  const cut = '[{"role": "user", "parts": [{"type": "text", "content": "Wea';
  assert.deepEqual(lines(read({ "gen_ai.input.messages": cut })), [`raw ${cut}`]);
  assert.deepEqual(lines(read({ "gen_ai.system_instructions": cut })), [`system raw ${cut}`]);
  assert.deepEqual(lines(read({}, [["gen_ai.user.message", { "gen_ai.event.content": cut }]])), [`user raw ${cut}`]);
});

test("a text that is JSON stays as it was written", () => {
  for (const content of ['{"id": 12345678901234567890}', '[{"type": "shoe", "size": 42}]', "[]"]) {
    assert.deepEqual(lines(read({ "gen_ai.prompt.0.content": content })), [`user ${content}`]);
  }
  assert.deepEqual(lines(read({ "gen_ai.input.messages": '[{"item":1}]' })), ['{"item":1}']);
});

test("an image is named, without its data", () => {
  const parts = [{ type: "blob", mime_type: "image/png", content: "QUJD".repeat(1000) }];
  assert.deepEqual(lines(read({ "gen_ai.input.messages": [{ role: "user", parts }] })), [
    'user other {"type":"blob","mime_type":"image/png","content":"(4,000 characters)"}',
  ]);
});

test("roles without content are no conversation, and neither is the input of a tool", () => {
  assert.ok(isEmpty(read({ "gen_ai.request.model": "small", "gen_ai.prompt.0.role": "user" })));
  assert.ok(isEmpty(read({ "openinference.span.kind": "TOOL", "input.value": "Paris" })));
  assert.deepEqual(lines(read({ "openinference.span.kind": "LLM", "output.value": "It rains." })), ["> It rains."]);
  const answer = JSON.stringify({ id: "1", choices: [{ message: { content: "It rains." } }] });
  assert.deepEqual(lines(read({ "openinference.span.kind": "LLM", "output.value": answer })), [
    "> assistant It rains.",
  ]);
});

test("values of any shape under any key break nothing", () => {
  const deep = `${"[".repeat(20_000)}${"]".repeat(20_000)}`;
  const values = [
    "",
    "null",
    "[null]",
    "[[1]]",
    '{"parts": 1}',
    '[{"parts": [null, 1, {"type": {}}]}]',
    deep,
    7,
    [[]],
    {},
  ];
  const keys = `gen_ai.input.messages gen_ai.system_instructions gen_ai.prompt gen_ai.prompt.0 gen_ai.prompt.0.content
    gen_ai.prompt.0.content.0 gen_ai.prompt.0.tool_calls gen_ai.prompt.__proto__.taken events message`.split(/\s+/);
  for (const value of values) {
    for (const fields of [
      ...keys.map((key) => ({ [key]: value })),
      Object.fromEntries(keys.map((key) => [key, value])),
    ]) {
      const talk = read(fields, [["gen_ai.choice", fields]]);
      const messages = runsOf(talk.input, talk).flatMap((run) => run.messages);
      assert.ok(
        [...messages, ...talk.output].every(({ parts }) => parts.every(({ text }) => typeof text === "string")),
      );
    }
  }
  assert.equal("taken" in {}, false);
});

test("messages that the previous call had are folded, each once", () => {
  const call = (args: string) => ({
    role: "assistant",
    parts: [{ type: "tool_call", name: "weather", arguments: args }],
  });
  const user = (content: string) => ({ role: "user", content });
  const previous = read({ "gen_ai.input.messages": [user("yes")], "gen_ai.output.messages": [call(PARIS)] });
  const { input } = read({
    "gen_ai.input.messages": [user("new"), user("yes"), call('{"city": "Paris"}'), user("yes")],
  });
  assert.deepEqual(
    runsOf(input, previous).map(({ isKnown, messages }) => [isKnown, messages.length]),
    [
      [false, 1],
      [true, 2],
      [false, 1],
    ],
  );
});

test("a missing count is not 0, and a cost says how many calls it leaves out", () => {
  const priced = { calls: 1, input: 1204, output: null, cached: 1024, cost: 0.000_161_4, uncounted: 0, unpriced: 0 };
  const bare = { ...UNUSED, calls: 1, uncounted: 1 };
  assert.equal(tokensText(bare), "");
  assert.equal(usageText(bare), "no token counts");
  assert.equal(tokensText(added(bare, priced)), "1,204 → –");
  assert.equal(
    usageText(added(priced, bare)),
    "1,204 tokens in (1,024 cached), cost at least 0.000161, 1 call without token counts",
  );
  assert.deepEqual([0, 0.5, 1234.567, null].map(costText), ["0.00", "0.500", "1,234.57", "–"]);
});

test("the address cannot write the statement for a list of calls", () => {
  const chosen = { model: "it's", service: "", isFailed: false };
  const statement = callsStatement({ from: 0, to: 1 }, chosen, { column: "1; DROP", isDescending: false });
  assert.match(statement, /= 'it''s' .*\nORDER BY start_time DESC NULLS LAST$/);
});
