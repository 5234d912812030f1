//! The bytes that stay in the store, by column and by structure. Replaced blocks and segments do not
//! count: they are deleted after an hour.

use std::{collections::BTreeMap, sync::Arc};

use object_store::{ObjectStore, ObjectStoreExt};
use parquet::file::metadata::ParquetMetaDataReader;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    BlockMeta, Catalog,
    manifest::{IndexSegment, Manifest},
    meta::{DATA_NAME, INDEX_NAME, bloom_name},
    segment::{Blocks, IndexSegments, segment_path},
};
use skein_summary::tables::{SpanDirectory, TableDirectory};

/// The sizes of a tenant's indexed blocks and segments.
#[derive(Debug, Default)]
pub(crate) struct Stored {
    pub(crate) blocks: usize,
    pub(crate) parts: BTreeMap<String, u64>,
}

impl Stored {
    /// Errors: those of the store, `Data`.
    pub(crate) async fn of(
        store: &Arc<dyn ObjectStore>,
        catalog: &Catalog,
        tenant: &TenantId,
    ) -> Result<Self> {
        let manifest = Manifest::read(&**store, tenant).await?;
        let (manifest, _) = manifest.ok_or_else(|| Error::internal("no block was indexed"))?;
        let (mut stored, segments) = (Self::default(), catalog.segments(store));
        for segment in &manifest.segments {
            let bytes = store.head(&segment_path(tenant, segment.id)).await?.size;
            stored.add_segment(&segments, tenant, segment, bytes).await?;
            let blocks: Arc<Blocks> = segments.section(tenant, segment, segment.blocks).await?;
            for block in blocks.blocks.iter().filter(|it| !segment.dropped.contains(it.serial)) {
                stored.add_block(&**store, &block.meta).await?;
            }
        }
        Ok(stored)
    }

    fn add(&mut self, part: &str, bytes: u64) {
        *self.parts.entry(part.to_owned()).or_default() += bytes;
    }

    async fn add_block(&mut self, store: &dyn ObjectStore, meta: &BlockMeta) -> Result<()> {
        self.blocks += 1;
        self.add("block: index", store.head(&meta.object_path(INDEX_NAME)).await?.size);
        for shard in 0..meta.bloom_shards {
            self.add("block: bloom", store.head(&meta.object_path(&bloom_name(shard))).await?.size);
        }
        let data = store.get(&meta.object_path(DATA_NAME)).await?.bytes().await?;
        let footer = ParquetMetaDataReader::new().parse_and_finish(&data)?;
        for chunk in footer.row_groups().iter().flat_map(|group| group.columns()) {
            self.add(&chunk.column_path().parts()[0], chunk.compressed_size() as u64);
            self.add("block: value filters", chunk.bloom_filter_length().unwrap_or(0) as u64);
        }
        self.add("block: footer", meta.footer_bytes.into());
        Ok(())
    }

    async fn add_segment(
        &mut self,
        segments: &IndexSegments,
        tenant: &TenantId,
        segment: &IndexSegment,
        bytes: u64,
    ) -> Result<()> {
        let mut parts = vec![
            ("segment: trace postings", segment.traces.iter().map(|it| it.postings.bytes).sum()),
            ("segment: value postings", segment.values.as_ref().map_or(0, |it| it.bytes)),
        ];
        if let Some(section) = segment.table_directory() {
            let tables: Arc<TableDirectory> = segments.section(tenant, segment, section).await?;
            let sections = tables.chunks.iter().flat_map(|chunk| &chunk.parts);
            parts.push(("segment: rollup tables", sections.map(|it| it.bytes).sum()));
        }
        if let Some(section) = segment.tables.as_ref().and_then(|it| it.spans?.directory) {
            let table: Arc<SpanDirectory> = segments.section(tenant, segment, section).await?;
            let batches = table.0.iter().map(|batch| batch.body.bytes + batch.head.bytes);
            parts.push(("segment: span table", batches.sum()));
        }
        self.add("segment: other sections", bytes - parts.iter().map(|it| it.1).sum::<u64>());
        parts.into_iter().for_each(|(part, bytes)| self.add(part, bytes));
        Ok(())
    }
}
