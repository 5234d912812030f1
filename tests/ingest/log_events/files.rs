//! `skein load` sends the log records in a collector's files.

use prost::Message;
use skein_testkit::shop::Shop;

use super::*;

fn spans_file(span: &Span) -> Vec<u8> {
    otlp::request("shop", vec![span.clone()]).encode_to_vec()
}

/// Loads files with these contents. Returns whether that succeeds, and all that is printed.
fn load(shop: &Shop, options: &[&str], contents: &[&[u8]]) -> (bool, String) {
    let dir = tempfile::tempdir().unwrap();
    let mut command = shop.command(&[&["load"], options].concat());
    for (number, content) in contents.iter().enumerate() {
        let path = dir.path().join(number.to_string());
        std::fs::write(&path, content).unwrap();
        command.arg(path);
    }
    let output = command.output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.success(), printed)
}

#[test]
fn log_records_in_files_become_events() {
    let shop = Shop::start(settings());
    let grpc = format!("--endpoint=grpc://{}", shop.client().addresses.otlp_grpc);
    for (number, options) in [(1, vec![]), (2, vec![grpc.as_str()])] {
        let span = otlp::span(trace_id(number), 1, 0, "GET", START, 9);
        let lines =
            [logs(&[warning(&span, "first")]), logs(&[warning(&span, "second")])].join(&b'\n');
        let protobuf = to_protobuf(&logs(&[warning(&span, "third")])).unwrap();
        let (is_loaded, printed) = load(&shop, &options, &[&lines, &protobuf]);
        assert!(is_loaded && printed.contains("3 log records"), "{printed}");
        assert!(load(&shop, &options, &[&spans_file(&span)]).0);
        assert_eq!(stored(shop.client(), &span).len(), 3);
    }
}

#[test]
fn shifted_records_follow_their_spans_and_large_requests_are_divided() {
    let shop = Shop::start(settings());
    let span = otlp::span(trace_id(1), 1, 0, "GET", START, 9);
    let records = ["a", "b", "c"].map(|letter| warning(&span, &letter.repeat(1_500_000)));
    let records = to_protobuf(&logs(&records)).unwrap();
    let (is_loaded, printed) = load(&shop, &["--shift-to-now"], &[&spans_file(&span), &records]);
    assert!(is_loaded && printed.contains("1 span and 3 log records in 3 requests"), "{printed}");
    let statement = "SELECT count(*) FROM events WHERE time > now() - INTERVAL '1 hour'";
    assert_eq!(shop.succeed(&["sql", "--format", "csv", statement]).lines().last(), Some("3"));
}

#[test]
fn a_server_without_log_events_still_gets_the_spans() {
    let shop = Shop::start(json!({}));
    let span = otlp::span(trace_id(1), 1, 0, "GET", START, 9);
    let records = logs(&[warning(&span, "late")]);
    for (files, is_success) in
        [(vec![&records[..]], false), (vec![&records[..], &spans_file(&span)], true)]
    {
        let (is_loaded, printed) = load(&shop, &[], &files);
        assert_eq!(is_loaded, is_success, "{printed}");
        assert!(printed.contains("ingestion.log_events.enabled"), "{printed}");
    }
    assert!(stored(shop.client(), &span).is_empty());
}
