//! The protobuf messages that Skein sends and receives. There is hardly any logic here. Begin with
//! the schemas in the folder `proto`.
//!
//! | module | messages | schema |
//! |---|---|---|
//! | [`tempo`] | Tempo's API, with its gRPC clients and servers | `tempo.proto` for queries, `backendwork.proto` for merges |
//! | [`live`] | questions about the live spans of another process | `live.proto` |
//! | [`push`] | spans from a distributor to an ingester | `push.proto` |
//! | [`flight_session`] | the options of a session of Flight SQL | `flight_session.proto` |
//! | [`otel_arrow`] | spans as Arrow tables | `otel_arrow.proto` |
//! | [`remote_write_v1`], [`remote_write_v2`] | samples for Prometheus | `remote_write_v1.proto`, `remote_write_v2.proto` |
//! | [`rpc`] | explanations of errors | `rpc_status.proto` |
//! | [`otlp`] | OpenTelemetry | the crate `opentelemetry-proto` |
//!
//! The code in `src/gen` is generated and committed. After changing a schema, run the test
//! `generated_code_is_current` with `UPDATE_GEN=1`. The folder `proto/opentelemetry` has the files
//! of OpenTelemetry (Apache-2.0), so that clients in any language can be generated from `proto`.
//!
//! Maps are sorted (`BTreeMap`), so that equal messages have equal bytes.

#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
#[rustfmt::skip]
#[path = "gen/mod.rs"]
mod generated;
pub mod rpc;

pub use generated::{
    flight_session, live, otel_arrow, push, remote_write_v1, remote_write_v2, tempo,
};

/// The messages of OpenTelemetry with short paths, such as `otlp::trace::v1::ResourceSpans`.
pub mod otlp {
    /// The requests and answers of the trace export service.
    pub mod collector {
        pub use opentelemetry_proto::tonic::collector::trace;
    }
    pub use opentelemetry_proto::tonic::{common, resource, trace};
}
