//! Corrupts one random object at a time. Queries return the right result or name the object, the
//! verifier finds it, and the scheduler destroys nothing that restoring the object would not bring back.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use datafusion::arrow::util::pretty::pretty_format_batches;
use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use prost::Message;
use skein_base::{
    clock::nanos,
    error::{Error, ErrorKind, Result},
    time::intervals::Intervals,
};
use skein_blocks::native::{put::put_block, writer::write_block};
use skein_catalog::{
    BlockMeta,
    cancellation::{Cancel, cancel},
    deletions::{self, Action, Deletion, Receipt},
    kept,
    markers::write_marker,
    meta::{mark_compacted, write_meta},
    ranges::Ranges,
    restore_lock::{self, Journal},
};
use skein_compact::{
    TenantCompaction,
    keep::KeepRule,
    verify::{Depth, Finding, Verifier},
};
use skein_engine::service::{
    SqlService,
    engine::{Engine, EngineSettings},
};
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;
use skein_query::{MetricsRequest, QueryService, SearchRequest, TagValuesRequest, TraceRequest};
use skein_source::live::NoLiveSpans;
use skein_spans::{
    BlockId, TraceId, builder::SpanBuilder, gather::OrderedSpans, schema::ColumnPolicy,
};
use skein_testkit::{
    effort::{sample_or_all, scaled},
    random::Random,
    world::{decoded, new_catalog},
};

use super::{
    compactors::{Compactors, SECOND, spans, tenant},
    indexer::{DAY, FIRST_SECOND, HOUR, poller},
    seeded::{test_seed, wait},
};
use crate::support::otlp;

const KEPT: u128 = 7;
const DELETED: u128 = 25;
/// The kinds of objects that are corrupted in [`recovering_shop`].
const RECOVERY_KINDS: [&str; 7] = [
    "@catalog/checkpoints",
    "@catalog/replicas",
    "@catalog/restores",
    "@catalog/retention",
    "@deletions/checkpoints",
    "@deletions/decisions",
    "@deletions/erased",
];

/// Works like [`spans`], with a duration and an attribute that tell the traces apart.
fn orders(traces: impl IntoIterator<Item = u128>, id: u64) -> ExportTraceServiceRequest {
    let mut request = spans(traces, id);
    for span in &mut request.resource_spans[0].scope_spans[0].spans {
        let number = span.trace_id[15];
        span.end_time_unix_nano += u64::from(number) * 7_919;
        span.attributes.push(otlp::attribute("order", otlp::text(&format!("o{number}"))));
    }
    request
}

/// Writes an unindexed block.
async fn write_unindexed(world: &Compactors, request: &ExportTraceServiceRequest) {
    let objects = {
        let mut builder = SpanBuilder::default();
        skein_spans::otlp::decode::decode(&request.encode_to_vec(), &mut builder).unwrap();
        write_block(&OrderedSpans::of(builder.snapshot(), ColumnPolicy::BLOCK)).unwrap()
    };
    let meta = put_block(&*world.store, &tenant(), BlockId::random(), objects).await.unwrap();
    write_marker(&*world.store, &tenant(), meta.id).await.unwrap();
    write_meta(&*world.store, &BlockMeta { created_unix_nano: world.now(), ..meta }).await.unwrap();
}

fn deletion(world: &Compactors, trace: u128) -> Deletion {
    Deletion {
        id: BlockId::random(),
        action: Action::Delete,
        query: None,
        traces: vec![trace],
        times: Ranges::of([FIRST_SECOND + 90]),
        receipt: Receipt { requested_unix_nano: world.now(), traces: 1, ..Receipt::default() },
    }
}

/// Returns a store in everyday operation. The traces 1 to 10 expire in an hour, except [`KEPT`].
/// The traces 11 to 30 have a patch block and hidden rows, and 31 to 50 are not indexed.
async fn shop() -> Compactors {
    let mut world =
        Compactors::new(TenantCompaction { compaction_disabled: true, ..Default::default() });
    world.settings.block_retention = 10 * HOUR;
    world.write(&[orders(1..=10, 1)]).await;
    world.start().run_indexing().await;
    world.start().pass(9 * HOUR).await;
    for requests in [orders(11..=30, 1), orders(24..=26, 2)] {
        world.write(&[requests]).await;
        world.start().run_indexing().await;
    }
    let (store, tenant) = (&*world.store, tenant());
    mark_compacted(store, &world.put_unfinished(decoded(&[orders([99], 1)])).await).await.unwrap();
    world.write(&[orders(31..=40, 1), orders([12], 2)]).await;
    write_unindexed(&world, &orders(41..=50, 1)).await;
    kept::add(store, &tenant, KEPT, world.now() + nanos(30 * DAY), world.now()).await.unwrap();
    deletions::finish(store, &tenant, &deletion(&world, 98)).await.unwrap();
    deletions::create(store, &tenant, &deletion(&world, DELETED)).await.unwrap();
    world.own.compaction_disabled = false;
    world
}

/// Returns a store in a grace period, whose last restore has died after its commit. Of the traces 1
/// to 30, downsampling has left the three errors. Of 31 to 50, trace 33 is erased, and the deletion
/// of trace 35 is cancelled but not yet rolled back.
async fn recovering_shop() -> Compactors {
    let keeping_errors = |days: u32| TenantCompaction {
        block_retention: 20 * HOUR,
        keep: vec![KeepRule::new("errors", "{ status = error }", days * DAY, 1.).unwrap()],
        ..Default::default()
    };
    let mut world = Compactors::new(keeping_errors(90));
    let (store, tenant) = (world.store.clone(), tenant());
    world.write(&[orders(1..=30, 1)]).await;
    world.start().run_indexing().await;
    world.start().pass(23 * HOUR).await;
    world.write(&[orders(31..=50, 1)]).await;
    deletions::create(&*store, &tenant, &deletion(&world, 33)).await.unwrap();
    run_scheduler(&world).await;
    run_scheduler(&world).await;

    world.own = keeping_errors(80);
    let request = deletion(&world, 35);
    deletions::create(&*store, &tenant, &request).await.unwrap();
    world.start().cycle().await;
    let answer = cancel(&*store, &tenant, request.id, None, world.now()).await.unwrap();
    assert!(matches!(answer, Cancel::Accepted(it) if it.receipt.rewritten_unix_nano.is_some()));

    let lock = restore_lock::take(&*store, &tenant, world.now()).await.unwrap().unwrap();
    let (journal, seen) =
        (Journal { lock, added: vec![], replaced: vec![] }, world.manifest().await);
    let commit = restore_lock::commit(&*store, &tenant, &journal, (&seen, &seen), world.now());
    assert!(commit.await.unwrap());
    world
}

/// Runs queries of all kinds in a new process, and returns each result as sorted lines.
async fn results(world: &Compactors, is_slow_store: bool) -> Vec<Result<BTreeSet<String>>> {
    let (store, catalog) = (world.store.clone() as Arc<dyn ObjectStore>, new_catalog());
    let (tenant, mut results) = (tenant(), Vec::new());
    poller(&store, &catalog).refresh(&tenant).await.unwrap();
    let bytes_per_wait = if is_slow_store { 1 << 20 } else { 0 };
    let settings = EngineSettings { partitions: 1, bytes_per_wait, ..EngineSettings::default() };
    let engine = Engine::new(store, catalog, Arc::new(NoLiveSpans), settings);
    // These come first, since open blocks need no bloom filter.
    for id in [45, 35, 12, 24, KEPT, DELETED] {
        let found =
            engine.trace_by_id(&tenant, TraceRequest::whole(TraceId(id.to_be_bytes()))).await;
        results.push(found.map(|found| {
            let found = found.resource_spans().unwrap();
            let scopes = found.iter().flat_map(|it| &it.scope_spans);
            scopes.flat_map(|it| &it.spans).map(|span| format!("{span:?}")).collect()
        }));
    }
    for query in ["{ }", "{ span.order = `o24` }"] {
        let request =
            SearchRequest { query: query.into(), limit: 99, spans_per_spanset: 9, window: None };
        let found = engine.search(&tenant, request, None).await;
        results.push(found.map(|it| it.traces.iter().map(|it| format!("{it:?}")).collect()));
    }
    let (start, day) = (FIRST_SECOND * SECOND, nanos(DAY));
    let intervals = Intervals::of_range(start, start + 2 * day, day).unwrap();
    let request = MetricsRequest::new("{ } | count_over_time() by (status)", intervals);
    results.push(engine.metrics(&tenant, request, None).await.map(|found| {
        found.series.iter().map(|it| format!("{:?} {:?}", it.labels, it.samples)).collect()
    }));
    let request = TagValuesRequest { tag: "span.order".into(), ..Default::default() };
    let found = engine.tag_values(&tenant, request, None).await;
    results.push(found.map(|found| found.values.into_iter().map(|it| it.value).collect()));
    let rows = async {
        let rows = engine.prepare(&tenant, "SELECT * FROM spans").await?.run(None).await?;
        let batches: Vec<_> = rows.batches.try_collect().await?;
        let table = pretty_format_batches(&batches).unwrap().to_string();
        let lines = table.lines().filter(|line| line.starts_with('|'));
        Ok::<_, Error>(lines.map(|line| line.replace(' ', "")).collect())
    };
    results.push(rows.await);
    results
}

async fn findings(world: &Compactors) -> Vec<Finding> {
    let verifier = Verifier::new(world.store.clone(), Depth::Full, Arc::new(()));
    let (_, mut items) = verifier.tenants_and_state().await.unwrap();
    items.extend(verifier.items_of(&tenant()).await.unwrap());
    let mut findings = Vec::new();
    for item in &items {
        let verdict = verifier.verify(item).await;
        assert!(verdict.without_checksum == 0 && !verdict.is_incomplete, "{item:?}");
        findings.extend(verdict.findings);
    }
    findings
}

/// Lets a new scheduler index, merge, purge, expire and delete.
async fn run_scheduler(world: &Compactors) {
    let process = world.start();
    process.cycle().await;
    for _ in 0..2 {
        process.pass(HOUR * 5 / 4).await;
    }
}

/// Returns `bytes` with a fault, and its description. Eight in ten faults are flipped bits.
fn corrupted(random: &mut Random, bytes: &Bytes) -> (Bytes, String) {
    loop {
        let (mut changed, at) = (bytes.to_vec(), random.index(bytes.len()));
        let fault = match random.below(10) {
            0 => {
                changed.truncate(at);
                "truncated"
            }
            1 => {
                changed[at..bytes.len().min(at + 1 + random.index(512))].fill(0);
                "zeroed"
            }
            _ => {
                changed[at] ^= 1 << random.below(8);
                "flipped"
            }
        };
        if changed != *bytes {
            return (changed.into(), format!("{fault} at {at} of {}", bytes.len()));
        }
    }
}

fn kind_of(path: &str) -> String {
    match path.split('/').collect::<Vec<_>>()[..] {
        ["@kept", _] => "@kept".to_owned(),
        [first, second, ..] if first.starts_with('@') => format!("{first}/{second}"),
        _ => path.rsplit('/').next().unwrap().to_owned(),
    }
}

/// An intact store, with the results of the queries before and after the scheduler has run twice.
struct Fixture {
    world: Compactors,
    before: Vec<BTreeSet<String>>,
    after: Vec<BTreeSet<String>>,
    by_kind: BTreeMap<String, Vec<(String, Bytes)>>,
}

impl Fixture {
    async fn of(world: Compactors) -> Self {
        let correct = async |world: &Compactors| -> Vec<BTreeSet<String>> {
            assert_eq!(findings(world).await, []);
            results(world, false).await.into_iter().map(Result::unwrap).collect()
        };
        let (before, later) = (correct(&world).await, world.fork(false));
        run_scheduler(&later).await;
        run_scheduler(&later).await;
        let mut by_kind: BTreeMap<String, Vec<(String, Bytes)>> = BTreeMap::new();
        for (path, bytes) in world.objects("").await.into_iter().filter(|it| !it.1.is_empty()) {
            by_kind.entry(kind_of(&path)).or_default().push((path, bytes));
        }
        Self { world, before, after: correct(&later).await, by_kind }
    }
}

fn sizes(results: &[BTreeSet<String>]) -> Vec<usize> {
    results.iter().map(BTreeSet::len).collect()
}

#[test]
fn random_corruption_changes_no_result_loses_nothing_and_is_found() {
    let mut random = Random::new(test_seed());
    let rounds = scaled(sample_or_all(28_usize, 56));
    wait(async {
        let usual = Fixture::of(shop().await).await;
        assert_eq!(sizes(&usual.before), [1, 1, 2, 2, 1, 0, 49, 1, 2, 49, 53]);
        assert_eq!(sizes(&usual.after), [1, 1, 2, 2, 1, 0, 40, 1, 2, 40, 44]);
        assert!(usual.by_kind.len() >= 10, "{:?}", usual.by_kind.keys());
        let recovering = Fixture::of(recovering_shop().await).await;
        assert_eq!(sizes(&recovering.before)[..7], [1, 0, 0, 0, 0, 0, 21]);
        assert_eq!(sizes(&recovering.after)[..7], [1, 1, 0, 0, 0, 0, 22]);

        // Data files have most of the bytes, and most of the ways to be read.
        let data_files = std::iter::repeat_n(&usual.by_kind["data.parquet"], 4);
        let mut kinds: Vec<_> =
            usual.by_kind.values().chain(data_files).map(|objects| (&usual, objects)).collect();
        kinds.extend(RECOVERY_KINDS.map(|it| (&recovering, recovering.by_kind.get(it).expect(it))));
        let (mut flips, mut refused) = (0, 0);
        for &(fixture, objects) in kinds.iter().cycle().take(rounds) {
            let Fixture { world: clean, before, after, .. } = fixture;
            let (name, original) = &objects[random.index(objects.len())];
            let (world, path) = (clean.fork(false), Path::parse(name).unwrap());
            let (bytes, fault) = corrupted(&mut random, original);
            let what = format!("{name} {fault}");
            flips += usize::from(fault.starts_with("flipped"));
            world.store.put(&path, bytes.clone().into()).await.unwrap();

            let found = findings(&world).await;
            assert!(found.len() == 1 && found[0].object == *name, "{what}: {found:?}");
            for (result, expected) in results(&world, random.one_in(2)).await.iter().zip(before) {
                match result {
                    Ok(result) => assert_eq!(result, expected, "{what}"),
                    Err(error) => {
                        let is_named = error.to_string().contains(name);
                        assert!(error.kind() == ErrorKind::Data && is_named, "{what}: {error}");
                        refused += 1;
                    }
                }
            }

            run_scheduler(&world).await;
            if world.objects(name).await.get(name) == Some(&bytes) {
                world.store.put(&path, original.clone().into()).await.unwrap();
            }
            run_scheduler(&world).await;
            for (result, expected) in results(&world, false).await.iter().zip(after) {
                let result = result.as_ref().map_err(Error::to_string);
                assert_eq!(result, Ok(expected), "{what}, after the scheduler");
            }
        }
        println!("{rounds} corruptions, {flips} of them flips; {refused} queries named the object");
    });
}
