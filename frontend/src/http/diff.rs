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
    trace::{SIZE_KEY, SPANS_WRITTEN_HERE, write_elsewhere},
};
use crate::{
    Frontend,
    diff::{self, DiffFormat, Side},
    merge::trace::Sizes,
    window::{Times, read_time, trace_window},
};

/// A comparison takes this many times the memory of its traces as protobuf. It holds each attribute
/// as a value, as a change and as text.
const MEMORY_FACTOR: usize = 8;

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
    let bytes = [Sizes::of(&found[0].spans)?.trace, Sizes::of(&found[1].spans)?.trace];
    check_found(&found, bytes, frontend.strictest(&tenants, |limits| limits.max_bytes_per_trace))?;
    let spans: usize = found.iter().map(|trace| trace.spans.span_count()).sum();
    found[0].memory.grow(bytes.iter().sum::<usize>() * MEMORY_FACTOR)?;
    let write = move || -> Result<Response> {
        let messages = [found[0].resource_spans()?, found[1].resource_spans()?];
        let [base, compare] =
            [0, 1].map(|side| Side { id: ids[side], resource_spans: &messages[side] });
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
/// than a single trace may be. `bytes` are their sizes as protobuf.
fn check_found(
    found: &[TraceResult; 2],
    bytes: [usize; 2],
    bytes_max: usize,
) -> Result<(), HttpError> {
    if found.iter().any(|trace| trace.spans.is_empty()) {
        return Err(HttpError::new(StatusCode::NOT_FOUND, "Not Found"));
    }
    if let Some(message) =
        found.iter().find_map(|it| crate::merge::stats::cut_trace_message(&it.stats))
    {
        return Err(HttpError::new(StatusCode::UNPROCESSABLE_ENTITY, message));
    }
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
