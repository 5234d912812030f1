//! Compares the answers of sections with the values that the evaluator sees in the blocks.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeSet, sync::Arc};

use skein_base::{tenant::TenantId, time::Window};
use skein_catalog::{
    manifest::{IndexSegment, Totals},
    ranges::Ranges,
    segment::{IndexSegments, SegmentWriter},
};
use skein_eval::{
    active_rows,
    needs::{FieldLevel, level_of},
};
use skein_proto::otlp::common::v1::any_value::Value::{IntValue, StringValue};
use skein_source::stats::ScanMetrics;
use skein_spans::{BlockId, value::Value};
use skein_testkit::{
    effort::sample_or_all,
    random::{Random, fuzz_rounds, seed},
    world::World,
};
use skein_traceql::{FieldRef, parse_identifier};

use super::{
    section::{NAMES_BYTES_MAX, Names, SLOTS_MAX, VALUE_BYTES_MAX, VALUES_BYTES_MAX, entry_bytes},
    *,
};
use crate::random_blocks::{KEYS, TestSpan, block_of, frames_of, pair, random_block};

/// A store with segments. The serial of a block is its position in `blocks`.
struct Sections {
    world: World,
    segments: IndexSegments,
    blocks: Vec<SourceRef>,
}

impl Sections {
    fn new() -> Self {
        let world = World::default();
        Self {
            segments: IndexSegments::new(world.store.clone(), 1 << 30),
            world,
            blocks: Vec::new(),
        }
    }

    fn writer(&self) -> (BlockId, SegmentWriter) {
        let id = BlockId::random();
        (id, SegmentWriter::new(self.world.store.clone(), &TenantId::single(), id))
    }

    async fn run_indexing(&mut self, blocks: Vec<SourceRef>) -> Arc<IndexSegment> {
        let (mut builder, first) = (NamesBuilder::default(), self.blocks.len() as u64);
        let totals = Totals { blocks: blocks.len() as u64, spans: 1, ..Totals::default() };
        for block in blocks {
            builder.add_block(self.blocks.len() as u64, &block);
            frames_of(&block).await.iter().for_each(|frame| {
                builder.add(frame, &crate::attributes::FrameAttributes::of(frame).unwrap()).unwrap()
            });
            self.blocks.push(block);
        }
        let (id, mut out) = self.writer();
        let names = builder.finish(&mut out).unwrap();
        out.finish(b"").await.unwrap();
        let serials = Ranges::of(first..self.blocks.len() as u64);
        Arc::new(IndexSegment { id, names, serials, totals, ..IndexSegment::default() })
    }

    /// Indexes a block with one span for each of `values`, as the attribute `key`.
    async fn settle_ints(&mut self, key: &str, values: std::ops::Range<i64>) -> Arc<IndexSegment> {
        let second = 10 * self.blocks.len() as u64 + 10;
        let span = |value| TestSpan {
            second,
            attributes: vec![pair(key, IntValue(value))],
            ..TestSpan::default()
        };
        self.run_indexing(vec![block_of(&values.map(span).collect::<Vec<_>>()).await]).await
    }

    async fn merge_segments(&self, inputs: &[Arc<IndexSegment>]) -> Arc<IndexSegment> {
        let (id, mut out) = self.writer();
        let tenant = TenantId::single();
        let read = MergedNames::read(&self.segments, &tenant, inputs, &|_, _, _| false).await;
        let names = read.unwrap().and_then(|(names, _)| names.write(&mut out).unwrap());
        out.finish(b"").await.unwrap();
        let serials = inputs.iter().fold(Ranges::default(), |all, it| all.with(&it.serials));
        let totals = inputs.iter().fold(Totals::default(), |all, it| all.plus(it.totals));
        Arc::new(IndexSegment { id, names, serials, totals, ..IndexSegment::default() })
    }

    async fn section(&self, segment: &IndexSegment) -> Arc<Names> {
        self.segments.section(&TenantId::single(), segment, segment.names.unwrap()).await.unwrap()
    }

    /// Answers as a query does, and compares with reading all blocks. Returns the number of entries,
    /// and the serials of the blocks that were read.
    async fn ask(
        &self,
        segment: &IndexSegment,
        tag: Option<&str>,
        window: Option<Window>,
    ) -> (usize, Vec<u64>) {
        let field = tag.map(|tag| parse_identifier(tag).unwrap());
        let question = Question { field: field.as_ref(), scope: None, window, is_filtered: false };
        let mut listing =
            Listing::read(&self.segments, &TenantId::single(), segment, question).await.unwrap();
        let mut found: BTreeSet<Entry> = listing.certain.drain(..).collect();
        let (mut expected, mut read) = (BTreeSet::new(), Vec::new());
        for (serial, block) in self.blocks.iter().enumerate().rev() {
            let serial = serial as u64;
            if segment.serials.contains(serial) {
                let entries = entries_in(block, question).await;
                if listing.serials_to_read(|entry| found.contains(entry)).contains(serial) {
                    found.extend(entries.iter().cloned());
                    read.push(serial);
                }
                expected.extend(entries);
            }
        }
        assert_eq!(found, expected, "{question:?}");
        (found.len(), read)
    }
}

async fn entries_in(block: &SourceRef, question: Question<'_>) -> BTreeSet<Entry> {
    let (mut entries, meta) = (BTreeSet::new(), block.block().unwrap().meta());
    if !question.reaches(meta.min_start_unix_nano, meta.max_end_unix_nano) {
        return entries;
    }
    let Some(field) = question.field else {
        visit_names(block, |scope, name| entries.extend([(scope, name.to_owned())]));
        return entries;
    };
    let window = question.window.filter(|_| !question.takes_whole_blocks());
    for (group, mut frame) in frames_of(block).await.into_iter().enumerate() {
        let rows = active_rows(&mut frame, group, window, &[], &ScanMetrics::default()).await;
        let level = level_of(field);
        let bound =
            frame.bindings(&rows.unwrap(), level == FieldLevel::Event, level == FieldLevel::Link);
        let (bound, vector) = (bound.unwrap(), frame.vector(field).unwrap());
        let places = match level {
            FieldLevel::Span => bound.spans,
            FieldLevel::Event => bound.events,
            FieldLevel::Link => bound.links,
        };
        places.iter().flatten().for_each(|at| add_value(&mut entries, &vector.get(at as usize)));
    }
    entries
}

fn add_value(entries: &mut BTreeSet<Entry>, value: &Value) {
    match value {
        Value::Nil => {}
        Value::Array(values) => values.iter().for_each(|value| add_value(entries, value)),
        value => entries.extend([(value.type_name(), value.to_string())]),
    }
}

fn between(start_seconds: u32, end_seconds: u32) -> Option<Window> {
    Some(Window { start_seconds, end_seconds })
}

#[tokio::test]
async fn sections_and_the_blocks_that_they_leave_open_give_the_whole_answer() {
    let mut random = Random::new(seed("sections_and_the_blocks_that_they_leave_open"));
    let mut tags: Vec<String> =
        INTRINSICS.map(|(intrinsic, _)| FieldRef::Intrinsic(intrinsic).to_string()).into();
    for scope in SCOPES.map(|(_, scope)| scope).into_iter().chain([""]) {
        tags.extend([KEYS[0], KEYS[5], "nowhere"].map(|key| format!("{scope}.{key}")));
    }
    for _ in fuzz_rounds(sample_or_all(1, 4)) {
        let (mut world, mut indexed) = (Sections::new(), Vec::new());
        for second in [100, 110, 120, 130] {
            let one = random_block(&mut random, second).await;
            let other = random_block(&mut random, second + 5).await;
            indexed.push(world.run_indexing(vec![one, other]).await);
        }
        let older = world.merge_segments(&indexed[..3]).await;
        let all = world.merge_segments(&[older, indexed[3].clone()]).await;
        let start = 95 + random.below(40) as u32;
        let some = between(start, start + random.below(30) as u32);
        for tag in tags.iter().map(|tag| Some(tag.as_str())).chain([None]) {
            for window in [None, between(100, 150), some, Some(Window::since(start))] {
                let (_, read) = world.ask(&all, tag, window).await;
                let is_whole = window.is_none() || window == between(100, 150);
                let is_scoped = !tag.is_some_and(|tag| tag.starts_with('.'));
                assert!(!(is_whole && is_scoped) || read.is_empty(), "{tag:?} {window:?}");
            }
            world.ask(&indexed[1], tag, some).await;
        }
    }
}

#[tokio::test]
async fn a_slot_that_the_window_cuts_is_read_only_for_a_lacking_value() {
    let (mut world, mut indexed) = (Sections::new(), Vec::new());
    for (first, values) in [(10, [1, 2]), (20, [1, 2]), (30, [2, 3])] {
        let span = |(value, second)| TestSpan {
            second,
            resource: vec![pair("r", IntValue(value))],
            attributes: vec![pair("n", IntValue(value))],
            ..TestSpan::default()
        };
        let spans: Vec<_> = values.into_iter().zip([first, first + 5]).map(span).collect();
        indexed.push(world.run_indexing(vec![block_of(&spans).await]).await);
    }
    let all = world.merge_segments(&indexed).await;
    for tag in ["span.n", ".n", ".r"] {
        assert_eq!(world.ask(&all, Some(tag), between(12, 28)).await, (2, vec![]), "{tag}");
        assert_eq!(world.ask(&all, Some(tag), between(12, 32)).await, (2, vec![2]), "{tag}");
    }
    assert_eq!(world.ask(&all, Some("span:childCount"), None).await, (1, vec![2, 1, 0]));
}

#[tokio::test]
async fn a_cut_segment_answers_nothing_and_is_merged_without_names() {
    let mut world = Sections::new();
    let whole = world.settle_ints("n", 0..3).await;
    let cut = Arc::new(IndexSegment { is_cut: true, ..IndexSegment::clone(&whole) });
    assert_eq!(world.ask(&cut, Some("span.n"), None).await, (3, vec![0]));
    let later = world.settle_ints("n", 0..3).await;
    assert_eq!(world.merge_segments(&[cut, later]).await.names, None);
}

#[tokio::test]
async fn too_many_or_too_long_values_are_read_from_their_blocks() {
    let (mut world, most) = (Sections::new(), FIELD_VALUES_MAX as i64);
    let many = world.settle_ints("n", 0..most + 1).await;
    let older = world.settle_ints("n", most - 1..most + 1).await;
    let full = world.settle_ints("n", 0..most).await;
    assert_eq!(world.ask(&many, Some("span.n"), None).await.1, [0]);
    assert_eq!(world.ask(&full, Some("span.n"), None).await, (FIELD_VALUES_MAX, vec![]));
    let merged = world.merge_segments(&[older, full]).await;
    assert_eq!(world.ask(&merged, Some("span.n"), None).await, (FIELD_VALUES_MAX + 1, vec![1]));

    let text = |key, bytes| pair(key, StringValue("x".repeat(bytes)));
    let attributes = vec![text("fits", VALUE_BYTES_MAX), text("long", VALUE_BYTES_MAX + 1)];
    let block = block_of(&[TestSpan { attributes, ..TestSpan::default() }]).await;
    let segment = world.run_indexing(vec![block]).await;
    assert_eq!(world.ask(&segment, Some("span.fits"), None).await, (1, vec![]));
    assert_eq!(world.ask(&segment, Some("span.long"), None).await, (1, vec![3]));
}

#[tokio::test]
async fn large_fields_lie_in_chunks_and_the_largest_are_given_up() {
    let (mut world, mut indexed) = (Sections::new(), Vec::new());
    for indexing in 0..3 {
        let span = |value: i64| {
            let text =
                |key| pair(&format!("k{indexing}.{key}"), StringValue(format!("{value:500}")));
            TestSpan { attributes: (0..16).map(text).collect(), ..TestSpan::default() }
        };
        let block = block_of(&(0..1000).map(span).collect::<Vec<_>>()).await;
        indexed.push(world.run_indexing(vec![block]).await);
    }
    let merged = world.merge_segments(&indexed).await;
    let names = world.section(&merged).await;
    let inline: usize = names.fields.values().map(|field| field.values.len()).sum();
    assert!(inline < 1100 && names.chunks.len() > 10, "{inline} {}", names.chunks.len());
    let mut listed = 0;
    for (indexing, key) in (0..3).flat_map(|indexing| (0..16).map(move |key| (indexing, key))) {
        let (values, read) =
            world.ask(&merged, Some(&format!("span.k{indexing}.{key}")), None).await;
        assert_eq!(values, 1000);
        listed += usize::from(read.is_empty());
    }
    assert!(listed > 20 && listed * 1000 * entry_bytes(500) <= VALUES_BYTES_MAX, "{listed}");
}

#[tokio::test]
async fn keys_that_are_ids_do_not_hide_the_values_of_other_fields() {
    let (mut world, mut indexed) = (Sections::new(), Vec::new());
    let most = NAMES_BYTES_MAX / entry_bytes(1000);
    for (indexing, keys) in [most * 2 / 3, most * 2 / 3, most + 1].into_iter().enumerate() {
        let id = |key| pair(&format!("id{indexing}.{key:01000}"), IntValue(1));
        let (resource, attributes) = (vec![pair("r", IntValue(1))], (0..keys).map(id).collect());
        let block = block_of(&[TestSpan { resource, attributes, ..TestSpan::default() }]).await;
        indexed.push(world.run_indexing(vec![block]).await);
    }
    assert_eq!(world.ask(&indexed[2], None, None).await, (most + 2, vec![2]));
    let merged = world.merge_segments(&indexed[..2]).await;
    assert!(world.section(&merged).await.fields.len() <= most + INTRINSICS.len() + 1);
    assert_eq!(world.ask(&merged, None, None).await.1, [0]);
    assert_eq!(world.ask(&merged, Some("resource.r"), None).await, (1, vec![]));
    let dropped = format!("span.id0.{:01000}", most * 2 / 3 - 1);
    assert_eq!(world.ask(&merged, Some(&dropped), None).await, (1, vec![0]));
}

#[tokio::test]
async fn neighbours_share_a_slot_if_there_are_too_many() {
    let (mut world, mut indexed) = (Sections::new(), Vec::new());
    for value in 0..SLOTS_MAX as i64 + 2 {
        indexed.push(world.settle_ints("n", value..value + 1).await);
    }
    let merged = world.merge_segments(&indexed).await;
    assert_eq!(world.section(&merged).await.slots.len(), SLOTS_MAX / 2 + 1);
    assert_eq!(world.ask(&merged, Some("span.n"), None).await, (SLOTS_MAX + 2, vec![]));
    assert_eq!(world.ask(&merged, Some("span.n"), between(15, 45)).await, (3, vec![1, 0]));
}
