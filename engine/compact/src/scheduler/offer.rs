//! Plans the jobs of a tenant, and shows how much is left to do.

use std::{sync::Arc, time::Duration};

use skein_base::{clock::nanos, error::Result};
use skein_catalog::{BlockMeta, TenantBlocks, root::Root};

use super::{
    board::{Kind, inputs},
    plan::{self, INPUTS_MAX, Joining},
    turn::Turn,
};
use crate::{
    backoff::{self, Backoff, Retry},
    jobs::{Work, has_work_without_blocks},
    metrics::Backlog,
    retention::is_expired,
};

/// After this many jobs in one cycle that may have changed nothing, the tenant waits for the next
/// cycle. Otherwise such a job could be repeated without end.
const IDLE_JOBS_MAX: u32 = 32;
/// Progress is logged if more blocks wait than two settles take, and at most this often.
const PROGRESS_EVERY: Duration = Duration::from_secs(60);

/// The experience with the jobs of a tenant.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// The blocks and periods that have made a job fail.
    pub(super) backoff: Backoff,
    /// The failures by [`Kind`].
    retries: [Retry; 3],
    /// The most inputs by [`Kind`], if a job has failed. Perhaps it needed too much memory.
    inputs_max: [Option<usize>; 3],
    idle_jobs: u32,
    logged_unix_nano: u64,
}

impl Attempts {
    pub(super) fn begin_cycle(&mut self) {
        self.idle_jobs = 0;
    }

    pub(super) fn add_idle_job(&mut self) {
        self.idle_jobs += 1;
    }

    pub(super) fn succeed(&mut self, work: &Work) {
        let kind = Kind::of(work) as usize;
        self.retries[kind] = Retry::default();
        self.inputs_max[kind] =
            self.inputs_max[kind].map(|it| it * 2).filter(|&it| it < INPUTS_MAX);
        if matches!(work, Work::Join { periods } if periods.len() == 1) {
            self.add_idle_job();
        }
    }

    pub(super) fn fail(&mut self, work: &Work, now_unix_nano: u64, cycle: Duration) {
        let (kind, inputs) = (Kind::of(work), inputs(work));
        let fewest = if kind == Kind::Join { 2 } else { 1 };
        self.inputs_max[kind as usize] = Some((inputs.len() / 4).max(fewest));
        let retry = &mut self.retries[kind as usize];
        retry.fail(now_unix_nano, cycle / 2, backoff::WAIT_MAX / 4);
        if inputs.len() <= fewest {
            // The job cannot become smaller. So let the other inputs pass.
            inputs.iter().for_each(|&id| self.backoff.add(id, now_unix_nano));
        }
    }

    /// Returns the most inputs of a job, or None if no job of this kind may begin now.
    fn room(&self, kind: Kind, now_unix_nano: u64) -> Option<usize> {
        let waits =
            self.retries[kind as usize].waits(now_unix_nano) || self.idle_jobs >= IDLE_JOBS_MAX;
        (!waits).then(|| self.inputs_max[kind as usize].unwrap_or(INPUTS_MAX))
    }
}

impl Turn<'_> {
    /// Replaces the planned jobs of the tenant by those that are due now.
    pub(super) async fn offer(&mut self) -> Result<()> {
        let view = self.view();
        let periods = view.root.iter().flat_map(|root| &root.periods).map(|period| period.id);
        let blocks = view.blocklist.live().iter().map(|block| block.id);
        self.state.attempts.backoff.keep(blocks.chain(periods));

        let needs_root = |works: &[Work]| works.iter().any(|it| Kind::of(it) != Kind::Rewrite);
        let mut works = self.due();
        if !works.is_empty() {
            self.has_conditions().await?;
        }
        if needs_root(&works) && !self.is_fresh {
            // Another scheduler may have done the work.
            self.refresh().await?;
            works = self.due();
        }
        if needs_root(&works) && self.view().root.is_none() {
            self.make_root().await?;
            works = self.due();
        }
        let is_any = !works.is_empty();
        self.shared.board.lock().offer(self.id, works);
        if is_any {
            self.shared.job_planned.notify_waiters();
        }
        Ok(())
    }

    /// Returns the jobs that are due, the most urgent first.
    fn due(&self) -> Vec<Work> {
        let (view, now, audits) = (self.view(), self.now(), &self.state.audits);
        let needs_repair = audits.has_root && view.root.is_none();
        if needs_repair || audits.needs_epoch || self.parts.has_old_members() {
            return Vec::new();
        }
        let (attempts, root) = (&self.state.attempts, view.root.as_deref());
        let (waiting, window_nanos) = (self.waiting(&view), plan::window_nanos(&self.settings));
        let settle =
            attempts.room(Kind::Settle, now).filter(|_| self.is_settle_due(&waiting, root));
        let settle = settle.map(|blocks_max| Work::Settle {
            blocks: plan::next_blocks(&waiting, window_nanos, blocks_max),
            window_nanos,
            merges_small: self.may_merge,
        });
        // An urge joins at its end. Otherwise each of its settles would be followed by a join.
        let is_urged = self.state.urged.is_some() && settle.is_none();
        let join = root.zip(attempts.room(Kind::Join, now)).and_then(|(root, inputs_max)| {
            let (waiting, now_unix_nano) = (&waiting[..], now);
            Joining { root, waiting, window_nanos, now_unix_nano, is_urged, inputs_max }
                .next(|period| !attempts.backoff.waits(period.id, now))
        });
        let rewrite = attempts.room(Kind::Rewrite, now).and_then(|_| {
            self.rewritable(&view).find(|block| !attempts.backoff.waits(block.id, now))
        });
        let join = join.map(|periods| Work::Join { periods });
        let rewrite = rewrite.map(|block| Work::Rewrite { block: block.id });
        [settle, join, rewrite].into_iter().flatten().collect()
    }

    fn is_settle_due(&self, waiting: &[Arc<BlockMeta>], root: Option<&Root>) -> bool {
        let is_pressing = |block: &Arc<BlockMeta>| {
            self.state.urged.as_ref().is_some_and(|urged| urged.contains(&block.id))
                || self.state.audits.unmarked.contains(&block.id)
        };
        waiting.iter().any(is_pressing)
            || plan::is_settle_due(waiting, self.now(), &self.settings)
            || root.is_some_and(|root| has_work_without_blocks(root, self.now()))
    }

    /// Returns the blocks that a settle may take, the oldest first.
    fn waiting(&self, view: &TenantBlocks) -> Vec<Arc<BlockMeta>> {
        let (now, replaced) = (self.now(), view.blocklist.superseded_names());
        let is_ready = |block: &&Arc<BlockMeta>| {
            block.tempo.is_none()
                && !is_expired(block, now, &self.settings)
                && !self.state.attempts.backoff.waits(block.id, now)
                // Once the block has left the list, an unmarked block that it replaces would count.
                && !block.replaces.iter().any(|id| replaced.contains(id))
        };
        let mut waiting: Vec<_> = view.blocklist.live().iter().filter(is_ready).cloned().collect();
        waiting.sort_by_key(|block| (block.created_unix_nano, block.id));
        waiting
    }

    /// Returns the blocks of Grafana Tempo that are to be rewritten, the newest first.
    fn rewritable<'v>(
        &'v self,
        view: &'v TenantBlocks,
    ) -> impl Iterator<Item = &'v Arc<BlockMeta>> {
        let (now, may_rewrite) = (self.now(), self.may_merge && self.settings.rewrite_tempo_blocks);
        view.blocklist.live().iter().filter(move |block| {
            may_rewrite
                && block.tempo.is_some()
                && !block.no_compaction
                && !is_expired(block, now, &self.settings)
        })
    }

    /// Sets the gauges of the tenant, and logs the progress of a large backlog.
    pub(super) fn show(&mut self) {
        let (view, now) = (self.view(), self.now());
        if view.root.is_none() && view.blocklist.is_empty() {
            self.parts.metrics.set_backlog(self.id, None);
            return;
        }
        let live = view.blocklist.live().iter();
        let own = live.clone().filter(|block| block.tempo.is_none());
        let of_tempo = live.filter(|block| block.tempo.is_some() && !block.no_compaction);
        let waiting = self.waiting(&view);
        let due = if self.is_settle_due(&waiting, None) { waiting.len() } else { 0 };
        let oldest = own.clone().map(|block| block.created_unix_nano).min().unwrap_or(now);
        let backlog = Backlog {
            unsettled_blocks: own.count(),
            unsettled_age: Duration::from_nanos(now.saturating_sub(oldest)),
            due_blocks: due + self.rewritable(&view).count(),
            tempo_bytes: of_tempo.map(|block| block.data_bytes).sum(),
            periods: view.root.as_ref().map_or(0, |root| root.periods.len()),
        };
        self.parts.metrics.set_backlog(self.id, Some(backlog));
        let logged = &mut self.state.attempts.logged_unix_nano;
        if due > 2 * INPUTS_MAX
            && now.abs_diff(*logged) >= nanos(PROGRESS_EVERY)
            && self.shared.board.lock().has_jobs(self.id)
        {
            *logged = now;
            let settled = view.root.as_ref().map_or(0, |root| root.totals().blocks);
            let percent = 100 * settled / (settled + due as u64);
            tracing::info!(tenant = %self.id, settled, unsettled = due, percent, "settling blocks");
        }
    }
}
