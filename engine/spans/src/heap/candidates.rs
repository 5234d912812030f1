//! [`Candidates`]: the places in the pages of a heap where a substring may be.
//!
//! A row group refers to a few bytes in many pages of other row groups. To search these bytes, it would have to
//! decompress all those pages again. So a page is searched once, as a whole, and row groups share the result.
//!
//! That result must also rule out matches across a seam, although the page does not know its seams. Such a
//! match has a whole half of the substring on one side. So the result lists the halves too, and a seam is read
//! only if one of them is next to it. The end of a page may cut that half. So the result has the first and last
//! bytes of the page, in which such halves are found once the neighbouring pages are known.

use std::ops::Range;

use arrow::record_batch::RecordBatch;
use skein_base::substring::{HALVED_MATCH_BYTES_MAX, Substring};

use super::{
    arrays::visit_entries,
    reference::merged,
    search::{ending_after, overlaps, seam_between},
};

/// This many bytes from the start of a half count as starts of halves too. It bounds the work for a frequent one.
const SKIPPED_BYTES: usize = 32;

/// A longer list of one page becomes a single range, so that the results of many pages fit into a cache.
const PAGE_RANGES_MAX: usize = 128;

/// The result of searching some pages for a substring. Both lists ascend, and their ranges do not touch.
#[derive(Debug, Default)]
pub struct Candidates {
    /// Each match in consecutive bytes of the heap lies within one of these.
    matches: Vec<Range<u64>>,
    /// Each half that lies within the pages begins in one of these.
    halves: Vec<Range<u64>>,
    /// Empty in the result of several pages.
    edges: Edges,
}

/// The first and the last bytes of a page: as many as a half can have.
#[derive(Debug, Default)]
struct Edges {
    /// The place of the page in the heap.
    page: Range<u64>,
    first: Box<[u8]>,
    last: Box<[u8]>,
}

impl Edges {
    fn of(substring: &Substring, offset: u64, page: &[u8]) -> Self {
        let length = substring.match_bytes_max().min(HALVED_MATCH_BYTES_MAX).min(page.len());
        Self {
            page: offset..offset + page.len() as u64,
            first: page[..length].into(),
            last: page[page.len() - length..].into(),
        }
    }

    /// Returns the range in which a half begins, if one may continue in `next`.
    fn cut_half(&self, next: &Self, substring: &Substring) -> Option<Range<u64>> {
        let is_cut = self.page.end == next.page.start
            && substring.find_half(&[&*self.last, &*next.first].concat()).is_some();
        is_cut.then_some(self.page.end - self.last.len() as u64..self.page.end)
    }
}

impl Candidates {
    /// Searches the page at `offset`. Each page but the last must be longer than
    /// [`HALVED_MATCH_BYTES_MAX`].
    pub fn in_page(substring: &Substring, offset: u64, page: &[u8]) -> Self {
        let mut halves = Vec::new();
        let mut at = 0;
        while at < page.len()
            && let Some(distance) = substring.find_half(&page[at..])
        {
            let start = at + distance;
            at = start + SKIPPED_BYTES;
            halves.push(offset + start as u64..offset + at as u64);
        }
        let halves = merged(halves);
        let reach = substring.match_bytes_max() as u64;
        let around = |half: &Range<u64>| half.start.saturating_sub(reach)..half.end + reach;
        let mut matches = merged(halves.iter().map(around).collect());
        matches.retain(|range| {
            let start = range.start.checked_sub(offset);
            let bytes =
                start.and_then(|start| page.get(start as usize..(range.end - offset) as usize));
            // A range that leaves the page cannot be ruled out here.
            bytes.is_none_or(|bytes| substring.is_in(bytes))
        });
        let edges = Edges::of(substring, offset, page);
        Self { matches: bounded(matches), halves: bounded(halves), edges }
    }

    /// Combines the results of searching single pages for `substring`.
    pub fn union(substring: &Substring, pages: &[impl AsRef<Self>]) -> Self {
        let mut matches = Vec::new();
        let mut halves = Vec::new();
        for page in pages {
            matches.extend_from_slice(&page.as_ref().matches);
            halves.extend_from_slice(&page.as_ref().halves);
        }
        let mut edges: Vec<&Edges> = pages.iter().map(|page| &page.as_ref().edges).collect();
        edges.sort_unstable_by_key(|edges| edges.page.start);
        halves.extend(edges.windows(2).filter_map(|pair| pair[0].cut_half(pair[1], substring)));
        Self { matches: merged(matches), halves: merged(halves), edges: Edges::default() }
    }

    /// Returns the parts of `ranges`, the [ranges of `batch`](super::ranges_in), that may have bytes of a match.
    /// `self` must cover each page that they touch.
    pub fn ranges_to_search(
        &self,
        substring: &Substring,
        batch: &RecordBatch,
        ranges: &[Range<u64>],
    ) -> Vec<Range<u64>> {
        let mut left = Vec::new();
        if !self.has_halves() {
            return left;
        }
        for range in ranges {
            let later = ending_after(&self.matches, range.start).iter();
            for found in later.take_while(|found| found.start < range.end) {
                left.push(found.start.max(range.start)..found.end.min(range.end));
            }
        }
        let reach = substring.match_bytes_max() as u64;
        visit_entries(batch, |form, entry| {
            for reference in form.references(entry) {
                let mut ranges = reference.ranges().peekable();
                while let Some(range) = ranges.next()
                    && let Some(next) = ranges.peek()
                {
                    let seam = seam_between(&range, next, reach);
                    if seam.iter().any(|side| overlaps(&self.halves, side)) {
                        left.extend(seam);
                    }
                }
            }
        });
        merged(left)
    }

    /// Returns false if the pages have no half of the substring. Then no range and no seam needs a search.
    pub fn has_halves(&self) -> bool {
        !self.halves.is_empty()
    }

    /// Returns the memory that the lists and the edges take.
    pub fn memory_bytes(&self) -> usize {
        (self.matches.capacity() + self.halves.capacity()) * size_of::<Range<u64>>()
            + self.edges.first.len()
            + self.edges.last.len()
    }
}

/// Returns at most [`PAGE_RANGES_MAX`] ranges that cover the ascending `ranges`.
fn bounded(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    if ranges.len() > PAGE_RANGES_MAX {
        ranges[0].end = ranges[ranges.len() - 1].end;
        ranges.truncate(1);
    }
    ranges.shrink_to_fit();
    ranges
}
