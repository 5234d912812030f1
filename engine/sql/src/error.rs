//! Decides the kind of an error of DataFusion. Elsewhere in the engine such an error is internal,
//! but here the user's statement may be the cause.

use arrow::{compute::kernels::cast_utils::string_to_timestamp_nanos, error::ArrowError};
use datafusion::common::{Column, DataFusionError, SchemaError};
use skein_base::{
    clock::{nanos, parse_duration},
    error::{Error, ErrorKind, failed_task},
    text::printable,
};

use super::{
    advice::{MISPLACED_SUBQUERY, advice},
    planning::RULE_NAME,
    schemas::TABLES,
};

/// Converts an error of planning or running a user's statement.
pub fn sql_error(error: DataFusionError) -> Error {
    let text = error.strip_backtrace();
    let known = unknown_column(&error)
        .or_else(|| wrong_time(&text))
        .or_else(|| wrong_number(&text))
        .or_else(|| large_pattern(&text))
        .or_else(|| advice(&text));
    if let Some(text) = known {
        return Error::invalid(shortened(text));
    }
    match error {
        DataFusionError::Context(context, inner) if context.contains(RULE_NAME) => {
            sql_error(*inner)
        }
        DataFusionError::Context(context, inner) => sql_error(*inner).context(context),
        DataFusionError::Collection(errors) => match errors.into_iter().next() {
            Some(first) => sql_error(first),
            None => Error::internal("an empty list of errors"),
        },
        error => match kind_of(&error) {
            Some(ErrorKind::Exhausted) => Error::exhausted(exhausted(plain(&text))),
            Some(kind) => Error::new(kind, shortened(plain(&error.strip_backtrace()))),
            None => error.into(),
        },
    }
}

/// Makes a message of DataFusion easier to read. Removes prefixes such as `Error during planning:`,
/// and adds advice for unknown tables and syntax errors.
fn plain(text: &str) -> String {
    let of_code = ["Error during planning: ", "External error: ", "Execution error: "];
    let text = of_code.iter().find_map(|prefix| text.strip_prefix(prefix)).unwrap_or(text);
    if let Some((_, table)) = text.split_once("table 'skein.")
        && let Some(name) = table.strip_suffix("' not found")
    {
        // The schema is the name of the tenant. Show it only if the table name is right, because
        // then the schema must be wrong.
        let (_, table) = name.split_once('.').unwrap_or(("", name));
        let name = if TABLES.contains(&table) { name } else { table };
        let tables = TABLES.join(", ");
        return format!(
            "unknown table {name}: available tables include {tables}; SHOW TABLES lists all tables"
        );
    }
    match text.strip_prefix("SQL error: ParserError(\"") {
        Some(fault) => {
            let fault = fault.trim_end_matches("\")").replace("\\\"", "\"").replace("\\'", "'");
            let is_age = ["s", "m", "h", "d", "w"]
                .iter()
                .any(|unit| fault.contains(&format!("found: {unit} at Line")));
            let advice = if is_age {
                ". A duration is a number of nanoseconds, such as 1e9. For a relative time, use \
                 INTERVAL '1 hour'"
            } else if fault.contains("found: { at Line: 1, Column: 1") {
                ". TraceQL goes to `skein query` and /api/search, or into a table function: \
                 SELECT * FROM traceql('{ … }')"
            } else {
                ""
            };
            fault + advice
        }
        None => text.to_owned(),
    }
}

/// The most names that are suggested for an unknown column.
const NEAR_NAMES_MAX: usize = 5;

/// Returns the column that `error` reports as unknown, and the columns that exist. Returns None for
/// other errors.
pub(super) fn missing_field(error: &DataFusionError) -> Option<(&Column, &[Column])> {
    match error {
        DataFusionError::SchemaError(error, _) => match &**error {
            SchemaError::FieldNotFound { field, valid_fields } => Some((field, valid_fields)),
            _ => None,
        },
        DataFusionError::Context(_, inner) | DataFusionError::Diagnostic(_, inner) => {
            missing_field(inner)
        }
        DataFusionError::Shared(inner) => missing_field(inner),
        DataFusionError::Collection(errors) => errors.first().and_then(missing_field),
        _ => None,
    }
}

/// Returns the message for an unknown column, with similar names. Often the user has put a text in
/// double quotes instead of single ones.
fn unknown_column(error: &DataFusionError) -> Option<String> {
    let (field, valid_fields) = missing_field(error)?;
    if field.name.starts_with("attr(") || field.name.starts_with("attr_list(") {
        return Some(
            "attr() needs the table spans, events or links: call it in the subquery that reads one \
             of them, or join spans"
                .to_owned(),
        );
    }
    if let Some((function @ ("failure" | "call_target"), _)) = field.name.split_once('(') {
        return Some(format!(
            "{function}() needs the table spans: call it in the subquery that reads it"
        ));
    }
    // The optimiser has lost a column of a subquery while turning it into a join.
    if ["__correlated_sq", "__scalar_sq", "__subquery_"]
        .iter()
        .any(|it| field.flat_name().contains(it))
    {
        return Some(MISPLACED_SUBQUERY.to_owned());
    }
    // Without quotes, the parts before the last dot of a name are those of a table.
    let whole = field.relation.as_ref().map(|table| format!("{table}.{}", field.name));
    let name = whole.as_ref().unwrap_or(&field.name);
    let nearness_to = |name: &str, other: &str| {
        // Somebody who writes `service_name` means `resource.service.name`.
        let is_part = other.contains(name) || other.replace('.', "_").contains(name);
        if is_part { 1.0 } else { strsim::normalized_levenshtein(name, other) }
    };
    // Of `service.name` without quotes, the last part alone says less than the whole.
    let nearness =
        |other: &str| nearness_to(name, other).max(0.9 * nearness_to(&field.name, other));
    let mut near: Vec<(f64, &str)> = valid_fields
        .iter()
        .map(|field| (nearness(&field.name), field.name.as_str()))
        .filter(|(nearness, _)| *nearness > 0.6)
        .collect();
    near.sort_by(|a, b| b.0.total_cmp(&a.0).then_with(|| a.1.len().cmp(&b.1.len())));
    near.dedup_by_key(|(_, name)| *name);
    let near: Vec<String> = near
        .iter()
        .take(NEAR_NAMES_MAX)
        .map(|(_, name)| format!("\"{}\"", name.replace('\n', "\\n")))
        .collect();
    let near = match near.as_slice() {
        [] => "SHOW COLUMNS FROM spans lists all columns".to_owned(),
        names => format!("similar names are {}", names.join(", ")),
    };
    let quotes = match whole {
        Some(_) => String::new(),
        None => format!(". String literals use single quotes: '{name}'"),
    };
    let has_scope = |scope: &str| {
        valid_fields
            .iter()
            .any(|field| field.name.split_once('.').is_some_and(|(own, _)| own == scope))
    };
    let advice = match name.split_once('.') {
        Some(("span", key)) => {
            format!(". If spans may lack it, or for a resource attribute, use attr('{key}')")
        }
        Some((scope @ ("event" | "link"), _)) if !has_scope(scope) => {
            format!(". Attributes of {scope}s are columns of the table {scope}s")
        }
        _ => quotes,
    };
    Some(format!("unknown column \"{name}\": {near}{advice}"))
}

/// Returns the message for a comparison of a time with a value of another type.
fn wrong_time(text: &str) -> Option<String> {
    const FORMS: &str = "write '2026-12-18 16:00:00', now() - INTERVAL '1 hour', or to_timestamp_seconds(1797609600)";
    if let Some((_, rest)) = text.split_once("Error parsing timestamp from '") {
        let value = rest.split("': ").next().unwrap_or(rest);
        let whole = format!("{value}:00");
        return Some(match string_to_timestamp_nanos(&whole) {
            Ok(_) => format!("'{value}' lacks the seconds: write '{whole}'"),
            Err(_) => format!("'{value}' is not a valid timestamp: {FORMS}"),
        });
    }
    let (_, types) =
        text.split_once("Cannot infer common argument type for comparison operation ")?;
    let is_number = ["Int", "Float", "Decimal"].iter().any(|number| types.contains(number));
    (types.contains("Timestamp(") && is_number)
        .then(|| format!("cannot compare a timestamp with a number: {FORMS}"))
}

/// Returns the message for a text that stands in place of a number, often a duration.
fn wrong_number(text: &str) -> Option<String> {
    let (_, rest) = text.split_once("Cannot cast string '")?;
    let (value, kind) = rest.split_once("' to value of ")?;
    if !["Int", "UInt", "Float"].iter().any(|number| kind.starts_with(number)) {
        return None;
    }
    Some(match parse_duration(value) {
        Some(duration) => {
            format!(
                "'{value}' is not a number: durations are in nanoseconds, so write {}",
                nanos(duration)
            )
        }
        None => format!("'{value}' is not a number"),
    })
}

/// Returns the message for a regular expression that exceeds the size limit of its library.
fn large_pattern(text: &str) -> Option<String> {
    const MESSAGE: &str = "the pattern is too large: it exceeds 10 MiB when compiled. Use smaller repetition counts \
         in {…}";
    let parts = ["did not compile: CompiledTooBig", "Compiled regex exceeds size limit"];
    parts.iter().any(|part| text.contains(part)).then(|| MESSAGE.to_owned())
}

/// The longest text of DataFusion that is passed on, in bytes. For an unknown column DataFusion
/// lists all columns, and gRPC clients accept at most 8 KiB of trailers.
const TEXT_BYTES_MAX: usize = 1_000;

/// Returns the start of `text`, fit for a terminal: messages quote stored names and values.
fn shortened(text: String) -> String {
    let text = printable(&text);
    if text.len() <= TEXT_BYTES_MAX {
        return text;
    }
    let columns = if text.contains("Valid fields are") {
        " (information_schema.columns has all columns)"
    } else {
        ""
    };
    format!("{}…{columns}", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)])
}

/// Returns the kind of an error that the statement or a source has caused. Returns None for all
/// others, which are internal.
fn kind_of(error: &DataFusionError) -> Option<ErrorKind> {
    match error {
        DataFusionError::Plan(_)
        | DataFusionError::SQL(..)
        | DataFusionError::SchemaError(..)
        | DataFusionError::NotImplemented(_)
        | DataFusionError::Execution(_)
        | DataFusionError::Diagnostic(..)
        | DataFusionError::Configuration(_) => Some(ErrorKind::Invalid),
        DataFusionError::ResourcesExhausted(_) => Some(ErrorKind::Exhausted),
        DataFusionError::ArrowError(error, _) => match &**error {
            ArrowError::ExternalError(source) => kind_of_source(&**source),
            ArrowError::MemoryError(_) => Some(ErrorKind::Exhausted),
            _ => Some(ErrorKind::Invalid),
        },
        DataFusionError::External(source) => kind_of_source(&**source),
        // DataFusion reports a regular expression that is too large as an internal error, but the
        // user wrote it.
        DataFusionError::Internal(text) if text.contains("Regular expression did not compile") => {
            Some(ErrorKind::Invalid)
        }
        DataFusionError::Context(_, inner) => kind_of(inner),
        DataFusionError::Shared(inner) => kind_of(inner),
        DataFusionError::Collection(errors) => errors.first().and_then(kind_of),
        _ => None,
    }
}

/// Returns the kind of an error inside another one. Our own errors have a kind, and a failed task is
/// never the user's fault. Others come from libraries that parse user input, such as regular
/// expressions.
fn kind_of_source(source: &(dyn std::error::Error + Send + Sync + 'static)) -> Option<ErrorKind> {
    match (source.downcast_ref::<Error>(), source.downcast_ref::<DataFusionError>()) {
        (Some(error), _) => Some(error.kind()),
        (_, Some(error)) => kind_of(error),
        _ if failed_task(source).is_some() => None,
        _ => Some(ErrorKind::Invalid),
    }
}

/// Returns the message for refused memory, with advice. Our own memory pools have put the advice
/// into `text` already, and name the setting of the limit there.
fn exhausted(text: String) -> String {
    let text = text.strip_prefix("Resources exhausted: ").unwrap_or(&text);
    if text.contains("_memory_bytes") {
        return text.to_owned();
    }
    format!(
        "{text}: the statement exceeds the per-statement memory limit (read.max_sql_memory_bytes) \
         or the remaining query memory (query_frontend.max_memory_bytes): narrow the query, or \
         raise the limit"
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_refusal_of_our_memory_pools_comes_without_a_prefix() {
        let text = "too much memory (read.max_sql_memory_bytes)";
        let inside = DataFusionError::External(Box::new(Error::exhausted(text)));
        assert_eq!(sql_error(inside).to_string(), text);
    }

    #[test]
    fn errors_in_statements_are_invalid_also_inside_other_errors() {
        let check = |error: DataFusionError, kind: ErrorKind, part: &str| {
            let found = sql_error(error);
            assert!(found.kind() == kind && found.to_string().contains(part), "{found:?}");
        };
        let plan = || DataFusionError::Plan("no such column".into());
        check(plan(), ErrorKind::Invalid, "no such column");
        check(
            DataFusionError::Context("planning".into(), Box::new(plan())),
            ErrorKind::Invalid,
            "planning: no such column",
        );
        let shared = Arc::new(plan());
        check(DataFusionError::Shared(shared.clone()), ErrorKind::Invalid, "no such column");
        drop(shared);
        check(
            DataFusionError::External(Box::new(Error::data("block 5"))),
            ErrorKind::Data,
            "block 5",
        );
        check(
            DataFusionError::External("a broken pattern".into()),
            ErrorKind::Invalid,
            "a broken pattern",
        );
        check(
            DataFusionError::ArrowError(Box::new(ArrowError::DivideByZero), None),
            ErrorKind::Invalid,
            "Divide by zero",
        );
        check(
            DataFusionError::ResourcesExhausted("the sort".into()),
            ErrorKind::Exhausted,
            "the sort: the statement exceeds the per-statement memory limit",
        );
        check(
            DataFusionError::Internal("Regular expression did not compile: too big".into()),
            ErrorKind::Invalid,
            "too big",
        );
        check(DataFusionError::Internal("a bug".into()), ErrorKind::Internal, "");
    }

    #[tokio::test]
    async fn a_failed_task_is_not_the_users_mistake() {
        let cancelled = tokio::spawn(std::future::pending::<()>());
        cancelled.abort();
        let panicked = tokio::spawn(async { panic!("a bug") });
        for (task, kind) in [(cancelled, ErrorKind::Unavailable), (panicked, ErrorKind::Internal)] {
            let Err(error) = task.await else { panic!("the task has not failed") };
            let error = DataFusionError::External(Box::new(std::sync::Arc::new(error)));
            assert_eq!(sql_error(error.context("Join Error")).kind(), kind);
        }
    }

    #[test]
    fn unknown_columns_are_answered_with_near_names() {
        let check = |name: &str, expected: &str| {
            let valid_fields = ["name", "duration_nanos", "resource.service.name"]
                .map(datafusion::common::Column::new_unqualified)
                .to_vec();
            let field = Box::new(datafusion::common::Column::new_unqualified(name));
            let error = SchemaError::FieldNotFound { field, valid_fields };
            let error = DataFusionError::SchemaError(Box::new(error), Box::new(None));
            let found = sql_error(error.context("planning"));
            assert_eq!((found.kind(), found.message()), (ErrorKind::Invalid, expected));
        };
        let field = datafusion::common::Column::new(Some("resource.service"), "nme");
        let valid_fields =
            vec![datafusion::common::Column::new_unqualified("resource.service.name")];
        let error = SchemaError::FieldNotFound { field: Box::new(field), valid_fields };
        let error = DataFusionError::SchemaError(Box::new(error), Box::new(None));
        assert_eq!(
            sql_error(error).message(),
            "unknown column \"resource.service.nme\": similar names are \"resource.service.name\"",
        );
        check(
            "GET /cart",
            "unknown column \"GET /cart\": SHOW COLUMNS FROM spans lists all columns. String literals use single quotes: 'GET /cart'",
        );
        check(
            "service.name",
            "unknown column \"service.name\": similar names are \"resource.service.name\". String literals use single quotes: 'service.name'",
        );
        check(
            "service_name",
            "unknown column \"service_name\": similar names are \"resource.service.name\". String literals use single quotes: 'service_name'",
        );
    }

    #[test]
    fn messages_have_no_names_of_internal_errors() {
        for (name, shown) in [
            ("single-tenant.span", "span"),
            ("other.spans", "other.spans"),
            ("single-tenant.a/b.parquet", "a/b.parquet"),
        ] {
            let text = format!("Error during planning: table 'skein.{name}' not found");
            let expected = format!("unknown table {shown}: available tables include spans, ");
            assert!(plain(&text).starts_with(&expected), "{}", plain(&text));
        }
        let fault =
            "SQL error: ParserError(\"Expected: \\\"x\\\", found: SELEC at Line: 1, Column: 1\")";
        assert_eq!(plain(fault), "Expected: \"x\", found: SELEC at Line: 1, Column: 1");
        let age = "SQL error: ParserError(\"Expected: end, found: h at Line: 1, Column: 9\")";
        assert!(
            plain(age).ends_with(". For a relative time, use INTERVAL '1 hour'"),
            "{}",
            plain(age)
        );
        let traceql = "SQL error: ParserError(\"Expected: an SQL statement, found: { at Line: 1, Column: 1\")";
        assert!(plain(traceql).contains("TraceQL goes to `skein query`"), "{}", plain(traceql));
    }

    #[test]
    fn a_text_in_place_of_a_number_is_named() {
        let check = |value: &str, expected: &str| {
            let text = format!("Cannot cast string '{value}' to value of Int64 type");
            let error = DataFusionError::ArrowError(Box::new(ArrowError::CastError(text)), None);
            let found = sql_error(error.context("Optimizer rule 'simplify_expressions' failed"));
            assert_eq!((found.kind(), found.message()), (ErrorKind::Invalid, expected));
        };
        check("1.5s", "'1.5s' is not a number: durations are in nanoseconds, so write 1500000000");
        check("slow", "'slow' is not a number");
    }

    #[test]
    fn a_time_without_seconds_is_completed() {
        let check = |value: &str, expected: &str| {
            let text = format!("Error parsing timestamp from '{value}': error parsing time");
            let error = DataFusionError::ArrowError(Box::new(ArrowError::ParseError(text)), None);
            assert!(sql_error(error).message().starts_with(expected), "{value}");
        };
        check(
            "2026-12-18 16:00",
            "'2026-12-18 16:00' lacks the seconds: write '2026-12-18 16:00:00'",
        );
        check("16:00", "'16:00' is not a valid timestamp: write '2026-12-18 16:00:00'");
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        let text =
            |fields: usize| format!("No field named x. Valid fields are {}", "ä".repeat(fields));
        assert_eq!(shortened(text(10)), text(10));
        let cut = shortened(text(5_000));
        assert!(
            cut.len() < TEXT_BYTES_MAX + 60
                && cut.ends_with("ä… (information_schema.columns has all columns)"),
            "{cut}"
        );
    }
}
