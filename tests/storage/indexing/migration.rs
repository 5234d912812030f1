//! The downsampled days of released versions have the same counts before, during and after their migration.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use object_store::{ObjectStore, ObjectStoreExt};
use skein_base::{tenant::TenantId, time::intervals::Intervals};
use skein_catalog::{
    manifest::{IndexSegment, Manifest, manifest_path},
    ranges::Ranges,
    segment::{Blocks, Section, SegmentWriter},
};
use skein_compact::{TenantCompaction, jobs::TableLimits};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_query::{MetricsRequest, QueryService};
use skein_source::live::NoLiveSpans;
use skein_spans::{BlockId, otlp::wire::write_varint};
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

async fn total(world: &Compactors, query: &str) -> f64 {
    ask(world, query).await.values().sum()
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

/// Kills a process at each write of the conversion. The number of spans must always be `expected`.
async fn convert_with_kills(original: &Compactors, expected: f64) {
    for writes in 0.. {
        let world = original.fork(false);
        let (process, store) = world.start_dying(writes);
        process.cycle().await;
        assert_eq!(total(&world, COUNT).await, expected, "{writes} writes");
        if !store.has_failed() {
            assert!(writes > 2 && !manifest(&world).await.has_old_counts(), "{writes} writes");
            break;
        }
        assert_eq!(world.start().cycle().await.failed, 0);
        assert!(!manifest(&world).await.has_old_counts(), "{writes} writes");
        assert_eq!(total(&world, COUNT).await, expected, "{writes} writes");
    }
}

#[test]
fn a_kill_at_any_write_of_a_conversion_loses_no_count() {
    wait(async {
        let (original, recorded) = released("41340b08").await;
        convert_with_kills(&original, recorded).await;
    });
}

/// The release whose rollup [`append_corrections`] corrects. It has no other counts of discarded spans.
const CORRECTED_RELEASE: &str = "41340b08";
const CORRECTED_NANOS: u64 = 8_500_000;

fn varints(numbers: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::new();
    numbers.iter().for_each(|&number| write_varint(&mut bytes, number));
    bytes
}

/// Appends a section `corrections` as `engine/FORMAT.md` specifies it. No released sample has one.
///
/// The rollup has two spans with this minute, key and class, and both were discarded. The first row subtracts
/// one of them. The second row is for a block that the rollup does not count.
fn append_corrections(out: &mut SegmentWriter) -> Section {
    const MINUTE: u64 = 29_245_497;
    const KEY: &[u8] = b"\x01\x0funknown_service\x01\x04exec\x01\x00\x00";
    let with_length = |bytes: &[u8]| [&varints(&[bytes.len() as u64])[..], bytes].concat();
    let keys = with_length(KEY);
    let minutes = varints(&[MINUTE, 0]);
    // The zigzag differences of the serials 1 and 9.
    let serials = varints(&[2, 16]);
    let sums = varints(&[CORRECTED_NANOS; 2]);
    let columns: [&[u8]; 10] =
        [&keys, &minutes, &serials, &[0, 0], &[24, 24], &[1, 1], &sums, &[0, 0], &[], &[]];
    let plain = columns.map(with_length).concat();
    let chunk = out.append(&zstd::bulk::compress(&plain, 1).unwrap());
    let hour = (MINUTE - 1) / 60;
    out.append(&varints(&[
        hour,
        2,
        plain.len() as u64,
        chunk.offset,
        chunk.bytes,
        chunk.crc.into(),
    ]))
}

/// Adds a segment without blocks that corrects the rollup of the first segment.
async fn add_corrections(world: &Compactors, void_corrections: Ranges) {
    let mut manifest = manifest(world).await;
    let origin = manifest.segments[0].clone();
    let id = BlockId::random();
    let mut out = SegmentWriter::new(world.store.clone(), &tenant(), id);
    let segment = IndexSegment {
        id,
        first_arrival_unix_nano: origin.first_arrival_unix_nano,
        last_arrival_unix_nano: origin.last_arrival_unix_nano,
        times: origin.times.clone(),
        hides: origin.serials.clone(),
        blocks: out.append(&Blocks::default().encode().unwrap()),
        corrections: Some(append_corrections(&mut out)),
        void_corrections,
        ..IndexSegment::default()
    };
    out.finish(b"{}").await.unwrap();
    manifest.segments.insert(0, Arc::new(segment));
    let bytes = manifest.to_bytes().unwrap();
    world.store.put(&manifest_path(&tenant()), bytes.into()).await.unwrap();
}

#[test]
fn corrections_are_subtracted_once_unless_they_are_void() {
    const SUM: &str = "{ name = `exec` } | sum_over_time(duration)";
    wait(async {
        for (void, subtracted) in [(Ranges::default(), 1.0), (Ranges::of([1]), 0.0)] {
            let (world, recorded) = released(CORRECTED_RELEASE).await;
            let seconds = total(&world, SUM).await - subtracted * CORRECTED_NANOS as f64 / 1e9;
            add_corrections(&world, void).await;
            let process = world.start();
            for cycles in 0..5 {
                assert_eq!(total(&world, COUNT).await, recorded - subtracted, "{cycles} cycles");
                assert!((total(&world, SUM).await - seconds).abs() < 1e-6, "{cycles} cycles");
                assert_eq!(process.cycle().await.failed, 0);
            }
            let segments = manifest(&world).await.segments;
            assert!(!segments.iter().any(|segment| segment.has_old_sections()));
        }
    });
}

#[test]
fn a_kill_at_any_write_of_a_conversion_loses_no_correction() {
    wait(async {
        let (original, recorded) = released(CORRECTED_RELEASE).await;
        add_corrections(&original, Ranges::default()).await;
        convert_with_kills(&original, recorded - 1.0).await;
    });
}
