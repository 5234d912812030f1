//! The scheduler and a worker inside a test. Nothing runs by itself, and the clock stands still.

use std::{sync::Arc, time::Duration};

use object_store::ObjectStore;
use skein_base::{
    clock::{Clock, TestClock},
    tenant::TenantId,
};
use skein_blocks::native::{put::put_block, writer::write_block};
use skein_catalog::{
    Catalog, manifest::Manifest, markers::write_marker, meta::write_meta, poll::Poller,
};
use skein_compact::{
    CompactionSettings, Scheduler, SchedulerParts, TenantCompaction,
    jobs::{JobLimits, JobRunner, TableLimits},
};
use skein_spans::{BlockId, gather::OrderedSpans, schema::ColumnPolicy, set::SpanSet};
use skein_store::{Backend, StorageSettings};
use skein_testkit::world::new_catalog;

pub const HOUR: Duration = Duration::from_secs(3600);
pub const DAY: Duration = Duration::from_secs(24 * 3600);
/// The time at which the clock begins, a midnight.
pub const FIRST_SECOND: u64 = 1_699_920_000;

/// How blocks are indexed.
#[derive(Clone, Copy)]
pub struct Habits {
    /// Whether small blocks are merged.
    pub merges: bool,
    /// 0 keeps blocks for ever.
    pub retention: Duration,
    /// Changes the limits of the product.
    pub limits: fn(&mut JobLimits),
    /// The attributes of the custom rollup tables.
    pub attributes: &'static [&'static str],
}

impl Habits {
    /// Keeps all blocks, and keeps them apart.
    pub const PLAIN: Self =
        Self { merges: false, retention: Duration::ZERO, limits: |_| (), attributes: &[] };
    /// Makes rollup tables and several patches of a few dozen spans.
    pub const TINY: Self = Self {
        limits: |limits| {
            limits.patch_spans = 24;
            limits.tables = TableLimits::ALWAYS;
        },
        ..Self::PLAIN
    };
}

/// Returns a poller that takes `store` for a bucket. It would list a local folder at each check.
pub fn poller(store: &Arc<dyn ObjectStore>, catalog: &Arc<Catalog>) -> Poller {
    let settings = StorageSettings { backend: Backend::S3, ..StorageSettings::default() };
    Poller::new(store.clone(), catalog.clone(), &settings).screening(skein_compact::ids::READER)
}

/// Writes blocks as an ingester does, and indexes them. Engines may share its catalog, as in a
/// single process.
pub struct Indexer {
    pub store: Arc<dyn ObjectStore>,
    pub catalog: Arc<Catalog>,
    pub clock: Arc<TestClock>,
    scheduler: Scheduler,
    runner: JobRunner,
}

impl Indexer {
    pub fn new(store: Arc<dyn ObjectStore>, habits: Habits) -> Self {
        let (catalog, clock) = (new_catalog(), Arc::new(TestClock::default()));
        clock.advance(Duration::from_secs(FIRST_SECOND));
        let settings =
            CompactionSettings { block_retention: habits.retention, ..Default::default() };
        let mut limits = JobLimits::of(&settings);
        (habits.limits)(&mut limits);
        let poller = Arc::new(poller(&store, &catalog));
        let mut parts =
            SchedulerParts::single(store.clone(), catalog.clone(), poller, clock.clone(), settings)
                .unwrap();
        parts.tenants = Arc::new(TenantCompaction {
            compaction_disabled: !habits.merges,
            rollup_attributes: habits.attributes.iter().map(|it| it.to_string()).collect(),
            ..Default::default()
        });
        let metrics = parts.metrics.clone();
        let runner = JobRunner::new(store.clone(), catalog.clone(), clock.clone(), limits, metrics);
        Self { store, catalog, clock, scheduler: Scheduler::new(parts), runner }
    }

    /// Writes a block with its marker, unless `set` is empty.
    pub async fn write(&self, tenant: &TenantId, id: BlockId, set: SpanSet, policy: ColumnPolicy) {
        if set.is_empty() {
            return;
        }
        let objects = write_block(&OrderedSpans::of(set, policy)).unwrap();
        let mut meta = put_block(&*self.store, tenant, id, objects).await.unwrap();
        meta.created_unix_nano = self.clock.now_unix_nano();
        write_marker(&*self.store, tenant, id).await.unwrap();
        write_meta(&*self.store, &meta).await.unwrap();
        self.catalog.add_block(meta);
    }

    /// Indexes all blocks, and joins the index segments that share an hour.
    pub async fn run_indexing(&self, tenant: &TenantId) {
        self.scheduler.index_now(tenant, &self.runner).await.unwrap();
    }

    /// Lets time pass, with cycles of the scheduler. They join index segments and apply retention.
    pub async fn pass(&self, mut time: Duration) {
        while !time.is_zero() {
            // The scheduler takes a step of more than a day for a wrong clock.
            let step = time.min(23 * HOUR);
            self.clock.advance(step);
            time -= step;
            let report = self.scheduler.run_cycle_with(&self.runner).await;
            assert!(report.failed == 0 && report.retention.failed == 0, "{report:?}");
        }
    }

    /// Returns the manifest in the store, or an empty one.
    pub async fn manifest(&self, tenant: &TenantId) -> Manifest {
        let found = Manifest::read(&*self.store, tenant).await.unwrap();
        found.map_or_else(Manifest::empty, |(manifest, _)| manifest)
    }
}
