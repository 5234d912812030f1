//! Compaction and retention in a cluster: one scheduler, any number of workers.
//!
//! ```text
//!  @cluster/scheduler ◀── swap ── ClusterScheduler ◀── next, update ── Worker ──▶ block
//!                                   │ marks and deletes blocks            │
//!                                   ▼                                     ▼
//!                                         object store
//! ```
//!
//! | module | job |
//! |---|---|
//! | `state` | the object `@cluster/scheduler` |
//! | [`scheduler`] | becomes the scheduler, and answers workers |
//! | `handout` | decides which merge a worker gets |
//! | `upkeep` | marks and deletes blocks |
//! | [`worker`] | asks for merges and does them |
//! | `metrics` | Tempo's metrics of its backend scheduler and worker |
//!
//! A merge has these steps. After each step, every span is in exactly one live block. This holds
//! even if a process stops for ever, or continues after a long pause:
//!
//! 1. The scheduler writes the merge into `@cluster/scheduler`: inputs, id of the output, and the
//!    blocks that the output replaces. Then a worker gets it.
//! 2. The worker writes the objects of the output.
//! 3. The worker checks that the merge is still handed out, and writes `meta.json`. From here on
//!    the output is live, and its inputs are not.
//! 4. The scheduler sees the output and removes the merge from `@cluster/scheduler`.
//! 5. Later it marks the inputs as compacted, and later still it deletes them.
//!
//! These rules make it safe:
//!
//! | rule | without it |
//! |---|---|
//! | C1: a merge is repeated only with the same inputs, and its new output replaces the old one too. Until it ends, its inputs are in no other merge | the old output arrives late, and spans are in two live blocks |
//! | C2: inputs are marked only when every listing has ended that began before the output was written | a listing misses the output and the inputs |
//! | C3: marked blocks are deleted only when they are live in no process's catalog any more, and no block that they replace can still arrive in the store | a query reads a deleted block, or a replaced one comes back |
//! | C4: a block is deleted only when all blocks that it replaced are marked | a replaced block comes back |
//! | C5: a new scheduler lists the blocks after it has become the scheduler | it merges blocks that were merged already |
//! | C6: a merged block is merged again only when its inputs are marked | a process may know the inputs and the second output, but not yet the first one. The second output does not name the inputs, so the inputs stay live too, and spans count twice |
//!
//! A large block of Grafana Tempo is rewritten as several blocks, its parts, and the output only
//! lists them. The worker writes the parts with their metas in step 2. They do not count before the
//! list, so nothing else changes.
//!
//! A merge that fails again and again is withdrawn: it stays in `@cluster/scheduler`, but no worker
//! may finish it. When none of its outputs can still arrive, its inputs are free for other merges.

mod handout;
mod metrics;
pub mod scheduler;
mod state;
mod upkeep;
pub mod worker;

use async_trait::async_trait;
pub use metrics::{SchedulerMetrics, WorkerMetrics};
pub use scheduler::{ClusterScheduler, SchedulerParts};
use serde::{Deserialize, Deserializer, Serializer, de::Error as _};
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::BlockMeta;
use skein_spans::BlockId;
pub use worker::Worker;

/// A merge for a worker.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Merge {
    /// The tenant that owns the blocks.
    #[serde(serialize_with = "write_tenant", deserialize_with = "read_tenant")]
    pub tenant: TenantId,
    /// The id of the merged block. It also names the merge.
    pub output: BlockId,
    /// The blocks to merge.
    pub inputs: Vec<BlockId>,
    /// The blocks that the merged block replaces: the inputs, the outputs of earlier attempts, and
    /// other blocks that ingesters may still write with the same spans.
    pub replaces: Vec<BlockId>,
}

fn write_tenant<S: Serializer>(tenant: &TenantId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(tenant.as_str())
}

fn read_tenant<'de, D: Deserializer<'de>>(deserializer: D) -> Result<TenantId, D::Error> {
    TenantId::parse(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// The news of a worker about its merge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The worker is still merging.
    Running,
    /// The merged block is in the store, with its meta.
    Succeeded,
    /// The merge failed for this reason, and its meta will never be written. A worker that does not
    /// know whether its meta was written says nothing.
    Failed(String),
}

/// Hands out merges. These are the two questions of Tempo's service `BackendScheduler`.
#[async_trait]
pub trait MergeQueue: Send + Sync + 'static {
    /// Returns the next merge for a worker, or None if there is nothing to merge. `worker` must be
    /// unique among the living workers: if a worker asks while it has an unfinished merge, that
    /// merge counts as given up and is repeated. Errors: `Unavailable` if the scheduler cannot be
    /// reached.
    async fn next(&self, worker: &str) -> Result<Option<Merge>>;

    /// Receives the news about the merge into `output`. Returns false if the worker does not have
    /// this merge any more; then it must give it up. Errors: `Unavailable` if the scheduler cannot
    /// be reached.
    async fn update(&self, output: BlockId, progress: Progress) -> Result<bool>;
}

/// The scheduler's knowledge of the logs of ingesters, which other ingesters take over after a
/// crash.
#[async_trait]
pub trait IngesterLogs: Send + Sync + 'static {
    /// Returns true if a log waits for another ingester, or is being read by one. Meanwhile no
    /// block is deleted, because that ingester looks among the blocks for the spans of the log.
    async fn is_any_waiting(&self) -> Result<bool>;

    /// Returns the other ids under which the spans of a block may still be written, by ingesters
    /// that have read the same log. `block` was written by an ingester. A merge of `block` also
    /// replaces the blocks with these ids. Otherwise, spans would be in two live blocks if such a
    /// block arrived after the merge.
    fn other_ids(&self, block: &BlockMeta) -> Vec<BlockId>;
}

/// The logs of ingesters that have them on their own disks, where nobody else can take them.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogsOnDisk;

#[async_trait]
impl IngesterLogs for LogsOnDisk {
    async fn is_any_waiting(&self) -> Result<bool> {
        Ok(false)
    }

    fn other_ids(&self, _block: &BlockMeta) -> Vec<BlockId> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests;
