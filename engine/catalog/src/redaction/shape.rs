//! What a finished mask keeps of its pattern, so that it can mask late spans without naming a secret.
//!
//! The *shape* of a pattern has a class in the place of each letter and digit: `token=[^&]+` becomes
//! `[a-z]{5}=[^&]+`. A pattern that names none, such as `\d{16}`, is its own shape.
//!
//! A shape also matches harmless text, such as `limit=10`. So the final search of a mask records the hashes
//! of the matches that are left in the masked traces, the *look-alikes*, and late spans keep just those. A
//! resent span then equals its stored copy. Nothing is kept that depends on a masked value: even a salted hash
//! would give away a phone or card number to whoever tries them all.

use std::{collections::BTreeSet, fmt, ops::Range};

use parking_lot::Mutex;
use regex::bytes::Regex;
use regex_syntax::{
    ParserBuilder,
    hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind},
};
use skein_proto::otlp::trace::v1::ResourceSpans;
use twox_hash::XxHash64;

use super::{Redaction, detectors::Detector};

/// The shape of a pattern that is not known.
const EVERYTHING: &str = "(?s-u:.+)";
const ANY_BYTE: &str = "(?s-u:.)";
/// A class that has a character of one of these ranges gets the whole range.
const ALPHABETS: [(char, char); 4] = [('a', 'z'), ('A', 'Z'), ('0', '9'), ('\u{80}', char::MAX)];
/// `(?i)` adds the long s and the Kelvin sign to `s` and `k`, which would tell these letters from the others.
const FOLDED_TO_ASCII: [char; 2] = ['\u{17f}', '\u{212a}'];
/// The seed of the hashes of look-alikes. It is part of the format.
const SEED: u64 = u64::from_be_bytes(*b"skeinmsk");
/// Further look-alikes are masked in late spans.
const LOOK_ALIKES_MAX: usize = 65_536;
/// Overlapping matches are followed until they add up to this many times the length of their text.
const OVERLAP_MAX: usize = 64;

/// What a mask does to late spans, in a form that can be stored.
#[derive(Clone, Default)]
pub struct MaskRule {
    /// See [`Redaction::new`].
    pub attributes: Vec<String>,
    /// The pattern of an open mask, or the shape of a finished one.
    pub pattern: Option<String>,
    /// They name no secret, so a finished mask keeps them.
    pub detectors: Vec<Detector>,
    /// The hashes of the matches that stay, ascending. None if the pattern matches only secrets.
    pub look_alikes: Option<Vec<u64>>,
}

/// The pattern may be the secret itself, so it is not shown.
impl fmt::Debug for MaskRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MaskRule").finish_non_exhaustive()
    }
}

impl MaskRule {
    /// Compiles the rule. Without a usable pattern, it masks its attributes whole, or else all texts.
    pub fn redaction(&self) -> Redaction {
        match Redaction::with_detectors(&self.attributes, self.pattern.as_deref(), &self.detectors)
        {
            Ok(redaction) => {
                let look_alikes = self.look_alikes.clone().map(LookAlikes::Known);
                Redaction { look_alikes, ..redaction }
            }
            Err(_) => Redaction::new(&self.attributes, None)
                .or_else(|_| Redaction::new(&[], Some(EVERYTHING)))
                .expect("the pattern is a valid constant"),
        }
    }
}

/// The matches of a shape that are no secrets.
pub(super) enum LookAlikes {
    Known(Vec<u64>),
    /// The texts are already masked, so all matches are look-alikes.
    Recorded(Mutex<BTreeSet<u64>>),
}

impl LookAlikes {
    /// Returns the other matches of `shape`. They overlap, because a look-alike may run into a secret.
    pub(super) fn secrets(&self, shape: &Regex, text: &[u8]) -> Vec<Range<usize>> {
        let mut secrets = Vec::new();
        let mut budget = text.len().saturating_mul(OVERLAP_MAX);
        let mut at = 0;
        while at < text.len()
            && let Some(found) = shape.find_at(text, at)
        {
            budget = budget.saturating_sub(found.len());
            let range = if budget > 0 { found.range() } else { found.start()..text.len() };
            at = if budget > 0 { found.start() + 1 } else { text.len() };
            if !self.accepts(XxHash64::oneshot(SEED, &text[range.clone()])) {
                secrets.push(range);
            }
        }
        secrets
    }

    fn accepts(&self, hash: u64) -> bool {
        match self {
            Self::Known(hashes) => hashes.binary_search(&hash).is_ok(),
            Self::Recorded(hashes) => {
                let mut hashes = hashes.lock();
                hashes.insert(hash);
                if hashes.len() > LOOK_ALIKES_MAX {
                    hashes.pop_last();
                }
                true
            }
        }
    }
}

/// Makes the [`MaskRule`] of a finished mask from its masked traces.
#[derive(Debug)]
pub struct ShapeSurvey {
    rule: MaskRule,
    /// None if there can be no look-alikes.
    recorder: Option<Redaction>,
}

impl ShapeSurvey {
    /// Takes the arguments of [`Redaction::new`].
    pub fn new(attributes: &[String], pattern: Option<&str>) -> Self {
        let mut rule = MaskRule { attributes: attributes.to_vec(), ..MaskRule::default() };
        let Some(pattern) = pattern else { return Self { rule, recorder: None } };
        let Ok(syntax) = ParserBuilder::new().utf8(false).build().parse(pattern) else {
            return Self { rule, recorder: None };
        };
        let mut writer = ShapeWriter::default();
        let shape = writer.shape(&syntax);
        if !writer.has_widened {
            // Unlike the pattern, this has no comments.
            rule.pattern = Some(syntax.to_string());
            return Self { rule, recorder: None };
        }
        let recorder = Redaction::new(attributes, Some(&shape)).ok().map(|redaction| Redaction {
            look_alikes: Some(LookAlikes::Recorded(Mutex::default())),
            ..redaction
        });
        rule.pattern = Some(shape);
        Self { rule, recorder }
    }

    /// Adds the detectors of a mask that has no pattern.
    pub fn with_detectors(mut self, detectors: &[Detector]) -> Self {
        self.rule.detectors = detectors.to_vec();
        self
    }

    /// Records the look-alikes in spans that are masked.
    pub fn add(&self, spans: &mut [ResourceSpans]) {
        if let Some(recorder) = &self.recorder {
            recorder.apply(spans);
        }
    }

    /// Returns the rule for all spans so far.
    pub fn rule(&self) -> MaskRule {
        let look_alikes = match &self.recorder {
            Some(Redaction { look_alikes: Some(LookAlikes::Recorded(hashes)), .. }) => {
                Some(hashes.lock().iter().copied().collect())
            }
            _ => None,
        };
        MaskRule { look_alikes, ..self.rule.clone() }
    }
}

#[derive(Default)]
struct ShapeWriter {
    /// True once a shape matches more than its pattern.
    has_widened: bool,
}

impl ShapeWriter {
    /// A shape prefers long matches: a short one could end at a look-alike in the middle of a secret.
    fn shape(&mut self, syntax: &Hir) -> String {
        match syntax.kind() {
            HirKind::Empty | HirKind::Look(_) => syntax.to_string(),
            HirKind::Literal(literal) => self.literal(&literal.0),
            HirKind::Class(Class::Unicode(class)) => self.class(class),
            HirKind::Class(Class::Bytes(class)) => match class.to_unicode_class() {
                Some(class) => self.class(&class),
                None => self.any_byte(),
            },
            HirKind::Repetition(repetition) => {
                let most = repetition.max.map(|most| most.to_string()).unwrap_or_default();
                format!("(?:{}){{{},{most}}}", self.shape(&repetition.sub), repetition.min)
            }
            HirKind::Capture(group) => self.shape(&group.sub),
            HirKind::Concat(parts) => parts.iter().map(|part| self.shape(part)).collect(),
            HirKind::Alternation(choices) => {
                let longest =
                    |choice: &Hir| choice.properties().maximum_len().unwrap_or(usize::MAX);
                let by_length: BTreeSet<(usize, String)> =
                    choices.iter().map(|choice| (longest(choice), self.shape(choice))).collect();
                let shapes = Vec::from_iter(by_length.into_iter().rev().map(|(_, shape)| shape));
                format!("(?:{})", shapes.join("|"))
            }
        }
    }

    fn literal(&mut self, bytes: &[u8]) -> String {
        let mut shapes = Vec::new();
        for chunk in bytes.utf8_chunks() {
            shapes.extend(chunk.valid().chars().map(|own| self.class(&class_of(own, own))));
            shapes.extend(chunk.invalid().iter().map(|_| self.any_byte()));
        }
        let repeated = |run: &[String]| match run.len() {
            1 => run[0].clone(),
            count => format!("{}{{{count}}}", run[0]),
        };
        shapes.chunk_by(|left, right| left == right).map(repeated).collect()
    }

    fn class(&mut self, class: &ClassUnicode) -> String {
        let mut widened = class.clone();
        for character in FOLDED_TO_ASCII {
            widened.difference(&class_of(character, character));
        }
        if widened.ranges().is_empty() {
            widened = class.clone();
        }
        for (first, last) in ALPHABETS {
            if widened.iter().any(|range| range.start() <= last && first <= range.end()) {
                widened.union(&class_of(first, last));
            }
        }
        self.has_widened |= widened != *class;
        Hir::class(Class::Unicode(widened)).to_string()
    }

    fn any_byte(&mut self) -> String {
        self.has_widened = true;
        ANY_BYTE.to_owned()
    }
}

fn class_of(first: char, last: char) -> ClassUnicode {
    ClassUnicode::new([ClassUnicodeRange::new(first, last)])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::{
        super::{
            stored_pattern,
            tests::{spans, text},
        },
        *,
    };

    fn trace(content: &str) -> Vec<ResourceSpans> {
        spans(text(content), content)
    }

    /// Returns the rule of a mask that has finished with a trace of this content, and the masked trace.
    fn finished(pattern: &str, content: &str) -> (MaskRule, Vec<ResourceSpans>) {
        let pattern = stored_pattern(pattern).unwrap();
        let mut masked = trace(content);
        assert!(Redaction::new(&[], Some(&pattern)).unwrap().apply(&mut masked));
        let survey = ShapeSurvey::new(&[], Some(&pattern));
        survey.add(&mut masked);
        (survey.rule(), masked)
    }

    #[test]
    fn a_resent_span_equals_its_masked_copy_and_a_late_one_loses_its_secrets() {
        for (pattern, stored, late, expected) in [
            ("token=[^&]+", "?token=a&limit=9", "?limit=9&token=new", "?limit=9&[redacted]"),
            (r"[\w.]+@\w+\.\w+", "to jo@x.de", r#"["\nal@y.de"]"#, r#"["\n[redacted]"]"#),
            (r"\d{4}", "pin 123456", "pin 654321", "pin [redacted]21"),
            ("hush", "shop: hush", "shop: shophush", "shop: s[redacted]"),
            ("(?i)Zoë-1", "by ZOË-1", "by zoë-1.", "by [redacted]."),
            ("A=.*?;Z", "A=1;Z", "A=1;B 2;Z", "[redacted]"),
            ("a1|b2-333", "a1 b2-333", "b2-333!", "[redacted]!"),
        ] {
            let (rule, masked) = finished(pattern, stored);
            for (sent, expected) in [(stored, masked), (late, trace(expected))] {
                let mut spans = trace(sent);
                rule.redaction().apply(&mut spans);
                assert_eq!(spans, expected, "{pattern} in {sent}");
            }
        }
    }

    #[test]
    fn secrets_of_one_shape_leave_the_same_rule() {
        for secrets in [
            ["jo@example.com", "al@invalid.org"],
            ["4111111111111111", "5500005555555559"],
            ["Kiss", "Anna"],
            ["Zoë", "Loé"],
        ] {
            for flags in ["", "(?i)"] {
                let [first, second] = secrets.map(|secret| {
                    let (rule, _) = finished(&format!("{flags}{secret}"), &format!("to {secret}"));
                    (rule.pattern, rule.look_alikes)
                });
                assert_eq!(first, second, "{flags}{secrets:?}");
            }
        }
    }

    #[test]
    fn a_rule_without_its_pattern_masks_its_attributes_or_all_texts() {
        let of_attribute = MaskRule { attributes: vec!["user.id".into()], ..MaskRule::default() };
        for (rule, other) in [(of_attribute, "other"), (MaskRule::default(), "[redacted]")] {
            let mut sent = spans(text("4711"), "other");
            rule.redaction().apply(&mut sent);
            assert_eq!(sent, spans(text("[redacted]"), other));
        }
    }

    #[test]
    fn long_overlapping_matches_end_at_the_budget() {
        let (rule, _) = finished("a.*", "a");
        let mut sent = "b".repeat(10_000);
        rule.redaction().name(&mut sent);
        assert_eq!(sent, "[redacted]");
    }
}
