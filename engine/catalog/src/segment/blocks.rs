//! The sections `blocks` and `hidden` of a segment. Both are JSON, packed with zstd.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use skein_base::error::{Error, Result};

use super::SectionContent;
use crate::{BlockMeta, ranges::Ranges};

/// The section `blocks`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocks {
    /// The blocks, by ascending serial. Those that the manifest names as dropped are among them.
    pub blocks: Vec<Arc<IndexedBlock>>,
    /// The attributes that SQL shows as columns.
    pub columns: Vec<IndexedColumn>,
}

/// A block of a segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IndexedBlock {
    /// See [`manifest`](crate::manifest).
    pub serial: u64,
    /// Its meta.
    pub meta: Arc<BlockMeta>,
    /// The number by which postings name its first row group. The row groups of a segment are
    /// numbered in the order of their blocks.
    pub first_group: u32,
    /// A superset of the Unix seconds that its traces and spans touch.
    pub times: Ranges,
    /// No trace of the block is longer.
    pub longest_trace_nanos: u64,
    /// True if an indexing job has written it, as copies of rows that its segment hides.
    pub is_patch: bool,
    /// True if Skein 0.6 or earlier has counted it in the rollup of its segment. It is then its own origin.
    pub in_rollup: bool,
    /// The [origin](Self::origin) of a block that these versions have downsampled, if a rollup counted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counted_in: Option<u64>,
    /// The [origin](Self::origin) of any other downsampled block.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sampled_from: Option<u64>,
}

impl IndexedBlock {
    /// Returns the serial of the block from which its rows were downsampled, or its own. The tables of
    /// discarded spans complement its rows as long as a segment
    /// [accounts for](crate::manifest::IndexSegment::accounts_for) this serial. Returns None if its weights
    /// may stand for spans that were never counted.
    pub fn origin(&self) -> Option<u64> {
        let is_original = self.in_rollup || self.meta.downsampled.is_none();
        self.ancestor().or(is_original.then_some(self.serial))
    }

    /// Returns the origin that the entry of a downsampled block names.
    pub fn ancestor(&self) -> Option<u64> {
        self.counted_in.or(self.sampled_from)
    }
}

/// An attribute of some blocks of a segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexedColumn {
    /// The owner of the attribute.
    pub scope: ColumnScope,
    /// Its key.
    pub key: String,
    /// Its type. An attribute with several types has several entries.
    pub kind: ColumnKind,
    /// A superset of the serials of the blocks that have it.
    pub serials: Ranges,
}

/// The owner of an attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum ColumnScope {
    Resource,
    Instrumentation,
    Span,
    Event,
    Link,
}

/// The type of an attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum ColumnKind {
    /// Texts with few distinct values.
    Dictionary,
    /// Other texts, and values of any type.
    Text,
    Int,
    Float,
    Bool,
}

impl Blocks {
    /// Returns the block with this serial.
    pub fn by_serial(&self, serial: u64) -> Option<&Arc<IndexedBlock>> {
        self.blocks.get(self.blocks.binary_search_by_key(&serial, |block| block.serial).ok()?)
    }

    /// Returns the block of a posting's row group, and the number of the row group in that block.
    pub fn by_group(&self, group: u32) -> Option<(&Arc<IndexedBlock>, u32)> {
        let block =
            self.blocks[..self.blocks.partition_point(|it| it.first_group <= group)].last()?;
        let own = group - block.first_group;
        (own < block.meta.row_groups).then_some((block, own))
    }

    /// Returns the bytes of the section. Errors: `Internal`.
    pub fn encode(&self) -> Result<Vec<u8>> {
        packed(self)
    }
}

impl SectionContent for Blocks {
    fn decode(bytes: &[u8]) -> Result<Self> {
        unpacked(bytes)
    }

    fn memory_bytes(&self) -> usize {
        const BLOCK_BYTES: usize = 600;
        const COLUMN_BYTES: usize = 150;
        self.blocks.len() * BLOCK_BYTES + self.columns.len() * COLUMN_BYTES
    }
}

/// The section `hidden`: the rows that patches of the segment have copied, by the serial of their
/// block. The rows are whole traces.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionVectors(pub BTreeMap<u64, Ranges>);

impl DeletionVectors {
    /// Returns the bytes of the section. Errors: `Internal`.
    pub fn encode(&self) -> Result<Vec<u8>> {
        packed(self)
    }
}

impl SectionContent for DeletionVectors {
    fn decode(bytes: &[u8]) -> Result<Self> {
        unpacked(bytes)
    }

    fn memory_bytes(&self) -> usize {
        self.0.values().map(|rows| 64 + size_of_val(rows.ranges())).sum()
    }
}

/// An indexed block that still exists, as all segments of a manifest describe it.
#[derive(Debug, Clone)]
pub struct VisibleBlock {
    /// The entry of its segment.
    pub block: Arc<IndexedBlock>,
    /// The rows that any segment hides.
    pub hidden: Ranges,
}

fn packed(content: &impl Serialize) -> Result<Vec<u8>> {
    let failed = || Error::internal("writing a section of an index segment");
    let json = serde_json::to_vec(content).map_err(|e| failed().with_source(e))?;
    zstd::bulk::compress(&json, 3).map_err(|e| failed().with_source(e))
}

fn unpacked<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let corrupt = || Error::data("failed to decode a section");
    let json = zstd::decode_all(bytes).map_err(|e| corrupt().with_source(e))?;
    serde_json::from_slice(&json).map_err(|e| corrupt().with_source(e))
}
