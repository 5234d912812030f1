//! Call tables give the service graph of a scan, and spare the scan.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use datafusion::arrow::util::pretty::pretty_format_batches;
use futures::TryStreamExt;
use object_store::{ObjectStoreExt, memory::InMemory};
use prost::Message;
use skein_base::{clock::Clock, time::Window};
use skein_catalog::{
    deletions::{self, Action, Deletion, Receipt},
    segment::segment_path,
};
use skein_compact::jobs::TableLimits;
use skein_engine::service::{SqlService, engine::EngineSettings};
use skein_proto::otlp::trace::v1::{Span, Status, span::Link};
use skein_spans::{BlockId, builder::SpanBuilder, otlp::decode::decode, schema::ColumnPolicy};
use skein_testkit::random::{Random, seed};

use super::{
    compactors::{SECOND, tenant},
    erasing::unpacked,
    indexer::{DAY, FIRST_SECOND, HOUR, Habits, Indexer},
    tables::{engine, without_tables},
};
use crate::{
    distributed::cluster::TestCluster,
    support::{harness::wait, otlp},
};

const HABITS: Habits = Habits { limits: |it| it.tables = TableLimits::ALWAYS, ..Habits::PLAIN };
const SERVER: i32 = 2;
const CLIENT: i32 = 3;
/// The attributes of a span, and the server and connection type that they stand for.
const PEERS: [(&[(&str, &str)], &str); 6] = [
    (&[("db.system", "redis")], "redis|database"),
    (&[("db.system.name", "mysql"), ("net.peer.name", "db-1")], "db-1|database"),
    (&[("server.address", ""), ("peer.service", "bank")], "bank|virtual_node"),
    (&[("url.full", "https://me:secret@pay.example:8443/a@b?c")], "pay.example:8443|virtual_node"),
    (&[("http.url", "/login?next=https://other.example")], ""),
    (&[], ""),
];

/// A tenant whose traces are chains of spans. One starts every 30 seconds.
struct Chains {
    store: Arc<InMemory>,
    indexer: Indexer,
    random: Random,
    /// The spans by trace and span id.
    peers: BTreeMap<(u64, u64), Sent>,
}

/// What decides whether a span is a call to a peer.
struct Sent {
    service: &'static str,
    kind: i32,
    has_url: bool,
    peer: &'static str,
}

impl Sent {
    fn is_database_call(&self) -> bool {
        self.kind == CLIENT && self.peer.ends_with("database")
    }
}

impl Chains {
    fn new(test: &str) -> Self {
        let store = Arc::new(InMemory::new());
        let indexer = Indexer::new(store.clone(), HABITS);
        indexer.clock.advance(2 * HOUR);
        Self { store, indexer, random: Random::new(seed(test)), peers: BTreeMap::new() }
    }

    /// Writes a block. Its links lead to the spans `ids` of the traces from 1 to `linked_max`.
    async fn write(&mut self, traces: Range<u64>, ids: &[u64], linked_max: u64) {
        let (random, mut builder) = (&mut self.random, SpanBuilder::default());
        for trace in traces {
            for &id in ids {
                let start = (FIRST_SECOND + 30 * trace) * SECOND + random.pick(&[0, 1, SECOND]);
                let nanos = random.pick(&[1, SECOND, 100 * SECOND]);
                let (service, (attributes, peer)) =
                    (random.pick(&["a", "b", "c"]), random.pick(&PEERS));
                let link = |random: &mut Random| {
                    let other = 1 + random.below(linked_max);
                    Link {
                        trace_id: u128::from(random.pick(&[trace, other, other]))
                            .to_be_bytes()
                            .to_vec(),
                        span_id: random.pick(ids).to_be_bytes().to_vec(),
                        ..Link::default()
                    }
                };
                let span = Span {
                    kind: random.pick(&[SERVER, CLIENT, CLIENT, 4, 5]),
                    status: Some(Status { code: random.pick(&[0, 0, 1, 2]), ..Status::default() }),
                    links: random.list(2, link),
                    attributes: attributes
                        .iter()
                        .map(|it| otlp::attribute(it.0, otlp::text(it.1)))
                        .collect(),
                    ..otlp::span(u128::from(trace).to_be_bytes(), id, id - 1, "work", start, nanos)
                };
                let has_url = attributes.iter().any(|it| it.0.contains("url"));
                self.peers.insert((trace, id), Sent { service, kind: span.kind, has_url, peer });
                decode(&otlp::request(service, vec![span]).encode_to_vec(), &mut builder).unwrap();
            }
        }
        self.indexer
            .write(&tenant(), BlockId::random(), builder.snapshot(), ColumnPolicy::BLOCK)
            .await;
    }

    /// Returns the rows for databases and hosts by their definition.
    fn expected_peers(&self) -> Vec<String> {
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        for (&(trace, id), span) in &self.peers {
            let below = || self.peers.range((trace, id + 1)..(trace + 1, 0)).map(|it| it.1);
            let wraps_call = below()
                .any(|it| it.service != span.service || it.kind == SERVER || it.is_database_call());
            let is_http_detail = below().any(|it| it.kind == CLIENT && it.has_url)
                || self.peers.get(&(trace, id - 1)).is_some_and(Sent::is_database_call);
            let is_call = !wraps_call && (span.is_database_call() || !is_http_detail);
            if span.kind == CLIENT && !span.peer.is_empty() && is_call {
                *counts.entry(format!("{}|{}", span.service, span.peer)).or_default() += 1;
            }
        }
        counts.into_iter().map(|(edge, count)| format!("|{edge}|{count}|")).collect()
    }

    /// Compares the graphs of several windows with a scan's. Returns the row groups that were scanned
    /// without a window.
    async fn compare(&mut self, state: &str) -> u64 {
        let tables = engine(&self.store).await;
        let scans = engine(&without_tables(&self.store, &self.indexer).await).await;
        let mut windows = Vec::new();
        // From the second start on, the first traces are out of reach for links.
        for after in [0, 4_200] {
            let start = FIRST_SECOND + after + 30 * self.random.below(20) + self.random.below(3);
            windows.push(format!("NULL, {start}, {}", start + 30 * (70 + self.random.below(60))));
        }
        windows.push(String::new());
        let mut row_groups = 0;
        for window in windows {
            let text = format!(
                "SELECT client, server, connection_type, calls, errors FROM dependency_graph({window})"
            );
            let (found, expected) = (ask(&tables, &text).await, ask(&scans, &text).await);
            assert!(expected.0.len() > 6 && expected.1 > 0, "{state}: {text}");
            assert_eq!(found.0, expected.0, "{state}: {text}");
            row_groups = found.1;
        }
        let peers = "SELECT client, server, connection_type, calls FROM dependency_graph() \
                     WHERE connection_type IN ('database', 'virtual_node')";
        assert_eq!(ask(&tables, peers).await.0, self.expected_peers(), "{state}");
        row_groups
    }
}

/// Returns the sorted rows, and the number of row groups that were scanned.
async fn ask(engine: &dyn SqlService, text: &str) -> (Vec<String>, u64) {
    let rows = engine.prepare(&tenant(), text).await.unwrap().run(None).await.unwrap();
    let batches: Vec<_> = rows.batches.try_collect().await.unwrap();
    let table = pretty_format_batches(&batches).unwrap().to_string().replace(' ', "");
    let mut lines: Vec<String> =
        table.lines().filter(|it| it.starts_with('|')).skip(1).map(str::to_owned).collect();
    lines.sort();
    let stats = rows.cost.stats().await.unwrap();
    (lines, stats.row_groups + stats.row_groups_cached)
}

#[test]
fn counts_equal_a_scan_with_late_spans_and_deletions() {
    wait(async {
        let mut shop = Chains::new("calls");
        for first in [1, 41, 81, 121, 161] {
            // Some linked traces come in a later block, and some never.
            shop.write(first..first + 40, &[2, 3, 4], 210).await;
            shop.indexer.run_indexing(&tenant()).await;
        }
        assert_eq!(shop.compare("indexed").await, 0);
        shop.indexer.clock.advance(HOUR);
        shop.write(50..56, &[1, 5], 60).await;
        assert!(shop.compare("late parents and children").await > 0);
        shop.indexer.run_indexing(&tenant()).await;
        assert!(shop.compare("stale").await > 0);
        shop.indexer.pass(2 * DAY).await;
        assert_eq!(shop.compare("merged").await, 0);

        let requested_unix_nano = shop.indexer.clock.now_unix_nano();
        let deletion = Deletion {
            id: BlockId::random(),
            action: Action::Delete,
            query: None,
            traces: (45..53).collect(),
            times: std::iter::once(0..u64::MAX).collect(),
            receipt: Receipt { requested_unix_nano, traces: 8, ..Receipt::default() },
        };
        deletions::create(&*shop.store, &tenant(), &deletion).await.unwrap();
        shop.peers.retain(|(trace, _), _| !(45..53).contains(trace));
        assert!(shop.compare("open deletion").await > 0);
        for _ in 0..8 {
            shop.indexer.pass(HOUR).await;
        }
        assert_eq!(shop.compare("purged").await, 0);
    });
}

#[test]
fn links_to_indexed_spans_need_no_block_also_after_a_backfill() {
    wait(async {
        let mut shop = Chains::new("linked calls");
        for first in [1, 41, 81] {
            if first == 81 {
                shop.store = without_tables(&shop.store, &shop.indexer).await;
                shop.indexer = Indexer::new(shop.store.clone(), HABITS);
                shop.indexer.clock.advance(2 * HOUR);
            }
            shop.write(first..first + 40, &[1, 2], first + 39).await;
            shop.indexer.run_indexing(&tenant()).await;
            let (engine, text) =
                (engine(&shop.store).await, "SELECT sum(calls) FROM service_graph()");
            let rows = engine.prepare(&tenant(), text).await.unwrap().run(None).await.unwrap();
            let _: Vec<_> = rows.batches.try_collect().await.unwrap();
            let stats = rows.cost.stats().await.unwrap();
            // Each segment has one chunk.
            let chunks = shop.indexer.manifest(&tenant()).await.segments.len() as u64;
            assert_eq!((stats.row_groups, stats.reads), (0, chunks), "{first}");
        }
    });
}

#[test]
fn a_row_group_with_too_many_links_is_scanned() {
    wait(async {
        let mut shop = Chains::new("many links");
        shop.write(1..200, &[1, 2, 3, 4, 5], 2_000).await;
        shop.indexer.run_indexing(&tenant()).await;
        // Its calls to peers are still in the table.
        assert_eq!(shop.compare("indexed").await, 1);
    });
}

/// Returns a tenant with an hour of traces in one merged segment. Links lead to no later block.
async fn with_totals(test: &str) -> Chains {
    let mut shop = Chains::new(test);
    shop.indexer = Indexer::new(shop.store.clone(), SMALL_CHUNKS);
    shop.indexer.clock.advance(2 * HOUR);
    for first in [1, 21, 41, 61, 81, 101] {
        shop.write(first..first + 20, &[2, 3], first + 19).await;
        shop.indexer.run_indexing(&tenant()).await;
    }
    let segments = shop.indexer.manifest(&tenant()).await.segments;
    assert_eq!(segments.len(), 1);
    assert_eq!(segments[0].call_table().unwrap().totals.unwrap().spans, 240);
    shop
}

/// Compares the graphs of `tables` with a scan's, in windows that have all, some or no totals.
async fn compare_totals(shop: &mut Chains, tables: &dyn SqlService, state: &str) {
    let scans = engine(&without_tables(&shop.store, &shop.indexer).await).await;
    let (start, end) = (shop.random.below(1_200), 1_900 + shop.random.below(1_500));
    for (start, end) in [(0, 9_000), (0, end), (start, 9_000)] {
        let (start, end) = (FIRST_SECOND + start, FIRST_SECOND + end);
        let text = format!(
            "SELECT client, server, connection_type, calls, errors FROM dependency_graph(NULL, {start}, {end})"
        );
        let expected = ask(&scans, &text).await.0;
        assert!(expected.len() > 6, "{state}: {text}");
        assert_eq!(ask(tables, &text).await.0, expected, "{state}: {text}");
    }
}

/// Writes a chunk for about every two row groups.
const SMALL_CHUNKS: Habits = Habits {
    limits: |it| it.tables = TableLimits { call_chunk_bytes: 3_000, ..TableLimits::ALWAYS },
    ..HABITS
};

#[test]
fn totals_take_one_read_for_all_chunks() {
    wait(async {
        let shop = with_totals("reads of totals").await;
        let (engine, text) = (engine(&shop.store).await, "SELECT sum(calls) FROM service_graph()");
        let rows = engine.prepare(&tenant(), text).await.unwrap().run(None).await.unwrap();
        let _: Vec<_> = rows.batches.try_collect().await.unwrap();
        let stats = rows.cost.stats().await.unwrap();
        assert_eq!((stats.row_groups, stats.reads), (0, 1));
    });
}

#[test]
fn totals_equal_a_scan_with_late_spans_and_deletions() {
    wait(async {
        let mut shop = with_totals("totals").await;
        for state in ["merged", "late", "stale", "merged again", "open deletion", "purged"] {
            match state {
                "late" => {
                    shop.indexer.clock.advance(HOUR);
                    shop.write(70..76, &[1, 4], 130).await;
                }
                "stale" => shop.indexer.run_indexing(&tenant()).await,
                "merged again" => shop.indexer.pass(2 * DAY).await,
                "open deletion" => {
                    let requested_unix_nano = shop.indexer.clock.now_unix_nano();
                    let deletion = Deletion {
                        id: BlockId::random(),
                        action: Action::Delete,
                        query: None,
                        traces: (5..13).collect(),
                        times: std::iter::once(0..u64::MAX).collect(),
                        receipt: Receipt { requested_unix_nano, traces: 8, ..Receipt::default() },
                    };
                    deletions::create(&*shop.store, &tenant(), &deletion).await.unwrap();
                }
                "purged" => {
                    for _ in 0..8 {
                        shop.indexer.pass(HOUR).await;
                    }
                }
                _ => {}
            }
            let tables = engine(&shop.store).await;
            compare_totals(&mut shop, &tables, state).await;
        }
    });
}

#[test]
fn workers_count_each_total_once() {
    wait(async {
        let mut shop = with_totals("totals in a cluster").await;
        let settings = EngineSettings { partitions: 2, ..EngineSettings::default() };
        let (store, live) = (shop.store.clone(), vec![Vec::new(), Vec::new()]);
        let cluster = TestCluster::over(store.clone(), store, settings, live, Vec::new()).await;
        cluster.refresh().await;
        compare_totals(&mut shop, cluster.sql(), "cluster").await;
    });
}

#[test]
fn the_estimated_cost_of_calls_discounts_only_spans_in_tables() {
    wait(async {
        let mut shop = with_totals("cost of calls").await;
        shop.write(121..131, &[1], 130).await;
        let scans = without_tables(&shop.store, &shop.indexer).await;
        for (store, expected) in [(&shop.store, 10.24_f64), (&scans, 250.0)] {
            let (engine, text) = (engine(store).await, "SELECT sum(calls) FROM service_graph()");
            let statement = engine.prepare(&tenant(), text).await.unwrap();
            let window = Window::since(1);
            let cost = statement.call_cost_max(window).unwrap();
            let relative = statement.relative_call_cost(window);
            assert!((cost - expected).abs() < 1e-6, "{cost}");
            assert!((250.0 * relative - expected).abs() < 1e-6, "{relative}");
        }
    });
}

/// Returns true if the stored totals of a call table contain `name`.
async fn totals_contain(shop: &Chains, name: &str) -> bool {
    let mut parts = Vec::new();
    for segment in shop.indexer.manifest(&tenant()).await.segments {
        if let Some(totals) = segment.call_table().and_then(|table| table.totals) {
            let (path, section) = (segment_path(&tenant(), segment.id), totals.section);
            let range = section.offset..section.offset + section.bytes;
            parts.extend(unpacked(shop.store.get_range(&path, range).await.unwrap()));
        }
    }
    parts.iter().any(|part| String::from_utf8_lossy(part).contains(name))
}

#[test]
fn a_masked_service_leaves_the_totals_that_link_to_it() {
    const SECRET: &str = "Zq81xKv0pW";
    wait(async {
        let mut shop = with_totals("masked totals").await;
        let span = |trace: u128| {
            otlp::span(trace.to_be_bytes(), 1, 0, "work", (FIRST_SECOND + 1_500) * SECOND, SECOND)
        };
        let Span { trace_id, span_id, .. } = span(500);
        let links = vec![Link { trace_id, span_id, ..Link::default() }];
        // The consumer has a block of its own, which masking does not rewrite.
        for (service, span) in
            [(SECRET, span(500)), ("mailer", Span { kind: 5, links, ..span(501) })]
        {
            let mut builder = SpanBuilder::default();
            decode(&otlp::request(service, vec![span]).encode_to_vec(), &mut builder).unwrap();
            let set = builder.snapshot();
            shop.indexer.write(&tenant(), BlockId::random(), set, ColumnPolicy::BLOCK).await;
            shop.indexer.run_indexing(&tenant()).await;
        }
        let text = "SELECT client, calls FROM service_graph() WHERE server = 'mailer'";
        assert_eq!(ask(&engine(&shop.store).await, text).await.0, [format!("|{SECRET}|1|")]);
        assert!(totals_contain(&shop, SECRET).await);

        let requested_unix_nano = shop.indexer.clock.now_unix_nano();
        let deletion = Deletion {
            id: BlockId::random(),
            action: Action::Mask {
                attributes: Vec::new(),
                pattern: Some(SECRET.to_owned()),
                detectors: Vec::new(),
            },
            query: None,
            traces: vec![500],
            times: std::iter::once(0..u64::MAX).collect(),
            receipt: Receipt { requested_unix_nano, traces: 1, ..Receipt::default() },
        };
        deletions::create(&*shop.store, &tenant(), &deletion).await.unwrap();
        assert_eq!(ask(&engine(&shop.store).await, text).await.0, Vec::<String>::new());

        for _ in 0..8 {
            shop.indexer.pass(HOUR).await;
        }
        let tables = engine(&shop.store).await;
        assert_eq!(ask(&tables, text).await.0, ["|[redacted]|1|"]);
        assert!(totals_contain(&shop, "mailer").await);
        assert!(!totals_contain(&shop, SECRET).await);
        compare_totals(&mut shop, &tables, "masked").await;
    });
}
