//! Consecutive evaluations of a rule, compared with the same analyses through the API.

use std::{sync::Arc, time::Duration};

use object_store::memory::InMemory;
use prost::Message;
use skein_base::{tenant::TenantId, time::Window};
use skein_catalog::deletions::{Action, Deletion, Receipt};
use skein_engine::{
    memory::mark_thread_of_rules,
    service::engine::{Engine, EngineSettings},
};
use skein_proto::otlp::trace::v1::Status;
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

const SECOND: u64 = 1_000_000_000;

fn trace_of(minute: u64, count: u64, at: u64) -> u128 {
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
    let request = otlp::request("shop", (0..count).map(span).collect());
    let mut builder = SpanBuilder::default();
    skein_spans::otlp::decode::decode(&request.encode_to_vec(), &mut builder).unwrap();
    builder.snapshot()
}

/// Analyses 15 minutes, which touch 16 steps. Returns the row groups that a rule need not read.
fn saved_row_groups(engine: &Engine, first_minute: u64) -> u64 {
    let (tenant, start_seconds) =
        (TenantId::single(), (FIRST_SECOND + 60 * first_minute + 30) as u32);
    let window = Window { start_seconds, end_seconds: start_seconds + 900 };
    let analyse = || wait(engine.changes_over(engine, &tenant, window)).unwrap();
    let (found, of_rule) = std::thread::scope(|scope| {
        let rule = scope.spawn(|| {
            mark_thread_of_rules();
            analyse()
        });
        rule.join().unwrap()
    });
    let (expected, of_api) = analyse();
    assert_eq!(found, expected);
    assert_eq!(found.incidents[0].evidence[0].condition, r#"span.zone = "b""#);
    of_api.row_groups.saturating_sub(of_rule.row_groups)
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
    let engine = wait(async {
        Engine::new(
            store,
            indexer.catalog.clone(),
            Arc::new(NoLiveSpans),
            EngineSettings::default(),
        )
    });
    (0..16).for_each(|minute| write(minute, spans_per_minute));
    assert_eq!(saved_row_groups(&engine, 0), 0);

    // A new row group is read for its number of spans, and then for its operations.
    (16..18).for_each(|minute| write(minute, spans_per_minute));
    assert_eq!(saved_row_groups(&engine, 2), 16 - 2 * 2);

    write(5, 1);
    assert_eq!(saved_row_groups(&engine, 2), 17 - 3, "a late span invalidates only its minute");

    if !ends_with_deletion {
        wait(indexer.run_indexing(&tenant));
        write(7, 1);
        saved_row_groups(&engine, 2);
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
    assert_eq!(saved_row_groups(&engine, 2), 0, "a deletion invalidates all minutes");
}

#[test]
fn a_rule_counts_only_the_minutes_that_have_changed() {
    evaluate_repeatedly(100 * u64::from(scale()), false);
}

#[test]
fn a_rule_counts_no_deleted_span() {
    evaluate_repeatedly(100, true);
}

#[cfg(feature = "soak")]
mod soak {
    /// Here the counts decide the slices and the figures of the result.
    #[test]
    fn cached_counts_give_the_same_sample() {
        super::evaluate_repeatedly(13_000, false);
    }
}
