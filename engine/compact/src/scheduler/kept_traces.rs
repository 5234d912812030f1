//! The scheduler's knowledge of the single traces that a tenant keeps.
//!
//! The list is read before a block expires, before a downsampling job takes effect, and after a reconciliation if
//! blocks depend on it. So an idle tenant costs no further request.

use std::sync::Arc;

use skein_base::error::Result;
use skein_catalog::{
    kept::{self, Kept},
    lookback::{self, holders_of_hashes},
    manifest::{IndexSegment, Manifest},
    ranges::Ranges,
    segment::{IndexedBlock, trace_hash},
};

use super::{pass::Pass, stages};

/// The list as it was last read, and the indexed blocks that it concerns.
#[derive(Debug, Default)]
pub(super) struct KeptTraces {
    list: Option<Arc<Kept>>,
    /// True if the last attempt to read the list has failed.
    pub(super) has_failed: bool,
    is_read_due: bool,
    /// The number of reconciliations before the serials below were looked up.
    reconciliations: u64,
    /// The blocks in which a look-up has found a kept trace.
    holders: Ranges,
    /// The holders that have expired, as of the last pass of retention.
    pub(super) ending: Ranges,
    /// The downsampled blocks with traces of [`Kept::released`]. None until they are looked up.
    released: Option<Ranges>,
}

impl KeptTraces {
    pub(super) fn is_known(&self) -> bool {
        self.list.is_some()
    }

    pub(super) fn has_any(&self, now_unix_nano: u64) -> bool {
        self.ids(now_unix_nano).next().is_some()
    }

    /// Returns true if the list has this trace, even if its time has run out.
    pub(super) fn has(&self, id: u128) -> bool {
        self.list.as_ref().is_some_and(|it| it.traces.binary_search_by_key(&id, |it| it.id).is_ok())
    }

    /// Returns the blocks with traces that are no longer kept, or for a shorter time. A restored block is
    /// older than [`Kept::released`], and is known by an end that the list lacks.
    pub(super) fn released(&self, manifest: &Manifest) -> Ranges {
        let gone = |end| self.list.as_ref().is_some_and(|list| list.lacks_end(end));
        let stale = manifest.segments.iter().filter(|it| it.kept_until_unix_nano.is_some_and(gone));
        stale.fold(self.released.clone().unwrap_or_default(), |all, it| all.with(&it.serials))
    }

    /// Forgets the serials after a reconciliation, since a new manifest uses them for other blocks.
    pub(super) fn follow_reconciliations(&mut self, count: u64) {
        if std::mem::replace(&mut self.reconciliations, count) != count {
            (self.holders, self.released, self.is_read_due) = (Ranges::default(), None, true);
        }
    }

    fn ids(&self, now_unix_nano: u64) -> impl Iterator<Item = u128> {
        self.list.iter().flat_map(move |list| list.running(now_unix_nano)).map(|it| it.id)
    }

    /// Reads the list. Cost: one request. Errors: those of [`kept::read`].
    pub(super) async fn read(&mut self, pass: &Pass<'_>) -> Result<Arc<Kept>> {
        let read = kept::read(pass.store, pass.id).await;
        self.has_failed = read.is_err();
        let list = Arc::new(read?);
        if self.list.as_ref().is_none_or(|before| before.version != list.version) {
            self.released = None;
        }
        (self.list, self.is_read_due) = (Some(list.clone()), false);
        Ok(list)
    }

    /// Returns those of the `expired` blocks that have no kept trace, and records the others as ending.
    pub(super) async fn without_kept(
        &mut self,
        pass: &Pass<'_>,
        manifest: &Manifest,
        mut expired: Vec<Arc<IndexedBlock>>,
    ) -> Result<Vec<Arc<IndexedBlock>>> {
        let serials = || expired.iter().map(|block| block.serial);
        let unknown = Ranges::of(serials().filter(|&it| !self.holders.contains(it)));
        if !unknown.is_empty() {
            self.read(pass).await?;
            let hashes: Vec<u64> = self.ids(pass.now()).map(trace_hash).collect();
            let found = holders(pass, manifest, |it| it.serials.meets(&unknown), &hashes).await?;
            self.holders = self.holders.with(&found);
        }
        self.ending = Ranges::of(serials().filter(|&it| self.holders.contains(it)));
        expired.retain(|block| !self.ending.contains(block.serial));
        Ok(expired)
    }

    /// Finds the downsampled blocks with traces that are no longer kept. When these blocks are replaced,
    /// takes the traces off the list.
    pub(super) async fn follow_released(&mut self, pass: &Pass<'_>) -> Result<()> {
        let manifest = pass.view().manifest.clone();
        let segments = manifest.as_ref().map_or(&[][..], |manifest| &manifest.segments);
        let has_kept =
            |it: &IndexSegment| it.kept_until_unix_nano.is_some() && it.totals.blocks > 0;
        let matters = self.has_any(pass.now()) || segments.iter().any(|it| has_kept(it));
        if self.has_failed || self.is_read_due && matters {
            self.read(pass).await?;
        }
        self.is_read_due = false;
        let (Some(list), Some(manifest)) = (self.list.clone(), &manifest) else { return Ok(()) };
        if self.released.is_none() {
            let hashes: Vec<u64> = list.released.iter().copied().map(trace_hash).collect();
            let named = holders(pass, manifest, has_kept, &hashes).await?;
            self.released = Some(named.with(&with_unlisted(pass, manifest, &list).await?));
        }
        let released = self.released.clone().unwrap_or_default();
        let is_done = segments.iter().all(|segment| stages::blocks_among(segment, &released) == 0);
        if is_done && !list.released.is_empty() {
            kept::forget_released(pass.store, pass.id, list.version).await?;
            self.list = Some(Arc::new(Kept { released: Vec::new(), ..(*list).clone() }));
        }
        Ok(())
    }
}

/// Returns the serials of the segments in the last stage that have more traces than `list` keeps in them.
/// A restore may bring such a block back. A lost list and an archived segment prove nothing.
async fn with_unlisted(pass: &Pass<'_>, manifest: &Manifest, list: &Kept) -> Result<Ranges> {
    let mut asked = manifest.segments.clone();
    asked.retain(|it| stages::has_only_kept(it) && list.version != Default::default());
    let hashes: Vec<u64> = list.running(pass.now()).map(|it| trace_hash(it.id)).collect();
    let kept = lookback::holders(&pass.segments(), pass.id, &asked, &hashes).await?;
    asked.retain(|segment| {
        let own = kept.found.iter().filter(|it| segment.serials.contains(it.serial)).count();
        segment.totals.traces > own as u64 && kept.unreadable.iter().all(|it| it.0.id != segment.id)
    });
    Ok(asked.iter().fold(Ranges::default(), |all, it| all.with(&it.serials)))
}

/// Returns the serials of the blocks that may have one of the traces, in the segments that are meant.
async fn holders(
    pass: &Pass<'_>,
    manifest: &Manifest,
    is_meant: impl Fn(&IndexSegment) -> bool + Send,
    hashes: &[u64],
) -> Result<Ranges> {
    let asked: Vec<_> = manifest.segments.iter().filter(|it| is_meant(it)).cloned().collect();
    let found = holders_of_hashes(&pass.segments(), pass.id, &asked, hashes).await?;
    Ok(Ranges::of(found.into_iter().map(|(_, serial)| serial)))
}
