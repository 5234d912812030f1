//! Block metas: the contents of `meta.json`, the paths of a block's objects, and the states of its
//! folder.
//!
//! `meta.json` is written last, and a folder is a block from then on. To remove a block, first
//! `meta.compacted.json` is written, then `meta.json` is deleted. Later the other objects are
//! deleted, and `meta.compacted.json` last. So after a crash between any two steps, the folder
//! still shows its state.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::{
    clock::{format_rfc3339, parse_rfc3339},
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::{BlockId, set::SpanSet};
use skein_store::{
    checksum::{self, Integrity},
    corruption,
};

pub use super::removal::{delete_block, delete_unfinished, is_disk_full, mark_compacted};
use super::{
    manifest::CATALOG_FOLDER,
    ranges::Ranges,
    tempo::{self, TempoFormat, TempoMetaJson, TempoVersion},
};

/// The value of `format` for the blocks that this version writes and reads.
pub const FORMAT: &str = "skein1";
/// The value of `format` for the folder that lists the parts of a rewritten block, see
/// [`BlockMeta::parts`]. It has no other objects than its meta.
pub const PARTS_FORMAT: &str = "skein1-parts";
/// The value of `format` for blocks with [`BlockMeta::downsampled`]. Earlier versions skip such blocks.
/// They would delete them as expired, and count their spans without weights.
pub const DOWNSAMPLED_FORMAT: &str = "skein1-thinned";
/// The name of a block's Parquet file.
pub const DATA_NAME: &str = "data.parquet";
/// The name of a block's index.
pub const INDEX_NAME: &str = "index";
/// The name of a block's meta, until the block is marked as compacted.
pub const META_NAME: &str = "meta.json";
/// The name of the meta of a replaced or expired block.
pub const COMPACTED_META_NAME: &str = "meta.compacted.json";

/// The name of an empty object by which Grafana Tempo keeps a block from being merged.
pub const NO_COMPACTION_NAME: &str = "nocompact.flg";

/// Returns the name of one shard of the bloom filter.
pub fn bloom_name(shard: u32) -> String {
    format!("bloom-{shard}")
}

/// Returns the folder of a tenant. The tenant id is used unchanged, although the object store
/// library would escape some characters.
pub fn tenant_path(tenant: &TenantId) -> Path {
    Path::parse(tenant.as_str())
        .expect("a tenant id has neither slashes nor control characters and is no relative path")
}

/// Returns the path of the object in which earlier versions kept attribute names and values.
pub fn attribute_index_path(tenant: &TenantId) -> Path {
    tenant_path(tenant).join("attributes.pb.zst")
}

/// Returns the folder of a block: `<tenant>/<blockID>`.
pub fn block_path(tenant: &TenantId, block: BlockId) -> Path {
    tenant_path(tenant).join(block.to_string())
}

/// Returns the path of an object of a block: `<tenant>/<blockID>/<name>`.
pub fn object_path(tenant: &TenantId, block: BlockId, name: &str) -> Path {
    block_path(tenant, block).join(name)
}

/// Returns true if an object is a segment or has a part of a block's content. No program changes
/// these after writing them. Only such objects may be cached. Metas are not among them.
pub fn never_changes(path: &Path) -> bool {
    let parts: Vec<&str> = path.as_ref().split('/').collect();
    match parts[..] {
        [CATALOG_FOLDER, "periods", _tenant, segment] => BlockId::parse(segment).is_ok(),
        [_tenant, block, name] => BlockId::parse(block).is_ok() && is_content(name),
        _ => false,
    }
}

/// Returns true for the names of the objects that hold the content of a block.
pub(super) fn is_content(name: &str) -> bool {
    let is_shard = |number: &str| number.parse().is_ok_and(|shard| bloom_name(shard) == name);
    matches!(name, DATA_NAME | INDEX_NAME) || name.strip_prefix("bloom-").is_some_and(is_shard)
}

/// Returns true for the names of all objects that a block can have.
pub(super) fn is_of_block(name: &str) -> bool {
    is_content(name) || matches!(name, META_NAME | COMPACTED_META_NAME | NO_COMPACTION_NAME)
}

/// Returns true if Skein writes an object with this path within the folder of `tenant`.
pub fn is_own_object(tenant: &TenantId, within: &str) -> bool {
    match within.split_once('/') {
        Some((block, name)) => BlockId::parse(block).is_ok() && is_of_block(name),
        None => {
            within == super::migration::tenant_index::NAME
                || attribute_index_path(tenant).filename() == Some(within)
        }
    }
}

/// Returns [`BlockMeta::unpacked_bytes`] for a block of these spans.
pub fn unpacked_bytes(set: &SpanSet) -> u64 {
    let spans = set.chunks.iter().flat_map(|chunk| &chunk.wire_bytes);
    let shared = unpacked_table_bytes(&set.resources) + unpacked_table_bytes(&set.scopes);
    spans.map(|&bytes| u64::from(bytes)).sum::<u64>() + shared
}

/// Returns what resources or scopes add to [`BlockMeta::unpacked_bytes`]. Unlike their memory, it
/// does not depend on the other blocks that are open, or on past queries.
pub fn unpacked_table_bytes(table: &skein_spans::shared::SharedSnapshot) -> u64 {
    const ENTRY_OVERHEAD_BYTES: usize = 64;
    let bytes = |id| table.message(id).unwrap_or_default().len() + ENTRY_OVERHEAD_BYTES;
    (0..table.len()).map(bytes).sum::<usize>() as u64
}

/// Consecutive head blocks of live spans in one log. A head block is a set of live spans that
/// becomes one block. The block with this range has all their spans, so a replay of the log skips
/// their records. In blocks of the first release, the numbers are those of log segments, the files
/// of the log.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WalRange {
    /// The name of the log. It ends with `/generations`, except in blocks of the first release.
    #[serde(rename = "ingester")]
    pub log: String,
    /// The number of the first head block.
    pub first: u64,
    /// The number of the last head block.
    pub last: u64,
}

impl WalRange {
    /// Merges ranges that overlap or touch. The result is sorted by log and number.
    pub fn merge(mut ranges: Vec<Self>) -> Vec<Self> {
        ranges.sort();
        ranges.dedup_by(|next, merged| {
            let touches = next.log == merged.log && next.first <= merged.last.saturating_add(1);
            if touches {
                merged.last = merged.last.max(next.last);
            }
            touches
        });
        ranges
    }

    /// Returns true if the range is of `log` and contains `number`. This is the number of a
    /// head block, or that of a segment for blocks of the first release.
    pub fn contains(&self, log: &str, number: u64) -> bool {
        self.log == log && (self.first..=self.last).contains(&number)
    }
}

/// The facts about a block that a downsampling job has written, or that has rows of such a block.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Downsampled {
    /// The age at which the block was last downsampled. 0 for a patch with a late span.
    pub stage_nanos: u64,
    /// True if no rule `{ }` was in force. Then weights cannot stand for all traces that are gone.
    pub has_gaps: bool,
    /// The earliest end among the single kept traces in the block.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_until_unix_nano: Option<u64>,
}

/// The facts about a block that are known without opening it. A written meta never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "MetaJson", into = "MetaJson")]
pub struct BlockMeta {
    /// The id of the block.
    pub id: BlockId,
    /// The tenant that owns the block.
    pub tenant: TenantId,
    /// The earliest time of any span.
    pub min_start_unix_nano: u64,
    /// The latest time of any span. Never before `min_start_unix_nano`.
    pub max_end_unix_nano: u64,
    /// The time at which the block was written, from which retention counts. A merged block has the
    /// latest time of its inputs, so merging does not prolong its life. For a block that Grafana
    /// Tempo wrote, this is the end of its last span.
    pub created_unix_nano: u64,
    /// The number of distinct traces.
    pub total_traces: u64,
    /// The number of spans, which are the rows of the data file. 0 for a block of Grafana Tempo
    /// that is not open, see [`tempo`](Self::tempo).
    pub total_spans: u64,
    /// The size of the data file.
    pub data_bytes: u64,
    /// The size of the spans as they were received, plus that of the distinct resources and scopes.
    /// The memory for merging the block follows from it. None if the writer has not recorded it.
    pub unpacked_bytes: Option<u64>,
    /// The size of the Parquet footer. With it, one request fetches the whole footer.
    pub footer_bytes: u32,
    /// The number of row groups in the data file.
    pub row_groups: u32,
    /// The number of bloom filter objects, `bloom-0` to `bloom-(n-1)`.
    pub bloom_shards: u32,
    /// 0 for a block from an ingester. A merged block has one more than the highest level of its
    /// inputs.
    pub compaction_level: u32,
    /// The number of blocks to which each span was written. Both 0 and 1 mean one.
    pub replication_factor: u32,
    /// The blocks whose spans are all in this one. They no longer count as blocks, whatever their
    /// folders show. The list may name blocks that were never written, but could still arrive late.
    pub replaces: Vec<BlockId>,
    /// The head blocks of live spans that are in this block, by log.
    pub wal: Vec<WalRange>,
    /// Empty for a block with spans. Otherwise the spans are in these blocks, and this meta only
    /// lists them. It is written last, so a large block of Grafana Tempo is replaced by all its
    /// parts at the same moment. Its time range and its numbers of traces, spans, bytes and row
    /// groups are those of all parts together.
    pub parts: Vec<BlockId>,
    /// The block that lists this one among its [`parts`](Self::parts). As long as that list is not
    /// known, this block does not count. None for a block that is not a part.
    pub part_of: Option<BlockId>,
    /// None unless a downsampling job wrote the block, or its spans may have weights.
    #[serde(rename = "thinned")]
    pub downsampled: Option<Downsampled>,
    /// True if [log records](crate::log_records) that had not met their spans were flushed with the block.
    pub has_log_records: bool,
    /// The format of the data file if Grafana Tempo wrote the block, or None for our own format.
    /// Tempo's `meta.json` lacks the number of spans. So `total_spans` of a Tempo block is 0 in the
    /// catalog, and only the meta of the opened block has the number.
    pub tempo: Option<Arc<TempoFormat>>,
    /// True as long as [`NO_COMPACTION_NAME`] lies beside the meta. Then the block is neither
    /// merged nor rewritten. Not part of `meta.json`.
    pub no_compaction: bool,
    /// How often the objects of the block have changed since this process has known it, for example
    /// because they were restored from a backup. An open block of an earlier revision is opened
    /// again. Not part of `meta.json`.
    pub revision: u32,
}

impl BlockMeta {
    /// Returns a meta with this id and tenant. All other fields are zero, for the caller to fill
    /// in.
    pub fn new(id: BlockId, tenant: TenantId) -> Self {
        Self {
            id,
            tenant,
            min_start_unix_nano: 0,
            max_end_unix_nano: 0,
            created_unix_nano: 0,
            total_traces: 0,
            total_spans: 0,
            data_bytes: 0,
            unpacked_bytes: None,
            footer_bytes: 0,
            row_groups: 0,
            bloom_shards: 0,
            compaction_level: 0,
            replication_factor: 0,
            replaces: Vec::new(),
            wal: Vec::new(),
            parts: Vec::new(),
            part_of: None,
            downsampled: None,
            has_log_records: false,
            tempo: None,
            no_compaction: false,
            revision: 0,
        }
    }

    /// Returns the ids by which other blocks replace this one: its own, and that of the list of
    /// which it is a part.
    pub fn names(&self) -> impl Iterator<Item = BlockId> {
        std::iter::once(self.id).chain(self.part_of)
    }

    /// Returns the age at which the block was last downsampled, or 0.
    pub fn stage_nanos(&self) -> u64 {
        self.downsampled.map_or(0, |downsampled| downsampled.stage_nanos)
    }

    /// Returns the Unix seconds that the spans of the block touch.
    pub fn seconds(&self) -> Range<u64> {
        Ranges::seconds(self.min_start_unix_nano, self.max_end_unix_nano)
    }

    /// Returns the path of one of the block's objects.
    pub fn object_path(&self, name: &str) -> Path {
        object_path(&self.tenant, self.id, name)
    }

    /// Checks the rules that every meta must follow. Errors: `Data`.
    pub fn validate(&self) -> Result<()> {
        let wrong = if self.min_start_unix_nano > self.max_end_unix_nano {
            "startTime is after endTime"
        } else if self.replaces.contains(&self.id) {
            "the block replaces itself"
        } else if self.parts.contains(&self.id) || self.part_of == Some(self.id) {
            "the block is a part of itself"
        } else if self.total_spans > 0 && (self.row_groups == 0 || self.data_bytes == 0) {
            "spans without row groups or data"
        } else if self.wal.iter().any(|range| range.first > range.last) {
            "a WAL range ends before it begins"
        } else {
            return Ok(());
        };
        Err(Error::data(format!("meta of block {}: {wrong}", self.id)))
    }
}

/// The JSON form of our own `meta.json`: first the keys that Tempo uses, then further ones. Unknown
/// keys are ignored.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct MetaJson {
    #[serde(flatten)]
    tempo: TempoMetaJson,
    created_at: String,
    total_spans: u64,
    min_start_unix_nano: u64,
    max_end_unix_nano: u64,
    row_groups: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unpacked_size: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replaces: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    wal: Vec<WalRange>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    parts: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    part_of: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "thinned")]
    downsampled: Option<Downsampled>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_log_records: bool,
}

impl From<BlockMeta> for MetaJson {
    fn from(meta: BlockMeta) -> Self {
        let format = match meta.downsampled {
            _ if !meta.parts.is_empty() => PARTS_FORMAT,
            Some(_) => DOWNSAMPLED_FORMAT,
            None => FORMAT,
        };
        Self {
            tempo: TempoMetaJson::of(&meta, format),
            created_at: format_rfc3339(meta.created_unix_nano),
            total_spans: meta.total_spans,
            min_start_unix_nano: meta.min_start_unix_nano,
            max_end_unix_nano: meta.max_end_unix_nano,
            row_groups: meta.row_groups,
            unpacked_size: meta.unpacked_bytes,
            replaces: meta.replaces.iter().map(BlockId::to_string).collect(),
            wal: meta.wal,
            parts: meta.parts.iter().map(BlockId::to_string).collect(),
            part_of: meta.part_of.map(|list| list.to_string()),
            downsampled: meta.downsampled,
            has_log_records: meta.has_log_records,
        }
    }
}

impl TryFrom<MetaJson> for BlockMeta {
    type Error = Error;

    fn try_from(json: MetaJson) -> Result<Self> {
        let ids = |texts: &[String]| -> Result<Vec<BlockId>> {
            texts.iter().map(|id| BlockId::parse(id)).collect()
        };
        let meta = Self {
            min_start_unix_nano: json.min_start_unix_nano,
            max_end_unix_nano: json.max_end_unix_nano,
            created_unix_nano: parse_rfc3339(&json.created_at).ok_or_else(|| {
                Error::data(format!("createdAt '{}' is not an RFC 3339 time", json.created_at))
            })?,
            total_spans: json.total_spans,
            row_groups: json.row_groups,
            unpacked_bytes: json.unpacked_size,
            replaces: ids(&json.replaces)?,
            wal: json.wal,
            parts: ids(&json.parts)?,
            part_of: json.part_of.as_deref().map(BlockId::parse).transpose()?,
            downsampled: json.downsampled,
            has_log_records: json.has_log_records,
            ..json.tempo.to_meta()?
        };
        meta.validate()?;
        Ok(meta)
    }
}

/// Returns true for the formats of this program.
pub(super) fn is_own(format: &str) -> bool {
    matches!(format, FORMAT | PARTS_FORMAT | DOWNSAMPLED_FORMAT)
}

/// Only the key that tells the block format. A meta is parsed only if its format is known.
#[derive(Deserialize)]
pub(super) struct FormatJson {
    pub(super) format: String,
}

pub(super) fn to_json(meta: &BlockMeta) -> Result<Bytes> {
    meta.validate()?;
    if meta.tempo.is_some() {
        return Ok(tempo::meta_json(meta)?.into());
    }
    checksum::to_json_pretty(meta)
}

/// Parses a meta. Errors: `Data` for another format, for text that is not a meta, and for the meta
/// of another block.
pub(super) fn from_json(bytes: &[u8], tenant: &TenantId, block: BlockId) -> Result<BlockMeta> {
    let not_json = |e: serde_json::Error| Error::data("not a block meta").with_source(e);
    let FormatJson { format } = serde_json::from_slice(bytes).map_err(not_json)?;
    let meta: BlockMeta = if TempoVersion::parse(&format).is_some() {
        tempo::parse_meta(bytes)?
    } else if is_own(&format) {
        serde_json::from_slice(bytes).map_err(not_json)?
    } else {
        return Err(Error::data(format!(
            "format '{format}' is not supported, only '{FORMAT}' and vParquet3 to vParquet5 are"
        )));
    };
    if meta.id != block || meta.tenant != *tenant {
        return Err(Error::data(format!(
            "it is the meta of block {} of tenant {}, and a block cannot change its id or tenant; \
             move its directory back to {}",
            meta.id,
            meta.tenant,
            block_path(&meta.tenant, meta.id)
        )));
    }
    Ok(meta)
}

/// Writes `meta.json`. The block exists from then on, so all its other objects must be durable
/// already. Cost: one request. Errors: `Unavailable`; in this case nobody knows whether the meta
/// was written.
pub async fn write_meta(store: &dyn ObjectStore, meta: &BlockMeta) -> Result<()> {
    let path = meta.object_path(META_NAME);
    store
        .put(&path, to_json(meta)?.into())
        .await
        .map_err(|e| Error::from(e).context(format!("writing {path}")))?;
    Ok(())
}

/// Reads the meta of a live block. Cost: one request. Errors: `NotFound`, `Data`, `Unavailable`.
pub async fn read_meta(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    block: BlockId,
) -> Result<BlockMeta> {
    read_named(store, tenant, block, META_NAME).await
}

/// Reads the meta of a block that is no longer live. Cost: one request. Errors: `NotFound`, `Data`,
/// `Unavailable`.
pub async fn read_compacted_meta(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    block: BlockId,
) -> Result<BlockMeta> {
    read_named(store, tenant, block, COMPACTED_META_NAME).await
}

/// Reads the meta of a block that may have been marked as compacted. Returns None if it has no meta.
/// Cost: one or two requests. Errors: `Data`, `Unavailable`.
pub async fn read_any_meta(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    block: BlockId,
) -> Result<Option<BlockMeta>> {
    for name in [META_NAME, COMPACTED_META_NAME] {
        match read_named(store, tenant, block, name).await {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            meta => return meta.map(Some),
        }
    }
    Ok(None)
}

/// Returns true if a block has `meta.json`. Cost: one request. Errors: those of the store.
pub(super) async fn has_meta(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    block: BlockId,
) -> Result<bool> {
    exists(store, &object_path(tenant, block, META_NAME)).await
}

/// Returns true if an object exists. Cost: one request. Errors: those of the store.
pub async fn exists(store: &dyn ObjectStore, path: &Path) -> Result<bool> {
    match store.head(path).await {
        Ok(_) => Ok(true),
        Err(object_store::Error::NotFound { .. }) => Ok(false),
        // As in a bucket, where an archived object can be found but not read.
        Err(error) if skein_store::local_listing::is_unreadable_file(&error) => Ok(true),
        Err(error) => Err(Error::from(error).context(format!("looking for {path}"))),
    }
}

/// Reads an object, and tells an unreadable one from an outage.
pub(super) async fn read_diagnosed(store: &dyn ObjectStore, path: &Path) -> Result<bytes::Bytes> {
    let read = async { store.get(path).await?.bytes().await };
    match read.await {
        Ok(bytes) => Ok(bytes),
        Err(error) => Err(corruption::diagnose(store, path, None, error.into()).await),
    }
}

async fn read_named(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    block: BlockId,
    name: &str,
) -> Result<BlockMeta> {
    Ok(read_verified(store, tenant, block, name).await?.0)
}

/// Reads the meta `name` of a block, and tells whether it has a checksum. Cost: one request. Errors:
/// `NotFound`, `Data`, `Unavailable`.
pub async fn read_verified(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    block: BlockId,
    name: &str,
) -> Result<(BlockMeta, Integrity)> {
    let path = object_path(tenant, block, name);
    let doing = || format!("reading {path}");
    let bytes = read_diagnosed(store, &path).await.map_err(|e| e.context(doing()))?;
    let integrity = checksum::verify(&path, &bytes)?;
    Ok((from_json(&bytes, tenant, block).map_err(|e| e.context(doing()))?, integrity))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures::StreamExt;
    use object_store::memory::InMemory;

    use super::*;
    use crate::examples::{block, id, tenant};

    #[test]
    fn only_objects_of_blocks_never_change() {
        let block = |name: &str| object_path(&tenant(), id(1), name);
        assert!([DATA_NAME, INDEX_NAME, "bloom-7"].iter().all(|name| never_changes(&block(name))));
        assert!(![META_NAME, COMPACTED_META_NAME].iter().any(|name| never_changes(&block(name))));
        assert!(never_changes(&crate::segment::segment_path(&tenant(), id(1))));
        assert!(!never_changes(&crate::markers::marker_path(&tenant(), id(1))));
        let others = ["acme/index", "acme/overrides/index", "acme/metas.jsonl.zst", "index"];
        assert!(!others.iter().any(|path| never_changes(&Path::from(*path))));
    }

    #[tokio::test]
    async fn a_meta_is_read_back_as_it_was_written() {
        let store = InMemory::new();
        let mut meta = block(1, 5, 6);
        meta.min_start_unix_nano = 1_646_092_799_123_456_789;
        meta.max_end_unix_nano = u64::MAX;
        meta.created_unix_nano = 1_700_000_000_000_000_001;
        meta.unpacked_bytes = Some(7);
        meta.replaces = vec![id(7), id(8)];
        meta.wal = vec![WalRange { log: "ingester-0".into(), first: 3, last: 9 }];
        write_meta(&store, &meta).await.unwrap();
        assert_eq!(read_meta(&store, &tenant(), meta.id).await.unwrap(), meta);

        let list = BlockMeta { parts: vec![id(3), id(4)], ..block(2, 5, 6) };
        let part = BlockMeta { part_of: Some(id(2)), ..block(3, 5, 6) };
        let downsampled =
            Downsampled { stage_nanos: 9, has_gaps: true, kept_until_unix_nano: Some(7) };
        let downsampled = BlockMeta { downsampled: Some(downsampled), ..block(4, 5, 6) };
        for (meta, format) in
            [(list, PARTS_FORMAT), (part, FORMAT), (downsampled, DOWNSAMPLED_FORMAT)]
        {
            let text = String::from_utf8(to_json(&meta).unwrap().to_vec()).unwrap();
            assert!(text.contains(&format!("\"format\": \"{format}\"")), "{text}");
            write_meta(&store, &meta).await.unwrap();
            assert_eq!(read_meta(&store, &tenant(), meta.id).await.unwrap(), meta);
        }
    }

    #[test]
    fn the_text_has_tempos_keys() {
        let mut meta = block(1, 1_646_092_799, 1_646_092_800);
        meta.replication_factor = 1;
        let json: serde_json::Value = serde_json::from_slice(&to_json(&meta).unwrap()).unwrap();
        let expected = serde_json::json!({
            "checksumType": "crc32",
            "checksum": json["checksum"].as_str().unwrap(),
            "format": "skein1",
            "blockID": "00000000-0000-4000-8000-000000000001",
            "tenantID": "acme",
            "startTime": "2022-02-28T23:59:59Z",
            "endTime": "2022-03-01T00:00:00Z",
            "totalObjects": 2,
            "size": 100,
            "compactionLevel": 0,
            "totalRecords": 1,
            "bloomShards": 1,
            "footerSize": 10,
            "replicationFactor": 1,
            "createdAt": "2022-03-01T00:00:00Z",
            "totalSpans": 3,
            "minStartUnixNano": 1_646_092_799_000_000_000u64,
            "maxEndUnixNano": 1_646_092_800_000_000_000u64,
            "rowGroups": 1
        });
        assert_eq!(json, expected);
    }

    #[test]
    fn corrupt_and_foreign_metas_are_refused() {
        let good = serde_json::to_string_pretty(&block(1, 5, 6)).unwrap();
        let check = |text: &str, message: &str| {
            let error = from_json(text.as_bytes(), &tenant(), id(1)).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Data);
            assert!(error.to_string().contains(message), "{error}");
        };
        assert!(
            from_json(
                good.replace("\"size\"", "\"later\": [1], \"size\"").as_bytes(),
                &tenant(),
                id(1)
            )
            .is_ok(),
            "unknown keys are ignored"
        );
        check("", "not a block meta");
        check(&good[..good.len() / 2], "not a block meta");
        check(&format!("{good}x"), "not a block meta");
        check(&good.replace("skein1", "vParquet2"), "format 'vParquet2' is not supported");
        check(&good.replace("000000000001", "000000000002"), "it is the meta of block");
        check(&good.replace("acme", "other"), "of tenant other");
        check(
            &good.replace("\"maxEndUnixNano\": 6000000000", "\"maxEndUnixNano\": 4000000000"),
            "startTime is after endTime",
        );
        check(&good.replace("\"createdAt\": \"1970", "\"createdAt\": \"1x70"), "createdAt");
        check(&good.replace("\"rowGroups\": 1", "\"rowGroups\": 0"), "without row groups");
    }

    #[tokio::test]
    async fn a_block_is_marked_and_deleted_with_its_meta_last() {
        let store = InMemory::new();
        let meta = block(1, 5, 6);
        for name in [DATA_NAME, INDEX_NAME, &bloom_name(0)] {
            store.put(&meta.object_path(name), "x".into()).await.unwrap();
        }
        write_meta(&store, &meta).await.unwrap();
        mark_compacted(&store, &meta).await.unwrap();
        mark_compacted(&store, &meta).await.unwrap();
        assert_eq!(
            read_meta(&store, &tenant(), meta.id).await.unwrap_err().kind(),
            ErrorKind::NotFound
        );
        assert_eq!(read_compacted_meta(&store, &tenant(), meta.id).await.unwrap(), meta);
        assert!(
            !delete_unfinished(&store, &tenant(), meta.id).await.unwrap(),
            "a block with a meta is not unfinished"
        );
        delete_block(&store, &tenant(), meta.id).await.unwrap();
        assert_eq!(store.list(None).count().await, 0);
    }

    #[test]
    fn log_ranges_are_put_together() {
        let range = |ingester: &str, first, last| WalRange { log: ingester.into(), first, last };
        let merged = WalRange::merge(vec![
            range("b", 1, 1),
            range("a", 4, 6),
            range("a", 1, 3),
            range("a", 8, 9),
            range("a", 2, 2),
        ]);
        assert_eq!(merged, [range("a", 1, 6), range("a", 8, 9), range("b", 1, 1)]);
        assert!(
            merged[0].contains("a", 6)
                && !merged[0].contains("a", 7)
                && !merged[0].contains("b", 6)
        );
    }
}
