//! Checks and runs the queries of the HTTP and gRPC API: applies limits and defaults, waits in the
//! queue, runs one query per tenant, and joins the answers.
//!
//! This file has searches and traces by id. [`metrics_query`] has TraceQL metrics, and [`tags`] has
//! the names and values of attributes. Each returns an [`Answer`] with its warnings.

pub(crate) mod answer;
pub(crate) mod grafana;
pub(crate) mod metrics_query;
pub(crate) mod tags;
mod warning_entries;
mod warning_series;

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
    time::Window,
};
use skein_engine::plan::single_spans::finds_single_spans;
use skein_net::tenant::Tenants;
use skein_proto::tempo;
use skein_query::{SearchRequest, TraceOrder, TraceRequest, TraceResult, progress::Pace};
use skein_traceql::{Query, QueryBody};

use self::answer::{Answer, Panel, tenants_warning};
use crate::{
    Frontend,
    answer_memory::Measured,
    logfmt, merge,
    progress::{ClientProgress, Found, PartSender, ReadSoFar, progress_of},
    queue::{Class, QuerySlot},
    settings::QueryLimits,
    window::{Times, search_window},
};

/// The most tenants of a request that are queried at the same time.
const TENANTS_AT_ONCE: usize = 8;

/// The parameters of a search, not checked yet. Zero means that the client gave no value.
#[derive(Debug, Default)]
pub(crate) struct SearchInput {
    pub(crate) query: String,
    pub(crate) tags: Vec<(String, String)>,
    pub(crate) min_duration_ms: u32,
    pub(crate) max_duration_ms: u32,
    pub(crate) limit: u32,
    pub(crate) spans_per_span_set: u32,
    pub(crate) times: Times,
    /// True if warnings become a [row](warning_entries) of the result.
    pub(crate) is_from_panel: bool,
}

impl Frontend {
    /// Returns the tenants that a header names. None means that there is no header. Errors:
    /// `Denied` if a tenant is required but missing; `Invalid`.
    pub(crate) fn tenants(&self, header: Option<&str>) -> Result<Tenants> {
        if self.multitenancy_enabled {
            Tenants::parse(header, self.settings.multi_tenant_queries_enabled)
        } else {
            Ok(Tenants::single())
        }
    }

    /// Checks the length of a TraceQL query. Errors: `Invalid`.
    pub(crate) fn check_query_size(&self, query: &str) -> Result<()> {
        let bytes_max = self.settings.max_query_expression_size_bytes;
        if bytes_max > 0 && query.len() > bytes_max {
            return Err(Error::invalid(format!(
                "TraceQL expression exceeds the configured maximum size of {bytes_max} bytes \
                 (query_frontend.max_query_expression_size_bytes)"
            )));
        }
        Ok(())
    }

    /// Returns the strictest value that the tenants have for a limit. 0 means no limit.
    pub(crate) fn strictest<T: Ord + Default>(
        &self,
        tenants: &Tenants,
        limit: impl Fn(QueryLimits) -> T,
    ) -> T {
        let zero = T::default();
        tenants
            .ids()
            .iter()
            .map(|tenant| limit(self.operations.limits(tenant)))
            .filter(|value| *value != zero)
            .min()
            .unwrap_or_default()
    }

    /// Returns the window of a search. Errors: `Invalid` if it is reversed or too long.
    pub(crate) fn window(&self, tenants: &Tenants, times: Times) -> Result<Window> {
        let length_max = self.search_duration_max(tenants);
        search_window(times, self.clock.now_unix_nano(), &self.settings, length_max)
    }

    /// Returns the longest window of a search. 0 means no limit.
    pub(crate) fn search_duration_max(&self, tenants: &Tenants) -> Duration {
        self.strictest(tenants, |limits| {
            own_or(limits.max_search_duration, self.settings.search.max_duration)
        })
    }

    /// Waits for a slot, then runs `ask` for each tenant. The answers are in the order of the
    /// tenants.
    pub(crate) async fn for_each_tenant<T, F: Future<Output = Result<T>>>(
        &self,
        tenants: &Tenants,
        ask: impl Fn(TenantId) -> F,
    ) -> Result<Vec<T>> {
        let _slot = self.queue.admit(&tenants.name()).await?;
        ask_each(tenants, ask).await
    }

    /// Works like [`for_each_tenant`](Self::for_each_tenant) for a [lookup](Class::Lookup).
    pub(crate) async fn look_up<T, F: Future<Output = Result<T>>>(
        &self,
        tenants: &Tenants,
        ask: impl Fn(TenantId) -> F,
    ) -> Result<Vec<T>> {
        let (answers, _slot) = self.look_up_keeping_slot(tenants, ask).await?;
        Ok(answers)
    }

    /// Works like [`look_up`](Self::look_up) but also returns the slot. For large
    /// answers: keep the slot until the answer is written, so that not too many of them are in
    /// memory.
    async fn look_up_keeping_slot<T, F: Future<Output = Result<T>>>(
        &self,
        tenants: &Tenants,
        ask: impl Fn(TenantId) -> F,
    ) -> Result<(Vec<T>, QuerySlot)> {
        let slot = self.queue.admit_as(&tenants.name(), Class::Lookup).await?;
        Ok((ask_each(tenants, ask).await?, slot))
    }

    /// Returns a sender of partial answers. `message` converts them to messages for `client`.
    pub(crate) fn client_progress<T: Found, M: Measured + 'static>(
        &self,
        tenants: &Tenants,
        client: PartSender<M>,
        message: impl Fn(T, ReadSoFar) -> M + Send + Sync + 'static,
    ) -> ClientProgress<T> {
        let pace = Pace::start(self.settings.stream_first_after, self.settings.stream_interval);
        ClientProgress::new(pace, tenants, client, self.answer_memory(), message)
    }

    /// Runs a search by TraceQL or by tags. If `client` is given, it receives partial answers too.
    pub(crate) async fn search(
        &self,
        tenants: &Tenants,
        input: SearchInput,
        client: Option<PartSender<tempo::SearchResponse>>,
    ) -> Result<Answer<tempo::SearchResponse>> {
        let is_from_panel = input.is_from_panel;
        let shown = ShownTraces {
            by_tags: input.query.is_empty(),
            left_pad: tenants
                .ids()
                .iter()
                .any(|tenant| self.operations.limits(tenant).left_pad_trace_ids),
        };
        let (request, order) = self.search_request(tenants, input)?;
        let limit = request.limit;
        // The longest traces are known only at the end, so their partial answers have none.
        let part_limit = if order.is_newest() { limit } else { 0 };
        let part = move |found, read: ReadSoFar| tempo::SearchResponse {
            traces: shown.of(merge::search::merge(vec![found], part_limit, order).traces),
            metrics: Some(merge::stats::partial_metrics(&read)),
        };
        let client = client.map(|client| self.client_progress(tenants, client, part));
        let results = self
            .for_each_tenant(tenants, |tenant| {
                let (request, progress) = (request.clone(), progress_of(&client, &tenant));
                async move {
                    let _running = self.metrics.search();
                    self.queries.search(&tenant, request, progress.as_ref()).await
                }
            })
            .await
            .map_err(as_search_error)?;
        let result = merge::search::merge(results, limit, order);
        let metrics = Some(merge::stats::search_metrics(&result.stats));
        let mut warnings = self.scan_warnings(tenants, request.window, &result.stats);
        warnings.extend(tenants_warning(tenants, || !finds_single_spans(&request.query)));
        let end_unix_nano = request.window.map_or(0, |window| window.end_unix_nano());
        let panel = is_from_panel.then_some(Panel { query: request.query, end_unix_nano });
        let message = tempo::SearchResponse { traces: shown.of(result.traces), metrics };
        Ok(Answer::new(message, result.stats, warnings, panel))
    }

    /// Returns the plan of a search for each tenant. With `analyze`, the search runs first.
    pub(crate) async fn explain_search(
        &self,
        tenants: &Tenants,
        input: SearchInput,
        analyze: bool,
    ) -> Result<String> {
        let (request, _) = self.search_request(tenants, input)?;
        let explained = self
            .for_each_tenant(tenants, |tenant| {
                let request = request.clone();
                async move { self.queries.explain_search(&tenant, request, analyze).await }
            })
            .await
            .map_err(as_search_error)?;
        Ok(explained.concat())
    }

    /// Converts a search to a request for the engine. Errors: `Invalid` if a limit is exceeded or
    /// the query cannot be parsed.
    fn search_request(
        &self,
        tenants: &Tenants,
        input: SearchInput,
    ) -> Result<(SearchRequest, TraceOrder)> {
        let settings = &self.settings.search;
        self.check_query_size(&input.query)?;
        if !input.query.is_empty() && !input.tags.is_empty() {
            return Err(Error::invalid(
                "invalid request: can't specify tags and q in the same query",
            ));
        }
        let durations = [input.min_duration_ms, input.max_duration_ms];
        let limit = if input.limit == 0 { settings.default_result_limit } else { input.limit };
        if settings.max_result_limit > 0 && limit > settings.max_result_limit {
            return Err(Error::invalid(format!(
                "limit {limit} exceeds max limit {} (query_frontend.search.max_result_limit)",
                settings.max_result_limit
            )));
        }
        let spans_max = settings.max_spans_per_span_set;
        let spans = if input.spans_per_span_set == 0 {
            settings.default_spans_per_span_set
        } else {
            input.spans_per_span_set
        };
        if spans_max > 0 && spans > spans_max {
            return Err(Error::invalid(format!(
                "spans per span set exceeds {spans_max}. received {spans} \
                 (query_frontend.search.max_spans_per_span_set)"
            )));
        }
        let window = self.window(tenants, input.times)?;

        let by_tags = input.query.is_empty();
        let mut order = TraceOrder::Newest;
        let query = if by_tags {
            let tags = input.tags.iter().map(|(key, value)| (key.as_str(), value.as_str()));
            logfmt::to_traceql(tags, durations[0], durations[1])
        } else {
            let parsed = skein_traceql::parse(&input.query).map_err(as_search_error)?;
            order = TraceOrder::of(&parsed)?;
            if durations == [0, 0] { input.query } else { of_durations(parsed, durations)? }
        };
        let request = SearchRequest {
            query,
            limit: limit as usize,
            spans_per_spanset: if by_tags { 1 } else { spans as usize },
            window: Some(window),
        };
        Ok((request, order))
    }

    /// Returns a trace, which is empty if no tenant has it. Keep the slot until the answer is
    /// written or begins to be sent, and the memory reservation until it is sent.
    pub(crate) async fn trace(
        &self,
        tenants: &Tenants,
        request: TraceRequest,
    ) -> Result<(TraceResult, QuerySlot)> {
        let ask = |tenant: TenantId| {
            let request = request.clone();
            async move { self.queries.trace_by_id(&tenant, request).await }
        };
        let (results, slot) = self.look_up_keeping_slot(tenants, ask).await?;
        Ok((merge::trace::merge(results)?, slot))
    }

    /// Returns two traces with a single turn. Two requests that each hold one slot and wait for a
    /// second could wait for ever.
    pub(crate) async fn two_traces(
        &self,
        tenants: &Tenants,
        requests: [TraceRequest; 2],
    ) -> Result<([TraceResult; 2], QuerySlot)> {
        let ask = |tenant: TenantId| {
            let [first, second] = requests.clone();
            async move {
                futures::try_join!(
                    self.queries.trace_by_id(&tenant, first),
                    self.queries.trace_by_id(&tenant, second)
                )
            }
        };
        let (results, slot) = self.look_up_keeping_slot(tenants, ask).await?;
        let (first, second) = results.into_iter().unzip();
        Ok(([merge::trace::merge(first)?, merge::trace::merge(second)?], slot))
    }
}

/// Returns the tenant of a request that cannot have several. `subject` names the request. Errors:
/// `Invalid`.
pub(crate) fn only_tenant<'a>(tenants: &'a Tenants, subject: &str) -> Result<&'a TenantId> {
    match tenants.ids() {
        [tenant] => Ok(tenant),
        _ => Err(Error::invalid(format!(
            "{subject} supports only one tenant at a time, not {}",
            tenants.name()
        ))),
    }
}

/// Runs `ask` for each tenant, for a request that has its slot. The answers are in the order of the
/// tenants.
pub(crate) async fn ask_each<T, F: Future<Output = Result<T>>>(
    tenants: &Tenants,
    ask: impl Fn(TenantId) -> F,
) -> Result<Vec<T>> {
    stream::iter(tenants.ids().iter().cloned().map(ask))
        .buffered(TENANTS_AT_ONCE)
        .try_collect()
        .await
}

/// Adds limits for the duration of traces to a search and returns it as text. `durations` has the
/// minimum and the maximum in milliseconds; 0 means no limit. Errors: `Invalid` for a metrics
/// query.
fn of_durations(mut query: Query, [min_ms, max_ms]: [u32; 2]) -> Result<String> {
    let QueryBody::Search(pipeline) = &mut query.body else {
        return Err(Error::invalid(
            "minDuration and maxDuration cannot be used with a metrics query: write { \
             traceDuration > 100ms } in q",
        ));
    };
    if let QueryBody::Search(durations) =
        skein_traceql::parse(&logfmt::to_traceql([], min_ms, max_ms))?.body
    {
        // Insert the limits directly after the first stage. There they keep or drop all spans that
        // this stage has found in a trace.
        durations.stages.into_iter().for_each(|stage| pipeline.stages.insert(1, stage));
    }
    Ok(query.to_string())
}

/// What an answer shows of the traces that a search has found. If the search is by tags, it shows
/// no spans. Some tenants want ids that always have 32 digits.
#[derive(Debug, Clone, Copy)]
struct ShownTraces {
    by_tags: bool,
    left_pad: bool,
}

impl ShownTraces {
    fn of(self, mut traces: Vec<tempo::TraceSearchMetadata>) -> Vec<tempo::TraceSearchMetadata> {
        for trace in &mut traces {
            if self.by_tags {
                trace.span_set = None;
                trace.span_sets.clear();
                trace.service_stats.clear();
            }
            if self.left_pad {
                trace.trace_id = format!("{:0>32}", trace.trace_id);
            }
        }
        traces
    }
}

/// Returns a tenant's own limit, or that of the settings if it is zero.
pub(crate) fn own_or(own: Duration, of_settings: Duration) -> Duration {
    if own.is_zero() { of_settings } else { own }
}

/// Adds Tempo's prefix for search errors to an `Invalid` error that lacks it.
fn as_search_error(error: Error) -> Error {
    let prefix = "invalid TraceQL query: ";
    if error.kind() == ErrorKind::Invalid && !error.message().starts_with(prefix) {
        error.context("invalid TraceQL query")
    } else {
        error
    }
}
