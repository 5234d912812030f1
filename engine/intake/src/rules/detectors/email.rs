//! Finds e-mail addresses, also with the `%40` of URLs and with letters beyond ASCII.

use std::ops::Range;

use super::{leading, trailing};

const LOCAL_BYTES_MAX: usize = 64;
const DOMAIN_BYTES_MAX: usize = 255;

pub(super) fn find(text: &[u8], out: &mut Vec<Range<usize>>) {
    for at in memchr::memchr2_iter(b'@', b'%', text) {
        let sign_bytes = match text[at..] {
            [b'@', ..] => 1,
            [b'%', b'4', b'0', ..] => 3,
            [b'%', b'2', b'5', b'4', b'0', ..] => 5,
            _ => continue,
        };
        let local = local_bytes(&text[..at]);
        if local > 0
            && let Some(domain) = domain_bytes(&text[at + sign_bytes..])
        {
            out.push(at - local..at + sign_bytes + domain);
        }
    }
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
