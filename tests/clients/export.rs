//! `skein export --format parquet`, and the import of its files over Arrow Flight.

use std::path::Path;

use proptest::{
    strategy::{Strategy, ValueTree},
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;
use skein_testkit::effort::sample_or_all;

use crate::{
    clients::cli,
    ingest::otel_arrow::Samples,
    support::{
        harness::{Client, Compression, Server, Transport, nothing_is_cut, seed, wait},
        otlp,
        tools::{python, run_python},
    },
};

fn send(client: &Client, request: &ExportTraceServiceRequest) {
    wait(client.send(Transport::Grpc, Compression::None, "shop", request)).unwrap();
}

/// Exports the tenant `shop`. Returns the standard output and the standard error.
fn export(client: &Client, to: &Path, more: &[&str]) -> String {
    let (url, to) = (format!("--url={}", client.addresses.http), format!("--to={}", to.display()));
    let arguments = ["export", "--format=parquet", "--tenant=shop", url.as_str(), to.as_str()];
    let output = cli::run(&[&arguments[..], more].concat());
    assert!(output.status.success(), "{}", cli::stderr(&output));
    format!("{}{}", cli::stdout(&output), cli::stderr(&output))
}

/// Stores `requests` in indexed blocks, unindexed blocks and live spans. Exports them, imports the
/// files into another tenant, and compares every trace.
fn round_trip(python: &Path, requests: Vec<ExportTraceServiceRequest>) {
    let (server, dir) = (Server::start(nothing_is_cut()), tempfile::tempdir().unwrap());
    let client = server.client();
    for phase in 0..3 {
        requests.iter().skip(phase).step_by(3).for_each(|request| send(client, request));
        match phase {
            0 => client.run_indexing(),
            1 => client.flush(),
            _ => {}
        }
    }
    export(client, dir.path(), &[]);
    let (grpc, files) = (client.addresses.grpc.to_string(), dir.path().join("shop"));
    let rows = run_python(python, include_str!("export.py"), &[&grpc, files.to_str().unwrap()]);
    let mut spans = 0;
    for id in otlp::digests(requests.into_iter()).into_keys() {
        let original = wait(client.trace("shop", id)).unwrap();
        let copy = wait(client.trace("copy", id)).unwrap_or_default();
        otlp::assert_same(&otlp::hex(&id), &original, &copy);
        spans += otlp::canonical(&original).len();
    }
    assert_eq!(rows.trim(), spans.to_string(), "the files have each span once");
}

#[test]
fn a_repeated_export_writes_only_missing_and_grown_files() {
    /// 2023-11-15T00:00:00Z.
    const MIDNIGHT: u64 = 1_700_006_400_000_000_000;
    let request = |id: u64, start: u64| {
        otlp::request("shop", vec![otlp::span([1; 16], id, 0, "GET", start, 10)])
    };
    let (server, dir) = (Server::start(nothing_is_cut()), tempfile::tempdir().unwrap());
    let check = |client: &Client, more: &[&str], expected: &str| {
        let printed = export(client, dir.path(), more);
        assert!(printed.contains(expected), "{printed} lacks {expected}");
    };
    let client = server.client();
    send(client, &request(1, MIDNIGHT - 1));
    send(client, &request(2, MIDNIGHT));
    check(client, &["--start=2023-11-15 00:30"], "wrote 1 span to 1 file; 0 files");
    assert!(dir.path().join("shop/date=2023-11-15/00.parquet").is_file());
    check(client, &[], "wrote 1 span to 1 file; 1 file up");
    assert!(dir.path().join("shop/date=2023-11-14/23.parquet").is_file());
    client.run_indexing();
    check(client, &[], "wrote 0 spans to 0 files; 2 files");
    send(client, &request(3, MIDNIGHT + 1));
    check(client, &[], "wrote 2 spans to 1 file; 1 file up");
    // A server that has lost spans, as through retention, must not shrink the export.
    let smaller = Server::start(nothing_is_cut());
    send(smaller.client(), &request(2, MIDNIGHT));
    check(smaller.client(), &[], "kept 1 file");
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn every_recording_survives_export_and_import() {
        let python = python();
        let count: usize = sample_or_all(6, usize::MAX);
        let requests = otlp::DATASETS.into_iter().flat_map(|name| otlp::requests(name).take(count));
        round_trip(&python, requests.collect());
    }

    #[test]
    fn arbitrary_otlp_survives_export_and_import() {
        let name = "arbitrary_otlp_survives_export_and_import";
        let python = python();
        let mut bytes = [0u8; 32];
        bytes[..8].copy_from_slice(&seed(name).to_le_bytes());
        let random = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
        let mut runner = TestRunner::new_with_rng(Config::default(), random);
        let mut tagged = otlp::span([0xdd; 16], 1, 0, "keys that look like tags", 1, 1);
        tagged.attributes = vec![otlp::attribute("$bytes", otlp::text("00"))];
        let mut requests =
            vec![Samples::everything([0xee; 16]), otlp::request("shop", vec![tagged])];
        for _ in 0..40 {
            let request = Samples::any_request().new_tree(&mut runner).unwrap().current();
            requests.push(Samples::made_unique(request));
        }
        round_trip(&python, requests);
    }
}
