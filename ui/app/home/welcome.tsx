// The first page while there are no spans: it says where to send them.

import { identity, namedTenants } from "../login.ts";
import { Copy } from "../parts/copy.tsx";
import { shellText } from "../parts/formats.ts";
import { usePlace } from "../place.ts";
import { settings } from "../settings.ts";
import { change, print } from "../url.ts";

/** A URL that the reader can use: a server that listens everywhere is reached where its page is. */
export function reached(url: string, host: string): string {
  return url.replace(/^(https?:\/\/)(0\.0\.0\.0|\[::\])/, `$1${host}`);
}

/** The name and value of a header that the server requires of senders. */
type Header = [string, string];

/** The exporter of a collector: gRPC with TLS, unless the URL has none. */
export function exporter(url: string, headers: Header[] = []): string {
  const insecure = url.startsWith("https:") ? "" : "\n    tls: { insecure: true }";
  const batch = "\n    sending_queue: { batch: { min_size: 2048, max_size: 8192 } }";
  const pairs = headers.map(([name, value]) => `${name}: ${JSON.stringify(value)}`);
  const sent = pairs.length > 0 ? `\n    headers: { ${pairs.join(", ")} }` : "";
  return `exporters:\n  otlp:\n    endpoint: ${url.replace(/^https?:\/\//, "")}${insecure}${sent}${batch}`;
}

export function Welcome() {
  const place = usePlace();
  const tenant = settings.multitenancy ? place.params.tenant || namedTenants()[0] : undefined;
  const others = tenant ? namedTenants().filter((name) => name !== tenant) : [];
  const headers: Header[] = [];
  if (identity?.id) headers.push(["authorization", "Bearer KEY"]);
  if (settings.multitenancy) headers.push(["x-scope-orgid", tenant ?? "TENANT"]);
  const variable = headers.map(([name, value]) => `${name}=${encodeURIComponent(value)}`).join(",");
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
        ...(variable ? [`export OTEL_EXPORTER_OTLP_HEADERS=${shellText(variable)}`] : []),
        "export OTEL_METRICS_EXPORTER=none",
        "export OTEL_LOGS_EXPORTER=none",
      ].join("\n"),
    ]);
  }
  if (grpc) {
    ways.push(["OpenTelemetry Collector", exporter(grpc, headers)]);
  }
  if (http) ways.push(["Send a test span", example(http, headers)]);
  return (
    <section class="card welcome">
      <h1>Send the first span</h1>
      <p>No spans have been received {tenant && `for the tenant ${tenant} `}yet. This page updates when they arrive.</p>
      {others.length > 0 && (
        <p>
          Your other tenants:
          {others.map((name, at) => (
            <span key={name}>
              {at > 0 ? ", " : " "}
              <a class="link" href={print(change(place, { tenant: name }))}>
                {name}
              </a>
            </span>
          ))}
        </p>
      )}
      {identity?.id && <p>Replace KEY with a key or token that has the write permission.</p>}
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

function example(http: string, headers: Header[]): string {
  const digits = (count: number) =>
    [...crypto.getRandomValues(new Uint8Array(count))].map((byte) => (byte % 16).toString(16)).join("");
  const now = Date.now();
  const span = `{"traceId":"${digits(32)}","spanId":"${digits(16)}","name":"hello","kind":1,"startTimeUnixNano":"${now - 120}000000","endTimeUnixNano":"${now}000000"}`;
  const resource = `{"attributes":[{"key":"service.name","value":{"stringValue":"me"}}]}`;
  const body = `{"resourceSpans":[{"resource":${resource},"scopeSpans":[{"spans":[${span}]}]}]}`;
  const options = headers.map(([name, value]) => ` -H ${shellText(`${name}: ${value}`)}`).join("");
  return `curl ${http}/v1/traces${options} -H 'Content-Type: application/json' -d '${body}'`;
}
