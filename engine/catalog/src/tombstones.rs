//! `@deletions/erased/<tenant>/<id>`: the hashes of the trace ids of a finished deletion. With them, a
//! restore leaves these traces out of an older backup, the poller withholds blocks that reappear with
//! them, and ingesters discard or mask their spans. They take about 11 bytes per trace.

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use object_store::{ObjectStore, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use twox_hash::XxHash64;

use super::{
    cancellation::prefix,
    ranges::Ranges,
    records,
    redaction::{MaskRule, detectors::Detector},
};

/// The seed of [`hash`]. It is part of the format.
const SEED: u64 = u64::from_be_bytes(*b"skeindel");

#[derive(Serialize, Deserialize)]
struct Stored {
    /// Base64 of the hashes, each in little-endian order.
    hashes: String,
    /// See [`Tombstones::levels`], in Base64.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    levels: String,
    /// Encoded like `hashes`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    arrivals: String,
    /// Encoded like `hashes`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    restored: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    times: Option<Ranges>,
    #[serde(default, rename = "nextSerial")]
    next_serial: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mask: Option<StoredMask>,
}

/// A [`MaskRule`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredMask {
    attributes: Vec<String>,
    shape: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    detectors: Vec<Detector>,
    /// Encoded like [`Stored::hashes`].
    look_alikes: Option<String>,
}

/// The traces of a finished request.
#[derive(Debug, Clone, Default)]
pub struct Tombstones {
    /// The hashes of their ids, ascending.
    pub hashes: Vec<u64>,
    /// For each trace of a mask, the lowest compaction level among the blocks that had it at the end.
    /// Copying a trace raises its level, so a block below this one is older than the masked copy. Empty
    /// for deletions, and for the masks of earlier versions.
    pub levels: Vec<u8>,
    /// Like `levels`, for the earliest arrival among these blocks, which no copy lowers. A block that
    /// expired before the mask can have a higher level. Empty before version 0.6.0.
    pub arrivals: Vec<u64>,
    /// The hashes of the traces that a partial or unfinished undo has brought back, ascending.
    pub restored: Vec<u64>,
    /// The Unix seconds for which the request has left no Tempo block. None if version 0.4.0 finished it.
    pub times: Option<Ranges>,
    /// The next serial of the manifest at the end of the request, or 0 if it is not known.
    pub next_serial: u64,
    /// What a mask does to late spans. None for deletions, and for the masks of versions up to 0.6.0.
    pub mask: Option<MaskRule>,
}

impl Tombstones {
    /// Returns the hashes of the traces that no undo has brought back, ascending.
    pub fn erased(&self) -> impl Iterator<Item = u64> {
        self.hashes.iter().copied().filter(|hash| self.restored.binary_search(hash).is_err())
    }

    /// Stores them. Errors: those of the store.
    pub async fn write(
        &self,
        store: &dyn ObjectStore,
        tenant: &TenantId,
        deletion: BlockId,
    ) -> Result<()> {
        let stored = Stored {
            hashes: encode(&self.hashes),
            levels: BASE64.encode(&self.levels),
            arrivals: encode(&self.arrivals),
            restored: encode(&self.restored),
            times: self.times.clone(),
            next_serial: self.next_serial,
            mask: self.mask.as_ref().map(|rule| StoredMask {
                attributes: rule.attributes.clone(),
                shape: rule.pattern.clone(),
                detectors: rule.detectors.clone(),
                look_alikes: rule.look_alikes.as_deref().map(encode),
            }),
        };
        records::write(store, &path(tenant, deletion), &stored).await
    }

    /// Result and errors: see [`read`].
    pub async fn read(
        store: &dyn ObjectStore,
        tenant: &TenantId,
        deletion: BlockId,
    ) -> Result<Option<Self>> {
        let stored = match records::read::<Stored>(store, &path(tenant, deletion)).await {
            Err(error) if error.kind() == ErrorKind::Data => None,
            read => read?,
        };
        Ok(stored.and_then(|stored| {
            Some(Self {
                hashes: decode(&stored.hashes)?,
                levels: BASE64.decode(stored.levels).ok()?,
                arrivals: decode(&stored.arrivals)?,
                restored: decode(&stored.restored)?,
                times: stored.times,
                next_serial: stored.next_serial,
                mask: stored.mask.map(|mask| MaskRule {
                    attributes: mask.attributes,
                    pattern: mask.shape,
                    detectors: mask.detectors,
                    look_alikes: mask.look_alikes.map(|text| decode(&text).unwrap_or_default()),
                }),
            })
        }))
    }
}

fn encode(hashes: &[u64]) -> String {
    let bytes: Vec<u8> = hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect();
    BASE64.encode(bytes)
}

fn decode(text: &str) -> Option<Vec<u64>> {
    let bytes = BASE64.decode(text).ok()?;
    Some(bytes.as_chunks::<8>().0.iter().copied().map(u64::from_le_bytes).collect())
}

/// Returns the hash of a trace id.
pub fn hash(trace: u128) -> u64 {
    XxHash64::oneshot(SEED, &trace.to_be_bytes())
}

/// Returns the path of the tombstones of a request.
pub fn path(tenant: &TenantId, deletion: BlockId) -> Path {
    prefix("erased", tenant).join(deletion.to_string())
}

/// Returns the hashes of a deletion. Returns None if the object is corrupt or missing; version
/// `41e73e2e` wrote none. Errors: those of the store.
pub async fn read(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    deletion: BlockId,
) -> Result<Option<Vec<u64>>> {
    Ok(Tombstones::read(store, tenant, deletion).await?.map(|stored| stored.hashes))
}
