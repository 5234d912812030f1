//! `/api/metrics/query_range` and `/api/metrics/query`: TraceQL metrics. Answers are always JSON,
//! whatever `Accept` says.

use std::{sync::Arc, time::Duration};

use axum::{Extension, extract::State, http::HeaderMap, response::Response};
use skein_base::{
    clock::{nanos, parse_duration},
    error::{Error, Result},
};
use skein_net::tenant::Tenants;

use super::{
    HttpError,
    format::{Format, TEXT, body},
    number_patterns::with_warning,
    params::Params,
    search::explain,
};
use crate::{
    Frontend,
    service::{
        grafana::{is_from_panel, rejects_status, rejects_step},
        metrics_query::MetricsInput,
    },
    window::{Times, metrics_window, read_time},
};

/// `time` is another name for `end`, as in Prometheus. An instant query ignores `step` and
/// `exemplars`. `instant`, `mode` and `skip_ast_transformations` are accepted and never have an
/// effect.
pub(super) const PARAMETERS: &[&str] = &[
    "q",
    "query",
    "start",
    "end",
    "since",
    "time",
    "step",
    "exemplars",
    "maxSeries",
    "explain",
    "instant",
    "mode",
    "skip_ast_transformations",
];

pub(super) async fn range(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    headers: HeaderMap,
    params: Params,
) -> Result<Response, HttpError> {
    let step = params.get("step").map(parse_step).transpose()?.map(nanos);
    let input = input(&frontend, &params, &headers, step)?;
    if let Some(analyze) = explain(&params)? {
        let request = frontend.range_request(&tenants, input)?;
        return Ok(body(TEXT, frontend.explain_metrics(&tenants, request, analyze).await?));
    }
    let times = Times::of_nanos(input.start, input.end);
    let asked = frontend.query_range(&tenants, input, None).await;
    let mut answer = asked.map_err(|error| params.with_curl_advice(error, &headers))?;
    if rejects_status(&headers) {
        (answer.message.status, answer.message.message) = Default::default();
    }
    if rejects_step(&headers) {
        answer.message.step = 0;
    }
    let is_empty = answer
        .message
        .series
        .iter()
        .flat_map(|series| &series.samples)
        .all(|sample| sample.value == 0.0);
    let response = Format::Json.write(&frontend, &answer)?;
    drop(answer);
    Ok(with_warning(response, &frontend, &tenants, &params, is_empty.then_some(times)).await)
}

pub(super) async fn instant(
    State(frontend): State<Arc<Frontend>>,
    Extension(tenants): Extension<Tenants>,
    headers: HeaderMap,
    params: Params,
) -> Result<Response, HttpError> {
    let input = input(&frontend, &params, &headers, None)?;
    if let Some(analyze) = explain(&params)? {
        let request = frontend.instant_request(&tenants, input)?;
        return Ok(body(TEXT, frontend.explain_metrics(&tenants, request, analyze).await?));
    }
    let times = Times::of_nanos(input.start, input.end);
    let asked = frontend.query_instant(&tenants, input, None).await;
    let mut answer = asked.map_err(|error| params.with_curl_advice(error, &headers))?;
    if rejects_status(&headers) {
        (answer.message.status, answer.message.message) = Default::default();
    }
    let is_empty = answer.message.series.iter().all(|series| series.value == 0.0);
    let response = Format::Json.write(&frontend, &answer)?;
    drop(answer);
    Ok(with_warning(response, &frontend, &tenants, &params, is_empty.then_some(times)).await)
}

fn input(
    frontend: &Frontend,
    params: &Params,
    headers: &HeaderMap,
    step: Option<u64>,
) -> Result<MetricsInput> {
    let now = frontend.clock.now_unix_nano();
    let mut times = params.times(now)?;
    times.end =
        times.end.or(params.get("time").map(|text| read_time("time", text, now)).transpose()?);
    let (start, end) = metrics_window(times, now);
    let query = params.query().unwrap_or_default().to_owned();
    // Ignore invalid numbers and use the default.
    let exemplars = params.number("exemplars").unwrap_or_default();
    Ok(MetricsInput {
        query,
        start,
        end,
        step,
        max_series: params.number("maxSeries")?,
        exemplars,
        is_from_panel: is_from_panel(headers),
    })
}

/// Parses a step, which is a number of seconds or a duration.
fn parse_step(text: &str) -> Result<Duration> {
    if text.starts_with('-') {
        return Err(Error::invalid(format!("cannot parse {text:?}: step must be positive")));
    }
    match text.parse::<f64>() {
        Ok(seconds) if seconds.is_finite() && seconds < 1e9 => Ok(Duration::from_secs_f64(seconds)),
        _ => parse_duration(text)
            .ok_or_else(|| Error::invalid(format!("cannot parse {text:?} to a valid duration"))),
    }
}
