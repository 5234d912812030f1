//! The column of exact durations. Within their classes they are random, so each takes just the bits
//! that the width of its class needs.

use std::sync::LazyLock;

use skein_base::error::Result;

use crate::{
    bytes::{Reader, corrupt},
    tables::classes::{longest_of, shortest_of},
};

/// The resolutions of the clocks of SDKs.
const UNITS_NANOS: [u64; 3] = [1, 1_000, 1_000_000];

/// By class: the shortest duration in some unit, and the bits for the excess over it.
type Widths = [(u64, u32); 256];

static WIDTHS: LazyLock<[Widths; 3]> = LazyLock::new(|| {
    UNITS_NANOS.map(|unit| {
        std::array::from_fn(|class| {
            let shortest = (shortest_of(class as u8) as u64).div_ceil(unit);
            let longest = longest_of(class as u8).unwrap_or(0) as u64 / unit;
            (shortest, u64::BITS - longest.saturating_sub(shortest).leading_zeros())
        })
    })
});

/// Returns the column. A negative duration stands for none.
pub(super) fn pack(durations: &[i64], classes: &[u8]) -> Vec<u8> {
    let nanos = || durations.iter().map(|&it| it.max(0) as u64);
    let divides_all = |&unit: &u64| unit == 1 || nanos().all(|it| it.is_multiple_of(unit));
    let unit = UNITS_NANOS.iter().rposition(divides_all).unwrap_or(0);
    let (widths, mut out, mut pending, mut count) =
        (&WIDTHS[unit], vec![unit as u8], 0_u128, 0_u32);
    for (nanos, &class) in nanos().zip(classes) {
        let (shortest, bits) = widths[usize::from(class)];
        pending |= u128::from(nanos / UNITS_NANOS[unit] - shortest) << count;
        count += bits;
        if count >= u64::BITS {
            out.extend_from_slice(&(pending as u64).to_le_bytes());
            (pending, count) = (pending >> u64::BITS, count - u64::BITS);
        }
    }
    out.extend_from_slice(&pending.to_le_bytes()[..count.div_ceil(8) as usize]);
    out
}

/// Reads the column at ascending rows. All errors are `Data`.
pub(super) struct Durations<'a> {
    from: Reader<'a>,
    classes: &'a [u8],
    unit_nanos: u64,
    widths: &'static Widths,
    next_row: usize,
    next_bit: usize,
}

impl<'a> Durations<'a> {
    pub(super) fn new(mut from: Reader<'a>, classes: &'a [u8]) -> Result<Self> {
        let unit: usize = from.number()?;
        let unit_nanos = *UNITS_NANOS.get(unit).ok_or_else(corrupt)?;
        Ok(Self { from, classes, unit_nanos, widths: &WIDTHS[unit], next_row: 0, next_bit: 0 })
    }

    /// Returns 0 for a span without a duration.
    #[inline]
    pub(super) fn at(&mut self, row: usize) -> Result<u64> {
        let mut nanos = [0];
        self.read(row, &mut nanos)?;
        Ok(nanos[0])
    }

    /// Fills `out` with what [`at`](Self::at) returns for the rows from `first` on.
    #[inline]
    pub(super) fn read(&mut self, first: usize, out: &mut [u64]) -> Result<()> {
        let widths = self.widths;
        let bytes = self.from.0;
        let skipped = &self.classes[self.next_row..first];
        let mut bit =
            skipped.iter().fold(self.next_bit, |at, &it| at + widths[usize::from(it)].1 as usize);
        self.next_row = first + out.len();
        for (nanos, &class) in out.iter_mut().zip(&self.classes[first..self.next_row]) {
            let (shortest, bits) = widths[usize::from(class)];
            let rest = bytes.get(bit / 8..).unwrap_or_default();
            let word = match rest.first_chunk() {
                Some(word) => u128::from_le_bytes(*word),
                None => rest.iter().rfold(0_u128, |word, &byte| (word << 8) | u128::from(byte)),
            };
            let excess = (word >> (bit % 8)) as u64 & ((1_u64 << bits) - 1);
            *nanos = (shortest + excess).saturating_mul(self.unit_nanos);
            bit += bits as usize;
        }
        self.next_bit = bit;
        if bit.div_ceil(8) > bytes.len() { Err(corrupt()) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use skein_testkit::random::Random;

    use super::*;
    use crate::tables::classes::class_of;

    #[test]
    fn the_column_returns_the_durations_of_any_rows() -> Result<()> {
        let mut random = Random::new(1);
        for unit in UNITS_NANOS {
            let nanos = |at: u64| ((random.bits() >> (at % 64)) / unit * unit) as i64;
            let durations: Vec<i64> = (0..1_000).map(nanos).collect();
            let classes: Vec<u8> = durations.iter().map(|&it| class_of(it)).collect();
            let bytes = pack(&durations, &classes);
            for step in [1, 37] {
                let mut column = Durations::new(Reader(&bytes), &classes)?;
                for (row, &nanos) in durations.iter().enumerate().step_by(step) {
                    assert_eq!(column.at(row)?, nanos.max(0) as u64);
                }
            }
            let mut found = vec![0_u64; 900];
            Durations::new(Reader(&bytes), &classes)?.read(100, &mut found)?;
            let expected: Vec<u64> = durations[100..].iter().map(|&it| it.max(0) as u64).collect();
            assert_eq!(found, expected);
            let cut = Reader(&bytes[..bytes.len() - 1]);
            assert!(Durations::new(cut, &classes)?.read(100, &mut found).is_err());
        }
        Ok(())
    }
}
