//! Sources of spans: blocks and live spans behind one trait, [`SpanSource`]. Begin with this trait,
//! then read [`scan_plan`] and [`set`].
//!
//! A source has its traces in block order (newest first), in row groups that end where a trace
//! ends.
//!
//! **Invariant EX-1: each span is read once, and with the rest of its trace if the query needs that.**
//! No operator looks across sources. So the traces that are split over several sources are left out
//! there, and merged into sources of their own. A query on single spans does so only for traces with
//! duplicates. An oversized trace is never merged: only its duplicates are left out.
//!
//! | module | owns |
//! |---|---|
//! | `block`, `memory` | blocks and spans in memory as sources |
//! | [`live`] | live spans of this and of other processes, as traits |
//! | [`remote`] | live spans of another process as a source |
//! | [`scan_plan`] | what a query reads, as plain data |
//! | [`set`] | the open sources of a plan, and the rows that each one skips |
//! | [`hidden`] | the rows of traces that are deleted or masked, but still stored |
//! | [`outline`] | the facts about these sources that planning needs, without their spans |
//! | [`indexed`] | the indexed blocks of a query, which are opened in scan batches |
//! | [`probes`] | which row groups cannot have a substring or a link |
//! | [`split`] | the traces that lie in several sources: their parts, merges and duplicates |
//! | [`shards`] | assigning sources to workers |
//! | [`read`] | reading columns into reserved memory |
//! | [`row_sizes`] | the sizes of rows with large values |
//! | [`stats`] | the counters of a query |
//! | [`changes`] | which spans a tail has looked at |

mod block;
pub mod changes;
pub mod hidden;
pub mod indexed;
pub mod live;
mod memory;

pub mod outline;

pub mod probes;
pub mod read;
pub mod remote;
pub mod row_sizes;
pub mod scan_plan;
pub mod set;
pub mod shards;
pub mod split;
pub mod stats;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    fmt::Debug,
    ops::{Range, RangeInclusive},
    sync::Arc,
};

use arrow::{array::StringArray, buffer::BooleanBuffer, record_batch::RecordBatch};
use async_trait::async_trait;
use skein_base::{error::Result, substring::Substring};
use skein_blocks::{
    native::index::{RowGroup, TraceIndex},
    open_block::OpenBlock,
};
use skein_spans::{
    large_values::LargeValues,
    schema::{Column, EventColumn, NestedScope, RestScope, SpanSchema},
    shared::SharedSnapshot,
    tree::TraceRows,
};

pub use self::memory::MemorySource;
use self::stats::ScanMetrics;

/// The spans of one tenant in block order.
#[async_trait]
pub trait SpanSource: Debug + Send + Sync {
    /// Returns the schema of the spans.
    fn schema(&self) -> &SpanSchema;
    /// Returns the table that resource ids refer to.
    fn resources(&self) -> &SharedSnapshot;
    /// Returns the table that scope ids refer to.
    fn scopes(&self) -> &SharedSnapshot;
    /// Returns the row groups, newest first.
    fn row_groups(&self) -> &[RowGroup];
    /// Returns the ids of the traces and their rows.
    fn traces(&self) -> &TraceIndex;
    /// Returns the size of the large values of the traces.
    fn large_values(&self) -> &LargeValues;
    /// Returns true if `key` may occur among the attributes that have no column. Exact for spans.
    fn rest_may_have(&self, scope: RestScope, key: &str) -> bool;
    /// Returns the column from which the values of `key` in the rest of spans are best read.
    fn rest_column(&self, key: &str) -> Column;
    /// Returns the column with only `key` of the rest of events or links, if it can be read alone.
    fn nested_column(&self, scope: NestedScope, key: &str) -> Option<Column>;

    /// Returns all keys of attributes that have no column.
    fn rest_keys(&self, scope: RestScope) -> BTreeSet<Box<str>>;
    /// Estimates the memory that a [`read`](Self::read) with these arguments takes, including
    /// temporary memory. For text the estimate can be too low: a source in memory does not count
    /// it, and a file that stores text as a dictionary does not show its full size.
    fn read_bytes(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
    ) -> usize;
    /// Reads columns of a row group. Returns all rows, or those in `rows`, which must be ascending
    /// and must not overlap. Columns that the source does not have are left out. Errors: `Data`,
    /// `Unavailable`.
    async fn read(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
        metrics: &ScanMetrics,
    ) -> Result<RecordBatch>;
    /// Returns false if string column `column` of row group `group` certainly does not contain
    /// `text`. A source may always return true if it cannot find this out cheaply.
    async fn may_contain(
        &self,
        _group: usize,
        _column: Column,
        _text: &str,
        _metrics: &ScanMetrics,
    ) -> Result<bool> {
        Ok(true)
    }
    /// Returns the distinct texts of string column `column` in row group `group`, if the source can
    /// find them with much less work than reading the column. Otherwise returns None.
    async fn distinct_texts(
        &self,
        _group: usize,
        _column: Column,
        _metrics: &ScanMetrics,
    ) -> Result<Option<StringArray>> {
        Ok(None)
    }
    /// Returns true if a read of these columns may expand [references](skein_spans::heap) to many large values.
    fn has_references(&self, _group: usize, _columns: &[Column], _events: &[EventColumn]) -> bool {
        false
    }
    /// Returns at least the rows of row group `group` in which an attribute or the status message among
    /// `columns` has `substring`. Returns None unless the source has its heap in memory, where it can be
    /// searched without a read. Errors: `Data`.
    fn rows_that_may_have(
        &self,
        _group: usize,
        _columns: &[Column],
        _events: &[EventColumn],
        _substring: &Substring,
    ) -> Result<Option<BooleanBuffer>> {
        Ok(None)
    }
    /// Returns the range of values of integer column `column` in row group `group`, if it is known
    /// without reading.
    fn int_range(&self, _group: usize, _column: Column) -> Option<RangeInclusive<i64>> {
        None
    }
    /// Returns false if every span certainly has a start. Otherwise a query must read the starts to
    /// know which spans have a duration.
    fn may_lack_starts(&self) -> bool;
    /// Returns the traces in row order, with their sizes as received. Empty for a block.
    fn trace_rows(&self) -> &[TraceRows] {
        &[]
    }
    /// Returns the lease if another process has the spans.
    fn lease(&self) -> Option<&dyn remote::Lease> {
        None
    }
    /// Returns the block if this source is one.
    fn block(&self) -> Option<&OpenBlock> {
        None
    }

    /// Returns the compressed size of the data in bytes, or zero for memory.
    fn data_bytes(&self) -> u64 {
        0
    }
    /// Returns how many bytes the store sends in the time in which a request waits for its answer.
    /// Up to this size it is faster to read a gap between two ranges than to send another request.
    /// Zero for local disks and memory, which includes the small blocks of a slow store.
    fn bytes_per_wait(&self) -> usize {
        0
    }
}

/// A shared source.
pub type SourceRef = Arc<dyn SpanSource>;
