//! `/api/intake/…`: the ingestion rules of a tenant, and the hashes that they store for a value.
//! `/usage_metrics`: the received bytes by attribute.

use std::sync::Arc;

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use serde::Deserialize;
use serde_json::{Value, json};
use skein_base::{
    clock::SystemClock,
    error::{Error, Result},
    tenant::TenantId,
};
use skein_config::Settings;
use skein_generator::usage::UsageTracker;
use skein_ingest::limits::LimitsSource;
use skein_intake::rules::{Rule, Rules};
use skein_net::{status, tenant};

use super::{ProcessContext, overrides::Overrides};

struct Api {
    overrides: Arc<Overrides>,
    multitenancy_enabled: bool,
}

impl Api {
    fn rules_of(&self, headers: &HeaderMap) -> Result<Rules> {
        let tenant = tenant::tenant(tenant::first(headers).as_deref(), self.multitenancy_enabled)?;
        Ok(self.overrides.rules(&tenant))
    }
}

/// Returns None unless cost attribution is enabled.
pub(super) fn usage_tracker(
    settings: &Settings,
    overrides: &Arc<Overrides>,
) -> Option<Arc<UsageTracker>> {
    let settings = settings.distributor.usage.cost_attribution;
    let overrides = overrides.clone();
    let of_tenant = move |tenant: &TenantId| overrides.cost_attribution(tenant);
    let tracker = || UsageTracker::new(settings, Box::new(of_tenant), Arc::new(SystemClock));
    settings.enabled.then(tracker).map(Arc::new)
}

/// Returns the routes.
pub(super) fn pages(shared: &ProcessContext) -> Router {
    let prefix = &shared.settings.http_api_prefix;
    let api = Api {
        overrides: shared.overrides.clone(),
        multitenancy_enabled: shared.settings.multitenancy_enabled,
    };
    let routes = Router::new()
        .route(&format!("{prefix}/api/intake/rules"), get(list))
        .route(&format!("{prefix}/api/intake/hash"), post(hash))
        .with_state(Arc::new(api));
    let Some(tracker) = shared.usage.clone() else { return routes };
    let page =
        move || std::future::ready(([(CONTENT_TYPE, prometheus::TEXT_FORMAT)], tracker.page()));
    routes.route("/usage_metrics", get(page))
}

async fn list(State(api): State<Arc<Api>>, headers: HeaderMap) -> Response {
    answer(api.rules_of(&headers).map(|rules| {
        let definitions: Vec<_> = rules.iter().map(Rule::definition).collect();
        json!({ "rules": definitions })
    }))
}

/// The value is in the body, because proxies log URLs.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HashRequest {
    value: String,
}

async fn hash(State(api): State<Arc<Api>>, headers: HeaderMap, body: Bytes) -> Response {
    answer(api.rules_of(&headers).and_then(|rules| hashes(&rules, &body)))
}

fn hashes(rules: &Rules, body: &[u8]) -> Result<Value> {
    let HashRequest { value } = serde_json::from_slice(body)
        .map_err(|_| Error::invalid(r#"expected a body such as {"value": "jo@example.com"}"#))?;
    let entry = |rule: &Rule| {
        let hash = rule.hash_of(&value)?;
        let attributes = &rule.definition().attributes;
        Some(json!({ "rule": rule.name(), "attributes": attributes, "hash": hash }))
    };
    let hashes: Vec<Value> = rules.iter().filter_map(entry).collect();
    Ok(json!({ "hashes": hashes }))
}

fn answer(result: Result<Value>) -> Response {
    match result {
        Ok(json) => ([(CONTENT_TYPE, "application/json")], json.to_string()).into_response(),
        Err(error) => (status::http(&error), format!("{error}\n")).into_response(),
    }
}
