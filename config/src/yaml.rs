//! Reads YAML in the same way as Tempo's parser (yaml.v2 of Go, which is mostly YAML 1.1).
//!
//! | in the file | is |
//! |---|---|
//! | `1_000_000`, `1.5e+07`, `0x10`, `010` | a whole number, where a key takes one |
//! | `yes`, `no`, `on`, `off`, `y`, `n` | true or false, where a key takes that |
//! | `1.10`, `1e3`, `yes` | the text as it was written, where a key takes text |
//! | `<<: *base` | the keys of another section, overridden by those beside it |
//! | nothing, `~`, `null` | as if the key or list item were absent |
//! | several documents | the first one |
//!
//! So the meaning of a value depends on its key. [`read`] keeps the text, and [`super::walk`]
//! converts it to a number, a truth value or a text when it knows the key.

use std::borrow::Cow;

use serde_yaml_ng::{
    Mapping, Value,
    value::{Tag, TaggedValue},
};
use skein_base::{
    error::{Error, Result},
    yaml::{self, Content, Node},
};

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
    let read = yaml::Document::read(text, yaml::BYTES_MAX).and_then(|document| {
        Ok(Document { content: with_texts(&document.root)?, next_at_line: document.next_at_line })
    });
    read.map_err(|error| error.context("reading YAML"))
}

/// Converts a node, and keeps the text of its numbers and truth values.
fn with_texts(node: &Node) -> Result<Value> {
    let tagged =
        |tag: &str, value| Value::Tagged(Box::new(TaggedValue { tag: Tag::new(tag), value }));
    let value = match &node.content {
        _ if node.is_null() => Value::Null,
        Content::Plain(text) if !node.is_string() => tagged(UNQUOTED, Value::from(&**text)),
        Content::Plain(text) | Content::Quoted(text) => Value::from(&**text),
        Content::Sequence(items) => {
            Value::Sequence(items.iter().map(with_texts).collect::<Result<_>>()?)
        }
        Content::Mapping(_) => {
            let mut map = Mapping::new();
            for (key, value) in node.entries() {
                let wrong =
                    |problem: &str| Error::invalid(format!("{problem} at {}", key.position));
                // Read keys as text, because a tenant may be called 007 or 1e3.
                let name =
                    key.text().ok_or_else(|| wrong("a key cannot be a list or a section"))?;
                if map.insert(name.into(), with_texts(value)?).is_some() {
                    return Err(wrong(&format!("duplicate key: {name} is set twice")));
                }
            }
            Value::Mapping(map)
        }
    };
    Ok(match &node.tag {
        Some(tag) => tagged(tag, value),
        None => value,
    })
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
const TEXT_KEYS: &str = "name node_name cluster_label external_labels headers http_headers remote_write_headers \
    username password bearer_token credentials client_id client_secret endpoint_params \
    access_key secret_key session_name tags regex replacement";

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
            let parsed = text.and_then(|text| yaml::parse(text).ok());
            parsed.unwrap_or(tagged.value)
        }
        other => other,
    }
}

/// The keys of filter policies and relabelling, for which an empty text differs from the default.
const EMPTY_TEXT_KEYS: [&str; 4] = ["value", "regex", "replacement", "separator"];

/// Removes the keys and list items without a value, as unset variables leave them.
pub(super) fn remove_nulls(value: &mut Value) {
    match value {
        Value::Mapping(map) => map.retain(|key, value| {
            remove_nulls(value);
            !value.is_null() || key.as_str().is_some_and(|key| EMPTY_TEXT_KEYS.contains(&key))
        }),
        Value::Sequence(list) => {
            list.retain(|item| !item.is_null());
            list.iter_mut().for_each(remove_nulls);
        }
        _ => {}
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
        let expected: Value = yaml::parse(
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
        assert_eq!(plain(merged["b"].clone()), yaml::parse::<Value>("{y: 3, x: 1}").unwrap());
        assert_eq!(plain(merged["c"].clone()), yaml::parse::<Value>("{z: 4, x: 5, y: 3}").unwrap());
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
        check("1: a\n'1': b\n", ["is set twice", "1"]);
        check("a: [", ["line 2", "reading YAML"]);
    }
}
