//! The queue in front of all queries. It limits how many run and how many wait. A query runs only
//! while it has a *turn*, and waits in the queue until it gets one.
//!
//! Tenants with waiting queries take turns. So even if a tenant sends a thousand queries, another
//! tenant waits for only one of them each time. Within a tenant, [lookups](Class::Lookup) overtake
//! scans, but only [`OVERTAKES_MAX`] in a row. Lookups also have extra slots, so that they run while
//! long scans hold all others. Within each class, the [users](User) of the tenant take turns. If a
//! tenant's queue is full, the user who holds most of it loses their newest query.
//!
//! With multi-tenancy, the last tenth of the turns is kept: a tenant gets one of these only if it
//! holds fewer than are free. So long queries of one tenant never make another tenant wait for its
//! first slot. A query of several tenants, `a|b`, counts for each of them.
//!
//! Invariant QU-1: at most `max_concurrent_queries` turns exist besides the extra slots, at most
//! `max_outstanding_per_tenant` queries of a tenant wait, and at most [`WAITING_MAX`] in total.
//! Invariant QU-2: a query waits only while no slot is free for its tenant. A slot that ends goes to
//! the next waiting query that may have it.

use std::{
    borrow::Borrow,
    collections::{BTreeSet, HashMap, VecDeque},
    hash::Hash,
    sync::Arc,
};

use parking_lot::Mutex;
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
};
use tokio::sync::oneshot;

use crate::{metrics::Metrics, settings::FrontendSettings, user::User};

/// The most waiting queries of all tenants together. The limit per tenant is not enough, because
/// clients can invent tenants.
const WAITING_MAX: usize = 100_000;

/// One in so many turns is kept for tenants that have few.
const KEPT_DIVISOR: usize = 10;

/// There is one extra slot for lookups per so many others.
const EXTRA_DIVISOR: usize = 10;

/// The most lookups that take a turn of their tenant before a waiting scan gets one.
const OVERTAKES_MAX: usize = 4;

/// The expected cost of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// A trace by id, or the names or values of a dropdown. Indexes answer most of these.
    Lookup,
    /// Any other query.
    Scan,
}

/// The kind of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Slot {
    Regular,
    /// Only for lookups.
    Extra,
}

/// The queue of all queries.
#[derive(Debug)]
pub(crate) struct Queue {
    waiting_max: usize,
    state: Mutex<State>,
    metrics: Arc<Metrics>,
}

#[derive(Debug, Default)]
struct State {
    running_max: usize,
    /// The number of turns that are only for tenants with few slots.
    kept: usize,
    running: usize,
    /// The turns in use, by tenant. No number is zero.
    held: HashMap<String, usize>,
    /// The number of extra slots that are free.
    extra_free: usize,
    /// The number of waiting queries that count for each single tenant, by user. No entry is empty,
    /// and no number is zero.
    queued: HashMap<String, HashMap<User, usize>>,
    /// The waiting queries by the name of their tenants, such as `a` or `a|b`. No entry is empty.
    waiting: HashMap<String, TenantQueue>,
    /// The tenants in `waiting`, in the order of their next turns.
    round_robin: VecDeque<String>,
    /// The tenants with waiting lookups, in the order in which they get extra slots.
    lookup_round_robin: VecDeque<String>,
    waiting_count: usize,
    places_given: u64,
}

/// A waiting query: its number, and the channel that tells it about its slot.
#[derive(Debug)]
struct Waiting {
    place: u64,
    granted: oneshot::Sender<Slot>,
}

/// The waiting queries of one class: the users in the order of their next turns, each with their
/// queries by arrival. No user is without a query.
#[derive(Debug, Default)]
struct UserQueues(VecDeque<(User, VecDeque<Waiting>)>);

impl UserQueues {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn push(&mut self, user: User, waiting: Waiting) {
        match self.0.iter_mut().find(|(other, _)| *other == user) {
            Some((_, own)) => own.push_back(waiting),
            None => self.0.push_back((user, VecDeque::from([waiting]))),
        }
    }

    /// Moves the next user to the end, and returns them with the place of their oldest query.
    fn take_turn(&mut self) -> Option<(User, u64)> {
        let next = self.0.front().and_then(|(user, own)| Some((*user, own.front()?.place)))?;
        self.0.rotate_left(1);
        Some(next)
    }

    /// Returns the place of the newest query of `user`.
    fn newest(&self, user: User) -> Option<u64> {
        let (_, own) = self.0.iter().find(|(other, _)| *other == user)?;
        own.back().map(|waiting| waiting.place)
    }

    fn remove(&mut self, user: User, place: u64) -> Option<Waiting> {
        let turn = self.0.iter().rposition(|(other, _)| *other == user)?;
        let own = &mut self.0[turn].1;
        let at = own.binary_search_by_key(&place, |waiting| waiting.place).ok()?;
        let removed = own.remove(at);
        if own.is_empty() {
            self.0.remove(turn);
        }
        removed
    }
}

/// The waiting queries of a tenant.
#[derive(Debug, Default)]
struct TenantQueue {
    lookups: UserQueues,
    scans: UserQueues,
    /// The number of turns that lookups have taken since the first scan has been next.
    overtakes: usize,
}

impl TenantQueue {
    fn is_empty(&self) -> bool {
        self.lookups.is_empty() && self.scans.is_empty()
    }

    fn of(&mut self, class: Class) -> &mut UserQueues {
        match class {
            Class::Lookup => &mut self.lookups,
            Class::Scan => &mut self.scans,
        }
    }

    /// Returns the class that gets this turn of the tenant.
    fn take_turn(&mut self) -> Class {
        let is_scan_due = !self.scans.is_empty() && self.overtakes >= OVERTAKES_MAX;
        if self.lookups.is_empty() || is_scan_due {
            self.overtakes = 0;
            return Class::Scan;
        }
        self.overtakes += usize::from(!self.scans.is_empty());
        Class::Lookup
    }
}

/// Returns the number of extra slots. A limit of one query stays exact.
fn extra_slots(running_max: usize) -> usize {
    (running_max / EXTRA_DIVISOR).max(usize::from(running_max > 1))
}

/// Subtracts one from the number of `key`, and removes it at zero.
fn count_down<K: Borrow<Q> + Hash + Eq, Q: Hash + Eq + ?Sized>(
    counts: &mut HashMap<K, usize>,
    key: &Q,
) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => {
            counts.remove(key);
        }
    }
}

impl State {
    /// Returns the most turns that one of the tenants in the name `tenant` has.
    fn held_by(&self, tenant: &str) -> usize {
        tenant.split('|').filter_map(|one| self.held.get(one).copied()).max().unwrap_or(0)
    }

    fn has_slot_for(&self, tenant: &str) -> bool {
        self.running_max - self.running > self.held_by(tenant).min(self.kept)
    }

    fn free_slot(&self, tenant: &str, class: Class) -> Option<Slot> {
        if class == Class::Lookup && self.extra_free > 0 {
            return Some(Slot::Extra);
        }
        self.has_slot_for(tenant).then_some(Slot::Regular)
    }

    fn take_slot(&mut self, tenant: &str, slot: Slot) {
        if slot == Slot::Extra {
            self.extra_free -= 1;
            return;
        }
        self.running += 1;
        for one in tenant.split('|') {
            *self.held.entry(one.to_owned()).or_default() += 1;
        }
    }

    fn return_slot(&mut self, tenant: &str, slot: Slot) {
        if slot == Slot::Extra {
            self.extra_free += 1;
            return;
        }
        self.running -= 1;
        for one in tenant.split('|') {
            count_down(&mut self.held, one);
        }
    }

    /// Removes the next query for which a slot is free, and returns it with its tenant and the slot.
    fn next(&mut self) -> Option<(String, Waiting, Slot)> {
        let (tenant, class, slot) = if self.extra_free > 0
            && let Some(tenant) = self.lookup_round_robin.pop_front()
        {
            self.lookup_round_robin.push_back(tenant.clone());
            (tenant, Class::Lookup, Slot::Extra)
        } else if self.running < self.running_max {
            let at = self.round_robin.iter().position(|tenant| self.has_slot_for(tenant))?;
            let tenant = self.round_robin.remove(at)?;
            self.round_robin.push_back(tenant.clone());
            let class = self.waiting.get_mut(&tenant)?.take_turn();
            (tenant, class, Slot::Regular)
        } else {
            return None;
        };
        let (user, place) = self.waiting.get_mut(&tenant)?.of(class).take_turn()?;
        let next = self.remove(&tenant, class, user, place)?;
        Some((tenant, next, slot))
    }

    /// Makes room for a query of `user` in the queue of each tenant in the name `tenant`. Returns
    /// false, and changes nothing, if a queue is full and no user would hold at least as much of it
    /// as `user` after giving up a place.
    fn make_room(&mut self, tenant: &str, user: User, waiting_max: usize) -> bool {
        let is_full = |state: &Self, one: &str| {
            state.queued.get(one).map_or(0, |users| users.values().sum::<usize>()) >= waiting_max
        };
        let mut displaced = Vec::new();
        for one in tenant.split('|').filter(|one| is_full(self, one)) {
            let Some(heaviest) = self.heavier_than(one, user) else { return false };
            displaced.push((one, heaviest));
        }
        for (one, heaviest) in displaced {
            // One cross-tenant query frees a place in several queues.
            if is_full(self, one) {
                self.remove_newest(one, heaviest);
            }
        }
        true
    }

    /// Returns the user with the most waiting queries of the single tenant `one`, if these are at
    /// least two more than `user` has.
    fn heavier_than(&self, one: &str, user: User) -> Option<User> {
        let users = self.queued.get(one)?;
        let (heaviest, most) = users.iter().max_by_key(|(_, count)| **count)?;
        (*most > users.get(&user).copied().unwrap_or(0) + 1).then_some(*heaviest)
    }

    /// Removes the newest query of `user` that counts for the single tenant `one`. This closes its
    /// channel.
    fn remove_newest(&mut self, one: &str, user: User) {
        let newest = (self.waiting.iter())
            .filter(|(tenant, _)| tenant.split('|').any(|other| other == one))
            .flat_map(|(tenant, own)| {
                [(tenant, Class::Lookup, &own.lookups), (tenant, Class::Scan, &own.scans)]
            })
            .filter_map(|(tenant, class, users)| Some((tenant, class, users.newest(user)?)))
            .max_by_key(|(_, _, place)| *place)
            .map(|(tenant, class, place)| (tenant.clone(), class, place));
        if let Some((tenant, class, place)) = newest {
            self.remove(&tenant, class, user, place);
        }
    }

    fn wait(&mut self, tenant: &str, class: Class, user: User) -> (u64, oneshot::Receiver<Slot>) {
        let (granted, slot_signal) = oneshot::channel();
        self.places_given += 1;
        self.waiting_count += 1;
        for one in tenant.split('|') {
            *self.queued.entry(one.to_owned()).or_default().entry(user).or_default() += 1;
        }
        let place = self.places_given;
        let own = self.waiting.entry(tenant.to_owned()).or_default();
        if own.is_empty() {
            self.round_robin.push_back(tenant.to_owned());
        }
        if class == Class::Lookup && own.lookups.is_empty() {
            self.lookup_round_robin.push_back(tenant.to_owned());
        }
        own.of(class).push(user, Waiting { place, granted });
        (place, slot_signal)
    }

    /// Removes a waiting query, if it is still in the queue.
    fn remove(&mut self, tenant: &str, class: Class, user: User, place: u64) -> Option<Waiting> {
        // A tenant that has just had its turn is the last.
        let remove_from = |tenants: &mut VecDeque<String>| {
            tenants.iter().rposition(|other| other == tenant).and_then(|at| tenants.remove(at))
        };
        let own = self.waiting.get_mut(tenant)?;
        let removed = own.of(class).remove(user, place)?;
        self.waiting_count -= 1;
        for one in tenant.split('|') {
            let Some(users) = self.queued.get_mut(one) else { continue };
            count_down(users, &user);
            if users.is_empty() {
                self.queued.remove(one);
            }
        }
        if class == Class::Lookup && own.lookups.is_empty() {
            remove_from(&mut self.lookup_round_robin);
        }
        if own.is_empty() {
            self.waiting.remove(tenant);
            remove_from(&mut self.round_robin);
        }
        Some(removed)
    }
}

impl Queue {
    pub(crate) fn new(
        settings: &FrontendSettings,
        multitenancy_enabled: bool,
        metrics: Arc<Metrics>,
    ) -> Self {
        let running_max = settings.max_concurrent_queries;
        let kept = if multitenancy_enabled { running_max.div_ceil(KEPT_DIVISOR) } else { 0 };
        let extra_free = extra_slots(running_max);
        Self {
            waiting_max: settings.max_outstanding_per_tenant,
            state: Mutex::new(State { running_max, kept, extra_free, ..State::default() }),
            metrics,
        }
    }

    /// Works like [`admit_as`](Self::admit_as) for a scan.
    pub(crate) async fn admit(self: &Arc<Self>, tenant: &str) -> Result<QuerySlot> {
        self.admit_as(tenant, Class::Scan).await
    }

    /// Waits for a slot for the [current user](User::current). It ends when it is dropped. Errors:
    /// `Exhausted` if too many queries are waiting, of `tenant` or in total.
    pub(crate) async fn admit_as(
        self: &Arc<Self>,
        tenant: &str,
        class: Class,
    ) -> Result<QuerySlot> {
        let mut place = match self.enter(tenant, class)? {
            Entered::Running(slot) => {
                self.metrics.queue_seconds.observe(0.0);
                return Ok(QuerySlot::begin(self.clone(), tenant, slot));
            }
            Entered::Waiting(place) => place,
        };
        let watch = Stopwatch::start();
        let granted = (&mut place.slot_signal).await;
        self.metrics.queue_seconds.observe(watch.seconds());
        place.has_slot = granted.is_ok();
        drop(place);
        // The channel closes without a message only if another user has taken the place.
        granted
            .map(|slot| QuerySlot::begin(self.clone(), tenant, slot))
            .map_err(|_| self.refuse(tenant))
    }

    /// Takes a free slot, or a place in the queue.
    fn enter<'a>(&'a self, tenant: &'a str, class: Class) -> Result<Entered<'a>> {
        let mut state = self.state.lock();
        if let Some(slot) = state.free_slot(tenant, class) {
            state.take_slot(tenant, slot);
            return Ok(Entered::Running(slot));
        }
        let user = User::current();
        if state.waiting_count >= WAITING_MAX || !state.make_room(tenant, user, self.waiting_max) {
            return Err(self.refuse(tenant));
        }
        let (number, slot_signal) = state.wait(tenant, class, user);
        let labels = self.labels(tenant);
        for &label in &labels {
            self.metrics.queue_length.with_label_values(&[label]).inc();
        }
        Ok(Entered::Waiting(Place {
            queue: self,
            tenant,
            class,
            user,
            labels,
            number,
            slot_signal,
            has_slot: false,
        }))
    }

    /// Returns the label values of the tenants in the name `tenant`.
    fn labels<'a>(&self, tenant: &'a str) -> BTreeSet<&'a str> {
        tenant.split('|').map(|one| self.metrics.tenants.label(one)).collect()
    }

    /// Counts a query for which the queue has no room, and returns its error.
    fn refuse(&self, tenant: &str) -> Error {
        for label in self.labels(tenant) {
            self.metrics.discarded.with_label_values(&[label]).inc();
        }
        Error::exhausted("job queue full (query_frontend.max_outstanding_per_tenant)")
    }

    /// Returns true if a tenant with fewer turns than `tenant` waits.
    pub(crate) fn keeps_others_waiting(&self, tenant: &str) -> bool {
        let state = self.state.lock();
        let held = state.held_by(tenant);
        state.round_robin.iter().any(|other| state.held_by(other) < held)
    }

    /// Returns true if a query of `tenant` waits.
    pub(crate) fn has_waiting(&self, tenant: &str) -> bool {
        self.state.lock().queued.contains_key(tenant)
    }

    /// Frees a slot of `tenant`, and starts the waiting queries that may run now.
    fn end_slot(&self, tenant: &str, slot: Slot) {
        let mut state = self.state.lock();
        state.return_slot(tenant, slot);
        while let Some((tenant, next, slot)) = state.next() {
            // Sending fails if the client of this query has just left.
            if next.granted.send(slot).is_ok() {
                state.take_slot(&tenant, slot);
            }
        }
    }
}

/// The permission for one query to run.
#[derive(Debug)]
pub(crate) struct QuerySlot {
    queue: Arc<Queue>,
    tenant: String,
    slot: Slot,
}

impl QuerySlot {
    fn begin(queue: Arc<Queue>, tenant: &str, slot: Slot) -> Self {
        queue.metrics.queries_running.inc();
        Self { queue, tenant: tenant.to_owned(), slot }
    }
}

impl Drop for QuerySlot {
    fn drop(&mut self) {
        self.queue.metrics.queries_running.dec();
        self.queue.end_slot(&self.tenant, self.slot);
    }
}

enum Entered<'a> {
    Running(Slot),
    Waiting(Place<'a>),
}

/// A place in the queue. It is dropped when the query gets its slot, or when the client leaves.
struct Place<'a> {
    queue: &'a Queue,
    tenant: &'a str,
    class: Class,
    user: User,
    labels: BTreeSet<&'a str>,
    number: u64,
    slot_signal: oneshot::Receiver<Slot>,
    has_slot: bool,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        for &label in &self.labels {
            self.queue.metrics.queue_length.with_label_values(&[label]).dec();
        }
        if self.has_slot {
            return;
        }
        self.queue.state.lock().remove(self.tenant, self.class, self.user, self.number);
        // If a slot was given in this moment, pass it on. Otherwise it would be lost.
        self.slot_signal.close();
        if let Ok(slot) = self.slot_signal.try_recv() {
            self.queue.end_slot(self.tenant, slot);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::pin::Pin;

    use futures::FutureExt;
    use skein_base::error::ErrorKind;

    use super::*;

    fn queue(running: usize, waiting: usize) -> Arc<Queue> {
        queue_with(running, waiting, false)
    }

    fn queue_with(running: usize, waiting: usize, multitenancy_enabled: bool) -> Arc<Queue> {
        let settings = FrontendSettings {
            max_concurrent_queries: running,
            max_outstanding_per_tenant: waiting,
            ..Default::default()
        };
        Arc::new(Queue::new(
            &settings,
            multitenancy_enabled,
            Arc::new(Metrics::new(&prometheus::Registry::new()).unwrap()),
        ))
    }

    type Asking<'a> = Pin<Box<dyn Future<Output = Result<QuerySlot>> + 'a>>;

    /// Returns a query that waits because all turns are in use.
    fn waiting<'a>(queue: &'a Arc<Queue>, tenant: &'a str) -> Asking<'a> {
        waiting_as(queue, tenant, Class::Scan)
    }

    fn waiting_as<'a>(queue: &'a Arc<Queue>, tenant: &'a str, class: Class) -> Asking<'a> {
        let mut asking: Asking<'a> = Box::pin(queue.admit_as(tenant, class));
        assert!(asking.as_mut().now_or_never().is_none());
        asking
    }

    fn waiting_for<'a>(
        queue: &'a Arc<Queue>,
        user: &str,
        tenant: &'a str,
        class: Class,
    ) -> Asking<'a> {
        let user = User::named(user.as_bytes());
        let mut asking: Asking<'a> = Box::pin(user.scope(queue.admit_as(tenant, class)));
        assert!(asking.as_mut().now_or_never().is_none());
        asking
    }

    fn assert_idle(queue: &Queue) {
        let state = queue.state.lock();
        assert_eq!(
            (state.running, state.waiting_count, state.waiting.len(), state.round_robin.len()),
            (0, 0, 0, 0)
        );
        assert_eq!((queue.metrics.queries_running.get(), state.held.len()), (0, 0));
        assert!(state.queued.is_empty());
        let extra = extra_slots(state.running_max);
        assert_eq!((state.extra_free, state.lookup_round_robin.len()), (extra, 0));
    }

    /// Passes one slot on until all of `asking` have had it. Returns their positions in that order.
    fn served(mut slot: QuerySlot, asking: Vec<Asking<'_>>) -> Vec<usize> {
        let (mut asking, mut order): (Vec<_>, _) =
            (asking.into_iter().enumerate().collect(), vec![]);
        while !asking.is_empty() {
            drop(slot);
            let mut polled = asking.iter_mut().enumerate();
            let (at, next) =
                polled.find_map(|(at, it)| Some((at, it.1.as_mut().now_or_never()?))).unwrap();
            slot = next.unwrap();
            order.push(asking.remove(at).0);
        }
        order
    }

    #[test]
    fn lookups_overtake_scans_without_starving_them() {
        let queue = queue(1, 20);
        let running = queue.admit("a").now_or_never().unwrap().unwrap();
        let classes = [[Class::Scan; 3].as_slice(), &[Class::Lookup; 9]].concat();
        let asking = classes.into_iter().map(|class| waiting_as(&queue, "a", class)).collect();
        assert_eq!(served(running, asking), [3, 4, 5, 6, 0, 7, 8, 9, 10, 1, 11, 2]);
        assert_idle(&queue);
    }

    #[test]
    fn lookups_take_no_turn_of_another_tenant() {
        let queue = queue(1, 20);
        let running = queue.admit("a").now_or_never().unwrap().unwrap();
        let mut asking = Vec::from([(); 3].map(|()| waiting_as(&queue, "a", Class::Lookup)));
        asking.extend([(); 2].map(|()| waiting(&queue, "b")));
        assert_eq!(served(running, asking), [0, 3, 1, 4, 2]);
        assert_idle(&queue);
    }

    #[test]
    fn lookups_run_in_extra_slots_while_scans_hold_all_others() {
        let queue = queue(10, 20);
        let scans = [(); 10].map(|()| queue.admit("a").now_or_never().unwrap().unwrap());
        let mut scan = waiting(&queue, "a");
        let running = queue.admit_as("a", Class::Lookup).now_or_never().unwrap().unwrap();
        drop(waiting_as(&queue, "gone", Class::Lookup));
        let asking = ["a", "a", "b"].map(|tenant| waiting_as(&queue, tenant, Class::Lookup));
        assert_eq!(served(running, asking.into()), [0, 2, 1]);
        assert!(scan.as_mut().now_or_never().is_none(), "a scan gets no extra slot");
        drop((scans, scan));
        assert_idle(&queue);
    }

    #[test]
    fn the_last_turns_are_for_tenants_that_have_none() {
        let all = |queue: &Arc<Queue>, tenant: &str| -> Vec<QuerySlot> {
            std::iter::from_fn(|| queue.admit(tenant).now_or_never()?.ok()).collect()
        };
        assert_eq!(all(&queue(20, 5), "single-tenant").len(), 20);
        assert_eq!(all(&queue_with(1, 5, true), "a").len(), 1);
        assert_eq!(all(&queue_with(2, 5, true), "a").len(), 1);

        let queue = queue_with(20, 5, true);
        let [loud, joined, b, c] = ["loud", "loud|x", "b", "c"].map(|tenant| all(&queue, tenant));
        assert_eq!([loud.len(), joined.len(), b.len(), c.len()], [18, 0, 1, 1]);
        let mut more = waiting(&queue, "loud");
        assert!(queue.has_waiting("loud") && !queue.keeps_others_waiting("b"));
        let d = waiting(&queue, "d");
        assert!(queue.keeps_others_waiting("loud"));
        drop((b, c));
        drop(d.now_or_never().unwrap().unwrap());
        assert!(more.as_mut().now_or_never().is_none());
        drop(loud);
        drop(more.now_or_never().unwrap().unwrap());
        assert_idle(&queue);
    }

    #[test]
    fn a_full_queue_turns_one_tenant_away_and_not_the_other() {
        let queue = queue(1, 1);
        let running = queue.admit("a").now_or_never().unwrap().unwrap();
        let second = waiting(&queue, "a");
        let refused = queue.admit("a").now_or_never().unwrap().unwrap_err();
        assert_eq!(
            (refused.kind(), refused.message()),
            (ErrorKind::Exhausted, "job queue full (query_frontend.max_outstanding_per_tenant)")
        );
        let other = waiting(&queue, "b");

        drop(running);
        drop(second.now_or_never().unwrap().unwrap());
        drop(other.now_or_never().unwrap().unwrap());
        assert_idle(&queue);
    }

    #[test]
    fn tenants_take_turns_and_the_first_of_a_tenant_comes_first() {
        let queue = queue(2, 10);
        let mut running: Vec<QuerySlot> =
            (0..2).map(|_| queue.admit("loud").now_or_never().unwrap().unwrap()).collect();
        let asked = ["loud", "loud", "loud", "loud", "b", "c", "b"];
        let mut asking: Vec<Option<Asking<'_>>> =
            asked.iter().map(|tenant| Some(waiting(&queue, tenant))).collect();
        let mut order = Vec::new();
        while order.len() < asked.len() {
            drop(running.remove(0));
            for (at, request) in asking.iter_mut().enumerate() {
                if let Some(slot) =
                    request.as_mut().and_then(|asking| asking.as_mut().now_or_never())
                {
                    running.push(slot.unwrap());
                    order.push((asked[at], at));
                    *request = None;
                }
            }
            assert_eq!(
                (running.len(), queue.metrics.queries_running.get()),
                (2, 2),
                "no turn is lost or doubled"
            );
        }
        assert_eq!(
            order,
            [("loud", 0), ("b", 4), ("c", 5), ("loud", 1), ("b", 6), ("loud", 2), ("loud", 3)]
        );
        running.clear();
        assert_idle(&queue);
    }

    #[test]
    fn lookups_have_an_extra_slot_among_few() {
        let queue = queue(2, 2);
        let _scans = [(); 2].map(|()| queue.admit("a").now_or_never().unwrap().unwrap());
        let _first = queue.admit_as("a", Class::Lookup).now_or_never().unwrap().unwrap();
        drop(waiting_as(&queue, "a", Class::Lookup));
    }

    #[test]
    fn a_cross_tenant_query_waits_in_the_queue_of_each_of_its_tenants() {
        let queue = queue(1, 2);
        let running = queue.admit("a").now_or_never().unwrap().unwrap();
        let asking = ["a|x", "a|y", "x"].map(|tenant| waiting(&queue, tenant));
        for tenant in ["a", "a|z", "b|x"] {
            assert!(queue.admit(tenant).now_or_never().unwrap().is_err(), "{tenant}");
        }
        let length = |tenant: &str| queue.metrics.queue_length.with_label_values(&[tenant]).get();
        assert_eq!(["a", "x", "y"].map(length), [2, 2, 1]);
        assert!(!queue.metrics.tenants.contains("a|x"));
        assert_eq!(served(running, asking.into()), [0, 1, 2]);
        assert_eq!(["a", "x", "y"].map(length), [0, 0, 0]);
        assert_idle(&queue);
    }

    #[test]
    fn the_users_of_a_tenant_take_turns() {
        let queue = queue(1, 20);
        let running = queue.admit("a").now_or_never().unwrap().unwrap();
        let users = ["alice", "alice", "alice", "bob", "bob", "carol"];
        let mut asking = Vec::from(users.map(|user| waiting_for(&queue, user, "a", Class::Scan)));
        asking.push(waiting_for(&queue, "alice", "a", Class::Lookup));
        assert_eq!(served(running, asking), [6, 0, 3, 5, 1, 4, 2]);
        assert_idle(&queue);
    }

    #[test]
    fn a_full_queue_refuses_the_user_who_holds_most_of_it() {
        let queue = queue(1, 3);
        let running = queue.admit("a").now_or_never().unwrap().unwrap();
        let [first, second, newest] =
            ["a", "a", "a|b"].map(|tenant| waiting_for(&queue, "alice", tenant, Class::Scan));
        let bob = waiting_for(&queue, "bob", "a", Class::Lookup);
        assert_eq!(newest.now_or_never().unwrap().unwrap_err().kind(), ErrorKind::Exhausted);
        // With two places against one, an exchange would be no fairer.
        for user in ["alice", "bob"] {
            let asking = User::named(user.as_bytes()).scope(queue.admit("a"));
            assert!(asking.now_or_never().unwrap().is_err(), "{user}");
        }
        assert_eq!(queue.metrics.discarded.with_label_values(&["a"]).get(), 3);
        assert_eq!(served(running, vec![first, second, bob]), [2, 0, 1]);
        assert_idle(&queue);
    }

    #[test]
    fn a_tenant_with_one_slot_gets_the_first_that_a_busy_tenant_frees() {
        let queue = queue_with(20, 5, true);
        let run = |tenant: &str| queue.admit(tenant).now_or_never().unwrap().unwrap();
        let mut loud = Vec::from(["loud"; 18].map(run));
        let first = run("b");
        let (mut more, second) = (waiting(&queue, "loud"), waiting(&queue, "b"));
        drop(loud.pop());
        let second = second.now_or_never().unwrap().unwrap();
        assert!(more.as_mut().now_or_never().is_none());
        let newcomer = run("c");
        drop((more, loud, first, second, newcomer));
        assert_idle(&queue);
    }

    #[test]
    fn who_leaves_the_queue_frees_the_place() {
        let queue = queue(1, 1);
        let running = queue.admit("a").now_or_never().unwrap().unwrap();
        let leaving = waiting(&queue, "a");
        assert_eq!(queue.metrics.queue_length.with_label_values(&["a"]).get(), 1);
        drop(leaving);
        assert_eq!(queue.metrics.queue_length.with_label_values(&["a"]).get(), 0);
        drop(waiting(&queue, "a"));
        drop(running);
        assert_idle(&queue);
    }

    #[test]
    fn a_turn_that_nobody_heard_of_goes_to_the_next() {
        let queue = queue(1, 5);
        let running = queue.admit("a").now_or_never().unwrap().unwrap();
        let (left, stays) = (waiting(&queue, "a"), waiting(&queue, "b"));
        drop(running);
        drop(left);
        drop(stays.now_or_never().unwrap().unwrap());
        assert_idle(&queue);
    }
}
