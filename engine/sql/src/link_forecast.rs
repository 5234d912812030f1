//! Tells a scan of calls which spans its links will name, so that it can keep just these.
//!
//! The partitions of a long scan drift apart by more row groups than the
//! [resolver](super::link_targets) keeps whole. Call tables list the links that leave each row group.
//! Only their ids are used, so an outdated table costs a look-up and never changes a result.

use std::collections::{BTreeMap, VecDeque};

use futures::FutureExt;
use hashbrown::HashSet;
use parking_lot::Mutex;
use skein_base::{
    error::Result,
    memory::{Pool, Reservation},
    stop,
};
use skein_catalog::ranges::Ranges;
use skein_plan::scan::Partition;
use skein_source::{SourceRef, set::SourceSet};
use skein_spans::{BlockId, TraceId};
use skein_summary::calls::{CallDirectory, SpanKey, decode_chunk};

use super::{
    link_targets::LinkResolver,
    linked_calls::{Target, has_links},
};

/// A scan batch with fewer row groups saves too little to pay for its call tables.
const ROW_GROUPS_MIN: usize = 16;
/// The most expected spans. The oldest ones make room for new ones.
const SPANS_MAX: usize = 1 << 18;
/// The memory of an expected span.
const SPAN_BYTES: usize = 192;
/// The memory limit divided by this number is the most that expected spans take.
const MEMORY_DIVISOR: usize = 16;

/// The spans that links are expected to name.
pub(super) struct ExpectedSpans {
    /// A span is None until the resolver evicts its row group.
    spans: BTreeMap<SpanKey, Option<Target>>,
    /// The keys of `spans`, oldest first.
    order: VecDeque<SpanKey>,
    spans_max: usize,
    memory: Reservation,
}

impl ExpectedSpans {
    pub(super) fn new(pool: &Pool) -> Self {
        let bytes_max = pool.limit().unwrap_or(usize::MAX) / MEMORY_DIVISOR;
        Self {
            spans: BTreeMap::new(),
            order: VecDeque::new(),
            spans_max: SPANS_MAX.min(bytes_max / SPAN_BYTES),
            memory: Reservation::new("links between spans", pool),
        }
    }

    /// Adds `keys`. If there is no room, they replace the oldest spans.
    fn add(&mut self, keys: Vec<SpanKey>) {
        let wanted = self.spans_max.min(self.order.len() + keys.len());
        let fits = self.memory.settle(wanted * SPAN_BYTES).is_ok();
        let room = if fits { wanted } else { self.order.len() };
        for key in keys {
            self.spans.entry(key).or_insert_with(|| {
                self.order.push_back(key);
                None
            });
            if self.order.len() > room
                && let Some(oldest) = self.order.pop_front()
            {
                self.spans.remove(&oldest);
            }
        }
    }

    /// Returns true if a span of `trace` is expected.
    pub(super) fn has_trace(&self, trace: TraceId) -> bool {
        self.spans.range((trace, i64::MIN)..=(trace, i64::MAX)).next().is_some()
    }

    /// Returns the place of a span if it is expected.
    pub(super) fn get_mut(&mut self, key: &SpanKey) -> Option<&mut Option<Target>> {
        self.spans.get_mut(key)
    }
}

/// The call table chunks that a scan has read, by index segment and offset.
#[derive(Debug, Default)]
pub(super) struct LinkForecast(tokio::sync::Mutex<HashSet<(BlockId, u64)>>);

impl LinkForecast {
    /// Makes `resolver` expect the spans that the blocks of `scan_batch` link to. `all` are the sources
    /// of the statement. Cost: a request per index segment and per chunk, once per scan. Errors: those
    /// of index segments.
    pub(super) async fn read(
        &self,
        scan_batch: &SourceSet,
        all: &SourceSet,
        resolver: &Mutex<LinkResolver>,
        partition: &Partition,
    ) -> Result<()> {
        let serials = serials_with_links(scan_batch, scan_batch.sources().await?);
        let (Some(serials), Some(part)) = (serials, all.indexed()) else { return Ok(()) };
        let (reader, tenant) = (all.segments()?, all.tenant());
        // The other partitions wait here, or they would evict spans before these are expected.
        let mut known = self.0.lock().await;
        for segment in &part.segments {
            let Some(table) = segment.call_table() else { continue };
            if segment.is_cut || !segment.serials.meets(&serials) {
                continue;
            }
            let directory =
                reader.section::<CallDirectory>(tenant, segment, table.directory).boxed().await?;
            for (blocks, section) in &directory.0 {
                if blocks.meets(&serials) && known.insert((segment.id, section.offset)) {
                    stop::check()?;
                    let bytes = reader.bytes(tenant, segment, *section).boxed().await?;
                    partition.metrics.read(bytes.len() as u64);
                    let keys = linked_spans(&bytes)?;
                    resolver.lock().expected.add(keys);
                }
            }
        }
        Ok(())
    }
}

/// Returns the serials of the indexed blocks with links, or None if few of their row groups are read.
fn serials_with_links(scan_batch: &SourceSet, sources: &[SourceRef]) -> Option<Ranges> {
    let (mut serials, mut row_groups) = (Vec::new(), 0);
    for (at, source) in sources.iter().enumerate() {
        if let Some(block) = scan_batch.chosen(at).filter(|_| has_links(source)) {
            serials.push(block.visible.block.serial);
            row_groups += block.groups.as_ref().map_or(source.row_groups().len(), Vec::len);
        }
    }
    (row_groups >= ROW_GROUPS_MIN).then(|| Ranges::of(serials))
}

/// Returns the spans that the links of a chunk name. Errors: `Data`.
fn linked_spans(chunk: &[u8]) -> Result<Vec<SpanKey>> {
    Ok(decode_chunk(chunk)?.into_iter().flat_map(|group| group.links).map(|it| it.key).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skein_plan::memory::{QueryMemory, pool_over};

    use super::*;

    #[test]
    fn the_oldest_expected_spans_make_room() {
        let pool = pool_over(Arc::new(QueryMemory::new(2 * SPAN_BYTES * MEMORY_DIVISOR)));
        let mut expected = ExpectedSpans::new(&pool);
        let [a, b, c] = [1_u8, 2, 3].map(|byte| TraceId([byte; 16]));
        expected.add(vec![(a, 1), (b, -1), (b, -1), (c, 1)]);
        assert_eq!([a, b, c].map(|trace| expected.has_trace(trace)), [false, true, true]);
        assert_eq!(pool.reserved(), 2 * SPAN_BYTES);
    }
}
