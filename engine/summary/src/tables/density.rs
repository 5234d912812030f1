//! Predicts from one row group which tables will have too many rows to be stored.
//!
//! On a fleet, most tables are such, and counting them would be a fifth of the write path. A wrong prediction
//! costs only speed: a table that is not counted is recorded as missing, so queries read the span table.

use hashbrown::HashMap;

use super::{
    chunk::Chunk,
    layout::{SERVICE, Table},
};

/// A key with its exemplars takes about the space of so many rows.
pub(super) const ROWS_PER_KEY: usize = 4;

/// The spans that a table will count.
#[derive(Debug, Clone, Copy)]
pub(super) struct Traffic {
    pub(super) spans: f64,
    pub(super) spans_per_second: f64,
}

impl Traffic {
    fn spans_in(self, seconds: u64) -> f64 {
        self.spans.min(self.spans_per_second * seconds as f64)
    }
}

/// The number of spans of each distinct item in a sample.
#[derive(Debug, Default)]
struct Frequencies(Vec<u64>);

impl Frequencies {
    /// Estimates the distinct items in `factor` times the sample. Beyond the sample this is the estimator
    /// of Chao, which is a lower bound if some items are much more frequent than others.
    fn distinct_in(&self, factor: f64) -> f64 {
        if factor <= 1.0 {
            return self.0.iter().map(|&count| 1.0 - (1.0 - factor).powi(count as i32)).sum();
        }
        let [once, twice] = [1, 2].map(|n| self.0.iter().filter(|&&it| it == n).count() as f64);
        let unseen = once * (once - 1.0) / (2.0 * (twice + 1.0));
        let found = if unseen > 0.0 { 1.0 - (-(factor - 1.0) * once / unseen).exp() } else { 0.0 };
        self.0.len() as f64 + unseen * found
    }
}

/// The keys and duration classes of the spans of a row group.
#[derive(Debug)]
pub(super) struct Sample {
    /// All spans of the row group, also those that the table does not count.
    spans: f64,
    counted_spans: f64,
    /// For each service, the frequencies of its keys and those of their classes.
    services: Vec<(Frequencies, Frequencies)>,
}

impl Sample {
    /// `chunk` has the rows of a row group with `spans` spans, at any resolution.
    pub(super) fn of(chunk: &Chunk, spans: usize) -> Self {
        let mut classes: HashMap<(u32, u8), u64> = HashMap::with_capacity(chunk.rows.len());
        let mut keys = vec![0_u64; chunk.keys.len()];
        for row in &chunk.rows {
            *classes.entry((row.key, row.class)).or_default() += row.count;
            keys[row.key as usize] += row.count;
        }
        let is_service: Vec<bool> =
            chunk.labels.iter().map(|it| &*it.dimension == SERVICE).collect();
        // Services are numbered by their labels. The last number is for spans without a service.
        let service_of = |key: &Vec<u32>| {
            key.iter().map(|&it| it as usize).find(|&it| is_service[it]).unwrap_or(is_service.len())
        };
        let of_key: Vec<usize> = chunk.keys.iter().map(service_of).collect();
        let mut services: Vec<(Frequencies, Frequencies)> = Vec::new();
        services.resize_with(is_service.len() + 1, Default::default);
        keys.iter().zip(&of_key).for_each(|(&count, &at)| services[at].0.0.push(count));
        for ((key, _), count) in classes {
            services[of_key[key as usize]].1.0.push(count);
        }
        services.retain(|(keys, _)| !keys.0.is_empty());
        // The order of a hash map must not decide how floats are rounded.
        services.iter_mut().for_each(|(_, classes)| classes.0.sort_unstable());
        Self { spans: spans as f64, counted_spans: keys.iter().sum::<u64>() as f64, services }
    }

    /// Returns the fraction of the spans that the table counts.
    pub(super) fn counted_share(&self) -> f64 {
        self.counted_spans / self.spans
    }

    /// Estimates the rows per counted span of the chunks of `table`. A service with more than `keys_max`
    /// keys loses dimensions and may then have few rows, so it counts as none.
    pub(super) fn rows_per_span(&self, table: Table, traffic: Traffic, keys_max: usize) -> f64 {
        let [slot, chunk] =
            [table.slot_seconds, table.chunk_seconds].map(|it| traffic.spans_in(it) / self.spans);
        let of_service =
            |(keys, classes): &(Frequencies, Frequencies)| match keys.distinct_in(chunk) {
                keys if keys > keys_max as f64 / 2.0 => 0.0,
                keys => classes.distinct_in(slot) / slot + ROWS_PER_KEY as f64 * keys / chunk,
            };
        self.services.iter().map(of_service).sum::<f64>() / self.counted_spans.max(1.0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use skein_testkit::random::Random;

    use super::*;

    #[test]
    fn the_estimate_of_distinct_items_is_close_and_never_much_too_high() {
        let mut random = Random::new(1);
        for (items, is_skewed) in [(50, false), (5_000, false), (5_000, true), (1_000_000, true)] {
            let mut draw = |count: usize| {
                let mut seen: BTreeMap<u64, u64> = BTreeMap::new();
                for _ in 0..count {
                    let share = random.below(1 << 30) as f64 / f64::from(1 << 30);
                    let item = if is_skewed {
                        f64::powf(items.into(), share)
                    } else {
                        share * f64::from(items)
                    };
                    *seen.entry(item as u64).or_default() += 1;
                }
                Frequencies(seen.into_values().collect())
            };
            let sample = draw(4_000);
            for factor in [0.1, 1.0, 3.0, 15.0] {
                let truth = draw((4_000.0 * factor) as usize).0.len() as f64;
                let ratio = sample.distinct_in(factor) / truth;
                assert!((0.5..1.15).contains(&ratio), "{items} items, {factor} times: {ratio}");
            }
        }
    }
}
