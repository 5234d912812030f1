// Spans and rules for `details.mjs`: a queue, a batch of thousands of messages, a deep trace that fails, and an agent.

import { dice } from "./shop.mjs";

const roll = dice(23);

export const MARKUP = `<img src=x onerror="document.title='owned'"> **bold** ![a](http://127.0.0.1:1/a.png)`;
export const BATCH_LINKS = 3000;
export const LONG_NAME = "/api/v1/travelservice/trips/left_parallel";

export const ids = Object.fromEntries(
  ["order", "mail", "batch", "deep", "agent", "late"].map((name) => [name, roll.hex(32)]),
);
/** The deepest and last span of the deep trace. */
export const LAST_SPAN = roll.hex(16);
/** The agent's first call of a model. */
export const FIRST_CALL = "c".repeat(16);

const [PRODUCER, CONSUMER] = [4, 5];

function attributesOf(fields) {
  const anyValue = (value) => (typeof value === "number" ? { intValue: value } : { stringValue: value });
  return Object.entries(fields).map(([key, value]) => ({ key, value: anyValue(value) }));
}

/** Returns one request of OTLP. The queue's spans start at `now`, those of the agent at `agentStart`. */
export function spans(now, agentStart) {
  const resourceSpans = [];
  /** Adds a span, and returns what a link to it needs. `above` is its parent, or the id of its trace. */
  const add = (above, service, name, start, ms, { attributes = {}, ...more } = {}) => {
    const nanos = (ms) => (BigInt(ms) * 1_000_000n).toString();
    const span = {
      traceId: above.traceId ?? above,
      spanId: roll.hex(16),
      parentSpanId: above.spanId,
      name,
      startTimeUnixNano: nanos(start),
      endTimeUnixNano: nanos(start + ms),
      attributes: attributesOf(attributes),
      ...more,
    };
    resourceSpans.push({
      resource: { attributes: attributesOf({ "service.name": service }) },
      scopeSpans: [{ spans: [span] }],
    });
    return { traceId: span.traceId, spanId: span.spanId };
  };

  const order = add(ids.order, "orders", "POST /orders", now, 30);
  const sent = add(order, "orders", "send receipts", now + 10, 2, { kind: PRODUCER });
  add(ids.mail, "mailer", "process receipts", now + 37_012, 109, { kind: CONSUMER, links: [sent] });

  const report = add(ids.late, "reports", "send report", now - 1_500_000, 1, { kind: PRODUCER });
  add(roll.hex(32), "printer", "process report", now - 299_999, 5, { kind: CONSUMER, links: [report] });

  // Most senders of the batch are not stored, as after sampling.
  const links = Array.from({ length: BATCH_LINKS }, (_, at) =>
    at < 5
      ? add(roll.hex(32), "cart", "send events", now + at * 1000, 1, { kind: PRODUCER })
      : { traceId: roll.hex(32), spanId: roll.hex(16) },
  );
  add(ids.batch, "warehouse", "process events", now + 20_001, 500, { kind: CONSUMER, links });

  const failed = (code) => ({ status: { code: 2 }, attributes: { "http.response.status_code": code } });
  let caller = add(ids.deep, "gateway", "GET /trips", now, 900, failed(502));
  for (let step = 0; step < 45; step++) add(caller, "gateway", `filter ${step}`, now + step, 1);
  for (let depth = 1; depth <= 6; depth++) {
    const last = depth === 6 && { ...failed(503), spanId: LAST_SPAN };
    caller = add(caller, `ts-travel${depth}-service`, LONG_NAME, now + 50 + depth, 800 - 2 * depth, last || {});
  }

  const text = (role, content) => ({ role, parts: [{ type: "text", content }] });
  const asked = [text("system", "Be brief."), text("user", MARKUP)];
  const used = {
    role: "assistant",
    parts: [{ type: "tool_call", id: "c1", name: "weather", arguments: { city: "Paris" } }],
  };
  const result = { role: "tool", parts: [{ type: "tool_call_response", id: "c1", response: "rain, 12 °C" }] };
  const usage = (model, input, output) => ({
    "gen_ai.request.model": model,
    "gen_ai.usage.input_tokens": input,
    "gen_ai.usage.output_tokens": output,
  });
  const said = (input, output) => ({
    "gen_ai.input.messages": JSON.stringify(input),
    "gen_ai.output.messages": JSON.stringify([output]),
  });
  // The agent repeats the totals of its calls, and the second call is wrapped by a span that has its messages.
  const agent = add(ids.agent, "assistant", "invoke_agent", agentStart, 3000, {
    attributes: usage("small-1", 3007, 53),
  });
  add(agent, "assistant", "chat first", agentStart + 10, 900, {
    spanId: FIRST_CALL,
    attributes: { ...usage("small-1", 1000, 20), ...said(asked, used) },
  });
  const wrapper = add(agent, "assistant", "completion", agentStart + 1000, 1500, {
    attributes: { ...usage("small-1", 2000, 30), ...said([...asked, used, result], text("assistant", "It rains.")) },
  });
  add(wrapper, "assistant", "chat second", agentStart + 1001, 1498, { attributes: usage("small-1", 2000, 30) });
  add(agent, "assistant", "chat silent", agentStart + 2600, 300, {
    attributes: usage("large-2", 7, 3),
    status: { code: 2 },
  });
  return { resourceSpans };
}

export const PRICES = [{ model: "small-.*", input: 100, output: 1000 }];

export const RULES = {
  groups: [
    {
      name: "trips",
      interval: "1s",
      rules: [
        { alert: "Never", expr: '{ name = "none" }' },
        { alert: "Broken", sql: "SELECT no_such_column AS value FROM spans" },
        {
          alert: "TripsFail",
          expr: '{ resource.service.name = "gateway" && status = error }',
          window: "1h",
          labels: { severity: "page" },
          annotations: {
            summary: MARKUP,
            runbook: "https://wiki.example/trips",
            script: "javascript:document.title='owned'",
          },
        },
      ],
    },
  ],
};
