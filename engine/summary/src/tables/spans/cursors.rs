//! Reads columns of varints in ascending ranges of rows. The rows in between are skipped eight bytes at a
//! time, so a selective query pays little for them. All errors are `Data`.

use std::hint::select_unpredictable;

use skein_base::error::Result;

use super::page::INLINE;
use crate::{
    bytes::{Reader, corrupt, signed_of},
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

/// Fills `out` with the next varints. Their lengths are random, so no branch depends on them.
#[inline]
fn read_numbers(from: &mut Reader<'_>, out: &mut [u64]) -> Result<()> {
    let mut bytes = from.0.iter();
    let mut filled = 0_usize;
    let mut number = 0_u64;
    let mut shift = 0_u32;
    while let Some(entry) = out.get_mut(filled) {
        let Some(&byte) = bytes.next() else { return Err(corrupt()) };
        number |= u64::from(byte & 0x7f).wrapping_shl(shift);
        *entry = number;
        let is_last = byte < 0x80;
        filled += usize::from(is_last);
        number = select_unpredictable(is_last, 0, number);
        shift = select_unpredictable(is_last, 0, shift.wrapping_add(7));
    }
    from.0 = bytes.as_slice();
    Ok(())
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

    /// Fills `out` for the rows from `first` on. A row's entry is twice its second, plus 1 if the span
    /// starts exactly at the end of this second.
    #[inline]
    pub(super) fn read(&mut self, first: usize, out: &mut [u64]) -> Result<()> {
        if first > self.next_row {
            self.skip(first - self.next_row)?;
        }
        self.next_row = first + out.len();
        read_numbers(&mut self.from, out)?;
        let mut last = self.last;
        for entry in out {
            last = last.wrapping_add_signed(signed_of(*entry));
            *entry = last;
        }
        self.last = last;
        Ok(())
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

    /// Fills `out` with the positions of the rows from `first` on.
    #[inline]
    pub(super) fn read(&mut self, first: usize, out: &mut [u64]) -> Result<()> {
        self.skip_to(first)?;
        read_numbers(&mut self.from, out)?;
        let mut rest = out;
        while !rest.is_empty() {
            self.enter_shape_of(self.next_row)?;
            let count = rest.len().min(self.shape_end - self.next_row);
            let (own, later) = rest.split_at_mut(count);
            let mut last = self.last;
            for entry in own {
                last = last.saturating_add(*entry);
                *entry = last;
            }
            self.last = last;
            self.next_row += count;
            rest = later;
        }
        Ok(())
    }

    #[inline]
    fn skip_to(&mut self, row: usize) -> Result<()> {
        let first = self.enter_shape_of(row)?;
        skip_numbers(&mut self.from, first - self.next_row)?;
        for _ in first..row {
            self.last = self.last.saturating_add(self.from.number()?);
        }
        self.next_row = row;
        Ok(())
    }

    /// Returns the first unread row of the shape that has `row`.
    #[inline]
    fn enter_shape_of(&mut self, row: usize) -> Result<usize> {
        let mut first = self.next_row;
        while row >= self.shape_end {
            first = self.shape_end;
            self.last = 0;
            self.shape_end += *self.later_shapes.next().ok_or_else(corrupt)? as usize;
        }
        Ok(first)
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
        for (step, length) in
            [(1, 1), (3, 1), (9, 4), (20, 20), (111, 1), (111, 70), (1_000, 1_000)]
        {
            let mut seconds = Seconds::new(Reader(&bytes[0]));
            let mut positions = Positions::new(Reader(&bytes[1]), &shapes);
            for first in (0..=expected.len() - length).step_by(step) {
                let mut own_seconds = vec![0; length];
                let mut own_positions = vec![0; length];
                seconds.read(first, &mut own_seconds)?;
                positions.read(first, &mut own_positions)?;
                let found: Vec<(u64, u64)> = own_seconds.into_iter().zip(own_positions).collect();
                assert_eq!(found, &expected[first..first + length]);
            }
        }
        Ok(())
    }

    #[test]
    fn numbers_of_any_length_are_read_and_a_cut_one_is_corrupt() -> Result<()> {
        let numbers: Vec<u64> = (0..64).rev().map(|shift| u64::MAX >> shift).collect();
        let mut bytes = Vec::new();
        for &number in &numbers {
            write_varint(&mut bytes, number);
        }
        let mut found = vec![0; numbers.len()];
        read_numbers(&mut Reader(&bytes), &mut found)?;
        assert_eq!(found, numbers);
        assert!(read_numbers(&mut Reader(&bytes[..bytes.len() - 1]), &mut found).is_err());
        Ok(())
    }
}
