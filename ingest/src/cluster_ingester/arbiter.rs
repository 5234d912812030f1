//! Decides who yields and who takes over when ingesters cannot reach each other.
//!
//! To an isolated ingester, all others look dead. Only the store can tell isolation from being the sole
//! survivor, so ingesters exchange heartbeats there while one of them misses another. Each heartbeat has
//! a rank, which says how well its writer is connected.
//!
//! | rule | |
//! |---|---|
//! | Y1 | An ingester yields if the members have excluded it, or if a living one of higher rank has lost it |
//! | Y2 | An ingester claims a log only if it has not yielded, has missed the holder for [`SILENCE`], and has seen no heartbeat of higher rank from the holder in that time |
//!
//! The ingester with the highest rank never yields to another. These rules decide only availability:
//! W1, T1 and T2 protect the spans whoever claims a log. No rule compares the clocks of two machines.

use std::{collections::BTreeMap, time::Duration};

use skein_base::clock::Stopwatch;

use super::{Contact, Neighbours};
use crate::log::owner::{Heartbeat, Record, WalHolder};

/// The time in which a living ingester notices that it is missed, and shows a heartbeat.
const SILENCE: Wait = Wait { time: Duration::from_secs(5), looks: 3 };

/// A holder that is missed for this long is asked to yield.
const LOSS: Wait = Wait { time: Duration::from_secs(2), looks: 1 };

/// If the next holder has not claimed a log in this time, any ingester may.
const NEGLECT: Wait = Wait { time: Duration::from_secs(9), looks: 5 };

/// Waits also count looks at the store, so that a slow store or a pause of this process ends none.
#[derive(Clone, Copy)]
struct Wait {
    time: Duration,
    looks: u64,
}

#[derive(Clone, Copy)]
struct Moment {
    watch: Stopwatch,
    look: u64,
}

/// The action that an ingester takes after it checks the object store.
#[derive(Default)]
pub(super) struct Verdict {
    pub(super) yields: bool,
    /// The heartbeat to write. While there is one, the next look is due soon.
    pub(super) heartbeat: Option<Heartbeat>,
    /// The logs of other ingesters to take over.
    pub(super) orphans: Vec<String>,
}

#[derive(Default)]
pub(super) struct Arbiter {
    looks: u64,
    /// The id of each holder's last heartbeat, and when it appeared.
    heartbeats: BTreeMap<WalHolder, (String, Option<Moment>)>,
    missed_since: BTreeMap<WalHolder, Moment>,
    /// The last moment with a reason to yield.
    outranked: Option<Moment>,
}

impl Arbiter {
    fn has_passed(&self, wait: Wait, since: Moment) -> bool {
        since.watch.elapsed() >= wait.time && self.looks - since.look >= wait.looks
    }

    /// Returns the heartbeats of others that have changed lately. The first look cannot tell.
    fn living<'a>(
        &mut self,
        others: &[&'a Record],
        now: Moment,
    ) -> BTreeMap<&'a WalHolder, &'a Heartbeat> {
        let (before, mut living) = (std::mem::take(&mut self.heartbeats), BTreeMap::new());
        for Record { owner, .. } in others {
            let Some(heartbeat) = &owner.heartbeat else { continue };
            let known = before.get(&owner.holder).filter(|(write, _)| *write == owner.write);
            let since = known.map_or((self.looks > 1).then_some(now), |(_, since)| *since);
            if since.is_some_and(|since| !self.has_passed(SILENCE, since)) {
                living.insert(&owner.holder, heartbeat);
            }
            self.heartbeats.insert(owner.holder.clone(), (owner.write.clone(), since));
        }
        living
    }

    /// Applies the rules to all `records` of the store.
    pub(super) fn judge(
        &mut self,
        own: &WalHolder,
        records: &[Record],
        neighbours: &dyn Neighbours,
    ) -> Verdict {
        self.looks += 1;
        let now = Moment { watch: Stopwatch::start(), look: self.looks };
        let others: Vec<&Record> = records.iter().filter(|it| it.owner.holder != *own).collect();
        let (living, open) =
            (self.living(&others, now), others.iter().filter(|it| it.owner.ended.is_none()));
        let mut holders: BTreeMap<&WalHolder, Vec<&str>> =
            living.keys().map(|&it| (it, Vec::new())).collect();
        open.clone().for_each(|it| holders.entry(&it.owner.holder).or_default().push(&it.log));
        let mut missed: BTreeMap<&WalHolder, Contact> =
            holders.iter().map(|(&it, logs)| (it, neighbours.contact(it, logs))).collect();
        missed.retain(|_, contact| *contact != Contact::Reached);
        self.missed_since = missed
            .keys()
            .map(|&it| (it.clone(), self.missed_since.get(it).copied().unwrap_or(now)))
            .collect();

        let rank = neighbours.rank();
        let outranks = |holder: &WalHolder| {
            living.get(holder).is_some_and(|it| (it.rank, holder) > (rank, own))
        };
        if rank.is_none()
            || living.iter().any(|(holder, it)| it.lost.contains(own) && outranks(holder))
        {
            self.outranked = Some(now);
        }
        let yields = self.outranked.is_some_and(|last| !self.has_passed(LOSS, last));
        let is_lost_for = |wait, holder: &WalHolder| {
            missed.get(holder) == Some(&Contact::Lost)
                && self.has_passed(wait, self.missed_since[holder])
        };
        let orphans = open.filter(|Record { log, owner, .. }| {
            !yields
                && !outranks(&owner.holder)
                && is_lost_for(
                    if neighbours.is_next(log) { SILENCE } else { NEGLECT },
                    &owner.holder,
                )
        });
        let heartbeat = Heartbeat {
            rank: rank.filter(|_| !yields),
            asks: !missed.is_empty(),
            lost: missed.keys().copied().filter(|it| is_lost_for(LOSS, it)).cloned().collect(),
        };
        let is_due = yields || heartbeat.asks || living.values().any(|it| it.asks);
        Verdict {
            yields,
            orphans: orphans.map(|it| it.log.clone()).collect(),
            heartbeat: is_due.then_some(heartbeat),
        }
    }
}
