//! Counts spans per step of time, operation, status and size of duration.
//!
//! Counting by operation is expensive, and consecutive analyses have nearly the same steps. So a read
//! begins with a cheaper query for the total number of spans per step. A step whose total is that of its
//! cache entry is taken from the [cache](super::cache). Only the others are counted: the newest steps,
//! and those that have gained late spans.
//!
//! The first read of a time that is wholly indexed needs no such query if it scans the blocks, because the
//! scan finds the totals too. While the index stays the same, later reads keep these totals up to the first
//! step with unindexed spans, and query only the rest.
//!
//! A time with unindexed spans is recent and will probably be read again, so its query is made at once,
//! and leaves its results in the series cache.
//!
//! A table has a bounded number of operations. Beyond it, the services with the most span names are
//! *folded*: counted as a whole, without names.
//!
//! | module | job |
//! |---|---|
//! | `cells` | the counts of one operation |
//! | `table` | the counts, with a bounded number of operations |
//! | `scanned` | counts rows: those of unindexed spans, and of a few indexed blocks |
//! | `indexed` | counts many indexed blocks, with metrics queries that rollups answer |
//! | `sort` | a counting sort |

mod cells;
mod indexed;
mod scanned;
mod sort;
mod table;

use std::{
    ops::Range,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use skein_base::{
    error::Result,
    time::{Window, intervals::Intervals},
};
use skein_changes::{CountSeries, Steps};
use skein_query::MetricsRequest;

use self::table::CountTable;
use super::{
    Analysis,
    cache::{AnalysisCache, digest_of_index},
};
use crate::run_metrics::metrics_over;

/// Row groups with late spans are read for each run of steps, so more runs are counted as one.
const RUNS_MAX: usize = 3;
/// A run of up to this many steps has the memory to count more operations apart.
const SHORT_RUN_STEPS: usize = 8;
/// A tenant with folded services may have no rollups, and hours of its spans may outlast a query's
/// timeout. Above this many spans, each run is cut into parts. The next analysis then continues with
/// the parts that are not in the cache yet.
const UNDIVIDED_SPANS_MAX: u64 = 20_000_000;
const PART_STEPS: usize = 12;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The counts of one analysis. Its first read must be that of the window.
pub(super) struct Counter {
    window: Window,
    /// The services that the window has folded. All later reads fold them too, so that their counts can
    /// be compared with those of the window.
    folded: OnceLock<Vec<Arc<str>>>,
    is_degraded: AtomicBool,
}

impl Counter {
    pub(super) fn new(window: Window) -> Self {
        Self { window, folded: OnceLock::new(), is_degraded: AtomicBool::new(false) }
    }

    /// Returns true if a read has folded services for lack of memory.
    pub(super) fn is_degraded(&self) -> bool {
        self.is_degraded.load(Relaxed)
    }

    /// Returns the counts of `steps`. Errors: those of the sources, `Exhausted`.
    pub(super) async fn read(&self, analysis: &Analysis, steps: Steps) -> Result<Vec<CountSeries>> {
        if steps.len == 0 {
            return Ok(Vec::new());
        }
        let read = Read {
            analysis,
            steps,
            folded: self.folded.get().map_or(&[][..], Vec::as_slice),
            cache: AnalysisCache::of(&analysis.sources, self.window),
        };
        let table = match read.first_scan().await? {
            Some(table) => table,
            None => read.table(&read.totals().await?).await?,
        };
        self.folded.get_or_init(|| table.folded_services());
        self.is_degraded.fetch_or(table.is_degraded, Relaxed);
        table.into_series(steps.len, &analysis.memory)
    }
}

/// One read of counts.
struct Read<'a> {
    analysis: &'a Analysis,
    steps: Steps,
    /// The services that are folded from the start.
    folded: &'a [Arc<str>],
    cache: Option<AnalysisCache<'a>>,
}

impl Read<'_> {
    /// Counts all steps without a query for their totals. Returns None if the cache has some of them, or
    /// unless all their spans are in a few indexed blocks.
    async fn first_scan(&self) -> Result<Option<CountTable>> {
        let intervals = self.intervals(0..self.steps.len)?;
        let Some(spans) = scanned::spans_if_all_indexed(self.analysis, intervals).await? else {
            return Ok(None);
        };
        let is_folding = !self.folded.is_empty();
        if self.cache.as_ref().is_some_and(|cache| cache.has_any_counts(self.steps, is_folding)) {
            return Ok(None);
        }
        let mut table = CountTable::new(self.folded, &self.analysis.memory);
        let found = scanned::count_few_indexed(self.analysis, intervals, spans, &mut table).await?;
        let Some(totals) = found else { return Ok(None) };
        table.finish_scan()?;
        self.keep(0..self.steps.len, &table, &totals);
        if let Some(cache) = &self.cache {
            cache.put_indexed_totals(self.steps, digest_of_index(&self.analysis.sources)?, &totals);
        }
        Ok(Some(table))
    }

    /// Returns the number of spans in each step.
    async fn totals(&self) -> Result<Vec<u64>> {
        let mut totals = self.unchanged_totals().await?;
        if totals.len() < self.steps.len {
            let intervals = self.intervals(totals.len()..self.steps.len)?;
            totals.extend(query_totals(self.analysis, intervals).await?);
        }
        Ok(totals)
    }

    /// Returns the totals of the first steps, as far as those of a [first scan](Self::first_scan) still hold.
    async fn unchanged_totals(&self) -> Result<Vec<u64>> {
        let sources = &self.analysis.sources;
        // A copy of an oversized trace hides indexed rows, although the trace is not merged.
        let Some(cache) = self.cache.as_ref().filter(|_| sources.oversized.is_empty()) else {
            return Ok(Vec::new());
        };
        let mut totals = cache.indexed_totals(self.steps, digest_of_index(sources)?);
        // A binary search, in which the steps before `indexed` are known to have only indexed spans.
        let mut indexed = 0;
        while indexed < totals.len() {
            let end = (indexed + totals.len()).div_ceil(2);
            match scanned::spans_if_all_indexed(self.analysis, self.intervals(0..end)?).await? {
                Some(_) => indexed = end,
                None => totals.truncate(end - 1),
            }
        }
        Ok(totals)
    }

    fn intervals(&self, run: Range<usize>) -> Result<Intervals> {
        let step = u64::from(self.steps.step_seconds) * NANOS_PER_SECOND;
        let start = u64::from(self.steps.start_seconds) * NANOS_PER_SECOND;
        Intervals::ending_at(start + step * run.start as u64, start + step * run.end as u64, step)
    }

    /// `totals` has the number of spans in each step.
    async fn table(&self, totals: &[u64]) -> Result<CountTable> {
        let mut cached = Vec::new();
        let mut changed = Vec::new();
        for step in (0..self.steps.len).filter(|&step| totals[step] > 0) {
            match self.cached_counts(step, totals[step]) {
                Some(counts) => cached.push((step, counts)),
                None => changed.push(step),
            }
        }
        let is_refresh = !cached.is_empty();
        let runs = self.runs(&changed, totals, is_refresh);

        let mut table = CountTable::new(self.folded, &self.analysis.memory);
        for (step, counts) in cached {
            if !runs.iter().any(|run| run.contains(&step)) {
                table.add_encoded(step, &counts)?;
            }
        }
        for run in runs {
            let spans: u64 = totals[run.clone()].iter().sum();
            let counted = self.count(run.clone(), spans, is_refresh).await?;
            self.keep(run.clone(), &counted, totals);
            if run.len() == self.steps.len {
                table = counted;
                break;
            }
            table.is_degraded |= counted.is_degraded;
            for (step, counts) in run.zip(counted.encoded_steps()) {
                table.add_encoded(step, &counts)?;
            }
        }
        table.limit_operations();
        Ok(table)
    }

    fn cached_counts(&self, step: usize, spans: u64) -> Option<Vec<u8>> {
        let cache = self.cache.as_ref()?;
        cache.counts(&cache.slot(self.steps, step, spans, !self.folded.is_empty()))
    }

    /// Puts the steps of `run` into the cache, unless lack of memory has cost them their names.
    fn keep(&self, run: Range<usize>, counted: &CountTable, totals: &[u64]) {
        let Some(cache) = self.cache.as_ref().filter(|_| !counted.is_degraded) else { return };
        let has_all_names = counted.folded_services().is_empty();
        for (step, counts) in run.zip(counted.encoded_steps()).filter(|it| totals[it.0] > 0) {
            let slot = cache.slot(self.steps, step, totals[step], !self.folded.is_empty());
            cache.put_counts(&slot, &counts, has_all_names);
        }
    }

    /// Returns the ranges of steps to count, which cover the ascending steps `changed`.
    fn runs(&self, changed: &[usize], totals: &[u64], is_refresh: bool) -> Vec<Range<usize>> {
        let hull = |steps: &[usize]| steps[0]..steps[steps.len() - 1] + 1;
        let is_next = |one: &usize, other: &usize| one + 1 == *other;
        let spans: u64 = changed.iter().map(|&step| totals[step]).sum();
        if changed.is_empty() {
            Vec::new()
        } else if !self.folded.is_empty() && spans > UNDIVIDED_SPANS_MAX {
            changed.chunk_by(is_next).flat_map(|run| run.chunks(PART_STEPS)).map(hull).collect()
        } else if !is_refresh {
            std::iter::once(0..self.steps.len).collect()
        } else if changed.chunk_by(is_next).count() > RUNS_MAX {
            vec![hull(changed)]
        } else {
            changed.chunk_by(is_next).map(hull).collect()
        }
    }

    /// Counts all sources in the steps of `run`, which have this many `spans`. The first step of the table
    /// is that of the run.
    async fn count(&self, run: Range<usize>, spans: u64, is_refresh: bool) -> Result<CountTable> {
        let mut table = CountTable::new(self.folded, &self.analysis.memory);
        if is_refresh && run.len() <= SHORT_RUN_STEPS {
            table.defer_folding();
        }
        let intervals = self.intervals(run)?;

        scanned::count_unindexed(self.analysis, intervals, &mut table).await?;
        let is_counted = scanned::count_few_indexed(self.analysis, intervals, spans, &mut table)
            .await?
            .is_some();
        table.finish_scan()?;
        if !is_counted {
            Box::pin(indexed::count(self.analysis, intervals, &mut table)).await?;
        }
        Ok(table)
    }
}

/// Returns the number of spans in each interval.
async fn query_totals(analysis: &Analysis, intervals: Intervals) -> Result<Vec<u64>> {
    let Analysis { context, partitions, metrics, .. } = analysis;
    let request = MetricsRequest::new("{ } | count_over_time()", intervals);
    let sources = analysis.unmerged().await?.clone();
    let found = Box::pin(metrics_over(sources, &request, None, *partitions, context)).await?;
    metrics.add(&found.stats);
    let mut totals = vec![0; intervals.count()];
    for series in &found.series {
        totals.iter_mut().zip(&series.values).for_each(|(total, &spans)| *total += spans as u64);
    }
    Ok(totals)
}
