//! Compares the deletions and masks of the store with those of the backup.
//!
//! | in the store | in the backup | a restore |
//! |---|---|---|
//! | finished | unknown | leaves its traces out, unless the operator undoes it |
//! | open | any | leaves deleted traces out. Jobs mask the others |
//! | unknown | open | opens it again |
//! | unknown | finished | copies the receipt, and deletes the traces from the store or replaces them by their masked copies |
//! | finished | open | opens it again if blocks come back that it may not have treated |

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{
    BlockMeta,
    cancellation::{self, Decision},
    checkpoint::Checkpoint,
    deletions::{self, Action, Deletion, State},
    ranges::Ranges,
    records,
    tombstones::{self, Tombstones},
};
use skein_source::{SourceRef, split::add_common};
use skein_spans::BlockId;

use super::{BLOCKS_AT_ONCE, Context, Undo, diagnosed};
use crate::{ids::read_trace_ids, repetition::delete_again};

/// The traces of a request.
#[derive(Debug, Clone)]
pub(super) enum Listed {
    Ids(Vec<u128>),
    Hashes(Vec<u64>),
    /// The request was finished by version `41e73e2e`, or its record is corrupt.
    Unknown,
}

/// A finished request, or an open one that deletes.
#[derive(Debug, Clone)]
struct Filter {
    id: BlockId,
    traces: Listed,
    /// Ingesters have kept resent spans out of the blocks that arrived later.
    until_unix_nano: u64,
}

/// The rows of a block that must not come back.
#[derive(Debug, Default)]
pub(super) struct Erased {
    pub(super) rows: Ranges,
    /// The traces by request.
    pub(super) traces: Vec<(BlockId, BTreeSet<u128>)>,
    /// A request whose traces are not known, and may be in the block.
    pub(super) unknown: Option<BlockId>,
}

/// The deletions that concern a restore.
#[derive(Debug, Default)]
pub(super) struct Erasures {
    filters: Vec<Filter>,
    /// The requests that mask.
    pub(super) masks: BTreeSet<BlockId>,
    /// The finished requests that the backup does not know, and that stay in force.
    pub(super) newer: BTreeSet<BlockId>,
    /// The traces of the masks that are undone.
    unmasked: Vec<Listed>,
    /// The blocks that the open requests which are undone have replaced.
    pub(super) originals: BTreeSet<BlockId>,
    /// The finished masks that only the backup knows, with their traces.
    pub(super) new_masks: Vec<(BlockId, Listed)>,
    /// The finished requests that are undone.
    pub(super) undone: Vec<Deletion>,
    /// The traces of each of these.
    pub(super) undone_traces: Vec<(BlockId, Listed)>,
    /// The open requests that the operator wants undone.
    pub(super) to_cancel: Vec<BlockId>,
    /// The open requests of the backup that the store lacks.
    pub(super) to_open: Vec<Deletion>,
    /// The open requests that must not end before they have seen the restored blocks.
    pub(super) to_repeat: Vec<Deletion>,
    /// The receipts of the backup that the store lacks, with their hashes.
    pub(super) receipts: Vec<(Deletion, Listed)>,
    /// True if a span may exist both masked and unmasked. Then the two are no harmless copies.
    pub(super) has_masks: bool,
    /// False if the source's manifest describes spans that must not come back as they are.
    pub(super) allows_rollback: bool,
    pub(super) problems: Vec<String>,
}

/// A request as one store has it.
struct Found {
    /// None if it is corrupt.
    deletion: Option<Deletion>,
    is_open: bool,
    decision: Option<Decision>,
}

impl Erasures {
    /// `checkpoint` has the source's manifest if there is no backup. Errors: those of the stores;
    /// `Data` for a corrupt open request; `Invalid` if one cannot be undone.
    pub(super) async fn read(context: &Context, checkpoint: Option<&Checkpoint>) -> Result<Self> {
        let (store, tenant) = (&*context.store, &context.tenant);
        let mut erasures = Self { allows_rollback: true, ..Self::default() };
        let mut own = read_all(store, tenant, context.cancelled.is_none()).await?;
        if context.cancelled.is_some() {
            // The work of all open requests is undone, and the others do theirs again.
            let open = Vec::from_iter(own.into_values().filter_map(|found| found.deletion));
            erasures.originals.extend(open.iter().flat_map(|it| &it.receipt.replaced_blocks));
            let masks = open.into_iter().filter(|deletion| deletion.action != Action::Delete);
            erasures.unmasked = masks.map(|mask| Listed::Ids(mask.traces)).collect();
            erasures.has_masks = !erasures.unmasked.is_empty();
            return Ok(erasures);
        }
        // The hashes of a request stay in force if its receipt is lost.
        for id in records::list_ids(store, &cancellation::prefix("erased", tenant)).await? {
            own.entry(id).or_insert(Found { deletion: None, is_open: false, decision: None });
        }
        let mut saved = match &context.backup {
            Some(backup) => read_all(&**backup, tenant, true).await?,
            None => BTreeMap::new(),
        };
        let known: BTreeSet<BlockId> = own.keys().chain(saved.keys()).copied().collect();
        let reads: Vec<_> = known.iter().map(|&id| hashes(context, id).boxed()).collect();
        let all: Vec<Listed> = stream::iter(reads).buffered(BLOCKS_AT_ONCE).try_collect().await?;
        for (id, hashes) in known.into_iter().zip(all) {
            let pair = (own.remove(&id), saved.remove(&id));
            erasures.add(context, id, pair, hashes, checkpoint).await?;
        }
        Ok(erasures)
    }

    async fn add(
        &mut self,
        context: &Context,
        id: BlockId,
        (own, saved): (Option<Found>, Option<Found>),
        hashes: Listed,
        checkpoint: Option<&Checkpoint>,
    ) -> Result<()> {
        let tenant = &context.tenant;
        let is_named = matches!(&context.options.undo, Undo::Only(ids) if ids.contains(&id));
        let is_chosen = is_named || context.options.undo == Undo::All;
        let is_sound =
            |found: &Option<Found>| found.as_ref().is_some_and(|it| it.deletion.is_some());
        let is_saved_open = saved.as_ref().is_some_and(|it| it.is_open);
        let is_saved_finished = saved.as_ref().is_some_and(|it| !it.is_open);
        let is_new = own.is_none();
        let is_own_open = own.as_ref().is_some_and(|it| it.is_open);
        // An open request needs its trace ids, which a receipt lacks.
        let is_lacking =
            is_new || !is_sound(&own) && is_sound(&saved) && is_own_open == is_saved_open;
        let open_copy = saved.as_ref().filter(|it| it.is_open).and_then(|it| it.deletion.clone());
        let Some(found) = (if is_lacking { saved } else { own }) else { return Ok(()) };

        let Some(deletion) = found.deletion else {
            if is_own_open {
                let path = deletions::open_path(tenant, id);
                return Err(Error::data(format!(
                    "{path} is corrupt, so a restore could bring deleted traces back; delete it, and repeat that request afterwards"
                )));
            }
            if !is_chosen {
                self.filters.push(Filter { id, traces: hashes, until_unix_nano: u64::MAX });
                (self.has_masks, self.allows_rollback) = (true, false);
            }
            return Ok(());
        };
        let is_mask = deletion.action != Action::Delete;
        self.has_masks |= is_mask;
        self.masks.extend(is_mask.then_some(id));

        if found.is_open {
            let is_cancelled = matches!(found.decision, Some(Decision::Cancel(_)));
            if is_lacking && (is_cancelled || is_named) {
                self.allows_rollback = false;
                self.originals.extend(&deletion.receipt.replaced_blocks);
                self.unmasked.extend(is_mask.then_some(Listed::Ids(deletion.traces)));
                return Ok(());
            }
            if !is_lacking && is_chosen && !is_cancelled {
                if found.decision == Some(Decision::Commit) {
                    return Err(Error::invalid(format!(
                        "the old files of request {id} are being deleted; wait until it is erased (skein deletions {id} --wait), and restore then"
                    )));
                }
                self.to_cancel.push(id);
            }
            // Queries no longer hide the traces of a rewritten mask.
            self.allows_rollback &=
                !is_mask || is_saved_open || checkpoint.is_some_and(|it| it.is_clean_of(id));
            if !is_mask {
                let traces = Listed::Ids(deletion.traces.clone());
                self.filters.push(Filter { id, traces, until_unix_nano: u64::MAX });
            }
            if is_lacking {
                self.to_open.push(deletion.clone());
            }
            if !is_cancelled && self.to_cancel.last() != Some(&id) {
                self.to_repeat.push(deletion);
            }
            return Ok(());
        }

        let receipt = &deletion.receipt;
        if is_lacking {
            self.receipts.push((deletion.clone(), hashes.clone()));
        }
        if let Some(undo) = &receipt.undo {
            // The source may have the state before the undo.
            let is_later =
                checkpoint.is_some_and(|it| undo.finished_unix_nano >= Some(it.taken_unix_nano));
            let is_stale = match &context.backup {
                Some(backup) if is_saved_finished => {
                    match deletions::read(&**backup, tenant, id).await {
                        Err(error) if error.is_damage() => true,
                        read => read?.is_none_or(|saved| !saved.receipt.is_undone()),
                    }
                }
                _ => is_saved_open || is_later && is_mask,
            };
            self.allows_rollback &= !is_stale;
            return Ok(());
        }
        let is_reflected = is_saved_finished || context.backup.is_none();
        let traces = match &open_copy {
            Some(copy) => Listed::Ids(copy.traces.clone()),
            None => hashes,
        };
        if is_chosen && !is_reflected {
            self.allows_rollback &= !is_saved_open;
            self.unmasked.extend(is_mask.then(|| traces.clone()));
            self.undone_traces.push((id, traces));
            self.undone.push(deletion);
            return Ok(());
        }
        if is_named {
            self.problems.push(format!(
                "request {id} cannot be undone from this source; name a backup that was taken before the request"
            ));
        }
        let is_known = !matches!(traces, Listed::Unknown);
        if is_new && is_mask && is_known {
            self.new_masks.push((id, traces.clone()));
        }
        // A backup that is never pruned may have old blocks beside the receipt.
        let is_filtered =
            if is_mask { !is_reflected && open_copy.is_none() } else { is_known || !is_reflected };
        if is_filtered {
            let until_unix_nano = receipt.erased_unix_nano.unwrap_or(u64::MAX);
            self.filters.push(Filter { id, traces, until_unix_nano });
        }
        self.newer.extend((!is_reflected && !is_saved_open).then_some(id));
        self.allows_rollback &= is_reflected || open_copy.is_some();
        self.to_repeat.extend(open_copy);
        Ok(())
    }

    /// Exempts the traces of `copies` from the requests that are being undone, so that these blocks can
    /// appear. All other traces stay erased if the restore is partial or fails. Cost: during an undo, the
    /// index of each copy. Errors: those of the store.
    pub(super) async fn admit(&self, context: &Context, copies: &[Arc<BlockMeta>]) -> Result<()> {
        let (store, tenant) = (&*context.store, &context.tenant);
        let mut requests: Vec<(BlockId, Tombstones)> = Vec::new();
        for request in &self.undone {
            if let Some(stored) = Tombstones::read(store, tenant, request.id).await? {
                requests.push((request.id, stored));
            }
        }
        if requests.is_empty() {
            return Ok(());
        }
        let mut erased: BTreeSet<u64> = BTreeSet::new();
        for (_, stored) in &requests {
            erased.extend(&stored.hashes);
        }
        let reads: Vec<_> =
            copies.iter().map(|it| read_trace_ids(context.store.clone(), it.clone())).collect();
        let mut reads = stream::iter(reads).buffered(BLOCKS_AT_ONCE);
        while let Some(ids) = reads.try_next().await? {
            for id in ids {
                erased.remove(&tombstones::hash(id));
            }
        }
        for (id, stored) in requests {
            let mut restored = stored.hashes.clone();
            restored.retain(|it| !erased.contains(it) || stored.restored.binary_search(it).is_ok());
            if restored != stored.restored {
                Tombstones { restored, ..stored }.write(store, tenant, id).await?;
            }
        }
        Ok(())
    }

    /// Opens a request for the traces in the store's `blocks` that only the backup knows as deleted. It
    /// must precede the copying of the receipts. Errors: those of the stores.
    pub(super) async fn delete_again(
        &self,
        context: &Context,
        blocks: Vec<Arc<BlockMeta>>,
    ) -> Result<()> {
        let (store, tenant, mut deleted) = (&context.store, &context.tenant, Vec::new());
        let Some(backup) = context.backup.as_deref().filter(|_| !blocks.is_empty()) else {
            return Ok(());
        };
        for (request, listed) in &self.receipts {
            if request.action == Action::Delete
                && request.receipt.is_in_force()
                && matches!(listed, Listed::Hashes(_))
                && tombstones::read(&**store, tenant, request.id).await?.is_none()
            {
                deleted.extend(Tombstones::read(backup, tenant, request.id).await?);
            }
        }
        delete_again(store, tenant, &deleted, blocks, context.now()).await
    }

    /// Returns true if a request may have erased rows of this block of the source.
    pub(super) fn may_concern(&self, meta: &BlockMeta) -> bool {
        self.filters.iter().any(|it| meta.created_unix_nano <= it.until_unix_nano)
    }

    /// Returns true if a mask is undone.
    pub(super) fn unmasks(&self) -> bool {
        !self.unmasked.is_empty()
    }

    /// Returns true if a block may have spans that an undone mask has changed, or that a new one must.
    pub(super) fn may_differ_by_mask(&self, source: &SourceRef) -> bool {
        let mut traces = Traces::of(source);
        let mut masks = self.unmasked.iter().chain(self.new_masks.iter().map(|it| &it.1));
        masks.any(|listed| traces.among(listed).is_none_or(|ids| !ids.is_empty()))
    }

    /// Returns true if a request has erased this trace.
    pub(super) fn has_erased(&self, trace: u128) -> bool {
        self.filters.iter().any(|filter| match &filter.traces {
            Listed::Ids(ids) => ids.binary_search(&trace).is_ok(),
            Listed::Hashes(hashes) => hashes.binary_search(&tombstones::hash(trace)).is_ok(),
            Listed::Unknown => false,
        })
    }

    /// Returns the rows of a block of the source that must not come back.
    pub(super) fn erased_in(&self, meta: &BlockMeta, source: &SourceRef) -> Erased {
        let (mut traces, mut erased) = (Traces::of(source), Erased::default());
        for filter in self.filters.iter().filter(|it| meta.created_unix_nano <= it.until_unix_nano)
        {
            match traces.among(&filter.traces) {
                None => erased.unknown = Some(filter.id),
                Some(ids) if ids.is_empty() => {}
                Some(ids) => erased.traces.push((filter.id, ids)),
            }
        }
        let ids = erased.traces.iter().flat_map(|(_, ids)| ids);
        let rows = ids.filter_map(|&id| source.traces().rows_of(id));
        erased.rows = rows.map(|rows| rows.start as u64..rows.end as u64).collect();
        erased
    }
}

/// Returns those of `requests` that may have a trace in these rows of a block.
pub(super) fn requests_in(
    requests: &[(BlockId, Listed)],
    source: &SourceRef,
    rows: &Ranges,
) -> Vec<BlockId> {
    let is_in_rows = |id: u128| {
        let own = source.traces().rows_of(id);
        own.is_some_and(|own| rows.overlaps(&(own.start as u64..own.end as u64)))
    };
    let (mut traces, mut found) = (Traces::of(source), Vec::new());
    for (request, listed) in requests {
        if traces.among(listed).is_none_or(|ids| ids.into_iter().any(is_in_rows)) {
            found.push(*request);
        }
    }
    found
}

/// The trace ids of a block.
struct Traces<'a> {
    ids: &'a [u128],
    /// Ascending. Empty until it is needed.
    by_hash: Vec<(u64, u128)>,
}

impl<'a> Traces<'a> {
    fn of(source: &'a SourceRef) -> Self {
        Self { ids: source.traces().ids(), by_hash: Vec::new() }
    }

    /// Returns those that are listed, or None if that is not known.
    fn among(&mut self, listed: &Listed) -> Option<BTreeSet<u128>> {
        let mut found = BTreeSet::new();
        match listed {
            Listed::Unknown => return None,
            Listed::Ids(ids) => add_common(ids, self.ids, &mut found),
            Listed::Hashes(hashes) => {
                if self.by_hash.is_empty() {
                    self.by_hash = self.ids.iter().map(|&id| (tombstones::hash(id), id)).collect();
                    self.by_hash.sort_unstable();
                }
                let at = |hash: &u64| self.by_hash.binary_search_by_key(hash, |it| it.0).ok();
                found.extend(hashes.iter().filter_map(at).map(|at| self.by_hash[at].1));
            }
        }
        Some(found)
    }
}

/// Returns the hashes of a finished request, from either store.
async fn hashes(context: &Context, id: BlockId) -> Result<Listed> {
    let path = cancellation::prefix("erased", &context.tenant).join(id.to_string());
    for store in [Some(&context.store), context.backup.as_ref()] {
        let Some(store) = store else { continue };
        let read = tombstones::read(&**store, &context.tenant, id).await;
        if let Some(hashes) = records::unless_damaged(&**store, &path, read).await? {
            return Ok(Listed::Hashes(hashes));
        }
    }
    Ok(Listed::Unknown)
}

async fn read_all(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    with_finished: bool,
) -> Result<BTreeMap<BlockId, Found>> {
    // In this order, a request that is finished between the listings is in both.
    let open = deletions::list_open_of(store, tenant).await?;
    let mut ids: BTreeSet<BlockId> = open.iter().copied().collect();
    if with_finished {
        ids.extend(records::list_ids(store, &cancellation::prefix("done", tenant)).await?);
    }
    let reads: Vec<_> =
        ids.into_iter().map(|id| read_one(store, tenant, id, open.contains(&id)).boxed()).collect();
    stream::iter(reads).buffered(BLOCKS_AT_ONCE).try_collect().await
}

async fn read_one(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
    is_listed_open: bool,
) -> Result<(BlockId, Found)> {
    let receipt = cancellation::prefix("done", tenant).join(id.to_string());
    let read = deletions::read(store, tenant, id).await;
    let deletion = match diagnosed(store, &receipt, read).await {
        // Only an open request knows its traces, so a restore waits until it is readable again.
        Err(error) if error.kind() == ErrorKind::Data || error.is_damage() && !is_listed_open => {
            None
        }
        read => read?,
    };
    let is_finished = |it: &Deletion| it.receipt.state == State::Erased || it.receipt.is_undone();
    let is_open = is_listed_open && !deletion.as_ref().is_some_and(is_finished);
    let decision =
        if is_open { cancellation::read_decision(store, tenant, id).await? } else { None };
    Ok((id, Found { deletion, is_open, decision }))
}
