//! A takeover and a stop are short, whatever the age of the log. A store in trouble stops a log no
//! longer than it must.

mod rounds;

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use futures::future::join_all;
use serde_json::{Value, json};
use skein_bucket::s3::{Bucket, Rules};

use self::rounds::Rounds;
use crate::{
    storage::stores::{
        spans::{count, on_bucket, send, spans, try_send},
        start_bucket,
    },
    support::harness::{PATIENCE, Server, until, wait},
    support::old_log::{RECORDS, SEGMENTS, SEGMENTS_OF_HALF_AN_HOUR, leave_log},
};

const TENANTS: usize = 200;
const TAKEN_OVER: &str = "took over a WAL";

fn tenant(number: usize) -> String {
    format!("tenant-{}", number % TENANTS)
}

fn settings(bucket: &Bucket) -> Value {
    let overlay =
        json!({ "compactor": { "disabled": true }, "ingester": { "log": { "linger": "0s" } } });
    on_bucket(bucket, overlay)
}

fn segments(bucket: &Bucket) -> Vec<String> {
    bucket.objects().into_iter().filter(|key| key.starts_with(SEGMENTS)).collect()
}

fn is_write_of_log(request: &str) -> bool {
    request.strip_prefix("PUT ").is_some_and(|key| key.starts_with(SEGMENTS))
}

fn is_write_of_marker(request: &str) -> bool {
    request.starts_with("PUT @catalog/new/")
}

fn assert_chain(what: &str, rounds: &[Vec<String>], length_max: usize) {
    let requests: usize = rounds.iter().map(Vec::len).sum();
    println!("{what}: {requests} requests, {} in a row", rounds.len());
    let shown: Vec<_> = rounds.iter().map(|all| format!("{} × {}", all.len(), all[0])).collect();
    assert!(rounds.len() <= length_max, "{what}:\n{}", shown.join("\n"));
}

/// The writer has died after it wrote a block and removed one of two segments. A block of the other
/// segment alone would replace the whole one.
#[test]
fn a_taken_log_writes_no_block_while_its_tenant_cannot_be_listed() {
    let [first, second] = [(); 2].map(|()| start_bucket(Rules::default()));
    let (writer, taker) = (Server::start(settings(&first)), Server::start(settings(&second)));
    second.intercept(|request| async move { request.contains("prefix=shop").then_some(403) });
    let copy = |key: &String| second.set_object(key, first.object(key));
    send(writer.client(), "shop", [0]);
    segments(&first).iter().for_each(copy);
    send(writer.client(), "shop", [1]);
    writer.client().flush();
    for folder in ["shop/", RECORDS] {
        first.objects().iter().filter(|key| key.starts_with(folder)).for_each(copy);
    }
    until("the takeover", PATIENCE, || {
        [TAKEN_OVER, "wait until listing succeeds"].iter().any(|it| taker.log().contains(it))
    });
    // The waiting log must not hold up the next one, or the blocks of other tenants.
    leave_log(&second, "later", std::iter::once(("cart".to_owned(), spans([0]))));
    let is_meta = |key: &String| key.starts_with("cart/") && key.ends_with("/meta.json");
    until("a block of another tenant", PATIENCE, || second.objects().iter().any(is_meta));
    second.intercept(|_| async { None });
    until("the end of both logs", PATIENCE, || taker.log().matches(TAKEN_OVER).count() == 2);
    assert_eq!(["shop", "cart"].map(|tenant| count(taker.client(), tenant)), [2, 1]);
}

/// The same, but the listing works and misses the block, because it has no marker.
#[test]
fn a_taken_log_does_not_replace_a_block_without_a_marker() {
    let [first, second] = [(); 2].map(|()| start_bucket(Rules::default()));
    let indexing = json!({ "ingester": { "log": { "linger": "0s" } } });
    let mut writer = Server::start(on_bucket(&first, indexing));
    let copy = |key: &String| second.set_object(key, first.object(key));
    send(writer.client(), "shop", [0]);
    writer.client().run_indexing();
    send(writer.client(), "shop", [1]);
    let early_segments = segments(&first);
    send(writer.client(), "shop", [2]);
    segments(&first).iter().filter(|key| !early_segments.contains(key)).for_each(copy);
    first.objects().iter().filter(|key| key.starts_with("@catalog/")).for_each(copy);
    writer.client().flush();
    for folder in ["shop/", RECORDS] {
        first.objects().iter().filter(|key| key.starts_with(folder)).for_each(copy);
    }
    // A folder that fits into one page of a listing would be compared with the root anyway.
    for number in 0..1_000 {
        second.set_object(&format!("shop/0-{number}"), Some("".into()));
    }
    writer.kill();
    let taker = Server::start(settings(&second));
    until("the takeover", PATIENCE, || taker.log().contains(TAKEN_OVER));
    drop(taker);
    second.set_object("@catalog/roots/shop", None);
    assert_eq!(count(Server::start(settings(&second)).client(), "shop"), 3);
}

#[test]
fn a_block_waits_for_a_marker_that_is_refused_for_a_while() {
    let bucket = start_bucket(Rules::default());
    let server = Server::start(settings(&bucket));
    let metas = || bucket.objects().iter().filter(|key| key.ends_with("/meta.json")).count();
    bucket.intercept(|request| async move { is_write_of_marker(&request).then_some(403) });
    send(server.client(), "shop", [0]);
    std::thread::scope(|scope| {
        scope.spawn(|| server.client().flush());
        until("the refusal", PATIENCE, || {
            server.log().contains("failed to write the new-block marker; allow")
        });
        assert_eq!((metas(), count(server.client(), "shop")), (0, 1));
        bucket.intercept(|_| async { None });
    });
    assert_eq!(metas(), 1);
    assert!(bucket.objects().iter().any(|key| key.starts_with("@catalog/new/shop/")));
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn blocks_go_without_markers_if_the_policy_never_allows_them() {
        let bucket = start_bucket(Rules::default());
        bucket.intercept(|request| async move { is_write_of_marker(&request).then_some(403) });
        let server = Server::start(settings(&bucket));
        send(server.client(), "shop", [0]);
        server.client().flush();
        assert!(server.log().contains("find the block only by listing"));
        assert!(bucket.objects().iter().any(|key| key.ends_with("/meta.json")));
    }

    #[test]
    fn hanging_writes_are_given_up_and_make_the_process_unready() {
        let bucket = start_bucket(Rules::default());
        let server = Server::start(settings(&bucket));
        let client = server.client();
        bucket.intercept(|request| async move {
            if is_write_of_log(&request) { pending().await } else { None }
        });
        for _ in 0..4 {
            assert!(wait(try_send(client, "t", spans([0]))).unwrap_err().retryable);
        }
        let ready = || wait(client.get("", "/ready", &[]));
        until("/ready to fail", PATIENCE, || ready().status == 503);
        assert!(ready().text().contains("cannot store spans"), "{}", ready().text());
        // The writes that hang are never answered, and no sender comes while the process is not ready.
        bucket.intercept(|_| async { None });
        until("/ready to succeed", PATIENCE, || ready().status == 200);
        send(client, "t", [0]);
        assert_eq!(count(client, "t"), 1);
    }
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn half_an_hour_of_log_is_taken_over_with_150_requests_in_a_row() {
        let rounds = Rounds::start();
        let bucket = &rounds.bucket;
        let server = Server::start(settings(bucket));
        // The taker must list these tenants too, although the log has no spans of most of them.
        for number in 0..1000 {
            bucket.set_object(&format!("tenant-{number}/notes"), Some("x".into()));
        }
        let requests =
            (0..SEGMENTS_OF_HALF_AN_HOUR).map(|number| (tenant(number), spans([number])));
        let leave = || leave_log(bucket, "old", requests);
        let chain = rounds.of(server.pid(), leave, || server.log().contains(TAKEN_OVER));
        assert_chain("a takeover", &chain, 150);
        assert_eq!(segments(bucket).len(), 0);
        for tenant in (0..TENANTS).map(tenant) {
            assert_eq!(
                count(server.client(), &tenant),
                SEGMENTS_OF_HALF_AN_HOUR / TENANTS,
                "{tenant}"
            );
        }
    }

    #[test]
    fn a_stop_with_half_an_hour_of_log_has_50_requests_in_a_row() {
        let rounds = Rounds::start();
        let bucket = &rounds.bucket;
        let mut server = Server::start(settings(bucket));
        // Requests that come at the same time may share a segment.
        let sent = AtomicUsize::new(0);
        let written = Arc::new(AtomicUsize::new(0));
        let counter = written.clone();
        bucket.intercept(move |request| {
            counter.fetch_add(is_write_of_log(&request).into(), SeqCst);
            async { None }
        });
        wait(join_all((0..3).map(|_| async {
            while written.load(SeqCst) < SEGMENTS_OF_HALF_AN_HOUR {
                let number = sent.fetch_add(1, SeqCst);
                while let Err(refused) =
                    try_send(server.client(), &tenant(number), spans([number])).await
                {
                    assert!(refused.reason.starts_with("503"), "{refused:?}");
                }
            }
        })));
        assert!(segments(bucket).len() >= SEGMENTS_OF_HALF_AN_HOUR);
        let stop =
            || drop(wait(server.client().request("POST", "/shutdown", &[], &[], Vec::new())));
        let chain = rounds.of(server.pid(), stop, || server.log().contains(" stopped"));
        assert_chain("a stop", &chain, 50);
        assert!(server.wait_for_exit().success());
        assert_eq!(segments(bucket).len(), 0);
        server.restart();
        let found: usize = (0..TENANTS).map(|number| count(server.client(), &tenant(number))).sum();
        assert_eq!(found, sent.load(SeqCst));
    }
}
