//! Polls the object store for new and removed blocks and updates the catalog.
//!
//! Cost per tenant: one listing of its folder, and one request per meta that is not known yet. When
//! a process starts, most metas come from the tenant's index with a single request. A block whose
//! meta cannot be read is counted, logged once and left out. If a tenant cannot be listed, it keeps
//! its old list of blocks.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt, StreamExt, TryStreamExt};
use object_store::ObjectStore;
use parking_lot::Mutex;
use skein_base::{
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use skein_store::{Backend, StorageSettings};
use tokio::sync::watch;

use super::{
    Attempt, BlockMeta, Blocklist, Catalog, CompactedBlock, PollSession, UnfinishedBlock,
    index::{self, Entry},
    listing::{Folder, Listing},
    meta::{read_compacted_meta, read_meta},
    tempo,
};

/// How often a tenant is listed if blocks disappear between the listing and the reading of their
/// metas.
const LISTINGS_MAX: usize = 3;

/// After a query could not list its tenant, further ones fail for this long without trying. Only
/// one poll runs at a time, so their attempts would delay all other polls.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// An urgent poll lists at least this many tenants at the same time.
const URGENT_TENANTS_AT_ONCE: usize = 128;

/// The metas that a poll has read, or the reason why one is damaged.
type ReadMetas = HashMap<BlockId, Result<Arc<BlockMeta>>>;

/// The blocks of a tenant by their state in the store.
#[derive(Default)]
struct ListedBlocks {
    live: Vec<Arc<BlockMeta>>,
    superseded: Vec<Arc<BlockMeta>>,
    compacted: Vec<CompactedBlock>,
    unfinished: Vec<UnfinishedBlock>,
    /// Blocks with a damaged meta, each with the time at which the meta was written.
    unreadable: HashMap<BlockId, u64>,
}

/// The result of a poll.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct PollReport {
    /// The number of tenants that were read.
    pub tenants: usize,
    /// The tenants that could not be listed. They keep their old lists.
    pub failed_tenants: Vec<TenantId>,
    /// The number of folders whose meta cannot be read.
    pub unreadable_blocks: usize,
}

/// Polls the store periodically.
#[derive(Debug)]
pub struct Poller {
    store: Arc<dyn ObjectStore>,
    catalog: Arc<Catalog>,
    interval: Duration,
    metas_at_once: usize,
    tenants_at_once: usize,
    /// The metas that could not be read, with the time at which they were written. They are read
    /// again only if this time changes, so that a damaged meta is not logged at every poll.
    unreadable: Mutex<HashMap<TenantId, HashMap<BlockId, u64>>>,
    /// The [`Folder::content`] of each live block at the last listing. If the next listing finds
    /// another number, the block was changed.
    contents: Mutex<HashMap<TenantId, HashMap<BlockId, u64>>>,
    ages: Mutex<Ages>,
    /// Lets one query poll, while others wait for the result.
    refreshing: tokio::sync::Mutex<()>,
    /// Lets one query list a tenant that is behind. Queries of other tenants never take this lock.
    /// The map has the time since the last failure of each tenant.
    retrying: tokio::sync::Mutex<HashMap<TenantId, Stopwatch>>,
    /// The indexes in the store. None if the store is a local disk, where an index would save no
    /// time.
    indexes: Option<Mutex<HashMap<TenantId, Indexed>>>,
}

/// The ages of the lists in the catalog. Each counts from the beginning of the poll that read the
/// list, and is None if there was no such poll.
#[derive(Debug, Default)]
struct Ages {
    /// The age of the list of tenants, and of the blocks of all tenants but those in `behind`.
    all: Option<Stopwatch>,
    /// The tenants that the newest poll could not list, or has not listed yet.
    behind: HashMap<TenantId, Option<Stopwatch>>,
}

impl Ages {
    fn of(&self, tenant: &TenantId) -> Option<Stopwatch> {
        self.behind.get(tenant).copied().unwrap_or(self.all)
    }

    /// Records that the poll that `began` has found `tenants`, and is going to list each.
    fn note_tenants(&mut self, began: Stopwatch, tenants: &[TenantId]) {
        let behind = tenants.iter().map(|tenant| (tenant.clone(), self.of(tenant))).collect();
        *self = Self { all: Some(began), behind };
    }
}

/// The state of a tenant's index.
#[derive(Debug, Default)]
struct Indexed {
    stored: index::Stored,
    /// The content of the next index, if the stored one is too old.
    next: Option<Vec<Entry>>,
}

impl Poller {
    /// Makes a poller with the period and the limits of `settings`.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        catalog: Arc<Catalog>,
        settings: &StorageSettings,
    ) -> Self {
        Self {
            store,
            catalog,
            interval: settings.poll_interval(),
            metas_at_once: settings.poll_concurrency(),
            tenants_at_once: settings.poll_tenant_concurrency(),
            unreadable: Mutex::default(),
            contents: Mutex::default(),
            ages: Mutex::default(),
            retrying: tokio::sync::Mutex::default(),
            refreshing: tokio::sync::Mutex::default(),
            indexes: (settings.backend != Backend::Local).then(Mutex::default),
        }
    }

    /// Polls once per period until `stop` is true or its sender is gone. The first poll happens
    /// after the first period. So call [`Self::poll_once`] at the start: until it has succeeded, no
    /// query may be answered, since it would miss blocks.
    pub async fn run(&self, mut stop: watch::Receiver<bool>) {
        self.write_indexes().await;
        while tokio::time::timeout(self.interval, stop.wait_for(|stop| *stop)).await.is_err() {
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                result = self.poll_once() => match result {
                    Ok(report) if report.failed_tenants.is_empty() => {}
                    Ok(report) => tracing::warn!(tenants = ?report.failed_tenants, "tenants could not be polled and keep the blocks they had"),
                    Err(error) => tracing::warn!(%error, "blocklist poll failed"),
                },
            }
            self.write_indexes().await;
        }
    }

    /// Updates the catalog with the blocks of all tenants. Errors: the list of tenants cannot be
    /// read; then the catalog stays unchanged.
    pub async fn poll_once(&self) -> Result<PollReport> {
        self.poll(self.tenants_at_once).await
    }

    /// Does the same as [`Self::poll_once`] with many tenants at a time, because queries wait.
    pub async fn poll_urgently(&self) -> Result<PollReport> {
        self.poll(self.tenants_at_once.max(URGENT_TENANTS_AT_ONCE)).await
    }

    async fn poll(&self, tenants_at_once: usize) -> Result<PollReport> {
        let watch = Stopwatch::start();
        let session = self.catalog.begin_poll().await;
        let listed = self.store.list_with_delimiter(None).await.map_err(|e| {
            self.catalog.metrics.add_poll_error(None);
            Error::from(e).context("listing tenants")
        })?;
        // A folder that is no tenant has no blocks, so it does no harm in this list.
        let mut tenants: Vec<_> = listed
            .common_prefixes
            .iter()
            .filter_map(|path| TenantId::parse(path.filename()?).ok())
            .collect();
        tenants.extend(self.catalog.tenants());
        tenants.sort();
        tenants.dedup();
        self.ages.lock().note_tenants(watch, &tenants);

        let session = &session;
        let results: Vec<_> = futures::stream::iter(tenants)
            .map(|tenant| {
                async move {
                    let result = self.read_tenant(session, &tenant).await;
                    // Record this now. If another tenant's listing hangs, the poll ends minutes
                    // later, and all lists would look old until then.
                    if result.is_ok() {
                        self.ages.lock().behind.remove(&tenant);
                    }
                    (result, tenant)
                }
                .boxed()
            })
            .buffer_unordered(tenants_at_once)
            .collect()
            .await;
        let mut report = PollReport::default();
        for (result, tenant) in results {
            match result {
                Ok(unreadable) => {
                    report.tenants += 1;
                    report.unreadable_blocks += unreadable;
                }
                Err(error) => {
                    tracing::warn!(%tenant, %error, "cannot poll the tenant's blocks");
                    report.failed_tenants.push(tenant);
                }
            }
        }
        report.failed_tenants.sort();
        self.catalog.metrics.observe_poll(watch.seconds());
        Ok(report)
    }

    fn is_old(&self, age: Option<Stopwatch>) -> bool {
        age.is_none_or(|since| since.elapsed() > self.interval * 2)
    }

    /// Polls if the last poll began more than two periods ago, because the store did not answer or
    /// this process was stopped. Single tenants may keep their old lists. Errors: `Unavailable` if
    /// the store still does not answer.
    async fn refresh_all_if_old(&self) -> Result<()> {
        let is_old = || self.is_old(self.ages.lock().all);
        if !is_old() {
            return Ok(());
        }
        let _turn = self.refreshing.lock().await;
        if is_old() {
            tracing::warn!("the list of blocks is too old for queries; reading it again");
            self.poll_urgently().await?;
        }
        Ok(())
    }

    /// Polls if the list of this tenant's blocks is older than two periods. Errors: `Unavailable`
    /// if it still cannot be read. The failures of other tenants do not matter.
    pub async fn refresh_tenant_if_old(&self, tenant: &TenantId) -> Result<()> {
        self.refresh_all_if_old().await?;
        self.retry_if(tenant, |age| self.is_old(age)).await
    }

    /// Lists a tenant at which all polls since the start have failed. This is enough for a process
    /// that writes all blocks itself. Errors: `Unavailable` if the listing fails again.
    pub async fn list_if_unknown(&self, tenant: &TenantId) -> Result<()> {
        self.retry_if(tenant, |age| age.is_none()).await
    }

    /// Lists a tenant that the newest poll has not listed, if the age of its list `is_too_old`.
    async fn retry_if(
        &self,
        tenant: &TenantId,
        is_too_old: impl Fn(Option<Stopwatch>) -> bool,
    ) -> Result<()> {
        let is_due = || self.ages.lock().behind.get(tenant).is_some_and(|age| is_too_old(*age));
        if !is_due() {
            return Ok(());
        }
        let mut failures = self.retrying.lock().await;
        if !is_due() {
            return Ok(());
        }
        let unknown = Error::unavailable(format!(
            "the blocks of tenant {tenant} cannot be listed, and no recent list is known"
        ));
        failures.retain(|_, since| since.elapsed() < RETRY_PAUSE);
        if failures.contains_key(tenant) {
            return Err(unknown);
        }
        self.poll_tenant(tenant).await.map_err(|error| {
            failures.insert(tenant.clone(), Stopwatch::start());
            unknown.with_source(error)
        })
    }

    /// Updates the catalog with the blocks of one tenant. Errors: its folder cannot be listed, or a
    /// meta cannot be fetched. Then the catalog stays unchanged.
    pub async fn poll_tenant(&self, tenant: &TenantId) -> Result<()> {
        let session = self.catalog.begin_poll().await;
        let watch = Stopwatch::start();
        self.read_tenant(&session, tenant).await?;
        if let Some(age) = self.ages.lock().behind.get_mut(tenant) {
            *age = Some(watch);
        }
        Ok(())
    }

    /// Updates the catalog with the blocks of one tenant, and returns the number of its blocks
    /// whose meta cannot be read.
    async fn read_tenant(&self, session: &PollSession<'_>, tenant: &TenantId) -> Result<usize> {
        let mut listings = 0;
        let found = loop {
            listings += 1;
            match self.list_tenant(tenant).await {
                Err(error) if error.kind() == ErrorKind::NotFound && listings < LISTINGS_MAX => {}
                result => break result,
            }
        };
        match found {
            Ok((blocklist, unreadable)) => {
                session.apply(tenant, blocklist);
                Ok(unreadable)
            }
            Err(error) => {
                self.catalog.metrics.add_poll_error(Some(tenant));
                Err(error)
            }
        }
    }

    /// Lists a tenant's folder and reads the metas that are new. Returns the list of blocks, and
    /// the number of further blocks whose meta cannot be read. Errors: `NotFound` if a block
    /// disappeared after the listing.
    async fn list_tenant(&self, tenant: &TenantId) -> Result<(Blocklist, usize)> {
        let (listing, (index, tempo_index)) =
            futures::join!(Listing::begin(&*self.store, tenant), self.read_index(tenant));
        let before = self.catalog.snapshot(tenant);
        let mut known: HashMap<BlockId, &Arc<BlockMeta>> =
            before.blocklist.known().map(|block| (block.id, block)).collect();
        let folders = match &self.indexes {
            Some(_) => {
                let ids = known.keys().chain(index.keys()).chain(tempo_index.keys());
                listing?.complete(ids.copied()).await?
            }
            None => listing?.complete([]).await?,
        };
        for (id, entry) in &index {
            let folder = folders.get(id).filter(|folder| folder.has_meta());
            let live_unix_nano = folder.map(|folder| folder.live_unix_nano);
            if matches!(live_unix_nano, Some(None))
                || live_unix_nano == Some(Some(entry.written_unix_nano))
            {
                known.entry(*id).or_insert(&entry.meta);
            }
        }
        for (id, meta) in &tempo_index {
            if folders.get(id).is_some_and(Folder::has_meta) {
                known.entry(*id).or_insert(meta);
            }
        }
        let read = self.read_new_metas(tenant, &folders, &known).await?;
        let changed = self.changed_blocks(tenant, &folders);
        let mut listed = self.listed_blocks(tenant, &folders, &known, &read, &before.blocklist);
        for meta in listed.live.iter_mut().chain(&mut listed.superseded) {
            let no_compaction = folders.get(&meta.id).is_some_and(|folder| folder.no_compaction);
            let is_changed = changed.contains(&meta.id);
            if is_changed || no_compaction != meta.no_compaction {
                let revision = meta.revision + u32::from(is_changed);
                *meta = Arc::new(BlockMeta { no_compaction, revision, ..(**meta).clone() });
            }
        }
        self.catalog.retain_unreadable(tenant, |id| {
            let is_live = folders.get(id).is_some_and(|folder| folder.live_unix_nano.is_some());
            let is_same = !changed.contains(id) && !matches!(read.get(id), Some(Ok(_)));
            listed.unreadable.contains_key(id) || is_live && is_same
        });
        self.plan_index(tenant, &folders, [&listed.live, &listed.superseded]);
        let ListedBlocks { live, superseded, compacted, unfinished, unreadable } = listed;
        let unreadable_blocks = unreadable.len();
        let mut known_unreadable = self.unreadable.lock();
        match unreadable_blocks {
            0 => known_unreadable.remove(tenant),
            _ => known_unreadable.insert(tenant.clone(), unreadable),
        };
        Ok((Blocklist::new(live, superseded, compacted, unfinished), unreadable_blocks))
    }

    /// Returns the live blocks whose content has changed since the last listing. This happens when
    /// a damaged block is restored. Removes their objects from the disk cache.
    fn changed_blocks(
        &self,
        tenant: &TenantId,
        folders: &BTreeMap<BlockId, Folder>,
    ) -> HashSet<BlockId> {
        let live = folders.iter().filter(|(_, folder)| folder.live_unix_nano.is_some());
        let now: HashMap<BlockId, u64> = live.map(|(id, folder)| (*id, folder.content)).collect();
        let mut contents = self.contents.lock();
        let before = contents.remove(tenant).unwrap_or_default();
        let is_changed = |(id, content): &(&BlockId, &u64)| {
            before.get(*id).is_some_and(|before| before != *content)
        };
        let changed: HashSet<BlockId> = now.iter().filter(is_changed).map(|(id, _)| *id).collect();
        if !now.is_empty() {
            contents.insert(tenant.clone(), now);
        }
        changed.iter().for_each(|block| self.catalog.forget_objects(*block));
        changed
    }

    /// Reads the metas of the blocks in `folders` that are not `known`. A damaged meta is read
    /// again only after it has changed. Errors: those of the store, and `NotFound` if a block has
    /// disappeared.
    async fn read_new_metas(
        &self,
        tenant: &TenantId,
        folders: &BTreeMap<BlockId, Folder>,
        known: &HashMap<BlockId, &Arc<BlockMeta>>,
    ) -> Result<ReadMetas> {
        let known_unreadable = self.unreadable.lock().get(tenant).cloned().unwrap_or_default();

        let is_new = |id: &BlockId, folder: &Folder| {
            folder.has_meta()
                && !known.contains_key(id)
                && known_unreadable.get(id) != Some(&folder.meta_unix_nano())
        };
        let new: Vec<(BlockId, bool)> = folders
            .iter()
            .filter(|(id, folder)| is_new(id, folder))
            .map(|(&id, folder)| (id, folder.live_unix_nano.is_some()))
            .collect();
        futures::stream::iter(new)
            .map(|(id, is_live)| {
                async move {
                    let meta = if is_live {
                        read_meta(&*self.store, tenant, id).await
                    } else {
                        read_compacted_meta(&*self.store, tenant, id).await
                    };
                    match meta {
                        Err(error) if error.kind() != ErrorKind::Data => Err(error),
                        meta_or_damage => Ok((id, meta_or_damage.map(Arc::new))),
                    }
                }
                .boxed()
            })
            .buffer_unordered(self.metas_at_once)
            .try_collect()
            .await
    }

    /// Sorts the blocks in `folders` by their state. Their metas are among those that were `known`
    /// before or `read` now. `before` is the list in the catalog. If it knows when a block was
    /// marked as compacted, this time is kept.
    fn listed_blocks(
        &self,
        tenant: &TenantId,
        folders: &BTreeMap<BlockId, Folder>,
        known: &HashMap<BlockId, &Arc<BlockMeta>>,
        read: &ReadMetas,
        before: &Blocklist,
    ) -> ListedBlocks {
        let mut listed = ListedBlocks::default();
        let marked: HashMap<BlockId, u64> =
            before.compacted().iter().map(|it| (it.meta.id, it.compacted_unix_nano)).collect();
        for (id, folder) in folders {
            if !folder.has_meta() {
                // A folder with other files is not a block that a writer has left.
                if !folder.has_foreign_objects {
                    let modified_unix_nano = folder.modified_unix_nano;
                    listed.unfinished.push(UnfinishedBlock { id: *id, modified_unix_nano });
                }
                continue;
            }
            let meta = match (known.get(id), read.get(id)) {
                (Some(&meta), _) | (None, Some(Ok(meta))) => meta.clone(),
                (None, failed) => {
                    if let Some(Err(error)) = failed {
                        let reason = error.to_string();
                        self.catalog.add_unreadable(tenant, *id, Attempt::ReadMeta, reason);
                        self.catalog.metrics.add_poll_error(Some(tenant));
                    }
                    listed.unreadable.insert(*id, folder.meta_unix_nano());
                    continue;
                }
            };
            match (folder.live_unix_nano, folder.compacted_unix_nano) {
                (_, None) => listed.live.push(meta),
                (Some(_), Some(_)) => listed.superseded.push(meta),
                (None, Some(listed_unix_nano)) => {
                    let known = marked.get(id).copied();
                    let compacted_unix_nano = known.unwrap_or(listed_unix_nano);
                    listed.compacted.push(CompactedBlock { meta, compacted_unix_nano });
                }
            }
        }
        listed
    }

    /// Reads our index of a tenant and that of Tempo, but only once per process. Returns empty ones
    /// on later calls, since the catalog knows the blocks by then.
    async fn read_index(
        &self,
        tenant: &TenantId,
    ) -> (HashMap<BlockId, Entry>, HashMap<BlockId, Arc<BlockMeta>>) {
        let Some(indexes) = &self.indexes else { return Default::default() };
        if indexes.lock().contains_key(tenant) {
            return Default::default();
        }
        let (index, of_tempo) = futures::join!(
            index::read(&*self.store, tenant),
            tempo::read_index(&*self.store, tenant)
        );
        let stored = index.iter().map(|(id, entry)| (*id, entry.written_unix_nano)).collect();
        indexes.lock().insert(tenant.clone(), Indexed { stored, next: None });
        (index, of_tempo)
    }

    /// Decides whether the index of a tenant must be written again. If so, keeps the new content
    /// for [`write_indexes`](Self::write_indexes).
    fn plan_index(
        &self,
        tenant: &TenantId,
        folders: &BTreeMap<BlockId, Folder>,
        blocks: [&Vec<Arc<BlockMeta>>; 2],
    ) {
        let Some(indexes) = &self.indexes else { return };
        let entry = |meta: &Arc<BlockMeta>| {
            let written_unix_nano = folders.get(&meta.id)?.live_unix_nano?;
            Some(Entry { written_unix_nano, meta: meta.clone() })
        };
        // Leave out the blocks that Tempo wrote, because Tempo keeps an index of them itself.
        let own = blocks.into_iter().flatten().filter(|meta| meta.tempo.is_none());
        let entries: Vec<Entry> = own.filter_map(entry).collect();
        let mut indexes = indexes.lock();
        let indexed = indexes.entry(tenant.clone()).or_default();
        indexed.next = index::is_old(&indexed.stored, &entries).then_some(entries);
    }

    /// Writes the indexes that are too old. Errors are only logged, since a missing index only
    /// makes the next start slower.
    async fn write_indexes(&self) {
        let Some(indexes) = &self.indexes else { return };
        let old: Vec<(TenantId, Vec<Entry>)> = indexes
            .lock()
            .iter_mut()
            .filter(|(tenant, _)| self.catalog.serves(tenant))
            .filter_map(|(tenant, indexed)| Some((tenant.clone(), indexed.next.take()?)))
            .collect();
        for (tenant, entries) in old {
            match index::write(&*self.store, &tenant, &entries).await {
                Ok(()) => {
                    let stored =
                        entries.iter().map(|entry| (entry.meta.id, entry.written_unix_nano));
                    let stored = stored.collect();
                    indexes.lock().insert(tenant, Indexed { stored, next: None });
                }
                Err(error) => {
                    tracing::warn!(%tenant, %error, "the index of metas cannot be written");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
