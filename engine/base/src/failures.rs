//! Why a span failed. SQL's `failure()`, and with it the web UI, and the traces of the command line
//! and MCP share this definition.

use std::fmt;

use crate::conventions::{GRPC_STATUS, HTTP_STATUS, RPC_STATUS};

/// The event attribute with the class of an exception.
pub const EXCEPTION_TYPE: &str = "exception.type";
const EXCEPTION_MESSAGE: &str = "exception.message";
const LOG_BODY: &str = "log.body";
const LOG_SEVERITY: &str = "log.severity_number";
/// The attributes of events that [`Reason::of`] reads.
pub const EVENT_KEYS: [&str; 4] = [EXCEPTION_TYPE, EXCEPTION_MESSAGE, LOG_BODY, LOG_SEVERITY];

/// OpenTelemetry's lowest severity number of an error.
const ERROR_SEVERITY: i64 = 17;

/// Attributes with a status code, each with the words that stand before its value. Failed gRPC calls
/// have an HTTP status too, so their own code comes first.
const CODES: [(&[&str], &str); 6] = [
    (&[GRPC_STATUS], "gRPC "),
    (&[RPC_STATUS[0], RPC_STATUS[1], RPC_STATUS[3]], "RPC "),
    (&HTTP_STATUS, "HTTP "),
    (&["db.response.status_code"], "database code "),
    (&["process.exit.code"], "exit code "),
    (&["error.type"], ""),
];

/// The names of gRPC's status codes, by number.
const GRPC_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// The status code of a failed span. It is displayed like `HTTP 503`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Code {
    /// The names that the attribute has had.
    pub keys: &'static [&'static str],
    /// The value of the attribute, as a text.
    pub value: String,
    words: &'static str,
}

impl Code {
    /// Returns the span attributes that [`Code::of`] reads.
    pub fn all_keys() -> impl Iterator<Item = &'static str> {
        CODES.into_iter().flat_map(|(keys, _)| keys.iter().copied())
    }

    /// Returns the code of a span. `attribute` returns a span attribute as a text, unless it is empty.
    pub fn of(attribute: impl Fn(&str) -> Option<String>) -> Option<Self> {
        CODES.into_iter().find_map(|(keys, words)| {
            let value = keys.iter().copied().find_map(&attribute)?;
            let is_success = *keys == HTTP_STATUS && matches!(value.parse::<u16>(), Ok(200..300));
            (!is_success).then_some(Self { keys, value, words })
        })
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = self.value.parse::<usize>().ok().filter(|_| *self.keys == [GRPC_STATUS]);
        let name = number.and_then(|number| GRPC_NAMES.get(number).copied());
        write!(f, "{}{}", self.words, name.unwrap_or(self.value.as_str()))
    }
}

/// The reason of a failed span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// The message of its status.
    Status(String),
    /// The keys and values of an exception's type and message, or of a log record's body.
    Event(Vec<(&'static str, String)>),
    /// Its status code.
    Code(Code),
}

impl Reason {
    /// Returns the status message, or else the most severe exception, or else the most severe logged
    /// error, or else the status code. Of equally severe events, the last counts. `attribute` and each
    /// of `events` return an attribute as a text, unless it is empty.
    pub fn of<E: Fn(&str) -> Option<String>>(
        message: &str,
        events: impl Iterator<Item = E>,
        attribute: impl Fn(&str) -> Option<String>,
    ) -> Option<Self> {
        if !message.trim().is_empty() {
            return Some(Self::Status(message.trim().to_owned()));
        }
        match events.filter_map(ranked).max_by_key(|(rank, _)| *rank) {
            Some((_, reason)) => Some(reason),
            None => Code::of(attribute).map(Self::Code),
        }
    }

    /// Returns the exception of an event. The event may have any name, such as
    /// `http.client.request.exception`.
    pub fn of_exception(event: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let keys = [EXCEPTION_TYPE, EXCEPTION_MESSAGE].into_iter();
        let parts: Vec<_> = keys.filter_map(|key| Some((key, event(key)?))).collect();
        (!parts.is_empty()).then_some(Self::Event(parts))
    }
}

/// Returns the reason that an event gives, after whether it is an exception and its severity.
fn ranked(event: impl Fn(&str) -> Option<String>) -> Option<((bool, i64), Reason)> {
    let severity = event(LOG_SEVERITY).and_then(|text| text.parse::<i64>().ok());
    if let Some(exception) = Reason::of_exception(&event) {
        return Some(((true, severity.unwrap_or(ERROR_SEVERITY)), exception));
    }
    let severity = severity.filter(|&severity| severity >= ERROR_SEVERITY)?;
    Some(((false, severity), Reason::Event(vec![(LOG_BODY, event(LOG_BODY)?)])))
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(message) => f.write_str(message),
            Self::Event(parts) => {
                let texts: Vec<&str> = parts.iter().map(|(_, text)| text.as_str()).collect();
                f.write_str(&texts.join(": "))
            }
            Self::Code(code) => write!(f, "{code}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Pairs = &'static [(&'static str, &'static str)];

    fn lookup(pairs: Pairs) -> impl Fn(&str) -> Option<String> {
        move |key: &str| pairs.iter().find(|pair| pair.0 == key).map(|pair| pair.1.to_owned())
    }

    fn reason(message: &str, events: &[Pairs], attributes: Pairs) -> String {
        let reason = Reason::of(message, events.iter().copied().map(lookup), lookup(attributes));
        reason.map(|reason| reason.to_string()).unwrap_or_default()
    }

    #[test]
    fn the_status_precedes_exceptions_logged_errors_and_codes() {
        let thrown: Pairs = &[("exception.type", "KeyError"), ("exception.message", "sku")];
        let later: Pairs = &[("exception.type", "Timeout")];
        let caught: Pairs = &[("exception.type", "Retry"), ("log.severity_number", "13")];
        let fatal: Pairs = &[("log.body", "disk full"), ("log.severity_number", "21")];
        let warning: Pairs = &[("log.body", "slow"), ("log.severity_number", "13")];
        let code: Pairs = &[("http.status_code", "503")];
        assert_eq!(reason("refused\n", &[thrown], code), "refused");
        assert_eq!(reason(" ", &[thrown, caught, fatal], code), "KeyError: sku");
        assert_eq!(reason("", &[thrown, later], code), "Timeout");
        assert_eq!(reason("", &[fatal, warning], code), "disk full");
        assert_eq!(reason("", &[warning], code), "HTTP 503");
    }

    #[test]
    fn a_successful_http_status_is_no_reason() {
        assert_eq!(reason("", &[], &[("http.status_code", "200")]), "");
        assert_eq!(reason("", &[], &[("http.status_code", "200"), ("error.type", "EOF")]), "EOF");
        let both: Pairs = &[("http.status_code", "502"), ("rpc.grpc.status_code", "14")];
        assert_eq!(reason("", &[], both), "gRPC UNAVAILABLE");
    }
}
