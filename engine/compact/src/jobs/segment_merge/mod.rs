//! A segment merge: makes one segment of several. It writes no block, so it may run beside an indexing job. It reads
//! only sections, unless it cleans them of a deletion, brings rollup tables up to date, or
//! [migrates](super::migration) its input.
//!
//! | module | job |
//! |---|---|
//! | `postings` | merges `traces` and `values` as sorted streams |
//! | `comparison` | finds the traces that the inputs may share with segments beyond the lookback window |
//! | `cleaning` | removes all that the sections say about purged rows |
//! | `tables` | merges the rollup tables, and counts the rows that they lack |
//! | `calls`, `spans` | do the same for the call table and the span table |

mod calls;
mod cleaning;
mod comparison;
mod postings;
mod spans;
mod tables;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    manifest::{DiscardedBy, IndexSegment, Manifest, TracePart},
    ranges::Ranges,
    segment::{
        Blocks, DeletionVectors, IndexSegments, IndexedBlock, IndexedColumn, Posting, Postings,
        Section, SegmentWriter, TRACE_HASH_BITS, VALUE_HASH_BITS,
    },
};
use skein_spans::BlockId;
use skein_summary::{columns::merge_columns, names::MergedNames, tables::TableReader};

use self::{cleaning::Cleaning, postings::MergedPostings};
use super::{
    FINAL_BLOCKS_MIN, FINAL_SPANS_MIN, HIDES_MAX, Job, JobRunner, Outcome, SEGMENT_TIMES_MAX,
    deletions::Deletions,
    discarded::DiscardedWriter,
    earliest_kept_end, has_day_ended,
    migration::{rollups, substrings},
    outcome::{Change, Input, MergedSegments},
    reading::BlockReads,
    suspects,
};

/// The facts that all steps of a segment merge need.
pub(super) struct SegmentMerge<'a> {
    pub(super) tenant: &'a TenantId,
    manifest: &'a Manifest,
    pub(super) segments: Arc<IndexSegments>,
    /// The inputs in the order of the manifest, each with its blocks.
    pub(super) inputs: Vec<(Arc<IndexSegment>, Arc<Blocks>)>,
}

/// Merges the segments `ids`. Errors: those of the store; `NotFound` if the manifest lacks one of them;
/// `Invalid` if their blocks have different stages, or if one of several waits for a migration; `Data` for a corrupt segment.
pub(super) async fn run(
    runner: &JobRunner,
    job: &Job,
    manifest: &Manifest,
    ids: &[BlockId],
    deletions: &Arc<Deletions>,
) -> Result<()> {
    let (tenant, segments) = (&job.tenant, runner.segments());
    let inputs: Vec<Arc<IndexSegment>> =
        manifest.segments.iter().filter(|segment| ids.contains(&segment.id)).cloned().collect();
    if inputs.is_empty() || inputs.len() != ids.iter().collect::<BTreeSet<_>>().len() {
        return Err(Error::not_found(format!(
            "an input index segment is missing from the manifest of tenant {tenant} (inputs: {})",
            crate::comma_separated(ids)
        )));
    }
    let stage_nanos = common_stage(&inputs)?;
    let is_migration = inputs.iter().any(|input| manifest.is_migrating(input));
    if is_migration && (inputs.len() > 1 || !deletions.is_empty()) {
        return Err(Error::invalid(
            "an index segment of an earlier version must be migrated before it is merged or cleaned",
        ));
    }
    let mut cleaning = Cleaning::new(manifest, deletions);
    if let [input] = &inputs[..] {
        cleaning.examine_links(&segments, tenant, input).await?;
    }
    let mut out = SegmentWriter::new(runner.store.clone(), tenant, job.id);
    if let [input] = &inputs[..]
        && !deletions.is_empty()
        && !cleaning.concerns(input)
    {
        let output = MergedSegments { cleaned: cleaning.results(), ..MergedSegments::default() };
        let change = Change::MergedSegments(output.into());
        return Outcome { id: job.id, epoch: manifest.epoch, change }.write(out).await;
    }
    let mut segment_merge =
        SegmentMerge { tenant, manifest, segments: segments.clone(), inputs: Vec::new() };
    for input in &inputs {
        segment_merge.inputs.push((input.clone(), segments.blocks(tenant, input).await?));
    }
    let reads = runner.block_reads();
    let names = segment_merge.write_names(&cleaning, &reads, &mut out).await?;
    let now_unix_nano = runner.clock.now_unix_nano();
    let mut tables =
        Box::pin(tables::write(&segment_merge, runner.limits, now_unix_nano, &reads, &mut out))
            .await?;
    tables.is_final = segment_merge.is_final(now_unix_nano);
    Box::pin(calls::write(&segment_merge, runner.limits.tables, &reads, &mut tables, &mut out))
        .await?;
    Box::pin(spans::write(&segment_merge, runner.limits, &reads, &mut tables, &mut out)).await?;
    let readers: Vec<TableReader<'_>> =
        (0..inputs.len()).map(|input| segment_merge.table_reader(input)).collect();
    let mut writer = DiscardedWriter {
        limits: runner.limits,
        deletions,
        times: union(&inputs, |it| &it.times),
        out: &mut out,
    };
    let intact = manifest.intact_origins();
    tables.discarded = Box::pin(writer.merge(DiscardedBy::Attributes, &readers, &intact)).await?;
    tables.discarded_names = Box::pin(writer.merge(DiscardedBy::Names, &readers, &intact)).await?;
    let mut converted = None;
    if inputs[0].has_old_counts() {
        let conversion = rollups::convert(readers[0], manifest, runner.limits, &reads, &mut out);
        tables.discarded_names = Some(converted.insert(Box::pin(conversion).await?).tables.clone());
    }
    let corrections = rollups::keep_corrections(readers[0], manifest, &mut out).await?;
    let corrected = corrections.map(|_| inputs[0].hides.clone()).unwrap_or_default();

    let (serials, dropped) = (union(&inputs, |it| &it.serials), union(&inputs, |it| &it.dropped));
    tables.after_late_spans = tables.directory.is_some()
        && manifest.segments.iter().any(|it| !ids.contains(&it.id) && it.hides.meets(&serials));
    let mut hidden = segment_merge.hidden_rows().await?;
    let mut blocks = segment_merge.blocks(&hidden, &serials.without(&dropped));
    if !cleaning.is_empty() {
        cleaning::confirm_columns(&reads, &mut blocks, &dropped).await?;
    }
    // The rows of a dropped block of another segment stay too. They tell a later segment merge that this
    // block is wholly hidden.
    hidden.0.retain(|&serial, _| {
        if serials.contains(serial) {
            blocks.by_serial(serial).is_some()
        } else {
            manifest.segment_of(serial).is_some()
        }
    });
    let traces = segment_merge.write_traces(&blocks, &mut out).await?;
    let backfill =
        Box::pin(substrings::read(&segment_merge, &blocks, runner.limits, &reads)).await?;
    tables.is_partial |= backfill.is_partial;
    let values = segment_merge.write_values(&blocks, backfill.postings, &mut out).await?;
    let found = comparison::suspects(&segment_merge, runner.limits.job_bytes()).await?;

    let first_arrival = inputs.iter().map(|input| input.first_arrival_unix_nano).min();
    let last_arrival = inputs.iter().map(|input| input.last_arrival_unix_nano).max();
    let stored = blocks.blocks.iter().filter(|block| !dropped.contains(block.serial));
    let metas = || stored.clone().map(|block| &*block.meta);
    let weighted = || inputs.iter().filter(|it| it.has_weights || it.stage_nanos > 0);
    let segment = IndexSegment {
        id: job.id,
        first_arrival_unix_nano: first_arrival.unwrap_or_default(),
        last_arrival_unix_nano: last_arrival.unwrap_or_default(),
        segment_merges: inputs
            .iter()
            .map(|input| input.segment_merges)
            .max()
            .unwrap_or_default()
            .saturating_add(1),
        serials,
        times: union(&inputs, |input| &input.times).coarsened(SEGMENT_TIMES_MAX),
        hides: Ranges::of(hidden.0.keys().copied()).with(&corrected).coarsened(HIDES_MAX),
        blocks: out.append(&blocks.encode()?),
        hidden: if hidden.0.is_empty() { None } else { Some(out.append(&hidden.encode()?)) },
        traces,
        values,
        names,
        corrections,
        void_corrections: inputs[0].void_corrections.common(&corrected),
        tables: Some(tables),
        suspects: suspects::write(&found, &mut out),
        stage_nanos,
        has_weights: metas().any(|meta| meta.downsampled.is_some()),
        has_kept_all: weighted().next().is_some() && weighted().all(|it| it.has_kept_all),
        kept_until_unix_nano: earliest_kept_end(metas()),
        uncounted: union(&inputs, |it| if it.is_cut { &it.serials } else { &it.uncounted }),
        ..IndexSegment::default()
    };
    let change = Change::MergedSegments(Box::new(MergedSegments {
        inputs: inputs.iter().map(|input| Input::of(input)).collect(),
        segment: Some(segment.clone()),
        cleaned: cleaning.results(),
    }));
    Outcome { id: job.id, epoch: manifest.epoch, change }.write(out).await?;
    // Only a finished segment can be read. The scheduler ignores the report of a job that has failed.
    if let Some(converted) = converted {
        converted.verify(TableReader { segments: &segments, tenant, segment: &segment }).await?;
    }
    Ok(())
}

/// Returns the stage of the blocks of `inputs`. Errors: `Invalid` if they have several.
fn common_stage(inputs: &[Arc<IndexSegment>]) -> Result<u64> {
    let mut stages = inputs.iter().filter(|it| it.totals.blocks > 0).map(|it| it.stage_nanos);
    let of_spent = || inputs.iter().map(|input| input.stage_nanos).max().unwrap_or_default();
    let first = stages.next().unwrap_or_else(of_spent);
    let mixed = || {
        Error::invalid(
            "cannot merge index segments whose blocks are at different downsampling stages",
        )
    };
    stages.all(|stage| stage == first).then_some(first).ok_or_else(mixed)
}

fn union(segments: &[Arc<IndexSegment>], ranges: fn(&IndexSegment) -> &Ranges) -> Ranges {
    segments.iter().flat_map(|segment| ranges(segment).ranges().to_vec()).collect()
}

impl SegmentMerge<'_> {
    fn table_reader(&self, input: usize) -> TableReader<'_> {
        TableReader {
            segments: &self.segments,
            tenant: self.tenant,
            segment: &self.inputs[input].0,
        }
    }

    /// Returns true if the merged segment is [final](skein_catalog::manifest::Tables::is_final).
    fn is_final(&self, now_unix_nano: u64) -> bool {
        let spans: u64 = self.inputs.iter().map(|(segment, _)| segment.totals.spans).sum();
        let blocks: u64 = self.inputs.iter().map(|(segment, _)| segment.totals.blocks).sum();
        (spans >= FINAL_SPANS_MIN || blocks >= FINAL_BLOCKS_MIN)
            && self.inputs.iter().all(|(segment, _)| has_day_ended(segment, now_unix_nano))
    }

    /// Appends the section `names`. There is none if a block that must be read is corrupt.
    async fn write_names(
        &self,
        cleaning: &Cleaning<'_>,
        reads: &Arc<BlockReads>,
        out: &mut SegmentWriter,
    ) -> Result<Option<Section>> {
        let inputs: Vec<Arc<IndexSegment>> = self.inputs.iter().map(|(it, _)| it.clone()).collect();
        let is_stale = |segment: &IndexSegment, serials: &Ranges, seconds: &Range<u64>| {
            cleaning.is_stale(segment, serials, seconds)
        };
        let read = MergedNames::read(&self.segments, self.tenant, &inputs, &is_stale).await?;
        let Some((mut names, stale)) = read else { return Ok(None) };
        for serials in stale {
            let all = self.inputs.iter().flat_map(|(_, blocks)| &blocks.blocks);
            let own: Vec<_> = all.filter(|it| serials.contains(it.serial)).cloned().collect();
            let Some(slot) = cleaning::names_of(reads, &own).await? else { return Ok(None) };
            names.add_slot(slot);
        }
        names.write(out)
    }

    /// Returns all rows that the inputs hide.
    async fn hidden_rows(&self) -> Result<DeletionVectors> {
        let mut all: BTreeMap<u64, Ranges> = BTreeMap::new();
        for (segment, _) in &self.inputs {
            for (serial, rows) in &self.segments.hidden(self.tenant, segment).await?.0 {
                let known = all.entry(*serial).or_default();
                *known = known.with(rows);
            }
        }
        Ok(DeletionVectors(all))
    }

    /// Returns the section `blocks` of the merged segment. A dropped block keeps its entry if it is the origin
    /// of downsampled blocks, since it must be recognised if it reappears. `stored` has the serials that are
    /// not dropped.
    fn blocks(&self, hidden: &DeletionVectors, stored: &Ranges) -> Blocks {
        let mut kept: Vec<&IndexedBlock> = Vec::new();
        for (segment, blocks) in &self.inputs {
            for block in &blocks.blocks {
                let rows = hidden.0.get(&block.serial).map_or(&[][..], Ranges::ranges);
                let hidden_spans: u64 = rows.iter().map(|rows| rows.end - rows.start).sum();
                let is_origin = block.origin() == Some(block.serial)
                    && segment.downsampled.contains(block.serial)
                    && segment.accounts_for(block.serial);
                let is_counted = is_origin && hidden_spans < block.meta.total_spans;
                if is_counted || !segment.dropped.contains(block.serial) {
                    kept.push(block);
                }
            }
        }
        kept.sort_by_key(|block| block.serial);
        let (mut blocks, mut first_group) = (Vec::with_capacity(kept.len()), 0);
        for block in kept {
            blocks.push(Arc::new(IndexedBlock { first_group, ..block.clone() }));
            first_group += block.meta.row_groups;
        }
        let columns: Vec<&[IndexedColumn]> =
            self.inputs.iter().map(|(_, blocks)| blocks.columns.as_slice()).collect();
        let mut columns = merge_columns(&columns);
        columns.retain(|column| column.serials.meets(stored));
        Blocks { blocks, columns }
    }

    async fn write_traces(
        &self,
        output: &Blocks,
        out: &mut SegmentWriter,
    ) -> Result<Vec<TracePart>> {
        let mut parts = Vec::new();
        for is_future in [false, true] {
            let (mut merged, mut times) = (MergedPostings::default(), Ranges::default());
            for (segment, blocks) in &self.inputs {
                for part in segment.traces.iter().filter(|part| part.is_future == is_future) {
                    self.add(&mut merged, segment, blocks, &part.postings, output);
                    times = times.with(&part.times);
                }
            }
            if !merged.is_empty() {
                let postings = merged.write(TRACE_HASH_BITS, groups_of(output), out).await?;
                let times = times.coarsened(SEGMENT_TIMES_MAX);
                parts.push(TracePart { is_future, times, postings });
            }
        }
        Ok(parts)
    }

    async fn write_values(
        &self,
        output: &Blocks,
        added: Vec<Posting>,
        out: &mut SegmentWriter,
    ) -> Result<Option<Postings>> {
        if self.inputs.iter().all(|(segment, _)| segment.totals.blocks == 0) {
            return Ok(None);
        }
        let mut merged = MergedPostings::default();
        for (segment, blocks) in &self.inputs {
            match &segment.values {
                Some(values) => self.add(&mut merged, segment, blocks, values, output),
                None if segment.totals.blocks > 0 => return Ok(None),
                None => {}
            }
        }
        merged.add_sorted(added);
        merged.write(VALUE_HASH_BITS, groups_of(output), out).await.map(Some)
    }

    /// Adds postings of an input to `merged`, with the numbers that their row groups have in `joined`.
    fn add(
        &self,
        merged: &mut MergedPostings,
        segment: &IndexSegment,
        blocks: &Blocks,
        postings: &Postings,
        output: &Blocks,
    ) {
        let numbers = renumbered(segment, blocks, |serial, group| {
            Some(output.by_serial(serial)?.first_group + group)
        });
        merged.add(&self.segments, self.tenant, segment, postings, numbers);
    }
}

/// Returns the number of row groups of a segment.
fn groups_of(blocks: &Blocks) -> u32 {
    blocks.blocks.last().map_or(0, |last| last.first_group + last.meta.row_groups)
}

/// Returns a new number for each row group of a segment, and None for those of dropped blocks.
/// `number` receives the serial of a block and the position of the row group in it.
fn renumbered(
    segment: &IndexSegment,
    blocks: &Blocks,
    number: impl Fn(u64, u32) -> Option<u32>,
) -> Vec<Option<u32>> {
    let of_group = |group| {
        let (block, own) = blocks.by_group(group)?;
        if segment.dropped.contains(block.serial) { None } else { number(block.serial, own) }
    };
    (0..groups_of(blocks)).map(of_group).collect()
}
