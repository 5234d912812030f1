//! Converts the values of a field in a frame to small numbers, so that rows can be grouped by
//! numbers instead of values.

use arrow::array::{Array, Int32Array, StringArray};
use hashbrown::HashMap;
use skein_eval::vector::{Vector, kind_of, status_of};
use skein_spans::{
    read::{Texts, Typed},
    value::Value,
};

/// The values of a field as codes: each row has the number of its value.
#[derive(Debug, Clone)]
pub struct Codes {
    /// For each row, a position in `values`.
    pub rows: Vec<u32>,
    /// The distinct values. Some may be in no row. If rows lack the field, `Nil` is one of them.
    pub values: Vec<Value>,
}

/// The distinct values found so far.
#[derive(Default)]
struct Table {
    values: Vec<Value>,
    places: HashMap<Key, u32>,
}

/// The identity of a value for grouping: its type and content. Doubles are compared by their bits.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum Key {
    Nil,
    Bool(bool),
    Int(i64),
    Float(u64),
    Text(std::sync::Arc<str>),
    Kind(u8),
    Status(u8),
    Other(String),
}

impl Key {
    /// Returns the identity of `value`.
    pub(super) fn of(value: &Value) -> Self {
        match value {
            Value::Nil => Self::Nil,
            Value::Bool(value) => Self::Bool(*value),
            Value::Int(value) => Self::Int(*value),
            Value::Float(value) => Self::Float(value.to_bits()),
            Value::String(text) => Self::Text(text.clone()),
            Value::Kind(kind) => Self::Kind(*kind as u8),
            Value::Status(status) => Self::Status(*status as u8),
            other => Self::Other(format!("{other:?}")),
        }
    }

    /// Estimates the memory of the key with its text.
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Text(text) => text.len(),
                Self::Other(text) => text.len(),
                _ => 0,
            }
    }
}

impl Table {
    /// Returns the code of `value`, which is its position in `values`. Adds the value if it is new.
    fn code(&mut self, value: Value) -> u32 {
        *self.places.entry(Key::of(&value)).or_insert_with(|| {
            self.values.push(value);
            self.values.len() as u32 - 1
        })
    }
}

impl Codes {
    /// Returns the codes of `vector`. Cost: one look-up per distinct value if the vector has a
    /// table of values, otherwise one per row.
    pub fn of(vector: &Vector) -> Self {
        let mut table = Table::default();
        let rows = match vector {
            Vector::Const(value, length) => vec![table.code(value.single().clone()); *length],
            Vector::Indexed(keys, values) => by_key(
                keys,
                &mut table,
                |table, key| {
                    table.code(
                        values.get(key as usize).map_or(Value::Nil, |value| value.single().clone()),
                    )
                },
                Value::Nil,
            ),
            Vector::Status(codes) => by_key(
                codes,
                &mut table,
                |table, code| table.code(Value::Status(status_of(code))),
                Value::Nil,
            ),
            Vector::Kind(codes) => by_key(
                codes,
                &mut table,
                |table, code| table.code(Value::Kind(kind_of(code))),
                Value::Nil,
            ),
            Vector::Typed(Typed::Text(Texts::Dictionary(dictionary, values))) => {
                by_text(dictionary.keys(), values, &mut table, Value::Nil)
            }
            Vector::Text(Texts::Dictionary(dictionary, values), _) => {
                by_text(dictionary.keys(), values, &mut table, Value::from(""))
            }
            Vector::First(vectors) => first_of(vectors, &mut table),
            other => (0..other.len()).map(|row| table.code(other.single(row))).collect(),
        };
        Self { rows, values: table.values }
    }
}

/// Returns the codes of the `texts` that `keys` refer to. If there are far fewer texts than keys,
/// all are looked up in advance, even unused ones. The argument `null` is the value of rows with a
/// null key.
fn by_text(keys: &Int32Array, texts: &StringArray, table: &mut Table, null: Value) -> Vec<u32> {
    const FEW: usize = 16;
    if keys.null_count() > 0 || texts.len() * FEW > keys.len() {
        return by_key(
            keys,
            table,
            |table, key| table.code(Value::from(texts.value(key as usize))),
            null,
        );
    }
    let codes: Vec<u32> =
        (0..texts.len()).map(|key| table.code(Value::from(texts.value(key)))).collect();
    // Texts mostly differ, and then a copy of the keys spares one look-up per row.
    if codes.iter().zip(0..).all(|(&code, key)| code == key) {
        return keys.values().iter().map(|&key| key as u32).collect();
    }
    keys.values().iter().map(|&key| codes[key as usize]).collect()
}

/// Marks keys that were not looked up yet.
const UNKNOWN: u32 = u32::MAX;

/// Returns the codes of keys. Each key is looked up once. The argument `null` is the value of rows
/// with a null key.
fn by_key(
    keys: &Int32Array,
    table: &mut Table,
    mut look_up: impl FnMut(&mut Table, i32) -> u32,
    null: Value,
) -> Vec<u32> {
    let mut known = vec![UNKNOWN; known_keys(keys)];
    let mut code_of = |table: &mut Table, key: i32| match known.get_mut(key as usize) {
        Some(code) if *code != UNKNOWN => *code,
        Some(code) => {
            *code = look_up(table, key);
            *code
        }
        None => look_up(table, key),
    };
    if keys.null_count() == 0 {
        return keys.values().iter().map(|&key| code_of(table, key)).collect();
    }
    let mut null_code = None;
    let mut code = |row: usize| {
        if keys.is_null(row) {
            *null_code.get_or_insert_with(|| table.code(null.clone()))
        } else {
            code_of(table, keys.value(row))
        }
    };
    (0..keys.len()).map(&mut code).collect()
}

/// Returns how many keys, counted from 0, get an entry in the table of known codes. A span can have
/// a status or kind that OTLP does not define. Such a number can be huge, and the table must not
/// grow with it.
fn known_keys(keys: &Int32Array) -> usize {
    let most = keys.values().iter().copied().max().unwrap_or(-1);
    usize::try_from(i64::from(most) + 1).unwrap_or(0).min(keys.len().max(1 << 16) + 1)
}

/// Returns in each row the code of the first vector that has a value there.
fn first_of(vectors: &[Vector], table: &mut Table) -> Vec<u32> {
    let nil = table.code(Value::Nil);
    let parts: Vec<(Vec<u32>, Vec<u32>)> = vectors
        .iter()
        .map(|vector| {
            let Codes { rows, values } = Codes::of(vector);
            (rows, values.into_iter().map(|value| table.code(value)).collect())
        })
        .collect();
    let length = parts.first().map_or(0, |(rows, _)| rows.len());
    let code = |row: usize| {
        parts
            .iter()
            .map(|(rows, meanings)| meanings[rows[row] as usize])
            .find(|&code| code != nil)
            .unwrap_or(nil)
    };
    (0..length).map(code).collect()
}

#[cfg(test)]
mod tests {

    use std::sync::Arc;

    use skein_traceql::Kind;

    use super::*;

    #[test]
    fn equal_values_of_different_keys_are_one_group() {
        let values: Arc<[Value]> =
            vec![Value::from("a"), Value::Nil, Value::from("a"), Value::Int(1)].into();
        let codes = Codes::of(&Vector::Indexed(
            Int32Array::from(vec![Some(2), Some(0), Some(3), None, Some(1)]),
            values,
        ));
        assert_eq!(codes.values, [Value::from("a"), Value::Int(1), Value::Nil]);
        assert_eq!(codes.rows, [0, 0, 1, 2, 2]);
    }

    #[test]
    fn types_stay_apart_and_an_array_is_one_value() {
        let array = Value::Array(vec![Value::Int(1), Value::Int(2)].into());
        let values: Arc<[Value]> = vec![
            Value::Int(200),
            Value::from("200"),
            array.clone(),
            Value::Float(200.0),
            Value::Int(200),
        ]
        .into();
        let codes = Codes::of(&Vector::Values(values.clone()));
        assert_eq!(codes.rows, [0, 1, 2, 3, 0]);
        assert_eq!(codes.values[2], array);
        let first =
            Codes::of(&Vector::First(vec![Vector::Const(Value::Nil, 5), Vector::Values(values)]));
        assert_eq!(first.values[first.rows[0] as usize], Value::Int(200));
        // The first vector that has the key wins, even if its value is an array.
        let both = Codes::of(&Vector::First(vec![
            Vector::Const(array.clone(), 1),
            Vector::Const(Value::Int(1), 1),
        ]));
        assert_eq!(both.values[both.rows[0] as usize], array);
    }

    #[test]
    fn numbers_that_no_enumeration_has_mean_the_unspecified_one() {
        let codes = Codes::of(&Vector::Kind(Int32Array::from(vec![-1, 3, 77, 0])));
        let meanings: Vec<Value> =
            codes.rows.iter().map(|&code| codes.values[code as usize].clone()).collect();
        let kinds = [Kind::Unspecified, Kind::Client, Kind::Unspecified, Kind::Unspecified];
        assert_eq!(meanings, kinds.map(Value::Kind));
    }
}
