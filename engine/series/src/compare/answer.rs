//! The answer of `compare()`: the most frequent values of each attribute.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
};

use prost::Message;
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
};
use skein_proto::otlp::common::v1::AnyValue;

use super::labels::{group_label, labels_of_total, labels_of_value, not_compared};
use crate::{
    cells::Cells,
    estimate::Weight,
    partial::{Labels, Partial},
    result::{Exemplar, Series, answer_bytes, in_turn, label_text, label_type},
    value_counts::{Count, ValueCounts, ValueSeries},
};

/// Values of an attribute in one group, as `AnyValue` messages, each with its exemplars.
type ExemplarsByValue = Vec<(Vec<u8>, Vec<Exemplar>)>;

/// Returns the series of `compare()`: the most frequent values of each attribute in both groups,
/// and the total of each attribute. An attribute with too many values has only its total. Exemplars
/// were chosen by span name, so the totals of the span name have them. Errors: `Internal` for the
/// series of another function, `Exhausted` if `memory` cannot grow by the size of the answer.
pub fn series_of(
    partial: Partial,
    mut exemplars: HashMap<usize, Vec<Exemplar>>,
    top_n: usize,
    exemplars_max: usize,
    memory: &Reservation,
) -> Result<Vec<Series>> {
    let (intervals, selection) = (partial.intervals(), group_label(true));
    let mut attributes = BTreeMap::new();
    let mut examples: HashMap<(String, bool), ExemplarsByValue> = HashMap::new();
    for (place, (labels, cells)) in partial.into_series()?.into_iter().enumerate() {
        match (labels.as_slice(), cells) {
            ([attribute], Cells::Values(counts)) => {
                attributes.insert(attribute.key.clone(), counts);
            }
            ([group, label], _) => {
                let lists = examples.entry((label.key.clone(), *group == selection)).or_default();
                let value = label_type(label.value.as_ref());
                lists.extend(exemplars.remove(&place).map(|list| (value, list)));
            }
            _ => return Err(not_compared()),
        }
    }
    let mut out = Vec::new();
    for (name, counts) in attributes.into_iter().filter(|(_, it)| !it.is_omitted()) {
        let attribute = Attribute::new(&counts, intervals);
        out.extend(attribute.series_of_values(&name, top_n, memory)?);
        for (selected, totals) in [false, true].into_iter().zip(&attribute.totals) {
            if has_spans(totals) {
                memory.grow(answer_bytes(intervals, name.len()))?;
                let lists = examples.remove(&(name.clone(), selected));
                let exemplars = lists.map(|it| attribute.exemplars(selected, it, exemplars_max));
                let total = series(labels_of_total(selected, &name), totals);
                out.push(Series { exemplars: exemplars.unwrap_or_default(), ..total });
            }
        }
    }
    Ok(out)
}

/// Returns the series of [`series_of`] without exemplars, and makes each on demand. So `memory` holds only
/// the counts that exist, and no value for every series and step. Errors: `Internal`, `Exhausted`.
pub fn lazy_series_of(
    partial: Partial,
    top_n: usize,
    memory: &Reservation,
) -> Result<impl Iterator<Item = Result<Series>> + use<>> {
    let (intervals, bytes) = (partial.intervals(), partial.reserved_bytes());
    let mut attributes = BTreeMap::new();
    for (labels, cells) in partial.into_series()? {
        if let ([attribute], Cells::Values(counts)) = (labels.as_slice(), cells)
            && !counts.is_omitted()
        {
            attributes.insert(attribute.key.clone(), counts);
        }
    }
    memory.grow(bytes)?;
    Ok(attributes
        .into_iter()
        .flat_map(move |(name, counts)| lazy_series(&name, &counts, intervals, top_n)))
}

fn lazy_series(
    name: &str,
    counts: &ValueCounts,
    intervals: usize,
    top_n: usize,
) -> impl Iterator<Item = Result<Series>> + use<> {
    let (attribute, sorted) = (Attribute::new(counts, intervals), counts.counts_by_series());
    let shown = attribute.shown(top_n).into_iter();
    let shown: Vec<_> = shown.map(|(value, own)| (labels_of(name, value, own), own)).collect();
    let groups = [false, true].into_iter().zip(&attribute.totals);
    let totals: Vec<Result<Series>> = groups
        .filter(|(_, totals)| has_spans(totals))
        .map(|(selected, totals)| Ok(series(labels_of_total(selected, name), totals)))
        .collect();
    let of_value = move |(labels, own): (Result<Labels>, ValueSeries)| -> Result<Series> {
        let first = sorted.partition_point(|it| it.series.number() < own.number());
        let mut sums = vec![Weight::default(); intervals];
        for &Count { spans, interval, .. } in
            sorted[first..].iter().take_while(|it| it.series == own)
        {
            sums[interval as usize] += spans;
        }
        Ok(series(labels?, &sums))
    };
    shown.into_iter().map(of_value).chain(totals)
}

fn has_spans(totals: &[Weight]) -> bool {
    totals.iter().any(|&spans| spans > Weight::default())
}

fn labels_of(name: &str, value: &[u8], series: ValueSeries) -> Result<Labels> {
    let value =
        AnyValue::decode(value).map_err(|e| Error::internal("reading a label").with_source(e))?;
    Ok(labels_of_value(series.is_selected(), name, value))
}

fn series(labels: Labels, spans: &[Weight]) -> Series {
    Series { labels, values: spans.iter().map(|it| it.as_f64()).collect(), ..Series::default() }
}

/// Returns the sort key of a value with `spans` spans: the most frequent values first, then by
/// text.
fn rank(spans: Weight, value: &[u8]) -> (Reverse<Weight>, String, Vec<u8>) {
    (Reverse(spans), label_text(AnyValue::decode(value).ok().as_ref()), value.to_vec())
}

/// The counts of an attribute with their sums.
struct Attribute<'a> {
    counts: &'a ValueCounts,
    /// The spans of each series in all intervals together.
    spans: Vec<Weight>,
    /// The spans of each group by interval.
    totals: [Vec<Weight>; 2],
}

impl<'a> Attribute<'a> {
    fn new(counts: &'a ValueCounts, intervals: usize) -> Self {
        let mut by_series = vec![Weight::default(); counts.series_bound()];
        let mut totals = [(); 2].map(|()| vec![Weight::default(); intervals]);
        for &Count { spans, interval, series } in counts.counts() {
            by_series[series.number()] += spans;
            totals[usize::from(series.is_selected())][interval as usize] += spans;
        }
        Self { counts, spans: by_series, totals }
    }

    /// Returns the series of the `top_n` most frequent values of each group.
    fn series_of_values(
        &self,
        name: &str,
        top_n: usize,
        memory: &Reservation,
    ) -> Result<Vec<Series>> {
        let shown = self.shown(top_n);
        let intervals = self.totals[0].len();
        let bytes =
            shown.iter().map(|(value, _)| answer_bytes(intervals, name.len() + value.len()));
        memory.grow(bytes.sum())?;
        // The lists of series that are not shown stay empty.
        let mut by_interval = vec![Vec::new(); self.spans.len()];
        for (_, series) in &shown {
            by_interval[series.number()] = vec![Weight::default(); intervals];
        }
        for &Count { spans, interval, series } in self.counts.counts() {
            if let Some(sum) = by_interval[series.number()].get_mut(interval as usize) {
                *sum += spans;
            }
        }
        let of_value = |(value, own): (&[u8], ValueSeries)| {
            Ok(series(labels_of(name, value, own)?, &by_interval[own.number()]))
        };
        shown.into_iter().map(of_value).collect()
    }

    fn shown(&self, top_n: usize) -> Vec<(&'a [u8], ValueSeries)> {
        [false, true].map(|selected| self.most_frequent(selected, top_n)).concat()
    }

    /// Returns the `top_n` values of a group that have the most spans. If two values have the same
    /// number of spans, their texts decide. Only values that may be returned are converted to text.
    fn most_frequent(&self, selected: bool, top_n: usize) -> Vec<(&'a [u8], ValueSeries)> {
        let spans = |(_, series): &(&[u8], ValueSeries)| self.spans[series.number()];
        let mut values: Vec<_> = self.counts.values(selected).collect();
        if values.len() > top_n && top_n > 0 {
            let (_, last, _) =
                values.select_nth_unstable_by_key(top_n - 1, |it| Reverse(spans(it)));
            let least = spans(last);
            values.retain(|value| spans(value) >= least);
        }
        values.sort_by_cached_key(|value| rank(spans(value), value.0));
        values.truncate(top_n);
        values
    }

    /// Returns at most `most` exemplars of a group. The values take turns, the most frequent first.
    fn exemplars(&self, selected: bool, mut lists: ExemplarsByValue, most: usize) -> Vec<Exemplar> {
        let known: HashMap<&[u8], ValueSeries> = self.counts.values(selected).collect();
        lists.sort_by_cached_key(|(value, _)| {
            let spans = known.get(value.as_slice()).map(|series| self.spans[series.number()]);
            rank(spans.unwrap_or_default(), value)
        });
        let lists = lists.into_iter().map(|(_, list)| list).collect();
        in_turn(lists, most).into_iter().map(|(_, exemplar)| exemplar).collect()
    }
}
