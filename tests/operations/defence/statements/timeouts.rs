//! A statement that has timed out stops running.

use serde_json::json;

use super::{refuses, small_server};
use crate::support::harness::{PATIENCE, until};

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
