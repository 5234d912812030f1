//! Measures each stage of the write path on recorded traces: `check` a request, `divide` it between
//! ingesters, `decode` its spans, `order` them, and `write` a block. Throughput is spans per second
//! on one core.
#![allow(clippy::unwrap_used, missing_docs)]

use std::{hint::black_box, io::Read, path::Path};

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use skein_blocks::native::writer::write_block;
use skein_spans::{
    TraceId,
    builder::SpanBuilder,
    gather::OrderedSpans,
    otlp::decode::{check, decode},
    payload::Payload,
    schema::ColumnPolicy,
    set::SpanSet,
    tree::order_spans,
};

/// The number of spans taken from each recording: two row groups.
const SPANS: u64 = 131_072;

fn requests(name: &str) -> Vec<Vec<u8>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../tests/data")
        .join(format!("{name}.otlp.zst"));
    let mut bytes = Vec::new();
    zstd::Decoder::new(std::fs::File::open(path).unwrap())
        .unwrap()
        .read_to_end(&mut bytes)
        .unwrap();
    let (mut requests, mut rest, mut spans) = (Vec::new(), &bytes[..], 0);
    while rest.len() > 4 && spans < SPANS {
        let length = u32::from_be_bytes(rest[..4].try_into().unwrap()) as usize;
        requests.push(rest[4..4 + length].to_vec());
        spans += check(&rest[4..4 + length]).unwrap().spans;
        rest = &rest[4 + length..];
    }
    requests
}

fn decoded(requests: &[Vec<u8>]) -> SpanSet {
    let mut builder = SpanBuilder::default();
    requests.iter().for_each(|request| decode(request, &mut builder).unwrap());
    builder.snapshot()
}

fn ordered(set: SpanSet) -> OrderedSpans {
    OrderedSpans::of(set, ColumnPolicy::BLOCK)
}

fn stages(c: &mut Criterion) {
    for name in ["onlineboutique", "trainticket", "deathstar", "shellci"] {
        let requests = requests(name);
        let set = decoded(&requests);
        let mut group = c.benchmark_group(name);
        group.sample_size(10).throughput(Throughput::Elements(set.len() as u64));
        group.bench_function("check", |b| {
            b.iter(|| {
                requests.iter().map(|request| check(black_box(request)).unwrap().spans).sum::<u64>()
            })
        });
        let payloads: Vec<Payload> =
            requests.iter().map(|request| Payload::Otlp(request.clone().into())).collect();
        for parts in [1, 3, 100] {
            // Trace ids are random, so the remainder of their lower half spreads the traces evenly
            // over the parts.
            let mut part_of = |id: TraceId| id.halves().1 as usize % parts;
            group.bench_function(BenchmarkId::new("divide", parts), |b| {
                b.iter(|| {
                    for payload in &payloads {
                        black_box(payload.clone().divide(parts, &mut part_of).unwrap());
                    }
                })
            });
        }
        group.bench_function("decode", |b| b.iter(|| decoded(black_box(&requests))));
        group.bench_function("order", |b| b.iter(|| order_spans(black_box(&set))));
        group.bench_function("write", |b| {
            b.iter_batched(
                || ordered(set.clone()),
                |spans| write_block(&spans).unwrap(),
                BatchSize::LargeInput,
            );
        });
        group.finish();
    }
}

criterion_group!(benches, stages);
criterion_main!(benches);
