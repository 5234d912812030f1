//! Compares the whole folder of a tenant with its root. All folders that are not settled become the
//! [`Blocklist`](crate::Blocklist). If the root does not describe the folder, the view does without
//! it.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use futures::FutureExt;
use skein_base::error::{Error, ErrorKind, Result};
use skein_spans::BlockId;

use super::{
    Audit,
    folders::Indexes,
    refresh::{Depth, Refresh, StoredRoot},
    try_all,
};
use crate::{
    Change, TenantBlocks,
    listing::{Folder, Listing},
    markers::Markers,
    meta::{DATA_NAME, META_NAME, exists},
    period::SettledBlock,
    root::Root,
};

type Folders = BTreeMap<BlockId, Folder>;

/// The result of reading all periods.
#[derive(Default)]
struct Compared {
    blocks: Vec<Arc<SettledBlock>>,
    gone: Vec<u64>,
    /// The reason why queries cannot use the root.
    trouble: Option<Error>,
}

impl Refresh<'_> {
    /// Completes `listing`, which began at about the time when the other two were read. Errors:
    /// those of the store, and `NotFound` if a block disappeared after the listing.
    pub(super) async fn audit(
        &mut self,
        mut markers: Markers,
        mut stored: StoredRoot,
        listing: Listing<'_>,
        depth: Depth,
    ) -> Result<(TenantBlocks, Audit)> {
        let is_whole = listing.is_whole();
        let wants_indexes =
            stored.root().is_none_or(|root| root.needs_listing) && listing.may_have_indexes();
        let indexes =
            async { if wants_indexes { self.read_indexes().await } else { Indexes::default() } };
        let (folders, indexes) = futures::join!(listing.complete(), indexes);
        let folders = folders?;

        let mut plain = self.plainly_settled(&folders, &markers, &stored);
        let may_be_later = plain.is_none() || has_hidden_new_block(&folders, &markers, &stored);
        if may_be_later && !(is_whole && stored.root().is_none()) {
            // A listing takes time, and may show a part of a later settle. Only a root that is
            // newer than the listing has all of that settle.
            let (later_markers, later_root) = self.poller.markers_and_root(self.tenant).await?;
            markers.blocks.extend(later_markers.blocks);
            stored = later_root;
            plain = self.plainly_settled(&folders, &markers, &stored);
        }
        let (root, compared) = match stored {
            StoredRoot::Missing => (None, Compared::default()),
            StoredRoot::Damaged(error) => (None, Compared::damaged(error)),
            StoredRoot::Found(root, version) => {
                let compared = match plain {
                    Some(_) => Compared::default(),
                    None => self.compare(&root, &folders).await?,
                };
                (Some((root, version)), compared)
            }
        };
        self.log_trouble(compared.trouble.as_ref());

        let is_skipped = |id: &BlockId, folder: &Folder| {
            let is_needless = depth < Depth::Everything && folder.live_unix_nano.is_none();
            plain.as_ref().is_some_and(|settled| settled.contains(id) || is_needless)
        };
        let mut view = self.view_of(&folders, &indexes, &compared.blocks, &is_skipped).await?;
        let mut settled = Vec::from_iter(plain.into_iter().flatten());
        if compared.trouble.is_none() {
            settled.extend(compared.blocks.iter().map(|block| block.meta.id));
            view.root = root.as_ref().map(|(root, _)| root.clone());
        }
        view.blocklist = view.blocklist.with(&Change::Settled { settled, retired: Vec::new() });
        let live = view.blocklist.live().iter().map(|meta| meta.id);
        let is_unmarked = |id: &BlockId| !markers.blocks.contains_key(id) || view.is_recent(*id);
        self.unmarked = live.filter(is_unmarked).collect();
        let is_damaged = compared.trouble.is_some() && compared.gone.is_empty();
        Ok((view, Audit { root, is_damaged, gone: compared.gone, has_old_index: false }))
    }

    /// Returns the settled blocks if the totals of the root show that they are just the live
    /// folders without a marker. Then no period has to be read.
    fn plainly_settled(
        &self,
        folders: &Folders,
        markers: &Markers,
        stored: &StoredRoot,
    ) -> Option<HashSet<BlockId>> {
        let root = stored.root().filter(|root| self.poller.damaged(self.tenant, root).is_none())?;
        let is_new = |id: &BlockId| markers.blocks.contains_key(id) && !root.is_recent(*id);
        let live = folders.iter().filter(|(_, folder)| folder.live_unix_nano.is_some());
        let settled: HashSet<BlockId> = live.map(|(id, _)| *id).filter(|id| !is_new(id)).collect();
        let id_sum = settled.iter().fold(0u128, |sum, id| sum.wrapping_add(id.0.as_u128()));
        let totals = root.totals();
        (totals.blocks == settled.len() as u64 && totals.id_sum == id_sum).then_some(settled)
    }

    /// Reads all periods, and finds the settled blocks that are gone.
    async fn compare(&self, root: &Root, folders: &Folders) -> Result<Compared> {
        let (poller, tenant) = (self.poller, self.tenant);
        let blocks = match poller.settled_blocks(tenant, root, |_| true).await {
            Err(error) if error.kind() == ErrorKind::Data => return Ok(Compared::damaged(error)),
            blocks => blocks?,
        };
        if let Some(error) = poller.damaged(tenant, root) {
            return Ok(Compared { blocks, ..Compared::damaged(error) });
        }
        let mut heads = Vec::new();
        for block in &blocks {
            let folder = folders.get(&block.meta.id);
            if folder.is_some_and(|it| it.live_unix_nano.is_some()) {
                continue;
            }
            // An unpublished patch may lack its meta. But an earlier version may have marked or
            // deleted it since, and then the scheduler must not write that meta.
            let is_awaited =
                root.unpublished.contains(block.serial) && !folder.is_some_and(Folder::has_meta);
            let path = block.meta.object_path(if is_awaited { DATA_NAME } else { META_NAME });
            let head = async move { Ok((!exists(&*poller.store, &path).await?).then_some(block)) };
            heads.push(head.boxed());
        }
        let missing = try_all(heads, poller.metas_at_once).await?;
        let mut missing: Vec<&Arc<SettledBlock>> = missing.into_iter().flatten().collect();
        if !missing.is_empty() {
            // The scheduler drops a block from the root before it marks the block.
            let later = poller.read_root(tenant).await?;
            let later = later.root().filter(|later| later.epoch == root.epoch);
            let later = later.ok_or_else(|| {
                Error::not_found(format!("the root of tenant {tenant} was replaced"))
            })?;
            missing.retain(|block| {
                later.period_of(block.serial).is_some_and(|it| !it.dropped.contains(block.serial))
            });
        }
        missing.sort_by_key(|block| block.serial);
        let trouble = missing.first().map(|block| {
            let path = block.meta.object_path(META_NAME);
            Error::data(format!("{path} is gone, although its block is settled"))
        });
        let gone = missing.iter().map(|block| block.serial).collect();
        Ok(Compared { blocks, gone, trouble })
    }

    fn log_trouble(&mut self, trouble: Option<&Error>) {
        if let Some(error) = trouble
            && !self.remembered.is_troubled
        {
            tracing::error!(
                tenant = %self.tenant, %error,
                "the catalog of a tenant cannot be used; queries list all its blocks until the scheduler has repaired it"
            );
        }
        self.remembered.is_troubled = trouble.is_some();
    }
}

/// Returns true if the listing shows that a block is marked which the root takes for a new one. A
/// later settle may have moved its spans to a patch that the listing has missed.
fn has_hidden_new_block(folders: &Folders, markers: &Markers, stored: &StoredRoot) -> bool {
    // A listing can also miss both metas of a block that is being marked.
    let is_not_live = |it: &Folder| it.live_unix_nano.is_none() || it.compacted_unix_nano.is_some();
    let mut ids = markers.blocks.keys().filter(|id| folders.get(id).is_some_and(is_not_live));
    stored.root().is_some_and(|root| ids.any(|id| !root.is_recent(*id)))
}

impl Compared {
    fn damaged(error: Error) -> Self {
        Self { trouble: Some(error), ..Self::default() }
    }
}
