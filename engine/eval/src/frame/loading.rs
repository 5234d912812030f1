//! Loads the columns of a frame, for all its rows or for the few that a query still needs.

use arrow::{
    array::{ArrayRef, AsArray},
    buffer::BooleanBuffer,
    record_batch::RecordBatch,
};
use skein_base::{
    error::{Error, Result},
    memory::batch_bytes,
};
use skein_blocks::{
    native::reader::{BlockReader, Rows},
    open_block::OpenBlock,
};
use skein_source::{SourceRef, read::read_reserved, stats::ScanMetrics};
use skein_spans::{
    read::{ColumnFinder, list_items},
    schema::{Column, EventColumn, NestedScope},
};
use skein_traceql::{FieldRef, Intrinsic};

use super::{Frame, WORKING_BYTES};
use crate::ColumnNeeds;

/// If more rows than one in this many are wanted, decoding all is faster than picking them.
const FEW_ROWS_ONE_IN: usize = 8;

/// Returns true if the value of `column` in one row is also read for other rows, such as the other
/// spans of its trace, or if a frame cannot have a part of it. `needs` are loaded with it.
fn is_always_whole(column: Column, needs: &ColumnNeeds) -> bool {
    match column {
        Column::TraceStart
        | Column::TraceDuration
        | Column::ParentDistance
        | Column::Descendants
        | Column::ParentSpanId
        | Column::Presence(_)
        | Column::RestOf(_)
        | Column::RestByKey
        | Column::NestedByKey(_)
        | Column::List(_) => true,
        // The id of a span's parent is in the parent's row.
        Column::SpanId => needs.columns.contains(&Column::ParentDistance),
        _ => false,
    }
}

/// Returns true if `field` is computed from the trees of traces. Their columns are always whole, so
/// further columns cannot change it.
fn is_of_tree(field: &FieldRef) -> bool {
    use Intrinsic::{ChildCount, NestedSetLeft, NestedSetParent, NestedSetRight};
    matches!(
        field,
        FieldRef::Intrinsic(ChildCount | NestedSetLeft | NestedSetParent | NestedSetRight)
    )
}

impl Frame {
    /// Loads the missing columns of `needs` in one request. Errors: those of the source,
    /// `Exhausted`.
    pub async fn load(&mut self, needs: &ColumnNeeds, metrics: &ScanMetrics) -> Result<()> {
        self.load_for(needs, None, metrics).await
    }

    /// Loads the columns of `needs` so that all fields are right in `rows`. The arrays have the
    /// length of the frame, but other rows may be null or have an empty list. Columns that describe
    /// traces and their trees are always whole. Cost: one request. If a block has few wanted rows,
    /// only their values are decoded. Errors: those of [`load`](Self::load).
    pub async fn load_rows(
        &mut self,
        needs: &ColumnNeeds,
        rows: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<()> {
        let are_few = rows.count_set_bits() <= self.rows / FEW_ROWS_ONE_IN;
        self.load_for(needs, are_few.then_some(rows), metrics).await
    }

    /// If the store is slow, fetches `needs` and the [expected](Frame::expecting) columns in one
    /// request, without decoding them. Does nothing if they are too large. Errors: those of the
    /// source.
    pub async fn prefetch(&mut self, mut needs: ColumnNeeds, metrics: &ScanMetrics) -> Result<()> {
        let source = self.source.clone();
        let Some(block) = self.native(&source) else { return Ok(()) };
        needs.add_all(&self.expected);
        let ColumnNeeds { columns, events } = self.missing(&needs, None);
        let chunks = block.chunks_to_hold(self.group, &columns, &events, &self.held);
        let bytes: usize = chunks.iter().map(|chunk| (chunk.end - chunk.start) as usize).sum();
        if (1..=block.bytes_per_wait()).contains(&bytes) && self.hold(bytes).is_ok() {
            block.hold_chunks(chunks, &mut self.held).await?;
            metrics.read(bytes as u64);
        }
        Ok(())
    }

    /// Returns the block of `source`, which is the frame's own, if it is of Skein's format and the
    /// frame has a whole row group of it.
    pub(super) fn native<'a>(&self, source: &'a SourceRef) -> Option<&'a BlockReader> {
        match (source.block()?, &self.selection) {
            (OpenBlock::Native(block), None) => Some(block),
            _ => None,
        }
    }

    /// Returns the columns of `needs` that the source has and the frame lacks for one of `rows`, or
    /// for any row. If parts of the events are among them, so is the events column.
    pub(super) fn missing(&self, needs: &ColumnNeeds, rows: Option<&BooleanBuffer>) -> ColumnNeeds {
        let lacks_rows = |column: Column| {
            let rows = rows.filter(|_| !is_always_whole(column, needs));
            let has_all = |own: &BooleanBuffer| rows.is_some_and(|rows| &(rows & own) == rows);
            self.loaded_rows.get(&column).is_some_and(|own| !has_all(own))
        };
        let mut missing = needs.clone();
        // Once a frame has whole links, it reads their ids from these.
        if needs.columns.contains(&Column::LinkIds) && self.columns.contains_key(&Column::Links) {
            missing.add(Column::Links);
        }
        // Once a frame has all event or link attributes, it reads single keys from these.
        for scope in NestedScope::ALL {
            if needs.single_keys(scope) > 0 && self.nested_rest(scope).is_some() {
                missing.add_all_keys(scope);
            }
        }
        missing.columns.retain(|&column| {
            self.source.schema().has(column)
                && (!self.columns.contains_key(&column) || lacks_rows(column))
        });
        missing.events.retain(|part| !self.events.contains_key(part) || lacks_rows(Column::Events));
        if !missing.events.is_empty() {
            missing.add(Column::Events);
            // All parts must have the same events, so those of a few rows are read again.
            if self.loaded_rows.contains_key(&Column::Events) {
                self.events.keys().for_each(|&part| missing.add_event(part));
            }
        }
        missing
    }

    async fn load_for(
        &mut self,
        needs: &ColumnNeeds,
        rows: Option<&BooleanBuffer>,
        metrics: &ScanMetrics,
    ) -> Result<()> {
        let missing = self.missing(needs, rows);
        if missing.columns.is_empty() {
            return Ok(());
        }
        self.begin_reading()?;
        let source = self.source.clone();
        let Some(block) = self.native(&source) else {
            // A frame of some rows shares the chunks that the frame of all rows has fetched.
            if let Some(OpenBlock::Native(block)) = source.block()
                && !self.held.is_empty()
            {
                return self.read_block(block, &missing, None, metrics).await;
            }
            let read = self.with_expected(&missing).unwrap_or(missing);
            let (ColumnNeeds { columns, events }, rows) = (&read, self.selection.as_deref());
            let reading =
                read_reserved(&self.memory, &source, self.group, columns, events, rows, metrics);
            let batch = reading.await?;
            return self.keep(&batch, &read, None);
        };
        // A column that is asked for again with other rows is read whole, so at most twice.
        let is_partial = |&column: &Column| {
            let is_new = !self.columns.contains_key(&column)
                && (column != Column::Links || self.loaded_links().is_none())
                && (column != Column::Events || self.events.is_empty());
            rows.is_some() && is_new && !is_always_whole(column, needs)
        };
        let (partial, whole): (Vec<_>, Vec<_>) =
            missing.columns.iter().copied().partition(is_partial);
        self.hold_chunks(block, &missing, !partial.is_empty(), metrics).await?;
        for (columns, rows) in [(whole, None), (partial, rows)] {
            if !columns.is_empty() {
                let read = ColumnNeeds { columns, events: missing.events.clone() };
                self.read_block(block, &read, rows, metrics).await?;
            }
        }
        Ok(())
    }

    /// Notes that the row group is read, and reserves the working memory of its rows once.
    pub(super) fn begin_reading(&mut self) -> Result<()> {
        if !self.is_read {
            self.hold(self.rows * WORKING_BYTES)?;
            self.is_read = true;
        }
        Ok(())
    }

    /// Returns the columns of the first request to a slow store: the `missing` and the
    /// [expected](Frame::expecting) ones. Returns None if only the missing ones are to be fetched.
    fn with_expected(&mut self, missing: &ColumnNeeds) -> Option<ColumnNeeds> {
        let (mut all, bytes_max) =
            (std::mem::take(&mut self.expected), self.source.bytes_per_wait());
        if bytes_max == 0 || all == ColumnNeeds::default() {
            return None;
        }
        all = self.missing(&all, None);
        all.add_all(missing);
        let are_more =
            all.columns.len() > missing.columns.len() || all.events.len() > missing.events.len();
        let rows = self.selection.as_deref();
        let fit = self.source.read_bytes(self.group, &all.columns, &all.events, rows) <= bytes_max;
        (are_more && fit).then_some(all)
    }

    /// If the store is slow, fetches the expected columns with the `missing` ones and holds their
    /// bytes. `may_return` says that the missing ones may be asked for again, so they are held in
    /// any case.
    pub(super) async fn hold_chunks(
        &mut self,
        block: &BlockReader,
        missing: &ColumnNeeds,
        may_return: bool,
        metrics: &ScanMetrics,
    ) -> Result<()> {
        let all = self.with_expected(missing);
        let alone = (may_return && block.bytes_per_wait() > 0).then_some(missing);
        let Some(ColumnNeeds { columns, events }) = all.as_ref().or(alone) else { return Ok(()) };
        let chunks = block.chunks_to_hold(self.group, columns, events, &self.held);
        if !chunks.is_empty() {
            let bytes: u64 = chunks.iter().map(|chunk| chunk.end - chunk.start).sum();
            self.hold(bytes as usize)?;
            block.hold_chunks(chunks, &mut self.held).await?;
            metrics.read(bytes);
        }
        Ok(())
    }

    async fn read_block(
        &mut self,
        block: &BlockReader,
        read: &ColumnNeeds,
        rows: Option<&BooleanBuffer>,
        metrics: &ScanMetrics,
    ) -> Result<()> {
        let (ColumnNeeds { columns, events }, before) = (read, self.memory.bytes());
        let selection = self.selection.as_deref();
        self.hold(block.read_bytes(self.group, columns, events, selection))?;
        let wanted = selection.map(Rows::Only).or(rows.map(Rows::InPlace)).unwrap_or(Rows::All);
        let (batch, bytes) =
            block.read_rows(self.group, columns, events, wanted, &self.held).await?;
        if bytes > 0 {
            metrics.read(bytes);
        }
        self.memory.settle(before + batch_bytes(&batch, true))?;
        self.keep(&batch, read, rows)
    }

    /// Keeps the columns `read` of `batch`, which has the values of `rows` or of all rows.
    fn keep(
        &mut self,
        batch: &RecordBatch,
        read: &ColumnNeeds,
        rows: Option<&BooleanBuffer>,
    ) -> Result<()> {
        if batch.num_rows() != self.rows {
            return Err(Error::data(format!(
                "a row group has {} rows where its index says {}",
                batch.num_rows(),
                self.rows
            )));
        }
        let finder = ColumnFinder::new(batch);
        for &column in &read.columns {
            let name = self.source.schema().field(column, &read.events).name().clone();
            let array = finder
                .find(&name)
                .ok_or_else(|| Error::data(format!("column {name} was not read")))?;
            if column == Column::Events {
                self.keep_events(array, &read.events)?
            } else {
                drop(self.columns.insert(column, array.clone()))
            }
            match rows {
                Some(rows) => self.loaded_rows.insert(column, rows.clone()),
                None => self.loaded_rows.remove(&column),
            };
        }
        // Drop the vectors that were computed so far: they lack the values in the new columns, for
        // example those of another type of the same attribute.
        self.vectors.borrow_mut().retain(|field, _| is_of_tree(field));
        Ok(())
    }

    fn keep_events(&mut self, array: &ArrayRef, parts: &[EventColumn]) -> Result<()> {
        let list =
            array.as_list_opt::<i32>().ok_or_else(|| Error::data("events are not a list"))?;
        let items = list_items(list)?;
        let finder = ColumnFinder::new(&items);
        for (&part, field) in parts.iter().zip(self.source.schema().event_fields(parts).iter()) {
            let values = finder
                .find(field.name())
                .ok_or_else(|| Error::data("a part of the events was not read"))?;
            self.events.insert(part, values.clone());
        }
        self.event_list = Some(list.clone());
        Ok(())
    }
}
