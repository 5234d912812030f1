//! `/api/traces/{traceID}` and `/api/v2/traces/{traceID}`: returns a trace by its id. The second
//! version can also filter and prune spans, and returns a partial trace instead of an error if the trace is
//! too large.

use std::sync::Arc;

use axum::{
    Extension,
    body::Body,
    extract::{Path, State},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures::{StreamExt, stream};
use glob::Pattern;
use skein_base::{
    error::{Error, ErrorKind, Result},
    stop::Stop,
    time::Window,
};
use skein_net::{response::Counted, tenant::Tenants};
use skein_proto::tempo::PruneStatus;
use skein_query::{TraceFilter, TraceRequest, TraceResult};
use skein_spans::{BlockId, TraceId};

use super::{
    HttpError,
    format::{self, Format},
    params::Params,
};
use crate::{
    Frontend, merge,
    pruning::Pruning,
    service::answer::warning_headers,
    trace_pieces::{Form, TraceAnswer, TracePieces},
    window::trace_window,
};

/// Ends the messages about a trace that is too large.
pub(super) const SIZE_KEY: &str = "(global.max_bytes_per_trace in the overrides)";

pub(super) const PARAMETERS_V1: &[&str] = &["start", "end", "mode", "blockStart", "blockEnd"];

pub(super) const PARAMETERS_V2: &[&str] = &[
    "start",
    "end",
    "mode",
    "blockStart",
    "blockEnd",
    "q",
    "query",
    "keep_hierarchy",
    "match_depth",
    "ancestor_depth",
    "span_pruning",
    "span_pruning_group_by",
    "span_pruning_min_spans",
    "span_pruning_max_parent_depth",
];

/// The smallest group of leaves that is pruned, and the levels of parents, unless a request sets them.
const PRUNED_LEAVES_DEFAULT: usize = 5;
const PRUNED_LEVELS_DEFAULT: u32 = 1;
/// Each pattern is matched against each attribute of each leaf.
const PATTERNS_MAX: usize = 64;

/// The most spans that are written on a thread of the API, which takes some milliseconds. Traces with
/// more spans are written on threads for blocking work.
pub(super) const SPANS_WRITTEN_HERE: usize = 5_000;

/// An extension of a request from MCP, which writes only a part of the trace. The response then has
/// no body, and its extension is an `Arc` of the [`TraceAnswer`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unwritten;

pub(super) async fn v1(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    unwritten: Option<Extension<Unwritten>>,
    Path(id): Path<String>,
    headers: HeaderMap,
    params: Params,
) -> Result<Response, HttpError> {
    let id = TraceId::parse_hex(&id)?;
    let window = window(&frontend, &params)?;
    let request = TraceRequest { id, window, filter: None };
    let (mut found, _slot) = frontend.trace(&tenants, request).await?;
    check_id(id, &found)?;
    let warnings = frontend.store_warnings(&tenants, window);
    let format = Format::of(&headers);
    // OTLP is for sending the trace elsewhere, so it has the ids as they were received.
    if format != Format::Otlp {
        merge::shared_ids::separate(&mut found.spans);
    }
    if found.spans.is_empty() {
        return Ok((StatusCode::NOT_FOUND, warning_headers(&warnings)).into_response());
    }
    check_size(&frontend, &tenants, &found)?;
    let form = match format {
        Format::Protobuf => (format::PROTOBUF, Form::Protobuf),
        Format::Json => (format::JSON, Form::Batches),
        Format::Llm => (format::LLM, Form::Batches),
        Format::Otlp => (format::OTLP_JSON, Form::Otlp),
    };
    let stats = found.stats;
    let answer = TraceAnswer::complete(id, found);
    let response = respond(answer, form, unwritten.is_some()).await?;
    Ok(format::with_headers(response, &stats, &warnings))
}

/// Refuses the id of zeros, which loggers write if there is no trace. Receivers reject it, but old blocks
/// may have such spans.
fn check_id(id: TraceId, found: &TraceResult) -> Result<()> {
    if id == TraceId::default() && found.spans.is_empty() {
        return Err(Error::invalid("a trace id cannot be all zeros"));
    }
    Ok(())
}

/// Refuses traces that are larger than the limit of the tenants, or were cut. Errors: 422.
fn check_size(
    frontend: &Frontend,
    tenants: &Tenants,
    found: &TraceResult,
) -> Result<(), HttpError> {
    if let Some(message) = merge::stats::cut_trace_message(&found.stats) {
        return Err(HttpError::new(StatusCode::UNPROCESSABLE_ENTITY, message));
    }
    let bytes_max = frontend.strictest(tenants, |limits| limits.max_bytes_per_trace);
    if merge::trace::exceeds(&found.spans, bytes_max)? {
        return Err(HttpError::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            format!("trace exceeds max size (max bytes: {bytes_max}) {SIZE_KEY}"),
        ));
    }
    Ok(())
}

pub(super) async fn v2(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    unwritten: Option<Extension<Unwritten>>,
    Path(id): Path<String>,
    headers: HeaderMap,
    params: Params,
) -> Result<Response, HttpError> {
    let id = TraceId::parse_hex(&id)?;
    let window = window(&frontend, &params)?;
    let request = TraceRequest { id, window, filter: filter(&params)? };
    let has_filter = request.filter.is_some();
    let format = Format::of(&headers);
    // OTLP is for sending the trace elsewhere, so only the request itself can have it pruned.
    let is_default = format != Format::Otlp && prunes_by_default(&frontend, &tenants);
    let pruning = pruning(&params, is_default)?;
    let (mut found, _slot) = frontend.trace(&tenants, request).await?;
    check_id(id, &found)?;
    let mut warnings = Vec::from_iter(merge::stats::cut_trace_warning(&found.stats));
    warnings.extend(frontend.store_warnings(&tenants, window));
    let mut left_out: Vec<String> = warnings.iter().map(ToString::to_string).collect();
    if format == Format::Otlp {
        // This form has no place for the message that a trace is partial.
        check_size(&frontend, &tenants, &found)?;
    } else {
        // A filter such as `{ span:id = "…" }` must return spans with the id that it names.
        if !has_filter {
            merge::shared_ids::separate(&mut found.spans);
        }
        let bytes_max = frontend.strictest(&tenants, |limits| limits.max_bytes_per_trace);
        if merge::trace::exceeds(&found.spans, bytes_max)? {
            merge::trace::cut(&mut found.spans, bytes_max)?;
            left_out.push(format!(
                "Trace exceeds maximum size of {bytes_max} bytes, a partial trace is returned {SIZE_KEY}"
            ));
        }
    }
    if found.filtered {
        left_out.push(
            "Trace filtered, only a subset of spans matching the filter is returned".to_owned(),
        );
    }
    let (found, prune_status) = match pruning {
        Some(pruning) => write_elsewhere(move || pruned(found, &pruning)).await?,
        None => (found, PruneStatus::NotPruned),
    };
    left_out.extend(pruning_message(prune_status).map(str::to_owned));
    let form = match format {
        Format::Protobuf => (format::PROTOBUF, Form::ProtobufResponse),
        Format::Json => (format::JSON, Form::JsonResponse),
        Format::Llm => (format::LLM, Form::Llm),
        Format::Otlp => (format::OTLP_JSON, Form::Otlp),
    };
    let stats = found.stats;
    let answer = TraceAnswer { id, found, message: left_out.join("; "), prune_status };
    let response = respond(answer, form, unwritten.is_some()).await?;
    Ok(format::with_headers(response, &stats, &warnings))
}

/// Returns a response with the content type and the form, or one for [`Unwritten`]. Errors: `Data`.
async fn respond(
    answer: TraceAnswer,
    (content_type, form): (&'static str, Form),
    is_unwritten: bool,
) -> Result<Response> {
    if is_unwritten {
        return Ok(Extension(Arc::new(answer)).into_response());
    }
    let is_large = answer.found.spans.span_count() > SPANS_WRITTEN_HERE;
    let write = move || -> Result<Response> {
        let counted = Counted(answer.found.memory.bytes() as u64);
        let mut pieces = TracePieces::new(answer, form)?;
        let first = pieces.next().transpose()?.unwrap_or_default();
        if pieces.has_ended() {
            return Ok(format::body(content_type, first));
        }
        let mut response = format::body(content_type, streamed(first, pieces));
        response.extensions_mut().insert(counted);
        Ok(response)
    };
    if is_large { write_elsewhere(write).await } else { write() }
}

/// Returns a body that is written while it is being sent. The memory of the trace is released after
/// the last piece, or when the client leaves.
fn streamed(first: Bytes, pieces: TracePieces) -> Body {
    let written = stream::unfold(Some(pieces), |pieces| async move {
        let mut pieces = pieces?;
        // Each piece takes some milliseconds, which would delay the network threads.
        match tokio::task::spawn_blocking(move || (pieces.next(), pieces)).await {
            Ok((piece, pieces)) => Some((piece?, Some(pieces))),
            Err(error) => Some((Err(Error::internal("writing a trace").with_source(error)), None)),
        }
    });
    Body::from_stream(stream::iter([Ok(first)]).chain(written))
}

/// Runs `write` on a thread for blocking work, so that other requests need not wait. Stops it if
/// the client leaves.
pub(super) async fn write_elsewhere<T: Send + 'static>(
    write: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let stop = Stop::default();
    let _waiting = stop.on_drop();
    let written = tokio::task::spawn_blocking(move || stop.sync_scope(write)).await;
    written.map_err(|error| Error::internal("writing a trace").with_source(error))?
}

/// Returns the time window, which only selects the blocks to read. None means all blocks. Also
/// checks Tempo's parameters `mode`, `blockStart` and `blockEnd`. They select nothing here, but
/// with the mode `ingesters`, the times are ignored.
fn window(frontend: &Frontend, params: &Params) -> Result<Option<Window>> {
    match params.get("mode") {
        None | Some("all" | "blocks") => {}
        Some("ingesters") => return Ok(None),
        Some(mode) => return Err(Error::invalid(format!("invalid value for mode {mode}"))),
    }
    for (param, shown) in [("blockStart", "blockstart"), ("blockEnd", "blockEnd")] {
        params
            .get(param)
            .map(BlockId::parse)
            .transpose()
            .map_err(|e| e.context(format!("invalid value for {shown}")))?;
    }
    trace_window(params.times(frontend.clock.now_unix_nano())?, |start, end| {
        Error::invalid(format!(
            "http parameter start must be before end. received start={start} end={end}"
        ))
    })
}

/// Returns the span filter `q` with its parameters. Without `q` they have no effect.
fn filter(params: &Params) -> Result<Option<TraceFilter>> {
    let Some(text) = params.query().map(str::trim).filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let refused = |e: Error| {
        if e.kind() == ErrorKind::Invalid { e.context("invalid TraceQL filter") } else { e }
    };
    let matches = skein_traceql::parse_span_filter(text).map_err(refused)?;
    let levels_below = levels(params, "match_depth", Some(0))?;
    let levels_above = match boolean(params, "keep_hierarchy")? {
        Some(true) => levels(params, "ancestor_depth", None)?,
        None | Some(false) => Some(0),
    };
    Ok(Some(TraceFilter { matches, levels_below, levels_above }))
}

fn prunes_by_default(frontend: &Frontend, tenants: &Tenants) -> bool {
    let common = frontend.settings.trace_by_id.span_pruning_enabled_by_default;
    let own = |tenant| frontend.operations.limits(tenant).span_pruning_enabled;
    tenants.ids().iter().all(|tenant| own(tenant).unwrap_or(common))
}

/// Returns how the trace is pruned, or None if it is not.
fn pruning(params: &Params, is_default: bool) -> Result<Option<Pruning>> {
    if !boolean(params, "span_pruning")?.unwrap_or(is_default) {
        return Ok(None);
    }
    let invalid =
        |name: &str, why: String| Error::invalid(format!("invalid value for {name}: {why}"));
    let leaves_min = match params.get("span_pruning_min_spans").map(str::parse::<usize>) {
        None => PRUNED_LEAVES_DEFAULT,
        Some(Ok(count @ 2..)) => count,
        Some(_) => return Err(invalid("span_pruning_min_spans", "must be at least 2".into())),
    };
    let patterns = params.get("span_pruning_group_by").unwrap_or_default().split(',');
    let patterns = Vec::from_iter(patterns.map(str::trim).filter(|pattern| !pattern.is_empty()));
    if patterns.len() > PATTERNS_MAX {
        return Err(invalid("span_pruning_group_by", format!("more than {PATTERNS_MAX} patterns")));
    }
    let group_by = patterns.into_iter().map(Pattern::new).collect::<Result<Vec<_>, _>>();
    Ok(Some(Pruning {
        group_by: group_by.map_err(|error| invalid("span_pruning_group_by", error.to_string()))?,
        leaves_min,
        parent_levels: levels(
            params,
            "span_pruning_max_parent_depth",
            Some(PRUNED_LEVELS_DEFAULT),
        )?,
    }))
}

/// Errors: `Exhausted` if the messages of the trace do not fit into memory, `Data`.
fn pruned(mut found: TraceResult, pruning: &Pruning) -> Result<(TraceResult, PruneStatus)> {
    let mut trace = found.resource_spans()?;
    let status = pruning.apply(&mut trace);
    if status == PruneStatus::PrunedOnRead {
        found.spans = trace.into();
        found.spans.complete();
    }
    Ok((found, status))
}

fn pruning_message(status: PruneStatus) -> Option<&'static str> {
    match status {
        PruneStatus::NotPruned => None,
        PruneStatus::PrunedOnWrite => Some("Trace was already pruned before it was stored"),
        PruneStatus::PrunedOnRead => {
            Some("Trace was pruned for this request; span_pruning=false returns all its spans")
        }
    }
}

/// Reads a Boolean in any of Go's spellings.
fn boolean(params: &Params, name: &str) -> Result<Option<bool>> {
    match params.get(name) {
        None => Ok(None),
        Some("1" | "t" | "T" | "true" | "TRUE" | "True") => Ok(Some(true)),
        Some("0" | "f" | "F" | "false" | "FALSE" | "False") => Ok(Some(false)),
        Some(text) => {
            Err(Error::invalid(format!("invalid value for {name}: {text:?} is not a boolean")))
        }
    }
}

/// Reads a number of levels. -1 means all, for which None is returned.
fn levels(params: &Params, name: &str, default: Option<u32>) -> Result<Option<u32>> {
    let Some(text) = params.get(name) else { return Ok(default) };
    match text.parse::<i64>() {
        Ok(-1) => Ok(None),
        Ok(levels @ 0..) => Ok(Some(u32::try_from(levels).unwrap_or(u32::MAX))),
        Ok(_) => Err(Error::invalid(format!("invalid value for {name}: must be >= -1"))),
        Err(e) => Err(Error::invalid(format!("invalid value for {name}: {e}"))),
    }
}
