//! Makes the answers of tools. Tempo's tools return a page of the API's JSON. Skein's own return the
//! text that the command line shows, in at most [`CHARS_MAX`] characters. Warnings follow, uncut.

use axum::{body::Body, http::Request};
use serde_json::{Value, json};
use skein_base::{clock::format_rfc3339, error::Error};
use skein_changes::{Changes, Differences, Incident};
use skein_spans::TraceId;
use skein_traceql::Static;

use super::{
    api::{Api, get, whole},
    pages::{self, List, Page},
    rows,
    tools::{Call, Question},
    trace_pages,
};
use crate::{
    advice::{Advice, AdviceAnswer},
    http::LLM_ASKED,
    text::{
        changes, conversations, differences,
        table::Screen,
        trace::{Detail, Style, Trace},
    },
};

/// The most characters of a text. A model pays for each of them, in every later slot.
pub(super) const CHARS_MAX: usize = 5_000;

/// The width bounds each line of a text, whatever the spans hold.
const SCREEN: Screen = Screen { width: Some(140), colour: false };
/// The bars of a trace grow with the width, and tell a model little. Below 100 columns a level of
/// the tree takes only one, which leaves more room for names.
const TRACE_SCREEN: Screen = Screen { width: Some(99), colour: false };
/// The most lines of spans, incidents, and differences per group. Fewer are shown if they are long.
const TRACE_LINES_MAX: usize = 48;
const INCIDENTS_MAX: usize = 12;
const DIFFERENCES_MAX: usize = 10;

/// The memory of a span in the tree and the lines of a picture.
const DRAWN_SPAN_BYTES: usize = 512;

/// The text of a tool is in memory this many times: as it is, and escaped in the response, which
/// can double its size.
const TEXT_MEMORY_FACTOR: usize = 3;

const NO_TRACE: &str =
    "no such trace: check the trace_id, which a search shows as traceID, and the tenant";

/// Returns the texts that answer a call. Errors: a text for the model.
pub(super) async fn answer(api: &Api<'_>, call: Call) -> Result<Vec<String>, String> {
    let text = match call {
        Call::Document(text, page) => return Ok(vec![pages::of_document(text, page)]),
        Call::Request(request, List::Spans, page) => return of_spans(api, *request, page).await,
        Call::Request(request, list, page) => return of_request(api, *request, list, page).await,
        Call::Changes { window, service } => of_changes(api, &window, service).await?,
        Call::Differences { question, against } => of_differences(api, &question, against).await?,
        Call::Trace(id) => of_trace(api, id).await?,
        Call::Conversations(request) => {
            let open = "Pass one as the id to read it.";
            let more = "narrow start and end, or query the table llm_calls";
            conversations::list(&api.json(*request).await?, Screen::PLAIN, more, open)
        }
        Call::Conversation(request, page) => return of_conversation(api, *request, page).await,
        Call::Sql(statement) => rows::table(api, statement).await?,
    };
    let mut text = within_limit(text);
    for warning in api.warnings.lock().iter() {
        text = format!("{}\nwarning: {warning}\n", text.trim_end());
    }
    Ok(vec![text])
}

/// Returns the answer of the API, and then its warnings. An empty answer to a query gains the field
/// `advice`.
async fn of_request(
    api: &Api<'_>,
    request: Request<Body>,
    list: List,
    mut page: Page,
) -> Result<Vec<String>, String> {
    let uri = request.uri().clone();
    let response = api.send(request, LLM_ASKED).await?;
    let warnings = api.warnings.lock().clone();
    let body = whole(response).await?;
    api.memory.grow(body.len() * TEXT_MEMORY_FACTOR).map_err(|error| error.to_string())?;
    let mut text = String::from_utf8_lossy(&body).into_owned();
    drop(body);
    let is_query = uri.path() == "/api/search" || uri.path().starts_with("/api/metrics/");
    if is_query && let Some(mut answer) = empty_answer(&text) {
        let of_question =
            |pair: &&str| ["q=", "start=", "end="].iter().any(|it| pair.starts_with(it));
        let question = uri.query().unwrap_or_default().split('&').filter(of_question);
        let path = format!("/api/advice?{}", Vec::from_iter(question).join("&"));
        let advice = advice(api, get(&path, &[])?).await;
        if !advice.is_empty() {
            answer.insert("advice".to_owned(), json!(advice));
            text = Value::Object(answer).to_string();
        }
    }
    page.chars_max = page.chars_max.saturating_sub(warnings.iter().map(String::len).sum());
    if !page.holds_all(&text) {
        let memory = api.frontend.answer_memory();
        memory.grow(pages::working_bytes(&text)).map_err(|error| error.to_string())?;
        let cut = move || {
            let _memory = memory;
            pages::of_json(text, list, page)
        };
        text = elsewhere(cut).await?;
    }
    Ok([text].into_iter().chain(warnings).collect())
}

/// Returns a page of a trace, and then its warnings.
async fn of_spans(
    api: &Api<'_>,
    request: Request<Body>,
    mut page: Page,
) -> Result<Vec<String>, String> {
    let query = request.uri().query().unwrap_or_default();
    let has_filter = query.split('&').any(|pair| pair.starts_with("q="));
    let Some(answer) = api.trace(request).await? else {
        let of_filter = if has_filter { "no span matches filter-query, or there is " } else { "" };
        return Err(format!("{of_filter}{NO_TRACE}"));
    };
    let warnings = api.warnings.lock().clone();
    if page.chars_max < usize::MAX {
        page.chars_max = page.chars_max.saturating_sub(warnings.iter().map(String::len).sum());
    }
    let memory = api.frontend.answer_memory();
    let text = elsewhere(move || trace_pages::render(answer, page, &memory)).await?;
    api.memory.grow(text.len() * TEXT_MEMORY_FACTOR).map_err(|error| error.to_string())?;
    Ok([text].into_iter().chain(warnings).collect())
}

/// Runs `work` on a thread for blocking work, since it would delay other answers on this one.
async fn elsewhere<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, String> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| format!("internal error: {error}"))?.map_err(|error| error.to_string())
}

/// Returns the answer of a search or metrics query if it has no trace, and no value other than 0.
fn empty_answer(text: &str) -> Option<serde_json::Map<String, Value>> {
    // Protobuf's JSON leaves out values of 0. These looks spare most large answers from being read.
    if text.contains("\"traceID\"") || text.len() > 1 << 20 {
        return None;
    }
    let answer: serde_json::Map<String, Value> = serde_json::from_str(text).ok()?;
    let has_value = |point: &Value| point.get("value").is_some_and(|it| it.as_f64() != Some(0.0));
    let is_filled = |series: &Value| {
        has_value(series)
            || series["samples"].as_array().is_some_and(|all| all.iter().any(has_value))
    };
    let series = answer.get("series").and_then(Value::as_array);
    (!series.is_some_and(|all| all.iter().any(is_filled))).then_some(answer)
}

/// Returns the sentences of the advice. An answer is right without them, so errors are dropped.
async fn advice(api: &Api<'_>, request: Request<Body>) -> Vec<String> {
    let sentence = |Advice { mut text, query, start, end }: Advice| {
        if let Some((start, end)) = start.zip(end) {
            let [start, end] = [start, end].map(|time| format_rfc3339(time * 1_000_000_000));
            text += &format!(": try start {start} and end {end}");
        }
        text + &query.map(|query| format!(" (try the query {query})")).unwrap_or_default()
    };
    let answer = api.json::<AdviceAnswer>(request).await;
    answer.map(|answer| answer.advice.into_iter().map(sentence).collect()).unwrap_or_default()
}

/// Adds the advice on `question` to `text`.
async fn with_advice(api: &Api<'_>, text: String, question: &Question) -> Result<String, String> {
    let advice = advice(api, get("/api/advice", &question.params())?).await;
    Ok(advice.iter().fold(text, |text, sentence| format!("{text}advice: {sentence}\n")))
}

/// Returns the longest text of `render` that fits. Its argument counts down from `most`.
fn fitting(most: usize, smaller: fn(usize) -> usize, render: impl Fn(usize) -> String) -> String {
    let mut size = most;
    loop {
        let text = render(size);
        if size <= 1 || text.chars().count() <= CHARS_MAX {
            return text;
        }
        size = smaller(size);
    }
}

/// Cuts a text that is still too long, and says so.
pub(super) fn within_limit(text: String) -> String {
    const CUT: &str = "\n[the response was truncated]";
    match text.char_indices().nth(CHARS_MAX - CUT.len()) {
        Some((end, _)) if text.chars().count() > CHARS_MAX => format!("{}{CUT}", &text[..end]),
        _ => text,
    }
}

async fn of_changes(
    api: &Api<'_>,
    window: &[String; 2],
    service: Option<String>,
) -> Result<String, String> {
    let mut params = vec![("start", window[0].as_str()), ("end", window[1].as_str())];
    params.extend(service.as_deref().map(|service| ("service", service)));
    let changes: Changes = api.json(get("/api/changes", &params)?).await?;
    // A mistyped name has no incidents either, which must not read as an all-clear.
    if let Some(service) = service.as_deref()
        && changes.spans > 0
        && changes.incidents.is_empty()
        && changes.related.is_empty()
    {
        let query = format!("{{ resource.service.name = {} }}", Static::String(service.into()));
        let question = Question { query, window: window.clone() };
        let reasons = advice(api, get("/api/advice", &question.params())?).await;
        if !reasons.is_empty() {
            let reasons = reasons.join("; ");
            return Err(format!(
                "the service {service:?} has no spans in this time range: {reasons}"
            ));
        }
    }
    let text = fitting(
        INCIDENTS_MAX,
        |size| size - 1,
        |shown_max| {
            let more = "specify a service or a shorter time range";
            changes::render(
                &changes,
                &changes::Style { screen: SCREEN, shown_max, more, leads: &leads },
            )
        },
    );
    if changes.spans > 0 {
        return Ok(text);
    }
    with_advice(api, text, &Question { query: "{ }".to_owned(), window: window.clone() }).await
}

fn leads(incident: &Incident) -> Vec<String> {
    let trace = incident.traces.first().map(|id| format!("trace_id for explain-trace: {id}"));
    trace.into_iter().chain([format!("query for rank-differences: {}", incident.query)]).collect()
}

async fn of_differences(
    api: &Api<'_>,
    question: &Question,
    against: Option<String>,
) -> Result<String, String> {
    let mut params = question.params().to_vec();
    let limit = DIFFERENCES_MAX.to_string();
    params.push(("limit", &limit));
    params.extend(against.as_deref().map(|against| ("against", against)));
    let answer: Differences = api.json(get("/api/differences", &params)?).await?;
    // Shorten both groups alike. A cut at the end would drop how the traces fail.
    let render = |per_group: usize| {
        let groups = answer.differences.chunk_by(|a, b| a.group == b.group);
        let first: Vec<_> =
            groups.flat_map(|group| group.iter().take(per_group)).cloned().collect();
        let omitted = answer.omitted + answer.differences.len() - first.len();
        let shown = Differences { differences: first, omitted, ..answer };
        differences::render(&shown, SCREEN, "differences() in sql-query returns all")
    };
    let text = fitting(DIFFERENCES_MAX, |size| size - 1, render);
    if answer.selected > 0 { Ok(text) } else { with_advice(api, text, question).await }
}

/// Returns a page of a conversation, and then its warnings.
async fn of_conversation(
    api: &Api<'_>,
    request: Request<Body>,
    page: Page,
) -> Result<Vec<String>, String> {
    let conversation = api.json(request).await?;
    let whole = "message_characters 0 shows them whole";
    let text = conversations::transcript(&conversation, Screen::PLAIN, whole);
    api.memory.grow(text.len() * TEXT_MEMORY_FACTOR).map_err(|error| error.to_string())?;
    let warnings = api.warnings.lock().clone();
    Ok([pages::of_document(&text, page)].into_iter().chain(warnings).collect())
}

async fn of_trace(api: &Api<'_>, id: TraceId) -> Result<String, String> {
    let answer = api.trace(get(&format!("/api/traces/{id}"), &[])?).await?;
    let answer = answer.ok_or_else(|| NO_TRACE.to_owned())?;
    let memory = api.frontend.answer_memory();
    let assemble = move || {
        let spans = answer.found.spans.messages(&memory)?;
        let drawn_bytes = answer.found.spans.span_count() * DRAWN_SPAN_BYTES;
        drop(answer);
        // A trace with clock skew is copied.
        memory.grow(memory.bytes() + drawn_bytes)?;
        Ok((spans, memory))
    };
    let (spans, memory) = elsewhere(assemble).await?;
    let trace = Trace::of(spans, api).await;
    let draw = move || {
        let _memory = memory;
        Ok(fitting(
            TRACE_LINES_MAX,
            |lines| lines * 2 / 3,
            |lines| trace.render(Style { screen: TRACE_SCREEN, detail: Detail::Brief(lines) }),
        ))
    };
    elsewhere(draw).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_says_where_it_is_cut() {
        let fits = "ä".repeat(CHARS_MAX);
        assert_eq!(within_limit(fits.clone()), fits);
        let cut = within_limit(fits + "ä");
        assert!(
            cut.chars().count() == CHARS_MAX && cut.ends_with("the response was truncated]"),
            "{cut}"
        );
    }

    #[test]
    fn answers_without_traces_and_values_are_empty() {
        for (text, is_empty) in [
            (r#"{"traces":[],"metrics":{}}"#, true),
            (r#"{"traces":[{"traceID":"1"}]}"#, false),
            (r#"{"series":[{"labels":[{"value":{}}],"samples":[{"timestampMs":"1"}]}]}"#, true),
            (r#"{"series":[{"samples":[{"value":0.5}]}]}"#, false),
            (r#"{"series":[{"value":2}]}"#, false),
        ] {
            assert_eq!(empty_answer(text).is_some(), is_empty, "{text}");
        }
    }
}
