//! The open deletions that a job applies, and the order of the jobs that carry a deletion out.
//!
//! | state of a segment | reached by | meaning |
//! |---|---|---|
//! | purged | a purge | no block has a deleted trace, or text that a mask would change |
//! | clean | a cleaning merge, after all segments are purged | no section tells of the old rows |
//!
//! A segment that an indexing job with these deletions has written is purged and clean from the start.

use std::{
    collections::BTreeSet,
    ops::{Deref, Range},
    sync::Arc,
};

use arrow::record_batch::RecordBatch;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::{
    Catalog,
    deletions::{self, Deletion},
    lookback::holders_of_hashes,
    manifest::{IndexSegment, Manifest},
    ranges::Ranges,
    redaction::{Redaction, ShapeSurvey},
    segment::{IndexedBlock, trace_hash},
};
use skein_proto::otlp::trace::v1::ResourceSpans;
use skein_source::{SourceRef, split::add_common};
use skein_spans::{BlockId, TraceId, logs::LogRecords, otlp::assemble::TraceAssembler};

use super::{
    Work, computed,
    loading::read_rows,
    reading::{BlockReads, OPENS_AT_ONCE, groups_with},
};

/// How often all masks of a trace are applied. The replacement of one may complete a match of another.
const MASK_ROUNDS_MAX: usize = 8;

/// A deletion as a job needs it.
pub(super) struct OpenDeletion {
    pub(super) id: BlockId,
    /// The listed traces, ascending.
    pub(super) traces: Vec<u128>,
    /// See [`Deletion::times`].
    pub(super) times: Ranges,
    /// None if the traces are deleted.
    pub(super) mask: Option<Redaction>,
    /// True for a mask with a pattern or with detectors.
    pub(super) has_pattern: bool,
    /// Gets the masked spans during the final search.
    survey: Option<Arc<ShapeSurvey>>,
}

impl OpenDeletion {
    /// Returns the mask for discarded spans of these `times`. No search finds such a span, so a pattern
    /// applies to all of them, and another mask to all in the request's time range.
    pub(super) fn mask_of_discarded(&self, times: &Ranges) -> Option<&Redaction> {
        self.mask.as_ref().filter(|_| self.has_pattern || self.times.meets(times))
    }

    fn has(&self, trace: u128) -> bool {
        self.traces.binary_search(&trace).is_ok()
    }
}

/// The deletions of a job.
pub(super) struct Deletions(Vec<OpenDeletion>);

/// A trace in a block, hidden or not, that a deletion has yet to remove or change.
#[derive(Debug, Clone)]
pub(super) struct Finding {
    /// The position among the [`Deletions`].
    pub(super) deletion: usize,
    pub(super) trace: u128,
    pub(super) rows: Range<usize>,
}

impl Deletions {
    /// Reads those of the deletions `ids` that are still open. Errors: those of the store, `Data`.
    pub(super) async fn read(
        store: &dyn ObjectStore,
        tenant: &TenantId,
        ids: &[BlockId],
    ) -> Result<Arc<Self>> {
        let mut open = Vec::new();
        for &id in ids {
            open.extend(deletions::read_open(store, tenant, id).await?);
        }
        Self::of(&open, None)
    }

    fn of(deletions: &[Deletion], survey: Option<&Arc<ShapeSurvey>>) -> Result<Arc<Self>> {
        let mut all = Vec::new();
        for Deletion { id, action, traces, times, .. } in deletions {
            let mask = action.redaction()?;
            let has_pattern = mask.as_ref().is_some_and(Redaction::searches);
            let (traces, times) = (traces.clone(), times.clone());
            all.push(OpenDeletion {
                id: *id,
                traces,
                times,
                mask,
                has_pattern,
                survey: survey.cloned(),
            });
        }
        Ok(Arc::new(Self(all)))
    }

    pub(super) fn ids(&self) -> Vec<BlockId> {
        self.iter().map(|deletion| deletion.id).collect()
    }

    /// Returns the hashes of all listed traces.
    pub(super) fn hashes(&self) -> Vec<u64> {
        self.iter().flat_map(|deletion| &deletion.traces).map(|&id| trace_hash(id)).collect()
    }

    /// Returns true if the trace is to be removed.
    pub(super) fn deletes(&self, trace: u128) -> bool {
        self.iter().any(|deletion| deletion.mask.is_none() && deletion.has(trace))
    }

    /// Returns true if a mask lists the trace.
    pub(super) fn masks(&self, trace: u128) -> bool {
        self.iter().any(|deletion| deletion.mask.is_some() && deletion.has(trace))
    }

    /// Returns true if no block of `segment` needs a change.
    pub(super) fn have_purged(&self, segment: &IndexSegment) -> bool {
        self.iter().all(|deletion| segment.purged_of.contains(&deletion.id))
    }

    /// Applies the masks that list `trace` to its spans.
    pub(super) fn mask(&self, trace: u128, spans: &mut [ResourceSpans]) {
        for _ in 0..MASK_ROUNDS_MAX {
            let masks = self.iter().filter(|it| it.has(trace)).filter_map(|it| it.mask.as_ref());
            if masks.filter(|mask| mask.apply(spans)).count() == 0 {
                return;
            }
        }
    }

    /// Applies the masks to the log records of their traces.
    pub(super) fn mask_records(&self, records: &mut LogRecords) {
        for _ in 0..MASK_ROUNDS_MAX {
            let mut has_changed = false;
            for deletion in self.iter() {
                let Some(mask) = &deletion.mask else { continue };
                let is_listed = |trace: TraceId| deletion.has(u128::from_be_bytes(trace.0));
                has_changed |= records.rewrite(&is_listed, &|spans| mask.apply(spans));
            }
            if !has_changed {
                return;
            }
        }
    }

    /// Returns the findings in a block. Cost: reads the rows of the masked traces. Errors: those of
    /// the store, `Data`.
    pub(super) async fn findings(self: &Arc<Self>, source: &SourceRef) -> Result<Vec<Finding>> {
        let (mut found, mut masked) = (Vec::new(), Vec::new());
        for (at, deletion) in self.iter().enumerate() {
            let mut ids = BTreeSet::new();
            add_common(&deletion.traces, source.traces().ids(), &mut ids);
            let finding = |trace| {
                Some(Finding { deletion: at, trace, rows: source.traces().rows_of(trace)? })
            };
            let list = if deletion.mask.is_some() { &mut masked } else { &mut found };
            list.extend(ids.into_iter().filter_map(finding));
        }
        masked.sort_by_key(|finding| finding.rows.start);
        let rows = masked.iter().map(|it| it.rows.start as u64..it.rows.end as u64).collect();
        for wanted in groups_with(0, source, &rows) {
            let group = &source.row_groups()[wanted.group];
            let end = group.first_row as usize + group.rows as usize;
            let own: Vec<Finding> =
                masked.drain(..masked.partition_point(|it| it.rows.start < end)).collect();
            let (batch, source, all) = (read_rows(wanted).await?, source.clone(), self.clone());
            found.extend(computed(move || all.unmasked(&own, &batch, &source)).await?);
        }
        Ok(found)
    }

    /// Returns those of `listed` that their mask would change. `batch` has just their rows.
    fn unmasked(
        &self,
        listed: &[Finding],
        batch: &RecordBatch,
        source: &SourceRef,
    ) -> Result<Vec<Finding>> {
        let (mut found, mut first) = (Vec::new(), 0);
        for same in listed.chunk_by(|a, b| a.trace == b.trace) {
            let rows = first..first + same[0].rows.len();
            first = rows.end;
            for finding in same {
                let mut spans = assembled(batch, rows.clone(), source)?;
                let OpenDeletion { mask, survey, .. } = &self[finding.deletion];
                if mask.as_ref().is_some_and(|mask| mask.apply(&mut spans)) {
                    found.push(finding.clone());
                } else if let Some(survey) = survey {
                    survey.add(&mut spans);
                }
            }
        }
        Ok(found)
    }
}

impl Deref for Deletions {
    type Target = [OpenDeletion];

    fn deref(&self) -> &[OpenDeletion] {
        &self.0
    }
}

/// Returns `rows` of a batch of `source` as OTLP. Errors: `Data`.
pub(super) fn assembled(
    batch: &RecordBatch,
    rows: impl Iterator<Item = usize>,
    source: &SourceRef,
) -> Result<Vec<ResourceSpans>> {
    let mut assembler = TraceAssembler::default();
    assembler.add(batch, rows, source.schema(), source.resources(), source.scopes())?;
    Ok(assembler.finish())
}

/// Returns the next job that `deletions` need, or None if all segments are clean of them.
pub fn next_cleaning(manifest: &Manifest, deletions: &[BlockId]) -> Option<Work> {
    let first_without = |state: fn(&IndexSegment) -> &[BlockId]| {
        let lacks_one =
            |segment: &IndexSegment| deletions.iter().any(|id| !state(segment).contains(id));
        manifest.segments.iter().find(|segment| lacks_one(segment)).map(|segment| segment.id)
    };
    if let Some(segment) = first_without(|segment| &segment.purged_of) {
        return Some(Work::Purge { segment, block_bytes_max: None, deletions: deletions.to_vec() });
    }
    let segment = first_without(|segment| &segment.clean_of)?;
    Some(Work::SegmentMerge { segments: vec![segment], deletions: deletions.to_vec() })
}

/// Returns the indexed blocks that still have a trace that `deletion` deletes, or text that it masks.
/// A corrupt block is among them if its postings name a listed trace. `survey` gets the masked spans. Cost: a
/// look-up in each segment, and the listed rows of masked traces. Errors: those of the store; `Data` for a
/// corrupt segment.
pub async fn blocks_with_traces(
    store: &Arc<dyn ObjectStore>,
    catalog: &Arc<Catalog>,
    tenant: &TenantId,
    manifest: &Manifest,
    deletion: &Deletion,
    survey: Option<&Arc<ShapeSurvey>>,
) -> Result<Vec<BlockId>> {
    let deletions = Deletions::of(std::slice::from_ref(deletion), survey)?;
    let (segments, hashes) = (catalog.segments(store), deletions.hashes());
    let reads = Arc::new(BlockReads::new(store.clone(), catalog.clone(), 0, 0));
    let mut asking = Vec::new();
    for segment in manifest.segments.iter().filter(|segment| segment.totals.blocks > 0) {
        let hits = holders_of_hashes(&segments, tenant, std::slice::from_ref(segment), &hashes);
        let serials = Ranges::of(hits.await?.into_iter().map(|(_, serial)| serial));
        if serials.is_empty() {
            continue;
        }
        let is_hit = |block: &&Arc<IndexedBlock>| serials.contains(block.serial);
        for block in segments.blocks(tenant, segment).await?.blocks.iter().filter(is_hit) {
            let (meta, reads, deletions) = (block.meta.clone(), reads.clone(), deletions.clone());
            let answer = async move {
                let findings = async {
                    let source = reads.clone().open(meta.clone()).await?;
                    reads.checked(&meta, deletions.findings(&source).await).await
                };
                match findings.await {
                    Err(_) if reads.is_corrupt(meta.id) => Ok(Some(meta.id)),
                    findings => findings.map(|found| (!found.is_empty()).then_some(meta.id)),
                }
            };
            asking.push(answer.boxed());
        }
    }
    let found: Vec<_> = stream::iter(asking).buffered(OPENS_AT_ONCE).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}
