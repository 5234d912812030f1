//! The index of a tenant: one object with the metas of all blocks. A process that starts reads it
//! instead of one object per block.
//!
//! The index never decides which blocks exist. Only the listing of the tenant's folder does. So an
//! old, damaged or missing index costs requests but does not change any answer, and versions
//! without indexes can write to the same store.
//!
//! `<tenant>/metas.jsonl.zst` has one line per block:
//! `{"writtenUnixNano": 1700000000000000000, "meta": {…}}`. `meta` is the content of `meta.json`,
//! and `writtenUnixNano` is the time at which it was written. If `meta.json` has another time now,
//! the line is ignored.

use std::{
    collections::HashMap,
    io::{BufRead, BufReader, Write},
    sync::Arc,
};

use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;

use super::{
    BlockMeta,
    meta::{FormatJson, attribute_index_path, is_own, tenant_path},
};

/// The name of the index in a tenant's folder.
pub(super) const NAME: &str = "metas.jsonl.zst";
const LEVEL: i32 = 3;
/// The index is written again if more metas than this are missing in it. By default, a process that
/// starts reads this many metas at the same time, so the missing ones hardly delay it.
const MISSING_MAX: usize = 50;

fn path(tenant: &TenantId) -> Path {
    tenant_path(tenant).join(NAME)
}

/// A block in the index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    /// The time at which `meta.json` was written.
    pub(super) written_unix_nano: u64,
    pub(super) meta: Arc<BlockMeta>,
}

/// A line of the index.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Line<M> {
    written_unix_nano: u64,
    meta: M,
}

/// Reads the index of a tenant. Returns an empty one if it does not exist or cannot be read. Cost:
/// one request.
pub(super) async fn read(store: &dyn ObjectStore, tenant: &TenantId) -> HashMap<BlockId, Entry> {
    let bytes = async { store.get(&path(tenant)).await?.bytes().await };
    let entries = match bytes.await.map_err(Error::from) {
        Ok(bytes) => parse(&bytes, tenant),
        Err(error) => Err(error),
    };
    match entries {
        Ok(entries) => entries,
        Err(error) => {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%tenant, %error, "the index of metas cannot be read; reading each meta");
            }
            HashMap::new()
        }
    }
}

fn parse(bytes: &[u8], tenant: &TenantId) -> Result<HashMap<BlockId, Entry>> {
    let damaged = |e: std::io::Error| Error::data("reading the index of metas").with_source(e);
    let mut entries = HashMap::new();
    for line in BufReader::new(zstd::Decoder::new(bytes).map_err(damaged)?).lines() {
        let line = line.map_err(damaged)?;
        // Skip blocks of unknown formats, which later versions may have written.
        let is_known = serde_json::from_str::<Line<FormatJson>>(&line)
            .is_ok_and(|line| is_own(&line.meta.format));
        if !is_known {
            continue;
        }
        if let Ok(Line { written_unix_nano, meta }) = serde_json::from_str::<Line<BlockMeta>>(&line)
            && meta.tenant == *tenant
        {
            entries.insert(meta.id, Entry { written_unix_nano, meta: Arc::new(meta) });
        }
    }
    Ok(entries)
}

/// Writes the index of a tenant, or deletes it if the tenant has no blocks. Then it also deletes the
/// attribute index, which nobody updates for a tenant without blocks. Cost: one request per object.
/// Errors: `Unavailable`.
pub(super) async fn write(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    entries: &[Entry],
) -> Result<()> {
    let doing = || format!("writing the index of tenant {tenant}");
    if entries.is_empty() {
        for path in [attribute_index_path(tenant), path(tenant)] {
            match store.delete(&path).await.map_err(Error::from) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(error.context(doing()));
                }
                _ => {}
            }
        }
        return Ok(());
    }
    let encode = || -> std::io::Result<Vec<u8>> {
        let mut encoder = zstd::Encoder::new(Vec::new(), LEVEL)?;
        encoder.include_checksum(true)?;
        for entry in entries {
            let Entry { written_unix_nano, meta } = entry;
            let line = Line { written_unix_nano: *written_unix_nano, meta: &**meta };
            serde_json::to_writer(&mut encoder, &line)?;
            encoder.write_all(b"\n")?;
        }
        encoder.finish()
    };
    let bytes = encode().map_err(|e| Error::internal(doing()).with_source(e))?;
    store.put(&path(tenant), bytes.into()).await.map_err(|e| Error::from(e).context(doing()))?;
    Ok(())
}

/// The blocks of the index in the store, each with the time at which its meta was written.
pub(super) type Stored = HashMap<BlockId, u64>;

/// Returns true if the index in the store differs too much from the current blocks and should be
/// written again.
pub(super) fn is_old(stored: &Stored, now: &[Entry]) -> bool {
    let present = now
        .iter()
        .filter(|entry| stored.get(&entry.meta.id) == Some(&entry.written_unix_nano))
        .count();
    let (missing, gone) = (now.len() - present, stored.len().saturating_sub(present));
    missing > MISSING_MAX || gone > MISSING_MAX.max(now.len()) || (now.is_empty() && gone > 0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::memory::InMemory;

    use super::*;
    use crate::{
        examples::{block, id, tenant},
        meta::FORMAT,
    };

    fn entries(count: u128) -> Vec<Entry> {
        (0..count)
            .map(|number| Entry {
                written_unix_nano: number as u64,
                meta: Arc::new(block(number, 0, 10)),
            })
            .collect()
    }

    #[tokio::test]
    async fn an_index_is_read_as_it_was_written() {
        let store = InMemory::new();
        assert!(read(&store, &tenant()).await.is_empty());
        write(&store, &tenant(), &entries(100)).await.unwrap();
        let index = read(&store, &tenant()).await;
        assert_eq!((index.len(), &index[&id(7)]), (100, &entries(100)[7]));
        write(&store, &tenant(), &[]).await.unwrap();
        assert!(store.get(&path(&tenant())).await.is_err());
        write(&store, &tenant(), &[]).await.unwrap();
    }

    #[tokio::test]
    async fn a_damaged_index_is_as_good_as_none() {
        let store = InMemory::new();
        write(&store, &tenant(), &entries(100)).await.unwrap();
        let whole = store.get(&path(&tenant())).await.unwrap().bytes().await.unwrap();
        for at in (0..whole.len()).step_by(97) {
            let mut bytes = whole.to_vec();
            bytes[at] ^= 0x10;
            store.put(&path(&tenant()), bytes.into()).await.unwrap();
            for entry in read(&store, &tenant()).await.values() {
                assert!(entries(100).contains(entry), "byte {at}");
            }
            store.put(&path(&tenant()), whole.slice(..at).into()).await.unwrap();
            assert!(read(&store, &tenant()).await.is_empty(), "cut at {at}");
        }
    }

    #[test]
    fn metas_of_other_formats_and_tenants_are_left_out() {
        let line = Line { written_unix_nano: 1, meta: block(1, 0, 10) };
        let line = serde_json::to_string(&line).unwrap();
        let text = [
            line.replace(FORMAT, "skein9"),
            line.replace(tenant().as_str(), "somebody-else"),
            "{}".into(),
            line,
        ];
        let bytes = zstd::encode_all(text.join("\n").as_bytes(), LEVEL).unwrap();
        assert_eq!(parse(&bytes, &tenant()).unwrap().len(), 1);
    }

    #[test]
    fn an_index_is_old_when_many_blocks_came_or_went() {
        let stored = |count| -> Stored {
            entries(count)
                .into_iter()
                .map(|entry| (entry.meta.id, entry.written_unix_nano))
                .collect()
        };
        assert!(!is_old(&stored(0), &entries(50)));
        assert!(is_old(&stored(0), &entries(51)));
        assert!(!is_old(&stored(1000), &entries(1050)));
        assert!(!is_old(&stored(1000), &entries(500)));
        assert!(is_old(&stored(1000), &entries(499)));
        assert!(is_old(&stored(1), &[]));
        assert!(!is_old(&stored(0), &[]));
    }
}
