//! Typed access to the columns of a record batch of the span table.

use std::{cell::Cell, ops::Range, sync::Arc};

use arrow::{
    array::{
        Array, ArrayRef, AsArray, BinaryArray, BooleanArray, DictionaryArray, Float64Array,
        Int32Array, Int64Array, ListArray, StringArray, StringViewArray,
    },
    buffer::NullBuffer,
    datatypes::{Float64Type, Int32Type, Int64Type},
    record_batch::RecordBatch,
};
use skein_base::error::{Error, Result};

/// Finds many columns of a batch by name. Each search begins where the last one ended, so columns
/// that are asked for in their order take one step each, however many the batch has.
#[derive(Debug)]
pub struct ColumnFinder<'a> {
    batch: &'a RecordBatch,
    next: Cell<usize>,
}

impl<'a> ColumnFinder<'a> {
    /// Starts at the first column of `batch`.
    pub fn new(batch: &'a RecordBatch) -> Self {
        Self { batch, next: Cell::new(0) }
    }

    /// Returns the column `name`, if the batch has it.
    pub fn find(&self, name: &str) -> Option<&'a ArrayRef> {
        let (fields, next) = (self.batch.schema_ref().fields(), self.next.get());
        let at = (next..fields.len()).chain(0..next).find(|&at| fields[at].name() == name)?;
        self.next.set(at + 1);
        Some(self.batch.column(at))
    }
}

/// A column of strings in any of the three forms that the span table uses.
#[derive(Debug, Clone)]
pub enum Texts {
    /// A dictionary: keys, and the distinct strings.
    Dictionary(DictionaryArray<Int32Type>, Arc<StringArray>),
    /// Plain strings, one after another.
    Plain(StringArray),
    /// String views.
    View(StringViewArray),
}

impl Texts {
    /// Reads `array` as strings. Errors: `Data` if it has another type.
    pub fn of(array: &ArrayRef) -> Result<Self> {
        if let Some(dictionary) = array.as_dictionary_opt::<Int32Type>() {
            let values =
                dictionary.values().as_string_opt::<i32>().ok_or_else(|| wrong_type(array))?;
            return Ok(Self::Dictionary(dictionary.clone(), Arc::new(values.clone())));
        }
        if let Some(view) = array.as_string_view_opt() {
            return Ok(Self::View(view.clone()));
        }
        array.as_string_opt::<i32>().cloned().map(Self::Plain).ok_or_else(|| wrong_type(array))
    }

    /// Returns the rows without a string. In a dictionary only keys can be null, never values.
    #[inline]
    pub fn nulls(&self) -> Option<&NullBuffer> {
        match self {
            Self::Dictionary(dictionary, _) => dictionary.keys().nulls(),
            Self::Plain(values) => values.nulls(),
            Self::View(values) => values.nulls(),
        }
    }

    /// Returns true if `row` has a string.
    #[inline]
    pub fn is_valid(&self, row: usize) -> bool {
        self.nulls().is_none_or(|nulls| nulls.is_valid(row))
    }

    /// Returns the strings of `rows` that are neither null nor empty, each with its distance from the first
    /// of these rows.
    pub(crate) fn not_empty(&self, rows: Range<usize>) -> impl Iterator<Item = (u32, &str)> {
        let numbered = (0..).zip(rows);
        numbered.filter_map(|(at, row)| Some((at, self.get(row).filter(|it| !it.is_empty())?)))
    }

    /// Returns the string of `row`, or None if it is null.
    #[inline]
    pub fn get(&self, row: usize) -> Option<&str> {
        match self {
            Self::Dictionary(dictionary, values) => dictionary
                .is_valid(row)
                .then(|| values.value(dictionary.keys().value(row) as usize)),
            Self::Plain(values) => values.is_valid(row).then(|| values.value(row)),
            Self::View(values) => values.is_valid(row).then(|| values.value(row)),
        }
    }
}

/// An attribute column of any type.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub enum Typed {
    Text(Texts),
    Int(Int64Array),
    Double(Float64Array),
    Bool(BooleanArray),
}

impl Typed {
    /// Reads `array` as an attribute column. Errors: `Data` if it has none of these types.
    pub fn of(array: &ArrayRef) -> Result<Self> {
        if let Some(values) = array.as_primitive_opt::<Int64Type>() {
            return Ok(Self::Int(values.clone()));
        }
        if let Some(values) = array.as_primitive_opt::<Float64Type>() {
            return Ok(Self::Double(values.clone()));
        }
        if let Some(values) = array.as_boolean_opt() {
            return Ok(Self::Bool(values.clone()));
        }
        Texts::of(array).map(Self::Text)
    }

    /// Returns the rows without a value.
    #[inline]
    pub fn nulls(&self) -> Option<&NullBuffer> {
        match self {
            Self::Text(texts) => texts.nulls(),
            Self::Int(values) => values.nulls(),
            Self::Double(values) => values.nulls(),
            Self::Bool(values) => values.nulls(),
        }
    }

    /// Returns true if `row` has a value.
    #[inline]
    pub fn is_valid(&self, row: usize) -> bool {
        self.nulls().is_none_or(|nulls| nulls.is_valid(row))
    }
}

fn wrong_type(array: &ArrayRef) -> Error {
    Error::data(format!("a column has the unexpected type {}", array.data_type()))
}

/// Returns column `name`. Errors: `Data` if it is missing.
pub fn column<'a>(batch: &'a RecordBatch, name: &str) -> Result<&'a ArrayRef> {
    batch.column_by_name(name).ok_or_else(|| Error::data(format!("column {name} is missing")))
}

/// Returns column `name` as 64-bit integers. Errors: `Data`.
#[inline]
pub fn ints<'a>(batch: &'a RecordBatch, name: &str) -> Result<&'a Int64Array> {
    let array = column(batch, name)?;
    array.as_primitive_opt::<Int64Type>().ok_or_else(|| wrong_type(array))
}

/// Returns column `name` as 32-bit integers. Errors: `Data`.
#[inline]
pub fn small_ints<'a>(batch: &'a RecordBatch, name: &str) -> Result<&'a Int32Array> {
    let array = column(batch, name)?;
    array.as_primitive_opt::<Int32Type>().ok_or_else(|| wrong_type(array))
}

/// Returns column `name` as strings. Errors: `Data`.
#[inline]
pub fn texts(batch: &RecordBatch, name: &str) -> Result<Texts> {
    Texts::of(column(batch, name)?)
}

/// Returns column `name` as byte strings, or None if the batch has no such column. Errors: `Data`
/// if it has another type.
pub fn binary_opt<'a>(batch: &'a RecordBatch, name: &str) -> Result<Option<&'a BinaryArray>> {
    batch
        .column_by_name(name)
        .map(|array| array.as_binary_opt::<i32>().ok_or_else(|| wrong_type(array)))
        .transpose()
}

/// Returns column `name` as a list, or None if the batch has no such column. Errors: `Data` if it
/// has another type.
pub fn list_opt<'a>(batch: &'a RecordBatch, name: &str) -> Result<Option<&'a ListArray>> {
    batch
        .column_by_name(name)
        .map(|array| array.as_list_opt::<i32>().ok_or_else(|| wrong_type(array)))
        .transpose()
}

/// Returns the structs of a list as a batch, so that nested columns are read like all others. The
/// entries of row `i` lie between the list's offsets `i` and `i + 1`. Errors: `Data` if the items
/// are not structs.
#[inline]
pub fn list_items(list: &ListArray) -> Result<RecordBatch> {
    let structs = list.values().as_struct_opt().ok_or_else(|| wrong_type(list.values()))?;
    Ok(RecordBatch::from(structs))
}
