//! Indexes new blocks, merges segments, rewrites blocks of Grafana Tempo, downsamples and deletes old
//! blocks, and erases traces on request.
//!
//! The [`scheduler`] decides and changes the manifests, and [`Worker`]s run its [`jobs`]. A single
//! process has one of each. Begin with [`scheduler`].
//!
//! | module | job |
//! |---|---|
//! | [`scheduler`] | plans jobs, applies their outcomes, and the order of steps that makes this safe |
//! | `queue` | the questions of a worker to the scheduler |
//! | `worker` | asks for jobs and runs them |
//! | [`jobs`] | index, downsample, purge, merge and rewrite |
//! | [`keep`] | the rules that keep traces beyond the retention |
//! | `processes` | the requests to all processes while traces are erased |
//! | [`cluster`] | elects the scheduler among several processes |
//! | `trigger` | has blocks indexed at once |
//! | `merger` | merges the spans of blocks |
//! | `memory` | estimates the memory of a merge |
//! | `uncounted` | a pool of memory that counts nothing |
//! | `parts` | replaces one large block by several |
//! | [`retention`] | marks and deletes blocks |
//! | `safeguards` | announces deletions, and holds back doubtful ones |
//! | [`verify`] | verifies stored objects, for `skein verify` and the scrubber |
//! | `read_only` | a store that is verified or restored from; counts and paces its requests |
//! | [`grace`] | keeps the files for a day when the settings retain less than before |
//! | [`holds`] | decides what may be destroyed while something can be undone |
//! | [`restore`] | brings back expired blocks, and merges a backup into the store |
//! | [`recoverable`] | finds the invisible traces that a restore or a cancellation can bring back |
//! | `repetition` | repeats finished deletions and masks |
//! | [`ids`] | reads the ids in a block, to look for erased traces |
//! | [`export`] | writes blocks for a Tempo |
//! | `backoff` | waiting times after failures |
//! | `metrics` | counters and gauges |
//!
//! Invariant CO-1: at any moment, also after a crash, each span is in a block with `meta.json`. A
//! block is marked only after the blocks with copies of its spans have their metas, or because of
//! its age or `max_bytes`. Only downsampling and deletions leave spans out of the copies. Copies do no
//! harm, since a span in two blocks counts once. Invariant CO-2: a block is deleted only after all
//! blocks that it replaced. Otherwise, these could become live again.

mod backoff;
pub mod cluster;
pub mod export;
pub mod grace;
pub mod holds;
pub mod ids;
pub mod jobs;
pub mod keep;
mod memory;
mod merger;
mod metrics;
mod parts;
mod processes;
mod queue;
mod read_only;
mod repetition;
pub mod restore;
pub mod retention;

pub mod recoverable;
mod safeguards;
pub mod scheduler;
mod trigger;
mod uncounted;
pub mod verify;
mod worker;

use std::time::Duration;

pub use merger::BlockMerger;
pub use metrics::CompactionMetrics;
pub use processes::{NoProcesses, Processes};
pub use queue::{Assignment, JobQueue, JobRequest, Progress};
pub use scheduler::{CycleReport, Scheduler, SchedulerParts};
use serde::{Deserialize, Serialize};
use skein_base::{
    clock::go_duration,
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::BlockMeta;
pub use trigger::IndexingTrigger;
pub use worker::Worker;

use self::keep::KeepRule;

/// Formats a list for a log field or an error message.
fn comma_separated<T: std::fmt::Display>(items: &[T]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// The settings `compactor.compaction`. The keys are those of Tempo, including those of its
/// scheduler for the number of inputs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CompactionSettings {
    /// The longest time that a block waits before it is indexed.
    #[serde(with = "go_duration")]
    pub compaction_window: Duration,
    /// The most traces of the small blocks that are merged at once.
    pub max_compaction_objects: u64,
    /// The most spans in a merged block. A merge holds all of them in memory, some 150 to 400 bytes
    /// per span. A block with more than half as many is never merged again. A block of Grafana
    /// Tempo with more spans is rewritten as several blocks. Tempo does not have this key.
    pub max_compaction_spans: u64,
    /// The most bytes of the small blocks that are merged at once.
    pub max_block_bytes: u64,
    /// The age at which a block is marked for deletion, counted from
    /// [`BlockMeta::created_unix_nano`]. 0 keeps blocks for ever.
    #[serde(with = "go_duration")]
    pub block_retention: Duration,
    /// How long the objects of a marked block stay, for queries that still read them.
    #[serde(with = "go_duration")]
    pub compacted_block_retention: Duration,
    /// In a cluster, the least time between marking and deleting a block. A write without an answer
    /// may still reach a bucket up to 15 minutes later, and could bring back the meta of a deleted
    /// block. Tempo does not have this key.
    #[serde(with = "go_duration")]
    pub late_request_wait: Duration,
    /// The number of blocks that are marked or deleted at the same time.
    pub retention_concurrency: usize,
    /// The longest time for marking or deleting a tenant's blocks in one go. Meanwhile the tenant
    /// gets no new job.
    #[serde(with = "go_duration")]
    pub max_time_per_tenant: Duration,
    /// The time between two looks for new blocks.
    #[serde(with = "go_duration")]
    pub compaction_cycle: Duration,
    /// This many small blocks are indexed, and so merged, without waiting.
    pub min_input_blocks: usize,
    /// Not used: an indexing job takes up to 64 blocks.
    pub max_input_blocks: usize,
    /// Blocks of this level, which tells how often their spans were copied, are not merged any
    /// more. 0 means no limit. Split traces are patched in any case.
    pub max_compaction_level: u32,
    /// Rewrites the blocks of Grafana Tempo into our own format, and applies retention to them. As
    /// long as this is off, they are only read. Tempo does not have this key.
    pub rewrite_tempo_blocks: bool,
    /// The least time between the starts of two passes of the scrubber. 0 turns it off. Tempo does
    /// not have this key, nor the next two.
    #[serde(with = "go_duration")]
    pub scrub_interval: Duration,
    /// The most bytes that the scrubber reads per second, on average.
    pub scrub_bytes_per_second: u64,
    /// The most store requests that the scrubber sends per second, on average.
    pub scrub_requests_per_second: u64,
    /// The memory for all jobs of a process. This is not a key: it is a share of the process's memory.
    #[serde(skip)]
    pub memory_bytes: u64,
    /// The rules that keep traces beyond `block_retention`. This is a key of a tenant's overrides.
    #[serde(skip)]
    pub keep: Vec<KeepRule>,
    /// The most bytes of all blocks of a tenant. 0 means no limit. This is a key of its overrides.
    #[serde(skip)]
    pub max_bytes: u64,
    /// The attributes of the custom rollup tables, sorted. This is a key of a tenant's overrides.
    #[serde(skip)]
    pub rollup_attributes: Vec<String>,
}

impl Default for CompactionSettings {
    fn default() -> Self {
        Self {
            compaction_window: Duration::from_hours(1),
            max_compaction_objects: 6_000_000,
            max_compaction_spans: 1_000_000,
            max_block_bytes: 107_374_182_400,
            block_retention: Duration::from_hours(14 * 24),
            compacted_block_retention: Duration::from_hours(1),
            late_request_wait: Duration::from_mins(30),
            retention_concurrency: 10,
            max_time_per_tenant: Duration::from_secs(300),
            compaction_cycle: Duration::from_secs(30),
            min_input_blocks: 2,
            max_input_blocks: 4,
            max_compaction_level: 0,
            rewrite_tempo_blocks: false,
            scrub_interval: Duration::from_hours(7 * 24),
            scrub_bytes_per_second: 1 << 20,
            scrub_requests_per_second: 1,
            memory_bytes: u64::MAX,
            keep: Vec::new(),
            max_bytes: 0,
            rollup_attributes: Vec::new(),
        }
    }
}

/// The settings that a tenant has of its own. The keys are those of Tempo's overrides.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TenantCompaction {
    /// Replaces [`CompactionSettings::block_retention`] if it is not 0.
    pub block_retention: Duration,
    /// Replaces [`CompactionSettings::compaction_window`] if it is not 0.
    pub compaction_window: Duration,
    /// Turns off merging and rewriting for the tenant. Its blocks are still indexed and downsampled, and
    /// they expire.
    pub compaction_disabled: bool,
    /// See [`CompactionSettings::keep`].
    pub keep: Vec<KeepRule>,
    /// See [`CompactionSettings::max_bytes`].
    pub max_bytes: u64,
    /// See [`CompactionSettings::rollup_attributes`].
    pub rollup_attributes: Vec<String>,
}

impl TenantCompaction {
    /// A `block_retention` with which no block expires: a hundred years. 0 would mean the common one.
    pub const ENDLESS_RETENTION: Duration = Duration::from_hours(100 * 365 * 24);
}

/// Returns the settings of single tenants. The scheduler asks again in every pass, so an
/// implementation may reload them.
pub trait TenantCompactions: Send + Sync + 'static {
    /// Returns the current settings of `tenant`.
    fn compaction(&self, tenant: &TenantId) -> TenantCompaction;
}

/// Uses the same settings for all tenants.
impl TenantCompactions for TenantCompaction {
    fn compaction(&self, _tenant: &TenantId) -> TenantCompaction {
        self.clone()
    }
}

impl CompactionSettings {
    /// Returns the settings for a tenant that has the settings `own`.
    pub fn of_tenant(&self, own: &TenantCompaction) -> Self {
        let or = |own: Duration, common: Duration| if own.is_zero() { common } else { own };
        Self {
            block_retention: or(own.block_retention, self.block_retention),
            compaction_window: or(own.compaction_window, self.compaction_window),
            keep: own.keep.clone(),
            max_bytes: own.max_bytes,
            rollup_attributes: own.rollup_attributes.clone(),
            ..self.clone()
        }
    }

    /// Returns the age at which only single kept traces are left. 0 means that blocks stay for ever.
    pub fn longest_retention(&self) -> Duration {
        if self.block_retention.is_zero() {
            return Duration::ZERO;
        }
        self.keep.iter().map(|rule| rule.kept_for).fold(self.block_retention, Duration::max)
    }

    /// Returns true if a block may be merged, marked and deleted. Blocks of Grafana Tempo may be
    /// changed only if `rewrite_tempo_blocks` is on, since a Tempo may still use them.
    pub fn may_change(&self, block: &BlockMeta) -> bool {
        block.tempo.is_none() || self.rewrite_tempo_blocks
    }

    /// Checks that compaction can work with these settings. Errors: `Invalid`, which names the key.
    pub fn validate(&self) -> Result<()> {
        let wrong = if self.compaction_window < Duration::from_secs(1) {
            "compaction_window must be at least 1s"
        } else if self.compaction_cycle.is_zero() {
            "compaction_cycle must be more than 0"
        } else if self.retention_concurrency == 0 {
            "retention_concurrency must be at least 1"
        } else if self.min_input_blocks < 2 {
            "min_input_blocks must be at least 2"
        } else if self.scrub_bytes_per_second == 0 {
            "scrub_bytes_per_second must be at least 1; scrub_interval: 0s turns scrubbing off"
        } else if self.scrub_requests_per_second == 0 {
            "scrub_requests_per_second must be at least 1; scrub_interval: 0s turns scrubbing off"
        } else {
            return Ok(());
        };
        Err(Error::invalid(format!("compactor.compaction.{wrong}")))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn settings_have_tempos_names_and_are_checked() {
        let read = |json: &str| serde_json::from_str::<CompactionSettings>(json);
        let settings = read(
            r#"{"block_retention": "48h", "compaction_window": "30m", "max_block_bytes": 1000}"#,
        )
        .unwrap();
        assert_eq!(
            (settings.block_retention, settings.compaction_window),
            (Duration::from_hours(48), Duration::from_secs(1_800))
        );
        settings.validate().unwrap();
        assert!(read(r#"{"block_retentoin": "48h"}"#).is_err());
        let error = read(r#"{"min_input_blocks": 1}"#).unwrap().validate().unwrap_err();
        assert!(error.message().contains("compactor.compaction.min_input_blocks"), "{error}");
        assert_eq!(
            serde_json::to_value(CompactionSettings::default()).unwrap()["block_retention"],
            "336h0m0s"
        );
    }

    #[test]
    fn a_tenant_without_own_settings_has_the_common_ones() {
        let settings = CompactionSettings::default();
        assert_eq!(settings.of_tenant(&TenantCompaction::default()), settings);
        let compaction_window = Duration::from_secs(60);
        let own = settings.of_tenant(&TenantCompaction { compaction_window, ..Default::default() });
        assert_eq!(own, CompactionSettings { compaction_window, ..settings });
    }
}
