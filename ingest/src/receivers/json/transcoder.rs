//! Writes protobuf while JSON is parsed, without building messages.
//!
//! The bytes are those that prost would write: fields ascend by number, each occurs once, and zeros are
//! left out. So a resource is stored once, whichever order its senders give to its fields.

use std::{fmt, ops::Range};

use prost::encoding::{WireType, encode_key, encoded_len_varint};
use serde::{
    Deserialize, Deserializer,
    de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use skein_spans::otlp::wire::{write_bytes_field, write_varint};

use super::{
    decode_base64,
    messages::{Field, Kind, NUMBER_MAX, Role, Schema},
    numbers::{Double, Enum, Number},
};
use crate::foreign::left_out::LeftOut;

/// Converts one JSON document.
pub(super) struct Transcoder {
    out: Vec<u8>,
    /// For decoded ids, and for messages whose fields are sorted.
    scratch: Vec<u8>,
    /// The skipped fields, if they are counted.
    unknown: Option<LeftOut>,
}

impl Transcoder {
    /// Prepares for a document of `json_bytes`.
    pub(super) fn new(json_bytes: usize, counts_unknown_fields: bool) -> Self {
        let unknown = counts_unknown_fields.then(LeftOut::default);
        Self { out: Vec::with_capacity(json_bytes / 2), scratch: Vec::new(), unknown }
    }

    /// Returns the message of `schema` in `json`, and its unknown fields if they are counted.
    pub(super) fn run<'de, R: serde_json::de::Read<'de>>(
        mut self,
        mut json: serde_json::Deserializer<R>,
        schema: &'static Schema,
    ) -> serde_json::Result<(Vec<u8>, Option<LeftOut>)> {
        json.deserialize_map(Object { transcoder: &mut self, schema })?;
        json.end()?;
        // The memory of a request is counted by its length.
        self.out.shrink_to_fit();
        Ok((self.out, self.unknown))
    }

    /// Writes the length of the message from `start` on into the byte before it.
    fn end_message(&mut self, start: usize) {
        let length = self.out.len() - start;
        if length < 0x80 {
            self.out[start - 1] = length as u8;
            return;
        }
        self.scratch.clear();
        write_varint(&mut self.scratch, length as u64);
        let further = encoded_len_varint(length as u64) - 1;
        self.out.resize(start + further + length, 0);
        self.out.copy_within(start..start + length, start + further);
        self.out[start - 1..start + further].copy_from_slice(&self.scratch);
    }

    /// Replaces the bytes from `start` on by the `fields` among them, in that order.
    fn rearrange(&mut self, start: usize, fields: &[Range<usize>]) {
        self.scratch.clear();
        for field in fields {
            self.scratch.extend_from_slice(&self.out[field.clone()]);
        }
        self.out.truncate(start);
        self.out.extend_from_slice(&self.scratch);
    }

    /// Skips the value of the unknown field `name`.
    fn skip<'de, A: MapAccess<'de>>(
        &mut self,
        fields: &mut A,
        schema: &Schema,
        name: &str,
    ) -> Result<(), A::Error> {
        match self.unknown.as_mut().filter(|_| schema.role != Role::Envelope) {
            Some(unknown) => fields
                .next_value::<serde_json::Value>()
                .map(|value| unknown.field(schema.name, name, &value)),
            None => fields.next_value::<IgnoredAny>().map(drop),
        }
    }
}

/// Writes the fields of a JSON object.
struct Object<'t> {
    transcoder: &'t mut Transcoder,
    schema: &'static Schema,
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object ({})", self.schema.name)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let Self { transcoder, schema } = self;
        let start = transcoder.out.len();
        let is_member = schema.role == Role::Oneof;
        // The bytes of the last occurrence of each field, by number. A oneof uses only the first entry.
        let mut written: [Range<usize>; NUMBER_MAX] = Default::default();
        let mut next_slot = 0;
        let mut is_in_order = true;
        while let Some(name) = fields.next_key_seed(Name(schema))? {
            let &Field(number, _, kind) = match name {
                Ok(field) => field,
                Err(unknown) => {
                    transcoder.skip(&mut fields, schema, &unknown)?;
                    continue;
                }
            };
            let before = transcoder.out.len();
            fields.next_value_seed(Value {
                transcoder: &mut *transcoder,
                number,
                kind,
                is_member,
            })?;
            let bytes = before..transcoder.out.len();
            // A null member of a oneof is an unset one.
            if is_member && bytes.is_empty() {
                continue;
            }
            let slot = if is_member { 0 } else { number as usize - 1 };
            is_in_order &= slot >= next_slot;
            next_slot = slot + 1;
            written[slot] = bytes;
        }
        if !is_in_order {
            transcoder.rearrange(start, &written);
        }
        Ok(())
    }
}

/// Finds a key among the fields of a message.
struct Name(&'static Schema);

/// The field of a key, or else the unknown key.
type Found = Result<&'static Field, String>;

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Found;

    fn deserialize<D: Deserializer<'de>>(self, key: D) -> Result<Found, D::Error> {
        key.deserialize_str(self)
    }
}

impl Visitor<'_> for Name {
    type Value = Found;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<Found, E> {
        let field = self.0.fields.iter().find(|Field(_, names, _)| names.contains(&name));
        Ok(field.ok_or_else(|| name.to_owned()))
    }
}

/// Writes a JSON value as field `number`. Null writes nothing.
struct Value<'t> {
    transcoder: &'t mut Transcoder,
    number: u32,
    kind: Kind,
    /// True for a member of a oneof or an item of a list, which is written even if it is zero.
    is_member: bool,
}

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<(), D::Error> {
        value.deserialize_option(self)
    }
}

impl Value<'_> {
    /// Writes a value that must not be null.
    fn write<'de, D: Deserializer<'de>>(self, value: D) -> Result<(), D::Error> {
        match self.kind {
            Kind::Text | Kind::Id(_) | Kind::Base64 => value.deserialize_str(self)?,
            Kind::Texts | Kind::List(_) => value.deserialize_seq(self)?,
            Kind::Message(schema) => {
                let transcoder = self.transcoder;
                encode_key(self.number, WireType::LengthDelimited, &mut transcoder.out);
                transcoder.out.push(0);
                let start = transcoder.out.len();
                value.deserialize_map(Object { transcoder: &mut *transcoder, schema })?;
                transcoder.end_message(start);
            }
            Kind::Bool => self.varint(bool::deserialize(value)?.into()),
            Kind::Int => self.varint(Number::<i64>::deserialize(value)?.0 as u64),
            Kind::Count => self.varint(Number::<u32>::deserialize(value)?.0.into()),
            Kind::Enum(names) => self.varint(i64::from(Enum(names).deserialize(value)?) as u64),
            Kind::Flags => self.fixed(Number::<u32>::deserialize(value)?.0.to_le_bytes()),
            Kind::Time => self.fixed(Number::<u64>::deserialize(value)?.0.to_le_bytes()),
            Kind::Double => self.fixed(Double::deserialize(value)?.0.to_le_bytes()),
        }
        Ok(())
    }

    fn varint(self, value: u64) {
        if value != 0 || self.is_member {
            encode_key(self.number, WireType::Varint, &mut self.transcoder.out);
            write_varint(&mut self.transcoder.out, value);
        }
    }

    fn fixed<const BYTES: usize>(self, value: [u8; BYTES]) {
        if value != [0; BYTES] || self.is_member {
            let wire_type =
                if BYTES == 4 { WireType::ThirtyTwoBit } else { WireType::SixtyFourBit };
            encode_key(self.number, wire_type, &mut self.transcoder.out);
            self.transcoder.out.extend_from_slice(&value);
        }
    }
}

impl<'de> Visitor<'de> for Value<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_list = matches!(self.kind, Kind::Texts | Kind::List(_));
        f.write_str(if is_list { "an array" } else { "a string" })
    }

    fn visit_none<E: de::Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<(), D::Error> {
        self.write(value)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        let Transcoder { out, scratch, .. } = self.transcoder;
        let bytes: &[u8] = match self.kind {
            Kind::Id(length) => {
                scratch.resize(text.len() / 2, 0);
                if hex::decode_to_slice(text, scratch).is_err() {
                    let decoded = decode_base64(text).ok().filter(|bytes| bytes.len() == length);
                    *scratch =
                        decoded.ok_or_else(|| E::custom(format_args!("id {text:?} is not hex")))?;
                }
                scratch.as_slice()
            }
            Kind::Base64 => {
                *scratch = decode_base64(text).map_err(|error| {
                    E::custom(format_args!("bytesValue is not base64: {error}"))
                })?;
                scratch.as_slice()
            }
            _ => text.as_bytes(),
        };
        if !bytes.is_empty() || self.is_member {
            write_bytes_field(out, self.number, bytes);
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let Self { transcoder, number, kind, .. } = self;
        let kind = if let Kind::List(schema) = kind { Kind::Message(schema) } else { Kind::Text };
        loop {
            let item = Value { transcoder: &mut *transcoder, number, kind, is_member: true };
            if items.next_element_seed(Item(item))?.is_none() {
                return Ok(());
            }
        }
    }
}

/// Writes an item of a list, which must not be null.
struct Item<'t>(Value<'t>);

impl<'de> DeserializeSeed<'de> for Item<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, item: D) -> Result<(), D::Error> {
        self.0.write(item)
    }
}
