//! A request to delete or mask traces becomes `erased` whatever fails, and only when no object of the
//! store has their text.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use object_store::{ObjectStoreExt, path::Path};
use parking_lot::Mutex;
use parquet::file::reader::{FileReader, SerializedFileReader};
use skein_base::{
    clock::{Clock, SystemClock, nanos},
    tenant::TenantId,
};
use skein_catalog::{
    deletions::{self, Action, Deletion, Receipt, State},
    kept,
    meta::{DATA_NAME, META_NAME},
};
use skein_compact::{Processes, TenantCompaction, keep::KeepRule};
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;
use skein_spans::BlockId;
use skein_testkit::{effort::crash_points, world::decoded};

use super::{
    compactors::{Compactors, MINUTE, Process, Traces, spans, tenant},
    indexer::{DAY, HOUR},
};
use crate::support::{harness::wait, otlp};

const SECRET: &str = "Zq81xKv0pW";
/// Their spans are in an indexed block, a patch, an unindexed block, and an ingester.
const LISTED: [u128; 4] = [10, 30, 65, 70];

/// Works like [`spans`]. The name and an attribute of the spans of [`LISTED`] have the secret.
fn leaky(traces: impl IntoIterator<Item = u128>, id: u64) -> ExportTraceServiceRequest {
    let mut request = spans(traces, id);
    for span in &mut request.resource_spans[0].scope_spans[0].spans {
        if LISTED.iter().any(|trace| trace.to_be_bytes()[..] == span.trace_id) {
            span.name = format!("GET {SECRET}");
            span.attributes.push(otlp::attribute("token", otlp::text(SECRET)));
        }
    }
    request
}

/// An ingester, and the processes that do not answer.
struct Others {
    world: Compactors,
    live: Mutex<Vec<ExportTraceServiceRequest>>,
    silent: Mutex<[Vec<String>; 2]>,
}

impl std::fmt::Debug for Others {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Others")
    }
}

#[async_trait]
impl Processes for Others {
    async fn flush_all(&self) -> Vec<String> {
        let live = std::mem::take(&mut *self.live.lock());
        if !live.is_empty() {
            self.world.write(&live).await;
        }
        self.silent.lock()[0].clone()
    }

    async fn forget(&self, _tenant: &TenantId) -> Vec<String> {
        self.silent.lock()[1].clone()
    }
}

fn add_others(world: &mut Compactors, live: Vec<ExportTraceServiceRequest>) -> Arc<Others> {
    let others =
        Arc::new(Others { world: world.clone(), live: live.into(), silent: Mutex::default() });
    world.processes = others.clone();
    others
}

fn empty_world(own: TenantCompaction) -> Compactors {
    let mut world = Compactors::new(own);
    // Unfinished folders must be young, or retention would delete them.
    world.clock.set(SystemClock.now_unix_nano());
    world.settings.compacted_block_retention = 10 * MINUTE;
    world
}

/// Returns a world with the traces 1 to 69. It has indexed blocks, a patch, an unindexed block, and the
/// folder of a crashed ingester.
async fn shop(own: TenantCompaction) -> Compactors {
    let world = empty_world(TenantCompaction { compaction_disabled: true, ..own });
    world.write(&[leaky(1..=30, 1), leaky(1..=28, 2)]).await;
    world.start().run_indexing().await;
    world.write(&[leaky(31..=60, 1), leaky(29..=60, 2)]).await;
    world.start().run_indexing().await;
    world.write(&[leaky(61..=69, 1), leaky(61..=69, 2)]).await;
    world.put_unfinished(decoded(&[leaky([70], 1)])).await;
    world
}

fn mask() -> Action {
    Action::Mask { attributes: Vec::new(), pattern: Some(SECRET.to_owned()), detectors: Vec::new() }
}

pub async fn request(world: &Compactors, action: Action, traces: &[u128]) -> BlockId {
    let (requested_unix_nano, count) = (world.now(), traces.len() as u64);
    let deletion = Deletion {
        id: BlockId::random(),
        action,
        query: Some(format!("{{ span.token = `{SECRET}` }}")),
        traces: traces.to_vec(),
        times: std::iter::once(0..u64::MAX).collect(),
        receipt: Receipt { requested_unix_nano, traces: count, ..Receipt::default() },
    };
    deletions::create(&*world.store, &tenant(), &deletion).await.unwrap();
    deletion.id
}

async fn receipt(world: &Compactors, id: BlockId) -> Receipt {
    deletions::read(&*world.store, &tenant(), id).await.unwrap().unwrap().receipt
}

/// Lets at most four hours pass.
pub async fn pass_until_erased(world: &Compactors, process: &Process, id: BlockId) -> Receipt {
    for _ in 0..15 {
        process.pass(16 * MINUTE).await;
        let receipt = receipt(world, id).await;
        if receipt.state == State::Erased {
            return receipt;
        }
    }
    panic!("{:?}\n{:?}", receipt(world, id).await, world.manifest().await)
}

/// Returns an object, its Parquet pages, and the content of all zstd frames in it.
pub fn unpacked(bytes: Bytes) -> Vec<Bytes> {
    let frames = (0..bytes.len()).filter(|&at| bytes[at..].starts_with(b"\x28\xb5\x2f\xfd"));
    let unpack = |at: usize| {
        let (mut content, frame) = (Vec::new(), zstd::Decoder::new(&bytes[at..]).ok()?);
        std::io::copy(&mut frame.single_frame(), &mut content).ok().map(|_| content.into())
    };
    let mut all: Vec<Bytes> = frames.filter_map(unpack).collect();
    if let Ok(file) = SerializedFileReader::new(bytes.clone()) {
        for group in (0..file.num_row_groups()).map(|at| file.get_row_group(at).unwrap()) {
            let pages =
                (0..group.num_columns()).flat_map(|at| group.get_column_page_reader(at).unwrap());
            all.extend(pages.map(|page| page.unwrap().buffer().clone()));
        }
    }
    all.push(bytes);
    all
}

async fn objects_with_secret(world: &Compactors) -> Vec<String> {
    let has = |part: &Bytes| part.windows(SECRET.len()).any(|it| it == SECRET.as_bytes());
    let objects = world.objects("").await.into_iter();
    objects.filter(|(_, bytes)| unpacked(bytes.clone()).iter().any(has)).map(|it| it.0).collect()
}

/// Returns the traces 1 to 70 as they must be after `action`.
fn after(action: &Action) -> Traces {
    let stays = |trace: &u128| *action != Action::Delete || !LISTED.contains(trace);
    (1..=70).filter(stays).map(|trace| (trace, 2)).collect()
}

async fn assert_erased(world: &Compactors, expected: &Traces, when: &str) {
    assert_eq!(objects_with_secret(world).await, [""; 0], "{when}");
    assert_eq!(world.search("{ }").await, *expected, "{when}");
    let spans = f64::from(expected.values().sum::<u32>());
    assert_eq!(world.counts().await.values().sum::<f64>(), spans, "{when}");
}

async fn kill_at_each_write(action: Action, is_cluster: bool) {
    let first = shop(TenantCompaction::default()).await;
    let found = objects_with_secret(&first).await;
    assert_eq!(found.iter().filter(|path| path.ends_with(DATA_NAME)).count(), 5, "{found:?}");
    assert!(found.iter().any(|path| path.contains("/periods/")), "{found:?}");
    let (id, expected) = (request(&first, action.clone(), &LISTED).await, after(&action));
    for writes in crash_points(12).map(i64::from) {
        let (mut world, when) = (first.fork(is_cluster), format!("killed after {writes} writes"));
        add_others(&mut world, vec![leaky([70], 1), leaky([70], 2)]);
        let (process, store) = world.start_dying(writes);
        while !store.has_failed() && receipt(&world, id).await.state != State::Erased {
            process.pass(16 * MINUTE).await;
            assert!(world.now() - first.now() < nanos(4 * HOUR), "{:?}", receipt(&world, id).await);
        }
        assert_eq!(
            world.search("{ span.token != nil && span.token != `[redacted]` }").await,
            Traces::new(),
            "{when}"
        );
        let receipt = pass_until_erased(&world, &world.start(), id).await;
        assert_erased(&world, &expected, &when).await;
        assert_eq!((receipt.spans, world.objects("/deletion-").await.len()), (8, 0), "{when}");
        if !store.has_failed() {
            println!("{writes} writes: {receipt:?}");
            assert!(
                writes > 20 && receipt.replaced_blocks.len() >= 4 && !receipt.new_blocks.is_empty()
            );
            return;
        }
    }
}

#[test]
fn a_kill_at_each_write_of_a_deletion_in_one_process() {
    wait(kill_at_each_write(Action::Delete, false));
}

#[test]
fn a_kill_at_each_write_of_a_deletion_in_a_cluster() {
    wait(kill_at_each_write(Action::Delete, true));
}

#[test]
fn a_kill_at_each_write_of_a_masking_in_one_process() {
    wait(kill_at_each_write(mask(), false));
}

#[test]
fn a_kill_at_each_write_of_a_masking_in_a_cluster() {
    wait(kill_at_each_write(mask(), true));
}

#[test]
fn live_spans_and_late_ones_are_erased_too() {
    wait(async {
        let mut world = empty_world(TenantCompaction::default());
        let others = add_others(&mut world, vec![leaky(9..=10, 1)]);
        let (id, process) = (request(&world, mask(), &LISTED).await, world.start());
        process.cycle().await;
        assert_eq!(receipt(&world, id).await.state, State::Rewritten, "no timer is waited for");
        assert_eq!(world.search("{ name = `GET [redacted]` }").await, Traces::from([(10, 1)]));
        others.live.lock().push(leaky([10], 2));
        process.pass(11 * MINUTE).await;
        process.pass(MINUTE).await;
        assert_eq!(
            receipt(&world, id).await.state,
            State::Rewritten,
            "a new block waits for its deletion"
        );
        assert_eq!(process.metric("skein_deletions_age_seconds"), 12. * 60.);
        pass_until_erased(&world, &process, id).await;
        assert_erased(&world, &Traces::from([(9, 1), (10, 2)]), "with a late span").await;
        process.cycle().await;
        assert_eq!(process.metric("skein_deletions_open"), 0.);
        let manifest = world.manifest().await;
        assert!(
            manifest.purges.is_empty() && manifest.segments.iter().all(|it| it.clean_of.is_empty())
        );
    });
}

#[test]
fn a_silent_process_and_a_corrupt_block_are_named_until_they_are_back() {
    wait(async {
        let mut world = shop(TenantCompaction::default()).await;
        let others = add_others(&mut world, vec![leaky([70], 1), leaky([70], 2)]);
        let (id, process) = (request(&world, Action::Delete, &LISTED).await, world.start());
        let assert_named = async |name: &str| {
            for _ in 0..6 {
                process.pass(16 * MINUTE).await;
            }
            let Receipt { state, obstacles, .. } = receipt(&world, id).await;
            let is_named = obstacles.iter().any(|it| it.contains(name));
            assert!(state == State::Incomplete && is_named, "{name}: {state:?} {obstacles:?}");
        };
        let metas = world.objects(META_NAME).await;
        let mut blocks = objects_with_secret(&world).await;
        blocks.retain(|path| {
            path.ends_with(DATA_NAME) && metas.contains_key(&path.replace(DATA_NAME, META_NAME))
        });
        let whole = world.objects(DATA_NAME).await;
        for path in &blocks {
            world.store.put(&Path::from(&**path), "x".into()).await.unwrap();
        }
        for path in &blocks {
            assert_named(path.split('/').nth(1).unwrap()).await;
        }
        *others.silent.lock() =
            [vec!["ingester-1 is silent".into()], vec!["querier-2 is silent".into()]];
        for path in blocks {
            world.store.put(&Path::from(&*path), whole[&path].clone().into()).await.unwrap();
        }
        assert_named("ingester-1").await;
        others.silent.lock()[0].clear();
        assert_named("querier-2").await;
        others.silent.lock()[1].clear();
        assert_eq!(pass_until_erased(&world, &process, id).await.obstacles, [""; 0]);
        assert_erased(&world, &after(&Action::Delete), "after the obstacles").await;
    });
}

#[test]
fn two_requests_erase_downsampled_and_kept_traces_without_a_catalog() {
    for loses_catalog in [false, true] {
        wait(async {
            let keep = vec![KeepRule::new("errors", "{ status = error }", 30 * DAY, 1.).unwrap()];
            let own = TenantCompaction { block_retention: 10 * HOUR, keep, ..Default::default() };
            let world = shop(own).await;
            let until = world.now() + nanos(365 * DAY);
            kept::add(&*world.store, &tenant(), 65, until, world.now()).await.unwrap();
            let process = world.start();
            process.pass(11 * HOUR).await;
            let downsampled: Traces = [10, 20, 30, 40, 50, 60, 65].map(|trace| (trace, 2)).into();
            assert_eq!(world.search("{ }").await, downsampled);

            let deletion = request(&world, Action::Delete, &[10, 65]).await;
            let masking = request(&world, mask(), &[30, 70]).await;
            if loses_catalog {
                for path in world.objects("@catalog/").await.into_keys() {
                    world.store.delete(&Path::parse(path).unwrap()).await.unwrap();
                }
            }
            process.cycle().await;
            assert_eq!(world.objects("/deletion-").await.len(), 2);
            for id in [deletion, masking] {
                pass_until_erased(&world, &process, id).await;
            }
            assert_eq!(objects_with_secret(&world).await, [""; 0]);
            assert_eq!(
                world.search("{ }").await,
                [20, 30, 40, 50, 60].map(|trace| (trace, 2)).into()
            );
            assert_eq!(kept::read(&*world.store, &tenant()).await.unwrap().traces, []);
        });
    }
}
