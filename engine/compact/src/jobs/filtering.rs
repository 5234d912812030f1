//! Copies a block without some of its traces.

use std::sync::Arc;

use object_store::ObjectStore;
use skein_base::error::Result;
use skein_blocks::open_block::OpenBlock;
use skein_catalog::{BlockMeta, ranges::Ranges};
use skein_source::SourceRef;
use skein_spans::{BlockId, builder::SpanBuilder};

use super::{loading::read_rows, reading::groups_with};
use crate::merger::{span_bytes, write_spans};

/// Writes the block `id`, which replaces `original` and lacks the ascending `traces`. Does not write its
/// meta. Cost: the block is in memory. Errors: those of the store, `Data`.
pub(crate) async fn copy_without(
    store: &Arc<dyn ObjectStore>,
    original: &Arc<BlockMeta>,
    traces: &[u128],
    id: BlockId,
) -> Result<BlockMeta> {
    let block = OpenBlock::open(store.clone(), original.clone()).await?;
    let others = block.index().traces.all().filter(|(id, _)| traces.binary_search(id).is_err());
    let rows: Ranges = others.map(|(_, rows)| rows.start as u64..rows.end as u64).collect();
    let (bytes, mut builder) = (span_bytes(&block), SpanBuilder::default());
    let version = block.index().version();
    let source: SourceRef = Arc::new(block);
    for group in groups_with(0, &source, &rows) {
        let batch = read_rows(group).await?;
        builder.append_batch(&batch, source.schema(), source.resources(), source.scopes())?;
    }
    let written =
        write_spans(&**store, &original.tenant, id, builder, Some(bytes), version).await?;
    Ok(BlockMeta {
        created_unix_nano: original.created_unix_nano,
        compaction_level: original.compaction_level,
        replication_factor: 1,
        replaces: vec![original.id],
        wal: original.wal.clone(),
        downsampled: original.downsampled,
        ..written
    })
}
