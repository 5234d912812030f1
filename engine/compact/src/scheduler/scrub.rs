//! The scrubber: reads and verifies all stored objects in the background, so that corruption is found
//! while backups still have a good copy.
//!
//! Only the elected scheduler scrubs. It sends one request at a time, and after each one waits as
//! long as its budget demands. Its position is in `@catalog/scrub`, so a restart or a new scheduler
//! continues the pass.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use object_store::path::Path;
use prometheus::IntCounter;
use serde::{Deserialize, Serialize};
use skein_base::error::{ErrorKind, Result};
use skein_catalog::{manifest::catalog_prefix, records, tenants::is_forbidden};

use super::Shared;
use crate::{
    backoff::is_within,
    verify::{Depth, Finding, Item, Meter, ObjectKind, Problem, Verifier},
};

/// A new scheduler has more urgent work, and a process in a crash loop should not scrub at all.
const START_DELAY: Duration = Duration::from_secs(600);
/// A restart repeats at most the work of this time.
const SAVE_EVERY: Duration = Duration::from_secs(600);
/// A corrupt object is verified again after this time, which keeps the alert firing.
const RECHECK_EVERY: Duration = Duration::from_hours(1);
/// The wait before an item that the store has failed to return is tried a second time.
const RETRY_WAIT: Duration = Duration::from_secs(60);
/// The most corrupt items that are remembered. The next pass finds the others again.
const CORRUPT_MAX: usize = 100;

/// The contents of `@catalog/scrub`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Progress {
    /// The start of the current or the last pass.
    started_unix_nano: u64,
    /// The end of the last complete pass.
    ended_unix_nano: u64,
    /// None between passes. Otherwise the tenant and the path of the last verified item. The tenant
    /// is empty for the items that come before the blocks of all tenants.
    position: Option<(String, String)>,
    corrupt: Vec<Item>,
}

/// Waits after each request, so that neither limit is exceeded.
#[derive(Debug)]
struct Budget {
    bytes_per_second: u64,
    requests_per_second: u64,
    read_bytes: IntCounter,
}

#[async_trait]
impl Meter for Budget {
    async fn record(&self, bytes: u64) {
        self.read_bytes.inc_by(bytes);
        let for_bytes = bytes as f64 / self.bytes_per_second.max(1) as f64;
        let for_request = 1. / self.requests_per_second.max(1) as f64;
        tokio::time::sleep(Duration::from_secs_f64(for_bytes.max(for_request))).await;
    }
}

struct Scrubber<'a> {
    shared: &'a Shared,
    verifier: Verifier,
    progress: Progress,
    saved_unix_nano: u64,
    rechecked_unix_nano: u64,
}

/// Returns true if the scheduler should act on a finding. It deletes the segments and replicas that it
/// repairs, so it is not told of unreadable ones.
fn needs_repair(finding: &Finding) -> bool {
    match finding.kind {
        ObjectKind::Block | ObjectKind::Bloom | ObjectKind::Meta => true,
        ObjectKind::UnusedSegment => false,
        _ => finding.problem != Problem::Unreadable,
    }
}

fn progress_path() -> Path {
    catalog_prefix("scrub")
}

impl Shared {
    /// Scrubs until it is dropped. Returns at once if scrubbing is turned off.
    pub(super) async fn scrub(&self) {
        let settings = &self.parts.settings;
        let interval = settings.scrub_interval;
        if interval.is_zero() {
            return;
        }
        tokio::time::sleep(START_DELAY.min(interval)).await;
        let budget = Budget {
            bytes_per_second: settings.scrub_bytes_per_second,
            requests_per_second: settings.scrub_requests_per_second,
            read_bytes: self.parts.metrics.scrubbed_bytes.clone(),
        };
        let mut scrubber = Scrubber {
            shared: self,
            verifier: Verifier::new(self.parts.store.clone(), Depth::Checksums, Arc::new(budget)),
            progress: self.stored_progress().await,
            saved_unix_nano: self.now(),
            rechecked_unix_nano: 0,
        };
        loop {
            let Progress { started_unix_nano, position, .. } = &scrubber.progress;
            if (position.is_some() || !is_within(Some(*started_unix_nano), interval, self.now()))
                && let Err(error) = scrubber.pass().await
            {
                tracing::warn!(%error, "the scrubber failed to list objects, and will retry");
            }
            let ended = Duration::from_nanos(scrubber.progress.ended_unix_nano);
            self.parts.metrics.scrub_ended.set(ended.as_secs() as i64);
            scrubber.recheck_if_due().await;
            tokio::time::sleep(RECHECK_EVERY.min(interval)).await;
        }
    }

    /// Reads the saved position. Without one, a new pass begins, which costs only time.
    async fn stored_progress(&self) -> Progress {
        let path = progress_path();
        let progress: Progress = loop {
            match records::read(&*self.parts.store, &path).await {
                Ok(Some(progress)) => break progress,
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    tokio::time::sleep(RETRY_WAIT).await
                }
                Ok(None) | Err(_) => break Progress::default(),
            }
        };
        let ended = Duration::from_nanos(progress.ended_unix_nano);
        self.parts.metrics.scrub_ended.set(ended.as_secs() as i64);
        progress
    }
}

impl Scrubber<'_> {
    /// Begins or continues a pass, and completes it. Errors: those of listings.
    async fn pass(&mut self) -> Result<()> {
        if self.progress.position.is_none() {
            self.progress.started_unix_nano = self.shared.now();
        }
        let (resumed, _) = self.progress.position.get_or_insert_default().clone();
        let (tenants, state) = self.verifier.tenants_and_state().await?;
        self.verify_all("", state).await;
        let catalog = self.shared.parts.catalog.clone();
        for tenant in &tenants {
            if tenant.as_str() >= resumed.as_str() && catalog.serves(tenant) {
                // One tenant that cannot be listed must not keep the others from being scrubbed.
                match self.verifier.items_of(tenant).await {
                    Ok(items) => self.verify_all(tenant.as_str(), items).await,
                    Err(error) => {
                        if error.kind() == ErrorKind::Unavailable
                            && !is_forbidden(&*self.shared.parts.store, tenant).await
                        {
                            return Err(error);
                        }
                        tracing::warn!(%tenant, %error, "the scrubber skips a tenant");
                    }
                }
            }
        }
        (self.progress.position, self.progress.ended_unix_nano) = (None, self.shared.now());
        if !tenants.is_empty() {
            tracing::info!(corrupt = self.progress.corrupt.len(), "the scrubber completed a pass");
            self.save().await;
        }
        Ok(())
    }

    /// Verifies those of `items`, which ascend, that come after the position.
    async fn verify_all(&mut self, tenant: &str, items: Vec<Item>) {
        for item in items {
            let position = Some((tenant.to_owned(), item.path.clone()));
            let is_served = item.tenant().is_none_or(|it| self.shared.parts.catalog.serves(&it));
            if position <= self.progress.position || !is_served {
                continue;
            }
            self.verify(&item).await;
            self.progress.position = position;
            self.recheck_if_due().await;
            if !is_within(Some(self.saved_unix_nano), SAVE_EVERY, self.shared.now()) {
                self.save().await;
            }
        }
    }

    /// Verifies an item. Returns false if it is intact or gone.
    async fn verify(&mut self, item: &Item) -> bool {
        let is_unreadable = |finding: &Finding| finding.problem == Problem::Unreadable;
        let mut findings = self.verifier.verify(item).await.findings;
        // A lifecycle rule archives thousands of objects, and waiting for each would take weeks.
        if findings.iter().any(is_unreadable) && self.progress.corrupt.is_empty() {
            tokio::time::sleep(RETRY_WAIT.min(self.shared.parts.settings.scrub_interval)).await;
            findings = self.verifier.verify(item).await.findings;
        }
        // The verifier has counted and logged the corrupt and missing objects.
        let (mut damage, mut is_outage) = (Vec::new(), false);
        for finding in findings.into_iter().filter(|it| it.problem != Problem::Unsupported) {
            if !is_unreadable(&finding)
                || finding.diagnose(&*self.shared.parts.store).await.is_damage()
            {
                damage.push(finding);
            } else {
                tracing::warn!(
                    object = finding.object,
                    error = finding.detail,
                    "the scrubber failed to read an object"
                );
                is_outage = true;
            }
        }
        if let Some(tenant) = item.tenant() {
            let objects = damage.iter().filter(|it| needs_repair(it)).map(|it| &it.object);
            objects.flat_map(Path::parse).for_each(|it| self.shared.report_corrupt(&tenant, &it));
        }
        let corrupt = &mut self.progress.corrupt;
        if damage.is_empty() && !is_outage {
            corrupt.retain(|known| known.path != item.path);
            return false;
        }
        let is_new = corrupt.iter().all(|known| known.path != item.path);
        if !damage.is_empty() && is_new && corrupt.len() < CORRUPT_MAX {
            corrupt.push(item.clone());
            self.rechecked_unix_nano = self.shared.now();
        }
        true
    }

    /// Verifies the corrupt items again, up to the first that is not repaired.
    async fn recheck_if_due(&mut self) {
        let every = RECHECK_EVERY.min(self.shared.parts.settings.scrub_interval);
        // The caller's pause and the wall clock may differ by a little.
        if is_within(Some(self.rechecked_unix_nano), every - every / 10, self.shared.now()) {
            return;
        }
        let before = self.progress.corrupt.clone();
        for item in &before {
            if self.verify(item).await {
                break;
            }
        }
        self.rechecked_unix_nano = self.shared.now();
        if self.progress.corrupt != before {
            self.save().await;
        }
    }

    async fn save(&mut self) {
        self.saved_unix_nano = self.shared.now();
        let store = &*self.shared.parts.store;
        if let Err(error) = records::write(store, &progress_path(), &self.progress).await {
            // A process that may only read scrubs too, and begins anew after a restart.
            tracing::debug!(%error, "the scrubber failed to save its position");
        }
    }
}
