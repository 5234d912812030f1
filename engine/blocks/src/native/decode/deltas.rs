//! Decodes integers that are stored as bit-packed differences (Parquet's `DELTA_BINARY_PACKED`). A
//! page has blocks of differences. Each block has several parts, and all differences in a part have
//! the same number of bits.

use arrow::{
    array::{Int64Array, PrimitiveArray},
    datatypes::Int64Type,
};
use parquet::errors::Result;

use super::{
    bits::spread,
    runs::{Damage, eight, varint},
    values::{PageValues, Wanted},
};

/// The most numbers in one block of differences. A corrupt page must not claim more.
const BLOCK_MAX: u64 = 1 << 16;

const SHORT: Damage = Damage("truncated delta-encoded values");

/// Calls `$function::<WIDTH>` for the `$width` of a part, so that the compiler can use fixed shifts.
macro_rules! by_width {
    ($width:expr, $function:ident $arguments:tt) => {
        by_width!($width, $function $arguments,
            1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31 32
            33 34 35 36 37 38 39 40 41 42 43 44 45 46 47 48 49 50 51 52 53 54 55 56 57 58 59 60 61
            62 63 64)
    };
    ($width:expr, $function:ident $arguments:tt, $($known:literal)*) => {
        match $width {
            $($known => $function::<$known> $arguments,)*
            _ => $function::<0> $arguments,
        }
    };
}

/// Decodes a column of 64-bit integers. Cost: in each page, under a nanosecond per number up to the
/// last wanted one, since a number depends on all those before it. Errors: corrupt pages.
pub(super) fn integers(pages: &[PageValues], wanted: &Wanted) -> Result<Int64Array> {
    // Differences are unpacked eight at a time, so there may be up to seven too many for a moment.
    let mut found = Vec::with_capacity(wanted.value_count(pages) + 7);
    for (page, places) in wanted.by_page(pages) {
        match places {
            None => _ = add_numbers(page, u64::BITS, &mut found)?,
            Some(places) => add_some_numbers(page, places, &mut found)?,
        }
    }
    Ok(PrimitiveArray::<Int64Type>::try_new(
        spread(found, wanted.present.as_ref()).into(),
        wanted.nulls(),
    )?)
}

/// Decodes the numbers at the start of `page`, appends them to `out`, and returns the bytes behind
/// them. `bits` is the size of the numbers in the file, 32 or 64. Only this many low bits of the
/// results are right, and no difference may have more bits. Errors: corrupt numbers.
pub(super) fn add_numbers<'a>(
    page: &'a PageValues,
    bits: u32,
    out: &mut Vec<i64>,
) -> Result<&'a [u8], Damage> {
    let end = out.len() + page.count;
    let (mut last, mut parts) = Parts::open(page, bits)?;
    out.push(last);
    while let Some(part) = parts.next_part()? {
        if out.len() < end {
            last = by_width!(part.width, add_part(&part, last, out));
        }
    }
    out.truncate(end);
    Ok(parts.bytes)
}

/// Appends the numbers of `page` at `places`. These positions are counted over all pages of the
/// column, and `first` is that of the page's first number. Other parts are only added up.
fn add_some_numbers(
    page: &PageValues,
    (places, first): (&[u32], u32),
    out: &mut Vec<i64>,
) -> Result<(), Damage> {
    let (mut last, mut parts) = Parts::open(page, u64::BITS)?;
    // `numbers` has the numbers from position `start` on, and `last` is the one before `end`.
    let (mut numbers, mut start, mut end) = (vec![last], first, first + 1);
    for &place in places {
        while place >= end {
            let part = parts.next_part()?.ok_or(SHORT)?;
            (start, end) = (end, end + part.count as u32);
            last = if place < end {
                numbers.clear();
                by_width!(part.width, add_part(&part, last, &mut numbers))
            } else {
                last.wrapping_add(by_width!(part.width, sum_of(&part)))
            };
        }
        out.push(numbers[(place - start) as usize]);
    }
    Ok(())
}

/// Differences of the same width.
struct Part<'a> {
    /// The packed differences, and the rest of the page.
    bytes: &'a [u8],
    width: u8,
    count: usize,
    /// The number to add to each difference.
    least: i64,
}

/// Reads the parts of a page one after another.
struct Parts<'a> {
    bytes: &'a [u8],
    /// The widths of the remaining parts of the current block.
    widths: &'a [u8],
    least: i64,
    per_block: usize,
    part_length: usize,
    bits: u32,
    /// The number of remaining differences.
    left: usize,
}

impl<'a> Parts<'a> {
    /// Returns the first number of `page`, whose numbers have `bits` bits, and the parts that follow it.
    fn open(page: &'a PageValues, bits: u32) -> Result<(i64, Self), Damage> {
        let mut bytes = &page.bytes[..];
        let mut number = || varint(&mut bytes, SHORT);
        let (block, parts, total, first) = (number()?, number()?, number()?, number()?);
        if !(1..=BLOCK_MAX).contains(&block)
            || !(1..=block).contains(&parts)
            || block % (parts * 8) > 0
            || total < page.count as u64
            || total > page.count as u64 && !page.has_more
        {
            return Err(Damage("an unsupported delta encoding header"));
        }
        let (per_block, part_length) = (parts as usize, (block / parts) as usize);
        let left = (total as usize).saturating_sub(1);
        Ok((
            signed(first),
            Self { bytes, widths: &[], least: 0, per_block, part_length, bits, left },
        ))
    }

    #[inline(always)]
    fn next_part(&mut self) -> Result<Option<Part<'a>>, Damage> {
        // The writer leaves out the parts after the last number.
        if self.left == 0 {
            return Ok(None);
        }
        if self.widths.is_empty() {
            self.least = signed(varint(&mut self.bytes, SHORT)?);
            (self.widths, self.bytes) = self.bytes.split_at_checked(self.per_block).ok_or(SHORT)?;
        }
        let (&width, widths) = self.widths.split_first().ok_or(SHORT)?;
        if u32::from(width) > self.bits {
            return Err(Damage("a delta bit width that exceeds its value type"));
        }
        let (bytes, count) = (self.bytes, self.part_length.min(self.left));
        self.bytes = bytes.get(self.part_length / 8 * usize::from(width)..).ok_or(SHORT)?;
        (self.widths, self.left) = (widths, self.left - count);
        Ok(Some(Part { bytes, width, count, least: self.least }))
    }
}

fn signed(zigzag: u64) -> i64 {
    (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)
}

/// Appends the numbers of `part`, which follow the number `last`. Returns the new last number, if
/// the part is full.
fn add_part<const WIDTH: usize>(part: &Part, mut last: i64, out: &mut Vec<i64>) -> i64 {
    let known = out.len();
    for number in 0..part.count.div_ceil(8) {
        let mut numbers = [0; 8];
        for (sum, difference) in
            numbers.iter_mut().zip(eight::<WIDTH>(&part.bytes[number * WIDTH..]))
        {
            last = last.wrapping_add(part.least.wrapping_add(difference as i64));
            *sum = last;
        }
        out.extend_from_slice(&numbers);
    }
    out.truncate(known + part.count);
    last
}

/// Returns the sum of the differences of a full part. Only the last part of a page is not full.
fn sum_of<const WIDTH: usize>(part: &Part) -> i64 {
    let mut sum = part.least.wrapping_mul(part.count as i64) as u64;
    for number in 0..part.count / 8 {
        sum =
            eight::<WIDTH>(&part.bytes[number * WIDTH..]).into_iter().fold(sum, u64::wrapping_add);
    }
    sum as i64
}
