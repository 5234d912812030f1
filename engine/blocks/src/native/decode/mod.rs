//! Decodes the leaf columns of a row group from Parquet pages to Arrow arrays, for all rows or only
//! the wanted ones. A leaf column is a column of the file. The events of spans, for example, have
//! several: one for their names, one for their times, and so on.
//!
//! This replaces the Parquet library's readers for the encodings that nearly all columns of a block
//! have: dictionary codes, bits, texts with lengths, and integers, whole or as differences. Most
//! attributes are on few spans, so most columns are long runs of nulls. The library handles levels
//! one by one, pads the values, checks every key again, and skips rows range by range. This module
//! handles levels run by run, copies bit-packed levels into Arrow's validity bits, and unpacks only
//! wanted values. A filter needs no array at all, see [`ValueTest`]. The library still reads all
//! other encodings, such as dictionaries that grew too large.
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
//! | `value_test` | tests values in their pages, without an array for all rows |

mod bits;
mod deltas;
mod levels;
mod numbers;
mod runs;
mod texts;
mod value_test;
mod values;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, StringArray},
    buffer::{BooleanBuffer, OffsetBuffer},
    datatypes::DataType,
};
pub use levels::Shape;
use memchr::memmem;
use parquet::{
    basic::Encoding,
    column::page::{Page, PageReader},
    errors::{ParquetError, Result},
};

pub use self::value_test::ValueTest;
use self::{
    bits::{Bits, value_places},
    deltas::integers,
    levels::{Entries, Levels, add_presence},
    numbers::{Order, whole},
    runs::corrupt,
    texts::{end_of_texts, texts},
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

/// The rows of a column that the caller wants.
#[derive(Debug, Clone, Copy)]
pub struct KeptRows<'a> {
    /// A bit for each row of the pages.
    pub rows: &'a BooleanBuffer,
    /// The rows of the result to which the kept ones go, in their order. All others are null, or
    /// have an empty list. None for a result with only the kept rows.
    pub places: Option<&'a BooleanBuffer>,
}

/// The size of the pages of a leaf column, and how far they are read.
#[derive(Debug, Clone, Copy)]
pub struct Extent {
    /// The number of rows.
    pub rows: usize,
    /// The most entries that the rows have, empty lists included.
    pub entries_max: usize,
    /// No row from this one on will be asked for.
    pub end_row: usize,
}

/// The pages of a leaf column. Its levels are decoded, its values are not.
pub struct LeafPages {
    kind: DataType,
    form: Form,
    rows: usize,
    /// A column without lists may lack the entries from [`Extent::end_row`] on.
    entries: Entries,
    /// The largest size of the levels of a page.
    level_bytes: usize,
    dictionary: Option<PageValues>,
    pages: Vec<PageValues>,
}

impl LeafPages {
    /// Returns true if this module can decode pages of type `kind` in `encoding`.
    pub fn knows(kind: &DataType, encoding: Encoding) -> bool {
        form_of(kind, encoding).is_some()
    }

    /// Reads the pages of a leaf column of type `kind`. Returns None if this module cannot decode the
    /// type or encoding. Cost: some nanoseconds per run of levels. Errors: corrupt pages; the message
    /// names the fault. Corrupt values are only found by [`decode`](Self::decode).
    pub fn read(
        pages: &mut dyn PageReader,
        kind: &DataType,
        shape: Shape,
        Extent { rows, entries_max, end_row }: Extent,
    ) -> Result<Option<Self>> {
        // Refuse more entries than 32-bit offsets and positions can count.
        i32::try_from(entries_max)?;
        let mut left = if shape.listed { entries_max } else { rows };
        let mut levels = Levels::new(shape);
        let mut level_bytes = 0;
        let mut form = None;
        let mut dictionary = None;
        let mut read = Vec::new();
        while let Some(page) = pages.get_next_page()? {
            match page {
                Page::DictionaryPage {
                    buf: bytes,
                    num_values,
                    encoding: Encoding::PLAIN | Encoding::PLAIN_DICTIONARY,
                    ..
                } => {
                    let values = PageValues::of_dictionary(bytes, num_values as usize);
                    if dictionary.replace(values).is_some() {
                        return Err(corrupt("a second dictionary"));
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
                    let slots = num_values as usize;
                    let taken = match here {
                        Some(Form::Codes | Form::Texts) if !shape.listed => {
                            slots.min(end_row.saturating_sub(rows - left))
                        }
                        _ => slots,
                    };
                    left = left
                        .checked_sub(slots)
                        .ok_or_else(|| corrupt("more values than its column"))?;
                    let mut bytes = &buf[..];
                    let count = levels.take(&mut bytes, taken)?;
                    let start = buf.len() - bytes.len();
                    level_bytes = start.max(level_bytes);
                    let has_more = taken < slots;
                    read.push(PageValues { bytes: buf.slice(start..), count, has_more });
                }
                _ => return Ok(None),
            }
        }
        let Some(form) = form.flatten() else { return Ok(None) };
        let entries = levels.finish()?;
        let found_rows = if shape.listed { entries.rows } else { rows - left };
        if found_rows != rows {
            return Err(other_rows());
        }
        let kind = kind.clone();
        Ok(Some(Self { kind, form, rows, entries, level_bytes, dictionary, pages: read }))
    }

    /// Returns how many bytes from the start of each page have all texts before [`Extent::end_row`].
    /// Returns None unless the pages have texts that go on, and reach to the end of their lengths.
    pub(super) fn text_bytes(&self) -> Option<usize> {
        if self.form != Form::Texts || self.entries.rows == self.rows {
            return None;
        }
        let mut pages = self.pages.iter().filter(|page| page.count > 0);
        let end = pages.try_fold(0, |end, page| Some(end_of_texts(page).ok()?.max(end)))?;
        Some(self.level_bytes + end)
    }

    /// Returns the offsets of the lists that hold the entries which [`decode`](Self::decode)
    /// returns for the same argument. Returns None if the column has no lists.
    pub fn lists(&self, kept: Option<KeptRows>) -> Option<OffsetBuffer<i32>> {
        let lists = self.entries.lists.as_ref()?.rows().chunk_by(|a, b| a == b);
        let lists = lists.map(|own| (own[0] as usize, own.len()));
        let Some(KeptRows { rows, places }) = kept else {
            return Some(offsets(lists, self.entries.rows));
        };
        let all = BooleanBuffer::new_set(rows.count_set_bits());
        let places = places.unwrap_or(&all);
        let mut moves = rows.set_indices().zip(places.set_indices()).peekable();
        let lists = lists.filter_map(|(row, length)| {
            while moves.next_if(|&(kept, _)| kept < row).is_some() {}
            moves.next_if(|&(kept, _)| kept == row).map(|(_, place)| (place, length))
        });
        Some(offsets(lists, places.len()))
    }

    /// Returns true if at least one of `rows` has a value. If not, [`decode`](Self::decode) does
    /// not read any values. Errors: a wrong length of `rows`.
    pub fn any(&self, rows: &BooleanBuffer) -> Result<bool> {
        let kept = self.kept_entries(rows)?;
        let found = self.entries.present.as_ref().map(|present| present.and(&kept));
        Ok(found.unwrap_or(kept).count_ones() > 0)
    }

    /// Decodes the entries of all rows, or of the `kept` ones, into an array. Cost: some
    /// nanoseconds per kept value, the dictionary if there is one, and 4 to 16 bytes per entry of
    /// the array. Errors: corrupt pages, and bits that do not fit the rows.
    pub fn decode(&self, kept: Option<KeptRows>) -> Result<ArrayRef> {
        self.values(&self.wanted(kept)?)
    }

    /// Decodes only `rows`, which must ascend. If they are scattered, this is faster than
    /// [`decode`](Self::decode). Returns None if the column has lists. Errors: those of `decode`.
    pub(super) fn decode_rows(&self, rows: &[u32]) -> Result<Option<ArrayRef>> {
        let Entries { count, present, lists: None, .. } = &self.entries else { return Ok(None) };
        if rows.last().is_some_and(|&last| last as usize >= *count) {
            return Err(other_rows());
        }
        let (places, present) = match present {
            None => (rows.to_vec(), None),
            Some(all) => {
                let own = all.pick(rows);
                let mut places: Vec<u32> = Vec::with_capacity(own.count_ones());
                own.ones().for_each(|at| places.push(rows[at]));
                all.rank(&mut places);
                (places, Some(own))
            }
        };
        self.values(&Wanted { places: Some(places), entries: rows.len(), present }).map(Some)
    }

    fn wanted(&self, kept: Option<KeptRows>) -> Result<Wanted> {
        let Entries { count, present, lists, .. } = &self.entries;
        let Some(KeptRows { rows, places: target }) = kept else {
            return Ok(Wanted { places: None, entries: *count, present: present.clone() });
        };
        let keep = self.kept_entries(rows)?;
        let places: Vec<u32> = match present {
            Some(present) => value_places(present, &keep),
            None => keep.ones().map(|entry| entry as u32).collect(),
        };
        let mut present = present.as_ref().map(|present| {
            // The wanted spans tend to be of one kind, so often none of them has the attribute.
            if places.is_empty() { Bits::unset(keep.count_ones()) } else { present.at(&keep) }
        });
        // The entries of lists stay together. Only their offsets tell their rows.
        if let (Some(target), None) = (target.map(Bits::of), lists) {
            if target.count_ones() != keep.count_ones() {
                return Err(other_rows());
            }
            present = Some(present.map(|it| it.spread_over(&target)).unwrap_or(target));
        }
        let entries = present.as_ref().map_or(places.len(), Bits::len);
        Ok(Wanted { places: Some(places), entries, present })
    }

    /// Returns a bit for each entry. Those of `rows` are set. Errors: a wrong length of `rows`.
    fn kept_entries(&self, rows: &BooleanBuffer) -> Result<Bits> {
        match &self.entries.lists {
            _ if rows.len() != self.rows => Err(other_rows()),
            None => Ok(Bits::of(&rows.slice(0, self.entries.count))),
            Some(_) if rows.count_set_bits() == rows.len() => {
                Ok(Bits::of(&BooleanBuffer::new_set(self.entries.count)))
            }
            Some(lists) => Ok(Bits::of(rows).pick(lists.rows())),
        }
    }

    fn values(&self, wanted: &Wanted) -> Result<ArrayRef> {
        match self.form {
            Form::Codes => coded(&self.kind, self.dictionary.as_ref(), &self.pages, wanted),
            Form::Bits => Ok(Arc::new(booleans(&self.pages, wanted)?)),
            Form::Texts => texts(&self.kind, &self.pages, wanted),
            Form::Deltas => Ok(Arc::new(integers(&self.pages, wanted)?)),
            Form::Whole(order) => whole(&self.kind, order, &self.pages, wanted),
        }
    }
}

/// Returns the offsets of `rows` lists. `lists` has the row and the length of those that are not
/// empty, ascending.
fn offsets(lists: impl Iterator<Item = (usize, usize)>, rows: usize) -> OffsetBuffer<i32> {
    let (mut offsets, mut end) = (Vec::with_capacity(rows + 1), 0);
    for (row, length) in lists {
        offsets.resize(row + 1, end);
        end += length as i32;
    }
    offsets.resize(rows + 1, end);
    OffsetBuffer::new(offsets.into())
}

/// If a column begins with a dictionary, returns the texts in it, otherwise None. Only this page is
/// read. Errors: a corrupt page.
pub fn dictionary(pages: &mut dyn PageReader) -> Result<Option<StringArray>> {
    match pages.get_next_page()? {
        Some(Page::DictionaryPage { buf: bytes, num_values, .. }) => {
            Ok(Some(dictionary_texts(&PageValues::of_dictionary(bytes, num_values as usize))?))
        }
        _ => Ok(None),
    }
}

/// Returns false if a column of texts begins with a dictionary that certainly lacks `text`. Only
/// this page is read. Errors: a corrupt page.
pub fn dictionary_may_have(pages: &mut dyn PageReader, text: &str) -> Result<bool> {
    let Some(Page::DictionaryPage { buf, .. }) = pages.get_next_page()? else { return Ok(true) };
    // Each text is stored after its length. These bytes may also occur by chance.
    let stored = [&u32::try_from(text.len())?.to_le_bytes(), text.as_bytes()].concat();
    Ok(memmem::find(&buf, &stored).is_some())
}

/// Returns which of `rows` rows have a value, for a nullable column that is not in a list. Only
/// levels are read, so the pages may end after them. Errors: corrupt levels, and pages that do not
/// begin with levels.
pub fn presence(pages: &mut dyn PageReader, rows: usize) -> Result<BooleanBuffer> {
    let mut present = Bits::default();
    let mut left = rows;
    while let Some(page) = pages.get_next_page()? {
        match page {
            Page::DictionaryPage { .. } => {}
            Page::DataPage { buf, num_values, def_level_encoding: Encoding::RLE, .. } => {
                left = left.checked_sub(num_values as usize).ok_or_else(other_rows)?;
                add_presence(&buf, num_values as usize, &mut present)?;
            }
            _ => return Err(ParquetError::NYI("unsupported level encoding".into())),
        }
    }
    if left > 0 {
        return Err(other_rows());
    }
    Ok(present.finish())
}

fn other_rows() -> ParquetError {
    corrupt("a row count that does not match its row group")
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
