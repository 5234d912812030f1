//! Fills a type from the tree of a document. A scalar has its type by YAML 1.2, but a field that
//! takes a string gets the text as it is written, so `version: 1.10` loses no digit. A field that
//! takes a number or a Boolean accepts it in quotes too.

use std::fmt;

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor,
    value::{MapAccessDeserializer, StrDeserializer},
};

use super::{Content, Node, Position, tree::is_null};
use crate::error::{Error, Result};

pub(super) fn deserialize<T: DeserializeOwned>(root: &Node) -> Result<T> {
    let value = T::deserialize(Value(root)).map_err(|mismatch| mismatch.at(root));
    value.map_err(|mismatch| Error::invalid(mismatch.to_string()))
}

/// A value that does not fit its type. The position and the path are added on the way up.
#[derive(Debug)]
struct Mismatch {
    problem: String,
    path: String,
    position: Option<Position>,
}

impl Mismatch {
    fn at(mut self, node: &Node) -> Self {
        self.position.get_or_insert(node.position);
        self
    }

    fn below(mut self, step: fmt::Arguments<'_>) -> Self {
        self.path = format!("{step}{}", self.path);
        self
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path.strip_prefix('.').unwrap_or(&self.path))?;
        }
        f.write_str(&self.problem)?;
        self.position.map_or(Ok(()), |position| write!(f, " at {position}"))
    }
}

impl std::error::Error for Mismatch {}

impl de::Error for Mismatch {
    fn custom<T: fmt::Display>(problem: T) -> Self {
        Self { problem: problem.to_string(), path: String::new(), position: None }
    }
}

/// What a scalar without quotes means.
enum Scalar {
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    String,
}

impl Scalar {
    fn of(text: &str) -> Self {
        match text {
            _ if is_null(text) => Self::Null,
            "true" | "True" | "TRUE" => Self::Bool(true),
            "false" | "False" | "FALSE" => Self::Bool(false),
            ".nan" | ".NaN" | ".NAN" => Self::Float(f64::NAN),
            _ => Self::number(text).unwrap_or(Self::String),
        }
    }

    fn number(text: &str) -> Option<Self> {
        let sign: i8 = if text.starts_with('-') { -1 } else { 1 };
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (digits, radix) = match unsigned.as_bytes() {
            [b'0', b'x', ..] => (&unsigned[2..], 16),
            [b'0', b'o', ..] => (&unsigned[2..], 8),
            [b'0', b'b', ..] => (&unsigned[2..], 2),
            // With a leading zero, YAML 1.1 means an octal number and YAML 1.2 a decimal one.
            [b'0', rest @ ..] if !rest.is_empty() && rest.iter().all(u8::is_ascii_digit) => {
                return None;
            }
            _ => (unsigned, 10),
        };
        if digits.starts_with(['-', '+']) {
            return None;
        }
        if let Ok(integer) = i128::from_str_radix(digits, radix) {
            return Some(Self::Integer(i128::from(sign) * integer));
        }
        let float = match unsigned {
            ".inf" | ".Inf" | ".INF" => f64::INFINITY,
            _ => unsigned.parse().ok().filter(|float: &f64| float.is_finite())?,
        };
        Some(Self::Float(f64::from(sign) * float))
    }
}

impl Node {
    /// Returns true for a scalar that YAML reads as null.
    pub fn is_null(&self) -> bool {
        matches!(&self.content, Content::Plain(text) if is_null(text))
    }

    /// Returns true for a scalar that YAML reads as a string, and not as null, a Boolean or a number.
    pub fn is_string(&self) -> bool {
        match &self.content {
            Content::Plain(text) => matches!(Scalar::of(text), Scalar::String),
            Content::Quoted(_) => true,
            Content::Sequence(_) | Content::Mapping(_) => false,
        }
    }
}

struct Value<'a>(&'a Node);

impl Value<'_> {
    /// Reads a number or a Boolean, also from a quoted scalar, as templates write them.
    fn deserialize_unquoted<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        let Content::Quoted(text) = &self.0.content else { return self.deserialize_any(visitor) };
        if is_null(text) {
            return visitor.visit_str(text);
        }
        let plain = Node { content: Content::Plain(text.clone()), ..self.0.clone() };
        Value(&plain).deserialize_any(visitor)
    }
}

/// Defines methods of `Deserializer` that call [`Value::deserialize_unquoted`].
macro_rules! forward_to_unquoted {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
            self.deserialize_unquoted(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Value<'_> {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match &self.0.content {
            Content::Quoted(text) => visitor.visit_str(text),
            Content::Plain(text) => match Scalar::of(text) {
                Scalar::Null => visitor.visit_unit(),
                Scalar::Bool(truth) => visitor.visit_bool(truth),
                Scalar::Integer(number) => match (u64::try_from(number), i64::try_from(number)) {
                    (Ok(number), _) => visitor.visit_u64(number),
                    (_, Ok(number)) => visitor.visit_i64(number),
                    _ => visitor.visit_i128(number),
                },
                Scalar::Float(number) => visitor.visit_f64(number),
                Scalar::String => visitor.visit_str(text),
            },
            Content::Sequence(nodes) => {
                let mut items = Items { nodes, next: 0 };
                let value = visitor.visit_seq(&mut items)?;
                if items.next < nodes.len() {
                    return Err(de::Error::invalid_length(nodes.len(), &"fewer items"));
                }
                Ok(value)
            }
            Content::Mapping(_) => visitor.visit_map(Entries::of(self.0)),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0.text() {
            Some(text) => visitor.visit_str(text),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if self.0.is_null() {
            return visitor.visit_seq(Items { nodes: &[], next: 0 });
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match &self.0.content {
            // A derived visitor would take the items for the fields of its struct.
            Content::Sequence(_) => Err(de::Error::invalid_type(de::Unexpected::Seq, &visitor)),
            _ if self.0.is_null() => visitor.visit_map(Entries::of(self.0)),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.deserialize_map(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match &self.0.content {
            Content::Plain(text) | Content::Quoted(text) => {
                visitor.visit_enum(StrDeserializer::new(text))
            }
            Content::Mapping(_) if self.0.entries().len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(Entries::of(self.0)))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        visitor.visit_unit()
    }

    forward_to_unquoted! {
        deserialize_bool deserialize_f32 deserialize_f64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
    }

    serde::forward_to_deserialize_any! {
        char bytes byte_buf unit unit_struct tuple tuple_struct
    }
}

struct Items<'a> {
    nodes: &'a [Node],
    next: usize,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Mismatch;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Mismatch> {
        let index = self.next;
        let Some(node) = self.nodes.get(index) else { return Ok(None) };
        self.next += 1;
        let item = seed.deserialize(Value(node));
        item.map(Some).map_err(|mismatch| mismatch.at(node).below(format_args!("[{index}]")))
    }
}

struct Entries<'a> {
    remaining: std::vec::IntoIter<(&'a Node, &'a Node)>,
    current: Option<(&'a Node, &'a Node)>,
}

impl<'a> Entries<'a> {
    fn of(mapping: &'a Node) -> Self {
        Self { remaining: mapping.entries().into_iter(), current: None }
    }
}

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = Mismatch;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Mismatch> {
        self.current = self.remaining.next();
        let Some((key, _)) = self.current else { return Ok(None) };
        seed.deserialize(Value(key)).map(Some).map_err(|mismatch| mismatch.at(key))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Mismatch> {
        let Some((key, value)) = self.current else {
            return Err(de::Error::custom("a value was read before its key"));
        };
        let name = key.text().unwrap_or("?");
        let read = seed.deserialize(Value(value));
        read.map_err(|mismatch| mismatch.at(value).below(format_args!(".{name}")))
    }
}
