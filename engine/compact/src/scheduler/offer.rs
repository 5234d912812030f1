//! Plans the jobs of a tenant, and shows how much is left to do.

use std::{sync::Arc, time::Duration};

use skein_base::clock::nanos;
use skein_catalog::{
    BlockMeta, TenantBlocks,
    accounting::Loss,
    manifest::{IndexSegment, Manifest},
};
use skein_spans::BlockId;

use super::{
    board::{Kind, collide, inputs, lane},
    pass::Pass,
    plan::{self, INPUTS_MAX, MergePlanner},
    stages::{self, Downsampling},
    tenant::Tenant,
};
use crate::{
    backoff::{self, Backoff, Retry},
    holds::Destruction,
    jobs::{Work, has_work_without_blocks, next_cleaning},
    metrics::Backlog,
    retention::has_outlived,
};

/// After this many jobs in one cycle that may have changed nothing, the tenant waits for the next
/// cycle. Otherwise such a job could be repeated without end.
const IDLE_JOBS_MAX: u32 = 32;
/// After this many failures in a row, the error of a job is an obstacle to deletions.
const LASTING_FAILURES: u32 = 3;
/// Progress is logged if more blocks wait than two indexing jobs take, and at most this often.
const PROGRESS_EVERY: Duration = Duration::from_secs(60);

/// The successes and failures of the jobs of a tenant.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// The blocks and segments that have made a job fail.
    pub(super) backoff: Backoff,
    /// The failures by [`Kind`].
    retries: [Retry; Kind::COUNT],
    /// The last error by [`Kind`].
    errors: [String; Kind::COUNT],
    /// The most inputs by [`Kind`], if a job has failed. Perhaps it needed too much memory.
    inputs_max: [Option<usize>; Kind::COUNT],
    /// True if an indexing job of new blocks has ended after the last downsampling or purge.
    was_indexing_last: bool,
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
        if Kind::of(work) == Kind::SegmentMerge && inputs(work).len() == 1 {
            self.add_idle_job();
        }
        self.note_end(work);
    }

    pub(super) fn fail(&mut self, work: &Work, error: String, now_unix_nano: u64, cycle: Duration) {
        let (kind, inputs) = (Kind::of(work), inputs(work));
        self.retries[kind as usize].fail(now_unix_nano, cycle / 2, backoff::WAIT_MAX / 4);
        self.errors[kind as usize] = error;
        self.note_end(work);
        let (size, fewest) = match work {
            Work::Downsample { blocks_max, .. } => (*blocks_max, 1),
            // These jobs have one size, and a deletion needs all of them.
            _ if matches!(kind, Kind::Purge | Kind::Clean) => return,
            Work::SegmentMerge { .. } => (inputs.len(), 2),
            _ => (inputs.len(), 1),
        };
        self.inputs_max[kind as usize] = Some((size / 4).max(fewest));
        if size <= fewest {
            // The job cannot become smaller. So let the other inputs pass.
            inputs.iter().for_each(|&id| self.backoff.add(id, now_unix_nano));
        }
    }

    fn note_end(&mut self, work: &Work) {
        if lane(work) == Kind::Index {
            self.was_indexing_last = Kind::of(work) == Kind::Index;
        }
    }

    /// Returns the error of a kind of job that fails again and again.
    pub(super) fn lasting_error(&self, kind: Kind) -> Option<&str> {
        let is_lasting = self.retries[kind as usize].failures >= LASTING_FAILURES;
        is_lasting.then(|| self.errors[kind as usize].as_str())
    }

    /// Returns true if one of the downsampling jobs that are `due` has failed.
    fn is_failing(&self, due: &[Downsampling]) -> bool {
        let has_failed = self.retries[Kind::Downsample as usize].failures > 0;
        due.iter().any(|it| has_failed || self.backoff.has(it.segment))
    }

    /// Returns false while a downsampling job of `segment` must wait after a failure.
    pub(super) fn may_downsample(&self, segment: BlockId, now_unix_nano: u64) -> bool {
        !self.retries[Kind::Downsample as usize].waits(now_unix_nano)
            && !self.backoff.waits(segment, now_unix_nano)
    }

    /// Returns the most inputs of a job, or None if no job of this kind may begin now.
    fn room(&self, kind: Kind, now_unix_nano: u64) -> Option<usize> {
        let waits =
            self.retries[kind as usize].waits(now_unix_nano) || self.idle_jobs >= IDLE_JOBS_MAX;
        (!waits).then(|| self.inputs_max[kind as usize].unwrap_or(INPUTS_MAX))
    }

    /// Logs the progress of a large backlog of `due` blocks.
    pub(super) fn log_progress(&mut self, pass: &Pass<'_>, due: usize) {
        if due > 2 * INPUTS_MAX
            && pass.now().abs_diff(self.logged_unix_nano) >= nanos(PROGRESS_EVERY)
            && pass.shared.board.lock().has_jobs(pass.id)
        {
            self.logged_unix_nano = pass.now();
            let indexed = pass.view().manifest.as_ref().map_or(0, |it| it.totals().blocks);
            let percent = 100 * indexed / (indexed + due as u64);
            tracing::info!(tenant = %pass.id, indexed, unindexed = due, percent, "indexing blocks");
        }
    }
}

/// Finds the jobs that are due. It changes no part of the tenant, and sends no requests.
pub(super) struct Planner<'a> {
    pub(super) pass: &'a Pass<'a>,
    pub(super) tenant: &'a Tenant,
}

impl Planner<'_> {
    /// Returns the jobs that are due, the most urgent first.
    pub(super) fn due(&self) -> Vec<Work> {
        let (pass, catalog) = (self.pass, &self.tenant.catalog);
        let (view, now) = (pass.view(), pass.now());
        if catalog.manifests.needs_repair(pass)
            || catalog.needs_epoch
            || pass.parts.has_old_members()
        {
            return Vec::new();
        }
        let (attempts, manifest) = (&self.tenant.attempts, view.manifest.as_deref());
        let (waiting, downsamplings) =
            (self.waiting(&view), self.tenant.expiry.downsamplings(pass));
        let deletions = self.tenant.deletions.ids();
        let cleaning = manifest.and_then(|manifest| next_cleaning(manifest, &deletions));
        // A purge or a downsampling job would change the spans that a conversion must subtract.
        let is_migrating = manifest.is_some_and(Manifest::has_old_counts);
        // A segment merge of a clean segment with another one would have to be cleaned again.
        let must_be_clean_of = if cleaning.is_some() { &deletions[..] } else { &[] };
        let mut cleaning = cleaning.filter(|work| {
            !is_migrating
                && attempts.room(Kind::of(work), now).is_some()
                && pass.may_destroy(Destruction::Purge)
        });
        if let Some(Work::Purge { block_bytes_max, .. }) = &mut cleaning {
            *block_bytes_max = stages::block_bytes_max(&pass.settings);
        }
        let open: Vec<Work> =
            pass.shared.board.lock().open_of(pass.id).map(|it| it.job.work.clone()).collect();

        let indexing = self.next_indexing(&waiting, manifest);
        // A trigger merges at its end. Otherwise each of its indexing jobs would be followed by a segment merge.
        let is_triggered = self.tenant.triggered.is_some() && indexing.is_none();
        let to_downsample: Vec<BlockId> = downsamplings.iter().map(|it| it.segment).collect();
        let segment_merge = manifest.zip(attempts.room(Kind::SegmentMerge, now)).and_then(
            |(manifest, inputs_max)| {
                let (waiting, window_nanos) = (&waiting[..], plan::window_nanos(&pass.settings));
                let merging = MergePlanner {
                    manifest,
                    waiting,
                    window_nanos,
                    now_unix_nano: now,
                    is_triggered,
                    inputs_max,
                };
                let is_readable = |segment: &IndexSegment| {
                    !attempts.backoff.waits(segment.id, now)
                        && !pass.segments().is_unreadable(segment.id)
                };
                let ready = |segment: &IndexSegment| {
                    is_readable(segment)
                        && !manifest.is_migrating(segment)
                        && !to_downsample.contains(&segment.id)
                        && must_be_clean_of.iter().all(|id| segment.clean_of.contains(id))
                };
                merging
                    .next(ready)
                    .or_else(|| merging.next_migration(is_readable))
                    .or_else(|| merging.next_downsampled(&pass.settings, &to_downsample, ready))
                    // Only one per cycle, so that a backfill which makes no progress cannot loop.
                    .or_else(|| merging.next_backfill(ready).filter(|_| attempts.idle_jobs == 0))
            },
        );
        let segment_merge =
            segment_merge.map(|segments| Work::SegmentMerge { segments, deletions: Vec::new() });
        let rewrite = attempts.room(Kind::Rewrite, now).and_then(|_| {
            let ready = self.rewritable(&view).filter(|it| !attempts.backoff.waits(it.id, now));
            ready.min_by_key(|block| !self.tenant.deletions.wait_for(block))
        });
        let rewrite = rewrite.map(|block| Work::Rewrite { block: block.id });

        // New and old blocks take turns, so that neither backlog holds up the other.
        let downsample = self.next_downsample(downsamplings).filter(|_| !is_migrating);
        let by_urgency = if attempts.was_indexing_last {
            [cleaning, downsample, indexing, segment_merge, rewrite]
        } else {
            [indexing, cleaning, downsample, segment_merge, rewrite]
        };
        let mut works: Vec<Work> = Vec::new();
        for work in by_urgency.into_iter().flatten() {
            if !open.iter().chain(&works).any(|other| collide(other, &work)) {
                works.push(work);
            }
        }
        works
    }

    fn next_indexing(
        &self,
        waiting: &[Arc<BlockMeta>],
        manifest: Option<&Manifest>,
    ) -> Option<Work> {
        let blocks_max = self.tenant.attempts.room(Kind::Index, self.pass.now())?;
        // New blocks can keep a job from patching a listed trace, so one job per cycle takes none.
        let takes_none = self.tenant.barrier.awaits_patches && self.tenant.attempts.idle_jobs == 0;
        let blocks_max = if takes_none { 0 } else { blocks_max };
        let stage = waiting.first().map_or(0, |block| block.stage_nanos());
        let window_nanos = stages::window_nanos(stage, &self.pass.settings);
        self.is_indexing_due(waiting, manifest).then(|| Work::Index {
            blocks: plan::next_blocks(waiting, window_nanos, blocks_max),
            window_nanos,
            // Replaced blocks stay while a patch is unpublished, so merging would only add copies.
            merges_small: self.pass.may_merge && !self.tenant.catalog.manifests.has_skipped_patches,
            block_bytes_max: stages::block_bytes_max(&self.pass.settings),
            deletions: self.tenant.deletions.ids(),
        })
    }

    fn next_downsample(&self, due: Vec<Downsampling>) -> Option<Work> {
        let (attempts, now) = (&self.tenant.attempts, self.pass.now());
        let blocks_max = attempts.room(Kind::Downsample, now)?;
        let Downsampling { segment, blocks, stage_nanos, rules } =
            due.into_iter().find(|it| self.tenant.barrier.ready == Some(it.segment))?;
        Some(Work::Downsample {
            segment,
            blocks_max: blocks.min(blocks_max),
            stage_nanos,
            rules,
            window_nanos: stages::window_nanos(stage_nanos, &self.pass.settings),
            block_bytes_max: stages::block_bytes_max(&self.pass.settings),
            deletions: self.tenant.deletions.ids(),
        })
    }

    fn is_indexing_due(&self, waiting: &[Arc<BlockMeta>], manifest: Option<&Manifest>) -> bool {
        let (settings, now) = (&self.pass.settings, self.pass.now());
        let is_pressing = |block: &Arc<BlockMeta>| {
            self.tenant.triggered.as_ref().is_some_and(|triggered| triggered.contains(&block.id))
                || self.tenant.catalog.unmarked.contains(&block.id)
                || self.tenant.deletions.wait_for(block)
                || self.tenant.barrier.awaits(block.id)
                // Only indexed blocks are downsampled.
                || has_outlived(block.created_unix_nano, settings.block_retention, now)
        };
        let exceed_max_bytes = || {
            let bytes: u64 = waiting.iter().map(|block| block.data_bytes).sum();
            bytes > 0
                && bytes + manifest.map_or(0, |manifest| manifest.totals().bytes)
                    > settings.max_bytes
        };
        waiting.iter().any(is_pressing)
            || settings.max_bytes > 0 && exceed_max_bytes()
            || plan::meets_indexing_threshold(waiting, now, settings)
            || manifest.is_some_and(|manifest| has_work_without_blocks(manifest, now))
    }

    /// Returns the blocks that an indexing job may take, the oldest first.
    fn waiting(&self, view: &TenantBlocks) -> Vec<Arc<BlockMeta>> {
        let (now, replaced) = (self.pass.now(), view.blocklist.superseded_names());
        let is_ready = |block: &&Arc<BlockMeta>| {
            block.tempo.is_none()
                && !self.tenant.expiry.has_expired(self.pass, block)
                && !self.tenant.attempts.backoff.waits(block.id, now)
                && !view.unscreened.contains(&block.id)
                && !self.tenant.catalog.may_be_replaced(block.id)
                // With a new block, a manifest that was rolled back would look current.
                && view.lost_erasure.is_none()
                // Once the block has left the list, an unmarked block that it replaces would count.
                && !block.replaces.iter().any(|id| replaced.contains(id))
        };
        let mut waiting: Vec<_> = view.blocklist.live().iter().filter(is_ready).cloned().collect();
        waiting.sort_by_key(|block| (block.created_unix_nano, block.id));
        waiting
    }

    /// Returns the blocks of Grafana Tempo that are to be rewritten, the newest first.
    pub(super) fn rewritable<'v>(
        &'v self,
        view: &'v TenantBlocks,
    ) -> impl Iterator<Item = &'v Arc<BlockMeta>> {
        let (now, settings) = (self.pass.now(), &self.pass.settings);
        // Deletions and downsampling need our own format, also with `compaction_disabled`.
        let is_needed = move |block: &BlockMeta| {
            self.tenant.deletions.wait_for(block)
                || has_outlived(block.created_unix_nano, settings.block_retention, now)
        };
        view.blocklist.live().iter().filter(move |block| {
            settings.rewrite_tempo_blocks
                && block.tempo.is_some()
                && (self.pass.may_merge || is_needed(block))
                && !block.no_compaction
                && !view.unscreened.contains(&block.id)
                && !self.tenant.expiry.has_expired(self.pass, block)
        })
    }

    /// Sets the gauges of the tenant, and returns the number of blocks that are due for indexing.
    pub(super) fn show(&self) -> usize {
        let Self { pass, tenant } = *self;
        let (view, now) = (pass.view(), pass.now());
        let Loss { blocks: lost_blocks, spans: lost_spans } = tenant.catalog.metas.losses.total();
        if view.is_empty() && tenant.deletions.is_empty() && lost_blocks == 0 {
            pass.parts.metrics.set_backlog(pass.id, None);
            return 0;
        }
        let live = view.blocklist.live().iter();
        let own = live.clone().filter(|block| block.tempo.is_none());
        let of_tempo = live.filter(|block| block.tempo.is_some() && !block.no_compaction);
        let waiting = self.waiting(&view);
        let due = if self.is_indexing_due(&waiting, None) { waiting.len() } else { 0 };
        let oldest = own.clone().map(|block| block.created_unix_nano).min().unwrap_or(now);
        let backlog = Backlog {
            unindexed_blocks: own.count(),
            unindexed_age: Duration::from_nanos(now.saturating_sub(oldest)),
            due_blocks: due + self.rewritable(&view).count(),
            tempo_bytes: of_tempo.map(|block| block.data_bytes).sum(),
            segments: view.manifest.as_ref().map_or(0, |manifest| manifest.segments.len()),
            complete_age: Duration::from_nanos(
                now.saturating_sub(tenant.expiry.complete_since(&view).unwrap_or(now)),
            ),
            is_retention_failing: tenant.expiry.kept.has_failed
                || tenant.barrier.is_stuck
                || tenant.attempts.is_failing(&tenant.expiry.downsamplings(pass)),
            lost_blocks,
            lost_spans,
            is_size_limited: tenant.expiry.is_size_limited(pass),
            open_deletions: tenant.deletions.len(),
            deletions_age: tenant.deletions.age(now),
            grace_left: tenant.grace.left(now),
            restore_idle: pass.restore_idle().unwrap_or_default(),
        };
        pass.parts.metrics.set_backlog(pass.id, Some(backlog));
        due
    }
}
