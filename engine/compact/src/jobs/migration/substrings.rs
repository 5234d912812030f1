//! Finds the postings of substrings and links for row groups that an earlier version has indexed.
//!
//! A row group gets all its postings or none, and they include the record that it has them. So the work
//! can stop after any row group.

use std::sync::Arc;

use futures::TryStreamExt;
use skein_base::error::Result;
use skein_catalog::{
    ranges::Ranges,
    segment::{Blocks, IndexedBlock, Posting},
};
use skein_source::probes::COVERAGE_HASHES;
use skein_summary::{attributes::FrameAttributes, substrings::add_substring_hashes};

use crate::jobs::{
    JobLimits, computed,
    loading::load_all,
    reading::{BlockReads, GroupRows},
    segment_merge::SegmentMerge,
};

/// With two, the next row group is read while the present one is worked on.
const READS_AT_ONCE: usize = 2;

/// The postings that a segment merge adds to `values`.
#[derive(Default)]
pub(in crate::jobs) struct Backfill {
    /// Ascending, with the numbers that row groups have in the merged segment.
    pub(in crate::jobs) postings: Vec<Posting>,
    /// True if some blocks are left to the next merge.
    pub(in crate::jobs) is_partial: bool,
}

/// Reads the blocks that lack the postings, newest first, until a budget is spent. Skips corrupt
/// blocks. Errors: those of the store, `Data` for a corrupt segment.
pub(in crate::jobs) async fn read(
    merge: &SegmentMerge<'_>,
    output: &Blocks,
    limits: JobLimits,
    reads: &Arc<BlockReads>,
) -> Result<Backfill> {
    let (mut backfill, mut spans) = (Backfill::default(), 0_u64);
    let mut lacking = lacking_blocks(merge).await?;
    while let Some(serial) = lacking.pop() {
        let Some(block) = output.by_serial(serial) else { continue };
        let bytes = size_of_val(&*backfill.postings) as u64;
        if spans >= limits.tables.backfill_spans_max || bytes > limits.job_bytes() / 3 {
            backfill.is_partial = true;
            break;
        }
        match postings_of(block, reads).await {
            Ok(postings) => {
                backfill.postings.extend(postings);
                spans += block.meta.total_spans;
            }
            Err(error) if reads.is_corrupt(block.meta.id) => {
                tracing::warn!(tenant = %merge.tenant, %error, "failed to add a block to the substring index; substring searches will scan it");
            }
            Err(error) => return Err(error),
        }
    }
    if backfill.postings.is_empty() {
        return Ok(backfill);
    }
    let sorted = computed(move || {
        backfill.postings.sort_unstable();
        Ok(backfill)
    });
    sorted.await
}

/// Returns the serials of the blocks with a row group that lacks the postings, ascending.
async fn lacking_blocks(merge: &SegmentMerge<'_>) -> Result<Vec<u64>> {
    let mut serials = Vec::new();
    for (segment, list) in &merge.inputs {
        if segment.totals.blocks == 0 {
            continue;
        }
        // Then the merged segment has no section `values` either.
        let Some(values) = &segment.values else { return Ok(Vec::new()) };
        // Earlier versions write no tables, and drop them when they merge.
        if segment.tables.as_ref().is_some_and(|tables| !tables.is_partial) {
            continue;
        }
        let mut found =
            merge.segments.find(merge.tenant, segment, values, &COVERAGE_HASHES).await?;
        found.sort_unstable();
        let is_covered = |group: u32| {
            COVERAGE_HASHES
                .into_iter()
                .all(|hash| found.binary_search(&Posting { hash, group }).is_ok())
        };
        for block in list.blocks.iter().filter(|it| !segment.dropped.contains(it.serial)) {
            if !(block.first_group..block.first_group + block.meta.row_groups).all(is_covered) {
                serials.push(block.serial);
            }
        }
    }
    serials.sort_unstable();
    Ok(serials)
}

async fn postings_of(block: &IndexedBlock, reads: &Arc<BlockReads>) -> Result<Vec<Posting>> {
    let (meta, mut postings) = (&block.meta, Vec::new());
    let bytes_per_span = meta.data_bytes / meta.total_spans.max(1);
    let rows: Ranges = std::iter::once(0..meta.total_spans).collect();
    let mut frames = reads.row_groups(vec![(meta.clone(), rows)], READS_AT_ONCE, load_all);
    while let Some((GroupRows { group, .. }, frame)) = frames.try_next().await? {
        let hashed = computed(move || {
            let mut hashes = Vec::new();
            add_substring_hashes(
                &frame,
                &FrameAttributes::of(&frame)?,
                bytes_per_span * frame.len() as u64,
                &mut hashes,
            )?;
            Ok(hashes)
        });
        let (hashes, group) =
            (reads.checked(meta, hashed.await).await?, block.first_group + group as u32);
        postings.extend(hashes.into_iter().map(|hash| Posting { hash, group }));
    }
    Ok(postings)
}
