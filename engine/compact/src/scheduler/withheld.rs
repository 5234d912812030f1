//! Replaces the blocks that have reappeared with erased traces. Their other spans are copied, because
//! nothing proves that other blocks have them. Duplicates count once.

use skein_base::{clock::Stopwatch, error::Result};
use skein_blocks::open_block::OpenBlock;
use skein_catalog::{
    BlockMeta, WithheldBlock,
    meta::{DATA_NAME, write_meta},
    ranges::Ranges,
};
use skein_spans::BlockId;
use skein_store::corruption;

use super::pass::Pass;
use crate::jobs::filtering::copy_rows;

/// A block is copied in memory, and Tempo blocks can be far larger than ours.
const TEMPO_BYTES_MAX: u64 = 32 << 20;

/// Returns true if a block was replaced. One that fails stays withheld, and holds up nothing else.
pub(super) async fn replace_withheld(pass: &Pass<'_>, blocks: &[WithheldBlock]) -> bool {
    let (watch, mut is_any_replaced) = (Stopwatch::start(), false);
    for withheld in blocks {
        if is_any_replaced && watch.elapsed() > pass.settings.max_time_per_tenant {
            break;
        }
        let (tenant, block, traces) = (pass.id, withheld.meta.id, withheld.traces.len());
        match Box::pin(replace(pass, withheld)).await {
            Ok(()) => {
                tracing::warn!(%tenant, %block, traces, "a block with erased traces has reappeared, probably from an old copy of the store; they were erased again");
                is_any_replaced = true;
            }
            Err(error) => {
                tracing::error!(%tenant, %block, traces, %error, "failed to replace a block that has reappeared with erased traces; queries skip it")
            }
        }
    }
    is_any_replaced
}

async fn replace(
    pass: &Pass<'_>,
    WithheldBlock { meta, traces, .. }: &WithheldBlock,
) -> Result<()> {
    let is_copyable =
        pass.settings.may_change(meta) && !meta.no_compaction && meta.data_bytes <= TEMPO_BYTES_MAX;
    if meta.tempo.is_some() && !is_copyable {
        let problem = "this Tempo block has erased traces and cannot be rewritten; move its directory out of the store";
        return Err(corruption::found(&meta.object_path(DATA_NAME), problem));
    }
    let block = OpenBlock::open(pass.parts.store.clone(), meta.clone()).await?;
    let others = block.index().traces.all().filter(|(id, _)| traces.binary_search(id).is_err());
    let rows: Ranges = others.map(|(_, rows)| rows.start as u64..rows.end as u64).collect();
    let copy = copy_rows(pass.store, meta, &block, &rows, BlockId::random()).await?;
    // Without a marker, the copy gives the manifest a new epoch, and open requests wait for it.
    write_meta(pass.store, &BlockMeta { replaces: vec![meta.id], ..copy }).await
}
