//! Tests the views of tenants that rules query once a minute, in paused time.

use tokio::time::sleep;

use super::*;
use crate::deletions::{create, tests::mask};

const MINUTE: Duration = Duration::from_secs(60);

/// A process of a cluster that evaluates rules.
struct Rules {
    store: Arc<SlowStore>,
    poller: Poller,
    /// The tenant of the bucket comes first. Every second of the others has never sent a span.
    tenants: Vec<TenantId>,
}

impl Rules {
    async fn new(bucket: &Bucket, count: usize) -> Self {
        let mut tenants = vec![tenant()];
        for number in 1..count {
            let other = TenantId::parse(&format!("t{number}")).unwrap();
            if number % 2 == 0 {
                let manifest = Manifest::empty().to_bytes().unwrap();
                bucket.store.put(&manifest_path(&other), manifest.into()).await.unwrap();
            }
            tenants.push(other);
        }
        let latency = Duration::from_millis(50);
        let delay = Delay::Time { latency, jitter: Duration::ZERO, bytes_per_second: 0 };
        let store = Arc::new(SlowStore::new(bucket.store.clone(), delay));
        let settings = StorageSettings { backend: Backend::S3, ..Default::default() };
        let poller = poller_with(store.clone(), &settings).in_cluster(true);
        let rules = Self { store, poller, tenants };
        rules.evaluate(2).await;
        rules
    }

    /// Queries all tenants once a minute. Returns the number of requests.
    async fn evaluate(&self, minutes: u32) -> usize {
        let evaluations = async {
            for _ in 0..minutes {
                sleep(MINUTE).await;
                let queries =
                    self.tenants.iter().map(|it| self.poller.refresh_for(it, Reader::Rule));
                futures::future::try_join_all(queries).await.unwrap();
            }
        };
        self.store.during(evaluations).await.1.requests
    }
}

#[tokio::test(start_paused = true)]
async fn a_quiet_tenant_costs_a_few_requests_an_hour() {
    let mut requests = Vec::new();
    for tenants in [10, 110] {
        let rules = Rules::new(&Bucket::new(false).await, tenants).await;
        assert_eq!(rules.evaluate(10).await, 2 * 10, "two listings a minute serve all tenants");
        requests.push(rules.evaluate(60).await);
    }
    // Even if all of them were listings, 13 requests an hour would cost under $0.05 a month.
    assert!(requests[1] - requests[0] <= 100 * 6, "{requests:?}");
}

#[tokio::test(start_paused = true)]
async fn each_evaluation_sees_the_latest_blocks_without_a_listing_of_its_own() {
    let mut bucket = Bucket::new(false).await;
    let rules = Rules::new(&bucket, 4).await;
    bucket.flush(4).await;
    assert_eq!(rules.evaluate(1).await, 2 + 1, "the new meta");
    check(&rules.poller, Some(2), &[3, 4]);

    write_marker(&*bucket.store, &tenant(), id(5)).await.unwrap();
    rules.evaluate(1).await;
    write_meta(&*bucket.store, &block(5, 0, 10)).await.unwrap();
    rules.evaluate(1).await;
    check(&rules.poller, Some(2), &[3, 4, 5]);

    bucket.run_indexing(&[3, 4]).await;
    assert_eq!(rules.evaluate(1).await, 2 + 1, "the new manifest");
    check(&rules.poller, Some(4), &[5]);

    // Both the marker and the block's entry in `recent` are gone before the next evaluation.
    bucket.run_indexing(&[5]).await;
    bucket.delete_markers().await;
    rules.evaluate(1).await;
    check(&rules.poller, Some(5), &[]);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_hides_its_traces_from_the_next_evaluation() {
    let bucket = Bucket::new(false).await;
    let rules = Rules::new(&bucket, 4).await;
    for tenant in &rules.tenants {
        create(&*bucket.store, tenant, &mask(1, &[7])).await.unwrap();
        rules.evaluate(1).await;
        assert_eq!(rules.poller.catalog.snapshot(tenant).deletions.len(), 1, "{tenant}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_block_without_a_marker_is_found_for_users_as_soon_as_without_rules() {
    for reader in [Reader::User, Reader::Rule] {
        let bucket = Bucket::new(false).await;
        let rules = Rules::new(&bucket, 4).await;
        write_meta(&*bucket.store, &block(4, 0, 10)).await.unwrap();
        rules.evaluate(if reader == Reader::User { 6 } else { 60 }).await;
        rules.poller.refresh_for(&tenant(), reader).await.unwrap();
        check(&rules.poller, Some(2), &[3, 4]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_overview_does_not_remove_a_block_that_is_newer_than_itself() {
    let bucket = Bucket::new(false).await;
    let rules = Rules::new(&bucket, 4).await;
    sleep(MINUTE).await;
    rules.poller.overview().await.unwrap();
    bucket.flush(4).await;
    rules.poller.learn(&tenant(), &[id(4)]).await.unwrap();
    rules.poller.refresh_for(&tenant(), Reader::Rule).await.unwrap();
    check(&rules.poller, Some(2), &[3, 4]);
}
