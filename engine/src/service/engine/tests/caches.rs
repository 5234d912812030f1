//! Tests the metrics that all caches share.

use super::*;

const MIB: u64 = 1 << 20;

/// An engine over the blocks of a [`Engines`], and its metrics.
struct Observed {
    engine: Engine,
    registry: Registry,
}

impl Observed {
    fn new(world: &Engines, settings: EngineSettings) -> Self {
        let engine =
            Engine::new(world.store.clone(), world.catalog.clone(), world.live.clone(), settings);
        let registry = Registry::new();
        engine.register(&registry).unwrap();
        Self { engine, registry }
    }

    /// Returns the value of a series, if a scrape has it.
    fn value(&self, series: &str) -> Option<u64> {
        let text =
            prometheus::TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap();
        let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '))?;
        Some(value.parse().unwrap())
    }

    fn of_cache(&self, ending: &str, cache: &str) -> Option<u64> {
        self.value(&format!(r#"skein_engine_cache_{ending}{{cache="{cache}"}}"#))
    }

    /// Returns the hits and the misses of a cache.
    fn requests(&self, cache: &str) -> [u64; 2] {
        ["hit", "miss"].map(|result| {
            let labels = format!(r#"cache="{cache}",result="{result}""#);
            self.value(&format!("skein_engine_cache_requests_total{{{labels}}}")).unwrap()
        })
    }
}

fn metas(world: &Engines) -> Vec<Arc<BlockMeta>> {
    world.catalog.snapshot(&TenantId::single()).blocklist.live().to_vec()
}

#[tokio::test]
async fn every_cache_begins_empty_and_shows_its_limit() {
    let settings = EngineSettings {
        block_cache_bytes: MIB,
        bloom_cache_bytes: 2 * MIB,
        memory_source_bytes: 9 * MIB,
        partial_cache_bytes: 4 * MIB,
        split_cache_bytes: 5 * MIB,
        ..EngineSettings::default()
    };
    let observed = Observed::new(&Engines::new().await, settings);
    for (cache, limit) in [
        ("blocks", Some(MIB)),
        ("blooms", Some(2 * MIB)),
        ("live_spans", Some(9 * MIB)),
        ("block_parts", Some(3 * MIB)),
        ("merged_traces", Some(3 * MIB)),
        ("columns", Some(3 * MIB)),
        ("scattered_traces", Some(5 * MIB)),
        ("partial_series", Some(4 * MIB)),
    ] {
        let shown = ["bytes", "evictions_total", "limit_bytes"]
            .map(|ending| observed.of_cache(ending, cache));
        assert_eq!(
            (observed.requests(cache), shown),
            ([0, 0], [Some(0), Some(0), limit]),
            "{cache}"
        );
    }
}

#[tokio::test]
async fn every_cache_of_queries_counts_hits_misses_and_bytes() {
    let (world, scan) = (Engines::new().await, ScanMetrics::default());
    let observed = Observed::new(&world, EngineSettings::default());
    let (core, metas) = (&observed.engine.core, metas(&world));

    // A filter is fetched only if its block is not open.
    for _ in 0..2 {
        core.finder.candidates(&metas[..1], TraceId([7; 16]), &scan).await.unwrap();
    }
    assert_eq!(observed.requests("blooms"), [1, 1]);

    core.opener.open_all(&metas).await.unwrap();
    core.opener.open_all(&metas).await.unwrap();
    assert_eq!(observed.requests("blocks"), [2, 2]);

    // The second query finds the series of the first, and the fourth the merged traces of the third.
    for query in [
        "{ } | rate() by (span.user)",
        "{ } | rate() by (span.user)",
        "{ } | rate() by (rootName)",
        "{ } | max_over_time(duration) by (rootName)",
    ] {
        Ask::Metrics(query).of(&observed.engine).await.unwrap();
    }
    for cache in [
        "blocks",
        "blooms",
        "live_spans",
        "block_parts",
        "merged_traces",
        "scattered_traces",
        "partial_series",
    ] {
        let ([hits, misses], bytes) =
            (observed.requests(cache), observed.of_cache("bytes", cache).unwrap());
        assert!(hits > 0 && misses > 0 && bytes > 0, "{cache}: {hits}, {misses}, {bytes}");
    }
    assert_eq!(
        observed.value("skein_engine_partial_cache_bytes"),
        observed.of_cache("bytes", "partial_series")
    );
}

#[tokio::test]
async fn blocks_without_room_are_counted_under_both_names() {
    let world = Engines::new().await;
    let settings = EngineSettings { block_cache_bytes: 1, ..EngineSettings::default() };
    let observed = Observed::new(&world, settings);
    observed.engine.core.opener.open_all(&metas(&world)).await.unwrap();
    assert_eq!(observed.of_cache("evictions_total", "blocks"), Some(2));
    assert_eq!(observed.value("skein_block_cache_evictions_total"), Some(2));
}

#[tokio::test]
async fn the_limits_of_all_caches_add_up_to_the_given_memory() {
    let settings = EngineSettings::with_cache_bytes(96 * MIB);
    let families = Observed::new(&Engines::new().await, settings).registry.gather();
    let limits = families.iter().find(|it| it.name() == "skein_engine_cache_limit_bytes").unwrap();
    let shown: f64 = limits.get_metric().iter().map(|it| it.get_gauge().get_value()).sum();
    // The cache of index segments belongs to the catalog. The server gives it the last eighth.
    let segments = limits.get_metric().iter().find(|it| it.get_label()[0].value() == "periods");
    let own = (shown - segments.unwrap().get_gauge().get_value()) as u64;
    assert_eq!(own + settings.pattern_cache_bytes + settings.query_log_bytes, 84 * MIB);
}

#[tokio::test]
async fn a_block_is_weighed_again_when_its_resources_were_parsed() {
    let world = Engines::new().await;
    let observed = Observed::new(&world, EngineSettings::default());
    let core = &observed.engine.core;
    let block = core.opener.open(&metas(&world)[0]).await.unwrap();
    let before = block.memory_bytes();
    (0..20).for_each(|key| drop(block.index().resources.values_of(&key.to_string())));
    core.caches.trim();
    assert!(block.memory_bytes() > before);
    assert_eq!(observed.of_cache("bytes", "blocks"), Some(block.memory_bytes() as u64));
    assert_eq!(observed.engine.memory().reserved(), 0, "the block has stayed in the cache");
}

#[tokio::test]
async fn flushed_spans_stay_only_for_the_plans_of_other_processes() {
    let tenant = TenantId::single();
    // Whether the spans were listed, the size of the cache, and the seconds for which they stay.
    for (is_listed, memory_source_bytes, expected) in
        [(false, MIB, 0), (true, 1, 1), (true, MIB, 299)]
    {
        let world = Engines::new().await;
        let settings = EngineSettings { memory_source_bytes, ..EngineSettings::default() };
        let engine = Observed::new(&world, settings).engine;
        let chunk = Arc::downgrade(&world.live.live(&tenant)[0].set.chunks[0]);
        engine
            .sources_for(&tenant, vec![BlockNeed::around(None)], Evaluated::Traces)
            .await
            .unwrap();
        if is_listed {
            engine.list_live(&tenant);
        }
        world.live.replace(Vec::new());
        let stays = |_: &u32| {
            engine.core.caches.live_spans.tidy(&*world.live, Duration::from_secs(1));
            chunk.strong_count() > 0
        };
        assert_eq!((0..1000).take_while(stays).count(), expected);
    }
}

#[tokio::test]
async fn listed_versions_outlive_their_eviction_and_their_flush() {
    let (tenant, block) = (TenantId::single(), BlockId::random());
    for is_erased in [false, true] {
        let world = Engines::new().await;
        // No ordered version fits.
        let settings =
            EngineSettings { memory_source_bytes: 32 << 10, ..EngineSettings::default() };
        let engine = Observed::new(&world, settings).engine;
        let mut builder = SpanBuilder::default();
        let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
        for trace in 1..=4_u8 {
            builder.finish_span(
                resource,
                scope,
                &SpanFields { trace_id: [trace; 16], ..SpanFields::default() },
            );
            world.live.replace(vec![skein_testkit::sources::head_block(block, builder.snapshot())]);
            engine.list_live(&tenant);
        }
        world.live.replace(Vec::new());
        let pass = |seconds| {
            engine.core.caches.live_spans.tidy(&*world.live, Duration::from_secs(seconds))
        };
        let spans = |version| engine.live_outline(&tenant, block, version).ok().map(|it| it.spans);
        pass(25);
        assert_eq!([2, 1, 4, 3, 5].map(spans), [Some(2), Some(1), Some(4), Some(3), None]);
        if is_erased {
            engine.forget(&tenant);
        } else {
            pass(5);
        }
        assert_eq!([1, 4].map(spans), [None; 2]);
    }
}

#[tokio::test]
async fn an_abandoned_lease_pins_spans_only_until_it_expires_or_they_are_erased() {
    let tenant = TenantId::single();
    for end in ["expiry", "erasure", "early release"] {
        let world = Engines::new().await;
        let settings = EngineSettings { memory_source_bytes: 0, ..EngineSettings::default() };
        let engine = Observed::new(&world, settings).engine;
        let live = world.live.live(&tenant).remove(0);
        let chunk = Arc::downgrade(&live.set.chunks[0]);
        if end == "early release" {
            engine.release_live(&tenant, "a");
        }
        engine.lease_live(&tenant, live.block, live.set.version, None, "a").unwrap();
        drop(live);
        world.live.replace(Vec::new());
        let pass = || engine.core.caches.live_spans.tidy(&*world.live, Duration::from_secs(300));
        pass();
        assert_eq!(chunk.strong_count() == 0, end == "early release");
        if end == "erasure" {
            engine.forget(&tenant);
        } else {
            pass();
        }
        assert_eq!(chunk.strong_count(), 0, "{end}");
    }
}
