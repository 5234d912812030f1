//! Runs tails while spans arrive, become blocks and are merged in random order. At the end the rows
//! of a tail must equal those of `traceql()` over everything. The tail runs in the process that has
//! the live spans or in another one.

#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Deref,
    sync::Mutex,
};

use arrow::util::display::{ArrayFormatter, FormatOptions};
use async_trait::async_trait;
use object_store::memory::InMemory;
use prometheus::Registry;
use prost::Message;
use skein_base::{clock::SystemClock, error::ErrorKind};
use skein_blocks::{
    native::{put::put_block, reader::BlockReader},
    open_block::OpenBlock,
};
use skein_catalog::manifest::Manifest;
use skein_compact::{
    BlockMerger, CompactionMetrics, CompactionSettings,
    jobs::{Job, JobLimits, JobRunner, Outcome, Work},
};
use skein_proto::otlp::common::v1::{AnyValue, KeyValue, any_value::Value as Otlp};
use skein_source::{
    SourceRef,
    live::{
        ArrivalListing, HeadBlockSize, LiveHeadBlock, LiveListing, LiveSpans, LiveTraces,
        NoLiveSpans,
    },
    scan_plan::LiveAt,
};
use skein_spans::{
    BlockId, TraceId,
    builder::{SpanBuilder, SpanFields},
    set::SpanSet,
};
use skein_testkit::{effort::sample_or_all, random::Random, world::World};

use super::*;
use crate::service::{SqlService, engine::EngineSettings};

const SECOND: u64 = 1_000_000_000;
const BASE: u64 = 1_700_000_000;

/// One span.
#[derive(Debug, Clone)]
struct Span {
    trace: u64,
    id: u64,
    parent: u64,
    name: &'static str,
    code: Otlp,
}

fn span(trace: u64, id: u64, parent: u64, name: &'static str) -> Span {
    Span { trace, id, parent, name, code: Otlp::IntValue(id as i64) }
}

fn push(builder: &mut SpanBuilder, span: &Span) {
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    builder.begin_span();
    let pair = KeyValue {
        key: "code".into(),
        value: Some(AnyValue { value: Some(span.code.clone()) }),
        ..KeyValue::default()
    };
    builder.attribute(&pair.encode_to_vec()).unwrap();
    let start_unix_nano = (BASE + span.trace) * SECOND + span.id;
    let fields = SpanFields {
        trace_id: u128::from(span.trace).to_be_bytes(),
        span_id: span.id.to_be_bytes(),
        parent_span_id: span.parent.to_be_bytes(),
        start_unix_nano,
        end_unix_nano: start_unix_nano + 100,
        name: span.name.as_bytes(),
        ..SpanFields::default()
    };
    builder.finish_span(resource, scope, &fields);
}

#[derive(Debug)]
struct State {
    block: BlockId,
    head: SpanBuilder,
    sealed: Vec<LiveHeadBlock>,
}

/// Live spans that pass through the same states as in the ingester, step by step.
#[derive(Debug)]
struct Live(Mutex<State>);

impl LiveSpans for Live {
    fn live(&self, _: &TenantId) -> Vec<LiveHeadBlock> {
        let mut state = self.0.lock().unwrap();
        let head = LiveHeadBlock {
            block: state.block,
            replaces: Default::default(),
            set: state.head.snapshot(),
        };
        state.sealed.iter().cloned().chain([head]).collect()
    }

    fn tenants(&self) -> Vec<TenantId> {
        vec![TenantId::single()]
    }

    fn sizes(&self, _: &TenantId) -> Vec<HeadBlockSize> {
        let state = self.0.lock().unwrap();
        let sealed = |live: &LiveHeadBlock| HeadBlockSize {
            block: live.block,
            spans: live.set.len(),
            is_sealed: true,
        };
        let head = HeadBlockSize { block: state.block, spans: state.head.len(), is_sealed: false };
        state.sealed.iter().map(sealed).chain([head]).filter(|size| size.spans > 0).collect()
    }
}

/// The live spans of an engine, as another process reads them. Tails call only two methods of
/// [`RemoteLive`]: `whole_traces` and `arrivals`.
#[derive(Debug)]
struct Peer(Arc<Engine>);

fn not_asked<T>() -> Result<T> {
    Err(Error::internal("a tail does not ask this"))
}

#[async_trait]
impl RemoteLive for Peer {
    async fn list(&self, _: &TenantId) -> Result<LiveListing> {
        not_asked()
    }

    async fn traces(
        &self,
        _: &TenantId,
        _: BlockId,
        _: &LiveAt,
        _: Option<&[u128]>,
    ) -> Result<Vec<SourceRef>> {
        not_asked()
    }

    async fn whole_traces(&self, tenant: &TenantId, ids: &[TraceId]) -> Result<LiveTraces> {
        let ids = ids.iter().map(|id| u128::from_be_bytes(id.0)).collect();
        let (objects, recent_blocks) = self.0.live_traces_of(tenant, &ids).await?;
        let mut traces = LiveTraces { sources: Vec::new(), recent_blocks };
        if let Some(objects) = objects {
            let store = Arc::new(InMemory::new());
            let meta = put_block(&*store, tenant, BlockId::random(), objects).await?;
            let block = BlockReader::open(store, Arc::new(meta)).await?;
            traces.sources.push(Arc::new(OpenBlock::from(block)));
        }
        Ok(traces)
    }

    async fn arrivals(
        &self,
        tenant: &TenantId,
        looked_at: &[(BlockId, u64)],
    ) -> Result<ArrivalListing> {
        let looked_at = looked_at.iter().map(|&(block, spans)| (block, spans as usize)).collect();
        Ok(self.0.arrivals(tenant, &looked_at))
    }
}

/// Spans that arrive, and an engine over them.
struct Tails {
    world: World,
    live: Arc<Live>,
    engine: Arc<Engine>,
    /// The engine of another process, if tails run there.
    other: Option<Engine>,
}

impl Deref for Tails {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl Tails {
    /// Makes a world whose tails run in a process without live spans.
    fn of_two_processes() -> Self {
        let world = Self::new();
        let (store, catalog) = (world.store.clone(), world.catalog.clone());
        let settings = EngineSettings { partitions: 2, ..EngineSettings::default() };
        let other = Engine::new(store, catalog, Arc::new(NoLiveSpans), settings);
        Self { other: Some(other), ..world }
    }

    fn new() -> Self {
        let world = World::default();
        let live = Arc::new(Live(Mutex::new(State {
            block: BlockId::random(),
            head: SpanBuilder::default(),
            sealed: Vec::new(),
        })));
        let settings = EngineSettings { partitions: 2, ..EngineSettings::default() };
        let engine =
            Engine::new(world.store.clone(), world.catalog.clone(), live.clone(), settings);
        Self { world, live, engine: Arc::new(engine), other: None }
    }

    fn push<'a>(&self, spans: impl IntoIterator<Item = &'a Span>) {
        let mut state = self.live.0.lock().unwrap();
        spans.into_iter().for_each(|span| push(&mut state.head, span));
    }

    fn seal(&self) {
        let mut state = self.live.0.lock().unwrap();
        if !state.head.is_empty() {
            let mut head = std::mem::take(&mut state.head);
            let block = std::mem::replace(&mut state.block, BlockId::random());
            state.sealed.push(LiveHeadBlock {
                block,
                replaces: Default::default(),
                set: head.snapshot(),
            });
        }
    }

    fn oldest_sealed(&self) -> Option<LiveHeadBlock> {
        self.live.0.lock().unwrap().sealed.first().cloned()
    }

    async fn add_block(&self, block: BlockId, set: SpanSet) {
        if self.catalog.snapshot(&TenantId::single()).blocklist.known().any(|meta| meta.id == block)
        {
            return;
        }
        self.add_to_catalog(block, set).await;
    }

    /// Writes the oldest sealed head block as a block. The head block stays live as well.
    async fn write(&self) {
        if let Some(sealed) = self.oldest_sealed() {
            self.add_block(sealed.block, sealed.set).await;
        }
    }

    /// Writes the oldest sealed head block as a block and removes it from the live spans.
    async fn flush(&self) {
        if let Some(sealed) = self.oldest_sealed() {
            self.add_block(sealed.block, sealed.set).await;
            self.live.0.lock().unwrap().sealed.remove(0);
        }
    }

    async fn merge(&self) {
        let is_live = |id| self.live.0.lock().unwrap().sealed.iter().any(|live| live.block == id);
        let blocks = self
            .catalog
            .snapshot(&TenantId::single())
            .blocklist
            .live()
            .iter()
            .filter(|meta| !is_live(meta.id))
            .cloned()
            .collect::<Vec<_>>();
        if blocks.len() > 1 {
            let mut merged = BlockMerger::new(self.store.clone())
                .merge(&TenantId::single(), &blocks[..2])
                .await
                .unwrap();
            merged.replaces = blocks[..2].iter().map(|meta| meta.id).collect();
            merged.compaction_level = 1;
            self.catalog.add_block(merged);
        }
    }

    /// Indexes all blocks, and leaves the view as it is when the manifest no longer names them as
    /// recent.
    async fn run_indexing(&self, merges_small: bool) {
        let (tenant, view) = (TenantId::single(), self.catalog.snapshot(&TenantId::single()));
        let manifest = view.manifest.as_deref().cloned().unwrap_or_else(Manifest::empty);
        self.put_manifest(&manifest).await;
        let runner = JobRunner::new(
            self.store.clone(),
            self.catalog.clone(),
            Arc::new(SystemClock),
            JobLimits::of(&CompactionSettings::default()),
            Arc::new(CompactionMetrics::new(&Registry::new()).unwrap()),
        );
        let blocks = view.blocklist.live().iter().map(|meta| meta.id).collect();
        let work = Work::Index {
            blocks,
            block_bytes_max: None,
            window_nanos: u64::MAX,
            merges_small,
            deletions: Vec::new(),
        };
        let job = Job { tenant: tenant.clone(), id: BlockId::random(), work };
        runner.run(&job).await.unwrap();
        let applied = Outcome::read(&*self.store, &job).await.unwrap().apply(&manifest, 0).unwrap();
        let manifest = Arc::new(Manifest { recent: Vec::new(), ..applied.manifest });
        self.catalog.set_manifest(&tenant, Some(manifest), &applied.indexed, Vec::new());
    }

    async fn tail(&self, query: &str, columns: &[&str], window: Option<Window>) -> Result<Tail> {
        let columns = Some(columns.iter().map(|name| (*name).to_owned()).collect());
        let (tenant, request) =
            (TenantId::single(), TailRequest { query: query.into(), columns, window });
        let Some(other) = &self.other else { return self.engine.tail(&tenant, request).await };
        let live = Arc::new(Peer(self.engine.clone()));
        let columns = self.engine.live_columns(&tenant);
        Tail::open(other, &tenant, request, Some(LiveElsewhere { live, columns })).await
    }

    /// Returns the rows that `traceql()` finds over everything, one line per row, sorted.
    async fn everything(&self, query: &str, columns: &[&str]) -> Vec<String> {
        let columns: Vec<String> = columns.iter().map(|name| format!("\"{name}\"")).collect();
        let statement = format!("SELECT {} FROM traceql('{query}')", columns.join(", "));
        let rows = self
            .engine
            .prepare(&TenantId::single(), &statement)
            .await
            .unwrap()
            .run(None)
            .await
            .unwrap();
        let batches: Vec<RecordBatch> = rows.batches.try_collect().await.unwrap();
        let mut lines: Vec<String> = batches.iter().flat_map(lines_of).collect();
        lines.sort();
        lines
    }

    /// Runs passes until the tail is not behind any more, and adds the rows to `told`.
    async fn pass(&self, mut tail: Tail, told: &mut Vec<String>) -> Tail {
        for _ in 0..1000 {
            if !tail.is_behind() {
                return tail;
            }
            let (next, pass) = self.engine.tail_pass(tail).await.unwrap();
            tail = next;
            assert!(
                pass.rows
                    .as_ref()
                    .is_none_or(|rows| rows.num_rows() > 0 && rows.schema() == tail.schema())
            );
            told.extend(pass.rows.iter().flat_map(lines_of));
            // If the live spans are in another process, `is_behind` of the tail is always true. So
            // the result of the pass decides whether to go on.
            if self.other.is_some() && !pass.is_behind {
                return tail;
            }
        }
        panic!("a tail that is behind after a thousand passes");
    }
}

fn lines_of(batch: &RecordBatch) -> Vec<String> {
    let options = FormatOptions::default().with_null("null");
    let columns: Vec<_> = batch
        .columns()
        .iter()
        .map(|column| ArrayFormatter::try_new(column, &options).unwrap())
        .collect();
    (0..batch.num_rows())
        .map(|row| {
            columns.iter().map(|column| column.value(row).to_string()).collect::<Vec<_>>().join(" ")
        })
        .collect()
}

/// Returns the spans of ten traces in random order, so that children arrive before parents and
/// traces stay open for long.
fn random_spans(random: &mut Random) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    for trace in 1..=10 {
        let first = spans.len() as u64 + 1;
        for id in first..first + 1 + random.below(12) {
            let parent = if id == first { 0 } else { first + random.below(id - first) };
            let name = ["a", "b", "c", "d"][random.below(4) as usize];
            spans.push(span(trace, id, parent, name));
        }
    }
    for at in (1..spans.len()).rev() {
        spans.swap(at, random.below(at as u64 + 1) as usize);
    }
    spans
}

/// Queries that can only find more when spans are added, never less.
const GROWING: [&str; 7] = [
    r#"{ name = "b" }"#,
    "{ }",
    r#"{ name = "a" } >> { name = "b" }"#,
    r#"{ name = "a" } > { name = "c" }"#,
    r#"{ name = "a" } ~ { name = "b" }"#,
    r#"{ name = "a" } && { name = "d" }"#,
    r#"{ name != "d" } | count() > 2"#,
];

const SHOWN: [&str; 4] = ["trace_id", "span_id", "name", "span.code"];

async fn check_world(world: Tails, seed: u64) -> usize {
    let mut random = Random::new(seed);
    let spans = random_spans(&mut random);
    let (mut at, mut tails, mut after) = (0, Vec::new(), BTreeSet::new());
    let begin = random.below(spans.len() as u64) as usize;
    while at < spans.len() {
        let pushed = &spans[at..spans.len().min(at + 1 + random.below(8) as usize)];
        if at >= begin && tails.is_empty() {
            for query in GROWING {
                let mut tail = world.tail(query, &SHOWN, None).await.unwrap();
                tail.watch.in_rounds_of(1 + random.below(9) as usize);
                tails.push((query, tail, Vec::new()));
            }
        }
        at += pushed.len();
        world.push(pushed);
        if !tails.is_empty() {
            after.extend(pushed.iter().map(|span| span.trace));
            // Send some spans again. Copies count once.
            let again = &pushed[random.below(pushed.len() as u64) as usize..];
            if random.below(3) == 0 {
                world.push(again);
            }
        }
        for _ in 0..random.below(5) {
            match random.below(6) {
                0 => world.seal(),
                1 => world.write().await,
                2 => world.flush().await,
                3 => world.merge().await,
                _ => {
                    let some = random.below(1 << GROWING.len());
                    let mut passed = Vec::new();
                    for (number, (query, mut tail, mut told)) in tails.into_iter().enumerate() {
                        if some & (1 << number) != 0 {
                            tail = world.pass(tail, &mut told).await;
                        }
                        passed.push((query, tail, told));
                    }
                    tails = passed;
                }
            }
        }
    }
    let mut checked = 0;
    for (query, tail, mut told) in tails {
        world.pass(tail, &mut told).await;
        told.sort();
        let of_changed = |line: &String| {
            after.contains(&u64::from_str_radix(line.split(' ').next().unwrap(), 16).unwrap())
        };
        let expected: Vec<String> =
            world.everything(query, &SHOWN).await.into_iter().filter(of_changed).collect();
        assert_eq!(told, expected, "{query}, seed {seed}");
        if query == GROWING[0] {
            assert_eq!(told, named_b(&spans, &after), "seed {seed}");
        }
        checked += told.len();
    }
    checked
}

/// Returns the spans named `b` of the traces `after`, found without the engine.
fn named_b(spans: &[Span], after: &BTreeSet<u64>) -> Vec<String> {
    let wanted = spans.iter().filter(|span| span.name == "b" && after.contains(&span.trace));
    let mut lines: Vec<String> =
        wanted.map(|span| format!("{:032x} {:016x} b {}", span.trace, span.id, span.id)).collect();
    lines.sort();
    lines
}

#[tokio::test]
async fn a_tail_finds_the_same_as_a_search_over_changed_traces() {
    let (seeds_min, rows_min) = sample_or_all((3, 120), (70, 3_000));
    for world in [Tails::new, Tails::of_two_processes] {
        let mut checked = 0;
        for seed in 0..70 {
            if seed >= seeds_min && checked > rows_min {
                break;
            }
            checked += check_world(world(), seed).await;
        }
        assert!(checked > rows_min, "{checked}");
    }
}

/// Another process takes over the log of one that has died. It has the same spans in another order,
/// and one that no pass has seen. The tail must send only this one.
#[tokio::test]
async fn a_tail_goes_on_where_another_process_has_taken_over_the_spans() {
    let world = Tails::of_two_processes();
    world.push(&[span(1, 1, 0, "before"), span(2, 2, 0, "untouched")]);
    let mut tail = Some(world.tail("{ }", &["name"], None).await.unwrap());
    world.push(&[span(3, 3, 0, "seen")]);
    assert_eq!(told(&world, &mut tail).await, ["seen"]);
    let take_over = |spans: &[Span]| {
        let mut state = world.live.0.lock().unwrap();
        let (earlier, mut builder) = (state.block, SpanBuilder::default());
        spans.iter().for_each(|span| push(&mut builder, span));
        let (block, set) = (BlockId::random(), builder.snapshot());
        (state.block, state.head) = (BlockId::random(), SpanBuilder::default());
        state.sealed = vec![LiveHeadBlock { block, replaces: [earlier].into(), set }];
    };
    take_over(&[
        span(3, 4, 3, "late"),
        span(3, 3, 0, "seen"),
        span(2, 2, 0, "untouched"),
        span(1, 1, 0, "before"),
    ]);
    assert_eq!(told(&world, &mut tail).await, ["late"]);
    world.flush().await;
    assert_eq!(told(&world, &mut tail).await, [""; 0]);
}

async fn told(world: &Tails, tail: &mut Option<Tail>) -> Vec<String> {
    let mut lines = Vec::new();
    *tail = Some(world.pass(tail.take().unwrap(), &mut lines).await);
    lines.sort();
    lines
}

#[tokio::test]
async fn a_tail_begins_now_unless_its_window_begins_earlier() {
    let world = Tails::new();
    world.push(&[span(1, 1, 0, "stored")]);
    world.seal();
    world.flush().await;
    world.push(&[span(2, 2, 0, "live"), span(50, 3, 0, "later")]);
    let window = |start: u64, end: u64| {
        Some(Window { start_seconds: (BASE + start) as u32, end_seconds: (BASE + end) as u32 })
    };
    let mut plain = Some(world.tail("{ }", &["name"], None).await.unwrap());
    let mut back = Some(world.tail("{ }", &["name"], window(0, 10)).await.unwrap());
    let mut none = Some(world.tail("{ }", &["name"], window(100, 110)).await.unwrap());
    assert!(!plain.as_mut().unwrap().is_behind());
    assert_eq!(told(&world, &mut plain).await, [""; 0]);
    assert_eq!(told(&world, &mut back).await, ["live", "stored"]);
    assert_eq!(told(&world, &mut none).await, [""; 0]);
    // Windows only select among the traces that exist when a tail begins. So every tail sends the
    // new trace, which lies outside both windows. The span `late` belongs to the trace of `stored`,
    // which only the second tail has sent already.
    world.push(&[span(60, 4, 0, "new"), span(1, 5, 1, "late")]);
    assert_eq!(told(&world, &mut plain).await, ["late", "new", "stored"]);
    assert_eq!(told(&world, &mut back).await, ["late", "new"]);
    assert_eq!(told(&world, &mut none).await, ["late", "new", "stored"]);
}

#[tokio::test]
async fn spans_of_head_blocks_between_two_passes_are_sent() {
    let world = Tails::new();
    world.push(&[span(1, 1, 0, "before"), span(2, 2, 0, "untouched")]);
    let mut tail = Some(world.tail("{ }", &["name"], None).await.unwrap());
    world.push(&[span(1, 3, 1, "within")]);
    for name in ["second", "third"] {
        world.seal();
        world.flush().await;
        world.push(&[span(3, name.len() as u64, 0, name)]);
    }
    world.seal();
    world.flush().await;
    world.merge().await;
    assert_eq!(told(&world, &mut tail).await, ["before", "second", "third", "within"]);
    // Merged blocks contain no new spans.
    world.merge().await;
    assert_eq!(told(&world, &mut tail).await, [""; 0]);
}

#[tokio::test]
async fn blocks_that_were_written_and_indexed_between_two_passes_are_sent() {
    for merges_small in [false, true] {
        let world = Tails::new();
        let store = async |trace, name| {
            world.push(&[span(trace, trace, 0, name)]);
            world.seal();
            world.flush().await;
            world.run_indexing(merges_small).await;
        };
        store(1, "before").await;
        let mut tail = Some(world.tail("{ }", &["name"], None).await.unwrap());
        store(2, "second").await;
        store(3, "third").await;
        assert_eq!(told(&world, &mut tail).await, ["second", "third"]);
        store(4, "fourth").await;
        assert_eq!(told(&world, &mut tail).await, ["fourth"]);
    }
}

#[tokio::test]
async fn a_head_block_that_was_looked_at_is_not_looked_at_again_as_a_block() {
    let world = Tails::new();
    let mut tail = Some(world.tail("{ }", &["name"], None).await.unwrap());
    world.push(&[span(1, 1, 0, "a")]);
    assert_eq!(told(&world, &mut tail).await, ["a"]);
    world.seal();
    assert!(!tail.as_mut().unwrap().is_behind());
    world.flush().await;
    let (_, pass) = world.engine.tail_pass(tail.take().unwrap()).await.unwrap();
    assert!(pass.spans == 0 && pass.rows.is_none() && !pass.is_behind);
}

#[tokio::test]
async fn a_block_that_is_gone_before_it_was_looked_at_ends_the_tail() {
    let world = Tails::new();
    world.push(&[span(1, 1, 0, "a")]);
    let tail = world.tail("{ }", &["name"], None).await.unwrap();
    world.push(&[span(1, 2, 0, "b")]);
    world.seal();
    let block = world.oldest_sealed().unwrap().block;
    world.flush().await;
    world.catalog.remove(&TenantId::single(), block);
    let error = world.engine.tail_pass(tail).await.unwrap_err();
    assert!(
        error.kind() == ErrorKind::Unavailable
            && error.to_string().contains("restart the tail with a lookback"),
        "{error}"
    );
}

#[tokio::test]
async fn columns_keep_the_type_that_they_had_in_the_beginning() {
    let world = Tails::new();
    world.push(&[span(1, 1, 0, "a")]);
    let columns = ["name", "span.code", "span.later", "resource.service.name", "spanset"];
    let mut tail = Some(world.tail("{ }", &columns, None).await.unwrap());
    let types: BTreeMap<String, String> = tail
        .as_ref()
        .unwrap()
        .schema()
        .fields()
        .iter()
        .map(|field| (field.name().clone(), field.data_type().to_string()))
        .collect();
    assert_eq!((types["span.code"].as_str(), types["span.later"].as_str()), ("Int64", "Utf8View"));
    let coded = |id, code| Span { code, ..span(2, id, 0, "b") };
    world.push(&[
        coded(2, Otlp::IntValue(7)),
        coded(3, Otlp::StringValue("seven".into())),
        coded(4, Otlp::DoubleValue(7.5)),
    ]);
    assert_eq!(
        told(&world, &mut tail).await,
        ["b 7 null null 0", "b null null null 0", "b null null null 0"]
    );
}

#[tokio::test]
async fn queries_that_cannot_be_tailed_are_refused() {
    let world = Tails::new();
    let refused =
        |query: &'static str, columns: &'static [&'static str]| world.tail(query, columns, None);
    for (query, columns, part) in [
        ("{ } | rate()", &["name"][..], "a tail requires a search"),
        ("{ nam = }", &["name"], "line 1, col 3"),
        ("{ }", &["nam"], "unknown column"),
        ("{ }", &[], "lists 0 columns"),
    ] {
        let error = refused(query, columns).await.unwrap_err();
        assert!(
            error.kind() == ErrorKind::Invalid && error.to_string().contains(part),
            "{query}: {error} lacks {part}"
        );
    }
    let log = world.engine.query_log().latest(&TenantId::single());
    assert_eq!(log.len(), 4, "what was refused is in the log");
}

#[tokio::test]
async fn passes_are_in_the_log_and_give_their_memory_back() {
    let world = Tails::new();
    let tail = world.tail(GROWING[0], &["name"], None).await.unwrap();
    world.push(&[span(1, 1, 0, "b"), span(1, 2, 1, "c")]);
    let (tail, pass) = world.engine.tail_pass(tail).await.unwrap();
    let log = world.engine.query_log().latest(&TenantId::single());
    let [query] = log.as_slice() else { panic!("{log:?}") };
    assert_eq!(
        (query.text.as_str(), query.language, query.error.as_deref()),
        (GROWING[0], Language::Traceql, None)
    );
    assert_eq!((query.stats.spans, pass.spans), (2, 2));
    drop((tail, pass));
    assert_eq!(
        datafusion::execution::memory_pool::MemoryPool::reserved(&**world.engine.memory()),
        0
    );
}
