//! Keeps open deletions [cancellable](skein_catalog::cancellation), and rolls cancelled ones back.

use std::{collections::BTreeMap, sync::Arc};

use skein_base::error::{ErrorKind, Result};
use skein_catalog::{
    cancellation::{self, Decision, Undo, checkpoint_path},
    checkpoint::Checkpoint,
    deletions::{self, Action, Deletion, Receipt, State},
    meta::is_disk_full,
    records,
};
use skein_spans::BlockId;

use super::{catalog::TenantCatalog, erasure::Erasure, pass::Pass, repair, replicas};
use crate::restore::{Restore, RestoreOptions};

/// Whether a request can be cancelled.
#[derive(Debug, Clone, Default)]
pub(super) enum Window {
    /// Its decision and its checkpoint were not read yet. No job applies it.
    #[default]
    Unknown,
    Open(Arc<Checkpoint>),
    Cancelled(Arc<Checkpoint>),
    Closed,
}

impl Window {
    /// Returns true if jobs apply the request.
    pub(super) fn is_in_force(&self) -> bool {
        matches!(self, Self::Open(_) | Self::Closed)
    }
}

pub(super) async fn follow_decision(
    pass: &Pass<'_>,
    erasure: &mut Erasure,
    is_decided: bool,
    now: &Arc<Checkpoint>,
) -> Result<()> {
    let id = erasure.deletion.id;
    let decision =
        if is_decided { cancellation::read_decision(pass.store, pass.id, id).await? } else { None };
    if decision == Some(Decision::Commit) {
        return close_window(pass, erasure).await;
    }
    let mut checkpoint = match &erasure.window {
        Window::Open(checkpoint) => Some(checkpoint.clone()),
        _ => checkpoint_of(pass, erasure, decision.is_some(), now).await?,
    };
    if let Some(old) = checkpoint.as_ref().filter(|old| is_outdated(old, now, &erasure.deletion)) {
        let renewed = Checkpoint { manifest: now.manifest.clone(), ..(**old).clone() };
        erasure.window = Window::Unknown;
        records::write(pass.store, &checkpoint_path(pass.id, id), &renewed).await?;
        checkpoint = Some(Arc::new(renewed));
    }
    match (checkpoint, decision) {
        (None, _) => {
            erasure.window = Window::Closed;
            erasure.deletion.receipt.undo = None;
            tracing::warn!(tenant = %pass.id, deletion = %id, "a deletion has no checkpoint, so it cannot be cancelled");
            cancellation::force_commit(pass.store, pass.id, id).await?;
        }
        (Some(checkpoint), Some(Decision::Cancel(undo))) => erasure.cancel(checkpoint, undo),
        (Some(checkpoint), _) => erasure.window = Window::Open(checkpoint),
    }
    Ok(())
}

/// Returns true if a restore, which begins a new epoch, has added exact counts that a rollback to `old` would
/// drop, and no request has changed the restored manifest. A rebuilt manifest does not show a mask's work.
fn is_outdated(old: &Checkpoint, now: &Checkpoint, request: &Deletion) -> bool {
    let (old, Some(new)) = (old.manifest.as_deref(), now.manifest.as_deref()) else { return false };
    (request.action == Action::Delete || request.receipt.replaced_blocks.is_empty())
        && new.purges.iter().all(|purge| purge.changed_unix_nano == 0)
        && !new.counts_missing_in(old).is_empty()
        && old.is_none_or(|it| it.epoch != new.epoch && it.counts_missing_in(Some(new)).is_empty())
}

/// Returns the stored checkpoint of a request. Stores `now` if no job has changed anything yet.
/// Errors: `Data` if the rollback of a cancelled request needs a corrupt checkpoint. Going on without
/// it would erase the traces that the operator wants back.
async fn checkpoint_of(
    pass: &Pass<'_>,
    Erasure { deletion, .. }: &Erasure,
    is_cancelled: bool,
    now: &Arc<Checkpoint>,
) -> Result<Option<Arc<Checkpoint>>> {
    let path = checkpoint_path(pass.id, deletion.id);
    let corruption = match records::read(pass.store, &path).await {
        Ok(Some(stored)) => return Ok(Some(Arc::new(stored))),
        Err(error) if error.kind() != ErrorKind::Data => return Err(error),
        read => read.err(),
    };
    let purge = now.manifest.as_ref().and_then(|it| it.purge_of(deletion.id));
    if !deletion.receipt.replaced_blocks.is_empty()
        || purge.is_some_and(|it| it.changed_unix_nano > 0)
    {
        return corruption.filter(|_| is_cancelled).map_or(Ok(None), Err);
    }
    match records::write(pass.store, &path, &**now).await {
        Err(error) if is_disk_full(&error) => Ok(None),
        written => written.map(|()| Some(now.clone())),
    }
}

async fn close_window(pass: &Pass<'_>, erasure: &mut Erasure) -> Result<()> {
    records::delete(pass.store, &checkpoint_path(pass.id, erasure.deletion.id)).await?;
    erasure.window = Window::Closed;
    Ok(())
}

/// Makes a request final. Returns false if it was cancelled first.
pub(super) async fn commit(pass: &Pass<'_>, erasure: &mut Erasure) -> Result<bool> {
    let Window::Open(checkpoint) = erasure.window.clone() else {
        return Ok(matches!(erasure.window, Window::Closed));
    };
    match cancellation::decide(pass.store, pass.id, erasure.deletion.id, Decision::Commit).await {
        Ok(Decision::Cancel(undo)) => {
            erasure.cancel(checkpoint, undo);
            Ok(false)
        }
        // Only deleting makes room. Without its checkpoint, the request is not rolled back.
        Err(error) if !is_disk_full(&error) => Err(error),
        _ => close_window(pass, erasure).await.map(|()| true),
    }
}

/// Returns true if the request is final, and had to be written again.
pub(super) async fn repair_committed(pass: &Pass<'_>, erasure: &Erasure) -> Result<bool> {
    Ok(matches!(erasure.window, Window::Closed)
        && cancellation::repair_committed(pass.store, pass.id, &erasure.deletion).await?)
}

/// Rolls the tenant back to the checkpoint of a cancelled request, and finishes the request. This
/// also undoes the work of the other requests since then, so they begin again.
pub(super) async fn roll_back(
    pass: &Pass<'_>,
    catalog: &mut TenantCatalog,
    erasure: &mut Erasure,
    checkpoint: Arc<Checkpoint>,
    others: &mut BTreeMap<BlockId, Erasure>,
) -> Result<()> {
    pass.withdraw();
    erasure.save(pass).await?;
    for other in others.values_mut() {
        other.begin_again();
        other.save(pass).await?;
    }
    let (store, clock) = (pass.parts.store.clone(), pass.parts.clock.clone());
    let (tenant, settings) = (pass.id.clone(), pass.settings.clone());
    let restore = Restore::new(store, None, clock, tenant, settings, RestoreOptions::default());
    // No repair of the manifest covers the segments that only the checkpoint names.
    let (mut repaired, current) = ((*checkpoint).clone(), Checkpoint::of(&pass.view(), pass.now()));
    for segment in repaired.manifest.iter_mut().flat_map(|it| &mut Arc::make_mut(it).segments) {
        if catalog.replicas.has_segment(segment.id)
            && !current.needs_segment(segment.id)
            && !replicas::is_sound(pass, segment).await.unwrap_or(false)
            && let Some(copy) = repair::restore_segment(pass, &catalog.replicas, segment).await?
        {
            *segment = Arc::new(copy);
        }
    }
    catalog.manifests.doubt();
    let report = restore.rolling_back_to(Arc::new(repaired)).apply().await?;
    let reconciliation = catalog.reconcile(pass).await?;
    catalog.repair(pass, reconciliation).await?;

    // A later checkpoint would bring the work of this request back.
    let now = Arc::new(Checkpoint::of(&pass.view(), pass.now()));
    for (id, other) in others {
        if let Window::Open(own) | Window::Cancelled(own) = &mut other.window
            && own.is_not_before(&checkpoint)
        {
            records::write(pass.store, &checkpoint_path(pass.id, *id), &*now).await?;
            *own = now.clone();
        }
    }
    let mut deletion = erasure.deletion.clone();
    let undo = deletion.receipt.undo.take().unwrap_or_default();
    deletion.receipt = Receipt {
        state: State::Incomplete,
        undo: Some(Undo { finished_unix_nano: Some(pass.now()), ..undo }),
        obstacles: report.problems,
        ..deletion.receipt
    };
    // A failed write may have taken effect, and the traces are back in any case.
    let finished = deletions::finish(pass.store, pass.id, &deletion).await;
    pass.parts.catalog.set_deletion(pass.id, Arc::new(deletion.clone()));
    finished?;
    if let Some(problem) = deletion.receipt.obstacles.first() {
        tracing::error!(tenant = %pass.id, deletion = %deletion.id, %problem, "a deletion was cancelled, but some traces could not be restored");
    } else {
        tracing::info!(tenant = %pass.id, deletion = %deletion.id, "a deletion was cancelled, and its traces were restored");
    }
    Ok(())
}
