//! Finds out whether a metrics query is inexact because downsampling has dropped traces.
//!
//! Where no table counts these traces, weights stand for them, and the result is an **estimate**. That
//! works only if every trace had a chance to stay. Otherwise there are **gaps**. The check does not
//! depend on the row groups that a scan reads: a dropped trace may have matched although no kept one does.

use std::ops::Range;

use skein_base::{error::Result, time::Window};
use skein_catalog::{BlockMeta, manifest::IndexSegment, ranges::Ranges, segment::IndexedBlock};
use skein_source::{
    indexed::{downsampled_seconds, seconds_of},
    set::SourceSet,
};
use skein_summary::tables::start_seconds;

/// How a result can be inexact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Inexact {
    Gaps,
    Estimate,
}

/// Returns true if `sources` are inexact in `window` in this way. If tables count discarded
/// spans, `estimated` has the seconds that they leave.
/// Of several shards, the first one looks at the indexed blocks. Cost: no request if no index segment is
/// downsampled. Errors: those of opening sources and reading index segments.
pub(super) async fn is_inexact(
    sources: &SourceSet,
    how: Inexact,
    estimated: Option<&Ranges>,
    window: Window,
) -> Result<bool> {
    let seconds = seconds_of(Some(window));
    let mut unindexed = sources.sources().await?.iter().filter_map(|it| Some(it.block()?.meta()));
    if unindexed.any(|meta| {
        let times = Ranges::seconds(meta.min_start_unix_nano, meta.max_end_unix_nano);
        is_inexact_in(meta, how, &std::iter::once(times).collect(), &seconds)
    }) {
        return Ok(true);
    }
    let Some(part) = sources.indexed().filter(|part| part.shard.0 == 0) else { return Ok(false) };
    let times_of = |it: &IndexSegment| downsampled_seconds(&it.times, it.last_arrival_unix_nano);
    let is_left = |times: &Ranges| estimated.is_none_or(|left| left.meets(&start_seconds(times)));
    let is_within = |block: &IndexedBlock| is_inexact_in(&block.meta, how, &block.times, &seconds);
    // The patch of a late span has weights, but lies in a segment that is not downsampled.
    let patched: Vec<_> = part
        .segments
        .iter()
        .filter(|it| it.has_weights && !it.has_kept_all && it.stage_nanos == 0)
        .cloned()
        .collect();
    if how == Inexact::Estimate && !patched.is_empty() {
        let patches = sources
            .segments()?
            .visible(sources.tenant(), &part.all_segments(), &patched, &is_within)
            .await?;
        if patches.iter().any(|it| is_left(&it.block.times)) {
            return Ok(true);
        }
    }
    Ok(part.segments.iter().any(|it| {
        (it.has_gaps || how == Inexact::Estimate && it.stage_nanos > 0 && !it.has_kept_all)
            && times_of(it).overlaps(&seconds)
            && is_left(&times_of(it))
    }))
}

/// Returns true if a block with these `times` is inexact within `seconds`.
fn is_inexact_in(meta: &BlockMeta, how: Inexact, times: &Ranges, seconds: &Range<u64>) -> bool {
    meta.downsampled.is_some_and(|it| it.has_gaps || how == Inexact::Estimate)
        && downsampled_seconds(times, meta.created_unix_nano).overlaps(seconds)
}
