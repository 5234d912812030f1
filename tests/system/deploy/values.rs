//! Values of Tempo's charts either work, are named in the notes, or stop the rendering. The cases
//! are in `values.yaml`.

use std::{collections::BTreeMap, path::Path, process::Command};

use serde::Deserialize;
use serde_json::{Value, json};

use super::chart;
use crate::support::{
    harness::{Findings, tests_dir},
    tools,
};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Case {
    values: Value,
    /// Expected values, by their path in the result of [`summary`]. Null means absent.
    equal: BTreeMap<String, Value>,
    /// Parts of expected texts, by the same paths.
    contains: BTreeMap<String, Vec<String>>,
    /// Parts of the expected error.
    fails: Vec<String>,
}

/// Returns the objects and the notes of a release `tempo`, or the error of Helm.
fn release(helm: &Path, values: &Value) -> Result<(Vec<Value>, Value), String> {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("values.yaml"), values.to_string()).unwrap();
    // `helm template` leaves out the notes, so a copy of the chart puts them into an object.
    let copy = dir.path().join("skein");
    tools::run_with_input(Command::new("cp").arg("-R").arg(chart::folder()).arg(&copy), b"");
    let notes = r#"{kind: Notes, text: {{ include "skein/templates/NOTES.txt" . | toJson }} }"#;
    std::fs::write(copy.join("templates/notes.yaml"), notes).unwrap();
    let mut command = Command::new(helm);
    command.args([
        "template",
        "tempo",
        "./skein",
        "--namespace",
        "traces",
        "--values",
        "values.yaml",
    ]);
    let output = command.current_dir(dir.path()).output().unwrap();
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    let mut objects = chart::objects(&String::from_utf8(output.stdout).unwrap());
    let place = objects.iter().position(|object| object["kind"] == "Notes").unwrap();
    let notes = objects.remove(place)["text"].take();
    Ok((objects, notes))
}

/// Returns the objects by kind and name, with short paths to the parts that most cases check.
fn summary(objects: &[Value], notes: &Value) -> Value {
    let mut summary = json!({ "notes": notes });
    for object in objects {
        let (kind, name) = (object["kind"].as_str().unwrap(), chart::name(object));
        assert!(summary[kind][name].is_null(), "{kind} {name} is there twice");
        summary[kind][name] = object.clone();
        for (key, file) in [("config", "tempo.yaml"), ("runtime", "overrides.yaml")] {
            if let Some(text) = object["data"][file].as_str() {
                summary[key] = serde_yaml_ng::from_str(text).unwrap();
            }
        }
        let ports = chart::list(&object["spec"]["ports"]).map(|port| port["port"].clone());
        if kind == "Service" {
            summary["ports"][name] = ports.collect();
        }
    }
    for workload in chart::workloads(objects) {
        let pod = &workload["spec"]["template"]["spec"];
        let name = pod["containers"][0]["name"].as_str().unwrap();
        summary["pod"][name] = pod.clone();
        summary["container"][name] = pod["containers"][0].clone();
    }
    summary
}

#[test]
fn values_work_or_are_named() {
    let helm = tools::program("helm");
    let cases = std::fs::read(tests_dir().join("system/deploy/values.yaml")).unwrap();
    let cases: BTreeMap<String, Case> = serde_yaml_ng::from_slice(&cases).unwrap();
    let mut findings = Findings::new();
    for (name, case) in cases {
        findings.within(name);
        let (objects, notes) = match release(&helm, &case.values) {
            Ok(release) => release,
            Err(error) => {
                let names_all = case.fails.iter().all(|part| error.contains(part));
                findings.holds("error", names_all && !case.fails.is_empty(), || error);
                continue;
            }
        };
        findings.equal("error", case.fails, Vec::new());
        // With an external configuration, the pods refer to files that the chart does not have.
        if case.values["useExternalConfig"] != true {
            chart::check_references(&objects, &mut findings);
            chart::check_configuration(&objects, &mut findings);
        }
        let summary = summary(&objects, &notes);
        let at = |path: &str| summary.pointer(&format!("/{path}")).unwrap_or(&Value::Null);
        for (path, expected) in &case.equal {
            findings.equal(path, expected, at(path));
        }
        for (path, parts) in &case.contains {
            let text = at(path).to_string();
            for part in parts {
                findings.holds(path, text.contains(part), || format!("no {part} in {text}"));
            }
        }
    }
    findings.finish();
}
