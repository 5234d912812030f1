//! The task of one tenant: it waits for the lease, and then lets a [`LeaseHolder`] evaluate the rules.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use skein_base::{error::Error, tenant::TenantId};
use tokio::sync::watch;

use crate::{
    directory::RuleFiles,
    holder::{LeaseHolder, Release},
    lease::{Claim, Taking},
    metrics::TenantMetrics,
    ruler::Shared,
    state::{Listing, TenantState},
    time::Backoff,
};

/// How long a free lease is left to the process to which its tenant is assigned.
const PRECEDENCE: u32 = 10;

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
        self.contend().await;
        self.shared.leases.roster.remove(&self.id);
    }

    async fn contend(&mut self) {
        let (mut is_first, mut backoff, mut free_since) = (true, Backoff::default(), None);
        let shared = self.shared.clone();
        let roster = &shared.leases.roster;
        // The holder may give up the lease before its end.
        let look_interval = roster.interval();
        while !*self.stop.borrow() {
            let claim = Claim { has_files: !self.read_files().is_empty(), is_first };
            let (peers, now) = (roster.peers(), shared.now());
            let is_held = peers.is_held(&self.id);
            if claim.has_files {
                roster.set_waiting(&self.id);
            }
            // While the heartbeats can be read, they save the request for the lease.
            if claim.has_files && !is_first && now.abs_diff(peers.seen_at) < shared.leases.seconds {
                if is_held {
                    free_since = None;
                    self.wait(look_interval, is_held).await;
                    continue;
                }
                if now.abs_diff(*free_since.get_or_insert(now)) < PRECEDENCE
                    && peers.is_for_other(&self.id)
                {
                    self.wait(1, is_held).await;
                    continue;
                }
            }
            let taking = self.shared.leases.take(&self.id, claim).await;
            let now = self.shared.now();
            self.report(
                "failed to take the lease, so this process evaluates no rules",
                taking.as_ref().err(),
            );
            let pause = match taking {
                Ok(Taking::Taken(state, until)) => {
                    if self.hold(state, until).await == Release::Done {
                        return;
                    }
                    roster.set_waiting(&self.id);
                    (is_first, backoff, free_since) = (false, Backoff::default(), None);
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
            self.wait(pause, is_held).await;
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
        let release = LeaseHolder::new(self, state, until).run().await;
        self.shown.lock().listing = None;
        let metrics = &mut self.metrics;
        metrics.lease_held.set(0);
        metrics.show(&Listing::default());
        if release == Release::Lost {
            tracing::warn!(tenant = %self.id, "lost the ruler lease; this process no longer evaluates the rules");
        }
        release
    }

    /// Waits for `seconds`, for a change of the files, for the stop, or until the heartbeats no longer
    /// agree with `was_held`.
    async fn wait(&mut self, seconds: u32, was_held: bool) {
        let (roster, id) = (&self.shared.leases.roster, &self.id);
        tokio::select! {
            () = tokio::time::sleep(Duration::from_secs(seconds.into())) => {}
            () = roster.wait_for(|peers| peers.is_held(id) != was_held) => {}
            Ok(()) = self.files.changed() => {}
            Ok(()) = self.stop.changed() => {}
        }
    }
}
