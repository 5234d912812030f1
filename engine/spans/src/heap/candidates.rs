//! [`Candidates`]: the places in the pages of a heap where a substring may be.
//!
//! A row group refers to a few bytes in many pages of other row groups. To search these bytes, it would have to
//! decompress all those pages again. So a page is searched once, as a whole, and row groups share the result.
//!
//! That result must also rule out matches across a seam, although the page does not know its seams. Such a
//! match has a whole half of the substring on one side. So the result lists the halves too, and a seam is read
//! only if one of them is next to it.

use std::ops::Range;

use arrow::record_batch::RecordBatch;
use skein_base::substring::Substring;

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
    /// Each half that lies within a page begins in one of these.
    halves: Vec<Range<u64>>,
}

impl Candidates {
    /// Searches the page at `offset`. Each page but the last must be longer than
    /// [`HALVED_MATCH_BYTES_MAX`](skein_base::substring::HALVED_MATCH_BYTES_MAX).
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
        Self { matches: bounded(matches), halves: bounded(halves) }
    }

    /// Combines the results of several pages.
    pub fn union(pages: &[impl AsRef<Self>]) -> Self {
        let mut matches = Vec::new();
        let mut halves = Vec::new();
        for page in pages {
            matches.extend_from_slice(&page.as_ref().matches);
            halves.extend_from_slice(&page.as_ref().halves);
        }
        Self { matches: merged(matches), halves: merged(halves) }
    }

    /// Returns the parts of `ranges`, the [ranges of `batch`](super::ranges_in), that may have bytes of a match.
    /// `self` must cover each page that they touch. The pages have `page_bytes`.
    pub fn ranges_to_search(
        &self,
        substring: &Substring,
        batch: &RecordBatch,
        ranges: &[Range<u64>],
        page_bytes: u64,
    ) -> Vec<Range<u64>> {
        let mut left = Vec::new();
        for range in ranges {
            let later = ending_after(&self.matches, range.start).iter();
            for found in later.take_while(|found| found.start < range.end) {
                left.push(found.start.max(range.start)..found.end.min(range.end));
            }
        }
        let reach = substring.match_bytes_max() as u64;
        // The seam may cut one half, and the end of a page the other.
        let may_have_half = |side: &Range<u64>| {
            overlaps(&self.halves, side)
                || side.start % page_bytes + (side.end - side.start) > page_bytes
        };
        visit_entries(batch, |form, entry| {
            for reference in form.references(entry) {
                let mut ranges = reference.ranges().peekable();
                while let Some(range) = ranges.next()
                    && let Some(next) = ranges.peek()
                {
                    let seam = seam_between(&range, next, reach);
                    if seam.iter().any(may_have_half) {
                        left.extend(seam);
                    }
                }
            }
        });
        merged(left)
    }

    /// Returns the memory that the lists take.
    pub fn memory_bytes(&self) -> usize {
        (self.matches.capacity() + self.halves.capacity()) * size_of::<Range<u64>>()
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
