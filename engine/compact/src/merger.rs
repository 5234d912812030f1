//! Writes new blocks from the spans of others, and drops repeated spans. An indexing job writes its patches
//! with [`write_spans`]. [`BlockMerger`] rewrites whole blocks; a large block of Grafana Tempo
//! becomes several.

use std::sync::Arc;

use object_store::ObjectStore;
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_blocks::{
    native::{put::put_block, writer::write_block},
    open_block::OpenBlock,
    tempo::slices::TempoSlices,
};
use skein_catalog::{
    Attempt, Catalog, WalRange,
    meta::{BlockMeta, delete_unfinished, unpacked_bytes, unpacked_table_bytes},
};
use skein_spans::{BlockId, builder::SpanBuilder, gather::OrderedSpans, schema::ColumnPolicy};

use super::{CompactionSettings, jobs::computed, memory, parts::write_list};

/// Merges blocks in memory. Cost: all spans of the written block are in memory as columns, some 150
/// to 400 bytes per span.
#[derive(Debug)]
pub struct BlockMerger {
    store: Arc<dyn ObjectStore>,
    spans_max: u64,
    memory_bytes: u64,
    catalog: Option<Arc<Catalog>>,
}

impl BlockMerger {
    /// Makes a merger for the blocks in `store`.
    pub fn new(store: Arc<dyn ObjectStore>) -> Self {
        let spans_max = CompactionSettings::default().max_compaction_spans;
        Self { store, spans_max, memory_bytes: u64::MAX, catalog: None }
    }

    /// Records corrupt blocks in `catalog`.
    pub fn reporting_to(self, catalog: Arc<Catalog>) -> Self {
        Self { catalog: Some(catalog), ..self }
    }

    /// Records that `input` is corrupt, if this is why it could not be merged.
    fn report(&self, input: &BlockMeta, error: &Error) {
        if error.kind() == ErrorKind::Data
            && let Some(catalog) = &self.catalog
        {
            let reason = error.to_string();
            catalog.add_unreadable(&input.tenant, input.id, Attempt::Merge, reason);
        }
    }

    /// Divides blocks of Grafana Tempo that have more than `spans_max` spans.
    pub fn dividing_above(self, spans_max: u64) -> Self {
        Self { spans_max, ..self }
    }

    /// Divides blocks of Grafana Tempo so that each part fits into this memory.
    pub fn within(self, memory_bytes: u64) -> Self {
        Self { memory_bytes, ..self }
    }

    /// Opens a block of Grafana Tempo. Returns its slices, and the most spans of a part.
    async fn slices(&self, input: &Arc<BlockMeta>) -> Result<(TempoSlices, u64)> {
        let open = |spans_max| TempoSlices::open(self.store.clone(), input.clone(), spans_max);
        let slices = open(self.spans_max).await?;
        let spans = slices.spans().sum();
        let fitting = memory::spans_of_tempo(self.memory_bytes, spans, slices.unpacked_bytes());
        if fitting >= self.spans_max.min(spans) {
            return Ok((slices, self.spans_max));
        }
        Ok((open(fitting).await?, fitting))
    }

    /// Writes the spans of a block of Grafana Tempo as several blocks without metas. `ids` gets the
    /// id of each that was written, so that the caller can delete them after a failure.
    async fn write_parts(
        &self,
        input: &BlockMeta,
        slices: &TempoSlices,
        spans_max: u64,
        ids: &mut Vec<BlockId>,
    ) -> Result<Vec<BlockMeta>> {
        let (mut parts, mut builder) = (Vec::new(), SpanBuilder::default());
        let all: u64 = slices.spans().sum();
        let mut done = 0;
        for (number, spans) in slices.spans().enumerate() {
            if !builder.is_empty() && builder.len() as u64 + spans > spans_max {
                parts.push(self.write_part(input, &mut builder, ids).await?);
                tracing::info!(tenant = %input.tenant, block = %input.id, parts = parts.len(), percent = 100 * done / all.max(1), "rewriting a large Tempo block");
            }
            let block = OpenBlock::Tempo(slices.read(number).await?);
            append(&mut builder, &block).await?;
            done += spans;
        }
        if !builder.is_empty() {
            parts.push(self.write_part(input, &mut builder, ids).await?);
        }
        Ok(parts)
    }

    async fn write_part(
        &self,
        input: &BlockMeta,
        builder: &mut SpanBuilder,
        ids: &mut Vec<BlockId>,
    ) -> Result<BlockMeta> {
        let id = BlockId::random();
        let part =
            write_spans(&*self.store, &input.tenant, id, std::mem::take(builder), None).await?;
        ids.push(id);
        Ok(part)
    }

    /// Rewrites a block of Grafana Tempo as several blocks, and returns the meta that lists them.
    async fn divide(
        &self,
        output: BlockId,
        input: &Arc<BlockMeta>,
        slices: &TempoSlices,
        spans_max: u64,
    ) -> Result<BlockMeta> {
        let mut ids = Vec::new();
        let error = match self.write_parts(input, slices, spans_max, &mut ids).await {
            Ok(parts) => return write_list(&*self.store, output, input, parts).await,
            Err(error) => error,
        };
        for id in ids {
            discard(&*self.store, &input.tenant, id).await;
        }
        Err(error)
    }

    /// Does the same as [`Self::merge_into`] with a random id.
    pub async fn merge(&self, tenant: &TenantId, inputs: &[Arc<BlockMeta>]) -> Result<BlockMeta> {
        self.merge_into(tenant, BlockId::random(), inputs).await
    }

    /// Writes a block with the id `output` and the spans of all `inputs`, each once, but not its
    /// `meta.json`. Returns the meta without the fields that follow from the inputs. If a block of
    /// Tempo is divided, its parts have their metas, and `output` only lists them. Dropping the
    /// future stops the work. Errors: those of the store, `Data`.
    pub async fn merge_into(
        &self,
        tenant: &TenantId,
        output: BlockId,
        inputs: &[Arc<BlockMeta>],
    ) -> Result<BlockMeta> {
        if let [input] = inputs
            && input.tempo.is_some()
        {
            let opened = self.slices(input).await;
            let (slices, spans_max) = opened.inspect_err(|error| self.report(input, error))?;
            if slices.spans().sum::<u64>() > spans_max {
                let divided = self.divide(output, input, &slices, spans_max).await;
                return divided.inspect_err(|error| self.report(input, error));
            }
        }
        let (mut builder, mut bytes) = (SpanBuilder::default(), 0);
        for input in inputs {
            let block = OpenBlock::open(self.store.clone(), input.clone()).await;
            let block = block.inspect_err(|error| self.report(input, error))?;
            bytes += span_bytes(&block);
            let appended = append(&mut builder, &block).await;
            appended.inspect_err(|error| self.report(input, error))?;
        }
        write_spans(&*self.store, tenant, output, builder, Some(bytes)).await
    }
}

/// Encodes the spans of `builder` and writes them as a block, each once, without its meta.
/// `span_bytes` is their size as they were received, if it is known. The builder knows only
/// their size as columns, in which repeated texts count once.
pub(super) async fn write_spans(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
    mut builder: SpanBuilder,
    span_bytes: Option<u64>,
) -> Result<BlockMeta> {
    let (objects, unpacked) = computed(move || {
        let set = builder.snapshot();
        drop(builder);
        let shared = unpacked_table_bytes(&set.resources) + unpacked_table_bytes(&set.scopes);
        let unpacked = span_bytes.map_or_else(|| unpacked_bytes(&set), |it| it + shared);
        // Sorting deduplicates the spans: it makes duplicates adjacent, and keeps one of them.
        // See `settle_twins` in `engine/spans/src/tree.rs`.
        let ordered = OrderedSpans::of(set, ColumnPolicy::BLOCK);
        Ok((write_block(&ordered)?, unpacked))
    })
    .await?;
    let written = put_block(store, tenant, id, objects).await;
    if written.is_err() {
        discard(store, tenant, id).await;
    }
    Ok(BlockMeta { unpacked_bytes: Some(unpacked), ..written? })
}

/// Fills in the fields that follow from the inputs. Errors: `Internal` if the merged block cannot
/// be right.
pub(super) fn complete_meta(
    tenant: &TenantId,
    mut output: BlockMeta,
    inputs: &[Arc<BlockMeta>],
) -> Result<BlockMeta> {
    let max = |value: fn(&BlockMeta) -> u64| {
        inputs.iter().map(|input| value(input)).max().unwrap_or_default()
    };
    output.compaction_level = max(|input| u64::from(input.compaction_level)) as u32 + 1;
    output.created_unix_nano = max(|input| input.created_unix_nano);
    output.replication_factor = max(|input| u64::from(input.replication_factor)) as u32;
    output.replaces = inputs.iter().map(|input| input.id).collect();
    output.wal =
        WalRange::merge(inputs.iter().flat_map(|input| input.wal.iter().cloned()).collect());
    let input_spans: u64 = inputs.iter().map(|input| input.total_spans).sum();
    if output.tenant != *tenant {
        return Err(Error::internal(format!(
            "compaction for tenant {tenant} produced a block of tenant {}",
            output.tenant
        )));
    }
    // The metas of Tempo's blocks lack the number of spans. If such a block is among the inputs,
    // the number of spans in the output may be higher than the sum.
    let is_known = inputs.iter().all(|input| input.tempo.is_none());
    if (is_known && output.total_spans > input_spans)
        || (output.total_spans == 0 && input_spans > 0)
    {
        return Err(Error::internal(format!(
            "compaction of {input_spans} spans produced a block with {}",
            output.total_spans
        )));
    }
    Ok(output)
}

/// Deletes a block that will never get a meta, since the next attempt writes a new one. Retention
/// would delete it only after a day, and repeated attempts could fill the store until then.
pub(super) async fn discard(store: &dyn ObjectStore, tenant: &TenantId, block: BlockId) {
    if let Err(error) = delete_unfinished(store, tenant, block).await {
        tracing::warn!(%tenant, %block, %error, "failed to delete an unused block");
    }
}

/// Returns the unpacked size of a block's spans, according to its meta or else to its footer.
pub(super) fn span_bytes(block: &OpenBlock) -> u64 {
    if let Some(bytes) = block.meta().unpacked_bytes {
        let index = block.index();
        let shared = unpacked_table_bytes(&index.resources) + unpacked_table_bytes(&index.scopes);
        return bytes.saturating_sub(shared);
    }
    let (columns, events) = (block.schema().columns(), block.schema().event_columns());
    let groups = 0..block.index().row_groups.len();
    groups.map(|group| block.read_bytes(group, &columns, &events, None) as u64).sum()
}

/// Adds all spans of a block to `builder`.
async fn append(builder: &mut SpanBuilder, block: &OpenBlock) -> Result<()> {
    let before = builder.len();
    let (columns, events) = (block.schema().columns(), block.schema().event_columns());
    for group in 0..block.index().row_groups.len() {
        let (batch, _) = block.read(group, &columns, &events, None).await?;
        let index = block.index();
        builder.append_batch(&batch, block.schema(), &index.resources, &index.scopes)?;
    }
    let (read, spans) = ((builder.len() - before) as u64, block.meta().total_spans);
    if read != spans {
        return Err(Error::internal(format!("read {read} spans, expected {spans}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use futures::TryStreamExt;
    use object_store::{ObjectStoreExt, memory::InMemory};
    use skein_catalog::{
        CatalogMetrics,
        meta::{DATA_NAME, META_NAME, read_meta},
    };

    use super::*;

    /// Returns a store with a block that a Tempo wrote: 26,751 spans in one row group.
    async fn stored() -> (Arc<InMemory>, Arc<BlockMeta>) {
        const ID: &str = "9f68515c-280f-48cb-b24f-431b115b7bc0";
        let folder =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/tempo-blocks/vParquet4");
        let (store, tenant) = (Arc::new(InMemory::new()), TenantId::parse("shellci").unwrap());
        for name in [DATA_NAME, META_NAME] {
            let path = format!("shellci/{ID}/{name}");
            let bytes = std::fs::read(format!("{folder}/{path}")).unwrap();
            store.put(&path.into(), bytes.into()).await.unwrap();
        }
        let meta = read_meta(&*store, &tenant, BlockId::parse(ID).unwrap()).await.unwrap();
        (store, Arc::new(meta))
    }

    /// Returns the number of spans of each trace.
    async fn traces(store: &Arc<InMemory>, meta: BlockMeta) -> BTreeMap<u128, usize> {
        let block = OpenBlock::open(store.clone(), Arc::new(meta)).await.unwrap();
        let traces = &block.index().traces;
        traces.ids().iter().map(|&id| (id, traces.rows_of(id).unwrap().len())).collect()
    }

    #[tokio::test]
    async fn a_large_block_of_tempo_is_divided_between_traces() {
        let (store, input) = stored().await;
        let inputs = [input.clone()];
        let merger = BlockMerger::new(store.clone());
        let whole = merger.merge(&input.tenant, &inputs).await.unwrap();
        assert!(whole.parts.is_empty() && whole.total_spans == 26_751);

        let divided = merger.dividing_above(5_000).merge(&input.tenant, &inputs).await.unwrap();
        assert_eq!((divided.total_spans, divided.total_traces), (26_751, input.total_traces));
        assert!(divided.parts.len() > 5, "{:?}", divided.parts);
        let mut found = BTreeMap::new();
        for id in divided.parts {
            let part = read_meta(&*store, &input.tenant, id).await.unwrap();
            assert_eq!((part.part_of, &part.replaces), (Some(divided.id), &vec![input.id]));
            for (trace, spans) in traces(&store, part).await {
                assert_eq!(found.insert(trace, spans), None, "a trace is in one part");
            }
        }
        assert_eq!(found, traces(&store, whole).await);
    }

    #[tokio::test]
    async fn damage_leaves_the_old_block_and_nothing_else() {
        let (store, input) = stored().await;
        let path = input.object_path(DATA_NAME);
        let mut data = store.get(&path).await.unwrap().bytes().await.unwrap().to_vec();
        // The texts of span attributes lie here.
        let place = data.len() * 3 / 4;
        data[place..place + 64].fill(0xA5);
        store.put(&path, data.into()).await.unwrap();
        let catalog = Catalog::new(CatalogMetrics::new(&prometheus::Registry::new()).unwrap());
        let catalog = Arc::new(catalog);
        let merger = BlockMerger::new(store.clone()).dividing_above(1_000);
        let merger = merger.reporting_to(catalog.clone());
        let error = merger.merge(&input.tenant, std::slice::from_ref(&input)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Data, "{error}");
        assert!(error.to_string().contains(&input.id.to_string()), "{error}");
        let found = catalog.unreadable();
        assert_eq!(found, [(input.tenant.clone(), input.id, error.to_string())]);
        let objects: Vec<_> = store.list(None).try_collect().await.unwrap();
        assert_eq!(objects.len(), 2, "{objects:?}");
    }

    #[tokio::test]
    async fn little_memory_makes_small_parts() {
        let (store, input) = stored().await;
        let merger = BlockMerger::new(store.clone()).within(4 << 20);
        let divided = merger.merge(&input.tenant, std::slice::from_ref(&input)).await.unwrap();
        assert!(divided.parts.len() > 2 && divided.total_spans == 26_751, "{divided:?}");
        for id in divided.parts {
            let part = read_meta(&*store, &input.tenant, id).await.unwrap();
            assert!(part.unpacked_bytes.is_some());
        }
    }
}
