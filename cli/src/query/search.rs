//! Answers of searches: a row for each matching span.

use std::{fmt::Write, sync::Arc, time::Duration};

use arrow::{
    array::{
        ArrayRef, BooleanArray, FixedSizeBinaryArray, Float64Array, Int64Array, StringArray,
        UInt64Array,
    },
    datatypes::{DataType, Field, Schema},
    record_batch::RecordBatch,
};
use serde_json::Value;
use skein_base::error::{Error, Result};
use skein_spans::TraceId;
use skein_traceql::{AttributeScope, FieldRef, Intrinsic, Query, QueryBody, Stage};

use super::answer::{attributes, integer, list, shown, text};
use crate::{
    table,
    table::{Align, Screen},
};

/// From this width on, the trace, the time and the reason of a failure are in the row of the span.
/// In narrower terminals they are on lines of their own, so that names have room.
const FLAT_WIDTH_MIN: usize = 160;
/// The number of traces that a server returns without `limit`.
const LIMIT_DEFAULT: u32 = 20;

/// The keys of the attributes that every match is shown with.
const DETAILS: [&str; 3] = ["service.name", "status", "statusMessage"];

/// Returns `query` with a `select()` of all fields that a match is shown with. A search returns
/// only fields that the query names.
pub(super) fn with_details(query: &Query) -> String {
    let mut query = query.clone();
    if let QueryBody::Search(pipeline) = &mut query.body {
        pipeline.stages.push(Stage::Select(vec![
            FieldRef::Attribute {
                scope: AttributeScope::Resource,
                name: "service.name".to_owned(),
            },
            FieldRef::Intrinsic(Intrinsic::Name),
            FieldRef::Intrinsic(Intrinsic::Status),
            FieldRef::Intrinsic(Intrinsic::StatusMessage),
        ]));
    }
    query.to_string()
}

/// Returns the attributes in the `select(…)` of the user's query. Each gets a column in the table.
/// Attributes that only occur in conditions do not.
fn selected(query: &Query) -> Vec<String> {
    let QueryBody::Search(pipeline) = &query.body else { return Vec::new() };
    let fields = pipeline.stages.iter().filter_map(|stage| match stage {
        Stage::Select(fields) => Some(fields),
        _ => None,
    });
    let mut names = Vec::new();
    for field in fields.flatten() {
        let name = field.attribute_key();
        let is_there = DETAILS.contains(&name) || ["name", "duration"].contains(&name);
        if !is_there && !names.iter().any(|other| other == name) {
            names.push(name.to_owned());
        }
    }
    names
}

/// If `query` searches for a text, returns the keys of all other fields that it names. Every further
/// attribute of a match is a field in which the text was found.
fn keys_beside_text(query: &Query) -> Option<Vec<String>> {
    let mut has_text = false;
    let mut keys = Vec::new();
    query.visit_fields(&mut |field| match field {
        FieldRef::Text(_) => has_text = true,
        other => keys.push(other.attribute_key().to_owned()),
    });
    has_text.then_some(keys)
}

/// One matching span.
#[derive(Debug, Clone, Default, PartialEq)]
struct Match {
    /// All 32 digits.
    trace_id: String,
    root_service: String,
    root_name: String,
    trace_start_unix_nano: u64,
    trace_duration_ms: u64,
    span_id: String,
    service: Option<String>,
    name: Option<String>,
    start_unix_nano: u64,
    duration_nanos: u64,
    status: Option<String>,
    status_message: Option<String>,
    /// Other attributes in the answer, and the groups of `by(…)`.
    attributes: Vec<(String, Value)>,
}

impl Match {
    fn attribute(&self, key: &str) -> String {
        let found = self.attributes.iter().find(|(name, _)| name == key);
        found.map(|(_, value)| shown(value)).unwrap_or_default()
    }

    /// Returns the first attribute whose key is not among `others`, as `field: excerpt`.
    fn found_in(&self, others: &[String]) -> String {
        let found = self.attributes.iter().find(|(name, _)| !others.contains(name));
        found.map(|(name, value)| format!("{name}: {}", shown(value))).unwrap_or_default()
    }

    fn take(&mut self, key: &str) -> Option<String> {
        let at = self.attributes.iter().position(|(name, _)| name == key)?;
        Some(shown(&self.attributes.remove(at).1)).filter(|text| !text.is_empty())
    }

    /// Returns the status; empty where none was set.
    fn status(&self) -> &str {
        self.status.as_deref().filter(|status| *status != "unset").unwrap_or_default()
    }

    fn status_and_reason(&self) -> String {
        match (self.status(), &self.status_message) {
            ("", Some(reason)) => reason.clone(),
            (status, Some(reason)) => format!("{status}: {reason}"),
            (status, None) => status.to_owned(),
        }
    }
}

/// Returns for each trace the matching spans that are in the answer, and the number of further
/// matches.
fn matches(answer: &Value) -> Vec<(Vec<Match>, u64)> {
    let of_trace = |trace: &Value| {
        let id = text(trace, "traceID");
        let of_trace = Match {
            trace_id: format!("{id:0>32}"),
            root_service: text(trace, "rootServiceName"),
            root_name: text(trace, "rootTraceName"),
            trace_start_unix_nano: integer(trace, "startTimeUnixNano"),
            trace_duration_ms: integer(trace, "durationMs"),
            ..Match::default()
        };
        let mut found = Vec::new();
        let mut matched = 0;
        for set in list(trace, "spanSets") {
            matched += integer(set, "matched");
            let groups = attributes(set, "attributes");
            for span in list(set, "spans") {
                let mut span = Match {
                    span_id: text(span, "spanID"),
                    name: span.get("name").and_then(Value::as_str).map(str::to_owned),
                    start_unix_nano: integer(span, "startTimeUnixNano"),
                    duration_nanos: integer(span, "durationNanos"),
                    attributes: [groups.clone(), attributes(span, "attributes")].concat(),
                    ..of_trace.clone()
                };
                let [service, status, status_message] = DETAILS;
                span.service = span.take(service);
                span.status = span.take(status);
                span.status_message = span.take(status_message);
                found.push(span);
            }
        }
        let more = matched.saturating_sub(found.len() as u64);
        (found, more)
    };
    list(answer, "traces").iter().map(of_trace).collect()
}

/// Returns the matches as a table: service, operation, duration and status of each, and what the
/// query selects or groups by.
pub(super) fn render(answer: &Value, query: &Query, limit: Option<u32>, screen: Screen) -> String {
    let traces = matches(answer);
    if traces.is_empty() {
        return "no trace matches\n".to_owned();
    }
    let groups = list(answer, "traces")
        .iter()
        .flat_map(|trace| list(trace, "spanSets"))
        .flat_map(|set| attributes(set, "attributes"))
        .map(|(key, _)| key);
    let mut extra: Vec<String> = Vec::new();
    for key in groups.chain(selected(query)) {
        if !extra.contains(&key) {
            extra.push(key);
        }
    }
    let is_flat = screen.width.is_none_or(|width| width >= FLAT_WIDTH_MIN);
    let mut heading = vec![("trace", Align::Whole), ("start (UTC)", Align::Whole)];
    if !is_flat {
        heading.clear();
    }
    heading.extend([
        ("service", Align::Left),
        ("operation", Align::Left),
        ("duration", Align::Right),
        ("status", Align::Left),
    ]);
    heading.extend(extra.iter().map(|key| (key.as_str(), Align::Left)));
    let beside_text = keys_beside_text(query).map(|keys| [keys, extra.clone()].concat());
    heading.extend(beside_text.is_some().then_some(("found in", Align::Left)));

    // The rows of the table, and for each the number of its trace and its span.
    let mut rows = Vec::new();
    let mut sources = Vec::new();
    for (at, (spans, more)) in traces.iter().enumerate() {
        for (number, span) in spans.iter().enumerate() {
            let mut row = Vec::new();
            if is_flat {
                // Without a terminal, each row has the trace id, because programs read the rows one
                // by one. People need to see it only once per trace.
                let is_shown = number == 0 || screen.width.is_none();
                row.push(if is_shown { span.trace_id.clone() } else { String::new() });
                row.push(table::seconds(match span.start_unix_nano {
                    0 => span.trace_start_unix_nano,
                    start => start,
                }));
            }
            row.extend([
                span.service.clone().unwrap_or_default(),
                span.name.clone().unwrap_or_default(),
                table::duration(Duration::from_nanos(span.duration_nanos)),
                if is_flat { span.status_and_reason() } else { span.status().to_owned() },
            ]);
            row.extend(extra.iter().map(|key| span.attribute(key)));
            row.extend(beside_text.as_ref().map(|others| span.found_in(others)));
            rows.push(row);
            sources.push((at, Some(span)));
        }
        if *more > 0 {
            let mut row = vec![String::new(); heading.len()];
            row[if is_flat { 3 } else { 1 }] = format!("… {} more", table::grouped(*more));
            rows.push(row);
            sources.push((at, None));
        }
    }
    let indent = if is_flat { 0 } else { 2 };
    let width = screen.width.map_or(usize::MAX, |width| width.saturating_sub(indent));
    let mut lines = table::lines(&heading, &rows, width).into_iter();
    let mut out = String::new();
    let blanks = " ".repeat(indent);
    let _ =
        writeln!(out, "{}", screen.bold(&format!("{blanks}{}", lines.next().unwrap_or_default())));
    let mut before = None;
    for (line, (at, span)) in lines.zip(sources) {
        if !is_flat && before != Some(at) {
            let trace = traces[at].0.first();
            let id = trace.map(|span| span.trace_id.as_str()).unwrap_or_default();
            let start = trace.map_or(0, |span| span.trace_start_unix_nano);
            let _ = writeln!(out, "{id}  {} UTC", table::seconds(start));
        }
        before = Some(at);
        let line = format!("{blanks}{line}");
        let is_error = span.is_some_and(|span| span.status() == "error");
        let coloured = |line: &str| if is_error { screen.red(line) } else { line.to_owned() };
        let _ = writeln!(out, "{}", coloured(&line));
        if let Some(reason) = span.and_then(|span| span.status_message.as_ref())
            && !is_flat
        {
            let _ = writeln!(
                out,
                "{}",
                coloured(&format!("    {}", table::shortened(reason, width.saturating_sub(2))))
            );
        }
    }
    let spans: u64 = traces.iter().map(|(spans, more)| spans.len() as u64 + more).sum();
    let _ = write!(
        out,
        "{} with {}",
        table::count(traces.len() as u64, "trace"),
        table::count(spans, "matching span")
    );
    let limit = limit.unwrap_or(LIMIT_DEFAULT);
    if traces.len() >= limit as usize {
        let _ = write!(
            out,
            "; the {}, --limit {} shows more",
            order_word(query),
            limit.saturating_mul(5)
        );
    }
    out.push('\n');
    out
}

/// Returns the word for the traces that `query` returns if more match than its limit allows.
fn order_word(query: &Query) -> &'static str {
    match query.hints.iter().find(|hint| hint.name == "order").map(|hint| &hint.value) {
        Some(skein_traceql::Static::String(order)) if &**order == "duration" => "longest",
        _ => "newest",
    }
}

/// Returns a remark if `limit` or the limit of spans per spanset may have kept matches out of
/// `answer`.
pub(super) fn left_out(answer: &Value, query: &Query, limit: Option<u32>) -> Option<String> {
    let traces = matches(answer);
    let mut remarks = Vec::new();
    if !traces.is_empty() && traces.len() >= limit.unwrap_or(LIMIT_DEFAULT) as usize {
        let shown = table::count(traces.len() as u64, "trace");
        remarks.push(format!("there may be more than the {} {shown} (--limit)", order_word(query)));
    }
    let more: u64 = traces.iter().map(|(_, more)| more).sum();
    if more > 0 {
        remarks.push(format!("the result omits {} (--spss)", table::count(more, "matching span")));
    }
    let all = "For all matches: skein sql \"SELECT * FROM traceql('QUERY')\"";
    (!remarks.is_empty()).then(|| format!("{}. {all}", remarks.join(", and ")))
}

/// Returns a row for each matching span, with a column for each attribute that the answer has. Such
/// a column has the type of its values, or text if they differ.
pub(super) fn batch(answer: &Value) -> Result<RecordBatch> {
    let spans: Vec<Match> = matches(answer).into_iter().flat_map(|(spans, _)| spans).collect();
    let mut fields: Vec<Field> = Vec::new();
    let mut columns: Vec<ArrayRef> = Vec::new();
    let mut add = |name: &str, array: ArrayRef| {
        fields.push(Field::new(name, array.data_type().clone(), true));
        columns.push(array);
    };
    let texts = |of: fn(&Match) -> Option<&str>| -> ArrayRef {
        Arc::new(spans.iter().map(of).collect::<StringArray>())
    };
    let numbers = |of: fn(&Match) -> u64| -> ArrayRef {
        Arc::new(UInt64Array::from_iter_values(spans.iter().map(of)))
    };
    let ids = spans
        .iter()
        .map(|span| TraceId::parse_hex(&span.trace_id).map(|id| id.0))
        .collect::<Result<Vec<_>>>()?;
    add(
        "trace_id",
        Arc::new(
            FixedSizeBinaryArray::try_from_iter(ids.into_iter())
                .unwrap_or_else(|_| FixedSizeBinaryArray::new_null(16, 0)),
        ),
    );
    add("root_service_name", texts(|span| Some(&span.root_service)));
    add("root_trace_name", texts(|span| Some(&span.root_name)));
    add("trace_start_unix_nano", numbers(|span| span.trace_start_unix_nano));
    add("trace_duration_ms", numbers(|span| span.trace_duration_ms));
    add("span_id", texts(|span| Some(&span.span_id)));
    add("service_name", texts(|span| span.service.as_deref()));
    add("name", texts(|span| span.name.as_deref()));
    add("start_unix_nano", numbers(|span| span.start_unix_nano));
    add("duration_nanos", numbers(|span| span.duration_nanos));
    add("status", texts(|span| span.status.as_deref()));
    add("status_message", texts(|span| span.status_message.as_deref()));
    let keys: std::collections::BTreeSet<&str> =
        spans.iter().flat_map(|span| &span.attributes).map(|(key, _)| key.as_str()).collect();
    for key in keys {
        let value = |span: &'_ Match| span.attributes.iter().position(|(name, _)| name == key);
        let values: Vec<Option<&Value>> =
            spans.iter().map(|span| value(span).map(|at| &span.attributes[at].1)).collect();
        add(&format!("attributes.{key}"), attribute_column(&values));
    }
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)
        .map_err(|error| Error::from(error).context("failed to convert the matches to Arrow"))
}

fn attribute_column(values: &[Option<&Value>]) -> ArrayRef {
    let all = |fits: fn(&Value) -> bool| values.iter().flatten().all(|value| fits(value));
    let data_type = if all(Value::is_i64) {
        DataType::Int64
    } else if all(Value::is_number) {
        DataType::Float64
    } else if all(Value::is_boolean) {
        DataType::Boolean
    } else {
        DataType::Utf8
    };
    let present = values.iter().copied();
    match data_type {
        DataType::Int64 => {
            Arc::new(present.map(|value| value.and_then(Value::as_i64)).collect::<Int64Array>())
        }
        DataType::Float64 => {
            Arc::new(present.map(|value| value.and_then(Value::as_f64)).collect::<Float64Array>())
        }
        DataType::Boolean => {
            Arc::new(present.map(|value| value.and_then(Value::as_bool)).collect::<BooleanArray>())
        }
        _ => Arc::new(present.map(|value| value.map(shown)).collect::<StringArray>()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use arrow::array::AsArray;
    use serde_json::json;
    use skein_traceql::parse;

    use super::*;

    fn answer() -> Value {
        json!({
            "traces": [{
                "traceID": "3e0cee77ae5dc9c17ade3689eb2e54", "rootServiceName": "shop", "rootTraceName": "GET /cart",
                "startTimeUnixNano": "1661140300123456789", "durationMs": 557,
                "spanSets": [{ "matched": 5, "spans": [
                    { "spanID": "563d623c76514f8e", "name": "pay", "startTimeUnixNano": "1661140300123456789", "durationNanos": "1500000",
                      "attributes": [
                        { "key": "service.name", "value": { "stringValue": "till" } },
                        { "key": "status", "value": { "stringValue": "error" } },
                        { "key": "statusMessage", "value": { "stringValue": "no\nmoney" } },
                        { "key": "n", "value": { "intValue": "7" } }, { "key": "mixed", "value": { "stringValue": "x" } }] },
                    { "spanID": "0000000000000001", "startTimeUnixNano": "1", "durationNanos": "2",
                      "attributes": [{ "key": "mixed", "value": { "doubleValue": 1.5 } }] },
                ]}],
            }],
            "metrics": { "inspectedSpans": "1234", "inspectedBytes": "99" },
        })
    }

    fn lines(query: &str, width: Option<usize>) -> Vec<String> {
        let text = render(&answer(), &parse(query).unwrap(), None, Screen { width, colour: false });
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn a_row_has_selected_fields_but_not_conditions() {
        assert_eq!(
            lines("{ .mixed = 1 } | select(span.n)", None),
            [
                "trace                             start (UTC)          service  operation  duration  status           n",
                "003e0cee77ae5dc9c17ade3689eb2e54  2022-08-22 03:51:40  till     pay         1.50 ms  error: no money  7",
                "003e0cee77ae5dc9c17ade3689eb2e54  1970-01-01 00:00:00                          2 ns",
                "                                                                … 3 more",
                "1 trace with 5 matching spans",
            ]
        );
    }

    #[test]
    fn a_narrow_terminal_has_the_trace_above_its_spans() {
        assert_eq!(
            lines("{ }", Some(50)),
            [
                "  service  operation  duration  status",
                "003e0cee77ae5dc9c17ade3689eb2e54  2022-08-22 03:51:40 UTC",
                "  till     pay         1.50 ms  error",
                "    no money",
                "                          2 ns",
                "           … 3 more",
                "1 trace with 5 matching spans",
            ]
        );
    }

    #[test]
    fn the_query_selects_the_shown_fields() {
        let asked = with_details(&parse("{ status = error } | count() > 2 with (x=1)").unwrap());
        let again = parse(&asked).unwrap();
        let QueryBody::Search(pipeline) = &again.body else { panic!("{asked}") };
        assert_eq!(pipeline.stages.len(), 3, "{asked}");
        assert_eq!(again.hints.len(), 1, "{asked}");
    }

    #[test]
    fn columns_of_attributes_have_types() {
        let batch = batch(&answer()).unwrap();
        assert_eq!(batch.num_rows(), 2);
        let n = batch
            .column_by_name("attributes.n")
            .unwrap()
            .as_primitive::<arrow::datatypes::Int64Type>();
        assert_eq!(n.iter().collect::<Vec<_>>(), [Some(7), None]);
        let text = |name: &str| {
            let column = batch.column_by_name(name).unwrap().as_string::<i32>();
            column.iter().map(|text| text.map(str::to_owned)).collect::<Vec<_>>()
        };
        assert_eq!(text("attributes.mixed"), [Some("x".to_owned()), Some("1.5".to_owned())]);
        assert_eq!(text("service_name"), [Some("till".to_owned()), None]);
        assert_eq!(
            batch.column_by_name("trace_id").unwrap().as_fixed_size_binary().value(0)[..2],
            [0x00, 0x3e]
        );
        assert_eq!(super::batch(&json!({})).unwrap().num_rows(), 0);
    }
}
