//! Serves HTTP/1.1, HTTP/2 and gRPC on one TCP port, with or without TLS.

use std::{
    convert::Infallible, fmt, future::poll_fn, io, net::SocketAddr, pin::Pin, sync::Arc,
    time::Duration,
};

use axum::{
    Router,
    body::{Body, HttpBody},
    http::{HeaderMap, HeaderValue, Request, Response, Version, header, request::Parts},
};
use hyper::body::Incoming;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::{conn::auto, graceful::GracefulShutdown},
    service::TowerToHyperService,
};
use prometheus::IntGauge;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Semaphore, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::server::TlsStream;
use tower::ServiceExt;

use crate::{
    tenant::{TENANT_HEADER, TENANT_IGNORED_HEADER},
    tls::Tls,
};

/// The pause after the system could not accept a connection, for example because it has no more
/// file handles.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long a client may take to agree on TLS.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// If a request is refused, the server still reads its body, up to this number of bytes and for at
/// most [`REFUSED_TIMEOUT`]. Otherwise, a client that still writes when its connection or stream is
/// closed might never see the answer.
const REFUSED_BYTES_MAX: usize = 20 << 20;
const REFUSED_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces [`REFUSED_TIMEOUT`] for HTTP/2. It is shorter, because the client of a streaming call
/// may wait for the answer before it ends its messages.
const REFUSED_STREAM_TIMEOUT: Duration = Duration::from_millis(100);

/// The other end of a connection. If a port has a [`Gate`], each request has this as an extension.
#[derive(Debug, Clone, Copy)]
pub struct Client {
    /// The address of the client.
    pub address: SocketAddr,
    /// Whether the connection uses TLS.
    pub speaks_tls: bool,
}

/// Decides which requests may pass, before any handler sees them.
pub trait Gate: fmt::Debug + Send + Sync {
    /// Checks a request, and may change its headers. Errors: the answer to a refused one.
    fn admit(&self, request: &mut Parts, client: Client) -> Result<(), Box<Response<Body>>>;
}

/// The limits of a port.
#[derive(Debug, Clone)]
pub struct ServeOptions {
    /// The most connections at the same time. Further ones wait in the system's queue.
    pub connections_max: usize,
    /// The most concurrent requests per HTTP/2 connection.
    pub streams_max: u32,
    /// The largest HTTP/2 frame that a client may send.
    pub frame_bytes_max: u32,
    /// How long an HTTP/1 client may take to send the headers of a request. The time between two
    /// requests counts too. None means no limit.
    pub header_timeout: Option<Duration>,
    /// How often clients with HTTP/2 connections are pinged. If a client does not answer, its
    /// connection is closed. None means never.
    pub keep_alive_interval: Option<Duration>,
    /// How long running requests may take after the shutdown has begun.
    pub grace: Duration,
    /// A gauge that shows the number of open connections.
    pub connections: Option<IntGauge>,
    /// The certificates. None means that the port does not speak TLS.
    pub tls: Option<Arc<Tls>>,
    /// Decides which requests may pass. None lets all of them pass.
    pub gate: Option<Arc<dyn Gate>>,
    /// True if multi-tenancy is off. Then the answer to a request that names a tenant has the header
    /// [`TENANT_IGNORED_HEADER`].
    pub ignores_tenants: bool,
}

impl Default for ServeOptions {
    /// Returns options without limits, except for the frames: they have the smallest size that
    /// HTTP/2 allows as a limit.
    fn default() -> Self {
        Self {
            connections_max: Semaphore::MAX_PERMITS,
            streams_max: u32::MAX,
            frame_bytes_max: 16 << 10,
            header_timeout: None,
            keep_alive_interval: None,
            grace: Duration::MAX,
            connections: None,
            tls: None,
            gate: None,
            ignores_tenants: false,
        }
    }
}

/// The handlers behind a port, and the gate that checks requests before them.
#[derive(Clone)]
struct Routers {
    http: Router,
    grpc: Option<Router>,
    gate: Option<Arc<dyn Gate>>,
}

impl Routers {
    async fn answer(
        self,
        request: Request<Body>,
        client: Client,
    ) -> Result<Response<Body>, Infallible> {
        let Self { http, grpc, gate } = self;
        let is_grpc = request.version() == Version::HTTP_2 && is_grpc(request.headers());
        let router = grpc.filter(|_| is_grpc).unwrap_or(http);
        let Some(gate) = gate else { return router.oneshot(request).await };
        let (mut parts, body) = request.into_parts();
        parts.extensions.insert(client);
        match gate.admit(&mut parts, client) {
            Ok(()) => router.oneshot(Request::from_parts(parts, body)).await,
            Err(refused) => {
                // A client that expects `100 Continue` has not sent its body yet. Reading it would
                // make the client send it.
                if !parts.headers.contains_key(header::EXPECT) {
                    let is_stream = parts.version == Version::HTTP_2;
                    let longest = if is_stream { REFUSED_STREAM_TIMEOUT } else { REFUSED_TIMEOUT };
                    // The answer is the same, whether the body ends in time or not.
                    let _ = timeout(longest, drain(body)).await;
                }
                Ok(*refused)
            }
        }
    }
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
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(options.header_timeout);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(options.keep_alive_interval)
        .max_concurrent_streams(options.streams_max)
        .max_frame_size(options.frame_bytes_max);
    let routers = Routers { http, grpc, gate: options.gate.clone() };

    let graceful = GracefulShutdown::new();
    let (stopping, stopped) = watch::channel(());
    let places = Arc::new(Semaphore::new(options.connections_max));
    let mut connections = JoinSet::new();
    let mut shutdown = std::pin::pin!(shutdown);
    loop {
        let accepted = async {
            let place = places.clone().acquire_owned().await.map_err(io::Error::other)?;
            listener.accept().await.map(|(stream, client)| (stream, client, place))
        };
        let (stream, client, place) = tokio::select! {
            () = &mut shutdown => break,
            Some(_) = connections.join_next() => continue,
            accepted = accepted => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "accepting a connection");
                    if timeout(ACCEPT_PAUSE, &mut shutdown).await.is_ok() {
                        break;
                    }
                    continue;
                }
            },
        };
        // Send small answers at once, because clients are waiting for them.
        let _ = stream.set_nodelay(true);
        let counted = options.connections.clone().map(Counted::new);
        let (builder, routers) = (builder.clone(), routers.clone());
        let other_end = Client { address: client, speaks_tls: options.tls.is_some() };
        let ignores_tenants = options.ignores_tenants;
        let service =
            TowerToHyperService::new(tower::service_fn(move |request: Request<Incoming>| {
                let is_ignored = ignores_tenants && request.headers().contains_key(TENANT_HEADER);
                let answering = routers.clone().answer(request.map(Body::new), other_end);
                async move {
                    let Ok(mut answer) = answering.await;
                    if is_ignored {
                        answer
                            .headers_mut()
                            .insert(TENANT_IGNORED_HEADER, HeaderValue::from_static("true"));
                    }
                    Ok::<_, Infallible>(answer)
                }
            }));
        let (watcher, tls, mut stopped) =
            (graceful.watcher(), options.tls.clone(), stopped.clone());
        connections.spawn(async move {
            let ended = match tls {
                None => {
                    watcher.watch(builder.serve_connection(TokioIo::new(stream), service)).await
                }
                Some(tls) => {
                    let agreed = tokio::select! {
                        agreed = agree_on_tls(&tls, stream, client) => agreed,
                        // There is no request yet that could be answered.
                        _ = stopped.changed() => return,
                    };
                    let Some(stream) = agreed else { return };
                    watcher.watch(builder.serve_connection(TokioIo::new(stream), service)).await
                }
            };
            if let Err(error) = ended {
                log_end(other_end, error.as_ref());
            }
            drop((counted, place));
        });
    }

    drop((listener, stopping));
    if timeout(options.grace, graceful.shutdown()).await.is_err() {
        tracing::warn!(connections = connections.len(), "cutting off requests that still run");
    }
    connections.shutdown().await;
    Ok(())
}

/// Waits until a client has agreed on TLS. Returns None if it does not.
async fn agree_on_tls(
    tls: &Tls,
    stream: TcpStream,
    client: SocketAddr,
) -> Option<TlsStream<TcpStream>> {
    let error = match timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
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
        tracing::debug!(%client, %error, "no TLS connection");
    } else {
        tracing::info!(%client, %error, "no TLS connection");
    }
}

/// Logs why a connection ended. Clients that speak TLS to a port without it only report that the
/// answer makes no sense, so the reason has to be found here.
fn log_end(client: Client, error: &(dyn std::error::Error + 'static)) {
    if !client.speaks_tls && error.downcast_ref().is_some_and(hyper::Error::is_parse) {
        tracing::warn!(client = %client.address, %error, "no HTTP request: perhaps the client speaks TLS, but this port does not; then its address must begin with http://, not https://");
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
