//! Prometheus' API for rules and alerts, as far as Grafana needs it to list them.
//!
//! Responses are written alert by alert into a body whose memory is counted.

use std::sync::Arc;

use axum::{
    Router,
    extract::{RawQuery, State},
    http::{HeaderMap, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
    routing::get,
};
use serde::Serialize;
use serde_json::{Value, json};
use skein_base::{
    error::{Error, ErrorKind, Result},
    memory::Reservation,
    tenant::TenantId,
};
use skein_net::{response::ResponseBody, status, tenant};
use tokio::runtime::Handle;

use crate::{
    alerts::Alert,
    evaluation::RuleState,
    external::ExternalLabels,
    filter::Filter,
    labels::{Labels, labels_text},
    rule::{Expression, RuleKind},
    ruler::Ruler,
    settings::RulerSettings,
    state::Listing,
    template::{Template, exponent_text},
    time,
};

/// The path of the list of rules, below the prefix of the API.
pub const RULES_PATH: &str = "/prometheus/api/v1/rules";
const ALERTS_PATH: &str = "/prometheus/api/v1/alerts";
const BUILD_INFO_PATH: &str = "/prometheus/api/v1/status/buildinfo";

const JSON: &str = "application/json";

/// What the routes need.
pub struct RulePages {
    /// None if there is no `ruler.directory`. Then the lists are empty.
    pub ruler: Option<Arc<Ruler>>,
    /// The section `ruler`. `skein rules test` reads some of it from the list of rules.
    pub settings: RulerSettings,
    /// `query_frontend.max_query_expression_size_bytes`.
    pub expression_bytes_max: usize,
    /// Whether the header `X-Scope-OrgID` names the tenant.
    pub multitenancy_enabled: bool,
    /// Returns an empty reservation for the body of a response.
    pub response_memory: Box<dyn Fn() -> Reservation + Send + Sync>,
    /// The threads that write answers. On those of the network, a long list would delay senders.
    pub threads: Handle,
}

impl RulePages {
    /// Returns the routes, below `api_prefix`.
    pub fn router(self, api_prefix: &str) -> Router {
        Router::new()
            .route(&format!("{api_prefix}{RULES_PATH}"), get(rules))
            .route(&format!("{api_prefix}{ALERTS_PATH}"), get(alerts))
            .route(&format!("{api_prefix}{BUILD_INFO_PATH}"), get(build_info))
            .with_state(Arc::new(self))
    }

    /// Answers with the `data` that `write` makes of the tenant's listing.
    async fn answer(
        &self,
        headers: &HeaderMap,
        write: impl FnOnce(&mut ResponseBody, &TenantId, &Listing) -> Result<()> + Send + 'static,
    ) -> Response {
        let tenant = tenant::tenant(tenant::first(headers).as_deref(), self.multitenancy_enabled);
        let (ruler, mut body) = (self.ruler.clone(), ResponseBody::new((self.response_memory)()));
        let writing = self.threads.spawn(async move {
            let tenant = tenant?;
            body.push(r#"{"status":"success","data":"#)?;
            match ruler {
                Some(ruler) => {
                    ruler.with_listing(&tenant, |it| write(&mut body, &tenant, it)).await?
                }
                None => write(&mut body, &tenant, &Listing::default())?,
            }
            body.push("}")?;
            Ok::<_, Error>(body.finish(JSON))
        });
        let failed = |error| Err(Error::internal("listing rules").with_source(error));
        writing.await.unwrap_or_else(failed).unwrap_or_else(|error| {
            let body = error_json(&error).to_string();
            (status::http(&error), [(CONTENT_TYPE, JSON)], body).into_response()
        })
    }
}

fn error_json(error: &Error) -> Value {
    let kind = match error.kind() {
        ErrorKind::Invalid | ErrorKind::Denied => "bad_data",
        ErrorKind::Unavailable | ErrorKind::Exhausted => "unavailable",
        _ => "internal",
    };
    json!({ "status": "error", "errorType": kind, "error": error.to_string() })
}

/// Without the key `features`, Grafana takes the server for a Prometheus, whose rules are read-only.
async fn build_info() -> Response {
    let data = json!({
        "application": "Skein",
        "version": env!("CARGO_PKG_VERSION"),
        "revision": "",
        "branch": "",
        "buildUser": "",
        "buildDate": "",
        "goVersion": "",
    });
    ([(CONTENT_TYPE, JSON)], json!({ "status": "success", "data": data }).to_string())
        .into_response()
}

async fn alerts(State(pages): State<Arc<RulePages>>, headers: HeaderMap) -> Response {
    let write = |body: &mut ResponseBody, _: &TenantId, listing: &Listing| {
        write_with_list(body, &json!({}), "alerts", listing.alerts(), write_alert)
    };
    pages.answer(&headers, write).await
}

async fn rules(
    State(pages): State<Arc<RulePages>>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    let shared = pages.clone();
    let write = move |body: &mut ResponseBody, tenant: &TenantId, listing: &Listing| {
        let RulePages { settings, expression_bytes_max, multitenancy_enabled, .. } = &*shared;
        let filter = Filter::parse(&query.unwrap_or_default())?;
        let (groups, next_token) = filter.page(listing)?;
        let mut data = json!({
            "errors": listing.broken,
            "queryOffset": time::seconds(settings.query_offset),
            "externalURL": settings.external_url.without_credentials(),
            "externalLabels": ExternalLabels::new(settings, *multitenancy_enabled).of(tenant),
            "maxQueryExpressionSizeBytes": expression_bytes_max,
        });
        if let Some(token) = next_token {
            data["groupNextToken"] = token.into();
        }
        write_with_list(body, &data, "groups", &groups, |body, group| {
            write_group(body, group, &filter)
        })
    };
    pages.answer(&headers, write).await
}

/// Writes the JSON `object` with one more key, whose value is a list of `items`.
fn write_with_list<T>(
    body: &mut ResponseBody,
    object: &Value,
    key: &str,
    items: impl IntoIterator<Item = T>,
    write_item: impl Fn(&mut ResponseBody, T) -> Result<()>,
) -> Result<()> {
    let text = object.to_string();
    body.push(&text[..text.len() - 1])?;
    body.next_item()?;
    body.push(format!("\"{key}\":["))?;
    for item in items {
        body.next_item()?;
        write_item(body, item)?;
    }
    body.push("]}")
}

/// `group` is not empty.
fn write_group(body: &mut ResponseBody, group: &[&RuleState], filter: &Filter) -> Result<()> {
    let first = &group[0].rule;
    let json = json!({
        "name": first.group,
        "file": first.file,
        "interval": first.interval,
        "limit": group.iter().map(|state| state.rule.limit).min(),
        "lastEvaluation": time::text(group.iter().filter_map(|state| state.evaluated_at).max()),
        "evaluationTime": group.iter().map(|state| state.evaluation_seconds).sum::<f64>(),
    });
    write_with_list(body, &json, "rules", group, |body, state| write_rule(body, state, filter))
}

fn write_rule(body: &mut ResponseBody, state: &RuleState, filter: &Filter) -> Result<()> {
    let rule = &state.rule;
    let (language, query) = match &rule.expression {
        Expression::Metrics(query) | Expression::Search(query) => ("traceql", query.clone()),
        Expression::Sql(statement) => ("sql", statement.clone()),
        Expression::Changes(incidents) => ("changes", json!(incidents).to_string()),
    };
    let health = match (&state.error, state.evaluated_at) {
        (Some(_), _) => "err",
        (None, Some(_)) => "ok",
        (None, None) => "unknown",
    };
    let written = |(name, template): (&String, &Template)| (name.clone(), json!(template.text()));
    let mut json = json!({
        "type": rule.kind,
        "name": rule.name,
        "query": query,
        "language": language,
        "window": rule.window,
        "labels": rule.labels.iter().map(written).collect::<Value>(),
        "health": health,
        "lastEvaluation": time::text(state.evaluated_at),
        "evaluationTime": state.evaluation_seconds,
    });
    if let Some(error) = &state.error {
        json["lastError"] = error.as_str().into();
    }
    if !state.warnings.is_empty() {
        json["warnings"] = json!(state.warnings);
    }
    if rule.kind == RuleKind::Recording {
        return body.json(&json);
    }
    let furthest = state.alerts.iter().max_by_key(|alert| alert.fired_at);
    json["state"] = furthest.map_or("inactive", Alert::state).into();
    json["duration"] = rule.pending_for.into();
    json["keepFiringFor"] = rule.keep_firing_for.into();
    json["annotations"] = rule.annotations.iter().map(written).collect();
    json["alertsOmitted"] = state.omitted.into();
    let shown = if filter.excludes_alerts { &[] } else { &state.alerts[..] };
    write_with_list(body, &json, "alerts", shown, write_alert)
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedAlert<'a> {
    labels: &'a Labels,
    annotations: &'a Labels,
    state: &'static str,
    active_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    fired_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fired_value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_firing_since: Option<String>,
    value: String,
    #[serde(rename = "generatorURL")]
    generator_url: &'a str,
}

fn write_alert(body: &mut ResponseBody, alert: &Alert) -> Result<()> {
    // A silence must match the labels that receivers know.
    let relabelled = alert
        .current_labels
        .is_some()
        .then(|| alert.annotations.with("notified_labels", &labels_text(&alert.labels)));
    body.json(&ListedAlert {
        labels: alert.current_labels.as_ref().unwrap_or(&alert.labels),
        annotations: relabelled.as_ref().unwrap_or(&alert.annotations),
        state: alert.state(),
        active_at: time::text(alert.active_at),
        fired_at: alert.fired_at.map(time::text),
        fired_value: alert.fired_value.as_deref(),
        keep_firing_since: alert.absent_since.map(time::text),
        value: exponent_text(alert.value),
        generator_url: &alert.generator_url,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_the_form_of_prometheus() {
        let values = [1.5, 0.05, 0.0, -1e120, f64::INFINITY, f64::NAN];
        assert_eq!(
            values.map(exponent_text),
            ["1.5e+00", "5e-02", "0e+00", "-1e+120", "+Inf", "NaN"]
        );
    }
}
