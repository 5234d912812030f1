//! The statements of a refreshed page read only new row groups, and give the answers of an engine
//! without a cache, however the spans have changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use datafusion::arrow::util::pretty::pretty_format_batches;
use futures::TryStreamExt;
use object_store::memory::InMemory;
use prost::Message;
use skein_base::{clock::Clock, tenant::TenantId};
use skein_catalog::deletions::{self, Action, Deletion, Receipt};
use skein_engine::service::{
    SqlService,
    engine::{Engine, EngineSettings},
};
use skein_proto::otlp::trace::v1::{Span, Status};
use skein_query::ScanStats;
use skein_spans::{
    BlockId, builder::SpanBuilder, otlp::decode::decode, schema::ColumnPolicy, set::SpanSet,
};
use skein_testkit::sources::{TestLive, head_block};

use super::{
    compactors::{SECOND, tenant},
    indexer::{DAY, FIRST_SECOND, HOUR, Habits, Indexer, poller},
};
use crate::support::{harness::wait, otlp};

const SERVER: i32 = 2;
const CLIENT: i32 = 3;
const CONSUMER: i32 = 5;
/// The service and the kind of the spans 1 to 5. Each is the child of the one before.
const CHAIN: [(&str, i32); 5] = [
    ("front", SERVER),
    ("front", CLIENT),
    ("back", SERVER),
    ("back", CLIENT),
    ("worker", CONSUMER),
];
/// The last span of the chain arrives late, if at all.
const EARLY: Range<u64> = 1..5;
const LATE: Range<u64> = 5..6;
const TRACE_SECONDS: u64 = 10;
/// The trace that fails with the message [`SECRET`].
const LEAKY: u64 = 35;
const SECRET: &str = "swordfish";

/// In these statements, `@in` stands for a condition on starts, and `@within` for two arguments.
const REQUESTS: &str = r#"SELECT "resource.service.name", count(*) FROM spans
    WHERE is_entry AND (kind IN ('server', 'consumer') OR parent_span_id IS NULL) AND @in GROUP BY 1"#;
const ERRORS: &str = "SELECT status_message, attr('span.code'), count(*)
    FROM traceql('{ status = error } !<< { status = error }', @within) WHERE @in GROUP BY 1, 2";
/// The kinds of statements that Home and the service page send.
const PAGES: [&str; 6] = [
    REQUESTS,
    ERRORS,
    r#"SELECT name, date_bin(INTERVAL '1 minute', start_time),
        sketch_percentile(percentile_sketch(duration_nanos, weight), 0.95)
    FROM spans WHERE is_entry AND "resource.service.name" = 'back' AND @in GROUP BY 1, 2"#,
    r#"SELECT "resource.service.name", sum(critical_path_nanos * weight)
    FROM critical_path(NULL, @within) GROUP BY 1"#,
    "SELECT trace_id, span_count, nanos FROM traces LEFT JOIN (
        SELECT trace_id AS root_trace, max(duration_nanos) AS nanos FROM spans
        WHERE parent_span_id IS NULL AND @in GROUP BY 1) roots ON trace_id = root_trace WHERE @in",
    "SELECT client, server, calls, errors, p95_nanos FROM dependency_graph(NULL, @within)",
];

/// Returns the spans `ids` of `traces`. All spans of a trace start in its first second.
fn spans(traces: Range<u64>, ids: Range<u64>) -> SpanSet {
    let mut builder = SpanBuilder::default();
    for trace in traces {
        for id in ids.clone() {
            let (service, kind) = CHAIN[id as usize - 1];
            let start = (FIRST_SECOND + TRACE_SECONDS * trace) * SECOND + id;
            let nanos = SECOND / (id + 1) + trace;
            let mut span = Span {
                kind,
                ..otlp::span(u128::from(trace).to_be_bytes(), id, id - 1, service, start, nanos)
            };
            if id == 3 && trace.is_multiple_of(5) {
                let message = if trace == LEAKY { SECRET } else { "timeout" };
                span.status = Some(Status { code: 2, message: message.to_owned() });
                span.attributes.push(otlp::attribute("code", otlp::text("E7")));
            }
            if id == 4 {
                span.attributes.push(otlp::attribute("db.system", otlp::text("redis")));
            }
            decode(&otlp::request(service, vec![span]).encode_to_vec(), &mut builder).unwrap();
        }
    }
    builder.snapshot()
}

/// Fills in the time range that has the starts of `traces`.
fn statement(template: &str, traces: &Range<u64>) -> String {
    let start = FIRST_SECOND + TRACE_SECONDS * traces.start - TRACE_SECONDS / 2;
    let end = FIRST_SECOND + TRACE_SECONDS * traces.end - TRACE_SECONDS / 2;
    let condition =
        format!("start_time >= to_timestamp({start}) AND start_time < to_timestamp({end})");
    template.replace("@within", &format!("{start}, {end}")).replace("@in", &condition)
}

/// Returns the sorted rows of a statement, and what it has read.
async fn ask(engine: &Engine, tenant: &TenantId, text: &str) -> (Vec<String>, ScanStats) {
    let rows = engine.prepare(tenant, text).await.expect(text).run(None).await.expect(text);
    let batches: Vec<_> = rows.batches.try_collect().await.expect(text);
    let table = pretty_format_batches(&batches).unwrap().to_string().replace(' ', "");
    let mut lines: Vec<String> =
        table.lines().filter(|it| it.starts_with('|')).skip(1).map(str::to_owned).collect();
    lines.sort();
    (lines, rows.cost.stats().await.unwrap())
}

/// Two engines over the same spans. The cache of the first is never emptied.
struct Shop {
    indexer: Indexer,
    live: Arc<TestLive>,
    cached: Engine,
    uncached: Engine,
    /// The trace and the id of each span that queries must see.
    visible: BTreeSet<(u64, u64)>,
}

impl Shop {
    /// Writes three blocks, with the traces 10 to 99.
    async fn new() -> Self {
        let habits = Habits { retention: 2 * DAY, ..Habits::PLAIN };
        let indexer = Indexer::new(Arc::new(InMemory::new()), habits);
        indexer.clock.advance(HOUR);
        let live = Arc::new(TestLive::default());
        let engine = |partial_cache_bytes: u64| {
            let settings =
                EngineSettings { partitions: 1, partial_cache_bytes, ..EngineSettings::default() };
            Engine::new(indexer.store.clone(), indexer.catalog.clone(), live.clone(), settings)
        };
        let cached = engine(64 << 20);
        let uncached = engine(0);
        let mut shop = Self { indexer, live, cached, uncached, visible: BTreeSet::new() };
        for first in [10, 40, 70] {
            shop.write(first..first + 30, EARLY).await;
        }
        shop
    }

    fn expect(&mut self, traces: Range<u64>, ids: Range<u64>) {
        self.visible.extend(traces.flat_map(|trace| ids.clone().map(move |id| (trace, id))));
    }

    async fn write(&mut self, traces: Range<u64>, ids: Range<u64>) {
        let set = spans(traces.clone(), ids.clone());
        self.indexer.write(&tenant(), BlockId::random(), set, ColumnPolicy::BLOCK).await;
        self.expect(traces, ids);
    }

    /// Replaces the live spans.
    fn receive(&mut self, traces: Range<u64>, ids: Range<u64>) {
        self.live.replace(vec![head_block(BlockId::random(), spans(traces.clone(), ids.clone()))]);
        self.expect(traces, ids);
    }

    /// Requests a deletion or a mask. Both hide their traces at once.
    async fn hide(&mut self, action: Action, traces: Range<u64>) {
        let requested_unix_nano = self.indexer.clock.now_unix_nano();
        let count = traces.end - traces.start;
        let deletion = Deletion {
            id: BlockId::random(),
            action,
            query: None,
            traces: traces.clone().map(u128::from).collect(),
            times: std::iter::once(0..u64::MAX).collect(),
            receipt: Receipt { requested_unix_nano, traces: count, ..Receipt::default() },
        };
        deletions::create(&*self.indexer.store, &tenant(), &deletion).await.unwrap();
        self.visible.retain(|(trace, _)| !traces.contains(trace));
    }

    async fn pass_hours(&self, hours: usize) {
        for _ in 0..hours {
            self.indexer.pass(HOUR).await;
        }
    }

    /// Runs a statement in both engines. Returns its rows, and what the one with a cache has read.
    async fn compare(&self, template: &str, traces: Range<u64>) -> (Vec<String>, ScanStats) {
        let text = statement(template, &traces);
        let found = ask(&self.cached, &tenant(), &text).await;
        let expected = ask(&self.uncached, &tenant(), &text).await;
        assert_eq!(found.0, expected.0, "{text}");
        assert_eq!(expected.1.row_groups_cached, 0, "{text}");
        found
    }

    /// Returns what each statement of the pages reads.
    async fn load(&self, traces: Range<u64>) -> Vec<ScanStats> {
        let mut costs = Vec::new();
        for template in PAGES {
            let (rows, cost) = self.compare(template, traces.clone()).await;
            assert!(!rows.is_empty(), "{template}");
            costs.push(cost);
        }
        costs
    }

    /// Returns the rows of [`REQUESTS`] by their definition.
    fn requests(&self, traces: &Range<u64>) -> Vec<String> {
        let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
        for &(trace, id) in &self.visible {
            let (service, kind) = CHAIN[id as usize - 1];
            if kind != CLIENT && traces.contains(&trace) {
                *counts.entry(service).or_default() += 1;
            }
        }
        counts.into_iter().map(|(service, count)| format!("|{service}|{count}|")).collect()
    }

    /// Checks the pages for a range that has all blocks, and for two that cut the first and the last.
    async fn check(&self, state: &str) {
        poller(&self.indexer.store, &self.indexer.catalog).refresh(&tenant()).await.unwrap();
        for traces in [1..200, 22..90, 23..200] {
            self.load(traces.clone()).await;
            let (rows, _) = self.compare(REQUESTS, traces.clone()).await;
            assert_eq!(rows, self.requests(&traces), "{state}: {traces:?}");
        }
    }

    async fn shows_secret(&self) -> bool {
        self.compare(ERRORS, 1..200).await.0.concat().contains(SECRET)
    }
}

#[test]
fn a_refresh_reads_only_row_groups_that_are_new_changed_or_cut() {
    wait(async {
        let mut shop = Shop::new().await;
        let first = shop.load(1..150).await;
        assert!(first.iter().all(|it| it.spans >= 360 && it.row_groups_cached == 0), "{first:?}");
        // Each block has one row group, which some statements scan twice.
        let check = |state: &str, costs: Vec<ScanStats>, read: u64, cached: u64| {
            for ((cost, first), template) in costs.iter().zip(&first).zip(PAGES) {
                let found = (cost.spans, cost.row_groups_cached);
                let expected = (first.spans / 3 * read, first.row_groups / 3 * cached);
                assert_eq!(found, expected, "{state}: {template}");
            }
        };
        check("moved", shop.load(2..151).await, 0, 3);
        shop.write(100..130, EARLY).await;
        check("a new block", shop.load(3..152).await, 1, 3);
        shop.indexer.run_indexing(&tenant()).await;
        let mut indexed = shop.load(4..153).await;
        // If there is a call table, the graph scans one more column from now on.
        indexed.pop();
        check("indexed", indexed, 0, 4);
        check("cut", shop.load(20..154).await, 1, 3);
        check("cut in the same place", shop.load(20..154).await, 0, 4);
        check("cut elsewhere", shop.load(21..155).await, 1, 3);
        shop.receive(130..160, EARLY);
        for traces in [5..170, 6..171] {
            check("live spans", shop.load(traces).await, 1, 4);
        }
        shop.cached.forget(&tenant());
        check("forgotten", shop.load(6..171).await, 5, 0);
    });
}

#[test]
fn a_refresh_sees_late_spans_patches_and_resent_spans() {
    wait(async {
        let mut shop = Shop::new().await;
        shop.check("unindexed").await;
        shop.receive(45..50, LATE);
        shop.check("live late spans").await;
        shop.live.replace(Vec::new());
        shop.write(45..50, LATE).await;
        shop.check("flushed late spans").await;
        shop.indexer.run_indexing(&tenant()).await;
        shop.check("indexed").await;
        shop.write(20..25, LATE).await;
        shop.write(80..85, EARLY).await;
        shop.check("late and resent spans of indexed traces").await;
        shop.indexer.run_indexing(&tenant()).await;
        shop.check("patched").await;
    });
}

#[test]
fn late_spans_cause_only_their_own_traces_to_be_read_again() {
    wait(async {
        let mut shop = Shop::new().await;
        shop.indexer.run_indexing(&tenant()).await;
        shop.load(1..200).await;
        for late in [45..50, 45..52] {
            shop.receive(late, LATE);
            for template in &PAGES[..4] {
                let (_, cost) = shop.compare(template, 2..201).await;
                assert_eq!(cost.row_groups_cached, 3, "{template}");
            }
            assert_eq!(shop.compare(REQUESTS, 2..201).await.0, shop.requests(&(2..201)));
        }
    });
}

#[test]
fn late_spans_leave_the_cached_calls_of_a_service_valid() {
    wait(async {
        let mut shop = Shop::new().await;
        shop.indexer.run_indexing(&tenant()).await;
        let to_redis = format!("{} WHERE server = 'redis'", PAGES[5]);
        let from_front = format!("{} WHERE client = 'front'", PAGES[5]);
        shop.compare(&to_redis, 1..200).await;
        shop.compare(&from_front, 1..200).await;
        // A late span answers the call to Redis. The second range has the newest trace of its block.
        for (late, unanswered) in [(45..50, 85), (45..70, 65)] {
            shop.receive(late, LATE);
            for (template, edge) in [
                (&to_redis, format!("|back|redis|{unanswered}|")),
                (&from_front, "|front|back|90|".to_owned()),
            ] {
                let (rows, cost) = shop.compare(template, 2..201).await;
                assert!(rows.len() == 1 && rows[0].starts_with(&edge), "{rows:?}");
                // The graph scans each of the three row groups twice.
                assert_eq!(cost.row_groups_cached, 6, "{template}");
            }
        }
    });
}

#[test]
fn a_refresh_sees_deletions_masks_and_retention() {
    wait(async {
        let mut shop = Shop::new().await;
        shop.indexer.run_indexing(&tenant()).await;
        shop.check("indexed").await;
        assert!(shop.shows_secret().await);

        shop.hide(Action::Delete, 50..60).await;
        let mask = Action::Mask {
            attributes: Vec::new(),
            pattern: Some(SECRET.to_owned()),
            detectors: Vec::new(),
        };
        shop.hide(mask, LEAKY..LEAKY + 1).await;
        shop.check("hidden").await;
        assert!(!shop.shows_secret().await);

        shop.pass_hours(8).await;
        shop.expect(LEAKY..LEAKY + 1, EARLY);
        shop.check("rewritten").await;
        assert!(!shop.shows_secret().await);

        // A later block outlives the others.
        shop.indexer.pass(DAY).await;
        shop.write(11_000..11_030, EARLY).await;
        assert_eq!(shop.compare(REQUESTS, 1..12_000).await.0, ["|back|110|", "|front|110|"]);
        shop.pass_hours(30).await;
        poller(&shop.indexer.store, &shop.indexer.catalog).refresh(&tenant()).await.unwrap();
        assert_eq!(shop.compare(REQUESTS, 1..12_000).await.0, ["|back|30|", "|front|30|"]);
    });
}

#[test]
fn tenants_share_no_rows() {
    wait(async {
        let shop = Shop::new().await;
        let other = TenantId::parse("other").unwrap();
        let set = spans(10..17, EARLY);
        shop.indexer.write(&other, BlockId::random(), set, ColumnPolicy::BLOCK).await;
        let text = statement(REQUESTS, &(1..200));
        for _ in 0..2 {
            assert_eq!(ask(&shop.cached, &tenant(), &text).await.0, ["|back|90|", "|front|90|"]);
            assert_eq!(ask(&shop.cached, &other, &text).await.0, ["|back|7|", "|front|7|"]);
        }
    });
}

#[test]
fn graphs_of_different_services_share_no_rows() {
    wait(async {
        let shop = Shop::new().await;
        let graph = "SELECT client, server, calls FROM dependency_graph(NULL, @within)";
        for is_repeated in [false, true] {
            for (filter, expected) in [
                ("server = 'redis'", &["|back|redis|90|"][..]),
                ("client = 'front'", &["|front|back|90|"][..]),
                ("true", &["|back|redis|90|", "|front|back|90|"][..]),
            ] {
                let (found, cost) = shop.compare(&format!("{graph} WHERE {filter}"), 1..200).await;
                assert_eq!(found, expected, "{filter}");
                assert_eq!(cost.spans == 0, is_repeated, "{filter}");
            }
        }
    });
}

#[test]
fn similar_scans_share_no_rows() {
    wait(async {
        let shop = Shop::new().await;
        for _ in 0..2 {
            for (rows, count) in [
                ("spans WHERE is_entry", 180),
                ("spans WHERE NOT is_entry AND name = 'back'", 90),
                ("spans WHERE name LIKE 'BACK%'", 0),
                ("spans WHERE name ILIKE 'BACK%'", 180),
                ("spans WHERE is_entry AND upper(name) = 'BACK'", 90),
                ("spans WHERE is_entry AND lower(name) = 'BACK'", 0),
                ("spans WHERE is_entry AND duration_nanos % 10 = 0", 18),
                ("spans WHERE is_entry AND duration_nanos % 5 = 0", 36),
                ("spans WHERE status = 'error'", 18),
                ("spans WHERE kind = 'client'", 180),
                ("traces WHERE true", 90),
                ("traceql('{ } > { }', @within) WHERE true", 270),
                ("traceql('{ } !> { }', @within) WHERE true", 90),
            ] {
                let template = format!("SELECT count(*) FROM {rows} AND @in");
                let (found, _) = shop.compare(&template, 1..200).await;
                assert_eq!(found, [format!("|{count}|")], "{rows}");
            }
        }
    });
}

#[test]
fn partial_aggregates_follow_a_moving_origin_and_late_spans() {
    wait(async {
        let mut shop = Shop::new().await;
        shop.indexer.run_indexing(&tenant()).await;
        // A step has six traces. The first two origins give the same steps.
        for (first_trace, late) in [(0, 45..46), (6, 45..46), (3, 45..46), (9, 45..52)] {
            shop.receive(late, LATE);
            let origin = FIRST_SECOND + TRACE_SECONDS * first_trace;
            let template = format!(
                r#"SELECT service, to_unixtime(step), calls FROM (
                    SELECT "resource.service.name" AS service, count(*) AS calls,
                        date_bin(INTERVAL '1 minute', start_time, to_timestamp({origin})) AS step
                    FROM spans WHERE is_entry AND @in GROUP BY 1, 3)"#
            );
            let explain = statement(&format!("EXPLAIN {template}"), &(1..200));
            let (plan, _) = ask(&shop.cached, &tenant(), &explain).await;
            assert!(plan.concat().contains("AggregatingScanExec"), "{plan:?}");

            let mut counts: BTreeMap<(&str, u64), u64> = BTreeMap::new();
            for &(trace, id) in &shop.visible {
                let (service, kind) = CHAIN[id as usize - 1];
                let step = origin + (trace - first_trace) / 6 * 60;
                if kind != CLIENT {
                    *counts.entry((service, step)).or_default() += 1;
                }
            }
            let mut expected: Vec<String> = counts
                .into_iter()
                .map(|((service, step), count)| format!("|{service}|{step}|{count}|"))
                .collect();
            expected.sort();
            assert_eq!(shop.compare(&template, 1..200).await.0, expected, "{first_trace}");
        }
    });
}

#[test]
fn similar_aggregations_share_no_states() {
    wait(async {
        let shop = Shop::new().await;
        for _ in 0..2 {
            // The spans of `back` are the third and the fourth of each trace, and 18 have failed.
            for (function, expected) in [
                ("count(*)", 180),
                ("count(*) FILTER (WHERE status = 'error')", 18),
                ("count(*) FILTER (WHERE status <> 'error')", 162),
                ("min(duration_nanos)", SECOND / 5 + 10),
                ("max(duration_nanos)", SECOND / 4 + 99),
                ("max(duration_nanos % 10)", 9),
                ("max(duration_nanos % 5)", 4),
            ] {
                let template = format!(
                    "SELECT name, {function} FROM spans WHERE name = 'back' AND @in GROUP BY 1"
                );
                let (found, _) = shop.compare(&template, 1..200).await;
                assert_eq!(found, [format!("|back|{expected}|")], "{function}");
            }
        }
    });
}
