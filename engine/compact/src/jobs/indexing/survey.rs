//! Reads each block of a new segment once, with all columns, and writes the sections that describe
//! their spans.

use std::{ops::Range, sync::Arc};

use arrow::buffer::BooleanBuffer;
use futures::{TryStreamExt, future::try_join};
use skein_base::error::Result;
use skein_catalog::{
    BlockMeta,
    manifest::{CallTable, IndexSegment, SpanTable, Tables, TracePart},
    ranges::Ranges,
    segment::{Blocks, IndexedBlock, SegmentWriter, TRACE_HASH_BITS, VALUE_HASH_BITS, trace_hash},
};
use skein_eval::Frame;
use skein_spans::{TraceId, schema::Column};
use skein_summary::{
    attributes::FrameAttributes,
    calls::GroupCalls,
    columns::ColumnsBuilder,
    names::NamesBuilder,
    substrings::add_substring_hashes,
    tables::{CountedBlock, TableLimits, TablesBuilder},
    values::add_value_hashes,
};

use super::{IndexJob, entries::Entries, patches::Origin};
use crate::jobs::{
    HOUR_NANOS, SEGMENT_TIMES_MAX,
    calls::{CallsWriter, Candidate, TargetSearch, has_call_table},
    computed,
    loading::load_for_index,
    reading::{GroupRows, bits_of, rows_in_group},
    span_table::Admission,
};

/// The most ranges in the times of a block.
const BLOCK_TIMES_MAX: usize = 4;

/// With two, the next row group is read while the present one is worked on.
const READS_AT_ONCE: usize = 2;

/// A block of the new segment.
#[derive(Debug)]
pub(super) struct SurveyedBlock {
    pub(super) serial: u64,
    pub(super) meta: Arc<BlockMeta>,
    pub(super) hidden: Ranges,
    pub(super) is_patch: bool,
    pub(super) origin: Origin,
}

/// The facts about the spans of a new segment.
pub(super) struct Survey {
    blocks: Vec<BlockFacts>,
    groups: u32,
    /// The traces that are dated in the future come second.
    traces: [(Entries, Ranges); 2],
    /// None if they need too much memory.
    values: Option<Entries>,
    names: NamesBuilder,
    columns: ColumnsBuilder,
    tables: TablesBuilder,
    spans: Option<SpanTable>,
    calls: Vec<GroupCalls>,
    /// The memory that is left for `calls`. A segment merge counts the row groups that do not fit.
    call_bytes_left: usize,
}

struct BlockFacts {
    serial: u64,
    first_group: u32,
    created_unix_nano: u64,
    bytes_per_span: u64,
    has_weights: bool,
    times: Ranges,
    longest_trace_nanos: u64,
}

/// Reads the blocks of a segment. If their values take too much memory, returns None
/// if `may_give_up`, and otherwise leaves them out. Appends
/// the span table to `out`. Errors: those of the store, `Data`.
pub(super) async fn read(
    indexing: &IndexJob<'_>,
    members: &[SurveyedBlock],
    may_give_up: bool,
    out: &mut SegmentWriter,
) -> Result<Option<Box<Survey>>> {
    let mut survey = Box::new(Survey::new(members, indexing));
    let whole =
        |it: &SurveyedBlock| (it.meta.clone(), std::iter::once(0..it.meta.total_spans).collect());
    let wanted = members.iter().map(whole).collect();
    let custom: Arc<[String]> = indexing.manifest.rollup_attributes.as_slice().into();
    let load = move |rows: GroupRows| load_for_index(rows, custom.clone());
    let mut frames = indexing.reads.row_groups(wanted, READS_AT_ONCE, load);
    let metas: Vec<&BlockMeta> = members.iter().map(|it| &*it.meta).collect();
    let admission = Admission::of(&metas, indexing.manifest, indexing.limits.tables, false);
    let mut spans = admission.builder(indexing.limits.job_bytes() / 6);
    let batch_start = first_of_patch_batch(members, indexing.limits.tables);
    while let Some((GroupRows { block, source, group, .. }, loaded)) = frames.try_next().await? {
        let (frame, hashes) = loaded;
        let hidden = rows_in_group(&source, group, &members[block].hidden);
        let SurveyedBlock { serial, ref meta, .. } = members[block];
        let decoded = computed(move || {
            let attributes = FrameAttributes::of(&frame)?.with_hashes(hashes);
            Ok((Arc::new(attributes), frame))
        });
        let (attributes, frame) = indexing.reads.checked(meta, decoded.await).await?;
        let is_admitted = admission.admits(meta);
        let admitted = is_admitted.then(|| (meta.clone(), frame.fork(), attributes.clone()));
        // The span table is about half of the work, so it gets a thread of its own.
        let listed = computed(move || {
            if batch_start == Some(block) && group == 0 {
                spans.close_batch()?;
            }
            if let Some((meta, frame, attributes)) = admitted {
                spans.add_frame(serial, &meta, group, &frame, &attributes)?;
            }
            Ok(spans)
        });
        let added = computed(move || {
            survey.add(block, group, &frame, &attributes, &!&bits_of(&hidden, frame.len()))?;
            Ok(survey)
        });
        (spans, survey) = indexing.reads.checked(meta, try_join(listed, added).await).await?;
        spans.write_batches(out);
        out.drain().await?;
        if survey
            .values
            .as_ref()
            .is_some_and(|it| it.memory_bytes() > indexing.limits.patch_bytes())
        {
            if may_give_up {
                return Ok(None);
            }
            tracing::warn!(tenant = %indexing.tenant, segment = %indexing.job.id, "a block's attribute cardinality exceeds the job's memory budget; queries by value will read all blocks of its index segment");
            survey.values = None;
        }
    }
    survey.spans = Some(computed(move || spans.close_batch().map(|()| spans)).await?.finish(out)?);
    Ok(Some(survey))
}

/// Returns the position of the first patch, if the patches need a span table batch of their own. A small
/// patch is soon merged into another, and then a segment merge must rebuild its whole batch.
fn first_of_patch_batch(members: &[SurveyedBlock], limits: TableLimits) -> Option<usize> {
    let is_small = |it: &SurveyedBlock| {
        limits.admit_to_span_table(&it.meta) && !limits.admit(&it.meta, it.is_patch)
    };
    members.iter().position(|it| it.is_patch).filter(|_| members.iter().any(is_small))
}

async fn write_calls(
    indexing: &IndexJob<'_>,
    members: &[SurveyedBlock],
    groups: Vec<GroupCalls>,
    out: &mut SegmentWriter,
) -> Result<Option<CallTable>> {
    let candidate = |it: &SurveyedBlock| Candidate {
        serial: it.serial,
        meta: it.meta.clone(),
        hidden: it.hidden.clone(),
    };
    let mut writer = CallsWriter::new(TargetSearch {
        tenant: indexing.tenant,
        manifest: indexing.manifest,
        segments: indexing.segments.clone(),
        reads: indexing.reads.clone(),
        new_blocks: members.iter().map(candidate).collect(),
        deletions: indexing.deletions.ids(),
    });
    for group in groups {
        writer.add(group, out).await?;
    }
    writer.finish(out).await
}

impl Survey {
    fn new(members: &[SurveyedBlock], indexing: &IndexJob<'_>) -> Self {
        let (limits, custom) = (indexing.limits, &indexing.manifest.rollup_attributes);
        let spans = members.iter().map(|member| member.meta.total_spans).sum();
        let mut tables = TablesBuilder::new(limits.tables, custom, spans, limits.job_bytes() / 8);
        for member in members.iter().filter(|it| limits.tables.admit(&it.meta, it.is_patch)) {
            let hidden = member.hidden.clone();
            tables.add_member(
                member.serial,
                &member.meta,
                CountedBlock { hidden, groups: Vec::new() },
            );
        }
        let counts_calls = has_call_table(indexing.manifest)
            || members.iter().any(|it| limits.tables.admit(&it.meta, it.is_patch));
        let (mut blocks, mut groups) = (Vec::new(), 0);
        for member in members {
            blocks.push(BlockFacts {
                serial: member.serial,
                first_group: groups,
                created_unix_nano: member.meta.created_unix_nano,
                bytes_per_span: member.meta.data_bytes / member.meta.total_spans.max(1),
                has_weights: member.meta.downsampled.is_some(),
                times: Ranges::default(),
                longest_trace_nanos: 0,
            });
            groups += member.meta.row_groups;
        }
        Self {
            blocks,
            groups,
            traces: [(); 2].map(|()| (Entries::new(TRACE_HASH_BITS), Ranges::default())),
            values: Some(Entries::new(VALUE_HASH_BITS)),
            names: NamesBuilder::default(),
            columns: ColumnsBuilder::default(),
            tables,
            spans: None,
            calls: Vec::new(),
            call_bytes_left: if counts_calls { limits.job_bytes() as usize / 8 } else { 0 },
        }
    }

    /// Adds a row group. The row groups of a block must come in order.
    fn add(
        &mut self,
        block: usize,
        group: usize,
        frame: &Frame,
        attributes: &FrameAttributes,
        visible: &BooleanBuffer,
    ) -> Result<()> {
        let (serial, number) =
            (self.blocks[block].serial, self.blocks[block].first_group + group as u32);
        if group == 0 {
            self.names.add_block(serial, frame.source());
            self.columns.add(serial, frame.source());
        }
        self.names.add(frame, attributes)?;
        self.tables.add_frame(serial, frame, visible, None)?;
        if self.call_bytes_left > 0 && !self.blocks[block].has_weights {
            let calls = GroupCalls::count(serial, group, frame, visible)?;
            self.call_bytes_left = self.call_bytes_left.saturating_sub(calls.memory_bytes());
            self.calls.push(calls);
        }
        if let Some(values) = &mut self.values {
            let mut hashes = Vec::new();
            add_value_hashes(frame, attributes, &mut hashes)?;
            let stored_bytes = self.blocks[block].bytes_per_span * frame.len() as u64;
            add_substring_hashes(frame, attributes, stored_bytes, &mut hashes)?;
            hashes.into_iter().for_each(|hash| values.add(hash, number));
        }
        self.add_traces(block, number, frame)
    }

    /// Adds the postings and the times of the traces in the segment's row group `number`.
    fn add_traces(&mut self, block: usize, number: u32, frame: &Frame) -> Result<()> {
        let ints = |column| frame.ints(column).map(|array| &array.values()[..]);
        let (high, low) = (ints(Column::TraceIdHigh)?, ints(Column::TraceIdLow)?);
        let (starts, durations) = (ints(Column::TraceStart)?, ints(Column::TraceDuration)?);
        let offsets = ints(Column::StartOffset)?;
        let facts = &mut self.blocks[block];
        let mut times: [Vec<Range<u64>>; 2] = Default::default();
        let mut part = 0;
        for row in 0..frame.len() {
            let (start, duration) = (starts[row] as u64, durations[row] as u64);
            if row == 0 || (high[row], low[row]) != (high[row - 1], low[row - 1]) {
                let end = start.saturating_add(duration);
                part = usize::from(end > facts.created_unix_nano.saturating_add(HOUR_NANOS));
                let id = u128::from_be_bytes(TraceId::from_halves(high[row], low[row]).0);
                self.traces[part].0.add(trace_hash(id), number);
                times[part].push(Ranges::seconds(start, end));
                facts.longest_trace_nanos = facts.longest_trace_nanos.max(duration);
            }
            // A span without a start lies before its trace. Its offset is negative, and so large
            // as an unsigned number.
            if offsets[row] as u64 > duration {
                let own = start.wrapping_add(offsets[row] as u64);
                times[part].push(Ranges::seconds(own, own));
            }
        }
        for ((_, all), own) in self.traces.iter_mut().zip(times) {
            let own: Ranges = own.into_iter().collect();
            *all = all.with(&own).coarsened(SEGMENT_TIMES_MAX);
            facts.times = facts.times.with(&own).coarsened(BLOCK_TIMES_MAX);
        }
        Ok(())
    }

    /// Appends `names`, `tables`, `traces` and `values`. Returns a segment that has
    /// only these sections, and the content of `blocks`. Errors: those of the store.
    pub(super) async fn write(
        self: Box<Self>,
        indexing: &IndexJob<'_>,
        members: &[SurveyedBlock],
        mut out: SegmentWriter,
    ) -> Result<(IndexSegment, Blocks, SegmentWriter)> {
        let Self {
            blocks,
            groups,
            mut traces,
            mut values,
            names,
            columns,
            tables,
            spans,
            calls,
            ..
        } = *self;
        let (mut segment, traces, values, mut out) = computed(move || {
            traces
                .iter_mut()
                .map(|(entries, _)| entries)
                .chain(&mut values)
                .for_each(Entries::sort);
            let names = names.finish(&mut out)?;
            let tables = Some(Tables { spans, ..tables.finish(&mut out)? });
            Ok((IndexSegment { names, tables, ..IndexSegment::default() }, traces, values, out))
        })
        .await?;
        for ((entries, times), is_future) in traces.into_iter().zip([false, true]) {
            if !entries.is_empty() {
                let postings = entries.write(groups, &mut out).await?;
                segment.traces.push(TracePart { is_future, times, postings });
            }
        }
        if let Some(values) = values {
            segment.values = Some(values.write(groups, &mut out).await?);
        }
        if let Some(tables) = &mut segment.tables {
            tables.calls = Box::pin(write_calls(indexing, members, calls, &mut out)).await?;
        }
        let entry = |(facts, member): (BlockFacts, &SurveyedBlock)| {
            Arc::new(IndexedBlock {
                serial: member.serial,
                meta: member.meta.clone(),
                first_group: facts.first_group,
                times: facts.times,
                longest_trace_nanos: facts.longest_trace_nanos,
                is_patch: member.is_patch,
                in_rollup: false,
                counted_in: None,
                sampled_from: match member.origin {
                    Origin::Itself => facts.has_weights.then_some(member.serial),
                    Origin::Block(serial) => Some(serial),
                    Origin::Unknown => None,
                },
            })
        };
        let blocks = blocks.into_iter().zip(members).map(entry).collect();
        Ok((segment, Blocks { blocks, columns: columns.finish() }, out))
    }
}
