//! Writes blocks for a Grafana Tempo, so that traces can go back to one.

use std::{collections::HashSet, ops::Range, sync::Arc};

use arrow::record_batch::RecordBatch;
use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt, memory::InMemory};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_blocks::{
    native::{
        put::put_block,
        writer::{rows_of, write_block},
    },
    open_block::OpenBlock,
    tempo::writer::{TempoObjects, TempoWriter},
};
use skein_catalog::{
    BlockMeta, TenantBlocks,
    hidden::HiddenTraces,
    meta::{
        COMPACTED_META_NAME, DATA_NAME, INDEX_NAME, META_NAME, block_path, bloom_name, write_meta,
    },
    ranges::Ranges,
};
use skein_spans::{
    BlockId, TraceId, gather::OrderedSpans, otlp::assemble::TraceAssembler, schema::ColumnPolicy,
    set::SpanSet,
};

use crate::jobs::computed;

/// Writes the spans of one tenant to a store, in the format vParquet4. This format has no weights, so
/// each span of a downsampled block counts once there.
#[derive(Debug)]
pub struct Export<'a> {
    target: &'a dyn ObjectStore,
    replication_factor: u32,
    /// The traces that open deletions hide.
    left_out: HashSet<u128>,
}

impl<'a> Export<'a> {
    /// Makes an export for the tenant of `view`. `replication_factor` is that of the new metas.
    /// Errors: `Data` if a deletion is corrupt, since its traces could not be left out.
    pub fn new(
        view: &TenantBlocks,
        target: &'a dyn ObjectStore,
        replication_factor: u32,
    ) -> Result<Self> {
        if let Some(id) = view.corrupt_deletions.first() {
            return Err(Error::data(format!(
                "deletion request {id} is corrupt, so an export could include deleted traces; \
                 restore or remove it in @deletions/"
            )));
        }
        view.check_erasures()?;
        if let Some(id) = view.corrupt_metas.iter().find(|&&id| !view.knows(id)) {
            return Err(Error::data(format!(
                "the meta.json of block {id} is corrupt or unreadable, so an export would lack its \
                 spans; restore it, or move the block's directory out of the store"
            )));
        }
        let left_out = HiddenTraces::of_intact(view).lists().flatten().copied().collect();
        Ok(Self { target, replication_factor, left_out })
    }

    /// Writes the spans of a block under the same id, without the traces in its `hidden` rows, which
    /// patches have. A block that a Tempo wrote is copied as it is, unless it has a trace that a
    /// deletion hides. Returns the meta of the written block, or None if no span is left. Cost: the
    /// block is in memory as columns, and then as a file. Errors: those of the stores, and `Data`.
    pub async fn block(
        &self,
        store: &Arc<dyn ObjectStore>,
        block: &Arc<BlockMeta>,
        hidden: &Ranges,
    ) -> Result<Option<BlockMeta>> {
        if block.tempo.is_some() && self.left_out.is_empty() {
            return self.copy(&**store, block).await;
        }
        let open = OpenBlock::open(store.clone(), block.clone()).await?;
        let traces = &open.index().traces;
        let mut visible: Vec<(u128, Range<usize>)> = traces.all().collect();
        visible.retain(|(id, rows)| {
            !self.left_out.contains(id) && !hidden.contains(rows.start as u64)
        });
        if block.tempo.is_some() && visible.len() == traces.ids().len() {
            return self.copy(&**store, block).await;
        }
        if visible.is_empty() {
            return Ok(None);
        }
        let meta = BlockMeta {
            total_traces: visible.len() as u64,
            total_spans: visible.iter().map(|(_, rows)| rows.len() as u64).sum(),
            downsampled: None,
            ..(**block).clone()
        };
        let (columns, events) = (open.schema().columns(), open.schema().event_columns());
        let mut groups = Vec::new();
        for group in 0..open.index().row_groups.len() {
            groups.push(open.read(group, &columns, &events, None).await?.0);
        }
        let objects = computed(move || rewrite(&open, &groups, visible)).await?;
        let meta = objects.meta(&meta, self.replication_factor);
        let blooms = objects.blooms.into_iter().enumerate();
        let blooms = blooms.map(|(shard, bytes)| (bloom_name(shard as u32), bytes));
        let all = [(DATA_NAME.to_owned(), objects.data), (INDEX_NAME.to_owned(), objects.index)];
        for (name, bytes) in all.into_iter().chain(blooms) {
            let path = meta.object_path(&name);
            let written = self.target.put(&path, bytes.into()).await;
            written.map_err(|e| Error::from(e).context(format!("writing {path}")))?;
        }
        write_meta(self.target, &meta).await?;
        Ok(Some(meta))
    }

    /// Copies all objects of a block except its metas, and then writes its meta.
    async fn copy(&self, store: &dyn ObjectStore, block: &BlockMeta) -> Result<Option<BlockMeta>> {
        let folder = block_path(&block.tenant, block.id);
        let copy = async {
            let objects: Vec<_> = store.list(Some(&folder)).try_collect().await?;
            for object in objects {
                if !matches!(object.location.filename(), Some(META_NAME | COMPACTED_META_NAME)) {
                    let bytes = store.get(&object.location).await?.bytes().await?;
                    self.target.put(&object.location, bytes.into()).await?;
                }
            }
            Ok::<(), object_store::Error>(())
        };
        copy.await.map_err(|e| Error::from(e).context(format!("copying {folder}")))?;
        write_meta(self.target, block).await?;
        Ok(Some(block.clone()))
    }

    /// Writes spans that are in no block yet as the block `id`. Result, cost and errors: see
    /// [`block`](Self::block).
    pub async fn spans(
        &self,
        set: SpanSet,
        tenant: &TenantId,
        id: BlockId,
    ) -> Result<Option<BlockMeta>> {
        let objects =
            computed(move || write_block(&OrderedSpans::of(set, ColumnPolicy::BLOCK))).await?;
        // First write a block in Skein's own format to memory, because only such blocks can be
        // converted.
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let block = put_block(&*store, tenant, id, objects).await?;
        self.block(&store, &Arc::new(block), &Ranges::default()).await
    }
}

/// Encodes `traces` of `block`, which ascend by id. `groups` has all row groups of the block.
fn rewrite(
    block: &OpenBlock,
    groups: &[RecordBatch],
    traces: Vec<(u128, Range<usize>)>,
) -> Result<TempoObjects> {
    let index = block.index();
    let mut writer = TempoWriter::new()?;
    for (id, rows) in traces {
        let group = index.row_groups.partition_point(|group| rows_of(group).end <= rows.start);
        let first = rows_of(&index.row_groups[group]).start;
        let mut trace = TraceAssembler::default();
        trace.add(
            &groups[group],
            rows.start - first..rows.end - first,
            block.schema(),
            &index.resources,
            &index.scopes,
        )?;
        writer.add(TraceId(id.to_be_bytes()), &trace.finish())?;
    }
    writer.finish()
}
