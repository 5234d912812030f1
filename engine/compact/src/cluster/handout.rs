//! Decides which merge a worker gets, and keeps the list of merges that are handed out.
//!
//! A worker first gets a merge that was begun and left: one that it did not finish itself, or else
//! one whose worker is silent. Such a merge is repeated with a new id for the output, since the old
//! output may still arrive (rule C1). If no merge was left, the worker gets a new one. The table in
//! [`cluster`](super) has the rules C1 to C6.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use skein_base::{
    clock::nanos,
    error::{ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{BlockMeta, meta::read_meta, poll::PollReport};
use skein_spans::BlockId;

use super::{
    Merge, Progress, SchedulerMetrics, SchedulerParts,
    state::{OpenMerge, Term},
};
use crate::{Job, backoff::Backoff, select};

/// The most merges that are handed out at the same time. Together with [`IDS_MAX`], this keeps the
/// state object below 1 MiB.
pub(super) const MERGES_MAX: usize = 1_000;
/// No further merge is handed out if those in the state object name this many blocks.
pub(super) const IDS_MAX: usize = 16_000;
/// A merge is repeated if its worker has sent nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(600);
/// A merge is withdrawn if it was handed out this often and no worker has finished it. Perhaps it
/// needs more memory than a worker has.
pub(super) const ATTEMPTS_MAX: u32 = 5;
/// In each turn, the scheduler answers the workers that wait for a merge. There is one turn per
/// second. After at most this many turns, it writes its state with a new beat, a number that shows
/// other processes that it is alive.
pub(super) const BEAT_TURNS: u32 = 15;

/// The tenants whose blocks were listed since this process became the scheduler (rule C5).
#[derive(Debug, Default)]
pub(super) struct Listed {
    /// The tenants whose blocks must be listed. None means all of them.
    missing: Mutex<Option<HashSet<TenantId>>>,
}

impl Listed {
    /// Records a listing of all tenants.
    pub(super) fn set(&self, report: PollReport) {
        *self.missing.lock() = Some(report.failed_tenants.into_iter().collect());
    }

    /// Records that the blocks of a tenant were listed.
    pub(super) fn add(&self, tenant: &TenantId) {
        if let Some(missing) = &mut *self.missing.lock() {
            missing.remove(tenant);
        }
    }

    /// Records that the blocks of a tenant must be listed again before they are merged.
    fn forget(&self, tenant: &TenantId) {
        if let Some(missing) = &mut *self.missing.lock() {
            missing.insert(tenant.clone());
        }
    }

    /// Returns the tenants whose blocks must be listed, or None if nothing was listed yet.
    pub(super) fn missing(&self) -> Option<Vec<TenantId>> {
        self.missing.lock().as_ref().map(|missing| missing.iter().cloned().collect())
    }

    fn contains(&self, tenant: &TenantId) -> bool {
        self.missing.lock().as_ref().is_some_and(|missing| !missing.contains(tenant))
    }
}

/// The merges of a scheduler during one term, the time for which this process is the scheduler.
pub(super) struct Handout {
    parts: Arc<SchedulerParts>,
    metrics: SchedulerMetrics,
    listed: Arc<Listed>,
    term: Term,
    open: Vec<OpenMerge>,
    /// The time of the last message of each worker, by the output of its merge. Merges that an
    /// earlier scheduler handed out are missing until their workers report. Until then, these
    /// workers count as silent.
    heard: HashMap<BlockId, u64>,
    /// The time from which no worker could finish a withdrawn merge any more, by its output.
    withdrawn: HashMap<BlockId, u64>,
    planned: VecDeque<(TenantId, Job)>,
    planned_unix_nano: Option<u64>,
    backoff: Backoff,
    turns_without_write: u32,
}

impl Handout {
    pub(super) fn new(
        parts: Arc<SchedulerParts>,
        metrics: SchedulerMetrics,
        listed: Arc<Listed>,
        (term, open): (Term, Vec<OpenMerge>),
    ) -> Self {
        Self {
            parts,
            metrics,
            listed,
            term,
            open,
            heard: HashMap::new(),
            withdrawn: HashMap::new(),
            planned: VecDeque::new(),
            planned_unix_nano: None,
            backoff: Backoff::default(),
            turns_without_write: 0,
        }
    }

    /// Returns a merge, or None, for each of the `workers`. The merges are in the state object
    /// (`@cluster/scheduler`) before this returns. Writes a beat if it is time. Returns None if
    /// another process has become the scheduler. Cost: two requests if there are merges or a beat.
    /// Errors: `Unavailable`; then no merge was handed out.
    pub(super) async fn turn(&mut self, workers: &[&str]) -> Result<Option<Vec<Option<Merge>>>> {
        let now = self.parts.clock.now_unix_nano();
        self.turns_without_write += 1;
        self.free_withdrawn(now);
        let cycle = nanos(self.parts.settings.compaction_cycle);
        if self.planned_unix_nano.is_none_or(|planned| now.saturating_sub(planned) >= cycle) {
            self.plan(now);
        }
        let mut undo = Vec::new();
        let merges = workers.iter().map(|worker| self.choose(worker, now, &mut undo)).collect();
        if undo.is_empty() && self.turns_without_write < BEAT_TURNS {
            return Ok(Some(merges));
        }
        let written = self.term.write(&self.open).await;
        self.metrics.add_write(&written);
        match written {
            Ok(Some(_)) => {
                self.turns_without_write = 0;
                for open in self.open.iter().filter(|open| open.worker.is_none()) {
                    self.withdrawn.entry(open.merge.output).or_insert(now);
                }
                for (output, before) in &undo {
                    let open = self.open.iter().find(|open| open.merge.output == *output);
                    open.inspect(|open| self.metrics.handed_out(open, before.is_some()));
                }
                self.metrics.set_merges(&self.open, &self.planned);
                Ok(Some(merges))
            }
            Ok(None) => Ok(None),
            Err(error) => {
                // No worker gets these merges. If the failed write still reaches the store later,
                // the next write removes them.
                for (output, before) in undo.into_iter().rev() {
                    self.heard.remove(&output);
                    self.open.retain(|open| open.merge.output != output);
                    self.open.extend(before);
                }
                Err(error)
            }
        }
    }

    /// Receives the news of a worker. Returns false if the merge into `output` is not handed out,
    /// or if it is said to have succeeded but its meta is not in the store. Cost: one request if
    /// the merge succeeded, and one per part of the output. Errors: `Unavailable`.
    pub(super) async fn update(&mut self, output: BlockId, progress: Progress) -> Result<bool> {
        let now = self.parts.clock.now_unix_nano();
        let is_meant = |open: &OpenMerge| open.merge.output == output && open.worker.is_some();
        let Some(at) = self.open.iter().position(is_meant) else { return Ok(false) };
        match progress {
            Progress::Running => drop(self.heard.insert(output, now)),
            Progress::Succeeded => {
                // Add the block now. The next poll may be minutes away.
                let SchedulerParts { store, catalog, .. } = &*self.parts;
                match read_meta(&**store, &self.open[at].merge.tenant, output).await {
                    Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
                    meta => catalog.add_with_parts(&**store, meta?).await?,
                }
                self.finish(at, now);
            }
            Progress::Failed(error) => {
                let open = &self.open[at];
                tracing::warn!(tenant = %open.merge.tenant, blocks = ?open.merge.inputs, %error, "a worker could not merge blocks");
                self.metrics.failed(&open.merge.tenant);
                if open.attempts > 1 {
                    // The output of an earlier attempt may still arrive, so do not free the inputs
                    // yet.
                    self.withdraw(at);
                } else {
                    let OpenMerge { merge, .. } = self.open.swap_remove(at);
                    self.backoff.add(&merge.tenant, &merge.inputs, now);
                }
            }
        }
        Ok(true)
    }

    /// Returns the merge for a worker. `undo` gets the output of this merge, and the merge as it
    /// was before, or None if it is new. So the caller can take the merge back if the state cannot
    /// be written.
    fn choose(
        &mut self,
        worker: &str,
        now: u64,
        undo: &mut Vec<(BlockId, Option<OpenMerge>)>,
    ) -> Option<Merge> {
        while let Some(at) = self.position_to_repeat(worker, now) {
            if self.is_known(&self.open[at].merge) {
                self.finish(at, now);
                continue;
            }
            let open = &mut self.open[at];
            if open.attempts >= ATTEMPTS_MAX {
                tracing::error!(tenant = %open.merge.tenant, blocks = ?open.merge.inputs, "no worker finishes merging these blocks, so they are left alone for some time");
                self.withdraw(at);
                continue;
            }
            let before = open.clone();
            open.merge.replaces.push(before.merge.output);
            open.merge.output = BlockId::random();
            (open.worker, open.since_unix_nano) = (Some(worker.to_owned()), now);
            open.attempts += 1;
            let merge = open.merge.clone();
            self.heard.remove(&before.merge.output);
            self.heard.insert(merge.output, now);
            undo.push((merge.output, Some(before)));
            return Some(merge);
        }
        let merge = self.begin(worker, now);
        match &merge {
            Some(merge) => undo.push((merge.output, None)),
            None => self.metrics.not_found(worker),
        }
        merge
    }

    /// Returns the position of a merge that its worker does not work on any more.
    fn position_to_repeat(&self, worker: &str, now: u64) -> Option<usize> {
        let is_silent = |output: &BlockId| {
            let heard = self.heard.get(output);
            heard.is_none_or(|heard| now.saturating_sub(*heard) >= nanos(SILENCE_MAX))
        };
        // Repeat a merge only after a listing of the blocks, which may show that it has succeeded.
        let is_listed = |open: &&OpenMerge| self.listed.contains(&open.merge.tenant);
        let position = |is_left: &dyn Fn(&OpenMerge) -> bool| {
            self.open.iter().position(|open| is_listed(&open) && is_left(open))
        };
        position(&|open| open.worker.as_deref() == Some(worker))
            .or_else(|| position(&|open| open.worker.is_some() && is_silent(&open.merge.output)))
    }

    /// Begins the next planned merge. Returns None if there is none, or if too many are handed out.
    fn begin(&mut self, worker: &str, now: u64) -> Option<Merge> {
        let ids =
            self.open.iter().map(|open| 1 + open.merge.inputs.len() + open.merge.replaces.len());
        if self.open.len() >= MERGES_MAX || ids.sum::<usize>() >= IDS_MAX {
            return None;
        }
        loop {
            let (tenant, job) = self.planned.pop_front()?;
            let inputs: Vec<BlockId> = job.inputs.iter().map(|block| block.id).collect();
            if !self.are_free(&tenant, &inputs) {
                self.metrics.dropped(&tenant);
                continue;
            }
            let from_ingesters = job.inputs.iter().filter(|block| block.compaction_level == 0);
            let others = from_ingesters.flat_map(|block| self.parts.logs.other_ids(block));
            let replaces = inputs.iter().copied().chain(others).collect();
            let merge = Merge { tenant, output: BlockId::random(), inputs, replaces };
            self.open.push(OpenMerge {
                merge: merge.clone(),
                worker: Some(worker.to_owned()),
                attempts: 1,
                since_unix_nano: now,
            });
            self.heard.insert(merge.output, now);
            return Some(merge);
        }
    }

    /// Returns true if all blocks are live and in no other merge.
    fn are_free(&self, tenant: &TenantId, blocks: &[BlockId]) -> bool {
        let snapshot = self.parts.catalog.snapshot(tenant);
        let live = snapshot.blocklist.live().iter().filter(|block| blocks.contains(&block.id));
        let names: Vec<BlockId> = live.clone().flat_map(|block| block.names()).collect();
        live.count() == blocks.len()
            && !self.open.iter().flat_map(ids_of).any(|id| names.contains(&id))
    }

    /// Selects merges for all tenants. The tenants take turns, so that none has to wait until the
    /// others have nothing to merge.
    fn plan(&mut self, now: u64) {
        self.planned_unix_nano = Some(now);
        let tenants = self.parts.catalog.served_tenants();
        self.backoff.keep_tenants(&tenants);
        self.parts.metrics.keep_tenants(&tenants);
        let busy: HashSet<BlockId> = self.open.iter().flat_map(ids_of).collect();
        let mut planned = Vec::new();
        for tenant in tenants.into_iter().filter(|tenant| self.listed.contains(tenant)) {
            let own = self.parts.tenants.compaction(&tenant);
            let settings = self.parts.settings.of_tenant(&own);
            let snapshot = self.parts.catalog.snapshot(&tenant);
            let ready = self.backoff.ready(&tenant, snapshot.blocklist.live(), now);
            let unmarked = snapshot.blocklist.superseded_names();
            let is_free = |block: &&Arc<BlockMeta>| {
                // Rule C6: merge a merged block again only when its inputs are marked.
                let is_new = block.replaces.iter().any(|replaced| unmarked.contains(replaced));
                !is_new && !block.names().any(|name| busy.contains(&name))
            };
            let free: Vec<_> = ready.iter().filter(is_free).cloned().collect();
            let jobs =
                if own.compaction_disabled { Vec::new() } else { select(&free, now, &settings) };
            self.parts.metrics.set_outstanding(&tenant, &jobs, snapshot.blocklist.live());
            planned.extend(
                jobs.into_iter().enumerate().map(|(round, job)| (round, tenant.clone(), job)),
            );
        }
        planned.sort_by_key(|(round, ..)| *round);
        self.planned = planned.into_iter().map(|(_, tenant, job)| (tenant, job)).collect();
        self.metrics.set_merges(&self.open, &self.planned);
    }

    /// Returns true if a listing has shown the output of a merge.
    fn is_known(&self, merge: &Merge) -> bool {
        let snapshot = self.parts.catalog.snapshot(&merge.tenant);
        snapshot.blocklist.has_taken_effect(merge.output)
    }

    /// Ends a merge whose output the catalog has.
    fn finish(&mut self, at: usize, now: u64) {
        let open = self.open.swap_remove(at);
        self.heard.remove(&open.merge.output);
        self.metrics.completed(&open, now);
    }

    /// Forbids every worker to finish a merge. This holds from the next write of the state object.
    fn withdraw(&mut self, at: usize) {
        let open = &mut self.open[at];
        open.worker = None;
        self.heard.remove(&open.merge.output);
        // Workers may finish the merge until the state is written, so do not wait for the next
        // beat.
        self.turns_without_write = BEAT_TURNS;
    }

    /// Forgets withdrawn merges whose outputs cannot arrive any more.
    fn free_withdrawn(&mut self, now: u64) {
        let wait = nanos(self.parts.deletion_wait(&self.parts.settings));
        self.withdrawn.retain(|output, since| {
            if now.saturating_sub(*since) <= wait {
                return true;
            }
            if let Some(at) = self.open.iter().position(|open| open.merge.output == *output) {
                let OpenMerge { merge, .. } = self.open.swap_remove(at);
                self.backoff.add(&merge.tenant, &merge.inputs, now);
                // An output may have arrived after all, so list the blocks first.
                self.listed.forget(&merge.tenant);
            }
            false
        });
    }
}

/// Returns the blocks that no other merge may have among its inputs until this one has ended.
fn ids_of(open: &OpenMerge) -> impl Iterator<Item = BlockId> {
    open.merge.replaces.iter().copied().chain([open.merge.output])
}
