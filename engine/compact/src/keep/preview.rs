//! Estimates how much rules would keep of stored blocks. It reads a sample of their row groups, and
//! encodes the traces that stay in memory. It writes nothing to the store.

use std::{collections::HashSet, sync::Arc};

use arrow::record_batch::RecordBatch;
use object_store::ObjectStore;
use skein_base::error::Result;
use skein_blocks::{
    native::writer::{rows_of, write_block},
    open_block::OpenBlock,
};
use skein_catalog::{BlockMeta, ranges::Ranges};
use skein_source::{SourceRef, stats::ScanMetrics};
use skein_spans::{builder::SpanBuilder, gather::OrderedSpans, schema::ColumnPolicy};

use super::{KeepRule, Selection};

/// The kept spans are encoded whenever there are this many. Larger blocks pack hardly better.
const ENCODED_SPANS: usize = 250_000;

/// An amount of stored traces.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Amount {
    pub traces: u64,
    pub spans: u64,
    pub bytes: u64,
}

/// The result of [`preview`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Preview {
    /// The blocks as they are.
    pub stored: Amount,
    /// The number of spans that were read. The estimates are scaled from these to all.
    pub read_spans: u64,
    /// The estimate for each list of rules.
    pub kept: Vec<Amount>,
}

/// The traces that one list of rules has kept so far.
struct Estimate {
    selection: Selection,
    builder: SpanBuilder,
    amount: Amount,
}

/// Estimates for each of `lists` how much of `blocks` its rules keep together. Each block comes with
/// its hidden rows. Reads about `spans_max` spans, evenly spread. Errors: `Invalid` for a wrong rule,
/// those of the store, `Data`.
pub async fn preview(
    store: &Arc<dyn ObjectStore>,
    blocks: &[(Arc<BlockMeta>, Ranges)],
    lists: &[Vec<KeepRule>],
    spans_max: u64,
) -> Result<Preview> {
    let mut estimates = lists.iter().map(|it| Estimate::new(it)).collect::<Result<Vec<_>>>()?;
    let stored = stored_amount(blocks);
    let step = stored.spans.div_ceil(spans_max.max(1)).max(1) as usize;
    let (mut groups_before, mut read_spans) = (0, 0);
    for (meta, hidden) in blocks {
        let groups = 0..meta.row_groups as usize;
        let chosen: Vec<_> =
            groups.filter(|it| (groups_before + it).is_multiple_of(step)).collect();
        groups_before += meta.row_groups as usize;
        if chosen.is_empty() {
            continue;
        }
        let source: SourceRef = Arc::new(OpenBlock::open(store.clone(), meta.clone()).await?);
        for group in chosen.into_iter().filter(|&group| group < source.row_groups().len()) {
            let (columns, events) = (source.schema().columns(), source.schema().event_columns());
            let rows = source.read(group, &columns, &events, None, &ScanMetrics::default()).await?;
            for estimate in &mut estimates {
                estimate.add(&source, group, hidden, &rows).await?;
            }
            let all = rows_of(&source.row_groups()[group]);
            read_spans += all.filter(|&row| !hidden.contains(row as u64)).count() as u64;
        }
    }
    let factor = stored.spans as f64 / read_spans.max(1) as f64;
    let kept = estimates.into_iter().map(|it| it.finish(factor)).collect::<Result<_>>()?;
    Ok(Preview { stored, read_spans, kept })
}

/// Hidden traces are estimated from the hidden spans, since only an open block could count them.
fn stored_amount(blocks: &[(Arc<BlockMeta>, Ranges)]) -> Amount {
    let mut all = Amount::default();
    for (meta, hidden) in blocks {
        let hidden: u64 = hidden.ranges().iter().map(|rows| rows.end - rows.start).sum();
        let spans = meta.total_spans.saturating_sub(hidden);
        all.traces += meta.total_traces * spans / meta.total_spans.max(1);
        all.spans += spans;
        all.bytes += meta.data_bytes;
    }
    all
}

impl Estimate {
    fn new(rules: &[KeepRule]) -> Result<Self> {
        let selection = Selection::new(rules, HashSet::new())?;
        Ok(Self { selection, builder: SpanBuilder::default(), amount: Amount::default() })
    }

    /// Adds the kept traces of a row group. `rows` has all its rows and columns.
    async fn add(
        &mut self,
        source: &SourceRef,
        group: usize,
        hidden: &Ranges,
        rows: &RecordBatch,
    ) -> Result<()> {
        let kept = self.selection.kept_rows(source, group, hidden).await?;
        self.amount.traces += kept.len() as u64;
        let kept: Ranges = kept.into_iter().map(|trace| trace.rows).collect();
        let first = u64::from(source.row_groups()[group].first_row);
        let is_kept = (0..rows.num_rows() as u64).map(|row| kept.contains(first + row));
        let own = arrow::compute::filter_record_batch(rows, &is_kept.collect::<Vec<_>>().into())?;
        self.builder.append_batch(&own, source.schema(), source.resources(), source.scopes())?;
        if self.builder.len() >= ENCODED_SPANS { self.encode() } else { Ok(()) }
    }

    fn encode(&mut self) -> Result<()> {
        if self.builder.is_empty() {
            return Ok(());
        }
        let set = std::mem::take(&mut self.builder).snapshot();
        let block = write_block(&OrderedSpans::of(set, ColumnPolicy::BLOCK))?;
        let objects = [&block.data, &block.index].into_iter().chain(&block.blooms);
        self.amount.bytes += objects.map(|object| object.len() as u64).sum::<u64>();
        self.amount.spans += block.spans as u64;
        Ok(())
    }

    fn finish(mut self, factor: f64) -> Result<Amount> {
        self.encode()?;
        let scaled = |number: u64| (number as f64 * factor).round() as u64;
        let Amount { traces, spans, bytes } = self.amount;
        Ok(Amount { traces: scaled(traces), spans: scaled(spans), bytes: scaled(bytes) })
    }
}
