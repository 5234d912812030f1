//! Applies rules to a block of 2,000 traces. Every tenth has failed.

#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use object_store::{ObjectStore, memory::InMemory};
use prost::Message;
use skein_base::tenant::TenantId;
use skein_blocks::open_block::OpenBlock;
use skein_catalog::{BlockMeta, ranges::Ranges};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    trace::v1::{ResourceSpans, ScopeSpans, Span, Status},
};
use skein_source::SourceRef;
use skein_spans::{BlockId, builder::SpanBuilder, otlp::decode::decode};
use skein_testkit::world::put_spans;

use super::{preview::preview, *};

const TRACES: u128 = 2_000;

fn rule(query: &str, sample_rate: f64) -> KeepRule {
    KeepRule::new("test", query, Duration::from_secs(60), sample_rate).unwrap()
}

fn sample_rate(number: f64) -> SampleRate {
    SampleRate::of_number(number).unwrap()
}

/// Writes the traces that a downsampling job to `stored` has left. Each has a root and a child.
async fn block(store: &Arc<dyn ObjectStore>, stored: SampleRate) -> Arc<BlockMeta> {
    let span = |trace: u128, id: u64| Span {
        trace_id: trace.to_be_bytes().to_vec(),
        span_id: id.to_be_bytes().to_vec(),
        parent_span_id: if id == 1 { Vec::new() } else { 1u64.to_be_bytes().to_vec() },
        name: format!("span {id}"),
        start_time_unix_nano: 1_000 + trace as u64,
        end_time_unix_nano: 9_000,
        status: (id == 2 && trace.is_multiple_of(10))
            .then(|| Status { code: 2, ..Default::default() }),
        ..Default::default()
    };
    let traces = (1..=TRACES).filter(|&trace| stored.keeps(trace));
    let spans = traces.flat_map(|trace| [span(trace, 1), span(trace, 2)]).collect();
    let scope_spans = vec![ScopeSpans { spans, ..Default::default() }];
    let resource_spans = vec![ResourceSpans { scope_spans, ..Default::default() }];
    let mut builder = SpanBuilder::default();
    builder.set_sample_rate(stored);
    decode(&ExportTraceServiceRequest { resource_spans }.encode_to_vec(), &mut builder).unwrap();
    Arc::new(put_spans(&**store, &TenantId::single(), BlockId::random(), builder.snapshot()).await)
}

async fn source(stored: SampleRate) -> SourceRef {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let meta = block(&store, stored).await;
    Arc::new(OpenBlock::open(store, meta).await.unwrap())
}

async fn kept(
    source: &SourceRef,
    rules: &[KeepRule],
    whole: &[u128],
) -> BTreeMap<u128, SampleRate> {
    let selection = Selection::new(rules, whole.iter().copied().collect()).unwrap();
    let traces = selection.kept_rows(source, 0, &Ranges::default()).await.unwrap();
    assert!(traces.iter().all(|trace| trace.rows.end - trace.rows.start == 2));
    traces.into_iter().map(|trace| (trace.id, trace.sample_rate)).collect()
}

fn sample(sample_rate: SampleRate) -> BTreeMap<u128, SampleRate> {
    (1..=TRACES).filter(|&id| sample_rate.keeps(id)).map(|id| (id, sample_rate)).collect()
}

#[test]
fn wrong_rules_are_refused_by_name() {
    for (query, sample_rate, advice) in [
        ("{ status = }", 1.0, "parse error"),
        ("{ } | rate()", 1.0, "must be a search"),
        ("{ }", 5.0, "0.05"),
        ("{ }", 0.0, "above 0"),
        ("{ }", f64::NAN, "above 0"),
    ] {
        let error =
            KeepRule::new("mine", query, Duration::ZERO, sample_rate).unwrap_err().to_string();
        assert!(error.contains("rule 'mine'") && error.contains(advice), "{error}");
    }
}

#[test]
fn only_a_query_without_conditions_matches_all() {
    assert!(
        ["{}", " { true } ", "{ } | select(name)"].iter().all(|it| rule(it, 1.0).matches_all())
    );
    assert!(!["{ } | count() > 2", "{ } > { }"].iter().any(|it| rule(it, 1.0).matches_all()));
}

#[tokio::test]
async fn a_trace_gets_the_largest_sample_rate_of_the_rules_that_match() {
    let failed = r#"{ name = "span 1" } > { status = error }"#;
    let rules = [rule(failed, 1.0), rule("{ status = error }", 0.5), rule("{ }", 0.05)];
    let mut expected = sample(sample_rate(0.05));
    expected.extend((10..=TRACES).step_by(10).chain([7]).map(|id| (id, SampleRate::ALL)));
    assert_eq!(kept(&source(SampleRate::ALL).await, &rules, &[7]).await, expected);
}

#[tokio::test]
async fn a_sample_rate_only_falls() {
    let (source, fifth) = (source(sample_rate(0.2)).await, sample(sample_rate(0.2)));
    assert_eq!(kept(&source, &[rule("{ }", 0.05)], &[]).await, sample(sample_rate(0.05)));
    assert_eq!(kept(&source, &[rule("{ }", 0.5)], &[]).await, fifth);
    let (&id, &stored) = fifth.first_key_value().unwrap();
    assert_eq!(kept(&source, &[], &[id]).await, BTreeMap::from([(id, stored)]));
}

#[tokio::test]
async fn hidden_traces_are_left_out() {
    let selection = Selection::new(&[rule("{ }", 1.0)], HashSet::from([TRACES])).unwrap();
    let hidden = std::iter::once(0..6).collect();
    let traces = selection.kept_rows(&source(SampleRate::ALL).await, 0, &hidden).await.unwrap();
    assert_eq!((traces.len() as u128, traces[0].rows.clone()), (TRACES - 3, 6..8));
}

#[tokio::test]
async fn a_preview_scales_its_sample_to_all_blocks() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let blocks = vec![(block(&store, SampleRate::ALL).await, Ranges::default()); 6];
    let lists = [vec![rule("{ status = error }", 1.0)], Vec::new()];
    let found = preview(&store, &blocks, &lists, 4_000).await.unwrap();
    assert_eq!(
        (found.stored.traces, found.stored.spans, found.read_spans),
        (12_000, 24_000, 4_000)
    );
    assert_eq!((found.kept[0].traces, found.kept[0].spans), (1_200, 2_400));
    assert!((1..found.stored.bytes).contains(&found.kept[0].bytes), "{found:?}");
    assert_eq!(found.kept[1], Default::default());
}
