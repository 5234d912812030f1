//! Sends requests to the query API of this process, on behalf of the caller of a tool.

use std::sync::Arc;

use axum::{
    Router,
    body::{Body, to_bytes},
    http::{HeaderMap, HeaderValue, Request, StatusCode, header},
    response::Response,
};
use bytes::Bytes;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use skein_base::{error::Error, memory::Reservation};
use skein_net::tenant::TENANT_HEADER;
use tower::ServiceExt;

use crate::{
    Frontend,
    http::{LLM_ASKED, Unwritten},
    text::trace::Statements,
    trace_pieces::TraceAnswer,
    user::User,
};

/// The query API as one caller sees it. All errors are texts for the model.
pub(super) struct Api<'a> {
    pub(super) frontend: &'a Frontend,
    /// The router of the query endpoints.
    pub(super) queries: &'a Router,
    /// The caller's header `X-Scope-OrgID`.
    pub(super) tenant: Option<HeaderValue>,
    /// The caller, whose turns in the queue the requests take.
    pub(super) user: User,
    /// Stays reserved until the response to the caller is written.
    pub(super) memory: &'a Reservation,
    /// The distinct warnings of all responses so far.
    pub(super) warnings: Mutex<Vec<String>>,
}

impl Api<'_> {
    /// Sends a request, notes its warnings, and returns its answer whatever the status.
    pub(super) async fn send(
        &self,
        request: Request<Body>,
        accept: &'static str,
    ) -> Result<Response, String> {
        let response = self.route(request, accept).await?;
        self.note_warnings(response.headers());
        Ok(response)
    }

    /// Notes the warnings in the headers or trailers of a response.
    pub(super) fn note_warnings(&self, headers: &HeaderMap) {
        let mut warnings = self.warnings.lock();
        for value in headers.get_all(skein_engine::sql::WARNING_KEY) {
            let warning = String::from_utf8_lossy(value.as_bytes()).into_owned();
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
    }

    async fn route(
        &self,
        mut request: Request<Body>,
        accept: &'static str,
    ) -> Result<Response, String> {
        let prefix = self.frontend.http_api_prefix.as_str();
        if !prefix.is_empty() {
            *request.uri_mut() = format!("{prefix}{}", request.uri()).parse().map_err(too_long)?;
        }
        request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static(accept));
        if let Some(tenant) = &self.tenant {
            request.headers_mut().insert(TENANT_HEADER, tenant.clone());
        }
        request.extensions_mut().insert(self.user);
        match self.queries.clone().oneshot(request).await {
            Ok(response) => Ok(response),
            Err(never) => match never {},
        }
    }

    /// Sends a request for a trace, and returns the trace unwritten. Returns None if it has no span.
    pub(super) async fn trace(
        &self,
        mut request: Request<Body>,
    ) -> Result<Option<TraceAnswer>, String> {
        request.extensions_mut().insert(Unwritten);
        let mut response = self.send(request, LLM_ASKED).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let answer = response.extensions_mut().remove::<Arc<TraceAnswer>>();
        whole(response).await?;
        Ok(answer.and_then(Arc::into_inner).filter(|answer| !answer.found.spans.is_empty()))
    }

    /// Sends a request, and reads its answer as JSON.
    pub(super) async fn json<T: DeserializeOwned>(
        &self,
        request: Request<Body>,
    ) -> Result<T, String> {
        let body = whole(self.send(request, "application/json").await?).await?;
        serde_json::from_slice(&body)
            .map_err(|error| format!("failed to read the response: {error}"))
    }
}

impl Statements for Api<'_> {
    async fn rows(&self, statement: String) -> skein_base::error::Result<Bytes> {
        // The caller has not written these statements, so their warnings are of no use to it.
        let rows = async { whole(self.route(sql(statement)?, "application/json").await?).await };
        rows.await.map_err(Error::unavailable)
    }
}

/// Returns the body of a successful answer.
pub(super) async fn whole(response: Response) -> Result<Bytes, String> {
    let status = response.status();
    // The limits of queries have bounded the answer already.
    let body = to_bytes(response.into_body(), usize::MAX)
        .await
        .map_err(|_| "failed to read the response".to_owned())?;
    if status.is_success() { Ok(body) } else { Err(refusal(status, &body)) }
}

fn refusal(status: StatusCode, body: &[u8]) -> String {
    let reason = String::from_utf8_lossy(body);
    format!("tool failed with http status code {} and reason {reason}", status.as_u16())
}

/// Returns a GET request. A URI may have at most 64 KiB, so a longer query fails here.
pub(super) fn get(path: &str, params: &[(&str, &str)]) -> Result<Request<Body>, String> {
    let query: Vec<String> =
        params.iter().map(|(name, value)| format!("{name}={}", encoded(value))).collect();
    let uri =
        if query.is_empty() { path.to_owned() } else { format!("{path}?{}", query.join("&")) };
    Request::get(uri).body(Body::empty()).map_err(too_long)
}

/// Returns the request that runs a statement. No spreadsheet reads its answer.
pub(super) fn sql(statement: String) -> Result<Request<Body>, String> {
    Request::post("/api/sql?formulas=keep").body(Body::from(statement)).map_err(too_long)
}

fn too_long(error: impl std::fmt::Display) -> String {
    format!("the arguments are too long: {error}")
}

/// Escapes all characters except letters, digits and `-_.~` for a URL.
pub(super) fn encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}
