//! A pool of distinct byte strings. Each string is stored once and gets a number, counted from zero
//! in order of arrival.

use std::{hash::BuildHasher, sync::Arc};

use arrow::{
    array::StringArray,
    buffer::{Buffer, OffsetBuffer, ScalarBuffer},
};
use foldhash::fast::FixedState;
use hashbrown::HashTable;

/// The number of a string, and enough of it to recognise a short one. With thousands of pools, each
/// further read misses the CPU cache.
#[derive(Debug, Clone, Copy)]
struct Entry {
    /// See [`mark_of`]. The mark of a long string also has its start in the pool, in the high half.
    mark: u64,
    length: u32,
    id: u32,
}

const MARKED_BYTES: usize = 8;

/// Returns all bytes of a string of up to [`MARKED_BYTES`], and the last four of a longer one.
#[inline(always)]
fn mark_of(value: &[u8]) -> u64 {
    let number = |bytes: &[u8; 4]| u64::from(u32::from_le_bytes(*bytes));
    match (value.first_chunk(), value.last_chunk()) {
        (Some(first), Some(last)) if value.len() <= MARKED_BYTES => {
            number(first) << 32 | number(last)
        }
        (_, Some(last)) => number(last),
        _ => value.iter().fold(0, |all, &byte| all << 8 | u64::from(byte)),
    }
}

/// A set of byte strings with consecutive numbers. The pool only grows, and the number of a string
/// never changes.
#[derive(Debug)]
pub struct Pool {
    table: HashTable<Entry>,
    hasher: FixedState,
    offsets: Vec<i32>,
    bytes: Vec<u8>,
    last: Option<Entry>,
    snapshot: Option<Arc<StringArray>>,
}

impl Default for Pool {
    fn default() -> Self {
        Self {
            table: HashTable::new(),
            hasher: FixedState::default(),
            offsets: vec![0],
            bytes: Vec::new(),
            last: None,
            snapshot: None,
        }
    }
}

impl Pool {
    /// Returns the number of distinct strings.
    #[inline]
    pub fn len(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Returns true if the pool has no strings.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the total size of all strings.
    pub fn bytes_len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the string with number `id`.
    #[inline]
    pub fn get(&self, id: u32) -> &[u8] {
        let at = id as usize;
        &self.bytes[self.offsets[at] as usize..self.offsets[at + 1] as usize]
    }

    /// Returns the number of `value` and adds it if it is new. Values often repeat the one before,
    /// so that one is compared first, without hashing.
    #[inline]
    pub fn intern(&mut self, value: &[u8]) -> u32 {
        let entry = match self.entry_of(value) {
            Some(&entry) => entry,
            None => self.add(value),
        };
        self.last = Some(entry);
        entry.id
    }

    /// Returns the number of `value` if the pool has it.
    #[inline]
    pub fn find(&self, value: &[u8]) -> Option<u32> {
        self.entry_of(value).map(|entry| entry.id)
    }

    #[inline(always)]
    fn entry_of(&self, value: &[u8]) -> Option<&Entry> {
        let mark = mark_of(value);
        match &self.last {
            Some(last) if self.is_entry_of(last, value, mark) => Some(last),
            _ => {
                self.table.find(self.hasher.hash_one(value), |it| self.is_entry_of(it, value, mark))
            }
        }
    }

    #[inline(always)]
    fn is_entry_of(&self, entry: &Entry, value: &[u8], mark: u64) -> bool {
        entry.length as usize == value.len()
            && if value.len() <= MARKED_BYTES {
                entry.mark == mark
            } else {
                entry.mark as u32 == mark as u32
                    && is_same(&self.bytes[(entry.mark >> 32) as usize..][..value.len()], value)
            }
    }

    fn add(&mut self, value: &[u8]) -> Entry {
        let start = if value.len() <= MARKED_BYTES { 0 } else { self.bytes.len() as u64 };
        let (mark, length) = (start << 32 | mark_of(value), value.len() as u32);
        let (hash, entry) =
            (self.hasher.hash_one(value), Entry { mark, length, id: self.len() as u32 });
        self.bytes.extend_from_slice(value);
        self.offsets.push(
            i32::try_from(self.bytes.len())
                .expect("a generation is cut long before a pool holds 2 GiB"),
        );
        let (hasher, offsets, bytes) = (&self.hasher, &self.offsets, &self.bytes);
        self.table.insert_unique(hash, entry, |&Entry { id, .. }| {
            hasher
                .hash_one(&bytes[offsets[id as usize] as usize..offsets[id as usize + 1] as usize])
        });
        self.snapshot = None;
        entry
    }

    /// Returns all strings so far as an Arrow array. They must be UTF-8. Cost: copies the pool if
    /// it has grown since the last call.
    pub fn strings(&mut self) -> Arc<StringArray> {
        if let Some(snapshot) = &self.snapshot {
            return snapshot.clone();
        }
        let offsets = OffsetBuffer::new(ScalarBuffer::from(self.offsets.clone()));
        // Arrow's own buffers are aligned, which makes their allocation several times as slow. A
        // snapshot of a head block may copy thousands of small pools.
        let bytes = Buffer::from_vec(self.bytes.clone());
        let snapshot = Arc::new(StringArray::new(offsets, bytes, None));
        self.snapshot = Some(snapshot.clone());
        snapshot
    }
}

/// Returns true if the bytes are equal. Most keys and values are so short that a call of `memcmp`
/// would take longer than the comparison.
#[inline(always)]
pub(super) fn is_same(a: &[u8], b: &[u8]) -> bool {
    /// The two ends overlap, so they cover `N` to `2 * N` bytes.
    #[inline(always)]
    fn have_same_ends<const N: usize>(a: &[u8], b: &[u8]) -> bool {
        a.first_chunk::<N>() == b.first_chunk::<N>() && a.last_chunk::<N>() == b.last_chunk::<N>()
    }
    a.len() == b.len()
        && match a.len() {
            4..8 => have_same_ends::<4>(a, b),
            8..16 => have_same_ends::<8>(a, b),
            16..=32 => have_same_ends::<16>(a, b),
            _ => a == b,
        }
}

/// Returns true if `bytes` are UTF-8. Short ASCII is recognised faster than by the full check.
#[inline]
pub(super) fn is_utf8(bytes: &[u8]) -> bool {
    bytes.is_ascii() || std::str::from_utf8(bytes).is_ok()
}

/// Returns `bytes` as text, with the usual replacement character for invalid UTF-8. Valid text is
/// checked but not copied.
#[inline]
pub fn utf8(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    // The strict check is several times as fast as the one that replaces wrong bytes.
    std::str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_in_any_byte_is_found() {
        for length in 0..40 {
            let bytes = vec![7; length];
            assert!(is_same(&bytes, &bytes) && !is_same(&bytes, &vec![7; length + 1]));
            for at in 0..length {
                let mut other = bytes.clone();
                other[at] = 8;
                assert!(!is_same(&bytes, &other), "byte {at} of {length}");
            }
        }
    }

    #[test]
    fn strings_that_differ_in_one_byte_get_different_numbers() {
        let with =
            |length: usize, at: usize| Vec::from_iter((0..length).map(|it| u8::from(it == at)));
        let all =
            Vec::from_iter((0..40).flat_map(|length| (0..=length).map(move |at| with(length, at))));
        let mut pool = Pool::default();
        for _ in 0..2 {
            (0..).zip(&all).for_each(|(id, value)| assert_eq!(pool.intern(value), id, "{value:?}"));
        }
    }

    #[test]
    fn numbers_are_dense_and_stable() {
        let mut pool = Pool::default();
        let ids: Vec<u32> =
            ["a", "", "a", "b", "", "a"].iter().map(|s| pool.intern(s.as_bytes())).collect();
        assert_eq!(ids, [0, 1, 0, 2, 1, 0]);
        assert_eq!(
            ["b", "a", "c"].map(|text| pool.find(text.as_bytes())),
            [Some(2), Some(0), None]
        );
        assert_eq!(pool.strings().iter().flatten().collect::<Vec<_>>(), ["a", "", "b"]);
        pool.intern(b"c");
        assert_eq!(pool.strings().iter().count(), 4);
    }
}
