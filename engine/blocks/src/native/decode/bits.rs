//! Bit sets that are handled 64 bits at a time. They mark which entries of a column have a value,
//! and which entries the query wants.

use arrow::buffer::{BooleanBuffer, Buffer};

use super::runs::word_of;

/// A set of bits, the lowest bit of each word first. Bits beyond the length are zero.
#[derive(Debug, Default, Clone)]
pub(super) struct Bits {
    words: Vec<u64>,
    len: usize,
}

impl Bits {
    /// Returns an empty set with room for `len` bits.
    pub(super) fn with_capacity(len: usize) -> Self {
        Self { words: Vec::with_capacity(len.div_ceil(64)), len: 0 }
    }

    /// Returns `len` bits, none of which is set.
    pub(super) fn unset(len: usize) -> Self {
        Self { words: vec![0; len.div_ceil(64)], len }
    }

    /// Copies `bits`.
    pub(super) fn of(bits: &BooleanBuffer) -> Self {
        let chunks = bits.bit_chunks();
        let mut words: Vec<u64> = chunks.iter_padded().collect();
        words.truncate(bits.len().div_ceil(64));
        Self { words, len: bits.len() }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn words(&self) -> &[u64] {
        &self.words
    }

    #[inline]
    pub(super) fn get(&self, at: usize) -> bool {
        self.words[at / 64] >> (at % 64) & 1 == 1
    }

    /// Returns the up to 64 bits from position `at` on, padded with zeros.
    #[inline]
    fn word_at(&self, at: usize) -> u64 {
        let word = |number: usize| u128::from(self.words.get(number).copied().unwrap_or(0));
        ((word(at / 64) | word(at / 64 + 1) << 64) >> (at % 64)) as u64
    }

    /// Sets the bits of `word` from position `at` on. They must lie within the length.
    #[inline(always)]
    pub(super) fn set_word(&mut self, at: usize, word: u64) {
        self.words[at / 64] |= word << (at % 64);
        if let Some(next) = self.words.get_mut(at / 64 + 1) {
            *next |= word >> 1 >> (63 - at % 64);
        }
    }

    /// Sets `count` bits from position `at` on. They must lie within the length.
    #[inline(always)]
    pub(super) fn set_range(&mut self, at: usize, count: usize) {
        (0..count).step_by(64).for_each(|from| self.set_word(at + from, lowest(count - from)));
    }

    /// Appends the lowest `count` bits of `word`. `count` is at most 64, and the other bits must be
    /// zero.
    #[inline]
    pub(super) fn push(&mut self, word: u64, count: usize) {
        let at = self.len % 64;
        match self.words.last_mut() {
            Some(last) if at > 0 => {
                *last |= word << at;
                if at + count > 64 {
                    self.words.push(word >> (64 - at));
                }
            }
            _ if count > 0 => self.words.push(word),
            _ => {}
        }
        self.len += count;
    }

    /// Appends `count` copies of `bit`.
    #[inline]
    pub(super) fn push_run(&mut self, bit: bool, count: usize) {
        self.len += count;
        self.words.resize(self.len.div_ceil(64), 0);
        if bit {
            self.set_range(self.len - count, count);
        }
    }

    /// Appends the first `count` bits of `bytes`, the lowest bit of each byte first.
    pub(super) fn push_bytes(&mut self, bytes: &[u8], count: usize) {
        let mut left = count;
        for chunk in bytes.chunks(8) {
            let some = left.min(chunk.len() * 8);
            self.push(word_of(chunk) & lowest(some), some);
            left -= some;
        }
    }

    /// Returns the number of bits that are set.
    pub(super) fn count_ones(&self) -> usize {
        self.count_ones_from(0)
    }

    /// Returns the number of bits that are set from position `at` on.
    pub(super) fn count_ones_from(&self, at: usize) -> usize {
        let Some((first, rest)) = self.words[at / 64..].split_first() else { return 0 };
        let count = |word: &u64| word.count_ones() as usize;
        count(&(first >> (at % 64))) + rest.iter().map(count).sum::<usize>()
    }

    /// Returns the positions of the bits that are set, ascending.
    pub(super) fn ones(&self) -> impl Iterator<Item = usize> + '_ {
        self.words.iter().enumerate().flat_map(|(at, &word)| {
            let mut left = word;
            std::iter::from_fn(move || {
                let bit = (left != 0).then(|| at * 64 + left.trailing_zeros() as usize);
                left &= left.wrapping_sub(1);
                bit
            })
        })
    }

    /// Returns the bits that are set in both. The lengths must be equal.
    pub(super) fn and(&self, other: &Self) -> Self {
        let words = self.words.iter().zip(&other.words).map(|(a, b)| a & b).collect();
        Self { words, len: self.len }
    }

    /// Returns the bits that are set in either. The lengths must be equal.
    pub(super) fn or(&self, other: &Self) -> Self {
        let words = self.words.iter().zip(&other.words).map(|(a, b)| a | b).collect();
        Self { words, len: self.len }
    }

    /// Returns the bits at the positions that are set in `places`, without gaps.
    pub(super) fn at(&self, places: &Self) -> Self {
        let mut found = Self::with_capacity(places.count_ones());
        for (&word, &places) in self.words.iter().zip(&places.words).filter(|(_, it)| **it != 0) {
            let (both, count) = (word & places, places.count_ones() as usize);
            match both {
                0 => found.push(0, count),
                _ if both == places => found.push(lowest(count), count),
                _ => found.push(compressed(both, places), count),
            }
        }
        found
    }

    /// Returns the bits at `positions`, which must lie within the length.
    pub(super) fn pick(&self, positions: &[u32]) -> Self {
        let word = |own: &[u32]| {
            own.iter().rfold(0_u64, |word, &at| (word << 1) | u64::from(self.get(at as usize)))
        };
        Self { words: positions.chunks(64).map(word).collect(), len: positions.len() }
    }

    /// Replaces each of `positions` by the number of set bits before it.
    pub(super) fn rank(&self, positions: &mut [u32]) {
        if positions.is_empty() {
            return;
        }
        let mut before: Vec<u32> = self.words.iter().map(|word| word.count_ones()).collect();
        let mut sum = 0_u32;
        for count in &mut before {
            let own = std::mem::replace(count, sum);
            sum += own;
        }
        for position in positions {
            let (word, bit) = (*position as usize / 64, *position as usize % 64);
            *position = before[word] + (self.words[word] & lowest(bit)).count_ones();
        }
    }

    /// Undoes [`at`](Self::at): puts one bit at each position that is set in `places`.
    pub(super) fn spread_over(&self, places: &Self) -> Self {
        let mut taken = 0;
        let word = |&places: &u64| {
            let count = places.count_ones() as usize;
            let mut own = self.word_at(taken) & lowest(count);
            taken += count;
            if own == lowest(count) {
                return places;
            }
            let (mut left, mut word) = (places, 0);
            while own != 0 {
                word |= left.isolate_lowest_one() & (own & 1).wrapping_neg();
                (own, left) = (own >> 1, left & (left - 1));
            }
            word
        };
        Self { words: places.words.iter().map(word).collect(), len: places.len }
    }

    pub(super) fn finish(self) -> BooleanBuffer {
        BooleanBuffer::new(Buffer::from_vec(self.words), 0, self.len)
    }
}

/// Returns a word whose lowest `count` bits are set. From 64 on, all are.
#[inline(always)]
pub(super) fn lowest(count: usize) -> u64 {
    if count >= 64 { u64::MAX } else { (1 << count) - 1 }
}

/// Returns the positions of the values of the entries `keep` among all stored values. Parquet stores
/// no values for entries that are not `present`, so entry numbers and value positions differ.
pub(super) fn value_places(present: &Bits, keep: &Bits) -> Vec<u32> {
    let (mut places, mut before) = (Vec::new(), 0);
    for (&present, &keep) in present.words().iter().zip(keep.words()) {
        let mut left = present & keep;
        while left != 0 {
            let below = left.isolate_lowest_one() - 1;
            places.push(before + (present & below).count_ones());
            left &= left - 1;
        }
        before += present.count_ones();
    }
    places
}

/// Returns the bits of `bits` at the positions that are set in `keep`, without gaps.
fn compressed(bits: u64, keep: u64) -> u64 {
    let (mut left, mut out, mut at) = (keep, 0, 0);
    while left != 0 {
        out |= u64::from(bits & left & left.wrapping_neg() != 0) << at;
        at += 1;
        left &= left - 1;
    }
    out
}

/// Puts `values` at the entries that are `present`, and zeros at the others. None means that all
/// entries are present.
pub(super) fn spread<T: Copy + Default>(values: Vec<T>, present: Option<&Bits>) -> Vec<T> {
    let Some(present) = present else { return values };
    let mut all = vec![T::default(); present.len()];
    let mut left = values.iter().copied();
    for (entries, &word) in all.chunks_mut(64).zip(present.words()) {
        if word == u64::MAX {
            entries.iter_mut().zip(left.by_ref()).for_each(|(entry, value)| *entry = value);
            continue;
        }
        let mut bits = word;
        while bits != 0 {
            if let (Some(entry), Some(value)) =
                (entries.get_mut(bits.trailing_zeros() as usize), left.next())
            {
                *entry = value;
            }
            bits &= bits - 1;
        }
    }
    all
}
