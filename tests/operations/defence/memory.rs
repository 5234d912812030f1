//! The process stays within its memory, whatever senders and the store do.

use std::time::{Duration, Instant};

use futures::{StreamExt, future::join_all, stream};
use rand::{Rng, SeedableRng, rngs::SmallRng};
use serde_json::{Value, json};
use skein_bucket::s3::{Bucket, Faults, Rules};
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;

use crate::support::{
    harness::{Client, Compression, PATIENCE, Server, Transport, merge, tests_dir, wait},
    otlp::{self, attribute, text},
};

const LIMIT: u64 = 512 << 20;
const START: u64 = 1_700_000_000_000_000_000;
/// A request with this many spans has a megabyte.
const SPANS: u64 = 500;

fn with_memory(bytes: u64) -> Value {
    json!({ "memory": { "limit_bytes": bytes } })
}

/// Returns a request whose spans have 2 kB of text that no dictionary can shorten.
fn request(number: u64, spans: u64) -> ExportTraceServiceRequest {
    let mut random = SmallRng::seed_from_u64(number);
    let mut letters = || (random.next_u64() & 0x1F1F_1F1F_1F1F_1F1F) | 0x4040_4040_4040_4040;
    let span = |at: u64| {
        let trace = (u128::from(number + 1) << 64) | u128::from(at / 10);
        let mut span = otlp::span(trace.to_be_bytes(), at + 1, 0, "work", START + number, 1_000);
        let mut words = [[0; 8]; 245];
        words.iter_mut().for_each(|word| *word = letters().to_le_bytes());
        let body = str::from_utf8(words.as_flattened()).unwrap();
        span.attributes = vec![attribute("body", text(body))];
        span
    };
    otlp::request("shop", (0..spans).map(span).collect())
}

/// Sends a request until it is acknowledged, as a collector does.
async fn deliver(client: &Client, tenant: &str, number: u64, spans: u64) {
    let transport = [Transport::HttpProtobuf, Transport::Grpc][number as usize % 2];
    let (request, deadline) = (request(number, spans), Instant::now() + 2 * PATIENCE);
    while let Err(refused) = client.send(transport, Compression::None, tenant, &request).await {
        assert!(refused.retryable && Instant::now() < deadline, "{refused:?}");
        tokio::time::sleep(Duration::from_millis(rand::random_range(100..3000))).await;
    }
}

/// Sends `megabytes` for each of the tenants, which take turns.
fn send_all(client: &Client, tenants: u64, megabytes: u64) {
    let send = |number: u64| async move {
        deliver(client, &format!("t{}", number % tenants), number, SPANS).await;
    };
    wait(stream::iter(0..tenants * megabytes).for_each_concurrent(16, send));
}

fn count(client: &Client, tenant: &str) -> u64 {
    let reply = wait(client.get(tenant, "/api/sql", &[("query", "SELECT count(*) n FROM spans")]));
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()[0]["n"].as_u64().unwrap()
}

fn assert_within_limit(server: &Server, when: &str) {
    let peak = server.peak_bytes();
    println!("{when}: peak of {} MiB", peak >> 20);
    assert!(peak < LIMIT, "{when}: {} MiB", peak >> 20);
}

#[test]
fn the_shares_are_those_of_the_manual() {
    let manual = std::fs::read_to_string(tests_dir().join("../docs/concepts/memory.md")).unwrap();
    let server = Server::start(with_memory(LIMIT));
    assert_eq!(server.client().metric("skein_memory_limit_bytes"), Some(LIMIT as f64));
    for (part, metric) in [
        ("| live spans | 1/", "skein_ingester_memory_limit_bytes"),
        ("| queries | 1/", "skein_engine_memory_limit_bytes"),
    ] {
        let (_, rest) = manual.split_once(part).expect(part);
        let divisor: u64 = rest.split(' ').next().unwrap().parse().unwrap();
        assert_eq!(server.client().metric(metric), Some((LIMIT / divisor) as f64), "{part}");
    }
    // By the manual's rule, 512 MiB keep 44 MB live: 40 requests of 1.07 MB, but not 44.
    assert!(manual.contains("12 × the bytes that should stay live"));
    let cuts = || server.client().metric("skein_ingester_early_cuts_total");
    send_all(server.client(), 4, 10);
    assert_eq!(cuts(), None);
    // Earlier numbers would repeat their text, which takes no memory again.
    for number in 40..44 {
        wait(deliver(server.client(), &format!("t{}", number % 4), number, SPANS));
    }
    assert!(cuts() >= Some(1.0));
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn twenty_tenants_send_five_times_the_memory() {
        let mut server = Server::start(with_memory(LIMIT));
        send_all(server.client(), 20, 120);
        assert_eq!(count(server.client(), "t0"), 120 * SPANS);
        assert_within_limit(&server, "2.4 GB of twenty tenants");
        server.kill();
        server.restart();
        for tenant in 0..20 {
            assert_eq!(count(server.client(), &format!("t{tenant}")), 120 * SPANS);
        }
        assert_within_limit(&server, "the restart after 2.4 GB");
    }

    #[test]
    fn a_log_that_is_larger_than_the_memory_is_replayed() {
        let mut server = Server::start(json!({}));
        send_all(server.client(), 2, 300);
        server.kill();
        server.configure(with_memory(LIMIT));
        for start in ["the first replay of 600 MB", "the second replay"] {
            server.restart();
            assert_eq!(["t0", "t1"].map(|tenant| count(server.client(), tenant)), [300 * SPANS; 2]);
            assert_within_limit(&server, start);
            server.kill();
        }
    }

    #[test]
    fn senders_wait_while_the_bucket_is_away() {
        let bucket = wait(Bucket::start(Rules::default())).unwrap();
        let mut s3 = bucket.s3();
        let access = json!({
            "access_key": "test", "secret_key": "test", "forcepathstyle": true, "region": "us-east-1",
        });
        merge(&mut s3, access);
        let server = Server::start(json!({
            "memory": { "limit_bytes": LIMIT },
            "ingester": { "max_block_bytes": 5_000_000 },
            "storage": { "trace": { "backend": "s3", "s3": s3 } },
        }));
        let client = server.client();
        bucket.fail(Faults { refused_percent: 100, ..Faults::default() });
        let mut sent = 0;
        let refused = loop {
            let request = request(sent, SPANS);
            match wait(client.send(Transport::HttpProtobuf, Compression::None, "t0", &request)) {
                Ok(()) => sent += 1,
                Err(refused) => break refused,
            }
            assert!(sent < 100, "more than the share of live spans was accepted");
        };
        assert!(refused.retryable && refused.reason.contains("memory.limit_bytes"), "{refused:?}");
        bucket.fail(Faults::default());
        wait(deliver(client, "t0", sent, SPANS));
        assert_eq!(count(client, "t0"), (sent + 1) * SPANS);
        assert_within_limit(&server, "the bucket away");
    }

    #[test]
    fn requests_that_arrive_together_are_larger_than_the_memory() {
        let server = Server::start(with_memory(LIMIT));
        let client = server.client();
        let send = |number: u64| async move {
            let transport = [Transport::HttpProtobuf, Transport::Grpc][number as usize % 2];
            client.send(transport, Compression::None, "t0", &request(number, 4 * SPANS)).await
        };
        let answers = wait(join_all((0..160).map(send)));
        let refusals: Vec<_> = answers.into_iter().filter_map(Result::err).collect();
        assert!(refusals.len() < 160 && refusals.iter().all(|it| it.retryable), "{refusals:?}");
        // A body of 20 MB passes too, although it fills the memory for requests.
        wait(deliver(client, "t0", 160, 20 * SPANS));
        assert_eq!(count(client, "t0"), (160 - refusals.len() as u64) * 4 * SPANS + 20 * SPANS);
        assert_within_limit(&server, "160 requests of 4 MB at once");
    }
}
