//! Random SQL aggregates have the same rows and types with and without rollup tables.

use std::{ops::Range, sync::Arc};

use arrow::{
    datatypes::SchemaRef, record_batch::RecordBatch, util::display::array_value_to_string,
};
use futures::TryStreamExt;
use object_store::memory::InMemory;
use prost::Message;
use skein_compact::jobs::TableLimits;
use skein_engine::service::{SqlService, engine::EngineSettings};
use skein_spans::{
    BlockId,
    builder::SpanBuilder,
    otlp::decode::decode,
    schema::ColumnPolicy,
    value::{Value, key_value},
};
use skein_testkit::{
    effort::{sample_or_all, scaled},
    random::{Random, seed},
};

use super::{
    compactors::{SECOND, tenant},
    indexer::{DAY, FIRST_SECOND, HOUR, Habits, Indexer},
    tables::{engine, without_tables},
};
use crate::{
    distributed::cluster::TestCluster,
    support::{harness::wait, otlp},
};

const MILLI: u64 = 1_000_000;
const HABITS: Habits = Habits { limits: |it| it.tables = TableLimits::ALWAYS, ..Habits::PLAIN };
const SERVICES: &str = "SELECT service, spans, errors FROM services";

/// In these lists, each `@` becomes a random time.
const KEYS: &[&str] = &[
    r#""resource.service.name""#,
    r#"upper("resource.service.name")"#,
    r#""resource.k8s.pod.name""#,
    r#""span.http.status_code" / 100"#,
    "attr('http.route')",
    "name",
    "kind",
    "status",
    "parent_span_id IS NULL",
    "start_time >= @",
    "date_trunc('minute', start_time)",
    "date_trunc('hour', start_time)",
    "date_bin(INTERVAL '15 seconds', start_time)",
    "date_bin(INTERVAL '1 hour', start_time, @)",
    "time_bucket(INTERVAL '7 minutes', start_time)",
    "extract(minute FROM start_time)",
    "CASE WHEN duration_nanos < 5000000 THEN 'fast' ELSE 'slow' END",
];
const CONDITIONS: &[&str] = &[
    "start_time >= @",
    "start_time > @",
    "start_time < @",
    "start_time <= @",
    "date_trunc('hour', start_time) <= @",
    "(start_time < @ OR status = 'ok')",
    "status = 'error'",
    "kind <> 'server'",
    "name LIKE '%1'",
    "concat(kind, status) <> 'serverok'",
    r#""resource.service.name" IN ('shop', 'other')"#,
    r#""span.http.status_code" >= 500"#,
    r#""span.http.route" IS NOT NULL"#,
    "parent_span_id IS NOT NULL",
    "duration_nanos >= 500000000",
    "duration_nanos / 1e6 > 500",
    "duration_nanos IS NULL",
];
const AGGREGATES: &[&str] = &[
    "count(*)",
    "count(span_id)",
    "count(duration_nanos)",
    r#"count("span.http.route")"#,
    "count(DISTINCT kind)",
    "sum(weight)",
    "sum(duration_nanos)",
    "sum(duration_nanos * weight)",
    "sum(CASE WHEN status = 'error' THEN 1 ELSE 0 END)",
    "avg(duration_nanos)",
    "avg(CASE WHEN kind = 'server' THEN duration_nanos / 1e6 END)",
    r#"avg("span.http.status_code")"#,
    "min(duration_nanos)",
    "max(duration_nanos / 1000)",
];

/// Writes a block with the spans `ids` of each trace. A trace starts every 20 seconds, and many spans
/// start on or next to the boundary of a slot.
async fn write(indexer: &Indexer, random: &mut Random, traces: Range<u64>, ids: Range<u64>) {
    let set = {
        let mut builder = SpanBuilder::default();
        for (trace, id) in traces.flat_map(|trace| ids.clone().map(move |id| (trace, id))) {
            let start = (FIRST_SECOND + 20 * trace) * SECOND - 1
                + random.pick(&[0, 1, 1, 2, 700 * MILLI, 3 * SECOND + 1]);
            let short = 3 * MILLI + random.below(MILLI);
            let nanos = random.pick(&[0, short, short, short, 500 * MILLI, 500 * MILLI + 1]);
            let name = random.pick(&["get 1", "get 2", ""]);
            let mut span =
                otlp::span(u128::from(trace).to_be_bytes(), id, id - 1, name, start, nanos);
            span.kind = random.pick(&[2, 3]);
            span.status.get_or_insert_default().code = random.pick(&[0, 0, 1, 2]);
            if random.one_in(30) {
                span.end_time_unix_nano = start - 1;
            }
            if (trace, id) == (7, 2) {
                span.start_time_unix_nano = 0;
            }
            if !random.one_in(3) {
                let route = if random.one_in(4) { Value::Int(7) } else { Value::from("/cart") };
                let code = Value::Int(random.pick(&[200, 503]));
                span.attributes =
                    vec![key_value("http.route", &route), key_value("http.status_code", &code)];
            }
            let mut request = otlp::request(random.pick(&["shop", "cart"]), vec![span]);
            let resource = request.resource_spans[0].resource.as_mut().unwrap();
            if random.one_in(20) {
                resource.attributes.clear();
            }
            let pod = Value::from(random.pick(&["a", "b"]));
            resource.attributes.push(key_value("k8s.pod.name", &pod));
            decode(&request.encode_to_vec(), &mut builder).unwrap();
        }
        builder.snapshot()
    };
    indexer.write(&tenant(), BlockId::random(), set, ColumnPolicy::BLOCK).await;
}

/// Returns a store with 1,600 spans over 133 minutes, in four indexed blocks.
async fn indexed(random: &mut Random) -> (Arc<InMemory>, Indexer) {
    let store = Arc::new(InMemory::new());
    let indexer = Indexer::new(store.clone(), HABITS);
    indexer.clock.advance(3 * HOUR);
    for first in [1, 101, 201, 301] {
        write(&indexer, random, first..first + 100, 1..5).await;
    }
    indexer.run_indexing(&tenant()).await;
    (store, indexer)
}

fn one_of(random: &mut Random, list: &[&str]) -> String {
    let unit: u64 = random.pick(&[1, 20, 60, 60, 3_600]);
    let second = FIRST_SECOND + random.below(8_000) / unit * unit;
    let nanos = second * SECOND + random.pick(&[0, 0, 0, 1, 500 * MILLI]);
    random.pick(list).replace('@', &format!("to_timestamp_nanos({nanos})"))
}

fn statement(random: &mut Random) -> String {
    let mut keys = random.list(2, |random| one_of(random, KEYS));
    keys.dedup();
    let mut conditions = random.list(2, |random| one_of(random, CONDITIONS));
    conditions.push("true".to_owned());
    let mut columns: Vec<String> =
        keys.iter().enumerate().map(|(at, key)| format!("{key} AS k{at}")).collect();
    let from = format!("FROM spans s WHERE {}", conditions.join(" AND "));
    if !keys.is_empty() && random.one_in(8) {
        return format!("SELECT DISTINCT {} {from}", columns.join(", "));
    }
    for at in 0..=random.below(3) {
        let mut aggregate = one_of(random, AGGREGATES);
        if random.one_in(4) {
            aggregate += &format!(" FILTER (WHERE {})", one_of(random, CONDITIONS));
        }
        columns.push(format!("{aggregate} AS a{at}"));
    }
    let groups = ["", " GROUP BY 1", " GROUP BY 1, 2"][keys.len()];
    format!("SELECT {} {from}{groups}", columns.join(", "))
}

struct Answer {
    schema: SchemaRef,
    /// Sorted.
    rows: Vec<Vec<Option<String>>>,
    row_groups: u64,
}

async fn ask(service: &dyn SqlService, text: &str) -> Answer {
    let statement = service.prepare(&tenant(), text).await.expect(text);
    let run = statement.run(None).await.expect(text);
    let batches: Vec<RecordBatch> = run.batches.try_collect().await.expect(text);
    let mut rows: Vec<Vec<Option<String>>> = Vec::new();
    for batch in batches {
        let first = rows.len();
        rows.resize(first + batch.num_rows(), Vec::new());
        for column in batch.columns() {
            let nulls = column.logical_nulls();
            for (at, row) in rows[first..].iter_mut().enumerate() {
                let has_value = nulls.as_ref().is_none_or(|it| it.is_valid(at));
                row.push(has_value.then(|| array_value_to_string(column, at).unwrap()));
            }
        }
    }
    rows.sort();
    let stats = run.cost.stats().await.unwrap();
    let row_groups = stats.row_groups + stats.row_groups_cached;
    Answer { schema: run.schema, rows, row_groups }
}

fn assert_same(text: &str, found: &Answer, expected: &Answer) {
    assert_eq!(found.schema, expected.schema, "{text}");
    assert_eq!(found.rows.len(), expected.rows.len(), "{text}");
    for (found, row) in found.rows.iter().zip(&expected.rows) {
        for (pair, field) in found.iter().zip(row).zip(expected.schema.fields().iter()) {
            let is_same = match pair {
                // A sum of doubles depends on their order.
                (Some(one), Some(other)) if field.data_type().is_floating() => {
                    let (one, other): (f64, f64) = (one.parse().unwrap(), other.parse().unwrap());
                    (one - other).abs() <= other.abs() * 1e-12
                }
                (one, other) => one == other,
            };
            assert!(is_same, "{text}: {found:?} instead of {row:?}");
        }
    }
}

fn statements(random: &mut Random) -> Vec<String> {
    let count: usize = scaled(sample_or_all(12, 80));
    (0..count).map(|_| statement(random)).chain([SERVICES.to_owned()]).collect()
}

async fn compare(store: &Arc<InMemory>, indexer: &Indexer, random: &mut Random) {
    let (tables, scans) =
        (engine(store).await, engine(&without_tables(store, indexer).await).await);
    let (all, mut spared) = (statements(random), 0_usize);
    for text in &all {
        let (found, expected) = (ask(&tables, text).await, ask(&scans, text).await);
        assert_same(text, &found, &expected);
        spared += usize::from(found.row_groups < expected.row_groups);
    }
    assert!(spared * 4 > all.len(), "tables spared a scan for only {spared} statements");
}

#[test]
fn random_aggregates_equal_a_scan_before_and_after_late_spans() {
    wait(async {
        let random = &mut Random::new(seed("sql_tables"));
        let (store, indexer) = indexed(random).await;
        compare(&store, &indexer, random).await;
        indexer.clock.advance(HOUR);
        write(&indexer, random, 20..30, 5..6).await;
        compare(&store, &indexer, random).await;
        indexer.run_indexing(&tenant()).await;
        compare(&store, &indexer, random).await;
        indexer.pass(2 * DAY).await;
        compare(&store, &indexer, random).await;
    });
}

#[test]
fn workers_share_the_tables_of_an_aggregate() {
    wait(async {
        let random = &mut Random::new(seed("sql_tables_cluster"));
        let (store, indexer) = indexed(random).await;
        let scans = engine(&without_tables(&store, &indexer).await).await;
        let settings = EngineSettings { partitions: 2, ..EngineSettings::default() };
        let live = vec![Vec::new(), Vec::new()];
        let cluster = TestCluster::over(store.clone(), store, settings, live, Vec::new()).await;
        cluster.refresh().await;
        for text in statements(random) {
            assert_same(&text, &ask(cluster.sql(), &text).await, &ask(&scans, &text).await);
        }
        let plan = format!("{:?}", ask(cluster.sql(), &format!("EXPLAIN {SERVICES}")).await.rows);
        assert!(plan.contains("rollup=[service tables"), "{plan}");
    });
}

#[test]
fn a_rare_value_of_another_type_is_skipped_as_in_a_scan() {
    wait(async {
        let (store, indexer) = indexed(&mut Random::new(1)).await;
        let span = |id: u64| {
            let mut span = otlp::span([9; 16], id, 0, "odd", (FIRST_SECOND + 9) * SECOND, MILLI);
            span.attributes.clear();
            span.attributes.extend((id == 1).then(|| key_value("http.status_code", &"OK".into())));
            span
        };
        let request = otlp::request("shop", (1..1_000).map(span).collect());
        let set = {
            let mut builder = SpanBuilder::default();
            decode(&request.encode_to_vec(), &mut builder).unwrap();
            builder.snapshot()
        };
        indexer.write(&tenant(), BlockId::random(), set, ColumnPolicy::BLOCK).await;
        indexer.run_indexing(&tenant()).await;
        let text = r#"SELECT count("span.http.status_code") FROM spans"#;
        for store in [without_tables(&store, &indexer).await, store] {
            let engine = engine(&store).await;
            let statement = engine.prepare(&tenant(), text).await.unwrap();
            assert!(statement.warning().unwrap().contains("1 were skipped"));
            let others = ask(&engine, &format!("{text} WHERE name <> 'odd'")).await;
            assert_eq!(ask(&engine, text).await.rows, others.rows);
        }
    });
}

#[test]
fn similar_subqueries_keep_their_own_results() {
    wait(async {
        let engine = engine(&indexed(&mut Random::new(1)).await.0).await;
        for tables in [
            ["spans WHERE status = 'error'", "spans WHERE status = 'unset'"],
            ["traceql('{ status = error }')", "traceql('{ }')"],
            ["service_graph('{ name = `none` }')", "service_graph('{ }')"],
            ["range(2)", "range(3)"],
        ] {
            let [one, other] = tables.map(|it| format!("SELECT count(*) FROM {it}"));
            let mut expected = ask(&engine, &one).await.rows.concat();
            expected.extend(ask(&engine, &other).await.rows.concat());
            assert_ne!(expected[0], expected[1], "{one}");
            let both = format!("SELECT ({one}) a, ({other}) b");
            assert_eq!(ask(&engine, &both).await.rows, [expected], "{both}");
        }
    });
}

#[test]
fn only_aggregates_that_need_individual_spans_scan() {
    wait(async {
        let (store, indexer) = indexed(&mut Random::new(1)).await;
        let (tables, scans) =
            (engine(&store).await, engine(&without_tables(&store, &indexer).await).await);
        let (start, end) = (FIRST_SECOND + 600, FIRST_SECOND + 7_200);
        let spans = format!(
            "spans WHERE start_time >= to_timestamp({start}) AND start_time < to_timestamp({end})"
        );
        for (text, is_served) in [
            ("SELECT date_trunc('minute', start_time), count(*) FROM @ GROUP BY 1", true),
            ("SELECT start_time::date, count(DISTINCT name), count(*) FROM @ GROUP BY 1", true),
            ("SELECT kind, count(*), count(span_id), count(DISTINCT name) FROM @ GROUP BY 1", true),
            ("SELECT kind, status, count(*) FROM @ GROUP BY ROLLUP (kind, status)", true),
            ("SELECT avg(ms), max(ms) FROM (SELECT duration_nanos / 1e6 AS ms FROM @) t", true),
            (
                "SELECT (SELECT count(*) FROM @ AND kind = 'server') a, (SELECT count(*) FROM @) b",
                true,
            ),
            ("SELECT count(*) FROM @ AND duration_nanos > 3500000", false),
            ("SELECT count(*) FROM @ AND duration_nanos / 1000000 > 500", false),
            ("SELECT count(*) FROM @ AND random() < 2", false),
            ("SELECT date_trunc('second', start_time), count(*) FROM @ GROUP BY 1", true),
            ("SELECT date_trunc('second', start_time), max(name) FROM @ GROUP BY 1", false),
            ("SELECT sum(duration_nanos / 1000) FROM @", false),
            ("SELECT count(DISTINCT duration_nanos) FROM @", false),
            ("SELECT count(DISTINCT trace_id) FROM @", false),
            ("SELECT kind, array_agg(DISTINCT name ORDER BY name) FROM @ GROUP BY 1", true),
            ("SELECT string_agg(DISTINCT name, ',' ORDER BY name DESC), count(*) FROM @", true),
            ("SELECT string_agg(kind, ',' ORDER BY kind) FROM @", false),
            ("SELECT median(duration_nanos) FROM @", false),
            ("SELECT max(start_time) FROM @", false),
            ("SELECT count(*) FROM (SELECT kind FROM @ LIMIT 7) t", false),
            ("SELECT service, traces FROM services", false),
        ] {
            let text = text.replace('@', &spans);
            let found = ask(&tables, &text).await;
            assert_same(&text, &found, &ask(&scans, &text).await);
            assert!(!is_served || found.row_groups == 0, "{text}");
            let plan = format!("{:?}", ask(&tables, &format!("EXPLAIN ANALYZE {text}")).await.rows);
            assert_eq!(plan.contains("rollup=[tables "), is_served, "{text}: {plan}");
        }
    });
}

#[test]
fn skipping_blocks_by_duration_loses_no_row() {
    wait(async {
        let store = Arc::new(InMemory::new());
        let indexer = Indexer::new(store.clone(), HABITS);
        indexer.clock.advance(3 * HOUR);
        // The block with the shortest trace has the only span without a duration.
        for block in 1..=110_u64 {
            let start = (FIRST_SECOND + 60 * block + 1) * SECOND;
            let span = |id: u64| {
                let trace = u128::from(block).to_be_bytes();
                let mut span = otlp::span(trace, id, id - 1, "get", start, block * MILLI / id);
                if (block, id) == (1, 2) {
                    span.end_time_unix_nano = start - 1;
                }
                span
            };
            let set = {
                let request = otlp::request("shop", (1..=12).map(span).collect());
                let mut builder = SpanBuilder::default();
                decode(&request.encode_to_vec(), &mut builder).unwrap();
                builder.snapshot()
            };
            indexer.write(&tenant(), BlockId::random(), set, ColumnPolicy::BLOCK).await;
        }
        indexer.run_indexing(&tenant()).await;
        for store in [without_tables(&store, &indexer).await, store] {
            let engine = engine(&store).await;
            for (clause, millis) in [
                ("ORDER BY duration_nanos DESC LIMIT 2", [None, Some(110_u64)]),
                ("ORDER BY duration_nanos DESC NULLS LAST LIMIT 2", [Some(109), Some(110)]),
                ("WHERE duration_nanos > 108000000", [Some(109), Some(110)]),
            ] {
                let found =
                    ask(&engine, &format!("SELECT duration_nanos FROM spans {clause}")).await;
                let expected = millis.map(|it| it.map(|millis| (millis * MILLI).to_string()));
                assert_eq!(found.rows.concat(), expected, "{clause}");
            }
        }
    });
}

#[test]
fn aggregates_over_span_filters_equal_a_scan() {
    wait(async {
        let (store, indexer) = indexed(&mut Random::new(1)).await;
        let (tables, scans) =
            (engine(&store).await, engine(&without_tables(&store, &indexer).await).await);
        // The spans of a trace start within four seconds, so the windows cut through traces.
        let (start, end) = (FIRST_SECOND + 600, FIRST_SECOND + 7_200);
        let ranges = [
            ")".to_owned(),
            format!(", {start}, {end})"),
            format!(", {}, {}) WHERE kind = 'server'", start + 2, end + 21),
            format!(") WHERE start_time > to_timestamp({})", start + 21),
        ];
        for (query, is_served) in [
            ("{ }", true),
            ("{ status = error && duration >= 500ms }", true),
            ("{ nestedSetParent < 0 } | { resource.service.name =~ `sh.*` }", true),
            ("{ status = error } || { .http.status_code >= 500 }", true),
            ("{ status = error } && { status = ok }", false),
            ("{ status = error } > { }", false),
            ("{ status = error } | count() > 1", false),
            ("{ duration > 3500us }", false),
        ] {
            for range in &ranges {
                let text = format!(
                    "SELECT name, count(*), sum(duration_nanos) FROM traceql('{query}'{range} GROUP BY 1"
                );
                let (found, expected) = (ask(&tables, &text).await, ask(&scans, &text).await);
                assert_same(&text, &found, &expected);
                assert!(!is_served || found.row_groups < expected.row_groups, "{text}");
            }
        }
    });
}

#[test]
fn unix_times_equal_a_scan() {
    wait(async {
        let (store, indexer) = indexed(&mut Random::new(1)).await;
        let (tables, scans) =
            (engine(&store).await, engine(&without_tables(&store, &indexer).await).await);
        for (key, is_served) in [
            ("to_unixtime(start_time) / 60 * 60", true),
            ("to_timestamp(floor(to_unixtime(start_time) / 300) * 300)", true),
            ("floor(to_unixtime(start_time) / 420.0)", true),
            ("to_unixtime(start_time) - to_unixtime(start_time) % 120", true),
            ("floor(extract(epoch FROM start_time) / 60) * 60", true),
            ("epoch_ms(start_time) / 60000", true),
            ("start_time::bigint / 3600000000000", true),
            ("to_unixtime(start_time) / 60.0", false),
            ("to_unixtime(start_time) % 60", false),
            ("(to_unixtime(start_time) + 30) / 60", false),
            ("floor(to_unixtime(start_time) / 60.5)", false),
            ("floor(epoch_ns(start_time) / 6e10)", false),
        ] {
            // The tables with names have a resolution of one minute.
            let text = format!("SELECT {key} AS k, name, count(*) FROM spans GROUP BY 1, 2");
            let (found, expected) = (ask(&tables, &text).await, ask(&scans, &text).await);
            assert_same(&text, &found, &expected);
            assert!(!is_served || found.row_groups < expected.row_groups, "{text}");
        }
        for op in ["<", "<=", "=", "<>", ">=", ">"] {
            for second in [FIRST_SECOND + 3_599, FIRST_SECOND + 3_600] {
                // The time inside `abs` gives the scan no bounds.
                let [text, unbounded] = ["to_unixtime(start_time)", "abs(to_unixtime(start_time))"]
                    .map(|time| {
                        format!("SELECT count(name) FROM spans WHERE {time} {op} {second}")
                    });
                assert_same(&text, &ask(&tables, &text).await, &ask(&scans, &unbounded).await);
            }
        }
    });
}
