//! Tools for tests that write down a few spans and the rows that SQL must make of them.

use futures::TryStreamExt;
use skein_base::tenant::TenantId;
use skein_engine::service::SqlService;
use skein_query::ScanStats;

use super::{
    engines::{cluster_with_blocks, indexed_cluster, local_engines},
    model::{Span, Value},
    tables::{assert_rows, rows},
    traces::{BASE_SECONDS, Dataset},
};
use crate::support::harness::wait;

pub const SECOND: u64 = 1_000_000_000;

/// Returns a span of one second, which starts `second` after the base of all worlds. A `parent` of 0
/// is none.
pub fn span(service: &str, trace: u128, id: u64, parent: u64, second: u64) -> Span {
    let start = (BASE_SECONDS + second) * SECOND;
    Span {
        trace,
        id,
        parent: (parent != 0).then_some(parent),
        name: format!("span {id}"),
        kind: 1,
        start,
        end: start + SECOND,
        status: None,
        attributes: Vec::new(),
        events: Vec::new(),
        links: Vec::new(),
        resource: Some(vec![("service.name".to_owned(), Value::Text(service.to_owned()))]),
        scope: None,
    }
}

/// Asks all engines and clusters over `world`. Each statement comes with its rows, in which `|`
/// separates the values.
pub fn check_everywhere(world: &Dataset, cases: &[(&str, &[&str])]) {
    let local = wait(local_engines(world));
    let clusters = [wait(cluster_with_blocks(world)), wait(indexed_cluster(world))];
    let engines = local.iter().map(|(name, engine)| (*name, &**engine as &dyn SqlService));
    for (name, engine) in engines.chain(clusters.iter().map(|it| ("a cluster", it.sql()))) {
        for (statement, expected) in cases {
            let expected = expected.iter().map(|row| row.split('|').map(str::to_owned).collect());
            assert_rows(name, statement, &wait(rows(engine, statement)), expected.collect());
        }
    }
}

/// Runs a statement to its end, and returns what it has read.
pub fn cost(engine: &dyn SqlService, statement: &str) -> ScanStats {
    wait(async {
        let prepared = engine.prepare(&TenantId::single(), statement).await.unwrap();
        let run = prepared.run(None).await.unwrap();
        run.batches.try_collect::<Vec<_>>().await.unwrap();
        run.cost.stats().await.unwrap()
    })
}
