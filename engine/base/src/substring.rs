//! Finds a literal text regardless of case, for `contains()`, `ILIKE` and `(?i).*text.*`.
//!
//! The search is an unanchored regular expression. For such an expression the library skips through
//! the input with SIMD instructions, while `^.*text.*$` makes it step through every byte.

use std::{
    ops::Range,
    sync::{Arc, OnceLock},
};

use regex::bytes::Regex;

use crate::{error::Result, pattern};

/// The most backslashes before an escaped character. A quote has seven in JSON that was embedded
/// in JSON twice.
const BACKSLASHES_MAX: usize = 7;
/// The longest UTF-8 form of a character. Other cases of a letter may be longer than the letter.
const CHARACTER_BYTES_MAX: usize = 4;
/// The longest escape of a character: two surrogates of the form `\uXXXX`.
const ESCAPE_BYTES_MAX: usize = 2 * (BACKSLASHES_MAX + "uXXXX".len());

/// The halves of a text with longer occurrences are not searched for.
pub const HALVED_MATCH_BYTES_MAX: usize = 4 << 10;

/// The estimated memory of a compiled text: a fixed part, and a part per byte of its pattern.
const MEMORY_BYTES_MIN: usize = 64 << 10;
const MEMORY_BYTES_PER_BYTE: usize = 256;

/// A compiled text. It ignores case by Unicode's simple case folding, unless it is [exact](Self::exact). A clone
/// has search state of its own, so threads that search many short values should not share one.
#[derive(Debug, Clone)]
pub struct Substring {
    regex: Regex,
    match_bytes_max: usize,
    halves: Option<Arc<Halves>>,
}

/// Matches either half of a text. Few searches need it, so it is compiled on first use.
#[derive(Debug)]
struct Halves {
    pattern: String,
    regex: OnceLock<Option<Regex>>,
}

impl Substring {
    /// Compiles `text`. Errors: `Invalid` if it is too long.
    pub fn new(text: &str) -> Result<Self> {
        Self::compile(text, regex::escape, text.chars().count() * CHARACTER_BYTES_MAX)
    }

    /// Works like [`new`](Self::new), but finds `text` only in its own case. That is faster, and so is
    /// compiling it. Errors: `Invalid` if it is too long.
    pub fn exact(text: &str) -> Result<Self> {
        Self::compile(text, |text| format!("(?-i){}", regex::escape(text)), text.len())
    }

    /// Works like [`new`](Self::new), but also finds `text` where JSON has escaped any of its
    /// characters other than ASCII letters, digits and spaces. Errors: `Invalid` if it is too long.
    pub fn with_json_escapes(text: &str) -> Result<Self> {
        let pattern_of = |text: &str| text.chars().map(spellings).collect::<String>();
        let bytes_max =
            |it: char| if is_never_escaped(it) { CHARACTER_BYTES_MAX } else { ESCAPE_BYTES_MAX };
        Self::compile(text, pattern_of, text.chars().map(bytes_max).sum())
    }

    fn compile(
        text: &str,
        pattern_of: impl Fn(&str) -> String,
        match_bytes_max: usize,
    ) -> Result<Self> {
        let whole = pattern_of(text);
        pattern::check_length(&whole)?;
        let regex = pattern::compile_stored(&format!("(?i){whole}"))?;
        let halves = (match_bytes_max <= HALVED_MATCH_BYTES_MAX).then(|| {
            let (first, second) = text.split_at(text.floor_char_boundary(text.len() / 2));
            let pattern = format!("(?i)(?:{})|(?:{})", pattern_of(first), pattern_of(second));
            Arc::new(Halves { pattern, regex: OnceLock::new() })
        });
        Ok(Self { regex, match_bytes_max, halves })
    }

    /// Returns true if `bytes` contain the text.
    #[inline]
    pub fn is_in(&self, bytes: &[u8]) -> bool {
        self.regex.is_match(bytes)
    }

    /// Returns the first occurrence of the text. In valid UTF-8, it has only whole characters.
    pub fn find(&self, bytes: &[u8]) -> Option<Range<usize>> {
        self.regex.find(bytes).map(|found| found.range())
    }

    /// Returns the first position at which a half of the text may begin. Wherever an occurrence is cut in two,
    /// one of the pieces has a whole half. Beyond [`HALVED_MATCH_BYTES_MAX`], any position may begin one.
    pub fn find_half(&self, bytes: &[u8]) -> Option<usize> {
        let Some(halves) = &self.halves else { return Some(0) };
        match halves.regex.get_or_init(|| pattern::compile_stored(&halves.pattern).ok()) {
            Some(regex) => regex.find(bytes).map(|found| found.start()),
            None => Some(0),
        }
    }

    /// Returns the regular expression. Texts with the same one have the same occurrences.
    pub fn pattern(&self) -> &str {
        self.regex.as_str()
    }

    /// Returns a length that no occurrence exceeds.
    pub fn match_bytes_max(&self) -> usize {
        self.match_bytes_max
    }

    /// Estimates the memory of the compiled text.
    pub fn memory_bytes(&self) -> usize {
        MEMORY_BYTES_MIN + MEMORY_BYTES_PER_BYTE * self.regex.as_str().len()
    }
}

fn is_never_escaped(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == ' '
}

/// Returns a pattern for `character` and for its escapes in JSON.
fn spellings(character: char) -> String {
    if is_never_escaped(character) {
        return character.to_string();
    }
    let backslashes = format!(r"\\{{1,{BACKSLASHES_MAX}}}");
    let mut spellings = vec![regex::escape(&character.to_string())];
    spellings.extend(short_escape(character).map(|escape| format!("{backslashes}{escape}")));
    for case in cases(character) {
        let mut buffer = [0; 2];
        let units = case.encode_utf16(&mut buffer).iter();
        spellings.push(units.map(|unit| format!("{backslashes}(?-u:u{unit:04x})")).collect());
    }
    format!("(?:{})", spellings.join("|"))
}

/// Returns a pattern for what follows the backslash in the two-character escape of `character`.
fn short_escape(character: char) -> Option<&'static str> {
    match character {
        '"' => Some("\""),
        '/' => Some("/"),
        '\\' => Some(r"\\"),
        '\n' => Some("(?-i:n)"),
        '\r' => Some("(?-i:r)"),
        '\t' => Some("(?-i:t)"),
        '\u{8}' => Some("(?-i:b)"),
        '\u{c}' => Some("(?-i:f)"),
        _ => None,
    }
}

/// Returns `character` in all its cases.
fn cases(character: char) -> Vec<char> {
    use regex_syntax::hir::{ClassUnicode, ClassUnicodeRange};
    let mut class = ClassUnicode::new([ClassUnicodeRange::new(character, character)]);
    class.case_fold_simple();
    class.iter().flat_map(|range| range.start()..=range.end()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_text_is_literal_and_ignores_case() {
        let text = Substring::new("a.B(ä").unwrap();
        assert_eq!(text.find("xA.b(Äy".as_bytes()), Some(1..7));
        assert!(!text.is_in("axb(ä".as_bytes()));
        assert!(!text.is_in(br"a.b(\u00e4"));
    }

    #[test]
    fn an_exact_text_has_one_case() {
        let text = Substring::exact("a.B(ä").unwrap();
        assert_eq!(text.find("A.b(Ä a.B(ä".as_bytes()), Some(7..13));
        assert_eq!(text.match_bytes_max(), 6);
    }

    #[test]
    fn a_half_follows_the_rules_of_its_text() {
        assert_eq!(Substring::new("abcdef").unwrap().find_half(b"bcd DEF abc"), Some(4));
        assert_eq!(Substring::exact("abcdef").unwrap().find_half(b"ABC DEF def"), Some(8));
        assert_eq!(Substring::new("abcdef").unwrap().find_half(b"bcde"), None);
        let escaped = Substring::with_json_escapes("abcd/f").unwrap();
        assert_eq!(escaped.find_half(br"c D\/f"), Some(2));
    }

    #[test]
    fn escapes_of_json_are_found() {
        for (text, stored) in [
            ("your \"gold\"", r#"{"a":"Your \"gold\""}"#),
            ("your \"gold\"", r#"Your \\\"gold\\\""#),
            ("your \"gold\"", r"Your \u0022gold\u0022"),
            ("one\ntwo", r"one\ntwo"),
            ("a/b<c", r"a\/b\u003Cc"),
            (r"C:\tmp", r"c:\\tmp"),
            ("grüße", r"GR\u00dc\u00dfE"),
            ("ok 👍", r"ok \ud83d\udc4d"),
        ] {
            let substring = Substring::with_json_escapes(text).unwrap();
            assert!(substring.is_in(text.as_bytes()), "{text}");
            let found = substring.find(stored.as_bytes()).unwrap();
            assert!(found.len() <= substring.match_bytes_max(), "{text}");
        }
        assert!(!Substring::with_json_escapes("one\ntwo").unwrap().is_in(b"onentwo"));
    }
}
