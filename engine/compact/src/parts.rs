//! A large block of Grafana Tempo becomes several blocks, its parts. They replace it at the same
//! moment: when the meta that lists them is in the store.
//!
//! | step | state after a crash here |
//! |---|---|
//! | 1. write the objects of all parts | folders without metas |
//! | 2. write the metas of the parts | the parts do not count without a list |
//! | 3. write the list, as the last step of the merge | all parts are live, the old block is not |
//!
//! Retention deletes the leftovers: folders without metas after a day, and parts without a list
//! after the old block was deleted. See [`Blocklist`](skein_catalog::Blocklist) for the rules by
//! which parts count.

use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use skein_base::error::{Error, Result};
use skein_catalog::{BlockMeta, meta::write_meta};
use skein_spans::BlockId;

use super::merger::complete_meta;

/// The number of metas that are written at the same time.
const WRITES_AT_ONCE: usize = 8;

/// Writes the metas of `parts`, which together have all spans of `input`. Returns the meta that
/// lists them, with the id `list`. The caller passes it to [`complete_meta`] and writes it. Errors:
/// those of the store; `Data` if there are no parts.
pub(super) async fn write_list(
    store: &dyn ObjectStore,
    list: BlockId,
    input: &Arc<BlockMeta>,
    parts: Vec<BlockMeta>,
) -> Result<BlockMeta> {
    let inputs = std::slice::from_ref(input);
    let parts: Vec<BlockMeta> = parts
        .into_iter()
        .map(|part| complete_meta(&input.tenant, BlockMeta { part_of: Some(list), ..part }, inputs))
        .collect::<Result<_>>()?;
    let writing: Vec<_> = parts.iter().map(|part| write_meta(store, part).boxed()).collect();
    stream::iter(writing).buffer_unordered(WRITES_AT_ONCE).try_collect::<()>().await?;
    let sum = |value: fn(&BlockMeta) -> u64| parts.iter().map(value).sum();
    let first = parts.iter().map(|part| part.min_start_unix_nano).min();
    let last = parts.iter().map(|part| part.max_end_unix_nano).max();
    let none = || Error::data(format!("block {} has no spans", input.id));
    Ok(BlockMeta {
        min_start_unix_nano: first.ok_or_else(none)?,
        max_end_unix_nano: last.ok_or_else(none)?,
        total_traces: sum(|part| part.total_traces),
        total_spans: sum(|part| part.total_spans),
        data_bytes: sum(|part| part.data_bytes),
        row_groups: sum(|part| part.row_groups.into()) as u32,
        parts: parts.iter().map(|part| part.id).collect(),
        ..BlockMeta::new(list, input.tenant.clone())
    })
}
