//! Samples whole traces of a recording, and guesses from names and kinds what each span does.

use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
    sync::{Arc, LazyLock},
};

use prost::Message;
use rand::{RngExt, rngs::StdRng};
use regex::Regex;
use skein_base::error::{Error, Result};
use skein_cli::otlp;
use skein_proto::otlp::{
    common::v1::{KeyValue, any_value::Value},
    trace::v1::{Span, span::SpanKind},
};

use super::values::text;

/// Larger traces are left out.
const TRACE_SPANS_MAX: usize = 2000;
/// Recorded attributes with these beginnings are left out, because the corpus invents their like.
const INVENTED: [&str; 15] = [
    "service.",
    "telemetry.",
    "host.",
    "process.",
    "internal.span",
    "sampler.",
    "requestId",
    "http.",
    "url.",
    "net.",
    "rpc.",
    "db.",
    "messaging.",
    "thread.",
    "user",
];

static DATABASE_CALL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i)mongo|redis|mmc|memcached|^(SELECT|INSERT|UPDATE|DELETE)\b|repository\.|^find|^save",
    )
});
static RPC_METHOD: LazyLock<Regex> = LazyLock::new(|| pattern(r"^/?([\w.]+\.[A-Z]\w+)/(\w+)$"));

fn pattern(text: &str) -> Regex {
    skein_base::pattern::compile(text).expect("the pattern is a constant")
}

/// A recorded trace with one root. Its spans are in the order of their starts.
pub(super) type Template = Vec<Step>;

/// A span of a template.
pub(super) struct Step {
    pub(super) service: String,
    pub(super) name: String,
    /// The position of the parent in the template.
    pub(super) parent: Option<usize>,
    pub(super) is_leaf: bool,
    /// The time after the start of the root. Clocks differ, so it may be negative.
    pub(super) start_nanos: i64,
    pub(super) duration_nanos: u64,
    pub(super) role: Role,
    pub(super) kind: SpanKind,
    /// The attributes that are the same in all traces.
    pub(super) attributes: Vec<KeyValue>,
    /// Log lines, each with its time after the start of the span.
    pub(super) logs: Vec<(i64, String)>,
}

/// The role of a span, which decides its attributes and its scope.
pub(super) enum Role {
    HttpServer { route: String },
    HttpClient { route: String },
    Rpc { service: String, method: String },
    Database { table: String },
    Messaging,
    Internal,
}

/// Returns up to `limit` traces of the recording `name` in `folder`, chosen evenly. Errors:
/// `Invalid` if the file cannot be read or has no usable trace.
pub(super) fn sample(
    folder: &Path,
    name: &str,
    limit: usize,
    random: &mut StdRng,
) -> Result<Vec<Template>> {
    let path = folder.join(format!("{name}.otlp.zst"));
    if !path.is_file() {
        return Err(Error::invalid(format!(
            "{} is missing; --from must name the folder tests/data of Skein's repository",
            path.display()
        )));
    }
    // Traces are ranked by a random permutation of their ids, and only the first ones are kept. So
    // memory does not grow with the file, and a kept trace has all its spans.
    let (mask, factor) = (random.random::<u128>(), random.random::<u128>() | 1);
    let mut traces: BTreeMap<u128, Vec<(String, Span)>> = BTreeMap::new();
    for payload in otlp::read_file(&path, Arc::default())? {
        for resource in payload?.decode()?.resource_spans {
            let attributes =
                resource.resource.map(|resource| resource.attributes).unwrap_or_default();
            let service = text_of(&attributes, "service.name").unwrap_or("unknown");
            for span in resource.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                let Ok(id) = span.trace_id.as_slice().try_into() else { continue };
                let spans = traces
                    .entry((u128::from_be_bytes(id) ^ mask).wrapping_mul(factor))
                    .or_default();
                if spans.len() <= TRACE_SPANS_MAX {
                    spans.push((service.to_owned(), span));
                }
                // Some traces will turn out to be unusable.
                if traces.len() > 2 * limit {
                    traces.pop_last();
                }
            }
        }
    }
    let is_ci = name == "shellci";
    let templates: Vec<Template> =
        traces.into_values().filter_map(|spans| template(spans, is_ci)).take(limit).collect();
    if templates.is_empty() {
        return Err(Error::invalid(format!("{} has no trace with one root", path.display())));
    }
    Ok(templates)
}

fn text_of<'a>(attributes: &'a [KeyValue], key: &str) -> Option<&'a str> {
    match value_of(attributes.iter().find(|attribute| attribute.key == key)?)? {
        Value::StringValue(text) => Some(text),
        _ => None,
    }
}

fn value_of(attribute: &KeyValue) -> Option<&Value> {
    attribute.value.as_ref()?.value.as_ref()
}

fn template(mut spans: Vec<(String, Span)>, is_ci: bool) -> Option<Template> {
    spans.sort_by_key(|(_, span)| (span.start_time_unix_nano, !span.end_time_unix_nano));
    let positions: HashMap<&[u8], usize> =
        spans.iter().enumerate().map(|(at, (_, span))| (span.span_id.as_slice(), at)).collect();
    let parents: Vec<Option<usize>> = spans
        .iter()
        .map(|(_, span)| positions.get(span.parent_span_id.as_slice()).copied())
        .collect();
    let mut roots = (0..spans.len()).filter(|&at| parents[at].is_none());
    let root_start = spans[roots.next()?].1.start_time_unix_nano;
    if roots.next().is_some() || spans.len() > TRACE_SPANS_MAX {
        return None;
    }
    let step = |(at, (recorded, span)): (usize, &(String, Span))| {
        let service = if is_ci { ci_service(recorded) } else { recorded.as_str() };
        let start = span.start_time_unix_nano;
        // Each command of a CI job is a process of its own, so it enters its service.
        let enters = is_ci || parents[at].is_none_or(|parent| spans[parent].0 != *recorded);
        let (role, kind) = role(span, enters, || {
            (0..spans.len()).any(|child| parents[child] == Some(at) && spans[child].0 != *recorded)
        });
        let kept = span.attributes.iter().filter(|attribute| is_kept(attribute)).take(6).cloned();
        let logs = span.events.iter().take(3).map(|event| {
            let line = text_of(&event.attributes, "log.message").unwrap_or(&event.name);
            (event.time_unix_nano.wrapping_sub(start) as i64, line.to_owned())
        });
        Step {
            service: service.to_owned(),
            name: span.name.clone(),
            parent: parents[at],
            is_leaf: !parents.contains(&Some(at)),
            start_nanos: start.wrapping_sub(root_start) as i64,
            duration_nanos: span.end_time_unix_nano.saturating_sub(start),
            attributes: kept.chain(attributes_of_role(&role, &span.name, service)).collect(),
            role,
            kind,
            logs: logs.collect(),
        }
    };
    Some(spans.iter().enumerate().map(step).collect())
}

/// Names the services of the CI recording, most of which have no name.
fn ci_service(recorded: &str) -> &'static str {
    match recorded {
        "unknown_service" => "ci-shell",
        "unknown_service:java" => "ci-gradle",
        "unknown_service:node" => "ci-node",
        _ => "ci-renovate",
    }
}

fn is_kept(attribute: &KeyValue) -> bool {
    !INVENTED.iter().any(|start| attribute.key.starts_with(start))
        && matches!(value_of(attribute), Some(Value::StringValue(_) | Value::IntValue(_)))
        && attribute.encoded_len() < 300
}

/// Guesses what a span does. It `enters` if it is the first span of a service, and `leaves` if a
/// child belongs to another service.
fn role(span: &Span, enters: bool, leaves: impl Fn() -> bool) -> (Role, SpanKind) {
    let (name, kind) = (span.name.as_str(), span.kind());
    if matches!(kind, SpanKind::Unspecified | SpanKind::Internal) && DATABASE_CALL.is_match(name) {
        if name.contains('.') && name.contains("epository") {
            return (Role::Internal, SpanKind::Internal);
        }
        let table = match (verb(name), name.split_whitespace().nth(1)) {
            (Some(_), Some(table)) => table.to_owned(),
            _ => words(name).next().unwrap_or("items").to_lowercase(),
        };
        return (Role::Database { table }, SpanKind::Client);
    }
    if matches!(kind, SpanKind::Producer | SpanKind::Consumer) {
        return (Role::Messaging, kind);
    }
    let (is_client, is_unknown) = (kind == SpanKind::Client, kind == SpanKind::Unspecified);
    if let Some(found) = RPC_METHOD.captures(name) {
        let role = Role::Rpc { service: found[1].to_owned(), method: found[2].to_owned() };
        let calls = is_client || (is_unknown && !enters);
        return (role, if calls { SpanKind::Client } else { SpanKind::Server });
    }
    if ["HTTP ", "GET", "POST", "PUT", "DELETE", "/"].iter().any(|start| name.starts_with(start)) {
        let route = name.find('/').map_or("/", |slash| &name[slash..]).to_owned();
        return if is_client || (!enters && (name.starts_with("HTTP ") || (is_unknown && leaves())))
        {
            (Role::HttpClient { route }, SpanKind::Client)
        } else {
            (Role::HttpServer { route }, SpanKind::Server)
        };
    }
    if enters {
        let path = words(name).collect::<Vec<_>>().join("-").to_lowercase();
        return (Role::HttpServer { route: format!("/{path:.60}") }, SpanKind::Server);
    }
    (Role::Internal, SpanKind::Internal)
}

fn words(name: &str) -> impl Iterator<Item = &str> {
    name.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// Returns the first word of a name such as `SELECT orders`.
fn verb(name: &str) -> Option<&str> {
    name.split_whitespace().next().filter(|word| !word.contains(char::is_lowercase))
}

fn attributes_of_role(role: &Role, name: &str, service: &str) -> Vec<KeyValue> {
    match role {
        Role::HttpServer { route } => vec![text("http.route", route)],
        Role::HttpClient { .. } => Vec::new(),
        Role::Rpc { service, method } => {
            vec![
                text("rpc.system", "grpc"),
                text("rpc.service", service),
                text("rpc.method", method),
            ]
        }
        Role::Database { table } => {
            let lower = name.to_lowercase();
            let systems = [
                ("mongo", "mongodb"),
                ("redis", "redis"),
                ("mmc", "memcached"),
                ("memcached", "memcached"),
            ];
            let system = systems.iter().find(|(hint, _)| lower.contains(hint)).map(|found| found.1);
            let short = ["Mongo", "Redis", "Mmc"].iter().find_map(|start| name.strip_prefix(start));
            let operation = verb(name).or(short).unwrap_or(name).to_uppercase();
            let mut attributes = vec![
                text("db.system", system.unwrap_or("mysql")),
                text("db.name", service),
                text("db.operation", format!("{operation:.20}")),
            ];
            if system.is_none() {
                attributes.push(text("db.sql.table", table));
            }
            attributes
        }
        Role::Messaging => {
            vec![text("messaging.system", "kafka"), text("messaging.destination", "events")]
        }
        Role::Internal => {
            let function = name.rsplit('.').next().unwrap_or(name);
            vec![text("code.function", format!("{function:.60}")), text("code.namespace", service)]
        }
    }
}
