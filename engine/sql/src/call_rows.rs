//! Makes batches of the calls that are not rows of a frame.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, BooleanArray, DictionaryArray, Float64Array, Int64Array},
    datatypes::Int32Type,
    record_batch::{RecordBatch, RecordBatchOptions},
};
use skein_base::error::{Error, Result};
use skein_summary::calls::Connection;
use skein_traceql::{FieldRef, Intrinsic};

use super::columns::{Content, SqlColumn, schema_of};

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
            Content::CallClient => texts(calls.map(|it| it.client)),
            Content::Service => texts(calls.map(|it| it.server)),
            Content::CallConnection => texts(calls.map(|it| it.connection.name())),
            Content::CallFailed => {
                Arc::new(BooleanArray::from_iter(calls.map(|it| Some(it.failed))))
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

fn texts<'a>(values: impl Iterator<Item = &'a str>) -> ArrayRef {
    Arc::new(values.collect::<DictionaryArray<Int32Type>>())
}
