//! Consecutive analyses of pages and rules, compared with those of an engine that has cached nothing.

use std::{sync::Arc, time::Duration};

use object_store::memory::InMemory;
use prost::Message;
use skein_base::{tenant::TenantId, time::Window};
use skein_catalog::deletions::{Action, Deletion, Receipt};
use skein_engine::{
    memory::mark_thread_of_rules,
    service::engine::{Engine, EngineSettings},
};
use skein_proto::otlp::trace::v1::{Span, Status};
use skein_source::live::NoLiveSpans;
use skein_spans::{BlockId, builder::SpanBuilder, schema::ColumnPolicy, set::SpanSet};
use skein_testkit::effort::scale;

use crate::{
    storage::indexing::indexer::{FIRST_SECOND, Habits, Indexer},
    support::{
        harness::wait,
        otlp::{self, attribute, text},
    },
};

pub(super) const SECOND: u64 = 1_000_000_000;

/// A window with more spans is sampled.
const UNSAMPLED_SPANS_MAX: u64 = 200_000;

pub(super) fn trace_of(minute: u64, count: u64, at: u64) -> u128 {
    (count << 40 | minute << 32 | at).into()
}

/// Returns `count` root spans within a minute. From minute 12 on, those of the zone `b` fail.
fn spans_of(minute: u64, count: u64) -> SpanSet {
    let span = |at: u64| {
        let trace = trace_of(minute, count, at).to_be_bytes();
        let start = (FIRST_SECOND + 60 * minute + 2) * SECOND + at * (56 * SECOND / count);
        let mut span = otlp::span(trace, 1, 0, "GET /", start, 9_000_000);
        let is_b = at.is_multiple_of(3);
        span.attributes.push(attribute("zone", text(if is_b { "b" } else { "a" })));
        span.status = (is_b && minute >= 12).then(|| Status { code: 2, ..Status::default() });
        span
    };
    set_of((0..count).map(span).collect())
}

pub(super) fn set_of(spans: Vec<Span>) -> SpanSet {
    let request = otlp::request("shop", spans);
    let mut builder = SpanBuilder::default();
    skein_spans::otlp::decode::decode(&request.encode_to_vec(), &mut builder).unwrap();
    builder.snapshot()
}

/// Returns a window of 15 minutes, which touch 16 steps.
pub(super) fn window_from(first_minute: u64) -> Window {
    let start_seconds = (FIRST_SECOND + 60 * first_minute + 30) as u32;
    Window { start_seconds, end_seconds: start_seconds + 900 }
}

/// Returns the row groups that `engine` need not read, but a `fresh` one must.
fn saved_row_groups(engine: &Engine, fresh: &Engine, first_minute: u64, as_rule: bool) -> u64 {
    let tenant = TenantId::single();
    let window = window_from(first_minute);
    let analyse = |engine: &Engine| wait(engine.changes_over(engine, &tenant, window)).unwrap();
    let (found, read) = std::thread::scope(|scope| {
        let analysis = scope.spawn(|| {
            if as_rule {
                mark_thread_of_rules();
            }
            analyse(engine)
        });
        analysis.join().unwrap()
    });
    let (expected, read_afresh) = analyse(fresh);
    assert_eq!(found, expected);
    assert_eq!(found.incidents[0].evidence[0].condition, r#"span.zone = "b""#);
    read_afresh.row_groups.saturating_sub(read.row_groups)
}

fn evaluate_repeatedly(spans_per_minute: u64, ends_with_deletion: bool) {
    let (store, tenant) = (Arc::new(InMemory::new()), TenantId::single());
    let indexer = Indexer::new(store.clone(), Habits::PLAIN);
    indexer.clock.advance(Duration::from_secs(1200));
    let write = |minute, count| {
        wait(indexer.write(
            &tenant,
            BlockId::random(),
            spans_of(minute, count),
            ColumnPolicy::BLOCK,
        ));
    };
    let new_engine = || {
        let (store, catalog) = (store.clone(), indexer.catalog.clone());
        wait(async {
            Engine::new(store, catalog, Arc::new(NoLiveSpans), EngineSettings::default())
        })
    };
    let engine = new_engine();
    let saved = |minute, as_rule| saved_row_groups(&engine, &new_engine(), minute, as_rule);
    // A fresh engine expects no change. So it samples with few attributes, and then reads the 16 row
    // groups again for the evidence. The other engine reads only those in which its sample has new traces.
    let is_sampled = 16 * spans_per_minute > UNSAMPLED_SPANS_MAX;
    let of_sample = |with_new_traces: u64| if is_sampled { 2 * 16 - with_new_traces } else { 0 };
    (0..16).for_each(|minute| write(minute, spans_per_minute));
    assert_eq!(saved(0, false), 0);
    let (_, read) = wait(engine.changes_over(&engine, &tenant, window_from(0))).unwrap();
    assert_eq!(read.row_groups, 0, "the same question over the same spans reads nothing");
    assert!(saved(0, true) > 0);

    // A row group is read for its number of spans, and then for its operations. Here a rule uses what
    // a page has counted, and then the page what the rule has. The sample gains the second half of
    // minute 15, and two new minutes.
    (16..18).for_each(|minute| write(minute, spans_per_minute));
    assert_eq!(saved(2, true), 2 * (16 - 2) + of_sample(3));

    // Neither of the two spans starts in a time slice of the sample.
    write(5, 2);
    let expected = 2 * 17 - 3 + of_sample(0);
    assert_eq!(saved(2, false), expected, "late spans invalidate only their minute");

    if !ends_with_deletion {
        wait(indexer.run_indexing(&tenant));
        write(7, 1);
        saved(2, true);
        return;
    }

    // The minute loses one span and gains another, so its total stays.
    let deletion = Deletion {
        id: BlockId::random(),
        action: Action::Delete,
        query: None,
        traces: vec![trace_of(13, spans_per_minute, 1)],
        times: std::iter::once(0..u64::MAX).collect(),
        receipt: Receipt::default(),
    };
    indexer.catalog.set_deletion(&tenant, Arc::new(deletion));
    write(13, 1);
    assert!(saved(2, true) < 18, "after a deletion, all minutes are counted by operation again");
}

#[test]
fn pages_and_rules_count_only_the_minutes_that_have_changed() {
    evaluate_repeatedly(100 * u64::from(scale()), false);
}

#[test]
fn a_rule_counts_no_deleted_span() {
    evaluate_repeatedly(100, true);
}

#[test]
fn a_scan_of_indexed_blocks_leaves_counts_that_the_next_analysis_uses() {
    let (store, tenant) = (Arc::new(InMemory::new()), TenantId::single());
    let indexer = Indexer::new(store.clone(), Habits::PLAIN);
    indexer.clock.advance(Duration::from_secs(1200));
    // This span has no duration bucket, but it belongs to the total of its minute.
    let start = (FIRST_SECOND + 330) * SECOND;
    let instant = otlp::span(trace_of(5, 1, 0).to_be_bytes(), 1, 0, "GET /", start, 0);
    for set in (2..15).map(|minute| spans_of(minute, 100)).chain([set_of(vec![instant])]) {
        wait(indexer.write(&tenant, BlockId::random(), set, ColumnPolicy::BLOCK));
    }
    wait(indexer.run_indexing(&tenant));
    let new_engine = || {
        let (store, catalog) = (store.clone(), indexer.catalog.clone());
        wait(async {
            Engine::new(store, catalog, Arc::new(NoLiveSpans), EngineSettings::default())
        })
    };
    let analyse = |engine: &Engine, minute: u64| {
        wait(engine.changes_over(engine, &tenant, window_from(minute))).unwrap()
    };
    let engine = new_engine();
    assert_eq!(analyse(&engine, 0).0.spans, 1301);

    // The scan has left the counts and the totals, so only the other engine reads row groups for them.
    let (found, read) = analyse(&engine, 1);
    let (expected, read_afresh) = analyse(&new_engine(), 1);
    assert_eq!(found, expected);
    assert!(read.row_groups <= read_afresh.row_groups, "{read:?} {read_afresh:?}");

    // The totals of the scan must not hide new spans, late spans, or a change of the index.
    let mut spans = 1301;
    for (minute, count, is_indexed) in [(15, 1, false), (9, 3, false), (4, 5, true)] {
        wait(indexer.write(
            &tenant,
            BlockId::random(),
            spans_of(minute, count),
            ColumnPolicy::BLOCK,
        ));
        if is_indexed {
            wait(indexer.run_indexing(&tenant));
        }
        spans += count;
        let found = analyse(&engine, 1).0;
        assert_eq!(found.spans, spans, "minute {minute}");
        assert_eq!(found, analyse(&new_engine(), 1).0, "minute {minute}");
    }
}

#[cfg(feature = "soak")]
mod soak {
    /// Here the counts decide the slices and the figures of the result.
    #[test]
    fn cached_counts_give_the_same_sample() {
        super::evaluate_repeatedly(13_000, false);
    }
}
