//! The downsampled days of released versions have the same counts before, during and after their migration.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use object_store::{ObjectStore, ObjectStoreExt};
use skein_base::{tenant::TenantId, time::intervals::Intervals};
use skein_catalog::manifest::Manifest;
use skein_compact::{TenantCompaction, jobs::TableLimits};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_query::{MetricsRequest, QueryService};
use skein_source::live::NoLiveSpans;
use skein_testkit::world::new_catalog;

use super::{
    compactors::{Compactors, SECOND},
    indexer::{DAY, poller},
};
use crate::{
    storage::formats::unpack,
    support::harness::{tests_dir, wait},
};

const TENANT: &str = "thinned";
const COUNT: &str = "{ } | count_over_time()";

fn tenant() -> TenantId {
    TenantId::parse(TENANT).unwrap()
}

/// Copies the tenant's files below `folder` into `store`.
async fn upload(store: &dyn ObjectStore, folder: &Path) {
    let mut paths = vec![folder.to_owned()];
    while let Some(path) = paths.pop() {
        let name = path.strip_prefix(folder).unwrap().to_str().unwrap();
        if path.is_dir() {
            paths.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if name.contains(TENANT) {
            let location = object_store::path::Path::parse(name).unwrap();
            store.put(&location, std::fs::read(&path).unwrap().into()).await.unwrap();
        }
    }
}

/// Returns the downsampled tenant of a release, and its recorded number of spans.
async fn released(release: &str) -> (Compactors, f64) {
    let sample = tests_dir().join("formats").join(release);
    let folder = tempfile::tempdir().unwrap();
    unpack(&sample.join("data.tar.zst"), folder.path());
    let own = TenantCompaction { block_retention: 36_500 * DAY, ..Default::default() };
    let world = Compactors { tables: TableLimits::DEFAULT, ..Compactors::new(own) };
    upload(&*world.store, &folder.path().join("blocks")).await;
    let counts: Vec<(String, String, f64)> =
        serde_json::from_slice(&std::fs::read(sample.join("counts.json")).unwrap()).unwrap();
    let recorded = counts.iter().find(|(tenant, query, _)| tenant == TENANT && query == COUNT);
    (world, recorded.unwrap().2)
}

async fn manifest(world: &Compactors) -> Manifest {
    Manifest::read(&*world.store, &tenant()).await.unwrap().unwrap().0
}

/// Returns the value of each series in a new process. The answer must be exact.
async fn ask(world: &Compactors, query: &str) -> BTreeMap<String, f64> {
    let store: Arc<dyn ObjectStore> = world.store.clone();
    let catalog = new_catalog();
    poller(&store, &catalog).refresh(&tenant()).await.unwrap();
    let engine = Engine::new(store, catalog, Arc::new(NoLiveSpans), EngineSettings::default());
    let all = Intervals::of_instant(1_600_000_000 * SECOND, 1_800_000_000 * SECOND).unwrap();
    let answer = engine.metrics(&tenant(), MetricsRequest::new(query, all), None).await.unwrap();
    assert_eq!(answer.stats.scans_estimated + answer.stats.scans_with_gaps, 0, "{query}");
    answer.series.iter().map(|it| (format!("{:?}", it.labels), it.samples[0].value)).collect()
}

#[test]
fn a_conversion_changes_no_count_sum_or_histogram() {
    const QUERIES: [&str; 3] = [
        "{ } | count_over_time() by (resource.service.name, name, kind, status)",
        "{ nestedSetParent < 0 } | sum_over_time(duration) by (name)",
        "{ } | histogram_over_time(duration)",
    ];
    wait(async {
        for release in ["41e73e2e", "41340b08", "246f5d38", "c370ba3e"] {
            let (world, recorded) = released(release).await;
            assert!(manifest(&world).await.has_old_counts(), "{release}");
            let mut before = Vec::new();
            for query in QUERIES {
                before.push(ask(&world, query).await);
            }
            assert_eq!(before[0].values().sum::<f64>(), recorded, "{release}");

            let process = world.start();
            for _ in 0..4 {
                assert_eq!(process.cycle().await.failed, 0, "{release}");
            }
            let segments = manifest(&world).await.segments;
            assert!(!segments.iter().any(|segment| segment.has_old_sections()), "{release}");
            for (query, before) in QUERIES.into_iter().zip(before) {
                let after = ask(&world, query).await;
                assert!(after.keys().eq(before.keys()), "{release}: {query}");
                for (labels, value) in before {
                    let difference = (after[&labels] - value).abs();
                    assert!(difference <= value * 1e-12, "{release}: {query}: {labels}");
                }
            }
        }
    });
}

#[test]
fn a_kill_at_any_write_of_a_conversion_loses_no_count() {
    wait(async {
        let (original, recorded) = released("41340b08").await;
        for writes in 0.. {
            let world = original.fork(false);
            let (process, store) = world.start_dying(writes);
            process.cycle().await;
            assert_eq!(ask(&world, COUNT).await.values().sum::<f64>(), recorded, "{writes} writes");
            if !store.has_failed() {
                assert!(writes > 2 && !manifest(&world).await.has_old_counts(), "{writes} writes");
                break;
            }
            assert_eq!(world.start().cycle().await.failed, 0);
            assert!(!manifest(&world).await.has_old_counts(), "{writes} writes");
            assert_eq!(ask(&world, COUNT).await.values().sum::<f64>(), recorded, "{writes} writes");
        }
    });
}
