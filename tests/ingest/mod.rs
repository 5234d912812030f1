//! Receivers, trace files and the metrics generator.
//!
//! | module | proves |
//! |---|---|
//! | `otlp_input` | good and bad OTLP input; accepted spans come back as they were sent |
//! | `otlp_exporters` | exporters reach the receivers whatever compression, address and path they use |
//! | `collector` | a collector with default settings loses no spans, and every refusal is counted |
//! | `protocols` | the recorded Zipkin traces, bad input, limits and tenants over each of these protocols |
//! | `client_libraries` | what clients of Jaeger, Zipkin and OpenCensus send comes back field by field |
//! | `otel_arrow` | what exporters of OTel-Arrow send comes back, whatever they do with schemas, dictionaries and ids |
//! | `log_events` | log records become events of their spans |
//! | `intake` | ingestion rules keep secrets out of every file; usage and predicted savings are right |
//! | `files` | `skein load` takes traces in the forms in which people have them |
//! | `generator` | metrics from spans at a Prometheus and at a receiver of remote write 2.0 |

pub mod client_libraries;
pub mod collector;
pub mod files;
pub mod generator;
pub mod intake;
pub mod log_events;
pub mod otel_arrow;
pub mod otlp_exporters;
pub mod otlp_input;
pub mod protocols;
