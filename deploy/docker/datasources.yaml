apiVersion: 1
datasources:
  - name: Skein
    uid: skein
    type: tempo
    url: http://skein:3200
    isDefault: true
    secureJsonData: { httpHeaderValue1: "true" }
    jsonData:
      # Marks estimates in streamed results.
      httpHeaderName1: X-Skein-Warning-Series
      # Results appear while a query runs.
      streamingEnabled: { search: true, metrics: true }
      nodeGraph: { enabled: true }
      serviceMap: { datasourceUid: prometheus }
      tracesToLogsV2:
        datasourceUid: loki
        spanStartTimeShift: -5m
        spanEndTimeShift: 5m
        tags: [{ key: service.name, value: service_name }]
        filterByTraceID: true
      tracesToMetrics:
        datasourceUid: prometheus
        spanStartTimeShift: -10m
        spanEndTimeShift: 10m
        tags: [{ key: service.name, value: service }]
        queries:
          - { name: Requests per second, query: "sum by (span_name) (rate(traces_spanmetrics_calls_total{$$__tags}[1m]))" }
          - { name: Slowest percent, query: "histogram_quantile(0.99, sum by (le, span_name) (rate(traces_spanmetrics_latency_bucket{$$__tags}[1m])))" }
      tracesToProfiles:
        datasourceUid: pyroscope
        profileTypeId: process_cpu:cpu:nanoseconds:cpu:nanoseconds
        tags: [{ key: service.namespace, value: service_name }]

  # For existing Jaeger panels, and for a dependency graph without Prometheus.
  - name: Skein as Jaeger
    uid: skein-jaeger
    type: jaeger
    url: http://skein:3200/jaeger

  - name: Prometheus
    uid: prometheus
    type: prometheus
    url: http://prometheus:9090
    jsonData:
      # Links exemplars to traces.
      exemplarTraceIdDestinations: [{ name: traceID, datasourceUid: skein }]

  - name: Loki
    uid: loki
    type: loki
    url: http://loki:3100
    jsonData:
      derivedFields:
        - { name: Trace, matcherType: label, matcherRegex: trace_id, url: "$${__value.raw}", datasourceUid: skein, urlDisplayLabel: Open the trace }

  - name: Pyroscope
    uid: pyroscope
    type: grafana-pyroscope-datasource
    url: http://pyroscope:4040
