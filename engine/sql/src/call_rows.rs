//! Makes batches of the calls that are not rows of a frame.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, BooleanArray, Float64Array, Int32Array, Int64Array, StringArray},
    record_batch::{RecordBatch, RecordBatchOptions},
};
use hashbrown::HashMap;
use skein_base::error::{Error, Result};
use skein_summary::calls::Connection;
use skein_traceql::{FieldRef, Intrinsic};

use super::{
    arrays::dictionary,
    columns::{Content, SqlColumn, schema_of},
};

/// A row that stands for `weight` calls.
pub(super) struct CallRow<'a> {
    pub(super) client: &'a str,
    pub(super) server: &'a str,
    pub(super) connection: Connection,
    pub(super) failed: bool,
    pub(super) duration_nanos: Option<i64>,
    pub(super) wait_nanos: Option<i64>,
    pub(super) weight: f64,
}

/// Returns true if `columns` have a wait or a duration. Times are among the largest stored columns.
pub(super) fn needs_times(columns: &[SqlColumn]) -> bool {
    columns.iter().any(|it| matches!(it.content, Content::CallWait | Content::Field(_)))
}

/// Returns the `columns` of `calls`. Errors: `Internal` for a column that calls lack.
pub(super) fn batch_of(columns: &[SqlColumn], calls: &[CallRow<'_>]) -> Result<RecordBatch> {
    let mut arrays: Vec<ArrayRef> = Vec::new();
    for column in columns {
        let calls = calls.iter();
        arrays.push(match &column.content {
            Content::CallClient => texts(calls.map(|it| it.client))?,
            Content::Service => texts(calls.map(|it| it.server))?,
            Content::CallConnection => texts(calls.map(|it| it.connection.name()))?,
            Content::CallFailed => {
                Arc::new(BooleanArray::new(calls.map(|it| it.failed).collect(), None))
            }
            Content::CallWait => Arc::new(Int64Array::from_iter(calls.map(|it| it.wait_nanos))),
            Content::Weight => Arc::new(Float64Array::from_iter_values(calls.map(|it| it.weight))),
            Content::Field(FieldRef::Intrinsic(Intrinsic::Duration)) => {
                Arc::new(Int64Array::from_iter(calls.map(|it| it.duration_nanos)))
            }
            _ => return Err(Error::internal(format!("calls have no column {}", column.name))),
        });
    }
    let options = RecordBatchOptions::new().with_row_count(Some(calls.len()));
    Ok(RecordBatch::try_new_with_options(schema_of(columns), arrays, &options)?)
}

/// Returns a dictionary that has each text once.
fn texts<'a>(values: impl Iterator<Item = &'a str>) -> Result<ArrayRef> {
    // Thousands of calls borrow the same text, and its place in memory is cheaper to hash.
    let mut by_place: HashMap<(usize, usize), i32> = HashMap::new();
    let mut by_text: HashMap<&'a str, i32> = HashMap::new();
    let mut entries: Vec<&'a str> = Vec::new();
    let mut keys: Vec<i32> = Vec::with_capacity(values.size_hint().0);
    for text in values {
        let key = by_place.entry((text.as_ptr().addr(), text.len())).or_insert_with(|| {
            *by_text.entry(text).or_insert_with(|| {
                entries.push(text);
                entries.len() as i32 - 1
            })
        });
        keys.push(*key);
    }
    dictionary(Int32Array::from(keys), StringArray::from_iter_values(entries))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use arrow::{array::AsArray, datatypes::Int32Type};

    use super::*;

    #[test]
    fn equal_texts_share_an_entry_wherever_they_lie() {
        let text = "cartcart";
        let values = [&text[..4], &text[..3], &text[4..], "", &text[..4]];
        let array = texts(values.into_iter()).unwrap();
        let array = array.as_dictionary::<Int32Type>();
        assert_eq!(array.keys(), &Int32Array::from(vec![0, 1, 0, 2, 0]));
        let entries = StringArray::from(vec!["cart", "car", ""]);
        assert_eq!(array.values().as_string::<i32>(), &entries);
    }
}
