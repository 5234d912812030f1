//! Converts spans of other formats to OTLP requests in protobuf. The receivers and `skein load` use
//! the same mappings.
//!
//! | module | reads |
//! |---|---|
//! | [`jaeger`] | Thrift, protobuf and JSON of Jaeger |
//! | [`logs`] | OTLP log records, which become span events |
//! | [`opencensus`] | protobuf and JSON of OpenCensus |
//! | [`zipkin`] | JSON, protobuf and Thrift of Zipkin, v1 and v2 |
//! | [`tempo_json`] | OTLP JSON that is not quite a request: answers of Tempo, downloads of Grafana, names of older OTLP versions |
//!
//! | module | owns |
//! |---|---|
//! | [`request`] | writes the OTLP request |
//! | [`attributes`] | attributes while a span is mapped |
//! | [`spelling`] | numbers, kinds and statuses in JSON |
//! | [`left_out`] | counts the parts of spans that are not converted |
//! | [`thrift`] | Thrift's two protocols |
//!
//! The mappings follow the OpenTelemetry collector's receivers, but also keep most values that the
//! collector drops. Converting a span allocates almost nothing: each reader has one struct that
//! borrows from the input and is filled again for every span, and the mapping writes protobuf from
//! that struct.

pub mod attributes;
pub mod jaeger;
pub mod left_out;
pub mod logs;
pub mod opencensus;
pub mod request;
pub mod spelling;
pub mod tempo_json;
pub mod thrift;
pub mod zipkin;

use std::borrow::Cow;

use serde::de::IgnoredAny;
use serde_json::Value as Json;
use skein_spans::otlp::wire::{Field, Fields, WireError};

use crate::receivers::json::{decode_base64, fractions_as_text};

/// The service name that OTLP exporters write into formats that demand one, for a resource that has
/// none.
const NO_SERVICE_NAME: &str = "OTLPResourceNoServiceName";

/// Parses JSON without losing a digit: a number that has a fraction, an exponent or more digits
/// than fit into 64 bits becomes a string.
pub fn parse_json(text: &[u8]) -> Result<Json, serde_json::Error> {
    // Parse the original text again for the error message, because the added quotes move the place
    // of the mistake.
    serde_json::from_slice(&fractions_as_text(text))
        .map_err(|error| serde_json::from_slice::<IgnoredAny>(text).err().unwrap_or(error))
}

/// Reads an id of `N` bytes from text. The text is hex, whose leading zeros may be missing, or
/// base64 of all bytes. Returns None for any other text, and for an empty one.
fn id<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut id = [0; N];
    if !text.is_empty()
        && text.len() <= 2 * N
        && text.bytes().all(|digit| digit.is_ascii_hexdigit())
    {
        for (place, digit) in text.bytes().rev().enumerate() {
            let digit = char::from(digit).to_digit(16)? as u8;
            id[N - 1 - place / 2] |= digit << (4 * (place % 2));
        }
        return Some(id);
    }
    decode_base64(text).ok()?.try_into().ok()
}

/// Reads the id of a span or trace from `text`, the value of `key`. Errors: a text that says what
/// is wrong.
pub fn id_of<const N: usize>(key: &str, text: Option<&str>) -> Result<[u8; N], String> {
    let text = text.ok_or_else(|| format!("{key} is missing"))?;
    match id::<N>(text) {
        Some(id) if id != [0; N] => Ok(id),
        Some(_) => Err(format!("{key} is zero")),
        None => Err(format!("{key} \"{text}\" is not a hex id of {N} bytes")),
    }
}

/// Reads the id of a parent from `text`, the value of `key`. Returns 0 if there is no parent; some
/// programs write zeros then. Errors: a text that says what is wrong.
pub fn parent_id_of(key: &str, text: Option<&str>) -> Result<u64, String> {
    let is_none =
        |text: &str| text.bytes().all(|digit| digit == b'0') || id::<8>(text) == Some([0; 8]);
    if text.is_none_or(is_none) { Ok(0) } else { id_of(key, text).map(u64::from_be_bytes) }
}

/// Converts `text`, the value of `key` in microseconds, to nanoseconds. Programs in JavaScript
/// write a fraction. Errors: a text that says what is wrong.
fn nanos_of_micros(key: &str, text: &str) -> Result<u64, String> {
    let nanos = spelling::scaled(text, 3).and_then(|(nanos, _)| u64::try_from(nanos).ok());
    nanos.ok_or_else(|| format!("{key} {text} is not a number of microseconds"))
}

/// Bytes as text. Bytes that are not UTF-8 become replacement characters.
fn lossy(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

/// Reads a protobuf message. `take` receives the number and the content of each field.
fn read_fields<'a>(
    message: &'a [u8],
    mut take: impl FnMut(u32, Field<'a>) -> Result<(), WireError>,
) -> Result<(), WireError> {
    let mut fields = Fields::new(message);
    while let Some((number, field)) = fields.next_field()? {
        take(number, field)?;
    }
    Ok(())
}

/// Reads a `Timestamp` or `Duration` message and returns its nanoseconds; 0 if it is negative.
fn nanos_of_seconds(message: &[u8]) -> Result<u64, WireError> {
    let (mut seconds, mut nanos) = (0, 0);
    read_fields(message, |number, field| {
        match number {
            1 => seconds = field.varint()? as i64,
            2 => nanos = field.varint()? as i64,
            _ => {}
        }
        Ok(())
    })?;
    Ok(seconds.saturating_mul(1_000_000_000).saturating_add(nanos).try_into().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn ids_are_read_from_hex_of_any_length_and_from_base64() {
        let one = 1_u64.to_be_bytes();
        for text in ["1", "01", "0000000000000001", "AAAAAAAAAAE="] {
            assert_eq!(id::<8>(text), Some(one), "{text}");
        }
        assert_eq!(id::<8>("00F067aa0ba902B7"), Some(0x00F0_67AA_0BA9_02B7_u64.to_be_bytes()));
        assert_eq!(
            id::<8>("AAAAAAAA-_8="),
            Some(0xFBFF_u64.to_be_bytes()),
            "the alphabet of addresses"
        );
        for text in ["", "00000000000000001", "soon", "AQ==", "AAAAAAAAAAAAAAE="] {
            assert_eq!(id::<8>(text), None, "{text}");
        }
    }

    #[test]
    fn zeros_are_no_parent() {
        for text in [None, Some(""), Some("0"), Some("0000000000000000"), Some("AAAAAAAAAAA=")] {
            assert_eq!(parent_id_of("parentId", text), Ok(0), "{text:?}");
        }
        assert_eq!(parent_id_of("parentId", Some("0a")), Ok(10));
        assert!(parent_id_of("parentId", Some("soon")).is_err());
    }

    #[test]
    fn microseconds_keep_their_fraction() {
        let nanos = |text| nanos_of_micros("t", text);
        assert_eq!(nanos("1485467191639875"), Ok(1_485_467_191_639_875_000));
        assert_eq!(nanos("1485467191639875.25"), Ok(1_485_467_191_639_875_250));
        assert_eq!(nanos("5.1"), Ok(5_100));
        assert_eq!(nanos("1.5e3"), Ok(1_500_000));
        assert_eq!(nanos("1.79843653e+15"), Ok(1_798_436_530_000_000_000));
        assert_eq!(nanos("1.798436530123457E15"), Ok(1_798_436_530_123_457_000));
        assert_eq!(nanos("12345e-4"), Ok(1_234));
        for wrong in ["", ".", "1e", "1e99", "1e2147483647", "1.234x"] {
            assert!(nanos(wrong).is_err(), "{wrong}");
        }
        assert!(nanos("-5").unwrap_err().contains("-5"));
        assert!(nanos("soon").is_err());
        assert!(nanos("1.é").is_err());
    }

    #[test]
    fn parsed_numbers_keep_their_digits_and_mistakes_their_place() {
        let parsed = parse_json(br#"{"a": 0.1, "b": 12345678901234567890, "c": 200}"#).unwrap();
        assert_eq!(parsed, json!({"a": "0.1", "b": "12345678901234567890", "c": 200}));
        assert_eq!(parse_json(br#"{"a": 0.1, "b" 1}"#).unwrap_err().column(), 16);
    }
}
