//! Compares trace by id, search, SQL, tag values and metrics with the model. Jobs go on meanwhile, so
//! each answer is judged by itself.

use std::collections::{BTreeMap, BTreeSet};

use arrow::{
    array::{AsArray, RecordBatch},
    compute::cast,
    datatypes::DataType,
};
use futures::TryStreamExt;
use skein_base::{
    error::{Error, ErrorKind, Result},
    time::intervals::Intervals,
};
use skein_engine::service::SqlService;
use skein_proto::otlp::common::v1::any_value::Value;
use skein_query::{MetricsRequest, QueryService, SearchRequest, TagValuesRequest, TraceRequest};
use skein_spans::TraceId;
use skein_testkit::random::Random;

use crate::{
    model::{Fate, Presence, REDACTED, Span, Tenant, Trace},
    process::Reader,
    spans::{USER, amount_of, name_of, otlp_span},
    store::INJECTED,
    time::{DAY, HOUR, MINUTE, shown},
    traffic::TRACE_SPANS_MAX,
};

/// The reasons for which a query may fail.
#[derive(Clone, Default)]
pub struct Excuses {
    pub is_store_failing: bool,
    /// The path of a corrupt or lost object, and the id of its block or segment.
    pub names: Vec<String>,
}

impl Excuses {
    pub fn accept(&self, what: &str, error: &Error) {
        let text = error.to_string();
        let is_injected = text.contains(INJECTED) || error.kind() == ErrorKind::Unavailable;
        assert!(
            self.is_store_failing && is_injected || self.names.iter().any(|it| text.contains(it)),
            "{what} has failed without naming a corrupt object: {text}"
        );
    }
}

/// Compares the fields of a span in an answer with the model, and returns them if they differ.
type Comparison = Box<dyn Fn(&Trace, &Span) -> Result<(), String>>;

/// A span in an answer, with those of its fields that the answer has.
struct Row {
    trace: u128,
    span: u64,
    fields: Option<Comparison>,
}

/// The choices of one round of queries.
pub struct Questions {
    traces: Vec<u128>,
    search: Search,
    pub asks_last_hour: bool,
}

#[derive(Clone)]
pub enum Search {
    All,
    Errors,
    User(String),
}

impl Search {
    pub fn text(&self) -> String {
        match self {
            Self::All => "{ }".into(),
            Self::Errors => "{ status = error }".into(),
            Self::User(user) => format!("{{ span.{USER} = \"{user}\" }}"),
        }
    }

    /// Returns whether the span has to match, if it is there.
    fn matches(&self, trace: &Trace, span: &Span) -> bool {
        match self {
            Self::All => true,
            Self::Errors => span.is_error,
            Self::User(user) => trace.user == *user && trace.may_show(span, user),
        }
    }
}

impl Questions {
    pub fn draw(random: &mut Random, model: &Tenant, subject: Option<u128>) -> Self {
        let all: Vec<&Trace> = model.traces.values().collect();
        let any = (!all.is_empty()).then(|| random.pick(&all));
        let search = match (random.below(3), any) {
            (0, _) => Search::Errors,
            (1, Some(trace)) => Search::User(trace.user.clone()),
            _ => Search::All,
        };
        let traces = any.map(|trace| trace.id).into_iter().chain(subject).collect();
        Self { traces, search, asks_last_hour: random.one_in(3) }
    }
}

pub struct Check<'a> {
    pub reader: &'a Reader,
    /// The name of the reader in messages.
    pub who: &'a str,
    pub model: &'a Tenant,
    pub excuses: &'a Excuses,
    pub now: u64,
}

impl Check<'_> {
    /// Returns true if rollup tables alone have answered a query.
    pub async fn all(&self, questions: &Questions) -> bool {
        self.sql().await;
        for &id in &questions.traces {
            self.trace_by_id(id).await;
        }
        self.search(&questions.search).await;
        self.tag_values().await;
        let starts = self.model.traces.values().map(|trace| trace.spans[0].start);
        let first = starts.fold(self.now - 60 * DAY, u64::min);
        let days = Intervals::of_range(first, self.now + DAY, 6 * HOUR).unwrap();
        self.metrics("{ }", days, true).await;
        if questions.asks_last_hour {
            let hour = Intervals::of_range(self.now - HOUR, self.now, 5 * MINUTE).unwrap();
            let (has_gaps, _) = self.metrics("{ span.amount > 0 }", hour, false).await;
            assert!(
                !has_gaps || self.now < self.model.recent_gaps_until,
                "{}: metrics of the last hour are partial",
                self.who
            );
        }
        // Only rollup tables can answer this filter, which all spans pass.
        !questions.asks_last_hour && self.metrics("{ duration >= 0s }", days, false).await.1
    }

    /// Returns None after an error that has an excuse.
    async fn ask<T>(&self, what: &str, query: impl Future<Output = Result<T>>) -> Option<T> {
        let answer = self.reader.query(&self.model.id, query).await;
        answer
            .inspect_err(|error| self.excuses.accept(&format!("{}: {what}", self.who), error))
            .ok()
    }

    /// Asserts that `rows` are just the spans that match, each once and with the right fields.
    fn compare(&self, what: &str, rows: Vec<Row>, matches: impl Fn(&Trace, &Span) -> bool) {
        let (model, what) = (self.model, format!("{}: {what} of {}", self.who, self.model.id));
        let mut found = BTreeSet::new();
        for Row { trace, span, fields } in rows {
            let known = model.traces.get(&trace);
            let known = known.and_then(|it| Some((it, it.spans.iter().find(|it| it.id == span)?)));
            let Some((trace, span)) = known else {
                panic!(
                    "{what} has span {span} of trace {trace:x}: never sent, or past its retention"
                )
            };
            let id = span.id;
            assert!(found.insert(id), "{what} has span {id} twice: {trace:?}");
            let may_be_there =
                matches(trace, span) && model.presence(trace, span) > Presence::Forbidden;
            assert!(may_be_there, "{what} must not have span {id}: {trace:?}");
            if let Some(Err(wrong)) = fields.map(|compare| compare(trace, span)) {
                panic!("{what} has wrong values in span {id}: {wrong}\n{trace:?}");
            }
        }
        for trace in model.traces.values() {
            let spans = || trace.spans.iter().filter(|span| matches(trace, span));
            for span in spans().filter(|span| !found.contains(&span.id)) {
                let id = span.id;
                let is_required = model.presence(trace, span) == Presence::Required;
                assert!(!is_required, "{what} lacks span {id}: {trace:?}");
                let is_torn = spans().any(|it| it.sent == span.sent && found.contains(&it.id));
                assert!(
                    !is_torn,
                    "{what} lacks span {id}, but not the rest of its request: {trace:?}"
                );
            }
        }
    }

    async fn trace_by_id(&self, id: u128) {
        let request = TraceRequest::whole(TraceId(id.to_be_bytes()));
        let query = self.reader.engine.trace_by_id(&self.model.id, request);
        let Some(answer) = self.ask("trace by id", query).await else { return };
        let scopes = answer.resource_spans().unwrap().into_iter().flat_map(|it| it.scope_spans);
        let rows = scopes.flat_map(|scope| scope.spans).map(|mut found| {
            found.attributes.sort_by(|a, b| a.key.cmp(&b.key));
            found.status.take_if(|status| *status == Default::default());
            let user = match found.attributes.get(1).and_then(|it| it.value.clone()?.value) {
                Some(Value::StringValue(user)) => user,
                _ => String::new(),
            };
            let trace = u128::from_be_bytes(found.trace_id[..].try_into().unwrap());
            let span = u64::from_be_bytes(found.span_id[..].try_into().unwrap());
            let fields = move |trace: &Trace, span: &Span| {
                let is_right =
                    trace.may_show(span, &user) && found == otlp_span(trace.id, &user, span);
                if is_right { Ok(()) } else { Err(format!("{found:?}")) }
            };
            Row { trace, span, fields: Some(Box::new(fields)) }
        });
        self.compare("trace by id", rows.collect(), |trace, _| trace.id == id);
    }

    /// Returns the traces that were found.
    pub async fn search(&self, search: &Search) -> Option<BTreeSet<u128>> {
        let query = search.text();
        let request = SearchRequest {
            query: query.clone(),
            limit: 10_000,
            spans_per_spanset: 100,
            window: None,
        };
        let answer =
            self.ask(&query, self.reader.engine.search(&self.model.id, request, None)).await?;
        let (mut traces, mut rows) = (BTreeSet::new(), Vec::new());
        for found in &answer.traces {
            let trace = hex(&found.trace_id);
            assert!(traces.insert(trace), "{}: {query} finds trace {trace:x} twice", self.who);
            let spans = found.span_sets.iter().flat_map(|set| &set.spans);
            rows.extend(spans.map(|it| Row { trace, span: hex(&it.span_id) as u64, fields: None }));
        }
        // An oversized trace must be found, but shows only one part. The warning names one such trace.
        let named = answer.stats.oversized_trace.map(|id| u128::from_be_bytes(id.0));
        let may_be_part = |trace: &Trace| {
            let sent: u64 = trace.spans.iter().map(|span| 1 + span.copies).sum();
            traces.contains(&trace.id)
                && named.is_some_and(|id| id == trace.id || sent > TRACE_SPANS_MAX as u64)
        };
        let returned: BTreeSet<u64> = rows.iter().map(|row| row.span).collect();
        self.compare(&query, rows, |trace, span| {
            search.matches(trace, span) && (returned.contains(&span.id) || !may_be_part(trace))
        });
        Some(traces)
    }

    async fn sql(&self) {
        let model = self.model;
        let is_required = |trace: &Trace| {
            trace.spans.iter().any(|span| model.presence(trace, span) == Presence::Required)
        };
        // An attribute is a column only while a span has it.
        let has_attributes = model.traces.values().any(is_required);
        let text = format!(
            "SELECT trace_id, span_id, name, status, CAST(start_time AS BIGINT), duration_nanos{} FROM spans",
            if has_attributes { r#", "span.amount", "span.user""# } else { "" }
        );
        let query = async {
            let rows = self.reader.engine.prepare(&model.id, &text).await?.run(None).await?;
            rows.batches.try_collect::<Vec<_>>().await
        };
        let Some(batches) = self.ask("SQL", query).await else { return };
        let rows = batches.iter().flat_map(texts_of).map(|texts| {
            let (trace, span) = (hex(&texts[0]), hex(&texts[1]) as u64);
            let fields = move |trace: &Trace, span: &Span| {
                let numbers = [span.start as i64, span.duration as i64, amount_of(span)];
                let is_right = texts[2..4] == [name_of(span), status_of(span)]
                    && texts[4..]
                        .iter()
                        .zip(numbers)
                        .all(|(text, it)| text.parse::<i64>() == Ok(it))
                    && texts.get(7).is_none_or(|user| trace.may_show(span, user));
                if is_right { Ok(()) } else { Err(format!("{texts:?}")) }
            };
            Row { trace, span, fields: Some(Box::new(fields)) }
        });
        self.compare("SQL", rows.collect(), |_, _| true);
    }

    async fn tag_values(&self) {
        let (model, who) = (self.model, self.who);
        let request = TagValuesRequest { tag: format!("span.{USER}"), ..Default::default() };
        let query = self.reader.engine.tag_values(&model.id, request, None);
        let Some(answer) = self.ask("tag values", query).await else { return };
        let mut listed = BTreeSet::new();
        for value in answer.values.iter().map(|it| it.value.as_str()) {
            assert!(listed.insert(value), "{who}: the tag value {value} is listed twice");
            // Index segments may list the values of downsampled traces until they expire.
            // Tag values come from all copies of a span, so a masked one adds its placeholder.
            let is_known = |trace: &Trace| {
                let has_value = |span: &Span| {
                    trace.may_show(span, value) || span.has_masked_copy && value == REDACTED
                };
                trace.fate != Fate::Deleted && trace.spans.iter().any(has_value)
            };
            let own: Vec<_> = model.traces.values().filter(|it| it.user == value).collect();
            assert!(
                model.traces.values().any(is_known),
                "{who}: the tag value {value} of {} must not be listed: {own:?}",
                model.id
            );
        }
        for trace in model.traces.values() {
            let is_required = |span: &&Span| model.presence(trace, span) == Presence::Required;
            for span in trace.spans.iter().filter(is_required) {
                let is_masked = trace.fate == Fate::Masked || span.has_arrived_masked;
                let value = if is_masked { REDACTED } else { &trace.user };
                assert!(
                    listed.contains(value),
                    "{who}: the tag value {value} of {} is missing: {trace:?}",
                    model.id
                );
            }
        }
    }

    /// Returns whether the answer is partial, and whether it has spans although none was scanned.
    async fn metrics(
        &self,
        filter: &str,
        intervals: Intervals,
        uses_rollups: bool,
    ) -> (bool, bool) {
        let (model, text) = (self.model, format!("{filter} | count_over_time() by (status)"));
        let request = MetricsRequest::new(&text, intervals);
        let query = self.reader.engine.metrics(&model.id, request, None);
        let Some(answer) = self.ask(&text, query).await else { return (false, false) };
        // An answer that does not call itself an estimate must be as exact as one from rollups.
        let uses_rollups =
            uses_rollups || answer.stats.scans_estimated + answer.stats.scans_with_gaps == 0;
        let end_of = |span: &Span| span.start.div_ceil(intervals.step()) * intervals.step();
        // By the end of the interval and the status: the count, and its bounds.
        let mut counts: BTreeMap<(u64, bool), [f64; 3]> = BTreeMap::new();
        for series in &answer.series {
            let is_error = format!("{:?}", series.labels).contains("error");
            for sample in series.samples.iter().filter(|sample| sample.value != 0.) {
                let end = sample.timestamp_ms as u64 * 1_000_000;
                counts.entry((end, is_error)).or_default()[0] += sample.value;
            }
        }
        for trace in model.traces.values() {
            let is_within =
                |it: &&Span| it.start > intervals.start() && it.start <= intervals.end();
            for span in trace.spans.iter().filter(is_within) {
                let (least, most) = model.count(trace, span, uses_rollups);
                let bounds = counts.entry((end_of(span), span.is_error)).or_default();
                (bounds[1], bounds[2]) = (bounds[1] + least, bounds[2] + most);
            }
        }
        for (key @ (end, is_error), [count, least, most]) in counts {
            let has =
                |it: &&Trace| it.spans.iter().any(|span| (end_of(span), span.is_error) == key);
            assert!(
                (least..=most).contains(&count),
                "{}: {text} of {} counts {count} instead of {least} to {most}, up to {}, errors: {is_error}\n{}",
                self.who,
                model.id,
                shown(end),
                model.traces.values().filter(has).map(|it| format!("{it:?}\n")).collect::<String>(),
            );
        }
        let has_spans = answer.series.iter().flat_map(|it| &it.samples).any(|it| it.value > 0.);
        let stats = answer.stats;
        (stats.scans_with_gaps > 0, has_spans && stats.row_groups + stats.row_groups_cached == 0)
    }
}

fn hex(text: &str) -> u128 {
    u128::from_str_radix(text, 16).unwrap()
}

fn status_of(span: &Span) -> &'static str {
    if span.is_error { "error" } else { "unset" }
}

pub fn texts_of(batch: &RecordBatch) -> Vec<Vec<String>> {
    let columns: Vec<_> =
        batch.columns().iter().map(|it| cast(it, &DataType::Utf8).unwrap()).collect();
    let row = |row| columns.iter().map(|it| it.as_string::<i32>().value(row).to_owned()).collect();
    (0..batch.num_rows()).map(row).collect()
}
