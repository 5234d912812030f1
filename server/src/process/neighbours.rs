//! The other ingesters of a cluster, as the ingester of this process sees them: which of them are in
//! contact, and who takes over their logs.

use std::{
    fmt,
    hash::{DefaultHasher, Hash, Hasher},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use parking_lot::Mutex;
use skein_ingest::{
    cluster_ingester::{Contact, Neighbours},
    log::owner::{FORMAT, WalHolder},
};
use skein_ring::{InstanceState, Member, Role, health::Problem};
use skein_wire::peers::{Condition, Probe, Work};

use super::{
    health::HealthMonitor,
    members::{is_here, is_holder},
};

/// A part of the cluster that can take both spans and queries outranks any that cannot.
const RANK_PER_API: u32 = 1 << 16;

/// The other ingesters, as the ingester of this process sees them.
pub(super) struct Ingesters {
    health: Arc<HealthMonitor>,
    /// The ingesters that were not in full contact at the last call of `has_news`.
    doubtful: Mutex<Vec<(String, Contact)>>,
    is_leaving: AtomicBool,
}

impl fmt::Debug for Ingesters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ingesters").finish_non_exhaustive()
    }
}

impl Ingesters {
    pub(super) fn new(health: Arc<HealthMonitor>) -> Self {
        Self { health, doubtful: Mutex::default(), is_leaving: AtomicBool::new(false) }
    }

    /// Tells the others that this process stores no more spans.
    pub(super) fn leave(&self) {
        self.is_leaving.store(true, SeqCst);
        self.health.joined.members.set_state(InstanceState::Leaving);
    }

    fn members(&self) -> Arc<[Member]> {
        self.health.joined.members.members()
    }

    fn contact_to(&self, member: &Member) -> Contact {
        if !is_here(member) || self.health.is_excluded(member) {
            return Contact::Lost;
        }
        match self.health.peers.last_probe(&member.address) {
            Probe::Failed(_) if member.is_silent => Contact::Lost,
            Probe::Failed(_) => Contact::Missed,
            Probe::Pending | Probe::Answered(_) => Contact::Reached,
        }
    }
}

impl Neighbours for Ingesters {
    fn contact(&self, holder: &WalHolder, logs: &[&str]) -> Contact {
        if let Some(member) = self.members().iter().find(|it| is_here(it) && is_holder(it, holder))
        {
            // It may have lost the store in the middle of a takeover.
            let lacks_log = matches!(self.health.peers.last_probe(&member.address), Probe::Answered(it) if !logs.iter().all(|log| it.logs.iter().any(|own| own == log)));
            let is_stuck = lacks_log && member.health.has_any(&[Problem::Store, Problem::Wal]);
            return if is_stuck { Contact::Lost } else { self.contact_to(member) };
        }
        match self.health.peers.last_probe(&holder.address) {
            Probe::Pending => Contact::Missed,
            Probe::Answered(it)
                if logs.is_empty() || it.logs.iter().any(|log| logs.contains(&log.as_str())) =>
            {
                Contact::Reached
            }
            _ => Contact::Lost,
        }
    }

    fn rank(&self) -> Option<u32> {
        let members = self.members();
        let side: Vec<&Member> =
            members.iter().filter(|it| it.is_heard() && !self.health.is_excluded(it)).collect();
        let apis = [Role::Distributor, Role::QueryFrontend]
            .into_iter()
            .filter(|&role| side.iter().any(|it| it.has_role(role)));
        let is_excluded =
            members.iter().any(|it| self.health.is_own(it) && self.health.is_excluded(it));
        (!is_excluded).then(|| apis.count() as u32 * RANK_PER_API + side.len() as u32)
    }

    /// A hash of log and ingester decides (rendezvous hashing). So all processes agree, and the logs of a
    /// dead ingester go to different ones.
    fn is_next(&self, log: &str) -> bool {
        let members = self.members();
        let able = members.iter().filter(|it| {
            it.is_heard()
                && it.has_role(Role::Ingester)
                && it.state != InstanceState::Leaving
                && it.formats.contains(&FORMAT)
        });
        let next = able.max_by_key(|member| {
            let mut hasher = DefaultHasher::new();
            (log, &member.id).hash(&mut hasher);
            (
                self.health.peers.condition(&member.address, Work::Writes) < Condition::Sick,
                member.is_active(),
                hasher.finish(),
            )
        });
        next.is_some_and(|next| self.health.is_own(next))
    }

    fn has_news(&self) -> bool {
        let members = self.members();
        let contacts = members
            .iter()
            .filter(|it| it.has_role(Role::Ingester))
            .map(|it| (it, self.contact_to(it)));
        let doubtful: Vec<_> = contacts
            .filter(|(it, contact)| it.is_silent || *contact != Contact::Reached)
            .map(|(it, contact)| (it.run_id(), contact))
            .collect();
        std::mem::replace(&mut *self.doubtful.lock(), doubtful.clone()) != doubtful
    }

    fn announce(&self, log: Option<&str>, is_ready: bool) {
        let members = &self.health.joined.members;
        members.set_log(log);
        if !self.is_leaving.load(SeqCst) {
            members.set_state(if is_ready {
                InstanceState::Active
            } else {
                InstanceState::Joining
            });
        }
    }
}
