//! Skips the row groups of a scan in which [rollup tables](skein_summary::tables) count no match.

use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::error::Result;
use skein_catalog::{manifest::IndexSegment, ranges::Ranges};
use skein_source::{indexed::ChosenBlock, set::SourceSet};
use skein_summary::tables::{TableDirectory, TableFilter, TableReader};
use skein_traceql::{FieldExpr, FieldRef, Intrinsic};

use super::{scan::ScanWork, table_scan::keep_groups_in};

/// The segments whose tables are read at the same time.
pub(super) const SEGMENTS_AT_ONCE: usize = 4;
/// The most filters of a scan for which tables are read.
const FILTERS_MAX: usize = 3;

/// Returns the filters of `work` that are worth reading tables for.
pub(super) fn table_filters_of(work: &dyn ScanWork) -> Vec<TableFilter> {
    let mut filters: Vec<TableFilter> =
        work.span_filters().iter().filter_map(TableFilter::superset_of).collect();
    // A search is pruned once its matches have proved rare. A full scan has no such evidence, and
    // most of its filters without a duration match in every minute.
    filters.retain(|it| work.ends_early() || it.tests_duration());
    filters.sort_by_key(|it| !it.tests_duration());
    filters.truncate(FILTERS_MAX);
    filters
}

/// For some segments, the seconds in which a match may start.
pub(super) struct Pruning(Vec<(Arc<TableDirectory>, Ranges)>);

impl Pruning {
    /// Reads the tables of `segments` for the blocks with these `serials`. Errors: those of index
    /// segments.
    pub(super) async fn read(
        sources: &SourceSet,
        segments: &[Arc<IndexSegment>],
        serials: &Ranges,
        filter: &TableFilter,
    ) -> Result<Self> {
        let (store, tenant, mut reading) = (sources.segments()?, sources.tenant(), Vec::new());
        for segment in segments {
            let reader = TableReader { segments: store, tenant, segment };
            reading.push(matches_in(reader, serials, filter).boxed());
        }
        let found: Vec<_> = stream::iter(reading).buffered(SEGMENTS_AT_ONCE).try_collect().await?;
        Ok(Self(found.into_iter().flatten().collect()))
    }

    /// Leaves `block`, which must be one of those that were asked for, only the row groups that may
    /// have a match. Returns false if there are none.
    pub(super) fn keep_matching(&self, block: &mut ChosenBlock) -> bool {
        let serial = block.visible.block.serial;
        match self.0.iter().find_map(|(it, seconds)| Some((it.members.get(&serial)?, seconds))) {
            Some((member, seconds)) if member.counts_all_of(&block.visible) => {
                keep_groups_in(block, member, seconds)
            }
            _ => true,
        }
    }
}

/// Returns the serials of the `blocks` that may have a span without a duration. Errors: those of index
/// segments.
pub(super) async fn holders_of_missing_durations(
    sources: &SourceSet,
    segments: &[Arc<IndexSegment>],
    mut blocks: Vec<ChosenBlock>,
) -> Result<Ranges> {
    let duration = FieldExpr::Field(FieldRef::Intrinsic(Intrinsic::Duration));
    let filter = TableFilter::superset_of(&FieldExpr::Missing(Box::new(duration)));
    if let Some(filter) = filter.filter(|_| !blocks.is_empty()) {
        let pruning = Pruning::read(sources, segments, &serials_of(&blocks), &filter).await?;
        blocks.retain_mut(|block| pruning.keep_matching(block));
    }
    Ok(serials_of(&blocks))
}

pub(super) fn serials_of(blocks: &[ChosenBlock]) -> Ranges {
    Ranges::of(blocks.iter().map(|it| it.visible.block.serial))
}

async fn matches_in(
    reader: TableReader<'_>,
    serials: &Ranges,
    filter: &TableFilter,
) -> Result<Option<(Arc<TableDirectory>, Ranges)>> {
    let Some(directory) = reader.directory().await? else { return Ok(None) };
    let seconds = starts_in(&directory, serials);
    let seconds = reader.seconds_with_matches(&directory, filter, seconds).await?;
    Ok(Some((directory, seconds)))
}

/// Returns the seconds in which the spans of some members start. The window of the search would be too
/// narrow: a match may lie outside it, as long as its trace overlaps it.
fn starts_in(directory: &TableDirectory, serials: &Ranges) -> Ranges {
    let members = directory.members.iter().filter(|(serial, _)| serials.contains(**serial));
    members.flat_map(|(_, it)| &it.groups).flat_map(|(_, own)| own.ranges()).cloned().collect()
}
