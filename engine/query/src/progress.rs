//! Partial answers, for clients that show results while a query still runs.
//!
//! The plan of a query is the same with and without partial answers. A [`Pace`] in the task context
//! tells the plan's nodes how often they may send results that are already certain. Without a pace,
//! nodes send only their final result.
//!
//! **Invariant PA-1: a partial answer contains only results that are also in the whole answer, and
//! each of them once.** Clients cannot take back what they have shown: Grafana keeps the first
//! version of a trace that it receives. The only exception is a limit on series, names or values:
//! it may remove results from the whole answer that a partial answer has shown.

use std::{fmt, pin::Pin, sync::Arc, time::Duration};

use arrow::record_batch::RecordBatch;
use futures::{FutureExt, Stream, future::BoxFuture, stream::Peekable};
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
};

/// How often partial answers may be sent, counted from the start of the query.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    began: Stopwatch,
    first_after: Duration,
    interval: Duration,
}

impl Pace {
    /// Returns a pace for a query that starts now. The first partial answer may be sent after
    /// `first_after`. The time between further ones grows up to `interval`.
    pub fn start(first_after: Duration, interval: Duration) -> Self {
        Self { began: Stopwatch::start(), first_after, interval }
    }

    /// Returns the time until the first partial answer, and the longest time between two.
    pub fn durations(&self) -> (Duration, Duration) {
        (self.first_after, self.interval)
    }

    /// Returns a timer for one sender of partial answers.
    pub fn timer(&self) -> ProgressTimer {
        ProgressTimer { pace: *self, due: self.first_after, empty_due: self.first_after }
    }
}

/// Tells when the next partial answer is due. Answers without results, which only report how far
/// the query is, have their own schedule. So they never delay an answer with results.
#[derive(Debug)]
pub struct ProgressTimer {
    pace: Pace,
    due: Duration,
    empty_due: Duration,
}

impl ProgressTimer {
    /// Returns true if a partial answer is due. Then the next one is due after half the time that
    /// the query has run so far, but not before `first_after` and not later than `interval`. Cost:
    /// reads the clock.
    pub fn is_due(&mut self) -> bool {
        self.is_due_if(true)
    }

    /// Works like [`is_due`](Self::is_due). `has_something` is false if the partial answer would
    /// have no results. Then it has its own schedule.
    pub fn is_due_if(&mut self, has_something: bool) -> bool {
        let elapsed = self.pace.began.elapsed();
        let is_due = elapsed >= if has_something { self.due } else { self.empty_due };
        if is_due {
            let distance = self.pace.first_after.max(elapsed / 2).min(self.pace.interval);
            self.empty_due = elapsed.saturating_add(distance);
            if has_something {
                self.due = self.empty_due;
            }
        }
        is_due
    }
}

/// The results that became certain since the last partial answer.
#[derive(Debug, Clone, Default)]
pub struct PartialAnswer<T> {
    /// The new results, in the form of the whole answer. The statistics count everything read so
    /// far.
    pub found: T,
    /// The number of row groups that the whole query reads or skips. On a cluster this is an
    /// estimate, since not all of them are known.
    pub row_groups: u64,
}

/// The receiver of a query's partial answers. Clones send to the same receiver.
pub struct Progress<T> {
    pace: Pace,
    report: Arc<dyn Fn(PartialAnswer<T>) -> BoxFuture<'static, ()> + Send + Sync>,
}

impl<T> Progress<T> {
    /// Sends partial answers to `report`, at `pace`. The future of `report` ends when there is room
    /// for another one. Until then the query waits.
    pub fn new(
        pace: Pace,
        report: impl Fn(PartialAnswer<T>) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        Self { pace, report: Arc::new(report) }
    }

    /// Returns the pace of partial answers.
    pub fn pace(&self) -> Pace {
        self.pace
    }

    /// Sends a partial answer.
    pub fn report(&self, answer: PartialAnswer<T>) -> BoxFuture<'static, ()> {
        (self.report)(answer)
    }
}

impl<T> Clone for Progress<T> {
    fn clone(&self) -> Self {
        Self { pace: self.pace, report: self.report.clone() }
    }
}

impl<T> fmt::Debug for Progress<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Progress").field("pace", &self.pace).finish_non_exhaustive()
    }
}

/// Returns true if the stream is known to have ended after the batch that was taken last. The
/// results of this batch need no partial answer, because the whole answer follows at once. Returns
/// false while it is open whether another batch comes.
pub fn is_last<S: Stream>(batches: Pin<&mut Peekable<S>>) -> bool {
    matches!(batches.peek().now_or_never(), Some(None))
}

const REACHED: &str = "reached";

/// Returns how far the node is that sent `batch`, if `batch` is a partial result. For traces, this
/// is the latest start that a trace in a later batch can have. For series, it is the first interval
/// from which on all samples are complete. Returns None for a final result.
pub fn reached(batch: &RecordBatch) -> Option<u64> {
    mark(batch, REACHED)
}

/// Marks `batch` as a partial result and records how far the node is. Errors: `Internal`.
pub fn with_reached(batch: RecordBatch, reached: u64) -> Result<RecordBatch> {
    with_mark(batch, REACHED, reached)
}

/// Adds a number to the metadata of the batch's schema, for the node above. This works only if both
/// nodes run in the same process. Errors: `Internal`.
pub fn with_mark(batch: RecordBatch, name: &str, number: u64) -> Result<RecordBatch> {
    let mut schema = batch.schema_ref().as_ref().clone();
    schema.metadata.insert(name.to_owned(), number.to_string());
    batch
        .with_schema(Arc::new(schema))
        .map_err(|e| Error::internal("marking a batch").with_source(e))
}

/// Returns the number that was added to `batch` under this name.
pub fn mark(batch: &RecordBatch, name: &str) -> Option<u64> {
    batch.schema_ref().metadata().get(name)?.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use arrow::datatypes::Schema;

    use super::*;

    #[test]
    fn partial_answers_are_due_at_the_pace() {
        let mut never = Pace::start(Duration::MAX, Duration::ZERO).timer();
        assert!(!never.is_due());
        let mut once = Pace {
            began: Stopwatch::start(),
            first_after: Duration::from_secs(3600),
            interval: Duration::from_secs(3600),
        }
        .timer();
        (once.due, once.empty_due) = (Duration::ZERO, Duration::ZERO);
        assert!(once.is_due_if(false) && !once.is_due_if(false), "an empty one");
        assert!(once.is_due() && !once.is_due());
        let mut always = Pace::start(Duration::ZERO, Duration::ZERO).timer();
        assert!(always.is_due() && always.is_due());
    }

    #[test]
    fn a_mark_goes_with_its_batch() {
        let batch = RecordBatch::new_empty(Arc::new(Schema::empty()));
        assert_eq!(mark(&batch, "a"), None);
        let batch = with_mark(with_mark(batch, "a", 1).unwrap(), "b", 2).unwrap();
        assert_eq!((mark(&batch, "a"), mark(&batch, "b")), (Some(1), Some(2)));
    }
}
