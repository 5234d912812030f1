//! The task of one tenant: it waits for the lease, and then lets a [`Holder`] evaluate the rules.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use skein_base::{error::Error, tenant::TenantId};
use tokio::sync::watch;

use crate::{
    directory::RuleFiles,
    holder::{Holder, Release},
    lease::{Claim, Taking},
    metrics::TenantMetrics,
    ruler::Shared,
    state::{Listing, TenantState},
    time::Backoff,
};

/// What the task of a tenant passes to the API.
#[derive(Clone, Default)]
pub(crate) struct Status {
    /// The rules, while this process holds the lease.
    pub(crate) listing: Option<Arc<Listing>>,
    /// Why the lease or the state cannot be read or written.
    pub(crate) problem: Option<String>,
    pub(crate) files: Arc<RuleFiles>,
}

pub(crate) type Shown = Arc<Mutex<Status>>;

/// The task of a tenant.
pub(crate) struct Tenant {
    pub(crate) shared: Arc<Shared>,
    pub(crate) id: TenantId,
    pub(crate) files: watch::Receiver<Arc<RuleFiles>>,
    pub(crate) stop: watch::Receiver<bool>,
    pub(crate) shown: Shown,
    pub(crate) metrics: TenantMetrics,
}

impl Tenant {
    /// Runs until the ruler stops, or until the tenant has no files and nothing is left to do.
    pub(crate) async fn run(mut self) {
        let (mut is_first, mut backoff) = (true, Backoff::default());
        // The holder may give up the lease before its end.
        let look_interval = (self.shared.leases.seconds / 2).max(1);
        while !*self.stop.borrow() {
            let claim = Claim { has_files: !self.read_files().is_empty(), is_first };
            let taking = self.shared.leases.take(&self.id, claim).await;
            let now = self.shared.now();
            self.report(
                "failed to take the lease, so this process evaluates no rules",
                taking.as_ref().err(),
            );
            let pause = match taking {
                Ok(Taking::Taken(state, until)) => {
                    if self.hold(state, until).await != Release::Lost {
                        return;
                    }
                    (is_first, backoff) = (false, Backoff::default());
                    1
                }
                Ok(Taking::Held(until)) if claim.has_files => {
                    (is_first, backoff) = (false, Backoff::default());
                    until.saturating_sub(now).clamp(1, look_interval)
                }
                Ok(Taking::Held(_) | Taking::Needless) => return,
                Err(error) => {
                    if backoff.fail(now, look_interval) {
                        tracing::error!(tenant = %self.id, %error, "failed to acquire the ruler lease; rules are not evaluated");
                    }
                    backoff.pause()
                }
            };
            self.wait(Duration::from_secs(pause.into())).await;
        }
    }

    /// Returns the present files, and shows how many of them are broken.
    pub(crate) fn read_files(&mut self) -> Arc<RuleFiles> {
        let files = self.files.borrow_and_update().clone();
        self.metrics.broken_files.set(files.broken());
        self.shown.lock().files = files.clone();
        files
    }

    /// Counts a failure of the store and shows it in the API, or ends that if there is no `error`.
    pub(crate) fn report(&self, failure: &str, error: Option<&Error>) {
        self.metrics.state_failures.inc_by(error.is_some().into());
        self.shown.lock().problem = error.map(|error| {
            format!("{failure}: {error}. Check that the store is reachable and allows reads and writes here")
        });
    }

    async fn hold(&mut self, state: TenantState, until: u32) -> Release {
        tracing::info!(tenant = %self.id, "acquired the ruler lease; this process evaluates the rules");
        self.metrics.lease_held.set(1);
        let release = Holder::new(self, state, until).run().await;
        self.shown.lock().listing = None;
        let metrics = &mut self.metrics;
        metrics.lease_held.set(0);
        metrics.show(&Listing::default());
        if release == Release::Lost {
            tracing::warn!(tenant = %self.id, "lost the ruler lease; this process no longer evaluates the rules");
        }
        release
    }

    /// Waits for this time, for a change of the files, or for the stop.
    async fn wait(&mut self, pause: Duration) {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            Ok(()) = self.files.changed() => {}
            Ok(()) = self.stop.changed() => {}
        }
    }
}
