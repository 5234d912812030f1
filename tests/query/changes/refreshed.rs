//! The refresh of a sampled window reads few spans, and gives the answer of an engine that has cached
//! nothing.

use std::{sync::Arc, time::Duration};

use object_store::memory::InMemory;
use skein_base::tenant::TenantId;
use skein_catalog::deletions::{Action, Deletion, Receipt};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_proto::otlp::trace::v1::{Span, Status};
use skein_source::live::NoLiveSpans;
use skein_spans::{BlockId, schema::ColumnPolicy};

use super::repeated::{SECOND, set_of, trace_of, window_from};
use crate::{
    storage::indexing::indexer::{FIRST_SECOND, Habits, Indexer},
    support::{
        harness::wait,
        otlp::{self, attribute, text},
    },
};

/// With this many traces per minute, a window is sampled.
const TRACES: u64 = 14_000;
/// One trace in this many belongs to an operation that is too rare for the overview.
const RARE_TRACES: u64 = 2000;

/// Returns the root of a trace. From minute 12 on, the rare operation fails, and so does the zone `b`.
fn root(minute: u64, at: u64) -> Span {
    let trace = trace_of(minute, TRACES, at).to_be_bytes();
    let start = (FIRST_SECOND + 60 * minute + 2) * SECOND + at * (56 * SECOND / TRACES);
    let is_rare = at.is_multiple_of(RARE_TRACES);
    let is_b = at.is_multiple_of(3);
    let mut span =
        otlp::span(trace, 1, 0, if is_rare { "audit" } else { "GET /" }, start, 9_000_000);
    span.attributes.push(attribute("zone", text(if is_b { "b" } else { "a" })));
    span.status =
        (minute >= 12 && (is_rare || is_b)).then(|| Status { code: 2, ..Status::default() });
    span
}

/// Returns a child of the [`root`] with the same status.
fn child(minute: u64, at: u64) -> Span {
    let root = root(minute, at);
    let trace = trace_of(minute, TRACES, at).to_be_bytes();
    let span = otlp::span(trace, 2, 1, "query", root.start_time_unix_nano + 1000, 1_000_000);
    Span { status: root.status, ..span }
}

fn refresh_after_each_change() {
    let store = Arc::new(InMemory::new());
    let tenant = TenantId::single();
    let indexer = Indexer::new(store.clone(), Habits::PLAIN);
    indexer.clock.advance(Duration::from_secs(1200));
    let write = |spans: Vec<Span>| {
        wait(indexer.write(&tenant, BlockId::random(), set_of(spans), ColumnPolicy::BLOCK));
    };
    let write_minute = |minute: u64| write((0..TRACES).map(|at| root(minute, at)).collect());
    let new_engine = || {
        let store = store.clone();
        let catalog = indexer.catalog.clone();
        let settings =
            EngineSettings { partial_cache_bytes: 256 << 20, ..EngineSettings::default() };
        wait(async { Engine::new(store, catalog, Arc::new(NoLiveSpans), settings) })
    };
    let analyse = |engine: &Engine, minute: u64| {
        wait(engine.changes_over(engine, &tenant, window_from(minute))).unwrap()
    };
    let engine = new_engine();
    // Returns the spans that the refresh has read, and those that a first request reads.
    let compare = |state: &str, minute: u64| {
        let (found, read) = analyse(&engine, minute);
        let (expected, read_afresh) = analyse(&new_engine(), minute);
        assert_eq!(found, expected, "{state}");
        assert!(found.sampled && !found.incidents.is_empty(), "{state}: {found:#?}");
        (read.spans, read_afresh.spans)
    };

    (0..17).for_each(write_minute);
    analyse(&engine, 0);
    compare("a moved window", 1);

    // The overview alone has seven times the spans of a minute. A new minute is read for its total, for
    // its operations, for the rare candidate and for the sample.
    write_minute(17);
    let (read, read_afresh) = compare("new spans", 2);
    assert!(read < 6 * TRACES && read_afresh > 30 * TRACES, "{read} {read_afresh}");

    write((0..1000).map(|at| child(13, at)).collect());
    let (read, _) = compare("late spans", 2);
    assert!(read < 6 * TRACES, "{read}");

    write((0..1000).map(|at| root(14, at)).collect());
    compare("resent spans", 2);

    let hide = |action: Action, minute: u64| {
        let deletion = Deletion {
            id: BlockId::random(),
            action,
            query: None,
            traces: (0..5000).map(|at| trace_of(minute, TRACES, at)).collect(),
            times: std::iter::once(0..u64::MAX).collect(),
            receipt: Receipt::default(),
        };
        indexer.catalog.set_deletion(&tenant, Arc::new(deletion));
    };
    hide(Action::Delete, 15);
    compare("a deletion", 2);

    // A mask hides its traces until their blocks are rewritten.
    let attributes = vec!["zone".to_owned()];
    hide(Action::Mask { attributes, pattern: None, detectors: Vec::new() }, 16);
    compare("a mask", 2);
}

mod soak {
    #[test]
    fn a_refresh_reads_only_what_is_new_and_has_the_answer_of_a_first_request() {
        super::refresh_after_each_change();
    }
}
