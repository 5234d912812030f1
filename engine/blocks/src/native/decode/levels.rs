//! Decodes the levels of a page. In Parquet, levels tell which entries have a value and where lists
//! begin. Each kind of level becomes a set of bits, so a run of empty lists costs no more than a run
//! of nulls.

use std::cell::OnceCell;

use parquet::errors::Result;

use super::{
    bits::Bits,
    runs::{Damage, Runs, corrupt},
};

const TOO_HIGH: Damage = Damage("a level that is too high");

/// The kind of entries that a column has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    /// True if an entry may lack a value.
    pub nullable: bool,
    /// True if each row has a list of entries, which may be empty, instead of exactly one.
    pub listed: bool,
}

/// Collects the levels of a column, page after page. A page has levels for each entry and for each
/// empty list. Both are called slots here.
pub(super) struct Levels {
    shape: Shape,
    slots: usize,
    /// The slots that have a value. Empty if the shape allows no missing values.
    present: Bits,
    /// Empty if the shape has no lists.
    lists: Lists,
}

/// The lists of a column.
#[derive(Default)]
pub(super) struct Lists {
    /// The slots with which a row begins.
    starts: Bits,
    /// The slots that are entries.
    entries: Bits,
    rows: OnceCell<Vec<u32>>,
}

/// The decoded levels of a column.
pub(super) struct Entries {
    pub(super) count: usize,
    pub(super) rows: usize,
    /// The entries that have a value. None if all have one.
    pub(super) present: Option<Bits>,
    /// None if each row has exactly one entry.
    pub(super) lists: Option<Lists>,
}

impl Levels {
    pub(super) fn new(shape: Shape) -> Self {
        Self { shape, slots: 0, present: Bits::default(), lists: Lists::default() }
    }

    /// Decodes the levels of `count` slots from the start of `page` and moves `page` to the values.
    /// Returns the number of values that follow. Errors: corrupt levels.
    pub(super) fn take(&mut self, page: &mut &[u8], count: usize) -> Result<usize> {
        // `passes` has an entry for each level that may occur.
        let add = |levels: &[u8], passes: &[bool], out: &mut Bits| -> Result<usize> {
            let before = out.len();
            Runs::new(levels, passes.len() - 1, count).test(passes, TOO_HIGH, out)?;
            Ok(out.count_ones_from(before))
        };
        self.slots += count;
        if self.shape.listed {
            add(part(page)?, &[true, false], &mut self.lists.starts)?;
        }
        match (self.shape.listed, self.shape.nullable) {
            (false, false) => Ok(count),
            (false, true) => add(part(page)?, &[false, true], &mut self.present),
            (true, false) => add(part(page)?, &[false, true], &mut self.lists.entries),
            // The levels stand for an empty list, an entry without a value, and one with a value.
            (true, true) => {
                let levels = part(page)?;
                add(levels, &[false, true, true], &mut self.lists.entries)?;
                add(levels, &[false, false, true], &mut self.present)
            }
        }
    }

    /// Returns the levels of the whole column. As many entries have a value as [`take`](Self::take)
    /// has counted. The functions that unpack values rely on this. Errors: corrupt lists.
    pub(super) fn finish(self) -> Result<Entries> {
        let Self { shape, slots, present, lists } = self;
        let with_gaps = |present: Bits| (present.count_ones() < present.len()).then_some(present);
        if !shape.listed {
            return Ok(Entries {
                count: slots,
                rows: slots,
                present: with_gaps(present),
                lists: None,
            });
        }
        let (starts, entries) = (&lists.starts, &lists.entries);
        if starts.or(entries).count_ones() < slots || (slots > 0 && !starts.get(0)) {
            return Err(corrupt("a list continuation without a list start"));
        }
        Ok(Entries {
            count: entries.count_ones(),
            rows: starts.count_ones(),
            present: with_gaps(present.at(entries)),
            lists: Some(lists),
        })
    }
}

impl Lists {
    /// Returns the row of each entry.
    pub(super) fn rows(&self) -> &[u32] {
        self.rows.get_or_init(|| {
            let (mut rows, mut before) = (Vec::with_capacity(self.entries.count_ones()), 0);
            for (&starts, &entries) in self.starts.words().iter().zip(self.entries.words()) {
                let mut left = entries;
                while left != 0 {
                    let up_to_entry = left ^ (left - 1);
                    rows.push(before + (starts & up_to_entry).count_ones() - 1);
                    left &= left - 1;
                }
                before += starts.count_ones();
            }
            rows
        })
    }
}

/// Appends to `present` which of the `count` rows of `page` have a value, for a nullable column without lists.
/// Unlike [`Levels::take`], it does not count the values. Errors: corrupt levels.
pub(super) fn add_presence(mut page: &[u8], count: usize, present: &mut Bits) -> Result<()> {
    Runs::new(part(&mut page)?, 1, count).test(&[false, true], TOO_HIGH, present)?;
    Ok(())
}

/// Takes a section that begins with its length from the start of `page`.
fn part<'a>(page: &mut &'a [u8]) -> Result<&'a [u8]> {
    let (length, rest) = page.split_first_chunk().ok_or_else(|| corrupt("no levels"))?;
    let (found, rest) = rest
        .split_at_checked(u32::from_le_bytes(*length) as usize)
        .ok_or_else(|| corrupt("truncated levels"))?;
    *page = rest;
    Ok(found)
}
