//! Decodes the leaf columns of a row group from Parquet pages to Arrow arrays, for all rows or only
//! the wanted ones. A leaf column is a column of the file. The events of spans, for example, have
//! several: one for their names, one for their times, and so on.
//!
//! This replaces the Parquet library's readers for the encodings that nearly all columns of a block
//! have: dictionary codes, bits, texts with lengths, and integers, whole or as differences. Most
//! attributes are on few spans, so most columns are long runs of nulls. The library handles levels
//! one by one, pads the values, checks every key again, and skips rows range by range. This module
//! handles levels run by run, copies bit-packed levels into Arrow's validity bits, and unpacks only
//! wanted values. The library still reads all other encodings, such as dictionaries that grew too
//! large.
//!
//! | module | job |
//! |---|---|
//! | `levels` | levels: which entries have a value, where lists begin |
//! | `runs` | Parquet's mix of repeated and bit-packed runs |
//! | `bits` | bit sets for present and wanted entries |
//! | `values` | dictionary codes and bits; builds the arrays |
//! | `numbers` | integers stored with all their bytes |
//! | `deltas` | integers stored as differences |
//! | `texts` | texts stored with their lengths |

mod bits;
mod deltas;
mod levels;
mod numbers;
mod runs;
mod texts;
mod values;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, StringArray},
    buffer::{BooleanBuffer, OffsetBuffer, ScalarBuffer},
    datatypes::DataType,
};
pub use levels::Shape;
use memchr::memmem;
use parquet::{
    basic::Encoding,
    column::page::{Page, PageReader},
    errors::{ParquetError, Result},
};

use self::{
    bits::{Bits, pick, positions},
    deltas::integers,
    levels::{Entries, Levels},
    numbers::{Order, whole},
    runs::damaged,
    texts::texts,
    values::{PageValues, Wanted, booleans, coded, dictionary_texts},
};

/// The encodings that this module can decode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Codes,
    Bits,
    Texts,
    Deltas,
    Whole(Order),
}

/// The pages of a leaf column. Its levels are decoded, its values are not.
pub struct LeafPages {
    kind: DataType,
    form: Form,
    entries: Entries,
    dictionary: Option<PageValues>,
    pages: Vec<PageValues>,
}

impl LeafPages {
    /// Returns true if this module can decode pages of type `kind` in `encoding`.
    pub fn knows(kind: &DataType, encoding: Encoding) -> bool {
        form_of(kind, encoding).is_some()
    }

    /// Reads the pages of a leaf column of type `kind`. The column has `count` entries (empty lists
    /// included) in `rows` rows. If `lists` is true, the starts of lists are collected. Returns
    /// None if this module cannot decode the type or encoding. Cost: some nanoseconds per run of
    /// levels. Errors: damaged pages; the message names the fault. Damaged values are only found by
    /// [`decode`](Self::decode).
    pub fn read(
        pages: &mut dyn PageReader,
        kind: &DataType,
        shape: Shape,
        rows: usize,
        count: usize,
        lists: bool,
    ) -> Result<Option<Self>> {
        // Refuse more entries than 32-bit offsets and positions can count.
        i32::try_from(count)?;
        if !shape.listed && count != rows {
            return Err(other_rows());
        }
        let mut levels = Levels::new(shape, rows, lists);
        let (mut form, mut dictionary, mut read, mut left) = (None, None, Vec::new(), count);
        while let Some(page) = pages.get_next_page()? {
            match page {
                Page::DictionaryPage {
                    buf: bytes,
                    num_values,
                    encoding: Encoding::PLAIN | Encoding::PLAIN_DICTIONARY,
                    ..
                } => {
                    if dictionary
                        .replace(PageValues { bytes, count: num_values as usize })
                        .is_some()
                    {
                        return Err(damaged("a second dictionary"));
                    }
                }
                Page::DataPage {
                    buf,
                    num_values,
                    encoding,
                    def_level_encoding: Encoding::RLE,
                    rep_level_encoding: Encoding::RLE,
                    ..
                } => {
                    let here = form_of(kind, encoding);
                    if here.is_none() || here != *form.get_or_insert(here) {
                        return Ok(None);
                    }
                    left = left
                        .checked_sub(num_values as usize)
                        .ok_or_else(|| damaged("more values than its column"))?;
                    let mut bytes = &buf[..];
                    let count = levels.take(&mut bytes, num_values as usize)?;
                    read.push(PageValues { bytes: buf.slice(buf.len() - bytes.len()..), count });
                }
                _ => return Ok(None),
            }
        }
        let Some(form) = form.flatten() else { return Ok(None) };
        if left > 0 {
            return Err(damaged("fewer values than its column"));
        }
        let entries = levels.finish()?;
        let found = match (&entries.lists, shape.listed) {
            (Some(starts), _) => starts.len() - 1,
            (None, true) => rows,
            (None, false) => entries.count,
        };
        if found != rows {
            return Err(other_rows());
        }
        Ok(Some(Self { kind: kind.clone(), form, entries, dictionary, pages: read }))
    }

    /// Returns the offsets of the lists that hold the entries. Returns None if the column has no
    /// lists, or if [`read`](Self::read) was not asked for them.
    pub fn lists(&self) -> Option<OffsetBuffer<i32>> {
        self.entries.lists.clone().map(|starts| OffsetBuffer::new(ScalarBuffer::from(starts)))
    }

    /// Returns true if at least one entry has a value. If `keep` is given, only the entries that it
    /// selects count. If the result is false, [`decode`](Self::decode) does not read any values.
    pub fn any(&self, keep: Option<&BooleanBuffer>) -> bool {
        match (&self.entries.present, keep) {
            (None, None) => self.entries.count > 0,
            (Some(present), None) => present.count_ones() > 0,
            (None, Some(keep)) => keep.count_set_bits() > 0,
            (Some(present), Some(keep)) => present
                .words()
                .iter()
                .zip(Bits::of(keep).words())
                .any(|(present, keep)| present & keep != 0),
        }
    }

    /// Decodes all entries, or those that `keep` selects, into an array. `keep` must have one bit
    /// per entry. Cost: some nanoseconds per selected value, the dictionary if there is one, and 4
    /// to 16 bytes per entry. Errors: damaged pages, and a wrong length of `keep`.
    pub fn decode(self, keep: Option<&BooleanBuffer>) -> Result<ArrayRef> {
        let Entries { count, present, .. } = self.entries;
        let wanted = match keep {
            None => Wanted { places: None, entries: count, present },
            Some(keep) if keep.len() != count => {
                return Err(damaged("other entries than the other columns of its lists"));
            }
            Some(keep) => match present {
                None => {
                    let places = positions(keep);
                    Wanted { entries: places.len(), places: Some(places), present: None }
                }
                Some(present) => {
                    let (places, present) = pick(&present, &Bits::of(keep));
                    Wanted { places: Some(places), entries: present.len(), present: Some(present) }
                }
            },
        };
        match self.form {
            Form::Codes => coded(&self.kind, self.dictionary.as_ref(), &self.pages, &wanted),
            Form::Bits => Ok(Arc::new(booleans(&self.pages, &wanted)?)),
            Form::Texts => texts(&self.kind, &self.pages, &wanted),
            Form::Deltas => Ok(Arc::new(integers(&self.pages, &wanted)?)),
            Form::Whole(order) => whole(&self.kind, order, &self.pages, &wanted),
        }
    }
}

/// If a column begins with a dictionary, returns the texts in it, otherwise None. Only this page is
/// read. Errors: a damaged page.
pub fn dictionary(pages: &mut dyn PageReader) -> Result<Option<StringArray>> {
    match pages.get_next_page()? {
        Some(Page::DictionaryPage { buf: bytes, num_values, .. }) => {
            Ok(Some(dictionary_texts(&PageValues { bytes, count: num_values as usize })?))
        }
        _ => Ok(None),
    }
}

/// Returns false if a column of texts begins with a dictionary that certainly lacks `text`. Only
/// this page is read. Errors: a damaged page.
pub fn dictionary_may_have(pages: &mut dyn PageReader, text: &str) -> Result<bool> {
    let Some(Page::DictionaryPage { buf, .. }) = pages.get_next_page()? else { return Ok(true) };
    // Each text is stored after its length. These bytes may also occur by chance.
    let stored = [&u32::try_from(text.len())?.to_le_bytes(), text.as_bytes()].concat();
    Ok(memmem::find(&buf, &stored).is_some())
}

/// Returns which of `rows` rows have a value, for a nullable column that is not in a list. Only
/// levels are read, so the pages may end after them. Errors: damaged levels, and pages that do not
/// begin with levels.
pub fn presence(pages: &mut dyn PageReader, rows: usize) -> Result<BooleanBuffer> {
    let (mut levels, mut left) =
        (Levels::new(Shape { nullable: true, listed: false }, rows, false), rows);
    while let Some(page) = pages.get_next_page()? {
        match page {
            Page::DictionaryPage { .. } => {}
            Page::DataPage { buf, num_values, def_level_encoding: Encoding::RLE, .. } => {
                left = left.checked_sub(num_values as usize).ok_or_else(other_rows)?;
                levels.take(&mut &buf[..], num_values as usize)?;
            }
            _ => return Err(ParquetError::NYI("blocks have no pages of other levels".into())),
        }
    }
    if left > 0 {
        return Err(other_rows());
    }
    Ok(levels.finish()?.present.map_or_else(|| BooleanBuffer::new_set(rows), Bits::finish))
}

fn other_rows() -> ParquetError {
    damaged("other rows than its row group")
}

/// Returns the form of values of type `kind` in `encoding`. None if this module cannot decode it.
fn form_of(kind: &DataType, encoding: Encoding) -> Option<Form> {
    let is_text = |kind: &DataType| matches!(kind, DataType::Utf8 | DataType::Binary);
    match (encoding, kind) {
        (
            Encoding::RLE_DICTIONARY | Encoding::PLAIN_DICTIONARY,
            DataType::Int64 | DataType::Int32 | DataType::Float64,
        ) => Some(Form::Codes),
        (
            Encoding::RLE_DICTIONARY | Encoding::PLAIN_DICTIONARY,
            DataType::Dictionary(key, value),
        ) => ((&**key, &**value) == (&DataType::Int32, &DataType::Utf8)).then_some(Form::Codes),
        (Encoding::RLE_DICTIONARY | Encoding::PLAIN_DICTIONARY, kind) if is_text(kind) => {
            Some(Form::Codes)
        }
        (Encoding::DELTA_LENGTH_BYTE_ARRAY, kind)
            if is_text(kind) || *kind == DataType::Utf8View =>
        {
            Some(Form::Texts)
        }
        (Encoding::PLAIN, DataType::Boolean) => Some(Form::Bits),
        (Encoding::DELTA_BINARY_PACKED, DataType::Int64) => Some(Form::Deltas),
        (Encoding::PLAIN, DataType::Int32 | DataType::Int64) => Some(Form::Whole(Order::ByNumber)),
        (Encoding::BYTE_STREAM_SPLIT, DataType::Int32 | DataType::Int64) => {
            Some(Form::Whole(Order::ByByte))
        }
        _ => None,
    }
}
