//! Nothing is allocated by a number that the user wrote.

use serde_json::json;

use super::{START, TENANT, answers, check_peak, load, refuses, small_server};
use crate::{
    support::harness::{Client, wait},
    support::processes::Processes,
};

/// Asks with large sizes. The tenant has one span, which takes a nanosecond.
fn check_sizes(client: &Client) {
    for size in ["999999999", "10000000000", "9223372036854775807"] {
        for (statement, expected) in [
            (
                "SELECT span_id, max(start_time) FROM spans GROUP BY 1 ORDER BY 2 DESC NULLS LAST LIMIT #",
                "0000000000000001,2023-11-14T22:13:20Z",
            ),
            ("SELECT value, max(value) FROM range(1) GROUP BY 1 ORDER BY 2 DESC LIMIT #", "0,0"),
            ("SELECT DISTINCT span_id FROM spans ORDER BY 1 LIMIT 1 OFFSET #", ""),
            ("SELECT DISTINCT duration_nanos FROM spans LIMIT #", "1"),
            ("SELECT name FROM spans ORDER BY start_time LIMIT #", "a"),
            (
                "SELECT ntile(#) OVER (), lag(child_count, #, 7) OVER (ORDER BY name) FROM spans",
                "1,7",
            ),
            (
                "SELECT count(*) OVER (ORDER BY name ROWS BETWEEN # PRECEDING AND # FOLLOWING) FROM spans",
                "1",
            ),
            ("SELECT nth_value(duration_nanos, # ORDER BY span_id) IS NULL FROM spans", "true"),
        ] {
            answers(client, &statement.replace('#', size), expected);
        }
        for (column, part) in [
            ("approx_percentile_cont(duration_nanos, 0.5, #)", "100000 centroids"),
            ("approx_percentile_cont(duration_nanos, 0.5, # - 1) OVER ()", "100000 centroids"),
            ("approx_percentile_cont(0.5, #) WITHIN GROUP (ORDER BY duration_nanos)", "centroids"),
            ("approx_percentile_cont_with_weight(duration_nanos, 1, 0.5, #)", "100000 centroids"),
            ("CAST(NULL AS BIGINT[#])", "a fixed-size type"),
            ("arrow_cast(NULL, 'FixedSizeBinary(2000000000)')", "a fixed-size type"),
            ("arrow_try_cast(NULL, 'FixedSizeList(2000000000, Int64)')", "a fixed-size type"),
            ("string_agg(DISTINCT name, repeat('-', 60000))", "the separator"),
            ("repeat('a', #)", "at most 65536"),
        ] {
            refuses(client, &format!("SELECT {} FROM spans", column.replace('#', size)), 400, part);
        }
        let repeated = format!("SELECT repeat(name, {size}) FROM spans");
        refuses(client, &repeated, 429, "query_frontend.max_memory_bytes");
        check_traceql(client, size);
    }
    answers(client, "SELECT approx_percentile_cont(duration_nanos, 0.5, 1000) FROM spans", "1.0");
}

fn check_traceql(client: &Client, size: &str) {
    let seconds = START / 1_000_000_000;
    let (start, end) = ((seconds - 60).to_string(), (seconds + 60).to_string());
    let ask = |path: &str, query: &str, more: &[(&str, &str)]| {
        let query = query.replace('#', size);
        let parameters =
            [&[("q", query.as_str()), ("start", &start), ("end", &end)], more].concat();
        let reply = wait(client.get(TENANT, path, &parameters));
        (reply.status, reply.text())
    };
    for (query, expected) in [
        ("{ } | rate() by (name) | topk(#)", 200),
        ("{ } | rate() by (name) | bottomk(#)", 200),
        ("{ } | rate() with (exemplars=#)", 200),
        ("{ } | compare({ name = `a` }, #)", 400),
        ("{ name =~ `a{#}` } | rate()", 400),
    ] {
        let (status, text) = ask("/api/metrics/query_range", query, &[("maxSeries", "999999999")]);
        assert_eq!(status, expected, "{query} with {size}: {text}");
    }
    // A server may have a limit for these.
    let (status, text) = ask("/api/search", "{ }", &[("limit", size), ("spss", size)]);
    assert!(matches!(status, 200 | 400), "{text}");
}

#[test]
fn large_sizes_take_no_memory() {
    let server = small_server(1, json!({}));
    check_sizes(server.client());
    check_peak(&server, "all sizes");
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn workers_take_no_memory_for_large_sizes_and_guard_their_plans() {
        let cluster =
            Processes::start(&["--ingesters", "1", "--queriers", "2", "--distributors", "1"]);
        let client = cluster.client();
        load(&client, 1);
        check_sizes(&client);
        load(&client, 30_000);
        let square = "SELECT max(cardinality(ids)) FROM (SELECT array_agg(span_id) OVER (PARTITION BY kind) AS ids FROM spans)";
        refuses(&client, square, 429, "window function");
        answers(&client, &square.replace("BY kind", "BY trace_id"), "10");
        let shuffled = "SELECT attr('long'), count(*) OVER (PARTITION BY kind) FROM spans";
        refuses(&client, shuffled, 429, "the rows that a worker sends");
    }
}
