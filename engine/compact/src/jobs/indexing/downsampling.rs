//! Chooses the oldest blocks of a segment, and those of their traces that rules or single entries keep.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use futures::TryStreamExt;
use skein_base::error::{Error, Result};
use skein_catalog::{
    kept,
    lookback::holders_of_hashes,
    manifest::{IndexSegment, Tables},
    ranges::Ranges,
    segment::{SegmentWriter, VisibleBlock, trace_hash},
};
use skein_spans::{BlockId, sample_rate::SampleRate};

use super::{
    IndexJob, Plan,
    budget::Budget,
    inputs::{InputBlocks, Piece},
    purge,
};
use crate::{
    jobs::{
        discarded::DiscardedWriter, earliest_kept_end, outcome::Downsampled, reading::GroupRows,
    },
    keep::{KeepRule, Selection},
};

/// The number of row groups on which the rules are evaluated at the same time.
const READS_AT_ONCE: usize = 4;

/// The facts by which a job downsamples.
pub(super) struct Downsampling {
    segment: Arc<IndexSegment>,
    stage_nanos: u64,
    selection: Arc<Selection>,
    /// The traces that stay whatever the rules say. None if there are rules.
    pub(super) only: Option<HashSet<u128>>,
    /// See [`Downsampled::has_gaps`](skein_catalog::meta::Downsampled::has_gaps).
    pub(super) has_gaps: bool,
    /// True if a rule keeps every trace.
    pub(super) keeps_all: bool,
    /// The end of each single kept trace.
    pub(super) kept_until: HashMap<u128, u64>,
    kept_version: BlockId,
    now_unix_nano: u64,
}

impl Downsampling {
    /// Reads the kept traces. Errors: those of the store; `NotFound` if the manifest lacks the segment;
    /// `Data` if the list is corrupt; `Invalid` for a wrong rule.
    pub(super) async fn new(
        indexing: &IndexJob<'_>,
        segment: BlockId,
        stage_nanos: u64,
        rules: &[KeepRule],
    ) -> Result<Self> {
        let missing = || {
            Error::not_found(format!("tenant {} has no index segment {segment}", indexing.tenant))
        };
        let segment =
            indexing.manifest.segments.iter().find(|it| it.id == segment).ok_or_else(missing)?;
        let kept = kept::read(&*indexing.runner.store, indexing.tenant).await?;
        let now_unix_nano = indexing.runner.clock.now_unix_nano();
        let kept_until: HashMap<u128, u64> =
            kept.running(now_unix_nano).map(|trace| (trace.id, trace.until_unix_nano)).collect();
        // A rule sees only the part of a split trace that lies in one block. After the last rule, the
        // trace expires like any other.
        let split =
            indexing.manifest.split.iter().filter(|_| !rules.is_empty()).map(|trace| trace.id);
        let whole: HashSet<u128> = kept_until.keys().copied().chain(split).collect();
        Ok(Self {
            segment: segment.clone(),
            stage_nanos,
            only: rules.is_empty().then(|| whole.clone()),
            selection: Arc::new(Selection::new(rules, whole)?),
            has_gaps: !rules.iter().any(KeepRule::matches_all),
            keeps_all: rules
                .iter()
                .any(|rule| rule.sample_rate == SampleRate::ALL && rule.matches_all()),
            kept_until,
            kept_version: kept.version,
            now_unix_nano,
        })
    }

    /// Returns true if the blocks have this stage already.
    pub(super) fn is_repeated(&self) -> bool {
        self.stage_nanos == self.segment.stage_nanos
    }

    /// Replaces up to `inputs_max` blocks. A corrupt block is passed over. Errors: those of the store,
    /// `Data`.
    pub(super) async fn plan(
        &self,
        indexing: &IndexJob<'_>,
        inputs: &mut InputBlocks,
        inputs_max: usize,
    ) -> Result<Plan> {
        let (all, own) = (&indexing.manifest.segments, std::slice::from_ref(&self.segment));
        let mut blocks = indexing.segments.visible(indexing.tenant, all, own, &|_| true).await?;
        blocks.sort_by_key(|it| (it.block.meta.created_unix_nano, it.block.serial));
        let has_ended = |visible: &VisibleBlock| {
            let end = visible.block.meta.downsampled.and_then(|it| it.kept_until_unix_nano);
            end.is_some_and(|end| end <= self.now_unix_nano)
        };
        // If every trace stays, a repeated downsampling only serves to drop hidden rows.
        let is_urgent =
            |it: &VisibleBlock| has_ended(it) || self.keeps_all && !it.hidden.is_empty();
        let takes_all = !self.is_repeated() || !blocks.iter().any(is_urgent);
        let worth_reading = self.worth_reading(indexing).await?;
        let mut plan = Plan { stage_nanos: self.stage_nanos, ..Plan::default() };
        let (mut budget, mut serials) = (Budget::for_copying(indexing), Vec::new());
        for visible in blocks.iter().filter(|visible| takes_all || is_urgent(visible)) {
            let (serial, meta) = (visible.block.serial, &visible.block.meta);
            let is_read = worth_reading.contains(serial);
            if plan.inputs.len() >= inputs_max || is_read && !budget.has_room_for(meta) {
                break;
            }
            if indexing.reads.is_corrupt(meta.id) {
                continue;
            }
            let at = inputs.add(visible.clone());
            if is_read {
                match self.pieces(indexing, inputs, at).await {
                    Err(_) if indexing.reads.is_corrupt(meta.id) => continue,
                    pieces => plan.pieces.extend(pieces?),
                }
                budget.take(meta);
            } else {
                inputs[at].findings = Some(Vec::new());
            }
            inputs[at].is_downsampled_now = true;
            plan.inputs.insert(at);
            serials.push(serial);
        }
        let serials = Ranges::of(serials);
        let staying = blocks.iter().filter(|visible| !serials.contains(visible.block.serial));
        plan.downsampled = Some(Downsampled {
            segment: self.segment.id,
            kept_until_unix_nano: earliest_kept_end(staying.map(|it| &*it.block.meta)),
            has_gaps: self.has_gaps,
            kept_version: self.kept_version,
        });
        Ok(plan)
    }

    /// Appends the tables of the visible rows of `plan`, except those `newly_hidden` by a patch or a deletion.
    /// There are none after the last rule has ended. Inputs whose counts are already estimates are left out:
    /// their retained traces keep their weights.
    /// Errors: those of the store, `Data`.
    pub(super) async fn count_discarded(
        &self,
        indexing: &IndexJob<'_>,
        inputs: &InputBlocks,
        plan: &Plan,
        newly_hidden: &BTreeMap<usize, Ranges>,
        tables: &mut Tables,
        out: &mut SegmentWriter,
    ) -> Result<()> {
        let mut counted: Vec<usize> = plan.inputs.iter().copied().collect();
        counted.retain(|&at| inputs[at].meta.total_spans > 0);
        let has_spans = !counted.is_empty();
        counted.retain(|&at| indexing.counter_of(&inputs[at]).is_some());
        if self.only.is_some() || has_spans && counted.is_empty() {
            return Ok(());
        }
        let origins = Ranges::of(counted.iter().filter_map(|&at| inputs[at].origin));
        let mut rows = Vec::new();
        for at in counted {
            let input = &inputs[at];
            let all: Ranges = std::iter::once(0..input.meta.total_spans).collect();
            let others = input.hidden.with(newly_hidden.get(&at).unwrap_or(&Ranges::default()));
            rows.push((input.meta.clone(), all.without(&others)));
        }
        let serials = Ranges::of(plan.inputs.iter().filter_map(|&at| inputs[at].serial));
        let writer = DiscardedWriter {
            limits: indexing.limits,
            deletions: &indexing.deletions,
            times: self.segment.times.clone(),
            out,
        };
        writer
            .count(
                &indexing.reads,
                rows,
                serials,
                origins,
                &indexing.manifest.rollup_attributes,
                tables,
            )
            .await
    }

    /// Returns the serials of the blocks that may have a trace that stays, or a listed one.
    async fn worth_reading(&self, indexing: &IndexJob<'_>) -> Result<Ranges> {
        let Some(only) = &self.only else { return Ok(self.segment.serials.clone()) };
        let mut hashes = indexing.deletions.hashes();
        hashes.extend(only.iter().map(|&id| trace_hash(id)));
        let own = std::slice::from_ref(&self.segment);
        let hits = holders_of_hashes(&indexing.segments, indexing.tenant, own, &hashes).await?;
        Ok(Ranges::of(hits.into_iter().map(|(_, serial)| serial)))
    }

    /// Returns the visible traces of an input that stay, and those that a deletion removes. The tables
    /// of discarded spans count the other traces, but not the deleted ones.
    async fn pieces(
        &self,
        indexing: &IndexJob<'_>,
        inputs: &mut InputBlocks,
        at: usize,
    ) -> Result<Vec<Piece>> {
        let meta = inputs[at].meta.clone();
        let hidden = Arc::new(inputs[at].hidden.clone());
        let source = indexing.reads.clone().open_input(meta.clone()).await?;
        purge::examine(indexing, inputs, at).await?;
        let findings = inputs[at].findings.iter().flatten().map(|(_, piece)| piece);
        let is_removed = |piece: &&Piece| {
            indexing.deletions.deletes(piece.trace) && !hidden.overlaps(&piece.rows)
        };
        let mut pieces: Vec<Piece> = findings.filter(is_removed).cloned().collect();
        pieces.dedup_by_key(|piece| piece.trace);

        let rows: Ranges = match &self.only {
            Some(only) => {
                let rows = only.iter().filter_map(|&id| source.traces().rows_of(id));
                rows.map(|rows| rows.start as u64..rows.end as u64).collect()
            }
            None => std::iter::once(0..meta.total_spans).collect(),
        };
        let (wanted, selection) = (vec![(meta, rows.without(&hidden))], self.selection.clone());
        let select = move |GroupRows { source, group, .. }| {
            let (selection, hidden) = (selection.clone(), hidden.clone());
            async move { selection.kept_rows(&source, group, &hidden).await }
        };
        let mut groups = indexing.reads.row_groups(wanted, READS_AT_ONCE, select);
        while let Some((_, kept)) = groups.try_next().await? {
            for trace in kept.into_iter().filter(|trace| !indexing.deletions.deletes(trace.id)) {
                let rows = trace.rows.start as usize..trace.rows.end as usize;
                pieces.push(Piece {
                    sample_rate: trace.sample_rate,
                    ..Piece::new(at, &source, trace.id, rows)
                });
            }
        }
        Ok(pieces)
    }
}
