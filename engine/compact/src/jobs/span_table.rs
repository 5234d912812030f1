//! Chooses the blocks of a segment that get rows in its span table.
//!
//! A large block always does. Small blocks do if a segment consists mainly of them: their spans are too sparse
//! for minute tables, and a scan sends requests for each block. The span table serves any step with a few
//! requests per segment, and late spans do not make it stale.

use skein_catalog::{BlockMeta, manifest::Manifest};
use skein_summary::tables::{SpanTableBuilder, TableLimits};

/// A tenant with fewer blocks is scanned in few requests, so its small blocks wait until their segment is final.
const TENANT_BLOCKS_MIN: u64 = 32;
/// The room for the fixed parts of a batch, which the budget of a few hundred spans does not cover.
const SMALL_BATCH_BYTES: u64 = 4_096;

/// The rule by which the blocks of one segment enter its span table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Admission {
    limits: TableLimits,
    takes_small_blocks: bool,
}

impl Admission {
    /// Returns the rule for a segment with these `blocks`. See [`is_final`](skein_catalog::manifest::Tables::is_final).
    pub(super) fn of(
        blocks: &[&BlockMeta],
        manifest: &Manifest,
        limits: TableLimits,
        is_final: bool,
    ) -> Self {
        let small = || blocks.iter().filter(|meta| is_small(meta, limits));
        let small_spans: u64 = small().map(|meta| meta.total_spans).sum();
        let spans: u64 = blocks.iter().map(|meta| meta.total_spans).sum();
        let is_due = is_final || manifest.totals().blocks >= TENANT_BLOCKS_MIN;
        // A single block takes no more requests than a table.
        let takes_small_blocks = is_due && small().count() > 1 && 2 * small_spans >= spans;
        Self { limits, takes_small_blocks }
    }

    /// Returns true if the span table should have the block.
    pub(super) fn admits(&self, meta: &BlockMeta) -> bool {
        self.limits.admit_to_span_table(meta)
            || self.takes_small_blocks && is_small(meta, self.limits)
    }

    /// Starts the table. A batch ends when its rows take `memory_bytes`.
    pub(super) fn builder(&self, memory_bytes: u64) -> SpanTableBuilder {
        let mut builder = SpanTableBuilder::new(self.limits, memory_bytes);
        if self.takes_small_blocks {
            builder.add_budget(SMALL_BATCH_BYTES);
        }
        builder
    }
}

/// Downsampled blocks do not count, because downsampling always merges the small ones.
fn is_small(meta: &BlockMeta, limits: TableLimits) -> bool {
    meta.downsampled.is_none() && (1..limits.block_spans_min).contains(&meta.total_spans)
}
