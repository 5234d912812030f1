//! Looks for acknowledged spans that no replay brings back. A check that fails holds up nothing.

use std::{path::PathBuf, sync::Arc, time::Duration};

use skein_base::{
    clock::{Clock, nanos},
    error::Result,
    tenant::TenantId,
};
use skein_compact::TenantCompactions;
use skein_ingest::{
    cluster_ingester::{ClusterIngester, Neighbours},
    ingester::Ingester,
    ingester_metrics::IngesterMetrics,
    log::{
        owner::WalHolder,
        stranded::{self, Logs},
        unflushed::{self, LostLogs},
    },
};

use super::{ProcessContext, members::host_name, storage::Storage};

/// How often one ingester looks for WALs without an owner record.
const ADOPTION_PERIOD: Duration = Duration::from_secs(60);
const RECORD_NAME: &str = "unflushed";

pub(crate) struct WalChecks {
    lost: LostLogs,
    clock: Arc<dyn Clock>,
    dir: PathBuf,
    has_compactor: bool,
}

fn or_log<T: Default>(result: Result<T>) -> T {
    result
        .inspect_err(|error| tracing::debug!(%error, "failed to look for lost WALs"))
        .unwrap_or_default()
}

impl WalChecks {
    pub(crate) fn new(
        shared: &ProcessContext,
        storage: &Storage,
        metrics: IngesterMetrics,
    ) -> Self {
        let dir = &shared.settings.storage.trace.wal.path;
        let (overrides, clock) = (shared.overrides.clone(), shared.clock.clone());
        let defaults = shared.settings.compactor.compaction.clone();
        let has_expired = move |tenant: &TenantId, unix_nano: u64| {
            let retention = defaults.of_tenant(&overrides.compaction(tenant)).block_retention;
            !retention.is_zero()
                && clock.now_unix_nano().saturating_sub(unix_nano) >= nanos(retention)
        };
        Self {
            lost: LostLogs {
                has_expired: Arc::new(has_expired),
                store: storage.store.clone(),
                poller: storage.poller.clone(),
                metrics,
            },
            clock: shared.clock.clone(),
            dir: std::path::absolute(dir).unwrap_or_else(|_| dir.clone()),
            has_compactor: !shared.settings.compactor.disabled,
        }
    }

    /// Runs beside the WAL `log` on disk, which had segments up to `last_segment`. Never returns.
    pub(crate) async fn run_on_disk(&self, ingester: &Ingester, log: &str, last_segment: u64) {
        let location = format!("{}:{}", host_name(), self.dir.display());
        or_log(self.lost.check_own_directory(log, &location, last_segment).await);
        let others = async {
            // Without a compactor, this process may be a reader of somebody else's store.
            if self.has_compactor {
                self.report_logs_in_store().await;
                self.lost.watch_other_directories(Some(log)).await;
            }
        };
        futures::join!(unflushed::record_in_store(ingester, &location), others);
        std::future::pending().await
    }

    async fn report_logs_in_store(&self) {
        let LostLogs { store, poller, metrics, .. } = &self.lost;
        for log in or_log(stranded::in_store(&**store, poller, Logs::Open).await) {
            metrics.corrupt_segment();
            tracing::error!(
                log,
                "a WAL in the object store has unflushed spans, which queries lack because this process has a local WAL; unless its ingester is running, start once with ingester.log.backend: store"
            );
        }
    }

    /// Has `own` replay the WALs in the store that have lost their owner record.
    pub(crate) async fn adopt(&self, own: &WalHolder) {
        let LostLogs { store, poller, .. } = &self.lost;
        or_log(stranded::adopt_ownerless(&**store, poller, own, self.clock.now_unix_nano()).await);
    }

    /// Call this before a WAL in the store is flushed and closed.
    pub(crate) fn end_in_store(&self) {
        drop(std::fs::remove_file(self.dir.join(RECORD_NAME)));
    }

    /// Runs beside a WAL in the store. Never returns.
    pub(crate) async fn run_in_store(
        &self,
        ingester: &ClusterIngester,
        own: &WalHolder,
        neighbours: &dyn Neighbours,
    ) {
        let adopting = async {
            loop {
                tokio::time::sleep(ADOPTION_PERIOD).await;
                if neighbours.is_next("sweep") {
                    self.adopt(own).await;
                }
            }
        };
        let directories = async {
            let local = or_log(stranded::on_disk(self.dir.clone(), &self.lost.poller).await);
            if let Some((_, requests @ 1..)) = local {
                self.lost.metrics.corrupt_segment();
                tracing::error!(folder = %self.dir.display(), requests, "a local WAL has unflushed spans, which queries lack because the WAL is now in the object store; start a single process with this directory, and call POST /shutdown");
            }
            let log = local.map(|(log, _)| log);
            self.lost.watch_other_directories(log.as_deref()).await;
        };
        let recording = async {
            // In a cluster, another ingester may have flushed the WAL long ago.
            if own.address.is_empty() {
                let file = self.dir.join(RECORD_NAME);
                or_log(self.lost.check_log_in_store(file.clone()).await);
                ingester.ready().await;
                unflushed::record_on_disk(ingester, file).await;
            }
        };
        futures::join!(adopting, directories, recording);
    }
}
