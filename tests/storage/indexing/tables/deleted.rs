//! Tables go on serving queries while a deletion is open.

use skein_base::clock::Clock;
use skein_catalog::deletions::{self, Action, Deletion, Receipt};
use skein_spans::BlockId;

use super::{AGGREGATED, BY_POD, HABITS, ask, compare, engine, indexed_with, tenant, wait};

#[test]
fn an_open_deletion_costs_a_scan_of_only_its_row_groups() {
    wait(async {
        // Without a span table, stale seconds round out to whole slots, which reach the next blocks.
        for (habits, row_groups_max) in [(HABITS, 1), (AGGREGATED, 2)] {
            let (store, indexer) = indexed_with(habits).await;
            let before = ask(&engine(&store).await, BY_POD, 120).await;
            let requested_unix_nano = indexer.clock.now_unix_nano();
            let deletion = Deletion {
                id: BlockId::random(),
                action: Action::Delete,
                query: None,
                traces: (1..50).collect(),
                times: std::iter::once(0..u64::MAX).collect(),
                receipt: Receipt { requested_unix_nano, ..Receipt::default() },
            };
            deletions::create(&*store, &tenant(), &deletion).await.unwrap();
            let (series, row_groups) = ask(&engine(&store).await, BY_POD, 120).await;
            assert_ne!(series, before.0);
            assert!((1..=row_groups_max).contains(&row_groups), "{row_groups} of 4 row groups");
            compare(&store, &indexer).await;
        }
    });
}
