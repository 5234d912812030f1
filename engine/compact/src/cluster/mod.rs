//! The additions to the [scheduler](crate::scheduler) that only a cluster needs.
//!
//! ```text
//!  @cluster/scheduler ◀── swap ── Scheduler ◀── next, update ── Worker ──▶ patches, segments
//!                                   │ manifests, marks, deletions
//!                                   ▼
//!                              object store
//! ```
//!
//! | module | job |
//! |---|---|
//! | `election` | the object `@cluster/scheduler`: which process schedules |
//! | `metrics` | Tempo's metrics of its backend scheduler and worker |
//!
//! The election only saves work. Two schedulers at the same time do no harm, since each change of a
//! manifest is a compare-and-swap. Open jobs live in memory, so a new scheduler plans them again.

pub(crate) mod election;
mod metrics;

use std::sync::Arc;

use async_trait::async_trait;
pub use metrics::{SchedulerMetrics, WorkerMetrics};
use skein_base::error::Result;

/// The scheduler's knowledge of the other processes of its cluster.
#[derive(Clone)]
pub struct ClusterParts {
    /// The logs of ingesters.
    pub logs: Arc<dyn IngesterLogs>,
    /// Returns true while a member runs a version that knows neither markers nor manifests. Meanwhile
    /// no manifest is made and no job is handed out.
    pub has_old_members: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Divides the period of the scheduler's heartbeat.
    pub timer_speedup: u32,
}

/// The scheduler's knowledge of the logs of ingesters, which other ingesters take over after a
/// crash.
#[async_trait]
pub trait IngesterLogs: Send + Sync + 'static {
    /// Returns true if a log waits for another ingester, or is being read by one. Meanwhile no
    /// block is deleted, because that ingester looks among the blocks for the spans of the log.
    async fn is_any_waiting(&self) -> Result<bool>;
}

/// The logs of ingesters that have them on their own disks, where nobody else can take them.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogsOnDisk;

#[async_trait]
impl IngesterLogs for LogsOnDisk {
    async fn is_any_waiting(&self) -> Result<bool> {
        Ok(false)
    }
}
