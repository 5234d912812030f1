//! Masks texts in spans. Ids, times, numbers of items and attribute keys stay as they are.

pub mod detectors;
mod json;
mod preview;
mod shape;
mod text;

use std::{collections::HashSet, fmt, ops::Range};

use regex::bytes::Regex;
use skein_base::{
    error::{Error, Result},
    pattern,
};
use skein_proto::otlp::{
    common::v1::{AnyValue, KeyValue, any_value::Value},
    trace::v1::{ResourceSpans, ScopeSpans, Span},
};
pub use skein_spans::content::masked::REDACTED;

use self::{detectors::Detector, shape::LookAlikes};
pub use self::{
    preview::{Effect, Leftover, Preview},
    shape::{MaskRule, ShapeSurvey},
    text::{FindSecrets, redact},
};

/// TraceQL writes these before a key, so users do too.
const SCOPES: [&str; 6] = ["span.", "resource.", "event.", "link.", "instrumentation.", "."];

/// Begins the comment in which a stored pattern has the text that the user wrote.
const WRITTEN: &str = "(?x:#";

/// Translates a pattern from the syntax of TraceQL into that of the `regex` crate. Requests store
/// this form, because it means the same to all versions of Skein. Errors: `Invalid`.
pub fn stored_pattern(written: &str) -> Result<String> {
    if written.is_empty() {
        return Ok(String::new());
    }
    let translated = skein_traceql::translate_pattern(written).map_err(wrong_pattern)?;
    pattern::check_classes(&translated).map_err(wrong_pattern)?;
    // JSON has no line breaks, which would end the comment.
    Ok(format!("{WRITTEN}{}\n){translated}", serde_json::Value::from(written)))
}

/// Returns the text of which [`stored_pattern`] has made `stored`.
pub fn written_pattern(stored: &str) -> String {
    let comment = stored.strip_prefix(WRITTEN).and_then(|rest| rest.split('\n').next());
    comment.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_else(|| stored.to_owned())
}

fn wrong_pattern(error: Error) -> Error {
    error.context("invalid pattern")
}

/// The rule of a mask.
pub struct Redaction {
    /// Empty if the pattern applies to all texts.
    keys: HashSet<String>,
    pattern: Option<Regex>,
    /// Empty if there is a pattern.
    detectors: Vec<Detector>,
    /// Set if the pattern is only the shape of the real one.
    look_alikes: Option<LookAlikes>,
}

/// The pattern may be the secret itself, so it is not shown.
impl fmt::Debug for Redaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Redaction").finish_non_exhaustive()
    }
}

impl Redaction {
    /// Masks the values of `attributes` in every scope, or the matches of `pattern` in all texts.
    /// With both, it masks the matches in these attributes. `pattern` has the form of
    /// [`stored_pattern`]. Errors: `Invalid`.
    pub fn new(attributes: &[String], pattern: Option<&str>) -> Result<Self> {
        Self::with_detectors(attributes, pattern, &[])
    }

    /// Works like [`new`](Self::new), but `detectors` may take the place of the pattern. Unlike a pattern, they
    /// also replace whole numbers.
    pub fn with_detectors(
        attributes: &[String],
        pattern: Option<&str>,
        detectors: &[Detector],
    ) -> Result<Self> {
        if pattern.is_some() && !detectors.is_empty() {
            return Err(Error::invalid("a mask takes either a pattern or detectors"));
        }
        if attributes.iter().any(String::is_empty) || pattern == Some("") {
            return Err(Error::invalid(
                "the attributes and the pattern of a mask must not be empty",
            ));
        }
        if attributes.is_empty() && pattern.is_none() && detectors.is_empty() {
            return Err(Error::invalid("a mask needs attributes, a pattern or a detector"));
        }
        let pattern = pattern.map(pattern::compile_stored).transpose().map_err(wrong_pattern)?;
        let plain = attributes.iter().filter_map(|key| without_scope(key)).map(str::to_owned);
        let keys = plain.chain(attributes.iter().cloned());
        Ok(Self { keys: keys.collect(), pattern, detectors: detectors.to_vec(), look_alikes: None })
    }

    /// Returns true if it searches texts for secrets, and false if it replaces whole attributes.
    pub fn searches(&self) -> bool {
        self.pattern.is_some() || !self.detectors.is_empty()
    }

    /// Masks `spans`, and returns true if that has changed them. A second call changes nothing.
    pub fn apply(&self, spans: &mut [ResourceSpans]) -> bool {
        walk(spans, &mut |field| self.field(field))
    }

    /// Masks a text that is not an attribute, such as the name of a span. Returns true if it changes.
    pub fn name(&self, text: &mut String) -> bool {
        self.keys.is_empty() && self.text("", text)
    }

    /// Masks a text that is the value of attribute `key`. Returns true if it changes.
    pub fn attribute_text(&self, key: &str, text: &mut String) -> bool {
        match () {
            () if !self.covers(key) => false,
            () if self.searches() => self.text(key, text),
            () => std::mem::replace(text, REDACTED.to_owned()) != REDACTED,
        }
    }

    fn covers(&self, key: &str) -> bool {
        self.keys.is_empty() || self.keys.contains(key)
    }

    fn field(&self, field: Field<'_>) -> bool {
        let attribute = match field {
            Field::Text(_, text) => return self.name(text),
            Field::Attribute(_, attribute) => attribute,
        };
        let KeyValue { key, value, .. } = attribute;
        match () {
            () if !self.covers(key) => false,
            () if self.searches() => value.as_mut().is_some_and(|value| self.value(key, value)),
            () => {
                let redacted = AnyValue { value: Some(Value::StringValue(REDACTED.to_owned())) };
                value.replace(redacted) != *value
            }
        }
    }

    /// `key` is that of the attribute, followed by those of the maps around `value`.
    fn value(&self, key: &str, value: &mut AnyValue) -> bool {
        if let Some(masked) = self.masked_number(key, value) {
            value.value = Some(Value::StringValue(masked));
            return true;
        }
        match &mut value.value {
            Some(Value::StringValue(text)) => self.text(key, text),
            Some(Value::BytesValue(bytes)) => {
                self.masked(key, bytes).map(|it| *bytes = it).is_some()
            }
            Some(Value::ArrayValue(list)) => {
                any_changed(&mut list.values, |it| self.value(key, it))
            }
            // The keys of a nested map are data, and belong to the value.
            Some(Value::KvlistValue(list)) => any_changed(&mut list.values, |entry| {
                let has_new_key = self.text("", &mut entry.key);
                let path = format!("{key}.{}", entry.key);
                has_new_key | entry.value.as_mut().is_some_and(|it| self.value(&path, it))
            }),
            _ => false,
        }
    }

    /// Returns the text that replaces a whole number in which a detector finds a secret.
    fn masked_number(&self, key: &str, value: &AnyValue) -> Option<String> {
        let number = match value.value {
            _ if self.detectors.is_empty() => return None,
            Some(Value::IntValue(number)) => number,
            Some(Value::DoubleValue(number)) if (number as i64) as f64 == number => number as i64,
            _ => return None,
        };
        let mut digits = number.to_string();
        self.text(key, &mut digits).then_some(digits)
    }

    fn text(&self, key: &str, text: &mut String) -> bool {
        let Some(masked) = self.masked(key, text.as_bytes()) else { return false };
        *text = String::from_utf8(masked).unwrap_or_else(|_| REDACTED.to_owned());
        true
    }

    /// Returns the text without its secrets, or None if it has none.
    fn masked(&self, key: &str, text: &[u8]) -> Option<Vec<u8>> {
        redact(text, &|part| self.secrets(key, part))
    }

    /// Returns the positions of the secrets in `text`, which belongs to the attribute `key`, by ascending starts.
    fn secrets(&self, key: &str, text: &[u8]) -> Vec<Range<usize>> {
        match (&self.pattern, &self.look_alikes) {
            (Some(shape), Some(look_alikes)) => look_alikes.secrets(shape, text),
            (Some(pattern), None) => pattern.find_iter(text).map(|found| found.range()).collect(),
            (None, _) => {
                let mut secrets = Vec::new();
                for detector in &self.detectors {
                    detector.find(text, key.as_bytes(), &mut secrets);
                }
                secrets.sort_by_key(|secret| secret.start);
                secrets
            }
        }
    }
}

/// Returns a key without the scope that TraceQL writes before it, or None if it has none.
pub fn without_scope(key: &str) -> Option<&str> {
    SCOPES.iter().find_map(|scope| key.strip_prefix(scope))
}

/// A part of a trace that a mask may change.
enum Field<'a> {
    /// A text that is not an attribute, with its name.
    Text(&'static str, &'a mut String),
    /// An attribute, with the prefix of its scope.
    Attribute(&'static str, &'a mut KeyValue),
}

type Visit<'a> = dyn FnMut(Field<'_>) -> bool + 'a;

/// Calls `visit` for all fields of `spans`, and returns true if one call has returned true.
fn walk(spans: &mut [ResourceSpans], visit: &mut Visit<'_>) -> bool {
    any_changed(spans, |own| {
        own.resource
            .as_mut()
            .is_some_and(|it| walk_attributes("resource.", &mut it.attributes, visit))
            | visit(Field::Text("schema URL", &mut own.schema_url))
            | any_changed(&mut own.scope_spans, |spans| walk_scope(spans, visit))
    })
}

fn walk_scope(spans: &mut ScopeSpans, visit: &mut Visit<'_>) -> bool {
    let own = spans.scope.as_mut().is_some_and(|scope| {
        visit(Field::Text("instrumentation:name", &mut scope.name))
            | visit(Field::Text("instrumentation:version", &mut scope.version))
            | walk_attributes("instrumentation.", &mut scope.attributes, visit)
    });
    own | visit(Field::Text("schema URL", &mut spans.schema_url))
        | any_changed(&mut spans.spans, |span| walk_span(span, visit))
}

fn walk_span(span: &mut Span, visit: &mut Visit<'_>) -> bool {
    visit(Field::Text("span:name", &mut span.name))
        | visit(Field::Text("trace state", &mut span.trace_state))
        | span
            .status
            .as_mut()
            .is_some_and(|it| visit(Field::Text("span:statusMessage", &mut it.message)))
        | walk_attributes("span.", &mut span.attributes, visit)
        | any_changed(&mut span.events, |event| {
            visit(Field::Text("event:name", &mut event.name))
                | walk_attributes("event.", &mut event.attributes, visit)
        })
        | any_changed(&mut span.links, |link| {
            visit(Field::Text("trace state", &mut link.trace_state))
                | walk_attributes("link.", &mut link.attributes, visit)
        })
}

fn walk_attributes(scope: &'static str, all: &mut [KeyValue], visit: &mut Visit<'_>) -> bool {
    any_changed(all, |attribute| visit(Field::Attribute(scope, attribute)))
}

/// Calls `change` for all items, and returns true if it has changed one.
fn any_changed<T>(items: &mut [T], change: impl FnMut(&mut T) -> bool) -> bool {
    items.iter_mut().map(change).filter(|&has_changed| has_changed).count() > 0
}

/// Calls [`redact`] for the matches of `pattern`.
fn redact_matches(pattern: &Regex, text: &[u8]) -> Option<Vec<u8>> {
    redact(text, &|text| pattern.find_iter(text).map(|found| found.range()).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_proto::otlp::{
        common::v1::{ArrayValue, InstrumentationScope, KeyValueList},
        resource::v1::Resource,
        trace::v1::{Status, span},
    };
    use skein_testkit::random::{Random, fuzz_rounds, seed};

    use super::*;

    pub(super) fn pair(key: &str, value: Value) -> KeyValue {
        KeyValue {
            key: key.into(),
            value: Some(AnyValue { value: Some(value) }),
            ..Default::default()
        }
    }

    /// Returns a span that has `user` as the attribute `user.id` of every scope, and `text` as all
    /// other texts.
    pub(super) fn spans(user: Value, text: &str) -> Vec<ResourceSpans> {
        let nested = KeyValueList { values: vec![pair(text, Value::BytesValue(text.into()))] };
        let values = [Value::StringValue(text.into()), Value::KvlistValue(nested)];
        let list = ArrayValue { values: values.map(|it| AnyValue { value: Some(it) }).into() };
        let attributes =
            || vec![pair("user.id", user.clone()), pair("list", Value::ArrayValue(list.clone()))];
        let span = Span {
            name: text.into(),
            trace_state: text.into(),
            status: Some(Status { message: text.into(), code: 2 }),
            attributes: attributes(),
            events: vec![span::Event {
                name: text.into(),
                attributes: attributes(),
                ..Default::default()
            }],
            links: vec![span::Link {
                trace_state: text.into(),
                attributes: attributes(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let (name, version) = (text.into(), text.into());
        let scope =
            InstrumentationScope { name, version, attributes: attributes(), ..Default::default() };
        vec![ResourceSpans {
            resource: Some(Resource { attributes: attributes(), ..Default::default() }),
            scope_spans: vec![ScopeSpans {
                scope: Some(scope),
                spans: vec![span],
                schema_url: text.into(),
            }],
            schema_url: text.into(),
        }]
    }

    fn masked(
        keys: &[&str],
        pattern: Option<&str>,
        mut spans: Vec<ResourceSpans>,
    ) -> Vec<ResourceSpans> {
        let keys: Vec<String> = keys.iter().map(|&key| key.into()).collect();
        let redaction = Redaction::new(&keys, pattern).unwrap();
        assert!(redaction.apply(&mut spans));
        assert!(!redaction.apply(&mut spans));
        spans
    }

    pub(super) fn text(text: &str) -> Value {
        Value::StringValue(text.into())
    }

    #[test]
    fn a_pattern_masks_all_texts() {
        let before = spans(text("token=1"), "/ä?token=abc&page=2&token=d");
        let after = spans(text(REDACTED), "/ä?[redacted]&page=2&[redacted]");
        assert_eq!(masked(&[], Some("token=[^&]+"), before), after);
    }

    #[test]
    fn a_named_attribute_is_masked_in_every_scope_whatever_its_type() {
        for key in ["user.id", "span.user.id", ".user.id"] {
            let before = spans(Value::IntValue(4711), "4711");
            assert_eq!(masked(&[key], None, before), spans(text(REDACTED), "4711"));
        }
    }

    #[test]
    fn with_both_the_pattern_applies_only_to_the_attributes() {
        let before = spans(text("u-4711"), "4711");
        assert_eq!(
            masked(&["user.id"], Some("[0-9]*"), before),
            spans(text("u-[redacted]"), "4711")
        );
    }

    #[test]
    fn a_detector_masks_texts_and_whole_numbers_also_in_late_spans() {
        let cards = [Detector::CardNumber];
        let open = Redaction::with_detectors(&[], None, &cards).unwrap();
        let finished = ShapeSurvey::new(&[], None).with_detectors(&cards).rule().redaction();
        for redaction in [open, finished] {
            for number in [
                Value::IntValue(4_242_424_242_424_242),
                Value::DoubleValue(4_242_424_242_424_242.0),
            ] {
                let mut stored = spans(number, "order 4711: 4242 4242 4242 4242");
                assert!(redaction.apply(&mut stored));
                assert_eq!(stored, spans(text(REDACTED), "order 4711: [redacted]"));
            }
            assert!(!redaction.apply(&mut spans(Value::IntValue(4_242_424_242_424_243), "ok")));
        }
        assert!(Redaction::with_detectors(&[], Some("a"), &cards).is_err());
    }

    #[test]
    fn masking_twice_equals_masking_once() {
        let mut random = Random::new(seed("masking_twice_equals_masking_once"));
        let pieces = ["a", "red", "]", "[", "ä", " ", "1", REDACTED];
        let patterns =
            ["red", ".", "^.", ".{4}", ".{3}$", r"\]\w", r"\w+", "a.*1", r"(?-u)\xc3", r"\b\w"];
        let redactions = patterns.map(|it| Redaction::new(&[], Some(it)).unwrap());
        for _ in fuzz_rounds(500) {
            let redaction = &redactions[random.index(redactions.len())];
            let mut text = random.list(12, |random| random.pick(&pieces)).concat();
            let before = text.clone();
            redaction.name(&mut text);
            assert!(!redaction.name(&mut text), "{before} became {text}");
        }
    }

    #[test]
    fn a_stored_pattern_means_what_it_means_in_a_search() {
        for (written, before, after) in [
            (r"token=\w{32,256}", format!("token={}&", "a".repeat(40)), "[redacted]&"),
            (r"[\w.+-]{1,64}@[\w.-]{1,255}", "to a.b@c.de now".into(), "to [redacted] now"),
            (r#"{"id":\d+}"#, r#"a{"id":1}"#.into(), "a[redacted]"),
            (r"\Qa.b\E", "a.b axb".into(), "[redacted] axb"),
            ("BEGIN.*END", "BEGIN\nkey\nEND!".into(), "[redacted]!"),
            ("a #\n\"", "a #\n\" a".into(), "[redacted] a"),
        ] {
            let (stored, mut text) = (stored_pattern(written).unwrap(), before);
            assert_eq!(written_pattern(&stored), written);
            Redaction::new(&[], Some(&stored)).unwrap().name(&mut text);
            assert_eq!(text, after, "{written}");
        }
        assert_eq!(written_pattern(r"\w+"), r"\w+", "as earlier versions store it");
    }

    #[test]
    fn a_mask_that_could_change_nothing_is_refused() {
        assert!(Redaction::new(&[], None).is_err());
        assert!(Redaction::new(&[], Some("")).is_err());
        assert!(Redaction::new(&[String::new()], None).is_err());
        assert!(Redaction::new(&[], Some("(")).unwrap_err().message().contains("unclosed group"));
    }
}
