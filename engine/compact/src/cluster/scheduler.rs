//! The scheduler of a cluster. Any number of processes may run one, but only one of them schedules;
//! the others stand by.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use object_store::ObjectStore;
use parking_lot::Mutex;
use skein_base::{
    clock::Clock,
    error::{Error, Result},
};
use skein_catalog::{Catalog, poll::Poller};
use skein_spans::BlockId;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::MissedTickBehavior,
};

use super::{
    IngesterLogs, Merge, MergeQueue, Progress, SchedulerMetrics,
    handout::{Handout, Listed},
    state::{OpenMerge, Standby, Term},
    upkeep::{Upkeep, pause},
};
use crate::{CompactionMetrics, CompactionSettings, TenantCompactions};

/// How often a process that stands by looks at the scheduler's beat, a number that grows as long as
/// the scheduler is alive. After [`SILENT_LOOKS`] looks without a new beat, which take 60 seconds,
/// the process takes the scheduler's place.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(15);
pub(super) const SILENT_LOOKS: u32 = 4;
/// The time between two turns, each of which writes the state object at most once. Google's store
/// accepts no more than one write per second to the same object.
const TURN_EVERY: Duration = Duration::from_secs(1);
/// The most requests of workers that wait for an answer.
const REQUESTS_MAX: usize = 1_024;
/// The longest name of a worker in bytes. It is written into the state object.
const WORKER_BYTES_MAX: usize = 64;
/// The least time between marking and deleting a block (rule C3). If the answer to a request was
/// lost, the request may still reach the store up to 15 minutes later. After that, its signature is
/// no longer valid.
const DELETION_WAIT_MIN: Duration = Duration::from_secs(30 * 60);
/// The least time between writing a block and marking those that it replaces (rule C2).
const MARKING_WAIT_MIN: Duration = Duration::from_secs(10 * 60);

/// The parts of a process with which a [`ClusterScheduler`] works.
pub struct SchedulerParts {
    /// The object store. It must honour conditional writes, see
    /// [`swap::check`](skein_store::swap::check).
    pub store: Arc<dyn ObjectStore>,
    /// The blocks. The process must poll them, as for queries.
    pub catalog: Arc<Catalog>,
    /// Fills `catalog`.
    pub poller: Arc<Poller>,
    /// The period in which all processes of the cluster poll the blocks.
    pub blocklist_poll: Duration,
    /// The logs of ingesters.
    pub logs: Arc<dyn IngesterLogs>,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// The settings.
    pub settings: CompactionSettings,
    /// The settings of single tenants.
    pub tenants: Arc<dyn TenantCompactions>,
    /// The metrics of compaction. The workers of this process use the same.
    pub metrics: Arc<CompactionMetrics>,
}

impl SchedulerParts {
    /// Returns the time between writing a block and marking those that it replaces.
    pub(super) fn marking_wait(&self) -> Duration {
        self.blocklist_poll.saturating_mul(2).max(MARKING_WAIT_MIN)
    }

    /// Returns the time between marking and deleting a block.
    pub(super) fn deletion_wait(&self, settings: &CompactionSettings) -> Duration {
        let polls = self.blocklist_poll.saturating_mul(2);
        settings.compacted_block_retention.max(polls).max(DELETION_WAIT_MIN)
    }
}

/// A request of a worker.
enum Request {
    Next { worker: String, answer: oneshot::Sender<Result<Option<Merge>>> },
    Update { output: BlockId, progress: Progress, answer: oneshot::Sender<Result<bool>> },
}

/// Schedules merges, and applies retention, for all tenants of a cluster.
pub struct ClusterScheduler {
    parts: Arc<SchedulerParts>,
    metrics: SchedulerMetrics,
    requests: Arc<Requests>,
}

impl ClusterScheduler {
    /// Makes a scheduler that does not run yet.
    pub fn new(parts: SchedulerParts, metrics: SchedulerMetrics) -> Self {
        Self { parts: Arc::new(parts), metrics, requests: Arc::default() }
    }

    /// Returns the queue from which workers get merges. While this process stands by, every answer
    /// is an `Unavailable` error. So if several processes have a scheduler, their workers must be
    /// able to ask all of them.
    pub fn queue(&self) -> Arc<dyn MergeQueue> {
        self.requests.clone()
    }

    /// Stands by until no other process schedules, then schedules until another process takes over,
    /// and so on, until `stop` is true or its sender is gone.
    pub async fn run(self, mut stop: watch::Receiver<bool>) {
        let mut standby = Standby::default();
        loop {
            match standby.look(&self.parts.store, SILENT_LOOKS).await {
                Ok(Some(term)) => {
                    tracing::info!("this process now schedules merges");
                    self.lead(term, &stop).await;
                    tracing::info!("this process no longer schedules merges");
                }
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, "cannot find out which process schedules"),
            }
            if pause(&mut stop, LOOK_EVERY).await {
                return;
            }
        }
    }

    /// Schedules until another process takes over or this one stops.
    async fn lead(&self, term: (Term, Vec<OpenMerge>), stop: &watch::Receiver<bool>) {
        let listed = Arc::new(Listed::default());
        let upkeep = Upkeep::new(self.parts.clone(), listed.clone());
        let handout = Handout::new(self.parts.clone(), self.metrics.clone(), listed, term);
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        *self.requests.sender.lock() = Some(sender);
        // Dropping this work at any point is safe: the next scheduler continues it.
        let mut stopped = stop.clone();
        tokio::select! {
            _ = stopped.wait_for(|stop| *stop) => {}
            () = upkeep.run(stop.clone()) => {}
            () = answer(handout, requests) => {}
        }
        *self.requests.sender.lock() = None;
    }
}

/// Answers workers until another process has become the scheduler.
async fn answer(mut handout: Handout, mut requests: mpsc::Receiver<Request>) {
    let mut turns = tokio::time::interval(TURN_EVERY);
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut waiting = Vec::new();
    loop {
        tokio::select! {
            _ = turns.tick() => {
                if !take_turn(&mut handout, std::mem::take(&mut waiting)).await {
                    return;
                }
            }
            Some(request) = requests.recv(), if waiting.len() < REQUESTS_MAX => match request {
                Request::Next { worker, answer } => waiting.push((worker, answer)),
                Request::Update { output, progress, answer } => {
                    // Nobody waits for the answer if the worker has left.
                    drop(answer.send(handout.update(output, progress).await));
                }
            },
        }
    }
}

/// Hands out merges to the workers that wait. Returns false if another process has become the
/// scheduler.
async fn take_turn(
    handout: &mut Handout,
    mut waiting: Vec<(String, oneshot::Sender<Result<Option<Merge>>>)>,
) -> bool {
    waiting.retain(|(_, answer)| !answer.is_closed());
    let workers: Vec<&str> = waiting.iter().map(|(worker, _)| worker.as_str()).collect();
    match handout.turn(&workers).await {
        Ok(Some(merges)) => {
            for ((_, answer), merge) in waiting.into_iter().zip(merges) {
                // If the worker has left, its merge is repeated later.
                drop(answer.send(Ok(merge)));
            }
            true
        }
        Ok(None) => false,
        Err(error) => {
            tracing::warn!(%error, "no merges can be handed out");
            for (_, answer) in waiting {
                drop(answer.send(Err(Error::new(error.kind(), error.to_string()))));
            }
            true
        }
    }
}

/// Passes requests to the scheduler if it is in this process.
#[derive(Default)]
struct Requests {
    sender: Mutex<Option<mpsc::Sender<Request>>>,
}

impl Requests {
    async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T>>) -> Request,
    ) -> Result<T> {
        let elsewhere = || Error::unavailable("another process schedules merges");
        let sender = self.sender.lock().clone().ok_or_else(elsewhere)?;
        let (answer, answered) = oneshot::channel();
        sender.try_send(request(answer)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                Error::exhausted(format!("{REQUESTS_MAX} workers already wait for the scheduler"))
            }
            mpsc::error::TrySendError::Closed(_) => elsewhere(),
        })?;
        drop(sender);
        answered.await.map_err(|_| elsewhere())?
    }
}

#[async_trait]
impl MergeQueue for Requests {
    async fn next(&self, worker: &str) -> Result<Option<Merge>> {
        if worker.is_empty() || worker.len() > WORKER_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the name of a worker must have 1 to {WORKER_BYTES_MAX} bytes"
            )));
        }
        self.ask(|answer| Request::Next { worker: worker.to_owned(), answer }).await
    }

    async fn update(&self, output: BlockId, progress: Progress) -> Result<bool> {
        self.ask(|answer| Request::Update { output, progress, answer }).await
    }
}
