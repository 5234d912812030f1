//! Compaction merges many small blocks into few large ones. Retention deletes old blocks.
//!
//! In a single process, both run in the [`scheduler`], which works tenant by tenant: it selects
//! blocks, merges them, writes the merged block, and marks the inputs as compacted, so that
//! retention deletes them later. In a [`cluster`], one process decides and others merge. Begin
//! with [`scheduler`].
//!
//! | module | job |
//! |---|---|
//! | [`select`](mod@select) | decides which blocks to merge; a pure function |
//! | `merger` | merges the spans of blocks |
//! | `memory` | estimates the memory of a merge |
//! | `parts` | replaces one large block by several |
//! | [`retention`] | marks and deletes old blocks |
//! | `safeguards` | announces deletions, and holds back doubtful ones |
//! | [`scheduler`] | the loop, and the order of steps that makes it safe |
//! | [`cluster`] | the same work by several processes |
//! | [`export`] | writes blocks for a Tempo |
//! | `backoff` | blocks that wait after a failed merge |
//! | `metrics` | counters and gauges |
//!
//! Invariant CO-1: at any moment, also after a crash, each span of the inputs is in exactly one
//! live block. This holds because `meta.json` of the merged block lists the blocks that it
//! replaces, and [`Blocklist`](skein_catalog::Blocklist) ignores them whether or not they are
//! marked yet. Invariant CO-2: a block is deleted only after all blocks that it replaced are
//! marked. Otherwise, the replaced blocks would become live again.

mod backoff;
pub mod cluster;
pub mod export;
mod memory;
mod merger;
mod metrics;
mod parts;
pub mod retention;
mod safeguards;
pub mod scheduler;
pub mod select;
#[cfg(test)]
mod span_lists;

use std::time::Duration;

pub use merger::BlockMerger;
pub use metrics::CompactionMetrics;
pub use scheduler::{Merger, Scheduler};
pub use select::{Job, select};
use serde::{Deserialize, Serialize};
use skein_base::{
    clock::go_duration,
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::BlockMeta;

/// The settings `compactor.compaction`. The keys are those of Tempo, including those of its
/// scheduler for the number of inputs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CompactionSettings {
    /// Only blocks that end in the same window of this length are merged.
    #[serde(with = "go_duration")]
    pub compaction_window: Duration,
    /// The most traces in a merged block.
    pub max_compaction_objects: u64,
    /// The most spans in a merged block. A merge holds all of them in memory, some 150 to 400 bytes
    /// per span. A block with more than half as many is never merged again. A block of Grafana
    /// Tempo with more spans is rewritten as several blocks. Tempo does not have this key.
    pub max_compaction_spans: u64,
    /// The largest merged block in bytes.
    pub max_block_bytes: u64,
    /// The age at which a block is marked for deletion, counted from
    /// [`BlockMeta::created_unix_nano`]. 0 keeps blocks for ever.
    #[serde(with = "go_duration")]
    pub block_retention: Duration,
    /// How long the objects of a marked block stay, for queries that still read them.
    #[serde(with = "go_duration")]
    pub compacted_block_retention: Duration,
    /// The number of blocks that are marked or deleted at the same time.
    pub retention_concurrency: usize,
    /// The longest time spent on one tenant before the next has its turn. Not used in a cluster,
    /// where the tenants take turns after each merge.
    #[serde(with = "go_duration")]
    pub max_time_per_tenant: Duration,
    /// The time between two passes over the tenants.
    #[serde(with = "go_duration")]
    pub compaction_cycle: Duration,
    /// The fewest inputs of a merge.
    pub min_input_blocks: usize,
    /// The most inputs of a merge.
    pub max_input_blocks: usize,
    /// Blocks of this level, which tells how often their spans were merged, are not merged any
    /// more. 0 means no limit.
    pub max_compaction_level: u32,
    /// Rewrites the blocks of Grafana Tempo into our own format, and applies retention to them. As
    /// long as this is off, they are only read. Tempo does not have this key.
    pub rewrite_tempo_blocks: bool,
    /// The memory for the merges of a process, which runs one at a time. This is not a key: it is a
    /// share of the process's memory.
    #[serde(skip)]
    pub memory_bytes: u64,
}

impl Default for CompactionSettings {
    fn default() -> Self {
        Self {
            compaction_window: Duration::from_secs(3_600),
            max_compaction_objects: 6_000_000,
            max_compaction_spans: 1_000_000,
            max_block_bytes: 107_374_182_400,
            block_retention: Duration::from_secs(14 * 24 * 3_600),
            compacted_block_retention: Duration::from_secs(3_600),
            retention_concurrency: 10,
            max_time_per_tenant: Duration::from_secs(300),
            compaction_cycle: Duration::from_secs(30),
            min_input_blocks: 2,
            max_input_blocks: 4,
            max_compaction_level: 0,
            rewrite_tempo_blocks: false,
            memory_bytes: u64::MAX,
        }
    }
}

/// The settings that a tenant has of its own. The keys are those of Tempo's overrides.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TenantCompaction {
    /// Replaces [`CompactionSettings::block_retention`] if it is not 0.
    pub block_retention: Duration,
    /// Replaces [`CompactionSettings::compaction_window`] if it is not 0.
    pub compaction_window: Duration,
    /// Turns off merging for the tenant. Retention still runs.
    pub compaction_disabled: bool,
}

impl TenantCompaction {
    /// A `block_retention` with which no block expires: a hundred years. 0 would mean the common one.
    pub const ENDLESS_RETENTION: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);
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
        *self
    }
}

impl CompactionSettings {
    /// Returns the settings for a tenant that has the settings `own`.
    pub fn of_tenant(&self, own: &TenantCompaction) -> Self {
        let or = |own: Duration, common: Duration| if own.is_zero() { common } else { own };
        Self {
            block_retention: or(own.block_retention, self.block_retention),
            compaction_window: or(own.compaction_window, self.compaction_window),
            ..self.clone()
        }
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
        } else if self.max_input_blocks < self.min_input_blocks {
            "max_input_blocks must not be less than min_input_blocks"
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
            (Duration::from_secs(48 * 3_600), Duration::from_secs(1_800))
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
}
