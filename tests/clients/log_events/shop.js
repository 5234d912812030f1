// An application that logs with pino and calls a model, with OpenTelemetry's SDK and instrumentation libraries.
// The SDK reads its settings from the environment, such as OTEL_EXPORTER_OTLP_ENDPOINT.
const { trace } = require("@opentelemetry/api");
const { OpenAIInstrumentation } = require("@opentelemetry/instrumentation-openai");
const { PinoInstrumentation } = require("@opentelemetry/instrumentation-pino");
const { NodeSDK } = require("@opentelemetry/sdk-node");

const sdk = new NodeSDK({ instrumentations: [new PinoInstrumentation(), new OpenAIInstrumentation()] });
sdk.start();

// A library is instrumented when it is loaded, so the SDK must start first.
const { once } = require("node:events");
const { createServer } = require("node:http");
const { OpenAI } = require("openai");
const log = require("pino")();

class OutOfStock extends Error {}

/** Answers like OpenAI's API. */
function answer(_request, response) {
  const choice = { index: 0, message: { role: "assistant", content: "It is sunny." }, finish_reason: "stop" };
  const usage = { prompt_tokens: 20, completion_tokens: 4, total_tokens: 24 };
  response.writeHead(200, { "Content-Type": "application/json", Connection: "close" });
  response.end(JSON.stringify({ id: "answer-1", created: 1, model: "small", object: "chat.completion", choices: [choice], usage }));
}

const steps = {
  warn() {
    log.info("looking at the stock");
    log.warn({ sku: "teapot" }, "only %d teapots left", 3);
  },
  "caught in a field"() {
    log.error({ err: new OutOfStock("no teapots left") }, "failed to reserve the item");
  },
  "caught alone"() {
    log.error(new TypeError("sku is not a string"));
  },
  "recorded and logged"(span) {
    const err = new RangeError("too many teapots");
    span.recordException(err);
    log.error({ err }, "failed to reserve the item");
  },
  async ask() {
    const model = createServer(answer).listen(0, "127.0.0.1");
    await once(model, "listening");
    const client = new OpenAI({ baseURL: `http://127.0.0.1:${model.address().port}/v1`, apiKey: "none", maxRetries: 0 });
    const messages = [
      { role: "system", content: "Answer briefly." },
      { role: "user", content: "Hello." },
      { role: "assistant", content: "How can I help?" },
      { role: "user", content: "How is the weather?" },
    ];
    await client.chat.completions.create({ model: "small", messages });
    model.close();
  },
};

async function main() {
  log.warn("this record has no span");
  for (const [name, step] of Object.entries(steps)) {
    await trace.getTracer("shop").startActiveSpan(name, async (span) => {
      await step(span);
      span.end();
    });
  }
  await sdk.shutdown();
}

main();
