//! A cluster of real processes, started by `skein cluster`: it answers like one process, and the
//! death of an ingester loses and doubles nothing.

use std::{
    io::{BufRead, BufReader},
    net::SocketAddr,
    process::{Command, Stdio},
};

use serde_json::{Value, json};
use skein_proto::tempo::{SearchRequest, streaming_querier_client::StreamingQuerierClient};
use skein_testkit::effort::sample_or_all;
use tempfile::TempDir;

use crate::{
    clients::cli,
    operations::tls::Authority,
    query::{
        sql_truth,
        truth::{self, Depth},
    },
    support::{
        fleet::Fleet,
        harness::{
            self, Addresses, Client, Compression, Findings, PATIENCE, Server, Transport,
            nothing_is_cut, tests_dir, until, wait,
        },
        otlp,
        processes::Processes,
        tools,
    },
};

/// The time of the recorded shop, in seconds.
const SECONDS: (u64, u64) = (1_674_986_000, 1_674_990_000);

fn load(otlp_http: SocketAddr) {
    load_file(otlp_http, "cli/src/demo-data/trainticket.otlp.zst", &[]);
}

/// Sends a file of the repository. Requests that are refused for a moment are sent again.
fn load_file(otlp_http: SocketAddr, file: &str, arguments: &[&str]) {
    let loaded = Command::new(harness::binary())
        .args(["load", "--url", &format!("http://{otlp_http}")])
        .args(arguments)
        .arg(tests_dir().with_file_name(file))
        .output()
        .unwrap();
    assert!(loaded.status.success(), "{loaded:?}");
}

/// Asks a question over all time of the recording. Removes the cost of the query from the answer.
/// If a log has no holder for long on a busy machine, the cluster answers 503, and clients ask
/// again.
fn ask(client: &Client, path: &str, params: &[(&str, &str)]) -> Value {
    let (start, end) = (SECONDS.0.to_string(), SECONDS.1.to_string());
    let window = [("start", start.as_str()), ("end", end.as_str())];
    let mut answer = Value::Null;
    until("an answer", PATIENCE, || {
        let reply = wait(client.get("", path, &[params, &window].concat()));
        assert!(matches!(reply.status, 200 | 503), "{path} {params:?}: {}", reply.text());
        if reply.status == 200 {
            answer = reply.json();
        }
        reply.status == 200
    });
    if let Some(answer) = answer.as_object_mut() {
        answer.remove("metrics");
    }
    answer
}

/// Returns the ring of the ingesters as the process at `to` sees it.
fn ingester_ring(client: &Client, to: SocketAddr) -> Value {
    let json = [("Accept", "application/json")];
    let ring = client.try_request(to, "GET", "/ingester/ring", &[], &json, Vec::new());
    wait(ring).unwrap().json()
}

/// Counts all spans with a metrics query.
fn spans(client: &Client) -> f64 {
    let count = [("q", "{ } | count_over_time()"), ("step", "4000s"), ("exemplars", "0")];
    let answer = ask(client, "/api/metrics/query_range", &count);
    let samples = answer["series"].as_array().into_iter().flatten();
    let values =
        samples.flat_map(|series| series["samples"].as_array().cloned().unwrap_or_default());
    values.filter_map(|sample| sample["value"].as_f64()).sum()
}

#[test]
fn a_cluster_answers_like_one_process() {
    let cluster = Processes::start(&["--ingesters", "2", "--queriers", "2", "--distributors", "1"]);
    let mut settings = nothing_is_cut();
    harness::merge(&mut settings, json!({ "multitenancy_enabled": false }));
    let single = Server::start(settings);
    let (many, one) = (&cluster.client(), single.client());
    load(many.addresses.otlp_http);
    load(one.addresses.otlp_http);
    let questions: [(&str, &[(&str, &str)]); 6] = [
        ("/api/search", &[("q", "{ status = error }"), ("limit", "1000"), ("spss", "100")]),
        (
            "/api/search",
            &[("q", "{ duration > 500ms } >> { name =~ \"SELECT.*\" }"), ("limit", "1000")],
        ),
        ("/api/v2/search/tags", &[]),
        ("/api/v2/search/tag/resource.service.name/values", &[]),
        (
            "/api/metrics/query_range",
            &[
                ("q", "{ } | rate() by (resource.service.name)"),
                ("step", "60s"),
                ("exemplars", "0"),
            ],
        ),
        (
            "/api/metrics/query_range",
            &[("q", "{ } | quantile_over_time(duration, .9)"), ("step", "60s"), ("exemplars", "0")],
        ),
    ];
    for when in ["live", "in blocks"] {
        for (path, params) in questions {
            let (expected, found) = (ask(one, path, params), ask(many, path, params));
            assert_eq!(found, expected, "{when}: {path} {params:?}");
        }
        for name in ["ingester-0", "ingester-1"] {
            let to = cluster.at(name, "http");
            let flushed = wait(many.try_request(to, "POST", "/flush", &[], &[], Vec::new()));
            assert_eq!(flushed.unwrap().status, 204, "{name}");
        }
    }
    until("two active ingesters", PATIENCE, || {
        let ring = ingester_ring(many, cluster.at("distributor-0", "http"));
        let states: Vec<&Value> =
            ring["shards"].as_array().unwrap().iter().map(|shard| &shard["state"]).collect();
        states == ["ACTIVE", "ACTIVE"]
    });
    assert!(cluster.stop(), "every process ends well");
}

#[test]
fn workers_merge_blocks_for_a_scheduler_in_another_process() {
    let numbers = ["--ingesters", "2", "--queriers", "1", "--distributors", "1", "--workers", "2"];
    let often = ["--config", "compactor: {compaction: {compaction_cycle: 1s}}"];
    let cluster = Processes::start(&[&numbers[..], &often].concat());
    let client = cluster.client();
    load(client.addresses.otlp_http);
    let all = spans(&client);
    assert!(all > 10_000.0, "{all}");
    let ingesters = ["ingester-0", "ingester-1"]
        .map(|name| Client::new(Addresses { http: cluster.at(name, "http"), ..client.addresses }));
    ingesters.iter().for_each(Client::flush);
    ingesters[0].run_indexing();
    let merged_by = |name: &str| {
        let worker = Client::new(Addresses { http: cluster.at(name, "http"), ..client.addresses });
        worker.metric("tempodb_compaction_blocks_total").unwrap_or(0.0)
    };
    until("a merge", PATIENCE, || {
        merged_by("backend-worker-0") + merged_by("backend-worker-1") >= 2.0
    });
    assert_eq!(spans(&client), all);
    assert!(cluster.stop(), "every process ends well");
}

#[test]
fn a_killed_ingester_loses_and_doubles_nothing() {
    let cluster = Processes::start(&["--ingesters", "3", "--queriers", "1", "--distributors", "1"]);
    let client = cluster.client();
    load(client.addresses.otlp_http);
    let all = spans(&client);
    assert!(all > 10_000.0, "{all}");
    cluster.kill("ingester-1");
    // A query waits until another ingester serves the log, and never answers with fewer spans.
    assert_eq!(spans(&client), all);
    // Distributors go on with the others.
    load(client.addresses.otlp_http);
    assert_eq!(spans(&client), all, "spans that were sent twice count once");
    until("the others to notice", PATIENCE, || {
        let ring = ingester_ring(&client, cluster.at("ingester-0", "http"));
        let dead = ring["shards"].as_array().unwrap().iter().find(|it| it["id"] == "ingester-1");
        dead.is_some_and(|dead| dead["state"] == "UNHEALTHY")
    });
    assert_eq!(spans(&client), all);
}

#[test]
fn a_cluster_asks_clients_for_keys_and_divides_their_rates() {
    let dir = TempDir::new().unwrap();
    let keys = dir.path().join("keys.yaml");
    let new =
        ["key", "new", "all", "--right", "read,write,admin", "--file", keys.to_str().unwrap()];
    let key = cli::stdout(&cli::run(&new)).trim().to_owned();
    let new = ["key", "new", "slow", "--right", "write", "--requests-per-second", "2", "--file"];
    let slow = cli::run(&[&new[..], &[keys.to_str().unwrap()]].concat());
    let slow = format!("Bearer {}", cli::stdout(&slow).trim());
    let limits = "{rate_strategy: global, rate_limit_bytes: 10000000, burst_size_bytes: 10000000}";
    let config = format!(
        "access: {{key_file: '{}'}}\noverrides: {{defaults: {{ingestion: {limits}}}}}",
        keys.display()
    );
    let numbers = ["--ingesters", "1", "--queriers", "1", "--distributors", "2"];
    let arguments = [&numbers[..], &["--config", &config]].concat();
    let cluster = Processes::start_with_key(&arguments, &key);
    let client = cluster.client();
    let bearer = format!("Bearer {key}");
    let send = |authorization: &[(&str, &str)], value: &str| {
        let span = json!({
            "traceId": "a".repeat(32), "spanId": "1".repeat(16), "name": "n",
            "startTimeUnixNano": "1674987000000000000", "endTimeUnixNano": "1674987001000000000",
            "attributes": [{ "key": "k", "value": { "stringValue": value } }],
        });
        let body = json!({ "resourceSpans": [{ "scopeSpans": [{ "spans": [span] }] }] });
        let headers = [&[("Content-Type", "application/json")][..], authorization].concat();
        wait(client.post(&headers, body.to_string().into_bytes())).unwrap()
    };
    let authorization = [("Authorization", bearer.as_str())];
    assert_eq!(send(&[], "v").status, 401);
    // Distributor, ingester, querier and query-frontend ask each other without a key.
    assert_eq!(send(&authorization, "v").status, 200);
    let trace = format!("/api/traces/{}", "a".repeat(32));
    let read = |headers| wait(client.request("GET", &trace, &[], headers, Vec::new())).status;
    assert_eq!((read(&[]), read(&authorization)), (401, 200));
    // Two distributors accept half of the rate each.
    until("both distributors to know each other", PATIENCE, || {
        let refused = send(&authorization, &"v".repeat(10_000_001));
        assert_eq!(refused.status, 400, "{}", refused.text());
        refused.text().contains("local: 5000000 bytes/s, global: 10000000 bytes/s")
    });
    // The limit of an API key is divided between the distributors, too.
    until("a refusal of the key", PATIENCE, || {
        let answer = send(&[("Authorization", slow.as_str())], "v");
        answer.status == 429 && answer.text().contains("the limit for this process is 1 per second")
    });
}

#[test]
fn a_stop_during_the_start_leaves_no_process() {
    let dir = TempDir::new().unwrap();
    let mut command = Command::new(harness::binary())
        .args(["cluster", "--ingesters", "1", "--queriers", "1", "--distributors", "1", "--dir"])
        .arg(dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(command.stdout.take().unwrap()).lines();
    let started = (&mut lines).map(Result::unwrap).filter(|line| line.contains(" process "));
    let processes: Vec<String> =
        started.map(|line| line.split_whitespace().last().unwrap().to_owned()).take(5).collect();
    let signal = |signal: &str, process: &str| {
        Command::new("kill").args([signal, process]).stderr(Stdio::null()).status().unwrap()
    };
    assert!(signal("-TERM", &command.id().to_string()).success());
    // Goes on reading, so that the command can print.
    let rest = std::thread::spawn(move || lines.for_each(drop));
    command.wait().unwrap();
    rest.join().unwrap();
    for process in processes {
        assert!(!signal("-0", &process).success(), "process {process} runs on");
    }
}

/// Settings with which each dataset is a tenant, and no answer is cut.
const TENANTS: &str = "multitenancy_enabled: true
query_frontend: {search: {max_spans_per_span_set: 0, max_result_limit: 0}, metrics: {max_duration: 0s}}
overrides: {defaults: {ingestion: {rate_limit_bytes: 0, burst_size_bytes: 0}}}";

/// Asks the queries of a truth file over Arrow Flight. Prints the numbers of spans and traces.
const FLIGHT: &str = r#"
import json, sys
import pyarrow.flight as flight
address, tenant, queries = sys.argv[1:]
client = flight.connect(f"grpc://{address}")
options = flight.FlightCallOptions(headers=[(b"x-scope-orgid", tenant.encode())])
found = []
for query in json.loads(queries):
    table = client.do_get(flight.Ticket(json.dumps({"traceql": query, "limit": 1000000})), options).read_all()
    found.append([table.num_rows, len(set(table["trace_id"].to_pylist()))])
print(json.dumps(found))
"#;

/// Returns the number of traces that a search over gRPC finds.
async fn streamed(client: &Client, tenant: &str, query: &str) -> u64 {
    let address = format!("http://{}", client.addresses.grpc);
    let mut querier =
        StreamingQuerierClient::connect(address).await.unwrap().max_decoding_message_size(64 << 20);
    let (start, end) = (1, u32::MAX);
    let request =
        SearchRequest { query: query.into(), start, end, limit: 100_000, ..Default::default() };
    let mut request = tonic::Request::new(request);
    request.metadata_mut().insert("x-scope-orgid", tenant.parse().unwrap());
    let mut answers = querier.search(request).await.unwrap().into_inner();
    let mut traces = std::collections::BTreeSet::new();
    while let Some(part) = answers.message().await.unwrap() {
        traces.extend(part.traces.into_iter().map(|trace| trace.trace_id));
    }
    traces.len() as u64
}

/// The data sets whose questions a cluster on a small machine answers in a minute. `truth` asks one
/// process about all.
fn small_datasets() -> &'static [&'static str] {
    &["genai", "nodedb", "shellci"][..sample_or_all(2, 3)]
}

#[test]
fn truth_files_agree_over_every_protocol() {
    let cluster = Processes::start(&[
        "--ingesters",
        "2",
        "--queriers",
        "2",
        "--distributors",
        "1",
        "--config",
        TENANTS,
    ]);
    let client = &cluster.client();
    for dataset in small_datasets() {
        let file = format!("tests/data/{dataset}.otlp.zst");
        load_file(client.addresses.otlp_http, &file, &["--tenant", dataset]);
    }
    let python = tools::python();
    let mut findings = Findings::new();
    for dataset in small_datasets() {
        truth::check(&mut findings, client, dataset, "a cluster", Depth::Figures);
        let truth = std::fs::read(tests_dir().join(format!("data/{dataset}.truth.json"))).unwrap();
        let truth: Value = serde_json::from_slice(&truth).unwrap();
        // A query for a whole number also finds doubles of the same value. If there are such
        // doubles, the truth file has separate figures that include them.
        let number = |query: &Value, key: &str| {
            query["or_with_doubles"][key].as_u64().or_else(|| query[key].as_u64())
        };
        let queries: Vec<&Value> = truth["queries"].as_array().unwrap().iter().collect();
        let texts: Vec<&str> = queries.iter().map(|query| query["q"].as_str().unwrap()).collect();
        findings.within(format!("{dataset}, gRPC"));
        for (query, text) in queries.iter().zip(&texts) {
            if let Some(traces) = number(query, "traces") {
                findings.equal(text, traces, wait(streamed(client, dataset, text)));
            }
        }
        findings.within(format!("{dataset}, Flight"));
        let (address, texts) = (client.addresses.grpc.to_string(), json!(texts).to_string());
        let found = tools::run_python(&python, FLIGHT, &[&address, dataset, &texts]);
        let found: Vec<[u64; 2]> = serde_json::from_str(&found).unwrap();
        for (query, [spans, traces]) in queries.iter().zip(found) {
            for (key, found) in [("spans", spans), ("traces", traces)] {
                if let Some(expected) = number(query, key) {
                    findings.equal(&format!("{}, {key}", query["q"]), expected, found);
                }
            }
        }
    }
    sql_truth::check(&mut findings, client, "a cluster", small_datasets());
    findings.finish();
}

#[test]
fn processes_speak_tls_and_ask_for_certificates() {
    let dir = TempDir::new().unwrap();
    Authority::new().write_for(&["127.0.0.2".to_owned()], dir.path());
    let [authority, certificate, key] =
        ["ca.crt", "server.crt", "server.key"].map(|file| dir.path().join(file));
    let server = json!({
        "cert_file": certificate, "key_file": key, "client_ca_file": authority,
        "client_auth_type": "RequireAndVerifyClientCert",
    });
    let to_others = json!({
        "tls_enabled": true, "tls_ca_path": authority, "tls_cert_path": certificate,
        "tls_key_path": key,
    });
    let mut fleet = Fleet::new(
        dir.path(),
        json!({
            "server": { "grpc_tls_config": server },
            "ingester_client": { "grpc_client_config": to_others },
            "cluster": { "timer_speedup": harness::TIMER_SPEEDUP },
            "storage": { "trace": { "backend": "local", "local": { "path": dir.path().join("blocks") } } },
        }),
    );
    for target in ["ingester", "distributor", "querier", "query-frontend"] {
        fleet.add(target, target.to_owned());
    }
    until("the processes", PATIENCE, || fleet.is_ready());
    let client = |target: &str| fleet.clients(target).remove(0);
    let (distributor, frontend, ingester) =
        (client("distributor"), client("query-frontend"), client("ingester"));
    let trace = 7_u128.to_be_bytes();
    let span = otlp::span(trace, 1, 0, "work", 1_700_000_000_000_000_000, 5);
    let request = otlp::request("shop", vec![span]);
    until("the span to be stored", PATIENCE, || {
        wait(distributor.send(Transport::HttpProtobuf, Compression::None, "", &request)).is_ok()
    });
    let is_found = || wait(frontend.trace("", trace)).is_some();
    assert!(is_found(), "live");
    ingester.flush();
    assert!(is_found(), "in a block");
    // A client without a certificate gets no answer.
    let address = fleet.members[0].address().replace("http://", "https://");
    let stranger = reqwest::Client::builder().danger_accept_invalid_certs(true).build().unwrap();
    let asked = wait(async { stranger.get(address).send().await });
    assert!(asked.is_err(), "{asked:?}");
}
