//! The minute and hour tables of the spans that downsampling has discarded.
//!
//! A query adds them to the retained spans, which it counts without their weights. The sum is exact.
//! Late spans and deletions change only retained spans, so these tables never need a correction.
//! They have no exemplars, and only the built-in and listed attributes.
//!
//! Each span is counted twice, [by attributes and by names](DiscardedBy). The first tables drop a
//! high-cardinality dimension, often the span name. The second have few dimensions, and keep all their values.
//! A query reads one of the two for each second.

use std::sync::Arc;

use arrow::buffer::BooleanBuffer;
use skein_base::error::Result;
use skein_catalog::{
    manifest::{DiscardedBy, DiscardedTables, IndexSegment},
    ranges::Ranges,
    segment::SegmentWriter,
};
use skein_eval::Frame;
use skein_spans::value::Value;

use super::{
    Cover, Demand, SECOND_NANOS, StoredChunk, TableChunk, TableDirectory, TableLimits, TableQuery,
    TablesBuilder,
    chunk::{Chunk, Label, value_of},
    extraction::Extraction,
    layout::{DimensionSet, LASTING_TABLES, NAME, NAME_MINUTES_TABLE, TABLES},
    ranges_of,
    reader::add_value,
    rounded_out,
};

pub(super) const HOUR_SECONDS: u64 = 3_600;

/// Returns the masked form of a text, or None if no mask changes it. It also gets the attribute's key, or
/// None for a span name. A pattern never matches a number or a boolean, so these are passed as the empty text.
pub type Mask = Box<dyn Fn(Option<&str>, &str) -> Option<String> + Send>;

/// Returns the minute tables that count by these dimensions, in the order of preference. `attributes` are
/// those that the tenant lists.
fn minute_tables(by: DiscardedBy, attributes: &[String]) -> Vec<(usize, DimensionSet)> {
    if by == DiscardedBy::Names {
        return vec![(NAME_MINUTES_TABLE, DimensionSet::Names)];
    }
    let all = LASTING_TABLES.into_iter().map(|table| (table, TABLES[table].set));
    all.filter(|(_, set)| *set != DimensionSet::Custom || !attributes.is_empty()).collect()
}

/// Makes the tables of discarded spans.
pub struct DiscardedBuilder {
    by: DiscardedBy,
    pub(super) tables: TablesBuilder,
    attributes: Vec<String>,
    mask: Option<Mask>,
}

impl DiscardedBuilder {
    /// Starts tables with the listed `attributes`. Values that `mask` changes are dropped, except that the
    /// tables by names get the masked span name.
    pub fn new(
        by: DiscardedBy,
        limits: TableLimits,
        attributes: &[String],
        mask: Option<Mask>,
        memory_bytes: u64,
    ) -> Self {
        let (service_keys_max, attributes) = match by {
            DiscardedBy::Attributes => (limits.service_keys_max, attributes),
            DiscardedBy::Names => (usize::MAX, &[][..]),
        };
        // No scan can replace a chunk, so none is too large.
        let limits = TableLimits { service_keys_max, ..TableLimits::ALWAYS };
        Self {
            by,
            tables: TablesBuilder::new(limits, attributes, 0, memory_bytes),
            attributes: attributes.to_vec(),
            mask,
        }
    }

    /// Counts each of `rows` once, whatever its weight. `frame` must be a whole row group with the
    /// columns of [`table_needs`](super::table_needs). Errors: `Data`, `Internal`.
    pub fn add_frame(&mut self, frame: &Frame, rows: &BooleanBuffer) -> Result<()> {
        let mut spans = Extraction::new(frame, rows)?;
        if self.by == DiscardedBy::Names {
            spans.keep_long_values();
        }
        for (table, set) in minute_tables(self.by, &self.attributes) {
            if let Some(chunk) = spans.rows(set, TABLES[table].slot_seconds, &self.attributes)? {
                self.add(table, chunk)?;
            }
        }
        Ok(())
    }

    /// Takes over the gaps of other tables, which have the listed `attributes`. Returns their chunks that
    /// must be [added](Self::add_chunk), each with its first second.
    pub fn merge(
        &mut self,
        other: &TableDirectory,
        attributes: &[String],
    ) -> Vec<(u64, TableChunk)> {
        let (mut chunks, stored) =
            (Vec::new(), Ranges::from_iter(other.chunks.iter().map(|it| it.seconds.clone())));
        for table in LASTING_TABLES {
            let mut missing = other.missing[table].clone();
            if TABLES[table].set == DimensionSet::Custom && attributes != self.attributes {
                missing = other.missing.iter().fold(stored.clone(), |all, it| all.with(it));
            } else {
                chunks.extend(
                    other
                        .chunks
                        .iter()
                        .filter(|it| it.table == table)
                        .map(|it| (it.seconds.start, it.clone())),
                );
            }
            self.tables.mark_missing(table, &missing);
            self.tables.mark_missing(table + 1, &missing);
        }
        self.tables.mark_legacy(&other.legacy);
        chunks
    }

    /// Adds a chunk that was fetched with its durations and spreads. Errors: `Data`, `Internal`.
    pub fn add_chunk(&mut self, chunk: StoredChunk) -> Result<()> {
        self.add(chunk.place.table, chunk.decode(|_| true)?)
    }

    pub(super) fn add(&mut self, table: usize, mut chunk: Chunk) -> Result<()> {
        chunk.exemplars.clear();
        if let Some(mask) = &self.mask {
            for label in &mut chunk.labels {
                apply_mask(mask, self.by, label)?;
            }
        }
        self.tables.add(table, &chunk)
    }

    /// Appends the chunks that are finished.
    pub fn write_chunks(&mut self, out: &mut SegmentWriter) {
        self.tables.write_chunks(out);
    }

    /// Finishes all chunks, which is most of the work of [`finish`](Self::finish). Errors: `Internal`.
    pub fn close_chunks(&mut self) -> Result<()> {
        self.tables.close_chunks()
    }

    /// Appends the rest. The tables count all discarded spans of the blocks `serials`, which come
    /// from `origins`. Errors: `Internal`.
    pub fn finish(
        self,
        serials: Ranges,
        origins: Ranges,
        out: &mut SegmentWriter,
    ) -> Result<DiscardedTables> {
        Ok(DiscardedTables {
            directory: self.tables.write_directory(out)?,
            serials,
            origins,
            omitted: Ranges::default(),
            attributes: self.attributes,
        })
    }
}

/// Drops or replaces the value of `label` if `mask` changes it. Errors: `Data`.
fn apply_mask(mask: &Mask, by: DiscardedBy, label: &mut Label) -> Result<()> {
    let key = label.dimension.split_once('.').map(|(_, key)| key);
    let is_name = &*label.dimension == NAME;
    let Some(value) = value_of(&label.value)?.filter(|_| key.is_some() || is_name) else {
        return Ok(());
    };
    let mut texts = Default::default();
    add_value(&value, &mut texts);
    let masked =
        texts.iter().find_map(|(kind, text)| mask(key, if *kind == "string" { text } else { "" }));
    match masked {
        Some(name) if is_name && by == DiscardedBy::Names => {
            *label = Label::whole(&label.dimension, &Value::from(name.as_str()));
        }
        Some(_) => *label = Label::dropped(&label.dimension),
        None => {}
    }
    Ok(())
}

/// Returns the seconds of tables in which the spans of a block or segment with these `times` may start. A span
/// that starts exactly at a full second is in the second before it.
pub fn start_seconds(times: &Ranges) -> Ranges {
    times.ranges().iter().map(|range| range.start.saturating_sub(1)..range.end).collect()
}

impl TableQuery {
    /// Returns the rows that the query needs from the tables of discarded spans.
    pub fn discarded_demand(&self) -> Demand {
        // The longest discarded span is not known. For a single long window, such as that of an error
        // budget, counts by end time are far better with an assumption than with weights.
        let is_single_window = self.intervals.count() == 1;
        self.demand(if is_single_window { HOUR_SECONDS * SECOND_NANOS } else { u64::MAX })
    }

    /// Returns true if the tables by [names](DiscardedBy::Names) have all fields of the query.
    pub fn fits_names(&self) -> bool {
        self.filter.dimensions().iter().all(|dimension| DimensionSet::Names.has(dimension, &[]))
    }
}

/// The chunks that a query reads from the tables of discarded spans.
#[derive(Debug)]
pub struct DiscardedCovers {
    /// The cover of each segment.
    pub covers: Vec<Cover>,
    /// The seconds in which these count all discarded spans.
    pub served: Ranges,
    /// The seconds that were excluded, or that may have discarded spans which no cover counts.
    pub lacking: Ranges,
}

impl DiscardedCovers {
    /// Covers the tables of `segments`, outside the `excluded` seconds. Errors: `Data`.
    pub fn of(
        query: &TableQuery,
        by: DiscardedBy,
        segments: &[(Arc<IndexSegment>, Arc<TableDirectory>)],
        mut excluded: Ranges,
    ) -> Result<Self> {
        let demand = query.discarded_demand();
        let dimensions = demand.filter.dimensions();
        // Discarded spans cannot be scanned instead, so the estimated spreads of legacy seconds must do. But
        // in the tables by names, these seconds have nothing finer than powers of two.
        let mut filter = demand.filter.clone();
        filter.needs_spreads = by == DiscardedBy::Names
            && (filter.needs_spreads || filter.tests_duration() || query.needs_extremes);
        // A second that one segment cannot serve is estimated for all. That may split an hour of another
        // segment into minutes which this one lacks, so repeat until nothing changes.
        loop {
            let mut covers = Vec::new();
            let mut served = Ranges::default();
            let mut lacking = excluded.clone();
            for (segment, directory) in segments {
                let attributes = segment.discarded_tables(by).map_or(&[][..], |it| &it.attributes);
                let tables = minute_tables(by, attributes)
                    .into_iter()
                    .filter(|(_, set)| dimensions.iter().all(|it| set.has(it, attributes)))
                    .flat_map(|(table, _)| [table + 1, table])
                    .collect();
                let own = start_seconds(&segment.times);
                let intervals = demand.intervals_in(&rounded_out(&own, HOUR_SECONDS));
                let cover = Cover::of_tables(directory, &excluded, &filter, intervals, tables)?;
                lacking = lacking.with(&own.without(&cover.seconds));
                served = served.with(&cover.seconds);
                covers.push(cover);
            }
            if !served.meets(&lacking) {
                return Ok(Self { covers, served, lacking });
            }
            excluded = lacking;
        }
    }

    /// Returns the seconds in which other tables are not needed, for a query of `seconds`.
    pub fn settled(&self, seconds: &Ranges) -> Ranges {
        let open_hours = rounded_out(&self.lacking.common(seconds), HOUR_SECONDS);
        ranges_of(0..u64::MAX).without(&open_hours).with(&self.served)
    }
}
