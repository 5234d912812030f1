//! Tests the tables of SQL. The modules below use the same spans.

#![allow(clippy::unwrap_used)]

mod corrections;
mod dialect;
mod functions;
mod mistakes;
mod plans;

use std::sync::Arc;

use arrow::{
    array::AsArray,
    datatypes::{DataType, Int64Type},
    record_batch::RecordBatch,
    util::pretty::pretty_format_batches,
};
use futures::TryStreamExt;
use object_store::{ObjectStore, memory::InMemory};
use prost::Message;
use skein_base::{error::ErrorKind, tenant::TenantId};
use skein_catalog::Catalog;
use skein_proto::otlp::{
    common::v1::{AnyValue, ArrayValue, InstrumentationScope, KeyValue, any_value::Value as Otlp},
    resource::v1::Resource,
};
use skein_query::{QueryService, ScanStats, SearchRequest};
use skein_spans::{
    BlockId,
    builder::{SpanBuilder, SpanFields},
    set::SpanSet,
};
use skein_testkit::{
    otlp::attribute as pair,
    sources::TestLive,
    world::{new_catalog, put_spans},
};

use crate::service::{
    SqlService,
    engine::{Engine, EngineSettings},
};
use skein_sql::{SqlRows, advice::FUNCTIONS};

fn text(value: &str) -> Otlp {
    Otlp::StringValue(value.into())
}

/// A span of the test, with its attributes.
struct Span {
    trace: u8,
    id: u8,
    parent: u8,
    service: &'static str,
    name: &'static str,
    attributes: Vec<KeyValue>,
    events: Vec<(&'static str, Vec<KeyValue>)>,
}

/// Returns the spans of two traces. In the first trace, span 1 of the service `shop` has two
/// children: span 2 of `cart` and span 3 of `shop`. The second trace has only span 1, of `cart`.
fn spans() -> Vec<Span> {
    let array = Otlp::ArrayValue(ArrayValue {
        values: vec![AnyValue { value: Some(text("a")) }, AnyValue { value: Some(text("b")) }],
    });
    let span = |trace, id, parent, service, name| Span {
        trace,
        id,
        parent,
        service,
        name,
        attributes: Vec::new(),
        events: Vec::new(),
    };
    vec![
        Span {
            attributes: vec![pair("code", Otlp::IntValue(200)), pair("mixed", text("x"))],
            ..span(1, 1, 0, "shop", "GET /")
        },
        Span {
            attributes: vec![
                pair("code", Otlp::IntValue(500)),
                pair("mixed", Otlp::IntValue(5)),
                pair("list", array),
            ],
            events: vec![("boom", vec![pair("why", text("full"))]), ("again", vec![])],
            ..span(1, 2, 1, "cart", "add")
        },
        Span {
            attributes: vec![pair("ratio", Otlp::DoubleValue(0.5))],
            ..span(1, 3, 1, "shop", "render")
        },
        Span {
            attributes: vec![pair("code", Otlp::IntValue(404))],
            ..span(2, 1, 0, "cart", "add")
        },
    ]
}

fn set_of(spans: &[Span]) -> SpanSet {
    let mut builder = SpanBuilder::default();
    for span in spans {
        let resource = Resource {
            attributes: vec![
                pair("service.name", text(span.service)),
                pair("host.id", Otlp::IntValue(7)),
            ],
            ..Default::default()
        };
        let resource = builder.resource(Some(&resource.encode_to_vec()), b"");
        let scope =
            InstrumentationScope { name: "lib".into(), version: "1".into(), ..Default::default() };
        let scope = builder.scope(Some(&scope.encode_to_vec()), b"");
        builder.begin_span();
        span.attributes
            .iter()
            .for_each(|attribute| builder.attribute(&attribute.encode_to_vec()).unwrap());
        let start = u64::from(span.trace) * 1_000_000_000 + u64::from(span.id) * 1_000;
        for (name, attributes) in &span.events {
            builder.begin_event();
            attributes
                .iter()
                .for_each(|attribute| builder.event_attribute(&attribute.encode_to_vec()).unwrap());
            builder.finish_event(start + 5, name.as_bytes(), 0);
        }
        let (trace_id, parent) =
            (u128::from(span.trace).to_be_bytes(), u64::from(span.parent).to_be_bytes());
        builder.finish_span(
            resource,
            scope,
            &SpanFields {
                trace_id,
                span_id: u64::from(span.id).to_be_bytes(),
                parent_span_id: parent,
                start_unix_nano: start,
                end_unix_nano: start + u64::from(span.id) * 100,
                name: span.name.as_bytes(),
                kind: 2,
                status_code: if span.name == "add" { 2 } else { 0 },
                ..SpanFields::default()
            },
        );
    }
    builder.snapshot()
}

/// Returns an engine with the first `stored` spans in a block and the others live.
async fn engine(stored: usize) -> Engine {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let catalog = new_catalog();
    let all = spans();
    let (block, live) = all.split_at(stored);
    if !block.is_empty() {
        let set = set_of(block);
        catalog.add_block(put_spans(&*store, &TenantId::single(), BlockId::random(), set).await);
    }
    engine_with(store, catalog, (!live.is_empty()).then(|| set_of(live)))
}

fn engine_with(
    store: Arc<dyn ObjectStore>,
    catalog: Arc<Catalog>,
    live: Option<SpanSet>,
) -> Engine {
    Engine::new(
        store,
        catalog,
        TestLive::of(live),
        EngineSettings { partitions: 2, ..EngineSettings::default() },
    )
}

async fn rows(engine: &Engine, query: &str) -> skein_base::error::Result<Vec<String>> {
    let statement = engine.prepare(&TenantId::single(), query).await?;
    let batches: Vec<_> = statement.run(None).await?.batches.try_collect().await?;
    Ok(lines_of(&batches))
}

fn lines_of(batches: &[RecordBatch]) -> Vec<String> {
    let table = pretty_format_batches(batches).unwrap().to_string();
    let cells =
        |line: &str| line.trim_matches('|').split('|').map(str::trim).collect::<Vec<_>>().join(" ");
    table.lines().filter(|line| line.starts_with('|')).skip(1).map(cells).collect()
}

/// Runs `query` with all spans live, with all stored, and with one trace in both places.
async fn check(query: &str, expected: &[&str]) {
    for stored in [0, 2, 4] {
        assert_eq!(
            rows(&engine(stored).await, query).await.unwrap(),
            expected,
            "{query} with {stored} spans stored"
        );
    }
}

async fn refused(query: &str) -> String {
    let error = rows(&engine(2).await, query).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{query}: {error}");
    error.to_string()
}

#[tokio::test]
async fn spans_have_ids_times_and_parents() {
    check(
        "SELECT trace_id, span_id, parent_span_id, name, kind, status, duration_nanos FROM spans ORDER BY trace_id, span_id",
        &[
            "00000000000000000000000000000001 0000000000000001  GET / server unset 100",
            "00000000000000000000000000000001 0000000000000002 0000000000000001 add server error 200",
            "00000000000000000000000000000001 0000000000000003 0000000000000001 render server unset 300",
            "00000000000000000000000000000002 0000000000000001  add server error 100",
        ],
    )
    .await;
    check(
        "SELECT start_time, end_time - start_time, root_name, root_service_name, trace_duration_nanos, child_count \
         FROM spans WHERE name = 'render'",
        &["1970-01-01T00:00:01.000003Z PT0.0000003S GET / shop 2300 0"],
    )
    .await;
}

#[tokio::test]
async fn spans_that_enter_a_service_are_roots_and_calls_from_others() {
    // The service `shop` calls `add` of the service `cart`, so this span enters `cart`. The span
    // `render` does not enter a service, because its parent is also a span of `shop`.
    check(
        "SELECT name, \"resource.service.name\" FROM spans WHERE is_entry ORDER BY trace_id, span_id",
        &["GET / shop", "add cart", "add cart"],
    )
    .await;
    check("SELECT count(*) FROM spans WHERE NOT is_entry", &["1"]).await;
}

#[tokio::test]
async fn labels_of_different_types_have_different_texts() {
    let span =
        |id, code| Span { id, attributes: vec![pair("code", code)], ..spans().swap_remove(0) };
    let codes = [Otlp::IntValue(200), Otlp::DoubleValue(200.0), text("200"), text("404")];
    let spans: Vec<Span> = (1..).zip(codes).map(|(id, code)| span(id, code)).collect();
    let statement = "SELECT \"span.code\" FROM traceql_metrics('{ } | count_over_time() by (span.code)') ORDER BY 1";
    let catalog = new_catalog();
    let engine = engine_with(Arc::new(InMemory::new()), catalog, Some(set_of(&spans)));
    let found = rows(&engine, statement).await.unwrap();
    assert_eq!(found, ["\"200\"", "200", "200.0", "404"]);
}

#[tokio::test]
async fn attributes_are_columns_with_their_types() {
    check("SELECT sum(\"span.code\") FROM spans WHERE \"span.code\" >= 404", &["904"]).await;
    check("SELECT \"resource.service.name\" AS service, count(*), max(\"span.ratio\") FROM spans GROUP BY 1 ORDER BY 1", &["cart 2 ", "shop 2 0.5"])
        .await;
    check(
        "SELECT \"span.mixed\" FROM spans WHERE \"span.mixed\" IS NOT NULL ORDER BY 1",
        &["5", "x"],
    )
    .await;
    check(
        "SELECT DISTINCT \"resource.host.id\" + 1, scope_name, scope_version FROM spans",
        &["8 lib 1"],
    )
    .await;
    check(
        "SELECT attr('list'), attr('code') FROM spans WHERE attr('list') IS NOT NULL",
        &["[a, b] 500"],
    )
    .await;
    check("SELECT attr_list('list')[2], attr_list('code') FROM spans WHERE 'a' = ANY(attr_list('list'))", &["b [500]"]).await;
    check("SELECT count(*) FROM spans WHERE attr('service.name') = 'cart'", &["2"]).await;
    check("SELECT count(*) FROM spans WHERE attr('resource.service.name') = 'cart'", &["2"]).await;
    check("SELECT count(attr('span.list')), count(attr('resource.list')) FROM spans", &["1 0"])
        .await;
    let refusal = refused(r#"SELECT "event.message" FROM spans"#).await;
    assert!(refusal.contains("columns of the table events"), "{refusal}");
}

#[tokio::test]
async fn events_are_a_table() {
    check(
        "SELECT span_id, event_name, since_start_nanos, \"event.why\", \"resource.service.name\" FROM events ORDER BY event_name",
        &["0000000000000002 again 5  cart", "0000000000000002 boom 5 full cart"],
    )
    .await;
    check("SELECT count(*) FROM links", &["0"]).await;
}

#[tokio::test]
async fn traceql_is_a_table() {
    check(
        "SELECT trace_id, span_id, spanset FROM traceql('{ resource.service.name = \"shop\" } > { status = error }')",
        &["00000000000000000000000000000001 0000000000000002 0"],
    )
    .await;
    check("SELECT spanset, count(*) FROM traceql('{ } | by(resource.service.name)') WHERE trace_id LIKE '%1' GROUP BY 1 ORDER BY 1", &["0 2", "1 1"])
        .await;
    check("SELECT count(*) FROM traceql('{ } >> { status = error }', 0, 2)", &["1"]).await;
    check("SELECT s.name FROM trace('1') s JOIN trace('1') p ON s.parent_span_id = p.span_id ORDER BY 1", &["add", "render"]).await;
}

#[tokio::test]
async fn traces_and_services_are_tables() {
    check(
        "SELECT * FROM traces ORDER BY trace_id",
        &[
            "00000000000000000000000000000001 shop GET / 1970-01-01T00:00:01.000001Z 2300 3 1 [cart, shop] 1.0 1970-01-01T00:00:01.000001Z 100",
            "00000000000000000000000000000002 cart add 1970-01-01T00:00:02.000001Z 100 1 1 [cart] 1.0 1970-01-01T00:00:02.000001Z 100",
        ],
    )
    .await;
    check("SELECT count(*) FROM traces", &["2"]).await;
    check(
        "SELECT span_count FROM traces WHERE duration_nanos > 100 AND root_name = 'GET /'",
        &["3"],
    )
    .await;
    check("SELECT count(*) FROM traces WHERE start_time < '1970-01-01T00:00:01.5Z'", &["1"]).await;
    check(
        "SELECT span_count FROM traces WHERE trace_id = '00000000000000000000000000000002'",
        &["1"],
    )
    .await;
    check(
        "SELECT * FROM services ORDER BY service",
        &[
            "cart 2 2 2 1970-01-01T00:00:01.000002Z 1970-01-01T00:00:02.000001100Z",
            "shop 2 0 1 1970-01-01T00:00:01.000001Z 1970-01-01T00:00:01.000003300Z",
        ],
    )
    .await;
}

#[tokio::test]
async fn metrics_are_a_table_with_a_column_for_each_label() {
    let by_service =
        "traceql_metrics('{ } | count_over_time() by (resource.service.name, span.code)'";
    check(
        &format!("SELECT \"resource.service.name\", \"span.code\", value FROM {by_service}) ORDER BY 1, 2"),
        &["cart 404 1.0", "cart 500 1.0", "shop 200 1.0", "shop  1.0"],
    )
    .await;
    check(
        &format!("SELECT time, sum(value) FROM {by_service}, 0, 2, INTERVAL '1 second') GROUP BY 1 ORDER BY 1"),
        &["1970-01-01T00:00:01Z 0.0", "1970-01-01T00:00:02Z 3.0"],
    )
    .await;
    check(
        &format!("SELECT time, sum(value) FROM {by_service}, 1, 3, '2s') GROUP BY 1 ORDER BY 1"),
        &["1970-01-01T00:00:02Z 3.0", "1970-01-01T00:00:04Z 1.0"],
    )
    .await;
    check("SELECT p, value BETWEEN 497.5 AND 502.5 FROM traceql_metrics('{ } | quantile_over_time(span.code, 1) with (exact=true)')", &["1.0 true"])
        .await;
    check("SELECT bucket, value FROM traceql_metrics('{ } | histogram_over_time(span.code)') ORDER BY 1", &["256.0 1.0", "512.0 2.0"]).await;
    check(
        "SELECT value FROM traceql_metrics('{ } | compare({ status = error })') \
         WHERE meta_type = 'selection' AND attribute = 'resource.service.name' AND attribute_value = 'cart'",
        &["2.0"],
    )
    .await;
    check("SELECT a.value / b.value FROM traceql_metrics('{ status = error } | rate()') a, traceql_metrics('{ } | rate()') b", &["0.5"]).await;
    check(&format!("SELECT count(*) FROM {by_service})"), &["4"]).await;
    assert!(refused("SELECT * FROM traceql_metrics('{ }')").await.contains("metrics"));
    assert!(
        refused("SELECT * FROM traceql_metrics('{ } | rate()', 1, 2, 'soon')")
            .await
            .contains("'1m'")
    );
}

#[tokio::test]
async fn blocks_and_their_columns_are_tables() {
    let engine = engine(2).await;
    let one = |query: &'static str| {
        let engine = &engine;
        async move { rows(engine, query).await.unwrap() }
    };
    assert_eq!(
        one("SELECT traces, spans, row_groups, compaction_level, start_time FROM system.blocks")
            .await,
        ["1 2 1 0 1970-01-01T00:00:01.000001Z"]
    );
    assert_eq!(one("SELECT count(*) FROM system.blocks WHERE bytes > 0").await, ["1"]);
    // The first two spans are in a block, the other two are live. The attribute `list` is an array,
    // which never has a column, so its type is `any`. Only a live span has `ratio`, so it is in 0
    // blocks.
    assert_eq!(
        one("SELECT scope, key, type, blocks, rows, distinct_values FROM system.columns WHERE key NOT LIKE 'host%' ORDER BY 1, 2, 3").await,
        [
            "event why string 1 1 ",
            "resource service.name string 1  2",
            "span code int 1 2 ",
            "span list any 1  ",
            "span mixed int 1 1 ",
            "span mixed string 1 1 ",
            "span ratio float 0  ",
        ]
    );
    assert_eq!(one("SELECT count(*) FROM system.columns WHERE compressed_bytes > 0").await, ["4"]);
}

#[tokio::test]
async fn recent_queries_are_a_table() {
    let engine = engine(4).await;
    rows(&engine, "SELECT name FROM spans WHERE status = 'error'").await.unwrap();
    rows(&engine, "SELECT nonsense FROM spans").await.unwrap_err();
    let request = SearchRequest {
        query: "{ status = error }".into(),
        limit: 20,
        spans_per_spanset: 3,
        window: None,
    };
    engine.search(&TenantId::single(), request, None).await.unwrap();
    let ran = rows(
        &engine,
        "SELECT language, text, rows, spans_read, error IS NULL FROM system.queries ORDER BY time",
    )
    .await
    .unwrap();
    assert_eq!(
        ran,
        [
            "sql SELECT name FROM spans WHERE status = 'error' 2 4 true",
            "sql SELECT nonsense FROM spans 0 0 false",
            "traceql { status = error } 2 4 true"
        ]
    );
    let statement = engine
        .prepare(&TenantId::parse("other").unwrap(), "SELECT count(*) FROM system.queries")
        .await
        .unwrap();
    let batches: Vec<_> = statement.run(None).await.unwrap().batches.try_collect().await.unwrap();
    assert!(
        pretty_format_batches(&batches).unwrap().to_string().contains("| 0        |"),
        "another tenant's queries are not shown"
    );
}

#[tokio::test]
async fn kinds_and_statuses_may_have_capitals_and_the_names_of_otlp() {
    for (condition, spans) in [
        ("status = 'ERROR'", "2"),
        ("status <> 'STATUS_CODE_ERROR'", "2"),
        ("status LIKE 'Err%'", "2"),
        ("kind IN ('SPAN_KIND_SERVER', 'Client')", "4"),
        ("kind = 'SPAN_KIND_CLIENT'", "0"),
    ] {
        check(&format!("SELECT count(*) FROM spans WHERE {condition}"), &[spans]).await;
    }
}

#[tokio::test]
async fn the_rows_of_a_large_trace_come_in_two_parts_once_and_in_order() {
    // A child starts every 10 ns and lasts 4 ns. The root lasts as long as all of this together, 10
    // ns per child.
    let children: u64 = 1 << 17;
    let mut builder = SpanBuilder::default();
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    for span in 0..=children {
        let (start, parent) = if span == 0 { (0, 0) } else { (10 * (span - 1), 1) };
        builder.begin_span();
        builder.finish_span(
            resource,
            scope,
            &SpanFields {
                trace_id: 1_u128.to_be_bytes(),
                span_id: (span + 1).to_be_bytes(),
                parent_span_id: u64::to_be_bytes(parent),
                start_unix_nano: 1_000 + start,
                end_unix_nano: 1_000 + if span == 0 { 10 * children } else { start + 4 },
                name: b"step",
                ..SpanFields::default()
            },
        );
    }
    let catalog = new_catalog();
    let engine = engine_with(Arc::new(InMemory::new()), catalog, Some(builder.snapshot()));
    let all = |query: &'static str| {
        let engine = &engine;
        async move {
            let statement = engine.prepare(&TenantId::single(), query).await.unwrap();
            let batches: Vec<_> =
                statement.run(None).await.unwrap().batches.try_collect().await.unwrap();
            let columns = batches[0].num_columns();
            let values = |column: usize| -> Vec<i64> {
                batches
                    .iter()
                    .flat_map(|batch| batch.column(column).as_primitive::<Int64Type>().values())
                    .copied()
                    .collect()
            };
            (batches[0].num_rows(), (0..columns).map(values).collect::<Vec<_>>())
        }
    };
    let (first, found) =
        all("SELECT ordinal, depth, self_time_nanos, critical_path_nanos FROM span_tree('1')")
            .await;
    assert!(first < 10_000, "the first rows come alone: {first}");
    let own = 6 * children as i64;
    let of_spans = |root: i64, child: i64| -> Vec<i64> {
        std::iter::once(root).chain((0..children).map(|_| child)).collect()
    };
    assert!(found[0].iter().copied().eq(0..=children as i64), "each span once");
    assert!(found[1] == of_spans(0, 1), "depths");
    assert!(found[2] == of_spans(own, 4), "own times");
    assert!(found[3] == of_spans(own, 4), "critical path");
    let (_, limited) = all("SELECT ordinal FROM span_tree('1') LIMIT 5000").await;
    assert!(limited[0].iter().copied().eq(0..5000), "a limit in the second part");
}

#[tokio::test]
async fn statements_take_parameters() {
    let engine = engine(2).await;
    let statement = engine
        .prepare(&TenantId::single(), "SELECT count(*) FROM spans WHERE name = $1")
        .await
        .unwrap();
    assert_eq!(statement.parameters().unwrap().len(), 1);
    let values = datafusion::common::ParamValues::List(vec![
        datafusion::common::ScalarValue::from("add").into(),
    ]);
    let batches: Vec<_> =
        statement.run(Some(values)).await.unwrap().batches.try_collect().await.unwrap();
    assert!(pretty_format_batches(&batches).unwrap().to_string().contains("| 2        |"));
}

#[test]
fn every_column_of_spans_can_be_written_back_or_follows_from_others() {
    use skein_spans::arrow::{DERIVED, is_written};

    use skein_sql::columns::{SqlColumn, span_columns};
    for column in
        span_columns(&[]).into_iter().chain([SqlColumn::spanset(), SqlColumn::critical_path()])
    {
        assert_ne!(
            is_written(&column.name),
            DERIVED.contains(&column.name.as_str()),
            "{}",
            column.name
        );
    }
}
