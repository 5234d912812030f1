//! A lifecycle rule moves old objects to a storage class without instant access.

use serde_json::json;
use skein_bucket::s3::Rules;

use super::{
    spans::{WINDOW, ask, count, on_bucket, send, spans, try_send},
    start_bucket,
};
use crate::support::harness::{PATIENCE, Server, until, wait};

#[test]
fn archived_objects_fail_only_the_queries_that_need_them() {
    let bucket = start_bucket(Rules::default());
    let uncached = json!({ "storage": { "trace": { "disk_cache": { "max_bytes": 0 } } } });
    let mut server = Server::start(on_bucket(&bucket, uncached));
    send(server.client(), "shop", 0..3);
    server.client().run_indexing();
    server.stop();
    let is_old = |key: &String| key.starts_with("shop/") || key.starts_with("@catalog/periods/");
    bucket.set_archived(bucket.objects().into_iter().filter(is_old));
    server.restart();

    let mut new = spans([3]);
    new[0].start_time_unix_nano = 1_700_500_001_000_000_000;
    new[0].end_time_unix_nano = 1_700_500_002_000_000_000;
    wait(try_send(server.client(), "shop", new)).unwrap();
    for _ in 0..2 {
        let recent = [("q", "{ }"), ("start", "1700500000"), ("end", "1700500900")];
        let found = ask(server.client(), "shop", "/api/search", &recent);
        assert_eq!(found["traces"].as_array().map(Vec::len), Some(1), "{found}");
        server.client().run_indexing();
    }
    let old =
        wait(server.client().get("shop", "/api/search", &[("q", "{ }"), WINDOW[0], WINDOW[1]]));
    assert!(old.status >= 500 && old.text().contains("GLACIER"), "{}", old.text());

    bucket.set_archived([]);
    assert_eq!(count(server.client(), "shop"), 3, "the failure is not remembered");
    server.stop();
    server.restart();
    assert_eq!(count(server.client(), "shop"), 3);
}

#[test]
fn an_archived_meta_of_an_unindexed_block_fails_only_its_time_range() {
    let bucket = start_bucket(Rules::default());
    let mut server =
        Server::start(on_bucket(&bucket, json!({ "compactor": { "disabled": true } })));
    send(server.client(), "shop", 0..3);
    server.client().flush();
    server.stop();
    bucket.set_archived(bucket.objects().into_iter().filter(|key| key.ends_with("/meta.json")));
    server.restart();

    let recent = [("q", "{ }"), ("start", "1700500000"), ("end", "1700500900")];
    let recent = wait(server.client().get("shop", "/api/search", &recent));
    assert_eq!(recent.status, 200, "{}", recent.text());
    let old =
        wait(server.client().get("shop", "/api/search", &[("q", "{ }"), WINDOW[0], WINDOW[1]]));
    assert!(old.status >= 500 && old.text().contains("meta.json"), "{}", old.text());
    bucket.set_archived([]);
    // Failed queries have the blocks listed again, but not without a break.
    until("the block", PATIENCE, || {
        let all = [("q", "{ }"), WINDOW[0], WINDOW[1]];
        wait(server.client().get("shop", "/api/search", &all)).status == 200
    });
    assert_eq!(count(server.client(), "shop"), 3);
}
