//! The built-in patterns. They are functions, because a regular expression can check neither a checksum
//! nor what surrounds its match.

mod bearer_token;
mod card_number;
mod email;

use std::ops::Range;

use memchr::memmem;
use serde::{Deserialize, Serialize};

/// No detector finds anything in a smaller number.
pub(super) const NUMBER_MIN: u64 = 10_u64.pow(card_number::DIGITS_MIN as u32 - 1);

/// A built-in pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Detector {
    /// E-mail addresses.
    Email,
    /// The numbers of payment cards.
    CardNumber,
    /// The credentials after `Bearer` and `access_token=`, and JSON Web Tokens.
    BearerToken,
}

impl Detector {
    /// Appends the positions of the secrets in `text`, which belongs to the attribute `key`.
    pub(super) fn find(self, text: &[u8], key: &[u8], out: &mut Vec<Range<usize>>) {
        match self {
            Self::Email => email::find(text, out),
            Self::CardNumber => card_number::find(text, key, out),
            Self::BearerToken => bearer_token::find(text, out),
        }
    }

    /// Returns false if neither `text` nor a string that it encodes as JSON has a secret.
    #[inline]
    pub(super) fn may_find(self, text: &[u8], key: &[u8], clues: Clues) -> bool {
        // Of JSON's escapes, only `\u` can hide a character of a secret.
        if clues.has(BACKSLASH) && memmem::find(text, b"\\u").is_some() {
            return true;
        }
        if !clues.point_to(self) {
            return false;
        }
        let mut secrets = Vec::new();
        self.find(text, key, &mut secrets);
        !secrets.is_empty()
    }
}

const DIGIT: u8 = 1;
const AT: u8 = 1 << 1;
const PERCENT: u8 = 1 << 2;
const BACKSLASH: u8 = 1 << 3;
const BLANK: u8 = 1 << 4;
const LETTER_B: u8 = 1 << 5;
/// The `J` with which the header of a JSON Web Token begins, and the `=` of a parameter.
const TOKEN_SIGN: u8 = 1 << 6;

const CLASSES: [u8; 256] = {
    let mut classes = [0; 256];
    let mut byte = 0;
    while byte < classes.len() {
        classes[byte] = match byte as u8 {
            b'0'..=b'9' => DIGIT,
            b'@' => AT,
            b'%' => PERCENT,
            b'\\' => BACKSLASH,
            b' ' | b'+' => BLANK,
            b'b' | b'B' => LETTER_B,
            b'J' | b'=' => TOKEN_SIGN,
            _ => 0,
        };
        byte += 1;
    }
    classes
};

/// The kinds of characters in a text. One pass finds them, and they rule out most texts for all detectors.
#[derive(Clone, Copy)]
pub(super) struct Clues {
    classes: u8,
    digits: usize,
}

impl Clues {
    #[inline]
    pub(super) fn of(text: &[u8]) -> Self {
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
    pub(super) fn are_none(self) -> bool {
        let all = [Detector::Email, Detector::CardNumber, Detector::BearerToken];
        !self.has(BACKSLASH) && !all.into_iter().any(|detector| self.point_to(detector))
    }

    #[inline]
    fn has(self, classes: u8) -> bool {
        self.classes & classes != 0
    }

    #[inline]
    fn point_to(self, detector: Detector) -> bool {
        match detector {
            Detector::Email => self.has(AT | PERCENT),
            Detector::CardNumber => self.digits >= card_number::DIGITS_MIN,
            Detector::BearerToken => {
                self.has(TOKEN_SIGN) || (self.has(LETTER_B) && self.has(BLANK | PERCENT))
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
