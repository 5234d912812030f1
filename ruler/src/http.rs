//! `/prometheus/api/v1/rules` and `/prometheus/api/v1/alerts`, in the form of Prometheus.

use std::sync::Arc;

use axum::{
    Router,
    extract::{RawQuery, State},
    http::{HeaderMap, StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
    routing::get,
};
use serde_json::{Value, json};
use skein_base::error::{Error, ErrorKind, Result};
use skein_net::{status, tenant};
use tokio::runtime::Handle;

use crate::{
    alerts::Alert,
    evaluation::RuleState,
    rule::{Expression, RuleKind},
    ruler::Ruler,
    settings::QUERY_OFFSET,
    state::Listing,
    template::value_text,
    time,
};

/// The path of the list of rules, below the prefix of the API.
pub const RULES_PATH: &str = "/prometheus/api/v1/rules";
const ALERTS_PATH: &str = "/prometheus/api/v1/alerts";

/// What the routes need.
pub struct RulePages {
    /// None if there is no `ruler.directory`. Then the lists are empty.
    pub ruler: Option<Arc<Ruler>>,
    /// Whether the header `X-Scope-OrgID` names the tenant.
    pub multitenancy_enabled: bool,
    /// The threads that write answers. On those of the network, a long list would delay senders.
    pub threads: Handle,
}

impl RulePages {
    /// Returns both routes, below `api_prefix`.
    pub fn router(self, api_prefix: &str) -> Router {
        Router::new()
            .route(&format!("{api_prefix}{RULES_PATH}"), get(rules))
            .route(&format!("{api_prefix}{ALERTS_PATH}"), get(alerts))
            .with_state(Arc::new(self))
    }

    /// Answers with the `data` of the tenant's listing.
    async fn answer(
        &self,
        headers: &HeaderMap,
        data: impl FnOnce(&Listing) -> Result<Value> + Send + 'static,
    ) -> Response {
        let tenant = tenant::tenant(tenant::first(headers).as_deref(), self.multitenancy_enabled);
        let ruler = self.ruler.clone();
        let writing = self.threads.spawn(async move {
            let listing = match (tenant?, ruler) {
                (tenant, Some(ruler)) => ruler.listing(&tenant).await?,
                (_, None) => Arc::default(),
            };
            Ok::<_, Error>(json!({ "status": "success", "data": data(&listing)? }).to_string())
        });
        let failed = |error| Err(Error::internal("listing rules").with_source(error));
        let (status, body) = match writing.await.unwrap_or_else(failed) {
            Ok(body) => (StatusCode::OK, body),
            Err(error) => (status::http(&error), error_json(&error).to_string()),
        };
        (status, [(CONTENT_TYPE, "application/json")], body).into_response()
    }
}

fn error_json(error: &Error) -> Value {
    let kind = match error.kind() {
        ErrorKind::Invalid | ErrorKind::Denied => "bad_data",
        ErrorKind::Unavailable => "unavailable",
        _ => "internal",
    };
    json!({ "status": "error", "errorType": kind, "error": error.to_string() })
}

async fn alerts(State(pages): State<Arc<RulePages>>, headers: HeaderMap) -> Response {
    let data = |listing: &Listing| {
        Ok(json!({ "alerts": listing.alerts().map(alert_json).collect::<Value>() }))
    };
    pages.answer(&headers, data).await
}

async fn rules(
    State(pages): State<Arc<RulePages>>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    let query_offset = pages.ruler.as_ref().map_or(QUERY_OFFSET, |ruler| ruler.query_offset());
    let data = move |listing: &Listing| {
        let filter = Filter::parse(&query.unwrap_or_default())?;
        let rules: Vec<&RuleState> =
            listing.rules.iter().map(|state| &**state).filter(|it| filter.allows(it)).collect();
        let groups =
            rules.chunk_by(|a, b| a.rule.file == b.rule.file && a.rule.group == b.rule.group);
        let groups: Value = groups.map(|group| group_json(group, &filter)).collect();
        Ok(json!({ "groups": groups, "errors": listing.broken, "queryOffset": query_offset }))
    };
    pages.answer(&headers, data).await
}

/// The parameters of Prometheus that select rules. An empty list allows all.
#[derive(Default)]
struct Filter {
    kind: Option<RuleKind>,
    names: Vec<String>,
    groups: Vec<String>,
    files: Vec<String>,
    excludes_alerts: bool,
}

impl Filter {
    /// Other parameters are ignored, as in Prometheus. Errors: `Invalid` for an unknown type.
    fn parse(query: &str) -> Result<Self> {
        let mut filter = Self::default();
        for (name, value) in url::form_urlencoded::parse(query.as_bytes()) {
            match (&*name, &*value) {
                (_, "") => {}
                ("type", "alert") => filter.kind = Some(RuleKind::Alerting),
                ("type", "record") => filter.kind = Some(RuleKind::Recording),
                ("type", _) => return Err(Error::invalid("type must be alert or record")),
                ("rule_name[]", _) => filter.names.push(value.into_owned()),
                ("rule_group[]", _) => filter.groups.push(value.into_owned()),
                ("file[]", _) => filter.files.push(value.into_owned()),
                ("exclude_alerts", _) => filter.excludes_alerts = value == "true",
                _ => {}
            }
        }
        Ok(filter)
    }

    fn allows(&self, state: &RuleState) -> bool {
        let rule = &state.rule;
        let lists =
            [(&self.names, &rule.name), (&self.groups, &rule.group), (&self.files, &rule.file)];
        self.kind.is_none_or(|kind| kind == rule.kind)
            && lists.iter().all(|(list, name)| list.is_empty() || list.contains(name))
    }
}

/// `group` is not empty.
fn group_json(group: &[&RuleState], filter: &Filter) -> Value {
    let first = &group[0].rule;
    json!({
        "name": first.group,
        "file": first.file,
        "interval": first.interval,
        "limit": first.limit,
        "lastEvaluation": time::text(group.iter().filter_map(|state| state.evaluated_at).max()),
        "evaluationTime": group.iter().map(|state| state.evaluation_seconds).sum::<f64>(),
        "rules": group.iter().map(|state| rule_json(state, filter)).collect::<Value>(),
    })
}

fn rule_json(state: &RuleState, filter: &Filter) -> Value {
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
    let mut json = json!({
        "type": rule.kind,
        "name": rule.name,
        "query": query,
        "language": language,
        "window": rule.window,
        "labels": rule.labels,
        "health": health,
        "lastEvaluation": time::text(state.evaluated_at),
        "evaluationTime": state.evaluation_seconds,
    });
    if let Some(error) = &state.error {
        json["lastError"] = error.as_str().into();
    }
    if rule.kind == RuleKind::Alerting {
        let furthest = state.alerts.iter().max_by_key(|alert| alert.fired_at);
        let shown = state.alerts.iter().filter(|_| !filter.excludes_alerts);
        json["state"] = furthest.map_or("inactive", state_name).into();
        json["duration"] = rule.pending_for.into();
        json["keepFiringFor"] = rule.keep_firing_for.into();
        json["annotations"] = json!(rule.annotations);
        json["alerts"] = shown.map(alert_json).collect();
    }
    json
}

fn state_name(alert: &Alert) -> &'static str {
    if alert.fired_at.is_some() { "firing" } else { "pending" }
}

fn alert_json(alert: &Alert) -> Value {
    let mut json = json!({
        "labels": alert.labels,
        "annotations": alert.annotations,
        "state": state_name(alert),
        "activeAt": time::text(alert.active_at),
        "value": exponent_text(alert.value),
        "generatorURL": alert.generator_url,
    });
    if alert.absent_since.is_some() {
        json["keepFiringSince"] = time::text(alert.absent_since).into();
    }
    json
}

/// Writes a number as Prometheus does in alerts: `1.5e+00`.
fn exponent_text(value: f64) -> String {
    let text = format!("{value:e}");
    let parts =
        text.split_once('e').and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?)));
    parts.map_or_else(|| value_text(value), |(digits, power)| format!("{digits}e{power:+03}"))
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
