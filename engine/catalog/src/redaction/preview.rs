//! Applies a mask to copies of traces, and reports what it changes and what it leaves.
//!
//! A *secret* is a value that the mask replaces. After a trace is masked, it is searched for its own
//! secrets and those of the query. The report has counts and keys, never a secret.

use std::collections::{BTreeMap, BTreeSet};

use aho_corasick::{AhoCorasick, AhoCorasickKind};
use base64::{Engine, prelude::BASE64_STANDARD};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use regex::bytes::Regex;
use skein_base::error::{Error, Result};
use skein_proto::otlp::{
    common::v1::{AnyValue, KeyValue, any_value::Value},
    trace::v1::ResourceSpans,
};

use super::{
    Field, REDACTED, Redaction, redact_matches, text::visit_decoded, walk, without_scope,
    written_pattern,
};

/// Shorter secrets would be found everywhere by chance.
const SECRET_BYTES_MIN: usize = 4;
/// A shorter secret counts only as a whole word: `4711` is not in `147110`.
const WORD_BYTES_MAX: usize = 12;
/// Of a longer secret, only the beginning is searched for.
const SECRET_BYTES_MAX: usize = 64;
/// The secrets of a trace are searched for in groups of this size, which bounds the memory.
const SECRETS_AT_ONCE: usize = 4_096;
/// A shorter match in the hex or Base64 form of bytes is taken for chance.
const ENCODED_MATCH_BYTES_MIN: usize = 8;
/// A pattern that matches this text, such as `\w+` or `\d+`, does not describe a secret by itself.
const ORDINARY_TEXT: &[u8] = b"service.name http 200";

/// The most keys in each count. [`OTHER_KEYS`] stands for the rest.
const COUNTED_KEYS_MAX: usize = 200;
const OTHER_KEYS: &str = "other keys";
/// The most keys that are remembered for suggestions.
const SEEN_KEYS_MAX: usize = 10_000;
const KEY_BYTES_MAX: usize = 200;

const URL_ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The reason why a mask leaves a value that the user probably means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Leftover {
    /// The value contains a secret, in a place that the mask does not cover.
    Copy,
    /// The pattern matches the digits of a number, and numbers stay.
    Number,
    /// The pattern matches bytes only in their hex or Base64 form.
    Bytes,
    /// The key of the attribute contains a secret, and keys stay.
    Key,
    /// The value is a map in which an entry has the name of a masked attribute.
    Nested,
}

/// The effect of a mask on some traces. Places are named as in TraceQL, such as `span.user.id`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Effect {
    /// The number of traces that change.
    pub changed_traces: u64,
    /// The number of values that change, by place.
    pub changes: BTreeMap<String, u64>,
    /// The number of values that stay, by place and reason.
    pub leftovers: BTreeMap<(String, Leftover), u64>,
    /// Attribute keys of the traces, without their scopes.
    pub keys: BTreeSet<String>,
    /// The keys of the mask that the traces have.
    found_keys: BTreeSet<String>,
}

impl Effect {
    /// Returns true if a trace has this attribute of the mask.
    pub fn has_attribute(&self, named: &str) -> bool {
        self.found_keys.contains(named)
            || without_scope(named).is_some_and(|key| self.found_keys.contains(key))
    }
}

impl Redaction {
    /// Returns the pattern, unless it matches [`ORDINARY_TEXT`].
    fn specific_pattern(&self) -> Option<&Regex> {
        self.pattern.as_ref().filter(|pattern| redact_matches(pattern, ORDINARY_TEXT).is_none())
    }

    /// Returns true if a detector finds a secret in `text`.
    fn detects(&self, text: &str) -> bool {
        !self.detectors.is_empty() && self.masked("", text.as_bytes()).is_some()
    }

    /// Returns a TraceQL pattern for strings that contain a secret of this mask: a match of its pattern,
    /// or one of the `named` values of attributes that it replaces. None if no secret is known.
    pub fn search_pattern<'a>(
        &self,
        named: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Option<String> {
        if let Some(pattern) = self.specific_pattern() {
            return Some(format!(".*(?:{}).*", written_pattern(pattern.as_str())));
        }
        let mut secrets = BTreeSet::new();
        for (key, value) in named.filter(|(key, _)| self.covers(key)) {
            collect(self, key, value.as_bytes(), &mut secrets);
        }
        let secrets = secrets.iter().filter_map(|secret| str::from_utf8(secret).ok());
        let term = |secret: &str| match (regex::escape(secret), secret.len()) {
            (word, ..=WORD_BYTES_MAX) => format!("(?:.*[^0-9a-z])?{word}(?:[^0-9a-z].*)?"),
            (text, _) => format!(".*{text}.*"),
        };
        let terms: Vec<String> = secrets.map(term).collect();
        (!terms.is_empty()).then(|| format!("(?i){}", terms.join("|")))
    }
}

/// Adds up the [`Effect`] of a mask. It has no `Debug`, since it holds secrets.
pub struct Preview<'a> {
    redaction: &'a Redaction,
    specific_pattern: Option<&'a Regex>,
    named_secrets: BTreeSet<Vec<u8>>,
    effect: Effect,
}

impl<'a> Preview<'a> {
    /// Begins without traces.
    pub fn new(redaction: &'a Redaction) -> Self {
        let specific_pattern = redaction.specific_pattern();
        Self {
            redaction,
            specific_pattern,
            named_secrets: BTreeSet::new(),
            effect: Effect::default(),
        }
    }

    /// Notes that the query compares attribute `key` with `value`. If the mask would replace that
    /// value, it is a secret in all traces.
    pub fn add_named(&mut self, key: &str, value: &str) {
        if self.redaction.covers(key) {
            collect(self.redaction, key, value.as_bytes(), &mut self.named_secrets);
        }
    }

    /// Masks the spans of one trace, and counts. Each of `shown`, which are texts about this trace for
    /// the user, is replaced if it has a secret. Errors: `Internal`.
    pub fn add(&mut self, spans: &mut [ResourceSpans], shown: &mut [&mut String]) -> Result<()> {
        let mut tally = Tally::default();
        let mut secrets = self.named_secrets.clone();
        let has_changed = walk(spans, &mut |field| self.mask(field, &mut secrets, &mut tally));
        self.effect.changed_traces += u64::from(has_changed);

        let secrets: Vec<Vec<u8>> = secrets.into_iter().collect();
        // The pattern must be searched for even if there are no secrets.
        let groups = secrets.chunks(SECRETS_AT_ONCE).chain(secrets.is_empty().then_some(&[][..]));
        let (mut secret_keys, mut left) = (BTreeSet::new(), BTreeMap::new());
        for group in groups {
            let finder = Finder::new(group, self.specific_pattern)?;
            let is_secret = |key: &&String| finder.is_in_key(key) || self.redaction.detects(key);
            secret_keys.extend(tally.keys.iter().filter(is_secret).cloned());
            let mut position = 0_usize;
            walk(spans, &mut |field| {
                position += 1;
                if let Some(reason) = self.leftover(&field, &finder, &secret_keys) {
                    left.entry(position).or_insert_with(|| (Place::of(&field), reason));
                }
                false
            });
            for text in shown.iter_mut() {
                if finder.is_in(text.as_bytes()) || self.redaction.detects(text) {
                    REDACTED.clone_into(text);
                }
            }
        }

        let Effect { changes, leftovers, keys, .. } = &mut self.effect;
        for (place, values) in tally.changes {
            count(changes, place.name(&secret_keys), OTHER_KEYS.to_owned(), values);
        }
        for (place, reason) in left.into_values() {
            count(
                leftovers,
                (place.name(&secret_keys), reason),
                (OTHER_KEYS.to_owned(), reason),
                1,
            );
        }
        let room = SEEN_KEYS_MAX.saturating_sub(keys.len());
        let plain = tally.keys.difference(&secret_keys).filter(|key| key.len() <= KEY_BYTES_MAX);
        keys.extend(plain.take(room).cloned());
        Ok(())
    }

    /// Returns the effect on all traces so far.
    pub fn finish(self) -> Effect {
        self.effect
    }

    fn mask(
        &mut self,
        field: Field<'_>,
        secrets: &mut BTreeSet<Vec<u8>>,
        tally: &mut Tally,
    ) -> bool {
        let redaction = self.redaction;
        match &field {
            Field::Text(_, text) if redaction.keys.is_empty() => {
                collect(redaction, "", text.as_bytes(), secrets);
            }
            Field::Text(..) => {}
            Field::Attribute(_, KeyValue { key, value, .. }) => {
                if !tally.keys.contains(key) {
                    tally.keys.insert(key.clone());
                }
                if redaction.keys.contains(key) {
                    self.effect.found_keys.insert(key.clone());
                }
                if redaction.covers(key) {
                    leaves(value.as_ref(), &mut |leaf| collect_leaf(redaction, key, leaf, secrets));
                }
            }
        }
        let place = Place::of(&field);
        let has_changed = redaction.field(field);
        if has_changed {
            *tally.changes.entry(place).or_default() += 1;
        }
        has_changed
    }

    /// Examines a field that is already masked.
    fn leftover(
        &self,
        field: &Field<'_>,
        finder: &Finder<'_>,
        secret_keys: &BTreeSet<String>,
    ) -> Option<Leftover> {
        let (key, value) = match field {
            Field::Text(_, text) => return finder.is_in(text.as_bytes()).then_some(Leftover::Copy),
            Field::Attribute(_, attribute) => (&attribute.key, attribute.value.as_ref()),
        };
        if secret_keys.contains(key) {
            return Some(Leftover::Key);
        }
        let Redaction { keys, pattern, .. } = self.redaction;
        let own_pattern = pattern.as_ref().filter(|_| self.redaction.covers(key));
        let is_masked_key = |name: &str| {
            !self.redaction.searches()
                && (keys.contains(name) || keys.contains(&format!("{key}.{name}")))
        };
        let mut found = None;
        leaves(value, &mut |leaf| {
            found = found.or_else(|| match leaf {
                Leaf::Number(digits)
                    if own_pattern.is_some_and(|it| redact_matches(it, digits).is_some()) =>
                {
                    Some(Leftover::Number)
                }
                Leaf::Bytes(bytes) if own_pattern.is_some_and(|it| matches_encoded(it, bytes)) => {
                    Some(Leftover::Bytes)
                }
                Leaf::Key(name) if is_masked_key(name) => Some(Leftover::Nested),
                Leaf::Key(name) => finder.is_in_key(name).then_some(Leftover::Copy),
                Leaf::Text(text) | Leaf::Number(text) | Leaf::Bytes(text) => {
                    finder.is_in(text).then_some(Leftover::Copy)
                }
            });
        });
        found
    }
}

/// The keys and changes of one trace. The keys may contain secrets.
#[derive(Default)]
struct Tally {
    keys: BTreeSet<String>,
    changes: BTreeMap<Place, u64>,
}

/// The name of a field: that of a text, or the scope and the key of an attribute.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Place(&'static str, String);

impl Place {
    fn of(field: &Field<'_>) -> Self {
        match field {
            Field::Text(name, _) => Self(name, String::new()),
            Field::Attribute(scope, attribute) => Self(scope, attribute.key.clone()),
        }
    }

    fn name(&self, secret_keys: &BTreeSet<String>) -> String {
        let key = if secret_keys.contains(&self.1) { REDACTED } else { &self.1 };
        format!("{}{}", self.0, &key[..key.floor_char_boundary(KEY_BYTES_MAX)])
    }
}

fn count<K: Ord>(counts: &mut BTreeMap<K, u64>, key: K, other: K, number: u64) {
    let has_room = counts.len() < COUNTED_KEYS_MAX || counts.contains_key(&key);
    *counts.entry(if has_room { key } else { other }).or_default() += number;
}

/// A part of a value that has no parts itself.
#[derive(Clone, Copy)]
enum Leaf<'a> {
    Text(&'a [u8]),
    /// The decimal digits.
    Number(&'a [u8]),
    Bytes(&'a [u8]),
    /// A key of a nested map.
    Key(&'a str),
}

fn leaves(value: Option<&AnyValue>, visit: &mut dyn FnMut(Leaf<'_>)) {
    match value.and_then(|value| value.value.as_ref()) {
        Some(Value::StringValue(text)) => visit(Leaf::Text(text.as_bytes())),
        Some(Value::IntValue(number)) => visit(Leaf::Number(number.to_string().as_bytes())),
        Some(Value::DoubleValue(number)) => visit(Leaf::Number(number.to_string().as_bytes())),
        Some(Value::BytesValue(bytes)) => visit(Leaf::Bytes(bytes)),
        Some(Value::ArrayValue(list)) => list.values.iter().for_each(|it| leaves(Some(it), visit)),
        Some(Value::KvlistValue(map)) => {
            for entry in &map.values {
                visit(Leaf::Key(&entry.key));
                leaves(entry.value.as_ref(), visit);
            }
        }
        _ => {}
    }
}

fn collect_leaf(redaction: &Redaction, key: &str, leaf: Leaf<'_>, secrets: &mut BTreeSet<Vec<u8>>) {
    match leaf {
        Leaf::Text(text) | Leaf::Bytes(text) => collect(redaction, key, text, secrets),
        Leaf::Number(text) if redaction.pattern.is_none() => collect(redaction, key, text, secrets),
        Leaf::Key(name) if redaction.searches() => collect(redaction, "", name.as_bytes(), secrets),
        Leaf::Number(_) | Leaf::Key(_) => {}
    }
}

/// Adds the parts of `text` that the mask replaces under `key` to `secrets`, also as they stand in a URL.
fn collect(redaction: &Redaction, key: &str, text: &[u8], secrets: &mut BTreeSet<Vec<u8>>) {
    let mut add = |secret: &[u8]| {
        if secret.len() >= SECRET_BYTES_MIN && !contains(REDACTED.as_bytes(), secret) {
            let start = &secret[..secret.len().min(SECRET_BYTES_MAX)];
            secrets.insert(percent_encode(start, URL_ESCAPED).to_string().into_bytes());
            secrets.insert(start.to_vec());
        }
    };
    if !redaction.searches() {
        return add(text);
    }
    visit_decoded(text, &mut |part, is_json| {
        if !is_json {
            redaction.secrets(key, part).into_iter().for_each(|secret| add(&part[secret]));
        }
    });
}

/// `part` must not be empty.
fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window.eq_ignore_ascii_case(part))
}

/// Returns true if `pattern` matches bytes in a form in which queries show them.
fn matches_encoded(pattern: &Regex, bytes: &[u8]) -> bool {
    let matches = |text: &String| {
        let bytes_min = ENCODED_MATCH_BYTES_MIN.min(text.len()).max(1);
        pattern.find_iter(text.as_bytes()).any(|found| found.len() >= bytes_min)
    };
    !contains(bytes, REDACTED.as_bytes())
        && [hex::encode(bytes), hex::encode_upper(bytes), BASE64_STANDARD.encode(bytes)]
            .iter()
            .any(matches)
}

/// Finds secrets, whatever the case of their letters.
struct Finder<'a> {
    secrets: AhoCorasick,
    pattern: Option<&'a Regex>,
}

impl<'a> Finder<'a> {
    fn new(secrets: &[Vec<u8>], pattern: Option<&'a Regex>) -> Result<Self> {
        let mut builder = AhoCorasick::builder();
        // This kind is the fastest to build, and each trace needs its own.
        builder.ascii_case_insensitive(true).kind(Some(AhoCorasickKind::NoncontiguousNFA));
        let secrets = builder.build(secrets);
        let failed = |error| Error::internal(format!("searching for masked values: {error}"));
        Ok(Self { secrets: secrets.map_err(failed)?, pattern })
    }

    fn is_in(&self, text: &[u8]) -> bool {
        self.finds(text, |_| true)
    }

    /// Keys consist of ordinary words, so a secret that is such a word proves nothing there.
    fn is_in_key(&self, key: &str) -> bool {
        let is_ordinary = |byte: &u8| byte.is_ascii_alphabetic() || b"._".contains(byte);
        self.finds(key.as_bytes(), |secret| !secret.iter().all(is_ordinary))
    }

    fn finds(&self, text: &[u8], counts: impl Fn(&[u8]) -> bool) -> bool {
        let mut is_found =
            self.pattern.is_some_and(|pattern| redact_matches(pattern, text).is_some());
        visit_decoded(text, &mut |part, _| is_found = is_found || self.has_secret(part, &counts));
        is_found
    }

    fn has_secret(&self, text: &[u8], counts: impl Fn(&[u8]) -> bool) -> bool {
        let is_word_at = |at: usize| text.get(at).is_some_and(u8::is_ascii_alphanumeric);
        let splits_word = |at: usize| at > 0 && is_word_at(at - 1) && is_word_at(at);
        self.secrets.find_overlapping_iter(text).any(|found| {
            let is_whole = !splits_word(found.start()) && !splits_word(found.end());
            (is_whole || found.len() > WORD_BYTES_MAX) && counts(&text[found.range()])
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_proto::otlp::{
        common::v1::KeyValueList,
        trace::v1::{ScopeSpans, Span},
    };
    use skein_testkit::random::{Random, fuzz_rounds, seed};

    use super::{
        super::{
            detectors::Detector,
            tests::{pair, spans, text},
        },
        *,
    };

    fn effect_on(keys: &[&str], pattern: Option<&str>, spans: &mut [ResourceSpans]) -> Effect {
        let keys: Vec<String> = keys.iter().map(|&key| key.into()).collect();
        let redaction = Redaction::new(&keys, pattern).unwrap();
        let mut preview = Preview::new(&redaction);
        preview.add(spans, &mut []).unwrap();
        preview.finish()
    }

    fn trace(attributes: Vec<KeyValue>) -> Vec<ResourceSpans> {
        let spans = vec![Span { attributes, ..Span::default() }];
        let scope_spans = vec![ScopeSpans { spans, ..ScopeSpans::default() }];
        vec![ResourceSpans { scope_spans, ..ResourceSpans::default() }]
    }

    #[test]
    fn counts_and_leftovers_agree_with_the_masked_spans() {
        let mut random = Random::new(seed("counts_and_leftovers_agree_with_the_masked_spans"));
        let (secret, key_lists) = ("47114711", [&[][..], &["user.id"], &["list", "user.id"]]);
        for _ in fuzz_rounds(200) {
            let users = [text(secret), Value::IntValue(47_114_711)];
            let user = users[random.pick(&[0, 1])].clone();
            let before = spans(user, random.pick(&["ok", "id 47114711!"]));
            let keys = random.pick(&key_lists);
            let pattern = (keys.is_empty() || random.pick(&[true, false])).then_some(secret);
            let mut after = before.clone();
            let effect = effect_on(keys, pattern, &mut after);
            let (case, printed) = (format!("{keys:?} {pattern:?}"), format!("{after:?}"));
            assert_eq!(effect.changes.is_empty(), before == after, "{case}");
            assert_eq!(effect.leftovers.is_empty(), !printed.contains(secret), "{case}");
            assert!(!format!("{effect:?}").contains(secret));
        }
    }

    #[test]
    fn each_leftover_has_its_reason() {
        let map = Value::KvlistValue(KeyValueList { values: vec![pair("mail", text("x"))] });
        let mail = Some("a@b\\.de");
        for (keys, pattern, other, expected) in [
            (&["a"][..], None, pair("b", text("/?to=A%40b.de")), Some(("span.b", Leftover::Copy))),
            (&["a"], None, pair("b", text("aa@b.den")), None),
            (&["a"], None, pair("b", text(r#"["\na@b.de"]"#)), Some(("span.b", Leftover::Copy))),
            (&["a"], mail, pair("b", text(r#""a\u0040b.de""#)), Some(("span.b", Leftover::Copy))),
            (&[], Some("\\d{4}"), pair("b", text(r#"[4711, "\u2019"]"#)), None),
            (&["a"], None, pair("to.a@b.de", text("")), Some(("span.[redacted]", Leftover::Key))),
            (&["a", "b.mail"], None, pair("b", map), Some(("span.b", Leftover::Nested))),
            (&["a"], mail, pair("b", text("aa@b.den")), Some(("span.b", Leftover::Copy))),
            (&["a"], Some("[a-z]+"), pair("b", text("other")), None),
            (
                &[],
                Some("\\d{4}"),
                pair("b", Value::IntValue(4711)),
                Some(("span.b", Leftover::Number)),
            ),
            (
                &[],
                Some("c0ffee00"),
                pair("b", Value::BytesValue(vec![0xc0, 0xff, 0xee, 0])),
                Some(("span.b", Leftover::Bytes)),
            ),
            (&[], Some(".*"), pair("k8s.pod.name", text("name")), None),
        ] {
            let effect =
                effect_on(keys, pattern, &mut trace(vec![pair("a", text("a@b.de")), other]));
            let found = effect.leftovers.keys().map(|(place, reason)| (place.as_str(), *reason));
            assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "{keys:?} {pattern:?}");
        }
    }

    #[test]
    fn a_detector_reports_a_key_that_it_leaves_without_showing_it() {
        let redaction = Redaction::with_detectors(&[], None, &[Detector::CardNumber]).unwrap();
        let mut preview = Preview::new(&redaction);
        let number = pair("n", Value::IntValue(4_242_424_242_424_242));
        let attributes = vec![number, pair("paid.4111111111111111", text("yes"))];
        preview.add(&mut trace(attributes), &mut []).unwrap();
        let effect = preview.finish();
        assert_eq!(effect.changes, BTreeMap::from([("span.n".to_owned(), 1)]));
        let left = ("span.[redacted]".to_owned(), Leftover::Key);
        assert_eq!(effect.leftovers, BTreeMap::from([(left, 1)]));
    }

    #[test]
    fn many_secrets_and_keys_are_all_counted() {
        let secret = |at: usize| text(&format!("secret-{at}"));
        let attributes = (0..2 * SECRETS_AT_ONCE)
            .flat_map(|at| [pair("a", secret(at)), pair(&format!("copy{at}"), secret(at))]);
        let effect = effect_on(&["a"], None, &mut trace(attributes.collect()));
        assert_eq!(effect.leftovers.len(), COUNTED_KEYS_MAX + 1);
        assert_eq!(effect.leftovers.values().sum::<u64>(), effect.changes["span.a"]);
    }
}
