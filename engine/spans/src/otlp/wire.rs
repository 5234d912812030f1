//! Reads protobuf fields from borrowed bytes, without allocating. OTLP requests on the write path
//! and stored OTLP messages are read this way. This module knows protobuf's wire types and the two
//! messages that hold attributes, `KeyValue` and `AnyValue`.

use std::fmt;

/// The reason why bytes are not protobuf, or not the expected message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WireError {
    /// The bytes end inside a field.
    Truncated,
    /// A varint is longer than ten bytes.
    Varint,
    /// A field number is zero, or proto3 does not have the wire type.
    Tag,
    /// A known field has a wrong wire type.
    Type,
    /// Messages are nested deeper than [`NESTING_MAX`].
    Nesting,
}

impl fmt::Display for WireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Truncated => "the message ends inside a field",
            Self::Varint => "a varint is longer than ten bytes",
            Self::Tag => "a field has number zero or an unknown wire type",
            Self::Type => "a known field has the wrong wire type",
            Self::Nesting => "values are nested too deeply",
        })
    }
}

impl std::error::Error for WireError {}

/// The deepest nesting of values. The `prost` library refuses messages deeper than 100 levels in
/// all, so deeper values could not be returned.
pub const NESTING_MAX: usize = 90;

/// The content of one field.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Field<'a> {
    /// Wire type 0.
    Varint(u64),
    /// Wire type 1.
    Fixed64(u64),
    /// Wire type 2.
    Bytes(&'a [u8]),
    /// Wire type 5.
    Fixed32(u32),
}

impl<'a> Field<'a> {
    /// Returns the bytes of a length-delimited field. Errors: `Type`.
    #[inline]
    pub fn bytes(self) -> Result<&'a [u8], WireError> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            _ => Err(WireError::Type),
        }
    }

    /// Returns the value of a varint field. Errors: `Type`.
    #[inline]
    pub fn varint(self) -> Result<u64, WireError> {
        match self {
            Self::Varint(value) => Ok(value),
            _ => Err(WireError::Type),
        }
    }

    /// Returns the value of a fixed64 field. Errors: `Type`.
    #[inline]
    pub fn fixed64(self) -> Result<u64, WireError> {
        match self {
            Self::Fixed64(value) => Ok(value),
            _ => Err(WireError::Type),
        }
    }

    /// Returns the value of a fixed32 field. Errors: `Type`.
    #[inline]
    pub fn fixed32(self) -> Result<u32, WireError> {
        match self {
            Self::Fixed32(value) => Ok(value),
            _ => Err(WireError::Type),
        }
    }
}

/// Iterates over the fields of one message.
#[derive(Debug, Clone, Copy)]
pub struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    /// Starts at the first field of `message`.
    #[inline]
    pub fn new(message: &'a [u8]) -> Self {
        Self { rest: message }
    }

    /// Returns the bytes of the fields that were not read yet.
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    #[inline]
    fn varint(&mut self) -> Result<u64, WireError> {
        let (value, length) = read_varint(self.rest)?;
        self.rest = &self.rest[length..];
        Ok(value)
    }

    #[inline]
    fn take(&mut self, length: usize) -> Result<&'a [u8], WireError> {
        let (head, rest) = self.rest.split_at_checked(length).ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(head)
    }

    /// Returns the number and content of the next field, or None at the end. Errors: every
    /// [`WireError`] but `Type` and `Nesting`.
    #[inline(always)]
    pub fn next_field(&mut self) -> Result<Option<(u32, Field<'a>)>, WireError> {
        // Nearly all fields have a number below 16 and are times, small numbers, or texts, ids and
        // messages of less than 16 KiB. They are read here, without a further function call.
        // With such a call for each field, reading a request takes 50 % longer.
        match self.rest {
            [] => return Ok(None),
            [tag @ 8..=0x7f, rest @ ..] => {
                let number = u32::from(tag >> 3);
                match (tag & 7, rest) {
                    (2, [length @ ..=0x7f, rest @ ..]) => {
                        if let Some((bytes, rest)) = rest.split_at_checked(usize::from(*length)) {
                            self.rest = rest;
                            return Ok(Some((number, Field::Bytes(bytes))));
                        }
                    }
                    // Most spans and resources have 128 to 16,383 bytes.
                    (2, [low, high @ ..=0x7f, rest @ ..]) => {
                        let length = usize::from(low & 0x7f) | usize::from(*high) << 7;
                        if let Some((bytes, rest)) = rest.split_at_checked(length) {
                            self.rest = rest;
                            return Ok(Some((number, Field::Bytes(bytes))));
                        }
                    }
                    (1, rest) => {
                        if let Some((value, rest)) = rest.split_first_chunk() {
                            self.rest = rest;
                            return Ok(Some((number, Field::Fixed64(u64::from_le_bytes(*value)))));
                        }
                    }
                    (0, [value @ ..=0x7f, rest @ ..]) => {
                        self.rest = rest;
                        return Ok(Some((number, Field::Varint(u64::from(*value)))));
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        self.next_other_field().map(Some)
    }

    /// Reads a field of any kind. There must be one.
    fn next_other_field(&mut self) -> Result<(u32, Field<'a>), WireError> {
        let tag = self.varint()?;
        let number = u32::try_from(tag >> 3).map_err(|_| WireError::Tag)?;
        if number == 0 {
            return Err(WireError::Tag);
        }
        let field = match tag & 7 {
            0 => Field::Varint(self.varint()?),
            1 => Field::Fixed64(u64::from_le_bytes(array(self.take(8)?))),
            2 => {
                let length = usize::try_from(self.varint()?).map_err(|_| WireError::Truncated)?;
                Field::Bytes(self.take(length)?)
            }
            5 => Field::Fixed32(u32::from_le_bytes(array(self.take(4)?))),
            _ => return Err(WireError::Tag),
        };
        Ok((number, field))
    }
}

#[inline]
fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(bytes);
    out
}

/// Returns the value and the length of the varint at the start of `bytes`. Errors: `Truncated`,
/// `Varint`.
#[inline]
pub fn read_varint(bytes: &[u8]) -> Result<(u64, usize), WireError> {
    match *bytes {
        [byte @ ..=0x7f, ..] => Ok((u64::from(byte), 1)),
        // Most spans have 128 to 16,383 bytes, so their length takes two bytes.
        [low, high @ ..=0x7f, ..] => Ok((u64::from(low & 0x7f) | u64::from(high) << 7, 2)),
        _ => read_long_varint(bytes),
    }
}

fn read_long_varint(bytes: &[u8]) -> Result<(u64, usize), WireError> {
    let mut value = 0;
    for (at, &byte) in bytes.iter().enumerate().take(10) {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            return Ok((value, at + 1));
        }
    }
    Err(if bytes.len() < 10 { WireError::Truncated } else { WireError::Varint })
}

/// Appends `value` as a varint.
pub fn write_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends `body` as the length-delimited field `number`.
pub fn write_bytes_field(out: &mut Vec<u8>, number: u32, body: &[u8]) {
    write_varint(out, u64::from(number) << 3 | 2);
    write_varint(out, body.len() as u64);
    out.extend_from_slice(body);
}

/// Returns the total length of a length-delimited field whose number is below 16 and whose body has
/// `body` bytes.
pub fn bytes_field_length(body: usize) -> usize {
    let bits = usize::BITS - (body | 1).leading_zeros();
    1 + bits.div_ceil(7) as usize + body
}

/// An OTLP `AnyValue`, borrowed from the request.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum AnyValue<'a> {
    /// No value, or a kind of value that this version does not know.
    Empty,
    /// Field 1, not yet checked for UTF-8.
    String(&'a [u8]),
    /// Field 2.
    Bool(bool),
    /// Field 3.
    Int(i64),
    /// Field 4.
    Double(f64),
    /// Field 5: an `ArrayValue` message.
    Array(&'a [u8]),
    /// Field 6: a `KeyValueList` message.
    KeyValueList(&'a [u8]),
    /// Field 7.
    Bytes(&'a [u8]),
}

impl<'a> AnyValue<'a> {
    /// Reads an `AnyValue` message without looking inside arrays and lists. If several kinds of
    /// value are set, the last one counts. Errors: every [`WireError`] but `Nesting`.
    #[inline]
    pub fn parse(message: &'a [u8]) -> Result<Self, WireError> {
        let mut value = Self::Empty;
        let mut fields = Fields::new(message);
        while let Some((number, field)) = fields.next_field()? {
            value = match number {
                1 => Self::String(field.bytes()?),
                2 => Self::Bool(field.varint()? != 0),
                3 => Self::Int(field.varint()? as i64),
                4 => Self::Double(f64::from_bits(field.fixed64()?)),
                5 => Self::Array(field.bytes()?),
                6 => Self::KeyValueList(field.bytes()?),
                7 => Self::Bytes(field.bytes()?),
                _ => value,
            };
        }
        Ok(value)
    }
}

/// Checks an `AnyValue` message with all values inside it. `depth` is the number of messages that
/// enclose it, counted from the outermost value, which has depth 0. Errors: every [`WireError`].
pub fn check_any_value(message: &[u8], depth: usize) -> Result<(), WireError> {
    if depth >= NESTING_MAX {
        return Err(WireError::Nesting);
    }
    match AnyValue::parse(message)? {
        AnyValue::Array(values) => {
            let mut fields = Fields::new(values);
            while let Some((number, field)) = fields.next_field()? {
                if number == 1 {
                    check_any_value(field.bytes()?, depth + 2)?;
                }
            }
            Ok(())
        }
        AnyValue::KeyValueList(values) => {
            let mut fields = Fields::new(values);
            while let Some((number, field)) = fields.next_field()? {
                if number == 1
                    && let Some(value) = KeyValue::parse(field.bytes()?)?.value
                {
                    check_any_value(value, depth + 3)?;
                }
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// An OTLP `KeyValue`, borrowed from the request.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct KeyValue<'a> {
    /// Field 1, not yet checked for UTF-8.
    pub key: &'a [u8],
    /// Field 2: an `AnyValue` message. None if the field is missing.
    pub value: Option<&'a [u8]>,
}

impl<'a> KeyValue<'a> {
    /// Reads a `KeyValue` message. Errors: every [`WireError`] but `Nesting`.
    #[inline]
    pub fn parse(message: &'a [u8]) -> Result<Self, WireError> {
        let (mut key, mut value) = (&[][..], None);
        let mut fields = Fields::new(message);
        while let Some((number, field)) = fields.next_field()? {
            match number {
                1 => key = field.bytes()?,
                2 => value = Some(field.bytes()?),
                _ => {}
            }
        }
        Ok(Self { key, value })
    }
}

/// Returns the key and the value of a `KeyValue` message that has the form which nearly all have: a
/// short key, then a short text or a number, and nothing else. Returns None for all other messages,
/// valid or not. This takes a few comparisons, where [`KeyValue::parse`] and [`AnyValue::parse`]
/// loop over fields.
#[inline(always)]
pub fn usual_attribute(message: &[u8]) -> Option<(&[u8], AnyValue<'_>)> {
    let [0x0a, key_length @ ..=0x7f, rest @ ..] = message else { return None };
    let (key, rest) = rest.split_at_checked(usize::from(*key_length))?;
    let [0x12, length @ ..=0x7f, value @ ..] = rest else { return None };
    if value.len() != usize::from(*length) {
        return None;
    }
    let value = match value {
        [0x0a, length, text @ ..] if text.len() == usize::from(*length) => AnyValue::String(text),
        [0x10, flag @ ..=0x7f] => AnyValue::Bool(*flag != 0),
        [0x18, number @ ..] => match read_varint(number) {
            Ok((value, length)) if length == number.len() => AnyValue::Int(value as i64),
            _ => return None,
        },
        [0x21, number @ ..] => AnyValue::Double(f64::from_le_bytes(number.try_into().ok()?)),
        _ => return None,
    };
    Some((key, value))
}

/// Returns the `KeyValue` messages in field `number` of a stored message. Skips those that cannot
/// be read.
pub fn key_values(message: &[u8], number: u32) -> impl Iterator<Item = KeyValue<'_>> {
    let mut fields = Fields::new(message);
    std::iter::from_fn(move || fields.next_field().ok()?)
        .filter(move |(at, _)| *at == number)
        .filter_map(|(_, field)| field.bytes().and_then(KeyValue::parse).ok())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn varints_of_every_length_come_back() {
        for shift in 0..64 {
            for value in [1u64 << shift, (1u64 << shift) - 1, u64::MAX >> shift] {
                let mut bytes = Vec::new();
                write_varint(&mut bytes, value);
                assert_eq!(read_varint(&bytes), Ok((value, bytes.len())));
                assert_eq!(read_varint(&bytes[..bytes.len() - 1]), Err(WireError::Truncated));
            }
        }
    }

    #[test]
    fn fields_are_as_long_as_is_said() {
        for length in [0, 1, 127, 128, 16_383, 16_384, 2_097_151, 2_097_152] {
            let mut bytes = Vec::new();
            write_bytes_field(&mut bytes, 15, &vec![0; length]);
            assert_eq!(bytes.len(), bytes_field_length(length));
        }
    }

    #[test]
    fn corrupt_messages_are_named() {
        let check = |bytes: &[u8], expected| {
            assert_eq!(Fields::new(bytes).next_field(), Err(expected), "{bytes:?}")
        };
        check(&[0x0a, 5, 1], WireError::Truncated);
        check(&[0x09, 1, 2], WireError::Truncated);
        check(&[0x0d, 1], WireError::Truncated);
        check(&[0x02, 0], WireError::Tag);
        check(&[0x0b], WireError::Tag);
        check(&[0xff; 11], WireError::Varint);
    }

    #[test]
    fn the_short_way_reads_an_attribute_as_the_long_way_does() {
        let values: [&[u8]; 5] = [
            b"\x0a\x02hi",
            b"\x0a\x00",
            b"\x10\x01",
            b"\x18\xff\xff\x01",
            b"\x21\0\0\0\0\0\0\0\x40",
        ];
        for value in values {
            let mut whole = b"\x0a\x01k".to_vec();
            write_bytes_field(&mut whole, 2, value);
            assert!(usual_attribute(&whole).is_some(), "{whole:?}");
            let changed = (0..whole.len() * 256).map(|change| {
                let mut message = whole.clone();
                message[change / 256] = change as u8;
                message
            });
            for message in changed.chain((0..whole.len()).map(|end| whole[..end].to_vec())) {
                if let Some(short) = usual_attribute(&message) {
                    let pair = KeyValue::parse(&message).unwrap();
                    assert_eq!(short, (pair.key, AnyValue::parse(pair.value.unwrap()).unwrap()));
                }
            }
        }
    }

    #[test]
    fn deep_values_are_refused() {
        let mut message = vec![0x0a, 1, b'x'];
        for _ in 0..200 {
            let mut list = Vec::new();
            write_bytes_field(&mut list, 1, &message);
            message = Vec::new();
            write_bytes_field(&mut message, 5, &list);
        }
        assert_eq!(check_any_value(&message, 0), Err(WireError::Nesting));
    }
}
