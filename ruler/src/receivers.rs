//! The requests to Alertmanagers and to the webhook.

use std::time::Duration;

use reqwest::{Client, StatusCode, header::CONTENT_TYPE, redirect};
use serde_json::{Value, json};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_net::tenant::TENANT_HEADER;
use url::Url;

use crate::{
    alerts::Alert,
    labels::{fingerprint, labels_text},
    links::Links,
    metrics::ReceiverMetrics,
    settings::RulerSettings,
    state::Message,
    time,
};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The most alerts in one request to an Alertmanager.
const ALERTS_PER_REQUEST: usize = 256;
/// The longest part of an answer that is logged.
const REASON_CHARS_MAX: usize = 300;

/// The Alertmanagers and the webhook.
pub(crate) struct Receivers {
    client: Client,
    pub(crate) alertmanagers: Vec<Url>,
    pub(crate) webhook: Option<Url>,
    multitenancy_enabled: bool,
}

impl Receivers {
    /// Reads the certificates that the system trusts. This blocks. Errors: `Invalid`.
    pub(crate) fn new(settings: &RulerSettings, multitenancy_enabled: bool) -> Result<Self> {
        let (alertmanagers, webhook) = (settings.alertmanagers()?, settings.webhook()?);
        let client = Client::builder()
            .user_agent(concat!("skein/", env!("CARGO_PKG_VERSION")))
            .timeout(TIMEOUT)
            .no_proxy()
            // Most redirects turn a POST into a GET, whose success would hide the lost alert.
            .redirect(redirect::Policy::none())
            .build()
            .map_err(|error| Error::invalid("making the client for alerts").with_source(error))?;
        Ok(Self { client, alertmanagers, webhook, multitenancy_enabled })
    }

    /// Sends alerts with their `endsAt` to an Alertmanager. Errors: those of [`post`](Self::post).
    pub(crate) async fn alert(
        &self,
        url: &Url,
        tenant: &TenantId,
        alerts: &[(Alert, u32)],
        metrics: &ReceiverMetrics,
    ) -> Result<()> {
        for part in alerts.chunks(ALERTS_PER_REQUEST) {
            let body = part.iter().map(|(alert, end)| alert_json(alert, Some(*end))).collect();
            self.post(url, tenant, &body, metrics).await?;
        }
        Ok(())
    }

    /// Sends a message to the webhook, in the form in which an Alertmanager calls webhooks. Errors:
    /// those of [`post`](Self::post).
    pub(crate) async fn call_webhook(
        &self,
        tenant: &TenantId,
        message: &Message,
        links: &Links,
        metrics: &ReceiverMetrics,
    ) -> Result<()> {
        let Some(url) = &self.webhook else { return Ok(()) };
        let Message { alert, ended_at, .. } = message;
        let status = if ended_at.is_some() { "resolved" } else { "firing" };
        let mut one = alert_json(alert, *ended_at);
        one["status"] = status.into();
        one["fingerprint"] = fingerprint(&alert.labels).into();
        let body = json!({
            "version": "4",
            "receiver": "skein",
            "status": status,
            "groupKey": format!("{{}}:{}", labels_text(&alert.labels)),
            "groupLabels": alert.labels,
            "commonLabels": alert.labels,
            "commonAnnotations": alert.annotations,
            "externalURL": links.external_url(),
            "truncatedAlerts": 0,
            "alerts": [one],
        });
        self.post(url, tenant, &body, metrics).await
    }

    /// Errors: `Invalid` if the receiver refuses this very body; otherwise `Unavailable`. They name
    /// only the host, since the rest of an address may be a secret.
    async fn post(
        &self,
        url: &Url,
        tenant: &TenantId,
        body: &Value,
        metrics: &ReceiverMetrics,
    ) -> Result<()> {
        let mut request = self.client.post(url.clone()).header(CONTENT_TYPE, "application/json");
        if self.multitenancy_enabled {
            request = request.header(TENANT_HEADER, tenant.as_str());
        }
        metrics.requests.inc();
        let error = match request.body(body.to_string()).send().await {
            Ok(response) if response.status().is_success() => return Ok(()),
            Ok(response) => refusal(response).await,
            Err(error) => Error::unavailable("no answer").with_source(error.without_url()),
        };
        metrics.failures.inc();
        Err(error.context(url.origin().ascii_serialization()))
    }
}

async fn refusal(mut response: reqwest::Response) -> Error {
    let status = response.status();
    let beginning = response.chunk().await.ok().flatten().unwrap_or_default();
    let reason: String =
        String::from_utf8_lossy(&beginning).chars().take(REASON_CHARS_MAX).collect();
    let message = format!("{status}: {}", reason.trim());
    match status {
        StatusCode::BAD_REQUEST
        | StatusCode::PAYLOAD_TOO_LARGE
        | StatusCode::UNPROCESSABLE_ENTITY => Error::invalid(message),
        _ => Error::unavailable(message),
    }
}

fn alert_json(alert: &Alert, ends_at: Option<u32>) -> Value {
    json!({
        "labels": alert.labels,
        "annotations": alert.annotations,
        "startsAt": time::text(alert.fired_at),
        "endsAt": time::text(ends_at),
        "generatorURL": alert.generator_url,
    })
}
