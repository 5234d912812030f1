//! Nested lists as offsets and items. If a list comes from a slice of a longer array, the offsets
//! still begin at zero, and items outside of the slice are left out.

use std::ops::Range;

use arrow::{
    array::{
        Array, ArrayRef, AsArray, BinaryArray, DictionaryArray, Int64Array, StringArray,
        StructArray,
    },
    buffer::OffsetBuffer,
    compute::{filter, is_not_null},
    datatypes::{ArrowPrimitiveType, Int32Type},
};
use skein_base::error::{Error, Result};

/// One list per owner, for example the events of each span. `items` has the items of all lists, one
/// after another.
#[derive(Debug, Clone)]
pub(super) struct Nested<T = StructArray> {
    offsets: OffsetBuffer<i32>,
    pub(super) items: T,
}

impl<T> Nested<T> {
    /// Returns the positions of the list of owner `at` in `items`.
    #[inline]
    pub(super) fn of(&self, at: usize) -> Range<usize> {
        self.offsets[at] as usize..self.offsets[at + 1] as usize
    }

    /// Returns the same lists with other items. There must be as many items as before.
    pub(super) fn with_items<U>(&self, items: U) -> Nested<U> {
        Nested { offsets: self.offsets.clone(), items }
    }

    /// Returns the number of owners.
    pub(super) fn owners(&self) -> usize {
        self.offsets.len() - 1
    }
}

impl Nested {
    /// Returns the items of the list `name`. Errors: `Data` if there is no such list.
    pub(super) fn structs(parent: &StructArray, name: &str) -> Result<Self> {
        let Nested { offsets, items } = Nested::<ArrayRef>::values(column(parent, name)?)?;
        let items = items.as_struct_opt().ok_or_else(|| wrong_type(name))?.clone();
        Ok(Self { offsets, items })
    }

    /// Returns the items of the list `name`, or None if there is no such list.
    pub(super) fn structs_opt(parent: &StructArray, name: &str) -> Result<Option<Self>> {
        match parent.column_by_name(name) {
            Some(_) => Self::structs(parent, name).map(Some),
            None => Ok(None),
        }
    }
}

impl Nested<ArrayRef> {
    /// Returns the values of a column, one list per owner. If the column has no lists, each value
    /// counts as a list of one, and each null as an empty list. Errors: `Data` if a list is null.
    pub(super) fn values(array: &ArrayRef) -> Result<Self> {
        let Some(list) = array.as_list_opt::<i32>() else {
            if array.null_count() == 0 {
                let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(1, array.len()));
                return Ok(Self { offsets, items: array.clone() });
            }
            let is_present = |at| usize::from(array.is_valid(at));
            let offsets = OffsetBuffer::from_lengths((0..array.len()).map(is_present));
            return Ok(Self { offsets, items: filter(array, &is_not_null(array)?)? });
        };
        if list.null_count() > 0 {
            return Err(Error::data("a list is null"));
        }
        let (first, last) = (list.offsets()[0], list.offsets()[list.len()]);
        let items = list.values().slice(first as usize, (last - first) as usize);
        let offsets = match first {
            0 => list.offsets().clone(),
            _ => OffsetBuffer::new(list.offsets().iter().map(|offset| offset - first).collect()),
        };
        Ok(Self { offsets, items })
    }
}

fn wrong_type(name: &str) -> Error {
    Error::data(format!("column {name} has an unexpected type"))
}

/// Returns the column `name` of a group. Errors: `Data` if it is missing.
pub(super) fn column<'a>(parent: &'a StructArray, name: &str) -> Result<&'a ArrayRef> {
    parent.column_by_name(name).ok_or_else(|| Error::data(format!("column {name} is missing")))
}

/// Returns the group `name` inside a group. Errors: `Data` if it is missing.
pub(super) fn group<'a>(parent: &'a StructArray, name: &str) -> Result<&'a StructArray> {
    column(parent, name)?.as_struct_opt().ok_or_else(|| wrong_type(name))
}

/// Returns a column of byte strings. Errors: `Data`.
pub(super) fn binary<'a>(parent: &'a StructArray, name: &str) -> Result<&'a BinaryArray> {
    column(parent, name)?.as_binary_opt().ok_or_else(|| wrong_type(name))
}

/// Returns a column of texts that is not a dictionary. Errors: `Data`.
pub(super) fn plain<'a>(parent: &'a StructArray, name: &str) -> Result<&'a StringArray> {
    column(parent, name)?.as_string_opt().ok_or_else(|| wrong_type(name))
}

/// A column of texts that is a dictionary: the number of each text, and the distinct texts.
pub(super) type Dictionary = DictionaryArray<Int32Type>;

/// Returns a column of texts as a dictionary. Errors: `Data`.
pub(super) fn dictionary<'a>(array: &'a ArrayRef, name: &str) -> Result<&'a Dictionary> {
    let texts = array.as_dictionary_opt::<Int32Type>().ok_or_else(|| wrong_type(name))?;
    if texts.values().as_string_opt::<i32>().is_none() {
        return Err(wrong_type(name));
    }
    Ok(texts)
}

/// Returns a column of numbers. Errors: `Data`.
pub(super) fn numbers<'a, T: ArrowPrimitiveType>(
    parent: &'a StructArray,
    name: &str,
) -> Result<&'a arrow::array::PrimitiveArray<T>> {
    column(parent, name)?.as_primitive_opt::<T>().ok_or_else(|| wrong_type(name))
}

/// Returns a column of unsigned 64-bit numbers as signed ones with the same bits. Errors: `Data`.
pub(super) fn unsigned(parent: &StructArray, name: &str) -> Result<Int64Array> {
    let numbers = numbers::<arrow::datatypes::UInt64Type>(parent, name)?;
    Ok(Int64Array::new(numbers.values().inner().clone().into(), numbers.nulls().cloned()))
}
