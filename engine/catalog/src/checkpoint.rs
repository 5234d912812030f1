//! A checkpoint: the state of a tenant's catalog before a change that may have to be undone. It can
//! be restored as long as the blocks and index segments that it needs are not deleted.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};
use skein_spans::BlockId;

use super::{TenantBlocks, manifest::Manifest};

/// The manifest of a tenant at one moment.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Checkpoint {
    /// The time at which it was taken.
    pub taken_unix_nano: u64,
    /// None if the tenant had no usable manifest.
    #[serde(rename = "root")]
    pub manifest: Option<Arc<Manifest>>,
    /// The blocks that were already replaced or expired.
    pub obsolete: BTreeSet<BlockId>,
}

impl Checkpoint {
    /// Takes a checkpoint of the scheduler's view.
    pub fn of(view: &TenantBlocks, now_unix_nano: u64) -> Self {
        let marked = view.blocklist.compacted().iter().map(|block| &block.meta);
        let known = marked.chain(view.blocklist.superseded()).map(|meta| meta.id);
        let obsolete = known.chain(view.unread_marks.iter().copied()).collect();
        Self { taken_unix_nano: now_unix_nano, manifest: view.manifest.clone(), obsolete }
    }

    /// Returns true if a rollback may need this block. Later blocks count too, because they have the
    /// spans that arrived after the checkpoint.
    pub fn needs_block(&self, block: BlockId) -> bool {
        !self.obsolete.contains(&block)
    }

    /// Returns true if a rollback needs this index segment.
    pub fn needs_segment(&self, segment: BlockId) -> bool {
        self.manifest.iter().flat_map(|manifest| &manifest.segments).any(|own| own.id == segment)
    }

    /// Returns true unless this checkpoint is known to be older than `other`.
    pub fn is_not_before(&self, other: &Self) -> bool {
        let order = |it: &Self| {
            (it.taken_unix_nano, it.manifest.as_ref().map(|manifest| manifest.next_serial))
        };
        order(self) >= order(other)
    }
}
