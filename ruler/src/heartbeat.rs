//! The heartbeat of a process: one object that renews the leases of all its tenants. It also carries their
//! latest evaluation times and alert values, so a tenant whose alerts do not change needs no writes of its own.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{alerts::Alert, evaluation::RuleState, state::Listing};

/// The contents of a heartbeat object.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    /// The name of the process, which a restart does not change.
    pub(crate) name: String,
    /// The id of the process, which is new after each start.
    pub(crate) run: String,
    /// The Unix second at which the heartbeat expires.
    pub(crate) until: u32,
    /// The tenants for which the process has rule files or holds the lease.
    pub(crate) tenants: BTreeMap<String, Interest>,
}

/// Whether a process holds a tenant's lease, or wants it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Interest {
    /// The process will take the lease when it becomes free.
    Waits,
    /// The process asks the holder to release the lease.
    Requests,
    /// The process holds the lease.
    Holds(Progress),
}

/// The evaluation times and alert values of a tenant that are newer than its saved state.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The lease expiry in the saved state. It identifies the save to which this progress belongs.
    pub(crate) saved_until: u32,
    rules: Vec<RuleProgress>,
}

/// The time and the duration of the last evaluation, and the bits of each alert's value.
#[derive(Debug, Serialize, Deserialize)]
struct RuleProgress(Option<u32>, f64, Vec<u64>);

impl Heartbeat {
    /// Returns the progress of a tenant, if the process holds its lease.
    pub(crate) fn progress(&self, tenant: &str) -> Option<&Progress> {
        match self.tenants.get(tenant)? {
            Interest::Holds(progress) => Some(progress),
            Interest::Waits | Interest::Requests => None,
        }
    }
}

impl Progress {
    pub(crate) fn of(listing: &Listing, saved_until: u32) -> Self {
        let of_rule = |state: &Arc<RuleState>| {
            let values = state.alerts.iter().map(|alert| alert.value.to_bits());
            RuleProgress(state.evaluated_at, state.evaluation_seconds, values.collect())
        };
        Self { saved_until, rules: listing.rules.iter().map(of_rule).collect() }
    }

    /// Updates a saved listing with the newer times and values.
    pub(crate) fn apply(&self, listing: &mut Listing) {
        if listing.rules.len() != self.rules.len() {
            return;
        }
        for (state, RuleProgress(at, seconds, values)) in listing.rules.iter_mut().zip(&self.rules)
        {
            if *at > state.evaluated_at && values.len() == state.alerts.len() {
                let state = Arc::make_mut(state);
                (state.evaluated_at, state.evaluation_seconds) = (*at, *seconds);
                for (alert, &bits) in state.alerts.iter_mut().zip(values) {
                    alert.value = f64::from_bits(bits);
                }
            }
        }
    }

    /// Returns true if an evaluation has changed only times and values, so the state need not be saved.
    /// A state with a pending alert is always saved, so that `for` keeps counting if the heartbeat is lost.
    pub(crate) fn covers(before: &RuleState, after: &RuleState) -> bool {
        let RuleState {
            rule,
            evaluated_at: _,
            evaluation_seconds: _,
            error,
            warnings,
            omitted,
            alerts,
            series,
            incidents,
        } = after;
        let lasting =
            |it: &Alert| Alert { value: 0.0, generator_url: Arc::default(), ..it.clone() };
        (rule, error, warnings, omitted)
            == (&before.rule, &before.error, &before.warnings, &before.omitted)
            && (series, incidents) == (&before.series, &before.incidents)
            && alerts.iter().all(|alert| alert.fired_at.is_some())
            && alerts.iter().map(lasting).eq(before.alerts.iter().map(lasting))
    }
}
