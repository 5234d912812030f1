//! Keeps partial series of row groups in memory, for later queries with the same pipeline and
//! function.
//!
//! A block never changes, and neither do traces that were merged from blocks. So a pipeline and a
//! function always give the same series for one of their row groups. The same holds for given rows of a
//! rollup table.
//!
//! An entry uses the grid of the query (length and phase of the intervals) but covers **all** times
//! of the row group. Each query moves it to its own window. So when a dashboard refreshes, only new
//! row groups must be read. If one interval contains the whole row group, the grid does not matter
//! at all. In some queries, such as those with `compare()`, spans outside the window must not be
//! counted at all. For these, a row group that the window cuts is kept only for windows that cut it
//! in the same place.
//!
//! Invariant PC-1: an entry depends on nothing but its key. The `shape` in the key is a text with
//! the pipeline, the function, its options and the length of exemplar stretches. Anything else that
//! changes the series of a row group must also go into the `shape`. The cache keeps exactly what
//! [`Partial::to_batch`] writes, so everything that partial series carry is cached with them.
//! The one exception is recorded in the entry: `compare()` leaves out the values of attributes with
//! a [`HighCardinality`], and such an entry serves only queries that have found the same.
//!
//! The counts and answers of incident detection, called baselines here, share the cache. They are exempt from
//! PC-1, and expire.
//! The `rows` of SQL scans share it too. Their entries, and not their keys, record the excluded rows.
//!
//! [`Partial::to_batch`]: super::partial::Partial::to_batch

mod rows;
mod samples;

use std::{
    any::Any,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use arrow::record_batch::RecordBatch;
use moka::{Expiry, sync::Cache};
use prometheus::{IntCounterVec, Opts, Registry};
use skein_base::{
    cache::{CacheUsage, CountedCache},
    clock::Stopwatch,
    error::Result,
    metrics::Register,
    time::intervals::{IntervalFinder, Intervals},
};
use skein_blocks::native::index::RowGroup;
use skein_spans::BlockId;

use self::rows::EntryTraces;
pub use self::rows::{RowsSlot, TraceRun};
use super::{batch, compare::HighCardinality, packed::PackedBatch};

/// The most intervals per entry. This is enough for rows of a day in steps of 6 s. The limit is
/// needed because series take memory for each interval while they are computed.
const INTERVALS_MAX: u64 = 1 << 14;
/// An entry may take at most this fraction of the cache.
const ENTRY_PART: u64 = 16;
/// New series are compressed once this fraction of the cache is in use. Until then, speed matters more.
const UNCOMPRESSED_PART: u64 = 4;
/// The size of a packed row that has only a series, an interval and a count.
const PACKED_ROW_BYTES: u64 = 16;
/// The memory that the cache itself needs per entry, estimated from the fields of its lists and
/// tables.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// Series that were unused for this long give way to new ones. Most rules and panels repeat sooner.
const IDLE_SECONDS: u64 = 75;
/// A full cache looks for such series at most this often, since that visits all entries.
const SWEEP_SECONDS: u64 = 10;

/// Everything that the partial series of an entry depend on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    shape: Arc<str>,
    grid: Grid,
    /// None for a baseline or a sample.
    origin: Option<Origin>,
    group: u32,
    /// Rows that are left out, because their traces also have spans in other sources and are read
    /// from a merged source.
    excluded: Box<[(u32, u32)]>,
}

impl Key {
    fn of_baseline(name: &str) -> Self {
        Self {
            shape: name.into(),
            grid: Grid::Whole,
            origin: None,
            group: 0,
            excluded: Box::default(),
        }
    }
}

/// A source whose spans never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Origin {
    /// A block.
    Block(BlockId),
    /// The traces that were merged from some blocks, by the digest of the merge.
    Merged(u64),
    /// Rows of a rollup table, by the index segment and a digest of the rows that count.
    Table(BlockId, u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Grid {
    /// One interval that contains all spans of the row group.
    Whole,
    /// Intervals of `step` nanoseconds that begin `phase` after a multiple of `step`.
    Steps { step: u64, phase: u64 },
    /// The intervals of a window that cuts the row group, if spans outside the window must not be
    /// counted.
    Window(Intervals),
    /// No intervals: the entry has the rows of a SQL scan.
    Rows,
}

#[derive(Debug)]
struct KeptSeries {
    packed: PackedBatch,
    /// Empty unless the entry has the rows of a SQL scan.
    traces: EntryTraces,
    /// The [age](PartialCache::age_seconds) of the cache at the last use.
    used_seconds: AtomicU64,
}

#[derive(Debug, Clone)]
enum Entry {
    Kept(Arc<KeptSeries>, Option<HighCardinality>),
    /// The series are too large. Do not try again for [`TOO_LARGE_FOR`].
    TooLarge,
    Baseline(Arc<[u8]>),
    /// See [`samples`]. It comes with its size in bytes.
    Sample(Arc<dyn Any + Send + Sync>, usize),
}

/// How long the counts of a baseline are kept. An analysis looks back six hours.
const BASELINE_FOR: Duration = Duration::from_secs(7 * 3600);

/// How long series count as too large. They may fit later: when they were computed, other queries
/// may have needed the memory.
const TOO_LARGE_FOR: Duration = Duration::from_secs(300);

/// How long the series of merged traces are kept after their last use. They become useless when
/// their blocks change, because the traces are then merged again under another digest. Rows are kept
/// as long, because most statements are never repeated.
const UNUSED_FOR: Duration = Duration::from_secs(300);

/// Lets entries expire whose series are too large or come from merged traces, and all without series.
struct Expiring;

impl Expiry<Key, Entry> for Expiring {
    fn expire_after_create(&self, key: &Key, entry: &Entry, _: Instant) -> Option<Duration> {
        match entry {
            Entry::TooLarge => Some(TOO_LARGE_FOR),
            Entry::Baseline(_) => Some(BASELINE_FOR),
            Entry::Sample(..) => Some(UNUSED_FOR),
            Entry::Kept(..) if key.grid == Grid::Rows => Some(UNUSED_FOR),
            Entry::Kept(..) => matches!(key.origin, Some(Origin::Merged(_))).then_some(UNUSED_FOR),
        }
    }

    fn expire_after_read(
        &self,
        _: &Key,
        entry: &Entry,
        _: Instant,
        left: Option<Duration>,
        _: Instant,
    ) -> Option<Duration> {
        match entry {
            Entry::Kept(..) | Entry::Sample(..) => left.map(|_| UNUSED_FOR),
            Entry::TooLarge | Entry::Baseline(_) => left,
        }
    }

    /// Two queries may compute the same series at the same time, and only one of them may have
    /// enough memory. Then one entry replaces the other, and the new entry alone decides whether it
    /// expires.
    fn expire_after_update(
        &self,
        key: &Key,
        entry: &Entry,
        updated_at: Instant,
        _: Option<Duration>,
    ) -> Option<Duration> {
        self.expire_after_create(key, entry, updated_at)
    }
}

/// A cache of partial series, limited by bytes. It admits entries by their frequency, so that a long scan
/// displaces nothing that is in use.
#[derive(Debug)]
pub struct PartialCache {
    entries: CountedCache<Key, Entry>,
    bytes_max: u64,
    created: Stopwatch,
    swept_seconds: AtomicU64,
    /// The requests of `entries`, under their released metric name.
    row_groups: IntCounterVec,
}

/// The place in the cache for the partial series of a row group, as one query needs them.
#[derive(Debug)]
pub struct Slot {
    key: Key,
    own: Intervals,
    /// The position of the first interval of `own`, the intervals of the entry, in those of the
    /// query. Negative if the entry begins earlier.
    offset: i64,
    intervals: Intervals,
    /// Only for `compare()`.
    known: Option<HighCardinality>,
}

/// The result of a look-up.
#[derive(Debug)]
pub enum Found {
    /// The partial series, in the intervals of the query.
    Series(RecordBatch),
    /// There is no entry. Compute the series in the intervals of [`Slot::own`], then
    /// [`put`](PartialCache::put) them.
    Nothing,
    /// The series do not fit into the cache. Compute them in the intervals of the query.
    TooLarge,
}

/// A row group as a query reads it.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct QueriedGroup<'a> {
    pub origin: Origin,
    pub group: usize,
    pub rows: &'a RowGroup,
    /// The rows that the query leaves out, ascending. The first row of the row group is 0.
    pub excluded: Vec<(u32, u32)>,
}

impl PartialCache {
    /// Creates an empty cache of at most `bytes_max` bytes. 0 turns it off.
    pub fn new(bytes_max: u64) -> Self {
        let builder =
            Cache::builder().weigher(weight).max_capacity(bytes_max).expire_after(Expiring);
        let options = Opts::new(
            "skein_engine_partial_cache_requests_total",
            "Lookups in the partial series cache of metrics queries",
        );
        let row_groups = IntCounterVec::new(options, &["result"]).expect("the names are valid");
        let (created, swept_seconds) = (Stopwatch::start(), AtomicU64::new(0));
        Self { entries: CountedCache::new(builder), bytes_max, created, swept_seconds, row_groups }
    }

    fn age_seconds(&self) -> u64 {
        self.created.elapsed().as_secs()
    }

    /// If the cache is nearly full, frees up to a third of it from idle series, the oldest first. Once a
    /// block is indexed, tables replace its series, but their frequency would keep all new ones out.
    fn evict_idle(&self, now_seconds: u64) {
        self.evict_idle_from(self.bytes_max - 2 * (self.bytes_max / ENTRY_PART), now_seconds);
    }

    /// Works like [`evict_idle`](Self::evict_idle) for a cache that counts as full at `full_bytes`.
    fn evict_idle_from(&self, full_bytes: u64, now_seconds: u64) {
        let mut bytes = self.entries.weighted_size();
        let due = |last: u64| (now_seconds >= last + SWEEP_SECONDS).then_some(now_seconds);
        if bytes < full_bytes || self.swept_seconds.try_update(Relaxed, Relaxed, due).is_err() {
            return;
        }
        let mut idle = Vec::new();
        for (key, entry) in self.entries.iter() {
            let Entry::Kept(series, _) = &entry else { continue };
            let used = series.used_seconds.load(Relaxed);
            if used + IDLE_SECONDS <= now_seconds {
                idle.push((used, weight(&key, &entry), key));
            }
        }
        idle.sort_unstable_by_key(|it| it.0);
        for (_, own_bytes, key) in idle {
            if bytes <= self.bytes_max / 3 * 2 {
                break;
            }
            self.entries.evict(&key);
            bytes = bytes.saturating_sub(own_bytes.into());
        }
    }

    /// Registers the counter of row groups. Errors: `Internal` if it is registered already.
    pub fn register(&self, registry: &Registry) -> Result<()> {
        registry.add(self.row_groups.clone()).map(drop)
    }

    /// Drops all entries. Their labels and exemplars may come from traces that were deleted.
    pub fn clear(&self) {
        self.entries.invalidate_all();
        self.entries.run_pending_tasks();
    }

    /// Returns the counters and the size.
    pub fn usage(&self) -> CacheUsage {
        self.entries.usage()
    }

    /// Returns the place of the partial series of `queried` in `intervals`, for queries with this
    /// `shape`. If the window cuts the row group, and the query is an instant query or `by_window`
    /// is set, the series can only be reused by windows that cut it in the same place. In this
    /// case, returns None if the row group lies outside the window. Also returns None if the cache
    /// is off or if there would be too many intervals.
    pub fn slot(
        &self,
        queried: QueriedGroup<'_>,
        shape: &Arc<str>,
        intervals: &Intervals,
        by_window: bool,
    ) -> Option<Slot> {
        if self.bytes_max == 0 {
            return None;
        }
        // The end of a trace is not before the start of any of its spans, so this range contains
        // the starts of all spans.
        let times = queried.rows.trace_start_min..=queried.rows.trace_end_max;
        let (grid, own, offset) = place(times, intervals, by_window)?;
        let (group, excluded) = (queried.group as u32, queried.excluded.into());
        let key = Key { shape: shape.clone(), grid, origin: Some(queried.origin), group, excluded };
        Some(Slot { key, own, offset, intervals: *intervals, known: None })
    }

    /// Works like [`slot`](Self::slot) for rows of a rollup table whose spans start in `times`.
    pub fn table_slot(
        &self,
        origin: Origin,
        times: RangeInclusive<u64>,
        shape: &Arc<str>,
        intervals: &Intervals,
    ) -> Option<Slot> {
        let (grid, own, offset) = place(times, intervals, true)?;
        let (origin, excluded) = (Some(origin), Box::default());
        let key = Key { shape: shape.clone(), grid, origin, group: 0, excluded };
        Some(Slot { key, own, offset, intervals: *intervals, known: None })
    }

    /// Returns false if the cache has no capacity.
    pub fn is_enabled(&self) -> bool {
        self.bytes_max > 0
    }

    /// Looks up `slot`. Errors: `Internal`.
    pub fn get(&self, slot: &Slot) -> Result<Found> {
        let entry = self.entries.get(&slot.key).filter(|entry| match entry {
            Entry::Kept(_, Some(assumed)) => {
                slot.known.as_ref().is_some_and(|known| assumed.is_subset(known))
            }
            _ => true,
        });
        let is_hit = matches!(entry, Some(Entry::Kept(..)));
        self.entries.count(is_hit);
        let result = if is_hit { "hit" } else { "miss" };
        self.row_groups.with_label_values(&[result]).inc();
        Ok(match entry {
            Some(Entry::Kept(series, _)) => {
                series.used_seconds.store(self.age_seconds(), Relaxed);
                Found::Series(slot.to_query(&series.packed.unpack(batch::nothing())?)?)
            }
            Some(Entry::TooLarge) => Found::TooLarge,
            Some(Entry::Baseline(_) | Entry::Sample(..)) | None => Found::Nothing,
        })
    }

    /// Stores `series` if they are not too large. They must be in the intervals of [`Slot::own`].
    /// Returns them in the intervals of the query. Errors: `Internal`.
    pub fn put(&self, slot: Slot, series: &RecordBatch) -> Result<RecordBatch> {
        let in_query = slot.to_query(series)?;
        let (mut packed, now) = (PackedBatch::of(series, batch::nothing())?, self.age_seconds());
        // The counts of `compare()` have a compact encoding of their own.
        if slot.known.is_none()
            && self.should_compress(&packed, series.num_rows(), self.bytes_max / UNCOMPRESSED_PART)
        {
            packed.compress()?;
        }
        self.evict_idle(now);
        let kept = KeptSeries { packed, traces: EntryTraces::default(), used_seconds: now.into() };
        self.insert(slot.key, Entry::Kept(Arc::new(kept), slot.known));
        Ok(in_query)
    }

    /// Stores `entry`, or the fact that it is too large.
    fn insert(&self, key: Key, entry: Entry) {
        let fits = u64::from(weight(&key, &entry)) <= self.bytes_max / ENTRY_PART;
        self.entries.insert(key, if fits { entry } else { Entry::TooLarge });
    }

    /// Returns true if the entry is large, or the cache has more than `crowded_bytes`.
    fn should_compress(&self, packed: &PackedBatch, rows: usize, crowded_bytes: u64) -> bool {
        let (bytes, entry_max) = (packed.memory_bytes() as u64, self.bytes_max / ENTRY_PART);
        let uncompressed_max = self.bytes_max / UNCOMPRESSED_PART;
        // No query reserves the memory of an unpacked entry, so compression must not admit huge ones.
        let is_bounded = bytes <= uncompressed_max && rows as u64 * PACKED_ROW_BYTES <= entry_max;
        is_bounded && (bytes > entry_max / 2 || self.entries.weighted_size() > crowded_bytes)
    }

    /// Returns the encoded counts of the baseline with this name.
    pub fn baseline(&self, name: &str) -> Option<Arc<[u8]>> {
        match self.entries.get(&Key::of_baseline(name))? {
            Entry::Baseline(counts) => Some(counts),
            _ => None,
        }
    }

    /// Stores the encoded counts of a baseline if they are not too large.
    pub fn put_baseline(&self, name: &str, counts: Arc<[u8]>) {
        if counts.len() as u64 <= self.bytes_max / ENTRY_PART {
            self.entries.insert(Key::of_baseline(name), Entry::Baseline(counts));
        }
    }

    /// Remembers that the partial series of `slot` are too large to be computed in more intervals
    /// than those of the query.
    pub fn put_too_large(&self, slot: Slot) {
        self.entries.insert(slot.key, Entry::TooLarge);
    }
}

impl Slot {
    /// Returns the slot for a `compare()` that needs only the totals of the `known` attributes.
    pub fn knowing(self, known: Option<HighCardinality>) -> Self {
        Self { known, ..self }
    }

    /// Returns the intervals in which the partial series must be computed: all times of the row
    /// group, or those of them that are in the window.
    pub fn own(&self) -> &Intervals {
        &self.own
    }

    fn to_query(&self, series: &RecordBatch) -> Result<RecordBatch> {
        batch::moved(series, self.offset, self.intervals.count())
    }
}

fn weight(key: &Key, entry: &Entry) -> u32 {
    let own = match entry {
        Entry::Kept(series, assumed) => {
            series.packed.memory_bytes()
                + series.traces.memory_bytes()
                + assumed.as_ref().map_or(0, HighCardinality::memory_bytes)
        }
        Entry::TooLarge => 0,
        Entry::Baseline(counts) => counts.len(),
        Entry::Sample(_, bytes) => *bytes,
    };
    let key_bytes = size_of::<Key>() + key.shape.len() + size_of_val(&*key.excluded);
    u32::try_from(own + key_bytes + ENTRY_OVERHEAD_BYTES).unwrap_or(u32::MAX)
}

/// Returns the grid of an entry for spans that start in `times`, the intervals of the entry, and
/// the position of its first interval in `intervals`. Returns None if the series cannot be reused,
/// see [`PartialCache::slot`].
fn place(
    times: RangeInclusive<u64>,
    intervals: &Intervals,
    by_window: bool,
) -> Option<(Grid, Intervals, i64)> {
    let mut finder: IntervalFinder = intervals.finder();
    let (first, last) = (finder.find(*times.start()), finder.find(*times.end()));
    if let (Some(first), true) = (first, first == last) {
        let own = Intervals::of_instant(times.start() - 1, *times.end()).ok()?;
        return Some((Grid::Whole, own, i64::from(first)));
    }
    let inside = first.is_some() && last.is_some();
    if !inside && (by_window || intervals.count() == 1) {
        let within =
            *times.start().max(&(intervals.start() + 1))..=*times.end().min(&intervals.end());
        let (own, offset) =
            intervals.covering(within, INTERVALS_MAX).filter(|(own, _)| own.count() > 0)?;
        return Some((Grid::Window(own), own, offset));
    }
    let (own, offset) = intervals.covering(times, INTERVALS_MAX)?;
    Some((
        Grid::Steps { step: intervals.step(), phase: intervals.start() % intervals.step() },
        own,
        offset,
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_base::memory::Reservation;
    use skein_spans::value::{Value, key_value};

    use super::*;
    use crate::{
        cells::{CellKind, Cells},
        partial::Partial,
    };

    const ROWS: RowGroup = RowGroup {
        first_row: 0,
        rows: 10,
        trace_start_min: 105,
        trace_start_max: 120,
        trace_end_max: 128,
    };

    fn part(group: usize) -> QueriedGroup<'static> {
        QueriedGroup {
            origin: Origin::Block(BlockId(uuid::Uuid::nil())),
            group,
            rows: &ROWS,
            excluded: Vec::new(),
        }
    }

    /// Returns a batch of `series` series with a span in each of `intervals`.
    fn batch(series: usize, intervals: usize) -> RecordBatch {
        let mut partial = Partial::new(CellKind::Counts, intervals, Reservation::default());
        for number in 0..series {
            let place = partial.place(vec![key_value("n", &Value::Int(number as i64))]).unwrap();
            if let Cells::Counts(cells) = partial.cells(place) {
                cells.change_all(|count| *count = 1);
            }
        }
        partial.to_batch().unwrap()
    }

    fn slot(cache: &PartialCache, group: usize, intervals: Intervals) -> Option<Slot> {
        cache.slot(part(group), &"{ } | rate()".into(), &intervals, false)
    }

    /// Returns intervals of 10 ns each. Three of them contain all times of the row group.
    fn steps(start: u64, end: u64) -> Intervals {
        Intervals::of_range(start, end, 10).unwrap()
    }

    #[test]
    fn a_row_group_is_kept_over_all_its_times_and_cut_by_the_window() {
        let cache = PartialCache::new(1 << 20);
        let first = slot(&cache, 0, steps(110, 120)).unwrap();
        assert_eq!((first.own().start(), first.own().count()), (100, 3));
        assert!(matches!(cache.get(&first).unwrap(), Found::Nothing));
        // The samples at 110 and 120 are in the window, the one at 130 is not.
        assert_eq!(cache.put(first, &batch(1, 3)).unwrap().num_rows(), 2);
        for (window, rows) in
            [(steps(110, 120), 2), (steps(0, 200), 3), (steps(130, 200), 1), (steps(140, 200), 0)]
        {
            let Found::Series(series) = cache.get(&slot(&cache, 0, window).unwrap()).unwrap()
            else {
                panic!("nothing for {window:?}")
            };
            assert_eq!(series.num_rows(), rows, "{window:?}");
        }
        for other in
            [Intervals::of_range(0, 200, 20).unwrap(), Intervals::of_instant(0, 200).unwrap()]
        {
            assert!(
                matches!(cache.get(&slot(&cache, 0, other).unwrap()).unwrap(), Found::Nothing),
                "{other:?}"
            );
        }
    }

    #[test]
    fn idle_series_make_room_however_popular_they_were() {
        let (cache, series) = (PartialCache::new(64 << 10), batch(1, 3));
        let is_hit = |group: usize| {
            let slot = slot(&cache, group, steps(0, 200)).unwrap();
            let is_hit = matches!(cache.get(&slot).unwrap(), Found::Series(_));
            if !is_hit {
                cache.put(slot, &series).unwrap();
            }
            cache.entries.run_pending_tasks();
            is_hit
        };
        assert!((0..1000).filter(|it| is_hit(it % 200)).count() > 0);
        let full = cache.usage().bytes;
        cache.evict_idle(IDLE_SECONDS - 1);
        assert_eq!(cache.usage().bytes, full, "all series are in use");
        cache.evict_idle(cache.age_seconds() + 2 * IDLE_SECONDS);
        assert!((full / 2..full / 4 * 3).contains(&cache.usage().bytes));
        assert_eq!([is_hit(200), is_hit(200)], [false, true]);
    }

    #[test]
    fn one_interval_serves_every_grid() {
        let cache = PartialCache::new(1 << 20);
        let instant = slot(&cache, 0, Intervals::of_instant(104, 128).unwrap()).unwrap();
        assert_eq!(instant.own().count(), 1);
        cache.put(instant, &batch(1, 1)).unwrap();
        for window in
            [Intervals::of_instant(0, 4000).unwrap(), Intervals::of_range(100, 300, 50).unwrap()]
        {
            assert!(
                matches!(cache.get(&slot(&cache, 0, window).unwrap()).unwrap(), Found::Series(series) if series.num_rows() == 1),
                "{window:?}"
            );
        }
        let cut = Intervals::of_instant(105, 4000).unwrap();
        let own = slot(&cache, 0, cut).unwrap();
        assert!(
            matches!(cache.get(&own).unwrap(), Found::Nothing),
            "its window cuts the row group"
        );
        assert_eq!(*own.own(), cut);
    }

    #[test]
    fn some_are_kept_only_from_within_the_window() {
        let cache = PartialCache::new(1 << 20);
        let slot = |intervals| cache.slot(part(0), &"compare".into(), &intervals, true);
        let found =
            |intervals| matches!(cache.get(&slot(intervals).unwrap()).unwrap(), Found::Series(_));
        // The row group has times from 105 to 128.
        for (window, own) in
            [(steps(110, 130), (100, 3)), (steps(120, 200), (110, 2)), (steps(0, 120), (100, 2))]
        {
            assert!(!found(window), "cut elsewhere: {window:?}");
            let slot = slot(window).unwrap();
            assert_eq!((slot.own().start(), slot.own().count()), own);
            cache.put(slot, &batch(1, own.1)).unwrap();
        }
        assert!(
            [(110, 200), (0, 130), (120, 300), (100, 120)]
                .iter()
                .all(|&(start, end)| found(steps(start, end))),
            "cut in the same places"
        );
        assert!(slot(steps(150, 200)).is_none(), "nothing of it is within");
        // An interval does not include its start.
        for outside in [(128, 4000), (10, 104)] {
            assert!(
                slot(Intervals::of_instant(outside.0, outside.1).unwrap()).is_none(),
                "{outside:?}"
            );
        }
        for touching in [(127, 4000), (10, 105)] {
            assert_eq!(
                slot(Intervals::of_instant(touching.0, touching.1).unwrap()).unwrap().own().count(),
                1,
                "{touching:?}"
            );
        }
    }

    #[test]
    fn the_bound_holds_and_is_counted() {
        let cache = PartialCache::new(200_000);
        for group in 0..300 {
            cache.put(slot(&cache, group, steps(0, 200)).unwrap(), &batch(5, 3)).unwrap();
            cache.entries.run_pending_tasks();
        }
        let CacheUsage { bytes, evictions, .. } = cache.usage();
        assert!((100_000..=200_000).contains(&bytes), "{bytes}");
        let weights = cache.entries.iter().map(|(key, entry)| u64::from(weight(&key, &entry)));
        assert_eq!(bytes, weights.sum::<u64>());
        assert_eq!(evictions + cache.entries.entry_count(), 300);
    }

    #[test]
    fn series_too_large_for_the_cache_are_remembered_as_such() {
        let cache = PartialCache::new(40_000);
        let large = || slot(&cache, 0, steps(0, 200)).unwrap();
        assert_eq!(cache.put(large(), &batch(200, 3)).unwrap().num_rows(), 600);
        assert!(matches!(cache.get(&large()).unwrap(), Found::TooLarge));
        assert!(
            slot(&PartialCache::new(0), 0, steps(0, 200)).is_none(),
            "a cache of no bytes is off"
        );
    }
}
