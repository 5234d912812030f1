//! Limits the candidates for exemplars to those that the answer can show.
//!
//! If no later stage removes series, all series share the exemplars of the answer by turns. Then each
//! series ranks its stretches of time in a fixed order. The first turn goes to the best stretch of
//! every series, the second to the next best, and so on. Within a turn, a hash of the labels decides.
//! Only as many pairs of series and stretch are kept as the answer has exemplars.
//!
//! Further spans can only push a pair back. So a pair that is dropped early would also be dropped at
//! the end, and the result does not depend on how spans are divided.

use smallvec::SmallVec;

use super::exemplars::hash_of_start;

/// The place of a pair among all: the rank of its stretch in its series, and the hash of the series.
type Rank = (usize, u64);

/// The stretches in which the series have candidates.
#[derive(Debug, Clone)]
pub struct ExemplarRanks {
    most: usize,
    /// By the position of the series. None if it has had no candidate.
    series: Vec<Option<Ranked>>,
    /// The positions of the series that have stretches.
    holders: Vec<u32>,
    pairs: usize,
    /// No pair after this turn can be shown.
    last: Rank,
}

#[derive(Debug, Clone)]
struct Ranked {
    hash: u64,
    /// The [`priority`](Self::priority) of each stretch, ascending.
    stretches: SmallVec<u64, 2>,
}

impl Ranked {
    fn new(labels: &[u8]) -> Self {
        let hash = labels.iter().fold(0, |hash: u64, &byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3).rotate_left(5)
        });
        Self { hash: hash_of_start(hash as i64), stretches: SmallVec::new() }
    }

    /// With reversed bits, the best stretches of any window are evenly spread over it. The hash gives
    /// each series other ones.
    #[inline]
    fn priority(&self, stretch: u64) -> u64 {
        (stretch ^ self.hash).reverse_bits()
    }
}

impl ExemplarRanks {
    /// Starts without candidates, for an answer with `most` exemplars.
    pub fn new(most: usize) -> Self {
        Self { most, series: Vec::new(), holders: Vec::new(), pairs: 0, last: (usize::MAX, 0) }
    }

    /// Returns false if the answer cannot show a candidate of the series at `place` from `stretch`.
    /// `labels` are the encoded labels of the series.
    #[inline]
    pub fn wants(&mut self, place: u32, stretch: u64, labels: &[u8]) -> bool {
        if self.series.len() <= place as usize {
            self.series.resize(place as usize + 1, None);
        }
        let series = self.series[place as usize].get_or_insert_with(|| Ranked::new(labels));
        let priority = series.priority(stretch);
        (series.stretches.partition_point(|&other| other < priority), series.hash) <= self.last
    }

    /// Works like [`wants`](Self::wants), and records that there is such a candidate.
    #[inline]
    pub fn admit(&mut self, place: u32, stretch: u64, labels: &[u8]) -> bool {
        if !self.wants(place, stretch, labels) {
            return false;
        }
        if let Some(series) = &mut self.series[place as usize]
            && let Err(rank) = series.stretches.binary_search(&series.priority(stretch))
        {
            if series.stretches.is_empty() {
                self.holders.push(place);
            }
            let priority = series.priority(stretch);
            series.stretches.insert(rank, priority);
            self.pairs += 1;
        }
        true
    }

    /// Returns true if so many pairs were admitted that [`tighten`](Self::tighten) is worth its cost.
    pub fn is_crowded(&self) -> bool {
        self.pairs > 2 * self.most
    }

    /// Drops the pairs that the answer cannot show.
    pub fn tighten(&mut self) {
        if self.pairs < self.most {
            return;
        }
        let Self { series, holders, .. } = self;
        let held = holders.iter().filter_map(|&place| series[place as usize].as_ref());
        let mut exemplar_ranks: Vec<Rank> =
            held.flat_map(|it| (0..it.stretches.len()).map(|rank| (rank, it.hash))).collect();
        let last = *exemplar_ranks.select_nth_unstable(self.most - 1).1;
        let mut pairs = 0;
        holders.retain(|&place| {
            let Some(series) = &mut series[place as usize] else { return false };
            series.stretches.truncate(last.0 + usize::from(series.hash <= last.1));
            pairs += series.stretches.len();
            !series.stretches.is_empty()
        });
        (self.last, self.pairs) = (last, pairs);
    }

    /// Returns true if a pair was admitted, and not dropped since.
    pub fn has(&self, place: u32, stretch: u64) -> bool {
        let series = self.series.get(place as usize).and_then(Option::as_ref);
        series.is_some_and(|it| it.stretches.binary_search(&it.priority(stretch)).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Returns the pairs that stay if `pairs` arrive in this order.
    fn kept(pairs: &[(u32, u64)], most: usize) -> BTreeSet<(u32, u64)> {
        let mut exemplar_ranks = ExemplarRanks::new(most);
        for &(place, stretch) in pairs {
            exemplar_ranks.admit(place, stretch, &place.to_le_bytes());
            if exemplar_ranks.is_crowded() {
                exemplar_ranks.tighten();
            }
        }
        exemplar_ranks.tighten();
        pairs
            .iter()
            .copied()
            .filter(|&(place, stretch)| exemplar_ranks.has(place, stretch))
            .collect()
    }

    proptest! {
        #![proptest_config(skein_testkit::effort::proptest_cases(256))]
        #[test]
        fn parts_keep_all_that_the_whole_keeps(
            mut pairs in proptest::collection::vec((0..30_u32, 100..140_u64), 0..300),
            most in 1..60_usize,
            length in 1..100_usize,
        ) {
            let of_parts: Vec<_> = pairs.chunks(length).flat_map(|part| kept(part, most)).collect();
            pairs.sort_unstable();
            pairs.dedup();
            let whole = kept(&pairs, most);
            prop_assert_eq!(whole.len(), most.min(pairs.len()));
            prop_assert_eq!(kept(&of_parts, most), whole);
        }
    }

    #[test]
    fn a_rare_series_keeps_its_stretch_and_the_others_spread_over_the_window() {
        let common = (0..49).flat_map(|place| (0..32).map(move |stretch| (place, stretch)));
        let kept = kept(&common.chain([(49, 7)]).collect::<Vec<_>>(), 99);
        assert!(kept.contains(&(49, 7)));
        for place in 0..49 {
            assert_eq!(kept.range((place, 0)..(place + 1, 0)).count(), 2);
        }
        assert!(kept.iter().map(|(_, stretch)| stretch).collect::<BTreeSet<_>>().len() > 24);
    }
}
