//! A block without spans has no row group. It changes no answer, and can be merged like any other.

use skein_catalog::meta::{INDEX_NAME, bloom_name};
use skein_compact::BlockMerger;

use super::*;

/// The values of `bytes_per_wait` for a local disk and for a bucket.
const STORES: [usize; 2] = [0, 4 << 20];

impl Engines {
    async fn add_empty_block(&self) -> Arc<BlockMeta> {
        Arc::new(self.add_to_catalog(BlockId::random(), SpanBuilder::default().snapshot()).await)
    }

    /// Runs queries of every kind on a new engine, and then returns all traces.
    async fn traces_after_all_queries(&self, bytes_per_wait: usize) -> String {
        let settings = EngineSettings { bytes_per_wait, ..EngineSettings::default() };
        let engine =
            Engine::new(self.store.clone(), self.catalog.clone(), self.live.clone(), settings);
        for ask in ASKS {
            ask.of(&engine).await.unwrap_or_else(|error| panic!("{ask:?}: {error}"));
        }
        let tenant = TenantId::single();
        engine.prepare(&tenant, "SELECT * FROM spans").await.unwrap();
        let request =
            SearchRequest { query: "{ }".into(), limit: 99, spans_per_spanset: 3, window: None };
        let found = engine.search(&tenant, request, None).await.unwrap();
        assert_eq!(found.traces.len() as u64, TRACES);
        format!("{:?}", found.traces)
    }
}

#[tokio::test]
async fn a_block_without_spans_fails_no_query() {
    for bytes_per_wait in STORES {
        let world = Engines::new().await;
        let expected = world.traces_after_all_queries(bytes_per_wait).await;
        world.add_empty_block().await;
        assert_eq!(world.traces_after_all_queries(bytes_per_wait).await, expected);
        assert_eq!(world.catalog.unreadable(), []);
    }
}

#[tokio::test]
async fn a_block_without_spans_is_merged_alone_and_with_others() {
    let (world, tenant) = (Engines::new().await, TenantId::single());
    let full = world.catalog.snapshot(&tenant).blocklist.live()[0].clone();
    let (empty, merger) = (world.add_empty_block().await, BlockMerger::new(world.store.clone()));
    for (spans, inputs) in [(0, vec![empty.clone()]), (full.total_spans, vec![empty, full])] {
        let merged = merger.merge_into(&tenant, BlockId::random(), &inputs).await.unwrap();
        let block = OpenBlock::open(world.store.clone(), Arc::new(merged)).await.unwrap();
        let rows = block.index().row_groups.iter().map(|group| u64::from(group.rows));
        assert_eq!(rows.sum::<u64>(), spans);
    }
}

#[tokio::test]
async fn lost_or_corrupt_objects_matter_only_if_their_block_has_spans() {
    let (tenant, bloom) = (TenantId::single(), bloom_name(0));
    let objects = [&[DATA_NAME][..], &[INDEX_NAME], &[DATA_NAME, INDEX_NAME, &bloom]];
    for (names, is_lost) in objects.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let world = Engines::new().await;
        let damage = async |block: &BlockMeta| {
            for path in names.iter().map(|name| block.object_path(name)) {
                if is_lost {
                    world.store.delete(&path).await.unwrap();
                } else {
                    world.store.put(&path, "corrupt".into()).await.unwrap();
                }
            }
        };
        let full = world.catalog.snapshot(&tenant).blocklist.live()[0].clone();
        let expected = world.traces_after_all_queries(0).await;
        let empty = world.add_empty_block().await;
        damage(&empty).await;
        for bytes_per_wait in STORES {
            assert_eq!(world.traces_after_all_queries(bytes_per_wait).await, expected, "{names:?}");
        }
        assert_eq!(world.catalog.unreadable(), []);

        let (merger, inputs) = (BlockMerger::new(world.store.clone()), [empty, full.clone()]);
        let merged = merger.merge_into(&tenant, BlockId::random(), &inputs).await.unwrap();
        assert_eq!(merged.total_spans, full.total_spans);

        damage(&full).await;
        assert!(OpenBlock::open(world.store.clone(), full.clone()).await.unwrap_err().is_damage());
        assert!(
            OpenBlock::open_in_memory(world.store.clone(), full).await.unwrap_err().is_damage()
        );
    }
}
