//! `skein bench`: what a server and DuckDB answer over the same blocks, and the figures of ingest
//! and of queries over a bucket.

use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::harness::{binary, tests_dir};
use crate::tools::{or_skip, python};

fn bench(arguments: &[&str]) -> Output {
    Command::new(binary()).arg("bench").args(arguments).stdin(Stdio::null()).output().unwrap()
}

fn report(arguments: &[&str]) -> Value {
    let output = bench(arguments);
    let told = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{arguments:?}: {}\n{told}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    serde_json::from_str(&told).unwrap()
}

fn ingested(dataset: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let file = tests_dir().join(format!("data/{dataset}.otlp.zst"));
    let told = report(&[
        "ingest",
        file.to_str().unwrap(),
        "--dir",
        dir.path().to_str().unwrap(),
        "--json",
    ]);
    assert_eq!(told["spans"], told["spans_in_blocks"]);
    dir
}

fn costs_are_told(costs: &Value) {
    for key in ["wall_ms_first", "wall_ms_median", "wall_ms_best"] {
        assert!(costs[key].as_f64().is_some_and(|ms| ms > 0.0), "{key}: {costs}");
    }
    for key in ["cpu_ms_first", "cpu_ms_mean"] {
        assert!(costs[key].as_f64().is_some_and(|ms| ms >= 0.0), "{key}: {costs}");
    }
}

#[test]
fn duckdb_answers_the_same_over_the_same_blocks() {
    let Some(python) = or_skip("duckdb_answers_the_same_over_the_same_blocks", python()) else {
        return;
    };
    let dir = ingested("onlineboutique");
    let data = dir.path().to_str().unwrap();
    let told = report(&[
        "sql",
        "--data",
        data,
        "--duckdb",
        python.to_str().unwrap(),
        "--runs",
        "2",
        "--json",
    ]);
    assert_eq!(told["duckdb_version"], "2.0.0");
    let statements = told["statements"].as_array().unwrap();
    assert_eq!(statements.len(), 4);
    for statement in statements {
        assert_eq!(statement["agrees"], true, "{statement}");
        assert!(
            statement["rows"].as_u64().unwrap() > 0 && statement["difference_max"].is_number(),
            "{statement}"
        );
        assert!(statement["sql"].is_string() && statement["duckdb_sql"].is_string());
        assert!(
            statement["times_wall"].as_f64().unwrap() > 0.0 && statement["times_cpu"].is_number()
        );
        costs_are_told(&statement["skein"]);
        costs_are_told(&statement["duckdb"]);
    }
    assert!(
        statements[0]["name"] == "spans by service" && statements[0]["difference_max"] == 0.0,
        "{}",
        statements[0]
    );

    // Without DuckDB, the command prints only the figures of the server.
    let alone = report(&["sql", "--data", data, "--runs", "1", "--json"]);
    assert!(
        alone["duckdb_version"].is_null() && alone["statements"].as_array().unwrap().len() == 4
    );
    costs_are_told(&alone["statements"][3]["skein"]);
    let table = bench(&["sql", "--data", data, "--runs", "1"]);
    let table = String::from_utf8_lossy(&table.stdout).into_owned();
    assert!(
        table.contains("median ms") && table.contains("top ten URLs") && table.lines().count() == 5,
        "{table}"
    );
}

#[test]
fn the_cost_of_metrics_is_shown() {
    let file = tests_dir().join("data/deathstar.otlp.zst");
    let cost = |arguments: &[&str]| {
        let told = report(&[&["ingest", file.to_str().unwrap(), "--json"], arguments].concat());
        told["metrics_cpu_micros_per_span"].as_f64().unwrap()
    };
    // The thread of the metrics generator also runs without processors, but then it has nothing to
    // do.
    let (without, with) = (cost(&[]), cost(&["--metrics"]));
    assert!(with > 5.0 * without, "{without} µs without processors, {with} µs with them");
}

#[test]
fn a_missing_duckdb_is_an_error() {
    let dir = ingested("nodedb");
    let refused = bench(&[
        "sql",
        "--data",
        dir.path().to_str().unwrap(),
        "--duckdb",
        "/nonexistent/python",
        "--runs",
        "1",
    ]);
    let complaint = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && complaint.contains("/nonexistent/python"), "{complaint}");
}

#[test]
fn small_blocks_are_made_and_measured_in_a_bucket() {
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().to_str().unwrap(), tests_dir().join("data/deathstar.otlp.zst"));
    let file = file.to_str().unwrap();
    let told = report(&["ingest", file, "--dir", data, "--block-spans", "1000", "--json"]);
    assert_eq!(told["spans"], told["spans_in_blocks"]);
    let blocks = told["blocks"].as_u64().unwrap();
    assert!((60..=158).contains(&blocks), "{told}");

    let questions = dir.path().join("questions.txt");
    std::fs::write(&questions, "search first last 20 { name = `nothing` }\n").unwrap();
    let questions = questions.to_str().unwrap();
    let latency = ["--store-latency", "50ms", "--runs", "1", "--json"];
    let told = report(&[&["query", "--data", data, "--queries", questions], &latency[..]].concat());
    let requests = |state: &str| told[0][state]["requests"].as_u64().unwrap();
    assert!(told[0]["cold"]["error"].is_null() && requests("cold") > blocks / 2, "{told}");
    assert!(requests("start") < blocks / 2, "an earlier server has written the index: {told}");
}
