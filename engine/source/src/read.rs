//! Reads columns into reserved memory.

use std::{ops::Range, sync::Arc};

use arrow::{array::AsArray, record_batch::RecordBatch};
use skein_base::{
    error::Result,
    memory::{Reservation, array_bytes, batch_bytes},
};
use skein_spans::schema::{Column, EventColumn};

use super::{SourceRef, stats::ScanMetrics};

/// Reads columns of a row group like [`SpanSource::read`](super::SpanSource::read), and
/// adds their bytes to `memory`. The estimate is reserved before reading and corrected afterwards.
/// Errors: those of the source, and `Exhausted`.
pub async fn read_reserved(
    memory: &Reservation,
    source: &SourceRef,
    group: usize,
    columns: &[Column],
    events: &[EventColumn],
    rows: Option<&[Range<usize>]>,
    metrics: &ScanMetrics,
) -> Result<RecordBatch> {
    let before = memory.bytes();
    memory.grow(source.read_bytes(group, columns, events, rows))?;
    let batch = source.read(group, columns, events, rows, metrics).await?;
    let owns_dictionaries = source.data_bytes() > 0 || source.lease().is_some();
    let expanded_bytes = if owns_dictionaries { 0 } else { unshared_dictionary_bytes(&batch) };
    memory.settle(before + batch_bytes(&batch, owns_dictionaries) + expanded_bytes)?;
    Ok(batch)
}

/// Returns the memory of the dictionaries that were made for `batch` alone, as those of large values are.
fn unshared_dictionary_bytes(batch: &RecordBatch) -> usize {
    let values = batch.columns().iter().filter_map(|it| Some(it.as_any_dictionary_opt()?.values()));
    values.filter(|values| Arc::strong_count(values) == 1).map(|values| array_bytes(values)).sum()
}

/// Returns the row group that contains a trace, and the trace's rows in it.
pub fn place_of(source: &SourceRef, id: u128) -> Option<(usize, Range<usize>)> {
    let rows = source.traces().rows_of(id)?;
    source.row_groups().iter().enumerate().find_map(|(group, all)| {
        let first = all.first_row as usize;
        (first..first + all.rows as usize)
            .contains(&rows.start)
            .then(|| (group, rows.start - first..rows.end - first))
    })
}
