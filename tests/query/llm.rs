//! The table `llm_calls` over recorded agents and real instrumentation libraries, and its prices.
//! `naive::llm_calls` has an example for each rule.

use std::process::Command;

use serde_json::{Value, json};

use crate::{
    storage::tempo_blocks::server_on,
    support::{
        harness::{Compression, Server, Transport, binary, nothing_is_cut, tests_dir, wait},
        otlp::{attribute, request, span, text},
        tools,
    },
};

fn rows(server: &Server, tenant: &str, statement: &str) -> Value {
    let reply = wait(server.client().get(tenant, "/api/sql", &[("query", statement)]));
    assert_eq!(reply.status, 200, "{statement}: {}", reply.text());
    reply.json()
}

/// The figures were counted in the attributes of the recorded spans.
fn check_recorded(server: &Server, place: &str) {
    let totals = "SELECT count(*) AS calls, count(input_tokens) AS counted, sum(input_tokens) AS input, sum(output_tokens) AS output, count(conversation_id) AS in_session FROM llm_calls";
    assert_eq!(
        rows(server, "genai", totals),
        json!([{ "calls": 18, "counted": 9, "input": 452, "output": 3294, "in_session": 4 }]),
        "{place}"
    );
    // Here the agent's span repeats the tokens of its call.
    let repeated = "SELECT provider, model, operation, input_tokens, root_name FROM llm_calls WHERE trace_id LIKE '25f4bd%'";
    let call = json!({
        "provider": "openai", "model": "gpt-4o-2024-08-06", "operation": "chat", "input_tokens": 31,
        "root_name": "pydantic-ai-qa-trace",
    });
    assert_eq!(rows(server, "genai", repeated), json!([call]), "{place}");
}

#[test]
fn recorded_agents_have_the_same_calls_wherever_their_spans_are() {
    let server = Server::start(nothing_is_cut());
    server.client().load(Transport::HttpProtobuf, "genai");
    check_recorded(&server, "live");
    server.client().flush();
    check_recorded(&server, "in a block");
    server.client().run_indexing();
    check_recorded(&server, "settled");
    for format in ["vParquet4", "vParquet5"] {
        check_recorded(&server_on(format, json!({})), format);
    }
}

#[test]
fn the_first_matching_price_gives_the_cost() {
    let server = Server::start(json!({ "llm": { "prices": [
        { "model": "small-.*", "input": 2, "cached_input": 0.5, "output": 8 },
        { "model": "small-2|large", "input": 4, "output": 16 },
    ] } }));
    let (million, half) = (Some("1000000"), Some("500000"));
    let cases = [
        ("small-2", [million, half, half], json!(1.0 + 0.25 + 4.0)),
        ("large", [million, half, half], json!(4.0 + 8.0)),
        ("large", [half, None, None], json!(2.0)),
        // The input cannot include the cached tokens, so they are added.
        ("small-3", [half, million, None], json!(1.0 + 0.5)),
        ("large", [None, None, None], Value::Null),
        ("larger", [million, None, half], Value::Null),
    ];
    let call = |((model, counts, _), id): (&(&str, [Option<&str>; 3], Value), u64)| {
        let mut call = span([1; 16], id, 0, "chat", 1_700_000_000_000_000_000, 1_000);
        call.attributes.push(attribute("gen_ai.request.model", text(model)));
        for (key, count) in ["input", "cache_read.input", "output"].iter().zip(counts) {
            let key = format!("gen_ai.usage.{key}_tokens");
            call.attributes.extend(count.map(|count| attribute(&key, text(count))));
        }
        call
    };
    let calls = request("agent", cases.iter().zip(1..).map(call).collect());
    wait(server.client().send(Transport::HttpProtobuf, Compression::None, "priced", &calls))
        .unwrap();
    let expected: Vec<Value> = cases.iter().map(|(.., cost)| json!({ "cost": cost })).collect();
    let found = rows(&server, "priced", "SELECT cost FROM llm_calls ORDER BY span_id");
    assert_eq!(found, json!(expected));
}

#[test]
fn cache_writes_have_their_own_price() {
    let price =
        json!({ "model": "m", "input": 4, "cached_input": 1, "cache_write_input": 5, "output": 0 });
    let server = Server::start(json!({ "llm": { "prices": [price] } }));
    let mut call = span([1; 16], 1, 0, "chat", 1_700_000_000_000_000_000, 1_000);
    for (key, value) in [
        ("request.model", "m"),
        ("usage.input_tokens", "6000000"),
        ("usage.cache_read_input_tokens", "3000000"),
        ("usage.cache_creation.input_tokens", "2000000"),
    ] {
        call.attributes.push(attribute(&format!("gen_ai.{key}"), text(value)));
    }
    let calls = request("agent", vec![call]);
    wait(server.client().send(Transport::HttpProtobuf, Compression::None, "priced", &calls))
        .unwrap();
    let found = rows(&server, "priced", "SELECT cost FROM llm_calls");
    assert_eq!(found, json!([{ "cost": 4.0 + 3.0 + 10.0 }]));
}

#[test]
fn a_shadowed_price_gets_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("skein.yaml");
    for (models, is_shadowed) in [
        (["big.*", "big-mini.*"], true),
        (["big.*", "small|big-4.1"], true),
        (["big-mini.*", "big.*"], false),
        (["big", "big.*"], false),
    ] {
        let prices = models.map(|model| json!({ "model": model, "input": 1, "output": 1 }));
        std::fs::write(&file, json!({ "llm": { "prices": prices } }).to_string()).unwrap();
        let mut command = Command::new(binary());
        command.arg(format!("-config.file={}", file.display())).arg("-config.verify");
        let output = command.output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(printed.contains("llm.prices[1].model"), is_shadowed, "{models:?}: {printed}");
    }
}

#[test]
fn a_wrong_price_is_named_at_the_start() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("skein.yaml");
    for (price, message) in [
        ("{ model: '*-mini', input: 1, output: 1 }", "llm.prices[1].model: invalid regex"),
        ("{ model: '', input: 1, output: 1 }", "llm.prices[1].model: is empty"),
        ("{ model: a, input: 1, output: -1 }", "llm.prices[1].output: is -1"),
        ("{ model: a, input: .nan, output: 1 }", "llm.prices[1].input: is NaN"),
        ("{ model: a, input: 1 }", "missing field `output`"),
        ("{ model: a, input: 1, output: 1, cached: 1 }", "unknown field `cached`"),
        ("{ model: a, input: '$1', output: 1 }", "$1"),
    ] {
        let right = "{ model: 'small-.*', input: 0.15, output: 0.6 }";
        std::fs::write(&file, format!("llm: {{ prices: [{right}, {price}] }}")).unwrap();
        let mut command = Command::new(binary());
        command.arg(format!("-config.file={}", file.display())).arg("-config.verify");
        let output = command.output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{price}");
        assert!(printed.contains("llm.prices[1]") && printed.contains(message), "{printed}");
    }
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    /// Checks the replies of the model. All services share one conversation id, and so their inputs.
    fn check_messages(server: &Server, service: &str) {
        let statement = format!(
            "SELECT kind, tool_name FROM llm_messages WHERE resource.service.name = '{service}' \
             AND is_output ORDER BY position"
        );
        let said = json!({ "kind": "text", "tool_name": null });
        let replies = json!([{ "kind": "tool_call", "tool_name": "weather" }, said, said]);
        assert_eq!(rows(server, "libraries", &statement), replies, "{service}");
    }

    #[test]
    fn real_libraries_sum_to_the_tokens_that_the_model_has_reported() {
        let python = tools::python_with("llm.pip");
        let server = Server::start(nothing_is_cut());
        let mut senders = Command::new(python);
        senders.arg(tests_dir().join("query/llm/senders.py"));
        senders.arg(format!("http://{}", server.client().addresses.otlp_http));
        let reported: Value =
            serde_json::from_str(&tools::run_with_input(&mut senders, b"")).unwrap();
        let totals = "SELECT resource.service.name AS service, count(*) AS calls, sum(input_tokens) AS input_tokens, sum(output_tokens) AS output_tokens, \
            sum(cached_tokens) AS cached_tokens, count(*) FILTER (WHERE conversation_id = 'session-1') AS in_session FROM llm_calls GROUP BY 1";
        let found = rows(&server, "libraries", totals);
        assert_eq!(found.as_array().unwrap().len(), 10);
        for row in found.as_array().unwrap() {
            let service = row["service"].as_str().unwrap();
            let mut expected = reported[service].clone();
            // OpenTelemetry's library records no cached tokens. In these services it has the lowest span.
            if matches!(service, "otel" | "otel_older" | "otel+openllmetry") {
                expected["cached_tokens"] = Value::Null;
            }
            expected["service"] = json!(service);
            expected["in_session"] = expected["calls"].clone();
            assert_eq!(*row, expected);
            // Only this library sends its messages as logs, which are not exported here.
            if service != "otel_older" {
                check_messages(&server, service);
            }
        }
    }
}
