//! Aggregates over many small groups stay within the memory of the process.

use serde_json::json;

use super::{answers, ask, check_peak, small_server};

/// Each `n` has two rows with different values of `id`, and the same value of `kind`.
const ROWS: &str = "(SELECT value / 2 AS n, to_hex(value / 2) AS key, to_hex(value) AS id, \
                    arrow_cast(to_hex(value / 2 % 5), 'Utf8View') AS kind FROM range(120000))";

#[test]
fn distinct_strings_are_counted_in_many_groups() {
    let server = small_server(10, json!({}));
    for (over, group_by, expected) in [
        ("", "GROUP BY key", "120000,60000"),
        ("", "GROUP BY n", "120000,60000"),
        ("", "GROUP BY ROLLUP (key)", "240000,60005"),
        ("OVER (PARTITION BY n ORDER BY id)", "", "180000,120000"),
    ] {
        let statement = format!(
            "SELECT sum(a) AS ids, sum(b) AS kinds FROM (SELECT count(DISTINCT id) {over} AS a, \
             count(DISTINCT kind) {over} AS b FROM {ROWS} {group_by})"
        );
        answers(server.client(), &statement, expected);
        check_peak(&server, &statement);
    }
}

#[test]
fn large_states_of_many_groups_are_refused_within_the_memory_limit() {
    let server = small_server(6_000, json!({}));
    for statement in [
        "SELECT approx_distinct(CAST(value % 100 AS SMALLINT)) FROM range(150000) GROUP BY to_hex(value)",
        "SELECT count(DISTINCT resource.long) AS a, count(DISTINCT name) AS b FROM spans GROUP BY span_id",
    ] {
        let (status, text, _) = ask(server.client(), statement, "csv");
        assert!(status == 429 && text.contains("memory"), "{statement}: {status} {text}");
        check_peak(&server, statement);
    }
}
