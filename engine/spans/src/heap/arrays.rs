//! Finds and replaces the references in the columns of the span table.

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{
        Array, ArrayRef, AsArray, BinaryArray, DictionaryArray, Int32Array, ListArray, StringArray,
        StringViewArray, StructArray, make_view,
    },
    buffer::{Buffer, OffsetBuffer},
    datatypes::{DataType, Field, Int32Type},
    record_batch::RecordBatch,
};
use hashbrown::HashMap;
use skein_base::error::{Error, Result};

use super::{
    encoded::{self, AttributeFields},
    reference::{Reference, may_have_reference, merged},
};
use crate::schema::{NestedScope, REST_BY_KEY_NAME};

/// The most bytes by which the lengths in an encoded attribute grow with its value.
const LENGTH_BYTES_MAX: usize = 12;

/// A shorter string is always in its column: a reference would save next to nothing.
pub const MOVED_STRING_BYTES_MIN: usize = 32;

/// A column's small strings may follow its large ones if at least one in this many is large.
const LARGE_STRINGS_ONE_IN: usize = 8;

/// Writes the replacements of references.
pub trait Replacer {
    /// Estimates the size of the replacement, so that a column is allocated once.
    fn expected_bytes(&self, reference: Reference<'_>) -> usize;
    /// Appends the replacement to `out`. In events and links, `leaf` is the position of the field.
    /// Otherwise it is 0.
    fn replace(&mut self, leaf: usize, reference: Reference<'_>, out: &mut Vec<u8>) -> Result<()>;
    /// Appends the replacement of a small string in a column with many large ones. It has at least
    /// [`MOVED_STRING_BYTES_MIN`] bytes.
    fn replace_small(&mut self, _leaf: usize, text: &[u8], out: &mut Vec<u8>) -> Result<()> {
        out.extend_from_slice(text);
        Ok(())
    }
}

/// Where the entries of a column can have references.
#[derive(Debug, Clone, Copy)]
pub(super) enum Form {
    /// An entry is a string, or a reference to one.
    Text,
    /// An entry has encoded attributes.
    Attributes(AttributeFields),
}

impl Form {
    /// Returns None for a column that never has references. `is_nested` is true for the fields of events and
    /// links.
    pub(super) fn of(field: &Field, is_nested: bool) -> Option<Self> {
        let name = field.name().as_str();
        match field.data_type() {
            DataType::Binary if name == NestedScope::Link.rest_name() => {
                Some(Self::Attributes(AttributeFields::OfLink))
            }
            DataType::Binary => {
                let has_buckets = name == REST_BY_KEY_NAME
                    || NestedScope::ALL.iter().any(|scope| scope.by_key_name() == name);
                (!has_buckets).then_some(Self::Attributes(AttributeFields::All))
            }
            DataType::Utf8 | DataType::Utf8View | DataType::Dictionary(..) => {
                let is_attribute =
                    if is_nested { name != "name" } else { name.starts_with("span.") };
                (is_attribute || name == "status_message").then_some(Self::Text)
            }
            _ => None,
        }
    }

    /// Returns the references in an entry.
    pub(super) fn references(self, entry: &[u8]) -> impl Iterator<Item = Reference<'_>> {
        let (whole, within) = match self {
            Self::Text => (Reference::of(entry), None),
            Self::Attributes(fields) => (None, Some(encoded::references(entry, fields))),
        };
        whole.into_iter().chain(within.into_iter().flatten())
    }
}

/// A column of strings or byte strings.
#[derive(Debug, Clone, Copy)]
pub(super) enum Entries<'a> {
    Dictionary(&'a Int32Array, &'a StringArray),
    Strings(&'a StringArray),
    Views(&'a StringViewArray),
    Binary(&'a BinaryArray),
}

impl<'a> Entries<'a> {
    pub(super) fn of(array: &'a ArrayRef) -> Option<Self> {
        Some(match array.data_type() {
            DataType::Utf8 => Self::Strings(array.as_string()),
            DataType::Utf8View => Self::Views(array.as_string_view()),
            DataType::Binary => Self::Binary(array.as_binary()),
            _ => {
                let dictionary = array.as_dictionary_opt::<Int32Type>()?;
                Self::Dictionary(dictionary.keys(), dictionary.values().as_string_opt()?)
            }
        })
    }

    /// Returns false if no entry has a reference.
    fn may_have_references(self) -> bool {
        match self {
            Self::Dictionary(_, values) | Self::Strings(values) => {
                may_have_reference(values.value_data())
            }
            Self::Views(views) => {
                views.iter().flatten().any(|text| Reference::of(text.as_bytes()).is_some())
            }
            Self::Binary(values) => may_have_reference(values.value_data()),
        }
    }

    /// Returns the entry of `row`, or None if it is null.
    #[inline]
    pub(super) fn get(self, row: usize) -> Option<&'a [u8]> {
        match self {
            Self::Dictionary(keys, values) => {
                keys.is_valid(row).then(|| values.value(keys.value(row) as usize).as_bytes())
            }
            Self::Strings(values) => values.is_valid(row).then(|| values.value(row).as_bytes()),
            Self::Views(values) => values.is_valid(row).then(|| values.value(row).as_bytes()),
            Self::Binary(values) => values.is_valid(row).then(|| values.value(row)),
        }
    }
}

/// Returns the structs of `array` if it is a list of events or links.
pub(super) fn items_of(array: &ArrayRef) -> Option<(&ListArray, &StructArray)> {
    let list = array.as_list_opt::<i32>()?;
    Some((list, list.values().as_struct_opt()?))
}

/// Returns the ranges of the heap that the references in `batch` need. They ascend and do not touch.
pub fn ranges_in(batch: &RecordBatch) -> Vec<Range<u64>> {
    let mut ranges = Vec::new();
    // A conversation's next value begins with the same ranges, which need not be sorted again.
    let mut previous: Vec<Range<u64>> = Vec::new();
    visit_entries(batch, |form, entry| {
        for (at, range) in form.references(entry).flat_map(Reference::ranges).enumerate() {
            if previous.get(at) != Some(&range) {
                previous.truncate(at);
                previous.push(range.clone());
                ranges.push(range);
            }
        }
    });
    merged(ranges)
}

/// Passes the entries of `batch` that may have references to `visit`, those of a dictionary only once.
pub(super) fn visit_entries(batch: &RecordBatch, mut visit: impl FnMut(Form, &[u8])) {
    let mut add = |form: Option<Form>, array: &ArrayRef| {
        let Some((form, entries)) = form.zip(Entries::of(array)) else { return };
        if !entries.may_have_references() {
            return;
        }
        let mut add_entry = |entry: &[u8]| visit(form, entry);
        match entries {
            Entries::Dictionary(keys, values) => {
                let used = UsedKeys::of(keys, values.len()).old_keys;
                used.into_iter().for_each(|key| add_entry(values.value(key).as_bytes()));
            }
            // The column of a rare key has few values.
            _ => match array.nulls() {
                Some(nulls) => {
                    nulls.valid_indices().filter_map(|row| entries.get(row)).for_each(add_entry)
                }
                None => (0..array.len()).filter_map(|row| entries.get(row)).for_each(add_entry),
            },
        }
    };
    for (field, array) in batch.schema_ref().fields().iter().zip(batch.columns()) {
        let Some((_, items)) = items_of(array) else {
            add(Form::of(field, false), array);
            continue;
        };
        for (field, array) in items.fields().iter().zip(items.columns()) {
            add(Form::of(field, true), array);
        }
    }
}

/// Returns `array`, the column `field` of the span table, with its references replaced. The rows of a
/// dictionary or of string views that have the same reference share its replacement. Errors: those of
/// `replacer`; `Data` if a string is not UTF-8; `Exhausted` if a column exceeds 2 GiB.
pub fn replace_references(
    field: &Field,
    array: &ArrayRef,
    replacer: &mut dyn Replacer,
) -> Result<ArrayRef> {
    let Some((list, items)) = items_of(array) else {
        return replace_in_leaf(0, Form::of(field, false), array, replacer);
    };
    let mut arrays = Vec::with_capacity(items.num_columns());
    for (leaf, (field, array)) in items.fields().iter().zip(items.columns()).enumerate() {
        arrays.push(replace_in_leaf(leaf, Form::of(field, true), array, replacer)?);
    }
    if arrays.iter().zip(items.columns()).all(|(new, old)| Arc::ptr_eq(new, old)) {
        return Ok(array.clone());
    }
    let items = StructArray::try_new(items.fields().clone(), arrays, items.nulls().cloned())?;
    let (item, offsets, _, nulls) = list.clone().into_parts();
    Ok(Arc::new(ListArray::try_new(item, offsets, Arc::new(items), nulls)?))
}

fn replace_in_leaf(
    leaf: usize,
    form: Option<Form>,
    array: &ArrayRef,
    replacer: &mut dyn Replacer,
) -> Result<ArrayRef> {
    let entries = form.zip(Entries::of(array)).filter(|it| it.1.may_have_references());
    let Some((form, entries)) = entries else { return Ok(array.clone()) };
    let mut rewriter = Rewriter { leaf, form, replacer };
    let by_row = (0..array.len()).map(|row| entries.get(row).unwrap_or_default());
    let nulls = array.nulls().cloned();
    Ok(match entries {
        Entries::Dictionary(keys, values) => {
            let used = UsedKeys::of(keys, values.len());
            let texts = used.old_keys.iter().map(|&key| values.value(key).as_bytes());
            // The key of a null is 0, and stays within the dictionary.
            let filler = used.old_keys.is_empty().then_some("".as_bytes());
            let (offsets, bytes) = rewriter.rewrite(texts.chain(filler))?;
            let values = StringArray::try_new(offsets, bytes, None).map_err(not_utf8)?;
            let keys = Int32Array::new(used.new_keys.into(), nulls);
            Arc::new(DictionaryArray::<Int32Type>::try_new(keys, Arc::new(values))?)
        }
        Entries::Strings(_) => {
            let (offsets, bytes) = rewriter.rewrite(by_row)?;
            Arc::new(StringArray::try_new(offsets, bytes, nulls).map_err(not_utf8)?)
        }
        Entries::Binary(_) => {
            let (offsets, bytes) = rewriter.rewrite(by_row)?;
            Arc::new(BinaryArray::try_new(offsets, bytes, nulls)?)
        }
        Entries::Views(_) => {
            let (views, bytes) = rewriter.rewrite_as_views(by_row)?;
            Arc::new(StringViewArray::try_new(views.into(), vec![bytes], nulls).map_err(not_utf8)?)
        }
    })
}

fn not_utf8(error: arrow::error::ArrowError) -> Error {
    Error::data("a large string is not UTF-8").with_source(error)
}

/// The entries of a dictionary that some row has. The others may belong to spans that were not asked for.
struct UsedKeys {
    /// Their keys, in order of first use.
    old_keys: Vec<usize>,
    /// For each row, its position in `old_keys`, or 0 for a null.
    new_keys: Vec<i32>,
}

impl UsedKeys {
    fn of(keys: &Int32Array, entries: usize) -> Self {
        let mut used = Self { old_keys: Vec::new(), new_keys: vec![0; keys.len()] };
        let mut positions = vec![None::<i32>; entries];
        let note = |row: usize| {
            let key = keys.value(row) as usize;
            used.new_keys[row] = *positions[key].get_or_insert_with(|| {
                used.old_keys.push(key);
                used.old_keys.len() as i32 - 1
            });
        };
        match keys.nulls() {
            Some(nulls) => nulls.valid_indices().for_each(note),
            None => (0..keys.len()).for_each(note),
        }
        used
    }
}

/// Rewrites the entries of one leaf column.
struct Rewriter<'a> {
    leaf: usize,
    form: Form,
    replacer: &'a mut dyn Replacer,
}

impl Rewriter<'_> {
    fn rewrite<'e>(
        &mut self,
        entries: impl Iterator<Item = &'e [u8]> + Clone,
    ) -> Result<(OffsetBuffer<i32>, Buffer)> {
        let sizes = entries.clone().map(|entry| self.expected_bytes(entry));
        let mut bytes =
            Vec::with_capacity(offset_of(sizes.fold(0, usize::saturating_add))? as usize);
        let mut offsets = vec![0];
        let replaces_small = matches!(self.form, Form::Text) && are_often_large(entries.clone());
        for entry in entries {
            if replaces_small && is_movable(entry) {
                self.replacer.replace_small(self.leaf, entry, &mut bytes)?;
            } else {
                self.append(entry, &mut bytes)?;
            }
            offsets.push(offset_of(bytes.len())?);
        }
        Ok((OffsetBuffer::new(offsets.into()), Buffer::from_vec(bytes)))
    }

    fn rewrite_as_views<'e>(
        &mut self,
        entries: impl Iterator<Item = &'e [u8]>,
    ) -> Result<(Vec<u128>, Buffer)> {
        let mut texts: Vec<&[u8]> = Vec::new();
        let mut known: HashMap<&[u8], usize> = HashMap::new();
        let position_of = |entry: &'e [u8]| {
            let next = texts.len();
            let is_shared = entry.is_empty() || Reference::of(entry).is_some();
            let position = if is_shared { *known.entry(entry).or_insert(next) } else { next };
            texts.extend((position == next).then_some(entry));
            position
        };
        let positions: Vec<usize> = entries.map(position_of).collect();
        let (offsets, bytes) = self.rewrite(texts.iter().copied())?;
        let view = |at: usize| {
            let text = &bytes.as_slice()[offsets[at] as usize..offsets[at + 1] as usize];
            make_view(text, 0, offsets[at] as u32)
        };
        let views = positions.into_iter().map(view).collect();
        Ok((views, bytes))
    }

    fn expected_bytes(&self, entry: &[u8]) -> usize {
        let sizes = self.form.references(entry).map(|it| self.replacer.expected_bytes(it));
        sizes.fold(entry.len(), |sum, bytes| {
            sum.saturating_add(bytes).saturating_add(LENGTH_BYTES_MAX)
        })
    }

    fn append(&mut self, entry: &[u8], out: &mut Vec<u8>) -> Result<()> {
        match (self.form, Reference::of(entry)) {
            (Form::Text, Some(reference)) => self.replacer.replace(self.leaf, reference, out),
            (Form::Text, None) => {
                out.extend_from_slice(entry);
                Ok(())
            }
            (Form::Attributes(fields), _) => {
                encoded::replace_references(entry, fields, out, &mut |reference, out| {
                    self.replacer.replace(self.leaf, reference, out)
                })
            }
        }
    }
}

/// Returns true for a string that is in its column, but could be in the heap.
fn is_movable(stored: &[u8]) -> bool {
    stored.len() >= MOVED_STRING_BYTES_MIN && Reference::of(stored).is_none()
}

fn are_often_large<'e>(strings: impl Iterator<Item = &'e [u8]>) -> bool {
    let mut large = 0_usize;
    let mut small = 0_usize;
    for stored in strings {
        large += usize::from(Reference::of(stored).is_some());
        small += usize::from(is_movable(stored));
    }
    large * LARGE_STRINGS_ONE_IN >= large + small
}

fn offset_of(bytes: usize) -> Result<i32> {
    i32::try_from(bytes)
        .map_err(|_| Error::exhausted("the large values of a column exceed 2 GiB in one row group"))
}
