//! Memory accounting for all queries of a process. They share one limit with DataFusion's nodes
//! (`QueryMemory` in `skein-engine`).
//!
//! Everything whose size depends on the data holds a [`Reservation`]. It grows before memory is
//! allocated if the size is known, or else right afterwards. It grows per row group, column or
//! batch, never per span. It is released when it is dropped, however the query ends. A batch that
//! moves between plan nodes carries its reservation with it ([`Reservation::attach`]). Caches are
//! not part of the pool, since they have limits of their own.

pub mod buffers;
pub mod interner;

use std::{cmp::Ordering, fmt::Debug, sync::Arc};

use arrow::{
    array::{Array, ArrayData, ArrayRef, AsArray, make_array},
    buffer::Buffer,
    datatypes::DataType,
    record_batch::{RecordBatch, RecordBatchOptions},
};
use bytes::Bytes;

use crate::error::Result;

/// The pool from which one query takes its memory.
pub type Pool = Arc<dyn MemoryPool>;

/// A pool of memory. The engine implements it over the pools of DataFusion.
pub trait MemoryPool: Debug + Send + Sync {
    /// Opens an empty account. If a request is refused, the error names `holder`.
    fn account(&self, holder: &str) -> Box<dyn Account>;

    /// Returns the bytes that are reserved.
    fn reserved(&self) -> usize;

    /// Returns the most bytes that may be reserved, or None if there is no limit.
    fn limit(&self) -> Option<usize>;
}

/// The bytes of one [`Reservation`] in its pool. Dropping the account releases them.
pub trait Account: Debug + Send + Sync {
    /// Returns another empty account of the same holder.
    fn another(&self) -> Box<dyn Account>;

    /// Returns the reserved bytes.
    fn bytes(&self) -> usize;

    /// Reserves more bytes. Errors: `Exhausted`; then nothing changes.
    fn try_grow(&self, bytes: usize) -> Result<()>;

    /// Reserves more bytes, even beyond the limit.
    fn grow(&self, bytes: usize);

    /// Releases bytes that are reserved.
    fn shrink(&self, bytes: usize);
}

/// The memory that one holder has reserved. It is released when this is dropped. The default value
/// belongs to no pool and counts nothing.
#[derive(Debug, Default)]
pub struct Reservation(Option<Box<dyn Account>>);

impl Reservation {
    /// Starts an empty reservation in `pool`. If a request is refused, the error names the holder
    /// `what`.
    pub fn new(what: &str, pool: &Pool) -> Self {
        Self(Some(pool.account(what)))
    }

    /// Returns another empty reservation for the same holder.
    pub fn another(&self) -> Self {
        Self(self.0.as_ref().map(|account| account.another()))
    }

    /// Returns the reserved bytes.
    pub fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |account| account.bytes())
    }

    /// Reserves more memory. Errors: `Exhausted` if the pool has too little left; then nothing
    /// changes.
    pub fn grow(&self, bytes: usize) -> Result<()> {
        self.0.as_ref().map_or(Ok(()), |account| account.try_grow(bytes))
    }

    /// Counts memory that is in use already, even if the pool has too little left.
    pub fn grow_beyond_limit(&self, bytes: usize) {
        if let Some(account) = &self.0 {
            account.grow(bytes);
        }
    }

    /// Reserves more or releases some, so that exactly `bytes` are reserved. Errors: see
    /// [`grow`](Self::grow).
    pub fn settle(&self, bytes: usize) -> Result<()> {
        let Some(account) = &self.0 else { return Ok(()) };
        let held = account.bytes();
        match bytes.cmp(&held) {
            Ordering::Greater => account.try_grow(bytes - held)?,
            Ordering::Less => account.shrink(held - bytes),
            Ordering::Equal => {}
        }
        Ok(())
    }

    /// Takes over the memory of `other`.
    pub fn absorb(&mut self, other: Self) {
        match &self.0 {
            // Release first, because counting it twice could get other queries refused. `grow`
            // cannot fail here, which is right, since the memory is already in use.
            Some(account) => {
                let bytes = other.bytes();
                drop(other);
                account.grow(bytes);
            }
            None => *self = other,
        }
    }

    /// Ties this reservation to `bytes`. It is released when the last reference to them is dropped.
    pub fn attach_to_bytes(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(HeldBytes { bytes, _memory: self })
    }

    /// Ties this reservation to the data of `array`. It is released when the last reference to this
    /// data is dropped. If the array has no data of its own, like an array of structs, it is
    /// released at once. Errors: see [`attach`](Self::attach).
    pub fn attach_to_array(self, array: ArrayRef) -> Result<ArrayRef> {
        self.settle(array_bytes(&array))?;
        Ok(if has_data(&array) { holding(&array, self) } else { array })
    }

    /// Ties this reservation to the data of one column of `batch`, if possible one of numbers or
    /// times. It is released when the last reference to this data is dropped, wherever the batch
    /// went. If no column has data of its own, it is released at once. Errors: `Exhausted` if the
    /// batch is larger than the reservation and the pool has too little left; `Internal`.
    pub fn attach(self, batch: RecordBatch) -> Result<RecordBatch> {
        self.settle(batch_bytes(&batch, true))?;
        let (schema, mut columns, rows) = batch.into_parts();
        let column = columns
            .iter_mut()
            .filter(|column| has_data(column))
            .min_by_key(|column| !column.data_type().is_primitive());
        if let Some(column) = column {
            *column = holding(column, self);
        }
        Ok(RecordBatch::try_new_with_options(
            schema,
            columns,
            &RecordBatchOptions::new().with_row_count(Some(rows)),
        )?)
    }
}

/// Returns true if `array` has rows and a buffer of its own. The buffer alone is not enough: an
/// array of texts has a buffer with one offset even if it has no rows.
fn has_data(array: &ArrayRef) -> bool {
    !array.is_empty() && array.to_data().buffers().first().is_some_and(|buffer| !buffer.is_empty())
}

/// Returns `array` with `memory` tied to its first buffer, which must exist.
fn holding(array: &ArrayRef, memory: Reservation) -> ArrayRef {
    let data = array.to_data();
    let mut buffers = data.buffers().to_vec();
    let held = HeldBuffer { buffer: buffers[0].clone(), _memory: memory };
    buffers[0] = Buffer::from(Bytes::from_owner(held));
    // SAFETY: the new buffer has the same bytes as the old one, so the array is as valid as before.
    #[allow(unsafe_code)]
    let data = unsafe { data.into_builder().buffers(buffers).build_unchecked() };
    let held = make_array(data);
    match array.as_any_dictionary_opt() {
        // Groups are found faster if many batches have the very same dictionary, so keep it.
        Some(dictionary) => held.as_any_dictionary().with_values(dictionary.values().clone()),
        None => held,
    }
}

/// Bytes together with their reservation.
struct HeldBytes {
    bytes: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for HeldBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A buffer of a batch together with the batch's reservation.
struct HeldBuffer {
    buffer: Buffer,
    _memory: Reservation,
}

impl AsRef<[u8]> for HeldBuffer {
    fn as_ref(&self) -> &[u8] {
        self.buffer.as_slice()
    }
}

/// Returns the memory of a batch. If the batch shares its dictionaries with the spans from which it
/// was read, `own` must be false. Then the dictionaries do not count.
pub fn batch_bytes(batch: &RecordBatch, own: bool) -> usize {
    batch.columns().iter().map(|column| data_bytes(&column.to_data(), own)).sum()
}

/// Returns the memory of an array.
pub fn array_bytes(array: &dyn Array) -> usize {
    data_bytes(&array.to_data(), true)
}

fn data_bytes(data: &ArrayData, own: bool) -> usize {
    let buffers: usize = data.buffers().iter().map(Buffer::capacity).sum();
    let nulls = data.nulls().map_or(0, |nulls| nulls.buffer().capacity());
    let shared = !own && matches!(data.data_type(), DataType::Dictionary(..));
    let children =
        if shared { 0 } else { data.child_data().iter().map(|child| data_bytes(child, own)).sum() };
    buffers + nulls + children
}

/// Returns the least memory that a value of this type takes, without any text.
pub fn least_width(data_type: &DataType) -> usize {
    match data_type {
        DataType::Boolean => 1,
        DataType::Dictionary(key, _) => least_width(key),
        DataType::Utf8View | DataType::BinaryView => 16,
        DataType::Struct(fields) => fields.iter().map(|field| least_width(field.data_type())).sum(),
        DataType::FixedSizeBinary(width) => *width as usize,
        other => other.primitive_width().unwrap_or(4),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use arrow::{
        array::{DictionaryArray, Int64Array, StringArray},
        datatypes::{Field, Int32Type},
    };

    use super::*;

    #[test]
    fn dictionaries_count_where_they_are_own() {
        let keys = Int64Array::from_iter_values(0..100);
        let names: DictionaryArray<Int32Type> =
            std::iter::repeat_n("a name that is long enough to be seen", 100).collect();
        let batch = RecordBatch::try_from_iter([
            ("keys", Arc::new(keys) as _),
            ("names", Arc::new(names) as _),
        ])
        .unwrap();
        let (shared, own) = (batch_bytes(&batch, false), batch_bytes(&batch, true));
        assert!((1200..2000).contains(&shared) && own > shared, "{shared} {own}");
        assert!(array_bytes(&StringArray::from(vec!["x".repeat(1000)])) >= 1000);
        assert_eq!(least_width(&DataType::Struct(fields_of_two().into())), 12);
    }

    fn fields_of_two() -> Vec<Field> {
        let text = DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
        vec![Field::new("a", text, true), Field::new("b", DataType::Int64, true)]
    }
}
