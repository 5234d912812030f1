//! Takes the counts of a service graph from [call tables](skein_summary::calls), and scans only the
//! row groups that these do not cover.
//!
//! Each shard replaces its own row groups, with rows whose weight is their number of calls. The total
//! of a chunk has row groups of all shards, and the first shard counts it. So the choice of totals must
//! not depend on the number of the shard. If a worker ignores call tables, no shard gets totals.

mod cover;

use std::{fmt, sync::Arc};

use arrow::{datatypes::SchemaRef, record_batch::RecordBatch};
use datafusion::physical_plan::{DisplayFormatType, execution_plan::EmissionType};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
    time::Window,
};
use skein_eval::ColumnNeeds;
use skein_plan::scan::{Partition, ScanWork};
use skein_source::{
    SourceRef,
    indexed::{ChosenBlock, Required},
    set::SourceSet,
    stats::ScanMetrics,
};
use skein_summary::calls::Connection;
use skein_traceql::Stage;
use tokio::sync::OnceCell;

use self::cover::CallCover;
use super::{
    call_rows::{batch_of, needs_times},
    columns::Content,
    linked_calls::{Linked, stored_calls},
    scan::{SpanRows, SqlScan, slices},
};

/// Returns true if an index segment of `sources` has a call table.
pub(super) fn has_call_tables(sources: &SourceSet) -> bool {
    sources.indexed().is_some_and(|part| part.segments.iter().any(|it| it.call_table().is_some()))
}

/// A scan of calls that uses call tables.
#[derive(Debug)]
pub(super) struct CallTableScan {
    scan: Arc<SqlScan>,
    /// The [bits](Connection::bit) of the calls that `scan` finds in its own row groups.
    connections: u8,
    cover: OnceCell<CallCover>,
}

impl CallTableScan {
    /// Returns None if `scan` needs more than the weighted counts of all traces. Its filter can be
    /// ignored, because the plan applies it again.
    pub(super) fn of(scan: &SqlScan) -> Option<Self> {
        let of_links = own_links(scan).map_or(0, |_| Connection::Link.bit());
        let connections = match scan.rows {
            SpanRows::Calls => Connection::Request.bit() | Connection::Message.bit() | of_links,
            SpanRows::LinkedCalls => of_links,
            SpanRows::PeerCalls => Connection::PEERS,
            _ => return None,
        };
        let fits = scan.pipeline.as_ref().is_none_or(|it| it.stages == [Stage::ALL_SPANS])
            && scan.bounds.traces.is_none()
            && scan.columns.iter().any(|column| column.content == Content::Weight)
            && !needs_times(&scan.columns)
            && has_call_tables(&scan.sources);
        fits.then(|| Self { scan: Arc::new(scan.clone()), connections, cover: OnceCell::new() })
    }

    async fn cover(&self, metrics: &ScanMetrics) -> Result<&CallCover> {
        self.cover
            .get_or_try_init(|| CallCover::read(&self.scan, self.connections, metrics).boxed())
            .await
    }

    /// Returns the scan with all that the tables know about linked spans.
    fn hinted(&self) -> SqlScan {
        let mut scan = SqlScan::clone(&self.scan);
        if let Some((linked, cover)) = scan.linked.as_mut().zip(self.cover.get()) {
            linked.hints = cover.hints.clone();
        }
        scan
    }

    /// Returns the calls of the covered row groups.
    async fn counted(self: Arc<Self>, partition: Partition) -> Result<Vec<RecordBatch>> {
        let cover = self.cover(&partition.metrics).await?;
        let mut batches = vec![batch_of(&self.scan.columns, &cover.rows())?];
        if let Some(linked) = &self.scan.linked
            && !cover.open_links.is_empty()
        {
            let (scan, all) = (self.hinted(), linked.sources.clone());
            batches.push(stored_calls(&cover.open_links, all, &scan, &partition).await?);
        }
        let (size, mut sliced) =
            (partition.context.session_config().batch_size().max(1), Vec::new());
        for batch in batches {
            partition.metrics.output(batch.num_rows());
            let batch = Reservation::new("rows of a call table", partition.pool()).attach(batch)?;
            sliced.extend(slices(Some(batch), size));
        }
        Ok(sliced)
    }
}

/// Returns how `scan` follows the links of its own row groups, if it does.
fn own_links(scan: &SqlScan) -> Option<&Linked> {
    scan.linked.as_ref().filter(|linked| !linked.reads_all_links)
}

impl ScanWork for CallTableScan {
    fn name(&self) -> &'static str {
        self.scan.name()
    }

    fn schema(&self) -> SchemaRef {
        self.scan.schema()
    }

    fn emission(&self) -> EmissionType {
        self.scan.emission()
    }

    fn sources(&self) -> &Arc<SourceSet> {
        &self.scan.sources
    }

    fn over(&self, sources: Arc<SourceSet>) -> Arc<dyn ScanWork> {
        self.scan.over(sources)
    }

    fn in_scan_batch(&self, scan_batch: Arc<SourceSet>) -> Arc<dyn ScanWork> {
        self.hinted().in_scan_batch(scan_batch)
    }

    fn required(&self) -> Required {
        self.scan.required()
    }

    fn before_blocks<'a>(&'a self, metrics: &'a ScanMetrics) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.cover(metrics).await.map(|_| ()) })
    }

    fn needs_block(&self, block: &mut ChosenBlock) -> bool {
        self.cover.get().is_none_or(|cover| cover.keep_uncovered(block))
    }

    fn merged_needs(&self, source: &SourceRef) -> ColumnNeeds {
        self.scan.merged_needs(source)
    }

    fn window(&self) -> Option<Window> {
        ScanWork::window(&*self.scan)
    }

    fn wasted_bytes(&self, source: &SourceRef, group: usize) -> Option<usize> {
        self.scan.wasted_bytes(source, group)
    }

    fn describe(
        &self,
        form: DisplayFormatType,
        partitions: usize,
        f: &mut fmt::Formatter<'_>,
    ) -> fmt::Result {
        self.scan.describe(form, partitions, f)?;
        f.write_str(", rollup=[call table]")
    }

    fn run(self: Arc<Self>, partition: Partition) -> BoxStream<'static, Result<RecordBatch>> {
        let unindexed = self.scan.clone().run(partition.clone());
        if partition.place().0 > 0 {
            return unindexed;
        }
        let as_stream =
            |all: Vec<RecordBatch>| stream::iter(all.into_iter().map(Ok::<RecordBatch, Error>));
        let counted = stream::once(self.counted(partition).boxed()).map_ok(as_stream).try_flatten();
        unindexed.chain(counted).boxed()
    }
}
