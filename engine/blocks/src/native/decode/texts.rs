//! Decodes texts and byte strings that are stored one after another, behind their lengths
//! (Parquet's `DELTA_LENGTH_BYTE_ARRAY`).

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, StringViewArray, make_view},
    buffer::Buffer,
    datatypes::{BinaryType, DataType, Utf8Type},
};
use bytes::Bytes;
use memchr::memmem::Finder;
use parquet::errors::Result;

use super::{
    bits::{Bits, spread},
    deltas::add_numbers,
    runs::corrupt,
    values::{PageValues, Places, Wanted, concatenated},
};

/// The texts of a page. Text `i` lies from `ends[i]` to `ends[i + 1]`.
struct PageTexts {
    ends: Vec<u32>,
    bytes: Bytes,
}

impl PageTexts {
    fn read(page: &PageValues) -> Result<Self> {
        let (ends, start) = lengths(page)?;
        let bytes = page.bytes.slice(start..);
        match ends.last() {
            Some(&end) if end as usize <= bytes.len() => Ok(Self { ends, bytes }),
            _ => Err(corrupt("truncated strings")),
        }
    }

    fn text(&self, at: usize) -> &[u8] {
        &self.bytes[self.ends[at] as usize..self.ends[at + 1] as usize]
    }

    /// Checks that all texts are UTF-8. Cost: one check over all bytes, which is faster than one
    /// per text.
    fn check(&self) -> Result<()> {
        let all = str::from_utf8(&self.bytes[..self.ends[self.ends.len() - 1] as usize])?;
        if self.ends.iter().all(|&end| all.is_char_boundary(end as usize)) {
            Ok(())
        } else {
            Err(corrupt("a string that does not start at a character boundary"))
        }
    }
}

/// Decodes a column of type `kind`. Errors: corrupt pages, text that is not UTF-8, and more bytes
/// than 32-bit offsets can count.
pub(super) fn texts(kind: &DataType, pages: &[PageValues], wanted: &Wanted) -> Result<ArrayRef> {
    let found = wanted
        .by_page(pages)
        .map(|(page, places)| Ok((PageTexts::read(page)?, places)))
        .collect::<Result<Vec<_>>>()?;
    if *kind == DataType::Utf8View {
        return Ok(Arc::new(views(&found, wanted)?));
    }
    let values = found.iter().flat_map(|(page, places)| {
        let count = places.map_or(page.ends.len() - 1, |(places, _)| places.len());
        (0..count).map(move |at| {
            page.text(places.map_or(at, |(places, first)| (places[at] - first) as usize))
        })
    });
    Ok(match kind {
        DataType::Utf8 => Arc::new(concatenated::<Utf8Type>(values, wanted)?),
        _ => Arc::new(concatenated::<BinaryType>(values, wanted)?),
    })
}

/// Returns a bit for each text of `pages`. It is set at least for those that contain `part`, which
/// must not be empty. Cost: one search over the bytes of each page. Errors: corrupt pages.
pub(super) fn containing(pages: &[PageValues], part: &str) -> Result<Bits> {
    let (finder, mut found) = (Finder::new(part), Bits::default());
    for page in pages.iter().filter(|page| page.count > 0) {
        let first = found.len();
        found.push_run(false, page.count);
        // Most pages lack the text, so their lengths need not be read.
        if finder.find(&page.bytes).is_none() {
            continue;
        }
        let PageTexts { ends, bytes } = PageTexts::read(page)?;
        let (all, mut next) = (&bytes[..ends[page.count] as usize], 0);
        while let Some(distance) = finder.find(&all[ends[next] as usize..]) {
            let start = ends[next] + distance as u32;
            next += ends[next..].iter().take_while(|&&end| end <= start).count();
            found.set_word(first + next - 1, 1);
        }
    }
    Ok(found)
}

/// Returns string views of the wanted texts. If all texts of a page are wanted, the views refer to
/// the page. Otherwise the texts are copied, so that a whole page does not stay in memory for a few
/// of them.
fn views(pages: &[(PageTexts, Places)], wanted: &Wanted) -> Result<StringViewArray> {
    let (mut buffers, mut views) = (Vec::with_capacity(pages.len()), Vec::new());
    for (number, (page, places)) in (0..).zip(pages) {
        let Some((places, first)) = places else {
            page.check()?;
            views.extend(
                (0..page.ends.len() - 1).map(|at| make_view(page.text(at), number, page.ends[at])),
            );
            buffers.push(Buffer::from(page.bytes.clone()));
            continue;
        };
        let mut kept = Vec::new();
        for &place in *places {
            let text = page.text((place - first) as usize);
            str::from_utf8(text)?;
            views.push(make_view(text, number, kept.len() as u32));
            kept.extend_from_slice(text);
        }
        buffers.push(Buffer::from_vec(kept));
    }
    let views = spread::<u128>(views, wanted.present.as_ref());
    // SAFETY: each view must refer to valid UTF-8 at the given place of the given buffer.
    // `make_view` received the bytes at exactly that place, and `check` or `from_utf8` has
    // validated them. `spread` adds only zeros, which is the view of an empty text. Measured:
    // `try_new`, which checks each text separately, takes 4 % of a `compare()` over all attributes.
    #[allow(unsafe_code)]
    Ok(unsafe { StringViewArray::new_unchecked(views.into(), buffers, wanted.nulls()) })
}

/// Returns the position in `page` at which its texts end. It is enough if the page has their lengths.
/// Errors: corrupt or truncated lengths.
pub(super) fn end_of_texts(page: &PageValues) -> Result<usize> {
    let (ends, start) = lengths(page)?;
    Ok(start + ends[page.count] as usize)
}

/// Reads the 32-bit lengths at the start of `page`. Returns their running sum, which begins with zero,
/// and the position of the first text. Errors: corrupt or negative lengths.
fn lengths(page: &PageValues) -> Result<(Vec<u32>, usize)> {
    let mut lengths = Vec::with_capacity(page.count);
    let start = page.bytes.len() - add_numbers(page, u32::BITS, &mut lengths)?.len();
    let mut sum = 0_u32;
    let mut ends = Vec::with_capacity(page.count + 1);
    ends.push(0);
    for length in lengths {
        let length = u32::try_from(length as i32).map_err(|_| corrupt("a negative length"))?;
        sum = sum
            .checked_add(length)
            .filter(|&sum| i32::try_from(sum).is_ok())
            .ok_or_else(|| corrupt("too much string data"))?;
        ends.push(sum);
    }
    Ok((ends, start))
}
