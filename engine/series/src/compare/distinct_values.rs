//! Counts the distinct values of attributes across partitions and scan batches.
//!
//! Each of these sees few spans of a small service. On its own, it would find out late or never that
//! an attribute has too many values, and keep reading its column.

use std::{collections::BTreeMap, hash::BuildHasher};

use hashbrown::{DefaultHashBuilder, HashSet};

use super::HighCardinality;
use crate::value_counts::{SERIES_PER_ATTRIBUTE_MAX, ValueCounts};

/// The most attributes that are tracked. Each takes less than 200 KB.
const ATTRIBUTES_MAX: usize = 32;
/// An attribute is tracked once a partition has seen this many values.
const VALUES_MIN: usize = 256;

/// Hashes of the series of some attributes. A collision only makes a count too low, which is safe.
#[derive(Debug, Default)]
pub struct DistinctValues {
    /// By the encoded labels of the attribute.
    series: BTreeMap<Box<[u8]>, HashSet<u32>>,
    hasher: DefaultHashBuilder,
}

impl DistinctValues {
    /// Adds values that go into the answer. They may have been added before.
    pub(crate) fn add(&mut self, key: &[u8], counts: &ValueCounts) {
        let has_room = self.series.len() < ATTRIBUTES_MAX || self.series.contains_key(key);
        if counts.series_bound() < 2 * VALUES_MIN || !has_room {
            return;
        }
        let hashes = self.series.entry(key.into()).or_default();
        for selected in [false, true] {
            if hashes.len() <= SERIES_PER_ATTRIBUTE_MAX {
                hashes.extend(
                    counts.values(selected).map(|it| self.hasher.hash_one((it.0, selected)) as u32),
                );
            }
        }
    }

    /// Adds the attributes with too many values to `known`.
    pub fn report(&self, known: &mut HighCardinality) {
        for (key, hashes) in &self.series {
            if hashes.len() > SERIES_PER_ATTRIBUTE_MAX {
                known.insert(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::estimate::Weight;

    #[test]
    fn an_attribute_has_too_many_values_only_if_the_sum_has() {
        let (mut distinct, mut known) = (DistinctValues::default(), HighCardinality::default());
        let parts =
            [(0..6_000_u32, false), (0..6_000, false), (4_000..10_000, false), (0..300, true)];
        for (values, selected) in parts {
            let mut counts = ValueCounts::new(1);
            values.for_each(|it| counts.add(&it.to_le_bytes(), selected, [(0, Weight::ONE)]));
            distinct.add(b"id", &counts);
            distinct.report(&mut known);
            assert_eq!(known.is_subset(&HighCardinality::default()), !selected);
        }
    }
}
