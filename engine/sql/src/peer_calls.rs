//! Finds the client spans of `dependency_graph()`. The `server` of each is the text of its address.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, BooleanArray, Int32Array, Int64Array, StringArray, UInt32Array},
    buffer::BooleanBuffer,
    record_batch::{RecordBatch, RecordBatchOptions},
};
use skein_base::{
    error::Result,
    memory::{Pool, Reservation},
};
use skein_blocks::open_block::OpenBlock;
use skein_eval::{Frame, vector::status_of};
use skein_source::{
    set::ScanUnit,
    stats::{Pruned, ScanMetrics},
};
use skein_spans::schema::Column;
use skein_summary::calls::{
    Connection, PeerSpan, PeerSpans, ServiceCodes, lacks_urls, peer_needs, peer_needs_without_urls,
    peers_of,
};
use skein_traceql::Status;

use super::{
    arrays::{dictionary, only_used},
    columns::{Content, Selection, schema_of},
    dependencies::OtherCalls,
    scan::{SqlScan, TracedRows},
};

/// Returns the calls of one row group. Errors: those of the source, `Exhausted`.
pub(super) async fn peer_calls(
    scan: &SqlScan,
    unit: ScanUnit,
    metrics: &ScanMetrics,
    pool: &Pool,
) -> Result<TracedRows> {
    let source = scan.sources.sources().await?[unit.source].clone();
    // Elsewhere, presence costs as much as the values, or these may take a second request.
    let defers_urls =
        matches!(source.block(), Some(OpenBlock::Native(_))) && source.bytes_per_wait() == 0;
    let mut needs =
        if defers_urls { peer_needs_without_urls(&source) } else { peer_needs(&source) };
    scan.columns.iter().for_each(|column| column.add_needs(&mut needs, &source));
    let mut expected = scan.needs(&source, unit.group);
    expected.add_all(&needs);
    let Some((mut frame, active)) = scan.frame_of(source, unit, expected, metrics, pool).await?
    else {
        metrics.pruned(Pruned::Columns, 1);
        return Ok((None, Some(Vec::new())));
    };
    let chosen = scan.matching_traces(&mut frame, unit.group, &active, metrics).await?;
    metrics.row_group(frame.len() as u64);
    if chosen.count_set_bits() == 0 {
        return Ok((None, Some(Vec::new())));
    }
    frame.load(&needs, metrics).await?;
    if lacks_urls(&frame)? {
        let with_urls = peer_needs(frame.source());
        frame.load(&with_urls, metrics).await?;
    }
    let (calls, runs) = calls_in(scan, &frame, unit.group, &chosen)?;
    let calls = calls.map(|calls| Reservation::new("rows of a SQL scan", pool).attach(calls));
    Ok((calls.transpose()?, runs))
}

fn calls_in(
    scan: &SqlScan,
    frame: &Frame,
    group: usize,
    chosen: &BooleanBuffer,
) -> Result<TracedRows> {
    let services = ServiceCodes::of(frame)?;
    let mut found = peers_of(frame, &services, chosen)?;
    frame.hold(found.spans.len() * (size_of::<PeerSpan>() + size_of::<u32>()))?;
    let others = OtherCalls::thin_peer_calls(scan, &services, &mut found);
    let PeerSpans { spans, peers } = found;
    let rows = UInt32Array::from_iter_values(spans.iter().map(|span| span.row));
    let selection = Selection::of(Some(rows));
    let mut arrays: Vec<ArrayRef> = Vec::new();
    for column in &scan.columns {
        arrays.push(match &column.content {
            Content::CallClient => {
                let keys = Int32Array::from_iter_values(spans.iter().map(|it| it.client as i32));
                // The frame also has the services of deleted traces.
                only_used(&dictionary(keys, StringArray::from_iter_values(services.names.iter()))?)?
            }
            Content::Service => {
                let keys = Int32Array::from_iter_values(spans.iter().map(|it| it.peer as i32));
                dictionary(keys, StringArray::from_iter_values(peers.iter().map(|it| &*it.name)))?
            }
            Content::CallConnection => {
                let key_of = |span: &PeerSpan| {
                    i32::from(peers[span.peer as usize].connection == Connection::Database)
                };
                let names = vec![Connection::Host.name(), Connection::Database.name()];
                let keys = Int32Array::from_iter_values(spans.iter().map(key_of));
                dictionary(keys, StringArray::from(names))?
            }
            Content::CallFailed => {
                let statuses = frame.small_ints(Column::StatusCode)?;
                let is_failed =
                    |at: usize| status_of(statuses.value(spans[at].row as usize)) == Status::Error;
                let failed = BooleanBuffer::collect_bool(spans.len(), is_failed);
                Arc::new(BooleanArray::new(failed, None))
            }
            Content::CallWait => Arc::new(Int64Array::new_null(spans.len())),
            _ => column.values(frame, group, &selection)?,
        });
    }
    let options = RecordBatchOptions::new().with_row_count(Some(spans.len()));
    let calls = RecordBatch::try_new_with_options(schema_of(&scan.columns), arrays, &options)?;
    others.finish(scan, calls)
}
