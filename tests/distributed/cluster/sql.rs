//! SQL over a cluster: scans are divided between the workers, and the rows are those of one
//! process.

use datafusion::arrow::util::pretty::pretty_format_batches;
use futures::TryStreamExt;
use skein_engine::{
    service::{
        SqlService,
        tail::{Tail, TailRequest},
    },
    sql::SqlLimits,
};
use skein_testkit::effort::sample_or_all;

use super::*;

const STATEMENTS: [&str; 30] = [
    "SELECT count(*) FROM spans",
    "SELECT trace_id, span_id, parent_span_id, name, kind, status, start_time, duration_nanos, child_count FROM spans",
    "SELECT name, status, count(*), sum(duration_nanos), min(start_time), max(end_time) FROM spans GROUP BY 1, 2",
    r#"SELECT "span.http.status_code" AS code, count(DISTINCT trace_id) FROM spans WHERE "span.http.status_code" >= 500 GROUP BY 1"#,
    "SELECT name, attr('http.status_code') FROM spans WHERE status = 'error'",
    "SELECT trace_id, span_count, error_count, services FROM traces",
    "SELECT * FROM services",
    "SELECT trace_id, span_id, spanset FROM traceql('{ name = `work` } > { name = `leaf` }')",
    r#"SELECT "resource.service.name", sum(self_time_nanos), sum(critical_path_nanos) FROM critical_path() GROUP BY 1"#,
    "SELECT trace_id, ordinal, depth, path, self_time_nanos FROM span_tree()",
    "SELECT count(*), sum(calls), sum(errors), max(p99_nanos) FROM service_graph()",
    "SELECT count(*), sum(calls), sum(errors) FROM dependency_graph()",
    "SELECT * FROM dependency_graph() WHERE client = 'auth' OR server = 'auth'",
    "SELECT name, sum(value) FROM traceql_metrics('{ } | count_over_time() by (name)') GROUP BY 1",
    "SELECT a.name, b.name, count(*) FROM spans a JOIN spans b ON a.trace_id = b.trace_id AND a.span_id = b.parent_span_id GROUP BY 1, 2",
    "WITH slow AS (SELECT trace_id, max(duration_nanos) AS most FROM spans GROUP BY 1) SELECT most, count(*) FROM slow GROUP BY 1",
    "SELECT trace_id || span_id || upper(name), repeat(name, 2) FROM spans WHERE name || 'x' <> 'x'",
    "SELECT date_trunc('minute', start_time), attr('http.status_code') || '', count(*) FROM spans GROUP BY 1, 2",
    "SELECT trace_id, span_id, row_number() OVER (PARTITION BY trace_id ORDER BY start_time, span_id) FROM spans",
    "SELECT count(*) FROM spans WHERE duration_nanos > -9223372036854775808",
    "SELECT trace_id, span_id FROM spans ORDER BY (SELECT max(duration_nanos) FROM spans) - duration_nanos, 1, 2 LIMIT 3",
    "SELECT sum(duration_nanos - (SELECT min(duration_nanos) FROM spans)) FROM spans",
    "SELECT count(*) FROM spans WHERE duration_nanos > (SELECT avg(duration_nanos) FROM spans)",
    "SELECT name FROM spans UNION SELECT table_name FROM information_schema.tables",
    "WITH RECURSIVE below AS (SELECT trace_id, span_id FROM spans WHERE name = 'work' UNION ALL SELECT s.trace_id, s.span_id FROM below b JOIN spans s ON s.trace_id = b.trace_id AND s.parent_span_id = b.span_id) SELECT count(*) FROM below",
    "SELECT count(*), sum(spans) FROM system.blocks",
    "SELECT * FROM system.columns",
    "SELECT regexp_extract(name, '[a-z]'), sum(duration_nanos * 2), mode(kind), quantile_disc(duration_nanos, 0.5), max(epoch_ms(start_time)) FROM spans GROUP BY 1",
    "SELECT count(*) FROM spans WHERE child_count * 2 < 3 AND concat('[', child_count, ']') ->> 0 = '1'",
    "SELECT s, count(*) FROM traces, unnest(services) AS u(s) GROUP BY 1",
];

/// Returns the rows of a statement, as text, sorted; a header first.
pub(super) async fn rows(sql: &dyn SqlService, statement: &str) -> Vec<String> {
    let run = async {
        sql.prepare(&TenantId::single(), statement)
            .await?
            .run(None)
            .await?
            .batches
            .try_collect::<Vec<_>>()
            .await
    };
    let batches = run.await.unwrap_or_else(|error| panic!("{statement}: {error}"));
    let table = pretty_format_batches(&batches).unwrap().to_string();
    let mut lines: Vec<String> = table
        .lines()
        .filter(|line| !line.starts_with('+'))
        .map(|line| line.replace(' ', ""))
        .collect();
    lines.sort();
    lines
}

#[tokio::test]
async fn a_statement_that_fails_while_it_runs_is_the_users_mistake() {
    let cluster = TestCluster::start(live(), blocks()).await;
    for (statement, says) in [
        ("SELECT sum(duration_nanos / (child_count - child_count)) FROM spans", "Divide by zero"),
        ("SELECT count(*) FROM spans WHERE name ~ concat('(', name)", "did not compile"),
        ("SELECT name, max(CAST(name AS INT)) FROM spans GROUP BY 1", "is not a number"),
        (
            "SELECT count(*) FROM spans WHERE name = (SELECT DISTINCT name FROM spans)",
            "more than one row",
        ),
    ] {
        let prepared = cluster.coordinator.prepare(&TenantId::single(), statement).await.unwrap();
        let run = async { prepared.run(None).await?.batches.try_collect::<Vec<_>>().await };
        let error = run.await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{statement}: {error}");
        assert!(error.to_string().contains(says), "{statement}: {error}");
    }
}

#[tokio::test]
async fn rows_of_sql_equal_those_of_one_process() {
    let (cluster, one) =
        (TestCluster::start(live(), blocks()).await, one_process(live(), blocks()).await);
    for statement in STATEMENTS {
        let (ours, expected) =
            (rows(&*cluster.coordinator, statement).await, rows(&one, statement).await);
        assert!(expected.len() > 1, "{statement}: no rows");
        assert_eq!(ours, expected, "{statement}");
    }
}

#[tokio::test]
async fn the_process_that_was_asked_knows_its_latest_queries() {
    let cluster = TestCluster::start(live(), blocks()).await;
    let query = "{ } | count_over_time()";
    metrics::total(&*cluster.coordinator, query).await;
    let statement = "SELECT text FROM system.queries WHERE language = 'traceql'";
    assert_eq!(
        rows(&*cluster.coordinator, statement).await,
        ["|text|".to_owned(), format!("|{}|", query.replace(' ', ""))]
    );
}

#[tokio::test]
async fn every_table_has_all_spans_wherever_it_stands_in_a_statement() {
    const COUNTS: [&str; 5] = [
        "count(*) AS n FROM spans",
        "count(*) AS n FROM traceql('{ }')",
        "count(*) AS n FROM critical_path()",
        "count(*) AS n FROM span_tree()",
        "sum(value) AS n FROM traceql_metrics('{ } | count_over_time() by (name)')",
    ];
    let cluster = TestCluster::start(live(), blocks()).await;
    let expected = [format!("|{}|", 2 * TRACES * SPANS), "|total|".into()];
    for (a, b) in COUNTS.iter().flat_map(|a| COUNTS.map(|b| (a, b))).step_by(sample_or_all(4, 1)) {
        let by_name = |count| format!("(SELECT name, {count} GROUP BY 1)");
        for both in [
            format!("SELECT {a} UNION ALL SELECT {b}"),
            format!("SELECT (SELECT {a}) + (SELECT {b}) AS n"),
            format!(
                "SELECT a.n + b.n AS n FROM {} a JOIN {} b USING (name)",
                by_name(*a),
                by_name(b)
            ),
        ] {
            let statement = format!("SELECT CAST(sum(n) AS BIGINT) AS total FROM ({both})");
            assert_eq!(rows(&*cluster.coordinator, &statement).await, expected, "{statement}");
        }
    }
}

#[tokio::test]
async fn workers_run_long_lists_of_conditions_and_subqueries_of_one_row() {
    let names: Vec<String> = (0..300).map(|number| format!("'name {number}'")).collect();
    for condition in [
        format!("name IN ('root', {})", names.join(", ")),
        "name = (SELECT max(name) FROM spans)".into(),
    ] {
        let cluster = TestCluster::start(live(), blocks()).await;
        let statement = format!("SELECT count(*) FROM spans WHERE {condition}");
        assert_eq!(rows(cluster.sql(), &statement).await[0], format!("|{TRACES}|"), "{statement}");
        assert!(cluster.nodes.iter().any(|node| node.reads.requests("GET") > 0), "{statement}");
    }
}

/// A count needs no columns, so workers ask the store only to open blocks and to merge traces.
#[tokio::test]
async fn workers_keep_blocks_and_merged_traces_while_spans_arrive() {
    let cluster = TestCluster::start(live(), blocks()).await;
    let reads = || cluster.nodes.iter().map(|node| node.reads.requests("GET")).sum::<u64>();
    let count = async || rows(&*cluster.coordinator, "SELECT count(*) FROM spans").await.remove(0);
    assert_eq!(count().await, format!("|{}|", TRACES * SPANS));
    let first = reads();
    assert!(first > 0);
    cluster.add_live_trace();
    assert_eq!(count().await, format!("|{}|", TRACES * SPANS + 1));
    assert_eq!(reads(), first);
}

#[tokio::test]
async fn each_worker_scans_its_share() {
    // No trace is split. Otherwise the worker that merges traces would read both blocks.
    let at = |place| set_of(all_spans().filter(|(trace, _)| trace % 5 == place));
    let cluster = TestCluster::start((0..3).map(at).collect(), (3..5).map(at).collect()).await;
    let reads = || cluster.nodes.iter().map(|node| node.reads.requests("GET")).collect::<Vec<_>>();
    let before = reads();
    assert_eq!(
        rows(&*cluster.coordinator, "SELECT count(*) FROM spans WHERE duration_nanos >= 0").await,
        [format!("|{}|", TRACES * SPANS), "|count(*)|".into()]
    );
    let readers = before.iter().zip(reads()).filter(|(before, after)| after > before).count();
    assert_eq!(readers, 2, "each of two blocks is read by another worker");
}

/// Returns the rows of a tail until it has looked at everything, each as the trace, the span's
/// number and its region, sorted.
async fn told(cluster: &TestCluster, tail: &mut Option<Tail>) -> Vec<String> {
    let mut rows = Vec::new();
    loop {
        let (next, pass) = cluster.coordinator.tail_pass(tail.take().unwrap()).await.unwrap();
        *tail = Some(next);
        let table = pretty_format_batches(pass.rows.as_slice()).unwrap().to_string();
        let lines = table.lines().filter(|line| line.starts_with("| 0"));
        rows.extend(lines.map(|line| line.replace(' ', "")));
        if !pass.is_behind {
            rows.sort();
            return rows;
        }
    }
}

#[tokio::test]
async fn a_tail_finds_new_spans_of_every_worker() {
    let cluster = TestCluster::start(live(), blocks()).await;
    let columns = ["trace_id", "span_id", "span.region"].map(str::to_owned).to_vec();
    let request = TailRequest { query: "{ }".into(), columns: Some(columns), window: None };
    let tenant = TenantId::single();
    let mut tail = Some(cluster.coordinator.tail(&tenant, request).await.unwrap());
    assert_eq!(told(&cluster, &mut tail).await, [""; 0], "nothing is new");
    let arrive = |worker: usize, spans: &[(u64, u64)]| {
        let live = &cluster.nodes[worker].live;
        let mut head_block = live.live(&tenant).remove(0);
        let before =
            all_spans().filter(|&(trace, span)| places(trace, span).contains(&Place::Live(worker)));
        head_block.set = set_of(before.chain(spans.iter().copied()));
        live.replace(vec![head_block]);
    };
    let expected = |traces: &[u64], spans: &[u64]| -> Vec<String> {
        let row = |trace: u64, span: u64| {
            format!("|{trace:032x}|{span:016x}|{}|", ["north", "south", "west"][trace as usize % 3])
        };
        traces.iter().flat_map(|&trace| spans.iter().map(move |&span| row(trace, span))).collect()
    };
    // Trace 6 lies in both blocks. When one of its spans arrives again, it is found whole.
    let all: Vec<u64> = (1..=SPANS).collect();
    arrive(0, &[(TRACES + 1, 1)]);
    arrive(2, &[(6, 1), (TRACES + 1, 2)]);
    let found = told(&cluster, &mut tail).await;
    assert_eq!(found, [expected(&[6], &all), expected(&[TRACES + 1], &[1, 2])].concat());
    // A worker writes its live spans as a block before the next pass.
    arrive(1, &[(TRACES + 2, 3)]);
    let node = &cluster.nodes[1];
    let flushed = node.live.live(&tenant).remove(0);
    let catalogs = std::slice::from_ref(&node.catalog);
    add_block(&*cluster.store, flushed.block, flushed.set, catalogs).await;
    node.live.replace(Vec::new());
    assert_eq!(told(&cluster, &mut tail).await, expected(&[TRACES + 2], &[3]));
    assert_eq!(told(&cluster, &mut tail).await, [""; 0], "each span is told once");
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    /// The groups of these statements are on the workers. The coordinator only adds up counts.
    #[tokio::test]
    async fn workers_keep_to_the_memory_limit_of_a_statement() {
        let cluster = TestCluster::start(live(), blocks()).await;
        let numbers = (0..2000).map(|number| number.to_string()).collect::<Vec<_>>().join(",");
        for groups in [
            "repeat(trace_id || span_id, 1000) FROM spans".to_owned(),
            format!("* FROM (SELECT trace_id, span_id, unnest([{numbers}]) FROM spans)"),
        ] {
            let text = format!("SELECT count(*) FROM (SELECT DISTINCT {groups})");
            let statement = cluster.coordinator.prepare(&TenantId::single(), &text).await.unwrap();
            let run = async |memory_bytes| {
                let limits = SqlLimits { memory_bytes, ..SqlLimits::default() };
                statement
                    .clone()
                    .within(limits)
                    .run(None)
                    .await?
                    .batches
                    .try_collect::<Vec<_>>()
                    .await
            };
            let error = run(2 << 20).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Exhausted, "{error}");
            assert!(error.to_string().contains("read.max_sql_memory_bytes"), "{error}");
            run(1 << 30).await.unwrap();
            run(0).await.unwrap();
        }
    }
}
