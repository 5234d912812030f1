//! Usage adds up to the store, and a predicted saving agrees with the one that a second load measures.

use std::path::Path;

use serde_json::{Value, json};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{ArrayValue, any_value::Value as OtlpValue},
    trace::v1::{Span, span},
};
use skein_testkit::random::Random;

use super::{Overridden, START, printed, send, skein, sql, with_rules};
use crate::support::{
    harness::{Findings, Server, nothing_is_cut, seed},
    otlp::{self, attribute, of_value, text},
};

const TEAMS: [&str; 3] = ["web", "pay", "search"];
const SECOND_NANOS: u64 = 1_000_000_000;

/// The spans of a trace that is no health check.
const REQUEST_SPANS: u64 = 6;

fn request_span(random: &mut Random, team: &str, mut span: Span) -> Span {
    let items = (0..4).map(|_| of_value(text(&format!("sku-{}", random.below(100_000))))).collect();
    span.attributes = vec![
        attribute("http.route", text(&format!("/api/{}", random.below(9)))),
        attribute("user.id", text(&format!("u{}", random.below(300)))),
        attribute("items", OtlpValue::ArrayValue(ArrayValue { values: items })),
    ];
    if team == "pay" {
        let payload: String = (0..8).map(|_| format!("{:016x}", random.bits())).collect();
        span.attributes.push(attribute("debug.payload", text(&payload)));
    }
    span
}

/// Returns a trace for each of `seconds` after the start. Most are health checks of one span.
fn traffic(random: &mut Random, seconds: std::ops::Range<u64>) -> ExportTraceServiceRequest {
    let mut spans = [(); 3].map(|()| Vec::new());
    for second in seconds {
        let team = random.index(TEAMS.len());
        let trace = (u128::from(random.bits()) << 64 | u128::from(random.bits())).to_be_bytes();
        let root = random.bits() | 1;
        let start = START + second * SECOND_NANOS + random.below(1 << 20);
        if !random.one_in(4) {
            spans[team].push(otlp::span(
                trace,
                root,
                0,
                "GET /healthz",
                start,
                random.below(1 << 20),
            ));
            continue;
        }
        for step in 0..REQUEST_SPANS {
            let (id, parent) = if step == 0 { (root, 0) } else { (random.bits() | 1, root) };
            let start = start + step * random.below(1 << 20);
            let span = otlp::span(
                trace,
                id,
                parent,
                &format!("step {step}"),
                start,
                random.below(1 << 27),
            );
            spans[team].push(request_span(random, TEAMS[team], span));
        }
    }
    let mut request = ExportTraceServiceRequest::default();
    for (team, spans) in TEAMS.into_iter().zip(spans) {
        let mut own = otlp::request(&format!("{team}-api"), spans).resource_spans.remove(0);
        own.resource.as_mut().unwrap().attributes.push(attribute("team", text(team)));
        request.resource_spans.push(own);
    }
    request
}

fn bytes_below(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| bytes_below(&entry.unwrap().path())).sum(),
        Err(_) => std::fs::metadata(path).map_or(0, |file| file.len()),
    }
}

/// Returns the size of the tenant's blocks, index segments and manifest.
fn stored_bytes(server: &Server, tenant: &str) -> u64 {
    let folders = ["", "@catalog/periods", "@catalog/roots"];
    folders.iter().map(|folder| bytes_below(&server.blocks().join(folder).join(tenant))).sum()
}

fn sum(rows: &[Value], column: &str) -> u64 {
    rows.iter().map(|row| row[column].as_u64().unwrap()).sum()
}

#[test]
fn predicted_savings_are_within_15_percent_of_a_second_load() {
    let request = traffic(&mut Random::new(seed("predicted_savings")), 0..1_500);
    let without =
        |key: &str| json!({ "name": "r", "action": "drop_attributes", "attributes": [key] });
    let dropping = |filter: &str| json!({ "name": "r", "action": "drop_span", "filter": filter });
    // The tenant, its rule, and the row of the usage that stands for the same.
    let cases = [
        ("attribute", without("debug.payload"), "attribute", "span.debug.payload"),
        ("array", without("items"), "attribute", "span.items"),
        ("name", dropping(r#"{ name = "GET /healthz" }"#), "name", "GET /healthz"),
        ("team", dropping(r#"{ resource.team = "web" }"#), "resource.team", "web"),
    ];
    let entries = cases.iter().map(|(tenant, rule, ..)| (*tenant, with_rules(json!([rule]))));
    let overridden = Overridden::start(&entries.collect(), nothing_is_cut());
    let client = overridden.client();
    send(client, "all", &request);
    cases.iter().for_each(|(tenant, ..)| send(client, tenant, &request));
    client.run_indexing();
    let all = stored_bytes(&overridden.server, "all");
    let mut findings = Findings::new();
    for (tenant, _, grouping, value) in cases {
        findings.within(tenant);
        let measured = (all - stored_bytes(&overridden.server, tenant)) as f64;
        let usage = sql(client, "all", &format!("SELECT * FROM usage('{grouping}')"));
        findings.equal("the sum of the parts", all, sum(&usage, "stored_bytes"));
        let row = usage.iter().find(|row| row["value"] == value).unwrap();
        let arguments =
            ["intake", "try", "--rule", row["rule"].as_str().unwrap(), "--format", "json"];
        let trial: Value =
            serde_json::from_str(&printed(&skein(client, "all", &arguments), 0)).unwrap();
        findings.equal("the matches", &row["spans"], &trial[0]["matched_spans"]);
        for (what, predicted) in
            [("usage", &row["stored_bytes"]), ("trial", &trial[0]["saved_bytes"])]
        {
            let ratio = predicted.as_f64().unwrap() / measured;
            println!("{tenant}: {what} predicts {ratio:.3} of {measured} bytes");
            findings.holds(what, (0.85..1.15).contains(&ratio), || {
                format!("{predicted} for {measured}")
            });
        }
    }
    findings.finish();
}

/// Returns the spans of a service, each with a `value` under `key`.
fn with_values(
    random: &mut Random,
    service: &str,
    key: &str,
    value: fn(&mut Random) -> String,
) -> ExportTraceServiceRequest {
    let spans = (0..200).map(|_| {
        let trace = (u128::from(random.bits()) << 64 | 1).to_be_bytes();
        let attributes = vec![attribute(key, text(&value(random)))];
        Span { attributes, ..otlp::span(trace, random.bits() | 1, 0, "op", START, 9) }
    });
    otlp::request(service, spans.collect())
}

#[test]
fn large_values_are_charged_by_how_they_compress() {
    const WORDS: [&str; 8] = ["the", "order", "was", "shipped", "to", "warehouse", "red", "price"];
    let noise = |random: &mut Random| -> String {
        (0..1_200).map(|_| char::from(b'0' + random.below(64) as u8)).collect()
    };
    let prose = |random: &mut Random| -> String {
        (0..300).map(|_| WORDS[random.index(WORDS.len())]).collect::<Vec<_>>().join(" ")
    };
    let mut random = Random::new(seed("large_values_are_charged"));
    let server = Server::start(nothing_is_cut());
    let client = server.client();
    let uploads = with_values(&mut random, "uploads", "body", noise);
    send(client, "uploads", &uploads);
    for key in ["prompt", "body"] {
        let chat = with_values(&mut random, "chat", key, prose);
        send(client, key, &uploads);
        send(client, key, &chat);
    }
    client.run_indexing();
    let alone = stored_bytes(&server, "uploads") as f64;
    for (tenant, grouping, value) in [
        ("prompt", "service", "uploads"),
        ("prompt", "attribute", "span.body"),
        ("body", "service", "uploads"),
    ] {
        let usage = sql(client, tenant, &format!("SELECT * FROM usage('{grouping}')"));
        assert_eq!(usage[0]["value"], value, "{tenant}: {usage:?}");
        let ratio = usage[0]["stored_bytes"].as_f64().unwrap() / alone;
        assert!((0.85..1.15).contains(&ratio), "{tenant}: {alone} alone, but {usage:?}");
    }
}

#[test]
fn an_event_attribute_is_not_charged_for_the_times_of_events() {
    let mut random = Random::new(seed("an_event_attribute_is_not_charged"));
    // A time takes over three bytes, and the attribute one.
    let event = |random: &mut Random| span::Event {
        time_unix_nano: START + random.below(1 << 28),
        name: "retry".to_owned(),
        attributes: vec![attribute("shard", text(&format!("s{}", random.below(256))))],
        ..span::Event::default()
    };
    let mut spans: Vec<Span> = Vec::new();
    for _ in 0..1_500 {
        let trace = (u128::from(random.bits()) << 64 | 1).to_be_bytes();
        let events = (0..20).map(|_| event(&mut random)).collect();
        spans.push(Span { events, ..otlp::span(trace, 1, 0, "op", START, 1 << 28) });
    }
    let server = Server::start(nothing_is_cut());
    let client = server.client();
    send(client, "with", &otlp::request("shop", spans.clone()));
    for event in spans.iter_mut().flat_map(|own| &mut own.events) {
        event.attributes.clear();
    }
    send(client, "without", &otlp::request("shop", spans));
    client.run_indexing();
    let measured = (stored_bytes(&server, "with") - stored_bytes(&server, "without")) as f64;
    let rows = sql(client, "with", "SELECT * FROM usage('attribute') WHERE value = 'event.shard'");
    let ratio = rows[0]["stored_bytes"].as_f64().unwrap() / measured;
    assert!((0.85..1.15).contains(&ratio), "{measured} measured, but {rows:?}");
}

#[test]
fn usage_and_trials_count_each_span_of_a_time_range_in_every_state() {
    let mut random = Random::new(seed("usage_and_trials_count_each_span"));
    let server = Server::start(nothing_is_cut());
    let client = server.client();
    send(client, "shop", &traffic(&mut random, 0..400));
    client.run_indexing();
    send(client, "shop", &traffic(&mut random, 400..700));
    client.flush();
    send(client, "shop", &traffic(&mut random, 700..900));

    let first = START / SECOND_NANOS;
    for (start, end) in [(0, 900), (100, 800), (450, 460)] {
        let times = format!("{}, {}", first + start, first + end);
        let counted = format!(
            "SELECT \"resource.team\" AS value, count(*) AS spans FROM spans WHERE trace_start_time >= to_timestamp({}) \
             AND trace_start_time < to_timestamp({}) GROUP BY 1 ORDER BY 1",
            first + start,
            first + end
        );
        let counted = sql(client, "shop", &counted);
        let usage = format!("SELECT value, spans FROM usage('resource.team', {times}) ORDER BY 1");
        assert_eq!(sql(client, "shop", &usage), counted, "{start} to {end}");
        let rule = "[{ name: r, action: drop_span, filter: ''{ }'' }]";
        let trial = sql(client, "shop", &format!("SELECT * FROM try_rules('{rule}', {times})"));
        assert_eq!(trial[0]["matched_spans"], sum(&counted, "spans"));
    }

    let whole = sql(client, "shop", "SELECT * FROM usage('service')");
    let sample = sql(client, "shop", "SELECT * FROM usage('service', NULL, NULL, 1000)");
    assert_eq!((&whole[0]["sampled"], &sample[0]["sampled"]), (&json!(false), &json!(true)));
    assert_eq!(sum(&sample, "stored_bytes"), sum(&whole, "stored_bytes"));
    assert!(sum(&sample, "spans").abs_diff(sum(&whole, "spans")) <= 2);
    assert_eq!((&whole[0]["value"], &sample[0]["value"]), (&json!("pay-api"), &json!("pay-api")));

    let roots = sql(client, "shop", "SELECT count(*) AS n FROM spans WHERE name = 'step 0'");
    let rule = r#"{ name: roots, action: drop_span, filter: '{ name = "step 0" }' }"#;
    let report = printed(&skein(client, "shop", &["intake", "try", "--rule", rule]), 0);
    let orphans = sum(&roots, "n") * (REQUEST_SPANS - 1);
    assert!(
        report
            .replace(',', "")
            .contains(&format!("roots would leave {orphans} spans without a parent")),
        "{report}"
    );
    let table = printed(&skein(client, "shop", &["usage", "--by", "attribute"]), 0);
    assert!(table.contains("span.debug.payload") && table.contains("Not flushed yet"), "{table}");
}

#[test]
fn a_small_sample_has_the_few_spans_with_many_bytes() {
    let mut random = Random::new(seed("a_small_sample_has_the_few_spans"));
    let server = Server::start(nothing_is_cut());
    let client = server.client();
    let dumps = (0..4).map(|_| {
        let trace = (u128::from(random.bits()) << 64 | 1).to_be_bytes();
        let dump: String = (0..24_000).map(|_| char::from(b'0' + random.below(64) as u8)).collect();
        let attributes = vec![attribute("dump", text(&dump))];
        Span { attributes, ..otlp::span(trace, 1, 0, "nightly", START, 9) }
    });
    let batch = otlp::request("batch", dumps.collect());
    send(client, "alone", &batch);
    send(client, "shop", &batch);
    send(client, "shop", &traffic(&mut random, 0..1_200));
    client.run_indexing();
    let alone = stored_bytes(&server, "alone") as f64;
    for (grouping, value) in [("service", "batch"), ("attribute", "span.dump")] {
        let rows =
            sql(client, "shop", &format!("SELECT * FROM usage('{grouping}', NULL, NULL, 200)"));
        let row = rows.iter().find(|row| row["value"] == value).expect(value);
        assert_eq!((&row["sampled"], &row["spans"]), (&json!(true), &json!(4)), "{row}");
        let ratio = row["stored_bytes"].as_f64().unwrap() / alone;
        assert!((0.75..1.25).contains(&ratio), "{alone} alone, but {row}");
    }

    let rows = sql(client, "shop", "SELECT rule FROM usage('resource.team') WHERE value IS NULL");
    let rule = rows[0]["rule"].as_str().unwrap().replace('\'', "''");
    let trial = sql(client, "shop", &format!("SELECT * FROM try_rules('[{rule}]')"));
    assert_eq!(trial[0]["matched_spans"], 4, "{rule} drops the spans without a team");
    let table = printed(&skein(client, "shop", &["usage", "--by", "resource.team"]), 0);
    assert!(table.contains("usage --by name") && !table.contains("drop_span"), "{table}");
}
