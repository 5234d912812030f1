//! The log that a quiet ingester of a released version leaves in the bucket when it dies.

use prost::Message;
use serde_json::json;
use skein_base::tenant::TenantId;
use skein_bucket::s3::Bucket;
use skein_ingest::{log::record, wal::Records};
use skein_proto::otlp::trace::v1::Span;
use skein_spans::payload::Payload;

use crate::support::{otlp, ports::free_port};

/// The segments of 30 minutes, five per second.
pub const SEGMENTS_OF_HALF_AN_HOUR: usize = 9000;
/// The folder of the segments of all logs. Each log has a folder in it.
pub const SEGMENTS: &str = "@cluster/log/";
/// The folder of the owner records of all logs.
pub const RECORDS: &str = "@cluster/logs/";

/// Writes a log with one segment per request. A request is a tenant and its spans.
pub fn leave_log(bucket: &Bucket, log: &str, requests: impl Iterator<Item = (String, Vec<Span>)>) {
    for (number, (tenant, spans)) in (1..).zip(requests) {
        let payload = Payload::Otlp(otlp::request("shop", spans).encode_to_vec().into());
        let mut records = Records::default();
        records.add(TenantId::parse(&tenant).unwrap(), record(1, &payload)).unwrap();
        let packed = zstd::bulk::compress(&records.segment(), -8).unwrap();
        bucket.set_object(&format!("{SEGMENTS}{log}/{number:020}"), Some(packed.into()));
    }
    let owner = json!({
        "format": 1, "epoch": 0, "since_unix_nano": 1, "write": log,
        "holder": { "instance": "dead", "address": format!("http://127.0.0.1:{}", free_port()) },
    });
    bucket.set_object(&format!("{RECORDS}{log}"), Some(owner.to_string().into()));
}
