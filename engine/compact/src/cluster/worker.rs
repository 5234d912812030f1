//! A worker: asks the scheduler for merges and does them, one at a time.

use std::{sync::Arc, time::Duration};

use futures::future::try_join_all;
use object_store::ObjectStore;
use skein_base::error::{ErrorKind, Result};
use skein_catalog::{
    BlockMeta,
    meta::{read_compacted_meta, read_meta, write_meta},
};
use skein_spans::BlockId;
use tokio::sync::watch;

use super::{Merge, MergeQueue, Progress, WorkerMetrics, state, upkeep::pause};
use crate::{CompactionMetrics, Merger, scheduler::complete_meta};

/// The time between two requests for a merge if there was none. It doubles each time, up to
/// [`PAUSE_MAX`].
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How often a worker tells the scheduler that it is still merging.
const REPORT_EVERY: Duration = Duration::from_secs(60);

/// How often the end of a merge is reported if the scheduler does not answer.
const REPORTS_MAX: usize = 6;

/// Merges blocks for a scheduler, which may be in another process.
pub struct Worker {
    name: String,
    queue: Arc<dyn MergeQueue>,
    store: Arc<dyn ObjectStore>,
    merger: Arc<dyn Merger>,
    compaction: Arc<CompactionMetrics>,
    metrics: WorkerMetrics,
}

impl Worker {
    /// Makes a worker that does not run yet. Its name must be unique among the living workers, and
    /// at most 64 bytes long. If it has the same name after a restart, its unfinished merge is
    /// repeated at once.
    pub fn new(
        name: impl Into<String>,
        queue: Arc<dyn MergeQueue>,
        store: Arc<dyn ObjectStore>,
        merger: Arc<dyn Merger>,
        compaction: Arc<CompactionMetrics>,
        metrics: WorkerMetrics,
    ) -> Self {
        Self { name: name.into(), queue, store, merger, compaction, metrics }
    }

    /// Merges blocks until `stop` is true or its sender is gone. A merge that is still running is
    /// then given up. If the merged block needs only its meta, this worker still writes the meta
    /// and tells the scheduler.
    pub async fn run(self, mut stop: watch::Receiver<bool>) {
        let mut wait = PAUSE_FIRST;
        loop {
            let next = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                next = self.queue.next(&self.name) => next,
            };
            match next {
                Ok(Some(merge)) => {
                    if self.work(&merge, &mut stop).await {
                        wait = PAUSE_FIRST;
                        continue;
                    }
                }
                Ok(None) => {}
                Err(error) => {
                    self.metrics.add_failed_request(&error);
                    tracing::debug!(%error, "no merge from the scheduler");
                }
            }
            if pause(&mut stop, wait).await {
                return;
            }
            wait = wait.saturating_mul(2).min(PAUSE_MAX);
        }
    }

    /// Does a merge and reports its end. Returns false if the merge failed or was stopped. If
    /// `stop` becomes true during the merge, the scheduler gets no report and repeats the merge
    /// later.
    pub(super) async fn work(&self, merge: &Merge, stop: &mut watch::Receiver<bool>) -> bool {
        self.metrics.add_job();
        let merged = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return false,
            () = self.report_until_withdrawn(merge) => Ok(None),
            merged = self.merge(merge) => merged,
        };
        let progress = match merged {
            Ok(Some((inputs, output))) => {
                if let Err(error) = write_meta(&*self.store, &output).await {
                    // Nobody knows whether the meta was written. When this worker asks for its next
                    // merge, the scheduler repeats this one, and the new output replaces the old.
                    tracing::warn!(tenant = %merge.tenant, output = %merge.output, %error, "a merged block may be without its meta");
                    return false;
                }
                self.compaction.add_merge(&inputs, &output);
                Progress::Succeeded
            }
            Ok(None) => {
                tracing::info!(tenant = %merge.tenant, output = %merge.output, "the scheduler has withdrawn a merge");
                return true;
            }
            Err(error) => {
                tracing::error!(tenant = %merge.tenant, blocks = ?merge.inputs, %error, "merging blocks failed");
                self.compaction.add_error();
                Progress::Failed(error.to_string())
            }
        };
        let succeeded = progress == Progress::Succeeded;
        self.report(merge, progress, stop).await;
        succeeded
    }

    /// Reports the end of a merge. If the scheduler cannot be reached, this worker gives up after
    /// some seconds. The scheduler will see the block in its next listing.
    async fn report(&self, merge: &Merge, progress: Progress, stop: &mut watch::Receiver<bool>) {
        let mut wait = PAUSE_FIRST;
        for _ in 0..REPORTS_MAX {
            match self.queue.update(merge.output, progress.clone()).await {
                Ok(_) => return,
                Err(error) => tracing::debug!(%error, "the end of a merge could not be reported"),
            }
            if pause(stop, wait).await {
                return;
            }
            wait = wait.saturating_mul(2);
        }
    }

    /// Tells the scheduler from time to time that the merge goes on. Returns when this worker does
    /// not have the merge any more.
    async fn report_until_withdrawn(&self, merge: &Merge) {
        let mut reports = tokio::time::interval(REPORT_EVERY);
        reports.tick().await;
        loop {
            reports.tick().await;
            // An error means that the scheduler cannot be reached. The merge may still be finished.
            if let Ok(false) = self.queue.update(merge.output, Progress::Running).await {
                return;
            }
        }
    }

    /// Writes the merged block without its meta. Returns the inputs and the meta, or None if this
    /// worker may not write it any more.
    async fn merge(&self, merge: &Merge) -> Result<Option<(Vec<Arc<BlockMeta>>, BlockMeta)>> {
        let inputs =
            try_join_all(merge.inputs.iter().map(|id| self.read_input(merge, *id))).await?;
        let output = self.merger.merge_into(&merge.tenant, merge.output, &inputs).await?;
        let mut output = complete_meta(&merge.tenant, output, &inputs)?;
        output.replaces.clone_from(&merge.replaces);
        // This process may have been stopped for hours, and the blocks that replace this output may
        // be gone. So check right before the meta is written that the merge is still handed out.
        let is_open = state::is_open(&*self.store, merge.output).await?;
        Ok(is_open.then_some((inputs, output)))
    }

    async fn read_input(&self, merge: &Merge, id: BlockId) -> Result<Arc<BlockMeta>> {
        let meta = match read_meta(&*self.store, &merge.tenant, id).await {
            // An expired block is marked, but its objects are still there.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                read_compacted_meta(&*self.store, &merge.tenant, id).await
            }
            meta => meta,
        };
        meta.map(Arc::new)
    }
}
