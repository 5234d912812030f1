//! The handlers of version 3, after `api_v3/query_service.proto` of `jaeger-idl`. Parameters may be
//! spelled as the fields there, or as protobuf's JSON spells them.

use std::sync::Arc;

use axum::{
    Extension,
    extract::{Path, State},
    response::Response,
};
use futures::TryStreamExt;
use serde::Serialize;
use serde_json::json;
use skein_base::error::{Error, Result};
use skein_net::tenant::Tenants;
use skein_query::warning::Warning;

use super::{
    answer::with_warnings,
    dependencies::{self, Dependency},
    filter::Conditions,
    names, params,
    summary::Summary,
    traces::{self, Limit, Search, TraceReader, Wanted},
};
use crate::{
    Frontend,
    http::{HttpError, Params},
    queue::Class,
    trace_pieces::{Form, TraceAnswer, TracePieces},
    window::Times,
};

const START: &[&str] = &["startTime", "start_time"];
const END: &[&str] = &["endTime", "end_time"];
const START_MIN: &[&str] = &["query.startTimeMin", "query.start_time_min"];
const START_MAX: &[&str] = &["query.startTimeMax", "query.start_time_max"];
const DEPTH: &[&str] =
    &["query.searchDepth", "query.search_depth", "query.numTraces", "query.num_traces"];

/// Tells Jaeger's UI which searches it may offer. Those that are not named are not supported.
pub(super) async fn capabilities(
    State(frontend): State<Arc<Frontend>>,
) -> Result<Response, HttpError> {
    let search = json!({ "withoutServiceName": true, "sameSpanConjunction": true });
    Ok(list(&frontend, "search", &search, &[])?)
}

/// Refuses a search for single spans, with the status that Jaeger has for a storage without it.
pub(super) async fn spans() -> HttpError {
    Error::invalid("span search is not supported: use /api/v3/traces, TraceQL or SQL").into()
}

pub(super) async fn services(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
) -> Result<Response, HttpError> {
    let found = names::services(&frontend, &tenants).await?;
    Ok(list(&frontend, "services", &found.names, &found.warnings)?)
}

pub(super) async fn operations(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    params: Params,
) -> Result<Response, HttpError> {
    let (service, kind) =
        (params::service(&params)?, params::text(&params, &["spanKind", "span_kind"]));
    // The kind is a required field here. Jaeger takes the same for spans that have none.
    let found =
        names::operations(&frontend, &tenants, service, kind.as_deref(), "internal").await?;
    Ok(list(&frontend, "operations", &found.names, &found.warnings)?)
}

pub(super) async fn dependencies(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    params: Params,
) -> Result<Response, HttpError> {
    let (start, end) = required_times(&params, START, END)?;
    let found = dependencies::between(&frontend, &tenants, start, end).await?;
    let message = |Dependency { parent, child, call_count }| {
        // Protobuf's JSON has numbers of 64 bits as text.
        json!({ "parent": parent, "child": child, "callCount": call_count.to_string() })
    };
    let all: Vec<_> = found.all.into_iter().map(message).collect();
    Ok(list(&frontend, "dependencies", &all, &found.warnings)?)
}

pub(super) async fn trace(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    Path(id): Path<String>,
    params: Params,
) -> Result<Response, HttpError> {
    let (start, end) = (params::time(&params, START)?, params::time(&params, END)?);
    let wanted = Wanted::by_ids(std::iter::once(id.as_str()), Times { start, end, since: None })?;
    let is_raw = params::flag(&params, &["rawTraces", "raw_traces"])?;
    let reader = TraceReader::begin(&frontend, &tenants, Class::Lookup).await?;
    written(&frontend, &reader, wanted, is_raw).await
}

pub(super) async fn search(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    params: Params,
) -> Result<Response, HttpError> {
    let search = search_of(&frontend, &tenants, &params)?;
    let is_raw = params::flag(&params, &["query.rawTraces", "query.raw_traces"])?;
    let reader = TraceReader::begin(&frontend, &tenants, Class::Scan).await?;
    let wanted = reader.find(&search).await?;
    written(&frontend, &reader, wanted, is_raw).await.map_err(traces::with_advice)
}

pub(super) async fn summaries(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    params: Params,
) -> Result<Response, HttpError> {
    let search = search_of(&frontend, &tenants, &params)?;
    let reader = TraceReader::begin(&frontend, &tenants, Class::Scan).await?;
    // The results of a search do not tell how many spans lack their parent.
    let mut traces = reader.fetch(reader.find(&search).await?);
    let mut answer = frontend.response_body();
    answer.push(r#"{"summaries":["#)?;
    while let Some((id, trace)) = traces.try_next().await? {
        // Retention may have removed the trace since it was found.
        if !trace.spans.is_empty() {
            answer.next_item()?;
            answer.json(&Summary::of(id, &trace.spans)?)?;
        }
    }
    answer.push("]}")?;
    Ok(with_warnings(answer, &reader.warnings()))
}

fn search_of(frontend: &Frontend, tenants: &Tenants, params: &Params) -> Result<Search> {
    // Ignoring these would return other traces than the client has asked for.
    let is_missing = |name: &str| name == "query.filter" || name.starts_with("query.pagination.");
    if let Some((name, _)) = params.attributes().find(|(name, _)| is_missing(name)) {
        return Err(Error::invalid(format!(
            "{name} is not supported: use query.attributes and query.searchDepth, or TraceQL"
        )));
    }
    let (start, end) = required_times(params, START_MIN, START_MAX)?;
    let conditions = Conditions {
        service: params::text(params, &["query.serviceName", "query.service_name"]),
        operation: params::text(params, &["query.operationName", "query.operation_name"]),
        tags: params::tags(params, "query.attributes")?,
        duration_min_nanos: params::duration(params, &["query.durationMin", "query.duration_min"])?,
        duration_max_nanos: params::duration(params, &["query.durationMax", "query.duration_max"])?,
    };
    let limit = match params::count(params, DEPTH)? {
        None | Some(0) => Limit::Default,
        Some(limit) => Limit::AtMost(limit),
    };
    // In this version, the end is not part of the window.
    let times = Times { start: Some(start), end: Some(end - 1), since: None };
    Search::new(frontend, tenants, &conditions, times, limit)
}

/// Reads a start and a later end. Errors: `Invalid`.
fn required_times(params: &Params, start: &[&str], end: &[&str]) -> Result<(u64, u64)> {
    match params::time(params, start)?.zip(params::time(params, end)?) {
        Some((start, end)) if start < end => Ok((start, end)),
        Some(_) => Err(Error::invalid(format!("{} must be before {}", start[0], end[0]))),
        None => Err(Error::invalid(format!("{} and {} are required", start[0], end[0]))),
    }
}

/// Returns the spans of all traces as one message of OTLP. Errors: 404 if there are none.
async fn written(
    frontend: &Frontend,
    reader: &TraceReader<'_>,
    wanted: Wanted,
    is_raw: bool,
) -> Result<Response, HttpError> {
    let (mut answer, mut has_spans) = (frontend.response_body(), false);
    answer.push(r#"{"result":{"resourceSpans":["#)?;
    let mut traces = reader.fetch(wanted);
    while let Some((id, mut trace)) = traces.try_next().await? {
        if trace.spans.is_empty() {
            continue;
        }
        has_spans = true;
        reader.adjust(id, &mut trace.spans, is_raw)?;
        answer.next_item()?;
        let trace = TraceAnswer::complete(id, trace);
        for piece in TracePieces::new(trace, Form::OtlpItems)? {
            answer.push(piece?)?;
            // Each piece takes some milliseconds.
            tokio::task::yield_now().await;
        }
    }
    if !has_spans {
        return Err(Error::not_found("No traces found").into());
    }
    answer.push("]}}")?;
    Ok(with_warnings(answer, &reader.warnings()))
}

fn list(
    frontend: &Frontend,
    key: &str,
    items: &impl Serialize,
    warnings: &[Warning],
) -> Result<Response> {
    let mut answer = frontend.response_body();
    answer.push(format!(r#"{{"{key}":"#))?;
    answer.json(items)?;
    answer.push("}")?;
    Ok(with_warnings(answer, warnings))
}
