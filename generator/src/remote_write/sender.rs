//! Sends the requests of a queue, one after another, until the target has accepted or refused
//! each.
//!
//! | answer | what happens |
//! |---|---|
//! | 2xx | the request is removed from the queue |
//! | 429, 5xx, none | it is sent again, after `Retry-After` or a growing pause |
//! | 415 to 2.0, or 2xx without the headers of 2.0 | it is sent again as 1.0, as are all after it |
//! | 500 again and again, while the target takes a probe each time | it is dropped, counted and logged |
//! | any other | it is dropped, counted and logged |

use std::sync::Arc;

use parking_lot::RwLock;
use reqwest::header::HeaderMap;
use skein_base::error::{Error, Result};
use tokio::sync::watch;

use super::{
    messages::{decoded, probe},
    queue::{Queue, Waiting},
    target::{Outcome, Target},
};
use crate::metrics::SenderMetrics;

/// Prometheus answers some wrong requests with 500, as if it were out of order. Such a request
/// would hold up its queue for ever. After this many answers, each is followed by a probe.
const FAILURES_BEFORE_PROBES: u32 = 5;
/// A request is dropped if it still fails after this many answered probes in a row.
const PROBES: u32 = 3;

/// The samples of one tenant on their way to one target.
pub struct TargetQueue {
    /// The server that receives them.
    pub target: Arc<Target>,
    /// The requests that wait.
    pub queue: Queue,
    /// The headers of this tenant.
    pub headers: RwLock<HeaderMap>,
    /// The metrics of this tenant and target.
    pub metrics: SenderMetrics,
}

impl TargetQueue {
    /// Sends what comes into the queue until `stop`. Then it goes on until the queue is empty. The
    /// caller drops this future at its deadline, and the next process sends the rest.
    pub async fn run(self: Arc<Self>, mut stop: watch::Receiver<bool>) {
        loop {
            let Some(waiting) = self.queue.front() else {
                if *stop.borrow() {
                    return;
                }
                tokio::select! {
                    () = self.queue.changed() => {}
                    // An error means that the other end of `stop` was dropped. Then the process
                    // ends as well.
                    stopped = stop.wait_for(|stop| *stop) => if stopped.is_err() { return },
                }
                continue;
            };
            if let Err(reason) = self.deliver(&waiting).await {
                let (receiver, samples) = (self.target.settings().shown_name(), waiting.samples);
                tracing::error!(receiver, samples, %reason, "samples were refused");
                self.metrics.failed.inc_by(samples as u64);
            }
            self.done(&waiting).await;
        }
    }

    /// Sends a request until it is accepted, or until the full queue has dropped it. Errors: the
    /// target refuses it, or it cannot be read.
    async fn deliver(&self, waiting: &Waiting) -> Result<()> {
        let settings = self.target.settings();
        let mut backoff = settings.queue_config.min_backoff;
        let (mut failures, mut probes, mut is_logged) = (0u32, 0, false);
        while let Some(body) = self.queue.read(waiting).await? {
            let request = self.target.relabelling.apply(decoded(&body)?);
            let series = request.timeseries.iter();
            let samples: u64 =
                series.map(|it| (it.samples.len() + it.histograms.len()) as u64).sum();
            if samples == 0 {
                break;
            }
            let headers = self.headers.read().clone();
            let (reason, after) = match self.target.send(request, headers.clone()).await {
                Outcome::Accepted => {
                    self.metrics.sent.inc_by(samples);
                    break;
                }
                Outcome::Again => continue,
                Outcome::Refused(reason) => return Err(Error::invalid(reason)),
                Outcome::Failed { reason, .. } if probes == PROBES => {
                    return Err(Error::invalid(reason));
                }
                Outcome::Failed { reason, after } => {
                    failures = failures.saturating_add(1);
                    if failures >= FAILURES_BEFORE_PROBES {
                        let probe = probe(&decoded(&body)?);
                        probes = match self.target.send(probe, headers).await {
                            // A working target refuses a probe if it has a newer one.
                            Outcome::Accepted | Outcome::Refused(_) => probes + 1,
                            _ => 0,
                        };
                    }
                    (reason, after)
                }
                Outcome::Later { reason, after } => {
                    probes = 0;
                    (reason, after)
                }
            };
            self.metrics.retried.inc_by(samples);
            if !std::mem::replace(&mut is_logged, true) {
                let receiver = settings.shown_name();
                tracing::warn!(receiver, reason, "samples wait, as the receiver did not take them");
            }
            #[allow(clippy::disallowed_methods, reason = "a stopping process goes on trying")]
            tokio::time::sleep(after.unwrap_or(backoff)).await;
            backoff = (backoff * 2).min(settings.queue_config.max_backoff);
        }
        Ok(())
    }

    async fn done(&self, waiting: &Waiting) {
        if let Err(error) = self.queue.remove(waiting).await {
            tracing::error!(%error, "samples that were sent may be sent again");
        }
        self.metrics.pending.set(self.queue.samples() as i64);
    }
}
