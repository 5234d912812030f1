//! Requests to delete or mask traces. They lie outside of `@catalog/`, because they cannot be built
//! again from the blocks.
//!
//! | object | content |
//! |---|---|
//! | `@deletions/open/<tenant>/<id>` | a request with its query and the ids of its traces |
//! | `@deletions/done/<tenant>/<id>` | the receipt of a finished request, without query, pattern and ids |
//! | `@catalog/new/<tenant>/deletion-<id>` | the [marker](crate::markers) of an open request |
//!
//! The query and the pattern name the secret. So no error and no `Debug` text here shows them.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use skein_store::swap;

use super::{
    cancellation::Undo,
    conditional::{TRIES_MAX, changes_too_often, write_if_unchanged},
    markers::{delete_deletion_marker, write_deletion_marker},
    ranges::Ranges,
    redaction::{Redaction, detectors::Detector},
    removal::or_gone,
};

/// The folder of all requests. It cannot be the name of a tenant.
pub const DELETIONS_FOLDER: &str = "@deletions";
const OPEN: &str = "open";
const DONE: &str = "done";
/// The version of the stored form.
const VERSION: u32 = 1;
/// The most requests that are read at the same time.
const READS_AT_ONCE: usize = 32;

/// The change that a request makes to its traces.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Removes whole traces.
    Delete,
    /// Replaces texts in their spans.
    Mask {
        /// The names of the attributes that are replaced, or to which the pattern applies.
        attributes: Vec<String>,
        /// A regular expression whose matches are replaced.
        pattern: Option<String>,
        /// The built-in patterns that take the place of `pattern`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        detectors: Vec<Detector>,
    },
}

impl Action {
    /// Compiles a mask. Returns None for a deletion. Errors: `Invalid`.
    pub fn redaction(&self) -> Result<Option<Redaction>> {
        match self {
            Self::Delete => Ok(None),
            Self::Mask { attributes, pattern, detectors } => {
                Redaction::with_detectors(attributes, pattern.as_deref(), detectors).map(Some)
            }
        }
    }
}

/// The progress of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    /// Queries skip the traces.
    #[default]
    Hidden,
    /// Each block that had one of the traces is replaced.
    Rewritten,
    /// The old bytes are gone.
    Erased,
    /// A block or a process is in the way. The request is tried again.
    Incomplete,
}

/// The facts about a request that stay when it is finished.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Receipt {
    /// The progress.
    pub state: State,
    /// The name of the API key that made the request.
    pub key_name: Option<String>,
    /// The time of the request.
    pub requested_unix_nano: u64,
    /// The time at which it became [`State::Rewritten`].
    pub rewritten_unix_nano: Option<u64>,
    /// The time at which it became [`State::Erased`].
    pub erased_unix_nano: Option<u64>,
    /// The number of listed traces.
    pub traces: u64,
    /// The number of spans that were deleted or masked.
    pub spans: u64,
    /// The blocks that had the traces.
    pub replaced_blocks: Vec<BlockId>,
    /// The blocks that have taken their place.
    pub new_blocks: Vec<BlockId>,
    /// A sentence for each block and process that makes the request [`State::Incomplete`].
    pub obstacles: Vec<String>,
    /// A sentence for each kind of data that the request is known to miss. They quote no secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<String>,
    /// Set if the request was cancelled, or a restore has brought its traces back. A cancelled request
    /// stays [`State::Incomplete`], so that version `41e73e2e` can read it and calls nothing erased.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<Undo>,
    /// True if its [tombstones](crate::tombstones) must exist. Versions up to 0.4.0 do not set this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_tombstones: bool,
}

impl Receipt {
    /// Returns true if the traces are erased, and must stay so.
    pub fn is_in_force(&self) -> bool {
        self.state == State::Erased && self.undo.is_none()
    }

    /// Returns true if the traces are back.
    pub fn is_undone(&self) -> bool {
        self.undo.as_ref().is_some_and(|undo| undo.finished_unix_nano.is_some())
    }
}

/// A request to delete or mask traces.
#[derive(Clone, PartialEq, Eq)]
pub struct Deletion {
    /// A random id.
    pub id: BlockId,
    /// The change to the traces.
    pub action: Action,
    /// The search that found the traces, if they were not named by their ids.
    pub query: Option<String>,
    /// The ids of the traces, ascending. They never change while the request is open.
    pub traces: Vec<u128>,
    /// A superset of the Unix seconds that the traces touch. All seconds if these are not known.
    pub times: Ranges,
    /// The progress and the result.
    pub receipt: Receipt,
}

impl Deletion {
    /// Returns true if queries must skip the traces. Masked ones show again when they are rewritten.
    pub fn hides(&self) -> bool {
        let Receipt { state, rewritten_unix_nano, .. } = self.receipt;
        match self.action {
            _ if state == State::Erased => false,
            Action::Delete => true,
            Action::Mask { .. } => state != State::Rewritten && rewritten_unix_nano.is_none(),
        }
    }

    /// Returns true if the request lists this trace.
    pub fn has(&self, trace: u128) -> bool {
        self.traces.binary_search(&trace).is_ok()
    }
}

impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Delete { "Delete" } else { "Mask" })
    }
}

impl fmt::Debug for Deletion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Deletion")
            .field("id", &self.id)
            .field("action", &self.action)
            .field("traces", &self.traces.len())
            .field("state", &self.receipt.state)
            .finish_non_exhaustive()
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    version: u32,
    /// A random id for each write, since a conditional write needs a unique text.
    write: BlockId,
    action: Action,
    query: Option<String>,
    times: Ranges,
    receipt: Receipt,
    /// Hex digits, since many readers of JSON round large numbers.
    traces: Vec<String>,
    /// One changed digit would show a listed trace and delete another one.
    traces_crc32: u32,
}

fn checksum(traces: &[u128]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    traces.iter().for_each(|id| hasher.update(&id.to_be_bytes()));
    hasher.finalize()
}

fn encode(deletion: &Deletion) -> Result<Bytes> {
    if !deletion.traces.is_sorted() {
        return Err(Error::internal("the trace IDs of a deletion are not sorted"));
    }
    let stored = Stored {
        version: VERSION,
        write: BlockId::random(),
        action: deletion.action.clone(),
        query: deletion.query.clone(),
        times: deletion.times.clone(),
        receipt: deletion.receipt.clone(),
        traces: deletion.traces.iter().map(|id| format!("{id:032x}")).collect(),
        traces_crc32: checksum(&deletion.traces),
    };
    skein_store::checksum::to_json(&stored)
}

/// Returns None for damage. The parser's own error could quote the secret.
fn decode(id: BlockId, bytes: &[u8]) -> Option<Deletion> {
    let Stored { version, action, query, times, receipt, traces, traces_crc32, .. } =
        serde_json::from_slice(bytes).ok()?;
    let traces = traces.iter().map(|id| u128::from_str_radix(id, 16).ok());
    let traces: Vec<u128> = traces.collect::<Option<_>>()?;
    let is_whole = version == VERSION && checksum(&traces) == traces_crc32;
    is_whole.then_some(Deletion { id, action, query, traces, times, receipt })
}

fn path_of(parts: &str) -> Path {
    Path::parse(format!("{DELETIONS_FOLDER}/{parts}")).expect("ids are valid parts of a path")
}

/// Returns the path of an open request.
pub fn open_path(tenant: &TenantId, id: BlockId) -> Path {
    path_of(&format!("{OPEN}/{tenant}/{id}"))
}

/// Returns the path of the receipt of a finished request.
pub fn done_path(tenant: &TenantId, id: BlockId) -> Path {
    path_of(&format!("{DONE}/{tenant}/{id}"))
}

/// Returns the error for a request that cannot be read.
pub(super) fn corrupt(path: &Path) -> Error {
    Error::data(format!(
        "{path} is corrupt, or a later version wrote it; restore it, or delete it and repeat the \
         request to delete or mask traces"
    ))
}

/// Stores a new request and its marker. Cost: two requests. Errors: those of the store.
pub async fn create(store: &dyn ObjectStore, tenant: &TenantId, deletion: &Deletion) -> Result<()> {
    put(store, &open_path(tenant, deletion.id), deletion).await?;
    let id = deletion.id;
    write_deletion_marker(store, tenant, id).await.map_err(|error| {
        error.context(format!(
            "deletion {id} is stored and will run, but does not hide its traces yet"
        ))
    })
}

/// Reads a request, open or finished. Cost: one or two requests. Errors: `Data` for damage, and
/// those of the store.
pub async fn read(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
) -> Result<Option<Deletion>> {
    // After a crash both objects may exist. Then the text is not erased yet.
    match read_open(store, tenant, id).await? {
        Some(open) => Ok(Some(open)),
        None => read_at(store, &done_path(tenant, id), id).await,
    }
}

/// Reads a request if it is open. Cost: one request. Errors: see [`read`].
pub async fn read_open(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
) -> Result<Option<Deletion>> {
    read_at(store, &open_path(tenant, id), id).await
}

/// Finishes an open request again if its receipt says that it was undone, and returns that receipt. An
/// old copy of the store brings such a request back without its cancellation. Cost: one request.
/// Errors: those of the store.
pub async fn finish_if_undone(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
) -> Result<Option<Deletion>> {
    match read_at(store, &done_path(tenant, id), id).await {
        Ok(Some(done)) if done.receipt.is_undone() => {
            finish(store, tenant, &done).await.map(|()| Some(done))
        }
        Err(error) if !error.is_damage() => Err(error),
        _ => Ok(None),
    }
}

/// Reads the request or the receipt at `path`. Cost: one request. Errors: see [`read`].
pub async fn read_at(
    store: &dyn ObjectStore,
    path: &Path,
    id: BlockId,
) -> Result<Option<Deletion>> {
    let Some(found) = swap::read(store, path).await? else { return Ok(None) };
    skein_store::checksum::verify(path, &found.bytes).map_err(|_| corrupt(path))?;
    decode(id, &found.bytes).map(Some).ok_or_else(|| corrupt(path))
}

/// Returns all requests of a tenant, newest first. Cost: two listings, and one request for each.
/// Errors: see [`read`].
pub async fn list(store: &dyn ObjectStore, tenant: &TenantId) -> Result<Vec<Deletion>> {
    // In this order, a request that is finished between the listings is in both.
    let open = list_open_of(store, tenant).await?;
    let done = list_ids(store, &path_of(&format!("{DONE}/{tenant}"))).await?;
    let mut reads: Vec<_> = open.iter().map(|&id| read(store, tenant, id).boxed()).collect();
    for id in done.into_values().flatten().filter(|id| !open.contains(id)) {
        reads.push(async move { read_at(store, &done_path(tenant, id), id).await }.boxed());
    }
    let found: Vec<Option<Deletion>> =
        stream::iter(reads).buffer_unordered(READS_AT_ONCE).try_collect().await?;
    let mut found: Vec<Deletion> = found.into_iter().flatten().collect();
    found.sort_by_key(|it| (std::cmp::Reverse(it.receipt.requested_unix_nano), it.id));
    Ok(found)
}

/// Returns the ids of the open requests of all tenants. Cost: one listing. Errors: those of the
/// store.
pub async fn list_open(store: &dyn ObjectStore) -> Result<BTreeMap<TenantId, Vec<BlockId>>> {
    list_ids(store, &path_of(OPEN)).await
}

/// Works like [`list_open`] for the finished requests.
pub async fn list_done(store: &dyn ObjectStore) -> Result<BTreeMap<TenantId, Vec<BlockId>>> {
    list_ids(store, &path_of(DONE)).await
}

/// Works like [`list_open`] for one tenant.
pub async fn list_open_of(store: &dyn ObjectStore, tenant: &TenantId) -> Result<Vec<BlockId>> {
    let mut all = list_ids(store, &path_of(&format!("{OPEN}/{tenant}"))).await?;
    Ok(all.remove(tenant).unwrap_or_default())
}

/// Works like [`list_open`] for the objects below `@deletions/<kind>/`.
pub(super) async fn list_kind(
    store: &dyn ObjectStore,
    kind: &str,
) -> Result<BTreeMap<TenantId, Vec<BlockId>>> {
    list_ids(store, &path_of(kind)).await
}

/// The objects of one request in a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct RequestObjects {
    pub open: Option<ObjectMeta>,
    pub decision: Option<ObjectMeta>,
    pub receipt: Option<ObjectMeta>,
    pub tombstones: Option<ObjectMeta>,
}

/// Returns the objects of all requests of all tenants. Cost: one listing. Errors: those of the store.
pub async fn list_objects(
    store: &dyn ObjectStore,
) -> Result<BTreeMap<(TenantId, BlockId), RequestObjects>> {
    let mut all: BTreeMap<_, RequestObjects> = BTreeMap::new();
    for (tenant, id, object) in list_below(store, &path_of("")).await? {
        let request = all.entry((tenant, id)).or_default();
        let slot = match object.location.as_ref().split('/').nth(1) {
            Some(OPEN) => &mut request.open,
            Some("decisions") => &mut request.decision,
            Some(DONE) => &mut request.receipt,
            Some("erased") => &mut request.tombstones,
            _ => continue,
        };
        *slot = Some(object);
    }
    Ok(all)
}

async fn list_below(
    store: &dyn ObjectStore,
    folder: &Path,
) -> Result<Vec<(TenantId, BlockId, ObjectMeta)>> {
    let listed: Result<Vec<ObjectMeta>, _> = store.list(Some(folder)).try_collect().await;
    let listed = listed.map_err(|e| Error::from(e).context(format!("listing {folder}")))?;
    let with_request = |object: ObjectMeta| {
        let (tenant, id) = object.location.as_ref().splitn(3, '/').nth(2)?.split_once('/')?;
        let (tenant, id) = (TenantId::parse(tenant).ok()?, BlockId::parse(id).ok()?);
        Some((tenant, id, object))
    };
    Ok(listed.into_iter().filter_map(with_request).collect())
}

async fn list_ids(
    store: &dyn ObjectStore,
    folder: &Path,
) -> Result<BTreeMap<TenantId, Vec<BlockId>>> {
    let mut all: BTreeMap<TenantId, Vec<BlockId>> = BTreeMap::new();
    for (tenant, id, _) in list_below(store, folder).await? {
        all.entry(tenant).or_default().push(id);
    }
    all.values_mut().for_each(|ids| ids.sort_unstable());
    Ok(all)
}

/// Stores the new receipt of an open request, and writes its marker again. Does nothing if the
/// request is finished, so a late scheduler cannot bring its text back. Cost: three requests.
/// Errors: those of the store.
pub async fn update(store: &dyn ObjectStore, tenant: &TenantId, deletion: &Deletion) -> Result<()> {
    let path = open_path(tenant, deletion.id);
    for _ in 0..TRIES_MAX {
        let Some(found) = swap::read(store, &path).await? else { return Ok(()) };
        if write_if_unchanged(store, &path, encode(deletion)?, Some(&found.version)).await? {
            return write_deletion_marker(store, tenant, deletion.id).await;
        }
    }
    Err(changes_too_often(&path))
}

/// Keeps only the receipt of a request, and deletes its marker. Can be repeated after a failure.
/// Cost: three requests. Errors: those of the store.
pub async fn finish(store: &dyn ObjectStore, tenant: &TenantId, deletion: &Deletion) -> Result<()> {
    let id = deletion.id;
    let action = match &deletion.action {
        Action::Delete => Action::Delete,
        Action::Mask { attributes, detectors, .. } => Action::Mask {
            attributes: attributes.clone(),
            pattern: None,
            detectors: detectors.clone(),
        },
    };
    let (times, receipt) = (Ranges::default(), deletion.receipt.clone());
    let done = Deletion { id, action, query: None, traces: Vec::new(), times, receipt };
    put(store, &done_path(tenant, id), &done).await?;
    // The request goes last, so that the next scheduler repeats all steps after a crash.
    delete_deletion_marker(store, tenant, id).await?;
    let path = open_path(tenant, id);
    or_gone(store.delete(&path).await).map_err(|e| e.context(format!("deleting {path}")))
}

async fn put(store: &dyn ObjectStore, path: &Path, deletion: &Deletion) -> Result<()> {
    let written = store.put(path, encode(deletion)?.into()).await;
    written.map(drop).map_err(|e| Error::from(e).context(format!("writing {path}")))
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::memory::InMemory;
    use skein_base::error::ErrorKind;

    use super::*;
    use crate::{
        examples::{id, tenant},
        markers::list_markers,
    };

    pub(crate) fn mask(number: u128, traces: &[u128]) -> Deletion {
        Deletion {
            id: id(number),
            action: Action::Mask {
                attributes: vec!["url".into()],
                pattern: Some("secret".into()),
                detectors: Vec::new(),
            },
            query: Some("{ span.url = \"secret\" }".into()),
            traces: traces.to_vec(),
            times: Ranges::of([5]),
            receipt: Receipt { requested_unix_nano: number as u64, ..Receipt::default() },
        }
    }

    #[tokio::test]
    async fn a_finished_request_loses_its_text_for_good() {
        let (store, tenant) = (InMemory::new(), tenant());
        let (mut first, second) = (mask(1, &[7, u128::MAX]), mask(2, &[]));
        create(&store, &tenant, &first).await.unwrap();
        create(&store, &tenant, &second).await.unwrap();
        assert_eq!(list_open(&store).await.unwrap()[&tenant], [id(1), id(2)]);
        assert!(first.hides() && !format!("{first:?}").contains("secret"));
        first.receipt.state = State::Rewritten;
        update(&store, &tenant, &first).await.unwrap();
        assert_eq!(list(&store, &tenant).await.unwrap(), [second, first.clone()]);
        assert!(!first.hides());

        finish(&store, &tenant, &first).await.unwrap();
        update(&store, &tenant, &first).await.unwrap();
        assert_eq!(list_open_of(&store, &tenant).await.unwrap(), [id(2)]);
        assert_eq!(list_markers(&store, &tenant).await.unwrap().deletions, [id(2)].into());
        let done = read(&store, &tenant, id(1)).await.unwrap().unwrap();
        assert_eq!((&done.receipt, done.traces.len()), (&first.receipt, 0));
        assert!(!String::from_utf8_lossy(&encode(&done).unwrap()).contains("secret"));
    }

    #[test]
    fn a_mask_without_detectors_has_the_stored_form_of_version_0_6() {
        let stored = r#"{"mask":{"attributes":["url"],"pattern":"secret"}}"#;
        let action: Action = serde_json::from_str(stored).unwrap();
        assert_eq!(action, mask(1, &[]).action);
        assert_eq!(serde_json::to_string(&action).unwrap(), stored);
    }

    #[tokio::test]
    async fn a_changed_id_is_damage() {
        let (store, tenant) = (InMemory::new(), tenant());
        let text = String::from_utf8(encode(&mask(1, &[0xabcdef])).unwrap().to_vec()).unwrap();
        let changed = text.replace("00abcdef", "00abcdee");
        store.put(&open_path(&tenant, id(1)), changed.into()).await.unwrap();
        assert_eq!(read(&store, &tenant, id(1)).await.unwrap_err().kind(), ErrorKind::Data);
    }
}
