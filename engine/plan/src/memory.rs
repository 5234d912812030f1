//! Shares the memory of a process between its queries.
//!
//! A query that is too large grows until it is refused. If it could take the last byte, any other
//! query that ran at that moment would be refused too, however little it needs. So each query has a
//! pool of its own that counts what it holds, and the last part of the memory is only for queries
//! that hold little. If the process evaluates rules, a further part is only for their queries.
//!
//! When the memory is full, the largest query gives way. A reservation cannot wait, so a much smaller
//! query gets its memory at once, as an *overdraft* beyond the limit. The largest one is then refused
//! whatever it asks for, and spills or fails. If it asks for nothing, it is [`evicted`].
//! Among several tenants, the one that holds the most gives way first, with its largest query.

use std::{
    cell::Cell,
    collections::BTreeMap,
    future::pending,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use datafusion::{
    common::{DataFusionError, Result as DataFusionResult},
    execution::{
        TaskContext,
        memory_pool::{
            MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation, human_readable_size,
        },
        runtime_env::RuntimeEnv,
    },
};
use parking_lot::Mutex;
use prometheus::{IntCounter, Registry};
use skein_base::{
    error::{Error, Result},
    memory::{self, Account, Pool},
    metrics::Register,
    tenant::TenantId,
};
use tokio::sync::Notify;

use crate::spill::SpillDisk;

/// The limit divided by this number is the memory that only small queries may take.
const KEPT_DIVISOR: usize = 16;
/// The limit divided by this number is the most that a small query holds.
const SMALL_DIVISOR: usize = 64;
/// The limit divided by this number is the memory that only the queries of rules may take.
const RULES_DIVISOR: usize = 8;
/// The limit divided by this number is the largest overdraft.
const OVERDRAFT_DIVISOR: usize = 4;
/// The time that the largest query has to release memory, and that the others have to end.
const EVICTION_GRACE: Duration = Duration::from_secs(1);

/// The memory that a query needs for each partition: a decoded row group, and its share of the
/// groups or series.
pub const PARTITION_BYTES: usize = 64 << 20;
/// Lack of memory never leaves a query fewer partitions. A cluster does not distribute a plan that
/// has only one.
const PARTITIONS_MIN: usize = 2;

/// Returns how many of `wanted` partitions fit into `bytes`, if each takes `partition_bytes`.
pub fn fitting_partitions(wanted: usize, bytes: usize, partition_bytes: usize) -> usize {
    wanted.min((bytes / partition_bytes.max(1)).max(PARTITIONS_MIN))
}

thread_local! {
    static IS_THREAD_OF_RULES: Cell<bool> = const { Cell::new(false) };
}

/// Lets the queries that begin on this thread take the memory that is
/// [kept for rules](QueryMemory::keep_for_rules).
pub fn mark_thread_of_rules() {
    IS_THREAD_OF_RULES.set(true);
}

/// Returns true on a thread that runs the queries of rules.
pub fn is_thread_of_rules() -> bool {
    IS_THREAD_OF_RULES.get()
}

/// Makes a pool for each query.
#[derive(Debug, Clone)]
pub enum Pools {
    /// Queries share this memory, and large ones leave room for small ones.
    Sharing(Arc<QueryMemory>),
    /// All queries get this very pool, so that a test decides what is refused.
    Same(Arc<dyn MemoryPool>),
}

impl Pools {
    /// Returns the pool for a new query. All parts of the query that run at the same time should
    /// use this one, because a large query that is spread over many pools passes for small ones.
    pub fn new_pool(&self) -> Pool {
        match self {
            Self::Sharing(all) => pool_over(OneQuery::new(all, None)),
            Self::Same(pool) => pool_over(pool.clone()),
        }
    }

    /// Returns a DataFusion runtime with the pool for a new query that counts for no tenant.
    pub fn new_runtime(&self) -> Arc<RuntimeEnv> {
        self.new_runtime_for(None)
    }

    /// Returns a DataFusion runtime with the pool for a new query of `tenant`.
    pub fn new_runtime_for(&self, tenant: Option<&TenantId>) -> Arc<RuntimeEnv> {
        let memory_pool: Arc<dyn MemoryPool> = match self {
            Self::Sharing(all) => {
                let (query, mut running) = (OneQuery::new(all, tenant), all.running.lock());
                running.retain(|query| query.strong_count() > 0);
                running.push(Arc::downgrade(&query));
                query
            }
            Self::Same(pool) => pool.clone(),
        };
        Arc::new(RuntimeEnv { memory_pool, ..RuntimeEnv::default() })
    }
}

/// Waits until the query of `pool` must end, because it keeps memory that smaller queries need.
/// Returns the error for its client.
pub async fn evicted(pool: Arc<dyn MemoryPool>) -> Error {
    let Some(query) = pool.downcast_ref::<OneQuery>() else { return pending().await };
    query.has_displaced.store(false, Relaxed);
    loop {
        query.must_release.notified().await;
        let before = query.held.load(Relaxed);
        tokio::time::sleep(EVICTION_GRACE).await;
        let (all, held) = (&query.all, query.held.load(Relaxed));
        let is_overdrawn = all.reserved() > all.limit - query.kept(held);
        let is_needed = query.has_displaced.swap(false, Relaxed) || is_overdrawn;
        if is_needed && held > before / 4 * 3 {
            return Error::exhausted(format!(
                "query memory limit exceeded: this query is the largest, with {} of {} \
                 (query_frontend.max_memory_bytes), and other queries need the memory: read its \
                 rows faster, narrow the query, or raise the limit",
                human_readable_size(held),
                human_readable_size(all.limit),
            ));
        }
    }
}

/// Returns the disk to which the query of `pool` may spill.
pub fn spill_disk(pool: &dyn MemoryPool) -> Option<Arc<SpillDisk>> {
    pool.downcast_ref::<OneQuery>()?.all.disk.get().cloned()
}

/// Returns the pool of the query that runs in `context`.
pub fn pool_of(context: &TaskContext) -> Pool {
    pool_over(context.memory_pool().clone())
}

/// Returns a pool of DataFusion in the form that the crates below this one know.
pub fn pool_over(pool: Arc<dyn MemoryPool>) -> Pool {
    Arc::new(DataFusionPool(pool))
}

#[derive(Debug)]
struct DataFusionPool(Arc<dyn MemoryPool>);

impl memory::MemoryPool for DataFusionPool {
    fn account(&self, holder: &str) -> Box<dyn Account> {
        Box::new(DataFusionAccount(MemoryConsumer::new(holder).register(&self.0)))
    }

    fn reserved(&self) -> usize {
        self.0.reserved()
    }

    fn limit(&self) -> Option<usize> {
        match self.0.memory_limit() {
            MemoryLimit::Finite(limit) => Some(limit),
            MemoryLimit::Infinite | MemoryLimit::Unknown => None,
        }
    }
}

#[derive(Debug)]
struct DataFusionAccount(MemoryReservation);

impl Account for DataFusionAccount {
    fn another(&self) -> Box<dyn Account> {
        Box::new(Self(self.0.new_empty()))
    }

    fn bytes(&self) -> usize {
        self.0.size()
    }

    fn try_grow(&self, bytes: usize) -> Result<()> {
        Ok(self.0.try_grow(bytes)?)
    }

    fn grow(&self, bytes: usize) {
        self.0.grow(bytes);
    }

    fn shrink(&self, bytes: usize) {
        self.0.shrink(bytes);
    }
}

/// The pool of one query.
#[derive(Debug)]
struct OneQuery {
    all: Arc<QueryMemory>,
    tenant: Option<TenantId>,
    held: AtomicUsize,
    is_of_rule: bool,
    /// Tells that this query is the largest, and a smaller one has found the memory full.
    must_release: Notify,
    /// True if not even the overdraft was enough for the smaller one.
    has_displaced: AtomicBool,
}

impl OneQuery {
    fn new(all: &Arc<QueryMemory>, tenant: Option<&TenantId>) -> Arc<Self> {
        let is_of_rule = is_thread_of_rules();
        Arc::new(Self {
            all: all.clone(),
            tenant: tenant.cloned(),
            held: AtomicUsize::new(0),
            is_of_rule,
            must_release: Notify::new(),
            has_displaced: AtomicBool::new(false),
        })
    }

    /// Returns the bytes that this query must leave free while it holds `held`.
    fn kept(&self, held: usize) -> usize {
        let for_small = if self.all.is_small(held) { 0 } else { self.all.limit / KEPT_DIVISOR };
        if self.is_of_rule { 0 } else { for_small + self.all.for_rules.load(Relaxed) }
    }

    /// Takes `additional` bytes, with which this query holds `held`, up to `ceiling` plus an overdraft.
    /// Returns false if no query has to give way to this one, or the overdraft is too small.
    fn overdraw(&self, additional: usize, held: usize, ceiling: usize) -> bool {
        let queries = self.all.sizes();
        let mut totals = BTreeMap::<&TenantId, usize>::new();
        for (query, bytes) in &queries {
            if let Some(tenant) = &query.tenant {
                let total = totals.entry(tenant).or_default();
                *total = total.saturating_add(*bytes);
            }
        }
        let total_of = |query: &Self| totals.get(query.tenant.as_ref()?).copied();
        let most = totals.values().copied().max().unwrap_or(0);
        // Small queries never give way. A query without a tenant competes by its size alone.
        let large = queries.iter().filter(|(_, bytes)| !self.all.is_small(*bytes));
        let first = large.max_by_key(|(query, bytes)| (total_of(query).unwrap_or(most), *bytes));
        let Some((largest, its_bytes)) = first else { return false };
        let (own_bytes, its_bytes) = match (total_of(self), total_of(largest)) {
            (Some(own), Some(its)) if self.tenant != largest.tenant => (own, its),
            _ => (held, *its_bytes),
        };
        // Queries or tenants of similar size would only displace each other.
        if !(self.is_of_rule || self.all.is_small(held) || own_bytes <= its_bytes / 2) {
            return false;
        }
        let overdraft = its_bytes.min(self.all.limit / OVERDRAFT_DIVISOR);
        let is_taken = self.all.take(additional, ceiling.saturating_add(overdraft)).is_ok();
        largest.has_displaced.fetch_or(!is_taken, Relaxed);
        largest.must_release.notify_waiters();
        is_taken
    }
}

impl std::fmt::Display for OneQuery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.all.fmt(f)
    }
}

impl MemoryPool for OneQuery {
    fn name(&self) -> &str {
        self.all.name()
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        self.held.fetch_add(additional, Relaxed);
        self.all.grow(reservation, additional);
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        self.held.fetch_sub(shrink, Relaxed);
        self.all.shrink(reservation, shrink);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> DataFusionResult<()> {
        let held = self.held.fetch_add(additional, Relaxed).saturating_add(additional);
        let kept = self.kept(held);
        let ceiling = self.all.limit - kept;
        match self.all.take(additional, ceiling) {
            Err(taken) if !self.overdraw(additional, held, ceiling) => {
                self.held.fetch_sub(additional, Relaxed);
                Err(self.all.refuse(reservation, additional, taken, kept))
            }
            _ => Ok(()),
        }
    }

    /// Returns what all queries hold, because scans decide by it how far they read ahead.
    fn reserved(&self) -> usize {
        self.all.reserved()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.all.memory_limit()
    }
}

/// The memory pool of a process. A request is granted or refused at once: two queries that wait for
/// each other's memory would wait for ever.
#[derive(Debug)]
pub struct QueryMemory {
    limit: usize,
    taken: AtomicUsize,
    peak: AtomicUsize,
    for_rules: AtomicUsize,
    refused: IntCounter,
    /// The queries that run a plan. Other pools hold responses, open blocks and the like.
    running: Mutex<Vec<Weak<OneQuery>>>,
    disk: OnceLock<Arc<SpillDisk>>,
}

impl QueryMemory {
    /// Returns a pool of `limit` bytes.
    pub fn new(limit: usize) -> Self {
        let refused = IntCounter::new(
            "skein_engine_memory_refused_total",
            "Query memory reservations that were rejected",
        )
        .expect("the name is valid");
        let [taken, peak, for_rules] = [0; 3].map(AtomicUsize::new);
        Self {
            limit,
            taken,
            peak,
            for_rules,
            refused,
            running: Mutex::default(),
            disk: OnceLock::new(),
        }
    }

    /// Keeps a part of the memory for the queries of rules from now on.
    pub fn keep_for_rules(&self) {
        self.for_rules.store(self.limit / RULES_DIVISOR, Relaxed);
    }

    /// Lets statements spill to `disk` from now on.
    pub fn spill_to(&self, disk: Arc<SpillDisk>) {
        self.disk.get_or_init(|| disk);
    }

    /// Returns how many of `wanted` partitions a new query gets. They must fit into the free memory,
    /// and into an equal share for each running query, because those may still grow.
    pub fn partitions(&self, wanted: usize) -> usize {
        let running = self.running.lock();
        let queries = running.iter().filter_map(Weak::upgrade);
        let share = self.limit / (1 + queries.filter(|it| it.held.load(Relaxed) > 0).count());
        let free = self.limit.saturating_sub(self.reserved());
        fitting_partitions(wanted, share.min(free), PARTITION_BYTES)
    }

    /// Returns the most memory that was reserved at any time.
    pub fn peak(&self) -> usize {
        self.peak.load(Relaxed)
    }

    fn is_small(&self, held: usize) -> bool {
        held <= self.limit / SMALL_DIVISOR
    }

    /// Returns the running queries with their bytes, except those of rules, which never give way.
    fn sizes(&self) -> Vec<(Arc<OneQuery>, usize)> {
        let running = self.running.lock();
        let queries = running.iter().filter_map(Weak::upgrade).filter(|query| !query.is_of_rule);
        queries.map(|query| (query.clone(), query.held.load(Relaxed))).collect()
    }

    /// Takes `additional` bytes if the total stays within `ceiling`. Otherwise returns the total.
    fn take(&self, additional: usize, ceiling: usize) -> Result<(), usize> {
        let fits = |taken: usize| taken.checked_add(additional).filter(|&all| all <= ceiling);
        let before = self.taken.try_update(Relaxed, Relaxed, fits)?;
        self.peak.fetch_max(before + additional, Relaxed);
        Ok(())
    }

    /// Returns the error type that DataFusion expects for a full pool. Its nodes that can spill to
    /// disk do so on this error.
    fn refuse(
        &self,
        holder: &MemoryReservation,
        additional: usize,
        taken: usize,
        kept: usize,
    ) -> DataFusionError {
        self.refused.inc();
        let kept = match kept {
            0 => String::new(),
            _ if self.for_rules.load(Relaxed) > 0 => {
                format!(
                    "; the last {} are reserved for rules and small queries",
                    human_readable_size(kept)
                )
            }
            _ => format!("; the last {} are reserved for small queries", human_readable_size(kept)),
        };
        DataFusionError::ResourcesExhausted(format!(
            "query memory limit exceeded: {} needs {} more, and {} of {} \
                 (query_frontend.max_memory_bytes) are in use{kept}: narrow the query (a shorter \
                 time range, a stricter filter, fewer groups), retry when other queries have \
                 finished, or raise the limit",
            holder.consumer().name(),
            human_readable_size(additional),
            human_readable_size(taken),
            human_readable_size(self.limit),
        ))
    }

    /// Returns how many requests were refused.
    pub fn refused(&self) -> u64 {
        self.refused.get()
    }

    /// Registers the metrics of the pool. Errors: `Internal` if they are registered already.
    pub fn register(self: &Arc<Self>, registry: &Registry) -> Result<()> {
        registry.add(self.refused.clone())?;
        let memory = self.clone();
        registry.computed(move |scrape| {
            let show = |name: &str, help: &str, bytes: usize| {
                scrape
                    .gauge(name, help)
                    .map(|gauge| gauge.set(bytes.try_into().unwrap_or(i64::MAX)))
            };
            show("skein_engine_memory_limit_bytes", "Query memory limit in bytes", memory.limit)?;
            show(
                "skein_engine_memory_reserved_bytes",
                "Memory currently reserved by queries",
                memory.reserved(),
            )?;
            show("skein_engine_memory_peak_bytes", "Peak memory reserved by queries", memory.peak())
        })
    }
}

impl std::fmt::Display for QueryMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}(limit: {})", self.name(), human_readable_size(self.limit))
    }
}

impl MemoryPool for QueryMemory {
    fn name(&self) -> &str {
        "query_memory"
    }

    fn grow(&self, _: &MemoryReservation, additional: usize) {
        let before = self.taken.fetch_add(additional, Relaxed);
        self.peak.fetch_max(before + additional, Relaxed);
    }

    fn shrink(&self, _: &MemoryReservation, shrink: usize) {
        self.taken.fetch_sub(shrink, Relaxed);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> DataFusionResult<()> {
        let taking = self.take(additional, self.limit);
        taking.map_err(|taken| self.refuse(reservation, additional, taken, 0))
    }

    fn reserved(&self) -> usize {
        self.taken.load(Relaxed)
    }

    fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit::Finite(self.limit)
    }
}

#[cfg(test)]
mod tests;
