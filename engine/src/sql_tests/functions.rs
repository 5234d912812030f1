//! Tests the functions that Skein adds to SQL.

use super::*;

/// In trace 1, the root ends before its children start: it runs from 1000 ns to 1100 ns after the
/// full second, and they start at 2000 ns and 3000 ns. So only the root is on the critical path.
#[tokio::test]
async fn functions_take_whole_traces() {
    check(
        "SELECT span_id, self_time_nanos, critical_path_nanos FROM critical_path() WHERE duration_nanos >= 100 ORDER BY trace_id, span_id",
        &["0000000000000001 100 100", "0000000000000002 200 0", "0000000000000003 300 0", "0000000000000001 100 100"],
    )
    .await;
    check(
        "SELECT span_id FROM critical_path('{ name = \"render\" }') ORDER BY 1",
        &["0000000000000001", "0000000000000002", "0000000000000003"],
    )
    .await;
    check(
        "SELECT span_id FROM critical_path('{ name = \"render\" }') WHERE name = 'add'",
        &["0000000000000002"],
    )
    .await;
    check("SELECT count(*) FROM critical_path('{ status = error }', 2, 3)", &["1"]).await;
    check("SELECT count(*), sum(self_time_nanos) FROM critical_path('1')", &["3 600"]).await;
    check(
        "SELECT ordinal, depth, path, service, name FROM span_tree('1') ORDER BY ordinal",
        &["0 0 GET / shop GET /", "1 1 GET /;add cart add", "2 1 GET /;render shop render"],
    )
    .await;
    check("SELECT * FROM service_graph()", &["shop cart  1 1 200 200 200  "]).await;
    check("SELECT calls FROM service_graph('{ name = \"render\" }') WHERE client = 'shop'", &["1"])
        .await;
    check("SELECT count(*) FROM service_graph(NULL, 2, 3)", &["0"]).await;
}

/// A scan tests for a parent without reading its id, unless the same condition also needs the id.
#[tokio::test]
async fn conditions_on_the_parent_id_find_roots_and_children() {
    for (condition, expected) in [
        ("parent_span_id IS NULL", "2"),
        ("parent_span_id IS NOT NULL AND name = 'add'", "1"),
        ("parent_span_id IS NULL OR name = 'render'", "3"),
        ("parent_span_id IS NULL OR parent_span_id = '0000000000000001'", "4"),
        ("nullif(parent_span_id, '0000000000000001') IS NULL", "4"),
    ] {
        check(&format!("SELECT count(*) FROM spans WHERE {condition}"), &[expected]).await;
    }
}

/// The numbers from 1 to 1,000, in ten groups of a hundred.
const HUNDREDS: &str = "(SELECT value, (value - 1) / 100 AS hundred FROM generate_series(1, 1000))";

#[tokio::test]
async fn sketches_of_groups_merge_to_the_percentiles_of_all() {
    let groups =
        format!("(SELECT hundred, percentile_sketch(value) AS s FROM {HUNDREDS} GROUP BY 1)");
    let is_near = |sketch: &str, share: f64, expected: &str| {
        format!("abs(sketch_percentile({sketch}, {share}) / ({expected}) - 1) <= 0.005")
    };
    let of_each = is_near("s", 0.5, "hundred * 100 + 50");
    check(&format!("SELECT count(*) FROM {groups} WHERE {of_each}"), &["10"]).await;
    let of_all = is_near("percentile_sketch(s)", 0.95, "950");
    check(&format!("SELECT {of_all} FROM {groups}"), &["true"]).await;
    let rolled_up = is_near("percentile_sketch(s)", 0.9, "coalesce(hundred * 100 + 90, 900)");
    let statement = format!("SELECT {rolled_up} FROM {groups} GROUP BY ROLLUP (hundred)");
    check(&statement, &["true"; 11]).await;
    let so_far = is_near("percentile_sketch(s) OVER (ORDER BY hundred)", 0.5, "hundred * 50 + 50");
    check(&format!("SELECT {so_far} FROM {groups}"), &["true"; 10]).await;
}

#[tokio::test]
async fn sketches_leave_out_nulls_and_filtered_rows() {
    let statement = format!(
        "SELECT sketch_percentile(percentile_sketch(nullif(value, 1)) FILTER (WHERE value < 3), 0) \
         FROM {HUNDREDS} WHERE value <= 200 GROUP BY hundred ORDER BY hundred"
    );
    check(&statement, &["2.0", ""]).await;
    check("SELECT percentile_sketch(duration_nanos) IS NULL FROM spans WHERE false", &["true"])
        .await;
}

#[tokio::test]
async fn functions_are_described() {
    let unlisted = "SELECT routine_name FROM information_schema.routines WHERE function_type = 'TABLE' AND routine_name NOT IN ('generate_series', 'range') \
         EXCEPT SELECT name FROM system.functions";
    check(unlisted, &[]).await;
    check("SELECT count(*) FROM system.functions WHERE length(description) < 10 OR length(example) < 10", &["0"]).await;
    check("SELECT description IS NOT NULL FROM information_schema.routines WHERE routine_name = 'attr'", &["true"]).await;
    // The rows are read from printed tables, in which a bar ends a cell.
    for example in rows(&engine(2).await, "SELECT replace(example, '|', '¦') FROM system.functions")
        .await
        .unwrap()
    {
        let example = example.replace('¦', "|");
        rows(&engine(2).await, &example).await.unwrap_or_else(|error| panic!("{example}: {error}"));
    }
    assert!(refused("SELECT attr(name) FROM spans").await.contains("attr"));
    assert!(refused("SELECT * FROM trace('')").await.contains("1 to 32 hexadecimal digits"));
    assert!(
        !rows(&engine(2).await, "EXPLAIN SELECT attr('http.status_code') FROM spans")
            .await
            .unwrap()
            .is_empty()
    );
}

/// The statements of `docs/reference/sql.md` can be parsed, planned and run.
#[tokio::test]
async fn the_examples_of_the_documentation_run() {
    let documentation = include_str!("../../../docs/reference/sql.md");
    let examples: Vec<&str> =
        documentation.split("```sql").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    assert!(examples.len() >= 5);
    for example in examples {
        rows(&engine(2).await, example).await.unwrap_or_else(|error| panic!("{example}: {error}"));
    }
}
