//! Decodes dictionary codes and bits, and builds the arrays of a column.

use std::sync::Arc;

use arrow::{
    array::{
        ArrayRef, BooleanArray, DictionaryArray, GenericByteArray, PrimitiveArray, StringArray,
    },
    buffer::{Buffer, NullBuffer, OffsetBuffer, ScalarBuffer},
    datatypes::{
        ArrowPrimitiveType, BinaryType, ByteArrayType, DataType, Float64Type, Int32Type, Int64Type,
        Utf8Type,
    },
};
use bytes::Bytes;
use parquet::errors::Result;

use super::{
    bits::{Bits, spread},
    runs::{Damage, Run, Runs, corrupt, value_at},
};

const UNKNOWN_CODE: Damage = Damage("a dictionary index that is out of range");
const TRUNCATED_DICTIONARY: Damage = Damage("a truncated dictionary");

/// If a dictionary has this many times as many strings as there are codes, only the used ones are decoded.
const SPARSE_USE_FACTOR: usize = 8;

/// The encoded values of a page, without its levels.
#[derive(Default)]
pub(super) struct PageValues {
    pub(super) bytes: Bytes,
    pub(super) count: usize,
    /// True if further values may follow, which belong to rows that are not read.
    pub(super) has_more: bool,
}

impl PageValues {
    pub(super) fn of_dictionary(bytes: Bytes, count: usize) -> Self {
        Self { bytes, count, has_more: false }
    }
}

/// The positions of the wanted values of a page, and the position of its first value. Both are
/// counted over all pages of the column. None if all values are wanted.
pub(super) type Places<'a> = Option<(&'a [u32], u32)>;

/// The wanted values of a column, and the entries of the array to which they belong.
pub(super) struct Wanted {
    /// The positions of the wanted values, ascending. None if all are wanted.
    pub(super) places: Option<Vec<u32>>,
    /// The number of entries in the array.
    pub(super) entries: usize,
    /// The entries that have a value. None if all have one.
    pub(super) present: Option<Bits>,
}

impl Wanted {
    /// Returns the pages that have at least one wanted value, each with the positions of these
    /// values.
    pub(super) fn by_page<'a>(
        &'a self,
        pages: &'a [PageValues],
    ) -> impl Iterator<Item = (&'a PageValues, Places<'a>)> {
        let mut left = self.places.as_deref();
        let mut first = 0;
        pages.iter().filter_map(move |page| {
            let Some(places) = left else { return (page.count > 0).then_some((page, None)) };
            let end = first + page.count as u32;
            let (here, rest) = places.split_at(places.partition_point(|&place| place < end));
            left = Some(rest);
            let before = std::mem::replace(&mut first, end);
            (!here.is_empty()).then_some((page, Some((here, before))))
        })
    }

    /// Returns the number of wanted values in `pages`.
    pub(super) fn value_count(&self, pages: &[PageValues]) -> usize {
        self.places.as_ref().map_or_else(|| pages.iter().map(|page| page.count).sum(), Vec::len)
    }

    /// Returns true if no value is wanted.
    pub(super) fn is_empty(&self) -> bool {
        self.places.as_ref().is_some_and(Vec::is_empty)
    }

    pub(super) fn nulls(&self) -> Option<NullBuffer> {
        self.present
            .clone()
            .map(|present| NullBuffer::new(present.finish()))
            .filter(|nulls| nulls.null_count() > 0)
    }
}

/// Decodes a column of type `kind` whose pages have codes of `dictionary`. Errors: corrupt pages,
/// codes that the dictionary lacks, text that is not UTF-8, and more bytes than 32-bit offsets can
/// count.
pub(super) fn coded(
    kind: &DataType,
    dictionary: Option<&PageValues>,
    pages: &[PageValues],
    wanted: &Wanted,
) -> Result<ArrayRef> {
    let nothing = PageValues::default();
    let dictionary = dictionary.filter(|_| !wanted.is_empty()).unwrap_or(&nothing);
    let mut codes = codes(pages, dictionary.count, wanted)?;
    if !kind.is_primitive() && codes.len() * SPARSE_USE_FACTOR < dictionary.count {
        let used = used_entries(dictionary, &mut codes)?;
        return decoded(kind, &used, codes, wanted);
    }
    decoded(kind, dictionary, codes, wanted)
}

/// Returns a dictionary with only the byte strings of `codes`, in their old order, and changes `codes` to
/// refer to it. Errors: a corrupt page.
fn used_entries(dictionary: &PageValues, codes: &mut [i32]) -> Result<PageValues> {
    let mut used = codes.to_vec();
    used.sort_unstable();
    used.dedup();
    let mut left = &dictionary.bytes[..];
    let mut bytes = Vec::new();
    let mut next = 0;
    for &code in &used {
        for _ in next..code {
            take_entry(&mut left)?;
        }
        let entry = take_entry(&mut left)?;
        bytes.extend_from_slice(&(entry.len() as u32).to_le_bytes());
        bytes.extend_from_slice(entry);
        next = code + 1;
    }
    for code in codes {
        *code = used.partition_point(|other| *other < *code) as i32;
    }
    Ok(PageValues::of_dictionary(bytes.into(), used.len()))
}

/// Takes a byte string, which is stored behind its length, from the start of a dictionary.
#[inline]
fn take_entry<'a>(left: &mut &'a [u8]) -> Result<&'a [u8], Damage> {
    let (length, rest) = left.split_first_chunk::<4>().ok_or(TRUNCATED_DICTIONARY)?;
    let length = u32::from_le_bytes(*length) as usize;
    let (entry, rest) = rest.split_at_checked(length).ok_or(TRUNCATED_DICTIONARY)?;
    *left = rest;
    Ok(entry)
}

/// Returns the values of `dictionary` as an array of type `kind`. Errors: those of [`coded`].
pub(super) fn dictionary_values(kind: &DataType, dictionary: &PageValues) -> Result<ArrayRef> {
    let codes = (0..i32::try_from(dictionary.count)?).collect();
    decoded(
        kind,
        dictionary,
        codes,
        &Wanted { places: None, entries: dictionary.count, present: None },
    )
}

/// Returns the values of `codes`, which must all be in `dictionary`.
fn decoded(
    kind: &DataType,
    dictionary: &PageValues,
    codes: Vec<i32>,
    wanted: &Wanted,
) -> Result<ArrayRef> {
    Ok(match kind {
        DataType::Int64 => {
            Arc::new(numbers::<Int64Type, 8>(dictionary, i64::from_le_bytes, &codes, wanted)?)
        }
        DataType::Int32 => {
            Arc::new(numbers::<Int32Type, 4>(dictionary, i32::from_le_bytes, &codes, wanted)?)
        }
        DataType::Float64 => {
            Arc::new(numbers::<Float64Type, 8>(dictionary, f64::from_le_bytes, &codes, wanted)?)
        }
        DataType::Utf8 => Arc::new(written_out::<Utf8Type>(dictionary, &codes, wanted)?),
        DataType::Binary => Arc::new(written_out::<BinaryType>(dictionary, &codes, wanted)?),
        _ => Arc::new(keyed(dictionary, codes, wanted)?),
    })
}

/// Returns the width and the runs of the codes in `page`.
fn code_runs(page: &PageValues) -> Result<(usize, Runs<'_>), Damage> {
    match page.bytes.split_first() {
        Some((&width, runs)) if width <= 32 => {
            Ok((width.into(), Runs::new(runs, width.into(), page.count)))
        }
        Some(_) => Err(Damage("dictionary indices wider than 32 bits")),
        None => Err(Damage("no dictionary indices")),
    }
}

/// Returns a bit for each code in `pages`: its entry of `passes`. Errors: corrupt pages.
pub(super) fn passing_codes(pages: &[PageValues], passes: &[bool]) -> Result<Bits> {
    let mut found = Bits::default();
    for page in pages.iter().filter(|page| page.count > 0) {
        code_runs(page)?.1.test(passes, UNKNOWN_CODE, &mut found)?;
    }
    Ok(found)
}

/// Returns the wanted codes. All are below `known`, the size of the dictionary.
fn codes(pages: &[PageValues], known: usize, wanted: &Wanted) -> Result<Vec<i32>> {
    let count = wanted.value_count(pages);
    // Packed codes are unpacked eight at a time, so there may be up to seven too many for a moment.
    let mut codes = Vec::with_capacity(count + 7);
    for (page, places) in wanted.by_page(pages) {
        let (width, runs) = code_runs(page)?;
        match places {
            None => runs.unpack(&mut codes)?,
            Some(places) => some_codes(runs, width, places, &mut codes)?,
        }
    }
    if codes.len() != count {
        return Err(corrupt("fewer dictionary indices than values"));
    }
    let last = i32::try_from(known)? - 1;
    // A wrong code sets the sign bit. Without a branch, the compiler checks several codes at once.
    if codes.iter().fold(0, |any, &code| any | code | last.wrapping_sub(code)) < 0 {
        return Err(UNKNOWN_CODE.into());
    }
    Ok(codes)
}

/// Appends the codes at `places`. These positions are counted over all pages of the column, and
/// `first` is the position of the first code in `runs`.
fn some_codes(
    runs: Runs,
    width: usize,
    (places, first): (&[u32], u32),
    out: &mut Vec<i32>,
) -> Result<(), Damage> {
    let (mut left, mut start) = (places, first);
    for run in runs {
        let run = run?;
        let end = start + run.count() as u32;
        if left.first().is_some_and(|&place| place >= end) {
            start = end;
            continue;
        }
        let here = left.iter().take_while(|&&place| place < end).count();
        let (these, rest) = left.split_at(here);
        match run {
            Run::Repeated { value, .. } => out.resize(out.len() + here, value as i32),
            Run::Packed { bytes, .. } => out.extend(
                these.iter().map(|&place| value_at(bytes, width, (place - start) as usize) as i32),
            ),
        }
        if rest.is_empty() {
            break;
        }
        (left, start) = (rest, end);
    }
    Ok(())
}

fn numbers<T: ArrowPrimitiveType, const N: usize>(
    dictionary: &PageValues,
    read: impl Fn([u8; N]) -> T::Native,
    codes: &[i32],
    wanted: &Wanted,
) -> Result<PrimitiveArray<T>> {
    let (values, _) = dictionary.bytes.as_chunks();
    let values = values.get(..dictionary.count).ok_or(TRUNCATED_DICTIONARY)?;
    let found = codes.iter().map(|&code| read(values[code as usize])).collect();
    Ok(PrimitiveArray::new(
        spread::<T::Native>(found, wanted.present.as_ref()).into(),
        wanted.nulls(),
    ))
}

/// Returns a dictionary array of texts. The codes become its keys.
fn keyed(
    dictionary: &PageValues,
    codes: Vec<i32>,
    wanted: &Wanted,
) -> Result<DictionaryArray<Int32Type>> {
    let values = dictionary_texts(dictionary)?;
    let keys = PrimitiveArray::new(spread(codes, wanted.present.as_ref()).into(), wanted.nulls());
    // SAFETY: each key that is not null must be the number of a value. `codes` has one code per
    // wanted value, all below the size of the dictionary, and `byte_strings` has read that many
    // values. `spread` puts one code at each entry that is not null. There are as many codes as
    // such entries: the values of a page are counted from its levels, and if only some are wanted,
    // `LeafPages::wanted` and `decode_rows` list a position per entry. Measured: `try_new`, which
    // checks every key again, takes 3 to 7 % of a `compare()` over all attributes.
    #[allow(unsafe_code)]
    Ok(unsafe { DictionaryArray::new_unchecked(keys, Arc::new(values)) })
}

/// Returns the texts of a dictionary. Errors: a corrupt page, and text that is not UTF-8.
pub(super) fn dictionary_texts(dictionary: &PageValues) -> Result<StringArray> {
    let (ends, bytes) = byte_strings(dictionary)?;
    Ok(StringArray::try_new(
        OffsetBuffer::new(ScalarBuffer::from(ends)),
        Buffer::from_vec(bytes),
        None,
    )?)
}

/// Reads the byte strings of a dictionary. Returns their running ends, which begin with zero, and all
/// bytes.
fn byte_strings(dictionary: &PageValues) -> Result<(Vec<i32>, Vec<u8>)> {
    let (mut page, count) = (&dictionary.bytes[..], dictionary.count);
    if count > page.len() / 4 {
        return Err(TRUNCATED_DICTIONARY.into());
    }
    let (mut ends, mut bytes) =
        (Vec::with_capacity(count + 1), Vec::with_capacity(page.len() - count * 4));
    ends.push(0);
    for _ in 0..count {
        bytes.extend_from_slice(take_entry(&mut page)?);
        ends.push(i32::try_from(bytes.len())?);
    }
    Ok((ends, bytes))
}

/// Replaces each code by the bytes of its dictionary value.
fn written_out<T: ByteArrayType<Offset = i32>>(
    dictionary: &PageValues,
    codes: &[i32],
    wanted: &Wanted,
) -> Result<GenericByteArray<T>> {
    let (ends, bytes) = byte_strings(dictionary)?;
    let value = |code: i32| &bytes[ends[code as usize] as usize..ends[code as usize + 1] as usize];
    concatenated(codes.iter().map(|&code| value(code)), wanted)
}

/// Returns an array with `values` at the entries that have a value, and nulls at the others.
pub(super) fn concatenated<'a, T: ByteArrayType<Offset = i32>>(
    mut values: impl Iterator<Item = &'a [u8]>,
    wanted: &Wanted,
) -> Result<GenericByteArray<T>> {
    let (mut all, mut offsets, mut end) = (Vec::new(), Vec::with_capacity(wanted.entries + 1), 0);
    offsets.push(0);
    // A corrupt page may claim more text than there is memory. So stop before the offsets overflow,
    // not after copying.
    let mut add = |value: &[u8]| -> Result<i32> {
        let end = i32::try_from(all.len() + value.len())?;
        all.extend_from_slice(value);
        Ok(end)
    };
    match &wanted.present {
        None => values.try_for_each(|value| add(value).map(|end| offsets.push(end)))?,
        Some(present) => {
            for entry in present.ones() {
                offsets.resize(entry + 1, end);
                end = add(values
                    .next()
                    .ok_or_else(|| corrupt("fewer values than its header declares"))?)?;
                offsets.push(end);
            }
            offsets.resize(wanted.entries + 1, end);
        }
    }
    all.shrink_to_fit();
    Ok(GenericByteArray::try_new(
        OffsetBuffer::new(ScalarBuffer::from(offsets)),
        Buffer::from_vec(all),
        wanted.nulls(),
    )?)
}

/// Decodes a column of bits. Errors: pages that have too few of them.
pub(super) fn booleans(pages: &[PageValues], wanted: &Wanted) -> Result<BooleanArray> {
    let mut all = Bits::default();
    for (page, places) in wanted.by_page(pages) {
        if page.count > page.bytes.len() * 8 {
            return Err(corrupt("too few bits"));
        }
        match places {
            None => all.push_bytes(&page.bytes, page.count),
            Some((places, first)) => {
                let bit = |place: u32| {
                    page.bytes[(place - first) as usize / 8] >> ((place - first) % 8) & 1
                };
                places.iter().for_each(|&place| all.push(u64::from(bit(place)), 1));
            }
        }
    }
    let values = match &wanted.present {
        None => all,
        Some(present) => all.spread_over(present),
    };
    Ok(BooleanArray::new(values.finish(), wanted.nulls()))
}
