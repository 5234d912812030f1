//! Reads the metas of new blocks, and opens as many of these blocks as fit the memory of a settle.

use std::{collections::HashSet, sync::Arc};

use futures::{FutureExt, StreamExt, stream};
use skein_base::error::{ErrorKind, Result};
use skein_catalog::{BlockMeta, meta::read_meta, root::Root};
use skein_spans::BlockId;

use super::{Settle, reading::OPENS_AT_ONCE};

/// The number of metas that are read at the same time.
const METAS_AT_ONCE: usize = 16;

/// The memory per trace: its place in the index, its times for the search, and its posting.
const TRACE_BYTES: u64 = 120;

/// Returns the blocks that the settle takes. They are open. A block without a meta is skipped, and a
/// damaged one is recorded. Errors: those of the store.
pub(super) async fn take(settle: &Settle<'_>, blocks: &[BlockId]) -> Result<Vec<Arc<BlockMeta>>> {
    let mut seen = HashSet::new();
    let mut reading = Vec::new();
    for &id in blocks.iter().filter(|&&id| seen.insert(id)) {
        let meta = read_meta(&*settle.runner.store, settle.tenant, id);
        reading.push(meta.map(move |meta| (id, meta)).boxed());
    }
    let mut metas = stream::iter(reading).buffered(METAS_AT_ONCE);
    let span_bytes = value_bytes_per_span(settle.root);
    let (mut taken, mut bytes) = (Vec::new(), 0u64);
    while let Some((id, meta)) = metas.next().await {
        let meta = match meta {
            // Blocks of Tempo must be rewritten first, and a list of parts has no spans itself.
            Ok(meta) if meta.tempo.is_some() || !meta.parts.is_empty() => continue,
            Ok(meta) => meta,
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) if error.kind() == ErrorKind::Data => {
                settle.reads.add_damage(settle.tenant, id, &error);
                continue;
            }
            Err(error) => return Err(error),
        };
        bytes = bytes
            .saturating_add(meta.total_spans.saturating_mul(span_bytes))
            .saturating_add(meta.total_traces.saturating_mul(TRACE_BYTES))
            .saturating_add(meta.footer_bytes.into());
        if bytes > settle.limits.job_bytes() / 2 && !taken.is_empty() {
            break;
        }
        taken.push(Arc::new(BlockMeta { bloom_copy: None, ..meta }));
    }
    drop(metas);
    let mut opening = Vec::new();
    for meta in &taken {
        let id = meta.id;
        opening.push(settle.reads.clone().open_new(meta.clone()).map(move |it| (id, it)).boxed());
    }
    let mut opened = stream::iter(opening).buffer_unordered(OPENS_AT_ONCE);
    while let Some((id, source)) = opened.next().await {
        if !settle.reads.is_damaged(id) {
            source?;
        }
    }
    taken.retain(|meta| !settle.reads.is_damaged(meta.id));
    Ok(taken)
}

/// Estimates the memory that the entries of `values` take per span, from the tenant's periods.
fn value_bytes_per_span(root: &Root) -> u64 {
    const ENTRY_BYTES: u64 = 8;
    let (mut entries, mut spans) = (0, 0);
    for period in root.periods.iter().filter(|period| period.dropped.is_empty()) {
        if let Some(values) = &period.values {
            (entries, spans) = (entries + values.entries, spans + period.totals.spans);
        }
    }
    match spans {
        0 => 2 * ENTRY_BYTES,
        _ => entries.div_ceil(spans).clamp(1, 64) * ENTRY_BYTES,
    }
}
