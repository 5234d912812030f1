//! The summary of a trace: `TraceSummary` of `api_v3/query_service.proto`.

use std::collections::BTreeMap;

use serde::Serialize;
use skein_proto::otlp::trace::v1::{ResourceSpans, Span, status::StatusCode};
use skein_spans::TraceId;

use super::{number_of, service_of, spans_of};

/// Times are texts, as protobuf's JSON has all numbers of 64 bits.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Summary<'a> {
    trace_id: String,
    root_service_name: &'a str,
    root_operation_name: &'a str,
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
    pub(super) fn of(id: TraceId, trace: &'a [ResourceSpans]) -> Self {
        let spans = || trace.iter().flat_map(spans_of);
        let mut ids: Vec<u128> = spans().map(|span| number_of(&span.span_id)).collect();
        ids.sort_unstable();
        let mut services = BTreeMap::new();
        let (mut root, mut orphan_span_count) = (None::<(&str, &Span)>, 0);
        for resource in trace {
            let name = service_of(resource);
            let empty = ServiceSummary { name, span_count: 0, error_span_count: 0 };
            let service = services.entry(name).or_insert(empty);
            for span in spans_of(resource) {
                let status = span.status.as_ref().map(|status| status.code);
                service.span_count += 1;
                service.error_span_count += usize::from(status == Some(StatusCode::Error as i32));
                let parent = number_of(&span.parent_span_id);
                let start = span.start_time_unix_nano;
                if parent != 0 {
                    orphan_span_count += usize::from(ids.binary_search(&parent).is_err());
                } else if root.is_none_or(|(_, root)| start < root.start_time_unix_nano) {
                    root = Some((name, span));
                }
            }
        }
        let start = spans().map(|span| span.start_time_unix_nano).filter(|time| *time > 0).min();
        let end = spans().map(|span| span.end_time_unix_nano).max();
        Self {
            trace_id: hex::encode(id.0),
            root_service_name: root.map_or("", |(service, _)| service),
            root_operation_name: root.map_or("", |(_, span)| &span.name),
            min_start_time_unix_nano: start.unwrap_or(0).to_string(),
            max_end_time_unix_nano: end.unwrap_or(0).to_string(),
            span_count: ids.len(),
            error_span_count: services.values().map(|service| service.error_span_count).sum(),
            orphan_span_count,
            services: services.into_values().collect(),
        }
    }
}
