//! Turns the rows of rollup tables into series, or takes these from the [`PartialCache`].
//!
//! A key names stored rows and says which of them count. Deletion vectors, open deletions, masks and
//! weights reach a table only through that choice, so no entry is ever stale. Late spans change the keys
//! of only the batches in which they hide rows.

use std::sync::Arc;

use arrow::record_batch::RecordBatch;
use futures::TryStreamExt;
use skein_base::{
    error::{ErrorKind, Result},
    memory::Reservation,
    stop,
    time::intervals::Intervals,
};
use skein_series::{
    cache::{Found, PartialCache, Slot},
    observe::Observer,
};
use skein_source::{indexed::IndexedPart, set::SourceSet};
use skein_summary::tables::TableQuery;

use super::{
    HELD, TableScan,
    reads::{FetchedChunks, TableRead, fetch_all},
};
use crate::scan::Partition;

const SECOND_NANOS: u64 = 1_000_000_000;
/// The pages that share a cache entry if each service has its own sketches. These take up to 8 bytes per span,
/// and the cache spends time on compressing large entries. Pages rarely share services, so small entries
/// repeat few series.
const SKETCH_PAGES_MAX: usize = 2;

/// Reads the tables of one partition of a metrics query.
pub(crate) struct TableSeries<'a> {
    pub(crate) sources: &'a SourceSet,
    pub(crate) part: &'a IndexedPart,
    pub(crate) partition: &'a Partition,
    /// The cache and the shape of the query. None if its series are not cached.
    pub(crate) cache: Option<(&'a PartialCache, Arc<str>)>,
}

impl TableSeries<'_> {
    /// Adds the partition's rows of `tables` to `observer`. Cost: up to three requests per chunk whose series
    /// are not cached. Errors: those of index segments, `Exhausted`.
    pub(crate) async fn read(
        &self,
        tables: &TableScan,
        query: &TableQuery,
        observer: &mut Observer,
    ) -> Result<()> {
        let Self { sources, part, partition, .. } = *self;
        let Some((cache, shape)) = &self.cache else {
            let mut chunks = tables.fetch(sources, part, query.parts(), partition)?;
            return observe(&mut chunks, usize::MAX, query, observer).await;
        };
        let (mut reads, mut slots) = (Vec::new(), Vec::new());
        let pages_max = if query.has_sketches_by_service() { SKETCH_PAGES_MAX } else { usize::MAX };
        for read in partition.own(tables.reads_of(part, pages_max)) {
            stop::check()?;
            let slot = slot_of(read, cache, shape, &observer.intervals());
            match slot.as_ref().map(|slot| cache.get(slot)).transpose()? {
                Some(Found::Series(series)) => observer.merge(&series)?,
                found => {
                    reads.push(read);
                    slots.push(slot.filter(|_| matches!(found, Some(Found::Nothing))));
                }
            }
        }
        let mut chunks = fetch_all(&reads, sources, query.parts(), partition)?;
        for (at, slot) in slots.into_iter().enumerate() {
            let count = reads[at].chunks();
            let Some(slot) = slot else {
                observe(&mut chunks, count, query, observer).await?;
                continue;
            };
            let own = observer.in_intervals(*slot.own(), Reservation::new(HELD, partition.pool()));
            match series_of(&mut chunks, count, query, own).await {
                Ok(series) => observer.merge(&cache.put(slot, &series)?)?,
                // The query may still fit without a second copy of its series.
                Err(error) if error.kind() == ErrorKind::Exhausted => {
                    cache.put_too_large(slot);
                    chunks = fetch_all(&reads[at..], sources, query.parts(), partition)?;
                    return observe(&mut chunks, usize::MAX, query, observer).await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn slot_of(
    read: TableRead<'_>,
    cache: &PartialCache,
    shape: &Arc<str>,
    intervals: &Intervals,
) -> Option<Slot> {
    let (origin, seconds) = read.origin()?;
    let seconds = seconds.hull()?;
    // A second excludes its start and includes its end.
    let last = seconds.end.checked_mul(SECOND_NANOS)?;
    cache.table_slot(origin, seconds.start * SECOND_NANOS + 1..=last, shape, intervals)
}

/// Adds up to `count` of the next chunks to `observer`.
async fn observe(
    chunks: &mut FetchedChunks,
    count: usize,
    query: &TableQuery,
    observer: &mut Observer,
) -> Result<()> {
    for _ in 0..count {
        let Some(fetched) = chunks.try_next().await? else { break };
        stop::check()?;
        query.observe(&fetched.cover, &fetched.chunk, observer)?;
    }
    Ok(())
}

async fn series_of(
    chunks: &mut FetchedChunks,
    count: usize,
    query: &TableQuery,
    mut observer: Observer,
) -> Result<RecordBatch> {
    observe(chunks, count, query, &mut observer).await?;
    observer.take_partial().to_batch()
}
