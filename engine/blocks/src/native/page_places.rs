//! [`PagePlaces`]: the rows and sizes of data pages, for the chunks that have several. With them, a
//! read of few rows fetches and unpacks only the pages that have these rows.
//!
//! Parquet's own page index would cost a further request. This one is a section of the block's
//! [`index`](super::index), which is in memory anyway.

use std::ops::Range;

use arrow::{array::BooleanBufferBuilder, buffer::BooleanBuffer};
use parquet::file::page_index::offset_index::OffsetIndexMetaData;
use skein_base::error::{Error, Result};

use super::chunk::Chunk;

/// A data page of a leaf column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Place {
    /// The number of its first row in the row group.
    first_row: u32,
    /// Its size in the file, with its header.
    bytes: u32,
}

/// The data pages of a block. Empty for blocks of earlier versions, whose chunks are read whole.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct PagePlaces {
    /// The row group and the leaf column of each chunk, ascending, with its part of `pages`.
    chunks: Vec<((u32, u32), Range<usize>)>,
    pages: Vec<Place>,
}

/// The pages of a chunk that have wanted rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ChosenPages {
    /// Their places in the file, and that of the dictionary. Neighbours are joined.
    pub(super) bytes: Vec<Range<u64>>,
    /// Their rows in the row group.
    rows: Vec<Range<usize>>,
}

impl PagePlaces {
    /// Adds the pages of leaf column `leaf` in row group `group`, which the Parquet library has
    /// listed while writing. Chunks must be added in the order of the file.
    pub(super) fn add(&mut self, group: usize, leaf: usize, written: Option<OffsetIndexMetaData>) {
        let pages = written.as_ref().map_or(&[][..], |written| written.page_locations().as_slice());
        if pages.len() > 1 {
            let places = pages.iter().map(|page| Place {
                first_row: page.first_row_index as u32,
                bytes: page.compressed_page_size as u32,
            });
            self.push((group as u32, leaf as u32), places);
        }
    }

    fn push(&mut self, chunk: (u32, u32), places: impl Iterator<Item = Place>) {
        let start = self.pages.len();
        self.pages.extend(places);
        self.chunks.push((chunk, start..self.pages.len()));
    }

    /// Returns true if no pages are listed.
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Returns the memory that the list takes.
    pub fn memory_bytes(&self) -> usize {
        size_of_val(&*self.chunks) + size_of_val(&*self.pages)
    }

    /// Returns the list as a section of the index. It has numbers of 32 bits: for each chunk its
    /// row group, leaf column and number of pages, and for each page its first row and size.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut numbers = Vec::new();
        for ((group, leaf), pages) in &self.chunks {
            numbers.extend([*group, *leaf, pages.len() as u32]);
            numbers
                .extend(self.pages[pages.clone()].iter().flat_map(|it| [it.first_row, it.bytes]));
        }
        numbers.into_iter().flat_map(u32::to_le_bytes).collect()
    }

    /// Reads the result of [`to_bytes`](Self::to_bytes). Errors: `Data`.
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        let (mut left, []) = bytes.as_chunks::<4>() else { return Err(corrupt()) };
        let mut all = Self::default();
        while !left.is_empty() {
            let (head, rest) = left.split_first_chunk::<3>().ok_or_else(corrupt)?;
            let [group, leaf, count] = head.map(u32::from_le_bytes);
            let (pages, rest) =
                rest.split_at_checked((count as usize).saturating_mul(2)).ok_or_else(corrupt)?;
            if all.chunks.last().is_some_and(|(last, _)| *last >= (group, leaf)) {
                return Err(corrupt());
            }
            let pages = pages.as_chunks::<2>().0.iter().map(|page| page.map(u32::from_le_bytes));
            all.push((group, leaf), pages.map(|[first_row, bytes]| Place { first_row, bytes }));
            left = rest;
        }
        Ok(all)
    }

    fn of(&self, group: usize, leaf: usize) -> &[Place] {
        let wanted = (group as u32, leaf as u32);
        let found = self.chunks.binary_search_by_key(&wanted, |(chunk, _)| *chunk);
        found.map_or(&[], |at| &self.pages[self.chunks[at].1.clone()])
    }

    /// Returns all positions in the file at which a read of `chunk` may begin or end.
    pub(super) fn cuts(&self, (group, leaf): (usize, usize), chunk: &Chunk) -> Vec<u64> {
        let ranges = [Some(chunk.range()), chunk.dictionary_range(), chunk.bloom_range()];
        let mut cuts: Vec<u64> =
            ranges.into_iter().flatten().flat_map(|range| [range.start, range.end]).collect();
        let mut end = chunk.start + chunk.dictionary_bytes;
        for page in self.of(group, leaf) {
            end += u64::from(page.bytes);
            cuts.push(end);
        }
        cuts
    }

    /// Returns the pages of `chunk` that have a row of `wanted`, which has a bit for each row of
    /// the row group. Returns None if the whole chunk must be read. Errors: `Data` if the pages do
    /// not fit the chunk.
    pub(super) fn choose(
        &self,
        (group, leaf): (usize, usize),
        chunk: &Chunk,
        wanted: &BooleanBuffer,
    ) -> Result<Option<ChosenPages>> {
        let pages = self.of(group, leaf);
        let Some(first) = pages.first() else { return Ok(None) };
        let mut chosen =
            ChosenPages { bytes: chunk.dictionary_range().into_iter().collect(), rows: Vec::new() };
        let mut start = chunk.start.saturating_add(chunk.dictionary_bytes);
        let ends = pages[1..].iter().map(|next| next.first_row as usize).chain([wanted.len()]);
        for (page, end_row) in pages.iter().zip(ends) {
            let rows = page.first_row as usize..end_row;
            if rows.start > rows.end || rows.end > wanted.len() {
                return Err(corrupt());
            }
            let end = start.saturating_add(page.bytes.into());
            if wanted.slice(rows.start, rows.len()).set_indices().next().is_some() {
                join(&mut chosen.bytes, start..end);
                join(&mut chosen.rows, rows);
            }
            start = end;
        }
        if first.first_row > 0 || start != chunk.range().end {
            return Err(corrupt());
        }
        Ok((1..wanted.len()).contains(&chosen.row_count()).then_some(chosen))
    }
}

impl ChosenPages {
    /// Returns the number of rows in the pages.
    pub(super) fn row_count(&self) -> usize {
        self.rows.iter().map(Range::len).sum()
    }

    /// Returns the number of rows in the pages that lie before row `end` of the row group.
    pub(super) fn rows_before(&self, end: usize) -> usize {
        self.rows.iter().map(|rows| rows.end.min(end).saturating_sub(rows.start)).sum()
    }

    /// Takes a bit for each row of the row group, and returns those of the rows in the pages.
    pub(super) fn narrow(&self, bits: &BooleanBuffer) -> BooleanBuffer {
        let mut own = BooleanBufferBuilder::new(self.row_count());
        self.rows.iter().for_each(|rows| own.append_buffer(&bits.slice(rows.start, rows.len())));
        own.finish()
    }

    /// Undoes [`narrow`](Self::narrow) for a row group of `row_count` rows. Rows outside of the
    /// pages are not set.
    pub(super) fn widen(&self, own: &BooleanBuffer, row_count: usize) -> BooleanBuffer {
        let (mut all, mut taken) = (BooleanBufferBuilder::new(row_count), 0);
        for rows in &self.rows {
            all.append_n(rows.start - all.len(), false);
            all.append_buffer(&own.slice(taken, rows.len()));
            taken += rows.len();
        }
        all.append_n(row_count - all.len(), false);
        all.finish()
    }
}

/// Appends `next` to `ranges`, or extends the last of them if `next` begins where it ends.
fn join<T: PartialEq>(ranges: &mut Vec<Range<T>>, next: Range<T>) {
    match ranges.last_mut() {
        Some(last) if last.end == next.start => last.end = next.end,
        _ => ranges.push(next),
    }
}

fn corrupt() -> Error {
    Error::data("index: the page list does not match the data file")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Returns the list of one chunk whose pages have these first rows and sizes.
    fn places(pages: &[(u32, u32)]) -> PagePlaces {
        let mut all = PagePlaces::default();
        all.push((1, 2), pages.iter().map(|&(first_row, bytes)| Place { first_row, bytes }));
        all
    }

    /// Chooses pages of a chunk of 40 rows that begins at byte 1000 with a dictionary of 10 bytes.
    fn choose(places: &PagePlaces, rows: &[usize]) -> Result<Option<ChosenPages>> {
        let mut chunk = Chunk::default();
        (chunk.start, chunk.bytes, chunk.dictionary_bytes) = (1000, 410, 10);
        places.choose((1, 2), &chunk, &(0..40).map(|row| rows.contains(&row)).collect())
    }

    const PAGES: [(u32, u32); 4] = [(0, 100), (10, 100), (20, 100), (30, 100)];

    #[test]
    fn only_the_dictionary_and_the_pages_of_wanted_rows_are_chosen() {
        let bytes = |rows| choose(&places(&PAGES), rows).unwrap().map(|chosen| chosen.bytes);
        assert_eq!(bytes(&[19, 20]).unwrap(), [1000..1010, 1110..1310]);
        assert_eq!(bytes(&[9, 39]).unwrap(), [1000..1110, 1310..1410]);
        assert_eq!(bytes(&[0, 10, 20, 30]), None);
        assert_eq!(choose(&PagePlaces::default(), &[5]).unwrap(), None);
    }

    #[test]
    fn pages_that_do_not_fit_their_chunk_are_refused() {
        for pages in
            [&PAGES[1..], &PAGES[..3], &[(0, 200), (41, 200)], &[(0, 0), (9, 0), (8, 400)][..]]
        {
            assert!(choose(&places(pages), &[35]).is_err(), "{pages:?}");
        }
    }

    #[test]
    fn the_section_comes_back_whole_or_not_at_all() {
        let bytes = places(&PAGES).to_bytes();
        assert_eq!(PagePlaces::parse(&bytes).unwrap(), places(&PAGES));
        assert!((1..bytes.len()).all(|length| PagePlaces::parse(&bytes[..length]).is_err()));
        assert!(PagePlaces::parse(&bytes.repeat(2)).is_err(), "a chunk is listed twice");
    }
}
