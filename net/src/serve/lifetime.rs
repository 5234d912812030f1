//! Decides when a connection is closed: if it is idle or old, if its place is needed, or if the
//! process is not ready.
//!
//! Closing has two steps. First the connection takes no new requests, which HTTP/2 announces with
//! `GOAWAY`. If the client does not leave then, the connection is cut.
//!
//! A request only records when it ends. Timers read that time when they expire, and start again for
//! the rest. So the requests of a busy connection set no timer and wake no task.

use std::{future::pending, net::SocketAddr, sync::Arc, time::Duration};

use axum::http::Version;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::{
    readiness::Readiness,
    room::Seat,
    timeouts::{Timeouts, after},
};

/// The time for a request that is on its way. A connection is not closed for lack of room before it
/// has been idle for so long, and an unused one is cut this long after `GOAWAY`.
const ARRIVAL: Duration = Duration::from_secs(2);

/// A process that is not ready keeps a new HTTP/2 connection for this long. A client that has no
/// other process to go to would otherwise reconnect for each request.
const UNREADY_AGE: Duration = Duration::from_secs(1);

/// The least time in which a client can read the buffered end of its last answer.
const LINGER: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, Default)]
struct State {
    open: usize,
    /// None before the first request.
    version: Option<Version>,
    /// When the latest request ended.
    ended: Option<Instant>,
}

#[derive(Debug, Default)]
struct Activity {
    state: Mutex<State>,
    request_begun: Notify,
}

/// Counts the running requests of a connection.
#[derive(Debug, Clone, Default)]
pub(super) struct Requests(Arc<Activity>);

impl Requests {
    /// Counts a request until the result is dropped.
    pub(super) fn begin(&self, version: Version) -> OpenRequest {
        let mut state = self.0.state.lock();
        state.open += 1;
        state.version = Some(version);
        drop(state);
        self.0.request_begun.notify_waiters();
        OpenRequest(self.clone())
    }

    fn state(&self) -> State {
        *self.0.state.lock()
    }

    /// Waits for the first request, and returns the version of the connection.
    async fn version(&self) -> Version {
        loop {
            // Made before the check, so that no wake-up between the two is lost.
            let begun = self.0.request_begun.notified();
            if let Some(version) = self.state().version {
                return version;
            }
            begun.await;
        }
    }

    /// Resolves when `limit` has passed without any request, from now on. Zero means never.
    async fn idle_for(&self, limit: Duration) {
        let mut rest = limit;
        loop {
            after(rest).await;
            let State { open, ended, .. } = self.state();
            let idle =
                if open > 0 { Duration::ZERO } else { ended.map_or(limit, |it| it.elapsed()) };
            if idle >= limit {
                return;
            }
            rest = limit - idle;
        }
    }

    /// Works like [`Self::idle_for`], with the limit `unused` until the first request.
    async fn idle(&self, unused: Duration, limit_of: impl FnOnce(Version) -> Duration) {
        tokio::select! {
            biased;
            version = self.version() => self.idle_for(limit_of(version)).await,
            () = after(unused) => {}
        }
    }
}

/// A request whose answer has not been sent yet.
#[derive(Debug)]
pub(super) struct OpenRequest(Requests);

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut state = self.0.0.state.lock();
        state.open -= 1;
        state.ended = Some(Instant::now());
    }
}

/// The limits of one connection.
pub(super) struct Lifetime {
    pub(super) timeouts: Timeouts,
    pub(super) readiness: Readiness,
    pub(super) requests: Requests,
    pub(super) client: SocketAddr,
    pub(super) in_port: Seat,
    pub(super) in_process: Seat,
}

impl Lifetime {
    /// Resolves when the connection should take no more requests. Returns how long running requests
    /// may go on; zero means no limit.
    pub(super) async fn ends(&self) -> Duration {
        // Vary the age by a tenth. Otherwise clients that came together would return together.
        let age = self.timeouts.age / 100 * (90 + u32::from(self.client.port() % 21));
        let Timeouts { first_request, idle_http1, idle_http2, .. } = self.timeouts;
        let idle_limit = move |version: Version| {
            if version == Version::HTTP_2 { idle_http2 } else { idle_http1 }
        };
        tokio::select! {
            () = after(age) => self.timeouts.age_grace,
            () = self.requests.idle(first_request, idle_limit) => Duration::ZERO,
            () = self.place_is_needed() => Duration::ZERO,
            () = self.is_unwanted() => Duration::ZERO,
        }
    }

    /// Resolves when the client of an HTTP/2 connection should move to a process that is ready.
    async fn is_unwanted(&self) {
        if self.requests.version().await != Version::HTTP_2 {
            return pending().await;
        }
        after(UNREADY_AGE).await;
        self.readiness.is_lost().await;
    }

    /// Resolves when the connection is idle, and the port or the process is full.
    async fn place_is_needed(&self) {
        loop {
            self.requests.idle_for(ARRIVAL).await;
            tokio::select! {
                biased;
                () = self.requests.0.request_begun.notified() => {}
                () = self.in_port.is_needed() => return,
                () = self.in_process.is_needed() => return,
            }
        }
    }

    /// Resolves when a connection that takes no more requests must be cut.
    pub(super) async fn is_over(&self, grace: Duration) {
        let linger = self.timeouts.write.max(LINGER);
        tokio::select! {
            () = after(grace) => {}
            () = self.requests.idle(ARRIVAL, move |_| linger) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        sync::atomic::{AtomicUsize, Ordering::SeqCst},
        task::{Context, Wake, Waker},
    };

    use tokio::time::sleep;

    use super::{super::room::Room, *};

    /// Returns a connection that may be idle for 10 s, in a port with this many `places`.
    fn lifetime(places: usize) -> Lifetime {
        Lifetime {
            timeouts: Timeouts { idle_http1: Duration::from_secs(10), ..Timeouts::HTTP },
            readiness: Readiness::default(),
            requests: Requests::default(),
            client: SocketAddr::from(([127, 0, 0, 1], 1)),
            in_port: Room::new(places, "").enter(),
            in_process: Room::new(100, "").enter(),
        }
    }

    /// Returns the second in which a connection ends. Each request is a pause and a duration in seconds.
    async fn end_of(places: usize, requests: &[(u64, u64)]) -> u64 {
        let lifetime = lifetime(places);
        let began = Instant::now();
        let sending = async {
            for &(pause, duration) in requests {
                sleep(Duration::from_secs(pause)).await;
                let _open = lifetime.requests.begin(Version::HTTP_11);
                sleep(Duration::from_secs(duration)).await;
            }
        };
        let ending = async {
            lifetime.ends().await;
            began.elapsed().as_secs()
        };
        tokio::join!(sending, ending).1
    }

    #[tokio::test(start_paused = true)]
    async fn idle_time_counts_from_the_end_of_the_last_request() {
        assert_eq!(end_of(100, &[]).await, 30);
        assert_eq!(end_of(100, &[(1, 0)]).await, 11);
        assert_eq!(end_of(100, &[(15, 25), (9, 1), (7, 0)]).await, 67);
        assert_eq!(end_of(1, &[]).await, 2);
        assert_eq!(end_of(1, &[(1, 6), (1, 1)]).await, 11);
    }

    #[derive(Default)]
    struct WakeUps(AtomicUsize);

    impl Wake for WakeUps {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_of_a_busy_connection_wake_no_task() {
        let lifetime = lifetime(100);
        let wake_ups = Arc::new(WakeUps::default());
        let waker = Waker::from(wake_ups.clone());
        drop(lifetime.requests.begin(Version::HTTP_11));
        let mut ends = pin!(lifetime.ends());
        assert!(ends.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        drop(lifetime.requests.begin(Version::HTTP_11));
        assert_eq!(wake_ups.0.load(SeqCst), 0);
    }
}
