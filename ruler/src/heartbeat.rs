//! The heartbeat of a process: one object that extends the leases of all its tenants, and has what their
//! evaluations have changed since their states were saved. So a quiet tenant needs no requests of its own.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{alerts::Alert, evaluation::RuleState, state::Listing};

/// What a process tells the others.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    /// The name and the id of the process, as in its leases.
    pub(crate) name: String,
    pub(crate) run: String,
    /// The process counts as dead from this time on.
    pub(crate) until: u32,
    /// The tenants that it can evaluate.
    pub(crate) tenants: BTreeMap<String, Interest>,
}

/// The relation of a process to a tenant.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Interest {
    /// It takes the lease if this becomes free.
    Waits,
    /// It asks the holder for the lease.
    Requests,
    Holds(Progress),
}

/// The times and values that are newer than a saved state.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The end of the lease that was saved with the state. The heartbeat extends only this one.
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

    /// Brings the listing that was saved up to date.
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

    /// Returns true if an evaluation has changed nothing that needs the state to be saved. A pending
    /// alert does: if the heartbeat were lost, the time since the save would not count towards `for`.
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
