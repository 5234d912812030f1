//! Converts OTLP JSON to OTLP protobuf, by the rules of opentelemetry-proto ("JSON Protobuf
//! Encoding"). Where Tempo's decoder is more lenient, this one is too:
//!
//! - Field names are in lowerCamelCase or snake_case. Unknown fields are skipped, and `null` means
//!   an absent field. If a field occurs twice, the last one counts.
//! - Ids are in hex of either case, or in base64, as writers of plain proto-JSON have them.
//! - Integers are numbers or decimal text. Enums are names or numbers, known or not. Names may
//!   have any case and lack their prefix, as in `server`. Bytes are in base64.
//! - Scopes may have their names from before OTLP 0.16: `instrumentationLibrarySpans` and
//!   `instrumentationLibrary`.
//!
//! Unlike in Tempo, `resourceSpans` may be called `batches`, as in an answer of `/api/traces/ID`,
//! or lie within `trace`, as in one of `/api/v2/traces/ID`. Otherwise the spans of such a file would
//! be skipped without a word.
//!
//! Objects and arrays may be nested 127 deep. This is the limit of the JSON library, which keeps
//! the recursion within a thread's stack. It is enough for 25 levels of attribute values. Unknown
//! fields may be nested deeper.
//!
//! `messages` lists the fields of each message, `transcoder` writes them as protobuf while they are
//! parsed, and `numbers` reads integers and doubles.

pub mod logs;
mod messages;
mod numbers;
mod transcoder;

use std::{borrow::Cow, cell::RefCell};

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use bytes::Bytes;
use serde::de::IgnoredAny;
use serde_json::Deserializer;
use skein_base::error::{Error, Result};
use skein_spans::otlp::wire::{Field, Fields};

use self::{messages::Schema, transcoder::Transcoder};
use crate::foreign::left_out::LeftOut;

/// Standard alphabet, padded or not.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);
/// URL-safe alphabet, padded or not; proto-JSON readers take both.
const BASE64_URL: GeneralPurpose = GeneralPurpose::new(
    &alphabet::URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Converts `body`, an OTLP JSON `ExportTraceServiceRequest`, to protobuf. Ids may have any length.
/// Errors: `Invalid`, with line and column.
pub fn to_protobuf(body: &[u8]) -> Result<Bytes> {
    let request = convert(body, &messages::TRACE_REQUEST)?;
    // In any other request, `trace` is an unknown field and may hold anything.
    if request.is_empty()
        && let Ok(saved) = convert(body, &messages::SAVED_TRACE)
        && let Ok(Some((_, Field::Bytes(trace)))) = Fields::new(&saved).next_field()
    {
        return Ok(saved.slice_ref(trace));
    }
    Ok(request)
}

/// Converts a message of `schema`. Errors: `Invalid`.
fn convert(body: &[u8], schema: &'static Schema) -> Result<Bytes> {
    // Files written by Windows programs, posted as they are, begin with a byte-order mark.
    let body = body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body);
    let transcoder = || Transcoder::new(body.len(), UNKNOWN.with_borrow(Option::is_some));
    // The library would round some integers, and these end the first attempt. Few bodies have any, and
    // a search for them takes a good part of the time of parsing.
    let text = str::from_utf8(body).ok();
    let first = text.and_then(|text| transcoder().run(Deserializer::from_str(text), schema).ok());
    let (message, unknown) = match first {
        Some(converted) => converted,
        None => transcoder()
            .run(Deserializer::from_slice(&fractions_as_text(body)), schema)
            .map_err(|error| Error::invalid("malformed OTLP JSON").with_source(error))?,
    };
    UNKNOWN.with_borrow_mut(|all| {
        if let Some((all, unknown)) = all.as_mut().zip(unknown) {
            all.append(unknown);
        }
    });
    Ok(message.into())
}

thread_local! {
    /// The unknown fields so far, while [`counting_unknown_fields`] runs.
    static UNKNOWN: RefCell<Option<LeftOut>> = const { RefCell::new(None) };
}

/// Runs `convert`, and also returns the fields that [`to_protobuf`] has skipped meanwhile.
pub fn counting_unknown_fields<T>(convert: impl FnOnce() -> T) -> (T, LeftOut) {
    UNKNOWN.set(Some(LeftOut::default()));
    let converted = convert();
    (converted, UNKNOWN.take().unwrap_or_default())
}

/// A number with at most this many digits, and perhaps a sign, always fits into 64 bits.
const DIGITS_MAX: usize = 18;

/// Puts quotes around the numbers in `body` that have a fraction, an exponent or more than
/// [`DIGITS_MAX`] digits. The JSON library would round a timestamp like `1.655312378954787e18`.
/// As text they reach readers that are exact. Copies `body` only
/// if it has such numbers.
pub(crate) fn fractions_as_text(body: &[u8]) -> Cow<'_, [u8]> {
    let mut quoted = Vec::new();
    let mut copied = 0;
    let mut at = 0;
    let mut after_colon = false;
    while let Some(&byte) = body.get(at) {
        let begun = at;
        at += 1;
        match byte {
            b'"' => {
                while let Some(&byte) = body.get(at) {
                    at += if byte == b'\\' { 2 } else { 1 };
                    if byte == b'"' {
                        break;
                    }
                }
            }
            b'-' | b'0'..=b'9' if after_colon => {
                at += body[at..]
                    .iter()
                    .take_while(|byte| {
                        matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-')
                    })
                    .count();
                let number = &body[begun..at];
                let inexact = number.len() > DIGITS_MAX
                    || number.iter().any(|byte| matches!(byte, b'.' | b'e' | b'E'));
                // Leave anything that is not a number unchanged: the library refuses it.
                if inexact && serde_json::from_slice::<IgnoredAny>(number).is_ok() {
                    quoted.extend([&body[copied..begun], b"\"", number, b"\""].concat());
                    copied = at;
                }
            }
            b' ' | b'\t' | b'\n' | b'\r' => continue,
            _ => {}
        }
        after_colon = byte == b':';
    }
    if copied == 0 {
        return Cow::Borrowed(body);
    }
    quoted.extend(&body[copied..]);
    Cow::Owned(quoted)
}

/// Decodes base64 in either alphabet.
pub(crate) fn decode_base64(text: &str) -> Result<Vec<u8>, base64::DecodeError> {
    BASE64.decode(text).or_else(|_| BASE64_URL.decode(text))
}

#[cfg(test)]
mod tests;
