//! Places the time slices of a sample on an absolute grid, so that a moved window has the same traces.
//!
//! Time is cut into *cells* that begin at multiples of their length. A cell's slice begins at a place that
//! a hash of the cell decides, so the slices do not keep step with a periodic job. What does not fit before
//! the end of the cell continues at its start. So each time is equally likely to be sampled, and a thinner
//! slice is a part of a wider one: a smaller share needs no trace that a larger one has not read.

use std::ops::Range;

use crate::source::mix;

const HOUR_SECONDS: f64 = 3600.0;

/// Shares are rounded to this many values per power of two, which changes them by at most 4.4 %.
const SHARES_PER_OCTAVE: f64 = 8.0;

/// The cells of a time.
pub(crate) struct Grid {
    /// Unix nanoseconds. The first and the last cell may reach beyond them.
    times: Range<u64>,
    cell_nanos: u64,
}

/// Equal steps of time, of each of which a sample has the same part.
pub(crate) struct EvenSteps {
    /// Unix seconds.
    pub(crate) start: f64,
    pub(crate) step_seconds: f64,
    pub(crate) len: usize,
}

impl Grid {
    /// Cuts the Unix seconds `times` into about `cells` cells.
    pub(crate) fn new(times: &Range<f64>, cells: usize) -> Self {
        let seconds = rounded_length((times.end - times.start).max(0.0));
        Self {
            times: (times.start * 1e9) as u64..(times.end * 1e9) as u64,
            cell_nanos: ((seconds * 1e9) as u64 / cells as u64).max(1),
        }
    }

    /// Returns slices in Unix nanoseconds that cover the [`rounded_share`] of each cell.
    pub(crate) fn slices(&self, share: f64) -> Vec<Range<u64>> {
        let Range { start, end } = self.times;
        let length = self.cell_nanos;
        let width = ((length as f64 * rounded_share(share)) as u64).clamp(1, length);
        let slices = (start / length..end.div_ceil(length)).flat_map(|cell| {
            let first = cell * length;
            let offset = mix(cell) % length;
            let wrapped = (offset + width).saturating_sub(length);
            [first..first + wrapped, first + offset..first + offset + width - wrapped]
        });
        let clipped = slices.map(|slice| slice.start.max(start)..slice.end.min(end));
        merged(clipped.filter(|slice| !slice.is_empty()))
    }

    /// Returns steps of `cells` whole cells each. They end as late as they can.
    pub(crate) fn steps(&self, cells: usize) -> EvenSteps {
        let step_nanos = self.cell_nanos * cells as u64;
        let end = self.times.end / self.cell_nanos * self.cell_nanos;
        let len = end.saturating_sub(self.times.start) / step_nanos;
        EvenSteps {
            start: (end - len * step_nanos) as f64 / 1e9,
            step_seconds: step_nanos as f64 / 1e9,
            len: len as usize,
        }
    }
}

/// Returns the nearest share that slices can have. It stays the same while the traffic changes a little.
pub(crate) fn rounded_share(share: f64) -> f64 {
    ((share.log2() * SHARES_PER_OCTAVE).round() / SHARES_PER_OCTAVE).exp2()
}

/// Returns the nearest of …, 30, 45, 60, 90, 120, … minutes. Most windows have one of these lengths.
fn rounded_length(seconds: f64) -> f64 {
    let octave = HOUR_SECONDS * (seconds / HOUR_SECONDS).log2().floor().exp2();
    if seconds < octave * 1.5_f64.sqrt() {
        octave
    } else if seconds < octave * 3.0_f64.sqrt() {
        1.5 * octave
    } else {
        2.0 * octave
    }
}

/// Merges adjacent slices. A source need not read the starts of spans that all lie in one slice.
pub(crate) fn merged(slices: impl Iterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut slices: Vec<Range<u64>> = slices.collect();
    slices.dedup_by(|next, kept| {
        let is_adjacent = kept.end == next.start;
        if is_adjacent {
            kept.end = next.end;
        }
        is_adjacent
    });
    slices
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: f64 = 1_700_000_007.0;

    /// Returns the seconds of `times` that lie in `slices`.
    fn covered(slices: &[Range<u64>], times: Range<f64>) -> f64 {
        let parts = slices.iter().map(|slice| {
            (slice.end as f64 / 1e9).min(times.end) - (slice.start as f64 / 1e9).max(times.start)
        });
        parts.map(|seconds| seconds.max(0.0)).sum()
    }

    #[test]
    fn each_step_has_the_share_of_the_whole() {
        for seconds in [47.0, 900.0, 2500.0, 3600.0, 100_000.0] {
            let grid = Grid::new(&(START..START + seconds), 240);
            let slices = grid.slices(0.25);
            assert!(slices.windows(2).all(|pair| pair[0].end < pair[1].start));
            let EvenSteps { start, step_seconds, len } = grid.steps(2);
            assert!((96..=148).contains(&len), "{seconds}: {len}");
            for step in 0..len {
                let from = start + step as f64 * step_seconds;
                let share = covered(&slices, from..from + step_seconds) / step_seconds;
                assert!((share - 0.25).abs() < 1e-4, "{seconds}, step {step}: {share}");
            }
        }
    }

    #[test]
    fn a_moved_window_with_more_spans_needs_no_new_slice_in_the_old_time() {
        let old = Grid::new(&(START..START + 3600.0), 240).slices(0.095);
        let old_end = ((START + 3600.0) * 1e9) as u64;
        for share in [0.099, 0.095, 0.08, 0.01] {
            let new = Grid::new(&(START + 60.0..START + 3630.0), 240).slices(share);
            for slice in new.iter().filter(|slice| slice.end < old_end) {
                assert!(old.iter().any(|it| it.start <= slice.start && slice.end <= it.end));
            }
        }
    }

    #[test]
    fn a_whole_time_is_one_slice_and_an_empty_time_has_none() {
        let slices = Grid::new(&(10.0..70.0), 80).slices(3.0);
        assert_eq!((slices.len(), covered(&slices, 0.0..100.0)), (1, 60.0));
        let empty = Grid::new(&(START..START), 80);
        assert_eq!((empty.slices(0.5).len(), empty.steps(2).len), (0, 0));
    }
}
