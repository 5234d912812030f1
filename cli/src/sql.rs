//! `skein sql`: a SQL statement over spans, as a table, JSON, CSV, Arrow or Parquet.

use std::{collections::BTreeSet, path::Path, process::ExitCode};

use arrow::{
    buffer::Buffer,
    datatypes::{DataType, Schema},
    error::ArrowError,
    ipc::reader::StreamDecoder,
    record_batch::RecordBatch,
    util::display::{ArrayFormatter, FormatOptions},
};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use skein_base::{
    clock::{Clock, SystemClock, format_rfc3339},
    error::{Error, ErrorKind, Result},
};
use unicode_width::UnicodeWidthStr;

use super::{
    http::{Answer, Api},
    output::{self, DataWriter, Output},
    row_output::RowOutputArguments,
    server::{ServerArguments, WindowArguments},
    table::{self, Align, Screen},
};

/// The most rows of a table. The other formats have no limit.
const ROWS_MAX: usize = 1_000;

/// Arguments of `skein sql`.
#[derive(Args)]
pub struct Arguments {
    /// The statement, such as 'SELECT name, count(*) FROM spans GROUP BY name'; - reads it from
    /// standard input.
    statement: String,
    #[command(flatten)]
    server: ServerArguments,
    /// --start and --end are $start and $end in the statement: WHERE start_time >= $start.
    #[command(flatten)]
    window: WindowArguments,
    /// Value for $1; repeat for $2 and so on. A number, true, false, null, or a string.
    #[arg(short, long = "parameter", allow_hyphen_values = true)]
    parameters: Vec<String>,
    #[command(flatten)]
    output: RowOutputArguments,
}

/// How rows are shown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// A human-readable table.
    #[default]
    #[value(alias = "text")]
    Table,
    /// An array of objects.
    Json,
    /// One object per line.
    #[value(alias = "ndjson")]
    Jsonl,
    /// CSV with a header row.
    Csv,
    /// An Arrow IPC stream.
    Arrow,
    /// A Parquet file.
    Parquet,
}

impl Format {
    fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Jsonl => "application/x-ndjson",
            Self::Csv => "text/csv",
            Self::Table | Self::Arrow => "application/vnd.apache.arrow.stream",
            Self::Parquet => "application/vnd.apache.parquet",
        }
    }
}

/// Returns `text` as a constant of SQL.
pub(crate) fn text(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns all rows of a statement with a short answer. Errors: those of the server.
pub(crate) async fn rows(api: &Api, statement: &str, format: Format) -> Result<bytes::Bytes> {
    let body = json!({ "query": statement });
    api.post_json("/api/sql", &body, format.content_type()).await?.whole().await
}

/// Works like [`rows`], and converts each row. Errors: those of the server, `Data`.
pub(crate) async fn records<T: serde::de::DeserializeOwned>(
    api: &Api,
    statement: &str,
) -> Result<Vec<T>> {
    serde_json::from_slice(&rows(api, statement, Format::Json).await?).map_err(unreadable)
}

/// Returns the error for a response that is not the expected JSON.
pub(crate) fn unreadable(error: serde_json::Error) -> Error {
    Error::data("failed to read the server's response").with_source(error)
}

/// The exit code that shells show for a program that was ended by Ctrl-C.
const INTERRUPTED: u8 = 130;

/// Runs the statement and shows its rows, or writes them to a file. After Ctrl-C, no part of the
/// file is left.
pub async fn run(arguments: Arguments) -> Result<ExitCode> {
    let statement = match arguments.statement.as_str() {
        "-" => std::io::read_to_string(std::io::stdin()).map_err(|error| {
            Error::unavailable("failed to read the statement").with_source(error)
        })?,
        file if Path::new(file).is_file() => {
            return Err(Error::invalid(format!(
                "{file} is a file: skein sql - < {file} runs the statement in it"
            )));
        }
        statement => statement.to_owned(),
    };
    // Catch Ctrl-C only for a plain file, whose temporary `.part` file must be removed. A pipe may
    // block for ever, and then only the system's own handling of Ctrl-C ends the process.
    if !arguments.output.file().is_some_and(output::is_plain_file) {
        return show(arguments, statement).await;
    }
    tokio::select! {
        shown = show(arguments, statement) => shown,
        Ok(()) = tokio::signal::ctrl_c() => Ok(ExitCode::from(INTERRUPTED)),
    }
}

async fn show(arguments: Arguments, statement: String) -> Result<ExitCode> {
    let parameters = parameters(&statement, &arguments.parameters, arguments.window.times()?)?;
    let api = arguments.server.api()?;
    let screen = arguments.output.screen();
    let format = arguments.output.choose_format()?;
    let body = json!({ "query": statement, "parameters": parameters });
    let mut answer = api.post_json("/api/sql", &body, format.content_type()).await?;
    // Formulas get a warning of their own below, which knows all rows and names the flag.
    for warning in answer.warnings().filter(|warning| !warning.contains("formulas=")) {
        eprintln!("skein: {warning}");
    }
    let mut out = arguments.output.open()?;
    let shown = match format {
        Format::Table => match show_table(&mut answer, &mut out, screen).await {
            Ok(0) => {
                if let Some(advice) = api.advice_without_spans().await {
                    eprintln!("skein: {advice}");
                }
                Ok(())
            }
            // In a file or a pipe, nobody sees the last line of the table, which says the same.
            Ok(rows) if rows > ROWS_MAX && screen.width.is_none() => {
                eprintln!(
                    "skein: the table shows only the first rows; use --format csv for all rows"
                );
                Ok(())
            }
            shown => shown.map(drop),
        },
        _ => copy(&mut answer, &mut out, arguments.output.writer(format)).await,
    };
    if let Err(error) = shown {
        return Err(match reason(&api, &statement).await {
            Some(reason) if error.kind() == ErrorKind::Unavailable => {
                Error::new(ErrorKind::Exhausted, format!("the result is incomplete: {reason}"))
            }
            _ => error,
        });
    }
    if format == Format::Json {
        out.write(b"\n")?;
    }
    out.finish()?;
    Ok(ExitCode::SUCCESS)
}

async fn copy(answer: &mut Answer, out: &mut Output, mut writer: DataWriter) -> Result<()> {
    while let Some(piece) = answer.next().await? {
        if !writer.write(&piece, out)? {
            break;
        }
    }
    Ok(())
}

/// Prints a table of the first rows, and returns how many rows were read: at most one more than the
/// table shows. Does not read the rest of the answer, so the server stops.
async fn show_table(answer: &mut Answer, out: &mut Output, screen: Screen) -> Result<usize> {
    let failed =
        |error: ArrowError| Error::data("failed to read the server's response").with_source(error);
    let mut decoder = StreamDecoder::new();
    let mut rows = Vec::new();
    let mut schema = None;
    while rows.len() <= ROWS_MAX
        && let Some(piece) = answer.next().await?
    {
        let mut piece = Buffer::from(piece.as_ref());
        while !piece.is_empty() && rows.len() <= ROWS_MAX {
            let batch = decoder.decode(&mut piece).map_err(failed)?;
            schema = schema.or_else(|| decoder.schema());
            if let Some(batch) = batch {
                let wanted = batch.num_rows().min(ROWS_MAX + 1 - rows.len());
                add_rows(&batch.slice(0, wanted), &mut rows).map_err(failed)?;
            }
        }
    }
    let schema = schema.ok_or_else(|| Error::data("the server's response has no columns"))?;
    let count = rows.len();
    out.write(render(&schema, rows, screen).as_bytes())?;
    Ok(count)
}

/// Returns the reason why the server broke off its answer. An HTTP answer that has begun cannot
/// tell it, but the table `system.queries` can.
pub(crate) async fn reason(api: &Api, statement: &str) -> Option<String> {
    let asked = json!({
        "query": "SELECT error FROM system.queries WHERE language = 'sql' AND text = $1 AND error IS NOT NULL ORDER BY time DESC LIMIT 1",
        "parameters": [statement],
    });
    let answer = api.post_json("/api/sql", &asked, "application/json").await.ok()?;
    let rows: Value = serde_json::from_slice(&answer.whole().await.ok()?).ok()?;
    rows.get(0)?.get("error")?.as_str().map(str::to_owned)
}

/// Returns the values of `$1`, `$2` … and of `$start` and `$end`. Errors: `Invalid` for a time that
/// the statement does not use, as its answer would be about another time than was asked for.
fn parameters(
    statement: &str,
    numbered: &[String],
    (start, end): (Option<u64>, Option<u64>),
) -> Result<Value> {
    if !numbered.is_empty() && !statement.contains('$') {
        return Err(Error::invalid(format!(
            "--parameter is a value for $1, which the statement does not have{IN_QUOTES}"
        )));
    }
    let mut values = serde_json::Map::new();
    for (at, text) in numbered.iter().enumerate() {
        values.insert((at + 1).to_string(), parameter(text));
    }
    let now = SystemClock.now_unix_nano();
    for (name, time, default) in [("start", start, None), ("end", end, Some(now))] {
        let is_used = statement.contains(&format!("${name}"));
        if time.is_some() && !is_used {
            return Err(Error::invalid(format!(
                "--{name} is ${name} in the statement, which does not use it: add WHERE start_time {} ${name}{IN_QUOTES}",
                if name == "start" { ">=" } else { "<" }
            )));
        }
        if let Some(time) = time.or(default).filter(|_| is_used) {
            values.insert(name.to_owned(), format_rfc3339(time).into());
        }
    }
    Ok(if values.is_empty() { Value::Null } else { values.into() })
}

/// The reason why a parameter may be missing although the user has written it.
const IN_QUOTES: &str =
    ". In double quotes the shell expands names after $: use single quotes, or write \\$";

/// Reads an argument as a JSON value if it is a plain one, otherwise as text.
fn parameter(text: &str) -> Value {
    match serde_json::from_str(text) {
        Ok(value @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_))) => value,
        _ => text.into(),
    }
}

/// If a table has more columns than this, those without a value in any row are left out: `SELECT *`
/// has a column for each attribute that any span has.
const COLUMNS_MANY: usize = 20;

/// Returns the rows as a table, and how many there are.
fn render(schema: &Schema, mut rows: Vec<Vec<String>>, screen: Screen) -> String {
    let has_more = rows.len() > ROWS_MAX;
    rows.truncate(ROWS_MAX);
    let mut columns: Vec<usize> = (0..schema.fields().len()).collect();
    if columns.len() > COLUMNS_MANY {
        let filled: BTreeSet<usize> = rows
            .iter()
            .flat_map(|row| row.iter().enumerate().filter(|(_, cell)| !cell.is_empty()))
            .map(|(at, _)| at)
            .collect();
        columns.retain(|at| filled.contains(at));
        for row in &mut rows {
            *row = columns.iter().map(|at| std::mem::take(&mut row[*at])).collect();
        }
    }
    let heading: Vec<(&str, Align)> = columns
        .iter()
        .enumerate()
        .map(|(place, at)| {
            let field = schema.field(*at);
            let widest = rows.iter().map(|row| row[place].width()).max().unwrap_or(0);
            (field.name().as_str(), align(field.data_type(), widest))
        })
        .collect();
    let width = screen.width.unwrap_or(usize::MAX);
    let shown = table::widths(&heading, &rows, width).len();
    let mut out = table::render(&heading, &rows, width);
    let count = table::count(rows.len() as u64, "row");
    let mut notes = vec![if has_more { format!("the first {count}") } else { count }];
    match schema.fields().len() - heading.len() {
        0 => {}
        empty => notes.push(format!("{} without a value", table::count(empty as u64, "column"))),
    }
    match heading.len() - shown {
        0 => {}
        hidden => notes.push(format!("{} not shown", table::count(hidden as u64, "more column"))),
    }
    let notes = notes.join(", ");
    out.push_str(&notes);
    if has_more || heading.len() > shown {
        let hint = "--format csv shows everything";
        let fits = notes.len() + 2 + hint.len() <= width;
        out.push_str(if fits { "; " } else { "\n" });
        out.push_str(hint);
    }
    out.push('\n');
    out
}

/// A column whose widest cell has at most this width is never shortened. Ids and times are of use
/// only as a whole; in a narrow terminal the last columns are left out instead.
const WHOLE_WIDTH_MAX: usize = 32;

fn align(kind: &DataType, widest: usize) -> Align {
    match kind {
        _ if kind.is_numeric() => Align::Right,
        _ if widest <= WHOLE_WIDTH_MAX => Align::Whole,
        _ => Align::Left,
    }
}

fn add_rows(batch: &RecordBatch, rows: &mut Vec<Vec<String>>) -> Result<(), ArrowError> {
    let options = FormatOptions::default();
    let columns: Vec<ArrayFormatter> = batch
        .columns()
        .iter()
        .map(|column| ArrayFormatter::try_new(column, &options))
        .collect::<Result<_, _>>()?;
    for row in 0..batch.num_rows() {
        rows.push(
            columns
                .iter()
                .map(|column| column.value(row).try_to_string())
                .collect::<Result<_, _>>()?,
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use arrow::{
        array::{ArrayRef, DictionaryArray, Int64Array, TimestampNanosecondArray},
        datatypes::Int32Type,
    };

    use super::*;

    #[test]
    fn parameters_are_plain_json_or_text() {
        let check = |text: &str, expected: Value| assert_eq!(parameter(text), expected, "{text}");
        check("5", json!(5));
        check("-1.5", json!(-1.5));
        check("null", Value::Null);
        check("\"5\"", json!("5"));
        check("checkout", json!("checkout"));
        check("[1]", json!("[1]"));
    }

    #[test]
    fn times_are_parameters_of_the_statement() {
        let window = (Some(1_700_000_000_000_000_000), None);
        let found = parameters("… >= $start AND n = $1", &["5".to_owned()], window).unwrap();
        assert_eq!(found, json!({ "1": 5, "start": "2023-11-14T22:13:20Z" }));
        let found = parameters("… BETWEEN $start AND $end", &[], window).unwrap();
        assert!(found["end"].as_str().unwrap() > "2026", "it is now: {found}");
        assert_eq!(parameters("SELECT 1", &[], (None, None)).unwrap(), Value::Null);
        let error = parameters("SELECT 1", &[], window).unwrap_err();
        assert!(error.message().contains("add WHERE start_time >= $start"), "{error}");
        let error = parameters("SELECT 1", &["5".to_owned()], (None, None)).unwrap_err();
        assert!(error.message().contains("use single quotes"), "{error}");
    }

    fn shown(batch: &RecordBatch, width: Option<usize>) -> Vec<String> {
        let mut rows = Vec::new();
        add_rows(batch, &mut rows).unwrap();
        let text = render(&batch.schema(), rows, Screen { width, colour: false });
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn rows_are_a_table() {
        let names: DictionaryArray<Int32Type> = [Some("GET /"), None].into_iter().collect();
        let times =
            TimestampNanosecondArray::from(vec![1_700_000_000_000_000_001, 0]).with_timezone("UTC");
        let columns: [(&str, ArrayRef); 3] = [
            ("name", Arc::new(names)),
            ("n", Arc::new(Int64Array::from(vec![5, 1234]))),
            ("at", Arc::new(times)),
        ];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let expected = [
            "name      n  at",
            "GET /     5  2023-11-14T22:13:20.000000001Z",
            "       1234  1970-01-01T00:00:00Z",
            "2 rows",
        ];
        assert_eq!(shown(&batch, None), expected);
    }

    #[test]
    fn tables_are_bounded_and_say_so() {
        let number: ArrayRef = Arc::new(Int64Array::from_iter_values(0..1_001));
        let empty: ArrayRef = Arc::new(Int64Array::from(vec![None; 1_001]));
        let column = |at: usize| if at < 30 { number.clone() } else { empty.clone() };
        let columns = (0..40).map(|at| (format!("column{at}"), column(at)));
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let whole = shown(&batch, None);
        assert_eq!(whole.len(), 1_002);
        assert!(whole[0].ends_with(" column29"), "{}", whole[0]);
        assert_eq!(
            whole[1_001],
            "the first 1,000 rows, 10 columns without a value; --format csv shows everything"
        );
        let narrow = shown(&batch, Some(80));
        assert!(narrow[0].ends_with(" column8"), "{}", narrow[0]);
        assert_eq!(
            narrow[1_001..],
            [
                "the first 1,000 rows, 10 columns without a value, 21 more columns not shown",
                "--format csv shows everything",
            ]
        );
    }
}
