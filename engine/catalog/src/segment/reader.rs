//! Reads the sections of segments. They never change, so the cache needs no invalidation.

use std::{
    any::{Any, TypeId},
    collections::HashMap,
    ops::Range,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, future::try_join, future::try_join_all, stream};
use moka::{policy::EvictionPolicy, sync::Cache};
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, path::Path};
use parking_lot::Mutex;
use skein_base::{
    cache::{CacheUsage, CountedCache},
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use skein_store::{Uncached, corruption};
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};

use super::{
    Blocks, DeletionVectors, IndexedBlock, LoadedPostings, Posting, PostingCursor, Postings,
    Section, VisibleBlock, segment_path,
};
use crate::{
    lookback::FEW_HASHES,
    manifest::{IndexSegment, manifest_path},
    ranges::Ranges,
    replicas::segment_replica_path,
};

/// Postings up to this size are fetched whole, which takes one request instead of two.
const SMALL_POSTINGS_BYTES: u64 = 128 << 10;
/// The most buckets of one section that are fetched one by one.
const SINGLE_BUCKETS_MAX: usize = 64;
/// Each may hold whole postings, of up to half the size of the cache.
const LARGE_LOOK_UPS_AT_ONCE: usize = 4;
/// The most corrupt segments that are remembered.
const CORRUPT_MAX: usize = 1_000;
/// An unreadable segment is remembered for this long. Unless the store has refused it, its reads fail
/// without a request meanwhile, since each takes many retries.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(60);

/// The decoded content of a section.
pub trait SectionContent: Sized + Send + Sync + 'static {
    /// Decodes a section whose checksum is right. Errors: `Data`.
    fn decode(bytes: &[u8]) -> Result<Self>;
    /// Estimates the memory.
    fn memory_bytes(&self) -> usize;
}

/// The segment, the offset of the section, and the type of its content.
type Key = (BlockId, u64, TypeId);
/// Content and its size.
type Entry = (Arc<dyn Any + Send + Sync>, usize);
type Corrupt = Arc<Mutex<Vec<Damage>>>;
/// The segments that are unreadable and that nothing can replace.
type Unreadable = Arc<Mutex<HashMap<BlockId, Failure>>>;

/// The last failed read of an unreadable segment.
#[derive(Debug, Clone)]
struct Failure {
    since: Stopwatch,
    error: String,
    /// The read, if the store has refused it. A refusal is not retried, so asking again is cheap.
    refused: Option<(Path, Range<u64>)>,
}

/// A segment that is missing or corrupt.
#[derive(Debug)]
struct Damage {
    tenant: TenantId,
    id: BlockId,
    /// True as long as its [replica](crate::replicas) stands in for it.
    has_replica: bool,
}

/// Where a read goes. After a `Data` error, the next attempt takes the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Cache,
    /// Evicts the object from the disk cache, since the bytes may have been corrupted in transit.
    Store,
    Replica,
}

/// Reads the segments of all tenants.
#[derive(Debug)]
pub struct IndexSegments {
    store: Arc<dyn ObjectStore>,
    cache: CountedCache<Key, Entry>,
    cache_bytes: u64,
    /// The sections that are being fetched. A second query waits for the same request.
    fetching: Mutex<HashMap<Key, Arc<OnceCell<Entry>>>>,
    large_look_ups: Semaphore,
    corrupt: Corrupt,
    unreadable: Unreadable,
    reads_replicas: bool,
}

/// The object of one segment.
#[derive(Debug, Clone)]
pub(super) struct SegmentObject {
    store: Arc<dyn ObjectStore>,
    tenant: TenantId,
    id: BlockId,
    corrupt: Corrupt,
    unreadable: Unreadable,
    /// True if indexing its blocks again would lose nothing.
    is_derived: bool,
    reads_replicas: bool,
    source: Source,
}

impl SegmentObject {
    /// Runs `read`. If it finds corruption, runs it again on each further [`Source`].
    pub(super) async fn retrying<T, F>(&self, read: impl Fn(Self) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let (mut result, mut object) = (read(self.clone()).await, self.clone());
        while let Some(next) = object.for_retry(&result) {
            result = next.or_earlier(Box::pin(read(next.clone())).await, result);
            object = next;
        }
        result
    }

    /// Returns the object for the next attempt, if `result` calls for one and there is one.
    pub(super) fn for_retry<T>(&self, result: &Result<T>) -> Option<Self> {
        result.as_ref().err().filter(|error| error.kind() == ErrorKind::Data)?;
        let source = match self.source {
            Source::Cache => Source::Store,
            Source::Store if self.has_replica() == Some(true) => Source::Replica,
            Source::Store | Source::Replica => return None,
        };
        Some(Self { source, ..self.clone() })
    }

    /// Returns the `result` of this attempt. Most segments have no replica, so if that is of no use,
    /// the `earlier` error says more.
    pub(super) fn or_earlier<T>(&self, result: Result<T>, earlier: Result<T>) -> Result<T> {
        match result {
            Err(error) if self.source == Source::Replica && error.kind() == ErrorKind::Data => {
                earlier
            }
            result => result,
        }
    }

    /// Returns None unless the segment is known to be corrupt.
    fn has_replica(&self) -> Option<bool> {
        let corrupt = self.corrupt.lock();
        corrupt
            .iter()
            .find(|it| it.id == self.id && it.tenant == self.tenant)
            .map(|it| it.has_replica)
    }

    /// Fetches a range. Errors: `Data` if the object is missing or too short, and those of the store.
    pub(super) async fn range(&self, range: Range<u64>) -> Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        check_readable(&*self.store, &self.unreadable, self.id).await?;
        let path = match self.source {
            Source::Cache | Source::Store => segment_path(&self.tenant, self.id),
            Source::Replica => segment_replica_path(&self.tenant, self.id),
        };
        let options = GetOptions::new().with_range(Some(range.clone()));
        let options =
            if self.source == Source::Store { Uncached::Evict.apply(options) } else { options };
        let read = async { self.store.get_opts(&path, options).await?.bytes().await };
        let error = match read.await.map_err(Error::from) {
            Ok(bytes) if bytes.len() as u64 == range.end - range.start => return Ok(bytes),
            Ok(_) => Error::data("the object is truncated"),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Error::data("the object is missing")
            }
            Err(error)
                if error.kind() == ErrorKind::StoreDenied && self.source == Source::Replica =>
            {
                Error::data("access is denied")
            }
            // Stores refuse a range beyond the end with errors that look like an outage.
            Err(error) => match self.store.head(&path).await {
                Ok(found) if found.size < range.end => Error::data("the object is truncated"),
                _ => Box::pin(self.diagnose(&path, range, error)).await?,
            },
        };
        self.checked(Err(error))
    }

    /// Returns a `Data` error in `Ok` if the segment is unreadable and can be replaced like a corrupt one.
    /// Errors: `Unreadable` if it must stay in the manifest; `error` during an outage.
    async fn diagnose(&self, path: &Path, range: Range<u64>, error: Error) -> Result<Error> {
        // The blocks of an archived or forbidden segment are probably in the same state.
        let may_rebuild = self.is_derived && error.kind() == ErrorKind::Unavailable;
        let refused =
            (error.kind() != ErrorKind::Unavailable).then(|| (path.clone(), range.clone()));
        let error = corruption::diagnose(&*self.store, path, Some(range), error).await;
        if error.kind() != ErrorKind::Unreadable || !self.reads_replicas {
            return Err(error.context(format!("reading {path}")));
        }
        let is_readable =
            |path: Path| async move { self.store.get_range(&path, 0..1).await.is_ok() };
        if self.source != Source::Replica
            && (is_readable(segment_replica_path(&self.tenant, self.id)).await
                || may_rebuild && is_readable(manifest_path(&self.tenant)).await)
        {
            return Ok(Error::data(error.to_string()));
        }
        let mut unreadable = self.unreadable.lock();
        unreadable.retain(|_, failure| failure.since.elapsed() < UNREADABLE_PAUSE);
        let since = Stopwatch::start();
        unreadable.insert(self.id, Failure { since, error: error.to_string(), refused });
        Err(error)
    }

    /// If `result` is an error that did not come from a cache, records the segment as corrupt and
    /// names it in the error.
    pub(super) fn checked<T>(&self, result: Result<T>) -> Result<T> {
        if self.source == Source::Cache {
            return result;
        }
        result.map_err(|error| {
            let (mut corrupt, is_replica) = (self.corrupt.lock(), self.source == Source::Replica);
            match corrupt.iter_mut().find(|it| it.id == self.id && it.tenant == self.tenant) {
                Some(damage) => damage.has_replica &= !is_replica,
                None => {
                    if corrupt.len() == CORRUPT_MAX {
                        corrupt.remove(0);
                    }
                    let has_replica = self.reads_replicas && !is_replica;
                    corrupt.push(Damage { tenant: self.tenant.clone(), id: self.id, has_replica });
                }
            }
            let path = segment_path(&self.tenant, self.id);
            let error = if is_replica {
                error.context(format!("reading the replica of the corrupt {path}"))
            } else {
                corruption::found(&path, error)
            };
            error.context("retry the query, which will read the blocks instead")
        })
    }

    async fn section(&self, section: Section) -> Result<Bytes> {
        let bytes =
            self.range(section.offset..section.offset.saturating_add(section.bytes)).await?;
        let is_right = crc32fast::hash(&bytes) == section.crc;
        let corrupt = || Error::data("checksum mismatch in a section");
        self.checked(is_right.then_some(bytes).ok_or_else(corrupt))
    }
}

fn recent_failure(unreadable: &Unreadable, segment: BlockId) -> Option<Failure> {
    unreadable.lock().get(&segment).filter(|it| it.since.elapsed() < UNREADABLE_PAUSE).cloned()
}

/// Errors: `Unreadable` if a read of the segment has failed lately, unless that read works again.
async fn check_readable(
    store: &dyn ObjectStore,
    unreadable: &Unreadable,
    segment: BlockId,
) -> Result<()> {
    let Some(Failure { error, refused, .. }) = recent_failure(unreadable, segment) else {
        return Ok(());
    };
    if let Some((path, range)) = refused
        && corruption::is_answered(store, &path, Some(range)).boxed().await
    {
        unreadable.lock().remove(&segment);
        return Ok(());
    }
    Err(Error::new(ErrorKind::Unreadable, error))
}

/// Returns None in place of an `Unreadable` error, for work that can do without one segment.
pub fn if_readable<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::Unreadable => Ok(None),
        result => result.map(Some),
    }
}

impl IndexSegments {
    /// Reads from `store`, and keeps `cache_bytes` of decoded sections.
    pub fn new(store: Arc<dyn ObjectStore>, cache_bytes: u64) -> Self {
        let weight = |_: &Key, (_, bytes): &Entry| u32::try_from(*bytes).unwrap_or(u32::MAX);
        let builder = Cache::builder().weigher(weight).max_capacity(cache_bytes);
        let cache = CountedCache::new(builder.eviction_policy(EvictionPolicy::lru()));
        Self {
            store,
            cache,
            cache_bytes,
            fetching: Mutex::default(),
            large_look_ups: Semaphore::new(LARGE_LOOK_UPS_AT_ONCE),
            corrupt: Arc::default(),
            unreadable: Arc::default(),
            reads_replicas: false,
        }
    }

    /// Reads the [replica](crate::replicas) of a segment that is missing or corrupt.
    pub fn with_replicas(self) -> Self {
        Self { reads_replicas: true, ..self }
    }

    /// Returns the store of the segments and their blocks.
    pub fn store(&self) -> &dyn ObjectStore {
        &*self.store
    }

    /// Returns the counters and the size of the cache.
    pub fn usage(&self) -> CacheUsage {
        self.cache.usage()
    }

    /// Drops all cached sections.
    pub fn clear(&self) {
        self.cache.invalidate_all();
        self.cache.run_pending_tasks();
    }

    /// Returns the segments of a tenant that were found missing or corrupt.
    pub fn corrupt(&self, tenant: &TenantId) -> Vec<BlockId> {
        self.corrupt.lock().iter().filter(|it| it.tenant == *tenant).map(|it| it.id).collect()
    }

    /// Returns true if a segment was just found to be unreadable or archived.
    pub fn is_unreadable(&self, segment: BlockId) -> bool {
        recent_failure(&self.unreadable, segment).is_some()
    }

    /// Returns false if a segment is corrupt, and no replica stands in for it.
    pub(crate) fn is_usable(&self, tenant: &TenantId, segment: BlockId) -> bool {
        let is_lost = |it: &Damage| it.id == segment && it.tenant == *tenant && !it.has_replica;
        !self.corrupt.lock().iter().any(is_lost)
    }

    fn object(&self, tenant: &TenantId, segment: &IndexSegment) -> SegmentObject {
        let (store, corrupt) = (self.store.clone(), self.corrupt.clone());
        let (tenant, reads_replicas) = (tenant.clone(), self.reads_replicas);
        let mut object = SegmentObject {
            store,
            tenant,
            id: segment.id,
            corrupt,
            unreadable: self.unreadable.clone(),
            is_derived: !segment.is_irreplaceable(),
            reads_replicas,
            source: Source::Cache,
        };
        if object.has_replica() == Some(true) {
            object.source = Source::Replica;
        }
        object
    }

    /// Returns the capacity of the cache.
    pub fn cache_bytes(&self) -> u64 {
        self.cache_bytes
    }

    /// Returns the content that `fetch` derives from `segment`, unless it is cached. `fetch` also returns its
    /// size. `place` must identify it among the contents of its type. Errors: those of `fetch`.
    pub async fn cached<T: Send + Sync + 'static>(
        &self,
        segment: &IndexSegment,
        place: u64,
        fetch: impl Future<Output = Result<(T, usize)>>,
    ) -> Result<Arc<T>> {
        // A query that had to skip the traces of a segment must not go on to scan its blocks.
        check_readable(&*self.store, &self.unreadable, segment.id).await?;
        let key = (segment.id, place, TypeId::of::<T>());
        let (content, _) = match self.cache.look_up(&key) {
            Some(entry) => entry,
            None => {
                let cell = {
                    let mut fetching = self.fetching.lock();
                    // A query that was cancelled leaves its cell behind.
                    fetching.retain(|_, cell| Arc::strong_count(cell) > 1);
                    fetching.entry(key).or_default().clone()
                };
                let fetch = || async {
                    let (content, bytes) = fetch.await?;
                    let entry: Entry = (Arc::new(content), bytes);
                    self.cache.insert(key, entry.clone());
                    Ok::<_, Error>(entry)
                };
                let entry = cell.get_or_try_init(fetch).await.cloned();
                self.fetching.lock().remove(&key);
                entry?
            }
        };
        content.downcast().map_err(|_| Error::internal("a cached section has an unexpected type"))
    }

    /// Returns the content of a section. Cost: one request, unless it is cached. Errors: `Data` if the
    /// segment is missing or corrupt, and those of the store.
    pub async fn section<T: SectionContent>(
        &self,
        tenant: &TenantId,
        segment: &IndexSegment,
        section: Section,
    ) -> Result<Arc<T>> {
        let fetch = async {
            let read = |object: SegmentObject| async move {
                object.checked(T::decode(&object.section(section).await?))
            };
            let content = self.object(tenant, segment).retrying(read).await?;
            let bytes = content.memory_bytes();
            Ok((content, bytes))
        };
        self.cached(segment, section.offset, fetch).await
    }

    /// Returns the bytes of a section. Cost: one request. Errors: those of [`section`](Self::section).
    pub async fn bytes(
        &self,
        tenant: &TenantId,
        segment: &IndexSegment,
        section: Section,
    ) -> Result<Bytes> {
        let read = |object: SegmentObject| async move { object.section(section).await };
        self.object(tenant, segment).retrying(read).await
    }

    /// Returns the section `blocks`. Cost and errors: see [`section`](Self::section).
    pub async fn blocks(&self, tenant: &TenantId, segment: &IndexSegment) -> Result<Arc<Blocks>> {
        self.section(tenant, segment, segment.blocks).await
    }

    /// Returns the section `hidden`. Cost and errors: see [`section`](Self::section).
    pub async fn hidden(
        &self,
        tenant: &TenantId,
        segment: &IndexSegment,
    ) -> Result<Arc<DeletionVectors>> {
        match segment.hidden {
            Some(section) => self.section(tenant, segment, section).await,
            None => Ok(Arc::default()),
        }
    }

    /// Returns the blocks of `chosen` that are not dropped and pass `keep`, with the rows that any of
    /// `all` hides. Cost: one round of requests. Errors: those of [`section`](Self::section).
    pub async fn visible(
        &self,
        tenant: &TenantId,
        all: &[Arc<IndexSegment>],
        chosen: &[Arc<IndexSegment>],
        keep: &(dyn Fn(&IndexedBlock) -> bool + Sync),
    ) -> Result<Vec<VisibleBlock>> {
        let hiding = all.iter().filter(|it| chosen.iter().any(|own| it.hides.meets(&own.serials)));
        let lists: Vec<_> = chosen.iter().map(|it| self.blocks(tenant, it).boxed()).collect();
        let hidden: Vec<_> = hiding.map(|it| self.hidden(tenant, it).boxed()).collect();
        let (lists, hidden) = try_join(try_join_all(lists), try_join_all(hidden)).await?;
        let mut visible = Vec::new();
        for (segment, list) in chosen.iter().zip(lists) {
            for block in &list.blocks {
                if segment.dropped.contains(block.serial) || !keep(block) {
                    continue;
                }
                let rows =
                    Vec::from_iter(hidden.iter().filter_map(|rows| rows.0.get(&block.serial)));
                visible.push(VisibleBlock {
                    block: block.clone(),
                    hidden: match rows[..] {
                        [only] => only.clone(),
                        _ => rows.into_iter().flat_map(Ranges::ranges).cloned().collect(),
                    },
                });
            }
        }
        Ok(visible)
    }

    /// Waits for a turn to look up many hashes, for a caller that asks all its segments concurrently.
    pub async fn look_up_permit(&self, hashes: usize) -> Option<SemaphorePermit<'_>> {
        if hashes <= FEW_HASHES { None } else { self.large_look_ups.acquire().await.ok() }
    }

    /// Returns the postings that have one of `hashes`, which must ascend. Cost: for few hashes two
    /// requests each, side by side. For many, the whole section is read, and cached if there is room.
    /// Errors: those of [`section`](Self::section).
    pub async fn find(
        &self,
        tenant: &TenantId,
        segment: &IndexSegment,
        postings: &Postings,
        hashes: &[u64],
    ) -> Result<Vec<Posting>> {
        if hashes.is_empty() || postings.entries == 0 {
            return Ok(Vec::new());
        }
        let same_bucket = |a: &u64, b: &u64| postings.bucket_of(*a) == postings.bucket_of(*b);
        let buckets = hashes.chunk_by(same_bucket).count();
        // Two requests take as long as reading hundreds of buckets in one piece.
        let are_few = buckets <= SINGLE_BUCKETS_MAX.min(postings.buckets() as usize / 4)
            || buckets as u64 <= postings.buckets() / 64;
        let key = (segment.id, postings.offset, TypeId::of::<LoadedPostings>());
        let is_loaded = postings.bytes <= SMALL_POSTINGS_BYTES
            || self.cache.contains_key(&key)
            || !are_few && postings.bytes <= self.cache_bytes / 2;
        let mut found = Vec::new();
        if is_loaded {
            let loaded = self.loaded(tenant, segment, postings).await?;
            hashes.iter().for_each(|&hash| loaded.find(hash, &mut found));
        } else if are_few {
            let object = self.object(tenant, segment);
            let mut reading = Vec::new();
            for own in hashes.chunk_by(same_bucket) {
                let read =
                    move |it: SegmentObject| async move { postings.find_in_bucket(&it, own).await };
                reading.push(object.retrying(read).boxed());
            }
            found = stream::iter(reading).buffered(SINGLE_BUCKETS_MAX).try_concat().await?;
        } else {
            let (mut cursor, mut left) = (self.cursor(tenant, segment, postings), hashes);
            while let Some(bucket) = cursor.next_bucket().await? {
                for posting in bucket {
                    left = &left[left.iter().take_while(|&&hash| hash < posting.hash).count()..];
                    found.extend(Some(posting).filter(|it| left.first() == Some(&it.hash)));
                }
            }
        }
        Ok(found)
    }

    /// Returns all postings of a section. Cost and errors: see [`section`](Self::section).
    pub async fn loaded(
        &self,
        tenant: &TenantId,
        segment: &IndexSegment,
        postings: &Postings,
    ) -> Result<Arc<LoadedPostings>> {
        let fetch = async {
            let read = |object: SegmentObject| async move {
                let bytes = object.range(postings.offset..postings.offset + postings.bytes).await?;
                object.checked(LoadedPostings::new(postings, bytes))
            };
            let loaded = self.object(tenant, segment).retrying(read).await?;
            let bytes = loaded.memory_bytes();
            Ok((loaded, bytes))
        };
        self.cached(segment, postings.offset, fetch).await
    }

    /// Returns a cursor before the first of `postings`.
    pub fn cursor(
        &self,
        tenant: &TenantId,
        segment: &IndexSegment,
        postings: &Postings,
    ) -> PostingCursor {
        PostingCursor::new(self.object(tenant, segment), *postings)
    }
}
