//! Proves that `skein load` takes traces in the forms in which people have them.

mod exporters;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use prost::Message;
use serde_json::{Value, json};
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;
use skein_proto::otlp::common::v1::any_value::Value as Attribute;
use skein_proto::otlp::common::v1::{ArrayValue, KeyValueList};
use skein_proto::otlp::trace::v1::span::{Event, Link};
use skein_proto::otlp::trace::v1::{ResourceSpans, Span, Status};

use crate::support::harness::{self, Client, Server, gzip, tests_dir, wait};
use crate::support::otlp::{self, TraceId, attribute, hex, of_value, text};
use crate::support::otlp_json;

const TRACE: TraceId = 0x0AF7_6519_16CD_43DD_8448_EB21_1C80_319C_u128.to_be_bytes();

/// `skein load` against one server.
struct Loader {
    server: Server,
    dir: tempfile::TempDir,
}

impl Loader {
    fn new() -> Self {
        Self { server: Server::start(json!({})), dir: tempfile::tempdir().unwrap() }
    }

    fn client(&self) -> &Client {
        self.server.client()
    }

    fn write(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, content).unwrap();
        path
    }

    fn load(&self, tenant: &str, path: &Path) -> Output {
        let endpoint = format!("http://{}", self.client().addresses.otlp_http);
        Command::new(harness::binary())
            .args(["load", "--tenant", tenant, "--endpoint", &endpoint])
            .arg(path)
            .output()
            .unwrap()
    }

    /// Loads a valid file called `name` for a new tenant, and returns the trace `id`.
    fn trace(&self, name: &str, content: &[u8], id: TraceId) -> Vec<ResourceSpans> {
        let tenant = name.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let output = self.load(&tenant, &self.write(name, content));
        assert!(output.status.success(), "{name}: {}", stderr(&output));
        wait(self.client().trace(&tenant, id))
            .unwrap_or_else(|| panic!("{name}: the trace is not there; {}", stdout(&output)))
    }

    /// Loads an invalid file. Returns the error messages.
    fn complaint(&self, name: &str, content: &[u8]) -> String {
        let output = self.load("wrong", &self.write(name, content));
        assert_eq!(output.status.code(), Some(1), "{name}: {}{}", stdout(&output), stderr(&output));
        stderr(&output)
    }
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Two services, and every kind of value, event and link.
fn request() -> ExportTraceServiceRequest {
    let start = 1_700_000_000_123_456_789;
    let mut root = otlp::span(TRACE, 1, 0, "GET /cart 🛒", start, 5_000_001);
    let list = |values: Vec<Attribute>| {
        Attribute::ArrayValue(ArrayValue { values: values.into_iter().map(of_value).collect() })
    };
    root.attributes = vec![
        attribute("text", text("a \"quoted\" \\ {[word]},")),
        attribute("flag", Attribute::BoolValue(true)),
        attribute("large", Attribute::IntValue(i64::MAX)),
        attribute("double", Attribute::DoubleValue(-2.539_476_256_571_333_7e252)),
        attribute("bytes", Attribute::BytesValue(vec![0, 0xFF, 0xFE])),
        attribute("list", list(vec![text("bag"), Attribute::IntValue(2)])),
        attribute(
            "map",
            Attribute::KvlistValue(KeyValueList { values: vec![attribute("inner", text("x"))] }),
        ),
    ];
    root.status = Some(Status { code: 2, message: "no money".to_owned() });
    root.trace_state = "a=b".to_owned();
    root.events = vec![Event {
        time_unix_nano: start + 5,
        name: "retry".to_owned(),
        attributes: vec![attribute("n", Attribute::IntValue(1))],
        ..Event::default()
    }];
    root.links = vec![Link {
        trace_id: vec![7; 16],
        span_id: vec![8; 8],
        attributes: vec![attribute("why", text("batch"))],
        ..Link::default()
    }];
    let mut request =
        otlp::request("shop", vec![root, otlp::span(TRACE, 2, 1, "charge", start + 10, 20)]);
    request.resource_spans.extend(
        otlp::request("bank", vec![otlp::span(TRACE, 3, 2, "POST /pay", start + 12, 10)])
            .resource_spans,
    );
    request
}

/// Returns each message after its length.
fn with_lengths(messages: &[Vec<u8>]) -> Vec<u8> {
    messages
        .iter()
        .flat_map(|message| [&(message.len() as u32).to_be_bytes()[..], message].concat())
        .collect()
}

fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 1).unwrap()
}

/// Returns `json` with the keys of all objects renamed.
fn renamed(json: &Value, rename: &dyn Fn(&str) -> String) -> Value {
    match json {
        Value::Object(fields) => {
            fields.iter().map(|(key, value)| (rename(key), renamed(value, rename))).collect()
        }
        Value::Array(items) => items.iter().map(|item| renamed(item, rename)).collect(),
        other => other.clone(),
    }
}

fn in_snake_case(key: &str) -> String {
    key.chars()
        .flat_map(
            |c| if c.is_ascii_uppercase() { vec!['_', c.to_ascii_lowercase()] } else { vec![c] },
        )
        .collect()
}

fn with_former_names(key: &str) -> String {
    match key {
        "scopeSpans" => "instrumentationLibrarySpans".to_owned(),
        "scope" => "instrumentationLibrary".to_owned(),
        other => other.to_owned(),
    }
}

#[test]
fn every_form_of_otlp_gives_the_same_trace() {
    let loader = Loader::new();
    let whole = request();
    // One request per service, as senders make them.
    let requests: Vec<ExportTraceServiceRequest> = whole
        .resource_spans
        .iter()
        .map(|resource| ExportTraceServiceRequest { resource_spans: vec![resource.clone()] })
        .collect();
    let [shop, bank] = [0, 1].map(|index| otlp_json::encode(&requests[index]));
    let messages: Vec<Vec<u8>> = requests.iter().map(Message::encode_to_vec).collect();
    let (lines, json) = (format!("{shop}\n{bank}\n"), otlp_json::encode(&whole));
    // The JSON reader of this test would round this double, because it has so many digits. So
    // replace it by a text, which OTLP also allows.
    let parsed: Value = serde_json::from_str(
        &json.replace("-2.5394762565713337e252", "\"-2.5394762565713337e252\""),
    )
    .unwrap();
    let pretty = serde_json::to_string_pretty(&parsed).unwrap();
    let utf16 = |mark: &str, bytes: fn(u16) -> [u8; 2]| {
        format!("{mark}{lines}").encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
    };
    let resources: String = parsed["resourceSpans"]
        .as_array()
        .unwrap()
        .iter()
        .map(|resource| format!("{resource}\n"))
        .collect();

    for (name, content) in [
        ("one request.json", json.clone().into_bytes()),
        ("lines.jsonl", lines.clone().into_bytes()),
        ("CAPITALS.JSON", lines.clone().into_bytes()),
        ("no ending", lines.clone().into_bytes()),
        ("nothing between.json", format!("{shop}{bank}").into_bytes()),
        ("list.json", format!("[{shop},{bank}]").into_bytes()),
        ("over many lines.json", pretty.clone().into_bytes()),
        (
            "windows.json",
            format!("\u{FEFF}\r\n{}\r\n\r\n", pretty.replace('\n', "\r\n")).into_bytes(),
        ),
        ("commas at the end.json", format!("[{},{bank},]", shop.replace("}]", "},]")).into_bytes()),
        ("utf-16.json", utf16("\u{FEFF}", u16::to_le_bytes)),
        ("utf-16 of others.json", utf16("\u{FEFF}", u16::to_be_bytes)),
        ("resource spans.json", resources.into_bytes()),
        ("snake case.json", renamed(&parsed, &in_snake_case).to_string().into_bytes()),
        ("former names.json", renamed(&parsed, &with_former_names).to_string().into_bytes()),
        ("lines.json.gz", gzip(lines.as_bytes())),
        ("lines.zst", zstd(lines.as_bytes())),
        ("one request.pb", whole.encode_to_vec()),
        ("with lengths.bin", with_lengths(&messages)),
        ("with lengths.otlp.zst", zstd(&with_lengths(&messages))),
        // The forms of the collector's file exporter: protobuf, and compressed JSON and protobuf,
        // message by message or as a whole.
        ("collector.pb.gz", gzip(&with_lengths(&messages))),
        ("collector json.zst", with_lengths(&[zstd(shop.as_bytes()), zstd(bank.as_bytes())])),
        (
            "collector proto.zst",
            with_lengths(&messages.iter().map(|message| zstd(message)).collect::<Vec<_>>()),
        ),
        (
            "collector native.zst",
            [zstd(format!("{shop}\n").as_bytes()), zstd(bank.as_bytes())].concat(),
        ),
    ] {
        otlp::assert_same(name, &whole.resource_spans, &loader.trace(name, &content, TRACE));
    }
}

#[test]
fn answers_of_the_trace_api_are_the_same_trace_again() {
    let loader = Loader::new();
    let client = loader.client();
    let sent = wait(client.send(
        harness::Transport::Grpc,
        harness::Compression::None,
        "origin",
        &request(),
    ));
    sent.unwrap();
    client.load(harness::Transport::Grpc, "genai");
    let of_genai = otlp::requests("genai").next().unwrap().resource_spans[0].scope_spans[0].spans
        [0]
    .trace_id
    .clone();
    for (tenant, id) in [("origin", TRACE), ("genai", of_genai.try_into().unwrap())] {
        let expected = wait(client.trace(tenant, id)).unwrap();
        let url = format!("http://{}", client.addresses.http);
        let printed = Command::new(harness::binary())
            .args(["trace", &hex(&id), "--json", "--tenant", tenant, "--url", &url])
            .output()
            .unwrap();
        otlp::assert_same(
            "skein trace --json",
            &expected,
            &loader.trace(&format!("{tenant} printed"), &printed.stdout, id),
        );
        for path in ["/api/traces", "/api/v2/traces"] {
            for accept in ["application/json", "application/protobuf"] {
                let headers = [("X-Scope-OrgID", tenant), ("Accept", accept)];
                let answer = wait(client.request(
                    "GET",
                    &format!("{path}/{}", hex(&id)),
                    &[],
                    &headers,
                    Vec::new(),
                ));
                assert_eq!(answer.status, 200);
                let name = format!("{tenant} {path} {accept}");
                otlp::assert_same(
                    &name,
                    &expected,
                    &loader.trace(&name.replace('/', "-"), &answer.body, id),
                );
            }
        }
    }
}

fn golden(name: &str) -> PathBuf {
    tests_dir().join("golden/files").join(name)
}

fn spans(trace: &[ResourceSpans]) -> Vec<(&ResourceSpans, &Span)> {
    trace
        .iter()
        .flat_map(|of| {
            of.scope_spans.iter().flat_map(|scope| &scope.spans).map(move |span| (of, span))
        })
        .collect()
}

#[test]
fn a_download_of_grafana_is_the_trace_that_it_showed() {
    let id = otlp::trace_id("af7651916cd43dd");
    let found = Loader::new().trace("grafana", &std::fs::read(golden("grafana.json")).unwrap(), id);
    let list = ArrayValue { values: vec![of_value(text("bag")), of_value(Attribute::IntValue(2))] };
    let mut span = otlp::span(
        id,
        0xB7AD_6B71_6920_3331,
        0,
        "POST /cart",
        1_655_312_378_954_787_000,
        7_005_000,
    );
    span.kind = 2;
    span.attributes = vec![
        attribute("http.status_code", Attribute::IntValue(500)),
        attribute("ratio", Attribute::DoubleValue(0.3)),
        attribute("cached", Attribute::BoolValue(false)),
        attribute("items", Attribute::ArrayValue(list)),
    ];
    span.status = Some(Status { code: 2, message: "no money".to_owned() });
    let attributes = vec![attribute("exception.type", text("Broke"))];
    span.events = vec![Event {
        time_unix_nano: 1_655_312_378_955_000_000,
        name: "exception".to_owned(),
        attributes,
        ..Event::default()
    }];
    span.links = vec![Link {
        trace_id: id.to_vec(),
        span_id: 1_u64.to_be_bytes().to_vec(),
        ..Link::default()
    }];
    let mut expected = otlp::request("shop", vec![span]).resource_spans;
    expected[0]
        .resource
        .as_mut()
        .unwrap()
        .attributes
        .push(attribute("process.pid", Attribute::IntValue(4711)));
    let scope = expected[0].scope_spans[0].scope.as_mut().unwrap();
    (scope.name, scope.version) = ("http".to_owned(), "1.2".to_owned());
    otlp::assert_same("grafana.json", &expected, &found);
}

#[test]
fn a_trace_of_jaeger_keeps_every_span_and_value() {
    let content = std::fs::read(golden("jaeger.json")).unwrap();
    let id = otlp::trace_id("2f7948d884428");
    let found = Loader::new().trace("jaeger", &content, id);
    let recorded: Value = serde_json::from_slice(&content).unwrap();
    let (recorded, processes) = (&recorded["data"][0]["spans"], &recorded["data"][0]["processes"]);
    let mut expected = Vec::new();
    for span in recorded.as_array().unwrap() {
        let process = &processes[span["processID"].as_str().unwrap()];
        let of_tag = |tag: &Value| match tag["type"].as_str().unwrap() {
            "int64" => Attribute::IntValue(tag["value"].as_i64().unwrap()),
            "float64" => Attribute::DoubleValue(tag["value"].as_f64().unwrap()),
            _ => text(tag["value"].as_str().unwrap()),
        };
        let tags = span["tags"].as_array().unwrap();
        let kind = tags.iter().find(|tag| tag["key"] == "span.kind").unwrap();
        let id_of =
            |span: &Value| u64::from_str_radix(span["spanID"].as_str().unwrap(), 16).unwrap();
        let parent = span["references"].get(0).map_or(0, id_of);
        let (start, duration) =
            (span["startTime"].as_u64().unwrap() * 1000, span["duration"].as_u64().unwrap() * 1000);
        let mut mapped = otlp::span(
            id,
            id_of(span),
            parent,
            span["operationName"].as_str().unwrap(),
            start,
            duration,
        );
        mapped.kind = if kind["value"] == "server" { 2 } else { 3 };
        mapped.attributes = tags
            .iter()
            .filter(|tag| tag["key"] != "span.kind")
            .map(|tag| attribute(tag["key"].as_str().unwrap(), of_tag(tag)))
            .collect();
        let mut request = otlp::request(process["serviceName"].as_str().unwrap(), vec![mapped])
            .resource_spans
            .remove(0);
        let tag = |index: usize| process["tags"][index]["value"].as_str().unwrap();
        request.resource.as_mut().unwrap().attributes.extend([
            attribute("host.name", text(tag(0))),
            attribute("ip", text(tag(1))),
            attribute("opencensus.exporterversion", text(&format!("Jaeger-{}", tag(2)))),
        ]);
        request.scope_spans[0].scope = None;
        expected.push(request);
    }
    assert_eq!(expected.len(), 5);
    otlp::assert_same("jaeger.json", &expected, &found);
}

#[test]
fn recorded_traces_of_zipkin_have_the_figures_of_their_truth_file() {
    let loader = Loader::new();
    let truth: Value =
        serde_json::from_slice(&std::fs::read(golden("zipkin/truth.json")).unwrap()).unwrap();
    let mut findings = harness::Findings::new();
    for (name, truth) in truth.as_object().unwrap() {
        findings.within(name.as_str());
        let id = otlp::trace_id(truth["trace_ids"][0].as_str().unwrap());
        let trace =
            loader.trace(name, &std::fs::read(golden(&format!("zipkin/{name}.json"))).unwrap(), id);
        let spans = spans(&trace);
        findings.equal("spans", truth["span_objects"].as_u64().unwrap(), spans.len() as u64);
        // The answer has new ids for servers that share theirs with a client, so ask SQL.
        let tenant = name.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let ids = rows(loader.client(), &tenant, "SELECT count(DISTINCT span_id) FROM spans");
        findings.equal("distinct ids", vec![truth["distinct_span_ids"].to_string()], ids);
        let count = |key: &dyn Fn(&ResourceSpans, &Span) -> String| {
            let mut counts = BTreeMap::<String, u64>::new();
            spans
                .iter()
                .for_each(|(resource, span)| *counts.entry(key(resource, span)).or_default() += 1);
            json!(counts)
        };
        findings.equal(
            "services",
            &truth["span_objects_per_service"],
            &count(&|resource, _| otlp::resource_text(resource, "service.name").to_owned()),
        );
        let kind = |span: &Span| {
            ["none", "internal", "SERVER", "CLIENT", "PRODUCER", "CONSUMER"][span.kind as usize]
                .to_owned()
        };
        findings.equal("kinds", &truth["kinds"], &count(&|_, span| kind(span)));
        let total = |figure: &dyn Fn(&Span) -> usize| {
            spans.iter().map(|(_, span)| figure(span) as u64).sum::<u64>()
        };
        findings.equal(
            "events",
            truth["annotations"].as_u64().unwrap(),
            total(&|span| span.events.len()),
        );
        findings.equal(
            "errors",
            truth["with_error_tag"].as_u64().unwrap(),
            total(&|span| usize::from(span.status.as_ref().unwrap().code == 2)),
        );
        let without_duration =
            total(&|span| usize::from(span.start_time_unix_nano == span.end_time_unix_nano));
        findings.equal(
            "without duration",
            truth["without_duration"].as_u64().unwrap(),
            without_duration,
        );
        let mut remote: BTreeSet<String> = BTreeSet::new();
        for attribute in spans
            .iter()
            .flat_map(|(_, span)| &span.attributes)
            .filter(|attribute| attribute.key == "peer.service")
        {
            if let Some(Attribute::StringValue(name)) = &attribute.value.as_ref().unwrap().value {
                remote.insert(name.clone());
            }
        }
        findings.equal("remote services", &truth["remote_services"], &json!(remote));
    }
    findings.finish();
}

#[test]
fn standard_input_and_every_way_to_name_the_endpoint_work() {
    let loader = Loader::new();
    let addresses = loader.client().addresses;
    let (http, grpc) =
        (format!("http://{}", addresses.otlp_http), format!("grpc://{}", addresses.otlp_grpc));
    let json = otlp_json::encode(&request());
    let api = format!("http://{}", addresses.http);
    for (tenant, arguments, variable) in [
        ("by-url", vec!["--url", &http], None),
        ("by-endpoint", vec!["--endpoint", &grpc], None),
        ("by-environment", vec![], Some(("SKEIN_OTLP_URL", &http))),
        ("by-the-server", vec![], Some(("SKEIN_URL", &api))),
    ] {
        let mut command = Command::new(harness::binary());
        command
            .args(["load", "-", "--tenant", tenant])
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command.env_remove("SKEIN_OTLP_URL").env_remove("SKEIN_URL").envs(variable);
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(json.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{tenant}: {}", stderr(&output));
        let found = wait(loader.client().trace(tenant, TRACE)).unwrap();
        assert_eq!(spans(&found).len(), 3, "{tenant}");
    }
}

/// Returns the rows of a statement as lines of CSV, without their heading.
fn rows(client: &Client, tenant: &str, statement: &str) -> Vec<String> {
    let url = format!("http://{}", client.addresses.http);
    let output = Command::new(harness::binary())
        .args(["sql", statement, "--format", "csv", "--url", &url, "--tenant", tenant])
        .output()
        .unwrap();
    assert!(output.status.success(), "{statement}: {}", stderr(&output));
    stdout(&output).lines().skip(1).map(str::to_owned).collect()
}

#[test]
fn the_same_spans_can_be_loaded_as_new_again_and_again() {
    let loader = Loader::new();
    let path = loader.write("shop.json", otlp_json::encode(&request()).as_bytes());
    let url = format!("http://{}", loader.client().addresses.otlp_http);
    for options in [vec![], vec!["--shift-to-now"], vec!["--shift-to-now"]] {
        let output = Command::new(harness::binary())
            .args(["load", "--tenant", "shop", "--url", &url])
            .args(options)
            .arg(&path)
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
    }
    let traces = "SELECT span_count, duration_nanos, start_time > now() - INTERVAL '1 hour' FROM traces ORDER BY start_time";
    let found = rows(loader.client(), "shop", traces);
    let whole = found[0].strip_suffix(",false").unwrap();
    assert!(whole.starts_with("3,"), "{found:?}");
    assert_eq!(found[1..], [format!("{whole},true"), format!("{whole},true")], "{found:?}");
}

#[test]
fn the_days_of_old_spans_begin_with_the_first_span() {
    let loader = Loader::new();
    // 2023-11-14 22:13:20 UTC.
    let start: u64 = 1_700_000_000_000_000_000;
    let spans = [8_u64, 0, 3]
        .map(|days| otlp::span(TRACE, days + 1, 0, "x", start + days * 86_400_000_000_000, 1_000));
    let request = otlp::request("shop", spans.to_vec());
    let file = loader.write("old", &request.encode_to_vec());
    let url = format!("http://{}", loader.client().addresses.otlp_http);
    let shift = ["load", "--shift-to-now", "--tenant", "new", "--url", &url];
    let shifted = Command::new(harness::binary()).args(shift).arg(&file).output().unwrap();
    assert!(stderr(&shifted).contains("only the last ones are recent"), "{}", stderr(&shifted));
    let output = loader.load("shop", &file);
    let expected = "these spans are from 2023-11-14 to 2023-11-22: find them with --start 2023-11-14 --end 2023-11-23.";
    assert!(stderr(&output).contains(expected), "{}", stderr(&output));
}

#[test]
fn a_receiver_with_a_small_limit_gets_smaller_requests() {
    let limited = |burst: u64| {
        let ingestion = json!({ "rate_limit_bytes": 1_000_000, "burst_size_bytes": burst });
        let server =
            Server::start(json!({ "overrides": { "defaults": { "ingestion": ingestion } } }));
        Loader { server, dir: tempfile::tempdir().unwrap() }
    };
    let start = 1_700_000_000_000_000_000;
    let spans = (1..=2_000).map(|id| otlp::span(TRACE, id, 0, &"x".repeat(100), start, 1));
    let request = otlp::request("shop", spans.collect());
    let bytes = request.encode_to_vec();
    assert!(bytes.len() > 200_000);

    let loader = limited(50_000);
    let output = loader.load("shop", &loader.write("large", &bytes));
    assert!(output.status.success(), "{}", stderr(&output));
    assert!(stdout(&output).starts_with("2,000 spans in "), "{}", stdout(&output));
    // The refusals differ only in their numbers, so the message is printed once.
    let waits = stderr(&output).matches("waiting: ").count();
    assert!(waits <= 1, "{}", stderr(&output));
    assert_eq!(rows(loader.client(), "shop", "SELECT count(*) FROM spans"), ["2000"]);

    let tiny = limited(100);
    let complaint = tiny.complaint("large", &bytes);
    assert!(complaint.contains("accepts at most 100 bytes per request"), "{complaint}");
    assert!(complaint.contains("overrides.defaults.ingestion.burst_size_bytes"), "{complaint}");
}

#[test]
fn a_wrong_part_is_named_and_costs_only_itself() {
    let loader = Loader::new();
    let line = |span: u64| {
        otlp_json::encode(&otlp::request(
            "lines",
            vec![otlp::span(TRACE, span, 0, "x", 1_700_000_000_000_000_000, 1)],
        ))
    };
    let torn = &line(2)[..90];
    let wrong = line(4)
        .replace("\"startTimeUnixNano\":\"1700000000000000000\"", "\"startTimeUnixNano\":\"soon\"");
    let content = format!("{}\n{torn}\n{}\n{wrong}\nnot JSON\n{}\n", line(1), line(3), line(5));
    let path = loader.write("mixed.jsonl", content.as_bytes());
    let output = loader.load("mixed", &path);
    let said = stderr(&output);
    assert_eq!(output.status.code(), Some(1));
    for part in [
        "mixed.jsonl, line 2: ",
        "mixed.jsonl, line 4: ",
        "soon",
        "mixed.jsonl, line 5: ",
        "not JSON",
        "everything else was loaded",
    ] {
        assert!(said.contains(part), "{part} is not in {said}");
    }
    let found = wait(loader.client().trace("mixed", TRACE)).unwrap();
    let ids: BTreeSet<u8> = spans(&found).iter().map(|(_, span)| span.span_id[7]).collect();
    assert_eq!(ids, BTreeSet::from([1, 3, 5]));

    let whole = with_lengths(&[request().encode_to_vec(), request().encode_to_vec()]);
    let said = loader.complaint("torn.pb", &whole[..whole.len() - 1]);
    assert!(
        said.contains(&format!(
            "torn.pb, message 2 at byte {}: the file is truncated",
            whole.len() / 2
        )),
        "{said}"
    );
}

#[test]
fn errors_name_the_kind_of_a_file_without_spans() {
    let loader = Loader::new();
    for (name, content, likeness) in [
        ("metrics.json", &br#"{"resourceMetrics":[{"scopeMetrics":[]}]}"#[..], "OTLP metrics"),
        ("meta.json", br#"{"format":"vParquet4","blockID":"b"}"#, "a Tempo block"),
        ("data.parquet", b"PAR1\x15\x04\x15", "a Tempo block"),
        ("trace.json", b"<!DOCTYPE html>\n<html><body>Log in</body></html>", "an HTML page"),
        ("app.log", b"2024-01-01 INFO started\n2024-01-01 INFO stopped\n", "a log file"),
        (
            "app.jsonl",
            b"{\"level\":\"info\",\"msg\":\"started\"}\n{\"level\":\"info\",\"msg\":\"stopped\"}\n",
            "a log file",
        ),
        ("empty.json", b"", "an empty file"),
        ("none.json", b"[]", "an empty list"),
        ("nobody.json", br#"{"resourceSpans":[]}"#, "without spans"),
    ] {
        let said = loader.complaint(name, content);
        assert!(
            said.contains(&format!("{name} contains no spans: this looks like "))
                && said.contains(likeness),
            "{said}"
        );
    }
    let missing = loader.load("wrong", Path::new("missing.json"));
    assert!(
        !missing.status.success()
            && stderr(&missing).contains("missing.json: opening: No such file"),
        "{}",
        stderr(&missing)
    );
    // A file may also have metrics. They are ignored without a message.
    let both = format!("{}\n{{\"resourceMetrics\":[{{}}]}}\n", otlp_json::encode(&request()));
    let output = loader.load("both", &loader.write("both.json", both.as_bytes()));
    assert!(
        output.status.success() && stderr(&output).contains("OTLP metrics"),
        "{}",
        stderr(&output)
    );
}

#[test]
fn refusals_are_readable() {
    let loader = Loader::new();
    let path = loader.write("trace.json", otlp_json::encode(&request()).as_bytes());
    let addresses = loader.client().addresses;
    let refusal = |endpoint: String| {
        let output = Command::new(harness::binary())
            .arg("load")
            .arg(&path)
            .args(["--endpoint", &endpoint])
            .output()
            .unwrap();
        assert!(!output.status.success());
        let said = stderr(&output);
        assert!(!said.chars().any(|c| c.is_control() && c != '\n'), "{said:?}");
        said
    };
    for endpoint in
        [format!("http://{}", addresses.otlp_http), format!("grpc://{}", addresses.otlp_grpc)]
    {
        let said = refusal(endpoint);
        assert!(
            said.contains("no org id") && said.contains("--tenant") && !said.contains("waiting"),
            "{said}"
        );
    }
    let said = refusal(format!("http://{}", addresses.http));
    let expected =
        format!("is the query API; send spans to --url http://{}\n", addresses.otlp_http);
    assert!(said.ends_with(&expected), "{said}");
}

#[test]
fn requests_larger_than_receivers_take_arrive_in_parts() {
    let loader = Loader::new();
    let span = |id: u64| {
        let mut span = otlp::span(TRACE, id, 0, "x", 1_700_000_000_000_000_000, 1);
        span.attributes = vec![attribute("text", text(&"long ".repeat(400)))];
        span
    };
    // The request has 10 MB, but many gRPC servers accept only 4 MiB.
    let request = otlp::request("large", (1..=5_000).map(span).collect());
    let path = loader.write("large.pb", &request.encode_to_vec());
    let endpoint = format!("grpc://{}", loader.client().addresses.otlp_grpc);
    let output = Command::new(harness::binary())
        .args(["load", "--tenant", "large", "--url", &endpoint])
        .arg(&path)
        .output()
        .unwrap();
    let output = if output.status.success() { output } else { panic!("{}", stderr(&output)) };
    assert!(stdout(&output).starts_with("5,000 spans in 3 requests"), "{}", stdout(&output));
    assert_eq!(spans(&wait(loader.client().trace("large", TRACE)).unwrap()).len(), 5_000);
}

/// Returns an indented OTLP document with one span, whose attribute `ratio` is `double`.
fn indented_document(double: &str) -> String {
    let span = json!({
        "traceId": hex(&TRACE), "spanId": "00000000000000a1", "name": "pay",
        "startTimeUnixNano": 1_767_225_600_000_000_001_u64, "endTimeUnixNano": "1767225601000000000",
        "attributes": [{ "key": "ratio", "value": { "doubleValue": 0.25 } }],
    });
    let request = json!({ "resourceSpans": [{ "scopeSpans": [{ "spans": [span] }] }] });
    serde_json::to_string_pretty(&request).unwrap().replace("0.25", double)
}

#[test]
fn text_around_an_indented_document_is_reported_and_its_spans_load() {
    let loader = Loader::new();
    let document = indented_document("0.25");
    for (tenant, text) in [
        ("comment", format!("// exported on Monday\n{document}\n")),
        ("fence", format!("```json\r\n[\r\n{}\r\n]\r\n```\r\n", document.replace('\n', "\r\n"))),
    ] {
        let output = loader.load(tenant, &loader.write(tenant, text.as_bytes()));
        assert!(stderr(&output).contains("line 1: expected a JSON object"), "{}", stderr(&output));
        assert!(wait(loader.client().trace(tenant, TRACE)).is_some(), "{tenant}");
    }
}

#[test]
fn numbers_that_python_writes_without_quotes_load() {
    let loader = Loader::new();
    for (word, shown) in [("NaN", "NaN"), ("Infinity", "inf"), ("-Infinity", "-inf")] {
        let trace = loader.trace(&format!("with{word}"), indented_document(word).as_bytes(), TRACE);
        let span = &trace[0].scope_spans[0].spans[0];
        let value = span.attributes[0].value.clone().unwrap().value;
        assert_eq!(format!("{value:?}"), format!("Some(DoubleValue({shown}))"));
        assert_eq!(span.start_time_unix_nano, 1_767_225_600_000_000_001);
    }
    let wrong = indented_document("nothing");
    let line = wrong.lines().position(|line| line.contains("nothing")).unwrap() + 1;
    let complaint = loader.complaint("wrong", wrong.as_bytes());
    assert!(
        complaint.contains(&format!("wrong, line {line}: malformed JSON at column")),
        "{complaint}"
    );
}
