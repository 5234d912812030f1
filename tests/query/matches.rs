//! Proves that what a search matches does not depend on how ids, lists, times and text were
//! written.

use serde_json::{Value, json};
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;
use skein_proto::otlp::common::v1::{ArrayValue, any_value};
use skein_proto::otlp::trace::v1::{Span, span};

use crate::support::harness::{
    Client, Compression, Reply, Server, Transport, nothing_is_cut, wait,
};
use crate::support::otlp::{self, TraceId, assert_same, attribute, of_value, text};

const TENANT: &str = "shop";
const START: u64 = 1_700_000_000_000_000_000;
const SECOND: u64 = 1_000_000_000;
/// Seconds before and after all spans.
const WINDOW: [(&str, &str); 2] = [("start", "1699999000"), ("end", "1700001000")];
const TRACE: TraceId = 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c_u128.to_be_bytes();
const TRACE_TEXT: &str = "0af7651916cd43dd8448eb211c80319c";

/// Asks about spans that were sent.
struct Asked<'a>(&'a Client);

/// Sends `requests` and checks the results of searches, first while the spans are live and then
/// when they are in a block.
fn live_and_flushed(requests: &[ExportTraceServiceRequest], check: impl Fn(&Asked<'_>)) {
    let server = Server::start(nothing_is_cut());
    for request in requests {
        wait(server.client().send(Transport::HttpProtobuf, Compression::None, TENANT, request))
            .unwrap();
    }
    println!("live");
    check(&Asked(server.client()));
    server.client().flush();
    println!("flushed");
    check(&Asked(server.client()));
}

impl Asked<'_> {
    fn get(&self, path: &str, params: &[(&str, &str)]) -> Reply {
        let params: Vec<_> = WINDOW.iter().chain(params).copied().collect();
        let reply = wait(self.0.get(TENANT, path, &params));
        assert_eq!(reply.status, 200, "{path} {params:?}: {}", reply.text());
        reply
    }

    /// Returns the spans in the answer to a search, by id.
    fn spans(&self, q: &str) -> Vec<(u64, Value)> {
        let answer = self.get("/api/search", &[("q", q), ("spss", "100")]).json();
        let list = |of: &Value, key: &str| of[key].as_array().cloned().unwrap_or_default();
        let sets = list(&answer, "traces").into_iter().flat_map(|trace| list(&trace, "spanSets"));
        let spans = sets.flat_map(|set| list(&set, "spans"));
        let mut spans: Vec<_> = spans
            .map(|span| (u64::from_str_radix(span["spanID"].as_str().unwrap(), 16).unwrap(), span))
            .collect();
        spans.sort_by_key(|(id, _)| *id);
        spans
    }

    #[track_caller]
    fn finds(&self, q: &str, expected: &[u64]) {
        let found: Vec<u64> = self.spans(q).into_iter().map(|(id, _)| id).collect();
        assert_eq!(found, expected, "{q}");
    }

    /// Fails unless a search finds a single span that shows `value` under `key`.
    #[track_caller]
    fn shows(&self, q: &str, key: &str, value: Value) {
        let spans = self.spans(q);
        let [(_, span)] = spans.as_slice() else { panic!("{q}: {spans:?}") };
        assert_eq!(span["attributes"], json!([{ "key": key, "value": value }]), "{q}");
    }

    /// Returns the values of an instant query, by series.
    fn metric(&self, q: &str) -> Vec<f64> {
        let answer = self.get("/api/metrics/query", &[("q", q)]).json();
        let series = answer["series"].as_array().cloned().unwrap_or_default();
        series.iter().map(|series| series["value"].as_f64().unwrap_or(0.0)).collect()
    }

    fn sql(&self, statement: &str, parameters: Value) -> Value {
        let headers = [("X-Scope-OrgID", TENANT), ("Content-Type", "application/json")];
        let body = json!({ "query": statement, "parameters": parameters }).to_string().into_bytes();
        let reply = wait(self.0.request("POST", "/api/sql", &[], &headers, body));
        assert_eq!(reply.status, 200, "{statement}: {}", reply.text());
        reply.json()
    }

    /// Fails unless the column `n` of a statement has the value `expected`.
    #[track_caller]
    fn counts(&self, statement: &str, parameters: Value, expected: u64) {
        assert_eq!(self.sql(statement, parameters), json!([{ "n": expected }]), "{statement}");
    }
}

fn plain(id: u64) -> Span {
    otlp::span(TRACE, id, 0, "work", START, SECOND)
}

fn with(id: u64, attributes: Vec<(&str, any_value::Value)>) -> Span {
    Span {
        attributes: attributes.into_iter().map(|(key, value)| attribute(key, value)).collect(),
        ..plain(id)
    }
}

fn list(texts: &[&str]) -> any_value::Value {
    any_value::Value::ArrayValue(ArrayValue {
        values: texts.iter().map(|item| of_value(text(item))).collect(),
    })
}

#[test]
fn an_element_of_a_list_is_shown_as_a_plain_value() {
    let event = span::Event {
        time_unix_nano: START,
        name: "sold".to_owned(),
        attributes: vec![attribute("skus", list(&["a", "b"]))],
        ..Default::default()
    };
    let spans = vec![
        with(1, vec![("items", list(&["sku-1", "bag"]))]),
        with(2, vec![("items", text("box"))]),
        Span { events: vec![event], ..plain(3) },
    ];
    live_and_flushed(&[otlp::request("shop", spans)], |asked| {
        let plain = |text: &str| json!({ "stringValue": text });
        asked.shows(r#"{ span.items = "bag" }"#, "items", plain("bag"));
        asked.shows(r#"{ span.items =~ "sku-.*" }"#, "items", plain("sku-1"));
        asked.shows(r#"{ span.items = "bag" || span.items = "sku-1" }"#, "items", plain("bag"));
        asked.shows(r#"{ span.items != "box" }"#, "items", plain("sku-1"));
        asked.shows(r#"{ .items > "box" && .items != nil }"#, "items", plain("sku-1"));
        asked.shows(r#"{ event.skus = "b" }"#, "skus", plain("b"));
        let both = json!({ "arrayValue": { "values": [plain("sku-1"), plain("bag")] } });
        asked.shows(r#"{ span.items = "bag" } | select(span.items)"#, "items", both);
        asked.finds("{ span.items != nil }", &[1, 2]);
    });
}

#[test]
fn ids_are_compared_as_ids() {
    const ID: u64 = 0x00b2_0a5c_4d1e_77f1;
    let link = span::Link {
        trace_id: 0xc0ffee_u128.to_be_bytes().to_vec(),
        span_id: 0xbeef_u64.to_be_bytes().to_vec(),
        ..Default::default()
    };
    let spans = vec![
        plain(ID),
        Span { links: vec![link], ..otlp::span(TRACE, 2, ID, "child", START, SECOND) },
    ];
    live_and_flushed(&[otlp::request("shop", spans)], |asked| {
        let capitals = TRACE_TEXT.to_uppercase();
        let short = TRACE_TEXT.trim_start_matches('0');
        asked.finds(&format!("{{ trace:id = \"00{capitals}\" }}"), &[2, ID]);
        for id in [TRACE_TEXT, &capitals, short] {
            asked.finds(&format!("{{ trace:id = \"{id}\" }}"), &[2, ID]);
            asked.finds(&format!("{{ trace:id != \"{id}\" }}"), &[]);
            asked.finds(&format!("{{ trace:id =~ \"x|{id}\" }}"), &[2, ID]);
            asked.finds(&format!("{{ trace:id !~ \"{id}\" }}"), &[]);
        }
        for id in [
            "00b20a5c4d1e77f1",
            "b20a5c4d1e77f1",
            "B20A5C4D1E77F1",
            "000000000000000000B20A5C4D1E77F1",
        ] {
            asked.finds(&format!("{{ span:id = \"{id}\" }}"), &[ID]);
            asked.finds(&format!("{{ span:parentID = \"{id}\" }}"), &[2]);
            asked.finds(&format!("{{ span:id != \"{id}\" }}"), &[2]);
        }
        // A sample by the first digit must not find ids that begin with zeros.
        asked.finds("{ span:id =~ `b.*` }", &[]);
        asked.finds("{ span:id !~ `b.*` }", &[2, ID]);
        asked.finds("{ span:id =~ `(2|b20a5c4d1e77f1)` }", &[2, ID]);
        for q in [
            "span:parentID =~ `00B20A.*`",
            "link:traceID = `00C0FFEE`",
            "link:traceID = `c0ffee`",
            "link:traceID =~ `0C0FFEE|1`",
            "link:spanID = `BEEF`",
            "link:spanID =~ `000000000000BEE.`",
        ] {
            asked.finds(&format!("{{ {q} }}"), &[2]);
        }
        for id in [TRACE_TEXT, &capitals, short] {
            asked.counts("SELECT count(*) AS n FROM spans WHERE trace_id = $1", json!([id]), 2);
            asked.counts(
                &format!("SELECT count(*) AS n FROM spans WHERE trace_id IN ('1', '{id}')"),
                json!([]),
                2,
            );
            asked.counts(
                &format!("SELECT count(*) AS n FROM spans WHERE trace_id <> '{id}'"),
                json!([]),
                0,
            );
            asked.counts(
                &format!(
                    "SELECT count(*) AS n FROM (SELECT trace_id AS t FROM traces) WHERE t = '{id}'"
                ),
                json!([]),
                1,
            );
            asked.counts(&format!("SELECT count(*) AS n FROM trace('{id}')"), json!([]), 2);
            asked.counts(&format!("SELECT count(*) AS n FROM span_tree('{id}')"), json!([]), 2);
        }
        asked.counts("SELECT count(*) AS n FROM spans s WHERE s.trace_id LIKE '0AF7%' AND s.trace_id ~ '^0AF'", json!([]), 2);
        asked.counts("SELECT count(*) AS n FROM spans WHERE parent_span_id = 'B20A5C4D1E77F1' AND span_id = '2'", json!([]), 1);
        asked.counts("SELECT count(*) AS n FROM links WHERE linked_trace_id = 'C0FFEE' AND linked_span_id IN ('BEEF')", json!([]), 1);
        let unnamed =
            asked.sql(&format!("SELECT trace_id = '{capitals}' FROM spans LIMIT 1"), json!([]));
        assert_eq!(unnamed[0].as_object().unwrap().values().collect::<Vec<_>>(), [true]);
    });
}

#[test]
fn a_span_without_an_end_has_no_duration() {
    let unfinished = Span { end_time_unix_nano: 0, ..plain(3) };
    let backwards = Span { end_time_unix_nano: START - 5, ..plain(4) };
    let spans =
        vec![plain(1), otlp::span(TRACE, 2, 0, "work", START, 3 * SECOND), unfinished, backwards];
    let request = otlp::request("shop", spans);
    live_and_flushed(std::slice::from_ref(&request), |asked| {
        for (function, expected) in [("avg", 2.0), ("sum", 4.0), ("min", 1.0), ("max", 3.0)] {
            assert_eq!(
                asked.metric(&format!("{{ }} | {function}_over_time(duration)")),
                [expected],
                "{function}"
            );
            let statement =
                format!("SELECT CAST({function}(duration_nanos) AS DOUBLE) / 1e9 AS n FROM spans");
            assert_eq!(
                asked.sql(&statement, json!([]))[0]["n"].as_f64(),
                Some(expected),
                "{function}"
            );
        }
        assert_eq!(asked.metric("{ } | histogram_over_time(duration)").iter().sum::<f64>(), 2.0);
        let quantile = asked.metric("{ } | quantile_over_time(duration, 0) with (exact=true)")[0];
        assert!((quantile - 1.0).abs() <= 0.005, "{quantile}");
        assert_eq!(asked.metric("{ } | count_over_time()"), [4.0]);
        // A span without a duration is neither longer nor shorter than any value.
        asked.finds("{ duration < 10s }", &[1, 2]);
        asked.finds("{ duration > 2s }", &[2]);
        asked.finds("{ !(duration < 10s) }", &[]);
        asked.finds("{ !(duration < 2s) }", &[2]);
        asked.finds("{ } | avg(duration) = 2s", &[1, 2, 3, 4]);
        for (id, span) in asked.spans("{ }") {
            let shown = [Value::Null, json!("0")].contains(&span["durationNanos"]);
            assert_eq!(shown, id > 2, "{span}");
        }
        asked.counts("SELECT count(*) AS n FROM spans WHERE duration_nanos IS NULL", json!([]), 2);
        asked.counts(
            "SELECT count(*) AS n FROM spans WHERE duration_nanos < 10000000000",
            json!([]),
            2,
        );
        asked.counts("SELECT count(*) AS n FROM spans WHERE end_time IS NULL", json!([]), 1);
        assert_same(
            "times come back as sent",
            &request.resource_spans,
            &wait(asked.0.trace(TENANT, TRACE)).unwrap(),
        );
    });
}

#[test]
fn no_span_makes_a_valid_query_fail() {
    let int = any_value::Value::IntValue;
    let spans = vec![
        with(
            1,
            vec![
                ("http.status_code", int(200)),
                ("cached", any_value::Value::BoolValue(false)),
                ("zero", int(0)),
            ],
        ),
        plain(2),
        with(3, vec![("http.status_code", text("200")), ("cached", text("no"))]),
        with(4, vec![("http.status_code", list(&[])), ("cached", list(&["a", "b"]))]),
    ];
    live_and_flushed(&[otlp::request("shop", spans)], |asked| {
        asked.finds("{ -span.http.status_code * 2 < -200 }", &[1]);
        asked.finds("{ !span.cached }", &[1]);
        asked.finds("{ span.http.status_code + 1 = span.zero + 201 }", &[1]);
        asked.finds("{ span.http.status_code + 1 = span.cached + 1 }", &[]);
        asked.finds(
            "{ 1 / span.zero = 1 || 1 % span.zero = 0 || span.http.status_code / 0 != 1 }",
            &[],
        );
        asked.finds("{ } | max(span.http.status_code * 2) = 400", &[1, 2, 3, 4]);
        asked.finds("({ } | by(span.http.status_code)) ~ ({ name = `work` })", &[1, 2, 3, 4]);
        asked.finds("{ span.cached =~ `n.*` }", &[3]);
        asked.finds("{ } | by(-span.cached) | coalesce() | select(span.cached)", &[1, 2, 3, 4]);
        assert_eq!(
            asked.metric(
                "{ !span.cached || -span.cached < 1 } | sum_over_time(span.http.status_code)"
            ),
            [200.0]
        );
        assert_eq!(
            asked.metric("{ } | count_over_time() by (span.cached)").iter().sum::<f64>(),
            4.0
        );
        asked.get(
            "/api/metrics/query",
            &[("q", "{ } | compare({ !span.cached && 1 / span.zero > 0 })")],
        );
    });
}

#[test]
fn every_value_of_a_repeated_key_is_found() {
    let twice = || {
        vec![
            attribute("k", text("a")),
            attribute("k", text("b")),
            attribute("k", any_value::Value::IntValue(7)),
        ]
    };
    let event = span::Event { time_unix_nano: START, attributes: twice(), ..Default::default() };
    let link = span::Link {
        trace_id: TRACE.to_vec(),
        span_id: vec![1; 8],
        attributes: twice(),
        ..Default::default()
    };
    let mut repeated = otlp::request(
        "shop",
        vec![Span { attributes: twice(), events: vec![event], links: vec![link], ..plain(1) }],
    );
    repeated.resource_spans[0].resource.as_mut().unwrap().attributes.extend(twice());
    repeated.resource_spans[0]
        .resource
        .as_mut()
        .unwrap()
        .attributes
        .push(attribute("service.name", text("store")));
    let once = otlp::request("other", vec![with(2, vec![("k", text("a"))])]);
    live_and_flushed(&[repeated.clone(), once.clone()], |asked| {
        for scope in ["span.", "resource.", "event.", "link.", "."] {
            asked.shows(&format!("{{ {scope}k = `b` }}"), "k", json!({ "stringValue": "b" }));
            asked.shows(&format!("{{ {scope}k =~ `b|c` }}"), "k", json!({ "stringValue": "b" }));
            asked.shows(&format!("{{ {scope}k > 6 }}"), "k", json!({ "intValue": "7" }));
            asked.finds(&format!("{{ {scope}k != `a` }}"), &[1]);
            asked.finds(&format!("{{ {scope}k = `c` }}"), &[]);
        }
        asked.finds("{ span.k = `a` }", &[1, 2]);
        asked.finds(
            "{ resource.service.name = `store` } && { resource.service.name = `shop` }",
            &[1],
        );
        // A key was sent several times. Filters compare all its values, but groups and answers can
        // use only one of them: the first.
        assert_eq!(asked.metric("{ } | count_over_time() by (span.k)"), [2.0]);
        asked.shows("{ span.k = 7 } | select(span.k)", "k", json!({ "stringValue": "a" }));
        assert_eq!(
            asked.sql(r#"SELECT "span.k" AS span, "resource.service.name" AS service FROM spans ORDER BY span_id"#, json!([])),
            json!([{ "span": "a", "service": "shop" }, { "span": "a", "service": "other" }])
        );
        asked.counts(r#"SELECT count(*) AS n FROM spans WHERE "resource.k" <> 'b'"#, json!([]), 1);
        for tag in ["span.k", "resource.k", "event.k", "link.k", ".k"] {
            let answer = asked.get(&format!("/api/v2/search/tag/{tag}/values"), &[]).json();
            let mut values: Vec<&str> = answer["tagValues"]
                .as_array()
                .unwrap()
                .iter()
                .map(|value| value["value"].as_str().unwrap())
                .collect();
            values.sort_unstable();
            assert_eq!(values, ["7", "a", "b"], "{tag}");
        }
        let sent = [repeated.resource_spans.clone(), once.resource_spans.clone()].concat();
        assert_same("a trace", &sent, &wait(asked.0.trace(TENANT, TRACE)).unwrap());
    });
}

#[test]
fn text_is_found_as_it_was_pasted() {
    const STATEMENT: &str = "SELECT 1\nFROM t\n\tWHERE \"a\" = 'ü'";
    let spans = vec![
        with(1, vec![("db.statement", text(STATEMENT)), ("job", text(r"App\Jobs\nightly"))]),
        Span { name: r"App\Jobs".to_owned(), ..plain(2) },
        with(3, vec![("path", text(r"C:\Temp\"))]),
    ];
    live_and_flushed(&[otlp::request("shop", spans)], |asked| {
        let quoted = STATEMENT.replace('"', "\\\"");
        asked.finds(&format!("{{ span.db.statement = \"{quoted}\" }}"), &[1]);
        asked.finds(&format!("{{ span.db.statement = `{STATEMENT}` }}"), &[1]);
        asked.finds("{ span.db.statement =~ \"SELECT 1\n.*\" }", &[1]);
        asked
            .finds(r#"{ span.db.statement = "SELECT 1\nFROM t\n\tWHERE \"a\" = '\u00fc'" }"#, &[1]);
        asked.finds(r#"{ name = "App\\Jobs" }"#, &[2]);
        for tags in [
            r#"name="App\Jobs""#,
            r"name=App\Jobs",
            r#"name="App\\Jobs""#,
            r#"job="App\Jobs\nightly""#,
            r#"path="C:\Temp\""#,
            r#"path="C:\Temp\" service.name=shop"#,
            "db.statement=\"SELECT 1\nFROM t\n\tWHERE \\\"a\\\" = 'ü'\"",
            r#"db.statement="SELECT 1\nFROM t\n\tWHERE \"a\" = '\u00fc'""#,
        ] {
            let answer = asked.get("/api/search", &[("tags", tags)]).json();
            assert_eq!(answer["traces"].as_array().map(Vec::len), Some(1), "{tags}");
        }
    });
}

#[test]
fn a_pattern_on_numbers_gets_a_warning() {
    let server = Server::start(json!({ "query_frontend": { "mcp_server": { "enabled": true } } }));
    let mut span = otlp::span([1; 16], 1, 0, "pay", 1_700_000_000_000_000_000, 1_000);
    span.attributes =
        vec![attribute("customer", any_value::Value::IntValue(4)), attribute("code", text("5"))];
    let request = otlp::request("shop", vec![span]);
    wait(server.client().send(Transport::HttpProtobuf, Compression::None, "shop", &request))
        .unwrap();
    let advice = "span.customer is numeric, and a regular expression matches only strings: write span.customer = 4 || span.customer = 100";
    for (path, stage) in [
        ("/api/search", ""),
        ("/api/metrics/query_range", "| rate()"),
        ("/api/metrics/query", "| rate()"),
    ] {
        for (filter, expected) in [
            ("span.customer =~ `4|100`", advice),
            ("name = `pay` && span.customer =~ `(4|100)`", advice),
            ("span.code =~ `4|100`", ""),
            ("span.code =~ `5`", ""),
        ] {
            let query = format!("{{ {filter} }} {stage}");
            let parameters =
                [("q", query.as_str()), ("start", "1699999900"), ("end", "1700000100")];
            let reply = wait(server.client().get("shop", path, &parameters));
            assert_eq!((reply.status, reply.header("x-skein-warning")), (200, expected), "{query}");
        }
    }
    let arguments = json!({ "query": "{ span.customer =~ `4|100` }",
        "start": "2023-11-14T22:00:00Z", "end": "2023-11-14T23:00:00Z" });
    let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call",
        "params": { "name": "traceql-search", "arguments": arguments } });
    let headers = [("X-Scope-OrgID", "shop"), ("Content-Type", "application/json")];
    let body = call.to_string().into_bytes();
    let answer = wait(server.client().request("POST", "/api/mcp", &[], &headers, body)).json();
    assert_eq!(answer["result"]["content"][1]["text"], advice, "{answer}");
}
