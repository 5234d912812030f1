//! Compares the store with the [witness](skein_catalog::witness), and keeps losses across restarts.
//!
//! A pass ends by recording the tenant's segments and unindexed blocks. Jobs replace these, but never
//! by older arrivals. So whatever is newer than the manifest must still be in the tenant's folder. If
//! the segments are unchanged, so must all unindexed blocks.

use std::{collections::HashSet, time::Duration};

use object_store::{ObjectStore, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::{clock::nanos, error::Result, tenant::TenantId};
use skein_catalog::{
    BlockMeta, Catalog, TenantBlocks,
    accounting::Loss,
    kept::{KEPT_FOLDER, kept_path},
    manifest::{Manifest, catalog_path},
    meta::{DATA_NAME, exists, object_path},
    poll::{Poller, Reconciliation},
    records,
    witness::{Holding, Witness},
};
use skein_spans::BlockId;
use skein_store::corruption;

use super::{
    SchedulerParts,
    losses::{Losses, StoredLosses},
    pass::Pass,
};
use crate::retention::has_outlived;

const STATE: &str = "state";
const KEPT: &str = "kept";
/// An unchanged state is written again, and the kept lists are checked, this often.
const PERIOD: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct State {
    /// The time of the pass, rounded down to a [`PERIOD`].
    seen_unix_nano: u64,
    /// The tenant's `block_retention`, for readers without the settings.
    #[serde(default)]
    retention: Duration,
    /// The retention of downsampled blocks.
    #[serde(default)]
    longest_retention: Duration,
    segments: Vec<Holding>,
    blocks: Vec<Holding>,
    losses: StoredLosses,
}

/// A tenant's stored data at the end of its last pass.
#[derive(Debug, Default)]
pub(super) struct Audit {
    /// None until it is loaded, and without a witness.
    state: Option<State>,
    /// True until a reconciliation was compared with the state.
    is_due: bool,
    /// True if the state has blocks that its file lacks.
    is_unsaved: bool,
    /// True while the pass has changed nothing, so that any difference is somebody else's doing.
    pub(super) is_pass_idle: bool,
    /// In a cluster: the losses that the store has for the next scheduler.
    shared: StoredLosses,
}

impl Audit {
    /// Begins a pass. Returns true if it needs a reconciliation.
    pub(super) async fn begin(&mut self, pass: &Pass<'_>, losses: &mut Losses) -> bool {
        if let Some(state) = &mut self.state {
            // A block that was flushed since the last pass may already be gone from the store.
            self.is_unsaved |= !self.is_due && state.add_blocks(&pass.view());
            return self.check_view(pass);
        }
        let tenant = pass.id.clone();
        let load = move |witness: Witness| State::read(&witness, &tenant);
        let Some(mut state) = with_witness(pass.parts, load).await else { return false };
        if pass.parts.cluster.is_some() {
            // Another scheduler may have removed blocks since, and their marks do not stay longer.
            if pass.now().abs_diff(state.seen_unix_nano) >= nanos(pass.deletion_wait()) {
                state.segments.clear();
                state.blocks.clear();
            }
            let stored = records::read::<StoredLosses>(pass.store, &losses_path(pass.id)).await;
            self.shared = stored.ok().flatten().unwrap_or_default();
            losses.load(&self.shared);
        }
        losses.load(&state.losses);
        (self.state, self.is_due) = (Some(state), true);
        true
    }

    /// Returns true if the view lacks something, so that it needs a reconciliation.
    pub(super) fn check_view(&mut self, pass: &Pass<'_>) -> bool {
        if let Some(state) = &self.state {
            let view = pass.view();
            let manifest = view.manifest.as_deref();
            let changed = manifest.filter(|_| !state.is_current(manifest));
            let state = state.retained(pass);
            self.is_due |= !beyond(&state.segments, manifest).is_empty()
                || !unknown(beyond(&state.blocks, changed), &view).is_empty();
        }
        self.is_due
    }

    /// Records what a reconciliation lacks. Cost: one request per missing unindexed block.
    pub(super) async fn compare(
        &mut self,
        pass: &Pass<'_>,
        found: &Reconciliation,
        are_segments_counted: bool,
        losses: &mut Losses,
    ) -> Result<()> {
        self.is_due |= self.is_pass_idle && self.state.is_some();
        let (Some(state), true) = (&self.state, self.is_due) else { return Ok(()) };
        let (view, manifest) = (pass.view(), found.manifest.as_ref().map(|it| &*it.0));
        let retained = state.retained(pass);
        let changed = manifest.filter(|_| !state.is_current(manifest));
        for block in retained.lost_blocks(pass.store, pass.id, &view, changed).await? {
            losses.add_holding(pass, block);
        }
        let expected = beyond(&retained.segments, manifest);
        if !are_segments_counted && let Some(loss) = state.loss_of(&expected, &view, manifest) {
            losses.add_group(pass, &expected, loss);
        }
        self.is_due = false;
        Ok(())
    }

    /// Ends a pass. Writes only what has changed.
    pub(super) async fn end(&mut self, pass: &Pass<'_>, losses: &Losses) {
        if self.state.is_none() || self.is_due {
            return;
        }
        let losses = losses.stored();
        if pass.parts.cluster.is_some() && losses != self.shared {
            let path = losses_path(pass.id);
            let written = if losses.is_empty() {
                records::delete(pass.store, &path).await
            } else {
                records::write(pass.store, &path, &losses).await
            };
            if written.is_ok() {
                self.shared = losses.clone();
            }
        }
        if !std::mem::take(&mut self.is_unsaved) && self.state == Some(State::of(pass, &losses)) {
            return;
        }
        // The view is read after these files, so it accounts for their blocks.
        let tenant = pass.id.clone();
        let flushed = with_witness(pass.parts, move |witness| witness.flushed(&tenant)).await;
        let (tenant, state) = (pass.id.clone(), State::of(pass, &losses));
        self.state = Some(state.clone());
        let save = move |witness: Witness| {
            if state.segments.is_empty() && state.blocks.is_empty() && state.losses.is_empty() {
                witness.remove(&tenant, STATE);
            } else {
                witness.write(&tenant, STATE, &state);
            }
            for block in flushed.unwrap_or_default() {
                witness.remove(&tenant, &block.id.to_string());
            }
        };
        with_witness(pass.parts, save).await;
    }
}

/// Returns what a store lacks of a tenant's record in `witness`. Only reads. Errors: those of the store.
pub async fn witnessed_loss(
    store: &dyn ObjectStore,
    (poller, catalog): (&Poller, &Catalog),
    witness: &Witness,
    tenant: &TenantId,
    now_unix_nano: u64,
) -> Result<Loss> {
    let state = State::read(witness, tenant);
    let found = poller.reconcile(tenant).await?;
    let (view, manifest) = (catalog.snapshot(tenant), found.manifest.as_ref().map(|it| &*it.0));
    let changed = manifest.filter(|_| !state.is_current(manifest));
    // The scheduler may have moved to another process since.
    let state = state.retained_at(state.retention, state.longest_retention, now_unix_nano);
    let blocks = state.lost_blocks(store, tenant, &view, changed).await?;
    let mut loss =
        state.loss_of(&beyond(&state.segments, manifest), &view, manifest).unwrap_or_default();
    loss.blocks += blocks.len() as u64;
    loss.spans += blocks.iter().map(|it| it.spans).sum::<u64>();
    // Once the scheduler has reported a loss, its record no longer has these blocks.
    let mut reported = Losses::default();
    reported.load(&state.losses);
    reported.forget_old(now_unix_nano);
    Ok(if loss.spans > 0 { loss } else { reported.total() })
}

impl State {
    fn read(witness: &Witness, tenant: &TenantId) -> Self {
        let mut state: Self = witness.read(tenant, STATE).unwrap_or_default();
        // The file of a block can outlast the pass that has indexed it.
        let indexed = state.segments.iter().map(|it| it.last_unix_nano).max();
        let flushed = witness.flushed(tenant).into_iter();
        state.blocks.extend(flushed.filter(|it| Some(it.last_unix_nano) > indexed));
        state.blocks.sort_by_key(|it| it.id);
        state.blocks.dedup_by_key(|it| it.id);
        state
    }

    /// Adds the unindexed blocks of `view`. Returns true if one is new.
    fn add_blocks(&mut self, view: &TenantBlocks) -> bool {
        let known: HashSet<BlockId> = self.blocks.iter().map(|it| it.id).collect();
        self.blocks.extend(unindexed(view).filter(|it| !known.contains(&it.id)));
        self.blocks.len() > known.len()
    }

    /// Returns true if `manifest` has the recorded segments, so that no job has taken a recorded block.
    fn is_current(&self, manifest: Option<&Manifest>) -> bool {
        self.segments == segments_of(manifest)
    }

    /// Returns the holdings that retention leaves whole.
    fn retained(&self, pass: &Pass<'_>) -> Self {
        let settings = &pass.settings;
        self.retained_at(settings.block_retention, settings.longest_retention(), pass.now())
    }

    fn retained_at(&self, retention: Duration, longest: Duration, now_unix_nano: u64) -> Self {
        let stays = |it: &Holding| {
            let age = if it.is_downsampled { longest } else { retention };
            !has_outlived(it.first_unix_nano, age, now_unix_nano)
        };
        Self {
            segments: self.segments.iter().copied().filter(stays).collect(),
            blocks: self.blocks.iter().copied().filter(stays).collect(),
            losses: self.losses.clone(),
            ..Self::default()
        }
    }

    /// Returns the missing blocks, except those that a `manifest` with other segments may have taken.
    async fn lost_blocks(
        &self,
        store: &dyn ObjectStore,
        tenant: &TenantId,
        view: &TenantBlocks,
        manifest: Option<&Manifest>,
    ) -> Result<Vec<Holding>> {
        let mut lost = Vec::new();
        for block in unknown(beyond(&self.blocks, manifest), view) {
            let data = object_path(tenant, block.id, DATA_NAME);
            if !view.corrupt_metas.contains(&block.id) && !exists(store, &data).await? {
                lost.push(block);
            }
        }
        Ok(lost)
    }

    /// Returns what the store lacks of the `expected` segments.
    fn loss_of(
        &self,
        expected: &[Holding],
        view: &TenantBlocks,
        manifest: Option<&Manifest>,
    ) -> Option<Loss> {
        // Nothing tells how many spans a block with an unreadable meta has.
        if expected.is_empty() || !view.corrupt_metas.is_empty() {
            return None;
        }
        let left = candidates(self, view, manifest);
        let loss = shortfall(expected, &left)?;
        // A lost patch may have had the spans of older blocks that are back.
        Some(shortfall(&self.segments, &left).filter(|it| it.spans < loss.spans).unwrap_or(loss))
    }

    fn of(pass: &Pass<'_>, losses: &StoredLosses) -> Self {
        let (view, now) = (pass.view(), pass.now());
        Self {
            seen_unix_nano: now - now % nanos(PERIOD),
            retention: pass.settings.block_retention,
            longest_retention: pass.settings.longest_retention(),
            segments: segments_of(view.manifest.as_deref()),
            blocks: unindexed(&view).collect(),
            losses: losses.clone(),
        }
    }
}

fn unindexed(view: &TenantBlocks) -> impl Iterator<Item = Holding> {
    view.blocklist.live().iter().filter(|it| it.tempo.is_none()).map(|it| Holding::of_block(it))
}

fn losses_path(tenant: &TenantId) -> Path {
    catalog_path("losses", tenant)
}

fn segments_of(manifest: Option<&Manifest>) -> Vec<Holding> {
    manifest.iter().flat_map(|it| &it.segments).map(|it| Holding::of_segment(it)).collect()
}

/// Returns the newest arrival that a manifest has indexed.
pub(super) fn newest_arrival(manifest: Option<&Manifest>) -> Option<u64> {
    manifest?.segments.iter().map(|it| it.last_arrival_unix_nano).max()
}

/// Returns the holdings that are newer than all of `manifest`.
fn beyond(holdings: &[Holding], manifest: Option<&Manifest>) -> Vec<Holding> {
    let newest = newest_arrival(manifest);
    holdings.iter().copied().filter(|it| it.spans > 0 && Some(it.last_unix_nano) > newest).collect()
}

fn unknown(mut blocks: Vec<Holding>, view: &TenantBlocks) -> Vec<Holding> {
    if !blocks.is_empty() {
        let known = view.known_ids();
        blocks.retain(|it| !known.contains(&it.id));
    }
    blocks
}

/// Returns everything in the store that may have the spans of the recorded segments. That includes
/// marked blocks without a successor, which the review judges.
fn candidates(state: &State, view: &TenantBlocks, manifest: Option<&Manifest>) -> Vec<Holding> {
    let (list, indexed) = (&view.blocklist, newest_arrival(manifest));
    let recorded = state.segments.iter().map(|it| it.last_unix_nano).max();
    let live: HashSet<BlockId> = list.live().iter().map(|it| it.id).collect();
    let is_candidate = |block: &BlockMeta| {
        let arrival = Some(block.created_unix_nano);
        block.tempo.is_none()
            && (arrival <= recorded || !block.replaces.is_empty())
            && (arrival > indexed || live.contains(&block.id))
    };
    let blocks = list.known().chain(view.withheld.iter().map(|it| &it.meta));
    let blocks = blocks.filter(|it| is_candidate(it)).map(|it| Holding::of_block(it));
    blocks.chain(segments_of(manifest)).collect()
}

/// Returns what `found` lacks of `expected`.
fn shortfall(expected: &[Holding], found: &[Holding]) -> Option<Loss> {
    let since = expected.iter().map(|it| it.first_unix_nano).min()?;
    let missing = |count: fn(&Holding) -> u64| {
        let left: u64 = found.iter().filter(|it| it.last_unix_nano >= since).map(count).sum();
        expected.iter().map(count).sum::<u64>().saturating_sub(left)
    };
    let (blocks, spans) = (missing(|it| it.blocks).max(1), missing(|it| it.spans));
    (spans > 0).then_some(Loss { blocks, spans })
}

/// Runs `work` on a thread that may block. Returns None without a witness.
pub(super) async fn with_witness<T: Send + 'static>(
    parts: &SchedulerParts,
    work: impl FnOnce(Witness) -> T + Send + 'static,
) -> Option<T> {
    let witness = parts.witness.clone()?;
    tokio::task::spawn_blocking(move || work(witness)).await.ok()
}

/// Reports the kept lists that vanish: Skein never deletes one. Returns only without a witness.
pub(super) async fn watch_kept_lists(parts: &SchedulerParts) {
    let recorded = |witness: Witness| {
        let mut tenants = witness.tenants();
        tenants.retain(|tenant| witness.read::<bool>(tenant, KEPT).is_some());
        tenants
    };
    let mut listed = HashSet::<TenantId>::new();
    while let Some(tenants) = with_witness(parts, recorded).await {
        for tenant in tenants {
            let path = kept_path(&tenant);
            if !listed.contains(&tenant) && matches!(exists(&*parts.store, &path).await, Ok(false))
            {
                drop(corruption::found(&path, "the object is missing, so kept traces will expire"));
                with_witness(parts, move |witness| witness.remove(&tenant, KEPT)).await;
            }
        }
        tokio::time::sleep(PERIOD).await;
        listed = record_kept_lists(parts).await.unwrap_or_default();
    }
}

/// Records and returns the tenants that have a list of kept traces. Cost: one listing.
pub(super) async fn record_kept_lists(parts: &SchedulerParts) -> Option<HashSet<TenantId>> {
    let listed = records::list_by_tenant(&*parts.store, &Path::from(KEPT_FOLDER)).await.ok()?;
    let record = move |witness: Witness| {
        let tenants: HashSet<TenantId> = listed.into_keys().collect();
        tenants.iter().for_each(|tenant| witness.write(tenant, KEPT, &true));
        tenants
    };
    with_witness(parts, record).await
}
