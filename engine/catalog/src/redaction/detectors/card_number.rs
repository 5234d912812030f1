//! Finds the numbers of payment cards: 13 to 19 digits with a valid Luhn checksum, contiguous, in the groups that
//! are printed on cards, or in [card data](super::card_data).
//!
//! One in ten random numbers has a valid checksum. So a number also needs the prefix and length of a network, or
//! a word that calls it a card. Unix times and the digits of fractions and hexadecimal ids are no card numbers.

use std::ops::Range;

use super::{
    card_data,
    card_networks::{has_checksum, is_issued},
    leading, strip_ending, trailing,
};

pub(super) const DIGITS_MIN: usize = 13;
pub(super) const DIGITS_MAX: usize = 19;
/// Longer numbers are rare on cards, and common as 64-bit ids.
const USUAL_DIGITS_MAX: usize = 16;

/// Between two groups stand some of these, in any mix.
const SEPARATORS: &[u8] = b" \t\r\n-._+/\\";
const SEPARATORS_MAX: usize = 12;

/// The lengths of the groups, longest number first.
const LAYOUTS: [&[usize]; 9] = [
    &[4, 4, 4, 4, 3],
    &[4, 4, 4, 4],
    &[4, 6, 5],
    &[4, 5, 6],
    &[4, 4, 4, 3],
    &[4, 6, 4],
    &[4, 4, 4, 2],
    &[4, 4, 4, 1],
    &[4, 3, 3, 3],
];

/// The words that make a long number of a network a card number, in its key or within [`CONTEXT_BYTES`] before it.
/// So do those of [`names_card`].
const CONTEXT_WORDS: [&str; 4] = ["payment", "visa", "unionpay", "maestro"];
const CONTEXT_BYTES: usize = 64;
/// A word calls a number of any prefix a card if it is this close, with no other number between them.
const LABEL_BYTES: usize = 24;
const UNRELATED_WORDS: [&str; 3] = ["discard", "wildcard", "cardinal"];

/// The endings of keys whose values are hexadecimal ids, some of which have only decimal digits.
const ID_KEYS: [&str; 5] = ["span_id", "spanid", "span.id", "parent_id", "parentid"];

pub(super) fn find(text: &[u8], key: &[u8], out: &mut Vec<Range<usize>>) {
    let mut done = 0;
    while let Some(skipped) = text[done..].iter().position(u8::is_ascii_digit) {
        let start = done + skipped;
        let digits = digits_at(text, start);
        let found = card_data::around(text, start..start + digits)
            .or_else(|| number_at(text, key, start, digits));
        done = found.as_ref().map_or(start + digits, |found| found.end);
        out.extend(found);
    }
}

pub(super) fn digits_at(text: &[u8], start: usize) -> usize {
    leading(&text[start..], usize::MAX, |byte| byte.is_ascii_digit())
}

/// Returns the card number that begins with the run of `digits` at `start`.
fn number_at(text: &[u8], key: &[u8], start: usize, digits: usize) -> Option<Range<usize>> {
    if digits == 4 {
        return LAYOUTS.iter().find_map(|layout| grouped_at(text, key, start, layout));
    }
    let number = start..start + digits;
    let run = &text[number.clone()];
    if !(DIGITS_MIN..=DIGITS_MAX).contains(&digits) || is_unix_time(run) || !has_checksum(run) {
        return None;
    }
    let is_card = if is_issued(run) {
        digits <= USUAL_DIGITS_MAX || mentions_card(key) || mentions_card(context(text, start))
    } else {
        is_called_card(text, key, start)
    };
    (is_card && !is_in_fraction(text, &number) && !is_in_id(text, key, &number)).then_some(number)
}

fn grouped_at(text: &[u8], key: &[u8], start: usize, layout: &[usize]) -> Option<Range<usize>> {
    let mut digits = [0; DIGITS_MAX];
    let mut count = 0;
    let mut end = start;
    for &length in layout {
        if count > 0 {
            end += leading(&text[end..], SEPARATORS_MAX, |byte| SEPARATORS.contains(&byte));
        }
        if digits_at(text, end) != length {
            return None;
        }
        digits[count..count + length].copy_from_slice(&text[end..end + length]);
        count += length;
        end += length;
    }
    // The first and the last part of a UUID have 8 and 12 characters.
    let is_in_uuid = [start..start + 4, end - 1..end].iter().any(|part| hex_word(text, part) >= 8);
    let digits = &digits[..count];
    let is_card = has_checksum(digits) && (is_issued(digits) || is_called_card(text, key, start));
    (is_card && !is_in_uuid).then_some(start..end)
}

/// Returns true for milliseconds, microseconds and nanoseconds between 2001 and 2033, unless a network has them.
fn is_unix_time(digits: &[u8]) -> bool {
    matches!(digits.len(), 13 | 16 | 19) && digits.starts_with(b"1") && !is_issued(digits)
}

/// Returns true for either side of a decimal point, except in a whole number that ends with `.0`.
fn is_in_fraction(text: &[u8], number: &Range<usize>) -> bool {
    matches!(text[..number.start], [.., b'0'..=b'9', b'.'])
        || matches!(text[number.end..], [b'.', b'1'..=b'9', ..] | [b'.', b'0', b'0'..=b'9', ..])
}

/// Returns true within a hexadecimal id of 16 or at least 20 characters, and for a span id.
fn is_in_id(text: &[u8], key: &[u8], number: &Range<usize>) -> bool {
    const TRACE_ID_DIGITS: usize = 32;
    let follows_trace_id = text[..number.start].strip_suffix(b"-").is_some_and(|before| {
        trailing(before, TRACE_ID_DIGITS + 1, |byte| byte.is_ascii_hexdigit()) == TRACE_ID_DIGITS
    });
    let is_id_key = ID_KEYS.iter().any(|ending| strip_ending(key, ending.as_bytes()).is_some());
    matches!(hex_word(text, number), 16 | 20..) || follows_trace_id || is_id_key
}

/// Returns the length of the word around `digits` if it is hexadecimal and has a letter, or else 0.
fn hex_word(text: &[u8], digits: &Range<usize>) -> usize {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric();
    let start = digits.start - trailing(&text[..digits.start], CONTEXT_BYTES, is_word);
    let word = &text[start..digits.end + leading(&text[digits.end..], CONTEXT_BYTES, is_word)];
    let word = word.strip_prefix(b"0x").unwrap_or(word);
    let is_hex = word.iter().all(u8::is_ascii_hexdigit) && !word.iter().all(u8::is_ascii_digit);
    if is_hex { word.len() } else { 0 }
}

fn context(text: &[u8], start: usize) -> &[u8] {
    &text[start.saturating_sub(CONTEXT_BYTES)..start]
}

fn mentions_card(text: &[u8]) -> bool {
    CONTEXT_WORDS.iter().any(|word| contains(text, word)) || names_card(text)
}

/// Returns true if the key, or a word just before `start`, says that the number there is a card.
fn is_called_card(text: &[u8], key: &[u8], start: usize) -> bool {
    let label = trailing(&text[..start], LABEL_BYTES, |byte| !byte.is_ascii_digit());
    // The label begins with a whole word, since the end of `span` is no `pan`.
    let cut = trailing(&text[..start - label], CONTEXT_BYTES, |byte| byte.is_ascii_alphabetic());
    names_card(key) || names_card(&text[start - label - cut..start])
}

/// Returns true if `text` has a word such as `card`, `creditCardNumber` or `PAN`.
fn names_card(text: &[u8]) -> bool {
    text.split(|byte| !byte.is_ascii_alphabetic()).any(|word| {
        word.eq_ignore_ascii_case(b"pan")
            || (contains(word, "card")
                && !UNRELATED_WORDS.iter().any(|other| contains(word, other)))
    })
}

fn contains(text: &[u8], word: &str) -> bool {
    text.windows(word.len()).any(|part| part.eq_ignore_ascii_case(word.as_bytes()))
}
