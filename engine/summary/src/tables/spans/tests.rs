#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use object_store::{ObjectStore, memory::InMemory};
use skein_catalog::{
    manifest::{IndexSegment, Tables},
    segment::{IndexSegments, SegmentWriter},
};
use skein_eval::{Frame, mask::mask};
use skein_proto::otlp::common::v1::any_value::Value::{IntValue, StringValue};
use skein_source::SourceRef;
use skein_testkit::random::Random;
use skein_traceql::{FieldExpr, QueryBody};

use super::*;
use crate::{
    attributes::FrameAttributes,
    random_blocks::{KEYS, TEXTS, TestSpan, block_of, frames_of, pair, random_block, random_value},
    tables::{
        ChunkParts, TableFilter, TableLimits, TableReader, metrics::as_span_filters, ranges_of,
    },
};

/// Blocks, their span table, and their decoded row groups.
struct Table(Vec<SourceRef>, IndexSegments, IndexSegment, Vec<Frame>);

impl Table {
    async fn of(blocks: Vec<SourceRef>, limits: TableLimits, memory_bytes: u64) -> Self {
        Self::built_by(SpanTableBuilder::new(limits, memory_bytes), blocks).await
    }

    async fn built_by(mut builder: SpanTableBuilder, blocks: Vec<SourceRef>) -> Self {
        let (store, mut segment) =
            (Arc::new(InMemory::new()) as Arc<dyn ObjectStore>, IndexSegment::default());
        let mut out = SegmentWriter::new(
            store.clone(),
            &blocks[0].block().unwrap().meta().tenant,
            segment.id,
        );
        let mut frames = Vec::new();
        for (block, serial) in blocks.iter().zip(0..) {
            for (group, frame) in frames_of(block).await.into_iter().enumerate() {
                builder
                    .add_frame(
                        serial,
                        block.block().unwrap().meta(),
                        group,
                        &frame,
                        &FrameAttributes::of(&frame).unwrap(),
                    )
                    .unwrap();
                frames.push(frame);
            }
        }
        segment.tables =
            Some(Tables { spans: Some(builder.finish(&mut out).unwrap()), ..Tables::empty(&[]) });
        out.finish(b"{}").await.unwrap();
        Self(blocks, IndexSegments::new(store, 1 << 20), segment, frames)
    }

    /// Compares the fields of the spans that pass `text` with those in the blocks. Returns the number of
    /// rows that the table has read, or None if it cannot answer.
    async fn check(&self, text: &str) -> Option<u64> {
        Some(self.rows_and_requests(text).await?.0)
    }

    /// Works like [`check`](Self::check), and also counts the requests for pages.
    async fn rows_and_requests(&self, text: &str) -> Option<(u64, usize)> {
        let mut requests = 0;
        let QueryBody::Search(pipeline) = skein_traceql::parse(text).unwrap().body else {
            panic!()
        };
        let condition: FieldExpr = as_span_filters(&pipeline).unwrap().remove(0);
        let (mut fields, mut expected, mut found, mut rows) =
            (Vec::new(), Vec::new(), Vec::new(), 0);
        condition.visit_fields(&mut |it| fields.push(it));
        // The table has placeholders for these.
        fields.retain(|it| !it.to_string().starts_with("span.lost"));
        for frame in &self.3 {
            let all = arrow::buffer::BooleanBuffer::new_set(frame.len());
            for row in mask(&condition, frame, &all).unwrap().set_indices() {
                expected.push(format!(
                    "{:?}",
                    Vec::from_iter(
                        fields.iter().map(|it| frame.vector_of_spans(it).unwrap().get(row))
                    )
                ));
            }
        }
        let filter = TableFilter::exact(&[&condition], &[], Default::default()).unwrap();
        let query = SpanQuery {
            dimensions: filter.dimensions(),
            filter,
            parts: ChunkParts::default(),
            has_classes: false,
            slot_seconds: 60,
        };
        let reader = TableReader {
            segments: &self.1,
            tenant: &self.0[0].block().unwrap().meta().tenant,
            segment: &self.2,
        };
        for batch in &reader.span_directory().await.unwrap().0 {
            let (mut wanted, always) = (WantedRows::default(), ranges_of(0..u64::MAX).into());
            batch.groups.iter().for_each(|it| wanted.add(it, &Default::default(), &always));
            for page in reader.choose_pages(batch, &query).await.unwrap().ok()? {
                let (chunk, sizes) = reader.read_page(&page, &query, &wanted).await.unwrap();
                requests += sizes.len();
                let matches = query.filter.matches_in(&chunk).unwrap();
                chunk
                    .visit_runs(|run| {
                        let values = Vec::from_iter(
                            fields.iter().map(|it| matches.span(run[0].key, None).get(it).unwrap()),
                        );
                        found.extend(
                            run.iter()
                                .flat_map(|row| vec![format!("{values:?}"); row.count as usize]),
                        );
                        Ok(())
                    })
                    .unwrap();
                rows += page.rows;
            }
        }
        found.sort();
        expected.sort();
        assert_eq!(found, expected, "{text}");
        Some((rows, requests))
    }
}

#[tokio::test]
async fn random_filters_see_the_values_of_the_blocks() {
    let mut random = Random::new(1);
    for memory_bytes in [1, 20_000, 1 << 30] {
        let mut blocks = Vec::new();
        for _ in 0..20 {
            blocks.push(random_block(&mut random, 115).await);
        }
        let table = Table::of(blocks, TableLimits::ALWAYS, memory_bytes).await;
        for _ in 0..40 {
            let [a, b] = [(); 2].map(|()| {
                let field = format!(
                    "{}.{}",
                    random.pick(&["", "span", "resource", "instrumentation"]),
                    random.pick(&KEYS)
                );
                let term = format!(
                    "{field} {}",
                    random.pick(&["!= nil", "!= nil", "= `x`", "!= `x`", "> 0", "=~ `.*`"])
                );
                if random.one_in(5) { format!("name = `{}`", random.pick(&TEXTS)) } else { term }
            });
            table.check(&format!("{{ {a} {} {b} }}", random.pick(&["&&", "||"]))).await.unwrap();
        }
    }
}

#[tokio::test]
async fn only_a_service_with_ids_loses_their_column_and_numbers_go_only_for_the_budget() {
    let mut random = Random::new(2);
    let span = |at: u64| {
        let (service, user) = if at.is_multiple_of(10) { ("small", at % 7) } else { ("large", at) };
        TestSpan {
            second: 100,
            resource: vec![pair("service.name", StringValue(service.into()))],
            attributes: vec![
                pair("user", StringValue(user.to_string())),
                pair("tokens", IntValue(random.bits() as i64)),
            ],
            ..TestSpan::default()
        }
    };
    let block = block_of(&Vec::from_iter((0..2_000).map(span))).await;
    for (limits, with_tokens) in [(TableLimits::ALWAYS, Some(2_000)), (TableLimits::DEFAULT, None)]
    {
        let table = Table::of(vec![block.clone()], limits, 1 << 30).await;
        assert_eq!(table.check("{ span.tokens > 0 }").await, with_tokens);
        assert_eq!(table.check("{ span.user = `3` }").await, None);
        assert_eq!(table.check("{ .service.name =~ `s.*` && span.user = `3` }").await, Some(200));
        assert_eq!(table.check("{ span.absent = 1 || name = `absent` }").await, Some(0));
    }
}

#[tokio::test]
async fn a_column_of_ids_keeps_its_presence_and_its_plain_values() {
    let mut random = Random::new(3);
    let span = |at: u64| {
        let path = match random.below(40) {
            0 => StringValue("/v1/health".into()),
            1 => StringValue("x".repeat(if at > 300 { 507 + at as usize % 7 } else { 128 })),
            kind @ 2..8 if at > 200 => random_value(&mut random, kind),
            _ => StringValue(format!("/orders/{at}")),
        };
        let word = at.to_string().bytes().map(|it| char::from(it + 49)).collect();
        let mut attributes = vec![
            pair("n", IntValue(at as i64)),
            pair("lost.path", path),
            pair("lost.word", StringValue(word)),
        ];
        attributes.truncate(1 + random.below(9) as usize);
        TestSpan { second: 100 + at % 90, attributes, ..TestSpan::default() }
    };
    let block = block_of(&Vec::from_iter((0..700).map(span))).await;
    let table = Table::of(vec![block], TableLimits::ALWAYS, 1 << 30).await;
    for (term, is_served) in [
        ("span.lost.path != nil", true),
        ("span.lost.path = nil", true),
        ("span.lost.path = `/v1/health`", true),
        ("span.lost.path != `/v1/health`", true),
        ("span.lost.path != `/absent`", true),
        ("span.lost.path =~ `.+`", true),
        ("span.lost.path != `/orders/600`", false),
        ("span.lost.path =~ `/o.*`", false),
        ("span.lost.word != nil", true),
        ("span.lost.word != `b`", false),
    ] {
        for text in
            [format!("{{ {term} && span.n > 9 }}"), format!("{{ span.n % 11 = 0 && {term} }}")]
        {
            assert_eq!(table.check(&text).await.is_some(), is_served, "{text}");
        }
    }
}

#[tokio::test]
async fn one_event_must_pass_all_conditions() {
    const KEYS: [&str; 2] = ["exception.type", "exception.message"];
    let mut random = Random::new(4);
    let event = |random: &mut Random| {
        let attribute = |key| {
            let kind = random.pick(&[0, 0, 0, 2, 5, 6]);
            random.one_in(2).then(|| pair(key, random_value(random, kind)))
        };
        Vec::from_iter(KEYS.into_iter().filter_map(attribute))
    };
    let span = |_| TestSpan { second: 100, events: random.list(3, event), ..TestSpan::default() };
    let block = block_of(&Vec::from_iter((0..100).map(span))).await;
    let table = Table::of(vec![block], TableLimits::ALWAYS, 1 << 30).await;
    for _ in 0..60 {
        let [a, b] = [(); 2].map(|()| {
            let test = random.pick(&["!= nil", "= nil", "= `x`", "!= `x`", "> 0"]);
            format!("{}(event.{} {test})", random.pick(&["", "", "!"]), random.pick(&KEYS))
        });
        table.check(&format!("{{ {a} {} {b} }}", random.pick(&["&&", "||"]))).await.unwrap();
    }
}

#[tokio::test]
async fn a_query_on_all_services_takes_one_request_per_page_and_one_for_the_headers() {
    let mut random = Random::new(5);
    let span = |at: u64| TestSpan {
        second: 100 + at % 50,
        resource: vec![pair("service.name", StringValue(format!("service {}", at % 3)))],
        attributes: vec![
            // In the order of names, this large column would lie between those of the query.
            pair("app.number", IntValue(random.bits() as i64)),
            pair("http.route", StringValue(format!("/{}", at % 7))),
            pair("http.response.status_code", IntValue(random.pick(&[200, 500]))),
        ],
        ..TestSpan::default()
    };
    let block = block_of(&Vec::from_iter((0..4_500).map(span))).await;
    let mut builder = SpanTableBuilder::new(TableLimits::ALWAYS, 1 << 30);
    builder.shared_page_rows = 1_500;
    let table = Table::built_by(builder, vec![block]).await;
    let errors = "span.http.response.status_code >= 500 && span.http.route != `/1`";
    for (services, expected) in [("0|1|2", (4_500, 4)), ("0|2", (3_000, 4)), ("1", (1_500, 2))] {
        let text = format!("{{ resource.service.name =~ `service ({services})` && {errors} }}");
        assert_eq!(table.rows_and_requests(&text).await, Some(expected), "{text}");
    }
}
