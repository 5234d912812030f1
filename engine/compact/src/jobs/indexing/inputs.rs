//! The blocks that an indexing job looks at, new and indexed ones, and the pieces of traces in them.

use std::{
    collections::HashMap,
    ops::{Deref, DerefMut, Range},
    sync::Arc,
};

use skein_catalog::{BlockMeta, ranges::Ranges, segment::VisibleBlock};
use skein_source::SourceRef;
use skein_spans::sample_rate::SampleRate;

use crate::memory;

/// A block that may have spans to be copied.
#[derive(Debug)]
pub(super) struct InputBlock {
    pub(super) meta: Arc<BlockMeta>,
    /// None for a new block.
    pub(super) serial: Option<u64>,
    /// The rows that earlier jobs have hidden.
    pub(super) hidden: Ranges,
    /// See [`IndexedBlock::origin`](skein_catalog::segment::IndexedBlock::origin).
    pub(super) origin: Option<u64>,
    /// The Unix seconds of an indexed block.
    pub(super) times: Ranges,
    /// True for an input of a downsampling job.
    pub(super) is_downsampled_now: bool,
    /// The traces that deletions have yet to change, each after the position of its deletion, by
    /// ascending id. None before the block was examined.
    pub(super) findings: Option<Vec<(usize, Piece)>>,
}

impl InputBlock {
    /// Returns true if its rows may have weights in a patch.
    pub(super) fn has_weights(&self) -> bool {
        self.is_downsampled_now || self.meta.downsampled.is_some()
    }

    /// Returns true if a deletion has yet to change `trace` in this block.
    pub(super) fn has_finding(&self, trace: u128) -> bool {
        let findings = self.findings.as_deref().unwrap_or_default();
        findings.binary_search_by_key(&trace, |(_, piece)| piece.trace).is_ok()
    }

    /// Returns the number of rows that are visible if `newly_hidden` are hidden too.
    pub(super) fn visible_spans(&self, newly_hidden: Option<&Ranges>) -> u64 {
        let hidden =
            self.hidden.ranges().iter().chain(newly_hidden.map_or(&[][..], Ranges::ranges));
        self.meta.total_spans.saturating_sub(hidden.map(|rows| rows.end - rows.start).sum())
    }

    /// Returns the part of `whole`, a size of the block, that falls to `spans` of its spans.
    pub(super) fn prorated(&self, whole: u64, spans: u64) -> u64 {
        let all = u128::from(self.meta.total_spans.max(1));
        u64::try_from(u128::from(whole) * u128::from(spans) / all).unwrap_or(u64::MAX)
    }

    /// Estimates the memory that `spans` of its spans add to a patch.
    pub(super) fn patch_bytes(&self, spans: u64) -> u64 {
        self.prorated(memory::of_block(&self.meta), spans)
    }
}

/// The inputs of an indexing job. The new blocks come first. An input keeps its position.
#[derive(Debug)]
pub(super) struct InputBlocks {
    all: Vec<InputBlock>,
    new_count: usize,
    by_serial: HashMap<u64, usize>,
}

impl InputBlocks {
    pub(super) fn of_new(new: &[Arc<BlockMeta>]) -> Self {
        let input = |meta: &Arc<BlockMeta>| InputBlock {
            meta: meta.clone(),
            serial: None,
            hidden: Ranges::default(),
            origin: None,
            times: Ranges::default(),
            is_downsampled_now: false,
            findings: None,
        };
        let all = new.iter().map(input).collect();
        Self { all, new_count: new.len(), by_serial: HashMap::new() }
    }

    /// Returns the new blocks.
    pub(super) fn new_blocks(&self) -> &[InputBlock] {
        &self.all[..self.new_count]
    }

    /// Returns the arrival of a patch with rows of `sources`: that of the newest of these and the new blocks.
    pub(super) fn patch_arrival<'a>(
        &'a self,
        sources: impl Iterator<Item = &'a InputBlock>,
    ) -> u64 {
        sources.chain(self.new_blocks()).map(|it| it.meta.created_unix_nano).max().unwrap_or(0)
    }

    /// Returns the stage of the new blocks.
    pub(super) fn new_stage_nanos(&self) -> u64 {
        self.new_blocks().first().map_or(0, |input| input.meta.stage_nanos())
    }

    /// Adds an indexed block unless it is an input already, and returns its position.
    pub(super) fn add(&mut self, visible: VisibleBlock) -> usize {
        let VisibleBlock { block, hidden } = visible;
        *self.by_serial.entry(block.serial).or_insert_with(|| {
            self.all.push(InputBlock {
                meta: block.meta.clone(),
                serial: Some(block.serial),
                hidden,
                origin: block.origin(),
                times: block.times.clone(),
                is_downsampled_now: false,
                findings: None,
            });
            self.all.len() - 1
        })
    }

    /// Returns the spans of `pieces`, and the memory that they add to a patch.
    pub(super) fn size_of(&self, pieces: &[Piece]) -> (u64, u64) {
        pieces.iter().fold((0, 0), |(spans, bytes), piece| {
            let own_bytes = self.all[piece.input]
                .patch_bytes(piece.spans())
                .max(memory::of_large_values(piece.large_bytes));
            (spans + piece.spans(), own_bytes.saturating_add(bytes))
        })
    }
}

impl Deref for InputBlocks {
    type Target = [InputBlock];

    fn deref(&self) -> &[InputBlock] {
        &self.all
    }
}

impl DerefMut for InputBlocks {
    fn deref_mut(&mut self) -> &mut [InputBlock] {
        &mut self.all
    }
}

/// The spans of one trace in one block.
#[derive(Debug, Clone)]
pub(super) struct Piece {
    /// The position of the input.
    pub(super) input: usize,
    pub(super) trace: u128,
    pub(super) rows: Range<u64>,
    /// The size of its large values.
    pub(super) large_bytes: u64,
    /// In a patch, no row has a larger sample rate than this, nor than it had before.
    pub(super) sample_rate: SampleRate,
    /// The Unix seconds from its start to the latest end in its row group.
    pub(super) seconds: Range<u64>,
    /// True if it may have spans without a start.
    pub(super) may_lack_starts: bool,
    /// The rows that a patch leaves out, counted from the first of `rows`.
    pub(super) duplicates: Ranges,
}

impl Piece {
    /// Describes the trace that has the rows `rows` of `source`, from the index alone.
    pub(super) fn new(input: usize, source: &SourceRef, trace: u128, rows: Range<usize>) -> Self {
        let groups = source.row_groups();
        let before = groups.partition_point(|group| group.first_row as usize <= rows.start);
        let group = groups[..before].last();
        let (first, last) = group.map_or((0, 0), |it| (it.trace_start_min, it.trace_end_max));
        let starts = source.traces().traces_in(rows.clone()).and_then(|traces| traces.starts);
        let start = starts.and_then(<[i64]>::first).map_or(first, |&start| start as u64);
        Self {
            input,
            trace,
            rows: rows.start as u64..rows.end as u64,
            large_bytes: source.large_values().bytes_at(rows.start),
            sample_rate: SampleRate::ALL,
            seconds: Ranges::seconds(start, last),
            may_lack_starts: source.may_lack_starts(),
            duplicates: Ranges::default(),
        }
    }

    /// Describes all traces of `source` that are not `hidden`.
    pub(super) fn visible(input: usize, source: &SourceRef, hidden: &Ranges) -> Vec<Self> {
        let all = source.traces().all().map(|(id, rows)| Self::new(input, source, id, rows));
        all.filter(|piece| !hidden.overlaps(&piece.rows)).collect()
    }

    /// Returns the number of spans that a patch gets.
    pub(super) fn distinct_spans(&self) -> u64 {
        self.spans()
            - self.duplicates.ranges().iter().map(|rows| rows.end - rows.start).sum::<u64>()
    }

    pub(super) fn spans(&self) -> u64 {
        self.rows.end - self.rows.start
    }
}
