//! [`DataFile`]: the bytes of a block's data file, in the store or in memory.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, path::Path};
use skein_base::error::{Error, Result};
use skein_catalog::meta::{BlockMeta, DATA_NAME};
use tokio::sync::OnceCell;

/// The data file of an open block.
#[derive(Debug)]
pub(super) struct DataFile {
    store: Arc<dyn ObjectStore>,
    path: Path,
    length: u64,
    /// None if every read asks the store.
    held: Option<HeldBytes>,
}

/// The columns of a small block in memory.
#[derive(Debug)]
struct HeldBytes {
    /// The start of the file. It ends where a column ends.
    start: Bytes,
    /// The bytes from there to `end`. Fetched when they are first needed.
    rest: OnceCell<Bytes>,
    /// The position at which the columns and their bloom filters end.
    end: u64,
}

impl DataFile {
    /// Returns the file of the block `meta` in `store`. Sends no request.
    pub(super) fn new(store: Arc<dyn ObjectStore>, meta: &BlockMeta) -> Self {
        Self { store, path: meta.object_path(DATA_NAME), length: meta.data_bytes, held: None }
    }

    /// Keeps `start`, the first bytes of the file, in memory. When a later byte is first read, all
    /// bytes up to `end` are fetched and kept too.
    pub(super) fn holding(self, start: Bytes, end: u64) -> Self {
        let rest = OnceCell::new_with((start.len() as u64 >= end).then(Bytes::new));
        Self { held: Some(HeldBytes { start, rest, end }), ..self }
    }

    /// Returns the path of the file in the store.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns true if the columns are kept in memory.
    pub(super) fn is_in_memory(&self) -> bool {
        self.held.is_some()
    }

    /// Returns true if the start of the file is in memory, and the other columns are not yet.
    pub(super) fn lacks_rest(&self) -> bool {
        self.held.as_ref().is_some_and(|held| !held.rest.initialized())
    }

    /// If the start of the file is in memory, fetches the other columns unless they are there.
    /// Errors: those of [`fetch`](Self::fetch).
    pub(super) async fn fetch_rest(&self) -> Result<()> {
        match &self.held {
            Some(held) => self.rest(held).await.map(drop),
            None => Ok(()),
        }
    }

    /// Reads `range` from the store. Errors: `Data` if the file does not have the size that its
    /// meta says, otherwise those of the store.
    pub(super) async fn fetch(&self, range: Range<u64>) -> Result<Bytes> {
        let options = GetOptions::new().with_range(Some(range));
        let found = self.store.get_opts(&self.path, options).await?;
        let (size, length) = (found.meta.size, self.length);
        if size != length {
            let message = format!("{DATA_NAME} has {size} bytes, but its meta says {length}");
            return Err(Error::data(message));
        }
        Ok(found.bytes().await?)
    }

    /// Returns the bytes of `ranges`. Cost: at most one ranged request, in which the store merges
    /// ranges that lie close together. Errors: `Data`, or those of the store.
    pub(super) async fn ranges(&self, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        let Some(held) = &self.held else {
            return Ok(self.store.get_ranges(&self.path, ranges).await?);
        };
        let mut found = Vec::with_capacity(ranges.len());
        for range in ranges {
            found.push(self.held_range(held, range).await?);
        }
        Ok(found)
    }

    /// Returns the bytes of one range, like [`ranges`](Self::ranges).
    pub(super) async fn range(&self, range: Range<u64>) -> Result<Bytes> {
        match &self.held {
            Some(held) => self.held_range(held, &range).await,
            None => Ok(self.store.get_range(&self.path, range).await?),
        }
    }

    /// Works like [`range`](Self::range), for a range that queries read again and again. A local
    /// folder answers this kind of request without another thread.
    pub(super) async fn small_range(&self, range: Range<u64>) -> Result<Bytes> {
        let mut found = self.ranges(std::slice::from_ref(&range)).await?;
        found.pop().ok_or_else(|| Error::internal("the store has left out a range"))
    }

    async fn held_range(&self, held: &HeldBytes, range: &Range<u64>) -> Result<Bytes> {
        let (part, first) = match held.start.len() as u64 {
            length if range.start < length => (&held.start, 0),
            length => (self.rest(held).await?, length),
        };
        let bytes = part.get((range.start - first) as usize..(range.end - first) as usize);
        let bytes =
            bytes.ok_or_else(|| Error::data(format!("bytes {range:?} are in no column")))?;
        Ok(part.slice_ref(bytes))
    }

    async fn rest<'a>(&self, held: &'a HeldBytes) -> Result<&'a Bytes> {
        // In a box, since the request would make the future of every read much larger.
        let fetch = || Box::pin(self.fetch(held.start.len() as u64..held.end));
        held.rest.get_or_try_init(fetch).await
    }
}
