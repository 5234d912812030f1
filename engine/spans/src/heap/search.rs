//! Finds the rows that may have a substring, without expanding their references.
//!
//! A match lies within one range of a reference, or across the *seam* between two. So each byte of the heap
//! that the rows refer to is searched once, and so is the text around each distinct seam.

use std::ops::Range;

use arrow::{
    array::{Array, ArrayRef},
    buffer::BooleanBuffer,
    record_batch::RecordBatch,
};
use hashbrown::HashMap;
use skein_base::{error::Result, substring::Substring};

use super::{
    Heap,
    arrays::{Entries, Form, items_of},
    reference::Reference,
};

/// The heap is searched in windows of this size. Every value that touches a window with a match may match.
const WINDOW_BYTES: u64 = 16 << 10;

impl Heap {
    /// Returns at least the rows of `batch` in which an attribute or the status message has `substring`.
    /// `batch` has references, and `ranges` are [its ranges](super::ranges_in), or
    /// [those that are left to search](super::Candidates::ranges_to_search). Errors: `Data`.
    pub fn rows_with(
        &self,
        substring: &Substring,
        batch: &RecordBatch,
        ranges: &[Range<u64>],
    ) -> Result<BooleanBuffer> {
        let mut search = Search::new(self, substring, ranges)?;
        let mut rows = vec![false; batch.num_rows()];
        for (field, array) in batch.schema_ref().fields().iter().zip(batch.columns()) {
            let Some((list, items)) = items_of(array) else {
                search.mark(Form::of(field, false), array, &mut rows)?;
                continue;
            };
            let mut entries = vec![false; items.len()];
            for (field, array) in items.fields().iter().zip(items.columns()) {
                search.mark(Form::of(field, true), array, &mut entries)?;
            }
            for (row, ends) in rows.iter_mut().zip(list.value_offsets().windows(2)) {
                *row |= entries[ends[0] as usize..ends[1] as usize].contains(&true);
            }
        }
        Ok(rows.into())
    }
}

struct Search<'a> {
    heap: &'a Heap,
    substring: &'a Substring,
    /// The bytes that are searched. No match has a byte outside them.
    ranges: &'a [Range<u64>],
    /// The length of the longest match.
    reach: u64,
    /// The windows in which a match may begin, ascending.
    hits: Vec<Range<u64>>,
    /// For the bytes before and after each seam so far, whether they have a match.
    seams: HashMap<[Range<u64>; 2], bool>,
    scratch: Vec<u8>,
}

impl<'a> Search<'a> {
    /// Searches `ranges` of the heap.
    fn new(heap: &'a Heap, substring: &'a Substring, ranges: &'a [Range<u64>]) -> Result<Self> {
        let reach = substring.match_bytes_max() as u64;
        let mut search = Self {
            heap,
            substring,
            ranges,
            reach,
            hits: Vec::new(),
            seams: HashMap::new(),
            scratch: Vec::new(),
        };
        for range in ranges {
            for start in range.clone().step_by(WINDOW_BYTES as usize) {
                let end = range.end.min(start.saturating_add(WINDOW_BYTES));
                if search.is_in_range(start..range.end.min(end.saturating_add(reach)))? {
                    search.hits.push(start..end);
                }
            }
        }
        Ok(search)
    }

    fn is_in_range(&mut self, range: Range<u64>) -> Result<bool> {
        match self.heap.bytes_from(range.start).get(..(range.end - range.start) as usize) {
            Some(bytes) => Ok(self.substring.is_in(bytes)),
            None => self.is_in_concatenation(&[range]),
        }
    }

    fn is_in_concatenation(&mut self, ranges: &[Range<u64>]) -> Result<bool> {
        self.scratch.clear();
        for range in ranges {
            self.heap.copy(range.clone(), &mut self.scratch)?;
        }
        Ok(self.substring.is_in(&self.scratch))
    }

    /// Sets the flags of the entries of `array` that may have the substring.
    fn mark(&mut self, form: Option<Form>, array: &ArrayRef, flags: &mut [bool]) -> Result<()> {
        let Some((form, entries)) = form.zip(Entries::of(array)) else { return Ok(()) };
        let mut by_key = match entries {
            Entries::Dictionary(keys, values) => Some((keys, vec![None::<bool>; values.len()])),
            _ => None,
        };
        let mark_row = |row: usize| -> Result<()> {
            let Some(entry) = entries.get(row).filter(|_| !flags[row]) else { return Ok(()) };
            let known = by_key.as_mut().map(|(keys, known)| &mut known[keys.value(row) as usize]);
            flags[row] = match known {
                Some(Some(known)) => *known,
                Some(unknown) => *unknown.insert(self.may_be_in_entry(form, entry)?),
                None => self.may_be_in_entry(form, entry)?,
            };
            Ok(())
        };
        match array.nulls() {
            Some(nulls) => nulls.valid_indices().try_for_each(mark_row),
            None => (0..array.len()).try_for_each(mark_row),
        }
    }

    fn may_be_in_entry(&mut self, form: Form, entry: &[u8]) -> Result<bool> {
        if let (Form::Text, Some(reference)) = (form, Reference::of(entry)) {
            return self.may_be_in_value(reference);
        }
        for reference in form.references(entry) {
            if self.may_be_in_value(reference)? {
                return Ok(true);
            }
        }
        Ok(self.substring.is_in(entry))
    }

    fn may_be_in_value(&mut self, reference: Reference<'_>) -> Result<bool> {
        let mut ranges = reference.ranges().peekable();
        let mut is_first = true;
        while let Some(range) = ranges.next() {
            if overlaps(&self.hits, &range) {
                return Ok(true);
            }
            let Some(next) = ranges.peek() else { break };
            // A match could cross both seams of such a range.
            if !is_first && range.end - range.start < self.reach {
                return Ok(true);
            }
            is_first = false;
            if self.is_in_seam(seam_between(&range, next, self.reach))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn is_in_seam(&mut self, seam: [Range<u64>; 2]) -> Result<bool> {
        if !seam.iter().all(|side| contains(self.ranges, side)) {
            return Ok(false);
        }
        if let Some(&known) = self.seams.get(&seam) {
            return Ok(known);
        }
        let has_match = self.is_in_concatenation(&seam)?;
        self.seams.insert(seam, has_match);
        Ok(has_match)
    }
}

/// Returns the last bytes of `range` and the first bytes of `next`, at most `reach` of each.
pub(super) fn seam_between(range: &Range<u64>, next: &Range<u64>, reach: u64) -> [Range<u64>; 2] {
    let before = range.end.saturating_sub(reach).max(range.start)..range.end;
    let after = next.start..next.end.min(next.start.saturating_add(reach));
    [before, after]
}

/// Returns the ranges of `sorted` that end after `position`. They must ascend and not overlap.
pub(super) fn ending_after(sorted: &[Range<u64>], position: u64) -> &[Range<u64>] {
    &sorted[sorted.partition_point(|range| range.end <= position)..]
}

/// Returns true if one of the `sorted` ranges has a byte of `range`.
pub(super) fn overlaps(sorted: &[Range<u64>], range: &Range<u64>) -> bool {
    ending_after(sorted, range.start).first().is_some_and(|found| found.start < range.end)
}

/// Returns true if one of the `sorted` ranges has all bytes of `range`.
fn contains(sorted: &[Range<u64>], range: &Range<u64>) -> bool {
    let first = ending_after(sorted, range.start).first();
    first.is_some_and(|found| found.start <= range.start && range.end <= found.end)
}
