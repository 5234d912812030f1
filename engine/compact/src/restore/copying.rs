//! Writes the copy of one block or index segment.

use std::{collections::BTreeMap, sync::Arc};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, WriteMultipart, path::Path};
use skein_base::error::{Error, Result};
use skein_blocks::open_block::OpenBlock;
use skein_catalog::{
    BlockMeta,
    manifest::{IndexSegment, Totals},
    meta::{DATA_NAME, block_path},
    ranges::Ranges,
    segment::{Blocks, IndexSegments, IndexedBlock, SegmentWriter, segment_path},
};
use skein_spans::BlockId;

use super::{
    Context, Side,
    downloads::{self, PART_BYTES, REQUESTS_AT_ONCE, content_of},
    verdicts::verify_stored,
};
use crate::jobs::filtering::{copy_rows, write_error};

/// The memory for rewriting a block, as a multiple of its unpacked size.
const REWRITE_FACTOR: u64 = 3;

/// Writes some rows of a block as the block `id`. Cost: these rows are in memory.
pub(super) async fn rewrite(
    context: &Context,
    side: Side,
    original: &Arc<BlockMeta>,
    rows: &Ranges,
    id: BlockId,
) -> Result<BlockMeta> {
    let work_bytes = original.unpacked_bytes.unwrap_or(u64::MAX).saturating_mul(REWRITE_FACTOR);
    let download = downloads::block(context, side, original, work_bytes).await?;
    let block = OpenBlock::open(download.store.clone(), original.clone()).await?;
    copy_rows(&*context.store, original, &block, rows, id).await
}

fn path_in(directory: &Path, object: &ObjectMeta) -> Path {
    directory.clone().join(object.location.filename().unwrap_or_default())
}

/// Copies the data, the index and the bloom filters of a block of the source to the block `id`, and
/// returns their size. Writes nothing if the block is corrupt. Errors: `Data`, and those of the stores.
pub(super) async fn copy(context: &Context, original: &BlockMeta, id: BlockId) -> Result<u64> {
    let download = downloads::block(context, Side::Source, original, 0).await?;
    // The plan under the lock may open the block.
    if context.backup.is_some() && original.data_bytes <= downloads::SMALL_BLOCK_BYTES {
        context.downloads.cache(original.id, &download);
    }
    let objects = content_of(&download.store, &block_path(&context.tenant, original.id)).await?;
    let directory = block_path(&context.tenant, id);
    // The data comes last, so a directory that has it is complete.
    for is_data in [false, true] {
        let mut uploads = Vec::new();
        for object in &objects {
            if is_data == (object.location.filename() == Some(DATA_NAME)) {
                let to = path_in(&directory, object);
                uploads.push(upload(context, &*download.store, object, to).boxed());
            }
        }
        let uploaded = stream::iter(uploads).buffered(REQUESTS_AT_ONCE).try_collect::<()>().await;
        uploaded.map_err(|error| write_error(&context.tenant, id, error.into()))?;
    }
    Ok(objects.iter().map(|object| object.size).sum())
}

/// Has the store copy one of its own blocks, which needs no upload and on a disk no space. Returns the
/// size. Errors: the store cannot copy or has not finished, or the copy is corrupt.
pub(super) async fn copy_on_server(
    context: &Context,
    original: &BlockMeta,
    copy: &BlockMeta,
) -> Result<u64> {
    let (store, directory) = (&context.store, block_path(&context.tenant, copy.id));
    let objects = content_of(store, &block_path(&context.tenant, original.id)).await?;
    for object in &objects {
        let to = path_in(&directory, object);
        store.copy(&object.location, &to).await?;
        // Azure copies asynchronously, and shows an empty object meanwhile. That is no corruption.
        if store.head(&to).await?.size != object.size {
            return Err(Error::unavailable(format!("the copy to {to} is pending")));
        }
    }
    verify_stored(context, Side::Target, copy).await?;
    Ok(objects.iter().map(|object| object.size).sum())
}

async fn upload(
    context: &Context,
    source: &dyn ObjectStore,
    object: &ObjectMeta,
    to: Path,
) -> object_store::Result<()> {
    let (target, from, size) = (&context.store, &object.location, object.size);
    if context.downloads.fits(size) {
        let bytes = source.get(from).await?.bytes().await?;
        return target.put(&to, bytes.into()).await.map(drop);
    }
    let mut upload =
        WriteMultipart::new_with_chunk_size(target.put_multipart(&to).await?, PART_BYTES as usize);
    for start in (0..size).step_by(PART_BYTES as usize) {
        let part = async {
            upload.put(source.get_range(from, start..size.min(start + PART_BYTES)).await?);
            upload.wait_for_capacity(REQUESTS_AT_ONCE).await
        };
        if let Err(error) = part.await {
            drop(upload.abort().await);
            return Err(error);
        }
    }
    upload.finish().await.map(drop)
}

/// Copies a segment of the source under a new id. `metas` has the new meta of each block that was copied,
/// by serial. The sections keep their places, and a new section `blocks` follows them. Errors: those
/// of the stores, `Data`.
pub(super) async fn copy_segment(
    context: &Context,
    segment: &IndexSegment,
    metas: &BTreeMap<u64, Arc<BlockMeta>>,
) -> Result<IndexSegment> {
    let download = downloads::segment(context, segment).await?;
    let (source, tenant, id) = (&download.store, &context.tenant, BlockId::random());
    let (path, mut totals) = (segment_path(tenant, segment.id), segment.totals);
    let old = IndexSegments::new(source.clone(), 0).blocks(tenant, segment).await?;
    let mut blocks = Blocks::clone(&old);
    for block in &mut blocks.blocks {
        if let Some(meta) =
            metas.get(&block.serial).filter(|_| !segment.dropped.contains(block.serial))
        {
            totals = totals.minus(Totals::of(&block.meta)).plus(Totals::of(meta));
            *block = Arc::new(IndexedBlock { meta: meta.clone(), ..IndexedBlock::clone(block) });
        }
    }
    let mut out = SegmentWriter::new(context.store.clone(), tenant, id);
    let size = source.head(&path).await?.size;
    for start in (0..size).step_by(PART_BYTES as usize) {
        out.append(&source.get_range(&path, start..size.min(start + PART_BYTES)).await?);
        out.drain().await?;
    }
    let copy =
        IndexSegment { id, totals, blocks: out.append(&blocks.encode()?), ..segment.clone() };
    // No job has made this segment, so its report is empty.
    out.finish(b"{}").await?;
    Ok(copy)
}
