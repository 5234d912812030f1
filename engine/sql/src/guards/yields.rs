//! Lets a statement be cancelled between two batches.
//!
//! A task can be cancelled only while it yields to the runtime. DataFusion yields after 128 batches
//! of a source, however much work each one causes, and however many a join or an aggregation makes
//! of them.

use std::time::Duration;

use datafusion::physical_plan::{
    SendableRecordBatchStream as Batches, stream::RecordBatchStreamAdapter,
};
use futures::{StreamExt, stream};
use tokio::time::Instant;

use super::{Plan, node::around};

/// The least time between two yields of a stream. A yield can cost as much as a small batch.
const INTERVAL: Duration = Duration::from_millis(10);

/// Makes `node` yield between its batches, unless its input does so for it.
pub(super) fn between_batches(node: Plan) -> Plan {
    // These nodes make no more batches than they read.
    if matches!(node.name(), "ProjectionExec" | "FilterExec" | "CooperativeExec") {
        return node;
    }
    around(node, |node, partition, context| Ok(yielding(node.execute(partition, context)?)))
}

/// Yields to the runtime before a batch, if [`INTERVAL`] has passed since the last time.
pub(super) fn yielding(batches: Batches) -> Batches {
    let schema = batches.schema();
    let batches = stream::unfold((batches, Instant::now()), |(mut batches, mut last)| async move {
        let batch = batches.next().await?;
        if last.elapsed() >= INTERVAL {
            tokio::task::yield_now().await;
            last = Instant::now();
        }
        Some((batch, (batches, last)))
    });
    Box::pin(RecordBatchStreamAdapter::new(schema, batches.fuse()))
}
