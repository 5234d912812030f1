//! Runs the handlers of queries on the threads of the API. They parse TraceQL, compile patterns, and
//! join and encode answers. On the threads of the network, this would delay the acknowledgement of
//! spans and the answer of `/ready`.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};
use skein_base::error::{Error, Result};
use skein_wire::status::client_status;
use tokio::task::JoinSet;

use crate::{Frontend, http::HttpError, readers::Reader, user::User};

/// Runs the handler of an HTTP request.
pub(crate) async fn http(
    State(frontend): State<Arc<Frontend>>,
    request: Request,
    next: Next,
) -> Response {
    let answer = handled(&frontend, request, next).await;
    answer.unwrap_or_else(|error| HttpError::from(error).into_response())
}

/// Runs the handler of a gRPC call, and encodes its messages.
pub(crate) async fn grpc(
    State(frontend): State<Arc<Frontend>>,
    request: Request,
    next: Next,
) -> Response {
    let method = request.uri().path().rsplit('/').next().unwrap_or_default();
    // This method stores spans, which must not wait for queries.
    if method == "DoPut" {
        return next.run(request).await;
    }
    let reader =
        if method == "DoGet" { Reader::of_flight(&frontend, request.headers()) } else { None };
    match handled(&frontend, request, next).await {
        Ok(answer) => frontend.written_ahead(answer, reader),
        Err(error) => client_status(&error).into_http(),
    }
}

/// Returns the answer of a handler. Dropping the future stops it. Errors: `Internal` if it panics.
async fn handled(frontend: &Frontend, request: Request, next: Next) -> Result<Response> {
    let mut task = JoinSet::new();
    let user = User::of(request.extensions(), request.headers());
    task.spawn_on(user.scope(next.run(request)), &frontend.threads);
    let ended = task
        .join_next()
        .await
        .ok_or_else(|| Error::internal("the request's task ended unexpectedly"))?;
    ended.map_err(|error| Error::internal("handling a request").with_source(error))
}
