//! Finds e-mail addresses, also with letters beyond ASCII.

use std::ops::Range;

use super::{leading, trailing};

const LOCAL_BYTES_MAX: usize = 64;
const DOMAIN_BYTES_MAX: usize = 255;

/// The extensions of the files in the stack frames of browsers. None is a top-level domain.
const SCRIPTS: [&str; 12] =
    ["js", "mjs", "cjs", "jsx", "ts", "tsx", "vue", "svelte", "bundle", "jsbundle", "wasm", "dart"];
const COMMON_TOP_LEVEL_DOMAINS: [&str; 6] = ["com", "org", "net", "edu", "gov", "info"];

/// Returns false if decoding `text` cannot reveal an address, because it has no `@` in any spelling.
pub(super) fn may_be_encoded_in(text: &[u8]) -> bool {
    // The escapes of URLs and JSON end with `40`.
    let is_sign = |at: usize| {
        matches!(
            text[at..],
            [b'@', ..]
                | [b'4', b'0', ..]
                | [b'&', b'#', ..]
                | [b'&', b'a', b'm', b'p', b';', b'#', ..]
                | [b'&', b'c', b'o', b'm', b'm', b'a', b't', ..]
        )
    };
    memchr::memchr3_iter(b'@', b'4', b'&', text).any(is_sign)
        || (!text.is_ascii() && memchr::memmem::find(text, "＠".as_bytes()).is_some())
}

pub(super) fn find(text: &[u8], out: &mut Vec<Range<usize>>) {
    for at in memchr::memchr_iter(b'@', text) {
        let local = local_bytes(&text[..at]);
        let rest = &text[at + 1..];
        if local > 0
            && let Some(domain) = domain_bytes(rest)
            && !is_script(&rest[..domain], &rest[domain..])
        {
            out.push(at - local..at + 1 + domain);
        }
    }
}

/// Returns true for the file in `click@app.min.js:10:5`, but not for one such as `jo@example.com.js`.
fn is_script(domain: &[u8], after: &[u8]) -> bool {
    let is_among = |names: &[&str], label: &[u8]| {
        names.iter().any(|name| label.eq_ignore_ascii_case(name.as_bytes()))
    };
    let mut labels = domain.rsplit(|&byte| byte == b'.');
    if !labels.next().is_some_and(|last| is_among(&SCRIPTS, last)) {
        return false;
    }
    let may_be_top_level =
        |label: &[u8]| label.len() == 2 || is_among(&COMMON_TOP_LEVEL_DOMAINS, label);
    let has_address = labels.next().is_some_and(may_be_top_level) && labels.next().is_some();
    !has_address || matches!(after, [b':', b'0'..=b'9', ..])
}

fn is_letter(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || !byte.is_ascii()
}

/// Returns the length of the local part with which `text` ends.
fn local_bytes(text: &[u8]) -> usize {
    let is_local = |byte: u8| is_letter(byte) || byte.is_ascii_digit() || b"._%+-'".contains(&byte);
    let length = trailing(text, LOCAL_BYTES_MAX, is_local);
    // These quote an address, as in `LIKE '%jo@example.com'`.
    length - leading(&text[text.len() - length..], length, |byte| b"'%.".contains(&byte))
}

/// Returns the length of the domain with which `text` begins. It ends with a label of letters.
fn domain_bytes(text: &[u8]) -> Option<usize> {
    let is_domain = |byte: u8| is_letter(byte) || byte.is_ascii_digit() || b".-".contains(&byte);
    let text = &text[..leading(text, DOMAIN_BYTES_MAX, is_domain)];
    let mut labels = text.split(|&byte| byte == b'.');
    let first = labels.next().filter(|label| !label.is_empty())?;
    let second = labels.clone().next()?;
    if is_version_or_scale(first, second) {
        return None;
    }
    let mut done = first.len();
    let mut end = None;
    for label in labels.take_while(|label| !label.is_empty()) {
        let letters = leading(label, label.len(), is_letter);
        if label.starts_with(b"xn--") {
            end = Some(done + 1 + label.len());
        } else if letters >= 2 {
            end = Some(done + 1 + letters);
        }
        done += 1 + label.len();
    }
    end
}

/// Returns true for the first labels in `react@18.2.0.min.js`, `module@v1.2.3-rc.one` and `logo@2x.png`.
fn is_version_or_scale(first: &[u8], second: &[u8]) -> bool {
    let number = first.strip_prefix(b"v").unwrap_or(first);
    let is_version =
        number.iter().all(u8::is_ascii_digit) && second.first().is_some_and(u8::is_ascii_digit);
    is_version || matches!(first, [b'1'..=b'4', b'x'])
}
