//! Deletes the [log records](skein_catalog::log_records) whose spans have not arrived in time, and counts
//! those that still wait. A tenant without any costs no request.

use std::{collections::BTreeMap, time::Duration};

use futures::FutureExt;
use skein_base::{clock::nanos, error::Result};
use skein_catalog::{
    log_records::{self, Dropped, StoredRecords, WaitingShare},
    records,
};

use super::{manifests::Manifests, pass::Pass};
use crate::jobs::Outcome;

/// A record waits for the blocks that are flushed within this time after its own.
const WAIT: Duration = Duration::from_hours(1);
/// If these blocks cannot be indexed, it is dropped after this time.
const WAIT_MAX: Duration = Duration::from_hours(24);
/// The least time between two listings that no job has caused.
const LISTING_PAUSE: Duration = Duration::from_secs(300);

/// What the scheduler remembers of a tenant's waiting log records.
#[derive(Debug, Default)]
pub(super) struct WaitingRecords {
    /// By the name of an object, its records whose spans were found. A new scheduler lacks these counts, and
    /// then reports such records as dropped too.
    matched: BTreeMap<String, u64>,
    next_listing_unix_nano: u64,
    waiting: Option<WaitingShare>,
}

impl WaitingRecords {
    /// Takes note of an outcome that was applied.
    pub(super) fn note(&mut self, outcome: &Outcome) {
        for object in outcome.log_records() {
            *self.matched.entry(object.name.clone()).or_default() += object.matched;
            self.next_listing_unix_nano = 0;
        }
    }

    /// Deletes the objects that are due. Errors: those of the store.
    pub(super) async fn expire(
        &mut self,
        pass: &Pass<'_>,
        manifests: &mut Manifests,
    ) -> Result<()> {
        let (view, now) = (pass.view(), pass.now());
        if now < self.next_listing_unix_nano
            || !view.manifest.as_ref().is_some_and(|manifest| manifest.has_log_records)
        {
            return Ok(());
        }
        let unindexed = view.blocklist.live().iter().filter(|block| block.tempo.is_none());
        let first_unindexed = unindexed.map(|block| block.created_unix_nano).min();
        let end_of = |it: &StoredRecords, wait| it.written_unix_nano.saturating_add(nanos(wait));
        let is_due = |it: &StoredRecords| {
            now >= end_of(it, WAIT_MAX)
                || first_unindexed.unwrap_or(now).min(now) >= end_of(it, WAIT)
        };
        let (due, staying): (Vec<_>, Vec<_>) =
            log_records::list(pass.store, pass.id).await?.into_iter().partition(is_due);
        let deletions = due.iter().map(|it| records::delete(pass.store, &it.path).boxed());
        pass.send_all(deletions.collect()).await?;

        let name_of = |it: &StoredRecords| it.path.filename().unwrap_or_default().to_owned();
        let mut matched = std::mem::take(&mut self.matched);
        let (mut dropped, mut waiting) = (0, 0);
        for object in &due {
            dropped += object.records.saturating_sub(matched.remove(&name_of(object)).unwrap_or(0));
        }
        for object in &staying {
            let own = matched.remove(&name_of(object)).unwrap_or(0);
            waiting += object.records.saturating_sub(own);
            self.matched.insert(name_of(object), own);
        }
        let metrics = &pass.parts.metrics.log_records;
        metrics.add_dropped(pass.id, Dropped::SpanNotFound, dropped);
        self.waiting.get_or_insert_with(|| metrics.waiting(pass.id)).set(waiting);
        match staying.first() {
            Some(oldest) => {
                self.next_listing_unix_nano = end_of(oldest, WAIT).max(now + nanos(LISTING_PAUSE));
                Ok(())
            }
            None => manifests.edit(pass, |manifest| manifest.has_log_records = false).await,
        }
    }
}
