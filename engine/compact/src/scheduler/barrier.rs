//! Holds downsampling back until the rules can see whole traces.
//!
//! A job evaluates the rules on indexed blocks. A part of the same trace in an unindexed block or in
//! an ingester may have the error that keeps it. If that part is a copy, the tables of discarded spans would also count
//! it a second time, since nothing can match it with spans that were dropped. So each job waits
//! until the blocks that existed before it are indexed. Blocks that arrive later do not hold it up.
//! It also waits for overdue patches, because it would retain a split trace whatever the rules say.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_base::error::Result;
use skein_catalog::{BlockMeta, manifest::IndexSegment, segment::if_readable};
use skein_spans::BlockId;

use super::{
    broadcasts::{Answer, Broadcast},
    catalog::TenantCatalog,
    expiry::Expiry,
    offer::Attempts,
    pass::Pass,
    stages::is_newest,
};
use crate::{
    backoff::is_within,
    jobs::{HOUR_NANOS, has_work_without_blocks},
};

/// Consecutive jobs share one flush of all ingesters for this long.
const FLUSH_VALIDITY: Duration = Duration::from_secs(300);
/// The least time between two requests to flush, if an ingester does not answer.
const FLUSH_RETRY: Duration = Duration::from_secs(60);
/// A block that cannot be indexed holds back the segments within this many seconds of its spans.
const NEAR_SECONDS: u64 = 3_600;

/// The progress towards the next downsampling of a tenant.
#[derive(Debug, Default)]
pub(super) struct Barrier {
    flush: Option<Flush>,
    /// The blocks that must be indexed first. None until they are listed.
    awaited: Option<BTreeSet<BlockId>>,
    /// True if these are indexed, but split traces must be patched first.
    pub(super) awaits_patches: bool,
    /// The segment that may be downsampled now.
    pub(super) ready: Option<BlockId>,
    /// True if a failure holds back a downsampling that is due.
    pub(super) is_stuck: bool,
}

/// A flush of all ingesters, with the time at which it reached this state.
#[derive(Debug)]
enum Flush {
    Asked(Answer, u64),
    Done(u64),
}

impl Barrier {
    /// Returns true if a downsampling waits for this block.
    pub(super) fn awaits(&self, block: BlockId) -> bool {
        self.awaited.as_ref().is_some_and(|awaited| awaited.contains(&block))
    }

    /// Returns true while a downsampling waits for the answer of the ingesters.
    pub(super) fn is_flushing(&self) -> bool {
        matches!(&self.flush, Some(Flush::Asked(answer, _)) if answer.get().is_none())
    }

    /// Makes the next job wait for the blocks that have arrived meanwhile.
    pub(super) fn close(&mut self) {
        (self.awaited, self.awaits_patches, self.ready) = (None, false, None);
    }

    /// Sets [`Barrier::ready`], and starts what the next downsampling has to wait for. Errors:
    /// those of the store.
    pub(super) async fn prepare(
        &mut self,
        pass: &Pass<'_>,
        catalog: &mut TenantCatalog,
        expiry: &Expiry,
        attempts: &Attempts,
        rewritable: &[Arc<BlockMeta>],
    ) -> Result<()> {
        let (view, now) = (pass.view(), pass.now());
        let due: Vec<BlockId> = expiry.downsamplings(pass).iter().map(|it| it.segment).collect();
        let Some(manifest) = view.manifest.as_deref().filter(|_| !due.is_empty()) else {
            *self = Self::default();
            return Ok(());
        };
        let unreadable = pass.unreadable_ids();
        let mut corrupt = view.blocklist.live().to_vec();
        corrupt.retain(|it| {
            it.tempo.is_none() && unreadable.contains(&it.id) && !expiry.has_expired(pass, it)
        });
        (self.ready, self.is_stuck) = (None, false);
        let mut next = None;
        // A corrupt block, or a Tempo block that is yet to be rewritten, may take long. So it holds
        // back only the segments near it.
        for segment in due.iter().filter_map(|id| manifest.segments.iter().find(|it| it.id == *id))
        {
            if corrupt.iter().any(|block| is_near(block, segment))
                || pass.segments().is_unreadable(segment.id)
            {
                self.is_stuck = true;
            } else if next.is_none()
                && attempts.may_downsample(segment.id, now)
                && !rewritable.iter().any(|block| is_near(block, segment))
            {
                next = Some(segment.clone());
            }
        }
        let Some(segment) = next else {
            self.close();
            return Ok(());
        };
        if is_newest(segment.last_arrival_unix_nano, now)
            && !self.has_flushed(pass, catalog).await?
        {
            return Ok(());
        }

        let view = pass.view();
        let is_awaited = |block: &&Arc<BlockMeta>| {
            block.tempo.is_none()
                && !expiry.has_expired(pass, block)
                && !unreadable.contains(&block.id)
                // Restored blocks may be older than the segment, however late they are found.
                && (catalog.unmarked.contains(&block.id)
                    || self.awaited.as_ref().is_none_or(|it| it.contains(&block.id)))
        };
        let awaited: BTreeSet<BlockId> =
            view.blocklist.live().iter().filter(is_awaited).map(|block| block.id).collect();
        // On a busy tenant, some listed trace has always just become due.
        let is_overdue = has_work_without_blocks(manifest, now.saturating_sub(HOUR_NANOS));
        let is_ready = awaited.is_empty() && !is_overdue;
        self.awaits_patches = awaited.is_empty() && is_overdue;
        self.is_stuck |= awaited.iter().any(|&id| attempts.backoff.has(id));
        self.awaited = Some(awaited);
        if is_ready {
            // Without rules, the counts expire with the blocks.
            let next = (!pass.settings.keep.is_empty()).then_some(segment.id);
            let blocks = pass.segments().bytes(pass.id, &segment, segment.blocks).await;
            if if_readable(blocks)?.is_none() {
                // The next pass turns to the segment after it.
                self.is_stuck = true;
                return Ok(());
            }
            let updated = catalog.replicas.update(pass, &mut catalog.manifests, next).await;
            let is_replicated = updated.unwrap_or(false);
            self.ready = is_replicated.then_some(segment.id);
            self.is_stuck |= !is_replicated;
        }
        Ok(())
    }

    /// Returns true if all ingesters have flushed recently, and the view has their blocks. Otherwise
    /// asks them to.
    async fn has_flushed(&mut self, pass: &Pass<'_>, catalog: &mut TenantCatalog) -> Result<bool> {
        let now = pass.now();
        match &self.flush {
            Some(Flush::Done(since))
                if self.awaited.is_some() || is_within(Some(*since), FLUSH_VALIDITY, now) =>
            {
                return Ok(true);
            }
            Some(Flush::Asked(answer, since)) => match answer.get().map(|it| it.first().cloned()) {
                None => return Ok(false),
                Some(None) => {
                    catalog.manifests.refresh(pass).await?;
                    self.close();
                    self.flush = Some(Flush::Done(now));
                    return Ok(true);
                }
                Some(Some(reason)) => {
                    self.is_stuck = true;
                    if is_within(Some(*since), FLUSH_RETRY, now) {
                        return Ok(false);
                    }
                    tracing::warn!(tenant = %pass.id, %reason, "downsampling waits for an ingester that may have parts of the traces");
                }
            },
            Some(Flush::Done(_)) | None => {}
        }
        let answer = pass.shared.ask(pass.id, Broadcast::Flush);
        self.flush = Some(Flush::Asked(answer, now));
        Ok(false)
    }
}

fn is_near(block: &BlockMeta, segment: &IndexSegment) -> bool {
    let own = block.seconds();
    let near = own.start.saturating_sub(NEAR_SECONDS)..own.end.saturating_add(NEAR_SECONDS);
    segment.times.overlaps(&near)
}
