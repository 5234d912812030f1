//! Finds a literal text regardless of case, for `contains()`, `ILIKE` and `(?i).*text.*`.
//!
//! The search is an unanchored regular expression. For such an expression the library skips through
//! the input with SIMD instructions, while `^.*text.*$` makes it step through every byte.

use std::ops::Range;

use regex::bytes::Regex;

use crate::{error::Result, pattern};

/// The most backslashes before an escaped character. A quote has seven in JSON that was embedded
/// in JSON twice.
const BACKSLASHES_MAX: usize = 7;
/// The longest UTF-8 form of a character. Other cases of a letter may be longer than the letter.
const CHARACTER_BYTES_MAX: usize = 4;
/// The longest escape of a character: two surrogates of the form `\uXXXX`.
const ESCAPE_BYTES_MAX: usize = 2 * (BACKSLASHES_MAX + "uXXXX".len());

/// The estimated memory of a compiled text: a fixed part, and a part per byte of its pattern.
const MEMORY_BYTES_MIN: usize = 64 << 10;
const MEMORY_BYTES_PER_BYTE: usize = 256;

/// A compiled text. It ignores case by Unicode's simple case folding, unless it is [exact](Self::exact). A clone
/// has search state of its own, so threads that search many short values should not share one.
#[derive(Debug, Clone)]
pub struct Substring {
    regex: Regex,
    match_bytes_max: usize,
}

impl Substring {
    /// Compiles `text`. Errors: `Invalid` if it is too long.
    pub fn new(text: &str) -> Result<Self> {
        Self::compile(&regex::escape(text), text.chars().count() * CHARACTER_BYTES_MAX)
    }

    /// Works like [`new`](Self::new), but finds `text` only in its own case. That is faster, and so is
    /// compiling it. Errors: `Invalid` if it is too long.
    pub fn exact(text: &str) -> Result<Self> {
        Self::compile(&format!("(?-i){}", regex::escape(text)), text.len())
    }

    /// Works like [`new`](Self::new), but also finds `text` where JSON has escaped any of its
    /// characters other than ASCII letters, digits and spaces. Errors: `Invalid` if it is too long.
    pub fn with_json_escapes(text: &str) -> Result<Self> {
        let pattern: String = text.chars().map(spellings).collect();
        let bytes_max =
            |it: char| if is_never_escaped(it) { CHARACTER_BYTES_MAX } else { ESCAPE_BYTES_MAX };
        Self::compile(&pattern, text.chars().map(bytes_max).sum())
    }

    fn compile(pattern: &str, match_bytes_max: usize) -> Result<Self> {
        pattern::check_length(pattern)?;
        Ok(Self { regex: pattern::compile_stored(&format!("(?i){pattern}"))?, match_bytes_max })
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
