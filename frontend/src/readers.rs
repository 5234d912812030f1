//! Ends statements whose reader pauses.
//!
//! A statement keeps its slot and its memory until its last row is read. A connection polls a body
//! only while the client reads, so no time limit inside the body works during a pause. Therefore a
//! task of its own writes the answer, one frame ahead of the client, and drops it at a limit. If
//! the client reads on later, it receives the reason.

use std::{future::poll_fn, pin::Pin, sync::Arc, time::Duration};

use axum::{
    Extension,
    body::{Body, HttpBody},
    extract::{Request, State},
    http::{HeaderMap, header},
    middleware::Next,
    response::Response,
};
use bytes::Bytes;
use futures::{StreamExt, stream};
use hyper::body::Frame;
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
    memory::Reservation,
    tenant::TenantId,
};
use skein_flight::sql::LaterPart;
use skein_net::{LongerPause, tenant::Tenants};
use skein_wire::status::client_status;
use tokio::{sync::mpsc, task::JoinSet, time::timeout};
use tonic::metadata::MetadataMap;

use crate::{Frontend, answer_memory::counted_frame, grpc::Backend, http::Frames};

/// The longest pause of a reader while other queries wait for its slot.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The longest pause of a reader whose statement has no time limit.
const UNLIMITED_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// How often the limits are checked during a pause.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How often the connection gets the chance to send its buffered bytes before an error closes it.
const FLUSH_SLOTS: usize = 4;

type Written = Result<Frame<Bytes>, axum::Error>;

/// The client that reads the rows of a statement.
pub(crate) struct Reader {
    frontend: Arc<Frontend>,
    tenant: TenantId,
    is_flight: bool,
    is_later_part: bool,
    /// The tenant's `max_sql_duration`. Zero means no limit.
    duration_max: Duration,
    asked: Stopwatch,
}

impl Reader {
    fn new(frontend: &Arc<Frontend>, tenant: TenantId, is_flight: bool) -> Self {
        let duration_max = frontend.operations.sql_duration_max(&tenant);
        Self {
            frontend: frontend.clone(),
            tenant,
            is_flight,
            duration_max,
            is_later_part: false,
            asked: Stopwatch::start(),
        }
    }

    /// Returns the reader of a Flight call. None if the call will be refused for its tenant.
    pub(crate) fn of_flight(frontend: &Arc<Frontend>, headers: &HeaderMap) -> Option<Self> {
        let metadata = MetadataMap::from_headers(headers.clone());
        let tenant = skein_flight::sql::tenant_of(&Backend(frontend.clone()), &metadata).ok()?;
        Some(Self::new(frontend, tenant, true))
    }

    /// Checks the limits of an answer that began `age` ago, and has not been read for `pause`.
    /// Errors: `Exhausted`, `Unavailable`.
    fn check(&self, age: Duration, pause: Duration) -> Result<()> {
        let is_over = |time: Duration, limit: Duration| !limit.is_zero() && time > limit;
        if is_over(age, self.duration_max) {
            return Err(Error::exhausted(format!(
                "the statement took longer than {:?} (read.max_sql_duration): read its rows \
                 faster, narrow the query, or raise the limit",
                self.duration_max
            )));
        }
        if self.is_flight && is_over(self.asked.elapsed(), self.frontend.settings.api_timeout) {
            return Err(beyond_api_timeout());
        }
        if pause > PAUSE_MAX && self.keeps_queries_waiting() {
            return Err(Error::exhausted(format!(
                "no rows were read for {PAUSE_MAX:?} while other queries waited: read without pauses, or raise query_frontend.max_concurrent_queries"
            )));
        }
        Ok(())
    }

    fn keeps_queries_waiting(&self) -> bool {
        let (queue, tenant) = (&self.frontend.queue, self.tenant.as_str());
        // The parts of an answer that wait for a slot must not end those that have begun.
        queue.keeps_others_waiting(tenant) || (!self.is_later_part && queue.has_waiting(tenant))
    }
}

/// Returns the error of a Flight call that has reached `api_timeout`.
pub(crate) fn beyond_api_timeout() -> Error {
    Error::unavailable(
        "the query took longer than query_frontend.api_timeout: narrow the query, or use a \
         shorter time range",
    )
}

/// Applies the limits to the reader of `/api/sql`.
pub(crate) async fn of_http(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    request: Request,
    next: Next,
) -> Response {
    let reader = tenants.ids().first().map(|tenant| Reader::new(&frontend, tenant.clone(), false));
    let answer = next.run(request).await;
    frontend.written_ahead(answer, reader)
}

impl Frontend {
    /// Returns `answer` with a body that a task writes on the threads of the API. Without a
    /// `reader`, only the port limits the pauses of the client.
    pub(crate) fn written_ahead(&self, answer: Response, mut reader: Option<Reader>) -> Response {
        if answer.body().is_end_stream() || answer.body().size_hint().exact().is_some() {
            return answer;
        }
        let (mut parts, body) = answer.into_parts();
        if let Some(reader) = &mut reader {
            reader.is_later_part = parts.extensions.get::<LaterPart>().is_some();
            // A program may work on some rows for long before it reads the next ones.
            let limit = Some(reader.duration_max).filter(|limit| !limit.is_zero());
            parts.extensions.insert(LongerPause(limit.unwrap_or(UNLIMITED_PAUSE_MAX)));
        }
        let content_type = parts.headers.get(header::CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok());
        let content_type = content_type.unwrap_or_default().to_owned();
        let (client, mut written) = mpsc::channel(1);
        let mut task = JoinSet::new();
        task.spawn_on(write(body, client, reader, self.answer_memory()), &self.threads);
        let end = stream::once(async move {
            let error = match task.join_next().await {
                Some(Ok(Err(error))) => error,
                Some(Err(error)) => Error::internal("writing a response").with_source(error),
                Some(Ok(Ok(()))) | None => return Vec::new(),
            };
            failure(&content_type, error)
        });
        let frames = stream::poll_fn(move |context| written.poll_recv(context));
        let frames = frames.chain(end.flat_map(stream::iter)).then(flushed);
        Response::from_parts(parts, Body::new(Frames(frames.boxed())))
    }
}

/// Passes the frames of `body` to `client`. Errors: those of [`Reader::check`], and `Exhausted`
/// if a frame does not fit into the memory of queries.
async fn write(
    mut body: Body,
    client: mpsc::Sender<Written>,
    reader: Option<Reader>,
    memory: Reservation,
) -> Result<()> {
    let (begun, mut last_frame) = (Stopwatch::start(), Stopwatch::start());
    loop {
        match timeout(CHECK_INTERVAL, client.reserve()).await {
            Ok(Ok(room)) => {
                let next = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
                let Some(frame) = next else { return Ok(()) };
                let is_last = !frame.as_ref().is_ok_and(Frame::is_data);
                // A reader can also be slow without ever pausing for a whole interval.
                if let Some(reader) = reader.as_ref().filter(|_| !is_last) {
                    reader.check(begun.elapsed(), Duration::ZERO)?;
                }
                room.send(match frame {
                    Ok(frame) => Ok(counted_frame(frame, &memory)?),
                    failed => failed,
                });
                if is_last {
                    return Ok(());
                }
                last_frame = Stopwatch::start();
            }
            Ok(Err(_)) => return Ok(()),
            Err(_) => {
                if let Some(reader) = &reader {
                    reader.check(begun.elapsed(), last_frame.elapsed())?;
                }
            }
        }
    }
}

/// Returns the last frames of an answer that was ended. gRPC and text have a place for the reason.
fn failure(content_type: &str, error: Error) -> Vec<Written> {
    let (status, mut trailers) = (client_status(&error), HeaderMap::new());
    if content_type.starts_with("application/grpc") && status.add_header(&mut trailers).is_ok() {
        return vec![Ok(Frame::trailers(trailers))];
    }
    let is_text = content_type.starts_with("text/") || content_type.contains("json");
    let line = Frame::data(Bytes::from(format!("\nerror: {}\n", status.message())));
    is_text.then_some(Ok(line)).into_iter().chain([Err(axum::Error::new(error))]).collect()
}

/// Lets the connection send its buffered bytes before it receives an error, which closes it.
async fn flushed(frame: Written) -> Written {
    if frame.is_err() {
        for _ in 0..FLUSH_SLOTS {
            tokio::task::yield_now().await;
        }
    }
    frame
}
