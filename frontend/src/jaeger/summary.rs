//! The summary of a trace: `TraceSummary` of `api_v3/query_service.proto`.

use std::collections::BTreeMap;

use serde::Serialize;
use skein_base::error::Result;
use skein_proto::otlp::trace::v1::status::StatusCode;
use skein_spans::{
    TraceId,
    otlp::trace::{SpanHead, TraceSpans},
};

use super::service_of;

/// Times are texts, as protobuf's JSON has all numbers of 64 bits.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Summary<'a> {
    trace_id: String,
    root_service_name: &'a str,
    root_operation_name: String,
    min_start_time_unix_nano: String,
    max_end_time_unix_nano: String,
    span_count: usize,
    error_span_count: usize,
    orphan_span_count: usize,
    services: Vec<ServiceSummary<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ServiceSummary<'a> {
    name: &'a str,
    span_count: usize,
    error_span_count: usize,
}

impl<'a> Summary<'a> {
    /// The root is the earliest span without a parent id. If there is none, its names are empty.
    /// Errors: `Data`.
    pub(super) fn of(id: TraceId, trace: &'a TraceSpans) -> Result<Self> {
        let spans = || trace.heads().iter().map(|head| &head.outline);
        let mut ids: Vec<u64> = spans().map(|span| span.span_id).collect();
        ids.sort_unstable();
        let mut services = BTreeMap::new();
        let mut root: Option<(&str, &SpanHead)> = None;
        let mut orphan_span_count = 0;
        for heads in trace.by_resource() {
            let name = service_of(trace.resource(heads[0].place));
            let empty = ServiceSummary { name, span_count: 0, error_span_count: 0 };
            let service = services.entry(name).or_insert(empty);
            for head in heads {
                let span = &head.outline;
                service.span_count += 1;
                service.error_span_count +=
                    usize::from(span.status_code == StatusCode::Error as i32);
                let parent = span.parent_span_id.unwrap_or(0);
                let start = span.start_unix_nano;
                if parent != 0 {
                    orphan_span_count += usize::from(ids.binary_search(&parent).is_err());
                } else if root.is_none_or(|(_, root)| start < root.outline.start_unix_nano) {
                    root = Some((name, head));
                }
            }
        }
        let root_span = root.map(|(_, head)| trace.span(head)).transpose()?;
        let start = spans().map(|span| span.start_unix_nano).filter(|time| *time > 0).min();
        let end = spans().map(|span| span.end_unix_nano).max();
        Ok(Self {
            trace_id: hex::encode(id.0),
            root_service_name: root.map_or("", |(service, _)| service),
            root_operation_name: root_span.map(|span| span.name).unwrap_or_default(),
            min_start_time_unix_nano: start.unwrap_or(0).to_string(),
            max_end_time_unix_nano: end.unwrap_or(0).to_string(),
            span_count: ids.len(),
            error_span_count: services.values().map(|service| service.error_span_count).sum(),
            orphan_span_count,
            services: services.into_values().collect(),
        })
    }
}
