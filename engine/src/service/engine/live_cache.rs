//! The cache of live spans in block order.
//!
//! An entry shares its spans with the ingester, so only its order counts. The order of a new version
//! is made from that of the last one. An entry goes when there is a newer version or the head block
//! is flushed, unless it was **listed**: then plans of other processes may still ask for it. After
//! the flush, such an entry counts with all its spans. If it is evicted too early, it is made again
//! from the [`ListedSpans`].

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use skein_base::{cache::CacheUsage, clock::Stopwatch, tenant::TenantId};
use skein_source::{
    MemorySource,
    live::{LiveHeadBlock, LiveSpans},
};
use skein_spans::BlockId;

use super::{leases::Leases, listed_spans::ListedSpans};

/// The queries of rules may read a version of live spans that was ordered this long ago. They run
/// one after another while spans arrive. Each new version would be ordered and its split traces
/// merged, which costs more than most rules themselves.
pub const RULES_LIVE_AGE_MAX: Duration = Duration::from_secs(2);
/// How long a listed version stays after its last use if it is outdated and there is room.
const LISTED_TIME: Duration = Duration::from_secs(300);
/// How long the newest entries stay after their last use if they are outdated and there is no room.
/// Most plans follow their listing within this time.
const PLANNING_TIME: Duration = Duration::from_secs(2);
/// This many entries stay whatever their size. A tenant has one open head block, and often one that
/// is being flushed. Without their entries, each query would sort all spans again.
const ENTRIES_MIN: usize = 2;
/// The estimated memory of an entry besides its order and dictionaries, mostly for its schema.
const ENTRY_BYTES: usize = 32 << 10;
/// [`ListedSpans`] may take this many times the memory of the cache: by default, about two full head blocks.
const LISTED_FACTOR: u64 = 4;

#[derive(Debug)]
struct Entry {
    tenant: TenantId,
    block: BlockId,
    version: u64,
    /// Empty while a query makes the order. Other queries wait for it.
    source: Arc<OnceLock<Arc<MemorySource>>>,
    bytes: u64,
    is_listed: bool,
    has_successor: bool,
    is_flushed: bool,
    unused_for: Duration,
    age: Stopwatch,
}

impl Entry {
    fn is_of(&self, tenant: &TenantId, block: BlockId) -> bool {
        self.block == block && self.tenant == *tenant
    }

    fn is_wanted(&self, listed_time: Duration) -> bool {
        !(self.has_successor || self.is_flushed) || self.is_listed && self.unused_for < listed_time
    }
}

#[derive(Debug, Default)]
struct State {
    /// The least recently used first.
    entries: Vec<Entry>,
    hits: u64,
    misses: u64,
    evictions: u64,
}

impl State {
    /// Returns an entry, and makes it the most recently used one.
    fn hit(&mut self, tenant: &TenantId, block: BlockId, version: u64) -> Option<&mut Entry> {
        let at =
            self.entries.iter().rposition(|it| it.version == version && it.is_of(tenant, block))?;
        self.hits += 1;
        self.entries[at].unused_for = Duration::ZERO;
        self.entries[at..].rotate_left(1);
        self.entries.last_mut()
    }

    fn bytes(&self) -> u64 {
        self.entries.iter().map(|entry| entry.bytes).sum()
    }

    /// Takes out entries that `may_go` until the others fit. It gets the number of newer entries too.
    fn evict(&mut self, bytes_max: u64, may_go: impl Fn(&Entry, usize) -> bool) -> Vec<Entry> {
        let (mut bytes, mut newer) = (self.bytes(), self.entries.len());
        let goes = |entry: &mut Entry| {
            newer -= 1;
            let goes = bytes > bytes_max && may_go(entry, newer);
            bytes -= if goes { entry.bytes } else { 0 };
            goes
        };
        let gone: Vec<Entry> = self.entries.extract_if(.., goes).collect();
        self.evictions += gone.len() as u64;
        gone
    }
}

#[derive(Debug)]
pub(super) struct LiveCache {
    state: Mutex<State>,
    pub(super) listed: ListedSpans,
    pub(super) leases: Leases,
    bytes_max: u64,
}

impl LiveCache {
    pub(super) fn new(bytes_max: u64) -> Self {
        let listed = ListedSpans::new(bytes_max.saturating_mul(LISTED_FACTOR));
        Self { state: Mutex::default(), listed, leases: Leases::default(), bytes_max }
    }

    /// Returns the spans of `head_block` in block order. `is_listed` says that another process learns
    /// of this version. Cost: see [`MemorySource::extended`].
    pub(super) fn order(
        &self,
        tenant: &TenantId,
        head_block: &LiveHeadBlock,
        is_listed: bool,
    ) -> Arc<MemorySource> {
        let (block, set) = (head_block.block, &head_block.set);
        let mut state = self.state.lock();
        let own =
            state.entries.iter().filter(|it| it.is_of(tenant, block) && it.version < set.version);
        let earlier =
            own.filter_map(|it| it.source.get()).max_by_key(|it| it.spans().set.version).cloned();
        let cell = if let Some(entry) = state.hit(tenant, block, set.version) {
            entry.is_listed |= is_listed;
            entry.source.clone()
        } else {
            let source = Arc::new(OnceLock::new());
            state.misses += 1;
            state.entries.push(Entry {
                tenant: tenant.clone(),
                block,
                version: set.version,
                source: source.clone(),
                bytes: (ENTRY_BYTES + MemorySource::order_bytes(set) + set.dictionary_bytes())
                    as u64,
                is_listed,
                has_successor: false,
                is_flushed: false,
                unused_for: Duration::ZERO,
                age: Stopwatch::start(),
            });
            source
        };
        drop(state);
        let source = cell.get_or_init(|| {
            Arc::new(match earlier {
                Some(earlier) => earlier.extended(set.clone()),
                None => MemorySource::new(set.clone()),
            })
        });
        // Drop earlier versions only now: until here, a query for a later one had to start from them.
        let mut state = self.state.lock();
        for entry in state.entries.iter_mut().filter(|it| it.is_of(tenant, block)) {
            entry.has_successor |= entry.version < set.version;
        }
        self.trim(state);
        source.clone()
    }

    /// Replaces the spans of `head_block` by their newest ordered version, if this is not older than
    /// [`RULES_LIVE_AGE_MAX`].
    pub(super) fn use_recent(&self, tenant: &TenantId, head_block: &mut LiveHeadBlock) {
        let state = self.state.lock();
        let own = state.entries.iter().filter(|it| it.is_of(tenant, head_block.block));
        let recent = own.filter(|it| it.age.elapsed() < RULES_LIVE_AGE_MAX);
        let newest =
            recent.filter_map(|it| it.source.get()).max_by_key(|it| it.spans().set.version);
        if let Some(source) = newest {
            head_block.set = source.spans().set.clone();
        }
    }

    /// Returns a version if it is still there.
    pub(super) fn get(
        &self,
        tenant: &TenantId,
        block: BlockId,
        version: u64,
    ) -> Option<Arc<MemorySource>> {
        self.state.lock().hit(tenant, block, version)?.source.get().cloned()
    }

    /// Finds the head blocks that are no longer `live`, and drops the entries that nobody wants.
    /// `passed` is the time since the last call.
    pub(super) fn tidy(&self, live: &dyn LiveSpans, passed: Duration) {
        self.listed.tidy(live, passed);
        self.leases.tidy(passed);
        let mut flushed: HashMap<TenantId, HashSet<BlockId>> = HashMap::new();
        for entry in self.state.lock().entries.iter().filter(|entry| !entry.is_flushed) {
            flushed.entry(entry.tenant.clone()).or_default().insert(entry.block);
        }
        // Do not hold the lock here. Queries of all tenants would wait for one tenant's ingest.
        for (tenant, blocks) in &mut flushed {
            for size in live.sizes(tenant) {
                blocks.remove(&size.block);
            }
        }
        let mut state = self.state.lock();
        for entry in &mut state.entries {
            entry.unused_for += passed;
            if flushed.get(&entry.tenant).is_some_and(|blocks| blocks.contains(&entry.block))
                && let Some(source) = entry.source.get()
            {
                (entry.is_flushed, entry.bytes) =
                    (true, (ENTRY_BYTES + source.memory_bytes()) as u64);
            }
        }
        self.trim(state);
    }

    /// Drops the versions of a tenant's head blocks that are no longer `live`, also listed ones.
    pub(super) fn forget_flushed(&self, tenant: &TenantId, live: &dyn LiveSpans) {
        let left: Vec<BlockId> = live.sizes(tenant).iter().map(|size| size.block).collect();
        self.listed.forget(tenant, &left);
        self.leases.forget(tenant, &left);
        let is_flushed = |it: &mut Entry| it.tenant == *tenant && !left.contains(&it.block);
        let gone: Vec<Entry> = self.state.lock().entries.extract_if(.., is_flushed).collect();
        drop(gone);
    }

    fn trim(&self, mut state: MutexGuard<'_, State>) {
        let bytes_max = self.bytes_max;
        let gone = [
            state.entries.extract_if(.., |entry| !entry.is_wanted(LISTED_TIME)).collect(),
            state.evict(bytes_max, |entry, _| !entry.is_wanted(PLANNING_TIME)),
            state.evict(bytes_max, |_, newer| newer >= ENTRIES_MIN || bytes_max == 0),
        ];
        // Freeing a head block takes milliseconds, so do not let other queries wait for it.
        drop(state);
        drop(gone);
    }

    pub(super) fn usage(&self) -> CacheUsage {
        let state = self.state.lock();
        let State { hits, misses, evictions, .. } = *state;
        CacheUsage {
            hits,
            misses,
            evictions,
            bytes: state.bytes(),
            bytes_max: Some(self.bytes_max),
        }
    }
}
