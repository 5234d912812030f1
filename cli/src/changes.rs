//! `skein changes`: the incidents of a window, each with the commands that lead on.

use std::process::ExitCode;

use clap::Args;
use skein_base::error::{Error, Result};
use skein_changes::{Changes, Incident, IncidentKind};
use skein_frontend::text::changes::{Style, render};
use skein_traceql::Static;

use super::{
    advice,
    http::Api,
    row_output::RowOutputArguments,
    server::{Hour, ServerArguments, WindowArguments},
    shell,
    sql::{self, Format},
    table::Screen,
};

/// Incidents that a terminal shows without `--limit`.
const SHOWN_MAX: usize = 10;

/// Arguments of `skein changes`.
#[derive(Args)]
#[command(after_help = "--format json is the response of /api/changes.\n\
    The other machine-readable formats have the columns of changes() in SQL.")]
pub struct Arguments {
    #[command(flatten)]
    server: ServerArguments,
    #[command(flatten)]
    window: WindowArguments,
    /// Show only incidents that originate in this service or affect it. Can be repeated.
    #[arg(long = "service", value_name = "NAME")]
    services: Vec<String>,
    /// Maximum number of incidents in text output. Default: 10 in a terminal, all in a pipe.
    #[arg(short = 'n', long)]
    limit: Option<u32>,
    #[command(flatten)]
    output: RowOutputArguments,
}

/// Asks for the incidents and shows them.
pub async fn run(arguments: Arguments) -> Result<ExitCode> {
    let window = Hour::of(arguments.window.times()?);
    let server = arguments.server.for_shell();
    let api = arguments.server.api()?;
    let screen = arguments.output.screen();
    let format = arguments.output.choose_format()?;
    let mut out = arguments.output.open()?;
    match format {
        Format::Table => {
            let changes = read(&api, window, &arguments.services).await?;
            let shown_max = screen.rows(arguments.limit, SHOWN_MAX);
            out.write(text(&changes, screen, shown_max, &server).as_bytes())?;
            if changes.incidents.is_empty() {
                advise(&api, window, &arguments.services).await;
            }
        }
        Format::Json => {
            let json = ask(&api, window, &arguments.services).await?;
            arguments.output.writer(format).write(&[&json[..], b"\n"].concat(), &mut out)?;
        }
        _ => {
            let mut statement = format!("SELECT * FROM changes({})", window.for_sql());
            if !arguments.services.is_empty() {
                let services: Vec<String> =
                    arguments.services.iter().map(|it| sql::text(it)).collect();
                statement += &format!(" WHERE service IN ({})", services.join(", "));
            }
            let rows = sql::rows(&api, &statement, format).await?;
            arguments.output.writer(format).write(&rows, &mut out)?;
        }
    }
    out.finish()?;
    Ok(ExitCode::SUCCESS)
}

async fn ask(api: &Api, window: Hour, services: &[String]) -> Result<bytes::Bytes> {
    let mut parameters = window.parameters();
    parameters.extend(services.iter().map(|service| ("service", service.clone())));
    api.get("/api/changes", &parameters, "application/json").await
}

/// Returns the incidents that arise in `services`, or all. Errors: those of the server.
async fn read(api: &Api, window: Hour, services: &[String]) -> Result<Changes> {
    serde_json::from_slice(&ask(api, window, services).await?)
        .map_err(|error| Error::data("failed to read the server's response").with_source(error))
}

/// Returns the first incidents for people. `server` has the options that name the server.
fn text(changes: &Changes, screen: Screen, shown_max: usize, server: &str) -> String {
    let program = shell::program();
    let leads = |incident: &Incident| {
        // A service that has stopped sending has spans only before its incident.
        let (start, end) = match incident.kind {
            IncidentKind::Traffic => (changes.start, changes.end),
            _ => (incident.start, incident.end.unwrap_or(changes.end)),
        };
        let window = shell::window(start.into(), u64::from(end).max(u64::from(start) + 1));
        let trace = incident.traces.first();
        let trace = trace.map(|id| format!("{program} trace {}{server}", shell::word(id)));
        let query = format!("{program} query {} {window}{server}", shell::word(&incident.query));
        trace.into_iter().chain([query]).collect()
    };
    let more = match changes.incidents.len() + changes.related.len() {
        all if all > shown_max => format!("--limit {all} shows more"),
        _ => "--service filters by service".to_owned(),
    };
    let mut text = render(changes, &Style { screen, shown_max, more: &more, leads: &leads });
    if shown_max > 0 && !changes.incidents.is_empty() {
        let why = "Add --why to a query to see what its traces have in common.";
        text += &format!("\n{}\n", screen.dim(why));
    }
    text
}

/// Says if the window has no spans, or none of a service. A mistyped name has no incidents either.
async fn advise(api: &Api, window: Hour, services: &[String]) {
    let of_service = |service: &String| {
        format!("{{ resource.service.name = {} }}", Static::String(service.as_str().into()))
    };
    let mut queries: Vec<String> = services.iter().map(of_service).collect();
    if queries.is_empty() {
        queries.push("{ }".to_owned());
    }
    for query in queries {
        advice::print(api, &[window.parameters(), vec![("q", query)]].concat()).await;
    }
}
