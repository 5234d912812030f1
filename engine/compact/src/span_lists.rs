//! Small blocks for tests, and a merger for them. The data of such a block is a JSON list of span
//! numbers. Blocks that count as those of Grafana Tempo are divided into parts of [`PART_SPANS`]
//! spans.

#![allow(clippy::unwrap_used)]
use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use async_trait::async_trait;
use object_store::{ObjectStore, ObjectStoreExt};
use parking_lot::Mutex;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    BlockMeta, Catalog,
    examples::{block, tenant},
    meta::{DATA_NAME, write_meta},
    tempo::{TempoFormat, TempoVersion},
};
use skein_spans::BlockId;

use super::{Merger, parts::write_list};

/// The number of spans in each part of a divided block.
pub(super) const PART_SPANS: usize = 2;

/// Writes the union of the inputs' spans.
pub(super) struct ListMerger {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) calls: AtomicUsize,
    /// Inputs that cannot be merged.
    pub(super) damaged: Mutex<HashSet<BlockId>>,
    pub(super) hangs: bool,
}

impl ListMerger {
    pub(super) fn new(store: Arc<dyn ObjectStore>, hangs: bool) -> Self {
        Self { store, calls: AtomicUsize::new(0), damaged: Mutex::default(), hangs }
    }
}

#[async_trait]
impl Merger for ListMerger {
    async fn merge_into(
        &self,
        tenant: &TenantId,
        output: BlockId,
        inputs: &[Arc<BlockMeta>],
    ) -> Result<BlockMeta> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        if self.hangs {
            std::future::pending::<()>().await;
        }
        if inputs.iter().any(|input| self.damaged.lock().contains(&input.id)) {
            return Err(Error::data("damaged"));
        }
        let mut spans = Vec::new();
        for input in inputs {
            spans.extend(read_spans(&*self.store, input).await?);
        }
        spans.sort();
        spans.dedup();
        let mut meta = block(0, 0, 0);
        (meta.id, meta.tenant) = (output, tenant.clone());
        meta.min_start_unix_nano =
            inputs.iter().map(|input| input.min_start_unix_nano).min().unwrap();
        meta.max_end_unix_nano = inputs.iter().map(|input| input.max_end_unix_nano).max().unwrap();
        if inputs[0].tempo.is_none() {
            return self.put(meta, &spans).await;
        }
        let mut parts = Vec::new();
        for spans in spans.chunks(PART_SPANS) {
            parts.push(self.put(BlockMeta { id: BlockId::random(), ..meta.clone() }, spans).await?);
        }
        write_list(&*self.store, output, &inputs[0], parts).await
    }
}

impl ListMerger {
    async fn put(&self, mut meta: BlockMeta, spans: &[u32]) -> Result<BlockMeta> {
        meta.total_spans = spans.len() as u64;
        let data = serde_json::to_vec(spans).unwrap();
        self.store.put(&meta.object_path(DATA_NAME), data.into()).await?;
        Ok(meta)
    }
}

/// Makes a block count as one of Grafana Tempo.
pub(super) fn of_tempo(meta: BlockMeta) -> BlockMeta {
    let format = TempoFormat { version: TempoVersion::V4, dedicated_columns: Vec::new() };
    BlockMeta { tempo: Some(Arc::new(format)), ..meta }
}

pub(super) async fn read_spans(store: &dyn ObjectStore, block: &BlockMeta) -> Result<Vec<u32>> {
    let bytes = store.get(&block.object_path(DATA_NAME)).await?.bytes().await?;
    Ok(serde_json::from_slice(&bytes).unwrap())
}

pub(super) async fn write_block(
    store: &dyn ObjectStore,
    mut meta: BlockMeta,
    spans: &[u32],
) -> BlockMeta {
    meta.total_spans = spans.len() as u64;
    store
        .put(&meta.object_path(DATA_NAME), serde_json::to_vec(spans).unwrap().into())
        .await
        .unwrap();
    write_meta(store, &meta).await.unwrap();
    meta
}

/// Returns all spans that a query would see. A span may occur several times.
pub(super) async fn visible_spans(store: &dyn ObjectStore, catalog: &Catalog) -> Vec<u32> {
    let mut spans = Vec::new();
    for block in catalog.snapshot(&tenant()).blocklist.live() {
        spans.extend(read_spans(store, block).await.unwrap());
    }
    spans.sort();
    spans
}
