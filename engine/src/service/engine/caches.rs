//! All caches of data that an engine keeps in memory: their sizes, and their metrics.
//!
//! | label `cache` | keeps | limit |
//! |---|---|---|
//! | `blocks` | footers and indexes of opened blocks; small blocks whole | `block_cache_bytes` |
//! | `blooms` | bloom filters of trace ids | `bloom_cache_bytes` |
//! | `live_spans` | live spans in block order | `memory_source_bytes` |
//! | `block_parts` | which parts of split traces have duplicates | a third of `memory_source_bytes` |
//! | `merged_traces` | merged traces | another third |
//! | `columns` | decoded columns of Tempo blocks; heap pages, and the results of searching them | another third |
//! | `scattered_traces` | which traces lie in several blocks | `split_cache_bytes` |
//! | `settled_copies` | which unindexed traces have spans in indexed blocks | `split_cache_bytes` |
//! | `periods` | sections of index segments | that of the catalog |
//! | `partial_series` | partial series of metrics queries; rows of SQL scans; counts and samples of incident detection | `partial_cache_bytes` |

use std::{hash::Hash, sync::Arc};

use moka::{policy::EvictionPolicy, sync::Cache};
use prometheus::Registry;
use skein_base::{
    cache::{CacheUsage, CountedCache},
    error::Result,
    metrics::Register,
    tenant::TenantId,
};
use skein_blocks::{column_cache::ColumnCache, open_block::Bloom};
use skein_catalog::{deletions::Deletion, segment::IndexSegments};
use skein_series::cache::PartialCache;
use skein_source::split::SplitCache;
use skein_spans::BlockId;

use super::{
    EngineSettings, block_cache::BlockCache, corrupt_metas::Extent, index_lookup::LookedUp,
    live_cache::LiveCache, split_finder::SplitIds,
};
use crate::memory::Pools;

/// The memory for the deletions that plans name: two million trace ids.
const DELETIONS_BYTES: u64 = 32 << 20;

/// The caches of an engine.
#[derive(Debug)]
pub(super) struct Caches {
    pub(super) blocks: BlockCache,
    /// By block and shard. Each filter comes with its size in bytes.
    pub(super) blooms: CountedCache<(BlockId, u32), (Arc<Bloom>, u32)>,
    pub(super) live_spans: LiveCache,
    pub(super) split: SplitCache,
    /// The columns that queries have read of Tempo blocks.
    pub(super) columns: ColumnCache,
    /// The last result per tenant and per number of blocks, rounded down to a power of two. Queries
    /// over an hour and over a day alternate. So each can start from the last result for about as
    /// many blocks, and compare only the new ones.
    pub(super) split_ids: CountedCache<(TenantId, u32), Arc<SplitIds>>,
    /// By block or head block. The flag is true for a block.
    pub(super) indexed_copies: CountedCache<(BlockId, bool), Arc<LookedUp>>,
    segments: Arc<IndexSegments>,
    pub(super) partial_series: PartialCache,
    /// The deletions that plans of other processes have named. This cache has no metrics.
    pub(super) deletions: CountedCache<(TenantId, BlockId), Arc<Deletion>>,
    /// The extents of the blocks with a corrupt meta. This cache has no metrics.
    pub(super) extents: CountedCache<BlockId, Arc<Extent>>,
}

impl Caches {
    /// Creates empty caches. Open blocks for which there is no room count in `pools`.
    pub(super) fn new(
        settings: &EngineSettings,
        pools: Pools,
        segments: Arc<IndexSegments>,
    ) -> Self {
        let third = settings.memory_source_bytes / 3;

        let blooms = Cache::builder().weigher(|_, (_, bytes): &(Arc<Bloom>, u32)| *bytes);
        Self {
            blocks: BlockCache::new(settings, pools),
            blooms: CountedCache::new(blooms.max_capacity(settings.bloom_cache_bytes)),
            live_spans: LiveCache::new(settings.memory_source_bytes),
            split: SplitCache::new(third, third),
            columns: ColumnCache::new(third),
            split_ids: keeping_the_newest(settings.split_cache_bytes, |_, ids: &Arc<SplitIds>| {
                ids.bytes()
            }),
            indexed_copies: keeping_the_newest(
                settings.split_cache_bytes,
                |_, found: &Arc<LookedUp>| found.bytes(),
            ),
            segments,
            partial_series: PartialCache::new(settings.partial_cache_bytes),
            extents: keeping_the_newest(settings.bloom_cache_bytes, |_, extent: &Arc<Extent>| {
                extent.memory_bytes()
            }),
            deletions: keeping_the_newest(DELETIONS_BYTES, |_, deletion: &Arc<Deletion>| {
                size_of::<Deletion>() + size_of_val(&*deletion.traces)
            }),
        }
    }

    /// Drops the entries of `tenant`, except its live spans. Empties the caches that know no tenants.
    pub(super) fn forget(&self, tenant: &TenantId) {
        self.blocks.forget(tenant);
        self.split.forget_spans();
        remove_if(&self.split_ids, |(own, _)| own == tenant);
        remove_if(&self.deletions, |(own, _)| own == tenant);
        remove_if(&self.blooms, |_| true);
        remove_if(&self.extents, |_| true);
        remove_if(&self.indexed_copies, |_| true);
        self.columns.clear();
        self.segments.clear();
        self.partial_series.clear();
    }

    /// Brings every cache within its limit. By itself, a cache evicts only while it is used.
    pub(super) fn trim(&self) {
        self.blocks.weigh_again();

        self.usage();
    }

    /// Returns the label and the usage of each cache, after its pending evictions.
    fn usage(&self) -> [(&'static str, CacheUsage); 10] {
        [
            ("blocks", self.blocks.usage()),
            ("blooms", self.blooms.usage()),
            ("live_spans", self.live_spans.usage()),
            ("block_parts", self.split.usage_of_duplicates()),
            ("merged_traces", self.split.usage_of_merges()),
            ("columns", self.columns.usage()),
            ("scattered_traces", self.split_ids.usage()),
            ("settled_copies", self.indexed_copies.usage()),
            ("periods", self.segments.usage()),
            ("partial_series", self.partial_series.usage()),
        ]
    }

    /// Registers the metrics of the caches. Errors: `Internal` if they are registered already.
    pub(super) fn register(self: &Arc<Self>, registry: &Registry) -> Result<()> {
        self.partial_series.register(registry)?;
        let caches = self.clone();
        registry.computed(move |scrape| {
            caches.show(scrape)?;
            caches.show_under_own_names(scrape)
        })
    }

    fn show(&self, scrape: &Registry) -> Result<()> {
        let requests = scrape.counters(
            "skein_engine_cache_requests_total",
            "Requests to an in-memory cache",
            &["cache", "result"],
        )?;
        let evictions = scrape.counters(
            "skein_engine_cache_evictions_total",
            "Entries that an in-memory cache evicted or rejected for lack of space",
            &["cache"],
        )?;
        let bytes = scrape.gauges(
            "skein_engine_cache_bytes",
            "Size of an in-memory cache in bytes",
            &["cache"],
        )?;
        let limits = scrape.gauges(
            "skein_engine_cache_limit_bytes",
            "Capacity of an in-memory cache in bytes",
            &["cache"],
        )?;
        for (cache, usage) in self.usage() {
            requests.with_label_values(&[cache, "hit"]).inc_by(usage.hits);
            requests.with_label_values(&[cache, "miss"]).inc_by(usage.misses);
            evictions.with_label_values(&[cache]).inc_by(usage.evictions);
            bytes.with_label_values(&[cache]).set(usage.bytes as i64);
            if let Some(bytes_max) = usage.bytes_max {
                limits.with_label_values(&[cache]).set(bytes_max.try_into().unwrap_or(i64::MAX));
            }
        }
        Ok(())
    }

    /// Shows the released metrics of single caches, which dashboards and alerts use.
    fn show_under_own_names(&self, scrape: &Registry) -> Result<()> {
        let (blocks, series) = (self.blocks.usage(), self.partial_series.usage());
        scrape
            .counter("skein_block_cache_evictions_total", "Open blocks evicted from memory")?
            .inc_by(blocks.evictions);
        scrape
            .counter(
                "skein_engine_partial_cache_evictions_total",
                "Entries evicted from the partial series cache",
            )?
            .inc_by(series.evictions);
        scrape
            .gauge("skein_engine_partial_cache_bytes", "Size of the partial series cache in bytes")?
            .set(series.bytes as i64);
        Ok(())
    }
}

fn remove_if<K: Hash + Eq + Send + Sync + 'static, V: Clone + Send + Sync + 'static>(
    cache: &CountedCache<K, V>,
    is_meant: impl Fn(&K) -> bool,
) {
    cache.iter().filter(|(key, _)| is_meant(key)).for_each(|(key, _)| cache.invalidate(&*key));
    cache.run_pending_tasks();
}

/// Returns a cache for `bytes_max` that evicts the least recently used entry. It refuses a new one
/// only if that is larger than the cache: the plan that was just made will ask for it.
fn keeping_the_newest<K: Hash + Eq + Send + Sync + 'static, V: Clone + Send + Sync + 'static>(
    bytes_max: u64,
    bytes: impl Fn(&K, &V) -> usize + Send + Sync + 'static,
) -> CountedCache<K, V> {
    let weight = move |key: &K, entry: &V| u32::try_from(bytes(key, entry)).unwrap_or(u32::MAX);
    let builder = Cache::builder().weigher(weight).max_capacity(bytes_max);
    CountedCache::new(builder.eviction_policy(EvictionPolicy::lru()))
}
