#![allow(clippy::unwrap_used)]
use prost::Message;
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{AnyValue, KeyValue, any_value::Value},
    trace::v1::{ResourceSpans, ScopeSpans, Span},
};

use super::*;
use crate::{
    log::disk::DiskLog,
    metrics::WalMetrics,
    wal::{Wal, WalSettings},
};

/// Returns a request with one span for each pair of a trace and a span id.
fn spans(ids: &[(u128, u64)]) -> Payload {
    let span = |(trace, span): &(u128, u64)| Span {
        trace_id: trace.to_be_bytes().to_vec(),
        span_id: span.to_be_bytes().to_vec(),
        ..Default::default()
    };
    let scope_spans =
        vec![ScopeSpans { spans: ids.iter().map(span).collect(), ..Default::default() }];
    let resource_spans = vec![ResourceSpans { scope_spans, ..Default::default() }];
    Payload::Otlp(ExportTraceServiceRequest { resource_spans }.encode_to_vec().into())
}

fn open(dir: &std::path::Path) -> TenantLive {
    let metrics = WalMetrics::new(&prometheus::Registry::new()).unwrap();
    let (wal, _) = Wal::open(WalSettings::new(dir), metrics).unwrap();
    let log = Arc::new(DiskLog::new(wal, "log".to_owned()));
    let metrics = LogRecordMetrics::new(&prometheus::Registry::new(), "ingestion").unwrap();
    TenantLive::new(TenantId::single(), log, LiveMemory::new(1 << 30), metrics, 1)
}

#[tokio::test]
async fn a_closing_head_block_gets_the_rest_of_its_traces() {
    let dir = tempfile::tempdir().unwrap();
    let live = open(dir.path());
    for entry in live.enter(spans(&[(1, 1), (2, 1)])).unwrap() {
        live.add(&entry, 1).unwrap();
    }
    let closing = live.begin_closing().unwrap();
    let entries = live.enter(spans(&[(3, 1), (1, 2), (3, 2), (2, 2)])).unwrap();
    let head_blocks: Vec<u64> = entries.iter().map(|entry| entry.head_block).collect();
    assert_eq!(head_blocks, [closing, closing + 1]);
    for entry in entries {
        live.add(&entry, 2).unwrap();
    }
    let closed = live.end_closing(Some(closing)).unwrap();
    let sealed = live.seal(closed).await.unwrap();
    assert_eq!((sealed.number, sealed.set.len()), (closing, 4), "traces 1 and 2 are whole");
    assert_eq!((live.size().open.spans, live.size().open.traces), (2, 1), "trace 3 is new");
    let [entry] = &live.enter(spans(&[(1, 3)])).unwrap()[..] else { panic!("one generation") };
    assert_eq!(entry.head_block, closing + 1, "a sealed generation gets nothing more");
}

#[tokio::test]
async fn a_closing_head_block_also_gets_the_traces_of_pushes_that_are_under_way() {
    let dir = tempfile::tempdir().unwrap();
    let live = open(dir.path());
    let arriving: Vec<Entry> =
        (1..=100).flat_map(|trace| live.enter(spans(&[(trace, 1)])).unwrap()).collect();
    let refused = live.enter(spans(&[(101, 1)])).unwrap();
    drop(refused);
    let closing = live.begin_closing().unwrap();
    let head_blocks = |ids: &[(u128, u64)]| -> Vec<u64> {
        live.enter(spans(ids)).unwrap().iter().map(|entry| entry.head_block).collect()
    };
    assert_eq!(head_blocks(&[(1, 2), (100, 2)]), [closing]);
    assert_eq!(head_blocks(&[(50, 2), (101, 2)]), [closing, closing + 1]);
    drop(arriving);
    assert_eq!(head_blocks(&[(102, 1)]), [closing + 1]);
}

#[tokio::test]
async fn a_head_block_is_sealed_after_its_last_push() {
    let dir = tempfile::tempdir().unwrap();
    let live = Arc::new(open(dir.path()));
    let late = live.enter(spans(&[(1, 1)])).unwrap();
    let number = live.begin_closing().unwrap();
    let closed = live.end_closing(Some(number)).unwrap();
    let sealing = tokio::spawn({
        let live = live.clone();
        async move { live.seal(closed).await }
    });
    tokio::task::yield_now().await;
    assert!(!sealing.is_finished(), "a push is under way");
    for entry in late {
        live.add(&entry, 1).unwrap();
    }
    assert_eq!(sealing.await.unwrap().unwrap().set.len(), 1);
}

#[test]
fn a_head_block_that_was_full_in_a_moment_closes_soon() {
    let longest = Duration::from_secs(10);
    assert_eq!(closing_time(Duration::from_millis(20), longest), Duration::from_millis(200));
    assert_eq!(closing_time(Duration::from_secs(5), longest), longest);
    assert_eq!(closing_time(Duration::from_secs(5), Duration::ZERO), Duration::ZERO);
}

#[test]
fn columns_and_the_chunks_of_queries_count_as_memory() {
    let attribute = |key: usize| KeyValue {
        key: key.to_string(),
        value: Some(AnyValue { value: Some(Value::IntValue(1)) }),
        ..Default::default()
    };
    let span = Span {
        trace_id: vec![1; 16],
        span_id: vec![1; 8],
        attributes: (0..100).map(attribute).collect(),
        ..Default::default()
    };
    let scope_spans = vec![ScopeSpans { spans: vec![span], ..Default::default() }];
    let resource_spans = vec![ResourceSpans { scope_spans, ..Default::default() }];
    let request = ExportTraceServiceRequest { resource_spans }.encode_to_vec();
    let dir = tempfile::tempdir().unwrap();
    let live = open(dir.path());
    let push = || {
        let entries = live.enter(Payload::Otlp(request.clone().into())).unwrap();
        live.add(&entries[0], 1).unwrap().size.memory_bytes
    };
    assert!(push() > 100 * 200, "an empty column takes 200 bytes");
    for _ in 0..50 {
        let taken = live.snapshot()[0].set.memory_bytes() as u64;
        assert!(push() >= taken, "{:?} < {taken}", live.size());
    }
}
