//! The HTTP API. Each file has one endpoint or one family of endpoints; [`router`] lists all paths.

mod advice;
mod analysis;
mod conversations;
mod deletions;
mod diff;
mod echo;
mod erasures;
mod error;
mod format;
mod frames;
mod gzip;
mod index;
mod jaeger;
mod keeping;
mod layers;
mod mcp;
mod metrics;
mod metrics_query;
mod number_patterns;
mod params;
mod paths;
mod process;
mod queries;
mod requests;
mod rewriting;
mod rings;
mod search;
mod sql;
mod status;
mod tags;
mod tail;
#[cfg(test)]
mod tests;
mod trace;
mod traceql;
mod values;

use std::sync::Arc;

use axum::{
    Extension, Router,
    extract::Request,
    middleware::{from_fn, from_fn_with_state},
    routing::{any, get, post},
};
pub(crate) use error::HttpError;
pub(crate) use format::{LLM_ASKED, cost_figures};
pub(crate) use frames::Frames;
pub use jaeger::jaeger_router;
pub(crate) use params::{Params, unescaped};
pub(crate) use paths::NO_RECEIVER;
use tower::ServiceExt;
pub(crate) use trace::Unwritten;

use self::paths::Paths;
use crate::{Frontend, answer_memory, mcp::service, readers, threads};

/// Returns all endpoints of the HTTP port. Queries are answered for the tenants in `X-Scope-OrgID`.
/// `other_paths` are the paths of the routers that get each request before this one.
/// `/status/endpoints` shows them too.
pub fn router(frontend: Arc<Frontend>, other_paths: Vec<String>) -> Router {
    let prefix = frontend.http_api_prefix.clone();
    let api = |path: &str| format!("{prefix}{path}");
    // Query endpoints refuse unknown parameters.
    let takes = |parameters: &'static [&'static str]| {
        from_fn_with_state((frontend.clone(), parameters), params::of_url_and_form)
    };
    let takes_in_url = |parameters: &'static [&'static str]| {
        from_fn_with_state((frontend.clone(), parameters), params::of_url)
    };
    let off_network = || from_fn_with_state(frontend.clone(), threads::http);
    let counted = || from_fn_with_state(frontend.clone(), answer_memory::until_sent);
    let within_share = || from_fn_with_state(frontend.clone(), answer_memory::within_share);
    let queries = Router::new()
        .route(&api("/api/traces/{traceID}"), any(trace::v1).layer(takes(trace::PARAMETERS_V1)))
        .route(&api("/api/v2/traces/{traceID}"), any(trace::v2).layer(takes(trace::PARAMETERS_V2)))
        .route(&api("/api/v2/traces/diff"), any(diff::diff).layer(takes_in_url(&[])))
        .route(&api("/api/search"), any(search::search).layer(takes(search::PARAMETERS)))
        .route(&api("/api/search/tags"), any(tags::v1).layer(takes(tags::PARAMETERS)))
        .route(&api("/api/v2/search/tags"), any(tags::v2).layer(takes(tags::PARAMETERS)))
        .route(&api("/api/search/tag/{*rest}"), any(values::v1).layer(takes(values::PARAMETERS)))
        .route(&api("/api/v2/search/tag/{*rest}"), any(values::v2).layer(takes(values::PARAMETERS)))
        .route(
            &api("/api/metrics/query_range"),
            any(metrics_query::range).layer(takes(metrics_query::PARAMETERS)),
        )
        .route(
            &api("/api/metrics/query"),
            any(metrics_query::instant).layer(takes(metrics_query::PARAMETERS)),
        )
        .route(
            &api("/api/changes"),
            any(analysis::changes).layer(takes(analysis::CHANGES_PARAMETERS)),
        )
        .route(
            &api("/api/differences"),
            any(analysis::differences).layer(takes(analysis::DIFFERENCES_PARAMETERS)),
        )
        .route(
            &api("/api/conversations"),
            get(conversations::list).layer(takes(conversations::LIST_PARAMETERS)),
        )
        .route(
            &api("/api/conversation"),
            get(conversations::one).layer(takes(conversations::PARAMETERS)),
        )
        .route(&api("/api/requests"), get(requests::conditions).layer(takes(requests::PARAMETERS)))
        .route(&api("/api/advice"), any(advice::advice).layer(takes(advice::PARAMETERS)))
        .route(&api("/api/traceql"), any(traceql::check).layer(takes(traceql::PARAMETERS)))
        .route(
            &api("/api/traceql/rewrite"),
            any(rewriting::rewrite).layer(takes(rewriting::PARAMETERS)),
        )
        .route(
            &api("/api/traceql/typed"),
            any(rewriting::typed).layer(takes(rewriting::TYPED_PARAMETERS)),
        )
        .route(&api("/api/queries/{name}"), get(queries::progress).layer(takes_in_url(&[])))
        .layer(counted())
        .layer(off_network())
        .layer(from_fn_with_state(frontend.clone(), layers::time_limit))
        .layer(from_fn(gzip::whole))
        .layer(counted())
        .layer(within_share());
    // These answers are sent while the query runs, so they are compressed piece by piece.
    let sql = Router::new()
        .route(&api("/api/sql"), get(sql::sql).post(sql::sql).layer(takes_in_url(sql::PARAMETERS)))
        .route_layer(from_fn_with_state(frontend.clone(), readers::of_http))
        .route(&api("/api/tail"), get(tail::tail).layer(takes_in_url(tail::PARAMETERS)))
        .layer(off_network())
        .layer(from_fn_with_state(frontend.clone(), layers::time_limit))
        .layer(from_fn(gzip::streamed));
    let with_tenants = || from_fn_with_state(frontend.clone(), layers::tenants);
    let queries = queries.merge(sql).layer(with_tenants());
    // These are apart from the queries, so that no tool of MCP can reach them.
    let keep = get(keeping::one).put(keeping::keep).delete(keeping::stop);
    let delete = get(deletions::list).post(deletions::create);
    let retention = Router::new()
        .route(&api("/api/traces/{traceID}/keep"), keep.layer(takes_in_url(keeping::PARAMETERS)))
        .route(&api("/api/kept"), get(keeping::list).layer(takes_in_url(&[])))
        .route(&api("/api/erasures"), get(erasures::list).layer(takes_in_url(&[])))
        .route(&api("/api/erasures/{id}"), get(erasures::one).layer(takes_in_url(&[])))
        .route(&api("/api/deletions"), delete.layer(takes_in_url(&[])))
        .route(&api("/api/deletions/{id}"), get(deletions::one).layer(takes_in_url(&[])))
        .route(&api("/api/deletions/{id}/cancel"), post(deletions::cancel).layer(takes_in_url(&[])))
        .layer(off_network())
        .layer(from_fn_with_state(frontend.clone(), layers::time_limit))
        .layer(from_fn(gzip::whole))
        .layer(with_tenants());
    let others = Router::new()
        .route("/", get(index::index))
        .route(&api("/api/echo"), any(echo::echo))
        .route(&api("/api/status/buildinfo"), get(status::build_info))
        .route(&api("/status/usage-stats"), any(status::usage_stats))
        .route("/ready", any(process::ready))
        .route("/flush", any(process::flush))
        .route("/shutdown", any(process::shutdown))
        .route("/ingester/shutdown", any(process::shutdown))
        .route("/metrics", get(metrics::metrics))
        .route("/status", get(status::all))
        .route("/status/overrides", get(status::overrides))
        .route("/status/overrides/{tenant}", get(status::overrides_of))
        .route("/status/backendscheduler", any(rings::scheduler))
        .route("/status/{section}", get(status::section));
    let others = if prefix.is_empty() { others } else { others.route(&prefix, get(index::index)) };
    let others = rings::PAGES.iter().fold(others, |router, page| {
        router.route(page.path, any(move |headers| rings::page(page, headers)))
    });
    let mcp = if frontend.settings.mcp_server.enabled {
        // The tools send requests to the routes above, which have the time limit already.
        Router::new()
            .route(&api("/api/mcp"), any(mcp::mcp))
            .with_state((
                frontend.clone(),
                service(frontend.clone(), queries.clone().with_state(frontend.clone())),
            ))
            .layer(off_network())
            .layer(from_fn(gzip::whole))
            .layer(counted())
            .layer(within_share())
            .layer(with_tenants())
    } else {
        Router::new()
    };
    let routes = queries.merge(retention).merge(others).merge(mcp).merge(jaeger::routes(&frontend));
    let mut paths = skein_net::paths(&routes);
    paths.extend(other_paths);
    paths.sort();
    // A router that gets each request before this one may have the same path. Show it only once.
    paths.dedup();
    let routes = routes.fallback(paths::not_found).layer(Extension(Paths::new(paths)));
    let routes =
        routes.layer(from_fn_with_state(frontend.clone(), layers::count)).with_state(frontend);
    // Remove superfluous slashes outside of the router. A layer inside would run too late, after
    // the path has selected the route.
    Router::new().fallback_service(
        routes.map_request(|request: Request| paths::without_extra_slashes(request)),
    )
}
