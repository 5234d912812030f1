//! The jobs that wait for a worker, and those that workers have. They live only in memory.
//!
//! Jobs of a similar size are served oldest first. The size classes share the workers by start-time fair
//! queueing: each gets the same amount of estimated memory. So a busy tenant does not wait for a thousand
//! small ones, and these do not wait for the end of its backlog.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use skein_base::{
    clock::{Stopwatch, nanos},
    tenant::TenantId,
};
use skein_spans::BlockId;

use crate::{
    Assignment, JobRequest, Progress,
    cluster::SchedulerMetrics,
    jobs::{Job, Work},
};

/// A job is given up if its worker has sent nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// A job counts with at most this size for the order of service. So about a hundred of the smallest jobs
/// run between two of the largest.
const COST_MAX: u64 = 512 << 20;
/// Setting the gauges takes a look at each job, so those of a longer queue are only set once per cycle.
const SHOWN_AT_ONCE_MAX: usize = 256;

/// The kind of a job. Each kind fails and waits by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Index,
    Downsample,
    Purge,
    SegmentMerge,
    /// A segment merge that makes its segment clean of deletions.
    Clean,
    Rewrite,
}

impl Kind {
    pub(super) const COUNT: usize = 6;

    pub(super) fn of(work: &Work) -> Self {
        match work {
            Work::Index { .. } => Self::Index,
            Work::Downsample { .. } => Self::Downsample,
            Work::Purge { .. } => Self::Purge,
            Work::SegmentMerge { deletions, .. } if deletions.is_empty() => Self::SegmentMerge,
            Work::SegmentMerge { .. } => Self::Clean,
            Work::Rewrite { .. } => Self::Rewrite,
        }
    }

    /// Returns the value of the label `kind`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Index => "settle",
            Self::Downsample => "thin",
            Self::Purge => "purge",
            Self::SegmentMerge => "join",
            Self::Clean => "clean",
            Self::Rewrite => "rewrite",
        }
    }
}

/// Returns `Index`, `SegmentMerge` or `Rewrite`. A tenant has at most one job of each lane at a time.
pub(super) fn lane(work: &Work) -> Kind {
    match Kind::of(work) {
        Kind::Index | Kind::Downsample | Kind::Purge => Kind::Index,
        Kind::SegmentMerge | Kind::Clean => Kind::SegmentMerge,
        Kind::Rewrite => Kind::Rewrite,
    }
}

/// Returns the blocks or segments that a job reads.
pub(super) fn inputs(work: &Work) -> &[BlockId] {
    match work {
        Work::Index { blocks, .. } => blocks,
        Work::Downsample { segment, .. } | Work::Purge { segment, .. } => {
            std::slice::from_ref(segment)
        }
        Work::SegmentMerge { segments, .. } => segments,
        Work::Rewrite { block } => std::slice::from_ref(block),
    }
}

/// Returns true if the two jobs of a tenant must not run at the same time.
pub(super) fn collide(one: &Work, other: &Work) -> bool {
    lane(one) == lane(other) || inputs(one).iter().any(|id| inputs(other).contains(id))
}

/// A job that waits for a worker.
#[derive(Debug)]
struct PlannedJob {
    tenant: TenantId,
    work: Work,
    memory_bytes: u64,
}

impl PlannedJob {
    fn cost(&self) -> u64 {
        self.memory_bytes.clamp(1, COST_MAX)
    }

    /// The jobs of a class differ by less than a factor of two.
    fn size_class(&self) -> u32 {
        self.cost().ilog2()
    }
}

/// A job that was handed out, and whose end its tenant has not dealt with yet.
#[derive(Debug)]
pub(super) struct OpenJob {
    pub(super) job: Job,
    pub(super) since_unix_nano: u64,
    /// The last news. The job has ended unless this is [`Progress::Running`].
    pub(super) progress: Progress,
    /// The time from handing out the job to its last news.
    pub(super) seconds: f64,
    watch: Stopwatch,
    worker: String,
    memory_bytes: u64,
    heard_unix_nano: u64,
}

impl OpenJob {
    fn is_running(&self) -> bool {
        self.progress == Progress::Running
    }
}

/// All jobs. There are at most three per tenant.
#[derive(Debug)]
pub(super) struct Board {
    /// The oldest first.
    planned: VecDeque<PlannedJob>,
    open: Vec<OpenJob>,
    /// The virtual time at which the last job was assigned. It counts the costs of jobs.
    virtual_now: u64,
    /// The virtual time from which each size class has its next turn.
    turns: BTreeMap<u32, u64>,
    metrics: SchedulerMetrics,
}

impl Board {
    pub(super) fn new(metrics: SchedulerMetrics) -> Self {
        let (planned, turns) = (VecDeque::new(), BTreeMap::new());
        Self { planned, open: Vec::new(), virtual_now: 0, turns, metrics }
    }

    /// Forgets all jobs.
    pub(super) fn clear(&mut self) {
        self.planned.clear();
        self.open.clear();
        self.show();
    }

    /// Replaces the planned jobs of a tenant. Each comes with its estimated memory. A job keeps the place
    /// of its predecessor. Jobs that collide with open ones are left out.
    pub(super) fn offer(&mut self, tenant: &TenantId, mut works: Vec<(Work, u64)>) {
        works.retain(|(work, _)| !self.open_of(tenant).any(|it| collide(&it.job.work, work)));
        self.planned.retain_mut(|planned| {
            if planned.tenant != *tenant {
                return true;
            }
            let same = works.iter().position(|(work, _)| lane(work) == lane(&planned.work));
            same.map(|at| (planned.work, planned.memory_bytes) = works.remove(at)).is_some()
        });
        let planned =
            |(work, memory_bytes)| PlannedJob { tenant: tenant.clone(), work, memory_bytes };
        self.planned.extend(works.into_iter().map(planned));
    }

    /// Returns the jobs of a tenant that were handed out.
    pub(super) fn open_of<'a>(&'a self, tenant: &'a TenantId) -> impl Iterator<Item = &'a OpenJob> {
        self.open.iter().filter(move |open| open.job.tenant == *tenant)
    }

    /// Returns true if a job of the tenant is planned or open.
    pub(super) fn has_jobs(&self, tenant: &TenantId) -> bool {
        self.open_of(tenant).next().is_some() || self.planned.iter().any(|it| it.tenant == *tenant)
    }

    /// Gives a worker the job whose turn it is. Returns None if this does not fit beside the worker's
    /// running jobs: smaller ones that passed it could keep it waiting for ever. A worker has one job
    /// per tenant, so that no tenant fills it.
    pub(super) fn assign(
        &mut self,
        request: &JobRequest,
        now_unix_nano: u64,
    ) -> Option<Assignment> {
        let own: Vec<&OpenJob> =
            self.open.iter().filter(|it| it.worker == request.worker && it.is_running()).collect();
        let turn_of = |planned: &PlannedJob| {
            self.turns.get(&planned.size_class()).copied().unwrap_or(0).max(self.virtual_now)
        };
        let is_free = |planned: &&PlannedJob| own.iter().all(|it| it.job.tenant != planned.tenant);
        let chosen = self.planned.iter().filter(is_free).min_by_key(|planned| turn_of(planned))?;
        // The tenant's own jobs keep their order, which is by urgency.
        let at = self.planned.iter().position(|planned| planned.tenant == chosen.tenant)?;
        let (planned, turn) = (&self.planned[at], turn_of(chosen));
        let memory_bytes = planned.memory_bytes;
        let needed = own.iter().map(|it| it.memory_bytes).fold(memory_bytes, u64::saturating_add);
        if !own.is_empty() && needed > request.memory_bytes {
            return None;
        }
        let (class, next_turn) = (planned.size_class(), turn_of(planned) + planned.cost());
        self.turns.insert(class, next_turn);
        self.virtual_now = turn;
        let job = self.start(at, &request.worker, now_unix_nano)?;
        Some(Assignment { job, memory_bytes })
    }

    /// Gives the oldest planned job to a caller that runs one at a time. With `only`, it must belong to
    /// this tenant.
    pub(super) fn hand_out(
        &mut self,
        worker: &str,
        only: Option<&TenantId>,
        now_unix_nano: u64,
    ) -> Option<Job> {
        let at = self.planned.iter().position(|it| only.is_none_or(|only| *only == it.tenant))?;
        self.start(at, worker, now_unix_nano)
    }

    fn start(&mut self, at: usize, worker: &str, now_unix_nano: u64) -> Option<Job> {
        let PlannedJob { tenant, work, memory_bytes } = self.planned.remove(at)?;
        self.metrics.handed_out(&tenant);
        let job = Job { tenant, id: BlockId::random(), work };
        self.open.push(OpenJob {
            job: job.clone(),
            since_unix_nano: now_unix_nano,
            progress: Progress::Running,
            seconds: 0.,
            watch: Stopwatch::start(),
            worker: worker.to_owned(),
            memory_bytes,
            heard_unix_nano: now_unix_nano,
        });
        if self.planned.len() <= SHOWN_AT_ONCE_MAX {
            self.show();
        }
        Some(job)
    }

    /// Records the news about a job, and returns its tenant. Returns None if the job is not running.
    pub(super) fn update(
        &mut self,
        job: BlockId,
        progress: Progress,
        now_unix_nano: u64,
    ) -> Option<TenantId> {
        let open = self.open.iter_mut().find(|open| open.job.id == job && open.is_running())?;
        (open.progress, open.heard_unix_nano) = (progress, now_unix_nano);
        open.seconds = open.watch.seconds();
        Some(open.job.tenant.clone())
    }

    /// Gives up the running jobs that a worker's request does not name. Returns their tenants.
    pub(super) fn give_up_of(&mut self, request: &JobRequest) -> Vec<TenantId> {
        let is_lost = |open: &OpenJob| {
            open.worker == request.worker && !request.running.contains(&open.job.id)
        };
        self.give_up(is_lost, "restarted or lost the job")
    }

    /// Gives up the jobs of silent workers.
    pub(super) fn give_up_silent(&mut self, now_unix_nano: u64) {
        let since = now_unix_nano.saturating_sub(nanos(SILENCE_MAX));
        self.give_up(|open| open.heard_unix_nano < since, "stopped responding");
    }

    fn give_up(&mut self, is_meant: impl Fn(&OpenJob) -> bool, why: &str) -> Vec<TenantId> {
        let mut tenants = Vec::new();
        for open in self.open.iter_mut().filter(|open| open.is_running() && is_meant(open)) {
            let reason = format!("worker {} {why}; it may have run out of memory", open.worker);
            open.progress = Progress::Failed { reason, corrupt_segments: Vec::new() };
            self.metrics.given_up(&open.job.tenant, &open.worker);
            tenants.push(open.job.tenant.clone());
        }
        tenants
    }

    /// Removes and returns the jobs of a tenant that have ended.
    pub(super) fn take_ended(&mut self, tenant: &TenantId) -> Vec<OpenJob> {
        self.open.extract_if(.., |open| open.job.tenant == *tenant && !open.is_running()).collect()
    }

    /// Sets the gauges of planned and open jobs.
    pub(super) fn show(&self) {
        let of_blocks = self.planned.iter().filter(|it| lane(&it.work) != Kind::SegmentMerge);
        self.metrics.set_jobs(
            self.open.iter().map(|open| &open.job.tenant),
            self.planned.iter().map(|planned| &planned.tenant),
            of_blocks.map(|planned| inputs(&planned.work).len()).sum(),
        );
    }
}
