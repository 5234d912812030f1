//! The pages about the members of a cluster, at the paths that Tempo has: `/ingester/ring`,
//! `/memberlist` and their like. Browsers get HTML, programs that accept JSON get JSON.

use std::{collections::HashMap, sync::Arc, time::SystemTime};

use axum::{
    Router,
    extract::Query,
    http::{HeaderMap, Uri, header},
    response::{Html, IntoResponse, Redirect, Response},
    routing::get,
};
use prometheus::Registry;
use skein_base::error::Result;
use skein_ring::{
    instance::Role,
    member::Member,
    membership::Membership,
    metrics,
    page::{memberlist_html, memberlist_json, ring_html, ring_json},
};

/// The paths of the rings, and the role of their members. Tempo also has live stores and a ring of
/// partitions. Here ingesters do their work, so these pages show the ingesters.
const RINGS: [(&str, Role); 10] = [
    ("/distributor/ring", Role::Distributor),
    ("/ingester/ring", Role::Ingester),
    ("/metrics-generator/ring", Role::MetricsGenerator),
    ("/compactor/ring", Role::BackendWorker),
    ("/backend-worker/ring", Role::BackendWorker),
    ("/querier/ring", Role::Querier),
    ("/live-store/ring", Role::Ingester),
    ("/partition-ring", Role::Ingester),
    ("/partition/ring", Role::Ingester),
    ("/status/backendscheduler", Role::BackendScheduler),
];

/// Returns the routes, and registers the metrics of the rings. Errors: `Internal` if the registry
/// has them already.
pub(super) fn pages(members: &Arc<Membership>, registry: &Registry) -> Result<Router> {
    metrics::register(registry, members)?;
    let mut router = Router::new();
    for (path, role) in RINGS {
        let (members, known) = (members.clone(), members);
        let show = move |headers: HeaderMap| {
            let members = members.members();
            std::future::ready(page(
                &headers,
                &members,
                |members, now| ring_html(role, members, now),
                |members, now| ring_json(role, members, now),
            ))
        };
        // This only removes a dead member from the page. Its logs are taken over in any case.
        let known = known.clone();
        let forget = move |form: String| {
            // A form has the syntax of a query.
            let fields = format!("/?{form}")
                .parse::<Uri>()
                .ok()
                .and_then(|uri| Query::<HashMap<String, String>>::try_from_uri(&uri).ok());
            if let Some(id) = fields.as_ref().and_then(|fields| fields.get("forget")) {
                known.forget(id);
            }
            std::future::ready(Redirect::to(path))
        };
        router = router.route(path, get(show).post(forget));
    }
    let members = members.clone();
    let show = move |headers: HeaderMap| {
        std::future::ready(page(&headers, &members.members(), memberlist_html, memberlist_json))
    };
    Ok(router.route("/memberlist", get(show)))
}

fn page(
    headers: &HeaderMap,
    members: &[Member],
    html: impl Fn(&[Member], SystemTime) -> String,
    json: impl Fn(&[Member], SystemTime) -> String,
) -> Response {
    #[allow(clippy::disallowed_methods, reason = "the pages show how long ago a member was heard")]
    let now = SystemTime::now();
    let accepts = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    if accepts.is_some_and(|accepts| accepts.contains("application/json")) {
        return ([(header::CONTENT_TYPE, "application/json")], json(members, now)).into_response();
    }
    Html(html(members, now)).into_response()
}
