//! The spans of a frame that a metrics query counts, with the interval of each.

use std::ops::Range;

use arrow::{array::UInt32Array, buffer::BooleanBuffer};
use skein_base::{
    error::Result,
    time::intervals::{Intervals, OUTSIDE},
};
use skein_eval::{Frame, vector::Vector};
use skein_spans::schema::Column;

use super::{codes::Codes, traces::FrameTraces};

/// The chosen rows of a frame, with the interval of each. Rows outside all intervals are left out.
pub struct Chosen {
    /// The rows, ascending.
    pub rows: Vec<u32>,
    /// The interval of each row.
    pub intervals: Vec<u32>,
    length: usize,
    /// The first and the last interval that has a row. None if there are no rows.
    ends: Option<(u32, u32)>,
    /// For each trace of the frame, the interval that contains all its rows, or [`OUTSIDE`] if they
    /// are in several. None if this was not determined.
    by_trace: Option<Vec<u32>>,
}

/// A trace, and those of its spans that a metrics query counts.
pub struct ChosenTrace {
    /// The start of the trace in Unix nanoseconds.
    pub start: i64,
    /// The positions of its rows in [`Chosen::rows`].
    pub spans: Range<usize>,
    /// The interval that contains all these rows, if it is known.
    pub interval: Option<u32>,
}

/// The intervals of rows, collected trace by trace.
struct OfTraces {
    rows: Vec<u32>,
    traces: Vec<u32>,
    ends: Option<(u32, u32)>,
    any_outside: bool,
}

impl OfTraces {
    fn with_capacity(rows: usize, traces: usize) -> Self {
        Self {
            rows: Vec::with_capacity(rows),
            traces: Vec::with_capacity(traces),
            ends: None,
            any_outside: false,
        }
    }

    /// Records that a trace is complete. Its rows are the entries of `rows` from `first` on. If all
    /// of them are in the same interval, `only` is this interval.
    fn end_trace(&mut self, first: usize, only: Option<u32>) {
        self.traces.push(only.unwrap_or(OUTSIDE));
        let own = if only.is_some() { &self.rows[first..=first] } else { &self.rows[first..] };
        self.any_outside |= own.contains(&OUTSIDE);
        self.ends = own
            .iter()
            .filter(|&&at| at != OUTSIDE)
            .fold(self.ends, |ends, &at| Some(with(ends, at)));
    }
}

fn with(ends: Option<(u32, u32)>, at: u32) -> (u32, u32) {
    ends.map_or((at, at), |(first, last)| (first.min(at), last.max(at)))
}

impl Chosen {
    /// Selects the rows in `rows` that start in one of `intervals`. `traces` are the traces of the
    /// frame. Errors: `Data`.
    pub fn of(
        frame: &Frame,
        traces: &FrameTraces<'_>,
        rows: &BooleanBuffer,
        intervals: &Intervals,
    ) -> Result<Self> {
        let offsets = frame.ints(Column::StartOffset)?.values();
        let (length, count) = (rows.len(), rows.count_set_bits());
        let (mut finder, mut found) =
            (intervals.finder(), OfTraces::with_capacity(count, traces.count()));
        let rows: Vec<u32> = if count == length {
            for (start, rows) in traces.iter() {
                let (first, alone) = (
                    found.rows.len(),
                    finder.add_all(start as u64, &offsets[rows], &mut found.rows),
                );
                found.end_trace(first, alone);
            }
            (0..length as u32).collect()
        } else {
            let rows: Vec<u32> = rows.set_indices().map(|row| row as u32).collect();
            let mut left = &rows[..];
            for (start, of_trace) in traces.iter() {
                let (here, rest) = left.split_at(
                    left.iter().take_while(|&&row| (row as usize) < of_trace.end).count(),
                );
                left = rest;
                let time = |row: u32| (start as u64).wrapping_add(offsets[row as usize] as u64);
                let first = found.rows.len();
                found
                    .rows
                    .extend(here.iter().map(|&row| finder.find(time(row)).unwrap_or(OUTSIDE)));
                let is_alone = |at: &u32| {
                    *at != OUTSIDE && found.rows[first..].iter().all(|other| other == at)
                };
                let alone = found.rows.get(first).copied().filter(is_alone);
                found.end_trace(first, alone);
            }
            rows
        };
        let OfTraces { rows: found, traces, ends, any_outside } = found;
        let mut chosen = Self { rows, intervals: found, length, ends, by_trace: Some(traces) };
        if any_outside {
            chosen.by_trace = None;
            let mut inside = chosen.intervals.iter().map(|&at| at != OUTSIDE);
            chosen.rows.retain(|_| inside.next().unwrap_or(false));
            chosen.intervals.retain(|&at| at != OUTSIDE);
        }
        Ok(chosen)
    }

    /// Creates a selection of rows in a frame of `length` rows. `intervals` has the interval of
    /// each.
    fn new(rows: Vec<u32>, intervals: Vec<u32>, length: usize) -> Self {
        let ends = intervals.iter().fold(None, |ends, &at| Some(with(ends, at)));
        Self { rows, intervals, length, ends, by_trace: None }
    }

    /// Selects all rows of a frame. `intervals` has the interval of each.
    #[cfg(test)]
    pub fn all_in(intervals: Vec<u32>) -> Self {
        let length = intervals.len();
        Self::new((0..length as u32).collect(), intervals, length)
    }

    /// Adds for each trace the interval that contains all its rows. All rows of the frame must be
    /// chosen.
    #[cfg(test)]
    pub fn with_traces(self, traces: &FrameTraces<'_>) -> Self {
        let interval = |rows: Range<usize>| {
            let first = self.intervals[rows.start];
            if self.intervals[rows].iter().all(|&at| at == first) { first } else { OUTSIDE }
        };
        let by_trace = traces.iter().map(|(_, rows)| interval(rows)).collect();
        Self { by_trace: Some(by_trace), ..self }
    }

    /// Returns the first interval with a counted span, and how many intervals there are from it to
    /// the last interval with a counted span. Returns zeros if no span is counted.
    pub fn range(&self) -> (u32, usize) {
        self.ends.map_or((0, 0), |(first, last)| (first, (last - first) as usize + 1))
    }

    /// Returns the same selection for a frame that has only the chosen rows.
    pub fn alone(&self) -> Self {
        let length = self.rows.len();
        Self {
            rows: (0..length as u32).collect(),
            intervals: self.intervals.clone(),
            length,
            ends: self.ends,
            by_trace: None,
        }
    }

    /// Returns one bit per row of the frame, set for chosen rows.
    pub fn bits(&self) -> BooleanBuffer {
        let mut bits = vec![false; self.length];
        self.rows.iter().for_each(|&row| bits[row as usize] = true);
        bits.into()
    }

    /// Returns the chosen rows for which `keep` is true, and their entries in `beside`. `beside`
    /// has one entry per chosen row. The argument of `keep` is the position of a row in
    /// [`Chosen::rows`].
    pub(super) fn having<T: Copy>(
        &self,
        keep: impl Fn(usize) -> bool,
        beside: &[T],
    ) -> (Self, Vec<T>) {
        let kept: Vec<usize> = (0..self.rows.len()).filter(|&at| keep(at)).collect();
        let rows = kept.iter().map(|&at| self.rows[at]).collect();
        let intervals = kept.iter().map(|&at| self.intervals[at]).collect();
        (Self::new(rows, intervals, self.length), kept.iter().map(|&at| beside[at]).collect())
    }

    /// Returns the traces of the chosen rows. `traces` are the traces of the frame. Cost: looks at
    /// each row, or only at each trace if all rows are chosen.
    pub fn traces<'a>(
        &'a self,
        traces: &'a FrameTraces<'_>,
    ) -> impl Iterator<Item = ChosenTrace> + 'a {
        let mut from = 0;
        let of_trace = move |(at, (start, rows)): (usize, (i64, Range<usize>))| {
            let count = if self.is_all() {
                rows.len()
            } else {
                self.rows[from..].iter().take_while(|&&row| (row as usize) < rows.end).count()
            };
            from += count;
            let interval = self
                .by_trace
                .as_ref()
                .map(|by_trace| by_trace[at])
                .filter(|&interval| interval != OUTSIDE);
            (count > 0).then_some(ChosenTrace { start, spans: from - count..from, interval })
        };
        traces.iter().enumerate().filter_map(of_trace)
    }

    /// Returns true if all rows of the frame are chosen.
    fn is_all(&self) -> bool {
        self.rows.len() == self.length
    }

    /// Returns the codes of `vector` in the chosen rows. If few rows are chosen, only these are
    /// read.
    pub fn codes(&self, vector: &Vector) -> Result<Codes> {
        const FEW: usize = 4;
        if self.is_all() {
            return Ok(Codes::of(vector));
        }
        if self.rows.len() * FEW < self.length {
            return Ok(Codes::of(&vector.take(&UInt32Array::from(self.rows.clone()))?));
        }
        let Codes { rows, values } = Codes::of(vector);
        Ok(Codes { rows: self.rows.iter().map(|&row| rows[row as usize]).collect(), values })
    }
}
