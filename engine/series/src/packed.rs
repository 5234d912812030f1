//! Packs record batches that stay in memory for long. A column is not stored if it equals that of a
//! common batch, which the caller also has when it unpacks. A column with one value is stored as
//! one row, and repeated byte strings are stored once. Large columns can also be narrowed or compressed.

use std::cell::RefCell;

use arrow::{
    array::{Array, ArrayData, ArrayRef, AsArray, UInt32Array, make_array},
    buffer::{MutableBuffer, NullBuffer},
    compute::{cast, take},
    datatypes::{DataType, SchemaRef},
    record_batch::{RecordBatch, RecordBatchOptions},
};
use skein_base::error::{Error, Result};
use zstd::bulk::{Compressor, Decompressor};

use crate::narrowed::NarrowedArray;

/// Byte strings of at most this total size get no dictionary, which would be no smaller.
const FEW_BYTES: usize = 256;
/// Smaller columns are not compressed.
const COMPRESSED_BYTES_MIN: usize = 1024;
const COMPRESSION_LEVEL: i32 = 1;

/// Packs a column whose rows differ.
type PackVarying = fn(&ArrayRef) -> Result<PackedColumn>;

/// A batch in few bytes.
#[derive(Debug)]
pub struct PackedBatch {
    schema: SchemaRef,
    columns: Vec<PackedColumn>,
    rows: usize,
}

#[derive(Debug)]
enum PackedColumn {
    /// The column equals the first rows of the same column in the common batch. Nothing is stored.
    Common,
    /// All rows are equal, and one of them is stored.
    One(ArrayRef),
    /// Byte strings, as a dictionary of the distinct ones.
    Distinct(ArrayRef),
    /// The unchanged column.
    All(ArrayRef),
    /// Integers or dictionary keys in fewer bytes.
    Narrowed(Box<NarrowedArray>),
    /// The array of `Distinct` or `All`.
    Compressed(Box<CompressedArray>),
}

/// [`ArrayData`] with compressed buffers.
#[derive(Debug)]
struct CompressedArray {
    data_type: DataType,
    offset: usize,
    rows: usize,
    nulls: Option<NullBuffer>,
    /// Each with its original size.
    buffers: Vec<(Box<[u8]>, usize)>,
    children: Vec<CompressedArray>,
}

impl PackedBatch {
    /// Packs `batch`. Columns that equal those of `common`, a batch of the same schema, are not
    /// stored. Cost: a copy, and one look-up per byte string. Errors: `Internal`.
    pub fn of(batch: &RecordBatch, common: &RecordBatch) -> Result<Self> {
        Self::with(batch, common, PackedColumn::copied)
    }

    /// Works like [`of`](Self::of), and narrows long columns of integers or dictionary keys. These
    /// are never compressed.
    pub(crate) fn narrowed(batch: &RecordBatch, common: &RecordBatch) -> Result<Self> {
        Self::with(batch, common, |array| match NarrowedArray::of(array) {
            Some(narrowed) => Ok(PackedColumn::Narrowed(Box::new(narrowed))),
            None => PackedColumn::copied(array),
        })
    }

    fn with(batch: &RecordBatch, common: &RecordBatch, pack: PackVarying) -> Result<Self> {
        let columns = batch
            .columns()
            .iter()
            .zip(common.columns())
            .map(|(column, common)| PackedColumn::of(column, common, pack));
        Ok(Self {
            schema: batch.schema(),
            columns: columns.collect::<Result<_>>()?,
            rows: batch.num_rows(),
        })
    }

    /// Compresses the large columns. Errors: `Internal`.
    pub fn compress(&mut self) -> Result<()> {
        let mut compressor = Compressor::new(COMPRESSION_LEVEL).map_err(codec_error)?;
        for column in &mut self.columns {
            if let PackedColumn::Distinct(array) | PackedColumn::All(array) = &*column
                && array.get_buffer_memory_size() >= COMPRESSED_BYTES_MIN
            {
                let compressed = CompressedArray::of(&array.to_data(), &mut compressor)?;
                *column = PackedColumn::Compressed(Box::new(compressed));
            }
        }
        Ok(())
    }

    /// Returns the original batch. `common` must be the same as when it was packed. Errors:
    /// `Internal`.
    pub fn unpack(&self, common: &RecordBatch) -> Result<RecordBatch> {
        let columns = self
            .columns
            .iter()
            .zip(common.columns())
            .map(|(column, common)| column.unpack(self.rows, common));
        let options = RecordBatchOptions::new().with_row_count(Some(self.rows));
        Ok(RecordBatch::try_new_with_options(
            self.schema.clone(),
            columns.collect::<Result<_>>()?,
            &options,
        )?)
    }

    /// Returns the memory in bytes, without the schema, which is shared.
    pub fn memory_bytes(&self) -> usize {
        let column = |column: &PackedColumn| match column {
            PackedColumn::Common => 0,
            PackedColumn::Narrowed(array) => array.memory_bytes(),
            PackedColumn::Compressed(array) => array.memory_bytes(),
            PackedColumn::One(array) | PackedColumn::Distinct(array) | PackedColumn::All(array) => {
                array.get_array_memory_size()
            }
        };
        size_of::<Self>()
            + self.columns.iter().map(|one| size_of::<PackedColumn>() + column(one)).sum::<usize>()
    }
}

impl PackedColumn {
    fn of(array: &ArrayRef, common: &ArrayRef, pack: PackVarying) -> Result<Self> {
        let rows = array.len();
        if rows <= common.len() && *array == common.slice(0, rows) {
            return Ok(Self::Common);
        }
        // If each row equals the next one, all rows are equal.
        if rows > 0 && array.slice(1, rows - 1) == array.slice(0, rows - 1) {
            return Ok(Self::One(shrunk(take(array, &UInt32Array::from(vec![0]), None)?)));
        }
        pack(array)
    }

    fn copied(array: &ArrayRef) -> Result<Self> {
        let rows = array.len();
        let bytes = array.as_binary_opt::<i32>().map_or(0, |strings| strings.values().len());
        if bytes > FEW_BYTES {
            let dictionary =
                DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Binary));
            return Ok(Self::Distinct(shrunk(cast(array, &dictionary)?)));
        }
        // Copy the column, because the buffers of new batches have spare room that would be kept.
        Ok(Self::All(shrunk(take(array, &UInt32Array::from_iter_values(0..rows as u32), None)?)))
    }

    fn unpack(&self, rows: usize, common: &ArrayRef) -> Result<ArrayRef> {
        Ok(match self {
            Self::Common => common.slice(0, rows),
            Self::One(array) => take(array, &UInt32Array::from(vec![0; rows]), None)?,
            Self::Distinct(array) => cast(array, common.data_type())?,
            Self::All(array) => array.clone(),
            Self::Narrowed(array) => array.widen()?,
            Self::Compressed(array) => {
                thread_local! {
                    // A new context costs more than decompressing a small column.
                    static CONTEXT: RefCell<Decompressor<'static>> = RefCell::default();
                }
                let data = CONTEXT.with_borrow_mut(|it| array.decompress(it))?;
                cast(&make_array(data), common.data_type())?
            }
        })
    }
}

impl CompressedArray {
    fn of(data: &ArrayData, compressor: &mut Compressor<'_>) -> Result<Self> {
        let mut buffers: Vec<(Box<[u8]>, usize)> = Vec::with_capacity(data.buffers().len());
        for buffer in data.buffers() {
            let bytes = compressor.compress(buffer.as_slice()).map_err(codec_error)?;
            buffers.push((bytes.as_slice().into(), buffer.len()));
        }
        let children = data.child_data().iter().map(|it| Self::of(it, compressor));
        Ok(Self {
            data_type: data.data_type().clone(),
            offset: data.offset(),
            rows: data.len(),
            nulls: data.nulls().cloned(),
            buffers,
            children: children.collect::<Result<_>>()?,
        })
    }

    fn decompress(&self, decompressor: &mut Decompressor<'_>) -> Result<ArrayData> {
        let mut data = ArrayData::builder(self.data_type.clone()).nulls(self.nulls.clone());
        for (bytes, size) in &self.buffers {
            let mut buffer = MutableBuffer::from_len_zeroed(*size);
            decompressor.decompress_to_buffer(bytes, buffer.as_slice_mut()).map_err(codec_error)?;
            data = data.add_buffer(buffer.into());
        }
        for child in &self.children {
            data = data.add_child_data(child.decompress(decompressor)?);
        }
        Ok(data.offset(self.offset).len(self.rows).build()?)
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.nulls.as_ref().map_or(0, |it| it.buffer().capacity())
            + self.buffers.iter().map(|it| size_of_val(it) + it.0.len()).sum::<usize>()
            + self.children.iter().map(Self::memory_bytes).sum::<usize>()
    }
}

fn codec_error(error: std::io::Error) -> Error {
    Error::internal("compressing or decompressing cached series").with_source(error)
}

/// Shrinks the buffers of an array to its length.
fn shrunk(mut array: ArrayRef) -> ArrayRef {
    array.shrink_to_fit();
    array
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use arrow::{
        array::{BinaryArray, Float64Array},
        datatypes::{Field, Schema},
    };

    use super::*;

    fn batch(labels: &[&str], numbers: &[u32], sums: &[f64]) -> RecordBatch {
        let field = |name, data_type| Field::new(name, data_type, false);
        let fields = vec![
            field("labels", DataType::Binary),
            field("interval", DataType::UInt32),
            field("sum", DataType::Float64),
        ];
        let labels = BinaryArray::from_iter_values(labels);
        let columns: Vec<ArrayRef> = vec![
            Arc::new(labels),
            Arc::new(UInt32Array::from(numbers.to_vec())),
            Arc::new(Float64Array::from(sums.to_vec())),
        ];
        RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).unwrap()
    }

    fn nothing(rows: usize) -> RecordBatch {
        batch(&vec![""; rows], &vec![7; rows], &vec![f64::INFINITY; rows])
    }

    #[test]
    fn a_batch_comes_back_as_it_was() {
        for batch in [
            batch(&["a", "a", "b", "a"], &[1, 2, 1, 4], &[f64::INFINITY; 4]),
            batch(&[&"long".repeat(FEW_BYTES), "a", "a"], &[1, 2, 3], &[0.0; 3]),
            batch(&["a", "a"], &[7, 7], &[0.0, -0.5]),
            batch(&["a"], &[7], &[1.5]),
            batch(&[], &[], &[]),
        ] {
            for common in [&nothing(0), &nothing(2), &nothing(100), &batch] {
                assert_eq!(PackedBatch::of(&batch, common).unwrap().unpack(common).unwrap(), batch);
            }
        }
    }

    #[test]
    fn a_compressed_batch_is_smaller_and_comes_back_as_it_was() {
        let numbers: Vec<u32> = (0..5_000).map(|row| row % 7).collect();
        let labels: Vec<&str> = numbers.iter().map(|&it| &"service"[it as usize..]).collect();
        let batch = batch(&labels, &numbers, &vec![2.5; numbers.len()]);
        let mut packed = PackedBatch::of(&batch, &nothing(0)).unwrap();
        let before = packed.memory_bytes();
        packed.compress().unwrap();
        assert!(packed.memory_bytes() < before / 10);
        assert_eq!(packed.unpack(&nothing(0)).unwrap(), batch);
    }

    #[test]
    fn repeated_values_take_no_room() {
        let (label, rows) = ("x".repeat(100), 1000);
        let (labels, numbers): (Vec<&str>, Vec<u32>) =
            (0..rows).map(|row| (if row % 2 == 0 { "y" } else { &*label }, row as u32)).unzip();
        let batch = batch(&labels, &numbers, &vec![2.5; rows]);
        let bytes = |common: &RecordBatch| PackedBatch::of(&batch, common).unwrap().memory_bytes();
        // Each row takes 8 bytes: 4 for the key of its label in the dictionary and 4 for its
        // interval. Each array takes some hundred bytes more.
        assert!(
            (8 * rows..8 * rows + 2000).contains(&bytes(&nothing(0))),
            "{}",
            bytes(&nothing(0))
        );
        assert!(bytes(&batch) < 200, "what is common has no place of its own: {}", bytes(&batch));
    }
}
