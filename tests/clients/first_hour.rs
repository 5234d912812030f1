//! Mistakes of the first hour: commands and requests as people write them who know other programs,
//! and the answers that help them.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use skein_proto::otlp::common::v1::any_value;
use skein_testkit::shop::Shop;
use tonic::codegen::{Service, http};
use tonic::transport::Channel;

use crate::clients::cli::{stderr, stdout};
use crate::support::harness::{self, Compression, Server, Transport, nothing_is_cut, wait};
use crate::support::{otlp, tools};

/// 2023-11-14 22:13:20 UTC.
const START: u64 = 1_700_000_000_000_000_000;
const MILLI: u64 = 1_000_000;
const TRACE: &str = "abababababababababababababababab";

/// Starts a server with one trace of two spans: a request that took 30 ms, and a payment within it that
/// was refused.
fn start_shop() -> Shop {
    let shop = Shop::start(json!({ "multitenancy_enabled": false }));
    let mut request = otlp::span([0xab; 16], 1, 0, "GET /cart", START, 30 * MILLI);
    request.attributes = vec![otlp::attribute("http.status_code", any_value::Value::IntValue(200))];
    let mut payment = otlp::span([0xab; 16], 2, 1, "pay", START + MILLI, 5 * MILLI);
    payment.attributes = vec![otlp::attribute("http.status_code", any_value::Value::IntValue(402))];
    let request = otlp::request("shop", vec![request, payment]);
    shop.send(&request);
    shop
}

#[test]
fn an_empty_answer_suggests_a_correction() {
    let shop = start_shop();
    for (query, expected) in [
        (
            "{ resource.service.name = \"Shop\" }",
            "no span has resource.service.name = \"Shop\": did you mean \"shop\"?",
        ),
        (
            "{ resource.service.name = \"shop\" && span.http.response.status_code = 200 }",
            "no span has the attribute span.http.response.status_code: did you mean span.http.status_code?",
        ),
        (
            "{ span.http.status_code = \"200\" }",
            "span.http.status_code is not a string: write 200 without quotes",
        ),
        (
            "{ name = \"pay\" && duration > 1s }",
            "no span has duration > 1s\nskein: without duration > 1s there are matches",
        ),
        (
            "{ name = \"pay\" && span.http.status_code = 200 }",
            "each condition finds spans, but nothing meets all of them\n\
             skein: without name = \"pay\" there are matches\n\
             skein: without span.http.status_code = 200 there are matches",
        ),
        ("{ name = \"pay\" } | count() > 1", "spans match, but no trace has count() > 1"),
        ("{ kind = server } | rate()", ""),
        (
            "{ resource.service.name =~ \"sho\" }",
            "=~ matches the whole string: did you mean resource.service.name =~ \".*sho.*\"?",
        ),
        (
            "{ status = error }",
            "no span has status = error: all have unset. Requests with an HTTP error: { span.http.status_code >= 400 }",
        ),
        (
            "{ span.http.status_code =~ \"4..\" }",
            "span.http.status_code is numeric, and a regular expression matches only strings: write \
             span.http.status_code >= 400 && span.http.status_code <= 499",
        ),
        (
            "{ span.http.status_code =~ \"4xx\" }",
            "span.http.status_code is not a string, so no regular expression matches: compare it with =, < or >",
        ),
        ("{ status = ok }", "no span has status = ok: all have unset"),
        ("{ name = \"GET *\" }", "= does not support wildcards: did you mean name =~ \"GET .*\"?"),
    ] {
        let output = shop.run(&["query", query]);
        let said = stderr(&output);
        assert!(output.status.success() && stdout(&output).starts_with("no "), "{query}: {said}");
        match expected {
            "" => {}
            expected => assert_eq!(said.trim_end(), format!("skein: {expected}"), "{query}"),
        }
    }
    let window = ["--start", "2023-11-14 22:00", "--end", "2023-11-14 23:00"];
    let output = shop.run(&[&["query", "{ kind = server } | rate()"][..], &window].concat());
    assert_eq!(stderr(&output), "skein: no span has kind = server: all have internal\n");

    let older = "skein: the newest match is older:";
    let older =
        format!("{older} --start '2023-11-14 21:14:00' --end '2023-11-14 22:14:00' finds it\n");
    assert_eq!(stderr(&shop.run(&["query", "{ name = \"pay\" }", "--start", "1h"])), older);
    assert_eq!(stderr(&shop.run(&["query", "{ name = \"pay\" } | rate()"])), older);
    // The advised command works.
    let advised = ["--start", "2023-11-14 21:14:00", "--end", "2023-11-14 22:14:00"];
    let output = shop.run(&[&["query", "{ name = \"pay\" } | rate()"][..], &advised].concat());
    assert!(stdout(&output).contains("highest"), "{}", stdout(&output));
}

#[test]
fn doubtful_parts_of_a_query_are_named_beside_its_answer() {
    let shop = start_shop();
    let window = ["--start", "2023-11-14 22:00", "--end", "2023-11-14 23:00"];
    for (query, expected) in [
        (
            "{ duration > 10 }",
            "duration > 10 is interpreted as nanoseconds: add a unit, such as 100ms or 1.5s",
        ),
        ("{ duration > 10ms }", ""),
        (
            "{ } | rate() by (resource.servce.name)",
            "no span has the attribute resource.servce.name: did you mean resource.service.name?",
        ),
        ("{ } | rate() by (resource.service.name)", ""),
        (
            "{ } | select(span.http.status)",
            "no span has the attribute span.http.status: did you mean span.http.status_code?",
        ),
        ("{ } | select(span.http.status_code)", ""),
    ] {
        let output = shop.run(&[&["query", query][..], &window].concat());
        assert!(output.status.success() && stdout(&output).lines().count() > 1, "{query}");
        let expected =
            if expected.is_empty() { String::new() } else { format!("skein: {expected}\n") };
        assert_eq!(stderr(&output), expected, "{query}");
    }
    let sum = "{ } | sum_over_time(name)";
    let output = shop.run(&[&["query", sum][..], &window].concat());
    assert_eq!(stderr(&output), "skein: spans match, but none has a number in name\n");
}

#[test]
fn a_trace_is_found_by_the_first_digits_of_its_id() {
    let shop = start_shop();
    for form in ["abababab-abab-abab-abab-abababababab", "q6urq6urq6urq6urq6urqw=="] {
        let output = shop.run(&["trace", form]);
        assert!(stdout(&output).contains(&format!("trace {TRACE}")), "{form}: {}", stderr(&output));
    }
    let output = shop.run(&["query", TRACE]);
    let expected = format!("skein: this is a trace id: `skein trace {TRACE}` shows the trace\n");
    assert_eq!(stderr(&output), expected);
    let output = shop.run(&["trace", "ABAB"]);
    assert_eq!(stderr(&output), format!("skein: there is no trace ABAB: did you mean {TRACE}?\n"));
    let output = shop.run(&["trace", "cdcd"]);
    assert_eq!(stderr(&output), "skein: there is no trace cdcd\n");
}

#[test]
fn other_programs_words_are_put_right() {
    let shop = start_shop();
    let complaint = |arguments: &[&str]| {
        let output = shop.run(arguments);
        assert!(!output.status.success(), "{arguments:?}");
        stderr(&output)
    };
    for (arguments, expected) in [
        (&["serve"][..], "skein, or skein -config.file=tempo.yaml"),
        (&["my.yaml"], "skein, or skein -config.file=my.yaml"),
        (
            &["query", "{", "status", "=", "error", "}"],
            "single quotes: skein query '{ status = error }'",
        ),
        (&["sql", "SELECT", "1"], "single quotes: skein sql 'SELECT count(*) FROM spans'"),
        (
            &["--url", "http://localhost:3200", "query", "{ }"],
            "options must follow the command: skein query …",
        ),
        (&["-config=my.yaml"], "did you mean -config.file?"),
        (&["-server.http-port=80"], "did you mean -server.http-listen-port?"),
        (&["trace"], "skein query '{ }' lists the newest traces with their ids."),
        (&["query"], "For example: skein query '{ status = error }'"),
        (&["sql", "SELECT 1", "--csv"], "Use --format csv"),
        (&["sql", "SELECT $1", "5"], "Pass the value of $1 with -p."),
        (&["sql", "Cargo.toml"], "skein sql - < Cargo.toml runs the statement in it"),
        (&["query", "{ }", "--start", "90"], "For a relative time, write 90s, 90m or 90h"),
        (&["sql", "{ status = error }"], "SELECT * FROM traceql('{ … }')"),
    ] {
        let text = complaint(arguments);
        assert!(text.trim_end().ends_with(expected), "{arguments:?}: {text}");
    }
    assert_eq!(stdout(&shop.run(&["version"])), stdout(&shop.run(&["-version"])));
    for arguments in [
        &["--since", "2023-11-14", "--until", "2023-11-15"][..],
        &["--from", "2023-11-14", "--to", "2023-11-15", "-n", "1"],
        &["-start", "2023-11-14", "-format=TABLE"],
    ] {
        let output = shop.run(&[&["query", "{ }"][..], arguments].concat());
        assert!(stdout(&output).contains("1 trace with 2 matching spans"), "{}", stderr(&output));
    }
    let receiver = format!("http://{}", shop.client().addresses.otlp_http);
    let text = complaint(&["query", "{ }", "--url", &receiver]);
    assert!(
        text.ends_with("receives spans; queries go to another port, by default 3200\n"),
        "{text}"
    );
}

#[test]
fn a_file_for_a_spreadsheet_is_csv() {
    let shop = start_shop();
    let dir = tempfile::tempdir().unwrap();
    let said = |file: &str| {
        let file = dir.path().join(file).display().to_string();
        stderr(&shop.run(&["sql", "SELECT 1", "-o", &file]))
    };
    assert!(
        said("a.xlsx")
            .ends_with("contains plain text; for a spreadsheet, use the .csv extension\n")
    );
    assert_eq!(said("a.csv"), "");
}

#[test]
fn a_folder_that_another_server_uses_is_named() {
    let shop = start_shop();
    let wal = shop.server.wal().display().to_string();
    let dir = tempfile::tempdir().unwrap();
    let blocks = format!("-storage.trace.local.path={}", dir.path().display());
    let output = crate::clients::cli::run(&[
        &format!("-storage.trace.wal.path={wal}"),
        &blocks,
        "-server.http-listen-port=0",
        "-server.grpc-listen-port=0",
    ]);
    let text = stderr(&output);
    assert!(!output.status.success(), "{text}");
    assert!(text.contains(&format!("another process uses the directory {wal}: ")), "{text}");
}

#[test]
fn blocks_of_other_tenants_are_named_in_the_log() {
    let mut server = Server::start(nothing_is_cut());
    let request = otlp::request("shop", vec![otlp::span([1; 16], 1, 0, "GET /", START, MILLI)]);
    let sent = server.client().send(Transport::Grpc, Compression::None, "team-a", &request);
    wait(sent).unwrap();
    server.client().flush();
    let warning = "the object store has blocks of tenants that cannot be queried";
    assert!(!server.log().contains(warning), "{}", server.log());
    server.stop();
    server.configure(json!({ "multitenancy_enabled": false }));
    server.restart();
    assert!(server.log().contains(warning), "{}", server.log());
}

#[test]
fn an_export_of_nothing_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let folder = |name: &str| dir.path().join(name).display().to_string();
    let storage = format!("-storage.trace.local.path={}", folder("blocks"));
    let export = || crate::clients::cli::run(&["export", "--to", &folder("out"), "--", &storage]);
    let mistyped = export();
    let expected = format!("directory {} does not exist", folder("blocks"));
    assert!(!mistyped.status.success() && stderr(&mistyped).contains(&expected));
    assert!(!dir.path().join("blocks").exists());
    std::fs::create_dir(dir.path().join("blocks")).unwrap();
    let empty = export();
    assert!(!empty.status.success() && stderr(&empty).contains("this storage has no blocks"));
    assert!(!dir.path().join("out").exists());
}

#[test]
fn senders_at_the_query_ports_learn_the_right_port() {
    let server = Server::start(json!({}));
    let addresses = &server.client().addresses;
    let expected = "by default on port 4318 (HTTP) and 4317 (gRPC)";
    let mut stream = TcpStream::connect(addresses.http).unwrap();
    let head =
        "POST /v1/traces HTTP/1.1\r\nHost: shop\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    stream.write_all(head.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    // Python's exporter logs only the status line.
    let status = answer.lines().next().unwrap();
    assert!(status.starts_with("HTTP/1.1 404 ") && status.contains(expected), "{answer}");

    for address in [addresses.http, addresses.grpc] {
        let url = format!("http://{address}");
        let message = wait(async {
            let mut channel = Channel::from_shared(url.clone()).unwrap().connect().await.unwrap();
            std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
            let method = "opentelemetry.proto.collector.trace.v1.TraceService/Export";
            let call = http::Request::post(format!("{url}/{method}"))
                .header("content-type", "application/grpc")
                .header("te", "trailers")
                .body(tonic::body::Body::empty())
                .unwrap();
            let answer = channel.call(call).await.unwrap();
            tonic::Status::from_header_map(answer.headers()).unwrap().message().to_owned()
        });
        assert!(message.contains(expected), "{address}: {message}");
    }
}

#[test]
fn curl_users_learn_that_curl_removes_braces() {
    let shop = start_shop();
    let client = shop.client();
    let ask = |path: &str, agent: &str| {
        let query = [("q", "status=error")];
        wait(client.request("GET", path, &query, &[("User-Agent", agent)], Vec::new())).text()
    };
    for path in ["/api/search", "/api/metrics/query_range"] {
        assert!(ask(path, "curl/8.5.0").ends_with("--data-urlencode 'q={ … }'"), "{path}");
        assert!(!ask(path, "Grafana/12").contains("curl"), "{path}");
    }
}

#[test]
fn names_of_other_tools_are_known() {
    let shop = start_shop();
    let advice = |query: &str| {
        let reply =
            wait(shop.client().request("GET", "/api/traceql", &[("q", query)], &[], Vec::new()));
        let answer: Value = reply.json();
        answer["error"]["advice"].as_str().unwrap_or_default().to_owned()
    };
    assert_eq!(advice("{ service = \"shop\" }"), "did you mean resource.service.name?");
    assert_eq!(advice("{ http.status_code = 500 }"), "did you mean span.http.status_code?");
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn formats_for_programs_do_not_reach_a_terminal() {
        let shop = start_shop();
        let dir = tempfile::tempdir().unwrap();
        let output = shop.command(&["query", "{ }", "-o", "json"]).current_dir(dir.path()).output();
        let said = stderr(&output.unwrap());
        assert!(said.contains("use --format json to select the output format"), "{said}");
        assert!(dir.path().join("json").is_file());

        let binary = harness::binary().display();
        for (arguments, file) in [
            ("query '{ }' --format=arrow", "result.arrow"),
            ("sql 'SELECT 1' --format=parquet", "result.parquet"),
        ] {
            let output = Command::new("script")
                .args([
                    "--quiet",
                    "--return",
                    "--command",
                    &format!("{binary} {arguments}"),
                    "/dev/null",
                ])
                .env("SKEIN_URL", format!("http://{}", shop.client().addresses.http))
                .stdin(Stdio::null())
                .output()
                .map_err(|error| format!("script, of util-linux, did not start: {error}"));
            let output = tools::required(output);
            let text = stdout(&output);
            assert!(!output.status.success() && text.contains(file), "{arguments}: {text}");
        }
    }
}
