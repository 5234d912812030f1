//! Deals with the end of a job: applies its outcome to the manifest.

use skein_base::error::Result;
use skein_catalog::{Attempt, manifest::Manifest, meta::is_disk_full, segment::segment_path};
use skein_spans::BlockId;

use super::{
    board::{Kind, OpenJob, inputs},
    deletions::Deletions,
    expiry::Expiry,
    manifests::Manifests,
    offer::Attempts,
    pass::Pass,
    replicas::Replicas,
};
use crate::{
    Progress, comma_separated,
    holds::Destruction,
    jobs::{Job, Outcome, Work},
    merger::discard,
};

/// The fate of a job.
enum Ending {
    Applied,
    /// The manifest, the rules or the single kept traces have changed since the job read them.
    Refused,
    Failed(String),
}

/// The parts of a tenant that the end of a job changes.
pub(super) struct Outcomes<'a> {
    pub(super) manifests: &'a mut Manifests,
    pub(super) replicas: &'a mut Replicas,
    pub(super) attempts: &'a mut Attempts,
    pub(super) deletions: &'a mut Deletions,
    pub(super) expiry: &'a mut Expiry,
}

impl Outcomes<'_> {
    /// Deals with a job that has ended. Errors: those of the store, while the outcome is applied.
    pub(super) async fn finish(&mut self, pass: &Pass<'_>, open: OpenJob) -> Result<()> {
        let OpenJob { job, progress, seconds, .. } = open;
        let kind = Kind::of(&job.work);
        if kind == Kind::Rewrite {
            // Even a rewrite that is said to have failed may have written its meta.
            self.manifests.doubt();
        }
        let ending = match progress {
            Progress::Failed { reason, corrupt_segments } => {
                self.manifests.suspect(corrupt_segments);
                Ok(Ending::Failed(reason))
            }
            _ if kind == Kind::Rewrite => Ok(Ending::Applied),
            _ => self.apply(pass, &job).await,
        };
        let (metrics, job_metrics) = (&pass.parts.metrics, &pass.parts.job_metrics);
        let result = match &ending {
            Ok(Ending::Applied) => {
                job_metrics.completed(pass.id, seconds);
                self.attempts.succeed(&job.work);
                let mut report = pass.shared.report.lock();
                *match kind {
                    Kind::Index => &mut report.indexed,
                    Kind::Downsample => &mut report.downsampled,
                    Kind::Purge => &mut report.purged,
                    Kind::SegmentMerge | Kind::Clean => &mut report.merged,
                    Kind::Rewrite => &mut report.rewritten,
                } += 1;
                "succeeded"
            }
            Ok(Ending::Refused) => {
                job_metrics.dropped(pass.id);
                self.attempts.add_idle_job();
                "refused"
            }
            Ok(Ending::Failed(_)) | Err(_) => {
                job_metrics.failed(pass.id);
                metrics.add_error();
                pass.shared.report.lock().failed += 1;
                "failed"
            }
        };
        metrics.add_job(kind.name(), result, seconds);
        if let Ending::Failed(error) = ending? {
            tracing::error!(tenant = %pass.id, job = kind.name(), inputs = %comma_separated(inputs(&job.work)), %error, "compaction job failed");
            if matches!(kind, Kind::Downsample | Kind::Purge) {
                // An operator may have removed a corrupt block, which only a reconciliation can show.
                self.manifests.doubt();
            }
            let now = pass.now();
            self.attempts.fail(&job.work, error, now, pass.settings.compaction_cycle);
        }
        Ok(())
    }

    async fn apply(&mut self, pass: &Pass<'_>, job: &Job) -> Result<Ending> {
        let outcome = Outcome::read(pass.store, job).await?;
        let now = pass.now();
        for (block, reason) in outcome.unreadable() {
            pass.parts.catalog.add_unreadable(pass.id, *block, Attempt::Merge, reason.clone());
            self.attempts.backoff.add(*block, now);
        }
        if !self.is_still_due(pass, job, &outcome).await? {
            self.discard(pass, job, &outcome).await;
            return Ok(Ending::Refused);
        }
        if let Work::SegmentMerge { segments, deletions } = &job.work
            && deletions.is_empty()
            && segments.iter().any(|&input| self.replicas.has_segment(input))
            && let Err(error) = self.replicas.add(pass, job.id).await
        {
            self.discard(pass, job, &outcome).await;
            return Ok(Ending::Failed(error.to_string()));
        }
        let (mut indexed, mut retired, mut was_written) = (0, Vec::new(), false);
        let (clock, has_skipped_patches) = (&pass.parts.clock, self.manifests.has_skipped_patches);
        let mut blocking = None;
        let changed = self.manifests.change(pass, |manifest| {
            // A swap can count as lost although it took place, if another one follows at once.
            was_written = manifest.segments.iter().any(|segment| segment.id == job.id);
            let applied =
                outcome.apply(&manifest, clock.now_unix_nano()).filter(|_| !was_written)?;
            if has_skipped_patches {
                blocking = blocking_segment(&manifest, &applied.manifest);
            }
            indexed = applied.indexed.len();
            retired.clone_from(&applied.retired);
            blocking.is_none().then_some(applied)
        });
        match changed.await {
            Ok(true) => self.manifests.is_fresh = true,
            Ok(false) if was_written => self.manifests.doubt(),
            Ok(false) => {
                self.discard(pass, job, &outcome).await;
                return Ok(blocking.map_or(Ending::Refused, |segment| {
                    let path = segment_path(pass.id, segment);
                    Ending::Failed(format!("the scheduler cannot read {path}; run skein verify"))
                }));
            }
            Err(error) => {
                // After other failures, the manifest may still arrive.
                if is_disk_full(&error) {
                    self.discard(pass, job, &outcome).await;
                }
                return Err(error);
            }
        }
        self.deletions.note(&job.work, &outcome);
        self.expiry.log_records.note(&outcome);
        let damage = outcome.unreadable().first();
        let damage =
            damage.map(|(block, reason)| format!("block {block} cannot be read: {reason}"));
        match &job.work {
            Work::Index { blocks, .. } if indexed == 0 && damage.is_none() => {
                self.attempts.add_idle_job();
                if !blocks.is_empty() {
                    // The view takes a marked block for a live one as long as it has a marker.
                    self.manifests.doubt();
                }
            }
            Work::Downsample { .. } if retired.is_empty() => {
                return Ok(Ending::Failed(
                    damage.unwrap_or_else(|| "no block was downsampled".into()),
                ));
            }
            Work::Downsample { rules, .. } => {
                let rules: Vec<&str> = rules.iter().map(|rule| rule.name.as_str()).collect();
                let old: Vec<BlockId> = retired.iter().map(|block| block.id).collect();
                tracing::info!(
                    tenant = %pass.id,
                    rules = %comma_separated(&rules),
                    old = %comma_separated(&old),
                    new = %comma_separated(&outcome.patches()),
                    "downsampled blocks"
                );
            }
            work if matches!(Kind::of(work), Kind::Purge | Kind::Clean) && outcome.is_idle() => {
                return Ok(Ending::Failed(damage.unwrap_or_else(|| "nothing was changed".into())));
            }
            _ => {}
        }
        Ok(Ending::Applied)
    }

    /// Returns false for a job that a hold forbids or that has applied a cancelled request, and for a
    /// downsampling job that the rules or the single kept traces no longer ask for.
    async fn is_still_due(
        &mut self,
        pass: &Pass<'_>,
        job: &Job,
        outcome: &Outcome,
    ) -> Result<bool> {
        // A cancellation that had nothing to roll back leaves the epoch as it is.
        let in_force = self.deletions.ids();
        if outcome.rewritten().iter().any(|(id, ..)| !in_force.contains(id)) {
            return Ok(false);
        }
        let Work::Downsample { segment, stage_nanos, rules, .. } = &job.work else {
            let is_purge = matches!(Kind::of(&job.work), Kind::Purge | Kind::Clean);
            return Ok(!is_purge || pass.may_commit(Destruction::Purge).await?);
        };
        let is_due = self.expiry.downsamplings(pass).iter().any(|due| {
            due.segment == *segment && due.stage_nanos == *stage_nanos && due.rules == *rules
        });
        if !is_due || !pass.may_commit(Destruction::Retention).await? {
            return Ok(false);
        }
        let version = self.expiry.kept.read(pass).await?.version;
        Ok(outcome.kept_version().is_none_or(|read| read == version))
    }

    /// Deletes the objects of a job that no manifest names. If this fails, a reconciliation finds them.
    async fn discard(&mut self, pass: &Pass<'_>, job: &Job, outcome: &Outcome) {
        for patch in outcome.patches() {
            discard(pass.store, pass.id, patch).await;
        }
        if let Err(error) = self.replicas.delete_both(pass, &[job.id]).await {
            tracing::warn!(tenant = %pass.id, %error, "failed to delete an unused index segment");
        }
    }
}

/// Returns a segment with unpublished patches, if `after` drops one of its blocks or one in which it
/// hides rows. Until the patches have metas, a listing finds their spans only in their sources (CO-1).
fn blocking_segment(before: &Manifest, after: &Manifest) -> Option<BlockId> {
    let dropped = before.stored_serials().without(&after.stored_serials());
    let mut unpublished = before.segments.iter().filter(|it| it.serials.meets(&before.unpublished));
    unpublished.find(|it| dropped.meets(&it.serials) || dropped.meets(&it.hides)).map(|it| it.id)
}
