//! Reads the facts from which a plan is made, and finds the corrupt blocks of the store.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{FutureExt, StreamExt, stream};
use skein_base::error::{ErrorKind, Result};
use skein_catalog::{
    BlockMeta,
    kept::{self, KeptId},
    meta::read_meta,
    ranges::Ranges,
};
use skein_spans::BlockId;

use super::{
    BLOCKS_AT_ONCE, Context, Side, State, diagnosed,
    erasures::Erasures,
    inventory::{Block, Directory, Index, Inventory},
    resumption::Resumption,
    verdicts::Verdicts,
};
use crate::{grace, retention::is_expired};

/// A block of the source that may have missing spans.
#[derive(Debug, Clone)]
pub(super) struct Candidate {
    pub(super) block: Block,
    /// True if queries of the backup read it.
    pub(super) is_live: bool,
    pub(super) is_indexed: bool,
}

/// A block of the store that is repaired in place.
#[derive(Debug, Clone)]
pub(super) struct Repair {
    pub(super) meta: Arc<BlockMeta>,
    pub(super) needs_files: bool,
}

/// The state of the store and of the source.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) target: Inventory,
    /// The manifest of the backup, or that of a checkpoint.
    pub(super) source: Index,
    /// In the order in which they are preferred.
    pub(super) candidates: Vec<Candidate>,
    /// The times of the blocks that the operator has named, if any.
    pub(super) named_seconds: Option<Ranges>,
    pub(super) erasures: Erasures,
    pub(super) repairs: BTreeMap<BlockId, Repair>,
    /// The live blocks of the store that are corrupt, and that the backup lacks. Each has the reason.
    pub(super) broken: BTreeMap<BlockId, String>,
    /// The traces that are kept after the restore.
    pub(super) kept: BTreeSet<u128>,
    /// The entries that only the backup has.
    pub(super) new_kept: Vec<KeptId>,
    pub(super) is_kept_list_corrupt: bool,
    pub(super) grace: Option<grace::Record>,
    pub(super) problems: Vec<String>,
    pub(super) backup: Option<Arc<Inventory>>,
}

impl Survey {
    /// Errors: those of the stores and of [`Erasures::read`].
    pub(super) async fn read(context: &Context, state: &mut State) -> Result<Self> {
        let (store, tenant) = (&context.store, &context.tenant);
        let mut target = Inventory::read(store, tenant).await?;
        let verdicts = &mut state.verdicts;
        if !state.has_checked_target && context.cancelled.is_none() {
            state.staging.resumption = Resumption::read(context, &target).await?;
            let copies = state.staging.resumption.earlier.values();
            for &copy in copies.filter(|copy| !context.options.blocks.contains(copy)) {
                verdicts.note_sound(Side::Target, copy);
            }
            if context.backup.is_some() {
                check_target(context, verdicts, &target).await?;
                // This may have taken hours.
                target = Inventory::read(store, tenant).await?;
            }
            state.has_checked_target = true;
        }
        let mut corrupt = Vec::from_iter(target.index.segments().iter().map(|segment| segment.id));
        corrupt.retain(|&id| verdicts.corruption(Side::Target, id).is_some());
        target.index.corrupt.extend(corrupt);

        let (mut checkpoint, mut grace) = (context.cancelled.clone(), None);
        if checkpoint.is_none() {
            grace = grace::read(&**store, tenant).await?;
            if context.backup.is_none() && grace.as_ref().is_some_and(grace::Record::keeps_files) {
                checkpoint = grace::read_checkpoint(&**store, tenant).await?.map(Arc::new);
            }
        }
        if let (Some(backup), None) = (&context.backup, &state.backup) {
            state.backup = Some(Arc::new(Inventory::read(backup, tenant).await?));
        }
        let backup = state.backup.clone();
        let manifest = checkpoint.as_ref().and_then(|it| it.repaired_like(target.index.segments()));
        let source = match &backup {
            Some(backup) => backup.index.clone(),
            None => Index::read(store, tenant, manifest).await?,
        };
        let erasures = Erasures::read(context, checkpoint.as_deref()).await?;
        let problems = erasures.problems.clone();
        let mut survey = Self { problems, target, source, erasures, grace, ..Self::default() };
        if let Some(backup) = &backup {
            survey.find_repairs(context, verdicts, backup).await?;
        }
        survey.find_candidates(context, backup.as_deref());
        if context.cancelled.is_none() {
            survey.read_kept(context).await?;
        }
        Ok(Self { backup, ..survey })
    }

    /// Returns true if the store has this block, and it is sound after the repairs.
    pub(super) fn has_sound(&self, id: BlockId) -> bool {
        self.target.live.contains_key(&id) && !self.broken.contains_key(&id)
    }

    /// Returns a block's directory as the listing of the source has it.
    pub(super) fn in_source(&self, id: BlockId) -> Directory {
        self.backup.as_deref().unwrap_or(&self.target).directory(id)
    }

    /// Returns true if queries of the backup read this block.
    pub(super) fn is_live_in_backup(&self, id: BlockId) -> bool {
        self.backup.as_ref().is_some_and(|backup| backup.live.contains_key(&id))
    }

    /// Returns true if the backup loses nothing with this block. Compaction went on while it was copied,
    /// so it has the block's successor or all its inputs instead.
    pub(super) fn is_dispensable(&self, context: &Context, meta: &BlockMeta) -> bool {
        self.backup.as_ref().is_some_and(|backup| {
            backup.replaced.contains(&meta.id)
                || !meta.replaces.is_empty()
                    && meta.replaces.iter().all(|&id| backup.directory(id).has_data)
                || is_expired(meta, context.now(), &context.settings) && meta.downsampled.is_none()
        })
    }

    /// Returns the store from which a live block of the store can be read before the repairs.
    pub(super) fn side_of(&self, id: BlockId) -> Side {
        if self.repairs.get(&id).is_some_and(|it| it.needs_files) {
            Side::Source
        } else {
            Side::Target
        }
    }

    async fn find_repairs(
        &mut self,
        context: &Context,
        verdicts: &mut Verdicts,
        backup: &Inventory,
    ) -> Result<()> {
        for (&id, reason) in &self.target.corrupt_metas {
            if let Some(meta) = backup.meta(id) {
                self.repairs.insert(id, Repair { meta: meta.clone(), needs_files: false });
            } else if is_asked(context, id) {
                self.problems.push(format!("{reason}, and the backup lacks this block"));
            }
        }
        let unlisted: Vec<Arc<BlockMeta>> =
            self.repairs.values().map(|it| it.meta.clone()).collect();
        verdicts.verify(context, Side::Target, &unlisted).await?;
        for meta in &unlisted {
            self.target.live.insert(meta.id, Block::whole(meta));
        }
        for (&id, Block { meta, .. }) in &self.target.live {
            let Some(reason) = verdicts.corruption(Side::Target, id).map(str::to_owned) else {
                let directory = self.target.directory(id);
                let is_lost = verdicts.corrupt_metas.contains(&id) && !directory.is_marked;
                if is_lost {
                    self.repairs.insert(id, Repair { meta: meta.clone(), needs_files: false });
                }
                continue;
            };
            if backup.directory(id).has_data && verdicts.corruption(Side::Source, id).is_none() {
                self.repairs.insert(id, Repair { meta: meta.clone(), needs_files: true });
            } else {
                self.repairs.remove(&id);
                self.broken.insert(id, reason);
            }
        }
        for &id in &context.options.blocks {
            if !self.target.directories.contains_key(&id)
                && !self.target.live.contains_key(&id)
                && backup.meta(id).is_none()
            {
                self.problems.push(format!("neither the store nor the backup has a block {id}"));
            }
        }
        for (id, reason) in &backup.corrupt_metas {
            if !self.has_sound(*id) && !context.is_partial() {
                self.problems.push(format!("block {id} of the backup is skipped: {reason}"));
            }
        }
        Ok(())
    }

    fn find_candidates(&mut self, context: &Context, backup: Option<&Inventory>) {
        let source = backup.unwrap_or(&self.target);
        let indexed: BTreeSet<BlockId> =
            source.index.blocks.values().map(|it| it.meta.id).collect();
        let live = backup.into_iter().flat_map(|backup| backup.live.values()).map(|block| {
            let is_indexed = indexed.contains(&block.meta.id);
            Candidate { block: block.clone(), is_live: true, is_indexed }
        });
        let is_usable = |meta: &&Arc<BlockMeta>| {
            source.directory(meta.id).has_data
                && context.cancelled.as_ref().is_none_or(|it| it.needs_block(meta.id))
        };
        let obsolete = source.obsolete.iter().filter(is_usable).map(|meta| Candidate {
            block: Block::whole(meta),
            is_live: false,
            is_indexed: false,
        });
        let blocks = &context.options.blocks;
        let named = blocks.iter().filter_map(|&id| self.target.meta(id).or(source.meta(id)));
        self.named_seconds = (!blocks.is_empty()).then(|| named.map(|it| it.seconds()).collect());
        let is_wanted = |Candidate { block: Block { meta, .. }, .. }: &Candidate| {
            meta.parts.is_empty()
                && context.is_in_window(meta)
                && self.named_seconds.as_ref().is_none_or(|it| it.overlaps(&meta.seconds()))
        };
        let mut candidates: Vec<Candidate> = live.chain(obsolete).filter(is_wanted).collect();
        // A copy has a higher level than its original. It is larger, and has the masks of its time.
        let prefers_originals = self.erasures.unmasks() && backup.is_none();
        // A patch with weights would cost the exact counts of its old spans. Its inputs have the same spans.
        let avoids_weights = context.cancelled.is_some() && !prefers_originals;
        candidates.sort_by_key(|it| {
            let (meta, level) = (&it.block.meta, i64::from(it.block.meta.compaction_level));
            let level = if prefers_originals { level } else { -level };
            (
                meta.stage_nanos(),
                !it.is_indexed,
                !it.is_live,
                avoids_weights && meta.downsampled.is_some(),
                level,
                meta.created_unix_nano,
                meta.id,
            )
        });
        self.candidates = candidates;
    }

    async fn read_kept(&mut self, context: &Context) -> Result<()> {
        let (tenant, now) = (&context.tenant, context.now());
        let mut saved = None;
        if let Some(backup) = context.backup.as_deref() {
            let read = kept::read(backup, tenant).await;
            match diagnosed(backup, &kept::kept_path(tenant), read).await {
                Err(error) if error.is_damage() => {
                    self.problems
                        .push(format!("the kept traces of the backup are skipped: {error}"));
                }
                read => saved = Some(read?).filter(|list| list.version != BlockId::default()),
            }
        }
        let own = match kept::read(&*context.store, tenant).await {
            Err(error) if error.kind() == ErrorKind::Data => {
                self.is_kept_list_corrupt = saved.is_some();
                self.problems.extend(saved.is_none().then(|| error.to_string()));
                kept::Kept::default()
            }
            read => read?,
        };
        self.kept = own.running(now).map(|entry| entry.id).collect();
        for entry in saved.iter().flat_map(|list| list.running(now)) {
            let is_known = own.traces.binary_search_by_key(&entry.id, |it| it.id).is_ok()
                || own.released.binary_search(&entry.id).is_ok();
            if !is_known && !self.erasures.has_erased(entry.id) {
                self.kept.insert(entry.id);
                self.new_kept.push(*entry);
            }
        }
        Ok(())
    }
}

fn is_asked(context: &Context, id: BlockId) -> bool {
    context.options.blocks.is_empty() || context.options.blocks.contains(&id)
}

/// Verifies the live blocks of the store, their metas, and the segments that cannot be built again.
async fn check_target(
    context: &Context,
    verdicts: &mut Verdicts,
    target: &Inventory,
) -> Result<()> {
    let is_checked = |meta: &BlockMeta| is_asked(context, meta.id) && context.is_in_window(meta);
    let mut metas = Vec::from_iter(target.live.values().map(|block| block.meta.clone()));
    metas.retain(|meta| is_checked(meta));
    verdicts.verify(context, Side::Target, &metas).await?;

    let (index, mut reads) = (&target.index, Vec::new());
    let is_published =
        |serial| index.manifest.as_ref().is_some_and(|it| !it.unpublished.contains(serial));
    for block in index.blocks.values().filter(|it| is_published(it.serial) && is_checked(&it.meta))
    {
        let id = block.meta.id;
        let read = read_meta(&*context.store, &context.tenant, id);
        reads.push(read.map(move |it| (id, it)).boxed());
    }
    let mut results = stream::iter(reads).buffered(BLOCKS_AT_ONCE);
    while let Some((id, meta)) = results.next().await {
        match meta {
            Err(error) if error.is_damage() => drop(verdicts.corrupt_metas.insert(id)),
            meta => drop(meta?),
        }
    }
    let mut segments = index.segments().to_vec();
    segments.retain(|segment| segment.counts_downsampled() && !context.is_partial());
    verdicts.verify_segments(context, Side::Target, &segments).await
}
