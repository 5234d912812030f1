//! Drives one partition of a metrics scan, and decides when its series are sent.

use std::sync::Arc;

use arrow::record_batch::RecordBatch;
use futures::FutureExt;
use skein_base::{clock::Stopwatch, error::Result, memory::Reservation};
use skein_query::progress::{ProgressTimer, mark, with_mark};
use skein_series::{batch, compare::budget::partition_bytes_max, observe::Observer};
use skein_source::set::ScanUnit;

use super::{
    HELD, MetricsWork,
    row_groups::{Observed, Scan},
};
use crate::{pace::timer_of, read_ahead::ReadAhead, scan::Partition};

/// The name of the number in the metadata of a batch that says how many row groups of the partition
/// are covered so far.
const ROW_GROUPS: &str = "row_groups";

/// Returns how many row groups of its partition `batch` and the batches before it cover. Returns
/// None if the batch has no mark.
pub fn row_groups_in(batch: &RecordBatch) -> Option<usize> {
    usize::try_from(mark(batch, ROW_GROUPS)?).ok()
}

/// The state of one running partition.
pub(super) struct Running {
    scan: Arc<Scan>,
    /// The row groups that are left. None before the start.
    units: Option<ReadAhead<ScanUnit, Observed>>,
    observer: Observer,
    timer: Option<ProgressTimer>,
    /// True if series may only be sent after everything was read. Until then the partition only
    /// sends marks, so that clients see that the query is running.
    whole_only: bool,
    observed: usize,
    ended: bool,
}

impl Running {
    pub(super) fn new(work: Arc<MetricsWork>, partition: Partition) -> Self {
        let observer = work.observer(Reservation::new(HELD, partition.pool()));
        let timer = timer_of(&partition.context);
        let scan = Arc::new(Scan::new(work, partition, &observer));
        // `compare()` has no partial answers, and its series are large. So the partitions add them
        // up concurrently and send them once.
        let whole_only = scan.hints.is_some();
        Self { scan, units: None, observer, timer, whole_only, observed: 0, ended: false }
    }

    /// Returns the next batch. If the next row group has many series of its own, these are the
    /// batch. The series of all other row groups are returned together when progress is due, and at
    /// the end of the partition. Returns None after that.
    pub(super) async fn next(&mut self) -> Result<Option<RecordBatch>> {
        if self.ended {
            return Ok(None);
        }
        let watch = Stopwatch::start();
        // Batches have no mark while the observer has series. If only large batches follow, there
        // would be no progress until the end.
        let is_waiting = !self.whole_only && !self.observer.is_empty();
        if is_waiting && self.timer.as_mut().is_some_and(|timer| timer.is_due_if(true)) {
            return self.output(watch).map(Some);
        }
        while let Some(observed) = self.next_row_group().await? {
            self.observed += 1;
            match observed {
                // The series of a sample are scaled when they leave the observer.
                Observed::Series(series) if self.whole_only || self.scan.work.factor > 1 => {
                    self.observer.merge(&series)?
                }
                Observed::Series(series) => {
                    if !self.observer.merge_if_small(&series)? {
                        return self.emit(series, watch).map(Some);
                    }
                }
                Observed::Unread(unit) => drop(self.scan.add(unit, &mut self.observer).await?),
                Observed::Nothing => {}
            }
            if let Some(hints) = &self.scan.hints {
                hints.learn(&mut self.observer, &self.scan.work.indexed.distinct_values);
                let partition = &self.scan.partition;
                if self.observer.reserved_bytes()
                    > partition_bytes_max(partition.pool(), partition.place().1)
                {
                    return self.output(watch).map(Some);
                }
            }
            if self.timer.as_mut().is_some_and(|timer| timer.is_due_if(!self.whole_only)) {
                return if self.whole_only { self.nothing_yet(watch) } else { self.output(watch) }
                    .map(Some);
            }
        }
        self.ended = true;
        self.output(watch).map(Some)
    }

    async fn next_row_group(&mut self) -> Result<Option<Observed>> {
        if self.units.is_none() {
            let scan = self.scan.clone();
            let read = move |unit| {
                let scan = scan.clone();
                async move { scan.observe(unit).await }.boxed()
            };
            self.units = Some(self.scan.partition.row_groups(&*self.scan.work, read).await?);
        }
        match &mut self.units {
            Some(units) => units.next().await,
            None => Ok(None),
        }
    }

    fn output(&mut self, watch: Stopwatch) -> Result<RecordBatch> {
        let batch = self.observer.take_partial().scaled(self.scan.work.factor).to_batch()?;
        self.emit(batch, watch)
    }

    /// Counts a batch that leaves the node, and marks it with the progress of the partition.
    fn emit(&self, batch: RecordBatch, watch: Stopwatch) -> Result<RecordBatch> {
        self.scan.metrics().busy(watch.elapsed());
        self.scan.metrics().output(batch.num_rows());
        // Do not mark the batch while other series wait in the observer: their row groups are
        // counted in `observed`, but the nodes above do not have them yet.
        let is_marked = self.timer.is_some() && !self.whole_only && self.observer.is_empty();
        if is_marked { with_mark(batch, ROW_GROUPS, self.observed as u64) } else { Ok(batch) }
    }

    /// Returns an empty batch, so that the nodes above can report that the query is still running.
    fn nothing_yet(&self, watch: Stopwatch) -> Result<RecordBatch> {
        self.scan.metrics().busy(watch.elapsed());
        with_mark(RecordBatch::new_empty(batch::schema()), ROW_GROUPS, 0)
    }
}
