//! The write-ahead log as the ingester sees it. A request is acknowledged only after the log has
//! it.
//!
//! | log | its segments are | who can read them after a crash |
//! |---|---|---|
//! | [`disk`] | files of this machine, see [`wal`](crate::wal) | the same process, started again |
//! | [`objects`] | objects in the store | every ingester |
//!
//! Live spans are divided into head blocks, each of which becomes a block. A record names its
//! head block by a number, which is unique for the tenant in this log. The meta of the block names
//! the same number, so a replay knows which records are in a block already. [`snapshot`] reads a
//! log without owning it. A log in the store also has a [`folder`] of segments, an [`owner`] record,
//! and a `linger` between two writes.

pub mod disk;
pub mod folder;
mod linger;
pub(crate) mod links;
pub mod objects;
pub mod owner;
pub mod snapshot;
pub mod stranded;
pub mod unflushed;

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::{
    meta::{BlockMeta, WalRange},
    witness::Holding,
};
use skein_spans::{BlockId, payload::Payload};

use crate::{
    live::SegmentRange,
    wal::{HEAD_BLOCK_MARK, ReplayReport},
};

/// How long a corrupt segment is kept. It may hold spans, so it must not stay for ever.
pub const QUARANTINE: Duration = Duration::from_secs(7 * 86_400);
/// The end of the name under which block metas list the head blocks of a log.
const HEAD_BLOCKS: &str = "/generations";
/// The size of the mark and the number of the head block, with which a record begins.
const PREFIX_BYTES: usize = 16;

/// The block that a head block will become.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FutureBlock {
    /// The id of the block.
    pub id: BlockId,
    /// The blocks that other processes may write, or have written, for the same head block. This
    /// block replaces them, so that no span counts twice.
    pub replaces: Arc<[BlockId]>,
}

impl FutureBlock {
    /// Returns a block with a random id that replaces none.
    pub fn random() -> Self {
        Self { id: BlockId::random(), replaces: Arc::default() }
    }
}

/// A closed segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Segment {
    /// The number of the segment in its log.
    pub number: u64,
    /// The bytes that the segment takes in memory while it is open.
    pub bytes: u64,
}

/// A function that is called with each intact record of a segment, in order, until it returns an
/// error.
pub type Visit<'a> = &'a mut dyn FnMut(&TenantId, Bytes) -> Result<()>;

/// Reads a segment that was opened. Blocks the thread.
pub type Scan = Box<dyn FnOnce(Visit<'_>) -> Result<ReplayReport> + Send>;

/// A write-ahead log.
#[async_trait]
pub trait Log: fmt::Debug + Send + Sync + 'static {
    /// Returns the name of the log in the metas of blocks.
    fn id(&self) -> &str;

    /// Returns the number of the first head block of this run. No other run of this log uses this
    /// number or those that follow it.
    fn first_head_block(&self) -> u64;

    /// Returns the block that a head block becomes.
    fn block_of(&self, tenant: &TenantId, head_block: u64) -> FutureBlock;

    /// Appends a record, given as pieces that follow each other. Returns the number of the segment
    /// that has it, after the record is durable. Errors: `Unavailable` if the log cannot be
    /// written, and then a later reader may still find the record; `Invalid` if the record is too
    /// large.
    async fn append(&self, tenant: &TenantId, record: Vec<Bytes>) -> Result<u64>;

    /// Records that `segment` has acknowledged spans of a head block, and stays until they are flushed.
    /// A successful append does not show this, since another part of its request may fail.
    fn note_acknowledged(&self, _tenant: &TenantId, _head_block: u64, _segment: u64) {}

    /// Opens a closed segment. Errors: `Unavailable`.
    async fn open(&self, segment: u64) -> Result<Scan>;

    /// Keeps a copy of a corrupt segment for [`QUARANTINE`], and returns where it is. Errors:
    /// `Unavailable`.
    async fn quarantine(&self, segment: u64) -> Result<String>;

    /// Removes the copies of corrupt segments that are too old at the given time. With `u64::MAX`,
    /// removes all. For the logs in the store, [`folder::sweep`] does this. Errors: `Unavailable`.
    async fn expire_quarantine(&self, now_unix_nano: u64) -> Result<()> {
        let _ = now_unix_nano;
        Ok(())
    }

    /// Records a flushed block in the [witness](skein_catalog::witness), if the log has one.
    async fn note_flushed(&self, _tenant: &TenantId, _block: Holding) {}

    /// Closes the current segment. Returns the number of the last closed one. Errors:
    /// `Unavailable`; then the current segment stays.
    async fn rotate(&self) -> Result<u64>;

    /// Returns false if another process has taken over this log. That process writes the spans of
    /// the log as blocks, so this one must not. Errors: `Unavailable`.
    async fn is_own(&self) -> Result<bool> {
        Ok(true)
    }

    /// Returns the numbers of all segments that exist, ascending. Errors: `Unavailable`.
    async fn list(&self) -> Result<Vec<u64>>;

    /// Returns true if [`list`](Self::list) is cheap enough to be called every few seconds.
    fn is_local(&self) -> bool {
        false
    }

    /// Returns how many more bytes the storage of the log can take, or 0 if that is not known.
    async fn free_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Removes closed segments, many at the same time. They need not exist. Errors: `Unavailable`;
    /// then any of them may be left.
    async fn remove(&self, segments: &[u64]) -> Result<()>;

    /// Refuses further appends. Those that are in the log's queue are still written.
    async fn close(&self) -> Result<()>;
}

/// Returns the record of a payload.
pub fn record(head_block: u64, payload: &Payload) -> Vec<Bytes> {
    let mut prefix = [0; PREFIX_BYTES];
    prefix[..8].copy_from_slice(&HEAD_BLOCK_MARK);
    prefix[8..].copy_from_slice(&head_block.to_le_bytes());
    vec![Bytes::copy_from_slice(&prefix), payload.record().clone()]
}

/// Returns the head block of a record and the bytes of its payload. Records of the first release
/// name no head block.
pub fn read_record(record: Bytes) -> (Option<u64>, Bytes) {
    let number = record
        .strip_prefix(&HEAD_BLOCK_MARK)
        .and_then(|rest| rest.first_chunk::<8>())
        .map(|number| u64::from_le_bytes(*number));
    match number {
        Some(number) => (Some(number), record.slice(PREFIX_BYTES..)),
        None => (None, record),
    }
}

/// Returns the name under which the metas of blocks list head blocks of a log. Metas of the first
/// release list segments, under the plain id.
fn head_blocks_name(log: &str) -> String {
    format!("{log}{HEAD_BLOCKS}")
}

/// Returns the entries of a block's meta that say which records of a log are in the block.
pub fn covered(log: &str, head_block: u64, old_segments: Option<SegmentRange>) -> Vec<WalRange> {
    let own = WalRange { log: head_blocks_name(log), first: head_block, last: head_block };
    let old = old_segments.map(|range| WalRange {
        log: log.to_owned(),
        first: range.first,
        last: range.last,
    });
    old.into_iter().chain([own]).collect()
}

/// Returns true if a record of this head block and segment is in one of the `blocks`.
pub fn is_covered<'a>(
    blocks: impl IntoIterator<Item = &'a Arc<BlockMeta>>,
    log: &str,
    head_block: Option<u64>,
    segment: u64,
) -> bool {
    let (name, number) = match head_block {
        Some(number) => (head_blocks_name(log), number),
        None => (log.to_owned(), segment),
    };
    blocks.into_iter().any(|meta| meta.wal.iter().any(|range| range.contains(&name, number)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_record_names_its_head_block_and_old_ones_name_none() {
        let payload = Payload::Otlp(Bytes::from_static(b"\x0a\x00"));
        let new = Bytes::from(record(7, &payload).concat());
        assert_eq!(read_record(new), (Some(7), Bytes::from_static(b"\x0a\x00")));
        for old in [&b""[..], b"\x0a\x00", b"\0SPANS\0\x01rest", b"\0GEN\0\0\0\x01short"] {
            let old = Bytes::copy_from_slice(old);
            assert_eq!(read_record(old.clone()), (None, old));
        }
    }

    #[test]
    fn blocks_cover_head_blocks_and_old_segments() {
        let tenant = TenantId::parse("t").unwrap();
        let mut meta = BlockMeta::new(BlockId::random(), tenant);
        meta.wal = covered("log", 5, Some(SegmentRange { first: 2, last: 3 }));
        let blocks = [Arc::new(meta)];
        assert!(is_covered(&blocks, "log", Some(5), 9));
        assert!(is_covered(&blocks, "log", None, 3));
        assert!(!is_covered(&blocks, "log", Some(3), 3));
        assert!(!is_covered(&blocks, "log", None, 5));
        assert!(!is_covered(&blocks, "other", Some(5), 3));
    }
}
