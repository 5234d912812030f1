//! Finds the client spans of `dependency_graph()`. The `server` of each is the text of its address.

use arrow::{buffer::BooleanBuffer, record_batch::RecordBatch};
use skein_base::{
    error::Result,
    memory::{Pool, Reservation},
};
use skein_eval::{Frame, vector::status_of};
use skein_source::{
    set::ScanUnit,
    stats::{Pruned, ScanMetrics},
};
use skein_spans::schema::Column;
use skein_summary::calls::{ServiceCodes, peer_needs, peers_of};
use skein_traceql::Status;

use super::{
    call_rows::{CallRow, batch_of, needs_times},
    calls::{SPAN_TIMES, SpanTimes},
    columns::{SAMPLE_RATE, weight_of},
    dependencies::thinned,
    scan::SqlScan,
};

/// Returns the calls of one row group, or None if it has none of the wanted traces. Errors: those of
/// the source, `Exhausted`.
pub(super) async fn peer_calls(
    scan: &SqlScan,
    unit: ScanUnit,
    metrics: &ScanMetrics,
    pool: &Pool,
) -> Result<Option<RecordBatch>> {
    let source = scan.sources.sources().await?[unit.source].clone();
    let (mut needs, mut expected) = (peer_needs(&source), scan.needs(&source, unit.group));
    [Column::Service, Column::StatusCode, SAMPLE_RATE].into_iter().for_each(|it| needs.add(it));
    if needs_times(&scan.columns) {
        SPAN_TIMES.into_iter().for_each(|column| needs.add(column));
    }
    expected.add_all(&needs);
    let Some((mut frame, active)) = scan.frame_of(source, unit, expected, metrics, pool).await?
    else {
        metrics.pruned(Pruned::Columns, 1);
        return Ok(None);
    };
    let chosen = scan.matching_traces(&mut frame, unit.group, &active, metrics).await?;
    metrics.row_group(frame.len() as u64);
    if chosen.count_set_bits() == 0 {
        return Ok(None);
    }
    frame.load(&needs, metrics).await?;
    let calls = calls_in(scan, &frame, &chosen)?;
    let calls = Reservation::new("rows of a SQL scan", pool).attach(calls)?;
    thinned(scan, calls, pool).map(Some)
}

fn calls_in(scan: &SqlScan, frame: &Frame, chosen: &BooleanBuffer) -> Result<RecordBatch> {
    let (peers, services) = (peers_of(frame, chosen)?, ServiceCodes::of(frame)?);
    frame.hold(size_of_val(&*peers) + peers.len() * size_of::<CallRow<'_>>())?;
    let statuses = frame.small_ints(Column::StatusCode)?;
    let times = needs_times(&scan.columns).then(|| SpanTimes::of(frame)).transpose()?;
    let rates = frame.has(SAMPLE_RATE).then(|| frame.ints(SAMPLE_RATE)).transpose()?;
    let mut calls = Vec::with_capacity(peers.len());
    for peer in &peers {
        let Some(client) = services.code(peer.row) else { continue };
        calls.push(CallRow {
            client: &services.names[client as usize],
            server: &peer.name,
            connection: peer.connection,
            failed: status_of(statuses.value(peer.row)) == Status::Error,
            duration_nanos: times.as_ref().and_then(|times| times.duration(peer.row)),
            wait_nanos: None,
            weight: weight_of(rates, peer.row),
        });
    }
    batch_of(&scan.columns, &calls)
}
