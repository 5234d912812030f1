//! `skein usage`: received and stored bytes by service, attribute value, span name or attribute key.

use std::process::ExitCode;

use clap::{Args, value_parser};
use serde::Deserialize;
use skein_base::error::Result;
use skein_intake::stored::usage::{Grouping, SPANS_DEFAULT};
use skein_traceql::{AttributeScope, FieldRef};

use super::{
    row_output::RowOutputArguments,
    server::{Seconds, ServerArguments, WindowArguments},
    shell,
    sql::{self, Format},
    table::{self, Align, Screen},
};

/// The rows that a terminal shows without `--limit`.
const SHOWN_MAX: usize = 20;

/// Arguments of `skein usage`.
#[derive(Args)]
#[command(after_help = "The machine-readable formats have the columns of usage() in SQL.")]
pub struct Arguments {
    /// What the rows are: service, name (of spans), attribute (keys), or the values of an attribute
    /// such as resource.k8s.namespace.name or span.http.route.
    #[arg(long, default_value = "service", value_name = "GROUPING")]
    by: String,
    #[command(flatten)]
    server: ServerArguments,
    #[command(flatten)]
    window: WindowArguments,
    /// Estimate the rows from about this many spans.
    #[arg(long, default_value_t = SPANS_DEFAULT, value_parser = value_parser!(u64).range(1..=1_000_000_000))]
    spans: u64,
    /// Maximum number of rows in a table. Default: 20 in a terminal, all in a pipe.
    #[arg(short = 'n', long)]
    limit: Option<u32>,
    #[command(flatten)]
    output: RowOutputArguments,
}

/// A row of `usage()`.
#[derive(Deserialize)]
struct Row {
    value: Option<String>,
    spans: u64,
    received_bytes: u64,
    stored_bytes: u64,
    rule: Option<String>,
    sampled: bool,
    live_spans: u64,
}

/// Asks for the usage and shows it.
pub async fn run(arguments: Arguments) -> Result<ExitCode> {
    let grouping = Grouping::parse(&arguments.by)?;
    let window = Seconds::of(arguments.window.times()?);
    let server = arguments.server.for_shell();
    let api = arguments.server.api()?;
    let screen = arguments.output.screen();
    let format = arguments.output.choose_format()?;
    let statement = format!(
        "SELECT * FROM usage({}, {}, {})",
        sql::text(&arguments.by),
        window.for_sql(),
        arguments.spans
    );
    let mut out = arguments.output.open()?;
    if format == Format::Table {
        let rows: Vec<Row> = sql::records(&api, &statement).await?;
        let mut text = table_of(&rows, &grouping, screen, screen.rows(arguments.limit, SHOWN_MAX));
        text += &missing_attribute_hint(&rows, &grouping, &server);
        text += &notes(&rows, &grouping, arguments.spans, &server);
        out.write(text.as_bytes())?;
    } else {
        let rows = sql::rows(&api, &statement, format).await?;
        arguments.output.writer(format).write(&rows, &mut out)?;
    }
    out.finish()?;
    Ok(ExitCode::SUCCESS)
}

fn table_of(rows: &[Row], grouping: &Grouping, screen: Screen, shown_max: usize) -> String {
    if rows.is_empty() {
        return "No spans in this time range.\n".to_owned();
    }
    let has_keys = *grouping == Grouping::Keys;
    let all: u64 = rows.iter().map(|row| row.stored_bytes).sum();
    let line = |name: String, rows: &[Row]| {
        let sum = |number: fn(&Row) -> u64| rows.iter().map(number).sum::<u64>();
        let stored = sum(|row| row.stored_bytes);
        // A span has many attributes, so their spans do not add up.
        let has_spans = !has_keys || rows.len() == 1;
        vec![
            name,
            if has_spans { table::grouped(sum(|row| row.spans)) } else { String::new() },
            table::bytes(sum(|row| row.received_bytes)),
            table::bytes(stored),
            table::percent(stored as f64 / all.max(1) as f64),
        ]
    };
    let missing = if has_keys { "(ids, times and names)" } else { "(none)" };
    let (shown, others) = rows.split_at(shown_max.min(rows.len()));
    let mut lines = Vec::new();
    for row in shown {
        let name = table::clean(row.value.as_deref().unwrap_or(missing));
        lines.push(line(name, std::slice::from_ref(row)));
    }
    if !others.is_empty() {
        lines.push(line(format!("({} more)", table::grouped(others.len() as u64)), others));
    }
    lines.push(line("total".to_owned(), rows));
    let title = grouping.to_string();
    let mut heading = vec![(title.as_str(), Align::Left)];
    heading.extend(["spans", "received", "stored", "share"].map(|name| (name, Align::Right)));
    table::render(&heading, &lines, screen.width.unwrap_or(usize::MAX))
}

/// Returns a hint if no span has the attribute of `grouping`, which is then probably misspelt.
fn missing_attribute_hint(rows: &[Row], grouping: &Grouping, server: &str) -> String {
    let ([Row { value: None, spans: 1.., .. }], Grouping::Values(field)) = (rows, grouping) else {
        return String::new();
    };
    let field = table::clean(&field.to_string());
    let program = shell::program();
    format!(
        "\nNo span that was read has {field}. To list the attributes:\n  {program} usage --by attribute{server}\n"
    )
}

/// `server` has the options that name the server.
fn notes(rows: &[Row], grouping: &Grouping, sample_spans: u64, server: &str) -> String {
    let Some(first) = rows.first() else { return String::new() };
    let mut text =
        "\nStored bytes include indexes and the catalog. Their division is an estimate".to_owned();
    if first.sampled {
        text += &format!(" from about {} (--spans)", table::count(sample_spans, "span"));
    }
    text += ".\n";
    if first.live_spans > 0 {
        let live = table::count(first.live_spans, "span");
        text += &format!("Not flushed yet, and so without stored bytes: {live}.\n");
    }
    let program = shell::program();
    let mut with_values = rows.iter().filter(|row| row.value.is_some());
    // Nobody drops a whole service or team, so the next step is to see what it sends.
    if matches!(
        grouping,
        Grouping::Values(FieldRef::Attribute { scope: AttributeScope::Resource, .. })
    ) {
        text += &format!(
            "To see what could be dropped:\n  {program} usage --by name{server}\n  {program} usage --by attribute{server}\n"
        );
    } else if let Some(rule) = with_values.find_map(|row| row.rule.as_deref()) {
        let rule = shell::word(&table::clean(rule));
        text += &format!(
            "To see what dropping a row would save:\n  {program} intake try --rule {rule}{server}\n"
        );
    }
    text
}
