//! Warns about an exporter that sends small requests as fast as its concurrency allows. Its queue
//! overflows although Skein refuses nothing, so no metric of Skein shows the loss.

use std::{collections::HashMap, net::IpAddr, time::Duration};

use parking_lot::Mutex;
use skein_base::clock::Stopwatch;

/// The time over which the requests of a client are added up.
const WINDOW: Duration = Duration::from_secs(5);
/// A collector's default limit of requests in flight. A client that exceeds it is not limited by it.
const CONCURRENCY: u32 = 10;
/// The mean number of requests in flight of a saturated collector.
const SATURATED_MIN: f64 = 8.5;
/// Larger requests are batched already.
const REQUEST_BYTES_MAX: usize = 512 << 10;
/// The most clients that are observed in a window.
const CLIENTS_MAX: usize = 4096;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Observes the clients of a receiver.
pub(super) struct Saturation(Mutex<State>);

struct State {
    window: Stopwatch,
    clients: HashMap<IpAddr, Load>,
    warned: Option<Stopwatch>,
}

/// The requests of a client in the current window.
#[derive(Default)]
struct Load {
    in_flight: u32,
    in_flight_max: u32,
    acknowledged: u32,
    /// The sum of the durations of the acknowledged requests.
    busy: Duration,
}

/// A request, which is in flight until this is dropped.
pub(super) struct InFlight<'a> {
    saturation: &'a Saturation,
    client: IpAddr,
    began: Stopwatch,
}

impl Saturation {
    pub(super) fn new() -> Self {
        let (window, clients) = (Stopwatch::start(), HashMap::new());
        Self(Mutex::new(State { window, clients, warned: None }))
    }

    /// Records the start of a request. Returns None if it is not observed.
    pub(super) fn begin(&self, client: IpAddr, bytes: usize) -> Option<InFlight<'_>> {
        let mut state = self.0.lock();
        if let Some((client, requests_per_second)) = state.end_window() {
            tracing::warn!(
                %client,
                requests_per_second,
                "an exporter is limited by its 10 concurrent requests, and drops spans if its \
                 queue fills; in the collector, enable sending_queue.batch or raise \
                 sending_queue.num_consumers"
            );
        }
        let has_room = state.clients.len() < CLIENTS_MAX || state.clients.contains_key(&client);
        (bytes <= REQUEST_BYTES_MAX && has_room).then(|| {
            let load = state.clients.entry(client).or_default();
            load.in_flight += 1;
            load.in_flight_max = load.in_flight_max.max(load.in_flight);
            InFlight { saturation: self, client, began: Stopwatch::start() }
        })
    }
}

impl State {
    /// Starts a new window if it is time. Returns a saturated client and its request rate if a
    /// warning is due.
    fn end_window(&mut self) -> Option<(IpAddr, u32)> {
        let window = self.window.elapsed();
        if window < WINDOW {
            return None;
        }
        self.window = Stopwatch::start();
        let mut saturated = None;
        self.clients.retain(|client, load| {
            if load.in_flight_max <= CONCURRENCY
                && load.busy.div_duration_f64(window) >= SATURATED_MIN
            {
                let rate = f64::from(load.acknowledged) / window.as_secs_f64();
                saturated = Some((*client, rate as u32));
            }
            let in_flight = load.in_flight;
            *load = Load { in_flight, in_flight_max: in_flight, ..Load::default() };
            in_flight > 0
        });
        saturated
            .filter(|_| self.warned.is_none_or(|it| it.elapsed() >= WARNING_INTERVAL))
            .inspect(|_| self.warned = Some(Stopwatch::start()))
    }
}

impl InFlight<'_> {
    /// Records that the request has been acknowledged.
    pub(super) fn acknowledge(self) {
        if let Some(load) = self.saturation.0.lock().clients.get_mut(&self.client) {
            load.acknowledged += 1;
            load.busy += self.began.elapsed();
        }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if let Some(load) = self.saturation.0.lock().clients.get_mut(&self.client) {
            load.in_flight -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tokio::time::advance;

    use super::*;

    /// Counts the warnings of 100 seconds. A client sends `requests` in each 200 ms, `pause` apart,
    /// and they are acknowledged together.
    async fn warnings(requests: u32, pause: Duration, bytes: usize) -> usize {
        let (saturation, client) = (Saturation::new(), IpAddr::from([10, 0, 0, 1]));
        let (began, mut times) = (Stopwatch::start(), BTreeSet::new());
        for _ in 0..500 {
            let mut in_flight = Vec::new();
            for _ in 0..requests {
                in_flight.extend(saturation.begin(client, bytes));
                advance(pause).await;
            }
            advance(Duration::from_millis(200) - pause * requests).await;
            in_flight.into_iter().for_each(InFlight::acknowledge);
            times.extend(saturation.0.lock().warned.map(|it| began.elapsed() - it.elapsed()));
        }
        times.len()
    }

    #[tokio::test(start_paused = true)]
    async fn only_ten_small_requests_in_flight_cause_a_warning_and_once_a_minute() {
        for (requests, bytes, expected) in
            [(10, 5000, 2), (5, 5000, 0), (50, 5000, 0), (10, 1 << 20, 0)]
        {
            let found = warnings(requests, Duration::ZERO, bytes).await;
            assert_eq!(found, expected, "{requests} of {bytes} bytes");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_steady_rate_with_ten_requests_in_flight_on_average_causes_no_warning() {
        assert_eq!(warnings(18, Duration::from_millis(11), 5000).await, 0);
    }
}
