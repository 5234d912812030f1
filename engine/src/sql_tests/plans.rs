//! Tests that optimised plans do less work and give the same rows.

use super::*;

#[tokio::test]
async fn filters_prune_and_change_nothing() {
    for (filter, count) in [
        ("name = 'add'", "2"),
        ("name <> 'add'", "2"),
        ("status = 'error' AND \"resource.service.name\" = 'cart'", "2"),
        ("status <> 'error'", "2"),
        ("kind IN ('server', 'client')", "4"),
        ("duration_nanos BETWEEN 150 AND 250", "1"),
        ("trace_id = '00000000000000000000000000000002'", "1"),
        ("trace_id IN ('00000000000000000000000000000002', 'nonsense')", "1"),
        ("trace_id = 'nonsense'", "0"),
        ("\"span.code\" = 500 OR \"span.code\" = 404", "2"),
        ("NOT (\"span.code\" = 500)", "2"),
        ("start_time < '1970-01-01T00:00:01.000002Z'", "1"),
        ("start_time >= to_timestamp(2)", "1"),
        ("name LIKE 'a%' AND \"span.code\" IS NOT NULL", "2"),
        ("\"span.mixed\" = '5'", "1"),
        ("\"span.mixed\" IN ('5', 'x')", "2"),
        ("\"span.mixed\" <> '5'", "1"),
    ] {
        check(&format!("SELECT count(*) FROM spans WHERE {filter}"), &[count]).await;
    }
}

/// Runs a statement over blocks of one trace each, one second apart, and returns its number of rows
/// and its counters.
async fn read_of(query: &str) -> (usize, ScanStats) {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let catalog = new_catalog();
    for trace in 1..=8 {
        let span = Span {
            trace,
            id: 1,
            parent: 0,
            service: "shop",
            name: "GET /",
            attributes: Vec::new(),
            events: Vec::new(),
        };
        let set = set_of(&[span]);
        catalog.add_block(put_spans(&*store, &TenantId::single(), BlockId::random(), set).await);
    }
    let engine = Engine::new(
        store,
        catalog,
        TestLive::of([]),
        EngineSettings { partitions: 1, ..EngineSettings::default() },
    );
    let run = engine.prepare(&TenantId::single(), query).await.unwrap().run(None).await.unwrap();
    let batches: Vec<_> = run.batches.try_collect().await.unwrap();
    (batches.iter().map(|batch| batch.num_rows()).sum(), run.cost.stats().await.unwrap())
}

#[tokio::test]
async fn times_and_limits_keep_row_groups_from_being_read() {
    for table in ["spans", "traces", "critical_path()", "span_tree()"] {
        let (rows, stats) =
            read_of(&format!("SELECT trace_id FROM {table} WHERE start_time >= to_timestamp(3) AND start_time < to_timestamp(5)")).await;
        assert_eq!((rows, stats.row_groups, stats.row_groups_skipped), (2, 2, 6), "{table}");
        let (rows, stats) = read_of(&format!(
            "SELECT trace_id FROM {table} WHERE trace_id = '00000000000000000000000000000004'"
        ))
        .await;
        assert_eq!((rows, stats.row_groups, stats.row_groups_skipped), (1, 1, 7), "{table}");
        let (rows, stats) = read_of(&format!("SELECT trace_id FROM {table} LIMIT 2")).await;
        assert_eq!(rows, 2);
        assert_eq!(stats.row_groups, 2, "{table}: each row group has a row");
    }
    let (rows, stats) = read_of("SELECT * FROM traceql('{ }', 3, 4)").await;
    assert_eq!(
        (rows, stats.row_groups_skipped),
        (1, 7),
        "trace 4 starts a microsecond after the window"
    );
    let (rows, stats) = read_of("SELECT * FROM traceql_metrics('{ } | rate()', 3, 4)").await;
    assert_eq!((rows, stats.row_groups_skipped), (1, 7));
}

#[tokio::test]
async fn groups_are_sorted_by_the_place_of_a_computed_column() {
    check(
        "SELECT name, sum(duration_nanos) / 2 FROM spans GROUP BY 1 ORDER BY 2 DESC, 1",
        &["add 150", "render 150", "GET / 50"],
    )
    .await;
    check(
        "SELECT upper(resource.service.name), 100 * count(*) FILTER (WHERE status = 'error') / count(*) \
         FROM spans GROUP BY resource.service.name ORDER BY 2 DESC, 1",
        &["CART 100", "SHOP 0"],
    )
    .await;
    // An expression that is too deep to become a name gets no name, so DataFusion refuses to sort
    // by it.
    let deep = vec!["count(*)"; 100].join(" + ");
    let refusal = refused(&format!("SELECT name, {deep} FROM spans GROUP BY 1 ORDER BY 2")).await;
    assert!(refusal.contains("ORDER BY must be in GROUP BY"), "{refusal}");
}

/// Returns the logical and the physical plan of a statement.
async fn plan(query: &str) -> String {
    rows(&engine(4).await, &format!("EXPLAIN {query}")).await.unwrap().join("\n")
}

#[tokio::test]
async fn scans_check_conditions_themselves() {
    let engine = engine(1).await;
    let columns =
        rows(&engine, "SELECT column_name FROM information_schema.columns WHERE table_name = 'spans' AND column_name LIKE '%.%'").await.unwrap();
    assert!(columns.contains(&"span.mixed".to_owned()), "{columns:?}");
    for column in columns {
        let kept =
            rows(&engine, &format!("SELECT count(*) FROM spans WHERE \"{column}\" IS NOT NULL"))
                .await
                .unwrap();
        assert_eq!(
            kept,
            rows(&engine, &format!("SELECT count(\"{column}\") FROM spans")).await.unwrap(),
            "{column}"
        );
    }
    let is_filtered = async |query: &str| plan(query).await.contains("FilterExec");
    for checked_by_scan in [
        "SELECT name FROM spans WHERE \"span.mixed\" IS NOT NULL AND \"span.code\" IS NOT NULL",
        "SELECT name FROM traceql('{ }') WHERE attr('list') LIKE '%a%' OR lower(name) ~ 'x+'",
        "SELECT event_name FROM events WHERE \"event.why\" IN ('a', 'b', 'c', 'd')",
        "SELECT trace_id FROM traces WHERE array_has(services, 'cart')",
    ] {
        assert!(!is_filtered(checked_by_scan).await, "{checked_by_scan}");
    }
    // These need the guards of a filter, or have another value each time.
    for condition in ["repeat(name, 9) = 'x'", "name ~ root_name", "random() < 0.5"] {
        assert!(is_filtered(&format!("SELECT name FROM spans WHERE {condition}")).await);
    }
}

#[tokio::test]
async fn groups_of_dictionaries_are_dictionaries() {
    let by_two = "SELECT name, \"resource.service.name\" AS service, count(*) AS n, sum(duration_nanos) AS nanos FROM spans GROUP BY 1, 2";
    check(
        &format!("{by_two} ORDER BY 1, 2"),
        &["GET / shop 1 100", "add cart 2 300", "render shop 1 300"],
    )
    .await;
    check("SELECT name FROM spans GROUP BY name HAVING count(*) > 1 AND name <> 'x'", &["add"])
        .await;
    check(
        "SELECT DISTINCT name, status FROM spans ORDER BY 1",
        &["GET / unset", "add error", "render unset"],
    )
    .await;
    check(
        "SELECT \"span.mixed\" AS m, count(*) FROM spans GROUP BY m ORDER BY m NULLS FIRST",
        &[" 2", "5 1", "x 1"],
    )
    .await;
    let sets = "SELECT name, status, count(*) FROM spans GROUP BY GROUPING SETS ((name), (status)) ORDER BY 1 NULLS LAST, 2";
    check(sets, &["GET /  1", "add  2", "render  1", " error 2", " unset 2"]).await;
    check("SELECT a.name, count(*) FROM spans a JOIN spans b ON a.name = b.name GROUP BY a.name ORDER BY 1", &["GET / 1", "add 4", "render 1"]).await;
    let engine = engine(4).await;
    let statement = engine.prepare(&TenantId::single(), by_two).await.unwrap();
    let SqlRows { schema, batches, .. } = statement.run(None).await.unwrap();
    let batches: Vec<_> = batches.try_collect().await.unwrap();
    assert!(batches.iter().all(|batch| batch.schema() == schema));
    assert!(
        matches!(schema.field(0).data_type(), DataType::Dictionary(..))
            && matches!(schema.field(1).data_type(), DataType::Dictionary(..))
    );
}

#[tokio::test]
async fn times_are_truncated() {
    let truncated = |unit: &str| {
        format!("SELECT DISTINCT date_trunc('{unit}', start_time) FROM spans ORDER BY 1")
    };
    check(&truncated("second"), &["1970-01-01T00:00:01Z", "1970-01-01T00:00:02Z"]).await;
    for unit in ["minute", "hour", "day", "month", "year"] {
        check(&truncated(unit), &["1970-01-01T00:00:00Z"]).await;
    }
    check(&truncated("week"), &["1969-12-29T00:00:00Z"]).await;
    check(
        "SELECT arrow_typeof(date_trunc('hour', start_time)) FROM spans LIMIT 1",
        &["Timestamp(ns, \"UTC\")"],
    )
    .await;
    check(
        "SELECT date_trunc('day', CAST('2026-03-04T05:06:07Z' AS TIMESTAMP)), date_trunc('day', max(start_time)) FROM spans",
        &["2026-03-04T00:00:00 1970-01-01T00:00:00Z"],
    )
    .await;
    check("SELECT count(*) FROM spans WHERE date_trunc('second', start_time) = '1970-01-01T00:00:01Z'", &["3"]).await;
    assert!(
        refused("SELECT date_trunc('fortnight', start_time) FROM spans")
            .await
            .contains("fortnight")
    );
}

#[tokio::test]
async fn distinct_texts_are_counted_without_a_table_for_each_group() {
    let counted = "SELECT trace_id, count(DISTINCT name) AS names, count(*) AS n, count(\"span.code\") AS codes, sum(duration_nanos) AS nanos, \
                   count(DISTINCT name) + 1 AS more FROM spans GROUP BY 1";
    let expected = [
        "00000000000000000000000000000001 3 3 2 600 4",
        "00000000000000000000000000000002 1 1 1 100 2",
    ];
    check(&format!("{counted} ORDER BY 1"), &expected).await;
    let by_status = "SELECT status, count(DISTINCT \"resource.service.name\") AS services, count(\"span.ratio\") AS ratios FROM spans GROUP BY 1 ORDER BY 1";
    check(by_status, &["error 1 0", "unset 1 1"]).await;
    // A null does not count as a text. If no span matches, there are no groups and so no rows.
    check(
        "SELECT status, count(DISTINCT \"span.mixed\"), count(*) FROM spans GROUP BY 1 ORDER BY 1",
        &["error 1 2", "unset 1 2"],
    )
    .await;
    check(
        "SELECT status, count(DISTINCT name), count(*) FROM spans WHERE name = 'x' GROUP BY 1",
        &[],
    )
    .await;
    check("SELECT count(DISTINCT name), count(*) FROM spans WHERE name = 'x'", &["0 0"]).await;
    check(
        "SELECT count(DISTINCT name), count(*), avg(duration_nanos) FROM spans GROUP BY kind",
        &["3 4 175.0"],
    )
    .await;
    check("SELECT kind, count(DISTINCT name), count(DISTINCT trace_id), count(*) FROM spans GROUP BY 1", &["server 3 2 4"]).await;
    check("SELECT kind, count(DISTINCT name), count(*) FILTER (WHERE status = 'error') FROM spans GROUP BY 1", &["server 3 2"]).await;
    let planned = plan(counted).await;
    assert!(planned.contains("count(alias1)"), "counted as groups: {planned}");
}
