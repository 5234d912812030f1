//! Alerts stay within the memory of the process.

use serde_json::json;

use super::{Rules, TENANT, evaluated, group};
use crate::support::harness::{PATIENCE, spawn, until, wait};

const LIMIT: u64 = 512 << 20;

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn a_hundred_thousand_alerts_are_listed_within_the_limit_and_leave_room_for_other_rules() {
        let rules = Rules::new();
        let server = rules.start(json!({ "memory": { "limit_bytes": LIMIT } }));
        let client = server.client();
        let file = |name: &str, annotation: &str| {
            let sql = "SELECT CAST(value AS TEXT) AS pod, 1 AS value FROM range(100000)";
            let rule = format!("alert: {name}, sql: '{sql}', annotations: {{ a: '{annotation}' }}");
            // With a long interval, there is one evaluation, and it has five minutes.
            group("1d", &[&rule]).replace("    rules:", "    limit: 0\n    rules:")
        };
        let firing = || client.metric("skein_rule_alerts");
        rules.write("shop/a.yaml", &file("Many", "pod {{ $labels.pod }}"));
        until("the alerts", 3 * PATIENCE, || firing() == Some(100_000.0));
        let lists = ["alerts", "rules", "alerts"].map(|route| {
            let client = client.clone();
            spawn(async move {
                let reply = client.get(TENANT, &format!("/prometheus/api/v1/{route}"), &[]).await;
                (reply.status, reply.text().matches("\"activeAt\"").count())
            })
        });
        let lists = lists.map(|list| wait(list).unwrap());
        assert!(lists.iter().all(|list| matches!(list, (200, 100_000) | (429, 0))), "{lists:?}");
        assert!(lists.contains(&(200, 100_000)), "{lists:?}");

        // These alerts would take 400 MB.
        rules.write("shop/b.yaml", &file("Large", "{{ printf \"%4000s\" $labels.pod }}"));
        until("omitted alerts", 3 * PATIENCE, || {
            client.metric("skein_rule_alerts_omitted") > Some(0.0)
        });
        rules.write("other/a.yaml", &group("1d", &["alert: Small, sql: SELECT 1 AS value"]));
        assert_eq!(evaluated(client, "other", "Small", 1)["state"], "firing");
        assert!(firing() > Some(100_001.0), "{:?}", firing());
        assert!(client.metric("skein_rule_alerts_memory_bytes") <= Some(LIMIT as f64 / 7.0));
        let peak = server.peak_bytes();
        println!("peak: {} MiB", peak >> 20);
        assert!(peak < LIMIT, "{} MiB", peak >> 20);
    }
}
