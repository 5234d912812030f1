//! Sends the requests of a queue, one after another, until the target has accepted or refused
//! each.
//!
//! | answer | what happens |
//! |---|---|
//! | 2xx | the request is removed from the queue |
//! | 429, 5xx, none | it is sent again, after `Retry-After` or a growing pause |
//! | 415 to 2.0, or 2xx without the headers of 2.0 | it is sent again as 1.0, as are all after it |
//! | any other | it is dropped, counted and logged |

use std::{
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::RwLock;
use prost::Message;
use reqwest::{
    Client, Response, StatusCode,
    header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER},
    redirect,
};
use skein_base::{
    clock::Clock,
    error::{Error, Result, advice},
};
use skein_proto::remote_write_v2 as v2;
use tokio::sync::watch;

use super::{
    messages::to_v1,
    queue::{Queue, Waiting},
    settings::{Protocol, RemoteWriteSettings, TlsSettings},
};
use crate::{metrics::SenderMetrics, settings::Credential};

const USER_AGENT: &str = concat!("skein/", env!("CARGO_PKG_VERSION"));

/// The longest pause that a target can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// The longest part of an answer that is logged.
const REASON_CHARS_MAX: usize = 500;

/// A server that receives samples.
pub struct Target {
    settings: RemoteWriteSettings,
    client: Client,
    headers: HeaderMap,
    clock: Arc<dyn Clock>,
    /// The target did not understand 2.0.
    speaks_only_v1: AtomicBool,
}

/// Reads headers from settings. Errors: `Invalid`, naming the header.
pub fn header_map<'a>(
    headers: impl IntoIterator<Item = (&'a String, &'a Credential)>,
) -> Result<HeaderMap> {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        let wrong = || Error::invalid(format!("header {name}: not a valid name or value"));
        let mut content = HeaderValue::from_str(value.expose()).map_err(|_| wrong())?;
        content.set_sensitive(true);
        map.insert(HeaderName::from_str(name).map_err(|_| wrong())?, content);
    }
    Ok(map)
}

/// The result of sending a request.
#[derive(Debug)]
enum Outcome {
    Accepted,
    Later { reason: String, after: Option<Duration> },
    NotUnderstood,
    Refused(String),
}

impl Target {
    /// Makes a client of the target. The caller waits while certificates are read. Errors:
    /// `Invalid`.
    pub fn new(settings: RemoteWriteSettings, clock: Arc<dyn Clock>) -> Result<Self> {
        let wrong = |what: &str| {
            let message = format!("remote write to {}: {what}", settings.shown_name());
            move |error: reqwest::Error| Error::invalid(message).with_source(error)
        };
        let redirects = if settings.follow_redirects {
            redirect::Policy::default()
        } else {
            redirect::Policy::none()
        };
        let mut client = Client::builder()
            .user_agent(USER_AGENT)
            // As in Prometheus, only the settings name a proxy, not the environment.
            .no_proxy()
            .timeout(settings.remote_timeout)
            .redirect(redirects);
        if !settings.proxy_url.is_empty() {
            let proxy = reqwest::Proxy::all(&settings.proxy_url).map_err(wrong("proxy_url"))?;
            client = client.proxy(proxy);
        }
        client = with_tls(client, &settings.tls_config)
            .map_err(|error| error.context(settings.shown_name()))?;
        let client = client.build().map_err(wrong("making the client"))?;
        let headers = header_map(settings.headers.iter().flatten())?;
        Ok(Self { settings, client, headers, clock, speaks_only_v1: AtomicBool::new(false) })
    }

    /// Returns the settings of the target.
    pub fn settings(&self) -> &RemoteWriteSettings {
        &self.settings
    }

    fn protocol(&self) -> Protocol {
        match self.settings.protobuf_message {
            Protocol::V2 if !self.speaks_only_v1.load(Ordering::Relaxed) => Protocol::V2,
            _ => Protocol::V1,
        }
    }

    /// Sends a request from the queue.
    async fn send(&self, request: &[u8], headers: HeaderMap) -> Outcome {
        let protocol = self.protocol();
        let (body, content_type, version) = match protocol {
            Protocol::V2 => (
                Ok(request.to_vec()),
                "application/x-protobuf;proto=io.prometheus.write.v2.Request",
                "2.0.0",
            ),
            Protocol::V1 => (as_v1(request), "application/x-protobuf", "0.1.0"),
        };
        let (body, credentials) = match (body, self.credentials().await) {
            (Ok(body), Ok(credentials)) => (body, credentials),
            (Err(error), _) => return Outcome::Refused(error.to_string()),
            // Try again later: a file with credentials may be about to be replaced.
            (_, Err(error)) => return Outcome::Later { reason: error.to_string(), after: None },
        };
        let mut post = self
            .client
            .post(&self.settings.url)
            .headers(headers)
            .headers(self.headers.clone())
            .header("Content-Type", content_type)
            .header("Content-Encoding", "snappy")
            .header("X-Prometheus-Remote-Write-Version", version);
        if let Some(credentials) = credentials {
            post = post.header(AUTHORIZATION, credentials);
        }
        match post.body(body).send().await {
            Ok(response) => self.outcome(protocol, response).await,
            Err(error) => Outcome::Later { reason: with_causes(&error), after: None },
        }
    }

    async fn outcome(&self, protocol: Protocol, response: Response) -> Outcome {
        let status = response.status();
        if status.is_success() {
            // A target that knows only 1.0 and ignores the content type reads an empty request
            // and accepts it. A target of 2.0 says in headers how many samples it has written.
            let says_how_much = response
                .headers()
                .keys()
                .any(|name| name.as_str().starts_with("x-prometheus-remote-write-"));
            return match protocol {
                Protocol::V2 if !says_how_much => Outcome::NotUnderstood,
                _ => Outcome::Accepted,
            };
        }
        if status == StatusCode::UNSUPPORTED_MEDIA_TYPE && protocol == Protocol::V2 {
            return Outcome::NotUnderstood;
        }
        let after = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|after| self.pause_of_header(after.to_str().ok()?));
        let answer = response.text().await.unwrap_or_default();
        let answer: String = answer.trim().chars().take(REASON_CHARS_MAX).collect();
        let reason = format!("{status}: {answer}");
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            Outcome::Later { reason, after }
        } else {
            Outcome::Refused(reason)
        }
    }

    /// Returns the pause that a `Retry-After` asks for: seconds, or the time when to return.
    fn pause_of_header(&self, text: &str) -> Option<Duration> {
        let pause = match text.trim().parse() {
            Ok(seconds) => Duration::from_secs(seconds),
            Err(_) => {
                let until = httpdate::parse_http_date(text).ok()?;
                let until = until.duration_since(std::time::UNIX_EPOCH).ok()?;
                until.saturating_sub(Duration::from_nanos(self.clock.now_unix_nano()))
            }
        };
        Some(pause.min(RETRY_AFTER_MAX))
    }

    /// Returns the value of `Authorization`. Files are read for each request, because other
    /// programs may replace them at any time.
    async fn credentials(&self) -> Result<Option<HeaderValue>> {
        let settings = &self.settings;
        let text = if let Some(basic) = &settings.basic_auth {
            let user = own_or_file(&basic.username, &basic.username_file).await?;
            let password = own_or_file(basic.password.expose(), &basic.password_file).await?;
            use base64::Engine;
            let both =
                base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
            format!("Basic {both}")
        } else if let Some(other) = &settings.authorization {
            let credentials =
                own_or_file(other.credentials.expose(), &other.credentials_file).await?;
            format!("{} {credentials}", other.r#type)
        } else if !settings.bearer_token.is_empty() || !settings.bearer_token_file.is_empty() {
            let token =
                own_or_file(settings.bearer_token.expose(), &settings.bearer_token_file).await?;
            format!("Bearer {token}")
        } else {
            return Ok(None);
        };
        let mut value = HeaderValue::from_str(&text)
            .map_err(|_| Error::invalid("the credentials hold characters that no header can"))?;
        value.set_sensitive(true);
        Ok(Some(value))
    }
}

async fn own_or_file(own: &str, file: &str) -> Result<String> {
    if file.is_empty() {
        return Ok(own.to_owned());
    }
    let text = tokio::fs::read_to_string(file)
        .await
        .map_err(|error| Error::unavailable(format!("reading {file}")).with_source(error))?;
    Ok(text.trim().to_owned())
}

fn with_tls(
    mut client: reqwest::ClientBuilder,
    tls: &TlsSettings,
) -> Result<reqwest::ClientBuilder> {
    let read = |own: &str, file: &str| -> Result<Vec<u8>> {
        if file.is_empty() {
            return Ok(own.as_bytes().to_vec());
        }
        std::fs::read(file)
            .map_err(|error| Error::invalid(format!("reading {file}")).with_source(error))
    };
    let wrong = |what: &'static str| {
        move |error: reqwest::Error| Error::invalid(format!("tls_config.{what}")).with_source(error)
    };
    let trusted = read(&tls.ca, &tls.ca_file)?;
    if !trusted.is_empty() {
        let trusted = reqwest::Certificate::from_pem_bundle(&trusted).map_err(wrong("ca"))?;
        client = trusted.into_iter().fold(client, reqwest::ClientBuilder::add_root_certificate);
    }
    let mut shown = read(&tls.cert, &tls.cert_file)?;
    if !shown.is_empty() {
        shown.push(b'\n');
        shown.extend(read(tls.key.expose(), &tls.key_file)?);
        client = client.identity(reqwest::Identity::from_pem(&shown).map_err(wrong("cert"))?);
    }
    Ok(client.danger_accept_invalid_certs(tls.insecure_skip_verify))
}

/// Returns the text of an error and of all that caused it. The text of an HTTP client's error says
/// only that the request failed.
fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    let text = causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"));
    match advice(&text) {
        Some(advice) => format!("{text} ({advice})"),
        None => text,
    }
}

/// Converts a request from the queue to the body of a request of 1.0. Errors: `Data`.
fn as_v1(request: &[u8]) -> Result<Vec<u8>> {
    let wrong = |error| Error::data("a request in the queue").with_source(error);
    let bytes = snap::raw::Decoder::new().decompress_vec(request).map_err(wrong)?;
    let request = v2::Request::decode(&*bytes)
        .map_err(|error| Error::data("a request in the queue").with_source(error))?;
    compressed(&to_v1(request))
}

/// Encodes and compresses a message for the body of a request. Errors: `Internal` when it is too
/// long.
pub fn compressed(message: &impl Message) -> Result<Vec<u8>> {
    snap::raw::Encoder::new()
        .compress_vec(&message.encode_to_vec())
        .map_err(|error| Error::internal("compressing samples").with_source(error))
}

/// The samples of one tenant on their way to one target.
pub struct TargetQueue {
    /// The server that receives them.
    pub target: Arc<Target>,
    /// The requests that wait.
    pub queue: Queue,
    /// The headers of this tenant.
    pub headers: RwLock<HeaderMap>,
    /// The metrics of this tenant and target.
    pub metrics: SenderMetrics,
}

impl TargetQueue {
    /// Sends what comes into the queue until `stop`. Then it goes on until the queue is empty or
    /// the target fails: the rest is sent by the next process.
    pub async fn run(self: Arc<Self>, mut stop: watch::Receiver<bool>) {
        loop {
            let Some(waiting) = self.queue.front() else {
                if *stop.borrow() {
                    return;
                }
                tokio::select! {
                    () = self.queue.changed() => {}
                    // An error means that the other end of `stop` was dropped. Then the process
                    // ends as well.
                    stopped = stop.wait_for(|stop| *stop) => if stopped.is_err() { return },
                }
                continue;
            };
            if !self.deliver(&waiting, &mut stop).await {
                return;
            }
        }
    }

    /// Sends a request until it was accepted or refused. Returns false if the process stopped
    /// before that.
    async fn deliver(&self, waiting: &Waiting, stop: &mut watch::Receiver<bool>) -> bool {
        let name = self.target.settings.shown_name();
        let queue_settings = &self.target.settings.queue_config;
        let mut backoff = queue_settings.min_backoff;
        let mut is_told = false;
        loop {
            let body = match self.queue.read(waiting).await {
                Ok(Some(body)) => body,
                Ok(None) => {
                    self.done(waiting).await;
                    return true;
                }
                Err(error) => {
                    tracing::error!(%error, "samples are lost");
                    self.metrics.failed.inc_by(waiting.samples as u64);
                    self.done(waiting).await;
                    return true;
                }
            };
            let headers = self.headers.read().clone();
            let (reason, after) = match self.target.send(&body, headers).await {
                Outcome::Accepted => {
                    self.metrics.sent.inc_by(waiting.samples as u64);
                    self.done(waiting).await;
                    return true;
                }
                Outcome::Refused(reason) => {
                    tracing::error!(
                        receiver = name,
                        samples = waiting.samples,
                        reason,
                        "samples were refused"
                    );
                    self.metrics.failed.inc_by(waiting.samples as u64);
                    self.done(waiting).await;
                    return true;
                }
                Outcome::NotUnderstood => {
                    tracing::warn!(
                        receiver = name,
                        "remote write 2.0 is not understood; 1.0 is used from now on"
                    );
                    self.target.speaks_only_v1.store(true, Ordering::Relaxed);
                    continue;
                }
                Outcome::Later { reason, after } => (reason, after),
            };
            self.metrics.retried.inc_by(waiting.samples as u64);
            if !std::mem::replace(&mut is_told, true) {
                tracing::warn!(
                    receiver = name,
                    reason,
                    "samples wait, as the receiver did not take them"
                );
            }
            let pause = after.unwrap_or(backoff);
            backoff = (backoff * 2).min(queue_settings.max_backoff);
            if tokio::time::timeout(pause, stop.wait_for(|stop| *stop)).await.is_ok() {
                return false;
            }
        }
    }

    async fn done(&self, waiting: &Waiting) {
        if let Err(error) = self.queue.remove(waiting).await {
            tracing::error!(%error, "samples that were sent may be sent again");
        }
        self.metrics.pending.set(self.queue.samples() as i64);
    }
}
