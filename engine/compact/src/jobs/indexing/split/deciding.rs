//! Decides which split traces are patched now, and which the manifest lists.

use std::collections::HashSet;

use skein_base::error::Result;
use skein_catalog::{
    lookback::LISTED_MAX, manifest::SplitTrace, ranges::Ranges, segment::trace_hash,
};

use super::{Confirmed, Found};
use crate::jobs::{
    HOUR_NANOS,
    indexing::{
        IndexJob,
        inputs::{InputBlocks, Piece},
        large::DuplicateFinder,
    },
};

/// The most ranges in the times of a listed trace.
const LISTED_TIMES_MAX: usize = 4;
/// A listed trace is not patched with blocks that arrived more than this after its last piece.
const EXTENSION_NANOS_MAX: u64 = 3 * HOUR_NANOS;

pub(super) struct Deciding<'a> {
    pub(super) indexing: &'a IndexJob<'a>,
    pub(super) inputs: &'a InputBlocks,
    pub(super) finder: DuplicateFinder<'a>,
    /// The listed traces that are quiet, and were looked for in all segments.
    pub(super) due: HashSet<u128>,
    /// The seconds of the segments that were unreadable in that search.
    pub(super) unsearched: Ranges,
    pub(super) now_unix_nano: u64,
}

impl Deciding<'_> {
    /// Adds the traces of the manifest and those that were `confirmed` to `found`. Errors: those of the
    /// blocks.
    pub(super) async fn all(&self, confirmed: Confirmed, found: &mut Found) -> Result<()> {
        let Confirmed { mut pieces, doubtful } = confirmed;
        let split = pieces.values().filter(|own| own.len() > 1).flatten();
        let arrival = self.inputs.patch_arrival(split.map(|it| &self.inputs[it.input]));
        // First the traces that are listed already, so that they keep their places in the list.
        for trace in &self.indexing.manifest.split {
            let (own, doubt) =
                (pieces.remove(&trace.id).unwrap_or_default(), doubtful.get(&trace_hash(trace.id)));
            // Without the new time, the scheduler would ask for the same indexing job again at once.
            let postponed =
                || SplitTrace { arrived_unix_nano: self.now_unix_nano, ..trace.clone() };
            if !self.due.contains(&trace.id) {
                self.list(trace.clone(), own, doubt, found).await?;
            } else if self.unsearched.meets(&trace.times) {
                // Pieces may be missing, and no later job would find them without this entry.
                found.listed.push(postponed());
            } else if doubt.is_some() || (own.len() > 1 && !self.fits(&own)) {
                self.list(postponed(), own, doubt, found).await?;
            } else if own.len() > 1 && self.extends_retention(&own, arrival) {
                // It stays due, so a job without the newer blocks follows.
                found.listed.push(self.extended(trace.clone(), &own, None));
            } else if own.len() > 1 {
                found.traces.push(own);
            }
        }
        // Then the newly split traces. They are patched, unless there is a reason to list them.
        let mut left_apart = 0;
        for (id, own) in pieces {
            let doubt = doubtful.get(&trace_hash(id));
            if own.len() < 2 && doubt.is_none() {
                continue;
            }
            let trace = SplitTrace {
                id,
                times: Ranges::default(),
                arrived_unix_nano: 0,
                distinct_spans: None,
                large_bytes: None,
                is_deduplicated: false,
            };
            let must_list = doubt.is_some() || self.is_oversized(&own);
            // Listing a growing trace only saves copies, so such traces get at most half of the list.
            if (must_list && found.listed.len() < LISTED_MAX)
                || (found.listed.len() < LISTED_MAX / 2 && self.is_growing(&own))
            {
                self.list(trace, own, doubt, found).await?;
                continue;
            }
            // A rebuilt catalog has lost the list, and finds such a trace only with the first full blocks.
            if found.listed.len() < LISTED_MAX / 2
                && own.iter().all(|it| self.inputs[it.input].meta.stage_nanos() > 0)
                && self.extends_retention(&own, arrival)
            {
                found.listed.push(self.extended(trace, &own, None));
                continue;
            }
            // The ordinary late span ends here: all pieces of its trace go to one patch. So does a
            // trace for which the list has no room, if it fits.
            let can_patch = own.len() > 1 && self.fits(&own);
            left_apart += usize::from(doubt.is_some() || !can_patch);
            if can_patch {
                found.traces.push(own);
            }
        }
        if left_apart > 0 {
            tracing::warn!(tenant = %self.indexing.tenant, traces = left_apart, "the split trace list is full; searches treat the parts of further traces that are too large or are in a corrupt block as separate traces");
        }
        Ok(())
    }

    fn fits(&self, pieces: &[Piece]) -> bool {
        let (spans, bytes) = self.inputs.size_of(pieces);
        let limits = &self.indexing.limits;
        spans <= limits.patch_spans && bytes <= limits.patch_bytes()
    }

    /// Returns true if a patch would extend the retention of `pieces`, because it gets the `arrival` of
    /// its newest source. The rest of an oversized trace may fit only when its first pieces have expired.
    fn extends_retention(&self, pieces: &[Piece], arrival: u64) -> bool {
        let cutoff = arrival.saturating_sub(EXTENSION_NANOS_MAX);
        pieces.iter().all(|it| self.inputs[it.input].meta.created_unix_nano < cutoff)
    }

    /// Adds the times and arrivals of `own` to `trace`, and the times in `doubt`.
    fn extended(&self, mut trace: SplitTrace, own: &[Piece], doubt: Option<&Ranges>) -> SplitTrace {
        let mut times = trace.times.ranges().to_vec();
        for piece in own {
            times.push(piece.seconds.clone());
            times.extend(piece.may_lack_starts.then_some(0..1));
            let arrived = self.inputs[piece.input].meta.created_unix_nano;
            trace.arrived_unix_nano = trace.arrived_unix_nano.max(arrived);
        }
        times.extend(doubt.iter().flat_map(|it| it.ranges().to_vec()));
        trace.times = times.into_iter().collect::<Ranges>().coarsened(LISTED_TIMES_MAX);
        trace
    }

    fn is_oversized(&self, pieces: &[Piece]) -> bool {
        !self.fits(pieces) || self.inputs.size_of(pieces).0 > self.indexing.limits.split_spans
    }

    /// Returns true if a patch would copy a large piece that is in a patch already.
    fn is_growing(&self, pieces: &[Piece]) -> bool {
        pieces.iter().any(|it| {
            it.spans() >= self.indexing.limits.large_piece_spans
                && self.inputs[it.input].meta.compaction_level > 0
        })
    }

    /// Lists `trace`, and patches those of its `pieces` that need it. `doubt` has the times of corrupt
    /// blocks that may have further ones.
    async fn list(
        &self,
        mut trace: SplitTrace,
        mut pieces: Vec<Piece>,
        doubt: Option<&Ranges>,
        found: &mut Found,
    ) -> Result<()> {
        trace = self.extended(trace, &pieces, doubt);
        trace.is_deduplicated &= pieces.is_empty() && doubt.is_none();
        let is_oversized = trace.distinct_spans.is_some() || self.is_oversized(&pieces);
        let is_indexed = |it: &Piece| self.inputs[it.input].serial.is_some();
        let is_checked = trace.distinct_spans.is_some() && pieces.iter().all(is_indexed);
        // A span differs from its masked copy until it is masked too.
        let IndexJob { deletions, manifest, .. } = self.indexing;
        let segment = |it: &Piece| manifest.segment_of(self.inputs[it.input].serial?);
        let is_masked = |it| segment(it).is_some_and(|it| deletions.have_purged(it));
        let awaits_mask = !is_checked && deletions.masks(trace.id) && !pieces.iter().all(is_masked);
        if doubt.is_some() || self.inputs.new_stage_nanos() > 0 || is_oversized && awaits_mask {
            // Duplicates cannot be removed now, so queries must look for them in all blocks.
            trace.distinct_spans = trace.distinct_spans.filter(|_| pieces.is_empty());
            // The next attempt must precede downsampling, even if a wrong clock has dated a piece.
            trace.arrived_unix_nano = trace.arrived_unix_nano.min(self.now_unix_nano);
        } else if is_oversized {
            let (before, known_bytes) = (trace.distinct_spans, trace.large_bytes.unwrap_or(0));
            self.finder.mark_duplicates(self.inputs, &mut pieces, before.is_some()).await?;
            let (mut spans, mut large_bytes) = before.map_or((0, 0), |it| (it, known_bytes));
            for piece in pieces.iter().filter(|it| before.is_none() || !is_indexed(it)) {
                spans += piece.distinct_spans();
                large_bytes += piece.large_bytes * piece.distinct_spans() / piece.spans().max(1);
            }
            trace.large_bytes = (large_bytes > 0).then_some(large_bytes);
            if spans.checked_ilog2() > before.and_then(u64::checked_ilog2) {
                tracing::warn!(tenant = %self.indexing.tenant, trace_id = %format!("{:032x}", trace.id), spans, large_bytes, "a trace is oversized, and stays split across blocks; look for a leaked trace context in the services that send it");
            }
            trace.distinct_spans = Some(spans);
            pieces.retain(|it| !it.duplicates.is_empty());
            found.traces.extend(pieces.into_iter().map(|it| vec![it]));
        } else if pieces.len() > 1 {
            self.finder.leave_large_pieces(self.inputs, &mut pieces).await?;
            trace.is_deduplicated = !found.unread.meets(&trace.times);
            found.traces.extend((pieces.len() > 1).then_some(pieces));
        }
        found.listed.push(trace);
        Ok(())
    }
}
