//! Jaeger's query API over HTTP: its old paths, and version 3. Requests become questions to the
//! [`QueryService`](skein_query::QueryService), and nothing is stored for them. `http::jaeger` adds
//! tenants, the time limit and compression. `docs/guides/jaeger.md` is the manual.
//!
//! | module | job |
//! |---|---|
//! | `old`, `v3` | the handlers of each version: read parameters, and choose the form of the answer |
//! | `params` | times, durations and tags in parameters |
//! | `filter` | the conditions of a search as a TraceQL tree |
//! | `traces` | finds the traces of a search, and fetches them whole |
//! | `names`, `dependencies` | services and operations; calls between services |
//! | `old_json`, `summary` | a trace in the old JSON; the summary of a trace |
//! | `answer` | the text of an answer within the memory of queries; errors in Jaeger's forms |

mod answer;
mod dependencies;
mod filter;
mod names;
mod old;
mod old_json;
mod params;
mod summary;
mod traces;
mod v3;

use std::sync::Arc;

pub(crate) use answer::{old_errors, v3_errors};
use axum::{
    Router,
    routing::{get, post},
};
use skein_proto::otlp::{
    common::v1::{KeyValue, any_value::Value},
    trace::v1::ResourceSpans,
};

use crate::Frontend;

/// The service of spans without `service.name`. Jaeger shows the same text, and the receivers of
/// Jaeger's spans remove it.
const NO_SERVICE: &str = "OTLPResourceNoServiceName";
const SERVICE_NAME: &str = "service.name";
/// The attribute with the warnings of a span, as Jaeger 2 has it.
const WARNINGS: &str = "@jaeger@warnings";
/// The attribute in which the receivers keep the tag `jaeger.version`, and the text before its value.
const CLIENT_VERSION: (&str, &str) = ("opencensus.exporterversion", "Jaeger-");

/// Returns the old paths below `prefix`. Handlers need the tenants as an extension.
pub(crate) fn old_routes(prefix: &str) -> Router<Arc<Frontend>> {
    let api = |path: &str| format!("{prefix}/api{path}");
    Router::new()
        .route(&api("/services"), get(old::services))
        .route(&api("/services/{service}/operations"), get(old::operation_names))
        .route(&api("/operations"), get(old::operations))
        .route(&api("/traces"), get(old::search))
        .route(&api("/traces/{traceID}"), get(old::trace))
        .route(&api("/dependencies"), get(old::dependencies))
        .route(&api("/archive/{traceID}"), post(old::archive))
        .route(&api("/metrics/{name}"), get(old::metrics))
}

/// Returns the paths of version 3 below `prefix`. Handlers need the tenants as an extension.
pub(crate) fn v3_routes(prefix: &str) -> Router<Arc<Frontend>> {
    let api = |path: &str| format!("{prefix}/api/v3{path}");
    Router::new()
        .route(&api("/capabilities"), get(v3::capabilities))
        .route(&api("/services"), get(v3::services))
        .route(&api("/operations"), get(v3::operations))
        .route(&api("/traces"), get(v3::search))
        .route(&api("/traces/{traceID}"), get(v3::trace))
        .route(&api("/spans"), get(v3::spans))
        .route(&api("/trace-summaries"), get(v3::summaries))
        .route(&api("/dependencies"), get(v3::dependencies))
}

fn value_of(attribute: &KeyValue) -> Option<&Value> {
    attribute.value.as_ref()?.value.as_ref()
}

/// Returns the first text among the attributes with this key.
fn text_of<'a>(attributes: &'a [KeyValue], key: &str) -> Option<&'a str> {
    attributes.iter().filter(|it| it.key == key).find_map(|it| match value_of(it)? {
        Value::StringValue(text) => Some(text.as_str()),
        _ => None,
    })
}

fn resource_attributes(resource: &ResourceSpans) -> &[KeyValue] {
    resource.resource.as_ref().map_or(&[][..], |resource| &resource.attributes)
}

fn service_of(resource: &ResourceSpans) -> &str {
    text_of(resource_attributes(resource), SERVICE_NAME).unwrap_or(NO_SERVICE)
}

/// Returns an id as a number. A missing id is 0.
fn number_of(id: &[u8]) -> u128 {
    id.iter().fold(0, |number, byte| (number << 8) | u128::from(*byte))
}
