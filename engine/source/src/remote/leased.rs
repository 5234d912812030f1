//! [`LeasedSpans`]: the traces of a head block that another process reads.

use std::{ops::Range, sync::Arc};

use skein_base::{
    error::{Error, Result},
    memory::{Reservation, batch_bytes},
};
use skein_spans::schema::EventColumn;

use super::{ColumnRead, description::Description, ipc};
use crate::{MemorySource, SpanSource, memory::row_bytes};

/// A table of some traces of a head block. It copies no spans.
#[derive(Debug)]
pub struct LeasedSpans {
    source: Arc<MemorySource>,
    /// For each trace, its position in the row order of `source`, and its end in this table.
    traces: Vec<(usize, usize)>,
}

impl LeasedSpans {
    /// Takes the traces `ids`, which ascend, or all. Returns None if `source` has none of them.
    pub fn of(source: Arc<MemorySource>, ids: Option<&[u128]>) -> Option<Self> {
        let (mut traces, mut end) = (Vec::new(), 0);
        for (at, trace) in source.trace_rows().iter().enumerate() {
            if ids.is_none_or(|ids| ids.binary_search(&u128::from_be_bytes(trace.id().0)).is_ok()) {
                end += trace.rows as usize;
                traces.push((at, end));
            }
        }
        (end > 0).then_some(Self { source, traces })
    }

    /// Encodes the schema and the index. Errors: `Internal`.
    pub fn describe(&self) -> Result<Vec<u8>> {
        let all = self.source.trace_rows();
        Description::encode(&self.source, self.traces.iter().map(|it| &all[it.0]))
    }

    /// Encodes columns, and reserves the result in `memory`. Errors: `Invalid` for rows or event columns
    /// that do not exist, `Exhausted`.
    pub fn read(&self, read: ColumnRead, memory: &Reservation) -> Result<Vec<u8>> {
        let (ColumnRead { mut columns, events, rows }, schema) = (read, self.source.schema());
        columns.retain(|&it| schema.has(it));
        let count = schema.event_attributes.len() as u32;
        let is_unknown =
            |it: &EventColumn| matches!(*it, EventColumn::Attribute(at) if at >= count);
        let rows = self.rows_in_source(&rows).filter(|_| !events.iter().any(is_unknown));
        let rows = rows.ok_or_else(|| Error::invalid("a read is outside the leased spans"))?;
        memory.grow(
            rows.iter().map(Range::len).sum::<usize>() * row_bytes(schema, &columns, &events),
        )?;
        let batch = self.source.spans().selection(&rows, &columns, &events)?;
        // The encoder holds a compressed copy.
        memory.settle(2 * batch_bytes(&batch, false))?;
        let bytes = ipc::encode(&batch)?;
        memory.settle(bytes.capacity())?;
        Ok(bytes)
    }

    /// Returns None if `ranges` do not ascend, or exceed the table.
    fn rows_in_source(&self, ranges: &[(usize, usize)]) -> Option<Vec<Range<usize>>> {
        let (mut rows, mut next) = (Vec::new(), 0);
        for &(start, end) in ranges {
            next = (start >= next).then_some(start)?;
            let mut traces = self.traces[self.traces.partition_point(|it| it.1 <= start)..].iter();
            while next < end {
                let &(at, trace_end) = traces.next()?;
                let (trace, until) = (&self.source.trace_rows()[at], end.min(trace_end));
                let shift = (trace.first + trace.rows) as usize - trace_end;
                rows.push(next + shift..until + shift);
                next = until;
            }
        }
        Some(rows)
    }
}
