//! Keeps the cost of a large, growing trace proportional to its new spans.
//!
//! An ordinary split trace is copied whole to a patch whenever spans arrive. A trace that grows for hours
//! would be copied hundreds of times that way. So it stays split, the manifest lists it, and queries merge
//! its pieces. They can do that cheaply only if no span is in two pieces, so indexing removes the duplicates:
//!
//! - While the trace would still fit a patch, its small pieces are copied to one, and its large pieces stay
//!   where they are. With pieces of 40,000, 300 and 200 spans, only the last two are copied.
//! - Once it is oversized, a piece is copied only to drop the spans that another piece has too.

use std::{cmp::Reverse, iter::once, sync::Arc};

use futures::TryStreamExt;
use skein_base::{
    error::{ErrorKind, Result},
    memory::Pool,
};
use skein_catalog::ranges::Ranges;
use skein_source::{
    SourceRef,
    split::{OversizedTrace, PartSource, SplitCache},
    stats::ScanMetrics,
};

use super::{
    IndexJob,
    inputs::{InputBlocks, Piece},
};
use crate::{jobs::loading::read_rows, uncounted::Uncounted};

/// A large piece has at least this many times the spans of all smaller ones together. So a span is copied
/// only when its piece grows by a good fraction, which happens a logarithmic number of times.
const LARGE_FACTOR: u64 = 4;

/// The pieces whose duplicates are looked for together. Their blocks are open at the same time.
const PIECES_AT_ONCE: usize = 32;

/// Returns the number of large pieces, which have at least `spans_min` spans. `pieces` must descend by size.
fn count_large(pieces: &[Piece], spans_min: u64) -> usize {
    let mut smaller_spans: u64 = pieces.iter().map(Piece::spans).sum();
    for (position, piece) in pieces.iter().enumerate() {
        smaller_spans -= piece.spans();
        if piece.spans() < spans_min.max(LARGE_FACTOR * smaller_spans) {
            return position;
        }
    }
    pieces.len()
}

/// Reads the span ids of listed traces for one job.
pub(super) struct DuplicateFinder<'a> {
    indexing: &'a IndexJob<'a>,
    cache: SplitCache,
    metrics: ScanMetrics,
    pool: Pool,
}

impl<'a> DuplicateFinder<'a> {
    pub(super) fn new(indexing: &'a IndexJob<'a>) -> Self {
        let cache = SplitCache::new(0, indexing.limits.patch_bytes() / 4);
        Self { indexing, cache, metrics: ScanMetrics::default(), pool: Arc::new(Uncounted) }
    }

    fn trace(&self, id: u128, sources: &[SourceRef]) -> OversizedTrace<'_> {
        let sources = sources.iter().cloned().map(PartSource::of).collect();
        OversizedTrace::new(id, sources, &self.cache, &self.metrics, &self.pool)
    }

    /// Returns the seconds in which the spans of trace `id` in `blocks` start. Errors: those of the blocks.
    pub(super) async fn seconds(&self, id: u128, blocks: &[SourceRef]) -> Result<Ranges> {
        self.checked(id, blocks, self.trace(id, blocks).seconds().await).await
    }

    /// Takes the pieces of one trace, and removes the large ones, which stay in their blocks. The caller
    /// copies the rest to a patch. A large piece that shares a span with another one is copied too, since
    /// that is the only way to drop the duplicate. Errors: those of the blocks.
    pub(super) async fn leave_large_pieces(
        &self,
        inputs: &InputBlocks,
        pieces: &mut Vec<Piece>,
    ) -> Result<()> {
        pieces.sort_by_key(|piece| Reverse(piece.spans()));
        let large = count_large(pieces, self.indexing.limits.large_piece_spans);
        let id = pieces[0].trace;
        let blocks = self.open_overlapping(inputs, pieces, &pieces[..large]).await?;
        let trace = self.trace(id, &blocks);
        // Backwards, so that a removal does not move the pieces that are still to be examined.
        for position in (0..large).rev() {
            let block = inputs[pieces[position].input].meta.id;
            let is_own = |source: &PartSource| source.id == block;
            let shared_spans = trace.shared_keys(&is_own).await;
            if self.checked(id, &blocks, shared_spans).await? == 0 {
                pieces.remove(position);
            }
        }
        Ok(())
    }

    /// Sets [`Piece::duplicates`] in the pieces of one trace. If `are_indexed_distinct`, an earlier job has
    /// deduplicated its indexed pieces, so only the new ones are examined. Errors: those of the blocks.
    pub(super) async fn mark_duplicates(
        &self,
        inputs: &InputBlocks,
        pieces: &mut [Piece],
        are_indexed_distinct: bool,
    ) -> Result<()> {
        // Pieces of similar times overlap the same blocks, so fewer of these are open at once.
        pieces.sort_by_key(|piece| piece.seconds.start);
        let mut unexamined = pieces.to_vec();
        unexamined.retain(|piece| !are_indexed_distinct || inputs[piece.input].serial.is_none());
        let block_of = |piece: &Piece| inputs[piece.input].meta.id;
        for batch in unexamined.chunks(PIECES_AT_ONCE) {
            let id = batch[0].trace;
            let blocks = self.open_overlapping(inputs, pieces, batch).await?;
            let trace = self.trace(id, &blocks);
            let found = trace
                .duplicates(|source| batch.iter().all(|piece| block_of(piece) != source.id))
                .await;
            for (source, _, rows) in self.checked(id, &blocks, found).await? {
                for piece in pieces.iter_mut().filter(|piece| block_of(piece) == source.id) {
                    piece.duplicates = piece.duplicates.with(&rows);
                }
            }
        }
        Ok(())
    }

    /// Opens the blocks of those `pieces` that may share a span with `chosen`. Copies of a span have the
    /// same start, or both have none.
    async fn open_overlapping(
        &self,
        inputs: &InputBlocks,
        pieces: &[Piece],
        chosen: &[Piece],
    ) -> Result<Vec<SourceRef>> {
        let seconds: Ranges = chosen.iter().map(|piece| piece.seconds.clone()).collect();
        let may_lack_starts = chosen.iter().any(|piece| piece.may_lack_starts);
        let mut blocks = Vec::new();
        for piece in pieces {
            if seconds.overlaps(&piece.seconds) || may_lack_starts && piece.may_lack_starts {
                let meta = inputs[piece.input].meta.clone();
                blocks.push(self.indexing.reads.clone().open(meta).await?);
            }
        }
        Ok(blocks)
    }

    /// Returns `result`, which comes from reading trace `id` in `blocks`. Its error does not say which block
    /// is corrupt, so this reads them again one by one. The job then begins again without that block.
    async fn checked<T>(&self, id: u128, blocks: &[SourceRef], result: Result<T>) -> Result<T> {
        let is_damage = |kind| matches!(kind, ErrorKind::Data | ErrorKind::NotFound);
        if !result.as_ref().is_err_and(|error| is_damage(error.kind())) {
            return result;
        }
        let mut wanted = Vec::new();
        for source in blocks {
            if let (Some(block), Some(rows)) = (source.block(), source.traces().rows_of(id)) {
                let rows: Ranges = once(rows.start as u64..rows.end as u64).collect();
                wanted.push((block.meta().clone(), rows));
            }
        }
        let mut reads = self.indexing.reads.row_groups(wanted, 1, read_rows);
        while reads.try_next().await?.is_some() {}
        result
    }
}
