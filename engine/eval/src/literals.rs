//! Finds the literals in a pattern. With them, most patterns need no regular expression, and the
//! others need it only for values that contain such a literal.

use regex_syntax::hir::{Dot, Hir, HirKind, Look};
use skein_traceql::translate_pattern;

/// The literals that every match of a pattern contains.
#[derive(Debug, Default)]
pub(crate) struct Literals {
    /// The literals before, between and after the other parts of the pattern. Some may be empty.
    texts: Vec<String>,
    /// True if all other parts are `.*`.
    is_simple: bool,
}

impl Literals {
    /// Finds the literals of a pattern that has been compiled, which bounds the size of its tree.
    pub(crate) fn of(pattern: &str) -> Self {
        let anchored = translate_pattern(pattern).ok().map(|it| format!("^{it}$"));
        let tree = anchored.and_then(|it| regex_syntax::parse(&it).ok());
        let mut found = Self::default();
        // Unbalanced parentheses, as in `a)|(b`, separate the anchors.
        if let Some(HirKind::Concat(parts)) = tree.as_ref().map(Hir::kind)
            && let [first, inner @ .., last] = parts.as_slice()
            && matches!(first.kind(), HirKind::Look(Look::Start))
            && matches!(last.kind(), HirKind::Look(Look::End))
        {
            found = Self { texts: vec![String::new()], is_simple: true };
            inner.iter().for_each(|part| found.add(part));
        }
        found
    }

    fn add(&mut self, part: &Hir) {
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

/// Returns the text of a pattern that only asks whether a value contains it in any case.
pub(crate) fn contained_text(pattern: &str) -> Option<String> {
    const STARTS: [&str; 4] = ["(?i).*", "(?is).*", "(?si).*", ".*(?i)"];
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
