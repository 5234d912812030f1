//! Sends requests, several at a time, and adds up the answers.

use std::time::Duration;

use futures::{FutureExt, StreamExt, TryStreamExt};
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
};
use tokio::sync::Semaphore;

use crate::{
    otlp::{Payload, Renewal, Sender, Sent, Signal},
    table,
};

/// The most requests that wait for their answers, and their greatest size together.
#[derive(Clone, Copy)]
pub(super) struct AtOnce {
    pub(super) requests: usize,
    pub(super) bytes: u32,
}

impl AtOnce {
    pub(super) fn requests(requests: usize) -> Self {
        Self { requests: requests.max(1), bytes: u32::MAX }
    }
}

/// The totals of all requests.
#[derive(Debug, Clone, Copy, Default)]
pub struct Summary {
    /// The number of acknowledged spans.
    pub spans: u64,
    /// Spans that the endpoint did not keep.
    pub rejected_spans: u64,
    /// The number of acknowledged log records.
    pub log_records: u64,
    /// Requests acknowledged.
    pub requests: u64,
    /// The size of these requests without compression.
    pub bytes: u64,
    /// Attempts that were refused and repeated.
    pub retries: u64,
    /// Time from the start to the last answer.
    pub elapsed: Duration,
}

impl Summary {
    fn add(&mut self, payload: &Payload, sent: &Sent) {
        let accepted = payload.item_count().saturating_sub(sent.rejected_spans);
        match payload.signal() {
            Signal::Traces => {
                self.spans += accepted;
                self.rejected_spans += sent.rejected_spans;
            }
            Signal::Logs => self.log_records += accepted,
        }
        self.requests += 1;
        self.bytes += payload.len() as u64;
        self.retries += sent.retries;
    }
}

impl std::fmt::Display for Summary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = self.elapsed.as_secs_f64().max(1e-9);
        f.write_str(&table::count(self.spans, "span"))?;
        if self.log_records > 0 {
            write!(f, " and {}", table::count(self.log_records, "log record"))?;
        }
        write!(
            f,
            " in {} ({}), {} spans/s, {}",
            table::count(self.requests, "request"),
            table::bytes(self.bytes),
            table::grouped((self.spans as f64 / seconds) as u64),
            table::duration(self.elapsed)
        )?;
        match self.retries {
            0 => Ok(()),
            retries => write!(f, ", {} retries", table::grouped(retries)),
        }
    }
}

/// Sends `payloads`, `connections` at a time, and calls `report` after each answer. Errors: that of
/// the first request that is refused for good, also if only some of its spans are.
pub async fn send(
    sender: &Sender,
    payloads: impl Iterator<Item = Result<Payload>>,
    connections: usize,
    rate: Option<u64>,
    renewal: Option<Renewal>,
    report: &(dyn Fn(&Summary) + Sync),
) -> Result<Summary> {
    send_all(
        sender,
        payloads,
        AtOnce::requests(connections),
        rate,
        renewal,
        &|_, error| Err(error),
        report,
    )
    .await
}

/// Works like [`send`]. If a request or some of its spans are refused for good, `refused` decides
/// whether the others are sent.
pub(super) async fn send_all(
    sender: &Sender,
    payloads: impl Iterator<Item = Result<Payload>>,
    at_once: AtOnce,
    rate: Option<u64>,
    renewal: Option<Renewal>,
    refused: &(dyn Fn(&Payload, Error) -> Result<()> + Sync),
    report: &(dyn Fn(&Summary) + Sync),
) -> Result<Summary> {
    let watch = Stopwatch::start();
    let mut scheduled = 0;
    let sends = payloads.map(|payload| {
        let payload = payload.and_then(|payload| match renewal {
            Some(renewal) => payload.renewed(renewal),
            None => Ok(payload),
        });
        let due = rate.map(|rate| Duration::from_secs_f64(scheduled as f64 / rate.max(1) as f64));
        scheduled += payload.as_ref().map_or(0, Payload::span_count);
        let bytes = payload.as_ref().map_or(0, Payload::len).min(at_once.bytes as usize);
        let sending = async move {
            let payload = payload?;
            if let Some(wait) = due.and_then(|due| due.checked_sub(watch.elapsed())) {
                tokio::time::sleep(wait).await;
            }
            let sent = match sender.send(&payload).await {
                Ok(sent) => sent,
                Err(error) => return refused(&payload, error).map(|()| None),
            };
            if sent.rejected_spans > 0 {
                let why = format!(
                    "{} {}s were rejected: {}",
                    table::grouped(sent.rejected_spans),
                    payload.signal().item(),
                    sent.rejected_because
                );
                refused(&payload, Error::invalid(why))?;
            }
            Ok(Some((payload, sent)))
        };
        (bytes as u32, sending)
    });
    let room = &Semaphore::new(at_once.bytes as usize);
    futures::stream::iter(sends)
        .then(|(bytes, sending)| async move { (room.acquire_many(bytes).await, sending) })
        .map(|(taken, sending)| sending.inspect(move |_| drop(taken)))
        .buffer_unordered(at_once.requests)
        .try_fold(Summary::default(), |mut summary, sent| {
            if let Some((payload, sent)) = sent {
                summary.add(&payload, &sent);
                summary.elapsed = watch.elapsed();
                report(&summary);
            }
            async move { Ok(summary) }
        })
        .await
}
