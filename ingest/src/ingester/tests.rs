#![allow(clippy::unwrap_used)]

use std::path::Path;

use bytes::Bytes;
use futures::FutureExt;
use object_store::memory::InMemory;
use prost::Message;
use skein_base::clock::SystemClock;
use skein_catalog::{CatalogMetrics, poll::Poller};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::KeyValue,
    trace::v1::{ResourceSpans, ScopeSpans, Span},
};
use skein_spans::value::key_value;
use skein_store::StorageSettings;
use skein_testkit::faults::{FaultyStore, Request};

use super::*;
use crate::{
    log::{disk::DiskLog, unflushed::record_in_store},
    wal::{Wal, WalSettings},
};

/// The longest time that any step may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// The approximate size of a request with one span.
const REQUEST_BYTES: usize = 200;

/// Returns a store over `objects` that does not answer writes to paths that contain `stuck`.
fn stuck_store(objects: InMemory, stuck: &'static str) -> Arc<FaultyStore> {
    let store = FaultyStore::new(Arc::new(objects));
    store.hold(move |request, path| request == Request::Put && path.contains(stuck));
    Arc::new(store)
}

/// An ingester with a log, a store and metrics.
struct Process {
    ingester: Arc<Ingester>,
    registry: prometheus::Registry,
}

impl Process {
    async fn start(log: &Path, store: Arc<dyn ObjectStore>, settings: IngesterSettings) -> Self {
        let registry = prometheus::Registry::new();
        let metrics = Arc::new(Metrics::new(&registry).unwrap());
        let (wal, segments) = Wal::open(WalSettings::new(log), metrics.wal.clone()).unwrap();
        let catalog = Arc::new(Catalog::new(CatalogMetrics::new(&registry).unwrap()));
        let poller = Poller::new(store.clone(), catalog.clone(), &StorageSettings::default());
        poller.poll_once().await.unwrap();
        let of_ingester = IngesterMetrics::new(&registry).unwrap();
        let ingester = Arc::new(Ingester::new(
            Arc::new(DiskLog::new(wal, "log".to_owned())),
            store,
            catalog,
            Arc::new(SystemClock),
            settings,
            of_ingester,
            metrics,
        ));
        let segments = segments.into_iter().map(|segment| segment.get()).collect();
        ingester.replay(segments, &poller).await.unwrap();
        Self { ingester, registry }
    }

    async fn push(&self, tenant: &TenantId, number: u64) -> Result<PushSummary> {
        IngesterHandle(self.ingester.clone())
            .push(tenant, Payload::Otlp(request(number)), SpanMetrics::Generate)
            .await
    }

    /// Waits until `holds` returns true. It is checked whenever blocks or live spans change.
    async fn until(&self, what: &str, holds: impl Fn() -> bool) {
        tokio::time::timeout(PATIENCE, self.ingester.wait_until(holds))
            .await
            .unwrap_or_else(|_| panic!("waited for {what}"));
    }

    async fn flush(&self, tenant: &TenantId) {
        tokio::time::timeout(PATIENCE, self.ingester.flush(Some(tenant)))
            .await
            .expect("a flush ends")
            .unwrap();
    }

    /// Returns the number of spans in blocks and the number of live spans.
    fn spans(&self, tenant: &TenantId) -> (u64, u64) {
        let live: usize = self.ingester.tenant(tenant).sizes().iter().map(|size| size.spans).sum();
        (self.blocks(tenant).iter().map(|block| block.total_spans).sum(), live as u64)
    }

    fn blocks(&self, tenant: &TenantId) -> Vec<Arc<skein_catalog::BlockMeta>> {
        self.ingester.catalog.snapshot(tenant).blocklist.live().to_vec()
    }

    /// Returns the sum of a metric over all its labels.
    fn metric(&self, name: &str) -> f64 {
        let text =
            prometheus::TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap();
        let of_name = |line: &&str| line.split(['{', ' ']).next() == Some(name);
        text.lines()
            .filter(of_name)
            .map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap())
            .sum()
    }
}

/// Returns a request with one span, whose ids are made of `number`.
fn request(number: u64) -> Bytes {
    request_with(number, Vec::new())
}

fn request_with(number: u64, attributes: Vec<KeyValue>) -> Bytes {
    let span = Span {
        trace_id: u128::from(number + 1).to_be_bytes().to_vec(),
        span_id: (number + 1).to_be_bytes().to_vec(),
        name: "x".repeat(REQUEST_BYTES - 60),
        start_time_unix_nano: 1_700_000_000_000_000_000 + number,
        end_time_unix_nano: 1_700_000_000_000_000_100 + number,
        attributes,
        ..Default::default()
    };
    let scope_spans = vec![ScopeSpans { spans: vec![span], ..Default::default() }];
    ExportTraceServiceRequest {
        resource_spans: vec![ResourceSpans { scope_spans, ..Default::default() }],
    }
    .encode_to_vec()
    .into()
}

/// Returns true if a file of the log in `folder` has `request(number)`.
fn is_in_log(folder: &Path, number: u64) -> bool {
    let request = request(number);
    let has = |file: Vec<u8>| file.windows(request.len()).any(|bytes| *bytes == *request);
    let mut files = std::fs::read_dir(folder).unwrap();
    files.any(|file| std::fs::read(file.unwrap().path()).is_ok_and(has))
}

fn small_blocks() -> IngesterSettings {
    IngesterSettings { max_block_bytes: 1000, closing_max: Duration::ZERO, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_whose_blocks_are_stuck_holds_nobody_up() {
    let folder = tempfile::tempdir().unwrap();
    let process =
        Process::start(folder.path(), stuck_store(InMemory::new(), "slow/"), small_blocks()).await;
    let [slow, quick] = ["slow", "quick"].map(|tenant| TenantId::parse(tenant).unwrap());
    // Cut many more blocks than can be written at the same time.
    for number in 0..100 {
        process.push(&slow, number).await.unwrap();
    }
    for number in 0..20 {
        process.push(&quick, number).await.unwrap();
    }
    process.flush(&quick).await;
    assert_eq!(process.spans(&quick), (20, 0));
    assert_eq!(process.spans(&slow), (0, 100));
    assert!(process.metric("tempo_ingester_flush_queue_length") >= 1.0);
    assert!(process.metric("skein_ingester_waiting_bytes") >= 1000.0);
    assert_eq!(process.metric("skein_ingester_delayed_pushes_total"), 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pushes_wait_only_when_too_many_bytes_do() {
    const WAITING_BYTES_MAX: u64 = 100_000;
    const BLOCK_SPANS_MAX: usize = 50;
    let folder = tempfile::tempdir().unwrap();
    let store = stuck_store(InMemory::new(), "t/");
    let settings = IngesterSettings {
        waiting_bytes_max: WAITING_BYTES_MAX,
        max_block_spans: BLOCK_SPANS_MAX,
        room_wait: Duration::from_millis(1),
        ..small_blocks()
    };
    let process = Process::start(folder.path(), store.clone(), settings).await;
    let tenant = TenantId::parse("t").unwrap();
    let live = process.ingester.tenant(&tenant);
    // Pushes do not wait for a cut that is under way. So the test waits, or else the size of a
    // head block would depend on the speed of the disk.
    let cut_when_full = async || {
        let is_full = |size: &LiveSize| {
            size.open.spans >= BLOCK_SPANS_MAX && size.waiting_bytes < WAITING_BYTES_MAX
        };
        while is_full(&live.size()) {
            process.ingester.cut_if_due(&tenant, &live, &live.size(), |_| false);
            tokio::task::yield_now().await;
        }
    };
    let mut taken = 0;
    let refused = loop {
        tokio::time::timeout(PATIENCE, cut_when_full()).await.expect("a full generation is cut");
        match process.push(&tenant, taken).await {
            Ok(_) => taken += 1,
            Err(error) => break error,
        }
        assert!(taken < 10_000, "there is no bound");
    };
    assert_eq!(refused.kind(), ErrorKind::Unavailable, "clients send it again");
    let size = live.size();
    assert!(size.waiting_bytes >= WAITING_BYTES_MAX, "refused too early: {size:?}");
    // Two head blocks come on top of the limit: the last one that was cut, and the open one.
    let head_block_bytes = (BLOCK_SPANS_MAX * REQUEST_BYTES) as u64;
    assert!(
        size.waiting_bytes + size.open.span_bytes < WAITING_BYTES_MAX + 2 * head_block_bytes,
        "too much is live: {size:?}"
    );
    assert_eq!(process.metric("skein_ingester_delayed_pushes_total"), 1.0);

    store.release();
    process.flush(&tenant).await;
    assert_eq!(process.spans(&tenant), (taken, 0));
    let nothing_waits = || {
        process.metric("tempo_ingester_flush_queue_length")
            + process.metric("skein_ingester_waiting_bytes")
            == 0.0
    };
    process.until("metrics to say that nothing waits", nothing_waits).await;
    process.push(&tenant, taken).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_that_overtake_each_other_lose_and_double_nothing_in_a_crash() {
    let [first, second] = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let objects = InMemory::new();
    let store = stuck_store(objects.clone(), "t/");
    let process = Process::start(first.path(), store.clone(), small_blocks()).await;
    let tenant = TenantId::parse("t").unwrap();
    let live = process.ingester.tenant(&tenant);
    let mut sent = 0;
    while live.waiting_blocks().is_empty() {
        process.push(&tenant, sent).await.unwrap();
        sent += 1;
    }
    // The first block is stuck, and later ones overtake it.
    let stuck = live.waiting_blocks()[0];
    store.hold(move |request, path| request == Request::Put && path.contains(&stuck.to_string()));
    for _ in 0..30 {
        process.push(&tenant, sent).await.unwrap();
        sent += 1;
    }
    process.until("a later block", || !process.blocks(&tenant).is_empty()).await;
    process.until("the later blocks", || live.waiting_blocks() == [stuck]).await;

    // Copy the files that a killed process would leave.
    for entry in std::fs::read_dir(first.path()).unwrap() {
        let path = entry.unwrap().path();
        // Segments that are no longer needed may disappear meanwhile.
        if let Err(error) = std::fs::copy(&path, second.path().join(path.file_name().unwrap())) {
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
        }
    }
    let store = Arc::new(objects.fork());
    let process = Process::start(second.path(), store, small_blocks()).await;
    process.flush(&tenant).await;
    assert_eq!(process.spans(&tenant), (sent, 0));
}

fn with_memory(bytes: u64) -> IngesterSettings {
    IngesterSettings {
        memory: LiveMemory::new(bytes),
        closing_max: Duration::ZERO,
        ..Default::default()
    }
}

fn tenants(count: usize) -> Vec<TenantId> {
    (0..count).map(|number| TenantId::parse(&format!("t{number}")).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_tenants_together_keep_to_the_memory() {
    const LIMIT: u64 = 40_000;
    let folder = tempfile::tempdir().unwrap();
    let store = stuck_store(InMemory::new(), "data.parquet");
    let settings = IngesterSettings { room_wait: Duration::from_millis(1), ..with_memory(LIMIT) };
    let process = Process::start(folder.path(), store.clone(), settings).await;
    let (memory, tenants) = (&process.ingester.settings.memory.all, tenants(10));
    let quiet = TenantId::parse("quiet").unwrap();
    process.push(&quiet, 0).await.unwrap();
    let mut taken = 0;
    while process.push(&tenants[taken as usize % 10], taken).await.is_ok() {
        taken += 1;
        assert!(memory.used() <= LIMIT, "{} after {taken} requests", memory.used());
    }
    assert!(memory.used() > LIMIT - 1000, "refused too early");
    store.release();
    process.until("the largest generations to be written", || memory.used() <= LIMIT / 2).await;
    assert_eq!(process.spans(&quiet), (0, 1), "a small generation stays");
    process.ingester.flush(None).await.unwrap();
    assert_eq!(tenants.iter().map(|tenant| process.spans(tenant).0).sum::<u64>(), taken);
    process.until("all memory to be free", || memory.used() == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stuck_blocks_of_one_tenant_leave_memory_for_the_others() {
    let (folder, store) = (tempfile::tempdir().unwrap(), stuck_store(InMemory::new(), "slow/"));
    let process = Process::start(folder.path(), store, with_memory(40_000)).await;
    let slow = TenantId::parse("slow").unwrap();
    let filling = async {
        for number in 0..1000 {
            process.push(&slow, number).await.unwrap();
        }
    };
    let is_full = || !process.ingester.has_room(&process.ingester.tenant(&slow).size());
    tokio::select! {
        () = filling => panic!("the tenant has no limit"),
        () = process.until("the tenant to be full", is_full) => {}
    }
    // Together, these requests are larger than the memory.
    for (number, tenant) in (0..130).zip(tenants(10).iter().cycle()) {
        process.push(tenant, number).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replays_with_too_little_memory_store_each_span_once() {
    let (folder, tenants) = (tempfile::tempdir().unwrap(), tenants(6));
    let store = Arc::new(InMemory::new());
    let process = Process::start(folder.path(), store.clone(), with_memory(1 << 30)).await;
    for number in 0..300 {
        process.push(&tenants[number as usize % 6], number).await.unwrap();
    }
    // Each start finds the whole log, and the early blocks of the starts before it.
    for limit in [30_000, 10_000, 1 << 30] {
        let copy = tempfile::tempdir().unwrap();
        for file in std::fs::read_dir(folder.path()).unwrap().map(|file| file.unwrap()) {
            std::fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
        }
        let process = Process::start(copy.path(), store.clone(), with_memory(limit)).await;
        let memory = &process.ingester.settings.memory.all;
        process.until("the memory to be free", || memory.used() <= limit + limit / 8).await;
        for tenant in &tenants {
            let (stored, live) = process.spans(tenant);
            assert!(stored > 0 && stored + live == 50, "{limit}: {stored} + {live}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_tenant_does_not_keep_a_long_log() {
    let folder = tempfile::tempdir().unwrap();
    let log_max = LogLength { segments: 3, bytes: u64::MAX };
    let settings = IngesterSettings { log_max, ..Default::default() };
    let process = Process::start(folder.path(), Arc::new(InMemory::new()), settings).await;
    let [quiet, busy] = ["quiet", "busy"].map(|tenant| TenantId::parse(tenant).unwrap());
    for segment in 0..4 {
        assert_eq!(process.spans(&quiet), (0, segment));
        process.push(&quiet, segment).await.unwrap();
        process.push(&busy, segment).await.unwrap();
        process.flush(&busy).await;
        process.ingester.cut_oldest().await;
    }
    let segments = || crate::wal::open_segments(folder.path()).unwrap().len();
    process.until("only the open segment to be left", || segments() == 1).await;
    assert_eq!(process.spans(&quiet).0, 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_text_cuts_no_block_until_the_log_has_four_times_its_limit() {
    let folder = tempfile::tempdir().unwrap();
    let tenant = TenantId::single();
    let start = || {
        let settings = IngesterSettings {
            max_block_bytes: 50_000,
            log_max: LogLength { segments: 100, bytes: 100_000 },
            ..small_blocks()
        };
        Process::start(folder.path(), Arc::new(InMemory::new()), settings)
    };
    let prompt: String = (10_000..12_000).map(|number| number.to_string()).collect();
    let push_all = async |process: &Process, numbers: std::ops::Range<u64>| {
        for number in numbers {
            let request = request_with(number, vec![key_value("prompt", &prompt.as_str().into())]);
            process.ingester.clone().push(tenant.clone(), Payload::Otlp(request)).await.unwrap();
        }
        process.ingester.cut_oldest().await;
        process.ingester.tenant(&tenant).size().open
    };
    let earlier = start().await;
    let open = push_all(&earlier, 0..20).await;
    assert_eq!(open.spans, 20);
    assert!(!earlier.ingester.has_usual_size(&open), "{open:?}");
    earlier.ingester.stop(false).await.unwrap();
    drop(earlier);

    let process = start().await;
    assert_eq!(push_all(&process, 20..38).await.spans, 38);
    assert_eq!(push_all(&process, 38..40).await.spans, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cleared_log_has_no_earlier_record_of_any_tenant_and_loses_no_later_one() {
    let folder = tempfile::tempdir().unwrap();
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let start = || Process::start(folder.path(), store.clone(), IngesterSettings::default());
    let is_logged = |number: u64| is_in_log(folder.path(), number);
    let [quiet, busy] = ["quiet", "busy"].map(|tenant| TenantId::parse(tenant).unwrap());
    let earlier = start().await;
    earlier.push(&quiet, 0).await.unwrap();
    earlier.ingester.stop(false).await.unwrap();
    drop(earlier);

    let process = start().await;
    process.push(&quiet, 1).await.unwrap();
    assert!(is_logged(0) && is_logged(1));
    for round in 1..=10 {
        let first = round * 10;
        process.push(&busy, first).await.unwrap();
        let pushing = async {
            for number in first + 1..first + 5 {
                process.push(&busy, number).await.unwrap();
            }
        };
        let (cleared, ()) = tokio::join!(process.ingester.flush_and_clear_log(), pushing);
        cleared.unwrap();
        assert!(![0, 1, first].into_iter().any(is_logged), "round {round}");
        let (in_blocks, live) = process.spans(&busy);
        assert_eq!(in_blocks + live, round * 5);
        assert!((first + 5 - live..first + 5).all(is_logged), "live spans stay in the log");
    }
    assert_eq!(process.spans(&quiet), (2, 0));
}

#[tokio::test]
async fn an_idle_ingester_removes_an_unacknowledged_record_from_the_disk() {
    let folder = tempfile::tempdir().unwrap();
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let flush_check_period = Duration::from_millis(1);
    let settings = IngesterSettings { flush_check_period, ..Default::default() };
    let start = || Process::start(folder.path(), store.clone(), settings.clone());
    let (process, tenant) = (start().await, TenantId::parse("idle").unwrap());
    let record = crate::log::record(1, &Payload::Otlp(request(0)));
    process.ingester.log.append(&tenant, record).await.unwrap();
    assert!(is_in_log(folder.path(), 0));

    let (stop, stopped) = tokio::sync::watch::channel(false);
    let running = tokio::spawn(process.ingester.clone().run(stopped));
    let removal = async {
        while is_in_log(folder.path(), 0) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, removal).await.expect("the record is removed");
    process.push(&tenant, 1).await.unwrap();
    drop(stop);
    running.await.unwrap();
    process.ingester.stop(false).await.unwrap();
    drop(process);
    let (in_blocks, live) = start().await.spans(&tenant);
    assert_eq!(in_blocks + live, 1);
}

/// Returns the head block that the store names as unflushed.
async fn recorded_head_block(store: &dyn ObjectStore) -> u64 {
    let path = object_store::path::Path::from("@cluster/local/log");
    let record = skein_catalog::records::read::<serde_json::Value>(store, &path).await;
    record.unwrap().unwrap()["headBlock"].as_u64().unwrap()
}

/// After a rollback, the block of these spans names only the number that their records have.
#[tokio::test]
async fn the_store_names_replayed_spans_by_their_logged_head_block() {
    let (folder, tenant) = (tempfile::tempdir().unwrap(), TenantId::single());
    let store = Arc::new(InMemory::new());
    let first = Process::start(folder.path(), store.clone(), IngesterSettings::default()).await;
    first.push(&tenant, 0).await.unwrap();
    first.ingester.stop(false).await.unwrap();
    let logged = first.ingester.log.first_head_block();
    drop(first);

    let second = Process::start(folder.path(), store.clone(), IngesterSettings::default()).await;
    for expected in [logged, second.ingester.log.first_head_block()] {
        assert!(record_in_store(&second.ingester, "here").now_or_never().is_none());
        assert_eq!(recorded_head_block(&*store).await, expected);
        second.push(&tenant, 1).await.unwrap();
    }
}

#[tokio::test]
async fn the_record_in_the_store_is_kept_up_to_date_after_a_passing_denial() {
    let (folder, tenant) = (tempfile::tempdir().unwrap(), TenantId::single());
    let store = Arc::new(FaultyStore::new(Arc::new(InMemory::new())));
    let process = Process::start(folder.path(), store.clone(), IngesterSettings::default()).await;
    process.push(&tenant, 0).await.unwrap();
    let mut recording = record_in_store(&process.ingester, "here").boxed();
    assert!((&mut recording).now_or_never().is_none());
    let before = recorded_head_block(&*store).await;
    process.flush(&tenant).await;
    process.push(&tenant, 1).await.unwrap();

    tokio::time::pause();
    for (is_denied, expected) in [(true, before), (false, before + 1)] {
        store.refuse(move |request, path| {
            let (path, source) = (path.to_owned(), "denied".into());
            (is_denied && request == Request::Put)
                .then_some(object_store::Error::PermissionDenied { path, source })
        });
        assert!(tokio::time::timeout(Duration::from_secs(90), &mut recording).await.is_err());
        assert_eq!(recorded_head_block(&*store).await, expected);
    }
}
