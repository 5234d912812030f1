#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, sync::Arc};

use arrow::{array::UInt32Array, compute::take_record_batch};
use object_store::memory::InMemory;
use prost::Message;
use skein_base::tenant::TenantId;
use skein_blocks::{
    native::{put::put_block, writer::write_block},
    open_block::OpenBlock,
};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{
        AnyValue, ArrayValue, InstrumentationScope, KeyValue, KeyValueList, any_value::Value,
    },
    resource::v1::Resource,
    trace::v1::{ResourceSpans, ScopeSpans, Span, Status, span},
};
use skein_spans::{
    BlockId,
    builder::SpanBuilder,
    gather::OrderedSpans,
    otlp::{assemble::TraceAssembler, decode::*},
    schema::ColumnPolicy,
    set::SpanSet,
};
use skein_testkit::{
    effort::sample_or_all,
    memory::unlimited_pool,
    random::{Random, fuzz_rounds, seed},
};

use crate::{MemorySource, SourceRef, split::merge_traces, stats::ScanMetrics};

mod divide;

fn random_text(random: &mut Random) -> String {
    match random.below(8) {
        0 => String::new(),
        1 => "x".repeat(random.below(3000) as usize),
        2 => format!("v{}", random.bits()),
        3 => "é€𝄞\u{0}\n\"".into(),
        _ => format!("value-{}", random.below(5)),
    }
}

fn random_number(random: &mut Random) -> u64 {
    match random.below(6) {
        0 => 0,
        1 => u64::MAX,
        2 => 1 << 63,
        3 => random.bits(),
        _ => random.below(1000),
    }
}

fn random_value(random: &mut Random, depth: u32) -> Option<AnyValue> {
    let value = match random.below(if depth > 3 { 7 } else { 10 }) {
        0 | 1 => Some(Value::StringValue(random_text(random))),
        2 => Some(Value::BoolValue(random.one_in(2))),
        3 => Some(Value::IntValue(random_number(random) as i64)),
        4 => Some(Value::DoubleValue(f64::from_bits(random_number(random)))),
        5 => Some(Value::BytesValue(random.list(9, |r| r.bits() as u8))),
        6 => None,
        7 => Some(Value::ArrayValue(ArrayValue {
            values: random
                .list(3, |r| AnyValue { value: random_value(r, depth + 1).and_then(|v| v.value) }),
        })),
        8 => Some(Value::KvlistValue(KeyValueList {
            values: random.list(3, |r| random_pair(r, depth + 1)),
        })),
        _ => return None,
    };
    Some(AnyValue { value })
}

fn random_pair(random: &mut Random, depth: u32) -> KeyValue {
    let key =
        if random.one_in(20) { random_text(random) } else { format!("key.{}", random.below(12)) };
    KeyValue { key, value: random_value(random, depth), ..Default::default() }
}

fn random_pairs(random: &mut Random, most: u64) -> Vec<KeyValue> {
    random.list(most, |r| random_pair(r, 0))
}

fn random_span(random: &mut Random) -> Span {
    let start = random_number(random);
    Span {
        trace_id: u128::from(1 + random.below(4)).to_be_bytes().to_vec(),
        span_id: (1 + random.below(9)).to_be_bytes().to_vec(),
        trace_state: random_text(random),
        parent_span_id: if random.one_in(3) {
            Vec::new()
        } else {
            random.below(9).to_be_bytes().to_vec()
        },
        flags: random_number(random) as u32,
        name: random_text(random),
        kind: random.below(9) as i32 - 2,
        start_time_unix_nano: start,
        end_time_unix_nano: if random.one_in(2) {
            start.wrapping_add(random.below(100))
        } else {
            random_number(random)
        },
        attributes: random_pairs(random, 8),
        dropped_attributes_count: random_number(random) as u32,
        events: random.list(3, |r| span::Event {
            time_unix_nano: random_number(r),
            name: random_text(r),
            attributes: random_pairs(r, 4),
            dropped_attributes_count: random_number(r) as u32,
        }),
        dropped_events_count: random_number(random) as u32,
        links: random.list(2, |r| span::Link {
            trace_id: r.list(16, |r| r.bits() as u8),
            span_id: if r.one_in(2) { vec![7; 8] } else { r.list(9, |r| r.bits() as u8) },
            trace_state: random_text(r),
            attributes: random_pairs(r, 3),
            dropped_attributes_count: random_number(r) as u32,
            flags: random_number(r) as u32,
        }),
        dropped_links_count: random_number(random) as u32,
        status: if random.one_in(3) {
            None
        } else {
            Some(Status { message: random_text(random), code: random.below(5) as i32 - 1 })
        },
    }
}

fn random_request(random: &mut Random) -> ExportTraceServiceRequest {
    let scope_spans = |r: &mut Random| ScopeSpans {
        scope: (!r.one_in(3)).then(|| InstrumentationScope {
            name: random_text(r),
            version: random_text(r),
            attributes: random_pairs(r, 3),
            dropped_attributes_count: random_number(r) as u32,
        }),
        spans: r.list(6, random_span),
        schema_url: random_text(r),
    };
    let resource_spans = |r: &mut Random| ResourceSpans {
        resource: (!r.one_in(3)).then(|| Resource {
            attributes: random_pairs(r, 4),
            dropped_attributes_count: random_number(r) as u32,
            ..Default::default()
        }),
        scope_spans: r.list(3, scope_spans),
        schema_url: random_text(r),
    };
    ExportTraceServiceRequest { resource_spans: random.list(3, resource_spans) }
}

/// Returns every distinct span with its resource and scope as text, each with the count 1. The
/// order of attributes does not matter.
fn spans_of(resource_spans: &[ResourceSpans]) -> BTreeMap<String, usize> {
    let sorted = |pairs: &[KeyValue]| {
        let mut pairs: Vec<String> =
            pairs.iter().map(|pair| format!("{:?}", pair.encode_to_vec())).collect();
        pairs.sort();
        pairs
    };
    let mut spans = BTreeMap::new();
    for rs in resource_spans {
        for ss in &rs.scope_spans {
            for span in &ss.spans {
                let attributes = sorted(&span.attributes);
                let events: Vec<_> = span
                    .events
                    .iter()
                    .map(|e| {
                        (
                            e.time_unix_nano,
                            &e.name,
                            sorted(&e.attributes),
                            e.dropped_attributes_count,
                        )
                    })
                    .collect();
                let bare = Span { attributes: Vec::new(), events: Vec::new(), ..span.clone() };
                let shared = (&rs.resource, &rs.schema_url, &ss.scope, &ss.schema_url);
                spans.insert(format!("{bare:?} {attributes:?} {events:?} {shared:?}"), 1);
            }
        }
    }
    spans
}

fn source(set: SpanSet) -> SourceRef {
    Arc::new(MemorySource::new(set))
}

async fn block(set: SpanSet) -> SourceRef {
    let policy = ColumnPolicy { rows_per_mille_min: 200, columns_max: 5 };
    let objects = write_block(&OrderedSpans::of(set, policy)).unwrap();
    let store = Arc::new(InMemory::new());
    let meta = put_block(&*store, &TenantId::single(), BlockId::random(), objects).await.unwrap();
    Arc::new(OpenBlock::open(store, Arc::new(meta)).await.unwrap())
}

async fn read_all(source: &SourceRef) -> Vec<ResourceSpans> {
    let mut assembler = TraceAssembler::default();
    let (columns, events) = (source.schema().columns(), source.schema().event_columns());
    for group in 0..source.row_groups().len() {
        let batch =
            source.read(group, &columns, &events, None, &ScanMetrics::default()).await.unwrap();
        assembler
            .add(&batch, 0..batch.num_rows(), source.schema(), source.resources(), source.scopes())
            .unwrap();
    }
    assembler.finish()
}

/// Checks that reading some rows of `source` gives these rows of the whole row group. The rows need
/// not be whole traces.
async fn check_reads_of_rows(source: &SourceRef, random: &mut Random) {
    let (columns, events) = (source.schema().columns(), source.schema().event_columns());
    let metrics = ScanMetrics::default();
    for group in 0..source.row_groups().len() {
        let all = source.read(group, &columns, &events, None, &metrics).await.unwrap();
        let rows: Vec<u32> = (0..all.num_rows() as u32).filter(|_| random.one_in(4)).collect();
        let runs = rows.chunk_by(|row, next| row + 1 == *next);
        let ranges: Vec<_> = runs.map(|run| run[0] as usize..run[0] as usize + run.len()).collect();
        let found = source.read(group, &columns, &events, Some(&ranges), &metrics).await.unwrap();
        let expected = take_record_batch(&all, &UInt32Array::from(rows)).unwrap();
        assert_eq!(found, expected, "rows {ranges:?}");
    }
}

#[tokio::test]
async fn sent_spans_come_back_from_memory_blocks_and_merged_blocks() {
    let mut random = Random::new(0x5eed);
    for case in fuzz_rounds(sample_or_all(20, 60)) {
        let requests: Vec<ExportTraceServiceRequest> =
            (0..1 + random.below(3)).map(|_| random_request(&mut random)).collect();
        let sent: Vec<ResourceSpans> =
            requests.iter().flat_map(|request| request.resource_spans.clone()).collect();
        let mut builder = SpanBuilder::default();

        let mut blocks = Vec::new();
        for request in &requests {
            let bytes = request.encode_to_vec();
            let summary = check(&bytes).unwrap();
            assert_eq!(
                summary.spans as usize,
                request
                    .resource_spans
                    .iter()
                    .flat_map(|rs| &rs.scope_spans)
                    .map(|ss| ss.spans.len())
                    .sum::<usize>()
            );
            decode(&bytes, &mut builder).unwrap();
            let mut alone = SpanBuilder::default();
            decode(&bytes, &mut alone).unwrap();
            if !alone.is_empty() {
                blocks.push(block(alone.snapshot()).await);
            }
            if random.one_in(2) {
                drop(builder.snapshot());
            }
        }
        if builder.is_empty() {
            continue;
        }
        let expected = spans_of(&sent);
        let check = |place: &str, got: Vec<ResourceSpans>| {
            assert_eq!(spans_of(&got), expected, "case {case}, {place}")
        };
        check("memory", read_all(&source(builder.snapshot())).await);
        check("block", read_all(&block(builder.snapshot()).await).await);

        let ids = blocks.iter().flat_map(|block| block.traces().ids()).copied().collect();
        let merged =
            merge_traces(&ids, &blocks, &ScanMetrics::default(), &unlimited_pool()).await.unwrap();
        let together: SourceRef = merged.clone();
        check("merged blocks", read_all(&together).await);
        for source in [source(builder.snapshot()), together] {
            check_reads_of_rows(&source, &mut Random::new(case + 1)).await;
        }
        check("block of merged blocks", read_all(&block(merged.spans().set.clone()).await).await);
    }
}

#[tokio::test]
async fn copies_are_dropped_and_other_content_is_kept() {
    let span = |name: &str| Span {
        trace_id: vec![1; 16],
        span_id: vec![2; 8],
        name: name.into(),
        ..Default::default()
    };
    let request = |spans| ExportTraceServiceRequest {
        resource_spans: vec![ResourceSpans {
            scope_spans: vec![ScopeSpans { spans, ..Default::default() }],
            ..Default::default()
        }],
    };
    let mut builder = SpanBuilder::default();
    decode(&request(vec![span("a"), span("b"), span("a")]).encode_to_vec(), &mut builder).unwrap();
    decode(&request(vec![span("a")]).encode_to_vec(), &mut builder).unwrap();
    let source = source(builder.snapshot());
    assert_eq!(source.row_groups()[0].rows, 2);
}

/// Returns a request with a span for each pair of trace id and span id. The spans are named by
/// their position. The request also has fields that no version of OTLP knows.
fn with_ids(ids: &[(&[u8], &[u8])]) -> Vec<u8> {
    let span = |(at, (trace_id, span_id)): (usize, &(&[u8], &[u8]))| Span {
        trace_id: trace_id.to_vec(),
        span_id: span_id.to_vec(),
        name: at.to_string(),
        ..Default::default()
    };
    let scope_spans = vec![ScopeSpans {
        spans: ids.iter().enumerate().map(span).collect(),
        schema_url: "scope".into(),
        ..Default::default()
    }];
    let mut request = ExportTraceServiceRequest {
        resource_spans: vec![ResourceSpans {
            scope_spans,
            resource: Some(Resource::default()),
            schema_url: "resource".into(),
        }],
    }
    .encode_to_vec();
    // Field 99 as a varint, as eight bytes, as text and as four bytes.
    request.extend([
        0x98, 6, 5, 0x99, 6, 1, 2, 3, 4, 5, 6, 7, 8, 0x9A, 6, 1, b'x', 0x9D, 6, 1, 2, 3, 4,
    ]);
    request
}

const TRACE: &[u8] = &[1; 16];
const SPAN: &[u8] = &[2; 8];

#[test]
fn a_request_of_nothing_but_ids_of_wrong_lengths_is_refused_with_their_length() {
    let parent = |length: usize| {
        let span = Span {
            trace_id: TRACE.to_vec(),
            span_id: SPAN.to_vec(),
            parent_span_id: vec![1; length],
            ..Default::default()
        };
        let scope_spans = vec![ScopeSpans { spans: vec![span], ..Default::default() }];
        ExportTraceServiceRequest {
            resource_spans: vec![ResourceSpans { scope_spans, ..Default::default() }],
        }
        .encode_to_vec()
    };
    assert_eq!(check(&with_ids(&[(TRACE, SPAN)])).unwrap().spans, 1);
    assert_eq!(
        check(&with_ids(&[(&[1; 15], SPAN), (TRACE, &[0; 8])])),
        Err(DecodeError::TraceId { bits: 120 })
    );
    assert_eq!(check(&with_ids(&[(&[], SPAN)])), Err(DecodeError::TraceId { bits: 0 }));
    assert_eq!(check(&with_ids(&[(TRACE, &[1; 9])])), Err(DecodeError::SpanId { bits: 72 }));
    assert_eq!(check(&parent(7)), Err(DecodeError::SpanId { bits: 56 }));
    assert_eq!(check(&parent(8)).unwrap().spans, 1);
}

#[test]
fn spans_with_impossible_ids_are_counted_and_taken_out() {
    let (zero_trace, zero_span): (&[u8], &[u8]) = (&[0; 16], &[0; 8]);
    let mixed = with_ids(&[
        (zero_trace, SPAN),
        (TRACE, SPAN),
        (TRACE, zero_span),
        (zero_trace, zero_span),
        (&[1; 15], SPAN),
        (TRACE, &[3; 8]),
        (TRACE, &[1; 7]),
    ]);
    let summary = check(&mixed).unwrap();
    let rejected = Rejected {
        trace_ids: 3,
        span_ids: 2,
        in_future: 0,
        first: Some(DecodeError::TraceId { bits: 128 }),
    };
    assert_eq!((summary.spans, summary.trace_runs, summary.rejected), (2, 1, rejected));
    assert_eq!(
        rejected.to_string(),
        "spans rejected: 5 (3 with an invalid trace id, 2 with an invalid span id): trace ids must be 128 bit and not all zero, received 128 bits"
    );

    // Everything else in the request stays, also fields of later OTLP versions. The last 23 bytes
    // are such fields, which `with_ids` has appended.
    let kept = without_rejected(&mixed).unwrap();
    assert_eq!(check(&kept).unwrap(), RequestSummary { rejected: Rejected::default(), ..summary });
    assert!(kept.ends_with(&mixed[mixed.len() - 23..]));
    let mut expected = ExportTraceServiceRequest::decode(&mixed[..]).unwrap();
    expected.resource_spans[0].scope_spans[0]
        .spans
        .retain(|span| ["1", "5"].contains(&span.name.as_str()));
    assert_eq!(ExportTraceServiceRequest::decode(&kept[..]).unwrap(), expected);
}

#[test]
fn a_request_of_nothing_but_zeros_is_taken_and_empty() {
    let summary = check(&with_ids(&[(TRACE, &[0; 8]), (TRACE, &[0; 8])])).unwrap();
    assert_eq!((summary.spans, summary.rejected.span_ids), (0, 2));
    // Old logs have such spans.
    decode(&with_ids(&[(TRACE, &[0; 8]), (&[0; 16], SPAN)]), &mut SpanBuilder::default()).unwrap();
}

/// Corrupt requests must be refused or harmless, never panic. If `check` accepts a request,
/// `decode` must accept it too.
#[test]
fn fuzz_corrupt_requests_never_panic_and_check_and_decode_agree() {
    let mut random = Random::new(seed("fuzz_damaged_requests"));
    let mut bytes = Vec::new();
    for round in fuzz_rounds(20_000) {
        if round % 50 == 0 {
            bytes = random_request(&mut random).encode_to_vec();
        }
        let mut corrupt = bytes.clone();
        for _ in 0..1 + random.below(4) {
            if corrupt.is_empty() {
                break;
            }
            let at = random.below(corrupt.len() as u64) as usize;
            match random.below(4) {
                0 => corrupt[at] = random.bits() as u8,
                1 => corrupt.truncate(at),
                2 => drop(corrupt.remove(at)),
                _ => corrupt.insert(at, random.bits() as u8),
            }
        }
        let checked = check(&corrupt);
        if checked.is_ok_and(|summary| !summary.rejected.is_empty()) {
            corrupt = without_rejected(&corrupt).unwrap();
        }
        let mut builder = SpanBuilder::default();
        let decoded = decode(&corrupt, &mut builder);
        if let Ok(summary) = checked {
            assert_eq!(decoded, Ok(()), "round {round}");
            assert_eq!(builder.len() as u64, summary.spans, "round {round}");
            let set = builder.snapshot();
            if !set.is_empty() {
                MemorySource::new(set);
            }
        }
    }
}
