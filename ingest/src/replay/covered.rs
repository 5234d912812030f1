//! Tells which records of a log are in blocks already.

use std::{collections::HashMap, ops::RangeInclusive, sync::Arc};

use skein_base::tenant::TenantId;
use skein_catalog::{BlockMeta, WalRange};

use crate::log::is_covered;

/// The place of a record in its log.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    /// The number of the segment.
    pub segment: u64,
    /// The number of records before this one in the segment.
    pub record: u64,
}

impl Position {
    /// Returns the position as block metas have it. Later records have higher numbers. A segment
    /// has far fewer than 2^24 records.
    pub fn number(self) -> u64 {
        (self.segment << 24) | self.record
    }
}

/// Returns the entry for the meta of an early block that has one record of a head block. For each
/// further record, the caller raises `last`.
pub fn record_range(log: &str, head_block: Option<u64>, position: Position) -> WalRange {
    WalRange {
        log: records_name(log, head_block),
        first: position.number(),
        last: position.number(),
    }
}

/// Records of the first release name no head block. They get 0, which no head block has.
fn records_name(log: &str, head_block: Option<u64>) -> String {
    format!("{log}/records/{}", head_block.unwrap_or(0))
}

/// Returns true if `blocks` have all or some records of a head block.
pub(crate) fn has_head_block(blocks: &[Arc<BlockMeta>], log: &str, head_block: u64) -> bool {
    let name = records_name(log, Some(head_block));
    is_covered(blocks, log, Some(head_block), 0)
        || blocks.iter().flat_map(|block| &block.wal).any(|range| range.log == name)
}

/// Returns true if a block has spans of the log with this id.
pub fn has_spans_of(block: &BlockMeta, log: &str) -> bool {
    let is_own = |rest: &str| rest.is_empty() || rest.starts_with('/');
    block.wal.iter().any(|range| range.log.strip_prefix(log).is_some_and(is_own))
}

/// A tenant, a head block, and a segment if the record names no head block.
type Key = (TenantId, Option<u64>, u64);

/// The records of one log that are in blocks. Searches the blocks once per head block.
#[derive(Debug)]
pub struct Covered {
    log: String,
    /// The blocks with spans of the log.
    blocks: HashMap<TenantId, Vec<Arc<BlockMeta>>>,
    positions: HashMap<Key, Vec<RangeInclusive<u64>>>,
}

impl Covered {
    /// Starts with the log of this id.
    pub fn new(log: &str) -> Self {
        Self { log: log.to_owned(), blocks: HashMap::new(), positions: HashMap::new() }
    }

    /// Sets the blocks of a tenant, indexed ones too. Call it before the tenant's first record.
    pub fn set_blocks(&mut self, tenant: TenantId, blocks: &[Arc<BlockMeta>]) {
        let own = blocks.iter().filter(|block| has_spans_of(block, &self.log));
        self.blocks.insert(tenant, own.cloned().collect());
    }

    /// Returns true if the blocks of a tenant were set.
    pub fn knows(&self, tenant: &TenantId) -> bool {
        self.blocks.contains_key(tenant)
    }

    /// Returns true if a block has the spans of a record.
    pub fn has(&mut self, tenant: &TenantId, head_block: Option<u64>, position: Position) -> bool {
        // Blocks list records of the first release by segment, and all others by head block.
        let old_segment = if head_block.is_none() { position.segment } else { 0 };
        let search = || {
            let blocks = self.blocks.get(tenant).map_or(&[][..], Vec::as_slice);
            if is_covered(blocks, &self.log, head_block, position.segment) {
                return std::iter::once(0..=u64::MAX).collect();
            }
            let name = records_name(&self.log, head_block);
            let ranges = blocks.iter().flat_map(|block| &block.wal);
            ranges.filter(|range| range.log == name).map(|range| range.first..=range.last).collect()
        };
        let key = (tenant.clone(), head_block, old_segment);
        let ranges = self.positions.entry(key).or_insert_with(search);
        ranges.iter().any(|range| range.contains(&position.number()))
    }
}
