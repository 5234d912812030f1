//! The spans of a frame that a metrics query counts, with the interval of each.
//!
//! Traces lie in the order of their starts, so neighbouring spans mostly share their interval.
//! Intervals are therefore kept for **runs** of spans, and most are found once per trace.

use std::ops::Range;

use arrow::{
    array::{BooleanBufferBuilder, UInt32Array},
    buffer::{BooleanBuffer, ScalarBuffer},
};
use skein_base::{error::Result, time::intervals::Intervals};
use skein_eval::{
    Frame,
    needs::{FieldLevel, level_of},
    vector::Vector,
};
use skein_spans::{schema::Column, value::Value};
use skein_traceql::FieldRef;

use super::traces::FrameTraces;

/// The chosen rows of a frame, with the interval of each. Rows outside all intervals are left out.
#[derive(Clone)]
pub struct Chosen {
    /// The rows, ascending. The **position** of a span is its place in this list.
    pub rows: ScalarBuffer<u32>,
    /// The runs in order. Each has the position after its last span, and its interval.
    runs: Vec<(u32, u32)>,
    length: usize,
}

/// Stands for times outside of all intervals.
const OUTSIDE: u32 = u32::MAX;

/// Lets the last run reach up to the position `end`, or begins a new one if its interval differs.
#[inline]
fn extend(runs: &mut Vec<(u32, u32)>, end: usize, interval: u32) {
    match runs.last_mut() {
        Some(last) if last.1 == interval => last.0 = end as u32,
        _ => runs.push((end as u32, interval)),
    }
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
        Ok(Self::by_offsets(traces, offsets, rows, intervals))
    }

    fn by_offsets(
        traces: &FrameTraces<'_>,
        offsets: &[i64],
        rows: &BooleanBuffer,
        intervals: &Intervals,
    ) -> Self {
        let all = Self::in_interval(rows, 0);
        let (mut finder, mut runs) = (intervals.finder(), Vec::new());
        for (start, spans) in all.traces(traces) {
            let (start, rows) = (start as u64, &all.rows[spans.clone()]);
            let between = &offsets[rows[0] as usize..=rows[rows.len() - 1] as usize];
            // All bits together are at least the greatest offset, and far cheaper to find.
            let latest = between.iter().fold(0, |all, &offset| all | offset as u64);
            match finder.find(start) {
                Some(at) if finder.find(start.saturating_add(latest)) == Some(at) => {
                    extend(&mut runs, spans.end, at)
                }
                _ => spans.zip(rows).for_each(|(position, &row)| {
                    let time = start.wrapping_add(offsets[row as usize] as u64);
                    extend(&mut runs, position + 1, finder.find(time).unwrap_or(OUTSIDE));
                }),
            }
        }
        Self { runs, ..all }.without_outside()
    }

    /// Selects the rows in `rows` that end in one of `intervals`. A span without a duration ends at
    /// its start. Errors: `Data`.
    pub fn by_end(
        frame: &Frame,
        traces: &FrameTraces<'_>,
        rows: &BooleanBuffer,
        intervals: &Intervals,
    ) -> Result<Self> {
        let offsets = frame.ints(Column::StartOffset)?.values();
        let durations = frame.ints(Column::Duration)?.values();
        let all = Self::in_interval(rows, 0);
        let (mut finder, mut runs) = (intervals.finder(), Vec::new());
        for (trace_start, spans) in all.traces(traces) {
            for position in spans {
                let row = all.rows[position] as usize;
                let interval = match trace_start.wrapping_add(offsets[row]) as u64 {
                    0 => None,
                    start => finder.find(start.saturating_add(durations[row].max(0) as u64)),
                };
                extend(&mut runs, position + 1, interval.unwrap_or(OUTSIDE));
            }
        }
        Ok(Self { runs, ..all }.without_outside())
    }

    /// Selects `rows`, which all start in `interval`.
    pub fn in_interval(rows: &BooleanBuffer, interval: u32) -> Self {
        let (length, count) = (rows.len(), rows.count_set_bits());
        let mut list = Vec::with_capacity(count);
        if count == length {
            list.extend(0..length as u32);
        } else {
            for (first, mut word) in (0..).step_by(64).zip(rows.bit_chunks().iter_padded()) {
                // A known number of items spares the test for room before each of them.
                list.extend((0..word.count_ones()).map(|_| {
                    let row: u32 = first + word.trailing_zeros();
                    word &= word - 1;
                    row
                }));
            }
        }
        let runs = Vec::from_iter((count > 0).then_some((count as u32, interval)));
        Self { rows: list.into(), runs, length }
    }

    fn without_outside(self) -> Self {
        if self.runs.iter().all(|(_, interval)| *interval != OUTSIDE) {
            return self;
        }
        let (mut rows, mut runs) = (Vec::new(), Vec::new());
        for (spans, interval) in self.runs().filter(|(_, interval)| *interval != OUTSIDE) {
            rows.extend_from_slice(&self.rows[spans]);
            extend(&mut runs, rows.len(), interval);
        }
        Self { rows: rows.into(), runs, length: self.length }
    }

    /// Selects all rows of a frame. `intervals` has the interval of each.
    #[cfg(test)]
    pub fn all_in(intervals: &[u32]) -> Self {
        let mut runs = Vec::new();
        (1..).zip(intervals).for_each(|(end, &interval)| extend(&mut runs, end, interval));
        Self { rows: (0..intervals.len() as u32).collect(), runs, length: intervals.len() }
    }

    /// Returns the positions and the interval of each run.
    pub fn runs(&self) -> impl Iterator<Item = (Range<usize>, u32)> {
        let mut from = 0;
        self.runs.iter().map(move |&(end, interval)| {
            (std::mem::replace(&mut from, end as usize)..end as usize, interval)
        })
    }

    /// Returns the interval of each span.
    pub fn intervals(&self) -> impl Iterator<Item = u32> {
        self.runs().flat_map(|(spans, interval)| spans.map(move |_| interval))
    }

    /// Returns a cursor that stands at the first span.
    pub fn cursor(&self) -> RunCursor<'_> {
        RunCursor(&self.runs)
    }

    /// Returns the first interval with a counted span, and how many intervals there are from it to
    /// the last interval with a counted span. Returns zeros if no span is counted.
    pub fn range(&self) -> (u32, usize) {
        let intervals = || self.runs.iter().map(|(_, interval)| *interval);
        let ends = intervals().min().zip(intervals().max());
        ends.map_or((0, 0), |(first, last)| (first, (last - first) as usize + 1))
    }

    /// Returns the same selection for a frame that has only the chosen rows.
    pub fn alone(&self) -> Self {
        let length = self.rows.len();
        Self { rows: (0..length as u32).collect(), runs: self.runs.clone(), length }
    }

    /// Returns one bit per row of the frame, set for chosen rows.
    pub fn bits(&self) -> BooleanBuffer {
        if self.is_all() {
            return BooleanBuffer::new_set(self.length);
        }
        let mut bits = BooleanBufferBuilder::new(self.length);
        bits.append_n(self.length, false);
        self.rows.iter().for_each(|&row| bits.set_bit(row as usize, true));
        bits.finish()
    }

    /// Returns the spans at `positions`, which must ascend.
    pub(super) fn only(&self, positions: impl Iterator<Item = usize>) -> Self {
        let (mut rows, mut runs, mut cursor) = (Vec::new(), Vec::new(), self.cursor());
        for at in positions {
            rows.push(self.rows[at]);
            extend(&mut runs, rows.len(), cursor.run_at(at).1);
        }
        Self { rows: rows.into(), runs, length: self.length }
    }

    /// Returns the start of each trace with chosen spans in Unix nanoseconds, and the positions of
    /// these spans. `traces` are the traces of the frame.
    pub fn traces<'a>(
        &'a self,
        traces: &'a FrameTraces<'_>,
    ) -> impl Iterator<Item = (i64, Range<usize>)> + 'a {
        let (first_row, ends, starts) = traces.parts();
        let (rows, is_all, mut next, mut from) = (&self.rows[..], self.is_all(), 0, 0);
        std::iter::from_fn(move || {
            let row = first_row + *rows.get(from)?;
            if *ends.get(next)? <= row {
                next += count_below(&ends[next..], row + 1);
            }
            let (start, end) = (*starts.get(next)?, ends[next] - first_row);
            let until = if is_all { end as usize } else { from + count_below(&rows[from..], end) };
            next += 1;
            Some((start, std::mem::replace(&mut from, until)..until))
        })
    }

    /// Returns true if all rows of the frame are chosen.
    fn is_all(&self) -> bool {
        self.rows.len() == self.length
    }

    /// Returns one value of `field` per chosen span. For a field of events or links, this is the
    /// value of the last one that has any. Other rows are not looked at. Errors: those of the frame.
    pub fn vector(&self, frame: &Frame, field: &FieldRef) -> Result<Vector> {
        match level_of(field) {
            FieldLevel::Span if self.is_all() => frame.vector(field),
            FieldLevel::Span => frame.vector_at(field, &UInt32Array::new(self.rows.clone(), None)),
            FieldLevel::Event | FieldLevel::Link => {
                let (rows, values): (Vec<u32>, Vec<Value>) =
                    frame.nested_values(field, &self.bits())?.into_iter().unzip();
                let mut found = rows.into_iter().zip(0..).peekable();
                let key = |row: &u32| found.next_if(|(own, _)| own == row).map(|(_, key)| key);
                let vector = Vector::Indexed(self.rows.iter().map(key).collect(), values.into());
                frame.hold(vector.made_bytes())?;
                Ok(vector)
            }
        }
    }
}

/// Finds the runs of positions that are asked for in ascending order.
pub struct RunCursor<'a>(&'a [(u32, u32)]);

impl RunCursor<'_> {
    /// Returns the position after the run of the span at `position`, and the interval of this run.
    #[inline]
    pub fn run_at(&mut self, position: usize) -> (usize, u32) {
        while self.0[0].0 as usize <= position {
            self.0 = &self.0[1..];
        }
        (self.0[0].0 as usize, self.0[0].1)
    }
}

/// Returns how many of `ascending` are below `limit`. Made for few: it compares several numbers at
/// once, where a loop that ends at the first larger one would cost a wrong guess of the processor.
#[inline]
pub(super) fn count_below(ascending: &[u32], limit: u32) -> usize {
    const AT_ONCE: usize = 16;
    let (chunks, rest) = ascending.as_chunks::<AT_ONCE>();
    for (at, chunk) in chunks.iter().enumerate() {
        if chunk[AT_ONCE - 1] >= limit {
            let below: u32 = chunk.iter().map(|&number| u32::from(number < limit)).sum();
            return at * AT_ONCE + below as usize;
        }
    }
    chunks.len() * AT_ONCE + rest.iter().filter(|&&number| number < limit).count()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;
    use crate::traces::index_of;

    proptest! {
        #![proptest_config(skein_testkit::effort::proptest_cases(200))]

        #[test]
        fn each_span_is_in_the_interval_of_its_start(
            traces in vec((0..90_i64, vec((select(vec![0, 0, 0, 1, 2, 3, 11, -4, i64::MIN]), 0..100), 1..40)), 1..80),
            percent in select(vec![0, 1, 40, 100]),
        ) {
            let intervals = Intervals::of_range(20, 60, 10).unwrap();
            let index = index_of(traces.iter().map(|(start, spans)| (*start, spans.len())));
            let spans = || traces.iter().flat_map(|(start, spans)| spans.iter().map(move |span| (*start, *span)));
            let offsets: Vec<i64> = spans().map(|(_, (offset, _))| offset).collect();
            let rows: BooleanBuffer = spans().map(|(_, (_, luck))| luck < percent).collect();
            let expected = (0..).zip(spans()).filter(|(row, _)| rows.value(*row as usize));
            let expected: Vec<(u32, i64, u32)> = expected
                .filter_map(|(row, (start, (offset, _)))| {
                    Some((row, start, intervals.finder().find(start.wrapping_add(offset) as u64)?))
                })
                .collect();
            let traces = FrameTraces::all(&index);
            let chosen = Chosen::by_offsets(&traces, &offsets, &rows, &intervals);
            let starts = chosen.traces(&traces).flat_map(|(start, spans)| spans.map(move |_| start));
            let found = chosen.rows.iter().zip(starts).zip(chosen.intervals());
            let found: Vec<_> = found.map(|((&row, start), at)| (row, start, at)).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
