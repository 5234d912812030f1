//! [`Sketch`]: a short summary of numbers that SQL can merge and take percentiles of.
//!
//! It has the buckets of exact TraceQL quantiles, see [`series::sketch`](skein_series::sketch). As
//! a value of SQL, a sketch is these bytes:
//!
//! | bytes | content |
//! |---|---|
//! | 1 | [`VERSION`], or [`VERSION_WITH_FRACTIONS`] |
//! | 8 + 8 | the least and the greatest number, as little-endian doubles |
//! | the rest | two varints per bucket, ascending: the distance from the key before, and the count |

use skein_series::{
    estimate::Weight,
    sketch::{key_of, quantile_of},
};
use skein_spans::otlp::wire::{read_varint, write_varint};

/// The first byte of an encoded sketch.
const VERSION: u8 = 1;
/// The first byte if some count is not whole. Then all counts are in [parts](PARTS).
const VERSION_WITH_FRACTIONS: u8 = 2;
/// The bytes before the first bucket, and the fewest of a bucket.
const HEAD_BYTES: usize = 17;
const BUCKET_BYTES_MIN: usize = 2;
/// A number of weight 1 counts as this many parts.
const PARTS: u64 = 1 << 12;
/// The key from which the distance of the first bucket counts. No bucket has this key.
const BEFORE_ALL_KEYS: i32 = i32::MIN;
/// New buckets are joined with equal ones only when there are at least this many.
const UNJOINED_MIN: usize = 1024;
/// If there are at most this many possible keys per bucket, buckets are joined in an array that has
/// a counter for each key. That is several times faster than sorting.
const KEYS_PER_BUCKET_MAX: usize = 16;

/// Counts numbers by logarithmic buckets.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Sketch {
    least: f64,
    greatest: f64,
    /// Keys with their counts in parts. The first `joined` ascend. Later ones may repeat a key.
    buckets: Vec<(i32, u64)>,
    joined: usize,
}

impl Default for Sketch {
    fn default() -> Self {
        Self { least: f64::INFINITY, greatest: f64::NEG_INFINITY, buckets: Vec::new(), joined: 0 }
    }
}

impl Sketch {
    /// Counts a number `weight` times. NaN, and a weight that is not positive, count nothing.
    pub(super) fn add(&mut self, number: f64, weight: f64) {
        let Some(key) = key_of(number).filter(|_| weight > 0.0) else { return };
        (self.least, self.greatest) = (self.least.min(number), self.greatest.max(number));
        self.buckets.push((key, ((weight * PARTS as f64 + 0.5) as u64).max(1)));
        self.join_if_many();
    }

    /// Counts all numbers of an encoded sketch. Returns None if `bytes` are no sketch. Then some of
    /// them may have been counted.
    pub(super) fn add_encoded(&mut self, bytes: &[u8]) -> Option<()> {
        let was_empty = self.buckets.is_empty();
        self.buckets.reserve(bytes.len().saturating_sub(HEAD_BYTES) / BUCKET_BYTES_MIN);
        let (least, greatest) = decode(bytes, |key, count| self.buckets.push((key, count)))?;
        self.least = self.least.min(least);
        self.greatest = self.greatest.max(greatest);
        if was_empty {
            self.joined = self.buckets.len();
        }
        self.join_if_many();
        Some(())
    }

    /// Writes the sketch to `buffer` and returns its bytes, or None if it has no numbers.
    pub(super) fn encode_in<'a>(&mut self, buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        self.join();
        self.buckets.first()?;
        let is_whole = self.buckets.iter().all(|(_, count)| count % PARTS == 0);
        let version = if is_whole { VERSION } else { VERSION_WITH_FRACTIONS };
        buffer.clear();
        buffer.push(version);
        buffer.extend_from_slice(&self.least.to_le_bytes());
        buffer.extend_from_slice(&self.greatest.to_le_bytes());
        let mut before = BEFORE_ALL_KEYS;
        for &(key, count) in &self.buckets {
            write_varint(buffer, key.abs_diff(before).into());
            write_varint(buffer, if is_whole { count / PARTS } else { count });
            before = key;
        }
        Some(buffer.as_slice())
    }

    #[cfg(test)]
    pub(super) fn encode(&mut self) -> Option<Vec<u8>> {
        self.encode_in(&mut Vec::new()).map(<[u8]>::to_vec)
    }

    /// Returns true if nothing has been counted.
    pub(super) fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    /// Returns the memory of the buckets.
    pub(super) fn memory_bytes(&self) -> usize {
        self.buckets.capacity() * size_of::<(i32, u64)>()
    }

    fn join_if_many(&mut self) {
        if self.buckets.len() >= UNJOINED_MIN + 2 * self.joined {
            self.join();
        }
    }

    /// Sorts the buckets and adds up those with the same key.
    fn join(&mut self) {
        if self.joined == self.buckets.len() {
            return;
        }
        let keys = || self.buckets.iter().map(|(key, _)| *key);
        let (Some(first), Some(last)) = (keys().min(), keys().max()) else { return };
        if (last.abs_diff(first) as usize) < KEYS_PER_BUCKET_MAX * self.buckets.len() {
            let mut counts = vec![0_u64; last.abs_diff(first) as usize + 1];
            for (key, count) in self.buckets.drain(..) {
                let sum = &mut counts[key.abs_diff(first) as usize];
                *sum = sum.saturating_add(count);
            }
            self.buckets.extend((first..=last).zip(counts).filter(|(_, count)| *count > 0));
        } else {
            self.buckets.sort_unstable();
            self.buckets.dedup_by(|(key, count), (known, sum)| {
                if key == known {
                    *sum = sum.saturating_add(*count);
                }
                key == known
            });
        }
        self.joined = self.buckets.len();
    }
}

/// Takes percentiles of encoded sketches, one after the other in the same memory.
#[derive(Debug, Default)]
pub(super) struct SketchReader {
    least: f64,
    greatest: f64,
    buckets: Vec<(i32, Weight)>,
}

impl SketchReader {
    /// Replaces the current sketch. Returns None if `bytes` are no sketch.
    pub(super) fn read(&mut self, bytes: &[u8]) -> Option<()> {
        const PART: Weight = Weight(Weight::ONE.0 / PARTS as u128);
        self.buckets.clear();
        (self.least, self.greatest) =
            decode(bytes, |key, count| self.buckets.push((key, PART.times(count))))?;
        Some(())
    }

    /// Estimates the number of rank `⌈share·n⌉` among the `n` numbers. Returns None if there are
    /// none.
    pub(super) fn percentile(&self, share: f64) -> Option<f64> {
        let found = quantile_of(share, &self.buckets);
        // The middle of a bucket may lie beyond all numbers, for example if they are all the same.
        (!found.is_nan()).then(|| found.max(self.least).min(self.greatest))
    }
}

/// Returns true if `bytes` are an encoded sketch.
pub(super) fn is_sketch(bytes: &[u8]) -> bool {
    decode(bytes, |_, _| {}).is_some()
}

/// Calls `visit` with each key and its count in parts, ascending. Returns the least and the greatest
/// number, or None if `bytes` are no sketch.
fn decode(bytes: &[u8], mut visit: impl FnMut(i32, u64)) -> Option<(f64, f64)> {
    let (unit, rest) = match bytes.split_first()? {
        (&VERSION, rest) => (PARTS, rest),
        (&VERSION_WITH_FRACTIONS, rest) => (1, rest),
        _ => return None,
    };
    let (least, rest) = rest.split_first_chunk()?;
    let (greatest, mut rest) = rest.split_first_chunk()?;
    let mut key = BEFORE_ALL_KEYS;
    while !rest.is_empty() {
        let distance = u32::try_from(take_varint(&mut rest)?).ok()?;
        key = key.checked_add_unsigned(distance).filter(|_| distance > 0)?;
        visit(key, take_varint(&mut rest)?.saturating_mul(unit));
    }
    Some((f64::from_le_bytes(*least), f64::from_le_bytes(*greatest)))
}

/// Reads a varint and removes it from the start of `bytes`.
fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let (number, used) = read_varint(bytes).ok()?;
    *bytes = &bytes[used..];
    Some(number)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::{collection::vec, prelude::*};
    use skein_series::sketch::RELATIVE_ERROR;
    use skein_testkit::effort::{proptest_cases, sample_or_all};

    use super::*;

    impl Sketch {
        fn percentile(&mut self, share: f64) -> Option<f64> {
            let mut reader = SketchReader::default();
            // Nothing of an earlier sketch may remain.
            reader.read(&sketch_of(&[-7.0, 3e20]).encode().unwrap()).unwrap();
            reader.read(&self.encode()?).unwrap();
            reader.percentile(share)
        }
    }

    fn sketch_of(numbers: &[f64]) -> Sketch {
        let mut sketch = Sketch::default();
        numbers.iter().for_each(|&number| sketch.add(number, 1.0));
        sketch
    }

    /// Numbers whose keys lie close together, or far apart.
    fn any_numbers() -> impl Strategy<Value = Vec<f64>> {
        let wide = prop_oneof![Just(0.0), -1e12..1e12, -1e-9..1e-9, Just(f64::MAX)];
        prop_oneof![vec(1e6..1e8, 1..3 * UNJOINED_MIN), vec(wide, 1..3 * UNJOINED_MIN)]
    }

    proptest! {
        #![proptest_config(proptest_cases(sample_or_all(16, 64)))]
        #[test]
        fn merged_parts_are_the_sketch_of_all(numbers in any_numbers(), length in 1..2000_usize) {
            let mut merged = Sketch::default();
            for part in numbers.chunks(length) {
                merged.add_encoded(&sketch_of(part).encode().unwrap()).unwrap();
            }
            prop_assert_eq!(merged.encode(), sketch_of(&numbers).encode());
        }

        #[test]
        fn percentiles_are_within_the_error(mut numbers in any_numbers(), percent in 0..=100_usize) {
            let found = sketch_of(&numbers).percentile(percent as f64 / 100.0).unwrap();
            numbers.sort_by(f64::total_cmp);
            let expected = numbers[(percent * numbers.len()).div_ceil(100).max(1) - 1];
            let error = expected.abs() * RELATIVE_ERROR * (1.0 + 1e-9);
            prop_assert!((found - expected).abs() <= error, "{found}, not {expected}");
        }

        #[test]
        fn any_bytes_are_refused_or_give_a_sketch(rest in vec(any::<u8>(), 0..60)) {
            let mut sketch = sketch_of(&[1.0]);
            if sketch.add_encoded(&[&[VERSION][..], &rest].concat()).is_some() {
                prop_assert!(sketch.percentile(0.5).is_some() && sketch.encode().is_some());
            }
        }
    }

    #[test]
    fn equal_numbers_come_back_exactly_and_nan_is_left_out() {
        assert_eq!(sketch_of(&[1e8, f64::NAN, 1e8]).percentile(0.5), Some(1e8));
        let mut empty = sketch_of(&[f64::NAN]);
        assert_eq!((empty.percentile(0.5), empty.encode()), (None, None));
    }

    #[test]
    fn fractions_of_weights_survive_a_merge() {
        let mut part = Sketch::default();
        [(1.0, 1.5), (9.0, 1.25), (5.0, 0.0)]
            .into_iter()
            .for_each(|(x, weight)| part.add(x, weight));
        let mut merged = sketch_of(&[9.0]);
        (0..100).for_each(|_| merged.add_encoded(&part.encode().unwrap()).unwrap());
        // The ones weigh 150 and the nines 126, so the ones are 54.3 %.
        let found = [0.54, 0.55].map(|share| merged.percentile(share).unwrap().round());
        assert_eq!(found, [1.0, 9.0]);
    }

    #[test]
    fn memory_does_not_grow_with_the_numbers() {
        let numbers: Vec<f64> = (0..1_000_000).map(|at| f64::from(1000 + at % 1000)).collect();
        assert!(sketch_of(&numbers).memory_bytes() <= 64 << 10);
    }
}
