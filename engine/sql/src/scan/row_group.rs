//! Reads the rows of a row group as one batch, for scans without a limit or an order.

use arrow::{buffer::BooleanBuffer, record_batch::RecordBatch};
use skein_base::{error::Result, memory::Pool, stop};
use skein_eval::Frame;
use skein_series::cache::TraceRun;
use skein_source::{
    set::ScanUnit,
    stats::{Pruned, ScanMetrics},
};
use skein_spans::TraceId;

use super::{SqlScan, TracedRows, bits_of, filtering::load, rows_of_traces};
use crate::{
    columns::{Selection, schema_of},
    dependencies::OtherCalls,
    groups::{Groups, Traces},
};

impl SqlScan {
    /// Opens a row group and returns its rows without the `skipped` traces, or None if there are none.
    /// Errors: those of the source, `Exhausted`.
    pub(crate) async fn rows_in_group(
        &self,
        unit: ScanUnit,
        skipped: &[TraceId],
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<Option<RecordBatch>> {
        let Some((mut frame, active)) = self.open_group(unit, skipped, metrics, pool).await? else {
            return Ok(None);
        };
        let Some(mut selected) =
            self.load_passing(&mut frame, unit.group, &active, metrics).await?
        else {
            return Ok(None);
        };
        Ok(self.thinned_rows(&frame, unit.group, &mut selected, pool)?.0)
    }

    /// Opens a row group and returns its [rows](Self::rows_in_frame).
    pub(super) async fn rows_by_trace(
        &self,
        unit: ScanUnit,
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<TracedRows> {
        let Some((mut frame, active)) = self.open_group(unit, &[], metrics, pool).await? else {
            return Ok((None, Some(Vec::new())));
        };
        self.rows_in_frame(&mut frame, unit.group, &active, metrics, pool).await
    }

    /// Works like [`rows_in_group`](Self::rows_in_group) for a scan of only the trace ids of spans,
    /// but drops consecutive duplicates.
    pub(crate) async fn traces_in_group(
        &self,
        unit: ScanUnit,
        skipped: &[TraceId],
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<Option<RecordBatch>> {
        let Some((mut frame, active)) = self.open_group(unit, skipped, metrics, pool).await? else {
            return Ok(None);
        };
        let Some(spans) = self.load_passing(&mut frame, unit.group, &active, metrics).await? else {
            return Ok(None);
        };
        let traces = Groups::of_traces(&frame, unit.group)?;
        let mut firsts: Vec<u32> = spans.pick(traces.firsts()).into_owned();
        firsts.dedup();
        let selected = Selection::of(Some(firsts.into()));
        self.batch(&frame, unit.group, &selected, &schema_of(&self.columns), pool).map(Some)
    }

    /// Returns the frame and its active traces, or None if the row group is pruned.
    async fn open_group(
        &self,
        unit: ScanUnit,
        skipped: &[TraceId],
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<Option<(Frame, BooleanBuffer)>> {
        stop::check()?;
        let source = self.sources.sources().await?[unit.source].clone();
        if let Some(why) = self.ruled_out(&source, unit.group) {
            metrics.pruned(why, 1);
            return Ok(None);
        }
        let expected = self.needs(&source, unit.group);
        let skipped = rows_of_traces(skipped, &source, unit.group);
        let Some((frame, mut active)) =
            self.frame_of(source, unit, expected, metrics, pool).await?
        else {
            metrics.pruned(Pruned::Columns, 1);
            return Ok(None);
        };
        if !skipped.is_empty() {
            active = &active & &!&bits_of(&skipped, frame.len());
        }
        Ok(Some((frame, active)))
    }

    /// Returns the rows of the `active` traces. Errors: those of the source, `Exhausted`.
    pub(crate) async fn rows_in_frame(
        &self,
        frame: &mut Frame,
        group: usize,
        active: &BooleanBuffer,
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<TracedRows> {
        let Some(mut selected) = self.load_passing(frame, group, active, metrics).await? else {
            return Ok((None, Some(Vec::new())));
        };
        let (rows, runs) = self.thinned_rows(frame, group, &mut selected, pool)?;
        Ok((rows, runs.or_else(|| runs_of(frame, group, &selected))))
    }

    /// Makes the columns of the `selected` rows. Only calls that were thinned out come with their traces.
    fn thinned_rows(
        &self,
        frame: &Frame,
        group: usize,
        selected: &mut Selection,
        pool: &Pool,
    ) -> Result<TracedRows> {
        let others = OtherCalls::thin_calls(self, frame, selected)?;
        let rows = self.batch(frame, group, selected, &schema_of(&self.columns), pool)?;
        others.finish(self, rows)
    }

    /// Selects the rows that pass the conditions, and loads their columns.
    async fn load_passing(
        &self,
        frame: &mut Frame,
        group: usize,
        active: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<Option<Selection>> {
        let selected = self.passing(frame, group, active, metrics).await?;
        match frame.pruned() {
            Some(why) if selected.is_none() => metrics.pruned(why, 1),
            _ => metrics.row_group(frame.len() as u64),
        }
        let Some(selected) = selected else { return Ok(None) };
        load(frame, &self.columns, &selected, metrics).await?;
        Ok(Some(selected))
    }
}

/// Divides the `selected` rows by trace. Returns None unless they are in the order of their traces.
fn runs_of(frame: &Frame, group: usize, selected: &Selection) -> Option<Vec<TraceRun>> {
    let traces = Traces::of(frame, group).ok()?;
    let mut runs = Vec::new();
    let mut done = 0;
    for trace in traces.rows() {
        let rows = selected.spans.as_ref().map_or(trace.len(), |spans| {
            let left = spans.values()[done..].iter();
            left.take_while(|&&span| trace.contains(&(span as usize))).count()
        });
        if rows > 0 {
            runs.push(TraceRun::of_trace(trace.start as u32, rows as u32));
            done += rows;
        }
    }
    (done == selected.len(frame.len())).then_some(runs)
}
