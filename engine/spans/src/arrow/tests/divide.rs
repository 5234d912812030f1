//! Divides random tables and compares each part with the spans that belong to it.

use skein_base::error::Result;
use skein_testkit::effort::sample_or_all;

use super::*;
use crate::{
    TraceId,
    payload::{Payload, PayloadPart},
};

fn payload_of(spans: &[Whole], random: &mut Random) -> Payload {
    let table = ArrowSpans::try_new(&table_of(random, spans)).unwrap();
    let payload = Payload::of_table(table, &Buffers::default()).unwrap();
    if random.one_in(2) { payload } else { recorded(&payload) }
}

/// Returns the payload as the log gives it back.
fn recorded(payload: &Payload) -> Payload {
    Payload::of_record(payload.record().clone()).unwrap()
}

fn table_in(payload: &Payload) -> &Arc<ArrowSpans> {
    let Payload::Table { table, .. } = payload else { panic!("a table has become a request") };
    table
}

/// Returns the part of a trace: any number below `parts`, but always the same.
fn part_of(trace_id: &[u8], parts: usize) -> usize {
    trace_id.iter().fold(7, |hash: usize, &byte| hash * 31 % 1_000_003 + usize::from(byte)) % parts
}

fn divide(payload: Payload, parts: usize) -> Result<Vec<Option<PayloadPart>>> {
    payload.divide(parts, &mut |trace_id: TraceId| part_of(&trace_id.0, parts))
}

#[test]
fn parts_have_their_spans() {
    // The numbers of parts in which sparse attributes of the table stay sparse or become ordinary
    // columns.
    let (mut stay_sparse, mut become_dense) = (0, 0);
    for seed in 1..=300 {
        if seed > sample_or_all(50, 300) && stay_sparse > 20 && become_dense > 20 {
            break;
        }
        let mut random = Random::new(seed);
        let mut spans: Vec<Whole> =
            (0..random.below(60)).map(|at| random_span(&mut random, at)).collect();
        if random.one_in(2) {
            // Remove the attributes of most spans, so that the table stores the others as sparse
            // attributes.
            let without = spans.iter_mut().filter(|_| !random.one_in(4));
            without.for_each(|whole| whole.span.attributes.clear());
        }
        let payload = payload_of(&spans, &mut random);
        let parts = [1, 2, 3, 100][random.below(4) as usize];
        let table = table_in(&payload).clone();
        let found = divide(payload, parts).unwrap();
        assert_eq!(found.len(), parts, "seed {seed}");
        let is_whole = found.iter().flatten().count() == 1;
        if is_whole {
            let part = found.iter().flatten().next().unwrap();
            assert!(Arc::ptr_eq(table_in(&part.payload), &table), "seed {seed}: nothing is copied");
        }
        for (at, part) in found.iter().enumerate() {
            let expected_spans: Vec<Whole> = spans
                .iter()
                .filter(|whole| part_of(&whole.span.trace_id, parts) == at)
                .cloned()
                .collect();
            let Some(part) = part else {
                assert!(expected_spans.is_empty(), "seed {seed}, part {at}");
                continue;
            };
            assert_eq!(part.spans as usize, expected_spans.len(), "seed {seed}, part {at}");
            let ids: Vec<Vec<u8>> = table_in(&part.payload)
                .span_id
                .iter()
                .map(|id| id.to_be_bytes().to_vec())
                .collect();
            let expected_ids: Vec<Vec<u8>> =
                expected_spans.iter().map(|whole| whole.span.span_id.clone()).collect();
            assert_eq!(ids, expected_ids, "seed {seed}, part {at}: spans stay in their order");
            if !is_whole && !table.sparse.is_empty() {
                let part = table_in(&part.payload);
                stay_sparse += usize::from(!part.sparse.is_empty());
                become_dense += usize::from(part.sparse.is_empty() && !part.attributes.is_empty());
            }
            let again = recorded(&part.payload);
            let text_bytes = [&part.payload, &again].map(|payload| table_in(payload).text_bytes);
            assert!(is_whole || text_bytes[0] == text_bytes[1], "seed {seed}, part {at}");
            for payload in [&part.payload, &again] {
                let mut builder = SpanBuilder::default();
                payload.append_to(&mut builder).unwrap();
                if !expected_spans.is_empty() {
                    let read = read_back(&mut builder);
                    assert_eq!(read, expected(&expected_spans), "seed {seed}, part {at}");
                }
            }
        }
    }
    assert!(stay_sparse > 20 && become_dense > 20, "{stay_sparse} and {become_dense} parts");
}

#[test]
fn a_part_has_no_bytes_of_other_parts() {
    const SPANS: u64 = 20_000;
    let mut random = Random::new(1);
    let pairs = |key: &str, number: u64| {
        let text = format!("{key} {number} {}", "x".repeat(100));
        let value = Some(AnyValue { value: Some(Value::StringValue(text)) });
        vec![KeyValue { key: key.into(), value, ..KeyValue::default() }]
    };
    let spans: Vec<Whole> = (0..SPANS)
        .map(|number| Whole {
            resource: pairs("resource", number / 10),
            scope: InstrumentationScope::default(),
            span: Span {
                trace_id: (number / 10 + 1).to_be_bytes().repeat(2),
                span_id: (number + 1).to_be_bytes().to_vec(),
                name: format!("name {}", number / 10),
                start_time_unix_nano: START,
                end_time_unix_nano: START,
                attributes: pairs("span", number / 10),
                ..Span::default()
            },
        })
        .collect();
    for _ in 0..4 {
        let payload = payload_of(&spans, &mut random);
        let bytes = payload.bytes();
        let parts = divide(payload, 100).unwrap();
        let lengths = parts.iter().flatten().map(|part| part.payload.bytes());
        assert!(parts.iter().flatten().count() > 50);
        let all: usize = lengths.sum();
        assert!(all < bytes * 3 / 2, "{all} bytes in all parts, {bytes} before");
    }
}
