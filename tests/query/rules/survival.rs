//! Alerts outlast the death of their process, broken files, and dashboards that fill the queue.

use std::fs;

use serde_json::{Value, json};

use super::{
    MANY_ERRORS, Rules, TENANT, data, evaluated, group, hook::Hook, listed, now, rule_with,
    send_calls,
};
use crate::{
    ingest::generator::prometheus::Prometheus,
    support::{
        harness::{Addresses, Client, PATIENCE, spawn, until, wait},
        processes::Processes,
        tools,
    },
};

/// A rule that fires at once, one that stays pending, and further ones.
fn file(further: &[&str]) -> String {
    let [firing, pending] = ["alert: Firing", "alert: Pending, for: 1h"]
        .map(|keys| format!("{keys}, expr: {MANY_ERRORS}, window: 1h"));
    group("1s", &[&[firing.as_str(), pending.as_str()], further].concat())
}

/// Returns the state, the beginning and the trace of both alerts.
fn states(client: &Client) -> Vec<Value> {
    let alerts = data(client, TENANT, "alerts")["alerts"].take();
    let state = |it: &Value| {
        json!([
            it["state"],
            it["activeAt"],
            it["annotations"]["trace_id"],
            it["firedAt"],
            it["firedValue"]
        ])
    };
    alerts.as_array().unwrap().iter().map(state).collect()
}

/// Waits for an evaluation of both rules that succeeds after this moment.
fn evaluate_again(client: &Client) {
    let time = now() + 1;
    for name in ["Firing", "Pending"] {
        until("a success", PATIENCE, || evaluated(client, TENANT, name, time)["health"] == "ok");
    }
}

#[test]
fn rules_are_evaluated_and_spans_acknowledged_while_dashboards_fill_the_queue() {
    let rules = Rules::new();
    let queue = json!({ "max_concurrent_queries": 4, "max_outstanding_per_tenant": 2 });
    let server = rules.start(json!({ "query_frontend": queue }));
    let client = server.client();
    rules.write("shop/a.yaml", &file(&["alert: Sql, sql: 'SELECT 1 AS value FROM spans'"]));
    rule_with(client, "Sql", "health", "ok");

    // These statements keep all threads for queries busy, and never end.
    let endless = [("q", "SELECT sum(value % 7) FROM range(1000000000000000)")];
    let dashboards = [(); 7].map(|()| {
        let client = client.clone();
        spawn(async move { client.get(TENANT, "/api/sql", &endless).await })
    });
    until("a full queue", PATIENCE, || dashboards.iter().any(|it| it.is_finished()));
    send_calls(client, "pay", 1, true);
    for name in ["Firing", "Sql"] {
        rule_with(client, name, "state", "firing");
    }
    until("the trace of the alert", PATIENCE, || {
        listed(client, TENANT, "Firing")["alerts"][0]["annotations"]["trace_id"].is_string()
    });
    assert_eq!(wait(client.get(TENANT, "/api/search", &[("q", "{ }")])).status, 429);
    assert_eq!(client.metric("skein_rule_evaluation_failures_total"), Some(0.0));
    dashboards.iter().for_each(|dashboard| dashboard.abort());
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn a_killed_process_and_a_broken_file_neither_end_an_alert_nor_start_for_again() {
        let (rules, hook) = (Rules::new(), Hook::start());
        // The lease has its usual two minutes, for which a restarted process must not wait.
        let mut server = rules.start(json!({ "ruler": { "webhook_url": hook.url } }));
        send_calls(server.client(), "pay", 1, true);
        rules.write("shop/a.yaml", &file(&[]));
        hook.message(TENANT, "firing");
        evaluate_again(server.client());
        let before = states(server.client());
        assert_eq!((&before[0][0], &before[1][0]), (&json!("firing"), &json!("pending")));

        let path =
            rules.write("shop/a.yaml", "groups:\n  - name: shop\n    rules: [{ alert: Firing }]\n");
        rules.write("shop/b.yaml", &group("1s", &["alert: Other, expr: '{ false }'"]));
        for is_killed in [false, true] {
            if is_killed {
                server.kill();
                server.restart();
            }
            let client = server.client();
            until("the error", PATIENCE, || {
                data(client, TENANT, "rules")["errors"][0]["file"] == "a.yaml"
            });
            rule_with(client, "Other", "health", "ok");
            evaluate_again(client);
            assert_eq!(states(client), before, "killed: {is_killed}");
            assert_eq!(client.metric("skein_rule_files_broken"), Some(1.0));
            assert!(server.log().contains("write exactly one of"), "{}", server.log());
        }
        assert_eq!(hook.messages(TENANT).len(), 1, "{:?}", hook.messages(TENANT));

        // Removing the files ends the alert, and leaves nothing in the store or the metrics.
        let state = server.blocks().join("@cluster/rules/shop");
        assert!(state.exists());
        fs::remove_dir_all(path.parent().unwrap()).unwrap();
        hook.message(TENANT, "resolved");
        let is_gone =
            || !state.exists() && server.client().metric("skein_rule_lease_held").is_none();
        until("the removal of the state", PATIENCE, is_gone);
        assert_eq!(data(server.client(), TENANT, "rules")["groups"], json!([]));
    }

    #[test]
    fn another_query_frontend_takes_over_from_a_killed_one() {
        let prometheus = tools::required(Prometheus::start());
        let (rules, hook) = (Rules::new(), Hook::start());
        let settings = rules.settings(json!({
            "multitenancy_enabled": true,
            "ruler": { "webhook_url": hook.url, "lease_duration": "9s" },
            "metrics_generator": { "storage": { "remote_write": [{ "url": prometheus.write_url() }] } },
        }));
        let numbers =
            ["--ingesters", "1", "--queriers", "0", "--distributors", "1", "--frontends", "2"];
        let cluster =
            Processes::start(&[&numbers[..], &["--config", &settings.to_string()]].concat());
        let first = cluster.client();
        let mut frontends = ["query-frontend-0", "query-frontend-1"].map(|name| {
            (name, Client::new(Addresses { http: cluster.ports(name)["http"], ..first.addresses }))
        });
        send_calls(&first, "pay", 1, true);
        let spans = "record: spans, expr: '{ } | count_over_time()', window: 1h";
        rules.write("shop/a.yaml", &file(&[spans]));
        hook.message(TENANT, "firing");
        let holds = |client: &Client| client.metric("skein_rule_lease_held") == Some(1.0);
        frontends.sort_by_key(|(_, client)| !holds(client));
        let [(name, holder), (_, other)] = &frontends;
        assert!(holds(holder) && !holds(other));
        evaluate_again(other);
        let before = states(holder);
        assert_eq!((before.len(), &states(other)), (2, &before), "both list the same alerts");
        assert_eq!(other.metric("skein_rule_evaluations_total"), Some(0.0));

        cluster.kill(name);
        assert_eq!(states(other), before, "while nobody evaluates");
        send_calls(&first, "pay", 1, true);
        until("the takeover", PATIENCE, || holds(other));
        evaluate_again(other);
        assert_eq!(states(other), before, "after the takeover");
        assert_eq!(hook.messages(TENANT).len(), 1, "{:?}", hook.messages(TENANT));
        until("the recorded series to go on", PATIENCE, || {
            prometheus.number("sum(spans)") == Some(2.0)
        });
        send_calls(&first, "pay", 20, false);
        hook.message(TENANT, "resolved");
    }
}
