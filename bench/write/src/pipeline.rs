//! The write path of a single process on a local disk, assembled as `server/src/roles/` does.

use std::{path::Path, sync::Arc, sync::mpsc, time::Duration};

use bytes::Bytes;
use prometheus::Registry;
use skein_base::{
    clock::TestClock,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{Catalog, CatalogMetrics, poll::Poller};
use skein_compact::{CompactionSettings, Scheduler, SchedulerParts, jobs::JobRunner};
use skein_ingest::{
    foreign::logs,
    identity::log_id,
    ingester::{Ingester, IngesterHandle, IngesterSettings},
    ingester_metrics::IngesterMetrics,
    live_memory::LiveMemory,
    log::disk::DiskLog,
    metrics::Metrics,
    wal::{Wal, WalSettings},
};
use skein_source::live::LiveSpans;
use skein_spans::{
    payload::Payload,
    sink::{SpanMetrics, TraceSink},
};
use skein_store::{Access, Backend, StorageSettings, StoreMetrics};

use crate::{stored::Stored, usage::Usage};

/// A step of the write path.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Stage {
    /// Checks a request and appends its spans to the head block.
    Decode,
    /// Writes and syncs its record.
    Wal,
    /// Sorts, encodes and stores a head block.
    Flush,
    /// Writes patch blocks and an index segment.
    Index,
    /// Merges segments. An indexing job in the same compaction cycle counts here too.
    Merge,
}

impl Stage {
    pub(crate) const ALL: [Self; 5] =
        [Self::Decode, Self::Wal, Self::Flush, Self::Index, Self::Merge];

    pub(crate) fn name(self) -> &'static str {
        ["decode", "wal", "flush", "index", "merge"][self as usize]
    }
}

/// The resources that a stage has used.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Cost {
    pub(crate) usage: Usage,
    /// The bytes that it has written.
    pub(crate) bytes: u64,
}

/// The parts of the process, and their costs so far.
pub(crate) struct Pipeline {
    tenant: TenantId,
    ingester: IngesterHandle,
    parts: SchedulerParts,
    scheduler: Scheduler,
    runner: JobRunner,
    clock: Arc<TestClock>,
    since_cycle: Duration,
    store_metrics: StoreMetrics,
    ingest_metrics: Arc<Metrics>,
    costs: [Cost; Stage::ALL.len()],
    pub(crate) refused_requests: u64,
    /// Ends a blocking task. While it runs, Tokio's paused time moves only in `pass_time`.
    _hold_time: mpsc::Sender<()>,
}

impl Pipeline {
    /// Starts a process with `memory_bytes` in an empty directory. Errors: `Unavailable`.
    pub(crate) async fn open(directory: &Path, memory_bytes: u64, unix_nano: u64) -> Result<Self> {
        let (_hold_time, held) = mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || held.recv());

        let (registry, clock) = (Registry::new(), Arc::new(TestClock::new(unix_nano)));
        let mut storage = StorageSettings { backend: Backend::Local, ..Default::default() };
        storage.local.path = directory.join("blocks").display().to_string();
        let store_metrics = StoreMetrics::new(&registry)?;
        let store = skein_store::open(&storage, &Access::default(), store_metrics.clone()).await?;
        let catalog = Arc::new(Catalog::new(CatalogMetrics::new(&registry)?));
        let poller = Arc::new(Poller::new(store.clone(), catalog.clone(), &storage));

        let (ingest_metrics, wal) = (Arc::new(Metrics::new(&registry)?), directory.join("wal"));
        let id = log_id(&wal)?;
        let (wal, _) = Wal::open(WalSettings::new(wal), ingest_metrics.wal.clone())?;
        // The shares of memory are those of `server/src/process/memory.rs`.
        let ingester = Arc::new(Ingester::new(
            Arc::new(DiskLog::new(wal, id)),
            store.clone(),
            catalog.clone(),
            clock.clone(),
            IngesterSettings { memory: LiveMemory::new(memory_bytes / 6), ..Default::default() },
            IngesterMetrics::new(&registry)?,
            ingest_metrics.clone(),
        ));
        ingester.replay(Vec::new(), &poller).await?;

        let settings = CompactionSettings { memory_bytes: memory_bytes / 8, ..Default::default() };
        let parts = SchedulerParts::single(store, catalog, poller, clock.clone(), settings)?;
        Ok(Self {
            tenant: TenantId::single(),
            ingester: IngesterHandle(ingester),
            scheduler: Scheduler::new(parts.clone()),
            runner: parts.runner().releasing_with(skein_base::allocator::release),
            parts,
            clock,
            since_cycle: Duration::ZERO,
            store_metrics,
            ingest_metrics,
            costs: Default::default(),
            refused_requests: 0,
            _hold_time,
        })
    }

    /// Ingests a request, and returns its number of spans.
    pub(crate) async fn push(&mut self, request: Bytes) -> Result<u64> {
        self.ingest(|| Ok(Payload::Otlp(request))).await
    }

    /// Ingests a request of log records. One that is refused for lack of memory is not sent again.
    pub(crate) async fn push_logs(&mut self, request: &[u8]) -> Result<()> {
        let payload = || Ok(Payload::of_logs(&logs::convert(request, 0, None)?.encoded));
        match self.ingest(payload).await {
            Err(error) if error.kind() == ErrorKind::Exhausted => self.refused_requests += 1,
            other => drop(other?),
        }
        Ok(())
    }

    async fn ingest(&mut self, payload: impl FnOnce() -> Result<Payload>) -> Result<u64> {
        let (process, thread) = (Usage::of_process(), Usage::of_thread());
        let pushed = self.ingester.push(&self.tenant, payload()?, SpanMetrics::Skip).await;
        // Only the writer of the WAL runs beside this thread.
        let decoding = Usage::of_thread() - thread;
        self.add(Stage::Decode, decoding, 0);
        self.add(Stage::Wal, Usage::of_process() - process - decoding, 0);
        self.costs[Stage::Wal as usize].bytes = self.ingest_metrics.wal.appended_bytes.get();
        Ok(pushed?.spans)
    }

    /// Moves the clock, and runs the flushes and compaction cycles that become due.
    pub(crate) async fn pass_time(&mut self, time: Duration) -> Result<()> {
        let before = self.counters();
        self.clock.advance(time);
        tokio::time::advance(time).await;
        // The tasks that cut and seal a head block need a few turns.
        for _ in 0..8 {
            tokio::task::yield_now().await;
        }
        while self.ingester.sizes(&self.tenant).iter().any(|head_block| head_block.is_sealed) {
            let pause = || std::thread::park_timeout(Duration::from_millis(5));
            drop(tokio::task::spawn_blocking(pause).await);
        }
        self.add_since(Stage::Flush, before);
        self.since_cycle += time;
        if self.since_cycle >= self.parts.settings.compaction_cycle {
            self.since_cycle = Duration::ZERO;
            let before = self.counters();
            let report = self.scheduler.run_cycle_with(&self.runner).await;
            if report.failed > 0 {
                return Err(Error::internal(format!("a compaction job has failed: {report}")));
            }
            self.add_since(if report.merged > 0 { Stage::Merge } else { Stage::Index }, before);
        }
        Ok(())
    }

    /// Flushes and indexes all spans, and merges the segments that share an hour.
    pub(crate) async fn settle(&mut self) -> Result<()> {
        let before = self.counters();
        self.ingester.0.flush(None).await?;
        self.add_since(Stage::Flush, before);
        let (catalog, cycle) = (self.parts.catalog.clone(), self.parts.settings.compaction_cycle);
        let mut waited = Duration::ZERO;
        while !catalog.snapshot(&self.tenant).blocklist.live().is_empty()
            && waited < self.parts.settings.compaction_window
        {
            self.pass_time(cycle).await?;
            waited += cycle;
        }
        let before = self.counters();
        self.scheduler.index_now(&self.tenant, &self.runner).await?;
        self.add_since(Stage::Merge, before);
        Ok(())
    }

    pub(crate) fn cost(&self, stage: Stage) -> Cost {
        self.costs[stage as usize]
    }

    /// Measures the indexed blocks and their segments.
    pub(crate) async fn stored(&self) -> Result<Stored> {
        Stored::of(&self.parts.store, &self.parts.catalog, &self.tenant).await
    }

    fn counters(&self) -> Cost {
        Cost { usage: Usage::of_process(), bytes: self.store_metrics.written_bytes() }
    }

    fn add_since(&mut self, stage: Stage, before: Cost) {
        let now = self.counters();
        self.add(stage, now.usage - before.usage, now.bytes - before.bytes);
    }

    fn add(&mut self, stage: Stage, usage: Usage, bytes: u64) {
        let cost = &mut self.costs[stage as usize];
        *cost = Cost { usage: cost.usage + usage, bytes: cost.bytes + bytes };
    }
}
