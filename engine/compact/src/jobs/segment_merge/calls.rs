//! Writes the call table of a merged segment. A row group is taken from the table of its input if its
//! deletion vector is unchanged, and counted from its block otherwise.

use std::{collections::BTreeMap, iter::once, ops::Range, sync::Arc};

use futures::TryStreamExt;
use skein_base::error::Result;
use skein_catalog::{
    manifest::{IndexSegment, Tables},
    ranges::Ranges,
    segment::{IndexedBlock, SegmentWriter, VisibleBlock},
};
use skein_summary::calls::{CallDirectory, Connection, GroupCalls, decode_chunk};

use super::SegmentMerge;
use crate::jobs::{
    TableLimits,
    calls::{CallsWriter, TargetSearch, has_call_table},
    computed,
    loading::load_for_calls,
    reading::{BlockReads, GroupRows, bits_of, rows_in_group},
};

/// The row groups that are read while one is worked on.
const READS_AT_ONCE: usize = 4;

/// Appends the call table, and names it in `tables`. Counting ends at a corrupt block. Errors: those of
/// the store, `Data` for a corrupt segment.
pub(super) async fn write(
    merge: &SegmentMerge<'_>,
    limits: TableLimits,
    reads: &Arc<BlockReads>,
    tables: &mut Tables,
    out: &mut SegmentWriter,
) -> Result<()> {
    let (tenant, manifest, segments) = (merge.tenant, merge.manifest, &merge.segments);
    if tables.directory.is_none() && !has_call_table(manifest) {
        return Ok(());
    }
    let mut inputs: Vec<Arc<IndexSegment>> = merge.inputs.iter().map(|it| it.0.clone()).collect();
    inputs.retain(|input| input.totals.blocks > 0);
    let has_no_weights = |block: &IndexedBlock| block.meta.downsampled.is_none();
    let mut blocks = segments.visible(tenant, &manifest.segments, &inputs, &has_no_weights).await?;
    blocks.sort_by_key(|it| it.block.serial);
    let blocks: Arc<[VisibleBlock]> = blocks.into();
    let search = TargetSearch {
        tenant,
        manifest,
        segments: segments.clone(),
        reads: reads.clone(),
        new_blocks: Vec::new(),
        deletions: inputs.first().map(|input| input.clean_of.clone()).unwrap_or_default(),
    };
    let mut writer = CallsWriter::with_totals(search, blocks.clone(), limits.call_chunk_bytes);

    let mut counted: BTreeMap<u64, Vec<Range<u64>>> = BTreeMap::new();
    for input in &inputs {
        // Each version of the tables has its own definition of a call.
        let is_current = input.tables.as_ref().is_some_and(|it| it.version == Tables::VERSION);
        let Some(table) = input.call_table().filter(|_| is_current) else { continue };
        let directory = segments.section::<CallDirectory>(tenant, input, table.directory).await?;
        for (_, section) in &directory.0 {
            let bytes = segments.bytes(tenant, input, *section).await?;
            for group in computed(move || decode_chunk(&bytes)).await? {
                // Version 0.6.0 stored the calls to peers in a form that is no longer read.
                let has_peers = group.missing & Connection::PEERS != Connection::PEERS;
                if has_peers && group.is_current(&blocks) {
                    counted.entry(group.serial).or_default().push(group.rows.clone());
                    writer.add(group, out).await?;
                }
            }
        }
    }

    let (mut lacking, mut spans, mut is_partial) = (Vec::new(), 0_u64, false);
    for block in &*blocks {
        let own: Ranges = counted.remove(&block.block.serial).into_iter().flatten().collect();
        let rows = once(0..block.block.meta.total_spans).collect::<Ranges>().without(&own);
        if rows.is_empty() || reads.is_corrupt(block.block.meta.id) {
            continue;
        }
        if spans >= limits.backfill_spans_max {
            is_partial = true;
            break;
        }
        spans += rows.ranges().iter().map(|it| it.end - it.start).sum::<u64>();
        lacking.push((block.clone(), rows));
    }
    match count_blocks(&lacking, reads, &mut writer, out).await? {
        Ok(()) => tables.is_partial |= is_partial,
        Err(error) if lacking.iter().any(|(it, _)| reads.is_corrupt(it.block.meta.id)) => {
            tracing::warn!(%tenant, %error, "failed to complete the call table of an index segment; service graph queries will scan some of its blocks");
        }
        Err(error) => return Err(error),
    }
    tables.calls = writer.finish(out).await?;
    Ok(())
}

/// The inner error comes from reading a block, and leaves `writer` intact.
async fn count_blocks(
    blocks: &[(VisibleBlock, Ranges)],
    reads: &Arc<BlockReads>,
    writer: &mut CallsWriter<'_>,
    out: &mut SegmentWriter,
) -> Result<Result<()>> {
    let wanted = blocks.iter().map(|(it, rows)| (it.block.meta.clone(), rows.clone())).collect();
    let mut frames = reads.row_groups(wanted, READS_AT_ONCE, load_for_calls);
    loop {
        let (GroupRows { block, source, group, .. }, frame) = match frames.try_next().await {
            Ok(Some(next)) => next,
            ended => return Ok(ended.map(drop)),
        };
        let VisibleBlock { block, hidden } = &blocks[block].0;
        let (serial, hidden) = (block.serial, rows_in_group(&source, group, hidden));
        let counted = computed(move || {
            GroupCalls::count(serial, group, &frame, &!&bits_of(&hidden, frame.len()))
        });
        match reads.checked(&block.meta, counted.await).await {
            Ok(calls) => writer.add(calls, out).await?,
            Err(error) => return Ok(Err(error)),
        }
    }
}
