//! The span counts of one operation, by step, status and size of duration.

/// A step and, in the low bits, an *outcome*: the error flag and the duration bucket.
pub(super) type Cell = u16;
pub(super) const BUCKET_BITS: u32 = 6;
const OUTCOME_BITS: u32 = BUCKET_BITS + 1;
pub(super) const OUTCOMES: usize = 1 << OUTCOME_BITS;

/// Pending spans are counted once there are this many, which bounds their memory.
const PENDING_MAX: usize = 4096;
/// The cells of other operations are merged once there are this many. A merge copies them, and no
/// memory is reserved for the copies.
const UNMERGED_MAX: usize = 32_768;
/// Fewer spans are sorted in less time than it takes to clear a counter for each cell.
const COUNTERS_SPANS_MIN: usize = 128;

/// `bucket` is the exponent of the duration's upper bound.
pub(super) fn cell_of(step: usize, failed: bool, bucket: usize) -> Cell {
    (step << OUTCOME_BITS | usize::from(failed) << BUCKET_BITS | bucket) as Cell
}

pub(super) fn step_of(cell: Cell) -> usize {
    usize::from(cell >> OUTCOME_BITS)
}

pub(super) fn outcome_of(cell: Cell) -> u8 {
    (cell % (1 << OUTCOME_BITS)) as u8
}

/// The spans of an operation. A row group has only a few of them, so they are counted in bulk later.
#[derive(Default)]
pub(super) struct Cells {
    /// The cells that have spans, ascending.
    counted: Vec<(Cell, u64)>,
    /// The cell of each span that is not in `counted` yet, in any order.
    pending: Vec<Cell>,
}

impl Cells {
    pub(super) fn add(&mut self, cell: Cell, count: u64) {
        if self.counted.last().is_none_or(|last| last.0 < cell) {
            self.counted.push((cell, count));
            return;
        }
        match self.counted.binary_search_by_key(&cell, |it| it.0) {
            Ok(at) => self.counted[at].1 += count,
            Err(at) => self.counted.insert(at, (cell, count)),
        }
    }

    /// Adds one span for each of `cells`. They may stay pending.
    pub(super) fn add_spans(&mut self, cells: impl IntoIterator<Item = Cell>) {
        self.pending.extend(cells);
        if self.pending.len() >= PENDING_MAX {
            self.count_pending();
        }
    }

    /// Adds the spans of other operations. They may stay pending.
    pub(super) fn add_all(&mut self, others: impl IntoIterator<Item = Self>) {
        let mut counted = Vec::new();
        for other in others {
            counted.extend(other.counted);
            if counted.len() >= UNMERGED_MAX {
                self.merge(std::mem::take(&mut counted));
            }
            self.add_spans(other.pending);
        }
        self.merge(counted);
    }

    pub(super) fn count_pending(&mut self) {
        let mut pending = std::mem::take(&mut self.pending);
        if pending.len() < COUNTERS_SPANS_MIN {
            pending.sort_unstable();
            self.merge(pending.chunk_by(|a, b| a == b).map(|same| (same[0], same.len() as u64)));
        } else {
            self.merge(histogram(&pending));
        }
    }

    fn merge(&mut self, cells: impl IntoIterator<Item = (Cell, u64)>) {
        let len = self.counted.len();
        self.counted.extend(cells);
        if self.counted.len() == len {
            return;
        }
        // The stable sort merges runs that ascend already.
        self.counted.sort_by_key(|it| it.0);
        self.counted.dedup_by(|next, kept| {
            let is_same = next.0 == kept.0;
            if is_same {
                kept.1 += next.1;
            }
            is_same
        });
        self.counted.shrink_to_fit();
    }

    /// Returns the cells that have spans, ascending. No span may be pending.
    pub(super) fn counted(&self) -> &[(Cell, u64)] {
        debug_assert!(self.pending.is_empty());
        &self.counted
    }

    pub(super) fn bytes(&self) -> usize {
        self.counted.capacity() * size_of::<(Cell, u64)>()
            + self.pending.capacity() * size_of::<Cell>()
    }
}

/// Returns the distinct cells, ascending, and how often each occurs.
fn histogram(cells: &[Cell]) -> Vec<(Cell, u64)> {
    const WORD_BITS: usize = u64::BITS as usize;
    let end = cells.iter().copied().max().map_or(0, |last| usize::from(last) + 1);
    let mut counts = vec![0_u32; end];
    // An operation has few of the possible outcomes, so a bitmap finds the counters that are in use.
    let mut used = vec![0_u64; end.div_ceil(WORD_BITS)];
    for cell in cells.iter().copied().map(usize::from) {
        counts[cell] += 1;
        used[cell / WORD_BITS] |= 1 << (cell % WORD_BITS);
    }
    let mut found = Vec::with_capacity(used.iter().map(|it| it.count_ones() as usize).sum());
    for (word, mut bits) in used.into_iter().enumerate() {
        while bits != 0 {
            let cell = word * WORD_BITS + bits.trailing_zeros() as usize;
            found.push((cell as Cell, u64::from(counts[cell])));
            bits &= bits - 1;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn each_span_counts_once_however_it_was_added() {
        let cell = |at: usize| cell_of(at * 37 % 121, at.is_multiple_of(5), at * 11 % 64);
        let mut expected: BTreeMap<Cell, u64> = BTreeMap::new();
        let mut operations = Vec::new();
        for spans in [0, 1, COUNTERS_SPANS_MIN - 1, COUNTERS_SPANS_MIN, 3 * PENDING_MAX + 7] {
            let mut cells = Cells::default();
            for at in 0..spans {
                cells.add_spans([cell(at)]);
                *expected.entry(cell(at)).or_default() += 1;
            }
            assert!(cells.pending.len() < PENDING_MAX);
            for at in [3, 1, 3] {
                cells.add(cell(at), 10);
                *expected.entry(cell(at)).or_default() += 10;
            }
            operations.push(cells);
        }
        let mut whole = Cells::default();
        whole.add_all(operations);
        whole.count_pending();
        assert_eq!(whole.counted(), Vec::from_iter(expected));
    }

    #[test]
    fn operations_with_too_many_cells_for_one_merge_keep_their_counts() {
        let operation = |_: usize| {
            let mut cells = Cells::default();
            (0..1000).for_each(|cell| cells.add(cell, 2));
            cells
        };
        let operations = UNMERGED_MAX / 1000 + 5;
        let mut whole = Cells::default();
        whole.add_all((0..operations).map(operation));
        let expected: Vec<(Cell, u64)> =
            (0..1000).map(|cell| (cell, 2 * operations as u64)).collect();
        assert_eq!(whole.counted(), expected);
    }
}
