apiVersion: v2
name: skein
description: Skein, a tracing engine with the interfaces of Grafana Tempo, as one process or as several
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.25.0-0"
keywords: [tracing, opentelemetry, tempo, traceql]
