//! Decides when a connection is closed: if it is idle or old, if its place is needed, or if the
//! process is not ready.
//!
//! Closing has two steps. First the connection takes no new requests, which HTTP/2 announces with
//! `GOAWAY`. If the client does not leave then, the connection is cut.

use std::{net::SocketAddr, time::Duration};

use axum::http::Version;
use tokio::sync::watch;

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
}

/// Counts the running requests of a connection.
#[derive(Debug, Clone, Default)]
pub(super) struct Requests(watch::Sender<State>);

impl Requests {
    /// Counts a request until the result is dropped.
    pub(super) fn begin(&self, version: Version) -> OpenRequest {
        self.0.send_if_modified(|state| {
            *state = State { open: state.open + 1, version: Some(version) };
            state.open == 1
        });
        OpenRequest(self.clone())
    }

    /// Resolves when a future of `wait` has run from start to end without any request.
    async fn idle_during<F: Future<Output = ()>>(&self, wait: impl Fn(Option<Version>) -> F) {
        let mut states = self.0.subscribe();
        loop {
            let State { open, version } = *states.borrow_and_update();
            tokio::select! {
                biased;
                _ = states.changed() => {}
                () = wait(version), if open == 0 => return,
            }
        }
    }
}

/// A request whose answer has not been sent yet.
#[derive(Debug)]
pub(super) struct OpenRequest(Requests);

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.0.send_if_modified(|state| {
            state.open -= 1;
            state.open == 0
        });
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
        tokio::select! {
            () = after(age) => self.timeouts.age_grace,
            () = self.requests.idle_during(|version| self.idle_time(version)) => Duration::ZERO,
            () = self.is_unwanted() => Duration::ZERO,
        }
    }

    /// Resolves when the client of an HTTP/2 connection should move to a process that is ready.
    async fn is_unwanted(&self) {
        let mut states = self.requests.0.subscribe();
        drop(states.wait_for(|state| state.version == Some(Version::HTTP_2)).await);
        after(UNREADY_AGE).await;
        self.readiness.is_lost().await;
    }

    async fn idle_time(&self, version: Option<Version>) {
        let limit = match version {
            None => self.timeouts.first_request,
            Some(Version::HTTP_2) => self.timeouts.idle_http2,
            Some(_) => self.timeouts.idle_http1,
        };
        tokio::select! {
            () = after(limit) => {}
            () = self.place_is_needed() => {}
        }
    }

    async fn place_is_needed(&self) {
        after(ARRIVAL).await;
        tokio::select! {
            () = self.in_port.is_needed() => {}
            () = self.in_process.is_needed() => {}
        }
    }

    /// Resolves when a connection that takes no more requests must be cut.
    pub(super) async fn is_over(&self, grace: Duration) {
        let linger = self.timeouts.write.max(LINGER);
        let rest = |version: Option<Version>| after(version.map_or(ARRIVAL, |_| linger));
        tokio::select! {
            () = after(grace) => {}
            () = self.requests.idle_during(rest) => {}
        }
    }
}
