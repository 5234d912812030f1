//! A statement that has timed out stops running.

use serde_json::json;

use super::{refuses, small_server};
use crate::support::harness::{PATIENCE, Server, until};

#[test]
fn a_join_that_matches_no_rows_releases_its_memory_after_the_timeout() {
    let server = small_server(6_000, json!({ "max_sql_duration": "2s" }));
    // The join compares 6,000³ pairs, and returns none.
    let statement = "SELECT count(*) \
        FROM spans a, (SELECT b.span_id || c.span_id AS id FROM spans b, spans c) pairs \
        WHERE strpos(pairs.id, a.span_id) > 40";
    refuses(server.client(), statement, 429, "read.max_sql_duration");
    until("all memory is released", PATIENCE, || {
        server.client().metric("skein_engine_memory_reserved_bytes") == Some(0.0)
    });
}

#[test]
fn costly_expressions_stop_after_the_timeout_wherever_their_rows_come_from() {
    let server = Server::start(json!({
        "overrides": { "defaults": { "read": { "max_sql_duration": "5s" } } },
    }));
    for rows in [
        "SELECT DISTINCT 3 * value AS n FROM range(2000000)",
        "SELECT a.value + b.value AS n FROM range(3000) a JOIN range(3000) b ON a.value % 2 = b.value % 2",
        "SELECT unnest(generate_series(value, value + 999)) AS n FROM range(9000)",
    ] {
        // The distinct values hold memory for as long as the statement runs.
        let statement = format!(
            "SELECT count(DISTINCT levenshtein(repeat(n::text, 20), repeat((n + 1)::text, 20))) FROM ({rows})"
        );
        refuses(server.client(), &statement, 429, "read.max_sql_duration");
        until(&format!("the memory of `{rows}` is released"), PATIENCE, || {
            server.client().metric("skein_engine_memory_reserved_bytes") == Some(0.0)
        });
    }
}
