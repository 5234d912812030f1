//! The compactor: indexes blocks and deletes old ones.

use std::{path::PathBuf, sync::Arc};

use prometheus::Registry;
use skein_base::error::Result;
use skein_catalog::witness::Witness;
use skein_compact::{
    CompactionMetrics, CompactionSettings, IndexingTrigger, JobQueue, Processes, Scheduler,
    SchedulerParts, Worker,
    cluster::{ClusterParts, SchedulerMetrics, WorkerMetrics},
};
use skein_config::cluster::Roles;
use skein_flight::cluster::compaction::SchedulerClient;
use skein_ring::instance::Role;
use skein_store::{Backend, DurableLocal};
use skein_wire::peers::Peers;

use crate::process::{
    ProcessContext,
    members::{Joined, StoredLogs, addresses_of, has_old_members},
    memory::MemoryBudgets,
    storage::Storage,
    tasks::Task,
};

/// The scheduler and the worker of a process, as far as it has them.
#[derive(Default)]
pub(crate) struct Compactor {
    pub scheduler: Option<Scheduler>,
    pub tasks: Vec<Task>,
}

impl Compactor {
    /// Returns the means to have blocks indexed at once.
    pub(crate) fn indexing_trigger(&self, storage: &Storage) -> IndexingTrigger {
        IndexingTrigger {
            store: storage.store.clone(),
            catalog: storage.catalog.clone(),
            poller: storage.poller.clone(),
            scheduler: self.scheduler.clone(),
        }
    }

    fn spawn_scheduler(&mut self, shared: &ProcessContext, parts: SchedulerParts) -> Scheduler {
        let trace = &shared.settings.storage.trace;
        let witness = Witness::in_wal(&trace.wal.path).of_store(&trace.store);
        witness.create();
        let scheduler = Scheduler::new(SchedulerParts { witness: Some(witness), ..parts });
        let running = scheduler.clone();
        self.tasks.push(Task::spawn_watching("scheduling", &shared.query, |stop| async {
            running.run(stop).await;
            Ok(())
        }));
        self.scheduler.insert(scheduler).clone()
    }

    fn spawn_worker(
        &mut self,
        parts: &SchedulerParts,
        name: &str,
        queue: Arc<dyn JobQueue>,
        metrics: WorkerMetrics,
    ) -> Result<()> {
        let threads = crate::runtime::compaction()?;
        let runner = parts.runner().releasing_with(skein_base::allocator::release);
        let worker = Worker::new(name, queue, runner, metrics).within(parts.settings.memory_bytes);
        self.tasks.push(Task::spawn_watching("merging", &threads, |stop| async {
            worker.run(stop).await;
            Ok(())
        }));
        Ok(())
    }
}

/// Starts the scheduler and the worker of a single process. With
/// `compactor.disabled` it starts neither.
pub(crate) fn spawn(
    shared: &ProcessContext,
    storage: &Storage,
    processes: Arc<dyn Processes>,
) -> Result<Compactor> {
    let mut compactor = Compactor::default();
    if shared.settings.compactor.disabled {
        return Ok(compactor);
    }
    let parts = parts(shared, storage, processes)?;
    let queue = compactor.spawn_scheduler(shared, parts.clone()).queue();
    compactor.spawn_worker(&parts, "own", queue, WorkerMetrics::new(&Registry::new())?)?;
    Ok(compactor)
}

/// Starts the scheduler and the worker, as far as `roles` has them. With
/// `compactor.disabled` it starts neither.
pub(crate) fn spawn_in_cluster(
    shared: &ProcessContext,
    storage: &Storage,
    joined: &Joined,
    roles: Roles,
    peers: Peers,
    processes: Arc<dyn Processes>,
) -> Result<Compactor> {
    let mut compactor = Compactor::default();
    if shared.settings.compactor.disabled || !(roles.scheduler || roles.worker) {
        return Ok(compactor);
    }
    let parts = parts(shared, storage, processes)?;
    if roles.scheduler {
        let members = joined.members.clone();
        let cluster = Some(ClusterParts {
            logs: Arc::new(StoredLogs::new(joined, storage.store.clone())),
            has_old_members: Arc::new(move || has_old_members(&members)),
            timer_speedup: shared.settings.cluster.timer_speedup,
        });
        let job_metrics = SchedulerMetrics::new(&shared.registry)?;
        compactor.spawn_scheduler(shared, SchedulerParts { cluster, job_metrics, ..parts.clone() });
    }
    if roles.worker {
        let members = joined.members.clone();
        let schedulers = move || addresses_of(&members, Role::BackendScheduler);
        let queue = Arc::new(SchedulerClient::new(peers, schedulers));
        let metrics = WorkerMetrics::new(&shared.registry)?;
        compactor.spawn_worker(&parts, &joined.own.instance, queue, metrics)?;
    }
    Ok(compactor)
}

/// Returns the parts of a single process. It does not show the metrics of a cluster's scheduler.
fn parts(
    shared: &ProcessContext,
    storage: &Storage,
    processes: Arc<dyn Processes>,
) -> Result<SchedulerParts> {
    let memory_bytes = MemoryBudgets::of(&shared.settings).compaction_bytes;
    let store = &shared.settings.storage.trace.store;
    let directory = (store.backend == Backend::Local).then(|| PathBuf::from(&store.local.path));
    Ok(SchedulerParts {
        store: storage.store.clone(),
        catalog: storage.catalog.clone(),
        poller: storage.poller.clone(),
        blocklist_poll: shared.settings.storage.trace.store.poll_interval(),
        clock: shared.clock.clone(),
        settings: CompactionSettings {
            memory_bytes,
            ..shared.settings.compactor.compaction.clone()
        },
        tenants: shared.overrides.clone(),
        metrics: Arc::new(CompactionMetrics::new(&shared.registry)?),
        job_metrics: SchedulerMetrics::new(&Registry::new())?,
        cluster: None,
        witness: None,
        processes,
        is_disk_full: Arc::new(move || {
            directory.as_deref().is_some_and(DurableLocal::is_nearly_full)
        }),
    })
}
