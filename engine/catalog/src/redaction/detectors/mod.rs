//! The built-in patterns of ingestion rules and masks. They are functions, because a regular expression can
//! check neither a checksum nor what surrounds its match.

mod bearer_token;
mod card_data;
mod card_networks;
mod card_number;
mod decoded;
mod email;

use std::ops::Range;

use serde::{Deserialize, Serialize};

use self::decoded::Decoded;

/// No detector finds anything in a smaller number.
pub const NUMBER_MIN: u64 = 10_u64.pow(card_number::DIGITS_MIN as u32 - 1);

/// A built-in pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Detector {
    /// E-mail addresses.
    Email,
    /// The numbers of payment cards.
    CardNumber,
    /// The credentials after `Bearer` and under names such as `access_token`, and JSON Web Tokens.
    BearerToken,
}

impl Detector {
    /// Returns its name in rules and requests.
    pub fn name(self) -> &'static str {
        match self {
            Self::Email => "email",
            Self::CardNumber => "card_number",
            Self::BearerToken => "bearer_token",
        }
    }

    /// Appends the positions of the secrets in `text`, which belongs to the attribute `key`.
    pub fn find(self, text: &[u8], key: &[u8], out: &mut Vec<Range<usize>>) {
        // Search the text as written too: in `LIKE '%4111111111111111'`, `%41` is not a URL escape.
        self.find_as_written(text, key, out);
        let may_be_encoded = match self {
            Self::Email => email::may_be_encoded_in(text),
            Self::CardNumber => true,
            Self::BearerToken => bearer_token::may_be_encoded_in(text),
        };
        if may_be_encoded && let Some(decoded) = Decoded::of(text) {
            let known = out.len();
            self.find_as_written(&decoded.text, key, out);
            for secret in &mut out[known..] {
                *secret = decoded.original_range(secret);
            }
        }
    }

    fn find_as_written(self, text: &[u8], key: &[u8], out: &mut Vec<Range<usize>>) {
        match self {
            Self::Email => email::find(text, out),
            Self::CardNumber => card_number::find(text, key, out),
            Self::BearerToken => bearer_token::find(text, key, out),
        }
    }

    /// Returns false if neither `text` nor a string that it encodes as JSON has a secret.
    #[inline]
    pub fn may_find(self, text: &[u8], key: &[u8], clues: Clues) -> bool {
        let is_possible = clues.point_to(self) || (self == Self::BearerToken && names_secret(key));
        if !is_possible {
            return false;
        }
        let mut secrets = Vec::new();
        self.find(text, key, &mut secrets);
        !secrets.is_empty()
    }
}

/// Returns true if a detector takes any value of the attribute `key` for a secret, whatever its [`Clues`].
#[inline]
pub fn names_secret(key: &[u8]) -> bool {
    bearer_token::ends_with_name(key)
}

/// An ASCII digit, or the first byte of a digit of another script.
const DIGIT: u8 = 1;
const AT: u8 = 1 << 1;
/// The first byte of an escape or of a full-width character.
const ESCAPE: u8 = 1 << 2;
/// The separator between a name and its value: `:` in JSON and headers, or `>` in XML.
const COLON: u8 = 1 << 3;
const BLANK: u8 = 1 << 4;
const LETTER_B: u8 = 1 << 5;
/// The `J` with which the header of a JSON Web Token begins, and the `=` of a parameter.
const TOKEN_SIGN: u8 = 1 << 6;
const LETTER_K: u8 = 1 << 7;

const CLASSES: [u8; 256] = {
    let mut classes = [0; 256];
    let mut byte = 0;
    while byte < classes.len() {
        classes[byte] = match byte as u8 {
            b'0'..=b'9' | 0xd9 | 0xdb | 0xe0 => DIGIT,
            0xef => DIGIT | ESCAPE,
            b'@' => AT,
            b'%' | b'\\' | b'&' => ESCAPE,
            b':' | b'>' => COLON,
            b' ' | b'+' => BLANK,
            b'b' | b'B' => LETTER_B,
            b'k' | b'K' => LETTER_K,
            b'J' | b'=' => TOKEN_SIGN,
            _ => 0,
        };
        byte += 1;
    }
    classes
};

/// The kinds of characters in a text. One pass finds them, and they rule out most texts for all detectors.
#[derive(Debug, Clone, Copy)]
pub struct Clues {
    classes: u8,
    digits: usize,
}

impl Clues {
    /// Reads `text` once.
    #[inline]
    pub fn of(text: &[u8]) -> Self {
        let mut clues = Self { classes: 0, digits: 0 };
        for &byte in text {
            let class = CLASSES[usize::from(byte)];
            clues.classes |= class;
            clues.digits += usize::from(class & DIGIT);
        }
        clues
    }

    /// Returns true if no detector finds anything in the text.
    #[inline]
    pub fn are_none(self) -> bool {
        let all = [Detector::Email, Detector::CardNumber, Detector::BearerToken];
        !all.into_iter().any(|detector| self.point_to(detector))
    }

    #[inline]
    fn has(self, classes: u8) -> bool {
        self.classes & classes != 0
    }

    #[inline]
    fn point_to(self, detector: Detector) -> bool {
        match detector {
            Detector::Email => self.has(AT | ESCAPE),
            Detector::CardNumber => self.digits >= card_number::DIGITS_MIN,
            Detector::BearerToken => {
                self.has(TOKEN_SIGN)
                    || (self.has(LETTER_B) && self.has(BLANK | ESCAPE))
                    || (self.has(LETTER_K) && self.has(COLON | ESCAPE))
            }
        }
    }
}

/// Returns the number of bytes at the start of `text` that pass `test`, but at most `most`.
fn leading(text: &[u8], most: usize, test: impl Fn(u8) -> bool) -> usize {
    text.iter().take(most).take_while(|&&byte| test(byte)).count()
}

/// Works like [`leading`] at the end of `text`.
fn trailing(text: &[u8], most: usize, test: impl Fn(u8) -> bool) -> usize {
    text.iter().rev().take(most).take_while(|&&byte| test(byte)).count()
}

/// Returns `text` without `ending`, whose case does not matter. Returns None if it ends otherwise.
#[inline]
fn strip_ending<'a>(text: &'a [u8], ending: &[u8]) -> Option<&'a [u8]> {
    let (rest, own) = text.split_at(text.len().checked_sub(ending.len())?);
    own.eq_ignore_ascii_case(ending).then_some(rest)
}
