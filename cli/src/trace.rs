//! `skein trace`: where the time of one trace went. [`skein_frontend::text::trace`] draws it.

use std::{process::ExitCode, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use clap::Args;
use serde_json::{Value, json};
use skein_base::{
    clock::format_rfc3339,
    error::{Error, ErrorKind, Result},
};
use skein_frontend::text::trace::{Detail, Statements, Style, Trace};
use skein_spans::TraceId;
use skein_traceql::TRACE_ID_DIGITS;

use super::{
    http::Api,
    output,
    server::{ServerArguments, WindowArguments},
    sql,
    table::Screen,
};

/// The fewest digits of an id that can tell traces apart.
const SHORT_ID_DIGITS_MIN: usize = 4;
/// The longest that the search for similar ids may take.
const PATIENCE: Duration = Duration::from_secs(2);

/// Arguments of `skein trace`.
#[derive(Args)]
pub struct Arguments {
    /// Trace id in hexadecimal. Also accepted: with dashes, with a 0x prefix, as a traceparent
    /// header, or in base64.
    id: String,
    #[command(flatten)]
    server: ServerArguments,
    #[command(flatten)]
    window: WindowArguments,
    /// Also show attributes, events and links, and do not collapse spans.
    #[arg(short, long)]
    verbose: bool,
    /// Show every span on its own line. With --verbose, also show the messages of model calls.
    #[arg(long)]
    all: bool,
    /// Print the server's JSON response, which `skein load` accepts.
    #[arg(long, conflicts_with_all = ["verbose", "all"])]
    json: bool,
    /// Output format; json is the same as --json.
    #[arg(long, value_parser = ["table", "json"], conflicts_with = "json")]
    format: Option<String>,
}

/// Returns the digits of a trace id in any form in which tools show it: a UUID, `0x…`, the header
/// `traceparent`, base64 as in OTLP's JSON. Returns any other text as it is.
pub fn digits_of(text: &str) -> String {
    let text = text.trim().trim_matches(['"', '\'']);
    // Version, trace, span and flags, as in the Trace Context of the W3C.
    let text = match text.split('-').collect::<Vec<_>>().as_slice() {
        [version, trace, span, _] if [version.len(), trace.len(), span.len()] == [2, 32, 16] => {
            *trace
        }
        _ => text,
    };
    let digits = text.trim_start_matches("0x").replace('-', "");
    if !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return digits;
    }
    let bytes = BASE64_STANDARD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.map_or_else(|| text.to_owned(), |bytes| TraceId(bytes).to_string())
}

/// Fetches the trace and shows it.
pub async fn run(arguments: Arguments) -> Result<ExitCode> {
    let arguments = Arguments { id: digits_of(&arguments.id), ..arguments };
    let window = arguments.window.times()?;
    let api = arguments.server.api()?;
    if arguments.json || arguments.format.as_deref() == Some("json") {
        let body = fetch(&api, &arguments.id, window, "application/json").await?;
        let mut out = output::Output::open(None)?;
        output::DataWriter::new(None).write(&[&body[..], b"\n"].concat(), &mut out)?;
        return Ok(ExitCode::SUCCESS);
    }
    let detail = match (arguments.verbose, arguments.all) {
        (true, _) => Detail::Everything { is_bounded: !arguments.all },
        (false, true) => Detail::EachSpan,
        (false, false) => Detail::Summary,
    };
    let style = Style { screen: Screen::of_stdout(), detail };
    output::print(&picture_of(&api, &arguments.id, window, style).await?)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns a picture of a trace with at most `lines_max` lines of spans. Failures have priority
/// over long spans, and long spans over short ones. Errors: `NotFound`, and those of the server.
pub async fn essence(api: &Api, id: &str, lines_max: usize, screen: Screen) -> Result<String> {
    let style = Style { screen, detail: Detail::Essence(lines_max) };
    picture_of(api, id, (None, None), style).await
}

async fn picture_of(
    api: &Api,
    id: &str,
    window: (Option<u64>, Option<u64>),
    style: Style,
) -> Result<String> {
    let body = fetch(api, id, window, "application/protobuf").await?;
    Ok(Trace::read(body, api).await?.render(style))
}

impl Statements for Api {
    async fn rows(&self, statement: String) -> Result<bytes::Bytes> {
        sql::rows(self, &statement, sql::Format::Json).await
    }
}

async fn fetch(
    api: &Api,
    id: &str,
    (start, end): (Option<u64>, Option<u64>),
    accept: &str,
) -> Result<bytes::Bytes> {
    let mut parameters = Vec::new();
    parameters.extend(start.map(|start| ("start", format_rfc3339(start))));
    parameters.extend(end.map(|end| ("end", format_rfc3339(end))));
    let error = match api.get(&format!("/api/traces/{id}"), &parameters, accept).await {
        Ok(body) => return Ok(body),
        Err(error) => error,
    };
    if error.message().contains("trace exceeds max size") {
        return Err(Error::invalid(format!(
            "{error}; raise the limit, or read the trace with skein sql"
        )));
    }
    // The server's answer to an id that it does not know is empty.
    if error.kind() != ErrorKind::NotFound || !error.message().ends_with("with an empty body") {
        return Err(error);
    }
    let time = if parameters.is_empty() { "" } else { " in this time range" };
    let missing = format!("there is no trace {id}{time}");
    if let Some(advice) = api.advice_without_spans().await {
        return Err(Error::not_found(format!("{missing}: {advice}")));
    }
    let longer = tokio::time::timeout(PATIENCE, longer_ids(api, id)).await.unwrap_or_default();
    Err(Error::not_found(match longer.as_slice() {
        [] => missing,
        [only] => format!("{missing}: did you mean {only}?"),
        several => format!("{missing}, but {} begin with it", several.join(", ")),
    }))
}

/// Returns a few ids that begin with `id`, for those who type only the first digits.
async fn longer_ids(api: &Api, id: &str) -> Vec<String> {
    if id.len() < SHORT_ID_DIGITS_MIN || id.len() >= TRACE_ID_DIGITS {
        return Vec::new();
    }
    let asked = json!({
        "query": "SELECT DISTINCT trace_id FROM spans WHERE trace_id LIKE $1 LIMIT 3",
        "parameters": [format!("{id}%")],
    });
    let Ok(answer) = api.post_json("/api/sql", &asked, "application/json").await else {
        return Vec::new();
    };
    let rows = answer.whole().await.ok().and_then(|rows| serde_json::from_slice(&rows).ok());
    let rows: Vec<Value> = rows.unwrap_or_default();
    rows.iter().filter_map(|row| Some(row.get("trace_id")?.as_str()?.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    #[test]
    fn ids_have_the_forms_of_other_tools() {
        // The Python package is tested with the same file.
        let forms = include_str!("../../tests/golden/terminal/ids.json");
        let forms: serde_json::Value = serde_json::from_str(forms).unwrap();
        for form in forms["forms"].as_array().unwrap() {
            assert_eq!(super::digits_of(form.as_str().unwrap()), forms["id"], "{form}");
        }
        for same in ["ABAB", "xyz", "shop-cart", "c2hvcA==", ""] {
            assert_eq!(super::digits_of(same), same);
        }
    }
}
