//! Adds spans to series that were counted in advance, as in a rollup.

use skein_base::error::{Error, Result};
use skein_spans::{TraceId, value::Value};
use skein_traceql::FieldRef;
use smallvec::SmallVec;

use super::Observer;
use crate::{
    cells::{Cells, Extremes},
    exemplars::{Candidate, class_of, hash_in, hash_of_start},
    numbers::{Bucketing, Number},
    pick::exemplar_label,
    slots::PARITIES,
};

/// Spans of one series and interval. For functions of durations, all are in the same bucket.
#[derive(Debug, Clone, Copy)]
pub struct CountedSpans {
    /// The series, from [`Observer::place_of_fields`].
    pub place: usize,
    /// The interval in which they start.
    pub interval: u32,
    /// The [`bucket_of`](crate::cells::bucket_of) their durations.
    pub bucket: Option<usize>,
    /// Their number.
    pub count: u64,
    /// The sum of their durations.
    pub sum_nanos: u128,
}

/// A span that may become an exemplar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct ExampleSpan {
    pub trace: TraceId,
    pub trace_start_unix_nano: i64,
    pub start_unix_nano: u64,
    pub duration_nanos: i64,
}

impl Observer {
    /// Returns the position of the series of spans whose fields have these values. Creates the
    /// series if necessary. Errors: `Exhausted`.
    pub fn place_of_fields(&mut self, value_of: impl Fn(&FieldRef) -> Value) -> Result<usize> {
        let grouped = |field: &FieldRef| match value_of(field).single() {
            Value::Array(_) => Value::Nil,
            value => value.clone(),
        };
        let values: SmallVec<Value, 2> = self.function.by().iter().map(grouped).collect();
        // A known series is found without a reservation, but sparse cells may have grown.
        self.partial.reserve_growth(0)?;
        self.known.place(&mut self.partial, &self.function, &values)
    }

    /// Adds `spans` to their cell. Errors: `Exhausted`, and `Internal` for cells with weights or
    /// sketches. Minima and maxima need [`add_extremes`](Self::add_extremes) too.
    pub fn add_counted(&mut self, spans: &CountedSpans) -> Result<()> {
        let (at, mut grown) = (spans.interval as usize, 0);
        match self.partial.cells(spans.place) {
            Cells::Counts(cells) => cells[at] += spans.count,
            Cells::Numbers(cells) => {
                // One double has too few digits for the sum.
                let rounded = spans.sum_nanos as f64;
                cells[at].count += spans.count;
                cells[at].sum.add(rounded);
                cells[at].sum.add((spans.sum_nanos as i128 - rounded as i128) as f64);
            }
            Cells::Buckets(cells) => {
                if let Some(bucket) = spans.bucket {
                    grown = cells[at].add(bucket, spans.count);
                }
            }
            _ => return Err(Error::internal("these series require individual spans")),
        }
        if grown > 0 { self.partial.hold(grown) } else { Ok(()) }
    }

    /// Adds numbers of spans, each with its interval, to the series at `place`. Errors: `Internal` unless
    /// the cells are plain counts.
    #[inline]
    pub fn add_counts(
        &mut self,
        place: usize,
        counts: impl Iterator<Item = (u32, u64)>,
    ) -> Result<()> {
        let Cells::Counts(cells) = self.partial.cells(place) else {
            return Err(Error::internal("these series require more than counts"));
        };
        for (interval, count) in counts {
            cells[interval as usize] += count;
        }
        Ok(())
    }

    /// Returns the number that the function takes from `value`, or None if such a span does not count.
    pub fn number_of(&self, value: &Value) -> Option<Number> {
        let number = match *value.single() {
            Value::Int(it) | Value::Duration(it) => Number::Int(it),
            Value::Float(it) => Number::Float(it),
            _ => return None,
        };
        Bucketing::of(&self.function, &self.detail)
            .is_none_or(|it| it.counts(number))
            .then_some(number)
    }

    /// Adds `spans` that all have the same [`number_of`](Self::number_of), whatever their durations. Errors:
    /// `Exhausted`, and `Internal` for cells with weights.
    pub fn add_equal_numbers(&mut self, spans: &CountedSpans, number: Number) -> Result<()> {
        let bucket = Bucketing::of(&self.function, &self.detail).and_then(|it| it.bucket(number));
        let (at, value, others) =
            (spans.interval as usize, number.as_f64(), spans.count.saturating_sub(1));
        match (self.partial.cells(spans.place), bucket) {
            (Cells::Numbers(cells), _) => {
                cells[at].add(value);
                cells[at].count += others;
                // Multiples by powers of two have no rounding error.
                for bit in
                    (0..u64::BITS - others.leading_zeros()).filter(|bit| others >> bit & 1 == 1)
                {
                    cells[at].sum.add(value * (1_u64 << bit) as f64);
                }
                Ok(())
            }
            (Cells::Sketches(cells), Some(key)) => {
                cells[at].extremes.add(value);
                let grown = cells[at].add(key, spans.count);
                self.partial.hold(grown)
            }
            _ => self.add_counted(&CountedSpans { bucket: bucket.map(|it| it as usize), ..*spans }),
        }
    }

    /// Adds `spans` to their sketch. `buckets` has their numbers by key. Errors: `Exhausted`, and `Internal`
    /// for other cells.
    pub fn add_buckets(
        &mut self,
        spans: &CountedSpans,
        extremes: Extremes,
        buckets: impl Iterator<Item = (i32, u64)>,
    ) -> Result<()> {
        let Cells::Sketches(cells) = self.partial.cells(spans.place) else {
            return Err(Error::internal("these series have no sketches"));
        };
        let cell = &mut cells[spans.interval as usize];
        cell.extremes.merge(extremes);
        let grown: usize = buckets.map(|(key, count)| cell.add(key, count)).sum();
        if grown > 0 { self.partial.hold(grown) } else { Ok(()) }
    }

    /// Adds the shortest and the longest duration of `spans` to their cell, if it keeps these.
    #[inline]
    pub fn add_extremes(&mut self, spans: &CountedSpans, min_nanos: u64, max_nanos: u64) {
        if let Cells::Numbers(cells) = self.partial.cells(spans.place) {
            let cell = &mut cells[spans.interval as usize];
            cell.min = cell.min.min(min_nanos as f64);
            cell.max = cell.max.max(max_nanos as f64);
        }
    }

    /// Returns false if the answer cannot show an exemplar of the series at `place` from `interval`. With
    /// many series, that rules out most spans.
    #[inline]
    pub fn wants_example(&mut self, place: usize, interval: u32) -> bool {
        let Some(picker) = &self.picker else { return false };
        self.partial.wants_exemplar(place, picker.stretches().of_interval(interval))
    }

    /// Offers one of `spans` to the slot that it has in a scan. `fields` runs only if the span wins
    /// the slot, and returns a function from fields to the span's values. Errors: `Exhausted`, and
    /// those of `fields`. `number` is the value that the function takes, unless that is the duration.
    pub fn offer_example<F: Fn(&FieldRef) -> Value>(
        &mut self,
        spans: &CountedSpans,
        span: &ExampleSpan,
        number: Option<f64>,
        fields: impl FnOnce() -> Result<F>,
    ) -> Result<()> {
        let Some(picker) = &self.picker else { return Ok(()) };
        let trace = hash_of_start(span.trace_start_unix_nano);
        let value = number.unwrap_or(span.duration_nanos as f64);
        let (class, value) = match self.partial.cells(spans.place) {
            Cells::Counts(_) => ((trace as usize % PARITIES) as i32, f64::NAN),
            Cells::Buckets(_) if spans.bucket.is_none() && number.is_none() => return Ok(()),
            _ if value.is_nan() => return Ok(()),
            _ => (class_of(value), value),
        };
        let stretch = picker.stretches().of_interval(spans.interval);
        let hash = hash_in(trace, stretch, class);
        self.partial.offer((spans.place as u32, stretch, class), hash, || {
            let value_of = fields()?;
            let label = |(field, name): (&FieldRef, &String)| match value_of(field).single() {
                Value::Nil => None,
                value => Some(exemplar_label(name, value)),
            };
            Ok(Candidate {
                hash,
                interval: spans.interval,
                trace: span.trace,
                start_unix_nano: span.start_unix_nano,
                value,
                labels: picker.fields().filter_map(label).collect(),
            })
        })
    }
}
