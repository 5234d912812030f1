//! The steps around every request handler: counting, finding the tenants, and the time limit.

use std::sync::Arc;

use axum::{
    body::HttpBody,
    extract::{MatchedPath, Request, State},
    http::{Method, StatusCode},
    middleware::Next,
    response::{IntoResponse, Response},
};
use skein_net::tenant;

use super::HttpError;
use crate::Frontend;

/// Counts a request under the name of its route.
pub(super) async fn count(
    State(frontend): State<Arc<Frontend>>,
    request: Request,
    next: Next,
) -> Response {
    let matched = request.extensions().get::<MatchedPath>().map(|path| route_name(path.as_str()));
    let request_bytes = request.body().size_hint().exact();
    let timer = frontend
        .metrics
        .request(method_name(request.method()), matched.as_deref().unwrap_or("notfound"));
    let response = next.run(request).await;
    timer.answered(response.status().as_str(), request_bytes, response.body().size_hint().exact());
    response
}

fn method_name(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::POST => "POST",
        Method::PUT => "PUT",
        Method::PATCH => "PATCH",
        Method::DELETE => "DELETE",
        Method::HEAD => "HEAD",
        Method::OPTIONS => "OPTIONS",
        _ => "other",
    }
}

/// Returns the name of a route in metrics, as in Tempo: the path in lower case, with `_` for
/// everything but letters and digits.
fn route_name(path: &str) -> String {
    let path = path.replace("tag/{*rest}", "tag/tagname/values").to_lowercase();
    let words: Vec<&str> =
        path.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    if words.is_empty() { "root".into() } else { words.join("_") }
}

/// Finds the tenants of a query, and refuses URLs on the deny list.
pub(super) async fn tenants(
    State(frontend): State<Arc<Frontend>>,
    mut request: Request,
    next: Next,
) -> Response {
    let tenants = match frontend.tenants(tenant::first(request.headers()).as_deref()) {
        Ok(tenants) => tenants,
        Err(error) => return HttpError::from(error).into_response(),
    };
    if let Err(refused) = check_url(&frontend, &request) {
        return refused.into_response();
    }
    request.extensions_mut().insert(tenants);
    next.run(request).await
}

/// Ends a request if its answer has not begun after `api_timeout`. An answer that is already being
/// sent has no limit here.
pub(super) async fn time_limit(
    State(frontend): State<Arc<Frontend>>,
    request: Request,
    next: Next,
) -> Response {
    let limit = frontend.settings.api_timeout;
    if limit.is_zero() {
        return next.run(request).await;
    }
    let ended = || {
        HttpError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "unable to process request in the configured timeout (query_frontend.api_timeout)",
        )
        .into_response()
    };
    tokio::time::timeout(limit, next.run(request)).await.unwrap_or_else(|_| ended())
}

fn check_url(frontend: &Frontend, request: &Request) -> Result<(), HttpError> {
    let url = request.uri().path_and_query().map_or("", |url| url.as_str());
    if frontend.url_deny_list.iter().any(|pattern| pattern.is_match(url)) {
        return Err(HttpError::bad_request(format!(
            "Invalid request {url}. This query has been identified as one that destabilizes our system. Contact your system administrator for \
             more information (query_frontend.url_deny_list)"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_have_tempos_names() {
        let check = |path: &str, expected: &str| assert_eq!(route_name(path), expected);
        check("/api/traces/{traceID}", "api_traces_traceid");
        check("/api/v2/search/tag/{*rest}", "api_v2_search_tag_tagname_values");
        check("/status/usage-stats", "status_usage_stats");
        check("/", "root");
    }
}
