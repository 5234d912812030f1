//! Finds the literals in a pattern. With them, most patterns need no regular expression, and the
//! others need it only for values that contain such a literal.

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Dot, Hir, HirKind, Look};
use skein_traceql::translate_pattern;

/// The literals that every match of a pattern contains.
#[derive(Debug, Default)]
pub(crate) struct Literals {
    /// The literals before, between and after the other parts of the pattern. Some may be empty.
    texts: Vec<String>,
    /// True if all other parts are `.*`.
    is_simple: bool,
    /// True if a letter that may have any case counts as a literal.
    ignores_case: bool,
}

impl Literals {
    /// Finds the literals of a pattern that has been compiled, which bounds the size of its tree.
    pub(crate) fn of(pattern: &str) -> Self {
        Self::find(pattern, false)
    }

    fn find(pattern: &str, ignores_case: bool) -> Self {
        let anchored = translate_pattern(pattern).ok().map(|it| format!("^{it}$"));
        let tree = anchored.and_then(|it| regex_syntax::parse(&it).ok());
        let mut found = Self::default();
        // Unbalanced parentheses, as in `a)|(b`, separate the anchors.
        if let Some(HirKind::Concat(parts)) = tree.as_ref().map(Hir::kind)
            && let [first, inner @ .., last] = parts.as_slice()
            && matches!(first.kind(), HirKind::Look(Look::Start))
            && matches!(last.kind(), HirKind::Look(Look::End))
        {
            found = Self { texts: vec![String::new()], is_simple: true, ignores_case };
            inner.iter().for_each(|part| found.add(part));
        }
        found
    }

    fn add(&mut self, part: &Hir) {
        if self.ignores_case
            && let HirKind::Class(Class::Unicode(class)) = part.kind()
            && let Some((letter, last)) = letter_in_any_case(class).zip(self.texts.last_mut())
        {
            return last.push(letter);
        }
        match part.kind() {
            HirKind::Concat(parts) => parts.iter().for_each(|part| self.add(part)),
            HirKind::Capture(group) => self.add(&group.sub),
            HirKind::Literal(literal) => {
                if let Some(last) = self.texts.last_mut() {
                    last.push_str(&String::from_utf8_lossy(&literal.0));
                }
            }
            other => {
                self.is_simple &= matches!(other, HirKind::Repetition(it)
                    if it.min == 0 && it.max.is_none() && *it.sub == Hir::dot(Dot::AnyChar));
                self.texts.push(String::new());
            }
        }
    }

    /// If the pattern has only literals and `.*` between them, returns these literals. The first
    /// and the last are empty if the pattern begins or ends with `.*`.
    pub(crate) fn pieces(self) -> Option<Vec<String>> {
        self.is_simple.then_some(self.texts)
    }

    /// Returns the longest literal. It may be empty.
    pub(crate) fn longest(&self) -> String {
        self.texts.iter().max_by_key(|text| text.len()).cloned().unwrap_or_default()
    }
}

/// Returns a character of `class` if all its others are the same letter in other cases.
fn letter_in_any_case(class: &ClassUnicode) -> Option<char> {
    let letter = class.ranges().first()?.start();
    let mut cases = ClassUnicode::new([ClassUnicodeRange::new(letter, letter)]);
    cases.case_fold_simple();
    (cases == *class).then_some(letter)
}

/// Returns a text that every match of a compiled pattern contains in some case, if it has one that is worth
/// a search.
pub(crate) fn required_in_any_case(pattern: &str) -> Option<String> {
    const BYTES_MIN: usize = 3;
    const CHARACTERS_MAX: usize = 64;
    let literals = Literals::find(pattern, true);
    // The replacement character also matches invalid UTF-8, which is stored as it was sent.
    let texts = literals.texts.iter().flat_map(|text| text.split(char::REPLACEMENT_CHARACTER));
    let longest = texts.max_by_key(|text| text.len()).filter(|text| text.len() >= BYTES_MIN)?;
    Some(longest.chars().take(CHARACTERS_MAX).collect())
}

/// The start of a pattern that asks for a contained text in its own case.
pub(crate) const SAME_CASE_START: &str = "(?-i).*";

/// Returns the text of a pattern that only asks whether a value contains it: in any case, unless the pattern
/// begins with [`SAME_CASE_START`].
pub(crate) fn contained_text(pattern: &str) -> Option<String> {
    const STARTS: [&str; 5] = ["(?i).*", "(?is).*", "(?si).*", ".*(?i)", SAME_CASE_START];
    let inner = STARTS.iter().find_map(|start| pattern.strip_prefix(start))?.strip_suffix(".*")?;
    let mut text = String::new();
    let mut characters = inner.chars();
    while let Some(character) = characters.next() {
        text.push(match character {
            '\\' => characters.next().filter(char::is_ascii_punctuation)?,
            special if ".+*?()|[]{}^$".contains(special) => return None,
            plain => plain,
        });
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_required_text_is_found_in_any_case() {
        for (pattern, expected) in [
            (".*gold voucher.*", Some("gold voucher")),
            (r"(?i).*kiss \d+go.*", Some("KISS ")),
            (r"(?i)a.*[sS]traße", Some("STRAßE")),
            (".*gold.*|.*silver.*", None),
            (".*(gold)?.*", None),
            (".*go[lm]d.*", None),
            (".*ab\u{fffd}cd.*", None),
        ] {
            assert_eq!(required_in_any_case(pattern).as_deref(), expected, "{pattern}");
        }
    }

    #[test]
    fn plain_texts_are_found_between_wildcards() {
        let pieces = |pattern: &str| Literals::of(pattern).pieces();
        let texts = |texts: &[&str]| Some(texts.iter().map(|&text| text.to_owned()).collect());
        assert_eq!(pieces(r".*S3.*a\.b-c"), texts(&["", "S3", "a.b-c"]));
        assert_eq!(pieces(""), texts(&[""]));
        assert_eq!(pieces("a.b"), None);
    }

    #[test]
    fn a_required_text_has_no_optional_character() {
        for (pattern, required) in [
            (r"/api/v\d+/orders/(new|old)", "/orders/"),
            ("timeouts? [0-9]{1,1000}", "timeout"),
            ("(?:goose)*x[)]yz", "x)yz"),
            ("goose|swan", ""),
            ("goose)|(swan", ""),
            ("(?i)goose", ""),
            (r"\x41", "A"),
        ] {
            assert_eq!(Literals::of(pattern).longest(), required, "{pattern}");
        }
    }
}
