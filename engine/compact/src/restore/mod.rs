//! `skein restore`: brings back the spans of one tenant from a **source**. This is a backup, or the
//! store's own expired and downsampled blocks. `docs/guides/backup.md` is the manual.
//!
//! Compaction gives spans new blocks, so block ids cannot tell what is missing. A restore compares
//! spans instead, and copies only blocks that have missing ones. So it can be repeated at any point.
//!
//! | kind of plan | when | commit |
//! |---|---|---|
//! | append | the missing spans only have to be added | like an ingester, while compaction goes on |
//! | merge | tables of discarded spans count them, or they replace masked or downsampled copies | with the [lock](skein_catalog::restore_lock) |
//! | rollback | the source's manifest has exact counts that would be lost otherwise, or a deletion is cancelled | the same. That manifest replaces the store's, and newer blocks are indexed again |
//!
//! A plan assumes that the blocks of the source are sound. They are verified while they are copied, and
//! a corrupt one leads to a new plan.
//!
//! | module | job |
//! |---|---|
//! | `inventory` | lists what a store has |
//! | `erasures` | the deletions that a restore must respect, open again or undo |
//! | `unreadable` | replaces the unreadable records that a plan needs |
//! | `survey` | reads both stores, and finds the corrupt blocks that can be repaired in place |
//! | `coverage` | finds the spans of a block that other blocks have |
//! | `planner` | decides which blocks are copied and replaced |
//! | `plan` | chooses between adding blocks and a rollback |
//! | `manifest` | changes to a manifest |
//! | `verdicts` | verifies blocks and index segments, each once |
//! | `downloads` | brings them into memory, within a budget |
//! | `copying` | writes one copy |
//! | `staging` | makes many copies concurrently, newest first |
//! | `resumption` | records the copies for the next restore |
//! | `execution` | the order of the writes |

mod copying;
mod coverage;
mod downloads;
mod erasures;
mod execution;
mod inventory;
mod manifest;
mod plan;
mod planner;
mod resumption;
mod staging;
mod survey;
#[cfg(test)]
mod tests;
mod unreadable;
mod verdicts;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use futures::{FutureExt, future::BoxFuture};
use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use skein_base::{
    clock::Clock,
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    BlockMeta, checkpoint::Checkpoint, manifest::catalog_prefix, meta::DATA_NAME, records,
};
use skein_spans::BlockId;
use skein_store::corruption;

use self::{downloads::Downloads, inventory::Inventory, staging::Staging, verdicts::Verdicts};
use crate::{CompactionSettings, read_only::ReadOnly};

/// The number of blocks that are read or written at the same time, if the memory allows it.
const BLOCKS_AT_ONCE: usize = 32;
/// The memory for the blocks that are being copied: in `skein restore`, and in a scheduler.
const TRANSFER_BYTES: u32 = 256 << 20;
const SCHEDULER_TRANSFER_BYTES: u32 = 32 << 20;

/// The finished deletions and masks whose traces a restore brings back.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Undo {
    /// Erased traces stay erased.
    #[default]
    None,
    /// All that are newer than the backup.
    All,
    /// These requests.
    Only(BTreeSet<BlockId>),
}

/// The choices of the operator.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// Only blocks with spans in these Unix seconds.
    pub seconds: Option<Range<u64>>,
    /// Only these blocks of the store are verified and repaired, and only their times are restored.
    pub blocks: Vec<BlockId>,
    /// See [`Undo`].
    pub undo: Undo,
    /// Also restores blocks that retention would remove again.
    pub ignores_retention: bool,
}

/// What a restore would do, or has done.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The blocks of the source that were considered.
    pub source_blocks: u64,
    /// The spans that come back.
    pub spans: u64,
    /// The blocks that are written for them.
    pub blocks: u64,
    /// The size of these blocks.
    pub bytes: u64,
    /// The corrupt or lost blocks that are overwritten with their sound copies.
    pub repaired_blocks: Vec<BlockId>,
    /// The paths of the unreadable records that are overwritten with their copies.
    pub repaired_records: Vec<String>,
    /// The corrupt or lost blocks whose spans come back in other blocks.
    pub replaced_blocks: Vec<BlockId>,
    /// The blocks with erased traces that were copied into the store by hand, and are removed again.
    pub stale_blocks: u64,
    /// The index segments whose exact counts of downsampled spans come back.
    pub exact_segments: u64,
    /// The index segments whose counts of downsampled spans are dropped or not restored. Metrics of their
    /// times may be estimates, since nothing proves that all these spans are back.
    pub estimated_segments: u64,
    /// The entries that are added to the list of kept traces.
    pub kept_traces: u64,
    /// The deletions that are copied from the backup, open ones and receipts.
    pub requests: u64,
    /// The blocks that are skipped, because retention would remove or downsample them again.
    pub outdated_blocks: u64,
    /// The number of traces that are left out, by the request that has deleted or masked them.
    pub left_out: BTreeMap<BlockId, u64>,
    /// The requests that are undone.
    pub undone: Vec<BlockId>,
    /// Undone requests with traces in the outdated blocks. These traces stay deleted or masked.
    pub partly_undone: BTreeSet<BlockId>,
    /// The open requests that are cancelled. The scheduler brings their traces back.
    pub cancelled: Vec<BlockId>,
    /// Facts that the operator should know.
    pub warnings: Vec<String>,
    /// Reasons why the restore is incomplete.
    pub problems: Vec<String>,
}

impl Report {
    /// Returns true if no span, count or record comes back.
    pub fn is_empty(&self) -> bool {
        self.blocks + self.stale_blocks + self.exact_segments + self.kept_traces + self.requests
            == 0
            && self.repaired_blocks.is_empty()
            && self.repaired_records.is_empty()
            && self.replaced_blocks.is_empty()
            && self.undone.is_empty()
            && self.cancelled.is_empty()
    }

    /// Adds the work of earlier attempts, which a later plan no longer sees.
    fn add_earlier(&mut self, earlier: &Self) {
        fn unite<T: Clone + Ord>(own: &mut Vec<T>, earlier: &[T]) {
            let known: BTreeSet<T> = own.iter().cloned().collect();
            own.extend(earlier.iter().filter(|it| !known.contains(it)).cloned());
        }
        self.spans += earlier.spans;
        self.blocks += earlier.blocks;
        self.bytes += earlier.bytes;
        self.kept_traces += earlier.kept_traces;
        self.requests += earlier.requests;
        unite(&mut self.repaired_blocks, &earlier.repaired_blocks);
        unite(&mut self.repaired_records, &earlier.repaired_records);
        unite(&mut self.cancelled, &earlier.cancelled);
        unite(&mut self.warnings, &earlier.warnings);
    }
}

/// Receives the name of a step, and how many of how many blocks it has done.
pub type Progress = Arc<dyn Fn(&'static str, u64, u64) + Send + Sync>;

/// The store that has a block. Without a backup, both are the same store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Target,
    Source,
}

/// The facts that all steps need.
struct Context {
    store: Arc<dyn ObjectStore>,
    backup: Option<Arc<dyn ObjectStore>>,
    clock: Arc<dyn Clock>,
    tenant: TenantId,
    settings: CompactionSettings,
    options: RestoreOptions,
    /// The checkpoint of a cancelled deletion.
    cancelled: Option<Arc<Checkpoint>>,
    progress: Progress,
    downloads: Downloads,
}

/// The work that a second plan need not repeat.
#[derive(Default)]
struct State {
    verdicts: Verdicts,
    staging: Staging,
    /// True after the store was verified, and the records of earlier restores were read.
    has_checked_target: bool,
    /// True once a plan is being carried out.
    has_planned: bool,
    /// The backup as this attempt has found it.
    backup: Option<Arc<Inventory>>,
    /// The changes that have taken effect so far.
    done: Report,
}

impl Context {
    fn store_of(&self, side: Side) -> &Arc<dyn ObjectStore> {
        self.backup.as_ref().filter(|_| side == Side::Source).unwrap_or(&self.store)
    }

    fn now(&self) -> u64 {
        self.clock.now_unix_nano()
    }

    /// Returns true if the operator has asked for only a part of the tenant.
    fn is_partial(&self) -> bool {
        self.options.seconds.is_some() || !self.options.blocks.is_empty()
    }

    /// Returns true if the data of a source block is gone. The scheduler deletes it before the block's
    /// other objects. Cost: one request. Errors: those of the store.
    async fn is_deleted(&self, meta: &BlockMeta) -> Result<bool> {
        match self.store_of(Side::Source).head(&meta.object_path(DATA_NAME)).await {
            Ok(_) => Ok(false),
            Err(object_store::Error::NotFound { .. }) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    fn is_in_window(&self, meta: &BlockMeta) -> bool {
        self.options.seconds.as_ref().is_none_or(|seconds| overlap(seconds, &meta.seconds()))
    }
}

/// The restore of one tenant.
pub struct Restore {
    context: Context,
    state: State,
}

impl Restore {
    /// Prepares a restore into `store`. Without a `backup`, the source is the store's own expired and
    /// downsampled blocks. `settings` must include the tenant's overrides.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        backup: Option<Arc<dyn ObjectStore>>,
        clock: Arc<dyn Clock>,
        tenant: TenantId,
        settings: CompactionSettings,
        options: RestoreOptions,
    ) -> Self {
        let backup = backup
            .map(|store| Arc::new(ReadOnly::backup(store, tenant.clone())) as Arc<dyn ObjectStore>);
        let progress: Progress = Arc::new(|_, _, _| ());
        let context = Context {
            store,
            backup,
            clock,
            tenant,
            settings,
            options,
            cancelled: None,
            progress,
            downloads: Downloads::new(TRANSFER_BYTES),
        };
        Self { context, state: State::default() }
    }

    /// Reports the progress to `progress`.
    pub fn reporting_to(mut self, progress: Progress) -> Self {
        self.context.progress = progress;
        self
    }

    /// Undoes the work of all open deletions since `checkpoint`, whatever the retention says.
    pub(crate) fn rolling_back_to(mut self, checkpoint: Arc<Checkpoint>) -> Self {
        self.context.options.ignores_retention = true;
        self.context.cancelled = Some(checkpoint);
        self.context.downloads = Downloads::new(SCHEDULER_TRANSFER_BYTES);
        self
    }

    /// Returns what [`apply`](Self::apply) would do, and changes nothing. Cost: with a backup, reads
    /// all blocks of the store once; reads the blocks of the source that the store lacks. Errors: those
    /// of the stores; `Invalid` if a request cannot be undone; `Data` for a corrupt open deletion.
    pub fn plan(&mut self) -> BoxFuture<'_, Result<Report>> {
        plan::dry_run(&self.context, &mut self.state).boxed()
    }

    /// Restores, whether or not a scheduler runs. After an error, or if the future is dropped, nothing
    /// is lost and a new restore continues. Errors: see [`plan`](Self::plan).
    pub fn apply(&mut self) -> BoxFuture<'_, Result<Report>> {
        execution::run(&self.context, &mut self.state).boxed()
    }
}

/// Returns the tenants of which a store has blocks or a manifest. Errors: those of the store.
pub async fn tenants_in(store: &dyn ObjectStore) -> Result<BTreeSet<TenantId>> {
    let failed = |e| Error::from(e).context("listing tenants");
    let mut tenants = BTreeSet::new();
    let directories = store.list_with_delimiter(None).await.map_err(failed)?.common_prefixes;
    for tenant in skein_catalog::tenants::tenants_among(store, &directories).await? {
        let prefix = skein_catalog::meta::tenant_path(&tenant);
        // A directory above the store has subdirectories with valid names too.
        let inner = store.list_with_delimiter(Some(&prefix)).await.map_err(failed)?.common_prefixes;
        if inner.iter().filter_map(|it| it.filename()).any(|name| BlockId::parse(name).is_ok()) {
            tenants.insert(tenant);
        }
    }
    for kind in ["roots", "checkpoints"] {
        tenants.extend(records::list_by_tenant(store, &catalog_prefix(kind)).await?.into_keys());
    }
    Ok(tenants)
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start < other.end && other.start < one.end
}

/// Gives the error of reading `path` the kind `Unreadable` if only this object fails.
async fn diagnosed<T>(store: &dyn ObjectStore, path: &Path, result: Result<T>) -> Result<T> {
    match result {
        Err(error) => Err(corruption::diagnose(store, path, None, error).await),
        sound => sound,
    }
}
