//! The tenants of a run, and how the requests of the corpus are divided among them.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
};
use skein_cli::otlp::{Compression, Payload, Protocol, Sender};

const CONNECTIONS: usize = 48;
/// This many of the busiest tenants keep their connections. Those of all would exhaust the file descriptors.
const CONNECTED_MAX: usize = 16;

/// Tenants whose traffic follows Zipf's law: the n-th sends an n-th of the first one's requests.
pub(crate) struct Tenants {
    /// For each tenant, its weight and that of all before it.
    cumulative: Vec<f64>,
}

/// The totals of the requests that were accepted.
#[derive(Default)]
pub(crate) struct Sent {
    pub(crate) spans: u64,
    pub(crate) retries: u64,
    pub(crate) seconds: f64,
}

impl Tenants {
    pub(crate) fn new(count: u32) -> Self {
        let add = |sum: &mut f64, rank: u32| {
            *sum += 1.0 / f64::from(rank);
            Some(*sum)
        };
        Self { cumulative: (1..=count).scan(0.0, add).collect() }
    }

    pub(crate) fn count(&self) -> usize {
        self.cumulative.len()
    }

    /// Returns the id of a tenant. Numbers wrap around. A single tenant has none: multi-tenancy is off.
    pub(crate) fn id(&self, number: usize) -> Option<String> {
        (self.count() > 1).then(|| format!("tenant-{}", number % self.count()))
    }

    /// Returns the tenant of a request. Multiples of the golden ratio spread evenly, in every run alike.
    fn of_request(&self, number: usize) -> usize {
        let share = (number as f64 * 0.618_033_988_749_895).fract();
        let point = share * self.cumulative.last().copied().unwrap_or(0.0);
        self.cumulative.partition_point(|&sum| sum < point)
    }

    /// Sends `payloads` to `address` at `rate` spans per second. Errors: that of the first request that
    /// fails or loses spans.
    pub(crate) async fn send(
        &self,
        address: &str,
        payloads: impl Iterator<Item = Result<Payload>>,
        rate: u64,
    ) -> Result<Sent> {
        let connect = |tenant: usize| {
            Sender::new(address, Some(Protocol::Http), self.id(tenant), Compression::None)
        };
        let connected: Vec<Sender> =
            (0..self.count().min(CONNECTED_MAX)).map(connect).collect::<Result<_>>()?;
        let (watch, mut scheduled) = (Stopwatch::start(), 0);
        let (connected, connect, watch) = (&connected, &connect, &watch);
        let sends = payloads.enumerate().map(|(number, payload)| {
            let due = Duration::from_secs_f64(scheduled as f64 / rate as f64);
            scheduled += payload.as_ref().map_or(0, Payload::span_count);
            async move {
                let (payload, tenant) = (payload?, self.of_request(number));
                tokio::time::sleep(due.saturating_sub(watch.elapsed())).await;
                let answer = match connected.get(tenant) {
                    Some(sender) => sender.send(&payload).await?,
                    None => connect(tenant)?.send(&payload).await?,
                };
                if answer.rejected_spans > 0 {
                    return Err(Error::invalid(format!(
                        "spans were rejected: {}",
                        answer.rejected_because
                    )));
                }
                Ok((payload.span_count(), answer.retries))
            }
        });
        let add = |all: Sent, (spans, retries): (u64, u64)| async move {
            Ok(Sent {
                spans: all.spans + spans,
                retries: all.retries + retries,
                seconds: watch.seconds(),
            })
        };
        stream::iter(sends).buffer_unordered(CONNECTIONS).try_fold(Sent::default(), add).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nth_tenant_gets_an_nth_of_the_requests() {
        let (tenants, mut counts) = (Tenants::new(4), [0_i32; 4]);
        (0..2_500).for_each(|number| counts[tenants.of_request(number)] += 1);
        let expected = [1_200, 600, 400, 300];
        assert!(
            counts.iter().zip(expected).all(|(count, it)| (count - it).abs() <= 3),
            "{counts:?}"
        );
    }
}
