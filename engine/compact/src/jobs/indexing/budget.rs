//! Reads the metas of new blocks, and opens as many of these blocks as fit the memory of an indexing job.

use std::{collections::HashSet, sync::Arc};

use futures::{FutureExt, StreamExt, stream};
use skein_base::error::{ErrorKind, Result};
use skein_catalog::{BlockMeta, manifest::Manifest, meta::read_meta};
use skein_spans::BlockId;

use super::IndexJob;
use crate::jobs::reading::OPENS_AT_ONCE;

/// The number of metas that are read at the same time.
const METAS_AT_ONCE: usize = 16;

/// The memory per trace: its place in the index, its times for the search, and its posting.
const TRACE_BYTES: u64 = 120;

/// The further memory per trace that is copied: its piece, and its place in the list of a patch.
const COPIED_TRACE_BYTES: u64 = 120;

/// The memory that the inputs of an indexing job may take: half of that of the job.
pub(super) struct Budget {
    span_bytes: u64,
    trace_bytes: u64,
    left_bytes: u64,
    is_untouched: bool,
}

impl Budget {
    fn new(indexing: &IndexJob<'_>, trace_bytes: u64) -> Self {
        let (span_bytes, left_bytes) =
            (value_bytes_per_span(indexing.manifest), indexing.limits.job_bytes() / 2);
        Self { span_bytes, trace_bytes, left_bytes, is_untouched: true }
    }

    /// Returns the budget for blocks whose traces may all be copied.
    pub(super) fn for_copying(indexing: &IndexJob<'_>) -> Self {
        Self::new(indexing, TRACE_BYTES + COPIED_TRACE_BYTES)
    }

    fn bytes_of(&self, meta: &BlockMeta) -> u64 {
        let spans = meta.total_spans.saturating_mul(self.span_bytes);
        let traces = meta.total_traces.saturating_mul(self.trace_bytes);
        spans.saturating_add(traces).saturating_add(meta.footer_bytes.into())
    }

    /// Returns true if the block fits. The first one always does.
    pub(super) fn has_room_for(&self, meta: &BlockMeta) -> bool {
        self.is_untouched || self.bytes_of(meta) <= self.left_bytes
    }

    pub(super) fn take(&mut self, meta: &BlockMeta) {
        self.left_bytes = self.left_bytes.saturating_sub(self.bytes_of(meta));
        self.is_untouched = false;
    }
}

/// Returns the blocks that the indexing job takes. They are open, and have one stage. A block without a meta is skipped, and a
/// corrupt one is recorded. Errors: those of the store.
pub(super) async fn open_new_blocks(
    indexing: &IndexJob<'_>,
    blocks: &[BlockId],
) -> Result<Vec<Arc<BlockMeta>>> {
    let mut seen = HashSet::new();
    let mut reading = Vec::new();
    for &id in blocks.iter().filter(|&&id| seen.insert(id)) {
        let meta = read_meta(&*indexing.runner.store, indexing.tenant, id);
        reading.push(meta.map(move |meta| (id, meta)).boxed());
    }
    let mut metas = stream::iter(reading).buffered(METAS_AT_ONCE);
    let mut chosen: Vec<Arc<BlockMeta>> = Vec::new();
    let mut budget = Budget::new(indexing, TRACE_BYTES);
    while let Some((id, meta)) = metas.next().await {
        let meta = match meta {
            // Blocks of Tempo must be rewritten first, and a list of parts has no spans itself.
            Ok(meta) if meta.tempo.is_some() || !meta.parts.is_empty() => continue,
            Ok(meta) => meta,
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) if error.is_damage() => {
                indexing.reads.add_damage(indexing.tenant, id, &error);
                continue;
            }
            Err(error) => return Err(error),
        };
        if chosen.first().is_some_and(|first| first.stage_nanos() != meta.stage_nanos()) {
            continue;
        }
        if !budget.has_room_for(&meta) {
            break;
        }
        budget.take(&meta);
        chosen.push(Arc::new(meta));
    }
    drop(metas);
    let mut opening = Vec::new();
    for meta in &chosen {
        let id = meta.id;
        opening
            .push(indexing.reads.clone().open_input(meta.clone()).map(move |it| (id, it)).boxed());
    }
    let mut opened = stream::iter(opening).buffer_unordered(OPENS_AT_ONCE);
    while let Some((id, source)) = opened.next().await {
        if !indexing.reads.is_corrupt(id) {
            source?;
        }
    }
    chosen.retain(|meta| !indexing.reads.is_corrupt(meta.id));
    Ok(chosen)
}

/// Estimates the memory that the entries of `values` take per span, from the tenant's segments.
fn value_bytes_per_span(manifest: &Manifest) -> u64 {
    const ENTRY_BYTES: u64 = 8;
    let (mut entries, mut spans) = (0, 0);
    for segment in manifest.segments.iter().filter(|segment| segment.dropped.is_empty()) {
        if let Some(values) = &segment.values {
            (entries, spans) = (entries + values.entries, spans + segment.totals.spans);
        }
    }
    match spans {
        0 => 2 * ENTRY_BYTES,
        _ => entries.div_ceil(spans).clamp(1, 64) * ENTRY_BYTES,
    }
}
