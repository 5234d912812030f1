//! Tests that each correction of DataFusion is still needed. `engine/OWN-CODE.md` lists them.
//!
//! If a test fails after an upgrade because DataFusion is right, remove the correction with its case,
//! and run the comparison with DuckDB in `tests/system/sql_dialect.rs`.

use datafusion::{
    execution::runtime_env::RuntimeEnvBuilder,
    prelude::{SessionConfig, SessionContext},
};

use super::*;

const TABLES: &str =
    "WITH z(k, v) AS (VALUES (1, 1), (2, NULL), (2, 3)), a(k, w) AS (VALUES (1, 5), (3, 6))";

/// A file of `engine/sql/src/dialect/`, a statement over [`TABLES`], and its right rows.
const CORRECTED: &[(&str, &str, &str)] = &[
    ("using.rs", "sum(k) FROM (SELECT * FROM z LEFT JOIN a USING (k))", "5"),
    ("using.rs", "sum(k) FROM z NATURAL FULL JOIN a", "8"),
    (
        "windows.rs",
        "max(n) FROM (SELECT count(*) OVER (p ORDER BY v) AS n FROM z WINDOW p AS (PARTITION BY k))",
        "2",
    ),
    ("clauses.rs", "k, count(*) FROM a GROUP BY ROLLUP (1) ORDER BY k", "1 1; 3 1;  2"),
    ("clauses.rs", "DISTINCT ON (1) k FROM z ORDER BY 1", "1; 2"),
    ("clauses.rs", "k FROM z ORDER BY ALL FETCH FIRST ROW ONLY", "1"),
    ("clauses.rs", "sum(k) FROM (FROM z)", "5"),
    ("lateral.rs", "sum(x) FROM (SELECT [k, w] AS l FROM a) t, unnest(l) AS u(x)", "15"),
    ("series.rs", "generate_series(1, max(k)) FROM z", "1; 2"),
    ("tuples.rs", "count(*) FROM z WHERE (k, v) IN (SELECT k, 1 FROM a)", "1"),
    ("operators.rs", "2 * 3 ^ 2", "18.0"),
    ("operators.rs", "'ab' SIMILAR TO 'a%'", "true"),
    ("operators.rs", "(1 > ANY([2, NULL])) IS NULL", "true"),
    ("array_has.rs", "count(*) FROM z WHERE NOT array_has([v, 7], 3)", "2"),
    ("array_has.rs", "count(*) FROM z WHERE NOT list_contains([1, NULL], k)", "2"),
    (
        "corrections.rs",
        "count(array_has([1, 2, 3, 4], v) AND array_has([5, 6, 7, 8], v)) FROM z",
        "2",
    ),
    ("negation.rs", "min(-n) FROM (SELECT row_number() OVER () AS n FROM z)", "-3"),
    ("negation.rs", "min(-CASE WHEN k > 0 THEN cardinality([k]) END) FROM z", "-1"),
    (
        "negation.rs",
        "min(-abs(length(arrow_cast(k::text, 'Dictionary(Int32, Utf8)')))) FROM z",
        "-1",
    ),
    ("negation.rs", "min(-len([k, v])) FROM z", "-2"),
    ("calls.rs", "arg_max(k, w) FROM a", "3"),
    ("scalars.rs", "regexp_extract('a12', '[0-9]+')", "12"),
    ("percentiles.rs", "quantile_cont(k, [0.5, 1.0]) FROM a", "[2.0, 3.0]"),
    ("json.rs", r#"'{"a": 1}' ->> '$.a'"#, "1"),
    ("durations.rs", "DATE '2025-11-01' + INTERVAL '5 hours'", "2025-11-01T05:00:00"),
    ("durations.rs", "extract(epoch FROM 1.5 * INTERVAL '1 minute')", "90.0"),
    (
        "show_functions.rs",
        "SHOW FUNCTIONS LIKE 'pi'",
        "pi    SCALAR Returns an approximate value of π. pi()",
    ),
    ("time_formats.rs", "to_char(DATE '2025-11-01', 'YYYY')", "2025"),
    (
        "time_zones.rs",
        "(TIMESTAMPTZ '2025-01-01 06:00:00Z' AT TIME ZONE 'Asia/Tokyo')::timestamp",
        "2025-01-01T15:00:00",
    ),
    (
        "time_zones.rs",
        "TIMESTAMP '2025-03-30 02:30:00' AT TIME ZONE 'Europe/Berlin'",
        "2025-03-30T01:30:00Z",
    ),
    ("corrections.rs", "(SELECT 1 FROM a WHERE k = 9) IS NULL", "true"),
    (
        "corrections.rs",
        "count(n) FROM (SELECT lag(v, 0, 9 IGNORE NULLS) OVER (ORDER BY k) AS n FROM z)",
        "2",
    ),
    ("subqueries/mod.rs", "(SELECT 1 FROM a WHERE k = 9), 2", " 2"),
    (
        "false_keys.rs",
        "DISTINCT k FROM (SELECT k, unnest([1, 2]) FROM z GROUP BY k) ORDER BY k",
        "1; 2",
    ),
    (
        "false_keys.rs",
        "DISTINCT g.k FROM (SELECT k FROM a GROUP BY k) g, z GROUP BY g.k, v ORDER BY 1",
        "1; 3",
    ),
    (
        "clauses.rs",
        "count(n) FROM (SELECT n FROM (SELECT k, max(v) AS n FROM z GROUP BY k) GROUP BY k, ROLLUP (n))",
        "2",
    ),
    (
        "false_constants.rs",
        "g.k, w FROM a LEFT JOIN (SELECT 1 k) g ON a.k <= g.k ORDER BY 1, w DESC LIMIT 1",
        "1 5",
    ),
    (
        "filter_pushdown.rs",
        "count(l.k) FROM z RIGHT JOIN (SELECT k FROM a WHERE w > 0) l ON z.k = l.k WHERE z.k IS NULL",
        "1",
    ),
    ("zeros.rs", "k FROM a ORDER BY (2 - k) * 0.0, w", "1; 3"),
    ("zeros.rs", "(2 - k) * 0.0 AS d FROM a ORDER BY d, w", "0.0; -0.0"),
    ("zeros.rs", "k FROM a ORDER BY (2 - k) * 0.0 DESC, w DESC LIMIT 1", "3"),
    ("zeros.rs", "DISTINCT ON ((2 - k) * 0.0) k FROM a ORDER BY (2 - k) * 0.0, w", "1"),
    ("zeros.rs", "array_agg(k ORDER BY (2 - k) * 0.0, w) FROM a", "[1, 3]"),
    ("zeros.rs", "rank() OVER (ORDER BY (2 - k) * 0.0) FROM a", "1; 1"),
    ("zeros.rs", "count(*) OVER (PARTITION BY ((2 - k) * 0.0)::real) FROM a", "2; 2"),
    ("tuples.rs", "count(*) FROM z WHERE (k, v) < (2, 2)", "1"),
    ("corrections.rs", "count(*) FROM z WHERE k IN (1, 2, 3, 4) AND k IN (v, 6, 7, 8)", "1"),
    ("corrections.rs", "TIMESTAMP '2025-01-31 09:30' < '2025-01-31 09:31'", "true"),
    ("corrections.rs", "count(v::text ~ '.*') FROM z", "2"),
    (
        "corrections.rs",
        "count(*) FROM (SELECT a.k FROM z, a UNION ALL BY NAME SELECT 0 AS k) i WHERE k > 2",
        "3",
    ),
    ("corrections.rs", "2.7::int", "3"),
    ("corrections.rs", "round(1.234::numeric, 2) > 1", "true"),
    ("corrections.rs", "INTERVAL '25 hours' > INTERVAL '1 day'", "true"),
    ("corrections.rs", "extract(minute FROM to_timestamp(3720) - to_timestamp(0))", "2"),
    ("corrections.rs", "length([10, 20])", "2"),
    (
        "subqueries/calls.rs",
        "(SELECT count(*) FROM range(2)) + (SELECT count(*) FROM range(3))",
        "5",
    ),
    ("subqueries/predicates.rs", "count(*) FROM a WHERE w = 0 OR w NOT IN (SELECT v FROM z)", "0"),
    ("subqueries/quantifiers.rs", "count(*) FROM z WHERE k > ANY (SELECT k FROM z)", "2"),
    (
        "subqueries/inequalities.rs",
        "(SELECT count(*) FROM z WHERE z.k < a.k) AS n FROM a ORDER BY n",
        "0; 3",
    ),
    (
        "subqueries/per_key.rs",
        "v FROM a, LATERAL (SELECT v FROM z WHERE z.k = a.k ORDER BY v LIMIT 1) l",
        "1",
    ),
    (
        "subqueries/placement.rs",
        "count(*) FROM a o WHERE 2 IN (SELECT z.k FROM z, a WHERE a.k = o.k)",
        "2",
    ),
    (
        "subqueries/uncorrelated.rs",
        "max(n) FROM a, LATERAL (SELECT count(*) AS n FROM z WHERE z.k = a.k AND 1 = 0) l",
        "0",
    ),
];

/// A file, a statement that Skein refuses, and the wrong rows that DataFusion returns for it.
const REFUSED: &[(&str, &str, &str)] = &[
    ("accepted.rs", "* ILIKE 'k' FROM a WHERE k = 1", "1 5"),
    ("clauses.rs", "count(*) FROM (SELECT k FROM z EXCEPT ALL SELECT 2)", "1"),
    ("overflow.rs", "k + 9223372036854775807 FROM a WHERE w = 5", "-9223372036854775808"),
    (
        "checked_sum.rs",
        "sum(x) FROM (VALUES (9223372036854775807), (1)) t(x)",
        "-9223372036854775808",
    ),
    (
        "reuse.rs",
        "* FROM (WITH s AS (SELECT random() AS r) SELECT p.r = q.r FROM s p, s q)",
        "false",
    ),
];

/// A file of `engine/sql/src/`, and a statement whose result is far larger than [`POOL_BYTES`].
const UNBOUNDED: &[(&str, &str)] = &[
    ("sandbox.rs", "repeat('x', 4000000 + k) FROM a"),
    ("sizes.rs", "arrow_cast(NULL, 'FixedSizeBinary(4000000)')"),
    ("guards/expressions.rs", "repeat('x', 4000) AS s FROM range(1000)"),
    ("guards/joins.rs", "s FROM (SELECT repeat('x', 4000 + k) AS s FROM a), range(1000)"),
    ("guards/windows.rs", "array_agg(value) OVER () FROM range(800)"),
];

const POOL_BYTES: usize = 1 << 20;

/// Returns the whole statement of a case.
fn statement_of(query: &str) -> String {
    if query.starts_with("SHOW ") { query.to_owned() } else { format!("{TABLES} SELECT {query}") }
}

async fn of_datafusion(query: &str, pool_bytes: usize) -> Option<Vec<RecordBatch>> {
    let runtime = RuntimeEnvBuilder::new().with_memory_limit(pool_bytes, 1.0).build_arc().unwrap();
    let config = SessionConfig::new().with_target_partitions(1).with_information_schema(true);
    let session = SessionContext::new_with_config_rt(config, runtime);
    session.sql(&statement_of(query)).await.ok()?.collect().await.ok()
}

/// Returns the rows of Skein and those of DataFusion. None stands for an error.
async fn both(engine: &Engine, query: &str) -> [Option<String>; 2] {
    let ours = rows(engine, &statement_of(query)).await.ok();
    let theirs = of_datafusion(query, 1 << 30).await.map(|batches| lines_of(&batches));
    [ours, theirs].map(|rows| rows.map(|rows| rows.join("; ")))
}

#[tokio::test]
async fn datafusion_still_needs_each_correction() {
    let (engine, mut faults) = (engine(2).await, Vec::new());
    for &(file, query, right) in CORRECTED {
        let [ours, theirs] = both(&engine, query).await;
        if ours.as_deref() != Some(right) || theirs == ours {
            faults.push(format!("{file}: {query}: Skein has {ours:?}, DataFusion {theirs:?}"));
        }
    }
    for &(file, query, wrong) in REFUSED {
        let [ours, theirs] = both(&engine, query).await;
        if ours.is_some() || theirs.as_deref() != Some(wrong) {
            faults.push(format!("{file}: {query}: Skein has {ours:?}, DataFusion {theirs:?}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[tokio::test]
async fn a_filter_above_an_outer_join_keeps_its_table() {
    let engine = engine(2).await;
    let all = "(SELECT value AS k, value AS v FROM range(1000) WHERE value % 100 = 1) l";
    for one in ["(SELECT 1 AS k, 5 AS v) r", "(SELECT k, w AS v FROM a) r"] {
        for join in [format!("{all} LEFT JOIN {one}"), format!("{one} RIGHT JOIN {all}")] {
            for on in ["l.k = r.k", "l.k <= r.k", "l.k = r.k LEFT JOIN z ON z.k = l.k"] {
                for filter in ["r.k IS NULL", "r.v IS NULL", "coalesce(r.v, 0) = 0"] {
                    let query = format!("{TABLES} SELECT * FROM {join} ON {on} WHERE {filter}");
                    assert_eq!(rows(&engine, &query).await.unwrap().len(), 9, "{query}");
                }
            }
        }
    }
}

#[tokio::test]
async fn datafusion_still_exceeds_its_memory_pool() {
    for &(file, query) in UNBOUNDED {
        let batches = of_datafusion(query, POOL_BYTES).await.unwrap_or_default();
        let largest = batches.iter().map(RecordBatch::get_array_memory_size).max();
        assert!(largest > Some(3 * POOL_BYTES), "{file}: the largest batch has {largest:?} bytes");
    }
}

#[test]
fn each_correction_has_a_case_and_is_listed() {
    let engine = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let list = std::fs::read_to_string(engine.join("OWN-CODE.md")).unwrap();
    for folder in ["", "subqueries/"] {
        for entry in std::fs::read_dir(engine.join("sql/src/dialect").join(folder)).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            let file = format!("{folder}{name}");
            if !["mod.rs", "template.rs", "subqueries"].contains(&name.as_str()) {
                assert!(
                    CORRECTED.iter().chain(REFUSED).any(|it| it.0 == file),
                    "{file} has no case"
                );
                assert!(list.contains(&format!("`{file}`")), "{file} is not in OWN-CODE.md");
            }
        }
    }
}
