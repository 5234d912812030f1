//! Names that people try for fields and functions of TraceQL, each with the right name. They are
//! only used for advice in error messages.

/// Names from other tools for a field.
const FIELDS: &[(&[&str], &str)] = &[
    (&["app", "application", "service", "service_name", "servicename"], "resource.service.name"),
    (&["endpoint", "operation", "operation_name", "span_name", "spanname"], "name"),
    (&["duration_nanos", "elapsed", "latency", "response_time"], "duration"),
    (&["parent_span_id"], "span:parentID"),
    (&["span_id", "spanid"], "span:id"),
    (&["status_message"], "statusMessage"),
    (&["trace_id", "traceid"], "trace:id"),
];

/// The first words of OpenTelemetry's names for attributes, by the scope in which SDKs set them.
const SCOPES: &[(&str, &[&str])] = &[
    (
        "resource",
        &[
            "cloud",
            "container",
            "deployment",
            "faas",
            "host",
            "k8s",
            "os",
            "process",
            "service",
            "telemetry",
        ],
    ),
    (
        "span",
        &[
            "client",
            "code",
            "db",
            "gen_ai",
            "http",
            "messaging",
            "net",
            "network",
            "peer",
            "rpc",
            "server",
            "thread",
            "url",
            "user_agent",
        ],
    ),
];

/// The units of durations.
const UNITS: [&str; 7] = ["ns", "us", "µs", "ms", "s", "m", "h"];

/// The units of durations in other tools, without a plural `s`.
const OTHER_UNITS: [&str; 11] =
    ["d", "day", "hour", "hr", "micro", "milli", "min", "minute", "msec", "sec", "second"];

/// Returns the field that `word` probably means.
pub(super) fn field(word: &str) -> Option<&'static str> {
    let word = word.to_lowercase();
    FIELDS.iter().find(|(words, _)| words.contains(&word.as_str())).map(|(_, field)| *field)
}

/// Returns the scope of attributes whose name begins with `word` and a dot.
pub(super) fn scope(word: &str) -> Option<&'static str> {
    SCOPES.iter().find(|(_, words)| words.contains(&word)).map(|(scope, _)| *scope)
}

/// Returns the metrics function that `word` stands for, if it is a name such as `p95`.
pub(super) fn function(word: &str) -> Option<String> {
    let digits = word.strip_prefix(['p', 'P'])?;
    let is_quantile = (1..=4).contains(&digits.len()) && digits.bytes().all(|b| b.is_ascii_digit());
    is_quantile.then(|| format!("quantile_over_time(duration, .{digits})"))
}

/// Returns whether `word` is the unit of a duration.
pub(super) fn is_unit(word: &str) -> bool {
    UNITS.contains(&word)
}

/// Returns whether `word` is the unit of a duration in other tools, but not here.
pub(super) fn is_other_unit(word: &str) -> bool {
    OTHER_UNITS.contains(&word.strip_suffix('s').unwrap_or(word))
}
