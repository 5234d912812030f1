//! The ingester: the log, live traces, and the blocks that they become.
//!
//! A single process has its log on its disk. With `ingester.log.backend: store`, and in a cluster,
//! the log is in the object store.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::FutureExt;
use object_store::path::Path;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{Catalog, poll::Poller, witness::Witness};
use skein_config::LogBackend;
use skein_ingest::{
    cluster_ingester::{Alone, ClusterIngester, HolderSettings, Neighbours},
    identity::log_id,
    ingester::{Ingester as SpanIngester, IngesterHandle, IngesterSettings},
    ingester_metrics::IngesterMetrics,
    live_memory::LiveMemory,
    log::{
        Log,
        disk::DiskLog,
        objects::ObjectLogSettings,
        owner::{CLUSTER_FOLDER, WalHolder},
        unflushed,
    },
    metrics::Metrics,
    segments::LogLength,
    wal::{Wal, WalSettings},
};
use skein_source::live::LiveSpans;
use skein_spans::sink::TraceSink;
use skein_store::{Backend, swap};
use tokio::runtime::Handle;

use crate::process::{
    ProcessContext, memory::MemoryBudgets, storage::Storage, tasks::Task,
    tempo_log::warn_of_unflushed_blocks, wal_checks::WalChecks,
};

/// The log may have this many times the memory for live spans. It also keeps records that are in
/// blocks, as long as their segments have other records.
const LOG_PER_LIVE_BYTES: u64 = 2;
/// The longest time that a start looks for WALs without an owner record.
const ADOPTION_WAIT: Duration = Duration::from_secs(5);
/// The longest time that a stop waits to remove the record of its WAL.
const CHECK_WAIT: Duration = Duration::from_secs(1);
/// How often a stop that flushes by default checks whether the store fails. It is below the 30 s
/// that Kubernetes grants.
const STOP_FLUSH_CHECK_PERIOD: Duration = Duration::from_secs(20);

/// The operations of the ingester that the process needs besides writing spans.
#[async_trait]
pub trait Lifecycle: Send + Sync + 'static {
    /// Writes the live spans of one tenant or of all to blocks. Returns when the blocks are durable
    /// and queryable. Errors: `NotFound` for an unknown tenant.
    async fn flush(&self, tenant: Option<TenantId>) -> Result<()>;

    /// Writes the live spans of all tenants to blocks. Returns when no log of this process has
    /// anything from before the call. Waits while the store fails. Errors: `Unavailable`.
    async fn clear_logs(&self) -> Result<()>;

    /// Stops accepting spans and ends. With `flush_all`, all live spans are written to blocks
    /// first. Otherwise they may stay in the log.
    async fn stop(&self, flush_all: bool) -> Result<()>;

    /// Returns the reason if the ingester cannot store spans now.
    fn trouble(&self) -> Option<String> {
        None
    }
}

/// The ingester as the other roles use it.
pub(crate) struct Ingester {
    /// Accepts spans.
    pub sink: Arc<dyn TraceSink>,
    /// Shows live spans to queries.
    pub live: Arc<dyn LiveSpans>,
    /// Flushes and stops the ingester.
    pub lifecycle: Arc<dyn Lifecycle>,
    /// The background task that writes blocks when live spans are old enough.
    pub cutting: Task,
}

/// Opens the log and restores the spans that are in no block yet. Errors: `Unavailable` if the
/// log's folder cannot be used.
pub(crate) async fn open(
    shared: &Arc<ProcessContext>,
    storage: &Storage,
    metrics: Arc<Metrics>,
) -> Result<Ingester> {
    if shared.settings.ingester.log.backend == LogBackend::Store {
        return open_in_store(shared, storage, metrics).await;
    }
    warn_of_unflushed_blocks(&shared.settings.storage.trace.wal.path);
    let of_ingester = IngesterMetrics::new(&shared.registry)?;
    let checks = WalChecks::new(shared, storage, of_ingester.clone());
    let (log, segments) = open_log(shared, &metrics, of_ingester.clone()).await?;
    // A loss that was reported already must not count again.
    let last_segment =
        if log.has_lost_segments() { u64::MAX } else { segments.last().copied().unwrap_or(0) };
    let id = log.id().to_owned();
    let ingester = Arc::new(SpanIngester::new(
        Arc::new(log),
        storage.store.clone(),
        storage.catalog.clone(),
        shared.clock.clone(),
        ingester_settings(shared)?,
        of_ingester.clone(),
        metrics,
    ));
    let replayed = ingester.replay(segments, &storage.poller).await?;
    tracing::info!(
        requests = replayed.requests,
        in_blocks = replayed.in_blocks,
        corrupt_segments = replayed.corrupt_segments,
        lost_bytes = replayed.lost_bytes,
        "WAL replayed"
    );
    let handle = IngesterHandle(ingester.clone());
    let cutting = Task::spawn_watching("cutting", &Handle::current(), {
        let ingester = ingester.clone();
        move |stop| async move {
            tokio::select! {
                () = ingester.clone().run(stop) => {}
                () = checks.run_on_disk(&ingester, &id, last_segment).boxed() => {}
            }
            Ok(())
        }
    });
    Ok(Ingester {
        sink: Arc::new(handle.clone()),
        live: Arc::new(handle),
        lifecycle: Arc::new(IngesterLifecycle {
            ingester,
            catalog: storage.catalog.clone(),
            poller: storage.poller.clone(),
            metrics: of_ingester,
            flushes_by_default: shared.settings.ingester.flush_all_on_shutdown.is_none()
                && shared.settings.storage.trace.store.backend != Backend::Local,
        }),
        cutting,
    })
}

/// Begins a log in the object store. The spans of an earlier run can be queried soon after the
/// start, when this process has taken over the log of that run.
async fn open_in_store(
    shared: &Arc<ProcessContext>,
    storage: &Storage,
    metrics: Arc<Metrics>,
) -> Result<Ingester> {
    swap::check(&*storage.store, &Path::from(CLUSTER_FOLDER)).await?;
    // Only the loss detection uses the directory, so the disk may be read-only.
    drop(std::fs::create_dir_all(&shared.settings.storage.trace.wal.path));
    let own = WalHolder { instance: shared.settings.target.clone(), address: String::new() };
    let (ingester, cutting) =
        in_cluster(shared, storage, own, Duration::ZERO, Arc::new(Alone), metrics)?;
    ingester.ready().await;
    Ok(Ingester {
        sink: ingester.clone(),
        live: ingester.clone(),
        lifecycle: Arc::new(ClusterLifecycle(ingester)),
        cutting,
    })
}

/// Makes an ingester whose log is in the object store. Also starts the task that begins this log
/// and takes over the logs of processes that have died. `own` is the id and address by which others
/// know this process, and `join_wait` the time that a new log waits before it takes spans.
pub(crate) fn in_cluster(
    shared: &Arc<ProcessContext>,
    storage: &Storage,
    own: WalHolder,
    join_wait: Duration,
    neighbours: Arc<dyn Neighbours>,
    metrics: Arc<Metrics>,
) -> Result<(Arc<ClusterIngester>, Task)> {
    let settings = &shared.settings;
    warn_of_unflushed_blocks(&settings.storage.trace.wal.path);
    let holder = HolderSettings {
        has_peers: !own.address.is_empty(),
        own: own.clone(),
        join_wait,
        timer_speedup: settings.cluster.timer_speedup,
        ended_stay: settings.storage.trace.store.time_to_find_blocks(),
        recent_block_age: settings.storage.trace.store.recent_block_age(),
        log: ObjectLogSettings { linger: settings.ingester.log.linger },
    };
    let of_ingester = IngesterMetrics::new(&shared.registry)?;
    let checks = WalChecks::new(shared, storage, of_ingester.clone());
    let make = {
        let (shared, store) = (shared.clone(), storage.store.clone());
        let (catalog, settings) = (storage.catalog.clone(), ingester_settings(&shared)?);
        Box::new(move |log| {
            Arc::new(SpanIngester::new(
                log,
                store.clone(),
                catalog.clone(),
                shared.clock.clone(),
                settings.clone(),
                of_ingester.clone(),
                metrics.clone(),
            ))
        })
    };
    let (store, poller) = (storage.store.clone(), storage.poller.clone());
    let ingester = Arc::new(ClusterIngester::new(
        store,
        poller,
        shared.clock.clone(),
        neighbours.clone(),
        holder,
        make,
    ));
    let keeping = Task::spawn_watching("WAL maintenance", &Handle::current(), {
        let ingester = ingester.clone();
        |stop| async move {
            drop(tokio::time::timeout(ADOPTION_WAIT, checks.adopt(&own).boxed()).await);
            tokio::select! {
                () = ingester.clone().run(stop) => {}
                () = checks.run_in_store(&ingester, &own, &*neighbours).boxed() => {}
            }
            checks.end_in_store();
            Ok(())
        }
    });
    Ok((ingester, keeping))
}

/// Opens the log on the disk of this machine. Also returns the numbers of the segments, the files
/// of the log, that earlier runs of the process have left. Their spans must be restored.
async fn open_log(
    shared: &ProcessContext,
    metrics: &Metrics,
    of_ingester: IngesterMetrics,
) -> Result<(DiskLog, Vec<u64>)> {
    let section = &shared.settings.storage.trace.wal;
    let settings = WalSettings { sync: section.sync, ..WalSettings::new(&section.path) };
    let metrics = metrics.wal.clone();
    let has_scheduler = !shared.settings.compactor.disabled;
    let open = move || {
        let id = log_id(&settings.dir)?;
        let (wal, segments) = Wal::open(settings, metrics)?;
        (0..wal.audit().lost_segments).for_each(|_| of_ingester.corrupt_segment());
        // A witness that nobody keeps up to date would take deletions for losses.
        if wal.audit().is_outdated || !has_scheduler {
            Witness::in_wal(wal.dir()).discard();
        }
        Ok((DiskLog::new(wal, id), segments.into_iter().map(|segment| segment.get()).collect()))
    };
    tokio::task::spawn_blocking(open)
        .await
        .map_err(|e| Error::internal("opening the WAL").with_source(e))?
}

/// Returns the settings, and registers the metrics of their memory. Call it once per process.
fn ingester_settings(shared: &ProcessContext) -> Result<IngesterSettings> {
    let section = &shared.settings.ingester;
    let defaults = IngesterSettings::default();
    let live_bytes = MemoryBudgets::of(&shared.settings).live_bytes;
    let memory = LiveMemory::new(live_bytes);
    memory.register(&shared.registry)?;
    let log_bytes = defaults.log_max.bytes.max(LOG_PER_LIVE_BYTES * live_bytes);
    Ok(IngesterSettings {
        max_block_duration: section.max_block_duration,
        max_block_bytes: section.max_block_bytes,
        flush_check_period: section.flush_check_period,
        concurrent_flushes: section.concurrent_flushes,
        memory,
        log_max: LogLength { bytes: log_bytes, ..defaults.log_max },
        ..defaults
    })
}

/// The lifecycle of an ingester whose log is in the object store. When it stops, all live spans
/// become blocks.
pub(crate) struct ClusterLifecycle(pub Arc<ClusterIngester>);

#[async_trait]
impl Lifecycle for ClusterLifecycle {
    async fn flush(&self, tenant: Option<TenantId>) -> Result<()> {
        self.0.flush(tenant.as_ref()).await
    }

    async fn clear_logs(&self) -> Result<()> {
        self.0.flush_and_clear_logs().await
    }

    async fn stop(&self, _: bool) -> Result<()> {
        self.0.leave().await
    }

    fn trouble(&self) -> Option<String> {
        self.0.trouble()
    }
}

struct IngesterLifecycle {
    ingester: Arc<SpanIngester>,
    catalog: Arc<Catalog>,
    poller: Arc<Poller>,
    metrics: IngesterMetrics,
    /// Whether a stop flushes unasked. With a remote store, the WAL's disk may end with the process.
    flushes_by_default: bool,
}

impl IngesterLifecycle {
    /// Stops with a flush, which may take as long as it needs. If the store fails, leaves the spans
    /// in the WAL, so that an outage does not keep the process from stopping.
    async fn stop_with_flush_if_possible(&self) -> Result<()> {
        let mut stopping = self.ingester.stop(true).boxed();
        loop {
            let failures = self.metrics.failed_flushes();
            match tokio::time::timeout(STOP_FLUSH_CHECK_PERIOD, &mut stopping).await {
                Ok(stopped) => return stopped,
                Err(_) if self.metrics.failed_flushes() > failures => break,
                Err(_) => {}
            }
        }
        drop(stopping);
        tracing::error!(
            "failed to flush live spans before stopping, because the object store fails; they are \
             only in the WAL, so keep storage.trace.wal.path for the next start"
        );
        self.ingester.stop(false).await
    }
}

#[async_trait]
impl Lifecycle for IngesterLifecycle {
    async fn flush(&self, tenant: Option<TenantId>) -> Result<()> {
        if let Some(tenant) = tenant.as_ref().filter(|tenant| !self.ingester.knows(tenant)) {
            self.poller.refresh_if_old(tenant).await?;
            // The tenant has no live spans but does have blocks, so there is nothing to flush.
            if !self.catalog.snapshot(tenant).is_empty() {
                return Ok(());
            }
        }
        self.ingester.flush(tenant.as_ref()).await
    }

    async fn clear_logs(&self) -> Result<()> {
        self.ingester.flush_and_clear_log().await
    }

    async fn stop(&self, flush_all: bool) -> Result<()> {
        if self.flushes_by_default && !flush_all {
            self.stop_with_flush_if_possible().await?;
        } else {
            self.ingester.stop(flush_all).await?;
        }
        // A record that stays raises no alert, since a block has its spans.
        drop(tokio::time::timeout(CHECK_WAIT, unflushed::remove_if_flushed(&self.ingester)).await);
        Ok(())
    }
}
