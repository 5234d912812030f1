//! `system.functions`: our own functions. Those of DataFusion are in `information_schema.routines`.

use arrow::{array::ArrayRef, datatypes::Field};
use datafusion::logical_expr::{DocSection, Documentation};

use super::{text_field, texts};

/// The documentation of a function.
#[derive(Debug)]
struct Described {
    name: &'static str,
    kind: &'static str,
    arguments: &'static str,
    description: &'static str,
    example: &'static str,
}

const FUNCTIONS: [Described; 19] = [
    Described {
        name: "attr",
        kind: "scalar",
        arguments: "key",
        description: "The span attribute, or else the resource attribute, as a string, whether or not it \
             has a column; null if it is missing.",
        example: "SELECT attr('http.route'), count(*) FROM spans GROUP BY 1",
    },
    Described {
        name: "attr_list",
        kind: "scalar",
        arguments: "key",
        description: "Like attr(), but returns a list of strings. A scalar value becomes a list of one \
             element.",
        example: "SELECT count(*) FROM spans WHERE array_has(attr_list('app.flags'), 'dark-mode')",
    },
    Described {
        name: "call_target",
        kind: "scalar",
        arguments: "part",
        description: "What a client span calls. 'name' is the host, the service or the database system. \
             The other parts are 'condition', 'port' and 'port_condition'.",
        example: "SELECT call_target('name'), count(*) FROM spans WHERE kind = 'client' GROUP BY 1",
    },
    Described {
        name: "changes",
        kind: "table",
        arguments: "[start, end]",
        description: "The incidents in a time range, most important first, each with its origin and \
             evidence. Defaults to the last hour.",
        example: "SELECT service, operation, kind, start_time, summary FROM changes()",
    },
    Described {
        name: "critical_path",
        kind: "table",
        arguments: "[query or trace id [, start, end]]",
        description: "The spans of all traces, of the traces that match a TraceQL query, or of one trace, \
             with critical_path_nanos: the time that a span spends on the critical path of its \
             trace.",
        example: "SELECT \"resource.service.name\", name, sum(critical_path_nanos) AS nanos FROM critical_path('{ status = error }') GROUP BY 1, 2 ORDER BY 3 DESC",
    },
    Described {
        name: "dependency_graph",
        kind: "table",
        arguments: "[query or trace id [, start, end]]",
        description: "The edges of service_graph(), and those to databases and external hosts, each with \
             the TraceQL that finds its calls.",
        example: "SELECT client, server, connection_type, calls, errors FROM dependency_graph() ORDER BY calls DESC",
    },
    Described {
        name: "differences",
        kind: "table",
        arguments: "query [, start, end [, other query]]",
        description: "The attribute values that are overrepresented in the traces that match a TraceQL \
             search, strongest first. Defaults to the last hour.",
        example: "SELECT kind, condition, selected, others FROM differences('{ status = error }')",
    },
    Described {
        name: "failure",
        kind: "scalar",
        arguments: "part",
        description: "Why a span failed. 'reason' is its status message, or else an exception, a logged \
             error or its status code. The other parts are 'message', 'code', 'condition', \
             'masked_reason' and 'masked_condition'.",
        example: "SELECT failure('masked_reason'), count(*) FROM spans WHERE status = 'error' GROUP BY 1",
    },
    Described {
        name: "percentile_sketch",
        kind: "aggregate",
        arguments: "number [, weight] or sketch",
        description: "Builds a sketch from optionally weighted numbers, or merges sketches. \
             sketch_percentile() reads percentiles from it.",
        example: "SELECT sketch_percentile(percentile_sketch(sketch), 0.95) FROM (SELECT percentile_sketch(duration_nanos) AS sketch FROM spans GROUP BY name)",
    },
    Described {
        name: "service_graph",
        kind: "table",
        arguments: "[query or trace id [, start, end]]",
        description: "Calls between services, including through queues, with call counts, errors, and \
             quantiles of call latency and message wait time.",
        example: "SELECT client, server, calls, errors, p99_nanos FROM service_graph() ORDER BY calls DESC",
    },
    Described {
        name: "sketch_percentile",
        kind: "scalar",
        arguments: "sketch, fraction",
        description: "A percentile of the numbers in a sketch, within 0.5 % of the true one.",
        example: "SELECT name, sketch_percentile(percentile_sketch(duration_nanos), 0.99) FROM spans GROUP BY 1",
    },
    Described {
        name: "span_tree",
        kind: "table",
        arguments: "[query or trace id [, start, end]]",
        description: "Spans with their position in the trace (ordinal, depth, path), self time, time on \
             the critical path, and clock skew.",
        example: "SELECT concat(repeat('  ', depth), name) AS span, duration_nanos FROM span_tree('0123456789abcdef0123456789abcdef') ORDER BY ordinal",
    },
    Described {
        name: "trace",
        kind: "table",
        arguments: "trace id",
        description: "The spans of one trace.",
        example: "SELECT name, duration_nanos FROM trace('0123456789abcdef0123456789abcdef')",
    },
    Described {
        name: "traceql",
        kind: "table",
        arguments: "query [, start, end]",
        description: "The spans of the spansets that a TraceQL search finds, with the number of the spanset in its trace.",
        example: "SELECT name, count(*) FROM traceql('{ kind = server } >> { status = error }') GROUP BY 1",
    },
    Described {
        name: "traceql_metrics",
        kind: "table",
        arguments: "query [, start, end [, step]]",
        description: "The samples of a TraceQL metrics query, with a column for each label. Without a \
             step, one sample covers the whole time range.",
        example: "SELECT \"resource.service.name\", value FROM traceql_metrics('{ status = error } | count_over_time() by (resource.service.name)')",
    },
    Described {
        name: "without_ids",
        kind: "scalar",
        arguments: "message",
        description: "The first line of an error message, with {*} for each id or number other than a \
             status code. Use it to group errors.",
        example: "SELECT without_ids(status_message), count(*) FROM spans WHERE status = 'error' GROUP BY 1",
    },
    Described {
        name: "try_rules",
        kind: "table",
        arguments: "rules [, start, end [, spans]]",
        description: "What a YAML list of ingestion rules would match and save in the stored spans: a row \
             for each rule, and one for all together.",
        example: "SELECT rule, matched_spans, saved_bytes FROM try_rules('[{ name: mail, action: redact, detector: email }]')",
    },
    Described {
        name: "rule_matches",
        kind: "table",
        arguments: "rules [, start, end]",
        description: "The ids of the stored traces that a YAML list of ingestion rules would change. It \
             reads every span.",
        example: "SELECT trace_id FROM rule_matches('[{ name: mail, action: redact, detector: email }]')",
    },
    Described {
        name: "usage",
        kind: "table",
        arguments: "grouping [, start, end [, spans]]",
        description: "Received and stored bytes by service, name, attribute, or an attribute such as \
             resource.team. The parts are estimates. Defaults to all times.",
        example: "SELECT value, spans, received_bytes, stored_bytes FROM usage('service')",
    },
];

/// Returns the documentation of the function `name`.
pub(crate) fn documentation(name: &str) -> Option<Documentation> {
    let function = FUNCTIONS.iter().find(|function| function.name == name)?;
    let section = DocSection { label: "Traces", ..DocSection::default() };
    let syntax = format!("{name}({})", function.arguments);
    Some(Documentation::builder(section, function.description, syntax).build())
}

pub(super) fn fields() -> Vec<Field> {
    ["name", "kind", "arguments", "description", "example"]
        .map(|name| text_field(name, false))
        .into()
}

pub(super) fn arrays() -> Vec<ArrayRef> {
    let column = |of: fn(&Described) -> &'static str| {
        texts(FUNCTIONS.iter().map(|function| of(function).to_owned()))
    };
    vec![
        column(|function| function.name),
        column(|function| function.kind),
        column(|function| function.arguments),
        column(|function| function.description),
        column(|function| function.example),
    ]
}
