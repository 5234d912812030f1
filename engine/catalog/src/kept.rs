//! The single traces that a tenant keeps beyond its retention: one object, `@kept/<tenant>`. It lies
//! outside of `@catalog/`, because it cannot be built again from the blocks.

mod batching;

use object_store::{ObjectStore, UpdateVersion, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use skein_store::{checksum, corruption, swap};

pub use self::batching::KeptWriter;
use super::conditional::{self, TRIES_MAX, changes_too_often};

/// The folder of all lists. It cannot be the name of a tenant.
pub const KEPT_FOLDER: &str = "@kept";
/// The most traces that a tenant keeps.
pub const KEPT_TRACES_MAX: usize = 10_000;

/// The kept traces of a tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Kept {
    /// A random id for each write. It is nil if the tenant has never kept a trace.
    pub version: BlockId,
    /// The traces, by ascending ids. Some may have run out.
    pub traces: Vec<KeptId>,
    /// The traces that were removed, or are kept for a shorter time now, ascending. The scheduler
    /// downsamples their blocks again. Beyond [`KEPT_TRACES_MAX`] of them, a trace stays until its old time.
    pub released: Vec<u128>,
}

impl Kept {
    /// Returns the traces whose time has not run out.
    pub fn running(&self, now_unix_nano: u64) -> impl Iterator<Item = &KeptId> {
        self.traces.iter().filter(move |it| it.until_unix_nano > now_unix_nano)
    }

    /// Returns true if a trace that was kept until `end` must have been released since. A list that was
    /// never written proves nothing: a copy of the store may not have reached it yet.
    pub fn lacks_end(&self, end: u64) -> bool {
        self.version != BlockId::default() && self.traces.iter().all(|it| it.until_unix_nano != end)
    }

    fn add(&mut self, tenant: &TenantId, entry: KeptId, now_unix_nano: u64) -> Result<()> {
        let KeptId { id, until_unix_nano } = entry;
        if self.traces.iter().any(|kept| kept.id == id && kept.until_unix_nano > until_unix_nano) {
            self.release(id);
        }
        let traces = &mut self.traces;
        traces.retain(|kept| kept.id != id && kept.until_unix_nano > now_unix_nano);
        if traces.len() >= KEPT_TRACES_MAX {
            return Err(Error::exhausted(format!(
                "tenant {tenant} has reached the limit of {KEPT_TRACES_MAX} individually kept \
                 traces; remove some, or keep them with a rule in compaction.keep"
            )));
        }
        let at = traces.partition_point(|kept| kept.id < id);
        traces.insert(at, entry);
        Ok(())
    }

    /// Returns true if one of `ids`, which ascend, was kept.
    fn remove_all(&mut self, ids: &[u128]) -> bool {
        let is_meant = |kept: &mut KeptId| ids.binary_search(&kept.id).is_ok();
        let removed: Vec<KeptId> = self.traces.extract_if(.., is_meant).collect();
        removed.iter().for_each(|kept| self.release(kept.id));
        !removed.is_empty()
    }

    fn release(&mut self, id: u128) {
        if let Err(at) = self.released.binary_search(&id)
            && self.released.len() < KEPT_TRACES_MAX
        {
            self.released.insert(at, id);
        }
    }
}

/// A kept trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeptId {
    /// The id of the trace.
    pub id: u128,
    /// The time until which it is kept.
    pub until_unix_nano: u64,
}

/// The stored form: ids are hex digits, since many readers of JSON round large numbers.
#[derive(Serialize, Deserialize)]
struct Stored {
    version: BlockId,
    traces: Vec<(String, u64)>,
    #[serde(default)]
    released: Vec<String>,
}

/// Returns the path of a tenant's list.
pub fn kept_path(tenant: &TenantId) -> Path {
    Path::parse(format!("{KEPT_FOLDER}/{tenant}")).expect("a tenant id is a valid part of a path")
}

/// Reads a tenant's list. Cost: one request. Errors: `Data` for damage, and those of the store.
pub async fn read(store: &dyn ObjectStore, tenant: &TenantId) -> Result<Kept> {
    Ok(read_versioned(store, &kept_path(tenant)).await?.0)
}

/// Keeps a trace until the given time, also if it was to be kept for longer. Drops the entries that
/// have run out. Cost: two requests. Errors: `Exhausted` if the list is full, and those of [`read`].
pub async fn add(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: u128,
    until_unix_nano: u64,
    now_unix_nano: u64,
) -> Result<()> {
    let entry = KeptId { id, until_unix_nano };
    let adding = |list: &mut Kept| list.add(tenant, entry, now_unix_nano).map(|()| true);
    change(store, tenant, adding).await.map(drop)
}

/// Adds those of `traces` that the list lacks, as far as it has room. Cost and errors: see [`read`].
pub async fn add_missing(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    traces: &[KeptId],
) -> Result<()> {
    let adding = |list: &mut Kept| {
        let before = list.traces.len();
        for trace in traces {
            if let Err(at) = list.traces.binary_search_by_key(&trace.id, |kept| kept.id)
                && list.traces.len() < KEPT_TRACES_MAX
            {
                list.traces.insert(at, *trace);
            }
        }
        Ok(list.traces.len() > before)
    };
    change(store, tenant, adding).await.map(drop)
}

/// Stops keeping a trace. Returns false if it was not kept. Cost and errors: see [`add`].
pub async fn remove(store: &dyn ObjectStore, tenant: &TenantId, id: u128) -> Result<bool> {
    remove_all(store, tenant, &[id]).await
}

/// Works like [`remove`] for many traces. `ids` must ascend.
pub async fn remove_all(store: &dyn ObjectStore, tenant: &TenantId, ids: &[u128]) -> Result<bool> {
    change(store, tenant, |list: &mut Kept| Ok(list.remove_all(ids))).await
}

/// Empties [`Kept::released`] if the list still has this `version`. Cost and errors: see [`add`].
pub async fn forget_released(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    version: BlockId,
) -> Result<()> {
    let forgetting = |list: &mut Kept| {
        Ok(list.version == version && !std::mem::take(&mut list.released).is_empty())
    };
    change(store, tenant, forgetting).await.map(drop)
}

/// Applies `edit` to the stored list, and writes the result if `edit` returns true.
async fn change(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    edit: impl FnMut(&mut Kept) -> Result<bool> + Send,
) -> Result<bool> {
    change_with(&conditional::writer(), store, tenant, edit).await
}

async fn change_with(
    writer: &swap::ConditionalWriter,
    store: &dyn ObjectStore,
    tenant: &TenantId,
    mut edit: impl FnMut(&mut Kept) -> Result<bool> + Send,
) -> Result<bool> {
    let path = kept_path(tenant);
    for _ in 0..TRIES_MAX {
        let (mut list, seen) = read_versioned(store, &path).await?;
        if !edit(&mut list)? {
            return Ok(false);
        }
        let hex = |id: &u128| format!("{id:032x}");
        let stored = Stored {
            version: BlockId::random(),
            traces: list.traces.iter().map(|kept| (hex(&kept.id), kept.until_unix_nano)).collect(),
            released: list.released.iter().map(hex).collect(),
        };
        let bytes = checksum::to_json(&stored)?;
        if writer.write(store, &path, bytes, seen.as_ref()).await? == swap::Swap::Done {
            return Ok(true);
        }
    }
    Err(changes_too_often(&path))
}

async fn read_versioned(
    store: &dyn ObjectStore,
    path: &Path,
) -> Result<(Kept, Option<UpdateVersion>)> {
    let Some(found) = swap::read(store, path).await? else { return Ok((Kept::default(), None)) };
    let advised = |error: Error| {
        Error::data(format!("{error}; restore it, or delete it to clear the list of kept traces"))
    };
    let corrupt = || advised(corruption::found(path, "it has invalid trace ids"));
    let stored: Stored = checksum::from_json(path, &found.bytes).map_err(advised)?;
    let entry = |(id, until_unix_nano): &(String, u64)| {
        Some(KeptId { id: u128::from_str_radix(id, 16).ok()?, until_unix_nano: *until_unix_nano })
    };
    let traces: Option<Vec<KeptId>> = stored.traces.iter().map(entry).collect();
    let traces = traces.filter(|it| it.is_sorted_by_key(|kept| kept.id)).ok_or_else(corrupt)?;
    let released = stored.released.iter().map(|id| u128::from_str_radix(id, 16).ok());
    let released = released.collect::<Option<_>>().ok_or_else(corrupt)?;
    Ok((Kept { version: stored.version, traces, released }, Some(found.version)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::{ObjectStoreExt, memory::InMemory};
    use skein_base::error::ErrorKind;

    use super::*;
    use crate::examples::tenant;

    #[tokio::test]
    async fn traces_are_added_renewed_removed_and_run_out() {
        let (store, tenant) = (InMemory::new(), tenant());
        assert_eq!(read(&store, &tenant).await.unwrap(), Kept::default());
        for (id, until, now) in [(u128::MAX, 50, 0), (3, 10, 0), (7, 20, 0), (7, 40, 10)] {
            add(&store, &tenant, id, until, now).await.unwrap();
        }
        let before = read(&store, &tenant).await.unwrap();
        let pairs: Vec<_> = before.traces.iter().map(|it| (it.id, it.until_unix_nano)).collect();
        assert_eq!(pairs, [(7, 40), (u128::MAX, 50)]);
        assert!(!remove(&store, &tenant, 3).await.unwrap());
        assert_eq!(read(&store, &tenant).await.unwrap(), before);
        assert!(remove(&store, &tenant, 7).await.unwrap());
        add(&store, &tenant, u128::MAX, 30, 10).await.unwrap();
        forget_released(&store, &tenant, before.version).await.unwrap();
        let after = read(&store, &tenant).await.unwrap();
        assert_eq!(after.released, [7, u128::MAX]);
        forget_released(&store, &tenant, after.version).await.unwrap();
        assert!(read(&store, &tenant).await.unwrap().released.is_empty());
    }

    #[tokio::test]
    async fn a_full_list_and_a_corrupt_one_are_not_overwritten() {
        let (store, tenant) = (InMemory::new(), tenant());
        let fill = |list: &mut Kept| {
            let ids = 0..KEPT_TRACES_MAX as u128;
            list.traces.extend(ids.map(|id| KeptId { id, until_unix_nano: 9 }));
            Ok(true)
        };
        change(&store, &tenant, fill).await.unwrap();
        add(&store, &tenant, 5, 20, 0).await.unwrap();
        let refused = add(&store, &tenant, u128::MAX, 20, 0).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Exhausted);
        store.put(&kept_path(&tenant), "{".into()).await.unwrap();
        assert_eq!(add(&store, &tenant, 1, 20, 0).await.unwrap_err().kind(), ErrorKind::Data);
    }
}
