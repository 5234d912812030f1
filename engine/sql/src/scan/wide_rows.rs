//! Reads rows with hundreds of attributes, as those of `SELECT *`, in bounded pieces.
//!
//! The frame of a row group has a value for each of its spans in every loaded column, however few
//! are selected or have the attribute. An attribute depends on no other span, so here each piece of
//! the result loads the attributes of only its own spans.

use arrow::{
    array::{ArrayRef, UInt32Array},
    datatypes::SchemaRef,
    record_batch::RecordBatch,
};
use skein_base::{
    error::Result,
    memory::{Reservation, array_bytes, least_width},
    stop,
};
use skein_eval::{ColumnNeeds, Frame, needs::FieldLevel};
use skein_plan::scan::Partition;
use skein_source::SourceRef;
use skein_traceql::{AttributeScope, FieldRef};

use super::{SqlScan, filtering::load, reserved_batch};
use crate::{
    arrays::compacted,
    columns::{Content, Selection, SqlColumn},
};

/// A row group is read in pieces if its attributes take more than one part in this many of a
/// partition's memory. A piece takes at most that much.
const MEMORY_PARTS: usize = 8;
/// Fewer attributes are always read with their row group.
const ATTRIBUTES_MIN: usize = 32;
/// A piece may have this many rows in any memory, since each one unpacks whole pages.
const PIECE_ROWS_MIN: usize = 512;
/// The most reads, one after the other, among which the attributes of a piece are divided.
const READS_MAX: usize = 16;

fn is_attribute(column: &SqlColumn) -> bool {
    use AttributeScope::{Any, Resource, Span};
    matches!(
        column.content,
        Content::Field(FieldRef::Attribute { scope: Span | Resource | Any, .. })
            | Content::OtherAttributes(_)
    )
}

fn bytes_max(partition: &Partition) -> usize {
    let (limit, (_, partitions)) = (partition.pool().limit(), partition.place());
    (limit.unwrap_or(usize::MAX) / MEMORY_PARTS / partitions.max(1)).max(1)
}

/// The selected rows of a row group that have not been returned yet.
pub(super) struct WideRows {
    source: SourceRef,
    group: usize,
    /// The span of each row.
    spans: UInt32Array,
    /// The columns of the scan for all rows, with None for each attribute.
    others: Vec<Option<ArrayRef>>,
    _memory: Reservation,
    returned: usize,
    piece_rows: usize,
}

impl WideRows {
    /// Returns the most rows per piece, or None if `scan` can load its attributes into `frame`.
    pub(super) fn piece_rows(
        scan: &SqlScan,
        frame: &Frame,
        partition: &Partition,
    ) -> Option<usize> {
        let attributes = scan.columns.iter().filter(|column| is_attribute(column));
        if scan.level != FieldLevel::Span || attributes.clone().count() < ATTRIBUTES_MIN {
            return None;
        }
        let row_bytes: usize = attributes.map(|it| least_width(&it.kind.data_type())).sum();
        let rows_max = PIECE_ROWS_MIN.max(bytes_max(partition) / row_bytes.max(1));
        (frame.len() > rows_max).then_some(rows_max)
    }

    /// Computes all columns but the attributes. Errors: those of the source, `Exhausted`.
    pub(super) async fn new(
        scan: &SqlScan,
        mut frame: Frame,
        group: usize,
        selected: Selection,
        rows_max: usize,
        partition: &Partition,
    ) -> Result<Self> {
        let loaded: Vec<_> = scan.columns.iter().filter(|it| !is_attribute(it)).cloned().collect();
        load(&mut frame, &loaded, &selected, &partition.metrics).await?;
        let values = |column: &SqlColumn| {
            (!is_attribute(column)).then(|| scan.values(column, &frame, group, &selected))
        };
        let others = scan.columns.iter().map(|column| values(column).transpose());
        let others = others.collect::<Result<Vec<_>>>()?;
        let (source, spans) = (frame.source().clone(), selected.rows(frame.len()));
        drop(frame);
        let memory = Reservation::new("rows of a SQL scan", partition.pool());
        memory.grow(others.iter().flatten().map(|array| array_bytes(array)).sum())?;
        // Equal pieces need the least memory for their number.
        let pieces = spans.len().div_ceil(rows_max).max(1);
        let piece_rows = spans.len().div_ceil(pieces);
        Ok(Self { source, group, spans, others, _memory: memory, returned: 0, piece_rows })
    }

    /// Returns true if all rows were returned.
    pub(super) fn is_done(&self) -> bool {
        self.returned == self.spans.len()
    }

    /// Returns the next piece. After an error, it can be asked for again. Errors: those of the
    /// source, `Exhausted`.
    pub(super) async fn next(
        &mut self,
        scan: &SqlScan,
        schema: &SchemaRef,
        partition: &Partition,
    ) -> Result<RecordBatch> {
        let (first, rows) = (self.returned, self.piece_rows.min(self.spans.len() - self.returned));
        let memory = Reservation::new("rows of a SQL scan", partition.pool());
        let spans = &self.spans.values()[first..first + rows];
        let mut attributes = self.attributes(scan, spans, &memory, partition).await?.into_iter();
        let arrays = self.others.iter().filter_map(|other| match other {
            Some(all) => Some(compacted(&all.slice(first, rows))),
            None => attributes.next().map(Ok),
        });
        let batch = reserved_batch(schema, arrays.collect::<Result<_>>()?, rows, memory)?;
        self.returned += rows;
        Ok(batch)
    }

    /// Returns the attribute columns of `scan` for `spans`, and adds their bytes to `memory`.
    async fn attributes(
        &self,
        scan: &SqlScan,
        spans: &[u32],
        memory: &Reservation,
        partition: &Partition,
    ) -> Result<Vec<ArrayRef>> {
        // Spansets can have their spans in any order, and can share them.
        let mut distinct = spans.to_vec();
        distinct.sort_unstable();
        distinct.dedup();
        let places = spans.iter().map(|span| distinct.partition_point(|it| it < span) as u32);
        // A list of rows copies each column. But with it, a few rows look up only their own resources.
        let needs_places = distinct != spans || spans.len() < self.source.resources().len();
        let selected = Selection::of(needs_places.then(|| UInt32Array::from_iter_values(places)));
        let runs = distinct.chunk_by(|one, next| one + 1 == *next);
        let ranges: Vec<_> = runs.map(|run| run[0] as usize..run[0] as usize + run.len()).collect();
        let columns: Vec<&SqlColumn> = scan.columns.iter().filter(|it| is_attribute(it)).collect();
        let needs_of = |columns: &[&SqlColumn]| {
            let mut needs = ColumnNeeds::default();
            columns.iter().for_each(|column| column.add_needs(&mut needs, &self.source));
            needs
        };
        let stored = needs_of(&columns).columns;
        let bytes = self.source.read_bytes(self.group, &stored, &[], Some(&ranges));
        let reads = (bytes / 2).div_ceil(bytes_max(partition)).clamp(1, READS_MAX);
        let mut arrays = Vec::with_capacity(columns.len());
        for some in columns.chunks(columns.len().div_ceil(reads).max(1)) {
            stop::check()?;
            let (source, rows) = (self.source.clone(), Some(ranges.clone()));
            let mut frame = Frame::new(source, self.group, rows, partition.pool());
            frame.load(&needs_of(some), &partition.metrics).await?;
            for column in some {
                let array = compacted(&scan.values(column, &frame, self.group, &selected)?)?;
                memory.grow(array_bytes(&array))?;
                arrays.push(array);
            }
        }
        Ok(arrays)
    }
}
