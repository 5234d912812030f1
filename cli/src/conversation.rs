//! `skein conversation`: the most expensive conversations with language models, or one of them from
//! start to end.

use std::process::ExitCode;

use clap::Args;
use serde::de::DeserializeOwned;
use skein_base::{
    clock::format_rfc3339,
    error::{Error, Result},
};
use skein_frontend::text::conversations::{list, transcript};

use super::{
    output,
    server::{ServerArguments, WindowArguments},
    shell,
    table::Screen,
};

/// The characters of each message that a terminal shows without `--all`.
const SHOWN_CHARACTERS: usize = 600;

/// Arguments of `skein conversation`.
#[derive(Args)]
pub struct Arguments {
    /// Conversation id, or the id of one of its traces. Without it, list the most expensive
    /// conversations.
    id: Option<String>,
    #[command(flatten)]
    server: ServerArguments,
    #[command(flatten)]
    window: WindowArguments,
    /// Maximum number of conversations in the list. Default: 20.
    #[arg(short = 'n', long, conflicts_with = "id")]
    limit: Option<u32>,
    /// Do not shorten long messages in a terminal.
    #[arg(long, requires = "id")]
    all: bool,
    /// Output format; json is the server's response.
    #[arg(long, value_parser = ["table", "json"])]
    format: Option<String>,
}

/// Asks for the list or the conversation, and shows it.
pub async fn run(arguments: Arguments) -> Result<ExitCode> {
    let (start, end) = arguments.window.times()?;
    let is_json = arguments.format.as_deref() == Some("json");
    let screen = Screen::of_stdout();
    let is_shortened =
        arguments.id.is_some() && screen.width.is_some() && !arguments.all && !is_json;
    let mut parameters = Vec::new();
    parameters.extend(arguments.id.clone().map(|id| ("id", id)));
    parameters.extend(start.map(|start| ("start", format_rfc3339(start))));
    parameters.extend(end.map(|end| ("end", format_rfc3339(end))));
    parameters.extend(arguments.limit.map(|limit| ("limit", limit.to_string())));
    parameters.extend(is_shortened.then(|| ("max_characters", SHOWN_CHARACTERS.to_string())));
    let path = if arguments.id.is_some() { "/api/conversation" } else { "/api/conversations" };
    let server = arguments.server.for_shell();
    let api = arguments.server.api()?;
    let answer = api.answer(path, &parameters, "application/json").await?;
    for warning in answer.warnings() {
        eprintln!("skein: {warning}");
    }
    let body = answer.whole().await?;
    if is_json {
        let mut out = output::Output::open(None)?;
        output::DataWriter::new(None).write(&[&body[..], b"\n"].concat(), &mut out)?;
    } else if arguments.id.is_some() {
        output::print(&transcript(&decoded(&body)?, screen, "--all shows them whole"))?;
    } else {
        let open = format!("Read one with: {} conversation ID{server}", shell::program());
        output::print(&list(&decoded(&body)?, screen, "raise --limit", &open))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn decoded<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    serde_json::from_slice(body)
        .map_err(|error| Error::data("failed to read the server's response").with_source(error))
}
