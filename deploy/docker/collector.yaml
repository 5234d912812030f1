receivers:
  otlp:
    protocols:
      grpc: { endpoint: "0.0.0.0:4317" }
      http: { endpoint: "0.0.0.0:4318" }

processors:
  batch: { send_batch_size: 2048, send_batch_max_size: 8192 }

exporters:
  otlp:
    endpoint: skein:4317
    tls: { insecure: true }
  otlphttp/loki:
    endpoint: http://loki:3100/otlp

service:
  pipelines:
    traces: { receivers: [otlp], processors: [batch], exporters: [otlp] }
    logs: { receivers: [otlp], processors: [batch], exporters: [otlphttp/loki, otlp] }
