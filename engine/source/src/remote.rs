//! [`RemoteSource`]: live spans of another process, whose columns are fetched when they are read.
//!
//! The process with the head block keeps the wanted traces as [`LeasedSpans`], and sends only their
//! description. Each read then names its columns and rows. So no query declares its fields in advance,
//! and a column that cannot be fetched is an error.

mod description;
mod ipc;
mod leased;

use std::{collections::BTreeSet, fmt::Debug, ops::Range};

use arrow::record_batch::RecordBatch;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use skein_base::{error::Result, memory::Reservation};
use skein_blocks::native::{
    index::{RowGroup, TraceIndex},
    writer::{row_groups, rows_of},
};
use skein_spans::{
    large_values::LargeValues,
    rest_by_key::key_hash,
    schema::{Column, EventColumn, NestedScope, RestScope, SpanSchema},
    shared::SharedSnapshot,
    tree::TraceRows,
};

use self::description::Description;
pub use self::{ipc::is_complete, leased::LeasedSpans};
use crate::{SpanSource, memory::row_bytes, stats::ScanMetrics};

/// Some columns and rows of leased spans.
#[derive(Debug, Serialize, Deserialize)]
pub struct ColumnRead {
    columns: Vec<Column>,
    events: Vec<EventColumn>,
    /// The starts and ends of ascending ranges, counted over all leased spans.
    rows: Vec<(usize, usize)>,
}

/// Keeps [`LeasedSpans`] in another process until it is dropped.
#[async_trait]
pub trait Lease: Debug + Send + Sync {
    /// Returns the result of [`LeasedSpans::read`], and reserves it in `memory`. Errors: `Exhausted`,
    /// `Unavailable`.
    async fn read(&self, read: ColumnRead, memory: &Reservation) -> Result<Vec<u8>>;
    /// Ends the lease before it is dropped. Later reads fail.
    fn release(&self);
}

/// Some or all traces of a head block in another process.
#[derive(Debug)]
pub struct RemoteSource {
    described: Description,
    groups: Vec<RowGroup>,
    traces: TraceIndex,
    lease: Box<dyn Lease>,
    memory: Reservation,
}

impl RemoteSource {
    /// Opens the result of [`LeasedSpans::describe`]. Errors: `Data`, `Exhausted`.
    pub fn open(description: &[u8], lease: Box<dyn Lease>, memory: Reservation) -> Result<Self> {
        let described = Description::decode(description, &memory)?;
        let groups = row_groups(&described.traces, &LargeValues::default());
        let traces = TraceIndex::of(&described.traces);
        memory.grow(traces.memory_bytes())?;
        Ok(Self { described, groups, traces, lease, memory })
    }
}

#[async_trait]
impl SpanSource for RemoteSource {
    fn schema(&self) -> &SpanSchema {
        &self.described.schema
    }

    fn resources(&self) -> &SharedSnapshot {
        &self.described.resources
    }

    fn scopes(&self) -> &SharedSnapshot {
        &self.described.scopes
    }

    fn row_groups(&self) -> &[RowGroup] {
        &self.groups
    }

    fn traces(&self) -> &TraceIndex {
        &self.traces
    }

    fn trace_rows(&self) -> &[TraceRows] {
        &self.described.traces
    }

    fn large_values(&self) -> &LargeValues {
        &self.described.large_values
    }

    fn may_lack_starts(&self) -> bool {
        self.described.lacks_starts
    }

    fn lease(&self) -> Option<&dyn Lease> {
        Some(&*self.lease)
    }

    fn rest_may_have(&self, scope: RestScope, key: &str) -> bool {
        self.described.rest_keys(scope).contains(key)
    }

    fn rest_column(&self, key: &str) -> Column {
        Column::RestOf(key_hash(key.as_bytes()))
    }

    fn nested_column(&self, scope: NestedScope, key: &str) -> Option<Column> {
        Some(Column::NestedOf(scope, key_hash(key.as_bytes())))
    }

    fn rest_keys(&self, scope: RestScope) -> BTreeSet<Box<str>> {
        self.described.rest_keys(scope).iter().map(Box::from).collect()
    }

    fn read_bytes(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
    ) -> usize {
        rows.map_or(self.groups[group].rows as usize, |rows| rows.iter().map(Range::len).sum())
            * row_bytes(self.schema(), columns, events)
    }

    async fn read(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
        _metrics: &ScanMetrics,
    ) -> Result<RecordBatch> {
        let all = rows_of(&self.groups[group]);
        let rows = match rows {
            Some(rows) => {
                rows.iter().map(|it| (all.start + it.start, all.start + it.end)).collect()
            }
            None => vec![(all.start, all.end)],
        };
        let read = ColumnRead { columns: columns.to_vec(), events: events.to_vec(), rows };
        let received = self.memory.another();
        let bytes = self.lease.read(read, &received).await?;
        ipc::decode(&bytes)
    }
}
