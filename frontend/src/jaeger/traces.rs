//! Finds the traces of a search, and fetches traces whole.
//!
//! In Jaeger, a matching span must start within the window. The engine finds traces that overlap a
//! window of whole seconds, which are a few more. So the traces at both ends are checked here.

use std::{collections::BTreeSet, ops::RangeInclusive, time::Duration};

use axum::http::StatusCode;
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::ready,
    stream::{self, BoxStream},
};
use skein_base::{
    clock::nanos,
    error::{Error, Result},
    tenant::TenantId,
    time::Window,
};
use skein_net::tenant::Tenants;
use skein_proto::{
    otlp::common::v1::{AnyValue, ArrayValue, KeyValue, any_value::Value},
    tempo::TraceSearchMetadata,
};
use skein_query::{
    SearchRequest, SearchResult, TraceFilter, TraceOrder, TraceRequest, TraceResult,
    warning::Warning,
};
use skein_spans::{TraceId, otlp::trace::TraceSpans};
use skein_traceql::{FieldExpr, SpansetExpr};

use super::{WARNINGS, filter::Conditions};
use crate::{
    Frontend,
    http::HttpError,
    merge,
    queue::{Class, QuerySlot},
    service::ask_each,
    window::{Times, trace_window},
};

/// The length of the window if a search has no start, and its number of traces if it has no limit.
const DEFAULT_LENGTH: Duration = Duration::from_secs(2 * 24 * 3600);
const DEFAULT_LIMIT: u32 = 100;

/// How many matching spans of each trace the engine returns. If one of them starts within the
/// window, the trace need not be read for the check.
const SPANS_SHOWN: usize = 3;
/// The first round asks for this many further traces, besides a quarter of the limit.
const SPARE_TRACES: usize = 16;
/// If too many traces fail the check, the next round asks for this many times as many.
const ROUND_FACTOR: usize = 8;

/// The most traces of a search that are read at the same time, and the most spans that they may
/// have together.
const TRACES_AT_ONCE: usize = 32;
const SPANS_AT_ONCE: usize = 100_000;
/// The most traces of unknown size that are read at the same time.
const UNKNOWN_TRACES_AT_ONCE: usize = 4;

/// How far before and after its known spans a trace is looked for. A search sees unindexed blocks
/// as far.
const MARGIN_SECONDS: u32 = 3600;

/// The most traces that a search returns.
#[derive(Debug, Clone, Copy)]
pub(super) enum Limit {
    Default,
    All,
    AtMost(u32),
}

/// A search whose parameters are checked.
pub(super) struct Search {
    /// A matching span passes all of these.
    filters: Vec<FieldExpr>,
    query: String,
    /// A matching span starts at one of these Unix nanoseconds.
    starts: RangeInclusive<u64>,
    /// None if `starts` is empty.
    window: Option<Window>,
    limit: usize,
    /// True if it is an error to reach `limit`.
    wants_all: bool,
}

impl Search {
    /// Applies defaults and limits. Both bounds of `times` are included. Errors: `Invalid`.
    pub(super) fn new(
        frontend: &Frontend,
        tenants: &Tenants,
        conditions: &Conditions,
        times: Times,
        limit: Limit,
    ) -> Result<Self> {
        let filters = conditions.filters()?;
        let stages = filters.iter().map(|filter| SpansetExpr::Filter(filter.clone()).to_string());
        let query = stages.collect::<Vec<_>>().join(" | ");
        frontend.check_query_size(&query)?;
        let now = frontend.clock.now_unix_nano();
        let now = now.saturating_sub(nanos(frontend.settings.query_end_cutoff));
        let default_length = allowed_nanos(frontend, tenants, DEFAULT_LENGTH);
        let end = times.end.unwrap_or(now);
        let start = times.start.unwrap_or(now.saturating_sub(default_length));
        // The limit for windows is for those that the client has chosen.
        let window = match times.start {
            _ if start > end => None,
            None => trace_window(Times::of_nanos(start, end.saturating_add(1)), reversed)?,
            Some(_) => {
                let end = times.end.map(|end| end.max(start.saturating_add(1)));
                Some(frontend.window(tenants, Times { end, ..times })?)
            }
        };
        let limit_max = match frontend.settings.search.max_result_limit {
            0 => u32::MAX,
            limit_max => limit_max,
        };
        let (limit, wants_all) = match limit {
            Limit::Default => (DEFAULT_LIMIT.min(limit_max), false),
            Limit::AtMost(limit) if limit <= limit_max => (limit, false),
            // Scripts write a huge limit to get all traces, which is fine while they are few enough.
            Limit::All | Limit::AtMost(_) => (limit_max.saturating_add(1), true),
        };
        Ok(Self { filters, query, starts: start..=end, window, limit: limit as usize, wants_all })
    }
}

/// Returns `length` in nanoseconds, or the longest window of searches if that is shorter.
pub(super) fn allowed_nanos(frontend: &Frontend, tenants: &Tenants, length: Duration) -> u64 {
    let length_max = frontend.search_duration_max(tenants);
    nanos(if length_max.is_zero() { length } else { length.min(length_max) })
}

fn reversed(_start_seconds: u32, _end_seconds: u32) -> Error {
    Error::invalid("the start must be before the end")
}

/// The traces that a request needs.
pub(super) struct Wanted {
    requests: Vec<TraceRequest>,
    at_once: usize,
}

impl Wanted {
    /// Asks for traces by their ids. `times` only choose the blocks. Errors: `Invalid`.
    pub(super) fn by_ids<'a>(ids: impl Iterator<Item = &'a str>, times: Times) -> Result<Self> {
        let end = times.end.map(|end| end.saturating_add(1));
        let window = trace_window(Times { end, ..times }, reversed)?;
        let request = |id| Ok(TraceRequest { id: TraceId::parse_hex(id)?, window, filter: None });
        let requests = ids.map(request).collect::<Result<_>>()?;
        Ok(Self { requests, at_once: UNKNOWN_TRACES_AT_ONCE })
    }

    pub(super) fn count(&self) -> usize {
        self.requests.len()
    }
}

/// Reads traces for one request. All of its questions share one slot in the queue.
pub(super) struct TraceReader<'a> {
    frontend: &'a Frontend,
    tenants: &'a Tenants,
    _slot: QuerySlot,
}

impl<'a> TraceReader<'a> {
    /// Waits for a slot. Errors: `Exhausted` if the queue is full.
    pub(super) async fn begin(
        frontend: &'a Frontend,
        tenants: &'a Tenants,
        class: Class,
    ) -> Result<Self> {
        Ok(Self {
            frontend,
            tenants,
            _slot: frontend.queue.admit_as(&tenants.name(), class).await?,
        })
    }

    /// Returns the warnings of the whole answer. Those about one trace are in its first span.
    pub(super) fn warnings(&self) -> Vec<Warning> {
        self.frontend.store_warnings(self.tenants, None)
    }

    /// Returns the newest matching traces. Errors: those of searches; `Invalid` if all are wanted
    /// and they are too many.
    pub(super) async fn find(&self, search: &Search) -> Result<Wanted> {
        let matches = match search.window {
            Some(window) => self.matches(search, window).await?,
            None => Vec::new(),
        };
        if search.wants_all && matches.len() == search.limit {
            let limit_max = search.limit - 1;
            return Err(Error::invalid(format!(
                "more than {limit_max} traces match: set a limit, or use a shorter time range \
                 (query_frontend.search.max_result_limit)"
            )));
        }
        let spans_max = matches.iter().map(|(_, spans)| *spans).max().unwrap_or(0);
        let at_once = (SPANS_AT_ONCE / spans_max.max(1)).clamp(1, TRACES_AT_ONCE);
        Ok(Wanted { requests: matches.into_iter().map(|(request, _)| request).collect(), at_once })
    }

    /// Returns the request for each matching trace, and its number of spans.
    async fn matches(&self, search: &Search, window: Window) -> Result<Vec<(TraceRequest, usize)>> {
        let mut asked = search.limit + search.limit / 4 + SPARE_TRACES;
        // Each round asks for more, so the window or the memory of queries runs out.
        loop {
            let found = self.overlapping(search, window, asked).await?;
            let checks: Vec<_> =
                found.traces.iter().map(|trace| self.checked(search, trace).boxed()).collect();
            let passed = stream::iter(checks).buffered(UNKNOWN_TRACES_AT_ONCE).boxed();
            let passed = passed.try_filter_map(|passed| ready(Ok(passed)));
            let passed: Vec<_> = passed.take(search.limit).try_collect().await?;
            if passed.len() == search.limit || found.traces.len() < asked {
                return Ok(passed);
            }
            asked = asked.saturating_mul(ROUND_FACTOR);
        }
    }

    async fn overlapping(
        &self,
        search: &Search,
        window: Window,
        limit: usize,
    ) -> Result<SearchResult> {
        let (query, window) = (search.query.clone(), Some(window));
        let request = SearchRequest { query, limit, spans_per_spanset: SPANS_SHOWN, window };
        let ask = |tenant: TenantId| {
            let request = request.clone();
            async move {
                let _running = self.frontend.metrics.search();
                self.frontend.queries.search(&tenant, request, None).await
            }
        };
        Ok(merge::search::merge(ask_each(self.tenants, ask).await?, limit, TraceOrder::Newest))
    }

    /// Returns None unless a matching span of `trace` starts within the window.
    async fn checked(
        &self,
        search: &Search,
        trace: &TraceSearchMetadata,
    ) -> Result<Option<(TraceRequest, usize)>> {
        if trace.start_time_unix_nano > *search.starts.end() {
            return Ok(None);
        }
        let id = TraceId::parse_hex(&trace.trace_id)?;
        let request = TraceRequest { id, window: Some(window_around(trace)), filter: None };
        if !has_shown_start(trace, &search.starts) && !self.has_match(search, &request).await? {
            return Ok(None);
        }
        let spans = trace.service_stats.values().map(|it| it.span_count as usize).sum();
        Ok(Some((request, spans)))
    }

    /// Returns true if a span of the trace passes all filters and starts within the window.
    async fn has_match(&self, search: &Search, trace: &TraceRequest) -> Result<bool> {
        let mut left: Option<BTreeSet<SpanKey>> = None;
        for matches in search.filters.iter().cloned() {
            let filter = TraceFilter { matches, levels_below: Some(0), levels_above: Some(0) };
            let found = self.one(TraceRequest { filter: Some(filter), ..trace.clone() }).await?;
            let mut passed = starting_within(&found.spans, &search.starts);
            passed.retain(|span| left.as_ref().is_none_or(|left| left.contains(span)));
            if passed.is_empty() {
                return Ok(false);
            }
            left = Some(passed);
        }
        Ok(true)
    }

    async fn one(&self, request: TraceRequest) -> Result<TraceResult> {
        let ask = |tenant: TenantId| {
            let request = request.clone();
            async move { self.frontend.queries.trace_by_id(&tenant, request).await }
        };
        merge::trace::merge(ask_each(self.tenants, ask).await?)
    }

    /// Returns the traces in their order. An unknown trace has no spans. Drop each trace before
    /// taking the next, so that only a few are in memory.
    pub(super) fn fetch(&self, wanted: Wanted) -> BoxStream<'_, Result<(TraceId, TraceResult)>> {
        let batches: Vec<Vec<TraceRequest>> =
            wanted.requests.chunks(wanted.at_once).map(<[_]>::to_vec).collect();
        let batches = stream::iter(batches).then(move |requests| self.several(requests));
        batches.map_ok(|traces| stream::iter(traces).map(Ok::<_, Error>)).try_flatten().boxed()
    }

    async fn several(&self, requests: Vec<TraceRequest>) -> Result<Vec<(TraceId, TraceResult)>> {
        let ask = |tenant: TenantId| {
            let requests = requests.clone();
            async move { self.frontend.queries.traces_by_id(&tenant, requests).await }
        };
        let mut of_tenants = ask_each(self.tenants, ask).await?;
        let mut traces = Vec::with_capacity(requests.len());
        for request in requests.iter().rev() {
            let parts = of_tenants.iter_mut().filter_map(Vec::pop).collect();
            let mut trace = merge::trace::merge(parts)?;
            if let Some(message) = merge::stats::cut_trace_message(&trace.stats) {
                trace.spans.change_first(|first| warn(&mut first.attributes, message))?;
            }
            traces.push((request.id, trace));
        }
        traces.reverse();
        Ok(traces)
    }

    /// Prepares a trace for an answer. Unless `is_raw`, spans that share an id get their own. A
    /// trace above `max_bytes_per_trace` is cut, and its first span gets a warning. Errors: 422 if
    /// not even one span fits.
    pub(super) fn adjust(
        &self,
        id: TraceId,
        trace: &mut TraceSpans,
        is_raw: bool,
    ) -> Result<(), HttpError> {
        if !is_raw {
            merge::shared_ids::separate(trace);
        }
        let bytes_max = self.frontend.strictest(self.tenants, |limits| limits.max_bytes_per_trace);
        if !merge::trace::exceeds(trace, bytes_max)? {
            return Ok(());
        }
        let all = trace.span_count();
        merge::trace::cut(trace, bytes_max)?;
        let too_large =
            format!("trace {} exceeds max_bytes_per_trace of {bytes_max}", id.to_short_hex());
        if trace.is_empty() {
            return Err(HttpError::new(StatusCode::UNPROCESSABLE_ENTITY, too_large));
        }
        let warning = format!("{too_large}: only {} of {all} spans are shown", trace.span_count());
        Ok(trace.change_first(|first| warn(&mut first.attributes, warning))?)
    }
}

/// Adds the fix to the error of an answer with many traces that does not fit into memory.
pub(super) fn with_advice(mut error: HttpError) -> HttpError {
    if error.status == StatusCode::TOO_MANY_REQUESTS {
        error.body += "; Jaeger's searches return whole traces, so request fewer of them";
    }
    error
}

fn warn(attributes: &mut Vec<KeyValue>, warning: String) {
    let warning = AnyValue { value: Some(Value::StringValue(warning)) };
    let known = attributes.iter_mut().find(|attribute| attribute.key == WARNINGS);
    if let Some(Value::ArrayValue(list)) = known.and_then(|it| it.value.as_mut()?.value.as_mut()) {
        return list.values.push(warning);
    }
    let list = AnyValue { value: Some(Value::ArrayValue(ArrayValue { values: vec![warning] })) };
    attributes.push(KeyValue { key: WARNINGS.into(), value: Some(list), ..KeyValue::default() });
}

fn has_shown_start(trace: &TraceSearchMetadata, starts: &RangeInclusive<u64>) -> bool {
    let mut shown = trace.span_sets.iter().flat_map(|set| &set.spans);
    shown.any(|span| starts.contains(&span.start_time_unix_nano))
}

/// The id, kind and start of a span. A client span and its server span may share the id.
type SpanKey = (u64, i32, u64);

fn starting_within(trace: &TraceSpans, starts: &RangeInclusive<u64>) -> BTreeSet<SpanKey> {
    let spans = trace.heads().iter().map(|head| head.outline);
    let within = spans.filter(|span| starts.contains(&span.start_unix_nano));
    within.map(|span| (span.span_id, span.kind, span.start_unix_nano)).collect()
}

/// Returns the window in which a found trace is fetched. Without one, each trace would be looked up
/// in all index segments of the tenant.
fn window_around(trace: &TraceSearchMetadata) -> Window {
    let start = u32::try_from(trace.start_time_unix_nano / 1_000_000_000).unwrap_or(u32::MAX);
    // The duration is cut off at 49 days.
    let length = if trace.duration_ms == u32::MAX { u32::MAX } else { trace.duration_ms / 1000 };
    Window {
        start_seconds: start.saturating_sub(MARGIN_SECONDS),
        end_seconds: start.saturating_add(length).saturating_add(MARGIN_SECONDS).min(u32::MAX - 1),
    }
}
