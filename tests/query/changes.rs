//! The analysis of changes in the server: `/api/changes`, `/api/differences` and their SQL functions.
//!
//! | module | proves |
//! |---|---|
//! | `shop` | the planted faults are found, however the spans are sent, stored and asked for |
//! | `requests` | wrong parameters, tenants, limits, and the choice of the other traces |
//! | `cost` | ten times the spans in a window cost hardly more |
//! | `repeated` | a rule counts only the minutes that have changed, with the same result |
//! | `refreshed` | the refresh of a sampled window reads few spans, with the same result |
//! | `downsampled` | downsampled times are left out, and the answer says so |
//! | `recordings` | the share of recorded faults that are found; run by hand |

mod cost;
mod downsampled;
mod recordings;
#[cfg(feature = "soak")]
mod refreshed;
mod repeated;
mod requests;
mod shop;

use serde_json::Value;
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;

use crate::support::harness::{Client, Compression, PATIENCE, Reply, Transport, until, wait};

/// A window in Unix seconds.
type Seconds = (u64, u64);

/// Sends requests one by one. A cluster that has just started may refuse some for a moment.
fn send(
    client: &Client,
    tenant: &str,
    requests: impl IntoIterator<Item = ExportTraceServiceRequest>,
) {
    for request in requests {
        until("spans to be accepted", PATIENCE, || {
            let sent = wait(client.send(Transport::Grpc, Compression::None, tenant, &request));
            assert!(sent.as_ref().err().is_none_or(|refused| refused.retryable), "{sent:?}");
            sent.is_ok()
        });
    }
}

/// Returns the answer of a route for a window.
fn ask(
    client: &Client,
    tenant: &str,
    path: &str,
    (start, end): Seconds,
    params: &[(&str, &str)],
) -> Value {
    let (start, end) = (start.to_string(), end.to_string());
    let params = [params, &[("start", &start), ("end", &end)]].concat();
    let reply = wait(client.get(tenant, path, &params));
    assert_eq!(reply.status, 200, "{path} {params:?}: {}", reply.text());
    reply.json()
}

fn run_sql(client: &Client, tenant: &str, statement: &str) -> Reply {
    wait(client.get(tenant, "/api/sql", &[("query", statement)]))
}

/// Returns the rows of a statement.
fn rows(client: &Client, tenant: &str, statement: &str) -> Vec<Value> {
    let reply = run_sql(client, tenant, statement);
    assert_eq!(reply.status, 200, "{statement}: {}", reply.text());
    list(&reply.json()).to_vec()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is no list"))
}
