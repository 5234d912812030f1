//! Log records that were attached to spans as events.

use std::cmp::Reverse;

use skein_proto::otlp::trace::v1::{Span, span::Event};

use super::failures::{exception, text_of};

/// Marks an event that was a log record. Its value only orders the records.
const MARK: &str = "skein.log";
const SEVERITY_NUMBER: &str = "log.severity_number";
const SEVERITY_TEXT: &str = "log.severity_text";
/// The attributes of a record that its [`heading`] stands for.
pub(super) const IN_HEADING: [&str; 3] = [MARK, SEVERITY_NUMBER, SEVERITY_TEXT];

/// OpenTelemetry's severities. Each has four numbers, counted from 1.
const SEVERITIES: [&str; 6] = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"];
const WARN: usize = 13;
const ERROR: usize = 17;
/// A span keeps no more records than this.
const RECORDS_MAX: usize = 128;
const WARNING_CHARS_MAX: usize = 500;

pub(super) fn is_record(event: &Event) -> bool {
    event.attributes.iter().any(|attribute| attribute.key == MARK)
}

fn severity_number(record: &Event) -> Option<usize> {
    text_of(&record.attributes, SEVERITY_NUMBER)?.parse().ok()
}

/// Returns the sender's name of the severity, or else the standard one.
fn severity(record: &Event) -> Option<String> {
    if let Some(text) = text_of(&record.attributes, SEVERITY_TEXT) {
        return Some(text.to_uppercase());
    }
    let name = SEVERITIES.get(severity_number(record)?.checked_sub(1)? / 4)?;
    Some((*name).to_owned())
}

/// Returns the severity and the name of a record.
pub(super) fn heading(record: &Event) -> String {
    match severity(record) {
        Some(severity) => format!("{severity} {}", record.name),
        None => record.name.clone(),
    }
}

/// Returns the logged warnings, errors and exceptions of a span, each with its severity number.
fn warnings(span: &Span) -> impl Iterator<Item = (usize, &Event)> {
    span.events.iter().filter(|event| is_record(event)).filter_map(|record| {
        let (number, has_exception) = (severity_number(record), exception(record).is_some());
        let is_warning = has_exception || number.is_some_and(|number| number >= WARN);
        is_warning.then_some((number.unwrap_or(ERROR), record))
    })
}

pub(super) fn has_warning(span: &Span) -> bool {
    warnings(span).next().is_some()
}

/// Returns a text such as `ERROR failed to pay · NoMoney: 3 missing (and 2 more)` for the first of
/// the most serious warnings of a span.
pub(super) fn worst_warning(span: &Span) -> Option<String> {
    let (_, record) = warnings(span).min_by_key(|(number, _)| Reverse(*number))?;
    let exception = exception(record);
    let body = text_of(&record.attributes, "log.body")
        .and_then(|body| body.lines().next().map(str::to_owned))
        .filter(|body| exception.as_ref().is_none_or(|it| !it.ends_with(body.as_str())));
    let parts: Vec<String> = body.into_iter().chain(exception).collect();
    let text = if parts.is_empty() { record.name.clone() } else { parts.join(" · ") };
    let severity = severity(record).unwrap_or_else(|| "logged".to_owned());
    let text = match text.char_indices().nth(WARNING_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    };
    let is_full = span.events.iter().filter(|event| is_record(event)).count() >= RECORDS_MAX;
    Some(match warnings(span).count() - 1 {
        0 => format!("{severity} {text}"),
        others if is_full => format!("{severity} {text} (and at least {others} more)"),
        others => format!("{severity} {text} (and {others} more)"),
    })
}
