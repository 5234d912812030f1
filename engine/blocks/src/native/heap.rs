//! [`HeapIndex`]: the pages of a block's [heap](skein_spans::heap), and the chunks that refer to it.
//!
//! The heap lies in the data file, between the last row group and the footer. Each page is a zstd frame.

use std::ops::Range;

use skein_base::error::{Error, Result};
use skein_spans::otlp::wire::{read_varint, write_varint};

/// The size of each page but the last, before compression. It is a part of the block format.
pub(super) const PAGE_BYTES: u64 = 256 << 10;

/// How a chunk, or several, use the heap. All sizes are before compression.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct HeapUse {
    /// The size of the values that its references stand for. Those that share their bytes count once.
    pub(super) value_bytes: u64,
    /// The bytes of the heap that they refer to.
    pub(super) used_bytes: u64,
    /// The part of `used_bytes` that no earlier column chunk refers to.
    pub(super) added_bytes: u64,
}

impl std::iter::Sum for HeapUse {
    fn sum<I: Iterator<Item = Self>>(uses: I) -> Self {
        uses.fold(Self::default(), |sum, next| Self {
            value_bytes: sum.value_bytes.saturating_add(next.value_bytes),
            used_bytes: sum.used_bytes.saturating_add(next.used_bytes),
            added_bytes: sum.added_bytes.saturating_add(next.added_bytes),
        })
    }
}

/// Describes the heap of a block. Empty if the block has whole values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeapIndex {
    /// The size of the heap before compression.
    pub(super) bytes: u64,
    /// The position in the file of each page, and of the end of the last.
    pub(super) bounds: Vec<u64>,
    /// The row group and the leaf column of each chunk with references, ascending.
    pub(super) chunks: Vec<((usize, usize), HeapUse)>,
}

impl HeapIndex {
    /// Returns true if no value of the block is a reference.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Returns the memory that the index takes.
    pub fn memory_bytes(&self) -> usize {
        size_of_val(&*self.bounds) + size_of_val(&*self.chunks)
    }

    /// Returns how a chunk uses the heap.
    pub(super) fn use_of(&self, group: usize, leaf: usize) -> HeapUse {
        let found = self.chunks.binary_search_by_key(&(group, leaf), |chunk| chunk.0);
        found.map_or_else(|_| HeapUse::default(), |at| self.chunks[at].1)
    }

    /// Estimates how many bytes of the file have `bytes` of the heap.
    pub(super) fn compressed(&self, bytes: u64) -> u64 {
        let all = self.bounds.last().zip(self.bounds.first()).map_or(0, |(end, start)| end - start);
        (u128::from(bytes) * u128::from(all) / u128::from(self.bytes.max(1))) as u64
    }

    /// Returns the bytes of the heap that page `number` has.
    pub(super) fn content_of(&self, number: usize) -> Range<u64> {
        let start = number as u64 * PAGE_BYTES;
        start..self.bytes.min(start + PAGE_BYTES)
    }

    /// Returns the place of page `number` in the file.
    pub(super) fn place_of(&self, number: usize) -> Range<u64> {
        self.bounds[number]..self.bounds[number + 1]
    }

    /// Returns the index as a section of the block's index.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        write_varint(&mut out, self.bytes);
        let mut previous = 0;
        for &bound in &self.bounds {
            write_varint(&mut out, bound - std::mem::replace(&mut previous, bound));
        }
        for &((group, leaf), HeapUse { value_bytes, used_bytes, added_bytes }) in &self.chunks {
            for number in [group as u64, leaf as u64, value_bytes, used_bytes, added_bytes] {
                write_varint(&mut out, number);
            }
        }
        out
    }

    /// Reads the result of [`to_bytes`](Self::to_bytes). Errors: `Data`.
    pub(super) fn parse(mut left: &[u8]) -> Result<Self> {
        let mut heap = Self { bytes: take_number(&mut left)?, ..Self::default() };
        let mut bound = 0_u64;
        for _ in 0..=heap.bytes.div_ceil(PAGE_BYTES) {
            bound = bound.saturating_add(take_number(&mut left)?);
            heap.bounds.push(bound);
        }
        while !left.is_empty() {
            let mut next = || take_number(&mut left);
            let chunk = (next()? as usize, next()? as usize);
            let used = HeapUse { value_bytes: next()?, used_bytes: next()?, added_bytes: next()? };
            heap.chunks.push((chunk, used));
        }
        Ok(heap)
    }
}

fn take_number(bytes: &mut &[u8]) -> Result<u64> {
    let truncated =
        |e| Error::data("index: the description of the heap is truncated").with_source(e);
    let (number, length) = read_varint(bytes).map_err(truncated)?;
    *bytes = &bytes[length..];
    Ok(number)
}
