//! The time limits of the connections to a port.

use std::{future::pending, time::Duration};

/// How long a port waits for its clients. Zero means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// The time from connecting until the headers of the first request have arrived.
    pub first_request: Duration,
    /// The longest pause of a client within the body of a request. A gRPC stream may pause between
    /// two messages for any time.
    pub read: Duration,
    /// The longest pause of a client while it reads an answer.
    pub write: Duration,
    /// The time from an answer over HTTP/1 until the headers of the next request have arrived.
    pub idle_http1: Duration,
    /// How long an HTTP/2 connection stays open without a request.
    pub idle_http2: Duration,
    /// The age at which a connection stops taking requests. Its client connects again, and a load
    /// balancer can choose another process.
    pub age: Duration,
    /// How long running requests may go on after `age`.
    pub age_grace: Duration,
    /// After this time of silence, the client of an HTTP/2 connection is pinged.
    pub ping_interval: Duration,
    /// The connection is closed if the client does not answer a ping within this time.
    pub ping: Duration,
}

impl Timeouts {
    /// The defaults of a port for gRPC.
    pub const GRPC: Self = Self {
        first_request: Duration::from_secs(30),
        read: Duration::from_secs(30),
        write: Duration::from_secs(30),
        // Load balancers keep idle connections for up to ten minutes. If the server closed first,
        // a request that is sent in this moment would fail.
        idle_http1: Duration::from_secs(15 * 60),
        idle_http2: Duration::ZERO,
        age: Duration::ZERO,
        age_grace: Duration::ZERO,
        ping_interval: Duration::from_secs(60),
        ping: Duration::from_secs(20),
    };

    /// The defaults of a port for HTTP.
    pub const HTTP: Self = Self { idle_http2: Self::GRPC.idle_http1, ..Self::GRPC };

    /// The limits among the processes of a cluster. They may pause: a coordinator reads from its
    /// workers only as fast as its own client reads, and ends the query by its own limits.
    pub const CLUSTER: Self = Self {
        read: Duration::ZERO,
        write: Duration::ZERO,
        ping: Duration::from_secs(120),
        ..Self::GRPC
    };
}

/// An extension of an answer. Its reader may pause for this time in addition to
/// [`Timeouts::write`].
#[derive(Debug, Clone, Copy)]
pub struct LongerPause(pub Duration);

/// Resolves after `limit`, or never if it is zero.
pub(super) async fn after(limit: Duration) {
    if limit.is_zero() {
        return pending().await;
    }
    tokio::time::sleep(limit).await;
}
