//! Serves [Jaeger's API](crate::jaeger) with the layers of all queries: below `/jaeger`, and on a
//! port of its own without this prefix.

use std::sync::Arc;

use axum::{
    Router,
    extract::Request,
    http::StatusCode,
    middleware::{from_fn, from_fn_with_state, map_response},
    response::{IntoResponse, Response},
};
use tower::ServiceExt;

use super::{HttpError, gzip, layers, paths};
use crate::{Frontend, answer_memory, jaeger, threads};

fn prefix(frontend: &Frontend) -> String {
    format!("{}/jaeger", frontend.http_api_prefix)
}

/// Returns the routes below `/jaeger`.
pub(super) fn routes(frontend: &Arc<Frontend>) -> Router<Arc<Frontend>> {
    let counted = || from_fn_with_state(frontend.clone(), answer_memory::until_sent);
    // These layers answer errors as plain text, so Jaeger's envelopes are put around them.
    let as_queries = |routes: Router<Arc<Frontend>>| {
        routes
            .layer(counted())
            .layer(from_fn_with_state(frontend.clone(), answer_memory::within_share))
            .layer(from_fn_with_state(frontend.clone(), threads::http))
            .layer(from_fn_with_state(frontend.clone(), layers::time_limit))
            .layer(from_fn_with_state(frontend.clone(), layers::tenants))
    };
    let prefix = prefix(frontend);
    let old = as_queries(jaeger::old_routes(&prefix)).layer(map_response(jaeger::old_errors));
    let v3 = as_queries(jaeger::v3_routes(&prefix)).layer(map_response(jaeger::v3_errors));
    old.merge(v3).layer(from_fn(gzip::whole)).layer(counted())
}

/// Returns all endpoints of the port `query_frontend.jaeger.listen_address`.
pub fn jaeger_router(frontend: Arc<Frontend>) -> Router {
    let prefix = prefix(&frontend);
    let routes = routes(&frontend)
        .fallback(not_found)
        .layer(from_fn_with_state(frontend.clone(), layers::count))
        .with_state(frontend);
    // With the prefix, requests have the same names in metrics and in the deny list on both ports.
    let prefixed = move |mut request: Request| {
        let url = request.uri().path_and_query().map_or("", |url| url.as_str());
        if let Ok(uri) = format!("{prefix}{url}").parse() {
            *request.uri_mut() = uri;
        }
        paths::without_extra_slashes(request)
    };
    Router::new().fallback_service(routes.map_request(prefixed))
}

async fn not_found() -> Response {
    let text = "this port serves only Jaeger's query API, such as /api/services; Skein's web UI is on \
         its HTTP port";
    jaeger::old_errors(HttpError::new(StatusCode::NOT_FOUND, text).into_response()).await
}
