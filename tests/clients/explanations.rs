//! The command line and MCP explain a shop whose payments begin to fail: what has changed, what the
//! failures have in common, where a message went, and why an answer is empty.

mod advice;
mod conversations;
mod mcp;
mod traces;

use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};
use skein_proto::otlp::{
    common::v1::any_value,
    trace::v1::{Span, Status, span::SpanKind},
};
use skein_testkit::shop::{Shop, TENANT};

use crate::clients::cli::{stderr, stdout};
use crate::support::harness::{self, wait};
use crate::support::otlp;

const MILLI: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MILLI;
/// 2023-11-14 22:00:00 UTC.
const START: u64 = 1_699_999_200 * SECOND;
const WINDOW: [&str; 4] = ["--start", "2023-11-14 22:00", "--end", "2023-11-14 22:10"];
/// The shop has two orders per second for ten minutes.
const ORDERS: u64 = 1_200;
/// From the middle of this time on, every third payment goes to a new version, and fails.
const FAILURES: u64 = ORDERS / 6;
const FAILED_PAYMENTS: &str = r#"{ resource.service.name = "payments" && status = error }"#;
const CAUSE: &str = r#"resource.service.version = "1.5.0""#;

fn trace_id(number: u64) -> [u8; 16] {
    (u128::from(number + 1)).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835).to_be_bytes()
}

fn failed(span: Span, code: i64) -> Span {
    let mut span = Span { status: Some(Status { code: 2, message: String::new() }), ..span };
    let code = otlp::attribute("http.response.status_code", any_value::Value::IntValue(code));
    span.attributes.push(code);
    span
}

fn empty_shop(mut overlay: Value) -> Shop {
    harness::merge(
        &mut overlay,
        json!({ "query_frontend": { "mcp_server": { "enabled": true } } }),
    );
    Shop::start(overlay)
}

fn start_shop() -> Shop {
    let shop = empty_shop(json!({}));
    let (mut orders, mut old, mut new) = (Vec::new(), Vec::new(), Vec::new());
    for number in 0..ORDERS {
        let span = |id: u64, name: &str, kind: SpanKind| {
            let start = START + number * SECOND / 2 + id * MILLI;
            let length = (30 - 2 * id + number % 7) * MILLI;
            Span {
                kind: kind as i32,
                ..otlp::span(trace_id(number), id, id - 1, name, start, length)
            }
        };
        let mut order = span(1, "POST /orders", SpanKind::Server);
        order.attributes = vec![
            otlp::attribute("region", otlp::text(["east", "west"][number as usize % 2])),
            otlp::attribute("url.path", otlp::text(&format!("/orders/{number:04}/pay"))),
        ];
        let call = span(2, "POST", SpanKind::Client);
        let payment = span(3, "POST /charge", SpanKind::Server);
        if number >= ORDERS / 2 && number % 3 == 0 {
            orders.extend([failed(order, 502), failed(call, 500)]);
            new.push(failed(payment, 500));
        } else {
            orders.extend([order, call]);
            old.push(payment);
        }
    }
    shop.send(&otlp::request("orders", orders));
    for (version, spans) in [("1.4.0", old), ("1.5.0", new)] {
        let mut request = otlp::request("payments", spans);
        let resource = request.resource_spans[0].resource.as_mut().unwrap();
        resource.attributes.push(otlp::attribute("service.version", otlp::text(version)));
        shop.send(&request);
    }
    shop
}

/// Runs a command with the options that name the server and the tenant.
#[track_caller]
fn run(shop: &Shop, arguments: &[&str]) -> Output {
    let url = format!("http://{}", shop.client().addresses.http);
    let output =
        crate::clients::cli::run(&[arguments, &["--url", &url, "--tenant", TENANT]].concat());
    assert!(output.status.success(), "{arguments:?}: {}", stderr(&output));
    output
}

#[track_caller]
fn in_window(shop: &Shop, arguments: &[&str]) -> String {
    stdout(&run(shop, &[arguments, &WINDOW].concat()))
}

/// Checks that the cause is the first thing in common, and that the code counts as a symptom.
#[track_caller]
fn check_ranking(text: &str) {
    let (common, failure) = text.split_once("How they fail").unwrap_or_else(|| panic!("{text}"));
    let lines: Vec<&str> = common.lines().collect();
    assert_eq!(lines[0], "What they have in common", "{text}");
    assert!(lines[2].starts_with("   100 %") && lines[2].contains(CAUSE), "{text}");
    assert!(!common.contains("status") && !common.contains("region"), "{text}");
    assert!(failure.contains("span.http.response.status_code = 500"), "{text}");
}

#[test]
fn changes_name_the_origin_and_print_commands_that_work() {
    let shop = start_shop();
    let text = in_window(&shop, &["changes"]);
    let heading = "1 incident from 2023-11-14 22:00:00 to 22:10:00 UTC, in 3,600 spans\n";
    assert!(text.starts_with(heading), "{text}");
    assert!(text.contains("1. payments · POST /charge: errors since 22:0"), "{text}");
    assert!(text.contains(&format!("in common   {CAUSE} (100 %, others 0 %)")), "{text}");
    assert!(text.contains(&format!("impact      {FAILURES} of ")), "{text}");
    assert!(text.contains("release     payments 1.5.0 (was 1.4.0) at 22:05:00"), "{text}");
    assert!(text.contains("affects     orders · POST /orders"), "{text}");

    let pasted = |command: &str| {
        let output =
            Command::new("sh").args(["-c", command]).stdin(Stdio::null()).output().unwrap();
        assert!(output.status.success(), "{command}: {}", stderr(&output));
        stdout(&output)
    };
    let commands: Vec<&str> = text.lines().filter(|line| line.contains(" --url ")).collect();
    let [trace, query] = commands[..] else { panic!("{text}") };
    assert!(pasted(trace).contains("✗ payments · POST /charge"), "{trace}");
    assert!(pasted(query).contains("POST /charge"), "{query}");
    check_ranking(&pasted(&format!("{query} --why")));

    let json: Value =
        serde_json::from_str(&in_window(&shop, &["changes", "--format=json"])).unwrap();
    let window = [("start", "2023-11-14T22:00:00Z"), ("end", "2023-11-14T22:10:00Z")];
    assert_eq!(json, wait(shop.client().get(TENANT, "/api/changes", &window)).json());
    let csv = in_window(&shop, &["changes", "--format=csv", "--service=payments"]);
    assert!(csv.starts_with("service,operation,kind,"), "{csv}");
    assert!(csv.lines().nth(1).unwrap().starts_with("payments,POST /charge,errors,"), "{csv}");
    assert_eq!(in_window(&shop, &["changes", "--format=jsonl", "--service=it's"]), "");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("incidents.parquet");
    in_window(&shop, &["changes", "-o", file.to_str().unwrap()]);
    let file = std::fs::File::open(file).unwrap();
    let parquet = parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder::try_new(file);
    assert_eq!(parquet.unwrap().metadata().file_metadata().num_rows(), 1);
    let cut = in_window(&shop, &["changes", "--limit=0"]);
    assert!(cut.ends_with("1 less important incident left out: --limit 1 shows more\n"), "{cut}");

    // Silence must not be mistaken for health if the time or the name is wrong.
    let now = run(&shop, &["changes"]);
    assert!(stdout(&now).starts_with("no spans from "), "{}", stdout(&now));
    let hour = "--start '2023-11-14 21:10:00' --end '2023-11-14 22:10:00'";
    assert!(stderr(&now).contains(hour), "{}", stderr(&now));
    let typo = stderr(&run(&shop, &[&["changes", "--service=payment"][..], &WINDOW].concat()));
    assert!(typo.contains("did you mean \"payments\"?"), "{typo}");
    let quiet = run(&shop, &["changes", "--start=2023-11-14 22:00", "--end=2023-11-14 22:04"]);
    assert!(stdout(&quiet).starts_with("nothing has changed from "), "{}", stdout(&quiet));
    assert_eq!(stderr(&quiet), "");
}

#[test]
fn comparisons_show_the_ranking_of_the_server() {
    let shop = start_shop();
    let why = in_window(&shop, &["query", FAILED_PAYMENTS, "--why"]);
    check_ranking(&why);
    let counts = format!("{FAILURES} traces selected, compared with 1,000 others");
    assert!(why.contains(&counts), "{why}");
    let compare = r#"{ resource.service.name = "payments" } | compare({ status = error })"#;
    check_ranking(&in_window(&shop, &["query", compare]));
    let east = in_window(
        &shop,
        &["query", FAILED_PAYMENTS, "--why", "--against", r#"{ .region = "east" }"#],
    );
    assert!(east.contains("compared with 500 others"), "{east}");

    let (start, end) = (START + 300 * SECOND, START + 600 * SECOND);
    let later =
        in_window(&shop, &["query", &format!("{{ }} | compare({{ }}, 10, {start}, {end})")]);
    assert!(later.contains(CAUSE), "{later}");

    let json = in_window(&shop, &["query", FAILED_PAYMENTS, "--why", "--format=json"]);
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["differences"][0]["condition"], CAUSE);
    let ranking = in_window(&shop, &["query", FAILED_PAYMENTS, "--why", "--format=csv"]);
    let first = ranking.lines().nth(1).unwrap();
    assert!(first.starts_with("common,resource.service.version,1.5.0,"), "{ranking}");
    let counts = in_window(&shop, &["query", compare, "--format=csv"]);
    assert!(counts.contains("\nresource.service.version,1.5.0,200.0,0.0,1.0,0.0\n"), "{counts}");

    let typo =
        run(&shop, &[&["query", r#"{ name = "POST /chrage" }"#, "--why"][..], &WINDOW].concat());
    assert_eq!(stdout(&typo), "nothing to compare: no trace is selected\n");
    assert!(stderr(&typo).contains("did you mean \"POST /charge\"?"), "{}", stderr(&typo));
    let metric = stderr(&crate::clients::cli::run(&["query", "{ } | rate()", "--why"]));
    assert!(metric.contains("--why is for searches"), "{metric}");
}
