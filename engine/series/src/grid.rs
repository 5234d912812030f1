//! Counts the chosen spans of a frame by group and interval.

use super::chosen::Chosen;

/// The most cells of a grid, which has one per group and interval. If there would be more, spans
/// are added one by one.
pub const CELLS_MAX: usize = 1 << 18;

/// The number of counters per cell. Neighbouring spans are mostly in the same cell, and an
/// increment must wait for the one before it on the same counter. Several counters avoid this wait.
const LANES: usize = 4;

/// The memory that counting takes per cell.
pub const CELL_BYTES: usize = LANES * size_of::<u32>() + size_of::<u64>() + size_of::<bool>();

/// The cell of each chosen span, and the number of spans per cell. All spans of a group belong to
/// the same series.
#[derive(Debug)]
pub struct Grid {
    cells: Vec<u32>,
    first: u32,
    width: usize,
    counts: Vec<u64>,
}

impl Grid {
    /// Counts the chosen spans by group and interval. `groups_of_spans` has the group of each
    /// chosen span, a number below `groups`. Returns None if the grid would have more than
    /// [`CELLS_MAX`] cells. Cost: one to two nanoseconds per span.
    pub fn of(chosen: &Chosen, groups_of_spans: &[u32], groups: usize) -> Option<Self> {
        // The rows of a frame are close in time, so only the few intervals that have rows need
        // cells.
        let (first, width) = chosen.range();
        let count = groups.checked_mul(width).filter(|&count| count <= CELLS_MAX)?;
        let cell = |(&group, &at): (&u32, &u32)| group * width as u32 + (at - first);
        let cells: Vec<u32> = groups_of_spans.iter().zip(&chosen.intervals).map(cell).collect();
        let counts = counts(&cells, count);
        Some(Self { cells, first, width, counts })
    }

    /// Returns the first interval that has cells. It is the same for all groups.
    pub fn first(&self) -> usize {
        self.first as usize
    }

    /// Returns the number of intervals that have cells. The cells of group 0 come first, then those
    /// of group 1.
    pub fn width(&self) -> usize {
        self.width
    }

    /// Returns the number of spans per cell.
    pub fn counts(&self) -> &[u64] {
        &self.counts
    }

    /// Returns the spans whose cells are `wanted`, ascending, as positions among the chosen spans.
    /// `wanted` has one entry per cell. Cost: one step per cell, and one per span up to the last
    /// wanted one.
    pub fn spans_in(&self, wanted: &[bool]) -> Vec<u32> {
        let count: u64 = self
            .counts
            .iter()
            .zip(wanted)
            .filter(|(_, wanted)| **wanted)
            .map(|(count, _)| count)
            .sum();
        // Make room for one span more, because the loop writes each span before it knows whether
        // the span is wanted.
        let (mut spans, mut found) = (vec![0; count as usize + 1], 0);
        for (chunk, cells) in self.cells.chunks(CHUNK).enumerate() {
            if found == count as usize {
                break;
            }
            // No branch here: the processor could not predict it.
            for (at, &cell) in cells.iter().enumerate() {
                spans[found] = (chunk * CHUNK + at) as u32;
                found += usize::from(wanted[cell as usize]);
            }
        }
        spans.truncate(found);
        spans
    }
}

/// How many spans are looked at before checking whether all wanted ones were found.
const CHUNK: usize = 1024;

/// Counts how often each of the numbers below `count` occurs in `cells`.
fn counts(cells: &[u32], count: usize) -> Vec<u64> {
    let mut counters = vec![[0_u32; LANES]; count];
    let (fours, rest) = cells.as_chunks::<LANES>();
    fours.iter().for_each(|cells| {
        cells.iter().enumerate().for_each(|(lane, &cell)| counters[cell as usize][lane] += 1)
    });
    rest.iter().for_each(|&cell| counters[cell as usize][0] += 1);
    counters.iter().map(|lanes| lanes.iter().copied().map(u64::from).sum()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn spans_are_counted_and_found(spans in proptest::collection::vec((0..5_u32, 7..12_u32), 0..2500), wanted in proptest::collection::vec(any::<bool>(), 25)) {
            let (groups, intervals): (Vec<u32>, Vec<u32>) = spans.iter().copied().unzip();
            let grid = Grid::of(&Chosen::all_in(intervals), &groups, 5).unwrap();
            let cell = |group: u32, at: u32| group as usize * grid.width() + at as usize - grid.first();
            let counts = grid.counts();
            prop_assert_eq!(counts.len(), 5 * grid.width());
            for (group, at) in (0..5).flat_map(|group| (grid.first()..grid.first() + grid.width()).map(move |at| (group, at as u32))) {
                let expected = spans.iter().filter(|span| **span == (group, at)).count();
                prop_assert_eq!(counts[cell(group, at)], expected as u64);
            }
            let expected: Vec<u32> = (0..spans.len() as u32).filter(|&at| wanted[cell(groups[at as usize], spans[at as usize].1)]).collect();
            prop_assert_eq!(grid.spans_in(&wanted), expected);
        }
    }

    #[test]
    fn too_many_cells_are_none() {
        let chosen = Chosen::all_in(vec![0, 9]);
        assert!(
            Grid::of(&chosen, &[0, 1], CELLS_MAX / 10).is_some()
                && Grid::of(&chosen, &[0, 1], CELLS_MAX / 10 + 1).is_none()
        );
        assert!(Grid::of(&chosen, &[0, 1], usize::MAX).is_none());
    }
}
