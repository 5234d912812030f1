//! Fleet traffic: many keys, large values, parts that arrive apart, resends and traces that never end.
//! The expected results are counted from the spans that were sent.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use object_store::memory::InMemory;
use skein_base::{
    tenant::TenantId,
    time::{Window, intervals::Intervals},
};
use skein_compact::jobs::TableLimits;
use skein_engine::service::{
    SqlService,
    engine::{Engine, EngineSettings},
};
use skein_proto::otlp::{
    common::v1::{ArrayValue, any_value::Value},
    trace::v1::{
        Span, Status,
        span::{Event, Link},
    },
};
use skein_query::{
    MetricsRequest, QueryService, ScanStats, SearchRequest, SearchResult, TagNamesRequest,
    TagScope, TraceRequest,
};
use skein_spans::{BlockId, TraceId, schema::ColumnPolicy, set::SpanSet};
use skein_testkit::{
    effort::scaled,
    faults::{FaultyStore, Request},
    otlp::{self, attribute, text},
    random::{Random, seed},
    sources::TestLive,
    world::decoded,
};

use super::engines::engine_of;
use super::tables::rows;
use crate::support::harness::wait;
use crate::{
    distributed::cluster::TestCluster,
    storage::indexing::indexer::{FIRST_SECOND, Habits, Indexer},
};

const SECOND: u64 = 1_000_000_000;
const MINUTE: u64 = 60 * SECOND;
const START: u64 = FIRST_SECOND * SECOND;
const LEAKED: TraceId = TraceId([0xee; 16]);
const GROWING: TraceId = TraceId([0xdd; 16]);

/// A split trace with more stored spans is oversized in these tests.
const WHOLE_SPANS_MAX: u64 = 60;

const HABITS: Habits = Habits {
    limits: |limits| {
        (limits.split_spans, limits.large_piece_spans) = (WHOLE_SPANS_MAX, 4);
        limits.tables = TableLimits::ALWAYS;
    },
    ..Habits::PLAIN
};

fn settings() -> EngineSettings {
    EngineSettings {
        partitions: 2,
        whole_trace_spans_max: WHOLE_SPANS_MAX,
        ..EngineSettings::default()
    }
}

fn set_of(spans: Vec<Span>) -> SpanSet {
    decoded(&[otlp::request("shop", spans)])
}

fn trace(number: u64) -> TraceId {
    TraceId(u128::from(number + 1).to_be_bytes())
}

fn id_of(span: &Span) -> String {
    TraceId(span.trace_id[..].try_into().unwrap()).to_short_hex()
}

/// Returns the spans that arrive in each minute.
fn arrivals(random: &mut Random, minutes: usize) -> Vec<Vec<Span>> {
    let (mut arrivals, mut last_id) = (vec![Vec::new(); minutes], 0);
    for minute in 0..minutes {
        let own = (0..6).map(|number| (trace((10 * minute + number) as u64), 4));
        for (trace, spans) in own.chain([(LEAKED, 25), (GROWING, 3)]) {
            let root = last_id + 1;
            for id in root..root + spans {
                let start = START + minute as u64 * MINUTE + (random.below(50 * SECOND) | 1);
                let mut span =
                    otlp::span(trace.0, id, if id == root { 0 } else { root }, "work", start, 1000);
                span.status = random.one_in(6).then(|| Status { code: 2, ..Status::default() });
                let first = random.below(20);
                span.attributes.extend(
                    (first..first + 9)
                        .map(|key| attribute(&format!("team{}.key{key}", id % 30), text("value"))),
                );
                let delays = [0, 0, 0, 0, 1, 3];
                let mut copies = vec![span.clone()];
                match random.below(16) {
                    0 => copies.push(span),
                    1 => copies.extend([Span { flags: 1, ..span.clone() }, span]),
                    // The same id and start, but another span.
                    2 if id != root => copies.push(Span { name: "twin".into(), ..span }),
                    _ => {}
                }
                for copy in copies {
                    arrivals[(minute + random.pick(&delays)).min(minutes - 1)].push(copy);
                }
            }
            last_id += spans;
        }
    }
    arrivals
}

async fn count(
    service: &dyn QueryService,
    filter: &str,
    minutes: std::ops::Range<u64>,
) -> (usize, ScanStats) {
    let intervals =
        Intervals::of_instant(START + minutes.start * MINUTE, START + minutes.end * MINUTE)
            .unwrap();
    let request = MetricsRequest::new(format!("{filter} | count_over_time()"), intervals);
    let found = service.metrics(&TenantId::single(), request, None).await.unwrap();
    (found.series.iter().flat_map(|it| &it.samples).map(|it| it.value as usize).sum(), found.stats)
}

async fn search(service: &dyn QueryService, query: &str, window: Option<Window>) -> SearchResult {
    let request = SearchRequest { query: query.into(), limit: 1000, spans_per_spanset: 1, window };
    service.search(&TenantId::single(), request, None).await.unwrap()
}

async fn check(service: &dyn QueryService, sent: &[&Span], random: &mut Random) -> bool {
    let those = |test: &dyn Fn(&Span) -> bool| sent.iter().filter(|it| test(it)).count();
    let (key, minute) = (&random.pick(sent).attributes[0].key, random.below(8));
    for (filter, minutes, expected) in [
        ("{ }", 0..60, sent.len()),
        (
            "{ }",
            minute..minute + 1,
            those(&|it| (it.start_time_unix_nano - START) / MINUTE == minute),
        ),
        ("{ status = error }", 0..60, those(&|it| it.status.is_some())),
        ("{ nestedSetParent < 0 }", 0..60, those(&|it| it.parent_span_id.is_empty())),
        (
            &format!("{{ span.{key} = `value` }}"),
            0..60,
            those(&|it| it.attributes.iter().any(|it| it.key == *key)),
        ),
    ] {
        let (found, stats) = count(service, filter, minutes.clone()).await;
        assert_eq!((found, stats.oversized_trace), (expected, None), "{filter} in {minutes:?}");
    }
    let (found, stats) = count(service, "{ } | count() > 0", 0..60).await;
    assert_eq!(found, sent.len());
    assert!(stats.oversized_trace.is_none_or(|id| id == LEAKED));
    let has_parent = |span: &Span| sent.iter().any(|it| it.span_id == span.parent_span_id);
    for (query, needs_parent) in [("{ status = error }", false), ("{ } > { status = error }", true)]
    {
        let mut expected = BTreeMap::new();
        for span in
            sent.iter().filter(|it| it.status.is_some() && (!needs_parent || has_parent(it)))
        {
            *expected.entry(id_of(span)).or_insert(0) += 1;
        }
        let result = search(service, query, None).await;
        let mut found: BTreeMap<_, _> =
            result.traces.iter().map(|it| (it.trace_id.clone(), it.span_sets[0].matched)).collect();
        assert_eq!(found.len(), result.traces.len(), "{query} repeats a trace");
        if let Some(id) = result.stats.oversized_trace.map(TraceId::to_short_hex) {
            assert!(found.remove(&id) <= expected.remove(&id), "{query}");
        }
        assert_eq!(found, expected, "{query}");
    }
    let whole =
        service.trace_by_id(&TenantId::single(), TraceRequest::whole(LEAKED)).await.unwrap();
    assert_eq!(
        otlp::canonical(&whole.resource_spans().unwrap()).len(),
        those(&|it| it.trace_id == LEAKED.0)
    );
    stats.oversized_trace.is_some()
}

#[test]
fn each_span_counts_once_while_parts_and_resends_arrive_and_are_indexed() {
    let (mut random, tenant) = (Random::new(seed("fleet")), TenantId::single());
    wait(async {
        for case in 0..scaled(2_u64) {
            let indexer =
                Indexer::new(Arc::new(InMemory::new()), Habits { merges: case % 2 == 1, ..HABITS });
            let (mut sent, mut was_oversized) = (BTreeMap::new(), false);
            for (minute, spans) in arrivals(&mut random, 8).into_iter().enumerate() {
                println!("case {case}, minute {minute}");
                sent.extend(
                    spans.iter().map(|it| ((it.span_id.clone(), it.name.clone()), it.clone())),
                );
                let (live, sent) = (set_of(spans), Vec::from_iter(sent.values()));
                let engine = Engine::new(
                    indexer.store.clone(),
                    indexer.catalog.clone(),
                    TestLive::of([live.clone()]),
                    settings(),
                );
                was_oversized = check(&engine, &sent, &mut random).await;
                let sizes = "SELECT sum(n), count(*) FROM (SELECT count(*) AS n FROM spans GROUP BY trace_id)";
                let traces = BTreeSet::from_iter(sent.iter().map(|it| &it.trace_id)).len();
                assert_eq!(
                    rows(&engine, sizes).await,
                    [[sent.len().to_string(), traces.to_string()]]
                );
                assert_eq!(
                    rows(&engine, "SELECT count(*) FROM spans").await,
                    [[sent.len().to_string()]]
                );
                let pairs = "SELECT count(*) FROM spans p JOIN spans c ON p.trace_id = c.trace_id AND p.span_id = c.parent_span_id";
                let children = sent
                    .iter()
                    .filter(|it| sent.iter().any(|parent| parent.span_id == it.parent_span_id));
                assert_eq!(rows(&engine, pairs).await, [[children.count().to_string()]]);
                for (statement, warns) in [
                    (sizes, false),
                    (
                        "SELECT max(root_name) FROM trace('eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee')",
                        was_oversized,
                    ),
                ] {
                    assert_eq!(
                        engine.prepare(&tenant, statement).await.unwrap().warning().is_some(),
                        warns,
                        "{statement}"
                    );
                }
                if minute % 4 == 3 {
                    let (store, live) =
                        (indexer.store.clone(), vec![vec![live.clone()], Vec::new()]);
                    let cluster =
                        TestCluster::over(store.clone(), store, settings(), live, Vec::new()).await;
                    cluster.refresh().await;
                    check(&cluster, &sent, &mut random).await;
                }
                indexer.clock.advance(Duration::from_secs(60));
                indexer.write(&tenant, BlockId::random(), live, ColumnPolicy::BLOCK).await;
                if !random.one_in(3) {
                    indexer.run_indexing(&tenant).await;
                }
            }
            assert!(was_oversized);
        }
    });
}

#[test]
fn a_trace_that_never_ends_costs_queries_and_indexing_only_its_new_spans() {
    let (indexer, tenant) = (Indexer::new(Arc::new(InMemory::new()), HABITS), TenantId::single());
    let mut costs = Vec::new();
    wait(async {
        for minute in 0..12 {
            let span = |trace: TraceId, id| {
                otlp::span(
                    trace.0,
                    100 * minute + id,
                    1,
                    "work",
                    START + minute * MINUTE + 10 * SECOND + id,
                    1000,
                )
            };
            let live = set_of(
                (1..=40).map(|id| span(LEAKED, id)).chain([span(trace(minute), 1)]).collect(),
            );
            let engine = Engine::new(
                indexer.store.clone(),
                indexer.catalog.clone(),
                TestLive::of([live.clone()]),
                settings(),
            );
            let (found, stats) = count(&engine, "{ } | count() > 0", minute..minute + 1).await;
            assert_eq!(found, 41);
            costs.push(stats.reads + stats.blocks);
            indexer.clock.advance(Duration::from_secs(60));
            indexer.write(&tenant, BlockId::random(), live, ColumnPolicy::BLOCK).await;
            indexer.run_indexing(&tenant).await;
        }
        let manifest = indexer.manifest(&tenant).await;
        assert_eq!(
            (manifest.totals().spans, manifest.next_serial),
            (12 * 41, 13),
            "nothing was copied"
        );
        assert_eq!(manifest.split[0].distinct_spans, Some(12 * 40));
    });
    assert_eq!(costs[2..], [0; 10]);
}

#[test]
fn an_indexed_growing_trace_costs_queries_on_single_spans_no_block() {
    let (store, tenant) =
        (Arc::new(FaultyStore::new(Arc::new(InMemory::new()))), TenantId::single());
    let indexer = Indexer::new(store.clone(), HABITS);
    let spans = |ids: &[u64]| {
        let span = |&id: &u64| otlp::span(GROWING.0, id, 0, "work", START + id * SECOND + 1, 1000);
        set_of(ids.iter().map(span).collect())
    };
    let engine = |live: &[u64]| {
        Engine::new(store.clone(), indexer.catalog.clone(), TestLive::of([spans(live)]), settings())
    };
    let read = Arc::new(Mutex::new(Vec::<String>::new()));
    let log = read.clone();
    store.refuse(move |request, path| {
        log.lock().unwrap().extend((request == Request::Get).then(|| path.to_owned()));
        None
    });
    let index = async |ids: &[u64]| {
        indexer.clock.advance(Duration::from_secs(60));
        indexer.write(&tenant, BlockId::random(), spans(ids), ColumnPolicy::BLOCK).await;
        indexer.run_indexing(&tenant).await;
    };
    wait(async {
        index(&Vec::from_iter(1..=20)).await;
        index(&[50]).await;
        // A span within the time of the large part, a resent span of each part, and a new one.
        for (ids, expected) in [(&[30][..], 22), (&[30, 31], 23), (&[5], 23), (&[55], 24)] {
            index(ids).await;
            assert_eq!(indexer.manifest(&tenant).await.split.len(), 1);
            read.lock().unwrap().clear();
            assert_eq!(count(&engine(&[]), "{ }", 0..3).await.0, expected, "{ids:?}");
            assert_eq!(count(&engine(&[170]), "{ }", 0..3).await.0, expected + 1, "{ids:?}");
            let paths = read.lock().unwrap().clone();
            assert!(paths.iter().all(|it| it.starts_with("@catalog/")), "{ids:?}: {paths:?}");
            assert_eq!(count(&engine(&[7, 30, 170]), "{ }", 0..3).await.0, expected + 1, "{ids:?}");
        }
    });
}

#[test]
fn the_blocks_that_a_long_running_trace_has_left_are_not_opened() {
    // The manifest lists the trace as split only with the second habits.
    for habits in [Habits::PLAIN, HABITS] {
        let (store, tenant) =
            (Arc::new(FaultyStore::new(Arc::new(InMemory::new()))), TenantId::single());
        let (indexer, blocks) =
            (Indexer::new(store.clone(), habits), [(); 12].map(|()| BlockId::random()));
        let spans = |minute: u64| {
            let span = |trace: TraceId| {
                otlp::span(trace.0, minute + 1, 0, "work", START + minute * MINUTE + SECOND, 1000)
            };
            set_of(vec![span(GROWING), span(trace(minute))])
        };
        let read = Arc::new(Mutex::new(Vec::<String>::new()));
        wait(async {
            for (block, minute) in blocks.into_iter().zip(0..) {
                indexer.clock.advance(Duration::from_secs(60));
                indexer.write(&tenant, block, spans(minute), ColumnPolicy::BLOCK).await;
                indexer.run_indexing(&tenant).await;
            }
            let read = read.clone();
            store.refuse(move |request, path| {
                read.lock().unwrap().extend((request == Request::Get).then(|| path.to_owned()));
                None
            });
            let live = TestLive::of([spans(12)]);
            let engine = Engine::new(store.clone(), indexer.catalog.clone(), live, settings());
            assert_eq!(count(&engine, "{ } | count() = 13", 12..13).await.0, 1);
            let whole = engine.trace_by_id(&tenant, TraceRequest::whole(GROWING)).await.unwrap();
            assert_eq!(otlp::canonical(&whole.resource_spans().unwrap()).len(), 13);
        });
        let read = read.lock().unwrap().join(" ");
        assert!(!read.is_empty());
        assert!(blocks[..8].iter().all(|block| !read.contains(&block.to_string())), "{read}");
    }
}

#[test]
fn a_condition_on_a_rare_key_reads_neither_other_keys_nor_large_values() {
    let mut random = Random::new(seed("rare keys"));
    let mut noise = |words: usize| {
        text(&(0..words).map(|_| format!("{:x}", random.bits())).collect::<Vec<_>>().concat())
    };
    let spans = (0..20_000).map(|id| {
        let mut span = otlp::span(
            trace(id).0,
            1,
            0,
            if id == 7 { "chosen" } else { "work" },
            START + id + 1,
            1000,
        );
        span.attributes.push(attribute(&format!("key{}", id % 10_000), noise(1)));
        match id % 1000 {
            7 => span.attributes.push(attribute("prompt", noise(8000))),
            8 => span.attributes.push(attribute(
                "messages",
                Value::ArrayValue(ArrayValue { values: vec![otlp::of_value(noise(4000))] }),
            )),
            _ => {}
        }
        span
    });
    let (set, tenant) = (set_of(spans.collect()), TenantId::single());
    wait(async {
        let settings = EngineSettings { query_memory_bytes: 64 << 20, ..settings() };
        let live = Arc::new(Engine::new(
            Arc::new(InMemory::new()),
            skein_testkit::world::new_catalog(),
            TestLive::of([set.clone()]),
            settings,
        ));
        for engine in [live, engine_of(&[], &[(set, ColumnPolicy::BLOCK)]).await] {
            // The prompts take over 1 MB in the block, the messages half of that, and the other values 200 kB.
            for key in ["key7", "key9999"] {
                let (found, stats) =
                    count(&*engine, &format!("{{ span.{key} =~ `.+` }}"), 0..1).await;
                assert!(found == 2 && stats.bytes < 100_000, "{key}: {found}, {stats:?}");
            }
            for key in ["prompt", "messages"] {
                assert_eq!(
                    count(&*engine, &format!("{{ span.{key} > `` }}"), 0..1).await.0,
                    20,
                    "{key}"
                );
            }
            let request = TagNamesRequest {
                scope: Some(TagScope::Span),
                filter: Some("{ name = `chosen` }".into()),
                window: None,
            };
            let names = engine.tag_names(&tenant, request, None).await.unwrap();
            assert_eq!(names.scopes[0].1, ["key7", "prompt"]);
            assert!(names.stats.bytes < 400_000, "{:?}", names.stats);
            let request = MetricsRequest::new(
                "{ } | compare({ name = `chosen` })",
                Intervals::of_instant(START, START + MINUTE).unwrap(),
            );
            assert!(engine.metrics(&tenant, request, None).await.unwrap().series.len() > 10_000);
            assert_eq!(rows(&*engine, r#"SELECT count("span.key9") FROM spans"#).await, [["2"]]);
        }
    });
}

#[test]
fn link_ids_and_rare_event_keys_are_read_without_large_values() {
    let mut random = Random::new(seed("large links"));
    let spans = (0..400).map(|id| {
        let mut span = otlp::span(trace(id).0, 1, 0, "work", START + id + 1, 1000);
        let mut attributes = vec![attribute(&format!("key{id}"), text("value"))];
        if id % 100 == 7 {
            let words: Vec<_> = (0..8000).map(|_| format!("{:x}", random.bits())).collect();
            attributes.push(attribute("prompt", text(&words.concat())));
        }
        span.events.push(Event { attributes: attributes.clone(), ..Event::default() });
        let (trace_id, span_id) = (LEAKED.0.to_vec(), vec![0x11; 8]);
        span.links.push(Link { trace_id, span_id, attributes, ..Link::default() });
        span
    });
    let set = set_of(spans.collect());
    wait(async {
        let engine = engine_of(&[], &[(set, ColumnPolicy::BLOCK)]).await;
        // The prompts take 250 kB in the links, and as much in the events.
        for (filter, expected, reads_prompts) in [
            ("{ link:spanID = `1111111111111111` }", 400, false),
            ("{ link.absent = `value` }", 0, false),
            ("{ event.key7 = `value` }", 1, false),
            ("{ link:spanID = `1111111111111111` && link.prompt > `` }", 4, true),
        ] {
            let (found, stats) = count(&*engine, filter, 0..1).await;
            assert_eq!(
                (found, stats.bytes > 100_000),
                (expected, reads_prompts),
                "{filter}: {stats:?}"
            );
        }
    });
}

/// Returns the spans of each series of a `compare()` by step, and the number of omitted attributes.
async fn compared(
    engine: &dyn QueryService,
    filter: &str,
    step: u64,
) -> (BTreeMap<String, Vec<f64>>, usize) {
    let intervals = Intervals::of_range(START, START + 4 * MINUTE, step).unwrap();
    let request =
        MetricsRequest::new(format!("{filter} | compare({{ status = error }})"), intervals);
    let found = engine.metrics(&TenantId::single(), request, None).await.unwrap();
    let series = found
        .series
        .iter()
        .map(|it| (format!("{:?}", it.labels), it.samples.iter().map(|it| it.value).collect()));
    (series.collect(), found.omitted_attributes)
}

#[test]
fn compare_counts_parts_in_place_like_whole_traces() {
    let arrivals = arrivals(&mut Random::new(seed("compared parts")), 4);
    let (indexer, tenant) =
        (Indexer::new(Arc::new(InMemory::new()), Habits::PLAIN), TenantId::single());
    wait(async {
        let whole = engine_of(&[], &[(set_of(arrivals.concat()), ColumnPolicy::BLOCK)]).await;
        for (minute, spans) in arrivals[..3].iter().enumerate() {
            indexer.clock.advance(Duration::from_secs(60));
            indexer
                .write(&tenant, BlockId::random(), set_of(spans.clone()), ColumnPolicy::BLOCK)
                .await;
            if minute == 0 {
                indexer.run_indexing(&tenant).await;
            }
        }
        let live = TestLive::of([set_of(arrivals[3].clone())]);
        let split = Engine::new(
            indexer.store.clone(),
            indexer.catalog.clone(),
            live,
            EngineSettings::default(),
        );
        let (store, live) =
            (indexer.store.clone(), vec![vec![set_of(arrivals[3].clone())], Vec::new()]);
        let cluster =
            TestCluster::over(store.clone(), store, EngineSettings::default(), live, Vec::new())
                .await;
        cluster.refresh().await;
        assert_eq!(compared(&cluster, "{ }", MINUTE).await, compared(&*whole, "{ }", MINUTE).await);
        // The repetition finds cached series.
        for filter in ["{ }", "{ nestedSetParent < 0 }", "{ status = error }", "{ }"] {
            assert_eq!(
                compared(&split, filter, MINUTE).await,
                compared(&*whole, filter, MINUTE).await,
                "{filter}"
            );
        }
    });
}

#[test]
fn compare_with_too_little_memory_omits_rare_attributes_and_counts_the_others_exactly() {
    // The 12 MB of values exceed the budget of the sum, and the steps that of the answer.
    let span = |id: u64| {
        let mut span = otlp::span(trace(id).0, 1, 0, "work", START + id % 200 * SECOND + 1, 1000);
        span.attributes.push(attribute(&format!("key{}", id % 300), text(&format!("{id:>2000}"))));
        if id == 7 {
            span.status = Some(Status { code: 2, ..Status::default() });
            span.attributes.push(attribute("cause", text("timeout")));
        }
        span
    };
    let blocks =
        Vec::from_iter((0..12).map(|at| {
            (set_of((500 * at..500 * (at + 1)).map(span).collect()), ColumnPolicy::BLOCK)
        }));
    wait(async {
        let small = EngineSettings { query_memory_bytes: 40 << 20, ..settings() };
        let (some, omitted) =
            compared(&*super::engines::engine_with(small, &blocks).await, "{ }", 10 * SECOND).await;
        let (all, none) = compared(&*engine_of(&[], &blocks).await, "{ }", 10 * SECOND).await;
        assert!(none == 0 && (1..280).contains(&omitted), "{omitted}");
        assert!(some.iter().all(|(labels, counts)| all.get(labels) == Some(counts)));
        for key in ["span.cause", "resource.service.name"] {
            assert!(some.keys().any(|labels| labels.contains(key)), "{key}");
        }
    });
}

#[test]
fn compare_in_sql_returns_all_attributes_with_too_little_memory_for_their_counts() {
    let span = |id: u64| {
        let mut span = otlp::span(trace(id).0, 1, 0, "work", START + id / 100 * SECOND + 1, 1000);
        span.attributes.push(attribute(&format!("key{}", id % 300), text(&format!("{id:>2000}"))));
        span
    };
    let block =
        |at: u64| (set_of((500 * at..500 * (at + 1)).map(span).collect()), ColumnPolicy::BLOCK);
    let statement = format!(
        "SELECT meta_type, count(DISTINCT attribute), sum(value), \
         sum(value * (to_unixtime(time) - {FIRST_SECOND})) \
         FROM traceql_metrics('{{ }} | compare({{ status = error }}, 20)', \
         to_timestamp({FIRST_SECOND}), to_timestamp({FIRST_SECOND} + 60), '1s') \
         WHERE value > 0 AND attribute LIKE 'span.key%' GROUP BY 1"
    );
    wait(async {
        let small = EngineSettings { query_memory_bytes: 40 << 20, ..settings() };
        let engine = super::engines::engine_with(small, &Vec::from_iter((0..12).map(block))).await;
        // Each of the steps 1 to 60 has 100 spans.
        let expected = ["baseline", "baseline_total"].map(|it| [it, "300", "6000.0", "183000.0"]);
        assert_eq!(rows(&*engine, &statement).await, expected);
    });
}

#[test]
fn an_incident_is_explained_without_reading_large_values() {
    let mut random = Random::new(seed("large evidence"));
    // All prompts begin alike. Those during the incident are so short that they are read.
    let mut span = |id: u64| {
        let words = (0..if id < 450 { 250 } else { 0 }).map(|_| format!("{:x}", random.bits()));
        let prompt = attribute(
            "prompt",
            text(&("You are kind. ".repeat(20) + &words.collect::<Vec<_>>().concat())),
        );
        let (is_gold, attributes) = (id % 2 == 1, vec![prompt.clone()]);
        let (trace_id, span_id) = (LEAKED.0.to_vec(), vec![0x11; 8]);
        Span {
            kind: 2,
            status: (is_gold && id >= 450).then(|| Status { code: 2, ..Status::default() }),
            attributes: vec![
                prompt,
                attribute("tier", text(if is_gold { "gold" } else { "free" })),
            ],
            events: vec![Event { attributes: attributes.clone(), ..Event::default() }],
            links: vec![Link { trace_id, span_id, attributes, ..Link::default() }],
            ..otlp::span(trace(id).0, 1, 0, "chat", START + id * 3 * SECOND + 1, 1_000_000)
        }
    };
    let blocks =
        [0..450, 450..600].map(|ids| (set_of(ids.map(&mut span).collect()), ColumnPolicy::BLOCK));
    let window =
        Window { start_seconds: FIRST_SECOND as u32, end_seconds: FIRST_SECOND as u32 + 1800 };
    wait(async {
        let (engine, tenant) = (engine_of(&[], &blocks).await, TenantId::single());
        let (found, stats) = engine.changes_over(&*engine, &tenant, window).await.unwrap();
        let [incident] = &found.incidents[..] else { panic!("{found:?}") };
        assert_eq!(incident.evidence[0].condition, r#"span.tier = "gold""#);
        assert!(!format!("{incident:?}").contains("prompt"), "{incident:?}");
        // The prompts take 900 kB each in spans, events and links.
        assert!((1..300_000).contains(&stats.bytes), "{stats:?}");
    });
}

#[test]
fn a_trace_that_is_too_large_to_return_is_cut_and_says_so() {
    let part = |first: u64| {
        set_of(
            (first..first + 11_000)
                .map(|id| otlp::span(LEAKED.0, id, id / 2, "work", START + id, 1))
                .collect(),
        )
    };
    let settings = EngineSettings { query_memory_bytes: 64 << 20, ..settings() };
    wait(async {
        let engine = super::engines::engine_with(
            settings,
            &[1, 11_001].map(|first| (part(first), ColumnPolicy::BLOCK)),
        )
        .await;
        let found =
            engine.trace_by_id(&TenantId::single(), TraceRequest::whole(LEAKED)).await.unwrap();
        let trace = found.resource_spans().unwrap();
        let spans = &trace[0].scope_spans[0].spans;
        assert_eq!((spans.len(), found.stats.oversized_trace), (5000, Some(LEAKED)));
        assert!(spans[0].parent_span_id.is_empty());
    });
}
