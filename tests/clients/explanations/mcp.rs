//! The tools of MCP that answer in short texts, and the advice in empty answers.

use serde_json::{Value, json};

use super::{
    CAUSE, FAILED_PAYMENTS, MILLI, START, Shop, TENANT, check_ranking, empty_shop, failed, run,
    start_shop, trace_id,
};
use crate::{
    clients::cli::stdout,
    support::{harness::wait, otlp},
};

/// The most characters of a text, as `docs/guides/mcp.md` says.
const CHARS_MAX: usize = 5_000;

/// Returns the text of a tool's answer or error.
pub(super) fn call(
    shop: &Shop,
    tenant: &str,
    tool: &str,
    arguments: Value,
) -> Result<String, String> {
    let params = json!({ "name": tool, "arguments": arguments });
    let message = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
    let headers = [("X-Scope-OrgID", tenant), ("Content-Type", "application/json")];
    let body = message.to_string().into_bytes();
    let answer = wait(shop.client().request("POST", "/api/mcp", &[], &headers, body)).json();
    let result = &answer["result"];
    let text =
        result["content"][0]["text"].as_str().unwrap_or_else(|| panic!("{answer}")).to_owned();
    assert!(text.chars().count() <= CHARS_MAX, "{tool}: {text}");
    if result["isError"] == true { Err(text) } else { Ok(text) }
}

fn in_window(mut arguments: Value) -> Value {
    arguments["start"] = "2023-11-14T22:00:00Z".into();
    arguments["end"] = "2023-11-14T22:10:00Z".into();
    arguments
}

#[test]
fn three_tools_lead_from_an_incident_to_its_cause() {
    let shop = start_shop();
    let changes = call(&shop, TENANT, "get-changes", in_window(json!({}))).unwrap();
    assert!(changes.contains("1. payments · POST /charge: errors") && changes.contains(CAUSE));
    let lead = |words: &str| changes.split(words).nth(1).unwrap().lines().next().unwrap();

    let query = in_window(json!({ "query": lead("query for rank-differences: ") }));
    check_ranking(&call(&shop, TENANT, "rank-differences", query).unwrap());

    let id = lead("trace_id for explain-trace: ");
    let trace = call(&shop, TENANT, "explain-trace", json!({ "trace_id": id })).unwrap();
    assert!(trace.contains("✗ payments · POST /charge") && trace.contains("HTTP 502"), "{trace}");
    let of_command = stdout(&run(&shop, &["trace", id]));
    assert!(trace.lines().take(3).eq(of_command.lines().take(3)), "{trace}\n{of_command}");

    let of_orders = call(&shop, TENANT, "get-changes", in_window(json!({ "service": "orders" })));
    assert!(of_orders.unwrap().contains("originate elsewhere:\n\n1. payments"));
    let mistyped = call(&shop, TENANT, "get-changes", in_window(json!({ "service": "ordres" })));
    assert!(mistyped.as_ref().is_err_and(|text| text.contains("orders")), "{mistyped:?}");
    let recent = call(&shop, TENANT, "get-changes", json!({ "start": "1h" }));
    assert!(recent.is_ok(), "{recent:?}");
    let foreign = call(&shop, "other", "explain-trace", json!({ "trace_id": id }));
    assert!(foreign.unwrap_err().starts_with("no such trace"));
    let count = json!({ "query": "SELECT count(*) AS spans FROM spans" });
    assert_eq!(call(&shop, TENANT, "sql-query", count.clone()).unwrap(), "spans\n3600\n1 row\n");
    assert_eq!(call(&shop, "other", "sql-query", count).unwrap(), "spans\n0\n1 row\n");

    let hour = "try start 2023-11-14T21:10:00Z and end 2023-11-14T22:10:00Z";
    for (tool, arguments) in [
        ("get-changes", json!({})),
        ("rank-differences", json!({ "query": FAILED_PAYMENTS })),
        ("traceql-search", json!({ "query": FAILED_PAYMENTS })),
        ("traceql-metrics-range", json!({ "query": "{ } | rate() by (name)" })),
    ] {
        let text = call(&shop, TENANT, tool, arguments).unwrap();
        assert!(text.contains(hour), "{tool}: {text}");
    }
    let typo = in_window(json!({ "query": r#"{ span.regoin = "east" } | rate()"# }));
    let answer = call(&shop, TENANT, "traceql-metrics-instant", typo).unwrap();
    let answer: Value = serde_json::from_str(&answer).unwrap();
    let advice = answer["advice"][0].as_str().unwrap_or_else(|| panic!("{answer}"));
    assert!(advice.ends_with(r#"(try the query { span.region = "east" } | rate())"#), "{advice}");
}

#[test]
fn long_answers_are_short_and_say_what_is_cut() {
    let shop =
        empty_shop(json!({ "overrides": { "defaults": { "read": { "max_sql_rows": 50_000 } } } }));
    let step = |id: u64| {
        let name = format!("step {id} {}", "of many ".repeat(40));
        let span = otlp::span(trace_id(0), id, u64::from(id > 1), &name, START + id * MILLI, MILLI);
        if id == 700 { failed(span, 503) } else { span }
    };
    shop.send(&otlp::request("batch", (1..=1_000).map(step).collect()));
    let id = otlp::hex(&trace_id(0));
    let trace = call(&shop, TENANT, "explain-trace", json!({ "trace_id": id })).unwrap();
    assert!(trace.contains("✗ step 700") && trace.contains("HTTP 503"), "{trace}");
    assert!(trace.contains(" more lines (") && trace.contains("get-trace shows them"), "{trace}");

    let sql = |statement: &str| call(&shop, TENANT, "sql-query", json!({ "query": statement }));
    let all = sql("SELECT * FROM spans").unwrap();
    assert!(all.starts_with("trace_id | ") && all.contains("truncated after"), "{all}");
    assert!(all.contains("cells that end in … are truncated"), "{all}");
    // The rest of this answer is never read, so its limit of rows is not reached.
    let endless = sql("SELECT * FROM generate_series(1, 1000000000000)").unwrap();
    assert!(endless.contains("\n100\ntruncated after 100 rows"), "{endless}");
    assert!(sql("SELECT name FROM spans WHERE false").unwrap().ends_with("0 rows\n"));
    assert!(sql("SELECT 1 / count(*) FROM spans").unwrap().contains("warning: "));
    assert!(sql("SELECT duration FROM spans").unwrap_err().contains("duration_nanos"));
    assert!(sql("DROP TABLE spans").unwrap_err().contains("400"));
}
