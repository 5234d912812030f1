//! Writes blocks for a Grafana Tempo, so that traces can go back to one.

use std::sync::Arc;

use arrow::record_batch::RecordBatch;
use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt, memory::InMemory};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_blocks::{
    native::{
        put::put_objects,
        reader::BlockReader,
        writer::{rows_of, write_block},
    },
    tempo::writer::{TempoObjects, TempoWriter},
};
use skein_catalog::{
    BlockMeta,
    meta::{
        COMPACTED_META_NAME, DATA_NAME, INDEX_NAME, META_NAME, block_path, bloom_name, write_meta,
    },
    ranges::Ranges,
};
use skein_spans::{
    BlockId, TraceId, gather::OrderedSpans, otlp::assemble::TraceAssembler, schema::ColumnPolicy,
    set::SpanSet,
};

/// Writes the spans of a block to `target` in the format vParquet4, under the same id. A block that
/// a Tempo wrote is copied as it is. Returns the meta of the written block. `replication_factor` is
/// that of the new meta. Cost: the block is in memory as columns, and then as a file. Errors: those
/// of the stores, and `Data`.
pub async fn export_block(
    store: &Arc<dyn ObjectStore>,
    block: &Arc<BlockMeta>,
    target: &dyn ObjectStore,
    replication_factor: u32,
) -> Result<BlockMeta> {
    export_visible(store, block, Ranges::default(), target, replication_factor).await
}

/// Works like [`export_block`] for a settled block, and leaves out the traces in its `hidden` rows,
/// which patches have. At least one row must be visible.
pub async fn export_visible(
    store: &Arc<dyn ObjectStore>,
    block: &Arc<BlockMeta>,
    hidden: Ranges,
    target: &dyn ObjectStore,
    replication_factor: u32,
) -> Result<BlockMeta> {
    if block.tempo.is_some() {
        copy_objects(&**store, block, target).await?;
        write_meta(target, block).await?;
        return Ok((**block).clone());
    }
    let reader = BlockReader::open(store.clone(), block.clone()).await?;
    let (columns, events) = (reader.schema().columns(), reader.schema().event_columns());
    let mut groups = Vec::new();
    for group in 0..reader.index().row_groups.len() {
        groups.push(reader.read(group, &columns, &events, None).await?.0);
    }
    let (traces, mut visible) = (&reader.index().traces, (**block).clone());
    for rows in traces.ids().iter().filter_map(|&id| traces.rows_of(id)) {
        if hidden.contains(rows.start as u64) {
            visible.total_traces = visible.total_traces.saturating_sub(1);
            visible.total_spans = visible.total_spans.saturating_sub(rows.len() as u64);
        }
    }
    let objects = tokio::task::spawn_blocking(move || rewrite(&reader, &groups, &hidden))
        .await
        .map_err(|e| Error::internal("exporting a block").with_source(e))??;
    let meta = objects.meta(&visible, replication_factor);
    let blooms = objects.blooms.into_iter().enumerate();
    let blooms = blooms.map(|(shard, bytes)| (bloom_name(shard as u32), bytes));
    let all = [(DATA_NAME.to_owned(), objects.data), (INDEX_NAME.to_owned(), objects.index)];
    for (name, bytes) in all.into_iter().chain(blooms) {
        let path = meta.object_path(&name);
        let written = target.put(&path, bytes.into()).await;
        written.map_err(|e| Error::from(e).context(format!("writing {path}")))?;
    }
    write_meta(target, &meta).await?;
    Ok(meta)
}

/// Writes spans that are in no block yet to `target` as the block `id`, in the format vParquet4.
/// There must be at least one span. Returns the meta of the written block. Cost and errors: see
/// [`export_block`].
pub async fn export_spans(
    set: SpanSet,
    tenant: &TenantId,
    id: BlockId,
    target: &dyn ObjectStore,
    replication_factor: u32,
) -> Result<BlockMeta> {
    let encode = move || write_block(&OrderedSpans::of(set, ColumnPolicy::BLOCK));
    let objects = tokio::task::spawn_blocking(encode)
        .await
        .map_err(|e| Error::internal("exporting spans").with_source(e))??;
    // First write a block in Skein's own format to memory, because only such blocks can be
    // converted.
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let block = put_objects(&*store, tenant, id, objects).await?;
    export_block(&store, &Arc::new(block), target, replication_factor).await
}

/// Encodes the visible spans of `block` in the format vParquet4. `groups` has all its row groups.
fn rewrite(block: &BlockReader, groups: &[RecordBatch], hidden: &Ranges) -> Result<TempoObjects> {
    let index = block.index();
    let mut writer = TempoWriter::new()?;
    for &id in index.traces.ids() {
        let rows = index.traces.rows_of(id).unwrap_or_default();
        if hidden.contains(rows.start as u64) {
            continue;
        }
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

/// Copies all objects of a block except its metas.
async fn copy_objects(
    store: &dyn ObjectStore,
    block: &BlockMeta,
    target: &dyn ObjectStore,
) -> Result<()> {
    let folder = block_path(&block.tenant, block.id);
    let doing = || format!("copying {folder}");
    let copy = async {
        let objects: Vec<_> = store.list(Some(&folder)).try_collect().await?;
        for object in objects {
            if !matches!(object.location.filename(), Some(META_NAME | COMPACTED_META_NAME)) {
                let bytes = store.get(&object.location).await?.bytes().await?;
                target.put(&object.location, bytes.into()).await?;
            }
        }
        Ok::<(), object_store::Error>(())
    };
    copy.await.map_err(|e| Error::from(e).context(doing()))
}
