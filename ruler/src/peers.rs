//! The heartbeats of all processes at one moment, and which process should hold which lease.
//!
//! Tenants are assigned by rendezvous hashing with bounded loads. All processes get the same result, and
//! few tenants move when a process comes or goes. The assignment only spreads the load: the lease decides
//! who evaluates. A process with too few leases requests them in its heartbeat, and their holders release
//! them between two evaluations.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_base::tenant::TenantId;
use twox_hash::XxHash64;

use crate::heartbeat::{Heartbeat, Interest, Progress};

/// The processes that evaluate rules, or did so lately.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// The time at which the listing of the heartbeats began.
    pub(crate) seen_at: u32,
    /// The id of this process.
    own: String,
    all: Vec<Arc<Heartbeat>>,
    /// The living processes, without those that a namesake has followed.
    members: Vec<Arc<Heartbeat>>,
    /// For each tenant, a position in `members`.
    assigned: BTreeMap<String, usize>,
}

impl Peers {
    pub(crate) fn new(own: &str, mut all: Vec<Arc<Heartbeat>>, seen_at: u32) -> Self {
        all.sort_by_key(|heartbeat| heartbeat.until);
        let living = all.iter().filter(|heartbeat| heartbeat.until > seen_at);
        let by_name: BTreeMap<&str, &Arc<Heartbeat>> = living.map(|it| (&*it.name, it)).collect();
        let members: Vec<Arc<Heartbeat>> = by_name.into_values().cloned().collect();
        let assigned = assign(&members);
        Self { seen_at, own: own.to_owned(), all, members, assigned }
    }

    fn others(&self) -> impl Iterator<Item = &Arc<Heartbeat>> {
        self.all.iter().filter(|it| it.until > self.seen_at && it.run != self.own)
    }

    /// Returns the earliest time at which another process may have died.
    pub(crate) fn first_expiry(&self) -> Option<u32> {
        self.others().map(|heartbeat| heartbeat.until).min()
    }

    /// Returns true if a living process has this name.
    pub(crate) fn has_member(&self, name: &str) -> bool {
        self.members.iter().any(|member| member.name == name)
    }

    /// Returns true if another living process says that it holds the lease.
    pub(crate) fn is_held(&self, tenant: &TenantId) -> bool {
        self.others().any(|other| other.progress(tenant.as_str()).is_some())
    }

    /// Returns true if another living process asks for the lease.
    pub(crate) fn is_requested(&self, tenant: &TenantId) -> bool {
        self.others().any(|it| matches!(it.tenants.get(tenant.as_str()), Some(Interest::Requests)))
    }

    /// Returns true if another process should take the lease when it is free.
    pub(crate) fn is_for_other(&self, tenant: &TenantId) -> bool {
        self.assigned.get(tenant.as_str()).is_some_and(|&at| self.members[at].run != self.own)
    }

    /// Returns the time to which the process `run` has extended the lease that it saved with the end
    /// `saved_until`, and the progress since.
    pub(crate) fn extension(
        &self,
        run: &str,
        tenant: &TenantId,
        saved_until: u32,
    ) -> Option<(u32, &Progress)> {
        let heartbeat = self.all.iter().find(|heartbeat| heartbeat.run == run)?;
        let progress = heartbeat.progress(tenant.as_str())?;
        (progress.saved_until == saved_until).then_some((heartbeat.until, progress))
    }

    /// Returns the tenants for which this process should ask. A lease moves only if that evens the load.
    pub(crate) fn requests(&self) -> BTreeSet<String> {
        let holder_of =
            |tenant: &str| self.members.iter().position(|it| it.progress(tenant).is_some());
        let mut loads = vec![0_usize; self.members.len()];
        for (tenant, &target) in &self.assigned {
            loads[holder_of(tenant).unwrap_or(target)] += 1;
        }
        let mut requests = BTreeSet::new();
        for (tenant, &target) in &self.assigned {
            if let Some(holder) = holder_of(tenant).filter(|&it| loads[it] > loads[target] + 1) {
                loads[holder] -= 1;
                loads[target] += 1;
                if self.members[target].run == self.own {
                    requests.insert(tenant.clone());
                }
            }
        }
        requests
    }
}

/// Gives each tenant to the member with the highest hash, among those that have its files and less than
/// an equal share.
fn assign(members: &[Arc<Heartbeat>]) -> BTreeMap<String, usize> {
    let tenants: BTreeSet<&String> = members.iter().flat_map(|it| it.tenants.keys()).collect();
    let share = tenants.len().div_ceil(members.len().max(1));
    let seeds: Vec<u64> =
        members.iter().map(|it| XxHash64::oneshot(0, it.name.as_bytes())).collect();
    let (mut loads, mut assigned) = (vec![0_usize; members.len()], BTreeMap::new());
    for tenant in tenants {
        let able = (0..members.len()).filter(|&at| members[at].tenants.contains_key(tenant));
        let rank =
            |&at: &usize| (loads[at] < share, XxHash64::oneshot(seeds[at], tenant.as_bytes()));
        if let Some(at) = able.max_by_key(rank) {
            loads[at] += 1;
            assigned.insert(tenant.clone(), at);
        }
    }
    assigned
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::state::Listing;

    fn member(name: &str, tenants: Range<u32>, held: Range<u32>) -> Arc<Heartbeat> {
        let interest = |tenant: u32| {
            if held.contains(&tenant) {
                Interest::Holds(Progress::of(&Listing::default(), 0))
            } else {
                Interest::Waits
            }
        };
        let tenants = tenants.map(|tenant| (tenant.to_string(), interest(tenant))).collect();
        Arc::new(Heartbeat { name: name.into(), run: name.into(), until: 100, tenants })
    }

    fn requests(all: &[Arc<Heartbeat>]) -> Vec<usize> {
        all.iter().map(|own| Peers::new(&own.run, all.to_vec(), 0).requests().len()).collect()
    }

    #[test]
    fn members_ask_for_equal_shares_of_the_tenants_whose_files_they_have() {
        let all = || 0..999;
        let uneven =
            [member("a", all(), 0..0), member("b", all(), 0..0), member("c", all(), all())];
        assert_eq!(requests(&uneven), [333, 333, 0]);
        assert!(requests(&[member("a", 0..5, 0..0), member("b", all(), all())])[0] <= 5);
        assert_eq!(requests(&[member("a", 0..3, 0..1), member("b", 0..3, 1..3)]), [0, 0]);
    }

    #[test]
    fn a_new_member_moves_little_more_than_its_share() {
        let members = ["a", "b", "c", "d"].map(|name| member(name, 0..1_000, 0..0));
        let (before, after) = (assign(&members[..3]), assign(&members));
        let moved = before.iter().filter(|(tenant, at)| after[*tenant] != **at).count();
        assert!((250..330).contains(&moved), "{moved}");
    }
}
