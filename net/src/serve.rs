//! Serves HTTP/1.1, HTTP/2 and gRPC on one TCP port, with or without TLS.
//!
//! | module | job |
//! |---|---|
//! | `timeouts` | the time limits of a port |
//! | `lifetime` | closes connections that are idle or old |
//! | `readiness` | whether clients should move to another process |
//! | `room` | the limit of open files, and the connections that count against it |
//! | `bodies` | ends requests whose client stalls or has lost its key |
//! | `pause` | ends answers that nobody reads |

mod bodies;
mod lifetime;
mod pause;
mod readiness;
mod room;
mod timeouts;

use std::{
    convert::Infallible, fmt, future::poll_fn, io, net::SocketAddr, pin::Pin, sync::Arc,
    time::Duration,
};

use axum::{
    Router,
    body::{Body, HttpBody},
    http::{HeaderMap, HeaderValue, Request, Response, Version, header, request::Parts},
};
use futures::{StreamExt, stream::FuturesUnordered};
use hyper::{body::Incoming, service::Service};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::conn::auto,
};
use prometheus::IntGauge;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::{Semaphore, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::server::TlsStream;
use tonic::Status;
use tower::ServiceExt;

use self::{
    bodies::Exchange,
    lifetime::{Lifetime, OpenRequest, Requests},
    pause::StreamTasks,
    room::Room,
};
pub use self::{
    readiness::Readiness,
    room::raise_open_files_limit,
    timeouts::{LongerPause, Timeouts},
};
use crate::{
    tenant::{TENANT_HEADER, TENANT_IGNORED_HEADER},
    tls::Tls,
};

/// The pause after the system could not accept a connection, for example because it has no more
/// file handles.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// After this time of silence, and again at this interval, the system asks whether the client's
/// machine still exists. Go programs use the same time.
const TCP_KEEP_ALIVE: Duration = Duration::from_secs(15);

/// How long a client may take to agree on TLS.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// If a request is refused, the server still reads its body, up to this number of bytes and for at
/// most [`REFUSED_TIMEOUT`]. Otherwise, a client that still writes when its connection or stream is
/// closed might never see the answer.
const REFUSED_BYTES_MAX: usize = 64 << 20;
const REFUSED_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces [`REFUSED_TIMEOUT`] for HTTP/2. It is shorter, because the client of a streaming call
/// may wait for the answer before it ends its messages.
const REFUSED_STREAM_TIMEOUT: Duration = Duration::from_millis(100);

/// The other end of a connection. Each request has this as an extension.
#[derive(Debug, Clone, Copy)]
pub struct Client {
    /// The address of the client.
    pub address: SocketAddr,
    /// Whether the connection uses TLS.
    pub speaks_tls: bool,
}

/// Decides which requests may pass, before any handler sees them.
pub trait Gate: fmt::Debug + Send + Sync {
    /// Checks a request, and may change its headers. Returns its pass, or None if the request needs
    /// no key. Errors: the answer to a refused one.
    fn admit(
        &self,
        request: &mut Parts,
        client: Client,
    ) -> Result<Option<Arc<dyn Pass>>, Box<Response<Body>>>;
}

/// The permission of an admitted request. It is checked again while the request sends or receives.
pub trait Pass: Send + Sync {
    /// Checks that the request may go on. Errors: the status with which it ends.
    fn check(&self) -> Result<(), Status>;
}

/// The limits of a port.
#[derive(Debug, Clone)]
pub struct ServeOptions {
    /// The most connections at the same time. Further ones wait in the system's queue, and idle
    /// ones are closed for them.
    pub connections_max: usize,
    /// The most concurrent requests per HTTP/2 connection.
    pub streams_max: u32,
    /// The largest HTTP/2 frame that a client may send.
    pub frame_bytes_max: u32,
    /// How long the port waits for its clients.
    pub timeouts: Timeouts,
    /// How long running requests may take after the shutdown has begun.
    pub grace: Duration,
    /// A gauge that shows the number of open connections.
    pub connections: Option<IntGauge>,
    /// The certificates. None means that the port does not speak TLS.
    pub tls: Option<Arc<Tls>>,
    /// Whether a port with certificates also serves clients without TLS.
    pub allows_plaintext: bool,
    /// Decides which requests may pass. None lets all of them pass.
    pub gate: Option<Arc<dyn Gate>>,
    /// True if multi-tenancy is off. Then the answer to a request that names a tenant has the header
    /// [`TENANT_IGNORED_HEADER`].
    pub ignores_tenants: bool,
    /// While the process is not ready, clients get `GOAWAY` or `Connection: close`.
    pub readiness: Readiness,
}

impl Default for ServeOptions {
    /// Returns options without limits for numbers, and with the time limits within a cluster.
    /// Frames have the smallest size that HTTP/2 allows as a limit.
    fn default() -> Self {
        Self {
            connections_max: Semaphore::MAX_PERMITS,
            streams_max: u32::MAX,
            frame_bytes_max: 16 << 10,
            timeouts: Timeouts::CLUSTER,
            grace: Duration::MAX,
            connections: None,
            tls: None,
            allows_plaintext: false,
            gate: None,
            ignores_tenants: false,
            readiness: Readiness::default(),
        }
    }
}

/// The handlers behind a port, and its limits.
struct Port {
    http: Router,
    grpc: Option<Router>,
    options: ServeOptions,
    builder: auto::Builder<StreamTasks>,
}

impl Port {
    fn new(http: Router, grpc: Option<Router>, options: ServeOptions) -> Self {
        let Timeouts { ping_interval, ping, .. } = options.timeouts;
        let pings = !ping_interval.is_zero() && !ping.is_zero();
        let mut builder = auto::Builder::new(StreamTasks);
        // `Lifetime` has this limit. hyper's would not cover a client that sends no byte at all.
        builder.http1().header_read_timeout(None);
        builder
            .http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(pings.then_some(ping_interval))
            .keep_alive_timeout(ping)
            .max_concurrent_streams(options.streams_max)
            .max_frame_size(options.frame_bytes_max);
        Self { http, grpc, options, builder }
    }

    async fn answer(
        &self,
        request: Request<Body>,
        client: Client,
        open: OpenRequest,
    ) -> Response<Body> {
        let is_grpc = request.version() == Version::HTTP_2 && is_grpc(request.headers());
        let router = self.grpc.as_ref().filter(|_| is_grpc).unwrap_or(&self.http).clone();
        let (mut parts, body) = request.into_parts();
        parts.extensions.insert(client);
        let admitted =
            self.options.gate.as_ref().map_or(Ok(None), |gate| gate.admit(&mut parts, client));
        match admitted {
            Ok(pass) => {
                let exchange = Exchange::new(self.options.timeouts, is_grpc, pass);
                let request = Request::from_parts(parts, exchange.request(body));
                let Ok(answer) = router.oneshot(request).await;
                exchange.answer(answer, open)
            }
            Err(refused) => {
                // A client that expects `100 Continue` has not sent its body yet. Reading it would
                // make the client send it.
                if !parts.headers.contains_key(header::EXPECT) {
                    let is_stream = parts.version == Version::HTTP_2;
                    let longest = if is_stream { REFUSED_STREAM_TIMEOUT } else { REFUSED_TIMEOUT };
                    // The answer is the same, whether the body ends in time or not.
                    let _ = timeout(longest, drain(body)).await;
                }
                *refused
            }
        }
    }
}

/// Answers the requests of one connection.
struct Connection {
    port: Arc<Port>,
    client: Client,
    requests: Requests,
}

impl Service<Request<Incoming>> for Connection {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let (port, client) = (self.port.clone(), self.client);
        let version = request.version();
        let open = self.requests.begin(version);
        let is_ignored =
            port.options.ignores_tenants && request.headers().contains_key(TENANT_HEADER);
        Box::pin(async move {
            let mut answer = port.answer(request.map(Body::new), client, open).await;
            if is_ignored {
                answer
                    .headers_mut()
                    .insert(TENANT_IGNORED_HEADER, HeaderValue::from_static("true"));
            }
            // An idle connection stays open: closing it could break a request that is on its way.
            if version != Version::HTTP_2 && !port.options.readiness.is_ready() {
                answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok(answer)
        })
    }
}

/// Serves a connection until its client leaves, its lifetime is over, or the port has stopped.
async fn serve_connection(
    port: Arc<Port>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    speaks_tls: bool,
    lifetime: Lifetime,
    mut stopped: watch::Receiver<()>,
) {
    let client = Client { address: lifetime.client, speaks_tls };
    let service = Connection { port: port.clone(), client, requests: lifetime.requests.clone() };
    let mut serving = std::pin::pin!(port.builder.serve_connection(TokioIo::new(stream), service));
    let ends = async {
        tokio::select! {
            biased;
            grace = lifetime.ends() => grace,
            _ = stopped.changed() => Duration::ZERO,
        }
    };
    // This gives `ends` a waker of its own. Otherwise each step of each request would poll all its
    // timers and channels.
    let mut ends = FuturesUnordered::from_iter([ends]);
    let grace = tokio::select! {
        biased;
        ended = &mut serving => {
            if let Err(error) = ended {
                log_end(client, error.as_ref());
            }
            return;
        }
        grace = ends.next() => grace.unwrap_or_default(),
    };
    serving.as_mut().graceful_shutdown();
    tokio::select! {
        biased;
        _ = serving => {}
        () = lifetime.is_over(grace) => {}
    }
    tracing::debug!(client = %client.address, "closed a connection");
}

/// Reads a body up to [`REFUSED_BYTES_MAX`].
async fn drain(mut body: Body) {
    let mut bytes = 0;
    while let Some(Ok(frame)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        bytes += frame.data_ref().map_or(0, |data| data.len());
        if bytes > REFUSED_BYTES_MAX {
            return;
        }
    }
}

/// Serves `http` on `listener`. If `grpc` is given, it receives the HTTP/2 requests whose content
/// type begins with `application/grpc`. When `shutdown` ends, no more connections are accepted,
/// running requests have `options.grace` to finish, and the rest is cut off. Errors: none. If a
/// connection cannot be accepted, this is logged, and the server goes on after a short pause.
pub async fn serve(
    listener: TcpListener,
    http: Router,
    grpc: Option<Router>,
    options: ServeOptions,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let port = Arc::new(Port::new(http, grpc, options));
    let options = &port.options;
    let keep_alive = TcpKeepalive::new().with_time(TCP_KEEP_ALIVE).with_interval(TCP_KEEP_ALIVE);
    let port_room = Room::new(options.connections_max, "spread the clients over more processes");
    let (stopping, stopped) = watch::channel(());
    let places = Arc::new(Semaphore::new(options.connections_max));
    let mut connections = JoinSet::new();
    let mut shutdown = std::pin::pin!(shutdown);
    loop {
        let accepted = async {
            let place = places.clone().acquire_owned().await.map_err(io::Error::other)?;
            room::until_files_are_free().await;
            listener.accept().await.map(|(stream, client)| (stream, client, place))
        };
        let (stream, client, place) = tokio::select! {
            () = &mut shutdown => break,
            Some(_) = connections.join_next() => continue,
            accepted = accepted => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    if timeout(ACCEPT_PAUSE, &mut shutdown).await.is_ok() {
                        break;
                    }
                    continue;
                }
            },
        };
        // Send small answers at once, because clients are waiting for them.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_tcp_keepalive(&keep_alive);
        let counted = options.connections.clone().map(Counted::new);
        let lifetime = Lifetime {
            timeouts: options.timeouts,
            readiness: options.readiness.clone(),
            requests: Requests::default(),
            client,
            in_port: port_room.enter(),
            in_process: room::PROCESS.enter(),
        };
        let (port, mut stopped) = (port.clone(), stopped.clone());
        connections.spawn(pause::limited(Box::pin(async move {
            let agreed = tokio::select! {
                biased;
                agreed = agree_on_tls(&port.options, stream, client) => agreed,
                // There is no request yet that could be answered.
                _ = stopped.changed() => return,
            };
            match agreed {
                Some(Agreed::Plain(stream)) => {
                    serve_connection(port, stream, false, lifetime, stopped).await;
                }
                Some(Agreed::Tls(stream)) => {
                    serve_connection(port, stream, true, lifetime, stopped).await;
                }
                None => {}
            }
            drop((counted, place));
        })));
    }

    drop((listener, stopping));
    let all_ended = async { while connections.join_next().await.is_some() {} };
    if timeout(options.grace, all_ended).await.is_err() {
        tracing::warn!(connections = connections.len(), "aborting requests that are still running");
    }
    connections.shutdown().await;
    Ok(())
}

/// A connection that is ready for its first request.
enum Agreed {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// Waits until a client has agreed on TLS, unless the port lets it go without. Returns None if it
/// does not.
async fn agree_on_tls(
    options: &ServeOptions,
    stream: TcpStream,
    client: SocketAddr,
) -> Option<Agreed> {
    let Some(tls) = &options.tls else { return Some(Agreed::Plain(stream)) };
    let agreeing = async {
        if options.allows_plaintext && Tls::is_plaintext(&stream).await? {
            return Ok(Agreed::Plain(stream));
        }
        tls.accept(stream).await.map(|stream| Agreed::Tls(Box::new(stream)))
    };
    let error = match timeout(HANDSHAKE_TIMEOUT, agreeing).await {
        Ok(Ok(stream)) => return Some(stream),
        Ok(Err(error)) => error,
        Err(elapsed) => elapsed.into(),
    };
    log_handshake(client, &error);
    None
}

/// Logs why there is no TLS connection. Load balancers and port scanners often leave before they
/// send anything. This is normal, so it is logged only at the level `debug`.
fn log_handshake(client: SocketAddr, error: &io::Error) {
    if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::TimedOut) {
        tracing::debug!(%client, %error, "TLS handshake failed");
    } else {
        tracing::info!(%client, %error, "TLS handshake failed");
    }
}

/// Logs why a connection ended. Clients that speak TLS to a port without it only report that the
/// answer makes no sense, so the reason has to be found here.
fn log_end(client: Client, error: &(dyn std::error::Error + 'static)) {
    if !client.speaks_tls && error.downcast_ref().is_some_and(hyper::Error::is_parse) {
        tracing::warn!(client = %client.address, %error, "invalid HTTP request: the client may be using TLS on this plaintext port; if so, its URL must begin with http://, not https://");
    } else {
        tracing::debug!(%error, "connection ended");
    }
}

/// Returns the paths of a router in alphabetical order. Paths of routers in its fallback are not
/// among them. axum offers such a list only in its output for debugging.
pub fn paths<S>(router: &Router<S>) -> Vec<String> {
    let shown = format!("{router:?}");
    let own = shown.split(", fallback_router: ").next().unwrap_or_default();
    let path_of = |entry: &str| {
        let (_, rest) = entry.split_once("): \"")?;
        Some(rest.split_once('"')?.0.to_owned())
    };
    let mut paths: Vec<String> = own.split("RouteId(").filter_map(path_of).collect();
    paths.sort();
    paths
}

/// Returns true if the content type is that of a gRPC call.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// Increases a gauge by one until it is dropped.
struct Counted(IntGauge);

impl Counted {
    fn new(gauge: IntGauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::{any, get, post};

    use super::*;

    #[test]
    fn a_router_names_its_paths() {
        let page = || any(async || "");
        let other = Router::new().route("/c", page());
        let router = Router::new()
            .route("/b/{id}", page())
            .route("/a/{*rest}", get(async || "").merge(post(async || "")))
            .merge(other)
            .fallback(async || "");
        assert_eq!(paths::<()>(&router), ["/a/{*rest}", "/b/{id}", "/c"]);
        assert_eq!(paths::<()>(&Router::new().fallback(async || "")), [""; 0]);
    }
}
