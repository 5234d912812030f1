//! An OpenTelemetry Collector with default settings loses no spans.

use serde_json::json;
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;

use crate::{
    storage::stores::spans::{count, spans},
    support::{
        harness::{Compression, Server, Transport, wait},
        otlp::{self, attribute, text},
    },
};

/// Returns the batch into which a collector merges its backlog: 8,192 spans, here of 2 kB each.
fn backlog(first: usize) -> ExportTraceServiceRequest {
    let mut spans = spans(first..first + 8192);
    let statement = attribute("db.statement", text(&"x".repeat(2048)));
    spans.iter_mut().for_each(|span| span.attributes = vec![statement.clone()]);
    otlp::request("shop", spans)
}

#[test]
fn a_merged_backlog_fits_the_default_limits_and_the_smallest_memory() {
    let server = Server::start(json!({
        "memory": { "limit_bytes": 512 << 20 },
        "overrides": { "defaults": { "ingestion": { "rate_limit_bytes": 1000 } } },
    }));
    for (tenant, transport) in [("a", Transport::Grpc), ("b", Transport::HttpProtobuf)] {
        wait(server.client().send(transport, Compression::Zstd, tenant, &backlog(0))).unwrap();
        assert_eq!(count(server.client(), tenant), 8192);
    }
    assert!(server.peak_bytes() < 512 << 20, "{} MiB", server.peak_bytes() >> 20);
    let next = backlog(8192);
    let limited =
        wait(server.client().send(Transport::Grpc, Compression::None, "a", &next)).unwrap_err();
    assert!(limited.reason.contains("RATE_LIMITED: ingestion rate limit"), "{limited:?}");
}
