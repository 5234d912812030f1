//! Finds bearer tokens: after the scheme `Bearer`, in the parameter `access_token` (RFC 6750), and JSON Web
//! Tokens anywhere.

use std::{ops::Range, sync::LazyLock};

use regex::bytes::Regex;
use skein_base::pattern;

use super::leading;

const SCHEME: &[u8] = b"bearer";
/// A longer run of letters is not a word of a message.
const WORD_BYTES_MAX: usize = 16;

static BEGINNINGS: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?-u)(?i:bearer)(?: +|%20|\+)|access_token=|eyJ[\w-]{7,}\.[\w-]*\.[\w.-]{8,}";
    pattern::compile_stored(pattern).expect("the pattern is valid")
});

pub(super) fn find(text: &[u8], out: &mut Vec<Range<usize>>) {
    let mut done = 0;
    while let Some(found) = BEGINNINGS.find_at(text, done) {
        done = found.end();
        if found.as_bytes().starts_with(b"eyJ") {
            out.push(found.range());
            continue;
        }
        let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/=%|:".contains(&byte);
        let token = done..done + leading(&text[done..], usize::MAX, is_token);
        let is_parameter = !found.as_bytes()[..SCHEME.len()].eq_ignore_ascii_case(SCHEME);
        let is_whole_text = found.start() == 0 && token.end == text.len();
        let is_certain = is_parameter || is_whole_text || follows_header(&text[..found.start()]);
        if !token.is_empty() && (is_certain || !is_word(&text[token.clone()])) {
            done = token.end;
            out.push(token);
        }
    }
}

/// Returns true if `text` ends with the name of the header `Authorization` and some punctuation.
fn follows_header(text: &[u8]) -> bool {
    const HEADER: &[u8] = b"authorization";
    let punctuation = super::trailing(text, 8, |byte| b" :=\"'\\[".contains(&byte));
    let name = &text[..text.len() - punctuation];
    name[name.len().saturating_sub(HEADER.len())..].eq_ignore_ascii_case(HEADER)
}

/// Returns true for what follows the scheme in `Bearer token is missing.` and `Bearer realm="api"`.
fn is_word(token: &[u8]) -> bool {
    let word = &token[..token.len() - super::trailing(token, 1, |byte| b".:=".contains(&byte))];
    let Some((first, rest)) = word.split_first() else { return true };
    word.len() <= WORD_BYTES_MAX
        && first.is_ascii_alphabetic()
        && rest.iter().all(u8::is_ascii_lowercase)
}
