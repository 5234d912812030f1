//! The fields by which a rollup counts spans. All are properties of the span alone.

use std::sync::Arc;

use skein_base::error::Result;
use skein_eval::vector::{kind_of, status_of};
use skein_spans::value::Value;
use skein_traceql::{AttributeScope, FieldRef, Intrinsic, Static};

use super::bytes::{Reader, corrupt, write_bytes, write_signed, write_varint};
use crate::values::term_hash;

const SERVICE_NAME: &str = "service.name";

/// The code of a kind or status that is missing.
pub(super) const NO_CODE: u8 = u8::MAX;

pub(crate) const NIL: u8 = 0;
pub(crate) const TEXT: u8 = 1;
const INT: u8 = 2;
const FLOAT: u8 = 3;
const BOOL: u8 = 4;
const LIST: u8 = 5;
const REPEATED: u8 = 6;
/// A repeated key may have lists, and a list has only scalars.
const DEPTH_MAX: usize = 2;

/// A field that keys have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyField {
    Service,
    Name,
    Kind,
    Status,
    /// `nestedSetParent`. A key has only its sign.
    Parent,
}

impl KeyField {
    /// Returns None if keys do not have `field`.
    pub(super) fn of(field: &FieldRef) -> Option<Self> {
        match field {
            FieldRef::Attribute { scope: AttributeScope::Resource, name } => {
                (name == SERVICE_NAME).then_some(Self::Service)
            }
            FieldRef::Intrinsic(Intrinsic::Name) => Some(Self::Name),
            FieldRef::Intrinsic(Intrinsic::Kind) => Some(Self::Kind),
            FieldRef::Intrinsic(Intrinsic::Status) => Some(Self::Status),
            FieldRef::Intrinsic(Intrinsic::NestedSetParent) => Some(Self::Parent),
            _ => None,
        }
    }
}

/// Returns `resource.service.name`.
pub(crate) fn service_field() -> FieldRef {
    FieldRef::Attribute { scope: AttributeScope::Resource, name: SERVICE_NAME.to_owned() }
}

/// A field of keys that has texts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum KeyText {
    /// `resource.service.name`.
    Service,
    /// The name of a span.
    Name,
}

impl KeyText {
    /// Returns the hash that the section `values` has for spans with this text in the field.
    pub fn hash(self, text: &str) -> Option<u64> {
        let field = match self {
            Self::Service => service_field(),
            Self::Name => FieldRef::Intrinsic(Intrinsic::Name),
        };
        term_hash(&field, &Static::String(text.into()))
    }
}

/// The service, name, kind and status of spans, and whether they are roots, in the stored form.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(pub(super) Arc<[u8]>);

impl Key {
    /// `codes` are the kind and the status as in OTLP, and 1 for a root.
    pub(super) fn new(service: &Value, name: &Value, codes: [u8; 3]) -> Self {
        let mut bytes = Vec::new();
        write_value(&mut bytes, service);
        write_value(&mut bytes, name);
        bytes.extend_from_slice(&codes);
        Self(bytes.into())
    }

    /// Returns the values of the fields. Errors: `Data`.
    pub(super) fn values(&self) -> Result<KeyValues> {
        let mut reader = Reader(&self.0);
        let (service, name) = (read_value(&mut reader, 0)?, read_value(&mut reader, 0)?);
        let [kind, status, root] = reader.array()?;
        Ok(KeyValues { service, name, kind, status, is_root: root == 1 })
    }

    /// Returns the key with those texts replaced for which `replace` returns another. Errors: `Data`.
    pub(super) fn with_texts<'a>(
        &self,
        mut replace: impl FnMut(KeyText, &str) -> Option<&'a str>,
    ) -> Result<Self> {
        let KeyValues { service, name, kind, status, is_root } = self.values()?;
        let service = with_texts(&service, &mut |text| replace(KeyText::Service, text));
        let name = with_texts(&name, &mut |text| replace(KeyText::Name, text));
        Ok(Self::new(&service, &name, [kind, status, is_root.into()]))
    }

    /// Estimates the memory of the key, with its entry in a table.
    pub(super) fn memory_bytes(&self) -> usize {
        self.0.len() + 64
    }
}

/// A [`Key`] that was read.
#[derive(Debug, Clone)]
pub(super) struct KeyValues {
    service: Value,
    name: Value,
    kind: u8,
    status: u8,
    pub(super) is_root: bool,
}

impl KeyValues {
    /// Returns the key that all names with the same other values share.
    pub(super) fn without_name(&self) -> Key {
        Key::new(&self.service, &Value::Nil, [self.kind, self.status, self.is_root.into()])
    }

    /// Returns the value of `field`. For `nestedSetParent`, 0 stands for all spans but roots.
    pub(super) fn get(&self, field: &FieldRef) -> Value {
        match KeyField::of(field) {
            Some(KeyField::Service) => self.service.clone(),
            Some(KeyField::Name) => self.name.clone(),
            Some(KeyField::Kind) if self.kind != NO_CODE => Value::Kind(kind_of(self.kind.into())),
            Some(KeyField::Status) if self.status != NO_CODE => {
                Value::Status(status_of(self.status.into()))
            }
            Some(KeyField::Parent) => Value::Int(-i64::from(self.is_root)),
            _ => Value::Nil,
        }
    }
}

fn with_texts<'a>(value: &Value, replace: &mut dyn FnMut(&str) -> Option<&'a str>) -> Value {
    match value {
        Value::String(text) => replace(text).map_or_else(|| value.clone(), Value::from),
        Value::Array(values) => {
            let new: Vec<Value> = values.iter().map(|value| with_texts(value, replace)).collect();
            if values.are_of_repeated_key() { Value::of_key(new) } else { Value::Array(new.into()) }
        }
        _ => value.clone(),
    }
}

pub(crate) fn write_value(out: &mut Vec<u8>, value: &Value) {
    match value {
        // No attribute has a duration, a status or a kind.
        Value::Nil | Value::Duration(_) | Value::Status(_) | Value::Kind(_) => out.push(NIL),
        Value::String(text) => write_text(out, text),
        Value::Int(number) => {
            out.push(INT);
            write_signed(out, *number);
        }
        Value::Float(number) => {
            out.push(FLOAT);
            out.extend_from_slice(&number.to_le_bytes());
        }
        Value::Bool(flag) => out.extend_from_slice(&[BOOL, u8::from(*flag)]),
        Value::Array(values) => {
            out.push(if values.are_of_repeated_key() { REPEATED } else { LIST });
            write_varint(out, values.len() as u64);
            values.iter().for_each(|value| write_value(out, value));
        }
    }
}

/// Works like [`write_value`] for a text.
#[inline]
pub(crate) fn write_text(out: &mut Vec<u8>, text: &str) {
    out.push(TEXT);
    write_bytes(out, text.as_bytes());
}

/// Returns true if a stored value is an integer or a float.
pub(crate) fn is_number(stored: &[u8]) -> bool {
    matches!(stored.first(), Some(&(INT | FLOAT)))
}

pub(crate) fn read_value(reader: &mut Reader<'_>, depth: usize) -> Result<Value> {
    let [tag] = reader.array()?;
    Ok(match tag {
        NIL => Value::Nil,
        TEXT => Value::from(reader.text()?),
        INT => Value::Int(reader.signed()?),
        FLOAT => Value::Float(f64::from_le_bytes(reader.array()?)),
        BOOL => Value::Bool(reader.array()? == [1]),
        LIST | REPEATED if depth < DEPTH_MAX => {
            let count: usize = reader.number()?;
            let values = (0..count).map(|_| read_value(reader, depth + 1));
            let values = values.collect::<Result<Vec<_>>>()?;
            if tag == LIST { Value::Array(values.into()) } else { Value::of_key(values) }
        }
        _ => return Err(corrupt()),
    })
}
