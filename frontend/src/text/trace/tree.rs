//! The spans of a trace as a tree, each with its self time and its time on the critical path.

use skein_engine::sql::tree::TimedTree;
use skein_proto::otlp::{
    common::v1::{KeyValue, any_value::Value},
    trace::v1::{ResourceSpans, Span, status::StatusCode},
};
use skein_spans::{
    builder::{SpanBuilder, SpanFields},
    times::{duration_of, trace_times_of},
    tree::order_spans,
};

/// One span in its tree.
#[derive(Debug, Clone)]
pub(super) struct Node<'a> {
    /// The span.
    pub span: &'a Span,
    /// The name of its service; `?` without one.
    pub service: &'a str,
    /// The attributes of its resource.
    pub resource: &'a [KeyValue],
    /// The index of its parent in the list of nodes, where parents stand before their children.
    /// None if the parent is not in the trace.
    pub parent: Option<usize>,
    /// The number of spans below it in the tree. In the list of nodes they stand directly after it.
    pub descendants: usize,
    /// Time in which none of its children runs, in nanoseconds.
    pub self_nanos: u64,
    /// Its own time on the critical path of its root, in nanoseconds.
    pub critical_nanos: u64,
    /// The nanoseconds by which its clock is ahead of its root's.
    pub skew_nanos: i64,
    /// Its start, or the start of its trace if it has none.
    start_unix_nano: u64,
}

impl Node<'_> {
    /// Start and end, Unix nanoseconds. A span without a duration has no length.
    pub(super) fn interval(&self) -> (u64, u64) {
        (self.start_unix_nano, self.start_unix_nano + self.length())
    }

    /// Returns its length in nanoseconds.
    pub(super) fn length(&self) -> u64 {
        duration_of(self.span).unwrap_or(0)
    }

    /// Returns true if it has a parent that is not in the trace.
    pub(super) fn is_orphan(&self) -> bool {
        self.parent.is_none() && self.span.parent_span_id.iter().any(|&byte| byte != 0)
    }

    /// Returns true if its status is error.
    pub(super) fn is_error(&self) -> bool {
        self.span.status.as_ref().is_some_and(|status| status.code == StatusCode::Error as i32)
    }
}

/// Returns the spans in tree order: parents before their children, siblings by start. Parents, self
/// times and critical paths are those of the server, as `engine/sql/README.md` defines them.
pub(super) fn nodes(resource_spans: &[ResourceSpans]) -> Vec<Node<'_>> {
    let mut spans = Vec::new();
    for resource_span in resource_spans {
        let resource =
            resource_span.resource.as_ref().map_or(&[][..], |resource| &resource.attributes);
        let service = resource
            .iter()
            .find(|attribute| attribute.key == "service.name")
            .and_then(|attribute| attribute.value.as_ref());
        let service = match service.and_then(|value| value.value.as_ref()) {
            Some(Value::StringValue(name)) => name.as_str(),
            _ => "?",
        };
        let of_resource = resource_span.scope_spans.iter().flat_map(|scope| &scope.spans);
        spans.extend(of_resource.map(|span| (span, service, resource)));
    }

    let mut builder = SpanBuilder::default();
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    for (at, (span, ..)) in spans.iter().enumerate() {
        builder.begin_span();
        builder.finish_span(
            resource,
            scope,
            &SpanFields {
                trace_id: [1; 16],
                span_id: id(&span.span_id),
                parent_span_id: id(&span.parent_span_id),
                start_unix_nano: span.start_time_unix_nano,
                end_unix_nano: span.end_time_unix_nano,
                kind: span.kind,
                // Give each span a status of its own. Otherwise two spans that differ only in their
                // names or attributes would count as copies, and one of them would be dropped.
                status_code: at as i32,
                ..SpanFields::default()
            },
        );
    }
    let set = builder.snapshot();
    let order = order_spans(&set);
    let mut first_of_chunk = vec![0];
    for chunk in &set.chunks {
        first_of_chunk.push(first_of_chunk.last().copied().unwrap_or(0) + chunk.len());
    }
    let place = |&(chunk, row): &(u32, u32)| first_of_chunk[chunk as usize] + row as usize;
    let ordered: Vec<_> = order.rows.iter().map(|row| spans[place(row)]).collect();

    let (first_start, _) = trace_times_of(ordered.iter().map(|(span, ..)| *span));
    let offsets: Vec<i64> = ordered
        .iter()
        .map(|(span, ..)| span.start_time_unix_nano.saturating_sub(first_start) as i64)
        .collect();
    let durations: Vec<i64> =
        ordered.iter().map(|(span, ..)| duration_of(span).unwrap_or(0) as i64).collect();
    let kinds: Vec<i32> = ordered.iter().map(|(span, ..)| span.kind).collect();
    let status_codes: Vec<i32> = ordered
        .iter()
        .map(|(span, ..)| span.status.as_ref().map_or(0, |status| status.code))
        .collect();
    let tree = TimedTree::new(
        &order.parent_distance,
        &order.descendants,
        &offsets,
        &durations,
        &kinds,
        &status_codes,
    );
    let times = tree.self_nanos(tree.rows()).into_iter().zip(tree.critical_path_nanos(tree.rows()));
    ordered
        .into_iter()
        .zip(times)
        .enumerate()
        .map(|(at, ((span, service, resource), (self_nanos, critical_nanos)))| {
            let distance = order.parent_distance[at];
            Node {
                span,
                service,
                resource,
                parent: (distance > 0).then(|| at - distance as usize),
                descendants: order.descendants[at] as usize,
                self_nanos: self_nanos.max(0) as u64,
                critical_nanos: critical_nanos.max(0) as u64,
                skew_nanos: tree.skew_nanos_of(at),
                start_unix_nano: span.start_time_unix_nano.max(first_start),
            }
        })
        .collect()
}

/// Returns a span id of eight bytes. Clients may send ids of a wrong length. A longer one is cut,
/// and a shorter one is filled up with zeros.
fn id(bytes: &[u8]) -> [u8; 8] {
    let mut id = [0; 8];
    let length = bytes.len().min(id.len());
    id[..length].copy_from_slice(&bytes[..length]);
    id
}
