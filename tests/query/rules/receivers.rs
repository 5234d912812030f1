//! A real Alertmanager, a webhook and a real Prometheus.

use std::process::Command;

use serde_json::{Value, json};

use super::{MANY_ERRORS, Rules, TENANT, group, hook::Hook, now, rule_with, seconds, send_calls};
use crate::{
    ingest::generator::prometheus::Prometheus,
    support::{
        harness::{PATIENCE, until},
        tools::{self, Helper},
    },
};

/// Starts an Alertmanager that passes all alerts on to `hook`.
pub fn alertmanager(hook: &Hook) -> Result<Helper, String> {
    Helper::start(|port, dir| {
        let configuration = json!({
            "route": { "receiver": "test", "group_by": ["..."], "group_wait": "0s", "group_interval": "1s" },
            "receivers": [{ "name": "test", "webhook_configs": [{ "url": hook.url, "send_resolved": true }] }],
        });
        std::fs::write(dir.join("alertmanager.yml"), configuration.to_string()).unwrap();
        let mut command = Command::new("prometheus-alertmanager");
        command
            .arg(format!("--config.file={}", dir.join("alertmanager.yml").display()))
            .arg(format!("--storage.path={}", dir.display()))
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .arg("--cluster.listen-address=");
        command
    })
}

fn keys(object: &Value) -> Vec<&String> {
    let mut keys: Vec<&String> = object.as_object().unwrap().keys().collect();
    keys.sort();
    keys
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn an_alertmanager_and_a_webhook_get_the_firing_and_the_resolved_alert() {
        let [witness, webhook, second] = [(); 3].map(|()| Hook::start());
        let alertmanager = tools::required(alertmanager(&witness));
        second.set_down(true);
        webhook.set_down(true);
        let rules = Rules::new();
        let server = rules.start(json!({ "ruler": {
            "alertmanager_url": [second.url, format!("http://{}", alertmanager.address)],
            "webhook_url": webhook.url,
            "external_url": "https://skein.example",
        } }));
        let client = server.client();
        send_calls(client, "ship", 10, false);
        send_calls(client, "pay", 1, false);
        let failed = send_calls(client, "pay", 1, true).remove(0);
        let texts = "labels: { severity: page }, annotations: { summary: '{{ $labels.resource_service_name }}: {{ $value }}' }";
        let rule = format!("alert: ManyErrors, expr: {MANY_ERRORS}, for: 1s, {texts}");
        rules.write("shop/a.yaml", &group("1s", &[&rule]));

        let passed = witness.message("", "firing");
        let alert = &passed["alerts"][0];
        let labels = json!({ "alertname": "ManyErrors", "resource_service_name": "pay", "severity": "page", "tenant": "shop" });
        assert_eq!(alert["labels"], labels);
        let trace_url = format!("https://skein.example/ui/trace/{failed}?tenant=shop");
        let annotations =
            json!({ "summary": "pay: 0.5", "trace_id": failed, "trace_url": trace_url });
        assert_eq!(alert["annotations"], annotations);
        let page = alert["generatorURL"].as_str().unwrap();
        assert!(
            page.starts_with("https://skein.example/ui/metrics?q=") && page.contains("&from="),
            "{page}"
        );

        // The receivers that were down get the alert when they are back.
        until("refused requests", PATIENCE, || second.refused() > 0 && webhook.refused() > 0);
        second.set_down(false);
        webhook.set_down(false);
        let own = webhook.message(TENANT, "firing");
        assert_eq!((keys(&own), keys(&own["alerts"][0])), (keys(&passed), keys(alert)));
        for key in ["labels", "annotations", "startsAt", "endsAt", "fingerprint"] {
            assert_eq!(own["alerts"][0][key], alert[key], "{key}");
        }
        until("the second Alertmanager", PATIENCE, || !second.messages(TENANT).is_empty());
        let ends_at = seconds(&second.messages(TENANT)[0][0]["endsAt"]);
        assert!((seconds(&alert["startsAt"]) + 240..=now() + 240).contains(&ends_at), "{ends_at}");
        assert!(client.metric("skein_rule_notification_failures_total") >= Some(2.0));

        send_calls(client, "pay", 20, false);
        let (passed, own) = (witness.message("", "resolved"), webhook.message(TENANT, "resolved"));
        assert_eq!(passed["alerts"][0]["labels"], labels);
        assert_eq!(own["alerts"][0]["endsAt"], passed["alerts"][0]["endsAt"]);
        assert_eq!(webhook.messages(TENANT).len(), 2);
    }

    #[test]
    fn a_prometheus_has_the_recorded_series_until_they_vanish() {
        let prometheus = tools::required(Prometheus::start());
        let rules = Rules::new();
        let server = rules.start(json!({
            "ruler": { "query_offset": "20s" },
            "metrics_generator": {
                "registry": { "external_labels": { "site": "eu" }, "inject_tenant_id_as": "tenant" },
                "storage": { "remote_write": [{ "url": prometheus.write_url() }] },
            },
        }));
        let client = server.client();
        send_calls(client, "pay", 2, false);
        send_calls(client, "ship", 3, false);
        let few =
            "record: 'shop:few', expr: '{ } | count_over_time() by (resource.service.name) < 10'";
        let all = "record: 'shop:all', sql: 'SELECT count(*) AS value FROM spans WHERE start_time >= $start AND start_time < $end'";
        rules.write("shop/a.yaml", &group("1s", &[few, all]));

        let of = |service: &str| {
            let labels = format!(r#"resource_service_name="{service}", site="eu", tenant="shop""#);
            prometheus.number(&format!(r#"shop:few{{{labels}, __metrics_gen_instance=""}}"#))
        };
        until("the series", PATIENCE, || (of("pay"), of("ship")) == (Some(2.0), Some(3.0)));
        until("the series of SQL", PATIENCE, || prometheus.number("shop:all") == Some(5.0));
        let time = prometheus.number("timestamp(shop:all)").unwrap();
        assert!(time.fract() == 0.0 && time as u64 <= now() - 20, "{time} is no end of a window");

        // Without stale markers, Prometheus would show a series for five more minutes.
        send_calls(client, "pay", 20, false);
        until("the end of a series", PATIENCE, || of("pay").is_none());
        assert_eq!(of("ship"), Some(3.0));
        rules.write("shop/a.yaml", &group("1s", &[few]));
        until("the end of a rule", PATIENCE, || prometheus.number("shop:all").is_none());
        rule_with(client, "shop:few", "health", "ok");
        assert_eq!(client.metric("prometheus_remote_storage_samples_failed_total"), Some(0.0));
    }
}
