//! Writes the rollup tables of a merged segment. Rows are taken from the tables of the inputs, except
//! for stale seconds and for blocks that are in no table yet. These are counted from the blocks.
//!
//! So the result describes only rows that are visible now, and a deletion needs no step of its own.

use std::{ops::Range, slice, sync::Arc};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::error::Result;
use skein_catalog::{
    manifest::Tables,
    ranges::Ranges,
    segment::{IndexedBlock, SegmentWriter, VisibleBlock},
};
use skein_summary::tables::{
    ChunkParts, Member, TableChunk, TableDirectory, TablesBuilder, rows_starting_in,
};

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
    /// Only spans that start in these seconds count. None means all.
    seconds: Option<Arc<Ranges>>,
}

/// A chunk of an input.
struct Reused {
    first_second: u64,
    input: usize,
    chunk: TableChunk,
    /// The seconds that are left out.
    recounted: Arc<Ranges>,
}

#[derive(Default)]
struct Plan {
    members: Vec<(u64, Member)>,
    spans: u64,
    /// The spans of the members that are in no table yet.
    new_spans: u64,
    recounts: Vec<Recount>,
    reused: Vec<Reused>,
    /// The directories of the reused chunks, each with the seconds that are left out.
    directories: Vec<(Arc<TableDirectory>, Arc<Ranges>)>,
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
    let Plan { members, spans, recounts, mut reused, directories, is_partial, .. } = plan;
    if members.is_empty() {
        return Ok(Tables::empty(custom));
    }
    let mut builder = TablesBuilder::new(limits.tables, custom, spans, limits.job_bytes() / 3);
    members.into_iter().for_each(|(serial, member)| builder.add_member(serial, member));
    for (directory, recounted) in directories {
        builder.add_gaps(&directory, &recounted);
    }
    builder = match count_blocks(builder, &recounts, custom.into(), reads, out).await {
        Err(error) if recounts.iter().any(|it| reads.is_corrupt(it.block.block.meta.id)) => {
            tracing::warn!(tenant = %merge.tenant, %error, "failed to build the rollup tables of an index segment; metrics queries will scan its blocks");
            return Ok(Tables::empty(custom));
        }
        builder => builder?,
    };

    reused.sort_by_key(|it| it.first_second);
    let (whole, mut fetches) = (ChunkParts { durations: true, exemplars: true }, Vec::new());
    for Reused { input, chunk, recounted, .. } in reused {
        let reader = merge.table_reader(input);
        fetches.push(async move { (reader.chunk(chunk, whole).await, recounted) }.boxed());
    }
    let mut fetched = stream::iter(fetches).buffered(READS_AT_ONCE);
    while let Some((chunk, recounted)) = fetched.next().await {
        let added = computed(move || {
            builder.add_chunk(chunk?, &recounted)?;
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
        let is_admitted = |block: &IndexedBlock| {
            limits
                .tables
                .admit(&block.meta, block.is_patch && !is_lasting(block, &limits, now_unix_nano))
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
            let recounted = directory.seconds_to_recount(&directory.stale_seconds(&blocks)?);
            Some((directory, Arc::new(recounted)))
        });
        if let Some((directory, recounted)) = &old {
            self.directories.push((directory.clone(), recounted.clone()));
            for (first_second, chunk) in directory.base_chunks() {
                let (chunk, recounted) = (chunk.clone(), recounted.clone());
                self.reused.push(Reused { first_second, input, chunk, recounted });
            }
        }
        for block in blocks {
            let (serial, spans) = (block.block.serial, block.block.meta.total_spans);
            let known =
                old.as_ref().and_then(|(it, seconds)| Some((it.members.get(&serial)?, seconds)));
            let (groups, rows, seconds): (_, Vec<Range<u64>>, _) = match known {
                Some((member, recounted)) => {
                    let stale = member.groups.iter().filter(|(_, own)| own.meets(recounted));
                    let rows = stale.map(|(rows, _)| rows.clone()).collect();
                    (member.groups.clone(), rows, Some(recounted.clone()))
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
            self.members.push((serial, Member { hidden: block.hidden.clone(), groups }));
            if !rows.is_empty() {
                self.recounts.push(Recount { block, rows: rows.into_iter().collect(), seconds });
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
        let Recount { block, seconds, .. } = &recounts[block];
        let (serial, seconds) = (block.block.serial, seconds.clone());
        let hidden = rows_in_group(&source, group, &block.hidden);
        let added = computed(move || {
            let mut rows = !&bits_of(&hidden, frame.len());
            if let Some(seconds) = seconds {
                rows = &rows & &rows_starting_in(&frame, &seconds)?;
            }
            builder.add_frame(serial, &frame, &rows)?;
            Ok(builder)
        });
        builder = reads.checked(&block.block.meta, added.await).await?;
        builder.write_chunks(out);
        out.drain().await?;
    }
    Ok(builder)
}
