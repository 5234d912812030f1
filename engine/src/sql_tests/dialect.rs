//! Tests the forms of PostgreSQL and DuckDB that the comparison with DuckDB in
//! `tests/system/sql_dialect.rs` cannot generate, or that must not depend on its seed.

use super::*;

/// Reports all statements that fail, not only the first.
async fn check_all(cases: &[(&str, &str)]) {
    let (engine, mut wrong) = (engine(2).await, Vec::new());
    for (query, expected) in cases {
        let found = rows(&engine, &format!("SELECT {query}")).await.map(|rows| rows.join("; "));
        if found.as_deref().ok() != Some(*expected) {
            wrong.push(format!("{query}: {found:?} instead of {expected}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn operators_mean_what_they_mean_in_postgresql() {
    check_all(&[
        ("2 * 10^3 + 1, -2^2, 7 // 2, 'a' || 1 + 2", "2001.0 4.0 3 a3"),
        ("1 IS DISTINCT FROM 2 AND false, 1 IS NOT DISTINCT FROM 2 OR true", "false true"),
        ("'GET /a' SIMILAR TO '(GET|POST)%', 'abc' SIMILAR TO 'b|a.c'", "true false"),
        ("count(*) FROM spans WHERE name SIMILAR TO left(name, 1) || '__'", "2"),
        ("2.7::int, (-2.7)::bigint, typeof(1::float)", "3 -3 Float32"),
        ("extract(epoch FROM to_timestamp_millis(2900) - to_timestamp_millis(0))", "2.9"),
        ("extract(minute FROM to_timestamp(3720) - to_timestamp(0))", "2"),
        ("to_timestamp(90000) - to_timestamp(0) > INTERVAL '1 day'", "true"),
        ("array_length([1]) - array_length([1, 2]), length([10, 20])", "-1 2"),
        ("sum(duration_nanos * 2), sum(duration_nanos * 3) FROM spans", "1400 2100"),
    ])
    .await;
}

#[tokio::test]
async fn common_functions_and_clauses_work() {
    check_all(&[
        ("to_char(to_timestamp(90060), 'YYYY-MM-DD\"T\"HH24:MI Dy')", "1970-01-02T01:01 Fri"),
        ("time_bucket('1 week', DATE '2025-10-12'::timestamp)::date", "2025-10-06"),
        ("width_bucket(5.35, 0.024, 10.06, 5), substring('foobar' FROM 'o(.)b')", "3 o"),
        ("mode() WITHIN GROUP (ORDER BY name), approx_distinct(name) FROM spans", "add 3"),
        ("percentile_disc(0.5) WITHIN GROUP (ORDER BY duration_nanos) FROM spans", "100"),
        ("p[1], p[2] FROM (SELECT percentile_cont(ARRAY[0.5, 1]) WITHIN GROUP (ORDER BY x DESC) AS p FROM (VALUES (1), (3)) t(x))", "2.0 1.0"),
        ("unnest(quantile_cont(x, [0.5, 1.0])) FROM (VALUES (1), (3)) t(x)", "2.0; 3.0"),
        ("quantile_cont(duration_nanos, [0.5, 0.9]) IS NULL FROM spans WHERE name = 'none'", "true"),
        ("arg_max(name, duration_nanos), count_if(status = 'error') FROM spans", "render 2"),
        ("string_agg(DISTINCT name, ',' ORDER BY name) FROM spans", "GET /,add,render"),
        (r#"'{"a": [{"b": 5}]}'::jsonb #>> '{a,0,b}' = '5', '{"a": "x"}' -> 'a'"#, r#"true "x""#),
        (r#"e ->> 'a' FROM (SELECT '[{"a": 1}]' AS j) t, json_array_elements(j) e"#, "1"),
        (r#"json_array_elements_text('["x"]')"#, "x"),
        ("u.s, count(*) FROM traces, unnest(services) AS u(s) GROUP BY 1 ORDER BY u.s", "cart 2; shop 1"),
        ("count(t.trace_id) FROM traces t CROSS JOIN LATERAL unnest(t.services) s WHERE s = 'cart'", "2"),
        ("name FROM spans ORDER BY duration_nanos * 10 > child_count, name LIMIT 1", "GET /"),
        ("name FROM spans ORDER BY ALL DESC FETCH FIRST ROW ONLY", "render"),
        ("* FROM (SELECT name FROM spans ORDER BY name DESC) LIMIT 1", "render"),
        ("max(name || 1), sum(DISTINCT ((parent_span_id > '') IS TRUE)::int) FROM spans", "render1 1"),
        ("epoch(1.5 * INTERVAL '1 minute'), epoch(INTERVAL 1 DAY / 2)", "90.0 43200.0"),
        ("DATE '2025-11-01' - INTERVAL '5 hours', DATE '2025-11-03' - 2 * INTERVAL '1 day'", "2025-10-31T19:00:00 2025-11-01T00:00:00"),
        ("date_diff('week', DATE '2025-11-02', DATE '2025-11-15')", "1"),
        ("name FROM spans WHERE (trace_id, span_id) IN (SELECT trace_id, parent_span_id FROM spans)", "GET /"),
        ("count(*) FROM spans WHERE (trace_id, span_id) NOT IN (SELECT trace_id, parent_span_id FROM spans)", "0"),
        ("count(\"span.list\") FROM spans", "1"),
    ])
    .await;
}

#[tokio::test]
async fn series_take_computed_bounds() {
    check_all(&[
        ("generate_series(1, count(*), 2) AS i FROM spans ORDER BY i", "1; 3"),
        ("10 * generate_series(3, 2, -1)", "30; 20"),
        ("unnest(generate_series(9223372036854775807, 9223372036854775807))", "9223372036854775807"),
        ("generate_series(DATE '2025-01-31', DATE '2025-03-31', INTERVAL '1 month')::date", "2025-01-31; 2025-02-28; 2025-03-28"),
        ("count(*), max(g.i) FROM (VALUES (8192), (0), (NULL), (2)) b(n), generate_series(1, b.n) g(i)", "8194 8192"),
        ("sum(i) FROM generate_series(1, (SELECT count(*) FROM spans)) g(i)", "10"),
    ])
    .await;
}

#[tokio::test]
async fn subqueries_apply_to_each_outer_row() {
    check_all(&[
        ("l.name FROM spans p, LATERAL (SELECT name FROM spans c WHERE c.trace_id = p.trace_id AND c.parent_span_id = p.span_id ORDER BY duration_nanos DESC LIMIT 1) l", "render"),
        ("count(*), count(n), max(n) FROM (SELECT (SELECT name FROM spans c WHERE c.trace_id = p.trace_id AND c.parent_span_id = p.span_id ORDER BY span_id LIMIT 1) AS n FROM spans p)", "4 1 add"),
        ("max(l.n) FROM spans p, LATERAL (SELECT count(*) OVER () AS n FROM spans c WHERE c.trace_id = p.trace_id AND c.parent_span_id = p.span_id) l", "2"),
        ("(SELECT count(*) FROM spans c WHERE c.trace_id = p.trace_id AND c.start_time > p.start_time) AS n FROM spans p ORDER BY n", "0; 0; 1; 2"),
        ("l.name FROM spans p, LATERAL (SELECT name FROM spans c WHERE c.trace_id = p.trace_id AND c.start_time > p.start_time ORDER BY start_time LIMIT 1) l ORDER BY 1", "add; render"),
        ("count(*) FROM spans p, LATERAL (SELECT DISTINCT trace_id FROM spans c WHERE c.trace_id = p.trace_id AND c.start_time > p.start_time) l", "2"),
        ("EXISTS (SELECT 1 FROM spans c WHERE c.trace_id = p.trace_id AND c.parent_span_id = p.span_id) AS e, count(*) FROM spans p GROUP BY 1 ORDER BY 1", "false 3; true 1"),
        ("count(*) FROM spans p WHERE EXISTS (SELECT 1 FROM spans c WHERE c.trace_id = p.trace_id AND c.parent_span_id = p.span_id HAVING count(*) < 2)", "3"),
        ("count(*) FROM spans p WHERE EXISTS (SELECT 1 FROM spans c WHERE c.trace_id = p.trace_id AND c.parent_span_id = p.span_id OFFSET 2)", "0"),
        ("count(*) FROM spans p WHERE 0 IN (SELECT count(*) FROM spans c WHERE c.trace_id = p.trace_id AND c.parent_span_id = p.span_id HAVING count(*) < 2)", "3"),
        ("count(n), max(n) FROM spans p, LATERAL (SELECT count(*) AS n FROM spans c WHERE c.trace_id = p.trace_id AND 1 = 0) l", "4 0"),
        ("name FROM spans WHERE name = 'render' OR span_id NOT IN (SELECT parent_span_id FROM spans)", "render"),
        ("count(span_id IN (SELECT parent_span_id FROM spans)) FROM spans", "2"),
    ])
    .await;
}

#[tokio::test]
async fn forms_that_would_be_wrong_are_refused_with_advice() {
    let nested = format!("{}1{}", "width_bucket(".repeat(20), ", 0, 9, 3)".repeat(20));
    for (query, advice) in [
        ("duration_nanos * 100000000000000000 FROM spans", "integer overflow"),
        ("duration_nanos + 9223372036854775807 FROM spans", "integer overflow"),
        ("sum(duration_nanos * 20000000000000000) FROM spans", "integer overflow"),
        ("1 EXCEPT ALL SELECT 1", "row_number()"),
        ("1 INTERSECT ALL SELECT 1", "row_number()"),
        ("name FROM spans GROUP BY name WITH ROLLUP", "ROLLUP (a, b)"),
        ("'a' SIMILAR TO 'a.*'", "write %"),
        ("to_char(start_time, 'yyyy-MM-dd HH:mm') FROM spans", "'%Y-%m-%d %H:%M'"),
        ("'{}' ->> '$.a[*]'", "json_array_elements()"),
        ("quantile_cont(duration_nanos, []) FROM spans", "1 to 20 fractions"),
        ("* FROM (SELECT 8193 n) b, generate_series(1, b.n)", "at most 8192 values"),
        ("generate_series(1, 2, 0)", "is zero"),
        ("1 FROM traces CROSS JOIN LATERAL range(span_count + 1)", "takes constants"),
        (
            "(trace_id, span_id) NOT IN (SELECT trace_id, parent_span_id FROM spans) FROM spans",
            "[NOT] EXISTS",
        ),
        ("x + x FROM (VALUES (9223372036854775807), (1)) t(x)", "integer overflow"),
        ("sum(x) FROM (VALUES (9223372036854775807), (1)) t(x)", "integer overflow"),
        ("sum(x) FROM (VALUES (9223372036854775807), (1)) t(x) GROUP BY x > 0", "integer overflow"),
        (
            "sum(x) OVER (ORDER BY x ROWS 1 PRECEDING) FROM (VALUES (9223372036854775807), (1)) t(x)",
            "integer overflow",
        ),
        (
            "(SELECT name FROM spans s WHERE s.trace_id = t.trace_id OR s.name = t.root_name LIMIT 1) FROM traces t",
            "QUALIFY row_number()",
        ),
        ("(SELECT name FROM spans s WHERE s.trace_id = t.trace_id) FROM traces t", "or LIMIT 1"),
        ("1 FROM spans a ASOF JOIN spans b ON a.start_time >= b.end_time", "LATERAL"),
        ("1 FROM spans a ASOF LEFT JOIN spans b ON a.start_time >= b.end_time", "LATERAL"),
        (
            "1 FROM spans a ASOF JOIN spans b MATCH_CONDITION (a.start_time >= b.end_time)",
            "LATERAL",
        ),
        ("epoch_ms(5)", "to_timestamp_millis()"),
        ("regexp_extract(name, name) FROM spans", "constant pattern"),
        (nested.as_str(), "too large to plan"),
    ] {
        let refusal = refused(&format!("SELECT {query}")).await;
        assert!(refusal.contains(advice), "{query}: {refusal}");
    }
}

#[tokio::test]
async fn conditions_on_dates_choose_the_blocks_of_these_dates() {
    let engine = engine(2).await;
    for (condition, days) in [
        ("start_time::date = '1970-01-03'", Some((2, 3))),
        ("date(start_time) IN ('1970-01-03', '1970-01-05')", Some((2, 5))),
        ("start_time::date > '1970-01-02' AND start_time::date < '1970-01-05'", Some((2, 4))),
        ("date_trunc('day', start_time) = '1970-01-03'", Some((2, 3))),
        ("time_bucket(INTERVAL '1 day', start_time) = '1970-01-03'", Some((2, 3))),
        ("start_time::date = '1970-01-03' OR name = 'add'", None),
        ("(start_time AT TIME ZONE '+09:00')::date = '1970-01-03'", Some((1, 5))),
    ] {
        let query = format!("SELECT name FROM spans WHERE {condition}");
        let statement = engine.prepare(&TenantId::single(), &query).await.unwrap();
        let window = statement.block_needs().unwrap()[0].window;
        let expected = days.map(|(first, end): (u32, u32)| (first * 86_400, end * 86_400));
        assert_eq!(window.map(|it| (it.start_seconds, it.end_seconds)), expected, "{condition}");
    }
}

#[tokio::test]
async fn outer_queries_do_not_widen_the_blocks_of_a_subquery() {
    let engine = engine(2).await;
    let day = "FROM spans WHERE start_time::date = '1970-01-03'";
    for (query, whole_traces) in [
        (format!("SELECT child_count + 1 FROM (SELECT count(*) AS child_count {day}) t"), false),
        (format!("SELECT rank() OVER (ORDER BY n) FROM (SELECT count(name) AS n {day}) t"), false),
        (format!("SELECT n + 1 FROM (SELECT max(child_count) AS n {day}) t"), true),
        (format!("SELECT count(name) FROM (SELECT * {day}) t"), false),
    ] {
        let statement = engine.prepare(&TenantId::single(), &query).await.unwrap();
        let needs = statement.block_needs().unwrap();
        assert_eq!(needs.len(), 1, "{query}");
        let window = needs[0].window.map(|it| (it.start_seconds, it.end_seconds));
        assert_eq!(window, Some((2 * 86_400, 3 * 86_400)), "{query}");
        assert_eq!(needs[0].whole_traces, whole_traces, "{query}");
    }
}

#[tokio::test]
async fn a_subquery_that_needs_no_scan_still_chooses_the_blocks_with_its_attributes() {
    let engine = engine(2).await;
    // An aggregate always has a row.
    let query = r#"SELECT 1 WHERE EXISTS (SELECT max("span.code") FROM spans)"#;
    let statement = engine.prepare(&TenantId::single(), query).await.unwrap();
    assert_eq!(statement.block_needs().unwrap().len(), 1);
    assert_eq!(rows(&engine, query).await.unwrap(), ["1"]);
}
