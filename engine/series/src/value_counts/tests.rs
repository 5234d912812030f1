//! Compares the counts of an attribute with a plain map of the same spans.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, ops::Range};

use proptest::prelude::*;
use skein_base::error::ErrorKind;

use super::*;

const INTERVALS: usize = 6;

/// A value, whether the span is selected, its interval and its weight.
type Span = (String, bool, u32, Weight);
/// Numbers of spans by value, group and interval. Totals have no value.
type Plain = BTreeMap<(Option<Vec<u8>>, bool, u32), Weight>;

fn counted(spans: &[Span]) -> ValueCounts {
    let mut counts = ValueCounts::new(INTERVALS);
    for (value, selected, interval, weight) in spans {
        counts.add(value.as_bytes(), *selected, [(*interval, *weight)]);
    }
    counts
}

fn expected(spans: &[Span], with_values: bool) -> Plain {
    let mut plain = Plain::new();
    for (value, selected, interval, weight) in spans {
        let value = with_values.then(|| value.clone().into_bytes());
        *plain.entry((value, *selected, *interval)).or_default() += *weight;
    }
    plain
}

fn found(counts: &ValueCounts) -> Plain {
    let all = counts.values(false).chain(counts.values(true));
    let values: BTreeMap<_, _> = all.map(|(value, series)| (series.number(), value)).collect();
    let mut plain = Plain::new();
    for &Count { spans, interval, series } in counts.counts() {
        let value = values.get(&series.number()).map(|value| value.to_vec());
        *plain.entry((value, series.is_selected(), interval)).or_default() += spans;
    }
    plain
}

fn encoded(counts: &ValueCounts, intervals: Range<usize>) -> Vec<u8> {
    let mut bytes = Vec::new();
    counts.encode(&intervals, &mut bytes);
    assert!(bytes.len() <= counts.encoded_bytes_max());
    bytes
}

/// Counts `each` spans at a time, and merges the intervals before and after `cut` separately.
fn merged(spans: &[Span], each: usize, cut: usize) -> ValueCounts {
    let mut all = ValueCounts::new(INTERVALS);
    for part in spans.chunks(each).map(counted) {
        for intervals in [cut..INTERVALS, 0..cut].iter().filter(|it| part.has_spans_in(it)) {
            all.merge(&encoded(&part, intervals.clone()), intervals.start as u32).unwrap();
        }
    }
    all
}

fn spans(most: usize) -> impl Strategy<Value = Vec<Span>> {
    let whole = [1, u32::MAX.into(), 1 << 32].map(|spans| Weight::ONE.times(spans));
    let weight =
        prop_oneof![prop::sample::select(whole.to_vec()), (1..1u128 << 88).prop_map(Weight)];
    prop::collection::vec(("[a-c]{0,3}", any::<bool>(), 0..INTERVALS as u32, weight), 1..most)
}

proptest! {
    #![proptest_config(skein_testkit::effort::proptest_cases(32))]
    #[test]
    fn counts_do_not_depend_on_how_spans_are_divided(
        spans in spans(3 * SHORT_LIST), each in 1..2 * SHORT_LIST, cut in 0..=INTERVALS,
    ) {
        let (mut all, expected) = (merged(&spans, each, cut), expected(&spans, true));
        prop_assert_eq!(&found(&all), &expected);
        all.compact();
        prop_assert_eq!(all.counts().len(), expected.len());
        prop_assert_eq!(found(&all), expected);
    }

    #[test]
    fn corrupt_bytes_give_an_error_or_valid_counts(
        spans in spans(8), at in any::<prop::sample::Index>(), byte in any::<u8>(),
    ) {
        let mut bytes = encoded(&counted(&spans), 0..INTERVALS);
        let at = at.index(bytes.len());
        prop_assert!(ValueCounts::new(INTERVALS).merge(&bytes[..at], 0).is_err());
        bytes[at] = byte;
        let mut counts = ValueCounts::new(INTERVALS);
        if counts.merge(&bytes, 0).is_ok() {
            for count in counts.counts() {
                prop_assert!(count.series.number() < counts.series_bound());
                prop_assert!((count.interval as usize) < INTERVALS);
            }
        }
    }
}

#[test]
fn one_series_too_many_leaves_only_totals() {
    // Each value occurs in both groups, so 5,000 values reach the limit.
    let span = |number: u32| ((number / 2).to_string(), number % 2 == 1, number % 5, Weight::ONE);
    for (series, with_values) in [(10_000, true), (10_001, false), (25_000, false)] {
        let spans: Vec<Span> = (0..series).chain(0..100).map(span).collect();
        let expected = expected(&spans, with_values);
        assert_eq!(found(&counted(&spans)), expected, "{series} series");
        for each in [777, 12_000] {
            assert_eq!(found(&merged(&spans, each, 2)), expected, "{series} series, {each} each");
        }
    }
}

#[test]
fn repeated_values_take_no_more_memory() {
    let spans = vec![("a".to_owned(), false, 1, Weight::ONE); 100_000];
    for mut counts in [counted(&spans), merged(&spans, 1, 0)] {
        assert!(counts.memory_bytes() < 100_000, "{}", counts.memory_bytes());
        assert_eq!(counts.newly_needed_bytes(), counts.memory_bytes());
        assert_eq!(counts.newly_needed_bytes(), 0);
    }
}

#[test]
fn counts_after_the_last_interval_are_refused() {
    let bytes = encoded(&counted(&[("a".to_owned(), true, 2, Weight::ONE)]), 0..INTERVALS);
    let merge = |first| ValueCounts::new(INTERVALS).merge(&bytes, first).map_err(|e| e.kind());
    assert_eq!(
        [3, 4, u32::MAX].map(merge),
        [Ok(()), Err(ErrorKind::Internal), Err(ErrorKind::Internal)]
    );
}
