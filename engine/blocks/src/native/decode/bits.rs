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
        if !bit {
            self.len += count;
            self.words.resize(self.len.div_ceil(64), 0);
            return;
        }
        let first = count.min(64);
        self.push(lowest(first), first);
        let mut left = count - first;
        while left > 0 {
            let some = left.min(64);
            self.push(lowest(some), some);
            left -= some;
        }
    }

    /// Appends the first `count` bits of `bytes`, the lowest bit of each byte first. Returns how
    /// many of them are set.
    pub(super) fn push_bytes(&mut self, bytes: &[u8], count: usize) -> usize {
        let (mut set, mut left) = (0, count);
        for chunk in bytes.chunks(8) {
            let some = left.min(chunk.len() * 8);
            let word = word_of(chunk) & lowest(some);
            set += word.count_ones() as usize;
            self.push(word, some);
            left -= some;
        }
        set
    }

    /// Returns the number of bits that are set.
    pub(super) fn count_ones(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Calls `visit` with the position of each bit that is set, in ascending order. Stops at the
    /// first error.
    #[inline]
    pub(super) fn try_for_each<E>(
        &self,
        mut visit: impl FnMut(usize) -> Result<(), E>,
    ) -> Result<(), E> {
        for (at, &word) in self.words.iter().enumerate() {
            let mut left = word;
            while left != 0 {
                visit(at * 64 + left.trailing_zeros() as usize)?;
                left &= left - 1;
            }
        }
        Ok(())
    }

    pub(super) fn finish(self) -> BooleanBuffer {
        BooleanBuffer::new(Buffer::from_vec(self.words), 0, self.len)
    }
}

/// Returns a word whose lowest `count` bits are set. `count` is at most 64.
#[inline]
fn lowest(count: usize) -> u64 {
    if count >= 64 { u64::MAX } else { (1 << count) - 1 }
}

/// Returns the positions of the bits that are set in `keep`, ascending.
pub(super) fn positions(keep: &BooleanBuffer) -> Vec<u32> {
    let mut places = Vec::with_capacity(keep.count_set_bits());
    keep.set_slices().for_each(|(from, to)| places.extend(from as u32..to as u32));
    places
}

/// Selects the wanted entries. Returns the positions of their values among all stored values, and a
/// bit per wanted entry that tells whether it has a value. Parquet stores no values for nulls, so
/// entry numbers and value positions differ.
pub(super) fn pick(present: &Bits, keep: &Bits) -> (Vec<u32>, Bits) {
    let (mut places, mut kept) = (Vec::new(), Bits::with_capacity(keep.count_ones()));
    let mut before = 0;
    for (&present, &keep) in present.words().iter().zip(keep.words()) {
        let here = keep.count_ones() as usize;
        let both = present & keep;
        match both {
            0 => kept.push_run(false, here),
            _ if both == keep => kept.push(lowest(here), here),
            _ => kept.push(compressed(both, keep), here),
        }
        let mut left = both;
        while left != 0 {
            let below = (left & left.wrapping_neg()) - 1;
            places.push(before + (present & below).count_ones());
            left &= left - 1;
        }
        before += present.count_ones();
    }
    (places, kept)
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
