//! Gives each package a short name. All other files in this folder are generated.

/// The messages for sessions of Flight SQL.
#[path = "skein.flight_session.rs"]
pub mod flight_session;

/// The questions about live spans, and their answers.
#[path = "skein.live.rs"]
pub mod live;

/// The messages of OTel-Arrow.
#[path = "opentelemetry.proto.experimental.arrow.v1.rs"]
pub mod otel_arrow;

/// The messages between a distributor and an ingester.
#[path = "skein.push.rs"]
pub mod push;

/// The messages of Prometheus remote write 1.0.
#[path = "prometheus.rs"]
pub mod remote_write_v1;

/// The messages of Prometheus remote write 2.0.
#[path = "io.prometheus.write.v2.rs"]
pub mod remote_write_v2;

/// The messages that explain errors.
#[path = "google.rpc.rs"]
pub mod rpc;

/// Tempo's messages and the services `StreamingQuerier` and `BackendScheduler`.
#[path = "tempopb.rs"]
pub mod tempo;
