//! The gauges that show how much is not indexed yet.

use super::{
    bucket_server::{BucketServer, SEGMENTS, watchful},
    orders::TENANT,
};
use crate::{
    storage::tempo_blocks::metric,
    support::harness::{PATIENCE, until, wait},
};

const BLOCKS: &str = "skein_catalog_unsettled_blocks";
const AGE: &str = "skein_catalog_unsettled_age_seconds";

fn gauge(shop: &BucketServer, name: &str) -> Option<u64> {
    metric(&shop.server, name, TENANT).map(|text| text.parse().unwrap())
}

#[test]
fn gauges_show_the_number_and_the_age_of_unindexed_blocks() {
    let mut shop = BucketServer::start(watchful());
    let segment = format!("PUT {SEGMENTS}");
    shop.bucket
        .intercept(move |request| std::future::ready(request.starts_with(&segment).then_some(403)));
    for blocks in 1..=3 {
        shop.flush_round();
        until("one block more", PATIENCE / 4, || gauge(&shop, BLOCKS) == Some(blocks));
    }
    until("the oldest block to age", PATIENCE / 4, || gauge(&shop, AGE) >= Some(2));
    let refused = wait(shop.client().try_indexing()).unwrap();
    assert!(refused.status >= 400, "nothing is indexed: {}", refused.status);
    shop.assert_exact("while each indexing job fails");

    shop.bucket.intercept(|_| async { None });
    shop.client().run_indexing();
    shop.assert_indexed("indexed");
    until("the gauges to fall", PATIENCE / 4, || {
        [BLOCKS, AGE].map(|it| gauge(&shop, it)) == [Some(0); 2]
    });
    assert_eq!(gauge(&shop, "skein_catalog_periods"), Some(shop.manifest().segments.len() as u64));
}
