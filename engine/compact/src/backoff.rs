//! Keeps blocks out of merges for some time after a merge of them has failed. Otherwise, a damaged
//! block would be tried again and again, and the other blocks would have to wait.

use std::{
    borrow::Cow,
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use skein_base::{clock::nanos, tenant::TenantId};
use skein_catalog::BlockMeta;
use skein_spans::BlockId;

/// How long a block waits after its first failed merge. The time doubles with each further failure,
/// up to [`WAIT_MAX`].
const WAIT_FIRST: Duration = Duration::from_secs(60);
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// The blocks whose merge has failed, by tenant. Blocks that are not live any more are removed.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    tenants: HashMap<TenantId, HashMap<BlockId, Waiting>>,
}

#[derive(Debug, Clone, Copy)]
struct Waiting {
    failures: u32,
    until_unix_nano: u64,
}

impl Backoff {
    /// Forgets the blocks of tenants that are not in `tenants`.
    pub(super) fn keep_tenants(&mut self, tenants: &[TenantId]) {
        self.tenants.retain(|tenant, _| tenants.contains(tenant));
    }

    /// Records that the merge of `inputs` has failed, so that they wait before they are merged
    /// again.
    pub(super) fn add(&mut self, tenant: &TenantId, inputs: &[BlockId], now_unix_nano: u64) {
        let waiting = self.tenants.entry(tenant.clone()).or_default();
        for block in inputs {
            let failures = waiting.get(block).map_or(0, |waiting| waiting.failures);
            let wait = WAIT_FIRST.saturating_mul(1 << failures.min(16)).min(WAIT_MAX);
            waiting.insert(
                *block,
                Waiting {
                    failures: failures + 1,
                    until_unix_nano: now_unix_nano.saturating_add(nanos(wait)),
                },
            );
        }
    }

    /// Returns the blocks that may be merged now. `live` must be all live blocks of the tenant,
    /// because blocks that are not in it are forgotten.
    pub(super) fn ready<'a>(
        &mut self,
        tenant: &TenantId,
        live: &'a [Arc<BlockMeta>],
        now_unix_nano: u64,
    ) -> Cow<'a, [Arc<BlockMeta>]> {
        let Some(waiting) = self.tenants.get_mut(tenant) else { return Cow::Borrowed(live) };
        let ids: HashSet<BlockId> = live.iter().map(|block| block.id).collect();
        waiting.retain(|id, _| ids.contains(id));
        let waits =
            |id: &BlockId| waiting.get(id).is_some_and(|it| it.until_unix_nano > now_unix_nano);
        Cow::Owned(live.iter().filter(|block| !waits(&block.id)).cloned().collect())
    }
}
