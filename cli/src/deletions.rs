//! `skein delete` and `skein mask` ask a server to erase traces or texts. `skein deletions` shows how
//! far that is.

mod id_file;
mod report;

use std::{collections::BTreeSet, path::PathBuf, process::ExitCode, time::Duration};

use clap::{ArgGroup, Args};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use skein_base::{
    clock::parse_rfc3339,
    error::{Error, ErrorKind, Result},
};
use skein_catalog::redaction::detectors::Detector;

use self::report::Report;
use super::{
    http::Api,
    intake::detected_traces,
    output::{self, DataWriter, Output},
    server::{Seconds, ServerArguments, WindowArguments},
    shell,
    table::{self, Align},
};

const PATH: &str = "/api/deletions";
const JSON: &str = "application/json";
/// The most ids that a server takes in one request.
const IDS_MAX: usize = 100_000;

/// `--wait` asks soon at first, and then less and less often.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// `--wait` outlasts a restart of the server: it gives up after this many failures in a row.
const FAILURES_MAX: u32 = 30;

/// Arguments of `skein delete`.
#[derive(Args)]
#[command(group(ArgGroup::new("traces").args(["query", "ids", "id_files"]).required(true).multiple(true)))]
pub struct DeleteArguments {
    #[command(flatten)]
    request: RequestArguments,
}

/// The arguments that `skein delete` and `skein mask` share.
#[derive(Args)]
struct RequestArguments {
    /// A TraceQL search, such as '{ span.user.id = "4711" }'. One match selects the whole trace.
    query: Option<String>,
    /// Select traces by id instead of by query. Can be repeated or comma-separated.
    #[arg(long = "id", value_name = "ID", value_delimiter = ',', conflicts_with_all = ["query", "start", "end"])]
    ids: Vec<String>,
    /// Read trace ids from a file, or - for standard input: one per line, CSV or TSV with a
    /// trace_id column, JSON, or the output of `skein query`. Can be repeated.
    #[arg(long = "ids-from", value_name = "FILE", conflicts_with_all = ["query", "start", "end"])]
    id_files: Vec<PathBuf>,
    /// Submit the request. It can be cancelled only until the old files are deleted. Without this
    /// flag, the command is a dry run that counts the traces.
    #[arg(long)]
    yes: bool,
    /// Wait until the data is erased from storage. Ctrl-C stops waiting but does not cancel the
    /// request.
    #[arg(long, requires = "yes")]
    wait: bool,
    /// Reject the request if more than this many traces match. Default: 10000.
    #[arg(long, value_name = "N")]
    max_traces: Option<u64>,
    /// Proceed even if the search cannot cover all traces, or the mask cannot redact all selected
    /// values. The receipt lists what remains.
    #[arg(long)]
    allow_partial: bool,
    #[command(flatten)]
    window: WindowArguments,
    #[command(flatten)]
    server: ServerArguments,
}

/// Arguments of `skein mask`.
#[derive(Args)]
#[command(group(ArgGroup::new("traces").args(["query", "ids", "id_files", "detectors"]).required(true).multiple(true)))]
pub struct MaskArguments {
    /// Key of an attribute to redact in every scope, such as user.id. Can be repeated.
    #[arg(long = "attribute", value_name = "KEY", required_unless_present_any = ["pattern", "detectors"])]
    attributes: Vec<String>,
    /// Redact matches of this regular expression (TraceQL syntax) in all strings. With --attribute,
    /// only in those attributes.
    #[arg(long, value_name = "REGEX", allow_hyphen_values = true)]
    pattern: Option<String>,
    /// Redact what this detector of ingestion rules finds, also in numbers: card_number, email or
    /// bearer_token. Without a query or ids, it selects the traces too. Can be repeated.
    #[arg(long = "detector", value_name = "NAME", value_parser = detector, conflicts_with = "pattern")]
    detectors: Vec<Detector>,
    #[command(flatten)]
    request: RequestArguments,
}

fn detector(name: &str) -> Result<Detector, serde_json::Error> {
    serde_json::from_value(Value::from(name))
}

/// Arguments of `skein deletions`.
#[derive(Args)]
pub struct ListArguments {
    /// Show the receipt of this request. Without it, all requests are listed, newest first.
    id: Option<String>,
    /// Cancel the request and restore its traces. This is possible until the old files are deleted.
    #[arg(long, requires = "id")]
    cancel: bool,
    /// Wait until the data is erased or, with --cancel, until the traces are restored.
    #[arg(long, requires = "id")]
    wait: bool,
    /// Print the server's JSON response.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArguments,
}

#[derive(Deserialize)]
struct Receipt {
    id: String,
    action: String,
    state: String,
    query: Option<String>,
    attributes: Vec<String>,
    pattern: Option<String>,
    #[serde(default)]
    detectors: Vec<String>,
    key_name: Option<String>,
    requested: String,
    rewritten: Option<String>,
    erased: Option<String>,
    undone: Option<String>,
    traces: u64,
    spans: u64,
    replaced_blocks: Vec<String>,
    new_blocks: Vec<String>,
    obstacles: Vec<String>,
    #[serde(default)]
    left: Vec<String>,
    not_reached: Vec<String>,
    /// Only in the answer to the request itself.
    #[serde(default)]
    warnings: Vec<String>,
}

/// Counts the traces, or asks the server to delete them.
pub async fn delete(arguments: DeleteArguments) -> Result<ExitCode> {
    request(arguments.request, json!({ "action": "delete" }), "deletes them").await
}

/// Counts the traces, or asks the server to mask them.
pub async fn mask(arguments: MaskArguments) -> Result<ExitCode> {
    let MaskArguments { attributes, pattern, detectors, request: mut traces } = arguments;
    if traces.query.is_none() && traces.ids.is_empty() && traces.id_files.is_empty() {
        let window = Seconds::of(std::mem::take(&mut traces.window).times()?);
        let tenant = traces.server.tenant();
        let api = traces.server.clone().api()?;
        let ids = detected_traces(&api, tenant.as_deref(), &detectors, &attributes, window).await?;
        if ids.len() > IDS_MAX {
            return Err(Error::invalid(format!(
                "{} traces match, but a request accepts at most {IDS_MAX}: send several, with --start and --end",
                ids.len()
            )));
        }
        if ids.is_empty() && traces.yes {
            return Err(Error::invalid("the mask changes nothing, since no trace matches"));
        }
        if ids.is_empty() {
            output::print("No trace matches. Nothing was changed.\n")?;
            return Ok(ExitCode::SUCCESS);
        }
        // Without the prefix, an id of decimal digits could be taken for a rounded number.
        traces.ids = ids.iter().map(|id| format!("0x{id}")).collect();
    }
    let mut body = json!({ "action": "mask", "attributes": attributes, "pattern": pattern });
    if !detectors.is_empty() {
        body["detectors"] = json!(detectors);
    }
    request(traces, body, "masks them").await
}

/// Lists the requests, or shows one.
pub async fn list(arguments: ListArguments) -> Result<ExitCode> {
    let api = arguments.server.api()?;
    if let Some(id) = arguments.id.as_deref().filter(|_| arguments.cancel)
        && let Err(error) = api.post_json(&format!("{PATH}/{id}/cancel"), &json!({}), JSON).await
    {
        return Err(explained(error)?);
    }
    if let Some(id) = arguments.id.as_deref().filter(|_| arguments.wait) {
        wait_for(&api, id, arguments.cancel).await?;
    }
    let path = arguments.id.as_ref().map_or(PATH.to_owned(), |id| format!("{PATH}/{id}"));
    let answer = api.get(&path, &[], JSON).await?;
    if arguments.json {
        DataWriter::new(None).write(&[&answer[..], b"\n"].concat(), &mut Output::open(None)?)?;
    } else if arguments.id.is_some() {
        output::print(&read::<Receipt>(&answer)?.text())?;
    } else {
        #[derive(Deserialize)]
        struct All {
            deletions: Vec<Receipt>,
        }
        output::print(&overview(&read::<All>(&answer)?.deletions))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Completes `body` from the arguments, and sends it. `effect` says what `--yes` does.
async fn request(arguments: RequestArguments, mut body: Value, effect: &str) -> Result<ExitCode> {
    let (start, end) = arguments.window.times()?;
    body["query"] = json!(arguments.query);
    body["trace_ids"] = json!(Some(trace_ids(&arguments)?).filter(|ids| !ids.is_empty()));
    body["start"] = json!(start);
    body["end"] = json!(end);
    body["dry_run"] = json!(!arguments.yes);
    body["max_traces"] = json!(arguments.max_traces);
    body["allow_partial"] = json!(arguments.allow_partial);
    let server = arguments.server.for_shell();
    let api = arguments.server.api()?;
    let answer = match api.post_json(PATH, &body, JSON).await {
        Ok(answer) => answer.whole().await?,
        Err(error) => return Err(explained(error)?),
    };
    if read::<Value>(&answer)?.get("id").is_none() {
        output::print(&read::<Report>(&answer)?.text(effect))?;
        return Ok(ExitCode::SUCCESS);
    }
    let Receipt { id, traces, warnings, .. } = read(&answer)?;
    output::print(&report::warnings(&warnings))?;
    output::print(&format!(
        "The request {id} is stored, for {}. Within a minute, no query returns them.\n",
        table::count(traces, "trace")
    ))?;
    if arguments.wait {
        output::print(&format!("\n{}", wait(&api, &id).await?.text()))?;
    } else {
        output::print(&format!(
            "To follow it: {0} deletions {id} --wait{server}\nTo undo it, until the old files are deleted: {0} deletions {id} --cancel{server}\n",
            shell::program()
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the ids of `--id` and `--ids-from`, each once. Errors: `Invalid`.
fn trace_ids(arguments: &RequestArguments) -> Result<Vec<String>> {
    let mut ids = BTreeSet::new();
    for text in &arguments.ids {
        let wrong = |reason| Error::invalid(format!("--id {text:?} {reason}"));
        ids.insert(id_file::parse_id(text).map_err(wrong)?);
    }
    for path in &arguments.id_files {
        ids.extend(id_file::read(path)?);
    }
    if ids.len() > IDS_MAX {
        return Err(Error::invalid(format!(
            "a request accepts at most {IDS_MAX} trace ids, but {} were given: split the list",
            ids.len()
        )));
    }
    Ok(ids.iter().map(|id| format!("{id:032x}")).collect())
}

/// The server explains a refusal in JSON. Prints its findings, and returns its reason. Errors: those
/// of printing.
fn explained(error: Error) -> Result<Error> {
    let mut values = serde_json::Deserializer::from_str(error.message()).into_iter::<Value>();
    let refusal = values.next().and_then(|value| value.ok()).unwrap_or_default();
    let Some(text) = refusal["error"].as_str() else { return Ok(error) };
    if let Ok(found) = Report::deserialize(&refusal) {
        output::print(&found.findings())?;
    }
    Ok(Error::invalid(report::with_options(text)))
}

/// Returns the receipt when the state is `erased`, and reports each change before that. Errors:
/// those of the server.
async fn wait(api: &Api, id: &str) -> Result<Receipt> {
    wait_for(api, id, false).await
}

/// Works like [`wait`], or waits until the traces are back if the request `is_cancelled`. Errors:
/// `Invalid` if it ends the other way.
async fn wait_for(api: &Api, id: &str, is_cancelled: bool) -> Result<Receipt> {
    let (mut pause, mut failures, mut reported) = (FIRST_PAUSE, 0, String::new());
    loop {
        let report = match api.get(&format!("{PATH}/{id}"), &[], JSON).await {
            Ok(answer) => {
                let receipt: Receipt = read(&answer)?;
                if ["erased", "cancelled", "restored"].contains(&receipt.state.as_str()) {
                    if (receipt.state != "erased") == is_cancelled && receipt.obstacles.is_empty() {
                        return Ok(receipt);
                    }
                    let report =
                        [vec![receipt.meaning()], receipt.obstacles].concat().join("; but ");
                    return Err(Error::invalid(format!("request {id} is {report}")));
                }
                failures = 0;
                [vec![receipt.meaning()], receipt.obstacles].concat().join("; ")
            }
            Err(error) if is_passing(&error) && failures < FAILURES_MAX => {
                failures += 1;
                error.to_string()
            }
            Err(error) => return Err(error),
        };
        if report != reported {
            eprintln!("skein: {}", table::clean(&report));
            reported = report;
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause.mul_f64(1.2));
    }
}

fn is_passing(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Exhausted)
}

fn read<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    serde_json::from_slice(json)
        .map_err(|error| Error::data("failed to read the server's response").with_source(error))
}

/// Returns a time of the server as the other commands show times.
fn time(rfc3339: &str) -> String {
    parse_rfc3339(rfc3339).map_or_else(|| rfc3339.to_owned(), table::seconds)
}

impl Receipt {
    /// Returns the state. A request that is known to leave data is never called erased.
    fn shown_state(&self) -> &str {
        if self.state == "erased" && !self.left.is_empty() { "partial" } else { &self.state }
    }

    /// Returns the state with its promise.
    fn meaning(&self) -> String {
        let promise = match self.shown_state() {
            "hidden" => "no query returns the traces; their blocks are being rewritten",
            "rewritten" => {
                "the blocks are replaced; the old ones are deleted after compacted_block_retention"
            }
            "erased" => "the old files have been deleted",
            "partial" => "the request has finished, but some data remains: see \"left\"",
            "incomplete" => "the request is blocked; the server will retry",
            "cancelling" => "the server is restoring the traces",
            "cancelled" => "the traces have been restored",
            "restored" => "the traces were erased, then recovered with skein restore",
            _ => return self.state.clone(),
        };
        format!("{}: {promise}", self.shown_state())
    }

    fn text(&self) -> String {
        let blocks =
            format!("{} replaced, {} new", self.replaced_blocks.len(), self.new_blocks.len());
        let at = |when: &str| format!("{} UTC", time(when));
        let single = [
            ("request", Some(self.id.clone())),
            ("action", Some(self.action.clone())),
            ("state", Some(self.meaning())),
            ("query", self.query.clone()),
            ("pattern", self.pattern.clone()),
            ("key", self.key_name.clone()),
            ("requested", Some(at(&self.requested))),
            ("rewritten", self.rewritten.as_deref().map(at)),
            (
                if self.left.is_empty() { "erased" } else { "finished" },
                self.erased.as_deref().map(at),
            ),
            ("undone", self.undone.as_deref().map(at)),
            ("traces", Some(table::grouped(self.traces))),
            ("spans", Some(table::grouped(self.spans))),
            ("blocks", Some(blocks)),
        ];
        let lists = [
            ("attribute", &self.attributes),
            ("detector", &self.detectors),
            ("blocked by", &self.obstacles),
            ("left", &self.left),
            ("not reached", &self.not_reached),
        ];
        let line = |name: &str, value: &str| format!("{name:<12} {}\n", table::clean(value));
        let single = single.iter().filter_map(|(name, value)| Some(line(name, value.as_deref()?)));
        let lists = lists.iter().flat_map(|(name, all)| all.iter().map(move |it| line(name, it)));
        single.chain(lists).collect()
    }
}

fn overview(all: &[Receipt]) -> String {
    if all.is_empty() {
        return "No delete or mask requests.\n".to_owned();
    }
    let heading = [
        ("request", Align::Whole),
        ("requested (UTC)", Align::Whole),
        ("action", Align::Whole),
        ("state", Align::Whole),
        ("traces", Align::Right),
        ("key", Align::Left),
    ];
    let row = |receipt: &Receipt| {
        vec![
            receipt.id.clone(),
            time(&receipt.requested),
            receipt.action.clone(),
            receipt.shown_state().to_owned(),
            table::grouped(receipt.traces),
            receipt.key_name.clone().unwrap_or_default(),
        ]
    };
    table::render(&heading, &all.iter().map(row).collect::<Vec<_>>(), table::width())
}
