//! [`Deduplicator`]: fills the heap of a builder, and turns its large values into references.
//!
//! Finding the end of a chunk costs several times as much as comparing it. So a known chunk is found without
//! that, by a *key* that depends only on the rest of the value:
//!
//! | chunk | its key is a hash of |
//! |---|---|
//! | more of its value follows it | its first bytes |
//! | it ends its value | its first bytes and its length |
//! | an earlier chunk has that key | all its bytes |
//!
//! A conversation repeats its chunks in the same order, also from one value to the next. So each chunk is first
//! guessed from the one before, which needs neither a hash nor the table.

use std::{
    hash::{BuildHasher, Hash},
    sync::Arc,
};

use arrow::buffer::Buffer;
use fastcdc::v2020::FastCDC;
use foldhash::fast::FixedState;
use hashbrown::HashTable;

use super::{
    Heap,
    encoded::{AttributeFields, replace_bodies},
    reference::{Reference, ReferenceWriter, may_have_reference},
};
use crate::schema::LARGE_VALUE_BYTES;

/// The sizes of chunks. Smaller ones would find few more repetitions, because zstd finds those that lie
/// close together.
const CHUNK_BYTES_MIN: usize = 512;
const CHUNK_BYTES_USUAL: usize = 1 << 10;
const CHUNK_BYTES_MAX: usize = 8 << 10;

/// The heap grows in parts of at most this size, so that it is never copied as a whole.
const PART_BYTES_MAX: usize = 1 << 20;

/// The position of no chunk.
const NONE: u32 = u32::MAX;

/// Distinct bytes in the heap. They lie within one part.
#[derive(Debug, Clone, Copy)]
struct Chunk {
    offset: u64,
    key: u32,
    /// The position of the chunk that followed it last time, or [`NONE`].
    follower: u32,
    length: u16,
    /// True if it ends with its value, and perhaps not where the content of a longer one would end it.
    is_last: bool,
    is_ascii: bool,
}

const _: () = assert!(CHUNK_BYTES_MAX < u16::MAX as usize);

/// Keeps each chunk of a builder's large values once. Equal values get equal references.
#[derive(Debug, Default)]
pub struct Deduplicator {
    /// True if all values stay in their columns.
    is_off: bool,
    /// The parts that no longer grow. Snapshots share them.
    frozen: Arc<Heap>,
    open: Vec<u8>,
    open_offset: u64,
    chunks: Vec<Chunk>,
    /// Positions in `chunks`.
    chunks_by_key: HashTable<u32>,
    /// The position of the last chunk of the last value.
    previous: Option<u32>,
    /// The reference of the last value.
    reference: Vec<u8>,
    hasher: FixedState,
    replaced_bytes: u64,
    /// The part of `replaced_bytes` that was counted when chunks were added. The reference of their value may
    /// never be used, and the heap must not exceed what it replaces.
    counted_early_bytes: u64,
    returned_bytes: u64,
}

impl Deduplicator {
    /// Returns one that takes no value.
    pub(crate) fn off() -> Self {
        Self { is_off: true, ..Self::default() }
    }

    /// Returns true if `value` must be stored as a reference.
    #[inline]
    pub(crate) fn takes(&self, value: &[u8]) -> bool {
        belongs_in_heap(value) && !self.is_off
    }

    /// Returns `value` in the form that its column gets.
    #[inline]
    pub(crate) fn stored<'a>(&'a mut self, value: &'a [u8]) -> &'a [u8] {
        if self.takes(value) { self.reference_to(value) } else { value }
    }

    /// Returns false if no value within `message` must be stored as a reference.
    #[inline]
    pub(crate) fn may_take_from(&self, message: &[u8]) -> bool {
        (message.len() >= LARGE_VALUE_BYTES || may_have_reference(message)) && !self.is_off
    }

    /// Appends encoded attributes to `out`, with references in place of their large values.
    pub(crate) fn store_attributes(
        &mut self,
        message: &[u8],
        fields: AttributeFields,
        out: &mut Vec<u8>,
    ) {
        if !self.may_take_from(message) {
            return out.extend_from_slice(message);
        }
        // Replacing encodes an attribute anew, which would lose the further fields of an unusual one.
        let is_taken = |body: &[u8], is_plain: bool| {
            (is_plain && belongs_in_heap(body)) || Reference::of(body).is_some()
        };
        let Ok(()) = replace_bodies(message, fields, out, is_taken, &mut |body, out| {
            out.extend_from_slice(self.reference_to(body));
            Ok::<(), std::convert::Infallible>(())
        });
    }

    /// Returns the reference for `value`, and adds its new chunks to the heap.
    pub(crate) fn reference_to(&mut self, value: &[u8]) -> &[u8] {
        self.add_value(value);
        self.use_reference(value.len())
    }

    /// Adds the new chunks of `value` to the heap. Returns true if it is ASCII, which is checked once per chunk.
    pub(crate) fn add_value(&mut self, value: &[u8]) -> bool {
        let mut reference = std::mem::take(&mut self.reference);
        reference.clear();
        let mut writer = ReferenceWriter::new(&mut reference);
        let mut rest = value;
        let mut is_all_ascii = true;
        while !rest.is_empty() {
            let Chunk { offset, length, is_ascii, .. } = self.next_chunk(rest);
            is_all_ascii &= is_ascii;
            writer.push(offset..offset + u64::from(length));
            rest = &rest[usize::from(length)..];
        }
        writer.finish();
        self.reference = reference;
        is_all_ascii
    }

    /// Returns the reference for the value that was [added](Self::add_value) last, which has `value_bytes`. Counts
    /// it as stored.
    pub(crate) fn use_reference(&mut self, value_bytes: usize) -> &[u8] {
        let counted = self.counted_early_bytes.min(value_bytes as u64);
        self.counted_early_bytes -= counted;
        self.replaced_bytes += value_bytes as u64 - counted;
        self.returned_bytes += self.reference.len() as u64;
        &self.reference
    }

    /// Counts a key or a small string among large values as repeated text. Its table has it already.
    pub(crate) fn count_repeated(&mut self, bytes: usize) {
        self.replaced_bytes += bytes as u64;
    }

    /// Returns the chunk with which `rest`, the end of a value, begins. Adds it if it is new.
    fn next_chunk(&mut self, rest: &[u8]) -> Chunk {
        let guess = self.previous.map_or(NONE, |previous| self.chunks[previous as usize].follower);
        let is_right = self.chunks.get(guess as usize).is_some_and(|it| self.begins(it, rest));
        let number = if is_right { guess } else { self.find_or_add(rest) };
        if let Some(previous) = self.previous.replace(number) {
            self.chunks[previous as usize].follower = number;
        }
        self.chunks[number as usize]
    }

    /// Returns true if cutting `rest` would give `chunk` first.
    fn begins(&self, chunk: &Chunk, rest: &[u8]) -> bool {
        let length = usize::from(chunk.length);
        let fits = if chunk.is_last { length == rest.len() } else { length < rest.len() };
        fits && rest.starts_with(self.bytes_of(chunk))
    }

    /// Returns the position of the chunk with which `rest` begins.
    fn find_or_add(&mut self, rest: &[u8]) -> u32 {
        let inner_key = self.key_of(&rest[..rest.len().min(CHUNK_BYTES_MIN)]);
        let is_start = |chunk: &Chunk| !chunk.is_last && self.begins(chunk, rest);
        if let Some(number) = self.find(inner_key, is_start) {
            return number;
        }
        let last_key = self.key_of((inner_key, rest.len()));
        if let Some(number) = self.find(last_key, |chunk| self.bytes_of(chunk) == rest) {
            return number;
        }
        let bytes = &rest[..first_chunk_bytes(rest)];
        let is_last = bytes.len() == rest.len();
        let short_key = if is_last { last_key } else { inner_key };
        if self.find(short_key, |_| true).is_none() {
            return self.add(short_key, bytes, is_last);
        }
        let whole_key = self.key_of(bytes);
        let known = self.find(whole_key, |chunk| self.bytes_of(chunk) == bytes);
        known.unwrap_or_else(|| self.add(whole_key, bytes, is_last))
    }

    fn key_of(&self, content: impl Hash) -> u32 {
        (self.hasher.hash_one(content) >> u32::BITS) as u32
    }

    fn find(&self, key: u32, is_meant: impl Fn(&Chunk) -> bool) -> Option<u32> {
        let is_found = |&number: &u32| {
            let chunk = &self.chunks[number as usize];
            chunk.key == key && is_meant(chunk)
        };
        self.chunks_by_key.find(table_hash(key), is_found).copied()
    }

    fn add(&mut self, key: u32, bytes: &[u8], is_last: bool) -> u32 {
        if self.open.len() + bytes.len() > PART_BYTES_MAX {
            self.freeze();
            self.open.reserve_exact(PART_BYTES_MAX);
        }
        let chunk = Chunk {
            offset: self.heap_bytes(),
            key,
            follower: NONE,
            length: bytes.len() as u16,
            is_last,
            is_ascii: bytes.is_ascii(),
        };
        let number = self.chunks.len() as u32;
        self.chunks.push(chunk);
        self.open.extend_from_slice(bytes);
        self.replaced_bytes += bytes.len() as u64;
        self.counted_early_bytes += bytes.len() as u64;
        let chunks = &self.chunks;
        let hash_of = |&number: &u32| table_hash(chunks[number as usize].key);
        self.chunks_by_key.insert_unique(table_hash(key), number, hash_of);
        number
    }

    fn bytes_of(&self, chunk: &Chunk) -> &[u8] {
        &self.bytes_from(chunk.offset)[..usize::from(chunk.length)]
    }

    fn bytes_from(&self, offset: u64) -> &[u8] {
        match offset.checked_sub(self.open_offset) {
            Some(within) => &self.open[within as usize..],
            None => self.frozen.bytes_from(offset),
        }
    }

    fn freeze(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let mut part = std::mem::take(&mut self.open);
        part.shrink_to_fit();
        let offset = self.open_offset;
        self.open_offset += part.len() as u64;
        Arc::make_mut(&mut self.frozen).push(offset, Buffer::from_vec(part));
    }

    /// Returns the heap so far. Cost: copies none of its bytes.
    pub(crate) fn snapshot(&mut self) -> Arc<Heap> {
        self.freeze();
        self.frozen.clone()
    }

    /// Returns the size of the heap.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> u64 {
        self.open_offset + self.open.len() as u64
    }

    /// Returns the total size of all values that references stand for, and of the
    /// [repeated keys and small strings](Self::count_repeated) among them.
    #[inline]
    pub(crate) fn replaced_bytes(&self) -> u64 {
        self.replaced_bytes
    }

    /// Estimates the memory that these values take instead. It never shrinks.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let tables = self.chunks.len() * (size_of::<Chunk>() + 2 * size_of::<u32>());
        self.heap_bytes() + self.returned_bytes + tables as u64
    }
}

/// Returns the length of the chunk with which `rest` begins.
fn first_chunk_bytes(rest: &[u8]) -> usize {
    let chunker = FastCDC::new(rest, CHUNK_BYTES_MIN, CHUNK_BYTES_USUAL, CHUNK_BYTES_MAX);
    let (_, end) = chunker.cut(0, rest.len());
    // The byte after the cut has decided on it. With that byte, the chunk is the same whatever follows it.
    rest.len().min(end + 1)
}

/// A table uses both the lowest and the highest bits of a hash.
fn table_hash(key: u32) -> u64 {
    u64::from(key) << u32::BITS | u64::from(key)
}

/// Returns true if spans with a heap have a reference in place of `value`.
#[inline]
pub fn belongs_in_heap(value: &[u8]) -> bool {
    value.len() >= LARGE_VALUE_BYTES || Reference::of(value).is_some()
}
