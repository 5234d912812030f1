//! Verifies and copies blocks and index segments. A copy has no `meta.json`, so no query sees it yet.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

use arrow::{
    array::{Array, ArrayRef, BooleanArray, Int32Array, Int64Array},
    compute::filter_record_batch,
    datatypes::FieldRef,
    record_batch::RecordBatch,
};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectStore, ObjectStoreExt, WriteMultipart, path::Path};
use skein_base::error::{Error, Result};
use skein_blocks::open_block::OpenBlock;
use skein_catalog::{
    BlockMeta,
    manifest::{IndexSegment, Totals},
    meta::{DATA_NAME, block_path, never_changes},
    ranges::Ranges,
    segment::{Blocks, IndexSegments, IndexedBlock, SegmentWriter, segment_path},
};
use skein_spans::{
    BlockId,
    builder::SpanBuilder,
    read::{ints, small_ints},
};

use super::{Context, Side, count, is_corruption};
use crate::{
    merger::{discard, span_bytes, write_spans},
    verify::{verify_block, verify_segment},
};

/// The number of blocks that are verified or copied at the same time.
const BLOCKS_AT_ONCE: usize = 4;
/// Larger objects are copied in parts of this size.
const PART_BYTES: usize = 8 << 20;
const PARTS_AT_ONCE: usize = 2;
const PARENT_ID: &str = "parent_span_id";
const PARENT_DISTANCE: &str = "parent_distance";

/// A block that a restore writes.
#[derive(Debug, Clone)]
pub(super) struct Addition {
    pub(super) side: Side,
    pub(super) meta: Arc<BlockMeta>,
    /// The rows that are written to a new block. None copies the files as they are.
    pub(super) rows: Option<Ranges>,
    /// True if the copy may have the id of the original.
    pub(super) keeps_id: bool,
}

impl Addition {
    fn key(&self) -> Key {
        let rows = self.rows.clone().map(Vec::from);
        (self.meta.id, self.side, self.keeps_id, rows)
    }

    /// Estimates the size of the copy.
    pub(super) fn bytes(&self) -> u64 {
        let (all, spans) = (self.meta.data_bytes, self.meta.total_spans.max(1));
        self.rows.as_ref().map_or(all, |rows| all.saturating_mul(count(rows)) / spans)
    }
}

type Key = (BlockId, Side, bool, Option<Vec<(u64, u64)>>);

/// The work that a second plan need not repeat.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The verified blocks and segments, each with the reason if it is corrupt.
    verdicts: BTreeMap<(Side, BlockId), Option<String>>,
    /// The copies that have no meta yet.
    staged: BTreeMap<Key, Arc<BlockMeta>>,
    /// True after the store itself was verified.
    pub(super) has_checked_target: bool,
    /// The indexed blocks of the store whose `meta.json` is corrupt or missing.
    pub(super) corrupt_metas: BTreeSet<BlockId>,
    /// The blocks of the source that a plan needed, and that were deleted before they were copied.
    pub(super) deleted: BTreeSet<BlockId>,
}

fn verdict<T>(verified: Result<T>) -> Result<Option<String>> {
    match verified {
        Ok(_) => Ok(None),
        Err(error) if is_corruption(&error) => Ok(Some(error.to_string())),
        Err(error) => Err(error),
    }
}

impl Copies {
    /// Returns the reason if a block or segment was found corrupt.
    pub(super) fn corruption(&self, side: Side, id: BlockId) -> Option<&str> {
        self.verdicts.get(&(side, id))?.as_deref()
    }

    pub(super) fn note_corrupt(&mut self, side: Side, id: BlockId, error: &Error) {
        self.verdicts.entry((side, id)).or_default().get_or_insert_with(|| error.to_string());
    }

    /// Returns true if a block or segment of the source was found corrupt.
    pub(super) fn has_corrupt_source(&self) -> bool {
        self.verdicts.iter().any(|((side, _), reason)| *side == Side::Source && reason.is_some())
    }

    /// Verifies the blocks that were not verified before. Errors: those of the store.
    pub(super) async fn verify(
        &mut self,
        context: &Context,
        side: Side,
        metas: &[Arc<BlockMeta>],
        step: Option<&'static str>,
    ) -> Result<()> {
        let mut checks = Vec::new();
        for meta in metas.iter().filter(|meta| !self.verdicts.contains_key(&(side, meta.id))) {
            let check = verify_block(context.store_of(side), meta);
            checks.push(check.map(move |result| (meta.id, verdict(result))).boxed());
        }
        let (total, mut done) = (checks.len() as u64, 0);
        let mut results = stream::iter(checks).buffered(BLOCKS_AT_ONCE);
        while let Some((id, result)) = results.next().await {
            self.verdicts.insert((side, id), result?);
            done += 1;
            step.into_iter().for_each(|step| (context.progress)(step, done, total));
        }
        Ok(())
    }

    /// Returns true if a block is sound. Errors: those of the store.
    pub(super) async fn is_sound(
        &mut self,
        context: &Context,
        side: Side,
        meta: &Arc<BlockMeta>,
    ) -> Result<bool> {
        self.verify(context, side, std::slice::from_ref(meta), None).await?;
        Ok(self.corruption(side, meta.id).is_none())
    }

    /// Returns true if a segment is sound. Errors: those of the store.
    pub(super) async fn is_segment_sound(
        &mut self,
        context: &Context,
        side: Side,
        segment: &IndexSegment,
    ) -> Result<bool> {
        if let Entry::Vacant(entry) = self.verdicts.entry((side, segment.id)) {
            let result = verify_segment(context.store_of(side), &context.tenant, segment).await;
            entry.insert(verdict(result)?);
        }
        Ok(self.corruption(side, segment.id).is_none())
    }

    /// Overwrites the files of a block with those of the backup. Errors: those of the stores, `Data`.
    pub(super) async fn repair(&mut self, context: &Context, meta: &BlockMeta) -> Result<()> {
        copy_files(context, meta, meta.id).await?;
        verify_block(&context.store, meta).await?;
        self.verdicts.insert((Side::Target, meta.id), None);
        Ok(())
    }

    /// Writes the copies that do not exist yet, and returns the metas of all. `done` and `total` are for
    /// the progress. Errors: those of the stores, `Data`.
    pub(super) async fn stage(
        &mut self,
        context: &Context,
        additions: &[Addition],
        (done, total): (usize, usize),
    ) -> Result<Vec<Arc<BlockMeta>>> {
        let (mut metas, mut rest) = (Vec::new(), additions);
        while !rest.is_empty() {
            // A block that is written anew is in memory, so it has no company.
            let whole = rest.iter().take(BLOCKS_AT_ONCE).take_while(|it| it.rows.is_none()).count();
            let (batch, later) = rest.split_at(whole.max(1));
            let mut copying = Vec::new();
            for addition in batch {
                let staged = self.staged.get(&addition.key()).cloned();
                copying.push(stage_one(context, addition, staged).boxed());
            }
            let mut failures = Vec::new();
            for (addition, copy) in batch.iter().zip(futures::future::join_all(copying).await) {
                match copy {
                    Ok(copy) => {
                        self.staged.insert(addition.key(), copy.clone());
                        metas.push(copy);
                    }
                    Err(error) => failures.push((addition, error)),
                }
            }
            for (Addition { side, meta, .. }, error) in &failures {
                if *side == Side::Source && is_corruption(error) && context.is_deleted(meta).await?
                {
                    self.note_corrupt(Side::Source, meta.id, error);
                    self.deleted.insert(meta.id);
                }
            }
            if let Some((_, error)) = failures.into_iter().next() {
                return Err(error);
            }
            (context.progress)("copying", (done + metas.len()) as u64, total as u64);
            rest = later;
        }
        Ok(metas)
    }

    /// Records that these copies are, or may be, in use.
    pub(super) fn keep(&mut self, metas: &[Arc<BlockMeta>]) {
        let ids: BTreeSet<BlockId> = metas.iter().map(|meta| meta.id).collect();
        self.staged.retain(|_, meta| !ids.contains(&meta.id));
    }

    /// Deletes the other copies.
    pub(super) async fn discard(&mut self, context: &Context) {
        for meta in std::mem::take(&mut self.staged).into_values() {
            discard(&*context.store, &context.tenant, meta.id).await;
        }
    }
}

async fn stage_one(
    context: &Context,
    addition: &Addition,
    staged: Option<Arc<BlockMeta>>,
) -> Result<Arc<BlockMeta>> {
    // The scheduler deletes a directory that lacks its meta for too long.
    if let Some(staged) = staged
        && context.store.head(&staged.object_path(DATA_NAME)).await.is_ok()
    {
        return Ok(staged);
    }
    let (original, keeps_id) = (&addition.meta, addition.keeps_id && addition.rows.is_none());
    let id = if keeps_id { original.id } else { BlockId::random() };
    let written = match &addition.rows {
        Some(rows) => rewrite(context, addition.side, original, rows, id).await,
        None => copy(context, original, id).await,
    };
    if written.is_err() {
        discard(&*context.store, &context.tenant, id).await;
    }
    // The blocks that the original has replaced may be restored too, or be live in the store.
    Ok(Arc::new(BlockMeta { replaces: Vec::new(), part_of: None, ..written? }))
}

async fn copy(context: &Context, original: &BlockMeta, id: BlockId) -> Result<BlockMeta> {
    let copy = BlockMeta { id, ..original.clone() };
    copy_files(context, original, id).await?;
    verify_block(&context.store, &copy).await?;
    Ok(copy)
}

/// Writes some rows of a block as the block `id`. Cost: these rows are in memory.
async fn rewrite(
    context: &Context,
    side: Side,
    original: &Arc<BlockMeta>,
    rows: &Ranges,
    id: BlockId,
) -> Result<BlockMeta> {
    let block = OpenBlock::open(context.store_of(side).clone(), original.clone()).await?;
    let (index, schema) = (block.index(), block.schema());
    let (columns, events, mut builder) =
        (schema.columns(), schema.event_columns(), SpanBuilder::default());
    for (number, group) in index.row_groups.iter().enumerate() {
        let first = u64::from(group.first_row);
        if !rows.overlaps(&(first..first + u64::from(group.rows))) {
            continue;
        }
        let (batch, _) = block.read(number, &columns, &events, None).await?;
        builder.append_batch(
            &selected(&batch, rows, first)?,
            schema,
            &index.resources,
            &index.scopes,
        )?;
    }
    let bytes = span_bytes(&block).saturating_mul(count(rows)) / block.meta().total_spans.max(1);
    let written = write_spans(&*context.store, &context.tenant, id, builder, Some(bytes)).await?;
    Ok(BlockMeta {
        created_unix_nano: original.created_unix_nano,
        compaction_level: original.compaction_level,
        replication_factor: 1,
        wal: original.wal.clone(),
        downsampled: original.downsampled,
        ..written
    })
}

/// Returns `rows` of a row group that begins with the row `first`. They need not be whole traces, so
/// each row names its parent by id instead of by distance.
fn selected(batch: &RecordBatch, rows: &Ranges, first: u64) -> Result<RecordBatch> {
    let (ids, outside) = (ints(batch, "span_id")?, ints(batch, PARENT_ID)?);
    let distances = small_ints(batch, PARENT_DISTANCE)?;
    let parent = |row: usize| match usize::try_from(distances.value(row)) {
        Ok(distance) if (1..=row).contains(&distance) => Some(ids.value(row - distance)),
        _ => outside.is_valid(row).then(|| outside.value(row)),
    };
    let parents: ArrayRef = Arc::new((0..batch.num_rows()).map(parent).collect::<Int64Array>());
    let none: ArrayRef = Arc::new(Int32Array::from(vec![0; batch.num_rows()]));
    let column = |(field, old): (&FieldRef, &ArrayRef)| match field.name().as_str() {
        PARENT_ID => parents.clone(),
        PARENT_DISTANCE => none.clone(),
        _ => old.clone(),
    };
    let columns = batch.schema_ref().fields().iter().zip(batch.columns()).map(column).collect();
    let wanted: Vec<bool> =
        (0..batch.num_rows() as u64).map(|it| rows.contains(first + it)).collect();
    let whole = RecordBatch::try_new(batch.schema(), columns)?;
    Ok(filter_record_batch(&whole, &BooleanArray::from(wanted))?)
}

/// Copies the data, the index and the bloom filters of a block of the source to the block `id`.
async fn copy_files(context: &Context, meta: &BlockMeta, id: BlockId) -> Result<()> {
    let (source, directory) = (context.store_of(Side::Source), block_path(&meta.tenant, meta.id));
    let copying = async {
        let mut objects: Vec<_> = source.list(Some(&directory)).try_collect().await?;
        objects.sort_by(|a, b| a.location.cmp(&b.location));
        for object in objects.iter().filter(|object| never_changes(&object.location)) {
            let name = object.location.filename().unwrap_or_default();
            let to = block_path(&meta.tenant, id).join(name);
            // Within one store a copy moves no bytes, but not every store can do it.
            if context.backup.is_some() || source.copy(&object.location, &to).await.is_err() {
                copy_object(&**source, &object.location, &*context.store, &to).await?;
            }
        }
        Ok::<(), object_store::Error>(())
    };
    copying.await.map_err(|e| Error::from(e).context(format!("copying {directory}")))
}

async fn copy_object(
    source: &dyn ObjectStore,
    from: &Path,
    target: &dyn ObjectStore,
    to: &Path,
) -> object_store::Result<()> {
    let size = source.head(from).await?.size;
    if size <= PART_BYTES as u64 {
        let bytes = source.get(from).await?.bytes().await?;
        return target.put(to, bytes.into()).await.map(drop);
    }
    let mut upload =
        WriteMultipart::new_with_chunk_size(target.put_multipart(to).await?, PART_BYTES);
    for start in (0..size).step_by(PART_BYTES) {
        let part = async {
            upload.put(source.get_range(from, start..size.min(start + PART_BYTES as u64)).await?);
            upload.wait_for_capacity(PARTS_AT_ONCE).await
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
    let (source, tenant, id) = (context.store_of(Side::Source), &context.tenant, BlockId::random());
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
    for start in (0..size).step_by(PART_BYTES) {
        out.append(&source.get_range(&path, start..size.min(start + PART_BYTES as u64)).await?);
        out.drain().await?;
    }
    let copy =
        IndexSegment { id, totals, blocks: out.append(&blocks.encode()?), ..segment.clone() };
    // No job has made this segment, so its report is empty.
    out.finish(b"{}").await?;
    verify_segment(&context.store, tenant, &copy).await?;
    Ok(copy)
}
