// The first page while there are no spans: it says where to send them.

import { Copy } from "../parts/copy.tsx";
import { settings } from "../settings.ts";

/** A URL that the reader can use: a server that listens everywhere is reached where its page is. */
export function reached(url: string, host: string): string {
  return url.replace(/^(https?:\/\/)(0\.0\.0\.0|\[::\])/, `$1${host}`);
}

/** The exporter of a collector: gRPC with TLS, unless the URL has none. */
export function exporter(url: string): string {
  const insecure = url.startsWith("https:") ? "" : "\n    tls: { insecure: true }";
  const batch = "\n    sending_queue: { batch: { min_size: 2048, max_size: 8192 } }";
  return `exporters:\n  otlp:\n    endpoint: ${url.replace(/^https?:\/\//, "")}${insecure}${batch}`;
}

export function Welcome() {
  const http = settings.otlp_http && reached(settings.otlp_http, location.hostname);
  const grpc = settings.otlp_grpc && reached(settings.otlp_grpc, location.hostname);
  const ways: [string, string][] = [];
  if (http) {
    ways.push([
      "OpenTelemetry SDK",
      [
        "export OTEL_SERVICE_NAME=shop",
        `export OTEL_EXPORTER_OTLP_ENDPOINT=${http}`,
        "export OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf",
        "export OTEL_METRICS_EXPORTER=none",
        "export OTEL_LOGS_EXPORTER=none",
      ].join("\n"),
    ]);
  }
  if (grpc) {
    ways.push(["OpenTelemetry Collector", exporter(grpc)]);
  }
  if (http) ways.push(["Send a test span", example(http)]);
  return (
    <section class="card welcome">
      <h1>Send the first span</h1>
      <p>No spans have been received yet. This page updates when they arrive.</p>
      <p>
        If your application has no OpenTelemetry SDK, use{" "}
        <a class="link" href="https://opentelemetry.io/docs/zero-code/" target="_blank" rel="noreferrer noopener">
          zero-code instrumentation
        </a>
        .
      </p>
      {ways.map(([title, text]) => (
        <div key={title}>
          <h2>
            {title} <Copy text={text} what="text" />
          </h2>
          <pre>{text}</pre>
        </div>
      ))}
      {ways.length === 0 && <p>No OTLP receiver is enabled. Set distributor.receivers in the configuration.</p>}
    </section>
  );
}

function example(http: string): string {
  const digits = (count: number) =>
    [...crypto.getRandomValues(new Uint8Array(count))].map((byte) => (byte % 16).toString(16)).join("");
  const now = Date.now();
  const span = `{"traceId":"${digits(32)}","spanId":"${digits(16)}","name":"hello","kind":1,"startTimeUnixNano":"${now - 120}000000","endTimeUnixNano":"${now}000000"}`;
  const resource = `{"attributes":[{"key":"service.name","value":{"stringValue":"me"}}]}`;
  const body = `{"resourceSpans":[{"resource":${resource},"scopeSpans":[{"spans":[${span}]}]}]}`;
  return `curl ${http}/v1/traces -H 'Content-Type: application/json' -d '${body}'`;
}
