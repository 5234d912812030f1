//! A query reports the requests and bytes that the bucket has served for it.

use std::sync::Arc;

use skein_bucket::s3::{Bucket, Rules};
use skein_store::{MeteredStore, StoreMetrics};

use super::{
    bucket_server::{BucketServer, start_on, without_compactor},
    orders::TENANT,
};
use crate::support::harness::{Client, wait};

const SEARCH: (&str, &str) = ("/api/search", "{ name = `order` } > { span.round = `2` }");
const METRICS: (&str, &str) = ("/api/metrics/query_range", "{ } | rate() by (span.round)");

fn get(client: &Client, (path, query): (&str, &str), further: &[(&str, &str)]) -> String {
    let params =
        [&[("q", query), ("start", "1699999200"), ("end", "1700006400")][..], further].concat();
    let reply = wait(client.get(TENANT, path, &params));
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.text()
}

fn sql(client: &Client, statement: &str) -> String {
    let reply = wait(client.get(TENANT, "/api/sql", &[("query", statement)]));
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.text()
}

/// Returns the figures of the last query in `system.queries`, worded as in a plan.
fn logged(client: &Client) -> String {
    sql(
        client,
        "SELECT concat('Object store: ', requests, ' requests, ', bytes_read, ' bytes') AS cost \
         FROM system.queries ORDER BY time DESC LIMIT 1",
    )
}

#[test]
fn a_cold_query_reports_every_read_that_the_bucket_counts() {
    // The last round is not indexed, and has late and resent spans, so planning reads blocks.
    let mut shop = BucketServer::start(serde_json::json!({}));
    (0..3).for_each(|_| shop.index_round());
    shop.flush_round();
    shop.server.stop();
    let served = StoreMetrics::new(&Default::default()).unwrap();
    let store = Arc::new(MeteredStore::local(shop.store.clone(), served.clone()));
    let bucket = wait(Bucket::serve(store, Rules::default())).unwrap();
    let totals = || (served.requests("GET") + served.requests("HEAD"), served.read_bytes());

    let check = |ask: &dyn Fn(&Client) -> String, expected: &[&str]| {
        let mut failures = Vec::new();
        // The bucket also counts the polls of the process, and one may coincide with the query.
        while failures.len() < 4 {
            let server = start_on(&bucket, without_compactor());
            logged(server.client());
            let before = totals();
            let response = ask(server.client());
            let (requests, bytes) = (totals().0 - before.0, totals().1 - before.1);
            let reported = [response, logged(server.client())].concat();
            let is_reported = |text: &&str| {
                let text = text.replace("REQUESTS", &requests.to_string());
                reported.contains(&text.replace("BYTES", &bytes.to_string()))
            };
            if bytes > 0 && expected.iter().all(is_reported) {
                return;
            }
            failures.push(format!("{requests} requests, {bytes} bytes: {reported}"));
        }
        panic!("{expected:?}: {failures:#?}");
    };
    let (total, inspected) =
        ("Object store: REQUESTS requests, BYTES bytes", r#""inspectedBytes":"BYTES""#);
    for query in [SEARCH, METRICS] {
        check(&|it| get(it, query, &[]), &[total, inspected]);
        check(&|it| get(it, query, &[("explain", "analyze")]), &[total]);
    }
    check(&|it| get(it, ("/api/v2/search/tags", "{ name = `late` }"), &[]), &[inspected]);
    check(&|it| get(it, ("/api/v2/traces/bb8", ""), &[]), &[inspected]);
    for statement in
        [r#"SELECT "span.round", count(*) FROM spans GROUP BY 1"#, "SELECT count(*) FROM traces"]
    {
        check(&|it| sql(it, statement), &[total]);
    }
}
