//! Warns about an exporter that sends small requests as fast as its concurrency allows. Its queue
//! overflows although Skein refuses nothing, so no metric of Skein shows the loss.

use std::{collections::HashMap, net::IpAddr, ops::RangeInclusive, time::Duration};

use parking_lot::Mutex;
use skein_base::clock::Stopwatch;

/// The time over which the requests of a client are added up.
const WINDOW: Duration = Duration::from_secs(5);
/// The mean number of requests in flight of a saturated collector, whose default limit is 10.
const SATURATED: RangeInclusive<f64> = 8.5..=10.5;
/// Larger requests are batched already.
const REQUEST_BYTES_MAX: usize = 512 << 10;
/// The most clients that are observed in a window.
const CLIENTS_MAX: usize = 4096;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Observes the clients of a receiver.
pub(super) struct Saturation(Mutex<State>);

struct State {
    window: Stopwatch,
    /// The number of requests of each client, and the sum of their durations.
    clients: HashMap<IpAddr, (u32, Duration)>,
    warned: Option<Stopwatch>,
}

impl Saturation {
    pub(super) fn new() -> Self {
        let (window, clients) = (Stopwatch::start(), HashMap::new());
        Self(Mutex::new(State { window, clients, warned: None }))
    }

    /// Records an acknowledged request.
    pub(super) fn note(&self, client: IpAddr, bytes: usize, took: Duration) {
        if let Some((client, requests_per_second)) = self.saturated(client, bytes, took) {
            tracing::warn!(
                %client,
                requests_per_second,
                "an exporter is limited by its 10 concurrent requests, and drops spans if its \
                 queue fills; in the collector, enable sending_queue.batch or raise \
                 sending_queue.num_consumers"
            );
        }
    }

    /// Returns a saturated client and its request rate if a warning is due.
    fn saturated(&self, client: IpAddr, bytes: usize, took: Duration) -> Option<(IpAddr, u32)> {
        let mut state = self.0.lock();
        if bytes <= REQUEST_BYTES_MAX
            && (state.clients.len() < CLIENTS_MAX || state.clients.contains_key(&client))
        {
            let (requests, busy) = state.clients.entry(client).or_default();
            (*requests, *busy) = (*requests + 1, *busy + took);
        }
        let window = state.window.elapsed();
        if window < WINDOW {
            return None;
        }
        state.window = Stopwatch::start();
        let (client, (requests, _)) = std::mem::take(&mut state.clients)
            .into_iter()
            .find(|(_, (_, busy))| SATURATED.contains(&busy.div_duration_f64(window)))
            .filter(|_| state.warned.is_none_or(|it| it.elapsed() >= WARNING_INTERVAL))?;
        state.warned = Some(Stopwatch::start());
        Some((client, (f64::from(requests) / window.as_secs_f64()) as u32))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_ten_small_requests_in_flight_cause_a_warning_and_once_a_minute() {
        let (client, took) = (IpAddr::from([10, 0, 0, 1]), Duration::from_millis(200));
        for (in_flight, bytes, expected) in
            [(10, 5000, 2), (5, 5000, 0), (50, 5000, 0), (10, 1 << 20, 0)]
        {
            let (saturation, mut warnings) = (Saturation::new(), 0);
            for _ in 0..500 {
                tokio::time::advance(took).await;
                let found =
                    (0..in_flight).filter_map(|_| saturation.saturated(client, bytes, took));
                warnings += found.count();
            }
            assert_eq!(warnings, expected, "{in_flight} of {bytes} bytes");
        }
    }
}
