//! The compactor: merges blocks and deletes old ones.

use std::sync::Arc;

use skein_base::error::Result;
use skein_compact::{
    BlockMerger, CompactionMetrics, CompactionSettings, Scheduler,
    cluster::{
        ClusterScheduler, MergeQueue, SchedulerMetrics, SchedulerParts, Worker, WorkerMetrics,
    },
};
use skein_config::cluster::Roles;
use skein_flight::cluster::compaction::SchedulerClient;
use skein_ring::instance::Role;
use skein_wire::peers::Peers;

use crate::process::{
    ProcessContext,
    members::{Joined, StoredLogs, addresses_of},
    memory::MemoryShares,
    storage::Storage,
    tasks::Task,
};

/// Starts the compactor on the query threads. With `compactor.disabled` it neither merges nor
/// deletes.
pub(crate) fn spawn(shared: &ProcessContext, storage: &Storage) -> Result<Task> {
    if shared.settings.compactor.disabled {
        return Ok(Task::spawn("compaction", |stop| async move {
            stop.await;
            Ok(())
        }));
    }
    let scheduler = Scheduler::new(
        storage.store.clone(),
        storage.catalog.clone(),
        storage.poller.clone(),
        Arc::new(merger(shared, storage)),
        shared.clock.clone(),
        settings(shared),
        CompactionMetrics::new(&shared.registry)?,
    );
    let scheduler = scheduler.with_tenants(shared.overrides.clone());
    Ok(Task::spawn_watching("compaction", &shared.query, |stop| async move {
        scheduler.run(stop).await;
        Ok(())
    }))
}

fn settings(shared: &ProcessContext) -> CompactionSettings {
    let memory_bytes = MemoryShares::of(&shared.settings).compaction_bytes;
    CompactionSettings { memory_bytes, ..shared.settings.compactor.compaction.clone() }
}

fn merger(shared: &ProcessContext, storage: &Storage) -> BlockMerger {
    let settings = settings(shared);
    BlockMerger::new(storage.store.clone())
        .dividing_above(settings.max_compaction_spans)
        .within(settings.memory_bytes)
        .reporting_to(storage.catalog.clone())
}

/// Compaction in a cluster: one process schedules, any number of them merge.
pub(crate) struct ClusterCompaction {
    /// Hands out merges to the workers of the cluster. None if this process does not schedule.
    pub queue: Option<Arc<dyn MergeQueue>>,
    /// The tasks of this process.
    pub tasks: Vec<Task>,
}

/// Starts the scheduler and the worker on the query threads, as far as `roles` has them. With
/// `compactor.disabled` it starts neither.
pub(crate) fn spawn_in_cluster(
    shared: &ProcessContext,
    storage: &Storage,
    joined: &Joined,
    roles: Roles,
    peers: Peers,
) -> Result<ClusterCompaction> {
    let mut compaction = ClusterCompaction { queue: None, tasks: Vec::new() };
    if shared.settings.compactor.disabled || !(roles.scheduler || roles.worker) {
        return Ok(compaction);
    }
    let metrics = Arc::new(CompactionMetrics::new(&shared.registry)?);
    if roles.scheduler {
        if !roles.worker {
            tracing::info!(
                bytes = settings(shared).memory_bytes,
                "merges are sized by the memory of this process; give it as much as the workers"
            );
        }
        let parts = SchedulerParts {
            store: storage.store.clone(),
            catalog: storage.catalog.clone(),
            poller: storage.poller.clone(),
            blocklist_poll: shared.settings.storage.trace.store.poll_interval(),
            logs: Arc::new(StoredLogs::new(joined, storage.store.clone())),
            clock: shared.clock.clone(),
            settings: settings(shared),
            tenants: shared.overrides.clone(),
            metrics: metrics.clone(),
        };
        let scheduler = ClusterScheduler::new(parts, SchedulerMetrics::new(&shared.registry)?);
        compaction.queue = Some(scheduler.queue());
        compaction.tasks.push(Task::spawn_watching("scheduling", &shared.query, |stop| async {
            scheduler.run(stop).await;
            Ok(())
        }));
    }
    if roles.worker {
        let members = joined.members.clone();
        let schedulers = move || addresses_of(&members, Role::BackendScheduler);
        let worker = Worker::new(
            joined.own.instance.clone(),
            Arc::new(SchedulerClient::new(peers, schedulers)),
            storage.store.clone(),
            Arc::new(merger(shared, storage)),
            metrics,
            WorkerMetrics::new(&shared.registry)?,
        );
        compaction.tasks.push(Task::spawn_watching("merging", &shared.query, |stop| async {
            worker.run(stop).await;
            Ok(())
        }));
    }
    Ok(compaction)
}
