//! The shard of a tenant: the ingesters that get its spans.
//!
//! A tenant has live spans and blocks of its own on each of its ingesters, so a quiet tenant should
//! have few. Each pair of a tenant and an ingester has a pseudo-random weight, and a shard is the
//! ingesters with the highest weights (rendezvous hashing). Within the shard, a trace belongs to the
//! ingester that would own it if the ring had no others.
//!
//! So if a shard grows, only the traces of the new ingester move. A shard of all ingesters divides
//! traces as the whole ring does.

use std::cmp::Reverse;

use crate::{
    ring::Ring,
    token::{Token, weight},
};

/// Some instances of a ring. All numbers are positions in [`Ring::ids`].
#[derive(Debug)]
pub struct Shard<'a> {
    ring: &'a Ring,
    /// All instances, by descending weight. The first `size` are the shard.
    ranking: Vec<usize>,
    /// The place of each instance in `ranking`.
    ranks: Vec<usize>,
    size: usize,
}

impl<'a> Shard<'a> {
    /// Chooses `size` instances for `tenant`: at least one, and at most all.
    pub fn new(ring: &'a Ring, tenant: &str, size: usize) -> Self {
        let ids = ring.ids();
        let mut ranking: Vec<usize> = (0..ids.len()).collect();
        ranking.sort_by_cached_key(|instance| Reverse(weight(tenant, &ids[*instance])));
        let mut ranks = vec![0; ids.len()];
        for (rank, instance) in ranking.iter().enumerate() {
            ranks[*instance] = rank;
        }
        Self { ring, ranking, ranks, size: size.max(1).min(ids.len()) }
    }

    /// Returns the instance of the shard that owns `token`. Returns None if the ring has no
    /// instances.
    #[inline]
    pub fn owner(&self, token: Token) -> Option<usize> {
        let first = self.ranking.first().copied();
        if self.size <= 1 {
            return first;
        }
        self.ring.owner_among(token, |instance| self.ranks[instance] < self.size).or(first)
    }

    /// Returns all other instances, in the order in which they take the traces of `failed`. Those
    /// outside the shard come first, so that no ingester gets a double load.
    pub fn stand_ins(&self, failed: usize) -> impl Iterator<Item = usize> + '_ {
        let (shard, outside) = self.ranking.split_at(self.size);
        let (before, after) = shard.split_at(self.ranks[failed].min(self.size));
        outside.iter().chain(after).chain(before).copied().filter(move |other| *other != failed)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;

    use super::*;
    use crate::token::instance_tokens;

    /// Returns a ring of up to ten instances. An instance has the same position in all of them.
    fn ring(count: usize) -> Ring {
        let ids = (0..count).map(|number| format!("ingester-{number}"));
        Ring::new(ids.map(|id| (id.clone(), instance_tokens(&id, 128))))
    }

    /// Returns the owners of 10,000 tokens from all over the ring.
    fn owners(shard: &Shard<'_>) -> Vec<usize> {
        (0..10_000).map(|step| shard.owner(step * 429_496).unwrap()).collect()
    }

    #[test]
    fn a_shard_has_its_size_but_at_least_one_and_at_most_all() {
        let ring = ring(10);
        for (size, expected) in [(0, 1), (1, 1), (3, 3), (10, 10), (usize::MAX, 10)] {
            let used: BTreeSet<usize> = owners(&Shard::new(&ring, "t", size)).into_iter().collect();
            assert_eq!(used.len(), expected, "size {size}");
        }
        assert_eq!(Shard::new(&Ring::default(), "t", 2).owner(7), None);
    }

    #[test]
    fn a_growing_shard_moves_only_the_traces_of_its_new_ingester() {
        let ring = ring(10);
        for size in 1..10 {
            let before = owners(&Shard::new(&ring, "t", size));
            let after = owners(&Shard::new(&ring, "t", size + 1));
            let moved: Vec<usize> =
                before.iter().zip(&after).filter(|(a, b)| a != b).map(|(_, to)| *to).collect();
            assert!(moved.iter().all(|to| *to == moved[0]) && !before.contains(&moved[0]));
            let fair = before.len() / (size + 1);
            assert!((fair / 2..fair * 3 / 2).contains(&moved.len()), "{size}: {}", moved.len());
        }
    }

    #[test]
    fn a_shard_of_all_divides_as_the_ring_does() {
        let ring = ring(5);
        let shard = Shard::new(&ring, "t", 5);
        for token in (0..10_000).map(|step| step * 429_496) {
            assert_eq!(shard.owner(token), ring.owner(token));
        }
    }

    #[test]
    fn tenants_are_spread_evenly_and_stay_when_another_ingester_leaves() {
        let (all, fewer) = (ring(10), ring(9));
        let mut tenants = [0; 10];
        for tenant in (0..10_000).map(|number| format!("tenant-{number}")) {
            let shard = Shard::new(&all, &tenant, 1);
            let owner = shard.owner(0).unwrap();
            tenants[owner] += 1;
            let expected = if owner == 9 { shard.stand_ins(9).next().unwrap() } else { owner };
            assert_eq!(Shard::new(&fewer, &tenant, 1).owner(0), Some(expected));
        }
        assert!(tenants.iter().all(|count| (850..1150).contains(count)), "{tenants:?}");
    }

    #[test]
    fn all_others_stand_in_and_those_outside_the_shard_come_first() {
        let ring = ring(5);
        let shard = Shard::new(&ring, "t", 3);
        let [a, b, c, d, e] = shard.ranking[..] else { panic!("five instances") };
        assert_eq!(shard.stand_ins(b).collect::<Vec<_>>(), [d, e, c, a]);
        assert_eq!(shard.stand_ins(d).collect::<Vec<_>>(), [e, a, b, c]);
    }
}
