//! Writes the rollup tables of a merged segment. Rows are taken from the tables of the inputs, except
//! for stale seconds and for blocks that are in no table yet. These are counted from the blocks.
//!
//! So the result describes only rows that are visible now, and a deletion needs no step of its own.

use std::{ops::Range, slice, sync::Arc};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::error::Result;
use skein_catalog::{
    BlockMeta,
    manifest::Tables,
    ranges::Ranges,
    segment::{IndexedBlock, SegmentWriter, VisibleBlock},
};
use skein_summary::tables::{ChunkParts, CountedBlock, Reuse, TableChunk, TablesBuilder};

use super::SegmentMerge;
use crate::jobs::{
    JobLimits, computed,
    indexing::{LONG_TRACE_SECONDS, is_small},
    loading::load_for_tables,
    reading::{BlockReads, GroupRows, bits_of, rows_in_group},
};

/// The row groups, or the chunks, that are read while one is worked on.
const READS_AT_ONCE: usize = 4;

/// Rows that are counted from a block.
struct Recount {
    block: VisibleBlock,
    /// The rows of the row groups to read.
    rows: Ranges,
    /// None if the block is in no table yet.
    reuse: Option<Arc<Reuse>>,
}

/// A chunk of an input.
struct Reused {
    first_second: u64,
    input: usize,
    chunk: TableChunk,
    reuse: Arc<Reuse>,
}

#[derive(Default)]
struct Plan {
    members: Vec<(u64, Arc<BlockMeta>, CountedBlock)>,
    spans: u64,
    /// The spans of the members that are in no table yet.
    new_spans: u64,
    recounts: Vec<Recount>,
    reused: Vec<Reused>,
    reuses: Vec<Arc<Reuse>>,
    is_partial: bool,
}

/// Appends the tables. They are empty if a block that must be read is corrupt. Errors: those of the
/// store, `Data` for a corrupt segment.
pub(super) async fn write(
    merge: &SegmentMerge<'_>,
    limits: JobLimits,
    now_unix_nano: u64,
    reads: &Arc<BlockReads>,
    out: &mut SegmentWriter,
) -> Result<Tables> {
    let (mut plan, custom) = (Plan::default(), merge.manifest.rollup_attributes.as_slice());
    for input in 0..merge.inputs.len() {
        plan.add_input(merge, input, limits, now_unix_nano).await?;
    }
    let Plan { members, spans, recounts, mut reused, reuses, is_partial, .. } = plan;
    if members.is_empty() {
        return Ok(Tables::empty(custom));
    }
    let mut builder = TablesBuilder::new(limits.tables, custom, spans, limits.job_bytes() / 3);
    if merge.is_final(now_unix_nano) {
        builder.mark_final();
    }
    members
        .into_iter()
        .for_each(|(serial, meta, member)| builder.add_member(serial, &meta, member));
    reuses.iter().for_each(|reuse| builder.add_reuse(reuse));
    builder = match count_blocks(builder, &recounts, custom.into(), reads, out).await {
        Err(error) if recounts.iter().any(|it| reads.is_corrupt(it.block.block.meta.id)) => {
            tracing::warn!(tenant = %merge.tenant, %error, "failed to build the rollup tables of an index segment; metrics queries will scan its blocks");
            return Ok(Tables::empty(custom));
        }
        builder => builder?,
    };

    reused.sort_by_key(|it| it.first_second);
    let (whole, mut fetches) =
        (ChunkParts { durations: true, exemplars: true, spreads: true }, Vec::new());
    for Reused { input, chunk, reuse, .. } in reused {
        let reader = merge.table_reader(input);
        fetches.push(async move { (reader.chunk(chunk, whole).await, reuse) }.boxed());
    }
    let mut fetched = stream::iter(fetches).buffered(READS_AT_ONCE);
    while let Some((chunk, reuse)) = fetched.next().await {
        let added = computed(move || {
            builder.add_chunk(chunk?, &reuse)?;
            Ok(builder)
        });
        builder = added.await?;
        builder.write_chunks(out);
        out.drain().await?;
    }
    let closed = computed(move || {
        builder.close_chunks()?;
        Ok(builder)
    });
    let tables = closed.await?.finish(out)?;
    // Without a directory no progress is recorded, so another merge would do the same work.
    Ok(Tables { is_partial: is_partial && tables.directory.is_some(), ..tables })
}

impl Plan {
    async fn add_input(
        &mut self,
        merge: &SegmentMerge<'_>,
        input: usize,
        limits: JobLimits,
        now_unix_nano: u64,
    ) -> Result<()> {
        let (segment, list) = &merge.inputs[input];
        let is_final = merge.is_final(now_unix_nano);
        let is_admitted = |block: &IndexedBlock| {
            let is_lasting = is_lasting(block, &limits, now_unix_nano);
            limits.tables.admit(&block.meta, block.is_patch && !is_lasting)
                || is_lasting && is_one_of_many(merge, &block.meta, &limits)
                || is_final && block.meta.downsampled.is_none() && block.meta.total_spans > 0
        };
        if segment.totals.blocks == 0 || !list.blocks.iter().any(|block| is_admitted(block)) {
            return Ok(());
        }
        let (all, own) = (&merge.manifest.segments, slice::from_ref(segment));
        let blocks =
            merge.segments.visible(merge.tenant, all, own, &|_: &IndexedBlock| true).await?;
        let custom = &merge.manifest.rollup_attributes;
        let is_reusable = segment.tables.as_ref().is_some_and(|it| it.are_for(custom));
        let old = if is_reusable { merge.table_reader(input).directory().await? } else { None };
        let old = old.and_then(|directory| {
            let reuse = Reuse::of(&directory, &directory.stale_seconds(&blocks)?, limits.tables);
            Some((directory, reuse.recounted(), Arc::new(reuse)))
        });
        if let Some((directory, _, reuse)) = &old {
            self.reuses.push(reuse.clone());
            for (first_second, chunk) in reuse.chunks(directory) {
                let (chunk, reuse) = (chunk.clone(), reuse.clone());
                self.reused.push(Reused { first_second, input, chunk, reuse });
            }
        }
        for block in blocks {
            let (serial, spans) = (block.block.serial, block.block.meta.total_spans);
            let known = old
                .as_ref()
                .and_then(|(it, seconds, reuse)| Some((it.members.get(&serial)?, seconds, reuse)));
            let (groups, rows, reuse): (_, Vec<Range<u64>>, _) = match known {
                Some((member, recounted, reuse)) => {
                    let stale = member.groups.iter().filter(|(_, own)| own.meets(recounted));
                    let rows = stale.map(|(rows, _)| rows.clone()).collect();
                    (member.groups.clone(), rows, Some(reuse.clone()))
                }
                None if !is_admitted(&block.block) => continue,
                None if self.new_spans >= limits.tables.backfill_spans_max => {
                    self.is_partial = true;
                    continue;
                }
                None => {
                    self.new_spans += spans;
                    (Vec::new(), std::iter::once(0..spans).collect(), None)
                }
            };
            self.spans += spans;
            let member = CountedBlock { hidden: block.hidden.clone(), groups };
            self.members.push((serial, block.block.meta.clone(), member));
            if !rows.is_empty() {
                self.recounts.push(Recount { block, rows: rows.into_iter().collect(), reuse });
            }
        }
        Ok(())
    }
}

/// Returns true if the rows of a patch are as likely to stay as those of any other block. With little
/// memory, even a full patch is too small for an indexing job to count it.
fn is_lasting(patch: &IndexedBlock, limits: &JobLimits, now_unix_nano: u64) -> bool {
    let (meta, long_nanos) = (&patch.meta, LONG_TRACE_SECONDS * 1_000_000_000);
    !is_small(meta.total_spans, crate::memory::of_block(meta), limits)
        && patch.longest_trace_nanos <= long_nanos
        && now_unix_nano.saturating_sub(meta.created_unix_nano) >= long_nanos
}

/// Returns true if a block will not grow any more, and its segment has enough spans for tables. With
/// little memory no single block has enough, and a query would have to open all of them.
pub(super) fn is_one_of_many(
    merge: &SegmentMerge<'_>,
    meta: &BlockMeta,
    limits: &JobLimits,
) -> bool {
    let spans: u64 = merge.inputs.iter().map(|(segment, _)| segment.totals.spans).sum();
    spans >= limits.tables.block_spans_min
        && meta.downsampled.is_none()
        && !is_small(meta.total_spans, crate::memory::of_block(meta), limits)
}

async fn count_blocks(
    mut builder: TablesBuilder,
    recounts: &[Recount],
    custom: Arc<[String]>,
    reads: &Arc<BlockReads>,
    out: &mut SegmentWriter,
) -> Result<TablesBuilder> {
    let wanted = recounts.iter().map(|it| (it.block.block.meta.clone(), it.rows.clone())).collect();
    let load = move |rows: GroupRows| load_for_tables(rows, custom.clone());
    let mut frames = reads.row_groups(wanted, READS_AT_ONCE, load);
    while let Some((GroupRows { block, source, group, .. }, frame)) = frames.try_next().await? {
        let Recount { block, reuse, .. } = &recounts[block];
        let (serial, reuse) = (block.block.serial, reuse.clone());
        let hidden = rows_in_group(&source, group, &block.hidden);
        let added = computed(move || {
            let rows = !&bits_of(&hidden, frame.len());
            builder.add_frame(serial, &frame, &rows, reuse.as_deref())?;
            Ok(builder)
        });
        builder = reads.checked(&block.block.meta, added.await).await?;
        builder.write_chunks(out);
        out.drain().await?;
    }
    Ok(builder)
}
