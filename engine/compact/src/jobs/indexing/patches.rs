//! Copies traces to patches. A patch is an ordinary block, but it gets its `meta.json` only after
//! the manifest names it.
//!
//! The tables of discarded spans complement the retained spans of a block as long as its origin is accounted
//! for. So traces of different [origins](Origin) never share a patch. Nor do traces with weights share one
//! with others, since a block is either downsampled or not.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::TryStreamExt;
use object_store::ObjectStore;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{BlockMeta, meta::Downsampled};
use skein_spans::{BlockId, builder::SpanBuilder, logs::LogCounts};
use skein_summary::tables::TableLimits;

use super::{
    IndexJob, Plan,
    copying::{self, Copied},
    hidden_by,
    inputs::{InputBlock, InputBlocks, Piece},
    logged::Logged,
};
use crate::{
    jobs::{HOUR_NANOS, computed, earliest_kept_end, loading::read_rows, reading::GroupRows},
    merger::{discard, span_bytes, write_spans},
};

/// The number of row groups that are read at the same time. Each takes its compressed size in
/// memory, however few of its rows are wanted.
const READS_AT_ONCE: usize = 4;

/// A trace whose pieces start further apart will probably grow, and be copied again.
pub(in crate::jobs) const LONG_TRACE_SECONDS: u64 = 900;

/// The [origin](skein_catalog::segment::IndexedBlock::origin) of a block of the new segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// The block itself. It has no weights, or its traces have changed, and may outlive their old origin.
    Itself,
    /// The block with this serial, from which its traces were downsampled.
    Block(u64),
    /// Its weights may stand for spans that were never counted.
    Unknown,
}

/// The properties that all traces of a patch share. Ordinary patches sort last, so that earlier
/// versions can read the patch that replaces the inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Kind {
    is_ordinary: bool,
    origin: Origin,
    /// Keeps traces apart that arrived over two days apart, as after an old block has come back. A patch
    /// gets the arrival of its newest source, which would prolong the retention of the older ones.
    period: u64,
}

/// The traces that go to patches, by their kind.
pub(super) type Sorted = BTreeMap<Kind, Vec<Vec<Piece>>>;

/// Sorts traces by the kind of their patch.
pub(super) fn sort(
    indexing: &IndexJob<'_>,
    inputs: &InputBlocks,
    traces: Vec<Vec<Piece>>,
) -> Sorted {
    let counters: Vec<_> = inputs.iter().map(|input| indexing.counter_of(input)).collect();
    // The blocks that one segment accounts for share its fate, so one serial can stand for all of them.
    let mut serials: BTreeMap<BlockId, u64> = BTreeMap::new();
    let window_nanos = indexing.merged_window_nanos.unwrap_or(0).max(24 * HOUR_NANOS);
    let arrival = |it: &Vec<Piece>| inputs.patch_arrival(it.iter().map(|it| &inputs[it.input]));
    let (mut sorted, oldest) = (Sorted::new(), traces.iter().map(arrival).min().unwrap_or(0));
    for pieces in traces {
        let first = &pieces[0];
        let input = &inputs[first.input];
        let is_ordinary = !pieces.iter().any(|piece| inputs[piece.input].has_weights());
        let is_unchanged =
            pieces.len() == 1 && first.duplicates.is_empty() && !input.has_finding(first.trace);
        let is_unaccounted =
            |it: &Piece| inputs[it.input].has_weights() && counters[it.input].is_none();
        let origin = match counters[first.input].zip(input.origin) {
            _ if pieces.iter().any(is_unaccounted) => Origin::Unknown,
            Some((counter, serial)) if is_unchanged && !is_ordinary => {
                Origin::Block(*serials.entry(counter).or_insert(serial))
            }
            _ => Origin::Itself,
        };
        let period = (arrival(&pieces) - oldest) / window_nanos / 2;
        sorted.entry(Kind { is_ordinary, origin, period }).or_default().push(pieces);
    }
    sorted
}

/// Gives long traces a patch of their own, if that keeps them out of the aggregated rollup tables.
/// Otherwise the next copy of such a trace would make these tables stale for its whole duration.
fn long_traces_apart(sorted: Sorted, limits: TableLimits) -> Vec<(Kind, Vec<Vec<Piece>>)> {
    let is_long = |pieces: &[Piece]| {
        let start = pieces.iter().map(|it| it.seconds.start).min().unwrap_or(0);
        pieces.iter().any(|it| it.seconds.start - start > LONG_TRACE_SECONDS)
    };
    let mut groups = Vec::new();
    for (kind, mut traces) in sorted {
        let all: u64 = traces.iter().flatten().map(Piece::spans).sum();
        let long: u64 = traces.iter().filter(|it| is_long(it)).flatten().map(Piece::spans).sum();
        if kind.is_ordinary
            && long < limits.patch_spans_min()
            && all - long >= limits.block_spans_min
        {
            groups.push((kind, traces.extract_if(.., |it| is_long(it)).collect()));
        }
        groups.push((kind, traces));
    }
    groups
}

/// The patches of one attempt. If it is dropped before [`Self::keep`], they are deleted.
pub(super) struct Patches {
    store: Arc<dyn ObjectStore>,
    tenant: TenantId,
    /// The ids of all patches that may have objects.
    ids: Vec<BlockId>,
    traces: u64,
    bytes: u64,
    pub(super) log_counts: LogCounts,
    is_kept: bool,
}

impl Patches {
    pub(super) fn new(indexing: &IndexJob<'_>) -> Self {
        let (store, tenant) = (indexing.runner.store.clone(), indexing.tenant.clone());
        let log_counts = LogCounts::default();
        Self { store, tenant, ids: Vec::new(), traces: 0, bytes: 0, log_counts, is_kept: false }
    }

    /// Writes traces to as many patches as they need, and returns the metas without `replaces` and
    /// `wal`. Errors: those of the store, `Data`.
    pub(super) async fn write(
        &mut self,
        indexing: &IndexJob<'_>,
        inputs: &InputBlocks,
        plan: &Plan,
        logged: &Logged,
        sorted: Sorted,
    ) -> Result<Vec<(BlockMeta, Origin)>> {
        let mut written = Vec::new();
        for (kind, mut traces) in long_traces_apart(sorted, indexing.limits.tables) {
            // Row groups are sorted by time too, so few of them are needed for more than one patch.
            traces.sort_by_cached_key(|pieces| {
                let first = pieces.iter().min_by_key(|piece| piece.seconds.start);
                first.map(|piece| (Reverse(piece.seconds.start), piece.input, piece.rows.start))
            });
            let mut rest = traces.as_slice();
            while !rest.is_empty() {
                let (own, later) = rest.split_at(fitting(indexing, inputs, rest));
                let (meta, sources) = self.write_one(indexing, inputs, logged, own).await?;
                let sources: Vec<&InputBlock> = sources.into_iter().map(|at| &inputs[at]).collect();
                let downsampled =
                    (!kind.is_ordinary).then(|| downsampled(indexing, plan, &sources, own));
                written.push((completed(meta, inputs, &sources, downsampled), kind.origin));
                rest = later;
            }
        }
        // Only a block that replaces the inputs keeps them from counting again after a crash.
        if written.is_empty() && !plan.inputs.is_empty() {
            let (meta, _) = self.write_one(indexing, inputs, logged, &[]).await?;
            let sources: Vec<&InputBlock> = plan.inputs.iter().map(|&at| &inputs[at]).collect();
            let downsampled = (plan.stage_nanos > 0).then(|| Downsampled {
                kept_until_unix_nano: None,
                ..downsampled(indexing, plan, &sources, &[])
            });
            written.push((completed(meta, inputs, &sources, downsampled), Origin::Unknown));
        }
        Ok(written)
    }

    /// Writes one patch, and returns the positions of the inputs that it has rows of.
    async fn write_one(
        &mut self,
        indexing: &IndexJob<'_>,
        inputs: &InputBlocks,
        logged: &Logged,
        traces: &[Vec<Piece>],
    ) -> Result<(BlockMeta, Vec<usize>)> {
        let rows = hidden_by(traces.iter().flatten());
        let sources: Vec<usize> = rows.keys().copied().collect();
        let wanted = rows.into_iter().map(|(at, rows)| (inputs[at].meta.clone(), rows)).collect();
        let mut batches = indexing.reads.row_groups(wanted, READS_AT_ONCE, read_rows);
        let mut in_order: Vec<&Piece> = traces.iter().flatten().collect();
        in_order.sort_unstable_by_key(|piece| (piece.input, piece.rows.start));
        let (mut builder, mut unpacked, mut left) = (SpanBuilder::default(), 0, &in_order[..]);
        while let Some((GroupRows { block, source, group, .. }, batch)) = batches.try_next().await?
        {
            let input = &inputs[sources[block]];
            let group = &source.row_groups()[group];
            let end = (sources[block], u64::from(group.first_row) + u64::from(group.rows));
            let own;
            (own, left) = left.split_at(left.partition_point(|it| (it.input, it.rows.start) < end));
            let copied = |piece: &&Piece| Copied {
                trace: piece.trace,
                rows: piece.spans() as usize,
                sample_rate: piece.sample_rate,
                duplicates: piece.duplicates.clone(),
                is_masked: input.has_finding(piece.trace),
            };
            let copied: Vec<Copied> = own.iter().map(copied).collect();
            unpacked += input
                .prorated(source.block().map_or(0, span_bytes), batch.num_rows() as u64)
                .max(own.iter().map(|piece| piece.large_bytes).sum());
            let deletions = indexing.deletions.clone();
            let appended = computed(move || {
                copying::append(&mut builder, batch, &source, &copied, &deletions)?;
                Ok(builder)
            });
            builder = indexing.reads.checked(&input.meta, appended.await).await?;
        }
        let expected: u64 = traces.iter().flatten().map(Piece::distinct_spans).sum();
        if builder.len() as u64 != expected {
            return Err(Error::internal(format!(
                "read {} spans, expected {expected}",
                builder.len()
            )));
        }
        let ids: BTreeSet<u128> = traces.iter().map(|pieces| pieces[0].trace).collect();
        ids.into_iter().for_each(|trace| logged.add_to(&mut builder, trace));
        if !builder.waiting_records().is_empty() {
            let attached = computed(move || {
                builder.attach_log_records();
                Ok(builder)
            });
            builder = attached.await?;
            let counts = builder.take_log_counts();
            unpacked += counts.added_bytes;
            self.log_counts += counts;
        }
        let id = BlockId::random();
        self.ids.push(id);
        let meta = write_spans(&*self.store, &self.tenant, id, builder, Some(unpacked)).await?;
        indexing.runner.release_after(expected).await;
        self.traces += meta.total_traces;
        self.bytes += meta.data_bytes;
        Ok((meta, sources))
    }

    pub(super) fn ids(&self) -> Vec<BlockId> {
        self.ids.clone()
    }

    /// Returns a meta with the traces and bytes of all patches, for metrics. None without patches.
    pub(super) fn sum(&self) -> Option<BlockMeta> {
        let meta = BlockMeta::new(*self.ids.last()?, self.tenant.clone());
        Some(BlockMeta { total_traces: self.traces, data_bytes: self.bytes, ..meta })
    }

    /// Leaves the patches in the store when this is dropped.
    pub(super) fn keep(&mut self) {
        self.is_kept = true;
    }

    /// Deletes the patches.
    pub(super) async fn discard(&mut self) {
        while let Some(&id) = self.ids.last() {
            discard(&*self.store, &self.tenant, id).await;
            self.ids.pop();
        }
    }
}

impl Drop for Patches {
    fn drop(&mut self) {
        if self.is_kept || self.ids.is_empty() {
            return;
        }
        // If the process ends first, retention deletes the folders after a day.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (store, tenant) = (self.store.clone(), self.tenant.clone());
        let ids = std::mem::take(&mut self.ids);
        runtime.spawn(async move {
            for id in ids {
                discard(&*store, &tenant, id).await;
            }
        });
    }
}

/// Fills in the fields of a patch's meta that follow from the blocks whose rows it has.
fn completed(
    meta: BlockMeta,
    inputs: &InputBlocks,
    sources: &[&InputBlock],
    downsampled: Option<Downsampled>,
) -> BlockMeta {
    let level = sources.iter().map(|input| input.meta.compaction_level).max();
    BlockMeta {
        created_unix_nano: inputs.patch_arrival(sources.iter().copied()),
        compaction_level: level.unwrap_or_default().saturating_add(1),
        replication_factor: 1,
        downsampled,
        ..meta
    }
}

/// Describes a patch with weights.
fn downsampled(
    indexing: &IndexJob<'_>,
    plan: &Plan,
    sources: &[&InputBlock],
    traces: &[Vec<Piece>],
) -> Downsampled {
    // The patch of a late span lies in a segment of today, which has no gaps and is downsampled anyway.
    if plan.stage_nanos == 0 {
        return Downsampled::default();
    }
    let copied = sources.iter().filter(|input| !input.is_downsampled_now);
    let mut ends = Vec::from_iter(earliest_kept_end(copied.map(|input| &*input.meta)));
    let mut has_gaps = sources.iter().any(|it| it.meta.downsampled.is_some_and(|it| it.has_gaps));
    if let Some(downsampling) = &indexing.downsampling {
        ends.extend(
            traces.iter().filter_map(|pieces| downsampling.kept_until.get(&pieces[0].trace)),
        );
        has_gaps |= downsampling.has_gaps;
    }
    Downsampled {
        stage_nanos: plan.stage_nanos,
        has_gaps,
        kept_until_unix_nano: ends.into_iter().min(),
    }
}

/// Returns how many of the first traces fit into one patch, at least one.
fn fitting(indexing: &IndexJob<'_>, inputs: &InputBlocks, traces: &[Vec<Piece>]) -> usize {
    let (mut spans, mut bytes, mut stored_bytes) = (0, 0u64, 0u64);
    let fits = |pieces: &&Vec<Piece>| {
        let own = inputs.size_of(pieces);
        (spans, bytes) = (spans + own.0, bytes.saturating_add(own.1));
        for piece in pieces.iter() {
            let input = &inputs[piece.input];
            stored_bytes += input.prorated(input.meta.data_bytes, piece.spans());
        }
        spans <= indexing.limits.patch_spans
            && bytes <= indexing.limits.patch_bytes()
            && stored_bytes <= indexing.job.work.block_bytes_max()
    };
    traces.iter().take_while(fits).count().max(1)
}
