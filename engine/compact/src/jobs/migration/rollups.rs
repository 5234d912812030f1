//! Stores the [conversion](skein_summary::tables::migration) of a rollup with counts of discarded spans.

use std::{collections::BTreeMap, iter::once, sync::Arc};

use futures::TryStreamExt;
use skein_base::error::{Error, Result};
use skein_catalog::{
    manifest::{DiscardedBy, DiscardedTables, Manifest},
    ranges::Ranges,
    segment::{Section, SegmentWriter, VisibleBlock},
};
use skein_summary::tables::{
    DiscardedBuilder, TableReader,
    migration::{self, Balance, Conversion, OldDirectory},
};

use crate::jobs::{
    JobLimits, computed,
    loading::load_for_names,
    reading::{BlockReads, GroupRows},
};

/// The row groups that are read while one is worked on.
const READS_AT_ONCE: usize = 4;

/// The tables that replace a rollup.
pub(in crate::jobs) struct Converted {
    pub(in crate::jobs) tables: DiscardedTables,
    /// The spans that they must have, by the first second of their minute.
    totals: BTreeMap<u64, u64>,
}

impl Converted {
    /// Reads the tables back from the finished segment of `reader`. Errors: those of the store; `Data` if
    /// they lack spans. Then the job fails, and the old segment stays.
    pub(in crate::jobs) async fn verify(&self, reader: TableReader<'_>) -> Result<()> {
        if migration::has_totals(reader, self.tables.directory, &self.totals).await? {
            return Ok(());
        }
        Err(Error::data("the converted counts of downsampled spans differ from their rollup"))
    }
}

/// Appends the tables of the spans that only the rollup of `reader` has. Errors: those of the store; `Data`
/// for a corrupt segment or block.
pub(in crate::jobs) async fn convert(
    reader: TableReader<'_>,
    manifest: &Manifest,
    limits: JobLimits,
    reads: &Arc<BlockReads>,
    out: &mut SegmentWriter,
) -> Result<Converted> {
    let memory_bytes = limits.job_bytes() / 4;
    let mut builder =
        DiscardedBuilder::new(DiscardedBy::Names, limits.tables, &[], None, memory_bytes);
    let uncounted = migration::uncounted_seconds(reader).await?;
    migration::mark_missing(&mut builder, &uncounted);
    let mut totals = BTreeMap::new();
    let all_seconds: Ranges = once(0..u64::MAX).collect();
    let mut conversion = Conversion::new(reader, &manifest.segments, all_seconds).await?;
    while let Some((balance, blocks)) = conversion.next_balance().await? {
        let balance = subtract_blocks(balance, &blocks, reads).await?;
        let counts = computed(move || balance.finish()).await?;
        if !counts.contradicted.is_empty() {
            let minutes = counts.contradicted.count() / 60;
            tracing::warn!(tenant = %reader.tenant, segment = %reader.segment.id, minutes, "the rollup of an earlier version lacks spans that are stored; metrics of these minutes become estimates");
        }
        counts.add_totals(&mut totals);
        builder = computed(move || counts.add_to(&mut builder).map(|()| builder)).await?;
        builder.write_chunks(out);
        out.drain().await?;
    }
    let builder = computed(move || builder.close_chunks().map(|()| builder)).await?;
    let serials = manifest.serials_in_old_counts(reader.segment);
    let origins = reader.segment.downsampled.without(&reader.segment.uncounted);
    let tables = builder.finish(serials, origins, out)?;
    Ok(Converted { tables, totals })
}

async fn subtract_blocks(
    mut balance: Balance,
    blocks: &[VisibleBlock],
    reads: &Arc<BlockReads>,
) -> Result<Balance> {
    let mut wanted = Vec::new();
    for VisibleBlock { block, hidden } in blocks {
        let rows: Ranges = once(0..block.meta.total_spans).collect();
        wanted.push((block.meta.clone(), rows.without(hidden)));
    }
    let mut frames = reads.row_groups(wanted, READS_AT_ONCE, load_for_names);
    while let Some((GroupRows { block, .. }, frame)) = frames.try_next().await? {
        let hidden = blocks[block].hidden.clone();
        let subtracted = computed(move || balance.subtract(&frame, &hidden).map(|()| balance));
        balance = reads.checked(&blocks[block].block.meta, subtracted.await).await?;
    }
    Ok(balance)
}

/// Appends the corrections of `reader`, if the conversion of another segment will need them. Errors: those
/// of the store, `Data`.
pub(in crate::jobs) async fn keep_corrections(
    reader: TableReader<'_>,
    manifest: &Manifest,
    out: &mut SegmentWriter,
) -> Result<Option<Section>> {
    if !manifest.needs_corrections_of(reader.segment) {
        return Ok(None);
    }
    let directory = OldDirectory::read(reader, reader.segment.corrections).await?;
    directory.copy(reader, out).await.map(Some)
}
