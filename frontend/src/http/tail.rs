//! `/api/tail`: the matches of a TraceQL search as they arrive, one JSON object per line. Arrow
//! Flight returns the same matches, but browsers cannot speak it.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension,
    body::Body,
    extract::State,
    http::{HeaderValue, header},
    response::Response,
};
use bytes::Bytes;
use futures::{StreamExt, stream};
use hyper::body::Frame;
use skein_base::error::Result;
use skein_engine::sql::write::{RowFormat, RowWriter};
use skein_flight::sql::{FlightBackend, tail_request};
use skein_net::tenant::Tenants;
use tokio::time::timeout;

use super::{
    HttpError,
    frames::Frames,
    params::Params,
    sql::{failure_frames, on_blocking_thread},
};
use crate::{Frontend, grpc::Backend};

pub(super) const PARAMETERS: &[&str] = &["q", "query", "columns", "lookback"];

/// After this time without a match an empty line is sent. So proxies keep the connection open, and
/// the server notices clients that are gone.
const QUIET_MAX: Duration = Duration::from_secs(15);

pub(super) async fn tail(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    params: Params,
) -> Result<Response, HttpError> {
    let backend = Arc::new(Backend(frontend.clone()));
    let tenant = backend.one_of(&tenants)?;
    let columns = params
        .get("columns")
        .map(|names| names.split(',').map(|name| name.trim().to_owned()).collect());
    let query = params.query().unwrap_or("{ }").to_owned();
    let request = tail_request(query, columns, params.get("lookback"), backend.now_unix_nano())?;
    let (schema, batches) = frontend.flight.follow(backend, &tenant, request).await?;
    let batches = RowFormat::JsonLines.in_pieces(batches);
    let writer = RowWriter::new(RowFormat::JsonLines, &schema)?;
    let lines = stream::unfold(Some((batches, writer)), |open| async move {
        let (mut batches, mut writer) = open?;
        let written = match timeout(QUIET_MAX, batches.next()).await {
            Err(_) => Ok((Bytes::from_static(b"\n"), writer)),
            Ok(None) => return None,
            Ok(Some(Err(error))) => Err(error),
            Ok(Some(Ok(batch))) => {
                on_blocking_thread(move || Ok((writer.write(&batch)?, writer))).await
            }
        };
        Some(match written {
            Ok((bytes, writer)) => (vec![Ok(Frame::data(bytes))], Some((batches, writer))),
            Err(error) => (failure_frames(RowFormat::JsonLines, error), None),
        })
    });
    // Without a first piece, a browser would wait for the first match before it shows anything.
    let begin = stream::iter([Ok(Frame::data(Bytes::from_static(b"\n")))]);
    let frames = begin.chain(lines.flat_map(stream::iter));
    let mut response = Response::new(Body::new(Frames(frames.boxed())));
    let content_type = HeaderValue::from_static("application/x-ndjson");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    Ok(response)
}
