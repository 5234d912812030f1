//! The figures and searches that the web UI takes from the server: each search finds the spans that
//! its figure has counted.

use serde_json::{Value, json};
use skein_proto::otlp::{
    common::v1::any_value,
    trace::v1::{Span, Status, span::Event},
};
use skein_testkit::shop::Shop;

use crate::support::otlp;

const MILLI: u64 = 1_000_000;
const START_SECONDS: u64 = 1_699_999_200;
const INTERNAL: i32 = 1;
const SERVER: i32 = 2;
const CLIENT: i32 = 3;

/// A span of a generated trace. Its id is its position, from 1.
#[derive(Clone)]
struct Step {
    parent: u64,
    service: &'static str,
    name: &'static str,
    kind: i32,
    millis: u64,
    error: Option<String>,
    attributes: Vec<(&'static str, Value)>,
    events: Vec<Event>,
}

impl Step {
    fn new(parent: u64, service: &'static str, name: &'static str, kind: i32) -> Self {
        Self {
            parent,
            service,
            name,
            kind,
            millis: 3,
            error: None,
            attributes: Vec::new(),
            events: Vec::new(),
        }
    }

    fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.attributes.push((key, value.into()));
        self
    }

    fn throwing(mut self, class: &str, message: String) -> Self {
        let attributes = vec![
            otlp::attribute("exception.type", otlp::text(class)),
            otlp::attribute("exception.message", otlp::text(&message)),
        ];
        self.events.push(Event { name: "exception".to_owned(), attributes, ..Event::default() });
        self
    }

    fn lasting(self, millis: u64) -> Self {
        Self { millis, ..self }
    }

    fn failing(self, is_failed: bool) -> Self {
        Self { error: is_failed.then(|| "refused".to_owned()), ..self }
    }

    fn span(&self, trace: u64, id: u64) -> Span {
        let start = (START_SECONDS * 1000 + 100 * trace) * MILLI;
        let attribute = |(key, value): &(&'static str, Value)| match value.as_i64() {
            Some(number) => otlp::attribute(key, any_value::Value::IntValue(number)),
            None => otlp::attribute(key, otlp::text(value.as_str().unwrap())),
        };
        let trace_id = u128::from(trace + 1).to_be_bytes();
        Span {
            kind: self.kind,
            status: self.error.clone().map(|message| Status { code: 2, message }),
            attributes: self.attributes.iter().map(attribute).collect(),
            events: self.events.clone(),
            ..otlp::span(trace_id, id, self.parent, self.name, start, self.millis * MILLI)
        }
    }
}

/// Returns a server with these traces. Each service has one version.
fn shop_with(traces: Vec<Vec<Step>>) -> Shop {
    let mut request = otlp::request("none", Vec::new());
    request.resource_spans.clear();
    for (trace, steps) in (0_u64..).zip(traces) {
        for (id, step) in (1_u64..).zip(steps) {
            let mut own = otlp::request(step.service, vec![step.span(trace, id)]).resource_spans;
            let version = otlp::attribute("service.version", otlp::text(step.service));
            own[0].resource.as_mut().unwrap().attributes.push(version);
            request.resource_spans.append(&mut own);
        }
    }
    let shop = Shop::start(json!({}));
    shop.send(&request);
    shop
}

fn rows(shop: &Shop, statement: &str) -> Vec<Value> {
    shop.json("/api/sql", &[("q", statement)]).as_array().unwrap().clone()
}

fn matches(shop: &Shop, query: &Value) -> Value {
    let query = query.as_str().unwrap().replace('\'', "''");
    rows(shop, &format!("SELECT count(*) AS n FROM traceql('{query}')"))[0]["n"].clone()
}

fn request_with_calls(number: u64) -> Vec<Step> {
    let is_refused = number.is_multiple_of(4);
    let call = |name| Step::new(1, "web", name, CLIENT);
    let local = |system: &str, port: u64| {
        call("connect")
            .with("db.system", system)
            .with("net.peer.name", "localhost")
            .with("net.peer.port", port)
    };
    let mut steps = vec![
        Step::new(0, "web", "GET /", SERVER),
        // A pool's span wraps that of the driver, which wraps that of the socket.
        local("postgresql", 5432).failing(is_refused),
        Step { parent: 2, ..local("postgresql", 5432).failing(is_refused) },
        Step::new(3, "web", "tcp.connect", INTERNAL).with("net.peer.name", "localhost"),
        local("redis", 6379),
        call("search").with("db.system", "elasticsearch").with("server.address", "es"),
        Step::new(6, "web", "POST", CLIENT).with("url.full", "http://es:9200/_search"),
        match number % 10 {
            0 => call("GET").with("net.peer.name", "bank.example").lasting(2000),
            1 => call("GET").with("url.full", "https://ann:secret@bank.example/pay"),
            _ => call("GET").with("server.address", "bank.example").with("server.port", 443),
        },
        Step::new(8, "web", "dns.lookup", CLIENT),
        call("SELECT")
            .with("db.system", "mysql")
            .with("db.name", ["orders", "users"][number as usize % 2]),
        call("GET").with("server.address", "10.0.0.7").failing(is_refused).lasting(9),
    ];
    if is_refused {
        // Only the second socket fails without a client span of its own.
        let socket = |host: &str| {
            Step::new(1, "web", "tcp.connect", INTERNAL).with("net.peer.name", host).failing(true)
        };
        steps.extend([socket("localhost").with("net.peer.port", 5432), socket("mail")]);
    } else {
        steps.push(Step::new(11, "cart", "GET /cart", SERVER));
    }
    steps
}

#[test]
fn the_search_for_failed_calls_finds_the_side_that_has_the_reason() {
    let call = |caller_fails: bool, callee_fails: bool| {
        vec![
            Step::new(0, "web", "GET /", SERVER),
            Step::new(1, "web", "GET", CLIENT).failing(caller_fails),
            Step::new(2, "cart", "GET /cart", SERVER).failing(callee_fails),
        ]
    };
    let without_client_spans = vec![
        Step::new(0, "web", "GET /", SERVER).failing(true),
        Step::new(1, "cart", "direct", SERVER),
        Step::new(1, "cart", "direct", SERVER),
    ];
    let shop = shop_with(vec![
        call(false, false),
        call(true, false),
        call(false, true),
        call(true, true),
        without_client_spans,
    ]);
    let edges = rows(&shop, "SELECT * FROM dependency_graph() WHERE server = 'cart'");
    assert_eq!(edges[0]["errors"], 5);
    let query = edges[0]["failed_query"].as_str().unwrap();
    let found = rows(&shop, &format!("SELECT name FROM traceql('{query}') ORDER BY name"));
    let names: Value = found.iter().map(|it| it["name"].clone()).collect();
    assert_eq!(names, json!(["GET", "GET /cart", "GET /cart", "direct", "direct"]));
}

#[test]
fn each_peer_is_one_node_and_its_search_finds_its_calls() {
    let shop = shop_with((0..40).map(request_with_calls).collect());
    for place in ["live", "flushed"] {
        let edges = rows(&shop, "SELECT * FROM dependency_graph() ORDER BY server");
        let figures =
            |it: &Value| json!([it["server"], it["connection_type"], it["calls"], it["errors"]]);
        let expected = json!([
            ["bank.example", "virtual_node", 40, 0],
            ["cart", "", 40, 10],
            ["es", "database", 40, 0],
            ["localhost:5432", "database", 40, 10],
            ["localhost:6379", "database", 40, 0],
            ["mail", "virtual_node", 10, 10],
            ["orders", "database", 20, 0],
            ["users", "database", 20, 0],
        ]);
        assert_eq!(edges.iter().map(figures).collect::<Value>(), expected, "{place}");
        for edge in &edges {
            assert_eq!(matches(&shop, &edge["query"]), edge["calls"], "{edge}");
            assert_eq!(matches(&shop, &edge["failed_query"]), edge["errors"], "{edge}");
        }
        for (at, column, millis) in [
            (0, "p50_nanos", 3.0),
            (0, "p95_nanos", 2000.0),
            (1, "p99_nanos", 3.0),
            (1, "caller_p99_nanos", 9.0),
        ] {
            let ratio = edges[at][column].as_f64().unwrap() / (millis * 1e6);
            assert!((ratio - 1.0).abs() <= 0.005, "{column} of {}", edges[at]);
        }
        shop.client().flush();
    }
}

#[test]
fn a_peer_is_named_by_the_first_attribute_that_has_a_name() {
    let trace = |number: u64| {
        let call = || Step::new(1, "web", "call", CLIENT);
        vec![
            Step::new(0, "web", "GET /", SERVER),
            call().with("server.address", ""),
            call().with("server.address", "").with("net.peer.name", "pay.example"),
            call().with("server.address", "pay.example").with("net.peer.name", "proxy"),
            call().with("url.full", format!("https://pay.example/{number}")),
            call().with("server.address", "cache").with("db.system", "redis"),
            call().with("server.address", "cache").with("db.system.name", "redis").failing(true),
        ]
    };
    let shop = shop_with((0..30).map(trace).collect());
    let statement = "SELECT server, calls, errors, p50_nanos FROM dependency_graph() ORDER BY 1";
    let expected = json!([
        {"server": "cache", "calls": 60, "errors": 30, "p50_nanos": 3 * MILLI},
        {"server": "pay.example", "calls": 90, "errors": 0, "p50_nanos": 3 * MILLI},
    ]);
    for place in ["live", "flushed"] {
        assert_eq!(Value::from(rows(&shop, statement)), expected, "{place}");
        shop.client().flush();
    }
}

#[test]
fn a_client_span_around_a_request_with_a_url_is_no_call() {
    let trace = |number: u64| {
        let request = Step::new(2, "web", "GET", CLIENT).with("server.address", "pay.example");
        vec![
            Step::new(0, "web", "GET /", SERVER),
            Step::new(1, "web", "charge", CLIENT).with("server.address", "sdk.example"),
            if number < 20 { request.with("url.full", "https://proxy.example/") } else { request },
        ]
    };
    let shop = shop_with((0..30).map(trace).collect());
    let expected =
        json!([{"server": "pay.example", "calls": 30}, {"server": "sdk.example", "calls": 10}]);
    for place in ["live", "flushed"] {
        let edges = rows(&shop, "SELECT server, calls FROM dependency_graph() ORDER BY 1");
        assert_eq!(Value::from(edges), expected, "{place}");
        shop.client().flush();
    }
}

#[test]
fn the_graph_of_one_service_has_its_edges_of_the_whole_graph() {
    // Only these traces show that the host `mail` is a service.
    let of_others = |number: u64| {
        let database = Step::new(2, "mail", "SELECT", CLIENT).with("db.system", "mysql");
        vec![
            Step::new(0, "cron", "run", SERVER),
            Step::new(1, "mail", "send", SERVER).lasting(number + 1),
            database.with("db.name", "users").lasting(number + 1),
            Step::new(1, "cart", "expire", SERVER).lasting(number + 1),
        ]
    };
    let shop = shop_with((0..40).map(request_with_calls).chain((0..9).map(of_others)).collect());
    let order = "ORDER BY client, server, connection_type";
    for place in ["live", "flushed"] {
        let all = rows(&shop, &format!("SELECT * FROM dependency_graph() {order}"));
        for name in ["web", "cart", "mail", "cron", "users", "localhost:5432", "bank.example"] {
            let is_own = |it: &&Value| it["client"] == name || it["server"] == name;
            let expected: Vec<Value> = all.iter().filter(is_own).cloned().collect();
            assert!(!expected.is_empty(), "{name}");
            let filter = format!("client = '{name}' OR server = '{name}'");
            let statement = format!("SELECT * FROM dependency_graph() WHERE {filter} {order}");
            assert_eq!(rows(&shop, &statement), expected, "{place}: {name}");
        }
        shop.client().flush();
    }
    for (source, is_narrowed) in [
        ("dependency_graph()", true),
        ("dependency_graph() AS edges", true),
        ("(SELECT connection_type AS client FROM dependency_graph()) AS edges", false),
    ] {
        let plan = rows(&shop, &format!("EXPLAIN SELECT * FROM {source} WHERE client = 'mail'"));
        let plan = Value::from(plan).to_string();
        assert_eq!(plan.contains("edges_of=[mail]"), is_narrowed, "{plan}");
    }
}

#[test]
fn derived_searches_find_the_spans_of_their_figure() {
    let trace = |number: u64| {
        let root = Step::new(0, "web", ["a", "b"][number as usize % 2], SERVER);
        let root = match number % 3 {
            0 => root.with("code", "200"),
            1 => root.with("code", 200),
            _ => root,
        };
        let error = (number < 5).then(|| format!("GET /pay?order={number} failed"));
        let child = Step::new(1, "web", "step", INTERNAL).with("shard", number % 2);
        vec![Step { error, ..root.lasting(10 * (number + 1)) }, child]
    };
    let shop = shop_with((0..12).map(trace).collect());
    let rewrite = |params: &[(&str, &str)]| shop.json("/api/traceql/rewrite", params);
    let ratio = "({ status = error } | rate() by (name)) / ({ } | rate() by (name)) > 0.05";
    let slow = r#"[["duration", ">=", 100000000]]"#;
    for (query, terms, expected) in [
        (ratio, r#"[["name", "=", {"stringValue": "a"}]]"#, 3),
        (r#"{ name = "a" } || { name = "b" }"#, slow, 3),
        ("{ } | count() > 1 // both", slow, 3),
        (r#"({ name = "a" } | count() > 0) || ({ name = "b" })"#, slow, 3),
        ("{ } | rate() by (span.code)", r#"[["span.code", "=", "200"]]"#, 4),
        ("{ } | rate() by (span.code)", r#"[["span.code", "=", {"intValue": "200"}]]"#, 4),
        ("{ kind = server }", r#"[["span.code", "=", null], ["status", "=", "unset"]]"#, 3),
        (r#"{ name = "a" || name = "b" }"#, r#"["status = error || duration > 115ms"]"#, 6),
    ] {
        let search = &rewrite(&[("q", query), ("where", terms)])["query"];
        assert_eq!(matches(&shop, search), expected, "{query} with {terms}: {search}");
    }
    let related =
        rewrite(&[("q", "{ status = error }"), ("related", r#"[["span.shard", "=", 0]]"#)]);
    assert_eq!(matches(&shop, &related["query"]), 3, "{related}");
    let statement = "SELECT without_ids(status_message) AS reason, count(*) AS n FROM spans \
                     WHERE status = 'error' GROUP BY 1";
    assert_eq!(rows(&shop, statement), [json!({ "reason": "GET /pay?order={*} failed", "n": 5 })]);
    let masked = rows(&shop, "SELECT max(failure('masked_condition')) AS term FROM spans");
    let terms = json!([masked[0]["term"]]).to_string();
    assert_eq!(matches(&shop, &rewrite(&[("q", "{ }"), ("where", terms.as_str())])["query"]), 5);

    let chart = rewrite(&[("q", r#"{ name = "a" } // all"#), ("function", "rate() by (name)")]);
    assert_eq!(chart["query"], r#"{ name = "a" } | rate() by (name)"#);
    for (query, baseline, nanos) in [
        (
            r#"{ name = "a" && kind = server && status = error }"#,
            r#"{ name = "a" && kind = server }"#,
            None,
        ),
        (r#"{ duration >= 2ms } > { name = "b" }"#, r#"{ name = "b" } < { }"#, Some(2 * MILLI)),
    ] {
        let expected = json!({ "baseline": baseline, "shortestNanos": nanos });
        assert_eq!(rewrite(&[("q", query)])["symptom"], expected);
    }
    let p95 = "({ } | quantile_over_time(duration, .95))";
    for (query, expected) in [
        (ratio.to_owned(), json!([false, false, [0.05]])),
        (format!("{p95} / {p95}"), json!([false, false, []])),
        (
            "({ } | sum_over_time(duration)) / ({ } | count_over_time())".to_owned(),
            json!([true, false, []]),
        ),
        ("{ } | max_over_time(duration) >= 500ms // slow".to_owned(), json!([true, false, [0.5]])),
        ("({ } | rate()) * 100 > 1 < 5".to_owned(), json!([false, true, [1.0, 5.0]])),
    ] {
        let it = &rewrite(&[("q", query.as_str()), ("above", "7")])["metrics"];
        assert_eq!(
            json!([it["isDuration"], it["isAdditive"], it["thresholds"]]),
            expected,
            "{query}"
        );
        for (key, thresholds) in [("withoutThresholds", json!([])), ("withThreshold", json!([7.0]))]
        {
            let again = rewrite(&[("q", it[key].as_str().unwrap())]);
            assert_eq!(again["metrics"]["thresholds"], thresholds, "{it}");
        }
    }
    for (terms, message) in
        [("{}", "must be a JSON list"), (r#"[["status", "=", "bad"]]"#, "cannot compare")]
    {
        shop.check("/api/traceql/rewrite", &[("q", "{ }"), ("where", terms)], 400, message);
    }
}

#[test]
fn the_condition_of_a_failure_finds_the_spans_with_its_reason() {
    let trace = |number: u64| {
        let root = Step::new(0, "web", "GET /", SERVER);
        let silent = Step { error: Some(String::new()), ..root.clone() };
        vec![match number {
            0..4 => Step { error: Some(format!("no order {}", number + 7)), ..root },
            4..7 => silent.throwing("S3Error", format!("no key k{number}\n  at get")),
            7 => silent.with("http.status_code", "503"),
            8 => silent.with("http.response.status_code", 503),
            _ => root.with("http.status_code", 404),
        }]
    };
    let shop = shop_with((0..10).map(trace).collect());
    let groups = "SELECT failure('masked_reason') AS reason, failure('masked_condition') AS masked, \
                  min(failure('condition')) AS exact, count(*) AS n FROM spans \
                  WHERE status = 'error' GROUP BY 1, 2 ORDER BY 1";
    let expected = [("HTTP 503", 2, 2), ("S3Error: no key {*}…", 3, 1), ("no order {*}", 4, 1)];
    for is_flushed in [false, true] {
        if is_flushed {
            shop.client().flush();
        }
        let found = rows(&shop, groups);
        assert_eq!(found.len(), expected.len(), "{found:?}");
        // Of these spans, the scan loads no events.
        let with_messages =
            "SELECT min(failure('reason')) AS least FROM spans WHERE status_message <> ''";
        assert_eq!(rows(&shop, with_messages), [json!({ "least": "no order 10" })]);
        let filtered = "SELECT failure('code') AS code, failure('message') AS message FROM spans \
                        WHERE failure('reason') LIKE '%k5'";
        let only = &rows(&shop, filtered)[0];
        assert!(only["code"].is_null() && only["message"] == "S3Error: no key k5", "{only}");
        for (row, (reason, spans, equal)) in found.iter().zip(expected) {
            let matching = |column: &str| {
                matches(&shop, &json!(format!("{{ {} }}", row[column].as_str().unwrap())))
            };
            assert_eq!(row["reason"], reason);
            assert_eq!(row["n"], spans, "{row}");
            assert_eq!(matching("masked"), spans, "{row}");
            assert_eq!(matching("exact"), equal, "{row}");
        }
    }
    let parts = "SELECT count(failure('reason')) AS reasons, count(failure('code')) AS codes, \
                 min(failure('message')) AS message FROM spans";
    let expected = json!({ "reasons": 9, "codes": 2, "message": "S3Error: no key k4" });
    assert_eq!(rows(&shop, parts), [expected]);
}

#[test]
fn the_condition_of_a_call_target_finds_its_calls() {
    let call = |key: &'static str, value: &str| Step::new(1, "web", "GET", CLIENT).with(key, value);
    let shop = shop_with(vec![vec![
        Step::new(0, "web", "GET /", SERVER).with("server.address", "web"),
        call("url.full", "https://ann:secret@pay.example/a?b"),
        call("url.full", "http://pay.example#top"),
        call("url.full", "http://pay.example.org/a"),
        call("url.full", "/a/b/c"),
        call("server.address", "db").with("db.system", "mysql").with("server.port", 3306),
        call("db.system", "redis").with("net.peer.port", "3306"),
    ]]);
    let groups = "SELECT call_target('name') AS target, call_target('condition') AS term, \
                  count(*) AS n FROM spans WHERE call_target('name') IS NOT NULL \
                  GROUP BY 1, 2 ORDER BY 1";
    let ports = "SELECT call_target('port') AS port, call_target('port_condition') AS term, \
                 count(*) AS n FROM spans WHERE call_target('port') IS NOT NULL GROUP BY 1, 2";
    let targets = [("db", 1), ("pay.example", 2), ("pay.example.org", 1), ("redis", 1)];
    for is_flushed in [false, true] {
        if is_flushed {
            shop.client().flush();
        }
        for (statement, column, expected) in
            [(groups, "target", targets.to_vec()), (ports, "port", vec![("3306", 2)])]
        {
            let found = rows(&shop, statement);
            assert_eq!(found.len(), expected.len(), "{found:?}");
            for (row, (value, calls)) in found.iter().zip(expected) {
                let search = json!(format!("{{ {} }}", row["term"].as_str().unwrap()));
                assert_eq!(row[column], value);
                assert_eq!(row["n"], calls, "{row}");
                assert_eq!(matches(&shop, &search), calls, "{row}");
            }
        }
    }
}

#[test]
fn polls_are_no_requests_and_a_service_without_kinds_has_some() {
    let request = vec![
        Step::new(0, "web", "GET /", SERVER),
        Step::new(1, "legacy", "handle", INTERNAL),
        Step::new(2, "legacy", "step", INTERNAL),
    ];
    let poll = vec![Step::new(0, "web", "BRPOP", CLIENT)];
    let job = vec![Step::new(0, "cron", "run", INTERNAL), Step::new(9, "cron", "late", INTERNAL)];
    let shop = shop_with(vec![request, poll, job]);
    let start = (START_SECONDS - 60).to_string();
    let end = (START_SECONDS + 600).to_string();
    let conditions = |service: &str| {
        let params = [("start", start.as_str()), ("end", end.as_str()), ("service", service)];
        shop.json("/api/requests", &params)
    };
    let condition = conditions("")["sql"].as_str().unwrap().to_owned();
    let names = rows(&shop, &format!("SELECT name FROM spans WHERE {condition} ORDER BY 1"));
    assert_eq!(names, ["GET /", "handle", "run"].map(|name| json!({ "name": name })));
    for service in ["web", "legacy", "cron"] {
        let own = format!(r#"resource.service.name = "{service}""#);
        let entries = conditions(service)["entries"].as_str().unwrap_or("true").to_owned();
        let search = format!("{{ {own} }} !> {{ {own} && ({entries}) }}");
        assert_eq!(matches(&shop, &json!(search)), 1, "{search}");
    }
}

/// Returns the conditions that the traces of `query` have in common, and those that say the same.
fn in_common(shop: &Shop, query: &str, against: &str) -> Vec<String> {
    let start = START_SECONDS.to_string();
    let end = (START_SECONDS + 600).to_string();
    let params =
        [("q", query), ("against", against), ("start", start.as_str()), ("end", end.as_str())];
    let mut all = Vec::new();
    for difference in shop.json("/api/differences", &params)["differences"].as_array().unwrap() {
        for it in [difference].into_iter().chain(difference["same"].as_array().unwrap()) {
            all.push(format!(
                "{} = {}",
                it["key"].as_str().unwrap(),
                it["value"].as_str().unwrap()
            ));
        }
    }
    all
}

#[test]
fn a_slow_statement_is_not_blamed_on_its_kind_of_request() {
    let trace = |number: u64| {
        let query = |service, text: &str| {
            Step::new(1, service, "SELECT", CLIENT).with("db.query.text", text)
        };
        if !number.is_multiple_of(5) {
            return vec![Step::new(0, "web", "GET /", SERVER), query("web", "SELECT page")];
        }
        let tier = ["gold", "basic", "free"][number as usize % 3];
        let root = Step::new(0, "reports", "GET /report", SERVER).with("tier", tier);
        vec![root, query("reports", "SELECT sum").lasting(900)]
    };
    let shop = shop_with((0..300).map(trace).collect());
    let found =
        in_common(&shop, r#"{ name = "SELECT" && duration > 500ms }"#, r#"{ name = "SELECT" }"#);
    assert!(found.iter().any(|it| it == "span.db.query.text = SELECT sum"), "{found:?}");
    assert!(!found.iter().any(|it| it.contains("tier") || it.contains("version")), "{found:?}");
}

#[test]
fn an_attribute_that_only_the_slow_spans_lack_is_reported() {
    let trace = |number: u64| {
        let root = Step::new(0, "web", "GET /", SERVER);
        vec![if number < 20 { root.lasting(900) } else { root.with("cache.key", number) }]
    };
    let shop = shop_with((0..300).map(trace).collect());
    assert_eq!(in_common(&shop, "{ duration > 500ms }", "{ }"), ["span.cache.key = nil"]);
}

#[test]
fn a_missing_parent_is_told_and_its_time_is_not_blamed() {
    let root = Step::new(0, "web", "GET /", SERVER).lasting(900);
    let shop = shop_with(vec![vec![root, Step::new(9, "cart", "SELECT", CLIENT)]]);
    let text = shop.succeed(&["trace", "00000000000000000000000000000001"]);
    assert!(
        text.contains("incomplete trace: the parent of cart · SELECT has not arrived"),
        "{text}"
    );
    assert!(!text.contains("Where the time went") && !text.contains("Uninstrumented"), "{text}");
}

#[test]
fn csv_quotes_semicolons_and_tabs() {
    let shop = Shop::start(json!({}));
    let statement = "SELECT 'x;=1+1' AS \"a;b\", 'c' || chr(9) AS d, 'e;\"f' AS g, 'h' AS i";
    let csv = shop.get("/api/sql", &[("q", statement), ("format", "csv")]).text();
    assert_eq!(csv, "\"a;b\",d,g,i\n\"x;=1+1\",\"c\t\",\"e;\"\"f\",h\n");
}
