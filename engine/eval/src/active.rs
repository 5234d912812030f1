//! Selects the rows of a row group that a query may look at: those of traces that overlap its time
//! window and are not read elsewhere.

use std::ops::Range;

use arrow::{array::BooleanBufferBuilder, buffer::BooleanBuffer};
use skein_base::{error::Result, time::Window};
use skein_blocks::native::index::RowGroup;
use skein_source::{set::of_row_group, stats::ScanMetrics};
use skein_spans::schema::Column;

use super::{ColumnNeeds, Frame};

/// Returns false if all traces of the row group start in `window`, so that it leaves out no row.
pub fn cuts(window: Window, rows: &RowGroup) -> bool {
    rows.trace_start_min < window.start_unix_nano() || rows.trace_start_max > window.end_unix_nano()
}

/// Returns the rows of `frame` whose trace overlaps `window`, without the rows in `excluded`. The
/// traces of these rows are read elsewhere, see
/// [`SourceSet::excluded_rows`](skein_source::set::SourceSet::excluded_rows). `excluded` has
/// ranges of rows, ascending and counted from the first row of the source. Trace times are read
/// only if the row group reaches beyond the window. Errors: those of the source.
pub async fn active_rows(
    frame: &mut Frame,
    group: usize,
    window: Option<Window>,
    excluded: &[Range<usize>],
    metrics: &ScanMetrics,
) -> Result<BooleanBuffer> {
    let rows = frame.source().row_groups()[group];
    let mut active = BooleanBuffer::new_set(frame.len());
    if let Some(window) = window
        && cuts(window, &rows)
    {
        let needs = ColumnNeeds {
            columns: vec![Column::TraceStart, Column::TraceDuration],
            events: Vec::new(),
        };
        frame.load(&needs, metrics).await?;
        let (starts, durations) =
            (frame.ints(Column::TraceStart)?.values(), frame.ints(Column::TraceDuration)?.values());
        active = BooleanBuffer::collect_bool(frame.len(), |row| {
            let start = starts[row] as u64;
            start <= window.end_unix_nano()
                && start.saturating_add(durations[row].max(0) as u64) >= window.start_unix_nano()
        });
    }
    let own = of_row_group(excluded, &rows);
    if !own.is_empty() {
        let first = rows.first_row as usize;
        let mut kept = BooleanBufferBuilder::new(frame.len());
        for range in own {
            kept.append_n(range.start - first - kept.len(), true);
            kept.append_n(range.len(), false);
        }
        kept.append_n(frame.len() - kept.len(), true);
        active = &active & &kept.finish();
    }
    Ok(active)
}
