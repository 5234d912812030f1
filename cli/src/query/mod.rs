//! `skein query`: every TraceQL query, for reading in a terminal or as data.
//!
//! | module | shows |
//! |---|---|
//! | [`search`] | searches: a row for each matching span |
//! | [`series`] | metrics queries: a row and a plot for each series |
//! | [`ranking`] | `--why` and `compare()`: how the selected traces differ from others |
//! | [`counts`] | `compare()` for programs: counts of spans |
//! | [`notes`] | notes on the values of a metrics query |
//! | [`plot`] | the plots |
//! | [`needs_advice`] | whether an answer with rows needs advice |
//! | [`answer`] | reads the JSON of answers |

mod answer;
mod counts;
mod needs_advice;
mod notes;
mod plot;
mod ranking;
mod search;
mod series;

use std::{path::PathBuf, process::ExitCode, time::Duration};

use arrow::{ipc::writer::StreamWriter, record_batch::RecordBatch};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use parquet::arrow::ArrowWriter;
use serde_json::Value;
use skein_base::{
    clock::{Clock, SystemClock, format_rfc3339, parse_duration},
    error::{Error, ErrorKind, Result},
    text::printable,
};
use skein_engine::sql::formulas::Formulas;
use skein_traceql::{FieldRef, MetricsExpr, MetricsFunction, Query, QueryBody, TRACE_ID_DIGITS};

use self::ranking::Ranking;
use super::{
    advice,
    http::Api,
    output::{self, DataWriter, Output, format_for},
    server::{Hour, ServerArguments, WindowArguments},
    sql,
    table::Screen,
    trace,
};

/// Arguments of `skein query`.
#[derive(Args)]
pub struct Arguments {
    /// The TraceQL query: a search such as '{ status = error && duration > 1s }', a metrics query
    /// such as '{ } | rate() by (resource.service.name)', or a comparison such as '{ } | compare({
    /// status = error })'. Without --start, a search goes back as far as the server allows, and
    /// other queries cover the last hour.
    query: String,
    /// Search for QUERY as a text in all strings of a span, ignoring case. Short for '{
    /// contains("QUERY") }'.
    #[arg(long)]
    text: bool,
    #[command(flatten)]
    server: ServerArguments,
    #[command(flatten)]
    window: WindowArguments,
    /// Maximum number of traces for a search (default: the newest 20), or of series or differences
    /// in a table (default: truncated in a terminal, all in a pipe).
    #[arg(short = 'n', long)]
    limit: Option<u32>,
    /// Maximum number of matching spans shown per trace. Default: 3.
    #[arg(long)]
    spss: Option<u32>,
    /// Step of a metrics query, such as 1m.
    #[arg(long)]
    step: Option<String>,
    /// Run an instant metrics query: one value per series over the exact time range, such as the
    /// total number of errors.
    #[arg(long, alias = "total", conflicts_with = "step")]
    instant: bool,
    /// Show what the matching traces have in common and how they fail, compared with other traces
    /// of the same operations. Default time range: the last hour.
    #[arg(long, conflicts_with_all = ["instant", "step", "spss", "explain"])]
    why: bool,
    /// With --why: a search that selects the baseline traces.
    #[arg(long, requires = "why", value_name = "SEARCH")]
    against: Option<String>,
    /// Output format. Default: inferred from the --output file extension, otherwise a table. Tables
    /// are not truncated in a pipe.
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<Format>,
    /// Show the query plan instead of the result. `--explain=analyze`
    /// runs the query and shows what each node read.
    #[arg(long, value_enum, num_args = 0..=1, require_equals = true, default_missing_value = "plan")]
    explain: Option<Explain>,
    /// How to handle CSV cells that a spreadsheet would evaluate as formulas, such as =1+1: warn,
    /// keep (no warning), or escape (prefix with ').
    #[arg(long, default_value = "warn", value_name = "HOW")]
    formulas: Formulas,
    /// Write to a file instead of standard output.
    #[arg(short, long)]
    output: Option<PathBuf>,
}

/// How an answer is shown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum Format {
    /// A human-readable table.
    #[default]
    Table,
    /// The JSON that the server returned.
    Json,
    /// CSV with a header row.
    Csv,
    /// An Arrow IPC stream.
    Arrow,
    /// A Parquet file.
    Parquet,
}

/// How a plan is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Explain {
    /// Show the plan without running the query.
    Plan,
    /// Run the query and show the plan with statistics.
    Analyze,
}

/// A query with the parameters of its request.
#[derive(Debug, Clone, Default)]
pub struct Question {
    /// TraceQL.
    pub query: String,
    /// Begin and end, Unix nanoseconds. Without a begin, searches go back as far as is allowed, and
    /// metrics an hour.
    pub window: (Option<u64>, Option<u64>),
    /// Most traces of a search; the server's default when None. Most series that are shown.
    pub limit: Option<u32>,
    /// Most spans per spanset; the server's default when None.
    pub spans_per_spanset: Option<u32>,
    /// Length of the intervals of a metric; the server's choice when None.
    pub step: Option<String>,
    /// True if a metric has one value per series, for the whole window.
    pub is_instant: bool,
    /// True if the end of `window` is the time of the question, and not the user's choice.
    pub ends_now: bool,
}

/// The kind of a query's answer.
enum Kind {
    Search,
    Series,
    Comparison,
}

fn kind_of(query: &Query) -> Kind {
    match &query.body {
        QueryBody::Search(_) => Kind::Search,
        QueryBody::Metrics(MetricsExpr::Pipeline {
            function: MetricsFunction::Compare { .. },
            ..
        }) => Kind::Comparison,
        QueryBody::Metrics(_) => Kind::Series,
    }
}

/// How far a search without an end looks into the future, for spans of clocks that are ahead.
const AHEAD_NANOS: u64 = 3_600_000_000_000;

impl Question {
    /// Asks and returns the answer for reading. Errors: `Invalid` for a wrong query, and those of
    /// the server.
    pub async fn table(&self, api: &Api, screen: Screen) -> Result<String> {
        let query = skein_traceql::parse(&self.query)?;
        Ok(self.with_notes(&query, &self.answer(api, &query).await?, screen))
    }

    /// Returns the table. In a terminal its notes stand below it.
    fn with_notes(&self, query: &Query, answer: &Value, screen: Screen) -> String {
        let mut table = self.render(query, answer, screen);
        if screen.width.is_some() {
            table.extend(
                self.notes(query, answer, Format::Table).iter().map(|note| printable(note) + "\n"),
            );
        }
        table
    }

    /// Returns the notes on the values of a metric, when they are shown in `format`.
    fn notes(&self, query: &Query, answer: &Value, format: Format) -> Vec<String> {
        let mut notes = Vec::new();
        let has_no_times = match kind_of(query) {
            Kind::Search => return notes,
            Kind::Comparison => true,
            Kind::Series => {
                if format == Format::Table {
                    notes.extend(notes::of_table(answer, query).map(str::to_owned));
                }
                self.is_instant
            }
        };
        notes.extend(notes::of_server(answer));
        if has_no_times && !self.is_empty(query, answer) {
            notes.extend(self.note_of_hour());
        }
        notes
    }

    /// Returns the note for an answer that shows no times, if the user has named no start.
    fn note_of_hour(&self) -> Option<String> {
        let hour = if self.window.1.is_some() { "hour before --end" } else { "last hour" };
        let note = format!("the result covers only the {hour}; use --start for an earlier time");
        self.window.0.is_none().then_some(note)
    }

    /// Returns the tables of a ranking. Errors: as [`Ranking::table`].
    async fn ranked(&self, api: &Api, ranking: &Ranking, screen: Screen) -> Result<Vec<u8>> {
        let (mut table, has_traces) = ranking.table(api, self.limit, screen).await?;
        match self.note_of_hour().filter(|_| has_traces) {
            Some(note) if screen.width.is_some() => table += &(note + "\n"),
            Some(note) => eprintln!("skein: {note}"),
            None => {}
        }
        Ok(table.into_bytes())
    }

    /// Returns the notes on the step, if the user has chosen one for a metric.
    fn notes_of_step(&self, query: &Query, answer: &Value) -> Vec<String> {
        let window = (self.window.0, self.window.1.filter(|_| !self.ends_now));
        let seconds = |step: &str| Duration::try_from_secs_f64(step.parse().ok()?).ok();
        let step =
            self.step.as_deref().and_then(|step| seconds(step).or_else(|| parse_duration(step)));
        match (kind_of(query), step) {
            (Kind::Series, Some(step)) => notes::of_step(answer, query, window, step),
            _ => Vec::new(),
        }
    }

    /// Asks for everything that [`render`](Self::render) shows. This may be more than the query
    /// itself selects.
    async fn answer(&self, api: &Api, query: &Query) -> Result<Value> {
        match kind_of(query) {
            Kind::Search => parsed(&self.search(api, &search::with_details(query)).await?),
            Kind::Series if self.is_instant => {
                let end = self.window.1.unwrap_or_else(|| SystemClock.now_unix_nano());
                Ok(series::as_range(parsed(&self.instant(api, self.query.clone()).await?)?, end))
            }
            Kind::Series => parsed(&self.series(api).await?),
            Kind::Comparison => parsed(&self.instant(api, counts::with_all_values(query)).await?),
        }
    }

    fn render(&self, query: &Query, answer: &Value, screen: Screen) -> String {
        match kind_of(query) {
            Kind::Search => search::render(answer, query, self.limit, screen),
            Kind::Series => series::render(answer, query, self.limit, screen),
            Kind::Comparison => counts::render(answer, query, self.limit, screen),
        }
    }

    /// Returns true if the query found nothing. Then its table is a single line without a heading.
    fn is_empty(&self, query: &Query, answer: &Value) -> bool {
        self.render(query, answer, Screen::PLAIN).lines().count() <= 1
    }

    /// Returns the ids of the traces that a search finds, newest first. Errors: as
    /// [`table`](Self::table).
    pub async fn trace_ids(&self, api: &Api) -> Result<Vec<String>> {
        let answer = parsed(&self.search(api, &self.query).await?)?;
        Ok(answer::list(&answer, "traces")
            .iter()
            .map(|trace| answer::text(trace, "traceID"))
            .collect())
    }

    /// Prints why `answer` is empty, has an empty column, or has spans that the query was meant to
    /// exclude.
    async fn advise(&self, api: &Api, query: &Query, answer: &Value) {
        if !self.is_empty(query, answer) && !needs_advice::has_doubts(query, answer) {
            return;
        }
        let mut parameters = match kind_of(query) {
            Kind::Search => self.search_parameters(&self.query),
            Kind::Series | Kind::Comparison => self.metrics_parameters(self.query.clone()),
        };
        parameters.retain(|(name, _)| ["q", "start", "end"].contains(name));
        advice::print(api, &parameters).await;
    }

    /// Asks and returns the answer in `format`. Remarks about it go to standard error. Errors: as
    /// [`table`](Self::table).
    async fn formatted(&self, api: &Api, format: Format, screen: Screen) -> Result<Vec<u8>> {
        let query = skein_traceql::parse(&self.query)?;
        if format == Format::Table
            && let Some(ranking) = Ranking::of_comparison(&query, Hour::of(self.window))
        {
            match self.ranked(api, &ranking, screen).await {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                ranked => return ranked,
            }
        }
        let (answer, json) = match format {
            Format::Json => {
                let json = self.json(api).await?;
                (parsed(&json)?, json)
            }
            _ => (self.answer(api, &query).await?, Bytes::new()),
        };
        // JSON is for programs, which would only wait longer for advice.
        if format != Format::Json {
            self.advise(api, &query, &answer).await;
        }
        // A table says in its own lines what it leaves out.
        let cut = search::left_out(&answer, &query, self.limit).filter(|_| format != Format::Table);
        let notes = match format {
            Format::Json => Vec::new(),
            Format::Table if screen.width.is_some() => self.notes_of_step(&query, &answer),
            _ => {
                [self.notes_of_step(&query, &answer), self.notes(&query, &answer, format)].concat()
            }
        };
        for remark in cut.into_iter().chain(notes) {
            eprintln!("skein: {}", printable(&remark));
        }
        let batch = || match kind_of(&query) {
            Kind::Search => search::batch(&answer),
            Kind::Series => series::batch(&answer),
            Kind::Comparison => counts::batch(&answer, &query),
        };
        match format {
            Format::Table => Ok(self.with_notes(&query, &answer, screen).into_bytes()),
            Format::Json => Ok([&json[..], b"\n"].concat()),
            Format::Csv => csv(&batch()?),
            Format::Arrow => arrow_stream(&batch()?),
            Format::Parquet => parquet_file(&batch()?),
        }
    }

    /// Asks and returns the server's JSON. Errors: as [`table`](Self::table).
    async fn json(&self, api: &Api) -> Result<Bytes> {
        match kind_of(&skein_traceql::parse(&self.query)?) {
            Kind::Search => self.search(api, &self.query).await,
            Kind::Series if !self.is_instant => self.series(api).await,
            Kind::Series | Kind::Comparison => self.instant(api, self.query.clone()).await,
        }
    }

    async fn search(&self, api: &Api, query: &str) -> Result<Bytes> {
        let parameters = self.search_parameters(query);
        let answer = api.answer("/api/search", &parameters, "application/json").await?;
        // The advice for an empty answer explains patterns on numbers.
        for warning in answer.warnings().filter(|warning| !warning.contains("regular expression")) {
            eprintln!("skein: {}", printable(warning));
        }
        answer.whole().await
    }

    async fn explain(&self, api: &Api, how: Explain) -> Result<Bytes> {
        let (path, mut parameters) = match kind_of(&skein_traceql::parse(&self.query)?) {
            Kind::Search => ("/api/search", self.search_parameters(&self.query)),
            Kind::Series if !self.is_instant => {
                let mut parameters = self.metrics_parameters(self.query.clone());
                parameters.extend(self.step.clone().map(|step| ("step", step)));
                ("/api/metrics/query_range", parameters)
            }
            Kind::Series | Kind::Comparison => {
                ("/api/metrics/query", self.metrics_parameters(self.query.clone()))
            }
        };
        let how = if how == Explain::Analyze { "analyze" } else { "plan" };
        parameters.push(("explain", how.to_owned()));
        api.get(path, &parameters, "text/plain").await
    }

    fn search_parameters(&self, query: &str) -> Vec<(&'static str, String)> {
        let (start, end) = self.window;
        let end = end.unwrap_or_else(|| SystemClock.now_unix_nano() + AHEAD_NANOS);
        let mut parameters = vec![("q", query.to_owned()), ("end", format_rfc3339(end))];
        parameters.extend(start.map(|start| ("start", format_rfc3339(start))));
        parameters.extend(self.limit.map(|limit| ("limit", limit.to_string())));
        parameters.extend(self.spans_per_spanset.map(|spans| ("spss", spans.to_string())));
        parameters
    }

    async fn series(&self, api: &Api) -> Result<Bytes> {
        let mut parameters = self.metrics_parameters(self.query.clone());
        parameters.extend(self.step.clone().map(|step| ("step", step)));
        parameters.push(("exemplars", "0".to_owned()));
        api.get("/api/metrics/query_range", &parameters, "application/json").await
    }

    async fn instant(&self, api: &Api, query: String) -> Result<Bytes> {
        api.get("/api/metrics/query", &self.metrics_parameters(query), "application/json").await
    }

    fn metrics_parameters(&self, query: String) -> Vec<(&'static str, String)> {
        let (start, end) = self.window;
        let mut parameters = vec![("q", query)];
        parameters.extend(start.map(|start| ("start", format_rfc3339(start))));
        parameters.extend(end.map(|end| ("end", format_rfc3339(end))));
        parameters
    }
}

/// Returns true for a whole trace id, in any form that `skein trace` takes.
fn is_trace_id(query: &str) -> bool {
    let digits = trace::digits_of(query);
    digits.len() == TRACE_ID_DIGITS && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
}

fn parsed(answer: &Bytes) -> Result<Value> {
    serde_json::from_slice(answer)
        .map_err(|error| Error::data("failed to read the server's response").with_source(error))
}

/// Runs the query and shows the answer.
pub async fn run(mut arguments: Arguments) -> Result<ExitCode> {
    if arguments.text {
        arguments.query = format!("{{ {} }}", FieldRef::Text(arguments.query));
    }
    let now = SystemClock.now_unix_nano();
    let (start, mut end) = arguments.window.times_at(now)?;
    let is_metric = skein_traceql::parse(&arguments.query)
        .is_ok_and(|query| !matches!(kind_of(&query), Kind::Search));
    if arguments.instant && !is_metric && skein_traceql::parse(&arguments.query).is_ok() {
        return Err(Error::invalid(
            "--instant is for metrics: to count the matches, add '| count_over_time()' to the query",
        ));
    }
    if arguments.why && is_metric {
        return Err(Error::invalid(
            "--why is for searches: remove the metrics function, as in '{ status = error }' --why",
        ));
    }
    let ends_now = end.is_none();
    if (is_metric || arguments.why) && start.is_some() {
        // If the window ended when the server reads the request, `--start 1d` would be longer than
        // a limit of 24 hours. A search may look into the future, see `AHEAD_NANOS`.
        end = end.or(Some(now));
    }
    let question = Question {
        window: (start, end),
        query: arguments.query,
        limit: arguments.limit,
        spans_per_spanset: arguments.spss,
        step: arguments.step,
        is_instant: arguments.instant,
        ends_now,
    };
    if is_trace_id(&question.query) {
        return Err(Error::invalid(format!(
            "this is a trace id: `skein trace {}` shows the trace",
            question.query.trim()
        )));
    }
    // If the query cannot be parsed, the user sees only that error, which comes later.
    if skein_traceql::parse(&question.query).is_ok() {
        for condition in skein_traceql::durations_without_unit(&question.query) {
            eprintln!(
                "skein: {condition} is interpreted as nanoseconds: add a unit, such as 100ms or 1.5s"
            );
        }
    }
    let api = arguments.server.api()?;
    let screen = match arguments.output {
        Some(_) => Screen::PLAIN,
        None => Screen::of_stdout(),
    };
    let format = format_for(arguments.format, arguments.output.as_deref());
    if let (Format::Arrow | Format::Parquet, None) = (format, &arguments.output) {
        output::refuse_terminal(if format == Format::Arrow { "arrow" } else { "parquet" })?;
    }
    let shown = if let Some(how) = arguments.explain {
        question.explain(&api, how).await?.to_vec()
    } else if arguments.why {
        skein_traceql::parse(&question.query)?;
        let ranking = Ranking {
            selected: question.query.clone(),
            against: arguments.against,
            selected_window: None,
            window: Hour::of(question.window),
        };
        why(&api, &question, &ranking, format, screen).await?
    } else {
        question.formatted(&api, format, screen).await?
    };
    output::warn_of_file_name::<Format>(arguments.output.as_deref());
    let mut out = Output::open(arguments.output)?;
    match (format, arguments.explain) {
        // A table has clean cells, and colours of its own.
        (Format::Table, None) => out.write(&shown)?,
        (Format::Csv, None) => DataWriter::new(Some(arguments.formulas)).write(&shown, &mut out)?,
        _ => DataWriter::new(None).write(&shown, &mut out)?,
    };
    out.finish()?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the answer to `--why` in `format`.
async fn why(
    api: &Api,
    question: &Question,
    ranking: &Ranking,
    format: Format,
    screen: Screen,
) -> Result<Vec<u8>> {
    let format = match format {
        Format::Table => return question.ranked(api, ranking, screen).await,
        Format::Json => {
            let json = ranking.json(api, Screen::PLAIN.rows(question.limit, 0)).await?;
            return Ok([&json[..], b"\n"].concat());
        }
        Format::Csv => sql::Format::Csv,
        Format::Arrow => sql::Format::Arrow,
        Format::Parquet => sql::Format::Parquet,
    };
    Ok(sql::rows(api, &ranking.statement(), format).await?.to_vec())
}

fn csv(batch: &RecordBatch) -> Result<Vec<u8>> {
    let mut writer = arrow::csv::Writer::new(Vec::new());
    writer.write(batch).map_err(|error| Error::from(error).context("failed to write CSV"))?;
    Ok(writer.into_inner())
}

fn arrow_stream(batch: &RecordBatch) -> Result<Vec<u8>> {
    let failed =
        |error: arrow::error::ArrowError| Error::from(error).context("failed to write Arrow");
    let mut writer = StreamWriter::try_new(Vec::new(), &batch.schema()).map_err(failed)?;
    writer.write(batch).map_err(failed)?;
    writer.into_inner().map_err(failed)
}

fn parquet_file(batch: &RecordBatch) -> Result<Vec<u8>> {
    let failed = |error: parquet::errors::ParquetError| {
        Error::from(error).context("failed to write Parquet")
    };
    let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), None).map_err(failed)?;
    writer.write(batch).map_err(failed)?;
    writer.into_inner().map_err(failed)
}
