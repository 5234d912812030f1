//! The columns of the file while they are filled, trace by trace.
//!
//! Parquet stores nested lists as flat columns. Each value has two numbers. The first one (the
//! repetition level) tells at which depth a new list item begins with this value. The second one
//! (the definition level) tells how many of the lists around the value have an item. It is one
//! higher if the value is optional and present. Groups add nothing to it, because all groups of
//! this schema are required.

use std::ops::Range;

use bytes::Bytes;
use parquet::{
    column::writer::ColumnWriter, data_type::ByteArray, errors::Result,
    file::writer::SerializedRowGroupWriter, schema::types::SchemaDescriptor,
};

/// The place of a value: the lists around it.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::tempo) struct Place {
    /// The depth at which a new item begins with this value.
    repeats: u8,
    /// The number of lists around the value.
    depth: u8,
}

impl Place {
    /// Returns the place of item `at` of a list that lies here.
    pub(in crate::tempo) fn item(self, at: usize) -> Self {
        let depth = self.depth + 1;
        Self { repeats: if at == 0 { self.repeats } else { depth }, depth }
    }
}

#[derive(Debug)]
enum Values {
    /// All values one after another, and the end of each.
    Bytes(Vec<u8>, Vec<usize>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Double(Vec<f64>),
    Bool(Vec<bool>),
}

#[derive(Debug)]
struct Leaf {
    values: Values,
    is_optional: bool,
    /// The definition and the repetition level of each entry.
    levels: Vec<[u8; 2]>,
}

/// The columns of a row group. Columns are named by their number in the schema.
#[derive(Debug)]
pub(in crate::tempo) struct Columns {
    leaves: Vec<Leaf>,
}

impl Columns {
    pub(in crate::tempo) fn new(schema: &SchemaDescriptor) -> Self {
        use parquet::basic::Type::{BOOLEAN, DOUBLE, INT32, INT64};
        let leaf = |leaf: &parquet::schema::types::ColumnDescPtr| Leaf {
            values: match leaf.physical_type() {
                INT32 => Values::Int32(Vec::new()),
                INT64 => Values::Int64(Vec::new()),
                DOUBLE => Values::Double(Vec::new()),
                BOOLEAN => Values::Bool(Vec::new()),
                _ => Values::Bytes(Vec::new(), Vec::new()),
            },
            is_optional: leaf.self_type().is_optional(),
            levels: Vec::new(),
        };
        Self { leaves: schema.columns().iter().map(leaf).collect() }
    }

    fn place(&mut self, column: usize, place: Place) -> &mut Values {
        let leaf = &mut self.leaves[column];
        leaf.levels.push([place.depth + u8::from(leaf.is_optional), place.repeats]);
        &mut leaf.values
    }

    pub(in crate::tempo) fn bytes(&mut self, column: usize, place: Place, value: &[u8]) {
        if let Values::Bytes(bytes, ends) = self.place(column, place) {
            bytes.extend_from_slice(value);
            ends.push(bytes.len());
        }
    }

    pub(in crate::tempo) fn int32(&mut self, column: usize, place: Place, value: i32) {
        if let Values::Int32(values) = self.place(column, place) {
            values.push(value);
        }
    }

    pub(in crate::tempo) fn int64(&mut self, column: usize, place: Place, value: i64) {
        if let Values::Int64(values) = self.place(column, place) {
            values.push(value);
        }
    }

    pub(in crate::tempo) fn double(&mut self, column: usize, place: Place, value: f64) {
        if let Values::Double(values) = self.place(column, place) {
            values.push(value);
        }
    }

    pub(in crate::tempo) fn boolean(&mut self, column: usize, place: Place, value: bool) {
        if let Values::Bool(values) = self.place(column, place) {
            values.push(value);
        }
    }

    /// Records that `columns` have no value here: an optional value is absent, or a list is empty.
    pub(in crate::tempo) fn absent(&mut self, columns: Range<usize>, place: Place) {
        for leaf in &mut self.leaves[columns] {
            leaf.levels.push([place.depth, place.repeats]);
        }
    }

    /// Writes all columns as a row group.
    pub(in crate::tempo) fn write<W: std::io::Write + Send>(
        self,
        mut group: SerializedRowGroupWriter<'_, W>,
    ) -> Result<()> {
        let mut leaves = self.leaves.into_iter();
        let mut depths: Vec<i16> = Vec::new();
        let mut repeats: Vec<i16> = Vec::new();
        let mut slices: Vec<ByteArray> = Vec::new();
        while let Some(mut column) = group.next_column()? {
            let Some(leaf) = leaves.next() else { break };
            depths.clear();
            depths.extend(leaf.levels.iter().map(|levels| i16::from(levels[0])));
            repeats.clear();
            repeats.extend(leaf.levels.iter().map(|levels| i16::from(levels[1])));
            let levels = (Some(&*depths), Some(&*repeats));
            macro_rules! put {
                ($writer:expr, $values:expr) => {
                    $writer.write_batch(&$values, levels.0, levels.1)?
                };
            }
            let _values = match (column.untyped(), leaf.values) {
                (ColumnWriter::ByteArrayColumnWriter(writer), Values::Bytes(bytes, ends)) => {
                    let bytes = Bytes::from(bytes);
                    let starts = std::iter::once(&0).chain(&ends);
                    let ranges = starts.zip(&ends).map(|(&start, &end)| start..end);
                    slices.clear();
                    slices.extend(ranges.map(|range| ByteArray::from(bytes.slice(range))));
                    put!(writer, slices)
                }
                (ColumnWriter::Int32ColumnWriter(writer), Values::Int32(values)) => {
                    put!(writer, values)
                }
                (ColumnWriter::Int64ColumnWriter(writer), Values::Int64(values)) => {
                    put!(writer, values)
                }
                (ColumnWriter::DoubleColumnWriter(writer), Values::Double(values)) => {
                    put!(writer, values)
                }
                (ColumnWriter::BoolColumnWriter(writer), Values::Bool(values)) => {
                    put!(writer, values)
                }
                _ => unreachable!("the values have the type of their column"),
            };
            column.close()?;
        }
        group.close().map(drop)
    }
}
