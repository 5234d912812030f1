#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, sync::Arc};

use arrow::buffer::BooleanBuffer;
use object_store::{ObjectStore, memory::InMemory};
use prost::Message;
use skein_base::{memory::Reservation, tenant::TenantId, time::intervals::Intervals};
use skein_catalog::{
    manifest::IndexSegment,
    ranges::Ranges,
    segment::{IndexSegments, Section, SegmentWriter},
};
use skein_eval::{Frame, mask};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    resource::v1::Resource,
    trace::v1::{ResourceSpans, ScopeSpans, Span, Status},
};
use skein_series::{cells::Cells, detail::Detail, observe::Observer, partial::Partial};
use skein_source::{MemorySource, SourceRef, stats::ScanMetrics};
use skein_spans::{
    BlockId,
    builder::SpanBuilder,
    otlp::decode::decode,
    value::{Value, key_value},
};
use skein_testkit::{memory::unlimited_pool, random::Random};
use skein_traceql::{MetricsExpr, MetricsFunction, Pipeline, QueryBody, SpansetExpr, Stage};

use super::*;

const SECOND: u64 = 1_000_000_000;
const MINUTE: u64 = 60 * SECOND;
/// Ten minutes before a whole hour.
const START: u64 = (480_000 * 60 - 10) * MINUTE;

const QUERIES: [&str; 8] = [
    "{ } | rate()",
    "{ } | count_over_time() by (resource.service.name, name, kind, status)",
    "{ nestedSetParent < 0 && true && resource.service.name != nil } | rate() by (resource.service.name)",
    "{ resource.service.name = `b` } | { !(status = error) } | sum_over_time(duration) by (name)",
    "{ name =~ `x.*` || kind = server } | avg_over_time(duration) by (status)",
    "{ 0 <= nestedSetParent } | histogram_over_time(duration)",
    "{ !(resource.service.name = nil) } | histogram_over_time(duration) by (kind)",
    "{ resource.service.name > 3 || name = resource.service.name } | rate()",
];

/// Returns a frame of random spans in 20 minutes. With `is_odd`, services are not all texts.
async fn frame(seed: u64, is_odd: bool) -> Frame {
    let mut random = Random::new(seed);
    let [a, b] = ["a", "b"].map(Value::from);
    let mut services = vec![vec![a.clone()], vec![b.clone()], Vec::new()];
    if is_odd {
        let list = Value::Array(vec![a.clone(), b.clone()].into());
        services.extend([vec![Value::Int(7)], vec![a, b], vec![list]]);
    }
    let resource_spans = (0..1500_u64).map(|number| {
        let start = match random.below(20) {
            0 => 0,
            1 => START + random.below(20) * MINUTE,
            _ => START + random.below(20 * MINUTE),
        };
        let span = Span {
            trace_id: u128::from(seed << 32 | (number / 3 + 1)).to_be_bytes().to_vec(),
            span_id: (number + 1).to_be_bytes().to_vec(),
            parent_span_id: if random.one_in(3) {
                Vec::new()
            } else {
                number.to_be_bytes().to_vec()
            },
            name: random.pick(&["", "a", "xy"]).to_owned(),
            kind: random.pick(&[0, 2, 3, 99]),
            start_time_unix_nano: start,
            end_time_unix_nano: match random.below(8) {
                0 => 0,
                1 => start + random.below(3),
                _ => start + random.below(SECOND),
            },
            status: Some(Status { code: random.pick(&[0, 2]), ..Status::default() }),
            ..Span::default()
        };
        let service = &services[random.index(services.len())];
        let attributes = service.iter().map(|it| key_value("service.name", it)).collect();
        ResourceSpans {
            resource: Some(Resource { attributes, ..Resource::default() }),
            scope_spans: vec![ScopeSpans { spans: vec![span], ..ScopeSpans::default() }],
            ..ResourceSpans::default()
        }
    });
    let request = ExportTraceServiceRequest { resource_spans: resource_spans.collect() };
    let mut builder = SpanBuilder::default();
    decode(&request.encode_to_vec(), &mut builder).unwrap();
    let source: SourceRef = Arc::new(MemorySource::new(builder.snapshot()));
    let mut frame = Frame::new(source.clone(), 0, None, &unlimited_pool());
    frame.load(&rollup_needs(&source), &ScanMetrics::default()).await.unwrap();
    frame
}

fn rows(frame: &Frame, is_chosen: impl FnMut(usize) -> bool) -> BooleanBuffer {
    BooleanBuffer::collect_bool(frame.len(), is_chosen)
}

fn operand(query: &str) -> (Pipeline, MetricsFunction, Detail) {
    let parsed = skein_traceql::parse(query).unwrap();
    let QueryBody::Metrics(metrics) = parsed.body else { panic!("{query}") };
    let detail = Detail::of(&metrics, &parsed.hints, 100, None).unwrap();
    let MetricsExpr::Pipeline { pipeline, function } = metrics else { panic!("{query}") };
    (pipeline, function, detail)
}

/// Returns the numbers of all series with spans, by their labels.
fn numbers(partial: Partial) -> BTreeMap<String, Vec<f64>> {
    let series = partial.into_series().unwrap().into_iter().map(|(labels, cells)| {
        let numbers: Vec<f64> = match cells {
            Cells::Counts(cells) => cells.iter().map(|&count| count as f64).collect(),
            Cells::Numbers(cells) => {
                cells.iter().flat_map(|it| [it.count as f64, it.total()]).collect()
            }
            Cells::Buckets(cells) => {
                let counts = cells.into_iter().flat_map(|it| (0..64).map(move |at| it.get(at)));
                counts.map(|count| count as f64).collect()
            }
            other => panic!("{other:?}"),
        };
        (format!("{labels:?}"), numbers)
    });
    series.filter(|(_, numbers)| numbers.iter().any(|&number| number != 0.0)).collect()
}

struct Store {
    store: Arc<dyn ObjectStore>,
    segments: IndexSegments,
    tenant: TenantId,
}

impl Store {
    fn new() -> Self {
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        Self {
            segments: IndexSegments::new(store.clone(), 1 << 20),
            store,
            tenant: TenantId::single(),
        }
    }

    async fn segment(
        &self,
        serials: Ranges,
        write: impl AsyncFnOnce(&mut SegmentWriter) -> RollupSections,
    ) -> Arc<IndexSegment> {
        let id = BlockId::random();
        let mut out = SegmentWriter::new(self.store.clone(), &self.tenant, id);
        let RollupSections { rollup, corrections } = write(&mut out).await;
        out.finish(b"").await.unwrap();
        Arc::new(IndexSegment { id, serials, rollup, corrections, ..IndexSegment::default() })
    }

    async fn indexed(&self, serial: u64, builder: RollupBuilder) -> Arc<IndexSegment> {
        self.segment(Ranges::of([serial]), async |out| builder.finish(1.0, out).unwrap()).await
    }

    async fn merged(&self, inputs: &[Arc<IndexSegment>], folded: &[u64]) -> Arc<IndexSegment> {
        let serials = inputs.iter().fold(Ranges::default(), |all, it| all.with(&it.serials));
        let folded = Ranges::of(folded.iter().copied());
        self.segment(serials, async |out| {
            let none = RollupCleaning::default();
            merge_rollups(&self.segments, &self.tenant, inputs, &folded, &none, out)
                .await
                .unwrap()
                .0
        })
        .await
    }

    async fn chunks(&self, segment: &IndexSegment, section: Option<Section>) -> Vec<Chunk> {
        let Some(section) = section else { return Vec::new() };
        let found: Arc<Directory> =
            self.segments.section(&self.tenant, segment, section).await.unwrap();
        let mut chunks = Vec::new();
        for place in &found.0 {
            chunks.push(place.read(&self.segments, &self.tenant, segment).await.unwrap());
        }
        chunks
    }

    /// Checks that `periods`, with a scan of the cut minutes, answer like a scan of `visible`.
    async fn check(&self, segments: &[Arc<IndexSegment>], visible: &[(&Frame, BooleanBuffer)]) {
        let grids = [
            Intervals::of_range(START + 2 * MINUTE, START + 17 * MINUTE, MINUTE).unwrap(),
            Intervals::of_range(START, START + 30 * MINUTE, 10 * MINUTE + 7 * SECOND).unwrap(),
            Intervals::of_instant(START + 61 * SECOND, START + 18 * MINUTE - 1).unwrap(),
        ];
        for (text, intervals) in QUERIES.iter().flat_map(|text| grids.map(|grid| (text, grid))) {
            let (pipeline, function, detail) = operand(text);
            let query = RollupQuery::of(&pipeline, &function, intervals, &detail).unwrap();
            let new = || {
                Observer::new(
                    &pipeline,
                    function.clone(),
                    intervals,
                    &detail,
                    Reservation::default(),
                )
            };
            let (mut scanned, mut rolled) = (new(), new());
            let mut tally = Tally::new(&query, &mut rolled, Reservation::default());
            for segment in segments {
                self.chunks(segment, segment.rollup)
                    .await
                    .iter()
                    .for_each(|it| tally.add(it).unwrap());
                for chunk in self.chunks(segment, segment.corrections).await {
                    tally.subtract(&chunk, |_| true).unwrap();
                }
            }
            tally.flush().unwrap();
            for (frame, rows) in visible {
                let matching = pipeline.stages.iter().fold(rows.clone(), |rows, stage| {
                    let Stage::Spansets(SpansetExpr::Filter(filter)) = stage else {
                        panic!("{text}")
                    };
                    mask(filter, frame, &rows).unwrap()
                });
                scanned.observe(frame, 0, &matching).unwrap();
                rolled
                    .observe(frame, 0, &(&matching & &query.minutes().cut_rows(frame).unwrap()))
                    .unwrap();
            }
            let (scanned, rolled) = (scanned.take_partial(), rolled.take_partial());
            assert!(rolled.exemplars().iter().next().is_some(), "{text}");
            for (_, exemplar) in rolled.exemplars().iter() {
                assert_eq!(
                    intervals.finder().find(exemplar.start_unix_nano),
                    Some(exemplar.interval)
                );
            }
            assert_eq!(numbers(rolled), numbers(scanned), "{text} in {intervals:?}");
        }
    }
}

#[tokio::test]
async fn rollups_count_like_a_scan_through_corrections_and_merges() {
    let (store, frames) =
        (Store::new(), [frame(1, true).await, frame(2, false).await, frame(3, true).await]);
    let mut builders: [RollupBuilder; 3] = Default::default();
    for (builder, frame) in builders.iter_mut().zip(&frames) {
        builder.add(frame, &rows(frame, |_| true)).unwrap();
    }
    builders[1].correct(1, &frames[0], &rows(&frames[0], |row| row % 4 == 0)).unwrap();
    builders[2].correct(1, &frames[0], &rows(&frames[0], |row| row % 4 == 1)).unwrap();
    builders[2].correct(2, &frames[1], &rows(&frames[1], |row| row < 900)).unwrap();
    let visible = [
        (&frames[0], rows(&frames[0], |row| row % 4 > 1)),
        (&frames[1], rows(&frames[1], |row| row >= 900)),
        (&frames[2], rows(&frames[2], |_| true)),
    ];
    let mut all = Vec::new();
    for (builder, serial) in builders.into_iter().zip(1..) {
        all.push(store.indexed(serial, builder).await);
    }
    store.check(&all, &visible).await;

    let twice = [all[0].clone(), store.merged(&all[1..], &[2, 3]).await];
    store.check(&twice, &visible).await;
    let whole = store.merged(&twice, &[1, 2, 3]).await;
    assert_eq!(whole.corrections, None);
    store.check(&[whole], &visible).await;

    let cut = Arc::new(IndexSegment { is_cut: true, ..(*all[0]).clone() });
    let without_first = store.merged(&[cut, twice[1].clone()], &[2, 3]).await;
    store.check(&[without_first], &visible[1..]).await;
}

#[tokio::test]
async fn too_many_rows_leave_only_the_corrections() {
    let (store, frame, mut builder) =
        (Store::new(), frame(4, false).await, RollupBuilder::default());
    builder.add(&frame, &rows(&frame, |_| true)).unwrap();
    builder.correct(1, &frame, &rows(&frame, |_| true)).unwrap();
    let segment =
        store.segment(Ranges::of([2]), async |out| builder.finish(0.05, out).unwrap()).await;
    assert!(segment.rollup.is_none() && segment.corrections.is_some());
}

#[tokio::test]
async fn packing_the_rows_midway_gives_the_same_rollup() {
    let (store, mut sections) = (Store::new(), Vec::new());
    for packs in [false, true] {
        let mut builder = RollupBuilder::default();
        for seed in 0..3 {
            let frame = frame(seed, true).await;
            if packs {
                builder.pack().unwrap();
            }
            builder.add(&frame, &rows(&frame, |_| true)).unwrap();
        }
        let segment =
            store.segment(Ranges::of([2]), async |out| builder.finish(1.0, out).unwrap()).await;
        sections.push(segment.rollup.unwrap());
    }
    // The checksum of the directory covers those of the chunks.
    assert_eq!(sections[0], sections[1]);
}

#[tokio::test]
async fn chunks_keep_to_their_hour_and_come_back() {
    let frame = frame(5, true).await;
    let chunks = chunks_of(&frame, &rows(&frame, |_| true)).unwrap();
    assert_eq!(chunks.iter().map(Chunk::hour).collect::<Vec<_>>(), [479_999, 480_000]);
    for chunk in chunks {
        let (bytes, plain_bytes) = chunk.encode().unwrap();
        assert_eq!(Chunk::decode(&bytes, plain_bytes).unwrap(), chunk);
        assert!(Chunk::decode(&bytes[..bytes.len() - 1], plain_bytes).is_err());
    }
}

#[test]
fn other_queries_need_a_scan() {
    let is_answered = |query: &str, step: u64| {
        let (pipeline, function, detail) = operand(query);
        let intervals = Intervals::of_range(START, START + 60 * MINUTE, step).unwrap();
        RollupQuery::of(&pipeline, &function, intervals, &detail).is_some()
    };
    for query in [
        "{ duration > 1s } | rate()",
        "{ .service.name = `a` } | rate()",
        "{ nestedSetParent = 0 } | rate()",
        "{ nestedSetParent < 1 } | rate()",
        "{ } | rate() by (nestedSetParent)",
        "{ } > { } | rate()",
        "{ } | count() > 1 | rate()",
        "{ } | max_over_time(duration)",
        "{ } | sum_over_time(span.bytes)",
        "{ } | compare({ status = error })",
        "{ } | rate() with (extrapolate=true)",
        "{ } | quantile_over_time(duration, .5)",
    ] {
        assert!(!is_answered(query, MINUTE), "{query}");
    }
    let steps = [15, 60, 90, 610].map(|seconds| is_answered("{ } | rate()", seconds * SECOND));
    assert_eq!(steps, [false, true, false, true]);
}
