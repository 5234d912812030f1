//! Reads YAML in the same way as Tempo's parser (yaml.v2 of Go, which is mostly YAML 1.1).
//!
//! | in the file | is |
//! |---|---|
//! | `1_000_000`, `1.5e+07`, `0x10`, `010` | a whole number, where a key takes one |
//! | `yes`, `no`, `on`, `off`, `y`, `n` | true or false, where a key takes that |
//! | `1.10`, `1e3`, `yes` | the text as it was written, where a key takes text |
//! | `<<: *base` | the keys of another section, overridden by those beside it |
//! | several documents | the first one |
//!
//! So the meaning of a value depends on its key. [`read`] keeps the text, and [`super::walk`]
//! converts it to a number, a truth value or a text when it knows the key. `serde_yaml_ng` alone
//! would decide what `1.10` is, and the text would be lost. Therefore the document is read twice:
//! first for its structure, then for the text of its values.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize,
    de::{
        DeserializeSeed, EnumAccess, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor,
        value::EnumAccessDeserializer,
    },
};
use serde_yaml_ng::{
    Deserializer, Mapping, Value,
    value::{Tag, TaggedValue},
};
use skein_base::error::{Error, Result};

/// The tag of an unquoted value that YAML alone would read as a number or a truth value.
const UNQUOTED: &str = "unquoted";

/// The content of a file.
#[derive(Debug)]
pub struct Document {
    /// The first document, or null.
    pub content: Value,
    /// The line at which a second document begins. It is not read.
    pub next_at_line: Option<usize>,
}

/// Reads the first document of `text`. Errors: `Invalid`, with the line, and with the usual
/// solution if there is one.
pub fn read(text: &str) -> Result<Document> {
    let mut documents = Deserializer::from_str(text);
    let mut next = || documents.next().map(|document| Shape.deserialize(document));
    let shape = next().unwrap_or(Ok(Value::Null)).map_err(|error| explained(error, text))?;
    let is_another = next().is_some_and(|document| !matches!(document, Ok(Value::Null)));
    let content = match Deserializer::from_str(text).next() {
        Some(document) => {
            AsText(&shape).deserialize(document).map_err(|error| explained(error, text))?
        }
        None => Value::Null,
    };
    Ok(Document { content, next_at_line: is_another.then(|| second_document_line(text)).flatten() })
}

fn second_document_line(text: &str) -> Option<usize> {
    let mut has_content = false;
    for (index, line) in text.lines().enumerate() {
        if line.starts_with("---") {
            if has_content {
                return Some(index + 1);
            }
            has_content = line.trim_end().len() > 3;
        } else {
            has_content |= !line.trim().is_empty() && !line.starts_with(['#', '%']);
        }
    }
    None
}

/// The usual solutions for errors of the parser.
const REMEDIES: &[(&str, &str)] = &[
    (
        "mapping values are not allowed",
        "keys of one section need the same indentation, and text with a colon and a space in it needs quotes",
    ),
    ("did not find expected key", "keys of one section need the same indentation"),
    ("did not find expected '-'", "items of one list need the same indentation"),
    ("cannot start any token", "text that begins with this character needs quotes"),
    ("unknown escape character", "use single quotes, or write the backslash twice"),
    ("scanning an alias", "text that begins with * needs quotes"),
    ("scanning an anchor", "text that begins with & needs quotes"),
    ("unknown anchor", "text that begins with * needs quotes"),
];

fn explained(error: serde_yaml_ng::Error, text: &str) -> Error {
    let complaint = error.to_string();
    let line = error.location().map_or(0, |location| location.line());
    let is_indented_by_tab = |line: &str| {
        line.len() > line.trim_start().len()
            && line[..line.len() - line.trim_start().len()].contains('\t')
    };
    // The parser may report a tab only on the line after it.
    let tab = text
        .lines()
        .enumerate()
        .take(line.max(1))
        .skip(line.saturating_sub(2))
        .find(|(_, line)| is_indented_by_tab(line));
    let remedy = match tab {
        Some((index, _)) => Some(format!("line {} is indented by a tab; use spaces", index + 1)),
        None => REMEDIES
            .iter()
            .find(|(part, _)| complaint.contains(part))
            .map(|(_, remedy)| (*remedy).to_owned()),
    };
    let remedy = remedy.map(|remedy| format!(" ({remedy})")).unwrap_or_default();
    Error::invalid(format!("reading YAML: {complaint}{remedy}"))
}

/// Reads a node for the first time. `Value` cannot read itself here, because it refuses whole
/// numbers of more than 64 bits, such as an unquoted secret of 30 digits.
struct Shape;

impl<'de> DeserializeSeed<'de> for Shape {
    type Value = Value;

    fn deserialize<D: serde::Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

/// Defines methods of a visitor for scalars whose text [`AsText`] reads later.
macro_rules! visit_unquoted {
    ($($method:ident: $scalar:ty),*) => {
        $(fn $method<E>(self, _: $scalar) -> Result<Value, E> {
            Ok(Value::from(0))
        })*
    };
}

impl<'de> Visitor<'de> for Shape {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any YAML value")
    }

    visit_unquoted!(visit_bool: bool, visit_f64: f64, visit_i64: i64, visit_u64: u64);
    visit_unquoted!(visit_i128: i128, visit_u128: u128);

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(Self)? {
            list.push(item);
        }
        Ok(Value::Sequence(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Mapping::new();
        // Read keys as text, because a tenant may be called 007 or 1e3.
        while let Some(key) = entries.next_key::<String>()? {
            if map.insert(key.as_str().into(), entries.next_value_seed(Self)?).is_some() {
                return Err(A::Error::custom(format!("duplicate key: {key} stands here twice")));
            }
        }
        Ok(Value::Mapping(map))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<Value, A::Error> {
        Value::deserialize(EnumAccessDeserializer::new(tagged))
    }
}

/// Reads a node for the second time. Its structure is known from the first time, so this keeps the
/// text of its values.
struct AsText<'a>(&'a Value);

impl<'de> DeserializeSeed<'de> for AsText<'_> {
    type Value = Value;

    fn deserialize<D: serde::Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        match self.0 {
            Value::Mapping(_) => deserializer.deserialize_map(self),
            Value::Sequence(_) => deserializer.deserialize_seq(self),
            Value::Number(_) | Value::Bool(_) => deserializer.deserialize_str(self),
            Value::Null | Value::String(_) | Value::Tagged(_) => {
                IgnoredAny::deserialize(deserializer).map(|_| self.0.clone())
            }
        }
    }
}

impl<'de> Visitor<'de> for AsText<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the same as before")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Tagged(Box::new(TaggedValue { tag: Tag::new(UNQUOTED), value: text.into() })))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        for shape in self.0.as_sequence().into_iter().flatten() {
            list.extend(items.next_element_seed(AsText(shape))?);
        }
        Ok(Value::Sequence(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let (mut map, mut bases) = (Mapping::new(), Vec::new());
        for shape in self.0.as_mapping().into_iter().flat_map(Mapping::values) {
            let Some(key) = entries.next_key::<String>()? else { break };
            let value = entries.next_value_seed(AsText(shape))?;
            if key == "<<" {
                bases.push(value);
            } else {
                map.insert(key.into(), value);
            }
        }
        while let Some(base) = bases.pop() {
            match base {
                Value::Mapping(base) => {
                    for (key, value) in base {
                        map.entry(key).or_insert(value);
                    }
                }
                // The first of several sections overrides the others.
                Value::Sequence(several) => bases.extend(several.into_iter().rev()),
                _ => {
                    return Err(A::Error::custom(
                        "<< takes a section, such as *base, or a list of them",
                    ));
                }
            }
        }
        Ok(Value::Mapping(map))
    }
}

/// Returns the text of a single value, or None for sections, lists and null.
pub fn text(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::String(text) => Some(text.into()),
        Value::Number(number) => Some(number.to_string().into()),
        Value::Bool(truth) => Some(truth.to_string().into()),
        Value::Tagged(tagged) if tagged.tag == UNQUOTED => text(&tagged.value),
        _ => None,
    }
}

/// The keys whose values are texts, or maps of texts, in parts that the schema does not describe.
/// As a number, the label `1.10` or the password `12e34` would change.
const TEXT_KEYS: &str = "name node_name cluster_label external_labels headers remote_write_headers \
    username password bearer_token credentials client_id client_secret endpoint_params \
    access_key secret_key regex replacement";

/// Like [`plain`], for the value of `key`.
pub(super) fn plain_below(key: &str, value: Value) -> Value {
    if TEXT_KEYS.split(' ').any(|known| known == key) { as_written(value) } else { plain(value) }
}

fn as_written(value: Value) -> Value {
    match value {
        Value::Mapping(map) => {
            Value::Mapping(map.into_iter().map(|(key, value)| (key, as_written(value))).collect())
        }
        Value::Tagged(tagged) if tagged.tag == UNQUOTED => tagged.value,
        other => plain(other),
    }
}

/// Returns values as YAML alone reads them, except below keys that always have texts. This is for
/// parts that the schema does not describe.
pub fn plain(value: Value) -> Value {
    match value {
        Value::Mapping(map) => {
            let entry = |(key, value): (Value, Value)| {
                let value = plain_below(key.as_str().unwrap_or_default(), value);
                (key, value)
            };
            Value::Mapping(map.into_iter().map(entry).collect())
        }
        Value::Sequence(list) => Value::Sequence(list.into_iter().map(plain).collect()),
        Value::Tagged(tagged) if tagged.tag == UNQUOTED => {
            // A whole number of more than 64 bits stays text, or it would lose digits.
            let fits = |text: &&str| {
                !text.bytes().all(|byte| byte.is_ascii_digit()) || text.parse::<u64>().is_ok()
            };
            let text = tagged.value.as_str().filter(fits);
            let parsed = text.and_then(|text| serde_yaml_ng::from_str(text).ok());
            parsed.unwrap_or(tagged.value)
        }
        other => other,
    }
}

/// Reads a truth value.
pub fn truth(text: &str) -> Option<bool> {
    match text {
        "true" | "True" | "TRUE" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "y" | "Y" => {
            Some(true)
        }
        "false" | "False" | "FALSE" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "n" | "N" => {
            Some(false)
        }
        _ => None,
    }
}

/// Reads a whole number that is not negative. A fraction is cut off, as in Tempo.
pub fn whole_number(text: &str) -> Option<u64> {
    let text = text.replace('_', "").to_ascii_lowercase();
    let text = text.strip_prefix('+').unwrap_or(&text);
    let (digits, radix) = match text.as_bytes() {
        [b'0', b'x', ..] => (&text[2..], 16),
        [b'0', b'o', ..] => (&text[2..], 8),
        [b'0', b'b', ..] => (&text[2..], 2),
        [b'0', _, ..] => (&text[1..], 8),
        _ => (text, 10),
    };
    if digits.starts_with('+') {
        return None;
    }
    u64::from_str_radix(digits, radix).ok().or_else(|| {
        let is_decimal = text.starts_with(|c: char| c.is_ascii_digit() || c == '.')
            && text.bytes().all(|byte| b"0123456789.e+-".contains(&byte));
        let number =
            text.parse::<f64>().ok().filter(|number| is_decimal && *number < u64::MAX as f64)?;
        Some(number as u64)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn content(text: &str) -> Value {
        read(text).unwrap().content
    }

    fn error(text: &str) -> String {
        read(text).unwrap_err().to_string()
    }

    #[test]
    fn whole_numbers_have_gos_spellings() {
        for (written, number) in [
            ("1_000_000", 1_000_000),
            ("1.5e+07", 15_000_000),
            ("1e3", 1_000),
            ("5.0", 5),
            ("2.9", 2),
            ("0", 0),
            ("0x1F", 31),
            ("010", 8),
            ("0o17", 15),
            ("0b101", 5),
            ("089", 89),
            ("+7", 7),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(whole_number(written), Some(number), "{written}");
        }
        for bad in ["", "-1", "many", "1e99", "inf", "nan", "0x", "0x+5", "1.2.3", "10MB", "e5"] {
            assert_eq!(whole_number(bad), None, "{bad}");
        }
    }

    #[test]
    fn scalars_keep_their_text() {
        let content =
            content("a: 1.10\nb: 1e3\nc: yes\nd: 0x10\ne: '7'\nf: [1.50, true]\n007: ~\n");
        for (key, written) in [("a", "1.10"), ("b", "1e3"), ("c", "yes"), ("d", "0x10"), ("e", "7")]
        {
            assert_eq!(text(&content[key]).as_deref(), Some(written), "{key}");
        }
        assert_eq!(text(&content["f"][0]).as_deref(), Some("1.50"));
        assert_eq!((&content["007"], text(&content["007"])), (&Value::Null, None));
        let expected: Value = serde_yaml_ng::from_str(
            "{a: 1.1, b: 1000.0, c: 'yes', d: 16, e: '7', f: [1.5, true], '007': null}",
        )
        .unwrap();
        assert_eq!(plain(content), expected);
    }

    #[test]
    fn labels_and_secrets_that_look_like_numbers_stay_as_written() {
        let read =
            plain(content("[{password: 12e34, headers: {a: 0x1F}, histogram_buckets: [0.10]}]"));
        assert_eq!(read[0]["password"].as_str(), Some("12e34"));
        assert_eq!(read[0]["headers"]["a"].as_str(), Some("0x1F"));
        assert_eq!(read[0]["histogram_buckets"][0].as_f64(), Some(0.1));
    }

    #[test]
    fn long_numbers_keep_every_digit() {
        for written in ["7".repeat(20), "123".repeat(10), "9".repeat(64), format!("0x{:a<30}", "")]
        {
            let content = content(&format!("{written}: [{written}]"));
            assert_eq!(text(&content[&written][0]).as_deref(), Some(&*written));
            assert_eq!(plain(content)[&written][0].as_str(), Some(&*written));
        }
    }

    #[test]
    fn merged_keys_are_overridden_by_keys_of_the_section() {
        let merged = content(
            "a: &a {x: 1, y: 2}\nb: &b\n  <<: *a\n  y: 3\nc:\n  z: 4\n  <<: [{x: 5}, *b]\n",
        );
        assert_eq!(
            plain(merged["b"].clone()),
            serde_yaml_ng::from_str::<Value>("{y: 3, x: 1}").unwrap()
        );
        assert_eq!(
            plain(merged["c"].clone()),
            serde_yaml_ng::from_str::<Value>("{z: 4, x: 5, y: 3}").unwrap()
        );
        assert!(error("a: {<<: 5}").contains("<< takes a section"));
    }

    #[test]
    fn the_first_document_counts() {
        for (text, next) in [
            ("a: 1", None),
            ("# note\n---\na: 1\n...\n", None),
            ("a: 1\n---\n", None),
            ("a: 1\n---\n# nothing\n", None),
            ("---\na: 1\n--- # more\nb: 2\n", Some(3)),
            ("a: 1\n---\nb: [\n", Some(2)),
        ] {
            let document = read(text).unwrap();
            assert_eq!(
                (plain(document.content)["a"].as_u64(), document.next_at_line),
                (Some(1), next),
                "{text}"
            );
        }
        for nothing in ["", "\n", "# only a note\n", "---\n"] {
            assert_eq!(content(nothing), Value::Null, "{nothing:?}");
        }
    }

    #[test]
    fn mistakes_are_named_with_line_and_remedy() {
        let check = |text: &str, parts: [&str; 2]| {
            let error = error(text);
            assert!(parts.iter().all(|part| error.contains(part)), "{text:?}: {error}");
        };
        check("server:\n\thttp_listen_port: 1\n", ["line 2 is indented by a tab", "use spaces"]);
        check("server:\n  a: 1\n\tb: 1\n", ["line 3 is indented by a tab", "use spaces"]);
        check("server:\n  a: 1\n   b: 2\n", ["line 3", "same indentation"]);
        check("server:\n  a: 1\n b: 2\n", ["line 3", "same indentation"]);
        check("a: @home\n", ["line 1", "needs quotes"]);
        check("a: \"C:\\data\"\n", ["line 1", "single quotes"]);
        check("a: *.example.com\n", ["line 1", "begins with * needs quotes"]);
        check("a: &.example.com\n", ["line 1", "begins with & needs quotes"]);
        check("a: 1\nb: 2\na: 3\n", ["duplicate", "a"]);
        check("1: a\n'1': b\n", ["stands here twice", "1"]);
        check("a: [", ["line 2", "reading YAML"]);
    }
}
