//! An open block of any format.

use std::{ops::Range, sync::Arc};

use arrow::record_batch::RecordBatch;
use object_store::{ObjectStore, ObjectStoreExt, memory::InMemory};
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
};
use skein_catalog::meta::{BlockMeta, DATA_NAME};
use skein_spans::{
    TraceId,
    heap::Heap,
    schema::{Column, EventColumn, SpanSchema},
};

use super::{
    column_cache::ColumnCache,
    native::{
        bloom::{self, BloomShard},
        index::BlockIndex,
        reader::{BlockReader, ColumnSize},
    },
    tempo::{
        bloom::{self as tempo_bloom, TempoBloom},
        reader::{TempoBlock, with_repair_advice},
    },
};

/// An open block. Its index and the footer of its data file are in memory, so a query fetches only
/// the columns that it needs. All queries share the open block through a cache.
#[derive(Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "always behind an Arc, and far smaller than its index"
)]
pub enum OpenBlock {
    /// A block of our own format.
    Native(BlockReader),
    /// A block that Grafana Tempo wrote.
    Tempo(TempoBlock),
}

impl From<BlockReader> for OpenBlock {
    fn from(block: BlockReader) -> Self {
        Self::Native(block)
    }
}

impl OpenBlock {
    /// Opens a block. Errors: `Data` if a block with spans is corrupt, otherwise those of the store.
    pub async fn open(store: Arc<dyn ObjectStore>, meta: Arc<BlockMeta>) -> Result<Self> {
        match meta.tempo {
            None => BlockReader::open(store, meta).await.map(Self::Native),
            Some(_) => TempoBlock::open(store, meta).await.map(Self::Tempo),
        }
    }

    /// Opens a small block, and keeps its data in memory. Errors: those of [`open`](Self::open).
    pub async fn open_in_memory(store: Arc<dyn ObjectStore>, meta: Arc<BlockMeta>) -> Result<Self> {
        match meta.tempo {
            None => BlockReader::open_in_memory(store, meta).await.map(Self::Native),
            Some(_) => Self::open(copied(&*store, &meta).await?, meta).await,
        }
    }

    /// Sets [`bytes_per_wait`](Self::bytes_per_wait), which depends on the store of the block.
    pub fn with_bytes_per_wait(self, bytes_per_wait: usize) -> Self {
        match self {
            Self::Native(block) => Self::Native(block.with_bytes_per_wait(bytes_per_wait)),
            Self::Tempo(block) => Self::Tempo(block.with_bytes_per_wait(bytes_per_wait)),
        }
    }

    /// Lets the block keep decoded data in `cache`. Blocks of Grafana Tempo keep their columns, which take
    /// long to decode. Native blocks keep only pages of their heap.
    pub fn keeping_columns(self, cache: &ColumnCache) -> Self {
        match self {
            Self::Native(block) => Self::Native(block.keeping_pages(cache)),
            Self::Tempo(block) => Self::Tempo(block.keeping_columns(cache)),
        }
    }

    /// Returns the number of bytes that the store sends in the time that a request waits for its
    /// answer. So it is faster to read up to this many unneeded bytes than to send another request.
    /// 0 for a store that answers at once, and for a block that was opened in memory.
    pub fn bytes_per_wait(&self) -> usize {
        match self {
            Self::Native(block) => block.bytes_per_wait(),
            Self::Tempo(block) => block.bytes_per_wait(),
        }
    }

    /// If a read has found damage in a Tempo block, returns a description of it. Always None for
    /// blocks of our own format.
    pub fn damage(&self) -> Option<&str> {
        match self {
            Self::Native(_) => None,
            Self::Tempo(block) => block.damage(),
        }
    }

    /// Returns the meta of the block.
    pub fn meta(&self) -> &Arc<BlockMeta> {
        match self {
            Self::Native(block) => block.meta(),
            Self::Tempo(block) => block.meta(),
        }
    }

    /// Returns the columns of the block.
    pub fn schema(&self) -> &SpanSchema {
        match self {
            Self::Native(block) => block.schema(),
            Self::Tempo(block) => block.schema(),
        }
    }

    /// Returns the index of the block.
    pub fn index(&self) -> &BlockIndex {
        match self {
            Self::Native(block) => block.index(),
            Self::Tempo(block) => block.index(),
        }
    }

    /// Keeps `memory` reserved until the block is dropped, unless the block has a reservation.
    pub fn hold(&self, memory: Reservation) {
        let own = match self {
            Self::Native(block) => &block.memory,
            Self::Tempo(block) => &block.memory,
        };
        own.get_or_init(|| memory);
    }

    /// Estimates the memory of the open block.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::Native(block) => block.memory_bytes(),
            Self::Tempo(block) => block.memory_bytes(),
        }
    }

    /// Reads columns of row group `group`, and returns them with the number of bytes fetched.
    /// `events` lists the columns to include in the events column. `rows` limits the result to
    /// ranges that ascend and do not overlap; None means all rows. Errors: `Data`, or those of the
    /// store.
    pub async fn read(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
    ) -> Result<(RecordBatch, u64)> {
        match self {
            Self::Native(block) => block.read(group, columns, events, rows).await,
            Self::Tempo(block) => {
                let read = block.read(group, columns, events, rows).await;
                read.inspect_err(|error| block.note_damage(error))
                    .map_err(|error| with_repair_advice(block.meta(), error))
            }
        }
    }

    /// See [`BlockReader::read_with_heap`]. Errors: also `Internal` for a Tempo block, which has no heap.
    pub async fn read_with_heap(
        &self,
        group: usize,
        columns: &[Column],
    ) -> Result<(RecordBatch, Heap)> {
        match self {
            Self::Native(block) => block.read_with_heap(group, columns).await,
            Self::Tempo(_) => Err(Error::internal("a Tempo block has no heap")),
        }
    }

    /// Estimates how much memory [`read`](Self::read) will take.
    pub fn read_bytes(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
    ) -> usize {
        match self {
            Self::Native(block) => block.read_bytes(group, columns, events, rows),
            Self::Tempo(block) => block.read_bytes(group, columns, events, rows),
        }
    }

    /// Returns the size of a column in all row groups. In blocks of Grafana Tempo only some
    /// attributes have a known size, see [`TempoBlock::column_size`].
    pub fn column_size(&self, column: Column, events: &[EventColumn]) -> ColumnSize {
        match self {
            Self::Native(block) => block.column_size(column, events),
            Self::Tempo(block) => block.column_size(column, events),
        }
    }
}

/// Fetches the data file of a Tempo block. Returns a store that has it in memory.
async fn copied(store: &dyn ObjectStore, block: &BlockMeta) -> Result<Arc<dyn ObjectStore>> {
    let (in_memory, path) = (InMemory::new(), block.object_path(DATA_NAME));
    let fetching = async {
        let bytes = store.get(&path).await?.bytes().await?;
        in_memory.put(&path, bytes.into()).await
    };
    let doing = || format!("opening block {} of tenant {}", block.id, block.tenant);
    fetching.await.map_err(|e| Error::from(e).context(doing()))?;
    Ok(Arc::new(in_memory))
}

/// One bloom filter of trace ids, of any format.
#[derive(Debug)]
pub enum Bloom {
    /// A filter of our own format.
    Native(BloomShard),
    /// A filter that Grafana Tempo wrote.
    Tempo(TempoBloom),
}

impl Bloom {
    /// A block has several bloom filters, each for a part of its traces. Returns the number of the
    /// filter that has trace `id`, if `block` has this trace.
    pub fn shard_of(block: &BlockMeta, id: TraceId) -> u32 {
        let shards = block.bloom_shards as usize;
        match block.tempo {
            None => bloom::shard_of(id, shards) as u32,
            Some(_) => tempo_bloom::shard_of(id, shards) as u32,
        }
    }

    /// Parses the object of one bloom filter of `block`. Errors: `Data`.
    pub fn parse(block: &BlockMeta, bytes: &[u8]) -> Result<Self> {
        match block.tempo {
            None => BloomShard::parse(bytes).map(Self::Native),
            Some(_) => TempoBloom::parse(bytes).map(Self::Tempo),
        }
    }

    /// Returns false if the block certainly does not contain the trace.
    pub fn may_contain(&self, id: TraceId) -> bool {
        match self {
            Self::Native(bloom) => bloom.may_contain(id),
            Self::Tempo(bloom) => bloom.may_contain(id),
        }
    }
}
