//! The tools for language models: their names, their arguments, and what each asks of the query API.

use axum::{body::Body, http::Request};
use rmcp::model::{JsonObject, Tool, ToolAnnotations};
use serde_json::{Value as Json, json};
use skein_base::{clock::format_rfc3339, error::ErrorKind};
use skein_spans::TraceId;
use skein_traceql::QueryBody;

use super::{
    api::{encoded, get},
    documents::{CONFIG_TOOL, TRACEQL_TOOL, names_of, text_of},
    pages::{CHARS_DEFAULT, List, Page},
};
use crate::{diff::DiffFormat, window::read_time};

const DIFF: &str = "traces-diff";

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The length of the time window if the arguments do not give one.
const WINDOW_NANOS: u64 = 3600 * NANOS_PER_SECOND;

/// A range query without `step` gets the first of these that gives at most so many samples.
const STEP_SECONDS: [u64; 14] =
    [1, 5, 10, 20, 30, 60, 120, 300, 600, 1800, 3600, 10_800, 21_600, 43_200];
const SAMPLES_MAX: u64 = 30;
/// The exemplars of a range query, unless it has a hint.
const EXEMPLARS: &str = "4";
/// The number of traces that a search with only `offset` returns.
const TRACES_DEFAULT: usize = 20;
/// The characters of each message in a conversation, unless the call gives a number.
const MESSAGE_CHARS_DEFAULT: usize = 500;

const SEARCH: &str = "traceql-search";
const INSTANT: &str = "traceql-metrics-instant";
const RANGE: &str = "traceql-metrics-range";

/// The kind of a tool.
#[derive(Debug, Clone, Copy)]
enum Action {
    Search,
    MetricsInstant,
    MetricsRange,
    Trace,
    Diff,
    Names,
    Values,
    Document,
    Changes,
    Differences,
    TraceText,
    Conversation,
    Sql,
}

/// An argument of a tool.
#[derive(Debug)]
struct Argument {
    name: &'static str,
    description: &'static str,
    required: bool,
    /// The JSON type. An `integer` is also accepted as a string.
    kind: &'static str,
}

/// The definition of a tool.
#[derive(Debug)]
pub(super) struct ToolSpec {
    pub(super) name: &'static str,
    description: &'static str,
    arguments: &'static [Argument],
    action: Action,
    /// The kind, encoding and version of the results.
    result: (&'static str, &'static str, &'static str),
}

/// The effect of a tool call.
pub(super) enum Call {
    /// Send this request to the query API, and return a page of its response.
    Request(Box<Request<Body>>, List, Page),
    /// Return a page of this text.
    Document(&'static str, Page),
    /// Describe the incidents of a window, or only those that arise in one service.
    Changes { window: [String; 2], service: Option<String> },
    /// Describe how the traces of a search differ from others.
    Differences { question: Question, against: Option<String> },
    /// Describe where the time of a trace went.
    Trace(TraceId),
    /// List the most expensive conversations. The request is for `/api/conversations`.
    Conversations(Box<Request<Body>>),
    /// Show a page of a conversation. The request is for `/api/conversation`.
    Conversation(Box<Request<Body>>, Page),
    /// Show the first rows of a statement.
    Sql(String),
}

/// A search with its window.
pub(super) struct Question {
    pub(super) query: String,
    /// Start and end, as parameters of a request.
    pub(super) window: [String; 2],
}

impl Question {
    pub(super) fn params(&self) -> [(&str, &str); 3] {
        [("q", &self.query), ("start", &self.window[0]), ("end", &self.window[1])]
    }
}

const fn required(name: &'static str, description: &'static str) -> Argument {
    Argument { name, description, required: true, kind: "string" }
}

const fn optional(name: &'static str, description: &'static str) -> Argument {
    Argument { name, description, required: false, kind: "string" }
}

const fn integer(name: &'static str, description: &'static str) -> Argument {
    Argument { name, description, required: false, kind: "integer" }
}

const START: Argument =
    optional("start", "RFC 3339, or an age such as 15m; defaults to an hour before the end");
const END: Argument = optional("end", "End time, RFC 3339; defaults to now");
const LIMIT: Argument = integer("limit", "Most items; defaults to as many as fit");
const OFFSET: Argument =
    integer("offset", "Where to continue; a truncated response gives the value");
const SIZE: Argument =
    integer("max_characters", "Size limit of the response; defaults to 19000, and 0 is none");

/// All tools.
pub(super) const TOOLS: [ToolSpec; 14] = [
    ToolSpec {
        name: "get-changes",
        description: "Begin here if something is wrong. Lists the incidents in a time range, most \
             important first: errors, latency, repeated or missing calls, queue delays, traffic. \
             Each has its origin (such as a service, node or database), impact, evidence, an \
             example trace and a query. Also lists releases.",
        arguments: &[START, END, optional("service", "Only incidents that involve this service")],
        action: Action::Changes,
        result: ("changes", "text", "1"),
    },
    ToolSpec {
        name: "rank-differences",
        description: "Compares the traces that match a search with a baseline, and ranks the attribute \
             values that distinguish them. Common attributes (version, tier, region) are listed \
             separately from symptoms (status, exception, code). Use it to find out why requests \
             fail or are slow.",
        arguments: &[
            required(
                "query",
                "A TraceQL search, such as { name = \"POST /charge\" && status = error }",
            ),
            START,
            END,
            optional(
                "against",
                "A search for the baseline; defaults to other traces of the same operations",
            ),
        ],
        action: Action::Differences,
        result: ("differences", "text", "1"),
    },
    ToolSpec {
        name: "explain-trace",
        description: "Shows one trace as a short tree: where its time went, why spans failed, who sent or received its messages, and the tokens of \
                      model calls. Prefer it to get-trace, which has all attributes and is far longer.",
        arguments: &[required("trace_id", "Hexadecimal trace id, as returned by a search")],
        action: Action::TraceText,
        result: ("trace-text", "text", "1"),
    },
    ToolSpec {
        name: "read-conversation",
        description: "Reads a conversation with a language model from start to end, across traces: each \
             message once, with tokens, cost, latency and errors per turn. Without an id, lists the \
             most expensive conversations of the last hour, or of start and end.",
        arguments: &[
            optional("id", "A conversation id, or the id of one of its traces"),
            optional("start", "RFC 3339, or an age such as 15m"),
            END,
            integer(
                "message_characters",
                "Size limit of each message; defaults to 500, and 0 is none",
            ),
            OFFSET,
            SIZE,
        ],
        action: Action::Conversation,
        result: ("conversation", "text", "1"),
    },
    ToolSpec {
        name: "sql-query",
        description: "Runs a read-only SQL statement in DataFusion's dialect, and shows the first rows. The table spans has trace_id, span_id, \
                      parent_span_id, name, kind, status ('error'), status_message, start_time, duration_nanos, self_time_nanos, is_entry, root_name, \
                      and attributes such as \"resource.service.name\" and \"span.http.route\". Other tables: traces, services, events, links, \
                      llm_calls, llm_messages. Table functions: traceql('{ … }'), trace('id'), service_graph(), critical_path('{ … }'). SHOW COLUMNS FROM spans \
                      and system.functions describe them. Always bound start_time, and aggregate.",
        arguments: &[required(
            "query",
            "A statement, such as SELECT name, count(*) FROM spans WHERE start_time >= now() - INTERVAL '1 hour' GROUP BY 1 ORDER BY 2 DESC",
        )],
        action: Action::Sql,
        result: ("sql-rows", "text", "1"),
    },
    ToolSpec {
        name: SEARCH,
        description: "Finds traces by a TraceQL query and shows the spans that match. For numbers use the metrics tools, which are cheaper. Read \
                      docs-traceql before writing a query.",
        arguments: &[
            required(
                "query",
                "A TraceQL search, such as { status = error && duration > 1s }. { contains(\"text\") } searches all strings of a span",
            ),
            START,
            END,
            integer("limit", "Most traces, usually 20 by default; more may match"),
            OFFSET,
            SIZE,
        ],
        action: Action::Search,
        result: ("search-results", "json", "1"),
    },
    ToolSpec {
        name: INSTANT,
        description: "Computes one value per series over the whole time range from a TraceQL metrics \
             query. Prefer it to traceql-metrics-range unless the trend matters.",
        arguments: &[
            required(
                "query",
                "A TraceQL metrics query, such as { status = error } | count_over_time() by (resource.service.name)",
            ),
            START,
            END,
            LIMIT,
            OFFSET,
            SIZE,
        ],
        action: Action::MetricsInstant,
        result: ("metrics-instant", "json", "1"),
    },
    ToolSpec {
        name: RANGE,
        description: "Computes time series from a TraceQL metrics query.",
        arguments: &[
            required("query", "A TraceQL metrics query, such as { kind = server } | rate()"),
            START,
            END,
            optional(
                "step",
                "Time between samples, such as 15s; the default gives about 30 samples",
            ),
            LIMIT,
            OFFSET,
            SIZE,
        ],
        action: Action::MetricsRange,
        result: ("metrics-range", "json", "1"),
    },
    ToolSpec {
        name: "get-trace",
        description: "Reads the spans of one trace with their attributes, by service.",
        arguments: &[
            required("trace_id", "Hexadecimal trace id, as returned by a search"),
            optional("filter-query", "Only the spans that match, such as { status = error }"),
            optional("start", "Start of the time range to search, RFC 3339; requires end"),
            optional("end", "End of that time range"),
            LIMIT,
            OFFSET,
            SIZE,
        ],
        action: Action::Trace,
        result: ("trace", "json", "2"),
    },
    ToolSpec {
        name: DIFF,
        description: "Compares two traces span by span: which spans were added, removed, slower or failed. \
             The composed format has a summary, plus per-span changes if there are few; trace-patch-v0 always has them.",
        arguments: &[
            required("base_trace_id", "Hexadecimal id of the base trace"),
            required("compare_trace_id", "Hexadecimal id of the trace to compare with the base"),
            optional(
                "base_start",
                "Start of the time range to search for the base trace, RFC 3339; requires base_end",
            ),
            optional("base_end", "End of that time range"),
            optional(
                "compare_start",
                "Start of the time range to search for the compared trace, RFC 3339; requires \
                 compare_end",
            ),
            optional("compare_end", "End of that time range"),
            optional(
                "format",
                "trace-summary-v0-composed (default), trace-summary-v0-native or trace-patch-v0",
            ),
            OFFSET,
            SIZE,
        ],
        action: Action::Diff,
        result: ("trace-diff", "json", "2"),
    },
    ToolSpec {
        name: "get-attribute-names",
        description: "Lists the attribute names of recent spans, by scope. Use it before writing queries.",
        arguments: &[
            optional(
                "scope",
                "Only this scope: resource, span, event, link, instrumentation or intrinsic",
            ),
            LIMIT,
            OFFSET,
            SIZE,
        ],
        action: Action::Names,
        result: ("attribute-names", "json", "2"),
    },
    ToolSpec {
        name: "get-attribute-values",
        description: "Lists the values that an attribute has on recent spans.",
        arguments: &[
            required(
                "name",
                "Attribute with its scope, such as resource.service.name or span.http.route, or an intrinsic such as name",
            ),
            optional(
                "filter-query",
                "Only from spans that match this filter, such as { resource.service.name = \
                 \"cart\" }",
            ),
            LIMIT,
            OFFSET,
            SIZE,
        ],
        action: Action::Values,
        result: ("attribute-values", "json", "2"),
    },
    ToolSpec {
        name: TRACEQL_TOOL,
        description: "Documentation of TraceQL: basic (fields and operators), aggregates (groups of spans), structural (parents and children), metrics \
                      (numbers).",
        arguments: &[required("name", "basic, aggregates, structural or metrics"), OFFSET, SIZE],
        action: Action::Document,
        result: ("documentation", "markdown", "1"),
    },
    ToolSpec {
        name: CONFIG_TOOL,
        description: "Documentation of the server's configuration: config-overview, config-reference.",
        arguments: &[required("name", "config-overview or config-reference"), OFFSET, SIZE],
        action: Action::Document,
        result: ("documentation", "markdown", "1"),
    },
];

/// The arguments of a tool call. Each error message tells what to change.
struct Given<'a> {
    arguments: &'a JsonObject,
    now_unix_nano: u64,
}

impl<'a> Given<'a> {
    fn get(&self, name: &str) -> Option<&'a str> {
        self.arguments.get(name).and_then(Json::as_str).filter(|text| !text.trim().is_empty())
    }

    fn required(&self, name: &str) -> Result<&'a str, String> {
        self.get(name).ok_or_else(|| format!("argument {name} is required"))
    }

    fn integer(&self, name: &str) -> Result<Option<usize>, String> {
        let number =
            self.arguments.get(name).and_then(Json::as_f64).map(|number| number.to_string());
        let text = number.as_deref().or(self.get(name));
        let parsed = text.map(|text| text.trim().parse::<u32>().map(|it| it as usize)).transpose();
        parsed.map_err(|_| format!("argument {name} must be an integer from 0 to {}", u32::MAX))
    }

    fn page(&self) -> Result<Page, String> {
        let chars_max = self.integer(SIZE.name)?.unwrap_or(CHARS_DEFAULT);
        Ok(Page {
            offset: self.integer(OFFSET.name)?.unwrap_or(0),
            limit: self.integer(LIMIT.name)?.filter(|limit| *limit > 0),
            chars_max: if chars_max == 0 { usize::MAX } else { chars_max },
        })
    }

    /// Returns a time in Unix nanoseconds.
    fn time(&self, name: &str, shown: &str) -> Result<Option<u64>, String> {
        let parse = |text: &str| read_time(&format!("{shown} time"), text, self.now_unix_nano);
        self.get(name).map(parse).transpose().map_err(|error| error.to_string())
    }

    /// Returns the time window in Unix nanoseconds.
    fn window(&self) -> Result<(u64, u64), String> {
        let end = self.time("end", "end")?.unwrap_or(self.now_unix_nano);
        let start = self.time("start", "start")?.unwrap_or(end.saturating_sub(WINDOW_NANOS));
        if start < end {
            Ok((start, end))
        } else {
            Err("invalid start time: start must be before end".to_owned())
        }
    }

    /// Returns the time window in whole Unix seconds.
    fn seconds(&self) -> Result<[String; 2], String> {
        let (start, end) = self.window()?;
        Ok([start / NANOS_PER_SECOND, end.div_ceil(NANOS_PER_SECOND)].map(|time| time.to_string()))
    }

    /// Returns the range between two arguments in whole Unix seconds, or None if neither is given.
    fn range(&self, start: &str, end: &str) -> Result<Option<[u64; 2]>, String> {
        match (self.time(start, start)?, self.time(end, end)?) {
            (None, None) => Ok(None),
            (Some(from), Some(to)) => {
                Ok(Some([from / NANOS_PER_SECOND, to.div_ceil(NANOS_PER_SECOND)]))
            }
            _ => Err(format!("{start} and {end} must be given together")),
        }
    }

    fn question(&self) -> Result<Question, String> {
        let query = self.required("query")?.to_owned();
        Ok(Question { query, window: self.seconds()? })
    }
}

/// Returns the current name of a tool. Skein 0.6.0 had the name from a release candidate of Tempo 3.1.
pub(super) fn current_name(name: &str) -> &str {
    if name == "trace-diff" { DIFF } else { name }
}

impl ToolSpec {
    /// Returns the tool's description for clients.
    pub(super) fn described(&self) -> Tool {
        let property = |argument: &Argument| {
            let mut schema = json!({ "type": argument.kind, "description": argument.description });
            if matches!(self.action, Action::Document) && argument.name == "name" {
                schema["enum"] = names_of(self.name).collect();
            }
            (argument.name.to_owned(), schema)
        };
        let properties: JsonObject = self.arguments.iter().map(property).collect();
        let required: Vec<Json> = self
            .arguments
            .iter()
            .filter(|argument| argument.required)
            .map(|argument| argument.name.into())
            .collect();
        let mut schema = JsonObject::from_iter([
            ("type".to_owned(), "object".into()),
            ("properties".to_owned(), properties.into()),
        ]);
        if !required.is_empty() {
            schema.insert("required".to_owned(), required.into());
        }
        let annotations =
            ToolAnnotations::new().read_only(true).destructive(false).open_world(false);
        Tool::new(self.name, self.description, schema).with_annotations(annotations)
    }

    /// Returns the field `_meta` of the tool's results.
    pub(super) fn meta(&self) -> JsonObject {
        let (kind, encoding, version) = self.result;
        [("type", kind), ("encoding", encoding), ("version", version)]
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value.into()))
            .collect()
    }

    /// Converts a call with `arguments` to a request. Errors: a text for the model, which tells how
    /// to fix the call.
    pub(super) fn call(&self, arguments: &JsonObject, now_unix_nano: u64) -> Result<Call, String> {
        let given = Given { arguments, now_unix_nano };
        self.check(&given)?;
        let page = given.page()?;
        let paged = |list, request| Ok(Call::Request(Box::new(request), list, page));
        match self.action {
            Action::Search => {
                self.check_query(given.required("query")?)?;
                let question = given.question()?;
                let mut params = question.params().to_vec();
                let limit = page.limit.or((page.offset > 0).then_some(TRACES_DEFAULT));
                let limit = limit.map(|limit| (page.offset + limit).to_string());
                params.extend(limit.as_deref().map(|limit| ("limit", limit)));
                paged(List::Traces, get("/api/search", &params)?)
            }
            Action::Changes => Ok(Call::Changes {
                window: given.seconds()?,
                service: given.get("service").map(str::to_owned),
            }),
            Action::Differences => {
                self.check_query(given.required("query")?)?;
                let against = given.get("against").map(str::to_owned);
                Ok(Call::Differences { question: given.question()?, against })
            }
            Action::TraceText => trace_id(&given, "trace_id").map(Call::Trace),
            Action::Conversation => conversation(&given, page),
            Action::Sql => Ok(Call::Sql(given.required("query")?.to_owned())),
            Action::MetricsInstant | Action::MetricsRange => {
                self.check_query(given.required("query")?)?;
                let (start, end) = given.window()?;
                let step =
                    given.get("step").map_or_else(|| default_step(end - start), str::to_owned);
                let question = Question {
                    query: given.required("query")?.to_owned(),
                    window: [start, end].map(|time| time.to_string()),
                };
                let mut params = question.params().to_vec();
                let path = if matches!(self.action, Action::MetricsRange) {
                    params.extend([("step", step.as_str()), ("exemplars", EXEMPLARS)]);
                    "/api/metrics/query_range"
                } else {
                    "/api/metrics/query"
                };
                paged(List::Series, get(path, &params)?)
            }
            Action::Trace => {
                let path = format!("/api/v2/traces/{}", trace_id(&given, "trace_id")?);
                let mut params = Vec::from_iter(given.get("filter-query").map(|text| ("q", text)));
                let range =
                    given.range("start", "end")?.map(|range| range.map(|it| it.to_string()));
                if let Some([start, end]) = &range {
                    params.extend([("start", start.as_str()), ("end", end.as_str())]);
                }
                paged(List::Spans, get(&path, &params)?)
            }
            Action::Diff => paged(List::Changes, diff(&given)?),
            Action::Names => {
                let scope = given.get("scope").map(|scope| ("scope", scope));
                paged(List::Names, get("/api/v2/search/tags", scope.as_slice())?)
            }
            Action::Values => paged(List::Values, values(&given)?),
            Action::Document => {
                let name = given.required("name")?;
                let unknown = || {
                    format!(
                        "unknown document {name:?}: name must be one of {}",
                        names_of(self.name).collect::<Vec<_>>().join(", ")
                    )
                };
                text_of(self.name, name).map(|text| Call::Document(text, page)).ok_or_else(unknown)
            }
        }
    }

    fn check(&self, given: &Given<'_>) -> Result<(), String> {
        for (name, value) in given.arguments {
            let Some(argument) = self.arguments.iter().find(|argument| argument.name == name)
            else {
                let known: Vec<&str> =
                    self.arguments.iter().map(|argument| argument.name).collect();
                return Err(format!(
                    "unknown argument {name}: {} takes {}",
                    self.name,
                    known.join(", ")
                ));
            };
            let is_integer = argument.kind == "integer";
            if !(value.is_string() || value.is_null() || is_integer && value.is_number()) {
                let kind = if is_integer { "an integer" } else { "a string" };
                return Err(format!("argument {name} must be {kind}"));
            }
        }
        match self
            .arguments
            .iter()
            .find(|argument| argument.required && given.get(argument.name).is_none())
        {
            Some(missing) => {
                Err(format!("argument {} is required: {}", missing.name, missing.description))
            }
            None => Ok(()),
        }
    }

    /// Refuses a query that cannot be parsed or is of the wrong kind: a search for a metrics tool,
    /// or the other way round.
    fn check_query(&self, query: &str) -> Result<(), String> {
        let parsed = match skein_traceql::parse(query) {
            Ok(parsed) => parsed,
            Err(error) if error.kind() == ErrorKind::Invalid => {
                return Err(format!(
                    "query parse error. Consult TraceQL docs tools: {TRACEQL_TOOL} with name basic. {error}"
                ));
            }
            // Other errors, such as a query that is too long, are reported by the endpoint.
            Err(_) => return Ok(()),
        };
        match (parsed.body, self.action) {
            (QueryBody::Metrics(_), Action::Search) => Err(format!(
                "{SEARCH} takes searches, and this is a TraceQL metrics query: use {INSTANT} or {RANGE}, or leave the function out"
            )),
            (QueryBody::Search(_), Action::MetricsInstant | Action::MetricsRange) => Err(format!(
                "{} takes TraceQL metrics queries, and this is a search: use {SEARCH}, or add a function such as | rate() or | count_over_time()",
                self.name
            )),
            _ => Ok(()),
        }
    }
}

fn trace_id(given: &Given<'_>, name: &str) -> Result<TraceId, String> {
    TraceId::parse_hex(given.required(name)?).map_err(|error| format!("invalid {name}: {error}"))
}

fn conversation(given: &Given<'_>, page: Page) -> Result<Call, String> {
    let mut params = Vec::new();
    for name in ["start", "end"] {
        params.extend(given.time(name, name)?.map(|time| (name, format_rfc3339(time))));
    }
    let id = given.get("id");
    if let Some(id) = id {
        let characters = given.integer("message_characters")?.unwrap_or(MESSAGE_CHARS_DEFAULT);
        params.extend([("id", id.to_owned()), ("max_characters", characters.to_string())]);
    }
    let params: Vec<(&str, &str)> = params.iter().map(|(name, it)| (*name, it.as_str())).collect();
    Ok(match id {
        Some(_) => Call::Conversation(Box::new(get("/api/conversation", &params)?), page),
        None => Call::Conversations(Box::new(get("/api/conversations", &params)?)),
    })
}

fn diff(given: &Given<'_>) -> Result<Request<Body>, String> {
    let side = |side: &str| -> Result<Json, String> {
        let id = trace_id(given, &format!("{side}_trace_id"))?.to_string();
        Ok(match given.range(&format!("{side}_start"), &format!("{side}_end"))? {
            None => json!({ "traceId": id }),
            Some([start, end]) => json!({ "traceId": id, "start": start, "end": end }),
        })
    };
    let format = given.get("format").unwrap_or(DiffFormat::Composed.name());
    let body = json!({ "base": side("base")?, "compare": side("compare")?, "format": format });
    Request::post("/api/v2/traces/diff")
        .body(Body::from(body.to_string()))
        .map_err(|error| error.to_string())
}

fn values(given: &Given<'_>) -> Result<Request<Body>, String> {
    let filter = given.get("filter-query");
    if let Some(filter) = filter
        && skein_traceql::tag_filter(filter).is_none()
    {
        return Err(format!(
            "filter-query invalid. It must be one filter with conditions on scoped attributes or intrinsics, such as \
             {{ resource.service.name = \"cart\" }}, and {filter:?} has none that can be used"
        ));
    }
    let path = format!("/api/v2/search/tag/{}/values", encoded(given.required("name")?));
    get(&path, filter.map(|filter| ("q", filter)).as_slice())
}

fn default_step(length_nanos: u64) -> String {
    let least = length_nanos.div_ceil(SAMPLES_MAX * NANOS_PER_SECOND);
    let step = STEP_SECONDS.into_iter().find(|step| *step >= least);
    format!("{}s", step.unwrap_or(least.next_multiple_of(86_400)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const NOW: u64 = 1_700_000_000_500_000_000;

    fn call(tool: &str, arguments: Json) -> Result<Call, String> {
        TOOLS
            .iter()
            .find(|spec| spec.name == tool)
            .unwrap()
            .call(arguments.as_object().unwrap(), NOW)
    }

    fn check(tool: &str, arguments: Json, expected: &str) {
        let Ok(Call::Request(request, ..)) = call(tool, arguments) else {
            panic!("{tool} makes no request")
        };
        assert_eq!(format!("{} {}", request.method(), request.uri()), expected);
    }

    fn refused(tool: &str, arguments: Json, expected: &str) {
        let Err(text) = call(tool, arguments.clone()) else { panic!("{tool} takes {arguments}") };
        assert!(text.contains(expected), "{tool} {arguments}: {text}");
    }

    #[test]
    fn only_the_name_of_a_document_is_chosen_from_a_list() {
        for tool in TOOLS.iter().map(ToolSpec::described) {
            for (name, schema) in tool.input_schema["properties"].as_object().unwrap() {
                let is_document = tool.name.starts_with("docs-") && name == "name";
                assert_eq!(schema.get("enum").is_some(), is_document, "{} {name}", tool.name);
            }
        }
    }

    #[test]
    fn calls_become_requests() {
        let hour = "1699996400500000000&end=1700000000500000000";
        check(
            SEARCH,
            json!({ "query": "{ .a = \"ä&b\" }" }),
            "GET /api/search?q=%7B%20.a%20%3D%20%22%C3%A4%26b%22%20%7D&start=1699996400&end=1700000001",
        );
        check(
            INSTANT,
            json!({ "query": "{}|rate()" }),
            &format!("GET /api/metrics/query?q=%7B%7D%7Crate%28%29&start={hour}"),
        );
        check(
            RANGE,
            json!({ "query": "{}|rate()" }),
            &format!(
                "GET /api/metrics/query_range?q=%7B%7D%7Crate%28%29&start={hour}&step=120s&exemplars=4"
            ),
        );
        let window = json!({ "query": "{}", "start": "2023-11-14T22:00:00Z", "end": "2023-11-14T23:13:20+01:00" });
        check(SEARCH, window, "GET /api/search?q=%7B%7D&start=1699999200&end=1700000000");
        let ages = json!({ "query": "{}", "start": "2h", "end": "1h" });
        check(SEARCH, ages, "GET /api/search?q=%7B%7D&start=1699992800&end=1699996401");
        check(
            SEARCH,
            json!({ "query": "{}", "end": "2023-11-14T22:00:00Z", "start": null }),
            "GET /api/search?q=%7B%7D&start=1699995600&end=1699999200",
        );
        check(
            "get-trace",
            json!({ "trace_id": "AB" }),
            "GET /api/v2/traces/000000000000000000000000000000ab",
        );
        check("get-attribute-names", json!({}), "GET /api/v2/search/tags");
        check(
            "get-attribute-names",
            json!({ "scope": "span" }),
            "GET /api/v2/search/tags?scope=span",
        );
        let filtered = json!({ "name": "span.a/b c", "filter-query": "{ span.x = 1 }" });
        check(
            "get-attribute-values",
            filtered,
            "GET /api/v2/search/tag/span.a%2Fb%20c/values?q=%7B%20span.x%20%3D%201%20%7D",
        );
        check(
            DIFF,
            json!({ "base_trace_id": "1", "compare_trace_id": "2" }),
            "POST /api/v2/traces/diff",
        );
    }

    #[test]
    fn errors_for_wrong_arguments_say_how_to_correct_them() {
        refused(SEARCH, json!({}), "argument query is required: A TraceQL search, such as");
        refused(SEARCH, json!({ "query": " " }), "argument query is required");
        for limit in [json!(-1), json!(1.5), json!("all"), json!(true), json!(1e30)] {
            refused(SEARCH, json!({ "query": "{}", "limit": limit }), "limit must be an integer");
        }
        refused(SEARCH, json!({ "query": 5 }), "argument query must be a string");
        refused(
            SEARCH,
            json!({ "q": "{}" }),
            "unknown argument q: traceql-search takes query, start, end",
        );
        refused(
            SEARCH,
            json!({ "query": "{ status = }" }),
            "query parse error. Consult TraceQL docs tools: docs-traceql",
        );
        refused(
            SEARCH,
            json!({ "query": "{} | rate()" }),
            "use traceql-metrics-instant or traceql-metrics-range",
        );
        refused(INSTANT, json!({ "query": "{}" }), "use traceql-search, or add a function");
        refused(
            RANGE,
            json!({ "query": "{} | count() > 1" }),
            "use traceql-search, or add a function",
        );
        refused(
            SEARCH,
            json!({ "query": "{}", "start": "yesterday" }),
            "invalid start time: \"yesterday\" is not a valid time",
        );
        refused(SEARCH, json!({ "query": "{}", "end": "soon" }), "invalid end time: ");
        let reversed = json!({ "query": "{}", "start": "2023-11-14T22:00:00Z", "end": "2023-11-14T21:00:00Z" });
        refused(SEARCH, reversed, "start must be before end");
        refused(
            "get-trace",
            json!({ "trace_id": "xyz" }),
            "invalid trace_id: trace IDs can only contain hex characters",
        );
        refused(DIFF, json!({ "base_trace_id": "1" }), "argument compare_trace_id is required");
        let half = json!({ "base_trace_id": "1", "compare_trace_id": "2", "base_end": "2023-11-14T22:00:00Z" });
        refused(DIFF, half, "base_start and base_end must be given together");
        refused(
            "get-attribute-values",
            json!({ "name": "name", "filter-query": "{ }" }),
            "filter-query invalid. ",
        );
        refused(
            "get-attribute-values",
            json!({ "name": "name", "filter-query": "status" }),
            "filter-query invalid. ",
        );
        refused(
            TRACEQL_TOOL,
            json!({ "name": "advanced" }),
            "name must be one of basic, aggregates, structural, metrics",
        );
        refused(
            CONFIG_TOOL,
            json!({ "name": "basic" }),
            "name must be one of config-overview, config-reference",
        );
        refused(
            SEARCH,
            json!({ "query": format!("{{ .a = \"{}\" }}", "x".repeat(70_000)) }),
            "the arguments are too long",
        );
    }
}
