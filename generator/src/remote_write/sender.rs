//! Sends the requests of a queue, one after another, until the target has accepted or refused
//! each.
//!
//! | answer | what happens |
//! |---|---|
//! | 2xx | the request is removed from the queue |
//! | 429, 5xx, none | it is sent again, after `Retry-After` or a growing pause |
//! | 415 to 2.0, or 2xx without the headers of 2.0 | it is sent again as 1.0, as are all after it |
//! | 500 to samples that are ten minutes old, while the target takes probes | it is dropped, counted and logged |
//! | any other | it is dropped, counted and logged |

use std::{sync::Arc, time::Duration};

use parking_lot::RwLock;
use prost::Message;
use reqwest::header::HeaderMap;
use skein_base::error::{Error, Result};
use tokio::sync::watch;

use super::{
    messages::{Contents, decompressed, probe},
    queue::{Queue, Waiting},
    target::{Outcome, Target},
};
use crate::metrics::SenderMetrics;

/// Prometheus answers some wrong requests with 500, as if it were out of order. Such a request
/// would hold up its queue for ever. After this many answers, each is followed by a probe.
const FAILURES_BEFORE_PROBES: u32 = 5;
/// A request is dropped if it still fails after this many answered probes in a row.
const PROBES: u32 = 3;
/// Younger samples are never dropped. If only some servers behind a target are down, as in a
/// restart of Mimir, it may also take probes and fail at each large request.
const AGE_BEFORE_PROBES: Duration = Duration::from_secs(600);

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
                tracing::error!(receiver, samples, %reason, "the remote write endpoint rejected samples");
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
            let (request, samples) = self.relabelled(decompressed(&body)?, waiting)?;
            if samples == 0 {
                break;
            }
            let headers = self.headers.read().clone();
            let (reason, after) = match self.target.send(&request, headers.clone()).await {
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
                    let unix_milli = Contents::of(&request)?.newest_unix_milli;
                    if failures >= FAILURES_BEFORE_PROBES
                        && self.target.age_of(unix_milli) >= AGE_BEFORE_PROBES
                    {
                        let probe = probe(unix_milli).encode_to_vec();
                        probes = match self.target.send(&probe, headers).await {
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
                tracing::warn!(
                    receiver,
                    reason,
                    "remote write failed; samples remain queued and will be retried"
                );
            }
            // `Retry-After` may be zero, or a time in the past.
            let pause = after.unwrap_or(backoff).max(settings.queue_config.min_backoff);
            tokio::time::sleep(pause).await;
            backoff = (backoff * 2).min(settings.queue_config.max_backoff);
        }
        Ok(())
    }

    /// Returns a request as the target gets it, and its number of samples. Errors: `Data`.
    fn relabelled(&self, request: Vec<u8>, waiting: &Waiting) -> Result<(Vec<u8>, u64)> {
        let Some(changed) = self.target.relabelling.apply_encoded(&request)? else {
            return Ok((request, waiting.samples as u64));
        };
        let samples = Contents::of(&changed)?.samples;
        Ok((changed, samples))
    }

    async fn done(&self, waiting: &Waiting) {
        if let Err(error) = self.queue.remove(waiting).await {
            tracing::error!(%error, "failed to remove sent samples from the queue; they may be sent again");
        }
        self.metrics.pending.set(self.queue.samples() as i64);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};

    use axum::{Router, http::StatusCode, routing::post};
    use bytes::Bytes;
    use prometheus::Registry;
    use serde_json::json;
    use skein_base::{clock::TestClock, tenant::TenantId};

    use super::*;
    use crate::{metrics::Metrics, remote_write::messages::compressed};

    /// Delivers a sample of this age to a target that answers it 20 times with 500, and then takes
    /// it. Returns true if the sample has arrived.
    async fn arrives(age: Duration, takes_probes: bool) -> bool {
        let (attempts, has_arrived) =
            (Arc::new(AtomicU32::new(0)), Arc::new(AtomicBool::new(false)));
        let arrival = has_arrived.clone();
        let write = move |body: Bytes| {
            let body = snap::raw::Decoder::new().decompress_vec(&body).unwrap();
            let is_taken = if String::from_utf8_lossy(&body).contains("probe") {
                takes_probes
            } else {
                arrival.store(attempts.fetch_add(1, SeqCst) == 20, SeqCst);
                arrival.load(SeqCst)
            };
            let status = if is_taken { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR };
            std::future::ready(status)
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/write", listener.local_addr().unwrap());
        let router = Router::new().route("/write", post(write));
        tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });

        let pauses = json!({ "min_backoff": "1ms", "max_backoff": "1ms" });
        let settings = serde_json::from_value(json!({ "url": url, "queue_config": pauses }));
        let clock = Arc::new(TestClock::new(1_700_000_000_000_000_000));
        clock.advance(age);
        let folder = tempfile::tempdir().unwrap();
        let sender = TargetQueue {
            target: Arc::new(Target::new(settings.unwrap(), clock).unwrap()),
            queue: Queue::open(folder.path().join("queue"), 1 << 20).unwrap(),
            headers: RwLock::default(),
            metrics: Metrics::new(&Registry::new()).unwrap().of_target(&TenantId::single(), "one"),
        };
        let mut request = probe(1_700_000_000_000);
        request.symbols[2] = "calls".to_owned();
        sender.queue.push(&compressed(&request.encode_to_vec()).unwrap(), 1).unwrap();
        let delivered = sender.deliver(&sender.queue.front().unwrap()).await;
        assert_eq!(delivered.is_ok(), has_arrived.load(SeqCst));
        delivered.is_ok()
    }

    #[tokio::test]
    async fn a_failing_request_is_dropped_only_if_it_is_old_and_the_target_works() {
        let (young, old) = (Duration::from_secs(599), Duration::from_secs(600));
        assert!(arrives(young, true).await, "a partial outage");
        assert!(arrives(old, false).await, "a long outage");
        assert!(!arrives(old, true).await, "a wrong request");
    }
}
