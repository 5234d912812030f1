//! Recognises the requests of Grafana's Tempo data source by their headers.

use axum::http::{HeaderMap, header::USER_AGENT};

/// Enables or disables warnings among the results. Streaming needs it: over gRPC, Grafana sends the custom
/// headers of the data source, but otherwise looks like any Go client.
const SWITCH_HEADER: &str = "x-skein-warning-series";
/// Grafana forwards this over HTTP for queries from a browser.
const BROWSER_HEADER: &str = "x-datasource-uid";
/// Grafana's proxy and resource calls, which searches and lists use, name the browser's page here.
const PAGE_HEADER: &str = "x-grafana-referer";
/// Rules and server-side expressions would take the warning for data. The standalone plugin does not
/// forward `FromAlert`.
const COMPUTING_HEADERS: [&str; 3] = ["fromalert", "x-rule-uid", "x-grafana-from-expr"];

/// Returns true if the result of a request is only displayed.
pub(crate) fn is_from_panel(headers: &HeaderMap) -> bool {
    let is_enabled = match headers.get(SWITCH_HEADER) {
        Some(value) => value.as_bytes().eq_ignore_ascii_case(b"true"),
        None => {
            headers.contains_key(BROWSER_HEADER)
                || headers.get(PAGE_HEADER).is_some_and(|page| !page.is_empty())
        }
    };
    is_enabled && !is_computing(headers)
}

fn is_computing(headers: &HeaderMap) -> bool {
    COMPUTING_HEADERS.iter().any(|it| headers.contains_key(*it))
}

/// Returns true if a metrics response in JSON must not have `status` and `message`. No version of
/// Grafana shows them, and 11.5 to 12.0 fail on them as unknown fields.
pub(crate) fn rejects_status(headers: &HeaderMap) -> bool {
    headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Grafana"))
        || headers.contains_key(BROWSER_HEADER)
        || is_computing(headers)
}

/// Returns true if a range response in JSON must not have `step`: the request may be from a Grafana that
/// fails on unknown fields.
pub(crate) fn rejects_step(headers: &HeaderMap) -> bool {
    const FIRST_LENIENT: (u32, u32) = (12, 1);
    rejects_status(headers) && version(headers).is_none_or(|version| version < FIRST_LENIENT)
}

/// Returns the major and minor version in a user agent such as `Grafana/13.1.0 (linux; amd64)`.
fn version(headers: &HeaderMap) -> Option<(u32, u32)> {
    let version = headers.get(USER_AGENT)?.to_str().ok()?.strip_prefix("Grafana/")?;
    let mut numbers = version.split('.').map(|number| number.parse::<u32>().ok());
    Some((numbers.next()??, numbers.next()??))
}
