//! `skein bench`: what a server and DuckDB answer over the same blocks, the figures of ingest and
//! of queries over a bucket, the corpus, and the comparison with another server.

use std::{
    fs,
    path::Path,
    process::{Command, Output, Stdio},
};

use serde_json::{Value, json};

use crate::support::{
    children,
    harness::{Server, binary, tests_dir, wait},
    otlp,
    tools::python,
};

fn bench(arguments: &[&str]) -> Output {
    children::output(Command::new(binary()).arg("bench").args(arguments), Stdio::null()).unwrap()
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

/// The owner of the data may keep it longer than the default retention.
#[test]
fn measuring_queries_leaves_old_blocks_alone() {
    let dir = ingested("nodedb");
    let data = dir.path().to_str().unwrap();
    for command in ["sql", "flight"] {
        report(&[command, "--data", data, "--runs", "1", "--json"]);
        // Retention may not get its turn in so short a run, so check the server's settings.
        let settings = fs::read(dir.path().join("bench.yaml")).unwrap();
        let settings: Value = serde_yaml_ng::from_slice(&settings).unwrap();
        assert_eq!(settings["compactor"]["disabled"], true, "{command}");
    }
}

const ALL_TIME: (u64, u64) = (1, 4_000_000_000);

fn path_in(dir: &Path, name: &str) -> String {
    dir.join(name).to_str().unwrap().to_owned()
}

/// Makes a corpus and returns its truth.
fn corpus(file: &str, options: &[&str]) -> Value {
    let from = path_in(&tests_dir(), "data");
    report(&[&["corpus", file, "--from", &from, "--json"], options].concat())
}

fn complaint(arguments: &[&str]) -> String {
    let output = bench(arguments);
    assert!(!output.status.success(), "{arguments:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Returns the addresses of a server's query API and of its receiver.
fn urls(server: &Server) -> (String, String) {
    let addresses = server.client().addresses;
    (format!("http://{}", addresses.http), format!("http://{}", addresses.otlp_http))
}

/// Sends a file to a running server and returns the figures.
fn send_to(server: &Server, file: &str, options: &[&str]) -> Value {
    let (url, endpoint) = urls(server);
    let figures = report(
        &[&["ingest", file, "--url", &url, "--endpoint", &endpoint, "--json"], options].concat(),
    );
    server.client().flush();
    figures
}

fn found(server: &Server, tenant: &str, query: &str, seconds: (u64, u64)) -> Vec<Value> {
    let reply = wait(server.client().search(tenant, query, seconds, 1));
    assert_eq!(reply.status, 200, "{query}: {}", reply.text());
    reply.json()["traces"].as_array().cloned().unwrap_or_default()
}

/// Returns the file of `nodedb`, and its numbers of spans and traces.
fn small_recording() -> (String, u64, u64) {
    let truth = fs::read(tests_dir().join("data/nodedb.truth.json")).unwrap();
    let truth: Value = serde_json::from_slice(&truth).unwrap();
    let count = |key: &str| truth[key].as_u64().unwrap();
    (path_in(&tests_dir(), "data/nodedb.otlp.zst"), count("spans"), count("traces"))
}

#[test]
fn a_corpus_overwrites_nothing_and_leaves_nothing_after_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let (file, from) = (path_in(dir.path(), "corpus"), path_in(&tests_dir(), "data"));
    let files = || fs::read_dir(dir.path()).unwrap().count();
    for name in ["corpus", "corpus.truth.json", "corpus.queries.txt"] {
        let mine = dir.path().join(name);
        fs::write(&mine, "mine").unwrap();
        let told = complaint(&["corpus", &file, "--from", &from, "--spans", "10"]);
        assert!(told.contains(&format!("{name} already exists")), "{told}");
        assert_eq!((fs::read_to_string(&mine).unwrap().as_str(), files()), ("mine", 1));
        fs::remove_file(mine).unwrap();
    }
    let empty = dir.path().to_str().unwrap();
    for (option, value) in
        [("--from", empty), ("--errors", "3"), ("--spans", "0"), ("--start", "soon")]
    {
        let told = complaint(&["corpus", &file, option, value]);
        assert!(told.contains(option) && files() == 0, "{told}");
    }
}

#[test]
fn a_server_finds_the_truth_of_a_fleet_and_answers_its_queries() {
    let (dir, server) = (tempfile::tempdir().unwrap(), Server::start(json!({})));
    let file = path_in(dir.path(), "fleet");
    let habits = ["--leaked", "0.1", "--stalled", "0.1", "--resent", "0.1", "--errors", "0.2"];
    let truth = report(&[&["corpus", &file, "--spans", "3000", "--json"], &habits[..]].concat());
    let sent = send_to(&server, &file, &["--tenants", "1"]);
    assert!(sent["spans"].as_u64() > truth["spans"].as_u64(), "some are resent");
    let all = found(&server, "t0", "{ }", ALL_TIME);
    assert_eq!(truth["traces"], all.len());
    assert_eq!(
        truth["spans"],
        all.iter().map(|it| it["spanSet"]["matched"].as_u64().unwrap()).sum::<u64>()
    );
    assert_eq!(
        truth["traces_with_error"],
        found(&server, "t0", "{ status = error }", ALL_TIME).len()
    );
    let (url, queries) = (urls(&server).0, format!("{file}.queries.txt"));
    let answers = report(&[
        "query",
        "--url",
        &url,
        "--tenant",
        "t0",
        "--queries",
        &queries,
        "--runs",
        "1",
        "--json",
    ]);
    let answers = answers.as_array().unwrap();
    assert!(answers.len() > 10 && answers.iter().all(|it| it["error"].is_null()), "{answers:?}");
}

#[test]
fn each_round_has_new_traces_in_its_own_time() {
    let (file, spans, traces) = small_recording();
    let server = Server::start(json!({}));
    let times =
        ["--start", "1700000000", "--round-seconds", "1000", "--late", "1", "--tenants", "1"];
    let first = send_to(&server, &file, &[&times[..], &["--rounds", "3"]].concat());
    let then = send_to(&server, &file, &[&times[..], &["--first-round", "3"]].concat());
    assert_eq!((&first["spans"], &then["spans"]), (&json!(3 * spans), &json!(spans + traces)));
    assert!(first["cpu_micros_per_span"].is_null(), "the process was not named");
    let count = |query: &str, seconds| found(&server, "t0", query, seconds).len() as u64;
    assert_eq!(count("{ }", ALL_TIME), 4 * traces);
    assert_eq!(count("{ }", (1_699_999_990, 1_700_004_010)), 4 * traces);
    assert_eq!(count("{ }", (1, 1_699_999_990)) + count("{ }", (1_700_004_010, ALL_TIME.1)), 0);
    assert_eq!(count("{ } > { resource.service.name = `late-worker` }", ALL_TIME), traces);
}

#[test]
fn the_folder_of_a_tempo_is_left_alone() {
    let block = "nodedb/0f6e6582-ef4c-49eb-be05-2d0cefb272b9";
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("blocks").join(block);
    std::fs::create_dir_all(&copy).unwrap();
    let meta = tests_dir().join("data/tempo-blocks/vParquet4").join(block).join("meta.json");
    std::fs::copy(meta, copy.join("meta.json")).unwrap();
    let arguments = ["ingest", &small_recording().0, "--dir", dir.path().to_str().unwrap()];
    assert!(complaint(&arguments).contains("already contains blocks"));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "nothing was written");
}

#[test]
fn requests_go_to_the_tenants_in_turn() {
    let (file, spans, _) = small_recording();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    let told =
        report(&["ingest", &file, "--dir", data, "--rounds", "6", "--tenants", "3", "--json"]);
    assert_eq!((&told["spans"], &told["spans_in_blocks"]), (&json!(6 * spans), &json!(6 * spans)));
    let has = |tenant| dir.path().join("blocks").join(tenant).is_dir();
    assert_eq!(["t0", "t1", "t2", "t3"].map(has), [true, true, true, false]);
    assert!(complaint(&["ingest", "-", "--rounds", "2"]).contains("save it to a file"));
}

#[cfg(feature = "system")]
mod system {
    use super::*;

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
        assert!(
            !refused.status.success() && complaint.contains("/nonexistent/python"),
            "{complaint}"
        );
    }

    #[test]
    fn ingest_is_measured_beside_another_server() {
        let (file, spans, traces) = small_recording();
        let other = Server::start(json!({ "multitenancy_enabled": false }));
        let ((url, endpoint), pid) = (urls(&other), other.pid().to_string());
        let blocks = other.blocks();
        let against = ["--against", &url, "--against-endpoint", &endpoint, "--against-pid", &pid];
        let command = [&["ingest", &file, "--settle", "1s"], &against[..]].concat();
        let with_blocks =
            [&command[..], &["--against-blocks", blocks.to_str().unwrap(), "--json"]].concat();
        let told = report(&with_blocks);
        for figures in [&told, &told["against"]] {
            assert_eq!(figures["spans"], spans);
            for key in ["cpu_micros_per_span", "peak_resident_bytes", "bytes_per_span"] {
                assert!(figures[key].as_f64().is_some_and(|number| number > 0.0), "{key}: {told}");
            }
        }
        assert_eq!(found(&other, "single-tenant", "{ }", ALL_TIME).len() as u64, traces);
        assert!(complaint(&with_blocks).contains("already contains blocks"));
        let table = String::from_utf8(bench(&command).stdout).unwrap();
        assert!(table.contains("against") && table.contains("CPU per span"), "{table}");
    }

    #[test]
    fn one_command_compares_in_bulk_by_query_and_in_real_time() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("fleet.otlp").display().to_string();
        let corpus = ["--spans", "1500", "--services", "5", "--seconds", "60", "--start", "now-5m"];
        let truth = report(&[&["corpus", &file, "--json"], &corpus[..]].concat());
        let other = Server::start(json!({ "multitenancy_enabled": false }));
        let ((url, endpoint), pid) = (urls(&other), other.pid().to_string());
        let blocks = other.blocks().display().to_string();
        let against = ["--against", &url, "--against-endpoint", &endpoint, "--against-pid", &pid];
        let options = ["--against-blocks", &blocks, "--settle", "300ms", "--real-time", "200ms"];
        let told = report(&[&["compare", &file, "--json"], &against[..], &options[..]].concat());
        assert_eq!(told["spans"], truth["spans"]);
        let totals = ["cpu_micros_per_span", "real_time_cpu_micros_per_span", "bytes_per_span"];
        let queries = told["query_cpu_millis"].as_array().unwrap();
        assert!(queries.len() > 10, "{told}");
        for pair in totals.iter().map(|key| &told[key]).chain(queries) {
            assert!(["own", "against"].iter().all(|it| pair[it].as_f64() > Some(0.0)), "{pair}");
        }
    }

    #[test]
    fn a_steady_run_has_tenants_and_concurrent_users() {
        let file = tests_dir().join("data/genai.otlp.zst");
        let options = ["--rounds", "1", "--tenants", "20", "--users", "3", "--json"];
        let told = report(&[&["steady", file.to_str().unwrap()], &options[..]].concat());
        assert!(told["spans"].as_u64().unwrap() > 0, "{told}");
        assert_eq!(told["queries"], 15, "one refresh per user");
        assert_eq!(told["failed_rule_evaluations"], 0, "{told}");
    }

    #[test]
    fn a_steady_run_reports_the_cpu_of_each_role() {
        let file = tests_dir().join("data/genai.otlp.zst");
        let told = report(&["steady", file.to_str().unwrap(), "--rounds", "1", "--json"]);
        assert!(told["spans"].as_u64().unwrap() > 0, "{told}");
        assert_eq!(told["queries"], 5, "one refresh of the dashboard");
        let roles = told["cpu_micros_per_span"].as_object().unwrap();
        for role in ["distributor", "ingester", "querier", "query-frontend", "compactor"] {
            assert!(roles.contains_key(role), "{role}: {told}");
        }
        assert!(roles.values().map(|micros| micros.as_f64().unwrap()).sum::<f64>() > 0.0, "{told}");
        let cost = |role: &str| roles[role].as_f64().unwrap();
        let expected = cost("compactor") / (cost("distributor") + cost("ingester"));
        match told["compaction_per_ingest"].as_f64() {
            Some(ratio) => assert!((ratio - expected).abs() < 1e-6, "{told}"),
            None => assert!(!expected.is_finite(), "{told}"),
        }
    }
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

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
    fn small_blocks_are_made_and_measured_in_a_bucket() {
        let dir = tempfile::tempdir().unwrap();
        let (data, file) =
            (dir.path().to_str().unwrap(), tests_dir().join("data/deathstar.otlp.zst"));
        let file = file.to_str().unwrap();
        let told = report(&["ingest", file, "--dir", data, "--block-spans", "1000", "--json"]);
        assert_eq!(told["spans"], told["spans_in_blocks"]);
        let blocks = told["blocks"].as_u64().unwrap();
        assert!((60..=158).contains(&blocks), "{told}");

        let questions = dir.path().join("questions.txt");
        std::fs::write(&questions, "search first last 20 { name = `nothing` }\n").unwrap();
        let questions = questions.to_str().unwrap();
        let latency = ["--store-latency", "50ms", "--runs", "1", "--json"];
        let told =
            report(&[&["query", "--data", data, "--queries", questions], &latency[..]].concat());
        let requests = |state: &str| told[0][state]["requests"].as_u64().unwrap();
        assert!(told[0]["cold"]["error"].is_null() && requests("cold") > 0, "{told}");
        assert!(requests("start") < blocks / 2, "an earlier server has settled the blocks: {told}");
    }

    #[test]
    fn a_corpus_follows_from_its_seed() {
        let dir = tempfile::tempdir().unwrap();
        let made = |name: &str, seed: &str| {
            let file = path_in(dir.path(), name);
            let truth = corpus(&file, &["--spans", "5000", "--batch", "100", "--seed", seed]);
            (fs::read(file).unwrap(), truth)
        };
        let ((plain, truth), (packed, same), (other, _)) =
            (made("a", "7"), made("b.zst", "7"), made("c", "8"));
        assert!(plain == zstd::decode_all(&packed[..]).unwrap() && plain != other);
        assert_eq!(truth, same);
        let spans = truth["spans"].as_u64().unwrap();
        assert!((5000..7000).contains(&spans), "{spans}");
        assert_eq!(
            (&truth["requests"], &truth["bytes"]),
            (&json!(spans.div_ceil(100)), &json!(plain.len()))
        );
        let written = fs::read(dir.path().join("a.truth.json")).unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&written).unwrap(), truth);
    }

    #[test]
    fn a_server_finds_the_truth_of_a_corpus_and_answers_its_queries() {
        let dir = tempfile::tempdir().unwrap();
        let file = path_in(dir.path(), "corpus");
        // With so many failures, a small corpus has matches for searches that are rare in a large one.
        let truth = corpus(&file, &["--spans", "200000", "--errors", "0.5"]);
        let server = Server::start(json!({}));
        assert_eq!(send_to(&server, &file, &["--tenants", "1"])["spans"], truth["spans"]);
        let search = |query: &str| found(&server, "t0", query, ALL_TIME);
        assert_eq!(truth["traces"], search("{ }").len());
        assert_eq!(truth["traces_with_error"], search("{ status = error }").len());
        let needles = search("{ span.app.needle = `found` }");
        let needle = truth["needles"]["found"].as_str().unwrap();
        assert_eq!(needles.len(), 1);
        assert_eq!(format!("{:0>32}", needles[0]["traceID"].as_str().unwrap()), needle);
        for sample in truth["sample_traces"].as_array().unwrap() {
            let id = otlp::trace_id(sample["traceID"].as_str().unwrap());
            let trace = wait(server.client().trace("t0", id)).unwrap();
            let scopes = trace.iter().flat_map(|resource| &resource.scope_spans);
            assert_eq!(sample["spans"], scopes.map(|scope| scope.spans.len()).sum::<usize>());
        }

        let list = fs::read_to_string(tests_dir().join("../docs/bench-queries.txt")).unwrap();
        let searches: Vec<&str> = list
            .lines()
            .filter_map(|line| Some(line.strip_prefix("search 1 4000000000 ")?.split_once(' ')?.1))
            .collect();
        assert!(searches.len() > 5);
        for query in searches {
            // Only one URL in 4,096 has these three digits.
            assert!(!search(&query.replace("trace=abc", "trace=a")).is_empty(), "{query}");
        }

        let (url, queries) = (urls(&server).0, format!("{file}.queries.txt"));
        let answers = report(&[
            "query",
            "--url",
            &url,
            "--tenant",
            "t0",
            "--queries",
            &queries,
            "--runs",
            "1",
            "--json",
        ]);
        let answers = answers.as_array().unwrap();
        assert_eq!((answers.len(), &answers[0]["query"]), (24, &json!(format!("trace {needle}"))));
        for answer in answers {
            // A server may answer 404 for the trace that is missing on purpose.
            let is_missing = answer["query"].as_str().unwrap().starts_with("trace 0badc0ffee");
            assert!(is_missing || answer["error"].is_null(), "{answer}");
        }
    }

    #[test]
    fn rounds_are_indexed_and_asked_over_a_bucket() {
        let dir = tempfile::tempdir().unwrap();
        let (file, data) = (path_in(dir.path(), "corpus"), path_in(dir.path(), "data"));
        let spans =
            corpus(&file, &["--spans", "5000", "--errors", "0.5"])["spans"].as_u64().unwrap();
        let scale = ["scale", "--dir", &data, "--store-latency", "1ms"];
        assert!(complaint(&scale).contains("has no rounds yet"));
        let load = |options: &[&str]| {
            let always = [file.as_str(), "--late", "0.2", "--load-only", "--json"];
            report(&[&scale[..], &always, options].concat())["load"].take()
        };
        let first = load(&["--rounds", "3"]);
        assert_eq!(
            (&first["spans"], &first["stored_spans"]),
            (&json!(3 * spans), &json!(3 * spans))
        );
        // The late spans of these rounds belong to traces that are indexed already.
        let then = load(&["--rounds", "2", "--settle-after"]);
        let all = 3 * spans + then["spans"].as_u64().unwrap();
        assert!(all > 5 * spans && then["stored_spans"] == all, "{then}");
        for key in ["jobs_cpu_micros_per_span", "job_seconds", "catalog_share", "patches"] {
            assert!(then[key].as_f64().is_some_and(|number| number > 0.0), "{key}: {then}");
        }

        let asked = report(&[&scale[..], &["--json"]].concat());
        let queries = asked["queries"].as_array().unwrap();
        let dashboard = report(&[&scale[..], &["--dashboard", "--json"]].concat());
        let dashboard = dashboard["queries"].as_array().unwrap();
        assert_eq!((queries.len(), dashboard.len()), (12, 26));
        for query in queries.iter().chain(dashboard) {
            let expected = match query["name"].as_str().unwrap() {
                name if name.ends_with("_missing") => 0..=0,
                "needle" => 1..=1,
                "sql_count" => all..=all,
                _ => 1..=all,
            };
            let found = |turn: &str| query[turn]["found"].as_u64();
            assert!(found("cold").is_some_and(|found| expected.contains(&found)), "{query}");
            assert!(found("again") == found("cold") && query["cold"]["requests"] != 0, "{query}");
        }
        let table = bench(&[&scale[..], &["--only", "needle,sql_count"]].concat()).stdout;
        let table = String::from_utf8(table).unwrap();
        assert!(table.lines().count() == 3 && table.contains("needle"), "{table}");
    }

    #[test]
    fn duckdb_answers_the_same_over_the_same_blocks() {
        let python = python();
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
        let pinned = format!("duckdb=={}", told["duckdb_version"].as_str().unwrap());
        assert!(include_str!("../tools/clients.pip").lines().any(|it| it == pinned), "{pinned}");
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
                statement["times_wall"].as_f64().unwrap() > 0.0
                    && statement["times_cpu"].is_number()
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
            table.contains("median ms")
                && table.contains("top ten URLs")
                && table.lines().count() == 5,
            "{table}"
        );
    }
}
