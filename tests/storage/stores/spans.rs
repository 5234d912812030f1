//! Numbered spans, for tests that only count them, and the settings of processes on a bucket.

use serde_json::{Value, json};
use skein_bucket::s3::Bucket;
use skein_proto::otlp::trace::v1::Span;

use crate::support::{
    harness::{
        Client, Compression, PATIENCE, Refused, TIMER_SPEEDUP, Transport, merge, until, wait,
    },
    otlp,
};

/// A window with all numbered spans.
pub const WINDOW: [(&str, &str); 2] = [("start", "1699999200"), ("end", "1700002800")];

/// Returns the settings of a process that keeps its log and its blocks in `bucket`.
pub fn on_bucket(bucket: &Bucket, overlay: Value) -> Value {
    on_s3(bucket.s3(), overlay)
}

/// Works like [`on_bucket`], for any server.
pub fn on_s3(mut s3: Value, overlay: Value) -> Value {
    merge(
        &mut s3,
        json!({ "access_key": "test", "secret_key": "test-secret", "hedge_requests_up_to": 1 }),
    );
    let mut settings = json!({
        "multitenancy_enabled": true,
        "storage": { "trace": { "backend": "s3", "s3": s3 } },
        "ingester": { "log": { "backend": "store" } },
        "cluster": { "timer_speedup": TIMER_SPEEDUP },
    });
    merge(&mut settings, overlay);
    settings
}

/// Returns spans that are a trace each.
pub fn spans(numbers: impl IntoIterator<Item = usize>) -> Vec<Span> {
    let span = |number: usize| {
        let start_unix_nano = 1_700_000_000_000_000_000 + number as u64;
        otlp::span((number as u128 + 1).to_be_bytes(), 1, 0, "work", start_unix_nano, 1000)
    };
    numbers.into_iter().map(span).collect()
}

/// Sends spans once.
pub async fn try_send(client: &Client, tenant: &str, spans: Vec<Span>) -> Result<(), Refused> {
    let request = otlp::request("shop", spans);
    client.send(Transport::HttpProtobuf, Compression::None, tenant, &request).await
}

/// Sends spans until they are acknowledged.
pub fn send(client: &Client, tenant: &str, numbers: impl IntoIterator<Item = usize>) {
    let spans = spans(numbers);
    until("an acknowledgement", PATIENCE, || match wait(try_send(client, tenant, spans.clone())) {
        Err(refused) if !refused.retryable => panic!("{refused:?}"),
        sent => sent.is_ok(),
    });
}

/// Returns the first answer that does not say "unavailable".
pub fn ask(client: &Client, tenant: &str, path: &str, params: &[(&str, &str)]) -> Value {
    let mut answer = None;
    until("an answer", PATIENCE, || {
        let reply = wait(client.get(tenant, path, params));
        assert!(matches!(reply.status, 200 | 503), "{path} {params:?}: {}", reply.text());
        answer = (reply.status == 200).then(|| reply.json());
        answer.is_some()
    });
    answer.unwrap()
}

/// Counts the spans of a tenant with a metrics query.
pub fn count(client: &Client, tenant: &str) -> usize {
    let params = [WINDOW[0], WINDOW[1], ("q", "{ } | count_over_time()"), ("step", "1h")];
    let answer = ask(client, tenant, "/api/metrics/query_range", &params);
    let samples = answer["series"][0]["samples"].as_array().into_iter().flatten();
    samples.filter_map(|sample| sample["value"].as_f64()).sum::<f64>() as usize
}
