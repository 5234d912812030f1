//! Sparse columns: the values that the spans (or events) of a chunk have for one attribute, as
//! pairs of row and value. Most spans lack most attributes, so rows without a value take no space.

use std::sync::Arc;

use super::pool::Pool;

/// The type of an attribute column. If a key has values of two types, it has two columns.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum AttributeType {
    String,
    Int,
    Double,
    Bool,
}

/// The number of [`AttributeType`]s.
pub const ATTRIBUTE_TYPES: usize = 4;

/// The values of a column in row order, all of one type.
#[derive(Debug)]
pub enum Values {
    /// Strings, as numbers in the column's string pool.
    Coded(Vec<u32>),
    /// Strings, one after another. Value `i` ends at `ends[i]`.
    Text {
        /// The end of each value in `bytes`.
        ends: Vec<u32>,
        /// The strings.
        bytes: Vec<u8>,
    },
    /// Integers.
    Int(Vec<i64>),
    /// Doubles.
    Double(Vec<f64>),
    /// Booleans.
    Bool(Vec<bool>),
}

impl Values {
    /// Returns an empty list of values for type `kind`. Strings start in the coded form.
    pub fn empty(kind: AttributeType) -> Self {
        match kind {
            AttributeType::String => Self::Coded(Vec::new()),
            AttributeType::Int => Self::Int(Vec::new()),
            AttributeType::Double => Self::Double(Vec::new()),
            AttributeType::Bool => Self::Bool(Vec::new()),
        }
    }

    /// Returns the values and leaves an empty list with room for as many.
    pub(super) fn take_leaving_room(&mut self) -> Self {
        match self {
            Self::Coded(values) => Self::Coded(take_leaving_room(values)),
            Self::Text { ends, bytes } => {
                Self::Text { ends: take_leaving_room(ends), bytes: take_leaving_room(bytes) }
            }
            Self::Int(values) => Self::Int(take_leaving_room(values)),
            Self::Double(values) => Self::Double(take_leaving_room(values)),
            Self::Bool(values) => Self::Bool(take_leaving_room(values)),
        }
    }
}

/// Returns the values and leaves an empty vector with room for as many and an eighth more. The next
/// chunk of a stream of spans is much like the last one, and a vector that grows from nothing is
/// copied again and again. The returned vector has at most twice the room that it needs, as if it
/// had grown step by step.
pub(super) fn take_leaving_room<T>(values: &mut Vec<T>) -> Vec<T> {
    let room = Vec::with_capacity(values.len() + values.len() / 8);
    let mut taken = std::mem::replace(values, room);
    if taken.capacity() > 2 * taken.len() {
        taken.shrink_to_fit();
    }
    taken
}

/// The byte strings of some rows, one after another. Rows ascend.
#[derive(Debug, Default)]
pub struct BytesColumn {
    /// The rows that have a value.
    pub rows: Vec<u32>,
    /// The end of each value in `bytes`.
    pub ends: Vec<u32>,
    /// The values.
    pub bytes: Vec<u8>,
}

impl BytesColumn {
    /// Appends the bytes that `value` writes to the value of `row`, which must be the newest row.
    pub fn append(&mut self, row: u32, value: impl FnOnce(&mut Vec<u8>)) {
        value(&mut self.bytes);
        let end = self.bytes.len() as u32;
        if self.rows.last() == Some(&row) {
            if let Some(last) = self.ends.last_mut() {
                *last = end;
            }
        } else {
            self.rows.push(row);
            self.ends.push(end);
        }
    }

    /// Returns the value with number `at`, counting only rows that have one.
    #[inline]
    pub fn get(&self, at: usize) -> &[u8] {
        let start = if at == 0 { 0 } else { self.ends[at - 1] as usize };
        &self.bytes[start..self.ends[at] as usize]
    }
}

/// Returns the byte strings that lie one after another in `bytes`, and end at `ends`.
pub(crate) fn entries_ending_at<'a>(
    ends: &'a [u32],
    bytes: &'a [u8],
) -> impl Iterator<Item = &'a [u8]> {
    let starts = std::iter::once(&0).chain(ends);
    starts.zip(ends).map(move |(&start, &end)| &bytes[start as usize..end as usize])
}

/// One attribute column of a chunk: its key and type (by `id`) and the rows that have a value,
/// ascending.
#[derive(Debug)]
pub struct SparseColumn {
    /// The number of the column in its attribute table. It is the same in every chunk of a builder.
    pub id: u32,
    /// The rows that have a value.
    pub rows: Vec<u32>,
    /// The values, one for each of `rows`. Large strings are references.
    pub values: Values,
    /// The total size of the values that are [references](crate::heap). After a selection of rows, it is an
    /// estimate that is 0 only if there are none.
    pub large_bytes: usize,
}

impl SparseColumn {
    /// Returns the string with number `at`, counting only rows that have one. `pool` is the string
    /// pool of this column.
    #[inline]
    pub fn text<'a>(&'a self, at: usize, pool: &'a Pool) -> &'a [u8] {
        match &self.values {
            Values::Coded(codes) => pool.get(codes[at]),
            Values::Text { ends, bytes } => {
                let start = if at == 0 { 0 } else { ends[at - 1] as usize };
                &bytes[start..ends[at] as usize]
            }
            _ => &[],
        }
    }
}

/// The key and type that identify an attribute column.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AttributeColumn {
    /// The attribute's key.
    pub key: Arc<str>,
    /// The type of its values.
    pub kind: AttributeType,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_column_leaves_room_for_as_many_values() {
        let mut values: Vec<u64> = (0..100).collect();
        let taken = take_leaving_room(&mut values);
        assert_eq!((taken, values.len()), ((0..100).collect(), 0));
        assert!(values.capacity() >= 100);
        values.push(1);
        let taken = take_leaving_room(&mut values);
        assert_eq!((&*taken, values.len()), (&[1][..], 0));
        assert!(
            taken.capacity() < 100 && values.capacity() < 100,
            "one value needs no room for a hundred"
        );
        assert_eq!(take_leaving_room(&mut Vec::<u64>::new()).capacity(), 0);
    }
}
