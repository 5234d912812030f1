//! Counts the blocks in a local folder, without a server.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use serde_json::Value;
use skein_base::{
    clock::parse_rfc3339,
    error::{Error, Result},
};
use skein_catalog::meta::META_NAME;

use super::SECOND;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Blocks {
    pub(super) count: u64,
    pub(super) spans: u64,
    pub(super) bytes: u64,
}

/// Counts the live blocks of all tenants, with their spans and bytes.
pub(super) fn live_blocks(folder: &Path) -> Result<Blocks> {
    let mut sum = Blocks::default();
    for tenant in entries(folder) {
        for block in live_blocks_of(&tenant)? {
            sum = Blocks {
                count: sum.count + 1,
                spans: sum.spans + block.spans,
                bytes: sum.bytes + bytes_below(&block.folder),
            };
        }
    }
    Ok(sum)
}

/// Works like [`live_blocks`], but also takes the data directory of VictoriaTraces. Each of its daily
/// partitions counts as a block.
pub(super) fn stored_by_any_server(folder: &Path) -> Result<Blocks> {
    let partitions = folder.join("partitions");
    if !partitions.is_dir() {
        return live_blocks(folder);
    }
    let count = entries(&partitions).len() as u64;
    Ok(Blocks { count, spans: 0, bytes: bytes_below(&partitions) })
}

fn bytes_below(folder: &Path) -> u64 {
    let bytes_of = |path: &PathBuf| match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => bytes_below(path),
        Ok(meta) => meta.len(),
        // A merge may have deleted the file after the folder was listed.
        Err(_) => 0,
    };
    entries(folder).iter().map(bytes_of).sum()
}

/// A block on local disk.
pub(super) struct BlockFolder {
    pub(super) folder: PathBuf,
    pub(super) spans: u64,
    pub(super) traces: u64,
    /// Start of the earliest span and end of the last, in Unix nanoseconds.
    pub(super) times: (u64, u64),
}

/// Returns the live blocks in a tenant's folder. A block is live if it has a meta and no other
/// block replaces it.
pub(super) fn live_blocks_of(tenant: &Path) -> Result<Vec<BlockFolder>> {
    let mut found: BTreeMap<String, BlockFolder> = BTreeMap::new();
    let mut replaced: BTreeSet<String> = BTreeSet::new();
    for folder in entries(tenant) {
        // The block may have been deleted after the folder was listed.
        let Ok(meta) = fs::read(folder.join(META_NAME)) else { continue };
        let meta: Value = serde_json::from_slice(&meta).map_err(|error| {
            Error::data(format!("failed to read {}", folder.join(META_NAME).display()))
                .with_source(error)
        })?;
        let id = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let number = |key: &str| meta[key].as_u64().unwrap_or(0);
        let (spans, traces) = (number("totalSpans"), number("totalObjects"));
        // Tempo's metas have only whole seconds, which are rounded down.
        let time = |key: &str| meta[key].as_str().and_then(parse_rfc3339);
        let start = meta["minStartUnixNano"].as_u64().or(time("startTime"));
        let end = meta["maxEndUnixNano"].as_u64().or(time("endTime").map(|it| it + SECOND));
        let times = (start.unwrap_or(0), end.unwrap_or(0));
        found.insert(id, BlockFolder { folder, spans, traces, times });
        replaced.extend(
            meta["replaces"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|id| id.as_str().map(str::to_owned)),
        );
    }
    found.retain(|id, _| !replaced.contains(id));
    Ok(found.into_values().collect())
}

/// Returns the time range of all spans in blocks, in Unix seconds, or None if there are no blocks.
pub(super) fn seconds_of_blocks(blocks: &Path) -> Result<Option<(u64, u64)>> {
    let mut all: Option<(u64, u64)> = None;
    for tenant in entries(blocks) {
        for BlockFolder { times: (start, end), .. } in live_blocks_of(&tenant)? {
            let (first, last) = all.unwrap_or((u64::MAX, 0));
            all = Some((first.min(start / SECOND), last.max(end.div_ceil(SECOND))));
        }
    }
    Ok(all)
}

pub(super) fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder)
        .map(|entries| entries.flatten().map(|entry| entry.path()).collect())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn the_time_range_covers_tempo_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("single-tenant/a");
        fs::create_dir_all(&folder).unwrap();
        let meta =
            json!({ "startTime": "1970-01-01T00:01:05Z", "endTime": "1970-01-01T00:01:08Z" });
        fs::write(folder.join(META_NAME), meta.to_string()).unwrap();
        assert_eq!(seconds_of_blocks(dir.path()).unwrap(), Some((65, 69)));
    }

    #[test]
    fn partitions_count_with_all_their_files() {
        let dir = tempfile::tempdir().unwrap();
        let day = dir.path().join("partitions/20270110");
        fs::create_dir_all(day.join("datadb/part")).unwrap();
        fs::write(day.join("parts.json"), [0; 10]).unwrap();
        fs::write(day.join("datadb/part/values.bin"), [0; 100]).unwrap();
        let expected = Blocks { count: 1, spans: 0, bytes: 110 };
        assert_eq!(stored_by_any_server(dir.path()).unwrap(), expected);
    }

    #[test]
    fn replaced_blocks_do_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let block = |id: &str, spans: u64, replaces: &[&str]| {
            let folder = dir.path().join("single-tenant").join(id);
            fs::create_dir_all(&folder).unwrap();
            fs::write(
                folder.join(META_NAME),
                json!({ "totalSpans": spans, "replaces": replaces }).to_string(),
            )
            .unwrap();
            fs::write(folder.join("data.parquet"), vec![0; 100]).unwrap();
        };
        block("a", 5, &[]);
        block("b", 7, &[]);
        block("c", 12, &["a", "b"]);
        block("d", 1, &[]);
        let meta =
            json!({ "minStartUnixNano": 5_500_000_000u64, "maxEndUnixNano": 8_100_000_000u64 });
        fs::write(dir.path().join("single-tenant/c").join(META_NAME), {
            let mut meta = meta;
            meta["totalSpans"] = 12.into();
            meta["replaces"] = json!(["a", "b"]);
            meta.to_string()
        })
        .unwrap();
        fs::create_dir_all(dir.path().join("single-tenant/unfinished")).unwrap();
        let live = live_blocks(dir.path()).unwrap();
        assert_eq!((live.count, live.spans), (2, 13));
        assert_eq!(live_blocks(Path::new("/nowhere/at/all")).unwrap(), Blocks::default());
        assert_eq!(seconds_of_blocks(dir.path()).unwrap(), Some((0, 9)));
        assert_eq!(seconds_of_blocks(Path::new("/nowhere/at/all")).unwrap(), None);
    }
}
