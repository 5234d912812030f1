//! Copies traces to patches. A patch is an ordinary block, but it gets its `meta.json` only after
//! the root names it.

use std::{cmp::Reverse, sync::Arc};

use arrow::record_batch::RecordBatch;
use futures::TryStreamExt;
use object_store::ObjectStore;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::BlockMeta;
use skein_source::stats::ScanMetrics;
use skein_spans::{BlockId, builder::SpanBuilder};

use super::{
    Settle, hidden_by,
    holders::{Holders, Piece},
    reading::GroupRows,
};
use crate::{
    jobs::computed,
    merger::{discard, span_bytes, write_spans},
};

/// The number of row groups that are read at the same time. Each takes its compressed size in
/// memory, however few of its rows are wanted.
const READS_AT_ONCE: usize = 4;

/// The patches of one attempt. If it is dropped before [`Self::keep`], they are deleted.
pub(super) struct Patches {
    store: Arc<dyn ObjectStore>,
    tenant: TenantId,
    /// The ids of all patches that may have objects.
    ids: Vec<BlockId>,
    traces: u64,
    bytes: u64,
    is_kept: bool,
}

impl Patches {
    pub(super) fn new(settle: &Settle<'_>) -> Self {
        let (store, tenant) = (settle.runner.store.clone(), settle.tenant.clone());
        Self { store, tenant, ids: Vec::new(), traces: 0, bytes: 0, is_kept: false }
    }

    /// Writes `traces` to as many patches as they need, and returns the metas without `replaces` and
    /// `wal`. Errors: those of the store, `Data`.
    pub(super) async fn write(
        &mut self,
        settle: &Settle<'_>,
        holders: &Holders,
        mut traces: Vec<Vec<Piece>>,
    ) -> Result<Vec<BlockMeta>> {
        // Row groups are sorted by time too, so few of them are needed for more than one patch.
        traces.sort_by_cached_key(|pieces| {
            let first = pieces.iter().min_by_key(|piece| piece.seconds.start);
            first.map(|piece| (Reverse(piece.seconds.start), piece.holder, piece.rows.start))
        });
        let (mut metas, mut rest) = (Vec::new(), traces.as_slice());
        while !rest.is_empty() {
            let (own, later) = rest.split_at(fitting(settle, holders, rest));
            metas.push(self.write_one(settle, holders, own).await?);
            rest = later;
        }
        Ok(metas)
    }

    async fn write_one(
        &mut self,
        settle: &Settle<'_>,
        holders: &Holders,
        traces: &[Vec<Piece>],
    ) -> Result<BlockMeta> {
        let rows = hidden_by(traces);
        let sources: Vec<usize> = rows.keys().copied().collect();
        let wanted = rows.into_iter().map(|(at, rows)| (holders[at].meta.clone(), rows)).collect();
        let mut batches = settle.reads.row_groups(wanted, READS_AT_ONCE, read_rows);
        let (mut builder, mut unpacked) = (SpanBuilder::default(), 0);
        while let Some((GroupRows { block, source, .. }, batch)) = batches.try_next().await? {
            let holder = &holders[sources[block]];
            unpacked += holder.share(source.block().map_or(0, span_bytes), batch.num_rows() as u64);
            let appended = computed(move || {
                builder.append_batch(
                    &batch,
                    source.schema(),
                    source.resources(),
                    source.scopes(),
                )?;
                Ok(builder)
            });
            builder = settle.reads.checked(&holder.meta, appended.await).await?;
        }
        let expected: u64 = traces.iter().flatten().map(Piece::spans).sum();
        if builder.len() as u64 != expected {
            return Err(Error::internal(format!(
                "{} spans were read of {expected}",
                builder.len()
            )));
        }
        let id = BlockId::random();
        self.ids.push(id);
        let meta = write_spans(&*self.store, &self.tenant, id, builder, Some(unpacked)).await?;
        settle.runner.release_after(expected).await;
        self.traces += meta.total_traces;
        self.bytes += meta.data_bytes;
        let metas = || sources.iter().map(|&at| &holders[at].meta);
        let created = metas().map(|meta| meta.created_unix_nano).max();
        let level = metas().map(|meta| meta.compaction_level).max().unwrap_or_default();
        Ok(BlockMeta {
            created_unix_nano: created.max(holders.last_arrival_unix_nano()).unwrap_or_default(),
            compaction_level: level.saturating_add(1),
            replication_factor: 1,
            bloom_copy: None,
            ..meta
        })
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

/// Returns how many of the first traces fit into one patch, at least one.
fn fitting(settle: &Settle<'_>, holders: &Holders, traces: &[Vec<Piece>]) -> usize {
    let (mut spans, mut bytes) = (0, 0u64);
    let fits = |pieces: &&Vec<Piece>| {
        let own = holders.size_of(pieces);
        (spans, bytes) = (spans + own.0, bytes.saturating_add(own.1));
        spans <= settle.limits.patch_spans && bytes <= settle.limits.patch_bytes()
    };
    traces.iter().take_while(fits).count().max(1)
}

/// Reads all columns of some rows.
async fn read_rows(wanted: GroupRows) -> Result<RecordBatch> {
    let GroupRows { source, group, rows, .. } = wanted;
    let (columns, events) = (source.schema().columns(), source.schema().event_columns());
    let is_whole = rows[0].len() == source.row_groups()[group].rows as usize;
    let rows = (!is_whole).then_some(rows.as_slice());
    source.read(group, &columns, &events, rows, &ScanMetrics::default()).await
}
