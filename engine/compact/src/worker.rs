//! A worker: asks the scheduler for jobs and runs them, one at a time.

use std::{sync::Arc, time::Duration};

use skein_base::clock::Stopwatch;
use skein_catalog::segment::IndexSegments;
use tokio::sync::watch;

use crate::{
    JobQueue, Progress,
    cluster::WorkerMetrics,
    jobs::{Job, JobRunner},
};

/// The time between two requests if the scheduler cannot be reached. It doubles each time, up to
/// [`PAUSE_MAX`].
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// How often a worker tells the scheduler that it is still at work.
const REPORT_EVERY: Duration = Duration::from_secs(15);
/// How often the end of a job is reported if the scheduler does not answer.
const REPORTS_MAX: usize = 6;

/// Runs jobs for a scheduler, which may be in another process.
pub struct Worker {
    name: String,
    queue: Arc<dyn JobQueue>,
    runner: JobRunner,
    segments: Arc<IndexSegments>,
    metrics: WorkerMetrics,
}

impl Worker {
    /// Makes a worker that does not run yet. Its name must be unique among the living workers. If
    /// it has the same name after a restart, its unfinished job is given up at once. `segments` is
    /// the reader that `runner` uses.
    pub fn new(
        name: impl Into<String>,
        queue: Arc<dyn JobQueue>,
        runner: JobRunner,
        segments: Arc<IndexSegments>,
        metrics: WorkerMetrics,
    ) -> Self {
        Self { name: name.into(), queue, runner, segments, metrics }
    }

    /// Runs jobs until `stop` is true or its sender is gone. A job that is still running is then
    /// dropped, and the scheduler plans its work again.
    pub async fn run(self, mut stop: watch::Receiver<bool>) {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {}
            () = self.ask_and_work() => {}
        }
    }

    async fn ask_and_work(&self) {
        let mut wait = PAUSE_FIRST;
        loop {
            let asked = Stopwatch::start();
            match self.queue.next(&self.name).await {
                Ok(job) => {
                    wait = PAUSE_FIRST;
                    match job {
                        Some(job) => self.work(&job).await,
                        // A queue waits before it answers this. If one does not, do not flood it.
                        None => {
                            tokio::time::sleep(PAUSE_FIRST.saturating_sub(asked.elapsed())).await
                        }
                    }
                }
                Err(error) => {
                    self.metrics.add_failed_request(&error);
                    tracing::debug!(%error, "failed to get a job from the scheduler");
                    tokio::time::sleep(wait).await;
                    wait = wait.saturating_mul(2).min(PAUSE_MAX);
                }
            }
        }
    }

    async fn work(&self, job: &Job) {
        self.metrics.add_job();
        tokio::select! {
            biased;
            progress = run_job(&self.runner, &self.segments, job) => self.report(job, progress).await,
            () = self.report_until_given_up(job) => {
                tracing::info!(tenant = %job.tenant, job = %job.id, "the scheduler abandoned a job");
            }
        }
    }

    /// Reports the end of a job. If the scheduler cannot be reached for some seconds, the work is
    /// lost and planned again.
    async fn report(&self, job: &Job, progress: Progress) {
        let mut wait = PAUSE_FIRST;
        for _ in 0..REPORTS_MAX {
            match self.queue.update(job.id, progress.clone()).await {
                Ok(_) => return,
                Err(error) => {
                    tracing::debug!(%error, "failed to report a job's result to the scheduler")
                }
            }
            tokio::time::sleep(wait).await;
            wait = wait.saturating_mul(2);
        }
    }

    /// Tells the scheduler from time to time that the job goes on. Returns when this worker does
    /// not have the job any more.
    async fn report_until_given_up(&self, job: &Job) {
        loop {
            tokio::time::sleep(REPORT_EVERY).await;
            // An error means that the scheduler cannot be reached. It may be back in time.
            if let Ok(false) = self.queue.update(job.id, Progress::Running).await {
                return;
            }
        }
    }
}

/// Runs a job, and returns the news about its end. The scheduler logs a failure.
pub(crate) async fn run_job(runner: &JobRunner, segments: &IndexSegments, job: &Job) -> Progress {
    match runner.run(job).await {
        Ok(()) => Progress::Succeeded,
        Err(error) => Progress::Failed {
            reason: error.to_string(),
            corrupt_segments: segments.corrupt(&job.tenant),
        },
    }
}
