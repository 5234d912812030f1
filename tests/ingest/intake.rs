//! Ingestion rules and usage.
//!
//! | module | proves |
//! |---|---|
//! | this one | rules add up and are reloaded; filters agree with searches; hashes; `/usage_metrics` |
//! | `planted` | spans with secrets in every place, and a sender for each protocol |
//! | `secrets` | no file, object, metric or log line has these secrets |
//! | `savings` | usage adds up to the store, and predicted savings agree with a second load |

mod planted;
mod savings;
mod secrets;

use std::{
    collections::BTreeSet,
    process::{Command, Output},
    sync::Arc,
};

use serde_json::{Value, json};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::any_value::Value as OtlpValue,
    trace::v1::{Span, Status, span},
};
use skein_testkit::random::Random;
use tempfile::TempDir;

use crate::support::{
    harness::{self, Client, Compression, PATIENCE, Server, Transport, merge, until, wait},
    otlp::{self, attribute, text},
};

const START: u64 = 1_767_225_600_000_000_000;
const HASH_KEY: &str = "a-hash-key-that-no-page-shows";

/// A server with an overrides file.
struct Overridden {
    server: Server,
    dir: Arc<TempDir>,
}

impl Overridden {
    fn start(entries: &Value, mut settings: Value) -> Self {
        let dir = Arc::new(TempDir::new().unwrap());
        write_overrides(&dir, entries);
        let file = dir.path().join("overrides.yaml");
        let overrides =
            json!({ "per_tenant_override_config": file, "per_tenant_override_period": "100ms" });
        merge(&mut settings, json!({ "overrides": overrides }));
        Self { server: Server::start_in(dir.clone(), settings), dir }
    }

    fn client(&self) -> &Client {
        self.server.client()
    }
}

fn write_overrides(dir: &TempDir, entries: &Value) {
    let next = dir.path().join("next.yaml");
    std::fs::write(&next, json!({ "overrides": entries }).to_string()).unwrap();
    std::fs::rename(next, dir.path().join("overrides.yaml")).unwrap();
}

fn with_rules(rules: Value) -> Value {
    json!({ "ingestion": { "rules": rules } })
}

fn send(client: &Client, tenant: &str, request: &ExportTraceServiceRequest) {
    wait(client.send(Transport::HttpProtobuf, Compression::None, tenant, request)).unwrap();
}

fn sql(client: &Client, tenant: &str, statement: &str) -> Vec<Value> {
    let headers = [
        ("X-Scope-OrgID", tenant),
        ("Content-Type", "application/json"),
        ("Accept", "application/json"),
    ];
    let body = json!({ "query": statement }).to_string().into_bytes();
    let reply = wait(client.request("POST", "/api/sql", &[], &headers, body));
    assert_eq!(reply.status, 200, "{statement}: {}", reply.text());
    reply.json().as_array().unwrap().clone()
}

/// Runs a command against a server.
fn skein(client: &Client, tenant: &str, arguments: &[&str]) -> Output {
    let url = format!("http://{}", client.addresses.http);
    let server = ["--url", url.as_str(), "--tenant", tenant];
    Command::new(harness::binary()).args(arguments).args(server).output().unwrap()
}

/// Returns the output of a command that must end with `code`.
fn printed(output: &Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn span_with(trace: u8, attributes: &[(&str, &str)]) -> Span {
    let attributes = attributes.iter().map(|(key, value)| attribute(key, text(value))).collect();
    Span { attributes, ..otlp::span([trace; 16], 1, 0, "GET", START, 9) }
}

/// Sends a span with these attributes, and returns those that are stored.
fn stored_attributes(
    client: &Client,
    tenant: &str,
    trace: u8,
    attributes: &[(&str, &str)],
) -> Vec<String> {
    send(client, tenant, &otlp::request("shop", vec![span_with(trace, attributes)]));
    let found = wait(client.trace(tenant, [trace; 16])).unwrap();
    let all = &found[0].scope_spans[0].spans[0].attributes;
    let mut keys: Vec<String> = all.iter().map(|pair| pair.key.clone()).collect();
    keys.sort();
    keys
}

fn dropping(name: &str, key: &str) -> Value {
    json!({ "name": name, "action": "drop_attributes", "attributes": [key] })
}

#[test]
fn rules_add_up_and_a_wrong_file_keeps_the_previous_ones() {
    let entries = |own: Value| {
        json!({
            "*": with_rules(json!([dropping("star", "b")])),
            "limited": { "read": { "max_search_duration": "1h" } },
            "own": with_rules(own),
        })
    };
    let settings = json!({ "overrides": {
        "defaults": with_rules(json!([dropping("default", "a")])),
        "user_configurable_overrides": { "enabled": true },
    } });
    let skein = Overridden::start(&entries(json!([dropping("star", "c")])), settings);
    let client = skein.client();
    let all = [("a", "1"), ("b", "1"), ("c", "1")];
    assert_eq!(stored_attributes(client, "other", 1, &all), ["c"]);
    assert_eq!(stored_attributes(client, "limited", 1, &all), ["c"]);
    assert_eq!(stored_attributes(client, "own", 1, &all), ["b"], "the same name replaces a rule");
    assert_eq!(client.metric("skein_ingest_rule_values_total"), Some(6.0));
    assert_eq!(client.metric("skein_ingest_rule_spans_total"), Some(6.0));

    let headers = [("X-Scope-OrgID", "own"), ("If-Match", "0")];
    let body = with_rules(json!([])).to_string().into_bytes();
    assert_eq!(wait(client.request("POST", "/api/overrides", &[], &headers, body)).status, 400);

    write_overrides(&skein.dir, &entries(json!([{ "name": "star", "action": "drop_attributes" }])));
    let is_loaded = || client.metric("tempo_runtime_config_last_reload_successful") == Some(1.0);
    until("a failed reload", PATIENCE, || !is_loaded());
    assert_eq!(stored_attributes(client, "own", 2, &all), ["b"]);

    write_overrides(&skein.dir, &entries(json!([dropping("more", "c")])));
    until("a reload", PATIENCE, is_loaded);
    until("the new rules", PATIENCE, || {
        wait(client.get("own", "/api/intake/rules", &[])).text().contains("more")
    });
    assert_eq!(stored_attributes(client, "own", 3, &all), [""; 0]);
}

#[test]
fn a_wrong_rule_fails_the_start_and_is_named() {
    let dir = TempDir::new().unwrap();
    for (rule, expected) in [
        ("action: drop_span", "needs a filter"),
        ("action: drop_span, filter: { name = x }", "put the filter in quotes"),
        ("action: drop_span, filter: '{ } | count() > 1'", "one spanset filter"),
        ("action: drop_span, filter: '{ span:childCount = 0 }'", "depends on other spans"),
        ("action: drop, attributes: [a]", "unknown variant `drop`"),
        ("action: redact, detector: email, atributes: [a]", "unknown field `atributes`"),
        ("action: redact, pattern: '('", "invalid pattern"),
        ("action: hash, attributes: [a]", "needs a key"),
        ("action: hash, attributes: [a], key: ''", "environment variable"),
        ("action: hash, attributes: [a], key: secret", "at least 16 characters"),
        ("action: hash, attributes: [a], key: '${A_VARIABLE_WITH_THE_KEY}'", "-config.expand-env"),
    ] {
        let text = format!(
            "overrides: {{ defaults: {{ ingestion: {{ rules: [{{ name: r, {rule} }}] }} }} }}"
        );
        std::fs::write(dir.path().join("skein.yaml"), text).unwrap();
        let mut command = Command::new(harness::binary());
        command.args(["-config.file=skein.yaml", "-config.verify"]).current_dir(dir.path());
        let output = command.output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        let is_named = error.contains("rule 'r'") && error.contains(expected);
        assert!(
            !output.status.success() && is_named && !error.contains("secret"),
            "{rule}: {error}"
        );
    }
}

#[test]
fn a_hashed_value_is_found_by_its_hash_and_no_page_shows_the_key() {
    let rule =
        json!({ "name": "users", "action": "hash", "attributes": ["user.id"], "key": HASH_KEY });
    let settings = json!({ "overrides": { "defaults": with_rules(json!([rule])) } });
    let overridden = Overridden::start(&json!({ "shop": with_rules(json!([rule])) }), settings);
    let client = overridden.client();
    let mut as_number = span_with(2, &[]);
    as_number.attributes.push(attribute("user.id", OtlpValue::IntValue(4711)));
    let spans =
        vec![span_with(1, &[("user.id", "4711")]), as_number, span_with(3, &[("user.id", "4712")])];
    send(client, "shop", &otlp::request("shop", spans));

    let hash = printed(&skein(client, "shop", &["intake", "hash", "4711"]), 0);
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, HASH_KEY.as_bytes());
    assert_eq!(
        hash,
        format!("hmac:{}\n", otlp::hex(&ring::hmac::sign(&key, b"4711").as_ref()[..12]))
    );
    let count =
        format!("SELECT count(*) AS n FROM traceql('{{ span.user.id = \"{}\" }}')", hash.trim());
    assert_eq!(sql(client, "shop", &count), [json!({ "n": 2 })]);
    let proof = printed(&skein(client, "shop", &["intake", "try", "--all"]), 0);
    assert!(proof.contains("No stored span matches. Read all 3 spans."), "{proof}");

    for path in [
        "/status/config",
        "/status/runtime_config",
        "/status/overrides/shop",
        "/api/intake/rules",
        "/status",
    ] {
        let page = wait(client.get("shop", path, &[])).text();
        assert!(page.contains("users") && !page.contains(HASH_KEY), "{path}: {page}");
    }
    assert!(!overridden.server.log().contains(HASH_KEY));
}

#[test]
fn rules_reach_the_keys_in_the_maps_of_a_log_record() {
    let hash =
        json!({ "name": "users", "action": "hash", "attributes": ["user.id"], "key": HASH_KEY });
    let mut defaults = with_rules(json!([hash, dropping("pins", "pin")]));
    defaults["ingestion"]["log_events"] = json!({ "enabled": true });
    let overridden =
        Overridden::start(&json!({}), json!({ "overrides": { "defaults": defaults } }));
    let client = overridden.client();
    let span = span_with(1, &[]);
    let entry = |key: &str, text: &str| json!({ "key": key, "value": { "stringValue": text } });
    let entries = [entry("user.id", "user-jo"), entry("pin", "pin-1234"), entry("step", "pay")];
    let map = json!({ "kvlistValue": { "values": entries } });
    let record = json!({
        "traceId": otlp::hex(&span.trace_id),
        "spanId": otlp::hex(&span.span_id),
        "severityNumber": 17,
        "body": map,
        "attributes": [{ "key": "context", "value": map }],
    });
    send(client, "shop", &otlp::request("shop", vec![span]));
    let logs = json!({ "resourceLogs": [{ "scopeLogs": [{ "logRecords": [record] }] }] });
    let headers = [("X-Scope-OrgID", "shop"), ("Content-Type", "application/json")];
    let address = client.addresses.otlp_http;
    let body = logs.to_string().into_bytes();
    let reply = wait(client.try_request(address, "POST", "/v1/logs", &[], &headers, body)).unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text());

    let hash = printed(&skein(client, "shop", &["intake", "hash", "user-jo"]), 0);
    let expected = format!(r#"{{"user.id":"{}","step":"pay"}}"#, hash.trim());
    let found = wait(client.trace("shop", [1; 16])).unwrap();
    let stored = &found[0].scope_spans[0].spans[0].events[0].attributes;
    for key in ["log.body", "context"] {
        assert!(stored.contains(&attribute(key, text(&expected))), "{stored:?}");
    }
    assert_eq!(client.metric("skein_ingest_rule_values_total"), Some(4.0));
}

#[test]
fn a_trial_gives_no_all_clear_for_what_it_has_not_checked() {
    let server = Server::start(harness::nothing_is_cut());
    let client = server.client();
    let spans = vec![span_with(1, &[("card", "4111111111111111")]), span_with(2, &[])];
    send(client, "shop", &otlp::request("shop", spans));
    let cards = "{ name: cards, action: redact, detector: card_number }";
    let mail = "{ name: mail, action: redact, detector: email }";
    let off = "{ name: off, action: redact, detector: card_number, filter: '{ false }' }";
    let proof = |tenant: &str, rules: &[&str], code: i32| {
        let mut arguments = vec!["intake", "try", "--all"];
        arguments.extend(rules.iter().flat_map(|rule| ["--rule", *rule]));
        let report = printed(&skein(client, tenant, &arguments), code);
        assert_eq!(report.contains("No stored span matches"), code == 0, "{report}");
        assert!(!report.contains("-<"), "{report}");
        report
    };
    proof("shop", &[cards], 3);
    assert!(proof("shpo", &[cards], 4).contains("No spans of the tenant shpo"));
    assert!(proof("shop", &[off], 4).contains("Nothing was checked"));
    assert!(proof("shop", &[mail, off], 4).contains("Rule off is switched off"));
    proof("shop", &[mail], 0);
    let usage = printed(&skein(client, "shop", &["usage", "--by", "resource.taem"]), 0);
    assert!(usage.contains("No span that was read has resource.taem"), "{usage}");

    printed(&skein(client, "shop", &["delete", "--id", &otlp::hex(&[1; 16]), "--yes"]), 0);
    until("the hidden trace", PATIENCE, || {
        sql(client, "shop", "SELECT name FROM spans").len() == 1
    });
    assert!(proof("shop", &[cards], 4).contains("1 pending deletion"));
}

#[test]
fn a_mask_by_detector_removes_what_a_trial_finds() {
    let mut settings = harness::nothing_is_cut();
    let compaction = json!({
        "compaction_cycle": "200ms", "compacted_block_retention": "1s", "late_request_wait": "0s",
    });
    merge(&mut settings, json!({ "compactor": { "compaction": compaction } }));
    merge(&mut settings, json!({ "storage": { "trace": { "blocklist_poll": "500ms" } } }));
    let server = Server::start(settings);
    let client = server.client();
    let mut as_number = span_with(2, &[]);
    as_number.attributes.push(attribute("v", OtlpValue::IntValue(4_242_424_242_424_242)));
    let in_text = span_with(1, &[("v", "pay 4242 4242 4242 4242"), ("to", "jo@example.com")]);
    send(client, "shop", &otlp::request("shop", vec![in_text, as_number]));
    client.flush();
    let live = vec![span_with(3, &[("v", "4242424242424242")]), span_with(4, &[("v", "4242")])];
    send(client, "shop", &otlp::request("shop", live));

    let cards = "{ name: cards, action: redact, detector: card_number }";
    let mail = "{ name: mail, action: redact, detector: email }";
    let statement = format!("SELECT matched_spans FROM try_rules('[{cards}, {mail}]')");
    let expected = [3, 1, 3].map(|spans| json!({ "matched_spans": spans }));
    assert_eq!(sql(client, "shop", &statement), expected, "a span counts once for all rules");
    let statement = format!("SELECT trace_id FROM rule_matches('[{cards}]')");
    let expected = [1, 2, 3].map(|trace| json!({ "trace_id": otlp::hex(&[trace; 16]) }));
    assert_eq!(sql(client, "shop", &statement), expected);

    let mask = ["mask", "--detector", "card_number"];
    let dry_run = printed(&skein(client, "shop", &mask), 0);
    assert!(dry_run.contains("changes 3 values in 3 traces"), "{dry_run}");
    printed(&skein(client, "shpo", &mask), 1);
    let for_real = [&mask[..], &["--yes", "--wait"]].concat();
    let receipt = printed(&skein(client, "shop", &for_real), 0);
    assert!(receipt.contains("erased: ") && receipt.contains("card_number"), "{receipt}");
    until("a trial without matches", PATIENCE, || {
        skein(client, "shop", &["intake", "try", "--all", "--rule", cards]).status.success()
    });
    for (trace, value) in [(1, "pay [redacted]"), (2, "[redacted]"), (3, "[redacted]"), (4, "4242")]
    {
        let found = wait(client.trace("shop", [trace; 16])).unwrap();
        let stored = &found[0].scope_spans[0].spans[0].attributes;
        assert!(stored.contains(&attribute("v", text(value))), "{stored:?}");
    }
    assert!(printed(&skein(client, "shop", &mask), 0).contains("No trace matches"));
}

fn random_span(random: &mut Random, id: u64) -> Span {
    let attributes = |random: &mut Random| {
        random.list(3, |random| {
            let value = match random.below(4) {
                0 => OtlpValue::IntValue(random.below(3) as i64),
                1 => OtlpValue::BoolValue(random.one_in(2)),
                _ => text(random.pick(&["x", "xy", ""])),
            };
            attribute(random.pick(&["a", "b"]), value)
        })
    };
    let name = random.pick(&["GET /a", "GET /b", ""]);
    Span {
        kind: random.below(4) as i32,
        status: Some(Status {
            code: random.below(3) as i32,
            message: random.pick(&["", "x"]).into(),
        }),
        attributes: attributes(random),
        events: random.list(2, |random| span::Event {
            time_unix_nano: START + random.below(20),
            name: random.pick(&["e", "f"]).into(),
            attributes: attributes(random),
            ..Default::default()
        }),
        links: random.list(2, |random| span::Link {
            trace_id: vec![7; 16],
            span_id: (1 + random.below(2)).to_be_bytes().to_vec(),
            attributes: attributes(random),
            ..Default::default()
        }),
        ..otlp::span(
            u128::from(id).to_be_bytes(),
            id,
            random.below(2) << 20,
            name,
            START,
            random.below(20),
        )
    }
}

#[test]
fn a_filter_drops_the_spans_that_a_search_finds() {
    let filters = [
        r#"{ name =~ "GET.*b" || statusMessage = "x" }"#,
        r#"{ .a = "x" }"#,
        r#"{ span.a != nil && span.b = nil }"#,
        r#"{ span.a + 1 > 1 || span.b }"#,
        r#"{ resource.a = "x" }"#,
        r#"{ resource.a = nil && kind = server }"#,
        r#"{ duration > 9ns && status != error }"#,
        r#"{ span:parentID = "0000000000000000" && instrumentation:name = "tests" }"#,
        r#"{ event:name = "e" && event.a = "x" }"#,
        r#"{ event.a = nil || event:timeSinceStart > 15ns }"#,
        r#"{ link.b !~ "x." && link:spanID = "0000000000000002" }"#,
    ];
    let entry = |(at, filter): (usize, &&str)| {
        let rule = json!({ "name": "r", "action": "drop_span", "filter": filter });
        (format!("t{at}"), with_rules(json!([rule])))
    };
    let overridden = Overridden::start(&filters.iter().enumerate().map(entry).collect(), json!({}));
    let client = overridden.client();
    let mut random = Random::new(harness::seed("a_filter_drops_the_spans_that_a_search_finds"));
    let mut request = ExportTraceServiceRequest::default();
    for first in [1, 101] {
        let spans = (first..first + 100).map(|id| random_span(&mut random, id)).collect();
        request.resource_spans.extend(otlp::request("shop", spans).resource_spans);
    }
    request.resource_spans[0].resource.as_mut().unwrap().attributes.push(attribute("a", text("x")));
    let ids = |tenant: &str, table: &str| -> BTreeSet<String> {
        let rows = sql(client, tenant, &format!("SELECT span_id FROM {table}"));
        rows.iter().map(|row| row["span_id"].to_string()).collect()
    };
    send(client, "all", &request);
    let all = ids("all", "spans");
    for (at, filter) in filters.iter().enumerate() {
        let tenant = format!("t{at}");
        send(client, &tenant, &request);
        let found = ids("all", &format!("traceql('{filter}')"));
        assert!(!found.is_empty() && found.len() < all.len(), "{filter} tells nothing");
        assert_eq!(&all - &ids(&tenant, "spans"), found, "{filter}");
    }
}

#[test]
fn usage_metrics_divide_the_received_bytes_by_dimensions() {
    let dimensions =
        json!({ "resource.service.name": "service", "team": "", "span.db.system": null });
    let settings = json!({
        "distributor": { "usage": { "cost_attribution": { "enabled": true } } },
        "overrides": {
            "defaults": { "cost_attribution": { "dimensions": dimensions } },
            "user_configurable_overrides": { "enabled": true },
        },
    });
    let small =
        json!({ "cost_attribution": { "max_cardinality": 1, "dimensions": { "team": "" } } });
    let overridden = Overridden::start(&json!({ "small": small }), settings);
    let client = overridden.client();
    let own = json!({ "cost_attribution": { "dimensions": { "db.system": "db" } } }).to_string();
    let headers = [("X-Scope-OrgID", "own"), ("If-Match", "0")];
    assert_eq!(
        wait(client.request("POST", "/api/overrides", &[], &headers, own.into_bytes())).status,
        200
    );

    let spans = vec![
        span_with(1, &[]),
        span_with(2, &[("team", "b"), ("db.system", "redis"), ("service.name", "no")]),
    ];
    let mut request = otlp::request("cart", spans);
    request.resource_spans[0]
        .resource
        .as_mut()
        .unwrap()
        .attributes
        .push(attribute("team", text("a")));
    ["shop", "small", "own"].into_iter().for_each(|tenant| send(client, tenant, &request));

    let page = wait(client.get("", "/usage_metrics", &[])).text();
    let series = |tenant: &str| -> Vec<(&str, usize)> {
        let ending = format!(r#",tenant="{tenant}",tracker="cost-attribution"}} "#);
        let lines = page
            .lines()
            .filter_map(|line| line.strip_prefix("tempo_usage_tracker_bytes_received_total{"));
        let own = lines.filter_map(|line| line.split_once(&ending));
        own.map(|(labels, bytes)| (labels, bytes.parse().unwrap())).collect()
    };
    let [(first, less), (second, more)] = series("shop")[..] else { panic!("{page}") };
    assert_eq!(first, r#"db_system="__missing__",service="cart",team="a""#);
    assert_eq!(second, r#"db_system="redis",service="cart",team="b""#);
    assert!(less < more, "{page}");
    assert_eq!(less + more, prost::Message::encoded_len(&request.resource_spans[0]));
    assert_eq!(series("own"), [(r#"db="__missing__""#, less), (r#"db="redis""#, more)]);
    assert!(matches!(series("small")[..], [(r#"team="__overflow__""#, _), _]), "{page}");
}
