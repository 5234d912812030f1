//! Reads the columns of a row group for a job.

use std::sync::Arc;

use arrow::record_batch::RecordBatch;
use skein_base::{error::Result, memory::Pool};
use skein_eval::{ColumnNeeds, Frame};
use skein_source::{SourceRef, stats::ScanMetrics};
use skein_spans::schema::Column;
use skein_summary::{
    calls::{call_needs, target_needs},
    tables::{name_needs, table_needs},
    values::LargeHashes,
};

use super::reading::GroupRows;
use crate::uncounted::Uncounted;

/// Reads all columns of some rows.
pub(super) async fn read_rows(wanted: GroupRows) -> Result<RecordBatch> {
    let GroupRows { source, group, rows, .. } = wanted;
    let (columns, events) = (source.schema().columns(), source.schema().event_columns());
    let is_whole = rows[0].len() == source.row_groups()[group].rows as usize;
    let rows = (!is_whole).then_some(rows.as_slice());
    source.read(group, &columns, &events, rows, &ScanMetrics::default()).await
}

/// Loads all columns of a whole row group.
pub(super) async fn load_all(wanted: GroupRows) -> Result<Frame> {
    let needs = all_needs(&wanted.source);
    load(wanted, needs).await
}

/// Works like [`load_all`], but hashes long strings in place of expanding them.
pub(super) async fn load_for_index(
    wanted: GroupRows,
    custom: Arc<[String]>,
) -> Result<(Frame, LargeHashes)> {
    let needs = all_needs(&wanted.source);
    let mut frame = unloaded(&wanted);
    let hashes = LargeHashes::load(&mut frame, wanted.group, needs, &custom).await?;
    Ok((frame, hashes))
}

fn all_needs(source: &SourceRef) -> ColumnNeeds {
    let schema = source.schema();
    let (mut columns, mut events) = (schema.columns(), Vec::new());
    // A frame loads the events by their parts.
    if schema.has(Column::Events) {
        columns.retain(|&column| column != Column::Events);
        events = schema.event_columns();
    }
    ColumnNeeds { columns, events }
}

/// Loads those columns of a whole row group that the conversion of a rollup needs.
pub(super) async fn load_for_names(wanted: GroupRows) -> Result<Frame> {
    let needs = name_needs(&wanted.source);
    load(wanted, needs).await
}

/// Loads those columns of a whole row group that rollup tables need.
pub(super) async fn load_for_tables(wanted: GroupRows, custom: Arc<[String]>) -> Result<Frame> {
    let needs = table_needs(&wanted.source, &custom);
    load(wanted, needs).await
}

/// Loads those columns of a whole row group that a call table needs.
pub(super) async fn load_for_calls(wanted: GroupRows) -> Result<Frame> {
    let needs = call_needs(&wanted.source);
    load(wanted, needs).await
}

/// Loads those columns of a whole row group that describe linked spans.
pub(super) async fn load_for_targets(wanted: GroupRows) -> Result<Frame> {
    load(wanted, target_needs()).await
}

async fn load(wanted: GroupRows, needs: ColumnNeeds) -> Result<Frame> {
    let mut frame = unloaded(&wanted);
    frame.load(&needs, &ScanMetrics::default()).await?;
    Ok(frame)
}

fn unloaded(wanted: &GroupRows) -> Frame {
    let pool: Pool = Arc::new(Uncounted);
    Frame::new(wanted.source.clone(), wanted.group, None, &pool)
}
