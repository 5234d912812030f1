//! Reads the tables of one index segment.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    slice,
    sync::Arc,
};

use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::try_join4,
    stream::{self, BoxStream},
};
use skein_base::{
    error::{ErrorKind, Result},
    stop,
    tenant::TenantId,
    time::Window,
};
use skein_catalog::{
    manifest::IndexSegment,
    ranges::Ranges,
    segment::{IndexSegments, IndexedBlock, Section},
};
use skein_spans::value::Value;
use skein_traceql::{FieldExpr, FieldRef};

use super::{
    chunk::{ChunkParts, StoredChunk, decompressed},
    cover::Cover,
    directory::{TableChunk, TableDirectory},
    filter::TableFilter,
    layout::TABLES,
    ranges_of,
    unscoped::{ResourceKeys, absent_from_spans, unscoped_key},
};
use crate::names::Entry;

/// The chunks of a segment that a search or a request for tag values fetches at the same time.
const CHUNKS_AT_ONCE: usize = 4;
/// A search does not read a table of which it would need more chunks.
const PRUNING_CHUNKS_MAX: usize = 24;
/// A request for tag values scans a segment whose tables have more values.
pub(super) const VALUES_MAX: usize = 10_000;

impl ChunkParts {
    /// Returns the stored size of each part of `chunk` that is read.
    pub fn stored_bytes(self, chunk: &TableChunk) -> Vec<u64> {
        self.positions().map(|at| chunk.parts[at].bytes).filter(|&bytes| bytes > 0).collect()
    }

    /// Estimates the memory for reading `chunk`.
    pub fn memory_bytes(self, chunk: &TableChunk) -> usize {
        let plain: u64 = self.positions().map(|at| chunk.plain_bytes[at]).sum();
        // Decoded keys are larger than stored ones.
        2 * (plain + chunk.plain_bytes[0]) as usize
    }

    fn positions(self) -> impl Iterator<Item = usize> {
        (0..4).filter(move |&at: &usize| [true, self.durations, self.exemplars, self.spreads][at])
    }
}

/// The tables of an index segment. Unless a method says otherwise, its errors are those of
/// [`IndexSegments::section`].
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs)]
pub struct TableReader<'a> {
    pub segments: &'a IndexSegments,
    pub tenant: &'a TenantId,
    pub segment: &'a IndexSegment,
}

impl<'a> TableReader<'a> {
    /// Returns None if the segment has no tables that this version reads. Cost: one request, unless
    /// the directory is cached.
    pub async fn directory(self) -> Result<Option<Arc<TableDirectory>>> {
        let Some(section) = self.segment.table_directory() else { return Ok(None) };
        self.segments.section(self.tenant, self.segment, section).await.map(Some)
    }

    /// Fetches a chunk. Cost: one request per part.
    pub async fn chunk(self, place: TableChunk, parts: ChunkParts) -> Result<StoredChunk> {
        let (counts, durations, exemplars, spreads) = try_join4(
            self.part(place.parts[0], true),
            self.part(place.parts[1], parts.durations),
            self.part(place.parts[2], parts.exemplars),
            self.part(place.parts[3], parts.spreads && place.has_spreads()),
        )
        .await?;
        StoredChunk::new(place, [counts, durations, exemplars, spreads])
    }

    async fn part(self, section: Section, is_wanted: bool) -> Result<Vec<u8>> {
        if !is_wanted {
            return Ok(Vec::new());
        }
        decompressed(&self.segments.bytes(self.tenant, self.segment, section).await?)
    }

    fn counts_of(self, places: Vec<TableChunk>) -> BoxStream<'a, Result<StoredChunk>> {
        let fetch = |place| self.chunk(place, ChunkParts::default()).boxed();
        let fetches: Vec<_> = places.into_iter().map(fetch).collect();
        stream::iter(fetches).buffered(CHUNKS_AT_ONCE).boxed()
    }

    /// Returns the spans in the tables of `directory` that have this resolution, by the first second of their
    /// slot. Cost: one request per chunk.
    pub async fn spans_per_slot(
        self,
        directory: &TableDirectory,
        slot_seconds: u64,
    ) -> Result<BTreeMap<u64, u64>> {
        let mut places = directory.chunks.clone();
        places.retain(|place| TABLES[place.table].slot_seconds == slot_seconds);
        let mut chunks = self.counts_of(places);
        let mut spans: BTreeMap<u64, u64> = BTreeMap::new();
        while let Some(chunk) = chunks.try_next().await? {
            chunk.visit_runs(|run| {
                run.iter().for_each(|row| *spans.entry(row.second).or_default() += row.count);
                Ok(())
            })?;
        }
        Ok(spans)
    }

    /// Returns those of `seconds` in which a counted span that passes `filter` may start. Stale
    /// seconds need no care, since they only count too many spans. Cost: up to 24 requests per
    /// resolution.
    pub async fn seconds_with_matches(
        self,
        directory: &TableDirectory,
        filter: &TableFilter,
        mut seconds: Ranges,
    ) -> Result<Ranges> {
        let tables: Vec<usize> = filter.sets[0].tables().collect();
        for table in tables {
            let mut places = directory.chunks.clone();
            places.retain(|it| it.table == table && seconds.overlaps(&it.seconds));
            if places.len() > PRUNING_CHUNKS_MAX {
                break;
            }
            let (mut chunks, mut slots) = (self.counts_of(places), BTreeSet::new());
            while let Some(chunk) = chunks.try_next().await? {
                stop::check()?;
                add_matching_slots(filter, &chunk, &mut slots)?;
            }
            let length = TABLES[table].slot_seconds;
            let matching: Ranges = slots.into_iter().map(|first| first..first + length).collect();
            let ruled_out = seconds.without(&matching).without(&filter.gaps_in(directory, table)?);
            seconds = seconds.without(&ruled_out);
        }
        Ok(seconds)
    }

    /// Returns values of `field` in spans that pass `filter` and start in `window`, and the serials of
    /// the blocks that have no further ones. `all` are the segments of the manifest.
    pub async fn tag_values(
        self,
        all: &[Arc<IndexSegment>],
        field: &FieldRef,
        filter: &FieldExpr,
        window: Option<Window>,
    ) -> Result<(BTreeSet<Entry>, Ranges)> {
        if self.segment.table_directory().is_none() {
            return Ok(Default::default());
        }
        let mut keys: ResourceKeys = unscoped_key(field).into_iter().collect();
        filter.visit_fields(&mut |it| keys.extend(unscoped_key(it)));
        let keys = match absent_from_spans(self, keys).await {
            // Tag requests survive a corrupt tag index by scanning blocks.
            Err(error) if error.kind() == ErrorKind::Data => ResourceKeys::new(),
            keys => keys?,
        };
        let filter = TableFilter::exact(&[filter], slice::from_ref(field), keys).ok();
        let Some(filter) = filter.filter(|it| it.fits(self.segment) && !self.segment.is_cut) else {
            return Ok(Default::default());
        };
        let Some(directory) = self.directory().await? else { return Ok(Default::default()) };
        let own = [Arc::new(self.segment.clone())];
        let blocks =
            self.segments.visible(self.tenant, all, &own, &|_: &IndexedBlock| true).await?;
        let Some(stale) = directory.stale_seconds(&blocks) else { return Ok(Default::default()) };
        let seconds: Range<u64> = match window {
            Some(window) => u64::from(window.start_seconds)..u64::from(window.end_seconds),
            None => 0..u64::from(u32::MAX),
        };
        let cover = Cover::of(&directory, &stale, &filter, vec![seconds])?;
        let (mut chunks, mut values) = (self.counts_of(cover.chunks.clone()), BTreeSet::new());
        while let Some(chunk) = chunks.try_next().await? {
            stop::check()?;
            add_values(&filter, field, &cover, &chunk, &mut values)?;
            if values.len() > VALUES_MAX {
                return Ok(Default::default());
            }
        }
        // A span outside the window counts if its trace overlaps the window.
        let uncovered = ranges_of(0..u64::MAX).without(&cover.seconds);
        let done = directory.members.iter().filter(|(_, it)| it.groups_in(&uncovered).is_empty());
        let done = Ranges::of(done.map(|(serial, _)| *serial));
        Ok((values, done))
    }
}

fn add_matching_slots(
    filter: &TableFilter,
    chunk: &StoredChunk,
    slots: &mut BTreeSet<u64>,
) -> Result<()> {
    let matches = filter.matches_in(chunk)?;
    chunk.visit_runs(|run| {
        if matches.has(run[0].key, run[0].class)? {
            slots.extend(run.iter().map(|row| row.second));
        }
        Ok(())
    })
}

fn add_values(
    filter: &TableFilter,
    field: &FieldRef,
    cover: &Cover,
    chunk: &StoredChunk,
    values: &mut BTreeSet<Entry>,
) -> Result<()> {
    let (matches, covered) = (filter.matches_in(chunk)?, &cover.by_table[chunk.place.table]);
    let mut last_added = None;
    chunk.visit_runs(|run| {
        let key = run[0].key;
        if last_added != Some(key)
            && matches.has(key, run[0].class)?
            && run.iter().any(|row| covered.contains(row.second))
        {
            last_added = Some(key);
            add_value(&matches.span(key, None).get(field).unwrap_or(Value::Nil), values);
        }
        Ok(())
    })
}

pub(super) fn add_value(value: &Value, values: &mut BTreeSet<Entry>) {
    match value {
        Value::Nil => {}
        Value::Array(elements) => elements.iter().for_each(|it| add_value(it, values)),
        value => {
            values.insert((value.type_name(), value.to_string()));
        }
    }
}
