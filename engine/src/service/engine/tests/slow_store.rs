//! Small blocks of a slow store are fetched whole and kept in memory. A first query waits for one
//! round trip, and has the same result as on a local disk.

use super::*;

const BLOCKS: usize = 6;

/// The user of each of the first traces. All later ones are Anna's.
const USERS: [&str; 8] = ["anna", "anna", "anna", "ann", "anna", "", "anna", "jürgen"];

const QUERIES: [&str; 14] = [
    "{ } | rate() by (resource.service.name)",
    "{ nestedSetParent < 0 && status != error } | quantile_over_time(duration, .9) by (name)",
    "{ trace:rootName = `span` } >> { kind != server } | count_over_time() by (statusMessage)",
    "{ }",
    "{ trace:duration > 1ns && instrumentation.lane = nil } | by(kind) | select(span:parentID)",
    "{ span:childCount > 0 && resource.lane = nil } | count() > 1",
    "{ } | rate() by (span.lane)",
    "{ .lane = 1 } | count_over_time()",
    "{ } | compare({ duration > 20ns })",
    "{ } | rate() with(extrapolate=true)",
    "{ event:name = `event` }",
    "{ event.lane = nil }",
    "{ } | select(span.lane)",
    "{ } | max(span.lane) > 1",
];

/// Small blocks in a slow store. Half of their traces go on in the next block.
struct Bucket {
    store: Arc<SlowStore>,
    catalog: Arc<Catalog>,
    metas: Vec<BlockMeta>,
}

impl Bucket {
    async fn new() -> Self {
        Self::with_copies(0).await
    }

    /// Returns blocks in which `copies` spans of each split trace are in both of its blocks.
    async fn with_copies(copies: u64) -> Self {
        let (store, mut metas) = (Arc::new(InMemory::new()), Vec::new());
        let catalog = new_catalog();
        for block in 0..BLOCKS as u64 {
            let mut builder = SpanBuilder::default();
            for (trace, span) in (2..5).flat_map(|trace| (1..9).map(move |span| (trace, span))) {
                add_span(
                    &mut builder,
                    2 * block + trace,
                    span + if trace == 4 { 8 - copies } else { 0 },
                );
            }
            let objects = write_block(&OrderedSpans::of(builder.snapshot(), ColumnPolicy::BLOCK));
            // The ids differ only in their first half. Blocks with similar ids must not wait for
            // each other.
            let id = BlockId(uuid::Uuid::from_u64_pair(block + 1, 0));
            let tenant = TenantId::single();
            metas.push(put_block(&*store, &tenant, id, objects.unwrap()).await.unwrap());
        }
        metas.iter().for_each(|meta| catalog.add_block(meta.clone()));
        Self { store: Arc::new(SlowStore::new(store, Delay::Rounds)), catalog, metas }
    }

    /// Returns a new engine. With `bytes_per_wait` of 0 it reads as from a local disk.
    fn engine(&self, bytes_per_wait: usize) -> Engine {
        let live = TestLive::of([SpanBuilder::default().snapshot()]);
        let settings = EngineSettings { bytes_per_wait, ..EngineSettings::default() };
        Engine::new(self.store.clone(), self.catalog.clone(), live, settings)
    }

    /// Returns the answer to `query`, and the requests and round trips that it took.
    async fn ask(&self, engine: &Engine, query: &str) -> (String, (usize, usize)) {
        let tenant = TenantId::single();
        let asking = async {
            let query = query.to_owned();
            if let skein_traceql::QueryBody::Search(_) = skein_traceql::parse(&query).unwrap().body
            {
                let request =
                    SearchRequest { query, limit: 99, spans_per_spanset: 3, window: None };
                return format!(
                    "{:?}",
                    engine.search(&tenant, request, None).await.unwrap().traces
                );
            }
            let intervals = Intervals::of_range(SECOND, 60 * SECOND, 10 * SECOND).unwrap();
            let request = MetricsRequest { exemplars: 10, ..MetricsRequest::new(query, intervals) };
            format!("{:?}", engine.metrics(&tenant, request, None).await.unwrap().series)
        };
        let (answer, traffic) = self.store.during(asking).await;
        assert_ne!(answer, "[]", "{query}");
        (answer, (traffic.requests, traffic.chain.len()))
    }
}

fn add_span(builder: &mut SpanBuilder, trace: u64, span: u64) {
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    builder.begin_span();
    let lane = any_value::Value::IntValue(span as i64 % 3);
    let user =
        any_value::Value::StringValue(USERS.get(trace as usize).unwrap_or(&"anna").to_string());
    for (key, value) in [("lane", lane), ("user", user)] {
        let value = Some(AnyValue { value: Some(value) });
        let pair = KeyValue { key: key.into(), value, ..KeyValue::default() };
        builder.attribute(&pair.encode_to_vec()).unwrap();
    }
    builder.begin_event();
    builder.finish_event(trace * SECOND, b"event", 0);
    let fields = SpanFields {
        trace_id: u128::from(trace).to_be_bytes(),
        span_id: span.to_be_bytes(),
        parent_span_id: (span / 2).to_be_bytes(),
        start_unix_nano: trace * SECOND + span,
        end_unix_nano: trace * SECOND + 10 * span,
        name: b"span",
        ..SpanFields::default()
    };
    builder.finish_span(resource, scope, &fields);
}

#[tokio::test]
async fn a_first_query_takes_one_round_trip_and_later_ones_none() {
    for copies in [0, 1] {
        let bucket = Bucket::with_copies(copies).await;
        let warm = bucket.engine(4 << 20);
        bucket.ask(&warm, QUERIES[0]).await;
        for query in QUERIES {
            let expected = bucket.ask(&bucket.engine(0), query).await.0;
            let found = bucket.ask(&bucket.engine(4 << 20), query).await;
            assert_eq!(found, (expected.clone(), (2 * BLOCKS, 1)), "{query}");
            assert_eq!(bucket.ask(&warm, query).await, (expected, (0, 0)), "{query}");
        }
    }
}

#[tokio::test]
async fn blocks_in_memory_whose_dictionary_lacks_a_text_are_skipped() {
    let (bucket, tenant) = (Bucket::new().await, TenantId::single());
    let engine = bucket.engine(4 << 20);
    let search = async |user: &str| {
        let query = format!("{{ span.user = `{user}` }}");
        let request = SearchRequest { query, limit: 99, spans_per_spanset: 3, window: None };
        let found = bucket.store.during(engine.search(&tenant, request, None)).await.0.unwrap();
        (found.traces.len(), found.stats.row_groups_skipped as usize)
    };
    assert_eq!(search("anna").await, (2 * BLOCKS - 2, 0));
    for user in ["ann", "", "jürgen"] {
        assert_eq!(search(user).await, (1, BLOCKS - 1), "{user}");
    }
    for user in ["an", "nna", "annas"] {
        assert_eq!(search(user).await, (0, BLOCKS), "{user}");
    }
}

#[tokio::test]
async fn a_failed_fetch_is_an_error_and_is_tried_again() {
    let bucket = Bucket::new().await;
    let (engine, path) = (bucket.engine(4 << 20), bucket.metas[0].object_path(DATA_NAME));
    let expected = bucket.ask(&bucket.engine(0), QUERIES[12]).await.0;
    let corrupt = async {
        let whole = bucket.store.get(&path).await.unwrap().bytes().await.unwrap();
        bucket.store.put(&path, whole.slice(..whole.len() - 1).into()).await.unwrap();
        let query = QUERIES[12].into();
        let request = SearchRequest { query, limit: 99, spans_per_spanset: 3, window: None };
        let error = engine.search(&TenantId::single(), request, None).await.unwrap_err();
        bucket.store.put(&path, whole.into()).await.unwrap();
        error
    };
    let error = bucket.store.during(corrupt).await.0;
    assert_eq!(error.kind(), ErrorKind::Data, "{error}");
    assert!(error.to_string().contains(&bucket.metas[0].id.to_string()), "{error}");
    assert_eq!(bucket.catalog.unreadable().len(), 1);
    assert_eq!(bucket.ask(&engine, QUERIES[12]).await.0, expected);
    assert_eq!(bucket.catalog.unreadable(), []);
}

#[tokio::test]
async fn compare_fetches_its_first_row_group_with_one_request() {
    let mut bucket = Bucket::new().await;
    // A single block has no split traces.
    bucket.catalog = new_catalog();
    bucket.catalog.add_block(bucket.metas[0].clone());
    let settings = EngineSettings {
        bytes_per_wait: 4 << 20,
        small_block_bytes: 0,
        ..EngineSettings::default()
    };
    let live = TestLive::of([SpanBuilder::default().snapshot()]);
    let engine = Engine::new(bucket.store.clone(), bucket.catalog.clone(), live, settings);
    // The first query opens the block.
    bucket.ask(&engine, QUERIES[0]).await;
    for filter in ["{ }", "{ nestedSetParent < 0 }"] {
        let query = format!("{filter} | compare({{ duration > 20ns }})");
        let expected = bucket.ask(&bucket.engine(0), &query).await.0;
        assert_eq!(bucket.ask(&engine, &query).await, (expected, (1, 1)), "{query}");
    }
}
