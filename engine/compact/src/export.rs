//! Writes blocks for a Grafana Tempo, so that traces can go back to one.

use std::{collections::HashSet, ops::Range, sync::Arc};

use arrow::record_batch::RecordBatch;
use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt, memory::InMemory};
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
    tenant::TenantId,
};
use skein_blocks::{
    native::{
        put::put_block,
        writer::{rows_of, write_block},
    },
    open_block::OpenBlock,
    tempo::writer::{TempoObjects, TempoWriter},
};
use skein_catalog::{
    BlockMeta, TenantBlocks,
    hidden::HiddenTraces,
    meta::{
        COMPACTED_META_NAME, DATA_NAME, INDEX_NAME, META_NAME, block_path, bloom_name, write_meta,
    },
    ranges::Ranges,
};
use skein_spans::{
    BlockId, TraceId,
    gather::OrderedSpans,
    otlp::{
        reader::SpanReader,
        trace::{TraceColumns, TraceSpans},
    },
    schema::ColumnPolicy,
    set::SpanSet,
};

use crate::jobs::computed;

/// Tempo sorts traces by id, so those that follow each other lie in all row groups. They are read in
/// passes of about this many spans or bytes of large values, which bounds the memory.
const PASS_SPANS: usize = 65_536;
const PASS_LARGE_BYTES: u64 = 32 << 20;

/// Each pass fetches and unpacks most pages of the block, so in a large block a pass has at least one
/// in this many of its spans or large values.
const PASS_SHARE_ONE_IN: u64 = 16;

/// A trace and its rows in a block.
type TraceRows = (u128, Range<usize>);

/// Writes the spans of one tenant to a store, in the format vParquet4. This format has no weights, so
/// each span of a downsampled block counts once there.
#[derive(Debug)]
pub struct Export<'a> {
    target: &'a dyn ObjectStore,
    replication_factor: u32,
    /// The traces that open deletions hide.
    left_out: HashSet<u128>,
}

impl<'a> Export<'a> {
    /// Makes an export for the tenant of `view`. `replication_factor` is that of the new metas.
    /// Errors: `Data` if a deletion is corrupt, since its traces could not be left out.
    pub fn new(
        view: &TenantBlocks,
        target: &'a dyn ObjectStore,
        replication_factor: u32,
    ) -> Result<Self> {
        if let Some(id) = view.corrupt_deletions.first() {
            return Err(Error::data(format!(
                "deletion request {id} is corrupt, so an export could include deleted traces; \
                 restore or remove it in @deletions/"
            )));
        }
        view.check_erasures()?;
        if let Some(id) = view.corrupt_metas.iter().find(|&&id| !view.knows(id)) {
            return Err(Error::data(format!(
                "the meta.json of block {id} is corrupt or unreadable, so an export would lack its \
                 spans; restore it, or move the block's directory out of the store"
            )));
        }
        let left_out = HiddenTraces::of_intact(view).lists().flatten().copied().collect();
        Ok(Self { target, replication_factor, left_out })
    }

    /// Writes the spans of a block under the same id, without the traces in its `hidden` rows, which
    /// patches have. A block that a Tempo wrote is copied as it is, unless it has a trace that a
    /// deletion hides. Returns the meta of the written block, or None if no span is left. Cost: the
    /// new file is in memory, and the columns of one pass. Errors: those of the stores, and `Data`.
    pub async fn block(
        &self,
        store: &Arc<dyn ObjectStore>,
        block: &Arc<BlockMeta>,
        hidden: &Ranges,
    ) -> Result<Option<BlockMeta>> {
        if block.tempo.is_some() && self.left_out.is_empty() {
            return self.copy(&**store, block).await;
        }
        let open = OpenBlock::open(store.clone(), block.clone()).await?;
        let traces = &open.index().traces;
        let mut visible: Vec<TraceRows> = traces.all().collect();
        visible.retain(|(id, rows)| {
            !self.left_out.contains(id) && !hidden.contains(rows.start as u64)
        });
        if block.tempo.is_some() && visible.len() == traces.ids().len() {
            return self.copy(&**store, block).await;
        }
        if visible.is_empty() {
            return Ok(None);
        }
        let meta = BlockMeta {
            total_traces: visible.len() as u64,
            total_spans: visible.iter().map(|(_, rows)| rows.len() as u64).sum(),
            downsampled: None,
            ..(**block).clone()
        };
        let objects = rewrite(Arc::new(open), &visible).await?;
        let meta = objects.meta(&meta, self.replication_factor);
        let blooms = objects.blooms.into_iter().enumerate();
        let blooms = blooms.map(|(shard, bytes)| (bloom_name(shard as u32), bytes));
        let all = [(DATA_NAME.to_owned(), objects.data), (INDEX_NAME.to_owned(), objects.index)];
        for (name, bytes) in all.into_iter().chain(blooms) {
            let path = meta.object_path(&name);
            let written = self.target.put(&path, bytes.into()).await;
            written.map_err(|e| Error::from(e).context(format!("writing {path}")))?;
        }
        write_meta(self.target, &meta).await?;
        Ok(Some(meta))
    }

    /// Copies all objects of a block except its metas, and then writes its meta.
    async fn copy(&self, store: &dyn ObjectStore, block: &BlockMeta) -> Result<Option<BlockMeta>> {
        let folder = block_path(&block.tenant, block.id);
        let copy = async {
            let objects: Vec<_> = store.list(Some(&folder)).try_collect().await?;
            for object in objects {
                if !matches!(object.location.filename(), Some(META_NAME | COMPACTED_META_NAME)) {
                    let bytes = store.get(&object.location).await?.bytes().await?;
                    self.target.put(&object.location, bytes.into()).await?;
                }
            }
            Ok::<(), object_store::Error>(())
        };
        copy.await.map_err(|e| Error::from(e).context(format!("copying {folder}")))?;
        write_meta(self.target, block).await?;
        Ok(Some(block.clone()))
    }

    /// Writes spans that are in no block yet as the block `id`. Result, cost and errors: see
    /// [`block`](Self::block).
    pub async fn spans(
        &self,
        set: SpanSet,
        tenant: &TenantId,
        id: BlockId,
    ) -> Result<Option<BlockMeta>> {
        let objects =
            computed(move || write_block(&OrderedSpans::of(set, ColumnPolicy::BLOCK))).await?;
        // First write a block in Skein's own format to memory, because only such blocks can be
        // converted.
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let block = put_block(&*store, tenant, id, objects).await?;
        self.block(&store, &Arc::new(block), &Ranges::default()).await
    }
}

/// Encodes `traces` of `block`, which ascend by id.
async fn rewrite(block: Arc<OpenBlock>, mut traces: &[TraceRows]) -> Result<TempoObjects> {
    let mut writer = TempoWriter::new()?;
    while !traces.is_empty() {
        let (own, later) = traces.split_at(pass_length(&block, traces));
        traces = later;
        let pass = Pass::read(&block, own).await?;
        let block = block.clone();
        writer = computed(move || pass.write(&block, &mut writer).map(|()| writer)).await?;
    }
    computed(move || writer.finish()).await
}

/// Returns how many of `traces` the next pass has. This is at least one.
fn pass_length(block: &OpenBlock, traces: &[TraceRows]) -> usize {
    let all_spans = block.index().row_groups.last().map_or(0, |last| rows_of(last).end);
    let spans_max = PASS_SPANS.max(all_spans / PASS_SHARE_ONE_IN as usize);
    let large_bytes_max =
        PASS_LARGE_BYTES.max(block.index().large_values.bytes() / PASS_SHARE_ONE_IN);
    let mut spans = 0;
    let mut large_bytes = 0;
    let is_full = |(_, rows): &TraceRows| {
        spans += rows.len();
        large_bytes += block.index().large_values.bytes_at(rows.start);
        spans >= spans_max || large_bytes >= large_bytes_max
    };
    traces.iter().position(is_full).map_or(traces.len(), |last| last + 1)
}

/// The columns of some traces of a block.
struct Pass {
    /// One for each row group that has such traces.
    batches: Vec<RecordBatch>,
    /// Each trace with the number of its batch and its rows there, ascending by id.
    traces: Vec<(u128, usize, Range<usize>)>,
}

impl Pass {
    async fn read(block: &OpenBlock, traces: &[TraceRows]) -> Result<Self> {
        let columns = SpanReader::columns(block.schema());
        let events = block.schema().event_columns();
        let mut by_row = traces.to_vec();
        by_row.sort_unstable_by_key(|(_, rows)| rows.start);
        let mut left = by_row.as_slice();
        let mut pass = Self { batches: Vec::new(), traces: Vec::with_capacity(traces.len()) };
        for group in 0..block.index().row_groups.len() {
            let all = rows_of(&block.index().row_groups[group]);
            let (own, later) = left.split_at(left.partition_point(|(_, it)| it.start < all.end));
            left = later;
            if own.is_empty() {
                continue;
            }
            let mut ranges: Vec<Range<usize>> = Vec::new();
            let mut end = 0;
            for (id, rows) in own {
                pass.traces.push((*id, pass.batches.len(), end..end + rows.len()));
                end += rows.len();
                let rows = rows.start - all.start..rows.end - all.start;
                match ranges.last_mut() {
                    Some(last) if last.end == rows.start => last.end = rows.end,
                    _ => ranges.push(rows),
                }
            }
            pass.batches.push(block.read(group, &columns, &events, Some(&ranges)).await?.0);
        }
        pass.traces.sort_unstable_by_key(|(id, ..)| *id);
        Ok(pass)
    }

    fn write(self, block: &OpenBlock, writer: &mut TempoWriter) -> Result<()> {
        let reader = |batch: &RecordBatch| {
            SpanReader::new(batch, block.schema(), 0..batch.num_rows()).map(Arc::new)
        };
        let readers: Vec<Arc<SpanReader>> =
            self.batches.iter().map(reader).collect::<Result<_>>()?;
        for (id, at, rows) in self.traces {
            let id = TraceId(id.to_be_bytes());
            let columns = TraceColumns {
                batch: &self.batches[at],
                reader: &readers[at],
                resources: &block.index().resources,
                scopes: &block.index().scopes,
            };
            writer.add(id, &TraceSpans::of_rows(id, columns, rows, &Reservation::default())?)?;
        }
        Ok(())
    }
}
