//! Finds the numbers of payment cards: 13 to 19 digits with the prefix and length of a card network and a
//! valid Luhn checksum, contiguous or in the groups that are printed on cards.
//!
//! One in ten random numbers has a valid checksum, so the surroundings count too: the digits of fractions
//! and of hexadecimal ids are no card number. No network begins with 1, as Unix times do.

use std::ops::Range;

use super::{leading, strip_ending, trailing};

pub(super) const DIGITS_MIN: usize = 13;
const DIGITS_MAX: usize = 19;
/// Longer numbers are rare on cards, and common as 64-bit ids.
const USUAL_DIGITS_MAX: usize = 16;

/// Between two groups stand some of these, in any mix.
const SEPARATORS: &[u8] = b" \t\r\n-._+/\\";
const SEPARATORS_MAX: usize = 12;

/// The lengths of the groups, longest number first.
const LAYOUTS: [&[usize]; 8] = [
    &[4, 4, 4, 4, 3],
    &[4, 4, 4, 4],
    &[4, 6, 5],
    &[4, 4, 4, 3],
    &[4, 6, 4],
    &[4, 4, 4, 2],
    &[4, 4, 4, 1],
    &[4, 3, 3, 3],
];

/// The words that make a long number a card number, in its key or within [`CONTEXT_BYTES`] before it.
const CONTEXT_WORDS: [&str; 5] = ["card", "payment", "visa", "unionpay", "maestro"];
const CONTEXT_BYTES: usize = 64;

/// The endings of keys whose values are hexadecimal ids, some of which have only decimal digits.
const ID_KEYS: [&str; 5] = ["span_id", "spanid", "span.id", "parent_id", "parentid"];

pub(super) fn find(text: &[u8], key: &[u8], out: &mut Vec<Range<usize>>) {
    let mut done = 0;
    while let Some(skipped) = text[done..].iter().position(u8::is_ascii_digit) {
        let start = done + skipped;
        let digits = digits_at(text, start);
        let found = number_at(text, key, start, digits);
        done = found.as_ref().map_or(start + digits, |found| found.end);
        out.extend(found);
    }
}

fn digits_at(text: &[u8], start: usize) -> usize {
    leading(&text[start..], usize::MAX, |byte| byte.is_ascii_digit())
}

/// Returns the card number that begins with the run of `digits` at `start`.
fn number_at(text: &[u8], key: &[u8], start: usize, digits: usize) -> Option<Range<usize>> {
    if digits == 4 {
        return LAYOUTS.iter().find_map(|layout| grouped_at(text, start, layout));
    }
    let number = start..start + digits;
    let is_card = (DIGITS_MIN..=DIGITS_MAX).contains(&digits)
        && is_valid(&text[number.clone()])
        && !is_in_fraction(text, &number)
        && !is_in_id(text, key, &number)
        && (digits <= USUAL_DIGITS_MAX
            || mentions_card(key)
            || mentions_card(context(text, start)));
    is_card.then_some(number)
}

fn grouped_at(text: &[u8], start: usize, layout: &[usize]) -> Option<Range<usize>> {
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
    (is_valid(&digits[..count]) && !is_in_uuid).then_some(start..end)
}

/// Returns true if a network issues such numbers, and the checksum is right.
fn is_valid(digits: &[u8]) -> bool {
    let prefix = digits[..4].iter().fold(0, |sum, digit| sum * 10 + u32::from(digit - b'0'));
    let is_issued = match digits.len() {
        13 => matches!(prefix, 4000..=4999),
        14 => matches!(prefix, 3000..=3059 | 3095 | 3600..=3699 | 3800..=3999),
        15 => matches!(prefix, 3400..=3499 | 3700..=3799),
        16 => matches!(prefix, 2200..=2720 | 3000..=3099 | 3500..=3699 | 3800..=6999 | 8100..=8299),
        _ => matches!(prefix, 3528..=3589 | 4000..=5099 | 5600..=6999),
    };
    let term = |(at, digit): (usize, &u8)| {
        let value = u32::from(digit - b'0') << (at % 2);
        value / 10 + value % 10
    };
    is_issued && digits.iter().rev().enumerate().map(term).sum::<u32>().is_multiple_of(10)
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
    let has =
        |word: &&str| text.windows(word.len()).any(|it| it.eq_ignore_ascii_case(word.as_bytes()));
    let mut words = text.split(|byte| !byte.is_ascii_alphabetic());
    CONTEXT_WORDS.iter().any(has) || words.any(|word| word.eq_ignore_ascii_case(b"pan"))
}
