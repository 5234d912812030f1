#![allow(clippy::unwrap_used)]

use skein_catalog::segment::Posting;
use skein_proto::otlp::common::v1::{AnyValue, ArrayValue, any_value::Value};
use skein_source::probes::excluded_groups;
use skein_testkit::random::{Random, fuzz_rounds, seed};
use skein_traceql::{FieldExpr, compile_pattern, parse_identifier};

use super::*;
use crate::random_blocks::{TestSpan, block_of, frames_of, pair};

const KEY: &str = "exception.message";

async fn postings_of(span: TestSpan) -> Vec<Posting> {
    let (frames, mut hashes) = (frames_of(&block_of(&[span]).await).await, Vec::new());
    add_substring_hashes(
        &frames[0],
        &crate::attributes::FrameAttributes::of(&frames[0]).unwrap(),
        0,
        &mut hashes,
    )
    .unwrap();
    hashes.into_iter().map(|hash| Posting { hash, group: 0 }).collect()
}

async fn of_value(value: Value) -> Vec<Posting> {
    postings_of(TestSpan { attributes: vec![pair(KEY, value)], ..TestSpan::default() }).await
}

fn skips(postings: &[Posting], pattern: &str) -> bool {
    let lhs = Box::new(FieldExpr::Field(parse_identifier(&format!(".{KEY}")).unwrap()));
    let term = FieldExpr::Match { negated: false, lhs, pattern: pattern.to_owned() };
    term_probes(&term).is_some_and(|it| !excluded_groups(&[it], postings).is_empty())
}

#[tokio::test]
async fn a_row_group_with_a_match_is_never_skipped() {
    const WORDS: [&str; 10] =
        ["locks", "LOC\u{212a}\u{17f}", "lock", "ab", "AB", "503", "Сбой", "сбой", "ς\0", "\n"];
    const SYNTAX: [&str; 14] = [
        ".*", ".", "?", "+", "{2}", "|", "(ab|503)", "(ab)+", "(lock)?", "(|s)", "[aA]", "[ab]",
        r"\b", r"\d+",
    ];
    let mut random = Random::new(seed("a_row_group_with_a_match_is_never_skipped"));
    let mut groups = Vec::new();
    for _ in 0..40 {
        let text = random.list(8, |random| random.pick(&WORDS)).concat();
        // The second value of a key has no column.
        let mut pairs = random.list(1, |_| pair(KEY, Value::StringValue("x".into())));
        pairs.push(pair(KEY, Value::StringValue(text.clone())));
        let span = match random.below(3) {
            0 => TestSpan { attributes: pairs, ..TestSpan::default() },
            1 => TestSpan { resource: pairs, ..TestSpan::default() },
            _ => TestSpan { events: vec![pairs], ..TestSpan::default() },
        };
        groups.push((text, postings_of(span).await));
    }
    let (mut matches, mut skipped) = (0, 0);
    for _ in fuzz_rounds(300) {
        let parts =
            random.list(4, |it| if it.one_in(2) { it.pick(&WORDS) } else { it.pick(&SYNTAX) });
        let pattern = format!("{}.*{}.*", random.pick(&["", "(?i)"]), parts.concat());
        let Ok(regex) = compile_pattern(&pattern) else { continue };
        for (text, postings) in &groups {
            let (is_match, is_skipped) = (regex.is_match(text), skips(postings, &pattern));
            assert!(!(is_match && is_skipped), "{pattern:?} on {text:?}");
            matches += usize::from(is_match);
            skipped += usize::from(is_skipped);
        }
    }
    assert!(matches > 500 && skipped > 500, "{matches} matches, {skipped} skipped");
}

#[tokio::test]
async fn ids_do_not_crowd_out_words() {
    let text: String = (1000..3000).map(|id| format!("no order {id} ")).collect();
    let postings = of_value(Value::StringValue(text)).await;
    assert!(postings.len() < 20, "{}", postings.len());
    assert!(skips(&postings, ".*no user 2999.*") && !skips(&postings, ".*no order 2999.*"));
}

#[tokio::test]
async fn a_saturated_field_is_always_read() {
    let mut random = Random::new(1);
    let letters: String = (0..1000).map(|_| char::from(b'a' + random.below(26) as u8)).collect();
    let element = AnyValue { value: Some(Value::StringValue("text".into())) };
    for value in [
        Value::StringValue(letters),
        Value::StringValue("a".repeat(65 << 10)),
        Value::BoolValue(true),
        Value::ArrayValue(ArrayValue { values: vec![element] }),
    ] {
        let postings = of_value(value).await;
        assert!(postings.len() <= 4 && !skips(&postings, ".*deadlock.*"));
    }
}

/// The numbers come from a separate implementation of `engine/FORMAT.md`.
#[tokio::test]
async fn stored_hashes_never_change() {
    let attributes = KEYS.map(|key| pair(key, Value::StringValue("Loék".into()))).to_vec();
    let span = TestSpan { attributes, links: vec![Vec::new()], ..TestSpan::default() };
    let hashes: Vec<u64> = postings_of(span).await.iter().map(|it| it.hash).collect();
    assert_eq!(
        hashes,
        [
            0x5b_57a1_9000,
            0x5b_57a1_9001,
            0x5c_6c38_104d,
            0xc2_83b3_1e4d,
            0x0f_932a_74ae,
            0xc9_3aba_ed8d,
            0xea_60f7_10e3,
            0xb4_53ff_e32f
        ]
    );
}
