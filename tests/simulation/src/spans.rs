//! The OTLP form of the model's spans, and the search for a text in stored bytes.

use bytes::Bytes;
use memchr::memmem;
use parquet::file::reader::{FileReader, SerializedFileReader};
use prost::Message;
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::any_value::Value,
    resource::v1::Resource,
    trace::v1::{self as otlp, ResourceSpans, ScopeSpans, Status},
};
use skein_testkit::otlp::attribute;

use crate::model::Span;

pub const USER: &str = "user";

pub fn name_of(span: &Span) -> &'static str {
    ["checkout", "pay", "ship"][span.id as usize % 3]
}

pub fn amount_of(span: &Span) -> i64 {
    span.id as i64 * 7919 + 1
}

/// Returns the span as it is sent. Its attributes are sorted.
pub fn otlp_span(trace: u128, user: &str, span: &Span) -> otlp::Span {
    // Lists have no column, and a block with so many keys without one also stores them by key.
    let list = || Value::ArrayValue(skein_proto::otlp::common::v1::ArrayValue::default());
    let rare = (0..if span.id.is_multiple_of(16) { 64 } else { 0 })
        .map(|key| attribute(&format!("x.{}.{key:02}", span.id), list()));
    otlp::Span {
        trace_id: trace.to_be_bytes().into(),
        span_id: span.id.to_be_bytes().into(),
        parent_span_id: if span.parent == 0 {
            Vec::new()
        } else {
            span.parent.to_be_bytes().into()
        },
        name: name_of(span).into(),
        kind: 2,
        start_time_unix_nano: span.start,
        end_time_unix_nano: span.start + span.duration,
        status: span.is_error.then(|| Status { code: 2, ..Status::default() }),
        attributes: vec![
            attribute("amount", Value::IntValue(amount_of(span))),
            attribute(USER, Value::StringValue(user.into())),
        ]
        .into_iter()
        .chain(rare)
        .collect(),
        ..otlp::Span::default()
    }
}

pub fn request(service: &str, spans: Vec<otlp::Span>) -> Bytes {
    let attributes = vec![attribute("service.name", Value::StringValue(service.into()))];
    let resource_spans = vec![ResourceSpans {
        resource: Some(Resource { attributes, ..Resource::default() }),
        scope_spans: vec![ScopeSpans { spans, ..ScopeSpans::default() }],
        ..ResourceSpans::default()
    }];
    ExportTraceServiceRequest { resource_spans }.encode_to_vec().into()
}

/// Returns true if an object, one of its zstd frames or one of its Parquet pages has `text`.
pub fn has_text(bytes: &Bytes, text: &str) -> bool {
    let has = |bytes: &[u8]| memmem::find(bytes, text.as_bytes()).is_some();
    let in_frame = |at: usize| {
        let size = zstd::zstd_safe::find_frame_compressed_size(&bytes[at..]).unwrap_or(0);
        zstd::decode_all(&bytes[at..at + size]).is_ok_and(|content| has(&content))
    };
    let in_pages = |file: SerializedFileReader<Bytes>| {
        let mut groups = (0..file.num_row_groups()).filter_map(|at| file.get_row_group(at).ok());
        groups.any(|group| {
            let columns =
                (0..group.num_columns()).filter_map(|at| group.get_column_page_reader(at).ok());
            columns.flat_map(|pages| pages.map_while(Result::ok)).any(|page| has(page.buffer()))
        })
    };
    has(bytes)
        || memmem::find_iter(bytes, b"\x28\xb5\x2f\xfd").any(in_frame)
        || bytes.ends_with(b"PAR1") && SerializedFileReader::new(bytes.clone()).is_ok_and(in_pages)
}
