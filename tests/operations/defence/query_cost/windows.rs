//! SQL opens only the blocks within its bounds, and open blocks count as memory.

use std::sync::Arc;

use datafusion::{arrow::util::display::array_value_to_string, execution::memory_pool::MemoryPool};
use futures::TryStreamExt;
use object_store::memory::InMemory;
use prost::Message;
use skein_base::{
    error::{ErrorKind, Result},
    tenant::TenantId,
};
use skein_bucket::slow::{Delay, SlowStore};
use skein_catalog::Catalog;
use skein_engine::{
    service::{
        SqlService,
        engine::{Engine, EngineSettings},
    },
    sql::placeholders,
};
use skein_proto::otlp::common::v1::any_value::Value;
use skein_spans::{
    BlockId,
    builder::{SpanBuilder, SpanFields},
    set::SpanSet,
};
use skein_testkit::{
    sources::TestLive,
    world::{new_catalog, put_spans},
};

use super::{SECOND, START};
use crate::{
    distributed::cluster::TestCluster,
    support::{
        harness::{PATIENCE, until},
        otlp,
    },
};

/// Returns the spans that are `age` times 40 minutes old: the root of trace `age + 1`, a child of it,
/// and a late child of the trace before. Each has the attributes `age` and `only<age>`. The trace
/// of age 8 has another child at age 0, over five hours late.
fn spans_of(age: u64) -> SpanSet {
    let mut builder = SpanBuilder::default();
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    let start_unix_nano = START - age * 2400 * SECOND;
    let very_late = (age == 0).then_some((9, 4));
    for (trace, id) in [(age + 1, 1_u64), (age + 1, 2), (age + 2, 3)].into_iter().chain(very_late) {
        builder.begin_span();
        for key in ["age", &format!("only{age}")] {
            builder
                .attribute(&otlp::attribute(key, Value::IntValue(age as i64)).encode_to_vec())
                .unwrap();
        }
        let fields = SpanFields {
            trace_id: u128::from(trace).to_be_bytes(),
            span_id: id.to_be_bytes(),
            parent_span_id: u64::from(id > 1).to_be_bytes(),
            start_unix_nano,
            end_unix_nano: start_unix_nano + SECOND,
            name: b"work",
            ..SpanFields::default()
        };
        builder.finish_span(resource, scope, &fields);
    }
    builder.snapshot()
}

/// The times around age 3.
const TIMES: &str = "'2023-11-14T20:10:00Z', '2023-11-14T20:20:00Z'";
const BOUNDS: &str = "start_time BETWEEN '2023-11-14T20:10:00Z' AND '2023-11-14T20:20:00Z'";

/// Statements with their rows, and the number of blocks that they read.
const STATEMENTS: [(&str, &str, u64); 21] = [
    ("SELECT count(*) FROM spans WHERE BOUNDS", "3", 1),
    ("SELECT count(*) FROM spans WHERE start_time >= $1 AND start_time < $2", "3", 1),
    ("SELECT count(*) FROM spans WHERE start_time > now() - INTERVAL '5 minutes'", "0", 0),
    (
        r#"SELECT sum(span.age), avg(s."span.age" + 1) FROM spans s WHERE BOUNDS AND span.age > 2"#,
        "9 4.0",
        1,
    ),
    (
        "SELECT count(span.only5), count(span.only0), max(span.only3) FROM spans WHERE BOUNDS",
        "0 0 3",
        1,
    ),
    (
        "SELECT count(*) FROM spans WHERE BOUNDS AND span.age IS NOT NULL AND attr('age') = '3'",
        "3",
        1,
    ),
    (
        "SELECT max(-span.age), approx_percentile_cont(span.age, 0.5) > 2 FROM spans WHERE BOUNDS",
        "-3 true",
        1,
    ),
    (
        "WITH own AS (SELECT * FROM spans) SELECT count(parent_span_id) FROM own WHERE BOUNDS",
        "2",
        1,
    ),
    ("SELECT count(*) FROM events WHERE BOUNDS", "0", 1),
    (
        "SELECT count(1), (SELECT count(*) FROM spans WHERE start_time > '2023-11-14T21:30:00Z') FROM spans WHERE BOUNDS",
        "3 7",
        2,
    ),
    ("SELECT sum(child_count), count(root_name) FROM spans WHERE BOUNDS", "2 3", 3),
    ("SELECT span_count FROM traces WHERE BOUNDS", "3", 3),
    ("SELECT count(*) FROM traceql('{ } > { span.age = 3 }', TIMES)", "2", 3),
    ("SELECT value FROM traceql_metrics('{ } | count_over_time()', TIMES)", "3.0", 3),
    ("SELECT count(*) FROM service_graph(NULL, TIMES)", "0", 3),
    ("SELECT count(*), max(child_count) FROM trace('9')", "4 3", 2),
    ("SELECT count(root_name) FROM trace('9') WHERE start_time > '2023-11-14T22:00:00Z'", "1", 2),
    ("SELECT count(*), max(child_count) FROM spans WHERE trace_id = $3", "4 3", 2),
    ("SELECT count(*) FROM spans WHERE trace_id IN ($3, '4')", "7", 4),
    (
        "SELECT count(*) FROM spans WHERE start_time BETWEEN to_timestamp($1) AND to_timestamp($2)",
        "3",
        1,
    ),
    ("SELECT count(*) FROM range(5)", "5", 0),
];

/// Statements that need all of nine blocks and the live spans.
const UNBOUNDED: [(&str, &str); 8] = [
    ("SELECT count(*) FROM spans WHERE BOUNDS OR span.age = 9", "6"),
    ("SELECT count(*) FROM spans WHERE span_id IN (SELECT span_id FROM spans WHERE BOUNDS)", "30"),
    ("SELECT count(*) FROM (SELECT start_time FROM spans ORDER BY 1 LIMIT 3) WHERE BOUNDS", "0"),
    ("SELECT value FROM traceql_metrics('{ } | count_over_time()')", "31.0"),
    ("SELECT count(*) FROM spans WHERE trace_id = $3 OR span.age = 3", "7"),
    ("SELECT spans FROM services", "31"),
    ("SELECT count(*) FROM system.blocks", "9"),
    ("SELECT count(*) FROM information_schema.columns WHERE column_name LIKE 'span.only%'", "10"),
];

/// Returns the values of all rows, and the number of blocks that the statement has read.
async fn run(sql: &dyn SqlService, statement: &str) -> Result<(String, u64)> {
    let text = statement.replace("BOUNDS", BOUNDS).replace("TIMES", TIMES);
    let given = text.contains('$').then_some(["2023-11-14T20:10:00Z", "2023-11-14T20:20:00Z", "9"]);
    let (text, values) = placeholders::bound(&text, &serde_json::json!(given))?;
    let rows = sql.prepare(&TenantId::single(), &text).await?.run(values).await?;
    let mut shown = Vec::new();
    for batch in rows.batches.try_collect::<Vec<_>>().await? {
        for row in 0..batch.num_rows() {
            shown.extend(batch.columns().iter().map(|it| array_value_to_string(it, row).unwrap()));
        }
    }
    Ok((shown.join(" "), rows.cost.stats().await?.blocks))
}

async fn check(sql: &dyn SqlService, statement: &str, rows: &str, blocks: u64) {
    let found = run(sql, statement).await.map_err(|error| error.to_string());
    assert_eq!(found, Ok((rows.to_owned(), blocks)), "{statement}");
}

/// Returns settings under which nine blocks are too many to be open all the time.
fn small_cache() -> EngineSettings {
    EngineSettings {
        block_cache_bytes: 512 << 10,
        partitions: 2,
        bytes_per_wait: 4 << 20,
        ..EngineSettings::default()
    }
}

/// The blocks from age 1 on, in a store that counts requests.
struct Bucket {
    store: Arc<SlowStore>,
    catalog: Arc<Catalog>,
}

impl Bucket {
    async fn of(blocks: u64) -> Self {
        let store = Arc::new(InMemory::new());
        let catalog = new_catalog();
        for age in 1..=blocks {
            catalog.add_block(
                put_spans(&*store, &TenantId::single(), BlockId::random(), spans_of(age)).await,
            );
        }
        Self { store: Arc::new(SlowStore::new(store, Delay::Rounds)), catalog }
    }

    fn engine(&self, settings: EngineSettings) -> Engine {
        Engine::new(self.store.clone(), self.catalog.clone(), TestLive::of([spans_of(0)]), settings)
    }
}

#[tokio::test]
async fn ten_times_the_stored_blocks_add_only_bloom_filter_requests() {
    let buckets = [Bucket::of(15).await, Bucket::of(150).await];
    for (statement, rows, blocks) in STATEMENTS {
        let mut requests = Vec::new();
        for bucket in &buckets {
            let engine = bucket.engine(small_cache());
            requests.push(
                bucket.store.during(check(&engine, statement, rows, blocks)).await.1.requests,
            );
        }
        println!("{requests:?} requests: {statement}");
        // A trace id has no time range, so it costs the bloom filter of each unindexed block.
        let is_by_id = statement.contains("trace('") || statement.contains("trace_id");
        let blooms = if is_by_id { 150 - 15 } else { 0 };
        assert_eq!(requests[0] + blooms, requests[1], "{statement}");
    }
}

#[tokio::test]
async fn a_cluster_chooses_the_same_blocks_as_one_process() {
    let (store, blocks) = (Arc::new(InMemory::new()), (1..=9).map(spans_of).collect());
    let live = vec![vec![spans_of(0)], Vec::new()];
    let cluster = TestCluster::over(store.clone(), store, small_cache(), live, blocks).await;
    let engine = Bucket::of(9).await.engine(small_cache());
    for sql in [&engine as &dyn SqlService, cluster.sql()] {
        for (statement, rows, blocks) in STATEMENTS {
            check(sql, statement, rows, blocks).await;
        }
        for (statement, rows) in UNBOUNDED {
            check(sql, statement, rows, 9).await;
        }
        let no_rows =
            sql.prepare(&TenantId::single(), "SELECT * FROM spans LIMIT 0").await.unwrap();
        assert!(no_rows.schema().field_with_name("span.only9").is_ok());
        for (wrong, meant) in [(r#""span.onl9""#, "span.only9"), ("nme", "name")] {
            let error =
                run(sql, &format!("SELECT {wrong} FROM spans WHERE BOUNDS")).await.unwrap_err();
            assert!(
                error.kind() == ErrorKind::Invalid && error.to_string().contains(meant),
                "{error}"
            );
        }
    }
}

#[tokio::test]
async fn a_small_tenant_has_whole_traces_however_far_they_reach() {
    let engine = Bucket::of(9).await.engine(EngineSettings::default());
    let newest = "FROM spans WHERE start_time > '2023-11-14T22:00:00Z'";
    check(&engine, &format!("SELECT count(root_name) {newest}"), "4", 9).await;
    check(&engine, &format!("SELECT count(name) {newest}"), "4", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_beyond_cache_and_pool_are_an_error_that_names_the_fix() {
    const LIMIT: usize = 1 << 20;
    let engine =
        Bucket::of(200).await.engine(EngineSettings { query_memory_bytes: LIMIT, ..small_cache() });
    let error = run(&engine, "SELECT count(*) FROM spans").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Exhausted, "{error}");
    for part in ["an open block", "WHERE start_time >", "query_frontend.max_memory_bytes"] {
        assert!(error.to_string().contains(part), "{error}");
    }
    until("all blocks are released", PATIENCE, || engine.memory().reserved() == 0);
    assert!(engine.memory().peak() < LIMIT * 5 / 4, "{}", engine.memory().peak());
    check(&engine, "SELECT count(span.only200) FROM spans WHERE BOUNDS", "0", 1).await;
}

/// `spans.*` is planned with a projection, and without a limit the scan reads whole row groups.
#[tokio::test]
async fn a_star_and_a_limit_return_the_rows_of_the_long_way() {
    let engine =
        Bucket::of(2).await.engine(EngineSettings { partitions: 1, ..EngineSettings::default() });
    let rows = async |statement: String| run(&engine, &statement).await.unwrap().0;
    for rest in [
        "spans s WHERE span.age > 0 ORDER BY span.age DESC, s.span_id LIMIT 3 OFFSET 1",
        "spans s ORDER BY 2, 1",
        "services s ORDER BY spans",
        "traceql('{ }') s WHERE name IN (SELECT name FROM spans) ORDER BY trace_id, span_id",
    ] {
        assert_eq!(
            rows(format!("SELECT * FROM {rest}")).await,
            rows(format!("SELECT s.* FROM {rest}")).await
        );
    }
    for table in ["spans", "traces", "traceql('{ }')", "span_tree()", "critical_path()"] {
        let all = rows(format!("SELECT s.* FROM {table} s")).await;
        for limit in [1, 3, 4] {
            let first = rows(format!("SELECT * FROM {table} LIMIT {limit}")).await;
            assert!(!first.is_empty() && all.starts_with(&first), "{table}: {first} of {all}");
        }
    }
}

#[tokio::test]
async fn statements_share_the_blocks_that_the_cache_has_no_room_for() {
    let (engine, tenant) = (Bucket::of(100).await.engine(small_cache()), TenantId::single());
    let _first = engine.prepare(&tenant, "SELECT count(*) FROM spans").await.unwrap();
    let reserved = engine.memory().reserved();
    let _second = engine.prepare(&tenant, "SELECT max(name) FROM spans").await.unwrap();
    assert!(reserved > 0 && engine.memory().reserved() == reserved);
}
