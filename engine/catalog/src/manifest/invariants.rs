//! The invariants of a manifest. They are checked before each commit, so that a bug fails one job
//! instead of corrupting the catalog.

use std::collections::{BTreeMap, BTreeSet};

use skein_base::error::{Error, Result};
use skein_spans::BlockId;

use super::{IndexSegment, Manifest, Totals};
use crate::ranges::Ranges;

impl Manifest {
    /// Checks a manifest that is about to replace `stored`. An invariant that `stored` already violates is
    /// not enforced, because that would stop compaction and retention for good. Errors: `Internal`.
    pub fn validate(&self, stored: Option<&Self>) -> Result<()> {
        let is_new = |rule: &str| stored.is_none_or(|it| !it.violations().contains_key(rule));
        match self.violations().into_iter().find(|(rule, _)| is_new(rule)) {
            Some((rule, segment)) => Err(Error::internal(format!(
                "refused to commit a manifest, because index segment {segment} violates an invariant: {rule}"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the violated invariants, each with one segment that violates it.
    fn violations(&self) -> BTreeMap<&'static str, BlockId> {
        let (mut found, mut ids, mut taken) = (BTreeMap::new(), BTreeSet::new(), Ranges::default());
        for segment in &self.segments {
            let IndexSegment { id, serials, dropped, totals, .. } = &**segment;
            let stored: u64 =
                serials.without(dropped).ranges().iter().map(|it| it.end - it.start).sum();
            let are_among =
                |some: &[BlockId], all: &[BlockId]| some.iter().all(|it| all.contains(it));
            let rules = [
                ("ids are unique", ids.insert(*id)),
                ("a serial has one segment", !serials.meets(&taken)),
                ("serials were issued", !serials.overlaps(&(self.next_serial..u64::MAX))),
                ("dropped blocks are its own", dropped.without(serials).is_empty()),
                ("uncounted blocks are its own", segment.uncounted.without(serials).is_empty()),
                ("downsampled blocks are dropped", segment.downsampled.without(dropped).is_empty()),
                ("totals count the stored blocks", totals.blocks == stored),
                ("totals are zero without blocks", stored > 0 || *totals == Totals::default()),
                ("clean implies purged", are_among(&segment.clean_of, &segment.purged_of)),
            ];
            found
                .extend(rules.into_iter().filter(|(_, holds)| !holds).map(|(rule, _)| (rule, *id)));
            taken = taken.with(serials);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use super::*;
    use crate::examples::{block, id};

    type Change = fn(&mut IndexSegment);

    /// Returns a manifest with two segments of one block each, after changing the second.
    fn changed(change: Change) -> Manifest {
        let mut segments = [1, 2].map(|serial: u64| IndexSegment {
            id: id(serial.into()),
            serials: Ranges::of([serial]),
            totals: Totals::of(&block(7, 0, 1)),
            ..IndexSegment::default()
        });
        change(&mut segments[1]);
        Manifest { next_serial: 3, segments: segments.map(Arc::new).into(), ..Manifest::empty() }
    }

    #[test]
    fn a_new_violation_is_refused_and_a_stored_one_is_tolerated() {
        let cases: [(Change, &str); 9] = [
            (|it| it.id = id(1), "unique"),
            (|it| it.serials = Ranges::of([1]), "one segment"),
            (|it| it.serials = Ranges::of([3]), "issued"),
            (|it| it.dropped = Ranges::of([1]), "dropped blocks"),
            (|it| it.uncounted = Ranges::of([1]), "uncounted"),
            (|it| it.downsampled = Ranges::of([2]), "downsampled"),
            (|it| it.totals.blocks = 2, "totals count"),
            (|it| (it.dropped, it.totals.blocks) = (Ranges::of([2]), 0), "zero"),
            (|it| it.clean_of = vec![id(9)], "implies purged"),
        ];
        for (change, rule) in cases {
            let manifest = changed(change);
            let error = manifest.validate(Some(&changed(|_| ()))).unwrap_err();
            assert!(error.message().contains(rule), "{error}");
            manifest.validate(Some(&manifest)).unwrap();
        }
    }

    #[test]
    fn transitions_that_are_repeated_or_out_of_order_keep_the_invariants() {
        let manifest = changed(|it| {
            [2, 2, 1].into_iter().for_each(|serial| it.drop_replaced(serial, &block(7, 0, 1)));
            it.mark_clean(id(8));
            it.mark_purged(id(9));
            it.mark_clean(id(9));
        });
        manifest.validate(None).unwrap();
        assert_eq!(manifest.totals().blocks, 1);
        assert_eq!(manifest.segments[1].clean_of, [id(9)]);
    }
}
