//! Keeps listed live spans available for the plans of other processes.
//!
//! A query in a single process pins the versions that it reads. In a cluster, seconds can pass between
//! the listing and the last operand of a query, while a busy ingester flushes several head blocks a
//! minute. A head block only gains chunks, so its newest listed version contains all earlier ones.

use std::time::Duration;

use parking_lot::Mutex;
use skein_base::tenant::TenantId;
use skein_source::live::{LiveHeadBlock, LiveSpans};
use skein_spans::BlockId;

/// How long a head block stays after it was last listed.
const KEPT_TIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Listed {
    tenant: TenantId,
    head_block: LiveHeadBlock,
    /// The memory that the ingester does not count: the dictionaries, and after the flush the chunks too.
    bytes: u64,
    is_flushed: bool,
    age: Duration,
}

impl Listed {
    fn is_of(&self, tenant: &TenantId, block: BlockId) -> bool {
        self.head_block.block == block && self.tenant == *tenant
    }
}

/// The newest listed version of each head block, without its order.
#[derive(Debug)]
pub(super) struct ListedSpans {
    /// The most recently listed last.
    entries: Mutex<Vec<Listed>>,
    bytes_max: u64,
}

impl ListedSpans {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { entries: Mutex::default(), bytes_max }
    }

    /// Records that another process learns of this version.
    pub(super) fn add(&self, tenant: &TenantId, head_block: &LiveHeadBlock) {
        let new = Listed {
            tenant: tenant.clone(),
            head_block: head_block.clone(),
            bytes: (size_of::<Listed>() + head_block.set.dictionary_bytes()) as u64,
            is_flushed: false,
            age: Duration::ZERO,
        };
        self.change(|entries| {
            let at = entries.iter().position(|it| it.is_of(tenant, head_block.block));
            let known = at.map(|at| entries.remove(at));
            // Concurrent listings can arrive out of order.
            entries.push(
                known
                    .filter(|it| it.head_block.set.version > head_block.set.version)
                    .unwrap_or(new),
            );
        });
    }

    /// Returns a head block as it was at `version`, which is the number of its spans.
    pub(super) fn get(
        &self,
        tenant: &TenantId,
        block: BlockId,
        version: u64,
    ) -> Option<LiveHeadBlock> {
        let mut head_block =
            self.entries.lock().iter().find(|it| it.is_of(tenant, block))?.head_block.clone();
        let set = &mut head_block.set;
        while set.version > version {
            set.version = set.version.checked_sub(set.chunks.pop()?.len() as u64)?;
        }
        (set.version == version).then_some(head_block)
    }

    /// Ages all entries by `passed`, and counts those that are no longer `live` with all their spans.
    pub(super) fn tidy(&self, live: &dyn LiveSpans, passed: Duration) {
        let name = |it: &Listed| (it.tenant.clone(), it.head_block.block);
        let mut flushed: Vec<_> =
            self.entries.lock().iter().filter(|it| !it.is_flushed).map(name).collect();
        // Do not hold the lock here. Listings of all tenants would wait for one tenant's ingest.
        flushed.retain(|(tenant, block)| live.sizes(tenant).iter().all(|it| it.block != *block));
        self.change(|entries| {
            for entry in entries {
                entry.age += passed;
                if flushed.iter().any(|(tenant, block)| entry.is_of(tenant, *block)) {
                    (entry.is_flushed, entry.bytes) =
                        (true, entry.head_block.set.memory_bytes() as u64);
                }
            }
        });
    }

    /// Drops the head blocks of a tenant that are not `left`.
    pub(super) fn forget(&self, tenant: &TenantId, left: &[BlockId]) {
        self.entries
            .lock()
            .retain(|it| it.tenant != *tenant || left.contains(&it.head_block.block));
    }

    /// Applies `edit`, and then drops the oldest entries until the others are within the limits.
    fn change(&self, edit: impl FnOnce(&mut Vec<Listed>)) {
        let mut entries = self.entries.lock();
        edit(&mut entries);
        // An entry that can never fit must not evict the others first.
        let mut gone: Vec<Listed> =
            entries.extract_if(.., |it| it.bytes > self.bytes_max).collect();
        let mut bytes: u64 = entries.iter().map(|it| it.bytes).sum();
        let goes = |entry: &mut Listed| {
            let goes = bytes > self.bytes_max || entry.age >= KEPT_TIME;
            bytes -= if goes { entry.bytes } else { 0 };
            goes
        };
        gone.extend(entries.extract_if(.., goes));
        // Freeing a head block takes milliseconds, so do not let listings wait for it.
        drop(entries);
        drop(gone);
    }
}
