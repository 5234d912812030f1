#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_yaml_ng::{Mapping, Value};
use skein_testkit::random::{Random, seed};

use super::*;

#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    name: String,
    limit: Option<u32>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

fn error(text: &str) -> String {
    parse::<Value>(text).unwrap_err().to_string()
}

/// Reads `text` with the library, as the oracle for everything but aliases.
#[allow(clippy::disallowed_methods)]
fn by_library(text: &str) -> Option<Value> {
    serde_yaml_ng::from_str(text).ok()
}

#[test]
fn an_anchor_counts_wherever_it_is_used() {
    let anchor = format!("- &big {}\n", "x".repeat(100_000));
    let file = |uses: usize| anchor.clone() + &"- *big\n".repeat(uses);
    assert_eq!(parse::<Vec<String>>(&file(300)).unwrap().len(), 301);
    assert_eq!(
        error(&file(4_000)),
        "with its aliases expanded, the YAML exceeds the limit of 32 MiB at line 336 column 3"
    );
    let exact = Document::read(&file(3), BYTES_MAX).unwrap().expanded_bytes;
    assert!(Document::read(&file(3), exact).is_ok());
    assert!(Document::read(&file(3), exact - 1).is_err());
}

#[test]
fn every_way_to_multiply_a_document_is_refused() {
    let chain = |first: &str, next: fn(&str) -> String| {
        let link = |level| format!("k{level}: &a{level} {}\n", next(&format!("*a{}", level - 1)));
        format!("k0: &a0 {first}\n{}", (1..100_u32).map(link).collect::<String>())
    };
    let tags = format!("%TAG !e! tag:{}\n---\n{}", "x".repeat(100_000), "- !e!a 1\n".repeat(400));
    for text in [
        chain("[]", |last| format!("[{last}, {last}]")),
        chain("{}", |last| format!("{{a: {last}, b: {last}}}")),
        chain("{}", |last| format!("{{<<: [{last}, {last}]}}")),
        chain("x", |last| format!("{{? {last} : {last} }}")),
        tags,
    ] {
        assert!(error(&text).contains("exceeds the limit of 32 MiB at line"), "{text:.80}");
    }
    assert!(error("&a [*a]").contains("unknown anchor at line 1"));
    assert!(error(&"%TAG !a! b\n".repeat(2_000)).contains("%TAG directives"));
}

#[test]
fn nesting_is_refused_at_the_first_level_beyond_the_limit() {
    for (opening, column) in [("[", 129), ("{", 129), ("- ", 257), ("? ", 257), ("{a: ", 513)] {
        let expected = format!("deeper than the limit of 128 levels at line 1 column {column}");
        assert!(error(&opening.repeat(50_000)).ends_with(&expected), "{opening}");
    }
    let nested = |inner: &str| format!("{}{inner}{}", "[".repeat(100), "]".repeat(100));
    assert!(parse::<Value>(&nested("1")).is_ok());
    let through_alias = format!("- &a {}\n- {}", nested("1"), nested("*a"));
    assert!(error(&through_alias).contains("128 levels at line 2"));
    assert!(error(&format!("a: 1\n---\n{}", "[".repeat(50_000))).contains("begins at line 2"));
}

#[test]
fn merge_keys_fill_structs_and_errors_keep_their_line() {
    let base = "- &base\n  name: a\n  limit: 5\n  labels: {version: 1.10}\n";
    let rules: Vec<Rule> = parse(&format!("{base}- name: b\n  <<: *base\n")).unwrap();
    let labels = BTreeMap::from([("version".into(), "1.10".into())]);
    assert_eq!(rules[1], Rule { name: "b".into(), limit: Some(5), labels });
    for (second, parts) in [
        ("- <<: *base\n  limit: many\n", ["[1].limit: invalid type", "at line 6 column 10"]),
        ("- <<: *base\n  limt: 1\n", ["[1]: unknown field `limt`", "at line 6 column 3"]),
        ("- limit: 1\n", ["[1]: missing field `name`", "at line 5 column 3"]),
        ("- name: a\n  name: b\n", ["[1]: duplicate field `name`", "at line 5"]),
        ("- [a, 1]\n", ["[1]: invalid type: sequence", "at line 5"]),
        ("- <<: 5\n", ["<< takes a section", "at line 5"]),
        ("- <<: *base\n  <<: *base\n", ["<< appears twice", "at line 6"]),
        ("- name: a\u{7}\n", ["control characters", "at line 5 column 10"]),
        ("---\n- name: b\n", ["second YAML document", "line 5"]),
    ] {
        let error = parse::<Vec<Rule>>(&format!("{base}{second}")).unwrap_err().to_string();
        assert!(parts.iter().all(|part| error.contains(part)), "{second}: {error}");
    }
}

#[test]
fn empty_files_and_marks_are_no_content() {
    for text in ["", "\u{feff}", "# a comment\r\n", "---\n", "---\n...\n---\n"] {
        assert_eq!(parse::<Option<Vec<Rule>>>(text).unwrap(), None, "{text:?}");
    }
    let rule: Rule = parse("\u{feff}name: a\r\nlabels:\r\n---\r\n").unwrap();
    assert_eq!(rule, Rule { name: "a".into(), limit: None, labels: BTreeMap::new() });
}

#[test]
fn several_documents_share_one_limit() {
    let text = "name: a\n---\n---\nname: b\n";
    let documents = Document::read_all(text, BYTES_MAX).unwrap();
    let name = |it: &Document| it.deserialize::<Option<Rule>>().unwrap().map(|rule| rule.name);
    let names: Vec<_> = documents.iter().map(name).collect();
    assert_eq!(names, [Some("a".into()), None, Some("b".into())]);
    let bytes: usize = documents.iter().map(|document| document.expanded_bytes).sum();
    let error = Document::read_all(text, bytes - 1).unwrap_err().to_string();
    assert!(error.ends_with("bytes at line 4 column 7"), "{error}");
    assert!(Document::read_all("# nothing\n", BYTES_MAX).unwrap().is_empty());
}

#[test]
fn scalars_have_the_types_that_the_library_gives_them() {
    let mut random = Random::new(seed("yaml scalars"));
    let pieces: Vec<&str> =
        "0 1 7 9 00 - + . e E x o b f _ 0x 0o 0b .inf .nan inf nan true False ~ null yes"
            .split(' ')
            .collect();
    for _ in 0..3_000 {
        let count = 1 + random.below(3);
        let scalar: String = (0..count).map(|_| random.pick(&pieces)).collect();
        for text in [format!("a: {scalar}"), format!("a: '{scalar}'"), format!("a: !!str {scalar}")]
        {
            assert_eq!(parse::<Value>(&text).ok(), by_library(&text), "{text}");
        }
    }
}

/// Returns a random value as text and as what it means. Anchors are few, so they are redefined.
fn generated(
    random: &mut Random,
    anchors: &mut BTreeMap<u64, Value>,
    depth: u8,
) -> (String, Value) {
    let name = random.below(4);
    let kind = random.below(if depth == 0 { 2 } else { 5 });
    if kind == 0 && anchors.contains_key(&name) {
        return (format!("*n{name} "), anchors[&name].clone());
    }
    anchors.remove(&name);
    let (text, value) = match kind {
        0 | 1 => {
            let number = random.below(1_000);
            (number.to_string(), number.into())
        }
        2 => {
            let (texts, items): (Vec<_>, Vec<_>) =
                (0..3).map(|_| generated(random, anchors, depth - 1)).unzip();
            (format!("[{}]", texts.join(", ")), Value::Sequence(items))
        }
        _ => {
            let bases = anchors.iter().filter_map(|(name, base)| Some((name, base.as_mapping()?)));
            let (mut aliases, mut map) = (Vec::new(), Mapping::new());
            for (name, base) in bases.rev() {
                aliases.insert(0, format!("*n{name} "));
                map.extend(base.clone());
            }
            let mut texts = vec![format!("<<: [{}]", aliases.join(", "))];
            for key in [random.below(3), 3 + random.below(3)] {
                let (text, value) = generated(random, anchors, depth - 1);
                texts.push(format!("k{key}: {text}"));
                map.insert(format!("k{key}").into(), value);
            }
            (format!("{{{}}}", texts.join(", ")), Value::Mapping(map))
        }
    };
    anchors.entry(name).or_insert_with(|| value.clone());
    (format!("&n{name} {text}"), value)
}

#[test]
fn aliases_and_merge_keys_mean_what_was_generated() {
    let mut random = Random::new(seed("yaml aliases"));
    for _ in 0..300 {
        let (text, expected) = generated(&mut random, &mut BTreeMap::new(), 3);
        assert_eq!(parse::<Value>(&text).unwrap(), expected, "{text}");
    }
}

#[test]
fn a_scalar_may_end_the_file_and_a_tag_may_end_at_a_comma() {
    assert_eq!(parse::<Value>("expr: |\n  { }").unwrap()["expr"], "{ }");
    assert_eq!(parse::<Value>("[!!null, 1]").ok(), by_library("[null, 1]"));
}
