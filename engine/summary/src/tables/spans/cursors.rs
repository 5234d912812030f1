//! Reads columns of varints at ascending rows. The rows in between are skipped eight bytes at a time, so
//! a selective query pays little for them. All errors are `Data`.

use skein_base::error::Result;

use super::page::INLINE;
use crate::{
    bytes::{Reader, corrupt},
    stored_value::read_value,
};

const LOW_BITS: u64 = 0x0101_0101_0101_0101;
/// The bits that say that a varint continues.
const HIGH_BITS: u64 = LOW_BITS << 7;

#[inline]
fn next_word(from: &Reader<'_>) -> Option<u64> {
    from.0.first_chunk().map(|it| u64::from_le_bytes(*it))
}

#[inline]
pub(super) fn skip_numbers(from: &mut Reader<'_>, mut count: usize) -> Result<()> {
    // A word may end within a varint, whose rest then counts as one.
    while count > 0
        && let Some(word) = next_word(from)
    {
        // Each byte gets the number of varints that have ended up to it.
        let ended = ((!word & HIGH_BITS) >> 7).wrapping_mul(LOW_BITS);
        if (ended >> 56) as usize >= count {
            let enough = ((ended | HIGH_BITS) - count as u64 * LOW_BITS) & HIGH_BITS;
            from.0 = &from.0[enough.trailing_zeros() as usize / 8 + 1..];
            return Ok(());
        }
        (from.0, count) = (&from.0[8..], count - (ended >> 56) as usize);
    }
    (0..count).try_for_each(|_| from.number::<u64>().map(drop))
}

/// Skips codes, with their inline values.
#[inline]
pub(super) fn skip_codes(from: &mut Reader<'_>, mut count: usize) -> Result<()> {
    let has_short_codes = |word: u64| (word | word.wrapping_sub(LOW_BITS)) & HIGH_BITS == 0;
    while count > 0 {
        if next_word(from).is_some_and(has_short_codes) {
            let skipped = count.min(8);
            (from.0, count) = (&from.0[skipped..], count - skipped);
        } else {
            if from.number::<u32>()? == INLINE {
                take_value(from)?;
            }
            count -= 1;
        }
    }
    Ok(())
}

/// Reads a value, and returns its stored form.
pub(super) fn take_value<'a>(from: &mut Reader<'a>) -> Result<&'a [u8]> {
    let before = from.0;
    read_value(from, 0)?;
    Ok(&before[..before.len() - from.0.len()])
}

pub(super) struct Seconds<'a> {
    from: Reader<'a>,
    next_row: usize,
    last: u64,
}

impl<'a> Seconds<'a> {
    pub(super) fn new(from: Reader<'a>) -> Self {
        Self { from, next_row: 0, last: 0 }
    }

    /// Returns twice the second of a row, plus 1 if the span starts exactly at its end.
    #[inline]
    pub(super) fn at(&mut self, row: usize) -> Result<u64> {
        if row > self.next_row {
            self.skip(row - self.next_row)?;
        }
        (self.next_row, self.last) = (row + 1, self.last.wrapping_add_signed(self.from.signed()?));
        Ok(self.last)
    }

    fn skip(&mut self, mut count: usize) -> Result<()> {
        let (mut from, mut last) = (self.from, self.last);
        while count > 0 {
            let word = next_word(&from).unwrap_or(HIGH_BITS);
            let short = count.min((word & HIGH_BITS).trailing_zeros() as usize / 8);
            let change =
                if short == 0 { from.signed()? } else { signed_sum(word << (64 - 8 * short)) };
            last = last.wrapping_add_signed(change);
            (from.0, count) = (&from.0[short..], count - short.max(1));
        }
        (self.from, self.last) = (from, last);
        Ok(())
    }
}

/// Adds up eight signed varints of one byte each.
#[inline]
fn signed_sum(word: u64) -> i64 {
    const EVEN_BYTES: u64 = 0x00ff_00ff_00ff_00ff;
    let plus_64 = ((word >> 1) & !HIGH_BITS) ^ ((word & LOW_BITS) * 0x7f) ^ (LOW_BITS << 6);
    let pairs = (plus_64 & EVEN_BYTES) + ((plus_64 >> 8) & EVEN_BYTES);
    (pairs.wrapping_mul(LOW_BITS & EVEN_BYTES) >> 48) as i64 - 8 * 64
}

pub(super) struct Positions<'a> {
    from: Reader<'a>,
    later_shapes: std::slice::Iter<'a, u32>,
    shape_end: usize,
    next_row: usize,
    last: u64,
}

impl<'a> Positions<'a> {
    pub(super) fn new(from: Reader<'a>, shape_rows: &'a [u32]) -> Self {
        Self { from, later_shapes: shape_rows.iter(), shape_end: 0, next_row: 0, last: 0 }
    }

    #[inline]
    pub(super) fn at(&mut self, row: usize) -> Result<u64> {
        let mut first = self.next_row;
        while row >= self.shape_end {
            (first, self.last) = (self.shape_end, 0);
            self.shape_end += *self.later_shapes.next().ok_or_else(corrupt)? as usize;
        }
        skip_numbers(&mut self.from, first - self.next_row)?;
        self.next_row = row + 1;
        for _ in first..self.next_row {
            self.last = self.last.saturating_add(self.from.number()?);
        }
        Ok(self.last)
    }
}

#[cfg(test)]
mod tests {
    use skein_testkit::random::Random;

    use super::*;
    use crate::bytes::{write_signed, write_varint};

    #[test]
    fn skipping_rows_does_not_change_the_later_ones() -> Result<()> {
        let (mut random, shapes) = (Random::new(1), [20; 50]);
        let (mut bytes, mut expected) = ([Vec::new(), Vec::new()], Vec::new());
        let (mut second, mut position) = (0_u64, 0);
        for row in 0..1_000_u64 {
            let number = if random.one_in(9) { random.below(1 << 20) } else { random.below(128) };
            write_signed(&mut bytes[0], number as i64 - 64);
            write_varint(&mut bytes[1], number);
            second = second.wrapping_add_signed(number as i64 - 64);
            position = if row.is_multiple_of(20) { number } else { position + number };
            expected.push((second, position));
        }
        for step in [1, 3, 9, 111] {
            let mut seconds = Seconds::new(Reader(&bytes[0]));
            let mut positions = Positions::new(Reader(&bytes[1]), &shapes);
            for (row, expected) in expected.iter().enumerate().step_by(step) {
                assert_eq!((seconds.at(row)?, positions.at(row)?), *expected);
            }
        }
        Ok(())
    }
}
