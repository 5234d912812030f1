#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, sync::Arc};

use skein_catalog::{ranges::Ranges, segment::SectionContent};
use skein_eval::value::holds;
use skein_series::cells::bucket_of;
use skein_spans::value::Value;
use skein_testkit::random::Random;
use skein_traceql::{AttributeScope, CompareOp, FieldRef};

use super::{
    accumulator::Accumulator,
    chunk::{Chunk, Label, Row, SlotCount},
    classes::{class_of, is_threshold, longest_of, shortest_of},
    layout::{COUNTS_TABLE, NAME, OPERATION_KEYS, SERVICE, SERVICE_KEYS, TABLES},
    *,
};

#[test]
fn the_format_description_has_the_dimensions_of_this_version() {
    let format = include_str!("../../../FORMAT.md");
    for keys in [SERVICE_KEYS, OPERATION_KEYS] {
        let list = format!("are `{}`.", keys.join("`, `"));
        assert!(format.contains(&list), "other dimensions need a new version: {list}");
    }
    assert_eq!(class_of(i64::MAX), 108, "other classes need a new version");
}

#[test]
fn a_class_lies_in_one_bucket_and_on_one_side_of_each_threshold() {
    use CompareOp::{Eq, Ge, Gt, Le, Lt, Ne};
    let classes = 0..=class_of(i64::MAX);
    let ends: Vec<(i64, i64)> =
        classes.map(|it| (shortest_of(it), longest_of(it).unwrap())).collect();
    for &(shortest, longest) in &ends {
        assert_eq!(class_of(shortest), class_of(longest));
        assert_eq!(bucket_of(shortest), bucket_of(longest));
        for nanos in [shortest, longest, longest - 1] {
            for op in [Eq, Ne, Lt, Le, Gt, Ge].into_iter().filter(|&op| is_threshold(op, nanos)) {
                let passes = |it: i64| holds(op, it.cmp(&nanos));
                let is_whole = |&(a, b): &(i64, i64)| {
                    passes(a) == passes(b) && passes(a) == passes(nanos.clamp(a, b))
                };
                assert!(ends.iter().all(is_whole), "{op:?} {nanos}");
            }
        }
    }
    assert!([Gt, Ge, Eq].into_iter().all(|op| is_threshold(op, 500_000_000)));
}

#[test]
fn only_the_service_above_its_budget_loses_a_dimension() {
    let (mut random, mut spans) = (Random::new(1), Chunk::default());
    let mut expected: BTreeMap<(String, u8, u64), Vec<u64>> = BTreeMap::new();
    for key in 0..3_000_u32 {
        let service = random.pick(&["ids", "plain"]);
        let name = Value::Int(if service == "ids" { i64::from(key) } else { i64::from(key % 5) });
        spans.labels.push(Label::new(&Arc::from(SERVICE), &Value::from(service)));
        spans.labels.push(Label::new(&Arc::from(NAME), &name));
        spans.keys.push(vec![2 * key, 2 * key + 1]);
        let (nanos, second) =
            (random.bits() >> random.pick(&[1_u32, 35, 62]), 600 + random.below(600));
        let (class, sum_nanos) = (class_of(nanos as i64), u128::from(nanos));
        spans.rows.push(Row {
            key,
            class,
            second,
            exact_offset: 0,
            count: 1,
            min_nanos: nanos,
            max_nanos: nanos,
            sum_nanos,
            spread: 0,
        });
        let kept = if service == "ids" { Value::Nil } else { name };
        let labels = format!("{:?} {kept:?}", Value::from(service));
        expected.entry((labels, class, second / 60 * 60)).or_default().push(nanos);
    }
    let mut sum = Accumulator::new(TABLES[5], 10);
    sum.add(&spans, &spans.rows.iter().collect::<Vec<_>>(), &[]);
    let place = TableChunk {
        table: 5,
        seconds: 600..1_200,
        rows: 0,
        plain_bytes: [0; 4],
        parts: Default::default(),
    };
    let stored = StoredChunk::new(place, sum.finish().encode(600, TABLES[5])).unwrap();
    let (services, names) = (stored.column(SERVICE).unwrap(), stored.column(NAME).unwrap());
    let chunk = stored.decode(|_| true).unwrap();
    assert_eq!((chunk.rows.len(), chunk.labels.len()), (expected.len(), 2 + 5 + 1));
    for row in chunk.rows {
        let labels = format!("{:?} {:?}", services[row.key as usize], names[row.key as usize]);
        let all = &expected[&(labels, row.class, row.second)];
        assert_eq!(row.count, all.len() as u64);
        assert_eq!(row.sum_nanos, all.iter().map(|&it| u128::from(it)).sum::<u128>());
        assert_eq!(
            (Some(&row.min_nanos), Some(&row.max_nanos)),
            (all.iter().min(), all.iter().max())
        );
    }
}

#[test]
fn counts_are_read_by_slot_and_a_slot_after_the_chunk_is_corrupt() {
    let row = |key, second, exact_offset, count| Row {
        key,
        second,
        exact_offset,
        count,
        ..Row::default()
    };
    let rows = vec![row(0, 600, 0, 3), row(0, 659, 1, 200), row(1, 607, 0, 1)];
    let chunk = Chunk { keys: vec![Vec::new(); 2], rows, ..Chunk::default() };
    let read = |end: u64| {
        let place = TableChunk {
            table: COUNTS_TABLE,
            seconds: 600..end,
            rows: 3,
            plain_bytes: [0; 4],
            parts: Default::default(),
        };
        let stored = StoredChunk::new(place, chunk.encode(600, TABLES[COUNTS_TABLE])).unwrap();
        let mut found = Vec::new();
        let result = stored.visit_counts(|key, _, counts| {
            found.push((key, counts.to_vec()));
            Ok(())
        });
        result.ok().map(|()| found)
    };
    let at = |slot, is_at_end, count| SlotCount { slot, is_at_end, count };
    let expected = vec![(0, vec![at(0, false, 3), at(59, true, 200)]), (1, vec![at(7, false, 1)])];
    assert_eq!(read(660), Some(expected));
    assert_eq!(read(659), None);
}

#[test]
fn a_service_without_a_wide_dimension_gets_four_budgets() {
    for (names, codes, kept) in [(25_u32, 16_u32, 400_usize), (25, 17, 17), (26, 4, 4)] {
        let mut spans = Chunk::default();
        for key in 0..names * codes {
            for (dimension, value) in [(NAME, key % names), ("span.code", key / names)] {
                spans.labels.push(Label::new(&Arc::from(dimension), &Value::Int(value.into())));
            }
            spans.keys.push(vec![2 * key, 2 * key + 1]);
            spans.rows.push(Row { key, count: 1, ..Row::default() });
        }
        let mut sum = Accumulator::new(TABLES[5], 100);
        sum.add(&spans, &spans.rows.iter().collect::<Vec<_>>(), &[]);
        assert_eq!(sum.finish().keys.len(), kept, "{names} names, {codes} codes");
    }
}

#[test]
fn tables_of_version_3_serve_neither_quantiles_nor_newer_keys() {
    // No members; one chunk of table 5 with the seconds 60 to 120; no gaps; no dropped dimensions.
    let stored = [&[0, 1, 5, 60, 60, 1][..], &[1; 12], &[0; TABLES.len()], &[0]].concat();
    let directory = TableDirectory::decode(&compressed(&stored).unwrap()).unwrap();
    assert!(!directory.chunks[0].has_spreads());
    assert_eq!(TableDirectory::decode(&directory.encode().unwrap()).unwrap(), directory);
    let gaps = |key: &str, needs_spreads: bool| {
        let field = FieldRef::Attribute { scope: AttributeScope::Span, name: key.to_owned() };
        let mut filter = TableFilter::exact(&[], &[field], Default::default()).unwrap();
        filter.needs_spreads = needs_spreads;
        filter.gaps_in(&directory, 5).unwrap()
    };
    assert!(gaps("rpc.system", false).is_empty());
    assert_eq!(gaps("rpc.system", true), ranges_of(60..120));
    assert_eq!(gaps("rpc.system.name", false), ranges_of(60..120));
}

#[test]
fn an_interval_is_covered_by_the_coarsest_valid_slots() {
    let mut directory = TableDirectory::default();
    directory.missing[0] = ranges_of(3_500..3_502);
    assert_eq!(TableDirectory::decode(&directory.encode().unwrap()).unwrap(), directory);
    let (filter, stale) =
        (TableFilter::exact(&[], &[], Default::default()).unwrap(), Ranges::of([7_300]));
    let cover = Cover::of(&directory, &stale, &filter, vec![3_493..7_330, 7_330..7_380]).unwrap();
    assert_eq!(cover.by_table[2], ranges_of(3_600..7_200));
    assert_eq!(cover.by_table[1].ranges(), [3_540..3_600, 7_200..7_260]);
    assert_eq!(
        cover.by_table[0].ranges(),
        [3_495..3_500, 3_505..3_540, 7_260..7_300, 7_305..7_380]
    );
    assert!(cover.by_table[3..].iter().all(Ranges::is_empty));
}
