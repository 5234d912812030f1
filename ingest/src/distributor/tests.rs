//! Tests the limits of the distributor.

#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use async_trait::async_trait;
use bytes::Bytes;
use prometheus::Registry;

use super::*;

const SOURCE: Source = Source { receiver: "otlp/otlp_receiver", transport: "grpc" };

/// A sink that stores requests only while its gate is open.
struct Gate {
    open: Semaphore,
    kept: AtomicU64,
}

#[async_trait]
impl TraceSink for Gate {
    async fn push(
        &self,
        _tenant: &TenantId,
        _payload: Payload,
        _: SpanMetrics,
    ) -> Result<PushSummary> {
        drop(self.open.acquire().await.unwrap());
        self.kept.fetch_add(1, SeqCst);
        Ok(PushSummary { spans: 1, trace_runs: 1, ..PushSummary::default() })
    }
}

struct Fixture {
    distributor: Arc<Distributor>,
    sink: Arc<Gate>,
    metrics: Arc<Metrics>,
    millis: Arc<AtomicU64>,
}

fn fixture(limits: IngestionLimits, inflight_bytes_max: usize) -> Fixture {
    let sink = Arc::new(Gate { open: Semaphore::new(0), kept: AtomicU64::new(0) });
    let metrics = Arc::new(Metrics::new(&Registry::new()).unwrap());
    let millis = Arc::<AtomicU64>::default();
    let settings = DistributorSettings {
        inflight_bytes_max,
        inflight_wait: Duration::from_millis(20),
        ..DistributorSettings::default()
    };
    let clock: MonotonicClock = {
        let millis = millis.clone();
        Arc::new(move || Duration::from_millis(millis.load(SeqCst)))
    };
    let distributor = Arc::new(Distributor::new(
        sink.clone(),
        Arc::new(limits),
        metrics.clone(),
        settings,
        clock,
    ));
    Fixture { distributor, sink, metrics, millis }
}

impl Fixture {
    async fn push(&self, bytes: usize, spans: u64) -> Result<PushSummary> {
        push(&self.distributor, bytes, spans).await
    }

    /// Pushes a request with one span in a task of its own. Returns when the request is on its way
    /// to the sink.
    async fn spawn_push(&self, bytes: usize) -> tokio::task::JoinHandle<Result<PushSummary>> {
        let distributor = self.distributor.clone();
        let pushing = tokio::spawn(async move { push(&distributor, bytes, 1).await });
        while self.metrics.inflight_bytes.get() == 0 {
            tokio::task::yield_now().await;
        }
        pushing
    }
}

async fn push(distributor: &Distributor, bytes: usize, spans: u64) -> Result<PushSummary> {
    let payload = Payload::Otlp(Bytes::from(vec![0; bytes]));
    distributor.push(SOURCE, &TenantId::single(), payload, spans, SpanMetrics::Generate).await
}

#[tokio::test]
async fn accepted_request_is_counted_everywhere() {
    let fixture = fixture(IngestionLimits::default(), 100);
    fixture.sink.open.add_permits(1);
    assert_eq!(fixture.push(10, 3).await.unwrap().spans, 1);
    let (metrics, tenant) = (&fixture.metrics, TenantId::single());
    assert_eq!(metrics.ingress_bytes(&tenant).get(), 10);
    assert_eq!(metrics.bytes_received(&tenant).get(), 10);
    assert_eq!(metrics.spans_received(&tenant).get(), 3);
    assert_eq!(metrics.accepted_spans(SOURCE.receiver, SOURCE.transport).get(), 3);
    assert_eq!(metrics.refused_spans(SOURCE.receiver, SOURCE.transport).get(), 0);
    assert_eq!(metrics.push_duration_seconds.get_sample_count(), 1);
    assert_eq!(metrics.traces_per_batch.get_sample_count(), 1);
    assert_eq!(metrics.inflight_bytes.get(), 0);
}

#[tokio::test]
async fn request_without_spans_does_not_reach_the_sink() {
    let fixture = fixture(
        IngestionLimits { rate_limit_bytes: 0, burst_size_bytes: 0, ..IngestionLimits::default() },
        100,
    );
    assert_eq!(fixture.push(10, 0).await.unwrap(), PushSummary::default());
    assert_eq!(fixture.sink.kept.load(SeqCst), 0);
    assert_eq!(fixture.metrics.ingress_bytes(&TenantId::single()).get(), 10);
}

#[tokio::test]
async fn rate_limit_refuses_and_recovers_with_tempo_s_words() {
    let fixture = fixture(
        IngestionLimits {
            rate_limit_bytes: 10,
            burst_size_bytes: 20,
            ..IngestionLimits::default()
        },
        100,
    );
    fixture.sink.open.add_permits(2);
    fixture.push(20, 1).await.unwrap();
    let error = fixture.push(5, 7).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Exhausted);
    assert_eq!(
        error.message(),
        "RATE_LIMITED: ingestion rate limit (local: 10 bytes/s, global: 0 bytes/s, burst: 20 bytes) exceeded while adding 5 bytes for user \
             single-tenant. consider increasing the limit or reducing ingestion rate. (ingestion.rate_limit_bytes in the overrides)"
    );
    assert_eq!(fixture.metrics.discarded_spans("rate_limited", &TenantId::single()).get(), 7);
    assert_eq!(
        fixture.metrics.spans_received(&TenantId::single()).get(),
        1,
        "counted after the limit"
    );
    let above_burst = fixture.push(21, 1).await.unwrap_err();
    assert_eq!(above_burst.kind(), ErrorKind::Invalid, "sending it again cannot help");
    assert_eq!(
        above_burst.message(),
        "RATE_LIMITED: batch size (21 bytes) exceeds ingestion limit (local: 10 bytes/s, global: 0 bytes/s, burst: 20 bytes) while adding 21 bytes \
             for user single-tenant. Send smaller batches, or raise ingestion.burst_size_bytes in the overrides."
    );
    fixture.millis.store(500, SeqCst);
    fixture.push(5, 1).await.unwrap();
}

#[tokio::test]
async fn bytes_in_flight_are_bounded() {
    let fixture = fixture(IngestionLimits::default(), 100);
    let first = fixture.spawn_push(1000).await;
    let error = fixture.push(1, 2).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Exhausted);
    assert!(error.message().contains("limit 100"), "{error}");
    assert_eq!(fixture.metrics.refused_spans(SOURCE.receiver, SOURCE.transport).get(), 2);
    fixture.sink.open.add_permits(1);
    first.await.unwrap().unwrap();
    fixture.push(1, 1).await.unwrap();
}

#[tokio::test]
async fn request_goes_on_when_its_client_leaves() {
    let fixture = fixture(IngestionLimits::default(), 100);
    let client = fixture.spawn_push(10).await;
    client.abort();
    assert!(client.await.unwrap_err().is_cancelled());
    fixture.sink.open.add_permits(1);
    while fixture.metrics.inflight_bytes.get() > 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(fixture.sink.kept.load(SeqCst), 1);
}

#[test]
fn retry_info_is_sent_only_if_it_is_enabled() {
    let retry_after = |enabled, error: Error| {
        let limits = IngestionLimits { retry_info_enabled: enabled, ..IngestionLimits::default() };
        fixture(limits, 1).distributor.retry_after(&TenantId::single(), &error)
    };
    assert_eq!(retry_after(true, Error::exhausted("")), Some(Duration::from_secs(5)));
    assert_eq!(retry_after(false, Error::exhausted("")), None);
    assert_eq!(retry_after(true, Error::unavailable("")), None);
}

#[tokio::test]
async fn backpressure_is_retryable_and_uses_none_of_the_rate() {
    let limits = IngestionLimits {
        rate_limit_bytes: 0,
        burst_size_bytes: 200,
        retry_info_enabled: false,
        ..IngestionLimits::default()
    };
    let fixture = fixture(limits, 100);
    let first = fixture.spawn_push(100).await;
    for _ in 0..2 {
        assert_eq!(fixture.push(100, 1).await.unwrap_err().kind(), ErrorKind::Unavailable);
    }
    fixture.sink.open.add_permits(1);
    first.await.unwrap().unwrap();
    fixture.push(100, 1).await.unwrap();
    assert_eq!(fixture.push(1, 1).await.unwrap_err().kind(), ErrorKind::Exhausted);
}
