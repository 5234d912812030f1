//! What leaves the process, and what Grafana asks for.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Rules, TENANT, group, hook::Hook, receivers::alertmanager, rule_with, send_calls};
use crate::{
    ingest::generator::prometheus::Prometheus,
    operations::access::{self, Keys, OWN},
    support::{
        harness::{PATIENCE, until, wait},
        tools,
    },
};

const ALWAYS: &str = "alert: Down, sql: SELECT 1 AS value";

#[test]
fn each_receiver_gets_its_own_credentials_and_headers_also_through_a_proxy() {
    let (rules, proxy, webhook) = (Rules::new(), Hook::start(), Hook::start());
    let (token, region) = (rules.write(".token", "first\n"), rules.write(".region", "eu\n"));
    let behind_proxy = Hook::start();
    let _server = rules.start(json!({ "ruler": {
        "alertmanager_url": behind_proxy.url,
        "alertmanager_client": {
            "authorization": { "credentials_file": token },
            "http_headers": { "X-Route": { "values": ["a"], "secrets": [7], "files": [region] } },
            "proxy_url": proxy.url,
        },
        "webhook_url": webhook.url,
        "webhook_client": { "basic_auth": { "username": "u", "password": "p" } },
    } }));
    rules.write("shop/a.yaml", &group("1s", &[ALWAYS]));
    webhook.message(TENANT, "firing");
    assert_eq!(
        (webhook.header("authorization"), webhook.header("x-route")),
        (vec!["Basic dTpw".to_owned()], vec![])
    );
    until("the alert at the proxy", PATIENCE, || proxy.header("authorization") == ["Bearer first"]);
    assert_eq!(proxy.header("x-route"), ["a", "7", "eu"]);
    rules.write(".token", "second");
    rules.write("shop/b.yaml", &group("1s", &["alert: Other, sql: SELECT 1 AS value"]));
    until("the new token", PATIENCE, || proxy.header("authorization") == ["Bearer second"]);
    assert!(behind_proxy.messages(TENANT).is_empty());
}

#[test]
fn alerts_are_relabelled_after_they_get_their_external_labels() {
    let (rules, manager, webhook) = (Rules::new(), Hook::start(), Hook::start());
    let _server = rules.start(json!({ "ruler": {
        "alertmanager_url": manager.url,
        "webhook_url": webhook.url,
        "external_labels": { "replica": "a" },
        "alert_relabel_configs": [
            { "action": "drop", "source_labels": ["stage"], "regex": "dev" },
            { "source_labels": ["tenant", "stage"], "target_label": "team" },
            { "action": "labeldrop", "regex": "replica|stage" },
        ],
    } }));
    let rule = r#"alert: Down, sql: "SELECT unnest(['dev', 'prod']) AS stage, 1 AS value""#;
    rules.write("shop/a.yaml", &group("1s", &[rule]));
    let expected = json!({ "alertname": "Down", "team": "shop;prod", "tenant": "shop" });
    assert_eq!(webhook.message(TENANT, "firing")["alerts"][0]["labels"], expected);
    until("the alert", PATIENCE, || !manager.messages(TENANT).is_empty());
    let sent = manager.messages(TENANT).remove(0);
    assert_eq!((&sent[0]["labels"], &sent[1]), (&expected, &Value::Null));
}

#[test]
fn alerts_that_relabelling_makes_equal_fire_until_the_last_one_ends() {
    let (rules, webhook) = (Rules::new(), Hook::start());
    let _server = rules.start(json!({ "ruler": {
        "webhook_url": webhook.url,
        "alert_relabel_configs": [{ "action": "labeldrop", "regex": "pod" }],
    } }));
    // The outbox keeps its order, so the alert `Step` shows that all earlier messages have come.
    let statuses_with = |step: usize, pods: &[&str]| {
        let down = |pod| format!("alert: Down, sql: SELECT 1 AS value, labels: {{ pod: {pod} }}");
        let down = Vec::from_iter(pods.iter().map(down));
        let mut all = Vec::from_iter(down.iter().map(String::as_str));
        let marker = format!("alert: Step{step}, sql: SELECT 1 AS value, for: 1s");
        all.push(&marker);
        rules.write("shop/a.yaml", &group("1s", &all));
        let statuses = |name: &str| {
            let messages = webhook.messages(TENANT).into_iter();
            let own = messages.filter(|message| message["commonLabels"]["alertname"] == name);
            Vec::from_iter(own.map(|message| message["status"].clone()))
        };
        until("the step", PATIENCE, || !statuses(&format!("Step{step}")).is_empty());
        statuses("Down")
    };
    assert_eq!(statuses_with(1, &["a", "b"]), ["firing"]);
    assert_eq!(statuses_with(2, &["b"]), ["firing"]);
    assert_eq!(statuses_with(3, &[]), ["firing", "resolved"]);
}

#[test]
fn a_read_key_is_enough_for_the_requests_of_grafana() {
    let (rules, keys) = (Rules::new(), Keys::new());
    let limits = json!({ "query_frontend": { "max_query_expression_size_bytes": 20 } });
    let server = access::start(&keys.file(), rules.settings(limits));
    let bearer = format!("Bearer {}", keys.of(OWN, "read"));
    let get = |path: &str, parameters: &[(&str, &str)]| -> (u16, Value) {
        let (path, headers) =
            (format!("/prometheus/api/v1/{path}"), [("Authorization", bearer.as_str())]);
        let reply = wait(server.client().request("GET", &path, parameters, &headers, Vec::new()));
        (reply.status, reply.json()["data"].take())
    };
    let (status, info) = get("status/buildinfo", &[]);
    assert!(
        status == 200 && info["version"].is_string() && info.get("features").is_none(),
        "{info}"
    );

    let page = "alert: Page, sql: SELECT 1 AS value, labels: { severity: page }, annotations: { a: '{{ $value | humanize }}' }";
    rules.write(&format!("{OWN}/a.yaml"), &group("1s", &[ALWAYS, page]));
    rules.write(
        &format!("{OWN}/long.yaml"),
        &group("1s", &["alert: Long, expr: '{ name = `longer than the limit` }'"]),
    );
    until("the error", PATIENCE, || get("rules", &[]).1["errors"][0]["file"] == "long.yaml");
    let (_, data) = get("rules", &[("match[]", r#"{severity=~"p.*"}"#), ("group_limit", "40")]);
    let [rule] = &data["groups"][0]["rules"].as_array().unwrap()[..] else { panic!("{data}") };
    assert_eq!(
        (&rule["name"], &rule["annotations"]["a"]),
        (&json!("Page"), &json!("{{ $value | humanize }}"))
    );
    assert!(
        data["errors"][0]["error"].as_str().unwrap().contains("max_query_expression_size_bytes")
    );
    assert_eq!(get("rules", &[("match[]", "{")]).0, 400);
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn a_tenant_that_recovers_does_not_resolve_the_same_alert_of_another() {
        let witness = Hook::start();
        let alertmanager = tools::required(alertmanager(&witness));
        let rules = Rules::new();
        let url = format!("dns+http://localhost:{}", alertmanager.address.port());
        let server = rules.start(
            json!({ "ruler": { "alertmanager_url": url, "external_labels": { "site": "eu" } } }),
        );
        for tenant in ["a", "b"] {
            rules.write(&format!("{tenant}/a.yaml"), &group("1s", &[ALWAYS]));
        }
        let labels_with = |status: &str| -> BTreeSet<String> {
            let messages = witness.messages("").into_iter().filter(|it| it["status"] == status);
            messages.map(|message| message["commonLabels"].to_string()).collect()
        };
        let of = |tenant: &str| {
            json!({ "alertname": "Down", "site": "eu", "tenant": tenant }).to_string()
        };
        until("both alerts", PATIENCE, || labels_with("firing") == [of("a"), of("b")].into());
        rules.write("b/a.yaml", &group("1s", &[&format!("{ALWAYS} WHERE false")]));
        witness.message("", "resolved");
        assert_eq!(labels_with("resolved"), [of("b")].into());
        assert_eq!(server.client().metric("skein_rule_notification_failures_total"), Some(0.0));
    }

    #[test]
    fn a_prometheus_has_the_state_of_each_alert_as_a_series() {
        let prometheus = tools::required(Prometheus::start());
        let rules = Rules::new();
        let server = rules.start(json!({
            "ruler": { "external_labels": { "site": "eu" } },
            "metrics_generator": { "storage": { "remote_write": [{ "url": prometheus.write_url() }] } },
        }));
        send_calls(server.client(), "pay", 1, true);
        let rule =
            "alert: Errors, expr: '{ status = error } | rate() by (resource.service.name)', for:";
        let states = || {
            let labels =
                r#"alertname="Errors", resource_service_name="pay", site="eu", tenant="shop""#;
            ["pending", "firing"].map(|state| {
                prometheus.number(&format!("ALERTS{{{labels}, alertstate={state:?}}}"))
            })
        };
        for (rules_in_force, expected) in [
            (format!("{rule} 1h"), [Some(1.0), None]),
            (format!("{rule} 0s"), [None, Some(1.0)]),
            (ALWAYS.to_owned(), [None, None]),
        ] {
            rules.write("shop/a.yaml", &group("1s", &[&rules_in_force]));
            until(&format!("the states {expected:?}"), PATIENCE, || states() == expected);
        }
        rule_with(server.client(), "Down", "state", "firing");
        assert_eq!(
            server.client().metric("prometheus_remote_storage_samples_failed_total"),
            Some(0.0)
        );
    }
}
