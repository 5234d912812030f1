//! `skein rules test` and `skein rules check`.

use std::path::Path;

use serde_json::{Value, json};
use skein_proto::otlp::trace::v1::Span;

use super::{MANY_ERRORS, Rules, TENANT, call, evaluated, group, hook::Hook, now, seconds, send};
use crate::{
    clients::cli::{run, stderr, stdout},
    support::harness::{Client, PATIENCE, Server, until, wait},
};

/// Runs `skein rules test` over some seconds, and returns what it prints.
pub fn replay(
    client: &Client,
    tenant: &str,
    file: &Path,
    times: (u64, u64),
    format: &str,
) -> String {
    let url = format!("http://{}", client.addresses.http);
    let (file, start, end) = (file.to_str().unwrap(), times.0.to_string(), times.1.to_string());
    let server = ["--url", &url, "--tenant", tenant, "--format", format];
    let output =
        run(&[&["rules", "test", file, "--start", &start, "--end", &end], &server[..]].concat());
    assert!(output.status.success(), "{}{}", stdout(&output), stderr(&output));
    stdout(&output)
}

/// Returns the name, the service, the start and the end of an alert.
fn firing(alert: &Value) -> (String, String, u64, u64) {
    let label = |name: &str| alert["labels"][name].as_str().unwrap_or_default().to_owned();
    let service = label("resource_service_name") + &label("service");
    (label("alertname"), service, seconds(&alert["startsAt"]), seconds(&alert["endsAt"]))
}

pub fn alerts(report: &str) -> Vec<Value> {
    let rules: Vec<Value> = serde_json::from_str(report).unwrap();
    rules.iter().flat_map(|rule| rule["alerts"].as_array().unwrap().clone()).collect()
}

#[test]
fn an_incident_fires_until_its_fault_ends_even_if_it_fills_the_window() {
    let server = Server::start(json!({}));
    let client = server.client();
    let zero = (now() - 3 * 3600).next_multiple_of(3600);
    let fault = 20 * 60..60 * 60;
    let fails = |at: u64| fault.contains(&at) && at.is_multiple_of(3);
    send(client, TENANT, "pay", (0..80 * 60).map(|at| call(zero + at, fails(at))).collect());
    send(client, TENANT, "ship", (0..80 * 60).map(|at| call(zero + at, false)).collect());
    let rules = Rules::new();
    let ship = "alert: OfShip, changes: { services: [ship] }";
    let path = rules.write("a.yaml", &group("4m", &["alert: Incident, changes: {}", ship]));

    let report = replay(client, TENANT, &path, (zero + 16 * 60, zero + 80 * 60), "json");
    let [alert] = &alerts(&report)[..] else { panic!("{report}") };
    let labels = json!({ "alertname": "Incident", "service": "pay", "operation": "POST /charge", "kind": "errors" });
    assert_eq!(alert["labels"], labels);
    let (.., start, end) = firing(alert);
    assert_eq!(((start - zero) / 60, (end - zero) / 60), (24, 64), "{report}");
    assert_eq!(alert["annotations"]["origin"], "pay: POST /charge");
    for name in ["summary", "query", "trace_id"] {
        assert!(alert["annotations"][name].is_string(), "{name}: {alert}");
    }
}

#[test]
fn a_partial_outage_that_becomes_total_is_one_alert_and_is_found_from_history() {
    let server = Server::start(json!({}));
    let client = server.client();
    let zero = (now() - 3 * 3600).next_multiple_of(3600);
    let (mut of_shop, mut of_pay) = (Vec::new(), Vec::new());
    for at in (0..70 * 60_u64).step_by(2) {
        let is_refused =
            (20 * 60..60 * 60).contains(&at) && (at >= 25 * 60 || at.is_multiple_of(4));
        let root = call(zero + at, is_refused);
        let child = |parent: &Span, kind: i32, name: &str| Span {
            span_id: vec![kind as u8; 8],
            parent_span_id: parent.span_id.clone(),
            kind,
            name: name.to_owned(),
            ..parent.clone()
        };
        let request = child(&root, 3, "POST");
        if !is_refused {
            of_pay.push(child(&request, 2, "POST /pay"));
        }
        of_shop.extend([root, request]);
    }
    send(client, TENANT, "shop", of_shop);
    send(client, TENANT, "pay", of_pay);
    let rules = Rules::new();
    let path =
        rules.write("a.yaml", &group("4m", &["alert: A, changes: { kinds: [errors, latency] }"]));
    let report = replay(client, TENANT, &path, (zero + 16 * 60, zero + 70 * 60), "json");
    let [alert] = &alerts(&report)[..] else { panic!("{report}") };
    assert_eq!(
        firing(alert),
        ("A".to_owned(), "pay".to_owned(), zero + 24 * 60, zero + 64 * 60),
        "{report}"
    );

    let [start, end] = [40, 55].map(|minute: u64| (zero + minute * 60).to_string());
    let window = [("start", start.as_str()), ("end", end.as_str())];
    let answer = wait(client.get(TENANT, "/api/changes", &window)).json();
    let incident = &answer["incidents"][0];
    assert_eq!(incident["id"], "errors:pay:POST /pay", "{answer:#}");
    assert!(incident["start"].as_u64().unwrap() <= zero + 25 * 60, "{answer:#}");
}

#[test]
fn a_fault_whose_bursts_are_shorter_than_for_is_one_alert() {
    let server = Server::start(json!({}));
    let client = server.client();
    let zero = (now() - 3 * 3600).next_multiple_of(3600);
    let fails = |at: u64| (20 * 60..45 * 60).contains(&at) && at % 240 < 60;
    let calls = (0..64 * 60).step_by(3).map(|at| call(zero + at, fails(at)));
    send(client, TENANT, "pay", calls.collect());
    let rules = Rules::new();
    let path = rules.write("a.yaml", &group("2m", &["alert: A, changes: {}, for: 2m"]));
    let report = replay(client, TENANT, &path, (zero + 20 * 60, zero + 64 * 60), "json");
    let [alert] = &alerts(&report)[..] else { panic!("{report}") };
    let (.., start, end) = firing(alert);
    assert!(start <= zero + 30 * 60 && (45..=60).contains(&((end - zero) / 60)), "{report}");
}

#[test]
fn an_alert_outlasts_the_recent_history_and_a_new_rule_finds_its_fault() {
    let server = Server::start(json!({}));
    let client = server.client();
    let zero = (now() - 16 * 3600).next_multiple_of(3600);
    let calls = (0..14 * 3600_u64).step_by(20);
    let calls = calls.map(|at| call(zero + at, (3..13).contains(&(at / 3600))));
    send(client, TENANT, "pay", calls.collect());
    let rules = Rules::new();
    let path = rules.write("a.yaml", &group("1h", &["alert: A, changes: {}"]));
    for first in [4, 12] {
        let times = (zero + first * 3600, zero + 14 * 3600);
        let report = replay(client, TENANT, &path, times, "json");
        let [alert] = &alerts(&report)[..] else { panic!("{report}") };
        let (.., start, end) = firing(alert);
        assert_eq!((start, end), times, "{report}");
    }
}

#[test]
fn mistakes_of_a_file_are_named_without_a_server() {
    let rules = Rules::new();
    let good = rules.write("good.yaml", &group("1m", &["alert: A, changes: {}"]));
    let bad = rules.write("bad.yaml", &group("1m", &["alert: A, expr: '{ status = }'"]));
    let output = run(&["rules", "check", good.to_str().unwrap(), bad.to_str().unwrap()]);
    assert!(
        !output.status.success() && stdout(&output).ends_with("good.yaml: 1 rule\n"),
        "{output:?}"
    );
    assert!(stderr(&output).contains(r#"bad.yaml: group "shop", rule "A": expr"#), "{output:?}");
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn the_live_ruler_and_a_test_name_the_same_times_for_a_planted_fault() {
        let (rules, hook) = (Rules::new(), Hook::start());
        let server =
            rules.start(json!({ "ruler": { "webhook_url": hook.url, "query_offset": "1s" } }));
        let client = server.client();
        let failing = r#"SELECT "resource.service.name" AS service, count(*) AS value FROM spans WHERE start_time >= $start AND start_time < $end AND status = ''error'' GROUP BY 1"#;
        let file = group(
            "2s",
            &[
                &format!("alert: Ratio, expr: {MANY_ERRORS}, window: 4s, for: 2s"),
                "alert: Search, expr: '{ status = error }', window: 2s, keep_firing_for: 2s",
                &format!("alert: Sql, sql: '{failing}', window: 2s"),
            ],
        );
        // On a very busy machine, spans come late or evaluations are left out. Then try again.
        for tenant in ["a", "b", "c"] {
            let path = rules.write(&format!("{tenant}/a.yaml"), &file);
            evaluated(client, tenant, "Sql", 1);
            let missed = client.metric("skein_rule_evaluations_missed_total");
            // The spans are sent before their time. The fault has the seconds 3 to 8.
            let zero = now().next_multiple_of(2);
            let calls = |fault: std::ops::Range<u64>| {
                (0..14).map(move |at| call(zero + at, fault.contains(&at)))
            };
            send(client, tenant, "pay", calls(3..9).collect());
            send(client, tenant, "ship", calls(0..0).collect());
            let is_punctual = now() < zero + 6;
            for name in ["Ratio", "Search", "Sql"] {
                evaluated(client, tenant, name, zero + 14);
            }
            if !is_punctual || client.metric("skein_rule_evaluations_missed_total") != missed {
                continue;
            }

            // The windows end at the odd seconds, so the evaluation at 6 is the first with the fault.
            let expected = [("Ratio", "pay", 8, 14), ("Search", "", 6, 14), ("Sql", "pay", 6, 12)]
                .map(|(name, of, start, end)| {
                    (name.to_owned(), of.to_owned(), zero + start, zero + end)
                });
            until("all messages", PATIENCE, || hook.messages(tenant).len() == 6);
            let ended = hook.messages(tenant).into_iter().filter(|it| it["status"] == "resolved");
            let mut live: Vec<_> = ended.map(|message| firing(&message["alerts"][0])).collect();
            live.sort();
            assert_eq!(live, expected, "live");
            client.flush();
            let replayed = alerts(&replay(client, tenant, &path, (zero, zero + 14), "json"));
            assert_eq!(Vec::from_iter(replayed.iter().map(firing)), expected, "replayed");
            let table = replay(client, tenant, &path, (zero, zero + 14), "table");
            assert!(table.starts_with("Ratio: fires 1 time in 8 evaluations\n"), "{table}");
            assert!(
                table.contains(replayed[0]["annotations"]["trace_id"].as_str().unwrap()),
                "{table}"
            );
            assert_eq!(hook.messages(tenant).len(), 6, "a test sends nothing");
            return;
        }
        panic!("the machine is too busy for an evaluation every two seconds");
    }
}
