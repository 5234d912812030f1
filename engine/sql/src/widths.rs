//! Measures rows in bytes, and cuts batches of wide rows into pieces.
//!
//! The memory of a batch says little about the work on it. A dictionary has a text of 100 kB once,
//! but JSON and most functions write it out for each of 8,192 rows.

use std::ops::Range;

use arrow::{
    array::{Array, ArrayRef, AsArray, OffsetSizeTrait, UInt32Array, downcast_dictionary_array},
    compute::take_record_batch,
    datatypes::{ArrowNativeType, DataType},
    record_batch::RecordBatch,
};
use datafusion::common::ScalarValue;
use futures::{Stream, TryStreamExt, stream};
use skein_base::memory::least_width;

/// Says which texts count for each row that has them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeats {
    /// All texts, as in JSON.
    All,
    /// All but the texts of dictionaries, as in a message of Arrow Flight.
    Views,
    /// All but the texts of dictionaries and views, as in the rows of a join.
    Plain,
}

impl Repeats {
    /// Returns true if the values of `kind` can count with more bytes than a number has.
    pub(super) fn can_be_wide(self, kind: &DataType) -> bool {
        match kind {
            DataType::Null | DataType::Boolean => false,
            DataType::Dictionary(..) => self == Self::All,
            DataType::Utf8View | DataType::BinaryView => self != Self::Plain,
            kind => !kind.is_primitive(),
        }
    }

    /// Returns the bytes of all rows of `batch`. See [`column_bytes`](Self::column_bytes).
    pub fn batch_bytes(self, batch: &RecordBatch) -> usize {
        batch.columns().iter().map(|column| self.column_bytes(column)).sum()
    }

    /// Returns the bytes of all rows of `column`. If a dictionary has only short texts, each row
    /// counts with the longest one, so that the rows need not be read.
    pub fn column_bytes(self, column: &ArrayRef) -> usize {
        const SHORT_BYTES: usize = 256;
        if self == Self::All
            && let Some(dictionary) = column.as_any_dictionary_opt()
            && dictionary.values().len() <= 2 * column.len()
            && let longest @ ..=SHORT_BYTES = self.widest(dictionary.values())
        {
            return longest * column.len();
        }
        self.bytes(column.as_ref(), 0..column.len())
    }

    /// Returns the bytes of the widest row of `column`, or of the widest value of its dictionary.
    pub(super) fn widest(self, column: &ArrayRef) -> usize {
        let of_row = |row| self.bytes(column.as_ref(), row..row + 1);
        match column.data_type() {
            DataType::Utf8 => column.as_string::<i32>().offsets().lengths().max().unwrap_or(0),
            DataType::Dictionary(..)
                if self == Self::All
                    && column.as_any_dictionary().values().len() <= column.len() =>
            {
                self.widest(column.as_any_dictionary().values())
            }
            kind if self.can_be_wide(kind) => (0..column.len()).map(of_row).max().unwrap_or(0),
            kind => least_width(kind),
        }
    }

    /// Returns the bytes of `rows` of `array`.
    pub(super) fn bytes(self, array: &dyn Array, rows: Range<usize>) -> usize {
        let own = rows.len() * least_width(array.data_type());
        // A view has the length of its text in the lowest four bytes.
        let viewed = |views: &[u128]| -> usize {
            views[rows.clone()].iter().map(|view| *view as u32 as usize).sum()
        };
        own + match array.data_type() {
            kind if !self.can_be_wide(kind) => 0,
            DataType::Utf8 => items(array.as_string::<i32>().value_offsets(), &rows).len(),
            DataType::LargeUtf8 => items(array.as_string::<i64>().value_offsets(), &rows).len(),
            DataType::Binary => items(array.as_binary::<i32>().value_offsets(), &rows).len(),
            DataType::LargeBinary => items(array.as_binary::<i64>().value_offsets(), &rows).len(),
            DataType::Utf8View if array.as_string_view().data_buffers().is_empty() => 0,
            DataType::Utf8View => viewed(array.as_string_view().views()),
            DataType::BinaryView => viewed(array.as_binary_view().views()),
            DataType::FixedSizeBinary(_) => 0,
            DataType::Dictionary(..) => self.dictionary_bytes(array, rows),
            DataType::List(_) => {
                let lists = array.as_list::<i32>();
                self.bytes(lists.values(), items(lists.value_offsets(), &rows))
            }
            DataType::LargeList(_) => {
                let lists = array.as_list::<i64>();
                self.bytes(lists.values(), items(lists.value_offsets(), &rows))
            }
            DataType::FixedSizeList(_, length) => {
                let items = rows.start * length.as_usize()..rows.end * length.as_usize();
                self.bytes(array.as_fixed_size_list().values(), items)
            }
            DataType::Map(..) => {
                let maps = array.as_map();
                self.bytes(maps.entries(), items(maps.value_offsets(), &rows))
            }
            DataType::Struct(fields) => {
                let names: usize = fields.iter().map(|field| field.name().len()).sum();
                let parts = array.as_struct().columns().iter();
                let values: usize = parts.map(|part| self.bytes(part, rows.clone())).sum();
                values + if self == Self::All { names * rows.len() } else { 0 }
            }
            // Only `arrow_cast()` makes the other types. Any row of them may refer to all values.
            _ => rows.len() * array.get_buffer_memory_size(),
        }
    }

    fn dictionary_bytes(self, array: &dyn Array, rows: Range<usize>) -> usize {
        let values = array.as_any_dictionary().values();
        let texts = values.as_string_opt::<i32>();
        let of_key = |key: usize| match texts {
            Some(texts) => texts.value_length(key).as_usize(),
            None => self.bytes(values, key..key + 1),
        };
        downcast_dictionary_array!(
            array => rows.filter_map(|row| array.key(row)).map(of_key).sum(),
            _ => 0
        )
    }
}

fn items<O: OffsetSizeTrait>(offsets: &[O], rows: &Range<usize>) -> Range<usize> {
    offsets[rows.start].as_usize()..offsets[rows.end].as_usize()
}

/// Returns the bytes of a constant text or list, and 0 for a number.
pub(super) fn constant_bytes(value: &ScalarValue) -> usize {
    match value.try_as_str() {
        Some(text) => text.map_or(0, str::len),
        None if !Repeats::All.can_be_wide(&value.data_type()) => 0,
        None => value.to_array().map_or(0, |array| Repeats::All.column_bytes(&array)),
    }
}

/// Returns the bytes that each value of `kind` takes, even if it is null.
pub(super) fn fixed_bytes(kind: &DataType) -> usize {
    match kind {
        DataType::FixedSizeList(item, length) => {
            fixed_bytes(item.data_type()).max(1).saturating_mul(length.as_usize())
        }
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::ListView(item)
        | DataType::LargeListView(item)
        | DataType::Map(item, _)
        | DataType::RunEndEncoded(_, item) => fixed_bytes(item.data_type()),
        DataType::Dictionary(_, values) => fixed_bytes(values),
        DataType::Struct(fields) => {
            fields.iter().map(|field| fixed_bytes(field.data_type())).fold(0, usize::saturating_add)
        }
        DataType::Union(fields, _) => fields
            .iter()
            .map(|(_, field)| fixed_bytes(field.data_type()))
            .fold(0, usize::saturating_add),
        kind => least_width(kind),
    }
}

/// Cuts `batch` into slices that weigh at most `weight_max` or have a single row. Returns them in
/// order, each with its weight.
pub fn bounded_slices(
    batch: RecordBatch,
    weight_max: usize,
    weigh: impl Fn(&RecordBatch) -> usize,
) -> impl Iterator<Item = (RecordBatch, usize)> {
    let mut left = vec![batch];
    std::iter::from_fn(move || {
        loop {
            let batch = left.pop()?;
            let rows = batch.num_rows();
            let weight = weigh(&batch);
            if rows <= 1 || weight <= weight_max {
                return Some((batch, weight));
            }
            left.extend([batch.slice(rows / 2, rows - rows / 2), batch.slice(0, rows / 2)]);
        }
    })
}

/// Works like [`bounded_slices`], but the lists of a piece have only its own items.
pub(super) fn pieces(
    batch: RecordBatch,
    weight_max: usize,
    weigh: impl Fn(&RecordBatch) -> usize,
) -> impl Iterator<Item = (RecordBatch, usize)> {
    let all_rows = batch.num_rows();
    bounded_slices(batch, weight_max, weigh).map(move |(slice, weight)| {
        (if slice.num_rows() < all_rows { with_own_items(slice) } else { slice }, weight)
    })
}

/// A slice of lists still has the items of all rows, and a cast would convert them all. So this
/// copies the rows of a batch with lists.
fn with_own_items(batch: RecordBatch) -> RecordBatch {
    if !batch.columns().iter().any(|column| column.data_type().is_nested()) {
        return batch;
    }
    let rows = UInt32Array::from_iter_values(0..batch.num_rows() as u32);
    take_record_batch(&batch, &rows).unwrap_or(batch)
}

/// Cuts each of `batches` into pieces that weigh at most `weight_max` or have a single row.
pub fn in_pieces<E>(
    batches: impl Stream<Item = Result<RecordBatch, E>>,
    weight_max: usize,
    weigh: impl Fn(&RecordBatch) -> usize + Copy,
) -> impl Stream<Item = Result<RecordBatch, E>> {
    let cut = move |batch| {
        stream::iter(pieces(batch, weight_max, weigh).map(|(piece, _)| Ok::<_, E>(piece)))
    };
    batches.map_ok(cut).try_flatten()
}
