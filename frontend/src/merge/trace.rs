//! Joins the parts of a trace, measures it as protobuf, and cuts it to a size.

use std::{collections::HashSet, mem::take};

use prost::Message;
use skein_base::{error::Result, stop};
use skein_proto::otlp::trace::v1::{ResourceSpans, Span};
use skein_query::TraceResult;
use skein_spans::otlp::{
    assemble::Place, reader::SpanBuffer, trace::TraceSpans, wire::bytes_field_length,
};

/// Joins the parts of a trace. If a span has the same id and kind as a span of an earlier part, it
/// is dropped. Several parts are sorted by time, while a single part keeps its order. Afterwards
/// every span has a status, and every group of spans has a resource and a scope: Tempo always returns
/// them, and Grafana fails without them. Errors: `Data`, `Exhausted`.
pub(crate) fn merge(results: Vec<TraceResult>) -> Result<TraceResult> {
    let mut merged = TraceResult::default();
    let mut parts: Vec<TraceResult> = Vec::new();
    for result in results {
        merged.stats = merged.stats.plus(&result.stats);
        merged.filtered |= result.filtered;
        if !result.spans.is_empty() {
            parts.push(result);
        }
    }
    merged.spans = match &mut parts[..] {
        [only] => take(&mut only.spans),
        several => joined(several)?.into(),
    };
    parts.into_iter().for_each(|part| merged.memory.absorb(part.memory));
    merged.spans.complete();
    Ok(merged)
}

fn joined(parts: &[TraceResult]) -> Result<Vec<ResourceSpans>> {
    let mut trace: Vec<ResourceSpans> = Vec::new();
    let mut known: HashSet<(Vec<u8>, i32)> = HashSet::new();
    for part in parts {
        let mut spans = part.resource_spans()?;
        // Compare only with earlier parts. If two spans of the same part have the same id, their
        // sender gave it to both, so both stay.
        let earlier = known.clone();
        retain_spans(&mut spans, |span| {
            let identity = (span.span_id.clone(), span.kind);
            let new = !earlier.contains(&identity);
            known.insert(identity);
            new
        });
        trace.append(&mut spans);
    }
    sort(&mut trace);
    Ok(trace)
}

/// Keeps the spans for which `keep` is true, and drops scopes and resources without spans.
fn retain_spans(resource_spans: &mut Vec<ResourceSpans>, mut keep: impl FnMut(&Span) -> bool) {
    resource_spans.retain_mut(|resource| {
        resource.scope_spans.retain_mut(|scope| {
            scope.spans.retain(&mut keep);
            !scope.spans.is_empty()
        });
        !resource.scope_spans.is_empty()
    });
}

fn sort(resource_spans: &mut [ResourceSpans]) {
    let first = |spans: &[Span]| {
        spans.first().map(|span| (span.start_time_unix_nano, span.span_id.clone()))
    };
    for resource in resource_spans.iter_mut() {
        for scope in &mut resource.scope_spans {
            for span in &mut scope.spans {
                span.events
                    .sort_by(|a, b| (a.time_unix_nano, &a.name).cmp(&(b.time_unix_nano, &b.name)));
                span.links
                    .sort_by(|a, b| (&a.trace_id, &a.span_id).cmp(&(&b.trace_id, &b.span_id)));
            }
            scope.spans.sort_by(|a, b| {
                (a.start_time_unix_nano, &a.span_id).cmp(&(b.start_time_unix_nano, &b.span_id))
            });
        }
        resource.scope_spans.sort_by_cached_key(|scope| first(&scope.spans));
    }
    resource_spans.sort_by_cached_key(|resource| {
        resource.scope_spans.first().and_then(|scope| first(&scope.spans))
    });
}

/// The sizes of the messages of a trace as protobuf. Those without spans are left out.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    pub(crate) trace: usize,
    /// Each `ResourceSpans`, in order.
    pub(crate) resources: Vec<usize>,
    /// Each `ScopeSpans`, in order.
    pub(crate) scopes: Vec<usize>,
}

impl Sizes {
    /// Measures a trace. Cost: reads each span. Errors: `Data`, `Cancelled`.
    pub(crate) fn of(trace: &TraceSpans) -> Result<Self> {
        let mut sizes = Self::default();
        let mut buffer = SpanBuffer::default();
        for of_resource in trace.by_resource() {
            let mut resource_bytes = own_bytes(trace.resource(of_resource[0].place));
            for of_scope in of_resource.chunk_by(|one, next| one.place == next.place) {
                let mut scope_bytes = trace.scope(of_scope[0].place).encoded_len();
                for heads in of_scope.chunks(stop::ROWS_BETWEEN_CHECKS) {
                    stop::check()?;
                    for head in heads {
                        scope_bytes += field_bytes(&*trace.read(head, &mut buffer)?);
                    }
                }
                sizes.scopes.push(scope_bytes);
                resource_bytes += bytes_field_length(scope_bytes);
            }
            sizes.resources.push(resource_bytes);
            sizes.trace += bytes_field_length(resource_bytes);
        }
        Ok(sizes)
    }
}

/// Returns the size of a resource without its scopes.
fn own_bytes(resource: &ResourceSpans) -> usize {
    let schema_url = Some(resource.schema_url.len()).filter(|&bytes| bytes > 0);
    resource.resource.as_ref().map_or(0, field_bytes) + schema_url.map_or(0, bytes_field_length)
}

/// Returns the size of a message as a field whose number is below 16.
fn field_bytes(message: &impl Message) -> usize {
    bytes_field_length(message.encoded_len())
}

/// Returns true if a trace has more than `bytes_max` as protobuf. 0 means no limit. Errors: see
/// [`Sizes::of`].
pub(crate) fn exceeds(trace: &TraceSpans, bytes_max: usize) -> Result<bool> {
    Ok(bytes_max > 0 && Sizes::of(trace)?.trace > bytes_max)
}

/// Keeps the first spans whose total size is within `bytes_max`, including their resources and
/// scopes. Errors: `Data`.
pub(crate) fn cut(trace: &mut TraceSpans, bytes_max: usize) -> Result<()> {
    /// The most bytes of the keys and lengths of a resource or a scope, and of its schema URL.
    const HEADER_BYTES: usize = 16;
    let mut buffer = SpanBuffer::default();
    let mut previous: Option<Place> = None;
    let mut bytes = 0;
    let mut count = 0;
    for head in trace.heads() {
        if previous.is_none_or(|place| place.resource != head.place.resource) {
            let resource = trace.resource(head.place);
            bytes += resource.resource.as_ref().map_or(0, field_bytes);
            bytes += resource.schema_url.len() + HEADER_BYTES;
        }
        if previous != Some(head.place) {
            let scope = trace.scope(head.place);
            bytes += scope.scope.as_ref().map_or(0, field_bytes);
            bytes += scope.schema_url.len() + HEADER_BYTES;
        }
        bytes += field_bytes(&*trace.read(head, &mut buffer)?);
        if bytes > bytes_max {
            break;
        }
        previous = Some(head.place);
        count += 1;
    }
    trace.truncate(count);
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_base::memory::Reservation;
    use skein_proto::otlp::trace::v1::ScopeSpans;

    use super::*;

    fn span(id: u8, kind: i32, start: u64) -> Span {
        Span {
            span_id: vec![id; 8],
            kind,
            start_time_unix_nano: start,
            name: format!("{id}"),
            ..Default::default()
        }
    }

    fn part(spans: Vec<Span>) -> TraceResult {
        let scope_spans = vec![ScopeSpans { spans, ..Default::default() }];
        TraceResult {
            spans: vec![ResourceSpans { scope_spans, ..Default::default() }].into(),
            ..Default::default()
        }
    }

    fn ids(trace: &TraceSpans) -> Vec<Vec<u8>> {
        trace
            .messages(&Reservation::default())
            .unwrap()
            .iter()
            .map(|resource| {
                resource
                    .scope_spans
                    .iter()
                    .flat_map(|scope| &scope.spans)
                    .map(|span| span.span_id[0])
                    .collect()
            })
            .collect()
    }

    #[test]
    fn one_part_keeps_its_order_and_its_repeated_ids() {
        let merged = merge(vec![
            part(vec![span(2, 1, 9), span(1, 1, 5), span(2, 1, 7)]),
            TraceResult::default(),
        ]);
        assert_eq!(ids(&merged.unwrap().spans), [[2, 1, 2]]);
    }

    #[test]
    fn later_parts_add_only_new_spans_and_all_are_sorted() {
        let merged = merge(vec![
            part(vec![span(3, 1, 9), span(2, 2, 8)]),
            part(vec![span(3, 1, 1), span(3, 2, 7), span(1, 1, 2)]),
            part(vec![span(1, 1, 0)]),
        ]);
        assert_eq!(ids(&merged.unwrap().spans), [vec![1, 3], vec![2, 3]]);
    }

    #[test]
    fn a_cut_trace_stays_within_its_size() {
        let whole = || part((0..50).map(|id| span(id, 1, u64::from(id))).collect()).spans;
        for bytes_max in [0, 20, 100, 1000, 100_000] {
            let mut trace = whole();
            cut(&mut trace, bytes_max).unwrap();
            assert!(Sizes::of(&trace).unwrap().trace <= bytes_max);
        }
        let mut trace = whole();
        cut(&mut trace, Sizes::of(&whole()).unwrap().trace - 1).unwrap();
        let kept = ids(&trace)[0].len();
        assert!((45..50).contains(&kept), "{kept}");
    }
}
