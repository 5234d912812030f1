//! `/api/v2/traces/diff`: compares two traces.

use std::sync::Arc;

use axum::{
    Extension,
    body::Bytes,
    extract::{State, rejection::BytesRejection},
    http::{Method, StatusCode},
    response::Response,
};
use serde::Deserialize;
use serde_json::Value as Json;
use skein_base::error::{Error, Result};
use skein_net::tenant::Tenants;
use skein_query::{TraceRequest, TraceResult};
use skein_spans::TraceId;

use super::{
    HttpError,
    format::JSON,
    trace::SIZE_KEY,
    trace::{LLM_MEMORY_FACTOR, SPANS_WRITTEN_HERE, write_elsewhere},
};
use crate::{
    Frontend,
    diff::{self, DiffFormat, Side},
    merge::trace::{encoded_bytes, span_count},
    window::{Times, read_time, trace_window},
};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Body {
    #[serde(default)]
    base: TraceRef,
    #[serde(default)]
    compare: TraceRef,
    #[serde(default)]
    format: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct TraceRef {
    trace_id: String,
    start: Json,
    end: Json,
}

impl TraceRef {
    /// Returns the start and end of the window. Clients send them as numbers or as texts.
    fn times(&self, side: &str, now_unix_nano: u64) -> Result<Times> {
        let time = |name: &str, value: &Json| match value {
            Json::Null => Ok(0),
            Json::String(text) => read_time(&format!("{side}.{name}"), text, now_unix_nano),
            other => read_time(&format!("{side}.{name}"), &other.to_string(), now_unix_nano),
        };
        Ok(Times::of_nanos(time("start", &self.start)?, time("end", &self.end)?))
    }
}

pub(super) async fn diff(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    method: Method,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, HttpError> {
    if method != Method::POST {
        return Err(HttpError::new(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed"));
    }
    let body = body.map_err(|rejected| HttpError::new(rejected.status(), rejected.body_text()))?;
    let body: Body = serde_json::from_slice(&body)
        .map_err(|e| HttpError::bad_request(format!("invalid trace diff request body: {e}")))?;
    let format = format_of(&body.format)?;
    let now = frontend.clock.now_unix_nano();
    let requests = [request("base", &body.base, now)?, request("compare", &body.compare, now)?];
    let ids = [requests[0].id, requests[1].id];

    let (found, _slot) = frontend.two_traces(&tenants, requests).await?;
    check_found(&found, frontend.strictest(&tenants, |limits| limits.max_bytes_per_trace))?;
    let spans: usize = found.iter().map(|trace| span_count(&trace.resource_spans)).sum();
    let bytes: usize = found.iter().map(|trace| encoded_bytes(&trace.resource_spans)).sum();
    // A comparison holds each attribute as a value, as a change and as text. So it takes as much
    // memory for each byte of the traces as an answer for language models.
    found[0].memory.grow(bytes * LLM_MEMORY_FACTOR)?;
    let write = move || -> Result<Response> {
        let [base, compare] =
            [0, 1].map(|side| Side { id: ids[side], resource_spans: &found[side].resource_spans });
        let mut body = frontend.response_body();
        diff::write(&mut body, base, compare, format)?;
        Ok(body.finish(JSON))
    };
    Ok(if spans > SPANS_WRITTEN_HERE { write_elsewhere(write).await? } else { write()? })
}

fn format_of(name: &str) -> Result<DiffFormat> {
    if name.is_empty() {
        return Ok(DiffFormat::default());
    }
    DiffFormat::parse(name).ok_or_else(|| {
        Error::invalid(format!("invalid format {name:?}: must be one of {}", DiffFormat::names()))
    })
}

fn request(side: &str, trace: &TraceRef, now_unix_nano: u64) -> Result<TraceRequest> {
    if trace.trace_id.is_empty() {
        return Err(Error::invalid(format!("{side}.traceId is required")));
    }
    let id = TraceId::parse_hex(&trace.trace_id)
        .map_err(|e| e.context(format!("invalid {side}.traceId")))?;
    let window = trace_window(trace.times(side, now_unix_nano)?, |start, end| {
        Error::invalid(format!(
            "{side}.start must be before {side}.end. received start={start} end={end}"
        ))
    })?;
    Ok(TraceRequest { id, window, filter: None })
}

/// Checks that both traces exist, that both are complete, and that together they are not larger
/// than a single trace may be.
fn check_found(found: &[TraceResult; 2], bytes_max: usize) -> Result<(), HttpError> {
    if found.iter().any(|trace| trace.resource_spans.is_empty()) {
        return Err(HttpError::new(StatusCode::NOT_FOUND, "Not Found"));
    }
    if let Some(message) =
        found.iter().find_map(|it| crate::merge::stats::cut_trace_message(&it.stats))
    {
        return Err(HttpError::new(StatusCode::UNPROCESSABLE_ENTITY, message));
    }
    let bytes = found.each_ref().map(|trace| encoded_bytes(&trace.resource_spans));
    if bytes_max > 0 && bytes.iter().any(|&bytes| bytes > bytes_max) {
        let text = format!(
            "partial traces cannot be diffed: a trace exceeds max size (max bytes: {bytes_max}) {SIZE_KEY}"
        );
        return Err(HttpError::new(StatusCode::UNPROCESSABLE_ENTITY, text));
    }
    if bytes_max > 0 && bytes.iter().sum::<usize>() > bytes_max {
        return Err(Error::exhausted(format!(
            "the two traces together exceed max size (max bytes: {bytes_max}) {SIZE_KEY}"
        ))
        .into());
    }
    Ok(())
}
