//! A tenant's blocks in memory, with a catalog and a test clock. A suite adds the component that it
//! tests, such as an engine or a scheduler.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt, memory::InMemory};
use prost::Message;
use skein_base::{
    clock::{Clock, SystemClock, TestClock},
    tenant::TenantId,
};
use skein_blocks::native::{put::put_block, writer::write_block};
use skein_catalog::{
    BlockMeta, Catalog, CatalogMetrics,
    manifest::{Manifest, manifest_path},
    markers::write_marker,
    meta::write_meta,
};
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;
use skein_spans::{
    BlockId, builder::SpanBuilder, gather::OrderedSpans, otlp::decode::decode,
    schema::ColumnPolicy, set::SpanSet,
};

const DAY_NANOS: u64 = 24 * 3_600 * 1_000_000_000;

/// Returns a catalog without blocks.
pub fn new_catalog() -> Arc<Catalog> {
    Arc::new(Catalog::new(CatalogMetrics::new(&prometheus::Registry::new()).unwrap()))
}

/// Returns the spans of `requests` as an ingester holds them.
pub fn decoded(requests: &[ExportTraceServiceRequest]) -> SpanSet {
    let mut builder = SpanBuilder::default();
    for request in requests {
        decode(&request.encode_to_vec(), &mut builder).unwrap();
    }
    builder.snapshot()
}

/// Writes the objects of a block, without its marker and its `meta.json`.
pub async fn put_spans(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
    set: SpanSet,
) -> BlockMeta {
    let objects = write_block(&OrderedSpans::of(set, ColumnPolicy::BLOCK)).unwrap();
    put_block(store, tenant, id, objects).await.unwrap()
}

/// The surroundings of a component under test. Clones share them.
#[derive(Clone)]
pub struct World {
    pub store: Arc<InMemory>,
    pub catalog: Arc<Catalog>,
    pub clock: Arc<TestClock>,
    pub tenant: TenantId,
}

impl Default for World {
    /// Begins at the next midnight, because the store dates its objects by the real time.
    fn default() -> Self {
        Self::at((SystemClock.now_unix_nano() / DAY_NANOS + 1) * DAY_NANOS)
    }
}

impl World {
    /// Returns an empty world whose clock stands at `unix_nano`.
    pub fn at(unix_nano: u64) -> Self {
        let clock = Arc::new(TestClock::new(unix_nano));
        Self { store: Arc::default(), catalog: new_catalog(), clock, tenant: TenantId::single() }
    }

    /// Returns an independent copy of the store and the clock, with an empty catalog.
    pub fn fork(&self) -> Self {
        let (store, tenant) = (Arc::new(self.store.fork()), self.tenant.clone());
        Self { store, tenant, ..Self::at(self.now()) }
    }

    pub fn now(&self) -> u64 {
        self.clock.now_unix_nano()
    }

    /// Returns the store with the type that the product takes.
    pub fn object_store(&self) -> Arc<dyn ObjectStore> {
        self.store.clone()
    }

    /// Writes a block that arrives now, without its marker and its `meta.json`.
    pub async fn put_unfinished(&self, set: SpanSet) -> BlockMeta {
        let meta = put_spans(&*self.store, &self.tenant, BlockId::random(), set).await;
        BlockMeta { created_unix_nano: self.now(), ..meta }
    }

    /// Writes a block as an ingester of another process does. The catalog does not know it yet.
    pub async fn write(&self, requests: &[ExportTraceServiceRequest]) -> BlockMeta {
        let meta = self.put_unfinished(decoded(requests)).await;
        write_marker(&*self.store, &self.tenant, meta.id).await.unwrap();
        write_meta(&*self.store, &meta).await.unwrap();
        meta
    }

    /// Writes a block that only the catalog knows.
    pub async fn add_to_catalog(&self, id: BlockId, set: SpanSet) -> BlockMeta {
        let meta = put_spans(&*self.store, &self.tenant, id, set).await;
        self.catalog.add_block(meta.clone());
        meta
    }

    /// Returns the manifest in the store, or None if there is none.
    pub async fn stored_manifest(&self) -> Option<Manifest> {
        Manifest::read(&*self.store, &self.tenant).await.unwrap().map(|(manifest, _)| manifest)
    }

    pub async fn put_manifest(&self, manifest: &Manifest) {
        let bytes = manifest.to_bytes().unwrap();
        self.store.put(&manifest_path(&self.tenant), bytes.into()).await.unwrap();
    }

    /// Returns the objects whose paths contain `part`.
    pub async fn objects(&self, part: &str) -> BTreeMap<String, Bytes> {
        let mut found = BTreeMap::new();
        for object in self.store.list(None).try_collect::<Vec<_>>().await.unwrap() {
            if object.location.as_ref().contains(part) {
                let bytes = self.store.get(&object.location).await.unwrap().bytes().await.unwrap();
                found.insert(object.location.to_string(), bytes);
            }
        }
        found
    }

    /// Returns the number of objects whose paths contain `part`.
    pub async fn count(&self, part: &str) -> usize {
        let objects: Vec<_> = self.store.list(None).try_collect().await.unwrap();
        objects.iter().filter(|object| object.location.as_ref().contains(part)).count()
    }
}
