//! Seeded values reach Skein as spans and `promtool test rules` as series. Both get the same rules.
//! The crate `skein-ruler` compares many more templates, without a server.

use std::process::Command;

use serde_json::{Value, json};
use skein_proto::otlp::{common::v1::any_value::Value::DoubleValue, trace::v1::Span};
use skein_testkit::random::{Random, seed};

use super::{
    Rules, TENANT, call, now,
    replay::{alerts, replay},
    seconds, send,
};
use crate::support::{harness::Server, otlp, tools};

const MINUTES: u64 = 20;
const PODS: [&str; 3] = ["a.shop:80", "b.shop:80", "c"];

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn spans_and_series_with_the_same_values_fire_the_same_alerts() {
        let test = "spans_and_series_with_the_same_values_fire_the_same_alerts";
        tools::require(&["promtool"]);
        let mut random = Random::new(seed(test));
        let server = Server::start(
            json!({ "ruler": { "query_offset": "0s", "external_labels": { "site": "eu" } } }),
        );
        let (client, zero) = (server.client(), (now() - 3600).next_multiple_of(60));
        let mut series = Vec::new();
        for pod in PODS {
            // Each pod has one value, since a test shows the annotations of an alert only as it fires.
            let value = 10.0 + random.below(10_000_000) as f64 / 7.0;
            let is_high: Vec<bool> =
                (0..MINUTES).map(|minute| minute < 4 || !random.one_in(3)).collect();
            let values = is_high.iter().map(|is_high| if *is_high { value } else { 1.0 });
            let span = |(minute, value): (u64, f64)| Span {
                attributes: vec![
                    otlp::attribute("pod", otlp::text(pod)),
                    otlp::attribute("v", DoubleValue(value)),
                ],
                ..call(zero + 60 * minute - 30, false)
            };
            send(client, TENANT, "pay", (0..).zip(values.clone()).map(span).collect());
            let values: Vec<String> = values.map(|value| value.to_string()).collect();
            series.push(
                json!({ "series": format!("m{{span_pod={pod:?}}}"), "values": values.join(" ") }),
            );
        }
        let texts = json!({
            "summary": "{{ $labels.span_pod | stripDomain | toUpper }} in {{ $externalLabels.site }}: {{ $value }}",
            "figures": "{{ $value | humanize }} {{ printf \"%.2f\" $value }} {{ humanizeDuration $value }} {{ $labels }}",
        });
        let times = [("0s", "0s"), ("2m", "0s"), ("90s", "2m"), ("0s", "1m")];
        let file = |keys: Value| {
            let rule = |(number, (wait, keep)): (usize, &(&str, &str))| {
                let mut rule = json!({ "alert": format!("A{number}"), "for": wait, "keep_firing_for": keep, "annotations": texts });
                crate::support::harness::merge(&mut rule, keys.clone());
                rule
            };
            json!({ "groups": [{ "name": "g", "rules": Vec::from_iter(times.iter().enumerate().map(rule)) }] }).to_string()
        };
        let rules = Rules::new();
        let own =
            json!({ "expr": "{ } | max_over_time(span.v) by (span.pod) > 5", "window": "1m" });
        let path = rules.write("skein.yaml", &file(own));
        let firings =
            alerts(&replay(client, TENANT, &path, (zero, zero + 60 * (MINUTES - 1)), "json"));
        assert!(firings.len() >= times.len() * PODS.len(), "{firings:?}");

        let mut expected = Vec::new();
        for (number, minute) in
            (0..times.len()).flat_map(|rule| (0..MINUTES).map(move |it| (rule, it)))
        {
            let (name, time) = (format!("A{number}"), zero + 60 * minute);
            let fires = |alert: &&Value| {
                let has_ended = (1..=time).contains(&seconds(&alert["endsAt"]));
                alert["labels"]["alertname"] == name
                    && seconds(&alert["startsAt"]) <= time
                    && !has_ended
            };
            let shown = |alert: &Value| {
                let mut annotations = alert["annotations"].clone();
                annotations.as_object_mut().unwrap().remove("trace_id").unwrap();
                json!({ "exp_labels": alert["labels"], "exp_annotations": annotations })
            };
            let firing = Vec::from_iter(firings.iter().filter(fires).map(shown));
            expected.push(
                json!({ "alertname": name, "eval_time": format!("{minute}m"), "exp_alerts": firing }),
            );
        }
        rules.write("prometheus.yaml", &file(json!({ "expr": "m * 1 > 5" })));
        let case = json!({ "interval": "1m", "external_labels": { "site": "eu" }, "input_series": series, "alert_rule_test": expected });
        let path = rules.write(
            "test.yaml",
            &json!({ "rule_files": ["prometheus.yaml"], "tests": [case] }).to_string(),
        );
        let output = Command::new("promtool").args(["test", "rules"]).arg(path).output().unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        );
    }
}
