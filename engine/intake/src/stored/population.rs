//! The row groups that have traces of a time range. Only the blocks at the ends of the range are opened for
//! this, and a bounded number of those whose row groups may differ in size.
//!
//! Split traces are not merged. A span that is stored twice takes its bytes twice, so it counts twice.

use std::{ops::Range, sync::Arc};

use skein_base::{error::Result, stop, time::Window};
use skein_blocks::open_block::OpenBlock;
use skein_catalog::BlockMeta;
use skein_source::{
    SourceRef,
    indexed::ChosenBlock,
    read::read_reserved,
    set::{SourceSet, of_row_group},
};
use skein_spans::{TraceId, read::ints, schema::Column};

use super::Reading;

/// The most blocks that are open at the same time.
const BLOCKS_AT_ONCE: usize = 16;
/// The most blocks that are opened only for the sizes of their row groups.
const MEASURED_BLOCKS_MAX: usize = 64;

/// A source, by its position among the open ones or among the indexed blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Open(usize),
    Indexed(usize),
}

/// The part of a row group that lies in the time range.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unit {
    pub(super) place: Place,
    pub(super) group: usize,
    /// The spans that queries see.
    pub(super) spans: f64,
    /// Its share of the data file, which includes hidden rows. Zero for live spans.
    pub(super) data_bytes: f64,
}

/// A trace in a row group.
#[derive(Debug, Clone)]
pub(super) struct Trace {
    pub(super) id: TraceId,
    /// Its rows, counted from the start of the row group.
    pub(super) rows: Range<usize>,
    /// True if it is deleted, or was copied to another block.
    pub(super) is_hidden: bool,
}

/// An open source.
pub(super) struct Opened {
    pub(super) source: SourceRef,
    set: Arc<SourceSet>,
    at: usize,
}

/// A block with spans of the time range.
pub(super) struct Block {
    pub(super) meta: Arc<BlockMeta>,
    /// Its serial, if it is indexed.
    pub(super) serial: Option<u64>,
    /// The part of its data file that lies in the time range.
    pub(super) data_bytes: f64,
}

pub(super) struct Population<'a> {
    pub(super) reading: &'a Reading,
    pub(super) sources: Arc<SourceSet>,
    indexed: Vec<ChosenBlock>,
    pub(super) units: Vec<Unit>,
    pub(super) blocks: Vec<Block>,
    /// The Unix nanoseconds in which its traces start, or a few more.
    pub(super) times: Option<Range<u64>>,
}

impl<'a> Population<'a> {
    /// Errors: those of the sources, `Exhausted`.
    pub(super) async fn of(reading: &'a Reading) -> Result<Self> {
        let sources = Arc::new(reading.sources.without_merges().await?);
        let indexed = sources.indexed_blocks().await?;
        let mut all =
            Self { reading, sources, indexed, units: Vec::new(), blocks: Vec::new(), times: None };
        let open_sources = all.sources.sources().await?.len();
        for at in 0..open_sources {
            let opened = all.open(Place::Open(at)).await?;
            all.add_opened(Place::Open(at), &opened).await?;
        }
        let to_open = all.add_inner_blocks();
        for some in to_open.chunks(BLOCKS_AT_ONCE) {
            let blocks: Vec<ChosenBlock> = some.iter().map(|&at| all.indexed[at].clone()).collect();
            let set = all.sources.scan_batch(blocks, u64::MAX).await?;
            for (at, &number) in some.iter().enumerate() {
                let opened = Opened::in_set(set.clone(), at).await?;
                all.add_opened(Place::Indexed(number), &opened).await?;
            }
        }
        Ok(all)
    }

    /// Returns the number of spans.
    pub(super) fn spans(&self) -> f64 {
        self.units.iter().map(|unit| unit.spans).sum()
    }

    /// Errors: those of opening a block.
    pub(super) async fn open(&self, place: Place) -> Result<Opened> {
        match place {
            Place::Open(at) => Opened::in_set(self.sources.clone(), at).await,
            Place::Indexed(at) => {
                let set = self.sources.scan_batch(vec![self.indexed[at].clone()], u64::MAX).await?;
                Opened::in_set(set, 0).await
            }
        }
    }

    /// Returns the traces of a row group that start in the time range. Errors: those of the source.
    pub(super) async fn traces(&self, opened: &Opened, group: usize) -> Result<Vec<Trace>> {
        stop::check()?;
        let Reading { memory, metrics, window, .. } = self.reading;
        let memory = memory.another();
        let source = &opened.source;
        let columns = [Column::TraceIdHigh, Column::TraceIdLow, Column::TraceStart];
        let batch = read_reserved(&memory, source, group, &columns, &[], None, metrics).await?;
        let high = ints(&batch, "trace_id_high")?.values();
        let low = ints(&batch, "trace_id_low")?.values();
        let starts = ints(&batch, "trace_start_unix_nano")?.values();
        let first_row = source.row_groups()[group].first_row as usize;
        let hidden = opened.hidden_rows(group);
        let wanted = starts_of(*window);
        let mut traces = Vec::new();
        let mut start = 0;
        while start < batch.num_rows() {
            let is_other = |row: &usize| high[*row] != high[start] || low[*row] != low[start];
            let end = (start..batch.num_rows()).find(is_other).unwrap_or(batch.num_rows());
            if wanted.contains(&(starts[start] as u64)) {
                let around = hidden.get(hidden.partition_point(|it| it.end < first_row + end));
                traces.push(Trace {
                    id: TraceId::from_halves(high[start], low[start]),
                    rows: start..end,
                    is_hidden: around.is_some_and(|rows| rows.start <= first_row + start),
                });
            }
            start = end;
        }
        Ok(traces)
    }

    /// Adds the indexed blocks that need not be opened, and returns the others.
    fn add_inner_blocks(&mut self) -> Vec<usize> {
        let wanted = starts_of(self.reading.window);
        let mut to_open = Vec::new();
        let mut measured = 0;
        for at in 0..self.indexed.len() {
            let meta = self.indexed[at].meta().clone();
            let times = meta.min_start_unix_nano..meta.max_end_unix_nano.saturating_add(1);
            if times.start >= wanted.end || times.end <= wanted.start {
                continue;
            }
            let is_measured = meta.row_groups > 1 && measured < MEASURED_BLOCKS_MAX;
            if is_measured || times.start < wanted.start || times.end > wanted.end {
                measured += usize::from(is_measured);
                to_open.push(at);
                continue;
            }
            let groups = f64::from(meta.row_groups);
            let spans = meta.total_spans.saturating_sub(self.indexed[at].visible.hidden.count());
            let data_bytes = meta.data_bytes as f64;
            let place = Place::Indexed(at);
            self.units.extend((0..meta.row_groups as usize).map(|group| Unit {
                place,
                group,
                spans: spans as f64 / groups,
                data_bytes: data_bytes / groups,
            }));
            self.blocks.push(Block { meta, serial: self.serial_of(place), data_bytes });
            self.add_times(times);
        }
        to_open
    }

    async fn add_opened(&mut self, place: Place, opened: &Opened) -> Result<()> {
        let wanted = starts_of(self.reading.window);
        let groups = opened.source.row_groups();
        let group_bytes = opened.group_bytes();
        let mut data_bytes = 0.0;
        for (group, facts) in groups.iter().enumerate() {
            let times = facts.trace_start_min..facts.trace_start_max.saturating_add(1);
            if times.start >= wanted.end || times.end <= wanted.start {
                continue;
            }
            let (rows, hidden) = if times.start >= wanted.start && times.end <= wanted.end {
                (facts.rows as usize, opened.hidden_rows(group).iter().map(Range::len).sum())
            } else {
                let traces = self.traces(opened, group).await?;
                let hidden = traces.iter().filter(|trace| trace.is_hidden);
                (rows_of(traces.iter()), rows_of(hidden))
            };
            let spans = rows.saturating_sub(hidden) as f64;
            let row_bytes = group_bytes[group] / f64::from(facts.rows.max(1));
            self.units.push(Unit { place, group, spans, data_bytes: rows as f64 * row_bytes });
            data_bytes += rows as f64 * row_bytes;
            self.add_times(times.start.max(wanted.start)..times.end.min(wanted.end));
        }
        if let Some(block) = opened.source.block().filter(|_| data_bytes > 0.0) {
            let meta = block.meta().clone();
            self.blocks.push(Block { meta, serial: self.serial_of(place), data_bytes });
        }
        Ok(())
    }

    fn serial_of(&self, place: Place) -> Option<u64> {
        match place {
            Place::Open(_) => None,
            Place::Indexed(at) => Some(self.indexed[at].visible.block.serial),
        }
    }

    fn add_times(&mut self, times: Range<u64>) {
        let known = self.times.take().unwrap_or_else(|| times.clone());
        self.times = Some(known.start.min(times.start)..known.end.max(times.end));
    }
}

impl Opened {
    async fn in_set(set: Arc<SourceSet>, at: usize) -> Result<Self> {
        let source = set.sources().await?[at].clone();
        Ok(Self { source, set, at })
    }

    /// Divides the data file among the row groups.
    fn group_bytes(&self) -> Vec<f64> {
        let groups = self.source.row_groups();
        let size = |group: usize| match self.source.block() {
            Some(OpenBlock::Native(block)) => block.group_bytes(group) as f64,
            _ => f64::from(groups[group].rows),
        };
        let sizes: Vec<f64> = (0..groups.len()).map(size).collect();
        let scale = self.source.data_bytes() as f64 / sizes.iter().sum::<f64>().max(1.0);
        sizes.into_iter().map(|size| size * scale).collect()
    }

    /// Returns the rows of a row group that queries skip, counted from the start of the source.
    fn hidden_rows(&self, group: usize) -> &[Range<usize>] {
        let all = self.set.excluded_rows(self.at, &self.source);
        of_row_group(all, &self.source.row_groups()[group])
    }
}

/// Returns the number of rows of `traces`.
pub(super) fn rows_of<'a>(traces: impl Iterator<Item = &'a Trace>) -> usize {
    traces.map(|trace| trace.rows.len()).sum()
}

fn starts_of(window: Window) -> Range<u64> {
    // A wrong clock can exceed the end of a window that has none.
    let end = if window.end_seconds == u32::MAX { u64::MAX } else { window.end_unix_nano() };
    window.start_unix_nano()..end
}
