//! `skein load`: sends files of traces and log records to any OTLP endpoint.
//!
//! This module reads the inputs and reports their faults. `sending` keeps several requests in flight, and
//! `hints` says how to find spans that are old.

mod hints;
mod sending;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use skein_base::{
    clock::{Clock, SystemClock},
    error::{Error, ErrorKind, Result},
    secret_url::without_credentials,
    text::printable,
};

pub use self::sending::{Summary, send};
use self::{
    hints::AgeHint,
    sending::{AtOnce, send_all},
};
use super::{
    access::{Access, AccessArguments},
    files,
    http::Api,
    otlp::{self, Compression, Payload, Payloads, Protocol, Renewal, Sender, Signal},
    output, server, table,
};

/// The environment variable with the endpoint. An argument overrides it.
const ENDPOINT_VARIABLE: &str = "SKEIN_OTLP_URL";
const ENDPOINT_DEFAULT: &str = "http://127.0.0.1:4318";
/// Largest request. By default, Tempo and the collector accept 4 MiB over gRPC.
const REQUEST_BYTES_MAX: usize = 4_000_000;
/// A cluster answers only after writing its log, which it does five times a second. So small
/// requests must be sent many at a time. Large ones must not, or they would run into rate limits.
const AT_ONCE_DEFAULT: AtOnce = AtOnce { requests: 64, bytes: 2 * REQUEST_BYTES_MAX as u32 };
/// The most bytes of pipes and standard input that are kept in memory, if the input must be read
/// twice.
const KEPT_BYTES_MAX: usize = 1 << 30;
/// The number of mistakes that are shown. Further ones are only counted.
const SHOWN_MISTAKES_MAX: usize = 10;

/// Arguments of `skein load`.
#[derive(Args)]
pub struct Arguments {
    /// Trace files, or - for standard input, optionally compressed: OTLP JSON or protobuf, Tempo
    /// responses, Grafana and Jaeger downloads, Zipkin JSON, Elasticsearch dumps, OpenTelemetry
    /// Collector files, or console exporter output. OTLP log records are sent too.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// OTLP receiver: http://HOST:PORT or grpc://HOST:PORT. Default: SKEIN_OTLP_URL, then the
    /// receiver of the server at SKEIN_URL, then http://127.0.0.1:4318.
    #[arg(long, visible_alias = "url")]
    endpoint: Option<String>,
    /// Override the protocol implied by the endpoint's scheme.
    #[arg(long)]
    protocol: Option<Protocol>,
    /// The tenant, sent as X-Scope-OrgID. Default: SKEIN_TENANT.
    #[arg(long)]
    tenant: Option<String>,
    #[command(flatten)]
    access: AccessArguments,
    /// Shift all timestamps by the same amount so that the last span ends now, and assign new trace
    /// ids. Each such load adds another copy of the file.
    #[arg(long)]
    shift_to_now: bool,
    /// Number of concurrent requests. Default: up to 64, with 8 MB in flight in total.
    #[arg(long)]
    connections: Option<usize>,
    /// Request compression.
    #[arg(long, value_enum, default_value_t)]
    compress: Compression,
    /// Maximum spans per second.
    #[arg(long)]
    rate: Option<u64>,
}

/// Sends the files and prints a summary. Parts of a file that are wrong are reported on stderr and
/// left out. Then the command sends the rest, and fails at its end.
pub async fn run(arguments: Arguments) -> Result<ExitCode> {
    let access = arguments.access.access(server::tenant(arguments.tenant))?;
    let endpoint = endpoint(arguments.endpoint, &access).await?;
    let report = Arc::new(Report::new(&arguments.files));
    let sender = Sender::new(&endpoint, arguments.protocol, access.clone(), arguments.compress)?;
    let sender = sender.on_wait({
        let report = report.clone();
        move |error| report.note(&format!("waiting: {error}"))
    });

    let inputs = Input::all(&arguments.files, arguments.shift_to_now)?;
    let shift = arguments.shift_to_now.then(|| shift_to_now(&inputs)).flatten();
    let age_hint = AgeHint::default();
    let payloads = readable(inputs, &report).inspect(|payload| age_hint.observe(payload));
    let sent = send_all(
        &sender,
        payloads.map(Ok),
        arguments.connections.map_or(AT_ONCE_DEFAULT, AtOnce::requests),
        arguments.rate,
        shift,
        &|payload, error| report.refusal(payload, error),
        &|so_far| report.progress(so_far),
    )
    .await;
    report.bar.finish_and_clear();

    let summary = match sent {
        Ok(summary) => summary,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Err(misdirected(error, &endpoint, access).await);
        }
        Err(error) => return Err(report.with_loaded_spans(error)),
    };
    if summary.requests > 0 {
        output::print(&format!("{summary}\n"))?;
        if let Some(hint) = age_hint.text(shift) {
            eprintln!("skein: {hint}");
        }
    }
    Ok(report.finish(&summary))
}

/// Returns the requests of all inputs, and reports the parts that cannot be read.
fn readable(inputs: Vec<Input>, report: &Report) -> impl Iterator<Item = Payload> {
    let payloads = inputs.into_iter().flat_map(move |input| input.read(report.read_bytes.clone()));
    payloads.flat_map(small_enough).filter_map(move |payload| match payload {
        Ok(payload) => Some(payload),
        // Content without spans is worth a remark, but is no fault.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            report.print(error.message());
            None
        }
        Err(error) => {
            report.mistake(&error);
            None
        }
    })
}

/// Returns where to send: to `argument`, or where the environment says.
async fn endpoint(argument: Option<String>, access: &Access) -> Result<String> {
    if let Some(endpoint) = argument.or_else(|| server::variable(ENDPOINT_VARIABLE)) {
        return Ok(endpoint);
    }
    let Some(url) = server::variable(server::URL_VARIABLE) else {
        return Ok(ENDPOINT_DEFAULT.to_owned());
    };
    let api = Api::new(&url, access.clone())?;
    let asked = api.receiver().await;
    match asked
        .map_err(|error| error.context("failed to look up the OTLP receiver of SKEIN_URL"))?
    {
        Some(receiver) => Ok(receiver),
        None => api.usual_receiver(),
    }
}

/// Returns the error for an endpoint that takes no spans. All other commands take the address of
/// the query API, so people write it here too: if `endpoint` is one, the error names its receiver.
async fn misdirected(error: Error, endpoint: &str, access: Access) -> Error {
    let receiver = match Api::new(endpoint, access) {
        Ok(api) => api.receiver().await.ok().flatten(),
        Err(_) => None,
    };
    match receiver {
        Some(receiver) => Error::not_found(format!(
            "{} is the query API; send spans to --url {}",
            without_credentials(endpoint),
            without_credentials(&receiver)
        )),
        None => error,
    }
}

/// Splits a request that receivers would refuse for its size.
fn small_enough(payload: Result<Payload>) -> Vec<Result<Payload>> {
    match payload.and_then(|payload| payload.split(REQUEST_BYTES_MAX)) {
        Ok(payloads) => payloads.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    }
}

/// Shows the progress, and writes remarks and mistakes to stderr above it.
struct Report {
    bar: ProgressBar,
    read_bytes: Arc<AtomicU64>,
    loaded_spans: AtomicU64,
    /// The log records that the endpoint has no receiver for.
    skipped_records: AtomicU64,
    mistakes: AtomicU64,
    /// The last remark, without its numbers.
    last: Mutex<String>,
}

impl Report {
    fn new(files: &[PathBuf]) -> Self {
        let sizes = files.iter().filter_map(|path| Some(std::fs::metadata(path).ok()?.len()));
        Self {
            bar: progress(sizes.sum()),
            read_bytes: Arc::default(),
            loaded_spans: AtomicU64::new(0),
            skipped_records: AtomicU64::new(0),
            mistakes: AtomicU64::new(0),
            last: Mutex::default(),
        }
    }

    fn progress(&self, so_far: &Summary) {
        self.loaded_spans.store(so_far.spans, Relaxed);
        self.bar.set_position(self.read_bytes.load(Relaxed));
        self.bar.set_message(so_far.to_string());
    }

    /// Reports a refusal that concerns only this request. Returns any other, which ends the command.
    fn refusal(&self, payload: &Payload, error: Error) -> Result<()> {
        match (error.kind(), payload.place()) {
            // A collector's file may have all signals, and most endpoints take only its traces.
            (ErrorKind::NotFound, _) if payload.signal() == Signal::Logs => {
                if self.skipped_records.fetch_add(payload.item_count(), Relaxed) == 0 {
                    self.print(&format!("skipping log records: {error}"));
                }
            }
            (ErrorKind::Invalid, Some(place)) => self.mistake(&error.context(place)),
            (ErrorKind::Invalid, None) => self.mistake(&error),
            _ => return Err(error),
        }
        Ok(())
    }

    fn with_loaded_spans(&self, error: Error) -> Error {
        match self.loaded_spans.load(Relaxed) {
            0 => error,
            spans => {
                error.context(format!("failed after {} spans were loaded", table::grouped(spans)))
            }
        }
    }

    /// Prints the closing remarks, and returns the exit code.
    fn finish(&self, summary: &Summary) -> ExitCode {
        let mistakes = self.mistakes.load(Relaxed);
        let has_skipped_all = summary.requests == 0 && self.skipped_records.load(Relaxed) > 0;
        if mistakes == 0 && summary.rejected_spans == 0 && !has_skipped_all {
            return ExitCode::SUCCESS;
        }
        let hidden = mistakes.saturating_sub(SHOWN_MISTAKES_MAX as u64);
        if hidden > 0 {
            eprintln!("skein: {} more errors are not shown", table::grouped(hidden));
        }
        if summary.spans + summary.log_records > 0 {
            eprintln!("skein: everything else was loaded");
        }
        ExitCode::FAILURE
    }

    /// Prints a line. It may quote a file, so its control characters are escaped.
    fn print(&self, text: &str) {
        self.bar.suspend(|| eprintln!("skein: {}", printable(text)));
    }

    /// Prints a remark. Repeated remarks that differ only in their numbers are printed once.
    fn note(&self, text: &str) {
        let words: String = text.chars().filter(|c| !c.is_ascii_digit()).collect();
        let mut last = self.last.lock();
        if *last != words {
            *last = words;
            self.print(text);
        }
    }

    fn mistake(&self, error: &Error) {
        if self.mistakes.fetch_add(1, Relaxed) < SHOWN_MISTAKES_MAX as u64 {
            self.print(&error.to_string());
        }
    }
}

/// A file to read, or the content of one that cannot be read twice.
enum Input {
    File(PathBuf),
    Kept(Vec<Result<Payload>>),
}

impl Input {
    /// Returns all inputs. If they must be read `twice`, pipes and standard input are read into
    /// memory. Errors: `Exhausted` if they are too large.
    fn all(files: &[PathBuf], twice: bool) -> Result<Vec<Self>> {
        let input = |path: &PathBuf| {
            if twice && !files::is_lasting(path) {
                Self::keep(path)
            } else {
                Ok(Self::File(path.clone()))
            }
        };
        files.iter().map(input).collect()
    }

    fn keep(path: &Path) -> Result<Self> {
        let mut bytes = 0;
        let kept = Self::File(path.to_owned()).read(Arc::default()).map(|payload| {
            bytes += payload.as_ref().map_or(0, Payload::len);
            let is_too_much = bytes > KEPT_BYTES_MAX;
            if is_too_much {
                Err(Error::exhausted(
                    "--shift-to-now reads its input twice: save large input to a file first",
                ))
            } else {
                Ok(payload)
            }
        });
        kept.collect::<Result<_>>().map(Self::Kept)
    }

    /// Returns the requests. If the file cannot be read, the only item is the error.
    fn read(self, read: Arc<AtomicU64>) -> Payloads {
        match self {
            Self::File(path) => files::read_with_logs(&path, read)
                .unwrap_or_else(|error| Box::new(std::iter::once(Err(error)))),
            Self::Kept(payloads) => Box::new(payloads.into_iter()),
        }
    }

    /// Returns the latest end of a span in Unix nanoseconds. Ignores invalid parts, which are
    /// reported when they are sent.
    fn last_end(&self) -> u64 {
        match self {
            Self::File(path) => Self::File(path.clone())
                .read(Arc::default())
                .flatten()
                .map(|payload| last_end(&payload))
                .max(),
            Self::Kept(payloads) => payloads.iter().flatten().map(last_end).max(),
        }
        .unwrap_or(0)
    }
}

/// Returns the latest end of a span of one request, Unix nanoseconds; 0 if it cannot be read.
fn last_end(payload: &Payload) -> u64 {
    if payload.signal() == Signal::Logs {
        return 0;
    }
    payload.decode().map_or(0, |request| otlp::last_end(&request.resource_spans))
}

/// Returns a progress bar for `bytes_total` steps. The demo counts requests instead of bytes. If
/// the number is 0, the length is unknown, and the bar shows only a text.
pub fn progress(bytes_total: u64) -> ProgressBar {
    let (bar, template) = match bytes_total {
        0 => (ProgressBar::no_length(), "{spinner} {msg}"),
        _ => (ProgressBar::new(bytes_total), "{bar:30} {percent:>3}%  {msg}"),
    };
    bar.set_style(
        ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()),
    );
    bar
}

/// Returns the change that moves the last span to the present and gives all traces new ids. If the
/// traces kept their ids and the file was loaded before, the old and the new spans would form one
/// very long trace. Returns None if no span has a time: log records alone belong to stored spans.
fn shift_to_now(inputs: &[Input]) -> Option<Renewal> {
    let last_end = inputs.iter().map(Input::last_end).max().filter(|end| *end > 0)?;
    Some(Renewal {
        nanos: SystemClock.now_unix_nano() as i64 - last_end as i64,
        trace_ids: rand::random(),
    })
}
