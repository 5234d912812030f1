//! [`Deduplicator`]: fills the heap of a builder, and turns its large values into references.
//!
//! Finding the end of a chunk costs several times as much as comparing it. So two shortcuts come first: a
//! value is looked up whole, and after a known chunk, the one that followed it last time is tried.

use std::{hash::BuildHasher, ops::Range, sync::Arc};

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

/// Distinct bytes in the heap.
#[derive(Debug, Clone, Copy)]
struct Chunk {
    offset: u64,
    hash: u64,
    length: u32,
    /// The number of the chunk that followed it last time, unless that one ended a value.
    follower: Option<u32>,
}

/// A distinct value.
#[derive(Debug, Clone)]
struct Known {
    hash: u64,
    /// Its place in [`Deduplicator::references`].
    reference: Range<usize>,
}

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
    chunks_by_hash: HashTable<u32>,
    values: HashTable<Known>,
    references: Vec<u8>,
    hasher: FixedState,
    replaced_bytes: u64,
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
        let hash = self.hasher.hash_one(value);
        let is_same = |known: &Known| known.hash == hash && self.is_value_of(known, value);
        let place = match self.values.find(hash, is_same) {
            Some(known) => known.reference.clone(),
            None => self.add_value(value, hash),
        };
        self.replaced_bytes += value.len() as u64;
        self.returned_bytes += place.len() as u64;
        &self.references[place]
    }

    fn is_value_of(&self, known: &Known, mut value: &[u8]) -> bool {
        let reference = Reference::of(&self.references[known.reference.clone()]);
        for mut range in reference.into_iter().flat_map(Reference::ranges) {
            while !range.is_empty() {
                let bytes = self.bytes_from(range.start);
                debug_assert!(!bytes.is_empty(), "a known value lies within the heap");
                let length = bytes.len().min((range.end - range.start) as usize);
                let Some(rest) = value.strip_prefix(&bytes[..length]) else { return false };
                value = rest;
                range.start += length as u64;
            }
        }
        value.is_empty()
    }

    /// Returns the place of the new reference.
    fn add_value(&mut self, value: &[u8], hash: u64) -> Range<usize> {
        let mut references = std::mem::take(&mut self.references);
        let start = references.len();
        let mut writer = ReferenceWriter::new(&mut references);
        let chunker = FastCDC::new(value, CHUNK_BYTES_MIN, CHUNK_BYTES_USUAL, CHUNK_BYTES_MAX);
        let mut done = 0;
        let mut previous: Option<u32> = None;
        while done < value.len() {
            let rest = &value[done..];
            let expected = previous.and_then(|number| self.chunks[number as usize].follower);
            let number = match expected.filter(|&number| rest.starts_with(self.bytes_of(number))) {
                Some(number) => number,
                None => self.intern(&value[done..chunker.cut(done, rest.len()).1]),
            };
            let Chunk { offset, length, .. } = self.chunks[number as usize];
            writer.push(offset..offset + u64::from(length));
            done += length as usize;
            // The last chunk ends with its value, and not where the content of a longer one would end it.
            if let Some(previous) = previous.filter(|_| done < value.len()) {
                self.chunks[previous as usize].follower = Some(number);
            }
            previous = Some(number);
        }
        writer.finish();
        let reference = start..references.len();
        self.references = references;
        self.values.insert_unique(hash, Known { hash, reference: reference.clone() }, |it| it.hash);
        reference
    }

    /// Returns the number of the chunk with these bytes, and adds it if it is new.
    fn intern(&mut self, bytes: &[u8]) -> u32 {
        let hash = self.hasher.hash_one(bytes);
        let is_same = |&number: &u32| {
            self.chunks[number as usize].hash == hash && self.bytes_of(number) == bytes
        };
        if let Some(&number) = self.chunks_by_hash.find(hash, is_same) {
            return number;
        }
        if self.open.len() + bytes.len() > PART_BYTES_MAX {
            self.freeze();
            self.open.reserve_exact(PART_BYTES_MAX);
        }
        let number = self.chunks.len() as u32;
        let offset = self.heap_bytes();
        self.chunks.push(Chunk { offset, hash, length: bytes.len() as u32, follower: None });
        self.open.extend_from_slice(bytes);
        let chunks = &self.chunks;
        self.chunks_by_hash.insert_unique(hash, number, |&number| chunks[number as usize].hash);
        number
    }

    /// A chunk lies within one part.
    fn bytes_of(&self, number: u32) -> &[u8] {
        let chunk = &self.chunks[number as usize];
        &self.bytes_from(chunk.offset)[..chunk.length as usize]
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

    /// Returns the total size of all values that references stand for.
    #[inline]
    pub(crate) fn replaced_bytes(&self) -> u64 {
        self.replaced_bytes
    }

    /// Estimates the memory that these values take instead. It never shrinks.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let tables = self.chunks.len() * (size_of::<Chunk>() + 2 * size_of::<u32>())
            + self.values.len() * 2 * size_of::<Known>()
            + self.references.len();
        self.heap_bytes() + self.returned_bytes + tables as u64
    }
}

/// Returns true if spans with a heap have a reference in place of `value`.
#[inline]
pub fn belongs_in_heap(value: &[u8]) -> bool {
    value.len() >= LARGE_VALUE_BYTES || Reference::of(value).is_some()
}
