//! Writes the objects of a block to the store, all except `meta.json`. The caller writes
//! `meta.json` last, because a folder counts as a block from then on.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::{ObjectStore, ObjectStoreExt, PutPayload};

use super::{reader::TAIL_BYTES, writer::BlockObjects};
use crate::{
    catalog::meta::{BlockMeta, DATA_NAME, INDEX_NAME, bloom_name},
    error::{Error, Result},
    spans::BlockId,
    tenant::TenantId,
};

/// The number of objects that are written at the same time.
const PUTS_AT_ONCE: usize = 4;

/// A block of at most this size is small. In a bucket, its requests cost more than its bytes. So its
/// data file also has a copy of the index, and queries fetch this file whole. Its meta has a copy of
/// the bloom filter.
pub const SMALL_BLOCK_BYTES: u64 = 256 << 10;

/// The largest bloom filter that is copied into a meta, enough for some 800 traces. Every process
/// reads all metas when it starts, and keeps them in memory.
const BLOOM_COPY_BYTES_MAX: usize = 1100;

/// Writes every object except `meta.json`. Returns the block's meta; the caller fills in its
/// creation time, log ranges and level. Errors: those of the store.
pub async fn put_block(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
    mut objects: BlockObjects,
) -> Result<BlockMeta> {
    let mut meta = BlockMeta::new(id, tenant.clone());
    if let Some(data) = with_index_copy(&objects) {
        objects.data = data;
        meta.index_copy_bytes = objects.index.len() as u32;
        if let [bloom] = objects.blooms.as_slice()
            && bloom.len() <= BLOOM_COPY_BYTES_MAX
        {
            meta.bloom_copy = Some(Bytes::copy_from_slice(bloom));
        }
    }
    meta.min_start_unix_nano = objects.start_unix_nano;
    meta.max_end_unix_nano = objects.end_unix_nano.max(objects.start_unix_nano);
    meta.total_traces = objects.traces as u64;
    meta.total_spans = objects.spans as u64;
    meta.data_bytes = objects.data.len() as u64;
    meta.footer_bytes = objects.footer_bytes as u32;
    meta.row_groups = objects.row_groups as u32;
    meta.bloom_shards = objects.blooms.len() as u32;
    let blooms = objects
        .blooms
        .into_iter()
        .enumerate()
        .map(|(shard, bytes)| (bloom_name(shard as u32), bytes));
    let all: Vec<(String, Bytes)> =
        [(DATA_NAME.to_owned(), objects.data), (INDEX_NAME.to_owned(), objects.index)]
            .into_iter()
            .chain(blooms)
            .collect();
    let puts = all.into_iter().map(|(name, bytes)| {
        let path = meta.object_path(&name);
        async move {
            store
                .put(&path, PutPayload::from(bytes))
                .await
                .map_err(|e| Error::from(e).context(format!("writing {path}")))
        }
    });
    stream::iter(puts).buffer_unordered(PUTS_AT_ONCE).try_collect::<Vec<_>>().await?;
    Ok(meta)
}

/// Returns the data file with a copy of the index before its footer, or None if the block is not
/// small. Readers of Parquet skip the copy, because the footer does not point to it. The object
/// `index` is still written, because earlier versions do not read the copy.
fn with_index_copy(objects: &BlockObjects) -> Option<Bytes> {
    let BlockObjects { data, index, footer_bytes, .. } = objects;
    if (data.len() + index.len()) as u64 > SMALL_BLOCK_BYTES {
        return None;
    }
    let footer_start = data.len().checked_sub(footer_bytes + TAIL_BYTES as usize)?;
    let (columns, footer) = data.split_at(footer_start);
    Some([columns, index, footer].concat().into())
}
