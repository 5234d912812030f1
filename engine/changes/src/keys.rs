//! Classifies attributes by their names, for the ranking of differences.

use skein_traceql::{AttributeScope, FieldRef, Intrinsic};

use crate::spans::Key;

pub(crate) fn field(key: Key<'_>) -> FieldRef {
    let attribute = |scope, name: &str| FieldRef::Attribute { scope, name: name.to_owned() };
    match key {
        Key::Span(name) => attribute(AttributeScope::Span, name),
        Key::Resource(name) => attribute(AttributeScope::Resource, name),
        Key::Event(name) => attribute(AttributeScope::Event, name),
        Key::EventName => FieldRef::Intrinsic(Intrinsic::EventName),
        Key::StatusMessage => FieldRef::Intrinsic(Intrinsic::StatusMessage),
    }
}

/// Returns whether a field of a query reads `field`.
pub(crate) fn reads(own: &FieldRef, field: &FieldRef) -> bool {
    match (own, field) {
        (
            FieldRef::Attribute { scope: AttributeScope::Any, name: own },
            FieldRef::Attribute { name, .. },
        ) => own == name,
        _ => own == field,
    }
}

/// Returns whether an attribute describes how a call went, and not what was asked of whom.
pub(crate) fn is_outcome(key: Key<'_>) -> bool {
    match key {
        Key::Resource(_) => false,
        Key::EventName | Key::StatusMessage => true,
        Key::Event(name) => !name.starts_with("feature_flag"),
        Key::Span(name) => {
            let has = |wanted: &[&str]| words(name).any(|word| wanted.contains(&word));
            has(&["error", "exception", "failure", "retry", "retries", "resend", "attempt"])
                || (has(&["status"]) && has(&["code", "http", "rpc", "grpc", "otel"]))
                || (has(&["response"]) && has(&["http", "rpc", "grpc", "db"]))
        }
    }
}

/// Returns whether an attribute only links a log record to its span. Skein adds some of these, and
/// the logging instrumentation of Python and Java copies the span's context into every record.
pub(crate) fn is_log_correlation(key: Key<'_>) -> bool {
    let Key::Event(name) = key else { return false };
    matches!(name, "skein.log" | "skein.log.time" | "skein.log.keys")
        || matches!(name, "otelTraceID" | "otelSpanID" | "otelTraceSampled" | "otelServiceName")
        || matches!(name, "trace_id" | "span_id" | "trace_flags")
}

/// Returns whether the numbers of an attribute are amounts, so that a range of them has a meaning.
pub(crate) fn is_amount(field: &FieldRef) -> bool {
    let labels = ["id", "pid", "port", "code", "offset", "timestamp", "time", "sequence"];
    !words(name(field)).next_back().is_some_and(|last| labels.contains(&last))
}

/// Returns whether a value is the ephemeral port of a connection. Connections come and go, so each
/// period has its own. `key` includes the scope.
pub(crate) fn is_ephemeral_port(key: &str, value: &str) -> bool {
    const EPHEMERAL_MIN: u16 = 32_768;
    (key.ends_with(".peer.port") || key.ends_with(".client.port"))
        && value.parse::<u16>().is_ok_and(|port| port >= EPHEMERAL_MIN)
}

/// Of attributes that say the same, the lowest in this order is shown.
pub(crate) fn obscurity(field: &FieldRef) -> u8 {
    let name = name(field);
    let has = |wanted: &[&str]| words(name).any(|word| wanted.contains(&word));
    let technical =
        ["http", "url", "rpc", "db", "messaging", "telemetry", "thread", "code", "user_agent"];
    match field {
        FieldRef::Intrinsic(Intrinsic::StatusMessage) => 0,
        FieldRef::Intrinsic(Intrinsic::Name) => 2,
        FieldRef::Intrinsic(_) => 4,
        _ if name == "service.version" || name == "exception.type" => 0,
        _ if name.starts_with("log.severity_") => 5,
        _ if has(&["id", "uid", "pid", "ip", "port", "stacktrace", "escaped"]) => 5,
        _ if has(&["net", "network", "host", "address", "pod", "container", "process"]) => 4,
        _ if technical.iter().any(|prefix| name.split('.').next() == Some(prefix)) => 3,
        _ => 1,
    }
}

fn name(field: &FieldRef) -> &str {
    match field {
        FieldRef::Attribute { name, .. } => name,
        FieldRef::Intrinsic(_) | FieldRef::Text(_) => "",
    }
}

fn words(name: &str) -> impl DoubleEndedIterator<Item = &str> {
    name.split(['.', '_', '-'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_of_a_server_is_not_ephemeral() {
        assert!(is_ephemeral_port("span.network.peer.port", "54642"));
        assert!(is_ephemeral_port("span.client.port", "32780"));
        assert!(!is_ephemeral_port("span.network.peer.port", "5432"));
        assert!(!is_ephemeral_port("span.server.port", "50051"));
    }
}
