//! Estimates the memory of a merge. The size of a block's file says little about it, because long
//! texts can compress a thousand times.

use skein_catalog::{BlockMeta, manifest::Totals};

/// The memory per span besides its values: its place in the order of the merged block.
const SPAN_BYTES: u64 = 100;

/// The assumed size of a span in a block whose meta lacks [`BlockMeta::unpacked_bytes`].
const USUAL_SPAN_BYTES: u64 = 300;

/// Returns the memory that a block adds to a merge, according to its meta. All its spans are held as
/// columns. One row group has three more copies while it is decoded and encoded. The new file is
/// held as pages, and in a buffer that grows.
pub(super) fn of_block(block: &BlockMeta) -> u64 {
    let guess = || block.total_spans.saturating_mul(USUAL_SPAN_BYTES).max(block.data_bytes);
    let unpacked_bytes = block.unpacked_bytes.unwrap_or_else(guess);
    let row_group_bytes = unpacked_bytes / u64::from(block.row_groups.max(1));
    unpacked_bytes
        .saturating_add(row_group_bytes.saturating_mul(3))
        .saturating_add(block.data_bytes.saturating_mul(3))
        .saturating_add(block.total_spans.saturating_mul(SPAN_BYTES))
}

/// Returns the memory that indexed blocks add to a merge, if a span has at least `span_bytes` without
/// compression.
pub(super) fn of_indexed(totals: &Totals, span_bytes: u64) -> u64 {
    let span_bytes = span_bytes.max(USUAL_SPAN_BYTES).saturating_add(SPAN_BYTES);
    totals.spans.saturating_mul(span_bytes).saturating_add(totals.bytes.saturating_mul(3))
}

/// Returns the memory that large values add to a merge. Their spans are few, and so share a row group.
pub(super) fn of_large_values(bytes: u64) -> u64 {
    bytes.saturating_mul(4)
}

/// Returns how many spans of a block of Grafana Tempo can be rewritten at a time in `memory_bytes`.
/// The block has `spans` spans, and its pages have `unpacked_bytes` without compression.
pub(super) fn spans_of_tempo(memory_bytes: u64, spans: u64, unpacked_bytes: u64) -> u64 {
    // The values have one copy more than in a merge: in the columns of Tempo.
    let values = (unpacked_bytes / spans.max(1)).saturating_mul(5);
    (memory_bytes / values.saturating_add(USUAL_SPAN_BYTES + SPAN_BYTES)).max(1)
}
