//! Finds card numbers in the data of magnetic stripes and chips. Much of it looks like a hexadecimal id, but
//! a random id has one of these forms only about once in a million.
//!
//! | form | example |
//! |---|---|
//! | track 1 | `%B4111111111111111^DOE/J^2712` |
//! | track 2, also in the EMV tags 57 and 9F6B | `;4111111111111111=2712101`, `57104111111111111111D2712101` |
//! | the EMV tags 5A and 57, also with spaces | `5A084111111111111111`, `5A 08 41 11 11 11 11 11 11 11` |
//! | padded to whole bytes | `378282246310005F` |

use std::ops::Range;

use super::{
    card_networks::is_valid,
    card_number::{DIGITS_MAX, DIGITS_MIN, digits_at},
    leading,
};

/// The lengths of the values of the tags 5A and 57.
const VALUE_BYTES: Range<usize> = 7..20;

/// Returns the card data that the run of `digits` belongs to or announces. The next byte rules out most runs.
pub(super) fn around(text: &[u8], digits: Range<usize>) -> Option<Range<usize>> {
    let run = &text[digits.clone()];
    match *text.get(digits.end)? {
        b'A' | b'a' if run.ends_with(b"5") => tag_value(text, digits.end + 1),
        b' ' if run == b"57" => tag_value(text, digits.end),
        _ if run.len() < DIGITS_MIN => None,
        b'^' => is_valid(run).then_some(digits),
        b'=' | b'D' | b'd' => track_2(text, digits),
        b'F' | b'f' => (is_padding(&text[digits.end..]) && is_valid(run)).then_some(digits),
        _ => None,
    }
}

/// Returns the number with which `digits` end, since a tag or a length may precede it. The expiry date and the
/// verification value after the separator are included.
fn track_2(text: &[u8], digits: Range<usize>) -> Option<Range<usize>> {
    let rest = digits.end + 1;
    let end = rest + digits_at(text, rest);
    let has_expiry =
        matches!(text[rest..end], [_, _, b'0', b'1'..=b'9', ..] | [_, _, b'1', b'0'..=b'2', ..]);
    if !has_expiry {
        return None;
    }
    let mut starts = digits.end - digits.len().min(DIGITS_MAX)..=digits.end - DIGITS_MIN;
    starts.find(|&start| is_valid(&text[start..digits.end])).map(|start| start..end)
}

/// Returns the value of the tag that ends at `tag_end`, if it begins with a card number.
fn tag_value(text: &[u8], tag_end: usize) -> Option<Range<usize>> {
    let mut next = tag_end;
    let mut positions = std::iter::from_fn(|| {
        let at = next + usize::from(text.get(next) == Some(&b' '));
        next = at + 1;
        text.get(at)?.is_ascii_hexdigit().then_some(at)
    });
    let high = char::from(text[positions.next()?]).to_digit(16)?;
    let low = char::from(text[positions.next()?]).to_digit(16)?;
    let bytes = (16 * high + low) as usize;
    if !VALUE_BYTES.contains(&bytes) {
        return None;
    }
    let value: Vec<usize> = positions.take(2 * bytes).collect();
    let number: Vec<u8> = value.iter().map(|&at| text[at]).take_while(u8::is_ascii_digit).collect();
    let is_ended = value.get(number.len()).is_none_or(|&at| b"DdFf".contains(&text[at]));
    (is_ended && is_valid(&number)).then_some(*value.first()?..value.last()? + 1)
}

/// Returns true if the word with which `text` begins has only the letter F.
fn is_padding(text: &[u8]) -> bool {
    let letters = leading(text, DIGITS_MAX, |byte| byte.eq_ignore_ascii_case(&b'F'));
    !text.get(letters).is_some_and(u8::is_ascii_alphanumeric)
}
