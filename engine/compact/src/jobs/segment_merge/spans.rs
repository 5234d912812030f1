//! Writes the span table of a merged segment. Batches of the inputs are copied without decoding them.
//! A batch with a dropped block is built again from its other blocks, so a deletion needs no step of
//! its own.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use futures::{FutureExt, StreamExt, TryStreamExt, future::try_join, stream};
use skein_base::error::Result;
use skein_catalog::{
    manifest::Tables,
    ranges::Ranges,
    segment::{IndexedBlock, SegmentWriter},
};
use skein_summary::{attributes::FrameAttributes, tables::SpanBatch};

use super::{SegmentMerge, tables::is_one_of_many};
use crate::jobs::{
    JobLimits, computed,
    loading::load_all,
    reading::{BlockReads, GroupRows},
    span_table::Admission,
};

/// With two, the next row group is read while the present one is worked on.
const READS_AT_ONCE: usize = 2;
/// The most batches that are fetched at the same time.
const COPIES_AT_ONCE: u64 = 8;
/// Smaller batches are combined, since each costs a query several requests.
const BATCH_ROWS_MIN: u64 = 150_000;

/// Appends the span table, and names it in `tables`. Reading ends at a corrupt block. Errors: those of the
/// store, `Data` for a corrupt segment.
pub(super) async fn write(
    merge: &SegmentMerge<'_>,
    limits: JobLimits,
    reads: &Arc<BlockReads>,
    tables: &mut Tables,
    out: &mut SegmentWriter,
) -> Result<()> {
    let admission = admission_of(merge, limits, tables.is_final);
    let mut builder = admission.builder(limits.job_bytes() / 3);
    let (mut copied, mut copied_spans) = (BTreeMap::<u64, Vec<Range<u64>>>::new(), 0);
    let (mut fetches, mut largest) = (Vec::new(), 1);
    for (input, batch) in reusable_batches(merge).await? {
        largest = batch.body.bytes.max(largest);
        let fetch = |section| merge.segments.bytes(merge.tenant, &merge.inputs[input].0, section);
        let both = try_join(fetch(batch.body), fetch(batch.head));
        fetches.push(async move { both.await.map(|bytes| (batch, bytes)) }.boxed());
    }
    // The builder has no rows yet, so the copies can use its memory.
    let at_once = (limits.job_bytes() / 3 / largest).clamp(1, COPIES_AT_ONCE);
    let mut fetched = stream::iter(fetches).buffered(at_once as usize);
    while let Some((batch, (body, head))) = fetched.try_next().await? {
        batch
            .groups
            .iter()
            .for_each(|it| copied.entry(it.serial).or_default().push(it.rows.clone()));
        copied_spans += batch.rows();
        builder.append_batch(batch, [&body, &head], out);
        out.drain().await?;
    }

    let (mut blocks, mut wanted, mut spans, mut is_partial) =
        (Vec::<Arc<IndexedBlock>>::new(), Vec::new(), 0, false);
    for (segment, list) in &merge.inputs {
        for block in &list.blocks {
            let all: Ranges = std::iter::once(0..block.meta.total_spans).collect();
            let rows =
                all.without(&Ranges::from_iter(copied.remove(&block.serial).unwrap_or_default()));
            let is_admitted =
                admission.admits(&block.meta) || is_one_of_many(merge, &block.meta, &limits);
            if rows.is_empty() || segment.dropped.contains(block.serial) || !is_admitted {
                continue;
            }
            is_partial = spans >= limits.tables.backfill_spans_max;
            if !is_partial {
                spans += block.meta.total_spans;
                wanted.push((block.meta.clone(), rows));
                blocks.push(block.clone());
            }
        }
    }
    let mut frames = reads.row_groups(wanted, READS_AT_ONCE, load_all);
    loop {
        let (GroupRows { block, group, .. }, frame) = match frames.try_next().await {
            Ok(Some(next)) => next,
            Ok(None) => break,
            Err(error) if blocks.iter().any(|it| reads.is_corrupt(it.meta.id)) => {
                tracing::warn!(tenant = %merge.tenant, %error, "failed to complete the span table of an index segment; queries will scan the remaining blocks");
                break;
            }
            Err(error) => return Err(error),
        };
        let block = blocks[block].clone();
        builder = computed(move || {
            builder
                .add_frame(block.serial, &block.meta, group, &frame, &FrameAttributes::of(&frame)?)
                .map(|()| builder)
        })
        .await?;
        builder.write_batches(out);
        out.drain().await?;
    }
    let table = computed(move || builder.close_batch().map(|()| builder)).await?.finish(out)?;
    // If no new batch was small enough to keep, another merge would repeat the same work.
    tables.is_partial |= is_partial && table.spans > copied_spans;
    tables.spans = Some(table);
    Ok(())
}

fn admission_of(merge: &SegmentMerge<'_>, limits: JobLimits, is_final: bool) -> Admission {
    let mut metas = Vec::new();
    for (segment, list) in &merge.inputs {
        let stored = list.blocks.iter().filter(|block| segment.stores(block.serial));
        metas.extend(stored.map(|block| &*block.meta));
    }
    Admission::of(&metas, merge.manifest, limits.tables, is_final)
}

/// Returns the batches to copy, each with the position of its input.
async fn reusable_batches(merge: &SegmentMerge<'_>) -> Result<Vec<(usize, SpanBatch)>> {
    let mut batches = Vec::new();
    for input in 0..merge.inputs.len() {
        let reader = merge.table_reader(input);
        let directory = reader.span_directory().await?;
        let is_whole = |batch: &&SpanBatch| {
            !batch.groups.iter().any(|it| reader.segment.dropped.contains(it.serial))
        };
        batches.extend(directory.0.iter().filter(is_whole).map(|it| (input, it.clone())));
    }
    // A backfill must keep what it has, or it might never reach the last block.
    let is_backfill = merge.inputs.len() == 1
        || merge.inputs.iter().any(|(it, _)| it.tables.as_ref().is_some_and(|it| it.is_partial));
    if !is_backfill && batches.iter().filter(|it| it.1.rows() < BATCH_ROWS_MIN).count() > 1 {
        batches.retain(|it| it.1.rows() >= BATCH_ROWS_MIN);
    }
    Ok(batches)
}
