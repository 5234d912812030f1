//! Opens and reads the blocks of a job, and records which of them are corrupt.

use std::{collections::HashMap, ops::Range, sync::Arc};

use arrow::{array::BooleanBufferBuilder, buffer::BooleanBuffer};
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use object_store::{ObjectStore, ObjectStoreExt};
use parking_lot::Mutex;
use skein_base::{
    error::{Error, ErrorKind, Result},
    stop::spawned,
    tenant::TenantId,
};
use skein_blocks::{column_cache::ColumnCache, native::writer::rows_of, open_block::OpenBlock};
use skein_catalog::{
    Attempt, BlockMeta, Catalog,
    meta::{DATA_NAME, INDEX_NAME},
    ranges::Ranges,
};
use skein_source::SourceRef;
use skein_spans::BlockId;
use skein_store::corruption;

/// The number of blocks that are opened at the same time.
pub(super) const OPENS_AT_ONCE: usize = 8;

/// The access of one job to blocks. Its inputs stay open. Of the others, only the first stay open:
/// an indexing job may need thousands.
pub(super) struct BlockReads {
    store: Arc<dyn ObjectStore>,
    catalog: Arc<Catalog>,
    /// The row groups of a block share the pages of its heap, and would each decompress them again.
    pages: ColumnCache,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    open: HashMap<BlockId, SourceRef>,
    /// The memory that is left for open blocks that are no inputs.
    room_bytes: u64,
    corrupt: HashMap<BlockId, String>,
}

/// Some rows of a row group.
#[derive(Debug, Clone)]
pub(super) struct GroupRows {
    /// The position of the block among those that are read.
    pub(super) block: usize,
    pub(super) source: SourceRef,
    pub(super) group: usize,
    /// The rows, ascending and counted from the start of the row group.
    pub(super) rows: Vec<Range<usize>>,
}

impl BlockReads {
    /// `room_bytes` is the memory for open blocks that are no inputs, and `page_bytes` that for heap pages.
    pub(super) fn new(
        store: Arc<dyn ObjectStore>,
        catalog: Arc<Catalog>,
        room_bytes: u64,
        page_bytes: u64,
    ) -> Self {
        let pages = ColumnCache::new(page_bytes);
        Self { store, catalog, pages, state: State { room_bytes, ..State::default() }.into() }
    }

    /// Opens an input, whose memory the caller has planned for. Errors: see [`Self::open`].
    pub(super) async fn open_input(self: Arc<Self>, meta: Arc<BlockMeta>) -> Result<SourceRef> {
        self.open_as(meta, true).await
    }

    /// Opens a block, unless it is open. Errors: those of the store; `Data`.
    pub(super) async fn open(self: Arc<Self>, meta: Arc<BlockMeta>) -> Result<SourceRef> {
        self.open_as(meta, false).await
    }

    async fn open_as(&self, meta: Arc<BlockMeta>, is_input: bool) -> Result<SourceRef> {
        if let Some(source) = self.state.lock().open.get(&meta.id) {
            return Ok(source.clone());
        }
        let opened = spawned(OpenBlock::open(self.store.clone(), meta.clone())).await;
        let block = match self.checked(&meta, opened.and_then(agreeing_with_meta)).await? {
            OpenBlock::Native(block) => OpenBlock::Native(block.keeping_pages(&self.pages)),
            tempo @ OpenBlock::Tempo(_) => tempo,
        };
        let bytes = if is_input { 0 } else { block.memory_bytes() as u64 };
        let source: SourceRef = Arc::new(block);
        let mut state = self.state.lock();
        if bytes <= state.room_bytes {
            state.room_bytes -= bytes;
            state.open.insert(meta.id, source.clone());
        }
        Ok(source)
    }

    /// Returns `result`, which comes from reading the block `meta`. Records the damage that an error
    /// shows.
    pub(super) async fn checked<T>(&self, meta: &BlockMeta, result: Result<T>) -> Result<T> {
        let error = match result {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let is_damage = match error.kind() {
            _ if error.is_damage() => true,
            ErrorKind::Unavailable | ErrorKind::StoreDenied => {
                Box::pin(self.is_at_fault(meta)).await
            }
            _ => false,
        };
        if is_damage {
            self.add_damage(&meta.tenant, meta.id, &error);
        }
        Err(error)
    }

    /// Returns true if a failed read of a block is not due to an outage.
    async fn is_at_fault(&self, meta: &BlockMeta) -> bool {
        // Stores refuse a range beyond the end of a shortened file like any failed request.
        let found = self.store.head(&meta.object_path(DATA_NAME)).await;
        if found.is_ok_and(|object| object.size != meta.data_bytes) {
            return true;
        }
        for name in [INDEX_NAME, DATA_NAME] {
            let (path, error) =
                (meta.object_path(name), Error::unavailable("a job failed to read it"));
            if corruption::diagnose(&*self.store, &path, None, error).await.is_damage() {
                return true;
            }
        }
        false
    }

    pub(super) fn add_damage(&self, tenant: &TenantId, block: BlockId, error: &Error) {
        self.close(&[block]);
        self.state.lock().corrupt.insert(block, error.to_string());
        self.catalog.add_unreadable(tenant, block, Attempt::Merge, error.to_string());
    }

    pub(super) fn is_corrupt(&self, block: BlockId) -> bool {
        self.state.lock().corrupt.contains_key(&block)
    }

    pub(super) fn corrupt_count(&self) -> usize {
        self.state.lock().corrupt.len()
    }

    /// Returns those of `blocks` that are corrupt, each with the reason.
    pub(super) fn damage_among(&self, blocks: &[BlockId]) -> Vec<(BlockId, String)> {
        let state = self.state.lock();
        blocks.iter().filter_map(|id| Some((*id, state.corrupt.get(id)?.clone()))).collect()
    }

    /// Returns all corrupt blocks, each with the reason.
    pub(super) fn damage(&self) -> Vec<(BlockId, String)> {
        let mut all: Vec<_> = self.state.lock().corrupt.clone().into_iter().collect();
        all.sort();
        all
    }

    pub(super) fn close(&self, blocks: &[BlockId]) {
        let mut state = self.state.lock();
        for id in blocks {
            state.open.remove(id);
        }
    }

    /// Closes blocks that are deleted, and forgets their damage.
    pub(super) fn forget(&self, blocks: &[BlockId]) {
        self.close(blocks);
        self.state.lock().corrupt.retain(|id, _| !blocks.contains(id));
    }

    /// Calls `read` for each row group that has some of the `wanted` rows, and returns the results
    /// in order. Each call is a task of its own, so `at_once` of them go on while the caller works.
    pub(super) fn row_groups<T, F>(
        self: &Arc<Self>,
        wanted: Vec<(Arc<BlockMeta>, Ranges)>,
        at_once: usize,
        read: impl Fn(GroupRows) -> F + Send + 'static,
    ) -> BoxStream<'static, Result<(GroupRows, T)>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let (opening, reading) = (self.clone(), self.clone());
        let of_block = move |(block, (meta, rows)): (usize, (Arc<BlockMeta>, Ranges))| {
            let reads = opening.clone();
            spawned(async move {
                let source = reads.open(meta.clone()).await?;
                let groups = groups_with(block, &source, &rows);
                let own: Vec<Result<_>> =
                    groups.into_iter().map(|group| Ok((meta.clone(), group))).collect();
                Ok(stream::iter(own))
            })
        };
        let of_group = move |(meta, group): (Arc<BlockMeta>, GroupRows)| {
            let (reads, result) = (reading.clone(), read(group.clone()));
            spawned(async move { Ok((group, reads.checked(&meta, result.await).await?)) })
        };
        let blocks = stream::iter(wanted.into_iter().enumerate()).map(of_block);
        blocks.buffered(OPENS_AT_ONCE).try_flatten().map_ok(of_group).try_buffered(at_once).boxed()
    }
}

/// Checks the numbers on which postings and hidden rows rely. Errors: `Data`.
fn agreeing_with_meta(block: OpenBlock) -> Result<OpenBlock> {
    let (meta, groups) = (block.meta(), &block.index().row_groups);
    let spans: u64 = groups.iter().map(|group| u64::from(group.rows)).sum();
    if (spans, groups.len()) != (meta.total_spans, meta.row_groups as usize) {
        return Err(Error::data(format!(
            "block {} of tenant {} has {spans} spans in {} row groups, but its meta says {} in {}",
            meta.id,
            meta.tenant,
            groups.len(),
            meta.total_spans,
            meta.row_groups
        )));
    }
    Ok(block)
}

/// Divides `rows` of a block by its row groups.
pub(super) fn groups_with(block: usize, source: &SourceRef, rows: &Ranges) -> Vec<GroupRows> {
    let of_group = |group: usize| {
        let rows = rows_in_group(source, group, rows);
        (!rows.is_empty()).then(|| GroupRows { block, source: source.clone(), group, rows })
    };
    (0..source.row_groups().len()).filter_map(of_group).collect()
}

/// Returns those `rows` of a block that lie in a row group, counted from the start of this.
pub(super) fn rows_in_group(source: &SourceRef, group: usize, rows: &Ranges) -> Vec<Range<usize>> {
    let all = rows_of(&source.row_groups()[group]);
    let from = rows.ranges().partition_point(|rows| rows.end as usize <= all.start);
    let own = rows.ranges()[from..].iter().take_while(|rows| (rows.start as usize) < all.end);
    let within = |row: u64| (row as usize).clamp(all.start, all.end) - all.start;
    own.map(|rows| within(rows.start)..within(rows.end)).collect()
}

/// Returns `length` bits. The bits in `rows` are set.
pub(super) fn bits_of(rows: &[Range<usize>], length: usize) -> BooleanBuffer {
    let mut bits = BooleanBufferBuilder::new(length);
    for range in rows {
        bits.append_n(range.start - bits.len(), false);
        bits.append_n(range.len(), true);
    }
    bits.append_n(length - bits.len(), false);
    bits.finish()
}
