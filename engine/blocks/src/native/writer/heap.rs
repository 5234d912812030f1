//! [`HeapWriter`]: copies the bytes that a block refers to from the heap of its spans to a heap of its own.
//!
//! The new heap has them in the order of their first use. So the values of a column and a trace lie together,
//! and nothing is left of spans that the block does not have.
//!
//! An agent's short messages repeat like its long ones: an answer of one call is a prompt of the next, under
//! another key. So if the large values repeat often, the small strings among them move to the heap too.

use std::{collections::BTreeMap, io::Write, ops::Range};

use arrow::{array::ArrayRef, datatypes::Field};
use parquet::file::writer::SerializedFileWriter;
use skein_base::error::{Error, Result};
use skein_spans::{
    heap::{Heap, Reference, ReferenceWriter, Replacer, merged, replace_references},
    pool::Pool,
};
use zstd::{bulk::Compressor, zstd_safe::CParameter};

use crate::native::heap::{HeapIndex, HeapUse, PAGE_BYTES};

const ZSTD_LEVEL: i32 = 3;

/// A search decompresses all pages, and that time grows with the number of matches. Shorter ones save few bytes.
const ZSTD_MATCH_BYTES_MIN: u32 = 6;

/// A heap is *dense* if its values are this many times as large.
const DENSE_FROM_REPEATS: u64 = 8;

/// A range of the old heap that was copied.
#[derive(Debug, Clone, Copy)]
struct Copied {
    old_end: u64,
    new_start: u64,
}

/// The references of a leaf column so far.
#[derive(Debug, Default)]
struct OpenChunk {
    value_bytes: u64,
    added_bytes: u64,
    /// In the new heap.
    ranges: Vec<Range<u64>>,
}

/// Writes the heap of a block.
pub(super) struct HeapWriter<'a> {
    old: &'a Heap,
    /// By their start in the old heap.
    copied: BTreeMap<u64, Copied>,
    /// True if the values are many times as large as the heap.
    is_dense: bool,
    /// The small strings that were moved to the heap.
    small: Pool,
    /// The start of each of them in the new heap.
    small_starts: Vec<u64>,
    compressor: Compressor<'static>,
    /// The compressed pages.
    pages: Vec<Vec<u8>>,
    open_page: Vec<u8>,
    /// The leaf columns of the column that is being moved.
    open_chunks: BTreeMap<usize, OpenChunk>,
    index: HeapIndex,
}

impl<'a> HeapWriter<'a> {
    /// `value_bytes` is the total size of the values that refer to `old`. Errors: `Internal`.
    pub(super) fn new(old: &'a Heap, value_bytes: u64) -> Result<Self> {
        let is_dense = value_bytes / DENSE_FROM_REPEATS >= old.bytes();
        let mut compressor = Compressor::new(ZSTD_LEVEL).map_err(failed)?;
        compressor.set_parameter(CParameter::MinMatch(ZSTD_MATCH_BYTES_MIN)).map_err(failed)?;
        Ok(Self {
            old,
            copied: BTreeMap::new(),
            is_dense,
            small: Pool::default(),
            small_starts: Vec::new(),
            compressor,
            pages: Vec::new(),
            open_page: Vec::new(),
            open_chunks: BTreeMap::new(),
            index: HeapIndex::default(),
        })
    }

    /// Returns `array` with references to the new heap. It is a column of row group `group`, whose leaf
    /// columns begin at `first_leaf`. Columns must come in file order. Errors: `Internal`, `Data`.
    pub(super) fn move_values(
        &mut self,
        (group, first_leaf): (usize, usize),
        field: &Field,
        array: &ArrayRef,
    ) -> Result<ArrayRef> {
        let moved = replace_references(field, array, &mut *self)?;
        for (leaf, chunk) in std::mem::take(&mut self.open_chunks) {
            let OpenChunk { value_bytes, added_bytes, ranges } = chunk;
            let used_bytes = merged(ranges).iter().map(|range| range.end - range.start).sum();
            let used = HeapUse { value_bytes, used_bytes, added_bytes };
            self.index.chunks.push(((group, first_leaf + leaf), used));
        }
        Ok(moved)
    }

    /// Returns the new place of the first bytes of `range`, and copies them if they have none.
    fn place_of(&mut self, range: Range<u64>) -> Result<Range<u64>> {
        if let Some((&old_start, copied)) = self.copied.range(..=range.start).next_back()
            && copied.old_end > range.start
        {
            let start = copied.new_start + (range.start - old_start);
            return Ok(start..start + (copied.old_end.min(range.end) - range.start));
        }
        let next = self.copied.range(range.clone()).next();
        let old_end = next.map_or(range.end, |(&old_start, _)| old_start);
        let new_start = self.index.bytes;
        let old = self.old;
        old.visit(range.start..old_end, |bytes| self.append(bytes))?;
        self.copied.insert(range.start, Copied { old_end, new_start });
        Ok(new_start..self.index.bytes)
    }

    /// Returns the place of a small string, and copies it if it has none.
    fn place_of_small(&mut self, text: &[u8]) -> Result<Range<u64>> {
        let number = self.small.intern(text) as usize;
        if number == self.small_starts.len() {
            self.small_starts.push(self.index.bytes);
            self.append(text)?;
        }
        let start = self.small_starts[number];
        Ok(start..start + text.len() as u64)
    }

    /// Appends a reference of `leaf` to `out`. `places` are its ranges in the new heap, which had `heap_bytes`
    /// before they were placed.
    fn write_reference(
        &mut self,
        leaf: usize,
        places: &[Range<u64>],
        heap_bytes: u64,
        out: &mut Vec<u8>,
    ) {
        let chunk = self.open_chunks.entry(leaf).or_default();
        let mut writer = ReferenceWriter::new(out);
        for place in places {
            chunk.value_bytes += place.end - place.start;
            writer.push(place.clone());
        }
        writer.finish();
        chunk.ranges.extend_from_slice(places);
        chunk.added_bytes += self.index.bytes - heap_bytes;
    }

    fn append(&mut self, mut bytes: &[u8]) -> Result<()> {
        self.index.bytes += bytes.len() as u64;
        while !bytes.is_empty() {
            let room = PAGE_BYTES as usize - self.open_page.len();
            let (fitting, rest) = bytes.split_at(room.min(bytes.len()));
            self.open_page.extend_from_slice(fitting);
            bytes = rest;
            if self.open_page.len() as u64 == PAGE_BYTES {
                self.end_page()?;
            }
        }
        Ok(())
    }

    fn end_page(&mut self) -> Result<()> {
        let mut page = self.compressor.compress(&self.open_page).map_err(failed)?;
        page.shrink_to_fit();
        self.pages.push(page);
        self.open_page.clear();
        Ok(())
    }

    /// Appends the pages to `file`, whose row groups must be complete. Errors: `Internal`.
    pub(super) fn finish<W: Write + Send>(
        mut self,
        file: &mut SerializedFileWriter<W>,
    ) -> Result<HeapIndex> {
        if !self.open_page.is_empty() {
            self.end_page()?;
        }
        self.index.bounds.push(file.bytes_written() as u64);
        for page in self.pages {
            file.write_all(&page).map_err(failed)?;
            self.index.bounds.push(file.bytes_written() as u64);
        }
        Ok(self.index)
    }
}

impl Replacer for HeapWriter<'_> {
    fn expected_bytes(&self, _reference: Reference<'_>) -> usize {
        0
    }

    fn replace(&mut self, leaf: usize, reference: Reference<'_>, out: &mut Vec<u8>) -> Result<()> {
        let heap_bytes = self.index.bytes;
        let mut places: Vec<Range<u64>> = Vec::new();
        for mut range in reference.ranges() {
            while !range.is_empty() {
                let place = self.place_of(range.clone())?;
                range.start += place.end - place.start;
                places.push(place);
            }
        }
        self.write_reference(leaf, &places, heap_bytes, out);
        Ok(())
    }

    fn replace_small(&mut self, leaf: usize, text: &[u8], out: &mut Vec<u8>) -> Result<()> {
        if !self.is_dense {
            out.extend_from_slice(text);
            return Ok(());
        }
        let heap_bytes = self.index.bytes;
        let place = self.place_of_small(text)?;
        self.write_reference(leaf, &[place], heap_bytes, out);
        Ok(())
    }
}

fn failed(error: std::io::Error) -> Error {
    Error::internal("writing the heap of a block").with_source(error)
}
