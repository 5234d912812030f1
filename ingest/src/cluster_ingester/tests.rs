//! Ingesters of a cluster on one store: what happens to acknowledged spans when one of them dies,
//! is wrongly thought dead, or leaves.

#![allow(clippy::unwrap_used)]

mod losses;

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
};

use bytes::Bytes;
use object_store::memory::InMemory;
use prost::Message;
use skein_base::clock::SystemClock;
use skein_catalog::{BlockMeta, Catalog, CatalogMetrics, meta::write_meta};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    trace::v1::{ResourceSpans, ScopeSpans, Span},
};
use skein_spans::BlockId;
use skein_store::StorageSettings;
use skein_testkit::faults::{FaultyStore, LastChange, Request, failure};
use tokio::task::JoinHandle;

use super::*;
use crate::{ingester::IngesterSettings, ingester_metrics::IngesterMetrics, metrics::Metrics};

/// The longest time that any step may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

type Instances = parking_lot::Mutex<BTreeSet<String>>;

/// Treats the instances in the first set as dead, and this ingester as the one that should take
/// over every log. The instances in the second set answer if they are asked. The number counts
/// these questions.
#[derive(Debug, Default)]
struct Suspicion(Instances, Instances, AtomicUsize);

impl Neighbours for Suspicion {
    fn contact(&self, holder: &WalHolder, _: &[&str]) -> Contact {
        if !self.0.lock().contains(&holder.instance) {
            return Contact::Reached;
        }
        self.2.fetch_add(1, SeqCst);
        if self.1.lock().contains(&holder.instance) { Contact::Missed } else { Contact::Lost }
    }

    fn has_news(&self) -> bool {
        true
    }
}

/// A process with an ingester.
struct Node {
    ingester: Arc<ClusterIngester>,
    catalog: Arc<Catalog>,
    suspicion: Arc<Suspicion>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
    registry: prometheus::Registry,
}

impl Node {
    async fn start(name: &str, store: &Arc<dyn ObjectStore>) -> Self {
        let node = Self::joining(name, store, Duration::ZERO).await;
        tokio::time::timeout(PATIENCE, node.ingester.ready()).await.unwrap();
        node
    }

    /// Starts an ingester that takes no spans before `join_wait`.
    async fn joining(name: &str, store: &Arc<dyn ObjectStore>, join_wait: Duration) -> Self {
        // Takeovers begin at once. The simulation has the rules that delay them.
        Self::new(name, store, join_wait, false).await
    }

    async fn new(
        name: &str,
        store: &Arc<dyn ObjectStore>,
        join_wait: Duration,
        has_peers: bool,
    ) -> Self {
        let registry = prometheus::Registry::new();
        let catalog = Arc::new(Catalog::new(CatalogMetrics::new(&registry).unwrap()));
        let poller =
            Arc::new(Poller::new(store.clone(), catalog.clone(), &StorageSettings::default()));
        poller.poll_once().await.unwrap();
        let (metrics, of_ingester) =
            (Arc::new(Metrics::new(&registry).unwrap()), IngesterMetrics::new(&registry).unwrap());
        let make: MakeIngester = {
            let (store, catalog) = (store.clone(), catalog.clone());
            Box::new(move |log| {
                Arc::new(Ingester::new(
                    log,
                    store.clone(),
                    catalog.clone(),
                    Arc::new(SystemClock),
                    IngesterSettings::default(),
                    of_ingester.clone(),
                    metrics.clone(),
                ))
            })
        };
        let settings = HolderSettings {
            own: WalHolder { instance: name.into(), address: format!("http://{name}") },
            join_wait,
            timer_speedup: 1,
            has_peers,
            ended_stay: Duration::from_secs(3600),
            recent_block_age: Duration::from_secs(3600),
            log: ObjectLogSettings { linger: Some(Duration::from_millis(1)) },
        };
        let suspicion = Arc::new(Suspicion::default());
        let ingester = Arc::new(ClusterIngester::new(
            store.clone(),
            poller,
            Arc::new(SystemClock),
            suspicion.clone(),
            settings,
            make,
        ));
        let (stop, stopped) = watch::channel(false);
        let task = tokio::spawn(ingester.clone().run(stopped));
        Self { ingester, catalog, suspicion, stop, task, registry }
    }

    async fn push(&self, number: u64) -> Result<PushSummary> {
        self.ingester.push(&tenant(), Payload::Otlp(request(number)), SpanMetrics::Generate).await
    }

    /// Returns how many spans a query finds: live ones of this process and of `others`, and those
    /// in blocks. If the spans of a head block are in several places, such as live and in a block,
    /// they count once, as in the engine.
    async fn spans(&self, others: &[&Self]) -> u64 {
        self.ingester.poller.poll_once().await.unwrap();
        self.spans_without_poll(others)
    }

    /// Works like [`spans`](Self::spans), but does not update the list of blocks first.
    fn spans_without_poll(&self, others: &[&Self]) -> u64 {
        let live: Vec<LiveHeadBlock> = others
            .iter()
            .copied()
            .chain([self])
            .flat_map(|node| node.ingester.live(&tenant()))
            .collect();
        let blocks = self.catalog.snapshot(&tenant());
        let forms = live.iter().map(|own| (own.block, &*own.replaces));
        let outdated = skein_source::live::outdated(forms, &blocks);
        let of_live = live.iter().filter(|own| !outdated.contains(&own.block));
        let in_blocks = blocks.blocklist.live().iter().map(|block| block.total_spans);
        of_live.map(|own| own.set.len() as u64).chain(in_blocks).sum()
    }

    /// Ends the process at once. What it had in memory is gone.
    fn kill(self) {
        self.task.abort();
    }

    async fn leave(self) {
        self.stop.send_replace(true);
        self.task.await.unwrap();
        self.ingester.leave().await.unwrap();
    }
}

fn tenant() -> TenantId {
    TenantId::parse("t").unwrap()
}

/// Returns a request with one span, whose ids are made of `number`.
fn request(number: u64) -> Bytes {
    let span = Span {
        trace_id: u128::from(number + 1).to_be_bytes().to_vec(),
        span_id: (number + 1).to_be_bytes().to_vec(),
        start_time_unix_nano: 1_700_000_000_000_000_000 + number,
        end_time_unix_nano: 1_700_000_000_000_000_100 + number,
        ..Default::default()
    };
    let scope_spans = vec![ScopeSpans { spans: vec![span], ..Default::default() }];
    ExportTraceServiceRequest {
        resource_spans: vec![ResourceSpans { scope_spans, ..Default::default() }],
    }
    .encode_to_vec()
    .into()
}

async fn until<F: Future<Output = bool>>(what: &str, condition: impl Fn() -> F) {
    let since = Stopwatch::start();
    while !condition().await {
        assert!(since.elapsed() < PATIENCE, "waited in vain for {what}");
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_ingester_has_the_spans_of_a_dead_one() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let (dying, other) = (Node::start("dying", &store).await, Node::start("other", &store).await);
    for number in 0..50 {
        dying.push(number).await.unwrap();
    }
    other.push(50).await.unwrap();
    assert_eq!(other.spans(&[&dying]).await, 51);
    let log = dying.ingester.logs(None).remove(0);
    dying.kill();
    other.suspicion.0.lock().insert("dying".into());
    until("the spans of the dead ingester", || async { other.spans(&[]).await == 51 }).await;
    let ended = || async {
        let record = owner::read(&*store, &log).await.unwrap().unwrap();
        record.owner.epoch == 1 && record.owner.ended.is_some()
    };
    until("the end of its log", ended).await;
    assert_eq!(other.spans(&[]).await, 51);
    let removed = || async { segments(&*store, &log).await.unwrap().is_empty() };
    until("the removal of all segments", removed).await;
}

#[tokio::test]
async fn the_copy_of_a_corrupt_segment_stays_for_a_week_or_until_a_deletion() {
    use crate::log::{QUARANTINE, folder};
    let store = InMemory::new();
    let now = SystemClock.now_unix_nano();
    let (week, hour) = (nanos(QUARANTINE), nanos(Duration::from_secs(3600)));
    for (swept_at, stays) in
        [(now + week - hour, true), (now + week + hour, false), (u64::MAX, false)]
    {
        folder::put(&store, "log", 1, crate::wal::Records::default()).await.unwrap();
        let kept = folder::quarantine(&store, "log", 1).await.unwrap();
        sweep(&store, swept_at).await.unwrap();
        let found = object_store::ObjectStoreExt::head(&store, &kept.into()).await;
        assert_eq!(found.is_ok(), stays, "{swept_at}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ingester_that_is_wrongly_thought_dead_loses_and_doubles_nothing() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let (slow, other) = (Node::start("slow", &store).await, Node::start("other", &store).await);
    let log = slow.ingester.logs(None).remove(0);
    let mut stored = 0;
    for number in 0..20 {
        slow.push(number).await.unwrap();
        stored += 1;
    }
    other.suspicion.0.lock().insert("slow".into());
    // Pushes go on while the other ingester takes over the log. The span of a refused push is sent
    // again, so it may be stored twice. Queries would count it once, but this test allows for one
    // more span per refusal.
    let mut refused = 0;
    while !slow.ingester.logs(None).iter().any(|own| *own != log) {
        match slow.push(stored).await {
            Ok(_) => stored += 1,
            Err(_) => refused += 1,
        }
    }
    other.suspicion.0.lock().clear();
    until("the slow ingester's new log", || async { slow.push(stored).await.is_ok() }).await;
    stored += 1;
    let all = stored..=stored + refused;
    until("the taken spans", || async { all.contains(&other.spans(&[&slow]).await) }).await;
    other.leave().await;
    assert!(all.contains(&slow.spans(&[]).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_leaves_hands_over_everything() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let (leaving, other) = (Node::start("a", &store).await, Node::start("b", &store).await);
    for number in 0..10 {
        leaving.push(number).await.unwrap();
    }
    let log = leaving.ingester.logs(None).remove(0);
    leaving.leave().await;
    assert_eq!(other.spans(&[]).await, 10);
    let record = owner::read(&*store, &log).await.unwrap().unwrap();
    assert_eq!(record.owner.ended.map(|blocks| blocks.len()), Some(1));
    assert!(segments(&*store, &log).await.unwrap().is_empty(), "no segment is left");
}

/// A push may find that the ingester stores spans, then wait for room, and go on after the ingester
/// has begun to leave. Such a push is either refused, or its spans are in a block.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_push_is_acknowledged_into_a_log_that_ends() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let (leaving, other) = (Node::start("a", &store).await, Node::start("b", &store).await);
    let late = IngesterHandle(leaving.ingester.own.read().clone().unwrap().ingester);
    let (started, is_started) = tokio::sync::oneshot::channel();
    let pushing = tokio::spawn(async move {
        late.push(&tenant(), Payload::Otlp(request(0)), SpanMetrics::Generate).await.unwrap();
        started.send(()).unwrap();
        let mut stored = 1;
        while late
            .push(&tenant(), Payload::Otlp(request(stored)), SpanMetrics::Generate)
            .await
            .is_ok()
        {
            stored += 1;
        }
        stored
    });
    is_started.await.unwrap();
    leaving.leave().await;
    let stored = tokio::time::timeout(PATIENCE, pushing).await.unwrap().unwrap();
    assert_eq!(other.spans(&[]).await, stored);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_ingester_takes_its_own_old_log() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let first = Node::start("a", &store).await;
    for number in 0..10 {
        first.push(number).await.unwrap();
    }
    first.kill();
    let second = Node::start("a", &store).await;
    until("the spans of the run before", || async { second.spans(&[]).await == 10 }).await;
}

/// Returns a store that all processes share, and two views of it. A test can hold up the requests
/// that go through a view.
fn shared_store() -> (Arc<dyn ObjectStore>, [Arc<FaultyStore>; 2]) {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let views = [store.clone(), store.clone()].map(FaultyStore::new).map(Arc::new);
    (store, views)
}

/// W1: a put that arrives after the log was taken and read is not acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_write_to_a_taken_log_is_refused() {
    let (store, [view, _]) = shared_store();
    let writer = Node::start("writer", &(view.clone() as Arc<dyn ObjectStore>)).await;
    writer.push(0).await.unwrap();
    view.hold(|request, path| request == Request::Put && path.starts_with("@cluster/log/"));
    let late = IngesterHandle(writer.ingester.own.read().clone().unwrap().ingester);
    let late = tokio::spawn(async move {
        late.push(&tenant(), Payload::Otlp(request(1)), SpanMetrics::Generate).await
    });
    view.holds_one().await;
    let other = Node::start("other", &store).await;
    other.suspicion.0.lock().insert("writer".into());
    until("the taken spans", || async { other.spans(&[]).await == 1 }).await;
    view.release();
    assert_eq!(late.await.unwrap().unwrap_err().kind(), skein_base::error::ErrorKind::Unavailable);
}

/// W2: an ingester takes no spans before all processes can have its log in their lists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_log_is_listed_before_it_takes_spans() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let new = Node::joining("new", &store, Duration::from_secs(3600)).await;
    until("its log", || async { owner::list(&*store).await.unwrap().len() == 1 }).await;
    assert!(new.push(0).await.is_err());
    assert!(!new.ingester.is_ready());
}

/// W4: while a block is not known to be in the store, its spans stay in the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spans_stay_in_the_log_until_their_block_is_written() {
    let (store, [view, _]) = shared_store();
    let writer = Node::start("writer", &(view.clone() as Arc<dyn ObjectStore>)).await;
    for number in 0..10 {
        writer.push(number).await.unwrap();
    }
    view.hold(|request, path| {
        request == Request::Put && path.starts_with("t/") && path.ends_with("meta.json")
    });
    let flushing = writer.ingester.clone();
    let flushing = tokio::spawn(async move { flushing.flush(None).await });
    view.holds_one().await;
    flushing.abort();
    writer.kill();
    let other = Node::start("other", &store).await;
    other.suspicion.0.lock().insert("writer".into());
    until("the spans of the dead writer", || async { other.spans(&[]).await == 10 }).await;
    // The block of the dead writer arrives late. The block of the ingester that took over the log
    // replaces it.
    view.release();
    let blocks = || async {
        other.ingester.poller.poll_once().await.unwrap();
        other.catalog.snapshot(&tenant()).blocklist.known().count() == 2
    };
    until("the late block", blocks).await;
    assert_eq!(other.spans(&[]).await, 10);
}

/// W5: a writer that gets no spans learns that its log was taken, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_writer_begins_a_new_log_when_its_own_was_taken() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let (idle, other) = (Node::start("idle", &store).await, Node::start("other", &store).await);
    idle.push(0).await.unwrap();
    let log = idle.ingester.logs(None).remove(0);
    other.suspicion.0.lock().insert("idle".into());
    until("a new log", || async { idle.ingester.logs(None).iter().any(|own| *own != log) }).await;
    assert!(!idle.ingester.logs(None).contains(&log));
}

/// T1: while the taker reads the log, the old writer finishes a block and removes the segments with
/// its spans. The taker lists the blocks afterwards, so it finds the spans in the block.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_block_that_is_finished_during_a_takeover_is_found() {
    let (_, [of_writer, of_taker]) = shared_store();
    let writer = Node::start("writer", &(of_writer.clone() as Arc<dyn ObjectStore>)).await;
    let taker = Node::start("taker", &(of_taker.clone() as Arc<dyn ObjectStore>)).await;
    for number in 0..10 {
        writer.push(number).await.unwrap();
    }
    // Hold up the writer when it writes the meta of its block. By then it has checked that it still
    // holds the log.
    of_writer.hold(|request, path| {
        request == Request::Put && path.starts_with("t/") && path.ends_with("meta.json")
    });
    let flushing = writer.ingester.clone();
    let flushing = tokio::spawn(async move { flushing.flush(None).await });
    of_writer.holds_one().await;
    of_taker.hold(|request, path| request == Request::Get && path.starts_with("@cluster/log/"));
    taker.suspicion.0.lock().insert("writer".into());
    of_taker.holds_one().await;
    of_writer.release();
    flushing.await.unwrap().unwrap();
    of_taker.release();
    let ended = || async {
        let records = owner::list(&*of_taker).await.unwrap();
        records.iter().any(|record| record.owner.epoch == 1 && record.owner.ended.is_some())
    };
    until("the end of the log", ended).await;
    assert_eq!(taker.spans_without_poll(&[]), 10);
}

/// T2: a refused request reaches the log after the block of its head block was written. The taker
/// must not make a block of this request alone: it would replace the block with the other spans of
/// the head block.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_part_of_a_log_replaces_no_block() {
    let (store, [view, _]) = shared_store();
    let writer = Node::start("writer", &(view.clone() as Arc<dyn ObjectStore>)).await;
    for number in 0..10 {
        writer.push(number).await.unwrap();
    }
    view.delay(|path| path.as_ref().starts_with("@cluster/log/"));
    let refused = writer.push(10).await;
    assert!(refused.is_err(), "the store is too slow");
    writer.ingester.flush(None).await.unwrap();
    let log = writer.ingester.logs(None).remove(0);
    view.arrive().await;
    until("the late part", || async { segments(&*store, &log).await.unwrap().len() == 1 }).await;
    writer.kill();
    let other = Node::start("other", &store).await;
    other.suspicion.0.lock().insert("writer".into());
    let ended =
        || async { owner::read(&*store, &log).await.unwrap().unwrap().owner.ended.is_some() };
    until("the end of the log", ended).await;
    assert_eq!(other.spans(&[]).await, 10);
}

/// The last holder of the log has died after it had recorded the end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_of_an_ended_log_are_removed_with_its_record() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    for (log, end_unix_nano) in [("old", 1), ("young", SystemClock.now_unix_nano())] {
        let holder = WalHolder { instance: "dead".into(), address: String::new() };
        owner::create(&*store, log, holder, 1).await.unwrap();
        let record = owner::read(&*store, log).await.unwrap().unwrap();
        record.end(&*store, Vec::new(), end_unix_nano).await.unwrap().unwrap();
        let path = object_store::path::Path::from(format!("@cluster/log/{log}/{:020}", 1));
        object_store::ObjectStoreExt::put(&*store, &path, "x".into()).await.unwrap();
    }
    let _other = Node::start("other", &store).await;
    until("the removal", || async { owner::read(&*store, "old").await.unwrap().is_none() }).await;
    assert!(segments(&*store, "old").await.unwrap().is_empty());
    assert!(owner::read(&*store, "young").await.unwrap().is_some());
}

#[tokio::test]
async fn objects_of_ended_logs_are_removed_after_a_day() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let own = WalHolder { instance: "a".into(), address: String::new() };
    owner::create(&*store, "known", own, 1).await.unwrap();
    let name = format!("{:020}", 1);
    let foreign =
        ["ended/1".to_owned(), "ended/notes.txt".to_owned(), format!("ended/copy/{name}")];
    for key in [format!("known/{name}"), format!("ended/{name}")].iter().chain(&foreign) {
        let path = object_store::path::Path::from(format!("@cluster/log/{key}"));
        object_store::ObjectStoreExt::put(&*store, &path, "x".into()).await.unwrap();
    }
    let now = SystemClock.now_unix_nano();
    assert_eq!(sweep(&*store, now).await.unwrap(), 0, "a put may still be under way");
    assert_eq!(sweep(&*store, now + 2 * 86_400_000_000_000).await.unwrap(), 1);
    assert_eq!(segments(&*store, "known").await.unwrap().len(), 1);
    let left = futures::StreamExt::count(store.list(Some(&"@cluster/log/ended".into()))).await;
    assert_eq!(left, foreign.len());
    assert!(segments(&*store, "ended").await.unwrap().is_empty());
}

/// A process that has lost contact to the others must not take all logs of the cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ingester_that_answers_keeps_its_log() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let (living, lonely) =
        (Node::start("living", &store).await, Node::start("lonely", &store).await);
    living.push(0).await.unwrap();
    let log = living.ingester.logs(None).remove(0);
    lonely.suspicion.1.lock().insert("living".into());
    lonely.suspicion.0.lock().insert("living".into());
    until("the question", || async { lonely.suspicion.2.load(SeqCst) > 2 }).await;
    assert_eq!(owner::read(&*store, &log).await.unwrap().unwrap().owner.epoch, 0);
    lonely.suspicion.1.lock().clear();
    until("the taken log", || async { !living.ingester.logs(None).contains(&log) }).await;
}

/// Q3: the taker may leave at once. Then only the record names the blocks of the dead writer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ended_log_names_all_its_recent_blocks_whoever_wrote_them() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let holder = WalHolder { instance: "a".into(), address: "http://a".into() };
    owner::create(&*store, "dead", holder, 1).await.unwrap();
    let now = SystemClock.now_unix_nano();
    let blocks = std::iter::repeat_n(("dead", now), 1100).chain([("dead", 1), ("other", now)]);
    for (head_block, (log, created_unix_nano)) in (1..).zip(blocks) {
        let mut meta = BlockMeta::new(BlockId::random(), tenant());
        meta.wal = crate::log::covered(log, head_block, None);
        meta.created_unix_nano = created_unix_nano;
        write_meta(&*store, &meta).await.unwrap();
    }
    let _taker = Node::start("a", &store).await;
    let ended = || async { owner::read(&*store, "dead").await.unwrap().unwrap().owner.ended };
    until("the end of the log", || async { ended().await.is_some() }).await;
    assert_eq!(ended().await.unwrap().len(), 1100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_that_cannot_be_written_hold_up_no_start_and_no_takeover() {
    let (store, [view, _]) = shared_store();
    for (number, name) in (0..).zip(["a", "b"]) {
        let dying = Node::start(name, &store).await;
        dying.push(number).await.unwrap();
        dying.kill();
    }
    view.hold(|request, path| request == Request::Put && path.starts_with("t/"));
    let taker = Node::start("a", &(view.clone() as Arc<dyn ObjectStore>)).await;
    assert_eq!(taker.spans_without_poll(&[]), 1);
    taker.suspicion.0.lock().insert("b".into());
    until("the spans of both logs", || async { taker.spans_without_poll(&[]) == 2 }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_count_as_cleared_only_when_those_of_dead_ingesters_are_gone_too() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let (dying, other) = (Node::start("dying", &store).await, Node::start("other", &store).await);
    dying.push(0).await.unwrap();
    other.push(1).await.unwrap();
    let [dead, own] = [&dying, &other].map(|node| node.ingester.logs(None).remove(0));
    let is_empty = async |log: &str| segments(&*store, log).await.unwrap().is_empty();
    crate::log::folder::put(&*store, "without-record", 1, Default::default()).await.unwrap();
    other.ingester.flush_and_clear_logs().await.unwrap();
    assert!(is_empty(&own).await && is_empty("without-record").await);
    assert!(!is_empty(&dead).await, "a running ingester clears its own log");

    // As long as it answers, it is thought dead but keeps its log.
    other.suspicion.1.lock().insert("dying".into());
    other.suspicion.0.lock().insert("dying".into());
    let error = other.ingester.flush_and_clear_logs().await.unwrap_err();
    assert!(error.to_string().contains(&dead), "{error}");
    dying.kill();
    other.suspicion.1.lock().clear();
    until("cleared logs", || async { other.ingester.flush_and_clear_logs().await.is_ok() }).await;
    assert!(is_empty(&dead).await);
    assert_eq!(other.spans(&[]).await, 2);
}

/// Otherwise its spans would outlive their retention, and come back at the next takeover.
#[tokio::test(start_paused = true)]
async fn an_idle_ingester_repeats_the_failed_removal_of_a_segment() {
    let failing = Arc::new(FaultyStore::failing(Arc::new(InMemory::new()), 100, LastChange::Lost));
    let store: Arc<dyn ObjectStore> = failing.clone();
    let node = Node::start("a", &store).await;
    let wait = || tokio::time::sleep(PATIENCE);
    node.push(0).await.unwrap();
    // The three objects of the block, its marker and its meta.
    failing.fail_after(5);
    node.ingester.flush(None).await.unwrap();
    wait().await;
    failing.fail_after(100);
    let log = node.ingester.logs(None).remove(0);
    assert_eq!(segments(&*store, &log).await.unwrap().len(), 1);
    tokio::time::advance(Duration::from_secs(3600)).await;
    wait().await;
    assert!(segments(&*store, &log).await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn no_removal_overtakes_the_slow_write_of_a_cancelled_push() {
    for is_erasure in [false, true] {
        let (store, [view, _]) = shared_store();
        let node = Node::start("a", &(view.clone() as Arc<dyn ObjectStore>)).await;
        let (log, second) = (node.ingester.logs(None).remove(0), Duration::from_secs(1));
        view.hold(|request, path| request == Request::Put && path.ends_with("0000000001"));
        let cancelled = crate::log::record(1, &Payload::Otlp(request(0)));
        let writer = node.ingester.writer().unwrap();
        tokio::time::timeout(second, writer.log.append(&tenant(), cancelled)).await.unwrap_err();
        let removing = async {
            if is_erasure {
                node.ingester.flush_and_clear_logs().await.unwrap();
            } else {
                node.push(1).await.unwrap();
                node.ingester.flush(None).await.unwrap();
            }
            view.waiting()
        };
        let releasing = async {
            tokio::time::sleep(3 * second).await;
            view.release();
        };
        let (unfinished_writes, ()) = tokio::join!(removing, releasing);
        assert!(!is_erasure || unfinished_writes == 0, "the erasure has missed a segment");
        tokio::time::sleep(second).await;
        assert!(segments(&*store, &log).await.unwrap().is_empty(), "{is_erasure}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_ingester_removes_the_segments_of_failed_writes() {
    let (store, [view, _]) = shared_store();
    let node = Node::start("a", &(view.clone() as Arc<dyn ObjectStore>)).await;
    let log = node.ingester.logs(None).remove(0);
    let wait = || tokio::time::sleep(PATIENCE);
    wait().await;
    // The segment is written, but the ownership check after it fails.
    view.refuse(|_, path| path.starts_with("@cluster/logs/").then(failure));
    node.push(0).await.unwrap_err();
    view.refuse(|_, _| None);
    wait().await;
    assert_eq!(segments(&*store, &log).await.unwrap().len(), 2, "the push and an empty write");
    tokio::time::advance(Duration::from_secs(3600)).await;
    wait().await;
    assert!(segments(&*store, &log).await.unwrap().is_empty());
    node.push(0).await.unwrap();
    tokio::time::advance(Duration::from_secs(3600)).await;
    wait().await;
    assert_eq!(node.spans(&[]).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_scope_that_keeps_growing_is_dropped_for_a_while() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let node = Node::new("node", &store, Duration::ZERO, true).await;
    node.ingester.ready().await;
    let log = node.ingester.logs(None).remove(0);
    let tenants_in_scope = async || {
        owner::read(&*store, &log).await.unwrap().unwrap().owner.scope.map(|scope| scope.len())
    };
    let push = async |number: u64| {
        let tenant = TenantId::parse(&format!("t{number}")).unwrap();
        let payload = Payload::Otlp(request(number));
        node.ingester.push(&tenant, payload, SpanMetrics::Generate).await.unwrap();
    };
    for number in 1..=20 {
        push(number).await;
        assert_eq!(tenants_in_scope().await, (number <= 3).then_some(number as usize));
    }
    tokio::time::sleep(Duration::from_secs(90)).await;
    assert_eq!(tenants_in_scope().await, Some(20));
    push(21).await;
    assert_eq!(tenants_in_scope().await, Some(21));
}
