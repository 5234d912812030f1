//! A text in its plain spelling, so that each detector needs to know only that one.
//!
//! The escapes of URLs, JSON and HTML become their characters, wherever they are in the text. Full-width
//! characters, the digits of other scripts, and typographic spaces and dashes become ASCII.

use std::ops::Range;

use super::leading;

/// The most times that an escape is escaped again, as in `%2540` and `&amp;#64;`.
const LEVELS_MAX: usize = 3;

const ENTITIES: [(&str, char); 9] = [
    ("commat;", '@'),
    ("period;", '.'),
    ("quot;", '"'),
    ("apos;", '\''),
    ("nbsp;", ' '),
    ("thinsp;", ' '),
    ("ensp;", ' '),
    ("ndash;", '-'),
    ("mdash;", '-'),
];

/// The zeros of Arabic, Persian, Devanagari, Bengali and Thai.
const ZEROS: [u32; 5] = [0x660, 0x6f0, 0x966, 0x9e6, 0xe50];

/// A character, and the number of bytes with which it is written.
type Written = (char, usize);

pub(super) struct Decoded {
    pub(super) text: Vec<u8>,
    /// The end of each replaced character, in `text` and in the original.
    ends: Vec<(usize, usize)>,
}

impl Decoded {
    /// Returns None, without an allocation, if `original` is in its plain spelling.
    pub(super) fn of(original: &[u8]) -> Option<Self> {
        if original.is_ascii() && memchr::memchr3(b'%', b'\\', b'&', original).is_none() {
            return None;
        }
        let may_begin = |byte: &u8| matches!(byte, b'%' | b'\\' | b'&' | 0xc2..);
        let mut text = Vec::new();
        let mut ends = Vec::new();
        let mut copied = 0;
        let mut at = 0;
        while let Some(skipped) = original[at..].iter().position(may_begin) {
            at += skipped;
            let Some((plain, length)) = plain_character(&original[at..]) else {
                at += 1;
                continue;
            };
            text.extend_from_slice(&original[copied..at]);
            text.extend_from_slice(plain.encode_utf8(&mut [0; 4]).as_bytes());
            at += length;
            copied = at;
            ends.push((text.len(), at));
        }
        if ends.is_empty() {
            return None;
        }
        text.extend_from_slice(&original[copied..]);
        Some(Self { text, ends })
    }

    /// Returns the part of the original that `range` of the decoded text stands for.
    pub(super) fn original_range(&self, range: &Range<usize>) -> Range<usize> {
        let position = |at: usize| {
            let before = &self.ends[..self.ends.partition_point(|&(end, _)| end <= at)];
            before.last().map_or(at, |&(end, original_end)| original_end + at - end)
        };
        position(range.start)..position(range.end)
    }
}

/// Returns the character with which `text` begins, unless it is written plainly.
fn plain_character(text: &[u8]) -> Option<Written> {
    let (escaped, length) = match text.first()? {
        b'%' => url_escape(text)?,
        b'\\' => backslash_escape(text)?,
        b'&' => entity(text)?,
        _ => {
            let written = first_character(&text[..text.len().min(4)])?;
            return Some((as_ascii(written)?, written.len_utf8()));
        }
    };
    Some((as_ascii(escaped).unwrap_or(escaped), length))
}

fn first_character(bytes: &[u8]) -> Option<char> {
    bytes.utf8_chunks().next()?.valid().chars().next()
}

fn as_ascii(character: char) -> Option<char> {
    let code = u32::from(character);
    match code {
        0xff01..=0xff5e => char::from_u32(code - 0xff01 + u32::from(b'!')),
        0xa0 | 0x2000..=0x200f | 0x2028 | 0x2029 | 0x202f | 0x205f | 0x2060 | 0x3000 | 0xfeff => {
            Some(' ')
        }
        0xad | 0xb7 | 0x2010..=0x2015 | 0x2022 | 0x2212 | 0x30fb | 0x30fc => Some('-'),
        _ => ZEROS.iter().find_map(|&zero| char::from_digit(code.checked_sub(zero)?, 10)),
    }
}

/// Reads `%40`, `%2540` or `%C2%A0`.
fn url_escape(text: &[u8]) -> Option<Written> {
    let mut bytes = [0; 4];
    let mut end = 0;
    for count in 1..=bytes.len() {
        let escape = text[end..].strip_prefix(b"%")?;
        let digits = without_levels(escape, b"25");
        bytes[count - 1] = number(digits.get(..2)?, 16)? as u8;
        end = text.len() - digits.len() + 2;
        if let Some(character) = first_character(&bytes[..count]) {
            return Some((character, end));
        }
    }
    None
}

/// Reads `\n`, `\x40` or `\u0040`.
fn backslash_escape(text: &[u8]) -> Option<Written> {
    let start = leading(text, 1 << LEVELS_MAX, |byte| byte == b'\\') + 1;
    let digits = match text.get(start - 1)? {
        b'n' | b'r' | b't' => return Some(('\n', start)),
        b'x' => 2,
        b'u' => 4,
        _ => return None,
    };
    let code = number(text.get(start..start + digits)?, 16)?;
    Some((char::from_u32(code)?, start + digits))
}

/// Reads `&#64;`, `&#x40;` or `&commat;`.
fn entity(text: &[u8]) -> Option<Written> {
    const DIGITS_MAX: usize = 7;
    let name = without_levels(&text[1..], b"amp;");
    let (digits, radix) = match name {
        [b'#', b'x' | b'X', digits @ ..] => (digits, 16),
        [b'#', digits @ ..] => (digits, 10),
        _ => {
            let (known, character) =
                ENTITIES.iter().find(|it| name.starts_with(it.0.as_bytes()))?;
            return Some((*character, text.len() - name.len() + known.len()));
        }
    };
    let count = leading(digits, DIGITS_MAX, |byte| char::from(byte).is_digit(radix));
    let rest = digits[count..].strip_prefix(b";")?;
    Some((char::from_u32(number(&digits[..count], radix)?)?, text.len() - rest.len()))
}

/// Skips the repetitions of `level`, which each further escaping has added.
fn without_levels<'a>(text: &'a [u8], level: &[u8]) -> &'a [u8] {
    (0..LEVELS_MAX).fold(text, |rest, _| rest.strip_prefix(level).unwrap_or(rest))
}

fn number(digits: &[u8], radix: u32) -> Option<u32> {
    digits.iter().try_fold(0, |sum, &digit| Some(sum * radix + char::from(digit).to_digit(radix)?))
}
