//! Compares statements that an optimiser rule rewrites with equivalent ones that it leaves alone.

use futures::TryStreamExt;
use rand::{SeedableRng, rngs::StdRng};
use skein_base::{error::ErrorKind, tenant::TenantId};
use skein_engine::{
    service::{SqlService, engine::EngineSettings},
    sql::SqlLimits,
};
use skein_spans::schema::ColumnPolicy;
use skein_testkit::effort::{in_turns, sample_or_all};

use super::{
    engines::{engine_with, local_engines, settings, spans},
    examples::span,
    model::Span,
    tables::{assert_rows, rows},
    traces::Dataset,
};
use crate::support::harness::wait;

/// `@` stands for `trace_id`.
const PARENTS: &str = "SELECT p.name, count(*) FROM spans p JOIN spans c ON p.@ = c.@ AND p.span_id = c.parent_span_id GROUP BY 1";

const PER_TRACE: [&str; 16] = [
    PARENTS,
    "SELECT p.name, c.span_id FROM spans p JOIN spans c ON p.@ = c.@ AND p.duration_nanos > c.duration_nanos WHERE c.status = 'error'",
    "SELECT count(*), count(DISTINCT @) FROM spans",
    "SELECT count(*), count(DISTINCT @) FROM spans WHERE name = 'absent'",
    "SELECT count(DISTINCT @) FROM spans",
    "SELECT DISTINCT @ FROM spans WHERE status = 'error'",
    "SELECT DISTINCT @ FROM traceql('{ } | by(name)')",
    "SELECT name, count(*), count(DISTINCT @) FROM spans GROUP BY 1",
    "SELECT @, count(*), max(duration_nanos) FROM spans GROUP BY 1 HAVING count(*) > 1",
    "SELECT span_id FROM spans s WHERE s.@ IN (SELECT e.@ FROM spans e WHERE e.status = 'error')",
    "SELECT span_id FROM spans s WHERE NOT EXISTS (SELECT 1 FROM events e WHERE e.@ = s.@)",
    "SELECT span_id FROM spans s WHERE kind = 'client' OR EXISTS (SELECT 1 FROM events e WHERE e.@ = s.@)",
    // The group of nulls has rows from all row groups.
    "SELECT p.trace_id, count(*) FROM spans c LEFT JOIN spans p ON p.@ = c.@ AND p.span_id = c.parent_span_id GROUP BY 1",
    "SELECT s.span_id, t.span_count FROM spans s RIGHT JOIN traces t ON s.@ = t.@ AND s.name = 'absent'",
    "SELECT s.span_id, n FROM spans s JOIN (SELECT @ AS id, count(*) AS n FROM spans GROUP BY 1) t ON s.@ = t.id",
    "SELECT count(*) FROM traceql('{ status = error }') a JOIN spans b ON a.@ = b.@ JOIN traces t ON b.@ = t.@",
];

/// Returns the statement on `trace_id`, and on an expression that the rule does not recognise.
fn on_trace_id(statement: &str) -> [String; 2] {
    let mut plain = statement.to_owned();
    for table in ["a.", "b.", "c.", "e.", "p.", "s.", "t.", ""] {
        plain = plain.replace(&format!("{table}@"), &format!("lower({table}trace_id)"));
    }
    [statement.replace('@', "trace_id"), plain]
}

/// Checks that only the first statement of each pair has `node`, and that both return the same rows.
fn check_pairs(node: &str, pairs: &[[String; 2]]) {
    for seed in 0..sample_or_all(1, 3) {
        let engines = wait(local_engines(&Dataset::random(&mut StdRng::seed_from_u64(seed))));
        let ask = |statement: &str| wait(rows(&*engines[0].1, statement));
        let has_node =
            |statement: &str| ask(&format!("EXPLAIN {statement}")).concat().concat().contains(node);
        for (turn, [rewritten, plain]) in pairs.iter().enumerate() {
            assert_eq!((has_node(rewritten), has_node(plain)), (true, false), "{rewritten}");
            for (name, engine) in in_turns(&engines, turn, 3) {
                let expected = wait(rows(&**engine, plain));
                assert_rows(name, rewritten, &wait(rows(&**engine, rewritten)), expected);
            }
        }
    }
}

#[test]
fn plans_per_row_group_return_the_same_rows() {
    check_pairs("PerTraceScanExec", &PER_TRACE.map(on_trace_id));
}

#[test]
fn plans_per_row_group_return_the_same_rows_beside_oversized_traces() {
    let world = Dataset::random(&mut StdRng::seed_from_u64(0));
    let blocks = [0, 1, 2].map(|place| (spans(world.at(place)), ColumnPolicy::BLOCK));
    let engine =
        wait(engine_with(EngineSettings { whole_trace_spans_max: 3, ..settings() }, &blocks));
    let ask = |statement: &str| wait(rows(&*engine, statement));
    let plan = ask(&format!("EXPLAIN {}", on_trace_id(PARENTS)[0])).concat().concat();
    assert!(plan.contains("PerTraceScanExec") && plan.contains("UnionExec"), "{plan}");
    for [rewritten, plain] in PER_TRACE.map(on_trace_id) {
        assert_rows("oversized", &rewritten, &ask(&rewritten), ask(&plain));
    }
}

#[test]
fn a_self_join_needs_memory_for_one_row_group() {
    let block = |number: u64| {
        let of_row = |row: u64| span("shop", u128::from(1 + row / 10), 1 + row % 10, row % 10, 0);
        let all: Vec<Span> = (number * 500..(number + 1) * 500).map(of_row).collect();
        let leaked = (number < 4).then(|| span("shop", u128::MAX, 1 + number, number, 0));
        (spans(all.iter().chain(&leaked)), ColumnPolicy::BLOCK)
    };
    let settings = EngineSettings { whole_trace_spans_max: 3, ..settings() };
    let engine = wait(engine_with(settings, &(0..80).map(block).collect::<Vec<_>>()));
    let limits = SqlLimits { memory_bytes: 2 << 20, ..SqlLimits::default() };
    let failure = |statement: String| {
        wait(async {
            let prepared = engine.prepare(&TenantId::single(), &statement).await.unwrap();
            let run = prepared.within(limits).run(None).await.unwrap();
            run.batches.try_collect::<Vec<_>>().await.err().map(|error| error.kind())
        })
    };
    assert_eq!(on_trace_id(PARENTS).map(failure), [None, Some(ErrorKind::Exhausted)]);
}

#[test]
fn dropping_rows_before_a_ranking_keeps_the_top_of_each_group() {
    let pair = |(columns, function, order, bound): (&str, &str, &str, &str)| {
        ["place", "place % 1000000"].map(|place| {
            format!(
                "SELECT {columns} FROM (SELECT status, duration_nanos, {function}() OVER (PARTITION BY status \
                 ORDER BY duration_nanos {order}) AS place FROM spans) WHERE {place} {bound}"
            )
        })
    };
    let cases = [
        ("*", "row_number", "DESC", "<= 2"),
        ("duration_nanos", "row_number", "ASC", "= 2"),
        ("status", "rank", "DESC NULLS LAST", "= 1"),
        ("*", "rank", "ASC NULLS FIRST", "< 3"),
    ];
    check_pairs("TopPerGroupExec", &cases.map(pair));
}
