//! Proves that `skein load` takes the output of console exporters and dumps of Elasticsearch, and
//! names each part of a span that it leaves out.

use skein_testkit::effort::sample_or_all;

use super::*;
use crate::ingest::client_libraries::shown_spans;

/// The languages of the samples, and whether their exporter prints the scope.
const LANGUAGES: [(&str, bool); 5] =
    [("python", false), ("javascript", true), ("go", true), ("php", false), ("dotnet", true)];

fn printed(language: &str) -> String {
    std::fs::read_to_string(golden(&format!("console/{language}.txt"))).unwrap()
}

/// Loads `content` for `tenant`. Returns the trace, and the output of the command.
fn load(loader: &Loader, tenant: &str, content: &str) -> (Vec<ResourceSpans>, Output) {
    let output = loader.load(tenant, &loader.write(tenant, content.as_bytes()));
    let trace = wait(loader.client().trace(tenant, TRACE));
    (trace.unwrap_or_else(|| panic!("{tenant}: {}", stderr(&output))), output)
}

/// Loads `content`, which must succeed without leaving anything out.
fn load_whole(loader: &Loader, tenant: &str, content: &str) -> Vec<ResourceSpans> {
    let (trace, output) = load(loader, tenant, content);
    let said = stderr(&output);
    assert!(output.status.success() && !said.contains("skipped"), "{tenant}: {said}");
    trace
}

/// Returns the span of the samples, without the parts that the exporter of `language` omits.
fn expected(language: &str, has_scope: bool) -> Vec<ResourceSpans> {
    let mut span = otlp::span(TRACE, 2, 1, "GET /cart", 1_700_000_000_123_456_000, 1_500_250_000);
    span.kind = 2;
    span.flags = u32::from(!matches!(language, "python" | "javascript"));
    span.trace_state = "a=b,c=d".to_owned();
    span.status = Some(Status { code: 2, message: "no money".to_owned() });
    let items = ArrayValue { values: vec![of_value(text("bag")), of_value(text("hat"))] };
    span.attributes = vec![
        attribute("text", text("it's \"é\" }")),
        attribute("code", Attribute::IntValue(500)),
        attribute("ratio", Attribute::DoubleValue(0.1)),
        attribute("cached", Attribute::BoolValue(false)),
        attribute("items", Attribute::ArrayValue(items)),
    ];
    let stack = "Error: the account of this customer has no money\n    at charge (shop.js:1:2)\n    at main (shop.js:3:4)";
    span.events = vec![Event {
        time_unix_nano: 1_700_000_001_000_000_000,
        name: "exception".to_owned(),
        attributes: vec![attribute("exception.stacktrace", text(stack))],
        ..Event::default()
    }];
    span.links = vec![Link {
        trace_id: 7_u128.to_be_bytes().to_vec(),
        span_id: 8_u64.to_be_bytes().to_vec(),
        attributes: vec![attribute("why", text("batch"))],
        flags: u32::from(!matches!(language, "python" | "dotnet")),
        ..Link::default()
    }];
    let mut trace = otlp::request("shop", vec![span]).resource_spans;
    let scope = trace[0].scope_spans[0].scope.as_mut().unwrap();
    let (name, version) = if has_scope { ("http", "1.2") } else { ("", "") };
    (scope.name, scope.version) = (name.to_owned(), version.to_owned());
    trace
}

#[test]
fn each_console_exporter_gives_the_span_that_it_printed() {
    let loader = Loader::new();
    for (language, has_scope) in LANGUAGES {
        let (content, mut expected) = (printed(language), expected(language, has_scope));
        otlp::assert_same(language, &expected, &load_whole(&loader, language, &content));

        // Two spans within a long log, saved on Windows.
        let log = "[info] it's starting\n".repeat(300);
        let second = content.replace("0000000000000002", "0000000000000003");
        let mixed = format!("{log}{content}{log}{second}{log}").replace('\n', "\r\n");
        expected.push(expected[0].clone());
        expected[1].scope_spans[0].spans[0].span_id[7] = 3;
        let (found, _) = load(&loader, &format!("{language}-log"), &mixed);
        otlp::assert_same(language, &expected, &found);
    }
    let german =
        printed("dotnet").replace("11/14/2023 10:13:21 PM +00:00", "15.11.2023 00:13:21 +02:00");
    let german = german.replace('\n', "  \n");
    otlp::assert_same("German", &expected("dotnet", true), &load_whole(&loader, "german", &german));
}

#[test]
fn otlp_is_found_in_the_log_of_java() {
    let loader = Loader::new();
    let front =
        "[otel.javaagent 2023-11-14 22:13:21:000 +0000] [main] INFO io.opentelemetry.exporter";
    let json = otlp_json::encode(&request());
    let log = format!("{front}.logging.otlp.OtlpJsonLoggingSpanExporter - {json}\n");
    otlp::assert_same("Java", &request().resource_spans, &load_whole(&loader, "java", &log));
    let log =
        format!("{front}.logging.LoggingSpanExporter - 'get' : 1 2 SERVER [tracer: http:] {{}}\n");
    let said = loader.complaint("console.log", log.as_bytes());
    assert!(said.contains("OTEL_TRACES_EXPORTER=logging-otlp"), "{said}");
}

#[test]
fn spans_of_elasticsearch_keep_their_tags_in_every_wrapping() {
    let loader = Loader::new();
    let span = r#"{"traceID": "0af7651916cd43dd8448eb211c80319c", "spanID": "2", "operationName": "get",
        "flags": 1, "references": [], "startTime": 1.79843653e+15, "startTimeMillis": 1798436530000,
        "duration": 5, "logs": [], "tags": [{"key": "size", "type": "int64", "value": "1.5e3"}],
        "tag": {"span@kind": "SERVER", "error": true, "http@status_code": 500, "ratio": 0.5, "http@flavor": "1.1"},
        "process": {"serviceName": "shop", "tags": [], "tag": {"host@name": "a"}}}"#;
    let expected = [json!({
        "id": "0000000000000002", "parent": "", "name": "get", "kind": "SERVER",
        "start": 1_798_436_530_000_000_000_u64, "end": 1_798_436_530_000_005_000_u64,
        "resource": {"service.name": "shop", "host.name": "a"}, "scope": ["", ""],
        "attributes": {"size": 1500, "http.status_code": 500, "ratio": 0.5, "http.flavor": "1.1"},
        "events": [], "links": [], "status": ["ERROR", ""],
    })];
    let hit =
        format!(r#"{{"_index": "jaeger-span-2026-12-28", "_score": 1.0, "_source": {span}}}"#);
    let answer = format!(r#"{{"took": 1, "hits": {{"total": {{"value": 1}}, "hits": [{hit}]}}}}"#);
    for (name, content) in [("document", span), ("dump", hit.as_str()), ("search", answer.as_str())]
    {
        assert_eq!(shown_spans(&load_whole(&loader, name, content)), expected, "{name}");
    }
}

#[test]
fn parts_of_spans_that_are_left_out_are_named() {
    let loader = Loader::new();
    let id = hex(&TRACE);
    let of_otlp = |span_id: &str| {
        let attributes = json!([{"key": "a", "value": {"string": "b"}}]);
        let span =
            json!({"traceId": id, "spanId": span_id, "tags": {"a": 1}, "attributes": attributes});
        json!({"batches": [{"scopeSpans": [{"spans": [span]}]}], "metrics": {"a": 1}}).to_string()
    };
    let jaeger = json!({"traceID": id, "spanID": "1", "operationName": "get", "baggage": {"a": 1},
        "logs": [{"timestamp": 1, "message": "late"}], "nothing": null});
    let zipkin = json!({"traceId": id, "id": "1", "logs": ["late"]});
    let shortened = printed("javascript")
        .replace("'hat' ]", "... 20 more items ]")
        .replace("'batch'", "[Array]")
        .replace("'no money'", "'no'... 6 more characters");
    for (name, content, parts) in [
        ("otlp", of_otlp("0000000000000001"), "AnyValue.string (once), Span.tags (once)"),
        ("short-id", of_otlp("1"), "AnyValue.string (once), Span.tags (once)"),
        ("jaeger", jaeger.to_string(), "logs.message (once), span.baggage (once)"),
        ("zipkin", format!("[{zipkin},{zipkin}]"), "span.logs (2 times)"),
        (
            "go",
            printed("go").replace("\"Events\"", "\"MessageEvents\""),
            "span.MessageEvents (once)",
        ),
        ("python", printed("python").replace("SpanKind.SERVER", "other"), "span.kind (once)"),
        ("dotnet", printed("dotnet").replace(".Links", ".Baggage"), "span.Activity.Baggage (once)"),
        ("javascript", shortened, "values that Node.js truncated (3 times)"),
    ] {
        let (_, output) = load(&loader, name, &content);
        let (said, line) =
            (stderr(&output), format!("{name}: skipped these span fields: {parts}\n"));
        assert!(output.status.success() && said.contains(&line), "{name}: {said}");
    }
}

#[test]
fn corrupt_output_of_exporters_costs_only_itself() {
    let loader = Loader::new();
    for (language, _) in LANGUAGES {
        let whole = printed(language);
        let other = whole.replace("0af76519", "1af76519");
        // One copy for each character, in which this character is missing.
        let mut content = whole;
        for (at, character) in other.char_indices().step_by(sample_or_all(5, 1)) {
            content.extend([&other[..at], &other[at + character.len_utf8()..], "\n"]);
        }
        let (_, output) = load(&loader, language, &content);
        assert_eq!(output.status.code(), Some(1), "{language}: {}", stderr(&output));
    }
}
