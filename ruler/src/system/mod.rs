//! Gives the same seeded series and rules to the ruler and to `promtool test rules`.
//!
//! The ruler's alerts become the expectations of promtool, for every minute. The texts of errors
//! differ, so of a template that fails it is compared only that it fails in both.
#![allow(clippy::unwrap_used)]

mod templates;

use std::{collections::BTreeSet, fs, process::Command, sync::Arc};

use serde_json::{Value, json};
use skein_testkit::random::{Random, fuzz_rounds, seed};

use crate::{
    alerts::Alert,
    doubles::{self, Answers, evaluator, series},
    evaluation::RuleState,
    file::{self, FileSettings},
    labels::{ALERT_NAME, Labels, labels_text},
    memory::RuleMemory,
    samples,
    template::Template,
};

const FAILED: &str = "<error expanding template: ";

/// A series with a value or a gap for each minute.
#[derive(Clone)]
struct Input {
    labels: Vec<(&'static str, String)>,
    values: Vec<Option<f64>>,
}

fn inputs(random: &mut Random, count: usize, minutes: usize) -> Vec<Input> {
    let input = |number: usize| {
        let labels = vec![
            ("id", number.to_string()),
            ("host", random.pick(templates::HOSTS).to_owned()),
            ("text", random.pick(templates::TEXTS).to_owned()),
            ("size", templates::number(random).to_string()),
        ];
        let (mut is_present, changes_in) = (true, 2 + random.below(5));
        let value = |minute: usize| {
            is_present ^= minute > 0 && random.one_in(changes_in);
            is_present.then(|| templates::number(random))
        };
        Input { labels, values: (0..minutes).map(value).collect() }
    };
    (0..count).map(input).collect()
}

fn rule_file(rules: &[Value], expr: &str) -> String {
    let mut rules = rules.to_vec();
    rules.iter_mut().for_each(|rule| rule["expr"] = expr.into());
    serde_yaml_ng::to_string(&json!({ "groups": [{ "name": "g", "rules": rules }] })).unwrap()
}

/// Returns the alerts of each rule in each minute.
async fn alerts_of_ruler(rules: &[Value], inputs: &[Input]) -> Vec<Vec<Vec<Alert>>> {
    let (minutes, inputs) = (inputs[0].values.len() as u32, inputs.to_vec());
    let evaluator = evaluator(Answers {
        series: Box::new(move |_, window| {
            let present = |input: &Input| {
                let labels = Vec::from_iter(input.labels.iter().map(|(name, it)| (*name, &**it)));
                Some(series(&labels, input.values[window.end_seconds as usize / 60]?))
            };
            Ok(inputs.iter().filter_map(present).collect())
        }),
        ..Answers::default()
    });
    let settings = FileSettings { query_offset: 0, ..FileSettings::default() };
    let (text, memory) = (rule_file(rules, "{ } | rate()"), RuleMemory::unlimited());
    let mut all = Vec::new();
    for rule in file::parse("a.yaml", text.as_bytes(), settings).unwrap() {
        let (mut state, mut by_minute) = (RuleState::new(Arc::new(rule)), Vec::new());
        for time in (0..minutes).map(|minute| 60 * minute) {
            let answer = evaluator.ask(&state.rule, &[], time).await.unwrap();
            state = evaluator.apply(&state, answer, &memory, time).await.unwrap().state;
            by_minute.push(state.alerts.clone());
        }
        all.push(by_minute);
    }
    all
}

/// Runs promtool in a directory with these files. Returns whether it succeeded, and its output.
fn promtool(arguments: &[&str], files: &[(String, String)]) -> Result<(bool, String), String> {
    let dir = tempfile::tempdir().unwrap();
    files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
    let output = Command::new("promtool").args(arguments).current_dir(&dir).output();
    let output = output
        .map_err(|error| format!("promtool did not start: {error}. Run .ci/setup to install it"))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Ok((output.status.success(), text))
}

fn test_rules(
    rules: &[Value],
    inputs: &[Input],
    alerts: &[Value],
    series: &[Value],
) -> (bool, String) {
    let input = |Input { labels, values }: &Input| {
        let text = |value: &Option<f64>| value.map_or("stale".to_owned(), |it| format!("{it:e}"));
        let values: Vec<String> = values.iter().map(text).collect();
        json!({ "series": format!("m{}", selector(labels.iter().map(|(name, it)| (*name, &**it)))), "values": values.join(" ") })
    };
    let test = json!({
        "rule_files": ["rules.yaml"],
        "evaluation_interval": "1m",
        "tests": [{
            "interval": "1m",
            "external_labels": { "site": "eu" },
            "external_url": "https://skein.example",
            "input_series": Vec::from_iter(inputs.iter().map(input)),
            "alert_rule_test": alerts,
            "promql_expr_test": series,
        }],
    });
    // The product drops `__name__`, which the ruler's results do not have.
    let files = [
        ("rules.yaml".to_owned(), rule_file(rules, "m * 1")),
        ("test.yaml".to_owned(), serde_yaml_ng::to_string(&test).unwrap()),
    ];
    promtool(&["test", "rules", "test.yaml"], &files).unwrap()
}

fn selector<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let pairs: Vec<String> = labels.map(|(name, text)| format!("{name}={}", json!(text))).collect();
    format!("{{{}}}", pairs.join(","))
}

fn expectation(rule: &Value, minute: usize, alerts: &[Alert]) -> Value {
    let firing = alerts.iter().filter(|alert| alert.fired_at.is_some()).map(|alert| {
        json!({ "exp_labels": alert.labels.with(ALERT_NAME, ""), "exp_annotations": alert.annotations })
    });
    json!({ "alertname": rule["alert"], "eval_time": format!("{minute}m"), "exp_alerts": Vec::from_iter(firing) })
}

#[tokio::test]
async fn the_same_alerts_are_pending_and_fire_at_the_same_times_as_in_prometheus() {
    let test = "the_same_alerts_are_pending_and_fire_at_the_same_times_as_in_prometheus";
    let mut random = Random::new(seed(test));
    for _ in fuzz_rounds(1) {
        let inputs = inputs(&mut random, 4, 40);
        let rule = |number: usize| {
            let times = ["0s", "1m", "90s", "2m", "5m"];
            // With a label that depends on the value, one series has several alerts.
            let level =
                ["page", "{{ if gt $value 100.0 }}high{{ end }}", "{{ $labels.host | stripPort }}"];
            json!({
                "alert": format!("A{number}"),
                "for": random.pick(&times),
                "keep_firing_for": random.pick(&times),
                "labels": { random.pick(&["level", "host"]): random.pick(&level) },
                "annotations": { "a": "{{ $labels.host }}: {{ $value | humanize }}" },
            })
        };
        let rules: Vec<Value> = (0..20).map(rule).collect();
        let without_alerts = RuleState::new(doubles::rule("alert: A, changes: {}"));
        let (mut alerts, mut series, mut firing) = (Vec::new(), Vec::new(), 0);
        for (rule, by_minute) in rules.iter().zip(alerts_of_ruler(&rules, &inputs).await) {
            for (minute, present) in by_minute.iter().enumerate() {
                firing += present.iter().filter(|alert| alert.fired_at.is_some()).count();
                alerts.push(expectation(rule, minute, present));
                // If a label expands to nothing, Prometheus puts its template into `ALERTS`.
                if rule["labels"].to_string().contains("{{ if") {
                    continue;
                }
                let samples = samples::of_alerts(&without_alerts, present, 0);
                let sample = |(labels, value): &(Labels, Option<f64>)| {
                    let series = format!("ALERTS{}", selector(labels.iter()));
                    json!({ "labels": series, "value": value })
                };
                series.push(json!({
                    "expr": format!("ALERTS{{alertname={}}}", rule["alert"]),
                    "eval_time": format!("{minute}m"),
                    "exp_samples": Vec::from_iter(samples.series.iter().map(sample)),
                }));
            }
        }
        let (agrees, output) = test_rules(&rules, &inputs, &alerts, &series);
        assert!(agrees, "{}\n{}", json!(rules), &output[..output.floor_char_boundary(6000)]);
        assert!(firing > 100, "only {firing} firing alerts were compared");
    }
}

#[tokio::test]
async fn generated_templates_have_the_same_text_as_in_prometheus() {
    let test = "generated_templates_have_the_same_text_as_in_prometheus";
    let mut random = Random::new(seed(test));
    for _ in fuzz_rounds(1) {
        let inputs = inputs(&mut random, 1, 6);
        let rule = |number: usize| {
            // The brackets keep the text from being empty, for which the ruler has no annotation.
            let text = format!("[{}]", templates::template(&mut random));
            json!({ "alert": format!("A{number}"), "annotations": { "a": text } })
        };
        let rules: Vec<Value> = (0..500).map(rule).collect();
        let (mut alerts, mut failing) = (Vec::new(), BTreeSet::new());
        for (at, by_minute) in alerts_of_ruler(&rules, &inputs).await.iter().enumerate() {
            for (minute, present) in by_minute.iter().enumerate() {
                alerts.push(expectation(&rules[at], minute, present));
                if present.iter().any(|it| it.annotations.get("a").unwrap().starts_with(FAILED)) {
                    failing.insert((at, minute));
                }
            }
        }
        assert!((1..alerts.len() / 3).contains(&failing.len()), "{} fail", failing.len());
        let (_, output) = test_rules(&rules, &inputs, &alerts, &[]);
        let mut differences = Vec::new();
        for report in output.split("alertname: A").skip(1) {
            let numbers =
                report.split(|c: char| !c.is_ascii_digit()).filter_map(|it| it.parse().ok());
            let [at, minute] = Vec::from_iter(numbers.take(2))[..] else { panic!("{report}") };
            let fails_too = report.rsplit_once("got:").is_some_and(|(_, got)| got.contains(FAILED));
            if !(failing.remove(&(at, minute)) && fails_too) {
                differences
                    .push(format!("{}\n{report}", rules[at]["annotations"]["a"].as_str().unwrap()));
            }
        }
        let labels = labels_text(&inputs[0].labels.iter().cloned().collect());
        let shown = differences[..differences.len().min(25)].join("\n");
        assert!(differences.is_empty(), "{} differ for {labels}:\n{shown}", differences.len());
        assert!(failing.is_empty(), "{}", &output[..output.floor_char_boundary(3000)]);
    }
}

#[test]
fn prometheus_and_the_ruler_refuse_the_same_mistyped_templates() {
    let test = "prometheus_and_the_ruler_refuse_the_same_mistyped_templates";
    let mut random = Random::new(seed(test));
    for _ in fuzz_rounds(1) {
        let texts: Vec<String> = (0..1500).map(|_| templates::mistyped(&mut random)).collect();
        let rule =
            |(number, text)| json!({ "alert": format!("A{number}"), "annotations": { "a": text } });
        let rules: Vec<Value> = texts.iter().enumerate().map(rule).collect();
        let files = [("rules.yaml".to_owned(), rule_file(&rules, "m"))];
        let (_, output) = promtool(&["check", "rules", "rules.yaml"], &files).unwrap();
        let differs = |(number, text): &(usize, &String)| {
            output.contains(&format!("\"A{number}\"")) == Template::new(text).is_ok()
        };
        let show =
            |(_, text): (usize, &String)| format!("{text:?}: {:?}", Template::new(text).err());
        let differences: Vec<String> = texts.iter().enumerate().filter(differs).map(show).collect();
        assert!(differences.is_empty(), "{}", differences.join("\n"));
        let refused = texts.iter().filter(|text| Template::new(text).is_err()).count();
        assert!((300..1300).contains(&refused), "{refused} are refused");
    }
}
