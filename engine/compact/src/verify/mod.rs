//! Verifies the objects of a store or a backup, for `skein verify` and for the scrubber.
//!
//! A [`Verifier`] lists [`Item`]s, and verifies one at a time with bounded memory. It only reads. The
//! store may be in use: an object counts as missing only if the store still refers to it afterwards.
//!
//! | module | job |
//! |---|---|
//! | `items` | lists what there is to verify |
//! | `blocks` | verifies the directory of a block |
//! | `segments` | verifies an index segment |
//! | `state` | verifies manifests, kept lists, deletion requests and other small objects |

mod blocks;
mod items;
mod segments;
mod state;

use std::sync::Arc;

use object_store::{ObjectStore, path::Path};
use serde::Serialize;
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{BlockMeta, manifest::Manifest, segment::IndexSegments};
use skein_spans::BlockId;
pub use skein_store::checksum::Integrity;
use skein_store::corruption;

pub use self::{blocks::verify_block, items::Item, segments::verify_segment};
pub use crate::read_only::Meter;
use crate::read_only::ReadOnly;

/// The memory for the block lists of index segments.
const CACHE_BYTES: u64 = 32 << 20;

/// The kind of a stored object. It decides how the object is verified and repaired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ObjectKind {
    /// `data.parquet` or `index` of a live block.
    Block,
    /// A bloom filter of a live block.
    Bloom,
    /// The `meta.json` of a block.
    Meta,
    /// Any object of a block that is replaced or expired.
    CompactedBlock,
    /// The manifest of a tenant.
    Manifest,
    /// An index segment.
    Segment,
    /// An index segment whose corrupt bytes no query or job reads.
    UnusedSegment,
    /// The blocks of a lost or corrupt index segment. Only their totals in the manifest are known.
    IndexedBlocks,
    /// The list of a tenant's kept traces.
    KeptList,
    /// An open request to delete or mask traces.
    Deletion,
    /// The owner record of a WAL in the store.
    WalOwner,
    /// A WAL segment. The [`Verifier`] does not read these.
    Wal,
    /// Any other object that Skein writes.
    State,
}

/// What is wrong with an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Problem {
    /// It fails its checksum, is truncated, or cannot be decoded.
    Corrupt,
    /// A manifest or a meta refers to it, and it does not exist.
    Missing,
    /// The store has failed to return it.
    Unreadable,
    /// It has a format that this version cannot read, or belongs to another block.
    Unsupported,
}

/// An object with a problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[allow(missing_docs)]
pub struct Finding {
    pub object: String,
    pub kind: ObjectKind,
    pub problem: Problem,
    pub detail: String,
}

impl Finding {
    /// Describes the `error` that reading the object `path` has returned.
    pub fn of(path: &Path, kind: ObjectKind, error: &Error) -> Self {
        let (problem, detail) = match (error.kind(), corruption::problem_of(error)) {
            (_, Some(problem)) => (Problem::Corrupt, problem.to_owned()),
            (ErrorKind::NotFound, _) => (Problem::Missing, "it does not exist".to_owned()),
            (ErrorKind::Data, _) => (Problem::Unsupported, error.to_string()),
            _ => (Problem::Unreadable, error.to_string()),
        };
        Self { object: path.to_string(), kind, problem, detail }
    }

    /// Returns the error for a failed read: `Unreadable` if the fault is the object's, and `Unavailable`
    /// if it is the store's.
    pub(crate) async fn diagnose(&self, store: &dyn ObjectStore) -> Error {
        let error = Error::unavailable(format!("failed to read {}: {}", self.object, self.detail));
        corruption::diagnose(store, &items::path(&self.object), None, error).await
    }
}

/// The result of verifying one [`Item`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The number of objects that match their checksums.
    pub verified: u64,
    /// The number of objects that have no checksum, and could be decoded.
    pub without_checksum: u64,
    /// True for a block directory that has no meta and is in no manifest.
    pub is_incomplete: bool,
    /// The objects with a problem.
    pub findings: Vec<Finding>,
}

impl Verdict {
    /// Records the result of verifying the object `path`.
    pub fn add(&mut self, path: &Path, kind: ObjectKind, result: Result<Integrity>) {
        match result {
            Ok(Integrity::Verified) => self.verified += 1,
            Ok(Integrity::NoChecksum) => self.without_checksum += 1,
            Err(error) => self.findings.push(Finding::of(path, kind, &error)),
        }
    }

    fn has_missing(&self) -> bool {
        self.findings.iter().any(|finding| finding.problem == Problem::Missing)
    }

    /// Forgets the missing objects, which were deleted on purpose after they were listed.
    fn excuse_missing(&mut self) {
        self.findings.retain(|finding| finding.problem != Problem::Missing);
    }
}

/// How much a [`Verifier`] reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Everything. Blocks without checksums are decoded, which takes the memory of a row group.
    Full,
    /// Of a data file without checksums only the size, and of a compacted block only the meta.
    Checksums,
}

/// Lists and verifies the objects of a store.
#[derive(Debug)]
pub struct Verifier {
    store: Arc<dyn ObjectStore>,
    segments: IndexSegments,
    depth: Depth,
    /// The last result of `unclaimed_blocks`, with the write id of its manifest.
    unclaimed: tokio::sync::Mutex<Option<(BlockId, Vec<Arc<BlockMeta>>)>>,
}

impl Verifier {
    /// Makes a verifier of `store` that tells `meter` of each request.
    pub fn new(store: Arc<dyn ObjectStore>, depth: Depth, meter: Arc<dyn Meter>) -> Self {
        let store: Arc<dyn ObjectStore> = Arc::new(ReadOnly::new(store, meter));
        Self {
            segments: IndexSegments::new(store.clone(), CACHE_BYTES),
            store,
            depth,
            unclaimed: Default::default(),
        }
    }

    /// Reads and verifies all objects of `item`.
    pub async fn verify(&self, item: &Item) -> Verdict {
        let verdict = match item.target() {
            items::Target::Block(tenant, id) => {
                self.verify_directory(&tenant, id, item.serial).await
            }
            items::Target::Segment(tenant, id) => self.verify_named_segment(&tenant, id).await,
            items::Target::State(path) => self.verify_state(&path).await,
        };
        for finding in verdict.findings.iter().filter(|it| it.problem == Problem::Missing) {
            // No reader has counted it, because objects also disappear for good reasons.
            drop(corruption::found(&items::path(&finding.object), "it is missing"));
        }
        verdict
    }

    /// Returns the current manifest, or None if there is no usable one. Its own item tells why.
    async fn manifest(&self, tenant: &TenantId) -> Result<Option<Manifest>> {
        match Manifest::read(&*self.store, tenant).await {
            Err(error) if error.is_damage() || error.kind() == ErrorKind::StoreDenied => Ok(None),
            read => Ok(read?.map(|(manifest, _)| manifest)),
        }
    }
}
