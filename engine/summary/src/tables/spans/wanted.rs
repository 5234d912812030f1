//! The rows of a batch that a query counts. Deletion vectors are applied when a page is read, so a plan
//! does not grow with the late spans of its time range.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    hint::select_unpredictable,
    ops::Range,
    sync::Arc,
};

use skein_catalog::ranges::Ranges;

use super::{BatchGroup, totals::NOT_COUNTED};

/// Rows of a batch that a query counts.
#[derive(Debug, Clone, Default)]
pub struct WantedRows(Vec<Run>);

/// Consecutive row groups of one block.
#[derive(Debug, Clone)]
struct Run {
    serial: u64,
    first_position: u64,
    /// Their rows in the block.
    rows: Range<u64>,
    hidden: Ranges,
    seconds: Arc<Ranges>,
    /// A superset of the seconds in which their spans start, wanted or not.
    starts: Ranges,
}

impl Run {
    fn end_position(&self) -> u64 {
        self.first_position + self.rows.end - self.rows.start
    }
}

impl WantedRows {
    /// Adds the spans of `group` that start in `seconds`, except for the `hidden` rows of its block. Row
    /// groups must come in the order of their batch, and those of one block with the same arguments.
    pub fn add(&mut self, group: &BatchGroup, hidden: &Ranges, seconds: &Arc<Ranges>) {
        let (serial, first_position, rows) =
            (group.serial, group.first_position, group.rows.clone());
        match self.0.last_mut() {
            Some(last)
                if (last.serial, last.rows.end, last.end_position())
                    == (serial, rows.start, first_position) =>
            {
                last.rows.end = rows.end;
                last.starts = last.starts.with(&group.seconds);
            }
            _ => self.0.push(Run {
                serial,
                first_position,
                rows,
                hidden: hidden.clone(),
                seconds: seconds.clone(),
                starts: group.seconds.clone(),
            }),
        }
    }

    /// Returns a digest of the wanted rows, and a superset of the seconds in which they start. Neither
    /// changes if a time range moves without cutting the batch, or if rows of other batches are hidden.
    pub fn digest(&self) -> (u64, Ranges) {
        let (mut hasher, mut all) = (DefaultHasher::new(), Ranges::default());
        for run in &self.0 {
            let (seconds, hidden) = (run.starts.common(&run.seconds), run.hidden.ranges());
            let hidden = &hidden[hidden.partition_point(|it| it.end <= run.rows.start)..];
            let hidden = &hidden[..hidden.partition_point(|it| it.start < run.rows.end)];
            (run.first_position, &run.rows, hidden, &seconds).hash(&mut hasher);
            all = all.with(&seconds);
        }
        (hasher.finish(), all)
    }

    /// If all `batch_rows` are wanted in the same seconds, returns these. Then no positions are needed.
    pub(super) fn seconds_of_all(&self, batch_rows: u64) -> Option<&Ranges> {
        let seconds = &self.0.first()?.seconds;
        let whole =
            self.0.iter().filter(|it| it.seconds == *seconds && !it.hidden.overlaps(&it.rows));
        (whole.map(|it| it.rows.end - it.rows.start).sum::<u64>() == batch_rows)
            .then_some(&**seconds)
    }

    /// Prepares about `tests` tests.
    pub(super) fn tester(&self, tests: u64) -> RowTester<'_> {
        let ranges: usize = self.0.iter().map(|it| it.hidden.ranges().len()).sum();
        let seconds = self.0.first().map(|first| &*first.seconds);
        let seconds = seconds.filter(|&first| self.0.iter().all(|it| *it.seconds == *first));
        let bits = seconds.filter(|_| tests > ranges as u64).map(|it| (self.visible_bits(), it));
        RowTester { runs: &self.0, bits }
    }

    fn visible_bits(&self) -> Vec<u64> {
        let mut words =
            vec![0_u64; self.0.last().map_or(0, Run::end_position).div_ceil(64) as usize];
        for run in &self.0 {
            let position = |row: u64| {
                run.first_position + row.clamp(run.rows.start, run.rows.end) - run.rows.start
            };
            for rows in std::iter::once(&run.rows).chain(run.hidden.ranges()) {
                let (mut from, end) = (position(rows.start), position(rows.end));
                while from < end {
                    let count = (64 - from % 64).min(end - from);
                    words[from as usize / 64] ^= (u64::MAX >> (64 - count)) << (from % 64);
                    from += count;
                }
            }
        }
        words
    }
}

/// Tests whether rows are wanted.
pub(super) struct RowTester<'a> {
    runs: &'a [Run],
    /// A bit for each visible position, and the seconds of all runs. None if these differ, and for few
    /// tests, where searching the deletion vectors is cheaper.
    bits: Option<(Vec<u64>, &'a Ranges)>,
}

/// Replaces those of `starts` that are not in `seconds` with [`NOT_COUNTED`]. They are entries of
/// `Seconds::read`.
pub(super) fn keep_starting_in(seconds: &Ranges, starts: &mut [u64]) {
    match seconds.ranges() {
        // The usual case needs no search for each span.
        [only] => keep_where(starts, |second| only.contains(&second)),
        _ => keep_where(starts, |second| seconds.contains(second)),
    }
}

#[inline]
fn keep_where(starts: &mut [u64], is_wanted: impl Fn(u64) -> bool) {
    for start in starts {
        if !is_wanted(*start >> 1) {
            *start = NOT_COUNTED;
        }
    }
}

impl RowTester<'_> {
    /// Works like [`keep_starting_in`] for the wanted rows. `positions` has the position of each row.
    pub(super) fn keep_wanted(&self, positions: &[u64], starts: &mut [u64]) {
        let Some((words, seconds)) = &self.bits else {
            for (start, &position) in starts.iter_mut().zip(positions) {
                if !self.search(position, *start >> 1) {
                    *start = NOT_COUNTED;
                }
            }
            return;
        };
        keep_starting_in(seconds, starts);
        for (start, &position) in starts.iter_mut().zip(positions) {
            let word = words.get(position as usize / 64).copied().unwrap_or(0);
            // Hidden rows are scattered, so a branch would often be mispredicted.
            *start = select_unpredictable((word >> (position % 64)) & 1 == 1, *start, NOT_COUNTED);
        }
    }

    fn search(&self, position: u64, second: u64) -> bool {
        let run = self.runs[..self.runs.partition_point(|it| it.first_position <= position)].last();
        run.filter(|it| position < it.end_position()).is_some_and(|run| {
            run.seconds.contains(second)
                && !run.hidden.contains(position - run.first_position + run.rows.start)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_and_searches_find_the_same_rows() {
        let (hidden, seconds) =
            (Ranges::from_iter([90..103, 150..290, 299..410]), Arc::new(Ranges::of([7])));
        let mut wanted = WantedRows::default();
        for first in [100, 200, 400] {
            let (rows, first_position) = (first..first + 100, first - 95);
            let group = BatchGroup {
                serial: 1,
                number: 0,
                rows,
                first_position,
                seconds: Ranges::default(),
            };
            wanted.add(&group, &hidden, &seconds);
        }
        for tester in [0, 1_000].map(|tests| wanted.tester(tests)) {
            let has = |position: u64, second: u64| {
                let mut starts = [2 * second + 1];
                tester.keep_wanted(&[position], &mut starts);
                starts == [2 * second + 1]
            };
            let rows = Ranges::of((0..600).filter(|&it| has(it, 7)).map(|it| it + 95));
            assert_eq!(rows.ranges(), [103..150, 290..299, 410..500]);
            assert!(!has(10, 8));
        }
    }

    #[test]
    fn starts_outside_one_or_several_ranges_do_not_count() {
        let kept = |seconds: &[u64]| {
            let mut starts = [13, 14, 15, 16, 18, NOT_COUNTED];
            keep_starting_in(&Ranges::of(seconds.iter().copied()), &mut starts);
            Vec::from_iter(starts.into_iter().filter(|&it| it != NOT_COUNTED))
        };
        assert_eq!(kept(&[7]), [14, 15]);
        assert_eq!(kept(&[7, 9]), [14, 15, 18]);
        assert!(kept(&[]).is_empty());
    }
}
