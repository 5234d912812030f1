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
    runs::{damaged, mask, varint, word_of},
    values::{PageValues, Wanted},
};

/// The most numbers in one block of differences. A damaged page must not claim more.
const BLOCK_MAX: u64 = 1 << 16;

/// Decodes a column of 64-bit integers. Cost: one to two nanoseconds per number of each page that
/// has a wanted value, since a number depends on all those before it. Errors: damaged pages.
pub(super) fn integers(pages: &[PageValues], wanted: &Wanted) -> Result<Int64Array> {
    let count =
        wanted.places.as_ref().map_or_else(|| pages.iter().map(|page| page.count).sum(), Vec::len);
    // Packed differences are unpacked eight at a time, so there may be up to seven too many for a
    // moment.
    let mut found = Vec::with_capacity(count + 7);
    let mut all = Vec::new();
    for (page, places) in wanted.by_page(pages) {
        match places {
            None => add_numbers(&mut &page.bytes[..], page.count, u64::BITS, &mut found)?,
            Some((places, first)) => {
                all.clear();
                all.reserve(page.count + 7);
                add_numbers(&mut &page.bytes[..], page.count, u64::BITS, &mut all)?;
                found.extend(places.iter().map(|&place| all[(place - first) as usize]));
            }
        }
    }
    Ok(PrimitiveArray::<Int64Type>::try_new(
        spread(found, wanted.present.as_ref()).into(),
        wanted.nulls(),
    )?)
}

/// Decodes `count` numbers from the start of `page`, appends them to `out`, and moves `page` behind
/// them. `bits` is the size of the numbers in the file, 32 or 64. Only this many low bits of the
/// results are right, and no difference may have more bits. Errors: damaged numbers.
pub(super) fn add_numbers(
    page: &mut &[u8],
    count: usize,
    bits: u32,
    out: &mut Vec<i64>,
) -> Result<()> {
    let short = || damaged("numbers that end too early");
    let number = |page: &mut &[u8]| varint(page, short);
    let signed = |number: u64| (number >> 1) as i64 ^ -((number & 1) as i64);
    let (block, parts, total) = (number(page)?, number(page)?, number(page)?);
    if !(1..=BLOCK_MAX).contains(&block)
        || !(1..=block).contains(&parts)
        || block % (parts * 8) > 0
        || total != count as u64
    {
        return Err(damaged("numbers in a form that is not read"));
    }
    let of_part = (block / parts) as usize;
    let mut last = signed(number(page)?);
    let mut left = count;
    if left > 0 {
        out.push(last);
        left -= 1;
    }
    while left > 0 {
        let least = signed(number(page)?);
        let (widths, rest) = page.split_at_checked(parts as usize).ok_or_else(short)?;
        *page = rest;
        for &width in widths {
            // The writer leaves out the parts after the last number.
            if left == 0 {
                break;
            }
            if u32::from(width) > bits {
                return Err(damaged("differences of more bits than its numbers"));
            }
            let (packed, rest) =
                page.split_at_checked(of_part / 8 * usize::from(width)).ok_or_else(short)?;
            *page = rest;
            let here = of_part.min(left);
            add_differences(packed, u32::from(width), here, last, least, out);
            last = out.last().copied().unwrap_or(last);
            left -= here;
        }
    }
    Ok(())
}

/// Appends `count` numbers. Each is the number before it, plus `least`, plus the next difference in
/// `packed`. A difference has `width` bits, at most 64.
fn add_differences(
    packed: &[u8],
    width: u32,
    count: usize,
    last: i64,
    least: i64,
    out: &mut Vec<i64>,
) {
    macro_rules! by_width {
        ($($known:literal)*) => {
            match width {
                $($known => add_known::<$known>(packed, count, last, least, out),)*
                _ => out.extend((1..=count as i64).map(|at| last.wrapping_add(least.wrapping_mul(at)))),
            }
        };
    }
    by_width!(
        1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31 32 33 34 35 36 37 38 39 40 41 42 43 44 45 46 47 48 49
        50 51 52 53 54 55 56 57 58 59 60 61 62 63 64
    );
}

/// Works like [`add_differences`], for a width that the compiler knows. Eight differences take
/// `WIDTH` bytes.
fn add_known<const WIDTH: usize>(
    packed: &[u8],
    count: usize,
    mut last: i64,
    least: i64,
    out: &mut Vec<i64>,
) {
    let known = out.len();
    out.resize(known + count.next_multiple_of(8), 0);
    for (eight, numbers) in out[known..].as_chunks_mut::<8>().0.iter_mut().enumerate() {
        let bytes = &packed[eight * WIDTH..];
        for (at, number) in numbers.iter_mut().enumerate() {
            last = last.wrapping_add(least).wrapping_add(difference::<WIDTH>(bytes, at));
            *number = last;
        }
    }
    out.truncate(known + count);
}

/// Returns difference number `at` of `bytes`.
#[inline]
fn difference<const WIDTH: usize>(bytes: &[u8], at: usize) -> i64 {
    let (byte, shift) = (at * WIDTH / 8, at * WIDTH % 8);
    let low = word_of(&bytes[byte..]) >> shift;
    // One word holds up to 57 bits from the first byte on. Longer differences need the next byte
    // too.
    let high = if WIDTH + shift > 64 { u64::from(bytes[byte + 8]) << (64 - shift) } else { 0 };
    ((low | high) & if WIDTH == 64 { u64::MAX } else { mask(WIDTH) }) as i64
}
