//! Turns the spans of a row group into series, or takes these from the cache.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use arrow::{buffer::BooleanBuffer, record_batch::RecordBatch};
use futures::FutureExt;
use skein_base::{
    error::{ErrorKind, Result},
    memory::Reservation,
    stop,
    time::intervals::Intervals,
};
use skein_catalog::ranges::Ranges;
use skein_eval::{ColumnNeeds, Frame, active_rows};
use skein_series::{
    cache::{Found, PartialCache, Slot},
    compare::{Compared, needs_of_intrinsics},
    observe::{Observer, Reuse},
};
use skein_source::{
    SourceRef,
    set::{ScanUnit, Trees, of_row_group},
    stats::{Pruned, ScanMetrics},
};
use skein_spans::schema::Column;
use skein_summary::tables::{TableGroup, rows_starting_in};
use skein_traceql::MetricsFunction;

use super::{HELD, MetricsWork};
use crate::{cached_groups::queried_group, compare_hints::CompareHints, scan::Partition};

/// The result of looking at one row group.
pub(super) enum Observed {
    /// The series of this row group alone, from the cache or just computed.
    Series(RecordBatch),
    /// The row group was not read. Its spans must be added to the partition's observer.
    Unread(ScanUnit),
    /// The row group has no matching spans.
    Nothing,
}

/// The parts of a running partition that all its row groups share.
pub(super) struct Scan {
    pub(super) work: Arc<MetricsWork>,
    /// How other queries can reuse the series of a row group. None if they cannot.
    reuse: Option<Reuse>,
    /// None unless the function is `compare()`.
    pub(super) hints: Option<Arc<CompareHints>>,
    pub(super) partition: Partition,
    /// True if the last row group that was read had a match.
    has_matched: AtomicBool,
}

impl Scan {
    pub(super) fn new(work: Arc<MetricsWork>, partition: Partition, observer: &Observer) -> Self {
        let reuse = work.reuse(observer);
        let hints = matches!(work.function, MetricsFunction::Compare { .. })
            .then(|| work.indexed.hints.lock().entry(partition.place().0).or_default().clone());
        Self { work, reuse, hints, partition, has_matched: false.into() }
    }

    pub(super) fn metrics(&self) -> &ScanMetrics {
        &self.partition.metrics
    }

    /// Takes the series of a row group from the cache, or computes them and puts them there. This runs
    /// for several row groups at the same time, so it must not change the state of the partition.
    pub(super) async fn observe(&self, unit: ScanUnit) -> Result<Observed> {
        stop::check()?;
        let source = &self.work.sources.sources().await?[unit.source];
        if let Some(why) = self.work.pipeline.ruled_out_by_index(source, unit.group) {
            self.metrics().pruned(why, 1);
            return Ok(Observed::Nothing);
        }
        let Some((cache, slot)) = self.cache_slot(unit, source) else {
            return self.observe_without_cache(unit, source).await;
        };
        let known = || self.hints.as_deref().map(CompareHints::high_cardinality);
        let slot = slot.knowing(known());
        match cache.get(&slot)? {
            Found::Series(series) => {
                self.metrics().row_group_cached();
                Ok(Observed::Series(series))
            }
            Found::TooLarge => self.observe_without_cache(unit, source).await,
            Found::Nothing => {
                let mut own = self.observer_in(*slot.own());
                match self.add(unit, &mut own).await {
                    // The next query skips this row group as fast again, so an entry would waste
                    // space in the cache.
                    Ok(false) => Ok(Observed::Nothing),
                    Ok(true) => {
                        let series = own.take_partial().compacted().to_batch()?;
                        // More attributes may have become known while the row group was read.
                        Ok(Observed::Series(cache.put(slot.knowing(known()), &series)?))
                    }
                    // The cache needs the series of all times in the row group, and there was too
                    // little memory for these. Remember that for a while, so that the next query
                    // computes only its own intervals.
                    Err(error) if error.kind() == ErrorKind::Exhausted => {
                        cache.put_too_large(slot);
                        Ok(Observed::Unread(unit))
                    }
                    Err(error) => Err(error),
                }
            }
        }
    }

    /// Handles a row group whose series are not cached. If the store is slow to answer, computes
    /// series for this row group alone, so that it can be read at the same time as others. Otherwise
    /// reads nothing yet, because it is cheaper to add its spans to the partition's observer later.
    async fn observe_without_cache(&self, unit: ScanUnit, source: &SourceRef) -> Result<Observed> {
        if source.bytes_per_wait() == 0 {
            return Ok(Observed::Unread(unit));
        }
        let mut own = self.observer_in(self.work.intervals);
        self.add(unit, &mut own).await?;
        if own.is_empty() {
            return Ok(Observed::Nothing);
        }
        Ok(Observed::Series(own.take_partial().to_batch()?))
    }

    fn rows_without_trees(&self, unit: ScanUnit, source: &SourceRef) -> &[Range<usize>] {
        of_row_group(
            self.work.sources.rows_without_trees(unit.source),
            &source.row_groups()[unit.group],
        )
    }

    /// Returns an observer for one row group.
    fn observer_in(&self, intervals: Intervals) -> Observer {
        let memory = || Reservation::new(HELD, self.partition.pool());
        self.work.observer(memory()).in_intervals(intervals, memory())
    }

    /// Adds the spans of a row group to `observer`. Returns false if it was skipped without reading
    /// a column, a dictionary or a bloom filter.
    pub(super) async fn add(&self, unit: ScanUnit, observer: &mut Observer) -> Result<bool> {
        stop::check()?;
        let source = &self.work.sources.sources().await?[unit.source];
        let pruned = self.scan(unit, source, observer).await?;
        match pruned {
            Some(why) => self.metrics().pruned(why, 1),
            None => self.metrics().row_group(source.row_groups()[unit.group].rows.into()),
        }
        Ok(matches!(pruned, Some(Pruned::Bloom) | None))
    }

    /// Returns the place of a row group's series in the cache. Returns None if the series cannot be
    /// cached: the cache is off, all rows are excluded, the series may still change, as those of
    /// live spans do, or other queries cannot reuse them.
    fn cache_slot(&self, unit: ScanUnit, source: &SourceRef) -> Option<(&PartialCache, Slot)> {
        let cache = self.work.cache()?;
        let Reuse { shape, by_window } = self.reuse.as_ref()?;
        let queried = queried_group(&self.work.sources, unit, source)?;
        let rows = queried.rows;
        let mut shape = shape.clone();
        let starts = Ranges::seconds(rows.trace_start_min.saturating_sub(1), rows.trace_end_max);
        let (covered, unweighted) = (self.work.covered_in(unit), self.work.unweighted_in(unit));
        for (name, seconds) in [("covered", covered), ("unweighted", unweighted)] {
            if let Some(seconds) = seconds {
                // The seconds outside the row group change whenever the time range moves.
                let mut hasher = DefaultHasher::new();
                Ranges::from_iter([starts.clone()]).common(seconds).hash(&mut hasher);
                shape = format!("{shape} | {name} {}", hasher.finish()).into();
            }
        }
        if matches!(self.work.sources.trees, Trees::Only) {
            shape = format!("{shape} | trees").into();
        } else if let parts @ [_, ..] = self.rows_without_trees(unit, source) {
            let mut hasher = DefaultHasher::new();
            parts.hash(&mut hasher);
            shape = format!("{shape} | without trees {}", hasher.finish()).into();
        }
        Some((cache, cache.slot(queried, &shape, &self.work.intervals, *by_window)?))
    }

    /// Works like [`Observer::compared`], but takes the span attributes from `table`, unless the block is
    /// cheaper. If `frame` `lacks_starts`, these come from the same place.
    async fn compared_with(
        &self,
        table: &TableGroup<'_>,
        frame: &mut Frame,
        rows: &BooleanBuffer,
        lacks_starts: bool,
        observer: &mut Observer,
    ) -> Result<Option<Compared>> {
        let mut listed = None;
        if Compared::are_few(rows.count_set_bits(), frame) {
            let numbers: Vec<u32> = rows.set_indices().map(|row| row as u32).collect();
            listed = table.list(frame, &numbers, self.metrics()).await?;
        }
        if let Some(hints) = &self.hints {
            hints.note_table(listed.is_some());
        }
        let Some(mut listed) = listed else {
            let starts = ColumnNeeds { columns: vec![Column::StartOffset], events: Vec::new() };
            frame.load_rows(&starts, rows, self.metrics()).await?;
            return observer.compared(frame, rows);
        };
        if lacks_starts {
            listed.provide_starts(frame)?;
        }
        let Some(mut compared) = observer.compared(frame, rows)? else { return Ok(None) };
        compared.timed = lacks_starts.then(|| std::mem::take(&mut listed.timed));
        observer.use_listed(&mut compared, listed);
        self.work.indexed.listed_groups.fetch_add(1, Relaxed);
        Ok(Some(compared))
    }

    /// Reads a row group and adds its spans to `observer`. If the row group was skipped, returns
    /// the reason.
    async fn scan(
        &self,
        unit: ScanUnit,
        source: &SourceRef,
        observer: &mut Observer,
    ) -> Result<Option<Pruned>> {
        let excluded = self.work.sources.excluded_rows(unit.source, source);
        let (metrics, pipeline) = (self.metrics(), &self.work.pipeline);
        let (mut expected, mut needs) =
            (pipeline.needs(source), observer.needs(source, unit.group));
        let (covered, unweighted) = (self.work.covered_in(unit), self.work.unweighted_in(unit));
        if covered.or(unweighted).is_some() {
            needs.add(Column::StartOffset);
        }
        let table = match &self.hints {
            Some(hints) if hints.tries_table() => self.work.table_group(unit).boxed().await?,
            _ => None,
        };
        if table.is_some() {
            needs.add(Column::Resource);
            // These lie between the other columns, so a second request would fetch both again.
            expected.add_all(&needs_of_intrinsics(source));
        }
        // If spans may lack starts, other fields depend on this column too.
        let lacks_starts = table.is_some()
            && observer.compares_whole_seconds(&self.work.intervals)
            && !source.may_lack_starts();
        if lacks_starts {
            needs.columns.retain(|it| *it != Column::StartOffset);
        }
        expected.add_all(&needs);
        let mut frame =
            Frame::new(source.clone(), unit.group, None, self.partition.pool()).expecting(expected);
        let active = active_rows(&mut frame, unit.group, None, excluded, metrics).await?;
        if active.count_set_bits() == 0 {
            // All rows belong to split traces, which are read from the merged source instead.
            frame.rule_out(Pruned::SplitTraces);
        } else if let Some(hints) =
            self.hints.as_ref().filter(|_| table.is_none() && source.bytes_per_wait() > 0)
        {
            observer.assume(&hints.high_cardinality())?;
            let likely = hints.likely_needs(&frame, observer);
            if let Some(likely) = likely {
                frame.prefetch(likely, metrics).await?;
            }
        }
        let is_one_term = matches!(pipeline.filters(), [filter] if filter.terms.len() == 1);
        if is_one_term && self.has_matched.load(Relaxed) && active.count_set_bits() > 0 {
            // A filter does not keep the columns that it tests. If a match is likely, exemplars will
            // show their values, and would unpack them a second time.
            let (mut shown, tested) = (observer.needs_of_exemplars(source), pipeline.needs(source));
            shown.columns.retain(|column| tested.columns.contains(column));
            shown.events.retain(|part| tested.events.contains(part));
            frame.load(&shown, metrics).await?;
        }
        let mut rows = pipeline.rows(&mut frame, unit.group, &active, metrics).await?;
        self.has_matched.store(rows.count_set_bits() > 0, Relaxed);
        if rows.count_set_bits() > 0 {
            frame.load_rows(&needs, &rows, metrics).await?;
            if let Some(hints) = &self.hints {
                observer.assume(&hints.high_cardinality())?;
            }
            if let Some(covered) = covered {
                rows = &rows & &!&rows_starting_in(&frame, covered)?;
            }
            if let Some(seconds) = unweighted {
                let exact = &rows & &rows_starting_in(&frame, seconds)?;
                observer.observe_unweighted(&frame, unit.group, &exact)?;
                rows = &rows ^ &exact;
            }
            let compared = match &table {
                Some(table) => {
                    self.compared_with(table, &mut frame, &rows, lacks_starts, observer)
                        .boxed()
                        .await?
                }
                None => observer.compared(&frame, &rows)?,
            };
            match compared {
                Some(mut compared) => {
                    match self.work.sources.trees {
                        Trees::Only => compared.count_only_trees(),
                        _ => compared.skip_trees(&frame, self.rows_without_trees(unit, source)),
                    }
                    let has_events = compared.load(&mut frame, metrics).await?;
                    if let Some(hints) = &self.hints {
                        hints.count(!compared.selected.is_empty(), has_events);
                    }
                    observer.compare(&frame, &compared)?;
                }
                None => observer.observe(&frame, unit.group, &rows)?,
            }
            // The index alone may have been enough to count the spans. Then no column was read.
            return Ok(None);
        }
        if let Some(hints) = &self.hints {
            hints.count(false, false);
        }
        Ok(frame.pruned())
    }
}
