//! The steps of one request to delete or mask traces, from `hidden` to `erased`.
//!
//! | phase | waits until |
//! |---|---|
//! | flushing | all ingesters have written their spans to blocks, and have dropped their logs |
//! | rewriting | these blocks are indexed, and all segments are clean. Now the state is `rewritten` |
//! | deleting | the blocks and segments that were replaced up to then are deleted |
//! | flushing, rewriting | the same, for late spans. If a job has met some, deleting follows again |
//! | forgetting | a last search has found nothing, and all processes have emptied their caches |
//!
//! The phase lives only in memory. Each step can be repeated, so a new scheduler begins again with
//! the first one. Until the first old file is deleted, the request can be [cancelled](super::cancelling).

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt, StreamExt, stream};
use skein_base::{
    clock::format_rfc3339,
    error::{ErrorKind, Result},
};
use skein_catalog::{
    BlockMeta, Blocklist, TenantBlocks,
    cancellation::{self, Undo},
    checkpoint::Checkpoint,
    deletions::{self, Action, Deletion, Receipt, State},
    kept,
    log_records::{self, Dropped},
    lookback::holders_of_hashes,
    meta::read_any_meta,
    migration::tenant_index::delete_old_indexes,
    redaction::{MaskRule, ShapeSurvey},
    segment::trace_hash,
    tombstones::{self, Tombstones},
};
use skein_spans::BlockId;

use super::{
    SchedulerParts,
    board::Kind,
    broadcasts::{Answer, Broadcast},
    cancelling::{Window, commit, repair_committed},
    catalog::TenantCatalog,
    grace_period::GracePeriod,
    manifests::Manifests,
    offer::Attempts,
    pass::Pass,
    receipts,
};
use crate::{
    backoff::Retry,
    ids::read_trace_ids,
    jobs::{blocks_with_traces, next_cleaning},
    retention::{Step, is_past, is_stray},
};

const BLOCKS_AT_ONCE: usize = 16;
/// The longest wait before the next attempt. Each attempt makes all ingesters write small blocks.
const RETRY_MAX: Duration = Duration::from_secs(600);
/// The most obstacles that a receipt names. One more sentence counts the others.
const OBSTACLES_MAX: usize = 1_000;

/// An open deletion, and its progress.
#[derive(Debug)]
pub(super) struct Erasure {
    pub(super) deletion: Deletion,
    /// The indexed blocks that a purge could not read, each with the reason.
    pub(super) corrupt: BTreeMap<BlockId, String>,
    pub(super) window: Window,
    /// The receipt that the store has.
    stored: Receipt,
    phase: Phase,
    /// The old copies, as of the last time that all segments were clean.
    leftovers: Option<Leftovers>,
    /// The obstacles at which the last attempt has ended after rewriting.
    late_obstacles: Vec<String>,
    retry: Retry,
    /// What a mask does to late spans once it is finished, as of the last search.
    mask_rule: Option<MaskRule>,
}

#[derive(Debug)]
enum Phase {
    Starting,
    Flushing(Answer),
    Rewriting {
        /// The blocks that must be indexed, and the epoch of the manifest that lacked them.
        blocks: HashSet<BlockId>,
        epoch: Option<BlockId>,
        unanswered: Vec<String>,
    },
    Deleting,
    Forgetting(Answer),
    Finished,
}

/// The objects that may still have the traces, although no query reads them.
#[derive(Debug, Clone)]
struct Leftovers {
    blocks: HashSet<BlockId>,
    segments: Vec<BlockId>,
    /// The folders without a meta.
    unfinished: HashSet<BlockId>,
    seen_unix_nano: u64,
    /// The time at which a job had last changed one of the traces, or 0.
    changed_unix_nano: u64,
}

impl Erasure {
    pub(super) fn new(deletion: Deletion) -> Self {
        Self {
            stored: deletion.receipt.clone(),
            deletion,
            window: Window::Unknown,
            phase: Phase::Starting,
            corrupt: BTreeMap::new(),
            leftovers: None,
            late_obstacles: Vec::new(),
            retry: Retry::default(),
            mask_rule: None,
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self.phase, Phase::Finished)
    }

    /// Records that the request is cancelled.
    pub(super) fn cancel(&mut self, checkpoint: Arc<Checkpoint>, undo: Undo) {
        (self.window, self.phase) = (Window::Cancelled(checkpoint), Phase::Starting);
        self.deletion.receipt.undo = Some(undo);
    }

    /// Forgets the progress, because a rollback is going to undo it. A mask hides its traces again.
    pub(super) fn begin_again(&mut self) {
        (self.phase, self.leftovers, self.retry) = (Phase::Starting, None, Retry::default());
        self.late_obstacles.clear();
        self.deletion.receipt.rewritten_unix_nano = None;
        self.set_obstacles(Vec::new());
    }

    /// Returns true if the request cannot go on before this block is indexed or rewritten.
    pub(super) fn waits_for(&self, block: &BlockMeta) -> bool {
        match &self.phase {
            _ if block.tempo.is_some() => self.touches(block),
            Phase::Rewriting { blocks, .. } => blocks.contains(&block.id),
            _ => false,
        }
    }

    fn touches(&self, block: &BlockMeta) -> bool {
        self.deletion.times.overlaps(&block.seconds())
    }

    fn set_obstacles(&mut self, mut obstacles: Vec<String>) {
        obstacles.extend(self.late_obstacles.iter().cloned());
        if obstacles.len() > OBSTACLES_MAX {
            let more = obstacles.split_off(OBSTACLES_MAX).len();
            obstacles.push(format!("{more} more obstacles are not listed"));
        }
        let receipt = &mut self.deletion.receipt;
        receipt.state = match receipt.rewritten_unix_nano {
            _ if !obstacles.is_empty() => State::Incomplete,
            Some(_) => State::Rewritten,
            None => State::Hidden,
        };
        receipt.obstacles = obstacles;
    }

    /// Goes through the phases until one has to wait, or the request is cancelled. After an error,
    /// the phase is repeated.
    pub(super) async fn advance(
        &mut self,
        pass: &Pass<'_>,
        catalog: &mut TenantCatalog,
        grace: &GracePeriod,
        attempts: &Attempts,
    ) -> Result<()> {
        while self.window.is_in_force() {
            let next = match &self.phase {
                Phase::Starting if self.retry.waits(pass.now()) => None,
                Phase::Starting => {
                    repair_committed(pass, self).await?;
                    Some(Phase::Flushing(pass.shared.ask(pass.id, Broadcast::Flush)))
                }
                Phase::Flushing(answer) => match answer.get().cloned() {
                    // The ingesters may have flushed without learning of the request.
                    Some(_) if repair_committed(pass, self).await? => {
                        Some(self.try_again(pass, Vec::new()))
                    }
                    Some(unanswered) => {
                        catalog.manifests.refresh(pass).await?;
                        let view = pass.view();
                        let (blocks, epoch) = (own_live(&view).collect(), view.epoch());
                        Some(Phase::Rewriting { blocks, epoch, unanswered })
                    }
                    None => None,
                },
                Phase::Rewriting { .. } => self.after_rewriting(pass, catalog, attempts).await?,
                Phase::Deleting => {
                    let left = self.leftovers.as_ref();
                    let is_done = left.is_none_or(|it| are_gone(pass, &catalog.manifests, it));
                    let held = grace.until_unix_nano();
                    let held = held.filter(|_| !is_done && grace.keeps_files());
                    self.set_obstacles(Vec::from_iter(held.map(|until| {
                        format!(
                            "the retention was reduced, so all old files stay until {}; skein retention confirm ends this",
                            format_rfc3339(until)
                        )
                    })));
                    if is_done {
                        // From the next flush on, ingesters discard the spans of a final deletion.
                        commit(pass, self).await?;
                        self.save(pass).await?;
                    }
                    is_done.then_some(Phase::Starting)
                }
                Phase::Forgetting(answer) => match answer.get().cloned() {
                    Some(unanswered) if unanswered.is_empty() => Some(self.end(pass).await?),
                    Some(unanswered) => Some(self.try_again(pass, unanswered)),
                    None => None,
                },
                Phase::Finished => None,
            };
            match next {
                Some(next) => self.phase = next,
                None => break,
            }
        }
        Ok(())
    }

    /// Stores the receipt, if it has changed.
    pub(super) async fn save(&mut self, pass: &Pass<'_>) -> Result<()> {
        self.count_spans(pass);
        let Erasure { deletion, stored, .. } = self;
        let Receipt { state, obstacles, .. } = &deletion.receipt;
        if deletion.receipt == *stored {
            return Ok(());
        }
        let updated = deletions::update(pass.store, pass.id, deletion).await;
        pass.parts.catalog.set_deletion(pass.id, Arc::new(deletion.clone()));
        updated?;
        let (tenant, id) = (pass.id, deletion.id);
        match obstacles.first() {
            _ if *state == stored.state => {}
            Some(obstacle) => {
                tracing::warn!(%tenant, deletion = %id, obstacles = obstacles.len(), %obstacle, "a deletion is incomplete");
            }
            None => tracing::info!(%tenant, deletion = %id, ?state, "a deletion changed state"),
        }
        *stored = deletion.receipt.clone();
        Ok(())
    }

    fn count_spans(&mut self, pass: &Pass<'_>) {
        let (view, deletion) = (pass.view(), &mut self.deletion);
        let purge = view.manifest.as_ref().and_then(|it| it.purge_of(deletion.id));
        // A manifest that was built again has lost the count.
        deletion.receipt.spans = deletion.receipt.spans.max(purge.map_or(0, |it| it.spans));
    }

    /// Returns the next phase, or None while blocks or segments may have the traces.
    async fn after_rewriting(
        &mut self,
        pass: &Pass<'_>,
        catalog: &mut TenantCatalog,
        attempts: &Attempts,
    ) -> Result<Option<Phase>> {
        if !self.is_rewritten(pass, &catalog.manifests, attempts) {
            return Ok(None);
        }
        if matches!(&self.phase, Phase::Rewriting { unanswered, .. } if !unanswered.is_empty()) {
            self.wait_before_retry(pass);
            return Ok(Some(Phase::Starting));
        }
        // Only a listing shows blocks without markers, folders without metas, and lost segments.
        let reconciliation = catalog.reconcile(pass).await?;
        catalog.repair(pass, reconciliation).await?;
        if !self.is_rewritten(pass, &catalog.manifests, attempts) {
            return Ok(None);
        }
        let corrupt = corrupt_metas(pass).await?;
        if !corrupt.is_empty() {
            return Ok(Some(self.try_again(pass, corrupt)));
        }
        let view = pass.view();
        let purge = view.manifest.as_ref().and_then(|it| it.purge_of(self.deletion.id));
        let changed_unix_nano = purge.map_or(0, |purge| purge.changed_unix_nano);
        let manifests = &mut catalog.manifests;
        match self.leftovers.clone().filter(|old| old.changed_unix_nano == changed_unix_nano) {
            Some(old) if are_gone(pass, manifests, &old) => {
                self.search_last(pass, manifests, &old).await
            }
            _ => {
                let found = self.find_leftovers(pass, manifests, changed_unix_nano).await?;
                self.leftovers = Some(found);
                self.deletion.receipt.rewritten_unix_nano.get_or_insert(pass.now());
                self.late_obstacles.clear();
                self.set_obstacles(Vec::new());
                Ok(Some(Phase::Deleting))
            }
        }
    }

    /// Returns true if the view has no block or segment with the traces. Records the obstacles.
    fn is_rewritten(
        &mut self,
        pass: &Pass<'_>,
        manifests: &Manifests,
        attempts: &Attempts,
    ) -> bool {
        let view = pass.view();
        let Phase::Rewriting { blocks, epoch, unanswered } = &mut self.phase else {
            return false;
        };
        if std::mem::replace(epoch, view.epoch()) != *epoch {
            // Blocks that were indexed may be unindexed again.
            blocks.extend(own_live(&view));
        }
        let unmarked = pass.parts.poller.unmarked_blocks(pass.id);
        blocks.extend(unmarked.iter().filter(|it| it.tempo.is_none()).map(|it| it.id));
        let mut obstacles = unanswered.clone();
        let is_clean = match &view.manifest {
            Some(manifest) => next_cleaning(manifest, &[self.deletion.id]).is_none(),
            None => !manifests.is_stored,
        };
        if is_clean {
            self.corrupt.clear();
        }
        let is_indexed = !view.blocklist.live().iter().any(|block| self.waits_for(block));
        let in_the_way = self.obstacles(pass, attempts, &view, is_clean, is_indexed);
        let is_free = in_the_way.is_empty();
        obstacles.extend(in_the_way);
        self.set_obstacles(obstacles);
        is_clean && is_indexed && is_free && manifests.has_all_metas(pass)
    }

    /// Returns a sentence for each block and job that needs an operator.
    fn obstacles(
        &self,
        pass: &Pass<'_>,
        attempts: &Attempts,
        view: &TenantBlocks,
        is_clean: bool,
        is_indexed: bool,
    ) -> Vec<String> {
        let (list, mut found) = (&view.blocklist, Vec::new());
        if pass.parts.has_old_members() {
            found.push("the cluster has a member that runs an earlier version".to_owned());
        }
        for block in list.known().filter(|block| block.tempo.is_some() && self.touches(block)) {
            let id = block.id;
            if !pass.settings.may_change(block) {
                found.push(format!(
                    "block {id} is a Tempo block, which Skein does not change by default, so the traces are only hidden; once Tempo \
                     no longer uses the bucket, set compactor.compaction.rewrite_tempo_blocks: true, or delete the block's directory"
                ));
            } else if block.no_compaction && list.live().contains(block) {
                found.push(format!(
                    "Tempo block {id} is excluded from rewriting; delete its nocompact.flg"
                ));
            }
        }
        for block in list.superseded().iter().filter(|it| is_stray(list, it) && self.touches(it)) {
            found.push(format!(
                "block {} is a part of a rewritten block whose list is missing; run skein verify, and restore what it names",
                block.id
            ));
        }
        for (tenant, id, reason) in pass.parts.catalog.unreadable() {
            let is_awaited = |block: &Arc<BlockMeta>| block.id == id && self.waits_for(block);
            if tenant == *pass.id && list.live().iter().any(is_awaited) {
                found.push(unreadable_block(id, &reason));
            }
        }
        found.extend(view.withheld.iter().map(|it| {
            format!(
                "block {} has reappeared with erased traces, and is not replaced yet",
                it.meta.id
            )
        }));
        let corrupt = self.corrupt.iter();
        found.extend(corrupt.map(|(id, reason)| unreadable_block(*id, reason)));
        if view.manifest.as_ref().is_some_and(|manifest| manifest.has_old_counts()) {
            let reason =
                attempts.lasting_error(Kind::SegmentMerge).unwrap_or("this is in progress");
            found.push(format!(
                "the rollups of an earlier version must be converted first: {reason}"
            ));
        }
        let jobs = [(Kind::Purge, is_clean), (Kind::Clean, is_clean)].into_iter();
        for (kind, is_done) in jobs.chain([(Kind::Index, is_indexed), (Kind::Rewrite, is_indexed)])
        {
            if let Some(error) = attempts.lasting_error(kind).filter(|_| !is_done) {
                found.push(format!("job '{}' failed: {error}", kind.name()));
            }
        }
        found
    }

    /// Returns the old copies. The view must be that of a reconciliation.
    async fn find_leftovers(
        &self,
        pass: &Pass<'_>,
        manifests: &mut Manifests,
        changed_unix_nano: u64,
    ) -> Result<Leftovers> {
        let (view, now) = (pass.view(), pass.now());
        let list = &view.blocklist;
        // A list of parts has no spans, and the parts of an unrelated block may stay for long.
        let may_have_traces = |block: &&Arc<BlockMeta>| {
            pass.settings.may_change(block)
                && block.parts.is_empty()
                && (block.part_of.is_none() || self.touches(block))
        };
        let blocks = not_live(list).filter(may_have_traces).map(|block| block.id).collect();
        let mut unfinished = HashSet::new();
        // Otherwise the folders may be those of a Tempo that still writes.
        if list.known().all(|block| pass.settings.may_change(block)) {
            unfinished.extend(list.unfinished().iter().map(|folder| folder.id));
        }
        if !unfinished.is_empty() || manifests.removed_segments.values().any(|&since| since > now) {
            // Such objects usually stay for long, since they may belong to a job of another
            // scheduler. A new epoch refuses that job.
            manifests.edit(pass, |manifest| manifest.epoch = BlockId::random()).await?;
            manifests.removed_segments.values_mut().for_each(|since| *since = now.min(*since));
        }
        delete_old_indexes(pass.store, pass.id).await?;
        let segments = manifests.removed_segments.keys().copied().collect();
        Ok(Leftovers { blocks, segments, unfinished, seen_unix_nano: now, changed_unix_nano })
    }

    /// Deletes the unfinished folders, and looks for the traces once more.
    async fn search_last(
        &mut self,
        pass: &Pass<'_>,
        manifests: &mut Manifests,
        leftovers: &Leftovers,
    ) -> Result<Option<Phase>> {
        let (view, id) = (pass.view(), self.deletion.id);
        // All ingesters have flushed since these folders were seen, so none of them writes one.
        let folders = view.blocklist.unfinished().iter().map(|folder| folder.id);
        let folders: Vec<BlockId> =
            folders.filter(|it| leftovers.unfinished.contains(it)).collect();
        if !folders.is_empty() {
            if !pass.is_log_waiting().await? {
                let steps = folders.into_iter().map(Step::DeleteUnfinished).collect();
                pass.take_retention_steps(steps).await?;
            }
            // The next reconciliation shows whether they are gone.
            return Ok(None);
        }
        let mask = self.deletion.action.redaction()?;
        let mut survey = None;
        if let Action::Mask { attributes, pattern, detectors } = &self.deletion.action {
            let own = ShapeSurvey::new(attributes, pattern.as_deref()).with_detectors(detectors);
            survey = Some(Arc::new(own));
        }
        let found = match &view.manifest {
            Some(manifest) => {
                let SchedulerParts { store, catalog, .. } = pass.parts;
                blocks_with_traces(
                    store,
                    catalog,
                    pass.id,
                    manifest,
                    &self.deletion,
                    survey.as_ref(),
                )
                .await
            }
            None => Ok(Vec::new()),
        };
        let obstacles = match found {
            Ok(blocks) if blocks.is_empty() => {
                if !commit(pass, self).await? {
                    return Ok(Some(Phase::Starting));
                }
                self.mask_rule = survey.map(|survey| survey.rule());
                // Only now, so that a cancelled request leaves the records as they are and the traces kept.
                let records =
                    log_records::erase(pass.store, pass.id, &self.deletion.traces, mask.as_ref())
                        .await?;
                pass.parts.metrics.log_records.add_dropped(pass.id, Dropped::TraceErased, records);
                if self.deletion.action == Action::Delete {
                    kept::remove_all(pass.store, pass.id, &self.deletion.traces).await?;
                }
                return Ok(Some(Phase::Forgetting(pass.shared.ask(pass.id, Broadcast::Forget))));
            }
            Ok(blocks) => {
                manifests.edit(pass, |manifest| manifest.begin_cleaning_again(id)).await?;
                self.leftovers = None;
                let fault = "still contained one of the traces, or is corrupt";
                blocks.iter().map(|it| format!("block {it} {fault}")).collect()
            }
            Err(error) => vec![format!("the final search for the traces failed: {error}")],
        };
        Ok(Some(self.try_again(pass, obstacles)))
    }

    fn try_again(&mut self, pass: &Pass<'_>, obstacles: Vec<String>) -> Phase {
        self.late_obstacles = obstacles;
        self.set_obstacles(Vec::new());
        self.wait_before_retry(pass);
        Phase::Starting
    }

    fn wait_before_retry(&mut self, pass: &Pass<'_>) {
        self.retry.fail(pass.now(), pass.settings.compaction_cycle / 2, RETRY_MAX);
    }

    async fn end(&mut self, pass: &Pass<'_>) -> Result<Phase> {
        self.count_spans(pass);
        let mut deletion = self.deletion.clone();
        deletion.receipt = Receipt {
            state: State::Erased,
            erased_unix_nano: Some(pass.now()),
            obstacles: Vec::new(),
            undo: None,
            has_tombstones: true,
            ..deletion.receipt
        };
        match tombstones_of(pass, &deletion, self.mask_rule.clone()).await {
            // An archived block can be restored later, so its masked traces must be known.
            Err(error) if error.kind() == ErrorKind::Unreadable => {
                let obstacle = format!("an object may have masked traces: {error}");
                return Ok(self.try_again(pass, vec![obstacle]));
            }
            tombstones => tombstones?.write(pass.store, pass.id, deletion.id).await?,
        }
        deletions::finish(pass.store, pass.id, &deletion).await?;
        // The periodic check makes up for a failure.
        drop(Box::pin(receipts::copy(pass.parts, pass.id, deletion.id)).await);
        if let Err(error) = cancellation::forget(pass.store, pass.id, deletion.id).await {
            tracing::debug!(%error, "failed to delete the decision record of a finished deletion");
        }
        let Receipt { traces, spans, .. } = deletion.receipt;
        tracing::info!(tenant = %pass.id, deletion = %deletion.id, traces, spans, "erased traces");
        pass.parts.catalog.set_deletion(pass.id, Arc::new(deletion));
        Ok(Phase::Finished)
    }
}

/// Returns the record by which blocks from before the request are recognised if they reappear.
async fn tombstones_of(
    pass: &Pass<'_>,
    deletion: &Deletion,
    mask: Option<MaskRule>,
) -> Result<Tombstones> {
    let mut traces = deletion.traces.clone();
    traces.sort_by_cached_key(|&id| tombstones::hash(id));
    let hashes = traces.iter().map(|&id| tombstones::hash(id)).collect();
    let (view, mut levels, mut arrivals) = (pass.view(), Vec::new(), Vec::new());
    // A repair may just have taken masked blocks out of the index. Then their levels are not known.
    let is_indexed = view.blocklist.live().iter().all(|it| {
        it.tempo.is_some() || Some(it.created_unix_nano) > deletion.receipt.rewritten_unix_nano
    });
    if let Some(manifest) =
        view.manifest.as_ref().filter(|_| is_indexed && deletion.action != Action::Delete)
    {
        let (segments, mut lowest) = (pass.segments(), BTreeMap::new());
        let asked: Vec<u64> = traces.iter().map(|&id| trace_hash(id)).collect();
        let mut holders = obsolete_holders(pass, deletion).await?;
        for (hash, serial) in
            holders_of_hashes(&segments, pass.id, &manifest.segments, &asked).await?
        {
            let Some(segment) = manifest.segment_of(serial) else { continue };
            let blocks = segments.blocks(pass.id, segment).await?;
            holders.push((hash, blocks.by_serial(serial).map_or((0, 0), |it| age_of(&it.meta))));
        }
        // Later blocks are never screened. One with a late span must not vouch for originals of its level.
        let rewritten = deletion.receipt.rewritten_unix_nano.unwrap_or(u64::MAX);
        holders.retain(|(_, (_, arrival))| *arrival <= rewritten);
        for (hash, own) in holders {
            let least = lowest.entry(hash).or_insert(own);
            *least = (own.0.min(least.0), own.1.min(least.1));
        }
        (levels, arrivals) =
            asked.iter().map(|it| *lowest.get(it).unwrap_or(&(u8::MAX, 0))).unzip();
    }
    let (times, restored) = (Some(deletion.times.clone()), Vec::new());
    let next_serial = view.manifest.as_ref().map_or(0, |it| it.next_serial);
    Ok(Tombstones { hashes, levels, arrivals, restored, times, next_serial, mask })
}

fn age_of(block: &BlockMeta) -> (u8, u64) {
    (u8::try_from(block.compaction_level).unwrap_or(u8::MAX), block.created_unix_nano)
}

/// Returns the [`trace_hash`] of each masked trace in a block that is replaced or expired, with the level and
/// the arrival of that block. The originals are gone when a mask ends, so these are masked copies, and a restore
/// may need them. Cost: the index of each such block within the times of the mask.
async fn obsolete_holders(pass: &Pass<'_>, mask: &Deletion) -> Result<Vec<(u64, (u8, u64))>> {
    let (view, mut reads) = (pass.view(), Vec::new());
    for meta in not_live(&view.blocklist) {
        if meta.tempo.is_none()
            && meta.parts.is_empty()
            && mask.times.overlaps(&meta.seconds())
            && !mask.receipt.replaced_blocks.contains(&meta.id)
        {
            let (age, ids) = (age_of(meta), read_trace_ids(pass.parts.store.clone(), meta.clone()));
            reads.push(async move { (age, ids.await) }.boxed());
        }
    }
    let (mut reads, mut holders) = (stream::iter(reads).buffered(BLOCKS_AT_ONCE), Vec::new());
    while let Some((age, ids)) = reads.next().await {
        let ids = match ids {
            // No restore can read such a block either.
            Err(error) if matches!(error.kind(), ErrorKind::Data | ErrorKind::NotFound) => continue,
            ids => ids?,
        };
        holders.extend(ids.into_iter().filter(|&id| mask.has(id)).map(|id| (trace_hash(id), age)));
    }
    Ok(holders)
}

/// Returns true if the blocks and segments are deleted, and no job can still need the folders.
fn are_gone(pass: &Pass<'_>, manifests: &Manifests, leftovers: &Leftovers) -> bool {
    let Leftovers { blocks, segments, unfinished, seen_unix_nano, .. } = leftovers;
    let view = pass.view();
    !not_live(&view.blocklist).any(|block| blocks.contains(&block.id))
        && !segments.iter().any(|id| manifests.removed_segments.contains_key(id))
        && (unfinished.is_empty()
            || is_past(*seen_unix_nano, pass.deletion_wait(), pass.deletion_time()))
}

/// Returns a sentence for each block that is in no view, because its meta is corrupt.
async fn corrupt_metas(pass: &Pass<'_>) -> Result<Vec<String>> {
    let mut found = Vec::new();
    let unreadable = pass.parts.catalog.unreadable().into_iter();
    for (_, id, _) in unreadable.filter(|(tenant, ..)| tenant == pass.id) {
        match read_any_meta(pass.store, pass.id, id).await {
            Err(error) if matches!(error.kind(), ErrorKind::Data | ErrorKind::Unreadable) => {
                found.push(unreadable_block(id, &error.to_string()));
            }
            read => drop(read?),
        }
    }
    Ok(found)
}

fn unreadable_block(id: BlockId, reason: &str) -> String {
    format!(
        "block {id} cannot be read: {reason}; restore it from a backup, or remove its directory"
    )
}

fn own_live(view: &TenantBlocks) -> impl Iterator<Item = BlockId> {
    view.blocklist.live().iter().filter(|block| block.tempo.is_none()).map(|block| block.id)
}

fn not_live(list: &Blocklist) -> impl Iterator<Item = &Arc<BlockMeta>> {
    let live: HashSet<BlockId> = list.live().iter().map(|block| block.id).collect();
    list.known().filter(move |block| !live.contains(&block.id))
}
