//! Decodes Parquet's hybrid encoding, a mix of repeated and bit-packed runs. Levels and dictionary
//! codes are stored this way.

use std::hint::select_unpredictable;

use parquet::errors::{ParquetError, Result};

use super::bits::{Bits, lowest};

const EVEN_BITS: u64 = 0x5555_5555_5555_5555;

/// The longest repeated run whose header has two bytes.
const GAP_VALUES_MAX: usize = (1 << 13) - 1;

/// The fault of a page. Loops over runs return this, since the library's error is large enough to
/// slow them down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Damage(pub(super) &'static str);

impl From<Damage> for ParquetError {
    fn from(Damage(what): Damage) -> Self {
        corrupt(what)
    }
}

/// Consecutive values that are encoded together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Run<'a> {
    /// One value, repeated.
    Repeated { value: u32, count: usize },
    /// Bit-packed values, the lowest bits first. `bytes` goes on to the end of the page, so that
    /// even a short run can be read in whole words.
    Packed { bytes: &'a [u8], count: usize },
}

impl Run<'_> {
    #[inline]
    pub(super) fn count(&self) -> usize {
        match *self {
            Self::Repeated { count, .. } | Self::Packed { count, .. } => count,
        }
    }
}

/// Iterates over the runs of `left` values in `bytes`. Each value has `width` bits, at most 32.
/// Bytes after the last value are ignored.
pub(super) struct Runs<'a> {
    bytes: &'a [u8],
    width: usize,
    left: usize,
}

/// Calls `$function::<WIDTH>` for the `$width` of runs, so that the compiler can use fixed shifts.
macro_rules! by_width {
    ($width:expr, $function:ident $arguments:tt) => {
        by_width!($width, $function $arguments,
            1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31 32)
    };
    ($width:expr, $function:ident $arguments:tt, $($known:literal)*) => {
        match $width {
            $($known => $function::<$known> $arguments,)*
            _ => $function::<0> $arguments,
        }
    };
}

impl<'a> Runs<'a> {
    pub(super) fn new(bytes: &'a [u8], width: usize, left: usize) -> Self {
        Self { bytes, width, left }
    }

    #[inline(always)]
    fn next_run(&mut self) -> Result<Run<'a>, Damage> {
        let header = varint(&mut self.bytes, Damage("fewer values than its header declares"))?;
        let (number, packed) = (usize::try_from(header >> 1).unwrap_or(0), header & 1 == 1);
        if number == 0 {
            return Err(Damage("a run without values"));
        }
        let bytes = self.bytes;
        if packed {
            // Eight values take `width` bytes. The last group of eight may have padding or be cut
            // off.
            let count = number.saturating_mul(8).min(self.left);
            let length = count.saturating_mul(self.width).div_ceil(8);
            self.bytes = bytes.get(length..).ok_or(Damage("a truncated run"))?;
            return Ok(Run::Packed { bytes, count });
        }
        let length = self.width.div_ceil(8);
        self.bytes = bytes.get(length..).ok_or(Damage("a run without its value"))?;
        let value = (word_of(bytes) & mask(length * 8)) as u32;
        Ok(Run::Repeated { value, count: number.min(self.left) })
    }

    /// Takes the next run if it is intact, has at most 64 values, and is not near the end. Values
    /// must have one bit. Returns them in the lowest bits of a word, and their number. If `takes_gaps`,
    /// also takes a longer run of zeros whose header has at most two bytes.
    ///
    /// The levels of an attribute are thousands of runs of all these kinds, so a branch on the kind
    /// would often be mispredicted.
    #[inline(always)]
    fn next_simple_run(&mut self, takes_gaps: bool) -> Option<(u64, usize)> {
        let (&header, rest) = self.bytes.split_first()?;
        let word = u64::from_le_bytes(*rest.first_chunk::<8>()?);
        let packed = header & 1 == 1;
        let has_second_byte = header >= 0x80;
        let number = usize::from(header >> 1) & 0x3f;
        let second_byte = select_unpredictable(has_second_byte, word as usize & 0xff, 0);
        let count = select_unpredictable(packed, number * 8, number | (second_byte << 6));
        let value = select_unpredictable(has_second_byte, word >> 8, word) & 0xff;
        let repeated = select_unpredictable(packed, 0, value);
        let is_gap = takes_gaps & !packed & (repeated == 0);
        let count_max = self.left.min(select_unpredictable(is_gap, GAP_VALUES_MAX, 64));
        if (packed & has_second_byte) | (count == 0) | (count > count_max) | (repeated > 1) {
            return None;
        }
        let length = select_unpredictable(packed, number, 1 + usize::from(has_second_byte));
        self.bytes = &rest[length..];
        self.left -= count;
        Some((select_unpredictable(packed, word, repeated.wrapping_neg()), count))
    }

    /// Appends all values to `out`. Errors: corrupt runs.
    pub(super) fn unpack(self, out: &mut Vec<i32>) -> Result<(), Damage> {
        let (known, count) = (out.len(), self.left);
        // Packed values are unpacked eight at a time, so there may be up to seven too many.
        out.resize(known + count + 7, 0);
        let result = by_width!(self.width, unpack_known(self, &mut out[known..]));
        out.truncate(known + count);
        result
    }

    /// Appends a bit for each value to `out`: the entry of `passes` with this number. Cost: values
    /// are not stored, and a repeated one is looked up once. Errors: corrupt runs, and `unknown` if
    /// `passes` lacks an entry.
    pub(super) fn test(
        self,
        passes: &[bool],
        unknown: Damage,
        out: &mut Bits,
    ) -> Result<(), Damage> {
        by_width!(self.width, test_known(self, passes, unknown, out))
    }
}

impl<'a> Iterator for Runs<'a> {
    type Item = Result<Run<'a>, Damage>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            return None;
        }
        let run = self.next_run();
        self.left -= run.as_ref().map_or(self.left, Run::count);
        Some(run)
    }
}

/// Takes a varint (base 128, lowest digits first) from the start of `bytes`. Errors: `short` if the
/// bytes end, and numbers of more than 64 bits.
#[inline(always)]
pub(super) fn varint(bytes: &mut &[u8], short: Damage) -> Result<u64, Damage> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let (&byte, rest) = bytes.split_first().ok_or(short)?;
        *bytes = rest;
        if shift == 63 && byte > 1 {
            return Err(Damage("a number that is too large"));
        }
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(number);
        }
        shift += 7;
    }
}

fn unpack_known<const WIDTH: usize>(runs: Runs, out: &mut [i32]) -> Result<(), Damage> {
    let mut at = 0;
    for run in (Runs { width: WIDTH, ..runs }) {
        let run = run?;
        match run {
            Run::Repeated { value, count } => out[at..at + count].fill(value as i32),
            Run::Packed { bytes, count } => {
                let (eights, _) = out[at..at + count.next_multiple_of(8)].as_chunks_mut::<8>();
                for (number, values) in eights.iter_mut().enumerate() {
                    *values = eight::<WIDTH>(&bytes[number * WIDTH..]).map(|value| value as i32);
                }
            }
        }
        at += run.count();
    }
    Ok(())
}

fn test_known<const WIDTH: usize>(
    runs: Runs,
    passes: &[bool],
    unknown: Damage,
    out: &mut Bits,
) -> Result<(), Damage> {
    let mut at = out.len();
    out.push_run(false, runs.left);
    let mut runs = Runs { width: WIDTH, ..runs };
    loop {
        if let (1, &[zero, one, ..]) = (WIDTH, passes) {
            let [zero, one] = [zero, one].map(|passes| u64::from(passes).wrapping_neg());
            while let Some((word, count)) = runs.next_simple_run(zero == 0) {
                let real = u64::MAX >> (64 - count.min(64));
                out.set_word(at, (word & one | !word & zero) & real);
                at += count;
            }
        }
        let Some(run) = runs.next().transpose()? else { break };
        match (run, passes) {
            (Run::Repeated { value, count }, _) => {
                if *passes.get(value as usize).ok_or(unknown)? {
                    out.set_range(at, count);
                }
            }
            // The values are the wanted bits already, or their opposites.
            (Run::Packed { bytes, count }, &[zero, one, ..]) if WIDTH == 1 => {
                let [zero, one] = [zero, one].map(|passes| u64::from(passes).wrapping_neg());
                for from in (0..count).step_by(64) {
                    let word = word_of(&bytes[from / 8..]);
                    out.set_word(at + from, (word & one | !word & zero) & lowest(count - from));
                }
            }
            // The three levels of a list with missing values, 32 at a time.
            (Run::Packed { bytes, count }, &[zero, one, two]) if WIDTH == 2 => {
                let [zero, one, two] = [zero, one, two].map(|it| u64::from(it).wrapping_neg());
                for from in (0..count).step_by(32) {
                    let word = word_of(&bytes[from / 4..]);
                    let real = EVEN_BITS & lowest(2 * (count - from));
                    let (low, high) = (word & real, (word >> 1) & real);
                    if low & high != 0 {
                        return Err(unknown);
                    }
                    let passed = (low & one) | (high & two) | ((real ^ low ^ high) & zero);
                    out.set_word(at + from, without_odd_bits(passed));
                }
            }
            (Run::Packed { bytes, count }, _) => {
                for from in (0..count).step_by(8) {
                    let (mut passed, mut lacking) = (0, 0);
                    for (bit, value) in
                        eight::<WIDTH>(&bytes[from / 8 * WIDTH..]).iter().enumerate()
                    {
                        match passes.get(*value as usize) {
                            Some(&passes) => passed |= u64::from(passes) << bit,
                            None => lacking |= 1 << bit,
                        }
                    }
                    // The last eight of a run may end with padding.
                    let real = lowest(count - from);
                    if lacking & real != 0 {
                        return Err(unknown);
                    }
                    out.set_word(at + from, passed & real);
                }
            }
        }
        at += run.count();
    }
    Ok(())
}

/// Moves bit `2n` of `word` to position `n`. Its odd bits must be zero.
#[inline(always)]
fn without_odd_bits(mut word: u64) -> u64 {
    word = (word | (word >> 1)) & 0x3333_3333_3333_3333;
    word = (word | (word >> 2)) & 0x0f0f_0f0f_0f0f_0f0f;
    word = (word | (word >> 4)) & 0x00ff_00ff_00ff_00ff;
    word = (word | (word >> 8)) & 0x0000_ffff_0000_ffff;
    (word | (word >> 16)) & 0xffff_ffff
}

/// Returns the eight values of `WIDTH` bits, at most 64, at the start of `packed`. Missing bytes
/// count as zeros.
#[inline(always)]
pub(super) fn eight<const WIDTH: usize>(packed: &[u8]) -> [u64; 8] {
    // With this many bytes behind the values, the compiler needs no further check of bounds.
    const ROOM: usize = 9;
    let padded;
    let bytes = match packed.get(..WIDTH + ROOM) {
        Some(bytes) => bytes,
        None => {
            padded = with_zeros::<{ 64 + ROOM }>(packed);
            &padded[..WIDTH + ROOM]
        }
    };
    [
        one_of_eight::<WIDTH>(bytes, 0),
        one_of_eight::<WIDTH>(bytes, 1),
        one_of_eight::<WIDTH>(bytes, 2),
        one_of_eight::<WIDTH>(bytes, 3),
        one_of_eight::<WIDTH>(bytes, 4),
        one_of_eight::<WIDTH>(bytes, 5),
        one_of_eight::<WIDTH>(bytes, 6),
        one_of_eight::<WIDTH>(bytes, 7),
    ]
}

#[inline(always)]
fn one_of_eight<const WIDTH: usize>(bytes: &[u8], at: usize) -> u64 {
    let (byte, shift) = (at * WIDTH / 8, at * WIDTH % 8);
    let low = word_of(&bytes[byte..byte + 8]) >> shift;
    // One word holds at least 57 bits from the first byte on. Longer values need the next byte too.
    let high = if WIDTH + shift > 64 { u64::from(bytes[byte + 8]) << (64 - shift) } else { 0 };
    (low | high) & lowest(WIDTH)
}

/// Returns the first `N` bytes, padded with zeros.
#[cold]
fn with_zeros<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let (mut padded, length) = ([0; N], bytes.len().min(N));
    padded[..length].copy_from_slice(&bytes[..length]);
    padded
}

/// Returns value number `at` of `packed`. Values have `width` bits, at most 32.
#[inline]
pub(super) fn value_at(packed: &[u8], width: usize, at: usize) -> u32 {
    let bit = at * width;
    (word_of(&packed[(bit / 8).min(packed.len())..]) >> (bit % 8) & mask(width)) as u32
}

#[inline]
fn mask(width: usize) -> u64 {
    (1 << width) - 1
}

/// Returns the first eight bytes as a word, padded with zeros.
#[inline(always)]
pub(super) fn word_of(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(match bytes.first_chunk() {
        Some(eight) => *eight,
        None => with_zeros(bytes),
    })
}

pub(super) fn corrupt(what: &str) -> ParquetError {
    ParquetError::General(format!("a page has {what}"))
}
