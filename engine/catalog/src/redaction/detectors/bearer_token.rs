//! Finds bearer tokens: after the scheme `Bearer`, under the names that OAuth and OpenID Connect give them,
//! and JSON Web Tokens anywhere.

use std::{ops::Range, sync::LazyLock};

use regex::bytes::Regex;
use skein_base::pattern;

use super::{leading, strip_ending, trailing};
use crate::redaction::REDACTED;

const SCHEME: &[u8] = b"bearer";
/// A longer run of letters is not a word of a message.
const WORD_BYTES_MAX: usize = 16;
/// The most blanks or backslashes that follow each other between a name and its value.
const PADDING_BYTES_MAX: usize = 16;

static BEGINNINGS: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?-u)(?i:bearer|token)|eyJ[\w-]{7,}\.[\w-]*\.[\w.-]{8,}";
    pattern::compile_stored(pattern).expect("the pattern is valid")
});

/// Returns false if decoding `text` cannot reveal a token. Encoders leave letters alone.
pub(super) fn may_be_encoded_in(text: &[u8]) -> bool {
    BEGINNINGS.is_match(text)
}

/// Returns true if `text` ends with `access_token`, `refresh_token` or `id_token`, in any naming style.
#[inline]
pub(super) fn ends_with_name(text: &[u8]) -> bool {
    let Some(kind) = strip_ending(text, b"token") else { return false };
    let kind = &kind[..kind.len() - trailing(kind, 1, |byte| b"_-.".contains(&byte))];
    // `invalid_token` is an error code.
    let is_id = strip_ending(kind, b"id").is_some_and(|before| {
        kind.ends_with(b"Id") || !before.last().is_some_and(u8::is_ascii_alphabetic)
    });
    is_id || strip_ending(kind, b"access").is_some() || strip_ending(kind, b"refresh").is_some()
}

pub(super) fn find(text: &[u8], key: &[u8], out: &mut Vec<Range<usize>>) {
    if ends_with_name(key) {
        let is_harmless = ["", "true", "false", REDACTED].iter().any(|it| it.as_bytes() == text);
        out.extend((!is_harmless).then_some(0..text.len()));
        return;
    }
    let mut done = 0;
    while let Some(found) = BEGINNINGS.find_at(text, done) {
        let token = if found.as_bytes().starts_with(b"eyJ") {
            Some(found.range())
        } else if found.as_bytes().eq_ignore_ascii_case(SCHEME) {
            after_scheme(text, found.range())
        } else if ends_with_name(&text[..found.end()]) {
            after_name(text, found.end())
        } else {
            None
        };
        done = token.as_ref().map_or(found.end(), |token| token.end);
        out.extend(token);
    }
}

fn token_at(text: &[u8], start: usize) -> Option<Range<usize>> {
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/=%|:".contains(&byte);
    let length = leading(&text[start..], usize::MAX, is_token);
    (length > 0).then_some(start..start + length)
}

fn after_scheme(text: &[u8], scheme: Range<usize>) -> Option<Range<usize>> {
    let blanks = match text.get(scheme.end)? {
        b'+' => 1,
        b' ' => leading(&text[scheme.end..], usize::MAX, |byte| byte == b' '),
        _ => return None,
    };
    let token = token_at(text, scheme.end + blanks)?;
    let is_whole_text = scheme.start == 0 && token.end == text.len();
    let is_certain = is_whole_text || follows_header(&text[..scheme.start]);
    (is_certain || !is_word(&text[token.clone()])).then_some(token)
}

/// Returns the value in `name=value`, `"name": "value"`, `name: value`, `<name>value` and the like.
fn after_name(text: &[u8], name_end: usize) -> Option<Range<usize>> {
    let rest = &text[name_end..];
    let rest = without_blanks(after_quote(rest).unwrap_or(rest));
    let (sign, value) = match rest {
        [b'=', b'>', value @ ..] => (b':', value),
        [sign @ (b'=' | b':' | b'>'), value @ ..] => (*sign, value),
        _ => return None,
    };
    let bare = without_blanks(value);
    let quoted = after_quote(bare.strip_prefix(b"[").unwrap_or(bare));
    let token = token_at(text, text.len() - quoted.unwrap_or(bare).len())?;
    let is_certain = quoted.is_some() || (sign != b':' && token.start == name_end + 1);
    // Messages and source code have a word or a variable here.
    let is_random = token.len() > 2 * WORD_BYTES_MAX
        || text[token.start + 1..token.end]
            .iter()
            .any(|it| matches!(it, b'0'..=b'9' | b'A'..=b'Z'));
    (is_certain || is_random).then_some(token)
}

fn without_blanks(text: &[u8]) -> &[u8] {
    &text[leading(text, PADDING_BYTES_MAX, |byte| byte.is_ascii_whitespace())..]
}

/// Returns what follows the quote with which `text` begins. The quote may be escaped.
fn after_quote(text: &[u8]) -> Option<&[u8]> {
    match &text[leading(text, PADDING_BYTES_MAX, |byte| byte == b'\\')..] {
        [b'"' | b'\'', rest @ ..] => Some(rest),
        _ => None,
    }
}

/// Returns true if `text` ends with the name of the header `Authorization` and some punctuation.
fn follows_header(text: &[u8]) -> bool {
    let punctuation = trailing(text, 8, |byte| b" :=\"'\\[".contains(&byte));
    strip_ending(&text[..text.len() - punctuation], b"authorization").is_some()
}

/// Returns true for what follows the scheme in `Bearer token is missing.` and `Bearer realm="api"`.
fn is_word(token: &[u8]) -> bool {
    let word = &token[..token.len() - trailing(token, 1, |byte| b".:=".contains(&byte))];
    let Some((first, rest)) = word.split_first() else { return true };
    word.len() <= WORD_BYTES_MAX
        && first.is_ascii_alphabetic()
        && rest.iter().all(u8::is_ascii_lowercase)
}
