//! Decides which blocks are copied and replaced.
//!
//! A plan starts from a manifest: that of the store, or that of the source for a rollback. It then
//! compares each further block with all that the store will have so far, and takes the spans that are
//! missing. Blocks of the store that may have masked or downsampled copies come last, so that the
//! originals win. So do those that lack a mask of the backup.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_base::error::{Error, Result};
use skein_catalog::{BlockMeta, manifest::IndexSegment, ranges::Ranges};
use skein_spans::BlockId;

use super::{
    Context, Report, Side,
    coverage::{Comparison, Coverage, Origin},
    erasures::requests_in,
    inventory::{Block, Index},
    overlap,
    staging::Addition,
    survey::{Candidate, Survey},
    verdicts::Verdicts,
};
use crate::{
    keep::{KeepRule, Selection},
    retention::{has_outlived, is_expired},
};

/// Blocks are merged only if they arrived within this time, unless they are downsampled.
const MERGE_WINDOW_NANOS: u64 = 24 * 3_600 * 1_000_000_000;

/// The changes of a restore.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The manifest afterwards, still with the ids that the source has for `copied`.
    pub(super) index: Index,
    pub(super) is_rollback: bool,
    /// The blocks of that manifest that the store lacks, by serial.
    pub(super) copied: BTreeMap<u64, Addition>,
    /// The new blocks outside of the manifest.
    pub(super) added: Vec<Addition>,
    /// The blocks of the store that are marked.
    pub(super) replaced: Vec<Arc<BlockMeta>>,
    /// False if the blocks only have to be added.
    pub(super) needs_lock: bool,
    /// The blocks of a rollback that become visible before the others are copied.
    pub(super) early: Vec<Addition>,
    /// The masks that only the backup knows, and whose traces keep spans from the store.
    pub(super) unapplied_masks: BTreeSet<BlockId>,
    /// The segments that restored spans may have been downsampled out of.
    pub(super) origins: BTreeSet<BlockId>,
}

impl Changes {
    /// Returns `copied`, followed by `added`.
    pub(super) fn additions(&self) -> Vec<Addition> {
        self.copied.values().chain(&self.added).cloned().collect()
    }
}

/// One way to restore: by adding blocks, or by a rollback.
pub(super) struct Draft {
    pub(super) changes: Changes,
    pub(super) report: Report,
    /// True if the store already has the spans of some block of the source.
    pub(super) has_present_blocks: bool,
}

/// Makes one [`Draft`].
pub(super) struct Planner<'a> {
    context: &'a Context,
    verdicts: &'a mut Verdicts,
    survey: &'a Survey,
    coverage: Coverage<'a>,
    changes: Changes,
    report: Report,
    /// The ids of the candidates, except those that a new mask may have replaced.
    saved: BTreeSet<BlockId>,
    /// The blocks of the source that need no comparison, because the store will have them.
    known: BTreeSet<BlockId>,
    /// The blocks of the source that have brought spans, each with the number of rows.
    restored: Vec<(Arc<BlockMeta>, u64)>,
    left_out: BTreeMap<BlockId, BTreeSet<u128>>,
    /// The blocks of the source whose spans the store has, each with the number of these.
    present: BTreeMap<BlockId, u64>,
}

/// A block that both stores have, although a later request has listed some of its traces. Either a mask
/// had nothing to change in it, or the backup was copied over the store.
struct Suspect<'a> {
    block: &'a Block,
    deleted: Ranges,
    masked: Ranges,
}

/// The fate of a candidate.
enum Outcome {
    Done,
    /// Retention would remove its missing spans again. Has the undone requests that concern these.
    Outdated(Vec<BlockId>),
}

impl<'a> Planner<'a> {
    pub(super) fn new(
        context: &'a Context,
        verdicts: &'a mut Verdicts,
        survey: &'a Survey,
    ) -> Self {
        let is_current = |it: &&Candidate| it.is_live || survey.erasures.new_masks.is_empty();
        Self {
            context,
            verdicts,
            survey,
            coverage: Coverage::new(context),
            changes: Changes::default(),
            report: Report::default(),
            saved: survey.candidates.iter().filter(is_current).map(|it| it.block.meta.id).collect(),
            known: BTreeSet::new(),
            restored: Vec::new(),
            left_out: BTreeMap::new(),
            present: BTreeMap::new(),
        }
    }

    pub(super) async fn run(mut self, is_rollback: bool) -> Result<Draft> {
        let survey = self.survey;
        self.changes.is_rollback = is_rollback;
        if is_rollback {
            self.start_from_source().await?;
        } else {
            self.changes.index = survey.target.index.clone();
            self.changes.index.remove_corrupt();
        }
        if let Some(backup) = &survey.backup {
            self.changes.index.compare_with(&backup.live);
        }
        let start = self.changes.index.segments().to_vec();
        let (mut others, mut doubtful, mut suspects) = (Vec::new(), Vec::new(), Vec::new());
        let mut blocks: Vec<&Block> = survey.target.live.values().collect();
        blocks.retain(|it| {
            !self.known.contains(&it.meta.id) && !survey.broken.contains_key(&it.meta.id)
        });
        let opened = blocks.iter().map(|it| &it.meta).filter(|meta| self.may_be_erased(meta));
        let opened: Vec<_> = opened.map(|meta| (survey.side_of(meta.id), meta.clone())).collect();
        let mut upcoming = &opened[..];
        for block in blocks {
            let id = block.meta.id;
            self.open_ahead(&mut upcoming, id).await;
            if self.is_doubtful(block).await? {
                doubtful.push(block);
            } else if let Some(suspect) = self.as_suspect(block).await? {
                suspects.push(suspect);
            } else {
                let visible = self.visible_afterwards(block);
                let is_live = survey.is_live_in_backup(id);
                let origin = if is_live { Origin::Live } else { Origin::Other };
                self.coverage.add(survey.side_of(id), visible, origin);
                others.push(block);
            }
        }
        if self.has_erased_rows(&suspects).await? {
            self.erase_again(&suspects).await?;
        } else {
            for Suspect { block, .. } in suspects {
                self.coverage.add(survey.side_of(block.meta.id), block.clone(), Origin::Other);
                others.push(block);
            }
        }
        // A block with hidden rows may have the only sound copy of a broken patch.
        let is_complete = |it: &&&Block| it.hidden.is_empty() || survey.broken.is_empty();
        self.known.extend(others.iter().filter(is_complete).map(|block| block.meta.id));

        self.restore_candidates(&mut doubtful).await?;
        for block in doubtful {
            self.resolve_doubt(block).await?;
        }
        for block in others {
            self.drop_if_redundant(block).await?;
        }
        self.replace_broken();
        self.finish(&start);
        let has_present_blocks = !self.present.is_empty();
        Ok(Draft { changes: self.changes, report: self.report, has_present_blocks })
    }

    /// If `id` is the first of the `upcoming` blocks, opens it together with the next ones, and removes it.
    async fn open_ahead(&mut self, upcoming: &mut &[(Side, Arc<BlockMeta>)], id: BlockId) {
        if upcoming.first().is_some_and(|(_, meta)| meta.id == id) {
            self.coverage.open_ahead(upcoming).await;
            *upcoming = &upcoming[1..];
        }
    }

    /// Returns true if only its trace ids can tell whether a block of the store is doubtful or a suspect.
    fn may_be_erased(&self, meta: &BlockMeta) -> bool {
        let (erasures, is_saved) = (&self.survey.erasures, self.saved.contains(&meta.id));
        meta.tempo.is_none()
            && if is_saved {
                !erasures.newer.is_empty()
            } else {
                erasures.unmasks() || !erasures.new_masks.is_empty()
            }
    }

    /// Takes the manifest of the source, without the segments and blocks that neither store has sound.
    async fn start_from_source(&mut self) -> Result<()> {
        let (context, survey) = (self.context, self.survey);
        let mut index = survey.source.clone();
        if context.backup.is_some() {
            self.verdicts.verify_segments(context, Side::Source, index.segments()).await?;
            let mut ids = Vec::from_iter(index.segments().iter().map(|segment| segment.id));
            ids.retain(|&id| self.verdicts.corruption(Side::Source, id).is_some());
            index.corrupt.extend(ids);
        }
        index.remove_corrupt();
        let lacking = index.blocks.values().filter(|block| !survey.has_sound(block.meta.id));
        let lacking: Vec<_> = lacking.map(|block| (block.serial, block.meta.clone())).collect();
        let mut unlisted: Vec<_> = lacking.iter().map(|(_, meta)| meta.clone()).collect();
        unlisted.retain(|meta| !survey.in_source(meta.id).has_data);
        self.verdicts.verify(context, Side::Source, &unlisted).await?;
        for (serial, meta) in &lacking {
            if let Some(reason) = self.verdicts.corruption(Side::Source, meta.id) {
                if !survey.is_dispensable(context, meta) {
                    self.report.problems.push(skipped(meta.id, reason));
                }
                self.known.insert(meta.id);
                index.lose(*serial);
            }
        }
        for entry in index.blocks.values() {
            let (id, block) = (entry.meta.id, index.block(entry));
            self.known.insert(id);
            if survey.has_sound(id) {
                self.coverage.add(survey.side_of(id), block, Origin::Other);
                continue;
            }
            self.coverage.add(Side::Source, block, Origin::Live);
            self.restored.push((entry.meta.clone(), entry.meta.total_spans));
            let addition = self.addition(Side::Source, &entry.meta, None);
            self.changes.copied.insert(entry.serial, addition);
        }
        self.changes.index = index;
        Ok(())
    }

    fn addition(&self, side: Side, meta: &Arc<BlockMeta>, rows: Option<Ranges>) -> Addition {
        let keeps_id = self.context.backup.is_some() && self.survey.target.is_unused(meta.id);
        Addition { side, meta: meta.clone(), rows, keeps_id, spans: 0 }
    }

    /// Returns the rows of a block of the store that other blocks may rely on. A rollback takes a newer
    /// block out of the index, so its hidden rows count again, and their patch is not needed. A patch
    /// with weights that stayed for these rows would cost the exact counts of its downsampled spans.
    fn visible_afterwards(&self, block: &Block) -> Block {
        let meta = &block.meta;
        // `drop_if_redundant` may replace any other block, and compares only its visible rows.
        let stays_whole = self.changes.is_rollback
            && meta.compaction_level == 0
            && self.changes.index.origins_of(meta).is_empty();
        if stays_whole { Block::whole(meta) } else { block.clone() }
    }

    /// Returns true if the source's copies of the spans of a block of the store are to be preferred.
    async fn is_doubtful(&mut self, block: &Block) -> Result<bool> {
        let (survey, meta) = (self.survey, &block.meta);
        if self.changes.is_rollback && meta.downsampled.is_some() {
            return Ok(true);
        }
        if self.saved.contains(&meta.id) || !self.may_be_erased(meta) {
            return Ok(false);
        }
        match self.coverage.open(survey.side_of(meta.id), meta).await {
            Err(error) if error.is_damage() => Ok(false),
            source => Ok(survey.erasures.may_differ_by_mask(&source?)),
        }
    }

    async fn as_suspect(&mut self, block: &'a Block) -> Result<Option<Suspect<'a>>> {
        let (survey, erasures, meta) = (self.survey, &self.survey.erasures, &block.meta);
        if !self.saved.contains(&meta.id) || !self.may_be_erased(meta) {
            return Ok(None);
        }
        let source = match self.coverage.open(survey.side_of(meta.id), meta).await {
            Err(error) if error.is_damage() => return Ok(None),
            source => source?,
        };
        let mut listed = erasures.erased_in(meta, &source).traces;
        listed.retain(|(request, _)| erasures.newer.contains(request));
        let [deleted, masked]: [Ranges; 2] = [false, true].map(|is_mask| {
            let requests = listed.iter().filter(|(id, _)| erasures.masks.contains(id) == is_mask);
            let traces = requests.flat_map(|(_, traces)| traces);
            let rows = traces.filter_map(|&id| source.traces().rows_of(id));
            rows.map(|rows| rows.start as u64..rows.end as u64).collect()
        });
        Ok((!listed.is_empty()).then_some(Suspect { block, deleted, masked }))
    }

    /// Returns true if queries see a deleted span, or an original beside its masked copy.
    async fn has_erased_rows(&mut self, suspects: &[Suspect<'a>]) -> Result<bool> {
        for Suspect { block, deleted, masked } in suspects {
            let side = self.survey.side_of(block.meta.id);
            let found = self.coverage.compare(side, block, false).await?;
            if !masked.without(&found.missing).with(deleted).without(&block.hidden).is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Replaces each suspect by those of its spans that are neither deleted nor in another block.
    async fn erase_again(&mut self, suspects: &[Suspect<'a>]) -> Result<()> {
        for Suspect { block, deleted, .. } in suspects {
            let (meta, side) = (&block.meta, self.survey.side_of(block.meta.id));
            let rows = self.coverage.compare(side, block, false).await?.missing.without(deleted);
            self.replace(meta);
            self.report.stale_blocks += 1;
            if meta.downsampled.is_some() {
                self.stop_counting(meta);
            }
            if !rows.is_empty() {
                let hidden = all_rows().without(&rows);
                self.coverage.add(side, Block { meta: meta.clone(), hidden }, Origin::Other);
                self.changes.added.push(self.addition(side, meta, Some(rows)));
            }
        }
        Ok(())
    }

    async fn restore_candidates(&mut self, doubtful: &mut Vec<&'a Block>) -> Result<()> {
        let (context, survey) = (self.context, self.survey);
        let order = |meta: &BlockMeta| (meta.stage_nanos(), meta.compaction_level);
        // An original has arrived before the resent copy that an ingester has masked.
        doubtful
            .sort_by_key(|block| (order(&block.meta), block.meta.created_unix_nano, block.meta.id));
        let (total, mut outdated) = (survey.candidates.len() as u64, Vec::new());
        let unknown = survey.candidates.iter().filter(|it| !self.known.contains(&it.block.meta.id));
        let opened = unknown.filter(|it| self.needs_comparison(it));
        let opened: Vec<_> = opened.map(|it| (Side::Source, it.block.meta.clone())).collect();
        let mut upcoming = &opened[..];
        for (done, candidate) in survey.candidates.iter().enumerate() {
            (context.progress)("comparing", done as u64, total);
            let meta = &candidate.block.meta;
            self.open_ahead(&mut upcoming, meta.id).await;
            // While a mask is open, the original may be in the store and a masked copy among these.
            let is_before = |block: &&Block| order(&block.meta) < order(meta);
            if context.cancelled.is_some() && survey.erasures.unmasks() {
                let earlier: Vec<&Block> =
                    doubtful.drain(..doubtful.partition_point(is_before)).collect();
                for block in earlier {
                    self.resolve_doubt(block).await?;
                }
            }
            if self.known.contains(&meta.id) {
                let spans = meta.total_spans.saturating_sub(candidate.block.hidden.count());
                self.present.insert(meta.id, spans);
            } else if let Outcome::Outdated(undone) = self.restore(candidate).await? {
                outdated.push((candidate, undone));
            }
        }
        // Once an origin is cut, all blocks that it has accounted for are needed.
        let mut given_up = 0;
        while given_up < self.changes.origins.len() && !outdated.is_empty() {
            given_up = self.changes.origins.len();
            for (candidate, _) in std::mem::take(&mut outdated) {
                if let Outcome::Outdated(undone) = self.restore(candidate).await? {
                    outdated.push((candidate, undone));
                }
            }
        }
        self.report.outdated_blocks = outdated.len() as u64;
        self.report.partly_undone = outdated.into_iter().flat_map(|(_, undone)| undone).collect();
        Ok(())
    }

    /// Takes the missing spans of a block of the source.
    async fn restore(&mut self, candidate: &Candidate) -> Result<Outcome> {
        let (context, meta) = (self.context, &candidate.block.meta);
        match self.try_restore(candidate).await {
            Err(error) if error.is_damage() => {
                self.verdicts.note_corrupt(Side::Source, meta.id, &error);
                // The scheduler deletes obsolete blocks, also during a restore and while a backup is
                // copied. A later listing would not have made such a block a candidate.
                let is_needed = candidate.is_live
                    || context.backup.is_none() && !context.is_deleted(meta).await?;
                if is_needed && !self.survey.is_dispensable(context, meta) {
                    let reason =
                        self.verdicts.corruption(Side::Source, meta.id).unwrap_or_default();
                    self.report.problems.push(skipped(meta.id, reason));
                }
                Ok(Outcome::Done)
            }
            result => result,
        }
    }

    /// Returns true if the rows that the backup hides count, since the patch with their copies may be
    /// corrupt.
    fn may_lack_patch(&self) -> bool {
        self.verdicts.corrupt_in_source() > 0 || !self.survey.broken.is_empty()
    }

    /// Returns false if the metas show that all visible spans of a block are missing and wanted. This is
    /// the usual case after a store was lost.
    fn needs_comparison(&self, Candidate { block, is_indexed, .. }: &Candidate) -> bool {
        let (survey, meta) = (self.survey, &block.meta);
        !is_indexed
            || !survey.source.corrupt.is_empty()
            || !survey.in_source(meta.id).has_data
            || !survey.broken.is_empty()
            || block.hidden.count() >= meta.total_spans
            || !block.hidden.is_empty() && self.may_lack_patch()
            || survey.erasures.may_concern(meta)
            || self.may_be_outdated(meta)
            || self.coverage.may_cover_indexed(meta)
    }

    async fn try_restore(&mut self, candidate: &Candidate) -> Result<Outcome> {
        let Candidate { block, is_live, .. } = candidate;
        let (erasures, meta) = (&self.survey.erasures, &block.meta);
        if meta.total_spans == 0 && meta.tempo.is_none() {
            return Ok(Outcome::Done);
        }
        if !self.needs_comparison(candidate) {
            let spans = meta.total_spans - block.hidden.count();
            return self.take(candidate, None, (spans, spans));
        }
        let block = if self.may_lack_patch() { &Block::whole(meta) } else { block };
        let found = self.coverage.compare(Side::Source, block, *is_live).await?;
        let erased = erasures.erased_in(meta, &found.source);
        for (request, traces) in &erased.traces {
            let is_missing = |id: &&u128| {
                let rows = found.source.traces().rows_of(**id).unwrap_or_default();
                // The store has the masked spans, but not their texts.
                erasures.masks.contains(request)
                    || found.missing.overlaps(&(rows.start as u64..rows.end as u64))
            };
            self.left_out.entry(*request).or_default().extend(traces.iter().filter(is_missing));
        }
        let missing = found.missing.without(&erased.rows);
        if missing.is_empty() {
            if let Some(request) = erased.unknown.filter(|id| erasures.masks.contains(id)) {
                self.warn(format!(
                    "the spans that request {request} has masked stay masked. If that was a mistake: --undo-deletion {request}"
                ));
            }
            self.present.insert(meta.id, found.visible.without(&erased.rows).count());
            return Ok(Outcome::Done);
        }
        if self.is_outdated(meta, &found, &erased.rows).await? {
            let undone = requests_in(&erasures.undone_traces, &found.source, &missing);
            return Ok(Outcome::Outdated(undone));
        }
        if let Some(request) = erased.unknown {
            self.report.problems.push(format!(
                "blocks are skipped, because they may have traces that request {request} has erased, and its trace ids are not known; --undo-deletion {request} restores them, and then you can repeat that request"
            ));
            return Ok(Outcome::Done);
        }
        // Copies of present spans do no harm, unless they are masked in only one of the blocks.
        let rows = found.downsampled.without(&erased.rows);
        let is_whole = erased.rows.is_empty()
            && (rows == found.visible
                || !erasures.has_masks
                    && (meta.tempo.is_some() || 2 * rows.count() > found.visible.count()));
        let counts = (rows.count(), missing.count());
        self.take(candidate, (!is_whole).then_some(rows), counts)
    }

    /// Adds `rows` of a block, or all of it. Of the `taken` spans, `missing` are in no other block.
    /// Errors: `Data` if the block is known to be corrupt.
    fn take(
        &mut self,
        candidate: &Candidate,
        rows: Option<Ranges>,
        (taken, missing): (u64, u64),
    ) -> Result<Outcome> {
        let meta = &candidate.block.meta;
        if let Some(reason) = self.verdicts.corruption(Side::Source, meta.id) {
            return Err(Error::data(reason));
        }
        let origin = match candidate {
            Candidate { is_indexed: true, .. } => Origin::Indexed,
            Candidate { is_live: true, .. } => Origin::Live,
            _ => Origin::Other,
        };
        let hidden = rows.as_ref().map(|rows| all_rows().without(rows)).unwrap_or_default();
        self.coverage.add(Side::Source, Block { meta: meta.clone(), hidden }, origin);
        let addition = self.addition(Side::Source, meta, rows);
        self.changes.added.push(Addition { spans: missing, ..addition });
        self.report.spans += missing;
        self.restored.push((meta.clone(), taken));
        self.stop_counting(meta);
        Ok(Outcome::Done)
    }

    /// Gives up the exact counts that may include spans of a block that will be indexed anew.
    fn stop_counting(&mut self, meta: &BlockMeta) {
        for origin in self.changes.index.origins_of(meta) {
            self.changes.index.stop_counting(origin.id);
            self.changes.origins.insert(origin.id);
        }
    }

    /// Returns true if the retention has passed for a block, so that only some of its traces may stay.
    fn may_be_outdated(&self, meta: &BlockMeta) -> bool {
        let (settings, now) = (&self.context.settings, self.context.now());
        let (index, is_live) = (&self.changes.index, self.survey.is_live_in_backup(meta.id));
        let counts = |segment: &Arc<IndexSegment>| {
            segment.counts_downsampled() && !(is_live && index.lacks(segment.id, meta.id))
        };
        let is_counted = || index.origins_of(meta).iter().any(counts);
        !self.context.options.ignores_retention
            && settings.may_change(meta)
            && has_outlived(meta.created_unix_nano, settings.block_retention, now)
            && (is_counted() || is_expired(meta, now, settings))
    }

    /// Returns true if the settings retain none of the missing spans of a block, and no count depends
    /// on them.
    async fn is_outdated(
        &self,
        meta: &BlockMeta,
        found: &Comparison,
        erased: &Ranges,
    ) -> Result<bool> {
        let (settings, now) = (&self.context.settings, self.context.now());
        let has_passed = |age| has_outlived(meta.created_unix_nano, age, now);
        if !self.may_be_outdated(meta) {
            return Ok(false);
        }
        let rules: Vec<KeepRule> =
            settings.keep.iter().filter(|rule| !has_passed(rule.kept_for)).cloned().collect();
        let selection = Selection::new(&rules, self.survey.kept.iter().copied().collect())?;
        let skipped = all_rows().without(&found.visible).with(erased);
        for group in 0..found.source.row_groups().len() {
            for trace in selection.kept_rows(&found.source, group, &skipped).await? {
                let is_needed =
                    |row: u64| found.missing.contains(row) && !found.has(row, trace.sample_rate);
                if trace.rows.clone().any(is_needed) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Keeps only those spans of a doubtful block of the store that no other block has.
    async fn resolve_doubt(&mut self, block: &Block) -> Result<()> {
        let block = &self.visible_afterwards(block);
        let (meta, side) = (&block.meta, self.survey.side_of(block.meta.id));
        let found = match self.coverage.compare(side, block, false).await {
            Err(error) if error.is_damage() => return Ok(()),
            found => found?,
        };
        if found.missing.is_empty() {
            self.replace(meta);
            return Ok(());
        }
        for request in requests_in(&self.survey.erasures.new_masks, &found.source, &found.missing) {
            self.changes.unapplied_masks.insert(request);
            self.warn(format!(
                "the store has spans of the traces of mask {request} for which no masked copy is restored: repeat that request"
            ));
        }
        let hidden = all_rows().without(&found.missing);
        self.coverage.add(side, Block { meta: meta.clone(), hidden }, Origin::Other);
        // Hidden rows count again when a block leaves the index.
        let is_partly_masked = self.survey.erasures.has_masks
            && (found.missing != found.visible || !block.hidden.is_empty());
        if is_partly_masked {
            self.replace(meta);
            self.changes.added.push(self.addition(side, meta, Some(found.missing)));
        }
        if self.changes.is_rollback || is_partly_masked && meta.downsampled.is_some() {
            self.stop_counting(meta);
        }
        Ok(())
    }

    /// Replaces a block of the store if other blocks have all its spans.
    async fn drop_if_redundant(&mut self, block: &Block) -> Result<()> {
        let (meta, side) = (&block.meta, self.survey.side_of(block.meta.id));
        let has_less = |(other, _): &(Arc<BlockMeta>, u64)| {
            other.stage_nanos() < meta.stage_nanos() && overlap(&other.seconds(), &meta.seconds())
        };
        let may_be_counted =
            self.changes.is_rollback && !self.changes.index.origins_of(meta).is_empty();
        // After a rollback, a patch would be merged with its own inputs again.
        let may_be_redundant = self.changes.is_rollback && meta.compaction_level > 0
            || meta.total_spans > 0 && meta.stage_nanos() > 0 && self.restored.iter().any(has_less);
        if meta.tempo.is_some() || !may_be_redundant && !may_be_counted {
            return Ok(());
        }
        self.coverage.remove(meta.id);
        match self.coverage.compare(side, block, false).await {
            Ok(found) if found.missing.is_empty() => {
                self.replace(meta);
                return Ok(());
            }
            Err(error) if !error.is_damage() => return Err(error),
            _ => self.coverage.add(side, block.clone(), Origin::Other),
        }
        if may_be_counted {
            self.stop_counting(meta);
        }
        Ok(())
    }

    fn warn(&mut self, warning: String) {
        if !self.report.warnings.contains(&warning) {
            self.report.warnings.push(warning);
        }
    }

    fn replace(&mut self, meta: &Arc<BlockMeta>) {
        let index = &mut self.changes.index;
        let own = index.blocks.values().filter(|block| block.meta.id == meta.id);
        // In a rollback, an entry with this id stands for a copy from the source.
        let serials =
            own.map(|block| block.serial).filter(|it| !self.changes.copied.contains_key(it));
        let serials = Ranges::of(serials);
        index.unindex(&serials);
        self.changes.replaced.push(meta.clone());
    }

    /// Replaces each corrupt block of the store if as many spans of its time have come back as it had.
    /// It cannot be read, so there is no better proof.
    fn replace_broken(&mut self) {
        let survey = self.survey;
        for (id, reason) in &survey.broken {
            let Some(Block { meta, hidden }) = survey.target.live.get(id) else { continue };
            let is_input = |(other, _): &&(Arc<BlockMeta>, u64)| {
                overlap(&other.seconds(), &meta.seconds())
                    && (meta.downsampled.is_some()
                        || other.created_unix_nano.abs_diff(meta.created_unix_nano)
                            <= MERGE_WINDOW_NANOS
                        || meta.replaces.contains(&other.id))
            };
            let mut back: u64 = self.restored.iter().filter(is_input).map(|(_, rows)| rows).sum();
            // An earlier restore may have brought some of its inputs back.
            let is_restored = |id: &&BlockId| self.restored.iter().any(|(it, _)| it.id == **id);
            let earlier = meta.replaces.iter().filter(|id| !is_restored(id));
            if !self.changes.is_rollback {
                back += earlier.map(|id| self.present.get(id)).sum::<Option<u64>>().unwrap_or(0);
            }
            let spans = meta.total_spans.saturating_sub(hidden.count());
            if back >= spans && meta.tempo.is_none() {
                self.replace(meta);
                self.report.replaced_blocks.push(*id);
            } else {
                self.report.problems.push(format!(
                    "block {id} in the store remains corrupt ({reason}). The backup has no intact \
                     copy, and restores {} of its {spans} spans; try another backup, or delete \
                     the block's directory to discard the rest",
                    back.min(spans)
                ));
            }
        }
    }

    fn finish(&mut self, start: &[Arc<IndexSegment>]) {
        let (changes, report) = (&mut self.changes, &mut self.report);
        let is_given_up = |before: &&Arc<IndexSegment>| {
            before.counts_downsampled()
                && changes.index.segments().iter().any(|it| it.id == before.id && it.is_cut)
        };
        report.estimated_segments = start.iter().filter(is_given_up).count() as u64;
        changes.index.reindex_cut(start);
        changes.needs_lock = changes.is_rollback
            || !changes.replaced.is_empty()
            || changes.index.segments() != start;
        for addition in changes.copied.values().chain(&changes.added) {
            report.blocks += 1;
            report.bytes += addition.bytes();
        }
        let left_out = self.left_out.iter().filter(|(_, traces)| !traces.is_empty());
        report.left_out = left_out.map(|(id, traces)| (*id, traces.len() as u64)).collect();
    }
}

fn all_rows() -> Ranges {
    std::iter::once(0..u64::MAX).collect()
}

fn skipped(id: BlockId, reason: &str) -> String {
    format!("block {id} of the source is skipped: {reason}")
}
