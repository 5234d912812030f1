//! Joins search results. A trace that several results contain is returned once.

use std::{cmp::Reverse, collections::HashMap};

use skein_engine::plan::trace_details::NO_ROOT;
use skein_proto::tempo::{SpanSet, TraceSearchMetadata};
use skein_query::{SearchResult, TraceOrder};

/// Joins results and keeps the first `limit` traces in `order`.
pub(crate) fn merge(results: Vec<SearchResult>, limit: usize, order: TraceOrder) -> SearchResult {
    let mut merged = SearchResult::default();
    let mut traces: Vec<(TraceSearchMetadata, i64)> = Vec::new();
    let mut places: HashMap<String, usize> = HashMap::new();
    for result in results {
        merged.stats = merged.stats.plus(&result.stats);
        merged.memory.absorb(result.memory);
        let durations = result.durations_nanos.into_iter().chain(std::iter::repeat(0));
        for (trace, nanos) in result.traces.into_iter().zip(durations) {
            match places.get(&trace.trace_id) {
                Some(&place) => {
                    let (kept, kept_nanos) = &mut traces[place];
                    join(kept, trace);
                    *kept_nanos = nanos.max(*kept_nanos);
                }
                None => {
                    places.insert(trace.trace_id.clone(), traces.len());
                    traces.push((trace, nanos));
                }
            }
        }
    }
    // Ids have no leading zeros. Compare them as numbers, as the engine did when it cut each result.
    traces.sort_by_cached_key(|(trace, nanos)| {
        let id = u128::from_str_radix(&trace.trace_id, 16).ok();
        (Reverse(order.key(trace.start_time_unix_nano, *nanos)), id)
    });
    (merged.traces, merged.durations_nanos) = traces.into_iter().take(limit).unzip();
    for trace in &mut merged.traces {
        trace.span_set = trace.span_sets.first().cloned();
    }
    merged
}

/// Joins two descriptions of the same trace.
fn join(kept: &mut TraceSearchMetadata, other: TraceSearchMetadata) {
    // An empty name means that the root span is known but has no service name. `NO_ROOT` means that
    // the root span is not known, so it must not replace an empty name.
    if kept.root_service_name == NO_ROOT
        || kept.root_service_name.is_empty() && other.root_service_name != NO_ROOT
    {
        kept.root_service_name = other.root_service_name;
    }
    if kept.root_trace_name.is_empty() {
        kept.root_trace_name = other.root_trace_name;
    }
    kept.start_time_unix_nano = match (kept.start_time_unix_nano, other.start_time_unix_nano) {
        (0, start) | (start, 0) => start,
        (a, b) => a.min(b),
    };
    kept.duration_ms = kept.duration_ms.max(other.duration_ms);
    for (service, stats) in other.service_stats {
        let known = kept.service_stats.entry(service).or_default();
        known.span_count = known.span_count.max(stats.span_count);
        known.error_count = known.error_count.max(stats.error_count);
    }
    for set in other.span_sets {
        match kept.span_sets.iter_mut().find(|known| same_group(known, &set)) {
            Some(known) if set.matched > known.matched => *known = set,
            Some(_) => {}
            None => kept.span_sets.push(set),
        }
    }
}

/// Returns true if both spansets are the same group of a `by(…)`, or if neither is a group.
fn same_group(a: &SpanSet, b: &SpanSet) -> bool {
    let group = |set: &'_ SpanSet| {
        set.attributes
            .iter()
            .filter(|attribute| attribute.key.starts_with("by"))
            .cloned()
            .collect::<Vec<_>>()
    };
    group(a) == group(b)
}

#[cfg(test)]
mod tests {
    use skein_proto::{
        otlp::common::v1::{AnyValue, KeyValue, any_value::Value},
        tempo::{ServiceStats, Span},
    };

    use super::*;

    fn set(group: &str, matched: u32) -> SpanSet {
        let value = AnyValue { value: Some(Value::StringValue(group.into())) };
        let attributes =
            vec![KeyValue { key: "by(.a)".into(), value: Some(value), ..Default::default() }];
        SpanSet {
            spans: vec![Span { span_id: format!("{group}{matched}"), ..Default::default() }],
            matched,
            attributes,
        }
    }

    fn found(id: &str, start: u64) -> TraceSearchMetadata {
        TraceSearchMetadata {
            trace_id: id.into(),
            start_time_unix_nano: start,
            ..Default::default()
        }
    }

    fn result(traces: Vec<TraceSearchMetadata>) -> SearchResult {
        SearchResult { traces, ..Default::default() }
    }

    #[test]
    fn a_root_that_only_one_part_of_a_trace_has_is_shown() {
        let described = |service: &str, name: &str| TraceSearchMetadata {
            root_service_name: service.into(),
            root_trace_name: name.into(),
            ..found("a", 1)
        };
        for root in [("shop", "GET /"), ("", "GET /")] {
            let (without, with) = (described(NO_ROOT, ""), described(root.0, root.1));
            for traces in [[without.clone(), with.clone()], [with, without]] {
                let merged =
                    merge(traces.map(|trace| result(vec![trace])).into(), 1, TraceOrder::Newest);
                let [trace] = &merged.traces[..] else { panic!("one trace: {:?}", merged.traces) };
                assert_eq!((&*trace.root_service_name, &*trace.root_trace_name), root);
            }
        }
    }

    #[test]
    fn the_newest_come_first_and_ties_go_by_id() {
        let merged = merge(
            vec![
                result(vec![found("c", 5), found("a", 1)]),
                result(vec![found("d", 9), found("b", 5)]),
            ],
            3,
            TraceOrder::Newest,
        );
        assert_eq!(
            merged.traces.iter().map(|trace| trace.trace_id.as_str()).collect::<Vec<_>>(),
            ["d", "b", "c"]
        );
    }

    #[test]
    fn one_trace_of_two_sources_is_joined() {
        let stats = |spans, errors| {
            [("svc".to_owned(), ServiceStats { span_count: spans, error_count: errors })].into()
        };
        let one = TraceSearchMetadata {
            root_trace_name: "root".into(),
            duration_ms: 5,
            span_sets: vec![set("x", 2), set("y", 1)],
            service_stats: stats(3, 0),
            ..found("a", 100)
        };
        let other = TraceSearchMetadata {
            root_service_name: "svc".into(),
            root_trace_name: "late".into(),
            duration_ms: 9,
            span_sets: vec![set("x", 4), set("z", 1)],
            service_stats: stats(2, 1),
            ..found("a", 50)
        };
        let merged = merge(vec![result(vec![one]), result(vec![other])], 10, TraceOrder::Newest)
            .traces
            .remove(0);
        assert_eq!(
            (merged.root_service_name.as_str(), merged.root_trace_name.as_str()),
            ("svc", "root")
        );
        assert_eq!((merged.start_time_unix_nano, merged.duration_ms), (50, 9));
        assert_eq!(merged.span_sets, [set("x", 4), set("y", 1), set("z", 1)]);
        assert_eq!(merged.span_set, Some(set("x", 4)));
        assert_eq!(merged.service_stats, stats(3, 1));
    }
}
