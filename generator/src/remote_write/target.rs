//! A server that receives samples: sends it one request, and tells what its answer means.

use std::{
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use reqwest::{
    Response, StatusCode,
    header::{HeaderMap, HeaderName, HeaderValue, RETRY_AFTER},
};
use skein_base::{
    clock::Clock,
    error::{Error, Result, advice},
};

use super::{
    endpoint::{Endpoint, Identity},
    messages::{compressed, to_v1},
    relabel::Relabelling,
    settings::{Protocol, RemoteWriteSettings},
};
use crate::settings::Credential;

/// The longest pause that a target can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// The longest part of an answer that is logged.
const REASON_CHARS_MAX: usize = 500;

/// A server that receives samples.
pub struct Target {
    settings: RemoteWriteSettings,
    endpoint: Endpoint,
    pub(super) relabelling: Relabelling,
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
pub(super) enum Outcome {
    Accepted,
    Later {
        reason: String,
        after: Option<Duration>,
    },
    /// Status 500: the fault may lie with the target or with the request.
    Failed {
        reason: String,
        after: Option<Duration>,
    },
    /// The request must be sent again at once, in another version.
    Again,
    Refused(String),
}

impl Target {
    /// Makes a client of the target. The caller waits while certificates are read. Errors:
    /// `Invalid`.
    pub fn new(settings: RemoteWriteSettings, clock: Arc<dyn Clock>) -> Result<Self> {
        let name = settings.shown_name();
        let within = |error: Error| error.context(format!("remote write to {name}"));
        let identity = Identity::new(settings.client()).map_err(within)?;
        Ok(Self {
            endpoint: identity.endpoint(settings.url.expose(), None).map_err(within)?,
            relabelling: settings.relabelling().map_err(within)?,
            settings,
            clock,
            speaks_only_v1: AtomicBool::new(false),
        })
    }

    /// Returns the settings of the target.
    pub fn settings(&self) -> &RemoteWriteSettings {
        &self.settings
    }

    /// Returns the age of a sample with this time.
    pub(super) fn age_of(&self, unix_milli: i64) -> Duration {
        let sampled = Duration::from_millis(u64::try_from(unix_milli).unwrap_or(0));
        Duration::from_nanos(self.clock.now_unix_nano()).saturating_sub(sampled)
    }

    fn protocol(&self) -> Protocol {
        match self.settings.protobuf_message {
            Protocol::V2 if !self.speaks_only_v1.load(Ordering::Relaxed) => Protocol::V2,
            _ => Protocol::V1,
        }
    }

    /// Sends all further requests as 1.0.
    fn fall_back(&self) -> Outcome {
        let receiver = self.settings.shown_name();
        tracing::warn!(
            receiver,
            "the endpoint does not support remote write 2.0; falling back to 1.0"
        );
        self.speaks_only_v1.store(true, Ordering::Relaxed);
        Outcome::Again
    }

    /// Sends an encoded request of 2.0 with the `headers` of its tenant.
    pub(super) async fn send(&self, request: &[u8], headers: HeaderMap) -> Outcome {
        let protocol = self.protocol();
        let (body, content_type, version) = match protocol {
            Protocol::V2 => (
                compressed(request),
                "application/x-protobuf;proto=io.prometheus.write.v2.Request",
                "2.0.0",
            ),
            Protocol::V1 => (
                to_v1(request).and_then(|request| compressed(&request)),
                "application/x-protobuf",
                "0.1.0",
            ),
        };
        let body = match body {
            Ok(body) => Bytes::from(body),
            Err(error) => return Outcome::Refused(error.to_string()),
        };
        let of_protocol = [
            ("content-type", content_type),
            ("content-encoding", "snappy"),
            ("x-prometheus-remote-write-version", version),
        ];
        match self.endpoint.post(body, headers, &of_protocol).await {
            Ok(Ok(response)) => self.outcome(protocol, response).await,
            Ok(Err(error)) => Outcome::Later { reason: with_causes(&error), after: None },
            // Try again later: a file with credentials may be about to be replaced.
            Err(error) => Outcome::Later { reason: error.to_string(), after: None },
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
                Protocol::V2 if !says_how_much => self.fall_back(),
                _ => Outcome::Accepted,
            };
        }
        if status == StatusCode::UNSUPPORTED_MEDIA_TYPE && protocol == Protocol::V2 {
            return self.fall_back();
        }
        let after = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|after| self.pause_of_header(after.to_str().ok()?));
        let answer = response.text().await.unwrap_or_default();
        let answer: String = answer.trim().chars().take(REASON_CHARS_MAX).collect();
        let reason = format!("{status}: {answer}");
        if status == StatusCode::INTERNAL_SERVER_ERROR {
            Outcome::Failed { reason, after }
        } else if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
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
