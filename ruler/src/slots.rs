//! The slots in which a process evaluates rules, and their division among tenants.
//!
//! A free slot goes to the waiting tenant that holds the fewest, and among equals to the one that
//! has waited longest. A running evaluation is never preempted, so a tenant also has to leave one
//! slot to the others: see [`Slots::tenant_max`].

use std::collections::BTreeMap;

use parking_lot::Mutex;
use skein_base::tenant::TenantId;
use tokio::sync::oneshot;

/// The `ruler.max_concurrent_queries` slots of a process.
pub(crate) struct Slots {
    count: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    free: usize,
    has_several_tenants: bool,
    /// The last number given to a request or to a place in `queue`.
    sequence: u64,
    /// The tenants that hold a slot or wait for one.
    shares: BTreeMap<TenantId, Share>,
    /// The waiting tenants, by [`Share::held`] and [`Share::since`].
    queue: BTreeMap<(usize, u64), TenantId>,
}

#[derive(Default)]
struct Share {
    held: usize,
    /// The sequence number at which the tenant began to wait with this many slots.
    since: u64,
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
}

/// A slot, or the request for one. Dropping it releases either.
pub(crate) struct Slot<'a> {
    slots: &'a Slots,
    tenant: TenantId,
    request: u64,
}

impl Slots {
    pub(crate) fn new(count: usize) -> Self {
        Self { count, state: Mutex::new(State { free: count, ..State::default() }) }
    }

    /// Sets the number of tenants with rules. It includes those whose leases this process does not
    /// hold yet, or the first tenant to get its lease would take all slots.
    pub(crate) fn set_tenants(&self, tenants: usize) {
        self.state.lock().has_several_tenants = tenants > 1;
    }

    /// Returns the most slots that one tenant may hold and request together.
    pub(crate) fn tenant_max(&self) -> usize {
        (self.count - usize::from(self.state.lock().has_several_tenants)).max(1)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.state.lock().free == self.count
    }

    /// Waits for a slot. Cost: logarithmic in the number of waiting tenants.
    pub(crate) async fn acquire(&self, tenant: &TenantId) -> Slot<'_> {
        let (grant, granted) = oneshot::channel();
        let request = self.state.lock().request(tenant, grant);
        let slot = Slot { slots: self, tenant: tenant.clone(), request };
        // This cannot fail: only dropping `slot` removes the sender without using it.
        let _ = granted.await;
        slot
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.slots.state.lock().release(&self.tenant, self.request);
    }
}

impl State {
    fn request(&mut self, tenant: &TenantId, grant: oneshot::Sender<()>) -> u64 {
        self.sequence += 1;
        let request = self.sequence;
        self.update(tenant, |share| {
            share.waiting.insert(request, grant);
        });
        self.grant();
        request
    }

    fn release(&mut self, tenant: &TenantId, request: u64) {
        self.update(tenant, |share| {
            if share.waiting.remove(&request).is_none() {
                share.held -= 1;
            }
        });
        self.grant();
    }

    fn grant(&mut self) {
        while self.free > 0 {
            let Some(tenant) = self.queue.values().next().cloned() else { return };
            self.update(&tenant, |share| {
                if let Some((_, grant)) = share.waiting.pop_first() {
                    share.held += 1;
                    // If the request is being cancelled, its `Slot` releases this one.
                    let _ = grant.send(());
                }
            });
        }
    }

    /// Changes the share of a tenant, and keeps `free` and `queue` consistent with it.
    fn update(&mut self, tenant: &TenantId, change: impl FnOnce(&mut Share)) {
        let share = self.shares.entry(tenant.clone()).or_default();
        let held = share.held;
        let was_waiting = self.queue.remove(&(held, share.since)).is_some();
        change(share);
        self.free = self.free + held - share.held;
        if !was_waiting || share.held != held {
            self.sequence += 1;
            share.since = self.sequence;
        }
        if !share.waiting.is_empty() {
            self.queue.insert((share.held, share.since), tenant.clone());
        } else if share.held == 0 {
            self.shares.remove(tenant);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn tenants() -> [TenantId; 3] {
        ["a", "b", "c"].map(|name| TenantId::parse(name).unwrap())
    }

    /// Returns a request that has found no free slot.
    fn waiting<'a>(
        slots: &'a Slots,
        tenant: &'a TenantId,
    ) -> impl Future<Output = Slot<'a>> + Unpin {
        let mut request = Box::pin(slots.acquire(tenant));
        assert!(request.as_mut().now_or_never().is_none());
        request
    }

    #[test]
    fn a_free_slot_goes_to_the_tenant_with_the_fewest_then_to_the_longest_waiting() {
        let (slots, [a, b, c]) = (Slots::new(2), tenants());
        let [first, second] = [(); 2].map(|()| slots.acquire(&a).now_or_never().unwrap());
        let [of_a, of_b, of_c] = [&a, &b, &c].map(|tenant| waiting(&slots, tenant));
        drop(first);
        let of_b = of_b.now_or_never().unwrap();
        drop(second);
        let _of_c = of_c.now_or_never().unwrap();
        drop(of_b);
        assert!(of_a.now_or_never().is_some());
    }

    #[test]
    fn a_request_that_is_cancelled_before_or_after_its_grant_leaves_nothing_behind() {
        let (slots, [a, b, c]) = (Slots::new(1), tenants());
        let held = slots.acquire(&a).now_or_never().unwrap();
        let [early, late, last] = [&a, &b, &c].map(|tenant| waiting(&slots, tenant));
        drop(early);
        drop(held);
        drop(late);
        assert!(!slots.is_idle());
        assert!(last.now_or_never().is_some());
        assert!(slots.is_idle());
        let state = slots.state.lock();
        assert!(state.shares.is_empty() && state.queue.is_empty());
    }

    #[test]
    fn only_a_single_tenant_may_use_all_slots() {
        for (count, tenants, expected) in [(4, 1, 4), (4, 2, 3), (4, 1000, 3), (1, 2, 1)] {
            let slots = Slots::new(count);
            slots.set_tenants(tenants);
            assert_eq!(slots.tenant_max(), expected, "{count} slots, {tenants} tenants");
        }
    }
}
