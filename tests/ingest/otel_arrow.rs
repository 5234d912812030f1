//! Proves that spans sent as OTel-Arrow come back as they were sent, whatever an exporter does with
//! schemas, dictionaries and ids, and that bad batches and clients without access get an answer
//! that says why.
//!
//! The sender is `receivers/otel_arrow.py`, written from the protocol's specification.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use prost::Message;
use serde_json::{Value, json};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest, common::v1::any_value::Value as OtlpValue,
    trace::v1::Span,
};
use skein_testkit::effort::sample_or_all;

use crate::operations::access::Keys;
use crate::query::truth::{self, Depth};
use crate::support::harness::{
    self, Client, Compression, Findings, PATIENCE, Server, Transport, gzip, until, wait,
};
use crate::support::otlp::{self, TraceId};
use crate::support::processes::Processes;
use crate::support::tools;

/// The exporters that the sender can imitate: the keys of `EXPORTERS` in its source.
const EXPORTERS: [&str; 6] =
    ["collector", "old-collector", "engine", "plain", "small-dictionaries", "whole-dictionaries"];
const NOW: u64 = 1_700_000_000_000_000_000;
const METHOD: &str = "/opentelemetry.proto.experimental.arrow.v1.ArrowTracesService/ArrowTraces";
const OK: i32 = 0;
const INVALID_ARGUMENT: i32 = 3;
const PERMISSION_DENIED: i32 = 7;
const UNAUTHENTICATED: i32 = 16;

/// Runs a function of one of the sender's modules. Returns its output.
fn run_python(python: &Path, call: &str, arguments: &[&str]) -> String {
    let script = format!(
        "import sys; sys.dont_write_bytecode = True; sys.path.insert(0, sys.argv.pop(1)); \
         import otel_arrow, otel_arrow_check; {call}"
    );
    let folder = harness::tests_dir().join("ingest/receivers");
    let arguments: Vec<&str> =
        [folder.to_str().unwrap()].into_iter().chain(arguments.iter().copied()).collect();
    tools::run_python(python, &script, &arguments)
}

fn dataset(name: &str) -> PathBuf {
    harness::tests_dir().join(format!("data/{name}.otlp.zst"))
}

/// The answers of a server on one stream.
#[derive(Debug)]
pub struct Answers {
    /// Batch id, code and message, in the order of the ids.
    statuses: Vec<(i64, i32, String)>,
    /// The gRPC code and message at the end.
    end: (i32, String),
}

impl Answers {
    /// Fails unless the server has accepted this number of batches, and no others.
    pub fn assert_ok(&self, what: &str, batches: usize) {
        let expected: Vec<_> = (0..batches as i64).map(|id| (id, OK)).collect();
        let found: Vec<_> = self.statuses.iter().map(|(id, code, _)| (*id, *code)).collect();
        assert!(found == expected && self.end.0 == OK, "{what}: {batches} batches, {self:?}");
    }
}

/// Sends a file of requests to a server as an exporter does.
pub fn send(
    python: &Path,
    client: &Client,
    exporter: &str,
    requests: &Path,
    metadata: Value,
    more: Value,
) -> Answers {
    let mut options = json!({
        "exporter": exporter,
        "requests": requests,
        "address": client.addresses.otlp_grpc.to_string(),
        "metadata": metadata,
    });
    harness::merge(&mut options, more);
    let printed = run_python(python, "otel_arrow.main()", &[&options.to_string()]);
    let mut lines: Vec<&str> = printed.lines().collect();
    let end = serde_json::from_str(lines.pop().expect("the end of the stream")).unwrap();
    let mut statuses: Vec<(i64, i32, String)> =
        lines.into_iter().map(|line| serde_json::from_str(line).unwrap()).collect();
    statuses.sort_unstable();
    Answers { statuses, end }
}

fn of_tenant(tenant: &str) -> Value {
    json!({ "x-scope-orgid": tenant })
}

/// Writes requests to a file in the format of the datasets in `data/`.
pub fn file_of(requests: &[ExportTraceServiceRequest]) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut plain = Vec::new();
    for request in requests {
        plain.extend((request.encoded_len() as u32).to_be_bytes());
        request.encode(&mut plain).unwrap();
    }
    std::fs::write(file.path(), zstd::encode_all(&plain[..], 1).unwrap()).unwrap();
    file
}

/// Returns a request with everything that OTLP can say, and random ones.
fn odd_requests(seed: u64) -> Vec<ExportTraceServiceRequest> {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    let random = (0..60).map(|_| {
        let mut request =
            Samples::made_unique(Samples::any_request().new_tree(&mut runner).unwrap().current());
        let scopes = request.resource_spans.iter_mut().flat_map(|found| &mut found.scope_spans);
        for span in scopes.flat_map(|scope| &mut scope.spans) {
            // Arrow's times are signed, so times with the highest bit set cannot be sent.
            let events = span.events.iter_mut().map(|event| &mut event.time_unix_nano);
            events
                .chain([&mut span.start_time_unix_nano, &mut span.end_time_unix_nano])
                .for_each(|time| *time &= i64::MAX as u64);
        }
        request
    });
    let mut everything = Samples::everything([0xA0; 16]);
    let scopes = everything.resource_spans.iter_mut().flat_map(|found| &mut found.scope_spans);
    // A parent id of zeros means the same as no parent id. The receiver returns such spans without
    // one.
    for span in scopes.flat_map(|scope| &mut scope.spans) {
        if span.parent_span_id == [0; 8] {
            span.parent_span_id.clear();
        }
    }
    [everything].into_iter().chain(random).collect()
}

/// `BatchStatus` of arrow_service.proto.
#[derive(Clone, PartialEq, Message)]
struct BatchStatus {
    #[prost(int64, tag = "1")]
    batch_id: i64,
    #[prost(int32, tag = "2")]
    status_code: i32,
    #[prost(string, tag = "3")]
    status_message: String,
}

/// The requests of the round trips over OTLP.
pub struct Samples;

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn the_sender_writes_what_pyarrow_reads() {
        let name = "the_sender_writes_what_pyarrow_reads";
        let python = tools::python();
        let odd = file_of(&odd_requests(harness::seed(name)));
        for (file, take, join) in [
            (odd.path(), "100", "1"),
            (odd.path(), "100", "7"),
            (dataset("shellci").as_path(), "5", "1"),
        ] {
            let call = "otel_arrow_check.main(sys.argv[1], *map(int, sys.argv[2:]))";
            let printed = run_python(&python, call, &[file.to_str().unwrap(), take, join]);
            let found: Vec<_> =
                printed.lines().map(|line| line.split('\t').next().unwrap()).collect();
            assert_eq!(found, EXPORTERS);
        }
    }

    #[test]
    fn truth_files_hold_over_otel_arrow() {
        let python = tools::python();
        let mut server = Server::start(json!({}));
        let mut findings = Findings::new();
        let datasets =
            &[("genai", 1), ("shellci", 1), ("onlineboutique", 10)][..sample_or_all(2, 3)];
        for &(name, join) in datasets {
            let more = json!({ "join": join, "ahead": 4 });
            let answers =
                send(&python, server.client(), "collector", &dataset(name), of_tenant(name), more);
            answers.assert_ok(name, otlp::Messages::open(name).count().div_ceil(join));
        }
        // Acknowledged spans survive a crash.
        server.kill();
        server.restart();
        for (name, _) in datasets {
            truth::check(&mut findings, server.client(), name, "OTel-Arrow", Depth::Figures);
            truth::check_recorded_traces(&mut findings, server.client(), name);
        }
        findings.finish();
    }

    #[test]
    fn recorded_spans_come_back_from_every_exporter() {
        let taken = sample_or_all(3, 8);
        let python = tools::python();
        let server = Server::start(json!({}));
        let mut findings = Findings::new();
        // The first has links, errors, lists and very many names, the second events.
        for name in ["shellci", "trainticket"] {
            let sent = otlp::digests(otlp::requests(name).take(taken));
            for exporter in EXPORTERS {
                let tenant = format!("{name}-{exporter}");
                let more = json!({ "take": taken });
                let metadata = of_tenant(&tenant);
                send(&python, server.client(), exporter, &dataset(name), metadata, more)
                    .assert_ok(&tenant, taken);
                findings.within(&tenant);
                truth::check_traces(&mut findings, server.client(), &tenant, &sent);
            }
        }
        findings.finish();
    }

    #[test]
    fn everything_comes_back_as_over_otlp() {
        let name = "everything_comes_back_as_over_otlp";
        let python = tools::python();
        let server = Server::start(json!({}));
        let client = server.client();
        let requests = odd_requests(harness::seed(name));
        for request in &requests {
            wait(client.send(Transport::Grpc, Compression::None, "otlp", request)).unwrap();
        }
        let ids: BTreeSet<TraceId> = requests
            .iter()
            .flat_map(|request| otlp::canonical(&request.resource_spans))
            .map(|span| span.span().trace_id.as_slice().try_into().unwrap())
            .collect();
        let of =
            |tenant: &str, id| otlp::canonical(&wait(client.trace(tenant, id)).unwrap_or_default());
        let expected: BTreeMap<_, _> = ids.into_iter().map(|id| (id, of("otlp", id))).collect();
        let file = file_of(&requests);
        let mut findings = Findings::new();
        for exporter in EXPORTERS {
            let answers = send(
                &python,
                client,
                exporter,
                file.path(),
                of_tenant(exporter),
                json!({ "join": 3 }),
            );
            answers.assert_ok(exporter, requests.len().div_ceil(3));
            findings.within(exporter);
            for (id, expected) in &expected {
                let difference = otlp::difference(expected, &of(exporter, *id));
                findings.equal(&otlp::hex(id), None, difference);
            }
        }
        findings.finish();
    }

    /// Exporters leave out values that are the default of their type.
    #[test]
    fn defaults_that_were_left_out_are_found() {
        let python = tools::python();
        let server = Server::start(json!({}));
        let attributes = vec![
            otlp::attribute("text", otlp::text("")),
            otlp::attribute("int", OtlpValue::IntValue(0)),
            otlp::attribute("double", OtlpValue::DoubleValue(0.0)),
            otlp::attribute("bool", OtlpValue::BoolValue(false)),
        ];
        // All spans have the same attributes. Some exporters write the parent ids of equal attributes
        // as differences from the row before, and the receiver must add them up.
        let spans = (1..=3).map(|id| {
            let attributes = attributes.clone();
            Span { attributes, ..otlp::span([7; 16], id, 0, "defaults", NOW, 1_000) }
        });
        let file = file_of(&[otlp::request("shop", spans.collect())]);
        let seconds = (NOW / 1_000_000_000 - 10, NOW / 1_000_000_000 + 10);
        for exporter in EXPORTERS {
            send(&python, server.client(), exporter, file.path(), of_tenant(exporter), json!({}))
                .assert_ok(exporter, 1);
            for condition in [r#"text = """#, "int = 0", "double = 0.0", "bool = false"] {
                let query = format!("{{ span.{condition} }} | count() = 3");
                let found = wait(server.client().search(exporter, &query, seconds, 3)).json();
                assert_eq!(found["traces"].as_array().unwrap().len(), 1, "{exporter}: {query}");
            }
        }
    }

    /// The collector's exporter compresses with zstd unless told otherwise, and names the level in
    /// `grpc-encoding`, where gRPC's libraries know nothing of it.
    #[test]
    fn the_collectors_names_of_compression_are_known() {
        let python = tools::python();
        let server = Server::start(json!({}));
        let client = server.client();
        let file = tempfile::NamedTempFile::new().unwrap();
        let options =
            json!({ "exporter": "collector", "requests": dataset("genai"), "file": file.path() });
        run_python(&python, "otel_arrow.main()", &[&options.to_string()]);
        let encoded = std::fs::read(file.path()).unwrap();
        let mut messages = Vec::new();
        let mut rest = &encoded[..];
        while let Some((length, more)) = rest.split_first_chunk::<4>() {
            let (message, more) = more.split_at(u32::from_be_bytes(*length) as usize);
            messages.push(message);
            rest = more;
        }
        let http = reqwest::Client::builder().no_proxy().http2_prior_knowledge().timeout(PATIENCE);
        let http = http.build().unwrap();
        let sent = otlp::digests(otlp::requests("genai"));
        let mut findings = Findings::new();
        for encoding in ["zstdarrow1", "zstdarrow5", "zstdarrow10", "zstd", "gzip"] {
            let mut body = Vec::new();
            for message in &messages {
                let packed = match encoding {
                    "gzip" => gzip(message),
                    _ => zstd::encode_all(*message, 1).unwrap(),
                };
                body.push(1);
                body.extend((packed.len() as u32).to_be_bytes());
                body.extend(packed);
            }
            let request = http
                .post(format!("http://{}{METHOD}", client.addresses.otlp_grpc))
                .header("content-type", "application/grpc")
                .header("te", "trailers")
                .header("grpc-encoding", encoding)
                .header("x-scope-orgid", encoding)
                .body(body);
            let (head, answer) = wait(async {
                let response = request.send().await.unwrap();
                (response.headers().clone(), response.bytes().await.unwrap())
            });
            let mut statuses = Vec::new();
            let mut rest = &answer[..];
            while let Some((frame, more)) = rest.split_first_chunk::<5>() {
                assert_eq!(frame[0], 0, "nobody asked for compression");
                let length = u32::from_be_bytes(frame[1..].try_into().unwrap()) as usize;
                let (message, more) = more.split_at(length);
                let status = BatchStatus::decode(message).unwrap();
                statuses.push((status.batch_id, status.status_code));
                rest = more;
            }
            statuses.sort_unstable();
            let expected: Vec<_> = (0..messages.len() as i64).map(|id| (id, OK)).collect();
            assert_eq!(statuses, expected, "{encoding}: {head:?}");
            findings.within(encoding);
            truth::check_traces(&mut findings, client, encoding, &sent);
        }
        findings.finish();
    }

    #[test]
    fn bad_batches_are_answered_and_harm_no_others() {
        let python = tools::python();
        let server = Server::start(json!({}));
        let client = server.client();
        let requests: Vec<_> = otlp::requests("genai").take(4).collect();
        let mut findings = Findings::new();
        for damage in
            ["cut", "noise", "unknown_table", "other_signal", "no_schema", "no_spans", "nothing"]
        {
            findings.within(damage);
            let tenant = damage.replace('_', "-");
            let send = |more: Value| {
                let file = dataset("genai");
                send(&python, client, "collector", &file, of_tenant(&tenant), more)
            };
            let answers = send(json!({ "take": 4, "damage": [1, damage] }));
            println!("{damage}: {answers:?}");
            let of_batch = |id| answers.statuses.iter().find(|status| status.0 == id);
            findings.equal("the batch before", Some(OK), of_batch(0).map(|status| status.1));
            let refused = of_batch(1).map(|(_, code, message)| {
                // The message must be a sentence, not the name of an error.
                (*code, message.split_whitespace().count() > 3)
            });
            findings.equal("the bad batch", Some((INVALID_ARGUMENT, true)), refused);
            // The stream may end before later batches are stored. But each batch that was acknowledged
            // must be there.
            let taken = answers.statuses.iter().filter(|status| status.1 == OK);
            let taken = taken.map(|status| requests[status.0 as usize].clone());
            truth::check_traces(&mut findings, client, &tenant, &otlp::digests(taken));
            // The exporter begins a new stream.
            send(json!({ "take": 4 })).assert_ok(damage, 4);
            let all = otlp::digests(requests.iter().cloned());
            for id in all.keys() {
                let is_there = wait(client.trace(&tenant, *id)).is_some();
                findings.holds(&otlp::hex(id), is_there, || "not there after a new stream".into());
            }
        }
        findings.finish();
    }

    #[test]
    fn strangers_are_refused() {
        let python = tools::python();
        let keys = Keys::new();
        let asks_for_keys = Server::start(json!({ "access": { "key_file": keys.file() } }));
        let has_tenants = Server::start(json!({}));
        let bearer = |key: &str, tenant: &str| json!({ "authorization": format!("Bearer {key}"), "x-scope-orgid": tenant });
        let write = keys.of("own", "write");
        for (what, server, metadata, expected) in [
            ("no tenant", &has_tenants, json!({}), UNAUTHENTICATED),
            ("no key", &asks_for_keys, of_tenant("own"), UNAUTHENTICATED),
            ("a wrong key", &asks_for_keys, bearer("skein_unknown", "own"), UNAUTHENTICATED),
            ("no right", &asks_for_keys, bearer(keys.of("own", "read"), "own"), PERMISSION_DENIED),
            ("a foreign tenant", &asks_for_keys, bearer(write, "foreign"), PERMISSION_DENIED),
            ("a key", &asks_for_keys, bearer(write, "own"), OK),
        ] {
            let Answers { mut statuses, end } =
                send(&python, server.client(), "engine", &dataset("genai"), metadata, json!({}));
            // Either the stream is refused, or each batch, since each can name a tenant.
            if statuses.is_empty() {
                statuses.push((0, end.0, end.1));
            }
            for (_, code, message) in statuses {
                assert_eq!(
                    (code, message.is_empty()),
                    (expected, expected == OK),
                    "{what}: {message}"
                );
            }
        }
    }

    #[test]
    fn a_cluster_takes_otel_arrow() {
        let name = "a_cluster_takes_otel_arrow";
        let python = tools::python();
        let cluster =
            Processes::start(&["--ingesters", "2", "--queriers", "1", "--distributors", "1"]);
        let client = cluster.client();
        let sent = otlp::digests(otlp::requests("shellci").take(10));
        let requests = dataset("shellci");
        // The cluster has one tenant.
        send(&python, &client, "collector", &requests, json!({}), json!({ "take": 10 }))
            .assert_ok(name, 10);
        let spans =
            |id| wait(client.trace("", id)).map_or(0, |trace| otlp::canonical(&trace).len());
        until("all spans", PATIENCE, || sent.iter().all(|(id, found)| spans(*id) == found.len()));
        let mut findings = Findings::new();
        findings.within(name);
        truth::check_traces(&mut findings, &client, "", &sent);
        findings.finish();
    }
}
