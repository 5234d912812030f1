#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use arrow::array::StringArray;
use prost::Message;
use skein_base::substring::Substring;
use skein_testkit::random::{Random, seed};

use super::*;
use crate::{
    builder::{SpanBuilder, SpanFields},
    gather::OrderedSpans,
    read::Texts,
    schema::{Column, ColumnPolicy},
    value::key_value,
};

/// Returns texts that grow, lose their middle and change their start, as the history of an agent does.
fn histories(random: &mut Random) -> Vec<String> {
    let mut messages: Vec<String> = Vec::new();
    let mut all = Vec::new();
    for turn in 0..40 {
        let words = (0..=random.below(200)).map(|_| format!("{:x} ", random.bits()));
        messages.push(words.collect());
        if turn % 13 == 12 {
            messages.drain(1..5);
        }
        all.push(format!("{} {}]", turn / 7, messages.concat()));
    }
    all
}

/// Returns a trace for each text, in their order. A snapshot after some of them divides the heap into parts.
fn spans_of(texts: &[String], random: &mut Random) -> OrderedSpans {
    let mut builder = SpanBuilder::default();
    let resource = builder.resource(None, b"");
    let scope = builder.scope(None, b"");
    for (text, number) in texts.iter().zip(1_u128..) {
        builder.begin_span();
        builder.attribute(&key_value("text", &text.as_str().into()).encode_to_vec()).unwrap();
        let fields = SpanFields { trace_id: number.to_be_bytes(), ..SpanFields::default() };
        builder.finish_span(resource, scope, &fields);
        if random.one_in(3) {
            builder.snapshot();
        }
    }
    OrderedSpans::of(builder.snapshot(), ColumnPolicy::BLOCK)
}

#[test]
fn references_keep_their_ranges() {
    let ranges = [5..9, 9..70, 0..1, 1 << 40..(1 << 40) + 4096, 63..64];
    let mut stored = Vec::new();
    let mut writer = ReferenceWriter::new(&mut stored);
    ranges.iter().for_each(|range| writer.push(range.clone()));
    writer.finish();
    assert!(stored.is_ascii());
    let found: Vec<_> = Reference::of(&stored).unwrap().ranges().collect();
    assert_eq!(found, [5..70, 0..1, ranges[3].clone(), 63..64]);
}

#[test]
fn repeated_text_is_kept_once() {
    let mut random = Random::new(seed("repeated_text_is_kept_once"));
    let mut texts = histories(&mut random);
    texts.extend(["\0ref", "\0ref\0\x05", "", "x\0ref"].map(str::to_owned));
    texts.extend(["é".repeat(20_000), texts[7].clone()]);
    let spans = spans_of(&texts, &mut random);
    let column = spans.column(0..texts.len(), Column::Attribute(0), &[]).unwrap();
    let column = Texts::of(&column).unwrap();
    for (row, text) in texts.iter().enumerate() {
        assert!(column.get(row) == Some(text.as_str()), "row {row}");
    }
    let sent: usize = texts.iter().map(String::len).sum();
    assert!(spans.set.memory_bytes() < sent / 3, "{} of {sent}", spans.set.memory_bytes());
}

#[test]
fn equal_values_get_equal_references_whatever_came_between() {
    let mut random = Random::new(seed("equal_values_get_equal_references"));
    let text: Vec<u8> = (0..4_000).map(|_| random.bits() as u8).collect();
    // The values end at every place of a chunk, and many share more than the bytes of a key.
    let mut values: Vec<Vec<u8>> = (512..text.len()).map(|end| text[..end].to_vec()).collect();
    values.extend((512..text.len()).step_by(7).map(|end| [&text[..end], &text[..]].concat()));
    values.sort_by_cached_key(|_| random.bits());
    let mut deduplicator = Deduplicator::default();
    let references: Vec<Vec<u8>> =
        values.iter().map(|value| deduplicator.reference_to(value).to_vec()).collect();
    let heap = deduplicator.snapshot();
    for (value, reference) in values.iter().zip(&references) {
        assert!(*heap.value(reference) == **value);
        assert_eq!(deduplicator.reference_to(value), reference.as_slice());
    }
    assert_eq!(deduplicator.heap_bytes(), heap.bytes());
}

#[test]
fn a_value_may_differ_anywhere_from_the_one_that_is_guessed() {
    let mut random = Random::new(seed("a_value_may_differ_anywhere_from_the_one_that_is_guessed"));
    let first: Vec<u8> = (0..1_500).map(|_| random.bits() as u8).collect();
    let usual: Vec<u8> = (0..5_000).map(|_| random.bits() as u8).collect();
    let mut deduplicator = Deduplicator::default();
    let of_usual = deduplicator.reference_to(&usual).to_vec();
    for at in (0..usual.len()).step_by(37) {
        let mut changed = usual.clone();
        changed[at] ^= 1;
        for other in [changed, usual[..=at].to_vec(), [&usual[..], &usual[..=at]].concat()] {
            deduplicator.reference_to(&first);
            assert_eq!(deduplicator.reference_to(&usual), of_usual.as_slice());
            deduplicator.reference_to(&first);
            let reference = deduplicator.reference_to(&other).to_vec();
            assert!(*deduplicator.snapshot().value(&reference) == *other, "at {at}");
        }
    }
}

#[test]
fn a_value_is_ascii_only_if_all_its_chunks_are() {
    let mut random = Random::new(seed("a_value_is_ascii_only_if_all_its_chunks_are"));
    let text: Vec<u8> = (0..20_000).map(|_| random.bits() as u8 & 0x7f).collect();
    let mut deduplicator = Deduplicator::default();
    for at in [0, 700, 10_000, 19_999] {
        let mut invalid = text.clone();
        invalid[at] = 0xff;
        for _ in 0..2 {
            assert!(deduplicator.add_value(&text));
            assert!(!deduplicator.add_value(&invalid), "at {at}");
        }
    }
}

#[test]
fn a_value_that_is_added_twice_and_used_once_counts_once() {
    let mut random = Random::new(seed("a_value_that_is_added_twice_and_used_once_counts_once"));
    let value: Vec<u8> = (0..5_000).map(|_| random.bits() as u8).collect();
    let mut deduplicator = Deduplicator::default();
    deduplicator.add_value(&value);
    assert_eq!((deduplicator.replaced_bytes(), deduplicator.heap_bytes()), (5_000, 5_000));
    for expected in [5_000, 10_000] {
        deduplicator.reference_to(&value);
        assert_eq!(deduplicator.replaced_bytes(), expected);
    }
}

#[test]
fn values_that_never_repeat_take_little_more_memory() {
    let mut random = Random::new(seed("values_that_never_repeat_take_little_more_memory"));
    for length in [512, 600, 1_100, 2_000, 20_000] {
        let mut deduplicator = Deduplicator::default();
        for _ in 0..100_000 / length {
            let value: Vec<u8> = (0..length).map(|_| random.bits() as u8).collect();
            deduplicator.reference_to(&value);
        }
        let memory_bytes = deduplicator.memory_bytes();
        assert!(
            memory_bytes <= deduplicator.replaced_bytes() / 10 * 11,
            "{length}: {memory_bytes}"
        );
    }
}

#[test]
fn a_small_string_counts_as_repeated_text_only_among_large_ones() {
    let mut random = Random::new(seed("a_small_string_counts_as_repeated_text"));
    let large: String = (0..32).map(|_| format!("{:016x}", random.bits())).collect();
    let small = "s".repeat(100);
    for (first, expected) in [(large.as_str(), 900_u64), ("short", 0)] {
        let mut builder = SpanBuilder::default();
        let resource = builder.resource(None, b"");
        let scope = builder.scope(None, b"");
        for text in std::iter::once(first).chain([small.as_str(); 10]) {
            builder.begin_span();
            builder.attribute(&key_value("text", &text.into()).encode_to_vec()).unwrap();
            builder.finish_span(resource, scope, &SpanFields::default());
        }
        assert_eq!(builder.repeated_bytes(), expected);
    }
}

#[test]
fn keys_count_as_repeated_text_only_in_a_span_that_repeats_a_large_value() {
    let mut random = Random::new(seed("keys_count_as_repeated_text"));
    let mut large = || -> String { (0..32).map(|_| format!("{:016x}", random.bits())).collect() };
    let first = large();
    let second = large();
    let keys = ["c".repeat(30), "r".repeat(30)];
    let mut builder = SpanBuilder::default();
    let resource = builder.resource(None, b"");
    let scope = builder.scope(None, b"");
    // The lengths and tags of the two attributes take 8 and 6 bytes. Each attribute keeps 16.
    let repeated = 512 + (30 + 8 - 16) + (30 + 6 - 16);
    for (content, expected) in [(&first, 0_u64), (&first, repeated), (&second, 0)] {
        let before = builder.repeated_bytes();
        builder.begin_span();
        for (key, text) in keys.iter().zip([content.as_str(), "user"]) {
            builder.attribute(&key_value(key, &text.into()).encode_to_vec()).unwrap();
        }
        builder.finish_span(resource, scope, &SpanFields::default());
        assert_eq!(builder.repeated_bytes() - before, expected);
    }
}

#[test]
fn a_batch_needs_exactly_the_bytes_of_its_references() {
    let mut random = Random::new(seed("a_batch_needs_exactly_the_bytes_of_its_references"));
    let texts = histories(&mut random);
    let spans = spans_of(&texts, &mut random);
    let stored = spans.stored_batch(20..35, &[Column::Attribute(0)], &[]).unwrap();
    let references = Texts::of(stored.column(0)).unwrap();
    let mut is_needed = vec![false; spans.set.heap.bytes() as usize];
    for row in 0..stored.num_rows() {
        let reference = Reference::of(references.get(row).unwrap().as_bytes()).unwrap();
        reference.ranges().for_each(|it| is_needed[it.start as usize..it.end as usize].fill(true));
    }
    let needed = (0..is_needed.len() as u64).filter(|&at| is_needed[at as usize]);
    assert!(ranges_in(&stored).into_iter().flatten().eq(needed));
}

#[test]
fn a_substring_is_found_across_each_seam() {
    let mut random = Random::new(seed("a_substring_is_found_across_each_seam"));
    let texts = histories(&mut random);
    let spans = spans_of(&texts, &mut random);
    let stored = spans.stored_batch(0..texts.len(), &[Column::Attribute(0)], &[]).unwrap();
    let ranges = ranges_in(&stored);
    let rows_with = |text: &str| {
        spans.set.heap.rows_with(&Substring::new(text).unwrap(), &stored, &ranges).unwrap()
    };
    assert_eq!(rows_with("no such phrase").count_set_bits(), 0);

    let references = Texts::of(stored.column(0)).unwrap();
    let last = texts.len() - 1;
    let reference = Reference::of(references.get(last).unwrap().as_bytes()).unwrap();
    assert!(reference.ranges().count() > 5);
    let mut seam = 0;
    for range in reference.ranges() {
        seam += (range.end - range.start) as usize;
        let start = seam - 1 - random.index(20);
        let phrase = &texts[last][start..texts[last].len().min(start + 22)];
        let found = rows_with(phrase);
        for (row, text) in texts.iter().enumerate() {
            assert!(found.value(row) || !text.contains(phrase), "{phrase:?} in row {row}");
        }
    }
}

#[test]
fn candidates_keep_a_match_that_is_cut_into_two_or_three_pieces() {
    for (substring, occurrence) in [
        (Substring::new("kiss"), "\u{212a}I\u{17f}S"),
        (Substring::with_json_escapes("a\"é"), r#"A\\\"\u00e9"#),
        (Substring::exact("é"), "é"),
    ] {
        let substring = substring.unwrap();
        let value = format!("...{occurrence}...").into_bytes();
        let length = value.len();
        let cuts = (1..length).flat_map(|first| (first..length).map(move |second| (first, second)));
        for (first, second) in cuts {
            let mut page: Vec<u8> = Vec::new();
            let mut stored = Vec::new();
            let mut writer = ReferenceWriter::new(&mut stored);
            for piece in [&value[..first], &value[first..second], &value[second..]] {
                page.extend_from_slice(&[b'-'; 200]);
                let start = page.len() as u64;
                page.extend_from_slice(piece);
                writer.push(start..page.len() as u64);
            }
            writer.finish();
            let batch = batch_with(stored);
            let candidates = Candidates::in_page(&substring, 0, &page);
            let left = candidates.ranges_to_search(&substring, &batch, &ranges_in(&batch));
            let mut heap = Heap::default();
            heap.push(0, Buffer::from_vec(page));
            let found = heap.rows_with(&substring, &batch, &left).unwrap();
            assert!(found.value(0), "{occurrence} is cut at {first} and {second}");
        }
    }
}

/// Returns a batch with one span, whose only attribute is the reference `stored`.
fn batch_with(stored: Vec<u8>) -> RecordBatch {
    let column: ArrayRef = Arc::new(StringArray::from(vec![String::from_utf8(stored).unwrap()]));
    RecordBatch::try_from_iter([("span.text", column)]).unwrap()
}

#[test]
fn candidates_keep_each_match_across_seams_and_pages() {
    const PAGE_BYTES: usize = 8 << 10;
    let mut random = Random::new(seed("candidates_keep_each_match_across_seams_and_pages"));
    let text: String = (0..PAGE_BYTES / 4).map(|_| format!("{:016x}", random.bits())).collect();
    let mut heap = Heap::default();
    heap.push(0, Buffer::from_vec(text.clone().into_bytes()));
    // The first range of a value ends shortly before or after the end of a page.
    for end in (PAGE_BYTES - 30..PAGE_BYTES + 30).step_by(5) {
        let next = 2 * PAGE_BYTES + 1_000 + random.index(1_000);
        let mut stored = Vec::new();
        let mut writer = ReferenceWriter::new(&mut stored);
        writer.push(100..end as u64);
        writer.push(next as u64..next as u64 + 500);
        writer.finish();
        let batch = batch_with(stored);
        let ranges = ranges_in(&batch);
        let left_for = |substring: &Substring| {
            let mut pages = Vec::new();
            for (number, page) in text.as_bytes().chunks(PAGE_BYTES).enumerate() {
                let offset = (number * PAGE_BYTES) as u64;
                pages.push(Arc::new(Candidates::in_page(substring, offset, page)));
            }
            pages.reverse();
            Candidates::union(substring, &pages).ranges_to_search(substring, &batch, &ranges)
        };

        let value = [&text[100..end], &text[next..next + 500]].concat();
        let seam = end - 100;
        for start in (seam - 50..seam + 2).step_by(3) {
            let substring = Substring::exact(&value[start..start + 20]).unwrap();
            let found = heap.rows_with(&substring, &batch, &left_for(&substring)).unwrap();
            assert!(found.value(0), "a range ends at {end}, and the phrase begins at {start}");
        }
        let absent = Substring::exact("no such phrase").unwrap();
        assert!(left_for(&absent).is_empty(), "a range ends at {end}");
    }
}
