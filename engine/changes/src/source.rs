//! The two reads through which the analysis gets its data.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use skein_base::{error::Result, time::Window};

use crate::spans::{Key, Spans, TraceId};

/// The spans of one tenant. Both reads must give the same answer for the same stored spans.
#[async_trait]
pub trait Source: Send + Sync {
    /// Counts the spans that start in each step. Series without spans may be missing, and series
    /// with equal labels are added up.
    async fn counts(&self, steps: Steps) -> Result<Vec<CountSeries>>;

    /// Reads whole traces, in any order. If they have more than `spans_max` spans, it keeps the
    /// traces with the lowest [`trace_rank`], and calls [`Spans::set_downsampled`].
    async fn traces(&self, selection: &Selection, spans_max: usize) -> Result<Spans>;

    /// Works like [`traces`](Self::traces), but may leave out the attributes that are not among the
    /// keys. It then calls [`Spans::set_lacks_attributes`].
    async fn traces_with(
        &self,
        selection: &Selection,
        spans_max: usize,
        _keys: Vec<Key<'static>>,
    ) -> Result<Spans> {
        self.traces(selection, spans_max).await
    }

    /// Reads the traces of the first of `selections`, and of as many further ones as share its cost.
    /// Each selection comes with its `spans_max`, and has the traces that [`traces`](Self::traces), or
    /// with `keys` [`traces_with`](Self::traces_with), returns. Returns their spans, which count as
    /// downsampled if the first selection is, and the ids of the traces of each selection that was read.
    async fn traces_of_several(
        &self,
        selections: &[(Selection, usize)],
        keys: Option<Vec<Key<'static>>>,
    ) -> Result<(Spans, Vec<Vec<TraceId>>)> {
        let (selection, spans_max) = &selections[0];
        let spans = match keys {
            Some(keys) => self.traces_with(selection, *spans_max, keys).await?,
            None => self.traces(selection, *spans_max).await?,
        };
        let ids = spans.rows.iter().map(|row| row.trace_id).collect();
        Ok((spans, vec![ids]))
    }

    /// Repeats a call of [`traces_of_several`](Self::traces_of_several) with all attributes. It may leave
    /// out the traces that are not among `ids`, which ascend. The result replaces these traces.
    async fn evidence(&self, selections: &[(Selection, usize)], _ids: &[TraceId]) -> Result<Spans> {
        Ok(self.traces_of_several(selections, None).await?.0)
    }

    /// Returns the size of what [`traces`](Self::traces) would return, if it is known without reading
    /// the spans. The selections that depend on it can then share that read. This affects only the cost.
    async fn measure(
        &self,
        _selection: &Selection,
        _spans_max: usize,
    ) -> Result<Option<SelectionSize>> {
        Ok(None)
    }

    /// Returns false if the window probably has no change to explain, even if its counts have candidates.
    /// The attributes for evidence are then read on demand. This affects only the cost.
    fn expects_changes(&self) -> bool {
        true
    }

    /// Is called once it is known whether the window has a change to explain.
    fn note_outcome(&self, _has_changes: bool) {}

    /// Is called when all traces that were read so far have been dropped.
    fn release_traces(&self) -> Result<()> {
        Ok(())
    }

    /// Is called, at most once, before reads leave [`windows_read`](crate::windows_read) for
    /// [`longest_window_read`](crate::longest_window_read).
    async fn open_older(&self) -> Result<()> {
        Ok(())
    }

    /// Returns the Unix second from which no trace of `window` has been downsampled. Earlier times
    /// are no baseline, because downsampling favours failed and slow traces.
    fn complete_since(&self, window: Window) -> u32 {
        window.start_seconds
    }
}

/// Equal steps of time. Step `i` begins at `start_seconds + i * step_seconds`, and ends before the
/// next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Steps {
    /// Unix seconds; a multiple of `step_seconds`.
    pub start_seconds: u32,
    /// A multiple of 60, so that rollups have the answer.
    pub step_seconds: u32,
    /// The number of steps, at most 121.
    pub len: usize,
}

impl Steps {
    /// Returns the Unix second at which a step begins.
    pub(crate) fn time(&self, step: usize) -> f64 {
        f64::from(self.start_seconds) + step as f64 * f64::from(self.step_seconds)
    }
}

/// The spans of one operation that have the same outcome and about the same duration.
#[derive(Debug, Clone, PartialEq)]
pub struct CountSeries {
    /// The name of the service.
    pub service: Arc<str>,
    /// The name of the spans.
    pub name: Arc<str>,
    /// Whether their status is `error`.
    pub failed: bool,
    /// The upper bound of their durations, a power of two.
    pub duration_nanos_max: u64,
    /// The number of spans in each step.
    pub counts: Vec<u64>,
}

/// Which traces to read. Times are Unix nanoseconds. Slices are in order and do not overlap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    /// The traces that have a span which starts in this time. Their other spans may be missing.
    Window(Range<u64>),
    /// The traces whose earliest span starts in one of these slices.
    Slices(Vec<Range<u64>>),
    /// The traces in which a span that matches `filter` starts in one of the slices.
    Matches {
        /// TraceQL: one filter `{ … }` over `resource.service.name`, `name` and `status`.
        filter: String,
        /// The slices.
        slices: Vec<Range<u64>>,
    },
    /// The traces with these ids, of which there are at most 500.
    Ids {
        /// The ids, in order.
        ids: Vec<TraceId>,
        /// Traces outside of this time need not be found.
        within: Range<u64>,
    },
}

/// The size of the result of a [`Selection`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SelectionSize {
    /// The number of traces.
    pub traces: usize,
    /// The number of their spans.
    pub spans: usize,
}

impl SelectionSize {
    /// Returns how many such traces have `spans` spans.
    pub(crate) fn traces_for(self, spans: usize) -> f64 {
        spans as f64 / (self.spans.max(1) as f64 / self.traces.max(1) as f64)
    }
}

/// Returns the place of a trace in an order that looks random. Samplers have used the bits of the
/// id already, so the bits are mixed.
#[inline]
pub fn trace_rank(id: &TraceId) -> u64 {
    let id = u128::from_be_bytes(*id);
    mix(mix((id >> 64) as u64) ^ id as u64)
}

/// The last step of the generator SplitMix64.
#[inline]
pub(crate) fn mix(bits: u64) -> u64 {
    let bits = bits.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
