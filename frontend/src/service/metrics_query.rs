//! Runs TraceQL metrics queries: checks the request, chooses the intervals of the samples, and
//! converts the answer.

use skein_base::{
    clock::{format_duration, nanos},
    error::{Error, Result},
    time::intervals::Intervals,
};
use skein_engine::service::engine::Evaluated;
use skein_net::tenant::Tenants;
use skein_proto::{
    otlp::common::v1::{AnyValue, any_value},
    tempo::{InstantSeries, PartialStatus, QueryInstantResponse, QueryRangeResponse, TimeSeries},
};
use skein_query::{MetricsRequest, MetricsResult, warning::Warning};
use skein_series::{detail::exemplars_of, result::label_text};
use skein_traceql::{Hint, Static, ast::QueryBody};

use crate::{
    Frontend, merge,
    progress::{ClientProgress, PartSender, ReadSoFar},
    service::{
        answer::{Answer, Panel, tenants_warning},
        own_or,
    },
};

const SECOND: u64 = 1_000_000_000;

/// The parameters of a metrics query, not checked yet. Times are in Unix nanoseconds.
#[derive(Debug, Clone)]
pub(crate) struct MetricsInput {
    pub(crate) query: String,
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// The time between samples. None chooses it by the length of the window. Always None for
    /// instant queries.
    pub(crate) step: Option<u64>,
    /// The most series. 0 means that the request has no limit of its own.
    pub(crate) max_series: u32,
    /// The most exemplars, unless the query has a hint. 0 means as many as the settings allow.
    /// Instant queries have none.
    pub(crate) exemplars: u32,
    /// True if an inexact result gets a [warning series](super::warning_series).
    pub(crate) is_from_panel: bool,
}

impl MetricsInput {
    fn step_or_default(&self) -> u64 {
        self.step.unwrap_or_else(|| default_step(self.end.saturating_sub(self.start)))
    }
}

impl Frontend {
    /// Returns a value per step for each series. If `client` is given, it receives
    /// partial answers too.
    pub(crate) async fn query_range(
        &self,
        tenants: &Tenants,
        input: MetricsInput,
        client: Option<PartSender<QueryRangeResponse>>,
    ) -> Result<Answer<QueryRangeResponse>> {
        let is_from_panel = input.is_from_panel;
        let end = input.end;
        let step = input.step_or_default();
        let request = self.range_request(tenants, input)?;
        let now = request.now_unix_nano;
        let part = move |found: MetricsResult, read: ReadSoFar| QueryRangeResponse {
            step,
            series: with_plain_labels(found.series),
            metrics: Some(merge::stats::partial_metrics(&read)),
            ..Default::default()
        };
        let client = client.map(|client| self.client_progress(tenants, client, part));
        let answer = self.ask_engine(tenants, request, is_from_panel, client).await?;
        let (status, message) = status_of(answer.warnings());
        Ok(answer.map(|result| QueryRangeResponse {
            step,
            series: with_plain_labels(dated_within(result.series, end, now)),
            metrics: Some(merge::stats::search_metrics(&result.stats)),
            status,
            message,
        }))
    }

    /// Returns one value per series for the whole window. If `client` is given, it
    /// receives partial answers too.
    pub(crate) async fn query_instant(
        &self,
        tenants: &Tenants,
        input: MetricsInput,
        client: Option<PartSender<QueryInstantResponse>>,
    ) -> Result<Answer<QueryInstantResponse>> {
        let is_from_panel = input.is_from_panel;
        let request = self.instant_request(tenants, input)?;
        let part = |found: MetricsResult, read: ReadSoFar| QueryInstantResponse {
            series: instant_series(with_plain_labels(found.series)),
            metrics: Some(merge::stats::partial_metrics(&read)),
            ..Default::default()
        };
        let client = client.map(|client| self.client_progress(tenants, client, part));
        let answer = self.ask_engine(tenants, request, is_from_panel, client).await?;
        let (status, message) = status_of(answer.warnings());
        Ok(answer.map(|result| QueryInstantResponse {
            series: instant_series(with_plain_labels(result.series)),
            metrics: Some(merge::stats::search_metrics(&result.stats)),
            status,
            message,
        }))
    }

    /// Returns the plans of a query for each tenant. With `analyze`, they run first.
    pub(crate) async fn explain_metrics(
        &self,
        tenants: &Tenants,
        request: MetricsRequest,
        analyze: bool,
    ) -> Result<String> {
        let explained = self
            .for_each_tenant(tenants, |tenant| {
                let request = request.clone();
                async move { self.queries.explain_metrics(&tenant, request, analyze).await }
            })
            .await?;
        Ok(explained.concat())
    }

    /// Converts a range query to a request for the engine. Errors: `Invalid`.
    pub(crate) fn range_request(
        &self,
        tenants: &Tenants,
        input: MetricsInput,
    ) -> Result<MetricsRequest> {
        let hints = self.check_metrics(tenants, &input, true)?;
        let exemplars = exemplars_of(&hints, input.exemplars, self.settings.metrics.max_exemplars);
        let step = input.step_or_default();
        let is_aligned_to_end =
            hints.iter().any(|it| it.name == "align_to_end" && it.value == Static::Bool(true));
        let phase = if is_aligned_to_end { input.end % step } else { 0 };
        let now = self.clock.now_unix_nano();
        let cutoff = self.metrics_cutoff();
        let latest = cutoff.unwrap_or(now);
        let has_plain_steps = is_aligned_to_end || self.settings.tempo_parity;
        let mut end = input.end;
        if (has_plain_steps || cutoff.is_some()) && (input.start + 1..end).contains(&latest) {
            // Cut off whole steps, so that the remaining samples keep their times.
            let whole = latest - latest.saturating_sub(phase) % step;
            end = if whole > input.start { whole } else { latest };
        }
        let intervals = if is_aligned_to_end {
            Intervals::ending_at(input.start, end, step)?
        } else if self.settings.tempo_parity {
            Intervals::of_range(input.start, end, step)?
        } else {
            Intervals::of_chart(input.start, end, step, latest)?
        };
        Ok(MetricsRequest {
            now_unix_nano: (!has_plain_steps).then_some(now),
            ..self.metrics_request(tenants, input, intervals, exemplars)
        })
    }

    /// Converts an instant query to a request for the engine. Errors: `Invalid`.
    pub(crate) fn instant_request(
        &self,
        tenants: &Tenants,
        input: MetricsInput,
    ) -> Result<MetricsRequest> {
        self.check_metrics(tenants, &input, false)?;
        let end = match self.metrics_cutoff() {
            // Cut off whole seconds, so that a window that ends at a whole second still does.
            Some(cutoff) if input.end > cutoff => {
                input.end - (input.end - cutoff).div_ceil(SECOND) * SECOND
            }
            _ => input.end,
        };
        let intervals = Intervals::of_instant(input.start, end)?;
        Ok(self.metrics_request(tenants, input, intervals, 0))
    }

    /// Adds `extrapolate=true` to a query that lacks this hint, if that is the default of all tenants.
    fn with_default_hints(&self, tenants: &Tenants, text: String) -> String {
        const EXTRAPOLATE: &str = "extrapolate";
        if !tenants.ids().iter().all(|tenant| self.operations.limits(tenant).metrics_extrapolate) {
            return text;
        }
        match skein_traceql::parse(&text) {
            Ok(mut query) if query.hints.iter().all(|hint| hint.name != EXTRAPOLATE) => {
                query.hints.push(Hint { name: EXTRAPOLATE.to_owned(), value: Static::Bool(true) });
                query.to_string()
            }
            _ => text,
        }
    }

    fn metrics_request(
        &self,
        tenants: &Tenants,
        input: MetricsInput,
        intervals: Intervals,
        exemplars: u32,
    ) -> MetricsRequest {
        let own = self.settings.metrics.max_response_series;
        let max_series = if own > 0 && (input.max_series == 0 || input.max_series > own) {
            own
        } else {
            input.max_series
        };
        let sampling_attribute =
            Some(self.settings.metrics.sampling_attribute.clone()).filter(|name| !name.is_empty());
        MetricsRequest {
            query: self.with_default_hints(tenants, input.query),
            intervals,
            max_series: max_series as usize,
            exemplars,
            sampling_attribute,
            timeout: self.settings.api_timeout,
            now_unix_nano: None,
            tempo_parity: self.settings.tempo_parity,
        }
    }

    /// Returns the time at which windows are cut, if the latest spans are to be left out.
    fn metrics_cutoff(&self) -> Option<u64> {
        let cutoff = self.settings.query_end_cutoff;
        (!cutoff.is_zero()).then(|| self.clock.now_unix_nano().saturating_sub(nanos(cutoff)))
    }

    /// Checks the request and returns the hints of the query.
    fn check_metrics(
        &self,
        tenants: &Tenants,
        input: &MetricsInput,
        is_range: bool,
    ) -> Result<Vec<Hint>> {
        self.check_query_size(&input.query)?;
        let settings = &self.settings;
        if input.start >= input.end {
            return Err(Error::invalid("end must be greater than start"));
        }
        if self.metrics_cutoff().is_some_and(|cutoff| input.start >= cutoff) {
            return Err(Error::invalid("query window falls entirely within query_end_cutoff"));
        }
        let duration_max = self.strictest(tenants, |limits| {
            own_or(limits.max_metrics_duration, settings.metrics.max_duration)
        });
        let length = input.end - input.start;
        if !duration_max.is_zero() && length > nanos(duration_max) {
            let shown = format_duration(duration_max);
            let key = if duration_max == settings.metrics.max_duration {
                "query_frontend.metrics.max_duration"
            } else {
                "read.max_metrics_duration in the overrides"
            };
            return Err(Error::invalid(format!(
                "metrics query time range exceeds the maximum allowed duration of {shown} ({key})"
            )));
        }
        if let Some(step) = input.step {
            let intervals_max = settings.metrics.max_intervals;
            if step == 0 || intervals_max > 0 && length / step > intervals_max {
                let least = std::time::Duration::from_nanos(length / intervals_max.max(1));
                let step = format_duration(std::time::Duration::from_nanos(step));
                return Err(Error::invalid(format!(
                    "step of {step} is too small, minimum step for given range is {} \
                     (query_frontend.metrics.max_intervals)",
                    format_duration(least)
                )));
            }
        }
        let parsed = skein_traceql::parse(&input.query)
            .map_err(|e| if is_range { e } else { e.context("compiling query") })?;
        match parsed.body {
            QueryBody::Metrics(_) => Ok(parsed.hints),
            QueryBody::Search(_) => Err(Error::invalid("not a metrics query")),
        }
    }

    /// Runs the query, and finds its warnings.
    async fn ask_engine(
        &self,
        tenants: &Tenants,
        request: MetricsRequest,
        is_from_panel: bool,
        client: Option<ClientProgress<MetricsResult>>,
    ) -> Result<Answer<MetricsResult>> {
        let series_max = request.max_series;
        let window = Some(request.intervals.window());
        let end_unix_nano = request.intervals.end();
        let panel = is_from_panel.then(|| Panel { query: request.query.clone(), end_unix_nano });
        let of_tenants = tenants_warning(tenants, || {
            Evaluated::by(&request).is_ok_and(|evaluated| evaluated != Evaluated::Spans)
        });
        let progress = client.as_ref().map(ClientProgress::of_all_tenants);
        let _slot = self.queue.admit(&tenants.name()).await?;
        let result =
            self.queries.metrics_of_tenants(tenants.ids(), request, progress.as_ref()).await?;
        let mut warnings = Vec::new();
        if result.truncated {
            let is_configured = series_max == self.settings.metrics.max_response_series as usize;
            let key = if is_configured {
                "query_frontend.metrics.max_response_series"
            } else {
                "maxSeries"
            };
            warnings.push(Warning::SeriesLimit { series_max, key });
        }
        if result.omitted_attributes > 0 {
            warnings.push(Warning::OmittedAttributes(result.omitted_attributes));
        }
        let cost = result.stats;
        warnings.extend(self.scan_warnings(tenants, window, &cost));
        warnings.extend(of_tenants);
        Ok(Answer::new(result, cost, warnings, panel))
    }
}

/// Returns the first sample of each series.
fn instant_series(series: Vec<TimeSeries>) -> Vec<InstantSeries> {
    let value = |series: TimeSeries| {
        Some(InstantSeries { value: series.samples.first()?.value, labels: series.labels })
    };
    series.into_iter().filter_map(value).collect()
}

/// Dates a sample of the running step at the `end` of the range. A chart would not show it beyond that.
fn dated_within(mut series: Vec<TimeSeries>, end: u64, now: Option<u64>) -> Vec<TimeSeries> {
    let Some(now) = now else { return series };
    let millis = |unix_nano: u64| (unix_nano / 1_000_000) as i64;
    for last in series.iter_mut().filter_map(|series| series.samples.last_mut()) {
        if last.timestamp_ms > millis(now) {
            last.timestamp_ms = last.timestamp_ms.min(millis(end));
        }
    }
    series
}

/// Writes lists among the labels of series as text. Grafana reads labels without asking for their
/// type, and no released version of Tempo sends a list.
fn with_plain_labels(mut series: Vec<TimeSeries>) -> Vec<TimeSeries> {
    for series in &mut series {
        let of_exemplars = series.exemplars.iter_mut().flat_map(|exemplar| &mut exemplar.labels);
        for label in series.labels.iter_mut().chain(of_exemplars) {
            if let Some(AnyValue { value: Some(value @ any_value::Value::ArrayValue(_)) }) =
                &mut label.value
            {
                *value = any_value::Value::StringValue(list_text(value));
            }
        }
    }
    series
}

/// Returns a value as text, a list as `[a, b]`.
fn list_text(value: &any_value::Value) -> String {
    match value {
        any_value::Value::ArrayValue(list) => {
            let items = list.values.iter().filter_map(|item| item.value.as_ref()).map(list_text);
            format!("[{}]", items.collect::<Vec<_>>().join(", "))
        }
        other => label_text(Some(&AnyValue { value: Some(other.clone()) })),
    }
}

/// Returns the `status` and the `message` of a response.
fn status_of(warnings: &[Warning]) -> (i32, String) {
    let is_partial = warnings.iter().any(|warning| warning.is_partial());
    let status = if is_partial { PartialStatus::Partial } else { PartialStatus::Complete };
    let texts: Vec<String> = warnings.iter().map(Warning::to_string).collect();
    (status as i32, texts.join(" "))
}

/// Returns the step for a request without one: a round number that gives 240 samples or more.
/// Windows of a few seconds or minutes can have fewer.
fn default_step(length: u64) -> u64 {
    const SAMPLES: u64 = 240;
    const FINE: u64 = 50_000_000;
    let wanted = length / SAMPLES;
    if length < 60 * SECOND {
        return (wanted - wanted % FINE).max(FINE);
    }
    let round = [3600, 300, 60, 15, 5, 1]
        .map(|seconds| seconds * SECOND)
        .into_iter()
        .find(|&round| round < wanted);
    round.map_or(SECOND, |round| wanted - wanted % round)
}

#[cfg(test)]
mod tests {
    use skein_proto::otlp::common::v1::{ArrayValue, KeyValue};

    use super::*;

    #[test]
    fn lists_among_labels_become_text() {
        let text =
            |text: &str| AnyValue { value: Some(any_value::Value::StringValue(text.to_owned())) };
        let list = ArrayValue { values: vec![text("a"), text("b")] };
        let list = AnyValue { value: Some(any_value::Value::ArrayValue(list)) };
        let labels = [list, text("x")].map(|value| KeyValue {
            key: "k".to_owned(),
            value: Some(value),
            ..KeyValue::default()
        });
        let series = TimeSeries { labels: labels.to_vec(), ..TimeSeries::default() };
        let plain = with_plain_labels(vec![series]).remove(0).labels;
        let values: Vec<_> = plain.into_iter().map(|label| label.value).collect();
        assert_eq!(values, [Some(text("[a, b]")), Some(text("x"))]);
    }

    #[test]
    fn steps_are_chosen_as_documented() {
        let hours = |hours: u64| default_step(hours * 3600 * SECOND);
        assert_eq!([hours(1), hours(6), hours(24)], [15 * SECOND, 60 * SECOND, 300 * SECOND]);
        assert_eq!(default_step(120 * SECOND), SECOND);
        assert_eq!(default_step(30 * SECOND), 100_000_000);
        assert_eq!(default_step(5 * SECOND), 50_000_000);
    }
}
