//! Reads indexed blocks in scan batches, newest first.
//!
//! A scan batch is a small set of open blocks, over which the scan runs as over any other. Index
//! segments are read and blocks are opened only when they are needed. So a search that has found
//! enough reads no more, and no partition has more than two scan batches open, however long its
//! window is.

use std::{
    ops::Range,
    sync::{Arc, Weak},
};

use arrow::record_batch::RecordBatch;
use datafusion::common::runtime::SpawnedTask;
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
    stop,
};
use skein_catalog::{manifest::IndexSegment, ranges::Ranges};
use skein_query::progress::{mark, with_mark};
use skein_source::{
    indexed::{ChosenBlock, IndexedPart, seconds_of},
    set::SourceSet,
    stats::{Pruned, ScanMetrics},
};
use tokio::sync::Mutex;

use super::{
    deadline::{Forecast, ScanDeadline, Verdict, shuffled},
    key_holders::holders_of_keys,
    pace::timer_of,
    required::shortest_trace_nanos,
    scan::{Partition, ScanWork},
    table_pruning::{Pruning, holders_of_missing_durations, table_filters_of},
};

/// The number of row groups in the first scan batch, if the scan may end early.
const FIRST_ROW_GROUPS: u32 = 16;
/// The maximum number of row groups in a scan batch, about 32 full blocks.
const ROW_GROUPS_MAX: u32 = 256;
/// The maximum number of blocks in a scan batch.
const BLOCKS_MAX: usize = 128;
/// The index segments that a scan reads first if it may end early.
const FIRST_SEGMENTS: usize = 2;
/// The growth factor of scan batches, and of the groups of index segments that are read together.
const GROWTH: u32 = 4;
/// Most searches end within this many scan batches, so rollup tables would only delay them.
const UNPRUNED_BATCHES: usize = 2;
/// A full scan of at most this many row groups reads no rollup tables to skip some.
const UNPRUNED_ROW_GROUPS: usize = 100;
/// The bit that lifts a sort key above every duration.
const PREFERRED: u64 = 1 << 63;
const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// A metadata key of a record batch. Its value is the largest sort key in its scan batch and all
/// later ones.
const UNREAD: &str = "unread";

/// If `batch` comes from a scan batch, returns the latest start in the indexed blocks that its
/// partition has not finished. The partition has finished all other sources then.
pub(super) fn unread_in(batch: &RecordBatch) -> Option<u64> {
    mark(batch, UNREAD)
}

/// Returns a time in Unix nanoseconds that no start of a trace or span in `times` exceeds, if that
/// trace or span overlaps `seconds`.
pub(super) fn latest_start(times: &Ranges, seconds: &Range<u64>) -> u64 {
    times.last_in(&(0..seconds.end)).map_or(0, |last| (last + 1).saturating_mul(NANOS_PER_SECOND))
}

/// Returns the latest start in all indexed blocks of `work`, or 0 if it has none.
pub(super) fn latest_indexed(work: &dyn ScanWork) -> u64 {
    let segments = work.sources().indexed().into_iter().flat_map(|part| &part.segments);
    let seconds = seconds_of(work.window());
    let within = segments.filter(|segment| segment.times.overlaps(&seconds));
    within.map(|segment| latest_start(&segment.times, &seconds)).max().unwrap_or(0)
}

/// Runs `work` over a scan batch or a merge batch. `key` is the largest sort key that the partition
/// has not finished.
pub(super) fn run_batch(
    work: &dyn ScanWork,
    set: Arc<SourceSet>,
    key: u64,
    partition: Partition,
) -> BoxStream<'static, Result<RecordBatch>> {
    let is_paced = timer_of(&partition.context).is_some();
    let marked = move |batch| if is_paced { with_mark(batch, UNREAD, key) } else { Ok(batch) };
    work.in_scan_batch(set).run(partition).map(move |batch| batch.and_then(marked)).boxed()
}

/// Returns a batch without rows, which tells partial answers that the partition has finished all sort
/// keys above `key`.
pub(super) fn finished_above(
    work: &dyn ScanWork,
    key: u64,
    partition: &Partition,
) -> Option<Result<RecordBatch>> {
    timer_of(&partition.context)
        .map(|_| with_mark(RecordBatch::new_empty(work.schema()), UNREAD, key))
}

/// The scan batches of one scan. Each partition reads some row groups of every batch.
#[derive(Debug, Default)]
pub(super) struct ScanBatches(Mutex<Option<Planning>>);

#[derive(Debug)]
struct Planning {
    /// The index segments that were not read yet, by ascending sort key.
    segments: Vec<(u64, Arc<IndexSegment>)>,
    segments_at_once: usize,
    /// The blocks not yet assigned to a scan batch, by ascending sort key, unless `forecast` has had
    /// them shuffled.
    blocks: Vec<(u64, ChosenBlock)>,
    row_groups: u32,
    scan_batches: Vec<Arc<ScanBatch>>,
    is_complete: bool,
    /// The serials of the index segments whose rollup tables have pruned `blocks`.
    pruned: Ranges,
    /// The number of traces in the blocks of all scan batches.
    traces: u64,
    watch: Stopwatch,
    forecast: Forecast,
}

#[derive(Debug)]
struct ScanBatch {
    key: u64,
    blocks: Vec<ChosenBlock>,
    /// The number of traces in the blocks of earlier scan batches.
    traces_before: u64,
    opened: Mutex<Weak<SourceSet>>,
}

impl Planning {
    fn new(work: &dyn ScanWork, part: &IndexedPart) -> Self {
        let seconds = seconds_of(work.window());
        let within = part.segments.iter().filter(|segment| segment.times.overlaps(&seconds));
        let key = |segment: &IndexSegment| work.sort_key_max(&segment.times, u64::MAX);
        let mut segments: Vec<_> = within.map(|segment| (key(segment), segment.clone())).collect();
        segments.sort_by_key(|(key, _)| *key);
        let (segments_at_once, row_groups) = if work.ends_early() {
            (FIRST_SEGMENTS, FIRST_ROW_GROUPS)
        } else {
            (usize::MAX, ROW_GROUPS_MAX)
        };
        let (blocks, scan_batches) = Default::default();
        Self {
            segments,
            segments_at_once,
            blocks,
            row_groups,
            scan_batches,
            is_complete: false,
            pruned: Ranges::default(),
            traces: 0,
            watch: Stopwatch::start(),
            forecast: Forecast::default(),
        }
    }

    /// Reads index segments until none that is left can have the next block.
    async fn read_segments(&mut self, work: &dyn ScanWork, metrics: &ScanMetrics) -> Result<()> {
        loop {
            let next = self.blocks.last().map_or(0, |(key, _)| *key).max(work.sort_key_min());
            if self.segments.last().is_none_or(|(key, _)| *key < next) {
                return Ok(());
            }
            let from = self.segments.len().saturating_sub(self.segments_at_once);
            let segments: Vec<_> = self.segments[from..].iter().map(|(_, it)| it.clone()).collect();
            let (seconds, required) = (seconds_of(work.window()), work.required());
            work.before_blocks(metrics).await?;
            let mut blocks = work.sources().blocks_of(&segments, seconds, &required).await?;
            let keys = work.required_keys();
            if !keys.is_empty() && !blocks.is_empty() {
                let holders = holders_of_keys(work.sources(), &segments, &keys).await?;
                blocks.retain(|block| holders.contains(block.visible.block.serial));
            }
            let preferred = if work.prefers_missing_durations() {
                holders_of_missing_durations(work.sources(), &segments, blocks.clone()).await?
            } else {
                Ranges::default()
            };
            // Change the lists only now. The partition that asks may be dropped while it waits.
            self.segments.truncate(from);
            self.segments_at_once = self.segments_at_once.saturating_mul(GROWTH as usize);
            let shortest = work.span_filters().iter().map(shortest_trace_nanos).max().unwrap_or(0);
            for mut block in blocks {
                metrics.block(block.meta().data_bytes);
                if block.visible.block.longest_trace_nanos < shortest {
                    metrics.pruned(Pruned::Columns, block.meta().row_groups.into());
                } else if work.needs_block(&mut block) {
                    let own = &block.visible.block;
                    let key = work.sort_key_max(&own.times, own.longest_trace_nanos);
                    let key = if preferred.contains(own.serial) { key | PREFERRED } else { key };
                    self.blocks.push((key, block));
                }
            }
            self.blocks.sort_by_key(|(key, block)| (*key, block.visible.block.serial));
        }
    }

    /// Returns true if the scan is long enough for rollup tables to pay off.
    fn is_long(&self, work: &dyn ScanWork) -> bool {
        let row_groups = self.blocks.iter().map(|(_, block)| {
            block.groups.as_ref().map_or(block.meta().row_groups as usize, Vec::len)
        });
        self.scan_batches.len() >= UNPRUNED_BATCHES
            || !work.ends_early() && row_groups.sum::<usize>() > UNPRUNED_ROW_GROUPS
    }

    /// Removes the row groups from `blocks` that rollup tables rule out. Returns false if there were
    /// no further tables to read.
    async fn prune(&mut self, work: &dyn ScanWork, metrics: &ScanMetrics) -> Result<bool> {
        let filters = table_filters_of(work);
        let Some(part) = work.sources().indexed().filter(|_| !filters.is_empty()) else {
            return Ok(false);
        };
        let needless = self.blocks.partition_point(|(key, _)| *key < work.sort_key_min());
        let serials =
            Ranges::of(self.blocks[needless..].iter().map(|it| it.1.visible.block.serial));
        let (serials, mut segments) = (serials.without(&self.pruned), part.segments.clone());
        segments.retain(|it| it.table_directory().is_some() && it.serials.meets(&serials));
        if segments.is_empty() {
            return Ok(false);
        }
        let mut prunings = Vec::new();
        for filter in &filters {
            prunings.push(Pruning::read(work.sources(), &segments, &serials, filter).await?);
        }
        self.pruned = segments.iter().fold(self.pruned.clone(), |all, it| all.with(&it.serials));
        self.blocks.retain_mut(|(_, block)| {
            let is_kept = !serials.contains(block.visible.block.serial)
                || prunings.iter().all(|it| it.keep_matching(block));
            if !is_kept {
                metrics.pruned(Pruned::Columns, block.meta().row_groups.into());
            }
            is_kept
        });
        Ok(true)
    }

    /// Errors: `Invalid` if the remaining blocks plainly cannot be read in time.
    fn check_deadline(&mut self, work: &dyn ScanWork, deadline: &ScanDeadline) -> Result<()> {
        let blocks = self.blocks.len();
        match self.forecast.judge(deadline.timeout(), self.watch.elapsed(), blocks) {
            Verdict::Continue => {}
            Verdict::Shuffle => {
                // Sort keys would no longer ascend, so none may rule out a block.
                self.blocks.iter_mut().for_each(|(key, _)| *key = u64::MAX);
                self.blocks.sort_by_key(|(_, block)| shuffled(block.visible.block.serial));
            }
            Verdict::Sort => self.blocks.sort_by_key(|(_, block)| block.visible.block.serial),
            Verdict::Hopeless(needed) => {
                return Err(deadline.missed(blocks, needed, &work.advice()));
            }
        }
        Ok(())
    }

    /// Adds the next scan batch, or finds that there is none.
    async fn add_scan_batch(
        &mut self,
        work: &dyn ScanWork,
        deadline: Option<&ScanDeadline>,
        metrics: &ScanMetrics,
    ) -> Result<()> {
        self.read_segments(work, metrics).await?;
        while self.is_long(work) && self.prune(work, metrics).await? {
            self.read_segments(work, metrics).await?;
        }
        let needless = self.blocks.partition_point(|(key, _)| *key < work.sort_key_min());
        let dropped = self.blocks.drain(..needless).map(|(_, block)| block.meta().row_groups);
        metrics.pruned(Pruned::Limit, dropped.map(u64::from).sum());
        if let Some(deadline) = deadline {
            self.check_deadline(work, deadline)?;
        }
        let Some(&(key, _)) = self.blocks.last() else {
            self.is_complete = true;
            return Ok(());
        };
        let (mut blocks, mut row_groups, traces_before) = (Vec::new(), 0, self.traces);
        while row_groups < self.row_groups
            && blocks.len() < BLOCKS_MAX
            && let Some((_, block)) = self.blocks.pop()
        {
            // All row groups count, also if few are read, because opening the block costs the same.
            row_groups += block.meta().row_groups;
            self.traces += block.meta().total_traces;
            blocks.push(block);
        }
        self.row_groups = (self.row_groups * GROWTH).min(ROW_GROUPS_MAX);
        self.scan_batches.push(Arc::new(ScanBatch {
            key,
            blocks,
            traces_before,
            opened: Mutex::default(),
        }));
        Ok(())
    }
}

/// An open scan batch, and its largest sort key.
type OpenScanBatch = Option<(Arc<SourceSet>, u64)>;

impl ScanBatches {
    /// Opens scan batch `number`, unless another partition has it open. Returns None after the last
    /// one.
    async fn open(
        &self,
        work: &dyn ScanWork,
        number: usize,
        deadline: Option<&ScanDeadline>,
        metrics: &ScanMetrics,
    ) -> Result<OpenScanBatch> {
        let Some(part) = work.sources().indexed() else { return Ok(None) };
        let scan_batch = {
            let mut planning = self.0.lock().await;
            let planning = planning.get_or_insert_with(|| Planning::new(work, part));
            while planning.scan_batches.len() <= number && !planning.is_complete {
                planning.add_scan_batch(work, deadline, metrics).await?;
            }
            planning.scan_batches.get(number).cloned()
        };
        let Some(scan_batch) = scan_batch else { return Ok(None) };
        let mut opened = scan_batch.opened.lock().await;
        let set = match opened.upgrade() {
            Some(set) => set,
            None => {
                work.sources()
                    .scan_batch(scan_batch.blocks.clone(), scan_batch.traces_before)
                    .await?
            }
        };
        *opened = Arc::downgrade(&set);
        Ok(Some((set, scan_batch.key)))
    }

    /// Returns the record batches of one partition over all scan batches.
    pub(super) fn batches(
        self: Arc<Self>,
        work: Arc<dyn ScanWork>,
        partition: Partition,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let (is_paced, reads_ahead) = (timer_of(&partition.context).is_some(), !work.ends_early());
        let opening = {
            let (work, metrics) = (work.clone(), partition.metrics.clone());
            let deadline =
                ScanDeadline::of(&partition.context).filter(|_| reads_ahead && !is_paced);
            move |number: usize| {
                let deadline = deadline.clone();
                let (scan_batches, work, metrics) = (self.clone(), work.clone(), metrics.clone());
                let reads = metrics.store.clone();
                reads.count(async move {
                    scan_batches.open(&*work, number, deadline.as_ref(), &metrics).await
                })
            }
        };
        let first = reads_ahead.then(|| SpawnedTask::spawn(opening(0)));
        let scan_batches = stream::try_unfold((0, first), move |(number, ahead)| {
            let opening = opening.clone();
            async move {
                stop::check()?;
                let scan_batch = match ahead {
                    Some(task) => {
                        task.await.map_err(|e| Error::internal("opening blocks").with_source(e))?
                    }
                    None => opening(number).await,
                };
                let next = || reads_ahead.then(|| SpawnedTask::spawn(opening(number + 1)));
                Ok::<_, Error>(scan_batch?.map(|scan_batch| (scan_batch, (number + 1, next()))))
            }
        });
        let run = move |(set, key)| run_batch(&*work, set, key, partition.clone());
        scan_batches.map_ok(run).try_flatten().boxed()
    }
}
