//! A table of series. A series is found by the numbers that its labels' values have in the
//! dictionary.
//!
//! One entry holds the values of all metrics that have the same labels: a span finds its calls, its
//! latency and its size with one look-up.

use std::{hash::BuildHasher, sync::Arc};

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use smallvec::SmallVec;

use super::{
    budget::{Budget, Cost},
    histogram::{Buckets, Exemplar, Histogram, Observation},
    native::NativeHistogram,
};
use crate::labels::Label;

/// The label of the overflow series, which count everything beyond the limit of series. Besides it,
/// they have only the labels that every series gets.
pub const OVERFLOW: &str = "metric_overflow";

/// The most counters and gauges that a table can have. Each entry keeps their values in an array
/// of this size.
const COUNTERS_MAX: usize = 2;
/// The most metrics that a table can have: its counters and gauges, and its histograms.
const METRICS_MAX: usize = COUNTERS_MAX + 3;

/// The type of a series, as Prometheus has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// A metric with one series per entry.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct Counter {
    pub name: Arc<str>,
    pub kind: Kind,
}

/// A metric with a histogram per entry.
#[derive(Debug)]
pub struct HistogramMetric {
    name: Arc<str>,
    bucket_name: Arc<str>,
    sum_name: Arc<str>,
    count_name: Arc<str>,
    buckets: Buckets,
}

impl HistogramMetric {
    /// Makes a histogram of `name` with these upper bounds.
    pub fn new(name: &str, bounds: &[f64]) -> Self {
        Self {
            name: name.into(),
            bucket_name: format!("{name}_bucket").into(),
            sum_name: format!("{name}_sum").into(),
            count_name: format!("{name}_count").into(),
            buckets: Buckets::new(bounds),
        }
    }
}

/// The form of new histograms.
#[derive(Debug, Clone, Copy)]
pub struct HistogramShape {
    /// With a series per bucket.
    pub is_classic: bool,
    /// If set, with exponential buckets: the schema (see
    /// [`schema_of_factor`](super::native::schema_of_factor)) and the most buckets.
    pub native: Option<(i32, usize)>,
}

/// The metrics of a table.
#[derive(Debug)]
pub struct Metrics {
    /// Counters and gauges.
    pub counters: Vec<Counter>,
    /// Histograms.
    pub histograms: Vec<HistogramMetric>,
    /// The form of the histograms.
    pub shape: HistogramShape,
    /// Labels that every entry gets besides its own, which must have other names.
    pub common: Arc<[Label]>,
}

impl Metrics {
    /// Returns the number of series that an entry has.
    fn series_per_entry(&self) -> usize {
        let of_histogram = |histogram: &HistogramMetric| {
            let classic = self.shape.is_classic.then(|| 2 + histogram.buckets.labels().len());
            classic.unwrap_or(0) + usize::from(self.shape.native.is_some())
        };
        self.counters.len() + self.histograms.iter().map(of_histogram).sum::<usize>()
    }

    fn len(&self) -> usize {
        self.counters.len() + self.histograms.len()
    }
}

/// The values of all metrics with the same labels.
#[derive(Debug)]
struct Entry {
    labels: Vec<Label>,
    touched_unix_milli: i64,
    counters: [f64; COUNTERS_MAX],
    histograms: SmallVec<Histogram, 1>,
    /// When each metric began to count; 0 until it is first sent.
    since_unix_milli: [i64; METRICS_MAX],
}

/// The entries, found by the numbers of their labels' values.
#[derive(Debug)]
pub struct Table {
    metrics: Metrics,
    cost: Cost,
    /// Numbers per entry in `keys`.
    width: usize,
    keys: Vec<u32>,
    entries: Vec<Option<Entry>>,
    free: Vec<u32>,
    index: HashTable<u32>,
    hasher: FixedState,
    overflow: Option<Box<Entry>>,
    counts_label_values: bool,
}

/// The place of an entry in its table, until the table is next collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place(u32);

impl Place {
    /// The place of the entry for all that is beyond the limit of series.
    pub const OVERFLOW: Self = Self(u32::MAX);
}

/// An entry that is about to be updated.
pub struct Touched<'a> {
    metrics: &'a Metrics,
    entry: &'a mut Entry,
}

impl Touched<'_> {
    /// Adds to the counter with this place in [`Metrics::counters`].
    #[inline]
    pub fn add(&mut self, counter: usize, amount: f64) {
        self.entry.counters[counter] += amount;
    }

    /// Sets the gauge with this place in [`Metrics::counters`].
    pub fn set(&mut self, gauge: usize, value: f64) {
        self.entry.counters[gauge] = value;
    }

    /// Adds to the histogram with this place in [`Metrics::histograms`].
    #[inline]
    pub fn observe(&mut self, histogram: usize, observation: &Observation) {
        let buckets = &self.metrics.histograms[histogram].buckets;
        self.entry.histograms[histogram].observe(buckets, observation);
    }
}

/// A series of Prometheus with its value at the time of a collection. Each bucket of a classic
/// histogram is a series of its own.
#[derive(Debug, Clone, Copy)]
pub struct Series<'a> {
    /// The name, including a suffix such as `_bucket`.
    pub name: &'a Arc<str>,
    /// The type of the series.
    pub kind: Kind,
    /// All labels but `__name__` and `le`, sorted by name.
    pub labels: &'a [Label],
    /// The upper bound, if the series is a bucket of a classic histogram.
    pub le: Option<&'a Arc<str>>,
    /// The value.
    pub value: Value<'a>,
    /// When the series began to count.
    pub since_unix_milli: i64,
    /// Whether the series was not sent before.
    pub is_new: bool,
    /// Traces of observations, as examples for the value.
    pub exemplars: &'a [Exemplar],
}

/// The value of a series.
#[derive(Debug, Clone, Copy)]
pub enum Value<'a> {
    /// A number.
    Number(f64),
    /// A native histogram.
    Native(&'a NativeHistogram),
    /// The series ended.
    Ended,
}

/// The times that a collection of values needs.
#[derive(Debug, Clone, Copy)]
pub struct Collection {
    /// When new series began to count: after the last collection, so that the first value counts as
    /// an increase.
    pub since_unix_milli: i64,
    /// An entry ends if its last span came before this time.
    pub stale_before_unix_milli: i64,
}

impl Table {
    /// Makes a table for keys of `width` numbers.
    pub fn new(metrics: Metrics, width: usize) -> Self {
        assert!(metrics.counters.len() <= COUNTERS_MAX && metrics.len() <= METRICS_MAX);
        Self {
            cost: Cost { series: metrics.series_per_entry(), entities: 1 },
            metrics,
            width,
            keys: Vec::new(),
            entries: Vec::new(),
            free: Vec::new(),
            index: HashTable::new(),
            hasher: FixedState::default(),
            overflow: None,
            counts_label_values: true,
        }
    }

    /// Returns a table whose labels do not count towards `max_cardinality_per_label`. An info metric
    /// has one series per host or target, and is useless if these are merged.
    pub fn without_label_limit(self) -> Self {
        Self { counts_label_values: false, ..self }
    }

    /// Returns a table whose entries count as no entities, because another table has their labels.
    pub fn without_entities(self) -> Self {
        Self { cost: Cost { entities: 0, ..self.cost }, ..self }
    }

    /// Returns the number of entries, and the number of series of each.
    pub fn size(&self) -> (usize, usize) {
        (self.index.len(), self.cost.series)
    }

    /// Returns true if `key` has an entry.
    #[inline]
    pub fn has(&self, key: &[u32]) -> bool {
        self.find(self.hasher.hash_one(key), key).is_some()
    }

    /// Returns the entry of `key`, which [`Table::place`] finds or adds, and notes the time of its
    /// last span.
    #[inline]
    pub fn touch(
        &mut self,
        key: &[u32],
        now_unix_milli: i64,
        budget: &mut Budget,
        labels: impl FnOnce() -> Vec<Label>,
    ) -> Touched<'_> {
        let place = self.place(key, budget, labels);
        self.touch_at(place, now_unix_milli)
    }

    /// Returns the place of the entry of `key`. If the entry is new, it gets `labels`. If the limit
    /// of series allows no new entry, returns the place of the entry for everything beyond the
    /// limit.
    #[inline]
    pub fn place(
        &mut self,
        key: &[u32],
        budget: &mut Budget,
        labels: impl FnOnce() -> Vec<Label>,
    ) -> Place {
        debug_assert_eq!(key.len(), self.width);
        let hash = self.hasher.hash_one(key);
        self.find(hash, key).unwrap_or_else(|| self.insert(hash, key, budget, labels))
    }

    #[inline]
    fn find(&self, hash: u64, key: &[u32]) -> Option<Place> {
        let (keys, width) = (&self.keys, self.width);
        // Keys are so short that a call to compare them would take longer than the comparison.
        let is_key = |&at: &u32| std::iter::zip(key_of(keys, width, at), key).all(|(a, b)| a == b);
        self.index.find(hash, is_key).copied().map(Place)
    }

    /// Returns the entry in `place`, and notes the time of its last span.
    #[inline]
    pub fn touch_at(&mut self, place: Place, now_unix_milli: i64) -> Touched<'_> {
        let entry = match self.entries.get_mut(place.0 as usize).and_then(Option::as_mut) {
            Some(entry) => entry,
            None => {
                let metrics = &self.metrics;
                self.overflow.get_or_insert_with(|| {
                    Box::new(Entry::new(metrics, vec![(OVERFLOW.into(), "true".into())]))
                })
            }
        };
        entry.touched_unix_milli = now_unix_milli;
        Touched { metrics: &self.metrics, entry }
    }

    #[cold]
    fn insert(
        &mut self,
        hash: u64,
        key: &[u32],
        budget: &mut Budget,
        labels: impl FnOnce() -> Vec<Label>,
    ) -> Place {
        if !budget.take(self.cost, hash) {
            return Place::OVERFLOW;
        }
        let labels = labels();
        if self.counts_label_values {
            budget.label_values.hold(&labels);
        }
        let entry = Some(Entry::new(&self.metrics, labels));
        let at = match self.free.pop() {
            Some(at) => {
                let start = at as usize * self.width;
                self.keys[start..start + self.width].copy_from_slice(key);
                self.entries[at as usize] = entry;
                at
            }
            None => {
                self.keys.extend_from_slice(key);
                self.entries.push(entry);
                self.entries.len() as u32 - 1
            }
        };
        let (keys, width, hasher) = (&self.keys, self.width, &self.hasher);
        self.index.insert_unique(hash, at, |&at| hasher.hash_one(key_of(keys, width, at)));
        Place(at)
    }

    /// Gives every series to `visit`, which sends it, and ends those that are stale.
    pub fn collect(
        &mut self,
        collection: &Collection,
        budget: &mut Budget,
        visit: &mut dyn FnMut(&Series<'_>),
    ) {
        let metrics = &self.metrics;
        for at in 0..self.entries.len() {
            let Some(entry) = &mut self.entries[at] else { continue };
            if entry.touched_unix_milli >= collection.stale_before_unix_milli {
                entry.collect(metrics, collection, visit);
                continue;
            }
            entry.end(metrics, visit);
            if self.counts_label_values {
                budget.label_values.release(&entry.labels);
            }
            self.entries[at] = None;
            self.free.push(at as u32);
            budget.give_back(self.cost);
            let hash = self.hasher.hash_one(key_of(&self.keys, self.width, at as u32));
            if let Ok(occupied) = self.index.find_entry(hash, |&other| other == at as u32) {
                occupied.remove();
            }
        }
        if let Some(overflow) = &mut self.overflow {
            if overflow.touched_unix_milli >= collection.stale_before_unix_milli {
                overflow.collect(metrics, collection, visit);
            } else {
                overflow.end(metrics, visit);
                self.overflow = None;
            }
        }
    }

    /// Ends every series.
    pub fn end(&mut self, budget: &mut Budget, visit: &mut dyn FnMut(&Series<'_>)) {
        let all = Collection { since_unix_milli: 0, stale_before_unix_milli: i64::MAX };
        self.collect(&all, budget, visit);
    }

    /// Gives every series to `visit` without any effect, metric by metric.
    pub fn show(&self, visit: &mut dyn FnMut(&Series<'_>)) {
        for metric in 0..self.metrics.len() {
            let entries = self.entries.iter().flatten().chain(self.overflow.as_deref());
            entries.for_each(|entry| entry.visit(&self.metrics, metric, visit));
        }
    }

    /// Replaces the numbers in all keys. `translate` returns the number that a text has in a new
    /// dictionary.
    pub fn renumber(&mut self, mut translate: impl FnMut(u32) -> u32) {
        self.index.clear();
        for at in 0..self.entries.len() {
            if self.entries[at].is_none() {
                continue;
            }
            let start = at * self.width;
            self.keys[start..start + self.width]
                .iter_mut()
                .for_each(|number| *number = translate(*number));
            let (keys, width, hasher) = (&self.keys, self.width, &self.hasher);
            let hash = hasher.hash_one(key_of(keys, width, at as u32));
            self.index
                .insert_unique(hash, at as u32, |&at| hasher.hash_one(key_of(keys, width, at)));
        }
    }
}

#[inline]
fn key_of(keys: &[u32], width: usize, at: u32) -> &[u32] {
    &keys[at as usize * width..(at as usize + 1) * width]
}

impl Entry {
    fn new(metrics: &Metrics, mut labels: Vec<Label>) -> Self {
        labels.extend(metrics.common.iter().cloned());
        labels.retain(|(_, value)| !value.is_empty());
        labels.sort_unstable();
        let histogram = |metric: &HistogramMetric| {
            let native = metrics.shape.native;
            Histogram::new(
                metrics.shape.is_classic.then_some(&metric.buckets),
                native.map(|(schema, buckets)| NativeHistogram::new(schema, buckets)),
            )
        };
        Self {
            labels,
            touched_unix_milli: 0,
            counters: [0.0; COUNTERS_MAX],
            histograms: metrics.histograms.iter().map(histogram).collect(),
            since_unix_milli: [0; METRICS_MAX],
        }
    }

    fn collect(
        &mut self,
        metrics: &Metrics,
        collection: &Collection,
        visit: &mut dyn FnMut(&Series<'_>),
    ) {
        for metric in 0..metrics.len() {
            let is_new = self.since_unix_milli[metric] == 0;
            let mut was_sent = false;
            self.visit(metrics, metric, &mut |series| {
                let since_unix_milli =
                    if is_new { collection.since_unix_milli } else { series.since_unix_milli };
                visit(&Series { is_new, since_unix_milli, ..*series });
                was_sent = true;
            });
            if is_new && was_sent {
                self.since_unix_milli[metric] = collection.since_unix_milli;
            }
        }
        self.histograms.iter_mut().for_each(Histogram::forget_exemplars);
    }

    fn end(&self, metrics: &Metrics, visit: &mut dyn FnMut(&Series<'_>)) {
        for metric in (0..metrics.len()).filter(|&metric| self.since_unix_milli[metric] != 0) {
            self.visit(metrics, metric, &mut |series| {
                visit(&Series { value: Value::Ended, exemplars: &[], ..*series });
            });
        }
    }

    /// Calls `visit` for the series of a metric. A metric without counts has no series.
    fn visit(&self, metrics: &Metrics, metric: usize, visit: &mut dyn FnMut(&Series<'_>)) {
        let series = |name, kind, value| Series {
            name,
            kind,
            labels: &self.labels,
            le: None,
            value,
            since_unix_milli: self.since_unix_milli[metric],
            is_new: false,
            exemplars: &[],
        };
        if let Some(Counter { name, kind }) = metrics.counters.get(metric) {
            if self.counters[metric] != 0.0 {
                visit(&series(name, *kind, Value::Number(self.counters[metric])));
            }
            return;
        }
        let at = metric - metrics.counters.len();
        let (metric, histogram) = (&metrics.histograms[at], &self.histograms[at]);
        if histogram.count == 0.0 {
            return;
        }
        if metrics.shape.is_classic {
            let number = |name, value| series(name, Kind::Histogram, Value::Number(value));
            visit(&number(&metric.count_name, histogram.count));
            visit(&number(&metric.sum_name, histogram.sum));
            let buckets = metric.buckets.labels().iter().zip(histogram.cumulative());
            for (bucket, (le, count)) in buckets.enumerate() {
                let exemplar = histogram.exemplars().iter().position(|it| it.bucket == bucket);
                let exemplars = exemplar.map_or(&[][..], |at| &histogram.exemplars()[at..at + 1]);
                visit(&Series { le: Some(le), exemplars, ..number(&metric.bucket_name, count) });
            }
        }
        if let Some(native) = &histogram.native {
            let value = Value::Native(native);
            let exemplars = histogram.exemplars();
            visit(&Series { exemplars, ..series(&metric.name, Kind::Histogram, value) });
        }
    }
}

#[cfg(test)]
mod tests {
    use skein_spans::TraceId;

    use super::*;

    fn table(common: &[(&str, &str)]) -> Table {
        let label = |(name, value): &(&str, &str)| ((*name).into(), (*value).into());
        let counter = |name: &str| Counter { name: name.into(), kind: Kind::Counter };
        let metrics = Metrics {
            counters: vec![counter("calls"), counter("failed")],
            histograms: vec![HistogramMetric::new("seconds", &[1.0])],
            shape: HistogramShape { is_classic: true, native: None },
            common: common.iter().map(label).collect(),
        };
        Table::new(metrics, 1)
    }

    fn labels(value: &str) -> Vec<Label> {
        vec![("service".into(), value.into()), ("empty".into(), "".into())]
    }

    fn call(table: &mut Table, budget: &mut Budget, service: u32, now: i64) {
        let mut touched = table.touch(&[service], now, budget, || labels(&service.to_string()));
        touched.add(0, 1.0);
        let trace_id = TraceId([service as u8; 16]);
        let observation = Observation { value: 0.5, weight: 1.0, trace_id, time_unix_milli: now };
        touched.observe(0, &observation);
    }

    /// Collects and writes down name, labels and value of each series.
    fn collected(table: &mut Table, budget: &mut Budget, since: i64, stale: i64) -> Vec<String> {
        let mut lines = Vec::new();
        let collection = Collection { since_unix_milli: since, stale_before_unix_milli: stale };
        table.collect(&collection, budget, &mut |series| {
            let labels: Vec<String> =
                series.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
            let le = series.le.map(|le| format!(" le={le}")).unwrap_or_default();
            let new = if series.is_new { " new" } else { "" };
            let value = match series.value {
                Value::Number(value) => value.to_string(),
                Value::Native(_) => "native".to_owned(),
                Value::Ended => "ended".to_owned(),
            };
            lines.push(format!("{}{{{}{le}}} {value}{new}", series.name, labels.join(",")));
        });
        lines
    }

    #[test]
    fn series_begin_when_something_was_counted_and_end_when_nothing_is() {
        let (mut table, mut budget) = (table(&[("cluster", "a")]), Budget::default());
        call(&mut table, &mut budget, 7, 1000);
        let first = collected(&mut table, &mut budget, 900, 0);
        assert_eq!(
            first,
            [
                "calls{cluster=a,service=7} 1 new",
                "seconds_count{cluster=a,service=7} 1 new",
                "seconds_sum{cluster=a,service=7} 0.5 new",
                "seconds_bucket{cluster=a,service=7 le=1} 1 new",
                "seconds_bucket{cluster=a,service=7 le=+Inf} 1 new",
            ]
        );
        call(&mut table, &mut budget, 7, 2000);
        table.touch(&[7], 2000, &mut budget, Vec::new).add(1, 1.0);
        let second = collected(&mut table, &mut budget, 1900, 0);
        assert_eq!(second[0], "calls{cluster=a,service=7} 2");
        assert_eq!(second[1], "failed{cluster=a,service=7} 1 new", "it begins later than the rest");
        let last = collected(&mut table, &mut budget, 2900, 2001);
        assert!(last.len() == 6 && last.iter().all(|line| line.ends_with(" ended")), "{last:?}");
        assert_eq!(collected(&mut table, &mut budget, 3900, 0), [""; 0]);
        assert_eq!((budget.series.active, budget.series.added, budget.series.removed), (0, 6, 6));
        call(&mut table, &mut budget, 7, 4000);
        assert_eq!(
            collected(&mut table, &mut budget, 3900, 0)[0],
            "calls{cluster=a,service=7} 1 new"
        );
    }

    #[test]
    fn beyond_the_limit_one_entry_takes_all() {
        let (mut table, mut budget) = (table(&[]), Budget::default());
        budget.series.max = 13;
        for service in [1, 2, 3, 4, 3] {
            call(&mut table, &mut budget, service, 1000);
        }
        let lines = collected(&mut table, &mut budget, 900, 0);
        assert!(lines.contains(&"calls{metric_overflow=true} 3 new".to_owned()), "{lines:?}");
        assert!(lines.contains(&"calls{service=2} 1 new".to_owned()), "{lines:?}");
        assert_eq!((budget.series.active, budget.series.limited), (12, 18));
    }

    #[test]
    fn a_new_dictionary_changes_no_series() {
        let (mut table, mut budget) = (table(&[]), Budget::default());
        for service in 1..100 {
            call(&mut table, &mut budget, service, 1000);
        }
        table.renumber(|number| 1000 - number);
        for service in 1..100 {
            table.touch(&[1000 - service], 1000, &mut budget, || panic!("it is there")).add(0, 1.0);
        }
        assert_eq!(budget.series.active, 99 * 6);
    }
}
