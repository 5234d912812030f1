//! Converts the rollups of Skein 0.6 and earlier to tables of discarded spans.
//!
//! Such a rollup counts all spans that the blocks of its segment had when they were indexed. A segment that
//! moved or deleted some of them later has **corrections** for these. So the spans that downsampling has
//! discarded are the rollup, minus its corrections, minus the counted spans that are still stored.
//!
//! A segment merge stores the result. Until then, a query computes it for the minutes that it needs.
//! [`skein_catalog::migration`] keeps the terms of the equation unchanged meanwhile.
//!
//! | module | job |
//! |---|---|
//! | `format` | reads the old sections |
//! | `balance` | does the arithmetic |

mod balance;
mod format;

use std::{collections::BTreeMap, sync::Arc};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::{error::Result, stop};
use skein_catalog::{
    manifest::IndexSegment,
    ranges::Ranges,
    segment::{IndexedBlock, Section, VisibleBlock},
};

use self::format::{OldChunk, OldPlace};
pub use self::{
    balance::{Balance, DiscardedCounts},
    format::OldDirectory,
};
use super::{
    DiscardedBuilder, TableDirectory, TableReader, discarded::HOUR_SECONDS,
    layout::NAME_MINUTES_TABLE, ranges_of, rounded_out, start_seconds,
};

/// A balance takes whole hours until it has this many rows of the rollup.
const BALANCE_ROWS: u64 = 200_000;
/// The chunks that are fetched at the same time.
const CHUNKS_AT_ONCE: usize = 8;

/// The corrections of one segment.
struct Corrections {
    segment: Arc<IndexSegment>,
    directory: Arc<OldDirectory>,
    /// The blocks whose corrections count.
    serials: Ranges,
}

/// The conversion of the rollup of one segment, in steps of bounded memory.
pub struct Conversion<'a> {
    reader: TableReader<'a>,
    seconds: Ranges,
    /// The chunks of the rollup that are left, by ascending hour.
    places: Vec<OldPlace>,
    corrections: Vec<Corrections>,
    /// The stored blocks whose visible rows the rollup counts.
    blocks: Vec<VisibleBlock>,
}

impl<'a> Conversion<'a> {
    /// Starts the conversion of `seconds`, which must be whole minutes. `all` must include the segments that
    /// have spans of these, and those that hide their rows. Errors: `Data`, and those of the store.
    pub async fn new(
        reader: TableReader<'a>,
        all: &[Arc<IndexSegment>],
        seconds: Ranges,
    ) -> Result<Self> {
        let TableReader { segments, tenant, segment } = reader;
        let mut places = OldDirectory::read(reader, segment.rollup).await?.0.clone();
        places.retain(|place| seconds.overlaps(&place.seconds()));

        let list = segments.blocks(tenant, segment).await?;
        let in_rollup =
            Ranges::of(list.blocks.iter().filter(|it| it.in_rollup).map(|it| it.serial));
        let counted = in_rollup.with(&segment.downsampled.without(&segment.uncounted));
        let mut corrections = Vec::new();
        for other in all {
            if other.corrections.is_some() && other.hides.meets(&segment.serials) {
                let other_reader = TableReader { segments, tenant, segment: other };
                corrections.push(Corrections {
                    segment: other.clone(),
                    directory: OldDirectory::read(other_reader, other.corrections).await?,
                    serials: counted.without(&other.void_corrections),
                });
            }
        }

        let mut storing = all.to_vec();
        storing.retain(|other| segment.may_count_blocks_of(other));
        let is_counted = |block: &IndexedBlock| {
            in_rollup.contains(block.serial)
                || block.counted_in.is_some_and(|origin| segment.accounts_for(origin))
        };
        let blocks = segments.visible(tenant, all, &storing, &is_counted).await?;
        Ok(Self { reader, seconds, places, corrections, blocks })
    }

    /// Returns the corrected rollup of the next hours, and the blocks that the caller must
    /// [subtract](Balance::subtract) from it. Errors: `Data`, and those of the store.
    pub async fn next_balance(&mut self) -> Result<Option<(Balance, Vec<VisibleBlock>)>> {
        let places = self.take_places();
        let (Some(first), Some(last)) = (places.first(), places.last()) else { return Ok(None) };
        let hours = ranges_of(first.seconds().start..last.seconds().end);
        let mut balance = Balance::new(hours.common(&self.seconds));
        read_chunks(self.reader, places, &mut |chunk| balance.add(chunk)).await?;
        for Corrections { segment, directory, serials } in &self.corrections {
            let mut places = directory.0.clone();
            places.retain(|place| balance.seconds.overlaps(&place.seconds()));
            let reader =
                TableReader { segments: self.reader.segments, tenant: self.reader.tenant, segment };
            read_chunks(reader, places, &mut |chunk| balance.correct(chunk, serials)).await?;
        }
        let mut blocks = self.blocks.clone();
        blocks.retain(|visible| start_seconds(&visible.block.times).meets(&balance.seconds));
        Ok(Some((balance, blocks)))
    }

    fn take_places(&mut self) -> Vec<OldPlace> {
        let mut count = 0;
        let mut rows = 0_u64;
        for hour in self.places.chunk_by(|a, b| a.hour == b.hour) {
            if rows >= BALANCE_ROWS {
                break;
            }
            count += hour.len();
            rows += hour.iter().map(|place| u64::from(place.rows)).sum::<u64>();
        }
        self.places.drain(..count).collect()
    }
}

async fn read_chunks(
    reader: TableReader<'_>,
    places: Vec<OldPlace>,
    visit: &mut (dyn FnMut(&OldChunk) + Send),
) -> Result<()> {
    let reads: Vec<_> = places.into_iter().map(|place| place.read(reader).boxed()).collect();
    let mut chunks = stream::iter(reads).buffered(CHUNKS_AT_ONCE);
    while let Some(chunk) = chunks.try_next().await? {
        stop::check()?;
        visit(&chunk);
    }
    Ok(())
}

/// Returns the seconds of the downsampled blocks that the rollup of a segment does not count. They were
/// indexed before the tenant had retention rules. Errors: `Data`, and those of the store.
pub async fn uncounted_seconds(reader: TableReader<'_>) -> Result<Ranges> {
    let list = reader.segments.blocks(reader.tenant, reader.segment).await?;
    let uncounted = list.blocks.iter().filter(|block| {
        reader.segment.downsampled.contains(block.serial)
            && !block.in_rollup
            && block.origin() == Some(block.serial)
    });
    Ok(start_seconds(&uncounted.flat_map(|block| block.times.ranges().to_vec()).collect()))
}

/// Records that tables by names lack the spans of `seconds`.
pub fn mark_missing(builder: &mut DiscardedBuilder, seconds: &Ranges) {
    builder.tables.mark_missing(NAME_MINUTES_TABLE, seconds);
    builder.tables.mark_missing(NAME_MINUTES_TABLE + 1, seconds);
}

/// Returns the directory that the tables of a segment will have after the conversion, but without chunks.
/// Errors: `Data`, and those of the store.
pub async fn future_directory(reader: TableReader<'_>) -> Result<Arc<TableDirectory>> {
    let uncounted = uncounted_seconds(reader).await?;
    let mut directory = TableDirectory { legacy: ranges_of(0..1 << 40), ..Default::default() };
    directory.missing[NAME_MINUTES_TABLE] = uncounted.clone();
    directory.missing[NAME_MINUTES_TABLE + 1] = uncounted;
    Ok(Arc::new(directory))
}

/// Reads converted tables back, and returns true if both resolutions have the spans of `totals`. Errors:
/// `Data`, and those of the store.
pub async fn has_totals(
    reader: TableReader<'_>,
    section: Section,
    totals: &BTreeMap<u64, u64>,
) -> Result<bool> {
    let directory: Arc<TableDirectory> =
        reader.segments.section(reader.tenant, reader.segment, section).await?;
    for (table, slot_seconds) in [(NAME_MINUTES_TABLE, 60), (NAME_MINUTES_TABLE + 1, HOUR_SECONDS)]
    {
        let mut expected: BTreeMap<u64, u64> = BTreeMap::new();
        for (second, count) in totals {
            *expected.entry(second / slot_seconds * slot_seconds).or_default() += count;
        }
        let mut found = reader.spans_per_slot(&directory, slot_seconds).await?;
        let missing = rounded_out(&directory.missing[table], slot_seconds);
        for slots in [&mut expected, &mut found] {
            slots.retain(|&second, _| !missing.contains(second));
        }
        if found != expected {
            return Ok(false);
        }
    }
    Ok(true)
}
