//! Why a query found nothing: matches of another time, or the first condition that no span meets,
//! with the name or value that was probably meant. Also names attributes that leave a column empty,
//! and patterns after `!~` that exclude nothing.

use std::time::Duration;

use futures::future::join_all;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use skein_base::{
    clock::{Clock, SystemClock, format_rfc3339},
    error::ErrorKind,
};
use skein_config::walk::closest;
use skein_traceql::{
    CompareOp, FieldExpr, FieldRef, Form, Intrinsic, MetricsExpr, MetricsFunction, Pipeline, Query,
    QueryBody, SpansetExpr, SpansetOp, Stage, Static,
};

use super::{
    Question,
    answer::{attributes, integer, list, shown, text},
    parsed,
    series::function_of,
};
use crate::{http::Api, table};

/// How long the search for a reason may take. If it finds none in this time, no reason is shown.
const PATIENCE: Duration = Duration::from_secs(2);
/// The most conditions that are tried one by one.
const CONDITIONS_MAX: usize = 8;
/// The most values that are listed.
const LISTED_MAX: usize = 5;
/// The greatest width at which a value is shown.
const LISTED_WIDTH_MAX: usize = 40;
/// The length of the window of a metrics query without a start.
const METRICS_NANOS: u64 = 3_600 * SECOND_NANOS;
const SECOND_NANOS: u64 = 1_000_000_000;

/// The words for `status` and `kind` in TraceQL.
const STATUSES: [&str; 3] = ["ok", "unset", "error"];
const KINDS: [&str; 6] = ["server", "client", "internal", "producer", "consumer", "unspecified"];
/// The attributes with the status code of an answer over HTTP.
const HTTP_CODES: [&str; 2] = ["span.http.response.status_code", "span.http.status_code"];

/// Attributes that OpenTelemetry has renamed: the old name, then the new one.
const RENAMED: &[(&str, &str)] = &[
    ("db.name", "db.namespace"),
    ("db.operation", "db.operation.name"),
    ("db.statement", "db.query.text"),
    ("db.system", "db.system.name"),
    ("deployment.environment", "deployment.environment.name"),
    ("http.client_ip", "client.address"),
    ("http.host", "server.address"),
    ("http.method", "http.request.method"),
    ("http.scheme", "url.scheme"),
    ("http.status_code", "http.response.status_code"),
    ("http.target", "url.path"),
    ("http.url", "url.full"),
    ("http.user_agent", "user_agent.original"),
    ("net.peer.name", "server.address"),
    ("net.peer.port", "server.port"),
];

/// Returns the reason why `question` has an empty answer, or None if none is found soon.
pub(super) async fn reason(api: &Api, question: &Question) -> Option<String> {
    let reason = tokio::time::timeout(PATIENCE, find(api, question)).await.ok().flatten()?;
    let crashed = tokio::time::timeout(PATIENCE, crashed_requests(api, question)).await;
    Some(reason + crashed.ok().flatten().unwrap_or_default())
}

/// Returns advice on an attribute in `by (…)` or `select(…)` that no span in `answer` has, if no
/// other span has it either.
pub(super) async fn unknown_attribute(
    api: &Api,
    question: &Question,
    query: &Query,
    answer: &Value,
) -> Option<String> {
    let field = empty_columns(query, answer).into_iter().next()?;
    let meant = meant(api, question.window, field.clone());
    tokio::time::timeout(PATIENCE, meant).await.ok().flatten()
}

/// Returns advice on a condition with `!~` whose pattern matches no whole text, but parts of some.
pub(super) async fn idle_negation(api: &Api, question: &Question, query: &Query) -> Option<String> {
    let pipeline = match &query.body {
        QueryBody::Search(pipeline) => pipeline,
        QueryBody::Metrics(metrics) => pipeline_of(metrics)?,
    };
    let advice = async {
        for condition in conditions_of(pipeline).into_iter().take(CONDITIONS_MAX) {
            let FieldExpr::Match { negated: true, pattern, .. } = condition else { continue };
            let Some((field, _)) = comparison(condition) else { continue };
            let values = stored_values(api, question.window, field).await?;
            let regex = skein_traceql::compile_pattern(pattern).ok()?;
            if !values.iter().any(|value| regex.is_match(&value.text))
                && let Some(near) = other_pattern(pattern, &values)
            {
                return Some(format!(
                    "{condition} excludes nothing, because !~ compares the whole text: did you mean {field} !~ {near:?}?"
                ));
            }
        }
        None
    };
    tokio::time::timeout(PATIENCE, advice).await.ok().flatten()
}

/// Returns the attributes that `query` groups by or selects, and that have no value in `answer`.
fn empty_columns(query: &Query, answer: &Value) -> Vec<FieldExpr> {
    let (fields, found) = match &query.body {
        QueryBody::Metrics(metrics) => {
            let by = function_of(metrics).map(MetricsFunction::by).unwrap_or_default();
            let labels =
                list(answer, "series").iter().flat_map(|series| attributes(series, "labels"));
            (by.iter().collect::<Vec<_>>(), labels.collect::<Vec<_>>())
        }
        QueryBody::Search(pipeline) => {
            let selected = pipeline.stages.iter().filter_map(|stage| match stage {
                Stage::Select(fields) => Some(fields),
                _ => None,
            });
            let sets = list(answer, "traces").iter().flat_map(|trace| list(trace, "spanSets"));
            let spans = sets.flat_map(|set| list(set, "spans"));
            let found = spans.flat_map(|span| attributes(span, "attributes")).collect();
            (selected.flatten().collect(), found)
        }
    };
    let is_empty = |field: &&FieldRef| {
        let (whole, key) = (field.to_string(), field.attribute_key());
        // A group without a value has the label `nil`.
        !found.iter().any(|(name, value)| (*name == whole || name == key) && shown(value) != "nil")
    };
    let attributes = fields.into_iter().filter(|field| matches!(field, FieldRef::Attribute { .. }));
    attributes.filter(is_empty).map(|field| FieldExpr::Field(field.clone())).collect()
}

async fn find(api: &Api, question: &Question) -> Option<String> {
    let query = skein_traceql::parse(&question.query).ok()?;
    let (pipeline, is_metric) = match &query.body {
        QueryBody::Search(pipeline) => (pipeline, false),
        QueryBody::Metrics(metrics) => (pipeline_of(metrics)?, true),
    };
    let (mut start, end) = question.window;
    if is_metric && start.is_none() {
        let end = end.unwrap_or_else(|| SystemClock.now_unix_nano());
        start = Some(end.saturating_sub(METRICS_NANOS));
    }
    // A look at all time can be slow. Leave time for the other reasons.
    let older = other_time(api, pipeline, start, end, is_metric);
    if let Ok(Some(advice)) = tokio::time::timeout(PATIENCE * 3 / 4, older).await {
        return Some(advice);
    }
    let measured = match &query.body {
        QueryBody::Metrics(metrics) => function_of(metrics).and_then(measured_field),
        QueryBody::Search(_) => None,
    };
    if let Some(field) = measured
        && let Some(reason) = meant(api, (start, end), FieldExpr::Field(field.clone())).await
    {
        return Some(reason);
    }
    let conditions = conditions_of(pipeline);
    // The query has only this condition, and its answer is known to be empty. So no search is
    // needed to find out that no span meets the condition.
    if let ([only], 1) = (conditions.as_slice(), pipeline.stages.len()) {
        return meant(api, (start, end), (*only).clone()).await;
    }
    for condition in conditions.iter().take(CONDITIONS_MAX) {
        let alone = newest(format!("{{ {condition} }}"), (start, end));
        if alone.trace_ids(api).await.ok()?.is_empty() {
            let reason = meant(api, (start, end), (*condition).clone()).await;
            return Some(reason.unwrap_or_else(|| format!("no span has {condition}")));
        }
    }
    let test = pipeline.stages.iter().find(|stage| matches!(stage, Stage::Aggregate(_)));
    match test {
        Some(test) if conditions.len() < 2 => Some(format!("spans match, but no trace has {test}")),
        _ if conditions.len() < 2 => {
            measured.map(|field| format!("spans match, but none has a number in {field}"))
        }
        _ => Some("each condition finds spans, but nothing meets all of them".to_owned()),
    }
}

/// Returns the pipeline that selects the spans of a metrics query, or None for arithmetic over
/// several.
fn pipeline_of(metrics: &MetricsExpr) -> Option<&Pipeline> {
    match metrics {
        MetricsExpr::Pipeline { pipeline, .. } => Some(pipeline),
        MetricsExpr::SecondStages { input, .. } => pipeline_of(input),
        MetricsExpr::Scalar(_) | MetricsExpr::Binary { .. } => None,
    }
}

/// Returns the field whose numbers a metrics function takes.
fn measured_field(function: &MetricsFunction) -> Option<&FieldRef> {
    match function {
        MetricsFunction::OverTime { field, .. }
        | MetricsFunction::QuantileOverTime { field, .. } => Some(field),
        _ => None,
    }
}

/// Returns the search for the newest trace that `query` finds.
fn newest(query: String, window: (Option<u64>, Option<u64>)) -> Question {
    Question { query, window, limit: Some(1), spans_per_spanset: Some(1), ..Question::default() }
}

async fn has_match(api: &Api, query: String, window: (Option<u64>, Option<u64>)) -> bool {
    newest(query, window).trace_ids(api).await.is_ok_and(|found| !found.is_empty())
}

/// Returns a further sentence if `question` asks for an HTTP code, and failed requests have none.
/// Some frameworks record no code if the application throws an exception.
async fn crashed_requests(api: &Api, question: &Question) -> Option<&'static str> {
    let code = HTTP_CODES.into_iter().find(|code| question.query.contains(code))?;
    let crashed = format!("{{ kind = server && status = error && {code} = nil }}");
    let is_missed = has_match(api, crashed, question.window).await
        && has_match(api, format!("{{ {code} != nil }}"), question.window).await;
    is_missed.then_some(". Some failed requests have no HTTP code: status = error finds them")
}

/// Returns advice if `pipeline` has matches that are older than the query has looked for. Without a
/// `start`, the query has looked as far back as the server allows.
async fn other_time(
    api: &Api,
    pipeline: &Pipeline,
    start: Option<u64>,
    end: Option<u64>,
    is_metric: bool,
) -> Option<String> {
    let all_time = newest("{ false }".to_owned(), (Some(SECOND_NANOS), None));
    let is_limited =
        all_time.trace_ids(api).await.is_err_and(|error| error.kind() == ErrorKind::Invalid);
    if !is_limited {
        let before = newest(pipeline.to_string(), (None, Some(start?)));
        let answer = parsed(&before.search(api, &before.query).await.ok()?).ok()?;
        let trace = list(&answer, "traces").first()?;
        let span = list(list(trace, "spanSets").first()?, "spans").first()?;
        // Without an end, a metrics query goes up to now. This may be longer than the server allows.
        let window = if is_metric {
            hour_up_to(integer(span, "startTimeUnixNano"))
        } else {
            format!("--start '{}'", table::seconds(integer(trace, "startTimeUnixNano")))
        };
        return Some(format!("the newest match is older: {window} finds it"));
    }
    // The server limits the window of searches, but not that of SQL.
    let statement = format!(
        "SELECT CAST(max(start_time) AS BIGINT) AS time FROM traceql('{}') WHERE CAST(start_time AS BIGINT) < {}",
        pipeline.to_string().replace('\'', "''"),
        start.or(end).unwrap_or_else(|| SystemClock.now_unix_nano())
    );
    let asked = serde_json::json!({ "query": statement });
    let answer = api.post_json("/api/sql", &asked, "application/json").await.ok()?;
    let time = parsed(&answer.whole().await.ok()?).ok()?.get(0)?.get("time")?.as_u64()?;
    let limit = match start {
        None => " than this server looks back (query_frontend.search.max_duration)",
        Some(_) => "",
    };
    Some(format!("the newest match is older{limit}: {} finds it", hour_up_to(time)))
}

/// Returns the arguments for the hour that ends with the minute of `unix_nano`.
fn hour_up_to(unix_nano: u64) -> String {
    let end = (unix_nano + 1).next_multiple_of(60 * SECOND_NANOS);
    let start = end.saturating_sub(METRICS_NANOS);
    format!("--start '{}' --end '{}'", table::seconds(start), table::seconds(end))
}

/// Returns the conditions that must all be met, though not always by the same span.
fn conditions_of(pipeline: &Pipeline) -> Vec<&FieldExpr> {
    let mut found = Vec::new();
    for stage in &pipeline.stages {
        if let Stage::Spansets(spansets) = stage {
            of_spansets(spansets, &mut found);
        }
    }
    found
}

fn of_spansets<'a>(spansets: &'a SpansetExpr, found: &mut Vec<&'a FieldExpr>) {
    match spansets {
        SpansetExpr::Filter(expr) => of_filter(expr, found),
        SpansetExpr::Pipeline(pipeline) => found.extend(conditions_of(pipeline)),
        SpansetExpr::Binary { op: SpansetOp::Or, .. } => {}
        // `{ a } !> { b }` also matches if no span meets `a`.
        SpansetExpr::Binary {
            op: SpansetOp::Structural { form: Form::Negated, .. }, rhs, ..
        } => of_spansets(rhs, found),
        SpansetExpr::Binary { lhs, rhs, .. } => {
            of_spansets(lhs, found);
            of_spansets(rhs, found);
        }
    }
}

fn of_filter<'a>(expr: &'a FieldExpr, found: &mut Vec<&'a FieldExpr>) {
    match expr {
        FieldExpr::And(lhs, rhs) => {
            of_filter(lhs, found);
            of_filter(rhs, found);
        }
        FieldExpr::Literal(_) => {}
        condition => found.push(condition),
    }
}

/// Returns what may have been meant by a condition that no span meets, or None if nothing better is
/// known.
async fn meant(
    api: &Api,
    window: (Option<u64>, Option<u64>),
    condition: FieldExpr,
) -> Option<String> {
    let (field, wanted) = comparison(&condition)?;
    if let FieldRef::Intrinsic(Intrinsic::Status | Intrinsic::Kind) = field {
        return other_word(api, window, field, &condition).await;
    }
    let values = stored_values(api, window, field).await?;
    if !values.is_empty() {
        return match &condition {
            FieldExpr::Match { .. } if values.iter().all(|value| !value.is_text) => Some(format!(
                "{field} is not text, so no pattern matches: compare it with =, < or >"
            )),
            FieldExpr::Match { negated: false, pattern, .. } => other_pattern(pattern, &values)
                .map(|near| {
                    format!("=~ compares the whole text: did you mean {field} =~ {near:?}?")
                }),
            _ => other_value(field, wanted?, &values),
        };
    }
    let FieldRef::Attribute { name, .. } = field else { return None };
    let path = "/api/v2/search/tags";
    let answer =
        parsed(&api.get(path, &parameters_of(window), "application/json").await.ok()?).ok()?;
    Some(match other_name(&field.to_string(), name, &names(&answer)) {
        Some(near) => format!("no span has the attribute {field}: did you mean {near}?"),
        None => format!("no span has the attribute {field}"),
    })
}

/// Returns the values that spans have for `field`, or None if the server does not answer.
async fn stored_values(
    api: &Api,
    window: (Option<u64>, Option<u64>),
    field: &FieldRef,
) -> Option<Vec<StoredValue>> {
    let path = format!("/api/v2/search/tag/{}/values", escaped(&field.to_string()));
    let answer =
        parsed(&api.get(&path, &parameters_of(window), "application/json").await.ok()?).ok()?;
    Some(list(&answer, "tagValues").iter().map(StoredValue::of).collect())
}

/// Returns a window as parameters of the tag API, which takes no end without a start.
fn parameters_of(window: (Option<u64>, Option<u64>)) -> Vec<(&'static str, String)> {
    let (Some(start), end) = window else { return Vec::new() };
    let end = end.unwrap_or_else(|| SystemClock.now_unix_nano());
    vec![("start", format_rfc3339(start)), ("end", format_rfc3339(end))]
}

/// Explains why no span meets `condition`, which is about `status` or `kind`. Names the words that
/// spans do have. The tag API lists all words of the language, also unused ones, so each word needs
/// a search.
async fn other_word(
    api: &Api,
    window: (Option<u64>, Option<u64>),
    field: &FieldRef,
    condition: &FieldExpr,
) -> Option<String> {
    let words: &[&str] = match field {
        FieldRef::Intrinsic(Intrinsic::Status) => &STATUSES,
        _ => &KINDS,
    };
    let finds = async |query: String| has_match(api, query, window).await;
    let is_there =
        join_all(words.iter().map(|word| finds(format!("{{ {field} = {word} }}")))).await;
    let there: Vec<&str> = words
        .iter()
        .zip(is_there)
        .filter(|(_, is_there)| *is_there)
        .map(|(word, _)| *word)
        .collect();
    if there.is_empty() {
        return Some("there are no spans in this time".to_owned());
    }
    let reason = format!("no span has {condition}: all have {}", there.join(" or "));
    if condition.to_string() != "status = error" {
        return Some(reason);
    }
    // Some programs only note the code of a failed request.
    for name in HTTP_CODES {
        let failures = format!("{{ {name} >= 400 }}");
        if finds(failures.clone()).await {
            return Some(format!("{reason}. Requests with an HTTP error: {failures}"));
        }
    }
    Some(reason)
}

/// Returns the field that a condition is about, and the value that it has to equal, if any.
fn comparison(condition: &FieldExpr) -> Option<(&FieldRef, Option<&Static>)> {
    match condition {
        FieldExpr::Compare { op, lhs, rhs } => match (&**lhs, &**rhs) {
            (FieldExpr::Field(field), FieldExpr::Literal(value))
            | (FieldExpr::Literal(value), FieldExpr::Field(field)) => {
                Some((field, (*op == CompareOp::Eq).then_some(value)))
            }
            _ => None,
        },
        FieldExpr::Match { lhs: inner, .. } | FieldExpr::Exists(inner) => match &**inner {
            FieldExpr::Field(field) => Some((field, None)),
            _ => None,
        },
        FieldExpr::Field(field) => Some((field, None)),
        _ => None,
    }
}

/// A value that an attribute has on some spans.
struct StoredValue {
    text: String,
    is_text: bool,
}

impl StoredValue {
    fn of(value: &Value) -> Self {
        Self { text: text(value, "value"), is_text: text(value, "type") == "string" }
    }

    /// Returns the value as it stands in a query.
    fn shown(&self) -> String {
        if self.is_text { format!("{:?}", self.text) } else { self.text.clone() }
    }
}

/// Returns a pattern that finds some of `values`, unlike `pattern`: in the middle of a text, or in
/// another case.
fn other_pattern(pattern: &str, values: &[StoredValue]) -> Option<String> {
    let inner = pattern.trim_start_matches(['^', '/']).trim_end_matches(['$', '/']);
    let part = if inner.contains('|') { format!("({inner})") } else { inner.to_owned() };
    let candidates = [
        inner.to_owned(),
        format!(".*{part}.*"),
        format!("(?i){inner}"),
        format!("(?i).*{part}.*"),
    ];
    candidates.into_iter().filter(|candidate| candidate != pattern).find(|candidate| {
        skein_traceql::compile_pattern(candidate)
            .is_ok_and(|regex| values.iter().any(|value| regex.is_match(&value.text)))
    })
}

/// Returns the pattern that a text with wildcards, such as `GET *` or `%cart%`, probably means.
fn pattern_of_wildcards(text: &str) -> Option<String> {
    // Quote only what needs it, so that the pattern stays readable.
    let is_plain = |c: char| c.is_alphanumeric() || " /_-:,@".contains(c);
    let quoted = |part: &str| {
        if part.chars().all(is_plain) { part.to_owned() } else { format!("\\Q{part}\\E") }
    };
    let parts: Vec<String> = text.split(['*', '%']).map(quoted).collect();
    (parts.len() > 1).then(|| parts.join(".*"))
}

/// Explains why no span has the value `wanted`. Names the value that was probably meant, or else
/// some of the values that spans have.
fn other_value(field: &FieldRef, wanted: &Static, values: &[StoredValue]) -> Option<String> {
    let (asked, is_text) = match wanted {
        Static::String(text) => (text.to_string(), true),
        other => (other.to_string(), false),
    };
    if values.iter().all(|value| value.is_text != is_text) {
        return Some(if is_text {
            format!("{field} is not text: write {asked} without quotes")
        } else {
            format!("{field} is text: write \"{asked}\" in quotes")
        });
    }
    if let Some(pattern) = pattern_of_wildcards(&asked)
        && is_text
        && let Ok(regex) = skein_traceql::compile_pattern(&pattern)
        && values.iter().any(|value| regex.is_match(&value.text))
    {
        return Some(format!("= knows no wildcards: did you mean {field} =~ {pattern:?}?"));
    }
    let missing =
        format!("no span has {field} = {}", StoredValue { text: asked.clone(), is_text }.shown());
    let lower = asked.to_lowercase();
    let texts = || values.iter().map(|value| value.text.as_str());
    let near = texts()
        .find(|value| value.to_lowercase() == lower)
        .or_else(|| {
            let longer = texts().filter(|value| value.to_lowercase().contains(&lower));
            longer.filter(|_| lower.len() > 2).min_by_key(|value| value.len())
        })
        // Short words are similar to most other short words, so compare the distance with the
        // length.
        .or_else(|| {
            closest(&asked, texts())
                .filter(|near| strsim::osa_distance(&asked, near) * 2 <= asked.chars().count())
        })
        .filter(|_| is_text);
    if let Some(near) = near {
        return Some(format!("{missing}: did you mean {near:?}?"));
    }
    let short = |value: &StoredValue| table::shortened(&value.shown(), LISTED_WIDTH_MAX);
    let mut listed: Vec<String> = values.iter().take(LISTED_MAX).map(short).collect();
    if values.len() > LISTED_MAX {
        listed.push(format!("and {} others", table::grouped((values.len() - LISTED_MAX) as u64)));
    }
    let verb = if values.len() == 1 { "is" } else { "are" };
    Some(format!("{missing}: there {verb} {}", listed.join(", ")))
}

/// Returns the names of all attributes with their scopes.
fn names(answer: &Value) -> Vec<(String, String)> {
    let of_scope = |scope: &Value| {
        let prefix = text(scope, "name");
        let tags = scope.get("tags").and_then(Value::as_array).cloned().unwrap_or_default();
        tags.into_iter()
            .filter_map(|tag| Some((prefix.clone(), tag.as_str()?.to_owned())))
            .collect::<Vec<_>>()
    };
    let scopes = list(answer, "scopes").iter();
    scopes.filter(|scope| text(scope, "name") != "intrinsic").flat_map(of_scope).collect()
}

/// Returns the attribute that was probably meant by `field`, whose name without its scope is
/// `name`.
fn other_name(field: &str, name: &str, names: &[(String, String)]) -> Option<String> {
    let renamed =
        |known: &str| RENAMED.contains(&(known, name)) || RENAMED.contains(&(name, known));
    let same = names.iter().find(|(_, known)| known == name);
    let whole: Vec<String> = names.iter().map(|(scope, name)| format!("{scope}.{name}")).collect();
    same.or_else(|| names.iter().find(|(_, known)| renamed(known)))
        .map(|(scope, name)| format!("{scope}.{name}"))
        .or_else(|| closest(field, whole.iter().map(String::as_str)).map(str::to_owned))
}

/// Escapes `text` for one part of a path.
fn escaped(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-').remove(b':');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn conditions(query: &str) -> Vec<String> {
        let query = skein_traceql::parse(query).unwrap();
        let pipeline = match &query.body {
            QueryBody::Search(pipeline) => pipeline,
            QueryBody::Metrics(metrics) => pipeline_of(metrics).unwrap(),
        };
        conditions_of(pipeline).into_iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_conditions_that_must_be_met_count() {
        assert_eq!(conditions("{ .a = 1 && (.b || .c) && .d }"), [".a = 1", ".b || .c", ".d"]);
        assert_eq!(conditions("{ .a } >> { .b } | count() > 2"), [".a", ".b"]);
        assert_eq!(conditions("{ .a } !> { .b }"), [".b"]);
        assert!(conditions("({ .a } || { .b }) | rate()").is_empty());
        assert!(conditions("{ } | rate() | topk(3)").is_empty());
    }

    #[track_caller]
    fn check_value(condition: &str, values: &[(&str, bool)], expected: Option<&str>) {
        let query = skein_traceql::parse(&format!("{{ {condition} }}")).unwrap();
        let QueryBody::Search(pipeline) = &query.body else { unreachable!() };
        let (field, wanted) = comparison(conditions_of(pipeline)[0]).unwrap();
        let values: Vec<StoredValue> = values
            .iter()
            .map(|(text, is_text)| StoredValue { text: (*text).to_owned(), is_text: *is_text })
            .collect();
        assert_eq!(other_value(field, wanted.unwrap(), &values).as_deref(), expected);
    }

    #[test]
    fn the_value_that_was_meant_is_named() {
        let services = [("shop", true), ("till", true), ("stock-keeping", true)];
        let name = "resource.service.name";
        let check = |asked: &str, advice: &str| {
            let expected = format!("no span has {name} = {asked:?}: {advice}");
            check_value(&format!("{name} = {asked:?}"), &services, Some(&expected));
        };
        check("Shop", "did you mean \"shop\"?");
        check("shpo", "did you mean \"shop\"?");
        check("stock", "did you mean \"stock-keeping\"?");
        check("warehouse", "there are \"shop\", \"till\", \"stock-keeping\"");
        check_value(
            "span.code = \"500\"",
            &[("200", false)],
            Some("span.code is not text: write 500 without quotes"),
        );
        check_value(
            "span.code = 500",
            &[("200", true)],
            Some("span.code is text: write \"500\" in quotes"),
        );
        check_value(
            "span.code = 500",
            &[("200", false)],
            Some("no span has span.code = 500: there is 200"),
        );
        check_value(
            "name = \"*cart*\"",
            &[("GET /cart", true)],
            Some("= knows no wildcards: did you mean name =~ \".*cart.*\"?"),
        );
    }

    #[test]
    fn a_pattern_that_finds_something_is_named() {
        let values = ["GET /cart", "GET /pay"]
            .map(|text| StoredValue { text: text.to_owned(), is_text: true });
        let check = |pattern: &str, expected: Option<&str>| {
            assert_eq!(other_pattern(pattern, &values).as_deref(), expected, "{pattern}");
        };
        check("cart", Some(".*cart.*"));
        check("/cart$", Some(".*cart.*"));
        check("cart|shop", Some(".*(cart|shop).*"));
        check("get .*", Some("(?i)get .*"));
        check("CART", Some("(?i).*CART.*"));
        check("shop", None);
        assert_eq!(pattern_of_wildcards("GET *").as_deref(), Some("GET .*"));
        assert_eq!(pattern_of_wildcards("%a.b").as_deref(), Some(".*\\Qa.b\\E"));
        assert_eq!(pattern_of_wildcards("GET /cart"), None);
    }

    #[test]
    fn an_attribute_without_a_value_is_found() {
        let check = |query: &str, answer: serde_json::Value, expected: &[&str]| {
            let query = skein_traceql::parse(query).unwrap();
            let found: Vec<String> =
                empty_columns(&query, &answer).iter().map(ToString::to_string).collect();
            assert_eq!(found, expected, "{query}");
        };
        let label = |key: &str, value: &str| serde_json::json!({ "key": key, "value": { "stringValue": value } });
        let series = |value: &str| serde_json::json!({ "series": [{ "labels": [label("resource.shop", value)] }] });
        let by = "{ } | rate() by (resource.shop, name)";
        check(by, series("nil"), &["resource.shop"]);
        check(by, series("a"), &[]);
        let span = serde_json::json!({ "attributes": [label("shop", "a")] });
        let answer = serde_json::json!({ "traces": [{ "spanSets": [{ "spans": [span] }] }] });
        check("{ } | select(resource.shop, span.till, name)", answer, &["span.till"]);
    }

    #[test]
    fn the_attribute_that_was_meant_is_named() {
        let names = [("span", "http.status_code"), ("resource", "service.name")]
            .map(|(scope, name)| (scope.to_owned(), name.to_owned()));
        let check = |scope: &str, name: &str, expected: Option<&str>| {
            let found = other_name(&format!("{scope}.{name}"), name, &names);
            assert_eq!(found.as_deref(), expected, "{scope}.{name}");
        };
        check("span", "http.response.status_code", Some("span.http.status_code"));
        check("span", "service.name", Some("resource.service.name"));
        check("resource", "service.nme", Some("resource.service.name"));
        check("span", "colour", None);
        assert_eq!(escaped("span.\"a b\""), "span.%22a%20b%22");
    }
}
