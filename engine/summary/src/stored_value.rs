//! The encoding of a value in a table: a tag, followed by the content.

use skein_base::error::Result;
use skein_spans::value::Value;

use crate::bytes::{Reader, corrupt, write_bytes, write_signed, write_varint};

pub(crate) const NIL: u8 = 0;
pub(crate) const TEXT: u8 = 1;
const INT: u8 = 2;
const FLOAT: u8 = 3;
const BOOL: u8 = 4;
const LIST: u8 = 5;
const REPEATED: u8 = 6;
/// A repeated key may have lists, and a list has only scalars.
const DEPTH_MAX: usize = 2;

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
