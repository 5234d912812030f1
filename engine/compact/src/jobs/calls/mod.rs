//! Writes the [call table](skein_summary::calls) of an index segment.

mod targets;

use std::sync::Arc;

use skein_base::error::Result;
use skein_catalog::{
    manifest::{CallTable, CallTotals, Manifest},
    ranges::Ranges,
    segment::{SegmentWriter, VisibleBlock},
};
use skein_summary::calls::{CallDirectory, ChunkTotal, GroupCalls, encode_chunk, encode_totals};

pub(super) use self::targets::{Candidate, TargetSearch};
use super::{TableLimits, computed};

/// When the totals take this much memory, further chunks get none.
const TOTALS_BYTES_MAX: usize = 32 << 20;

/// Returns true if the tenant has a call table. Then even its smallest blocks are counted: the links of
/// a patch lead to many blocks, which a scan would have to read.
pub(super) fn has_call_table(manifest: &Manifest) -> bool {
    manifest.segments.iter().any(|segment| segment.call_table().is_some())
}

/// Collects row groups into chunks.
pub(super) struct CallsWriter<'a> {
    search: TargetSearch<'a>,
    groups: Vec<GroupCalls>,
    memory_bytes: usize,
    directory: CallDirectory,
    spans: u64,
    targets: Option<(u64, u64)>,
    chunk_bytes: usize,
    /// The blocks of the segment, as long as chunks get totals.
    blocks: Option<Arc<[VisibleBlock]>>,
    totals: Vec<ChunkTotal>,
    spans_in_totals: u64,
}

impl<'a> CallsWriter<'a> {
    pub(super) fn new(search: TargetSearch<'a>) -> Self {
        Self {
            search,
            groups: Vec::new(),
            memory_bytes: 0,
            directory: CallDirectory::default(),
            spans: 0,
            targets: None,
            chunk_bytes: TableLimits::DEFAULT.call_chunk_bytes,
            blocks: None,
            totals: Vec::new(),
            spans_in_totals: 0,
        }
    }

    /// Returns a writer that also adds up each chunk. `blocks` are those of the segment, by ascending
    /// serial.
    pub(super) fn with_totals(
        search: TargetSearch<'a>,
        blocks: Arc<[VisibleBlock]>,
        chunk_bytes: usize,
    ) -> Self {
        Self { chunk_bytes, blocks: Some(blocks), ..Self::new(search) }
    }

    /// Adds a row group. Errors: those of the store.
    pub(super) async fn add(&mut self, group: GroupCalls, out: &mut SegmentWriter) -> Result<()> {
        if group.has_service_graph() {
            self.spans += group.rows.end - group.rows.start;
        }
        self.memory_bytes += group.memory_bytes();
        self.groups.push(group);
        if self.memory_bytes >= self.chunk_bytes {
            self.write_chunk(out).await?;
        }
        Ok(())
    }

    async fn write_chunk(&mut self, out: &mut SegmentWriter) -> Result<()> {
        let mut groups = std::mem::take(&mut self.groups);
        self.memory_bytes = 0;
        self.search.resolve(&mut groups).await?;
        for target in groups.iter().flat_map(|it| &it.links).filter_map(|it| it.target.as_ref()) {
            // It is rounded up.
            let start = target.times.start_seconds;
            let (first, last) = self.targets.unwrap_or((u64::MAX, 0));
            self.targets = Some((first.min(start.saturating_sub(1)), last.max(start)));
        }
        let serials = Ranges::of(groups.iter().map(|group| group.serial));
        let spans: u64 = groups.iter().map(|group| group.rows.end - group.rows.start).sum();
        let (chunk, blocks) = (self.directory.0.len(), self.blocks.clone());
        let encoded = computed(move || {
            let total = blocks.and_then(|blocks| ChunkTotal::of(chunk, &groups, &blocks));
            Ok((encode_chunk(&groups)?, total))
        });
        let (bytes, total) = encoded.await?;
        if let Some(total) = total {
            self.add_total(total, spans);
        }
        self.directory.0.push((serials, out.append(&bytes)));
        out.drain().await?;
        Ok(())
    }

    fn add_total(&mut self, total: ChunkTotal, spans: u64) {
        if total.sum.has_service_graph() {
            self.spans_in_totals += spans;
        }
        self.totals.push(total);
        if self.totals.iter().map(ChunkTotal::memory_bytes).sum::<usize>() >= TOTALS_BYTES_MAX {
            self.blocks = None;
        }
    }

    /// Appends the last chunk, the totals and the directory. Returns None without row groups. Errors:
    /// those of the store.
    pub(super) async fn finish(mut self, out: &mut SegmentWriter) -> Result<Option<CallTable>> {
        if !self.groups.is_empty() {
            self.write_chunk(out).await?;
        }
        if self.directory.0.is_empty() {
            return Ok(None);
        }
        let (sums, mut totals) = (std::mem::take(&mut self.totals), None);
        // A single total would save no request.
        if sums.len() > 1 {
            let bytes = computed(move || encode_totals(sums)).await?;
            totals = Some(CallTotals { section: out.append(&bytes), spans: self.spans_in_totals });
        }
        let directory = out.append(&self.directory.encode());
        Ok(Some(CallTable { directory, spans: self.spans, targets: self.targets, totals }))
    }
}
