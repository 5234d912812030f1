#![allow(clippy::unwrap_used)]

use arrow::{array::Int64Array, buffer::BooleanBuffer, record_batch::RecordBatch};
use object_store::memory::InMemory;
use prost::Message;
use skein_base::{substring::Substring, tenant::TenantId};
use skein_spans::{
    BlockId,
    builder::{SpanBuilder, SpanFields},
    lists,
    otlp::wire::write_bytes_field,
    read::Texts,
    sample_rate::SampleRate,
    schema::{ColumnPolicy, RareField},
    value::{Value, key_value},
};
use skein_testkit::random::{Random, seed};

use super::*;
use crate::{
    column_cache::ColumnCache,
    native::{
        put::put_block,
        reader::{BlockReader, HeldChunks, Rows},
    },
};

/// Adds a trace of one span that has `text` in every place for texts. Traces with higher numbers
/// come first in a block.
fn add_trace(builder: &mut SpanBuilder, number: u64, text: &str) {
    let pair = |key: &str, value: Value| key_value(key, &value).encode_to_vec();
    let field = |number, body: &[u8]| {
        let mut message = Vec::new();
        write_bytes_field(&mut message, number, body);
        message
    };
    let bytes = text.as_bytes();
    let resource = builder.resource(Some(&field(1, &pair("service.name", text.into()))), bytes);
    let scope = builder.scope(Some(&field(1, bytes)), bytes);
    let list = Value::Array(vec![text.into(), "b".into()].into());
    builder.begin_span();
    builder.begin_event();
    for attribute in [pair("a", text.into()), pair("list", list.clone()), pair(text, list)] {
        builder.attribute(&attribute).unwrap();
        builder.event_attribute(&attribute).unwrap();
    }
    builder.attribute(&pair(&format!("{text}.number"), Value::Int(1))).unwrap();
    builder.finish_event(number, bytes, 0);
    builder.link([1; 16], [1; 8], |other| other.extend(field(4, &pair(text, text.into()))));
    let fields = SpanFields {
        trace_id: u128::from(number).to_be_bytes(),
        span_id: number.to_be_bytes(),
        start_unix_nano: number,
        end_unix_nano: number + 1,
        name: bytes,
        trace_state: bytes,
        status_message: bytes,
        ..SpanFields::default()
    };
    builder.finish_span(resource, scope, &fields);
}

fn written(mut builder: SpanBuilder) -> BlockObjects {
    write_block(&OrderedSpans::of(builder.snapshot(), ColumnPolicy::BLOCK)).unwrap()
}

async fn opened(builder: SpanBuilder) -> BlockReader {
    stored(written(builder)).await
}

async fn stored(objects: BlockObjects) -> BlockReader {
    let store = Arc::new(InMemory::new());
    let meta = put_block(&*store, &TenantId::single(), BlockId::random(), objects).await;
    BlockReader::open(store, Arc::new(meta.unwrap())).await.unwrap()
}

async fn whole(block: &BlockReader, rows: Option<&[Range<usize>]>) -> RecordBatch {
    let (columns, events) = (block.schema().columns(), block.schema().event_columns());
    block.read(0, &columns, &events, rows).await.unwrap().0
}

fn append(builder: &mut SpanBuilder, block: &BlockReader, batch: &RecordBatch) {
    let BlockIndex { resources, scopes, .. } = block.index();
    builder.append_batch(batch, block.schema(), resources, scopes).unwrap();
}

/// If two blocks differ only in the rows that are left out, and give the same bytes, then these
/// bytes tell nothing about those rows.
#[tokio::test]
async fn a_block_of_some_rows_has_nothing_of_the_others() {
    let mut results = Vec::new();
    for secret in ["first secret", "another secret"] {
        let mut builder = SpanBuilder::default();
        (1..=30).for_each(|number| {
            add_trace(
                &mut builder,
                number,
                if (11..=20).contains(&number) { "kept" } else { secret },
            )
        });
        let (block, kept) = (opened(builder).await, 10..20);
        let selected = whole(&block, Some(std::slice::from_ref(&kept))).await;
        for batch in [selected, whole(&block, None).await.slice(kept.start, kept.len())] {
            let mut builder = SpanBuilder::default();
            append(&mut builder, &block, &batch);
            let BlockObjects { data, index, blooms, spans, .. } = written(builder);
            assert_eq!(spans, kept.len());
            results.push((data, index, blooms));
        }
    }
    assert!(results.iter().all(|result| *result == results[0]));
}

#[tokio::test]
async fn a_resource_or_scope_without_spans_is_not_stored() {
    let mut builder = SpanBuilder::default();
    builder.resource(None, b"secret");
    builder.scope(None, b"secret");
    add_trace(&mut builder, 1, "kept");
    let block = opened(builder).await;
    for table in [&block.index().resources, &block.index().scopes] {
        assert_eq!([0, 1].map(|id| table.schema_url(id)), [&b""[..], &b"kept"[..]]);
    }
}

#[tokio::test]
async fn a_span_keeps_its_share_and_of_two_copies_the_larger_share_stays() {
    let [small, large] = [0.05, 0.2].map(|number| SampleRate::of_number(number).unwrap());
    let mut merged = SpanBuilder::default();
    for shares in [[small, large, small, small], [large, small, SampleRate::ALL, small]] {
        let mut builder = SpanBuilder::default();
        for (share, number) in shares.into_iter().zip(1..) {
            builder.set_sample_rate(share);
            add_trace(&mut builder, number, "same");
        }
        let block = opened(builder).await;
        append(&mut merged, &block, &whole(&block, None).await);
    }
    let batch = whole(&opened(merged).await, None).await;
    let shares = [Some(small.stored()), None, Some(large.stored()), Some(large.stored())];
    assert_eq!(batch["share"].as_primitive(), &Int64Array::from(shares.to_vec()));

    let mut full = SpanBuilder::default();
    add_trace(&mut full, 1, "same");
    assert!(!opened(full).await.schema().has(Column::Rare(RareField::SampleRate)));
}

#[tokio::test]
async fn a_list_is_read_from_its_column_and_stays_in_the_rest() {
    let mut builder = SpanBuilder::default();
    (1..=10)
        .for_each(|number| add_trace(&mut builder, number, if number == 9 { "x" } else { "y" }));
    let block = opened(builder).await;
    assert_eq!(block.schema().list_column("x"), None, "only one span has it");
    let column = block.schema().list_column("list").unwrap();
    let (batch, _) = block.read(0, &[column], &[], None).await.unwrap();
    let (keys, values) = lists::values_of(batch.column(0)).unwrap();
    let lists = keys.values()[..3].iter().map(|&key| values[key as usize].to_string());
    assert_eq!(lists.collect::<Vec<_>>(), ["[y, b]", "[x, b]", "[y, b]"]);
    assert!(block.index().span_rest_keys.contains("list"));
}

#[test]
fn the_index_names_the_row_group_of_a_rare_key() {
    let mut builder = SpanBuilder::default();
    (1..=4).for_each(|number| add_trace(&mut builder, number, &format!("key{number}")));
    let mut spans = OrderedSpans::of(builder.snapshot(), ColumnPolicy::BLOCK);
    spans.order.traces.iter_mut().for_each(|trace| trace.wire_bytes = ROW_GROUP_WIRE_BYTES);
    let filter = BlockIndex::parse(&write_block(&spans).unwrap().index).unwrap().rest_filter;
    for scope in [RestScope::Span, RestScope::Event] {
        let groups = [0, 1, 2, 3].map(|group| filter.may_have(group, scope, "key3"));
        assert_eq!(groups, [false, true, false, false]);
    }
}

#[tokio::test]
async fn only_events_and_links_with_many_keys_are_copied_by_key() {
    for (keys, expected) in [(60_u64, &NestedScope::ALL[..0]), (64, &NestedScope::ALL[..])] {
        let mut builder = SpanBuilder::default();
        (1..=keys).for_each(|number| add_trace(&mut builder, number, &format!("key{number}")));
        assert_eq!(opened(builder).await.schema().nested_by_key, expected);
    }
}

#[tokio::test]
async fn a_link_key_reserves_and_prefetches_only_its_own_values() {
    let mut builder = SpanBuilder::default();
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    builder.begin_span();
    for (key, bytes, links) in [("small", 400, 100), ("large", 1 << 20, 1)] {
        let pair = key_value(key, &Value::from(&*"x".repeat(bytes))).encode_to_vec();
        for _ in 0..links {
            builder.link([1; 16], [1; 8], |other| write_bytes_field(other, 4, &pair));
        }
    }
    builder.finish_span(resource, scope, &SpanFields::default());
    let (block, mut held) = (opened(builder).await, HeldChunks::default());
    let [small, large] = [b"small", b"large"]
        .map(|key| [Column::NestedOf(NestedScope::Link, rest_by_key::key_hash(key))]);
    assert!((120_000..200_000).contains(&block.read_bytes(0, &small, &[], None)));
    assert!(block.read_bytes(0, &large, &[], None) > 1 << 20);
    let chunks = block.chunks_to_hold(0, &small, &[], &held);
    block.hold_chunks(chunks, &mut held).await.unwrap();
    assert_eq!(block.read_rows(0, &small, &[], Rows::All, &held).await.unwrap().1, 0);
}

/// Returns spans with `keys` rare keys, and a few with lists, repeated keys and large values. The first
/// trace is a row group of its own.
fn with_rare_keys(random: &mut Random, spans: usize, keys: u64) -> OrderedSpans {
    let mut builder = SpanBuilder::default();
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    for number in 0..spans as u64 {
        builder.begin_span();
        for _ in 0..random.pick(&[0_usize, 1, 2]) {
            let key: &str = &format!("key{}", random.below(keys));
            let attributes: Vec<(&str, Value)> = match random.below(500) {
                0 => vec![("large", Value::Array(vec![Value::from(&*"x".repeat(600))].into()))],
                1 => vec![(key, Value::Array(vec!["a".into(), "b".into()].into()))],
                2 => vec![(key, "first".into()), ("other", Value::Nil), (key, "second".into())],
                3..10 => vec![(key, Value::Int(random.bits() as i64))],
                value => vec![(key, Value::from(&*format!("value {}", value % 90)))],
            };
            for (key, value) in attributes {
                builder.attribute(&key_value(key, &value).encode_to_vec()).unwrap();
            }
        }
        let trace_id = u128::from(number / 8).to_be_bytes();
        let fields = SpanFields { trace_id, span_id: number.to_be_bytes(), ..Default::default() };
        builder.finish_span(resource, scope, &fields);
    }
    let mut spans = OrderedSpans::of(builder.snapshot(), ColumnPolicy::BLOCK);
    spans.order.traces[0].wire_bytes = ROW_GROUP_WIRE_BYTES;
    spans
}

#[tokio::test]
async fn both_versions_return_the_same_rare_attributes() {
    let mut random = Random::new(seed("both_versions_return_the_same_rare_attributes"));
    let spans = with_rare_keys(&mut random, once::SPANS_MIN, 400);
    let twice = stored(encode_block(&spans, false).unwrap()).await;
    let once = stored(write_block(&spans).unwrap()).await;
    assert!(twice.index().omitted_rest_bytes.is_empty());
    assert!(!once.index().omitted_rest_bytes.is_empty());
    let size = |block: &BlockReader| {
        block.column_size(Column::Rest, &[]).plus(block.column_size(Column::RestByKey, &[])).bytes
    };
    assert!(3 * size(&once) < 2 * size(&twice), "{} and {} bytes", size(&once), size(&twice));
    assert!(once.column_size(Column::Rest, &[]).rows > 0, "some rows cannot be omitted");

    let [small, large] =
        ["key7", "large"].map(|key| Column::RestOf(rest_by_key::key_hash(key.as_bytes())));
    for group in 0..2 {
        let all = once.index().row_groups[group].rows as usize;
        let (ranges, bits) =
            ([1..2, all / 2..all - 1], BooleanBuffer::collect_bool(all, |_| random.one_in(3)));
        for rows in [Rows::All, Rows::Only(&ranges), Rows::InPlace(&bits)] {
            let (columns, held) =
                ([Column::SpanId, Column::Rest, small, large], HeldChunks::default());
            let (expected, _) = twice.read_rows(group, &columns, &[], rows, &held).await.unwrap();
            let (found, _) = once.read_rows(group, &columns, &[], rows, &held).await.unwrap();
            assert!(found == expected, "row group {group}, {rows:?}");
        }
    }

    let (rest, mut held) = ([Column::Rest], HeldChunks::default());
    once.hold_chunks(once.chunks_to_hold(1, &rest, &[], &held), &mut held).await.unwrap();
    let (batch, fetched) = once.read_rows(1, &rest, &[], Rows::All, &held).await.unwrap();
    assert_eq!(fetched, 0);
    assert!(once.read_bytes(1, &rest, &[], None) >= batch.get_array_memory_size());
}

#[test]
fn a_block_with_few_spans_or_few_rare_keys_keeps_version_1() {
    let mut random = Random::new(seed("a_block_with_few_spans_or_few_rare_keys_keeps_version_1"));
    for (spans, keys) in [(2_000, 400), (once::SPANS_MIN, 10)] {
        let spans = with_rare_keys(&mut random, spans, keys);
        let index = write_block(&spans).unwrap().index;
        assert_eq!(index[4..8], 1_u32.to_le_bytes());
    }
}

fn random_text(random: &mut Random, words: usize) -> String {
    (0..words).map(|_| format!("{:016x}", random.bits())).collect()
}

/// Returns a span for each of `messages`, with it as `answer` and the one before it as `prompt`. The last
/// message comes first in a block. Each span also has a text of `system_words` that never changes.
fn conversation(random: &mut Random, messages: &[String], system_words: usize) -> SpanBuilder {
    let system = random_text(random, system_words);
    let mut builder = SpanBuilder::default();
    let resource = builder.resource(None, b"");
    let scope = builder.scope(None, b"");
    let mut prompt: &str = "first";
    for (answer, number) in messages.iter().zip(1_u64..) {
        builder.begin_span();
        for (key, text) in [("answer", answer.as_str()), ("prompt", prompt), ("system", &*system)] {
            builder.attribute(&key_value(key, &Value::from(text)).encode_to_vec()).unwrap();
        }
        let fields = SpanFields {
            trace_id: u128::from(number).to_be_bytes(),
            start_unix_nano: number,
            ..SpanFields::default()
        };
        builder.finish_span(resource, scope, &fields);
        prompt = answer.as_str();
    }
    builder
}

#[tokio::test]
async fn small_strings_among_repeated_large_ones_are_stored_once() {
    let mut random = Random::new(seed("small_strings_among_repeated_large_ones_are_stored_once"));
    let words = [40_usize, 30, 2, 1].into_iter().cycle().take(400);
    let messages: Vec<String> = words.map(|words| random_text(&mut random, words)).collect();
    // The heap has the system text and the messages of 640 bytes, and perhaps those of 480 and 32.
    for (system_words, message_bytes) in [(1_000_usize, 640 + 480 + 32), (40, 640)] {
        let block = opened(conversation(&mut random, &messages, system_words)).await;
        assert_eq!(block.index().heap.bytes as usize, 16 * system_words + 100 * message_bytes);
        let (at, _) = block.schema().attribute_columns("answer").next().unwrap();
        let column = Column::Attribute(at);
        let (batch, _) = block.read(0, &[column], &[], None).await.unwrap();
        let answers = Texts::of(batch.column(0)).unwrap();
        for (row, message) in messages.iter().rev().enumerate() {
            assert_eq!(answers.get(row), Some(message.as_str()), "row {row}");
        }
    }
}

#[tokio::test]
async fn a_page_is_searched_once_even_if_it_does_not_stay_in_the_cache() {
    let mut random = Random::new(seed("a_page_is_searched_once"));
    let messages: Vec<String> = (0..400).map(|_| random_text(&mut random, 100)).collect();
    let cache = ColumnCache::new(64 << 10);
    let block = opened(conversation(&mut random, &messages, 40)).await.keeping_pages(&cache);
    let (at, _) = block.schema().attribute_columns("answer").next().unwrap();
    let columns = [Column::Attribute(at)];
    let held = HeldChunks::default();
    let search = async |text: &str| {
        let substring = Substring::new(text).unwrap();
        let found = block.rows_that_may_have(0, (&columns, &[]), &substring, &held).await.unwrap();
        // This evicts the pages, which are larger than the cache.
        assert!(cache.usage().bytes <= 64 << 10);
        found
    };
    let (rows, first_bytes) = search("no such phrase").await;
    assert_eq!(rows.count_set_bits(), 0);
    let (rows, second_bytes) = search("no such phrase").await;
    assert_eq!(rows.count_set_bits(), 0);
    assert!(second_bytes < first_bytes / 10, "{second_bytes} of {first_bytes}");
    for row in [0, 163, 399] {
        let (rows, _) = search(&messages[399 - row][1_000..1_400]).await;
        assert!(rows.value(row), "row {row}");
    }
    // The halves of this text are too frequent to be listed.
    let (rows, _) = search("0a1b").await;
    for (row, message) in messages.iter().rev().enumerate() {
        assert!(rows.value(row) || !message.contains("0a1b"), "row {row}");
    }
}

#[tokio::test]
async fn a_search_caches_pages_only_if_it_finds_something() {
    let mut random = Random::new(seed("a_search_caches_pages_only_if_it_finds_something"));
    let messages: Vec<String> = (0..400).map(|_| random_text(&mut random, 100)).collect();
    let cache = ColumnCache::new(16 << 20);
    let block = opened(conversation(&mut random, &messages, 40)).await.keeping_pages(&cache);
    let (at, _) = block.schema().attribute_columns("answer").next().unwrap();
    let columns = [Column::Attribute(at)];
    let held = HeldChunks::default();
    for (text, is_there) in [("no such phrase", false), (&messages[200][100..140], true)] {
        let substring = Substring::exact(text).unwrap();
        let found = block.rows_that_may_have(0, (&columns, &[]), &substring, &held).await.unwrap();
        assert_eq!(found.0.count_set_bits() > 0, is_there, "{text}");
        assert_eq!(cache.usage().bytes > 64 << 10, is_there, "{text}");
    }
}

#[tokio::test]
async fn a_search_of_many_keys_finds_large_and_small_values() {
    const SPANS: usize = 60;
    const KEYS: usize = 40;
    let mut random = Random::new(seed("a_search_of_many_keys_finds_large_and_small_values"));
    // Each key has three values. The shortest is stored in the column instead of the heap.
    let values: Vec<[String; 3]> =
        (0..KEYS).map(|_| [200, 40, 1].map(|words| random_text(&mut random, words))).collect();
    let mut builder = SpanBuilder::default();
    let resource = builder.resource(None, b"");
    let scope = builder.scope(None, b"");
    for row in 0..SPANS {
        builder.begin_span();
        for (key, texts) in values.iter().enumerate() {
            let value = Value::from(texts[(row + key) % 3].as_str());
            builder.attribute(&key_value(&format!("m{key}"), &value).encode_to_vec()).unwrap();
        }
        let number = (SPANS - row) as u64;
        let fields = SpanFields {
            trace_id: u128::from(number).to_be_bytes(),
            start_unix_nano: number,
            ..SpanFields::default()
        };
        builder.finish_span(resource, scope, &fields);
    }
    let block = opened(builder).await.keeping_pages(&ColumnCache::new(16 << 20));
    let columns: Vec<Column> = (0..KEYS as u32).map(Column::Attribute).collect();
    assert!(block.has_references(0, &columns, &[]));
    let held = HeldChunks::default();
    let search = async |text: &str| {
        let substring = Substring::exact(text).unwrap();
        block.rows_that_may_have(0, (&columns, &[]), &substring, &held).await.unwrap().0
    };
    let rows = search("no such phrase").await;
    assert_eq!((rows.len(), rows.count_set_bits()), (SPANS, 0));
    for key in [0, 17, KEYS - 1] {
        for (at, text) in values[key].iter().enumerate() {
            let rows = search(&text[text.len() - 16..]).await;
            for row in (0..SPANS).filter(|row| (row + key) % 3 == at) {
                assert!(rows.value(row), "value {at} of key {key} in row {row}");
            }
        }
    }
}
