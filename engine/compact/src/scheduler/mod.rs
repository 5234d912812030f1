//! The scheduler: plans jobs, applies their outcomes to the manifests, and marks and deletes blocks. A
//! single process and a cluster use the same one.
//!
//! Each `compaction_cycle` it lists the markers and the open deletions of all tenants, and gives each
//! tenant a **pass**. A tenant also gets a pass when one of its jobs ends. A pass sends requests only
//! if something is due, so an idle tenant costs none.
//!
//! | module | job |
//! |---|---|
//! | `tenant` | owns the parts below, runs them in order, and lends each one those that it needs |
//! | `pass` | what all steps of a pass share |
//! | `plan` | decides which indexing jobs and merges are due, and which indexed blocks expire |
//! | `stages` | decides which downsampling jobs are due |
//! | `barrier` | holds a downsampling job back until earlier blocks are indexed |
//! | `offer` | plans the jobs of a tenant |
//! | `estimate` | the memory of a job |
//! | `board` | the jobs that wait for a worker, their order, and the jobs that workers have |
//! | `outcomes` | applies the outcome of a job |
//! | `manifests` | reads and changes a manifest, and publishes patches |
//! | `catalog` | reconciles the manifest with the tenant's folder, and waits for a restore |
//! | `repair` | repairs the manifest after a reconciliation |
//! | `replicas` | keeps second copies of the counts that cannot be rebuilt |
//! | `metas` | rewrites lost metas and bloom filters |
//! | `losses` | accounts for the spans that leave without a reason |
//! | `audit` | compares the store with a local record of what it held |
//! | `receipts` | puts back the records of erasures that the store has lost |
//! | `withheld` | replaces the blocks that reappear with erased traces |
//! | `expiry` | drops blocks because of their age or of `max_bytes`, and marks blocks |
//! | `kept_traces` | reads the list of single kept traces, and finds their blocks |
//! | `log_records` | deletes the log records whose spans have not arrived |
//! | `removals` | deletes markers, blocks and segments |
//! | `review` | finds unusual removals before their files are deleted |
//! | `deletions`, `erasure` | the open requests to delete or mask traces; the steps of one |
//! | `scrub` | verifies all stored objects in the background |
//! | `cancelling` | rolls a cancelled request back |
//! | `grace_period` | keeps the files for a day when the settings retain less than before |
//! | `broadcasts` | the requests to all processes |
//!
//! An indexing job, a downsampling job and a purge have these steps. After a crash between any two, queries see
//! each span once:
//!
//! | step | state after a crash here |
//! |---|---|
//! | 1. a worker writes patches without metas, and the segment | no query sees them; they are deleted later |
//! | 2. swap the manifest | queries see the segment; the next scheduler continues |
//! | 3. write the metas of the patches, by ascending serial | a listing sees some spans twice, which count once |
//! | 4. mark the wholly hidden blocks | the last patch replaces them, so a reconciliation finds them |
//! | 5. a minute later, delete the markers | readers ignore them, since the manifest names them as recent |

mod audit;
mod barrier;
mod board;
mod broadcasts;
mod cancelling;
mod catalog;
mod deletions;
mod erasure;
mod estimate;
mod expiry;
mod grace_period;
mod kept_traces;
mod log_records;
mod losses;
mod manifests;
mod metas;
mod offer;
mod outcomes;
mod pass;
mod plan;
mod receipts;
mod removals;
mod repair;
mod replicas;
mod review;
mod scrub;
mod stages;
mod tenant;
#[cfg(test)]
mod tests;
mod withheld;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use futures::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use object_store::{ObjectStore, path::Path};
use parking_lot::Mutex;
use prometheus::Registry;
use skein_base::{
    clock::{Clock, nanos},
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{
    Catalog,
    cancellation::forget_orphans,
    deletions::list_open,
    manifest::catalog_prefix,
    markers::{Markers, list_all_markers, list_markers},
    poll::Poller,
    records::list_by_tenant,
    witness::Witness,
};
use skein_spans::BlockId;
use tokio::{
    sync::{Notify, OwnedMutexGuard, watch},
    time::timeout,
};

pub use self::{audit::witnessed_loss, receipts::restore_receipts};
use self::{
    board::Board,
    broadcasts::{Answer, Broadcast},
    grace_period::RecordListing,
    pass::Pass,
    tenant::Tenant,
};
use crate::{
    Assignment, CompactionMetrics, CompactionSettings, JobQueue, JobRequest, NoProcesses,
    Processes, Progress, TenantCompaction, TenantCompactions,
    backoff::is_within,
    cluster::{ClusterParts, SchedulerMetrics, election::Term},
    grace,
    holds::{Rule, may_destroy},
    jobs::{JobLimits, JobRunner},
    retention::RetentionReport,
    safeguards::Safeguards,
    trigger,
    worker::run_job,
};

/// The most tenants that have their pass at the same time.
const PASSES_AT_ONCE: usize = 16;
/// The longest time that a worker waits for a job before it must ask again.
const JOB_WAIT: Duration = Duration::from_secs(20);
/// The longest time that a stop waits for the store.
const STOP_WAIT: Duration = Duration::from_secs(1);
/// The records of finished deletions are cleaned up this long after the start, and then this often.
const CLEANUP_DELAY: Duration = Duration::from_hours(1);
const CLEANUP_EVERY: Duration = Duration::from_hours(24);

/// The parts of a process with which a [`Scheduler`] works.
#[derive(Clone)]
pub struct SchedulerParts {
    /// The object store. In a cluster it must honour conditional writes, see
    /// [`swap::check`](skein_store::swap::check).
    pub store: Arc<dyn ObjectStore>,
    /// The views of the tenants.
    pub catalog: Arc<Catalog>,
    /// Fills `catalog`.
    pub poller: Arc<Poller>,
    /// The longest time for which any process uses a view.
    pub blocklist_poll: Duration,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// The settings.
    pub settings: CompactionSettings,
    /// The settings of single tenants.
    pub tenants: Arc<dyn TenantCompactions>,
    /// The metrics of compaction. The worker of this process uses the same.
    pub metrics: Arc<CompactionMetrics>,
    /// The metrics of Tempo's backend scheduler.
    pub job_metrics: SchedulerMetrics,
    /// None in a single process, which schedules without an election.
    pub cluster: Option<ClusterParts>,
    /// All processes, also this one.
    pub processes: Arc<dyn Processes>,
    /// Returns true if the store is a directory whose disk is nearly full.
    pub is_disk_full: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Records what the store holds, and the losses.
    pub witness: Option<Witness>,
}

impl SchedulerParts {
    /// Returns the parts of a single process without overrides, whose metrics nobody reads. Errors:
    /// `Internal`.
    pub fn single(
        store: Arc<dyn ObjectStore>,
        catalog: Arc<Catalog>,
        poller: Arc<Poller>,
        clock: Arc<dyn Clock>,
        settings: CompactionSettings,
    ) -> Result<Self> {
        let registry = Registry::new();
        Ok(Self {
            store,
            catalog,
            poller,
            blocklist_poll: Duration::from_secs(300),
            clock,
            settings,
            tenants: Arc::new(TenantCompaction::default()),
            metrics: Arc::new(CompactionMetrics::new(&registry)?),
            job_metrics: SchedulerMetrics::new(&registry)?,
            cluster: None,
            processes: Arc::new(NoProcesses),
            is_disk_full: Arc::new(|| false),
            witness: None,
        })
    }

    /// Returns a runner of jobs with the limits that follow from the settings.
    pub fn runner(&self) -> JobRunner {
        let Self { store, catalog, clock, settings, metrics, .. } = self.clone();
        JobRunner::new(store, catalog, clock, JobLimits::of(&settings), metrics)
    }

    fn has_old_members(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| (cluster.has_old_members)())
    }
}

/// The work of one cycle.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct CycleReport {
    /// The number of indexing jobs that have changed a manifest.
    pub indexed: usize,
    /// The number of downsampling jobs that have changed a manifest.
    pub downsampled: usize,
    /// The number of purges that have changed a manifest.
    pub purged: usize,
    /// The number of merges that have changed a manifest.
    pub merged: usize,
    /// The number of rewritten blocks of Grafana Tempo.
    pub rewritten: usize,
    /// The number of jobs that have failed.
    pub failed: usize,
    /// The result of retention.
    pub retention: RetentionReport,
}

impl std::fmt::Display for CycleReport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { indexed, downsampled, purged, merged, rewritten, failed, retention } = self;
        write!(
            f,
            "indexing jobs: {indexed}, downsampling jobs: {downsampled}, purges: {purged}, \
             segment merges: {merged}, Tempo blocks rewritten: {rewritten}, failed jobs: {failed}, \
             blocks marked: {}, blocks deleted: {}, retention errors: {}",
            retention.marked, retention.deleted, retention.failed
        )
    }
}

/// Plans jobs and applies retention, for all tenants. Clones are the same scheduler.
#[derive(Clone)]
pub struct Scheduler(Arc<Shared>);

/// The state that all passes share. No two of its locks are held at the same time.
struct Shared {
    parts: SchedulerParts,
    rule: Rule,
    started_unix_nano: u64,
    cleaned_up_unix_nano: Mutex<Option<u64>>,
    board: Mutex<Board>,
    tenants: Mutex<Tenants>,
    safeguards: Mutex<Safeguards>,
    report: Mutex<CycleReport>,
    /// The open deletions by tenant. None until they were listed.
    open_deletions: Mutex<Option<BTreeMap<TenantId, Vec<BlockId>>>>,
    broadcasts: Mutex<Vec<(TenantId, Broadcast, Answer)>>,
    /// Writes the manifests and the records of grace periods.
    writer: skein_store::swap::ConditionalWriter,
    /// The objects that were reported as corrupt, until the tenant's next pass.
    corrupt: Mutex<BTreeMap<TenantId, BTreeSet<Path>>>,
    retention_records: Mutex<RecordListing>,
    /// True if a log waits for an ingester. None until somebody asks in this cycle.
    is_log_waiting: Mutex<Option<bool>>,
    /// False while another process of the cluster schedules.
    is_leading: watch::Sender<bool>,
    cycle_wanted: Notify,
    pass_wanted: Notify,
    job_planned: Notify,
    broadcast_wanted: Notify,
    trigger_ended: Notify,
}

/// The tenants that the scheduler knows.
#[derive(Default)]
struct Tenants {
    slots: BTreeMap<TenantId, Slot>,
    /// The tenants that wait for a pass.
    waiting: VecDeque<TenantId>,
    listed_unix_nano: Option<u64>,
}

#[derive(Default)]
struct Slot {
    /// Locked during a pass.
    tenant: Arc<tokio::sync::Mutex<Tenant>>,
    /// The result of the last listing, until a pass takes it.
    markers: Option<Markers>,
    is_waiting: bool,
}

/// A pass that can begin.
type ReadyPass = (TenantId, OwnedMutexGuard<Tenant>, Option<Markers>);

impl Tenants {
    /// Lets a tenant wait for a pass. Without `markers`, the reason is the end of a job. Such a pass
    /// comes first, because workers wait for it.
    fn want_pass(&mut self, id: &TenantId, markers: Option<Markers>) {
        let slot = self.slots.entry(id.clone()).or_default();
        let was_waiting = std::mem::replace(&mut slot.is_waiting, true);
        if markers.is_none() {
            if was_waiting {
                self.waiting.retain(|other| other != id);
            }
            self.waiting.push_front(id.clone());
            return;
        }
        slot.markers = markers;
        if !was_waiting {
            self.waiting.push_back(id.clone());
        }
    }

    /// Returns the first waiting tenant that has no pass at the moment.
    fn next_pass(&mut self) -> Option<ReadyPass> {
        let free = |id| self.slots.get(id)?.tenant.clone().try_lock_owned().ok();
        let mut waiting = self.waiting.iter().enumerate();
        let (at, tenant) = waiting.find_map(|(at, id)| Some((at, free(id)?)))?;
        let id = self.waiting.remove(at)?;
        let slot = self.slots.get_mut(&id)?;
        slot.is_waiting = false;
        Some((id, tenant, slot.markers.take()))
    }
}

impl Scheduler {
    /// Makes a scheduler that does not run yet.
    pub fn new(parts: SchedulerParts) -> Self {
        Self::with_rule(parts, may_destroy)
    }

    /// Replaces [`may_destroy`], so that a test can show what it prevents.
    pub fn with_rule(parts: SchedulerParts, rule: Rule) -> Self {
        let is_single = parts.cluster.is_none();
        Self(Arc::new(Shared {
            started_unix_nano: parts.clock.now_unix_nano(),
            cleaned_up_unix_nano: Mutex::default(),
            board: Mutex::new(Board::new(parts.job_metrics.clone())),
            tenants: Mutex::default(),
            safeguards: Mutex::default(),
            report: Mutex::default(),
            open_deletions: Mutex::default(),
            broadcasts: Mutex::default(),
            writer: skein_catalog::conditional::writer().checked_if(!is_single),
            corrupt: Mutex::default(),
            retention_records: Mutex::default(),
            is_log_waiting: Mutex::default(),
            is_leading: watch::Sender::new(is_single),
            cycle_wanted: Notify::new(),
            pass_wanted: Notify::new(),
            job_planned: Notify::new(),
            broadcast_wanted: Notify::new(),
            trigger_ended: Notify::new(),
            rule,
            parts,
        }))
    }

    /// Returns the queue from which workers get jobs. While this process stands by, every answer is
    /// an `Unavailable` error. So if several processes have a scheduler, their workers must be able
    /// to ask all of them.
    pub fn queue(&self) -> Arc<dyn JobQueue> {
        self.0.clone()
    }

    /// Schedules until `stop` is true or its sender is gone. In a cluster it stands by whenever
    /// another process schedules.
    pub async fn run(self, mut stop: watch::Receiver<bool>) {
        let shared = &*self.0;
        let work = async {
            match shared.parts.cluster {
                Some(_) => shared.schedule_when_elected().await,
                None => shared.schedule().await,
            }
        };
        // Dropping the work at any point is safe, since it is no worse than a crash.
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {}
            () = work => {}
        }
        if shared.is_leading.send_replace(false) && shared.parts.witness.is_some() {
            drop(timeout(STOP_WAIT, audit::record_kept_lists(&shared.parts).boxed()).await);
        }
    }

    /// Runs one cycle, and with `runner` all jobs that are or become due. Needs no timers, and must
    /// not be used beside [`run`](Self::run).
    pub async fn run_cycle_with(&self, runner: &JobRunner) -> CycleReport {
        self.0.survey().await.unwrap_or_else(|error| log_survey(&error));
        // The passes have logged their errors.
        drop(self.0.work_inline(runner, None).await);
        std::mem::take(&mut *self.0.report.lock())
    }

    /// Does with `runner` all that a trigger asks for: indexes the tenant's own blocks, and merges the
    /// segments that share an hour. Must not be used beside [`run`](Self::run). Errors: those of the
    /// store; `Data` or `Unavailable` if a block stays unindexed.
    pub async fn index_now(&self, tenant: &TenantId, runner: &JobRunner) -> Result<()> {
        let SchedulerParts { store, catalog, .. } = &self.0.parts;
        let markers = Markers { is_urgent: true, ..list_markers(&**store, tenant).await? };
        let state = self.0.tenants.lock().slots.entry(tenant.clone()).or_default().tenant.clone();
        // An earlier call may have failed halfway.
        state.lock().await.triggered = None;
        self.0.want_pass(tenant, Some(markers));
        let result = self.0.work_inline(runner, Some(tenant)).await;
        *self.0.report.lock() = CycleReport::default();
        result?;
        match trigger::own_unindexed(catalog, tenant).as_slice() {
            [] => Ok(()),
            left => Err(trigger::not_indexed(catalog, tenant, left)),
        }
    }

    /// Has the tenant's next pass repair a corrupt or missing object: a meta, a bloom filter, a
    /// manifest, a segment or a replica. The data and the index of a block need a backup.
    pub fn report_corrupt(&self, tenant: &TenantId, path: &Path) {
        self.0.report_corrupt(tenant, path);
    }

    /// Begins the next cycle now.
    pub fn wake(&self) {
        self.0.cycle_wanted.notify_one();
    }

    /// Notifies when this scheduler has deleted a trigger.
    pub(crate) fn trigger_ended(&self) -> &Notify {
        &self.0.trigger_ended
    }
}

fn log_survey(error: &Error) {
    tracing::warn!(%error, "the scheduler failed to list tenants, new blocks or deletions");
}

impl Shared {
    fn now(&self) -> u64 {
        self.parts.clock.now_unix_nano()
    }

    async fn schedule_when_elected(&self) {
        let speedup = self.parts.cluster.as_ref().map_or(1, |cluster| cluster.timer_speedup);
        loop {
            let term = Term::wait_for(&self.parts.store, speedup).await;
            tracing::info!("this process is now the compaction scheduler");
            self.is_leading.send_replace(true);
            tokio::select! {
                biased;
                () = term.hold(&self.parts.job_metrics, speedup) => {}
                () = self.schedule() => {}
            }
            tracing::info!("this process is no longer the compaction scheduler");
            self.is_leading.send_replace(false);
            self.board.lock().clear();
            self.broadcasts.lock().clear();
            *self.open_deletions.lock() = None;
            *self.tenants.lock() = Tenants::default();
            self.parts.metrics.keep_tenants(&[]);
        }
    }

    /// Runs cycles and passes. Never returns.
    async fn schedule(&self) {
        let passes: Vec<_> = (0..PASSES_AT_ONCE).map(|_| self.run_passes().boxed()).collect();
        futures::join!(
            self.run_cycles(),
            self.run_broadcasts(),
            self.scrub().boxed(),
            audit::watch_kept_lists(&self.parts).boxed(),
            receipts::watch(&self.parts).boxed(),
            join_all(passes)
        );
    }

    async fn run_cycles(&self) {
        let mut failures = 0u64;
        loop {
            match self.survey().await {
                Ok(()) => failures = 0,
                Err(error) => {
                    failures += 1;
                    if failures.is_power_of_two() {
                        log_survey(&error);
                    }
                }
            }
            drop(timeout(self.parts.settings.compaction_cycle, self.cycle_wanted.notified()).await);
            let report = std::mem::take(&mut *self.report.lock());
            if report != CycleReport::default() {
                tracing::info!(%report, "compaction pass");
            }
        }
    }

    async fn run_passes(&self) {
        loop {
            // Listen first, or a wish between the look and the wait would be missed.
            let wanted = self.pass_wanted.notified();
            let next = self.tenants.lock().next_pass();
            match next {
                // The pass has logged its error.
                Some(pass) => drop(self.run_pass(pass).await),
                None => wanted.await,
            }
            // The pass of an idle tenant never waits, and thousands of them would hold the thread.
            tokio::task::yield_now().await;
        }
    }

    fn run_pass(&self, (id, mut tenant, markers): ReadyPass) -> BoxFuture<'_, Result<()>> {
        // Without the box, each crate that runs a scheduler would compile the pass again.
        Box::pin(async move { tenant.run(Pass::new(self, &id), markers).await })
    }

    /// Runs passes, broadcasts and jobs, until none is due. Returns the first error of a pass.
    async fn work_inline(&self, runner: &JobRunner, only: Option<&TenantId>) -> Result<()> {
        let mut result = Ok(());
        loop {
            let next = self.tenants.lock().next_pass();
            if let Some(pass) = next {
                result = result.and(self.run_pass(pass).await);
                continue;
            }
            if self.run_asked_broadcasts().await {
                continue;
            }
            let Some(job) = self.board.lock().hand_out("inline", only, self.now()) else {
                return result;
            };
            let progress = run_job(runner, &job).boxed().await;
            self.receive(job.id, progress);
        }
    }

    fn report_corrupt(&self, tenant: &TenantId, path: &Path) {
        const REPORTS_MAX: usize = 1_000;
        let mut corrupt = self.corrupt.lock();
        let paths = corrupt.entry(tenant.clone()).or_default();
        if paths.len() < REPORTS_MAX {
            paths.insert(path.clone());
        }
    }

    fn want_pass(&self, id: &TenantId, markers: Option<Markers>) {
        self.tenants.lock().want_pass(id, markers);
        self.pass_wanted.notify_waiters();
    }

    /// Records the news about a job. Returns false if the job is not running.
    fn receive(&self, job: BlockId, progress: Progress) -> bool {
        let has_ended = progress != Progress::Running;
        let tenant = self.board.lock().update(job, progress, self.now());
        if has_ended && let Some(tenant) = &tenant {
            self.want_pass(tenant, None);
            // The worker may have room for a waiting job now.
            self.job_planned.notify_waiters();
        }
        tenant.is_some()
    }

    /// Begins a cycle: lets each tenant wait for a pass. Cost: one request per thousand markers, one
    /// per thousand open deletions, and two per thousand tenants each `blocklist_poll`.
    async fn survey(&self) -> Result<()> {
        let (now, catalog) = (self.now(), &self.parts.catalog);
        *self.is_log_waiting.lock() = None;
        {
            let mut board = self.board.lock();
            if self.parts.cluster.is_some() {
                board.give_up_silent(now);
            }
            board.show();
        }
        let listed = self.list_tenants_if_due(now).await;
        self.list_retention_records_if_due(now).await;
        let mut markers = match list_all_markers(&*self.parts.store).await {
            // Without the right to `@catalog/` nothing is indexed, but retention must go on.
            Err(error) if error.kind() == ErrorKind::StoreDenied => BTreeMap::new(),
            markers => markers?,
        };
        // After the markers, because a request is written before its marker.
        let open = match list_open(&*self.parts.store).await {
            // Without the right to `@deletions/`, nobody can have stored a request.
            Err(error) if error.kind() == ErrorKind::StoreDenied => Ok(BTreeMap::new()),
            open => open,
        };
        let mut ids: BTreeSet<TenantId> = self.tenants.lock().slots.keys().cloned().collect();
        let listed = listed.and(open.map(|open| {
            ids.extend(open.keys().filter(|id| catalog.serves(id)).cloned());
            *self.open_deletions.lock() = Some(open);
        }));
        ids.extend(catalog.served_tenants());
        ids.extend(markers.keys().filter(|id| catalog.serves(id)).cloned());
        // Unindexed blocks slow down queries, so the tenants with the most go first.
        let mut by_backlog = Vec::from_iter(&ids);
        by_backlog.sort_by_key(|id| Reverse(markers.get(*id).map_or(0, |it| it.blocks.len())));
        {
            let mut tenants = self.tenants.lock();
            for id in by_backlog {
                tenants.want_pass(id, Some(markers.remove(id).unwrap_or_default()));
            }
        }
        self.pass_wanted.notify_waiters();
        let ids: Vec<TenantId> = ids.into_iter().collect();
        self.safeguards.lock().keep_tenants(&ids);
        self.parts.metrics.keep_tenants(&ids);
        self.clean_up_if_due(now).await;
        listed
    }

    async fn clean_up_if_due(&self, now: u64) {
        let last = self.cleaned_up_unix_nano.lock().map(|last| (last, CLEANUP_EVERY));
        let (since, wait) = last.unwrap_or((self.started_unix_nano, CLEANUP_DELAY));
        if is_within(Some(since), wait, now) {
            return;
        }
        *self.cleaned_up_unix_nano.lock() = Some(now);
        if let Err(error) = forget_orphans(&*self.parts.store, &self.parts.catalog).await {
            tracing::debug!(%error, "failed to delete the records of finished deletions");
        }
        if let Err(error) = grace::delete_orphans(&*self.parts.store, &self.parts.catalog).await {
            tracing::debug!(%error, "failed to delete the checkpoints of ended grace periods");
        }
        if let Err(error) = self.add_tenants_with_manifests().await {
            tracing::debug!(%error, "failed to list the manifests");
        }
    }

    /// Finds the tenants of which a crash has left only an empty manifest. Their next pass deletes it.
    async fn add_tenants_with_manifests(&self) -> Result<()> {
        let listed = list_by_tenant(&*self.parts.store, &catalog_prefix("roots")).await?;
        for id in listed.into_keys().filter(|id| self.parts.catalog.serves(id)) {
            self.tenants.lock().slots.entry(id).or_default();
        }
        Ok(())
    }

    /// Finds the grace periods that other processes have begun. This only makes their alert prompt, since
    /// the record is also read before each deletion.
    async fn list_retention_records_if_due(&self, now: u64) {
        // A cycle that has listed the tenants leaves this listing to the next one, unless it is overdue.
        let is_busy = self.tenants.lock().listed_unix_nano == Some(now);
        let wait = nanos(self.parts.blocklist_poll).saturating_mul(if is_busy { 2 } else { 1 });
        let before = self.retention_records.lock().listed_unix_nano;
        if before.is_some_and(|before| now.abs_diff(before) < wait) {
            return;
        }
        self.retention_records.lock().listed_unix_nano = Some(now);
        let prefix = catalog_prefix("retention");
        let Ok(listed) = list_by_tenant(&*self.parts.store, &prefix).await else { return };
        // A tenant that has lost all its blocks and segments must get a pass that reports this.
        for id in listed.keys().filter(|id| before.is_none() && self.parts.catalog.serves(id)) {
            self.tenants.lock().slots.entry(id.clone()).or_default();
        }
        self.retention_records.lock().update(listed);
    }

    /// Adds the tenants that have a folder, and forgets those of which nothing is left.
    async fn list_tenants_if_due(&self, now: u64) -> Result<()> {
        let before = self.tenants.lock().listed_unix_nano;
        if is_within(before, self.parts.blocklist_poll, now) {
            return Ok(());
        }
        let mut found: BTreeSet<TenantId> =
            self.parts.poller.list_tenants().await?.into_iter().collect();
        if before.is_none() {
            let witnessed = audit::with_witness(&self.parts, |witness| witness.tenants()).await;
            found.extend(witnessed.unwrap_or_default());
            // If somebody has removed a tenant's folder, its manifest and segments are still to be deleted.
            let folder = catalog_prefix("periods");
            let listed = self.parts.store.list_with_delimiter(Some(&folder)).await?;
            let names = listed.common_prefixes.iter().filter_map(Path::filename);
            found.extend(names.filter_map(|name| TenantId::parse(name).ok()));
        }

        found.retain(|id| self.parts.catalog.serves(id));
        let mut tenants = self.tenants.lock();
        tenants.listed_unix_nano = Some(now);
        tenants.slots.retain(|id, slot| {
            let is_done = slot.tenant.try_lock().is_ok_and(|tenant| tenant.is_done());
            found.contains(id) || slot.is_waiting || !is_done
        });
        for id in found {
            tenants.slots.entry(id).or_default();
        }
        Ok(())
    }
}

#[async_trait]
impl JobQueue for Shared {
    async fn next(&self, request: &JobRequest) -> Result<Option<Assignment>> {
        let left = self.board.lock().give_up_of(request);
        left.iter().for_each(|tenant| self.want_pass(tenant, None));
        let mut is_leading = self.is_leading.subscribe();
        let mut standing_by = pin!(is_leading.wait_for(|is_leading| !is_leading).map(drop));
        let planned = async {
            loop {
                let planned = self.job_planned.notified();
                if !self.parts.has_old_members()
                    && let Some(job) = self.board.lock().assign(request, self.now())
                {
                    return job;
                }
                planned.await;
            }
        };
        let job = tokio::select! {
            biased;
            () = &mut standing_by => return Err(elsewhere()),
            job = timeout(JOB_WAIT, planned) => job.ok(),
        };
        if job.is_none() {
            self.parts.job_metrics.not_found(&request.worker);
        }
        Ok(job)
    }

    async fn update(&self, job: BlockId, progress: Progress) -> Result<bool> {
        if *self.is_leading.borrow() { Ok(self.receive(job, progress)) } else { Err(elsewhere()) }
    }
}

fn elsewhere() -> Error {
    Error::unavailable("another process is the compaction scheduler")
}
