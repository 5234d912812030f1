//! Plans the tables of the spans that downsampling has discarded.

use std::sync::Arc;

use futures::{FutureExt, future::try_join_all};
use skein_base::{error::Result, time::Window};
use skein_catalog::{
    manifest::{DiscardedBy, IndexSegment},
    ranges::Ranges,
    segment::{IndexedBlock, VisibleBlock},
};
use skein_source::{
    indexed::{IndexedPart, seconds_of},
    set::SourceSet,
};
use skein_summary::tables::{
    DiscardedCovers, TableDirectory, TableQuery, TableReader, migration, start_seconds,
};

use super::{CoveredSegment, TableScan};

/// The discarded spans of a metrics query.
#[derive(Debug)]
pub(crate) struct DiscardedScan {
    pub(crate) tables: TableScan,
    pub(crate) query: TableQuery,
    /// The segments whose old counts are not converted yet, each with the seconds that it serves.
    pub(super) unconverted: Vec<(Arc<IndexSegment>, Ranges)>,
    pub(crate) unweighted: Unweighted,
    /// The seconds in which the result may be an estimate.
    pub(crate) estimated: Ranges,
}

/// The retained spans that count without their weights, because tables count the spans that they stand for.
#[derive(Debug, Clone, Default)]
pub(crate) struct Unweighted {
    seconds: Ranges,
    /// The serials of the blocks that keep their weights, because their origin is lost.
    orphans: Ranges,
}

impl Unweighted {
    /// For a downsampled block, returns the seconds in which its spans count without their weights.
    pub(crate) fn seconds_in(&self, block: &IndexedBlock) -> Option<&Ranges> {
        let applies = block.meta.downsampled.is_some() && !self.orphans.contains(block.serial);
        applies.then_some(&self.seconds)
    }
}

impl DiscardedScan {
    /// Returns true if quantiles come from tables that have only the minimum, maximum and sum of each class.
    pub(crate) fn estimates_quantiles(&self) -> bool {
        let mut segments = self.tables.segments.iter();
        self.query.parts().spreads
            && segments.any(|own| own.cover.seconds.meets(&own.directory.legacy))
    }

    /// Returns None if no second is exact. `query` must not assume that spans lack an unscoped attribute.
    /// Cost: up to three rounds of requests for sections that are not cached. Errors: those of index segments.
    pub(crate) async fn plan(
        sources: &SourceSet,
        part: &IndexedPart,
        query: TableQuery,
        window: Window,
    ) -> Result<Option<Self>> {
        let seconds = seconds_of(Some(window));
        let mut within = part.segments.clone();
        within.retain(|segment| segment.times.overlaps(&seconds));
        if !within.iter().any(|segment| segment.is_irreplaceable()) {
            return Ok(None);
        }
        let all = part.all_segments();
        let mut weighted = within.clone();
        weighted.retain(|segment| segment.has_weights);
        let has_weights =
            |it: &IndexedBlock| it.meta.downsampled.is_some() && it.times.overlaps(&seconds);
        let retained =
            sources.segments()?.visible(sources.tenant(), &all, &weighted, &has_weights).await?;
        let is_accounted = |origin: u64| all.iter().any(|segment| segment.accounts_for(origin));
        let (accounted, orphans): (Vec<VisibleBlock>, Vec<VisibleBlock>) =
            retained.into_iter().partition(|it| it.block.origin().is_some_and(is_accounted));

        // In these seconds, the absence of a table proves that no span was discarded.
        let origins = within.iter().filter(|segment| segment.counts_downsampled());
        let known = origins.fold(times_of(&accounted), |all, origin| all.with(&origin.times));
        let mut scan = Self {
            tables: TableScan::default(),
            estimated: query.discarded_demand().seconds,
            query,
            unconverted: Vec::new(),
            unweighted: Unweighted {
                seconds: Ranges::default(),
                orphans: Ranges::of(orphans.iter().map(|it| it.block.serial)),
            },
        };
        scan.cover(sources, part, &within, &start_seconds(&known)).await?;

        // Taken rows are read from a merged source, with their weights.
        let mut with_weights = orphans;
        with_weights
            .extend(accounted.into_iter().filter(|it| part.taken.contains_key(&it.block.serial)));
        let mut inexact = times_of(&with_weights);
        for segment in &within {
            // An orphaned table may have spans of which no trace was retained.
            let has_orphaned_table = segment.totals.blocks > 0
                && DiscardedBy::ALL.into_iter().any(|by| is_orphaned(segment, by, part));
            if has_orphaned_table || segment.may_lack_retained_spans() {
                inexact = inexact.with(&segment.times);
            }
        }
        let exact = scan.unweighted.seconds.without(&start_seconds(&inexact));
        scan.estimated = scan.estimated.without(&exact);
        Ok((!scan.unweighted.seconds.is_empty()).then_some(scan))
    }

    /// Chooses the tables by attributes wherever they serve, and the tables by names for the other seconds.
    async fn cover(
        &mut self,
        sources: &SourceSet,
        part: &IndexedPart,
        within: &[Arc<IndexSegment>],
        known: &Ranges,
    ) -> Result<()> {
        let seconds = self.query.discarded_demand().seconds;
        let mut settled = Ranges::default();
        for (by, unaccounted) in DiscardedBy::ALL.into_iter().zip(&part.unaccounted) {
            if by == DiscardedBy::Names && !self.query.fits_names() {
                break;
            }
            let mut open = within.to_vec();
            open.retain(|segment| !start_seconds(&segment.times).without(&settled).is_empty());
            open.retain(|segment| !is_orphaned(segment, by, part));
            let directories = directories_of(sources, &open, by).await?;
            let excluded = settled.with(&start_seconds(unaccounted));
            let found = DiscardedCovers::of(&self.query, by, &directories, excluded)?;
            settled = found.settled(&seconds);
            let exact = found.served.with(&known.common(&seconds)).without(&found.lacking);
            self.unweighted.seconds = self.unweighted.seconds.with(&exact);
            for ((segment, directory), cover) in directories.into_iter().zip(found.covers) {
                if segment.discarded_tables(by).is_some() {
                    let cover = Arc::new(cover);
                    let own = CoveredSegment { segment, directory, cover, ..Default::default() };
                    self.tables.segments.push(own);
                } else if cover.seconds.meets(&start_seconds(&segment.times)) {
                    self.unconverted.push((segment, cover.seconds));
                }
            }
        }
        Ok(())
    }
}

fn is_orphaned(segment: &IndexSegment, by: DiscardedBy, part: &IndexedPart) -> bool {
    segment.discarded_tables(by).is_some_and(|tables| tables.is_orphaned(&part.intact_origins))
}

fn times_of(blocks: &[VisibleBlock]) -> Ranges {
    blocks.iter().flat_map(|it| it.block.times.ranges().to_vec()).collect()
}

/// Returns those of `segments` that count discarded spans in this way, each with its directory.
async fn directories_of(
    sources: &SourceSet,
    segments: &[Arc<IndexSegment>],
    by: DiscardedBy,
) -> Result<Vec<(Arc<IndexSegment>, Arc<TableDirectory>)>> {
    let (reader, tenant) = (sources.segments()?, sources.tenant());
    let mut counting = Vec::new();
    let mut reading = Vec::new();
    for segment in segments {
        if let Some(tables) = segment.discarded_tables(by) {
            reading
                .push(reader.section::<TableDirectory>(tenant, segment, tables.directory).boxed());
        } else if by == DiscardedBy::Names && segment.has_old_counts() {
            let old = TableReader { segments: reader, tenant, segment };
            reading.push(migration::future_directory(old).boxed());
        } else {
            continue;
        }
        counting.push(segment.clone());
    }
    Ok(counting.into_iter().zip(try_join_all(reading).await?).collect())
}
