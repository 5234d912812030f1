//! The handlers of the old paths. Their answers have the envelope `{"data": …, "errors": …}`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::{
    Extension,
    extract::{Path, State},
    http::StatusCode,
    response::Response,
};
use futures::TryStreamExt;
use serde::Serialize;
use serde_json::{Value, json};
use skein_base::error::{Error, Result};
use skein_net::{response::ResponseBody, tenant::Tenants};
use skein_query::warning::Warning;
use skein_spans::TraceId;

use super::{
    answer::with_warnings,
    dependencies,
    filter::Conditions,
    names,
    old_json::{self, Id},
    params,
    traces::{self, Limit, Search, TraceReader, Wanted},
};
use crate::{
    Frontend,
    http::{HttpError, Params},
    queue::Class,
    service::only_tenant,
    window::Times,
};

/// The window of `/api/dependencies` without `lookback`.
const DEFAULT_LOOKBACK: Duration = Duration::from_secs(24 * 3600);
/// The most ids of one request. Each is looked up in all periods.
const IDS_MAX: usize = 1_000;

const NOT_FOUND: &str = "trace not found";

pub(super) async fn services(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
) -> Result<Response, HttpError> {
    let found = names::services(&frontend, &tenants).await?;
    Ok(list(&frontend, &found.names, found.names.len(), &found.warnings)?)
}

pub(super) async fn operation_names(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    Path(service): Path<String>,
) -> Result<Response, HttpError> {
    let found = names::operations(&frontend, &tenants, &service, None, "").await?;
    let mut names: Vec<String> = found.names.into_iter().map(|it| it.name).collect();
    names.dedup();
    Ok(list(&frontend, &names, names.len(), &found.warnings)?)
}

pub(super) async fn operations(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    params: Params,
) -> Result<Response, HttpError> {
    let (service, kind) = (params::service(&params)?, params.get("spanKind"));
    let found = names::operations(&frontend, &tenants, service, kind, "").await?;
    Ok(list(&frontend, &found.names, found.names.len(), &found.warnings)?)
}

pub(super) async fn dependencies(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    params: Params,
) -> Result<Response, HttpError> {
    let end = params::millis(&params, "endTs")?.unwrap_or_else(|| frontend.clock.now_unix_nano());
    let lookback = params::millis(&params, "lookback")?.filter(|nanos| *nanos > 0);
    let lookback =
        lookback.unwrap_or_else(|| traces::allowed_nanos(&frontend, &tenants, DEFAULT_LOOKBACK));
    let start = end.saturating_sub(lookback);
    let mut found = dependencies::between(&frontend, &tenants, start, end).await?;
    if let Some(service) = params.get("service") {
        found.all.retain(|calls| calls.parent == service || calls.child == service);
    }
    Ok(list(&frontend, &found.all, 0, &found.warnings)?)
}

pub(super) async fn trace(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    Path(id): Path<String>,
    params: Params,
) -> Result<Response, HttpError> {
    let wanted = Wanted::by_ids(std::iter::once(id.as_str()), times(&params)?)?;
    let reader = TraceReader::begin(&frontend, &tenants, Class::Lookup).await?;
    let (answer, missing) = written(&frontend, &reader, wanted, &params).await?;
    if !missing.is_empty() {
        return Err(Error::not_found(NOT_FOUND).into());
    }
    Ok(finish(answer, 0, missing, &reader.warnings())?)
}

pub(super) async fn search(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    params: Params,
) -> Result<Response, HttpError> {
    let times = times(&params)?;
    let by_ids = Wanted::by_ids(params.all("traceID"), Times::default())?;
    if by_ids.count() > IDS_MAX {
        return Err(HttpError::bad_request(format!(
            "a request takes at most {IDS_MAX} traceID parameters"
        )));
    }
    let limit = match params::count(&params, &["limit"])? {
        None => Limit::Default,
        Some(0) => Limit::All,
        Some(limit) => Limit::AtMost(limit),
    };
    let search = (by_ids.count() == 0)
        .then(|| Search::new(&frontend, &tenants, &conditions(&params)?, times, limit))
        .transpose()?;
    let class = if search.is_some() { Class::Scan } else { Class::Lookup };
    let reader = TraceReader::begin(&frontend, &tenants, class).await?;
    let wanted = match search {
        Some(search) => reader.find(&search).await?,
        None => by_ids,
    };
    let (answer, missing) =
        written(&frontend, &reader, wanted, &params).await.map_err(traces::with_advice)?;
    Ok(finish(answer, 0, missing, &reader.warnings())?)
}

pub(super) async fn archive(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    Path(id): Path<String>,
) -> Result<Response, HttpError> {
    frontend.archive(only_tenant(&tenants, "archiving")?, TraceId::parse_hex(&id)?).await?;
    Ok(list(&frontend, &json!([]), 0, &[])?)
}

pub(super) async fn metrics() -> HttpError {
    HttpError::new(
        StatusCode::NOT_IMPLEMENTED,
        "Skein does not support Jaeger's metrics API: use /api/metrics/query_range of Tempo's \
         API, with a query such as { } | rate() by (resource.service.name)",
    )
}

fn times(params: &Params) -> Result<Times> {
    let (start, end) = (params::micros(params, "start")?, params::micros(params, "end")?);
    Ok(Times { start, end, since: None })
}

fn conditions(params: &Params) -> Result<Conditions> {
    let mut tags = BTreeMap::new();
    for tag in params.all("tag") {
        let wrong = || format!("malformed parameter tag: {tag:?} is not key:value");
        let (key, value) = tag.split_once(':').ok_or_else(|| Error::invalid(wrong()))?;
        tags.insert(key.to_owned(), value.to_owned());
    }
    tags.extend(params::tags(params, "tags")?);
    Ok(Conditions {
        service: params::text(params, &["service"]),
        operation: params::text(params, &["operation"]),
        tags,
        duration_min_nanos: params::duration(params, &["minDuration"])?,
        duration_max_nanos: params::duration(params, &["maxDuration"])?,
    })
}

/// Writes the traces as the data of an answer. Also returns an error for each missing trace.
async fn written(
    frontend: &Frontend,
    reader: &TraceReader<'_>,
    wanted: Wanted,
    params: &Params,
) -> Result<(ResponseBody, Vec<Value>), HttpError> {
    let is_raw = params::flag(params, &["raw"])?;
    let (mut answer, mut missing) = (frontend.response_body(), Vec::new());
    answer.push(r#"{"data":["#)?;
    let mut traces = reader.fetch(wanted);
    while let Some((id, mut trace)) = traces.try_next().await? {
        if trace.spans.is_empty() {
            missing.push(json!({ "msg": NOT_FOUND, "traceID": Id::of(&id.0) }));
            continue;
        }
        reader.adjust(id, &mut trace.spans, is_raw)?;
        answer.next_item()?;
        old_json::write(&mut answer, id, &trace.spans).await?;
    }
    answer.push("]")?;
    Ok((answer, missing))
}

fn list(
    frontend: &Frontend,
    items: &impl Serialize,
    total: usize,
    warnings: &[Warning],
) -> Result<Response> {
    let mut answer = frontend.response_body();
    answer.push(r#"{"data":"#)?;
    answer.json(items)?;
    finish(answer, total, Vec::new(), warnings)
}

/// Ends the envelope. A warning is only a header, since clients may take an entry of `errors` for a
/// failure.
fn finish(
    mut answer: ResponseBody,
    total: usize,
    errors: Vec<Value>,
    warnings: &[Warning],
) -> Result<Response> {
    answer.push(format!(r#","total":{total},"limit":0,"offset":0,"errors":"#))?;
    answer.json(&Some(errors).filter(|errors| !errors.is_empty()))?;
    answer.push("}")?;
    Ok(with_warnings(answer, warnings))
}
