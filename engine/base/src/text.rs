//! Text of files that people and programs write: UTF-8 with or without a byte-order mark, and
//! UTF-16 with one, which PowerShell writes. Also text for terminals.

use crate::error::{Error, Result};

/// Returns the text in `bytes`: UTF-8, or the encoding that its byte-order mark names. Errors: `Invalid`,
/// naming the first line that is no text.
pub fn decode(bytes: &[u8]) -> Result<String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if !is_malformed {
        return Ok(text.into_owned());
    }
    let before = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
    let line = before.matches('\n').count() + 1;
    Err(Error::invalid(format!(
        "the text is not {} at line {line}: save the file as UTF-8",
        encoding.name()
    )))
}

/// Works like [`decode`], but replaces what is no text by U+FFFD.
pub fn decode_lossy(bytes: &[u8]) -> String {
    encoding_rs::UTF_8.decode(bytes).0.into_owned()
}

/// Returns `text` without the characters that a terminal takes for commands. They are written as
/// in JSON, such as `\u001b`. Line feeds and tabs stay.
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() && !matches!(character, '\n' | '\t') {
            shown.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            shown.push(character);
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_same_text_comes_out_of_every_encoding() {
        let text = "target: all # grün, 時間, 🧵\r\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        let with_mark = |mark: &[u8], bytes: &[u8]| [mark, bytes].concat();
        for bytes in [
            text.as_bytes().to_vec(),
            with_mark(b"\xEF\xBB\xBF", text.as_bytes()),
            with_mark(b"\xFF\xFE", &little),
            with_mark(b"\xFE\xFF", &big),
        ] {
            assert_eq!(decode(&bytes).unwrap(), text, "{bytes:?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn other_encodings_are_refused_with_the_place() {
        assert_eq!(
            decode(b"gr\xFCn").unwrap_err().message(),
            "the text is not UTF-8 at line 1: save the file as UTF-8"
        );
        assert!(decode(b"\xFF\xFEa\0b").unwrap_err().message().contains("not UTF-16LE"));
    }
}
